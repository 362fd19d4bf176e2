//! Removes the unsent contents of a deleted file from the outbox, and records how the file was deleted.
//!
//! `local` does this before it queues the deletion. If the file is restored here, the record shows that its
//! content has to be sent after all.

use super::{keys, marks, queue};
use larder_core::{Attrs, Error, Head, Location, NodeId, OutboxStep, QueuedEntry, Removal, Result};
use larder_store::catalog::RawTable;
use larder_store::kv_catalog::{Txn, decode, encode};
use std::collections::BTreeSet;

/// The maximum number of entry numbers that are searched before the newest entry of a file. Contents in
/// earlier entries may be sent unnecessarily, with no other effect.
const SEARCHED_MAX: u64 = 256;
/// The same for the entry that sets the mtime of a folder. Each temporary file takes two numbers, so this is
/// enough for programs that create and remove such files in eight folders at the same time.
const MTIME_SEARCHED_MAX: u64 = 16;

/// The removal record of a node that was removed at the server. Content written here since then restores it.
/// Without a record, a node was removed on this device while it had the server's content.
pub(super) const AT_SERVER: &[u8] = b"t";
/// The first byte of the record of a file that was removed here with content that was not sent. The server's
/// content follows.
const UNSENT: u8 = b'u';

/// The unsent changes of a removed file.
#[derive(Default)]
pub(super) struct DroppedChanges {
    /// The content that the file must have at the server, if contents were dropped from the outbox; with
    /// `Some(None)` any content will do.
    pub(super) was: Option<Option<Head>>,
    /// The entries that create the file, rename it and set its attributes, last first. Empty if another entry
    /// refers to it, or if the server may have it.
    pub(super) creation: Vec<QueuedEntry>,
}

/// Removes the queued contents of a deleted file from the outbox, except those that may have reached the
/// server.
pub(super) fn drop_unsent_contents(txn: &mut Txn<'_>, id: NodeId) -> Result<DroppedChanges> {
    let mut dropped = DroppedChanges::default();
    let Some(mark) = marks::of_node(txn, id)? else { return Ok(dropped) };
    let first = mark.last.saturating_sub(SEARCHED_MAX);
    let mut left = mark.count;
    let mut own = Vec::new();
    let mut is_linked = false;
    for number in (first..=mark.last).rev() {
        if left == 0 {
            break;
        }
        let Some(entry) = queue::queued(txn, number)? else { continue };
        if !entry.steps.iter().any(|step| step.touches().nodes.contains(&id)) {
            continue;
        }
        let [step] = &entry.steps[..] else { break };
        if queue::is_sent(txn, number)? {
            break;
        }
        left = left.saturating_sub(1);
        match step {
            OutboxStep::Content { was, .. } => {
                dropped.was = Some(was.clone());
                queue::dequeue(txn, entry)?;
            }
            OutboxStep::Create { .. } if !is_linked => {
                own.push(entry);
                dropped.creation = std::mem::take(&mut own);
                break;
            }
            OutboxStep::Attrs { .. } | OutboxStep::Xattr { .. } => own.push(entry),
            OutboxStep::Rename { node, .. } if *node == id => own.push(entry),
            OutboxStep::Link { .. } => is_linked = true,
            _ => break,
        }
    }
    note_unsent_removal(txn, id, dropped.was.as_ref().and_then(Option::as_ref))?;
    Ok(dropped)
}

/// Records that a file was removed before its content was sent. The server has the content `remote`, if
/// that is known.
pub(super) fn note_unsent_removal(txn: &mut Txn<'_>, id: NodeId, remote: Option<&Head>) -> Result<()> {
    let Some(remote) = remote else { return Ok(()) };
    txn.set_record(RawTable::Removals, &keys::of_id(id), Some([vec![UNSENT], encode(remote)].concat()))
}

/// Cancels the creation of a file that was removed before it was sent. If it had replaced another file,
/// the entry removes that one instead.
pub(super) fn cancel_creation(txn: &mut Txn<'_>, creation: Vec<QueuedEntry>) -> Result<()> {
    let mut folders = BTreeSet::new();
    for entry in creation {
        let [step] = &entry.steps[..] else { continue };
        for spot in step.touches().names {
            marks::release_name(txn, &spot)?;
            folders.insert(spot.0);
        }
        let OutboxStep::Rename { to, over: Some((node, was)), .. } = step else {
            queue::dequeue(txn, entry)?;
            continue;
        };
        let node = *node;
        let what = Removal::File;
        let steps = vec![OutboxStep::Unlink { at: to.clone(), node, was: was.clone(), what }];
        queue::replace(txn, &entry, &QueuedEntry { steps, ..entry })?;
    }
    folders.into_iter().try_for_each(|folder| queue_mtime(txn, folder))
}

/// Takes the removal of a file out of the outbox if it is the last change of both the file and its name
/// `at`. Returns the file, and the content that it must have at the server. The file that gets the name
/// now can replace it in one step, so that the name never disappears at the server. That file is `by`: if
/// it had this name before, it must lose it first, because rename(2) ignores two names of one file.
pub(super) fn take_removal(
    txn: &mut Txn<'_>,
    at: &Location,
    by: NodeId,
) -> Result<Option<(NodeId, Option<Head>)>> {
    let Some(mark) = marks::of_name(txn, at)? else { return Ok(None) };
    let Some(entry) = queue::queued(txn, mark.last)? else { return Ok(None) };
    let [OutboxStep::Unlink { at: place, node, was, .. }] = &entry.steps[..] else { return Ok(None) };
    let removed = (*node, was.clone());
    let is_last = marks::of_node(txn, *node)?.is_some_and(|mark| mark.last == entry.number);
    if place != at || *node == by || !is_last || queue::is_sent(txn, entry.number)? {
        return Ok(None);
    }
    queue::dequeue(txn, entry)?;
    Ok(Some(removed))
}

/// Queues the new mtime of a folder: all that remains of a file that was created and removed before it
/// was sent. It replaces an earlier such entry, so that thousands of temporary files leave one. An entry
/// with other attributes keeps its place: they must not wait until a program rests, or follow the removal
/// of a folder above.
pub(super) fn queue_mtime(txn: &mut Txn<'_>, folder: NodeId) -> Result<()> {
    // The removal of the file may be older than this commit, and its folder may be gone.
    let Some(node) = txn.node_if(folder)?.filter(|node| node.nlink > 0) else { return Ok(()) };
    let attrs = Attrs { mtime: Some(node.mtime), ..Attrs::default() };
    if let Some(entry) = last_entry(txn, folder)?
        && let [OutboxStep::Attrs { attrs: earlier, .. }] = entry.steps[..]
        && earlier == (Attrs { mtime: earlier.mtime, ..Attrs::default() })
        && !queue::is_sent(txn, entry.number)?
    {
        queue::dequeue(txn, entry)?;
    }
    queue::coalesce_or_append(txn, OutboxStep::Attrs { node: folder, attrs })
}

/// Returns the last entry that touches a folder. The mark of the folder may still name the number of a
/// removed entry after it.
fn last_entry(txn: &Txn<'_>, folder: NodeId) -> Result<Option<QueuedEntry>> {
    let Some(mark) = marks::of_node(txn, folder)? else { return Ok(None) };
    for number in (mark.last.saturating_sub(MTIME_SEARCHED_MAX)..=mark.last).rev() {
        let Some(entry) = queue::queued(txn, number)? else { continue };
        if entry.steps.iter().any(|step| step.touches().nodes.contains(&folder)) {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

/// Returns the content that the server has, or will get, of a file that was removed here with other
/// content.
pub(super) fn server_content_of_removed(txn: &Txn<'_>, id: NodeId) -> Result<Option<Head>> {
    match txn.record(RawTable::Removals, &keys::of_id(id))?.as_deref() {
        None | Some(AT_SERVER) => Ok(None),
        Some([UNSENT, head @ ..]) => decode(head).map(Some),
        Some(_) => Err(Error::corrupt("invalid removal record")),
    }
}

/// Returns the step that sends the content of a restored node, if the node was removed before that
/// content was sent.
pub(super) fn unsent_content(txn: &Txn<'_>, id: NodeId) -> Result<Option<OutboxStep>> {
    let Some(remote) = server_content_of_removed(txn, id)? else { return Ok(None) };
    let node = txn.node(id)?;
    let content = |head: &Head| OutboxStep::Content {
        node: id,
        was: Some(remote),
        head: head.clone(),
        mtime: node.mtime,
    };
    Ok(node.head().map(content))
}

/// Deletes the removal record of a node, if there is one.
pub(super) fn forget_removal(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    match txn.record(RawTable::Removals, &keys::of_id(id))? {
        Some(_) => txn.set_record(RawTable::Removals, &keys::of_id(id), None),
        None => Ok(()),
    }
}
