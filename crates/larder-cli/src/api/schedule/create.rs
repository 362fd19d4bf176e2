//! `larder admin schedule create`: makes a schedule for a folder of this device, or for a task of the server.

use super::{PATH, TeamServer, login, next, times};
use crate::cli::context::CliContext;
use crate::cli::target::{absolute, check_outside};
use crate::config::options::Conflicts;
use crate::control::client::decoded;
use clap::{Args, ValueEnum};
use jiff::tz::TimeZone;
use larder_core::{Error, Result};
use larder_messages::{DayOfWeek, NewSchedule, ScheduleEntry, ScheduleType, ServerTask};
use larder_policy::schedule::ShortMonth;
use larder_team::Resolution;
use serde_json::json;
use std::path::{Path, PathBuf};

/// When a schedule runs, if the user names no time of day.
const USUAL_TIME: &str = "02:00";

/// Make a schedule for a folder of this device, or for a task of the server
#[derive(Args, Debug)]
pub struct CreateArgs {
    /// Folder on this device
    #[arg(value_name = "DIR", required_unless_present = "task")]
    dir: Option<PathBuf>,
    /// Name or id of the project with which it is synchronised, and a folder in it, such as photos/2026
    #[arg(value_name = "PROJECT[/FOLDER]", required_unless_present = "task")]
    with: Option<String>,
    /// Task of the server, in place of a folder
    #[arg(
        long,
        value_enum,
        value_name = "scrub|gc|audit-report|drill",
        hide_possible_values = true,
        conflicts_with_all = ["dir", "with", "keep_deleted", "resolve"]
    )]
    task: Option<TaskArg>,
    /// Days on which it runs: day, a name such as monday, 1 to 31 for a day of each month, or last; or
    /// change, to synchronise each change at once
    #[arg(long, value_name = "DAYS", default_value = "day")]
    every: String,
    /// Time of day [default: 02:00]
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Leave out months that are too short for the day, in place of running on their last one
    #[arg(long)]
    skip_short_months: bool,
    /// Time zone, such as Europe/Berlin [default: that of this machine]
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
    /// Only times at which it may begin, such as "mon-fri 20:00-06:00"
    #[arg(long, value_name = "TIMES")]
    window: Option<String>,
    /// Keep files on one side that were deleted on the other one
    #[arg(long)]
    keep_deleted: bool,
    /// What a file contains that was changed on both sides: keep-both, keep-newest, keep-local or keep-server
    /// [default: that of `larder sync`]
    #[arg(long, value_enum, value_name = "POLICY", hide_possible_values = true)]
    resolve: Option<Conflicts>,
}

/// A task of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TaskArg {
    /// Verify every stored byte
    Scrub,
    /// Delete history past its end, and data that nothing uses
    Gc,
    /// Count the events of the audit log
    AuditReport,
    /// Try a restore from the copy in the bucket
    Drill,
}

impl CreateArgs {
    /// Returns true for a task of the server.
    pub fn is_task(&self) -> bool {
        self.task.is_some()
    }

    /// Makes the schedule, and allows it on this device.
    ///
    /// # Errors
    /// `NotFound` if there is no such folder or project; `Invalid` if this machine is not logged in at the
    /// server, for a folder in a mount, and for times with `--every change`; errors of the call.
    pub fn run(&self, context: &CliContext, server: &TeamServer) -> Result<()> {
        let mut new = self.times()?;
        if let Some(task) = self.task {
            new.task = Some(match task {
                TaskArg::Scrub => ServerTask::Scrub,
                TaskArg::Gc => ServerTask::GarbageCollection,
                TaskArg::AuditReport => ServerTask::AuditReport,
                TaskArg::Drill => ServerTask::RestoreDrill,
            });
        } else {
            // Without a login, the error says what to do.
            login(server)?;
            // Otherwise a wrong name would be found out by the first run.
            let place = self.with.as_deref().unwrap_or_default();
            server.project(place.split_once('/').map_or(place, |(project, _)| project))?;
            new.device_id = Some("current".to_owned());
            new.local_path = Some(folder_at(self.dir.as_deref().unwrap_or(Path::new(".")))?);
            new.remote_path = self.with.clone();
            new.sync_deletions = Some(!self.keep_deleted);
            new.resolve_conflicts = self.resolve.map(resolution);
        }
        let created = server.ask("POST", PATH, Some(json!(new)))?;
        if !self.is_task() {
            let made: ScheduleEntry = decoded(&created)?;
            login(server)?.folders()?.set_allowed(&made, true)?;
        }
        context.show_entry(&created, |schedule: ScheduleEntry| {
            let mut text = format!("Created  {}\n", schedule.schedule_id);
            text += &format!("Runs     {}\nNext     {}\n", times(&schedule), next(&schedule));
            if schedule.task.is_none() {
                text += "This device runs it while `larder admin schedule serve` runs.\n";
            }
            text
        })
    }

    /// Returns when it runs, as the REST API expects that.
    ///
    /// # Errors
    /// `Invalid` for times with `--every change`.
    fn times(&self) -> Result<NewSchedule> {
        let has_times =
            self.at.is_some() || self.zone.is_some() || self.window.is_some() || self.skip_short_months;
        let (schedule_type, day_of_month) = match (self.every.as_str(), self.every.parse::<i8>()) {
            ("day", _) => (ScheduleType::Daily, None),
            ("change", _) if has_times => {
                let what = "--every change runs at any time";
                let advice = "leave out --at, --zone, --window and --skip-short-months";
                return Err(Error::invalid(what).advise(advice));
            }
            ("change", _) => {
                return Ok(NewSchedule { schedule_type: ScheduleType::OnChange, ..NewSchedule::default() });
            }
            ("last", _) => (ScheduleType::Monthly, Some(-1)),
            (_, Ok(day)) => (ScheduleType::Monthly, Some(day)),
            (_, Err(_)) => (ScheduleType::Weekly, None),
        };
        Ok(NewSchedule {
            schedule_type,
            day_of_month,
            day_of_week: (schedule_type == ScheduleType::Weekly).then(|| DayOfWeek::Name(self.every.clone())),
            short_month: self.skip_short_months.then_some(ShortMonth::Skip),
            time_of_day: Some(self.at.as_deref().unwrap_or(USUAL_TIME).to_owned()),
            time_zone: Some(self.zone.clone().unwrap_or_else(own_zone)),
            window: self.window.clone(),
            ..NewSchedule::default()
        })
    }
}

/// Returns the name of the machine's time zone.
fn own_zone() -> String {
    let zone = TimeZone::system();
    let name = zone.iana_name().filter(|_| !zone.is_unknown());
    name.unwrap_or("UTC").to_owned()
}

/// Returns the path of a folder from the root of the file system.
///
/// # Errors
/// `NotFound` if there is none; `Invalid` if it is in a mount, or its path is not UTF-8.
fn folder_at(dir: &Path) -> Result<String> {
    let path = absolute(dir)?;
    if !path.is_dir() {
        return Err(Error::not_found(format!("there is no folder {}", path.display())));
    }
    // A symlink may lead into a mount.
    let real = path.canonicalize().map_err(|e| Error::io(path.display().to_string(), e))?;
    check_outside(&real)?;
    let path = path.into_os_string().into_string();
    path.map_err(|_| Error::invalid(format!("the path of {} is not UTF-8", dir.display())))
}

/// Returns the resolution for the REST API.
fn resolution(conflicts: Conflicts) -> Resolution {
    match conflicts {
        Conflicts::Both => Resolution::KeepBoth,
        Conflicts::Newest => Resolution::KeepNewest,
        Conflicts::Local => Resolution::KeepLocal,
        Conflicts::Server => Resolution::KeepServer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use larder_core::ErrorKind;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        create: CreateArgs,
    }

    #[test]
    fn a_schedule_for_each_change_takes_no_times() {
        let times = |options: &str| {
            let line = format!("create a home{options}");
            Line::try_parse_from(line.split(' ')).expect("the arguments are valid").create.times()
        };
        assert_eq!(times("").expect("the usual time is taken").time_of_day.as_deref(), Some("02:00"));
        let on_change = times(" --every change").expect("no time is needed");
        assert_eq!(
            json!(on_change),
            json!(NewSchedule { schedule_type: ScheduleType::OnChange, ..NewSchedule::default() })
        );
        for option in ["--at 03:00", "--zone UTC", "--window 20:00-06:00", "--skip-short-months"] {
            let refused = times(&format!(" --every change {option}")).map(drop).expect_err(option);
            assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
        }
    }
}
