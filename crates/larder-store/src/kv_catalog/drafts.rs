//! Drafts: nodes that no door shows yet. A new file is a draft until its first content is complete, and a
//! folder while it is filled in several commits. This module also marks nodes that were deleted for good,
//! which the next purge removes, and decides whether a node is in the tree that doors show.

use super::txn::Txn;
use super::{KvCatalog, PAGE, keys};
use crate::catalog::{Catalog, CatalogChange, Commit, Deleted, Durability, OldVersion, Op, Unlink};
use crate::kv::Kv;
use larder_core::{Error, Head, Location, Name, Node, NodeContent, NodeId, Result, Timestamp, name};
use std::cell::RefCell;
use std::collections::HashSet;

/// The value of a draft's key if the folder had a name before, and so a history. Others have an empty value.
const HAD_NAME: &[u8] = b"n";

/// Removes the drafts that a crash left. Those of a device stay until it starts a session.
pub(super) fn drop_drafts(catalog: &KvCatalog, at: Timestamp) -> Result<()> {
    if super::is_mirror(&*catalog.kv)? {
        return Ok(());
    }
    loop {
        let drafts = catalog.kv.scan(keys::DRAFTS, None, PAGE)?;
        if drafts.is_empty() {
            return Ok(());
        }
        let ops = drafts
            .iter()
            .map(|(key, _)| {
                let node = catalog.node(keys::decode_id(&key[1..])?)?;
                if node.is_folder() {
                    return Ok(Op::Discard { node: node.id });
                }
                let name = node.name.ok_or_else(|| Error::corrupt("draft without a name"))?;
                Ok(Op::Unlink { parent: node.parent, name, what: Unlink::File })
            })
            .collect::<Result<_>>()?;
        let durability = Durability::Process;
        catalog.commit(Commit { at, op_id: None, expect: Vec::new(), ops, durability })?;
    }
}

impl Txn<'_> {
    /// Makes a folder a draft: takes its name, but keeps the history of that name.
    pub(super) fn conceal(&mut self, id: NodeId) -> Result<()> {
        let mut node = self.node(id)?;
        let name = node.name.clone().filter(|_| node.is_folder() && !node.draft && node.nlink > 0);
        let name = name.ok_or_else(|| Error::invalid(format!("node {id} is not a folder with a name")))?;
        self.unname_node(node.parent, name, &node)?;
        self.write(keys::draft(id), Some(HAD_NAME.to_vec()));
        node.draft = true;
        self.save_changed(node)
    }

    /// Gives a folder that is a draft its name. Its contents become visible, too.
    pub(super) fn publish_folder(&mut self, mut node: Node, to: Location) -> Result<()> {
        if !node.draft {
            return Err(Error::denied("a folder cannot have a second name"));
        }
        self.must_fit(&node, None, to.0, &to.1)?;
        let had_name = self.had_name(node.id)?;
        self.write(keys::draft(node.id), None);
        node.draft = false;
        node.parent = to.0;
        node.name = Some(to.1.clone());
        self.save_changed(node.clone())?;
        if !had_name {
            self.arrive(to.0, &to.1, &node);
        }
        self.name_node(to.0, to.1, &node)
    }

    /// Ends a folder that is a draft. If it had a name before, it returns to the history. Otherwise no user
    /// has ever seen it, so the next purge deletes it, regardless of the retention of the history.
    pub(super) fn discard(&mut self, id: NodeId) -> Result<()> {
        let mut node = self.node(id)?;
        let name = node.name.clone().filter(|_| node.draft && node.is_folder());
        let name =
            name.ok_or_else(|| Error::invalid(format!("node {id} is not a folder that is a draft")))?;
        let had_name = self.had_name(id)?;
        self.write(keys::draft(id), None);
        node.draft = false;
        // A commit that only removes names is accepted on a full disk.
        self.report(CatalogChange::Unnamed { parent: node.parent, name: name.clone(), node: id });
        if had_name {
            // A start does this, perhaps before the clock is right, and the purge deletes what seems old.
            let at = self.at.max(node.ctime);
            return self.bury(node.parent, name, node, at);
        }
        node.nlink = 0;
        self.bury_nowhere(node, name)
    }

    /// Takes a deleted node out of the history, so that the next purge deletes it.
    pub(super) fn expire(&mut self, id: NodeId) -> Result<()> {
        let node = self.node(id)?;
        let name = node.name.clone().filter(|_| node.nlink == 0 && node.parent != NodeId::NOWHERE);
        let name = name.ok_or_else(|| Error::invalid(format!("node {id} is not deleted")))?;
        let deletions = self.deletions_of(&node, node.parent, &name)?;
        deletions.into_iter().for_each(|key| self.write(key, None));
        self.bury_nowhere(node, name)
    }

    /// Restores a deleted node, unless it was deleted for good after the caller read the history.
    pub(super) fn restore(&mut self, id: NodeId, to: Location) -> Result<()> {
        let parent = self.node(id)?.parent;
        // A folder that takes names is in the tree, and needs no walk.
        if parent != to.0 && self.is_expired(parent)? {
            return Err(Error::not_found(format!("node {id} was deleted for good")));
        }
        self.undelete(id, to)
    }

    /// Returns true if a folder was deleted for good, by itself or with one above it.
    fn is_expired(&self, folder: NodeId) -> Result<bool> {
        let mut at = folder;
        for _ in 0..name::DEPTH_MAX {
            match self.node_if(at)? {
                Some(node) if at != NodeId::ROOT => at = node.parent,
                _ => break,
            }
        }
        Ok(at == NodeId::NOWHERE)
    }

    /// Takes a previous version of a file out of the history.
    pub(super) fn expire_version(&mut self, id: NodeId, version: u64) -> Result<()> {
        let key = keys::version(id, version);
        let missing = || Error::not_found(format!("node {id} has no previous version {version}"));
        let old: OldVersion = keys::decode(&self.read(&key)?.ok_or_else(missing)?)?;
        if old.is_expired() {
            return Err(missing());
        }
        let content = NodeContent::File(Head::default());
        let rest = OldVersion { node: Node { content, draft: true, ..old.node.clone() }, until: old.until };
        self.write(key, Some(keys::encode(&rest)));
        // Operations that read or restore this version began before this commit. The purge waits until they
        // have ended.
        let old = OldVersion { until: self.at, ..old };
        self.write(keys::interim(id, version), Some(keys::encode(&old)));
        Ok(())
    }

    /// Records a deletion that no listing shows, and that every purge takes for old.
    fn bury_nowhere(&mut self, mut node: Node, name: Name) -> Result<()> {
        let id = node.id;
        let parent = NodeId::NOWHERE;
        node.parent = parent;
        let gone = Deleted { parent, name, node: id, at: Timestamp(i64::MIN), had_others: false };
        self.write(keys::deleted(parent, &gone.name, gone.at, id), Some(keys::encode(&gone)));
        self.save_changed(node)
    }

    fn had_name(&self, id: NodeId) -> Result<bool> {
        Ok(self.read(&keys::draft(id))?.as_deref() == Some(HAD_NAME))
    }

    /// Checks that a folder can take names: neither it nor a folder above it is deleted. Otherwise a writer
    /// would not learn that its change is lost. A device may do it, because its server restores the folder.
    ///
    /// # Errors
    /// `NotADirectory`; `NotFound` for a deleted folder.
    pub(super) fn reachable(&mut self, id: NodeId) -> Result<()> {
        // A node with a known depth was found in the tree before. This saves lookups, because a copy puts
        // many files into each folder.
        if id == NodeId::ROOT || self.depths.contains_key(&id) {
            return Ok(());
        }
        let folder = self.folder(id)?;
        if self.is_local {
            return Ok(());
        }
        let above = depth_in_tree(folder.parent, |id| self.node_if(id))?;
        let above = above.ok_or_else(|| Error::not_found(format!("a folder above {id} is deleted")))?;
        self.depths.insert(id, above + 1);
        Ok(())
    }

    /// Checks that a file can get new content: it has a name that can be reached, as far as that is known.
    ///
    /// # Errors
    /// `NotFound` for a deleted file.
    pub(super) fn may_change(&mut self, id: NodeId) -> Result<()> {
        if self.is_local {
            return Ok(());
        }
        let file = self.node(id)?;
        match file.nlink {
            0 => Err(Error::not_found(format!("node {id} is deleted"))),
            1 if file.name.is_some() => self.reachable(file.parent),
            _ if self.lost_all_names(&file)? => {
                Err(Error::not_found(format!("all folders with a name of node {id} are deleted")))
            }
            _ => Ok(()),
        }
    }

    /// Returns true if a file that has, or had, several names has them in deleted folders only. A file of
    /// which some names are unknown counts as reachable.
    fn lost_all_names(&self, file: &Node) -> Result<bool> {
        // Thousands of names may be in deep folders. A folder that was read before is not in the tree.
        let seen = RefCell::new(HashSet::new());
        let unseen = |id: NodeId| if seen.borrow_mut().insert(id) { self.node_if(id) } else { Ok(None) };
        let is_in_tree = |folder| depth_in_tree(folder, unseen).map(|depth| depth.is_some());
        // The newest name is usually there, and a file may have thousands.
        if file.name.is_some() && is_in_tree(file.parent)? {
            return Ok(false);
        }
        let mut count = 0;
        for (folder, name) in self.links(file.id)? {
            // The file may have left it while it had no other.
            if self.entry(folder, &name)? == Some(file.id) {
                if is_in_tree(folder)? {
                    return Ok(false);
                }
                count += 1;
            }
        }
        Ok(count >= file.nlink)
    }

    /// Returns true if the node is in the tree. A node that has, or had, several names is assumed to be.
    pub fn is_alive(&self, id: NodeId) -> Result<bool> {
        Ok(depth_in_tree(id, |id| self.node_if(id))?.is_some())
    }

    /// Returns true if the node is in the tree, for a device.
    ///
    /// # Errors
    /// `Unavailable` if it is in a folder that is still hidden. If the copy or restore of that folder fails,
    /// nodes that the device puts there are lost with it.
    pub fn is_shown(&self, id: NodeId) -> Result<bool> {
        let depth = depth_in_tree(id, |id| match self.node_if(id)? {
            Some(node) if node.draft && node.is_folder() => {
                Err(Error::unavailable("the folder is still being copied or restored"))
            }
            found => Ok(found),
        })?;
        // The search ends at once only for the root, and for a file that has, or had, several names.
        if depth == Some(0) && id != NodeId::ROOT {
            return Ok(!self.lost_all_names(&self.node(id)?)?);
        }
        Ok(depth.is_some())
    }

    /// Returns true if the node was in the tree before this commit.
    pub fn was_alive(&self, id: NodeId) -> Result<bool> {
        Ok(depth_in_tree(id, |id| self.node_before(id))?.is_some())
    }
}

/// Returns how many folders lead to a node in the tree, itself included and the root not; `None` for a node
/// that is not in the tree. If it has, or had, several names, the folders are not counted.
fn depth_in_tree(id: NodeId, node: impl Fn(NodeId) -> Result<Option<Node>>) -> Result<Option<usize>> {
    let mut at = id;
    // While a mirror receives changes one by one, folders may form a cycle for a moment.
    for depth in 0..=name::DEPTH_MAX {
        if at == NodeId::ROOT {
            return Ok(Some(depth));
        }
        let Some(node) = node(at)?.filter(|node| node.nlink > 0 && (!node.draft || node.is_folder())) else {
            return Ok(None);
        };
        if node.name.is_none() || (!node.is_folder() && node.nlink > 1) {
            return Ok(Some(depth));
        }
        at = node.parent;
    }
    Ok(None)
}
