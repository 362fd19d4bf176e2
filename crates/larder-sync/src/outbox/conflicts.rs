//! Shares conflict records between devices.
//!
//! A record travels in the attribute [`CONFLICT_XATTR`] of its node, so the outbox, the feed and
//! listings carry it like any other change. [`RawTable::Conflicts`] is the device's index of these
//! records.

use super::{dirty, file_removal, keys, queue};
use larder_core::{Location, NodeId, OutboxStep, Result, Timestamp};
use larder_device_proto::NewPlace;
use larder_drive::conflict::{CONFLICT_XATTR, Conflict, ConflictKind, SharedConflict};
use larder_store::Op;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::REVIVED_XATTR;
use larder_store::kv_catalog::Txn;

/// Applies an operation on a record. If it records or resolves a conflict, it is also queued.
/// `moved` is the node that this commit renamed because its name was taken, with both locations.
pub(super) fn apply_record(
    txn: &mut Txn<'_>,
    op: Op,
    moved: Option<&(NodeId, Location, Location)>,
) -> Result<()> {
    let Op::SetRecord {
        table: RawTable::Conflicts,
        key,
        value,
    } = &op
    else {
        return txn.apply(op);
    };

    match (value, key.first_chunk()) {
        (Some(record), _) => {
            let shared = locate(txn, Conflict::decode(record)?, moved)?;
            store_and_queue(txn, shared.conflict.ours, Some(shared.encode()))
        }
        (None, Some(id)) => store_and_queue(txn, NodeId(u64::from_be_bytes(*id)), None),
        (None, None) => txn.apply(op),
    }
}

/// Adds the location of the original file to a new conflict.
fn locate(
    txn: &Txn<'_>,
    mut conflict: Conflict,
    moved: Option<&(NodeId, Location, Location)>,
) -> Result<SharedConflict> {
    let mut original = None;
    if let ConflictKind::BothKept { theirs } = conflict.kind {
        if let Some((_, from, (parent, name))) = moved {
            original = Some(from.clone());
            // A later save, which is still queued, may have replaced the node.
            conflict.ours = txn.entry(*parent, name)?.unwrap_or(conflict.ours);
        } else if let Some(node) = txn.find_node(theirs)? {
            original = node.name.map(|name| (node.parent, name));
        }
    }
    Ok(SharedConflict {
        original,
        ..conflict.into()
    })
}

/// Passes the record of the conflict copy `old` on to `new`, which has taken its name `at` in a
/// save. Editing a copy does not resolve its conflict, however the editor writes the file.
pub(super) fn follow_save(
    txn: &mut Txn<'_>,
    old: NodeId,
    new: NodeId,
    at: &Location,
) -> Result<()> {
    let Some(record) = txn.record(RawTable::Conflicts, &keys::node_record(old))? else {
        return Ok(());
    };
    let mut shared = SharedConflict::decode(&record)?;
    let Some(theirs) = shared.conflict.theirs() else {
        return Ok(());
    };

    // As long as an editor keeps the old file as its backup, it may still put that file back.
    if txn.find_node(old)?.is_some_and(|old| old.nlink > 0) {
        return Ok(());
    }

    // A copy has left its name to the other version, so deleting the copy looks like a save too.
    let is_other_version = new == theirs || shared.original.as_ref() == Some(at);
    let key = keys::node_record(new);
    let has_own_conflict = txn.record(RawTable::Conflicts, &key)?.is_some()
        || txn.xattr(new, CONFLICT_XATTR)?.is_some();
    if is_other_version || has_own_conflict {
        return Ok(());
    }

    // Only the device that saved the file tells the others. The old record stays for an undo.
    shared.conflict.ours = new;
    if dirty::node_flag(txn, new)?.is_some() {
        store_and_queue(txn, new, Some(shared.encode()))
    } else {
        txn.set_record(RawTable::Conflicts, &key, Some(shared.encode()))
    }
}

fn store_and_queue(txn: &mut Txn<'_>, node: NodeId, record: Option<Vec<u8>>) -> Result<()> {
    txn.set_record(
        RawTable::Conflicts,
        &keys::node_record(node),
        record.clone(),
    )?;

    // If the server has deleted the node, an earlier entry is about to restore it.
    let removal = txn.record(RawTable::Removals, &keys::node_record(node))?;
    let is_returning = removal.as_deref() == Some(file_removal::REMOVED_ON_SERVER);
    let Some(file) = txn
        .find_node(node)?
        .filter(|file| file.nlink > 0 || is_returning)
    else {
        return Ok(());
    };

    let value = Some(redacted(&record.unwrap_or_default()));
    if file.draft {
        // The entry that creates the file will include its attributes.
        txn.put_xattr(node, CONFLICT_XATTR, value);
        return Ok(());
    }

    // The record gets its own entry, so that its rejection cannot hold back the file's content.
    let name = CONFLICT_XATTR.to_vec();
    queue::append(txn, vec![OutboxStep::Xattr { node, name, value }])
}

/// Returns a record as other devices receive it: without the name of a project, which their users
/// may not be allowed to see. An empty record stays empty.
pub(crate) fn redacted(record: &[u8]) -> Vec<u8> {
    let Ok(mut shared) = SharedConflict::decode(record) else {
        return Vec::new();
    };
    if let ConflictKind::Deleted {
        project: Some(project),
    } = &mut shared.conflict.kind
    {
        *project = NewPlace::Hidden;
    }
    shared.encode()
}

/// Updates the index after the server has sent a new `value` for the attribute of `node`.
pub(super) fn adopt(txn: &mut Txn<'_>, node: NodeId, value: &[u8]) -> Result<()> {
    let key = keys::node_record(node);
    let own = txn.record(RawTable::Conflicts, &key)?;
    let record = received_record(node, value, own.as_deref());
    txn.set_record(RawTable::Conflicts, &key, record)
}

/// Returns the record to store for the server's `value`, or `None` if the conflict is resolved. It
/// keeps the name of a project, which only this device's `own` record has.
pub(crate) fn received_record(node: NodeId, value: &[u8], own: Option<&[u8]>) -> Option<Vec<u8>> {
    let mut shared = SharedConflict::from_xattr(node, value)?;
    if let Some(own) = own
        && Conflict::decode(&redacted(own)).is_ok_and(|sent| sent == shared.conflict)
    {
        shared.conflict = Conflict::decode(own).ok()?;
    }
    Some(shared.encode())
}

/// Removes a node from the index, for example because it is being purged.
pub(super) fn forget(txn: &mut Txn<'_>, node: NodeId) -> Result<()> {
    let key = keys::node_record(node);
    if txn.record(RawTable::Conflicts, &key)?.is_some() {
        txn.set_record(RawTable::Conflicts, &key, None)?;
    }
    Ok(())
}

/// Returns the step that marks a folder which may outlive its deletion. The server sees only the
/// deletions of the contents, so a device that has moved the folder needs the mark to restore them.
pub(crate) fn mark_revived_step(folder: NodeId, at: Timestamp) -> OutboxStep {
    OutboxStep::Xattr {
        node: folder,
        name: REVIVED_XATTR.to_vec(),
        value: Some(at.0.to_be_bytes().to_vec()),
    }
}
