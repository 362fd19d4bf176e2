//! The schedules that this device carries out for a server: asks for runs that are due, synchronises the
//! folders, and reports how it goes.
//!
//! - `folder` has the folders of a schedule, and the schedules that the user has allowed on this device.
//! - `process` runs `larder sync`, which does the work.

mod folder;
mod process;

pub use folder::DeviceFolders;

use crate::ApiClient;
use larder_core::{Error, ErrorKind, Result};
use larder_drive::Clock;
use larder_messages::{DueRun, NewRunReport, NextRun, RunOutcome, ScheduleEntry, ScheduleType, time};
use process::SyncProcess;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The longest pause between two requests for a run.
const ASK_PERIOD: Duration = Duration::from_secs(30);
/// The shortest pause between them.
const ASK_PAUSE: Duration = Duration::from_secs(1);
/// Interval at which a run is reported while it goes on. A cancelled run stops at its next report.
const REPORT_PERIOD: Duration = Duration::from_secs(10);
/// Interval at which the processes are looked at.
const LOOK_PERIOD: Duration = Duration::from_millis(500);
/// The most folders that are synchronised at the same time for one server.
const RUNS_MAX: usize = 16;

/// Options for running schedules on this device.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// Data directory to pass on, if the user has named one.
    pub data: Option<PathBuf>,
    /// Configuration file to pass on, if the user has named one.
    pub config: Option<PathBuf>,
    /// Synchronise folders with a schedule for each change once, in place of watching them.
    pub once: bool,
}

/// A run that this device carries out.
struct RunningSync {
    run: DueRun,
    process: SyncProcess,
    /// When the server got the last report.
    reported: Instant,
}

/// The schedules that this device runs for one server.
pub struct DeviceSchedules {
    folders: DeviceFolders,
    clock: Clock,
    connection: ApiClient,
    options: RunOptions,
    running: Vec<RunningSync>,
    /// When to ask for another run.
    ask_at: Instant,
    /// Why the last question failed. It is logged once.
    trouble: Option<Error>,
}

impl DeviceSchedules {
    /// Creates a client of the server at the other end of `connection`.
    pub fn new(connection: ApiClient, folders: DeviceFolders, options: RunOptions, clock: Clock) -> Self {
        Self {
            folders,
            clock,
            connection,
            options,
            running: Vec::new(),
            ask_at: Instant::now(),
            trouble: None,
        }
    }

    /// Returns true if nothing runs, and the server has nothing to run now.
    pub fn is_idle(&self) -> bool {
        self.running.is_empty() && self.ask_at > Instant::now()
    }

    /// Checks the present runs, and starts the ones that are due. Returns when to call it again.
    pub fn poll(&mut self) -> Duration {
        let running = std::mem::take(&mut self.running);
        self.running = running.into_iter().filter_map(|running| self.attend(running)).collect();
        for _ in 0..RUNS_MAX {
            if self.ask_at > Instant::now() || self.running.len() >= RUNS_MAX {
                break;
            }
            match self.ask() {
                Ok(Some(run)) => self.begin(run),
                Ok(None) => {}
                Err(error) => self.note_trouble(error),
            }
        }
        let pause = self.ask_at.saturating_duration_since(Instant::now());
        if self.running.is_empty() { pause } else { LOOK_PERIOD }
    }

    /// Asks for a run. If there is none, sets when to ask again.
    fn ask(&mut self) -> Result<Option<DueRun>> {
        self.ask_at = Instant::now() + ASK_PERIOD;
        let NextRun { run, next_at } = self.connection.claim_run()?;
        self.trouble = None;
        let next = next_at.and_then(|next| time::parse("next_at", &next).ok());
        if run.is_some() {
            self.ask_at = Instant::now();
        } else if let Some(next) = next {
            // The clock of the server may differ, so the pause is limited.
            let left_s = next.secs().saturating_sub(self.clock.now().secs());
            let left = Duration::from_secs(u64::try_from(left_s).unwrap_or_default());
            self.ask_at = Instant::now() + left.clamp(ASK_PAUSE, ASK_PERIOD);
        }
        Ok(run)
    }

    fn note_trouble(&mut self, error: Error) {
        if self.trouble.as_ref().is_none_or(|last| last.kind() != error.kind()) {
            tracing::warn!(%error, server = %self.folders.server, "cannot ask for schedules");
        }
        self.trouble = Some(error);
    }

    fn begin(&mut self, run: DueRun) {
        let id = &run.schedule.schedule_id;
        if let Some(running) = self.running.iter_mut().find(|other| other.run.schedule.schedule_id == *id) {
            // The server got no report for a while, because this device slept or had no network.
            running.run = run;
            return;
        }
        match self.start(&run.schedule) {
            Ok(process) => self.running.push(RunningSync { run, process, reported: Instant::now() }),
            Err(error) => {
                let hint = error.hint().map(|hint| format!(": {hint}")).unwrap_or_default();
                let error = Some(format!("{error}{hint}"));
                self.report(&run, true, RunOutcome { error, ..RunOutcome::default() }, false);
            }
        }
    }

    fn start(&self, schedule: &ScheduleEntry) -> Result<SyncProcess> {
        if !self.folders.is_allowed(schedule)? {
            let what = format!("this device does not allow schedule {}", schedule.schedule_id);
            let advice = format!("run `larder admin schedule allow {}` on it", schedule.schedule_id);
            return Err(Error::denied(what).advise(advice));
        }
        SyncProcess::start(&self.arguments(schedule)?)
    }

    /// Returns the arguments with which this program synchronises the folder of a schedule.
    fn arguments(&self, schedule: &ScheduleEntry) -> Result<Vec<OsString>> {
        let RunOptions { data, config, once } = &self.options;
        let mut arguments =
            Vec::from(["sync", "--json", "--server", self.folders.server.as_str()].map(OsString::from));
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

    /// Reports how a run goes. Returns `None` once it is over.
    fn attend(&self, mut running: RunningSync) -> Option<RunningSync> {
        if let Some(end) = running.process.ended() {
            self.report(&running.run, true, end.outcome, end.may_retry);
            return None;
        }
        if running.reported.elapsed() >= REPORT_PERIOD {
            // Other runs report their results at their end.
            let is_watched = is_watched(&running.run.schedule);
            let done = if is_watched { running.process.news() } else { RunOutcome::default() };
            running.reported = Instant::now();
            if !self.report(&running.run, false, done, false) {
                running.process.end();
                return None;
            }
        }
        Some(running)
    }

    /// Sends a report. Returns false if the server has cancelled the run.
    fn report(&self, run: &DueRun, is_over: bool, outcome: RunOutcome, may_retry: bool) -> bool {
        let RunOutcome { counts, error } = outcome;
        let DueRun { lease, schedule, .. } = run;
        let report = NewRunReport { lease: lease.clone(), done: is_over, counts, error, retry: may_retry };
        match self.connection.report_run(&schedule.schedule_id, &report) {
            Ok(_) => true,
            // If the server cannot be reached, the run goes on.
            Err(error) => {
                tracing::debug!(%error, schedule = %schedule.schedule_id, "run not reported");
                error.kind() != ErrorKind::NotFound
            }
        }
    }

    /// Stops everything. It begins again when this device runs its schedules the next time.
    ///
    /// # Errors
    /// The error of the last question to the server, if that failed.
    pub fn end(mut self) -> Result<()> {
        self.running.iter().for_each(|running| running.process.stop());
        for RunningSync { run, process, .. } in std::mem::take(&mut self.running) {
            process.end();
            // One that watches its folder has no end of its own.
            let error = (!is_watched(&run.schedule)).then(|| "the device has stopped it".to_owned());
            self.report(&run, true, RunOutcome { error, ..RunOutcome::default() }, true);
        }
        self.trouble.map_or(Ok(()), Err)
    }
}

/// Returns true if the device watches the folder of a schedule, and synchronises each change.
fn is_watched(schedule: &ScheduleEntry) -> bool {
    schedule.schedule_type == ScheduleType::OnChange
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedules(options: RunOptions) -> DeviceSchedules {
        let server = "http://127.0.0.1:1".to_owned();
        let connection =
            ApiClient::new(&server, &crate::Credentials::Token("x"), Vec::new()).expect("a client starts");
        let folders = DeviceFolders { server, home: Some("/home/ann".into()), ..DeviceFolders::default() };
        DeviceSchedules::new(connection, folders, options, Clock::system())
    }

    #[test]
    fn a_run_has_the_files_that_the_user_has_named() {
        let [data, config] = ["/my/data", "/my/larder.toml"].map(|path| Some(PathBuf::from(path)));
        let schedules = schedules(RunOptions { data, config, once: true });
        let schedule = ScheduleEntry { local_path: Some("/tmp/a".to_owned()), ..Default::default() };
        let arguments = schedules.arguments(&schedule).expect("there is a home directory");
        assert_eq!(arguments[4..8], ["--data", "/my/data", "--config", "/my/larder.toml"]);
    }

    #[test]
    fn a_run_that_the_server_had_given_up_goes_on() {
        let mut schedules = schedules(RunOptions::default());
        let run = |lease: &str| DueRun {
            lease: lease.to_owned(),
            ends_at: None,
            schedule: ScheduleEntry::default(),
        };
        let process = SyncProcess::start(&["--list".into()]).expect("this test program runs");
        schedules.running.push(RunningSync { run: run("old"), process, reported: Instant::now() });
        schedules.begin(run("new"));
        let running = schedules.running.remove(0);
        assert_eq!((running.run.lease.as_str(), schedules.running.len()), ("new", 0));
        running.process.end();
    }
}
