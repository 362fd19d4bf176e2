//! Entries of local folders, and what can be done with them. A symlink is an entry like any other: none is
//! followed.

use crate::part_file::{lacks_rename_flags, rename_new};
use larder_core::Timestamp;
use larder_policy::folder_sync::{Attributes, Item, ItemContent, ItemId, Stamp};
use rustix::fd::{AsFd, OwnedFd};
use rustix::fs::{
    self, AtFlags, FileType, Mode, OFlags, RenameFlags, Statx, StatxFlags, StatxTimestamp, Timestamps,
};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{ErrorKind, Result};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;

/// The attributes that are needed of an item.
const WANTED: StatxFlags = StatxFlags::BASIC_STATS.union(StatxFlags::BTIME).union(StatxFlags::MNT_ID);
/// The command of fcntl(2) that sets the signal for an open file. Source: fcntl.h.
const F_SETSIG: libc::c_int = 10;
/// The prefix of the extended attributes that users set.
const USER_XATTRS: &[u8] = b"user.";
/// Maximum length of the names, and of a value, of extended attributes. Source: xattr(7).
const XATTR_MAX_BYTES: usize = 64 << 10;

/// A name in an open folder.
pub(super) struct LocalEntry {
    /// The folder, opened with `O_PATH`.
    pub(super) folder: OwnedFd,
    pub(super) name: Vec<u8>,
}

/// The item that a name leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryStat {
    pub(super) kind: FileType,
    pub(super) stamp: Stamp,
    /// The last change of the content, also of a folder: the stamp of one has no time.
    pub(super) mtime: Timestamp,
    /// True for a file with several names.
    pub(super) is_linked: bool,
    /// The number of its file system.
    pub(super) disk: [u32; 2],
    /// The number of its mount; 0 from old kernels.
    pub(super) mount: u64,
}

impl EntryStat {
    fn new(stat: &Statx) -> Self {
        let kind = FileType::from_raw_mode(u32::from(stat.stx_mode));
        let time = |time: StatxTimestamp| Timestamp::new(time.tv_sec, time.tv_nsec);
        let mut stamp = Stamp { mode: stat.stx_mode & 0o777, ..Stamp::default() };
        if stat.stx_mask & StatxFlags::BTIME.bits() != 0 {
            stamp.id = ItemId { number: stat.stx_ino, born: time(stat.stx_btime) };
        }
        let mtime = time(stat.stx_mtime);
        if kind != FileType::Directory {
            stamp.size_bytes = stat.stx_size;
            stamp.mtime = mtime;
            stamp.ctime = time(stat.stx_ctime);
        }
        let is_linked = kind == FileType::RegularFile && stat.stx_nlink > 1;
        let disk = [stat.stx_dev_major, stat.stx_dev_minor];
        let mount = if stat.stx_mask & StatxFlags::MNT_ID.bits() == 0 { 0 } else { stat.stx_mnt_id };
        Self { kind, stamp, mtime, is_linked, disk, mount }
    }

    /// Returns the state of an open file or folder.
    pub(super) fn read(file: impl AsFd) -> Result<Self> {
        Ok(Self::new(&fs::statx(file, c"", AtFlags::EMPTY_PATH, WANTED)?))
    }

    /// Returns the state of the entry `name` in `folder`.
    pub(super) fn at(folder: impl AsFd, name: &[u8]) -> Result<Self> {
        Ok(Self::new(&fs::statx(folder, name, AtFlags::SYMLINK_NOFOLLOW, WANTED)?))
    }
}

impl LocalEntry {
    /// Returns the item that the name leads to.
    pub(super) fn find(&self) -> Result<EntryStat> {
        EntryStat::at(&self.folder, &self.name)
    }

    /// Returns the item that was found here. The content of a file is not read. `None` for special files.
    pub(super) fn item(&self, found: &EntryStat, with_xattrs: bool) -> Result<Option<Item>> {
        let EntryStat { kind, stamp, is_linked, .. } = *found;
        let content = match kind {
            FileType::Directory => ItemContent::Folder,
            FileType::RegularFile if stamp.size_bytes == 0 => ItemContent::File(Default::default()),
            FileType::RegularFile => ItemContent::Unread(stamp.size_bytes),
            FileType::Symlink => {
                ItemContent::Symlink(fs::readlinkat(&self.folder, &self.name[..], Vec::new())?.into_bytes())
            }
            _ => return Ok(None),
        };
        let is_file = kind == FileType::RegularFile;
        let xattrs = if is_file && with_xattrs { xattrs(&self.open()?)? } else { Vec::new() };
        let attributes = Attributes { mode: stamp.mode, mtime: stamp.mtime, xattrs };
        Ok(Some(Item { id: stamp.id, content, attributes, is_linked }))
    }

    /// Opens the file for reading.
    pub(super) fn open(&self) -> Result<File> {
        // Without `NONBLOCK`, opening a FIFO would wait for a writer.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(fs::openat(&self.folder, &self.name[..], flags, Mode::empty())?.into())
    }

    /// Returns true if a program has the file open for writing. Only the owner of a file can find that out,
    /// and not on each file system.
    pub(super) fn has_writer(&self) -> bool {
        let Ok(file) = self.open() else { return false };
        // The kernel grants no lease for reading while there is a writer. It ends with `file`.
        // SAFETY: both calls get plain numbers, and the file is open until then.
        let has_failed = unsafe {
            // If a program opens the file in between, a signal says so. The usual one would end this process.
            libc::fcntl(file.as_raw_fd(), F_SETSIG, libc::SIGURG);
            libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK) != 0
        };
        has_failed && std::io::Error::last_os_error().kind() == ErrorKind::WouldBlock
    }

    /// Opens a file for writing, and creates it if it does not exist.
    pub(super) fn create(&self) -> Result<File> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(fs::openat(&self.folder, &self.name[..], flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Creates a folder with at most these permission bits, and those of its owner.
    pub(super) fn make_folder(&self, mode: u16) -> Result<()> {
        Ok(fs::mkdirat(&self.folder, &self.name[..], Mode::from_raw_mode(mode.into()) | Mode::RWXU)?)
    }

    /// Creates a symlink.
    pub(super) fn make_symlink(&self, target: &[u8]) -> Result<()> {
        Ok(fs::symlinkat(target, &self.folder, &self.name[..])?)
    }

    /// Gives the file another name, `to`, which must be free.
    pub(super) fn link(&self, to: &LocalEntry) -> Result<()> {
        Ok(fs::linkat(&self.folder, &self.name[..], &to.folder, &to.name[..], AtFlags::empty())?)
    }

    /// Removes an empty folder.
    pub(super) fn remove_folder(&self) -> Result<()> {
        Ok(fs::unlinkat(&self.folder, &self.name[..], AtFlags::REMOVEDIR)?)
    }

    /// Removes anything but a folder.
    pub(super) fn remove(&self) -> Result<()> {
        Ok(fs::unlinkat(&self.folder, &self.name[..], AtFlags::empty())?)
    }

    /// Renames the item to `to`. Fails with `AlreadyExists` if the name is taken.
    pub(super) fn rename(&self, to: &LocalEntry) -> Result<()> {
        rename_new(&self.folder, OsStr::from_bytes(&self.name), &to.folder, OsStr::from_bytes(&to.name))
    }

    /// Renames the item to `to`, a spelling that the file system treats as its present name. In between, it
    /// has a third name, under which the next run finds it after an interruption.
    pub(super) fn respell(&self, to: &LocalEntry) -> Result<()> {
        let name = [&to.name[..], b" (renamed)"].concat();
        let between = LocalEntry { folder: to.folder.try_clone()?, name };
        self.rename(&between)?;
        between.rename(to).or_else(|error| between.rename(self).and(Err(error)))
    }

    /// Renames the item to `to` if it is as `expected`. Otherwise, it keeps its name, and this fails with
    /// `NotFound`. That is checked afterwards, because a program may save another file here at any moment.
    pub(super) fn rename_expected(&self, to: &LocalEntry, expected: &Stamp) -> Result<()> {
        self.rename(to)?;
        if to.is_moved(expected) {
            return Ok(());
        }
        to.rename(self)?;
        Err(ErrorKind::NotFound.into())
    }

    /// Atomically puts the item in the place of `to`, if that is as `expected`. The item that was there gets
    /// the free name `old`. Otherwise, this fails as [`LocalEntry::rename_expected`] does, and `old` leads to
    /// the new item.
    pub(super) fn replace(&self, to: &LocalEntry, old: &LocalEntry, expected: &Stamp) -> Result<()> {
        self.rename(old)?;
        match old.rename_with(to, RenameFlags::EXCHANGE) {
            Ok(()) if old.is_moved(expected) => Ok(()),
            Ok(()) => {
                old.rename_with(to, RenameFlags::EXCHANGE)?;
                Err(ErrorKind::NotFound.into())
            }
            // Without an exchange, there is a moment in which the name leads to nothing.
            Err(error) if lacks_rename_flags(error) => {
                old.rename(self)?;
                to.rename_expected(old, expected)?;
                self.rename(to)
            }
            Err(error) => {
                old.rename(self)?;
                Err(error.into())
            }
        }
    }

    /// Returns true if this is the item that was as `expected` under another name. On some disks, a new name
    /// changes all other attributes.
    fn is_moved(&self, expected: &Stamp) -> bool {
        let expected = (expected.size_bytes, expected.mtime);
        self.find().is_ok_and(|found| (found.stamp.size_bytes, found.stamp.mtime) == expected)
    }

    fn rename_with(&self, to: &LocalEntry, flags: RenameFlags) -> rustix::io::Result<()> {
        fs::renameat_with(&self.folder, &self.name[..], &to.folder, &to.name[..], flags)
    }

    /// Sets the time of a symlink, or the permission bits of a folder, except those of its owner.
    pub(super) fn set(&self, attributes: &Attributes) -> Result<()> {
        if self.find()?.kind == FileType::Directory {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let folder = fs::openat(&self.folder, &self.name[..], flags, Mode::empty())?;
            // Its owner has to receive files in it.
            return Ok(fs::fchmod(folder, mode(attributes) | Mode::RWXU)?);
        }
        self.set_mtime(attributes.mtime)
    }

    /// Sets the time of the last change of the content.
    pub(super) fn set_mtime(&self, mtime: Timestamp) -> Result<()> {
        Ok(fs::utimensat(&self.folder, &self.name[..], &times(mtime), AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

/// Sets the attributes of an open file.
pub(super) fn set(file: &File, attributes: &Attributes, with_xattrs: bool) -> Result<()> {
    if with_xattrs {
        for (name, _) in xattrs(file)? {
            if !attributes.xattrs.iter().any(|(kept, _)| *kept == name) {
                fs::fremovexattr(file, &name)?;
            }
        }
        for (name, value) in &attributes.xattrs {
            fs::fsetxattr(file, name, value, fs::XattrFlags::empty())?;
        }
    }
    fs::fchmod(file, mode(attributes))?;
    Ok(fs::futimens(file, &times(attributes.mtime))?)
}

/// Returns the extended attributes that users have set, in the order of their names.
fn xattrs(file: &File) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut buffer = vec![0; XATTR_MAX_BYTES];
    let length = match fs::flistxattr(file, &mut buffer[..]) {
        // The file system has none.
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    let names = buffer[..length].split(|byte| *byte == 0);
    let mut names: Vec<Vec<u8>> =
        names.filter(|name| name.starts_with(USER_XATTRS)).map(<[u8]>::to_vec).collect();
    names.sort_unstable();
    let value = |name: Vec<u8>| {
        let length = fs::fgetxattr(file, &name, &mut buffer[..])?;
        Ok((name, buffer[..length].to_vec()))
    };
    names.into_iter().map(value).collect()
}

fn mode(attributes: &Attributes) -> Mode {
    Mode::from_raw_mode(u32::from(attributes.mode & 0o777))
}

fn times(mtime: Timestamp) -> Timestamps {
    let last_access = fs::Timespec { tv_sec: 0, tv_nsec: fs::UTIME_OMIT };
    let last_modification = fs::Timespec { tv_sec: mtime.secs(), tv_nsec: i64::from(mtime.nanos()) };
    Timestamps { last_access, last_modification }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn entry_in(folder: &Path, name: &str) -> LocalEntry {
        let folder = fs::open(folder, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        LocalEntry { folder: folder.expect("the folder is readable"), name: name.into() }
    }

    #[test]
    fn a_file_that_was_just_saved_keeps_its_name() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let entry = |name: &str| entry_in(place.path(), name);
        let write = |name: &str, text: &str| {
            std::fs::write(place.path().join(name), text).expect("the file is written");
            entry(name).find().expect("the file exists").stamp
        };
        let read = |name: &str| std::fs::read_to_string(place.path().join(name)).expect("the file is read");
        write("received", "new");
        let compared = write("file", "old");
        let saved = write("file", "just saved");
        entry("file").rename_expected(&entry("trash"), &compared).expect_err("it is another one");
        entry("received").replace(&entry("file"), &entry("trash"), &compared).expect_err("it is another one");
        assert_eq!(["file", "trash"].map(read), ["just saved", "new"]);

        entry("trash").replace(&entry("file"), &entry("old"), &saved).expect("the file is replaced");
        entry("old").rename_expected(&entry("older"), &saved).expect("the file is renamed");
        assert_eq!(["file", "older"].map(read), ["new", "just saved"]);
    }

    #[test]
    fn a_name_is_respelled_unless_it_is_taken() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let entry = |name: &str| entry_in(place.path(), name);
        for text in ["1", "2"] {
            std::fs::write(place.path().join("a"), text).expect("the file is written");
            assert_eq!(entry("a").respell(&entry("A")).is_ok(), text == "1");
        }
        let read = |name: &str| std::fs::read_to_string(place.path().join(name)).expect("the file is read");
        assert_eq!(["A", "a"].map(read), ["1", "2"]);
    }
}
