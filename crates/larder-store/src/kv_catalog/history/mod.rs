//! The history: deleted nodes and replaced versions, how they are restored and how they expire. `names` has
//! the names that nodes lost or got, and `past` reads what there was.

mod names;
pub(super) mod past;

use super::keys;
use super::txn::Txn;
use crate::catalog::{Deleted, RawTable};
use larder_core::{Error, Location, Node, NodeId, Result, Timestamp};
use std::collections::HashSet;

/// Returns true if a file has one name, and its node knows which.
pub(super) fn has_one_name(file: &Node) -> bool {
    file.nlink == 1 && file.name.is_some()
}

impl Txn<'_> {
    /// Gives a node this name if it is not in the tree.
    pub(super) fn revive(&mut self, id: NodeId, to: Location) -> Result<()> {
        let node = self.node(id)?;
        if node.nlink == 0 {
            return self.undelete(id, to);
        }
        let is_new_file = node.draft && !node.is_folder();
        if is_new_file || self.is_shown(id)? {
            return Ok(());
        }
        // A folder above it was deleted, so its present name is not visible.
        self.free_name(to.0, &to.1)?;
        if node.is_folder() {
            self.not_below(to.0, id)?;
        }
        self.must_fit(&node, None, to.0, &to.1)?;
        let newest = node.name.clone();
        if let Some(name) = &newest
            && self.entry(node.parent, name)? == Some(id)
        {
            self.unname_node(node.parent, name.clone(), &node)?;
        }
        let mut node = self.node(id)?;
        if newest.is_none() {
            // The file keeps the other names that it has in deleted folders.
            node.nlink += 1;
        }
        node.parent = to.0;
        node.name = Some(to.1.clone());
        self.save_changed(node.clone())?;
        self.arrive(to.0, &to.1, &node);
        self.name_node(to.0, to.1, &node)
    }

    pub(super) fn undelete(&mut self, id: NodeId, to: Location) -> Result<()> {
        let mut node = self.node(id)?;
        let was = node.name.clone().filter(|_| node.nlink == 0);
        let was = was.ok_or_else(|| Error::invalid(format!("node {id} is not deleted")))?;
        self.free_name(to.0, &to.1)?;
        if node.is_folder() {
            self.not_below(to.0, id)?;
        }
        self.must_fit(&node, None, to.0, &to.1)?;
        let is_back = self.resume_name(to.0, &to.1, id)?;
        if (node.parent, &was) != (to.0, &to.1) {
            self.move_deletion(node.parent, &was, &node, is_back)?;
        }
        let restore = keys::record(RawTable::Restores, &id.0.to_be_bytes());
        if node.is_folder() && self.read(&restore)?.is_some() {
            // It describes a deleted folder.
            self.write(restore, None);
        }
        node.nlink = if node.is_folder() { 2 + self.subfolders(id)? } else { 1 };
        node.parent = to.0;
        node.name = Some(to.1.clone());
        self.save_changed(node.clone())?;
        if !is_back {
            self.arrive(to.0, &to.1, &node);
        }
        self.name_node(to.0, to.1, &node)
    }

    fn subfolders(&self, id: NodeId) -> Result<u32> {
        let mut count = 0;
        for name in self.names_in(id, usize::MAX)? {
            count += u32::from(self.named(id, &name)?.is_folder());
        }
        Ok(count)
    }

    pub(super) fn purge(&mut self, before: Timestamp, limit: usize) -> Result<()> {
        let expired = self.expired;
        let hooks = self.hooks;
        if hooks.is_none() && self.is_mirror()? {
            return Err(Error::invalid("only its mirror knows which history a device still needs"));
        }
        for key in expired.versions.iter().take(limit) {
            self.write(key.clone(), None);
            self.committed.purged += 1;
        }
        let in_use = hooks.map(|hooks| hooks.needed_folders(self)).transpose()?.unwrap_or_default();
        for key in &expired.deleted {
            if self.committed.purged >= limit {
                return Ok(());
            }
            let Some(bytes) = self.read(key)? else { continue };
            let gone: Deleted = keys::decode(&bytes)?;
            match self.node_if(gone.node)? {
                Some(node) if in_use.contains(&node.id) => {}
                Some(node) if hooks.map_or(Ok(false), |hooks| hooks.is_needed(self, &node))? => {}
                Some(node) if node.nlink == 0 => {
                    // In a tree that was deleted for good, no file is kept because of a name that it lost
                    // before.
                    let before = if gone.parent == NodeId::NOWHERE { Timestamp(i64::MAX) } else { before };
                    if !self.purge_tree(node, before, limit)? {
                        return Ok(());
                    }
                    self.write(key.clone(), None);
                }
                // It was restored, and only the record is left.
                _ => {
                    self.write(key.clone(), None);
                    self.committed.purged += 1;
                }
            }
        }
        Ok(())
    }

    /// Deletes `top` with its contents, and with the nodes that were deleted from it before, deepest first.
    /// Returns false if `limit` ended this early; another commit then continues. A file below `top` that lost
    /// another name at `before` or later stays in the history.
    fn purge_tree(&mut self, top: Node, before: Timestamp, limit: usize) -> Result<bool> {
        // On a device, a node may have been deleted twice, and a folder may be in itself.
        let mut deleted = HashSet::from([top.id]);
        // Nodes, each with the key that leads to it, which is deleted together with the node, not before.
        let mut stack: Vec<(Node, Option<Vec<u8>>)> = vec![(top, None)];
        while let Some((node, _)) = stack.last() {
            let room = limit.saturating_sub(self.committed.purged);
            if room == 0 {
                return self.note_incomplete(&stack).map(|()| false);
            }
            let children = if node.is_folder() { self.members(node.id, room)? } else { Vec::new() };
            if children.is_empty() {
                let (node, key) = stack.pop().expect("the stack is not empty");
                self.purge_node(node, key, before)?;
                continue;
            }
            let parent = node.id;
            for key in children {
                let is_present = key.starts_with(keys::ENTRIES);
                match self.member(parent, &key)? {
                    Some(child) if is_present || deleted.insert(child.id) => stack.push((child, Some(key))),
                    // It was restored, and only the record is left.
                    _ => {
                        self.write(key, None);
                        self.committed.purged += 1;
                    }
                }
            }
        }
        Ok(true)
    }

    fn purge_node(&mut self, node: Node, key: Option<Vec<u8>>, before: Timestamp) -> Result<()> {
        if let Some(key) = &key {
            self.write(key.clone(), None);
        }
        let entry = key.filter(|key| key.starts_with(keys::ENTRIES));
        let is_inside = entry.is_some();
        self.purged_links |= is_inside && !node.is_folder() && !has_one_name(&node);
        self.committed.purged += 1;
        // Another of its names may have been purged since it was read.
        let mut node = self.node(node.id)?;
        if let Some(hooks) = self.hooks {
            node = hooks.with_all_names(self, node)?;
        }
        if !node.is_folder() && node.nlink > 1 {
            node.nlink -= 1;
            if node.name.as_ref().map(|name| keys::entry(node.parent, name)) == entry {
                // It has another name, but only a walk of the tree would find it.
                node.name = None;
            }
            self.save(&node);
            return Ok(());
        }
        if is_inside
            && !node.is_folder()
            && let Some(gone) = self.last_unlinked(node.id, before)?
        {
            self.delete_last(node, gone);
            return Ok(());
        }
        self.forget(&node)
    }
}
