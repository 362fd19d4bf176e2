//! Claimed → acknowledged, deferred or rewritten: sends entries, and acts on the answer of the server.
//!
//! It never decides when: it reports what happens to the [`PushSchedule`], and does what that says.
//! `conflict` finds the replacement of a refused entry.

use super::batch::{Batch, folders_of};
use super::chunk_upload::ChunkUpload;
use super::{ConflictSettings, Label};
use crate::{ConflictPolicy, Mirror, ResolveOptions, RetryStage, SyncParts};
use larder_core::{ChunkId, Error, ErrorKind, QueuedEntry, Result};
use larder_drive::Drive;
use larder_drive::conflict::Conflict;
use larder_policy::push::{PushAction, PushEvent};
use larder_policy::retry::BASE;
use larder_policy::{PushSchedule, Tick};
use larder_protocol::{PUSHED_MAX, Refused, RemoteChange};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of times that an entry is sent again unchanged if the reason for its refusal is unknown.
const TRIES: u32 = 3;
/// Maximum number of rewrites of an entry, besides one for each of its steps: recreating a deleted folder
/// takes one rewrite.
const REWRITES_MAX: u32 = 64;
/// The number of retries for unreadable content after which the rest of it is saved. They take about a
/// minute, in which a disk may come back. If it is not certain then what is lost, as many follow.
const LOST_TRIES: u32 = 10;
/// Maximum number of times that the server may report chunks of one entry as missing although they were sent.
const REFUSALS_MAX: u32 = 4096;
/// Pages that are requested at a time to reconcile mirror and server.
const RECONCILED_PAGES: usize = 4;

/// The outcome of a step.
#[derive(Debug)]
pub enum StepOutcome {
    /// Entries were sent, and there may be more.
    Sent,
    /// An entry was deferred, and there may be more to send.
    Skipped,
    /// The outbox is empty.
    Idle,
    /// Pushes are paused.
    Paused,
    /// All entries wait. The next one is due after this time.
    Deferred(Duration),
    /// The step failed, and is retried after this time.
    Failed(Error, Duration),
}

/// How often an entry was refused, by reason.
#[derive(Clone, Copy, Default)]
struct Refusals {
    /// Neither a rewrite nor its chunks were a remedy.
    unresolved: u32,
    rewrites: u32,
    /// The server lacked chunks.
    lacks: u32,
}

/// How refusals are resolved, and how many were. Other threads see this while a step runs.
#[derive(Clone, Copy, Default)]
pub(super) struct Resolutions {
    pub(super) policy: ConflictPolicy,
    pub(super) resolved: u64,
    /// Those that were recorded. Many refusals need no record, such as those of equal files.
    pub(super) conflicts: u64,
}

/// Sends the outbox of a mirror, in steps that the caller times. [`crate::Pusher`] calls it from a thread.
pub struct Uploader {
    pub(super) chunk_upload: Arc<ChunkUpload>,
    pub(super) mirror: Arc<Mirror>,
    pub(super) resolutions: Arc<Mutex<Resolutions>>,
    pub(super) schedule: PushSchedule,
    label: Label,
    recovered: Label,
    begun: Instant,
    /// The start of the last step.
    now: Tick,
    /// The number of the first entry that the schedule does not know.
    unreported: u64,
    /// By the number of the entry.
    refusals: BTreeMap<u64, Refusals>,
    /// The most entries of a request: twice as many as were accepted before the last refusal. If another
    /// device has uploaded the same tree, every entry is refused, and with a fixed size all entries behind it
    /// would be sent again each time.
    batch_max: usize,
}

impl Uploader {
    /// Creates an upload that begins at `begun`.
    pub fn new(parts: SyncParts, settings: ConflictSettings, begun: Instant) -> Self {
        let SyncParts { drive, mirror, origin, .. } = parts;
        let ConflictSettings { label, recovered, policy } = settings;
        Self {
            chunk_upload: Arc::new(ChunkUpload::new(drive, origin)),
            mirror,
            resolutions: Arc::new(Mutex::new(Resolutions { policy, ..Resolutions::default() })),
            schedule: PushSchedule::default(),
            label,
            recovered,
            begun,
            now: Tick(0),
            unreported: 0,
            refusals: BTreeMap::new(),
            batch_max: PUSHED_MAX,
        }
    }

    /// Returns the number of bytes of content that the server accepted.
    pub fn sent_bytes(&self) -> u64 {
        self.chunk_upload.sent_bytes()
    }

    /// Reports an event to the schedule.
    pub fn report(&mut self, event: PushEvent<'_>) {
        self.schedule.handle(self.now, event);
    }

    pub(super) fn drive(&self) -> &Drive {
        &self.chunk_upload.drive
    }

    /// Sends one request if the schedule allows it, then reconciles a part of the folders in doubt.
    pub fn step(&mut self, now: Instant) -> StepOutcome {
        self.now = Tick(0).after(now.saturating_duration_since(self.begun));
        let sent_bytes = self.sent_bytes();
        let outcome = self.try_step();
        // Chunks stay at the server, so the upload of a large file goes on even if it crashes repeatedly.
        if self.sent_bytes() > sent_bytes || matches!(outcome, Ok(StepOutcome::Sent)) {
            self.report(PushEvent::Progressed);
        }
        outcome.unwrap_or_else(|error| {
            if error.kind() == ErrorKind::Denied {
                self.mirror.check_permission();
            }
            self.report(PushEvent::Failed(self.drive().jitter()));
            StepOutcome::Failed(error, self.wait())
        })
    }

    fn try_step(&mut self) -> Result<StepOutcome> {
        self.report_new_entries()?;
        let outcome = match self.schedule.next(self.now) {
            PushAction::Send => self.send_batch()?,
            PushAction::AwaitRest => StepOutcome::Deferred(self.wait()),
            PushAction::BackOff => return Ok(StepOutcome::Deferred(self.wait())),
        };
        let compare = || self.mirror.compare_some(RECONCILED_PAGES);
        match outcome {
            StepOutcome::Sent => match compare() {
                Ok(_) => {}
                // Changes come first. Once there are none, this is retried, and its error is reported.
                Err(error) => tracing::debug!(%error, "reconciling failed; retrying later"),
            },
            StepOutcome::Idle | StepOutcome::Deferred(_) if !compare()? => return Ok(StepOutcome::Sent),
            StepOutcome::Idle => {
                self.refusals.clear();
                self.report(PushEvent::Emptied);
            }
            _ => {}
        }
        Ok(outcome)
    }

    /// Returns the time until the schedule has something to do.
    fn wait(&self) -> Duration {
        self.schedule.wake_at().map_or(BASE, |at| at.since(self.now))
    }

    fn report_new_entries(&mut self) -> Result<()> {
        let end = self.mirror.store.queue_state()?.next;
        while self.unreported < end {
            let page = self.mirror.store.queued(self.unreported, PUSHED_MAX)?;
            for entry in &page {
                self.report(PushEvent::Queued(entry, &folders_of(entry, &self.mirror.store)?));
            }
            self.unreported = page.last().map_or(end, |last| last.number + 1);
        }
        Ok(())
    }

    pub(super) fn next_batch(&mut self) -> Result<Batch> {
        Batch::next(&self.mirror.store, &mut self.schedule, self.now, self.batch_max)
    }

    fn send_batch(&mut self) -> Result<StepOutcome> {
        let mut batch = self.next_batch()?;
        if batch.entries.is_empty() {
            self.report(PushEvent::CutEnded);
            let is_idle = batch.passed.is_empty() && self.schedule.wake_at().is_none();
            return Ok(if is_idle { StepOutcome::Idle } else { StepOutcome::Deferred(self.wait()) });
        }
        if self.chunk_upload.check_pause().is_err() {
            return Ok(StepOutcome::Paused);
        }
        if self.send_replaced(&batch)? {
            return Ok(StepOutcome::Skipped);
        }
        let entry = batch.entries[0].number;
        let _span = tracing::debug_span!("push", entry, entries = batch.entries.len()).entered();
        let attempted_bytes = self.chunk_upload.attempted_bytes();
        let entries = match self.claim(&mut batch) {
            Ok(entries) => entries,
            Err(error) => return self.defer_unsent(&batch.entries, error, attempted_bytes),
        };
        let answer = self.mirror.push(&entries)?;
        tracing::debug!(accepted = answer.done, "entries sent");
        if batch.is_last && answer.done == entries.len() {
            self.report(PushEvent::CutEnded);
        }
        let accepted = if answer.refused.is_some() { answer.done } else { self.batch_max };
        self.batch_max = (2 * accepted).clamp(1, PUSHED_MAX);
        self.acknowledged(&entries[..answer.done]);
        let Some((why, news)) = answer.refused else { return Ok(StepOutcome::Sent) };
        let entry = &entries[answer.done];
        match why {
            // The entry may be accepted in a batch of its own.
            Refused::Failed(error) if is_temporary(error.kind()) && answer.done > 0 => {
                tracing::debug!(entry = entry.number, %error, "retrying the rest of the batch");
                Ok(StepOutcome::Sent)
            }
            Refused::Failed(error) => self.refused(entry, error, news),
            Refused::Lacks(ids) => self.send_lacked(entry, &ids),
        }
    }

    pub(super) fn acknowledged(&mut self, entries: &[QueuedEntry]) {
        for entry in entries {
            self.refusals.remove(&entry.number);
        }
        self.report(PushEvent::Acknowledged(entries));
    }

    fn refusals_of(&mut self, entry: &QueuedEntry) -> &mut Refusals {
        self.refusals.entry(entry.number).or_default()
    }

    /// Sends the chunks for lack of which the server has refused an entry.
    fn send_lacked(&mut self, entry: &QueuedEntry, ids: &[ChunkId]) -> Result<StepOutcome> {
        let refusals = self.refusals_of(entry);
        refusals.lacks += 1;
        if refusals.lacks >= REFUSALS_MAX {
            return Err(Error::unavailable("the server repeatedly lost chunks that it had received"));
        }
        let attempted_bytes = self.chunk_upload.attempted_bytes();
        match self.chunk_upload.send_refused(entry, ids) {
            Ok(()) => Ok(StepOutcome::Sent),
            Err(error) => self.defer_unsent(slice::from_ref(entry), error, attempted_bytes),
        }
    }

    /// Defers or rewrites an entry that the server refused because of `error`.
    ///
    /// # Errors
    /// `error` itself, if it affects all entries alike.
    pub(super) fn refused(
        &mut self,
        entry: &QueuedEntry,
        error: Error,
        news: Vec<RemoteChange>,
    ) -> Result<StepOutcome> {
        match error.kind() {
            kind if kind.is_full() && entry.needs_room() => {
                self.mirror.reopen(slice::from_ref(entry))?;
                self.report(PushEvent::NoRoom(entry, self.named(entry, &error), 0));
                Ok(StepOutcome::Skipped)
            }
            kind if affects_all(kind) => Err(error),
            kind if is_temporary(kind) => Ok(self.defer(entry, &error)),
            _ => self.resolve(entry, &error, news),
        }
    }

    /// Rewrites a refused entry, or defers it. Each refusal counts, so that this ends: after too many
    /// rewrites, the content goes into the recovery folder.
    fn resolve(
        &mut self,
        entry: &QueuedEntry,
        error: &Error,
        news: Vec<RemoteChange>,
    ) -> Result<StepOutcome> {
        let rewrites_max = REWRITES_MAX.saturating_add(entry.steps.len() as u32);
        let Refusals { unresolved, rewrites, .. } = *self.refusals_of(entry);
        let stage = match unresolved {
            _ if rewrites >= rewrites_max => RetryStage::Over,
            TRIES.. => RetryStage::None,
            _ => RetryStage::Some,
        };
        let mut noted = 0;
        let rewritten = match self.with_options(stage, |how| self.mirror.resolve(entry, error, &news, how)) {
            Ok(Some(instead)) => {
                tracing::info!(entry = entry.number, %error, ?instead, "resolving a conflict");
                noted = instead.records.iter().filter(|op| Conflict::is_noted_by(op)).count() as u64;
                self.mirror.rewrite(instead, news)
            }
            Ok(None) => Err(Error::new(error.kind(), error.what())),
            Err(error) => Err(error),
        };
        match rewritten {
            Ok(()) => {}
            // The entry may be resolved later. Others do not have to wait for it.
            Err(error) if !affects_all(error.kind()) && !is_temporary(error.kind()) => {
                self.refusals_of(entry).unresolved += 1;
                return Ok(self.defer(entry, &error));
            }
            Err(error) => return Err(error),
        }
        self.refusals_of(entry).rewrites += 1;
        let mut resolutions = self.resolutions.lock();
        resolutions.resolved += 1;
        resolutions.conflicts += noted;
        drop(resolutions);
        // The recovery folder was refused, too: from now on the entry is retried like any other failure.
        let is_over = rewrites >= rewrites_max.saturating_mul(2);
        Ok(if is_over { self.defer(entry, error) } else { StepOutcome::Sent })
    }

    /// Calls `resolve` with the options for a conflict that is found now.
    pub(super) fn with_options<T>(
        &self,
        stage: RetryStage,
        resolve: impl FnOnce(&ResolveOptions<'_>) -> T,
    ) -> T {
        let at = self.drive().now();
        let policy = self.resolutions.lock().policy;
        resolve(&ResolveOptions {
            label: &(self.label)(at),
            recovered: &(self.recovered)(at),
            policy,
            stage,
            at,
        })
    }

    pub(super) fn defer(&mut self, entry: &QueuedEntry, error: &Error) -> StepOutcome {
        self.report(PushEvent::Deferred(entry, self.named(entry, error)));
        StepOutcome::Skipped
    }

    /// Defers those of `entries` whose own chunks cannot be sent. `attempted_bytes` is the count from before
    /// the attempt that failed with `error`.
    ///
    /// # Errors
    /// `error` itself, if it does not concern single entries.
    fn defer_unsent(
        &mut self,
        entries: &[QueuedEntry],
        error: Error,
        attempted_bytes: u64,
    ) -> Result<StepOutcome> {
        if !affects_chunks(error.kind()) {
            return Err(error);
        }
        let with_content: Vec<&QueuedEntry> = entries.iter().filter(|entry| entry.has_content()).collect();
        if let [only] = with_content[..] {
            self.defer_content(only, &error, attempted_bytes)?;
            return Ok(StepOutcome::Skipped);
        }
        let mut is_found = false;
        for entry in with_content {
            if is_found && self.schedule.lacks_room_for(entry) {
                continue;
            }
            let attempted_bytes = self.chunk_upload.attempted_bytes();
            match self.chunk_upload.send_lacking(slice::from_ref(entry)) {
                Err(error) if affects_chunks(error.kind()) => {
                    self.defer_content(entry, &error, attempted_bytes)?;
                    is_found = true;
                }
                outcome => outcome?,
            }
        }
        if is_found { Ok(StepOutcome::Skipped) } else { Err(error) }
    }

    /// Defers an entry whose chunks cannot be sent. If the server has no room for them, the entry is
    /// reopened: later writes are merged into it, and a deletion cancels it.
    fn defer_content(&mut self, entry: &QueuedEntry, error: &Error, attempted_bytes: u64) -> Result<()> {
        if !error.kind().is_full() {
            if error.kind() == ErrorKind::Corrupt && self.offer(entry, Some(&[]))? {
                return Ok(());
            }
            if let Some(instead) = self.mirror.without_server_content(entry) {
                return self.mirror.rewrite(instead, Vec::new());
            }
            self.refusals_of(entry).unresolved += 1;
            let is_tried = self.refusals_of(entry).unresolved.is_multiple_of(LOST_TRIES);
            if error.kind() == ErrorKind::Corrupt && is_tried && self.salvage(entry)? {
                return Ok(());
            }
            self.defer(entry, error);
            return Ok(());
        }
        let wasted_bytes = self.chunk_upload.attempted_bytes() - attempted_bytes;
        if let Some(claimed) = self.mirror.claimed(entry.number)?
            && !self.mirror.is_blocked(&claimed)?
        {
            // The server may have applied it although the answer was lost. Sending it again is idempotent,
            // and shows that.
            let pushed = self.mirror.push(slice::from_ref(&claimed))?;
            if pushed.done > 0 {
                self.acknowledged(&[claimed]);
                return Ok(());
            }
            self.mirror.reopen(slice::from_ref(&claimed))?;
        }
        self.report(PushEvent::NoRoom(entry, self.named(entry, error), wasted_bytes));
        Ok(())
    }

    /// Adds the path that an entry concerns to an error. Users do not know node ids.
    fn named(&self, entry: &QueuedEntry, error: &Error) -> Error {
        let why = match error.kind() {
            ErrorKind::NotFound => "it no longer exists on the server, or its folder does not".to_owned(),
            ErrorKind::Conflict | ErrorKind::Exists => {
                "it conflicts with a newer change on the server".to_owned()
            }
            kind if kind.is_full() => format!("the server has no room for it: {}", error.what()),
            _ => error.to_string(),
        };
        let what = match self.mirror.about(entry) {
            Ok(Some(path)) => format!("{path}: {why}"),
            Ok(None) | Err(_) => why,
        };
        Error::new(error.kind(), what)
    }
}

/// Returns true for errors that concern only the entry whose chunks are sent.
fn affects_chunks(kind: ErrorKind) -> bool {
    kind.is_full() || matches!(kind, ErrorKind::Corrupt | ErrorKind::Internal)
}

/// Returns true for errors that affect all entries alike.
fn affects_all(kind: ErrorKind) -> bool {
    kind.is_full() || matches!(kind, ErrorKind::Denied | ErrorKind::ReadOnly)
}

/// Returns true for errors that pass, or that a user has to correct.
fn is_temporary(kind: ErrorKind) -> bool {
    use ErrorKind::{Corrupt, Internal, Locked, OutOfMemory, RateLimited, Unavailable, Unsupported};
    let passes = matches!(kind, Unavailable | RateLimited | OutOfMemory | Locked);
    passes || affects_all(kind) || matches!(kind, Corrupt | Internal | Unsupported)
}
