//! `larder admin schedule`: makes, lists and changes schedules, and runs those of this device.

mod create;
mod serve;

use super::team_server::{Described, ServerOption, TeamServer};
use super::token::all_tokens;
use crate::cli::context::CliContext;
use crate::cli::output::{Table, number};
use crate::cli::target;
use crate::remote::credentials::RegisteredServer;
use crate::time::local;
use clap::{Args, Subcommand};
use create::CreateArgs;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_messages::words::word;
use larder_messages::{RunResult, ScheduleEntry};
use larder_team::TokenKind;
use serde_json::{Value, json};
use std::process::ExitCode;

/// The path of all calls.
const PATH: &str = "/api/schedules";
/// How much of what a run did is listed.
const AMOUNTS_SHOWN: usize = 3;

/// Synchronise folders, and maintain a server, at set times
#[derive(Args, Debug)]
pub struct ScheduleArgs {
    /// Server at which this machine is logged in [default: the only one; for tasks of the server first the
    /// drive on this machine]
    #[arg(long, global = true, value_name = "URL")]
    server: Option<String>,
    /// Manage the tasks of the server in place of your own schedules, as an admin [default on a machine
    /// without a log-in]
    #[arg(long, global = true)]
    of_server: bool,
    /// Code of your authenticator app, or a recovery code, if you need one for the tasks of a server
    #[arg(long, global = true, value_name = "CODE")]
    code: Option<String>,
    #[command(subcommand)]
    command: ScheduleCommand,
}

/// Subcommands of `larder admin schedule`.
#[derive(Subcommand, Debug)]
enum ScheduleCommand {
    #[command(flatten)]
    Manage(ManageCommand),
    /// Run the schedules of this device when they are due, for all servers at which it is logged in
    Serve {
        /// Run what is due now, and exit
        #[arg(long)]
        once: bool,
    },
}

/// Those that are about the schedules of one server.
#[derive(Subcommand, Debug)]
enum ManageCommand {
    Create(CreateArgs),
    /// List schedules with their next and last run
    List,
    /// Run a schedule now, once
    Run {
        /// Id of the schedule, as shown by `larder admin schedule list`
        id: String,
    },
    /// Stop a schedule until it is enabled again, and cancel its run
    Disable {
        /// Id of the schedule
        id: String,
    },
    /// Let a schedule run again
    Enable {
        /// Id of the schedule
        id: String,
    },
    /// Remove a schedule
    Remove {
        /// Id of the schedule
        id: String,
    },
    /// Allow a schedule on this device that was made elsewhere
    Allow {
        /// Id of the schedule
        id: String,
    },
}

/// Returns the first amounts of what a run did, or its error.
pub(super) fn summary(result: &RunResult) -> String {
    if let Some(error) = &result.error {
        return format!("failed: {error}");
    }
    let amounts = result.counts.iter().filter(|(_, amount)| **amount > 0).take(AMOUNTS_SHOWN);
    let shown = amounts.map(|(name, amount)| format!("{} {}", number(*amount), name.replace('_', " ")));
    shown.collect::<Vec<String>>().join(", ")
}

impl ScheduleArgs {
    /// Lists or changes schedules, or runs those of this device.
    ///
    /// # Errors
    /// `Invalid` for a schedule that means nothing; errors of the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self { server: url, of_server, code, command } = self;
        let command = match command {
            ScheduleCommand::Serve { once } => return serve::run(context, url.as_deref(), once),
            ScheduleCommand::Manage(command) => command,
        };
        let is_task = matches!(&command, ManageCommand::Create(create) if create.is_task());
        let of_server = of_server || is_task || (url.is_none() && RegisteredServer::known().is_empty());
        // Folders of this device need a log-in, also on a machine with a drive.
        let url = if of_server { url } else { Some(target::server(url.as_deref())?.url) };
        let server = ServerOption::default().or(url.as_deref()).with_code(code).find(context)?;
        let server = if of_server { server.with_password() } else { server };
        match command {
            ManageCommand::Create(create) => create.run(context, &server)?,
            ManageCommand::List => {
                let mut schedules = server.list(&list_of(of_server))?;
                if !of_server {
                    name_devices(&server, &mut schedules)?;
                }
                context.show(&json!(schedules), |_: Value| listed(&schedules))?;
            }
            ManageCommand::Run { id } => change(context, &server, &id, "run")?,
            ManageCommand::Disable { id } => change(context, &server, &id, "disable")?,
            ManageCommand::Enable { id } => change(context, &server, &id, "enable")?,
            ManageCommand::Remove { id } => {
                let removed = if of_server { None } else { find(&server, &id).ok() };
                server.ask("DELETE", &format!("{PATH}/{}", encoded(&id)), None)?;
                if let Some((login, schedule)) = server.login().zip(removed) {
                    login.folders()?.set_allowed(&schedule, false)?;
                }
                context.print(&format!("Removed {id}"), &json!({ "removed": id }));
            }
            ManageCommand::Allow { id } => allow(context, &server, &id)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the path of a list.
fn list_of(of_server: bool) -> String {
    if of_server { format!("{PATH}?server=true") } else { PATH.to_owned() }
}

/// Adds the names of the devices to schedules of folders, which have their ids.
fn name_devices(server: &TeamServer, schedules: &mut [Described<ScheduleEntry>]) -> Result<()> {
    if schedules.is_empty() {
        return Ok(());
    }
    let user = server.login().map(|login| login.user.as_str());
    let devices = all_tokens(server, user, Some(TokenKind::Device))?;
    for Described { entry, fields } in schedules {
        let device = devices.iter().find(|device| entry.device_id.as_ref() == Some(&device.entry.id));
        fields.insert("device".to_owned(), json!(device.map(|device| &device.entry.name)));
    }
    Ok(())
}

/// Enables, disables or starts a schedule, and prints what happens next.
fn change(context: &CliContext, server: &TeamServer, id: &str, what: &str) -> Result<()> {
    let path = format!("{PATH}/{}", encoded(id));
    let changed = if what == "run" {
        server.ask("POST", &format!("{path}/runs"), None)?
    } else {
        server.ask("PATCH", &path, Some(json!({ "enabled": what == "enable" })))?
    };
    context.show_entry(&changed, |schedule: ScheduleEntry| match what {
        "run" if schedule.task.is_some() => format!("{id} runs soon\n"),
        "run" => format!("{id} runs soon, if its device runs `larder admin schedule serve`\n"),
        _ => format!("Next run of {id}: {}\n", next(&schedule)),
    })
}

/// Returns the login of this device. Only with one it has folders of its own.
fn login(server: &TeamServer) -> Result<&RegisteredServer> {
    server.login().ok_or_else(|| {
        let what = "a folder is synchronised with a server at which this machine is logged in";
        Error::invalid(what).advise("log in with `larder login URL`; --of-server is for tasks only")
    })
}

/// Returns a schedule of a folder.
fn find(server: &TeamServer, id: &str) -> Result<ScheduleEntry> {
    let all: Vec<ScheduleEntry> = server.list(&list_of(false))?;
    let found = all.into_iter().find(|schedule| schedule.schedule_id == id);
    found.ok_or_else(|| {
        Error::not_found(format!("you have no schedule {id}"))
            .advise("`larder admin schedule list` lists them")
    })
}

/// Allows a schedule on this device, and makes its folder if there is none.
fn allow(context: &CliContext, server: &TeamServer, id: &str) -> Result<()> {
    let folders = login(server)?.folders()?;
    let schedule = find(server, id)?;
    let path = folders.local_path(&schedule)?;
    std::fs::create_dir_all(&path).map_err(|e| Error::io(path.display().to_string(), e))?;
    folders.set_allowed(&schedule, true)?;
    let path = path.display().to_string();
    let line = format!("{path} may be synchronised by {id}");
    context.print(&line, &json!({ "allowed": id, "local_path": path }));
    Ok(())
}

fn listed(schedules: &[Described<ScheduleEntry>]) -> String {
    if schedules.is_empty() {
        return "No schedules: `larder admin schedule create` makes one\n".to_owned();
    }
    let mut table = Table::new(["Id", "Runs", "What", "Next", "Last"]);
    for described in schedules {
        let schedule = &described.entry;
        let ScheduleEntry { schedule_id, task, local_path, remote_path, .. } = schedule;
        let folders = || {
            let [here, there] = [local_path, remote_path].map(|path| path.as_deref().unwrap_or_default());
            let device = described.added("device").map(|device| format!(" on {device}")).unwrap_or_default();
            format!("{here}{device} with {there}")
        };
        let what = task.map_or_else(folders, |task| word(task).replace('_', " "));
        table.add([schedule_id.clone(), times(schedule), what, next(schedule), last(schedule)]);
    }
    table.to_string()
}

/// Says how often a schedule runs.
fn times(schedule: &ScheduleEntry) -> String {
    let ScheduleEntry { schedule_type, time_of_day, day_of_week, day_of_month, .. } = schedule;
    let days = match (day_of_week, day_of_month) {
        (Some(day), _) => day.clone(),
        (None, Some(-1)) => "last day of the month".to_owned(),
        (None, Some(day)) => format!("day {day} of the month"),
        (None, None) => word(schedule_type).replace('_', " "),
    };
    match time_of_day {
        Some(time) => format!("{days} {time}"),
        None => days,
    }
}

fn next(schedule: &ScheduleEntry) -> String {
    if !schedule.enabled {
        return "disabled".to_owned();
    }
    if schedule.running {
        return "runs now".to_owned();
    }
    schedule.next_run_at.as_deref().map_or_else(|| "-".to_owned(), local)
}

fn last(schedule: &ScheduleEntry) -> String {
    let (Some(at), Some(result)) = (&schedule.last_run_at, &schedule.last_result) else {
        return "-".to_owned();
    };
    format!("{} {}", local(at), summary(result)).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::client::decoded;

    #[test]
    fn schedules_are_listed_with_their_devices_and_runs() {
        let nightly = json!({
            "schedule_id": "1f", "schedule_type": "daily", "time_of_day": "02:00", "enabled": true,
            "device": "laptop", "local_path": "/home/ann/Notes", "remote_path": "home/Notes",
            "next_run_at": "soon", "last_run_at": "then",
            "last_result": { "success": true, "counts": { "uploaded": 3, "deleted": 0 } },
        });
        let scrub = json!({
            "schedule_id": "2", "schedule_type": "monthly", "time_of_day": "03:00", "day_of_month": -1,
            "task": "scrub", "last_run_at": "then",
            "last_result": { "success": false, "counts": {}, "error": "files are damaged" },
        });
        let schedules: Vec<Described<ScheduleEntry>> =
            decoded(&json!([nightly, scrub])).expect("valid schedules");
        assert_eq!(
            listed(&schedules),
            "Id  Runs                         What                                       Next      Last\n\
             1f  daily 02:00                  /home/ann/Notes on laptop with home/Notes  soon      \
             then 3 uploaded\n\
             2   last day of the month 03:00  scrub                                      disabled  \
             then failed: files are damaged\n"
        );
        assert!(listed(&[]).starts_with("No schedules"));
    }
}
