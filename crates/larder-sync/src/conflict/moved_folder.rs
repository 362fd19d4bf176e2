//! Keeps the contents of a folder that one client moved while another client deleted it.
//!
//! `rm -r` deletes a folder's contents one by one. The deleter cancels its unsent deletions, but
//! never takes back a deletion that the server has applied: others have seen the folder without
//! that file, and may have shared the folder since. Only the mover restores files, because only
//! the mover knows which files it saw in the folder.

use super::local;
use super::server_state::ServerState;
use crate::mirror::Mirror;
use crate::outbox::{FollowUp, MirrorStore};
use larder_core::{
    FailedStep, MINUTE_NS, Node, NodeId, OutboxEntry, QueuedEntry, Result, Timestamp,
};
use larder_device_proto::{Origin, RemoteChange};
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_store::catalog::{Location, OutboxStep, PAGE_SIZE, entries, paginate};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

/// Maximum number of descendants to restore one by one. Any others stay in the server's history.
const MAX_DESCENDANTS: usize = 100_000;
/// Deletions at most this many nanoseconds apart count as one operation.
const SAME_DELETION_NS: i64 = MINUTE_NS;

/// A present or former descendant of a folder.
struct Descendant {
    node: NodeId,
    at: Location,
    deleted_at: Option<Timestamp>,
}

impl Mirror {
    /// Handles the folders that the `rejected` entry did not find where it expected them. Returns
    /// true if there were any, in which case the rejection says nothing about the entry itself.
    /// `applied` holds the earlier entries of the request, which have not left the outbox yet.
    pub(crate) fn resolve_removals(
        &self,
        applied: &[QueuedEntry],
        rejected: &OutboxEntry,
        failed: FailedStep,
        changes: &[RemoteChange],
        follow_up: &mut FollowUp,
    ) -> Result<bool> {
        let remote = ServerState::from_changes(changes);
        let mut removals = self.queued_removals.lock();
        let mut is_resolved = false;

        // The outermost folder comes last, and its deletions include all others.
        for (index, step) in rejected.steps.iter().enumerate().rev() {
            if let OutboxStep::Expect { at, file } = step
                && let Some((folder, _)) = *file
                && let Some(number) = removals.entry_of(folder)
            {
                let is_in_place = remote.lookup(at) == Some(folder);
                if !is_in_place && remote.exists(folder) {
                    let is_canceled = self.cancel_removal(folder, number, applied, follow_up)?;
                    if is_canceled {
                        return Ok(true);
                    }
                }
                // The step that marks the folder fails if an ancestor was deleted.
                let failed_node = rejected
                    .steps
                    .get(failed.index)
                    .and_then(OutboxStep::subject);
                let has_failed = index == failed.index || failed_node == Some(folder);
                if !is_in_place || has_failed {
                    removals.stop_expecting(folder);
                    is_resolved = true;
                }
            }
        }
        Ok(is_resolved)
    }

    /// Cancels the unsent part of the `rm -r` that ends with the entry `number`. Returns false if
    /// the folder is only elsewhere because of an unsent move.
    fn cancel_removal(
        &self,
        folder: NodeId,
        number: u64,
        applied: &[QueuedEntry],
        follow_up: &mut FollowUp,
    ) -> Result<bool> {
        let applied: HashSet<u64> = applied.iter().map(|entry| entry.number).collect();
        let mut last_deletions = HashMap::new();
        for entry in self.store.entries_from(0) {
            let entry = entry?;
            if entry.number >= number {
                break;
            }
            if applied.contains(&entry.number) {
                continue;
            }
            if entry.steps.iter().any(|step| moves(step, folder)) {
                return Ok(false);
            }

            // A deletion has to stay if a later step needs its name.
            for name in entry.steps.iter().flat_map(|step| step.touched().names) {
                last_deletions.remove(&name);
            }
            if let [OutboxStep::Unlink { node, at, .. }] = &entry.steps[..] {
                last_deletions.insert(at.clone(), (entry.number, *node));
            }
        }

        // In reverse order, each folder comes before its contents.
        let mut deletions = Vec::from_iter(last_deletions);
        deletions.sort_unstable_by_key(|(_, (number, _))| Reverse(*number));
        let mut spared = HashSet::from([folder]);
        let mut next_at = local::local_node(self.local(), folder)?.map(|node| node.ctime);
        for ((parent, _), (deletion, node)) in deletions {
            if !spared.contains(&parent) {
                continue;
            }
            let deleted_at = local::local_node(self.local(), node)?.map(|node| node.ctime);
            if let (Some(at), Some(next)) = (deleted_at, next_at)
                && next.0.saturating_sub(at.0) > SAME_DELETION_NS
            {
                break;
            }

            next_at = deleted_at;
            spared.insert(node);
            follow_up.canceled.push(deletion);
        }
        follow_up.canceled.reverse();
        follow_up.canceled.push(number);

        let conflict = Conflict {
            ours: folder,
            kind: ConflictKind::Deleted { project: None },
            at: (self.now)(),
        };
        follow_up
            .records
            .extend(self.record_conflict_ops(&conflict)?);
        Ok(true)
    }
}

/// Returns true if `step` gives `folder` a name.
fn moves(step: &OutboxStep, folder: NodeId) -> bool {
    match step {
        OutboxStep::Rename { node, .. }
        | OutboxStep::Undelete { node, .. }
        | OutboxStep::UndeleteEmpty { node, .. } => *node == folder,
        OutboxStep::Exchange { a, b } => a.1 == folder || b.1 == folder,
        _ => false,
    }
}

/// Returns the steps that restore the descendants that `folder` had when this device moved it,
/// parents first. A step has no effect if the server still has its node in the tree.
///
/// Descendants that have moved to another project are left out.
pub(super) fn restore_steps(
    store: &MirrorStore,
    origin: &dyn Origin,
    folder: NodeId,
) -> Result<Vec<OutboxStep>> {
    let Some(top) = local::local_node(store.catalog(), folder)? else {
        return Ok(Vec::new());
    };
    let descendants = descendants(store, folder)?;
    let moved_at = move_time(store, &top)?;

    let ids: Vec<_> = descendants.iter().map(|found| found.node).collect();
    let moved_out = origin.departures(&ids)?;

    let mut restored = HashSet::from([folder]);
    let mut steps = Vec::new();
    for Descendant {
        node,
        at,
        deleted_at,
    } in descendants
    {
        let was_deleted_earlier = deleted_at.is_some_and(|time| time < moved_at);
        if !restored.contains(&at.0) || was_deleted_earlier || moved_out.contains_key(&node) {
            continue;
        }

        restored.insert(node);
        steps.push(OutboxStep::Undelete { node, to: at });
    }
    Ok(steps)
}

/// Returns when this device gave `folder` its name.
fn move_time(store: &MirrorStore, folder: &Node) -> Result<Timestamp> {
    let catalog = store.catalog();
    let at = local::location_of(catalog, folder)?;
    let mut time = folder.ctime;
    for arrival in paginate(|last| catalog.arrivals(&at, last, PAGE_SIZE)) {
        let arrival = arrival?;
        if arrival.node == folder.id {
            time = arrival.at;
        }
    }
    Ok(time)
}

/// Returns the last node of each name below `top`, unless this device has deleted it.
fn descendants(store: &MirrorStore, top: NodeId) -> Result<Vec<Descendant>> {
    let catalog = store.catalog();
    let mut found = Vec::new();
    // While a mirror receives changes one by one, folders may form a cycle.
    let mut seen = HashSet::from([top]);
    let mut folders = VecDeque::from([top]);

    while let Some(folder) = folders.pop_front() {
        let limit = MAX_DESCENDANTS.saturating_sub(found.len());
        let mut children = BTreeMap::new();
        for deletion in paginate(|last| catalog.deleted_page(folder, last, PAGE_SIZE)).take(limit) {
            let deletion = deletion?;
            children.insert(deletion.name, (deletion.node, Some(deletion.at)));
        }
        for entry in entries(catalog, folder).take(limit) {
            let entry = entry?;
            children.insert(entry.name, (entry.node.id, None));
        }

        for (name, (id, deleted_at)) in children {
            let Some(node) = local::local_node(catalog, id)? else {
                continue;
            };
            let is_wanted = match deleted_at {
                None => !node.draft,
                Some(_) => store.is_removed_on_server(id)?,
            };
            if !is_wanted || seen.contains(&id) {
                continue;
            }

            seen.insert(id);
            if node.is_folder() {
                folders.push_back(id);
            }
            found.push(Descendant {
                node: id,
                at: (folder, name),
                deleted_at,
            });
        }
    }
    Ok(found)
}
