//! File system operations on the entries of a local folder. Symlinks are never followed.

use crate::part_file::{lacks_rename_flags, rename_new};
use larder_core::Timestamp;
use larder_policy::folder_sync::{Attributes, ChangeToken, Item, ItemContent, ItemId};
use rustix::fd::{AsFd, OwnedFd};
use rustix::fs::{
    self, AtFlags, FileType, Mode, OFlags, RenameFlags, Statx, StatxFlags, StatxTimestamp,
    Timestamps,
};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{ErrorKind, Result};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;

/// The `statx` fields to request.
const STATX_MASK: StatxFlags = StatxFlags::BASIC_STATS
    .union(StatxFlags::BTIME)
    .union(StatxFlags::MNT_ID);
/// The fcntl(2) command that selects the signal that the kernel sends for events on an open file.
/// From `fcntl.h`.
const F_SETSIG: libc::c_int = 10;
/// The prefix of the user namespace for extended attributes.
const USER_XATTRS: &[u8] = b"user.";
/// Maximum size of the list of extended attribute names, and of a single value. See xattr(7).
const MAX_XATTR_BYTES: usize = 64 << 10;
/// Magic numbers of NFS, CIFS and SMB2, which deny a lease even if the file has no writer. See
/// statfs(2).
const NETWORK_FILE_SYSTEMS: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];

/// A name in an open folder.
pub(super) struct LocalEntry {
    /// The folder, opened with `O_PATH`.
    pub(super) folder: OwnedFd,
    pub(super) name: Vec<u8>,
}

/// The metadata of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryStat {
    pub(super) kind: FileType,
    pub(super) change_token: ChangeToken,
    /// The modification time. Unlike the one in `change_token`, this is also set for folders.
    pub(super) mtime: Timestamp,
    /// Whether the file has multiple hard links.
    pub(super) is_linked: bool,
    /// The major and minor device numbers of the file system.
    pub(super) device: [u32; 2],
    /// The inode number. `change_token` includes it only if the file system records birth times.
    pub(super) inode: u64,
    /// The mount id, or 0 on older kernels.
    pub(super) mount_id: u64,
}

impl EntryStat {
    fn new(stat: &Statx) -> Self {
        let kind = FileType::from_raw_mode(u32::from(stat.stx_mode));
        let time = |time: StatxTimestamp| Timestamp::new(time.tv_sec, time.tv_nsec);

        let mut change_token = ChangeToken {
            mode: stat.stx_mode & 0o777,
            ..ChangeToken::default()
        };
        if stat.stx_mask & StatxFlags::BTIME.bits() != 0 {
            change_token.id = ItemId {
                number: stat.stx_ino,
                generation: time(stat.stx_btime).0,
            };
        }
        let mtime = time(stat.stx_mtime);
        if kind != FileType::Directory {
            change_token.size_bytes = stat.stx_size;
            change_token.mtime = mtime;
            change_token.ctime = time(stat.stx_ctime);
        }

        let is_linked = kind == FileType::RegularFile && stat.stx_nlink > 1;
        let device = [stat.stx_dev_major, stat.stx_dev_minor];
        let mount_id = if stat.stx_mask & StatxFlags::MNT_ID.bits() == 0 {
            0
        } else {
            stat.stx_mnt_id
        };
        Self {
            kind,
            change_token,
            mtime,
            is_linked,
            device,
            inode: stat.stx_ino,
            mount_id,
        }
    }

    /// Returns the metadata of an open file or folder.
    pub(super) fn read(file: impl AsFd) -> Result<Self> {
        Ok(Self::new(&fs::statx(
            file,
            c"",
            AtFlags::EMPTY_PATH,
            STATX_MASK,
        )?))
    }

    /// Returns the metadata of the entry `name` in `folder`.
    pub(super) fn read_at(folder: impl AsFd, name: &[u8]) -> Result<Self> {
        Ok(Self::new(&fs::statx(
            folder,
            name,
            AtFlags::SYMLINK_NOFOLLOW,
            STATX_MASK,
        )?))
    }
}

impl LocalEntry {
    /// Returns the entry's metadata.
    pub(super) fn stat(&self) -> Result<EntryStat> {
        EntryStat::read_at(&self.folder, &self.name)
    }

    /// Builds an item from the entry's metadata, without reading file content. Returns `None` for
    /// special files.
    pub(super) fn item(&self, stat: &EntryStat, with_xattrs: bool) -> Result<Option<Item>> {
        let EntryStat {
            kind,
            change_token,
            is_linked: has_hard_links,
            ..
        } = *stat;
        let content = match kind {
            FileType::Directory => ItemContent::Folder,
            FileType::RegularFile if change_token.size_bytes == 0 => {
                ItemContent::File(Default::default())
            }
            FileType::RegularFile => ItemContent::Unread(change_token.size_bytes),
            FileType::Symlink => ItemContent::Symlink(
                fs::readlinkat(&self.folder, &self.name[..], Vec::new())?.into_bytes(),
            ),
            _ => return Ok(None),
        };

        let is_file = kind == FileType::RegularFile;
        let xattrs = if is_file && with_xattrs {
            xattrs(&self.open()?)?
        } else {
            Vec::new()
        };
        let attributes = Attributes {
            mode: change_token.mode,
            mtime: change_token.mtime,
            xattrs,
        };
        Ok(Some(Item {
            id: change_token.id,
            content,
            attributes,
            has_hard_links,
        }))
    }

    /// Opens the file for reading.
    pub(super) fn open(&self) -> Result<File> {
        // Without `NONBLOCK`, opening a FIFO would wait for a writer.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(fs::openat(&self.folder, &self.name[..], flags, Mode::empty())?.into())
    }

    /// Returns true if any process has the file open for writing. Detection works only for the
    /// file's owner, and not on every file system.
    pub(super) fn has_writer(&self) -> bool {
        let Ok(file) = self.open() else { return false };
        // The kernel refuses a read lease while there is a writer. The lease is released when
        // `file` is dropped.
        //
        // SAFETY: both calls take only integers, and the file stays open for their duration.
        let has_failed = unsafe {
            // The kernel signals the lease holder if another process opens the file for writing.
            // The default signal, SIGIO, would kill this process, whereas SIGURG is ignored.
            libc::fcntl(file.as_raw_fd(), F_SETSIG, libc::SIGURG);
            libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK) != 0
        };
        let is_refused =
            has_failed && std::io::Error::last_os_error().kind() == ErrorKind::WouldBlock;
        is_refused
            && !fs::fstatfs(&file)
                .is_ok_and(|disk| NETWORK_FILE_SYSTEMS.contains(&(disk.f_type as u32)))
    }

    /// Opens a file for writing, and creates it if it does not exist.
    pub(super) fn create(&self) -> Result<File> {
        let flags =
            OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(fs::openat(&self.folder, &self.name[..], flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    /// Creates a folder with at most the permissions in `mode`, plus full access for the owner.
    pub(super) fn make_folder(&self, mode: u16) -> Result<()> {
        Ok(fs::mkdirat(
            &self.folder,
            &self.name[..],
            Mode::from_raw_mode(mode.into()) | Mode::RWXU,
        )?)
    }

    /// Creates a symlink.
    pub(super) fn make_symlink(&self, target: &[u8]) -> Result<()> {
        Ok(fs::symlinkat(target, &self.folder, &self.name[..])?)
    }

    /// Creates a hard link at `to`, which must not exist.
    pub(super) fn link(&self, to: &LocalEntry) -> Result<()> {
        Ok(fs::linkat(
            &self.folder,
            &self.name[..],
            &to.folder,
            &to.name[..],
            AtFlags::empty(),
        )?)
    }

    /// Removes an empty folder.
    pub(super) fn remove_folder(&self) -> Result<()> {
        Ok(fs::unlinkat(
            &self.folder,
            &self.name[..],
            AtFlags::REMOVEDIR,
        )?)
    }

    /// Removes anything but a folder.
    pub(super) fn remove(&self) -> Result<()> {
        Ok(fs::unlinkat(
            &self.folder,
            &self.name[..],
            AtFlags::empty(),
        )?)
    }

    /// Renames the item to `to`. Fails with `AlreadyExists` if the name is taken.
    pub(super) fn rename(&self, to: &LocalEntry) -> Result<()> {
        rename_new(
            &self.folder,
            OsStr::from_bytes(&self.name),
            &to.folder,
            OsStr::from_bytes(&to.name),
        )
    }

    /// Renames the item to `to`, a spelling that the file system considers equal to its current
    /// name, such as one that differs only in case. The rename goes through an intermediate name.
    /// If it is interrupted, the next run finds the item under that name.
    pub(super) fn respell(&self, to: &LocalEntry) -> Result<()> {
        let name = [&to.name[..], b" (renamed)"].concat();
        let temporary = LocalEntry {
            folder: to.folder.try_clone()?,
            name,
        };
        self.rename(&temporary)?;
        let outcome = temporary.rename(to);
        if outcome.is_err() {
            // Give the item its old name back.
            temporary.rename(self)?;
        }
        outcome
    }

    /// Renames the item to `to` if it matches `expected`. Otherwise the rename is undone and this
    /// fails with `NotFound`. The check happens after the rename, because an application may save a
    /// different file here at any moment.
    pub(super) fn rename_if_unchanged(
        &self,
        to: &LocalEntry,
        expected: &ChangeToken,
    ) -> Result<()> {
        self.rename(to)?;
        if to.matches_after_move(expected) {
            return Ok(());
        }
        to.rename(self)?;
        Err(ErrorKind::NotFound.into())
    }

    /// Atomically replaces `to` with this item, provided that `to` matches `expected`. The replaced
    /// item moves to the unused name `old`. On a mismatch, this fails like
    /// [`LocalEntry::rename_if_unchanged`] and leaves the new item at `old`.
    pub(super) fn replace(
        &self,
        to: &LocalEntry,
        old: &LocalEntry,
        expected: &ChangeToken,
    ) -> Result<()> {
        // Park the new item at `old`, so that one exchange puts both items where they belong.
        self.rename(old)?;
        match old.rename_with(to, RenameFlags::EXCHANGE) {
            Ok(()) if old.matches_after_move(expected) => Ok(()),
            // The replaced item has changed, so swap it back.
            Ok(()) => {
                old.rename_with(to, RenameFlags::EXCHANGE)?;
                Err(ErrorKind::NotFound.into())
            }
            // Without an atomic exchange, the name is briefly missing.
            Err(error) if lacks_rename_flags(error) => {
                old.rename(self)?;
                to.rename_if_unchanged(old, expected)?;
                self.rename(to)
            }
            Err(error) => {
                old.rename(self)?;
                Err(error.into())
            }
        }
    }

    /// Returns true if this entry matches `expected`, which was recorded under another name. Only
    /// size and mtime are compared, because on some file systems a rename changes all other
    /// attributes. A file that is open for writing never matches, because it is about to change.
    fn matches_after_move(&self, expected: &ChangeToken) -> bool {
        // Check this first, because a writer may finish between the two checks.
        if self.has_writer() {
            return false;
        }

        let expected = (expected.size_bytes, expected.mtime);
        self.stat().is_ok_and(|found| {
            (found.change_token.size_bytes, found.change_token.mtime) == expected
        })
    }

    fn rename_with(&self, to: &LocalEntry, flags: RenameFlags) -> rustix::io::Result<()> {
        fs::renameat_with(
            &self.folder,
            &self.name[..],
            &to.folder,
            &to.name[..],
            flags,
        )
    }

    /// Sets the mtime of a symlink, or the permissions of a folder. A folder's owner always keeps
    /// full access.
    pub(super) fn set_attributes(&self, attributes: &Attributes) -> Result<()> {
        if self.stat()?.kind == FileType::Directory {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let folder = fs::openat(&self.folder, &self.name[..], flags, Mode::empty())?;
            // The owner must be able to write downloaded files into the folder.
            return Ok(fs::fchmod(folder, mode(attributes) | Mode::RWXU)?);
        }
        self.set_mtime(attributes.mtime)
    }

    /// Sets the modification time.
    pub(super) fn set_mtime(&self, mtime: Timestamp) -> Result<()> {
        Ok(fs::utimensat(
            &self.folder,
            &self.name[..],
            &times(mtime),
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }
}

/// Returns true if `id` identifies an item. Local items have no id if their file system does not
/// record birth times.
pub(super) fn is_known_id(id: ItemId) -> bool {
    id.number != 0
}

/// Sets the attributes of an open file.
pub(super) fn set_file_attributes(
    file: &File,
    attributes: &Attributes,
    with_xattrs: bool,
) -> Result<()> {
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

/// Returns the extended attributes in the user namespace, sorted by name.
pub(super) fn xattrs(file: &File) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut buffer = vec![0; MAX_XATTR_BYTES];
    let length = match fs::flistxattr(file, &mut buffer[..]) {
        // The file system does not support extended attributes.
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    let names = buffer[..length].split(|byte| *byte == 0);
    let mut names: Vec<Vec<u8>> = names
        .filter(|name| name.starts_with(USER_XATTRS))
        .map(<[u8]>::to_vec)
        .collect();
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
    let last_access = fs::Timespec {
        tv_sec: 0,
        tv_nsec: fs::UTIME_OMIT,
    };
    let last_modification = fs::Timespec {
        tv_sec: mtime.secs(),
        tv_nsec: i64::from(mtime.nanos()),
    };
    Timestamps {
        last_access,
        last_modification,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn entry_in(folder: &Path, name: &str) -> LocalEntry {
        let folder = fs::open(folder, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        LocalEntry {
            folder: folder.expect("the folder is readable"),
            name: name.into(),
        }
    }

    #[test]
    fn concurrently_saved_file_is_not_moved_or_replaced() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let entry = |name: &str| entry_in(dir.path(), name);
        let write = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).expect("the file is written");
            entry(name).stat().expect("the file exists").change_token
        };
        let read =
            |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("the file is read");
        write("received", "new");
        let compared = write("file", "old");
        let saved = write("file", "just saved");
        entry("file")
            .rename_if_unchanged(&entry("trash"), &compared)
            .expect_err("the file has changed");
        entry("received")
            .replace(&entry("file"), &entry("trash"), &compared)
            .expect_err("the file has changed");
        assert_eq!(["file", "trash"].map(read), ["just saved", "new"]);

        entry("trash")
            .replace(&entry("file"), &entry("old"), &saved)
            .expect("the file is replaced");
        entry("old")
            .rename_if_unchanged(&entry("older"), &saved)
            .expect("the file is renamed");
        assert_eq!(["file", "older"].map(read), ["new", "just saved"]);
    }

    #[test]
    fn respell_fails_if_the_name_is_taken() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let entry = |name: &str| entry_in(dir.path(), name);
        for text in ["1", "2"] {
            std::fs::write(dir.path().join("a"), text).expect("the file is written");
            assert_eq!(entry("a").respell(&entry("A")).is_ok(), text == "1");
        }
        let read =
            |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("the file is read");
        assert_eq!(["A", "a"].map(read), ["1", "2"]);
    }
}
