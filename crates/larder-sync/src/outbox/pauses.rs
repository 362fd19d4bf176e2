//! Keeps the [`PausedPaths`] current when files are saved and deleted, and lets a deletion
//! end an upload.
//!
//! See `docs/decisions/0840-paused-and-deleted-uploads.md`.

use super::{dirty, file_removal};
use larder_core::{Location, Node, NodeId, NodeKind, Result};
use larder_drive::fetch::{Pause, PausedPaths};
use larder_store::catalog::{Op, RawTable, is_backup_name};
use larder_store::kv_catalog::{Txn, encode, saves};

/// A deleted file of up to this size is still sent if it would otherwise not be restorable.
pub(crate) const SHORT_UPLOAD_BYTES: u64 = 1 << 20;

/// The key in [`RawTable::PushState`] of the id of the paused file that was deleted last.
const LAST_DELETED: &[u8] = b"last-deleted-pause";

/// Changes the stored pauses.
pub(crate) fn edit(
    txn: &mut Txn<'_>,
    change: impl FnOnce(&mut Txn<'_>, &mut PausedPaths) -> Result<()>,
) -> Result<()> {
    let before = PausedPaths::decode(txn.record(RawTable::PushState, PausedPaths::KEY)?)?;
    let mut paused = before.clone();
    change(txn, &mut paused)?;

    if paused != before {
        txn.apply(paused.to_op())?;
    }
    Ok(())
}

/// Prepares for the local change `op`. `is_uploading` is true if uploads are running or paused, as
/// opposed to waiting for an unreachable server.
pub(super) fn before_change(txn: &mut Txn<'_>, op: &Op, is_uploading: bool) -> Result<()> {
    match op {
        Op::Create { parent, name, node } => edit(txn, |txn, paused| {
            let at = (*parent, name.clone());
            if node.kind == NodeKind::File {
                take_deleted_name(txn, paused, node.id, &at)?;
            }
            take_vacated_name(txn, paused, node.id, &at)
        }),
        Op::Rename { from, to, .. } => {
            edit(txn, |txn, paused| before_rename(txn, paused, [from, to]))
        }
        Op::Unlink { parent, name, .. } => edit(txn, |txn, paused| {
            let node = txn.lookup(*parent, name)?;
            before_unlink(txn, paused, &node, is_uploading)
        }),
        _ => Ok(()),
    }
}

fn before_rename(
    txn: &Txn<'_>,
    paused: &mut PausedPaths,
    [from, to]: [&Location; 2],
) -> Result<()> {
    let node = txn.lookup(from.0, &from.1)?;
    if node.is_file() {
        take_deleted_name(txn, paused, node.id, to)?;
    }

    if paused.0.is_empty() {
        return Ok(());
    }

    match paused.0.get_mut(&node.id) {
        Some(pause) if node.is_file() && is_backup_name(&to.1, &from.1) => {
            *pause = Pause::MovedAside(from.clone());
        }
        Some(pause) => *pause = Pause::Requested,
        None => {}
    }

    if let Some(replaced) = txn.entry(to.0, &to.1)?
        && paused.requested().any(|id| id == replaced)
    {
        hand_over(txn, paused, replaced, node.id)?;
    }
    take_vacated_name(txn, paused, node.id, to)
}

fn before_unlink(
    txn: &mut Txn<'_>,
    paused: &mut PausedPaths,
    node: &Node,
    is_uploading: bool,
) -> Result<()> {
    let has_other_name = !node.is_folder() && node.nlink > 1;
    if has_other_name || matches!(paused.0.get(&node.id), Some(Pause::ReplacedBy(_))) {
        return Ok(());
    }

    let ends_upload = match paused.find(node.id, |id| txn.find_node(id))? {
        // An offline edit may be a day's work, so it stays restorable.
        None => is_long_upload(node) && (is_uploading || file_removal::is_new_file(txn, node.id)?),
        Some(_) => true,
    };
    if node.is_file() && ends_upload {
        file_removal::end_upload(txn, node.id)?;
    }
    if node.is_file() && paused.0.get(&node.id) == Some(&Pause::Requested) {
        txn.set_record(RawTable::PushState, LAST_DELETED, Some(encode(&node.id)))?;
    }
    paused.remove(node.id);
    Ok(())
}

/// Pauses the file `new` if it completes a save that deleted a paused file, as in `rm a; mv b a`.
fn take_deleted_name(
    txn: &Txn<'_>,
    paused: &mut PausedPaths,
    new: NodeId,
    at: &Location,
) -> Result<()> {
    if let Some(old) = saves::deleted_predecessor(txn, at)?
        && txn.record(RawTable::PushState, LAST_DELETED)? == Some(encode(&old))
    {
        paused.0.insert(old, Pause::Requested);
        hand_over(txn, paused, old, new)?;
    }
    Ok(())
}

/// Pauses the node `new` if an editor has moved a paused file away from its name `at`.
fn take_vacated_name(
    txn: &Txn<'_>,
    paused: &mut PausedPaths,
    new: NodeId,
    at: &Location,
) -> Result<()> {
    let had_name = |pause: &Pause| matches!(pause, Pause::MovedAside(from) if from == at);
    match paused.0.iter().find(|(_, pause)| had_name(pause)) {
        Some((&old, _)) => hand_over(txn, paused, old, new),
        None => Ok(()),
    }
}

/// Moves the pause of `old` to the file that replaces it. Unsent earlier versions stay paused.
fn hand_over(txn: &Txn<'_>, paused: &mut PausedPaths, old: NodeId, new: NodeId) -> Result<()> {
    for (id, pause) in std::mem::take(&mut paused.0) {
        if id != old && pause != Pause::ReplacedBy(old) {
            paused.0.insert(id, pause);
        } else if dirty::node_flag(txn, id)?.is_some() {
            paused.0.insert(id, Pause::ReplacedBy(new));
        }
    }
    paused.0.insert(new, Pause::Requested);
    Ok(())
}

fn is_long_upload(node: &Node) -> bool {
    node.size_bytes() > SHORT_UPLOAD_BYTES
}
