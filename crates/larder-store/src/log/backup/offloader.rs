//! Offloads finished segments by punching holes in them, least recently used first.
//!
//! Large payloads are offloaded first, leaving the segment metadata on disk. If the remaining
//! metadata takes more than half of the occupied space, whole segments are offloaded. No list of
//! offloaded ranges is stored, so there is none that could become inconsistent.

use super::draft::large_payloads;
use super::uploader::BackupContext;
use crate::log::backup_format::{CheckDepth, in_parallel};
use crate::log::disk::BLOCK_BYTES;
use larder_core::{Error, ErrorKind, Result, existing, stop};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Offloading frees this much space beyond the reserve, or an eighth of a small disk. It starts
/// when free space falls below half of that.
const HEADROOM_BYTES: u64 = 2 << 30;
const HEADROOM_DIVISOR: u64 = 8;
/// Free space is measured this many times while writers fill the headroom.
const CHECKS_PER_HEADROOM: u64 = 8;
/// Once its large chunks are offloaded, a segment occupies at most its length divided by this,
/// because one 4 KiB block remains per chunk of at least 64 KiB.
const META_DIVISOR: u64 = 16;

/// Offloads segments to keep disk space free.
pub(super) struct Offloader {
    context: Arc<BackupContext>,
    /// Held while offloading.
    offload_lock: Mutex<()>,
    /// Bytes that may be written before the next measurement.
    bytes_until_check: AtomicU64,
    offloaded_bytes: AtomicU64,
    /// False once the file system has failed to punch a hole because it does not support them.
    supports_holes: AtomicBool,
    /// The number of [`PauseGuard`]s.
    pauses: AtomicU64,
}

/// Suspends offloading until dropped. Does not block writers.
pub(super) struct PauseGuard<'a>(&'a AtomicU64);

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

impl Offloader {
    pub(super) fn new(context: Arc<BackupContext>) -> Self {
        Self {
            context,
            offload_lock: Mutex::default(),
            bytes_until_check: AtomicU64::new(0),
            offloaded_bytes: AtomicU64::new(0),
            supports_holes: AtomicBool::new(true),
            pauses: AtomicU64::new(0),
        }
    }

    pub(super) fn supports_holes(&self) -> bool {
        self.supports_holes.load(Ordering::Relaxed)
    }

    pub(super) fn offloaded_bytes(&self) -> u64 {
        self.offloaded_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes that the segments occupy.
    pub(super) fn occupied_bytes(&self) -> u64 {
        self.context
            .engine
            .segments
            .numbers()
            .into_iter()
            .map(|number| self.segment_disk_usage(number))
            .sum()
    }

    /// Waits for any running offload to finish, then suspends offloading.
    pub(super) fn pause(&self) -> PauseGuard<'_> {
        let _guard = self.offload_lock.lock();
        self.pauses.fetch_add(1, Ordering::Relaxed);
        PauseGuard(&self.pauses)
    }

    /// Accounts for a write of `len` bytes, and calls [`Offloader::make_room`] if the next
    /// measurement is due.
    pub(super) fn make_room_for(&self, len: u64) {
        let is_check_due = self
            .bytes_until_check
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| {
                remaining.checked_sub(len)
            })
            .is_err();
        if is_check_due {
            self.make_room();
        }
    }

    /// Offloads if the disk is nearly full or the log exceeds its local size limit. Errors are only
    /// logged, and writers may then run out of space.
    pub(super) fn make_room(&self) {
        if !self.context.offloads() {
            return;
        }
        let guard = self.offload_lock.lock();
        let offloaded = self
            .bytes_to_free()
            .and_then(|bytes| self.offload_locked(&guard, bytes));
        if let Err(error) = offloaded {
            tracing::warn!(%error, "offloading failed");
        }
    }

    /// Tries to free `bytes`, and returns the number of bytes freed.
    pub(super) fn offload(&self, bytes: u64) -> Result<u64> {
        self.offload_locked(&self.offload_lock.lock(), bytes)
    }

    /// Returns true if all of segment `number` fits on the disk without bringing offloading near.
    pub(super) fn has_room_for(&self, number: u32) -> Result<bool> {
        let len = self.context.remote.finished_len(number).unwrap_or(0);
        let missing_bytes = u64::from(len).saturating_sub(self.segment_disk_usage(number));

        if let Some(limit) = self.context.backup.settings.local_bytes
            && self.occupied_bytes() + missing_bytes > limit - limit / HEADROOM_DIVISOR
        {
            return Ok(false);
        }
        Ok(self.free_bytes()? >= self.headroom_bytes()? + missing_bytes)
    }

    fn headroom_bytes(&self) -> Result<u64> {
        let disk_bytes = self.context.engine.disk.size_bytes()?;
        Ok(HEADROOM_BYTES.min(disk_bytes / HEADROOM_DIVISOR))
    }

    /// Writers and fetches must each leave a different amount of disk space free. Returns the room
    /// of whichever has less left.
    fn free_bytes(&self) -> Result<u64> {
        let for_writers = self.context.engine.reserve.available_bytes()?;
        Ok(for_writers.min(self.context.remote.available_bytes()?))
    }

    fn bytes_to_free(&self) -> Result<u64> {
        let limit = self.context.backup.settings.local_bytes;
        let headroom = self.headroom_bytes()?;
        let min_headroom = match limit {
            Some(limit) => headroom.min(limit / HEADROOM_DIVISOR),
            None => headroom,
        };
        self.bytes_until_check
            .store(min_headroom / CHECKS_PER_HEADROOM, Ordering::Relaxed);

        let free = self.free_bytes()?;
        let bytes_for_headroom = if free < headroom / 2 {
            headroom - free
        } else {
            0
        };

        let mut bytes_for_limit = 0;
        if let Some(limit) = limit {
            let occupied = self.occupied_bytes();
            if occupied > limit {
                let target = limit - limit / HEADROOM_DIVISOR;
                bytes_for_limit = occupied - target;
            }
        }
        Ok(bytes_for_headroom.max(bytes_for_limit))
    }

    fn offload_locked(&self, _guard: &MutexGuard<'_, ()>, bytes: u64) -> Result<u64> {
        let BackupContext {
            engine,
            remote,
            progress,
            ..
        } = &*self.context;

        // Do not offload while the object store is unreachable, because the files would become
        // unreadable.
        let is_reachable = !progress.lock().is_unreachable;
        // Read the pause count before checking whether the store is detached. A store that detaches
        // from its backup lifts its pause only afterwards, so in this order at least one of the two
        // checks stops the offload.
        let is_paused = self.pauses.load(Ordering::Acquire) > 0;
        let is_detached = engine.segments.removable_before().is_none();
        if bytes == 0 || !is_reachable || is_paused || is_detached || !self.supports_holes() {
            return Ok(0);
        }

        let removable_before = remote.removable_before.load(Ordering::Acquire);
        let mut numbers = engine.segments.numbers();
        numbers
            .retain(|number| *number < removable_before && remote.finished_len(*number).is_some());
        let last_uses = remote.usage.lock().last_used.clone();
        numbers.sort_by_key(|number| last_uses.get(number));
        let offloads_everything = bytes == u64::MAX;
        if !offloads_everything {
            // A segment that is unused since startup may have been offloaded by an earlier process.
            for number in &numbers {
                if !last_uses.contains_key(number) {
                    self.detect_offloaded(*number);
                }
            }
        }

        let mut freed = 0;
        // A segment loses its large payloads first, and its metadata only on a later visit. Two
        // passes allow both steps in one call.
        for _ in 0..2 {
            let mut total = self.occupied_bytes();
            let mut total_meta_bytes: u64 = numbers
                .iter()
                .filter_map(|number| self.offloaded_size(*number))
                .sum();
            for number in &numbers {
                let meta_bytes = self.offloaded_size(*number);
                let is_worthwhile = match meta_bytes {
                    // The large payloads are still on disk.
                    None => true,
                    // Nothing is left on disk.
                    Some(0) => false,
                    // Only metadata is left, which stays unless metadata takes most of the space.
                    Some(_) => total_meta_bytes > total / 2,
                };
                if freed >= bytes || !is_worthwhile || !self.is_in_backup(*number)? {
                    continue;
                }

                let occupied = self.segment_disk_usage(*number);
                engine.reserve.with_reserve(|| remote.allow_holes())?;
                let offload_whole_segment = meta_bytes.is_some();
                // The segment may have been deleted by compaction in the meantime.
                let remaining =
                    existing(self.offload_segment(*number, offload_whole_segment))?.unwrap_or(0);

                let gained = occupied.saturating_sub(remaining);
                total_meta_bytes =
                    (total_meta_bytes + remaining).saturating_sub(meta_bytes.unwrap_or(0));
                total = total.saturating_sub(gained);
                freed += gained;
                self.offloaded_bytes.fetch_add(gained, Ordering::Relaxed);
            }
        }

        engine.reserve.replenish();
        Ok(freed)
    }

    /// Returns true if the object store has all objects of segment `number` right now. Once any
    /// object is found to be lost, the manifests may be gone too, so this returns false for every
    /// segment until a check of the backup has begun.
    fn is_in_backup(&self, number: u32) -> Result<bool> {
        let checked = self.check_objects(number);
        if checked.is_err() && stop::check().is_ok() {
            // A request failed, and not because it was canceled. Mark the store as unreachable, so
            // that other writers do not wait for the same timeout.
            self.context.progress.lock().is_unreachable = true;
        }
        checked
    }

    fn check_objects(&self, number: u32) -> Result<bool> {
        let BackupContext {
            remote, progress, ..
        } = &*self.context;
        let local = remote.local();
        let Some(segment) = local.manifest.segments.get(&number) else {
            return Ok(false);
        };
        let objects: Vec<_> = segment.objects(number).collect();

        let known = progress.lock();
        let has_lost_object = objects
            .iter()
            .any(|(name, _)| known.status.lost_objects.contains(name));
        if known.is_check_wanted || has_lost_object {
            return Ok(false);
        }
        drop(known);

        let checked = in_parallel(&objects, |(name, len)| {
            let loss = remote.objects.check(name, *len, CheckDepth::Quick)?;
            Ok(loss.map(|_| name.clone()))
        })?;

        let lost: Vec<String> = checked.into_iter().flatten().collect();
        self.context.report_loss(&lost);
        Ok(lost.is_empty())
    }

    /// Marks segment `number` as offloaded if its disk usage suggests so. Rescanning every segment
    /// after a restart would stall writers for about a second per GiB.
    fn detect_offloaded(&self, number: u32) {
        let remote = &self.context.remote;
        let occupied = self.segment_disk_usage(number);
        if remote
            .finished_len(number)
            .is_some_and(|len| occupied <= u64::from(len) / META_DIVISOR)
        {
            remote.usage.lock().offloaded.insert(number, occupied);
        }
    }

    /// Offloads the large payloads of segment `number`, or the whole segment. Returns its remaining
    /// disk usage.
    fn offload_segment(&self, number: u32, offload_whole_segment: bool) -> Result<u64> {
        let BackupContext { engine, remote, .. } = &*self.context;
        let segments = &engine.segments;
        let file = segments.file(number)?;

        // Mark the segment as offloaded before punching the holes, so that the mark is removed
        // again if a concurrent read writes fetched bytes back.
        remote.usage.lock().offloaded.insert(number, 0);
        let offloaded = if offload_whole_segment || remote.is_meta_missing(number, &file) {
            // Punching past the end of the file tests whether the file system supports holes.
            file.punch_hole(file.len()?, BLOCK_BYTES.into())
                .and_then(|()| segments.replace_with_hole(number))
        } else {
            large_payloads(segments, number)?
                .into_iter()
                .try_for_each(|payload| {
                    let start = payload.start.next_multiple_of(BLOCK_BYTES);
                    let end = payload.end / BLOCK_BYTES * BLOCK_BYTES;
                    file.punch_hole(start.into(), (end - start).into())
                })
        };

        let remaining = segments.occupied_bytes(number);
        if let Some(bytes) = remote.usage.lock().offloaded.get_mut(&number) {
            *bytes = remaining;
        }
        let Err(error) = offloaded else {
            return Ok(remaining);
        };

        remote.usage.lock().offloaded.remove(&number);
        if error.errno() != Some(libc::EOPNOTSUPP) {
            return Err(error);
        }
        self.supports_holes.store(false, Ordering::Relaxed);
        Err(Error::new(
            ErrorKind::Unsupported,
            "this file system does not support holes, so nothing can be offloaded",
        ))
    }

    /// Returns the disk usage of segment `number` if its large payloads are offloaded.
    fn offloaded_size(&self, number: u32) -> Option<u64> {
        self.context
            .remote
            .usage
            .lock()
            .offloaded
            .get(&number)
            .copied()
    }

    fn segment_disk_usage(&self, number: u32) -> u64 {
        self.offloaded_size(number)
            .unwrap_or_else(|| self.context.engine.segments.occupied_bytes(number))
    }
}
