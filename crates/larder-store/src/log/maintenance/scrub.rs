//! Scrub: reads and verifies every record, quarantines damaged chunks, and recovers damaged metadata from the
//! index.

use super::collect::Pace;
use crate::kv::WriteBatch;
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{Header, RecordKind};
use crate::log::record_reader::RecordReader;
use crate::log::slot::{self, CHUNK, QUARANTINED, RecordLocation, Slot};
use larder_core::{ChunkId, Error, ErrorKind, Result};
use std::ops::Range;
use std::sync::atomic::Ordering;

/// The result of a scrub.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Number of intact chunks.
    pub chunks: u64,
    /// Number of bytes read.
    pub bytes: u64,
    /// Chunks that are damaged or that the disk cannot read, also if an earlier scrub has found them. Putting
    /// one again repairs it, and so does a later scrub that can read it.
    pub damaged: Vec<ChunkId>,
    /// Number of chunks that could not be checked because of a problem of this machine, such as too many open
    /// files.
    pub unreadable: u64,
    /// Number of other damaged records.
    pub damaged_records: u64,
    /// Number of index entries that only damaged records contained, and that were appended again from the
    /// index.
    pub restated: u64,
    /// Number of index entries that only damaged records contained, and that could not be recovered. If
    /// nothing could be, this is at least the number of these records.
    pub lost: u64,
    /// Says which segments are missing; `None` if nothing was lost with them. Their chunks count as damaged,
    /// and their metadata like that of damaged records.
    pub missing_segments: Option<String>,
}

/// A scrub in progress.
#[derive(Default)]
struct Progress {
    scrubbed: ScrubStats,
    /// Ranges without a readable header.
    unread: Vec<Range<LogPosition>>,
}

impl Engine {
    /// Reads and verifies every record of the log. This may take hours, so other maintenance may run between
    /// two records: on a full disk, writers wait for it. Records that are compacted meanwhile are verified
    /// when they are moved.
    ///
    /// # Errors
    /// Returns errors of the index. Read errors of the disk count as damage. `Unavailable` if the work of
    /// this thread is cancelled.
    pub(crate) fn scrub(&self, pace: Pace<'_>) -> Result<ScrubStats> {
        let mut maintenance_guard = self.maintenance_guard();
        self.kept.lock().clear();
        let mut progress = Progress::default();
        self.recheck_all_quarantined(&mut progress.scrubbed)?;
        let end = self.appender.end();
        let mut pause = |bytes| {
            pace(bytes);
            maintenance_guard.let_others_run();
        };
        for number in self.segments.numbers().into_iter().filter(|number| *number <= end.segment()) {
            if self.segments.reaches(number, number) {
                self.scrub_segment(number, end, &mut progress, &mut pause)?;
            }
        }
        let Progress { mut scrubbed, mut unread } = progress;
        let missing = self.segments.missing();
        unread.extend(
            missing.iter().map(|number| LogPosition::new(*number, 0)..LogPosition::new(*number, u32::MAX)),
        );
        if !unread.is_empty() {
            self.scrub_unread(&unread, &mut scrubbed, pace)?;
        }
        let damaged = scrubbed.damaged_records + missing.len() as u64;
        if damaged > 0
            && let Err(error) = self.reappend_lost(&mut scrubbed)
        {
            tracing::error!(%error, "cannot append damaged log records again");
            scrubbed.lost = scrubbed.lost.max(damaged);
        }
        let is_whole = scrubbed.damaged.is_empty() && scrubbed.unreadable == 0 && scrubbed.lost == 0;
        if is_whole && !missing.is_empty() {
            // Nothing needs them. In a copy, the list may be older than the segments.
            self.segments.give_up_missing()?;
        }
        scrubbed.missing_segments = self.segments.describe_missing();
        Ok(scrubbed)
    }

    /// Stores quarantined chunks again that are readable now, for instance after a bad cable or memory module
    /// was replaced. The others are still damaged.
    fn recheck_all_quarantined(&self, scrubbed: &mut ScrubStats) -> Result<()> {
        self.each_slot(&[QUARANTINED], |key, _| {
            let id = slot::chunk_of(&key)?;
            if let Some(location) = self.quarantined_at(&id)? {
                self.recheck_quarantined(&id, location)?;
            }
            if self.slot(&slot::chunk_key(&id))?.is_none() {
                scrubbed.damaged.push(id);
            }
            Ok(())
        })
    }

    fn scrub_segment(
        &self,
        number: u32,
        end: LogPosition,
        progress: &mut Progress,
        pace: Pace<'_>,
    ) -> Result<()> {
        let Progress { scrubbed, unread } = progress;
        let begin = LogPosition::first_in(number);
        let mut records = RecordReader::open(&self.segments, begin..end)?;
        while !records.at_end() && records.position() < end {
            larder_core::stop::check()?;
            let at = records.position();
            // An unreadable block counts as damaged.
            let Some(header) = records.header().unwrap_or(None) else {
                if records.resync().is_err() {
                    records.give_up();
                }
                scrubbed.damaged_records += 1;
                unread.push(at..records.position());
                continue;
            };
            match header.kind {
                RecordKind::Chunk => self.scrub_chunk(&header, scrubbed)?,
                RecordKind::Meta => {
                    let whole = records.payload(&header).is_ok_and(|payload| payload.is_some());
                    scrubbed.damaged_records += u64::from(!whole);
                }
                RecordKind::Commit => {}
            }
            scrubbed.bytes += u64::from(header.record_bytes());
            pace(header.record_bytes().into());
            if !self.segments.reaches(number, number) {
                // The segment was compacted meanwhile. Returning closes its file, which frees the space.
                return Ok(());
            }
            records.skip(&header);
        }
        Ok(())
    }

    fn scrub_chunk(&self, header: &Header, scrubbed: &mut ScrubStats) -> Result<()> {
        if self.is_current(header)? {
            self.check_chunk(&header.id, RecordLocation::from_header(header), scrubbed)?;
        }
        Ok(())
    }

    /// Checks the chunks that the index locates in ranges without a readable header.
    fn scrub_unread(
        &self,
        unread: &[Range<LogPosition>],
        scrubbed: &mut ScrubStats,
        pace: Pace<'_>,
    ) -> Result<()> {
        self.each_slot(&[CHUNK], |key, slot| {
            let Slot::Chunk(location) = Slot::decode(&slot)? else { return Ok(()) };
            if unread.iter().any(|range| range.contains(&location.position)) {
                let id = slot::chunk_of(&key)?;
                if self.check_chunk(&id, location, scrubbed)? {
                    self.store_again(&id, location)?;
                }
                pace(location.stored_len.into());
            }
            Ok(())
        })
    }

    /// Writes a new record for the chunk at `location`, whose body is intact but whose header is damaged. A
    /// rebuild finds chunks only by their headers.
    pub(crate) fn store_again(&self, id: &ChunkId, location: RecordLocation) -> Result<()> {
        if self.location(id)? != Some(location) {
            return Ok(());
        }
        let RecordLocation { position, stored_len, raw_len, flags } = location;
        let stored = self.segments.payload(position, stored_len)?;
        let payload_crc = crc32c::crc32c(&stored);
        let kind = RecordKind::Chunk;
        let header = Header { kind, flags, stored_len, raw_len, position, id: *id, payload_crc };
        self.move_chunk(&header, &stored).map(drop)
    }

    /// Returns true if the chunk at `location` is intact. Quarantines it if it is damaged.
    fn check_chunk(&self, id: &ChunkId, location: RecordLocation, scrubbed: &mut ScrubStats) -> Result<bool> {
        match self.read_chunk(id, location) {
            Ok(_) => {
                scrubbed.chunks += 1;
                return Ok(true);
            }
            Err(error) if is_of_the_disk(&error) => {
                if self.quarantine(id, location, &error)? {
                    scrubbed.damaged.push(*id);
                }
            }
            Err(error) => {
                tracing::warn!(chunk = %id, %error, "cannot check chunk");
                scrubbed.unreadable += 1;
            }
        }
        Ok(false)
    }

    /// Quarantines chunk `id` if it is still at `location`. Returns true if it did. The record is kept as
    /// long as it may still be intact.
    fn quarantine(&self, id: &ChunkId, location: RecordLocation, why: &Error) -> Result<bool> {
        let key = slot::chunk_key(id);
        let aside = slot::quarantine_key(id);
        let place = location.chunk_slot();
        // After the data directory was moved, its path leads to nothing or to another store.
        self.appender.check_in_place()?;
        self.wait_for_memtable()?;
        let mut log = self.appender.lock()?;
        if self.slot(&key)?.as_ref() != Some(&place) {
            return Ok(false);
        }
        tracing::error!(chunk = %id, at = %location.position, error = %why, "chunk damaged");
        self.quarantined.store(true, Ordering::Release);
        let edits = vec![(key.clone(), None), (aside.clone(), Some(place.clone()))];
        let headers =
            self.append_batch(&mut log, &self.payloads(&WriteBatch { edits, changes: Vec::new() })?)?;
        let slot = headers.first().map(|header| self.codec.slot(header, &place));
        let mut tables = self.tables.write();
        tables.active.set(key, None);
        tables.active.set(aside, slot);
        drop(tables);
        self.appended(log, false);
        Ok(true)
    }
}

/// Returns true if reading failed because of the data on the disk. A lack of file descriptors or memory
/// proves nothing about the chunk.
fn is_of_the_disk(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound) || error.errno() == Some(libc::EIO)
}
