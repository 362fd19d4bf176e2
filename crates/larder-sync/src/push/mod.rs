//! Uploads the outbox to the server: first the chunks that the server lacks, then the entries, in order.
//!
//! An entry that the server refuses is resolved in such a way that nothing a user wrote is lost.
//!
//! - `retry_state` decides what follows each step; `uploader` sends entries and handles refusals.
//! - `batch` chooses the entries of a request; `claim` and `chunk_upload` send their chunks. `replaced` saves
//!   the upload of contents that are out of date, and `salvage` sends what is left of damaged ones.
//! - `activity` decides when entries are sent, `deferrals` when those are retried that the server refused for
//!   now. `arrivals` knows their age.
//!
//! See `docs/design/sync.md` and `docs/decisions/0111-devices-send-operations.md`.

mod activity;
mod arrivals;
mod batch;
mod chunk_upload;
mod claim;
mod deferrals;
mod replaced;
mod retry_state;
mod salvage;
mod unsent;
mod uploader;

use crate::{ConflictPolicy, SyncParts};
use arrivals::Arrivals;
use larder_core::{Error, Result, Timestamp};
use larder_drive::{Stoppable, Worker};
use larder_store::catalog::{Outbox, QueueState};
use parking_lot::{Condvar, Mutex, MutexGuard};
use retry_state::RetryState;
pub use retry_state::{ManualPusher, StepOutcome};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
pub use unsent::UnsentFiles;
use uploader::Uploader;

/// Maximum number of retries of [`Pusher::wait`] to store files that could not be stored on this device.
const UNSAVED_TRIES: u32 = 3;
/// Pause between these retries.
const UNSAVED_PAUSE: Duration = Duration::from_secs(1);
/// Interval of the same retries in the background.
const UNSAVED_EVERY: Duration = Duration::from_secs(5);
/// Changes that follow within this time are sent together with the first.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// Returns a label for conflict copies, for a given time: "conflict from laptop, 2026-11-21".
pub type Label = Box<dyn Fn(Timestamp) -> String + Send + Sync>;

/// The state of the outbox and of its upload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushStatus {
    /// Changes that the server has not acknowledged.
    pub entries: u64,
    /// Age of the oldest of them. The age of entries that existed at the start counts from then on.
    pub oldest: Option<Duration>,
    /// Why they wait, if they do.
    pub trouble: Option<String>,
    /// Bytes of content sent since the start.
    pub sent_bytes: u64,
    /// Changes that the server refused since the start, and that were resolved.
    pub resolved: u64,
    /// The conflicts among them that were recorded.
    pub conflicts: u64,
    /// Files and folders that were put into a recovery folder since the start: the server had no place left.
    pub recovered: u64,
}

/// Uploads changes from a thread of its own until it is ended.
pub struct Pusher {
    shared: Arc<PushTask>,
    worker: Worker<PushTask>,
}

/// Settings for resolving conflicts.
pub struct ConflictSettings {
    /// Added to the name of a conflict copy.
    pub label: Label,
    /// Name of the recovery folder at the top: "Recovered from laptop, 2026-11-21".
    pub recovered: Label,
    /// The policy that chooses a file's content if both sides changed it.
    pub policy: ConflictPolicy,
}

struct PushTask {
    uploader: Uploader,
    state: Mutex<PushState>,
    wakeup: Condvar,
}

#[derive(Default)]
struct PushState {
    ended: bool,
    /// Entries were added since the outbox was last read.
    has_new: bool,
    /// The present pause has to end early.
    hurries: bool,
    /// Callers in [`Pusher::wait`].
    waiters: usize,
    /// The next step delays nothing.
    rushed: bool,
    arrivals: Arrivals,
    status: PushStatus,
}

impl Pusher {
    /// Starts uploading the outbox to the server.
    pub fn start(parts: SyncParts, conflicts: ConflictSettings) -> Result<Self> {
        let state = Mutex::new(PushState { has_new: true, ..PushState::default() });
        let uploader = Uploader::new(parts, conflicts);
        let shared = Arc::new(PushTask { uploader, state, wakeup: Condvar::new() });
        let weak = Arc::downgrade(&shared);
        shared.uploader.mirror.set_queue_listener(Box::new(move || {
            if let Some(shared) = weak.upgrade() {
                // Notify once until the outbox is read, and not for each of thousands of new files.
                let mut state = shared.state.lock();
                state.arrivals.add(Instant::now());
                if !std::mem::replace(&mut state.has_new, true) {
                    shared.wakeup.notify_all();
                }
            }
        }));
        let worker = Worker::spawn("larder-push", &shared, PushTask::run)?;
        Ok(Self { shared, worker })
    }

    /// Returns the state of the outbox.
    pub fn status(&self) -> Result<PushStatus> {
        let uploader = &self.shared.uploader;
        let sent_bytes = uploader.chunk_upload.sent_bytes();
        let [resolved, conflicts] =
            [&uploader.resolved, &uploader.conflicts].map(|count| count.load(Ordering::Relaxed));
        let recovered = uploader.mirror.recovered();
        let (entries, mut state) = self.shared.number_arrivals()?;
        let first = uploader.mirror.queued(0, 1)?.first().map(|entry| entry.number);
        let oldest = first.and_then(|first| state.arrivals.get(first)).map(|at| at.elapsed());
        Ok(PushStatus { entries, oldest, sent_bytes, resolved, conflicts, recovered, ..state.status.clone() })
    }

    /// Waits until the outbox is empty, at most for `limit`. Returns true if it is empty and everything is
    /// stored on this device. For files that cannot be stored ([`larder_drive::UnsavedFiles`]) it retries a
    /// few times and then returns false, without waiting until `limit`.
    pub fn wait(&self, limit: Duration) -> Result<bool> {
        let deadline = Instant::now() + limit;
        let _waiter = Waiter::new(&self.shared);
        let drive = &self.shared.uploader.chunk_upload.drive;
        let mut retries = 0..UNSAVED_TRIES;
        loop {
            // Locked before the outbox is read, so that an upload that ends afterwards wakes this thread.
            let mut state = self.shared.state.lock();
            let is_sent = self.shared.uploader.mirror.queue_len()?.len == 0;
            if is_sent && drive.unsaved().is_empty() {
                return Ok(true);
            }
            if state.ended || Instant::now() >= deadline || (is_sent && retries.next().is_none()) {
                return Ok(false);
            }
            if is_sent {
                drop(state);
                // Uploaded chunks can be evicted, so a full disk may have room again.
                drive.unsaved().retry();
                state = self.shared.state.lock();
            }
            let until = if is_sent { deadline.min(Instant::now() + UNSAVED_PAUSE) } else { deadline };
            self.shared.wakeup.wait_until(&mut state, until);
        }
    }

    /// Sends entries at once that wait for their folders to rest. Waits until the outbox is empty or it is
    /// known why it is not, at most for `limit`. Returns true if entries are still being sent.
    pub fn rush(&self, limit: Duration) -> Result<bool> {
        let deadline = Instant::now() + limit;
        let mut state = self.shared.state.lock();
        state.rushed = true;
        self.shared.wakeup.notify_all();
        loop {
            let is_sent = self.shared.uploader.mirror.queue_len()?.len == 0;
            if is_sent || state.ended || state.status.trouble.is_some() {
                return Ok(false);
            }
            if self.shared.wakeup.wait_until(&mut state, deadline).timed_out() {
                return Ok(true);
            }
        }
    }

    /// Sets how later conflicts are resolved.
    pub fn set_policy(&self, policy: ConflictPolicy) {
        *self.shared.uploader.policy.lock() = policy;
    }

    /// Retries at once what failed, because its cause may be gone.
    pub fn retry_now(&self) {
        self.shared.state.lock().hurries = true;
        self.shared.wakeup.notify_all();
    }

    /// Begins no more steps. Call it before calls to the server are cancelled, which would count as trouble.
    pub fn stop(&self) {
        self.shared.state.lock().ended = true;
    }

    /// Stops uploading, and cancels all calls to the server.
    pub fn end(&self) {
        self.worker.end();
    }
}

impl Stoppable for PushTask {
    fn stop(&self) {
        self.state.lock().ended = true;
        self.wakeup.notify_all();
        self.uploader.chunk_upload.end();
        self.uploader.chunk_upload.origin.end();
    }
}

/// While it lives, no entry is delayed: a caller waits for an empty outbox.
struct Waiter<'a>(&'a PushTask);

impl<'a> Waiter<'a> {
    fn new(shared: &'a PushTask) -> Self {
        let mut state = shared.state.lock();
        state.waiters += 1;
        (state.rushed, state.hurries) = (true, true);
        drop(state);
        shared.wakeup.notify_all();
        Self(shared)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiters -= 1;
    }
}

impl PushTask {
    fn run(&self) {
        let mut retry_state = RetryState::new(Instant::now());
        let mut saved_at = Instant::now();
        while !self.is_over() {
            if saved_at.elapsed() >= UNSAVED_EVERY {
                // Files for which the disk had no room when a program closed them.
                self.uploader.chunk_upload.drive.unsaved().retry();
                saved_at = Instant::now();
            }
            // The next step reports an error of the index.
            drop(self.number_arrivals());
            retry_state.activity.is_rushed = self.is_rushed();
            match retry_state.step(&self.uploader, Instant::now()) {
                StepOutcome::Sent => {
                    if retry_state.deferrals.is_empty() {
                        self.state.lock().status.trouble = None;
                    }
                    self.wakeup.notify_all();
                }
                StepOutcome::Skipped => {}
                StepOutcome::Idle => {
                    self.state.lock().status.trouble = None;
                    self.wakeup.notify_all();
                    self.wait_for_entries();
                }
                StepOutcome::Paused => {
                    if let Err(why) = self.uploader.chunk_upload.check_pause() {
                        self.note(&why);
                    }
                    self.wait_for_entries();
                }
                StepOutcome::Deferred(wait) => {
                    if let Some(why) = retry_state.deferrals.why() {
                        self.note(why);
                    }
                    if self.wait_for_change(wait) {
                        retry_state.deferrals.hurry();
                    }
                }
                StepOutcome::Failed(error, pause) => {
                    self.note(&error);
                    self.pause(pause);
                }
            }
        }
    }

    /// Notes up to which number entries have arrived. Returns the length of the outbox.
    fn number_arrivals(&self) -> Result<(u64, MutexGuard<'_, PushState>)> {
        // Locked before the outbox is read: an entry that is added afterwards reports its arrival later.
        let mut state = self.state.lock();
        let QueueState { len, next, .. } = self.uploader.mirror.queue_len()?;
        state.arrivals.number(next, Instant::now());
        Ok((len, state))
    }

    /// Returns true if no entry may be delayed.
    fn is_rushed(&self) -> bool {
        let mut state = self.state.lock();
        std::mem::take(&mut state.rushed) || state.waiters > 0
    }

    fn is_over(&self) -> bool {
        self.state.lock().ended
    }

    /// Waits for new entries. Returns early to retry files that could not be stored.
    fn wait_for_entries(&self) {
        self.wait_for_change(UNSAVED_EVERY);
    }

    /// Waits for new entries, at most for `pause`, and then a moment for others. Returns true if the caller
    /// should retry at once.
    fn wait_for_change(&self, pause: Duration) -> bool {
        let mut state = self.state.lock();
        let is_urgent = |state: &PushState| state.ended || state.hurries || state.rushed;
        self.wakeup.wait_while_for(&mut state, |state| !state.has_new && !is_urgent(state), pause);
        if state.has_new && state.waiters == 0 {
            self.wakeup.wait_while_for(&mut state, |state| !is_urgent(state), DEBOUNCE);
        }
        // Last, so that no entry in between wakes this thread.
        state.has_new = false;
        std::mem::take(&mut state.hurries)
    }

    fn pause(&self, pause: Duration) {
        let mut state = self.state.lock();
        self.wakeup.wait_while_for(&mut state, |state| !state.ended && !state.hurries, pause);
        state.hurries = false;
    }

    fn note(&self, error: &Error) {
        let mut state = self.state.lock();
        let trouble = error.to_string();
        if !state.ended && state.status.trouble.as_ref() != Some(&trouble) {
            tracing::warn!(%error, "upload stalled");
            state.status.trouble = Some(trouble);
            self.wakeup.notify_all();
        }
    }
}
