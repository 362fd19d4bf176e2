//! The files that a sender offers. They are read on demand and hashed along the way. Reading a file
//! that has changed since it was listed always fails.

use super::layout::Layout;
use crate::transfer::listed_path;
use larder_core::{Error, ErrorKind, Name, Result};
use larder_rest_proto::{MAX_ROOM_FILES, RoomFile};
use larder_sync::folder::{OwnFiles, is_sync_state};
use parking_lot::Mutex;
use rustix::fs::OFlags;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The step size for hashing content that no receiver has requested.
const HASH_STEP_BYTES: u64 = 1 << 20;

/// The files and folders to send, as they were when listed.
pub struct OutgoingFiles {
    /// The name of the offer as a whole.
    pub(super) name: String,
    /// The file list of the offer. Empty if the offer is a single file.
    pub(super) files: Vec<RoomFile>,
    /// The file of a single-file offer. Its path is empty.
    pub(super) single_file: Option<RoomFile>,
    /// Folder entries that were skipped, each with the reason.
    pub skipped: Vec<(PathBuf, &'static str)>,
    sources: Vec<Source>,
    layout: Layout,
    /// The hash of the content that was read so far.
    hasher: Mutex<blake3::Hasher>,
}

struct Source {
    path: PathBuf,
    change_token: ChangeToken,
}

/// A change token: metadata that changes whenever the file does.
type ChangeToken = [i64; 6];

fn change_token(file: &Metadata) -> ChangeToken {
    [
        file.ino() as i64,
        file.len() as i64,
        file.mtime(),
        file.mtime_nsec(),
        file.ctime(),
        file.ctime_nsec(),
    ]
}

#[derive(Default)]
struct Listing {
    files: Vec<RoomFile>,
    sources: Vec<Source>,
    skipped: Vec<(PathBuf, &'static str)>,
}

impl OutgoingFiles {
    /// Lists `paths`. Symbolic links are followed if they are given directly, but not inside
    /// folders.
    ///
    /// # Errors
    /// `Invalid` if there is nothing to send, a path is neither a file nor a folder or belongs to
    /// `own_files`, or two paths have the same name; `TooLarge` for more than 100,000 files; disk
    /// errors.
    pub fn list(paths: &[PathBuf], own_files: &OwnFiles) -> Result<Self> {
        let mut listing = Listing::default();
        let mut names: Vec<String> = Vec::new();
        for path in paths {
            let metadata = path.metadata().map_err(|e| path_error(path, e))?;
            own_files.check_outside(path)?;
            let name = file_name(path)?;
            if !metadata.is_file() && !metadata.is_dir() {
                return Err(Error::invalid(format!(
                    "{} is neither a file nor a folder",
                    path.display()
                )));
            }
            if names.contains(&name) {
                let hint = "send the folder that contains them, or send them one at a time";
                return Err(
                    Error::invalid(format!("two of the paths are named {name}")).with_hint(hint)
                );
            }
            // A single path becomes the root of the offer.
            let relative_path = if paths.len() == 1 { "" } else { name.as_str() };
            listing.add(path, relative_path, &metadata, own_files)?;
            names.push(name);
        }

        let Listing {
            mut files,
            sources,
            skipped,
        } = listing;
        let (first, others) = match names.split_first() {
            Some(names) if !files.is_empty() => names,
            _ => {
                return Err(Error::invalid(
                    "there is nothing to send: the folder has no files",
                ));
            }
        };

        let name = match others.len() {
            0 => first.clone(),
            more => Name::truncated(&format!("{first} and {more} more"))?
                .to_string_lossy()
                .into_owned(),
        };
        let layout = Layout::new(files.iter().map(|file| file.size))
            .ok_or_else(|| Error::new(ErrorKind::TooLarge, "the files are too large"))?;
        let single_file = files.pop_if(|file| file.path.is_empty());

        Ok(Self {
            name,
            files,
            single_file,
            skipped,
            sources,
            layout,
            hasher: Mutex::default(),
        })
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.layout.size_bytes()
    }

    /// Returns the absolute path and the size of each file.
    pub(super) fn local_files(&self) -> impl Iterator<Item = (PathBuf, u64)> {
        let files = self.single_file.iter().chain(&self.files);
        let pairs = self.sources.iter().zip(files);
        pairs.map(|(source, file)| (listed_path(&source.path), file.size))
    }

    /// Returns a hash that stays the same as long as the files do.
    pub(super) fn identity(&self) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.name.as_bytes());
        for number in self.sources.iter().flat_map(|source| source.change_token) {
            hasher.update(&number.to_le_bytes());
        }
        hasher.finalize()
    }

    /// Fills `buffer` with the content from `start`.
    ///
    /// # Errors
    /// `Conflict` if a file has changed; disk errors.
    pub(super) fn read(&self, start: u64, buffer: &mut [u8]) -> Result<()> {
        for span in self.layout.spans(start, buffer.len()) {
            let Source {
                path,
                change_token: listed_token,
            } = &self.sources[span.file];
            // Do not block if the file has been replaced by a pipe.
            let file = File::options()
                .read(true)
                .custom_flags(OFlags::NONBLOCK.bits() as i32)
                .open(path)
                .map_err(|e| path_error(path, e))?;

            let read = file.read_exact_at(&mut buffer[span.bytes], span.offset);
            // Check after the read, because a write updates the timestamps before the data.
            let metadata = file.metadata().map_err(|e| path_error(path, e))?;
            if change_token(&metadata) != *listed_token {
                let message = format!("{} changed while it was being sent", path.display());
                return Err(Error::conflict(message)
                    .with_hint("send it again when no application is writing to it"));
            }
            read.map_err(|e| path_error(path, e))?;
        }

        // Hash the bytes that directly follow those hashed so far, if the buffer has any.
        let mut hasher = self.hasher.lock();
        if let Some(already_hashed) = hasher.count().checked_sub(start)
            && already_hashed < buffer.len() as u64
        {
            hasher.update(&buffer[already_hashed as usize..]);
        }
        Ok(())
    }

    /// Returns how much of the content is hashed, in bytes.
    pub(super) fn hashed_bytes(&self) -> u64 {
        self.hasher.lock().count()
    }

    /// Hashes the next stretch of content without sending it, because a receiver already has it
    /// from an earlier attempt.
    ///
    /// # Errors
    /// Same as [`OutgoingFiles::read`].
    pub(super) fn hash_more(&self) -> Result<()> {
        let start = self.hashed_bytes();
        let length = HASH_STEP_BYTES.min(self.size_bytes() - start);
        // Reading advances the hash.
        self.read(start, &mut vec![0; length as usize])
    }

    /// Returns the hash of the content, once all of it was read.
    pub(super) fn hash(&self) -> Option<String> {
        let hasher = self.hasher.lock();
        (hasher.count() == self.size_bytes()).then(|| hasher.finalize().to_string())
    }
}

impl Listing {
    /// Adds a file, or the contents of a folder. `relative_path` is its path within the offer.
    fn add(
        &mut self,
        path: &Path,
        relative_path: &str,
        metadata: &Metadata,
        own_files: &OwnFiles,
    ) -> Result<()> {
        if metadata.is_file() {
            // Check readability now, while the user is still watching.
            rustix::fs::access(path, rustix::fs::Access::READ_OK)
                .map_err(|e| path_error(path, e.into()))?;
            let modified_ms = metadata
                .mtime()
                .saturating_mul(1000)
                .saturating_add(metadata.mtime_nsec() / 1_000_000);
            let file = RoomFile {
                path: relative_path.to_owned(),
                size: metadata.len(),
                modified_ms: Some(modified_ms),
                executable: metadata.mode() & 0o100 != 0,
            };
            let source = Source {
                path: path.to_owned(),
                change_token: change_token(metadata),
            };
            return self.push(file, source);
        }

        let folder = if relative_path.is_empty() {
            String::new()
        } else {
            format!("{relative_path}/")
        };
        let mut entries = std::fs::read_dir(path)
            .and_then(Iterator::collect::<std::io::Result<Vec<_>>>)
            .map_err(|e| path_error(path, e))?;
        entries.sort_by_cached_key(std::fs::DirEntry::file_name);

        let before = self.files.len();
        for entry in entries {
            let metadata = entry.metadata().map_err(|e| path_error(&entry.path(), e))?;
            match entry.file_name().to_str() {
                Some(name) if is_sync_state(name.as_bytes()) => {}
                _ if own_files.contains(&entry.path()) => {
                    self.skipped.push((entry.path(), "used by Larder itself"))
                }
                Some(name) if metadata.is_file() || metadata.is_dir() => self.add(
                    &entry.path(),
                    &format!("{folder}{name}"),
                    &metadata,
                    own_files,
                )?,
                _ => {
                    let reason = "not a regular file or folder, or its name is not UTF-8";
                    self.skipped.push((entry.path(), reason));
                }
            }
        }

        let has_entries = self.files.len() > before;
        let is_root = relative_path.is_empty();
        if has_entries || is_root {
            return Ok(());
        }

        // An empty folder needs an entry of its own, because no file's path mentions it.
        let source = Source {
            path: path.to_owned(),
            change_token: ChangeToken::default(),
        };
        let empty_folder = RoomFile {
            path: folder,
            modified_ms: Some(metadata.mtime().saturating_mul(1000)),
            ..RoomFile::default()
        };
        self.push(empty_folder, source)
    }

    fn push(&mut self, file: RoomFile, source: Source) -> Result<()> {
        if self.files.len() == MAX_ROOM_FILES {
            let message = format!("there are more than {MAX_ROOM_FILES} files");
            return Err(Error::new(ErrorKind::TooLarge, message)
                .with_hint("send them in parts, or as an archive"));
        }
        self.files.push(file);
        self.sources.push(source);
        Ok(())
    }
}

/// Returns the name of a file or folder. For `.` and `..`, which have no name of their own, uses
/// the name in the canonical path.
fn file_name(path: &Path) -> Result<String> {
    let canonical = path.canonicalize().map_err(|e| path_error(path, e))?;
    let name = path
        .file_name()
        .or(canonical.file_name())
        .and_then(OsStr::to_str)
        .map(str::to_owned);
    name.ok_or_else(|| Error::invalid(format!("the name of {} is not valid UTF-8", path.display())))
}

pub(super) fn path_error(path: &Path, error: std::io::Error) -> Error {
    Error::io(path.display().to_string(), error)
}
