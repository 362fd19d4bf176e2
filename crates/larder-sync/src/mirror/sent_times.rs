//! The node timestamps that a device sends along with its changes.
//!
//! Every entry in a push carries a node's current timestamps, which come from its latest local change.

use crate::outbox::{MirrorStore, record_server_ctime};
use larder_core::{Node, NodeId, QueuedEntry, Result, Timestamp, existing};
use larder_device_proto::RemoteChange;
use larder_store::catalog::{MAX_CLOCK_SKEW_NS, NodeTimes, OutboxEntry};
use larder_store::kv_catalog::Txn;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The times that were sent, by node; `None` for a node that no longer exists.
#[derive(Default)]
pub(super) struct SentTimes(HashMap<NodeId, Option<NodeTimes>>);

impl SentTimes {
    /// Returns an outbox entry as it is sent to the server.
    pub(super) fn entry(&mut self, queued: &QueuedEntry, store: &MirrorStore) -> Result<OutboxEntry> {
        let mut nodes: Vec<NodeId> = queued.steps.iter().flat_map(|step| step.touched().nodes).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let mut times = Vec::with_capacity(nodes.len());
        for id in nodes {
            let sent = match self.0.entry(id) {
                Entry::Occupied(sent) => *sent.get(),
                Entry::Vacant(vacant) => *vacant.insert(local_times(id, store)?),
            };
            times.extend(sent);
        }
        Ok(OutboxEntry { op_id: queued.op_id, steps: queued.steps.clone(), times })
    }

    /// Records the server's ctime for each node whose times the server either accepted, or rejected because
    /// the server's clock is too far behind. In both cases the node keeps its local times.
    pub(super) fn record_accepted(&self, txn: &mut Txn<'_>, changes: &[RemoteChange]) -> Result<()> {
        for change in changes {
            let (RemoteChange::Name { node: Some(remote), .. } | RemoteChange::Node(remote)) = change else {
                continue;
            };
            let Node { id, ctime, .. } = remote.node;
            if let Some(Some(sent)) = self.0.get(&id)
                && (sent.ctime == ctime || sent.ctime.0.saturating_sub(ctime.0) > MAX_CLOCK_SKEW_NS)
            {
                record_server_ctime(txn, id, ctime)?;
            }
        }
        Ok(())
    }
}

/// Returns a node's local times, along with its last known ctime on the server if that differs from the local
/// ctime.
fn local_times(id: NodeId, store: &MirrorStore) -> Result<Option<NodeTimes>> {
    let node = existing(store.catalog().node(id))?.filter(|node| node.nlink > 0);
    let Some(node) = node else { return Ok(None) };
    let base_ctime: Option<Timestamp> = store.server_ctime(id)?.filter(|seen| *seen != node.ctime);
    let mtime = node.is_folder().then_some(node.mtime);
    Ok(Some(NodeTimes { node: id, base_ctime, mtime, ctime: node.ctime }))
}
