//! The history of deleted nodes and replaced versions, including restoring and purging them.
//! `names` records name changes, and `queries` queries the history.

mod names;
mod purged;
pub(super) mod queries;
mod revive_empty;
mod withdraw;

pub(super) use names::RetireAs;

use super::txn::Txn;
use super::{documents, keys, saves};
use crate::catalog::record_keys::REVIVED_XATTR;
use crate::catalog::{CatalogChange, Deleted, RawTable};
use larder_core::{Error, Location, Node, NodeId, Result, Timestamp};
use revive_empty::forwarding_key;
use std::collections::HashSet;

/// Returns true if a file has exactly one name and that name is recorded in its node.
pub(super) fn has_one_name(file: &Node) -> bool {
    file.nlink == 1 && file.name.is_some()
}

impl Txn<'_> {
    /// Implements [`Op::Revive`](crate::Op::Revive).
    pub(super) fn revive(&mut self, id: NodeId, to: Location) -> Result<()> {
        if self.unpurged_node(id)?.is_folder()
            && let Some(deleted) = self.nearest_deleted(id)?
            && self.read(&forwarding_key(deleted.id))?.is_some()
        {
            return Err(Error::conflict("the folder has moved to another project"));
        }
        self.relink(id, to)
    }

    /// Links a node under this name if it is not in the tree.
    fn relink(&mut self, id: NodeId, (parent, name): Location) -> Result<()> {
        let node = self.node(id)?;
        if node.nlink == 0 {
            return self.undelete(id, (parent, name));
        }
        let is_new_file = node.draft && !node.is_folder();
        if is_new_file || self.is_visible(id)? {
            return Ok(());
        }

        // A folder above it was deleted, so its present name is not visible.
        self.check_name_free(parent, &name)?;
        if node.is_folder() {
            self.check_not_inside(parent, id)?;
        }
        self.check_move_depth(&node, None, parent, &name)?;

        let newest_name = node.name.clone();
        if let Some(old_name) = &newest_name
            && self.entry(node.parent, old_name)? == Some(id)
        {
            self.record_former_name(node.parent, old_name, &node, self.at);
            self.unlink_entry(node.parent, old_name.clone(), &node)?;
        }

        let mut node = self.node(id)?;
        if newest_name.is_none() {
            // No old name was removed above, so the new name is an additional hard link.
            node.nlink += 1;
        }
        node.parent = parent;
        node.name = Some(name.clone());
        self.save_changed(node.clone())?;
        self.retire_removed_links(parent, &name, &node)?;
        self.record_arrival(parent, &name, &node)?;
        self.link_entry(parent, name, &node)
    }

    pub(super) fn undelete(&mut self, id: NodeId, (parent, name): Location) -> Result<()> {
        let mut node = self.node(id)?;
        let old_name = match &node.name {
            Some(name) if node.nlink == 0 => name.clone(),
            _ => return Err(Error::invalid(format!("node {id} is not deleted"))),
        };

        self.check_name_free(parent, &name)?;
        if node.is_folder() {
            self.check_not_inside(parent, id)?;
        }
        self.check_move_depth(&node, None, parent, &name)?;

        // A folder that is restored is the folder that it was before an `rm -r` marked it.
        if node.is_folder() {
            self.put_xattr(id, REVIVED_XATTR, None);
        }
        saves::forget(self, &node)?;
        let was_deleted_here = self.retire_deletions(parent, &name, &node, RetireAs::FormerName)?;
        let was_linked_here = self.retire_removed_links(parent, &name, &node)?;
        let has_other_name = (node.parent, &old_name) != (parent, &name);
        let is_other_link = has_other_name && (was_deleted_here || was_linked_here);
        if has_other_name {
            // The node returns under a different name than its last one. If both were hard links
            // to the node, the last name stays restorable. Otherwise, this counts as a move.
            let retire_as = if is_other_link {
                RetireAs::RemovedLink
            } else {
                RetireAs::FormerName
            };
            self.retire_deletions(node.parent, &old_name, &node, retire_as)?;
        }

        let restore_key = keys::record(RawTable::Restores, &id.0.to_be_bytes());
        if node.is_folder() && self.read(&restore_key)?.is_some() {
            // The record of an unfinished restore applies only while the folder is deleted.
            self.write(restore_key, None);
        }
        if self.read(&forwarding_key(id))?.is_some() {
            // From now on the node is a separate copy, and its next deletion is an ordinary one.
            self.write(forwarding_key(id), None);
        }

        node.nlink = if node.is_folder() {
            2 + self.count_subfolders(id)?
        } else {
            1
        };
        node.parent = parent;
        node.name = Some(name.clone());
        self.save_changed(node.clone())?;
        self.record_arrival(parent, &name, &node)?;
        if is_other_link && !node.is_folder() {
            self.hard_link_changes.insert(self.committed.changes.len());
        }
        self.link_entry(parent, name, &node)
    }

    fn count_subfolders(&self, id: NodeId) -> Result<u32> {
        let mut count = 0;
        for name in self.names_in(id, usize::MAX)? {
            if self.lookup(id, &name)?.is_folder() {
                count += 1;
            }
        }
        Ok(count)
    }

    /// Permanently deletes up to `limit` of the versions and deleted nodes in `self.purge_list`.
    /// On a device, the mirror's hooks exempt the nodes that it still needs.
    pub(super) fn purge(&mut self, before: Timestamp, limit: usize) -> Result<()> {
        let expired = self.purge_list;
        let hooks = self.hooks;
        if hooks.is_none() && self.is_mirror()? {
            return Err(Error::invalid(
                "a device's history can only be purged through its mirror",
            ));
        }

        for key in expired.versions.iter().take(limit) {
            documents::ignore_damage(self.purge_vacancy(key))?;
            self.write(key.clone(), None);
            self.committed.purged += 1;
        }

        let in_use = match hooks {
            Some(hooks) => hooks.needed_folders(self)?,
            None => HashSet::new(),
        };
        for key in &expired.deleted {
            if self.committed.purged >= limit {
                return Ok(());
            }
            let Some(bytes) = self.read(key)? else {
                continue;
            };
            let deletion: Deleted = keys::decode(&bytes)?;

            let node = self.find_node(deletion.node)?;
            if let (Some(node), Some(hooks)) = (&node, hooks)
                && (in_use.contains(&node.id) || hooks.is_needed(self, node)?)
            {
                continue;
            }

            match node {
                Some(node) if node.nlink == 0 => {
                    // In a permanently deleted tree, purge files even if they recently lost another
                    // hard link, which would normally keep them in the history.
                    let before = if deletion.parent == NodeId::NOWHERE {
                        Timestamp(i64::MAX)
                    } else {
                        before
                    };
                    if deletion.parent != NodeId::NOWHERE {
                        self.report_purge();
                    }
                    let is_complete = self.purge_tree(node, before, limit)?;
                    if !is_complete {
                        return Ok(());
                    }
                    self.write(key.clone(), None);
                }
                // The node was restored, and only its deletion record is left.
                _ => {
                    self.write(key.clone(), None);
                    self.committed.purged += 1;
                }
            }
        }
        Ok(())
    }

    /// Tells the devices of a server, once per commit, that the history has lost deleted nodes.
    pub(super) fn report_purge(&mut self) {
        let is_device = self.hooks.is_some();
        if !is_device && !self.committed.changes.contains(&CatalogChange::Purged) {
            self.report(CatalogChange::Purged);
        }
    }

    /// Forgets that a name is vacant, if `key` is the history's record of how a file left it.
    fn purge_vacancy(&mut self, key: &[u8]) -> Result<()> {
        if !key.starts_with(keys::FORMER_NAMES) && !key.starts_with(keys::UNLINKED) {
            return Ok(());
        }
        let location = keys::parse_history_key(key)?;
        let node = keys::decode_id(&key[key.len() - 8..])?;

        // The upload of a shared file's next version may take longer than the history lasts.
        if documents::is_tracked(self, node)? {
            return Ok(());
        }
        saves::forget_vacancy(self, node, &location)
    }

    /// Purges `top`, its contents and the nodes previously deleted from it, deepest first. Returns
    /// false if `limit` was reached, in which case another commit continues. A file below `top`
    /// stays in the history if one of its other hard links was removed at or after `before`.
    fn purge_tree(&mut self, top: Node, before: Timestamp, limit: usize) -> Result<bool> {
        // Visit each deleted node only once. On a device, a node may have two deletion records,
        // and a folder may contain itself.
        let mut visited = HashSet::from([top.id]);
        // Each node is paired with the key that points to it. The key is deleted together with the
        // node, never earlier.
        let mut stack: Vec<(Node, Option<Vec<u8>>)> = vec![(top, None)];

        while let Some((node, _)) = stack.last() {
            let budget = limit.saturating_sub(self.committed.purged);
            if budget == 0 {
                self.mark_partly_purged(&stack)?;
                return Ok(false);
            }

            let children = if node.is_folder() {
                self.child_keys(node.id, budget)?
            } else {
                Vec::new()
            };
            if children.is_empty() {
                let (node, key) = stack.pop().expect("the stack is not empty");
                self.purge_node(node, key, before)?;
                continue;
            }

            let parent = node.id;
            for key in children {
                let is_live_entry = key.starts_with(keys::ENTRIES);
                match self.child_node(parent, &key)? {
                    Some(child) if is_live_entry => stack.push((child, Some(key))),
                    Some(child) if !visited.contains(&child.id) => {
                        visited.insert(child.id);
                        stack.push((child, Some(key)));
                    }
                    // The node was restored or already visited, so only drop its deletion record.
                    _ => {
                        self.write(key, None);
                        self.committed.purged += 1;
                    }
                }
            }
        }
        Ok(true)
    }

    /// Deletes `key`, the folder entry or deletion record that points to `node`. Also deletes the
    /// node, unless it is a file that has another hard link or lost one at or after `before`.
    fn purge_node(&mut self, node: Node, key: Option<Vec<u8>>, before: Timestamp) -> Result<()> {
        if let Some(key) = &key {
            self.write(key.clone(), None);
        }
        let entry_key = key.filter(|key| key.starts_with(keys::ENTRIES));
        let is_folder_entry = entry_key.is_some();
        let is_hard_linked = !node.is_folder() && !has_one_name(&node);
        if is_folder_entry && is_hard_linked {
            self.purged_links = true;
        }
        self.committed.purged += 1;

        // Read the node again, because another of its names may have been purged in the meantime.
        let mut node = self.node(node.id)?;
        if let Some(hooks) = self.hooks {
            node = hooks.with_all_names(self, node)?;
        }

        if !node.is_folder() && node.nlink > 1 {
            node.nlink -= 1;
            if let Some(name) = &node.name
                && entry_key == Some(keys::entry(node.parent, name))
            {
                // The name stored in the node was just purged. Leave it unset, because finding
                // one of the other names would take a walk of the tree.
                node.name = None;
            }
            self.save(&node);
            return Ok(());
        }

        if is_folder_entry
            && !node.is_folder()
            && let Some(deletion) = self.last_unlinked(node.id, before)?
        {
            self.move_to_history(node, deletion);
            return Ok(());
        }

        documents::ignore_damage(documents::forget(self, node.id))?;
        saves::forget(self, &node)?;
        self.delete_permanently(&node)
    }
}
