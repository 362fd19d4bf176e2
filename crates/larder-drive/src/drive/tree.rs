//! Reads the committed tree: nodes, paths and listings. It shows no drafts, and nothing that the
//! rules of a device hide.

use crate::Placements;
use crate::reachability::is_reachable;
use larder_core::{DrivePath, Error, ErrorKind, Location, Name, Node, NodeId, Result, name, stop};
use larder_store::catalog::{PAGE_SIZE, paginate};
use larder_store::{Catalog, DirEntry};
use std::collections::HashSet;
use std::sync::Arc;

/// Maximum number of attempts at a change if other commits interfere.
const MAX_ATTEMPTS: usize = 100;
/// Maximum number of entries to scan when searching for a file's name (about a second).
const MAX_SEARCHED_ENTRIES: usize = 100_000;

/// Optimistic concurrency: runs `attempt`, which reads the drive and then changes it, and repeats
/// it while `is_concurrent_change` returns true for its error. Gives up after 100 attempts.
pub fn retry_on_conflict<T, E>(
    is_concurrent_change: impl Fn(&E) -> bool,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    for _ in 1..MAX_ATTEMPTS {
        match attempt() {
            Err(error) if is_concurrent_change(&error) => {}
            result => return result,
        }
    }
    attempt()
}

/// Returns true if a concurrent change caused the error, rather than a lock or an open file, so
/// that another attempt may succeed.
pub(crate) fn is_concurrent_change(error: &Error) -> bool {
    error.kind() == ErrorKind::Conflict
}

/// The committed files and folders of a drive.
#[derive(Clone)]
pub struct Tree {
    catalog: Arc<dyn Catalog>,
    /// The rules that decide which nodes are shown; `None` if all are.
    placements: Option<Arc<Placements>>,
}

impl Tree {
    /// Wraps a catalog that is already filtered by `placements`.
    pub(super) fn new(catalog: Arc<dyn Catalog>, placements: Option<Arc<Placements>>) -> Self {
        Self {
            catalog,
            placements,
        }
    }

    pub(crate) fn catalog(&self) -> &Arc<dyn Catalog> {
        &self.catalog
    }

    pub(super) fn placements(&self) -> Option<&Arc<Placements>> {
        self.placements.as_ref()
    }

    /// Returns the committed node.
    ///
    /// # Errors
    /// `NotFound` if the node does not exist or is a draft.
    pub fn node(&self, id: NodeId) -> Result<Node> {
        require_published(self.catalog.node(id)?)
    }

    /// Returns the node that `name` in `parent` refers to.
    ///
    /// # Errors
    /// `NotFound` if the name does not exist or refers to a draft; `NotADirectory`.
    pub fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        require_published(self.catalog.lookup(parent, name)?)
    }

    /// Returns the node at `path`. Does not follow symlinks.
    ///
    /// # Errors
    /// `NotFound` or `NotADirectory`. The message contains the path.
    pub fn resolve(&self, path: &DrivePath) -> Result<Node> {
        self.resolve_below(NodeId::ROOT, path)
    }

    /// Like [`Tree::resolve`], but for a path relative to `root`. The result is never outside
    /// `root`.
    ///
    /// # Errors
    /// Same as [`Tree::resolve`].
    pub fn resolve_below(&self, root: NodeId, path: &DrivePath) -> Result<Node> {
        let Some((last, folders)) = path.names().split_last() else {
            return self.node(root);
        };
        let mut parent = root;
        for name in folders {
            let node = self.lookup(parent, name).map_err(|e| with_path(path, e))?;
            if !node.is_folder() {
                return Err(Error::new(
                    ErrorKind::NotADirectory,
                    format!("{path}: {name} is not a folder"),
                ));
            }
            parent = node.id;
        }
        self.lookup(parent, last).map_err(|e| with_path(path, e))
    }

    /// Returns a path of the node. A file with several hard links has several paths.
    ///
    /// # Errors
    /// `NotFound` if the node or an ancestor is deleted, or if the device's rules hide it;
    /// `Unavailable` if this thread's work was canceled.
    pub fn path_of(&self, id: NodeId) -> Result<DrivePath> {
        let mut names = Vec::new();
        let mut current = id;
        while current != NodeId::ROOT {
            let node = self.catalog.node(current)?;
            let is_still_linked = node.name.as_ref().is_some_and(|name| {
                let found = self.catalog.lookup(node.parent, name);
                found.is_ok_and(|found| found.id == current)
            });
            let (parent, name) = match node.name {
                Some(name) if is_still_linked => (node.parent, name),
                _ if self.is_hidden(&node) => {
                    return Err(Error::not_found(format!(
                        "node {id} is hidden on this device"
                    )));
                }
                // The node's most recent name was removed, but another hard link exists.
                _ if node.nlink > 0 && !node.is_folder() => self.find_other_link(&node)?,
                _ => return Err(Error::not_found(format!("node {id} is deleted"))),
            };

            names.push(name);
            if names.len() > name::MAX_PATH_DEPTH {
                return Err(Error::corrupt(format!(
                    "node {id} is in a cycle of folders"
                )));
            }
            current = parent;
        }

        names.reverse();
        Ok(names.into())
    }

    /// Returns true if the device's rules hide the path of the node.
    pub(crate) fn is_hidden(&self, node: &Node) -> bool {
        let Some(placements) = self.placements() else {
            return false;
        };
        placements
            .decide(&*self.catalog, node)
            .is_ok_and(|decision| !decision.is_shown())
    }

    /// Finds another hard link to a file whose most recent name was removed.
    fn find_other_link(&self, file: &Node) -> Result<Location> {
        let names = self.catalog.names(file.id)?;
        let knows_all_names = names.len() as u64 >= u64::from(file.nlink);
        let mut unreachable = HashSet::new();
        for (folder, name) in names {
            stop::check()?;
            // A file also keeps its names in deleted folders, so check that the folder is still
            // reachable.
            if is_reachable(&*self.catalog, folder, &mut unreachable)?
                && self
                    .catalog
                    .lookup(folder, &name)
                    .is_ok_and(|found| found.id == file.id)
            {
                return Ok((folder, name));
            }
        }
        // A device may know only the newest name of a file. In that case, search the tree for
        // another.
        if knows_all_names {
            Err(no_name_error(file.id))
        } else {
            self.search_for_name(file.id)
        }
    }

    /// Finds a name of a file by searching the drive, up to [`MAX_SEARCHED_ENTRIES`] entries.
    fn search_for_name(&self, id: NodeId) -> Result<Location> {
        let mut folders = vec![NodeId::ROOT];
        let mut remaining = MAX_SEARCHED_ENTRIES;
        while remaining > 0
            && let Some(folder) = folders.pop()
        {
            for entry in self.entries(folder).take(remaining) {
                let entry = entry?;
                if entry.node.id == id {
                    return Ok((folder, entry.name));
                }
                remaining -= 1;
                if entry.node.is_folder() {
                    folders.push(entry.node.id);
                }
            }
        }
        Err(no_name_error(id))
    }

    /// Returns up to `limit` entries of a folder that follow the name `after`, in byte order of
    /// their names and without drafts. A page may be shorter than `limit`. Only an empty page marks
    /// the end of the folder.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`.
    pub fn list(
        &self,
        folder: NodeId,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<Vec<DirEntry>> {
        let mut after = after.cloned();
        loop {
            stop::check()?;
            let mut page = self.catalog.list(folder, after.as_ref(), limit)?;
            let Some(last) = page.last() else {
                return Ok(page);
            };
            after = Some(last.name.clone());
            page.retain(|entry| !entry.node.draft);
            if !page.is_empty() {
                return Ok(page);
            }
        }
    }

    /// Returns the recursive size of a folder in bytes, or `None` if it contains more than
    /// `max_entries` entries. A file is counted once per hard link.
    pub fn total_bytes(&self, folder: NodeId, max_entries: usize) -> Result<Option<u64>> {
        let mut folders = vec![folder];
        let mut remaining = max_entries;
        let mut bytes = 0u64;
        while let Some(folder) = folders.pop() {
            for entry in self.entries(folder) {
                let node = entry?.node;
                if remaining == 0 {
                    return Ok(None);
                }
                remaining -= 1;
                bytes = bytes.saturating_add(node.size_bytes());
                if node.is_folder() {
                    folders.push(node.id);
                }
            }
        }
        Ok(Some(bytes))
    }

    /// Iterates over all entries of a folder, like [`Tree::list`].
    pub(crate) fn entries(&self, folder: NodeId) -> impl Iterator<Item = Result<DirEntry>> {
        paginate(move |last: Option<&DirEntry>| {
            self.list(folder, last.map(|last| &last.name), PAGE_SIZE)
        })
    }
}

fn no_name_error(file: NodeId) -> Error {
    Error::not_found(format!("node {file} has no name"))
}

fn require_published(node: Node) -> Result<Node> {
    if node.draft {
        Err(Error::not_found(format!("node {} does not exist", node.id)))
    } else {
        Ok(node)
    }
}

fn with_path(path: &DrivePath, error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::not_found(format!("{path} does not exist")),
        ErrorKind::NotADirectory => {
            Error::new(error.kind(), format!("{path}: a parent is not a folder"))
        }
        _ => error,
    }
}
