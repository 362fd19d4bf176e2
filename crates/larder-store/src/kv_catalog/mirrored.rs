//! The additional parts of a mirror's catalog: the outbox, and the chunks that may exist only on this device.
//! The mirror must keep these chunks; it can fetch all others from its server.

use super::pages::Pages;
use super::{KvCatalog, keys, marks, queue, versioned_records};
use crate::catalog::{OldVersion, Outbox, OutboxStep, QueueState, QueuedEntry};
use crate::chunks::ChunkStore;
use crate::kv::Kv;
use larder_core::{ChunkId, Name, Node, NodeId, Result, Timestamp};
use std::collections::HashSet;
use std::sync::atomic::Ordering;

impl KvCatalog {
    /// Returns true on a device, whose catalog mirrors that of its server.
    pub(super) fn is_mirror(&self) -> Result<bool> {
        Ok(self.kv.get(&keys::mirror_cursor())?.is_some())
    }

    /// Calls `live` for every chunk that a mirror must keep: those of unsent contents, of nodes with unsent
    /// changes, of drafts, of the local history, of records and of the nodes `in_use`. Also calls it for the
    /// manifest pages of other contents that list a chunk stored here. Returns the number of unreadable
    /// pages, as [`KvCatalog::mark`] does.
    ///
    /// Chunks put under a lease before or during this call must stay leased until it returns. Then every
    /// chunk that a node refers to is leased, or reported, or available from the server.
    pub fn mark_own(
        &self,
        chunks: &dyn ChunkStore,
        in_use: &HashSet<NodeId>,
        mut live: impl FnMut(&ChunkId),
    ) -> Result<u64> {
        let mut own = Pages::new(chunks, true);
        let mut servers = Pages::new(chunks, true);
        let mut changed = in_use.clone();
        self.each(keys::MARKED_NODES, |key, _| {
            changed.insert(keys::decode_id(&key[1..])?);
            Ok(true)
        })?;
        self.each(keys::HEADS, |_, value| {
            own.mark(&versioned_records::decode_head(value)?, &mut live)?;
            Ok(true)
        })?;
        self.each(keys::NODES, |_, value| {
            let node: Node = keys::decode(value)?;
            let Some(head) = node.head() else { return Ok(true) };
            // The server may never have had a deleted node.
            if node.draft || node.nlink == 0 || changed.contains(&node.id) {
                own.mark(head, &mut live)?;
            } else {
                servers.mark_useful(head, &mut live)?;
            }
            Ok(true)
        })?;
        for prefix in [keys::VERSIONS, keys::INTERIMS] {
            self.each(prefix, |_, value| {
                if let Some(head) = keys::decode::<OldVersion>(value)?.node.head() {
                    own.mark(head, &mut live)?;
                }
                Ok(true)
            })?;
        }
        // Last, because content moves from nodes to the history and to the outbox.
        self.each(keys::QUEUE, |key, value| {
            for head in
                queue::decode(keys::queue_number(key)?, value)?.steps.iter().filter_map(OutboxStep::head)
            {
                own.mark(head, &mut live)?;
            }
            Ok(true)
        })?;
        Ok(own.unread)
    }
}

impl Outbox for KvCatalog {
    fn queued(&self, number: u64, limit: usize) -> Result<Vec<QueuedEntry>> {
        let known = self.first_queued.load(Ordering::Relaxed);
        // Read before the scan: an entry added during it has at least this number.
        let next = self.queue_state()?.next;
        let after = number.max(known).checked_sub(1).map(keys::queued);
        let pairs = self.kv.scan(keys::QUEUE, after.as_deref(), limit)?;
        let entry = |(key, value): &(Vec<u8>, Vec<u8>)| queue::decode(keys::queue_number(key)?, value);
        let entries = pairs.iter().map(entry).collect::<Result<Vec<_>>>()?;
        if number <= known && limit > 0 {
            let first = entries.first().map_or(next, |entry| entry.number);
            self.first_queued.fetch_max(first, Ordering::Relaxed);
        }
        Ok(entries)
    }

    fn queue_state(&self) -> Result<QueueState> {
        Ok(self.kv.get(keys::QUEUE_STATE)?.map(|bytes| keys::decode(&bytes)).transpose()?.unwrap_or_default())
    }

    fn queued_times(&self, node: NodeId, name: Option<&Name>) -> Result<u32> {
        let key = name.map_or_else(|| keys::mark_node(node), |name| keys::mark_name(node, name));
        self.kv.get(&key)?.map_or(Ok(0), |mark| marks::times(&mark))
    }

    fn server_ctime(&self, node: NodeId) -> Result<Option<Timestamp>> {
        self.kv.get(&keys::server_ctime(node))?.map(|bytes| keys::decode(&bytes)).transpose()
    }
}
