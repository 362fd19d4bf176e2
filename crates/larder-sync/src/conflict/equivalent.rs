//! Finds the server's equivalent of a locally created node: an identical file, or a folder to merge
//! with.

use super::local;
use super::server_state::ServerState;
use crate::outbox::MirrorStore;
use larder_core::{Attrs, DAY_NS, Node, NodeId, NodeWithXattrs, QueuedEntry, Result, existing};
use larder_store::catalog::{Location, OutboxStep, PAGE_SIZE, entries, paginate};

/// A file counts as new if it was last changed within this time (one day) of its creation.
/// Applications rename a new file as soon as it is complete.
const MAX_NEW_AGE_NS: i64 = DAY_NS;

/// The node or name for which to search the outbox.
#[derive(Clone, Copy)]
enum TouchedItem<'a> {
    Node(NodeId),
    Name(&'a Location),
}

/// Returns the server's folder at `at` if the new folder `created` can be merged into it. This
/// requires that no name occurs in both folders, and that `created` has not been renamed, moved or
/// removed since it was created.
pub(super) fn mergeable_folder(
    store: &MirrorStore,
    at: &Location,
    created: &NodeWithXattrs,
    remote: &ServerState,
) -> Result<Option<NodeWithXattrs>> {
    let (parent, name) = at;
    if !created.node.is_folder() || !remote.exists(*parent) {
        return Ok(None);
    }
    let Some(theirs) = remote.lookup(at).and_then(|id| remote.folders.get(&id)) else {
        return Ok(None);
    };
    let id = created.node.id;
    let local_entry = store.catalog().lookup(*parent, name);
    if !local_entry.is_ok_and(|node| node.id == id) {
        return Ok(None);
    }

    let moves_or_removes_folder = |step: &OutboxStep| match step {
        OutboxStep::Rename { node, over, .. } => {
            *node == id || over.as_ref().is_some_and(|(replaced, _)| *replaced == id)
        }
        OutboxStep::Exchange {
            a: (_, a),
            b: (_, b),
        } => *a == id || *b == id,
        OutboxStep::Unlink { node, .. }
        | OutboxStep::Undelete { node, .. }
        | OutboxStep::UndeleteEmpty { node, .. } => *node == id,
        _ => false,
    };
    // If the server's folder is known locally, it was moved or deleted here, and the name now
    // belongs to a different folder.
    if store.catalog().node(theirs.node.id).is_ok()
        || is_any_queued(store, TouchedItem::Name(at), None, moves_or_removes_folder)?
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

/// Returns true if the server's file at `at` is identical to `file`, and neither has any other
/// local changes. Also applies to symlinks and special files.
pub(super) fn is_same_file(
    store: &MirrorStore,
    at: &Location,
    file: &NodeWithXattrs,
    remote: &ServerState,
) -> Result<bool> {
    let created = &file.node;
    // In a deleted folder, the file would not be visible.
    if created.is_folder() || !remote.exists(at.0) {
        return Ok(false);
    }
    let Some(server_id) = remote.identical_node_at(at, created, &file.xattrs) else {
        return Ok(false);
    };

    // Another client may have moved the server's file to this name. If that file has pending local
    // changes, the two files will not stay identical.
    if store.pending_step_count(server_id)? > 0 {
        return Ok(false);
    }

    let is_other_change = |step: &OutboxStep| match step {
        OutboxStep::Create { node, .. } if node.node.id == created.id => false,
        step => step.touched().nodes.contains(&created.id),
    };
    let is_changed = is_any_queued(store, TouchedItem::Node(created.id), None, is_other_change)?;
    Ok(!is_changed)
}

/// Returns true if the target of a rejected rename is an identical file on the server, and neither
/// file has any other local changes. The renamed file must be new and have no other hard links,
/// because share links and favorites refer to a file by id, and hard links must keep referring to
/// the same file.
///
/// A link counts as a rename if the old name has been removed since. Git stores objects that way.
pub(super) fn is_rename_onto_identical(
    store: &MirrorStore,
    renamed: &OutboxStep,
    remote: &ServerState,
) -> Result<bool> {
    let (id, to, over) = match renamed {
        OutboxStep::Rename { node, to, over, .. } => (node, to, over),
        OutboxStep::Link { node, at } => (node, at, &None),
        _ => return Ok(false),
    };
    let Some(file) = remote.node(*id) else {
        return Ok(false);
    };
    if file.is_folder() || file.nlink != 1 || !remote.exists(to.0) {
        return Ok(false);
    }
    let Some(server_id) = remote.identical_node_at(to, file, remote.xattrs_of(*id)) else {
        return Ok(false);
    };

    // One pending step on the server's file is allowed if it is the rename itself, replacing that
    // file.
    let replaces_server_file = matches!(over, Some((replaced, _)) if *replaced == server_id);
    let allowed_steps = if replaces_server_file { 1 } else { 0 };
    let is_new_file = local::local_node(store.catalog(), *id)?
        .is_some_and(|file| file.nlink == 1 && is_new(&file));
    if !is_new_file || store.pending_step_count(server_id)? > allowed_steps {
        return Ok(false);
    }

    let is_other_change = |step: &OutboxStep| match step {
        OutboxStep::Unlink { at, .. } if at != to => false,
        // Git touches an object instead of storing it again.
        OutboxStep::Attrs {
            attrs:
                Attrs {
                    mode: None,
                    uid: None,
                    gid: None,
                    ..
                },
            ..
        } => false,
        step => step != renamed && step.touched().nodes.contains(id),
    };
    let is_changed = is_any_queued(store, TouchedItem::Node(*id), None, is_other_change)?;
    Ok(!is_changed)
}

/// Returns true if an entry other than `rejected` will create the node on the server. The rejected
/// entry may create the node too, but the server did not apply it.
pub(super) fn is_created_later(store: &MirrorStore, id: NodeId, rejected: u64) -> Result<bool> {
    let creates =
        |step: &OutboxStep| matches!(step, OutboxStep::Create { node, .. } if node.node.id == id);
    is_any_queued(store, TouchedItem::Node(id), Some(rejected), creates)
}

/// Returns true if an unsent move has given `folder` its local name `at`.
pub(super) fn is_move_queued(store: &MirrorStore, folder: NodeId, at: &Location) -> Result<bool> {
    if store.pending_name_step_count(at.0, &at.1)? == 0 {
        return Ok(false);
    }
    has_step(store, None, |step| match step {
        OutboxStep::Rename { node, .. } => *node == folder,
        OutboxStep::Exchange { a, b } => a.1 == folder || b.1 == folder,
        _ => false,
    })
}

/// Returns true if an outbox entry other than `except` has a step that satisfies `matches_step`.
/// The predicate must only accept steps that touch the item `touching`.
fn is_any_queued(
    store: &MirrorStore,
    touching: TouchedItem<'_>,
    except: Option<u64>,
    matches_step: impl Fn(&OutboxStep) -> bool,
) -> Result<bool> {
    let step_count = match touching {
        TouchedItem::Node(id) => store.pending_step_count(id)?,
        TouchedItem::Name((folder, name)) => store.pending_name_step_count(*folder, name)?,
    };
    // The count includes the rejected step that the caller is resolving. Usually that is the only
    // step, and the outbox, which may be long, need not be scanned.
    if step_count <= 1 {
        return Ok(false);
    }
    has_step(store, except, matches_step)
}

/// Like `is_any_queued`, but always scans the outbox.
fn has_step(
    store: &MirrorStore,
    except: Option<u64>,
    matches_step: impl Fn(&OutboxStep) -> bool,
) -> Result<bool> {
    let next_number = |last: Option<&QueuedEntry>| last.map_or(0, |last| last.number + 1);
    for entry in paginate(|last| store.queued(next_number(last), PAGE_SIZE)) {
        let entry = entry?;
        if Some(entry.number) != except && entry.steps.iter().any(&matches_step) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_new(file: &Node) -> bool {
    file.ctime.0.saturating_sub(file.btime.0) <= MAX_NEW_AGE_NS
}
