//! All that maintenance can do with a store: read its index, and move, delete and quarantine records.
//!
//! Collection, eviction, compaction and scrub decide what to do. They never see the locks of the engine. Each
//! change here checks again, under the lock on the end of the log, that it still applies.

use crate::chunks::Leases;
use crate::kv::{KeyValue, WriteBatch};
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
const DROPS_PER_BATCH: usize = 64;
/// On a full disk, maintenance ends the current segment early, because only earlier ones can be compacted.
/// The segment must have at least its maximum length divided by this, so that there are not too many.
const EARLY_END_SHARE: u32 = 16;
/// The approximate size of a batch of moved edits. Each batch is moved under one lock.
pub(crate) const MOVE_BATCH_BYTES: usize = 64 << 10;
/// The location of a value that the index itself contains.
const NOWHERE: RecordLocation =
    RecordLocation { position: LogPosition(0), stored_len: 0, raw_len: 0, flags: 0 };

/// An owned [`Edit`].
pub(crate) type OwnedEdit = (Vec<u8>, Option<Vec<u8>>);

/// A chunk, with its index key and slot.
pub(crate) type ChunkEntry = (ChunkId, Vec<u8>, Vec<u8>);

/// Returns true if a chunk must stay after all. Called under the lock that deletes it.
pub(crate) type Spares<'a> = &'a dyn Fn(&ChunkId) -> bool;

/// Limits the speed of maintenance. It is called with the number of bytes that were just read, and returns
/// when more may be read.
pub type Pace<'a> = &'a mut dyn FnMut(u64);

/// The exclusive right to run maintenance. If the index failed meanwhile, dropping this requests a rebuild.
pub(crate) struct Maintenance<'a> {
    engine: &'a Engine,
    guard: Option<MutexGuard<'a, ()>>,
    pub segments: &'a Arc<Segments>,
    pub codec: &'a Codec,
    pub reserve: &'a Reserve,
    pub leases: &'a Leases,
    /// See [`Engine::kept`].
    pub kept: &'a Mutex<BTreeSet<u32>>,
}

impl Drop for Maintenance<'_> {
    fn drop(&mut self) {
        // Unlock before the checkpointer is notified, because it does not wait for this lock.
        drop(self.guard.take());
        let mut work = self.engine.work.lock();
        if work.index_lost && !work.rebuild {
            work.rebuild = true;
            work.wanted = true;
            self.engine.work_changed.notify_all();
        }
    }
}

impl<'a> Maintenance<'a> {
    /// Waits until no other maintenance runs, and blocks further maintenance until the result is dropped.
    pub(crate) fn begin(engine: &'a Engine) -> Self {
        let Engine { segments, codec, reserve, leases, kept, .. } = engine;
        Self { engine, guard: Some(engine.maintenance.lock()), segments, codec, reserve, leases, kept }
    }

    /// Like [`Maintenance::begin`], for work that deletes chunks.
    ///
    /// # Errors
    /// `Corrupt` if the index is incomplete.
    pub(crate) fn begin_deleting(engine: &'a Engine) -> Result<Self> {
        let maintenance = Self::begin(engine);
        engine.check_complete().map(|()| maintenance)
    }

    /// Lets other maintenance that waits run to its end, and then takes the right back.
    pub(crate) fn let_others_run(&mut self) {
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
    pub(crate) fn each_chunk(&self, kind: u8, mut visit: impl FnMut(ChunkEntry) -> Result<()>) -> Result<()> {
        self.engine.each_slot(&[kind], |key, slot| visit((slot::chunk_of(&key)?, key, slot)))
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

    /// Returns true if the index still has what `edit` set in the record at `place`.
    pub(crate) fn is_live(
        &self,
        edit: Edit<'_>,
        current: Option<&[u8]>,
        place: RecordLocation,
    ) -> Result<bool> {
        let Some(current) = current else { return Ok(edit.1.is_none()) };
        Ok(match (edit.1, Slot::decode(current)?) {
            (Some(_), Slot::Pointer(now)) => now == place,
            (Some(value), now) => self.codec.value(now)?.is_some_and(|now| now == value),
            (None, _) => false,
        })
    }

    /// Ends the current segment if the disk is full, so that it can be compacted, too. A very short one is
    /// continued.
    ///
    /// # Errors
    /// `Unavailable` if the store refuses writes; errors of the disk, except `NoSpace`.
    pub(crate) fn end_segment_if_full(&self) -> Result<()> {
        if self.reserve.lacking_bytes(chunker::MAX_BYTES as u64)? == 0 {
            return Ok(());
        }
        let mut log = self.engine.appender.lock()?;
        if log.end().offset() < self.engine.settings.segment_bytes / EARLY_END_SHARE {
            return Ok(());
        }
        match self.reserve.with_reserve(|| log.roll()) {
            // Compacting the earlier segments may still free space.
            Err(error) if error.kind().is_full() => Ok(()),
            ended => ended,
        }
    }

    /// Makes sure that a start replays nothing of segment `number`, which is not the current one.
    pub(crate) fn checkpoint_after(&self, number: u32) -> Result<()> {
        // The first checkpoint may only finish one that failed, and then reflects an earlier end of the log.
        while self.engine.superblock.lock().checkpoint <= LogPosition::new(number, u32::MAX) {
            self.engine.checkpoint()?;
        }
        Ok(())
    }

    /// Deletes segment `number`, once the records that were moved out of it are durable.
    pub(crate) fn remove_segment(&self, number: u32) -> Result<()> {
        self.engine.appender.wait_durable(self.engine.appender.end())?;
        // Another store may have a segment with this number at this path.
        self.engine.appender.check_in_place()?;
        self.segments.remove(number)?;
        // Before the next segment is deleted: its tombstones may have been dropped because this segment is
        // gone.
        self.segments.sync_names()?;
        self.reserve.renew();
        Ok(())
    }

    /// Deletes the chunks in `dead`, unless a lease or `spares` protects them by now.
    pub(crate) fn delete_all(
        &self,
        dead: &[ChunkEntry],
        spares: Spares<'_>,
        collected: &mut GcStats,
    ) -> Result<()> {
        dead.chunks(DROPS_PER_BATCH).try_for_each(|batch| self.delete_batch(batch, spares, collected))
    }

    fn delete_batch(&self, dead: &[ChunkEntry], spares: Spares<'_>, collected: &mut GcStats) -> Result<()> {
        self.engine.wait_for_memtable()?;
        let mut log = self.engine.appender.lock()?;
        // A writer first protects a chunk and then looks it up. Under this lock, either its lease is visible
        // here, or the writer will find that the chunk is missing.
        let mut tables = self.engine.tables.write();
        let free = dead.iter().filter(|(id, ..)| !self.leases.holds(id) && !spares(id));
        let mut edits = Vec::with_capacity(dead.len());
        let mut bytes = 0;
        for (_, key, slot) in free {
            edits.push((key.clone(), None));
            if let Slot::Chunk(location) = Slot::decode(slot)? {
                bytes += location.record_bytes();
            }
        }
        if !edits.is_empty() {
            self.engine.append_batch(
                &mut log,
                &self.engine.payloads(&WriteBatch { edits: edits.clone(), changes: Vec::new() })?,
            )?;
        }
        collected.chunks += edits.len() as u64;
        collected.chunk_bytes += bytes;
        for (key, _) in edits {
            tables.active.set(key, None);
        }
        let full = tables.active.bytes() >= self.engine.settings.memtable_bytes;
        drop(tables);
        self.engine.appended(log, full);
        Ok(())
    }

    /// Appends the chunk record of `header` again if the index still points to it. Returns the number of
    /// bytes.
    ///
    /// # Errors
    /// `NoSpace`, and other errors of the disk and the index.
    pub(crate) fn move_chunk(&self, header: &Header, payload: &[u8]) -> Result<u64> {
        self.engine.wait_for_memtable()?;
        let key = slot::chunk_key(&header.id);
        let mut log = self.engine.appender.lock()?;
        // The chunk was deleted, or quarantined and put again, after it was looked up.
        if !self.is_current(header)? {
            return Ok(0);
        }
        // Unlike a new chunk, this frees more space than it takes, because the old segment will be deleted.
        let moved = self.reserve.with_reserve(|| log.chunk(*header, payload))?;
        self.engine.apply_slots(log, [(key, Some(RecordLocation::from_header(&moved).chunk_slot()))]);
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
        self.engine.wait_for_memtable()?;
        let mut log = self.engine.appender.lock()?;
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
        let payloads = self.engine.payloads(&batch)?;
        let headers = self.engine.append_batch(&mut log, &payloads)?;
        let mut tables = self.engine.tables.write();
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
        let full = tables.active.replay_bytes() >= self.engine.settings.memtable_bytes;
        drop(tables);
        let bytes =
            headers.iter().map(|header| u64::from(header.record_bytes())).sum::<u64>() + HEADER_BYTES as u64;
        self.engine.appended(log, full);
        Ok(bytes)
    }

    /// Writes a new record for the chunk at `location`, whose body is intact but whose header is damaged. A
    /// rebuild finds chunks only by their headers.
    pub(crate) fn store_again(&self, id: &ChunkId, location: RecordLocation) -> Result<()> {
        if self.engine.location(id)? != Some(location) {
            return Ok(());
        }
        let RecordLocation { position, stored_len, raw_len, flags } = location;
        let stored = self.segments.payload(position, stored_len, |stored| {
            self.codec.decode_chunk(id, flags, raw_len, stored.clone()).map(|_| stored)
        })?;
        let payload_crc = crc32c::crc32c(&stored);
        let kind = RecordKind::Chunk;
        let header = Header { kind, flags, stored_len, raw_len, position, id: *id, payload_crc };
        self.move_chunk(&header, &stored).map(drop)
    }

    /// Quarantines chunk `id` if it is still at `location`. Returns true if it did. The record is kept as
    /// long as it may still be intact.
    pub(crate) fn quarantine(&self, id: &ChunkId, location: RecordLocation, why: &Error) -> Result<bool> {
        let key = slot::chunk_key(id);
        let aside = slot::quarantine_key(id);
        let place = location.chunk_slot();
        // After the data directory was moved, its path leads to nothing or to another store.
        self.engine.appender.check_in_place()?;
        self.engine.wait_for_memtable()?;
        let mut log = self.engine.appender.lock()?;
        if self.slot(&key)?.as_ref() != Some(&place) {
            return Ok(false);
        }
        tracing::error!(chunk = %id, at = %location.position, error = %why, "chunk damaged");
        self.engine.quarantined.store(true, Ordering::Release);
        let edits = vec![(key.clone(), None), (aside.clone(), Some(place.clone()))];
        let headers = self
            .engine
            .append_batch(&mut log, &self.engine.payloads(&WriteBatch { edits, changes: Vec::new() })?)?;
        let slot = headers.first().map(|header| self.codec.slot(header, &place));
        let mut tables = self.engine.tables.write();
        tables.active.set(key, None);
        tables.active.set(aside, slot);
        drop(tables);
        self.engine.appended(log, false);
        Ok(true)
    }

    /// Reads the quarantined chunk `id` at `location` again, and stores it again if it is intact. Returns
    /// true if the record at `location` is no longer needed. Returns false if the record may still be intact,
    /// because it cannot be read now or the disk is full.
    pub(crate) fn recheck_quarantined(&self, id: &ChunkId, location: RecordLocation) -> Result<bool> {
        match self.read_chunk(id, location) {
            Ok(body) => match self.engine.put_chunk(&self.leases.start(), id, &body) {
                Err(error) if error.kind().is_full() => Ok(false),
                put => put.map(|_| true),
            },
            Err(error) => Ok(matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound)),
        }
    }

    /// Rebuilds the index with the same content. Reads use the old index if it still works; changes wait when
    /// the memtable is full. With `accept_loss`, gives up what neither the log nor the old index has, because
    /// of damaged records or missing segments.
    ///
    /// # Errors
    /// `Corrupt` if segments are missing, or if the log has holes and the old index may have their content;
    /// errors of the disk. After an error the old index stays in use.
    pub(crate) fn rebuild(&self, accept_loss: bool) -> Result<()> {
        if !accept_loss {
            return self.engine.rebuild_now(false).map(drop);
        }
        if self.engine.check_complete().and_then(|()| self.engine.check_index()).is_ok() {
            self.reappend_lost(&mut ScrubStats::default())?;
        }
        let holes = self.engine.rebuild_now(true)?;
        self.segments.give_up_missing()?;
        self.engine.record_harmless_holes(&holes)
    }

    /// Appends the metadata of damaged records and of missing segments again, from the current index.
    ///
    /// # Errors
    /// `Corrupt` if the index was built without those records, `Unavailable` while it is being rebuilt, and
    /// errors of the disk and the index.
    pub(crate) fn reappend_lost(&self, scrubbed: &mut ScrubStats) -> Result<()> {
        self.engine.check_complete()?;
        self.engine.check_index()?;
        let is_complete = self.segments.missing().is_empty();
        let span = self.segments.first_record()..self.engine.appender.end();
        let fresh = self.engine.create_index()?;
        let outcome = self.engine.refill(&fresh, span, DamagePolicy::Skipped).and_then(|holes| {
            if is_complete && holes.is_empty() {
                return Ok(());
            }
            self.reappend_difference(&fresh, &holes, scrubbed)
        });
        fresh.discard();
        outcome
    }

    /// Appends everything that the current index has and `fresh`, which was built from a log with `holes` or
    /// without some segments, lacks.
    fn reappend_difference(&self, fresh: &Index, holes: &[Hole], scrubbed: &mut ScrubStats) -> Result<()> {
        let mut waiting = Vec::new();
        let mut waiting_bytes = 0;
        self.each_difference(fresh, |key| {
            match self.current(&key) {
                Ok(Some((place, edit))) => {
                    waiting_bytes += edit.0.len() + edit.1.as_ref().map_or(0, Vec::len);
                    waiting.push((place, edit));
                    scrubbed.restated += 1;
                }
                Ok(None) => scrubbed.restated += 1,
                Err(error) if error.kind().is_full() => return Err(error),
                Err(error) => {
                    tracing::error!(key = %key.escape_ascii(), %error, "value lost with a damaged record");
                    scrubbed.lost += 1;
                }
            }
            if waiting_bytes >= MOVE_BATCH_BYTES {
                self.move_edits(std::mem::take(&mut waiting))?;
                waiting_bytes = 0;
            }
            Ok(())
        })?;
        self.move_edits(waiting)?;
        // The recovered data must be durable before the holes are recorded as harmless.
        self.engine.appender.wait_durable(self.engine.appender.end())?;
        if scrubbed.lost == 0 { self.engine.record_harmless_holes(holes) } else { Ok(()) }
    }

    /// Returns the edit that restores the current entry of `key` and the location of its record. A chunk is
    /// stored again at once, and the result is `None`.
    fn current(&self, key: &[u8]) -> Result<Option<(RecordLocation, OwnedEdit)>> {
        let Some(slot) = self.slot(key)? else { return Ok(Some((NOWHERE, (key.to_vec(), None)))) };
        let place = match Slot::decode(&slot)? {
            Slot::Chunk(location) => {
                let id = slot::chunk_of(key)?;
                self.read_chunk(&id, location)?;
                return self.store_again(&id, location).map(|()| None);
            }
            Slot::Pointer(location) => location,
            Slot::Inline(_) | Slot::Sealed(_) => NOWHERE,
        };
        Ok(Some((place, (key.to_vec(), self.engine.value(key)?))))
    }

    /// Calls `visit` for each key whose slots in the current index and in `fresh` differ.
    fn each_difference(&self, fresh: &Index, mut visit: impl FnMut(Vec<u8>) -> Result<()>) -> Result<()> {
        let mut others = fresh.range(Bound::Unbounded, &[]).peekable();
        self.engine.each_slot(&[], |key, slot| {
            while let Some(other) =
                others.next_if(|other: &Result<KeyValue>| other.as_ref().is_ok_and(|other| other.0 < key))
            {
                visit(other?.0)?;
            }
            let other = others
                .next_if(|other: &Result<KeyValue>| other.as_ref().map_or(true, |other| other.0 == key))
                .transpose()?;
            if other.is_none_or(|(_, other)| other != slot) { visit(key) } else { Ok(()) }
        })?;
        others.try_for_each(|other| visit(other?.0))
    }
}
