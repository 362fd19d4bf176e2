//! Runs a server's schedules on this device: polls for due runs, syncs the folders, and reports
//! progress.
//!
//! - `folder` resolves a schedule's folders, and tracks which schedules the user has allowed on
//!   this device.
//! - `process` spawns `larder sync`, which does the actual work.

mod folder;
mod process;

pub use folder::DeviceFolders;

use crate::ApiClient;
use larder_core::{Error, ErrorKind, Result};
use larder_drive::Clock;
use larder_rest_proto::{
    DueRun, NewRunReport, NextRun, RunOutcome, ScheduleEntry, ScheduleType, time,
};
use process::{SyncExit, SyncProcess};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The maximum interval between polls for a run.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum interval between polls for a run.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a run in progress is reported. A canceled run stops at its next report.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// How often the child processes are checked.
const CHILD_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of folders synced concurrently for one server.
const MAX_RUNS: usize = 16;

/// Options for running schedules on this device.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// The data directory to pass to `larder sync`, if the user specified one.
    pub data: Option<PathBuf>,
    /// The configuration file to pass to `larder sync`, if the user specified one.
    pub config: Option<PathBuf>,
    /// Sync the folders of on-change schedules once instead of watching them.
    pub once: bool,
}

/// A run in progress on this device.
struct RunningSync {
    run: DueRun,
    process: SyncProcess,
    /// When the last report was sent.
    reported_at: Instant,
}

/// The state of a run, as reported to the server.
#[derive(Clone, Copy)]
enum RunState {
    InProgress,
    Finished { may_retry: bool },
}

/// The schedules that this device runs for one server.
pub struct DeviceSchedules {
    folders: DeviceFolders,
    clock: Clock,
    connection: ApiClient,
    options: RunOptions,
    running: Vec<RunningSync>,
    /// When to poll for the next run.
    next_poll_at: Instant,
    /// Why the last poll failed. Repeats of the same kind of error are not logged.
    last_error: Option<Error>,
}

impl DeviceSchedules {
    /// Creates a schedule runner for the server behind `connection`.
    pub fn new(
        connection: ApiClient,
        folders: DeviceFolders,
        options: RunOptions,
        clock: Clock,
    ) -> Self {
        Self {
            folders,
            clock,
            connection,
            options,
            running: Vec::new(),
            next_poll_at: Instant::now(),
            last_error: None,
        }
    }

    /// Returns true if no run is in progress and none is currently due.
    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.next_poll_at > Instant::now()
    }

    /// Checks the runs in progress, and starts any that are due. Returns how long to wait before
    /// calling again.
    pub fn poll(&mut self) -> Duration {
        for running in std::mem::take(&mut self.running) {
            if let Some(still_running) = self.poll_run(running) {
                self.running.push(still_running);
            }
        }

        for _ in 0..MAX_RUNS {
            if self.next_poll_at > Instant::now() || self.running.len() >= MAX_RUNS {
                break;
            }
            match self.claim_run() {
                Ok(Some(run)) => self.begin_run(run),
                Ok(None) => {}
                Err(error) => self.record_error(error),
            }
        }
        let until_next_poll = self.next_poll_at.saturating_duration_since(Instant::now());
        if self.running.is_empty() {
            until_next_poll
        } else {
            CHILD_CHECK_INTERVAL
        }
    }

    /// Polls the server for a run. If there is none, schedules the next poll.
    fn claim_run(&mut self) -> Result<Option<DueRun>> {
        // Set this first, so that it also applies if the request fails.
        self.next_poll_at = Instant::now() + MAX_POLL_INTERVAL;
        let NextRun { run, next_at } = self.connection.claim_run()?;
        self.last_error = None;
        let next_run_at = next_at.and_then(|next_run_at| time::parse("next_at", &next_run_at).ok());
        if run.is_some() {
            // Another run may be due too.
            self.next_poll_at = Instant::now();
        } else if let Some(next_run_at) = next_run_at {
            // Clamp the delay, because the server's clock may differ from ours.
            let remaining_s = next_run_at.secs().saturating_sub(self.clock.now().secs());
            let remaining = Duration::from_secs(u64::try_from(remaining_s).unwrap_or_default());
            self.next_poll_at =
                Instant::now() + remaining.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        }
        Ok(run)
    }

    fn record_error(&mut self, error: Error) {
        if self
            .last_error
            .as_ref()
            .is_none_or(|last| last.kind() != error.kind())
        {
            tracing::warn!(%error, server = %self.folders.server, "failed to poll for schedules");
        }
        self.last_error = Some(error);
    }

    fn begin_run(&mut self, run: DueRun) {
        let id = &run.schedule.schedule_id;
        if let Some(running) = self
            .running
            .iter_mut()
            .find(|other| other.run.schedule.schedule_id == *id)
        {
            // This schedule is already running. Its lease, which entitles this device to the run,
            // expired because the device was asleep or offline, so continue under the new lease.
            running.run = run;
            return;
        }

        match self.spawn_sync(&run.schedule) {
            Ok(process) => self.running.push(RunningSync {
                run,
                process,
                reported_at: Instant::now(),
            }),
            Err(error) => {
                let message = match error.hint() {
                    Some(hint) => format!("{error}: {hint}"),
                    None => error.to_string(),
                };
                let outcome = RunOutcome {
                    error: Some(message),
                    ..RunOutcome::default()
                };
                self.report(&run, RunState::Finished { may_retry: false }, outcome);
            }
        }
    }

    fn spawn_sync(&self, schedule: &ScheduleEntry) -> Result<SyncProcess> {
        if !self.folders.is_allowed(schedule)? {
            let message = format!(
                "this device does not allow schedule {}",
                schedule.schedule_id
            );
            let hint = format!(
                "run `larder admin schedule allow {}` on it",
                schedule.schedule_id
            );
            return Err(Error::denied(message).with_hint(hint));
        }
        SyncProcess::start(&self.arguments(schedule)?)
    }

    /// Returns the command line arguments for syncing a schedule's folder.
    fn arguments(&self, schedule: &ScheduleEntry) -> Result<Vec<OsString>> {
        let RunOptions { data, config, once } = &self.options;
        let mut arguments = Vec::from(
            ["sync", "--json", "--server", self.folders.server.as_str()].map(OsString::from),
        );
        for (option, path) in [("--data", data), ("--config", config)] {
            if let Some(path) = path {
                arguments.extend([OsString::from(option), path.into()]);
            }
        }
        if is_watched(schedule) && !once {
            arguments.push("--watch".into());
        }
        arguments.extend(self.folders.arguments(schedule)?);
        Ok(arguments)
    }

    /// Reports a run's progress. Returns `None` once the run has finished.
    fn poll_run(&self, mut running: RunningSync) -> Option<RunningSync> {
        if let Some(SyncExit { outcome, may_retry }) = running.process.try_wait() {
            self.report(&running.run, RunState::Finished { may_retry }, outcome);
            return None;
        }
        if running.reported_at.elapsed() >= REPORT_INTERVAL {
            // Only watched folders report intermediate results. Other runs report when they finish.
            let is_watched = is_watched(&running.run.schedule);
            let outcome = if is_watched {
                running.process.take_outcome()
            } else {
                RunOutcome::default()
            };
            running.reported_at = Instant::now();
            let may_continue = self.report(&running.run, RunState::InProgress, outcome);
            if !may_continue {
                running.process.stop_and_wait();
                return None;
            }
        }
        Some(running)
    }

    /// Sends a report. Returns false if the server has canceled the run.
    fn report(&self, run: &DueRun, state: RunState, outcome: RunOutcome) -> bool {
        let RunOutcome { counts, error } = outcome;
        let DueRun {
            lease, schedule, ..
        } = run;
        let report = NewRunReport {
            lease: lease.clone(),
            done: matches!(state, RunState::Finished { .. }),
            counts,
            error,
            retry: matches!(state, RunState::Finished { may_retry: true }),
        };

        match self.connection.report_run(&schedule.schedule_id, &report) {
            Ok(_) => true,
            // `NotFound` means that the run was canceled. After any other error, the run continues.
            Err(error) => {
                tracing::debug!(%error, schedule = %schedule.schedule_id, "failed to report a run");
                error.kind() != ErrorKind::NotFound
            }
        }
    }

    /// Stops all runs. They restart the next time this device runs its schedules.
    ///
    /// # Errors
    /// The error from the last poll, if that poll failed.
    pub fn stop(mut self) -> Result<()> {
        for running in &self.running {
            running.process.request_stop();
        }
        for RunningSync { run, process, .. } in std::mem::take(&mut self.running) {
            process.stop_and_wait();
            let mut outcome = RunOutcome::default();
            // Watching a folder never finishes on its own, so stopping it is not an error.
            if !is_watched(&run.schedule) {
                outcome.error = Some("the device stopped it".to_owned());
            }
            self.report(&run, RunState::Finished { may_retry: true }, outcome);
        }
        match self.last_error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

/// Returns true if the device watches the schedule's folder and syncs on every change.
fn is_watched(schedule: &ScheduleEntry) -> bool {
    schedule.schedule_type == ScheduleType::OnChange
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedules(options: RunOptions) -> DeviceSchedules {
        let server = "http://127.0.0.1:1".to_owned();
        let connection = ApiClient::new(&server, &crate::Credentials::Token("x"), Vec::new())
            .expect("a client starts");
        let folders = DeviceFolders {
            server,
            home: Some("/home/ann".into()),
            ..DeviceFolders::default()
        };
        DeviceSchedules::new(connection, folders, options, Clock::system())
    }

    #[test]
    fn run_inherits_data_and_config_paths() {
        let [data, config] = ["/my/data", "/my/larder.toml"].map(|path| Some(PathBuf::from(path)));
        let schedules = schedules(RunOptions {
            data,
            config,
            once: true,
        });
        let schedule = ScheduleEntry {
            local_path: Some("/tmp/a".to_owned()),
            ..Default::default()
        };
        let arguments = schedules
            .arguments(&schedule)
            .expect("there is a home directory");
        assert_eq!(
            arguments[4..8],
            ["--data", "/my/data", "--config", "/my/larder.toml"]
        );
    }

    #[test]
    fn run_continues_under_a_new_lease() {
        let mut schedules = schedules(RunOptions::default());
        let run = |lease: &str| DueRun {
            lease: lease.to_owned(),
            ends_at: None,
            schedule: ScheduleEntry::default(),
        };
        let process = SyncProcess::start(&["--list".into()]).expect("the test binary starts");
        schedules.running.push(RunningSync {
            run: run("old"),
            process,
            reported_at: Instant::now(),
        });
        schedules.begin_run(run("new"));
        let running = schedules.running.remove(0);
        assert_eq!(
            (running.run.lease.as_str(), schedules.running.len()),
            ("new", 0)
        );
        running.process.stop_and_wait();
    }
}
