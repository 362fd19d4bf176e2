//! The committed tree: paths, listings, and changes of names.

use crate::reach::has_path;
use crate::{Actor, Drive, WriteTarget, acl};
use larder_core::{
    DrivePath, Error, ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, existing, name,
    stop,
};
use larder_store::catalog::{NewNode, PAGE, Replace, Unlink, paged};
use larder_store::{DirEntry, Durability, Expect, Op};
use std::collections::HashSet;

/// Maximum number of attempts at a change if other commits interfere.
const ATTEMPTS_MAX: usize = 100;
/// The most entries among which a name of a file is searched. That takes about a second.
const SEARCHED_MAX: usize = 100_000;

/// Where a copied or renamed node goes, and the conditions for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// Its new folder and name.
    pub to: Location,
    /// What it may replace there.
    pub replace: Replace,
    /// Further preconditions of the commit.
    pub expect: Vec<Expect>,
}

/// Replaces nothing, and has no further preconditions.
impl From<Location> for Destination {
    fn from(to: Location) -> Self {
        Self { to, replace: Replace::Nothing, expect: Vec::new() }
    }
}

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

impl Drive {
    /// Returns the committed node.
    ///
    /// # Errors
    /// `NotFound`, also for a draft.
    pub fn node(&self, id: NodeId) -> Result<Node> {
        published(self.catalog().node(id)?)
    }

    /// Returns the node that `name` in `parent` leads to.
    ///
    /// # Errors
    /// `NotFound`, also for a draft; `NotADirectory`.
    pub fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        published(self.catalog().lookup(parent, name)?)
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
            let node = self.catalog().node(at)?;
            let (parent, name) = match node.name {
                Some(name) if self.catalog().lookup(node.parent, &name).is_ok_and(|n| n.id == at) => {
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
        let decision = self.placements().map(|placements| placements.decide(self.catalog(), node));
        decision.is_some_and(|decision| decision.is_ok_and(|decision| !decision.is_shown()))
    }

    /// Returns a name of a file that has lost the newest of several.
    fn other_name(&self, file: &Node) -> Result<Location> {
        let names = self.catalog().names(file.id)?;
        let are_all = names.len() as u64 >= u64::from(file.nlink);
        let mut lost = HashSet::new();
        for (folder, name) in names {
            stop::check()?;
            // A file also keeps its names in deleted folders.
            if has_path(self.catalog(), folder, &mut lost)?
                && self.catalog().lookup(folder, &name).is_ok_and(|found| found.id == file.id)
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
            let page = self.catalog().list(folder, after.as_ref(), limit)?;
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
    ///
    /// # Errors
    /// Same as [`Drive::list`].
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

    /// Returns a stamp for each folder, with which a client that has listed it before knows that something
    /// below it has changed since. Take the stamp before the listing: in the other order, a change is missed.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors of the catalog.
    pub fn stamps(&self, folders: &[NodeId]) -> Result<Vec<u64>> {
        self.catalog().stamps(folders, self.now())
    }

    /// Iterates over all entries of a folder, like [`Drive::list`].
    pub(crate) fn entries(&self, folder: NodeId) -> impl Iterator<Item = Result<DirEntry>> {
        paged(move |last: Option<&DirEntry>| self.list(folder, last.map(|last| &last.name), PAGE))
    }

    /// Creates a folder.
    ///
    /// # Errors
    /// Same as [`Drive::make_folder_at`].
    pub fn make_folder(&self, actor: &Actor, parent: NodeId, name: Name, mode: u16) -> Result<Node> {
        let target = WriteTarget { parent, name, expect: Vec::new(), mtime: None, mode };
        self.node(self.make_folder_at(actor, target)?)
    }

    /// Creates a folder if the preconditions of `target` hold, and returns its id. If the folder above has a
    /// default ACL, that decides the permissions.
    ///
    /// # Errors
    /// `Exists`; `NotFound` or `NotADirectory` for the parent; `Conflict` for a precondition; `Locked`.
    pub fn make_folder_at(&self, actor: &Actor, target: WriteTarget) -> Result<NodeId> {
        let id = self.catalog().new_id()?;
        let node = NewNode {
            id,
            kind: NodeKind::Folder,
            mode: target.mode,
            uid: actor.uid,
            gid: actor.gid,
            content: NodeContent::None,
            mtime: target.mtime,
            draft: false,
        };
        let ops = acl::creation_without_mode(self.catalog(), (target.parent, target.name), node)?;
        self.commit(actor, target.expect, ops, Durability::Power)?;
        Ok(id)
    }

    /// Creates those folders of a path that do not exist.
    ///
    /// # Errors
    /// `NotADirectory`; `Locked`; errors of the catalog.
    pub fn make_folders(&self, actor: &Actor, path: &DrivePath, mode: u16) -> Result<()> {
        let mut parent = NodeId::ROOT;
        for name in path.names() {
            if let Some(node) = existing(self.lookup(parent, name))? {
                parent = node.id;
                continue;
            }
            let target = WriteTarget { parent, name: name.clone(), expect: Vec::new(), mtime: None, mode };
            parent = match self.make_folder_at(actor, target) {
                // Another request was faster.
                Err(error) if error.kind() == ErrorKind::Exists => self.lookup(parent, name)?.id,
                made => made?,
            };
        }
        Ok(())
    }

    /// Removes a name. [`Unlink::Tree`] removes a folder with its content in one commit, regardless of its
    /// size. Starts again if a concurrent change makes the name lead to another node.
    ///
    /// # Errors
    /// Same as [`Op::Unlink`]; `Locked`.
    pub fn remove(&self, actor: &Actor, parent: NodeId, name: &Name, what: Unlink) -> Result<()> {
        retry_on_conflict(is_concurrent_change, || {
            let node = self.catalog().lookup(parent, name)?;
            let expect = vec![Expect::Name(parent, name.clone(), Some(node.id))];
            let op = Op::Unlink { parent, name: name.clone(), what };
            self.commit(actor, expect, vec![op], Durability::Power).map(drop)
        })
    }

    /// Renames a node and replaces an existing target in the same commit, if the preconditions of `to` hold.
    ///
    /// # Errors
    /// Same as [`Op::Rename`]; `Conflict` if a precondition no longer holds, or if one of the names leads to
    /// another node by then; `Locked`.
    pub fn rename(&self, actor: &Actor, from: Location, to: impl Into<Destination>) -> Result<()> {
        let node = self.lookup(from.0, &from.1)?.id;
        self.rename_node(actor, node, from, to.into())
    }

    /// Does the same for the node that `from` is known to lead to.
    ///
    /// # Errors
    /// Same as [`Drive::rename`].
    pub fn rename_node(&self, actor: &Actor, node: NodeId, from: Location, to: Destination) -> Result<()> {
        let Destination { to, replace, mut expect } = to;
        let replaced = self.catalog().lookup(to.0, &to.1).ok();
        // A rename that removes nothing is checked faster, and beside other commits.
        let replace = if replaced.is_some() { replace } else { Replace::Nothing };
        // A draft that is created from now on must not be replaced: that would delete it for good.
        expect.push(Expect::Name(from.0, from.1.clone(), Some(node)));
        expect.push(Expect::Name(to.0, to.1.clone(), replaced.map(|node| node.id)));
        self.commit(actor, expect, vec![Op::Rename { from, to, replace }], Durability::Power).map(drop)
    }

    /// Moves one name of `file` onto another name of the same file, if the preconditions of `to` hold.
    /// [`Destination::replace`] does not matter. rename(2) keeps both names in this case; here `from` is
    /// removed. Source: RFC 4918 § 9.9.
    ///
    /// # Errors
    /// `NotFound`; `IsADirectory`; `Conflict` if a precondition no longer holds, or if one of the names leads
    /// to another file by then; `Locked`.
    pub fn join(&self, actor: &Actor, file: NodeId, from: Location, to: Destination) -> Result<()> {
        let Destination { to, mut expect, .. } = to;
        expect.push(Expect::Name(from.0, from.1.clone(), Some(file)));
        expect.push(Expect::Name(to.0, to.1.clone(), Some(file)));
        let ops = vec![
            Op::Unlink { parent: to.0, name: to.1.clone(), what: Unlink::File },
            Op::Rename { from, to, replace: Replace::Nothing },
        ];
        self.commit(actor, expect, ops, Durability::Power).map(drop)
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
