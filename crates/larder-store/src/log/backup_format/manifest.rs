//! The backup manifest, which lists what a backup contains, and the names of the backup's objects.
//!
//! The order of fields and variants is part of the format, which `docs/format/backup.md` specifies.

use super::encrypted::damaged_error;
use crate::log::format::position::LogPosition;
use larder_core::{Error, HOUR_NS, Result, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// The format of the objects. Earlier versions have the same layout, but hold older records.
const VERSION: u8 = 5;
/// The Zstandard compression level. See [`crate::log::codec`].
const ZSTD_LEVEL: i32 = 1;

/// One object in the sequence of backup manifests and deltas.
#[derive(Serialize, Deserialize)]
pub(crate) enum BackupEntry {
    /// A full backup manifest.
    Manifest(Box<BackupManifest>),
    /// A delta that appends a few bytes to the last segment. It takes one request, and its size is
    /// independent of the size of the drive.
    Delta {
        time: Timestamp,
        end: EndMark,
        bytes: Vec<u8>,
    },
}

/// A backup manifest, which lists everything the backup contains at one point in time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BackupManifest {
    /// The entries that make up this manifest.
    pub entries: EntryRange,
    /// The time of the last entry.
    pub time: Timestamp,
    pub store_id: [u8; 16],
    /// The end of the log. Everything before it is in `segments` or `delta_bytes`.
    pub end: EndMark,
    pub segments: BTreeMap<u32, BackedUpSegment>,
    /// The bytes of the last segment that follow its uploaded parts.
    pub delta_bytes: Vec<u8>,
    /// `None` until the first full backup has completed.
    pub index: Option<BackedUpIndex>,
    /// Other files of the data directory.
    pub files: Vec<BackedUpFile>,
    /// Pending deletions, oldest first. These objects are needed only by earlier manifests.
    pub pending_deletions: Vec<PendingDeletion>,
    /// The time at which the last pruning of pending deletions began.
    pub last_pruned: Timestamp,
}

/// The range of entries formed by a [`BackupEntry::Manifest`] and the deltas after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryRange {
    /// The epoch, or 0 if there is no manifest yet.
    pub epoch: u32,
    pub first: u32,
    pub last: u32,
    /// The time of the first entry.
    pub first_time: Timestamp,
}

/// A position between two records, with a hash of the bytes just before it. It is used to verify
/// that a local log is the one that was backed up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndMark {
    pub position: LogPosition,
    pub hash: [u8; 32],
}

/// The objects of a segment.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BackedUpSegment {
    /// The segment's parts, contiguous and in order.
    pub parts: Vec<SegmentPart>,
    /// The epoch and length of the segment metadata object. If `None`, the metadata is read from
    /// the parts.
    pub meta: Option<(u32, u64)>,
    /// True once a later segment is in the backup too, after which this segment may be offloaded.
    pub is_finished: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SegmentPart {
    pub epoch: u32,
    /// The offset in the segment after its last byte.
    pub end: u32,
}

/// Segment metadata, as a list of segment offsets and the bytes at each offset.
pub(crate) type SegmentMetadata = Vec<(u32, Vec<u8>)>;

/// The index as it was at a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackedUpIndex {
    pub superblock: Vec<u8>,
    pub complete_to: LogPosition,
    pub time: Timestamp,
    pub files: Vec<BackedUpFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BackedUpFile {
    /// The file's name in the index directory or the data directory.
    pub name: String,
    /// See [`crate::log::index::content_checksum`].
    pub checksum: u128,
    pub object: String,
    /// The length of the object.
    pub bytes: u64,
}

/// A pending deletion: objects that the current manifest no longer references, and that can be
/// deleted after the retention period.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PendingDeletion {
    pub time: Timestamp,
    pub bytes: u64,
    pub objects: PendingObjects,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PendingObjects {
    EntryRange(EntryRange),
    Object(String),
}

impl BackupManifest {
    /// Returns an id for this manifest that is unaffected by deltas.
    pub(crate) fn id(&self) -> (u32, u32) {
        (self.entries.epoch, self.entries.first)
    }

    /// Returns the name of the last entry, or `None` if there is no manifest yet.
    pub(crate) fn last_entry_name(&self) -> Option<String> {
        let EntryRange { epoch, last, .. } = self.entries;
        (epoch > 0).then(|| entry_name(epoch, last))
    }

    /// Returns the number of the first segment that is not finished. Earlier segments may have been
    /// offloaded, and so may have holes on disk.
    pub(crate) fn first_unfinished_segment(&self) -> u32 {
        // Only the last segment can be unfinished.
        match self.segments.last_key_value() {
            Some((number, segment)) if segment.is_finished => number + 1,
            Some((number, _)) => *number,
            None => 0,
        }
    }

    /// Returns the name and length of each object that this manifest references, excluding its own
    /// entries.
    pub(crate) fn objects(&self) -> impl Iterator<Item = (String, u64)> {
        let log = self
            .segments
            .iter()
            .flat_map(|(number, segment)| segment.objects(*number));
        log.chain(
            self.all_files()
                .map(|file| (file.object.clone(), file.bytes)),
        )
    }

    /// Returns the names of all entries and objects that this manifest or an earlier restore point
    /// needs. An entry comes before the objects that it references.
    pub(crate) fn all_names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for deletion in &self.pending_deletions {
            names.extend(deletion.names());
        }
        if self.entries.epoch > 0 {
            names.extend(self.entries.names());
        }
        names.extend(self.objects().map(|(name, _)| name));
        names
    }

    /// Returns the total length of [`BackupManifest::objects`].
    pub(crate) fn bytes(&self) -> u64 {
        let metas = self
            .segments
            .values()
            .filter_map(|segment| segment.meta)
            .map(|(_, bytes)| bytes);
        let log = self
            .segments
            .values()
            .map(|segment| u64::from(segment.len()));
        log.chain(metas)
            .chain(self.all_files().map(|file| file.bytes))
            .sum()
    }

    /// Returns the total size of the pending deletions.
    pub(crate) fn pending_deletion_bytes(&self) -> u64 {
        self.pending_deletions
            .iter()
            .map(|deletion| deletion.bytes)
            .sum()
    }

    /// Returns the entries of the earlier manifests that are still retained, oldest first.
    pub(crate) fn retained_manifests(&self) -> impl Iterator<Item = EntryRange> {
        self.pending_deletions
            .iter()
            .filter_map(|deletion| match deletion.objects {
                PendingObjects::EntryRange(entries) => Some(entries),
                PendingObjects::Object(_) => None,
            })
    }

    /// Turns this manifest into the next [`BackupEntry::Manifest`] of the epoch `epoch`. Its
    /// previous entries are queued for deletion, followed by the objects in `obsolete` (names and
    /// lengths). This order ensures that a manifest is deleted before the objects it references.
    /// Their retention period starts at `retained_from`.
    pub(crate) fn advance(
        &mut self,
        epoch: u32,
        time: Timestamp,
        retained_from: Timestamp,
        obsolete: Vec<(String, u64)>,
    ) {
        let previous = self.entries;
        if previous.epoch > 0 {
            self.pending_deletions.push(PendingDeletion {
                time: retained_from,
                // This is close to the size of the previous manifest and its deltas.
                bytes: encode(self).len() as u64,
                objects: PendingObjects::EntryRange(previous),
            });
        }
        let obsolete = obsolete.into_iter().map(|(name, bytes)| PendingDeletion {
            time: retained_from,
            bytes,
            objects: PendingObjects::Object(name),
        });
        self.pending_deletions.extend(obsolete);

        let first = if previous.epoch == epoch {
            previous.last + 1
        } else {
            0
        };
        self.entries = EntryRange {
            epoch,
            first,
            last: first,
            first_time: time,
        };
        self.time = time;
    }

    /// Applies the next [`BackupEntry::Delta`].
    pub(crate) fn apply_delta(&mut self, time: Timestamp, end: EndMark, bytes: &[u8]) {
        self.entries.last += 1;
        self.time = time;
        self.end = end;
        self.delta_bytes.extend_from_slice(bytes);
    }

    /// Returns the files of the index, and the other files.
    pub(crate) fn all_files(&self) -> impl Iterator<Item = &BackedUpFile> {
        self.index
            .iter()
            .flat_map(|index| &index.files)
            .chain(&self.files)
    }
}

impl EntryRange {
    /// Returns true if the last of these entries comes after the last of `other`.
    pub(crate) fn ends_after(&self, other: &Self) -> bool {
        (self.epoch, self.last) > (other.epoch, other.last)
    }

    /// Returns the names of the entries, oldest first.
    pub(crate) fn names(&self) -> Vec<String> {
        (self.first..=self.last)
            .map(|number| entry_name(self.epoch, number))
            .collect()
    }
}

impl BackedUpSegment {
    /// Returns the total length of the segment's parts in bytes.
    pub(crate) fn len(&self) -> u32 {
        self.parts.last().map_or(0, |part| part.end)
    }

    /// Returns the name and byte range of each part of segment `number`.
    pub(crate) fn named_parts(&self, number: u32) -> impl Iterator<Item = (String, Range<u32>)> {
        let mut start = 0;
        self.parts.iter().map(move |part| {
            let range = start..part.end;
            start = part.end;
            (part_name(part.epoch, number, &range), range)
        })
    }

    /// Returns the name and the length of each object of segment `number`.
    pub(crate) fn objects(&self, number: u32) -> impl Iterator<Item = (String, u64)> {
        let meta = self
            .meta
            .map(|(epoch, bytes)| (meta_name(epoch, number), bytes));
        self.named_parts(number)
            .map(|(name, range)| (name, range.len() as u64))
            .chain(meta)
    }
}

impl PendingDeletion {
    /// Returns true for entries that were superseded within the clock hour in which they began.
    /// Without them, the drive can still be restored to every full hour.
    pub(crate) fn is_interim(&self) -> bool {
        matches!(self.objects, PendingObjects::EntryRange(entries)
            if entries.first_time.0 / HOUR_NS == self.time.0 / HOUR_NS)
    }

    /// Returns the names of its objects.
    pub(crate) fn names(&self) -> Vec<String> {
        match &self.objects {
            PendingObjects::EntryRange(entries) => entries.names(),
            PendingObjects::Object(name) => vec![name.clone()],
        }
    }
}

pub(crate) fn entry_name(epoch: u32, number: u32) -> String {
    format!("state/{epoch:08x}/{number:08x}")
}

pub(crate) fn part_name(epoch: u32, segment: u32, range: &Range<u32>) -> String {
    format!(
        "log/{epoch:08x}/{segment:08x}/{:08x}-{:08x}",
        range.start, range.end
    )
}

pub(crate) fn meta_name(epoch: u32, segment: u32) -> String {
    format!("head/{epoch:08x}/{segment:08x}")
}

pub(crate) fn file_name(epoch: u32, number: u32) -> String {
    format!("file/{epoch:08x}/{number:08x}")
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    compress(&postcard::to_vec(value).expect("these values always serialize"))
}

/// Decodes the already authenticated content of the object `name`.
///
/// # Errors
/// `Unsupported` if a newer version of Larder wrote it; `Corrupt` if it is malformed.
pub(crate) fn decode<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T> {
    postcard::from_bytes(&decompress(name, bytes)?).map_err(|e| damaged_error(name).with_source(e))
}

/// Like [`encode`], but for raw file content.
pub(crate) fn compress(plain: &[u8]) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    zstd::stream::copy_encode(plain, &mut bytes, ZSTD_LEVEL).expect("writing to a Vec cannot fail");
    bytes
}

/// Like [`decode`], but for raw file content.
pub(crate) fn decompress(name: &str, bytes: &[u8]) -> Result<Vec<u8>> {
    match bytes.split_first() {
        Some((1..=VERSION, compressed)) => {
            zstd::decode_all(compressed).map_err(|e| damaged_error(name).with_source(e))
        }
        _ => Err(Error::unsupported(
            "the backup was written by a newer version of Larder: install that version",
        )),
    }
}

/// Checks that an accepted entry round-trips. The input is the entry after decryption and
/// decompression.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(plain: &[u8]) {
    let Ok(entry) = postcard::from_bytes::<BackupEntry>(plain) else {
        return;
    };
    let stored = encode(&entry);
    let again: BackupEntry = decode("entry", &stored).expect("its own output is valid");
    assert_eq!(postcard::to_vec(&again), postcard::to_vec(&entry));

    if let BackupEntry::Manifest(manifest) = entry {
        // The parts cover each segment without gaps.
        for (number, segment) in &manifest.segments {
            let mut end = 0;
            for (_, range) in segment.named_parts(*number) {
                assert_eq!(range.start, end);
                end = range.end;
            }
            assert_eq!(end, segment.len());
        }
        assert!(manifest.objects().count() <= plain.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn fuzzed_entries_never_panic_and_round_trip() {
        for plain in seeds("store/manifest") {
            assert!(decode::<BackupEntry>("seed", &compress(&plain)).is_ok());
        }
        fuzz(&seeds("store/manifest"), fuzz_check);
    }
}
