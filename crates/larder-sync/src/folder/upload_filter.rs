//! Applies the ignore files to the sources of an [`Upload`](super::Upload). An upload has no state,
//! so only the files that exist now apply.
//!
//! Paths are absolute, and the root is the root directory.

use super::ignore_files::{IGNORE_FILE, IgnoreFiles, is_ignore_file};
use super::root::LocalRoot;
use larder_core::{Error, Result};
use larder_policy::folder_sync::path::{ancestors, name};
use larder_policy::folder_sync::{ItemId, TreePath};
use rustix::fs::FileType;
use std::collections::HashSet;

/// Decides which local items an upload leaves out.
pub(super) struct UploadFilter<'a> {
    root: &'a LocalRoot,
    /// `None` if the user wants the ignored items too.
    ignore_files: Option<IgnoreFiles>,
    /// The folders above the sources whose ignore files have been read.
    entered: HashSet<TreePath>,
}

impl<'a> UploadFilter<'a> {
    pub(super) fn new(root: &'a LocalRoot, obeys_ignore_files: bool) -> Self {
        Self {
            root,
            ignore_files: obeys_ignore_files.then(IgnoreFiles::default),
            entered: HashSet::new(),
        }
    }

    /// Checks a source that the user has named, which a shell's wildcard may have done for them.
    ///
    /// # Errors
    /// `Invalid` if the source or a folder above it is excluded. Errors from [`Self::enter`].
    pub(super) fn check_source(&mut self, path: &[u8]) -> Result<()> {
        if is_ignore_file(name(path)) {
            return Err(ignore_file_error());
        }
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
                self.enter(folder, &names)?;
                self.entered.insert(folder.to_vec());
            }
            if self.excludes(folders.last().copied().unwrap_or(path)) {
                let message =
                    format!("a {IGNORE_FILE} file excludes it; add --no-ignore to copy it");
                return Err(Error::invalid(message));
            }
        }
        Ok(())
    }

    /// Reads the ignore file of a folder, if its `names` include one.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge` if the file cannot work.
    pub(super) fn enter(&self, folder: &[u8], names: &[Vec<u8>]) -> Result<()> {
        match &self.ignore_files {
            Some(files) => files.enter(self.root, in_root(folder), ItemId::default(), names),
            None => Ok(()),
        }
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

/// Returns the reason why an ignore file is not uploaded.
pub(super) fn ignore_file_error() -> Error {
    Error::invalid("ignore files never leave their machine")
}

fn in_root(path: &[u8]) -> &[u8] {
    path.strip_prefix(b"/").unwrap_or(path)
}
