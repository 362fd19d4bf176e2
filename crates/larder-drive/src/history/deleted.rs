//! Lists deleted entries, per folder or project-wide, and deletes them permanently on request.
//! Expired history is purged separately, by `drive/purge.rs`.
//!
//! No list includes superseded or temporary files (see `saves`).

use super::saves::{MAX_SAVES, Saves};
use crate::drive::tree::is_concurrent_change;
use crate::{Actor, History, is_in_tree, retry_on_conflict};
use larder_core::{DrivePath, Error, ErrorKind, Node, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::{Deleted, PAGE_SIZE, paginate, versions};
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
        let mut saves = Saves::new(*self);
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
                if let Some(node) = self.deleted_node(&deletion)?
                    && saves.is_listed(&deletion, &node)?
                {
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
        let mut saves = Saves::new(*self);
        // Entries are grouped by folder, so each folder is checked only once.
        let mut folder = NodeId::ROOT;
        let mut is_folder_in_tree = true;
        for deletion in deletions {
            if deletion.parent != folder {
                folder = deletion.parent;
                is_folder_in_tree = is_in_tree(self.catalog(), folder)?;
            }
            if is_folder_in_tree
                && let Some(node) = self.visible_deleted(&deletion)?
                && saves.is_listed(&deletion, &node)?
            {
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
    /// space. Files with a hard link elsewhere are kept. A file is purged together with the files
    /// that it has superseded under its last name.
    ///
    /// # Errors
    /// `NotFound` if the entry has been restored or purged, or is an earlier version of a file that
    /// still exists; `Unsupported` for a file that still has another name; `Locked` while a reader
    /// that started before the deletion may still be using it.
    pub fn purge_deleted(&self, actor: &Actor, deletion: &Deleted) -> Result<()> {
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
        let mut saves = Saves::new(*self);
        if saves.is_version_of_live_file(node.id)? {
            let message = format!(
                "{} seems to be an earlier version of a file that still exists",
                deletion.name
            );
            return Err(Error::not_found(message));
        }
        if self.may_be_in_use(deletion.at) {
            let message = format!("{} may still be in use by a reader", deletion.name);
            return Err(Error::new(ErrorKind::Locked, message).with_hint("try again later"));
        }

        let nodes = self.with_superseded(&mut saves, deletion, node)?;
        self.expire(actor, nodes)
    }

    /// Returns a deleted node, and the files that it has superseded under its last name.
    fn with_superseded(
        &self,
        saves: &mut Saves<'_>,
        deletion: &Deleted,
        node: Node,
    ) -> Result<Vec<Node>> {
        let mut nodes = vec![node];
        for earlier in self.nodes_named(deletion.parent, &deletion.name, deletion.at)? {
            if saves.is_version_of(earlier.node, deletion.node)?
                && let Some(earlier) = self.retained_node(earlier.node)?
                && !self.may_be_in_use(earlier.ctime)
            {
                nodes.push(earlier);
            }
        }
        Ok(nodes)
    }

    /// Permanently deletes up to [`MAX_SAVES`] files that `file` has superseded, under any of its
    /// names. Returns how many versions those files had.
    pub(super) fn purge_superseded(&self, actor: &Actor, file: NodeId) -> Result<u64> {
        // Find all of them first, because each purged file interrupts the series of saves.
        let mut saves = Saves::new(*self);
        let mut superseded = Vec::new();
        for deletion in paginate(|last| self.catalog().all_deleted(last, PAGE_SIZE)) {
            let deletion = deletion?;
            if !self.may_be_in_use(deletion.at) && saves.is_version_of(deletion.node, file)? {
                superseded.push(deletion);
            }
            if superseded.len() == MAX_SAVES {
                break;
            }
        }

        let mut count = 0;
        for batch in superseded.chunks(PAGE_SIZE) {
            let mut nodes = Vec::new();
            for deletion in batch {
                nodes.extend(self.still_deleted(deletion)?);
            }
            for node in &nodes {
                count += 1;
                for old in versions(self.catalog(), node.id) {
                    if old?.node.size_bytes() > 0 {
                        count += 1;
                    }
                }
            }
            self.expire(actor, nodes)?;
        }
        Ok(count)
    }

    /// Takes deleted nodes out of the history in one commit, provided that they are unchanged.
    fn expire(&self, actor: &Actor, mut nodes: Vec<Node>) -> Result<()> {
        nodes.sort_unstable_by_key(|node| node.id);
        nodes.dedup_by_key(|node| node.id);
        if nodes.is_empty() {
            return Ok(());
        }

        let (expect, ops) = nodes
            .iter()
            .map(|node| {
                (
                    Expect::Version(node.id, node.version),
                    Op::Expire { node: node.id },
                )
            })
            .unzip();
        self.commits.commit(actor, expect, ops, Durability::Power)?;
        Ok(())
    }

    /// Returns true if a reader that started before `deleted_at` is still active.
    fn may_be_in_use(&self, deleted_at: Timestamp) -> bool {
        self.commits.cap_at_oldest_reader(deleted_at) < deleted_at
    }

    /// Permanently deletes the next 1,000 deleted nodes after `after`, across all folders, in one
    /// commit. Returns the cursor for the next batch, or `None` at the end. Skips nodes that a
    /// reader may still be using, and earlier versions of files that still exist.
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

    /// Permanently deletes everything that was deleted at or below `path`, with the exceptions of
    /// [`History::purge_all_deleted`]. Returns the number of entries, not counting the contents of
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

    /// Returns the deleted files that [`History::purge_all_deleted`] spares, because they are
    /// earlier versions of files that still exist.
    ///
    /// # Errors
    /// `Unavailable` if the work of this thread is canceled; catalog errors.
    pub fn superseded_files(&self) -> Result<Vec<NodeId>> {
        let mut files = Vec::new();
        let mut after = None;
        let mut saves = Saves::new(*self);
        loop {
            let mut deletions = self.catalog().all_deleted(after.as_ref(), PAGE_SIZE)?;
            for deletion in &deletions {
                stop::check()?;
                if let Some(node) = self.still_deleted(deletion)?
                    && node.is_file()
                    && saves.is_version_of_live_file(node.id)?
                {
                    files.push(node.id);
                }
            }

            after = deletions.pop();
            if after.is_none() {
                return Ok(files);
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
            let mut saves = Saves::new(*self);
            let mut nodes = Vec::new();
            let mut count = 0;
            for deletion in &deletions {
                if !self.may_be_in_use(deletion.at)
                    && let Some(node) = self.visible_deleted(deletion)?
                    && self.was_in(path, deletion)?
                    && !saves.is_version_of_live_file(node.id)?
                {
                    // Superseded files may have been deleted under another name than `path`.
                    if path.names().last() == Some(&deletion.name)
                        && saves.is_listed(deletion, &node)?
                    {
                        nodes.extend(self.with_superseded(&mut saves, deletion, node)?);
                    } else {
                        nodes.push(node);
                    }
                    count += 1;
                }
            }

            self.expire(actor, nodes)?;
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
