//! The node timestamps that a device sends along with its changes.
//!
//! Every entry in a push carries a node's current timestamps, which come from its latest local
//! change. If the entry renames or removes a file, it also says when that happened. The server
//! needs that time to tell whether the next file with the name is a saved version or unrelated.

use crate::outbox::{MirrorStore, record_server_ctime};
use larder_core::{
    Location, NameChange, NameTiming, Node, NodeId, OutboxStep, QueuedEntry, Result, Timestamp,
    existing,
};
use larder_device_proto::RemoteChange;
use larder_store::catalog::{
    Deleted, FormerName, MAX_CLOCK_SKEW_NS, NodeTimes, OutboxEntry, PAGE_SIZE, is_backup_name,
    paginate,
};
use larder_store::kv_catalog::{Txn, saves};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The maximum number of unsent saves of one file that [`departure_time`] follows.
const MAX_MERGED_SAVES: usize = 1000;

/// The times that one push has sent.
#[derive(Default)]
pub(super) struct SentTimes {
    /// `None` for a node that no longer exists.
    nodes: HashMap<NodeId, Option<NodeTimes>>,
}

impl SentTimes {
    /// Returns an outbox entry as it is sent to the server.
    pub(super) fn entry(
        &mut self,
        queued: &QueuedEntry,
        store: &MirrorStore,
    ) -> Result<OutboxEntry> {
        let mut nodes: Vec<NodeId> = queued
            .steps
            .iter()
            .flat_map(|step| step.touched().nodes)
            .collect();
        nodes.sort_unstable();
        nodes.dedup();

        let mut times = Vec::with_capacity(nodes.len());
        let mut name_changes = Vec::new();
        for id in nodes {
            let sent = match self.nodes.entry(id) {
                Entry::Occupied(sent) => *sent.get(),
                Entry::Vacant(vacant) => *vacant.insert(local_times(id, store)?),
            };
            if let Some(sent) = sent {
                times.push(sent);
            }
            if let Some(timing) = name_change_time(id, &queued.steps, store)? {
                name_changes.push(NameChange { node: id, timing });
            }
        }

        Ok(OutboxEntry {
            op_id: queued.op_id,
            steps: queued.steps.clone(),
            times,
            name_changes,
        })
    }

    /// Records the server's ctime for each node whose times the server either accepted, or rejected
    /// because the server's clock is too far behind. In both cases the node keeps its local times.
    pub(super) fn record_accepted(
        &self,
        txn: &mut Txn<'_>,
        changes: &[RemoteChange],
    ) -> Result<()> {
        for change in changes {
            let (RemoteChange::Name {
                node: Some(remote), ..
            }
            | RemoteChange::Node(remote)) = change
            else {
                continue;
            };
            let Node { id, ctime, .. } = remote.node;
            let Some(Some(sent)) = self.nodes.get(&id) else {
                continue;
            };
            let is_accepted = sent.ctime == ctime;
            let is_server_behind = sent.ctime.0.saturating_sub(ctime.0) > MAX_CLOCK_SKEW_NS;
            if is_accepted || is_server_behind {
                record_server_ctime(txn, id, ctime)?;
            }
        }
        Ok(())
    }
}

/// Returns a node's local times, along with its last known ctime on the server if that differs from
/// the local ctime.
fn local_times(id: NodeId, store: &MirrorStore) -> Result<Option<NodeTimes>> {
    let node = existing(store.catalog().node(id))?.filter(|node| node.nlink > 0);
    let Some(node) = node else { return Ok(None) };
    let base_ctime: Option<Timestamp> = store.server_ctime(id)?.filter(|seen| *seen != node.ctime);
    let mtime = node.is_folder().then_some(node.mtime);
    Ok(Some(NodeTimes {
        node: id,
        base_ctime,
        mtime,
        ctime: node.ctime,
    }))
}

/// Returns when a file was renamed or removed, if `steps` do that. For a new name, only says if it
/// is not a save.
fn name_change_time(
    id: NodeId,
    steps: &[OutboxStep],
    store: &MirrorStore,
) -> Result<Option<NameTiming>> {
    for step in steps {
        let at = match step {
            // A rename of an unsent file is merged into its creation.
            OutboxStep::Create { at, node } if node.node.id == id && node.node.is_file() => {
                if step.is_renamed_creation() {
                    let time = arrival_time(id, at, store)?;
                    return time
                        .map(|time| store.departure_timing(id, time))
                        .transpose();
                }
                if store.departure_timing(id, node.node.btime)? == NameTiming::NotASave {
                    return Ok(Some(NameTiming::NotASave));
                }
                continue;
            }
            OutboxStep::Link { node, at, .. } if *node == id => {
                if let Some(time) = arrival_time(id, at, store)?
                    && store.departure_timing(id, time)? == NameTiming::NotASave
                {
                    return Ok(Some(NameTiming::NotASave));
                }
                continue;
            }
            OutboxStep::Unlink { node, at, .. } if *node == id => at,
            OutboxStep::Rename { node, from, .. } if *node == id => from,
            OutboxStep::Rename {
                over: Some((node, _)),
                to,
                ..
            } if *node == id => to,
            OutboxStep::Exchange { a: (at, node), .. }
            | OutboxStep::Exchange { b: (at, node), .. }
                if *node == id =>
            {
                at
            }
            _ => continue,
        };

        return match existing(store.catalog().node(id))? {
            Some(file) if file.is_file() => departure_time(&file, at, store).map(Some),
            _ => Ok(None),
        };
    }
    Ok(None)
}

/// Returns when `file` was last moved to the name `at`.
fn arrival_time(file: NodeId, at: &Location, store: &MirrorStore) -> Result<Option<Timestamp>> {
    let mut time = None;
    for arrival in paginate(|last| store.catalog().arrivals(at, last, PAGE_SIZE)) {
        let arrival = arrival?;
        if arrival.node == file {
            time = Some(arrival.at);
        }
    }
    Ok(time)
}

/// Returns when `file` lost the name `at`.
///
/// An editor may save by replacing the file: A with B, and then B with C. If B is never sent, the
/// server sees C follow A. This therefore returns when B lost the name.
fn departure_time(file: &Node, at: &Location, store: &MirrorStore) -> Result<NameTiming> {
    let catalog = store.catalog();
    // The file may have been created on a machine whose clock is ahead.
    let earliest = file.btime.min(file.ctime);
    let since = Timestamp(earliest.0.saturating_sub(MAX_CLOCK_SKEW_NS).max(0));

    // These two records only serve as the positions at which the listings below start.
    let (parent, name) = at.clone();
    let deletion = Deleted {
        parent,
        name: name.clone(),
        node: file.id,
        at: since,
        had_other_links: false,
    };
    let former = FormerName {
        parent,
        name,
        node: file.id,
        moved_at: since,
    };

    let deleted = catalog.deletions_at(at, Some(&deletion), MAX_MERGED_SAVES)?;
    let moved = catalog.former_names(at, Some(&former), MAX_MERGED_SAVES)?;
    let mut departures: Vec<_> = deleted
        .iter()
        .map(|deleted| (deleted.at, deleted.node))
        .collect();
    departures.extend(moved.iter().map(|moved| (moved.moved_at, moved.node)));
    departures.sort_unstable();

    let Some(own) = departures.iter().rposition(|(_, id)| *id == file.id) else {
        return store.departure_timing(file.id, file.ctime);
    };
    let (mut time, mut last) = departures[own];

    let mut successor = saves::successor(catalog, file.id, at)?;
    for &(left_at, id) in &departures[own + 1..] {
        if successor != Some(id) || store.pending_step_count(id)? > 0 {
            break;
        }
        let Some(version) = existing(catalog.node(id))? else {
            break;
        };

        // The last save may be unfinished, but a version that was just renamed ends the series.
        successor = saves::successor(catalog, id, at)?;
        let may_be_in_save = version.name.is_some_and(|name| {
            (version.parent, &name) == (at.0, &at.1) || is_backup_name(&name, &at.1)
        });
        if successor.is_none() && !may_be_in_save {
            break;
        }
        (time, last) = (left_at, id);
    }
    store.departure_timing(last, time)
}
