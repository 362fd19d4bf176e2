//! Lists the deleted names of one folder or of all, page by page, and deletes them for good. History that is
//! past its end is removed by `drive/purge.rs`, not here.

use crate::drive::tree::is_concurrent_change;
use crate::{Actor, History, is_in_tree, retry_on_conflict};
use larder_core::{DrivePath, Error, ErrorKind, Node, NodeId, Result, existing};
use larder_store::catalog::{Deleted, PAGE, paged};
use larder_store::{Durability, Expect, Op};

/// A name that was deleted from a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedEntry {
    /// The name, and when it was deleted.
    pub gone: Deleted,
    /// The node, as it is in the history.
    pub node: Node,
}

/// A page of deleted names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedPage {
    /// Sorted by folder, then by name, then by time, the oldest first.
    pub entries: Vec<DeletedEntry>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Deleted>,
}

impl History<'_> {
    /// Returns up to `limit` deleted names of the folder at `path` that can be restored, after `after`. If no
    /// folder has that path now, uses the last one that had it. Names that were deleted together with a
    /// folder are listed in that folder.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`.
    pub fn deleted_in(&self, path: &DrivePath, after: Option<&Deleted>, limit: usize) -> Result<DeletedPage> {
        self.deleted_from(self.newest_folder(path)?, after, limit)
    }

    /// Does the same for a folder that may be deleted itself.
    pub fn deleted_from(&self, folder: NodeId, after: Option<&Deleted>, limit: usize) -> Result<DeletedPage> {
        let mut page = DeletedPage { entries: Vec::new(), next: None };
        let mut after = after.cloned();
        while page.entries.len() < limit {
            let found = self.catalog().deleted_page(folder, after.as_ref(), limit - page.entries.len())?;
            let Some(last) = found.last() else { return Ok(page) };
            after = Some(last.clone());
            for gone in found {
                if let Some(node) = self.deleted_node(&gone)? {
                    page.entries.push(DeletedEntry { gone, node });
                }
            }
        }
        page.next = after;
        Ok(page)
    }

    /// Returns up to `limit` deleted names of all folders, after `after`. Leaves out those in folders that
    /// are deleted, too, and those of files that still have another name. So a page may be short, or even
    /// empty, before the end.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors from the catalog.
    pub fn all_deleted(&self, after: Option<&Deleted>, limit: usize) -> Result<DeletedPage> {
        let found = self.catalog().all_deleted(after, limit)?;
        let mut page = DeletedPage { entries: Vec::new(), next: found.last().cloned() };
        // The names of one folder follow one another.
        let mut folder = NodeId::ROOT;
        let mut exists = true;
        for gone in found {
            if gone.parent != folder {
                folder = gone.parent;
                exists = is_in_tree(self.catalog(), folder)?;
            }
            if exists && let Some(node) = self.shown_deleted(&gone)? {
                page.entries.push(DeletedEntry { gone, node });
            }
        }
        Ok(page)
    }

    /// Returns the deletion that took a node out of the tree.
    ///
    /// # Errors
    /// `NotFound` if it is not deleted, or was deleted only together with a folder above it.
    pub fn deletion_of(&self, id: NodeId) -> Result<Deleted> {
        let missing = || Error::not_found(format!("node {id} is not deleted"));
        let node = self.kept_node(id)?.filter(|node| node.nlink == 0).ok_or_else(missing)?;
        // A node that was deleted for good has no folder any more.
        self.kept_node(node.parent)?.ok_or_else(missing)?;
        self.last_deletion(&node)?.ok_or_else(missing)
    }

    /// Returns the last deletion of a deleted node.
    pub(super) fn last_deletion(&self, node: &Node) -> Result<Option<Deleted>> {
        let Some(name) = &node.name else { return Ok(None) };
        let is_own = |gone: &Deleted| gone.node == node.id && gone.name == *name && !gone.had_others;
        // A name may have been deleted very often. The time shows where this deletion is among them, unless
        // the node has changed since.
        let Node { parent, ctime: at, .. } = *node;
        let before =
            Deleted { parent, name: name.clone(), node: NodeId(node.id.0 - 1), at, had_others: false };
        let next = self.catalog().deleted_page(parent, Some(&before), 1)?;
        if let Some(own) = next.into_iter().find(|gone| is_own(gone) && gone.at == at) {
            return Ok(Some(own));
        }
        let place = (parent, name.clone());
        let all = paged(|last| self.catalog().deleted_as(&place, last, PAGE));
        all.filter(|gone| gone.as_ref().map_or(true, is_own)).last().transpose()
    }

    /// Deletes a name that [`History::deleted_in`] returned for good. With a folder, this includes its
    /// contents and everything that was deleted from it. From then on, no door shows these nodes, not even
    /// under a former path. The next garbage collection frees their space on the disk. Files that still have
    /// a name elsewhere stay.
    ///
    /// # Errors
    /// `NotFound` if it was restored meanwhile or has left the history; `Unsupported` for a file that still
    /// has another name; `Locked` while a program that began before the deletion may still read it.
    pub fn purge_deleted(&self, actor: &Actor, gone: &Deleted) -> Result<()> {
        let node = self
            .still_deleted(gone)?
            .ok_or_else(|| Error::not_found(format!("{} is no longer deleted", gone.name)))?;
        if gone.had_others {
            let what = format!("{} was one of several names of a file that still exists", gone.name);
            return Err(Error::unsupported(what));
        }
        if self.commits.unread_until(gone.at) < gone.at {
            let what = format!("a program may still read {}", gone.name);
            return Err(Error::new(ErrorKind::Locked, what).advise("try again later"));
        }
        let expect = vec![Expect::Version(node.id, node.version)];
        self.commits.commit(actor, expect, vec![Op::Expire { node: node.id }], Durability::Power).map(drop)
    }

    /// Deletes the next thousand deleted nodes of all folders for good, in one commit, after `after`. Returns
    /// the start of the next ones, or `None` at the end. Those that a program may still read stay.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors from the catalog.
    pub fn purge_all_deleted(&self, actor: &Actor, after: Option<&Deleted>) -> Result<Option<Deleted>> {
        self.purge_next(actor, &DrivePath::default(), after).map(|(_, next)| next)
    }

    /// Does the same for all that was deleted at or below `path`. Returns how many names that were, without
    /// those in deleted folders.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors from the catalog.
    pub fn purge_deleted_in(&self, actor: &Actor, path: &DrivePath) -> Result<usize> {
        let mut count = 0;
        let mut after = None;
        loop {
            let (purged, next) = self.purge_next(actor, path, after.as_ref())?;
            count += purged;
            after = next;
            if after.is_none() {
                return Ok(count);
            }
        }
    }

    /// Reads the next thousand deleted names, and deletes for good what was at or below `path`. Returns how
    /// many that were, and where to go on.
    fn purge_next(
        &self,
        actor: &Actor,
        path: &DrivePath,
        after: Option<&Deleted>,
    ) -> Result<(usize, Option<Deleted>)> {
        retry_on_conflict(is_concurrent_change, || {
            let found = self.catalog().all_deleted(after, PAGE)?;
            let mut expect = Vec::new();
            let mut ops = Vec::new();
            for gone in found.iter().filter(|gone| self.commits.unread_until(gone.at) >= gone.at) {
                if let Some(Node { id: node, version, .. }) = self.shown_deleted(gone)?
                    && self.was_in(path, gone)?
                {
                    expect.push(Expect::Version(node, version));
                    ops.push(Op::Expire { node });
                }
            }
            let count = ops.len();
            if count > 0 {
                self.commits.commit(actor, expect, ops, Durability::Power)?;
            }
            Ok((count, found.last().cloned()))
        })
    }

    /// Returns true if a deleted name was at or below `path`.
    fn was_in(&self, path: &DrivePath, gone: &Deleted) -> Result<bool> {
        if path.is_root() {
            return Ok(true);
        }
        match existing(self.tree.path_of(gone.parent))? {
            Some(folder) => Ok(path.contains(&folder.join(gone.name.clone()))),
            // The folder is deleted, too. It goes with its contents.
            None => Ok(false),
        }
    }

    /// Returns the deleted node if it is still deleted, and no rule of the device hides it.
    pub(super) fn shown_deleted(&self, gone: &Deleted) -> Result<Option<Node>> {
        Ok(self.still_deleted(gone)?.filter(|node| !self.tree.is_hidden(node)))
    }

    /// Returns the deleted node if it was not restored and is still in the history.
    pub(super) fn still_deleted(&self, gone: &Deleted) -> Result<Option<Node>> {
        if self.kept_node(gone.parent)?.is_some() { self.deleted_node(gone) } else { Ok(None) }
    }

    /// Does the same for a folder that is known to be in the tree or in the history.
    pub(super) fn deleted_node(&self, gone: &Deleted) -> Result<Option<Node>> {
        if gone.had_others {
            // The file is, or was deleted, somewhere else.
            let node = self.kept_node(gone.node)?;
            let now = self.tree.lookup(gone.parent, &gone.name);
            return Ok(node.filter(|node| now.map_or(true, |now| now.id != node.id)));
        }
        let is_gone = |node: &Node| {
            node.nlink == 0 && node.parent == gone.parent && node.name.as_ref() == Some(&gone.name)
        };
        Ok(self.known_node(gone.node)?.filter(is_gone))
    }

    fn newest_folder(&self, path: &DrivePath) -> Result<NodeId> {
        let nodes = self.nodes_at(path)?;
        for at_path in nodes.iter().rev() {
            if self.kept_node(at_path.node)?.is_some_and(|node| node.is_folder()) {
                return Ok(at_path.node);
            }
        }
        Err(if nodes.is_empty() {
            Error::not_found(format!("{path}: no such folder, now or in the history"))
        } else {
            Error::new(ErrorKind::NotADirectory, format!("{path} is not a folder"))
        })
    }
}
