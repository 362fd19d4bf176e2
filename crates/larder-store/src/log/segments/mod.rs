//! Creates, lists, reads and deletes the segment files of the log.

mod list;

#[cfg(fuzzing)]
pub(crate) use list::fuzz_check as fuzz_segment_list;

use super::backup_format::RemoteLog;
use super::disk::{BLOCK_BYTES, Disk, DiskFile};
use super::format::position::LogPosition;
use super::format::record::{Format, HEADER_BYTES, UNKNOWN_PREDECESSOR, payload_crc};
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
/// The maximum number of open segment files. At 256 MiB each, they cover 64 GiB.
const MAX_OPEN_FILES: usize = 256;
/// The number of bytes that are read at once when a segment is copied.
const COPY_BYTES: usize = 1 << 20;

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
    /// The backup, from which offloaded or damaged bytes are fetched.
    backup: Option<Arc<RemoteLog>>,
}

impl Segments {
    /// Discovers the segments on disk. `has_list` is true if the segment list is up to date. A
    /// missing segment that is in the backup is recreated as a hole.
    pub(crate) fn open(
        disk: Arc<Disk>,
        format: Format,
        has_list: bool,
        backup: Option<Arc<RemoteLog>>,
    ) -> Result<Self> {
        let numbers = Mutex::new(numbers(&disk)?);
        let list = Mutex::new(SegmentList::open(disk.clone(), format, has_list)?);
        let segments = Self {
            disk,
            format,
            list,
            numbers,
            open: Mutex::default(),
            lengths: Mutex::default(),
            backup,
        };
        let Some(backup) = &segments.backup else {
            return Ok(segments);
        };

        let mut missing = segments.missing();
        if !has_list {
            // Without a segment list, lost segments cannot be told apart from compacted ones.
            // Recreate every absent segment that is in the backup, as a restore would.
            for number in backup.local().manifest.segments.keys() {
                if !segments.contains(*number) {
                    missing.insert(*number);
                }
            }
        }

        for number in missing {
            if backup.finished_len(number).is_some() {
                if has_list {
                    segments.disk.record_error();
                }
                backup.allow_holes()?;
                segments.numbers.lock().insert(number);
                segments.replace_with_hole(number)?;
            }
        }
        Ok(segments)
    }

    /// Returns true if the segments are only read, through a [`Disk::overlay`].
    pub(crate) fn is_overlay(&self) -> bool {
        self.disk.is_overlay()
    }

    /// Returns the backup from which offloaded or damaged bytes are fetched, if there is one.
    pub(crate) fn backup(&self) -> Option<&RemoteLog> {
        self.backup.as_deref()
    }

    /// See [`Disk::record_error`].
    pub(crate) fn record_disk_error(&self) {
        self.disk.record_error();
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

    /// Returns the numbers of the missing segments, which are in the list but do not exist.
    pub(crate) fn missing(&self) -> BTreeSet<u32> {
        let list = self.list.lock();
        list.missing(&self.numbers.lock())
    }

    /// Describes the missing segments, if any.
    pub(crate) fn describe_missing(&self) -> Option<String> {
        let missing = self.missing();
        let first = name(*missing.first()?);
        let last = name(*missing.last()?);
        Some(match missing.len() {
            1 => format!("{first} is missing"),
            count => format!("{count} segments from {first} to {last} are missing"),
        })
    }

    /// Removes the missing segments from the list, accepting that they are permanently lost.
    pub(crate) fn forget_missing(&self) -> Result<()> {
        let mut list = self.list.lock();
        let missing = list.missing(&self.numbers.lock());
        list.remove(&missing)
    }

    /// Adds the segments up to number `last`, which must be durable, to the list. If that fails,
    /// the next call tries again.
    pub(crate) fn add_to_list(&self, last: u32) {
        let mut list = self.list.lock();
        // Read the numbers while holding the list lock, so that no segment can be deleted before it
        // is added to the list.
        let numbers = self.numbers();
        if let Err(error) = list.add(numbers.into_iter().filter(|number| *number <= last)) {
            tracing::warn!(%error, "updating the segment list failed");
        }
    }

    /// Returns the total length in bytes of a log that ends at `end`. After the first call this
    /// takes about 10 ns per segment.
    pub(crate) fn bytes(&self, end: LogPosition) -> Result<u64> {
        let numbers = self.numbers();
        let mut lengths = self.lengths.lock();
        // Drop the cached lengths of deleted segments, and of a segment that has become the current
        // one again because an append was undone.
        lengths
            .retain(|number, _| *number < end.segment() && numbers.binary_search(number).is_ok());
        let mut bytes = u64::from(end.offset());
        for number in numbers.into_iter().filter(|number| *number < end.segment()) {
            if let Some(len) = lengths.get(&number) {
                bytes += len;
                continue;
            }
            match self.file(number).and_then(|file| file.len()) {
                Ok(len) => {
                    lengths.insert(number, len);
                    bytes += len;
                }
                // The segment was compacted and deleted meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(bytes)
    }

    /// Returns the length in bytes of segment `number` in a log that ends at `end`.
    ///
    /// # Errors
    /// `NotFound` if the segment was compacted and deleted, and other errors of the disk.
    pub(crate) fn length(&self, number: u32, end: LogPosition) -> Result<u64> {
        // The file of the current segment may be longer than its records.
        if number == end.segment() {
            Ok(end.offset().into())
        } else {
            self.file(number)?.len()
        }
    }

    /// Returns the number and offset range of each segment that overlaps `span`, which must not
    /// extend past the end of the log.
    pub(crate) fn ranges(&self, span: Range<LogPosition>) -> Result<Vec<(u32, Range<u32>)>> {
        let Range { start, end } = span;
        let numbers: Vec<u32> = self
            .numbers
            .lock()
            .range(start.segment()..)
            .copied()
            .collect();
        let mut ranges = Vec::new();
        for number in numbers
            .into_iter()
            .take_while(|number| *number <= end.segment())
        {
            let from = if number == start.segment() {
                start.offset()
            } else {
                0
            };
            ranges.push((number, from..self.length(number, end)? as u32));
        }
        ranges.retain(|(_, range)| !range.is_empty());
        Ok(ranges)
    }

    /// Returns the number of log bytes in `span`, or 0 if a segment cannot be read. Whoever reads
    /// the bytes reports that error.
    pub(crate) fn bytes_in(&self, span: Range<LogPosition>) -> u64 {
        self.ranges(span)
            .unwrap_or_default()
            .iter()
            .map(|(_, range)| range.len() as u64)
            .sum()
    }

    /// Returns true if segment `number` exists.
    pub(crate) fn contains(&self, number: u32) -> bool {
        self.numbers.lock().contains(&number)
    }

    /// Returns true if all segments from `from` to `to` exist.
    pub(crate) fn contains_range(&self, from: u32, to: u32) -> bool {
        from <= to
            && self.numbers.lock().range(from..=to).count() as u64 == u64::from(to - from) + 1
    }

    /// Creates segment `number`. `predecessor_bytes` is the length of the previous segment, or 0 if
    /// it does not matter.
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

    /// Like [`Segments::file`], but also fetches the segment metadata if it has been offloaded.
    pub(crate) fn file_with_meta(&self, number: u32) -> Result<Arc<DiskFile>> {
        let file = self.file(number)?;
        if let Some(backup) = &self.backup {
            backup.fetch_meta(number, &file)?;
        }
        Ok(file)
    }

    /// Returns the length of the previous segment when segment `number` was created, or 0 if that
    /// is unknown. Returns `None` if the header of `number` is damaged.
    pub(crate) fn predecessor_bytes(&self, number: u32) -> Result<Option<u32>> {
        let bytes = self.file(number)?.read_at(0, HEADER_BYTES)?;
        let found = bytes
            .as_array()
            .and_then(|bytes| Format::decode_segment(bytes, number));
        Ok(found
            .filter(|(format, _)| *format == self.format)
            .map(|(_, bytes)| bytes))
    }

    /// Deletes segment `number`. Readers that have it open can continue.
    ///
    /// # Errors
    /// Disk errors, after which the segment may still exist.
    pub(crate) fn remove(&self, number: u32) -> Result<()> {
        // Hold the list lock until the segment is gone, so that no checkpoint adds it to the list
        // again.
        let mut list = self.list.lock();
        list.remove(&BTreeSet::from([number]))?;
        self.disk.remove(&name(number))?;
        // Update `numbers` before `open`, so that a concurrent `keep_open` cannot cache the deleted
        // file again.
        self.numbers.lock().remove(&number);
        self.open.lock().remove(&number);
        Ok(())
    }

    /// Records that a sync failed: the page cache may hold data that is not on the disk, although
    /// the kernel reports it as clean. The record need not be synced, because it matters only as
    /// long as the page cache survives.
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

    /// Drops segment `from` and all later segments from the page cache, so that they are read from
    /// the disk.
    pub(crate) fn evict_cached(&self, from: u32) -> Result<()> {
        for number in self.numbers().into_iter().filter(|number| *number >= from) {
            let file = self.file(number)?;
            // The kernel drops clean pages only.
            file.sync()?;
            file.drop_cached();
        }
        Ok(())
    }

    /// Makes the segments' directory entries durable.
    pub(crate) fn sync_dir(&self) -> Result<()> {
        self.disk.sync_folder(FOLDER)
    }

    /// Reads `len` bytes at `start` from the disk.
    ///
    /// # Errors
    /// `NotFound` if the segment does not exist, `Corrupt` if it is too short, and other errors of
    /// the disk.
    pub(crate) fn read_exact(&self, start: LogPosition, len: usize) -> Result<Vec<u8>> {
        let bytes = self
            .file(start.segment())?
            .read_at(start.offset().into(), len)?;
        if bytes.len() == len {
            return Ok(bytes);
        }
        Err(Error::corrupt(format!(
            "the log is truncated after {start}"
        )))
    }

    /// Reads the `len` payload bytes of the record at `position` and passes them to `verify`.
    ///
    /// # Errors
    /// Any error from [`Segments::read_exact`] or `verify`; object store errors if there is a
    /// backup.
    pub(crate) fn payload<T>(
        &self,
        position: LogPosition,
        len: u32,
        verify: impl Fn(Vec<u8>) -> Result<T>,
    ) -> Result<T> {
        self.read_verified(LogPosition(position.0 + HEADER_BYTES as u64), len, verify)
    }

    /// Returns the payload of a record, and compares it with the checksum in its header. If another
    /// part of the header is damaged, the payload may still be intact.
    ///
    /// # Errors
    /// Same as [`Segments::payload`]; `Corrupt` if the payload or its checksum is damaged.
    pub(crate) fn checked_payload(&self, position: LogPosition, len: u32) -> Result<Vec<u8>> {
        self.read_verified(position, HEADER_BYTES as u32 + len, |mut header| {
            let payload = header.split_off(HEADER_BYTES);
            if header.as_array().map(payload_crc) != Some(crc32c::crc32c(&payload)) {
                return Err(Error::corrupt(format!("record {position} is damaged")));
            }
            Ok(payload)
        })
    }

    /// Reads and verifies `len` bytes at `start`. If that fails, fetches them from the backup and
    /// writes them back.
    fn read_verified<T>(
        &self,
        start: LogPosition,
        len: u32,
        verify: impl Fn(Vec<u8>) -> Result<T>,
    ) -> Result<T> {
        self.touch(start.segment());
        let read_from_disk = || self.read_exact(start, len as usize).and_then(&verify);
        let error = match read_from_disk() {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };

        // If the segment was compacted away, skip the backup. The caller will find the record at
        // its new location.
        let backup = match &self.backup {
            Some(backup) if self.contains(start.segment()) => backup,
            _ => return Err(error),
        };

        let is_offloaded = self.is_meta_missing(start.segment()) || self.has_hole(start, len);
        // If there is no hole, another reader may have filled it since the first attempt. Read
        // again before treating the record as damaged.
        if !is_offloaded && let Ok(found) = read_from_disk() {
            return Ok(found);
        }

        let write_back = |at: LogPosition, bytes: &[u8]| {
            backup.write_back(&*self.file(at.segment())?, at, bytes)
        };
        if is_offloaded {
            let has_region = backup.fetch_region(start, len, write_back)?;
            if has_region && let Ok(found) = read_from_disk() {
                backup.count_fetched(start, is_offloaded);
                return Ok(found);
            }
        }

        let bytes = match backup.read(start, len) {
            // The backup has lost these bytes. Try the segment's metadata object, which has a
            // second copy of everything except large payloads.
            Err(lost)
                if lost.kind() == ErrorKind::Corrupt && self.is_meta_missing(start.segment()) =>
            {
                backup.salvage_meta(start.segment(), &*self.file(start.segment())?)?;
                return read_from_disk().map_err(|_| lost);
            }
            read => read?.ok_or(error)?,
        };
        let found = verify(bytes.clone())?;
        backup.count_fetched(start, is_offloaded);

        let should_keep = !is_offloaded || backup.has_space(len.into());
        if should_keep && let Err(error) = write_back(start, &bytes) {
            tracing::debug!(%error, "fetched record not written back");
        }
        Ok(found)
    }

    /// Returns true if the `len` payload bytes of the record at `position` have been offloaded.
    pub(crate) fn is_offloaded(&self, position: LogPosition, len: u32) -> bool {
        self.has_hole(LogPosition(position.0 + HEADER_BYTES as u64), len)
    }

    fn has_hole(&self, start: LogPosition, len: u32) -> bool {
        let may_be_offloaded = self
            .backup()
            .is_some_and(|backup| backup.may_be_offloaded(start.segment()));
        if !may_be_offloaded {
            return false;
        }
        let Ok(file) = self.file(start.segment()) else {
            return false;
        };

        // Probe several offsets, because an offloaded record may be partly on disk. Its first and
        // last blocks are shared with its neighbors, and fetching a neighbor may have filled more.
        let last = len.saturating_sub(1);
        let probes = [
            len / 2,
            0,
            last.min(BLOCK_BYTES),
            last.saturating_sub(BLOCK_BYTES),
            last,
        ];
        probes
            .into_iter()
            .any(|probe| file.is_hole(u64::from(start.offset()) + u64::from(probe)))
    }

    /// Returns true if segment `number` is fully offloaded, including its metadata.
    pub(crate) fn is_meta_missing(&self, number: u32) -> bool {
        self.backup.as_ref().is_some_and(|backup| {
            self.file(number)
                .is_ok_and(|file| backup.is_meta_missing(number, &file))
        })
    }

    /// Returns the length that segment `number` had when the next one was created, if that is known.
    pub(crate) fn expected_len(&self, number: u32) -> Option<u32> {
        let backed_up_len = self.backup().and_then(|backup| backup.finished_len(number));
        let written_len = match self.predecessor_bytes(number + 1) {
            Ok(Some(len)) if len != UNKNOWN_PREDECESSOR => Some(len),
            _ => None,
        };
        // The segment may have been cut short before it was backed up.
        backed_up_len.max(written_len)
    }

    /// Returns the first segment that must not be deleted because it may not be backed up yet, or
    /// `None` if there is no backup.
    pub(crate) fn removable_before(&self) -> Option<u32> {
        let backup = self.backup.as_ref()?;
        match backup.removable_before.load(Ordering::Acquire) {
            // The store has been detached from its backup.
            u32::MAX => None,
            before => Some(before),
        }
    }

    /// Replaces finished segment `number` with a hole of its length. Readers that have it open can
    /// continue.
    pub(crate) fn replace_with_hole(&self, number: u32) -> Result<()> {
        // Hold the list lock throughout, so that this cannot recreate a segment that is deleted
        // concurrently.
        let _list = self.list.lock();
        let len = self
            .backup
            .as_ref()
            .and_then(|backup| backup.finished_len(number));
        let Some(len) = len else {
            return Ok(());
        };
        if !self.contains(number) {
            return Ok(());
        }

        self.replace_file(number, |file| file.truncate(len.into()))
    }

    /// Writes finished segment `number` to the disk again if its file was deleted or replaced while
    /// this process had it open. Its content would otherwise be lost at the next start.
    pub(crate) fn restore_if_deleted(&self, number: u32) -> Result<()> {
        let _list = self.list.lock();
        let Some(old) = self.open.lock().get(&number).cloned() else {
            return Ok(());
        };
        if old.check_in_place().is_ok() {
            return Ok(());
        }

        tracing::warn!(segment = number, "segment deleted while in use");
        self.disk.record_error();
        self.replace_file(number, |file| {
            for offset in (0..old.len()?).step_by(COPY_BYTES) {
                let bytes = old.read_at(offset, COPY_BYTES)?;
                file.write_at(&mut [std::io::IoSlice::new(&bytes)], offset)?;
            }
            Ok(())
        })
    }

    /// Atomically replaces the file of segment `number` with one that `fill` writes. The caller must
    /// hold the list lock.
    fn replace_file(&self, number: u32, fill: impl FnOnce(&DiskFile) -> Result<()>) -> Result<()> {
        let temp_name = format!("{FOLDER}/hole");
        let file = self.disk.create(&temp_name)?;
        fill(&file)?;
        file.sync()?;
        self.disk.rename(&temp_name, &name(number))?;

        let file = Arc::new(self.disk.open(&name(number))?);
        // `keep_open` enforces the limit on open files, but leaves an existing entry in place, so
        // overwrite that entry too.
        self.keep_open(number, &file);
        self.open.lock().insert(number, file);
        self.sync_dir()
    }

    /// Returns the disk usage of segment `number` in bytes, or 0 if it does not exist.
    pub(crate) fn occupied_bytes(&self, number: u32) -> u64 {
        // Source: st_blocks in stat(2).
        std::fs::metadata(self.disk.path(&name(number))).map_or(0, |file| file.blocks() * 512)
    }

    fn touch(&self, number: u32) {
        if let Some(backup) = &self.backup {
            backup.touch(number);
        }
    }

    /// Returns the record at `position`, a header and `len` bytes of payload, if all of it is in
    /// the page cache.
    pub(crate) fn cached_record(&self, position: LogPosition, len: u32) -> Option<Vec<u8>> {
        self.touch(position.segment());
        let file = self.file(position.segment()).ok()?;
        file.read_cached(position.offset().into(), HEADER_BYTES + len as usize)
    }

    /// Asks the kernel to read ahead a range within one segment.
    pub(crate) fn read_ahead(&self, range: &Range<LogPosition>) {
        if let Ok(file) = self.file(range.start.segment()) {
            file.read_ahead(range.start.offset().into(), range.end.0 - range.start.0);
        }
    }

    fn keep_open(&self, number: u32, file: &Arc<DiskFile>) {
        let mut open = self.open.lock();
        // If the segment was deleted meanwhile, an open file would occupy its space until the store
        // is closed.
        if !self.numbers.lock().contains(&number) {
            return;
        }
        if open.len() >= MAX_OPEN_FILES {
            // Any victim will do: reopening a file takes microseconds.
            let victim = open.keys().copied().find(|n| *n != number);
            if let Some(victim) = victim {
                open.remove(&victim);
            }
        }
        // Keep an existing entry, so that a reader that opened the file before it was replaced
        // cannot reinstate the old file.
        open.entry(number).or_insert_with(|| file.clone());
    }
}

/// Returns the format of the store to which the newest segment with an intact header belongs.
pub(crate) fn detect_format(disk: &Disk) -> Result<Option<Format>> {
    for number in numbers(disk)?.into_iter().rev() {
        let bytes = match disk
            .open(&name(number))
            .and_then(|file| file.read_at(0, HEADER_BYTES))
        {
            Err(_) if disk.is_overlay() => continue,
            read => read?,
        };
        if let Some((format, _)) = bytes
            .as_array()
            .and_then(|bytes| Format::decode_segment(bytes, number))
        {
            return Ok(Some(format));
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
    for root in disk.base().into_iter().chain([disk.root()]) {
        for entry in std::fs::read_dir(root.join(FOLDER)).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            if let Some(name) = name.to_str()
                && name.len() == 8
                && let Ok(number) = name.parse::<u32>()
            {
                numbers.insert(number);
            }
        }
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
        disk.create_folder(FOLDER).expect("the folder is created");
        let segments = Segments::open(Arc::new(disk), Format { store_id: [1; 16] }, false, None);
        let segments = segments.expect("no segments");
        let opened = segments.create(1, 0).expect("segment was created");
        segments.remove(1).expect("the name is removed");
        segments.keep_open(1, &opened);
        assert!(segments.open.lock().is_empty());
    }
}
