//! Sends pieces, heads and files, and lists them in the next state. Nothing here stores a state.
//!
//! An object is listed only once it is stored, and an object that is no longer listed is remembered as a
//! leaver. So the work goes on after any error.

use crate::log::copied::state::{self, CopiedFile, CopiedIndex, CopyState, Head, Piece};
use crate::log::copied::{CopiedLog, in_parallel, split};
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{HEADER_BYTES, Header, RecordKind};
use crate::log::index::{IndexFile, checksum_of};
use crate::log::record_reader::RecordReader;
use crate::log::segments::Segments;
use crate::log::slot::Slot;
use larder_core::{Error, Result, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;

/// The maximum length of a piece.
const PIECE_BYTES: u32 = 16 << 20;
/// Short pieces are merged up to this length, so that a segment that grows slowly has few of them.
const MERGED_MAX_BYTES: u32 = 1 << 20;
/// Payloads from this length on are evicted, and are not in a head. Small files stay, and so do manifest
/// pages (at most 40 KiB), which each garbage collection reads.
const LONG_BYTES: u32 = 64 << 10;

/// The next state, while its objects are sent.
#[derive(Default)]
pub(super) struct Draft {
    pub state: CopyState,
    /// The objects that it no longer lists, with their lengths.
    pub left: Vec<(String, u64)>,
    /// The generation in the names of new objects; 0 before it is claimed.
    pub generation: u32,
    /// The number of files that were sent in this generation.
    files: u32,
    /// Files of the index that were sent before another one failed. They are not sent again.
    unlisted: Vec<CopiedFile>,
}

/// The index at a checkpoint.
pub(super) struct Snapshot {
    superblock: Vec<u8>,
    complete_to: LogPosition,
    files: Vec<IndexFile>,
    /// The segments that were compacted before it.
    gone: BTreeSet<u32>,
}

impl Snapshot {
    /// Makes a checkpoint and opens the files of the index. `gone` are segments that no longer exist.
    pub(super) fn take(engine: &Engine, mut gone: BTreeSet<u32>) -> Result<Self> {
        let end = engine.appender.end();
        engine.checkpoint()?;
        // The first one may only have finished one that had failed.
        if engine.superblock.lock().checkpoint < end {
            engine.checkpoint()?;
        }
        if !gone.is_empty() {
            // A segment that was deleted by accident stays in the copy.
            engine.each_slot(&[], |_, slot| {
                if let Slot::Chunk(location) | Slot::Pointer(location) = Slot::decode(&slot)? {
                    gone.remove(&location.position.segment());
                }
                Ok(())
            })?;
        }
        let superblock = engine.superblock.lock();
        engine.check_complete().and_then(|()| engine.check_index())?;
        let files = engine.index()?.open_files()?;
        Ok(Self { superblock: superblock.encode().to_vec(), complete_to: superblock.checkpoint, files, gone })
    }
}

impl Draft {
    pub(super) fn new(state: CopyState, generation: u32) -> Self {
        Self { state, generation, ..Self::default() }
    }

    /// Returns the position after the last piece.
    pub(super) fn pieces_end(&self) -> LogPosition {
        let last = self.state.segments.last_key_value();
        last.map_or(LogPosition(0), |(number, segment)| LogPosition::new(*number, segment.len()))
    }

    /// Sends the log up to `end`, which is durable, and the heads of the segments before it.
    pub(super) fn send_log(
        &mut self,
        segments: &Segments,
        copied: &CopiedLog,
        end: LogPosition,
    ) -> Result<()> {
        for (number, range) in segments.ranges(self.pieces_end()..end)? {
            if range.len() <= MERGED_MAX_BYTES as usize {
                self.send_short(segments, copied, number, range)?;
                continue;
            }
            let generation = self.generation;
            let parts: Vec<_> = split(range, PIECE_BYTES).collect();
            let pieces = in_parallel(&parts, |part| {
                let bytes = self.log_bytes(segments, number, part)?;
                copied.objects.put(&state::piece_name(generation, number, part), &bytes)?;
                Ok(Piece { generation, end: part.end })
            })?;
            self.state.segments.entry(number).or_default().pieces.extend(pieces);
        }
        let earlier = self.state.segments.range_mut(..end.segment());
        for (number, segment) in earlier.filter(|(_, segment)| !segment.is_finished) {
            if let Some(head) = encoded_head(segments, *number)? {
                copied.objects.put(&state::head_name(self.generation, *number), &head)?;
                segment.head = Some((self.generation, head.len() as u64));
            }
            segment.is_finished = true;
        }
        Ok(())
    }

    /// Reads a range of segment `number`. What was sent as additions comes from them, because the disk may
    /// have damaged it since.
    fn log_bytes(&self, segments: &Segments, number: u32, range: &Range<u32>) -> Result<Vec<u8>> {
        let start = LogPosition::new(number, range.start);
        let mut bytes = segments.exact(start, range.len())?;
        let added = &self.state.added;
        if start.0 + added.len() as u64 == self.state.end.position.0 {
            bytes.iter_mut().zip(added).for_each(|(byte, sent)| *byte = *sent);
        }
        Ok(bytes)
    }

    /// Sends `range` as one piece, with the pieces before it that are not longer.
    fn send_short(
        &mut self,
        log: &Segments,
        copied: &CopiedLog,
        number: u32,
        range: Range<u32>,
    ) -> Result<()> {
        let mut bytes = self.log_bytes(log, number, &range)?;
        let segment = self.state.segments.get(&number);
        let mut earlier: Vec<_> = segment.into_iter().flat_map(|found| found.named_pieces(number)).collect();
        let mut merged = Vec::new();
        while let Some((name, piece)) = earlier.last()
            && piece.len() <= bytes.len()
            && range.end - piece.start <= MERGED_MAX_BYTES
            // From the copy, because the disk may have damaged them since.
            && let Ok(before) = copied.objects.get(name)
        {
            bytes.splice(..0, before);
            merged.extend(earlier.pop().map(|(name, piece)| (name, piece.len() as u64)));
        }
        let whole = range.end - bytes.len() as u32..range.end;
        copied.objects.put(&state::piece_name(self.generation, number, &whole), &bytes)?;
        let pieces = &mut self.state.segments.entry(number).or_default().pieces;
        pieces.truncate(earlier.len());
        pieces.push(Piece { generation: self.generation, end: range.end });
        self.left.append(&mut merged);
        Ok(())
    }

    /// Sends the new files of the index. The log must be sent up to its checkpoint. Only now do compacted
    /// segments leave: a restore from the earlier index would replay them.
    pub(super) fn send_index(
        &mut self,
        copied: &CopiedLog,
        snapshot: Snapshot,
        time: Timestamp,
    ) -> Result<()> {
        let Snapshot { superblock, complete_to, files, gone } = snapshot;
        let listed = self.state.index.iter().flat_map(|index| &index.files);
        let before: Vec<CopiedFile> = listed.chain(&self.unlisted).cloned().collect();
        let new = Mutex::new(Vec::new());
        let files: Vec<_> = files.into_iter().map(|file| (file, self.next_file_name())).collect();
        let files = in_parallel(&files, |(file, object)| {
            match before.iter().find(|sent| sent.name == file.name && sent.checksum == file.checksum) {
                Some(sent) => Ok(sent.clone()),
                None => send_file(copied, &file.name, &file.read()?, object.clone())
                    .inspect(|sent| new.lock().push(sent.clone())),
            }
        });
        self.unlisted.extend(new.into_inner());
        let files = files?;
        self.unlisted.clear();
        let replaced = before.into_iter().filter(|file| !files.contains(file));
        self.left.extend(replaced.map(|file| (file.object, file.bytes)));
        self.state.index = Some(CopiedIndex { superblock, complete_to, time, files });
        for number in gone {
            self.left
                .extend(self.state.segments.remove(&number).iter().flat_map(|gone| gone.objects(number)));
        }
        Ok(())
    }

    /// Returns the files in `names` that the copy lacks, with their contents.
    pub(super) fn changed_files(
        &self,
        copied: &CopiedLog,
        names: &[String],
    ) -> Result<Vec<(String, Vec<u8>)>> {
        let mut changed = Vec::new();
        for name in names {
            let Some(content) = copied.disk.read(name)? else { continue };
            let checksum = checksum_of(&content);
            if !self.state.files.iter().any(|file| file.name == *name && file.checksum == checksum) {
                changed.push((name.clone(), content));
            }
        }
        Ok(changed)
    }

    /// Sends the result of [`Draft::changed_files`].
    pub(super) fn send_files(&mut self, copied: &CopiedLog, files: &[(String, Vec<u8>)]) -> Result<()> {
        for (name, content) in files {
            let sent = send_file(copied, name, content, self.next_file_name())?;
            let replaced = self.state.files.extract_if(.., |file| file.name == *name);
            self.left.extend(replaced.map(|file| (file.object, file.bytes)));
            self.state.files.push(sent);
        }
        Ok(())
    }

    /// Returns a name that no object had before, so that it is not among the leavers.
    fn next_file_name(&mut self) -> String {
        self.files += 1;
        state::file_name(self.generation, self.files)
    }
}

fn send_file(copied: &CopiedLog, name: &str, content: &[u8], object: String) -> Result<CopiedFile> {
    let encoded = state::pack(content);
    copied.objects.put(&object, &encoded)?;
    Ok(CopiedFile {
        name: name.to_owned(),
        checksum: checksum_of(content),
        object,
        bytes: encoded.len() as u64,
    })
}

/// Returns the ranges of the long payloads in segment `number`, up to the first damaged header.
pub(super) fn long_payloads(segments: &Segments, number: u32) -> Result<Vec<Range<u32>>> {
    let mut records = RecordReader::open(segments, LogPosition::first_in(number)..LogPosition::MAX)?;
    let mut payloads = Vec::new();
    while let Ok(Some(header)) = records.header() {
        if let Header { kind: RecordKind::Chunk, stored_len: LONG_BYTES.., position, .. } = header {
            payloads.push(position.offset() + HEADER_BYTES as u32..header.end().offset());
        }
        records.skip(&header);
    }
    Ok(payloads)
}

/// Returns the head of segment `number`, or `None` if it is damaged or would have more than half of the
/// segment. The pieces then serve as the head.
pub(super) fn encoded_head(segments: &Segments, number: u32) -> Result<Option<Vec<u8>>> {
    let len = segments.file(number)?.len()?;
    let len = u32::try_from(len).map_err(|_| Error::corrupt(format!("segment {number} is too long")))?;
    let payloads = long_payloads(segments, number)?;
    let long_bytes: u32 = payloads.iter().map(|payload| payload.end - payload.start).sum();
    if long_bytes < len / 2 || !has_intact_head(segments, number)? {
        return Ok(None);
    }
    let mut head = Head::new();
    let mut start = 0;
    for payload in payloads.into_iter().chain(std::iter::once(len..len)) {
        head.push((
            start,
            segments.exact(LogPosition::new(number, start), (payload.start - start) as usize)?,
        ));
        start = payload.end;
    }
    Ok(Some(state::encode(&head)))
}

/// Returns true if all of segment `number` but its long payloads is intact on the disk.
fn has_intact_head(segments: &Segments, number: u32) -> Result<bool> {
    let mut records = RecordReader::open(segments, LogPosition::first_in(number)..LogPosition::MAX)?;
    Ok(records.is_intact(None, |header| {
        let is_long = header.kind == RecordKind::Chunk && header.stored_len >= LONG_BYTES;
        !is_long && header.kind != RecordKind::Commit
    }))
}
