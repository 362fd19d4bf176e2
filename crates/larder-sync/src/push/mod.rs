//! Pushes the outbox, taking entries from *open* (unsent and still modifiable) to *acknowledged*.
//! Missing chunks are uploaded first, followed by the entries in order. An entry that the server
//! rejects is *deferred* (retried later) or *rewritten*, and never dropped.
//!
//! [`larder_policy::PushSchedule`] decides when entries are sent. This file contains the task
//! that follows that schedule.
//!
//! - `uploader` sends one request per step and handles the response.
//! - `batch` selects the entries for a request, and `claim` and `chunk_upload` upload their chunks.
//! - `overtaking` sends small changes in the middle of a long upload, and `paused` finds the
//!   entries that wait for a paused file. Both use `entry_facts`.
//! - `withdrawals` removes ignored items from a project while the other entries wait for a scan.
//! - `superseded` avoids uploading superseded content, and `salvage` uploads what remains of
//!   damaged content.
//! - `uploads`, `progress` and `unsent` describe the pending changes for users.
//!
//! See `docs/design/sync.md` and `docs/decisions/0111-devices-send-operations.md`.

mod batch;
mod chunk_upload;
mod claim;
mod entry_facts;
mod overtaking;
mod paused;
mod progress;
mod salvage;
mod superseded;
mod unsent;
mod uploader;
mod uploads;
mod withdrawals;

use crate::follower::needs_login;
use crate::mirror::HELD_REASON;
use crate::{ConflictPolicy, LabelFn, Mirror, SyncDeps};
use chunk_upload::ChunkUploader;
pub(crate) use chunk_upload::fitting_request_bytes;
use larder_core::{Error, ErrorKind, Result, Timestamp};
use larder_drive::backpressure::UploadOutlook;
use larder_drive::{Stoppable, Worker};
use larder_policy::push::{BATCH_WINDOW, PushEvent};
use larder_store::workers::{Pool, Task, WaitQueue};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
pub use unsent::{HeldChanges, UnsentFiles};
use uploader::Resolutions;
pub use uploader::{StepOutcome, Uploader};
pub use uploads::{FileUpload, UploadState, Uploads};

/// How many times [`Pusher::wait`] retries saving files that could not be stored locally.
const MAX_UNSAVED_RETRIES: u32 = 3;
/// Pause between these retries.
const UNSAVED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which the background task retries saving those files.
const UNSAVED_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often work that cannot start, such as held changes, is looked at again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often an unreachable server is tried while a writer waits for disk space.
const URGENT_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The longest wait of [`Pusher::await_progress`], which may have just missed a request.
const MAX_PROGRESS_WAIT: Duration = Duration::from_millis(100);
/// Why the deletions that end a move have not been sent.
const AWAITS_COPIES_REASON: &str = "moved files are still being uploaded to their new project";
/// Why the changes of a published folder have not been sent.
const AWAITS_SCAN_REASON: &str = "the published folder has to be checked for ignored files first";

static POOL: Pool = Pool::new("larder-push", 4, 64);

/// The state of the outbox and of its upload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushStatus {
    /// The number of changes that the server has not acknowledged.
    pub entries: u64,
    /// The age of the oldest such change.
    pub oldest_age: Option<Duration>,
    /// The reason that the changes are stalled, if they are.
    pub stall_reason: Option<String>,
    /// The kind of the error that has stalled the changes, if an error has.
    pub stall_kind: Option<ErrorKind>,
    /// True if the changes wait for the user's decision. See [`Mirror::set_device`].
    pub is_held: bool,
    /// True if the server rejected this device's token in the last attempt.
    pub needs_login: bool,
    /// True if the changes wait for moved files to be uploaded to another project.
    pub awaits_copies: bool,
    /// Bytes of content uploaded since startup.
    pub sent_bytes: u64,
    /// The number of rejected changes that have been resolved since startup.
    pub resolved: u64,
    /// How many of those were recorded as conflicts.
    pub conflicts: u64,
    /// The number of files and folders moved to a recovery folder since startup, because the server
    /// would not accept them anywhere else.
    pub recovered: u64,
}

/// Uploads changes in the background until stopped.
pub struct Pusher {
    shared: Arc<PushTask>,
    worker: Worker<PushTask>,
}

/// Settings for resolving conflicts.
pub struct ConflictSettings {
    /// The label added to the name of a conflict copy.
    pub label: LabelFn,
    /// The policy that chooses a file's content if both sides changed it.
    pub policy: ConflictPolicy,
}

struct PushTask {
    mirror: Arc<Mirror>,
    chunk_upload: Arc<ChunkUploader>,
    resolutions: Arc<Mutex<Resolutions>>,
    state: Mutex<PushState>,
    task: Task,
    /// Wakes the callers that wait for the outbox to drain or stall.
    wakeup: WaitQueue,
}

/// What the task remembers between its steps.
struct Progress {
    uploader: Uploader,
    wait: Wait,
    was_paused: bool,
    /// When to try again to save files that could not be stored locally, if there are any.
    save_at: Option<Instant>,
}

/// What the uploader waits for before its next step.
#[derive(Clone, Copy)]
enum Wait {
    Nothing,
    /// New entries, or this time.
    Change(Option<Instant>),
    /// More entries, to send along with those that have just been queued.
    Batch(Instant),
    /// The end of the delay after a failure. New entries do not shorten it.
    Retry(Instant),
}

#[derive(Default)]
struct PushState {
    stopped: bool,
    /// Entries were added since the outbox was last read.
    has_new_entries: bool,
    /// Whether the current backoff should be cut short.
    retry_requested: bool,
    /// The number of callers blocked in [`Pusher::wait`].
    waiters: usize,
    /// Whether the next step should send everything without delay.
    flush_requested: bool,
    stall: Option<Stall>,
}

/// The last failure of the changes that are still unsent.
struct Stall {
    kind: ErrorKind,
    reason: String,
    needs_login: bool,
    at: Instant,
    /// The bytes that had been uploaded by then.
    sent_bytes: u64,
}

impl Pusher {
    /// Starts uploading the outbox to the server.
    pub fn start(deps: SyncDeps, conflicts: ConflictSettings) -> Result<Self> {
        let uploader = Uploader::new(deps, conflicts, Instant::now());
        let shared = Arc::new(PushTask {
            mirror: uploader.mirror.clone(),
            chunk_upload: uploader.chunk_upload.clone(),
            resolutions: uploader.resolutions.clone(),
            state: Mutex::default(),
            task: Task::new(&POOL),
            wakeup: WaitQueue::new(),
        });

        let weak = Arc::downgrade(&shared);
        let wake = move || {
            if let Some(shared) = weak.upgrade() {
                // Wake the task only for the first entry since it last read the outbox, rather
                // than for each of thousands of new files.
                let mut state = shared.state.lock();
                if !state.has_new_entries {
                    state.has_new_entries = true;
                    shared.task.wake();
                }
            }
        };
        shared.mirror.set_queue_listener(Box::new(wake.clone()));
        // Closing a database may queue nothing, but releases the updates that have waited for it.
        uploader.drive().files_in_use().set_close_listener(wake);

        uploader.drive().unsaved().set_retry_task(shared.task);

        let mut progress = Progress {
            uploader,
            wait: Wait::Nothing,
            was_paused: false,
            save_at: None,
        };
        let worker = Worker::attach(shared.task, &shared, move |task| task.step(&mut progress))?;
        shared.task.wake();
        Ok(Self { shared, worker })
    }

    /// Returns the list of uploads, and their controls.
    pub fn uploads(&self) -> &Uploads {
        &self.shared.chunk_upload.uploads
    }

    /// Returns the state of the outbox.
    pub fn status(&self) -> Result<PushStatus> {
        let sent_bytes = self.shared.chunk_upload.sent_bytes();
        let Resolutions {
            resolved,
            conflicts,
            ..
        } = *self.shared.resolutions.lock();
        let recovered = self.shared.mirror.recovered_count();

        let mirror = &self.shared.mirror;
        let entries = mirror.queue_state()?.len;
        let oldest_age = mirror.store.oldest_queued_at()?.map(|Timestamp(at)| {
            let age_ns = (mirror.now)().0.saturating_sub(at);
            Duration::from_nanos(age_ns.try_into().unwrap_or(0))
        });

        let state = self.shared.state.lock();
        let is_held = self.shared.mirror.is_held()?;
        let awaits_copies = self.uploads().awaits_copies()?;
        let (stall_kind, stall_reason) = if is_held {
            (None, Some(HELD_REASON.to_owned()))
        } else if let Some(reason) = self.uploads().pause_reason()? {
            (None, Some(reason))
        } else if awaits_copies {
            (None, Some(AWAITS_COPIES_REASON.to_owned()))
        } else if mirror.awaits_scan() && state.stall.is_none() {
            (None, Some(AWAITS_SCAN_REASON.to_owned()))
        } else {
            let stall = state.stall.as_ref();
            stall
                .map(|stall| (stall.kind, stall.reason.clone()))
                .unzip()
        };

        Ok(PushStatus {
            entries,
            oldest_age,
            stall_reason,
            stall_kind,
            is_held,
            needs_login: state.stall.as_ref().is_some_and(|stall| stall.needs_login),
            awaits_copies,
            sent_bytes,
            resolved,
            conflicts,
            recovered,
        })
    }

    /// Waits up to `timeout` for the outbox to drain. Returns true if the outbox is empty and all
    /// files are stored on this device.
    ///
    /// If some files cannot be stored ([`larder_drive::UnsavedFiles`]), this retries a few times
    /// and then returns false without waiting for the full `timeout`. It also returns false as soon
    /// as the server rejects this device's token.
    pub fn wait(&self, timeout: Duration) -> Result<bool> {
        let started = Instant::now();
        let deadline = started + timeout;
        let _waiter = Waiter::new(&self.shared);
        let drive = &self.shared.chunk_upload.drive;
        let mut retries = 0;
        loop {
            // Lock before reading the outbox, so that an upload that finishes afterward wakes this
            // thread.
            let mut state = self.shared.state.lock();
            let is_sent = self.shared.mirror.queue_state()?.len == 0;
            if is_sent && drive.unsaved().is_empty() {
                return Ok(true);
            }
            // An earlier rejection does not count, because the user may have logged in since.
            let is_rejected = |stall: &Stall| stall.needs_login && stall.at >= started;
            let needs_user = self.needs_user()? || state.stall.as_ref().is_some_and(is_rejected);
            let has_given_up = is_sent && retries == MAX_UNSAVED_RETRIES;
            if state.stopped || Instant::now() >= deadline || has_given_up || needs_user {
                return Ok(false);
            }

            let wake_at = if is_sent {
                retries += 1;
                drop(state);
                // Uploaded chunks can be evicted, so a full disk may have room again.
                drive.unsaved().retry();
                state = self.shared.state.lock();
                deadline.min(Instant::now() + UNSAVED_RETRY_DELAY)
            } else {
                deadline
            };
            self.shared.wakeup.wait_until(&mut state, wake_at);
        }
    }

    /// Immediately sends the entries that are waiting for their folders to go quiet, then waits up
    /// to `timeout` for the outbox to drain or stall. Returns true if entries are still being sent.
    pub fn flush(&self, timeout: Duration) -> Result<bool> {
        let deadline = Instant::now() + timeout;
        let mut state = self.shared.state.lock();
        state.flush_requested = true;
        self.shared.task.wake();
        loop {
            let is_sent = self.shared.mirror.queue_state()?.len == 0;
            let is_stalled = state.stall.is_some() || self.needs_user()?;
            if is_sent || state.stopped || is_stalled {
                return Ok(false);
            }
            let was_notified = self.shared.wakeup.wait_until(&mut state, deadline);
            if !was_notified {
                return Ok(true);
            }
        }
    }

    /// Sends the outbox without the usual delays, and waits for the next request, or for 100 ms.
    pub fn await_progress(&self) {
        let mut state = self.shared.state.lock();
        state.flush_requested = true;
        self.shared.task.wake();
        let deadline = Instant::now() + MAX_PROGRESS_WAIT;
        self.shared.wakeup.wait_until(&mut state, deadline);
    }

    /// Sends the outbox without the usual delays, because a writer is waiting for its disk space.
    /// Returns how the upload is going.
    pub fn expedite(&self) -> Result<UploadOutlook> {
        let is_sent = self.shared.mirror.queue_state()?.len == 0;
        let is_waiting = self.needs_user()? || self.uploads().awaits_copies()?;
        if is_sent || self.shared.chunk_upload.hold().is_some() || is_waiting {
            return Ok(UploadOutlook::Stopped);
        }

        let mut state = self.shared.state.lock();
        state.flush_requested = true;
        self.shared.task.wake();
        let Some(stall) = &state.stall else {
            return Ok(UploadOutlook::Progressing);
        };
        // A stall is cleared only when a whole batch has been sent, which can take hours.
        if self.shared.chunk_upload.sent_bytes() > stall.sent_bytes {
            return Ok(UploadOutlook::Progressing);
        }

        if stall.kind == ErrorKind::Unavailable && stall.at.elapsed() >= URGENT_RETRY_INTERVAL {
            state.retry_requested = true;
        }
        Ok(UploadOutlook::Failing)
    }

    /// Returns true if the unsent changes are held or paused, so that waiting would not help.
    fn needs_user(&self) -> Result<bool> {
        Ok(self.shared.mirror.is_held()? || self.uploads().pause_reason()?.is_some())
    }

    /// Sends the held changes, or drops them if `discard` is set. See [`Mirror::set_device`].
    pub fn end_hold(&self, discard: bool) -> Result<()> {
        if discard {
            self.shared.mirror.discard_held()?;
        } else {
            self.shared.mirror.send_held()?;
        }
        // The last failure was that of the previous login.
        self.shared.state.lock().stall = None;
        self.retry_now();
        Ok(())
    }

    /// Sets the policy for future conflicts.
    pub fn set_policy(&self, policy: ConflictPolicy) {
        self.shared.resolutions.lock().policy = policy;
    }

    /// Retries failed work immediately. Call this when the cause of a failure may have been
    /// resolved.
    pub fn retry_now(&self) {
        self.shared.state.lock().retry_requested = true;
        self.shared.task.wake();
    }

    /// Prevents further steps from starting. Call this before canceling calls to the server, so
    /// that the cancellation is not reported as a failure.
    pub fn stop(&self) {
        self.shared.state.lock().stopped = true;
    }

    /// Stops uploading and cancels all calls to the server.
    pub fn shut_down(&self) {
        self.worker.shut_down();
    }
}

impl Stoppable for PushTask {
    fn stop(&self) {
        self.state.lock().stopped = true;
        self.wakeup.notify_all();
        self.chunk_upload.stop();
        self.chunk_upload.origin.shut_down();
    }
}

/// A guard held by a caller that is waiting for the outbox to drain. No entry is delayed while it
/// exists.
struct Waiter<'a>(&'a PushTask);

impl<'a> Waiter<'a> {
    fn new(shared: &'a PushTask) -> Self {
        let mut state = shared.state.lock();
        state.waiters += 1;
        state.flush_requested = true;
        state.retry_requested = true;
        drop(state);
        shared.task.wake();
        Self(shared)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiters -= 1;
    }
}

impl PushTask {
    /// Does what is due, and returns when more will be.
    fn step(&self, progress: &mut Progress) -> Option<Instant> {
        if self.state.lock().stopped {
            return None;
        }

        // Retry files that did not fit on the disk when an application closed them.
        let unsaved = self.chunk_upload.drive.unsaved();
        if progress.save_at.is_some_and(|at| at <= Instant::now()) {
            progress.save_at = None;
            unsaved.retry();
        }
        if progress.save_at.is_none() && !unsaved.is_empty() {
            progress.save_at = Some(Instant::now() + UNSAVED_RETRY_INTERVAL);
        }

        progress.wait = self.remaining_wait(progress.wait);
        if matches!(progress.wait, Wait::Nothing) {
            let wait = self.upload(progress);
            progress.wait = self.remaining_wait(wait);
        }

        let upload_at = match progress.wait {
            Wait::Nothing => Some(Instant::now()),
            Wait::Change(until) => until,
            Wait::Batch(until) | Wait::Retry(until) => Some(until),
        };
        upload_at.into_iter().chain(progress.save_at).min()
    }

    /// Runs one step of the uploader.
    fn upload(&self, progress: &mut Progress) -> Wait {
        let uploader = &mut progress.uploader;
        self.forward_requests(uploader);

        // The next step may upload for an hour, and must not report an old pause meanwhile.
        if progress.was_paused && self.chunk_upload.check_pause().is_ok() {
            self.state.lock().stall = None;
        }
        let outcome = uploader.step(Instant::now());
        progress.was_paused = self.chunk_upload.check_pause().is_err();

        // Delays start now, however long the attempt took.
        let now = Instant::now();
        match outcome {
            StepOutcome::Sent => {
                if uploader.schedule.deferral_reason().is_none() {
                    self.state.lock().stall = None;
                }
                self.wakeup.notify_all();
                Wait::Nothing
            }
            StepOutcome::Skipped => Wait::Nothing,
            StepOutcome::Idle => {
                self.state.lock().stall = None;
                self.wakeup.notify_all();
                Wait::Change(None)
            }
            StepOutcome::Paused => {
                if let Err(reason) = self.chunk_upload.check_pause() {
                    self.record_stall(&reason);
                }
                Wait::Change(Some(now + RECHECK_INTERVAL))
            }
            StepOutcome::Deferred(delay) => {
                if let Some(reason) = uploader.schedule.deferral_reason() {
                    self.record_stall(reason);
                }
                Wait::Change(Some(now + delay))
            }
            StepOutcome::Failed(error, delay) => {
                self.record_stall(&error);
                Wait::Retry(now + delay)
            }
        }
    }

    /// Forwards requests from other threads to the schedule.
    fn forward_requests(&self, uploader: &mut Uploader) {
        let mut state = self.state.lock();
        let retry_requested = std::mem::take(&mut state.retry_requested);
        let flush_requested = std::mem::take(&mut state.flush_requested);
        if retry_requested {
            uploader.report(PushEvent::RetryNow);
        }
        if flush_requested || state.waiters > 0 {
            uploader.report(PushEvent::FlushRequested);
        }
    }

    /// Returns what is left of `wait`, given the time and the requests from other threads.
    fn remaining_wait(&self, wait: Wait) -> Wait {
        let now = Instant::now();
        let mut state = self.state.lock();
        let is_urgent = state.retry_requested || state.flush_requested;
        let is_over = match wait {
            Wait::Nothing => return wait,
            Wait::Retry(until) => state.retry_requested || until <= now,
            _ if is_urgent => true,
            Wait::Change(_) if state.has_new_entries && state.waiters == 0 => {
                return Wait::Batch(now + BATCH_WINDOW);
            }
            Wait::Change(until) => state.has_new_entries || until.is_some_and(|at| at <= now),
            Wait::Batch(until) => until <= now,
        };
        if !is_over {
            return wait;
        }

        // Clear this flag only now, so that entries added during the wait do not wake the task.
        state.has_new_entries = false;
        Wait::Nothing
    }

    fn record_stall(&self, error: &Error) {
        let mut state = self.state.lock();
        if state.stopped {
            return;
        }

        let reason = error.to_string();
        if state
            .stall
            .as_ref()
            .is_none_or(|last| last.reason != reason)
        {
            tracing::warn!(%error, "upload stalled");
            self.wakeup.notify_all();
        } else if needs_login(error) {
            self.wakeup.notify_all();
        }
        state.stall = Some(Stall {
            kind: error.kind(),
            reason,
            needs_login: needs_login(error),
            at: Instant::now(),
            sent_bytes: self.chunk_upload.sent_bytes(),
        });
    }
}
