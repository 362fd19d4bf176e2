//! The copy of the log in an object store: a backup that is always there, room beyond the disk, and the way
//! by which another machine continues the drive.
//!
//! Eviction leaves a hole in a segment. A read that finds a hole, or damage, reads the copy and writes the
//! bytes back. So eviction, repair and a lazy restore are one mechanism. Nothing is evicted before a stored
//! state lists it, and nothing is deleted from the copy but names that a stored state lists as leavers.
//!
//! See `docs/design/growth.md` and `docs/decisions/0600-the-copy-is-a-row-of-states.md`.

mod ends;
mod evictor;
mod fetcher;
mod parts;
mod restore;
mod sender;
mod takeover;
mod upload;
mod verify;

pub use super::copied::{Objects, StoredRow, TailRow, TailStore, Traffic};
pub use parts::{CopyParts, CopyRole, CopySettings, CopyStatus};
pub use restore::{Restore, Restored, restore};
pub use takeover::Standby;
pub use verify::Verified;

use super::copied::local;
use super::disk::Disk;
use super::engine::Engine;
use super::format::superblock::Version;
use super::maintenance::access::Pace;
use super::settings::{LogParts, LogSettings};
use crate::chunks::{Fetched, must_fit};
use evictor::Evictor;
use fetcher::Fetcher;
use larder_core::{ChunkId, Error, Result};
use parking_lot::Mutex;
use sender::{Sender, SenderParts, Urgency};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The bytes of chunks that are written between two checks of the room. With a tail, they are stored then, so
/// that a small commit never waits for more than this of each upload.
const UNCHECKED_BYTES: u64 = 2 << 20;
/// From this length of the tail on, chunks wait for the copy. It bounds the database and a take-over.
const TAIL_MAX_BYTES: u64 = 1 << 30;

/// The copy of an open store. All calls block.
///
/// # Errors
/// Calls that reach the object store return the errors of [`Objects`], `Corrupt` if an object is missing or
/// damaged, and `Conflict` if this data directory may not continue the copy.
pub struct LogCopy {
    parts: Arc<SenderParts>,
    sender: Mutex<Sender>,
    evictor: Arc<Evictor>,
    fetcher: Arc<Fetcher>,
    /// Bytes of chunks that may be written before the next check.
    unchecked: AtomicU64,
}

/// Returns true if the data directory `folder` belongs to a copy. It opens only with that one.
pub fn has_copy(folder: &Path) -> bool {
    folder.join(local::NAME).exists()
}

/// Opens the store in `disk`, which the caller has locked.
pub(super) fn open(
    disk: &Disk,
    settings: LogSettings,
    parts: &LogParts,
    copy: CopyParts,
    tail: Option<Arc<dyn TailStore>>,
) -> Result<(Arc<Engine>, LogCopy)> {
    let copied = Arc::new(copy.copied_log(disk, parts)?);
    let restored = tail.as_deref().map(|tail| takeover::prepare(&copied, parts, &copy, tail)).transpose()?;
    if copied.local().is_partial {
        return Err(Error::unavailable("this data directory belongs to a standby, or is not restored yet")
            .advise("start the server as before, with --drive or --from"));
    }
    let settings = copy.settings.local_bytes.map_or(settings, |bytes| settings.on_disk_of(bytes));
    let engine = Arc::new(super::open_engine(disk.clone(), settings, parts, Some(copied.clone()))?);
    // Without a tail, only this directory will have the next writes.
    if !has_copy(disk.root()) || tail.is_none() && copied.local().has_tail {
        copied.update(|local| local.has_tail = false)?;
    }
    engine.change_format(|_| Version::Four)?;
    let parts = Arc::new(SenderParts::new(engine.clone(), copied, copy, tail));
    let mut sender = Sender::new(parts.clone());
    if let Some(restored) = restored {
        sender.take_over(restored)?;
    }
    let evictor = Arc::new(Evictor::new(parts.clone()));
    let fetcher = Arc::new(Fetcher::new(parts.clone(), evictor.clone()));
    Ok((
        engine,
        LogCopy { parts, sender: Mutex::new(sender), evictor, fetcher, unchecked: AtomicU64::new(0) },
    ))
}

impl LogCopy {
    /// Does what is due: sends, evicts, and once a day deletes expired objects. The caller owns the clock and
    /// should call this every second. It returns early if its work is cancelled.
    pub fn tend(&self) -> Result<()> {
        loop {
            let sent = self.sender.lock().send(Urgency::WhenDue);
            // Also after an error: sending needs a little room, too.
            self.evictor.make_room();
            if !sent? {
                break;
            }
        }
        self.sender.lock().prune_if_due()
    }

    /// Sends all that the log has now, and the files of [`CopySettings::files`] that have changed. Does
    /// nothing for a store that only shows a copy.
    pub fn flush(&self) -> Result<()> {
        let end = self.parts.engine.appender.end();
        while self.sender.lock().send(Urgency::Now)? && self.parts.progress.lock().end < end {}
        Ok(())
    }

    /// Returns how late and how large the copy is. Uses no network.
    pub fn status(&self) -> CopyStatus {
        let copied = &self.parts.copied;
        let progress = self.parts.progress.lock().clone();
        let now = (self.parts.copy.now)();
        CopyStatus {
            late_ns: progress.unsent_since.map_or(0, |since| now.0.saturating_sub(since.0).max(0)),
            unsent_bytes: self.parts.unsent_bytes(),
            local_bytes: self.evictor.occupied_bytes(),
            traffic: copied.objects.traffic(),
            evicted_bytes: self.evictor.evicted_bytes(),
            fetched_chunks: copied.fetched.load(Ordering::Relaxed),
            repaired_chunks: copied.repaired.load(Ordering::Relaxed),
            ..progress.status
        }
    }

    /// Reads and verifies every object that the copy needs. Sends damaged ones again if the disk has their
    /// content, and otherwise quarantines their chunks as a scrub does.
    pub fn verify(&self, pace: Pace<'_>) -> Result<Verified> {
        verify::verify(&self.parts, &self.sender, &self.evictor, pace)
    }

    /// Deletes the objects that left [`CopySettings::keep_ns`] ago, and returns their number. Without
    /// `force`, deletes at most a tenth of the copy.
    pub fn delete_expired(&self, force: bool) -> Result<u64> {
        self.flush()?;
        self.sender.lock().prune(force)
    }

    /// Evicts all that may be evicted. Returns the number of bytes that became free.
    ///
    /// # Errors
    /// `Unsupported` if the file system has no holes, and other errors of the disk.
    pub fn evict_all(&self) -> Result<u64> {
        self.evictor.evict(u64::MAX)
    }

    /// Fetches all that is evicted, and makes this a store without a copy. The objects stay as they are.
    ///
    /// # Errors
    /// `NoSpace` if the drive does not fit on the disk, and `Unsupported` for a store with a tail. After an
    /// error, the copy goes on.
    pub fn leave(&self, pace: Pace<'_>) -> Result<()> {
        if self.parts.tail.is_some() {
            return Err(Error::unsupported("a drive with a database needs its copy"));
        }
        let _pause = self.evictor.pause();
        verify::fetch_all(&self.parts, pace)?;
        let mut sender = self.sender.lock();
        // In this order, a crash leaves a store that still has its copy.
        self.parts.engine.change_format(|_| Version::Three)?;
        sender.end();
        self.parts.copied.disk.remove(local::NAME)?;
        self.parts.copied.disk.sync_folder("")
    }

    /// Returns how many more bytes the drive takes, or `None` if only the disk limits it.
    pub(super) fn available_bytes(&self) -> Result<Option<u64>> {
        let is_limited = matches!(self.parts.role(), CopyRole::Detached | CopyRole::Replaced { .. });
        if is_limited || !self.evictor.has_holes() {
            return Ok(None);
        }
        Ok(Some(self.parts.copy.settings.drive_bytes.saturating_sub(self.parts.engine.log_bytes()?)))
    }

    /// Makes room for `len` bytes of chunks. If only unsent bytes fill the disk, the writer sends them
    /// itself, and so goes on at the speed of the line.
    ///
    /// # Errors
    /// `NoSpace` if the drive is full; `Unavailable` if the tail is too long, or cannot be stored.
    pub(super) fn admit(&self, len: u64) -> Result<()> {
        if self
            .unchecked
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(len))
            .is_ok()
        {
            return Ok(());
        }
        let engine = &self.parts.engine;
        self.available_bytes()?.map_or(Ok(()), |free| must_fit(len, free))?;
        if self.parts.tail.is_some() {
            engine.appender.wait_durable(engine.appender.end())?;
            while self.parts.unsent_bytes() > TAIL_MAX_BYTES {
                if !self.send_for_writer() {
                    return Err(Error::unavailable("too much waits for the copy: see `larder copy status`"));
                }
            }
        }
        self.evictor.make_room_for(len + UNCHECKED_BYTES);
        while engine.reserve.available_bytes()? < len + UNCHECKED_BYTES && self.send_for_writer() {
            self.evictor.make_room();
        }
        self.unchecked.store(UNCHECKED_BYTES.min(engine.reserve.available_bytes()? / 2), Ordering::Relaxed);
        Ok(())
    }

    /// Waits until more segments are in the copy. Returns false at once if the object store is away.
    fn send_for_writer(&self) -> bool {
        let works = || self.parts.progress.lock().status.error.is_none();
        let finished = || self.parts.copied.removable_before.load(Ordering::Acquire);
        let before = finished();
        if !works() {
            return false;
        }
        let mut sender = self.sender.lock();
        // The status has the error.
        while works() && finished() == before && sender.send(Urgency::WhenDue).unwrap_or(false) {}
        finished() > before
    }

    /// See [`crate::ChunkStore::has_evicted`].
    pub(super) fn has_evicted(&self) -> bool {
        self.parts.copied.local().has_holes
    }

    /// See [`crate::ChunkStore::fetch`].
    pub(super) fn fetch(&self, ids: &[ChunkId], then: Fetched) -> Option<Fetched> {
        if self.has_evicted() { self.fetcher.fetch(ids, then) } else { Some(then) }
    }

    /// Begins to fetch the chunks in `ids` that are evicted.
    pub(super) fn prefetch(&self, ids: &[ChunkId]) {
        if self.has_evicted() {
            self.fetcher.prefetch(ids);
        }
    }

    /// Waits for chunk `id` if it is on its way.
    pub(super) fn await_chunk(&self, id: &ChunkId) -> Result<()> {
        self.fetcher.await_chunk(id)
    }
}
