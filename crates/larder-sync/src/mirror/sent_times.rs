//! The times of nodes that a device sends to its server with its changes.
//!
//! All entries of one push carry the present times of a node, which are those of its last local change.

use crate::outbox::{MirrorStore, record_server_ctime};
use larder_core::{Node, NodeId, QueuedEntry, Result, Timestamp, existing};
use larder_protocol::RemoteChange;
use larder_store::catalog::{AHEAD_MAX_NS, NodeTimes, OutboxEntry};
use larder_store::kv_catalog::Txn;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The times that were sent, by node; `None` for a node that no longer exists.
#[derive(Default)]
pub(super) struct OwnTimes(HashMap<NodeId, Option<NodeTimes>>);

impl OwnTimes {
    /// Returns an outbox entry as it is sent to the server.
    pub(super) fn entry(&mut self, queued: &QueuedEntry, store: &MirrorStore) -> Result<OutboxEntry> {
        let mut nodes: Vec<NodeId> = queued.steps.iter().flat_map(|step| step.touches().nodes).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let mut times = Vec::with_capacity(nodes.len());
        for id in nodes {
            let sent = match self.0.entry(id) {
                Entry::Occupied(sent) => *sent.get(),
                Entry::Vacant(free) => *free.insert(times_of(id, store)?),
            };
            times.extend(sent);
        }
        Ok(OutboxEntry { op_id: queued.op_id, steps: queued.steps.clone(), times })
    }

    /// Records the server's ctime of each node whose times the server accepted, or rejected because its clock
    /// is too far behind. In both cases the local times stay.
    pub(super) fn record_accepted(&self, txn: &mut Txn<'_>, news: &[RemoteChange]) -> Result<()> {
        for change in news {
            let (RemoteChange::Name { node: Some(there), .. } | RemoteChange::Node(there)) = change else {
                continue;
            };
            let Node { id, ctime, .. } = there.node;
            if let Some(Some(sent)) = self.0.get(&id)
                && (sent.ctime == ctime || sent.ctime.0.saturating_sub(ctime.0) > AHEAD_MAX_NS)
            {
                record_server_ctime(txn, id, ctime)?;
            }
        }
        Ok(())
    }
}

/// Returns the local times of a node, and the server's ctime of it.
fn times_of(id: NodeId, store: &MirrorStore) -> Result<Option<NodeTimes>> {
    let node = existing(store.catalog().node(id))?.filter(|node| node.nlink > 0);
    let Some(node) = node else { return Ok(None) };
    let seen: Option<Timestamp> = store.server_ctime(id)?.filter(|seen| *seen != node.ctime);
    let mtime = node.is_folder().then_some(node.mtime);
    Ok(Some(NodeTimes { node: id, seen, mtime, ctime: node.ctime }))
}
