//! Transfers of files to users and devices: their permissions, progress and event logs.
//!
//! [`FileTransfer`](larder_policy::FileTransfer) is the state machine. Each change of the state is a commit,
//! which also writes the event log. Progress alone is stored every few seconds; the latest is in memory. A
//! transfer moves no bytes by itself: receivers read files and chunks as usual.

mod expiry;
mod progress;
mod report;
mod request;
mod sources;

pub use progress::TransferNews;
pub use report::TransferReport;
pub use request::NewTransfer;

use crate::access::ProjectHandle;
use crate::callers::Caller;
use crate::holders::Holders;
use crate::records::{
    LoggedTransferEvent, Precondition, RecordChanges, RecordPage, Records, Stored, Transfer, Versioned,
};
use crate::{ServiceParts, retry};
use larder_core::{DAY_NS, Error, Result, Role, Timestamp};
use larder_drive::{Clock, Drive};
use larder_policy::Tick;
use larder_policy::transfer::{Parties, TransferEvent, TransferInput, TransferSource, TransferState};
use larder_store::Durability;
use larder_store::catalog::{RecordCursor, RecordRange};
use progress::RunningTransfers;
use std::sync::Arc;

/// How long a transfer stays open after its last change.
const OPEN_NS: i64 = 7 * DAY_NS;
/// How long a transfer is remembered after its end.
const KEPT_NS: i64 = 7 * DAY_NS;
/// The most events in the log of a transfer. Later ones replace the oldest.
const EVENTS_MAX: u64 = 100;
/// Progress is logged at most this many times, evenly over the file.
const PROGRESS_STEPS: u64 = 10;

/// A transfer as it is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferStatus {
    /// The transfer, with its latest progress.
    pub transfer: Transfer,
    /// The mean speed over the last ten seconds.
    pub speed_bytes_per_s: u64,
}

/// The transfers that a list has.
pub struct TransferFilter<'a> {
    /// The project, which the caller has entered.
    pub project: &'a ProjectHandle,
    /// Only transfers in this state.
    pub state: Option<TransferState>,
}

impl Transfer {
    /// Returns whether `by` is the requester, an owner of the project, or the source. `role` is the caller's
    /// role in the project.
    pub fn parties(&self, by: &Caller, role: Role) -> Parties {
        let own = by.token().map(|device| device.id.as_str());
        let source = self.file.source().and_then(TransferSource::device);
        Parties {
            is_requester: self.user == by.user,
            is_owner: role == Role::Owner,
            is_source: source.is_some() && source == own,
        }
    }
}

/// The transfers of all projects.
pub struct Transfers {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    holders: Arc<Holders>,
    /// Their progress.
    running: RunningTransfers,
}

impl Transfers {
    pub(crate) fn new(parts: &ServiceParts) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            holders: parts.holders.clone(),
            running: RunningTransfers::default(),
        })
    }

    /// Returns a transfer in the project that the caller has entered.
    ///
    /// # Errors
    /// `NotFound` for an unknown transfer, and for one that the caller may not see; errors of the catalog.
    pub fn status(&self, by: &Caller, entered: &ProjectHandle, id: &str) -> Result<TransferStatus> {
        self.seen_transfer(by, entered, id).map(|kept| self.transfer_status(kept.record))
    }

    /// Returns a page of the transfers in a project, newest first. Owners see those of all members. Of the
    /// pending ones, those that have lost their device without a commit come first.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn list(
        &self,
        by: &Caller,
        filter: &TransferFilter<'_>,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<TransferStatus>> {
        let TransferFilter { project, state } = *filter;
        let index = if state.is_some() { Transfer::BY_STATE } else { Transfer::BY_PROJECT };
        // After a crash, the index still has transfers from lost devices in the state before this one.
        let is_pending = state == Some(TransferState::Pending);
        let indexed = state.filter(|_| !is_pending);
        let range = RecordRange::StartsWith(Transfer::of_project(project.number, indexed));
        // Includes expired transfers: an open one fails when it expires, and stays in the list.
        let (found, mut next) = self.records.page::<Transfer>(Some(index), range, after, limit)?;
        if is_pending && found.last().is_some_and(|last| last.record.file.state() > TransferState::Pending) {
            next = None;
        }
        let found = found.into_iter().map(|kept| kept.record);
        let is_seen = |transfer: &Transfer| {
            !self.is_forgotten(transfer) && transfer.parties(by, project.role).may_see()
        };
        let seen = found.filter(is_seen).map(|transfer| self.transfer_status(transfer));
        // One that has expired is in its last state until the next sweep.
        let items = seen.filter(|status| state.is_none_or(|state| status.transfer.file.state() == state));
        Ok(RecordPage { items: items.collect(), next })
    }

    /// Returns a page of the event log of a transfer, oldest first. Get the transfer from
    /// [`Transfers::status`], which checks that the caller may see it.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn events(
        &self,
        transfer: &Transfer,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<LoggedTransferEvent>> {
        self.records.list(None, RecordRange::StartsWith(transfer.key.clone()), after, limit)
    }

    /// Applies a command or a report of a caller to a transfer, and returns the transfer.
    ///
    /// # Errors
    /// Errors of [`Transfers::status`]; `Denied` if the caller may not do that; `Conflict` for a command to a
    /// transfer that has ended.
    pub fn change(
        &self,
        by: &Caller,
        entered: &ProjectHandle,
        id: &str,
        input: &TransferInput,
    ) -> Result<TransferStatus> {
        retry(|| {
            let mut seen = self.seen_transfer(by, entered, id)?;
            if !seen.record.parties(by, entered.role).may(input) {
                let what = match input {
                    TransferInput::Arrived(_) | TransferInput::Rejected(_) => {
                        "only the source, the receiver and owners may report progress"
                    }
                    _ => "only the user who requested the transfer, and owners, may do that",
                };
                return Err(Error::denied(what));
            }
            // To look for all chunks of a long file takes too long for reports without news.
            if matches!(*input, TransferInput::Arrived(bytes) if bytes > seen.record.file.done_bytes())
                && let Some(news) = self.new_server_source(&entered.drive, &seen.record)?
            {
                self.advance_transfer(seen, news)??;
                seen = self.seen_transfer(by, entered, id)?;
            }
            self.advance_transfer(seen, input.clone())
        })?
    }

    /// Applies an observation of the server to a transfer, such as that a source can be reached. Unknown
    /// transfers are ignored.
    ///
    /// # Errors
    /// `Conflict` for a command to a transfer that has ended; errors of the catalog.
    pub fn note(&self, key: &[u8], input: &TransferInput) -> Result<()> {
        retry(|| match self.records.stored_transfer(key)? {
            Some(kept) => Ok(self.advance_transfer(kept, input.clone())?.map(drop)),
            None => Ok(Ok(())),
        })?
    }

    /// Returns a transfer that the caller may see.
    fn seen_transfer(&self, by: &Caller, entered: &ProjectHandle, id: &str) -> Result<Versioned<Transfer>> {
        let found = match Transfer::key_of(id) {
            Some(key) => self.records.stored_transfer(&key)?,
            None => None,
        };
        let is_seen = |transfer: &Transfer| {
            let is_here = transfer.project == entered.number && !self.is_forgotten(transfer);
            is_here && transfer.parties(by, entered.role).may_see()
        };
        let unknown = || Error::not_found(format!("there is no transfer {id}"));
        found.filter(|kept| is_seen(&kept.record)).ok_or_else(unknown)
    }

    /// Returns true for a transfer that has ended and was remembered for long enough. The next sweep removes
    /// it.
    fn is_forgotten(&self, transfer: &Transfer) -> bool {
        transfer.file.state().has_ended() && has_come(&self.home, transfer.until)
    }

    /// Completes a stored transfer with its latest progress, the devices that can be reached, and its expiry.
    fn transfer_status(&self, mut transfer: Transfer) -> TransferStatus {
        let measured = self.running.measured(&transfer.key, tick(&self.clock));
        if let Some(measured) = measured {
            transfer.file.restore_progress(measured.done_bytes);
        }
        self.look_for_holders(&mut transfer);
        if has_come(&self.home, transfer.until) {
            // An open transfer can always expire, and one that has ended ignores it.
            let _ = transfer.file.handle(TransferInput::Expired);
        }
        let is_moving = transfer.file.state() == TransferState::InProgress;
        let speed = measured.filter(|_| is_moving).map(|measured| measured.speed_bytes_per_s);
        TransferStatus { transfer, speed_bytes_per_s: speed.unwrap_or_default() }
    }

    /// Applies `input` to a transfer, and reports what changed. The inner error is that of
    /// [`FileTransfer::handle`](larder_policy::FileTransfer::handle): trying again does not help.
    ///
    /// # Errors
    /// `Conflict` if the transfer was changed meanwhile; errors of the catalog.
    fn advance_transfer(
        &self,
        seen: Versioned<Transfer>,
        input: TransferInput,
    ) -> Result<Result<TransferStatus>> {
        let Versioned { version, record: stored } = seen;
        let now = tick(&self.clock);
        let mut transfer = stored.clone();
        if let Some(measured) = self.running.measured(&stored.key, now) {
            transfer.file.restore_progress(measured.done_bytes);
        }
        self.look_for_holders(&mut transfer);
        let is_report = matches!(input, TransferInput::Arrived(_));
        let is_about_source = matches!(input, TransferInput::Online(_) | TransferInput::Offline(_));
        let events = match transfer.file.handle(input) {
            Ok(events) => events,
            Err(error) => return Ok(Err(error)),
        };
        let is_progress = is_report
            && transfer.file.state() == stored.file.state()
            && events.iter().all(|event| *event == TransferEvent::Progress);
        let is_due = if stored.file.state().has_ended() {
            false
        } else if is_progress {
            let due = self.running.arrived(&transfer, now);
            if due.report {
                self.report_transfer(&transfer, Some(TransferEvent::Progress));
            }
            due.store || has_come(&self.home, stored.until)
        } else {
            transfer.file != stored.file
        };
        if !is_due {
            return Ok(Ok(self.transfer_status(transfer)));
        }
        let mut changes = RecordChanges::default();
        let step = |bytes: u64| bytes.saturating_mul(PROGRESS_STEPS) / stored.file.total_bytes().max(1);
        let is_new_step = step(stored.file.done_bytes()) != step(transfer.file.done_bytes());
        for event in events.iter().filter(|_| !is_progress || is_new_step) {
            self.log_transfer(&mut changes, &mut transfer, *event);
        }
        // A device that comes and goes must not keep a transfer open forever.
        if !is_about_source {
            transfer.until = self.transfer_end(&transfer);
        }
        changes.put(&transfer, Precondition::Version(version));
        // Progress may be lost with the machine, and sources are looked up again.
        let is_lossy = is_progress || is_about_source;
        let durability = if is_lossy { Durability::Process } else { Durability::Power };
        self.records.apply(changes, durability)?;
        if !is_progress {
            self.running.changed(&transfer, now);
            // Subscribers also get changes that the log leaves out: a resumed transfer, or a source that has
            // come or left.
            let other = events.is_empty().then_some(TransferEvent::Progress);
            // The report of a start also says how much has arrived.
            let has_started = events.contains(&TransferEvent::Started);
            let is_new = |event: &TransferEvent| !has_started || *event != TransferEvent::Progress;
            let reported = events.into_iter().filter(is_new).chain(other);
            reported.for_each(|event| self.report_transfer(&transfer, Some(event)));
        }
        Ok(Ok(self.transfer_status(transfer)))
    }

    /// Adds an event to the log of a transfer, and notes its time in the transfer.
    fn log_transfer(&self, changes: &mut RecordChanges, transfer: &mut Transfer, event: TransferEvent) {
        let at = self.clock.now();
        match event {
            TransferEvent::Started => _ = transfer.started.get_or_insert(at),
            TransferEvent::Completed | TransferEvent::Failed | TransferEvent::Cancelled => {
                transfer.ended = Some(at);
            }
            TransferEvent::Progress | TransferEvent::Paused => {}
        }
        changes.put(&LoggedTransferEvent::new(transfer, event, at), Precondition::Any);
        if let Some(oldest) = transfer.events.checked_sub(EVENTS_MAX) {
            let key = LoggedTransferEvent::key_of(&transfer.key, oldest);
            changes.forget(LoggedTransferEvent::TABLE, key);
        }
        transfer.events += 1;
    }

    /// Reports an event to the subscribers of the transfer; `None` stands for a new transfer.
    fn report_transfer(&self, transfer: &Transfer, event: Option<TransferEvent>) {
        self.running.report(TransferNews { event, status: self.transfer_status(transfer.clone()) });
    }

    /// Returns the expiry of a transfer that changes now.
    fn transfer_end(&self, transfer: &Transfer) -> Timestamp {
        if transfer.file.state().has_ended() {
            return self.records.end_after(KEPT_NS);
        }
        let end = self.records.end_after(OPEN_NS);
        transfer.ends.map_or(end, |ends| ends.min(end))
    }
}

/// Returns true if a time has come.
fn has_come(home: &Drive, at: Timestamp) -> bool {
    at <= home.retention().accepted_now()
}

/// Returns the time since the machine started.
fn tick(clock: &Clock) -> Tick {
    Tick::default().after(clock.monotonic())
}
