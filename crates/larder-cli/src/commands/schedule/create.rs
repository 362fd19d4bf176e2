//! `larder admin schedule add`: schedules a folder sync on this device, or a server task.

use super::{ApiServer, LAST_DAY_OF_MONTH, SCHEDULES_PATH, format_next_run, format_timing, login};
use crate::commands::folders;
use crate::commands::sync::resolution;
use crate::context::CliContext;
use crate::target::{absolute, check_outside_mounts};
use clap::{Args, ValueEnum};
use jiff::tz::TimeZone;
use larder_core::{Error, Result};
use larder_daemon::config::options::ConflictMode;
use larder_daemon::control::client::decode;
use larder_policy::schedule::ShortMonth;
use larder_rest_proto::{DayOfWeek, NewSchedule, ScheduleEntry, ScheduleType, ServerTask};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The default time of day for a schedule.
const DEFAULT_TIME: &str = "02:00";

/// Schedule a folder sync or a server maintenance task
#[derive(Args, Debug)]
pub struct CreateArgs {
    /// Local folder to sync
    #[arg(value_name = "DIR", required_unless_present = "task")]
    dir: Option<PathBuf>,
    /// Project and optional folder to sync with, such as photos/2026
    #[arg(value_name = "PROJECT[/FOLDER]", required_unless_present = "task")]
    with: Option<String>,
    /// Server task to run instead of a folder sync
    #[arg(
        long,
        value_enum,
        value_name = "scrub|gc|audit-report|drill",
        hide_possible_values = true,
        conflicts_with_all = ["dir", "with", "keep_deleted", "resolve"]
    )]
    task: Option<TaskArg>,
    /// When to run: "day", a weekday such as "monday", a day of the month (1 to 31, or "last"), or
    /// "change" to sync every change immediately
    #[arg(
        long,
        value_name = "DAYS",
        default_value = "day",
        help_heading = "Timing"
    )]
    every: String,
    /// Time of day [default: 02:00]
    #[arg(long, value_name = "TIME", help_heading = "Timing")]
    at: Option<String>,
    /// Skip months that do not have the given day, instead of running on their last day
    #[arg(long, help_heading = "Timing")]
    skip_short_months: bool,
    /// Time zone, such as Europe/Berlin [default: the local time zone]
    #[arg(long, value_name = "ZONE", help_heading = "Timing")]
    zone: Option<String>,
    /// Only start during these times, such as "mon-fri 20:00-06:00"
    #[arg(long, value_name = "TIMES", help_heading = "Timing")]
    window: Option<String>,
    /// Do not propagate deletions to the other side
    #[arg(long, help_heading = "Folder sync")]
    keep_deleted: bool,
    /// How to resolve files that changed on both sides: keep-both, keep-newest, keep-local or
    /// keep-server [default: same as `larder sync`]
    #[arg(long, value_enum, value_name = "POLICY", hide_possible_values = true)]
    #[arg(help_heading = "Folder sync")]
    resolve: Option<ConflictMode>,
}

/// A task of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TaskArg {
    /// Verify all stored data
    Scrub,
    /// Delete expired history and unreferenced data
    Gc,
    /// Summarize the audit log
    AuditReport,
    /// Test a restore from the backup
    Drill,
}

impl CreateArgs {
    /// Returns true if the schedule runs a server task rather than a folder sync.
    pub fn is_task(&self) -> bool {
        self.task.is_some()
    }

    /// Creates the schedule and, for a folder sync, allows it to run on this device.
    ///
    /// # Errors
    /// `NotFound` if the folder or project does not exist; `Invalid` if this machine is not logged
    /// in to the server, if the folder is inside a mount, or if timing options are combined with
    /// `--every change`; errors from the request.
    pub fn run(&self, context: &CliContext, server: &ApiServer) -> Result<()> {
        let mut new_schedule = self.timing()?;
        if let Some(task) = self.task {
            new_schedule.task = Some(match task {
                TaskArg::Scrub => ServerTask::Scrub,
                TaskArg::Gc => ServerTask::GarbageCollection,
                TaskArg::AuditReport => ServerTask::AuditReport,
                TaskArg::Drill => ServerTask::RestoreDrill,
            });
        } else {
            // Fail early, with a helpful error, if this machine is not logged in.
            let login = login(server)?;
            let with = self.with.as_deref().unwrap_or_default();
            let remote_path = folders::destination(context, login, with)?;
            // Check the project now, or a typo would go unnoticed until the first run.
            let project = remote_path.split('/').next().unwrap_or_default();
            server.project_api_path(project)?;

            let dir = self.dir.as_deref().unwrap_or(Path::new("."));
            new_schedule.device_id = Some("current".to_owned());
            new_schedule.local_path = Some(resolve_folder(dir)?);
            new_schedule.remote_path = Some(remote_path);
            new_schedule.sync_deletions = Some(!self.keep_deleted);
            new_schedule.resolve_conflicts = self.resolve.map(resolution);
        }

        let created = server.request("POST", SCHEDULES_PATH, Some(json!(new_schedule)))?;
        if !self.is_task() {
            // Approve what the user has asked for, whatever the server answers.
            let entry = ScheduleEntry {
                schedule_type: new_schedule.schedule_type,
                local_path: new_schedule.local_path,
                remote_path: new_schedule.remote_path,
                sync_deletions: !self.keep_deleted,
                resolve_conflicts: new_schedule.resolve_conflicts,
                ..decode(&created)?
            };
            let login = login(server)?;
            let added = folders::scheduled_folder(context, login, &entry)
                .and_then(|folder| folders::add(context, login, &folder));
            if let Err(error) = added {
                login.connection()?.remove_schedule(&entry.schedule_id)?;
                return Err(error);
            }
        }

        context.show_entry(&created, |schedule: ScheduleEntry| {
            let mut text = format!("Created  {}\n", schedule.schedule_id);
            text += &format!(
                "Runs     {}\nNext     {}\n",
                format_timing(&schedule),
                format_next_run(&schedule)
            );
            text
        })
    }

    /// Converts the timing options to the REST API's format.
    ///
    /// # Errors
    /// `Invalid` if timing options are combined with `--every change`.
    fn timing(&self) -> Result<NewSchedule> {
        let has_timing = self.at.is_some()
            || self.zone.is_some()
            || self.window.is_some()
            || self.skip_short_months;
        let (schedule_type, day_of_month) = match (self.every.as_str(), self.every.parse::<i8>()) {
            ("day", _) => (ScheduleType::Daily, None),
            ("change", _) if has_timing => {
                let message = "--every change cannot be combined with timing options";
                let hint = "remove --at, --zone, --window and --skip-short-months";
                return Err(Error::invalid(message).with_hint(hint));
            }
            ("change", _) => {
                return Ok(NewSchedule {
                    schedule_type: ScheduleType::OnChange,
                    ..NewSchedule::default()
                });
            }
            ("last", _) => (ScheduleType::Monthly, Some(LAST_DAY_OF_MONTH)),
            (_, Ok(day)) => (ScheduleType::Monthly, Some(day)),
            // Anything else is taken as the name of a weekday.
            (_, Err(_)) => (ScheduleType::Weekly, None),
        };

        Ok(NewSchedule {
            schedule_type,
            day_of_month,
            day_of_week: (schedule_type == ScheduleType::Weekly)
                .then(|| DayOfWeek::Name(self.every.clone())),
            short_month: self.skip_short_months.then_some(ShortMonth::Skip),
            time_of_day: Some(self.at.as_deref().unwrap_or(DEFAULT_TIME).to_owned()),
            time_zone: Some(self.zone.clone().unwrap_or_else(local_time_zone)),
            window: self.window.clone(),
            ..NewSchedule::default()
        })
    }
}

/// Returns the name of the machine's time zone.
fn local_time_zone() -> String {
    let zone = TimeZone::system();
    match zone.iana_name() {
        Some(name) if !zone.is_unknown() => name.to_owned(),
        _ => "UTC".to_owned(),
    }
}

/// Returns the absolute path of a folder.
///
/// # Errors
/// `NotFound` if the folder does not exist; `Invalid` if it is inside a mount or its path is not
/// UTF-8.
fn resolve_folder(dir: &Path) -> Result<String> {
    let path = absolute(dir)?;
    if !path.is_dir() {
        return Err(Error::not_found(format!(
            "folder {} does not exist",
            path.display()
        )));
    }
    check_outside_mounts(&path)?;
    let path = path.into_os_string().into_string();
    path.map_err(|_| Error::invalid(format!("the path of {} is not UTF-8", dir.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use larder_core::ErrorKind;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        create: CreateArgs,
    }

    #[test]
    fn every_change_rejects_timing_options() {
        let parse_timing = |options: &str| {
            let line = format!("create a home{options}");
            TestCli::try_parse_from(line.split(' '))
                .expect("the arguments are valid")
                .create
                .timing()
        };
        assert_eq!(
            parse_timing("")
                .expect("the default time is used")
                .time_of_day
                .as_deref(),
            Some("02:00")
        );
        let on_change = parse_timing(" --every change").expect("no time is needed");
        assert_eq!(
            json!(on_change),
            json!(NewSchedule {
                schedule_type: ScheduleType::OnChange,
                ..NewSchedule::default()
            })
        );
        for option in [
            "--at 03:00",
            "--zone UTC",
            "--window 20:00-06:00",
            "--skip-short-months",
        ] {
            let rejected = parse_timing(&format!(" --every change {option}"))
                .map(drop)
                .expect_err(option);
            assert_eq!(rejected.kind(), ErrorKind::Invalid, "{rejected}");
        }
    }
}
