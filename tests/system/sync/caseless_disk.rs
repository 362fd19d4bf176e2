//! A disk that ignores case. It keeps names as they were created, and finds them in any ASCII case.
//!
//! The kernel takes two spellings of a name for the same file, so rename(2) from one to the other does
//! nothing, as on other such disks. Source: vfs_rename in Linux. Like FAT, this one has no extended
//! attributes and no holes, drops dots at the end of a name, and refuses names such as `a:b`.
//!
//! A folder without any permission counts as damaged, and cannot be listed.

use super::fat_names;
use super::writes::Writes;
use crate::support::mount::LIMIT_S;
use crate::support::watchdog::Watchdog;
use fuser::{
    BackgroundSession, BsdFileFlags, Config, FileAttr, FileHandle, Filesystem, Generation, INodeNo,
    LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyStatfs, ReplyStatx, ReplyWrite, Request, Session, StatxAttr, StatxMask, TimeOrNow, WriteFlags,
};
use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT};
use rustix::io::Errno;
use std::ffi::{CString, OsStr, OsString};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{Error, Result};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long the kernel may use an answer. It does not know which names are the same.
const TTL: Duration = Duration::ZERO;

/// A mounted disk. Dropping it unmounts it.
pub struct CaselessDisk {
    /// What programs have written.
    pub writes: Arc<Mutex<Writes>>,
    _session: BackgroundSession,
    /// Dropped last. This process could not end while it waits for its own disk.
    _watchdog: Watchdog,
}

impl CaselessDisk {
    /// Mounts an empty disk at `point`. It keeps its files in `backing`, a new folder.
    pub fn mount(backing: &Path, point: &Path) -> Self {
        std::fs::create_dir(backing).expect("the folder is created");
        let top = File::open(backing).expect("the folder opens");
        let watchdog = Watchdog::start(point, LIMIT_S);
        let writes = Arc::default();
        let disk = Caseless { items: Mutex::new(Items(vec![top])), writes: Arc::clone(&writes) };
        let session = Session::new(disk, point, &Config::default());
        Self { writes, _session: session.and_then(Session::spawn).expect("it mounts"), _watchdog: watchdog }
    }
}

/// All items that were found, the top first, opened as places only. The number of an item is its position,
/// counted from 1. It stays the same after a rename, and is never used again.
struct Items(Vec<File>);

impl Items {
    fn at(&self, number: INodeNo) -> &File {
        &self.0[number.0 as usize - 1]
    }

    /// Returns a path that leads to the item, whatever it is called now.
    fn path(&self, number: INodeNo) -> String {
        format!("/proc/self/fd/{}", self.at(number).as_raw_fd())
    }

    fn attributes(&self, number: INodeNo) -> Result<FileAttr> {
        Ok(FileAttr { ino: number, ..FileAttr::try_from(&self.at(number).metadata()?)? })
    }

    fn names(&self, folder: INodeNo) -> Result<Vec<OsString>> {
        std::fs::read_dir(self.path(folder))?.map(|entry| entry.map(|entry| entry.file_name())).collect()
    }

    /// Returns `name` as it was created in `folder`, or as it is if the folder does not have it.
    fn created_name(&self, folder: INodeNo, name: &OsStr) -> Result<OsString> {
        let name = fat_names::stored(name);
        let created = self.names(folder)?.into_iter().find(|created| created.eq_ignore_ascii_case(name));
        Ok(created.unwrap_or_else(|| name.to_owned()))
    }

    /// Returns what `name` leads to.
    fn find(&mut self, folder: INodeNo, name: &OsStr) -> Result<FileAttr> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let name = self.created_name(folder, name)?;
        let found = File::from(fs::openat(self.at(folder), &name, flags, Mode::empty())?);
        let id = identity(&found)?;
        let known = self.0.iter().position(|item| identity(item).is_ok_and(|other| other == id));
        let position = known.unwrap_or_else(|| {
            self.0.push(found);
            self.0.len() - 1
        });
        self.attributes(INodeNo(position as u64 + 1))
    }

    /// Returns the entries of a folder in the order of their numbers, which removals do not change.
    fn entries(&mut self, folder: INodeNo) -> Result<Vec<(FileAttr, OsString)>> {
        if self.attributes(folder)?.perm == 0 {
            return Err(Errno::IO.into());
        }
        let mut entries = Vec::new();
        for name in self.names(folder)? {
            entries.push((self.find(folder, &name)?, name));
        }
        entries.sort_by_key(|(found, _)| found.ino);
        Ok(entries)
    }
}

/// Returns what identifies an item among those in the backing folder.
fn identity(item: &File) -> Result<[u64; 2]> {
    let found = item.metadata()?;
    Ok([found.dev(), found.ino()])
}

/// The file system. What it leaves out, the kernel does in another way, or refuses.
struct Caseless {
    items: Mutex<Items>,
    writes: Arc<Mutex<Writes>>,
}

impl Caseless {
    /// Makes an item with `make`, which gets the folder and the name.
    fn make(
        &self,
        folder: INodeNo,
        name: &OsStr,
        make: impl FnOnce(&File, &OsStr) -> rustix::io::Result<()>,
    ) -> Result<FileAttr> {
        fat_names::check(name)?;
        let mut items = self.items.lock();
        let name = items.created_name(folder, name)?;
        make(items.at(folder), &name)?;
        items.find(folder, &name)
    }

    fn remove(&self, folder: INodeNo, name: &OsStr, flags: AtFlags) -> Result<()> {
        let items = self.items.lock();
        let name = items.created_name(folder, name)?;
        Ok(fs::unlinkat(items.at(folder), &name, flags)?)
    }
}

impl Filesystem for Caseless {
    fn lookup(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEntry) {
        send_entry(reply, self.items.lock().find(folder, name));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        send_attributes(reply, self.items.lock().attributes(ino));
    }

    fn statx(
        &self,
        _: &Request,
        ino: INodeNo,
        _: Option<FileHandle>,
        _: u32,
        _: StatxMask,
        reply: ReplyStatx,
    ) {
        match self.items.lock().attributes(ino) {
            Ok(found) => reply.statx(&TTL, &StatxAttr { btime: Some(found.crtime), ..found.into() }),
            Err(e) => reply.error(e.into()),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        _: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let items = self.items.lock();
        let path = items.path(ino);
        let set = || -> Result<FileAttr> {
            if let Some(size) = size {
                OpenOptions::new().write(true).open(&path)?.set_len(size)?;
            }
            if let Some(mode) = mode {
                std::fs::set_permissions(&path, Permissions::from_mode(mode))?;
            }
            let times = Timestamps { last_access: timespec(atime), last_modification: timespec(mtime) };
            fs::utimensat(CWD, &path, &times, AtFlags::empty())?;
            items.attributes(ino)
        };
        send_attributes(reply, set());
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        let target = fs::readlinkat(self.items.lock().at(ino), c"", Vec::new());
        send_bytes(reply, target.map(CString::into_bytes).map_err(Error::from));
    }

    fn mknod(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        _rdev: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        let kind = FileType::from_raw_mode(mode);
        let mode = Mode::from_raw_mode(mode);
        send_entry(reply, self.make(folder, name, |folder, name| fs::mknodat(folder, name, kind, mode, 0)));
    }

    fn mkdir(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        let mode = Mode::from_raw_mode(mode);
        send_entry(reply, self.make(folder, name, |folder, name| fs::mkdirat(folder, name, mode)));
    }

    fn symlink(&self, _: &Request, folder: INodeNo, name: &OsStr, to: &Path, _: Owner, reply: ReplyEntry) {
        send_entry(reply, self.make(folder, name, |folder, name| fs::symlinkat(to, folder, name)));
    }

    fn link(&self, _: &Request, ino: INodeNo, folder: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let path = self.items.lock().path(ino);
        let follow = AtFlags::SYMLINK_FOLLOW;
        let made = self.make(folder, name, |folder, name| fs::linkat(CWD, &path, folder, name, follow));
        send_entry(reply, made);
    }

    fn unlink(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        send_end(reply, self.remove(folder, name, AtFlags::empty()));
    }

    fn rmdir(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        send_end(reply, self.remove(folder, name, AtFlags::REMOVEDIR));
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
            let moved = items.find(from, name)?.ino;
            let name = items.created_name(from, name)?;
            let new_name = items.created_name(to, new_name)?;
            let flags = fs::RenameFlags::from_bits_retain(flags.bits());
            fs::renameat_with(items.at(from), &name, items.at(to), &new_name, flags)?;
            self.writes.lock().note_name(moved.0, to.0);
            Ok(())
        };
        send_end(reply, rename());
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
        let file = OpenOptions::new().write(true).open(self.items.lock().path(ino));
        match file.and_then(|file| file.write_all_at(data, offset)) {
            Ok(()) => {
                self.writes.lock().note_content(ino.0);
                reply.written(data.len() as u32);
            }
            Err(e) => reply.error(e.into()),
        }
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.writes.lock().note_durable(ino.0);
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, folder: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.writes.lock().note_durable(folder.0);
        reply.ok();
    }

    fn readdir(&self, _: &Request, folder: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        match self.items.lock().entries(folder) {
            Ok(entries) => {
                for (found, name) in entries.iter().filter(|(found, _)| found.ino.0 > offset) {
                    if reply.add(found.ino, found.ino.0, found.kind, name) {
                        break;
                    }
                }
                reply.ok();
            }
            Err(e) => reply.error(e.into()),
        }
    }

    fn statfs(&self, _: &Request, ino: INodeNo, reply: ReplyStatfs) {
        match fs::fstatvfs(self.items.lock().at(ino)) {
            Ok(disk) => {
                let [block, unit] = [disk.f_bsize as u32, disk.f_frsize as u32];
                let [blocks, free, available] = [disk.f_blocks, disk.f_bfree, disk.f_bavail];
                reply.statfs(blocks, free, available, disk.f_files, disk.f_ffree, block, 255, unit);
            }
            Err(e) => reply.error(Error::from(e).into()),
        }
    }
}

fn send_entry(reply: ReplyEntry, found: Result<FileAttr>) {
    match found {
        Ok(found) => reply.entry(&TTL, &found, Generation(0)),
        Err(e) => reply.error(e.into()),
    }
}

fn send_attributes(reply: ReplyAttr, found: Result<FileAttr>) {
    match found {
        Ok(found) => reply.attr(&TTL, &found),
        Err(e) => reply.error(e.into()),
    }
}

fn send_bytes(reply: ReplyData, bytes: Result<Vec<u8>>) {
    match bytes {
        Ok(bytes) => reply.data(&bytes),
        Err(e) => reply.error(e.into()),
    }
}

fn send_end(reply: ReplyEmpty, done: Result<()>) {
    match done {
        Ok(()) => reply.ok(),
        Err(e) => reply.error(e.into()),
    }
}

fn timespec(time: Option<TimeOrNow>) -> Timespec {
    match time {
        None => Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        Some(TimeOrNow::Now) => Timespec { tv_sec: 0, tv_nsec: UTIME_NOW },
        Some(TimeOrNow::SpecificTime(time)) => {
            let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
            Timespec { tv_sec: since.as_secs() as i64, tv_nsec: i64::from(since.subsec_nanos()) }
        }
    }
}
