//! Implements fuser's callbacks. Each callback only converts the kernel's arguments, calls the view
//! through [`Dispatcher`], and sends the reply.

use crate::content::{ReadRequest, WriteRequest, read_context};
use crate::mount::kernel;
use crate::names::{mknod_kind, new_mode};
use crate::operation::Dispatcher;
use crate::replies::{ReplyWith, reply_to_ioctl, reply_to_xattr};
use crate::requests::Op;
use crate::view::View;
use crate::xattrs::{REFRESH_XATTR, SetxattrArgs};
use fuser::{
    AccessFlags, CopyFileRangeFlags, FallocateFlags, FileHandle, FileType, Filesystem, INodeNo,
    IoctlFlags, KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyIoctl, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr,
    Request, SecurityContext, SetAttr, StatxMask, Whence, WriteFlags, XattrFlags,
};
use larder_core::chunker;
use larder_drive::backpressure::SpaceNeed;
use larder_drive::{Handle, MakeKind};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

/// The file system object that fuser calls. `tmpfile` is not implemented, because overlayfs would
/// use it and fail on many kernels. `interrupt` is not implemented, because the kernel does not
/// interrupt reads that go through the page cache.
pub(crate) struct Adapter(pub(crate) Dispatcher);

impl Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        let shared = &self.0.views.top.shared;
        kernel::configure(config, shared.owners.are_checked(), shared.allows_idmap);
        Ok(())
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let entry = self.0.name_args(req, parent, name);
        let op = self.0.operation(Op::Lookup, parent, req);
        let fast_path = |view: &View| view.try_look_up(parent.0, name);
        self.0
            .reply_with_fast_path(op, reply, fast_path, move |view| view.look_up_as(&entry));
    }

    fn forget(&self, _: &Request, ino: INodeNo, _: u64) {
        self.0.forget(ino);
    }

    fn getattr(&self, req: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let op = self.0.operation(Op::Getattr, ino, req);
        self.0.reply(op, reply, move |view| view.attributes(ino.0));
    }

    fn statx(
        &self,
        req: &Request,
        ino: INodeNo,
        _: Option<FileHandle>,
        _: StatxMask,
        reply: ReplyStatx,
    ) {
        let op = self.0.operation(Op::Statx, ino, req);
        self.0.reply(op, reply, move |view| view.attributes(ino.0));
    }

    fn setattr(
        &self,
        req: &Request,
        ino: INodeNo,
        changes: SetAttr,
        fh: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let caller = self.0.caller(req, ino);
        let fh = fh.map(u64::from);
        let op = self.0.operation(Op::Setattr, ino, req);
        self.0.reply(op, reply, move |view| {
            view.set_attributes(&caller, ino.0, &changes, fh)
        });
    }

    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        let op = self.0.operation(Op::Readlink, ino, req);
        self.0.reply(op, reply, move |view| view.read_link(ino.0));
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        rdev: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let entry = self.0.name_args(req, parent, name).owned_by(Some(owner));
        let mode = new_mode(mode, umask);
        let op = self.0.operation(Op::Mknod, parent, req);
        self.0.reply(op, reply, move |view| {
            view.make(&entry, mknod_kind(kind, rdev)?, mode)
        });
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let entry = self.0.name_args(req, parent, name).owned_by(Some(owner));
        let mode = new_mode(mode, umask);
        let op = self.0.operation(Op::Mkdir, parent, req);
        self.0.reply(op, reply, move |view| {
            view.make(&entry, MakeKind::Folder, mode)
        });
    }

    fn symlink(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let entry = self.0.name_args(req, ino, name).owned_by(Some(owner));
        let kind = MakeKind::Symlink(target.as_os_str().as_bytes().to_vec());
        let op = self.0.operation(Op::Symlink, ino, req);
        // A symlink always has all permission bits, whatever the umask.
        let mode = new_mode(Mode::from_bits_retain(0o777), Mode::empty());
        self.0
            .reply(op, reply, move |view| view.make(&entry, kind, mode));
    }

    fn link(&self, req: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let entry = self.0.name_args(req, parent, name);
        let op = self.0.operation_between(Op::Link, parent, ino, req);
        self.0
            .reply(op, reply, move |view| view.link(&entry, ino.0));
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let entry = self.0.name_args(req, parent, name);
        let op = self.0.operation(Op::Unlink, parent, req);
        self.0.reply(op, reply, move |view| view.unlink(&entry));
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let entry = self.0.name_args(req, parent, name);
        let op = self.0.operation(Op::Rmdir, parent, req);
        self.0.reply(op, reply, move |view| view.rmdir(&entry));
    }

    fn rename(
        &self,
        req: &Request,
        from: INodeNo,
        name: &OsStr,
        to: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let entry = self.0.name_args(req, from, name).owned_by(owner);
        let new_name = new_name.to_owned();
        let target = self.0.view(to);
        let op = self.0.operation(Op::Rename, from, req);
        let flags = flags.bits();
        let is_in_one_drive = Arc::ptr_eq(&self.0.view(from), &target);
        let work = move |view: &View| view.rename_into(&entry, &target, (to.0, &new_name), flags);
        if is_in_one_drive {
            self.0.reply(op, reply, work);
        } else {
            self.0.reply_from_pool(op, reply, work);
        }
    }

    fn open(&self, req: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let caller = self.0.caller(req, ino);
        let op = self.0.operation(Op::Open, ino, req);
        self.0.open(op, flags.0, move |view, op| {
            let opened = || view.open(&caller, ino.0, flags.0);
            if view.is_offline_without(ino.0, flags.0) {
                op.open_if_readable(opened, move |opened| reply.send(opened));
            } else {
                reply.send(op.run(opened));
            }
        });
    }

    fn access(&self, req: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        // The kernel sends this request only if it does not check permissions itself.
        let actor = self.0.actor(req, ino);
        let op = self.0.operation(Op::Access, ino, req);
        self.0.reply(op, reply, move |view| {
            if mask.contains(AccessFlags::W_OK) {
                view.check_writable(&actor, ino.0)?;
            }
            if mask.contains(AccessFlags::X_OK) {
                view.check_executable(ino.0)?;
            }
            Ok(())
        });
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let entry = self.0.name_args(req, parent, name).owned_by(Some(owner));
        let op = self.0.operation(Op::Create, parent, req);
        let mode = new_mode(mode, umask);
        self.0
            .run_with_space(op, SpaceNeed::Create, None, move |view, op| {
                reply.send(op.run(|| view.create(&entry, mode, flags.0)));
            });
    }

    fn read(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let pending_read = self.0.begin_read(ino);
        let op = self.0.operation(Op::Read, ino, req);
        let read = ReadRequest {
            at: Handle(fh.0).at(offset),
            len: size as usize,
            context: read_context(req.pid(), flags.0),
        };
        self.0.read(op, read, move |parts| {
            reply.send(parts);
            drop(pending_read);
        });
    }

    fn write(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let caller = self.0.caller(req, ino);
        let write = WriteRequest {
            ino: ino.0,
            at: Handle(fh.0).at(offset),
            write_flags,
            flags: flags.0,
        };
        let op = self.0.operation(Op::Write, ino, req);
        self.0.write(op, write, data, move |view, op, data| {
            reply.send(op.run(|| view.write(&caller, &write, data)));
        });
    }

    fn flush(&self, req: &Request, ino: INodeNo, fh: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        let op = self.0.operation(Op::Flush, ino, req);
        let thread = req.pid();
        self.0
            .reply(op, reply, move |view| view.flush(thread, fh.0));
    }

    fn release(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let op = self.0.operation(Op::Release, ino, req);
        let fast_path = |view: &View| view.try_release_reader(ino.0, fh.0);
        self.0
            .reply_with_fast_path(op, reply, fast_path, move |view| view.release(ino.0, fh.0));
    }

    fn fsync(&self, req: &Request, ino: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        let op = self.0.operation(Op::Fsync, ino, req);
        self.0.reply(op, reply, move |view| view.fsync(fh.0));
    }

    fn opendir(&self, req: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let op = self.0.operation(Op::Opendir, ino, req);
        self.0.open_folder(op, move |view, op| {
            reply.send(op.run(|| Ok(view.open_folder(ino.0))));
        });
    }

    fn readdir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let op = self.0.operation(Op::Readdir, ino, req);
        self.0.run(op, move |view, op| {
            match op.run(|| view.list(fh.0, offset, &mut reply)) {
                Ok(()) => reply.ok(),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn readdirplus(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let op = self.0.operation(Op::Readdirplus, ino, req);
        self.0.run(op, move |view, op| {
            match op.run(|| view.list(fh.0, offset, &mut reply)) {
                Ok(()) => reply.ok(),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn releasedir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        let op = self.0.operation(Op::Releasedir, ino, req);
        self.0
            .reply(op, reply, move |view| view.close_folder(ino.0, fh.0));
    }

    fn fsyncdir(&self, req: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let op = self.0.operation(Op::Fsyncdir, ino, req);
        self.0
            .reply(op, reply, move |view| view.fsync_folder(ino.0));
    }

    fn statfs(&self, req: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let op = self.0.operation(Op::Statfs, ino, req);
        self.0
            .run(op, |view, op| reply.send(op.run(|| Ok(view.usage()?))));
    }

    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        data: &[u8],
        flags: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        if name == REFRESH_XATTR {
            // This is no change, so it also works in a viewer's project.
            let op = self.0.operation(Op::Access, ino, req);
            return self.0.reply(op, reply, |_| Ok(()));
        }

        let caller = self.0.caller(req, ino);
        let args = SetxattrArgs {
            name: name.to_owned(),
            value: data.to_vec(),
            flags,
        };
        let op = self.0.operation(Op::Setxattr, ino, req);
        self.0
            .reply(op, reply, move |view| view.set_xattr(&caller, ino.0, &args));
    }

    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let op = self.0.operation(Op::for_xattr(name), ino, req);
        let name = name.to_owned();
        let caller = self.0.caller(req, ino);
        self.0.run(op, move |view, op| {
            reply_to_xattr(reply, size, op.run(|| view.xattr(&caller, ino.0, &name)))
        });
    }

    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let op = self.0.operation(Op::Listxattr, ino, req);
        let is_root = self.0.actor(req, ino).uid == 0;
        self.0.run(op, move |view, op| {
            reply_to_xattr(reply, size, op.run(|| view.xattrs(ino.0, is_root)))
        });
    }

    fn removexattr(&self, req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let entry = self.0.name_args(req, ino, name);
        let op = self.0.operation(Op::Removexattr, ino, req);
        self.0.reply(op, reply, move |view| {
            view.remove_xattr(&entry.actor, entry.ino, &entry.name)
        });
    }

    fn fallocate(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let op = self.0.operation(Op::Fallocate, ino, req);
        let at = Handle(fh.0).at(offset);
        let is_punching = mode.contains(FallocateFlags::FALLOC_FL_PUNCH_HOLE);
        let allocated_len = if is_punching { 0 } else { length };
        self.0.allocate(op, at, allocated_len, move |view, op| {
            reply.send(op.run(|| view.allocate(at, length, mode.bits())));
        });
    }

    fn lseek(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let op = self.0.operation(Op::Lseek, ino, req);
        let context = op.context();
        self.0.reply(op, reply, move |view| {
            view.seek(ino.0, fh.0, offset, whence, context)
        });
    }

    fn copy_file_range(
        &self,
        req: &Request,
        ino: INodeNo,
        from: FileHandle,
        from_offset: u64,
        to_ino: INodeNo,
        to: FileHandle,
        to_offset: u64,
        len: u64,
        _: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        let from = Handle(from.0).at(from_offset);
        let to = Handle(to.0).at(to_offset);
        let op = self
            .0
            .operation_between(Op::CopyFileRange, ino, to_ino, req);
        let thread = req.pid();
        // Stored content is copied by reference, so only the chunk at an edge needs space.
        let need = SpaceNeed::Accepted(len.min(chunker::MAX_BYTES as u64));
        self.0.run_with_space(op, need, Some(to), move |view, op| {
            reply.send(op.run(|| view.copy(thread, from, to, len)));
        });
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        command: u32,
        _: &[u8],
        response_bytes: u32,
        reply: ReplyIoctl,
    ) {
        reply_to_ioctl(reply, command, response_bytes);
    }
}
