//! A case-insensitive, case-preserving file system. Only ASCII case is folded.
//!
//! The kernel treats two spellings of a name as the same file, so rename(2) from one to the other
//! does nothing, as on other such file systems. Source: vfs_rename in Linux. Like FAT, this file
//! system has no extended attributes and no holes, strips trailing dots from names, and rejects
//! names such as `a:b`.
//!
//! A folder without any permission bits simulates a damaged folder, and cannot be listed.

use super::fat_names;
use super::writes::Writes;
use crate::support::mount::TIME_LIMIT_S;
use crate::support::watchdog::Watchdog;
use fuser::{
    BackgroundSession, Config, FileAttr, FileHandle, Filesystem, Generation, INodeNo, LockOwner,
    OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyStatfs, ReplyStatx, ReplyWrite, Request, SecurityContext, Session, SetAttr, StatxAttr,
    StatxMask, TimeOrNow, WriteFlags,
};
use parking_lot::Mutex;
use rustix::fs::{
    self, AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT,
};
use rustix::io::Errno;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{Error, Result};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// How long the kernel may cache a reply. Zero, because the kernel does not know which names are
/// equivalent.
const TTL: Duration = Duration::ZERO;

/// A mounted disk. Dropping it unmounts it.
pub struct CaselessDisk {
    /// A record of the writes to this disk.
    pub writes: Arc<Mutex<Writes>>,
    _session: BackgroundSession,
    /// Dropped last. Without the watchdog, this process could not exit while it is blocked on its
    /// own file system.
    _watchdog: Watchdog,
}

impl CaselessDisk {
    /// Mounts an empty disk at `point`. It keeps its files in `backing`, a new folder.
    pub fn mount(backing: &Path, point: &Path) -> Self {
        std::fs::create_dir(backing).expect("the folder is created");
        let root = File::open(backing).expect("the folder opens");
        let watchdog = Watchdog::start(point, TIME_LIMIT_S);
        let writes = Arc::default();
        let disk = CaselessFs {
            items: Mutex::new(Items(vec![root])),
            writes: Arc::clone(&writes),
        };
        let session = Session::new(disk, point, &Config::default());
        Self {
            writes,
            _session: session.and_then(Session::spawn).expect("it mounts"),
            _watchdog: watchdog,
        }
    }
}

/// All items looked up so far, root first, opened with `O_PATH`. An item's inode number is its
/// 1-based index, which survives renames and is never reused.
struct Items(Vec<File>);

impl Items {
    fn get(&self, number: INodeNo) -> &File {
        &self.0[number.0 as usize - 1]
    }

    /// Returns a path to the item that works regardless of its current name.
    fn path(&self, number: INodeNo) -> String {
        format!("/proc/self/fd/{}", self.get(number).as_raw_fd())
    }

    fn attributes(&self, number: INodeNo) -> Result<FileAttr> {
        Ok(FileAttr {
            ino: number,
            ..FileAttr::try_from(&self.get(number).metadata()?)?
        })
    }

    fn names(&self, folder: INodeNo) -> Result<Vec<OsString>> {
        std::fs::read_dir(self.path(folder))?
            .map(|entry| entry.map(|entry| entry.file_name()))
            .collect()
    }

    /// Returns the spelling with which `name` was created in `folder`, or the name as it would be
    /// stored if no such entry exists.
    fn created_name(&self, folder: INodeNo, name: &OsStr) -> Result<OsString> {
        let name = fat_names::stored_name(name);
        let created = self
            .names(folder)?
            .into_iter()
            .find(|created| created.eq_ignore_ascii_case(name));
        Ok(created.unwrap_or_else(|| name.to_owned()))
    }

    /// Looks up `name` in `folder`.
    fn lookup(&mut self, folder: INodeNo, name: &OsStr) -> Result<FileAttr> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let name = self.created_name(folder, name)?;
        let file = File::from(fs::openat(self.get(folder), &name, flags, Mode::empty())?);
        let id = identity(&file)?;
        let existing_index = self
            .0
            .iter()
            .position(|item| identity(item).is_ok_and(|other| other == id));
        let position = existing_index.unwrap_or_else(|| {
            self.0.push(file);
            self.0.len() - 1
        });
        self.attributes(INodeNo(position as u64 + 1))
    }

    /// Returns the entries of a folder, sorted by inode number, so that removing an entry does not
    /// change the order of the others.
    fn entries(&mut self, folder: INodeNo) -> Result<Vec<(FileAttr, OsString)>> {
        if self.attributes(folder)?.perm == 0 {
            return Err(Errno::IO.into());
        }
        let mut entries = Vec::new();
        for name in self.names(folder)? {
            entries.push((self.lookup(folder, &name)?, name));
        }
        entries.sort_by_key(|(attr, _)| attr.ino);
        Ok(entries)
    }
}

/// Returns the device and inode numbers of an item in the backing folder.
fn identity(item: &File) -> Result<[u64; 2]> {
    let metadata = item.metadata()?;
    Ok([metadata.dev(), metadata.ino()])
}

/// The FUSE file system. The kernel emulates or rejects the operations that it does not implement.
struct CaselessFs {
    items: Mutex<Items>,
    writes: Arc<Mutex<Writes>>,
}

impl CaselessFs {
    /// Creates an item by calling the given closure with the folder and the name.
    fn create_with(
        &self,
        folder: INodeNo,
        name: &OsStr,
        create: impl FnOnce(&File, &OsStr) -> rustix::io::Result<()>,
    ) -> Result<FileAttr> {
        fat_names::check(name)?;
        let mut items = self.items.lock();
        let name = items.created_name(folder, name)?;
        create(items.get(folder), &name)?;
        items.lookup(folder, &name)
    }

    fn remove(&self, folder: INodeNo, name: &OsStr, flags: AtFlags) -> Result<()> {
        let items = self.items.lock();
        let name = items.created_name(folder, name)?;
        Ok(fs::unlinkat(items.get(folder), &name, flags)?)
    }
}

impl Filesystem for CaselessFs {
    fn lookup(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEntry) {
        send_entry(reply, self.items.lock().lookup(folder, name));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        send_attributes(reply, self.items.lock().attributes(ino));
    }

    fn statx(
        &self,
        _: &Request,
        ino: INodeNo,
        _: Option<FileHandle>,
        _: StatxMask,
        reply: ReplyStatx,
    ) {
        match self.items.lock().attributes(ino) {
            Ok(attr) => reply.statx(
                &TTL,
                &StatxAttr {
                    btime: Some(attr.crtime),
                    ..attr.into()
                },
            ),
            Err(e) => reply.error(e.into()),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let items = self.items.lock();
        let path = items.path(ino);
        let set = || -> Result<FileAttr> {
            if let Some(size) = changes.size {
                OpenOptions::new().write(true).open(&path)?.set_len(size)?;
            }
            if let Some(mode) = changes.mode {
                std::fs::set_permissions(&path, Permissions::from_mode(mode.bits().into()))?;
            }
            let times = Timestamps {
                last_access: timespec(changes.atime),
                last_modification: timespec(changes.mtime),
            };
            fs::utimensat(CWD, &path, &times, AtFlags::empty())?;
            items.attributes(ino)
        };
        send_attributes(reply, set());
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        let target = fs::readlinkat(self.items.lock().get(ino), c"", Vec::new());
        send_bytes(reply, target.map(CString::into_bytes).map_err(Error::from));
    }

    fn mknod(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        kind: fuser::FileType,
        mode: fuser::Mode,
        _umask: fuser::Mode,
        _rdev: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = match kind {
            fuser::FileType::RegularFile => FileType::RegularFile,
            fuser::FileType::NamedPipe => FileType::Fifo,
            fuser::FileType::Socket => FileType::Socket,
            _ => return reply.error(fuser::Errno::EPERM),
        };
        let mode = Mode::from_raw_mode(mode.bits().into());
        send_entry(
            reply,
            self.create_with(folder, name, |folder, name| {
                fs::mknodat(folder, name, kind, mode, 0)
            }),
        );
    }

    fn mkdir(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _umask: fuser::Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mode = Mode::from_raw_mode(mode.bits().into());
        send_entry(
            reply,
            self.create_with(folder, name, |folder, name| fs::mkdirat(folder, name, mode)),
        );
    }

    fn symlink(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        to: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        send_entry(
            reply,
            self.create_with(folder, name, |folder, name| fs::symlinkat(to, folder, name)),
        );
    }

    fn link(&self, _: &Request, ino: INodeNo, folder: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let path = self.items.lock().path(ino);
        let follow = AtFlags::SYMLINK_FOLLOW;
        let result = self.create_with(folder, name, |folder, name| {
            fs::linkat(CWD, &path, folder, name, follow)
        });
        send_entry(reply, result);
    }

    fn unlink(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        send_empty(reply, self.remove(folder, name, AtFlags::empty()));
    }

    fn rmdir(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        send_empty(reply, self.remove(folder, name, AtFlags::REMOVEDIR));
    }

    fn rename(
        &self,
        _: &Request,
        from: INodeNo,
        name: &OsStr,
        to: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mut items = self.items.lock();
        let mut rename = || -> Result<()> {
            fat_names::check(new_name)?;
            let moved = items.lookup(from, name)?.ino;
            let name = items.created_name(from, name)?;
            let new_name = items.created_name(to, new_name)?;
            let flags = fs::RenameFlags::from_bits_retain(flags.bits());
            fs::renameat_with(items.get(from), &name, items.get(to), &new_name, flags)?;
            self.writes.lock().record_rename(moved.0, to.0);
            Ok(())
        };
        send_empty(reply, rename());
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let path = self.items.lock().path(ino);
        let read = || -> Result<Vec<u8>> {
            let mut bytes = vec![0; size as usize];
            let length = File::open(&path)?.read_at(&mut bytes, offset)?;
            bytes.truncate(length);
            Ok(bytes)
        };
        send_bytes(reply, read());
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let file = OpenOptions::new()
            .write(true)
            .open(self.items.lock().path(ino));
        match file.and_then(|file| file.write_all_at(data, offset)) {
            Ok(()) => {
                self.writes.lock().record_write(ino.0);
                reply.written(data.len() as u32);
            }
            Err(e) => reply.error(e.into()),
        }
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.writes.lock().record_fsync(ino.0);
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, folder: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.writes.lock().record_fsync(folder.0);
        reply.ok();
    }

    fn readdir(
        &self,
        _: &Request,
        folder: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        match self.items.lock().entries(folder) {
            Ok(entries) => {
                for (attr, name) in entries.iter().filter(|(attr, _)| attr.ino.0 > offset) {
                    if reply.add(attr.ino, attr.ino.0, attr.kind, name) {
                        break;
                    }
                }
                reply.ok();
            }
            Err(e) => reply.error(e.into()),
        }
    }

    fn statfs(&self, _: &Request, ino: INodeNo, reply: ReplyStatfs) {
        match fs::fstatvfs(self.items.lock().get(ino)) {
            Ok(disk) => {
                let [block, unit] = [disk.f_bsize as u32, disk.f_frsize as u32];
                let [blocks, free, available] = [disk.f_blocks, disk.f_bfree, disk.f_bavail];
                reply.statfs(
                    blocks,
                    free,
                    available,
                    disk.f_files,
                    disk.f_ffree,
                    block,
                    255,
                    unit,
                );
            }
            Err(e) => reply.error(Error::from(e).into()),
        }
    }
}

fn send_entry(reply: ReplyEntry, attr: Result<FileAttr>) {
    match attr {
        Ok(attr) => reply.entry(&TTL, &attr, Generation(0)),
        Err(e) => reply.error(e.into()),
    }
}

fn send_attributes(reply: ReplyAttr, attr: Result<FileAttr>) {
    match attr {
        Ok(attr) => reply.attr(&TTL, &attr),
        Err(e) => reply.error(e.into()),
    }
}

fn send_bytes(reply: ReplyData, bytes: Result<Vec<u8>>) {
    match bytes {
        Ok(bytes) => reply.data(&bytes),
        Err(e) => reply.error(e.into()),
    }
}

fn send_empty(reply: ReplyEmpty, result: Result<()>) {
    match result {
        Ok(()) => reply.ok(),
        Err(e) => reply.error(e.into()),
    }
}

fn timespec(time: Option<TimeOrNow>) -> Timespec {
    match time {
        None => Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        Some(TimeOrNow::Now) => Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_NOW,
        },
        Some(TimeOrNow::SpecificTime(time)) => {
            let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
            Timespec {
                tv_sec: since.as_secs() as i64,
                tv_nsec: i64::from(since.subsec_nanos()),
            }
        }
    }
}
