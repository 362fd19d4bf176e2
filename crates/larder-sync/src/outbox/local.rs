//! Applies the changes made on a device, and queues them in the same commit.
//!
//! A later change is coalesced into the last entry of its node if one step can express both and that entry is
//! open. A new file that was renamed before is created under its last name.
//! `larder-store/src/catalog/entry_ops.rs` turns steps into operations again. A new kind of step needs both.

use super::queue::QueueState;
use super::{file_removal, keys, known_entries, link_counts, marks, queue, rewrite};
use larder_core::{CREATE_XATTRS_BYTES, Error, Node, NodeId, NodeWithXattrs, OutboxStep, Result};
use larder_store::catalog::{Op, Unlink};
use larder_store::kv_catalog::Txn;

/// Names and values of extended attributes.
type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// Applies a local change and queues it.
pub(super) fn apply(txn: &mut Txn<'_>, op: Op) -> Result<()> {
    link_counts::link_names_before(txn, &op)?;
    let Some(steps) = steps_of(txn, &op)? else {
        return match op {
            Op::Unlink { parent, .. } => {
                txn.apply_local(op)?;
                file_removal::queue_mtime(txn, parent)
            }
            // This raises the version, but the server's next state must still count as newer.
            Op::SetAttrs { node, .. } => {
                txn.apply_local(op)?;
                marks::mark_stale(txn, node)
            }
            _ => txn.apply_local(op),
        };
    };
    let publishes = match &op {
        Op::SetContent { node, .. } => Some(txn.node(*node)?).filter(|node| node.draft),
        _ => None,
    };
    let draft = match &op {
        Op::Create { parent, name, node } if node.draft => Some((*parent, name.clone())),
        _ => None,
    };
    let made = match &op {
        Op::Create { node, .. } => Some(node.id),
        _ => None,
    };
    txn.apply_local(op)?;
    for step in &steps {
        let restored = if let OutboxStep::Undelete { node, .. } = step { Some(*node) } else { None };
        if let Some(id) = step.removes().or(restored) {
            file_removal::forget_removal(txn, id)?;
        }
    }
    if let Some(spot) = draft {
        // The version of its folder is now above the server's.
        marks::mark_stale(txn, spot.0)?;
        return marks::mark_draft(txn, &spot);
    }
    if let Some(id) = publishes.as_ref().map(|node| node.id).or(made) {
        let node = txn.node(id)?;
        if node.is_folder() {
            known_entries::know_all_names(txn, id)?;
        }
        let spot =
            (node.parent, node.name.clone().ok_or_else(|| Error::corrupt(format!("node {id} has no name")))?);
        let (created, rest) = with_xattrs(txn, node)?;
        queue::append(txn, vec![OutboxStep::Create { at: spot.clone(), node: Box::new(created) }])?;
        for (name, value) in rest {
            queue::append(txn, vec![OutboxStep::Xattr { node: id, name, value: Some(value) }])?;
        }
        return if publishes.is_some() {
            marks::unmark(txn, keys::mark_name(spot.0, &spot.1)).map(drop)
        } else {
            Ok(())
        };
    }
    steps.into_iter().try_for_each(|step| queue_step(txn, step))
}

/// Returns the steps that send `op`, given the state before it; `None` if nothing is to be sent.
fn steps_of(txn: &Txn<'_>, op: &Op) -> Result<Option<Vec<OutboxStep>>> {
    // Not visible to others: a draft, or a node that is open but has no name left.
    let is_own = |id: NodeId| txn.node(id).map(|node| node.draft || node.nlink == 0);
    let step = match op {
        Op::Create { .. } => return Ok(Some(Vec::new())),
        Op::SetContent { node, head, mtime, base, .. } => {
            let before = txn.node(*node)?;
            if before.draft {
                return Ok(Some(Vec::new()));
            }
            if before.nlink == 0 {
                // The removal is queued already, and content after it would restore the file.
                return Err(Error::not_found(format!("node {node} was removed")));
            }
            let was = base.as_ref().or(before.head()).cloned();
            OutboxStep::Content { node: *node, was, head: head.clone(), mtime: *mtime }
        }
        // Run as root, SQLite sets each file's owner again whenever it opens the file.
        Op::SetAttrs { node, attrs } if attrs.are_of(&txn.node(*node)?) => return Ok(None),
        Op::SetAttrs { node, attrs } if !is_own(*node)? => OutboxStep::Attrs { node: *node, attrs: *attrs },
        Op::SetXattr { node, name, value, .. } if !is_own(*node)? => {
            OutboxStep::Xattr { node: *node, name: name.clone(), value: value.clone() }
        }
        Op::Link { node, parent, name } => OutboxStep::Link { node: *node, at: (*parent, name.clone()) },
        Op::Unlink { parent, name, what } => {
            let node = txn.named(*parent, name)?;
            if node.draft {
                return Ok(None);
            }
            let was = node.head().filter(|_| node.nlink == 1).cloned();
            OutboxStep::Unlink { at: (*parent, name.clone()), node: node.id, was, what: (*what).into() }
        }
        Op::Rename { from, to, .. } => {
            let node = txn.named(from.0, &from.1)?;
            let target = txn.entry(to.0, &to.1)?.map(|id| txn.node(id)).transpose()?;
            // rename(2): if both names lead to the same node, nothing changes.
            if target.as_ref().is_some_and(|target| target.id == node.id) {
                return Ok(None);
            }
            // The server does not have drafts, so the name is free there.
            let replaced = target.filter(|target| !target.draft);
            let over = replaced.map(|t| (t.id, t.head().filter(|_| t.nlink == 1).cloned()));
            OutboxStep::Rename { node: node.id, from: from.clone(), to: to.clone(), over }
        }
        Op::Exchange { a, b } => {
            let one = txn.named(a.0, &a.1)?.id;
            let two = txn.named(b.0, &b.1)?.id;
            OutboxStep::Exchange { a: (a.clone(), one), b: (b.clone(), two) }
        }
        Op::Revive { node, .. } if txn.node(*node)?.draft || txn.is_shown(*node)? => return Ok(None),
        Op::Undelete { node, to } | Op::Revive { node, to } => {
            let undelete = OutboxStep::Undelete { node: *node, to: to.clone() };
            return Ok(Some(
                [undelete].into_iter().chain(file_removal::unsent_content(txn, *node)?).collect(),
            ));
        }
        _ => return Ok(None),
    };
    Ok(Some(vec![step]))
}

/// Returns a node with the extended attributes that fit into one step, and the others.
fn with_xattrs(txn: &Txn<'_>, node: Node) -> Result<(NodeWithXattrs, Xattrs)> {
    let mut xattrs = Vec::new();
    let mut rest = Vec::new();
    let mut bytes = 0;
    for name in txn.xattr_names(node.id)? {
        let value = txn.xattr(node.id, &name)?.unwrap_or_default();
        bytes += name.len() + value.len();
        if bytes <= CREATE_XATTRS_BYTES { &mut xattrs } else { &mut rest }.push((name, value));
    }
    Ok((NodeWithXattrs::new(node, xattrs), rest))
}

/// Queues a step. It may cancel entries of a file that it removes, or change one.
fn queue_step(txn: &mut Txn<'_>, mut step: OutboxStep) -> Result<()> {
    if let Some(id) = step.removes() {
        let dropped = file_removal::drop_unsent_contents(txn, id)?;
        if dropped.creation.is_empty() {
            if let Some(was) = dropped.was {
                step.expect_removed(was);
            }
        } else {
            file_removal::cancel_creation(txn, dropped.creation)?;
            let OutboxStep::Rename { node, to, over, .. } = &mut step else { return Ok(()) };
            *over = file_removal::take_removal(txn, to, *node)?;
        }
    }
    if rename_creation(txn, &step)? { Ok(()) } else { queue::coalesce_or_append(txn, step) }
}

/// Creates a node under its new name if `step` renames one that the server does not have yet. Returns
/// false if the rename needs an entry of its own: the server may have the node, the node replaces another
/// one, or other entries refer to it or to its new name. If one of these frees the name, the server must
/// not carry that out long before it has the new content.
///
/// The creation moves to the end of the outbox, because an entry behind its old place may create the new
/// folder. No entry in between depends on it. It keeps its id, by which the server recognises the old
/// entry if this device is restored from a backup.
fn rename_creation(txn: &mut Txn<'_>, step: &OutboxStep) -> Result<bool> {
    let OutboxStep::Rename { node, to, over: None, .. } = step else { return Ok(false) };
    let only = marks::of_node(txn, *node)?.filter(|mark| mark.count == 1);
    let entry = only.map(|mark| queue::queued(txn, mark.last)).transpose()?.flatten();
    let Some(entry) = entry else { return Ok(false) };
    let [OutboxStep::Create { at: from, node: made }] = &entry.steps[..] else { return Ok(false) };
    // The only entry that refers to a folder may create something in it.
    if made.node.id != *node || marks::of_name(txn, to)?.is_some() || queue::is_sent(txn, entry.number)? {
        return Ok(false);
    }
    let from = from.clone();
    queue::append_as(txn, entry.op_id, vec![OutboxStep::Create { at: to.clone(), node: made.clone() }])?;
    marks::release_name(txn, &from)?;
    queue::dequeue(txn, entry)?;
    if from.0 != to.0 {
        file_removal::queue_mtime(txn, from.0)?;
    }
    Ok(true)
}

/// Starts a session, and then removes the drafts that a crash left. If this device was restored from a
/// backup, it has no record of what it has sent since. So all entries count as sent. The removal adds
/// entries with ids of the new session, because those that would follow in the last one may be in use.
pub(crate) fn start_session(txn: &mut Txn<'_>, run: u64) -> Result<()> {
    rewrite::note_sent(txn, u64::MAX, Vec::new())?;
    let state = queue::queue_state(txn)?;
    queue::save_queue_state(txn, QueueState { run, ..state });
    // On a device, only files can be drafts.
    for Node { parent, name, .. } in txn.drafts()? {
        let name = name.ok_or_else(|| Error::corrupt("draft without a name"))?;
        apply(txn, Op::Unlink { parent, name, what: Unlink::File })?;
    }
    Ok(())
}
