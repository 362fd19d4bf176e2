//! The place of what a receiver gets. It grows in a hidden folder that only its user can enter, and gets its
//! name when all of it is on the disk. It never replaces anything, and no path of a sender leads out of it.

use super::layout::Layout;
use super::outgoing::failed;
use larder_core::{ByteSize, Error, ErrorKind, Name, Result};
use larder_messages::{ROOM_FILES_MAX, ROOM_FOLDERS_MAX, RoomFile, RoomPieces, room_folder_count};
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

/// The disk starts to write after this many bytes of a file, so that the last `fsync` has little to do.
const WRITE_BEHIND_BYTES: u64 = 8 << 20;
/// The most files that get an `fsync` each. For more, one `syncfs` is faster.
const SYNCED_SINGLY_MAX: usize = 64;
/// The most names that are tried if the first one is taken.
const NAMES_MAX: u32 = 1000;

/// What an offer contains, with paths that are safe.
pub(super) struct Contents {
    name: Name,
    /// A single file has an empty path.
    files: Vec<RoomFile>,
    layout: Layout,
}

impl Contents {
    /// Checks a description. `files` is empty for a single file.
    ///
    /// # Errors
    /// `Invalid` for a path that leads elsewhere or occurs twice, for too many folders, and for sizes that do
    /// not add up; `NameTooLong`.
    pub(super) fn new(name: &str, size_bytes: u64, mut files: Vec<RoomFile>) -> Result<Self> {
        // As browsers do. Otherwise a sender could add a `.profile` or `.ssh` to the receiver's home.
        let name = Name::new(name).and_then(|_| Name::new(name.trim_start_matches('.')))?;
        if room_folder_count(&files) > ROOM_FOLDERS_MAX {
            return Err(Error::invalid(format!("it has more than {ROOM_FOLDERS_MAX} folders")));
        }
        let mut paths: Vec<String> = Vec::new();
        for RoomFile { path, size, .. } in &files {
            let names = path.strip_suffix('/').filter(|_| *size == 0).unwrap_or(path);
            for name in names.split('/') {
                Name::new(name).map_err(|error| error.about(format!("the path {path:?}")))?;
            }
            paths.push(format!("{names}/"));
        }
        paths.sort_unstable();
        if let Some(pair) = paths.windows(2).find(|pair| pair[1].starts_with(&pair[0])) {
            return Err(Error::invalid(format!("the path {:?} occurs twice", pair[0].trim_end_matches('/'))));
        }
        if files.is_empty() {
            files.push(RoomFile { size: size_bytes, ..RoomFile::default() });
        }
        let layout = Layout::new(files.iter().map(|file| file.size));
        let layout =
            layout.filter(|layout| layout.size_bytes() == size_bytes && files.len() <= ROOM_FILES_MAX);
        let layout = layout.ok_or_else(|| Error::invalid("the list of files does not fit its size"))?;
        Ok(Self { name, files, layout })
    }
}

/// Content that is arriving, from its start to its end.
pub(super) struct Incoming {
    contents: Contents,
    /// The folder that the user chose.
    dir: PathBuf,
    /// The hidden folder in it.
    part: PartFile,
    /// The file or folder in that one. Its name stands for the content.
    top: PathBuf,
    /// Has all bytes that count as stored.
    hasher: blake3::Hasher,
}

impl Incoming {
    /// Opens the place in `dir`. What an earlier attempt left there stays if it had the same `mark`.
    ///
    /// # Errors
    /// `Conflict` if another command uses the place; `Denied` if another user has made it.
    pub(super) fn open(dir: &Path, contents: Contents, mark: &str) -> Result<Self> {
        fs::create_dir_all(dir).map_err(|e| failed(dir, e))?;
        let target = dir.join(OsStr::from_bytes(contents.name.as_bytes()));
        let part = PartFile::open_folder(&target)?;
        let hidden = PartFile::path_for(&target);
        let failure = |e| failed(&hidden, e);
        let top = hidden.join(mark);
        for entry in fs::read_dir(&hidden).map_err(failure)? {
            let path = entry.map_err(failure)?.path();
            if path != top {
                remove(&path)?;
            }
        }
        Ok(Self { contents, dir: dir.to_owned(), part, top, hasher: blake3::Hasher::new() })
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
        if file.path.is_empty() { self.top.clone() } else { self.top.join(&file.path) }
    }

    /// Returns how many whole pieces an earlier attempt has left, and removes the files behind them. They
    /// count once [`Incoming::adopt`] has read them. The last piece never does.
    pub(super) fn survey(&self, pieces: RoomPieces) -> Result<u64> {
        let mut found_bytes = 0;
        for file in self.contents.files.iter().filter(|file| file.size > 0) {
            let length = self.path(file).metadata().map_or(0, |found| found.len());
            found_bytes += if length > file.size { 0 } else { length };
            if length != file.size {
                break;
            }
        }
        let kept = (found_bytes / pieces.plain_bytes()).min(pieces.count().saturating_sub(1));
        if kept == 0 {
            return remove(&self.top).map(|()| 0);
        }
        for (number, file) in self.contents.files.iter().enumerate() {
            if file.size == 0 || self.contents.layout.start(number) >= kept * pieces.plain_bytes() {
                remove(&self.path(file))?;
            }
        }
        Ok(kept)
    }

    /// Counts the next `length` bytes on the disk as stored.
    pub(super) fn adopt(&mut self, length: usize) -> Result<()> {
        let mut bytes = vec![0; length];
        for span in self.contents.layout.spans(self.position(), length) {
            let path = self.path(&self.contents.files[span.file]);
            let read =
                File::open(&path).and_then(|file| file.read_exact_at(&mut bytes[span.bytes], span.offset));
            read.map_err(|e| failed(&path, e))?;
        }
        self.hasher.update(&bytes);
        Ok(())
    }

    /// Forgets all that has arrived.
    pub(super) fn clear(&mut self) -> Result<()> {
        self.hasher.reset();
        remove(&self.top)
    }

    /// Checks that the disk has room for the rest, if it says how much it has.
    ///
    /// # Errors
    /// `NoSpace` if not.
    pub(super) fn check_room(&self) -> Result<()> {
        let Ok(disk) = rustix::fs::fstatvfs(self.part.file()) else { return Ok(()) };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let needed = self.contents.layout.size_bytes() - self.position();
        if disk.f_blocks == 0 || needed <= free {
            return Ok(());
        }
        let dir = self.dir.display();
        let what = format!("the disk of {dir} is full: it has {} of {}", ByteSize(free), ByteSize(needed));
        Err(Error::new(ErrorKind::NoSpace, what))
    }

    /// Stores the bytes at `start`, if they are the next ones.
    pub(super) fn write(&mut self, start: u64, bytes: &[u8]) -> Result<()> {
        if start != self.position() {
            return Ok(());
        }
        for span in self.contents.layout.spans(start, bytes.len()) {
            let entry = &self.contents.files[span.file];
            let path = self.path(entry);
            let file =
                if span.offset == 0 { create(&path, entry) } else { File::options().write(true).open(&path) };
            let file = file.map_err(|e| failed(&path, e))?;
            let end = span.offset + span.bytes.len() as u64;
            file.write_all_at(&bytes[span.bytes], span.offset).map_err(|e| failed(&path, e))?;
            if end / WRITE_BEHIND_BYTES > span.offset / WRITE_BEHIND_BYTES {
                let from = span.offset / WRITE_BEHIND_BYTES * WRITE_BEHIND_BYTES;
                // It is only advice.
                let _ =
                    rustix::fs::fadvise(&file, from, NonZeroU64::new(WRITE_BEHIND_BYTES), Advice::DontNeed);
            }
            if end == entry.size {
                set_time(&file, entry);
            }
        }
        self.hasher.update(bytes);
        Ok(())
    }

    /// Makes the complete content durable, and gives it its name, with a number if that is taken. Returns its
    /// path.
    pub(super) fn publish(&self) -> Result<PathBuf> {
        for entry in self.contents.files.iter().filter(|entry| entry.size == 0) {
            let path = self.path(entry);
            let made = if entry.path.ends_with('/') {
                fs::create_dir_all(&path)
            } else {
                create(&path, entry).map(|file| set_time(&file, entry))
            };
            made.map_err(|e| failed(&path, e))?;
        }
        self.sync()?;
        for number in 1..=NAMES_MAX {
            let name = &self.contents.name;
            let name = if number == 1 { name.clone() } else { name.labelled(&number.to_string())? };
            let name = OsStr::from_bytes(name.as_bytes());
            let path = self.dir.join(name);
            match self.part.publish_entry(self.top.file_name().unwrap_or_default(), name) {
                Ok(()) => return Ok(path),
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(failed(&path, e)),
            }
        }
        Err(Error::exists(format!("{} has too many files of this name", self.dir.display())))
    }

    fn sync(&self) -> Result<()> {
        if self.contents.files.len() > SYNCED_SINGLY_MAX && supports_syncfs(self.part.file()) {
            return rustix::fs::syncfs(self.part.file()).map_err(|e| failed(&self.top, e.into()));
        }
        let paths: Vec<PathBuf> = self.contents.files.iter().map(|file| self.path(file)).collect();
        let all = paths.iter().flat_map(|path| path.ancestors()).filter(|path| path.starts_with(&self.top));
        all.collect::<BTreeSet<&Path>>().into_iter().try_for_each(sync)
    }
}

/// Creates a file and its folders. On a disk that confuses names, such as `A` and `a`, the second one fails.
fn create(path: &Path, entry: &RoomFile) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(if entry.executable { 0o777 } else { 0o666 });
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
        // Some disks take no times.
        let _ = file.set_modified(time);
    }
}

fn sync(path: &Path) -> Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(|e| failed(path, e))
}

/// Removes a file or a folder, if it exists.
fn remove(path: &Path) -> Result<()> {
    let is_folder = path.symlink_metadata().is_ok_and(|found| found.is_dir());
    let removed = if is_folder { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(failed(path, e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;
    use std::path::Component;

    fn contents(name: &str, paths: &[&str]) -> Result<Contents> {
        let files = paths.iter().map(|path| RoomFile { path: (*path).into(), ..RoomFile::default() });
        Contents::new(name, 0, files.collect())
    }

    #[test]
    fn hostile_lists_of_files_are_refused() {
        assert!(contents("trip", &["a", "a.b", "ab/c", "empty/"]).is_ok());
        for name in ["", "..", "../x", "/etc/passwd", "a\0b"] {
            assert!(contents(name, &[]).is_err() && contents("trip", &[name]).is_err(), "{name}");
        }
        for paths in [&["a/../../x"][..], &["a//b"], &["/"], &["a", "a"], &["a", "a/"], &["a/b", "a.b", "a"]]
        {
            assert!(contents("trip", paths).is_err(), "{paths:?}");
        }
        let deep: Vec<String> = (0..101).map(|number| format!("{number}/{}f", "a/".repeat(1999))).collect();
        let deep: Vec<&str> = deep.iter().map(String::as_str).collect();
        assert!(contents("trip", &deep).is_err() && contents("trip", &deep[..100]).is_ok());
        for (path, size_bytes) in [("folder/", 1), ("file", 2)] {
            let files = vec![RoomFile { path: path.into(), size: 1, ..RoomFile::default() }];
            assert!(Contents::new("trip", size_bytes, files).is_err(), "{path}");
        }
    }

    #[test]
    fn no_path_panics_or_leads_out_of_the_folder() {
        fuzz_text(&["a/b.txt", "a/../b/", "./c"], |path| {
            let is_inner = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
            assert!(is_inner || contents("trip", &[path]).is_err());
        });
    }

    #[test]
    fn a_place_is_not_a_link_and_has_one_writer() {
        let [dir, elsewhere] = [(); 2].map(|()| tempfile::tempdir().expect("the folder is created"));
        let open =
            |name| Incoming::open(dir.path(), contents(name, &["a"]).expect("the list is valid"), "mark");
        fs::write(elsewhere.path().join("own"), "x").expect("the file is written");
        for name in [".linked.larder-part", "trip"] {
            std::os::unix::fs::symlink(elsewhere.path(), dir.path().join(name)).expect("the link is made");
        }
        assert!(open("linked").is_err());
        let first = open("trip").expect("the place is free");
        assert_eq!(open("trip").map(drop).map_err(|error| error.kind()), Err(ErrorKind::Conflict));
        assert_eq!(first.publish().expect("the folder is writable"), dir.path().join("trip (2)"));
        assert_eq!(fs::read_dir(elsewhere.path()).expect("the folder is listed").count(), 1);
    }
}
