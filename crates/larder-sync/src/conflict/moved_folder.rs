//! Keeps the contents of a folder that one client moved while another client deleted it.
//!
//! `rm -r` deletes a folder's contents one by one. The device that arrives second cancels its
//! unsent deletions, if any, and restores the contents that are already deleted.
//!
//! A deletion that the server had confirmed before the folder was removed is final. Others have
//! seen the folder without that file, and may have shared the folder since.

use super::local;
use super::server_state::ServerState;
use crate::mirror::Mirror;
use crate::outbox::{FollowUp, Mark, MirrorStore};
use larder_core::{
    FailedStep, MINUTE_NS, Node, NodeId, OutboxEntry, QueuedEntry, Result, Timestamp,
};
use larder_device_proto::{Origin, RemoteChange};
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_policy::conflict::Side;
use larder_store::catalog::{Location, OutboxStep, PAGE_SIZE, entries, paginate};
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
                if !is_in_place || index == failed.index {
                    removals.stop_expecting(folder);
                    is_resolved = true;
                }
            }
        }
        Ok(is_resolved)
    }

    /// Cancels the `rm -r` that ends with the entry `number`, and restores whatever it has already
    /// deleted. Returns false if the folder is only elsewhere because of an unsent move.
    fn cancel_removal(
        &self,
        folder: NodeId,
        number: u64,
        applied: &[QueuedEntry],
        follow_up: &mut FollowUp,
    ) -> Result<bool> {
        let applied: HashSet<u64> = applied.iter().map(|entry| entry.number).collect();
        let mut unsent_deletions = HashMap::new();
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
            if let [OutboxStep::Unlink { node, at, .. }] = &entry.steps[..] {
                unsent_deletions.insert((*node, at.clone()), entry.number);
            }
        }

        for step in restore_steps(&self.store, &*self.origin, folder, Side::Local)? {
            if let OutboxStep::Undelete { node, to } = &step
                && let Some(deletion) = unsent_deletions.get(&(*node, to.clone()))
            {
                follow_up.canceled.push(*deletion);
            } else {
                follow_up.steps.push(step);
            }
        }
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

/// Returns the steps that restore the descendants that `folder` had when this device moved or
/// deleted it, parents first. A step has no effect if the server still has its node in the tree.
///
/// Descendants that a split has moved to another project are left out.
pub(super) fn restore_steps(
    store: &MirrorStore,
    origin: &dyn Origin,
    folder: NodeId,
    deleter: Side,
) -> Result<Vec<OutboxStep>> {
    let Some(top) = local::local_node(store.catalog(), folder)? else {
        return Ok(Vec::new());
    };
    let descendants = descendants(store, folder, deleter)?;

    let start = match deleter {
        Side::Local => deletion_start(&top, &descendants),
        Side::Remote => move_time(store, &top)?,
    };

    let ids: Vec<_> = descendants.iter().map(|found| found.node).collect();
    let split = origin.split_projects(&ids)?;

    let mut restored = HashSet::from([folder]);
    let mut steps = Vec::new();
    for Descendant {
        node,
        at,
        deleted_at,
    } in descendants
    {
        let was_deleted_earlier = deleted_at.is_some_and(|time| time < start);
        if !restored.contains(&at.0) || was_deleted_earlier || split.contains_key(&node) {
            continue;
        }

        restored.insert(node);
        steps.push(OutboxStep::Undelete { node, to: at });
    }
    Ok(steps)
}

/// Returns the start of the run of deletions that ended with the deletion of `top`.
fn deletion_start(top: &Node, descendants: &[Descendant]) -> Timestamp {
    let mut times: Vec<_> = descendants
        .iter()
        .filter_map(|found| found.deleted_at)
        .collect();
    times.sort_unstable();

    let mut start = top.ctime;
    for at in times.into_iter().rev() {
        if start.0.saturating_sub(at.0) > SAME_DELETION_NS {
            break;
        }
        start = start.min(at);
    }
    start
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

/// Returns the last node of each name below `top`, if it is present or `deleter` has deleted it.
fn descendants(store: &MirrorStore, top: NodeId, deleter: Side) -> Result<Vec<Descendant>> {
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
            let is_wanted = match (deleted_at, deleter) {
                (None, _) => !node.draft,
                (Some(_), Side::Remote) => store.is_removed_on_server(id)?,
                (Some(_), Side::Local) => is_removed_with_folder(store, &node)?,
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

/// Returns true if this device has deleted `node`, and the server had not confirmed that yet when
/// this device removed the node's folder.
fn is_removed_with_folder(store: &MirrorStore, node: &Node) -> Result<bool> {
    if node.nlink > 0 || store.is_removed_on_server(node.id)? {
        return Ok(false);
    }
    Ok(store.pending_step_count(node.id)? > 0
        || Mark::RemovedWithFolder.is_set(store.catalog(), node.id)?)
}
