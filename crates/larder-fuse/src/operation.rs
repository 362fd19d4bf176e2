//! Carries out a request of the kernel: chooses its thread, counts it, and logs its failure. The kernel gets
//! only a number, so only the log can name the failed operation and the reason.

use crate::attributes::CallingProcess;
use crate::cache::pages::PendingRead;
use crate::content::{ReadRequest, only_reads};
use crate::errno::{self, FuseResult};
use crate::names::NameArguments;
use crate::procfs::PROCFS;
use crate::replies::ReplyWith;
use crate::requests::{Op, Requests};
use crate::threads::blocking_pool::BlockingPool;
use crate::threads::request_readers::RequestReaders;
use crate::view::View;
use bytes::Bytes;
use fuser::{Errno, INodeNo, Request};
use larder_core::Error;
use larder_drive::fetch::ReadContext;
use larder_drive::{Actor, Clock, FileOffset, Inode, Mount, StartedRead};
use std::any::Any;
use std::ffi::OsStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A request of the kernel that has no answer yet.
pub(crate) struct Operation {
    op: Op,
    /// The inode of the file, or of the folder if the request is about a name in it.
    ino: u64,
    /// The user who made the system call.
    user: u32,
    /// The thread that made the system call; 0 if the kernel acts on its own.
    pid: u32,
    requests: Arc<Requests>,
    clock: Clock,
    /// Arrival time on the monotonic clock.
    arrived: Duration,
}

impl Operation {
    /// Returns the context of a read: the process that makes the request. Fetches of other operations are not
    /// attributed: indexers may not fetch for reads, but must be able to save their own files.
    pub(crate) fn context(&self) -> ReadContext {
        ReadContext::new(self.pid, &PROCFS)
    }

    fn span(&self) -> tracing::span::EnteredSpan {
        let op = self.op.name();
        let ino = self.ino;
        let user = self.user;
        let pid = self.pid;
        tracing::debug_span!("request", op, ino, user, pid).entered()
    }

    /// Runs the first part of a request that [`Operation::run`] completes later. A panic becomes an error.
    fn begin<R>(&self, work: impl FnOnce() -> FuseResult<R>) -> FuseResult<R> {
        let _span = self.span();
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            Err(Error::internal(format!("panicked: {}", panic_message(&*panic))).into())
        })
    }

    /// Runs `work` in a span of its own. A panic fails only this request, with EIO.
    pub(crate) fn run<R>(self, work: impl FnOnce() -> FuseResult<R>) -> Result<R, Errno> {
        let _span = self.span();
        let op = self.op.name();
        let ino = self.ino;
        let pid = self.pid;
        let outcome = catch_unwind(AssertUnwindSafe(work));
        let counts = self.requests.counts_for(self.op);
        let now = self.clock.monotonic();
        counts.durations.record(now.saturating_sub(self.arrived));
        match outcome {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) if error.is_fault() => {
                counts.failed.fetch_add(1, Ordering::Relaxed);
                if error.errno != Errno::ETIMEDOUT || self.requests.logs_timeout(now) {
                    tracing::error!(op, ino, pid, %error, "mount request failed");
                }
                Err(error.errno)
            }
            Ok(Err(error)) => {
                counts.refused.fetch_add(1, Ordering::Relaxed);
                tracing::trace!(op, ino, pid, %error, "mount request refused");
                Err(error.errno)
            }
            Err(panic) => {
                counts.failed.fetch_add(1, Ordering::Relaxed);
                tracing::error!(op, ino, pid, panic = panic_message(&*panic), "mount request panicked");
                Err(Errno::EIO)
            }
        }
    }
}

/// Returns the message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let what = panic.downcast_ref::<String>().map(String::as_str);
    what.or(panic.downcast_ref::<&str>().copied()).unwrap_or("unknown")
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.requests.end();
    }
}

/// The drive as fuser's callbacks see it. They reach it only through [`Dispatcher::run`], so that none of
/// them makes a thread that takes requests wait for a server.
pub(crate) struct Dispatcher {
    pub(crate) view: Arc<View>,
    readers: Arc<RequestReaders>,
}

impl Dispatcher {
    /// Returns the dispatcher of a mount whose requests `readers` take.
    pub(crate) fn new(view: Arc<View>, readers: Arc<RequestReaders>) -> Self {
        Self { view, readers }
    }

    /// Registers a request that this thread has just taken. Pass the result to one of the methods below as
    /// the last step of the callback: they return when the thread is to take the next request.
    pub(crate) fn operation(&self, op: Op, ino: INodeNo, req: &Request) -> Operation {
        let requests = self.view.requests.clone();
        let clock = self.view.drive.clock().clone();
        requests.begin();
        self.readers.take();
        let arrived = clock.monotonic();
        let user = req.uid().unwrap_or(u32::MAX);
        Operation { op, ino: ino.0, user, pid: req.pid(), requests, clock, arrived }
    }

    /// Records that the kernel forgot an inode. That has no answer.
    pub(crate) fn forget(&self, ino: INodeNo) {
        self.view.forget(ino.0);
    }

    /// Returns the user who makes the request.
    pub(crate) fn actor(&self, req: &Request) -> Actor {
        self.view.actor(req)
    }

    /// Returns the values that a request for a name in `ino` needs on another thread.
    pub(crate) fn named(&self, req: &Request, ino: INodeNo, name: &OsStr) -> NameArguments {
        NameArguments { actor: self.actor(req), ino: ino.0, name: name.to_owned() }
    }

    /// Returns the process that makes the request.
    pub(crate) fn caller(&self, req: &Request) -> CallingProcess {
        self.view.caller(req)
    }

    /// Records a read. Drop the result after the reply.
    pub(crate) fn reading(&self, ino: INodeNo) -> PendingRead {
        self.view.invalidator.pages.reading(Inode(ino.0))
    }

    /// Carries out a request: on this thread if it never needs another machine, otherwise in a pool.
    pub(crate) fn run(&self, op: Operation, work: impl FnOnce(&View, Operation) + Send + 'static) {
        self.dispatch(op, work);
        self.readers.finish();
    }

    fn dispatch(&self, op: Operation, work: impl FnOnce(&View, Operation) + Send + 'static) {
        if !self.view.may_fetch() {
            return work(&self.view, op);
        }
        let names = &self.view.names_pool;
        let content = &self.view.content_pool;
        match op.op {
            // Only the server may know whether a hidden node has the name.
            Op::Create | Op::Mkdir | Op::Mknod | Op::Symlink if self.view.drive.has_rules() => {
                self.run_in(names, op, work);
            }
            // This machine has all that these need. They are answered even while all threads of the pools
            // wait.
            Op::Getattr
            | Op::Statx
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
            | Op::Fsyncdir => work(&self.view, op),
            Op::Lookup | Op::Readdir | Op::Readdirplus | Op::Unlink | Op::Rmdir | Op::Rename | Op::HeldBy => {
                self.run_in(names, op, work);
            }
            // An operation that changes or saves a file may have to fetch the rest of it.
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
            | Op::CopyFileRange => self.run_in(content, op, work),
        }
    }

    /// Carries out a request like [`Dispatcher::run`], and sends its answer.
    pub(crate) fn reply<T: 'static>(
        &self,
        op: Operation,
        reply: impl ReplyWith<T>,
        work: impl FnOnce(&View) -> FuseResult<T> + Send + 'static,
    ) {
        self.run(op, move |view, op| reply.send(op.run(|| work(view))));
    }

    /// Does the same as [`Dispatcher::reply`], but on this thread if `quick` returns the answer. `quick` must
    /// not wait for a server. It returns `None` where `work` may have to.
    pub(crate) fn reply_quickly<T: 'static>(
        &self,
        op: Operation,
        reply: impl ReplyWith<T>,
        quick: impl FnOnce(&View) -> Option<T>,
        work: impl FnOnce(&View) -> FuseResult<T> + Send + 'static,
    ) {
        // If nothing is on other machines, `work` does not change threads either.
        match self.view.may_fetch().then(|| op.begin(|| Ok(quick(&self.view)))) {
            Some(Ok(Some(answer))) => reply.send(op.run(|| Ok(answer))),
            _ => self.dispatch(op, move |view, op| reply.send(op.run(|| work(view)))),
        }
        self.readers.finish();
    }

    /// Carries out an open with the flags of open(2): on this thread if the file is only read, because that
    /// needs no server.
    pub(crate) fn open(
        &self,
        op: Operation,
        flags: i32,
        work: impl FnOnce(&View, Operation) + Send + 'static,
    ) {
        if only_reads(flags) {
            work(&self.view, op)
        } else {
            self.dispatch(op, work)
        }
        self.readers.finish();
    }

    /// Carries out a read. Calls `reply` on this thread if all of them are
    /// on this device, and otherwise on the thread that received the last of them. A thread of a pool waits
    /// only if the manifest has to be read first.
    pub(crate) fn read(
        &self,
        op: Operation,
        request: ReadRequest,
        reply: impl FnOnce(Result<Vec<Bytes>, Errno>) + Send + 'static,
    ) {
        let ReadRequest { at: FileOffset { handle, offset }, len } = request;
        let context = op.context();
        match op.begin(|| self.view.mount.start_read(handle, offset, len, context).map_err(errno::of_read)) {
            Ok(StartedRead::Done(pieces)) => reply(op.run(|| Ok(pieces))),
            Ok(StartedRead::Partial(read)) => {
                read.fetch(context, move |pieces| reply(op.run(|| pieces.map_err(errno::of_read))));
            }
            Ok(StartedRead::Blocked) => self.dispatch(op, move |view, op| {
                reply(op.run(|| view.mount.read_in(handle, offset, len, context).map_err(errno::of_read)));
            }),
            Err(failure) => reply(op.run(|| Err(failure))),
        }
        self.readers.finish();
    }

    /// Carries out a write: on this thread, unless something may have to be fetched for it.
    pub(crate) fn write(
        &self,
        op: Operation,
        may_wait: impl FnOnce(&Mount) -> bool,
        data: &[u8],
        work: impl FnOnce(&View, Operation, &[u8]) + Send + 'static,
    ) {
        if self.view.may_fetch() && may_wait(&self.view.mount) {
            // fuser reuses the buffer of `data` for the next request.
            let data = data.to_vec();
            self.dispatch(op, move |view, op| work(view, op, &data));
        } else {
            work(&self.view, op, data);
        }
        self.readers.finish();
    }

    fn run_in(
        &self,
        pool: &Arc<BlockingPool>,
        op: Operation,
        work: impl FnOnce(&View, Operation) + Send + 'static,
    ) {
        let view = self.view.clone();
        pool.run(Box::new(move || work(&view, op)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Error, Timestamp};
    use larder_testkit::log::logged;
    use tracing::Level;

    /// Returns a read that has just arrived, its counters and its clock.
    fn read() -> (Operation, Arc<Requests>, Clock) {
        let requests = Arc::<Requests>::default();
        let clock = Clock::manual(Timestamp(0));
        requests.begin();
        let counted = requests.clone();
        let time = clock.clone();
        let arrived = clock.monotonic();
        (Operation { op: Op::Read, ino: 7, user: 1000, pid: 42, requests, clock, arrived }, counted, time)
    }

    #[test]
    fn the_log_names_a_failed_request() {
        let (op, ..) = read();
        let work = || -> FuseResult<()> { Err(Error::corrupt("damaged chunk").into()) };
        let log = logged(Level::WARN, || assert_eq!(op.run(work), Err(Errno::EIO)));
        assert!(log.contains(r#"op="read" ino=7 pid=42 error=damaged chunk"#), "{log}");
    }

    #[test]
    fn time_outs_are_logged_once_a_second() {
        let (first, requests, clock) = read();
        let next = || {
            requests.begin();
            let (requests, clock, arrived) = (requests.clone(), clock.clone(), clock.monotonic());
            Operation { op: Op::Read, ino: 7, user: 1000, pid: 42, requests, clock, arrived }
        };
        let work = || -> FuseResult<()> { Err(Error::unavailable("the server is silent").into()) };
        let log = logged(Level::WARN, || {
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
        let log = logged(Level::WARN, || assert_eq!(op.run(work), Err(Errno::EIO)));
        assert!(log.contains(r#"op="read" ino=7 pid=42 panic="on purpose""#), "{log}");
    }

    #[test]
    fn a_missing_file_is_not_logged() {
        let (op, ..) = read();
        let work = || -> FuseResult<()> { Err(Error::not_found("x").into()) };
        let log = logged(Level::DEBUG, || assert_eq!(op.run(work), Err(Errno::ENOENT)));
        assert_eq!(log, "");
    }

    #[test]
    fn a_line_within_a_request_names_operation_user_and_process() {
        let (op, ..) = read();
        let work = || -> FuseResult<()> {
            tracing::debug!("inside");
            Ok(())
        };
        let log = logged(Level::DEBUG, || op.run(work).expect("the operation succeeds"));
        assert!(log.contains(r#"request{op="read" ino=7 user=1000 pid=42}"#), "{log}");
    }

    #[test]
    fn a_request_is_counted_with_its_wait_and_its_outcome() {
        let (op, counted, time) = read();
        let counts = || {
            let read = counted.counts_for(Op::Read);
            let [refused, failed] = [&read.refused, &read.failed].map(|count| count.load(Ordering::Relaxed));
            (read.durations.counts().total(), refused, failed, counted.in_flight())
        };
        assert_eq!(counts(), (0, 0, 0, 1));
        time.advance(3_000_000);
        assert_eq!(op.run(|| -> FuseResult<()> { Err(Errno::ENOENT.into()) }), Err(Errno::ENOENT));
        assert_eq!(counts(), (1, 1, 0, 0));
        assert_eq!(counted.counts_for(Op::Read).durations.counts().sum, Duration::from_millis(3));
        let (dropped, counted, _) = read();
        drop(dropped);
        assert_eq!((counted.in_flight(), counted.counts_for(Op::Read).durations.counts().total()), (0, 0));
    }
}
