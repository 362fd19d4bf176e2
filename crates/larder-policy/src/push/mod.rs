//! Push scheduling: decides when outbox entries are sent, and tracks why the others are waiting.
//!
//! This is a pure state machine driven by `larder-sync`. The caller reports events with
//! [`PushSchedule::handle`], performs the action returned by [`PushSchedule::next`], and polls
//! again at [`PushSchedule::wake_at`] or after the next event. An entry waits for one of four
//! reasons:
//!
//! - Its folder is not *quiet* yet, so the entry is not part of a *cut* (`activity`).
//! - It is *deferred*, because the server temporarily rejected it (`deferrals`).
//! - It depends on an earlier entry that is waiting ([`DeferredEntries`]).
//! - The last attempt failed entirely, so all entries are backing off.
//!
//! `docs/design/sync.md` explains the constants. See also
//! `docs/decisions/0420-push-point-in-time-snapshots.md`.

mod activity;
mod deferrals;
mod deferred_entries;

use crate::Tick;
use crate::retry::{MAX_SYNC_DELAY, Retry};
use activity::Activity;
pub use activity::{BATCH_WINDOW, Cut};
use deferrals::Deferrals;
pub use deferred_entries::DeferredEntries;
use larder_core::{Error, NodeId, QueuedEntry};
use std::collections::BTreeSet;

/// An event concerning the outbox or an attempt to push it.
#[derive(Debug)]
pub enum PushEvent<'a> {
    /// An entry was added, or was moved to the end by a later write. The slice lists the folders in
    /// which it changes files.
    Queued(&'a QueuedEntry, &'a [NodeId]),
    /// A page of the outbox was read. Entries missing from the page were canceled or moved.
    Listed {
        /// The entry number at which the page starts.
        from: u64,
        /// The entries in the page.
        page: &'a [QueuedEntry],
        /// Whether this is the last page.
        is_last_page: bool,
    },
    /// These held-back folders have added or removed names that the cut may refer to, so they join
    /// the cut.
    Referenced(&'a BTreeSet<NodeId>),
    /// All entries of the cut have been claimed, that is, taken from the outbox for sending.
    /// Carries the sequence number of the first entry after the cut.
    Claimed(u64),
    /// Entries of the cut are no longer claimed, because the server lacks their chunks.
    Reopened,
    /// The changes in these folders are being sent [ahead of the cut](crate::overtaking).
    Overtaking(&'a [NodeId]),
    /// The server has applied these entries.
    Acknowledged(&'a [QueuedEntry]),
    /// An entry cannot be sent right now, for the given reason.
    Deferred(&'a QueuedEntry, Error),
    /// The server has no space for an entry. Carries the number of bytes uploaded in vain.
    NoSpace(&'a QueuedEntry, Error, u64),
    /// Nothing else in the cut can be sent.
    CutFinished,
    /// The outbox is empty.
    Emptied,
    /// An attempt made progress, even if it only uploaded some chunks.
    Progressed,
    /// An attempt failed entirely. Carries a random number for the backoff jitter.
    Failed(u32),
    /// The causes of earlier failures and rejections may be resolved, so retry immediately.
    RetryNow,
    /// A caller is waiting for the outbox to drain. The next cut is taken immediately and includes
    /// every folder.
    FlushRequested,
}

/// What the caller should do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushAction {
    /// Send the entries of [`PushSchedule::cut`], except entries that are deferred or depend on a
    /// waiting entry.
    Send,
    /// Send nothing, because no folder is quiet yet.
    AwaitQuiet,
    /// Do not contact the server, because the last attempt failed.
    BackOff,
}

/// Decides when the entries of one outbox are sent. Initially, all entries are due.
pub struct PushSchedule {
    activity: Activity,
    deferrals: Deferrals,
    retry: Retry,
    /// When the current backoff expires, if there is one.
    retry_at: Option<Tick>,
    flush_requested: bool,
}

impl Default for PushSchedule {
    fn default() -> Self {
        Self {
            activity: Activity::default(),
            deferrals: Deferrals::default(),
            retry: Retry::new(MAX_SYNC_DELAY),
            retry_at: None,
            flush_requested: false,
        }
    }
}

impl PushSchedule {
    /// Applies an event.
    pub fn handle(&mut self, now: Tick, event: PushEvent<'_>) {
        let Self {
            activity,
            deferrals,
            ..
        } = self;
        match event {
            PushEvent::Queued(entry, folders) => activity.record_queued(now, entry, folders),
            PushEvent::Listed {
                from,
                page,
                is_last_page,
            } => deferrals.reconcile_page(now, from, page, is_last_page),
            PushEvent::Referenced(folders) => {
                activity
                    .cut
                    .held_back
                    .retain(|folder| !folders.contains(folder));
                // The entries of these folders have not been claimed yet.
                activity.cut.end = None;
            }
            PushEvent::Claimed(end) => activity.cut.end = Some(end),
            PushEvent::Overtaking(folders) => activity.record_sent(folders),
            PushEvent::Reopened => activity.cut.end = None,
            PushEvent::Acknowledged(entries) => deferrals.record_acknowledged(now, entries),
            PushEvent::Deferred(entry, error) => deferrals.defer(now, entry, error),
            PushEvent::NoSpace(entry, error, wasted_bytes) => {
                deferrals.defer_for_space(now, entry, error, wasted_bytes)
            }
            PushEvent::CutFinished => activity.is_cut_sent = true,
            PushEvent::Emptied => *deferrals = Deferrals::default(),
            PushEvent::Progressed => self.retry.succeeded(),
            PushEvent::Failed(jitter) => self.retry_at = Some(self.retry.failed(now, None, jitter)),
            PushEvent::RetryNow => {
                deferrals.retry_now(now);
                self.retry_at = None;
            }
            PushEvent::FlushRequested => self.flush_requested = true,
        }
    }

    /// Returns the next action, taking a new cut if one is due.
    pub fn next(&mut self, now: Tick) -> PushAction {
        if self.retry_at.is_some_and(|at| at > now) {
            return PushAction::BackOff;
        }
        self.retry_at = None;

        let has_retries = self.deferrals.release_due(now);
        if self.flush_requested {
            self.flush_requested = false;
            self.activity.cut_all();
        } else {
            self.activity.cut_if_due(now, has_retries);
        }
        if self.activity.is_cut_sent {
            PushAction::AwaitQuiet
        } else {
            PushAction::Send
        }
    }

    /// Ends the deferrals that are due, during an upload that leaves no time to call `next`.
    pub fn release_due_entries(&mut self, now: Tick) {
        self.deferrals.release_due(now);
    }

    /// Returns when to call `next` again, or `None` if nothing is waiting.
    pub fn wake_at(&self) -> Option<Tick> {
        if self.retry_at.is_some() {
            return self.retry_at;
        }
        let timers = [self.deferrals.wake_at(), self.activity.wake_at()];
        timers.into_iter().flatten().min()
    }

    /// Returns the cut that is being sent.
    pub fn cut(&self) -> &Cut {
        &self.activity.cut
    }

    /// Returns true if an application keeps overwriting files in `folder`, so that they can wait.
    pub fn is_busy(&self, folder: NodeId, now: Tick) -> bool {
        self.activity.is_busy(folder, now)
    }

    /// Returns true if an entry is deferred.
    pub fn is_deferred(&self, entry: &QueuedEntry) -> bool {
        self.deferrals.contains(entry)
    }

    /// Returns true if the server had no space for several entries of a similar or smaller size, so
    /// this entry would probably be rejected too.
    pub fn lacks_space_for(&self, entry: &QueuedEntry) -> bool {
        self.deferrals.lacks_space_for(entry)
    }

    /// Returns true if the limit on deferred entries has been reached. No further entries may be
    /// attempted in that case.
    pub fn is_full(&self) -> bool {
        self.deferrals.is_full()
    }

    /// Returns the reason that the first deferred entry is waiting. Returns `None` during a
    /// backoff, whose cause takes precedence.
    pub fn deferral_reason(&self) -> Option<&Error> {
        if self.retry_at.is_some() {
            return None;
        }
        self.deferrals.first_error()
    }
}
