//! Compaction: finds the live records of a segment and appends them to the log again. `collect` deletes the
//! segment.
//!
//! A chunk record is live if the index points to it. An edit is live if its key still has the value that it
//! set. A deletion (tombstone) is live as long as an older segment may contain a value for the key.

use super::collect::Pace;
use crate::kv::WriteBatch;
use crate::log::engine::Engine;
use crate::log::format::edits::{self, Edit};
use crate::log::format::position::LogPosition;
use crate::log::format::record::{HEADER_BYTES, Header, RecordKind};
use crate::log::record_reader::RecordReader;
use crate::log::slot::{self, RecordLocation, Slot};
use larder_core::Result;

/// The approximate size of a batch of moved edits. Each batch is moved under one lock.
pub(crate) const MOVE_BATCH_BYTES: usize = 64 << 10;

/// An owned [`Edit`].
pub(crate) type OwnedEdit = (Vec<u8>, Option<Vec<u8>>);

impl Engine {
    /// Returns the approximate number of live bytes in segment `number`, or `None` if it is damaged or cannot
    /// be read. `oldest` is true for the first segment of the log.
    pub(crate) fn live_bytes(&self, number: u32, oldest: bool, pace: Pace<'_>) -> Result<Option<u64>> {
        let mut used = 0;
        let whole = self.each_record(number, pace, |header, payload| {
            used += match header.kind {
                RecordKind::Chunk if self.is_current(header)? => u64::from(header.record_bytes()),
                RecordKind::Chunk | RecordKind::Commit => 0,
                // Live edits shrink like the rest of their record, also when they are moved.
                RecordKind::Meta => {
                    let (_, plain_bytes) = self.live_edits(header, payload, oldest)?;
                    plain_bytes as u64 * u64::from(header.stored_len) / u64::from(header.raw_len.max(1))
                }
            };
            Ok(true)
        })?;
        Ok(whole.then_some(used))
    }

    /// Appends the live records of segment `number` to the log again. Returns their size in bytes, or `None`
    /// if the segment is damaged or cannot be read and must not be deleted.
    pub(crate) fn move_live(&self, number: u32, oldest: bool, pace: Pace<'_>) -> Result<Option<u64>> {
        let mut moved = 0;
        let mut waiting = Vec::new();
        let mut waiting_bytes = 0;
        let whole = self.each_record(number, pace, |header, payload| {
            match header.kind {
                RecordKind::Chunk if self.is_current(header)? => {
                    let payload = self.segments.payload(header.position, header.stored_len);
                    let whole = payload.ok().filter(|bytes| crc32c::crc32c(bytes) == header.payload_crc);
                    let Some(payload) = whole else { return Ok(false) };
                    moved += self.move_chunk(header, &payload)?;
                }
                RecordKind::Chunk if self.quarantined_at(&header.id)?.is_some() => {
                    return self.recheck_quarantined(&header.id, RecordLocation::from_header(header));
                }
                RecordKind::Chunk | RecordKind::Commit => {}
                RecordKind::Meta => {
                    let (edits, bytes) = self.live_edits(header, payload, oldest)?;
                    waiting.extend(edits.into_iter().map(|edit| (RecordLocation::from_header(header), edit)));
                    waiting_bytes += bytes;
                }
            }
            if waiting_bytes >= MOVE_BATCH_BYTES {
                moved += self.move_edits(std::mem::take(&mut waiting))?;
                waiting_bytes = 0;
            }
            Ok(true)
        })?;
        moved += self.move_edits(waiting)?;
        Ok(whole.then_some(moved))
    }

    /// Calls `visit` for each record until it returns false, with the plain payload of META records. Returns
    /// true if the segment is intact and was read to its end. A segment that cannot be read now may still be
    /// intact.
    fn each_record(
        &self,
        number: u32,
        pace: Pace<'_>,
        mut visit: impl FnMut(&Header, &[u8]) -> Result<bool>,
    ) -> Result<bool> {
        let begin = LogPosition::first_in(number);
        let mut records = RecordReader::open(&self.segments, begin..LogPosition::MAX)?;
        while !records.at_end() {
            let Ok(Some(header)) = records.header() else { return Ok(false) };
            let mut plain = Vec::new();
            if header.kind == RecordKind::Meta {
                let Ok(Some(payload)) = records.payload(&header) else { return Ok(false) };
                plain = self.codec.decode_meta(header.flags, header.raw_len, payload)?;
            }
            if !visit(&header, &plain)? {
                return Ok(false);
            }
            pace(header.record_bytes().into());
            records.skip(&header);
        }
        Ok(true)
    }

    /// Returns true if the index points to this CHUNK record.
    pub(crate) fn is_current(&self, header: &Header) -> Result<bool> {
        Ok(self
            .slot(&slot::chunk_key(&header.id))?
            .is_some_and(|slot| slot == RecordLocation::from_header(header).chunk_slot()))
    }

    fn live_edits(&self, header: &Header, plain: &[u8], oldest: bool) -> Result<(Vec<OwnedEdit>, usize)> {
        let mut used = Vec::new();
        let mut bytes = 0;
        for edit in edits::decode(plain)?.edits {
            let current = self.slot(edit.0)?;
            if (edit.1.is_some() || !oldest)
                && self.is_live(edit, current.as_deref(), RecordLocation::from_header(header))?
            {
                bytes += edit.0.len() + edit.1.map_or(0, <[u8]>::len) + EDIT_BYTES;
                used.push((edit.0.to_vec(), edit.1.map(<[u8]>::to_vec)));
            }
        }
        Ok((used, bytes))
    }

    /// Appends the chunk record of `header` again if the index still points to it. Returns the number of
    /// bytes.
    ///
    /// # Errors
    /// `NoSpace`, and other errors of the disk and the index.
    pub(crate) fn move_chunk(&self, header: &Header, payload: &[u8]) -> Result<u64> {
        self.wait_for_memtable()?;
        let key = slot::chunk_key(&header.id);
        let mut log = self.appender.lock()?;
        // The chunk was deleted, or quarantined and put again, after it was looked up.
        if !self.is_current(header)? {
            return Ok(0);
        }
        // Unlike a new chunk, this frees more space than it takes, because the old segment will be deleted.
        let moved = self.reserve.with_reserve(|| log.chunk(*header, payload))?;
        self.apply_slots(log, [(key, Some(RecordLocation::from_header(&moved).chunk_slot()))]);
        Ok(moved.record_bytes().into())
    }

    /// Appends the edits that are still live again. Each comes with the location of its record. Returns the
    /// number of bytes.
    ///
    /// # Errors
    /// `NoSpace`, and other errors of the disk and the index.
    pub(crate) fn move_edits(&self, waiting: Vec<(RecordLocation, OwnedEdit)>) -> Result<u64> {
        if waiting.is_empty() {
            return Ok(0);
        }
        self.wait_for_memtable()?;
        let mut log = self.appender.lock()?;
        let mut edits = Vec::with_capacity(waiting.len());
        for (place, (key, value)) in waiting {
            let current = self.slot(&key)?;
            if self.is_live((&key, value.as_deref()), current.as_deref(), place)? {
                edits.push((key, value));
            }
        }
        if edits.is_empty() {
            return Ok(0);
        }
        let batch = WriteBatch { edits, changes: Vec::new() };
        let payloads = self.payloads(&batch)?;
        let headers = self.append_batch(&mut log, &payloads)?;
        let mut tables = self.tables.write();
        let mut edits = batch.edits.into_iter();
        for (header, payload) in headers.iter().zip(&payloads) {
            for (key, value) in edits.by_ref().take(payload.edits) {
                // The index already has the short values. A long value has a new position.
                match value {
                    Some(value) if edits::is_long(&value) => {
                        tables.active.set(key, Some(self.codec.slot(header, &value)));
                    }
                    value => tables.active.count_reappended(&key, &value.unwrap_or_default()),
                }
            }
        }
        let full = tables.active.replay_bytes() >= self.settings.memtable_bytes;
        drop(tables);
        let bytes =
            headers.iter().map(|header| u64::from(header.record_bytes())).sum::<u64>() + HEADER_BYTES as u64;
        self.appended(log, full);
        Ok(bytes)
    }

    /// Returns true if the index still has what `edit` set in the record at `place`.
    fn is_live(&self, edit: Edit<'_>, current: Option<&[u8]>, place: RecordLocation) -> Result<bool> {
        let Some(current) = current else { return Ok(edit.1.is_none()) };
        Ok(match (edit.1, Slot::decode(current)?) {
            (Some(_), Slot::Pointer(now)) => now == place,
            (Some(value), now) => self.codec.value(now)?.is_some_and(|now| now == value),
            (None, _) => false,
        })
    }
}

/// The number of bytes that an edit takes in a record besides its key and value.
const EDIT_BYTES: usize = 6;
