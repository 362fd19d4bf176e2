//! The interface between maintenance tasks and the store: reading the index, and moving, deleting
//! and quarantining records.
//!
//! Garbage collection, eviction, compaction and scrubbing decide what to do, but never handle the
//! engine's locks. Each change made here rechecks, under the log lock, that it still applies.

use crate::chunks::Leases;
use crate::kv::{KeyValue, WriteBatch};
use crate::log::appender::LogEndGuard;
use crate::log::codec::Codec;
use crate::log::engine::Engine;
use crate::log::format::edits::{self, Edit};
use crate::log::format::position::LogPosition;
use crate::log::format::record::{HEADER_BYTES, Header, RecordKind};
use crate::log::index::Index;
use crate::log::recover::replay::{DamagePolicy, Hole};
use crate::log::reserve::Reserve;
use crate::log::segments::Segments;
use crate::log::slot::{self, RecordLocation, Slot};
use crate::log::stats::{GcStats, ScrubStats};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Result, chunker};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The number of chunks that are deleted under one lock, which takes about 50 µs.
const DELETES_PER_BATCH: usize = 64;
/// On a full disk, maintenance starts a new segment early, because only earlier segments can be
/// compacted. To avoid many tiny segments, this happens only if the current segment has reached the
/// maximum segment size divided by this.
const EARLY_ROLL_DIVISOR: u32 = 16;
/// The approximate size of a batch of moved edits. Each batch is moved under one lock.
pub(crate) const MOVE_BATCH_BYTES: usize = 64 << 10;
/// A placeholder location for values that are stored inline in the index, and for lost chunks.
const NO_LOCATION: RecordLocation = RecordLocation {
    position: LogPosition(0),
    stored_len: 0,
    raw_len: 0,
    flags: 0,
};

/// An owned [`Edit`].
pub(crate) type OwnedEdit = (Vec<u8>, Option<Vec<u8>>);

/// A chunk's id, with its index key and slot.
pub(crate) type ChunkEntry = (ChunkId, Vec<u8>, Vec<u8>);

/// A last-moment check that returns true if a chunk must be kept after all. Called under the lock
/// that deletes the chunk.
pub(crate) type KeepCheck<'a> = &'a dyn Fn(&ChunkId) -> bool;

/// A rate limiter for maintenance. It is called with the number of bytes just read, and blocks
/// until more may be read.
pub type Throttle<'a> = &'a mut dyn FnMut(u64);

/// An exclusive guard for running maintenance. Dropping it requests a rebuild if the index has
/// failed in the meantime.
pub(crate) struct Maintenance<'a> {
    engine: &'a Engine,
    guard: Option<MutexGuard<'a, ()>>,
    pub segments: &'a Arc<Segments>,
    pub codec: &'a Codec,
    pub reserve: &'a Reserve,
    pub leases: &'a Leases,
    /// See [`Engine::skipped_segments`].
    pub skipped_segments: &'a Mutex<BTreeSet<u32>>,
}

impl Drop for Maintenance<'_> {
    fn drop(&mut self) {
        // Release the maintenance lock before notifying the checkpointer, which would skip the
        // rebuild rather than wait for this lock.
        drop(self.guard.take());
        let mut checkpointer = self.engine.checkpointer.lock();
        if checkpointer.index_lost && !checkpointer.rebuild_requested {
            checkpointer.rebuild_requested = true;
            checkpointer.checkpoint_requested = true;
            self.engine.checkpointer_changed.notify_all();
        }
    }
}

impl<'a> Maintenance<'a> {
    /// Waits until no other maintenance runs, and blocks further maintenance until the result is
    /// dropped.
    pub(crate) fn begin(engine: &'a Engine) -> Self {
        let mut maintenance = Self::for_quarantine(engine);
        maintenance.guard = Some(engine.maintenance.lock());
        maintenance
    }

    /// Like [`Maintenance::begin`], for work that only quarantines chunks. It runs alongside other
    /// maintenance, because a garbage collection may be the reader that finds the damage.
    pub(crate) fn for_quarantine(engine: &'a Engine) -> Self {
        let Engine {
            segments,
            codec,
            reserve,
            leases,
            skipped_segments,
            ..
        } = engine;
        Self {
            engine,
            guard: None,
            segments,
            codec,
            reserve,
            leases,
            skipped_segments,
        }
    }

    /// Like [`Maintenance::begin`], for work that deletes chunks.
    ///
    /// # Errors
    /// `Corrupt` if the index is incomplete.
    pub(crate) fn begin_deleting(engine: &'a Engine) -> Result<Self> {
        let maintenance = Self::begin(engine);
        engine.check_complete()?;
        Ok(maintenance)
    }

    /// Yields the maintenance lock to any waiting task, then reacquires it.
    pub(crate) fn yield_lock(&mut self) {
        if let Some(guard) = &mut self.guard {
            MutexGuard::bump(guard);
        }
    }

    /// Returns the end of the log.
    pub(crate) fn end(&self) -> LogPosition {
        self.engine.appender.end()
    }

    /// See [`Engine::slot`].
    pub(crate) fn slot(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.engine.slot(key)
    }

    /// Calls `visit` for each chunk in the index under `kind`, with its key and its undecoded slot.
    pub(crate) fn for_each_chunk(
        &self,
        kind: u8,
        mut visit: impl FnMut(ChunkEntry) -> Result<()>,
    ) -> Result<()> {
        self.engine.for_each_slot(&[kind], |key, slot| {
            visit((slot::parse_chunk_key(&key)?, key, slot))
        })
    }

    /// Calls `visit` for each key in the index, with its undecoded slot.
    pub(crate) fn for_each_slot(
        &self,
        visit: impl FnMut(Vec<u8>, Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        self.engine.for_each_slot(&[], visit)
    }

    /// Checks that the log has not been deleted or moved while in use.
    pub(crate) fn check_in_place(&self) -> Result<()> {
        self.engine.appender.check_in_place()
    }

    /// Describes the damaged ranges whose records the index lacks, if any.
    pub(crate) fn index_gaps(&self) -> Option<String> {
        self.engine.checkpointer.lock().log_gaps.clone()
    }

    /// See [`Engine::is_known_hole`].
    pub(crate) fn is_known_hole(&self, hole: &Hole) -> Result<bool> {
        self.engine.is_known_hole(hole)
    }

    /// See [`Engine::is_disposable`].
    pub(crate) fn is_disposable(&self, hole: &Hole) -> Result<bool> {
        self.engine.is_disposable(hole)
    }

    /// Verifies chunk `id` at `location` without the help of the backup.
    pub(crate) fn check_on_disk(&self, id: &ChunkId, location: RecordLocation) -> Result<()> {
        let start = LogPosition(location.position.0 + HEADER_BYTES as u64);
        let stored = self
            .segments
            .read_exact(start, location.stored_len as usize)?;
        self.codec
            .decode_chunk(id, location.flags, location.raw_len, stored)
            .map(drop)
    }

    /// See [`Engine::read_chunk`].
    pub(crate) fn read_chunk(&self, id: &ChunkId, location: RecordLocation) -> Result<Bytes> {
        self.engine.read_chunk(id, location)
    }

    /// See [`Engine::quarantined_at`].
    pub(crate) fn quarantined_at(&self, id: &ChunkId) -> Result<Option<RecordLocation>> {
        self.engine.quarantined_at(id)
    }

    /// Returns true if the index points to this CHUNK record.
    pub(crate) fn is_current(&self, header: &Header) -> Result<bool> {
        Ok(self
            .engine
            .slot(&slot::chunk_key(&header.id))?
            .is_some_and(|slot| slot == RecordLocation::from_header(header).chunk_slot()))
    }

    /// Returns true if `edit`, from the record at `location`, still matches the key's current slot.
    pub(crate) fn is_live(
        &self,
        edit: Edit<'_>,
        current_slot: Option<&[u8]>,
        location: RecordLocation,
    ) -> Result<bool> {
        let (_, value) = edit;
        let Some(current_slot) = current_slot else {
            // The key does not exist, so only a deletion matches.
            return Ok(value.is_none());
        };
        Ok(match (value, Slot::decode(current_slot)?) {
            (Some(_), Slot::Pointer(indexed)) => indexed == location,
            (Some(value), indexed) => self
                .codec
                .decode_slot(indexed)?
                .is_some_and(|indexed| indexed == value),
            (None, _) => false,
        })
    }

    /// Rolls to a new segment if the disk is full, so that the current one can be compacted too.
    /// Does nothing if the current segment is very short.
    ///
    /// # Errors
    /// `Unavailable` if the store is rejecting writes; disk errors other than `NoSpace`.
    pub(crate) fn roll_if_disk_full(&self) -> Result<()> {
        let has_room_for_chunk = self.reserve.shortfall(chunker::MAX_BYTES as u64)? == 0;
        if has_room_for_chunk {
            return Ok(());
        }
        let mut log = self.engine.appender.lock()?;
        if log.end().offset() < self.engine.settings.segment_bytes / EARLY_ROLL_DIVISOR {
            return Ok(());
        }
        match self.reserve.with_reserve(|| log.roll()) {
            // Compacting the earlier segments may still free space.
            Err(error) if error.kind().is_full() => Ok(()),
            result => result,
        }
    }

    /// Returns the size at which the log rolls to a new segment.
    pub(crate) fn segment_bytes(&self) -> u32 {
        self.engine.settings.segment_bytes
    }

    /// Rolls to a new segment, so that the current one can be compacted too.
    pub(crate) fn roll(&self) -> Result<()> {
        let mut log = self.engine.appender.lock()?;
        self.reserve.with_reserve(|| log.roll())
    }

    /// Checkpoints past segment `number`, so that startup never has to replay it. It must not be
    /// the current segment.
    pub(crate) fn checkpoint_after(&self, number: u32) -> Result<()> {
        // This can take two calls, because after a failed checkpoint, the next call only finishes
        // that one.
        while self.engine.superblock.lock().checkpoint <= LogPosition::new(number, u32::MAX) {
            self.engine.checkpoint()?;
        }
        Ok(())
    }

    /// Deletes segment `number`, once the records that were moved out of it are durable.
    pub(crate) fn remove_segment(&self, number: u32) -> Result<()> {
        self.engine
            .appender
            .wait_durable(self.engine.appender.end())?;
        // Check that the data directory has not been replaced, because another store at this path
        // may have a segment with the same number.
        self.engine.appender.check_in_place()?;
        self.segments.remove(number)?;
        // Make the deletion durable before deleting another segment, whose tombstones may have been
        // dropped on the assumption that this one is gone.
        self.segments.sync_dir()?;
        self.reserve.replenish();
        Ok(())
    }

    /// Deletes the chunks in `dead`, unless a lease or `must_keep` protects them by now.
    pub(crate) fn delete_all(
        &self,
        dead: &[ChunkEntry],
        must_keep: KeepCheck<'_>,
        stats: &mut GcStats,
    ) -> Result<()> {
        dead.chunks(DELETES_PER_BATCH)
            .try_for_each(|batch| self.delete_batch(batch, must_keep, stats))
    }

    fn delete_batch(
        &self,
        dead: &[ChunkEntry],
        must_keep: KeepCheck<'_>,
        stats: &mut GcStats,
    ) -> Result<()> {
        self.engine.wait_for_memtable()?;
        let mut log = self.engine.appender.lock()?;
        // A writer first protects a chunk and then looks it up. Under this lock, either its lease
        // is visible here, or the writer will find that the chunk is missing.
        let mut tables = self.engine.tables.write();

        let deletable = dead
            .iter()
            .filter(|(id, ..)| !self.leases.protects(id) && !must_keep(id));
        let mut edits = Vec::with_capacity(dead.len());
        let mut bytes = 0;
        for (_, key, slot) in deletable {
            edits.push((key.clone(), None));
            if let Slot::Chunk(location) = Slot::decode(slot)? {
                bytes += location.record_bytes();
            }
        }

        if !edits.is_empty() {
            let batch = WriteBatch::from_edits(edits.clone());
            let payloads = self.engine.payloads(&batch)?;
            self.engine.append_batch(&mut log, &payloads)?;
        }
        stats.chunks += edits.len() as u64;
        stats.chunk_bytes += bytes;

        for (key, _) in edits {
            tables.active.set(key, None);
        }
        let is_full = tables.active.bytes() >= self.engine.settings.memtable_bytes;
        drop(tables);
        self.engine.after_append(log, is_full);
        Ok(())
    }

    /// Appends the chunk record of `header` again if the index still points to it. Returns the
    /// number of bytes.
    ///
    /// # Errors
    /// `NoSpace`, and other errors of the disk and the index.
    pub(crate) fn move_chunk(&self, header: &Header, payload: &[u8]) -> Result<u64> {
        self.engine.wait_for_memtable()?;
        let key = slot::chunk_key(&header.id);
        let mut log = self.engine.appender.lock()?;
        // The chunk may have been deleted, or quarantined and put again, since the caller looked it
        // up.
        if !self.is_current(header)? {
            return Ok(0);
        }
        // Unlike a new chunk, a moved chunk may use the reserve. Moving it frees more space than it
        // takes, because the old segment will be deleted.
        let moved = self
            .reserve
            .with_reserve(|| log.append_chunk(*header, payload))?;
        self.engine.apply_slots(
            log,
            [(key, Some(RecordLocation::from_header(&moved).chunk_slot()))],
        );
        Ok(moved.record_bytes().into())
    }

    /// Appends those edits that are still live, and returns the number of bytes written. Each edit
    /// comes with the location of its original record.
    ///
    /// # Errors
    /// `NoSpace` and other disk or index errors.
    pub(crate) fn move_edits(&self, pending: Vec<(RecordLocation, OwnedEdit)>) -> Result<u64> {
        if pending.is_empty() {
            return Ok(0);
        }

        self.engine.wait_for_memtable()?;
        let mut log = self.engine.appender.lock()?;
        let mut edits = Vec::with_capacity(pending.len());
        for (location, (key, value)) in pending {
            let current_slot = self.slot(&key)?;
            if self.is_live((&key, value.as_deref()), current_slot.as_deref(), location)? {
                edits.push((key, value));
            }
        }
        if edits.is_empty() {
            return Ok(0);
        }

        let batch = WriteBatch::from_edits(edits);
        let payloads = self.engine.payloads(&batch)?;
        let headers = self.engine.append_batch(&mut log, &payloads)?;

        let mut tables = self.engine.tables.write();
        let mut edits = batch.edits.into_iter();
        for (header, payload) in headers.iter().zip(&payloads) {
            for (key, value) in edits.by_ref().take(payload.edits) {
                // Short values are stored in the index itself, so their slots stay the same. The
                // slot of a long value must point to its new record.
                match value {
                    Some(value) if edits::is_large(&value) => {
                        let slot = self.codec.encode_slot(header, &value);
                        tables.active.set(key, Some(slot));
                    }
                    value => tables
                        .active
                        .count_reappended(&key, &value.unwrap_or_default()),
                }
            }
        }
        let is_full = tables.active.replay_bytes() >= self.engine.settings.memtable_bytes;
        drop(tables);

        // Add one header for the COMMIT record, which is not in `headers`.
        let bytes = headers
            .iter()
            .map(|header| u64::from(header.record_bytes()))
            .sum::<u64>()
            + HEADER_BYTES as u64;
        self.engine.after_append(log, is_full);
        Ok(bytes)
    }

    /// Writes a new record for the chunk at `location`, whose body is intact but whose header is
    /// damaged. A rebuild finds chunks only by their headers.
    pub(crate) fn rewrite_chunk(&self, id: &ChunkId, location: RecordLocation) -> Result<()> {
        if self.engine.location(id)? != Some(location) {
            return Ok(());
        }

        let RecordLocation {
            position,
            stored_len,
            raw_len,
            flags,
        } = location;
        let stored = self.segments.payload(position, stored_len, |stored| {
            // Decode only to verify the body.
            self.codec
                .decode_chunk(id, flags, raw_len, stored.clone())?;
            Ok(stored)
        })?;

        let header = Header {
            kind: RecordKind::Chunk,
            flags,
            stored_len,
            raw_len,
            position,
            id: *id,
            payload_crc: crc32c::crc32c(&stored),
        };
        self.move_chunk(&header, &stored)?;
        Ok(())
    }

    /// Quarantines chunk `id` if it is still at `location`. Returns true if it did. The record is
    /// kept as long as it may still be intact.
    pub(crate) fn quarantine(
        &self,
        id: &ChunkId,
        location: RecordLocation,
        cause: &Error,
    ) -> Result<bool> {
        // If the data directory was moved, reads fail because its path is gone or belongs to
        // another store, not because of damage.
        self.check_in_place()?;
        self.engine.wait_for_memtable()?;
        let log = self.engine.appender.lock()?;
        if self.slot(&slot::chunk_key(id))? != Some(location.chunk_slot()) {
            return Ok(false);
        }

        tracing::error!(chunk = %id, at = %location.position, error = %cause, "chunk damaged");
        self.append_quarantine(log, id, location)?;
        Ok(true)
    }

    fn append_quarantine(
        &self,
        mut log: LogEndGuard<'_>,
        id: &ChunkId,
        location: RecordLocation,
    ) -> Result<()> {
        let key = slot::chunk_key(id);
        let quarantine_key = slot::quarantine_key(id);
        let slot_bytes = location.chunk_slot();

        self.engine.has_quarantined.store(true, Ordering::Release);
        let edits = vec![
            (key.clone(), None),
            (quarantine_key.clone(), Some(slot_bytes.clone())),
        ];
        let payloads = self.engine.payloads(&WriteBatch::from_edits(edits))?;
        let headers = self.engine.append_batch(&mut log, &payloads)?;

        let slot = headers
            .first()
            .map(|header| self.codec.encode_slot(header, &slot_bytes));
        let mut tables = self.engine.tables.write();
        tables.active.set(key, None);
        tables.active.set(quarantine_key, slot);
        drop(tables);
        let is_memtable_full = false;
        self.engine.after_append(log, is_memtable_full);
        Ok(())
    }

    /// Quarantines chunk `id` if the index does not have it, although a file needs it. The chunk is
    /// then listed as damaged until it is stored again.
    pub(crate) fn quarantine_absent(&self, id: &ChunkId) -> Result<()> {
        self.engine.wait_for_memtable()?;
        let log = self.engine.appender.lock()?;
        if self.slot(&slot::chunk_key(id))?.is_some() || self.quarantined_at(id)?.is_some() {
            return Ok(());
        }
        tracing::error!(chunk = %id, "chunk lost");
        self.append_quarantine(log, id, NO_LOCATION)
    }

    /// Reads the quarantined chunk `id` at `location` again, and stores it again if it is intact.
    /// Returns true if the record at `location` is no longer needed. Returns false if the record
    /// may still be intact, because it cannot be read now or the disk is full.
    pub(crate) fn recheck_quarantined(
        &self,
        id: &ChunkId,
        location: RecordLocation,
    ) -> Result<bool> {
        match self.read_chunk(id, location) {
            Ok(body) => match self.engine.put_chunk(&self.leases.start(), id, &body) {
                Err(error) if error.kind().is_full() => Ok(false),
                put => put.map(|_| true),
            },
            Err(error) => Ok(matches!(
                error.kind(),
                ErrorKind::Corrupt | ErrorKind::NotFound
            )),
        }
    }

    /// Rebuilds the index from the log. Meanwhile, reads use the old index if it still works, and
    /// writes block once the memtable is full. With `accept_loss`, data that is in neither the log
    /// nor the old index, because of damaged records or missing segments, is abandoned.
    ///
    /// # Errors
    /// `Corrupt` if segments are missing, or if the log has gaps whose content the old index may
    /// still have; disk errors. The old index stays in use on error.
    pub(crate) fn rebuild(&self, accept_loss: bool) -> Result<()> {
        if !accept_loss {
            return self.engine.rebuild_now(accept_loss).map(drop);
        }

        let is_old_index_usable =
            self.engine.check_complete().is_ok() && self.engine.check_index().is_ok();
        if is_old_index_usable {
            self.reappend_lost(&mut ScrubStats::default())?;
        }
        let holes = self.engine.rebuild_now(accept_loss)?;
        self.segments.forget_missing()?;
        self.engine.record_harmless_holes(&holes)
    }

    /// Recovers the metadata of damaged records and missing segments from the current index, and
    /// appends it to the log again.
    ///
    /// # Errors
    /// `Corrupt` if the index was built without those records; `Unavailable` while it is being
    /// rebuilt; disk and index errors.
    pub(crate) fn reappend_lost(&self, stats: &mut ScrubStats) -> Result<()> {
        self.engine.check_complete()?;
        self.engine.check_index()?;
        let span = self.segments.first_record()..self.engine.appender.end();
        let rebuilt = self.engine.create_index()?;
        let outcome = self
            .engine
            .fill_index(&rebuilt, span, DamagePolicy::Skip)
            .and_then(|holes| self.reappend_difference(&rebuilt, &holes, stats));
        rebuilt.discard();
        outcome
    }

    /// Appends every entry in which the current index differs from `rebuilt`, an index built from a
    /// log with damaged ranges (`holes`) or missing segments.
    fn reappend_difference(
        &self,
        rebuilt: &Index,
        holes: &[Hole],
        stats: &mut ScrubStats,
    ) -> Result<()> {
        let mut pending = Vec::new();
        let mut pending_bytes = 0;
        self.for_each_difference(rebuilt, |key| {
            match self.current_edit(&key) {
                Ok(Some((location, edit))) => {
                    let (_, value) = &edit;
                    pending_bytes += key.len() + value.as_ref().map_or(0, Vec::len);
                    pending.push((location, edit));
                    stats.recovered += 1;
                }
                Ok(None) => stats.recovered += 1,
                Err(error) if error.kind().is_full() => return Err(error),
                Err(error) => {
                    let key = key.escape_ascii();
                    tracing::error!(%key, %error, "value lost with a damaged record");
                    stats.lost += 1;
                }
            }

            if pending_bytes >= MOVE_BATCH_BYTES {
                self.move_edits(std::mem::take(&mut pending))?;
                pending_bytes = 0;
            }
            Ok(())
        })?;
        self.move_edits(pending)?;

        // The recovered data must be durable before the holes are recorded as harmless.
        self.engine
            .appender
            .wait_durable(self.engine.appender.end())?;
        if stats.lost == 0 {
            self.engine.record_harmless_holes(holes)?;
        }
        Ok(())
    }

    /// Returns the edit that restores the current entry of `key`, with the location of its record.
    /// For a chunk, stores the chunk again immediately and returns `None`.
    fn current_edit(&self, key: &[u8]) -> Result<Option<(RecordLocation, OwnedEdit)>> {
        let Some(slot) = self.slot(key)? else {
            return Ok(Some((NO_LOCATION, (key.to_vec(), None))));
        };
        let record_location = match Slot::decode(&slot)? {
            Slot::Chunk(location) => {
                let id = slot::parse_chunk_key(key)?;
                // Check that the body is intact.
                self.read_chunk(&id, location)?;
                self.rewrite_chunk(&id, location)?;
                return Ok(None);
            }
            Slot::Pointer(location) => location,
            Slot::Inline(_) | Slot::Encrypted(_) => NO_LOCATION,
        };
        Ok(Some((
            record_location,
            (key.to_vec(), self.engine.value(key)?),
        )))
    }

    /// Calls `visit` for each key whose slots in the current index and in `rebuilt` differ.
    fn for_each_difference(
        &self,
        rebuilt: &Index,
        mut visit: impl FnMut(Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        let mut rebuilt_pairs = rebuilt.range(Bound::Unbounded, &[]).peekable();
        self.engine.for_each_slot(&[], |key, slot| {
            // Visit the smaller keys that only `rebuilt` has.
            let is_before =
                |pair: &Result<KeyValue>| pair.as_ref().is_ok_and(|(other, _)| *other < key);
            while let Some(pair) = rebuilt_pairs.next_if(is_before) {
                let (rebuilt_key, _) = pair?;
                visit(rebuilt_key)?;
            }

            let is_match_or_error = |pair: &Result<KeyValue>| match pair {
                Ok((other, _)) => *other == key,
                Err(_) => true,
            };
            match rebuilt_pairs.next_if(is_match_or_error) {
                Some(Err(error)) => Err(error),
                Some(Ok((_, rebuilt_slot))) if rebuilt_slot == slot => Ok(()),
                _ => visit(key),
            }
        })?;

        for pair in rebuilt_pairs {
            let (rebuilt_key, _) = pair?;
            visit(rebuilt_key)?;
        }
        Ok(())
    }
}
