//! Implements fuser's callbacks. Each one converts the kernel's arguments, has [`Dispatcher`] call the view,
//! and sends the reply. Nothing is decided here.

use crate::attributes::SetattrArgs;
use crate::content::{ReadRequest, WriteRequest};
use crate::mount::kernel;
use crate::names::{WantedNode, new_mode};
use crate::operation::Dispatcher;
use crate::replies::{ReplyWith, file_flags, value};
use crate::requests::Op;
use crate::view::View;
use crate::xattrs::SetxattrArgs;
use fuser::{
    AccessFlags, BsdFileFlags, CopyFileRangeFlags, Errno, FileHandle, Filesystem, INodeNo, IoctlFlags,
    KernelConfig, LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, StatxMask, TimeOrNow, WriteFlags,
};
use larder_drive::{Handle, MakeKind, Mount};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::SystemTime;

/// The file system object that fuser calls. It has no `tmpfile`, because overlayfs would use it, and fail on
/// many kernels. It has no `interrupt`, because the kernel sends none for reads through the page cache.
pub(crate) struct Adapter(pub(crate) Dispatcher);

impl Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        kernel::configure(config, self.0.view.owners.are_checked(), self.0.view.allows_idmap);
        Ok(())
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let own = name.to_owned();
        let op = self.0.operation(Op::Lookup, parent, req);
        let quick = |view: &View| view.look_up_here(parent.0, name);
        self.0.reply_quickly(op, reply, quick, move |view| view.look_up(parent.0, &own));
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
        _: u32,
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
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        fh: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let wanted = SetattrArgs { mode, uid, gid, size, atime, mtime };
        let caller = self.0.caller(req);
        let fh = fh.map(u64::from);
        let op = self.0.operation(Op::Setattr, ino, req);
        self.0.reply(op, reply, move |view| view.set_attributes(&caller, ino.0, wanted, fh));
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
        mode: u32,
        umask: u32,
        rdev: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let by = self.0.named(req, parent, name).owned_by(Some(owner));
        let wanted = WantedNode { mode, umask, device: rdev };
        let op = self.0.operation(Op::Mknod, parent, req);
        self.0.reply(op, reply, move |view| view.make_node(&by, wanted));
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let by = self.0.named(req, parent, name).owned_by(Some(owner));
        let mode = new_mode(mode, umask);
        let op = self.0.operation(Op::Mkdir, parent, req);
        self.0.reply(op, reply, move |view| view.make(&by, MakeKind::Folder, mode));
    }

    fn symlink(&self, req: &Request, ino: INodeNo, name: &OsStr, to: &Path, user: Owner, reply: ReplyEntry) {
        let by = self.0.named(req, ino, name).owned_by(Some(user));
        let kind = MakeKind::Symlink(to.as_os_str().as_bytes().to_vec());
        let op = self.0.operation(Op::Symlink, ino, req);
        let mode = new_mode(0o777, 0);
        self.0.reply(op, reply, move |view| view.make(&by, kind, mode));
    }

    fn link(&self, req: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let by = self.0.named(req, parent, name);
        let op = self.0.operation(Op::Link, parent, req);
        self.0.reply(op, reply, move |view| view.link(&by, ino.0));
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let by = self.0.named(req, parent, name);
        let op = self.0.operation(Op::Unlink, parent, req);
        self.0.reply(op, reply, move |view| view.unlink(&by));
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let by = self.0.named(req, parent, name);
        let op = self.0.operation(Op::Rmdir, parent, req);
        self.0.reply(op, reply, move |view| view.rmdir(&by));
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
        let by = self.0.named(req, from, name).owned_by(owner);
        let new_name = new_name.to_owned();
        let op = self.0.operation(Op::Rename, from, req);
        let flags = flags.bits();
        self.0.reply(op, reply, move |view| view.rename(&by, to.0, &new_name, flags));
    }

    fn open(&self, req: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let caller = self.0.caller(req);
        let op = self.0.operation(Op::Open, ino, req);
        self.0.open(op, flags.0, move |view, op| {
            reply.send(op.run(|| view.open(&caller, ino.0, flags.0)));
        });
    }

    fn access(&self, _: &Request, _: INodeNo, _: AccessFlags, reply: ReplyEmpty) {
        // Comes only if the kernel checks no permissions. From now on it grants all, without asking.
        reply.error(Errno::ENOSYS);
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        _: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let by = self.0.named(req, parent, name).owned_by(Some(owner));
        let op = self.0.operation(Op::Create, parent, req);
        let mode = new_mode(mode, umask);
        self.0.reply(op, reply, move |view| view.create(&by, mode, flags));
    }

    fn read(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let reading = self.0.reading(ino);
        let op = self.0.operation(Op::Read, ino, req);
        let read = ReadRequest { at: Handle(fh.0).at(offset), len: size as usize };
        self.0.read(op, read, move |pieces| {
            reply.send(pieces);
            drop(reading);
        });
    }

    fn write(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        how: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let caller = self.0.caller(req);
        let write = WriteRequest { id: ino.0, at: Handle(fh.0).at(offset), how, flags: flags.0 };
        let may_wait = |mount: &Mount| write.may_wait(mount);
        self.0.write(self.0.operation(Op::Write, ino, req), may_wait, data, move |view, op, data| {
            reply.send(op.run(|| view.write(&caller, &write, data)));
        });
    }

    fn flush(&self, req: &Request, ino: INodeNo, fh: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        let op = self.0.operation(Op::Flush, ino, req);
        self.0.reply(op, reply, move |view| view.flush(fh.0));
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
        let quick = |view: &View| view.release_reader(ino.0, fh.0);
        self.0.reply_quickly(op, reply, quick, move |view| view.release(ino.0, fh.0));
    }

    fn fsync(&self, req: &Request, ino: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        let op = self.0.operation(Op::Fsync, ino, req);
        self.0.reply(op, reply, move |view| view.fsync(fh.0));
    }

    fn opendir(&self, req: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let op = self.0.operation(Op::Opendir, ino, req);
        self.0.reply(op, reply, move |view| Ok(view.open_folder(ino.0)));
    }

    fn readdir(&self, req: &Request, ino: INodeNo, fh: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let op = self.0.operation(Op::Readdir, ino, req);
        self.0.run(op, move |view, op| match op.run(|| view.list(fh.0, offset, &mut reply)) {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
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
        self.0.run(op, move |view, op| match op.run(|| view.list(fh.0, offset, &mut reply)) {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        });
    }

    fn releasedir(&self, req: &Request, ino: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        let op = self.0.operation(Op::Releasedir, ino, req);
        self.0.reply(op, reply, move |view| view.close_folder(ino.0, fh.0));
    }

    fn fsyncdir(&self, req: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let op = self.0.operation(Op::Fsyncdir, ino, req);
        self.0.reply(op, reply, move |view| view.fsync_folder(ino.0));
    }

    fn statfs(&self, req: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let op = self.0.operation(Op::Statfs, ino, req);
        self.0.run(op, |view, op| reply.send(op.run(|| Ok(view.mount.stats()?))));
    }

    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        data: &[u8],
        flags: i32,
        _: u32,
        reply: ReplyEmpty,
    ) {
        let caller = self.0.caller(req);
        let wanted = SetxattrArgs { name: name.to_owned(), value: data.to_vec(), flags };
        let op = self.0.operation(Op::Setxattr, ino, req);
        self.0.reply(op, reply, move |view| view.set_xattr(&caller, ino.0, &wanted));
    }

    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let op = self.0.operation(Op::of_xattr(name), ino, req);
        let name = name.to_owned();
        let caller = self.0.caller(req);
        self.0.run(op, move |view, op| value(reply, size, op.run(|| view.xattr(&caller, ino.0, &name))));
    }

    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let op = self.0.operation(Op::Listxattr, ino, req);
        let by_root = self.0.actor(req).uid == 0;
        self.0.run(op, move |view, op| value(reply, size, op.run(|| view.xattrs(ino.0, by_root))));
    }

    fn removexattr(&self, req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let by = self.0.named(req, ino, name);
        let op = self.0.operation(Op::Removexattr, ino, req);
        self.0.reply(op, reply, move |view| view.remove_xattr(&by.actor, by.ino, &by.name));
    }

    fn fallocate(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let op = self.0.operation(Op::Fallocate, ino, req);
        self.0.reply(op, reply, move |view| view.allocate(Handle(fh.0).at(offset), length, mode));
    }

    fn lseek(&self, req: &Request, ino: INodeNo, fh: FileHandle, offset: i64, what: i32, reply: ReplyLseek) {
        let op = self.0.operation(Op::Lseek, ino, req);
        let context = op.context();
        self.0.reply(op, reply, move |view| view.seek(fh.0, offset, what, context));
    }

    fn copy_file_range(
        &self,
        req: &Request,
        ino: INodeNo,
        from: FileHandle,
        from_offset: u64,
        _: INodeNo,
        to: FileHandle,
        to_offset: u64,
        len: u64,
        _: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        let from = Handle(from.0).at(from_offset);
        let to = Handle(to.0).at(to_offset);
        let op = self.0.operation(Op::CopyFileRange, ino, req);
        self.0.reply(op, reply, move |view| view.copy(from, to, len));
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        command: u32,
        _: &[u8],
        answer_bytes: u32,
        reply: ReplyIoctl,
    ) {
        file_flags(reply, command, answer_bytes);
    }
}
