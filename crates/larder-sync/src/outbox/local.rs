//! Applies local changes and queues them in the outbox, in the same commit.
//!
//! A change is coalesced into its node's last entry if that entry is still open (not yet claimed
//! for sending) and one step can express both. A new file that is renamed before being sent is
//! created directly under its final name. Neither applies to content that `versions` keeps.
//!
//! `larder-store/src/catalog/entry_ops.rs` converts steps back into operations, so a new kind of
//! step needs changes in both places.

use super::outdated::Item;
use super::queue::QueueState;
use super::xattrs::with_xattrs;
use super::{
    conflicts, dirty, file_removal, keys, known_entries, link_counts, queue, rewrite, versions,
};
use larder_core::{Error, Location, ManifestRoot, NameTiming, Node, NodeId, OutboxStep, Result};
use larder_drive::database;
use larder_store::catalog::{Op, RawTable, Unlink, is_backup_name};
use larder_store::kv_catalog::{Txn, encode};

/// The effect of a local change on the existence of a node.
enum Creation {
    /// A draft is created, which the server does not learn about yet.
    Draft(Location),
    /// A draft gets its first content.
    Published(NodeId),
    /// A node is created without being a draft first, or is restored and was never sent.
    Immediate(NodeId),
}

/// Applies a local change and queues it.
pub(crate) fn apply(txn: &mut Txn<'_>, op: Op) -> Result<()> {
    link_counts::raise_link_count_before(txn, &op)?;
    let Some(steps) = steps_for(txn, &op)? else {
        return match op {
            // A draft is removed, which leaves only the folder's new mtime to send.
            Op::Unlink { parent, .. } => {
                txn.apply_local(op)?;
                file_removal::queue_mtime(txn, parent)
            }
            // This bumps the local version, but the server's next state must still count as newer.
            Op::SetAttrs { node, .. } => {
                txn.apply_local(op)?;
                dirty::mark_stale(txn, node)
            }
            Op::SetRecord { .. } => conflicts::apply_record(txn, op, None),
            Op::DescribeNames(ref changes) => {
                for change in changes {
                    if change.timing == NameTiming::NotASave {
                        let key = keys::not_a_save(change.node);
                        txn.set_record(RawTable::Removals, &key, Some(encode(&txn.at())))?;
                    }
                }
                txn.apply_local(op)
            }
            _ => txn.apply_local(op),
        };
    };

    let creation = match &op {
        Op::Create { parent, name, node } if node.draft => {
            Some(Creation::Draft((*parent, name.clone())))
        }
        Op::Create { node, .. } => Some(Creation::Immediate(node.id)),
        Op::SetContent { node, .. } if txn.node(*node)?.draft => Some(Creation::Published(*node)),
        Op::Undelete { node, .. } | Op::Revive { node, .. }
            if file_removal::was_never_sent(txn, *node)? =>
        {
            Some(Creation::Immediate(*node))
        }
        _ => None,
    };
    txn.apply_local(op)?;
    for step in &steps {
        if let Some(id) = step.removed_file() {
            file_removal::forget_removal(txn, id)?;
        } else if let OutboxStep::Undelete { node, .. } | OutboxStep::UndeleteEmpty { node, .. } =
            step
        {
            file_removal::forget_removal(txn, *node)?;
        }
    }

    match creation {
        Some(Creation::Draft(location)) => {
            let (parent, _) = location;
            // The parent folder's local version is now ahead of the server's.
            dirty::mark_stale(txn, parent)?;
            dirty::mark_draft(txn, &location)?;
        }
        Some(Creation::Published(id)) => {
            let location = queue_creation(txn, id)?;
            // Release the draft's mark. The new entry keeps the name dirty from now on.
            dirty::unmark_name(txn, &location)?;
        }
        Some(Creation::Immediate(id)) => {
            queue_creation(txn, id)?;
        }
        None => {
            for step in steps {
                queue_step(txn, step)?;
            }
        }
    }
    Ok(())
}

/// Queues the creation of a node in its current state, and returns its location.
fn queue_creation(txn: &mut Txn<'_>, id: NodeId) -> Result<Location> {
    let node = txn.node(id)?;
    if node.is_folder() {
        known_entries::mark_fully_known(txn, id)?;
    }
    let Some(name) = node.name.clone() else {
        return Err(Error::corrupt(format!("node {id} has no name")));
    };
    let location = (node.parent, name);

    let (created, remaining_xattrs) = with_xattrs(txn, node)?;
    let create = OutboxStep::Create {
        at: location.clone(),
        node: Box::new(created),
    };
    queue::append(txn, vec![create])?;
    for (name, value) in remaining_xattrs {
        let step = OutboxStep::Xattr {
            node: id,
            name,
            value: Some(value),
        };
        queue::append(txn, vec![step])?;
    }
    Ok(location)
}

/// Returns the steps that send `op` to the server, or `None` if nothing needs to be sent. Must be
/// called before `op` is applied. The list is empty for a [`Creation`], whose step can only be
/// built afterward.
fn steps_for(txn: &Txn<'_>, op: &Op) -> Result<Option<Vec<OutboxStep>>> {
    // Not visible to others: a draft, or a node that is open but has no name left.
    let is_invisible = |id: NodeId| txn.node(id).map(|node| node.draft || node.nlink == 0);
    let step = match op {
        Op::Create { .. } => return Ok(Some(Vec::new())),
        Op::SetContent {
            node,
            root: manifest_root,
            mtime,
            base,
            ..
        } => {
            let before = txn.node(*node)?;
            if before.draft {
                return Ok(Some(Vec::new()));
            }
            if before.nlink == 0 {
                // The file's removal is already queued, and a content step after it would restore
                // the file on the server.
                return Err(Error::not_found(format!("node {node} was removed")));
            }

            let expected_content = base.as_ref().or(before.manifest_root()).cloned();
            OutboxStep::Content {
                node: *node,
                was: expected_content,
                head: manifest_root.clone(),
                mtime: *mtime,
            }
        }
        // Skip changes that have no effect. For example, when run as root, SQLite sets a file's
        // owner again every time it opens the file.
        Op::SetAttrs { node, attrs } if attrs.matches(&txn.node(*node)?) => return Ok(None),
        Op::SetAttrs { node, attrs } if !is_invisible(*node)? => OutboxStep::Attrs {
            node: *node,
            attrs: *attrs,
        },
        Op::SetXattr {
            node, name, value, ..
        } if !is_invisible(*node)? => OutboxStep::Xattr {
            node: *node,
            name: name.clone(),
            value: value.clone(),
        },
        Op::Link { node, parent, name } => OutboxStep::Link {
            node: *node,
            at: (*parent, name.clone()),
        },
        Op::Unlink { parent, name, mode } => {
            let node = txn.lookup(*parent, name)?;
            if node.draft {
                return Ok(None);
            }
            OutboxStep::Unlink {
                at: (*parent, name.clone()),
                node: node.id,
                was: content_to_check(txn, &node)?,
                what: (*mode).into(),
            }
        }
        Op::Rename { from, to, .. } => {
            let node = txn.lookup(from.0, &from.1)?;
            let target = match txn.entry(to.0, &to.1)? {
                Some(id) => Some(txn.node(id)?),
                None => None,
            };
            // rename(2): if both names lead to the same node, nothing changes.
            if target.as_ref().is_some_and(|target| target.id == node.id) {
                return Ok(None);
            }

            // The server does not have drafts, so the name is free there.
            let over = match target {
                Some(target) if !target.draft => Some((target.id, content_to_check(txn, &target)?)),
                _ => None,
            };
            OutboxStep::Rename {
                node: node.id,
                from: from.clone(),
                to: to.clone(),
                over,
            }
        }
        Op::Exchange { a, b } => {
            let node_a = txn.lookup(a.0, &a.1)?.id;
            let node_b = txn.lookup(b.0, &b.1)?.id;
            OutboxStep::Exchange {
                a: (a.clone(), node_a),
                b: (b.clone(), node_b),
            }
        }
        Op::ReviveEmpty { node, to } => OutboxStep::UndeleteEmpty {
            node: *node,
            to: to.clone(),
        },
        Op::Revive { node, .. } if txn.node(*node)?.draft || txn.is_visible(*node)? => {
            return Ok(None);
        }
        Op::Undelete { node, to } | Op::Revive { node, to } => {
            let mut steps = vec![OutboxStep::Undelete {
                node: *node,
                to: to.clone(),
            }];
            if let Some(content) = file_removal::unsent_content(txn, *node)? {
                steps.push(content);
            }
            return Ok(Some(steps));
        }
        _ => return Ok(None),
    };
    Ok(Some(vec![step]))
}

/// Returns the content that the server must have when one of a node's names is removed.
///
/// One of several hard links is checked too, because another client may have removed the others.
/// The exception is a file with queued changes, which a checked removal would cancel.
fn content_to_check(txn: &Txn<'_>, node: &Node) -> Result<Option<ManifestRoot>> {
    if node.nlink == 1 || dirty::node_flag(txn, node.id)?.is_none() {
        Ok(node.manifest_root().cloned())
    } else {
        Ok(None)
    }
}

/// Queues a step. The step may be merged into an earlier entry, or cancel the earlier entries of a
/// file that it deletes.
fn queue_step(txn: &mut Txn<'_>, mut step: OutboxStep) -> Result<()> {
    if let Some(id) = step.removed_file() {
        let dropped = file_removal::drop_unsent_contents(txn, id)?;
        if dropped.creation_entries.is_empty()
            || file_removal::connects_two_saves(txn, &dropped.creation_entries, &step)?
        {
            if let Some(expected_content) = dropped.server_content {
                step.set_expected_removed_content(expected_content);
            }
        } else {
            // The server will never see the file, so an unlink needs no entry. A rename instead
            // replaces the file that had the name before, if that file's deletion is still queued.
            file_removal::cancel_creation(txn, dropped.creation_entries)?;
            let OutboxStep::Rename {
                node,
                to,
                over: replaces,
                ..
            } = &mut step
            else {
                return Ok(());
            };
            *replaces = file_removal::take_removal(txn, to, *node)?;
        }
    }

    let is_merged_into_creation = rename_creation(txn, &step)?;
    if is_merged_into_creation {
        Ok(())
    } else {
        queue::coalesce_or_append(txn, step)
    }
}

/// If `step` renames a node that the server does not have yet, rewrites the pending create to use
/// the new name.
///
/// Returns false if the rename needs its own entry. That is the case if the server may have the
/// node, if the node replaces another, or if other entries refer to the node or its names. For
/// example, an entry that frees the new name would otherwise leave that name missing on the server
/// until the new content has been uploaded.
///
/// The create moves to the end of the outbox, because a later entry may create the destination
/// folder. No entry in between depends on it. It keeps its operation id, so that the server
/// recognizes the old entry if this device is restored from a backup.
fn rename_creation(txn: &mut Txn<'_>, step: &OutboxStep) -> Result<bool> {
    let OutboxStep::Rename {
        node,
        to,
        over: None,
        ..
    } = step
    else {
        return Ok(false);
    };
    let Some(flag) = dirty::node_flag(txn, *node)?.filter(|flag| flag.count == 1) else {
        return Ok(false);
    };
    let Some(entry) = queue::get_entry(txn, flag.last_entry)? else {
        return Ok(false);
    };
    let [
        OutboxStep::Create {
            at: from,
            node: new_node,
        },
    ] = &entry.steps[..]
    else {
        return Ok(false);
    };

    // Check that the entry creates this very node. If the node is a folder, the only entry that
    // refers to it may instead create something inside it.
    if new_node.node.id != *node
        || dirty::name_flag(txn, to)?.is_some()
        || queue::is_sent(txn, entry.number)?
    {
        return Ok(false);
    }
    // If another step touches `from`, this file may have replaced an older file there. The server
    // must then see it under that name, so that it can inherit the older file's share links.
    if dirty::name_flag(txn, from)?.is_some_and(|flag| flag.count > 1) {
        return Ok(false);
    }

    // An editor may be moving the file aside to save it again. The version belongs to the history
    // of the name that it had until now. The name must also stay dirty, or else a file that the
    // server has under that name would appear just in time for the editor to overwrite it.
    if is_backup_name(&to.1, &from.1) || versions::would_keep(txn, &entry)? {
        return Ok(false);
    }

    // A journal has to be checked against the database for which it was written.
    if database::location_of_journal(from).is_some() {
        return Ok(false);
    }

    let from = from.clone();
    let create = OutboxStep::Create {
        at: to.clone(),
        node: new_node.clone(),
    };
    queue::append_as(txn, entry.op_id, vec![create])?;
    queue::dequeue(txn, entry)?;

    let (old_folder, _) = from;
    let (new_folder, _) = *to;
    if old_folder != new_folder {
        file_removal::queue_mtime(txn, old_folder)?;
    }
    Ok(true)
}

/// Starts a session, and then removes any drafts left by a crash, unless they have an autosave.
///
/// All existing entries count as sent, because a device restored from a backup has no record of
/// what it sent afterward. The removals use operation ids from the new session, because the next
/// ids of the previous session may already have been used.
pub(crate) fn start_session(txn: &mut Txn<'_>, session_id: u64) -> Result<()> {
    rewrite::record_sent(txn, u64::MAX, Vec::new())?;
    let state = queue::queue_state(txn)?;
    queue::save_queue_state(
        txn,
        QueueState {
            session_id,
            ..state
        },
    );

    if txn
        .record(RawTable::PushState, keys::ALL_OUTDATED)?
        .is_some()
    {
        dirty::request_refresh(txn, &Item::Tree(NodeId::ROOT))?;
        txn.set_record(RawTable::PushState, keys::ALL_OUTDATED, None)?;
    }

    // On a device, only files can be drafts.
    for Node {
        id, parent, name, ..
    } in txn.drafts()?
    {
        if txn.has_autosave(id)? {
            continue;
        }
        let name = name.ok_or_else(|| Error::corrupt("draft without a name"))?;
        apply(
            txn,
            Op::Unlink {
                parent,
                name,
                mode: Unlink::File,
            },
        )?;
    }
    Ok(())
}
