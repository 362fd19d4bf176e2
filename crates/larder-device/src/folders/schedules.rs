//! Follows the device's schedules on the server, starts the runs that are due, and reports them.
//!
//! The server decides when a timed schedule runs, by granting a lease. An approved `on_change`
//! schedule is watched like any other stored folder, and needs its lease only for the reports.

use super::list::{EntryState, Failure, Folder};
use super::runner::{FolderEnv, Outcome, Runner, Trigger, stopped_error};
use super::service::Folders;
use super::status;
use super::synced::RunOptions;
use crate::credentials::RegisteredServer;
use larder_client::Unlimited;
use larder_core::{Error, ErrorKind, Result, existing};
use larder_drive::Clock;
use larder_policy::Retry;
use larder_rest_proto::{DeviceFolder, DueRun, HOME, NewRunReport, NextRun, ScheduleEntry, time};
use larder_system::random;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval between polls if the device has no approved schedule.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(300);
/// The usual interval between polls. After 30 s, a poll would meet a closing connection.
const POLL_INTERVAL: Duration = Duration::from_secs(25);
/// The interval between polls during a timed run, which ends at the next poll if it is canceled.
const RUN_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum wait for a run that is about to become due. The server's clock may differ from ours.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of runs that one poll claims.
const MAX_CLAIMS: usize = 16;

/// Asks the server for the enabled schedules of this device that none of `folders` approves.
pub fn fetch_unapproved(login: &RegisteredServer, folders: &[Folder]) -> Result<Vec<DeviceFolder>> {
    let schedules = login.connection()?.schedules_of(&login.id_on_server()?)?;
    Ok(unapproved(&schedules, folders))
}

pub(super) fn unapproved(schedules: &[ScheduleEntry], folders: &[Folder]) -> Vec<DeviceFolder> {
    let needs_approval = |schedule: &&ScheduleEntry| {
        schedule.enabled && !folders.iter().any(|folder| folder.approves(schedule))
    };
    schedules
        .iter()
        .filter(needs_approval)
        .map(status::unapproved)
        .collect()
}

/// Returns the IDs of the projects that the partial approvals of `folders` name, by name.
fn project_ids(login: &RegisteredServer, folders: &[Folder]) -> Result<BTreeMap<String, String>> {
    let mut ids = BTreeMap::new();
    for folder in folders
        .iter()
        .filter(|folder| folder.has_partial_approval())
    {
        let name = &folder.project_name;
        let id = match name.as_str() {
            HOME => Some(HOME.to_owned()),
            _ => existing(login.origin(name, Arc::new(Unlimited))?.project_id())?,
        };
        ids.extend(id.map(|id| (name.clone(), id)));
    }
    Ok(ids)
}

/// Starts a thread that ends when `folders` is stopped.
pub(super) fn start(folders: Arc<Folders>, env: Arc<FolderEnv>) -> Result<()> {
    let schedules = Schedules {
        folders,
        env,
        leases: BTreeMap::new(),
    };
    let thread = std::thread::Builder::new().name("larder-schedule".to_owned());
    let started = thread.spawn(move || schedules.run());
    started
        .map(drop)
        .map_err(|e| Error::io("starting a thread", e))
}

struct Schedules {
    folders: Arc<Folders>,
    env: Arc<FolderEnv>,
    /// The runs that this device has claimed, by schedule ID.
    leases: BTreeMap<String, Lease>,
}

struct Lease {
    id: String,
    /// The thread of a timed run. The thread of a watched folder may be replaced at any time.
    timed_run: Option<Arc<Runner>>,
    /// The last error that was reported. Each report of an error becomes an audit event.
    reported_error: Option<String>,
}

impl Schedules {
    fn run(mut self) {
        let folders = self.folders.clone();
        let mut retry = Retry::new(POLL_INTERVAL);
        loop {
            let delay = match self.poll() {
                Ok(delay) => {
                    retry.succeeded();
                    delay
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to poll for schedules");
                    if self.approved().is_empty() {
                        IDLE_POLL_INTERVAL
                    } else {
                        retry.next_delay(random::jitter())
                    }
                }
            };
            // The mere passing of time can turn a folder into a problem.
            folders.activity.send_replace(());

            let mut state = folders.state.lock();
            state.has_leases = !self.leases.is_empty();
            folders.poll_within(&mut state, delay);
            while let Some(at) = state.poll_at
                && at > Instant::now()
                && !state.is_stopped
            {
                folders.changed.wait_until(&mut state, at);
            }
            state.poll_at = None;
            if state.is_stopped {
                break;
            }
        }

        // Without these reports, the next start would have to wait for the leases to expire.
        if let Err(error) = self.report_runs() {
            tracing::debug!(%error, "failed to report the end of a run");
        }
        folders.state.lock().has_leases = false;
        folders.changed.notify_all();
    }

    fn approved(&self) -> Vec<Folder> {
        let state = self.folders.state.lock();
        let folders = state.entries.iter().map(|entry| &entry.folder);
        folders
            .filter(|folder| folder.schedule.is_some())
            .cloned()
            .collect()
    }

    /// Catches up with the server, and returns the delay until the next poll.
    fn poll(&mut self) -> Result<Duration> {
        self.update_list()?;
        self.report_runs()?;
        if self.approved().is_empty() {
            return Ok(IDLE_POLL_INTERVAL);
        }

        for _ in 0..MAX_CLAIMS {
            let NextRun { run, next_at } = self.env.client.claim_run()?;
            if let Some(run) = run {
                self.begin_run(run)?;
                continue;
            }

            let has_timed_run = self.leases.values().any(|lease| lease.timed_run.is_some());
            let interval = if has_timed_run {
                RUN_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            };
            let Some(Ok(next_at)) = next_at.map(|text| time::parse("next_at", &text)) else {
                return Ok(interval);
            };
            let remaining_s = next_at.secs().saturating_sub(Clock::system().now().secs());
            let remaining = Duration::from_secs(u64::try_from(remaining_s).unwrap_or_default());
            return Ok(remaining.clamp(MIN_POLL_INTERVAL, interval));
        }
        Ok(MIN_POLL_INTERVAL)
    }

    /// Drops the folders whose schedules were removed or changed, and notes the unapproved ones.
    fn update_list(&self) -> Result<()> {
        // The response may lack a schedule that is created and approved during the request.
        let approved_before = self.approved();
        let login = self.env.login.reload()?;
        let device_id = login.id_on_server()?;
        let schedules = self.env.client.schedules_of(&device_id)?;
        let projects = project_ids(&login, &approved_before)?;

        let mut state = self.folders.state.lock();
        if state.is_stopped {
            return Err(stopped_error());
        }
        let mut entries = Vec::new();
        for mut entry in state.entries.clone() {
            let approval = entry.folder.schedule.as_ref();
            let is_orphan = approval
                .and_then(|approval| approval.device_id.as_ref())
                .is_some_and(|id| *id != device_id);
            let schedule = schedules
                .iter()
                .find(|schedule| entry.folder.approves(schedule));

            if let Some(schedule) = schedule
                && entry.folder.has_partial_approval()
            {
                // Without its project, the schedule is listed as unapproved.
                let Some(project) = projects.get(&entry.folder.project_name) else {
                    continue;
                };
                entry.folder.project.clone_from(project);
                entry.folder.schedule = Some(schedule.into());
            }

            match schedule {
                Some(schedule) if schedule.enabled => entry.state = EntryState::Enabled,
                Some(_) => entry.state = EntryState::Disabled,
                // Nobody has chosen to stop syncing this folder.
                None if is_orphan => entry.state = EntryState::Orphaned,
                None if approved_before.contains(&entry.folder) => continue,
                None => {}
            }
            entries.push(entry);
        }

        let folders: Vec<Folder> = entries.iter().map(|entry| entry.folder.clone()).collect();
        state.unapproved = unapproved(&schedules, &folders);
        self.folders.store(&mut state, entries)
    }

    fn begin_run(
        &mut self,
        DueRun {
            lease, schedule, ..
        }: DueRun,
    ) -> Result<()> {
        let id = &schedule.schedule_id;
        let mut state = self.folders.state.lock();
        let Some(entry) = state
            .entries
            .iter()
            .find(|entry| entry.folder.approves(&schedule))
        else {
            drop(state);
            let report = NewRunReport {
                lease,
                done: true,
                counts: BTreeMap::new(),
                error: Some(format!(
                    "not approved: run `larder folders approve {id}` on the device"
                )),
                retry: false,
            };
            return self.env.client.report_run(id, &report).map(drop);
        };

        // A run continues under the new lease if the old one expired while the device was asleep.
        let folder = entry.folder.clone();
        let mut timed_run = self.leases.remove(id).and_then(|old| old.timed_run);
        if timed_run.is_none() && !folder.is_watched() {
            let options = RunOptions::default();
            let sink = Box::new(drop);
            timed_run =
                Some(
                    self.folders
                        .spawn(&mut state, folder, Trigger::Schedule, options, sink)?,
                );
        }

        self.leases.insert(
            id.clone(),
            Lease {
                id: lease,
                timed_run,
                reported_error: None,
            },
        );
        state.has_leases = true;
        self.folders.poll_within(&mut state, MIN_POLL_INTERVAL);
        Ok(())
    }

    /// Reports on each lease, which also renews it.
    fn report_runs(&mut self) -> Result<()> {
        let state = self.folders.state.lock();
        let (runners, is_stopping) = (state.runners.clone(), state.is_stopped);
        drop(state);

        for id in Vec::from_iter(self.leases.keys().cloned()) {
            let lease = self.leases.get_mut(&id).expect("the ID was just listed");
            let watcher = runners
                .iter()
                .find(|runner| runner.folder.schedule_id() == Some(&id));
            let runner = lease.timed_run.as_ref().or(watcher).cloned();
            let report = lease.report(runner.as_deref(), is_stopping);

            match self.env.client.report_run(&id, &report) {
                Ok(_) if !report.done => lease.record_sent(runner.as_deref(), report),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                // The run has ended, or the server has canceled it.
                _ => {
                    if let Some(runner) = &lease.timed_run {
                        runner.stop();
                    }
                    self.leases.remove(&id);
                }
            }
        }
        Ok(())
    }
}

impl Lease {
    fn report(&self, runner: Option<&Runner>, is_stopping: bool) -> NewRunReport {
        let mut report = NewRunReport {
            lease: self.id.clone(),
            done: is_stopping,
            counts: BTreeMap::new(),
            error: None,
            retry: true,
        };
        let Some(runner) = runner else { return report };
        let run = runner.state.lock();

        if self.timed_run.is_none() {
            report.counts.clone_from(&run.counts);
            let error = match &run.outcome {
                Some(Outcome::Failed(failure)) => Some(failure_text(failure)),
                _ => None,
            };
            if error != self.reported_error || !report.counts.is_empty() || is_stopping {
                // An empty report would only renew the lease, and leave the old error in place.
                report.counts.entry("sent".to_owned()).or_default();
                report.error = error;
            }
        } else if run.is_finished || is_stopping {
            report.done = true;
            report.counts.clone_from(&run.counts);
            (report.error, report.retry) = match &run.outcome {
                Some(Outcome::UpToDate) => (None, false),
                Some(Outcome::Failed(failure)) => (Some(failure_text(failure)), false),
                Some(Outcome::Waiting(reason)) => (Some(reason.clone()), true),
                _ => (Some(stopped_error().to_string()), true),
            };
        }
        report
    }

    /// Keeps the next report from repeating what the server now has.
    fn record_sent(&mut self, runner: Option<&Runner>, report: NewRunReport) {
        let (Some(runner), false) = (runner, report.counts.is_empty()) else {
            return;
        };
        self.reported_error = report.error;

        let counts = &mut runner.state.lock().counts;
        for (name, amount) in counts.iter_mut() {
            *amount -= report.counts.get(name).unwrap_or(&0);
        }
        counts.retain(|_, amount| *amount > 0);
    }
}

fn failure_text(Failure { reason, hint }: &Failure) -> String {
    match hint {
        Some(hint) => format!("{reason}: {hint}"),
        None => reason.clone(),
    }
}
