//! Larder's own data, settings, tokens and keys, which every walk of local files leaves out.

use super::entry::EntryStat;
use larder_core::{Error, Result};
use larder_policy::folder_sync::{ItemId, TreePath};
use parking_lot::RwLock;
use std::collections::{BTreeSet, HashSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum number of remembered inodes. An inode is added whenever an item is replaced.
const MAX_INODES: usize = 10_000;

/// The files and folders that must never leave this machine.
///
/// An item is recognized by its inode too, so it stays excluded if it is moved, or appears
/// elsewhere through a hard link or a bind mount.
#[derive(Clone, Debug)]
pub struct OwnFiles {
    /// Absolute paths whose folders contain no symlinks.
    paths: BTreeSet<PathBuf>,
    inodes: Arc<RwLock<HashSet<Inode>>>,
}

/// Identifies a file or folder under any name, for as long as its disk stays mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Inode {
    device: [u32; 2],
    number: u64,
    /// Tells reused numbers apart, if the file system records birth times.
    item: ItemId,
}

impl Inode {
    fn new(stat: &EntryStat) -> Self {
        Self {
            device: stat.device,
            number: stat.inode,
            item: stat.change_token.id,
        }
    }
}

impl OwnFiles {
    /// Covers `paths`, which need not exist yet, and the symlinks that lead to them.
    pub fn new(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let mut located = BTreeSet::new();
        for path in paths {
            let Ok(path) = std::path::absolute(path) else {
                continue;
            };
            for link in path.ancestors().filter(|part| part.is_symlink()) {
                located.insert(resolve_parent(link));
            }
            located.insert(resolve(&path));
        }

        let own_files = Self {
            paths: located,
            inodes: Arc::default(),
        };
        own_files.refresh();
        own_files
    }

    /// Returns a list that also covers `paths`.
    #[must_use]
    pub fn with(&self, paths: impl IntoIterator<Item = PathBuf>) -> Self {
        let mut extended = Self::new(paths);
        extended.paths.extend(self.paths.iter().cloned());
        extended.refresh();
        extended
    }

    /// Returns the absolute paths of the items.
    pub fn paths(&self) -> &BTreeSet<PathBuf> {
        &self.paths
    }

    /// Checks the path at which a walk starts.
    ///
    /// # Errors
    /// `Invalid` if `path` leads to one of the items, or into one.
    pub fn check_outside(&self, path: &Path) -> Result<()> {
        match resolve(path).ancestors().find(|part| self.contains(part)) {
            Some(own) => Err(Self::error(own)),
            None => Ok(()),
        }
    }

    /// Returns true if `path` is one of the items. Does not follow a final symlink.
    pub fn contains(&self, path: &Path) -> bool {
        stat(path).is_some_and(|stat| self.contains_inode(&stat))
    }

    pub(super) fn contains_inode(&self, stat: &EntryStat) -> bool {
        self.inodes.read().contains(&Inode::new(stat))
    }

    /// Returns the error that says why `path` is left out.
    pub(super) fn error(path: &Path) -> Error {
        Error::invalid(format!("{} is used by Larder itself", path.display()))
    }

    /// Prepares a walk of `folder`, and returns the paths of the items in it, relative to `folder`.
    pub(super) fn locate_in(&self, folder: &Path) -> Vec<TreePath> {
        self.refresh();
        let folder = resolve(folder);
        let inside = self
            .paths
            .iter()
            .filter_map(|path| path.strip_prefix(&folder).ok());
        inside
            .map(|path| path.as_os_str().as_bytes().to_vec())
            .collect()
    }

    /// Adds the inodes that are at the paths now.
    fn refresh(&self) {
        for stat in self.paths.iter().filter_map(|path| stat(path)) {
            let mut inodes = self.inodes.write();
            if inodes.len() < MAX_INODES {
                inodes.insert(Inode::new(&stat));
            }
        }
    }
}

fn stat(path: &Path) -> Option<EntryStat> {
    EntryStat::read_at(rustix::fs::CWD, path.as_os_str().as_bytes()).ok()
}

/// Resolves the symlinks in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| resolve_parent(path))
}

fn resolve_parent(path: &Path) -> PathBuf {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => resolve(parent).join(name),
        _ => path.to_owned(),
    }
}
