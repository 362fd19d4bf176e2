//! Gives back the blocks of finished segments, the one that was not used for longest first.
//!
//! First the long payloads go, and the records stay. If what stays takes more than half of the space, whole
//! segments become holes. There is no list of what is evicted, so none can be wrong.

use super::sender::SenderParts;
use super::upload::long_payloads;
use larder_core::{Error, ErrorKind, Result, existing};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Eviction frees this much beyond the reserve, or an eighth of a small disk. It begins at half of that.
const ROOM_BYTES: u64 = 2 << 30;
const ROOM_SHARE: u64 = 8;
/// The room is measured this many times while writers fill it.
const MEASUREMENTS: u64 = 8;
/// An evicted segment with long chunks occupies at most its length divided by this: a block for each 64 KiB.
const HEAD_SHARE: u64 = 16;
/// File systems give back whole blocks only.
const BLOCK_BYTES: u32 = 4 << 10;

/// Keeps room on the disk.
pub(super) struct Evictor {
    parts: Arc<SenderParts>,
    /// Held during an eviction.
    turn: Mutex<()>,
    /// Bytes that may be written before the next measurement.
    unchecked: AtomicU64,
    evicted_bytes: AtomicU64,
    /// False once the file system has refused to make a hole.
    has_holes: AtomicBool,
    /// The number of [`Pause`]s.
    pauses: AtomicU64,
}

/// Prevents eviction until it is dropped. Writers do not wait for it.
pub(super) struct Pause<'a>(&'a AtomicU64);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

impl Evictor {
    pub(super) fn new(parts: Arc<SenderParts>) -> Self {
        Self {
            parts,
            turn: Mutex::default(),
            unchecked: AtomicU64::new(0),
            evicted_bytes: AtomicU64::new(0),
            has_holes: AtomicBool::new(true),
            pauses: AtomicU64::new(0),
        }
    }

    pub(super) fn has_holes(&self) -> bool {
        self.has_holes.load(Ordering::Relaxed)
    }

    pub(super) fn evicted_bytes(&self) -> u64 {
        self.evicted_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes that the segments occupy.
    pub(super) fn occupied_bytes(&self) -> u64 {
        self.parts.engine.segments.numbers().into_iter().map(|number| self.occupied_by(number)).sum()
    }

    /// Waits for a running eviction, and begins a pause.
    pub(super) fn pause(&self) -> Pause<'_> {
        let _turn = self.turn.lock();
        self.pauses.fetch_add(1, Ordering::Relaxed);
        Pause(&self.pauses)
    }

    /// Does the same as [`Evictor::make_room`] before `len` bytes are written, if they may matter.
    pub(super) fn make_room_for(&self, len: u64) {
        if self
            .unchecked
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(len))
            .is_err()
        {
            self.make_room();
        }
    }

    /// Evicts if the disk is nearly full, or if the log takes more than it should. After an error, writers
    /// meet a full disk.
    pub(super) fn make_room(&self) {
        let turn = self.turn.lock();
        let evicted = self.lacking_bytes().and_then(|bytes| self.evict_in(&turn, bytes));
        if let Err(error) = evicted {
            tracing::warn!(%error, "eviction failed");
        }
    }

    /// Frees `bytes` if it can. Returns how many it has freed.
    pub(super) fn evict(&self, bytes: u64) -> Result<u64> {
        self.evict_in(&self.turn.lock(), bytes)
    }

    fn lacking_bytes(&self) -> Result<u64> {
        let engine = &self.parts.engine;
        let limit = self.parts.copy.settings.local_bytes;
        let room = ROOM_BYTES.min(engine.disk.free_bytes()?.1 / ROOM_SHARE);
        let least = room.min(limit.map_or(room, |limit| limit / ROOM_SHARE));
        self.unchecked.store(least / MEASUREMENTS, Ordering::Relaxed);
        let free = engine.reserve.available_bytes()?;
        let for_disk = if free < room / 2 { room - free } else { 0 };
        let for_limit = limit.map_or(0, |limit| match self.occupied_bytes() {
            occupied if occupied > limit => occupied - limit + limit / ROOM_SHARE,
            _ => 0,
        });
        Ok(for_disk.max(for_limit))
    }

    fn evict_in(&self, _turn: &MutexGuard<'_, ()>, bytes: u64) -> Result<u64> {
        let SenderParts { engine, copied, progress, .. } = &*self.parts;
        // While the object store is away, evicted files could not be read.
        let is_there = !progress.lock().is_away;
        // Read first: the pause of a store that leaves its copy ends after that.
        let is_paused = self.pauses.load(Ordering::Acquire) > 0;
        let is_left = engine.segments.removable_before().is_none();
        if bytes == 0 || !is_there || is_paused || is_left || !self.has_holes() {
            return Ok(0);
        }
        let before = copied.removable_before.load(Ordering::Acquire);
        let mut numbers = engine.segments.numbers();
        numbers.retain(|number| *number < before && copied.finished_len(*number).is_some());
        let last_uses = copied.uses.lock().last.clone();
        numbers.sort_by_key(|number| last_uses.get(number));
        if bytes < u64::MAX {
            numbers
                .iter()
                .filter(|number| !last_uses.contains_key(number))
                .for_each(|number| self.recognise(*number));
        }
        let mut freed = 0;
        // The second time, the heads that the first one has left may go, too.
        for _ in 0..2 {
            let mut total = self.occupied_bytes();
            let mut heads: u64 = numbers.iter().filter_map(|number| self.head_bytes(*number)).sum();
            for number in &numbers {
                let head = self.head_bytes(*number);
                if freed >= bytes || head == Some(0) || head.is_some() && heads <= total / 2 {
                    continue;
                }
                let occupied = self.occupied_by(*number);
                engine.reserve.with_reserve(|| copied.allow_holes())?;
                // It may have been compacted meanwhile.
                let left = existing(self.evict_segment(*number, head.is_some()))?.unwrap_or(0);
                let gained = occupied.saturating_sub(left);
                heads = (heads + left).saturating_sub(head.unwrap_or(0));
                total = total.saturating_sub(gained);
                freed += gained;
                self.evicted_bytes.fetch_add(gained, Ordering::Relaxed);
            }
        }
        engine.reserve.renew();
        Ok(freed)
    }

    /// Notes segment `number` as evicted if it looks so. After a start, walking through all of them again
    /// would hold up writers for a second for each GiB.
    fn recognise(&self, number: u32) {
        let copied = &self.parts.copied;
        let occupied = self.occupied_by(number);
        if copied.finished_len(number).is_some_and(|len| occupied <= u64::from(len) / HEAD_SHARE) {
            copied.uses.lock().evicted.insert(number, occupied);
        }
    }

    /// Evicts the long payloads of segment `number`, or all of it. Returns what it still occupies.
    fn evict_segment(&self, number: u32, is_whole: bool) -> Result<u64> {
        let SenderParts { engine, copied, .. } = &*self.parts;
        let segments = &engine.segments;
        let file = segments.file(number)?;
        // Before the work, so that a write-back during it removes the entry.
        copied.uses.lock().evicted.insert(number, 0);
        let evicted = if is_whole || copied.lacks_head(number, &file) {
            // A hole behind the end shows whether the file system has any.
            file.punch(file.len()?, BLOCK_BYTES.into()).and_then(|()| segments.replace_with_hole(number))
        } else {
            long_payloads(segments, number)?.into_iter().try_for_each(|payload| {
                let start = payload.start.next_multiple_of(BLOCK_BYTES);
                file.punch(start.into(), (payload.end / BLOCK_BYTES * BLOCK_BYTES - start).into())
            })
        };
        let left = segments.occupied_bytes(number);
        copied.uses.lock().evicted.entry(number).and_modify(|bytes| *bytes = left);
        evicted.map(|()| left).map_err(|error| {
            copied.uses.lock().evicted.remove(&number);
            if error.errno() != Some(libc::EOPNOTSUPP) {
                return error;
            }
            self.has_holes.store(false, Ordering::Relaxed);
            Error::new(ErrorKind::Unsupported, "this file system has no holes, so nothing is evicted")
        })
    }

    /// Returns what segment `number` occupies, if its long payloads are evicted.
    fn head_bytes(&self, number: u32) -> Option<u64> {
        self.parts.copied.uses.lock().evicted.get(&number).copied()
    }

    fn occupied_by(&self, number: u32) -> u64 {
        self.head_bytes(number).unwrap_or_else(|| self.parts.engine.segments.occupied_bytes(number))
    }
}
