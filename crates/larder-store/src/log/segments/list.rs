//! The segment list, a file used to detect missing segments. The log alone cannot distinguish a
//! lost segment from one that was compacted away.
//!
//! `docs/format/drive.md` specifies the layout.
//!
//! A segment is added after it is durable and removed before it is deleted, so every listed segment
//! exists after a crash. A segment without acknowledged writes may not be listed yet.

use crate::log::disk::Disk;
use crate::log::format::record::Format;
use larder_core::Result;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The name of the file.
const FILE_NAME: &str = "segment-list";
const MAGIC: [u8; 8] = *b"LRDSLIST";

/// The list of the segments of a store.
pub(super) struct SegmentList {
    disk: Arc<Disk>,
    format: Format,
    numbers: BTreeSet<u32>,
    /// False if the file may differ from `numbers`. A missing file counts as an empty list.
    is_saved: bool,
}

impl SegmentList {
    /// Reads the list. If `is_current` is false, deletes it instead, because listed segments may
    /// have been deleted since. A damaged or unreadable list counts as empty: it must not prevent a
    /// start.
    pub(super) fn open(disk: Arc<Disk>, format: Format, is_current: bool) -> Result<Self> {
        if !is_current {
            disk.remove(FILE_NAME)?;
            disk.sync_root()?;
        }
        let found = match disk.read(FILE_NAME) {
            Ok(None) => Some(BTreeSet::new()),
            Ok(Some(bytes)) => decode(&bytes, format),
            Err(_) => None,
        };
        let is_saved = found.is_some();
        Ok(Self {
            disk,
            format,
            numbers: found.unwrap_or_default(),
            is_saved,
        })
    }

    /// Returns the listed segments that are not in `existing`.
    pub(super) fn missing(&self, existing: &BTreeSet<u32>) -> BTreeSet<u32> {
        &self.numbers - existing
    }

    /// Adds segments. They must be durable.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk. The file may then lack them.
    pub(super) fn add(&mut self, numbers: impl IntoIterator<Item = u32>) -> Result<()> {
        let all = self.numbers.iter().copied().chain(numbers).collect();
        self.replace(all)
    }

    /// Removes segments from the list, after which they may be deleted. If the disk is full,
    /// deletes the file instead, because having no list is better than listing deleted segments.
    ///
    /// # Errors
    /// Disk errors other than `NoSpace`. The file may then still list these segments.
    pub(super) fn remove(&mut self, removed: &BTreeSet<u32>) -> Result<()> {
        let kept = &self.numbers - removed;
        match self.replace(kept) {
            Err(error) if error.kind().is_full() => {
                self.disk.remove(FILE_NAME)?;
                self.disk.sync_root()
            }
            replaced => replaced,
        }
    }

    /// Writes the file, unless it is known to contain `numbers` already.
    fn replace(&mut self, numbers: BTreeSet<u32>) -> Result<()> {
        if self.is_saved && self.numbers == numbers {
            return Ok(());
        }
        self.numbers = numbers;
        // A failed write may or may not have replaced the file.
        self.is_saved = false;
        self.disk
            .replace(FILE_NAME, &encode(&self.numbers, self.format))?;
        self.is_saved = true;
        Ok(())
    }
}

fn encode(numbers: &BTreeSet<u32>, format: Format) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &format.store_id].concat();
    bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns the numbers in a list, or `None` if it is damaged or belongs to another store.
fn decode(bytes: &[u8], format: Format) -> Option<BTreeSet<u32>> {
    let (content, crc) = bytes.split_last_chunk::<4>()?;
    if crc32c::crc32c(content) != u32::from_le_bytes(*crc) {
        return None;
    }
    let numbers = content
        .strip_prefix(&MAGIC)?
        .strip_prefix(&format.store_id)?;
    let (numbers, rest) = numbers.as_chunks::<4>();
    if !rest.is_empty() {
        return None;
    }
    Some(numbers.iter().copied().map(u32::from_le_bytes).collect())
}

/// Appends the right checksum to a list, and checks that it round-trips if accepted.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let format = Format { store_id: [7; 16] };
    let bytes = [input, &crc32c::crc32c(input).to_le_bytes()].concat();
    if let Some(numbers) = decode(&bytes, format) {
        assert_eq!(decode(&encode(&numbers, format), format), Some(numbers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::io_trace::{IoOperation, IoTrace};
    use larder_testkit::{fuzz, seeds};

    const FORMAT: Format = Format { store_id: [7; 16] };

    #[test]
    fn list_encoding_is_stable() {
        let numbers = BTreeSet::from([1, 0x0203]);
        let bytes = encode(&numbers, FORMAT);
        assert_eq!(
            bytes[..24],
            *b"LRDSLIST\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07"
        );
        assert_eq!(bytes[24..32], [1, 0, 0, 0, 3, 2, 0, 0]);
        assert_eq!(bytes.len(), 36);
        assert_eq!(decode(&bytes, FORMAT), Some(numbers));
        assert_eq!(
            decode(&bytes, Format { store_id: [8; 16] }),
            None,
            "the list of another store"
        );
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad, FORMAT), None, "bit {bit}");
        }
    }

    #[test]
    fn fuzzed_lists_with_valid_checksums_never_panic() {
        fuzz(&seeds("store/segment_list"), fuzz_check);
    }

    #[test]
    fn removed_segments_are_unlisted_despite_disk_errors() {
        const ENOSPC: i32 = 28;
        const EIO: i32 = 5;
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let trace = Arc::new(IoTrace::default());
        let disk = Arc::new(Disk::new(folder.path().to_owned(), Some(trace.clone())));
        let open = || SegmentList::open(disk.clone(), FORMAT, true).expect("the folder exists");
        let mut list = open();
        list.add([1, 2, 3]).expect("the list is written");
        trace.fail(IoOperation::Create, 0, 1, ENOSPC);
        list.remove(&BTreeSet::from([2]))
            .expect("the list is deleted");
        assert!(open().numbers.is_empty());
        list.add([]).expect("the list is written again");
        assert_eq!(open().numbers, BTreeSet::from([1, 3]));
        // Fail the directory sync, so that the file is replaced but the rename is not durable.
        trace.fail(IoOperation::Sync, 1, 1, EIO);
        list.add([4]).expect_err("the folder is not synced");
        trace.clear_faults();
        assert_eq!(open().numbers, BTreeSet::from([1, 3, 4]));
        list.remove(&BTreeSet::from([4]))
            .expect("the list is written");
        assert_eq!(open().numbers, BTreeSet::from([1, 3]));
    }

    #[test]
    fn removal_rewrites_a_list_that_was_unreadable() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let disk = Arc::new(Disk::new(folder.path().to_owned(), None));
        let open = || SegmentList::open(disk.clone(), FORMAT, true).expect("the folder exists");
        open().add([1, 2, 3]).expect("the list is written");
        let path = disk.path(FILE_NAME);
        let aside = disk.path("aside");
        std::fs::rename(&path, &aside).expect("the file is moved");
        std::fs::write(&path, "unreadable").expect("the file is written");
        let mut list = open();
        std::fs::rename(&aside, &path).expect("the file is moved back");
        list.remove(&BTreeSet::from([2]))
            .expect("the list is written");
        assert!(!open().numbers.contains(&2));
    }
}
