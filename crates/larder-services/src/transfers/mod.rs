//! Tracks file transfers to users and devices: permissions, progress and event logs.
//!
//! [`FileTransfer`](larder_policy::FileTransfer) is the state machine. Every state change is a
//! commit that also appends to the event log. Progress is only persisted every few seconds, and the
//! latest value is kept in memory. A transfer does not move any data itself; receivers read files
//! and chunks as usual.

mod expiry;
mod progress;
mod report;
mod request;
mod sources;

pub use progress::TransferNotification;
pub use report::TransferReport;
pub use request::NewTransfer;

use crate::access::ProjectHandle;
use crate::callers::Caller;
use crate::hosts::HostDevices;
use crate::records::{
    BY_KEY, LoggedTransferEvent, Precondition, RecordChanges, RecordPage, Records, Stored,
    Transfer, Versioned,
};
use crate::{SharedDeps, retry};
use larder_core::{DAY_NS, Error, ProjectNumber, Result, Role, Timestamp};
use larder_drive::{Clock, Drive};
use larder_policy::Tick;
use larder_policy::transfer::{
    TransferEvent, TransferInput, TransferRoles, TransferSource, TransferState,
};
use larder_rest_proto::WantedFile;
use larder_store::Durability;
use larder_store::catalog::{RecordCursor, RecordRange};
use progress::RunningTransfers;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long a transfer stays open after its last change.
const IDLE_TIMEOUT_NS: i64 = 7 * DAY_NS;
/// How long a finished transfer is kept.
const RETENTION_NS: i64 = 7 * DAY_NS;
/// The maximum number of events in a transfer's log. New events replace the oldest.
const MAX_EVENTS: u64 = 100;
/// Progress is logged at most this many times, at evenly spaced points in the file.
const PROGRESS_STEPS: u64 = 10;
/// The maximum number of files that a device is asked to fetch at a time.
const MAX_WANTED_FILES: usize = 100;

/// The current status of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferStatus {
    /// The transfer, with its latest progress.
    pub transfer: Transfer,
    /// The mean speed over the last ten seconds.
    pub speed_bytes_per_s: u64,
}

/// Selects the transfers to list.
pub struct TransferFilter<'a> {
    /// The project, as opened for the caller.
    pub project: &'a ProjectHandle,
    /// Only transfers in this state.
    pub state: Option<TransferState>,
}

impl Transfer {
    /// Returns whether `caller` is the requester, an owner of the project, or the source. `role` is
    /// the caller's role in the project.
    pub fn roles_of(&self, caller: &Caller, role: Role) -> TransferRoles {
        let caller_device = caller.token().map(|device| device.id.as_str());
        let source = self.file.source().and_then(TransferSource::device);
        TransferRoles {
            is_requester: self.user == caller.user,
            is_owner: role == Role::Owner,
            is_source: source.is_some() && source == caller_device,
        }
    }
}

/// Manages the transfers of all projects.
pub struct Transfers {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    hosts: Arc<HostDevices>,
    /// In-memory progress and subscribers.
    running: RunningTransfers,
}

impl Transfers {
    pub(crate) fn new(deps: &SharedDeps) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            hosts: deps.hosts.clone(),
            running: RunningTransfers::default(),
        })
    }

    /// Returns the status of a transfer in the given project.
    ///
    /// # Errors
    /// `NotFound` if the transfer does not exist or the caller may not see it; catalog errors.
    pub fn status(
        &self,
        caller: &Caller,
        project: &ProjectHandle,
        id: &str,
    ) -> Result<TransferStatus> {
        self.visible_transfer(caller, project, id)
            .map(|stored| self.transfer_status(stored.record))
    }

    /// Returns a page of a project's transfers, newest first. Owners see the transfers of all
    /// members. A listing of pending transfers starts with the transfers that are still stored as
    /// in progress, but whose source device is gone.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn list(
        &self,
        caller: &Caller,
        filter: &TransferFilter<'_>,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<TransferStatus>> {
        let TransferFilter { project, state } = *filter;
        let index = if state.is_some() {
            Transfer::BY_STATE
        } else {
            Transfer::BY_PROJECT
        };

        // After a crash, transfers whose device is gone count as pending, but are still indexed as
        // in progress. That state sorts just before pending, so scan from the start of the
        // project's index and stop after the pending transfers.
        let is_pending = state == Some(TransferState::Pending);
        let indexed = if is_pending { None } else { state };
        let range = RecordRange::StartsWith(Transfer::project_prefix(project.number, indexed));

        // Include expired transfers, because an open transfer that expires counts as failed and
        // must stay in the list.
        let (found, mut next) = self
            .records
            .page::<Transfer>(Some(index), range, after, limit)?;
        if is_pending
            && found
                .last()
                .is_some_and(|last| last.record.file.state() > TransferState::Pending)
        {
            next = None;
        }

        let items = found
            .into_iter()
            .map(|stored| stored.record)
            .filter(|transfer| !self.is_past_retention(transfer))
            .filter(|transfer| transfer.roles_of(caller, project.role).may_see())
            .map(|transfer| self.transfer_status(transfer))
            // An expired transfer stays indexed under its last state until the next sweep.
            .filter(|status| state.is_none_or(|state| status.transfer.file.state() == state))
            .collect();
        Ok(RecordPage { items, next })
    }

    /// Returns the files that the calling device should fetch, by project and most urgent first.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn wanted_by(&self, caller: &Caller) -> Result<BTreeMap<ProjectNumber, Vec<WantedFile>>> {
        let Some(device) = caller.token() else {
            return Ok(BTreeMap::new());
        };
        let range = RecordRange::StartsWith(Transfer::user_prefix(&caller.user));
        let all: Vec<Versioned<Transfer>> = self.records.all(Some(Transfer::BY_USER), &range)?;

        let mut wanted: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for stored in all {
            let transfer = stored.record;
            let state = transfer.file.state();
            if let Some(priority) = transfer.priority
                && transfer.device.as_ref() == Some(&device.id)
                && !state.is_finished()
                && !has_passed(&self.home, transfer.expires_at)
            {
                wanted
                    .entry(transfer.project)
                    .or_default()
                    .push(WantedFile {
                        transfer_id: transfer.id(),
                        file: transfer.node.0,
                        path: transfer.path,
                        priority,
                        paused: state == TransferState::Paused,
                    });
            }
        }

        for files in wanted.values_mut() {
            files.sort_by_key(|file| (file.paused, Reverse(file.priority)));
            files.truncate(MAX_WANTED_FILES);
        }
        Ok(wanted)
    }

    /// Returns a page of the event log of a transfer, oldest first. Get the transfer from
    /// [`Transfers::status`], which checks that the caller may see it.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn events(
        &self,
        transfer: &Transfer,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<LoggedTransferEvent>> {
        self.records.list(
            BY_KEY,
            RecordRange::StartsWith(transfer.key.clone()),
            after,
            limit,
        )
    }

    /// Applies a caller's command or report to a transfer, and returns the new status.
    ///
    /// # Errors
    /// Errors from [`Transfers::status`]; `Denied` if the caller may not do this; `Conflict` if a
    /// command is sent to a finished transfer.
    pub fn change(
        &self,
        caller: &Caller,
        project: &ProjectHandle,
        id: &str,
        input: &TransferInput,
    ) -> Result<TransferStatus> {
        retry(|| {
            let mut current = self.visible_transfer(caller, project, id)?;
            let roles = current.record.roles_of(caller, project.role);
            if !roles.may_submit(input) {
                let message = match input {
                    TransferInput::Arrived(_) | TransferInput::Rejected(_) => {
                        "only the source, the receiver and owners may report progress"
                    }
                    _ => "only the user who requested the transfer, and owners, may do that",
                };
                return Err(Error::denied(message));
            }

            // Check whether the server can act as the source, but only if the report has new
            // progress, because the check looks up every chunk of the file.
            if let TransferInput::Arrived(bytes) = *input
                && bytes > current.record.file.done_bytes()
                && let Some(source_change) =
                    self.server_fallback_input(&project.drive, &current.record)?
            {
                // The outer error comes from the store, and the inner one from the state machine.
                self.advance_transfer(current, source_change)??;
                current = self.visible_transfer(caller, project, id)?;
            }
            self.advance_transfer(current, input.clone())
        })?
    }

    /// Applies a server-side observation to a transfer, such as a source becoming reachable.
    /// Unknown transfers are ignored.
    ///
    /// # Errors
    /// `Conflict` for a command to a finished transfer; catalog errors.
    pub fn observe(&self, key: &[u8], input: &TransferInput) -> Result<()> {
        // The results are nested because only the outer error is retried; see `advance_transfer`.
        retry(|| match self.records.stored_transfer(key)? {
            Some(stored) => Ok(self.advance_transfer(stored, input.clone())?.map(drop)),
            None => Ok(Ok(())),
        })?
    }

    /// Returns a transfer that the caller may see.
    fn visible_transfer(
        &self,
        caller: &Caller,
        project: &ProjectHandle,
        id: &str,
    ) -> Result<Versioned<Transfer>> {
        let found = match Transfer::key_for_id(id) {
            Some(key) => self.records.stored_transfer(&key)?,
            None => None,
        };
        let is_visible = |transfer: &Transfer| {
            let is_in_project =
                transfer.project == project.number && !self.is_past_retention(transfer);
            is_in_project && transfer.roles_of(caller, project.role).may_see()
        };
        let unknown = || Error::not_found(format!("there is no transfer {id}"));
        found
            .filter(|stored| is_visible(&stored.record))
            .ok_or_else(unknown)
    }

    /// Returns true for a finished transfer whose retention has passed. The next sweep removes it.
    fn is_past_retention(&self, transfer: &Transfer) -> bool {
        transfer.file.state().is_finished() && has_passed(&self.home, transfer.expires_at)
    }

    /// Updates a stored transfer with its latest progress, device reachability and expiry.
    fn transfer_status(&self, mut transfer: Transfer) -> TransferStatus {
        let measured = self.running.measurement(&transfer.key, uptime(&self.clock));
        if let Some(measured) = measured {
            transfer.file.restore_progress(measured.done_bytes);
        }
        self.refresh_hosts(&mut transfer);
        if has_passed(&self.home, transfer.expires_at) {
            // This cannot fail: an open transfer can always expire, and a finished one ignores the
            // input.
            let _ = transfer.file.handle(TransferInput::Expired);
        }

        let is_moving = transfer.file.state() == TransferState::InProgress;
        let speed_bytes_per_s = match measured {
            Some(measured) if is_moving => measured.speed_bytes_per_s,
            _ => 0,
        };
        TransferStatus {
            transfer,
            speed_bytes_per_s,
        }
    }

    /// Applies `input` to a transfer, and notifies subscribers. The result is nested so that
    /// callers can retry the outer error only. The inner error comes from
    /// [`FileTransfer::handle`](larder_policy::FileTransfer::handle) and must not be retried.
    ///
    /// # Errors
    /// `Conflict` if the transfer was changed concurrently; catalog errors.
    fn advance_transfer(
        &self,
        current: Versioned<Transfer>,
        input: TransferInput,
    ) -> Result<Result<TransferStatus>> {
        let Versioned {
            version,
            record: stored,
        } = current;
        let now = uptime(&self.clock);
        let mut transfer = stored.clone();
        if let Some(measured) = self.running.measurement(&stored.key, now) {
            transfer.file.restore_progress(measured.done_bytes);
        }
        self.refresh_hosts(&mut transfer);

        let is_report = matches!(input, TransferInput::Arrived(_));
        let is_about_source = matches!(input, TransferInput::Online(_) | TransferInput::Offline(_));
        let events = match transfer.file.handle(input) {
            Ok(events) => events,
            Err(error) => return Ok(Err(error)),
        };

        let is_only_progress = is_report
            && transfer.file.state() == stored.file.state()
            && events.iter().all(|event| *event == TransferEvent::Progress);
        let should_store = if stored.file.state().is_finished() {
            false
        } else if is_only_progress {
            let due = self.running.record_progress(&transfer, now);
            if due.should_notify {
                self.notify(&transfer, Some(TransferEvent::Progress));
            }
            // If the record has expired, store the progress now, because that renews the record.
            due.should_store || has_passed(&self.home, stored.expires_at)
        } else {
            transfer.file != stored.file
        };
        if !should_store {
            return Ok(Ok(self.transfer_status(transfer)));
        }

        let mut changes = RecordChanges::default();
        let step =
            |bytes: u64| bytes.saturating_mul(PROGRESS_STEPS) / stored.file.total_bytes().max(1);
        let is_new_step = step(stored.file.done_bytes()) != step(transfer.file.done_bytes());
        if !is_only_progress || is_new_step {
            for event in &events {
                self.log_event(&mut changes, &mut transfer, *event);
            }
        }
        // Do not extend the expiry when a source connects or disconnects, because a flapping device
        // would keep the transfer open forever.
        if !is_about_source {
            transfer.expires_at = self.expiry_for(&transfer);
        }
        changes.put(&transfer, Precondition::Version(version));

        // It is fine to lose progress in a power failure, and sources are looked up again anyway.
        let may_be_lost = is_only_progress || is_about_source;
        let durability = if may_be_lost {
            Durability::Process
        } else {
            Durability::Power
        };
        self.records.commit_with(changes, durability)?;

        if !is_only_progress {
            self.running.update_meter(&transfer, now);
            self.notify_change(&transfer, &events);
        }
        Ok(Ok(self.transfer_status(transfer)))
    }

    /// Tells subscribers about a change other than mere progress.
    fn notify_change(&self, transfer: &Transfer, events: &[TransferEvent]) {
        // Some changes have no event: a resumed transfer, or a source that connected or
        // disconnected. Report them as `Progress`, so that subscribers get the new status.
        if events.is_empty() {
            self.notify(transfer, Some(TransferEvent::Progress));
        }

        let has_started = events.contains(&TransferEvent::Started);
        for &event in events {
            // The start event already includes the progress.
            if has_started && event == TransferEvent::Progress {
                continue;
            }
            self.notify(transfer, Some(event));
        }
    }

    /// Adds an event to the log of a transfer. If the event starts or finishes the transfer, also
    /// records its time in the transfer.
    fn log_event(
        &self,
        changes: &mut RecordChanges,
        transfer: &mut Transfer,
        event: TransferEvent,
    ) {
        let at = self.clock.now();
        match event {
            TransferEvent::Started => _ = transfer.started_at.get_or_insert(at),
            TransferEvent::Completed | TransferEvent::Failed | TransferEvent::Cancelled => {
                transfer.finished_at = Some(at);
            }
            TransferEvent::Progress | TransferEvent::Paused => {}
        }
        changes.put(
            &LoggedTransferEvent::new(transfer, event, at),
            Precondition::Any,
        );
        if let Some(oldest) = transfer.event_count.checked_sub(MAX_EVENTS) {
            let key = LoggedTransferEvent::key_for(&transfer.key, oldest);
            changes.remove_unchecked(LoggedTransferEvent::TABLE, key);
        }
        transfer.event_count += 1;
    }

    /// Sends an event to the transfer's subscribers. `None` means a new transfer.
    fn notify(&self, transfer: &Transfer, event: Option<TransferEvent>) {
        self.running.notify(TransferNotification {
            event,
            status: self.transfer_status(transfer.clone()),
        });
    }

    /// Returns the expiry of a transfer that changes now.
    fn expiry_for(&self, transfer: &Transfer) -> Timestamp {
        if transfer.file.state().is_finished() {
            return self.records.expiry_after(RETENTION_NS);
        }
        let idle_expiry = self.records.expiry_after(IDLE_TIMEOUT_NS);
        transfer
            .deadline
            .map_or(idle_expiry, |deadline| deadline.min(idle_expiry))
    }
}

/// Returns true if `at` is not in the future.
fn has_passed(home: &Drive, at: Timestamp) -> bool {
    at <= home.retention().accepted_now()
}

/// Returns the system uptime.
fn uptime(clock: &Clock) -> Tick {
    Tick::default().after(clock.monotonic())
}
