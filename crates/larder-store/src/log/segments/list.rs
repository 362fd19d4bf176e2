//! The list of the segments: a file that shows which ones are missing. The log alone does not, because a
//! segment that was compacted is gone, too.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 8 | `LRDSLIST` |
//! | 8 | 16 | id of the store |
//! | 24 | 4 for each segment | numbers of the segments in ascending order, little endian |
//! | at the end | 4 | CRC32C of all bytes before, little endian |
//!
//! A segment is added once it is durable, and removed before it is deleted. So whenever a crash happens, all
//! segments in the list exist. The newest ones may not be in it yet.

use crate::log::disk::Disk;
use crate::log::format::record::Format;
use larder_core::Result;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The name of the file.
const NAME: &str = "segment-list";
const MAGIC: [u8; 8] = *b"LRDSLIST";

/// The list of the segments of a store.
pub(super) struct SegmentList {
    disk: Arc<Disk>,
    format: Format,
    numbers: BTreeSet<u32>,
    /// False if the file may have other numbers. Without a file, the list is empty.
    is_saved: bool,
}

impl SegmentList {
    /// Reads the list. If `is_current` is false, deletes it instead, because listed segments may have been
    /// deleted since. A damaged or unreadable list counts as empty: it must not prevent a start.
    pub(super) fn open(disk: Arc<Disk>, format: Format, is_current: bool) -> Result<Self> {
        if !is_current {
            disk.remove(NAME)?;
            disk.sync_folder("")?;
        }
        let found = match disk.read(NAME) {
            Ok(None) => Some(BTreeSet::new()),
            found => found.ok().flatten().and_then(|bytes| decode(&bytes, format)),
        };
        let is_saved = found.is_some();
        Ok(Self { disk, format, numbers: found.unwrap_or_default(), is_saved })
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

    /// Removes segments. After that, they may be deleted. If the disk is full, deletes the file: no list is
    /// better than one with deleted segments.
    ///
    /// # Errors
    /// Returns errors of the disk, except `NoSpace`. The file may then still have these segments.
    pub(super) fn remove(&mut self, gone: &BTreeSet<u32>) -> Result<()> {
        let kept = &self.numbers - gone;
        match self.replace(kept) {
            Err(error) if error.kind().is_full() => {
                self.disk.remove(NAME)?;
                self.disk.sync_folder("")
            }
            replaced => replaced,
        }
    }

    /// Writes the file only if it has, or may have, other numbers.
    fn replace(&mut self, numbers: BTreeSet<u32>) -> Result<()> {
        if self.is_saved && self.numbers == numbers {
            return Ok(());
        }
        self.numbers = numbers;
        // A write that fails may have replaced the file or not.
        self.is_saved = false;
        self.disk.replace(NAME, &encode(&self.numbers, self.format))?;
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
    let numbers = content.strip_prefix(&MAGIC)?.strip_prefix(&format.store_id)?;
    let (numbers, rest) = numbers.as_chunks::<4>();
    rest.is_empty().then(|| numbers.iter().map(|number| u32::from_le_bytes(*number)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::io_trace::{IoOperation, IoTrace};
    use larder_testkit::fuzz;

    const FORMAT: Format = Format { store_id: [7; 16] };

    #[test]
    fn list_is_golden() {
        let numbers = BTreeSet::from([1, 0x0203]);
        let bytes = encode(&numbers, FORMAT);
        assert_eq!(bytes[..24], *b"LRDSLIST\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07");
        assert_eq!(bytes[24..32], [1, 0, 0, 0, 3, 2, 0, 0]);
        assert_eq!(bytes.len(), 36);
        assert_eq!(decode(&bytes, FORMAT), Some(numbers));
        assert_eq!(decode(&bytes, Format { store_id: [8; 16] }), None, "the list of another store");
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad, FORMAT), None, "bit {bit}");
        }
    }

    #[test]
    fn no_list_panics_even_with_a_right_sum() {
        fuzz(&[encode(&BTreeSet::from([1, 2, 70]), FORMAT)], |bytes| {
            let content = &bytes[..bytes.len().saturating_sub(4)];
            let crc = crc32c::crc32c(content);
            decode(&[content, &crc.to_le_bytes()].concat(), FORMAT)
        });
    }

    #[test]
    fn a_failing_disk_keeps_no_segment_in_the_list() {
        const ENOSPC: i32 = 28;
        const EIO: i32 = 5;
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let trace = Arc::new(IoTrace::default());
        let disk = Arc::new(Disk::new(folder.path().to_owned(), Some(trace.clone())));
        let open = || SegmentList::open(disk.clone(), FORMAT, true).expect("the folder exists");
        let mut list = open();
        list.add([1, 2, 3]).expect("the list is written");
        trace.fail(IoOperation::Create, 0, 1, ENOSPC);
        list.remove(&BTreeSet::from([2])).expect("the list is deleted");
        assert!(open().numbers.is_empty());
        list.add([]).expect("the list is written again");
        assert_eq!(open().numbers, BTreeSet::from([1, 3]));
        // The file is replaced, but its name is not durable.
        trace.fail(IoOperation::Sync, 1, 1, EIO);
        list.add([4]).expect_err("the folder is not synced");
        trace.heal();
        assert_eq!(open().numbers, BTreeSet::from([1, 3, 4]));
        list.remove(&BTreeSet::from([4])).expect("the list is written");
        assert_eq!(open().numbers, BTreeSet::from([1, 3]));
    }

    #[test]
    fn a_list_that_was_unreadable_names_no_deleted_segment() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let disk = Arc::new(Disk::new(folder.path().to_owned(), None));
        let open = || SegmentList::open(disk.clone(), FORMAT, true).expect("the folder exists");
        open().add([1, 2, 3]).expect("the list is written");
        let path = disk.path(NAME);
        let aside = disk.path("aside");
        std::fs::rename(&path, &aside).expect("the file is moved");
        std::fs::write(&path, "unreadable").expect("the file is written");
        let mut list = open();
        std::fs::rename(&aside, &path).expect("the file is moved back");
        list.remove(&BTreeSet::from([2])).expect("the list is written");
        assert!(!open().numbers.contains(&2));
    }
}
