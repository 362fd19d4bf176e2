//! Dispatches kernel requests: picks a thread, records metrics, and logs failures. The kernel only
//! gets an errno, so the log is the only record of which operation failed and why.

use crate::ThumbnailProvider;
use crate::attributes::CallingProcess;
use crate::blocked_opens::Blocked;
use crate::cache::pages::PendingRead;
use crate::content::{ReadRequest, WriteRequest, is_read_only};
use crate::errno::{self, FuseResult};
use crate::names::NameArgs;
use crate::procfs::{self, PROCFS};
use crate::replies::ReplyWith;
use crate::requests::Op;
use crate::threads::blocking_pool::BlockingPool;
use crate::threads::poller::Poller;
use crate::threads::request_readers::RequestReaders;
use crate::view::{Access, View};
use crate::views::Views;
use bytes::Bytes;
use fuser::{Errno, FopenFlags, INodeNo, Request};
use larder_core::{Error, ErrorKind};
use larder_drive::backpressure::{Admission, SpaceNeed, SpaceRequest};
use larder_drive::fetch::{ProcessLookup, ReadContext};
use larder_drive::{Actor, FileOffset, Handle, Inode, StartedRead};
use std::any::Any;
use std::ffi::OsStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A kernel request that has not been replied to yet.
pub(crate) struct Operation {
    op: Op,
    /// The inode of the file, or of the folder if the request is about a name in it.
    ino: u64,
    /// The user who made the system call; `u32::MAX` if the kernel omits the user.
    user: u32,
    /// The thread that made the system call; 0 if the kernel acts on its own.
    pid: u32,
    view: Arc<View>,
    /// The error that the request gets instead of being run.
    rejection: Option<Errno>,
    /// Arrival time on the monotonic clock.
    arrived_at: Duration,
}

impl Operation {
    /// Returns the read context that identifies the calling process, so that the drive can refuse
    /// to fetch for indexers such as desktop search. Writes do not use a context, because an
    /// indexer must still be able to save its own files.
    pub(crate) fn context(&self) -> ReadContext {
        ReadContext::new(self.pid, &PROCFS)
    }

    /// Returns the provider of thumbnails, which fills the cache of the mounting user only.
    fn thumbnails(&self) -> Option<Arc<dyn ThumbnailProvider>> {
        if self.user != rustix::process::geteuid().as_raw() {
            return None;
        }
        self.view.thumbnails.lock().clone()
    }

    /// Admits the request to a device's disk, or returns the request that has to wait for space.
    fn try_admit(&self, need: SpaceNeed) -> Result<(), SpaceRequest> {
        let Some(backpressure) = self.view.drive.quota().backpressure() else {
            return Ok(());
        };
        if self.rejection.is_some() || backpressure.try_admit_quickly(need) {
            return Ok(());
        }

        let (pid, program) = match PROCFS.process(self.pid) {
            Some(process) => (process.pid, process.name),
            None => (self.pid, "a program".to_owned()),
        };
        let request = SpaceRequest {
            need,
            pid,
            program,
            is_interrupted: procfs::is_told_to_exit,
        };
        if backpressure.try_admit(&request) {
            Ok(())
        } else {
            Err(request)
        }
    }

    /// Waits for disk space without a thread, and then runs `work` in a pool. If the request gets
    /// no space, `work` sends the error. `target` is where the request writes.
    fn wait_for_space(
        mut self,
        request: SpaceRequest,
        target: Option<FileOffset>,
        work: impl FnOnce(&View, Operation) + Send + 'static,
    ) {
        let view = self.view.clone();
        let pool = view.shared.content_pool.clone();
        let on_end = move |admission| {
            self.rejection = match admission {
                Admission::Granted => None,
                Admission::NoSpace => Some(Errno::ENOSPC),
                Admission::Interrupted => Some(Errno::EINTR),
            };
            let pool = self.view.shared.content_pool.clone();
            pool.run(Box::new(move || work(&self.view.clone(), self)));
        };
        pool.run(Box::new(move || {
            view.mount.wait_for_space(request, target, on_end)
        }));
    }

    fn span(&self) -> tracing::span::EnteredSpan {
        let op = self.op.name();
        let ino = self.ino;
        let user = self.user;
        let pid = self.pid;
        tracing::debug_span!("request", op, ino, user, pid).entered()
    }

    /// Runs `work` unless the mount is disconnected. Files can still be closed, which releases
    /// their locks.
    fn while_connected<R>(&self, work: impl FnOnce() -> FuseResult<R>) -> FuseResult<R> {
        if let Some(errno) = self.rejection {
            return Err(errno.into());
        }

        let is_disconnected = &self.view.shared.is_disconnected;
        let is_rejected = || self.op != Op::Release && is_disconnected.load(Ordering::SeqCst);
        if is_rejected() {
            return Err(Errno::ENOTCONN.into());
        }
        let outcome = work();
        // Check again. If the mount was disconnected during `work`, a write may have missed the
        // final commit at unmount, and must not be acknowledged.
        if is_rejected() {
            Err(Errno::ENOTCONN.into())
        } else {
            outcome
        }
    }

    /// Runs the first part of a request that [`Operation::run`] completes later. A panic becomes an
    /// error.
    fn begin<R>(&self, work: impl FnOnce() -> FuseResult<R>) -> FuseResult<R> {
        let _span = self.span();
        catch_unwind(AssertUnwindSafe(|| self.while_connected(work))).unwrap_or_else(|panic| {
            Err(Error::internal(format!("panicked: {}", panic_message(&*panic))).into())
        })
    }

    /// Runs `open`, but replies only once the file's first byte has been read, or has failed.
    pub(crate) fn open_if_readable(
        self,
        open: impl FnOnce() -> FuseResult<(Handle, FopenFlags)>,
        reply: impl FnOnce(Result<(Handle, FopenFlags), Errno>) + Send + 'static,
    ) {
        let (handle, flags) = match self.begin(open) {
            Ok(opened) => opened,
            Err(failure) => return reply(self.run(|| Err(failure))),
        };
        let view = self.view.clone();
        let context = self.context();
        let pool = view.shared.content_pool.clone();
        let finish = move |first_byte: Result<Vec<Bytes>, Error>| match first_byte {
            Ok(_) => reply(self.run(|| Ok((handle, flags)))),
            Err(error) => {
                // The kernel never learns of the handle.
                let _ = self.view.release(self.ino, handle.0);
                reply(self.run(|| Err(errno::from_read_error(error))));
            }
        };

        // Closing a handle can block, so `finish` always runs in the pool.
        match view.mount.start_read(handle, 0, 1, context) {
            Ok(StartedRead::Partial(read)) => {
                read.fetch_missing(move |parts| pool.run(Box::new(move || finish(parts))));
            }
            // For example, the manifest of a large file has to be fetched first.
            _ => pool.run(Box::new(move || {
                finish(view.mount.read_with_context(handle, 0, 1, context));
            })),
        }
    }

    /// Runs `work` in a span of its own. A panic fails only this request, with EIO.
    pub(crate) fn run<R>(self, work: impl FnOnce() -> FuseResult<R>) -> Result<R, Errno> {
        let _span = self.span();
        let op = self.op.name();
        let ino = self.ino;
        let pid = self.pid;

        let outcome = catch_unwind(AssertUnwindSafe(|| self.while_connected(work)));
        let counts = self.view.shared.requests.counts_for(self.op);
        let now = self.view.drive.clock().monotonic();
        counts.durations.record(now.saturating_sub(self.arrived_at));

        match outcome {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if error.is_fault() => {
                counts.failed.fetch_add(1, Ordering::Relaxed);
                let should_log = if error.errno == Errno::ETIMEDOUT {
                    self.view.shared.requests.should_log_timeout(now)
                } else {
                    true
                };
                if should_log {
                    tracing::error!(op, ino, pid, %error, "mount request failed");
                }
                Err(error.errno)
            }
            Ok(Err(error)) => {
                counts.rejected.fetch_add(1, Ordering::Relaxed);
                tracing::trace!(op, ino, pid, %error, "mount request rejected");
                Err(error.errno)
            }
            Err(panic) => {
                counts.failed.fetch_add(1, Ordering::Relaxed);
                tracing::error!(
                    op,
                    ino,
                    pid,
                    panic = panic_message(&*panic),
                    "mount request panicked"
                );
                Err(Errno::EIO)
            }
        }
    }
}

/// Returns the message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let message = panic.downcast_ref::<String>().map(String::as_str);
    message
        .or(panic.downcast_ref::<&str>().copied())
        .unwrap_or("unknown")
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.view.shared.requests.finish();
    }
}

/// The interface between fuser's callbacks and the drive. Callbacks go through [`Dispatcher::run`]
/// and its variants, so that a request reader thread never waits for a server.
pub(crate) struct Dispatcher {
    pub(crate) views: Arc<Views>,
    readers: Arc<RequestReaders>,
    poller: Option<Poller>,
}

impl Dispatcher {
    /// Creates the dispatcher for a mount whose requests are read by `readers`.
    pub(crate) fn new(
        views: Arc<Views>,
        readers: Arc<RequestReaders>,
        poller: Option<Poller>,
    ) -> Self {
        Self {
            views,
            readers,
            poller,
        }
    }

    /// Registers a request that this thread has just read. Pass the result to one of the methods
    /// below as the last step of the callback. They return when the thread should read the next
    /// request.
    pub(crate) fn operation(&self, op: Op, ino: INodeNo, req: &Request) -> Operation {
        let (view, access) = match self.views.find(ino.0) {
            Some(view) => {
                let access = view.access_at(ino.0);
                (view, Some(access))
            }
            None => (self.views.top.clone(), None),
        };
        let rejection = match access {
            // Trashed items cannot be changed, but they can be removed and restored.
            Some(Access::ReadOnly)
                if matches!(op, Op::Unlink | Op::Rmdir | Op::Rename)
                    && view.holds_trashed(ino.0) =>
            {
                None
            }
            Some(Access::ReadOnly) if op.changes_metadata() => Some(Errno::EROFS),
            Some(Access::Hidden) if matches!(op, Op::Release | Op::Releasedir) => None,
            Some(Access::Hidden) | None => Some(Errno::ESTALE),
            Some(_) if view.has_moved_away(op, ino.0) => Some(Errno::ESTALE),
            Some(Access::ReadWrite | Access::ReadOnly) => None,
        };

        view.shared.requests.begin();
        self.readers.begin();
        Operation {
            op,
            ino: ino.0,
            user: req.uid().unwrap_or(u32::MAX),
            pid: req.pid(),
            arrived_at: view.drive.clock().monotonic(),
            view,
            rejection,
        }
    }

    /// Like [`Dispatcher::operation`], for a request that also concerns the inode `other`. If that
    /// is in another project, the request fails with EXDEV, and the caller copies the data instead.
    pub(crate) fn operation_between(
        &self,
        op: Op,
        ino: INodeNo,
        other: INodeNo,
        req: &Request,
    ) -> Operation {
        let mut operation = self.operation(op, ino, req);
        if !Arc::ptr_eq(&operation.view, &self.view(other)) {
            operation.rejection.get_or_insert(Errno::EXDEV);
        }
        operation
    }

    /// Returns the view of an inode. A request for an unknown inode is rejected, so any view will
    /// do for its arguments.
    pub(crate) fn view(&self, ino: INodeNo) -> Arc<View> {
        let found = self.views.find(ino.0);
        found.unwrap_or_else(|| self.views.top.clone())
    }

    /// Records that the kernel forgot an inode. This request has no reply.
    pub(crate) fn forget(&self, ino: INodeNo) {
        self.view(ino).forget(ino.0);
    }

    /// Returns the user who makes a request about `ino`.
    pub(crate) fn actor(&self, req: &Request, ino: INodeNo) -> Actor {
        self.view(ino).actor(req)
    }

    /// Copies the arguments of a request for `name` in `ino`, so that the request can run on
    /// another thread.
    pub(crate) fn name_args(&self, req: &Request, ino: INodeNo, name: &OsStr) -> NameArgs {
        NameArgs {
            actor: self.actor(req, ino),
            ino: ino.0,
            name: name.to_owned(),
        }
    }

    /// Returns the process that makes a request about `ino`.
    pub(crate) fn caller(&self, req: &Request, ino: INodeNo) -> CallingProcess {
        self.view(ino).caller(req)
    }

    /// Records a pending read. Drop the returned guard after sending the reply.
    pub(crate) fn begin_read(&self, ino: INodeNo) -> PendingRead {
        self.view(ino).invalidator.pages.begin_read(Inode(ino.0))
    }

    /// Runs a request on this thread if it never needs another machine, and in a pool otherwise.
    pub(crate) fn run(&self, op: Operation, work: impl FnOnce(&View, Operation) + Send + 'static) {
        self.dispatch(op, work);
        self.finish();
    }

    /// Like [`Dispatcher::run`], for a request that needs disk space. `target` is where it writes.
    pub(crate) fn run_with_space(
        &self,
        op: Operation,
        need: SpaceNeed,
        target: Option<FileOffset>,
        work: impl FnOnce(&View, Operation) + Send + 'static,
    ) {
        match op.try_admit(need) {
            Ok(()) => self.dispatch(op, work),
            Err(request) => op.wait_for_space(request, target, work),
        }
        self.finish();
    }

    /// Runs a fallocate request once the disk has room to fill the holes in `len` bytes at `at`.
    pub(crate) fn allocate(
        &self,
        op: Operation,
        at: FileOffset,
        len: u64,
        work: impl FnOnce(&View, Operation) + Send + 'static,
    ) {
        self.run(op, move |view, op| {
            // After an error, `work` fails in the same way.
            let needed = op.begin(|| Ok(view.mount.unallocated_bytes(at, len)?));
            match op.try_admit(SpaceNeed::Write(needed.unwrap_or(0))) {
                Ok(()) => work(view, op),
                Err(request) => op.wait_for_space(request, Some(at), work),
            }
        });
    }

    fn dispatch(&self, op: Operation, work: impl FnOnce(&View, Operation) + Send + 'static) {
        let view = op.view.clone();
        if !view.may_fetch() {
            return work(&view, op);
        }

        let names_pool = &view.shared.names_pool;
        let content_pool = &view.shared.content_pool;
        match op.op {
            // With selective sync rules, a hidden node may already have the name, and checking that
            // may require the server.
            Op::Create | Op::Mkdir | Op::Mknod | Op::Symlink if view.drive.has_rules() => {
                self.run_in(names_pool, op, work);
            }
            // These need only local data, so they are served even when all pool threads are
            // blocked.
            Op::Getattr
            | Op::Statx
            | Op::Access
            | Op::Readlink
            | Op::Statfs
            | Op::Getxattr
            | Op::Listxattr
            | Op::Setxattr
            | Op::Removexattr
            | Op::Create
            | Op::Mkdir
            | Op::Mknod
            | Op::Symlink
            | Op::Opendir
            | Op::Releasedir
            | Op::Fsyncdir => work(&view, op),
            Op::Lookup
            | Op::Readdir
            | Op::Readdirplus
            | Op::Unlink
            | Op::Rmdir
            | Op::Rename
            | Op::RemoteGetxattr => {
                self.run_in(names_pool, op, work);
            }
            // An operation that changes or saves a file may have to fetch the rest of its content.
            Op::Read
            | Op::Lseek
            | Op::Setattr
            | Op::Link
            | Op::Open
            | Op::Write
            | Op::Flush
            | Op::Release
            | Op::Fsync
            | Op::Fallocate
            | Op::CopyFileRange => self.run_in(content_pool, op, work),
        }
    }

    /// Runs a request like [`Dispatcher::run`], and sends the reply.
    pub(crate) fn reply<T: 'static>(
        &self,
        op: Operation,
        reply: impl ReplyWith<T>,
        work: impl FnOnce(&View) -> FuseResult<T> + Send + 'static,
    ) {
        self.run(op, move |view, op| reply.send(op.run(|| work(view))));
    }

    /// Like [`Dispatcher::reply`], but always in a pool, because `work` may take seconds.
    pub(crate) fn reply_from_pool<T: 'static>(
        &self,
        op: Operation,
        reply: impl ReplyWith<T>,
        work: impl FnOnce(&View) -> FuseResult<T> + Send + 'static,
    ) {
        let pool = op.view.shared.names_pool.clone();
        self.run_in(&pool, op, move |view, op| reply.send(op.run(|| work(view))));
        self.finish();
    }

    /// Like [`Dispatcher::reply`], with a fast path on this thread. `fast_path` must not wait for a
    /// server, and returns `None` to fall back to `work`.
    pub(crate) fn reply_with_fast_path<T: 'static>(
        &self,
        op: Operation,
        reply: impl ReplyWith<T>,
        fast_path: impl FnOnce(&View) -> Option<T>,
        work: impl FnOnce(&View) -> FuseResult<T> + Send + 'static,
    ) {
        // Try the fast path only if the drive may fetch. Otherwise `dispatch` runs `work` on this
        // thread anyway.
        if op.view.may_fetch()
            && let Ok(Some(response)) = op.begin(|| Ok(fast_path(&op.view)))
        {
            reply.send(op.run(|| Ok(response)));
        } else {
            self.dispatch(op, move |view, op| reply.send(op.run(|| work(view))));
        }
        self.finish();
    }

    /// Runs an open request with the given open(2) flags. A read-only open runs on this thread,
    /// unless it has to wait for a thumbnail.
    pub(crate) fn open(
        &self,
        mut op: Operation,
        flags: i32,
        work: impl FnOnce(&View, Operation) + Send + 'static,
    ) {
        if flags & libc::O_TRUNC != 0 {
            return self.run_with_space(op, SpaceNeed::Truncate, None, work);
        }
        if !is_read_only(flags) {
            return self.run(op, work);
        }

        let view = op.view.clone();
        let blocked = op
            .begin(|| Ok(view.check_download(op.ino, op.pid)))
            .unwrap_or(None);
        if blocked.is_some() {
            op.rejection = Some(Errno::EACCES);
        }

        match blocked {
            // The thumbnail comes before the reply, because a file manager checks its cache as soon
            // as the thumbnailer exits.
            Some(Blocked::Thumbnailer { file, is_tumbler }) => {
                self.dispatch(op, move |view, op| {
                    match op.thumbnails() {
                        Some(thumbnails) if is_tumbler => thumbnails.provide_for_tumbler(file),
                        Some(thumbnails) => thumbnails.provide(file),
                        None => {}
                    }
                    view.expect_thumbnail_fallback(file, op.pid);
                    work(view, op);
                })
            }
            Some(Blocked::Program) | None => work(&view, op),
        }
        self.finish();
    }

    /// Runs an opendir request, after fetching the folder's thumbnails if the caller needs that.
    pub(crate) fn open_folder(
        &self,
        op: Operation,
        work: impl FnOnce(&View, Operation) + Send + 'static,
    ) {
        let view = op.view.clone();
        if !view.needs_thumbnails_first(op.ino, op.pid) {
            return self.run(op, work);
        }

        self.run_in(&view.shared.content_pool, op, move |view, op| {
            if let Some(thumbnails) = op.thumbnails() {
                thumbnails.provide_folder(view.folder(op.ino));
            }
            work(view, op);
        });
        self.finish();
    }

    /// Runs a read request. Calls `reply` on this thread if all chunks are local, and otherwise on
    /// the thread that receives the last chunk. A pool thread is used only if the read has to
    /// block, for example to load the manifest first.
    pub(crate) fn read(
        &self,
        op: Operation,
        request: ReadRequest,
        reply: impl FnOnce(Result<Vec<Bytes>, Errno>) + Send + 'static,
    ) {
        let FileOffset { handle, offset } = request.at;
        let context = request.context;
        if let Some(shown) = op.view.trashed(op.ino) {
            let len = request.len;
            return self.run(op, move |_, op| reply(op.run(|| shown.read(offset, len))));
        }

        let started = op.begin(|| {
            op.view
                .mount
                .start_read(handle, offset, request.len, context)
                .map_err(errno::from_read_error)
        });
        match started {
            Ok(StartedRead::Done(parts)) => reply(op.run(|| Ok(parts))),
            Ok(StartedRead::Partial(read)) => {
                read.fetch_missing(move |parts| {
                    reply(op.run(|| parts.map_err(errno::from_read_error)))
                });
            }
            Ok(StartedRead::Blocked) => {
                self.dispatch(op, move |_, op| read_blocking(op, request, reply))
            }
            Err(failure) => reply(op.run(|| Err(failure))),
        }
        self.finish();
    }

    /// Runs a write request on this thread, unless it may have to wait for space or a fetch.
    pub(crate) fn write(
        &self,
        op: Operation,
        write: WriteRequest,
        data: &[u8],
        work: impl FnOnce(&View, Operation, &[u8]) + Send + 'static,
    ) {
        if let Err(request) = op.try_admit(write.space_need(data.len())) {
            // fuser reuses the buffer of `data` for the next request.
            let data = data.to_vec();
            op.wait_for_space(request, Some(write.at), move |view, op| {
                work(view, op, &data)
            });
        } else if op.view.may_fetch() && write.may_wait(&op.view.mount) {
            let data = data.to_vec();
            self.dispatch(op, move |view, op| work(view, op, &data));
        } else {
            work(&op.view.clone(), op, data);
        }
        self.finish();
    }

    /// Blocks until it is this thread's turn to read the next request.
    fn finish(&self) {
        self.readers.finish();
        if let Some(poller) = &self.poller {
            poller.poll();
        }
    }

    fn run_in(
        &self,
        pool: &Arc<BlockingPool>,
        op: Operation,
        work: impl FnOnce(&View, Operation) + Send + 'static,
    ) {
        let view = op.view.clone();
        pool.run(Box::new(move || work(&view, op)));
    }
}

/// Runs a read that may block. During a pause, the read waits without a thread, and then runs again.
fn read_blocking(
    op: Operation,
    request: ReadRequest,
    reply: impl FnOnce(Result<Vec<Bytes>, Errno>) + Send + 'static,
) {
    let FileOffset { handle, offset } = request.at;
    let view = op.view.clone();
    let mut pause = None;
    let outcome = op.begin(|| {
        let read = view
            .mount
            .read_with_context(handle, offset, request.len, request.context);
        if matches!(&read, Err(error) if error.kind() == ErrorKind::Unavailable) {
            pause = view.mount.wait_for_resume(handle, request.context);
        }
        read.map_err(errno::from_read_error)
    });

    let Some(pause) = pause else {
        return reply(op.run(|| outcome));
    };
    pause.fetch_missing(move |resumed| match resumed {
        Ok(_) => {
            let retry = Box::new(move || read_blocking(op, request, reply));
            view.shared.content_pool.run(retry);
        }
        Err(error) => reply(op.run(|| Err(errno::from_read_error(error)))),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::{Place, SharedState};
    use crate::{FuseOptions, RequestMetrics};
    use larder_core::{Error, Timestamp};
    use larder_drive::{Clock, Drive, DriveDeps, DriveSettings};
    use larder_store::KvCatalog;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use larder_testkit::log::capture_logs;
    use tracing::Level;

    /// Returns a read that has just arrived, its counters and its clock.
    fn read() -> (Operation, Arc<RequestMetrics>, Clock) {
        let requests = Arc::<RequestMetrics>::default();
        let clock = Clock::manual(Timestamp(0));
        (read_with(&requests, &clock), requests, clock)
    }

    fn read_with(requests: &Arc<RequestMetrics>, clock: &Clock) -> Operation {
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0));
        let deps = DriveDeps {
            chunks: Arc::new(MemoryChunks::default()),
            catalog: Arc::new(catalog.expect("the catalog opens")),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
        let shared = SharedState::new(&FuseOptions {
            requests: requests.clone(),
            ..FuseOptions::default()
        });

        requests.begin();
        Operation {
            op: Op::Read,
            ino: 7,
            user: 1000,
            pid: 42,
            view: Arc::new(View::new(
                drive.clone(),
                drive.mount(),
                shared,
                Place::Alone(Default::default()),
            )),
            rejection: None,
            arrived_at: clock.monotonic(),
        }
    }

    #[test]
    fn nothing_is_acknowledged_after_a_disconnect() {
        let (running, ..) = read();
        let is_disconnected = running.view.shared.is_disconnected.clone();
        let work = || {
            is_disconnected.store(true, Ordering::SeqCst);
            Ok(())
        };
        assert_eq!(running.run(work), Err(Errno::ENOTCONN));
        let (later, ..) = read();
        later
            .view
            .shared
            .is_disconnected
            .store(true, Ordering::SeqCst);
        assert_eq!(
            later.run(|| -> FuseResult<()> { panic!("must not run") }),
            Err(Errno::ENOTCONN)
        );
    }

    #[test]
    fn logs_a_failed_request() {
        let (op, ..) = read();
        let work = || -> FuseResult<()> { Err(Error::corrupt("damaged chunk").into()) };
        let log = capture_logs(Level::WARN, || assert_eq!(op.run(work), Err(Errno::EIO)));
        assert!(
            log.contains(r#"op="read" ino=7 pid=42 error=damaged chunk"#),
            "{log}"
        );
    }

    #[test]
    fn timeouts_are_logged_once_a_second() {
        let (first, requests, clock) = read();
        let next = || read_with(&requests, &clock);
        let work = || -> FuseResult<()> { Err(Error::unavailable("the server is silent").into()) };
        let log = capture_logs(Level::WARN, || {
            for op in [first, next(), next()] {
                assert_eq!(op.run(work), Err(Errno::ETIMEDOUT));
            }
            clock.advance(1_000_000_000);
            assert_eq!(next().run(work), Err(Errno::ETIMEDOUT));
        });
        assert_eq!(log.lines().count(), 2, "{log}");
    }

    #[test]
    fn a_panic_fails_only_its_own_request() {
        let (op, ..) = read();
        let work = || -> FuseResult<()> { panic!("on purpose") };
        let log = capture_logs(Level::WARN, || assert_eq!(op.run(work), Err(Errno::EIO)));
        assert!(
            log.contains(r#"op="read" ino=7 pid=42 panic="on purpose""#),
            "{log}"
        );
    }

    #[test]
    fn a_missing_file_is_not_logged() {
        let (op, ..) = read();
        let work = || -> FuseResult<()> { Err(Error::not_found("x").into()) };
        let log = capture_logs(Level::DEBUG, || {
            assert_eq!(op.run(work), Err(Errno::ENOENT))
        });
        assert_eq!(log, "");
    }

    #[test]
    fn request_span_has_operation_user_and_pid() {
        let (op, ..) = read();
        let work = || -> FuseResult<()> {
            tracing::debug!("inside");
            Ok(())
        };
        let log = capture_logs(Level::DEBUG, || {
            op.run(work).expect("the operation succeeds")
        });
        assert!(
            log.contains(r#"request{op="read" ino=7 user=1000 pid=42}"#),
            "{log}"
        );
    }

    #[test]
    fn records_the_duration_and_outcome_of_a_request() {
        let (op, metrics, test_clock) = read();
        let counts = || {
            let read = metrics.counts_for(Op::Read);
            let [rejected, failed] =
                [&read.rejected, &read.failed].map(|count| count.load(Ordering::Relaxed));
            (
                read.durations.counts().total(),
                rejected,
                failed,
                metrics.in_flight(),
            )
        };
        assert_eq!(counts(), (0, 0, 0, 1));
        test_clock.advance(3_000_000);
        assert_eq!(
            op.run(|| -> FuseResult<()> { Err(Errno::ENOENT.into()) }),
            Err(Errno::ENOENT)
        );
        assert_eq!(counts(), (1, 1, 0, 0));
        assert_eq!(
            metrics.counts_for(Op::Read).durations.counts().sum,
            Duration::from_millis(3)
        );
        let (dropped, metrics, _) = read();
        drop(dropped);
        assert_eq!(
            (
                metrics.in_flight(),
                metrics.counts_for(Op::Read).durations.counts().total()
            ),
            (0, 0)
        );
    }
}
