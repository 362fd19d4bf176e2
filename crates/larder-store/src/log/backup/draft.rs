//! Uploads segment parts, segment metadata and files, and adds them to the next backup manifest.
//! The manifest itself is stored elsewhere.
//!
//! An object is added to the manifest only once it is stored, and an object removed from the
//! manifest is recorded as pending deletion. The work can therefore resume after any error.

use super::damage::Damage;
use crate::log::backup_format::local::CatchUp;
use crate::log::backup_format::manifest::{
    self, BackedUpFile, BackedUpIndex, BackupManifest, SegmentMetadata, SegmentPart,
};
use crate::log::backup_format::{RemoteLog, in_parallel, split};
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{HEADER_BYTES, Header, RecordKind};
use crate::log::index::{IndexFile, content_checksum};
use crate::log::record_reader::RecordReader;
use crate::log::segments::Segments;
use crate::log::slot::Slot;
use larder_core::{Error, Result, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;

/// Small parts are merged up to this size, so that a slowly growing segment has few parts.
const MAX_MERGED_BYTES: u32 = 1 << 20;
/// Payloads of at least this size are offloaded and are excluded from segment metadata. Small files
/// stay local, as do manifest pages (at most 40 KiB), which every garbage collection reads.
const LARGE_PAYLOAD_BYTES: u32 = 64 << 10;

/// The next backup manifest, built up while its objects are uploaded.
#[derive(Default)]
pub(super) struct ManifestDraft {
    pub manifest: BackupManifest,
    /// The names and lengths of the objects removed from the manifest.
    pub obsolete: Vec<(String, u64)>,
    /// The epoch used in the names of new objects, or 0 until this server has claimed an epoch.
    pub epoch: u32,
    /// The damage in the part of the log that is being uploaded.
    pub damage: Damage,
    /// The evacuated or discarded segments that the manifest leaves out. It needs a new index if
    /// there are any.
    pub skipped: BTreeSet<u32>,
    /// The number of file object names allocated in this epoch.
    file_count: u32,
    /// Index files that were uploaded by a failed attempt and do not need to be uploaded again.
    uploaded_index_files: Vec<BackedUpFile>,
    /// The names of the segment parts that a failed attempt has stored.
    uploaded_parts: Mutex<BTreeSet<String>>,
}

/// The index at a checkpoint.
pub(super) struct IndexSnapshot {
    superblock: Vec<u8>,
    complete_to: LogPosition,
    files: Vec<IndexFile>,
    /// The segments that were compacted before the checkpoint.
    compacted: BTreeSet<u32>,
}

impl IndexSnapshot {
    /// Makes a checkpoint and opens the files of the index. `compacted` lists the segments that no
    /// longer exist on disk.
    pub(super) fn take(engine: &Engine, mut compacted: BTreeSet<u32>) -> Result<Self> {
        let end = engine.appender.end();
        engine.checkpoint()?;
        // After a failed checkpoint, the next call only finishes that one, and stops before `end`.
        if engine.superblock.lock().checkpoint < end {
            engine.checkpoint()?;
        }

        if !compacted.is_empty() {
            // If the index still references a missing segment, the segment was not compacted but
            // deleted by accident, so keep it in the backup.
            engine.for_each_slot(&[], |_, slot| {
                if let Slot::Chunk(location) | Slot::Pointer(location) = Slot::decode(&slot)? {
                    compacted.remove(&location.position.segment());
                }
                Ok(())
            })?;
        }

        let superblock = engine.superblock.lock();
        engine.check_complete()?;
        engine.check_index()?;
        let files = engine.index()?.open_files()?;
        Ok(Self {
            superblock: superblock.encode().to_vec(),
            complete_to: superblock.checkpoint,
            files,
            compacted,
        })
    }

    /// Returns true if the index has no entries in any of the segments `numbers`, which must have
    /// been passed to [`IndexSnapshot::take`].
    pub(super) fn is_independent_of(&self, numbers: &BTreeSet<u32>) -> bool {
        self.compacted.is_superset(numbers)
    }
}

impl ManifestDraft {
    pub(super) fn new(base: BackupManifest, epoch: u32) -> Self {
        Self {
            manifest: base,
            epoch,
            ..Self::default()
        }
    }

    /// Adds the segments that an earlier process has uploaded, as far as the store still has them.
    pub(super) fn resume(&mut self, remote: &RemoteLog, catch_up: &CatchUp) {
        for (number, segment) in &catch_up.uploaded {
            // A segment that was discarded since is added too, so that skipping it deletes its objects.
            let mut objects = segment.objects(*number);
            let is_usable = catch_up.discarded.contains(number)
                || objects.all(|(name, _)| remote.objects.exists(&name).unwrap_or(false));
            if !is_usable {
                break;
            }
            self.manifest.segments.insert(*number, segment.clone());
        }
    }

    /// Returns true once this server has claimed an epoch.
    pub(super) fn has_epoch(&self) -> bool {
        self.epoch > 0
    }

    /// Returns the log position after the last uploaded part.
    pub(super) fn uploaded_end(&self) -> LogPosition {
        match self.manifest.segments.last_key_value() {
            Some((number, segment)) => LogPosition::new(*number, segment.len()),
            None => LogPosition(0),
        }
    }

    /// Returns the range of each segment that remains to be uploaded before `end`.
    pub(super) fn unsent_ranges(
        &self,
        segments: &Segments,
        end: LogPosition,
    ) -> Result<Vec<(u32, Range<u32>)>> {
        let mut ranges = segments.ranges(self.uploaded_end()..end)?;
        ranges.retain(|(number, _)| !self.skipped.contains(number));
        Ok(ranges)
    }

    /// Leaves the segments `numbers` out of the manifest. To make room, deletes the objects that
    /// were uploaded for them, unless a restore point lists those objects.
    pub(super) fn skip_segments(
        &mut self,
        remote: &RemoteLog,
        numbers: BTreeSet<u32>,
    ) -> Result<()> {
        let is_unchanged = numbers.is_subset(&self.skipped);
        self.skipped = numbers;
        if is_unchanged {
            return Ok(());
        }

        let stored = &remote.local().manifest.segments;
        let mut unlisted = Vec::from_iter(std::mem::take(self.uploaded_parts.get_mut()));
        for &number in &self.skipped {
            let Some(segment) = self.manifest.segments.remove(&number) else {
                continue;
            };
            let listed: Vec<_> = match stored.get(&number) {
                Some(stored) => stored.objects(number).collect(),
                None => Vec::new(),
            };
            for object in segment.objects(number) {
                if listed.contains(&object) {
                    self.obsolete.push(object);
                } else {
                    unlisted.push(object.0);
                }
            }
        }
        in_parallel(&unlisted, |name| remote.objects.delete(name)).map(drop)
    }

    /// Uploads the log up to `end`, which must be synced, and the metadata of all earlier segments.
    pub(super) fn upload_log(
        &mut self,
        segments: &Segments,
        remote: &RemoteLog,
        end: LogPosition,
        max_part_bytes: u32,
    ) -> Result<()> {
        for (number, range) in self.unsent_ranges(segments, end)? {
            if range.len() <= MAX_MERGED_BYTES as usize {
                self.upload_small_part(segments, remote, number, range)?;
                continue;
            }

            let epoch = self.epoch;
            let ranges: Vec<_> = split(range, max_part_bytes).collect();
            let parts = in_parallel(&ranges, |part| {
                let name = manifest::part_name(epoch, number, part);
                if !self.uploaded_parts.lock().contains(&name) {
                    let bytes = self.log_bytes(segments, number, part)?;
                    remote.objects.put(&name, &bytes)?;
                    self.uploaded_parts.lock().insert(name);
                }
                Ok(SegmentPart {
                    epoch,
                    end: part.end,
                })
            })?;
            self.uploaded_parts.get_mut().clear();
            self.manifest
                .segments
                .entry(number)
                .or_default()
                .parts
                .extend(parts);
        }

        let earlier = self.manifest.segments.range_mut(..end.segment());
        for (number, segment) in earlier.filter(|(_, segment)| !segment.is_finished) {
            if let Some(meta) = encode_segment_meta(segments, *number)? {
                remote
                    .objects
                    .put(&manifest::meta_name(self.epoch, *number), &meta)?;
                segment.meta = Some((self.epoch, meta.len() as u64));
            }
            segment.is_finished = true;
        }
        Ok(())
    }

    /// Reads a range of segment `number`. Bytes already uploaded as deltas are taken from the
    /// deltas, because the local data may have been corrupted since.
    fn log_bytes(&self, segments: &Segments, number: u32, range: &Range<u32>) -> Result<Vec<u8>> {
        let start = LogPosition::new(number, range.start);
        let end = LogPosition::new(number, range.end);
        let delta_bytes = &self.manifest.delta_bytes;
        // `delta_bytes` holds the bytes just before `manifest.end`.
        let deltas_end = self.manifest.end.position;
        if delta_bytes.is_empty() || start.0 + delta_bytes.len() as u64 != deltas_end.0 {
            return self.damage.read(segments, start..end);
        }

        let mut bytes = delta_bytes.clone();
        bytes.extend(
            self.damage
                .read(segments, deltas_end..end.max(deltas_end))?,
        );
        bytes.truncate(range.len());
        Ok(bytes)
    }

    /// Returns the names of the objects that have been uploaded, but that no manifest lists.
    pub(super) fn unlisted_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.uploaded_parts.lock().iter().cloned().collect();
        names.extend(self.obsolete.iter().map(|(name, _)| name.clone()));
        let index_files = self.uploaded_index_files.iter();
        names.extend(index_files.map(|file| file.object.clone()));
        names
    }

    /// Uploads `range` as one part, merging in any preceding parts that are no larger.
    fn upload_small_part(
        &mut self,
        segments: &Segments,
        remote: &RemoteLog,
        number: u32,
        range: Range<u32>,
    ) -> Result<()> {
        let mut bytes = self.log_bytes(segments, number, &range)?;
        let mut earlier = match self.manifest.segments.get(&number) {
            Some(segment) => segment.named_parts(number).collect(),
            None => Vec::new(),
        };

        let mut merged = Vec::new();
        while let Some((name, part)) = earlier.last()
            && part.len() <= bytes.len()
            && range.end - part.start <= MAX_MERGED_BYTES
            // Read from the backup, because the local data may have been corrupted since.
            && let Ok(earlier_bytes) = remote.objects.get(name)
        {
            bytes.splice(..0, earlier_bytes);
            merged.push((name.clone(), part.len() as u64));
            earlier.pop();
        }

        let merged_range = range.end - bytes.len() as u32..range.end;
        remote.objects.put(
            &manifest::part_name(self.epoch, number, &merged_range),
            &bytes,
        )?;

        let parts = &mut self.manifest.segments.entry(number).or_default().parts;
        parts.truncate(earlier.len());
        parts.push(SegmentPart {
            epoch: self.epoch,
            end: range.end,
        });
        self.obsolete.append(&mut merged);
        Ok(())
    }

    /// Uploads the new index files. The log must already be uploaded up to the snapshot's
    /// checkpoint. Compacted segments are removed from the manifest only now, because a restore
    /// from the previous index would replay them.
    pub(super) fn upload_index(
        &mut self,
        remote: &RemoteLog,
        snapshot: IndexSnapshot,
        time: Timestamp,
    ) -> Result<()> {
        let IndexSnapshot {
            superblock,
            complete_to,
            files,
            compacted,
        } = snapshot;
        let listed = self.manifest.index.iter().flat_map(|index| &index.files);
        let previous_files: Vec<BackedUpFile> =
            listed.chain(&self.uploaded_index_files).cloned().collect();

        let newly_uploaded = Mutex::new(Vec::new());
        let named_files: Vec<_> = files
            .into_iter()
            .map(|file| (file, self.next_file_name()))
            .collect();
        let outcome = in_parallel(&named_files, |(file, object)| {
            let unchanged = previous_files
                .iter()
                .find(|sent| sent.name == file.name && sent.checksum == file.checksum);
            if let Some(sent) = unchanged {
                return Ok(sent.clone());
            }
            let sent = upload_file(remote, &file.name, &file.read()?, object.clone())?;
            newly_uploaded.lock().push(sent.clone());
            Ok(sent)
        });

        // If an upload has failed, the next attempt reuses the files that did arrive.
        self.uploaded_index_files
            .extend(newly_uploaded.into_inner());
        let files = outcome?;
        self.uploaded_index_files.clear();

        let replaced = previous_files
            .into_iter()
            .filter(|file| !files.contains(file));
        self.obsolete
            .extend(replaced.map(|file| (file.object, file.bytes)));
        self.manifest.index = Some(BackedUpIndex {
            superblock,
            complete_to,
            time,
            files,
        });

        for number in compacted {
            if let Some(segment) = self.manifest.segments.remove(&number) {
                self.obsolete.extend(segment.objects(number));
            }
        }
        Ok(())
    }

    /// Returns the name and content of each file in `names` that is new or has changed since it was
    /// backed up.
    pub(super) fn changed_files(
        &self,
        remote: &RemoteLog,
        names: &[String],
    ) -> Result<Vec<(String, Vec<u8>)>> {
        let mut changed = Vec::new();
        for name in names {
            let Some(content) = remote.disk.read(name)? else {
                continue;
            };
            let checksum = content_checksum(&content);
            let is_backed_up = self
                .manifest
                .files
                .iter()
                .any(|file| file.name == *name && file.checksum == checksum);
            if !is_backed_up {
                changed.push((name.clone(), content));
            }
        }
        Ok(changed)
    }

    /// Uploads the files returned by [`ManifestDraft::changed_files`].
    pub(super) fn upload_files(
        &mut self,
        remote: &RemoteLog,
        files: &[(String, Vec<u8>)],
    ) -> Result<()> {
        for (name, content) in files {
            let sent = upload_file(remote, name, content, self.next_file_name())?;
            let replaced = self
                .manifest
                .files
                .extract_if(.., |file| file.name == *name);
            self.obsolete
                .extend(replaced.map(|file| (file.object, file.bytes)));
            self.manifest.files.push(sent);
        }
        Ok(())
    }

    /// Returns an object name that has never been used, so that it cannot be pending deletion.
    fn next_file_name(&mut self) -> String {
        self.file_count += 1;
        manifest::file_name(self.epoch, self.file_count)
    }
}

fn upload_file(
    remote: &RemoteLog,
    name: &str,
    content: &[u8],
    object: String,
) -> Result<BackedUpFile> {
    let encoded = manifest::compress(content);
    remote.objects.put(&object, &encoded)?;
    Ok(BackedUpFile {
        name: name.to_owned(),
        checksum: content_checksum(content),
        object,
        bytes: encoded.len() as u64,
    })
}

/// Returns the ranges of the large payloads in segment `number`, up to the first damaged header.
pub(super) fn large_payloads(segments: &Segments, number: u32) -> Result<Vec<Range<u32>>> {
    let mut records =
        RecordReader::open(segments, LogPosition::first_in(number)..LogPosition::MAX)?;
    let mut payloads = Vec::new();
    while let Ok(Some(header)) = records.header() {
        if let Header {
            kind: RecordKind::Chunk,
            stored_len: LARGE_PAYLOAD_BYTES..,
            position,
            ..
        } = header
        {
            payloads.push(position.offset() + HEADER_BYTES as u32..header.end().offset());
        }
        records.skip(&header);
    }
    Ok(payloads)
}

/// Encodes the metadata of segment `number`, which is everything except its large payloads. Returns
/// `None` if the metadata is damaged or would be more than half of the segment, in which case it is
/// read from the parts instead.
pub(super) fn encode_segment_meta(segments: &Segments, number: u32) -> Result<Option<Vec<u8>>> {
    let len = segments.file(number)?.len()?;
    let len =
        u32::try_from(len).map_err(|_| Error::corrupt(format!("segment {number} is too long")))?;
    let payloads = large_payloads(segments, number)?;
    let large_bytes: u32 = payloads
        .iter()
        .map(|payload| payload.end - payload.start)
        .sum();
    if large_bytes < len / 2 || !is_meta_intact(segments, number)? {
        return Ok(None);
    }

    let mut meta = SegmentMetadata::new();
    let mut start = 0;
    // Each round stores the gap before a payload. An empty payload at the end adds the last gap.
    for payload in payloads.into_iter().chain(std::iter::once(len..len)) {
        let gap_len = (payload.start - start) as usize;
        let bytes = segments.read_exact(LogPosition::new(number, start), gap_len)?;
        meta.push((start, bytes));
        start = payload.end;
    }
    Ok(Some(manifest::encode(&meta)))
}

/// Returns true if everything in segment `number` except its large payloads is intact on disk.
fn is_meta_intact(segments: &Segments, number: u32) -> Result<bool> {
    let mut records =
        RecordReader::open(segments, LogPosition::first_in(number)..LogPosition::MAX)?;
    Ok(records.is_intact(|header| {
        let is_large = header.kind == RecordKind::Chunk && header.stored_len >= LARGE_PAYLOAD_BYTES;
        !is_large && header.kind != RecordKind::Commit
    }))
}
