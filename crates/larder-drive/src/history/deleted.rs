//! Lists deleted entries, per folder or project-wide, and deletes them permanently on request.
//! Expired history is purged separately, by `drive/purge.rs`.

use crate::drive::tree::is_concurrent_change;
use crate::{Actor, History, is_in_tree, retry_on_conflict};
use larder_core::{DrivePath, Error, ErrorKind, Node, NodeId, Result, existing};
use larder_store::catalog::{Deleted, PAGE_SIZE, paginate};
use larder_store::{Durability, Expect, Op};

/// A name that was deleted from a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedEntry {
    /// The name, and when it was deleted.
    pub deletion: Deleted,
    /// The node, as it is in the history.
    pub node: Node,
}

/// A page of deleted names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedPage {
    /// The entries, sorted by folder, then by name, then by time (oldest first).
    pub entries: Vec<DeletedEntry>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Deleted>,
}

impl History<'_> {
    /// Returns up to `limit` restorable deleted entries in the folder at `path`, starting after
    /// `after`. If no folder has that path now, uses the last folder that had it. Entries deleted
    /// together with a folder are listed under that folder.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`.
    pub fn deleted_in(
        &self,
        path: &DrivePath,
        after: Option<&Deleted>,
        limit: usize,
    ) -> Result<DeletedPage> {
        self.deleted_in_folder(self.newest_folder(path)?, after, limit)
    }

    /// Like [`History::deleted_in`], by folder id. The folder itself may be deleted.
    pub fn deleted_in_folder(
        &self,
        folder: NodeId,
        after: Option<&Deleted>,
        limit: usize,
    ) -> Result<DeletedPage> {
        let mut page = DeletedPage {
            entries: Vec::new(),
            next: None,
        };
        let mut after = after.cloned();
        while page.entries.len() < limit {
            let deletions =
                self.catalog()
                    .deleted_page(folder, after.as_ref(), limit - page.entries.len())?;
            let Some(last) = deletions.last() else {
                return Ok(page);
            };
            after = Some(last.clone());

            for deletion in deletions {
                if let Some(node) = self.deleted_node(&deletion)? {
                    page.entries.push(DeletedEntry { deletion, node });
                }
            }
        }

        page.next = after;
        Ok(page)
    }

    /// Returns up to `limit` deleted entries from all folders, starting after `after`. Omits
    /// entries inside deleted folders, and files that still have another hard link. A page may
    /// therefore be short or empty even if more entries follow.
    ///
    /// # Errors
    /// `Unsupported` on a device; catalog errors.
    pub fn all_deleted(&self, after: Option<&Deleted>, limit: usize) -> Result<DeletedPage> {
        let deletions = self.catalog().all_deleted(after, limit)?;
        let mut page = DeletedPage {
            entries: Vec::new(),
            next: deletions.last().cloned(),
        };
        // Entries are grouped by folder, so each folder is checked only once.
        let mut folder = NodeId::ROOT;
        let mut is_folder_in_tree = true;
        for deletion in deletions {
            if deletion.parent != folder {
                folder = deletion.parent;
                is_folder_in_tree = is_in_tree(self.catalog(), folder)?;
            }
            if is_folder_in_tree && let Some(node) = self.visible_deleted(&deletion)? {
                page.entries.push(DeletedEntry { deletion, node });
            }
        }
        Ok(page)
    }

    /// Returns the deletion that took a node out of the tree.
    ///
    /// # Errors
    /// `NotFound` if it is not deleted, or was deleted only together with a folder above it.
    pub fn find_deletion(&self, id: NodeId) -> Result<Deleted> {
        let not_found = || Error::not_found(format!("node {id} is not deleted"));
        let node = self
            .retained_node(id)?
            .filter(|node| node.nlink == 0)
            .ok_or_else(not_found)?;
        // The node cannot be restored if its folder is no longer in the history.
        self.retained_node(node.parent)?.ok_or_else(not_found)?;
        self.last_deletion(&node)?.ok_or_else(not_found)
    }

    /// Returns the last deletion of a deleted node.
    pub(super) fn last_deletion(&self, node: &Node) -> Result<Option<Deleted>> {
        let Some(name) = &node.name else {
            return Ok(None);
        };
        let is_of_node = |deletion: &Deleted| {
            deletion.node == node.id && deletion.name == *name && !deletion.had_other_links
        };

        // The name may have been deleted many times. Seek by the node's ctime, which equals the
        // deletion time unless the node has changed since.
        let Node {
            parent, ctime: at, ..
        } = *node;
        let seek_key = Deleted {
            parent,
            name: name.clone(),
            // The page starts after this key, so aim just before the node.
            node: NodeId(node.id.0 - 1),
            at,
            had_other_links: false,
        };
        let next = self.catalog().deleted_page(parent, Some(&seek_key), 1)?;
        if let Some(deletion_of_node) = next
            .into_iter()
            .find(|deletion| is_of_node(deletion) && deletion.at == at)
        {
            return Ok(Some(deletion_of_node));
        }

        // The node has changed since its deletion, so read all deletions of the name.
        let location = (parent, name.clone());
        let deletions = paginate(|last| self.catalog().deletions_at(&location, last, PAGE_SIZE));
        let mut newest = None;
        for deletion in deletions {
            let deletion = deletion?;
            if is_of_node(&deletion) {
                newest = Some(deletion);
            }
        }
        Ok(newest)
    }

    /// Permanently deletes an entry returned by [`History::deleted_in`]. For a folder, this
    /// includes its contents and everything previously deleted from it. The nodes disappear from
    /// all frontends, even under former paths, and the next garbage collection frees their disk
    /// space. Files with a hard link elsewhere are kept.
    ///
    /// # Errors
    /// `NotFound` if the entry has been restored or purged; `Unsupported` for a file that still has
    /// another name; `Locked` while a reader that started before the deletion may still be using
    /// it.
    pub fn purge_deleted(&self, actor: &Actor, deletion: &Deleted) -> Result<()> {
        // An entry of a desktop's trash is still in the tree, so it has to be deleted first.
        if self.is_trashed(deletion)? {
            return match self.delete_trashed(actor, deletion)? {
                Some(deleted) => self.purge_deleted(actor, &deleted),
                None => Ok(()),
            };
        }

        let node = self
            .still_deleted(deletion)?
            .ok_or_else(|| Error::not_found(format!("{} is no longer deleted", deletion.name)))?;
        if deletion.had_other_links {
            let message = format!(
                "{} was a hard link to a file that still exists",
                deletion.name
            );
            return Err(Error::unsupported(message));
        }
        let may_be_in_use = self.commits.cap_at_oldest_reader(deletion.at) < deletion.at;
        if may_be_in_use {
            let message = format!("{} may still be in use by a reader", deletion.name);
            return Err(Error::new(ErrorKind::Locked, message).with_hint("try again later"));
        }

        let expect = vec![Expect::Version(node.id, node.version)];
        let ops = vec![Op::Expire { node: node.id }];
        self.commits.commit(actor, expect, ops, Durability::Power)?;
        Ok(())
    }

    /// Permanently deletes the next 1,000 deleted nodes after `after`, across all folders, in one
    /// commit. Returns the cursor for the next batch, or `None` at the end. Skips nodes that a
    /// reader may still be using.
    ///
    /// # Errors
    /// `Unsupported` on a device; catalog errors.
    pub fn purge_all_deleted(
        &self,
        actor: &Actor,
        after: Option<&Deleted>,
    ) -> Result<Option<Deleted>> {
        self.purge_next(actor, &DrivePath::default(), after)
            .map(|(_, next)| next)
    }

    /// Permanently deletes everything that was deleted at or below `path`, except nodes that a
    /// reader may still be using. Returns the number of entries, not counting the contents of
    /// deleted folders.
    ///
    /// # Errors
    /// `Unsupported` on a device; catalog errors.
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

    /// Reads the next 1,000 deleted entries and permanently deletes those at or below `path`.
    /// Returns their number and the next cursor.
    fn purge_next(
        &self,
        actor: &Actor,
        path: &DrivePath,
        after: Option<&Deleted>,
    ) -> Result<(usize, Option<Deleted>)> {
        retry_on_conflict(is_concurrent_change, || {
            let deletions = self.catalog().all_deleted(after, PAGE_SIZE)?;
            let mut expect = Vec::new();
            let mut ops = Vec::new();
            for deletion in &deletions {
                let may_be_in_use = self.commits.cap_at_oldest_reader(deletion.at) < deletion.at;
                if !may_be_in_use
                    && let Some(node) = self.visible_deleted(deletion)?
                    && self.was_in(path, deletion)?
                {
                    expect.push(Expect::Version(node.id, node.version));
                    ops.push(Op::Expire { node: node.id });
                }
            }

            let count = ops.len();
            if count > 0 {
                self.commits.commit(actor, expect, ops, Durability::Power)?;
            }
            Ok((count, deletions.last().cloned()))
        })
    }

    /// Returns true if a deleted name was at or below `path`.
    fn was_in(&self, path: &DrivePath, deletion: &Deleted) -> Result<bool> {
        if path.is_root() {
            return Ok(true);
        }
        match existing(self.tree.path_of(deletion.parent))? {
            Some(folder) => Ok(path.contains(&folder.join(deletion.name.clone()))),
            // The parent is deleted too, and this entry is purged along with it.
            None => Ok(false),
        }
    }

    /// Returns the deleted node if it is still deleted and no rule of the device hides it.
    pub(super) fn visible_deleted(&self, deletion: &Deleted) -> Result<Option<Node>> {
        Ok(self
            .still_deleted(deletion)?
            .filter(|node| !self.tree.is_hidden(node)))
    }

    /// Returns the deleted node if it was not restored and is still in the history.
    pub(super) fn still_deleted(&self, deletion: &Deleted) -> Result<Option<Node>> {
        if self.retained_node(deletion.parent)?.is_some() {
            self.deleted_node(deletion)
        } else {
            Ok(None)
        }
    }

    /// Like `still_deleted`, when the parent is known to be in the tree or the history.
    pub(super) fn deleted_node(&self, deletion: &Deleted) -> Result<Option<Node>> {
        if deletion.had_other_links {
            // The file had other hard links, so its node is live or was deleted under another name.
            let node = self.retained_node(deletion.node)?;
            let current = self.tree.lookup(deletion.parent, &deletion.name);
            let is_restored = current.is_ok_and(|current| current.id == deletion.node);
            return Ok(if is_restored { None } else { node });
        }
        let is_deleted = |node: &Node| {
            node.nlink == 0
                && node.parent == deletion.parent
                && node.name.as_ref() == Some(&deletion.name)
        };
        Ok(self.find_node(deletion.node)?.filter(is_deleted))
    }

    fn newest_folder(&self, path: &DrivePath) -> Result<NodeId> {
        let nodes = self.nodes_at(path)?;
        for candidate in nodes.iter().rev() {
            if self
                .retained_node(candidate.node)?
                .is_some_and(|node| node.is_folder())
            {
                return Ok(candidate.node);
            }
        }
        Err(if nodes.is_empty() {
            Error::not_found(format!("{path}: no such folder, now or in the history"))
        } else {
            Error::new(ErrorKind::NotADirectory, format!("{path} is not a folder"))
        })
    }
}
