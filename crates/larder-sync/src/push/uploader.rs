//! Sends entries and handles the server's response.
//!
//! This module makes no timing decisions. It reports events to the [`PushSchedule`] and follows its
//! instructions. Rewrites for rejected entries come from `conflict`.

use super::ConflictSettings;
use super::batch::{Batch, BatchLimits};
use super::chunk_upload::ChunkUploader;
use super::entry_facts::{changed_folders, contents};
use super::paused::PausedEntries;
use super::uploads::Uploads;
use crate::outbox::databases::TrackedDatabase;
use crate::outbox::{QueueState, Rewrite};
use crate::{ConflictPolicy, LabelFn, Mirror, MirrorPush, ResolveOptions, RetryStage, SyncDeps};
use larder_core::{ChunkId, Error, ErrorKind, FailedStep, QueuedEntry, Result};
use larder_device_proto::{LaterConflict, MAX_PUSH_ENTRIES, PushRejection, RemoteChange};
use larder_drive::Drive;
use larder_drive::conflict::Conflict;
use larder_policy::push::{PushAction, PushEvent};
use larder_policy::retry::BASE_DELAY;
use larder_policy::{Hold, PushSchedule, Tick};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of times that an entry is resent unchanged when the reason for its rejection is
/// unknown.
const MAX_UNRESOLVED_RETRIES: u32 = 3;
/// Maximum number of rewrites of an entry. One more is allowed for each step in the entry, because
/// recreating a deleted folder takes a rewrite.
const MAX_REWRITES: u32 = 64;
/// The number of retries for unreadable content before the readable part is salvaged. The retries
/// take about a minute, which gives a disk time to come back. If it is still unclear what is lost,
/// another round of retries follows.
const RETRIES_BEFORE_SALVAGE: u32 = 10;
/// Maximum number of times that the server may reject one entry for missing chunks that have
/// already been uploaded.
const MAX_MISSING_CHUNK_REJECTIONS: u32 = 4096;
/// From this many conflicts in a cut, more are likely to follow.
const MANY_CONFLICTS: u32 = 4;

/// The outcome of a step.
#[derive(Debug)]
pub enum StepOutcome {
    /// Entries were sent, and there may be more.
    Sent,
    /// An entry was deferred, paused or canceled, and there may be more to send.
    Skipped,
    /// The outbox is empty, apart from the entries that wait for a paused file.
    Idle,
    /// Pushes are paused, or the outbox [is held](Mirror::is_held) or waits for a scan.
    Paused,
    /// All entries are waiting. The next one is due after this delay.
    Deferred(Duration),
    /// The step failed, and will be retried after this delay.
    Failed(Error, Duration),
}

/// How many times an entry was rejected, by reason.
#[derive(Clone, Copy, Default)]
struct Rejections {
    /// Rejections that neither a rewrite nor uploading chunks could fix.
    unresolved: u32,
    rewrites: u32,
    /// Rejections because of missing chunks.
    missing_chunks: u32,
}

/// The conflict policy and resolution counters, shared with other threads while a step runs.
#[derive(Clone, Copy, Default)]
pub(super) struct Resolutions {
    pub(super) policy: ConflictPolicy,
    pub(super) resolved: u64,
    /// Resolutions that were recorded as conflicts. Many rejections need no record, such as
    /// rejections of identical files.
    pub(super) conflicts: u64,
}

/// Pushes a mirror's outbox one step at a time, with the caller controlling the timing.
/// [`crate::Pusher`] drives it in the background.
pub struct Uploader {
    /// The list of uploads, and their controls.
    pub uploads: Arc<Uploads>,
    /// The entries that the last batch has left out because of a pause.
    pub(super) paused: PausedEntries,
    pub(super) chunk_upload: Arc<ChunkUploader>,
    pub(super) mirror: Arc<Mirror>,
    pub(super) resolutions: Arc<Mutex<Resolutions>>,
    /// Decides when entries are sent, and knows which of them the server has rejected.
    pub schedule: PushSchedule,
    label: LabelFn,
    recovery_folder: LabelFn,
    started_at: Instant,
    /// The schedule's time. It advances at the start of each step, and during a long upload.
    pub(super) now: Tick,
    /// When `now` was last set.
    now_set_at: Instant,
    /// True if the last step has interrupted its batch for smaller entries.
    was_overtaken: bool,
    /// The number of the first entry not yet reported to the schedule.
    first_unreported: u64,
    /// Rejection counts, keyed by entry number.
    rejections: BTreeMap<u64, Rejections>,
    /// Maximum number of entries per request: twice the number that the last rejected request has
    /// dealt with. If conflicts can only be found one at a time, a fixed size would resend all the
    /// following entries for each of them.
    max_batch_len: usize,
    /// The number of entries that have been rewritten since the last cut was finished.
    rewritten_in_cut: u32,
    /// The state of the outbox after the last step.
    last_queue: Option<QueueState>,
}

impl Uploader {
    /// Creates an uploader whose clock starts at `started_at`.
    pub fn new(deps: SyncDeps, settings: ConflictSettings, started_at: Instant) -> Self {
        let SyncDeps {
            drive,
            mirror,
            origin,
            recovery_folder,
            ..
        } = deps;
        let ConflictSettings { label, policy } = settings;
        let uploads = Arc::new(Uploads::new(drive.clone(), mirror.clone()));
        Self {
            chunk_upload: Arc::new(ChunkUploader::new(drive, origin, uploads.clone())),
            uploads,
            paused: PausedEntries::default(),
            mirror,
            resolutions: Arc::new(Mutex::new(Resolutions {
                policy,
                ..Resolutions::default()
            })),
            schedule: PushSchedule::default(),
            label,
            recovery_folder,
            started_at,
            now: Tick(0),
            now_set_at: started_at,
            was_overtaken: false,
            first_unreported: 0,
            rejections: BTreeMap::new(),
            max_batch_len: MAX_PUSH_ENTRIES,
            rewritten_in_cut: 0,
            last_queue: None,
        }
    }

    /// Returns the number of bytes of content that the server accepted.
    pub fn sent_bytes(&self) -> u64 {
        self.chunk_upload.sent_bytes()
    }

    /// Reports an event to the schedule.
    pub fn report(&mut self, event: PushEvent<'_>) {
        if let PushEvent::Deferred(entry, _) | PushEvent::NoSpace(entry, ..) = &event {
            let files = contents(entry).map(|(file, _)| file);
            self.uploads.progress.lock().blocked.extend(files);
        }
        if let PushEvent::CutFinished = event {
            self.rewritten_in_cut = 0;
        }
        self.schedule.handle(self.now, event);
    }

    pub(super) fn drive(&self) -> &Drive {
        &self.chunk_upload.drive
    }

    /// Sends one request if the schedule allows it, then refreshes some outdated items.
    pub fn step(&mut self, now: Instant) -> StepOutcome {
        self.now = Tick(0).after(now.saturating_duration_since(self.started_at));
        self.now_set_at = Instant::now();
        let sent_bytes = self.sent_bytes();
        let mut outcome = self.try_step();
        if self.chunk_upload.take_interruption() {
            // Start a new cut, because a deletion can only cancel an entry in its own cut.
            self.report(PushEvent::Reopened);
            self.was_overtaken = false;
            outcome = self.uploads.save_progress().map(|()| StepOutcome::Skipped);
        }

        // Held deletions in other projects may wait for the entries that have just left.
        let queue = self.mirror.queue_state().ok();
        if std::mem::replace(&mut self.last_queue, queue) != queue {
            self.mirror.wake_siblings();
        }

        self.uploads.progress.lock().active.clear();
        match outcome {
            Ok(StepOutcome::Idle) => self.mirror.store.set_uploading(false),
            Ok(StepOutcome::Paused) | Err(_) => {
                // A metered network and a time window count as being offline.
                let is_paused = self.chunk_upload.hold() == Some(Hold::Paused);
                self.mirror.store.set_uploading(is_paused);
            }
            Ok(_) => {}
        }

        // Uploaded chunks stay on the server, so a large upload makes progress even if it is
        // interrupted repeatedly.
        if self.sent_bytes() > sent_bytes || matches!(outcome, Ok(StepOutcome::Sent)) {
            self.report(PushEvent::Progressed);
        }

        match outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                if error.kind() == ErrorKind::Denied {
                    self.mirror.check_permission();
                }
                self.report(PushEvent::Failed(self.drive().jitter()));
                StepOutcome::Failed(error, self.time_until_wake())
            }
        }
    }

    fn try_step(&mut self) -> Result<StepOutcome> {
        if self.mirror.is_held()? {
            return Ok(StepOutcome::Paused);
        }

        self.report_new_entries()?;
        let outcome = match self.schedule.next(self.now) {
            PushAction::Send => self.send_batch()?,
            PushAction::AwaitQuiet => StepOutcome::Deferred(self.time_until_wake()),
            PushAction::BackOff => return Ok(StepOutcome::Deferred(self.time_until_wake())),
        };

        match outcome {
            StepOutcome::Sent => {
                // Pushing takes priority. Once the outbox is idle, this is retried and its error is
                // reported.
                if let Err(error) = self.mirror.refresh_some() {
                    tracing::debug!(%error, "refreshing failed; retrying later");
                }
            }
            StepOutcome::Idle | StepOutcome::Deferred(_) => {
                let is_current = self.mirror.refresh_some()?;
                if !is_current {
                    // Count this as progress, so that the next step follows without a delay.
                    return Ok(StepOutcome::Sent);
                }
                if matches!(outcome, StepOutcome::Idle) {
                    self.uploads.record_idle(&self.paused)?;
                    if let Some(deadlock) = self.mirror.find_deadlock()? {
                        if self.chunk_upload.check_pause().is_err() {
                            return Ok(StepOutcome::Paused);
                        }
                        if deadlock.resolve()? {
                            return Ok(StepOutcome::Skipped);
                        }
                    }
                    self.rejections.clear();
                    self.report(PushEvent::Emptied);
                    self.mirror.report_copies()?;
                }
            }
            _ => {}
        }
        Ok(outcome)
    }

    /// Returns the time until the schedule has something to do.
    fn time_until_wake(&self) -> Duration {
        self.schedule
            .wake_at()
            .map_or(BASE_DELAY, |at| at.since(self.now))
    }

    /// Tells the schedule what has happened since this step began.
    pub(super) fn update_schedule(&mut self) -> Result<()> {
        self.now = self.now.after(self.now_set_at.elapsed());
        self.now_set_at = Instant::now();
        self.schedule.release_due_entries(self.now);
        self.report_new_entries()
    }

    fn report_new_entries(&mut self) -> Result<()> {
        let end = self.mirror.store.queue_state()?.next_number;
        while self.first_unreported < end {
            let page = self
                .mirror
                .store
                .queued(self.first_unreported, MAX_PUSH_ENTRIES)?;
            for entry in &page {
                self.report(PushEvent::Queued(
                    entry,
                    &changed_folders(entry, &self.mirror.store)?,
                ));
            }
            self.first_unreported = page.last().map_or(end, |last| last.number + 1);
        }
        Ok(())
    }

    pub(super) fn next_batch(&mut self) -> Result<Batch> {
        self.paused = PausedEntries::read(self.uploads.facts())?;
        self.chunk_upload
            .set_known_pauses(self.paused.paths.clone());

        let limits = BatchLimits {
            max_len: self.max_batch_len,
            has_many_conflicts: self.rewritten_in_cut >= MANY_CONFLICTS,
        };
        Batch::next(
            &self.mirror.store,
            &self.paused,
            &mut self.schedule,
            self.now,
            limits,
        )
    }

    fn send_batch(&mut self) -> Result<StepOutcome> {
        if self.mirror.awaits_scan() {
            return self.send_withdrawals();
        }
        if let Err(error) = self.mirror.cancel_withdrawn() {
            let is_paused = self.chunk_upload.check_pause().is_err();
            return if is_paused {
                Ok(StepOutcome::Paused)
            } else {
                Err(error)
            };
        }

        let mut batch = self.next_batch()?;
        if batch.entries.is_empty() {
            let has_outbox_changed =
                self.chunk_upload.check_pause().is_ok() && self.probe_paused()?;
            if has_outbox_changed {
                return Ok(StepOutcome::Skipped);
            }

            self.report(PushEvent::CutFinished);
            let is_idle = batch.skipped.is_empty() && self.schedule.wake_at().is_none();
            return Ok(if is_idle {
                StepOutcome::Idle
            } else {
                StepOutcome::Deferred(self.time_until_wake())
            });
        }
        if self.chunk_upload.check_pause().is_err() {
            return Ok(StepOutcome::Paused);
        }

        // New files are not claimed along with later changes, so that deleting one still cancels it.
        let is_resuming = std::mem::take(&mut self.was_overtaken);
        if is_resuming && self.schedule.cut().end.is_none() {
            batch.keep_leading_additions();
        }

        // A probe restarts the cut, so a large file that keeps changing would never be complete.
        let has_outbox_changed = !is_resuming && self.probe_superseded(&mut batch)?;
        if has_outbox_changed {
            return Ok(StepOutcome::Skipped);
        }

        let entry = batch.entries[0].number;
        let _span = tracing::debug_span!("push", entry, entries = batch.entries.len()).entered();
        let attempted_bytes = self.chunk_upload.attempted_bytes();
        let entries = match self.claim(&mut batch) {
            Ok(Some(entries)) => entries,
            Ok(None) => return self.overtake(&batch.entries),
            Err(error) => return self.defer_unsent(&batch.entries, error, attempted_bytes),
        };
        let response = self.mirror.push(&entries)?;
        tracing::debug!(accepted = response.applied, "entries sent");

        if batch.is_last && response.applied == entries.len() {
            self.report(PushEvent::CutFinished);
        }
        let next_batch_len = if response.rejected.is_some() {
            2 * (response.applied + response.later_conflicts.len())
        } else {
            2 * self.max_batch_len
        };
        self.max_batch_len = next_batch_len.clamp(1, MAX_PUSH_ENTRIES);
        self.handle_response(&entries, response)
    }

    /// Sends the small entries that need not wait for the `uploading` ones.
    fn overtake(&mut self, uploading: &[QueuedEntry]) -> Result<StepOutcome> {
        self.was_overtaken = true;
        let entries = self.claim_overtaking(uploading)?;
        if entries.is_empty() {
            return Ok(StepOutcome::Skipped);
        }

        let attempted_bytes = self.chunk_upload.attempted_bytes();
        if let Err(error) = self.chunk_upload.upload_missing(&entries) {
            return self.defer_unsent(&entries, error, attempted_bytes);
        }
        let response = self.mirror.push(&entries)?;
        self.handle_response(&entries, response)
    }

    pub(super) fn handle_response(
        &mut self,
        entries: &[QueuedEntry],
        response: MirrorPush,
    ) -> Result<StepOutcome> {
        self.on_acknowledged(&entries[..response.applied]);

        let Some((rejection, changes)) = response.rejected else {
            return Ok(StepOutcome::Sent);
        };
        let entry = &entries[response.applied];
        match rejection {
            // The entry may be accepted in a batch of its own.
            PushRejection::Failed(error, _)
                if is_temporary(error.kind()) && response.applied > 0 =>
            {
                tracing::debug!(entry = entry.number, %error, "retrying the rest of the batch");
                Ok(StepOutcome::Sent)
            }
            PushRejection::Failed(error, step) => {
                let outcome = self.on_rejected(entry, error, step, changes)?;
                for conflict in response.later_conflicts {
                    let entry = &entries[conflict.entry];
                    // After an error, the entry is simply sent again.
                    if let Err(error) = self.resolve_later(entry, conflict) {
                        tracing::debug!(entry = entry.number, %error, "cannot resolve a conflict yet");
                    }
                }
                Ok(outcome)
            }
            PushRejection::MissingChunks(ids) => self.upload_missing_chunks(entry, &ids),
        }
    }

    pub(super) fn on_acknowledged(&mut self, entries: &[QueuedEntry]) {
        for entry in entries {
            self.rejections.remove(&entry.number);
            self.chunk_upload.record_acknowledged(entry);
        }
        self.report(PushEvent::Acknowledged(entries));
    }

    fn rejections_mut(&mut self, entry: &QueuedEntry) -> &mut Rejections {
        self.rejections.entry(entry.number).or_default()
    }

    /// Uploads the missing chunks that caused the server to reject an entry.
    fn upload_missing_chunks(
        &mut self,
        entry: &QueuedEntry,
        ids: &[ChunkId],
    ) -> Result<StepOutcome> {
        let rejections = self.rejections_mut(entry);
        rejections.missing_chunks += 1;
        if rejections.missing_chunks >= MAX_MISSING_CHUNK_REJECTIONS {
            return Err(Error::unavailable(
                "the server repeatedly lost chunks that it had received",
            ));
        }
        let attempted_bytes = self.chunk_upload.attempted_bytes();
        match self.chunk_upload.upload_for_rejected(entry, ids) {
            Ok(()) => Ok(StepOutcome::Sent),
            Err(error) => self.defer_unsent(slice::from_ref(entry), error, attempted_bytes),
        }
    }

    /// Defers or rewrites an entry that the server rejected with `error`.
    ///
    /// # Errors
    /// Returns `error` itself if it affects all entries.
    pub(super) fn on_rejected(
        &mut self,
        entry: &QueuedEntry,
        error: Error,
        step: Option<FailedStep>,
        changes: Vec<RemoteChange>,
    ) -> Result<StepOutcome> {
        match error.kind() {
            kind if kind.is_full() && entry.needs_space() => {
                self.mirror.reopen(slice::from_ref(entry))?;
                self.mirror.give_up_version(entry)?;
                let error = self.with_path(entry, &error);
                let wasted_bytes = 0;
                self.report(PushEvent::NoSpace(entry, error, wasted_bytes));
                Ok(StepOutcome::Skipped)
            }
            kind if affects_all(kind) => Err(error),
            kind if is_temporary(kind) => Ok(self.defer(entry, &error)),
            _ => match self.mirror.database_of(entry)? {
                Some(database) if !database.withheld.is_empty() => {
                    self.resolve_database(entry, &database)
                }
                // Only an added expectation has failed, and the response shows no reason. For
                // example, a mount on the server has created a journal, but not published it yet.
                Some(_) if step.is_some_and(|step| step.index >= entry.steps.len()) => {
                    Ok(self.defer(entry, &error))
                }
                _ => self.resolve(entry, &error, step, changes),
            },
        }
    }

    /// Resolves the conflict of a whole database, or defers `entry` while the database is open.
    fn resolve_database(
        &mut self,
        entry: &QueuedEntry,
        database: &TrackedDatabase,
    ) -> Result<StepOutcome> {
        let resolved = self.with_options(RetryStage::Retry, |options| {
            self.mirror
                .resolve_database(database, entry, options.label, options.policy)
        });
        let is_recorded = match resolved {
            Ok(is_recorded) => is_recorded,
            Err(error) if affects_all(error.kind()) => return Err(error),
            Err(error) => return Ok(self.defer(entry, &error)),
        };

        let mut resolutions = self.resolutions.lock();
        resolutions.resolved += 1;
        resolutions.conflicts += u64::from(is_recorded);
        Ok(StepOutcome::Sent)
    }

    /// Rewrites or defers a rejected entry. Every rejection is counted to guarantee termination:
    /// after too many rewrites, the content goes to the recovery folder.
    fn resolve(
        &mut self,
        entry: &QueuedEntry,
        error: &Error,
        step: Option<FailedStep>,
        changes: Vec<RemoteChange>,
    ) -> Result<StepOutcome> {
        let max_rewrites = MAX_REWRITES.saturating_add(entry.steps.len() as u32);
        let Rejections {
            unresolved,
            rewrites,
            ..
        } = *self.rejections_mut(entry);
        let stage = if rewrites >= max_rewrites {
            RetryStage::Recover
        } else if unresolved >= MAX_UNRESOLVED_RETRIES {
            RetryStage::GiveUp
        } else {
            RetryStage::Retry
        };

        let resolved = self.with_options(stage, |options| {
            self.mirror.resolve(entry, step, &changes, options)
        });
        let rewritten = match resolved {
            Ok(Some(rewrite)) => self.apply_rewrite(entry, step, rewrite, changes),
            // No rewrite was found, so the server's error stands.
            Ok(None) => Err(Error::new(error.kind(), error.message())),
            Err(error) => Err(error),
        };
        match rewritten {
            Ok(()) => {}
            // The entry may be resolved later. Others do not have to wait for it.
            Err(error) if !affects_all(error.kind()) && !is_temporary(error.kind()) => {
                self.rejections_mut(entry).unresolved += 1;
                return Ok(self.defer(entry, &error));
            }
            Err(error) => return Err(error),
        }

        // Rewrites beyond `max_rewrites` go to the recovery folder. If as many of those have been
        // rejected too, stop resending at once, and wait between attempts as for any other failure.
        let is_exhausted = rewrites >= max_rewrites.saturating_mul(2);
        if is_exhausted {
            return Ok(self.defer(entry, error));
        }
        Ok(StepOutcome::Sent)
    }

    /// Rewrites an entry whose conflict the server has reported along with an earlier rejection.
    fn resolve_later(&mut self, entry: &QueuedEntry, conflict: LaterConflict) -> Result<()> {
        // Only an actual rejection may bring an entry closer to the recovery folder.
        if self.rejections.contains_key(&entry.number) {
            return Ok(());
        }

        let rewrite = self.with_options(RetryStage::Retry, |options| {
            self.mirror.resolve_later(entry, &conflict, options)
        })?;
        match rewrite {
            Some(rewrite) => {
                self.apply_rewrite(entry, Some(conflict.step), rewrite, conflict.changes)
            }
            None => Ok(()),
        }
    }

    /// Replaces an entry, and counts the resolution.
    fn apply_rewrite(
        &mut self,
        entry: &QueuedEntry,
        step: Option<FailedStep>,
        rewrite: Rewrite,
        changes: Vec<RemoteChange>,
    ) -> Result<()> {
        tracing::info!(
            entry = entry.number,
            ?step,
            ?rewrite,
            "resolving a conflict"
        );
        let records = rewrite.records.iter();
        let conflict_count = records.filter(|op| Conflict::is_record_op(op)).count();
        self.mirror.rewrite(rewrite, changes)?;

        if self.rejections_mut(entry).rewrites == 0 {
            self.rewritten_in_cut += 1;
        }
        self.rejections_mut(entry).rewrites += 1;
        let mut resolutions = self.resolutions.lock();
        resolutions.resolved += 1;
        resolutions.conflicts += conflict_count as u64;
        Ok(())
    }

    /// Calls `resolve` with the options for a conflict found at the current time.
    pub(super) fn with_options<T>(
        &self,
        stage: RetryStage,
        resolve: impl FnOnce(&ResolveOptions<'_>) -> T,
    ) -> T {
        let at = self.drive().now();
        let policy = self.resolutions.lock().policy;
        resolve(&ResolveOptions {
            label: &(self.label)(at),
            recovery_folder: &(self.recovery_folder)(at),
            policy,
            stage,
            at,
        })
    }

    pub(super) fn defer(&mut self, entry: &QueuedEntry, error: &Error) -> StepOutcome {
        self.report(PushEvent::Deferred(entry, self.with_path(entry, error)));
        StepOutcome::Skipped
    }

    /// Defers the entries whose own chunks cannot be uploaded. `attempted_bytes` is the counter
    /// value from before the attempt that failed with `error`.
    ///
    /// # Errors
    /// Returns `error` itself if it is not specific to individual entries.
    fn defer_unsent(
        &mut self,
        entries: &[QueuedEntry],
        error: Error,
        attempted_bytes: u64,
    ) -> Result<StepOutcome> {
        if !is_specific_to_entry(error.kind()) {
            return Err(error);
        }

        let with_content: Vec<&QueuedEntry> =
            entries.iter().filter(|entry| entry.has_content()).collect();
        if let [only_entry] = with_content[..] {
            self.defer_content(only_entry, &error, attempted_bytes)?;
            return Ok(StepOutcome::Skipped);
        }

        // Upload each entry's chunks separately, to find out which entries cause the error.
        let mut found_culprit = false;
        for entry in with_content {
            if found_culprit && self.schedule.lacks_space_for(entry) {
                continue;
            }
            let attempted_bytes = self.chunk_upload.attempted_bytes();
            match self.chunk_upload.upload_missing(slice::from_ref(entry)) {
                Err(error) if is_specific_to_entry(error.kind()) => {
                    self.defer_content(entry, &error, attempted_bytes)?;
                    found_culprit = true;
                }
                outcome => outcome?,
            }
        }
        if found_culprit {
            Ok(StepOutcome::Skipped)
        } else {
            Err(error)
        }
    }

    /// Defers an entry whose chunks cannot be uploaded. If the server has no space for them, the
    /// entry is reopened, so that later writes are merged into it and a deletion cancels it.
    fn defer_content(
        &mut self,
        entry: &QueuedEntry,
        error: &Error,
        attempted_bytes: u64,
    ) -> Result<()> {
        if !error.kind().is_full() {
            return self.salvage_or_defer(entry, error);
        }

        let wasted_bytes = self.chunk_upload.attempted_bytes() - attempted_bytes;
        if let Some(claimed) = self.mirror.claimed(entry.number)?
            && !self.mirror.is_blocked(&claimed)?
        {
            // The server may have applied the entry even though the response was lost. Resending is
            // idempotent and reveals whether it did.
            let pushed = self.mirror.push(slice::from_ref(&claimed))?;
            if pushed.applied > 0 {
                self.on_acknowledged(&[claimed]);
                return Ok(());
            }
            self.mirror.reopen(slice::from_ref(&claimed))?;
        }
        self.mirror.give_up_version(entry)?;

        let error = self.with_path(entry, error);
        self.report(PushEvent::NoSpace(entry, error, wasted_bytes));
        Ok(())
    }

    /// Tries to send an entry without the chunks that cannot be uploaded, and otherwise defers it.
    fn salvage_or_defer(&mut self, entry: &QueuedEntry, error: &Error) -> Result<()> {
        let is_corrupt = error.kind() == ErrorKind::Corrupt;
        if is_corrupt {
            let may_be_hosted = true;
            let is_handled = self.push_without_chunks(entry, may_be_hosted)?;
            if is_handled {
                return Ok(());
            }
            self.mirror.give_up_version(entry)?;
        }
        if let Some(rewrite) = self.mirror.without_server_content(entry) {
            return self.mirror.rewrite(rewrite, Vec::new());
        }

        let rejections = self.rejections_mut(entry);
        rejections.unresolved += 1;
        if is_corrupt && rejections.unresolved.is_multiple_of(RETRIES_BEFORE_SALVAGE) {
            let is_handled = self.salvage(entry)?;
            if is_handled {
                return Ok(());
            }
        }

        self.defer(entry, error);
        Ok(())
    }

    /// Prefixes an error with the entry's path, since node ids mean nothing to users.
    fn with_path(&self, entry: &QueuedEntry, error: &Error) -> Error {
        let reason = match error.kind() {
            ErrorKind::NotFound => "it or its folder no longer exists on the server".to_owned(),
            ErrorKind::Conflict | ErrorKind::Exists => {
                "it conflicts with a newer change on the server".to_owned()
            }
            kind if kind.is_full() => {
                format!("the server has no space for it: {}", error.message())
            }
            _ => error.to_string(),
        };
        let description = match self.mirror.entry_path(entry) {
            Ok(Some(path)) => format!("{path}: {reason}"),
            Ok(None) | Err(_) => reason,
        };
        Error::new(error.kind(), description)
    }
}

/// Returns true for upload errors that concern only the entry whose chunks were being sent.
fn is_specific_to_entry(kind: ErrorKind) -> bool {
    kind.is_full() || matches!(kind, ErrorKind::Corrupt | ErrorKind::Internal)
}

/// Returns true for errors that affect all entries alike.
fn affects_all(kind: ErrorKind) -> bool {
    kind.is_full() || matches!(kind, ErrorKind::Denied | ErrorKind::ReadOnly)
}

/// Returns true for errors that are transient, or that a user has to correct.
fn is_temporary(kind: ErrorKind) -> bool {
    use ErrorKind::{
        Corrupt, Internal, Locked, OutOfMemory, RateLimited, Unavailable, Unsupported,
    };
    let is_transient = matches!(kind, Unavailable | RateLimited | OutOfMemory | Locked);
    is_transient || affects_all(kind) || matches!(kind, Corrupt | Internal | Unsupported)
}
