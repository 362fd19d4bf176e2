//! Decides whether unsent content that has been replaced or deleted is still sent, so that it
//! becomes a version in the server's history.
//!
//! See `docs/decisions/0790-offline-versions-are-ordinary-entries.md`.

use super::{dirty, keys};
use larder_core::{MINUTE_NS, Node, OutboxStep, QueuedEntry, Result, SECOND_NS, Timestamp};
use larder_drive::{is_clutter, is_temporary_name};
use larder_store::catalog::RawTable;
use larder_store::kv_catalog::{Txn, decode, encode};
use serde::{Deserialize, Serialize};

const MIB: u64 = 1 << 20;
/// How long content has to last to become a version.
const MIN_LIFETIME_NS: i64 = MINUTE_NS;
/// How long an edit of a file of up to [`SMALL_FILE_BYTES`] has to last. A mistake often follows
/// right after a save, and the server gets the file anyway.
const MIN_SMALL_LIFETIME_NS: i64 = 10 * SECOND_NS;
const SMALL_FILE_BYTES: u64 = MIB;
/// The total size of unsent versions beyond which content has to last a minute per MiB.
const THINNING_BYTES: u64 = 256 * MIB;
/// The maximum total size of unsent versions.
const MAX_BYTES: u64 = 1024 * MIB;
/// The total size of unsent versions that is allowed however full the disk is. This is half of the
/// smallest reserve for small saves.
const GUARANTEED_BYTES: u64 = 8 * MIB;
/// The minimum size that a version counts with, which bounds the number of versions.
const MIN_COST_BYTES: u64 = 32 << 10;

/// When an entry without a trailer counts as queued.
pub(super) const LONG_AGO: Timestamp = Timestamp(0);

/// The facts that are stored after an entry's steps.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct EntryTrailer {
    /// When the entry's content was written.
    pub(super) queued_at: Timestamp,
    pub(super) fate: Fate,
}

/// What happens to an entry's content once the content is replaced.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Fate {
    /// It depends on how long the content lasts.
    Undecided,
    /// The content is sent, and counts toward the total size of unsent versions.
    Kept { cost_bytes: u64 },
    /// The content is dropped, because it cannot be sent and would block its replacement, or
    /// because the user has deleted the file during its upload. Likewise, an `Undelete` that no user
    /// has asked for is dropped if the server has the node elsewhere.
    Expendable,
}

/// Returns the trailer of entry `number`. An entry without a readable one counts as old. A
/// damaged entry is reported when its steps are read.
pub(super) fn trailer(txn: &Txn<'_>, number: u64) -> Result<EntryTrailer> {
    Ok(parse_trailer(txn.read(&keys::entry(number))?))
}

pub(super) fn parse_trailer(entry: Option<Vec<u8>>) -> EntryTrailer {
    match decode::<(u128, Vec<OutboxStep>, EntryTrailer)>(&entry.unwrap_or_default()) {
        Ok((_, _, trailer)) => trailer,
        Err(_) => EntryTrailer {
            queued_at: LONG_AGO,
            fate: Fate::Undecided,
        },
    }
}

pub(super) fn save_with_trailer(txn: &mut Txn<'_>, entry: &QueuedEntry, trailer: EntryTrailer) {
    txn.write(
        keys::entry(entry.number),
        Some(encode_entry(entry, trailer)),
    );
}

fn encode_entry(entry: &QueuedEntry, trailer: EntryTrailer) -> Vec<u8> {
    encode(&(entry.op_id.0, &entry.steps, trailer))
}

/// Keeps the content of `entry`, which was replaced at `ended_at`, if it deserves a version.
/// Returns false if the caller may drop the content.
pub(super) fn try_keep(
    txn: &mut Txn<'_>,
    entry: &QueuedEntry,
    ended_at: Timestamp,
) -> Result<bool> {
    let mut trailer = trailer(txn, entry.number)?;
    if let Fate::Kept { .. } = trailer.fate {
        return Ok(true);
    }
    let Some(cost_bytes) = cost_if_deserving(txn, entry, trailer, ended_at)? else {
        return Ok(false);
    };

    trailer.fate = Fate::Kept { cost_bytes };
    save_with_trailer(txn, entry, trailer);
    save_total_bytes(txn, total_bytes(txn)? + cost_bytes)?;
    Ok(true)
}

/// Returns true if the content of `entry` would be kept if it were replaced now.
pub(super) fn would_keep(txn: &Txn<'_>, entry: &QueuedEntry) -> Result<bool> {
    let trailer = trailer(txn, entry.number)?;
    Ok(cost_if_deserving(txn, entry, trailer, txn.at())?.is_some())
}

/// Makes the content of `entry` [`Fate::Expendable`].
pub(super) fn mark_expendable(txn: &mut Txn<'_>, entry: &QueuedEntry) -> Result<()> {
    let mut trailer = trailer(txn, entry.number)?;
    if !matches!(trailer.fate, Fate::Expendable) {
        refund(txn, entry.number)?;
        trailer.fate = Fate::Expendable;
        save_with_trailer(txn, entry, trailer);
    }
    Ok(())
}

/// Takes back [`mark_expendable`].
pub(super) fn unmark_expendable(txn: &mut Txn<'_>, entry: &QueuedEntry) -> Result<()> {
    let mut trailer = trailer(txn, entry.number)?;
    if matches!(trailer.fate, Fate::Expendable) {
        trailer.fate = Fate::Undecided;
        save_with_trailer(txn, entry, trailer);
    }
    Ok(())
}

/// Subtracts entry `number` from the total size, if the entry is a version.
pub(super) fn refund(txn: &mut Txn<'_>, number: u64) -> Result<()> {
    let total_bytes = total_bytes(txn)?;
    if total_bytes > 0
        && let Fate::Kept { cost_bytes } = trailer(txn, number)?.fate
    {
        save_total_bytes(txn, total_bytes.saturating_sub(cost_bytes))?;
    }
    Ok(())
}

/// Returns the size that the content of `entry` counts with, or `None` if it deserves no version.
fn cost_if_deserving(
    txn: &Txn<'_>,
    entry: &QueuedEntry,
    trailer: EntryTrailer,
    ended_at: Timestamp,
) -> Result<Option<u64>> {
    // A new file may stay open long after its last write, or be recovered after a crash. An mtime
    // from before the file's creation was copied from another file.
    let written_at = match &entry.steps[..] {
        [OutboxStep::Create { node, .. }] if node.node.mtime >= node.node.btime => {
            node.node.mtime.min(trailer.queued_at)
        }
        _ => trailer.queued_at,
    };
    let mut lifetime_ns = ended_at.0.saturating_sub(written_at.0);
    if lifetime_ns < -SECOND_NS {
        // The clock was set back, so the content may have lasted for any length of time.
        lifetime_ns = i64::MAX;
    }
    if lifetime_ns < MIN_SMALL_LIFETIME_NS || matches!(trailer.fate, Fate::Expendable) {
        return Ok(None);
    }
    let [step] = &entry.steps[..] else {
        return Ok(None);
    };
    let Some(root) = step.manifest_root() else {
        return Ok(None);
    };
    if root.size_bytes == 0 || writes_temporary_file(txn, step)? {
        return Ok(None);
    }
    // The content of a published file is never stored, so it is gone once it has been replaced.
    if txn.record(RawTable::Hosted, &root.digest())?.is_some() {
        return Ok(None);
    }

    let cost_bytes = root.allocated_bytes.max(MIN_COST_BYTES);
    let new_total_bytes = total_bytes(txn)?.saturating_add(cost_bytes);
    let required_ns = if new_total_bytes > MAX_BYTES {
        return Ok(None);
    } else if new_total_bytes > THINNING_BYTES {
        MIN_LIFETIME_NS * cost_bytes.div_ceil(MIB) as i64
    } else if cost_bytes > SMALL_FILE_BYTES || matches!(step, OutboxStep::Create { .. }) {
        MIN_LIFETIME_NS
    } else {
        MIN_SMALL_LIFETIME_NS
    };
    let is_kept = lifetime_ns >= required_ns && fits_disk(txn, new_total_bytes)?;
    Ok(is_kept.then_some(cost_bytes))
}

/// Returns true if versions of `total_bytes` leave at least as much room for further saves. Unsent
/// versions cannot be evicted, so they would otherwise fill a small disk during a long flight.
fn fits_disk(txn: &Txn<'_>, total_bytes: u64) -> Result<bool> {
    if total_bytes <= GUARANTEED_BYTES {
        return Ok(true);
    }
    Ok(txn
        .disk_room_bytes()?
        .is_none_or(|room| total_bytes <= room))
}

/// Returns true if `step` writes a swap file, a lock file or similar. A file that has been renamed
/// does not count, because editors move documents to such names while saving.
fn writes_temporary_file(txn: &Txn<'_>, step: &OutboxStep) -> Result<bool> {
    let Some(id) = step.subject() else {
        return Ok(false);
    };
    let Some(Node {
        parent,
        name: Some(name),
        ..
    }) = txn.find_node(id)?
    else {
        return Ok(false);
    };
    if !is_temporary_name(&name) && !is_clutter(name.as_bytes()) {
        return Ok(false);
    }

    // Besides `step`, a file that was moved aside has at least its rename in the outbox.
    let has_other_steps = dirty::node_flag(txn, id)?.is_some_and(|flag| flag.count > 1);
    match step {
        OutboxStep::Create { at, .. } if *at != (parent, name) => Ok(false),
        _ => Ok(!has_other_steps),
    }
}

fn total_bytes(txn: &Txn<'_>) -> Result<u64> {
    keys::from_json(txn.record(RawTable::PushState, keys::VERSION_BYTES)?)
}

fn save_total_bytes(txn: &mut Txn<'_>, bytes: u64) -> Result<()> {
    let record = (bytes > 0).then(|| keys::to_json(&bytes));
    txn.set_record(RawTable::PushState, keys::VERSION_BYTES, record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{NodeId, OpId};

    #[test]
    fn entry_encoding_is_stable() {
        let entry = QueuedEntry {
            number: 0,
            op_id: OpId(7),
            steps: vec![OutboxStep::Xattr {
                node: NodeId(9),
                name: b"a".to_vec(),
                value: None,
            }],
        };
        let trailer = EntryTrailer {
            queued_at: Timestamp(2),
            fate: Fate::Kept { cost_bytes: 5 },
        };
        assert_eq!(
            encode_entry(&entry, trailer),
            b"\x01\x07\x01\x03\x09\x01a\x00\x04\x01\x05"
        );
    }
}
