//! `larder status`: shows the status of drives, or of a file.
//!
//! `control::status` provides the data, and `text` and `line` format it. On a machine without a
//! drive, `servers` shows the servers that it is logged in to instead.

mod line;
pub mod servers;
mod text;

use crate::command_prefix::command_prefix;
use crate::commands::push::add_device_problems;
use crate::context::CliContext;
use crate::location::Location;
use crate::systemd::{SERVICE, Unit};
use crate::transfer_text::MAX_ROWS;
use crate::{escape, output, progress, screen, target};
use clap::Args;
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::fetches::FetchCauseResponse;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::status::{PathStatus, StatusResponse, UnsentChanges};
use larder_daemon::drive::mount_table::{self, MountEntry};
use larder_device::origin_file::OriginFile;
use larder_device::problems::{self, DeviceProblem};
use larder_rest_api::ServerProblem;
use larder_system::paths::{self, SERVICE_DATA};
use serde_json::{Value, json};
use servers::ServerState;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use text::Detail;

/// Show the status of the drive or a file, and active transfers
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// A path in a mount, a project path, or the folder where a server is mounted
    path: Option<PathBuf>,
    /// Refresh every second, showing as much as fits in the terminal
    #[arg(long)]
    watch: bool,
    /// Print a one-line summary of transfers for status bars and prompts. Without PATH, it covers
    /// all mounted projects
    #[arg(long, conflicts_with = "watch")]
    line: bool,
    /// List which processes and commands caused fetches to this device, newest first
    #[arg(long, conflicts_with = "watch")]
    why_fetched: bool,
}

impl StatusArgs {
    /// Prints the status, once or every second. Exits with status 1 for a dead mount, damaged
    /// data or unsent work in a project that is gone, except with `--line`, because status bars
    /// hide failing commands.
    ///
    /// # Errors
    /// `Unavailable` with `--watch` or `--line` if no process has the drive open; errors from the
    /// request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.line {
            return print_line(context, self.path.as_deref());
        }
        if self.why_fetched {
            return print_causes(context, self.path.as_deref());
        }

        let (stores, request) = self.drives(context)?;
        if stores.is_empty() {
            print_servers(context)?;
            return Ok(ExitCode::SUCCESS);
        }
        if self.watch {
            // Drives that are not being served cannot change, so skip them.
            let is_served = |store: &&StoreSettings| client::is_running(store).unwrap_or(true);
            let running: Vec<StoreSettings> = stores.iter().filter(is_served).cloned().collect();
            let watched = if running.is_empty() { stores } else { running };
            watch(context, &watched, &request, self.path.as_deref())?;
            return Ok(ExitCode::SUCCESS);
        }

        let mut is_healthy = true;
        let mut separator = "";
        target::for_each_drive(stores, |store| {
            let status = FormattedStatus::request(context, &store, &request, self.path.as_deref())?;
            is_healthy &= status.is_healthy;
            output::print(separator);
            output::print(&status.text);
            if !context.options.json {
                separator = "\n";
            }
            Ok(())
        })?;
        if self.path.is_none() && !context.options.json {
            let mut fields = output::Fields::default();
            add_device_problems(&mut fields, &servers::mount_problems(context));
            output::print(&fields.to_string());
        }

        Ok(if is_healthy {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }

    /// Returns the drives to show and the request to send to each.
    ///
    /// A path selects the drive that is mounted there, or else a project or a file. Without a path,
    /// the local drive and all mounts are shown.
    fn drives(&self, context: &CliContext) -> Result<(Vec<StoreSettings>, ControlRequest)> {
        let drive_status = ControlRequest::Status {
            path: None,
            space: true,
        };
        let Some(path) = &self.path else {
            return Ok((context.all_drives()?, drive_status));
        };
        if let Some(data) = context.drive_at(path)? {
            return Ok((vec![context.store_in(Some(data))?], drive_status));
        }

        let (store, in_project) = context.resolve(path)?;
        let is_project = in_project.is_empty()
            && (store.project.is_some()
                || matches!(Location::parse(path)?, Location::Mounted { .. }));
        // The status of a project is more useful than the status of its root folder.
        let request = ControlRequest::Status {
            path: if is_project { None } else { Some(in_project) },
            space: true,
        };
        Ok((vec![store], request))
    }
}

/// The formatted status of a drive or path.
struct FormattedStatus {
    text: String,
    /// False if the drive or its backup is damaged, if it has a mount whose process died, or if
    /// changes can no longer be sent because their project is gone.
    is_healthy: bool,
}

impl FormattedStatus {
    fn request(
        context: &CliContext,
        store: &StoreSettings,
        request: &ControlRequest,
        argument: Option<&Path>,
    ) -> Result<Self> {
        check_service(store)?;
        let dead = if client::is_running(store)? {
            Vec::new()
        } else {
            mount_table::abandoned(&store.data)
        };
        let mut response = progress::send_request(store, request.clone())?;

        let text = if context.options.json {
            if !dead.is_empty() {
                response["dead_mounts"] = dead
                    .iter()
                    .map(|mount| mount.dir.display().to_string())
                    .collect();
            }
            format!("{response}\n")
        } else {
            let max_rows = if context.options.verbose {
                usize::MAX
            } else {
                MAX_ROWS
            };
            let format_status = formatter(context, request, argument, &response)?;
            [
                format_status(max_rows),
                format_dead_mounts(&dead),
                format_unwritable_mounts(&store.data)?,
                other_drives_hint(store, &response),
            ]
            .concat()
        };

        let problems: Option<Vec<ServerProblem>> = client::decode(&response["problems"])?;
        let is_damaged = problems
            .iter()
            .flatten()
            .any(|problem| problem.code.is_damage());
        let unsent: Option<UnsentChanges> = client::decode(&response["unsent"])?;
        let is_stranded = unsent.is_some_and(|unsent| unsent.project_gone && unsent.changes > 0);
        Ok(Self {
            text,
            is_healthy: dead.is_empty() && !is_damaged && !is_stranded,
        })
    }
}

/// If the system service's drive is empty, points out drives that users have created in their home
/// directories.
fn other_drives_hint(store: &StoreSettings, response: &Value) -> String {
    // The root folder counts as one node.
    let is_empty = response["nodes"].as_u64().is_some_and(|nodes| nodes <= 1);
    if store.data != Path::new(SERVICE_DATA) || !is_empty {
        return String::new();
    }
    let line = |data: PathBuf| {
        let data = data.display();
        format!(
            "There is another drive in {data}: to make it the service's drive, run `sudo larder up \
             --service --data {data}`\n"
        )
    };
    paths::drives_in_home_directories()
        .into_iter()
        .map(|data| escape::lines(&line(data)).into_owned())
        .collect()
}

/// Prints what has caused fetches at or below `path`, newest first.
fn print_causes(context: &CliContext, path: Option<&Path>) -> Result<ExitCode> {
    let folders = context.resolve_all_on_device(path)?;
    let roots = target::mounted_projects()?;

    let mut causes = Vec::new();
    for (store, path) in folders {
        let root = roots.iter().find(|(source, _)| *source == store.source());
        let response = progress::send_request(&store, ControlRequest::WhyFetched { path })?;
        for mut cause in client::decode::<Vec<FetchCauseResponse>>(&response)? {
            if let Some((_, dir)) = root {
                cause.path.insert_str(0, &dir.to_string_lossy());
            }
            causes.push(cause);
        }
    }

    causes.sort_by(|a, b| b.at.cmp(&a.at));
    context.print(text::causes(&causes).trim_end(), &json!(causes));
    Ok(ExitCode::SUCCESS)
}

/// Prints the status of known servers, for a machine with no drive and no mounts.
fn print_servers(context: &CliContext) -> Result<()> {
    let servers = servers::all(context);
    // Only root can read the service's data directory.
    if servers.is_empty()
        && Path::new(SERVICE_DATA).exists()
        && !rustix::process::geteuid().is_root()
    {
        let message = "you have no local drive, and are not logged in to a server";
        let hint = "check the service with `sudo larder status`, or access its files with \
                    `larder mount ADDRESS`";
        return Err(Error::not_found(message).with_hint(hint));
    }
    if servers.is_empty() {
        let message = "this machine has no drive, and is not logged in to a server";
        let hint =
            "mount a server with `larder mount ADDRESS`, or create a drive here with `larder up`";
        return Err(Error::not_found(message).with_hint(hint));
    }
    let texts: Vec<String> = servers.iter().map(ServerState::text).collect();
    context.print(
        texts.join("\n").trim_end(),
        &json!({ "running": false, "servers": servers }),
    );
    Ok(())
}

/// If `store` is the system service's drive, checks that the service has not failed.
///
/// # Errors
/// `Unavailable`, with the reason, if the service has failed.
fn check_service(store: &StoreSettings) -> Result<()> {
    if store.data != Path::new(SERVICE_DATA) || client::is_running(store)? {
        return Ok(());
    }
    let Some(reason) = Unit::System(SERVICE).failure() else {
        return Ok(());
    };
    let hint = "see `sudo journalctl -u larder` for details, and retry with \
                `sudo systemctl restart larder`";
    Err(Error::unavailable(format!("the service is not running: {reason}")).with_hint(hint))
}

/// Returns a line for each dead mount.
fn format_dead_mounts(dead: &[MountEntry]) -> String {
    dead.iter()
        .map(|mount| format!("{}\n", escape::line(&mount.dead_message())))
        .collect()
}

/// Returns a line for each mount of the drive in `data` in which the current user cannot write.
fn format_unwritable_mounts(data: &Path) -> Result<String> {
    let mounts = mount_table::list()?
        .into_iter()
        .filter(|mount| mount.data() == data);
    Ok(mounts
        .filter_map(|mount| mount.write_permission_hint())
        .map(|hint| format!("{}\n", escape::line(&hint)))
        .collect())
}

/// Decodes the response to `request`, which is about the path `argument`. The returned closure
/// formats it, given the maximum number of transfers to list.
fn formatter(
    context: &CliContext,
    request: &ControlRequest,
    argument: Option<&Path>,
    response: &Value,
) -> Result<Box<dyn Fn(usize) -> String>> {
    let verbose = context.options.verbose;
    let detail = move |max_rows| Detail { verbose, max_rows };
    if let (ControlRequest::Status { path: Some(_), .. }, Some(argument)) = (request, argument) {
        let status: PathStatus = client::decode(response)?;
        let argument = argument.to_owned();
        return Ok(Box::new(move |max| {
            escape::lines(&text::path(&argument, &status, detail(max))).into_owned()
        }));
    }
    let mut status: StatusResponse = client::decode(response)?;
    if let Some(problems) = &mut status.problems {
        let prefix = command_prefix(&context.store_in(Some(status.data.clone()))?);
        for problem in problems {
            problem.set_command_prefix(&prefix);
        }
    }
    Ok(Box::new(move |max| {
        escape::lines(&text::drive(&status, detail(max))).into_owned()
    }))
}

/// Prints the responses to `request` every second until the output is closed. In JSON, several
/// drives form one array.
fn watch(
    context: &CliContext,
    stores: &[StoreSettings],
    request: &ControlRequest,
    argument: Option<&Path>,
) -> Result<()> {
    let poll = || match stores {
        [only] => send_to_server(only, request),
        several => several
            .iter()
            .map(|store| send_to_server(store, request))
            .collect::<Result<Value>>(),
    };

    screen::follow(context.options.json, poll, |response, rows| {
        let responses = match response {
            Value::Array(several) => several.as_slice(),
            only => std::slice::from_ref(only),
        };
        let formatters: Vec<_> = responses
            .iter()
            .map(|response| formatter(context, request, argument, response))
            .collect::<Result<_>>()?;
        let text = |max_rows| {
            let drives: Vec<String> = formatters.iter().map(|format| format(max_rows)).collect();
            drives.join("\n")
        };

        // Divide the rows that remain after everything else evenly among the drives' lists of
        // transfers.
        let max_rows = match rows {
            Some(rows) => {
                let other_rows = text(0).lines().count();
                rows.saturating_sub(other_rows) / formatters.len().max(1)
            }
            None => MAX_ROWS,
        };
        Ok(text(max_rows))
    })
}

/// Prints a one-line summary of the transfers of the drive that contains `path`, or of all remote
/// mounts.
fn print_line(context: &CliContext, path: Option<&Path>) -> Result<ExitCode> {
    let mut unmounted = Vec::new();
    let stores = match path {
        Some(path) => vec![context.store_at(path)?],
        None => {
            unmounted = servers::mount_problems(context);
            unmounted.extend(own_server_mount_problem(context));
            let sources = match context.remote_sources() {
                Err(error) if error.kind() == ErrorKind::NotFound && !unmounted.is_empty() => {
                    Vec::new()
                }
                sources => sources?,
            };
            sources
                .into_iter()
                .map(|data| context.store_in(Some(data)))
                .collect::<Result<_>>()?
        }
    };
    let mut dead = 0;
    let mut problems = Vec::new();
    let mut statuses = Vec::new();
    for store in &stores {
        match client::status(store)? {
            Some(status) => statuses.push(status),
            None => match mount_table::abandoned(&store.data).len() {
                0 => return Err(not_running_error(store)),
                mounts => {
                    dead += mounts;
                    if let Some(origin) = OriginFile::read(&store.data)? {
                        problems.extend(problems::of_unmounted(&origin.server));
                    }
                }
            },
        }
    }
    if path.is_none() {
        statuses.push(StatusResponse {
            device_problems: unmounted,
            ..StatusResponse::default()
        });
    }

    let text = line::summarize(&statuses, dead);
    problems.extend(
        statuses
            .into_iter()
            .flat_map(|status| status.device_problems),
    );
    context.print(&text, &json!({ "text": text, "problems": problems }));
    Ok(ExitCode::SUCCESS)
}

/// Returns a problem if this user's own server runs without the mount that it was started with.
/// With `--data`, the server's list of problems already covers that.
fn own_server_mount_problem(context: &CliContext) -> Option<DeviceProblem> {
    if context.options.data.is_some() {
        return None;
    }

    let status = client::status(&context.store().ok()?).ok()??;
    let may_have_unsent = false;
    Some(problems::of_missing_mount(
        status.missing_mount?,
        may_have_unsent,
        None,
    ))
}

/// Sends `request` to the process that has the drive open. Never opens the drive itself, because
/// that would keep a server from starting.
pub fn send_to_server(store: &StoreSettings, request: &ControlRequest) -> Result<Value> {
    client::send_to_running(store, request)?.ok_or_else(|| not_running_error(store))
}

/// Returns the error for a drive that no process has open.
pub fn not_running_error(store: &StoreSettings) -> Error {
    if let Some(mount) = mount_table::abandoned(&store.data).first() {
        return Error::unavailable(mount.dead_message());
    }
    let message = format!("no server or mount is running for {}", store.data.display());
    Error::unavailable(message).with_hint("start the server, or give a path inside a running mount")
}
