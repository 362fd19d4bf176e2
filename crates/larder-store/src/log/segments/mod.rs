//! The segment files of the log: their numbers, creation, deletion and reading.

mod list;

use super::copied::CopiedLog;
use super::disk::{Disk, DiskFile};
use super::format::position::LogPosition;
use super::format::record::{Format, HEADER_BYTES, payload_crc};
use larder_core::{Error, ErrorKind, Result};
use list::SegmentList;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The folder of the segments.
pub(crate) const FOLDER: &str = "segments";
/// A file that records a failed sync.
pub(crate) const SYNC_FAILED: &str = "sync-failed";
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
    /// Has the bytes that are evicted or damaged here.
    copy: Option<Arc<CopiedLog>>,
}

impl Segments {
    /// Finds the segments on the disk. `has_list` is true if their list is up to date. A missing one that
    /// `copy` has comes back as a hole.
    pub(crate) fn open(
        disk: Arc<Disk>,
        format: Format,
        has_list: bool,
        copy: Option<Arc<CopiedLog>>,
    ) -> Result<Self> {
        let numbers = Mutex::new(numbers(&disk)?);
        let list = Mutex::new(SegmentList::open(disk.clone(), format, has_list)?);
        let segments =
            Self { disk, format, list, numbers, open: Mutex::default(), lengths: Mutex::default(), copy };
        let mut missing = segments.missing();
        if let Some(copy) = segments.copy.as_ref().filter(|_| !has_list) {
            // Some may have been compacted. They come back, too, as they do in a restore.
            let local = copy.local();
            missing
                .extend(local.state.segments.keys().filter(|number| !segments.reaches(**number, **number)));
        }
        for number in missing {
            if let Some(copy) = segments.copy.as_ref().filter(|copy| copy.finished_len(number).is_some()) {
                copy.allow_holes()?;
                segments.numbers.lock().insert(number);
                segments.replace_with_hole(number)?;
            }
        }
        Ok(segments)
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

    /// Returns the number of each segment that has bytes of `span`, with their offsets. The log must not end
    /// before `span` does.
    pub(crate) fn ranges(&self, span: Range<LogPosition>) -> Result<Vec<(u32, Range<u32>)>> {
        let Range { start, end } = span;
        let numbers: Vec<u32> = self.numbers.lock().range(start.segment()..).copied().collect();
        let mut ranges = Vec::new();
        for number in numbers.into_iter().take_while(|number| *number <= end.segment()) {
            let from = if number == start.segment() { start.offset() } else { 0 };
            ranges.push((number, from..self.length(number, end)? as u32));
        }
        ranges.retain(|(_, range)| !range.is_empty());
        Ok(ranges)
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
        self.touch(number);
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

    /// Does the same as [`Segments::file`], and fetches the head of the segment if that is evicted.
    pub(crate) fn file_with_head(&self, number: u32) -> Result<Arc<DiskFile>> {
        let file = self.file(number)?;
        self.copy.iter().try_for_each(|copy| copy.fetch_head(number, &file))?;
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

    /// Reads `len` bytes at `start` from the disk.
    ///
    /// # Errors
    /// `NotFound` if the segment does not exist, `Corrupt` if it is too short, and other errors of the disk.
    pub(crate) fn exact(&self, start: LogPosition, len: usize) -> Result<Vec<u8>> {
        let bytes = self.file(start.segment())?.read_at(start.offset().into(), len)?;
        if bytes.len() == len {
            return Ok(bytes);
        }
        Err(Error::corrupt(format!("the log is truncated after {start}")))
    }

    /// Returns what `verify` makes of the `len` bytes of payload after the header at `position`.
    ///
    /// # Errors
    /// Returns errors of [`Segments::exact`] and of `verify`; with a copy, errors of the object store.
    pub(crate) fn payload<T>(
        &self,
        position: LogPosition,
        len: u32,
        verify: impl Fn(Vec<u8>) -> Result<T>,
    ) -> Result<T> {
        self.verified(LogPosition(position.0 + HEADER_BYTES as u64), len, verify)
    }

    /// Returns the payload of a record, and compares it with the checksum in its header. If another part of
    /// the header is damaged, the payload may still be intact.
    ///
    /// # Errors
    /// Same as [`Segments::payload`]; `Corrupt` if the payload or its checksum is damaged.
    pub(crate) fn checked_payload(&self, position: LogPosition, len: u32) -> Result<Vec<u8>> {
        self.verified(position, HEADER_BYTES as u32 + len, |mut header| {
            let payload = header.split_off(HEADER_BYTES);
            if header.as_array().map(payload_crc) != Some(crc32c::crc32c(&payload)) {
                return Err(Error::corrupt(format!("record {position} is damaged")));
            }
            Ok(payload)
        })
    }

    /// Reads and verifies `len` bytes at `start`. If that fails, takes them from the copy, and writes them
    /// back.
    fn verified<T>(&self, start: LogPosition, len: u32, verify: impl Fn(Vec<u8>) -> Result<T>) -> Result<T> {
        self.touch(start.segment());
        let error = match self.exact(start, len as usize).and_then(&verify) {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        // After a compaction, the caller finds the record in its new place.
        let copy = self.copy.as_ref().filter(|_| self.reaches(start.segment(), start.segment()));
        let Some(copy) = copy else { return Err(error) };
        let is_evicted =
            self.lacks_head(start.segment()) || self.is_hole(LogPosition(start.0 + u64::from(len / 2)));
        // Another reader may have filled the hole meanwhile. That is not damage.
        if !is_evicted && let Ok(found) = self.exact(start, len as usize).and_then(&verify) {
            return Ok(found);
        }
        let Some(bytes) = copy.read(start, len)? else { return Err(error) };
        let found = verify(bytes.clone())?;
        copy.count_fetched(start, is_evicted);
        if (!is_evicted || copy.has_room(len.into()))
            && let Err(error) =
                self.file(start.segment()).and_then(|file| copy.write_back(&file, start, &bytes))
        {
            tracing::debug!(%error, "fetched record not written back");
        }
        Ok(found)
    }

    /// Returns true if only the copy has the `len` bytes of payload after the header at `position`.
    pub(crate) fn is_evicted(&self, position: LogPosition, len: u32) -> bool {
        self.is_hole(LogPosition(position.0 + HEADER_BYTES as u64 + u64::from(len / 2)))
    }

    fn is_hole(&self, at: LogPosition) -> bool {
        let is_finished = self.copy.as_ref().is_some_and(|copy| copy.finished_len(at.segment()).is_some());
        is_finished && self.file(at.segment()).is_ok_and(|file| file.is_hole(at.offset().into()))
    }

    /// Returns true if segment `number` is evicted as a whole.
    pub(crate) fn lacks_head(&self, number: u32) -> bool {
        self.copy
            .as_ref()
            .is_some_and(|copy| self.file(number).is_ok_and(|file| copy.lacks_head(number, &file)))
    }

    /// Writes the headers and the short records of segment `number` again, from the copy. Returns false if
    /// there is no copy of it.
    pub(crate) fn repair(&self, number: u32) -> Result<bool> {
        let Some(copy) = &self.copy else { return Ok(false) };
        let file = self.file(number)?;
        // A file that was cut gets a hole in place of its end.
        if let Some(len) = copy.finished_len(number) {
            copy.allow_holes()?;
            file.truncate(len.into())?;
        }
        copy.write_head(number, &file)
    }

    /// Returns `None` without a copy. Else returns the number of the first segment that must not be deleted,
    /// because the copy may lack it.
    pub(crate) fn removable_before(&self) -> Option<u32> {
        let before = self.copy.as_ref().map(|copy| copy.removable_before.load(Ordering::Acquire));
        before.filter(|before| *before < u32::MAX)
    }

    /// Replaces finished segment `number` with a hole of its length. Readers that have it open can continue.
    pub(crate) fn replace_with_hole(&self, number: u32) -> Result<()> {
        // Held to the end, so that a deleted segment does not come back.
        let _list = self.list.lock();
        let len = self.copy.as_ref().and_then(|copy| copy.finished_len(number));
        let Some(len) = len.filter(|_| self.reaches(number, number)) else { return Ok(()) };
        let fresh = format!("{FOLDER}/hole");
        let file = self.disk.create(&fresh)?;
        file.truncate(len.into())?;
        file.sync()?;
        self.disk.rename(&fresh, &name(number))?;
        let file = Arc::new(self.disk.open(&name(number))?);
        self.keep_open(number, &file);
        self.open.lock().insert(number, file);
        self.sync_names()
    }

    /// Returns the bytes of the disk that segment `number` occupies; 0 if it does not exist.
    pub(crate) fn occupied_bytes(&self, number: u32) -> u64 {
        // Source: st_blocks in stat(2).
        std::fs::metadata(self.disk.path(&name(number))).map_or(0, |file| file.blocks() * 512)
    }

    fn touch(&self, number: u32) {
        self.copy.iter().for_each(|copy| copy.touch(number));
    }

    /// Returns the record at `position`, a header and `len` bytes of payload, if all of it is in the page
    /// cache.
    pub(crate) fn cached_record(&self, position: LogPosition, len: u32) -> Option<Vec<u8>> {
        self.touch(position.segment());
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
        // A reader that opened a file before it was replaced must not bring it back.
        open.entry(number).or_insert_with(|| file.clone());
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

pub(crate) fn name(number: u32) -> String {
    format!("{FOLDER}/{number:08}")
}

pub(crate) fn numbers(disk: &Disk) -> Result<BTreeSet<u32>> {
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
        let segments = Segments::open(Arc::new(disk), Format { store_id: [1; 16] }, false, None);
        let segments = segments.expect("no segments");
        let opened = segments.create(1, 0).expect("segment was created");
        segments.remove(1).expect("the name is removed");
        segments.keep_open(1, &opened);
        assert!(segments.open.lock().is_empty());
    }
}
