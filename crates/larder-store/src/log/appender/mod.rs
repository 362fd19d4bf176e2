//! Appends records at the end of the log, under one lock, with group commit: concurrent callers share one
//! fdatasync.
//!
//! A record never changes once it was appended. After a failed sync, nothing more is appended: the kernel may
//! have dropped what it could not write, and report success the next time.

mod group_commit;
mod replica;
mod tail;

pub use group_commit::SyncStats;
pub(crate) use replica::Replica;

use super::disk::DiskFile;
use super::format::position::LogPosition;
use super::format::record::{HEADER_BYTES, Header, PAYLOAD_MAX_BYTES, RecordKind};
use super::segments::Segments;
use group_commit::GroupCommit;
use larder_core::{ChunkId, Error, Result};
use parking_lot::{Mutex, MutexGuard};
use std::fmt::Display;
use std::io::IoSlice;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tail::Tail;

/// The number of appended bytes after which the kernel is asked to start writing, so that a sync has little
/// left to write.
const WRITEBACK_BYTES: u32 = 8 << 20;
/// The approximate size of one write of a batch.
const BATCH_WRITE_BYTES: usize = 4 << 20;
/// The maximum size of a batch. A batch lies in one segment, which may exceed its normal length for it, and
/// offsets have 32 bits.
const BATCH_MAX_BYTES: usize = 2 << 30;

/// The writing end of the log.
pub(crate) struct Appender {
    segments: Arc<Segments>,
    segment_bytes: u32,
    log: Mutex<LogEnd>,
    group_commit: GroupCommit,
    /// With one, only what it has is durable.
    replica: OnceLock<Replica>,
    /// The position after the last batch.
    committed: AtomicU64,
}

/// The end of the log, where records are appended.
struct LogEnd {
    /// The current segment.
    file: Arc<DiskFile>,
    end: LogPosition,
    tail: Tail,
    /// Earlier segments that are not durable yet.
    rolled: Vec<Arc<DiskFile>>,
    names_changed: bool,
    /// Offset up to which the kernel was asked to write.
    started: u32,
    refuses: Option<String>,
    /// True once the store is being closed.
    is_finished: bool,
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
    /// Length of [`LogEnd::rolled`].
    rolled: usize,
}

/// The lock on the end of the log.
pub(crate) struct LogEndGuard<'a> {
    log: MutexGuard<'a, LogEnd>,
    appender: &'a Appender,
}

impl Appender {
    /// Continues the log at the end of `unsynced`, the part that does not count as durable. Creates the
    /// segment of that position if it does not exist.
    pub(crate) fn open(
        segments: Arc<Segments>,
        segment_bytes: u32,
        unsynced: Range<LogPosition>,
    ) -> Result<Self> {
        let Range { start, end } = unsynced;
        let mut rolled = Vec::new();
        let numbers = segments.numbers();
        for number in numbers.iter().filter(|n| **n >= start.segment() && **n < end.segment()) {
            rolled.push(segments.file(*number)?);
        }
        let fresh = !numbers.contains(&end.segment());
        let number = end.segment();
        let file = if fresh { segments.create(number, 0)? } else { segments.file(number)? };
        let end = if fresh { LogPosition::first_in(number) } else { end };
        file.truncate(end.offset().into())?;
        let tail = Tail::new(segment_bytes, end);
        let started = end.offset();
        let log = LogEnd {
            file,
            end,
            tail,
            rolled,
            names_changed: true,
            started,
            refuses: None,
            is_finished: false,
        };
        Ok(Self {
            segments,
            segment_bytes,
            log: Mutex::new(log),
            group_commit: GroupCommit::default(),
            replica: OnceLock::new(),
            committed: AtomicU64::new(end.0),
        })
    }

    /// Has each sync from now on store its bytes in `replica`, too.
    pub(crate) fn replicate(&self, replica: Replica) {
        self.replica.get_or_init(|| replica);
    }

    /// With a replica, returns the position after the last batch. Clients may see what is before it only once
    /// it is durable: the next owner of the drive could lack it.
    pub(crate) fn shown_end(&self) -> Option<LogPosition> {
        self.replica.get().map(|_| LogPosition(self.committed.load(Ordering::Acquire)))
    }

    /// Returns true if everything before `position` is durable. Does not wait for a sync.
    pub(crate) fn is_durable(&self, position: LogPosition) -> bool {
        self.group_commit.is_durable(position)
    }

    /// Locks the end of the log.
    ///
    /// # Errors
    /// `Unavailable` after a sync failed or a failed write could not be undone, because the content of the
    /// disk is then uncertain.
    pub(crate) fn lock(&self) -> Result<LogEndGuard<'_>> {
        let log = self.log.lock();
        if let Some(why) = &log.refuses {
            return Err(Error::unavailable(format!(
                "the store accepts no writes until the server or the mount is started again: {why}"
            )));
        }
        Ok(LogEndGuard { log, appender: self })
    }

    /// Returns the position after the last record.
    pub(crate) fn end(&self) -> LogPosition {
        self.log.lock().end
    }

    /// Checks that the log was neither deleted nor moved. Another store may be in its place by now.
    ///
    /// # Errors
    /// `Unavailable` if the current segment is not there, and errors of fstat(2).
    pub(crate) fn check_in_place(&self) -> Result<()> {
        self.log.lock().file.check_in_place()
    }

    /// Waits until everything before `position` is durable. The first caller syncs for all callers that wait.
    ///
    /// # Errors
    /// Returns errors of fdatasync(2). After one, the store refuses writes.
    pub(crate) fn wait_durable(&self, position: LogPosition) -> Result<()> {
        self.group_commit.wait_durable(position, || self.end(), || self.sync_now())
    }

    /// Refuses further records, because the store is being closed: the last checkpoint would miss them. Cuts
    /// off the zeros behind the last record. If that fails, the next start cuts them off.
    pub(crate) fn finish(&self) {
        let mut log = self.log.lock();
        log.is_finished = true;
        log.tail.finish();
        if let Err(error) = log.cut_tail() {
            tracing::debug!(%error, "zeros remain behind the log");
        }
    }

    /// Returns how often the log was synced since the store was opened.
    pub(crate) fn sync_stats(&self) -> SyncStats {
        self.group_commit.stats()
    }

    fn sync_now(&self) -> Result<()> {
        let (files, end, names_changed) = {
            let mut log = self.log.lock();
            let LogEnd { file, end, tail, .. } = &mut *log;
            tail.renew(file, *end);
            let mut files = log.rolled.clone();
            files.push(log.file.clone());
            (files, log.end, log.names_changed)
        };
        let sync = || {
            files.iter().try_for_each(|file| file.sync())?;
            if names_changed { self.segments.sync_names() } else { Ok(()) }
        };
        let mut outcome = Ok(());
        let stored = match self.replica.get() {
            Some(replica) => replica.store(&self.segments, end, || outcome = sync()),
            None => {
                outcome = sync();
                Ok(())
            }
        };
        let mut log = self.log.lock();
        // The kernel also syncs a file that was deleted, without an error. Garbage collection never deletes
        // the current segment, so only something outside the store can have done it.
        let outcome = outcome.and_then(|()| log.file.check_not_deleted());
        match outcome.inspect_err(|_| self.segments.record_failed_sync()).and(stored) {
            Ok(()) => {
                // Only this thread removes from the list, and others append to it.
                log.rolled.drain(..files.len() - 1);
                // The name of a segment that was created meanwhile may not be durable yet.
                log.names_changed &= log.end.segment() != end.segment();
                Ok(())
            }
            Err(error) => {
                // After a failed fsync the kernel may drop dirty pages and report success the next time.
                log.refuses = Some(error.to_string());
                Err(error)
            }
        }
    }
}

impl LogEnd {
    fn cut_tail(&mut self) -> Result<()> {
        self.tail.cut(&self.file, self.end)
    }
}

impl LogEndGuard<'_> {
    /// Returns the position after the last record.
    pub(crate) fn end(&self) -> LogPosition {
        self.log.end
    }

    /// Appends a CHUNK record with the payload `stored`. The position in `header` is ignored. Returns the
    /// header with the actual position.
    ///
    /// # Errors
    /// Same as [`LogEndGuard::chunks`].
    pub(crate) fn chunk(&mut self, header: Header, stored: &[u8]) -> Result<Header> {
        self.chunks(&[ChunkRecord { header, stored }]).map(|headers| headers[0])
    }

    /// Appends CHUNK records with one write. Returns their headers with the actual positions.
    ///
    /// # Errors
    /// `Invalid` if a payload is longer than [`PAYLOAD_MAX_BYTES`], `NoSpace` and other errors of the disk.
    /// After an error nothing has changed.
    pub(crate) fn chunks(&mut self, records: &[ChunkRecord<'_>]) -> Result<Vec<Header>> {
        for ChunkRecord { header, stored } in records {
            check_payload(format_args!("chunk {}", header.id), stored.len())?;
        }
        let begin = self.begin()?;
        self.try_chunks(records).map_err(|error| self.undo(&begin, error))
    }

    fn try_chunks(&mut self, records: &[ChunkRecord<'_>]) -> Result<Vec<Header>> {
        let total: usize = records.iter().map(|record| HEADER_BYTES + record.stored.len()).sum();
        self.roll_if_full(total)?;
        let format = self.appender.segments.format();
        let mut position = self.log.end;
        let mut headers = Vec::with_capacity(records.len());
        let mut encoded = Vec::with_capacity(records.len());
        for record in records {
            let header = Header { position, ..record.header };
            position = header.end();
            encoded.push(format.encode(&header));
            headers.push(header);
        }
        let parts = encoded.iter().zip(records);
        let parts = parts.flat_map(|(header, record)| [IoSlice::new(header), IoSlice::new(record.stored)]);
        self.write(&mut parts.collect::<Vec<_>>())?;
        Ok(headers)
    }

    /// Appends a batch: a META record for each payload, then the COMMIT. Returns the headers of the META
    /// records.
    ///
    /// # Errors
    /// `Invalid` if a payload is longer than [`PAYLOAD_MAX_BYTES`] or the batch is too long, `NoSpace` and
    /// other errors of the disk. After an error nothing has changed.
    pub(crate) fn batch(&mut self, payloads: &[Payload]) -> Result<Vec<Header>> {
        // Only a long value makes a payload this long, and it has a payload of its own.
        for payload in payloads {
            check_payload("value in a commit", payload.bytes.len().max(payload.raw_len as usize))?;
        }
        let begin = self.begin()?;
        self.try_batch(payloads).map_err(|error| self.undo(&begin, error))
    }

    fn try_batch(&mut self, payloads: &[Payload]) -> Result<Vec<Header>> {
        let format = self.appender.segments.format();
        // A batch never spans two segments: if one of them were compacted away, the rest would be invalid.
        let total =
            payloads.iter().map(|payload| HEADER_BYTES + payload.bytes.len()).sum::<usize>() + HEADER_BYTES;
        if total > BATCH_MAX_BYTES {
            return Err(Error::invalid(format!(
                "commit is too large: {total} bytes, at most {BATCH_MAX_BYTES}"
            )));
        }
        self.roll_if_full(total)?;
        let mut headers = Vec::with_capacity(payloads.len());
        let mut waiting = Vec::with_capacity(total.min(2 * BATCH_WRITE_BYTES));
        let mut crc_of_crcs = 0;
        for payload in payloads {
            let crc = crc32c::crc32c(&payload.bytes);
            crc_of_crcs = crc32c::crc32c_append(crc_of_crcs, &crc.to_le_bytes());
            if waiting.len() >= BATCH_WRITE_BYTES {
                self.write(&mut [IoSlice::new(&waiting)])?;
                waiting.clear();
            }
            let header = self.header(RecordKind::Meta, payload, crc, waiting.len());
            waiting.extend_from_slice(&format.encode(&header));
            waiting.extend_from_slice(&payload.bytes);
            headers.push(header);
        }
        let end = Payload { flags: 0, raw_len: payloads.len() as u32, bytes: Vec::new(), edits: 0 };
        let header = self.header(RecordKind::Commit, &end, crc_of_crcs, waiting.len());
        waiting.extend_from_slice(&format.encode(&header));
        self.write(&mut [IoSlice::new(&waiting)])?;
        self.appender.committed.store(self.log.end.0, Ordering::Release);
        Ok(headers)
    }

    /// Starts a new segment, so that the current one no longer changes.
    ///
    /// # Errors
    /// `NoSpace`, `Unavailable` and other errors of the disk. After an error nothing has changed.
    pub(crate) fn roll(&mut self) -> Result<()> {
        // The next segment could replace one of another store.
        self.log.file.check_in_place()?;
        // Before the next segment exists: only at the end of the last one, zeros are not damage.
        self.log.cut_tail()?;
        let number = self.log.end.segment() + 1;
        let file = self.appender.segments.create(number, self.log.end.offset())?;
        let old = std::mem::replace(&mut self.log.file, file);
        self.log.rolled.push(old);
        self.log.end = LogPosition::first_in(number);
        self.log.started = 0;
        self.log.names_changed = true;
        Ok(())
    }

    /// Releases the lock. If much was appended, asks the kernel to start writing, and allocates the next
    /// blocks.
    pub(crate) fn release(mut self) {
        let from = self.log.started;
        let end = self.log.end;
        let to = end.offset();
        if to - from < WRITEBACK_BYTES {
            return;
        }
        self.log.started = to;
        let file = self.log.file.clone();
        self.log.tail.allocate(&file, end);
        drop(self);
        file.start_writeback(from.into(), (to - from).into());
    }

    /// Returns the header of a record that starts `ahead` bytes after the end.
    fn header(&self, kind: RecordKind, payload: &Payload, payload_crc: u32, ahead: usize) -> Header {
        Header {
            kind,
            flags: payload.flags,
            stored_len: payload.bytes.len() as u32,
            raw_len: payload.raw_len,
            position: LogPosition(self.log.end.0 + ahead as u64),
            id: ChunkId::HOLE,
            payload_crc,
        }
    }

    fn roll_if_full(&mut self, len: usize) -> Result<()> {
        let at = self.log.end.offset();
        let full = at as usize + len > self.appender.segment_bytes as usize && at > HEADER_BYTES as u32;
        if full { self.roll() } else { Ok(()) }
    }

    fn write(&mut self, parts: &mut [IoSlice<'_>]) -> Result<()> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let at = self.log.end.offset();
        self.log.file.write_at(parts, at.into())?;
        self.log.end.0 += len as u64;
        Ok(())
    }

    fn begin(&self) -> Result<AppendStart> {
        if self.log.is_finished {
            return Err(Error::unavailable("the store is closed"));
        }
        Ok(AppendStart { end: self.log.end, file: self.log.file.clone(), rolled: self.log.rolled.len() })
    }

    /// Undoes all appends since `begin`, so that an incomplete record does not hide later ones. Returns
    /// `error`.
    fn undo(&mut self, begin: &AppendStart, error: Error) -> Error {
        let AppendStart { end, file, rolled } = begin;
        let last = self.log.end.segment();
        let undo = || {
            (end.segment() + 1..=last).try_for_each(|number| self.appender.segments.remove(number))?;
            file.truncate(end.offset().into())
        };
        let undone = undo();
        self.log.end = *end;
        self.log.file = file.clone();
        self.log.tail.end = LogPosition::default();
        self.log.rolled.truncate(*rolled);
        self.log.started = self.log.started.min(end.offset());
        if let Err(worse) = undone {
            self.log.refuses = Some(worse.to_string());
        }
        error
    }
}

/// Checks the length of a payload, because replay takes a record with a longer one for damage. This applies
/// to the plain payload of a META record, too. `what` is the content of the payload.
fn check_payload(what: impl Display, len: usize) -> Result<()> {
    if len > PAYLOAD_MAX_BYTES as usize {
        return Err(Error::invalid(format!("{what} is too large: {len} bytes, at most {PAYLOAD_MAX_BYTES}")));
    }
    Ok(())
}
