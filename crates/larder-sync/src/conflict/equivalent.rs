//! Claimed → rewritten. Finds the server's counterpart of a node that was created here: an equal file, or a
//! folder to merge with.

use super::local;
use super::server_state::ServerState;
use crate::outbox::MirrorStore;
use larder_core::{DAY_NS, Node, NodeId, NodeWithXattrs, QueuedEntry, Result, existing};
use larder_store::catalog::{Location, OutboxStep, PAGE, entries, paged};

/// The longest time from the creation of a file to its last change here, in nanoseconds, with which it counts
/// as new: a day. Programs rename a new file once it is complete.
const NEW_MAX_NS: i64 = DAY_NS;

/// The node or name that the searched steps touch.
#[derive(Clone, Copy)]
enum TouchedItem<'a> {
    Node(NodeId),
    Name(&'a Location),
}

/// Returns the server's folder at `at` if the new folder `made` can be merged into it: they have no name
/// in common, and `made` was not renamed, moved or removed since.
pub(super) fn same_folder(
    store: &MirrorStore,
    at: &Location,
    made: &NodeWithXattrs,
    remote: &ServerState,
) -> Result<Option<NodeWithXattrs>> {
    let theirs = remote.named(at).and_then(|id| remote.folders.get(&id));
    let is_folder = made.node.is_folder() && remote.is_alive(at.0);
    let Some(theirs) = theirs.filter(|_| is_folder) else { return Ok(None) };
    let id = made.node.id;
    if !store.catalog().lookup(at.0, &at.1).is_ok_and(|node| node.id == id) {
        return Ok(None);
    }
    let is_named = |step: &OutboxStep| match step {
        OutboxStep::Rename { node, over, .. } => *node == id || over.as_ref().is_some_and(|o| o.0 == id),
        OutboxStep::Exchange { a, b } => a.1 == id || b.1 == id,
        OutboxStep::Unlink { node, .. } | OutboxStep::Undelete { node, .. } => *node == id,
        _ => false,
    };
    // If the server's folder is known here, it was moved or removed here, and the name now belongs to
    // another one.
    if store.catalog().node(theirs.node.id).is_ok()
        || is_any_queued(store, TouchedItem::Name(at), None, is_named)?
    {
        return Ok(None);
    }
    for entry in entries(store.catalog(), id) {
        if existing(store.catalog().lookup(theirs.node.id, &entry?.name))?.is_some() {
            return Ok(None);
        }
    }
    Ok(Some(theirs.clone()))
}

/// Returns true if the server's file at `at` equals `file`, and nothing else was done with either of them
/// here. They may also be symlinks or special files.
pub(super) fn is_same_file(
    store: &MirrorStore,
    at: &Location,
    file: &NodeWithXattrs,
    remote: &ServerState,
) -> Result<bool> {
    let made = &file.node;
    // In a deleted folder, the file would not be visible.
    if made.is_folder() || !remote.is_alive(at.0) {
        return Ok(false);
    }
    let Some(there) = remote.equal_at(at, made, &file.xattrs) else { return Ok(false) };
    // Another client may have moved it there. With changes from here, it will not stay equal.
    if store.queued_times(there, None)? > 0 {
        return Ok(false);
    }
    let is_other = |step: &OutboxStep| match step {
        OutboxStep::Create { node, .. } if node.node.id == made.id => false,
        step => step.touches().nodes.contains(&made.id),
    };
    Ok(!is_any_queued(store, TouchedItem::Node(made.id), None, is_other)?)
}

/// Returns true if the new name of a refused rename leads to an equal file at the server, and nothing
/// else was done with either of them here. The renamed file must be new and have no other name: share
/// links and favourites refer to a file by its id, and two names to the same file.
pub(super) fn is_same_renamed(
    store: &MirrorStore,
    renamed: &OutboxStep,
    remote: &ServerState,
) -> Result<bool> {
    let OutboxStep::Rename { node: id, to, over, .. } = renamed else { return Ok(false) };
    let is_single = |file: &&Node| !file.is_folder() && file.nlink == 1 && remote.is_alive(to.0);
    let file = remote.nodes.get(id).and_then(Option::as_ref).filter(is_single);
    let there = file.and_then(|file| remote.equal_at(to, file, remote.xattrs_of(*id)));
    let Some(there) = there else { return Ok(false) };
    // The rename itself may replace it.
    let own = u32::from(over.as_ref().is_some_and(|over| over.0 == there));
    if !local::kept_node(store.catalog(), *id)?.is_some_and(|file| is_new(&file))
        || store.queued_times(there, None)? > own
    {
        return Ok(false);
    }
    let is_other = |step: &OutboxStep| step != renamed && step.touches().nodes.contains(id);
    Ok(!is_any_queued(store, TouchedItem::Node(*id), None, is_other)?)
}

/// Returns true if an entry other than `refused` will create the node at the server. The refused one may
/// create it, too, but the server did not accept that.
pub(super) fn is_created_later(store: &MirrorStore, id: NodeId, refused: u64) -> Result<bool> {
    let makes = |step: &OutboxStep| matches!(step, OutboxStep::Create { node, .. } if node.node.id == id);
    is_any_queued(store, TouchedItem::Node(id), Some(refused), makes)
}

/// Returns true if an entry other than `except` has a step that `is_one` accepts, which must touch the
/// item. The step that the caller handles also touches it, so there must be a second one.
fn is_any_queued(
    store: &MirrorStore,
    touching: TouchedItem<'_>,
    except: Option<u64>,
    is_one: impl Fn(&OutboxStep) -> bool,
) -> Result<bool> {
    let times = match touching {
        TouchedItem::Node(id) => store.queued_times(id, None)?,
        TouchedItem::Name((folder, name)) => store.queued_times(*folder, Some(name))?,
    };
    // Usually there is none, and the outbox may be long.
    if times <= 1 {
        return Ok(false);
    }
    let after = |last: Option<&QueuedEntry>| last.map_or(0, |last| last.number + 1);
    for entry in paged(|last| store.queued(after(last), PAGE)) {
        let entry = entry?;
        if Some(entry.number) != except && entry.steps.iter().any(&is_one) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_new(file: &Node) -> bool {
    file.ctime.0.saturating_sub(file.btime.0) <= NEW_MAX_NS
}
