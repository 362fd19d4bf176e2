//! The schedule of a push: decides when the entries of an outbox are sent, when they wait, and why.
//!
//! A pure state machine, driven by larder-sync. The caller reports what happened with
//! [`PushSchedule::handle`], does what [`PushSchedule::next`] says, and asks again at
//! [`PushSchedule::wake_at`] or after the next event. An entry waits for one of four reasons:
//!
//! - Its folder does not *rest* yet, so it is not part of a *cut* (`activity`).
//! - It is *deferred*, because the server has refused it for now (`deferrals`).
//! - It depends on an earlier entry that waits ([`DeferredEntries`]).
//! - The last attempt has failed as a whole, and all entries back off.
//!
//! `docs/design/sync.md` explains the constants. See also
//! `docs/decisions/0420-changes-are-sent-as-they-were-at-one-moment.md`.

mod activity;
mod deferrals;
mod deferred_entries;

use crate::Tick;
use crate::retry::{Retry, SYNC_CEILING};
use activity::Activity;
pub use activity::{Cut, GATHER};
use deferrals::Deferrals;
pub use deferred_entries::DeferredEntries;
use larder_core::{Error, NodeId, QueuedEntry};
use std::collections::BTreeSet;

/// What has happened to the outbox, or to an attempt to send it.
#[derive(Debug)]
pub enum PushEvent<'a> {
    /// An entry was added, or a later write has moved it to the end. It changes files in these folders.
    Queued(&'a QueuedEntry, &'a [NodeId]),
    /// A part of the outbox was read. Entries that are missing from it were cancelled or moved.
    Listed {
        /// The number at which the part begins.
        from: u64,
        /// Its entries.
        page: &'a [QueuedEntry],
        /// No others follow.
        is_end: bool,
    },
    /// These folders that stay behind have new or removed names, to which the cut may refer. They go along.
    Referenced(&'a BTreeSet<NodeId>),
    /// All entries of the cut are claimed. This is the number of the first one after it.
    Claimed(u64),
    /// The entries of the cut are open again, because their chunks could not be sent.
    Reopened,
    /// The server has applied these entries.
    Acknowledged(&'a [QueuedEntry]),
    /// An entry cannot be sent for now, for this reason.
    Deferred(&'a QueuedEntry, Error),
    /// The server has no room for an entry. This many bytes were sent for nothing.
    NoRoom(&'a QueuedEntry, Error, u64),
    /// Nothing more of the cut can be sent.
    CutEnded,
    /// The outbox is empty.
    Emptied,
    /// An attempt has made progress, if only with some chunks.
    Progressed,
    /// An attempt has failed as a whole. The random number selects the length of the back-off.
    Failed(u32),
    /// The causes of failures and refusals may be gone.
    Hurried,
    /// A caller waits for an empty outbox: the next cut is made at once, and no folder stays behind.
    Rushed,
}

/// What the caller does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushAction {
    /// Send entries of [`PushSchedule::cut`], except those that are deferred or depend on one that waits.
    Send,
    /// Send none, because no folder rests.
    AwaitRest,
    /// Leave the server alone, because the last attempt has failed.
    BackOff,
}

/// Decides when the entries of one outbox are sent. At first, all of them are due.
pub struct PushSchedule {
    activity: Activity,
    deferrals: Deferrals,
    retry: Retry,
    /// The end of the back-off, while it lasts.
    retry_at: Option<Tick>,
    is_rushed: bool,
}

impl Default for PushSchedule {
    fn default() -> Self {
        Self {
            activity: Activity::default(),
            deferrals: Deferrals::default(),
            retry: Retry::new(SYNC_CEILING),
            retry_at: None,
            is_rushed: false,
        }
    }
}

impl PushSchedule {
    /// Takes an event.
    pub fn handle(&mut self, now: Tick, event: PushEvent<'_>) {
        let Self { activity, deferrals, .. } = self;
        match event {
            PushEvent::Queued(entry, folders) => activity.queued(now, entry, folders),
            PushEvent::Listed { from, page, is_end } => deferrals.listed(now, from, page, is_end),
            PushEvent::Referenced(folders) => {
                activity.cut.behind.retain(|folder| !folders.contains(folder));
                // Their entries are not claimed.
                activity.cut.end = None;
            }
            PushEvent::Claimed(end) => activity.cut.end = Some(end),
            PushEvent::Reopened => activity.cut.end = None,
            PushEvent::Acknowledged(entries) => deferrals.acknowledged(now, entries),
            PushEvent::Deferred(entry, why) => deferrals.defer(now, entry, why),
            PushEvent::NoRoom(entry, why, wasted_bytes) => deferrals.no_room(now, entry, why, wasted_bytes),
            PushEvent::CutEnded => activity.is_cut_sent = true,
            PushEvent::Emptied => *deferrals = Deferrals::default(),
            PushEvent::Progressed => self.retry.succeeded(),
            PushEvent::Failed(jitter) => self.retry_at = Some(self.retry.failed(now, None, jitter)),
            PushEvent::Hurried => {
                deferrals.hurry(now);
                self.retry_at = None;
            }
            PushEvent::Rushed => self.is_rushed = true,
        }
    }

    /// Returns what to do now. Makes a cut if one is due.
    pub fn next(&mut self, now: Tick) -> PushAction {
        self.retry_at.take_if(|at| *at <= now);
        if self.retry_at.is_some() {
            return PushAction::BackOff;
        }
        let has_retries = self.deferrals.release_due(now);
        if std::mem::take(&mut self.is_rushed) {
            self.activity.cut_all();
        } else {
            self.activity.cut_due(now, has_retries);
        }
        if self.activity.is_cut_sent { PushAction::AwaitRest } else { PushAction::Send }
    }

    /// Returns when a wait ends; `None` if nothing waits.
    pub fn wake_at(&self) -> Option<Tick> {
        self.retry_at.or_else(|| self.deferrals.wake_at().into_iter().chain(self.activity.wake_at()).min())
    }

    /// Returns what is being sent.
    pub fn cut(&self) -> &Cut {
        &self.activity.cut
    }

    /// Returns true if an entry is deferred.
    pub fn is_deferred(&self, entry: &QueuedEntry) -> bool {
        self.deferrals.holds(entry)
    }

    /// Returns true if the server had no room for several others that need about as much as this entry, or
    /// less. An attempt to send it would probably fail, too.
    pub fn lacks_room_for(&self, entry: &QueuedEntry) -> bool {
        self.deferrals.lacks_room_for(entry)
    }

    /// Returns true if no more entries can be deferred, so that none may be tried.
    pub fn is_full(&self) -> bool {
        self.deferrals.is_full()
    }

    /// Returns why the first deferred entry waits. Returns `None` during a back-off, whose cause comes first.
    pub fn why_deferred(&self) -> Option<&Error> {
        self.deferrals.why().filter(|_| self.retry_at.is_none())
    }
}
