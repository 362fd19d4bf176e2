//! Replays the log: converts its records back to edits of the index, for recovery and rebuilds.

use crate::log::codec::Codec;
use crate::log::format::edits;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{Header, RecordKind, meta_version};
use crate::log::format::superblock::Version;
use crate::log::index::Index;
use crate::log::record_reader::RecordReader;
use crate::log::segments::Segments;
use crate::log::slot::{self, RecordLocation};
use crate::log::tables::Memtable;
use larder_core::{Error, Result};
use std::ops::Range;

/// The treatment of a damaged record by a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DamagePolicy {
    /// The log ends there: power was lost, and everything after it was never acknowledged. Chunk bodies are
    /// verified, too.
    Ends,
    /// Skips to the next valid header, because only stored data that became damaged can be missing.
    Skipped,
    /// Like `Skipped`, but a read error of the disk is returned, because a later attempt may succeed.
    SkippedIfRead,
}

/// A damaged range of the log, up to the next valid record. A hole that has grown counts as a new one.
pub(crate) type Hole = Range<LogPosition>;

/// An edit that replay found.
pub(crate) struct ReplayedEdit {
    /// The key.
    pub key: Vec<u8>,
    /// Its new slot, or `None` if the key was deleted.
    pub slot: Option<Vec<u8>>,
}

/// The result of a replay, besides the edits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Replayed {
    /// Position after the last valid record.
    pub end: LogPosition,
    /// Position from which on the log has only zeros, or [`LogPosition::MAX`].
    pub zeros_from: LogPosition,
    /// True if anything was skipped or cut off.
    pub damaged: bool,
    /// The skipped ranges.
    pub holes: Vec<Hole>,
    /// Position of the last range that was skipped because the disk could not read it.
    pub unread: LogPosition,
    /// Number of CHUNK records.
    pub chunks: u64,
    /// Number of complete batches.
    pub batches: u64,
    /// The latest format of a META record.
    pub version: Version,
}

struct Replay<'a, F> {
    codec: &'a Codec,
    sink: F,
    pending: Vec<(Header, Vec<u8>)>,
    replayed: Replayed,
    to: LogPosition,
    end_min: LogPosition,
}

/// A part of the log.
pub(crate) struct LogPart<'a> {
    /// The segments of the log.
    pub segments: &'a Segments,
    /// Decodes their records.
    pub codec: &'a Codec,
    /// The start and the end of the part.
    pub span: Range<LogPosition>,
    /// The earliest position at which the log may end. From there on, the last record may be incomplete, and
    /// zeros up to the end of the segment are not damage.
    pub end_min: LogPosition,
}

impl LogPart<'_> {
    /// Replays this part. Passes each chunk and each edit of a complete batch to `sink`, in order.
    /// `damage_at` decides how to treat a damaged record at a position.
    ///
    /// # Errors
    /// Returns errors of `sink` and of the disk, and `Corrupt` if an intact record cannot be decoded.
    pub(crate) fn replay(
        self,
        damage_at: impl Fn(LogPosition) -> DamagePolicy,
        sink: impl FnMut(ReplayedEdit) -> Result<()>,
    ) -> Result<Replayed> {
        let Self { segments, codec, span: Range { start: from, end: to }, end_min } = self;
        let replayed = Replayed { end: from, zeros_from: LogPosition::MAX, ..Replayed::default() };
        let mut replay = Replay { codec, sink, pending: Vec::new(), replayed, to, end_min };
        let wanted = from.segment()..=to.segment();
        let mut reached = from;
        for number in segments.numbers().into_iter().filter(|n| wanted.contains(n)) {
            if number > from.segment() && ends_before(segments, number, reached, &damage_at)? {
                replay.replayed.damaged = true;
                break;
            }
            let mut records = RecordReader::open(segments, from.max(LogPosition::first_in(number))..to)?;
            if replay.segment(&mut records, &damage_at)? {
                break;
            }
            reached = records.position();
        }
        Ok(replay.replayed)
    }
}

/// Returns true if the log, read up to `reached`, ends before segment `number`. A power cut may remove the
/// end of the previous segment and leave a file that ends after an intact record.
fn ends_before(
    segments: &Segments,
    number: u32,
    reached: LogPosition,
    damage_at: &impl Fn(LogPosition) -> DamagePolicy,
) -> Result<bool> {
    let ends = |at: LogPosition| damage_at(at) == DamagePolicy::Ends;
    let begin = LogPosition::first_in(number);
    if !ends(begin) {
        return Ok(false);
    }
    let Some(predecessor_bytes) = segments.predecessor_bytes(number)? else { return Ok(true) };
    let end = LogPosition::new(number - 1, predecessor_bytes);
    // Nothing before the checkpoint was lost. That part may have been compacted away.
    Ok(predecessor_bytes > 0 && end > reached && ends(LogPosition(end.0 - 1)))
}

impl<F: FnMut(ReplayedEdit) -> Result<()>> Replay<'_, F> {
    /// Replays one segment. Returns true if the log ends in it.
    fn segment(
        &mut self,
        records: &mut RecordReader,
        damage_at: &impl Fn(LogPosition) -> DamagePolicy,
    ) -> Result<bool> {
        // A batch never spans two segments.
        self.pending.clear();
        while !records.at_end() && records.position() < self.to {
            let at = records.position();
            let damage = damage_at(at);
            let mut header = self.readable(records.header(), damage, at)?;
            let mut payload = Vec::new();
            if let Some(found) = &header
                && (found.kind == RecordKind::Meta
                    || damage == DamagePolicy::Ends
                    || at >= self.end_min && records.only_zeros_follow(found.end()))
            {
                match self.readable(records.payload(found), damage, at)? {
                    Some(bytes) => payload = bytes,
                    None if damage == DamagePolicy::Ends => header = None,
                    // The header is valid, so the next record follows it. The batch of this record is
                    // incomplete.
                    None => {
                        self.skipped(at..found.end());
                        records.skip(found);
                        continue;
                    }
                }
            }
            match header {
                Some(header) => {
                    self.record(header, payload)?;
                    records.skip(&header);
                }
                None if at >= self.end_min && records.only_zeros_follow(at) => {
                    self.replayed.zeros_from = at;
                    return Ok(false);
                }
                None if damage == DamagePolicy::Ends => {
                    self.replayed.damaged = true;
                    return Ok(true);
                }
                None => {
                    if !records.resync()? {
                        self.unreadable(Error::unavailable("blocks of the log cannot be read"), damage, at)?;
                    }
                    self.skipped(at..records.position());
                }
            }
        }
        Ok(false)
    }

    /// Returns `None` for data that cannot be read and may be skipped.
    fn readable<T>(
        &mut self,
        outcome: Result<Option<T>>,
        damage: DamagePolicy,
        at: LogPosition,
    ) -> Result<Option<T>> {
        outcome.or_else(|error| self.unreadable(error, damage, at).map(|()| None))
    }

    /// Records an unreadable block, which is then skipped like other damage. Returns the error if it should
    /// be tried again later.
    fn unreadable(&mut self, error: Error, damage: DamagePolicy, at: LogPosition) -> Result<()> {
        if damage != DamagePolicy::Skipped {
            return Err(error);
        }
        tracing::warn!(%error, %at, "log unreadable; skipping a part");
        self.replayed.unread = at;
        Ok(())
    }

    fn record(&mut self, header: Header, payload: Vec<u8>) -> Result<()> {
        match header.kind {
            RecordKind::Chunk => {
                self.pending.clear();
                let slot = Some(RecordLocation::from_header(&header).chunk_slot());
                (self.sink)(ReplayedEdit { key: slot::chunk_key(&header.id), slot })?;
                self.replayed.chunks += 1;
                self.replayed.end = header.end();
            }
            RecordKind::Meta => self.pending.push((header, payload)),
            RecordKind::Commit => {
                let parts = std::mem::take(&mut self.pending);
                let crc = |crc, part: &(Header, Vec<u8>)| {
                    crc32c::crc32c_append(crc, &part.0.payload_crc.to_le_bytes())
                };
                if parts.len() == header.raw_len as usize && parts.iter().fold(0, crc) == header.payload_crc {
                    parts.into_iter().try_for_each(|(header, payload)| self.part(&header, payload))?;
                    self.replayed.batches += 1;
                } else {
                    self.skipped(header.position..header.end());
                }
                self.replayed.end = header.end();
            }
        }
        Ok(())
    }

    fn skipped(&mut self, hole: Hole) {
        self.replayed.damaged = true;
        self.replayed.holes.push(hole);
    }

    fn part(&mut self, header: &Header, payload: Vec<u8>) -> Result<()> {
        self.replayed.version = self.replayed.version.max(meta_version(header.flags));
        let plain = self.codec.decode_meta(header.flags, header.raw_len, payload)?;
        for (key, value) in edits::decode(&plain)?.edits {
            let slot = value.map(|value| self.codec.slot(header, value));
            (self.sink)(ReplayedEdit { key: key.to_vec(), slot })?;
        }
        Ok(())
    }
}

/// Collects the edits of a replay in a table. During a rebuild, spills the table into the new index.
pub(crate) struct IndexBuilder<'a> {
    /// Edits that are not in the index yet.
    pub table: Memtable,
    /// Table size in bytes at which the table is moved into the index, or `None` if the index is in use.
    pub spill_at: Option<usize>,
    /// True if a chunk is or was quarantined.
    pub quarantined: bool,
    index: &'a Index,
}

impl<'a> IndexBuilder<'a> {
    /// Creates an empty table on top of `index`.
    pub(crate) fn new(index: &'a Index, quarantined: bool) -> Self {
        Self { table: Memtable::default(), spill_at: None, quarantined, index }
    }

    /// Adds an edit.
    pub(crate) fn take(&mut self, found: ReplayedEdit) -> Result<()> {
        self.quarantined |= found.key.first() == Some(&slot::QUARANTINED);
        if self.quarantined && found.key.first() == Some(&slot::CHUNK) && found.slot.is_some() {
            // The chunk was put again after scrub had quarantined it.
            self.table.set(slot::quarantine_key(&slot::chunk_of(&found.key)?), None);
        }
        self.table.set(found.key, found.slot);
        if self.spill_at.is_some_and(|limit| self.table.bytes() >= limit) {
            self.index.write(&self.table, None)?;
            self.index.merge(|| false)?;
            self.table = Memtable::default();
        }
        Ok(())
    }
}
