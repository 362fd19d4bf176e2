//! The segment files of the log: their numbers, creation, deletion and reading.

mod list;

use super::disk::{Disk, DiskFile};
use super::format::position::LogPosition;
use super::format::record::{Format, HEADER_BYTES, payload_crc};
use larder_core::{Error, ErrorKind, Result};
use list::SegmentList;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;

/// The folder of the segments.
pub(crate) const FOLDER: &str = "segments";
/// A file that records a failed sync.
const SYNC_FAILED: &str = "sync-failed";
/// The maximum number of open segments: 256 of 256 MiB hold 64 GiB.
const OPEN_MAX: usize = 256;

/// The segments of a store.
///
/// Lock order: `list`, then one of the others.
pub(crate) struct Segments {
    disk: Arc<Disk>,
    format: Format,
    list: Mutex<SegmentList>,
    numbers: Mutex<BTreeSet<u32>>,
    open: Mutex<HashMap<u32, Arc<DiskFile>>>,
    /// Lengths of the segments before the current one, in bytes.
    lengths: Mutex<HashMap<u32, u64>>,
}

impl Segments {
    /// Finds the segments on the disk. `has_list` is true if their list is up to date.
    pub(crate) fn open(disk: Arc<Disk>, format: Format, has_list: bool) -> Result<Self> {
        let numbers = Mutex::new(numbers(&disk)?);
        let list = Mutex::new(SegmentList::open(disk.clone(), format, has_list)?);
        Ok(Self { disk, format, list, numbers, open: Mutex::default(), lengths: Mutex::default() })
    }

    /// Returns the format of the headers.
    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// Returns the numbers of all segments in ascending order.
    pub(crate) fn numbers(&self) -> Vec<u32> {
        self.numbers.lock().iter().copied().collect()
    }

    /// Returns the position of the first record of the log.
    pub(crate) fn first_record(&self) -> LogPosition {
        LogPosition::first_in(self.numbers.lock().first().copied().unwrap_or(1))
    }

    /// Returns the numbers of the missing segments: those that are in the list, but do not exist.
    pub(crate) fn missing(&self) -> BTreeSet<u32> {
        let list = self.list.lock();
        list.missing(&self.numbers.lock())
    }

    /// Says which segments are missing, or returns `None`.
    pub(crate) fn describe_missing(&self) -> Option<String> {
        let missing = self.missing();
        let first = name(*missing.first()?);
        let last = name(*missing.last()?);
        Some(match missing.len() {
            1 => format!("{first} is missing"),
            count => format!("{count} segments from {first} to {last} are missing"),
        })
    }

    /// Removes the missing segments from the list, because they are lost for good.
    pub(crate) fn give_up_missing(&self) -> Result<()> {
        let mut list = self.list.lock();
        let missing = list.missing(&self.numbers.lock());
        list.remove(&missing)
    }

    /// Adds the segments up to number `last`, which must be durable, to the list. If that fails, the next
    /// call tries again.
    pub(crate) fn add_to_list(&self, last: u32) {
        let mut list = self.list.lock();
        // Read under this lock, so that none of them is deleted before it is in the list.
        let numbers = self.numbers();
        if let Err(error) = list.add(numbers.into_iter().filter(|number| *number <= last)) {
            tracing::warn!(%error, "list of segments not updated");
        }
    }

    /// Returns the total length in bytes of a log that ends at `end`. After the first call this takes
    /// about 10 ns per segment.
    pub(crate) fn bytes(&self, end: LogPosition) -> Result<u64> {
        let numbers = self.numbers();
        let mut lengths = self.lengths.lock();
        // After an append was undone, an older segment is the current one again.
        lengths.retain(|number, _| *number < end.segment() && numbers.binary_search(number).is_ok());
        let mut bytes = u64::from(end.offset());
        for number in numbers.into_iter().filter(|number| *number < end.segment()) {
            bytes += match lengths.get(&number) {
                Some(len) => *len,
                None => match self.file(number).and_then(|file| file.len()) {
                    Ok(len) => *lengths.entry(number).or_insert(len),
                    // The segment was compacted and deleted meanwhile.
                    Err(error) if error.kind() == ErrorKind::NotFound => 0,
                    Err(error) => return Err(error),
                },
            };
        }
        Ok(bytes)
    }

    /// Returns the length in bytes of segment `number` in a log that ends at `end`.
    ///
    /// # Errors
    /// `NotFound` if the segment was compacted and deleted, and other errors of the disk.
    pub(crate) fn length(&self, number: u32, end: LogPosition) -> Result<u64> {
        // The file of the current segment may be longer than its records.
        if number == end.segment() { Ok(end.offset().into()) } else { self.file(number)?.len() }
    }

    /// Returns true if all segments from `from` to `to` exist.
    pub(crate) fn reaches(&self, from: u32, to: u32) -> bool {
        from <= to && self.numbers.lock().range(from..=to).count() as u64 == u64::from(to - from) + 1
    }

    /// Creates segment `number`. `predecessor_bytes` is the length of the previous segment, or 0 if it does
    /// not matter.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk. After an error the segment does not exist.
    pub(crate) fn create(&self, number: u32, predecessor_bytes: u32) -> Result<Arc<DiskFile>> {
        let file = Arc::new(self.disk.create(&name(number))?);
        let header = self.format.encode_segment(number, predecessor_bytes);
        if let Err(error) = file.write_at(&mut [std::io::IoSlice::new(&header)], 0) {
            self.disk.remove(&name(number))?;
            return Err(error);
        }
        self.numbers.lock().insert(number);
        self.keep_open(number, &file);
        Ok(file)
    }

    /// Returns the file of segment `number`.
    ///
    /// # Errors
    /// `NotFound` if the segment was compacted and deleted, and other errors of open(2).
    pub(crate) fn file(&self, number: u32) -> Result<Arc<DiskFile>> {
        if let Some(file) = self.open.lock().get(&number) {
            return Ok(file.clone());
        }
        let file = Arc::new(self.disk.open(&name(number))?);
        self.keep_open(number, &file);
        Ok(file)
    }

    /// Returns the length of the previous segment when segment `number` was created, or 0 if that is unknown.
    /// Returns `None` if the header of `number` is damaged.
    pub(crate) fn predecessor_bytes(&self, number: u32) -> Result<Option<u32>> {
        let bytes = self.file(number)?.read_at(0, HEADER_BYTES)?;
        let found = bytes.as_array().and_then(|bytes| Format::decode_segment(bytes, number));
        Ok(found.filter(|(format, _)| *format == self.format).map(|(_, bytes)| bytes))
    }

    /// Deletes segment `number`. Readers that have it open can continue.
    ///
    /// # Errors
    /// Returns errors of the disk. The segment may then still exist.
    pub(crate) fn remove(&self, number: u32) -> Result<()> {
        // Held to the end, so that no checkpoint adds the segment again.
        let mut list = self.list.lock();
        list.remove(&BTreeSet::from([number]))?;
        self.disk.remove(&name(number))?;
        // The number is removed first, so that a concurrent reader does not find it and keep the file open.
        self.numbers.lock().remove(&number);
        self.open.lock().remove(&number);
        Ok(())
    }

    /// Records that a sync failed: the page cache may hold data that is not on the disk, although the kernel
    /// reports it as clean. The record need not be synced, because it matters only as long as the page cache
    /// survives.
    pub(crate) fn record_failed_sync(&self) {
        if let Err(error) = self.disk.create(SYNC_FAILED) {
            tracing::error!(%error, "cannot record the failed sync for the next start");
        }
    }

    /// Returns true if a sync failed since the store was last opened.
    pub(crate) fn sync_failed(&self) -> bool {
        self.disk.path(SYNC_FAILED).exists()
    }

    /// Deletes the record of a failed sync.
    pub(crate) fn clear_failed_sync(&self) -> Result<()> {
        self.disk.remove(SYNC_FAILED)
    }

    /// Drops the segments from `from` on from the page cache, so that they are read from the disk.
    pub(crate) fn evict_cached(&self, from: u32) -> Result<()> {
        for number in self.numbers().into_iter().filter(|number| *number >= from) {
            let file = self.file(number)?;
            // The kernel drops clean pages only.
            file.sync()?;
            file.drop_cached();
        }
        Ok(())
    }

    /// Makes the names of the segments durable.
    pub(crate) fn sync_names(&self) -> Result<()> {
        self.disk.sync_folder(FOLDER)
    }

    /// Reads the `len` bytes of payload after the header at `position`.
    ///
    /// # Errors
    /// `NotFound` if the segment does not exist, `Corrupt` if it is too short, and other errors of the disk.
    pub(crate) fn payload(&self, position: LogPosition, len: u32) -> Result<Vec<u8>> {
        let at = u64::from(position.offset()) + HEADER_BYTES as u64;
        let bytes = self.file(position.segment())?.read_at(at, len as usize)?;
        if bytes.len() == len as usize {
            return Ok(bytes);
        }
        Err(Error::corrupt(format!("record {position} is truncated")))
    }

    /// Does the same as [`Segments::payload`], and compares the payload with the checksum in its header. If
    /// another part of the header is damaged, the payload may still be intact. A chunk does not need that,
    /// because its body is compared with its id.
    ///
    /// # Errors
    /// Same as [`Segments::payload`]; `Corrupt` if the payload or its checksum is damaged.
    pub(crate) fn checked_payload(&self, position: LogPosition, len: u32) -> Result<Vec<u8>> {
        let len = HEADER_BYTES + len as usize;
        let mut header = self.file(position.segment())?.read_at(position.offset().into(), len)?;
        if header.len() < len {
            return Err(Error::corrupt(format!("record {position} is truncated")));
        }
        let payload = header.split_off(HEADER_BYTES);
        if header.as_array().map(payload_crc) != Some(crc32c::crc32c(&payload)) {
            return Err(Error::corrupt(format!("record {position} is damaged")));
        }
        Ok(payload)
    }

    /// Returns the record at `position`, a header and `len` bytes of payload, if all of it is in the page
    /// cache.
    pub(crate) fn cached_record(&self, position: LogPosition, len: u32) -> Option<Vec<u8>> {
        let file = self.file(position.segment()).ok()?;
        file.read_cached(position.offset().into(), HEADER_BYTES + len as usize)
    }

    /// Asks the kernel to read ahead a range within one segment.
    pub(crate) fn prefetch(&self, part: &Range<LogPosition>) {
        if let Ok(file) = self.file(part.start.segment()) {
            file.prefetch(part.start.offset().into(), part.end.0 - part.start.0);
        }
    }

    fn keep_open(&self, number: u32, file: &Arc<DiskFile>) {
        let mut open = self.open.lock();
        // If the segment was deleted meanwhile, an open file would occupy its space until the store is
        // closed.
        if !self.numbers.lock().contains(&number) {
            return;
        }
        if open.len() >= OPEN_MAX {
            // Any victim will do: reopening a file takes microseconds.
            let victim = open.keys().copied().find(|n| *n != number);
            victim.and_then(|victim| open.remove(&victim));
        }
        open.insert(number, file.clone());
    }
}

/// Returns the format of the store to which the newest segment with an intact header belongs.
pub(crate) fn format_on(disk: &Disk) -> Result<Option<Format>> {
    for number in numbers(disk)?.into_iter().rev() {
        let bytes = disk.open(&name(number))?.read_at(0, HEADER_BYTES)?;
        if let Some(format) = bytes.as_array().and_then(|bytes| Format::decode_segment(bytes, number)) {
            return Ok(Some(format.0));
        }
    }
    Ok(None)
}

fn name(number: u32) -> String {
    format!("{FOLDER}/{number:08}")
}

fn numbers(disk: &Disk) -> Result<BTreeSet<u32>> {
    let failed = |e| Error::io(format!("list {FOLDER}"), e);
    let mut numbers = BTreeSet::new();
    for entry in std::fs::read_dir(disk.path(FOLDER)).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        numbers.extend(name.to_str().filter(|n| n.len() == 8).and_then(|n| n.parse::<u32>().ok()));
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_readers_do_not_keep_a_removed_segment_open() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let disk = Disk::new(folder.path().to_owned(), None);
        disk.make_folder(FOLDER).expect("the folder is created");
        let segments = Segments::open(Arc::new(disk), Format { store_id: [1; 16] }, false);
        let segments = segments.expect("no segments");
        let opened = segments.create(1, 0).expect("segment was created");
        segments.remove(1).expect("the name is removed");
        segments.keep_open(1, &opened);
        assert!(segments.open.lock().is_empty());
    }
}
