//! Reads the committed tree: nodes, paths and listings. It shows no drafts, and nothing that the rules of a
//! device hide.

use crate::Placements;
use crate::reach::has_path;
use larder_core::{DrivePath, Error, ErrorKind, Location, Name, Node, NodeId, Result, name, stop};
use larder_store::catalog::{PAGE, paged};
use larder_store::{Catalog, DirEntry};
use std::collections::HashSet;
use std::sync::Arc;

/// Maximum number of attempts at a change if other commits interfere.
const ATTEMPTS_MAX: usize = 100;
/// The most entries among which a name of a file is searched. That takes about a second.
const SEARCHED_MAX: usize = 100_000;

/// Optimistic concurrency: runs `attempt`, which reads the drive and then changes it, and repeats it while
/// `is_concurrent_change` returns true for its error. Gives up after 100 attempts.
pub fn retry_on_conflict<T, E>(
    is_concurrent_change: impl Fn(&E) -> bool,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt() {
            Err(error) if is_concurrent_change(&error) => {}
            done => return done,
        }
    }
    attempt()
}

/// Returns true if a concurrent change caused the error, rather than a lock or an open file, so that another
/// attempt may succeed.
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
    /// Creates the tree of a catalog, which `placements` filter already.
    pub(super) fn new(catalog: Arc<dyn Catalog>, placements: Option<Arc<Placements>>) -> Self {
        Self { catalog, placements }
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
    /// `NotFound`, also for a draft.
    pub fn node(&self, id: NodeId) -> Result<Node> {
        published(self.catalog.node(id)?)
    }

    /// Returns the node that `name` in `parent` leads to.
    ///
    /// # Errors
    /// `NotFound`, also for a draft; `NotADirectory`.
    pub fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        published(self.catalog.lookup(parent, name)?)
    }

    /// Returns the node at `path`. Does not follow symlinks.
    ///
    /// # Errors
    /// `NotFound` or `NotADirectory`. The message contains the path.
    pub fn resolve(&self, path: &DrivePath) -> Result<Node> {
        let Some((last, folders)) = path.names().split_last() else { return self.node(NodeId::ROOT) };
        let mut parent = NodeId::ROOT;
        for name in folders {
            let node = self.lookup(parent, name).map_err(|e| in_path(path, e))?;
            if !node.is_folder() {
                return Err(Error::new(ErrorKind::NotADirectory, format!("{path}: {name} is not a folder")));
            }
            parent = node.id;
        }
        self.lookup(parent, last).map_err(|e| in_path(path, e))
    }

    /// Returns a path of the node. A file with several names has several paths.
    ///
    /// # Errors
    /// `NotFound` if the node or a folder above it is deleted, or if the device's rules hide it;
    /// `Unavailable` if the work of this thread was cancelled.
    pub fn path_of(&self, id: NodeId) -> Result<DrivePath> {
        let mut names = Vec::new();
        let mut at = id;
        while at != NodeId::ROOT {
            let node = self.catalog.node(at)?;
            let (parent, name) = match node.name {
                Some(name) if self.catalog.lookup(node.parent, &name).is_ok_and(|n| n.id == at) => {
                    (node.parent, name)
                }
                _ if self.is_hidden(&node) => {
                    return Err(Error::not_found(format!("node {id} is hidden on this device")));
                }
                // The name that the node got last is gone, but it has another one.
                _ if node.nlink > 0 && !node.is_folder() => self.other_name(&node)?,
                _ => return Err(Error::not_found(format!("node {id} is deleted"))),
            };
            names.push(name);
            if names.len() > name::DEPTH_MAX {
                return Err(Error::corrupt(format!("node {id} is in a cycle of folders")));
            }
            at = parent;
        }
        names.reverse();
        Ok(names.into())
    }

    /// Returns true if the device's rules hide the path of the node.
    pub(crate) fn is_hidden(&self, node: &Node) -> bool {
        let decision = self.placements().map(|placements| placements.decide(&*self.catalog, node));
        decision.is_some_and(|decision| decision.is_ok_and(|decision| !decision.is_shown()))
    }

    /// Returns a name of a file that has lost the newest of several.
    fn other_name(&self, file: &Node) -> Result<Location> {
        let names = self.catalog.names(file.id)?;
        let are_all = names.len() as u64 >= u64::from(file.nlink);
        let mut lost = HashSet::new();
        for (folder, name) in names {
            stop::check()?;
            // A file also keeps its names in deleted folders.
            if has_path(&*self.catalog, folder, &mut lost)?
                && self.catalog.lookup(folder, &name).is_ok_and(|found| found.id == file.id)
            {
                return Ok((folder, name));
            }
        }
        // A device may know only the newest name of a file.
        if are_all { Err(without_name(file.id)) } else { self.search(file.id) }
    }

    /// Finds a name of a file by searching the drive, up to [`SEARCHED_MAX`] entries.
    fn search(&self, id: NodeId) -> Result<Location> {
        let mut folders = vec![NodeId::ROOT];
        let mut left = SEARCHED_MAX;
        while left > 0
            && let Some(folder) = folders.pop()
        {
            for entry in self.entries(folder).take(left) {
                let entry = entry?;
                if entry.node.id == id {
                    return Ok((folder, entry.name));
                }
                left -= 1;
                folders.extend(entry.node.is_folder().then_some(entry.node.id));
            }
        }
        Err(without_name(id))
    }

    /// Returns up to `limit` entries of a folder after the name `after`, in byte order of their names,
    /// without drafts. A page may be shorter than `limit`; only an empty one means the end.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`.
    pub fn list(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        let mut after = after.cloned();
        loop {
            stop::check()?;
            let page = self.catalog.list(folder, after.as_ref(), limit)?;
            let Some(last) = page.last() else { return Ok(page) };
            after = Some(last.name.clone());
            let shown: Vec<DirEntry> = page.into_iter().filter(|entry| !entry.node.draft).collect();
            if !shown.is_empty() {
                return Ok(shown);
            }
        }
    }

    /// Returns the size of all files in and below a folder, in bytes, or `None` if there are more than `most`
    /// entries. A file counts once for each of its names.
    pub fn total_bytes(&self, folder: NodeId, most: usize) -> Result<Option<u64>> {
        let mut folders = vec![folder];
        let mut left = most;
        let mut bytes = 0u64;
        while let Some(folder) = folders.pop() {
            for entry in self.entries(folder) {
                let node = entry?.node;
                if left == 0 {
                    return Ok(None);
                }
                left -= 1;
                bytes = bytes.saturating_add(node.size_bytes());
                folders.extend(node.is_folder().then_some(node.id));
            }
        }
        Ok(Some(bytes))
    }

    /// Iterates over all entries of a folder, like [`Tree::list`].
    pub(crate) fn entries(&self, folder: NodeId) -> impl Iterator<Item = Result<DirEntry>> {
        paged(move |last: Option<&DirEntry>| self.list(folder, last.map(|last| &last.name), PAGE))
    }
}

fn without_name(file: NodeId) -> Error {
    Error::not_found(format!("node {file} has no name"))
}

fn published(node: Node) -> Result<Node> {
    if node.draft { Err(Error::not_found(format!("node {} does not exist", node.id))) } else { Ok(node) }
}

fn in_path(path: &DrivePath, error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::not_found(format!("{path} does not exist")),
        ErrorKind::NotADirectory => Error::new(error.kind(), format!("{path}: a parent is not a folder")),
        _ => error,
    }
}
