//! Drops a deleted file's unsent content from the outbox, and records how the file was deleted.
//!
//! `local` does this before queuing the deletion. If the file is later restored locally, the record
//! shows that its content has to be sent after all.

use super::{dirty, keys, queue, versions};
use larder_core::{
    Attrs, Error, Location, ManifestRoot, NodeId, OutboxStep, QueuedEntry, Removal, Result,
};
use larder_store::Catalog;
use larder_store::catalog::{RawTable, is_backup_name};
use larder_store::kv_catalog::{Txn, decode, encode};
use std::collections::BTreeSet;

/// How many entry numbers to search backward from a file's newest entry. Content in earlier entries
/// may be uploaded unnecessarily, which is harmless.
const MAX_SEARCH: u64 = 256;
/// How many entry numbers to search backward for the entry that sets a folder's mtime. Each
/// temporary file uses two numbers, so this covers applications that create and delete such files
/// in eight folders at once.
const MAX_MTIME_SEARCH: u64 = 16;

/// The removal record for a node that was deleted on the server. Writing to the node locally
/// restores it. If there is no record, the node was deleted locally while it had the server's
/// content.
pub(super) const REMOVED_ON_SERVER: &[u8] = b"t";
/// The tag byte of the record for a file that was deleted locally with unsent content. The server's
/// manifest root follows.
const UNSENT_TAG: u8 = b'u';
/// The record for a file whose creation was canceled, so that the server has nothing to undelete.
const NEVER_SENT: &[u8] = b"c";

/// The unsent changes of a removed file.
#[derive(Default)]
pub(super) struct DroppedChanges {
    /// The content that the file is expected to have on the server, if any content was dropped from
    /// the outbox. `Some(None)` accepts any content.
    pub(super) server_content: Option<Option<ManifestRoot>>,
    /// The entries that create the file, rename it and set its attributes, newest first. Empty if
    /// any other entry refers to the file, or if the server may already have it.
    pub(super) creation_entries: Vec<QueuedEntry>,
}

/// Removes the queued contents of a deleted file from the outbox, except contents that may have
/// reached the server or that become versions.
pub(super) fn drop_unsent_contents(txn: &mut Txn<'_>, id: NodeId) -> Result<DroppedChanges> {
    let mut dropped = DroppedChanges::default();
    let Some(flag) = dirty::node_flag(txn, id)? else {
        return Ok(dropped);
    };

    let first = flag.last_entry.saturating_sub(MAX_SEARCH);
    let mut remaining_steps = flag.count;
    let mut own_entries = Vec::new();
    let mut is_linked = false;
    let mut ended_at = txn.at();
    for number in (first..=flag.last_entry).rev() {
        if remaining_steps == 0 {
            break;
        }
        let Some(entry) = queue::get_entry(txn, number)? else {
            continue;
        };
        let touches_file = entry
            .steps
            .iter()
            .any(|step| step.touched().nodes.contains(&id));
        if !touches_file {
            continue;
        }
        let [step] = &entry.steps[..] else { break };
        if queue::is_sent(txn, number)? {
            break;
        }

        if step.manifest_root().is_some() {
            if versions::try_keep(txn, &entry, ended_at)? {
                break;
            }
            ended_at = versions::trailer(txn, number)?.queued_at;
        }

        remaining_steps = remaining_steps.saturating_sub(1);
        match step {
            OutboxStep::Content {
                was: expected_content,
                ..
            } => {
                dropped.server_content = Some(expected_content.clone());
                queue::dequeue(txn, entry)?;
            }
            OutboxStep::Create { .. } if !is_linked => {
                own_entries.push(entry);
                dropped.creation_entries = std::mem::take(&mut own_entries);
                break;
            }
            OutboxStep::Attrs { .. } | OutboxStep::Xattr { .. } => own_entries.push(entry),
            OutboxStep::Rename { node, .. } if *node == id => own_entries.push(entry),
            OutboxStep::Link { .. } => is_linked = true,
            _ => break,
        }
    }

    let server_content = dropped.server_content.as_ref().and_then(Option::as_ref);
    record_unsent_removal(txn, id, server_content)?;
    Ok(dropped)
}

/// Returns true if a new file has taken the place of another file, was renamed, and is now being
/// saved over in the step `removal`. `creation` holds the file's entries, newest first.
///
/// For example, `a` is saved, renamed to `b` and saved again. Without the middle version, the
/// server would see a deletion and an unrelated file, which ends the links and pins of `a`.
pub(super) fn connects_two_saves(
    txn: &Txn<'_>,
    creation: &[QueuedEntry],
    removal: &OutboxStep,
) -> Result<bool> {
    let mut has_replaced_file = false;
    let mut was_renamed = false;
    let mut is_backup = false;
    for step in creation.iter().rev().flat_map(|entry| &entry.steps) {
        let OutboxStep::Rename { from, to, over, .. } = step else {
            continue;
        };
        is_backup = is_backup_name(&to.1, &from.1);
        if over.is_some() {
            has_replaced_file = true;
        } else if !is_backup && !is_backup_name(&from.1, &to.1) {
            // The file's own steps use the old name twice: to take it, and to leave it.
            was_renamed |= has_replaced_file || shares_a_name(txn, &[from.clone(), from.clone()])?;
        }
    }
    Ok(was_renamed && (is_backup || matches!(removal, OutboxStep::Rename { .. })))
}

/// Returns true if the server has no content of a file, and the file has not taken the place
/// of another file, as it would in a save.
pub(super) fn is_new_file(txn: &Txn<'_>, id: NodeId) -> Result<bool> {
    let Some(flag) = dirty::node_flag(txn, id)? else {
        return Ok(false);
    };

    let mut own_names = Vec::new();
    let mut is_empty_on_server = false;
    for number in (flag.last_entry.saturating_sub(MAX_SEARCH)..=flag.last_entry).rev() {
        let Some(entry) = queue::get_entry(txn, number)? else {
            continue;
        };
        match &entry.steps[..] {
            [
                OutboxStep::Rename {
                    node,
                    from,
                    to,
                    over,
                    ..
                },
            ] if *node == id => {
                if over.is_some() {
                    return Ok(false);
                }
                own_names.extend([from.clone(), to.clone()]);
            }
            [OutboxStep::Create { node, at }] if node.node.id == id => {
                own_names.push(at.clone());
                return Ok(!shares_a_name(txn, &own_names)?);
            }
            // A shell's `>` publishes an empty file before it writes anything.
            [OutboxStep::Content { node, was, .. }] if *node == id => {
                is_empty_on_server = was.as_ref().is_some_and(|old| old.size_bytes == 0);
            }
            _ => {}
        }
    }
    Ok(is_empty_on_server && !shares_a_name(txn, &own_names)?)
}

/// Returns true if other queued steps use one of a file's `names`, which has an element for each
/// use by the file's own steps.
fn shares_a_name(txn: &Txn<'_>, names: &[Location]) -> Result<bool> {
    for name in names {
        let own_count = names.iter().filter(|other| *other == name).count();
        if dirty::name_flag(txn, name)?.is_some_and(|flag| flag.count as usize > own_count) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Keeps the content of a file that is about to be deleted from becoming a version, so that the
/// deletion drops it. Earlier versions stay.
pub(super) fn end_upload(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    let Some(flag) = dirty::node_flag(txn, id)? else {
        return Ok(());
    };

    let mut replaced_at = None;
    for number in (flag.last_entry.saturating_sub(MAX_SEARCH)..=flag.last_entry).rev() {
        let Some(entry) = queue::get_entry(txn, number)? else {
            continue;
        };
        match &entry.steps[..] {
            // An editor is deleting its backup, so this is a save.
            [OutboxStep::Rename { node, from, to, .. }]
                if *node == id && from.0 == to.0 && is_backup_name(&to.1, &from.1) =>
            {
                break;
            }
            [step] if step.subject() == Some(id) && entry.has_content() => {
                // An entry that was claimed when it was replaced has not been judged yet.
                let trailer = versions::trailer(txn, number)?;
                let is_version = match replaced_at.replace(trailer.queued_at) {
                    Some(at) => versions::try_keep(txn, &entry, at)?,
                    None => matches!(trailer.fate, versions::Fate::Kept { .. }),
                };
                if !is_version {
                    versions::mark_expendable(txn, &entry)?;
                }
                if flag.count == 1 {
                    break;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Records that a file was removed before its content was sent. `server_content` is the file's
/// content on the server. If that is unknown, nothing is recorded.
pub(super) fn record_unsent_removal(
    txn: &mut Txn<'_>,
    id: NodeId,
    server_content: Option<&ManifestRoot>,
) -> Result<()> {
    let Some(server_content) = server_content else {
        return Ok(());
    };
    txn.set_record(
        RawTable::Removals,
        &keys::node_record(id),
        Some([vec![UNSENT_TAG], encode(server_content)].concat()),
    )
}

/// Cancels the creation of a file that was removed before it was sent. If the file had been renamed
/// over another file, that rename becomes a removal of the other file.
pub(super) fn cancel_creation(txn: &mut Txn<'_>, creation: Vec<QueuedEntry>) -> Result<()> {
    let mut folders = BTreeSet::new();
    for entry in creation {
        let [step] = &entry.steps[..] else { continue };
        for location in step.touched().names {
            folders.insert(location.0);
        }
        if let OutboxStep::Create { node: created, .. } = step {
            let key = keys::node_record(created.node.id);
            txn.set_record(RawTable::Removals, &key, Some(NEVER_SENT.to_vec()))?;
        }

        let OutboxStep::Rename {
            to,
            over: Some((node, expected_content)),
            ..
        } = step
        else {
            queue::dequeue(txn, entry)?;
            continue;
        };
        let steps = vec![OutboxStep::Unlink {
            at: to.clone(),
            node: *node,
            was: expected_content.clone(),
            what: Removal::File,
        }];
        queue::replace(txn, &entry, &QueuedEntry { steps, ..entry })?;
    }

    for folder in folders {
        queue_mtime(txn, folder)?;
    }
    Ok(())
}

/// Returns true if [`cancel_creation`] has kept a deleted file from reaching the server.
pub(super) fn was_never_sent(txn: &Txn<'_>, id: NodeId) -> Result<bool> {
    let record = txn.record(RawTable::Removals, &keys::node_record(id))?;
    Ok(record.as_deref() == Some(NEVER_SENT))
}

/// Takes a file's deletion out of the outbox, if it is the last change to both the file and its
/// name `at`. Returns the file and the content that it is expected to have on the server.
///
/// This lets `replacement`, the file that now takes the name, replace the deleted file in a single
/// step, so that the name never disappears on the server. If `replacement` is the deleted file
/// itself, the deletion is kept, because rename(2) does nothing for two links to the same file.
pub(super) fn take_removal(
    txn: &mut Txn<'_>,
    at: &Location,
    replacement: NodeId,
) -> Result<Option<(NodeId, Option<ManifestRoot>)>> {
    let Some(flag) = dirty::name_flag(txn, at)? else {
        return Ok(None);
    };
    let Some(entry) = queue::get_entry(txn, flag.last_entry)? else {
        return Ok(None);
    };
    let [
        OutboxStep::Unlink {
            at: location,
            node,
            was: expected_content,
            ..
        },
    ] = &entry.steps[..]
    else {
        return Ok(None);
    };

    let removed = (*node, expected_content.clone());
    let is_last = dirty::node_flag(txn, *node)?.is_some_and(|flag| flag.last_entry == entry.number);
    let is_replaceable = location == at && *node != replacement && is_last;
    if !is_replaceable || queue::is_sent(txn, entry.number)? {
        return Ok(None);
    }

    queue::dequeue(txn, entry)?;
    Ok(Some(removed))
}

/// Queues a folder's new mtime, which is all that remains of a file that was created and deleted
/// before being sent.
///
/// This replaces any earlier mtime-only entry, so that thousands of temporary files leave a single
/// entry. An entry that sets other attributes keeps its position, because those must not be delayed
/// until the application goes quiet, or be moved after the deletion of an ancestor folder.
pub(super) fn queue_mtime(txn: &mut Txn<'_>, folder: NodeId) -> Result<()> {
    // The file may have been removed by an earlier commit, so its folder may be gone by now.
    let Some(node) = txn.find_node(folder)?.filter(|node| node.nlink > 0) else {
        return Ok(());
    };

    let only_mtime = |mtime| Attrs {
        mtime,
        ..Attrs::default()
    };
    if let Some(entry) = last_entry(txn, folder)?
        && let [OutboxStep::Attrs { attrs: earlier, .. }] = entry.steps[..]
        && earlier == only_mtime(earlier.mtime)
        && !queue::is_sent(txn, entry.number)?
    {
        queue::dequeue(txn, entry)?;
    }

    let step = OutboxStep::Attrs {
        node: folder,
        attrs: only_mtime(Some(node.mtime)),
    };
    queue::coalesce_or_append(txn, step)
}

/// Returns the last entry that touches a folder. The folder's dirty flag may still point at a later
/// entry that has been removed.
fn last_entry(txn: &Txn<'_>, folder: NodeId) -> Result<Option<QueuedEntry>> {
    let Some(flag) = dirty::node_flag(txn, folder)? else {
        return Ok(None);
    };
    for number in (flag.last_entry.saturating_sub(MAX_MTIME_SEARCH)..=flag.last_entry).rev() {
        let Some(entry) = queue::get_entry(txn, number)? else {
            continue;
        };
        if entry
            .steps
            .iter()
            .any(|step| step.touched().nodes.contains(&folder))
        {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

/// Returns true for a file that was deleted locally with content that the server has never had.
pub(crate) fn has_unsent_removal(catalog: &dyn Catalog, id: NodeId) -> Result<bool> {
    let record = catalog.record(RawTable::Removals, &keys::node_record(id))?;
    Ok(record.is_some_and(|record| record != REMOVED_ON_SERVER))
}

/// For a file that was deleted locally with unsent content, returns the content that the server has
/// or will have.
pub(super) fn server_content_of_removed(txn: &Txn<'_>, id: NodeId) -> Result<Option<ManifestRoot>> {
    match txn
        .record(RawTable::Removals, &keys::node_record(id))?
        .as_deref()
    {
        None | Some(REMOVED_ON_SERVER | NEVER_SENT) => Ok(None),
        Some([UNSENT_TAG, manifest_root @ ..]) => decode(manifest_root).map(Some),
        Some(_) => Err(Error::corrupt("invalid removal record")),
    }
}

/// Returns the step that sends the content of a restored node, if the node was removed before that
/// content was sent.
pub(super) fn unsent_content(txn: &Txn<'_>, id: NodeId) -> Result<Option<OutboxStep>> {
    let Some(server_content) = server_content_of_removed(txn, id)? else {
        return Ok(None);
    };
    let node = txn.node(id)?;
    let Some(manifest_root) = node.manifest_root() else {
        return Ok(None);
    };
    Ok(Some(OutboxStep::Content {
        node: id,
        was: Some(server_content),
        head: manifest_root.clone(),
        mtime: node.mtime,
    }))
}

/// Deletes the removal record of a node, if there is one.
pub(super) fn forget_removal(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    match txn.record(RawTable::Removals, &keys::node_record(id))? {
        Some(_) => txn.set_record(RawTable::Removals, &keys::node_record(id), None),
        None => Ok(()),
    }
}
