//! The times of nodes that a device sends to its server with its changes.
//!
//! All entries of one push carry the present times of a node, which are those of its last local change.

use larder_core::{NodeId, Result, Timestamp, existing};
use larder_protocol::RemoteChange;
use larder_store::catalog::{AHEAD_MAX_NS, NodeTimes, Op, Outbox, OutboxEntry, QueuedEntry};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The times that were sent, by node; `None` for a node that no longer exists.
#[derive(Default)]
pub(super) struct OwnTimes(HashMap<NodeId, Option<NodeTimes>>);

impl OwnTimes {
    /// Returns an outbox entry as it is sent to the server; `kept` is the local catalog.
    pub(super) fn entry(&mut self, queued: &QueuedEntry, kept: &dyn Outbox) -> Result<OutboxEntry> {
        let mut nodes: Vec<NodeId> = queued.steps.iter().flat_map(|step| step.touches().nodes).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let mut times = Vec::with_capacity(nodes.len());
        for id in nodes {
            let sent = match self.0.entry(id) {
                Entry::Occupied(sent) => *sent.get(),
                Entry::Vacant(free) => *free.insert(times_of(id, kept)?),
            };
            times.extend(sent);
        }
        Ok(OutboxEntry { op_id: queued.op_id, steps: queued.steps.clone(), times })
    }

    /// Returns the operations that record the server's ctime of each node whose times the server accepted, or
    /// rejected because its clock is too far behind. In both cases the local times stay.
    pub(super) fn taken(&self, news: &[RemoteChange]) -> Vec<Op> {
        let nodes = news.iter().filter_map(|news| match news {
            RemoteChange::Name { node, .. } => node.as_deref(),
            RemoteChange::Node(node) => Some(&**node),
            RemoteChange::Gone(_) => None,
        });
        let sent = |id: &NodeId| self.0.get(id).copied().flatten().map(|times| times.ctime);
        let is_kept = |sent: Timestamp, there: Timestamp| {
            sent == there || sent.0.saturating_sub(there.0) > AHEAD_MAX_NS
        };
        nodes
            .filter(|there| sent(&there.node.id).is_some_and(|sent| is_kept(sent, there.node.ctime)))
            .map(|there| Op::RecordServerCtime { node: there.node.id, ctime: there.node.ctime })
            .collect()
    }
}

/// Returns the local times of a node, and the server's ctime of it.
fn times_of(id: NodeId, kept: &dyn Outbox) -> Result<Option<NodeTimes>> {
    let node = existing(kept.node(id))?.filter(|node| node.nlink > 0);
    let Some(node) = node else { return Ok(None) };
    let seen: Option<Timestamp> = kept.server_ctime(id)?.filter(|seen| *seen != node.ctime);
    let mtime = node.is_folder().then_some(node.mtime);
    Ok(Some(NodeTimes { node: id, seen, mtime, ctime: node.ctime }))
}
