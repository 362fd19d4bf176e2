//! The entries of the outbox, and its state. An entry and its marks are added and removed together.

use super::{keys, marks};
use larder_core::{OpId, OutboxStep, QueuedEntry, Result};
use larder_store::catalog::RawTable;
use larder_store::kv::KeyValue;
use larder_store::kv_catalog::{Txn, decode, encode};
use serde::{Deserialize, Serialize};

/// The state of the outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueState {
    /// Entries in it.
    pub len: u64,
    /// The number of the next entry.
    pub next: u64,
    /// The upper half of the ids of new entries: a random number of this session.
    pub run: u64,
    /// Entries below this may have reached the server and no longer change.
    pub sent: u64,
    /// The mirror has to be compared with the server once the present entries are sent: an entry
    /// was refused, or a name was kept because of a local change.
    pub in_doubt: bool,
}

/// Marks a moment at which the mirror may have come to differ from the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReconcileMarker {
    /// Grows with each new doubt.
    count: u64,
    /// Entries with lower numbers have to be sent before a comparison. Until then, the server's state of the
    /// names and nodes that they touch is not adopted.
    pub(crate) before: u64,
}

/// Returns the entries of a scan of the outbox.
pub(super) fn parse_entries(pairs: &[KeyValue]) -> Result<Vec<QueuedEntry>> {
    pairs.iter().map(|(key, value)| parse_entry(keys::number_in(key)?, value)).collect()
}

fn parse_entry(number: u64, bytes: &[u8]) -> Result<QueuedEntry> {
    let (op_id, steps) = decode(bytes)?;
    Ok(QueuedEntry { number, op_id: OpId(op_id), steps })
}

/// Coalesces a step into the last entry of its node, or else appends it.
pub(super) fn coalesce_or_append(txn: &mut Txn<'_>, step: OutboxStep) -> Result<()> {
    let id = match &step {
        OutboxStep::Content { node, .. }
        | OutboxStep::Attrs { node, .. }
        | OutboxStep::Xattr { node, .. } => *node,
        _ => return append(txn, vec![step]),
    };
    let last = marks::of_node(txn, id)?.map(|mark| mark.last);
    if let Some(last) = last
        && !is_sent(txn, last)?
        && let Some(mut entry) = queued(txn, last)?
        && let [only] = &mut entry.steps[..]
        && only.subject() == Some(id)
        && only.coalesce(&step)
    {
        if matches!(step, OutboxStep::Content { .. }) {
            // The outbox has the order of the last writes: the content may refer to files of the entries
            // in between. None of them concerns this file.
            append_as(txn, entry.op_id, entry.steps.clone())?;
            return dequeue(txn, entry);
        }
        save_entry(txn, &entry);
        return Ok(());
    }
    append(txn, vec![step])
}

pub(super) fn append(txn: &mut Txn<'_>, steps: Vec<OutboxStep>) -> Result<()> {
    let state = queue_state(txn)?;
    append_as(txn, OpId((u128::from(state.run) << 64) | u128::from(state.next)), steps)
}

/// Appends an entry with an id of its own.
pub(super) fn append_as(txn: &mut Txn<'_>, op_id: OpId, steps: Vec<OutboxStep>) -> Result<()> {
    let mut state = queue_state(txn)?;
    let number = state.next;
    marks::mark_all(txn, &steps, number)?;
    save_entry(txn, &QueuedEntry { number, op_id, steps });
    state.next += 1;
    state.len += 1;
    save_queue_state(txn, state);
    Ok(())
}

pub(super) fn dequeue(txn: &mut Txn<'_>, entry: QueuedEntry) -> Result<()> {
    marks::unmark_all(txn, &entry.steps)?;
    txn.write(keys::queued(entry.number), None);
    let mut state = queue_state(txn)?;
    state.len = state.len.saturating_sub(1);
    save_queue_state(txn, state);
    Ok(())
}

/// Removes an entry that the server has applied, if it is still there. The server's state of the names and
/// nodes that it touched is no longer ignored.
pub(crate) fn acknowledge(txn: &mut Txn<'_>, number: u64) -> Result<()> {
    queued(txn, number)?.map_or(Ok(()), |entry| dequeue(txn, entry))
}

/// Records that the mirror may differ from the server.
pub(super) fn doubt(txn: &mut Txn<'_>) -> Result<()> {
    let state = queue_state(txn)?;
    let doubt = newest_doubt(txn)?;
    let now = ReconcileMarker { count: doubt.count + 1, before: state.next };
    txn.set_record(RawTable::Pushing, keys::RECONCILE_MARKER, Some(keys::to_json(&now)))?;
    if !state.in_doubt {
        save_queue_state(txn, QueueState { in_doubt: true, ..state });
    }
    Ok(())
}

fn newest_doubt(txn: &Txn<'_>) -> Result<ReconcileMarker> {
    keys::from_json(txn.record(RawTable::Pushing, keys::RECONCILE_MARKER)?)
}

/// Ends a doubt, unless there is a newer one.
pub(crate) fn end_doubt(txn: &mut Txn<'_>, doubt: ReconcileMarker) -> Result<()> {
    let state = queue_state(txn)?;
    if state.in_doubt && newest_doubt(txn)? == doubt {
        save_queue_state(txn, QueueState { in_doubt: false, ..state });
    }
    Ok(())
}

/// Puts an open entry in the place of a later one, which goes. The entry stays open there.
pub(super) fn replace_later(
    txn: &mut Txn<'_>,
    entry: QueuedEntry,
    later: QueuedEntry,
) -> Result<QueuedEntry> {
    let moved = QueuedEntry { number: later.number, ..entry.clone() };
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
    // New marks are set first, so that common names and nodes stay marked.
    marks::mark_all(txn, &new.steps, new.number)?;
    marks::unmark_all(txn, &old.steps)?;
    save_entry(txn, new);
    Ok(())
}

/// Returns the numbers, in order, of the entries that stayed open while later ones were claimed.
pub(super) fn open_numbers(txn: &Txn<'_>) -> Result<Vec<u64>> {
    keys::from_json(txn.record(RawTable::Pushing, keys::OPEN_NUMBERS)?)
}

pub(super) fn save_open_numbers(txn: &mut Txn<'_>, open: &[u64]) -> Result<()> {
    let record = (!open.is_empty()).then(|| keys::to_json(&open));
    txn.set_record(RawTable::Pushing, keys::OPEN_NUMBERS, record)
}

/// Returns true if an entry may have reached the server. It no longer changes then.
pub(super) fn is_sent(txn: &Txn<'_>, number: u64) -> Result<bool> {
    Ok(number < queue_state(txn)?.sent && !open_numbers(txn)?.contains(&number))
}

pub(super) fn queued(txn: &Txn<'_>, number: u64) -> Result<Option<QueuedEntry>> {
    let bytes = txn.read(&keys::queued(number))?;
    bytes.map(|bytes| parse_entry(number, &bytes)).transpose()
}

pub(super) fn save_entry(txn: &mut Txn<'_>, entry: &QueuedEntry) {
    txn.write(keys::queued(entry.number), Some(encode(&(entry.op_id.0, &entry.steps))));
}

pub(super) fn queue_state(txn: &Txn<'_>) -> Result<QueueState> {
    Ok(keys::decoded(txn.read(keys::QUEUE_STATE)?)?.unwrap_or_default())
}

pub(super) fn save_queue_state(txn: &mut Txn<'_>, state: QueueState) {
    txn.write(keys::QUEUE_STATE.to_vec(), Some(encode(&state)));
}
