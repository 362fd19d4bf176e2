//! The state of an open store, and reads and writes of its key space. A change goes to the log first, and
//! then into the memtable. `checkpoint` moves it into the index later. `bodies` reads and writes chunks.
//!
//! The index must never contain anything that is not in the log, because it can be deleted at any time.

use super::appender::{Appender, LogEndGuard, Payload};
use super::codec::Codec;
use super::disk::Disk;
use super::feed_index::FeedIndex;
use super::format::edits::{self, Encoded};
use super::format::position::LogPosition;
use super::format::record::{FORMAT_2, Header, meta_version};
use super::format::superblock::{Superblock, Version};
use super::index::Index;
use super::reserve::Reserve;
use super::segments::Segments;
use super::settings::LogSettings;
use super::slot::{self, RecordLocation, Slot};
use super::tables::Memtables;
use super::verified_records::VerifiedRecords;
use crate::catalog::{PAGE, paged};
use crate::chunks::Leases;
use crate::kv::{KeyValue, WriteBatch};
use larder_core::{Error, ErrorKind, ProjectNumber, Result, Timestamp};
use parking_lot::{Condvar, Mutex, RwLock};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// An open store.
///
/// Lock order: `maintenance`, `superblock`, the lock of [`Appender`], `tables`, `index`, `work`. A change of
/// the [`Index`] locks it after all of these.
pub(crate) struct Engine {
    pub settings: LogSettings,
    pub disk: Arc<Disk>,
    pub segments: Arc<Segments>,
    pub appender: Appender,
    pub codec: Codec,
    pub verified: VerifiedRecords,
    pub tables: RwLock<Memtables>,
    pub index: RwLock<Option<Arc<Index>>>,
    pub superblock: Mutex<Superblock>,
    /// The [`Version`] of the superblock on the disk.
    pub version: AtomicU32,
    /// The positions of each project's changes in the log.
    pub feeds: FeedIndex,
    pub leases: Leases,
    /// True if a chunk is quarantined, or was since the store was opened.
    pub quarantined: AtomicBool,
    pub reserve: Reserve,
    pub work: Mutex<CheckpointerState>,
    pub work_changed: Condvar,
    /// Held by garbage collection, eviction, scrub and rebuild, which exclude one another.
    pub maintenance: Mutex<()>,
    /// Damaged segments that are not compacted again before the next scrub: everything readable was already
    /// moved out of them.
    pub kept: Mutex<BTreeSet<u32>>,
    /// True if the index was rebuilt when the store was opened.
    pub rebuilt: bool,
}

/// The requests to the checkpointer and the outcome of the last checkpoint.
#[derive(Debug, Default)]
pub(crate) struct CheckpointerState {
    /// A checkpoint is requested.
    pub wanted: bool,
    /// The index failed, and a rebuild is requested.
    pub rebuild: bool,
    /// The index failed and was not rebuilt successfully since.
    pub index_lost: bool,
    /// The holes of the log that the index was built from. It lacks their content.
    pub incomplete: Option<String>,
    /// The store is being closed.
    pub closing: bool,
    /// The time of the last request for a timed checkpoint.
    pub asked: Option<Timestamp>,
    /// Number of checkpoints and rebuilds that finished, successful or not.
    pub tried: u64,
    /// End of the log at the last checkpoint.
    pub checkpoint: LogPosition,
    /// The error of the last checkpoint, if it failed.
    pub failed: Option<Error>,
}

impl Engine {
    /// Returns the slot of `key`.
    pub(crate) fn slot(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if let Some(found) = self.tables.read().find(key) {
            return Ok(found.map(<[u8]>::to_vec));
        }
        self.index()?.get(key).inspect_err(|error| self.index_failed(error))
    }

    /// Returns the value of a catalog key.
    ///
    /// # Errors
    /// `Corrupt` if the value is damaged, and errors of the index.
    pub(crate) fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(mut slot) = self.slot(key)? else { return Ok(None) };
        loop {
            let found = Slot::decode(&slot)?;
            let location = match found {
                Slot::Inline(_) => return Ok(Some(slot::into_inline(slot))),
                Slot::Sealed(_) => return self.codec.value(found),
                Slot::Pointer(location) => location,
                Slot::Chunk(_) => return Err(Error::invalid("key belongs to a chunk, not to a value")),
            };
            match self.long_value(key, location) {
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

    /// Returns up to `limit` pairs in key order whose keys start with `prefix` and are greater than `after`.
    /// Up to 1,024 pairs are read under one lock, so that writers do not wait for a long scan. It may see
    /// commits that are made in between.
    ///
    /// # Errors
    /// `Corrupt` if a value is damaged, and errors of the index.
    pub(crate) fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        let mut kept = Vec::new();
        let mut after = after.map(<[u8]>::to_vec);
        while kept.len() < limit {
            let wanted = PAGE.min(limit - kept.len());
            let page = self.scan_slots(prefix, after.as_deref(), wanted)?;
            let is_last = page.len() < wanted;
            after = page.last().map(|(key, _)| key.clone());
            for (key, slot) in page {
                let found = Slot::decode(&slot)?;
                match found {
                    Slot::Inline(_) => kept.push((key, slot::into_inline(slot))),
                    Slot::Sealed(_) => kept.extend(self.codec.value(found)?.map(|value| (key, value))),
                    // If the key was deleted meanwhile, skip it, as a later scan would.
                    Slot::Pointer(_) => kept.extend(self.value(&key)?.map(|value| (key, value))),
                    Slot::Chunk(_) => return Err(Error::invalid("keys belong to chunks, not to values")),
                }
            }
            if is_last {
                break;
            }
        }
        Ok(kept)
    }

    /// Like [`Engine::scan`], but returns only the keys, and reads no value.
    pub(crate) fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Vec<u8>>> {
        let mut keys: Vec<Vec<u8>> = Vec::new();
        loop {
            let last = keys.last().map(Vec::as_slice).or(after);
            let wanted = PAGE.min(limit - keys.len());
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
        let start = after.map_or(Bound::Included(prefix), Bound::Excluded);
        let mut pairs = Vec::new();
        if limit == 0 {
            return Ok(pairs);
        }
        // Held to the end, so that a scan sees whole commits only and no checkpoint replaces the tables.
        let tables = self.tables.read();
        let below = self.index()?;
        tables
            .merge(start, below.range(start, prefix), |key, slot| {
                let inside = key.starts_with(prefix);
                if inside {
                    pairs.push((key.into_owned(), slot.into_owned()));
                }
                inside && pairs.len() < limit
            })
            .inspect_err(|error| self.index_failed(error))?;
        Ok(pairs)
    }

    /// Calls `visit` for each key that starts with `prefix`, in key order, with its undecoded slot. Reads one
    /// page of entries per lock, so concurrent changes may or may not be seen.
    pub(crate) fn each_slot(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(Vec<u8>, Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        paged(|last: Option<&KeyValue>| self.scan_slots(prefix, last.map(|(key, _)| key.as_slice()), PAGE))
            .try_for_each(|pair| pair.and_then(|(key, slot)| visit(key, slot)))
    }

    /// Appends `batch` to the log, applies it to the memtable and returns the end position of the log.
    ///
    /// # Errors
    /// `Invalid` if a key or value is too long for a record, `NoSpace` and other errors of the disk. After an
    /// error nothing has changed.
    pub(crate) fn apply(&self, batch: WriteBatch) -> Result<LogPosition> {
        self.apply_for(ProjectNumber::HOME, batch)
    }

    /// Does the same as [`Engine::apply`], but the changes go to the feed of `project`.
    ///
    /// # Errors
    /// Returns the errors of [`Engine::apply`].
    pub(crate) fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<LogPosition> {
        self.admit(&batch)?;
        let mut payloads = self.payloads_for(project, &batch, true)?;
        match self.raise_format(&payloads) {
            // The batch may free space.
            Err(error) if error.kind().is_full() => {
                payloads = self.payloads_for(project, &batch, false)?;
                self.raise_format(&payloads)?;
            }
            outcome => outcome?,
        }
        let mut log = self.appender.lock()?;
        let headers = self.append_batch(&mut log, &payloads)?;
        let changed = &headers[headers.len() - edits::parts_with_changes(&batch)..];
        self.feeds.add(project, changed.iter().map(|header| header.position));
        let mut slots = Vec::with_capacity(batch.edits.len());
        let mut edits = batch.edits.into_iter();
        for (header, payload) in headers.iter().zip(&payloads) {
            let part = edits.by_ref().take(payload.edits);
            slots.extend(part.map(|(key, value)| (key, value.map(|value| self.codec.slot(header, &value)))));
        }
        let end = log.end();
        self.apply_slots(log, slots);
        Ok(end)
    }

    /// Sets the slots of appended records in the memtable, and releases the lock on the end of the log.
    pub(crate) fn apply_slots(
        &self,
        log: LogEndGuard<'_>,
        slots: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
    ) {
        let mut tables = self.tables.write();
        slots.into_iter().for_each(|(key, slot)| tables.active.set(key, slot));
        let full = tables.active.bytes() >= self.settings.memtable_bytes;
        drop(tables);
        self.appended(log, full);
    }

    /// Makes earlier programs refuse the store if they do not know the format of `payloads`. This is durable
    /// before the log gets the first such record: their garbage collection would delete chunks that only such
    /// records refer to.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk.
    fn raise_format(&self, payloads: &[Payload]) -> Result<()> {
        let versions = payloads.iter().map(|payload| meta_version(payload.flags));
        let version = versions.max().unwrap_or_default();
        if self.version.load(Ordering::Acquire) >= version as u32 {
            return Ok(());
        }
        self.change_format(|before| version.max(before))
    }

    /// Gives the superblock the format that `change` makes of the present one.
    pub(crate) fn change_format(&self, change: impl FnOnce(Version) -> Version) -> Result<()> {
        let mut superblock = self.superblock.lock();
        let next = Superblock { version: change(superblock.version), ..*superblock };
        if self.version.load(Ordering::Acquire) == next.version as u32 {
            return Ok(());
        }
        self.reserve.with_reserve(|| self.replace_superblock(&next))?;
        *superblock = next;
        self.version.store(next.version as u32, Ordering::Release);
        Ok(())
    }

    /// Appends a batch. If the disk is full, releases half of the reserve and tries again.
    ///
    /// # Errors
    /// Returns the errors of [`LogEndGuard::batch`]. After an error nothing has changed.
    pub(crate) fn append_batch(
        &self,
        log: &mut LogEndGuard<'_>,
        payloads: &[Payload],
    ) -> Result<Vec<Header>> {
        self.reserve.with_reserve(|| log.batch(payloads))
    }

    /// Encodes a batch without changes as payloads of META records, in the format that the store has already.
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
        let encode = |part: Encoded| {
            let payload = self.codec.encode_meta(part.bytes, may_compress);
            let flags = payload.flags | if part.is_format_2 { FORMAT_2 } else { 0 };
            Payload { flags, edits: part.edits, ..payload }
        };
        Ok(edits::encode(project, batch)?.into_iter().map(encode).collect())
    }

    /// Releases the lock on the end of the log and requests a checkpoint if one is due. `full` is true if the
    /// memtable has reached its limit.
    pub(crate) fn appended(&self, log: LogEndGuard<'_>, full: bool) {
        let end = log.end();
        log.release();
        let mut work = self.work.lock();
        // Since the lock was released, a checkpoint may have passed this end.
        let segments = u64::from(end.segment().saturating_sub(work.checkpoint.segment()));
        let grown = segments * u64::from(self.settings.segment_bytes) + u64::from(end.offset());
        let due = full || grown > self.settings.checkpoint_log_bytes + u64::from(work.checkpoint.offset());
        if due && !work.wanted {
            work.wanted = true;
            self.work_changed.notify_all();
        }
    }

    /// Returns the approximate length of the log in bytes. This is cheap.
    pub(crate) fn log_bytes(&self) -> Result<u64> {
        self.segments.bytes(self.appender.end())
    }

    /// Returns the index.
    ///
    /// # Errors
    /// `Unavailable` while there is none.
    pub(crate) fn index(&self) -> Result<Arc<Index>> {
        let index = self.index.read().clone();
        index.ok_or_else(|| Error::unavailable("the index is being rebuilt, or the store is closed"))
    }

    fn long_value(&self, key: &[u8], location: RecordLocation) -> Result<Vec<u8>> {
        let stored = self.segments.checked_payload(location.position, location.stored_len);
        // If the segment is missing, the value is damaged, not absent.
        let stored = stored.map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                Error::corrupt(format!("segment of record {} is missing", location.position))
                    .with_source(error)
            }
            _ => error,
        })?;
        let plain = self.codec.decode_meta(location.flags, location.raw_len, stored)?;
        match edits::decode(&plain)?.edits.as_slice() {
            [(found, Some(value))] if *found == key => Ok(value.to_vec()),
            _ => Err(Error::corrupt(format!("record {} holds the value of another key", location.position))),
        }
    }
}
