//! Stores received content on disk.
//!
//! Content is staged in a hidden folder that only the user can access, and is moved to its final
//! name once it is complete and durable. It never replaces an existing file, and the sender's paths
//! cannot escape the folder.

use super::layout::Layout;
use super::outgoing::path_error;
use larder_core::{ByteSize, Error, ErrorKind, Name, Result};
use larder_rest_proto::{
    MAX_ROOM_FILES, MAX_ROOM_FOLDERS, RoomFile, RoomPieces, room_folder_count,
};
use larder_sync::{PartFile, supports_syncfs};
use rustix::fs::Advice;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// Writeback starts after this many bytes of a file, so that the final `fsync` has little to do.
const WRITE_BEHIND_BYTES: u64 = 8 << 20;
/// The maximum number of files that are synced individually. For more, a single `syncfs` is faster.
const MAX_INDIVIDUAL_SYNCS: usize = 64;
/// The maximum number of names to try if the original name is taken.
const MAX_NAME_ATTEMPTS: u32 = 1000;

/// The contents of an offer, with validated paths.
pub(super) struct Contents {
    name: Name,
    /// The files of the offer. If the offer is a single file, it has one entry with an empty path.
    files: Vec<RoomFile>,
    layout: Layout,
}

impl Contents {
    /// Validates an offer's metadata. `files` is empty for a single file.
    ///
    /// # Errors
    /// `Invalid` for an escaping or duplicate path, too many folders, or sizes that do not add up;
    /// `NameTooLong`.
    pub(super) fn new(name: &str, size_bytes: u64, mut files: Vec<RoomFile>) -> Result<Self> {
        // Validate the name both before and after stripping it.
        Name::new(name)?;
        // Strip leading dots, as browsers do. Otherwise a sender could add a `.profile` or `.ssh`
        // to the receiver's home directory.
        let name = Name::new(name.trim_start_matches('.'))?;
        if room_folder_count(&files) > MAX_ROOM_FOLDERS {
            return Err(Error::invalid(format!(
                "it has more than {MAX_ROOM_FOLDERS} folders"
            )));
        }

        let mut paths: Vec<String> = Vec::new();
        for RoomFile { path, size, .. } in &files {
            let names = match path.strip_suffix('/') {
                Some(folder) if *size == 0 => folder,
                _ => path,
            };
            for name in names.split('/') {
                Name::new(name).map_err(|error| error.context(format!("the path {path:?}")))?;
            }
            paths.push(format!("{names}/"));
        }

        // Every path now ends with a slash, so comparing sorted neighbors finds both duplicates and
        // entries that lie inside another entry.
        paths.sort_unstable();
        if let Some(pair) = paths.windows(2).find(|pair| pair[1].starts_with(&pair[0])) {
            return Err(Error::invalid(format!(
                "the path {:?} occurs twice",
                pair[0].trim_end_matches('/')
            )));
        }

        if files.is_empty() {
            files.push(RoomFile {
                size: size_bytes,
                ..RoomFile::default()
            });
        }
        let layout = Layout::new(files.iter().map(|file| file.size))
            .filter(|layout| layout.size_bytes() == size_bytes && files.len() <= MAX_ROOM_FILES)
            .ok_or_else(|| Error::invalid("the file sizes do not add up to its total size"))?;

        Ok(Self {
            name,
            files,
            layout,
        })
    }

    /// Sets the attributes of a single file. Does nothing if the offer has a file list.
    pub(super) fn set_attributes(&mut self, modified_ms: i64, is_executable: bool) {
        if let [file] = &mut self.files[..]
            && file.path.is_empty()
        {
            file.modified_ms = Some(modified_ms);
            file.executable = is_executable;
        }
    }
}

/// Content that is being received sequentially.
pub(super) struct Incoming {
    contents: Contents,
    /// The folder that the user chose.
    dir: PathBuf,
    /// The hidden staging folder inside `dir`.
    staging: PartFile,
    /// The file or folder inside the staging folder. Its name identifies the content.
    content_path: PathBuf,
    /// Hashes all stored bytes. Its byte count is the position up to which the content counts as
    /// stored.
    hasher: blake3::Hasher,
}

impl Incoming {
    /// Opens the staging folder in `dir`. Data from an earlier attempt is kept if it has the same
    /// `content_id`.
    ///
    /// # Errors
    /// `Conflict` if another command is using the folder; `Denied` if another user created it.
    pub(super) fn open(dir: &Path, contents: Contents, content_id: &str) -> Result<Self> {
        fs::create_dir_all(dir).map_err(|e| path_error(dir, e))?;
        let target = dir.join(OsStr::from_bytes(contents.name.as_bytes()));
        let staging = PartFile::open_folder(&target)?;
        let staging_path = PartFile::path_for(&target);
        let io_error = |e| path_error(&staging_path, e);
        let content_path = staging_path.join(content_id);
        for entry in fs::read_dir(&staging_path).map_err(io_error)? {
            let path = entry.map_err(io_error)?.path();
            if path != content_path {
                remove(&path)?;
            }
        }
        Ok(Self {
            contents,
            dir: dir.to_owned(),
            staging,
            content_path,
            hasher: blake3::Hasher::new(),
        })
    }

    /// Returns how much of the content is stored, in bytes.
    pub(super) fn position(&self) -> u64 {
        self.hasher.count()
    }

    /// Returns the hash of what is stored.
    pub(super) fn hash(&self) -> String {
        self.hasher.finalize().to_string()
    }

    fn path(&self, file: &RoomFile) -> PathBuf {
        if file.path.is_empty() {
            self.content_path.clone()
        } else {
            self.content_path.join(&file.path)
        }
    }

    /// Returns how many complete parts remain from an earlier attempt, and removes the files that
    /// come after them. The parts only count as stored once [`Incoming::hash_existing`] has read
    /// them. The last part is never reused.
    pub(super) fn reusable_parts(&self, parts: RoomPieces) -> Result<u64> {
        // Content is written in order, so it ends in the first file that is incomplete. A file that
        // is too long also ends the content, and none of its bytes count.
        let mut found_bytes = 0;
        for file in self.contents.files.iter().filter(|file| file.size > 0) {
            let length = self
                .path(file)
                .metadata()
                .map_or(0, |metadata| metadata.len());
            if length <= file.size {
                found_bytes += length;
            }
            if length != file.size {
                break;
            }
        }

        let complete_parts = found_bytes / parts.plaintext_bytes();
        let kept = complete_parts.min(parts.count().saturating_sub(1));
        if kept == 0 {
            remove(&self.content_path)?;
            return Ok(0);
        }

        let kept_bytes = kept * parts.plaintext_bytes();
        for (number, file) in self.contents.files.iter().enumerate() {
            // `publish` creates the empty files, and would fail if they already existed.
            if file.size == 0 || self.contents.layout.start(number) >= kept_bytes {
                remove(&self.path(file))?;
            }
        }
        Ok(kept)
    }

    /// Reads the next `length` bytes that an earlier attempt left on disk and hashes them, so that
    /// they count as stored.
    pub(super) fn hash_existing(&mut self, length: usize) -> Result<()> {
        let mut bytes = vec![0; length];
        for span in self.contents.layout.spans(self.position(), length) {
            let path = self.path(&self.contents.files[span.file]);
            let read = File::open(&path)
                .and_then(|file| file.read_exact_at(&mut bytes[span.bytes], span.offset));
            read.map_err(|e| path_error(&path, e))?;
        }
        self.hasher.update(&bytes);
        Ok(())
    }

    /// Discards everything received so far.
    pub(super) fn clear(&mut self) -> Result<()> {
        self.hasher.reset();
        remove(&self.content_path)
    }

    /// Checks that the disk has room for the remaining content, if it reports its free space.
    ///
    /// # Errors
    /// `NoSpace` if the content does not fit.
    pub(super) fn check_space(&self) -> Result<()> {
        let Ok(disk) = rustix::fs::fstatvfs(self.staging.file()) else {
            return Ok(());
        };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let needed = self.contents.layout.size_bytes() - self.position();
        let is_space_unknown = disk.f_blocks == 0;
        if is_space_unknown || needed <= free {
            return Ok(());
        }
        let dir = self.dir.display();
        let message = format!(
            "the disk of {dir} is full: {} free, {} needed",
            ByteSize(free),
            ByteSize(needed)
        );
        Err(Error::new(ErrorKind::NoSpace, message))
    }

    /// Writes bytes at offset `start`. Does nothing unless that is the current position.
    pub(super) fn write(&mut self, start: u64, bytes: &[u8]) -> Result<()> {
        if start != self.position() {
            return Ok(());
        }

        for span in self.contents.layout.spans(start, bytes.len()) {
            let entry = &self.contents.files[span.file];
            let path = self.path(entry);
            let file = if span.offset == 0 {
                create(&path, entry)
            } else {
                File::options().write(true).open(&path)
            };
            let file = file.map_err(|e| path_error(&path, e))?;

            let end = span.offset + span.bytes.len() as u64;
            file.write_all_at(&bytes[span.bytes], span.offset)
                .map_err(|e| path_error(&path, e))?;

            let has_filled_window = end / WRITE_BEHIND_BYTES > span.offset / WRITE_BEHIND_BYTES;
            if has_filled_window {
                let from = span.offset / WRITE_BEHIND_BYTES * WRITE_BEHIND_BYTES;
                // `DontNeed` starts the writeback. It is only a hint, so ignore errors.
                let _ = rustix::fs::fadvise(
                    &file,
                    from,
                    NonZeroU64::new(WRITE_BEHIND_BYTES),
                    Advice::DontNeed,
                );
            }
            if end == entry.size {
                set_time(&file, entry);
            }
        }

        self.hasher.update(bytes);
        Ok(())
    }

    /// Makes the complete content durable and moves it to its final name, adding a number if the
    /// name is taken. Returns the final path.
    pub(super) fn publish(&self) -> Result<PathBuf> {
        for entry in self.contents.files.iter().filter(|entry| entry.size == 0) {
            let path = self.path(entry);
            let created = if entry.path.ends_with('/') {
                fs::create_dir_all(&path)
            } else {
                create(&path, entry).map(|file| set_time(&file, entry))
            };
            created.map_err(|e| path_error(&path, e))?;
        }
        self.sync()?;

        for number in 1..=MAX_NAME_ATTEMPTS {
            let name = &self.contents.name;
            let name = if number == 1 {
                name.clone()
            } else {
                name.with_label(&number.to_string())?
            };
            let name = OsStr::from_bytes(name.as_bytes());
            let path = self.dir.join(name);
            match self
                .staging
                .publish_entry(self.content_path.file_name().unwrap_or_default(), name)
            {
                Ok(()) => return Ok(path),
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(path_error(&path, e)),
            }
        }
        Err(Error::exists(format!(
            "{} has too many files with this name",
            self.dir.display()
        )))
    }

    fn sync(&self) -> Result<()> {
        if self.contents.files.len() > MAX_INDIVIDUAL_SYNCS && supports_syncfs(self.staging.file())
        {
            return rustix::fs::syncfs(self.staging.file())
                .map_err(|e| path_error(&self.content_path, e.into()));
        }
        let paths: Vec<PathBuf> = self
            .contents
            .files
            .iter()
            .map(|file| self.path(file))
            .collect();
        let paths_and_parents = paths
            .iter()
            .flat_map(|path| path.ancestors())
            .filter(|path| path.starts_with(&self.content_path));
        paths_and_parents
            .collect::<BTreeSet<&Path>>()
            .into_iter()
            .try_for_each(sync)
    }
}

/// Creates a file and its parent folders. If the file system treats two names as equal, such as `A`
/// and `a`, creating the second fails.
fn create(path: &Path, entry: &RoomFile) -> io::Result<File> {
    let mut options = File::options();
    options
        .write(true)
        .create_new(true)
        .mode(if entry.executable { 0o777 } else { 0o666 });
    match (options.open(path), path.parent()) {
        (Err(e), Some(folder)) if e.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(folder)?;
            options.open(path)
        }
        (opened, _) => opened,
    }
}

fn set_time(file: &File, entry: &RoomFile) {
    let ms = entry.modified_ms.and_then(|ms| u64::try_from(ms).ok());
    if let Some(time) = ms.and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms))) {
        // Some file systems do not support setting times.
        let _ = file.set_modified(time);
    }
}

fn sync(path: &Path) -> Result<()> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|e| path_error(path, e))
}

/// Removes a file or a folder, if it exists.
fn remove(path: &Path) -> Result<()> {
    let is_folder = path
        .symlink_metadata()
        .is_ok_and(|metadata| metadata.is_dir());
    let removed = if is_folder {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    match removed {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(path_error(path, e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;
    use std::os::unix::fs::MetadataExt;
    use std::path::Component;

    fn contents(name: &str, paths: &[&str]) -> Result<Contents> {
        let files = paths.iter().map(|path| RoomFile {
            path: (*path).into(),
            ..RoomFile::default()
        });
        Contents::new(name, 0, files.collect())
    }

    #[test]
    fn rejects_malicious_file_lists() {
        assert!(contents("trip", &["a", "a.b", "ab/c", "empty/"]).is_ok());
        for name in ["", "..", "../x", "/etc/passwd", "a\0b"] {
            assert!(
                contents(name, &[]).is_err() && contents("trip", &[name]).is_err(),
                "{name}"
            );
        }
        for paths in [
            &["a/../../x"][..],
            &["a//b"],
            &["/"],
            &["a", "a"],
            &["a", "a/"],
            &["a/b", "a.b", "a"],
        ] {
            assert!(contents("trip", paths).is_err(), "{paths:?}");
        }
        let deep: Vec<String> = (0..101)
            .map(|number| format!("{number}/{}f", "a/".repeat(1999)))
            .collect();
        let deep: Vec<&str> = deep.iter().map(String::as_str).collect();
        assert!(contents("trip", &deep).is_err() && contents("trip", &deep[..100]).is_ok());
        for (path, size_bytes) in [("folder/", 1), ("file", 2)] {
            let files = vec![RoomFile {
                path: path.into(),
                size: 1,
                ..RoomFile::default()
            }];
            assert!(Contents::new("trip", size_bytes, files).is_err(), "{path}");
        }
    }

    #[test]
    fn attributes_cause_no_failure_and_set_no_special_bits() {
        let dir = tempfile::tempdir().expect("the folder is created");
        for modified_ms in [i64::MIN, -1, 0, i64::MAX] {
            let mut contents = Contents::new("run", 1, Vec::new()).expect("the name is valid");
            contents.set_attributes(modified_ms, true);
            let mut incoming =
                Incoming::open(dir.path(), contents, "id").expect("the folder is free");
            incoming.write(0, b"x").expect("the file is written");
            let path = incoming.publish().expect("the file is published");
            assert_eq!(
                path.metadata().expect("the file exists").mode() & 0o7100,
                0o100
            );
        }
    }

    #[test]
    fn paths_never_panic_or_escape_the_folder() {
        fuzz_text(&["a/b.txt", "a/../b/", "./c"], |path| {
            let is_inside = Path::new(path)
                .components()
                .all(|part| matches!(part, Component::Normal(_)));
            assert!(is_inside || contents("trip", &[path]).is_err());
        });
    }

    #[test]
    fn staging_folder_rejects_symlinks_and_second_writers() {
        let [dir, elsewhere] =
            [(); 2].map(|()| tempfile::tempdir().expect("the folder is created"));
        let open = |name| {
            Incoming::open(
                dir.path(),
                contents(name, &["a"]).expect("the list is valid"),
                "mark",
            )
        };
        fs::write(elsewhere.path().join("own"), "x").expect("the file is written");
        for name in [".linked.larder-part", "trip"] {
            std::os::unix::fs::symlink(elsewhere.path(), dir.path().join(name))
                .expect("the link is created");
        }
        assert!(open("linked").is_err());
        let first = open("trip").expect("the staging folder is free");
        assert_eq!(
            open("trip").map(drop).map_err(|error| error.kind()),
            Err(ErrorKind::Conflict)
        );
        assert_eq!(
            first.publish().expect("the folder is writable"),
            dir.path().join("trip (2)")
        );
        assert_eq!(
            fs::read_dir(elsewhere.path())
                .expect("the folder is listed")
                .count(),
            1
        );
    }
}
