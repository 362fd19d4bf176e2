//! Slows writers down to the speed of the upload once a device's disk reaches its floor.
//!
//! A mount asks for space before it accepts any data. A request that does not fit is queued with a
//! callback, so it holds no thread or lock. One task then evicts whatever the server has confirmed,
//! and admits the requests that fit. If no upload is going to make room, the task rejects them.
//!
//! See `docs/design/disk-space.md`.

mod recent_writers;
#[cfg(test)]
mod tests;

use crate::worker::{Stoppable, Worker};
use larder_core::{Error, ErrorKind, Result};
use larder_store::log::{Headroom, SpaceReservation};
use larder_store::workers::{Pool, Task};
use parking_lot::Mutex;
use recent_writers::RecentWriters;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often waiting requests are examined, and how long a measurement of the disk is trusted.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often waiting requests are examined during an eviction.
const EVICTION_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How many bytes are admitted for each measurement of a disk with plenty of room.
const CREDIT_BYTES: u64 = 4 << 20;
/// A save is small up to this size, or up to the floor divided by [`SMALL_SAVE_DIVISOR`].
const MIN_SMALL_SAVE_BYTES: u64 = 8 << 20;
const SMALL_SAVE_DIVISOR: u64 = 16;
/// Creating or truncating a file needs room for a first write, which is at most this large.
const OPEN_BYTES: u64 = 1 << 20;
/// How long a writer waits while uploads fail. A copy that takes days has to survive a change of
/// the Wi-Fi network, or a restart of the server.
const PATIENCE: Duration = Duration::from_secs(20);
/// Time without any upload counts this many times toward [`PATIENCE`]. A short wait is still
/// needed, because another writer may be about to close its file.
const STOPPED_FACTOR: u32 = 10;
/// The longest wait of a creation, during which the kernel keeps the folder locked.
const MAX_CREATE_WAIT: Duration = Duration::from_secs(5);
/// An eviction scans the whole index, so a series of rejections shares one for this long.
const MAX_EVICTION_AGE: Duration = Duration::from_secs(10);
/// Before the machine sleeps, each write waits this long. The kernel gives up freezing after 20 s.
const SLEEP_DELAY: Duration = Duration::from_millis(500);
/// How long uploads stay urgent after a wait, so that the line is busy while a copy refills the disk.
const URGENT_PERIOD: Duration = Duration::from_secs(30);

static POOL: Pool = Pool::new("larder-space", 1, 64);

/// The disk of a device, and the means of making room on it. No method waits for a server.
pub trait DeviceDisk: Send + Sync {
    /// Measures the free space.
    fn headroom(&self) -> Result<Headroom>;

    /// Returns an empty reservation, which counts against [`DeviceDisk::headroom`].
    fn reservation(&self) -> SpaceReservation;

    /// Returns true if `bytes` would fit above the floor with all content evicted.
    fn could_fit(&self, bytes: u64) -> bool;

    /// Asks for room for `bytes`. Returns the number of an eviction that covers everything that the
    /// server has confirmed so far. If nothing seems to have changed, that may be an eviction that
    /// was requested up to `max_age` ago.
    fn request_eviction(&self, bytes: u64, max_age: Duration) -> u64;

    /// Returns true once the eviction with this number has finished.
    fn has_evicted(&self, number: u64) -> bool;

    /// Sends the unsent changes without the usual delays, and returns how their upload is going.
    fn expedite_uploads(&self) -> UploadOutlook;
}

/// Whether uploads are going to make room, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UploadOutlook {
    /// Nothing is left to upload, or uploads are paused.
    Stopped,
    /// The last attempt has failed.
    Failing,
    /// Changes are being sent.
    Progressing,
}

/// What a request needs space for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceNeed {
    /// This many bytes of new content.
    Write(u64),
    /// This many bytes that may use the reserve, such as the dirty pages of a memory mapping.
    Accepted(u64),
    /// Creating a file, which would stay empty if its first write failed.
    Create,
    /// Opening a file with `O_TRUNC`, which has to wait until its first write fits.
    Truncate,
}

impl SpaceNeed {
    fn bytes(self) -> u64 {
        match self {
            Self::Write(bytes) | Self::Accepted(bytes) => bytes,
            Self::Create | Self::Truncate => OPEN_BYTES,
        }
    }
}

/// A process's request for space.
pub struct SpaceRequest {
    /// What the space is for.
    pub need: SpaceNeed,
    /// The process id. All unknown processes share the id 0.
    pub pid: u32,
    /// The name of the program, for the status.
    pub program: String,
    /// Returns true if the process with this id has been told to exit.
    pub is_interrupted: fn(u32) -> bool,
}

/// How a wait for space has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The request may go ahead.
    Granted,
    /// The request does not fit, and no upload is going to make room.
    NoSpace,
    /// The process has been told to exit.
    Interrupted,
}

/// Admits the writes of all mounts of a device to its disk.
pub struct Backpressure {
    disk: Arc<dyn DeviceDisk>,
    state: Mutex<State>,
    task: Task,
}

#[derive(Default)]
struct State {
    /// The bytes that may be admitted without measuring the disk, and until when.
    credit: Option<(u64, Instant)>,
    writers: RecentWriters,
    /// Oldest first. The kernel bounds their number, because each blocks a thread or a page.
    waiters: Vec<Waiter>,
    /// The eviction that was last requested for the waiters.
    eviction: u64,
    urgent_until: Option<Instant>,
    /// The program whose request was rejected last, until the disk has room again.
    rejected_program: Option<String>,
    is_sleeping: bool,
    is_stopped: bool,
}

struct Waiter {
    request: SpaceRequest,
    queued_at: Instant,
    checked_at: Instant,
    /// How much of [`PATIENCE`] is used up.
    stalled: Duration,
    /// The eviction that is the last chance, once all patience is used up.
    last_eviction: Option<u64>,
    on_end: Box<dyn FnOnce(Admission) + Send>,
}

impl Backpressure {
    /// Creates the service. Requests wait until it has been [started](Backpressure::start).
    pub fn new(disk: Arc<dyn DeviceDisk>) -> Arc<Self> {
        Arc::new(Self {
            disk,
            state: Mutex::default(),
            task: Task::new(&POOL),
        })
    }

    /// Starts the task that serves waiting requests. Stopping the task rejects them.
    pub fn start(self: &Arc<Self>) -> Result<Worker<Self>> {
        Worker::attach(self.task, self, |this| this.step(Instant::now()))
    }

    pub(crate) fn reservation(&self) -> SpaceReservation {
        self.disk.reservation()
    }

    /// Admits a request if the disk is far from its floor. This is cheap enough for every write.
    pub fn try_admit_quickly(&self, need: SpaceNeed) -> bool {
        let now = Instant::now();
        let mut state = self.state.lock();
        if let Some((bytes, until)) = &mut state.credit
            && need.bytes() <= *bytes
            && now < *until
        {
            *bytes -= need.bytes();
            return true;
        }

        // The margin is large enough to recognize a bulk copy before it reaches the floor.
        let room = self.headroom();
        if room.above_floor().saturating_sub(need.bytes()) < 4 * small_save_bytes(room) {
            return false;
        }
        state.credit = Some((CREDIT_BYTES, now + CHECK_INTERVAL));
        state.rejected_program = None;
        true
    }

    /// Admits a request if it fits. Otherwise, pass the request to [`Backpressure::wait`].
    pub fn try_admit(&self, request: &SpaceRequest) -> bool {
        let room = self.headroom();
        let mut state = self.state.lock();
        let written_bytes = match request.need {
            SpaceNeed::Write(bytes) => bytes,
            SpaceNeed::Accepted(_) | SpaceNeed::Create | SpaceNeed::Truncate => 0,
        };
        let limit_bytes = small_save_bytes(room);
        state
            .writers
            .record(request.pid, written_bytes, limit_bytes, Instant::now());

        if !state.fits(request, room) {
            return false;
        }
        if request.need.bytes() > room.above_floor() {
            // Refill the reserve from the cache.
            self.keep_evicting(&mut state, request.need.bytes());
        }
        true
    }

    /// Queues a request, and calls `on_end` when its wait is over. `on_end` must not block.
    pub fn wait(&self, request: SpaceRequest, on_end: impl FnOnce(Admission) + Send + 'static) {
        let now = Instant::now();
        let mut state = self.state.lock();
        // Evicting the whole cache would not help a huge fallocate(2).
        let bytes = request.need.bytes();
        let is_too_large = bytes > MIN_SMALL_SAVE_BYTES && !self.disk.could_fit(bytes);
        // rsync repeats an interrupted write before it acts on the signal.
        let is_exiting = state.writers.is_exiting(request.pid);
        if state.is_stopped || is_too_large || is_exiting {
            drop(state);
            return on_end(Admission::NoSpace);
        }

        // `cp -r` goes on after an error, and must not wait again for each remaining file.
        let is_impatient =
            request.need == SpaceNeed::Create || state.writers.was_rejected(request.pid);
        let stalled = if is_impatient {
            PATIENCE
        } else {
            Duration::ZERO
        };
        state.waiters.push(Waiter {
            request,
            queued_at: now,
            checked_at: now,
            stalled,
            last_eviction: None,
            on_end: Box::new(on_end),
        });
        self.task.wake();
    }

    /// Blocks until the disk has room for `bytes` that Larder itself has to store for a writer.
    ///
    /// # Errors
    /// `NoSpace` if no upload or eviction is going to make room.
    pub(crate) fn admit(&self, bytes: u64) -> Result<()> {
        let request = SpaceRequest {
            need: SpaceNeed::Write(bytes),
            pid: 0,
            program: "a program".to_owned(),
            is_interrupted: |_| false,
        };
        if bytes == 0 || self.try_admit(&request) {
            return Ok(());
        }

        let (sender, receiver) = std::sync::mpsc::channel();
        self.wait(request, move |admission| _ = sender.send(admission));
        match receiver.recv() {
            Ok(Admission::Granted) => Ok(()),
            _ => Err(Error::new(ErrorKind::NoSpace, "the disk is full")),
        }
    }

    /// Returns the names of the programs that are waiting for space.
    pub fn waiting_programs(&self) -> Vec<String> {
        let state = self.state.lock();
        let waiters = state.waiters.iter();
        let mut names: Vec<_> = waiters.map(|w| w.request.program.clone()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Returns the last program that got no space, unless the disk has had room since.
    pub fn rejected_program(&self) -> Option<String> {
        let mut state = self.state.lock();
        state.rejected_program.as_ref()?;

        let room = self.headroom();
        if room.above_floor() >= small_save_bytes(room) {
            state.rejected_program = None;
        } else {
            // Uploads or deletions may have made content evictable.
            self.keep_evicting(&mut state, small_save_bytes(room));
        }
        state.rejected_program.clone()
    }

    /// Sets whether the machine is about to sleep. The kernel cannot freeze a process that waits
    /// for a mount, so waiting writes then trickle into the reserve.
    pub fn set_sleeping(&self, is_sleeping: bool) {
        self.state.lock().is_sleeping = is_sleeping;
    }

    /// If the disk cannot be measured, requests go ahead, and the store reports the real error.
    fn headroom(&self) -> Headroom {
        self.disk.headroom().unwrap_or(Headroom {
            free_bytes: u64::MAX,
            floor_bytes: 0,
        })
    }

    fn keep_evicting(&self, state: &mut State, bytes: u64) {
        if self.disk.has_evicted(state.eviction) {
            state.eviction = self.disk.request_eviction(bytes, Duration::MAX);
        }
    }

    /// Ends the waits that are over, and returns when to look again.
    fn step(&self, now: Instant) -> Option<Instant> {
        let outlook = self.disk.expedite_uploads();

        let mut state = self.state.lock();
        let mut granted_bytes = 0;
        let mut ended = Vec::new();
        for mut waiter in std::mem::take(&mut state.waiters) {
            state.urgent_until = Some(now + URGENT_PERIOD);
            state.writers.keep_active(waiter.request.pid, now);
            self.advance(&mut waiter, outlook, now);

            let Some(admission) = self.decide(&state, &waiter, outlook, granted_bytes) else {
                state.waiters.push(waiter);
                continue;
            };
            let SpaceRequest {
                need, pid, program, ..
            } = waiter.request;
            state.writers.record_end(pid, admission);
            match admission {
                Admission::Granted => {
                    granted_bytes += need.bytes();
                    state.rejected_program = None;
                }
                Admission::NoSpace => state.rejected_program = Some(program),
                Admission::Interrupted => {}
            }
            ended.push((waiter.on_end, admission));
        }

        let mut interval = CHECK_INTERVAL;
        let wanted_bytes = state.waiters.iter().map(|w| w.request.need.bytes()).max();
        if let Some(bytes) = wanted_bytes {
            self.keep_evicting(&mut state, bytes);
            if !self.disk.has_evicted(state.eviction) {
                interval = EVICTION_CHECK_INTERVAL;
            }
        }
        let is_urgent = state.urgent_until.is_some_and(|until| now < until);
        drop(state);

        for (on_end, admission) in ended {
            on_end(admission);
        }
        is_urgent.then_some(now + interval)
    }

    /// Updates the patience of a waiter. Progress restores it only gradually, so that
    /// another program's occasional saves cannot keep an oversized file waiting forever.
    fn advance(&self, waiter: &mut Waiter, outlook: UploadOutlook, now: Instant) {
        let elapsed = now.saturating_duration_since(waiter.checked_at);
        waiter.checked_at = now;
        waiter.stalled = match outlook {
            UploadOutlook::Progressing => waiter.stalled.saturating_sub(elapsed),
            UploadOutlook::Failing => waiter.stalled + elapsed,
            UploadOutlook::Stopped => waiter.stalled + STOPPED_FACTOR * elapsed,
        };

        if waiter.stalled < PATIENCE {
            waiter.last_eviction = None;
        } else if waiter.last_eviction.is_none() {
            let bytes = waiter.request.need.bytes();
            waiter.last_eviction = Some(self.disk.request_eviction(bytes, MAX_EVICTION_AGE));
        }
    }

    /// Returns how a wait ends, or `None` if it goes on. Earlier waiters have just been promised
    /// `granted_bytes`.
    fn decide(
        &self,
        state: &State,
        waiter: &Waiter,
        outlook: UploadOutlook,
        granted_bytes: u64,
    ) -> Option<Admission> {
        let request = &waiter.request;
        if (request.is_interrupted)(request.pid) {
            return Some(Admission::Interrupted);
        }

        // In this order, the measurement includes what the eviction has freed.
        let has_had_last_chance = waiter
            .last_eviction
            .is_some_and(|number| self.disk.has_evicted(number));
        let mut room = self.headroom();
        room.free_bytes = room.free_bytes.saturating_sub(granted_bytes);

        let waited = waiter
            .checked_at
            .saturating_duration_since(waiter.queued_at);
        let is_progressing = outlook == UploadOutlook::Progressing;
        let is_create = request.need == SpaceNeed::Create;
        // The file's first write can do the waiting, without a lock on the folder.
        let can_wait_later = is_create && (is_progressing || state.rejected_program.is_none());
        if state.fits(request, room) || can_wait_later {
            return Some(Admission::Granted);
        }

        if state.is_sleeping && waited >= SLEEP_DELAY {
            // Only fallocate(2) asks for more than a write, and it stores nothing.
            let fits_reserve = request.need.bytes().min(OPEN_BYTES) <= room.for_small_saves();
            return Some(if fits_reserve {
                Admission::Granted
            } else {
                Admission::NoSpace
            });
        }

        let is_over =
            (has_had_last_chance && !is_progressing) || (is_create && waited >= MAX_CREATE_WAIT);
        is_over.then_some(Admission::NoSpace)
    }
}

impl State {
    fn fits(&self, request: &SpaceRequest, room: Headroom) -> bool {
        let SpaceRequest { need, pid, .. } = *request;
        match need {
            // Otherwise, a failed copy would go on to create or empty all its remaining files.
            SpaceNeed::Create | SpaceNeed::Truncate if self.writers.was_rejected(pid) => {
                small_save_bytes(room) <= room.above_floor()
            }
            SpaceNeed::Write(_) | SpaceNeed::Truncate if self.writers.is_bulk(pid) => {
                need.bytes() <= room.above_floor()
            }
            _ => need.bytes() <= room.for_small_saves(),
        }
    }
}

impl Stoppable for Backpressure {
    fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);

        for waiter in waiters {
            (waiter.on_end)(Admission::NoSpace);
        }
    }
}

fn small_save_bytes(room: Headroom) -> u64 {
    MIN_SMALL_SAVE_BYTES.max(room.floor_bytes / SMALL_SAVE_DIVISOR)
}
