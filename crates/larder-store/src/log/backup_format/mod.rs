//! The objects that contain a copy of the log: their formats, their owners, and how bytes of the log are read
//! from them. [`super::copy`] decides what is sent, evicted and deleted.
//!
//! The byte at a position of the log never changes. So writing bytes of the copy into a segment does no harm,
//! whatever is there and whenever it happens.

mod engines;
pub(crate) mod local;
pub(crate) mod owners;
mod sealed;
pub(crate) mod state;

pub use engines::{Objects, StoredRow, TailRow, TailStore};
pub(crate) use sealed::SealedObjects;
pub use sealed::Traffic;

use super::disk::{Disk, DiskFile};
use super::format::position::LogPosition;
use super::format::record::HEADER_BYTES;
use larder_core::{Error, ErrorKind, Result, Stop, stop};
use local::LocalState;
use parking_lot::{Mutex, RwLock};
use state::Head;
use std::collections::HashMap;
use std::io::IoSlice;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// The most requests that one task has under way. Each may hold a piece in memory twice.
const REQUESTS_MAX: usize = 4;
/// The interval at which a task passes its cancellation on to its requests.
const CANCEL_CHECK: Duration = Duration::from_millis(50);
/// Fetched bytes are written back only if this much stays free, or an eighth of a small disk. That is at
/// least what [`super::reserve`] keeps free.
const FREE_MIN_BYTES: u64 = 256 << 20;

/// The copy of a log, as far as its data directory knows it.
pub(crate) struct CopiedLog {
    pub objects: SealedObjects,
    pub disk: Disk,
    local: RwLock<Arc<LocalState>>,
    /// Held while the local state is changed.
    saving: Mutex<()>,
    /// Held while a head is fetched, so that the readers of a segment fetch it once.
    filling: Mutex<()>,
    /// Segments before this one may be deleted. It is 0 until the object store has confirmed the state.
    pub removable_before: AtomicU32,
    pub uses: Mutex<SegmentUses>,
    /// Number of records that were fetched because they were evicted.
    pub fetched: AtomicU64,
    /// Number of records that were fetched because they were damaged.
    pub repaired: AtomicU64,
}

/// What eviction knows of the segments. It starts empty: the disk shows what is evicted.
#[derive(Default)]
pub(crate) struct SegmentUses {
    clock: u64,
    /// Greater for segments that were used later.
    pub last: HashMap<u32, u64>,
    /// What each segment occupies whose long payloads are evicted, in bytes.
    pub evicted: HashMap<u32, u64>,
}

impl CopiedLog {
    pub(crate) fn new(objects: SealedObjects, disk: Disk, local: LocalState) -> Self {
        Self {
            objects,
            disk,
            local: RwLock::new(Arc::new(local)),
            saving: Mutex::default(),
            filling: Mutex::default(),
            removable_before: AtomicU32::new(0),
            uses: Mutex::default(),
            fetched: AtomicU64::new(0),
            repaired: AtomicU64::new(0),
        }
    }

    pub(crate) fn local(&self) -> Arc<LocalState> {
        self.local.read().clone()
    }

    /// Changes the local state. Others see the change once it is durable.
    pub(crate) fn update(&self, change: impl FnOnce(&mut LocalState)) -> Result<()> {
        let _saving = self.saving.lock();
        let mut next = LocalState::clone(&self.local());
        change(&mut next);
        next.save(&self.disk)?;
        *self.local.write() = Arc::new(next);
        Ok(())
    }

    /// Records that only the copy may have some bytes, before that is so.
    pub(crate) fn allow_holes(&self) -> Result<()> {
        if self.local().has_holes { Ok(()) } else { self.update(|local| local.has_holes = true) }
    }

    /// Returns the length of segment `number` if it is finished.
    pub(crate) fn finished_len(&self, number: u32) -> Option<u32> {
        self.local()
            .state
            .segments
            .get(&number)
            .filter(|segment| segment.is_finished)
            .map(|found| found.len())
    }

    /// Notes that segment `number` is in use.
    pub(crate) fn touch(&self, number: u32) {
        let mut uses = self.uses.lock();
        uses.clock += 1;
        let now = uses.clock;
        uses.last.insert(number, now);
    }

    /// Returns `len` bytes of the log at `start`, or `None` if the pieces do not have all of them.
    ///
    /// # Errors
    /// `Corrupt` if an object is missing or damaged, and errors of [`Objects`].
    pub(crate) fn read(&self, start: LogPosition, len: u32) -> Result<Option<Vec<u8>>> {
        let local = self.local();
        let wanted = start.offset()..start.offset().saturating_add(len);
        let segment = local.state.segments.get(&start.segment());
        let Some(segment) = segment.filter(|segment| wanted.end <= segment.len()) else { return Ok(None) };
        let mut bytes = Vec::new();
        for (name, piece) in segment.named_pieces(start.segment()) {
            let part = wanted.start.max(piece.start)..wanted.end.min(piece.end);
            if !part.is_empty() {
                let within = (part.start - piece.start) as usize..(part.end - piece.start) as usize;
                let part = self.objects.part(&name, piece.len(), within).map_err(for_reader)?;
                if bytes.is_empty() { bytes = part } else { bytes.extend_from_slice(&part) }
            }
        }
        Ok(Some(bytes))
    }

    /// Returns true if `len` fetched bytes may be written back.
    pub(crate) fn has_room(&self, len: u64) -> bool {
        self.disk.free_bytes().is_ok_and(|(free, size)| free >= len + FREE_MIN_BYTES.min(size / 8))
    }

    /// Writes bytes of the copy to their place in `file`. This needs no sync: after a power cut, they are
    /// fetched again.
    pub(crate) fn write_back(&self, file: &DiskFile, at: LogPosition, bytes: &[u8]) -> Result<()> {
        self.touch(at.segment());
        let written = file.write_at(&mut [IoSlice::new(bytes)], at.offset().into());
        self.uses.lock().evicted.remove(&at.segment());
        written
    }

    /// Returns true if `file` is a finished segment without its head. It begins with zeros then.
    pub(crate) fn lacks_head(&self, number: u32, file: &DiskFile) -> bool {
        self.finished_len(number).is_some()
            && file.read_at(0, HEADER_BYTES).is_ok_and(|bytes| bytes == [0; HEADER_BYTES])
    }

    /// Fetches the head of segment `number` if `file` lacks it.
    pub(crate) fn fetch_head(&self, number: u32, file: &DiskFile) -> Result<()> {
        if !self.lacks_head(number, file) {
            return Ok(());
        }
        let _filling = self.filling.lock();
        if self.lacks_head(number, file) {
            self.write_head(number, file).map(drop).map_err(for_reader)
        } else {
            Ok(())
        }
    }

    /// Writes the head of segment `number` into `file`. Returns false if the copy has nothing of the segment.
    pub(crate) fn write_head(&self, number: u32, file: &DiskFile) -> Result<bool> {
        let local = self.local();
        let Some(segment) = local.state.segments.get(&number) else { return Ok(false) };
        // The header of the segment shows that the rest is there, so it comes last.
        let header = Mutex::new(Vec::new());
        let write = |offset: u32, bytes: &[u8]| {
            let skip = if offset == 0 { HEADER_BYTES.min(bytes.len()) } else { 0 };
            header.lock().extend_from_slice(&bytes[..skip]);
            self.write_back(file, LogPosition::new(number, offset + skip as u32), &bytes[skip..])
        };
        match segment.head.map(|(generation, _)| self.head(generation, number)) {
            Some(Ok(head)) => head.iter().try_for_each(|(offset, bytes)| write(*offset, bytes))?,
            Some(Err(error)) if error.kind() != ErrorKind::Corrupt => return Err(error),
            _ => {
                let pieces: Vec<_> = segment.named_pieces(number).collect();
                in_parallel(&pieces, |(name, range)| write(range.start, &self.objects.get(name)?))?;
            }
        }
        file.sync()?;
        self.write_back(file, LogPosition::new(number, 0), &header.lock())?;
        Ok(true)
    }

    fn head(&self, generation: u32, number: u32) -> Result<Head> {
        let name = state::head_name(generation, number);
        state::decode(&name, &self.objects.get(&name)?)
    }

    /// Counts a record that was fetched, and reports it if it was damaged.
    pub(crate) fn count_fetched(&self, at: LogPosition, was_evicted: bool) {
        if was_evicted {
            self.fetched.fetch_add(1, Ordering::Relaxed);
        } else {
            self.repaired.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(%at, "damaged record read from the copy");
        }
    }
}

/// Returns the error for a reader of evicted bytes. Clients must neither learn where the copy is, nor take a
/// refusal of the server's credentials for one of their own. The log of the server has the cause.
fn for_reader(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Unavailable | ErrorKind::Denied => {
            Error::unavailable("the content cannot be fetched from the copy now").with_source(error)
        }
        _ => error,
    }
}

/// Calls `request` for each item, several at a time, and returns the results in order. Begins no more after
/// an error, or after the work of this thread was cancelled.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    request: impl Fn(&T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    if let [item] = items {
        return Ok(vec![request(item)?]);
    }
    let next = Mutex::new(0..items.len());
    let cancel = Stop::new();
    let work = |done: mpsc::Sender<(usize, Result<R>)>| {
        while let Some(index) = { next.lock().next() } {
            let result = stop::check().and_then(|()| request(&items[index]));
            if result.is_err() {
                *next.lock() = 0..0;
            }
            // The receiver outlives all senders.
            let _ = done.send((index, result));
        }
    };
    let mut results = Vec::new();
    std::thread::scope(|scope| {
        let (done, arrivals) = mpsc::channel();
        for _ in 0..REQUESTS_MAX.min(items.len()) {
            let own = done.clone();
            let cancel = &cancel;
            let thread = std::thread::Builder::new().name("larder-copy".into());
            if thread.spawn_scoped(scope, move || cancel.during(|| work(own))).is_err() {
                work(done.clone());
            }
        }
        drop(done);
        loop {
            match arrivals.recv_timeout(CANCEL_CHECK) {
                Ok(result) => results.push(result),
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
    range.step_by(max_bytes as usize).map(move |start| start..end.min(start.saturating_add(max_bytes)))
}

/// Returns the name for which the body of the row that stops at `stop` is sealed.
pub(crate) fn row_name(stop: u64) -> String {
    format!("tail/{stop:016x}")
}
