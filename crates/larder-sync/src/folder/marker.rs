//! The marker file, which says which synced folder this is, and how recent its contents are.
//!
//! The first line is a random id. The second line is the *generation*, which advances before the
//! journal records anything about an item. A marker with an older generation than the journal's
//! therefore comes from a backup, whose missing and outdated files are not the user's changes.
//!
//! Up to 6d78432d, the marker was a file with the name of [`MARKER_DIR`], and had no generation. A
//! run moves it, because the folder's disk may be missing when the device is migrated.

use super::root::{LocalRoot, MARKER_DIR, MARKER_FILE, TRASH, hide_from_git};
use larder_core::{Error, Result, Timestamp};
use larder_policy::folder_sync::TreePath;
use larder_policy::folder_sync::path::{join, name, parent};
use larder_store::log::Disk;
use rustix::fs::{Mode, OFlags, openat};
use std::fs::File;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// The file in the pair's data directory with the birth time of the marker file, which changes if
/// the local folder is replaced by a copy.
const BIRTH_FILE: &str = "marker-birth";
/// The folder that becomes [`MARKER_DIR`] once a marker file with that name has moved into it.
const STAGING_DIR: &str = ".larder-sync-upgrade";
/// The number of bytes that are read from a marker file. A valid file has 54.
const MAX_MARKER_BYTES: u64 = 128;

/// The content of a marker file.
pub(super) struct Marker {
    /// The first line, including its newline.
    pub(super) id: String,
    pub(super) generation: u64,
}

impl Marker {
    /// Reads the marker file, or returns `None` if there is none. A marker without a valid
    /// generation counts as the oldest.
    pub(super) fn read(root: &LocalRoot) -> Result<Option<Self>> {
        let file = match open(root, OFlags::RDONLY) {
            Err(e) if matches!(e.kind(), NotFound | NotADirectory) => return Ok(None),
            opened => opened.map_err(io_error)?,
        };
        let mut bytes = Vec::new();
        file.take(MAX_MARKER_BYTES)
            .read_to_end(&mut bytes)
            .map_err(io_error)?;

        let text = String::from_utf8_lossy(&bytes);
        let mut lines = text.split_inclusive('\n');
        let id = lines.next().unwrap_or_default().to_owned();
        let generation = lines.next().and_then(|line| line.trim().parse().ok());
        Ok(Some(Self {
            id,
            generation: generation.unwrap_or_default(),
        }))
    }

    /// Advances the generation, at least to the current time. A plain counter would repeat its
    /// values once the folder and the journal have been restored together.
    pub(super) fn advance(&mut self, now: Timestamp) {
        let now_ns = u64::try_from(now.0).unwrap_or_default();
        self.generation = self.generation.saturating_add(1).max(now_ns);
    }

    /// Durably writes a new marker file. `data_dir` is the pair's data directory.
    pub(super) fn create(&self, root: &LocalRoot, data_dir: &Path) -> Result<()> {
        let dir = root.absolute(MARKER_DIR.as_bytes());
        if dir.symlink_metadata().is_ok_and(|found| !found.is_dir()) {
            std::fs::remove_file(&dir).map_err(io_error)?;
        }
        root.make_folders(MARKER_DIR.as_bytes()).map_err(io_error)?;
        root.sync_names([MARKER_DIR.into()].iter())
            .map_err(io_error)?;

        Disk::new(dir, None).replace(MARKER_FILE, self.text().as_bytes())?;
        record_birth(root, data_dir)
    }

    /// Durably updates the marker file in place, which keeps its birth time. A file that is not
    /// writable, or that a snapshot shares by a hard link, is replaced.
    pub(super) fn update(&self, root: &LocalRoot, data_dir: &Path) -> Result<()> {
        let file = match open(root, OFlags::WRONLY) {
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                return self.create(root, data_dir);
            }
            Err(e) if e.kind() == io::ErrorKind::ReadOnlyFilesystem => {
                return Err(
                    io_error(e).with_hint("upload from a read-only disk with `larder copy`")
                );
            }
            opened => opened.map_err(io_error)?,
        };
        if file.metadata().map_err(io_error)?.nlink() > 1 {
            return self.create(root, data_dir);
        }

        file.write_all_at(self.text().as_bytes(), 0)
            .map_err(io_error)?;
        file.sync_data().map_err(io_error)
    }

    /// The text has a fixed length, so that an update changes a single sector.
    fn text(&self) -> String {
        format!("{}{:020}\n", self.id, self.generation)
    }
}

/// Returns whether the marker file is the file that [`record_birth`] last saw, or `None` if no birth
/// time is recorded.
pub(super) fn is_original(root: &LocalRoot, data_dir: &Path) -> Option<bool> {
    let recorded = std::fs::read_to_string(data_dir.join(BIRTH_FILE)).ok()?;
    Some(recorded == birth(root))
}

/// Moves a marker file into [`MARKER_DIR`], unless it is there. The file keeps its birth time, and
/// can be read after each step.
pub(super) fn move_into_folder(root: &LocalRoot) -> io::Result<()> {
    let path = locate(root);
    if parent(&path) == MARKER_DIR.as_bytes() {
        return Ok(());
    }

    let staging = STAGING_DIR.as_bytes();
    root.make_folders(staging)?;
    let staged = join(staging, MARKER_FILE.as_bytes());
    if path != staged {
        root.entry(&path)?.rename(&root.entry(&staged)?)?;
        root.sync_names([staged, path].iter())?;
    }

    for folder in [staging, TRASH.as_bytes()] {
        // This fails if there is no trash, or if the folder is hidden already.
        let _ = root
            .folder(folder)
            .and_then(|folder| hide_from_git(&folder));
    }
    root.entry(staging)?
        .rename(&root.entry(MARKER_DIR.as_bytes())?)?;
    root.sync_names([MARKER_DIR.into()].iter())
}

/// Returns the path that the marker file has, or should have.
fn locate(root: &LocalRoot) -> TreePath {
    let stat = |path: &[u8]| root.entry(path).and_then(|entry| entry.stat());
    let staged = join(STAGING_DIR.as_bytes(), MARKER_FILE.as_bytes());
    match stat(MARKER_DIR.as_bytes()) {
        Ok(found) if found.kind.is_file() => MARKER_DIR.into(),
        Err(_) if stat(&staged).is_ok() => staged,
        _ => join(MARKER_DIR.as_bytes(), MARKER_FILE.as_bytes()),
    }
}

/// Records the birth time of the marker file in the pair's data directory.
pub(super) fn record_birth(root: &LocalRoot, data_dir: &Path) -> Result<()> {
    Disk::new(data_dir.to_owned(), None).replace(BIRTH_FILE, birth(root).as_bytes())
}

/// Returns the birth time of the marker file as text, which is empty if the file is missing.
fn birth(root: &LocalRoot) -> String {
    match root.entry(&locate(root)).and_then(|entry| entry.stat()) {
        Ok(stat) => stat.change_token.id.generation.to_string(),
        Err(_) => String::new(),
    }
}

fn open(root: &LocalRoot, access: OFlags) -> io::Result<File> {
    let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let path = locate(root);
    let dir = root.folder(parent(&path))?;
    Ok(openat(dir, name(&path), flags, Mode::empty())?.into())
}

fn io_error(e: io::Error) -> Error {
    LocalRoot::io_error(MARKER_DIR.as_bytes(), e)
}
