//! The outbox entries and queue state. An entry and its dirty flags are always added and removed
//! together.
//!
//! An entry is *open*, and can be modified, until it is *claimed* for sending.

use super::outdated::{self, Item};
use super::versions::{self, EntryTrailer, Fate};
use super::{Mark, dirty, keys};
use larder_core::{OpId, OutboxStep, QueuedEntry, Result};
use larder_store::catalog::RawTable;
use larder_store::kv::KeyValue;
use larder_store::kv_catalog::{Txn, decode, encode};
use serde::{Deserialize, Serialize};

/// The state of the outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueState {
    /// The number of entries in the outbox.
    pub len: u64,
    /// The sequence number of the next entry.
    #[serde(rename = "next")]
    pub next_number: u64,
    /// A random session id, used as the upper half of new operation ids.
    #[serde(rename = "run")]
    pub session_id: u64,
    /// Entries numbered below this may have reached the server, and are no longer modified.
    #[serde(rename = "sent")]
    pub sealed_below: u64,
}

/// Decodes the entries from a scan of the outbox.
pub(super) fn parse_entries(pairs: &[KeyValue]) -> Result<Vec<QueuedEntry>> {
    pairs
        .iter()
        .map(|(key, value)| parse_entry(keys::parse_number(key)?, value))
        .collect()
}

fn parse_entry(number: u64, bytes: &[u8]) -> Result<QueuedEntry> {
    let (op_id, steps) = decode(bytes)?;
    Ok(QueuedEntry {
        number,
        op_id: OpId(op_id),
        steps,
    })
}

/// Coalesces a step into the last entry of its node, or else appends it.
pub(super) fn coalesce_or_append(txn: &mut Txn<'_>, step: OutboxStep) -> Result<()> {
    let id = match &step {
        OutboxStep::Content { node, .. }
        | OutboxStep::Attrs { node, .. }
        | OutboxStep::Xattr { node, .. } => *node,
        _ => return append(txn, vec![step]),
    };

    if let Some(flag) = dirty::node_flag(txn, id)?
        && !is_sent(txn, flag.last_entry)?
        && let Some(mut entry) = get_entry(txn, flag.last_entry)?
        && let [only_step] = &entry.steps[..]
        && only_step.subject() == Some(id)
    {
        let replaces_content = matches!(step, OutboxStep::Content { .. });
        if replaces_content && versions::try_keep(txn, &entry, txn.at())? {
            return append(txn, vec![step]);
        }
        let is_coalesced = entry.steps[0].coalesce(&step);
        if !is_coalesced {
            return append(txn, vec![step]);
        }

        if replaces_content {
            // Move the entry to the end, because the new content may refer to files that later
            // entries create. This is safe, because none of those entries touches this file.
            append_as(txn, entry.op_id, entry.steps.clone())?;
            return dequeue(txn, entry);
        }
        return save_entry(txn, &entry);
    }
    append(txn, vec![step])
}

pub(super) fn append(txn: &mut Txn<'_>, steps: Vec<OutboxStep>) -> Result<()> {
    let state = queue_state(txn)?;
    append_as(
        txn,
        OpId((u128::from(state.session_id) << 64) | u128::from(state.next_number)),
        steps,
    )
}

/// Appends an entry with the given operation id.
pub(super) fn append_as(txn: &mut Txn<'_>, op_id: OpId, steps: Vec<OutboxStep>) -> Result<()> {
    let mut state = queue_state(txn)?;
    let number = state.next_number;
    dirty::mark_all(txn, &steps, number)?;
    let entry = QueuedEntry {
        number,
        op_id,
        steps,
    };
    let trailer = EntryTrailer {
        queued_at: txn.at(),
        fate: Fate::Undecided,
    };
    update_growth(txn, number, entry.signed_growth_bytes())?;
    versions::save_with_trailer(txn, &entry, trailer);

    state.next_number += 1;
    state.len += 1;
    save_queue_state(txn, state);
    Ok(())
}

pub(super) fn dequeue(txn: &mut Txn<'_>, entry: QueuedEntry) -> Result<()> {
    dirty::unmark_all(txn, &entry.steps)?;
    versions::refund(txn, entry.number)?;
    update_growth(txn, entry.number, 0)?;
    txn.write(keys::entry(entry.number), None);
    let mut state = queue_state(txn)?;
    state.len = state.len.saturating_sub(1);
    save_queue_state(txn, state);

    if state.len == 0 {
        // Start again from zero, so that an error in the total cannot outlive its entries.
        txn.set_record(RawTable::PushState, keys::GROWTH, None)?;
    }
    Ok(())
}

/// Removes an entry that the server has applied, if it still exists, and releases its dirty flags
/// so that the server's state applies again. The same commit must apply the server's response.
pub(crate) fn acknowledge(txn: &mut Txn<'_>, number: u64) -> Result<()> {
    let Some(entry) = get_entry(txn, number)? else {
        return Ok(());
    };
    let described: Vec<Item> = Item::touched_by(&entry.steps).collect();

    for step in &entry.steps {
        // A node that was purged earlier has been created again since.
        match step {
            OutboxStep::Create { node, .. } => Mark::Purged.set(txn, node.node.id, false)?,
            OutboxStep::Unlink { node, .. } => Mark::Purged.set(txn, *node, false)?,
            _ => {}
        }
    }

    dequeue(txn, entry)?;
    for item in &described {
        outdated::remove(txn, item)?;
    }
    Ok(())
}

/// Moves an open entry into the position of a later entry, which is removed. The moved entry stays
/// open.
pub(super) fn replace_later(
    txn: &mut Txn<'_>,
    entry: QueuedEntry,
    later: QueuedEntry,
) -> Result<QueuedEntry> {
    let moved = QueuedEntry {
        number: later.number,
        ..entry.clone()
    };
    replace(txn, &later, &moved)?;
    let mut open = open_numbers(txn)?;
    open.retain(|number| ![entry.number, moved.number].contains(number));
    open.push(moved.number);
    open.sort_unstable();
    save_open_numbers(txn, &open)?;
    dequeue(txn, entry)?;
    Ok(moved)
}

/// Stores `new` in place of `old`, which has the same number.
pub(super) fn replace(txn: &mut Txn<'_>, old: &QueuedEntry, new: &QueuedEntry) -> Result<()> {
    // Set the new flags first, so that names and nodes touched by both entries stay dirty.
    dirty::mark_all(txn, &new.steps, new.number)?;
    dirty::unmark_all(txn, &old.steps)?;
    save_entry(txn, new)
}

/// Returns the sorted numbers of the entries that were skipped when later ones were claimed for
/// sending, and are therefore still open.
pub(super) fn open_numbers(txn: &Txn<'_>) -> Result<Vec<u64>> {
    keys::from_json(txn.record(RawTable::PushState, keys::OPEN_NUMBERS)?)
}

pub(super) fn save_open_numbers(txn: &mut Txn<'_>, open: &[u64]) -> Result<()> {
    let record = if open.is_empty() {
        None
    } else {
        Some(keys::to_json(&open))
    };
    txn.set_record(RawTable::PushState, keys::OPEN_NUMBERS, record)
}

/// Returns true if an entry may have reached the server, in which case it must not be modified.
pub(super) fn is_sent(txn: &Txn<'_>, number: u64) -> Result<bool> {
    Ok(number < queue_state(txn)?.sealed_below && !open_numbers(txn)?.contains(&number))
}

pub(super) fn get_entry(txn: &Txn<'_>, number: u64) -> Result<Option<QueuedEntry>> {
    let bytes = txn.read(&keys::entry(number))?;
    bytes.map(|bytes| parse_entry(number, &bytes)).transpose()
}

/// Overwrites the entry with the same number, and keeps that entry's trailer.
pub(super) fn save_entry(txn: &mut Txn<'_>, entry: &QueuedEntry) -> Result<()> {
    update_growth(txn, entry.number, entry.signed_growth_bytes())?;
    let trailer = versions::trailer(txn, entry.number)?;
    versions::save_with_trailer(txn, entry, trailer);
    Ok(())
}

/// Updates the total growth of the outbox, before the growth of entry `number` becomes `new_bytes`.
fn update_growth(txn: &mut Txn<'_>, number: u64, new_bytes: i64) -> Result<()> {
    let old_bytes = get_entry(txn, number)?.map_or(0, |old| old.signed_growth_bytes());
    if old_bytes == new_bytes {
        return Ok(());
    }

    let total: i64 = keys::from_json(txn.record(RawTable::PushState, keys::GROWTH)?)?;
    let total = total.saturating_sub(old_bytes).saturating_add(new_bytes);
    txn.set_record(
        RawTable::PushState,
        keys::GROWTH,
        Some(keys::to_json(&total)),
    )
}

pub(super) fn queue_state(txn: &Txn<'_>) -> Result<QueueState> {
    Ok(keys::decode_optional(txn.read(keys::QUEUE_STATE)?)?.unwrap_or_default())
}

pub(super) fn save_queue_state(txn: &mut Txn<'_>, state: QueueState) {
    txn.write(keys::QUEUE_STATE.to_vec(), Some(encode(&state)));
}
