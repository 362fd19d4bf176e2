//! Handles requests for file content, with the semantics defined by `larder_drive::Mount`. Reads
//! are handled in the `operation` module, because the thread that receives the last missing chunk
//! sends the reply.
//!
//! A write with `O_APPEND` always goes to the end of the file. The kernel computes the offset from
//! its cached size, so trusting it could overwrite what another frontend has stored. A write with
//! `RWF_NOAPPEND` looks the same, and therefore appends too.

use crate::attributes::CallingProcess;
use crate::errno::{self, Failure, FuseResult};
use crate::names::NameArgs;
use crate::procfs::PROCFS;
use crate::view::View;
use fuser::{Errno, FileAttr, FopenFlags, Whence, WriteFlags};
use larder_core::NodeId;
use larder_drive::backpressure::SpaceNeed;
use larder_drive::fetch::ReadContext;
use larder_drive::{
    Allocate, FileOffset, Handle, Inode, LocalState, Mount, NewMode, OpenFlags, Seek,
};

/// Maximum number of bytes per copy_file_range request. Before FUSE 7.45, the reply's length field
/// has 32 bits. Callers continue after a short copy.
const MAX_COPY_BYTES: u64 = 1 << 30;

/// The arguments of a read.
pub(crate) struct ReadRequest {
    pub(crate) at: FileOffset,
    /// Maximum number of bytes to return.
    pub(crate) len: usize,
    pub(crate) context: ReadContext,
}

/// Returns the context in which `thread` reads through a handle with these flags of open(2).
pub(crate) fn read_context(thread: u32, flags: i32) -> ReadContext {
    let context = ReadContext::new(thread, &PROCFS);
    if flags & libc::O_NOATIME == 0 {
        context
    } else {
        context.inspecting()
    }
}

/// The arguments of a write, except for the bytes.
#[derive(Clone, Copy)]
pub(crate) struct WriteRequest {
    /// The inode.
    pub(crate) ino: u64,
    pub(crate) at: FileOffset,
    pub(crate) write_flags: WriteFlags,
    /// The current flags of the handle, which fcntl(2) may have changed.
    pub(crate) flags: i32,
}

impl WriteRequest {
    /// Returns true if the write appends to the current end of the file. Pages that the kernel
    /// writes back from its cache are never appended, and keep their offset.
    fn appends(&self) -> bool {
        self.flags & libc::O_APPEND != 0 && !self.write_flags.contains(WriteFlags::FUSE_WRITE_CACHE)
    }

    /// Returns true if the write must be durable before it returns. The kernel normally sends an
    /// fsync after such a write, but not if the file bypasses the page cache.
    fn is_synchronous(&self) -> bool {
        self.flags & libc::O_DSYNC != 0
    }

    /// Returns what a write of `len` bytes needs disk space for.
    pub(crate) fn space_need(&self, len: usize) -> SpaceNeed {
        if self.write_flags.contains(WriteFlags::FUSE_WRITE_CACHE) {
            SpaceNeed::Accepted(len as u64)
        } else {
            SpaceNeed::Write(len as u64)
        }
    }

    /// Returns true if the write may have to wait for a server.
    pub(crate) fn may_wait(&self, mount: &Mount) -> bool {
        let offset = if self.appends() {
            None
        } else {
            Some(self.at.offset)
        };
        self.is_synchronous() || mount.may_wait(self.at.handle, offset)
    }
}

/// Converts the flags of open(2).
fn parse_open_flags(flags: i32) -> OpenFlags {
    let access = flags & libc::O_ACCMODE;
    OpenFlags {
        read: access != libc::O_WRONLY,
        write: access == libc::O_WRONLY || access == libc::O_RDWR,
        truncate: flags & libc::O_TRUNC != 0,
    }
}

/// Returns true if open(2) with these flags neither changes the file nor allows writing.
pub(crate) fn is_read_only(flags: i32) -> bool {
    let flags = parse_open_flags(flags);
    !flags.write && !flags.truncate
}

impl View {
    /// Returns the flags for a newly opened file. They let the kernel keep its cached pages, and
    /// skip the flush request when closing a read-only file.
    ///
    /// If a change from another frontend has not reached the kernel yet, the cached pages and size
    /// may be stale. The handle then bypasses the page cache, and fstat(2) refetches the
    /// attributes. The pages are still kept, because dropping them here would block on reads that
    /// hold them.
    fn open_flags(&self, id: NodeId, flags: OpenFlags) -> FopenFlags {
        let mut response = FopenFlags::FOPEN_KEEP_CACHE;
        if self.is_stale(id) {
            self.invalidator.expire_attributes(id);
            response |= FopenFlags::FOPEN_DIRECT_IO;
        }
        if !flags.write && !flags.truncate {
            response |= FopenFlags::FOPEN_NOFLUSH;
        }
        response
    }

    pub(crate) fn open(
        &self,
        caller: &CallingProcess,
        ino: u64,
        raw_flags: i32,
    ) -> FuseResult<(Handle, FopenFlags)> {
        let inode = Inode(ino);
        let node = self.node_id(ino)?;
        if self.running_executables.would_truncate(inode, raw_flags) {
            return Err(Errno::ETXTBSY.into());
        }

        if !is_read_only(raw_flags) {
            self.check_writable(&caller.actor, ino)?;
        }

        let flags = parse_open_flags(raw_flags);
        if flags.write {
            self.detect_capabilities(node);
        }
        // Do this before opening, so that a failure does not leave the file truncated.
        if flags.truncate && caller.actor.uid != 0 && self.may_have_privileges() {
            self.clear_privileges(caller, ino)?;
        }

        // An open of outdated content is rejected with ESTALE below. The kernel then retries once,
        // on the same thread, and that retry must not be rejected again.
        let is_retry = self.rejected_threads.lock().remove(&caller.thread);
        let handle = self.mount.open_inode(&caller.actor, inode, flags)?;
        if !is_retry && is_read_only(raw_flags) && self.may_have_new_content(caller, inode) {
            self.rejected_threads.lock().insert(caller.thread);
            let _ = self.mount.release(handle);
            return Err(Errno::ESTALE.into());
        }

        self.mount
            .record_open(handle, read_context(caller.thread, raw_flags));
        self.invalidator.on_open(inode);
        self.running_executables.on_open(inode, handle, raw_flags);
        Ok((handle, self.open_flags(node, flags)))
    }

    /// Returns true for a read-only open of a file that is not cached at all, while the server is
    /// unreachable. That open should fail if reading will, because a program that copies the file
    /// empties its destination in between.
    pub(crate) fn is_offline_without(&self, ino: u64, raw_flags: i32) -> bool {
        let is_offline = self
            .drive
            .fetcher()
            .is_some_and(|fetcher| !fetcher.is_connected());
        if !is_offline || !is_read_only(raw_flags) {
            return false;
        }
        let file = self.mount.inode_node(Inode(ino));
        let state = file.and_then(|file| self.drive.local_state(&file));
        matches!(state, Ok((LocalState::OnlineOnly, _)))
    }

    /// Checks that a file has an execute bit, as execve(2) would. File managers ask this before
    /// they decide whether to open a file or to run it.
    pub(crate) fn check_executable(&self, ino: u64) -> FuseResult<()> {
        let node = self.mount.inode_node(Inode(ino))?;
        if !node.is_folder() && node.mode & 0o111 == 0 {
            return Err(Errno::EACCES.into());
        }
        Ok(())
    }

    /// Returns true if the path that is being opened may lead to newer content than `inode`. That
    /// happens if the file was replaced, but the kernel still caches the old directory entry.
    /// ESTALE then makes the kernel look up the path again. The retry can lead to the same inode,
    /// for example if the path is in /proc/self/fd.
    fn may_have_new_content(&self, caller: &CallingProcess, inode: Inode) -> bool {
        // Without the thread id, the retry could not be recognized and would be rejected too.
        caller.thread != 0 && self.is_replaced(inode)
    }

    pub(crate) fn create(
        &self,
        args: &NameArgs,
        mode: NewMode,
        flags: i32,
    ) -> FuseResult<(FileAttr, Handle, FopenFlags)> {
        let is_exclusive = flags & libc::O_EXCL != 0;
        let flags = parse_open_flags(flags);
        let (actor, mode) = self.creator_and_mode(args, mode);
        let created = self.mount.create(
            &actor,
            self.new_location(args.ino, &args.name)?,
            mode,
            flags,
        );
        let (node, handle) = created.map_err(|error| match error.kind() {
            // Another frontend created the file after the kernel's lookup. ESTALE makes the kernel
            // look it up again, check permissions, and open it.
            larder_core::ErrorKind::Exists if !is_exclusive => Failure::from(Errno::ESTALE),
            _ => self.creation_failure(self.folder(args.ino), error),
        })?;
        let stat = self.attr(&node);
        self.invalidator.on_open(Inode(stat.ino.0));
        Ok((stat, handle, self.open_flags(node.id, flags)))
    }

    pub(crate) fn write(
        &self,
        caller: &CallingProcess,
        request: &WriteRequest,
        data: &[u8],
    ) -> FuseResult<u32> {
        let FileOffset { handle, offset } = request.at;
        if request
            .write_flags
            .contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID)
            && self.may_have_privileges()
        {
            self.clear_privileges(caller, request.ino)?;
        }

        if self.may_fetch() {
            let context = ReadContext::new(caller.thread, &PROCFS);
            let is_writeback = request.write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
            match self.mount.prepare_write(handle, context) {
                // The kernel would drop the page of a memory-mapped file.
                Err(_) if is_writeback => self.mount.write_without_fetching(handle)?,
                prepared => prepared?,
            }
        }

        self.writers.on_write(handle, caller.thread);
        let written = if request.appends() {
            self.mount.append(handle, data)?
        } else {
            self.mount.write(handle, offset, data)?
        };
        if request.is_synchronous() {
            self.mount.fsync(handle)?;
        }
        Ok(u32::try_from(written).expect("a request holds less than 4 GiB"))
    }

    pub(crate) fn flush(&self, thread: u32, handle: u64) -> FuseResult<()> {
        if self.writers.is_written_by_others(handle, thread) {
            return Ok(());
        }

        self.writers.forget(handle);
        Ok(self.mount.flush(Handle(handle))?)
    }

    pub(crate) fn release(&self, ino: u64, handle: u64) -> FuseResult<()> {
        self.on_close(ino, handle);
        Ok(self.mount.release(Handle(handle))?)
    }

    /// Closes a handle without waiting for a server. Returns `None` if only [`View::release`] can
    /// do it.
    pub(crate) fn try_release_reader(&self, ino: u64, handle: u64) -> Option<()> {
        if !self.mount.try_close_reader(Handle(handle)) {
            return None;
        }
        self.on_close(ino, handle);
        Some(())
    }

    fn on_close(&self, ino: u64, handle: u64) {
        self.invalidator.on_close(Inode(ino));
        self.running_executables.on_close(handle);
        self.writers.forget(handle);
    }

    pub(crate) fn fsync(&self, handle: u64) -> FuseResult<()> {
        Ok(self.mount.fsync(Handle(handle))?)
    }

    pub(crate) fn fsync_folder(&self, ino: u64) -> FuseResult<()> {
        Ok(self.mount.fsync_folder(self.folder(ino))?)
    }

    pub(crate) fn allocate(&self, at: FileOffset, len: u64, mode: i32) -> FuseResult<()> {
        const ZERO_KEEP: i32 = libc::FALLOC_FL_ZERO_RANGE | libc::FALLOC_FL_KEEP_SIZE;
        const PUNCH_KEEP: i32 = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        let operation = match mode {
            0 => Allocate::Extend,
            libc::FALLOC_FL_KEEP_SIZE => Allocate::KeepSize,
            PUNCH_KEEP => Allocate::PunchHole,
            libc::FALLOC_FL_ZERO_RANGE => Allocate::ZeroRange { keep_size: false },
            ZERO_KEEP => Allocate::ZeroRange { keep_size: true },
            _ => return Err(Errno::EOPNOTSUPP.into()),
        };
        Ok(self.mount.allocate(at.handle, at.offset, len, operation)?)
    }

    pub(crate) fn seek(
        &self,
        ino: u64,
        handle: u64,
        offset: u64,
        whence: Whence,
        context: ReadContext,
    ) -> FuseResult<u64> {
        let target = match whence {
            Whence::Data => Seek::Data,
            Whence::Hole => Seek::Hole,
        };
        let trashed_bytes = self.trashed(ino).map(|shown| shown.item.node.size_bytes());
        match trashed_bytes {
            // A trashed file is reported as having no holes.
            Some(size) if offset >= size => Err(Errno::ENXIO.into()),
            Some(size) if target == Seek::Hole => Ok(size),
            Some(_) => Ok(offset),
            None => self
                .mount
                .seek_with_context(Handle(handle), offset, target, context)
                .map_err(errno::from_seek_error),
        }
    }

    pub(crate) fn copy(
        &self,
        thread: u32,
        from: FileOffset,
        to: FileOffset,
        len: u64,
    ) -> FuseResult<u64> {
        self.writers.on_write(to.handle, thread);
        Ok(self.mount.copy_range(from, to, len.min(MAX_COPY_BYTES))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FuseOptions;
    use crate::names::to_name;
    use crate::view::{Place, SharedState};
    use larder_core::{DrivePath, ErrorKind, Timestamp};
    use larder_drive::{
        Actor, Clock, CommitEvent, Drive, DriveDeps, DriveSettings, Frontend, MakeKind, WriteTarget,
    };
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use larder_store::{CatalogChange, KvCatalog};
    use larder_testkit::faulty::{Faults, Faulty, StoreCall};
    use std::ffi::OsStr;
    use std::sync::Arc;

    #[test]
    fn synchronous_writes_are_committed_when_they_return() {
        let (view, _) = view();
        let (id, handle) = create(&view, 0o644);
        let is_committed_after = |flags| {
            write(&view, (id, handle), libc::O_WRONLY | flags);
            view.drive
                .resolve(&DrivePath::parse("/file").expect("the path is valid"))
                .is_ok()
        };
        assert_eq!(
            [0, libc::O_DSYNC].map(is_committed_after),
            [false, true],
            "other frontends do not see drafts"
        );
    }

    #[test]
    fn failed_truncation_keeps_the_content() {
        let (view, faults) = view();
        let (id, handle) = create(&view, 0o4755);
        write(&view, (id, handle), libc::O_WRONLY);
        view.release(id, handle).expect("the file is published");
        let user = CallingProcess {
            actor: Actor::for_mount(view.mount.number(), 1000, 1000),
            thread: 0,
        };
        // Opening clears the set-id bit in a separate commit, which fails.
        faults.fail(StoreCall::Commit, 0, 1, ErrorKind::NoSpace);
        let opened = view.open(&user, id, libc::O_WRONLY | libc::O_TRUNC);
        assert_eq!(opened.expect_err("the disk is full").errno, Errno::ENOSPC);
        assert_eq!(
            view.mount
                .node(NodeId(id))
                .expect("node exists")
                .size_bytes(),
            5
        );
    }

    #[test]
    fn unlink_looks_up_the_file_only_once() {
        let (view, faults) = view();
        let (id, handle) = create(&view, 0o644);
        view.release(id, handle).expect("the file is published");
        // Unlink may read twice (the lookup, and preparing the commit), so fail the third read.
        faults.fail(StoreCall::Read, 2, 1, ErrorKind::NoSpace);
        view.unlink(&root_args(&view)).expect("the name is removed");
        let next = view
            .mount
            .node(NodeId::ROOT)
            .expect_err("the third read fails");
        assert_eq!(next.kind(), ErrorKind::NoSpace);
    }

    #[test]
    fn open_gets_new_content_before_the_kernel_is_notified() {
        let (view, _) = view();
        put(&view, b"old");
        let reader = CallingProcess {
            actor: Actor::for_mount(view.mount.number(), 0, 0),
            thread: 7,
        };
        let look_up = || {
            view.look_up(NodeId::ROOT.0, OsStr::new("file"))
                .expect("the file exists")
                .ino
                .0
        };
        let open = |ino| {
            view.open(&reader, ino, libc::O_RDONLY)
                .map(|(handle, _)| handle)
        };
        let read = |handle| {
            view.mount
                .read(handle, 0, 100)
                .expect("the file is read")
                .concat()
        };
        let old = look_up();
        let old_handle = open(old).expect("the file opens");
        put(&view, b"new");
        // The kernel still has the old inode for the name.
        assert_eq!(
            open(old).expect_err("the content was replaced").errno,
            Errno::ESTALE
        );
        assert_eq!(read(open(look_up()).expect("the file opens")), b"new");
        // Opening through a descriptor leads to the same inode when the kernel retries.
        assert_eq!(
            open(old).expect_err("the content was replaced").errno,
            Errno::ESTALE
        );
        assert_eq!(read(open(old).expect("the old content opens")), b"old");
        assert_eq!(read(old_handle), b"old");
    }

    #[test]
    fn the_path_of_a_replaced_folder_is_looked_up_again() {
        let (view, _) = view();
        let result = view.make(&root_args(&view), MakeKind::Folder, 0o755_u16.into());
        let id = result.expect("the folder is created").ino.0;
        let in_folder = NameArgs {
            ino: id,
            ..root_args(&view)
        };
        let look_up = || view.look_up(id, OsStr::new("file")).map(|stat| stat.ino.0);
        let change = [CatalogChange::Attrs(NodeId(id))];
        view.invalidator.record_commit(&CommitEvent {
            frontend: Frontend::Dav,
            mount: 0,
            changes: &change,
        });
        assert_eq!(look_up().expect("the folder is there"), 0);
        view.rmdir(&root_args(&view))
            .expect("the folder is removed");
        assert_eq!(
            look_up()
                .expect_err("the path may lead to another folder")
                .errno,
            Errno::ESTALE
        );
        let result = view.make(&in_folder, MakeKind::Folder, 0o755_u16.into());
        assert_eq!(
            result.expect_err("the folder is deleted").errno,
            Errno::ESTALE
        );
        let created = view.create(&in_folder, 0o644_u16.into(), libc::O_WRONLY);
        assert_eq!(
            created.map(drop).expect_err("the folder is deleted").errno,
            Errno::ESTALE
        );
    }

    /// Returns a view of an empty drive without a kernel, and the fault injector of its catalog.
    fn view() -> (View, Faults) {
        let clock = Clock::manual(Timestamp(0));
        let faults = Faults::default();
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
        let chunks = Arc::new(MemoryChunks::default());
        let deps = DriveDeps {
            chunks,
            catalog,
            clock,
            random: |_| {},
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
        let mount = drive.mount();
        let shared = SharedState::new(&FuseOptions::default());
        (
            View::new(drive, mount, shared, Place::Alone(Default::default())),
            faults,
        )
    }

    /// Returns `NameArgs` for `/file`, as uid 0.
    fn root_args(view: &View) -> NameArgs {
        let actor = Actor::for_mount(view.mount.number(), 0, 0);
        NameArgs {
            actor,
            ino: NodeId::ROOT.0,
            name: "file".into(),
        }
    }

    /// Stores the file through another frontend, without notifying a kernel.
    fn put(view: &View, bytes: &[u8]) {
        let mut upload = view.drive.upload();
        upload.write(bytes).expect("the bytes are written");
        let name = to_name(OsStr::new("file")).expect("the name is valid");
        let target = WriteTarget {
            parent: NodeId::ROOT,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload
            .finish(&Actor::new(Frontend::Dav, 0, 0, "ann"), target)
            .expect("the upload is published");
    }

    /// Creates and opens a file as root.
    fn create(view: &View, mode: u16) -> (u64, u64) {
        let created = view.create(&root_args(view), mode.into(), libc::O_WRONLY);
        let (stat, handle, _) = created.expect("the file is created");
        (stat.ino.0, handle.0)
    }

    fn write(view: &View, file: (u64, u64), flags: i32) {
        let root = CallingProcess {
            actor: Actor::for_mount(view.mount.number(), 0, 0),
            thread: 0,
        };
        let (ino, handle) = file;
        let request = WriteRequest {
            ino,
            at: Handle(handle).at(0),
            write_flags: WriteFlags::empty(),
            flags,
        };
        view.write(&root, &request, b"bytes")
            .expect("the file is written");
    }

    #[test]
    fn direct_writes_append_and_cached_pages_keep_their_offset() {
        let appends = |write_flags, flags| {
            WriteRequest {
                ino: 1,
                at: Handle(1).at(0),
                write_flags,
                flags,
            }
            .appends()
        };
        let call = WriteFlags::empty();
        let page = WriteFlags::FUSE_WRITE_CACHE;
        assert!(appends(call, libc::O_WRONLY | libc::O_APPEND));
        assert!(!appends(call, libc::O_WRONLY) && !appends(page, libc::O_RDWR | libc::O_APPEND));
    }

    #[test]
    fn access_modes_are_read_from_the_flags() {
        let flags = |flags| {
            let flags = parse_open_flags(flags);
            (flags.read, flags.write)
        };
        assert_eq!(flags(libc::O_RDONLY), (true, false));
        assert_eq!(flags(libc::O_WRONLY), (false, true));
        assert_eq!(flags(libc::O_RDWR | libc::O_APPEND), (true, true));
        let reads = [
            libc::O_RDONLY | libc::O_NONBLOCK,
            libc::O_TRUNC,
            libc::O_WRONLY,
            libc::O_RDWR,
        ];
        assert_eq!(reads.map(is_read_only), [true, false, false, false]);
    }
}
