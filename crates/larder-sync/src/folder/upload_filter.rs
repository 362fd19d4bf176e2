//! Applies the ignore files to the sources of an [`Upload`](super::Upload). All of a user's
//! uploads share one memory, so that patterns outlive their file, and follow a renamed folder.
//!
//! Paths are absolute, and the root is the root directory.

use super::ignore_files::{IGNORE_FILE, IgnoreFiles, is_ignore_file};
use super::root::{LocalRoot, is_sync_state};
use larder_core::{Error, Result};
use larder_policy::folder_sync::path::{ancestors, name};
use larder_policy::folder_sync::{ItemId, TreePath};
use larder_store::log::Disk;
use rustix::fs::FileType;
use std::collections::HashSet;
use std::fs::File;
use std::path::Path;

/// The file in the state directory that remembers the ignore files.
const COPY_MEMORY_FILE: &str = "copy-ignore-files.json";
/// The file that is locked while [`COPY_MEMORY_FILE`] is replaced.
const COPY_LOCK_FILE: &str = "copy.lock";

/// Decides which local items an upload leaves out.
pub(super) struct UploadFilter<'a> {
    root: &'a LocalRoot,
    state_dir: &'a Path,
    /// `None` if the user wants the ignored items too.
    ignore_files: Option<IgnoreFiles>,
    /// The folders whose ignore files have been read.
    entered: HashSet<TreePath>,
}

impl<'a> UploadFilter<'a> {
    pub(super) fn open(
        root: &'a LocalRoot,
        state_dir: &'a Path,
        obeys_ignore_files: bool,
    ) -> Result<Self> {
        let mut ignore_files = None;
        if obeys_ignore_files {
            ignore_files = Some(IgnoreFiles::open(state_dir.join(COPY_MEMORY_FILE))?);
        }
        Ok(Self {
            root,
            state_dir,
            ignore_files,
            entered: HashSet::new(),
        })
    }

    /// Remembers the ignore files that have been read. Returns a warning for each that is missing,
    /// and for each renamed folder that their patterns have followed.
    pub(super) fn finish(self) -> Result<Vec<String>> {
        let Some(files) = self.ignore_files.filter(|files| !files.is_empty()) else {
            return Ok(Vec::new());
        };

        let save = || {
            Disk::new(self.state_dir.to_owned(), None).create_root()?;
            let path = self.state_dir.join(COPY_LOCK_FILE);
            let io_error = |e| Error::io(path.display().to_string(), e);
            let lock = File::create(&path).map_err(io_error)?;
            lock.lock().map_err(io_error)?;
            files.save_shared(self.root)
        };
        match save() {
            // The user may be moving files away to make room.
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "cannot remember the ignore files");
            }
            saved => saved?,
        }
        Ok(files.warnings_within(self.root, |folder| self.entered.contains(folder)))
    }

    /// Checks a source that the user has named, which a shell's wildcard may have done for them.
    ///
    /// # Errors
    /// `Invalid` if the source or a folder above it is excluded. Errors from [`Self::enter`].
    pub(super) fn check_source(&mut self, path: &[u8]) -> Result<()> {
        check_name(name(path))?;
        if self.ignore_files.is_none() {
            return Ok(());
        }

        let path = in_root(path);
        let mut folders: Vec<&[u8]> = ancestors(path).chain([&b""[..]]).collect();
        while let Some(folder) = folders.pop() {
            if !self.entered.contains(folder) {
                // A folder that cannot be listed may still have a readable ignore file.
                let listed = self.root.names(folder);
                let names = listed.map_or_else(|_| vec![IGNORE_FILE.into()], |(_, names)| names);
                let id = self.root.folder_id(folder).unwrap_or_default();
                self.enter(folder, id, &names)?;
            }
            if self.excludes(folders.last().copied().unwrap_or(path)) {
                let message =
                    format!("a {IGNORE_FILE} file excludes it; add --no-ignore to copy it");
                return Err(Error::invalid(message));
            }
        }
        Ok(())
    }

    /// Reads the ignore file of the folder with `id`, if its `names` include one.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge` if the file cannot work.
    pub(super) fn enter(&mut self, folder: &[u8], id: ItemId, names: &[Vec<u8>]) -> Result<()> {
        let Some(files) = &self.ignore_files else {
            return Ok(());
        };
        let folder = in_root(folder);
        files.check_last_path(self.root, folder, id);
        files.enter(self.root, folder, id, names)?;
        self.entered.insert(folder.to_vec());
        Ok(())
    }

    /// Returns true if the entry at `path`, whose folder has been entered, is excluded.
    pub(super) fn excludes(&self, path: &[u8]) -> bool {
        let Some(files) = &self.ignore_files else {
            return false;
        };
        let [as_file, as_folder] = [false, true].map(|kind| files.excludes(in_root(path), kind));
        if as_file == as_folder {
            return as_file;
        }

        match self.root.entry(path).and_then(|entry| entry.stat()) {
            Ok(stat) if stat.kind == FileType::Directory => as_folder,
            Ok(_) => as_file,
            Err(_) => true,
        }
    }
}

/// Checks that an item with this name may be uploaded at all.
///
/// # Errors
/// `Invalid` for an ignore file, and for the marker and the trash of a synced folder.
pub(super) fn check_name(name: &[u8]) -> Result<()> {
    if is_ignore_file(name) {
        return Err(Error::invalid("ignore files never leave their machine"));
    }
    if is_sync_state(name) {
        return Err(Error::invalid("it is used by Larder itself"));
    }
    Ok(())
}

fn in_root(path: &[u8]) -> &[u8] {
    path.strip_prefix(b"/").unwrap_or(path)
}
