//! The state of an open store, and reads and writes of its key space. A write goes to the log first
//! and then to the memtable, and `checkpoint` later flushes it to the index. Chunks are handled in
//! `chunk_io`.
//!
//! The index must never contain anything that is not in the log, because the index may be deleted
//! at any time.

use super::appender::{Appender, LogEndGuard, Payload};
use super::codec::Codec;
use super::disk::Disk;
use super::feed_index::FeedIndex;
use super::format::edits::{self, EncodedPayload};
use super::format::position::LogPosition;
use super::format::record::{FORMAT_2, Header, meta_version};
use super::format::superblock::{Superblock, Version};
use super::index::Index;
use super::memtable::Memtables;
use super::reserve::Reserve;
use super::segments::Segments;
use super::settings::LogSettings;
use super::slot::{self, RecordLocation, Slot};
use super::verified_records::VerifiedRecords;
use crate::catalog::{PAGE_SIZE, paginate};
use crate::chunks::Leases;
use crate::kv::{KeyValue, PairVisitor, WriteBatch};
use crate::projects::only_adds_possession;
use crate::workers::WaitQueue;
use larder_core::{Error, ErrorKind, ProjectNumber, Result, Timestamp};
use parking_lot::{Mutex, RwLock};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// An open store.
///
/// Lock order: `maintenance`, `superblock`, the [`Appender`] lock, `tables`, `index`,
/// `checkpointer`. The internal lock that the [`Index`] takes for writes comes last.
pub(crate) struct Engine {
    pub settings: LogSettings,
    pub disk: Arc<Disk>,
    pub segments: Arc<Segments>,
    pub appender: Appender,
    pub codec: Codec,
    pub verified_records: VerifiedRecords,
    pub tables: RwLock<Memtables>,
    pub index: RwLock<Option<Arc<Index>>>,
    pub superblock: Mutex<Superblock>,
    /// The [`Version`] of the superblock on the disk.
    pub version: AtomicU32,
    /// The positions of each project's changes in the log.
    pub feeds: FeedIndex,
    pub leases: Leases,
    /// True if any chunk is quarantined or has been since the store was opened.
    pub has_quarantined: AtomicBool,
    /// True if the backup has changes that this log lacks, for example because the data directory
    /// was rolled back to a snapshot. Changes to files are then rejected, because they could never
    /// be backed up.
    pub is_behind_backup: AtomicBool,
    pub reserve: Reserve,
    pub checkpointer: Mutex<CheckpointerState>,
    pub checkpointer_changed: WaitQueue,
    /// Held by garbage collection, eviction, scrub and rebuild, which exclude one another.
    pub maintenance: Mutex<()>,
    /// Damaged segments that compaction skips until the next scrub, because everything readable has
    /// already been moved out of them.
    pub skipped_segments: Mutex<BTreeSet<u32>>,
    /// True if the index was rebuilt when the store was opened.
    pub rebuilt: bool,
}

/// The requests to the checkpointer and the outcome of the last checkpoint.
#[derive(Debug, Default)]
pub(crate) struct CheckpointerState {
    /// A checkpoint is requested.
    pub checkpoint_requested: bool,
    /// The index failed, and a rebuild is requested.
    pub rebuild_requested: bool,
    /// The index failed and was not rebuilt successfully since.
    pub index_lost: bool,
    /// Describes the gaps in the log that the index was built from. Their content is missing from
    /// the index.
    pub log_gaps: Option<String>,
    /// The store is being closed.
    pub closing: bool,
    /// The time of the last request for a timed checkpoint.
    pub last_timed_request: Option<Timestamp>,
    /// Number of checkpoints and rebuilds that finished, successful or not.
    pub attempts: u64,
    /// End of the log at the last checkpoint.
    pub checkpoint: LogPosition,
    /// The error of the last checkpoint, if it failed.
    pub last_error: Option<Error>,
}

impl Engine {
    /// Returns the slot of `key`. A slot is the index entry for a key: either the value itself, or
    /// the location of a record in the log.
    pub(crate) fn slot(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if let Some(found) = self.tables.read().find(key) {
            return Ok(found.map(<[u8]>::to_vec));
        }
        self.index()?
            .get(key)
            .inspect_err(|error| self.report_index_error(error))
    }

    /// Returns the value of a catalog key.
    ///
    /// # Errors
    /// `Corrupt` if the value is damaged, and errors of the index.
    pub(crate) fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(mut slot) = self.slot(key)? else {
            return Ok(None);
        };
        loop {
            let found = Slot::decode(&slot)?;
            let location = match found {
                Slot::Inline(_) => return Ok(Some(slot::into_inline(slot))),
                Slot::Encrypted(_) => return self.codec.decode_slot(found),
                Slot::Pointer(location) => location,
                Slot::Chunk(_) => {
                    return Err(Error::invalid("key belongs to a chunk, not to a value"));
                }
            };
            match self.read_large_value(key, location) {
                Ok(value) => return Ok(Some(value)),
                Err(error) => match self.slot(key)? {
                    None => return Ok(None),
                    // The record was moved after the slot was read.
                    Some(moved) if moved != slot => slot = moved,
                    Some(_) => return Err(error),
                },
            }
        }
    }

    /// Returns up to `limit` pairs in key order whose keys start with `prefix` and are greater than
    /// `after`. The lock is released every 1,024 pairs so that a long scan does not block writers,
    /// which means that the scan may see concurrent commits.
    ///
    /// # Errors
    /// `Corrupt` if a value is damaged; index errors.
    pub(crate) fn scan(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<KeyValue>> {
        let mut pairs = Vec::new();
        let mut after = after.map(<[u8]>::to_vec);
        while pairs.len() < limit {
            let wanted = PAGE_SIZE.min(limit - pairs.len());
            let page = self.scan_slots(prefix, after.as_deref(), wanted)?;
            let is_last = page.len() < wanted;
            after = page.last().map(|(key, _)| key.clone());

            for (key, slot) in page {
                let found = Slot::decode(&slot)?;
                let value = match found {
                    Slot::Inline(_) => Some(slot::into_inline(slot)),
                    Slot::Encrypted(_) => self.codec.decode_slot(found)?,
                    Slot::Pointer(_) => self.value(&key)?,
                    Slot::Chunk(_) => {
                        return Err(Error::invalid("keys belong to chunks, not to values"));
                    }
                };
                // If the key was deleted meanwhile, skip it, as a later scan would.
                if let Some(value) = value {
                    pairs.push((key, value));
                }
            }

            if is_last {
                break;
            }
        }
        Ok(pairs)
    }

    /// Like [`Engine::scan`], but passes the pairs to `visitor`. Inline values are visited without
    /// copying. After one page, or at the first value that is not inline, this falls back to a scan
    /// so that the lock is held only briefly.
    pub(crate) fn visit(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        visitor: PairVisitor<'_>,
    ) -> Result<()> {
        let mut visited = 0;
        let mut last_key = Vec::new();
        let mut needs_scan = false;
        let mut outcome = Ok(());
        self.visit_slots(prefix, after, limit, |key, slot| {
            match Slot::decode(&slot) {
                Ok(Slot::Inline(value)) if visited < PAGE_SIZE => {
                    visited += 1;
                    key.as_ref().clone_into(&mut last_key);
                    outcome = visitor(&key, value);
                    outcome.is_ok()
                }
                _ => {
                    needs_scan = true;
                    false
                }
            }
        })?;

        if needs_scan {
            let after = if visited == 0 {
                after
            } else {
                Some(last_key.as_slice())
            };
            for (key, value) in self.scan(prefix, after, limit - visited)? {
                visitor(&key, &value)?;
            }
        }
        outcome
    }

    /// Like [`Engine::scan`], but returns only the keys, and reads no value.
    pub(crate) fn keys(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>> {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        loop {
            let last = keys.last().map(Vec::as_slice).or(after);
            let wanted = PAGE_SIZE.min(limit - keys.len());
            let page = self.scan_slots(prefix, last, wanted)?;
            let is_last = page.len() < wanted;
            keys.extend(page.into_iter().map(|(key, _)| key));
            if is_last || keys.len() == limit {
                return Ok(keys);
            }
        }
    }

    /// Like [`Engine::scan`], but returns the undecoded slots.
    pub(crate) fn scan_slots(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<KeyValue>> {
        let mut pairs = Vec::new();
        self.visit_slots(prefix, after, limit, |key, slot| {
            pairs.push((key.into_owned(), slot.into_owned()));
            true
        })?;
        Ok(pairs)
    }

    /// Passes up to `limit` keys with their slots to `visitor`, until the visitor returns false.
    fn visit_slots(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        mut visitor: impl FnMut(Cow<'_, [u8]>, Cow<'_, [u8]>) -> bool,
    ) -> Result<()> {
        if limit == 0 {
            return Ok(());
        }
        let start = after.map_or(Bound::Included(prefix), Bound::Excluded);
        let mut visited = 0;
        // Held to the end, so that a scan sees whole commits only and no checkpoint replaces the
        // tables.
        let tables = self.tables.read();
        let index = self.index()?;
        tables
            .merge(start, prefix, index.range(start, prefix), |key, slot| {
                if !key.starts_with(prefix) {
                    return false;
                }
                visited += 1;
                let wants_more = visitor(key, slot);
                wants_more && visited < limit
            })
            .inspect_err(|error| self.report_index_error(error))
    }

    /// Calls `visit` for each key that starts with `prefix`, in key order, with its undecoded slot.
    /// The lock is released after each page of entries, so concurrent changes may or may not be
    /// seen.
    pub(crate) fn for_each_slot(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(Vec<u8>, Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        let pairs = paginate(|last: Option<&KeyValue>| {
            self.scan_slots(prefix, last.map(|(key, _)| key.as_slice()), PAGE_SIZE)
        });
        for pair in pairs {
            let (key, slot) = pair?;
            visit(key, slot)?;
        }
        Ok(())
    }

    /// Appends `batch` to the log, applies it to the memtable and returns the end position of the
    /// log.
    ///
    /// # Errors
    /// `Invalid` if a key or value is too long for a record, `NoSpace` and other errors of the
    /// disk. After an error nothing has changed.
    pub(crate) fn apply(&self, batch: WriteBatch) -> Result<LogPosition> {
        self.apply_for(ProjectNumber::HOME, batch)
    }

    /// Like [`Engine::apply`], but appends the changes to the feed of `project`.
    ///
    /// # Errors
    /// Same as [`Engine::apply`].
    pub(crate) fn apply_for(
        &self,
        project: ProjectNumber,
        batch: WriteBatch,
    ) -> Result<LogPosition> {
        self.admit(&batch)?;
        let mut may_compress = true;
        let mut payloads = self.payloads_for(project, &batch, may_compress)?;
        match self.raise_format(&payloads) {
            // Compressed records need a newer format version, but the disk is too full to rewrite
            // the superblock. Do without compression, because this batch may free space.
            Err(error) if error.kind().is_full() => {
                may_compress = false;
                payloads = self.payloads_for(project, &batch, may_compress)?;
                self.raise_format(&payloads)?;
            }
            outcome => outcome?,
        }

        let mut log = self.appender.lock()?;
        let headers = self.reserve.with_reserve(|| log.append_batch(&payloads))?;
        // In a cluster, responses wait until all visible batches are replicated. A batch that only
        // records which project possesses a chunk can wait until its upload is committed.
        if !only_adds_possession(&batch) {
            log.mark_visible();
        }

        // The records with feed entries come last in the batch.
        let feed_headers = &headers[headers.len() - edits::parts_with_changes(&batch)..];
        self.feeds
            .add(project, feed_headers.iter().map(|header| header.position));

        let mut slots = Vec::with_capacity(batch.edits.len());
        let mut edits = batch.edits.into_iter();
        for (header, payload) in headers.iter().zip(&payloads) {
            for (key, value) in edits.by_ref().take(payload.edits) {
                let slot = value.map(|value| self.codec.encode_slot(header, &value));
                slots.push((key, slot));
            }
        }

        let end = log.end();
        self.apply_slots(log, slots);
        Ok(end)
    }

    /// Sets the slots of appended records in the memtable, and releases the lock on the end of the
    /// log.
    pub(crate) fn apply_slots(
        &self,
        log: LogEndGuard<'_>,
        slots: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
    ) {
        let mut tables = self.tables.write();
        for (key, slot) in slots {
            tables.active.set(key, slot);
        }
        let is_full = tables.active.bytes() >= self.settings.memtable_bytes;
        drop(tables);
        self.after_append(log, is_full);
    }

    /// Raises the store's format version if `payloads` need it, so that older versions of Larder
    /// refuse to open the store. This must be durable before the first such record is appended,
    /// because an older version's garbage collection would delete chunks referenced only by those
    /// records.
    ///
    /// # Errors
    /// `NoSpace` and other disk errors.
    fn raise_format(&self, payloads: &[Payload]) -> Result<()> {
        let versions = payloads.iter().map(|payload| meta_version(payload.flags));
        let version = versions.max().unwrap_or_default();
        if self.version.load(Ordering::Acquire) >= version as u32 {
            return Ok(());
        }
        self.change_format(|before| version.max(before))
    }

    /// Updates the superblock's format version to `change(current)`.
    pub(crate) fn change_format(&self, change: impl FnOnce(Version) -> Version) -> Result<()> {
        let mut superblock = self.superblock.lock();
        let next = Superblock {
            version: change(superblock.version),
            ..*superblock
        };
        if self.version.load(Ordering::Acquire) == next.version as u32 {
            return Ok(());
        }
        self.reserve
            .with_reserve(|| self.replace_superblock(&next))?;
        *superblock = next;
        self.version.store(next.version as u32, Ordering::Release);
        Ok(())
    }

    /// Appends a batch. If the disk is full, releases half of the reserve and tries again.
    ///
    /// # Errors
    /// Same as [`LogEndGuard::append_batch`]. After an error nothing has changed.
    pub(crate) fn append_batch(
        &self,
        log: &mut LogEndGuard<'_>,
        payloads: &[Payload],
    ) -> Result<Vec<Header>> {
        let headers = self.reserve.with_reserve(|| log.append_batch(payloads))?;
        log.mark_visible();
        Ok(headers)
    }

    /// Encodes a batch that has no feed entries as META payloads, using the store's current format.
    ///
    /// # Errors
    /// `Invalid` if a key is too long.
    pub(crate) fn payloads(&self, batch: &WriteBatch) -> Result<Vec<Payload>> {
        let may_compress = self.version.load(Ordering::Acquire) >= Version::Three as u32;
        self.payloads_for(ProjectNumber::HOME, batch, may_compress)
    }

    /// Encodes a batch whose changes go to the feed of `project`.
    fn payloads_for(
        &self,
        project: ProjectNumber,
        batch: &WriteBatch,
        may_compress: bool,
    ) -> Result<Vec<Payload>> {
        let encode = |part: EncodedPayload| {
            let payload = self.codec.encode_meta(part.bytes, may_compress);
            let flags = payload.flags | if part.is_format_2 { FORMAT_2 } else { 0 };
            Payload {
                flags,
                edits: part.edit_count,
                ..payload
            }
        };
        Ok(edits::encode(project, batch)?
            .into_iter()
            .map(encode)
            .collect())
    }

    /// Releases the lock on the end of the log and requests a checkpoint if one is due. `is_full`
    /// is true if the memtable has reached its limit.
    pub(crate) fn after_append(&self, log: LogEndGuard<'_>, is_full: bool) {
        let end = log.end();
        log.release();
        let mut checkpointer = self.checkpointer.lock();
        // Estimate the log's growth since the last checkpoint. The subtractions saturate, because a
        // checkpoint may have moved past `end` since the lock was released.
        let segments = u64::from(
            end.segment()
                .saturating_sub(checkpointer.checkpoint.segment()),
        );
        let bytes_from_segment_start =
            segments * u64::from(self.settings.segment_bytes) + u64::from(end.offset());
        let bytes_since_checkpoint =
            bytes_from_segment_start.saturating_sub(checkpointer.checkpoint.offset().into());

        let due = is_full || bytes_since_checkpoint > self.settings.checkpoint_log_bytes;
        if due && !checkpointer.checkpoint_requested {
            checkpointer.checkpoint_requested = true;
            self.checkpointer_changed.notify_all();
        }
    }

    /// Returns the approximate length of the log in bytes. This is cheap.
    pub(crate) fn log_bytes(&self) -> Result<u64> {
        self.segments.bytes(self.appender.end())
    }

    /// Returns the index.
    ///
    /// # Errors
    /// `Unavailable` while the index is being rebuilt or after the store is closed.
    pub(crate) fn index(&self) -> Result<Arc<Index>> {
        let index = self.index.read().clone();
        index
            .ok_or_else(|| Error::unavailable("the index is being rebuilt, or the store is closed"))
    }

    fn read_large_value(&self, key: &[u8], location: RecordLocation) -> Result<Vec<u8>> {
        let stored = self
            .segments
            .checked_payload(location.position, location.stored_len);
        // If the segment is missing, the value is damaged, not absent.
        let stored = stored.map_err(|error| match error.kind() {
            ErrorKind::NotFound => Error::corrupt(format!(
                "the segment containing record {} is missing",
                location.position
            ))
            .with_source(error),
            _ => error,
        })?;
        let plain = self
            .codec
            .decode_meta(location.flags, location.raw_len, stored)?;
        match edits::decode(&plain)?.edits.as_slice() {
            [(found, Some(value))] if *found == key => Ok(value.to_vec()),
            _ => Err(Error::corrupt(format!(
                "record {} holds the value of another key",
                location.position
            ))),
        }
    }
}
