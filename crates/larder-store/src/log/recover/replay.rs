//! Replays the log: converts its records back to edits of the index, for recovery and rebuilds.

use super::scan::Scan;
use crate::log::codec::Codec;
use crate::log::format::edits;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{Header, RecordKind, UNKNOWN_PREDECESSOR, meta_version};
use crate::log::format::superblock::Version;
use crate::log::index::Index;
use crate::log::memtable::Memtable;
use crate::log::record_reader::RecordReader;
use crate::log::repair::repair_segment;
use crate::log::segments::Segments;
use crate::log::slot::{self, RecordLocation};
use larder_core::{Error, ErrorKind, Result};
use std::ops::Range;

/// How replay handles a damaged record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DamagePolicy {
    /// Treat it as the end of the log. Power was lost, and nothing after this point was
    /// acknowledged. Chunk bodies are verified too.
    Truncate,
    /// Skip to the next valid header. No writes were lost, so the damage must be corruption of
    /// stored data.
    Skip,
    /// Like `Skip`, but a read error of the disk is returned, because a later attempt may succeed.
    SkipIfReadable,
}

/// A damaged range of the log, up to the next valid record. Holes are identified by their exact
/// range, so a hole that has grown counts as a new hole.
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
pub(crate) struct ReplayOutcome {
    /// Position after the last valid record or segment header.
    pub end: LogPosition,
    /// The position from which the log contains only zeros, or [`LogPosition::MAX`].
    pub zeros_from: LogPosition,
    /// True if anything was skipped or cut off.
    pub damaged: bool,
    /// The skipped ranges.
    pub holes: Vec<Hole>,
    /// Position of the last range that was skipped because the disk could not read it.
    pub last_unreadable: LogPosition,
    /// Number of CHUNK records.
    pub chunks: u64,
    /// Number of complete batches.
    pub batches: u64,
    /// The highest format version of any META record.
    pub version: Version,
}

struct Replay<'a, F> {
    segments: &'a Segments,
    codec: &'a Codec,
    sink: F,
    scan: Scan<'a>,
    /// The META records that are waiting for their COMMIT, with their payloads.
    pending: Vec<(Header, Vec<u8>)>,
    outcome: ReplayOutcome,
    span_end: LogPosition,
    earliest_end: LogPosition,
    /// True if the store is opened read-only. Disk errors then never end the replay, and
    /// everything that is left out becomes a hole.
    is_salvage: bool,
}

/// A part of the log.
pub(crate) struct LogRange<'a> {
    /// The segments of the log.
    pub segments: &'a Segments,
    /// Decodes their records.
    pub codec: &'a Codec,
    /// The start and the end of the part.
    pub span: Range<LogPosition>,
    /// The earliest position at which the log may end. From there on, the last record may be
    /// incomplete, and zeros up to the end of the segment are not damage.
    pub earliest_end: LogPosition,
    /// True if the part is the whole log, from which a new index is built.
    pub is_rebuild: bool,
}

impl LogRange<'_> {
    /// Replays this part. Passes each chunk and each edit of a complete batch to `sink`, in order.
    /// `policy_at` decides how to treat a damaged record at a position.
    ///
    /// # Errors
    /// Returns errors of `sink` and of the disk, and `Corrupt` if an intact record cannot be
    /// decoded. Returns `Unavailable` if this thread's work is canceled.
    pub(crate) fn replay(
        self,
        policy_at: impl Fn(LogPosition) -> DamagePolicy,
        sink: impl FnMut(ReplayedEdit) -> Result<()>,
    ) -> Result<ReplayOutcome> {
        let Self {
            segments,
            codec,
            span: Range {
                start: from,
                end: span_end,
            },
            earliest_end,
            is_rebuild,
        } = self;

        let scan = Scan::start(segments, from..span_end, is_rebuild);
        let outcome = ReplayOutcome {
            end: from,
            zeros_from: LogPosition::MAX,
            ..ReplayOutcome::default()
        };
        let is_salvage = segments.is_overlay();
        let mut replay = Replay {
            segments,
            codec,
            sink,
            scan,
            pending: Vec::new(),
            outcome,
            span_end,
            earliest_end,
            is_salvage,
        };

        let wanted = from.segment()..=span_end.segment();
        // The position at which reading the previous segment stopped.
        let mut reached = from;
        for number in segments.numbers() {
            if !wanted.contains(&number) {
                continue;
            }
            let begin = LogPosition::first_in(number);

            let has_ended = number > from.segment()
                && match ends_before(segments, number, reached, &policy_at) {
                    Err(_) if is_salvage => false,
                    checked => checked?,
                };
            if has_ended {
                if is_salvage {
                    // An empty hole is enough to report that the rest of the log is left out.
                    replay.record_hole(begin..begin);
                }
                replay.outcome.damaged = true;
                break;
            }

            let mut records = match RecordReader::open(segments, from.max(begin)..span_end) {
                // `Corrupt` means that the backup has lost the offloaded metadata.
                Err(error) if is_salvage || error.kind() == ErrorKind::Corrupt => {
                    replay.handle_read_error(error, DamagePolicy::Skip, begin)?;
                    reached = LogPosition::new(number, u32::MAX);
                    replay.record_hole(begin..reached);
                    continue;
                }
                opened => opened?,
            };
            let is_last = replay.replay_segment(&mut records, &policy_at)?;

            // If the segment has a header but no records, the log still extends into it, because
            // the backup may already contain that header.
            let has_valid_header = || matches!(segments.predecessor_bytes(number), Ok(Some(_)));
            if replay.outcome.end < begin && has_valid_header() {
                replay.outcome.end = begin;
            }
            if is_last {
                break;
            }

            reached = records.position();
            let is_cut_short = number < span_end.segment()
                && segments
                    .expected_len(number)
                    .is_some_and(|len| len > reached.offset());
            let may_be_torn = policy_at(reached) == DamagePolicy::Truncate && !is_salvage;
            if is_cut_short && !may_be_torn {
                replay.record_hole(reached..LogPosition::first_in(number + 1));
            }
        }

        replay.scan.advance(span_end)?;
        Ok(replay.outcome)
    }
}

/// Returns true if the log, read up to `reached`, ends before segment `number`. A power loss can
/// truncate the previous segment exactly at a record boundary, which leaves no other sign of
/// damage.
fn ends_before(
    segments: &Segments,
    number: u32,
    reached: LogPosition,
    policy_at: &impl Fn(LogPosition) -> DamagePolicy,
) -> Result<bool> {
    let truncates = |at: LogPosition| policy_at(at) == DamagePolicy::Truncate;
    let begin = LogPosition::first_in(number);
    if !truncates(begin) {
        return Ok(false);
    }
    let Some(predecessor_bytes) = segments.predecessor_bytes(number)? else {
        // The header of segment `number` did not survive.
        return Ok(true);
    };
    let expected_end = LogPosition::new(number - 1, predecessor_bytes);
    let are_bytes_missing = predecessor_bytes != UNKNOWN_PREDECESSOR && expected_end > reached;
    // Missing bytes end the log only where a power loss could have removed them. Before the
    // checkpoint, they were durable and may simply have been compacted away.
    Ok(are_bytes_missing && truncates(LogPosition(expected_end.0 - 1)))
}

impl<F: FnMut(ReplayedEdit) -> Result<()>> Replay<'_, F> {
    /// Replays one segment. Returns true if the log ends in it.
    fn replay_segment(
        &mut self,
        records: &mut RecordReader,
        policy_at: &impl Fn(LogPosition) -> DamagePolicy,
    ) -> Result<bool> {
        // A batch never spans two segments.
        self.pending.clear();

        let mut may_repair = self.segments.backup().is_some();
        while records.position() < self.span_end {
            let at = records.position();
            let policy = policy_at(at);
            if may_repair && self.is_damaged(records, policy) {
                // One repair covers the whole segment.
                may_repair = false;
                repair_segment(self.segments, at.segment(), self.span_end);
                records.reload(self.span_end)?;
            }
            if records.at_end() {
                break;
            }

            self.scan.advance(at)?;
            let mut header = self.skip_read_error(records.header(), policy, at)?;

            let mut payload = Vec::new();
            if let Some(found) = &header
                && self.needs_payload(records, found, policy)
            {
                match self.skip_read_error(records.payload(found), policy, at)? {
                    Some(bytes) => payload = bytes,
                    // Treat a torn payload like a torn header, which ends the log below.
                    None if policy == DamagePolicy::Truncate => header = None,
                    // Only the payload is damaged. The header is valid, so it shows where the next
                    // record starts. The batch that this record belongs to is incomplete.
                    None => {
                        self.record_hole(at..found.end());
                        records.skip(found);
                        continue;
                    }
                }
            }

            match header {
                Some(header) => {
                    self.replay_record(header, payload)?;
                    records.skip(&header);
                }
                None if at >= self.earliest_end && records.only_zeros_follow(at) => {
                    self.outcome.zeros_from = at;
                    return Ok(false);
                }
                None if policy == DamagePolicy::Truncate => {
                    if self.is_salvage {
                        self.skip_damage(records, policy)?;
                    }
                    self.outcome.damaged = true;
                    return Ok(true);
                }
                None => self.skip_damage(records, policy)?,
            }
        }
        Ok(false)
    }

    /// Returns true if the payload of a record has to be read. A chunk's payload is verified only
    /// where a write may have been torn: after a power loss, or in the last record of the log.
    fn needs_payload(
        &self,
        records: &mut RecordReader,
        header: &Header,
        policy: DamagePolicy,
    ) -> bool {
        header.kind == RecordKind::Meta
            || policy == DamagePolicy::Truncate
            || (header.position >= self.earliest_end && records.only_zeros_follow(header.end()))
    }

    /// Returns true if the record at the reader's position is damaged or cut off.
    fn is_damaged(&self, records: &mut RecordReader, policy: DamagePolicy) -> bool {
        let at = records.position();
        if records.at_end() {
            let expected_len = self.segments.expected_len(at.segment());
            return expected_len.is_some_and(|len| len > at.offset());
        }

        match records.header() {
            Ok(Some(header)) => {
                self.needs_payload(records, &header, policy)
                    && !matches!(records.payload(&header), Ok(Some(_)))
            }
            _ => at < self.earliest_end || !records.only_zeros_follow(at),
        }
    }

    /// Moves to the next valid header, and records the skipped range as a hole.
    fn skip_damage(&mut self, records: &mut RecordReader, policy: DamagePolicy) -> Result<()> {
        let at = records.position();
        let is_readable = match records.resync() {
            Err(_) if self.is_salvage => false,
            resynced => resynced?,
        };
        if !is_readable {
            self.handle_read_error(
                Error::unavailable("blocks of the log cannot be read"),
                policy,
                at,
            )?;
        }
        self.record_hole(at..records.position());
        Ok(())
    }

    /// Converts a read error to `None` if the damage policy allows skipping it.
    fn skip_read_error<T>(
        &mut self,
        result: Result<Option<T>>,
        policy: DamagePolicy,
        at: LogPosition,
    ) -> Result<Option<T>> {
        result.or_else(|error| {
            self.handle_read_error(error, policy, at)?;
            Ok(None)
        })
    }

    /// Records an unreadable block so that it is skipped like other damage. Returns the error
    /// instead unless the policy is `Skip` or this is a salvage.
    fn handle_read_error(
        &mut self,
        error: Error,
        policy: DamagePolicy,
        at: LogPosition,
    ) -> Result<()> {
        if policy != DamagePolicy::Skip && !self.is_salvage {
            return Err(error);
        }
        tracing::warn!(%error, %at, "part of the log is unreadable; skipping it");
        self.outcome.last_unreadable = at;
        Ok(())
    }

    fn replay_record(&mut self, header: Header, payload: Vec<u8>) -> Result<()> {
        match header.kind {
            RecordKind::Chunk => {
                self.pending.clear();
                let slot = Some(RecordLocation::from_header(&header).chunk_slot());
                (self.sink)(ReplayedEdit {
                    key: slot::chunk_key(&header.id),
                    slot,
                })?;
                self.outcome.chunks += 1;
                self.outcome.end = header.end();
            }
            RecordKind::Meta => self.pending.push((header, payload)),
            RecordKind::Commit => {
                let parts = std::mem::take(&mut self.pending);
                let crc_of_crcs = parts.iter().fold(0, |crc, (part, _)| {
                    crc32c::crc32c_append(crc, &part.payload_crc.to_le_bytes())
                });

                // A COMMIT record stores the number of META records in `raw_len`.
                if parts.len() == header.raw_len as usize && crc_of_crcs == header.payload_crc {
                    for (part, payload) in parts {
                        self.replay_meta(&part, payload)?;
                    }
                    self.outcome.batches += 1;
                } else {
                    self.record_hole(header.position..header.end());
                }
                self.outcome.end = header.end();
            }
        }
        Ok(())
    }

    fn record_hole(&mut self, hole: Hole) {
        self.outcome.damaged = true;
        self.outcome.holes.push(hole);
    }

    fn replay_meta(&mut self, header: &Header, payload: Vec<u8>) -> Result<()> {
        self.outcome.version = self.outcome.version.max(meta_version(header.flags));
        let plain = self
            .codec
            .decode_meta(header.flags, header.raw_len, payload)?;
        for (key, value) in edits::decode(&plain)?.edits {
            let slot = value.map(|value| self.codec.encode_slot(header, value));
            (self.sink)(ReplayedEdit {
                key: key.to_vec(),
                slot,
            })?;
        }
        Ok(())
    }
}

/// Collects the edits of a replay in a table. During a rebuild, spills the table into the new
/// index.
pub(crate) struct IndexBuilder<'a> {
    /// Edits that are not in the index yet.
    pub table: Memtable,
    /// Table size in bytes at which the table is moved into the index, or `None` if the index is in
    /// use.
    pub spill_threshold_bytes: Option<usize>,
    /// True if a chunk is or was quarantined.
    pub has_quarantined: bool,
    index: &'a Index,
}

impl<'a> IndexBuilder<'a> {
    /// Creates an empty table on top of `index`.
    pub(crate) fn new(index: &'a Index) -> Self {
        Self {
            table: Memtable::default(),
            spill_threshold_bytes: None,
            has_quarantined: false,
            index,
        }
    }

    /// Adds an edit.
    pub(crate) fn add(&mut self, edit: ReplayedEdit) -> Result<()> {
        self.has_quarantined |= edit.key.first() == Some(&slot::QUARANTINED);
        if self.has_quarantined && edit.key.first() == Some(&slot::CHUNK) && edit.slot.is_some() {
            // Storing a chunk ends its quarantine, if any. The log has no edit for that.
            self.table.set(
                slot::quarantine_key(&slot::parse_chunk_key(&edit.key)?),
                None,
            );
        }
        self.table.set(edit.key, edit.slot);
        if self
            .spill_threshold_bytes
            .is_some_and(|limit| self.table.bytes() >= limit)
        {
            self.index.write(&self.table, None)?;
            let stop_after_one_step = || false;
            self.index.merge(stop_after_one_step)?;
            self.table = Memtable::default();
        }
        Ok(())
    }
}
