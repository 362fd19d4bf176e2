//! Hidden partial files, which hold incoming data until it is complete and gets its final name.
//!
//! Downloads, room transfers and folder sync all receive into a [`PartFile`].

use larder_core::name::MAX_NAME_BYTES;
use larder_core::{ChunkId, Error, Result};
use rustix::fd::{AsFd, OwnedFd};
use rustix::fs::{self, AtFlags, FileType, FlockOperation, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// The file name suffix of partial files. Such files are neither synced nor published.
pub(crate) const PART_SUFFIX: &str = ".larder-part";
/// The file system type of FUSE mounts. Source: statfs(2).
const FUSE_MAGIC: fs::FsWord = 0x6573_5546;

/// A file or folder that is being received, called a *part* below.
///
/// - Only its owner can read it, and it is locked against other writers while it is open.
/// - Opening it again resumes an interrupted transfer. A symlink, a hard link or another user's
///   file in its place is rejected, because other users may be able to write to the parent folder.
/// - Publishing it, which renames it to its final name, flushes the data before the rename and the
///   parent folder after it.
/// - Dropping it removes it if it is empty, since there is nothing to resume.
#[derive(Debug)]
pub struct PartFile {
    /// The parent folder, opened with `O_PATH`.
    parent: OwnedFd,
    name: OsString,
    file: File,
    kind: FileType,
    remove_if_empty: bool,
}

impl PartFile {
    /// Returns the path of the part that belongs to `target`: `.NAME.larder-part` in the same
    /// folder. A name that would get too long is replaced by its hash.
    pub fn path_for(target: &Path) -> PathBuf {
        let name = target.file_name().unwrap_or_default().as_bytes();
        let mut hidden = [&b"."[..], name, PART_SUFFIX.as_bytes()].concat();
        if hidden.len() > MAX_NAME_BYTES {
            hidden = format!(".{}{PART_SUFFIX}", ChunkId::from_body(name)).into_bytes();
        }
        target.with_file_name(OsString::from_vec(hidden))
    }

    /// Opens or creates the partial file for `target`.
    ///
    /// # Errors
    /// `Conflict` if another command is writing it, `Denied` if something else is in its place, or
    /// any local I/O error.
    pub fn open(target: &Path) -> Result<Self> {
        Self::open_for_target(target, FileType::RegularFile)
    }

    /// Opens or creates a private folder in which the caller assembles `target`.
    ///
    /// # Errors
    /// As for [`PartFile::open`].
    pub fn open_folder(target: &Path) -> Result<Self> {
        Self::open_for_target(target, FileType::Directory)
    }

    fn open_for_target(target: &Path, kind: FileType) -> Result<Self> {
        let path = Self::path_for(target);
        let display_path = path.display();
        let parent = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        let parent = fs::open(
            parent,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )
        .map_err(|e| Error::io(target.display().to_string(), e.into()))?;

        Self::open_at(parent, path.file_name().unwrap_or_default(), kind).map_err(|errno| {
            match errno {
                Errno::WOULDBLOCK => {
                    Error::conflict(format!("another command is writing {display_path}"))
                }
                Errno::EXIST => {
                    let description = format!(
                        "{display_path} is a link or a special file, or belongs to another user"
                    );
                    Error::denied(description).with_hint("rename it, or choose another folder")
                }
                _ => Error::io(display_path.to_string(), errno.into()),
            }
        })
    }

    /// Opens or creates the partial file `name` in a folder that is reserved for parts.
    pub(crate) fn open_in(parent: &OwnedFd, name: &[u8]) -> io::Result<Self> {
        Ok(Self::open_at(
            parent.try_clone()?,
            OsStr::from_bytes(name),
            FileType::RegularFile,
        )?)
    }

    /// Fails with `WOULDBLOCK` if the part is in use, and with `EXIST` if the existing entry is not
    /// safe to write to.
    fn open_at(parent: OwnedFd, name: &OsStr, kind: FileType) -> rustix::io::Result<Self> {
        let is_folder = kind == FileType::Directory;
        // Without `NONBLOCK`, opening a FIFO could hang.
        let mut flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        flags |= if is_folder {
            OFlags::RDONLY | OFlags::DIRECTORY
        } else {
            OFlags::RDWR
        };

        // `mkdirat` returns no descriptor, so a new folder is opened like an existing one.
        let created = if is_folder {
            fs::mkdirat(&parent, name, Mode::RWXU).map(|()| None)
        } else {
            fs::openat(
                &parent,
                name,
                flags | OFlags::CREATE | OFlags::EXCL,
                Mode::RUSR | Mode::WUSR,
            )
            .map(Some)
        };
        let file = match created {
            Ok(Some(file)) => file,
            Ok(None) | Err(Errno::EXIST) => open_existing(&parent, name, flags, kind)?,
            Err(errno) => return Err(errno),
        };

        match fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            // Some file systems have no locks, and NFS has none for folders. Continue without the
            // lock, because callers verify the content anyway.
            Ok(())
            | Err(Errno::NOLCK | Errno::NOTSUP | Errno::NOSYS | Errno::BADF | Errno::ISDIR) => {}
            Err(errno) => return Err(errno),
        }

        let part = Self {
            parent,
            name: name.to_owned(),
            file: file.into(),
            kind,
            remove_if_empty: true,
        };
        // The previous holder of the lock may have published the part since it was opened here.
        if part.is_still_linked() {
            Ok(part)
        } else {
            Err(Errno::WOULDBLOCK)
        }
    }

    fn is_still_linked(&self) -> bool {
        match (
            fs::fstat(&self.file),
            fs::statat(&self.parent, &self.name, AtFlags::SYMLINK_NOFOLLOW),
        ) {
            (Ok(open), Ok(named)) => open.st_ino == named.st_ino,
            _ => false,
        }
    }

    /// Returns the open file or folder.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Renames the completed file to `name` within its folder. Fails with `AlreadyExists` if that
    /// name is taken.
    pub fn publish(&self, name: &OsStr) -> io::Result<()> {
        self.file.sync_all()?;
        rename_new(&self.parent, &self.name, &self.parent, name)?;
        self.sync_parent()
    }

    /// Like [`PartFile::publish`], but atomically replaces an existing file.
    pub fn publish_replacing(&self, name: &OsStr) -> io::Result<()> {
        self.file.sync_all()?;
        fs::renameat(&self.parent, &self.name, &self.parent, name)?;
        self.sync_parent()
    }

    /// Renames the completed file without flushing anything, for a caller that flushes the file
    /// system before and afterward. Fails with `AlreadyExists` if `name` is taken, unless `replace`
    /// is set.
    pub fn publish_unflushed(&self, name: &OsStr, replace: bool) -> io::Result<()> {
        if replace {
            return Ok(fs::renameat(&self.parent, &self.name, &self.parent, name)?);
        }
        rename_new(&self.parent, &self.name, &self.parent, name)
    }

    /// Moves `entry` from this partial folder into the parent folder, and renames it to `name`.
    /// Fails with `AlreadyExists` if `name` is taken. The caller must have flushed `entry` and
    /// everything in it.
    pub fn publish_entry(&self, entry: &OsStr, name: &OsStr) -> io::Result<()> {
        rename_new(&self.file, entry, &self.parent, name)?;
        self.sync_parent()
    }

    /// Closes a complete file and keeps it even if it is empty, for a caller that flushes and
    /// renames many files together.
    pub fn keep(mut self) {
        self.remove_if_empty = false;
    }

    fn sync_parent(&self) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        match fs::openat(&self.parent, c".", flags, Mode::empty()) {
            // A folder can be writable without being readable.
            Err(Errno::ACCESS) => Ok(fs::syncfs(&self.file)?),
            parent => Ok(fs::fsync(parent?)?),
        }
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After publishing, the name may belong to the part of another command.
        if !self.remove_if_empty || !self.is_still_linked() {
            return;
        }
        // A leftover empty part is harmless, so errors are ignored.
        if self.kind == FileType::Directory {
            let _ = fs::unlinkat(&self.parent, &self.name, AtFlags::REMOVEDIR);
        } else if self
            .file
            .metadata()
            .is_ok_and(|metadata| metadata.len() == 0)
        {
            let _ = fs::unlinkat(&self.parent, &self.name, AtFlags::empty());
        }
    }
}

/// Opens an existing part. Fails with `EXIST` unless it is of this `kind` and safe to write to.
fn open_existing(
    parent: &OwnedFd,
    name: &OsStr,
    flags: OFlags,
    kind: FileType,
) -> rustix::io::Result<OwnedFd> {
    let file = match fs::openat(parent, name, flags, Mode::empty()) {
        Err(Errno::LOOP | Errno::NOTDIR | Errno::ISDIR) => return Err(Errno::EXIST),
        opened => opened?,
    };

    let stat = fs::fstat(&file)?;
    // Also accept the owner of the parent folder, because some file systems, such as FAT, give all
    // files the same owner.
    let owners = [
        rustix::process::geteuid().as_raw(),
        fs::fstat(parent)?.st_uid,
    ];
    let is_hard_link = kind == FileType::RegularFile && stat.st_nlink > 1;
    if FileType::from_raw_mode(stat.st_mode) != kind
        || is_hard_link
        || !owners.contains(&stat.st_uid)
    {
        return Err(Errno::EXIST);
    }
    Ok(file)
}

/// Renames an entry without replacing anything. Fails with `AlreadyExists` if the new name is
/// taken.
pub(crate) fn rename_new(
    from_dir: impl AsFd,
    from: &OsStr,
    to_dir: impl AsFd,
    to: &OsStr,
) -> io::Result<()> {
    match fs::renameat_with(&from_dir, from, &to_dir, to, RenameFlags::NOREPLACE) {
        Err(errno) if lacks_rename_flags(errno) => {
            match fs::statat(&to_dir, to, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(_) => Err(Errno::EXIST.into()),
                Err(Errno::NOENT) => Ok(fs::renameat(&from_dir, from, &to_dir, to)?),
                Err(errno) => Err(errno.into()),
            }
        }
        renamed => Ok(renamed?),
    }
}

/// Returns true for the errors of file systems that do not support the flags of renameat2(2), such
/// as NFS.
pub(crate) fn lacks_rename_flags(errno: Errno) -> bool {
    matches!(errno, Errno::INVAL | Errno::NOSYS | Errno::NOTSUP)
}

/// Returns true if one `syncfs` can replace an `fsync` of each file on the file system of `file`.
/// It cannot on FUSE mounts, where the kernel does not forward the call.
pub fn supports_syncfs(file: impl AsFd) -> bool {
    !fs::fstatfs(file).is_ok_and(|stat| stat.f_type == FUSE_MAGIC)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;
    use std::io::Write;
    use std::os::unix::fs::{MetadataExt, symlink};
    use tempfile::TempDir;

    /// Returns an empty folder and the path `letter` in it.
    fn setup() -> (TempDir, PathBuf) {
        let dir = tempfile::tempdir().expect("the folder is created");
        let target = dir.path().join("letter");
        (dir, target)
    }

    fn open_with(target: &Path, text: &str) -> PartFile {
        let part = PartFile::open(target).expect("the part opens");
        part.file()
            .write_all(text.as_bytes())
            .expect("the part is written");
        part
    }

    fn read(path: &Path) -> String {
        std::fs::read_to_string(path).expect("the file is read")
    }

    fn count(dir: &TempDir) -> usize {
        std::fs::read_dir(dir.path())
            .expect("the folder is listed")
            .count()
    }

    fn rejection(opened: Result<PartFile>) -> ErrorKind {
        opened.expect_err("the part is rejected").kind()
    }

    #[test]
    fn an_interrupted_part_is_private_and_can_be_resumed() {
        let (dir, target) = setup();
        drop(open_with(&target, "dear"));
        assert!(!target.exists());
        let hidden = dir
            .path()
            .join(".letter.larder-part")
            .metadata()
            .expect("the part is kept");
        assert_eq!(hidden.mode() & 0o077, 0);
        open_with(&target, "")
            .publish("letter".as_ref())
            .expect("the name is free");
        assert_eq!((read(&target).as_str(), count(&dir)), ("dear", 1));
    }

    #[test]
    fn an_empty_part_is_removed_unless_it_is_kept() {
        let (dir, target) = setup();
        drop(open_with(&target, ""));
        drop(PartFile::open_folder(&target).expect("the part opens"));
        assert_eq!(count(&dir), 0);
        open_with(&target, "").keep();
        assert_eq!(count(&dir), 1);
    }

    #[test]
    fn dropping_a_published_part_leaves_the_next_one_alone() {
        let (_dir, target) = setup();
        let first = open_with(&target, "");
        first.publish("letter".as_ref()).expect("the name is free");
        let _second = open_with(&target, "");
        drop(first);
        assert!(target.exists() && PartFile::path_for(&target).exists());
    }

    #[test]
    fn a_part_has_one_writer() {
        for open in [PartFile::open, PartFile::open_folder] {
            let (_dir, target) = setup();
            let _first = open(&target).expect("the part opens");
            assert_eq!(rejection(open(&target)), ErrorKind::Conflict);
            assert!(PartFile::path_for(&target).exists());
        }
    }

    #[test]
    fn links_and_special_files_are_rejected() {
        let (dir, target) = setup();
        let (part, other) = (PartFile::path_for(&target), dir.path().join("other"));
        std::fs::write(&other, "private").expect("the file is written");
        let create_obstacles: [&dyn Fn() -> io::Result<()>; 4] = [
            &|| symlink(&other, &part),
            &|| symlink(dir.path(), &part),
            &|| std::fs::hard_link(&other, &part),
            &|| Ok(fs::mknodat(fs::CWD, &part, FileType::Fifo, Mode::RWXU, 0)?),
        ];
        for create_obstacle in create_obstacles {
            create_obstacle().expect("the entry is created");
            assert_eq!(rejection(PartFile::open(&target)), ErrorKind::Denied);
            assert_eq!(rejection(PartFile::open_folder(&target)), ErrorKind::Denied);
            std::fs::remove_file(&part).expect("the entry is still there");
        }
        assert_eq!(read(&other), "private");
    }

    #[test]
    fn an_existing_file_is_replaced_only_on_request() {
        let (_dir, target) = setup();
        std::fs::write(&target, "old").expect("the file is written");
        let part = open_with(&target, "new");
        let error = part
            .publish("letter".as_ref())
            .expect_err("the name is taken");
        assert_eq!(
            (error.kind(), read(&target).as_str()),
            (io::ErrorKind::AlreadyExists, "old")
        );
        part.publish_replacing("letter".as_ref())
            .expect("the file is replaced");
        assert_eq!(read(&target), "new");
    }

    #[test]
    fn publishing_an_entry_never_overwrites() {
        let (dir, target) = setup();
        symlink("missing", &target).expect("the link is created");
        let part = PartFile::open_folder(&target).expect("the part opens");
        std::fs::write(PartFile::path_for(&target).join("entry"), "new")
            .expect("the file is written");
        let error = part
            .publish_entry("entry".as_ref(), "letter".as_ref())
            .expect_err("the name is taken");
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        part.publish_entry("entry".as_ref(), "free".as_ref())
            .expect("the name is free");
        drop(part);
        assert_eq!(
            (read(&dir.path().join("free")).as_str(), count(&dir)),
            ("new", 2)
        );
    }

    #[test]
    fn target_may_have_a_maximum_length_name() {
        let (dir, _) = setup();
        for length in [242, 243, MAX_NAME_BYTES] {
            let name = "x".repeat(length);
            let target = dir.path().join(&name);
            open_with(&target, "dear")
                .publish(name.as_ref())
                .expect("the name is free");
            assert_eq!(read(&target), "dear");
        }
    }
}
