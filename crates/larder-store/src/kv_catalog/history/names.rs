//! Records which names a node had and when, so that it is found by a former path.
//!
//! A name that a node was created with needs no record until the node leaves it.

use crate::catalog::{Arrival, Deleted, FormerName, OldVersion};
use crate::kv_catalog::keys;
use crate::kv_catalog::txn::Txn;
use larder_core::{Name, Node, NodeId, Result, Timestamp};
use std::collections::BTreeSet;

/// If a creation time is set that is nearer to the true one than this, in nanoseconds, no record of the true
/// one is kept. A device sends a new file within seconds, and each record costs 60 bytes.
const BTIME_NEAR_NS: u64 = 60 * 1_000_000_000;

impl Txn<'_> {
    /// Records that `node` had a name until `until`. A draft needs no record, because it was not visible.
    pub fn leave_name(&mut self, parent: NodeId, name: &Name, node: &Node, until: Timestamp) -> Result<()> {
        if !node.draft {
            self.keep_empty(node, until)?;
            let former = FormerName { parent, name: name.clone(), node: node.id, until };
            self.write(keys::former(parent, name, until, node.id), Some(keys::encode(&former)));
        }
        Ok(())
    }

    /// Records that one of several names of a node was deleted.
    pub(in crate::kv_catalog) fn unlink_name(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
        at: Timestamp,
    ) -> Result<()> {
        if !node.draft {
            self.keep_empty(node, at)?;
            let gone = Deleted { parent, name: name.clone(), node: node.id, at, had_others: true };
            let value = Some(keys::encode(&gone));
            self.write(keys::unlinked(parent, name, at, node.id), value.clone());
            // The purge finds it by the file.
            self.write(keys::unlinked(node.id, name, at, node.id), value);
        }
        Ok(())
    }

    /// Records that a file was empty when it left a name at `until`. Otherwise, that name would seem to have
    /// had the next content: empty content that is replaced in place is not a version.
    fn keep_empty(&mut self, node: &Node, until: Timestamp) -> Result<()> {
        let key = keys::version(node.id, node.version);
        // A device may have a content in this place that only it has.
        if node.is_file() && node.size_bytes() == 0 && self.read(&key)?.is_none() {
            self.write(key, Some(keys::encode(&OldVersion { node: node.clone(), until })));
        }
        Ok(())
    }

    /// Returns up to `limit` keys of the entries of a folder or, if it is empty, of its deleted entries.
    pub(in crate::kv_catalog) fn members(&self, folder: NodeId, limit: usize) -> Result<Vec<Vec<u8>>> {
        let present = self.keys_below(&keys::entries(folder), limit)?;
        if present.is_empty() { self.keys_below(&keys::deleted_in(folder), limit) } else { Ok(present) }
    }

    /// Returns the node of a key that [`Txn::members`] returned; `None` if it was deleted and has another
    /// place by now.
    pub(in crate::kv_catalog) fn member(&self, folder: NodeId, key: &[u8]) -> Result<Option<Node>> {
        if key.starts_with(keys::ENTRIES) {
            return self.named(folder, &keys::name_of(key)?).map(Some);
        }
        let id = keys::decode_id(&key[key.len() - 8..])?;
        Ok(self.node_if(id)?.filter(|node| node.nlink == 0 && node.parent == folder))
    }

    /// Returns true on a device, whose catalog mirrors that of its server.
    pub(in crate::kv_catalog) fn is_mirror(&self) -> Result<bool> {
        Ok(self.read(&keys::mirror_cursor())?.is_some())
    }

    /// Records that a purge has deleted only a part of some folders: a device may still restore them, and no
    /// change says which names are gone. `left` has the entries that the purge found but did not delete: each
    /// folder before its contents, with the key that leads to it. A device that purges its own history
    /// records nothing.
    pub(in crate::kv_catalog) fn note_incomplete(&mut self, left: &[(Node, Option<Vec<u8>>)]) -> Result<()> {
        if self.is_mirror()? {
            return Ok(());
        }
        let above = left.iter().filter_map(|(_, key)| key.as_deref()).map(|key| keys::decode_id(&key[1..9]));
        let mut folders: BTreeSet<NodeId> = above.collect::<Result<_>>()?;
        folders.extend(left.last().map(|(node, _)| node.id));
        for id in folders {
            if let Some(folder) = self.node_if(id)?.filter(Node::is_folder) {
                self.save(&folder.created_again());
            }
        }
        Ok(())
    }

    /// Returns the last name that a file lost at `time` or later while it had others.
    pub(in crate::kv_catalog) fn last_unlinked(
        &self,
        id: NodeId,
        time: Timestamp,
    ) -> Result<Option<Deleted>> {
        let mut last: Option<Deleted> = None;
        for key in self.keys_below(&keys::unlinked_in(id), usize::MAX)? {
            let Some(bytes) = self.read(&key)? else { continue };
            let gone: Deleted = keys::decode(&bytes)?;
            if gone.at >= last.as_ref().map_or(time, |last| last.at) {
                last = Some(gone);
            }
        }
        Ok(last)
    }

    /// Moves a file to the history under one of several names that it lost; the others are forgotten.
    pub(in crate::kv_catalog) fn delete_last(&mut self, mut node: Node, gone: Deleted) {
        for parent in [gone.parent, node.id] {
            self.write(keys::unlinked(parent, &gone.name, gone.at, node.id), None);
        }
        self.write(keys::deleted(gone.parent, &gone.name, gone.at, node.id), Some(keys::encode(&gone)));
        (node.nlink, node.parent, node.name) = (0, gone.parent, Some(gone.name));
        self.save(&node);
    }

    /// Records that `node` gets a name now that it was not created with.
    pub(in crate::kv_catalog) fn arrive(&mut self, parent: NodeId, name: &Name, node: &Node) {
        self.note_arrival(parent, name, Arrival { node: node.id, at: self.at, version: node.version });
    }

    fn note_arrival(&mut self, parent: NodeId, name: &Name, arrival: Arrival) {
        let key = keys::arrival(parent, name, arrival.at, arrival.node);
        self.write(key, Some(keys::encode(&arrival)));
    }

    /// Records the true creation time of `node` for its name, if `given` replaces it by a very different one.
    pub(in crate::kv_catalog) fn keep_btime(&mut self, node: &Node, given: Option<Timestamp>) {
        if let (Some(given), Some(name)) = (given, &node.name)
            && given.0.abs_diff(node.btime.0) > BTIME_NEAR_NS
        {
            let arrival = Arrival { node: node.id, at: node.btime, version: 0 };
            self.note_arrival(node.parent, name, arrival);
        }
    }

    /// Returns the keys of the deletions of a node under a name. A name may have many deletions. So all of
    /// them are read only if the node has changed since the last one, and on a device, where a node may have
    /// been deleted more than once.
    pub(in crate::kv_catalog) fn deletions_of(
        &self,
        node: &Node,
        parent: NodeId,
        name: &Name,
    ) -> Result<Vec<Vec<u8>>> {
        if let Some(last) = &node.name
            && !self.is_local
            && !self.is_mirror()?
        {
            let only = keys::deleted(node.parent, last, node.ctime, node.id);
            if self.read(&only)?.is_some() {
                let is_meant = (node.parent, last) == (parent, name);
                return Ok(Vec::from_iter(is_meant.then_some(only)));
            }
        }
        let mut all = self.keys_below(&keys::deleted_as(parent, name), usize::MAX)?;
        all.retain(|key| key.ends_with(&node.id.0.to_be_bytes()));
        Ok(all)
    }

    /// Deletes the records of a deleted name that node `id` gets back, as if it had kept the name. Returns
    /// true if there were any.
    pub(in crate::kv_catalog) fn resume_name(
        &mut self,
        parent: NodeId,
        name: &Name,
        id: NodeId,
    ) -> Result<bool> {
        let deletions = self.deletions_of(&self.node(id)?, parent, name)?;
        let is_back = !deletions.is_empty();
        deletions.into_iter().for_each(|key| self.write(key, None));
        Ok(self.resume_link(parent, name, id)? || is_back)
    }

    /// Does the same for a file that lost the name while it had others. Reads only the names that the file
    /// itself lost.
    pub(in crate::kv_catalog) fn resume_link(
        &mut self,
        parent: NodeId,
        name: &Name,
        id: NodeId,
    ) -> Result<bool> {
        let mut is_back = false;
        for key in self.keys_below(&keys::unlinked_as(id, name), usize::MAX)? {
            let gone = self.read(&key)?.map(|bytes| keys::decode::<Deleted>(&bytes)).transpose()?;
            if let Some(gone) = gone.filter(|gone| gone.parent == parent) {
                self.write(keys::unlinked(parent, name, gone.at, id), None);
                self.write(key, None);
                is_back = true;
            }
        }
        Ok(is_back)
    }

    /// Replaces the deletion record of a node that is restored under another name than its last one. The node
    /// either had that name until it was deleted, or lost it as one of several (`is_one_of_several`).
    pub(in crate::kv_catalog) fn move_deletion(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
        is_one_of_several: bool,
    ) -> Result<()> {
        for key in self.deletions_of(node, parent, name)? {
            if let Some(bytes) = self.read(&key)? {
                let ended = keys::decode::<Deleted>(&bytes)?.at;
                if is_one_of_several {
                    self.unlink_name(parent, name, node, ended)?;
                } else {
                    self.leave_name(parent, name, node, ended)?;
                }
            }
            self.write(key, None);
        }
        Ok(())
    }
}
