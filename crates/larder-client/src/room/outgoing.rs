//! The files that a sender offers. They are read when a receiver asks for them, and hashed on the way. A file
//! that has changed since it was listed is never read as if it had not.

use super::layout::Layout;
use larder_core::{Error, ErrorKind, Name, Result};
use larder_messages::{ROOM_FILES_MAX, RoomFile};
use parking_lot::Mutex;
use rustix::fs::OFlags;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The bytes that are hashed in one step, if no receiver asks for them.
const HASH_STEP_BYTES: u64 = 1 << 20;

/// A file, a folder, or several of them, as they were when they were listed.
pub struct SentFiles {
    /// The name of the whole.
    pub(super) name: String,
    /// Empty for a single file.
    pub(super) files: Vec<RoomFile>,
    /// What was found in folders, and is neither a file nor a folder, or has a name that is not UTF-8.
    pub left_out: Vec<PathBuf>,
    sources: Vec<Source>,
    layout: Layout,
    /// The hash of the content that was read so far.
    hasher: Mutex<blake3::Hasher>,
}

struct Source {
    path: PathBuf,
    stamp: Stamp,
}

/// What each change of a file changes.
type Stamp = [i64; 6];

fn stamp(file: &Metadata) -> Stamp {
    [file.ino() as i64, file.len() as i64, file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()]
}

#[derive(Default)]
struct Listing {
    files: Vec<RoomFile>,
    sources: Vec<Source>,
    left_out: Vec<PathBuf>,
}

impl SentFiles {
    /// Lists `paths`. It follows symbolic links among them, but not those in folders.
    ///
    /// # Errors
    /// `Invalid` if there is nothing to send, for what is neither a file nor a folder, and for equal names;
    /// `TooLarge` for more than 100,000 files; errors of the disk.
    pub fn list(paths: &[PathBuf]) -> Result<Self> {
        let mut listing = Listing::default();
        let mut names: Vec<String> = Vec::new();
        for path in paths {
            let found = path.metadata().map_err(|e| failed(path, e))?;
            let name = name_of(path)?;
            if !found.is_file() && !found.is_dir() {
                return Err(Error::invalid(format!("{} is neither a file nor a folder", path.display())));
            }
            if names.contains(&name) {
                let advice = "send the folder that has them, or one after the other";
                return Err(Error::invalid(format!("two of the paths are named {name}")).advise(advice));
            }
            listing.add(path, if paths.len() == 1 { "" } else { &name }, &found)?;
            names.push(name);
        }
        let Listing { mut files, sources, left_out } = listing;
        let Some((first, others)) = names.split_first().filter(|_| !files.is_empty()) else {
            return Err(Error::invalid("there is nothing to send: the folder has no files"));
        };
        let name = match others.len() {
            0 => first.clone(),
            more => Name::shortened(&format!("{first} and {more} more"))?.to_string_lossy().into_owned(),
        };
        let layout = Layout::new(files.iter().map(|file| file.size));
        let layout = layout.ok_or_else(|| Error::new(ErrorKind::TooLarge, "the files are too large"))?;
        files.retain(|file| !file.path.is_empty());
        Ok(Self { name, files, left_out, sources, layout, hasher: Mutex::default() })
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.layout.size_bytes()
    }

    /// Returns a hash that stays the same as long as the files do.
    pub(super) fn identity(&self) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.name.as_bytes());
        for number in self.sources.iter().flat_map(|source| source.stamp) {
            hasher.update(&number.to_le_bytes());
        }
        hasher.finalize()
    }

    /// Fills `into` with the content from `start`.
    ///
    /// # Errors
    /// `Conflict` if a file has changed; errors of the disk.
    pub(super) fn read(&self, start: u64, into: &mut [u8]) -> Result<()> {
        for span in self.layout.spans(start, into.len()) {
            let Source { path, stamp: listed } = &self.sources[span.file];
            // A pipe in its place must not block.
            let file = File::options().read(true).custom_flags(OFlags::NONBLOCK.bits() as i32).open(path);
            let file = file.map_err(|e| failed(path, e))?;
            let read = file.read_exact_at(&mut into[span.bytes], span.offset);
            // A write changes the times before the bytes, so this comes after the read.
            if stamp(&file.metadata().map_err(|e| failed(path, e))?) != *listed {
                let what = format!("{} has changed while it was sent", path.display());
                return Err(Error::conflict(what).advise("send it again when no program writes to it"));
            }
            read.map_err(|e| failed(path, e))?;
        }
        let mut hasher = self.hasher.lock();
        let known = hasher.count().checked_sub(start).and_then(|known| usize::try_from(known).ok());
        hasher.update(known.and_then(|known| into.get(known..)).unwrap_or_default());
        Ok(())
    }

    /// Returns how much of the content is hashed, in bytes.
    pub(super) fn hashed_bytes(&self) -> u64 {
        self.hasher.lock().count()
    }

    /// Hashes the next part of the content, which a receiver has from an earlier attempt.
    ///
    /// # Errors
    /// Same as [`SentFiles::read`].
    pub(super) fn hash_more(&self) -> Result<()> {
        let start = self.hashed_bytes();
        self.read(start, &mut vec![0; HASH_STEP_BYTES.min(self.size_bytes() - start) as usize])
    }

    /// Returns the hash of the content, once all of it was read.
    pub(super) fn hash(&self) -> Option<String> {
        let hasher = self.hasher.lock();
        (hasher.count() == self.size_bytes()).then(|| hasher.finalize().to_string())
    }
}

impl Listing {
    /// Adds a file, or what a folder contains. `inner` is its path in the whole.
    fn add(&mut self, path: &Path, inner: &str, found: &Metadata) -> Result<()> {
        if found.is_file() {
            // Now the user is still there.
            rustix::fs::access(path, rustix::fs::Access::READ_OK).map_err(|e| failed(path, e.into()))?;
            let modified_ms =
                found.mtime().saturating_mul(1000).saturating_add(found.mtime_nsec() / 1_000_000);
            let file = RoomFile {
                path: inner.to_owned(),
                size: found.len(),
                modified_ms: Some(modified_ms),
                executable: found.mode() & 0o100 != 0,
            };
            return self.push(file, Source { path: path.to_owned(), stamp: stamp(found) });
        }
        let folder = if inner.is_empty() { String::new() } else { format!("{inner}/") };
        let entries = std::fs::read_dir(path).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
        let mut entries = entries.map_err(|e| failed(path, e))?;
        entries.sort_by_cached_key(std::fs::DirEntry::file_name);
        let before = self.files.len();
        for entry in entries {
            let found = entry.metadata().map_err(|e| failed(&entry.path(), e))?;
            match entry.file_name().to_str().filter(|_| found.is_file() || found.is_dir()) {
                Some(name) => self.add(&entry.path(), &format!("{folder}{name}"), &found)?,
                None => self.left_out.push(entry.path()),
            }
        }
        if self.files.len() > before || folder.is_empty() {
            return Ok(());
        }
        let source = Source { path: path.to_owned(), stamp: Stamp::default() };
        let modified_ms = Some(found.mtime().saturating_mul(1000));
        self.push(RoomFile { path: folder, modified_ms, ..RoomFile::default() }, source)
    }

    fn push(&mut self, file: RoomFile, source: Source) -> Result<()> {
        if self.files.len() == ROOM_FILES_MAX {
            let what = format!("there are more than {ROOM_FILES_MAX} files");
            return Err(Error::new(ErrorKind::TooLarge, what).advise("send them in parts, or as an archive"));
        }
        self.files.push(file);
        self.sources.push(source);
        Ok(())
    }
}

/// Returns the name of a file or folder. `.` and `..` have none of their own.
fn name_of(path: &Path) -> Result<String> {
    let whole = path.canonicalize().map_err(|e| failed(path, e))?;
    let name = path.file_name().or(whole.file_name()).and_then(OsStr::to_str).map(str::to_owned);
    name.ok_or_else(|| Error::invalid(format!("{} has no name in UTF-8", path.display())))
}

pub(super) fn failed(path: &Path, error: std::io::Error) -> Error {
    Error::io(path.display().to_string(), error)
}
