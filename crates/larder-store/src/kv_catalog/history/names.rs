//! Records which names a node had and when, so that it can be found by a former path.
//!
//! A node's original name needs no record until the node leaves it. A period that has ended is
//! never changed: a node that gets a name back starts a new period, so that it does not appear to
//! have had the name all along.

use crate::catalog::{Arrival, ArrivalKind, Deleted, FormerName};
use crate::kv_catalog::keys;
use crate::kv_catalog::txn::Txn;
use larder_core::{
    ErrorKind, GENERATION_XATTR, Name, Node, NodeId, Result, SECOND_NS, Timestamp, parse_generation,
};
use std::collections::BTreeSet;

/// A new file that is published within this many nanoseconds counts as visible since its creation.
/// This saves a record for nearly every file that a mount creates.
const SHORT_DRAFT_NS: i64 = SECOND_NS;

/// What a deletion record becomes when its node is restored.
#[derive(Clone, Copy)]
pub(in crate::kv_catalog) enum RetireAs {
    FormerName,
    /// A removed hard link, which can still be restored.
    RemovedLink,
}

impl Txn<'_> {
    /// Records that `node` had a name until `moved_at`. A draft needs no record, because it was not
    /// visible.
    pub fn record_former_name(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
        moved_at: Timestamp,
    ) {
        if !node.draft {
            let former = FormerName {
                parent,
                name: name.clone(),
                node: node.id,
                moved_at,
            };
            self.write(
                keys::former(parent, name, moved_at, node.id),
                Some(keys::encode(&former)),
            );
        }
    }

    /// Records the removal of one of a node's several hard links.
    pub(in crate::kv_catalog) fn record_removed_link(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
        at: Timestamp,
    ) {
        if !node.draft {
            let deletion = Deleted {
                parent,
                name: name.clone(),
                node: node.id,
                at,
                had_other_links: true,
            };
            let value = Some(keys::encode(&deletion));
            self.write(keys::unlinked(parent, name, at, node.id), value.clone());
            // Store a second copy keyed by the file, which is how the purge finds it.
            self.write(keys::unlinked(node.id, name, at, node.id), value);
        }
    }

    /// Returns up to `limit` keys of the entries of a folder or, if it is empty, of its deleted
    /// entries.
    pub(in crate::kv_catalog) fn child_keys(
        &self,
        folder: NodeId,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>> {
        let present = self.keys_with_prefix(&keys::entries(folder), limit)?;
        if present.is_empty() {
            self.keys_with_prefix(&keys::deleted_in_folder(folder), limit)
        } else {
            Ok(present)
        }
    }

    /// Returns the node for a key from [`Txn::child_keys`], or `None` if the key is a deletion
    /// record and the node has since moved elsewhere.
    pub(in crate::kv_catalog) fn child_node(
        &self,
        folder: NodeId,
        key: &[u8],
    ) -> Result<Option<Node>> {
        if key.starts_with(keys::ENTRIES) {
            return self.lookup(folder, &keys::parse_name(key)?).map(Some);
        }
        // The key of a deletion record ends with the node's id.
        let id = keys::decode_id(&key[key.len() - 8..])?;
        Ok(self
            .find_node(id)?
            .filter(|node| node.nlink == 0 && node.parent == folder))
    }

    /// Returns true on a device, whose catalog mirrors its server's catalog.
    pub(in crate::kv_catalog) fn is_mirror(&self) -> Result<bool> {
        Ok(self.read(&keys::mirror_cursor())?.is_some())
    }

    /// Returns the [generation](GENERATION_XATTR) of a node. A damaged value counts as 0.
    pub fn generation(&self, id: NodeId) -> Result<u64> {
        match self.xattr(id, GENERATION_XATTR) {
            Err(error) if error.kind() == ErrorKind::Corrupt => Ok(0),
            value => Ok(parse_generation(value?.as_deref())),
        }
    }

    /// Sets the generation of a node, without changing its version or ctime.
    pub fn set_generation(&mut self, id: NodeId, generation: u64) {
        self.put_xattr(
            id,
            GENERATION_XATTR,
            Some(generation.to_be_bytes().to_vec()),
        );
    }

    /// Advances the generation of folders that a purge has only partly deleted, because a device
    /// may still restore such a folder, and no change feed entry says which names are gone. Does
    /// nothing on a device that is purging its own history.
    ///
    /// `remaining` lists the nodes that the purge found but did not delete, each with the key that
    /// points to it. Folders come before their contents.
    pub(in crate::kv_catalog) fn mark_partly_purged(
        &mut self,
        remaining: &[(Node, Option<Vec<u8>>)],
    ) -> Result<()> {
        if self.is_mirror()? {
            return Ok(());
        }
        // The purge has entered the parent of each remaining node, and was working on the last
        // node. Each key starts with the parent's id.
        let parents = remaining
            .iter()
            .filter_map(|(_, key)| key.as_deref())
            .map(keys::parse_id);
        let mut folders: BTreeSet<NodeId> = parents.collect::<Result<_>>()?;
        if let Some((last, _)) = remaining.last() {
            folders.insert(last.id);
        }
        for id in folders {
            if self.find_node(id)?.is_some_and(|node| node.is_folder()) {
                self.set_generation(id, self.generation(id)?.wrapping_add(1));
            }
        }
        Ok(())
    }

    /// Returns the most recent hard link removed from a file at or after `time` while the file had
    /// other links.
    pub(in crate::kv_catalog) fn last_unlinked(
        &self,
        id: NodeId,
        time: Timestamp,
    ) -> Result<Option<Deleted>> {
        let mut last: Option<Deleted> = None;
        // Each removed link has a second record, whose key has the file in place of the folder.
        for key in self.keys_with_prefix(&keys::unlinked_in_folder(id), usize::MAX)? {
            let Some(bytes) = self.read(&key)? else {
                continue;
            };
            let deletion: Deleted = keys::decode(&bytes)?;
            let is_newest = last.as_ref().is_none_or(|last| deletion.at >= last.at);
            if deletion.at >= time && is_newest {
                last = Some(deletion);
            }
        }
        Ok(last)
    }

    /// Moves a file to the history, recording it as deleted under the name in `deletion`, a hard
    /// link that the file lost earlier. The other links are forgotten.
    pub(in crate::kv_catalog) fn move_to_history(&mut self, mut node: Node, deletion: Deleted) {
        // A removed link is recorded twice: under its folder, and under the file itself.
        for parent in [deletion.parent, node.id] {
            self.write(
                keys::unlinked(parent, &deletion.name, deletion.at, node.id),
                None,
            );
        }
        self.write(
            keys::deleted(deletion.parent, &deletion.name, deletion.at, node.id),
            Some(keys::encode(&deletion)),
        );
        node.nlink = 0;
        node.parent = deletion.parent;
        node.name = Some(deletion.name);
        self.save(&node);
    }

    /// Records that `node` is getting a name other than by its creation.
    pub(in crate::kv_catalog) fn record_arrival(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
    ) -> Result<()> {
        // If the node left this name at the same instant, its period continues. An arrival and a
        // departure with the same time therefore always mean that the node arrived first.
        let departure = keys::former(parent, name, self.at, node.id);
        if self.read(&departure)?.is_some() {
            self.write(departure, None);
        } else {
            self.write_arrival(
                parent,
                name,
                Arrival {
                    node: node.id,
                    at: self.at,
                    kind: ArrivalKind::Linked {
                        version: node.version,
                    },
                },
            );
        }
        Ok(())
    }

    fn write_arrival(&mut self, parent: NodeId, name: &Name, arrival: Arrival) {
        let key = keys::arrival(parent, name, arrival.at, arrival.node);
        self.write(key, Some(keys::encode(&arrival)));
    }

    /// Records the creation time of `node`, if a client is about to replace it with `new_btime`.
    pub(in crate::kv_catalog) fn record_original_btime(
        &mut self,
        node: &Node,
        new_btime: Option<Timestamp>,
    ) {
        if new_btime.is_some_and(|new_btime| new_btime != node.btime) {
            self.record_creation(node, node.btime);
        }
    }

    /// Records that a new file becomes visible now, if it has been a draft for a while.
    pub(in crate::kv_catalog) fn record_publication(&mut self, file: &Node) {
        if self.at.0.saturating_sub(file.btime.0) > SHORT_DRAFT_NS {
            self.record_creation(file, self.at);
        }
    }

    fn record_creation(&mut self, node: &Node, at: Timestamp) {
        if let Some(name) = &node.name {
            self.write_arrival(
                node.parent,
                name,
                Arrival {
                    node: node.id,
                    at,
                    kind: ArrivalKind::Created,
                },
            );
        }
    }

    /// Returns the keys of a node's deletion records under a name. A name can have many deletions,
    /// so this first tries the one key that matches the node's ctime. All deletions of the name are
    /// scanned only if the node has changed since its last deletion, or on a device, where a node
    /// may have been deleted more than once.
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
                return Ok(if is_match {
                    vec![expected_key]
                } else {
                    Vec::new()
                });
            }
        }
        let mut matching_keys =
            self.keys_with_prefix(&keys::deleted_with_name(parent, name), usize::MAX)?;
        matching_keys.retain(|key| key.ends_with(&node.id.0.to_be_bytes()));
        Ok(matching_keys)
    }

    /// Converts the records of a node's deletion under a name, because the node is no longer
    /// deleted. Returns true if there were any records.
    pub(in crate::kv_catalog) fn retire_deletions(
        &mut self,
        parent: NodeId,
        name: &Name,
        node: &Node,
        retire_as: RetireAs,
    ) -> Result<bool> {
        let mut had_record = false;
        for key in self.deletion_keys(node, parent, name)? {
            let Some(bytes) = self.read(&key)? else {
                continue;
            };
            let deleted_at = keys::decode::<Deleted>(&bytes)?.at;
            match retire_as {
                RetireAs::RemovedLink => self.record_removed_link(parent, name, node, deleted_at),
                RetireAs::FormerName => self.record_former_name(parent, name, node, deleted_at),
            }
            self.write(key, None);
            had_record = true;
        }
        Ok(had_record)
    }

    /// Like `retire_deletions`, for a hard link that was removed while the file had others. Scans
    /// only the names that this file lost.
    pub(in crate::kv_catalog) fn retire_removed_links(
        &mut self,
        parent: NodeId,
        name: &Name,
        file: &Node,
    ) -> Result<bool> {
        let mut had_record = false;
        for key in self.keys_with_prefix(&keys::unlinked_with_name(file.id, name), usize::MAX)? {
            let Some(bytes) = self.read(&key)? else {
                continue;
            };
            let deletion: Deleted = keys::decode(&bytes)?;
            if deletion.parent == parent {
                self.record_former_name(parent, name, file, deletion.at);
                self.write(keys::unlinked(parent, name, deletion.at, file.id), None);
                self.write(key, None);
                had_record = true;
            }
        }
        Ok(had_record)
    }
}
