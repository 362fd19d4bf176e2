//! The objects that make up a backup of the log: their formats, their ownership, and how log bytes
//! are read back from them. [`super::backup`] decides what is uploaded, offloaded and deleted.
//!
//! The byte at a given log position never changes, so writing bytes from the backup into a segment
//! is always safe, regardless of timing or what is already there.

mod backends;
mod encrypted;
pub(crate) mod local;
pub(crate) mod losses;
pub(crate) mod manifest;
pub(crate) mod primaries;
mod upload_signal;

pub use backends::{
    ObjectStore, PendingRow, StoreSpace, TailRow, TailStore, UnusableStore, UploadLimit,
    UploadPacer,
};
pub use encrypted::TrafficStats;
pub(crate) use encrypted::{CheckDepth, EncryptedObjects, Loss};

use super::disk::{Disk, DiskFile};
use super::format::position::LogPosition;
use super::format::record::{Format, HEADER_BYTES, UNKNOWN_PREDECESSOR};
use larder_core::{Error, ErrorKind, Result, Stop, stop};
use local::LocalState;
use manifest::{BackupManifest, SegmentMetadata};
use parking_lot::{Mutex, RwLock};
use primaries::NO_LOOKAHEAD;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io::IoSlice;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use upload_signal::UploadSignal;

/// The maximum number of concurrent requests per task. Each may hold two copies of a segment part
/// in memory.
const MAX_CONCURRENT_REQUESTS: usize = 4;
/// How often a task checks for cancellation and propagates it to its requests.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Fetched bytes are written back to disk only if this much space (or an eighth of a small disk)
/// remains free. This is at least as much as [`super::reserve`] keeps free.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// Reads of up to this many bytes cost a round trip rather than bandwidth, and may fetch their
/// whole region.
const SMALL_READ_BYTES: u32 = 128 << 10;
/// The size and alignment of a region of a segment.
const REGION_BYTES: u32 = 2 << 20;
/// The number of regions that [`RemoteLog::missed_regions`] remembers.
const MAX_MISSED_REGIONS: usize = 64;

/// Returns how many bytes a read of an offloaded chunk of `len_bytes` can fetch from the backup, on
/// average.
pub fn fetch_cost_bytes(len_bytes: u64) -> u64 {
    // Every second small read can fetch a whole region.
    if len_bytes <= SMALL_READ_BYTES.into() {
        u64::from(REGION_BYTES) / 2
    } else {
        len_bytes
    }
}

/// The outcome of fetching a region, shared by all readers that wait for it.
type RegionFetch = Arc<OnceLock<Result<bool>>>;

/// A data directory's view of its backup.
pub(crate) struct RemoteLog {
    pub objects: EncryptedObjects,
    pub disk: Disk,
    pub uploads: UploadSignal,
    local: RwLock<Arc<LocalState>>,
    /// The deltas after the local manifest, once the object store has been asked for them.
    deltas: RwLock<Option<Deltas>>,
    /// Held while the local state is changed.
    save_lock: Mutex<()>,
    /// Held while segment metadata is fetched, so that concurrent readers fetch it only once.
    meta_fetch_lock: Mutex<()>,
    /// The starts of the regions in which a small read has recently found a hole, oldest first.
    missed_regions: Mutex<VecDeque<(LogPosition, RegionFetch)>>,
    /// Segments before this one may be deleted. Stays 0 until the backup manifest has been
    /// confirmed with the object store.
    pub removable_before: AtomicU32,
    /// True if the object store had no room for the unsent log when it was last reached.
    pub lacks_room: AtomicBool,
    /// While uploads fail, compaction stops waiting for them if less than this share of the disk is
    /// free. It is 0 while uploads succeed.
    pub discard_below_percent: AtomicU64,
    /// The last segment in which the backup's log may end, counting an entry whose upload had an
    /// unknown outcome. The segment shows that the local log continues the backup, so only later
    /// ones may be discarded. Locked while the log is uploaded, and while segments are discarded.
    pub last_sent_segment: Mutex<u32>,
    /// Unsent segments whose live records have been appended again, so that the backup can skip
    /// them. They stay on the disk until it has, so a crash only makes them ordinary segments again.
    pub evacuated: Mutex<BTreeSet<u32>>,
    pub usage: Mutex<SegmentUsage>,
    /// The number of records fetched because they were offloaded.
    pub fetched_records: AtomicU64,
    /// The number of records fetched because they were damaged.
    pub repaired_records: AtomicU64,
}

/// The newest bytes of the log that the backup has, which follow the segment parts.
#[derive(Clone)]
pub(crate) struct Deltas {
    /// The position of the first byte, which is that of a record.
    pub start: LogPosition,
    pub bytes: Arc<[u8]>,
}

impl Deltas {
    pub(crate) fn of(manifest: &BackupManifest) -> Self {
        Self {
            start: LogPosition(manifest.end.position.0 - manifest.delta_bytes.len() as u64),
            bytes: manifest.delta_bytes.as_slice().into(),
        }
    }

    pub(crate) fn end(&self) -> LogPosition {
        LogPosition(self.start.0 + self.bytes.len() as u64)
    }

    /// Returns the `len` bytes at `start`, if the deltas have all of them.
    pub(crate) fn get(&self, start: LogPosition, len: u32) -> Option<&[u8]> {
        let offset = usize::try_from(start.0.checked_sub(self.start.0)?).ok()?;
        self.bytes.get(offset..offset.checked_add(len as usize)?)
    }
}

/// Per-segment bookkeeping for offloading. It is not persisted, because the holes on disk show what
/// is offloaded.
#[derive(Default)]
pub(crate) struct SegmentUsage {
    clock: u64,
    /// The logical time of each segment's last use.
    pub last_used: HashMap<u32, u64>,
    /// The remaining disk usage, in bytes, of each segment whose large payloads are offloaded.
    pub offloaded: HashMap<u32, u64>,
}

impl RemoteLog {
    pub(crate) fn new(objects: EncryptedObjects, disk: Disk, local: LocalState) -> Self {
        Self {
            objects,
            disk,
            uploads: UploadSignal::default(),
            local: RwLock::new(Arc::new(local)),
            deltas: RwLock::default(),
            save_lock: Mutex::default(),
            meta_fetch_lock: Mutex::default(),
            missed_regions: Mutex::default(),
            removable_before: AtomicU32::new(0),
            lacks_room: AtomicBool::new(false),
            discard_below_percent: AtomicU64::new(0),
            last_sent_segment: Mutex::new(u32::MAX),
            evacuated: Mutex::default(),
            usage: Mutex::default(),
            fetched_records: AtomicU64::new(0),
            repaired_records: AtomicU64::new(0),
        }
    }

    pub(crate) fn local(&self) -> Arc<LocalState> {
        self.local.read().clone()
    }

    /// Updates the local state. The change becomes visible once it is durable.
    pub(crate) fn update(&self, change: impl FnOnce(&mut LocalState)) -> Result<()> {
        let _saving = self.save_lock.lock();
        let mut next = LocalState::clone(&self.local());
        change(&mut next);
        next.save(&self.disk)?;
        *self.local.write() = Arc::new(next);
        Ok(())
    }

    /// Returns the deltas after the local manifest, or `None` if they are not known yet.
    pub(crate) fn deltas(&self) -> Option<Deltas> {
        self.deltas.read().clone()
    }

    /// Makes `deltas` available for repairs. They must belong to the local log.
    pub(crate) fn set_deltas(&self, deltas: Deltas) {
        *self.deltas.write() = Some(deltas);
    }

    /// Reads the deltas after the local manifest from the object store. Returns `None` if the
    /// backup has moved on to another manifest.
    pub(crate) fn download_deltas(&self) -> Result<Option<Deltas>> {
        let own = self.local().manifest.clone();
        let id = own.id();
        let epoch = own.entries.epoch;
        let newest = primaries::find_newest(&self.objects, epoch, Some(own), NO_LOOKAHEAD)?;
        match newest.manifest {
            Some(manifest) if manifest.id() == id => Ok(Some(Deltas::of(&manifest))),
            _ => Ok(None),
        }
    }

    /// Returns true while the holes are those that a restore has left. See [`local::FETCH_MARKER`].
    pub(crate) fn is_freshly_restored(&self) -> bool {
        self.disk.path(local::FETCH_MARKER).exists()
    }

    /// Records that some bytes may exist only in the backup. Must be called before the first hole
    /// is made.
    pub(crate) fn allow_holes(&self) -> Result<()> {
        // Fetching everything back would now undo the offloading.
        self.disk.remove(local::FETCH_MARKER)?;
        if self.local().has_holes {
            Ok(())
        } else {
            self.update(|local| local.has_holes = true)
        }
    }

    /// Returns the length of segment `number` if it is finished.
    pub(crate) fn finished_len(&self, number: u32) -> Option<u32> {
        self.local()
            .manifest
            .segments
            .get(&number)
            .filter(|segment| segment.is_finished)
            .map(|found| found.len())
    }

    /// Marks segment `number` as recently used.
    pub(crate) fn touch(&self, number: u32) {
        let mut usage = self.usage.lock();
        usage.clock += 1;
        let now = usage.clock;
        usage.last_used.insert(number, now);
    }

    /// Reads `len` log bytes at `start` from the backup. Returns `None` if neither the segment
    /// parts nor the known deltas cover the whole range.
    ///
    /// # Errors
    /// `Corrupt` if an object is missing or damaged; any error from [`ObjectStore`].
    pub(crate) fn read(&self, start: LogPosition, len: u32) -> Result<Option<Vec<u8>>> {
        if let Some(deltas) = self.deltas()
            && let Some(bytes) = deltas.get(start, len)
        {
            return Ok(Some(bytes.to_vec()));
        }

        let local = self.local();
        let wanted = start.offset()..start.offset().saturating_add(len);
        let segment = match local.manifest.segments.get(&start.segment()) {
            Some(segment) if wanted.end <= segment.len() => segment,
            _ => return Ok(None),
        };

        let mut bytes = Vec::new();
        for (name, part) in segment.named_parts(start.segment()) {
            let overlap = wanted.start.max(part.start)..wanted.end.min(part.end);
            if overlap.is_empty() {
                continue;
            }

            let range_in_part =
                (overlap.start - part.start) as usize..(overlap.end - part.start) as usize;
            let fetched = self
                .objects
                .get_range(&name, part.len(), range_in_part)
                .map_err(to_client_error)?;
            if bytes.is_empty() {
                bytes = fetched;
            } else {
                bytes.extend_from_slice(&fetched);
            }
        }
        Ok(Some(bytes))
    }

    /// Handles a read of `len` offloaded bytes at `start`. The second small read in a region
    /// fetches all of it and passes it to `write_back`, because files that were written together
    /// tend to be read together. Returns false if the caller has to fetch its bytes itself.
    ///
    /// # Errors
    /// `Unavailable` if the object store cannot be reached. Other errors may not concern these
    /// bytes, and are ignored.
    pub(crate) fn fetch_region(
        &self,
        start: LogPosition,
        len: u32,
        write_back: impl FnOnce(LogPosition, &[u8]) -> Result<()>,
    ) -> Result<bool> {
        let Some(segment_len) = self.finished_len(start.segment()) else {
            return Ok(false);
        };
        if len > SMALL_READ_BYTES
            || start.offset() >= segment_len
            || !self.has_space(REGION_BYTES.into())
        {
            return Ok(false);
        }

        let aligned = start.offset() / REGION_BYTES * REGION_BYTES;
        // Leave out the segment header, because its presence signals that all metadata is on disk.
        let region = LogPosition::new(start.segment(), aligned.max(HEADER_BYTES as u32));
        // Cover every small read that starts in the region.
        let end = segment_len.min(aligned.saturating_add(REGION_BYTES + SMALL_READ_BYTES));

        let mut missed = self.missed_regions.lock();
        let Some((_, fetch)) = missed.iter().find(|(other, _)| *other == region).cloned() else {
            // This is the first miss in the region, so only remember it.
            if missed.len() == MAX_MISSED_REGIONS {
                missed.pop_front();
            }
            missed.push_back((region, Arc::default()));
            return Ok(false);
        };
        drop(missed);

        let outcome = fetch.get_or_init(|| {
            let Some(bytes) = self.read(region, end.saturating_sub(region.offset()))? else {
                return Ok(false);
            };
            let written = write_back(region, &bytes);
            Ok(written.is_ok())
        });
        self.missed_regions
            .lock()
            .retain(|(_, other)| !Arc::ptr_eq(other, &fetch));

        match outcome {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                Err(Error::unavailable(error.message()).with_source(error.to_string()))
            }
            Err(_) => Ok(false),
            Ok(was_written) => Ok(*was_written),
        }
    }

    /// Returns true if `len` fetched bytes may be written back.
    pub(crate) fn has_space(&self, len: u64) -> bool {
        self.available_bytes()
            .is_ok_and(|available| available >= len)
    }

    /// Returns how many fetched bytes may still be written back.
    pub(crate) fn available_bytes(&self) -> Result<u64> {
        let (free, size) = self.disk.free_and_size_bytes()?;
        Ok(free.saturating_sub(MIN_FREE_BYTES.min(size / 8)))
    }

    /// Writes bytes from the backup to their offset in `file`. No sync is needed, because they can
    /// be fetched again after a power loss.
    pub(crate) fn write_back(&self, file: &DiskFile, at: LogPosition, bytes: &[u8]) -> Result<()> {
        self.touch(at.segment());
        let written = file.write_at(&mut [IoSlice::new(bytes)], at.offset().into());
        self.usage.lock().offloaded.remove(&at.segment());
        written
    }

    /// Returns true if segment `number` may have holes in place of offloaded data.
    pub(crate) fn may_be_offloaded(&self, number: u32) -> bool {
        self.local().has_holes && self.finished_len(number).is_some()
    }

    /// Returns true if the metadata of segment `number` is offloaded, which shows as a zeroed header
    /// in `file`. In a drive that has not offloaded anything, such a header is damaged instead.
    pub(crate) fn is_meta_missing(&self, number: u32, file: &DiskFile) -> bool {
        self.may_be_offloaded(number)
            && file
                .read_at(0, HEADER_BYTES)
                .is_ok_and(|bytes| bytes == [0; HEADER_BYTES])
    }

    /// Fetches the metadata of segment `number` if `file` lacks it.
    pub(crate) fn fetch_meta(&self, number: u32, file: &DiskFile) -> Result<()> {
        if !self.is_meta_missing(number, file) {
            return Ok(());
        }
        let _filling = self.meta_fetch_lock.lock();
        if self.is_meta_missing(number, file) {
            self.write_meta(number, file)
                .map(drop)
                .map_err(to_client_error)
        } else {
            Ok(())
        }
    }

    /// Like [`RemoteLog::fetch_meta`], for a segment that has lost a part, so that only its
    /// metadata object can help. Returns true if the metadata is on disk.
    pub(crate) fn salvage_meta(&self, number: u32, file: &DiskFile) -> Result<bool> {
        let has_meta_object = self
            .local()
            .manifest
            .segments
            .get(&number)
            .is_some_and(|segment| segment.meta.is_some());
        if has_meta_object
            && let Err(error) = self.fetch_meta(number, file)
            && error.kind() != ErrorKind::Corrupt
        {
            return Err(error);
        }
        Ok(!self.is_meta_missing(number, file))
    }

    /// Writes whatever is left of a part of segment `number` into `file`, and returns `None` if the
    /// part is intact. Skips the segment header, because its presence signals that all metadata is
    /// on disk.
    pub(crate) fn salvage_part(
        &self,
        number: u32,
        file: &DiskFile,
        (name, range): &(String, Range<u32>),
    ) -> Result<Option<Loss>> {
        self.objects.salvage(name, range.len(), |offset, bytes| {
            let offset = range.start as usize + offset;
            let skip = HEADER_BYTES.saturating_sub(offset).min(bytes.len());
            self.write_back(
                file,
                LogPosition::new(number, (offset + skip) as u32),
                &bytes[skip..],
            )
        })
    }

    /// Writes the metadata of segment `number` into `file`. Returns false if the segment is not in
    /// the backup.
    pub(crate) fn write_meta(&self, number: u32, file: &DiskFile) -> Result<bool> {
        let local = self.local();
        let Some(segment) = local.manifest.segments.get(&number) else {
            return Ok(false);
        };

        // Write the segment header last, because its presence signals that the rest of the metadata
        // is on disk.
        let header = Mutex::new(Vec::new());
        // Writes `bytes`, except that it sets the segment header aside in `header`.
        let write = |offset: u32, bytes: &[u8]| {
            let skip = if offset == 0 {
                HEADER_BYTES.min(bytes.len())
            } else {
                0
            };
            header.lock().extend_from_slice(&bytes[..skip]);
            let start = LogPosition::new(number, offset + skip as u32);
            self.write_back(file, start, &bytes[skip..])
        };

        match self.read_meta(number)? {
            Some(meta) => {
                for (offset, bytes) in &meta {
                    write(*offset, bytes)?;
                }
            }
            // Without an intact metadata object, download the whole segment.
            None => {
                let parts: Vec<_> = segment.named_parts(number).collect();
                in_parallel(&parts, |(name, range)| {
                    write(range.start, &self.objects.get(name)?)
                })?;
            }
        }

        file.sync()?;
        self.write_back(file, LogPosition::new(number, 0), &header.lock())?;
        Ok(true)
    }

    /// Reads the metadata object of segment `number`. Returns `None` if the segment has no such
    /// object, or if the backup has lost it.
    pub(crate) fn read_meta(&self, number: u32) -> Result<Option<SegmentMetadata>> {
        let local = self.local();
        let segment = local.manifest.segments.get(&number);
        let Some((epoch, _)) = segment.and_then(|segment| segment.meta) else {
            return Ok(None);
        };
        let name = manifest::meta_name(epoch, number);
        Ok(primaries::look_up(&self.objects, &name)?.ok())
    }

    /// Counts a fetched record, and logs a warning if the local record was damaged.
    pub(crate) fn count_fetched(&self, at: LogPosition, was_offloaded: bool) {
        if was_offloaded {
            self.fetched_records.fetch_add(1, Ordering::Relaxed);
        } else {
            self.repaired_records.fetch_add(1, Ordering::Relaxed);
            self.disk.record_error();
            tracing::warn!(%at, "damaged record read from the backup");
        }
    }
}

/// Completes a segment whose parts have all been salvaged: syncs it, and gives it a header if it
/// has none.
pub(crate) fn finish_salvage(format: Format, number: u32, file: &DiskFile) -> Result<()> {
    file.sync()?;
    ensure_segment_header(format, number, file)
}

/// Replaces the header of segment `number` if it is damaged. A zeroed header would make the segment
/// look fully offloaded.
pub(crate) fn ensure_segment_header(format: Format, number: u32, file: &DiskFile) -> Result<()> {
    let bytes = match file.read_at(0, HEADER_BYTES) {
        // Rewriting a part of an unreadable block would fail too.
        Err(error) if error.errno() == Some(libc::EIO) => return Ok(()),
        read => read?,
    };
    let found = bytes
        .as_array()
        .and_then(|bytes| Format::decode_segment(bytes, number));
    if found.is_none() {
        let header = format.encode_segment(number, UNKNOWN_PREDECESSOR);
        file.write_at(&mut [IoSlice::new(&header)], 0)?;
        file.sync()?;
    }
    Ok(())
}

/// Converts an error for a client that is reading offloaded bytes. Clients must not learn where the
/// backup is, or mistake a rejection of the server's credentials for a rejection of their own. The
/// cause appears in the server log.
fn to_client_error(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Unavailable | ErrorKind::Denied => {
            Error::unavailable("the content cannot be fetched from the backup right now")
                .with_source(error)
        }
        _ => error,
    }
}

/// Calls `request` for each item concurrently and returns the results in order. Starts no new
/// requests after an error or after this thread's work is canceled.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    request: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    run_requests(items, request, || {})
}

/// Like [`in_parallel`], but reports each finished request as a step of `phase`.
pub(crate) fn in_parallel_phase<T: Sync, R: Send>(
    phase: &'static str,
    items: &[T],
    request: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    stop::start_phase(phase, items.len());
    // The requests check for cancellation themselves.
    run_requests(items, request, || {
        let _ = stop::step();
    })
}

fn run_requests<T: Sync, R: Send>(
    items: &[T],
    request: impl Fn(&T) -> Result<R> + Sync,
    on_finished: fn(),
) -> Result<Vec<R>> {
    if let [item] = items {
        let response = request(item)?;
        on_finished();
        return Ok(vec![response]);
    }

    let next = Mutex::new(0..items.len());
    let cancel = Stop::new();
    let work = |done: mpsc::Sender<(usize, Result<R>)>| {
        // The braces release the lock before the request runs.
        while let Some(index) = { next.lock().next() } {
            let result = stop::check().and_then(|()| request(&items[index]));
            if result.is_err() {
                // Leave no items for any worker.
                *next.lock() = 0..0;
            }
            // The receiver outlives all senders.
            let _ = done.send((index, result));
        }
    };

    let mut results = Vec::new();
    std::thread::scope(|scope| {
        let (done, receiver) = mpsc::channel();
        for _ in 0..MAX_CONCURRENT_REQUESTS.min(items.len()) {
            let worker_done = done.clone();
            let cancel = &cancel;
            let thread = std::thread::Builder::new().name("larder-backup".into());
            let spawned = thread.spawn_scoped(scope, move || cancel.scope(|| work(worker_done)));
            if spawned.is_err() {
                // Without another thread, run the requests on this one.
                work(done.clone());
            }
        }
        drop(done);

        loop {
            match receiver.recv_timeout(CANCEL_POLL_INTERVAL) {
                Ok(result) => {
                    results.push(result);
                    on_finished();
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => return,
            }
            if stop::check().is_err() {
                cancel.set();
            }
        }
    });

    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Splits `range` into parts of at most `max_bytes`.
pub(crate) fn split(range: Range<u32>, max_bytes: u32) -> impl Iterator<Item = Range<u32>> {
    let end = range.end;
    range
        .step_by(max_bytes as usize)
        .map(move |start| start..end.min(start.saturating_add(max_bytes)))
}

/// Returns the name used as the encryption context for the WAL tail row that ends at `end`.
pub(crate) fn row_name(end: u64) -> String {
    format!("tail/{end:016x}")
}
