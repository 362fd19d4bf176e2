//! Records which names a node had and when, so that it can be found by a former path.
//!
//! A node's original name needs no record until the node leaves it.

use crate::catalog::{Arrival, Deleted, FormerName, OldVersion};
use crate::kv_catalog::keys;
use crate::kv_catalog::txn::Txn;
use larder_core::{Name, Node, NodeId, Result, Timestamp};
use std::collections::BTreeSet;

/// If a client sets a creation time within this many nanoseconds of the real one, the real one is not
/// recorded. A device uploads a new file within seconds, and each record costs 60 bytes.
const BTIME_TOLERANCE_NS: u64 = 60 * 1_000_000_000;

impl Txn<'_> {
    /// Records that `node` had a name until `moved_at`. A draft needs no record, because it was not visible.
    pub fn record_former_name(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
        moved_at: Timestamp,
    ) -> Result<()> {
        if !node.draft {
            self.record_empty_version(node, moved_at)?;
            let former = FormerName { parent, name: name.clone(), node: node.id, moved_at };
            self.write(keys::former(parent, name, moved_at, node.id), Some(keys::encode(&former)));
        }
        Ok(())
    }

    /// Records the removal of one of a node's several hard links.
    pub(in crate::kv_catalog) fn record_removed_link(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
        at: Timestamp,
    ) -> Result<()> {
        if !node.draft {
            self.record_empty_version(node, at)?;
            let deletion = Deleted { parent, name: name.clone(), node: node.id, at, had_other_links: true };
            let value = Some(keys::encode(&deletion));
            self.write(keys::unlinked(parent, name, at, node.id), value.clone());
            // Store a second copy keyed by the file, which is how the purge finds it.
            self.write(keys::unlinked(node.id, name, at, node.id), value);
        }
        Ok(())
    }

    /// Records that a file was empty when it left a name at `ended_at`. Empty content that is overwritten in
    /// place is not kept as a version, so without this record the name would appear to have had the next
    /// content.
    fn record_empty_version(&mut self, node: &Node, ended_at: Timestamp) -> Result<()> {
        let key = keys::version(node.id, node.version);
        // On a device, this key may already hold content that exists nowhere else.
        if node.is_file() && node.size_bytes() == 0 && self.read(&key)?.is_none() {
            self.write(key, Some(keys::encode(&OldVersion { node: node.clone(), ended_at })));
        }
        Ok(())
    }

    /// Returns up to `limit` keys of the entries of a folder or, if it is empty, of its deleted entries.
    pub(in crate::kv_catalog) fn child_keys(&self, folder: NodeId, limit: usize) -> Result<Vec<Vec<u8>>> {
        let present = self.keys_with_prefix(&keys::entries(folder), limit)?;
        if present.is_empty() {
            self.keys_with_prefix(&keys::deleted_in_folder(folder), limit)
        } else {
            Ok(present)
        }
    }

    /// Returns the node for a key from [`Txn::child_keys`], or `None` if the key is a deletion record and the
    /// node has since moved elsewhere.
    pub(in crate::kv_catalog) fn child_node(&self, folder: NodeId, key: &[u8]) -> Result<Option<Node>> {
        if key.starts_with(keys::ENTRIES) {
            return self.lookup(folder, &keys::parse_name(key)?).map(Some);
        }
        let id = keys::decode_id(&key[key.len() - 8..])?;
        Ok(self.find_node(id)?.filter(|node| node.nlink == 0 && node.parent == folder))
    }

    /// Returns true on a device, whose catalog mirrors its server's catalog.
    pub(in crate::kv_catalog) fn is_mirror(&self) -> Result<bool> {
        Ok(self.read(&keys::mirror_cursor())?.is_some())
    }

    /// Marks folders that a purge has only partly deleted. The marker is needed because a device may still
    /// restore such a folder, and no change feed entry says which names are gone. Does nothing on a device
    /// that is purging its own history.
    ///
    /// `remaining` lists the nodes that the purge found but did not delete, each with the key that points to
    /// it. Folders come before their contents.
    pub(in crate::kv_catalog) fn mark_partly_purged(
        &mut self,
        remaining: &[(Node, Option<Vec<u8>>)],
    ) -> Result<()> {
        if self.is_mirror()? {
            return Ok(());
        }
        let parents =
            remaining.iter().filter_map(|(_, key)| key.as_deref()).map(|key| keys::decode_id(&key[1..9]));
        let mut folders: BTreeSet<NodeId> = parents.collect::<Result<_>>()?;
        folders.extend(remaining.last().map(|(node, _)| node.id));
        for id in folders {
            if let Some(folder) = self.find_node(id)?.filter(Node::is_folder) {
                self.save(&folder.with_purge_marker());
            }
        }
        Ok(())
    }

    /// Returns the most recent hard link removed from a file at or after `time` while the file had other
    /// links.
    pub(in crate::kv_catalog) fn last_unlinked(
        &self,
        id: NodeId,
        time: Timestamp,
    ) -> Result<Option<Deleted>> {
        let mut last: Option<Deleted> = None;
        for key in self.keys_with_prefix(&keys::unlinked_in_folder(id), usize::MAX)? {
            let Some(bytes) = self.read(&key)? else { continue };
            let deletion: Deleted = keys::decode(&bytes)?;
            if deletion.at >= last.as_ref().map_or(time, |last| last.at) {
                last = Some(deletion);
            }
        }
        Ok(last)
    }

    /// Moves a file to the history, recording it as deleted under the name in `deletion`, a hard link that
    /// the file lost earlier. The other links are forgotten.
    pub(in crate::kv_catalog) fn move_to_history(&mut self, mut node: Node, deletion: Deleted) {
        for parent in [deletion.parent, node.id] {
            self.write(keys::unlinked(parent, &deletion.name, deletion.at, node.id), None);
        }
        self.write(
            keys::deleted(deletion.parent, &deletion.name, deletion.at, node.id),
            Some(keys::encode(&deletion)),
        );
        (node.nlink, node.parent, node.name) = (0, deletion.parent, Some(deletion.name));
        self.save(&node);
    }

    /// Records that `node` is getting a name other than the one it was created with.
    pub(in crate::kv_catalog) fn record_arrival(&mut self, parent: NodeId, name: &Name, node: &Node) {
        self.write_arrival(parent, name, Arrival { node: node.id, at: self.at, version: node.version });
    }

    fn write_arrival(&mut self, parent: NodeId, name: &Name, arrival: Arrival) {
        let key = keys::arrival(parent, name, arrival.at, arrival.node);
        self.write(key, Some(keys::encode(&arrival)));
    }

    /// Records the real creation time of `node` under its name, if `new_btime` is about to replace it with a
    /// very different time.
    pub(in crate::kv_catalog) fn record_original_btime(&mut self, node: &Node, new_btime: Option<Timestamp>) {
        if let (Some(new_btime), Some(name)) = (new_btime, &node.name)
            && new_btime.0.abs_diff(node.btime.0) > BTIME_TOLERANCE_NS
        {
            let arrival = Arrival { node: node.id, at: node.btime, version: 0 };
            self.write_arrival(node.parent, name, arrival);
        }
    }

    /// Returns the keys of a node's deletion records under a name. A name can have many deletions, so this
    /// first tries the one key that matches the node's ctime. All deletions of the name are scanned only if
    /// the node has changed since its last deletion, or on a device, where a node may have been deleted more
    /// than once.
    pub(in crate::kv_catalog) fn deletion_keys(
        &self,
        node: &Node,
        parent: NodeId,
        name: &Name,
    ) -> Result<Vec<Vec<u8>>> {
        if let Some(last_name) = &node.name
            && !self.is_local
            && !self.is_mirror()?
        {
            let expected_key = keys::deleted(node.parent, last_name, node.ctime, node.id);
            if self.read(&expected_key)?.is_some() {
                let is_match = (node.parent, last_name) == (parent, name);
                return Ok(Vec::from_iter(is_match.then_some(expected_key)));
            }
        }
        let mut matching_keys = self.keys_with_prefix(&keys::deleted_with_name(parent, name), usize::MAX)?;
        matching_keys.retain(|key| key.ends_with(&node.id.0.to_be_bytes()));
        Ok(matching_keys)
    }

    /// Removes the deletion records of a name that node `id` is getting back, as if it had never lost the
    /// name. Returns true if there were any.
    pub(in crate::kv_catalog) fn undo_name_deletion(
        &mut self,
        parent: NodeId,
        name: &Name,
        id: NodeId,
    ) -> Result<bool> {
        let deletions = self.deletion_keys(&self.node(id)?, parent, name)?;
        let had_record = !deletions.is_empty();
        deletions.into_iter().for_each(|key| self.write(key, None));
        Ok(self.undo_link_removal(parent, name, id)? || had_record)
    }

    /// Like `undo_name_deletion`, but for a hard link that was removed while the file had others. Scans only
    /// the names that this file lost.
    pub(in crate::kv_catalog) fn undo_link_removal(
        &mut self,
        parent: NodeId,
        name: &Name,
        id: NodeId,
    ) -> Result<bool> {
        let mut had_record = false;
        for key in self.keys_with_prefix(&keys::unlinked_with_name(id, name), usize::MAX)? {
            let deletion = self.read(&key)?.map(|bytes| keys::decode::<Deleted>(&bytes)).transpose()?;
            if let Some(deletion) = deletion.filter(|deletion| deletion.parent == parent) {
                self.write(keys::unlinked(parent, name, deletion.at, id), None);
                self.write(key, None);
                had_record = true;
            }
        }
        Ok(had_record)
    }

    /// Replaces the deletion record of a node that is restored under a different name. The old name is
    /// recorded as a former name, or as a removed hard link if `has_other_links`.
    pub(in crate::kv_catalog) fn replace_deletion_record(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
        has_other_links: bool,
    ) -> Result<()> {
        for key in self.deletion_keys(node, parent, name)? {
            if let Some(bytes) = self.read(&key)? {
                let deleted_at = keys::decode::<Deleted>(&bytes)?.at;
                if has_other_links {
                    self.record_removed_link(parent, name, node, deleted_at)?;
                } else {
                    self.record_former_name(parent, name, node, deleted_at)?;
                }
            }
            self.write(key, None);
        }
        Ok(())
    }
}
