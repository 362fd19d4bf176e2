//! The push: takes entries from *open* to *acknowledged*. First go the chunks that the server lacks, then the
//! entries, in order. An entry that the server refuses is *deferred* or *rewritten*, and never dropped.
//!
//! [`larder_policy::PushSchedule`] decides when entries are sent. This file has the thread that waits for it.
//!
//! - `uploader` sends one request in each step, and acts on the answer.
//! - `batch` chooses the entries of a request; `claim` and `chunk_upload` send their chunks. `replaced` saves
//!   the upload of contents that are out of date, and `salvage` sends what is left of damaged ones.
//! - `arrivals` and `unsent` describe what waits, for people.
//!
//! See `docs/design/sync.md` and `docs/decisions/0111-devices-send-operations.md`.

mod arrivals;
mod batch;
mod chunk_upload;
mod claim;
mod replaced;
mod salvage;
mod unsent;
mod uploader;

use crate::outbox::QueueState;
use crate::{ConflictPolicy, Mirror, SyncParts};
use arrivals::Arrivals;
use chunk_upload::ChunkUpload;
use larder_core::{Error, Result, Timestamp};
use larder_drive::{Stoppable, Worker};
use larder_policy::push::{GATHER, PushEvent};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;
use std::time::{Duration, Instant};
pub use unsent::UnsentFiles;
use uploader::Resolutions;
pub use uploader::{StepOutcome, Uploader};

/// Maximum number of retries of [`Pusher::wait`] to store files that could not be stored on this device.
const UNSAVED_TRIES: u32 = 3;
/// Pause between these retries.
const UNSAVED_PAUSE: Duration = Duration::from_secs(1);
/// Interval of the same retries in the background.
const UNSAVED_EVERY: Duration = Duration::from_secs(5);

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
    mirror: Arc<Mirror>,
    chunk_upload: Arc<ChunkUpload>,
    resolutions: Arc<Mutex<Resolutions>>,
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
    trouble: Option<String>,
}

impl Pusher {
    /// Starts uploading the outbox to the server.
    pub fn start(parts: SyncParts, conflicts: ConflictSettings) -> Result<Self> {
        let uploader = Uploader::new(parts, conflicts, Instant::now());
        let shared = Arc::new(PushTask {
            mirror: uploader.mirror.clone(),
            chunk_upload: uploader.chunk_upload.clone(),
            resolutions: uploader.resolutions.clone(),
            state: Mutex::new(PushState { has_new: true, ..PushState::default() }),
            wakeup: Condvar::new(),
        });
        let weak = Arc::downgrade(&shared);
        shared.mirror.set_queue_listener(Box::new(move || {
            if let Some(shared) = weak.upgrade() {
                // Notify once until the outbox is read, and not for each of thousands of new files.
                let mut state = shared.state.lock();
                state.arrivals.add(Instant::now());
                if !std::mem::replace(&mut state.has_new, true) {
                    shared.wakeup.notify_all();
                }
            }
        }));
        let worker = Worker::spawn("larder-push", &shared, |task| task.run(uploader))?;
        Ok(Self { shared, worker })
    }

    /// Returns the state of the outbox.
    pub fn status(&self) -> Result<PushStatus> {
        let sent_bytes = self.shared.chunk_upload.sent_bytes();
        let Resolutions { resolved, conflicts, .. } = *self.shared.resolutions.lock();
        let recovered = self.shared.mirror.recovered();
        let (entries, mut state) = self.shared.number_arrivals()?;
        let first = self.shared.mirror.store.queued(0, 1)?.first().map(|entry| entry.number);
        let oldest = first.and_then(|first| state.arrivals.get(first)).map(|at| at.elapsed());
        let trouble = state.trouble.clone();
        Ok(PushStatus { entries, oldest, trouble, sent_bytes, resolved, conflicts, recovered })
    }

    /// Waits until the outbox is empty, at most for `limit`. Returns true if it is empty and everything is
    /// stored on this device. For files that cannot be stored ([`larder_drive::UnsavedFiles`]) it retries a
    /// few times and then returns false, without waiting until `limit`.
    pub fn wait(&self, limit: Duration) -> Result<bool> {
        let deadline = Instant::now() + limit;
        let _waiter = Waiter::new(&self.shared);
        let drive = &self.shared.chunk_upload.drive;
        let mut retries = 0..UNSAVED_TRIES;
        loop {
            // Locked before the outbox is read, so that an upload that ends afterwards wakes this thread.
            let mut state = self.shared.state.lock();
            let is_sent = self.shared.mirror.queue_len()?.len == 0;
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
            let is_sent = self.shared.mirror.queue_len()?.len == 0;
            if is_sent || state.ended || state.trouble.is_some() {
                return Ok(false);
            }
            if self.shared.wakeup.wait_until(&mut state, deadline).timed_out() {
                return Ok(true);
            }
        }
    }

    /// Sets how later conflicts are resolved.
    pub fn set_policy(&self, policy: ConflictPolicy) {
        self.shared.resolutions.lock().policy = policy;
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
        self.chunk_upload.end();
        self.chunk_upload.origin.end();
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
    fn run(&self, mut uploader: Uploader) {
        let mut saved_at = Instant::now();
        while !self.state.lock().ended {
            if saved_at.elapsed() >= UNSAVED_EVERY {
                // Files for which the disk had no room when a program closed them.
                self.chunk_upload.drive.unsaved().retry();
                saved_at = Instant::now();
            }
            // The next step reports an error of the index.
            drop(self.number_arrivals());
            self.report_requests(&mut uploader);
            match uploader.step(Instant::now()) {
                StepOutcome::Sent => {
                    if uploader.schedule.why_deferred().is_none() {
                        self.state.lock().trouble = None;
                    }
                    self.wakeup.notify_all();
                }
                StepOutcome::Skipped => {}
                StepOutcome::Idle => {
                    self.state.lock().trouble = None;
                    self.wakeup.notify_all();
                    self.wait_for_change(UNSAVED_EVERY);
                }
                StepOutcome::Paused => {
                    if let Err(why) = self.chunk_upload.check_pause() {
                        self.note(&why);
                    }
                    self.wait_for_change(UNSAVED_EVERY);
                }
                StepOutcome::Deferred(wait) => {
                    if let Some(why) = uploader.schedule.why_deferred() {
                        self.note(why);
                    }
                    self.wait_for_change(wait);
                }
                StepOutcome::Failed(error, wait) => {
                    self.note(&error);
                    // From now on, however long the attempt took. New entries do not shorten it.
                    let mut state = self.state.lock();
                    self.wakeup.wait_while_for(&mut state, |state| !state.ended && !state.hurries, wait);
                }
            }
        }
    }

    /// Notes up to which number entries have arrived. Returns the length of the outbox.
    fn number_arrivals(&self) -> Result<(u64, MutexGuard<'_, PushState>)> {
        // Locked before the outbox is read: an entry that is added afterwards reports its arrival later.
        let mut state = self.state.lock();
        let QueueState { len, next, .. } = self.mirror.queue_len()?;
        state.arrivals.number(next, Instant::now());
        Ok((len, state))
    }

    /// Passes on to the schedule what other threads have asked for.
    fn report_requests(&self, uploader: &mut Uploader) {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.hurries) {
            uploader.report(PushEvent::Hurried);
        }
        if std::mem::take(&mut state.rushed) || state.waiters > 0 {
            uploader.report(PushEvent::Rushed);
        }
    }

    /// Waits for new entries, at most for `pause`, and then a moment for others.
    fn wait_for_change(&self, pause: Duration) {
        let mut state = self.state.lock();
        let is_urgent = |state: &PushState| state.ended || state.hurries || state.rushed;
        self.wakeup.wait_while_for(&mut state, |state| !state.has_new && !is_urgent(state), pause);
        if state.has_new && state.waiters == 0 {
            self.wakeup.wait_while_for(&mut state, |state| !is_urgent(state), GATHER);
        }
        // Last, so that no entry in between wakes this thread.
        state.has_new = false;
    }

    fn note(&self, error: &Error) {
        let mut state = self.state.lock();
        let trouble = error.to_string();
        if !state.ended && state.trouble.as_ref() != Some(&trouble) {
            tracing::warn!(%error, "upload stalled");
            state.trouble = Some(trouble);
            self.wakeup.notify_all();
        }
    }
}
