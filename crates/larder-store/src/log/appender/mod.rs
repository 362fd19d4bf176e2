//! Appends records to the log under a single lock. Concurrent callers share one fdatasync (group
//! commit).
//!
//! Records are immutable once appended. After a failed sync, all further appends are rejected,
//! because the kernel may have dropped the pages it could not write and report success on the next
//! sync.

mod group_commit;
mod padding;
mod replica;

pub use group_commit::SyncStats;
pub(crate) use replica::Replica;

use super::disk::DiskFile;
use super::format::position::LogPosition;
use super::format::record::{
    HEADER_BYTES, Header, MAX_PAYLOAD_BYTES, RecordKind, UNKNOWN_PREDECESSOR,
};
use super::segments::Segments;
use group_commit::GroupCommit;
use larder_core::{ChunkId, Error, Result};
use padding::Padding;
use parking_lot::{Mutex, MutexGuard};
use std::fmt::Display;
use std::io::IoSlice;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The number of appended bytes after which the kernel is asked to start writing, so that a sync
/// has little left to write.
const WRITEBACK_BYTES: u32 = 8 << 20;
/// A batch is written in pieces of approximately this size.
const BATCH_WRITE_BYTES: usize = 4 << 20;
/// The maximum size of a batch. A batch must lie within one segment, which may grow beyond its
/// normal size to hold it, and offsets are 32 bits.
const MAX_BATCH_BYTES: usize = 2 << 30;

/// The writing end of the log.
pub(crate) struct Appender {
    segments: Arc<Segments>,
    segment_bytes: u32,
    log: Mutex<LogEnd>,
    group_commit: GroupCommit,
    /// The error of a failed disk sync. Locked during each sync, because the kernel reports a write
    /// error to only one caller.
    disk_failure: Mutex<Option<String>>,
    /// If set, data counts as durable only once the replica has it too.
    replica: OnceLock<Replica>,
    /// The position after the last batch that clients can see.
    last_batch_end: AtomicU64,
}

/// The end of the log, where records are appended.
struct LogEnd {
    /// The current segment.
    file: Arc<DiskFile>,
    end: LogPosition,
    padding: Padding,
    /// Earlier segments that are not durable yet.
    unsynced_segments: Vec<Arc<DiskFile>>,
    needs_dir_sync: bool,
    /// The offset up to which writeback has been requested.
    writeback_offset: u32,
    /// Why all further writes are rejected, if they are.
    poisoned: Option<String>,
    /// True once the store is being closed.
    is_closed: bool,
}

/// An encoded payload.
pub(crate) struct Payload {
    /// Flags of the record.
    pub flags: u8,
    /// Length of the plain payload in bytes.
    pub raw_len: u32,
    /// The payload as stored.
    pub bytes: Vec<u8>,
    /// Number of edits in it, for a META record.
    pub edits: usize,
}

/// A CHUNK record to append.
pub(crate) struct ChunkRecord<'a> {
    /// Its header. The position is ignored.
    pub header: Header,
    /// Its payload.
    pub stored: &'a [u8],
}

/// The end of the log before an append, so that the append can be undone.
struct AppendStart {
    end: LogPosition,
    file: Arc<DiskFile>,
    /// Length of [`LogEnd::unsynced_segments`].
    unsynced_segment_count: usize,
}

/// The lock on the end of the log.
pub(crate) struct LogEndGuard<'a> {
    log: MutexGuard<'a, LogEnd>,
    appender: &'a Appender,
}

impl Appender {
    /// Opens the log for appending at the end of `unsynced`, the range not yet known to be durable.
    /// Creates the segment for that position if it does not exist.
    pub(crate) fn open(
        segments: Arc<Segments>,
        segment_bytes: u32,
        unsynced: Range<LogPosition>,
    ) -> Result<Self> {
        let Range { start, end } = unsynced;
        let mut unsynced_segments = Vec::new();
        let numbers = segments.numbers();
        for number in &numbers {
            if (start.segment()..end.segment()).contains(number) {
                unsynced_segments.push(segments.file(*number)?);
            }
        }

        let number = end.segment();
        let (file, end) = if numbers.contains(&number) {
            (segments.file(number)?, end)
        } else {
            let file = segments.create(number, UNKNOWN_PREDECESSOR)?;
            (file, LogPosition::first_in(number))
        };
        file.truncate(end.offset().into())?;

        let padding = Padding::new(segment_bytes, end);
        let writeback_offset = end.offset();
        let log = LogEnd {
            file,
            end,
            padding,
            unsynced_segments,
            needs_dir_sync: true,
            writeback_offset,
            poisoned: None,
            is_closed: false,
        };
        Ok(Self {
            segments,
            segment_bytes,
            log: Mutex::new(log),
            group_commit: GroupCommit::default(),
            disk_failure: Mutex::default(),
            replica: OnceLock::new(),
            last_batch_end: AtomicU64::new(end.0),
        })
    }

    /// Makes all future syncs also store their bytes in `replica`.
    pub(crate) fn replicate(&self, replica: Replica) {
        self.replica.get_or_init(|| replica);
    }

    /// If there is a replica, returns the position after the last batch that clients can see. Data
    /// before it must be durable before clients see it, because the next primary might otherwise
    /// not have it.
    pub(crate) fn committed_end(&self) -> Option<LogPosition> {
        let has_replica = self.replica.get().is_some();
        if has_replica {
            Some(LogPosition(self.last_batch_end.load(Ordering::Acquire)))
        } else {
            None
        }
    }

    /// Returns true if everything before `position` is durable. Does not wait for a sync.
    pub(crate) fn is_durable(&self, position: LogPosition) -> bool {
        self.group_commit.is_durable(position)
    }

    /// Returns the position up to which syncs have succeeded. Does not wait for a sync.
    pub(crate) fn durable_end(&self) -> LogPosition {
        self.group_commit.durable_end()
    }

    /// Locks the end of the log.
    ///
    /// # Errors
    /// `Unavailable` after a sync failed or a failed write could not be undone, because the content
    /// of the disk is then uncertain.
    pub(crate) fn lock(&self) -> Result<LogEndGuard<'_>> {
        let log = self.log.lock();
        if let Some(reason) = &log.poisoned {
            return Err(Error::unavailable(format!(
                "the store rejects writes until the server or mount is restarted: {reason}"
            )));
        }
        Ok(LogEndGuard {
            log,
            appender: self,
        })
    }

    /// Returns the position after the last record.
    pub(crate) fn end(&self) -> LogPosition {
        self.log.lock().end
    }

    /// Checks that the log has not been deleted or moved, in which case another store might now be
    /// at its path.
    ///
    /// # Errors
    /// `Unavailable` if the current segment is gone; any error from fstat(2).
    pub(crate) fn check_in_place(&self) -> Result<()> {
        self.log.lock().file.check_in_place()
    }

    /// Waits until everything before `position` is durable. The first caller syncs on behalf of all
    /// waiters.
    ///
    /// # Errors
    /// Any error from fdatasync(2). After such an error, the store rejects writes.
    pub(crate) fn wait_durable(&self, position: LogPosition) -> Result<()> {
        self.group_commit
            .wait_durable(position, || self.end(), || self.sync_now())
    }

    /// Rejects further appends while the store is closing, because the final checkpoint would miss
    /// them. Also truncates the zero padding after the last record. If that fails, the next startup
    /// truncates it.
    pub(crate) fn close(&self) {
        let mut log = self.log.lock();
        log.is_closed = true;
        log.padding.disable();
        if let Err(error) = log.truncate_padding() {
            tracing::debug!(%error, "truncating the log's padding failed");
        }
    }

    /// Returns how often the log was synced since the store was opened.
    pub(crate) fn sync_stats(&self) -> SyncStats {
        self.group_commit.stats()
    }

    fn sync_now(&self) -> Result<()> {
        let Some(replica) = self.replica.get() else {
            return self.sync_disk();
        };

        // The disk is synced while the replica's last row is in flight.
        let mut synced = Ok(());
        let replicated = replica.store(&self.segments, self.end(), || synced = self.sync_disk());
        let outcome = synced.and(replicated);
        if let Err(error) = &outcome {
            self.log.lock().poisoned = Some(error.to_string());
        }
        outcome
    }

    /// Like [`Appender::wait_durable`], but does not involve the replica. This is enough to upload
    /// the bytes, but not to acknowledge them.
    pub(crate) fn wait_on_disk(&self, position: LogPosition) -> Result<()> {
        if self.replica.get().is_some() {
            self.sync_disk()
        } else {
            self.wait_durable(position)
        }
    }

    fn sync_disk(&self) -> Result<()> {
        let mut failure = self.disk_failure.lock();
        if let Some(reason) = &*failure {
            return Err(Error::unavailable(reason.clone()));
        }

        let (files, end, needs_dir_sync) = {
            let mut log = self.log.lock();
            let LogEnd {
                file, end, padding, ..
            } = &mut *log;
            padding.extend(file, *end);
            let mut files = log.unsynced_segments.clone();
            files.push(log.file.clone());
            (files, log.end, log.needs_dir_sync)
        };

        let mut outcome = files.iter().try_for_each(|file| file.sync());
        if outcome.is_ok() && needs_dir_sync {
            outcome = self.segments.sync_dir();
        }
        // List a new segment before its first write is acknowledged, so that its loss is noticed.
        if outcome.is_ok() && needs_dir_sync {
            self.segments.add_to_list(end.segment());
        }

        let mut log = self.log.lock();
        // Syncing a deleted file succeeds, so check explicitly. Garbage collection never deletes
        // the current segment, so only something outside the store can have done that.
        match outcome.and_then(|()| log.file.check_not_deleted()) {
            Ok(()) => {
                // The synced segments are still at the front of the list, because other threads
                // only append to it. The last of `files` was the current segment, and not listed.
                log.unsynced_segments.drain(..files.len() - 1);
                // If a segment was created during the sync, its directory entry may not be durable
                // yet.
                if log.end.segment() == end.segment() {
                    log.needs_dir_sync = false;
                }
                Ok(())
            }
            Err(error) => {
                self.segments.record_failed_sync();
                // After a failed fsync the kernel may drop dirty pages and report success the next
                // time.
                log.poisoned = Some(error.to_string());
                *failure = Some(error.to_string());
                Err(error)
            }
        }
    }
}

impl LogEnd {
    fn truncate_padding(&mut self) -> Result<()> {
        self.padding.truncate(&self.file, self.end)
    }
}

impl LogEndGuard<'_> {
    /// Returns the position after the last record.
    pub(crate) fn end(&self) -> LogPosition {
        self.log.end
    }

    /// Appends a CHUNK record with the payload `stored`. The position in `header` is ignored.
    /// Returns the header with the actual position.
    ///
    /// # Errors
    /// Same as [`LogEndGuard::append_chunks`].
    pub(crate) fn append_chunk(&mut self, header: Header, stored: &[u8]) -> Result<Header> {
        self.append_chunks(&[ChunkRecord { header, stored }])
            .map(|headers| headers[0])
    }

    /// Appends CHUNK records with one write. Returns their headers with the actual positions.
    ///
    /// # Errors
    /// `Invalid` if a payload is longer than [`MAX_PAYLOAD_BYTES`], `NoSpace` and other errors of
    /// the disk. After an error nothing has changed.
    pub(crate) fn append_chunks(&mut self, records: &[ChunkRecord<'_>]) -> Result<Vec<Header>> {
        for ChunkRecord { header, stored } in records {
            check_payload(format_args!("chunk {}", header.id), stored.len())?;
        }
        let begin = self.begin()?;
        self.try_append_chunks(records)
            .map_err(|error| self.undo(&begin, error))
    }

    fn try_append_chunks(&mut self, records: &[ChunkRecord<'_>]) -> Result<Vec<Header>> {
        let total: usize = records
            .iter()
            .map(|record| HEADER_BYTES + record.stored.len())
            .sum();
        self.roll_if_full(total)?;
        let format = self.appender.segments.format();
        let mut position = self.log.end;
        let mut headers = Vec::with_capacity(records.len());
        let mut encoded = Vec::with_capacity(records.len());
        for record in records {
            let header = Header {
                position,
                ..record.header
            };
            position = header.end();
            encoded.push(format.encode(&header));
            headers.push(header);
        }
        let parts = encoded.iter().zip(records);
        let parts =
            parts.flat_map(|(header, record)| [IoSlice::new(header), IoSlice::new(record.stored)]);
        self.write(&mut parts.collect::<Vec<_>>())?;
        Ok(headers)
    }

    /// Appends a batch: a META record for each payload, then the COMMIT. Returns the headers of the
    /// META records.
    ///
    /// # Errors
    /// `Invalid` if a payload is longer than [`MAX_PAYLOAD_BYTES`] or the batch is too long,
    /// `NoSpace` and other errors of the disk. After an error nothing has changed.
    pub(crate) fn append_batch(&mut self, payloads: &[Payload]) -> Result<Vec<Header>> {
        // Payloads are normally well below the limit. Only a large value, which gets a payload of
        // its own, can exceed it.
        for payload in payloads {
            check_payload(
                "value in a commit",
                payload.bytes.len().max(payload.raw_len as usize),
            )?;
        }
        let begin = self.begin()?;
        self.try_append_batch(payloads)
            .map_err(|error| self.undo(&begin, error))
    }

    fn try_append_batch(&mut self, payloads: &[Payload]) -> Result<Vec<Header>> {
        let format = self.appender.segments.format();
        // A batch never spans two segments: if one of them were compacted away, the rest would be
        // invalid.
        let total = payloads
            .iter()
            .map(|payload| HEADER_BYTES + payload.bytes.len())
            .sum::<usize>()
            + HEADER_BYTES;
        if total > MAX_BATCH_BYTES {
            return Err(Error::invalid(format!(
                "commit is too large: {total} bytes, at most {MAX_BATCH_BYTES}"
            )));
        }
        self.roll_if_full(total)?;

        let mut headers = Vec::with_capacity(payloads.len());
        let mut buffer = Vec::with_capacity(total.min(2 * BATCH_WRITE_BYTES));
        let mut crc_of_crcs = 0;
        for payload in payloads {
            let crc = crc32c::crc32c(&payload.bytes);
            crc_of_crcs = crc32c::crc32c_append(crc_of_crcs, &crc.to_le_bytes());
            if buffer.len() >= BATCH_WRITE_BYTES {
                self.write(&mut [IoSlice::new(&buffer)])?;
                buffer.clear();
            }
            let header = self.header(RecordKind::Meta, payload, crc, buffer.len());
            buffer.extend_from_slice(&format.encode(&header));
            buffer.extend_from_slice(&payload.bytes);
            headers.push(header);
        }

        // A COMMIT has no payload. Its `raw_len` holds the number of META records.
        let commit = Payload {
            flags: 0,
            raw_len: payloads.len() as u32,
            bytes: Vec::new(),
            edits: 0,
        };
        let header = self.header(RecordKind::Commit, &commit, crc_of_crcs, buffer.len());
        buffer.extend_from_slice(&format.encode(&header));
        self.write(&mut [IoSlice::new(&buffer)])?;
        Ok(headers)
    }

    /// Moves [`Appender::committed_end`] past the batch that was just appended.
    pub(crate) fn mark_visible(&self) {
        self.appender
            .last_batch_end
            .store(self.log.end.0, Ordering::Release);
    }

    /// Starts a new segment, so that the current one no longer changes.
    ///
    /// # Errors
    /// `NoSpace`, `Unavailable` and other errors of the disk. After an error nothing has changed.
    pub(crate) fn roll(&mut self) -> Result<()> {
        // If the directory was replaced, creating the next segment could overwrite another store's
        // segment.
        self.log.file.check_in_place()?;
        // Truncate before creating the next segment, because trailing zeros count as damage in any
        // segment but the last.
        self.log.truncate_padding()?;
        let number = self.log.end.segment() + 1;
        let file = self
            .appender
            .segments
            .create(number, self.log.end.offset())?;
        let old = std::mem::replace(&mut self.log.file, file);
        self.log.unsynced_segments.push(old);
        self.log.end = LogPosition::first_in(number);
        self.log.writeback_offset = 0;
        self.log.needs_dir_sync = true;
        Ok(())
    }

    /// Releases the lock. If enough data has been appended, starts writeback and preallocates the
    /// next blocks.
    pub(crate) fn release(mut self) {
        let from = self.log.writeback_offset;
        let end = self.log.end;
        let to = end.offset();
        if to - from < WRITEBACK_BYTES {
            return;
        }
        self.log.writeback_offset = to;
        let file = self.log.file.clone();
        self.log.padding.preallocate(&file, end);
        drop(self);
        file.start_writeback(from.into(), (to - from).into());
    }

    /// Returns the header of a record that starts `offset_from_end` bytes after the end of the log.
    fn header(
        &self,
        kind: RecordKind,
        payload: &Payload,
        payload_crc: u32,
        offset_from_end: usize,
    ) -> Header {
        Header {
            kind,
            flags: payload.flags,
            stored_len: payload.bytes.len() as u32,
            raw_len: payload.raw_len,
            position: LogPosition(self.log.end.0 + offset_from_end as u64),
            id: ChunkId::HOLE,
            payload_crc,
        }
    }

    fn roll_if_full(&mut self, len: usize) -> Result<()> {
        let at = self.log.end.offset();
        let fits = at as usize + len <= self.appender.segment_bytes as usize;
        let has_records = at > HEADER_BYTES as u32;
        if !fits && has_records {
            self.roll()
        } else {
            Ok(())
        }
    }

    fn write(&mut self, parts: &mut [IoSlice<'_>]) -> Result<()> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let at = self.log.end.offset();
        self.log.file.write_at(parts, at.into())?;
        self.log.end.0 += len as u64;
        Ok(())
    }

    fn begin(&self) -> Result<AppendStart> {
        if self.log.is_closed {
            return Err(Error::unavailable("the store is closed"));
        }
        Ok(AppendStart {
            end: self.log.end,
            file: self.log.file.clone(),
            unsynced_segment_count: self.log.unsynced_segments.len(),
        })
    }

    /// Undoes all appends since `begin`, so that an incomplete record does not hide later ones.
    /// Returns `error`.
    fn undo(&mut self, begin: &AppendStart, error: Error) -> Error {
        let AppendStart {
            end,
            file,
            unsynced_segment_count,
        } = begin;
        let last = self.log.end.segment();
        let mut new_segments = end.segment() + 1..=last;
        let undone = new_segments
            .try_for_each(|number| self.appender.segments.remove(number))
            .and_then(|()| file.truncate(end.offset().into()));

        self.log.end = *end;
        self.log.file = file.clone();
        self.log.padding.end = LogPosition::default();
        self.log.unsynced_segments.truncate(*unsynced_segment_count);
        self.log.writeback_offset = self.log.writeback_offset.min(end.offset());
        if let Err(undo_error) = undone {
            self.log.poisoned = Some(undo_error.to_string());
        }
        error
    }
}

/// Checks the length of a payload, because replay treats an oversized record as damage. The limit
/// also applies to the decoded payload of a META record. `description` identifies the payload in
/// the error message.
fn check_payload(description: impl Display, len: usize) -> Result<()> {
    if len > MAX_PAYLOAD_BYTES as usize {
        return Err(Error::invalid(format!(
            "{description} is too large: {len} bytes, at most {MAX_PAYLOAD_BYTES}"
        )));
    }
    Ok(())
}
