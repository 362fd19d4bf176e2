//! `larder admin schedule`: manages schedules.

mod create;

use crate::api::api_server::{ApiObject, ApiServer, ServerOption};
use crate::api::audit::format_run_summary;
use crate::api::token::all_tokens;
use crate::commands::folders;
use crate::context::CliContext;
use crate::output::{Table, prefixed};
use crate::{device_process, target};
use clap::{Args, Subcommand};
use create::CreateArgs;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_device::credentials::RegisteredServer;
use larder_rest_proto::ScheduleEntry;
use larder_rest_proto::words::json_name;
use larder_services::TokenKind;
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Base path of the schedules API.
const SCHEDULES_PATH: &str = "/api/schedules";
/// The `day_of_month` that stands for the last day of each month.
const LAST_DAY_OF_MONTH: i8 = -1;

/// Manage scheduled folder syncs and server maintenance
#[derive(Args, Debug)]
pub struct ScheduleArgs {
    /// Server to use, which this machine must be logged in to [default: the only such server;
    /// server tasks prefer the local drive]
    #[arg(long, global = true, value_name = "URL")]
    server: Option<String>,
    /// Manage server tasks instead of your own schedules (admins only). This is the default if this
    /// machine is not logged in
    #[arg(long, global = true)]
    of_server: bool,
    /// Authenticator or recovery code, if managing server tasks requires one
    #[arg(long, global = true, value_name = "CODE")]
    code: Option<String>,
    #[command(subcommand)]
    command: ScheduleCommand,
}

/// Subcommands of `larder admin schedule`.
#[derive(Subcommand, Debug)]
enum ScheduleCommand {
    Add(CreateArgs),
    /// List schedules with their next and last run
    List,
    /// Run a schedule once, right now
    Run {
        /// Schedule ID, as shown by `larder admin schedule list`
        id: String,
    },
    /// Disable a schedule, and cancel it if it is running
    Disable {
        /// Schedule ID
        id: String,
    },
    /// Enable a disabled schedule
    Enable {
        /// Schedule ID
        id: String,
    },
    /// Remove a schedule
    Remove {
        /// Schedule ID
        id: String,
    },
}

impl ScheduleArgs {
    /// Lists or changes schedules.
    ///
    /// # Errors
    /// `Invalid` for an invalid schedule; errors from the requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self {
            server: url,
            of_server,
            code,
            command,
        } = self;

        let is_task = matches!(&command, ScheduleCommand::Add(create) if create.is_task());
        // Without a login, server tasks are the only schedules that can be managed.
        let of_server = of_server
            || is_task
            || (url.is_none() && RegisteredServer::registered_urls().is_empty());
        // Folder syncs need a login, so name its server. Without a URL, `find` would prefer the
        // local drive.
        let url = if of_server {
            url
        } else {
            Some(target::server(url.as_deref())?.url)
        };
        let mut server = ServerOption::default()
            .or(url.as_deref())
            .with_code(code)
            .find(context)?;
        if of_server {
            server = server.with_password();
        }

        let device = match server.login() {
            Some(login) if !of_server => Some(device_process::locate(context, login)?),
            _ => None,
        };
        match command {
            ScheduleCommand::Add(create) => create.run(context, &server)?,
            ScheduleCommand::List => {
                let mut schedules = server.list(&list_path(of_server))?;
                if !of_server {
                    add_device_names(&server, &mut schedules)?;
                }
                context.show(&json!(schedules), |_: Value| format_schedules(&schedules))?;
            }
            ScheduleCommand::Run { id } => run_now(context, &server, &id)?,
            ScheduleCommand::Disable { id } => set_enabled(context, &server, &id, false)?,
            ScheduleCommand::Enable { id } => set_enabled(context, &server, &id, true)?,
            ScheduleCommand::Remove { id } => {
                let path = format!("{SCHEDULES_PATH}/{}", encoded(&id));
                server.request("DELETE", &path, None)?;
                if let Some(store) = &device {
                    folders::remove_stored(store, |folder| folder.schedule_id() == Some(&id))?;
                }
                context.print(&format!("Removed {id}"), &json!({ "removed": id }));
            }
        }

        if let Some(store) = &device {
            folders::refresh_schedules(store);
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the API path that lists either server tasks or folder syncs.
fn list_path(of_server: bool) -> String {
    if of_server {
        format!("{SCHEDULES_PATH}?server=true")
    } else {
        SCHEDULES_PATH.to_owned()
    }
}

/// Adds device names to folder schedules, which only carry device IDs.
fn add_device_names(server: &ApiServer, schedules: &mut [ApiObject<ScheduleEntry>]) -> Result<()> {
    if schedules.is_empty() {
        return Ok(());
    }
    let user = server.login().map(|login| login.user.as_str());
    let devices = all_tokens(server, user, Some(TokenKind::Device))?;
    for ApiObject { entry, fields } in schedules {
        let device = devices
            .iter()
            .find(|device| entry.device_id.as_ref() == Some(&device.entry.id));
        fields.insert(
            "device".to_owned(),
            json!(device.map(|device| &device.entry.name)),
        );
    }
    Ok(())
}

/// Requests an immediate run of a schedule.
fn run_now(context: &CliContext, server: &ApiServer, id: &str) -> Result<()> {
    let path = format!("{SCHEDULES_PATH}/{}/runs", encoded(id));
    let changed = server.request("POST", &path, None)?;
    context.show_entry(&changed, |schedule: ScheduleEntry| match schedule.task {
        Some(_) => format!("{id} will run shortly\n"),
        None => format!("{id} will run shortly, provided that its device is online\n"),
    })
}

/// Enables or disables a schedule, and prints its next run.
fn set_enabled(context: &CliContext, server: &ApiServer, id: &str, enabled: bool) -> Result<()> {
    let path = format!("{SCHEDULES_PATH}/{}", encoded(id));
    let changed = server.request("PATCH", &path, Some(json!({ "enabled": enabled })))?;
    context.show_entry(&changed, |schedule: ScheduleEntry| {
        format!("Next run of {id}: {}\n", format_next_run(&schedule))
    })
}

/// Returns this device's login, which folder schedules require.
fn login(server: &ApiServer) -> Result<&RegisteredServer> {
    server.login().ok_or_else(|| {
        let message = "folder syncs require a login to a server";
        Error::invalid(message)
            .with_hint("log in with `larder login URL`; --of-server only applies to server tasks")
    })
}

fn format_schedules(schedules: &[ApiObject<ScheduleEntry>]) -> String {
    if schedules.is_empty() {
        return "No schedules. Add one with `larder admin schedule add`.\n".to_owned();
    }

    let mut table = Table::new(["ID", "Runs", "What", "Next", "Last"]);
    for object in schedules {
        let schedule = &object.entry;
        let description = match schedule.task {
            Some(task) => json_name(task).replace('_', " "),
            None => {
                let local_dir = schedule.local_path.as_deref().unwrap_or_default();
                let remote_dir = schedule.remote_path.as_deref().unwrap_or_default();
                let device = prefixed(" on ", object.added_field("device"));
                format!("{local_dir}{device} with {remote_dir}")
            }
        };
        table.add([
            schedule.schedule_id.clone(),
            format_timing(schedule),
            description,
            format_next_run(schedule),
            format_last_run(schedule),
        ]);
    }
    table.to_string()
}

/// Formats when a schedule runs.
fn format_timing(schedule: &ScheduleEntry) -> String {
    let ScheduleEntry {
        schedule_type,
        time_of_day,
        day_of_week,
        day_of_month,
        ..
    } = schedule;
    let days = match (day_of_week, day_of_month) {
        (Some(day), _) => day.clone(),
        (None, Some(LAST_DAY_OF_MONTH)) => "last day of the month".to_owned(),
        (None, Some(day)) => format!("day {day} of the month"),
        (None, None) => json_name(schedule_type).replace('_', " "),
    };
    match time_of_day {
        Some(time) => format!("{days} {time}"),
        None => days,
    }
}

fn format_next_run(schedule: &ScheduleEntry) -> String {
    if !schedule.enabled {
        return "disabled".to_owned();
    }
    if schedule.running {
        return "running".to_owned();
    }
    schedule
        .next_run_at
        .as_deref()
        .map_or_else(|| "-".to_owned(), to_local)
}

fn format_last_run(schedule: &ScheduleEntry) -> String {
    let (Some(at), Some(result)) = (&schedule.last_run_at, &schedule.last_result) else {
        return "-".to_owned();
    };
    format!("{} {}", to_local(at), format_run_summary(result))
        .trim_end()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::api_server::object;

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
        let schedules = [nightly, scrub].map(object);
        assert_eq!(
            format_schedules(&schedules),
            "ID  Runs                         What                                       Next      \
             Last\n\
             1f  daily 02:00                  /home/ann/Notes on laptop with home/Notes  soon      \
             then 3 uploaded\n\
             2   last day of the month 03:00  scrub                                      disabled  \
             then failed: files are damaged\n"
        );
        assert!(format_schedules(&[]).starts_with("No schedules"));
    }
}
