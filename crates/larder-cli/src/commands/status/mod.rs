//! `larder status`: shows what runs, or the state of a file. `control::status` answers it; `text` and `line`
//! print it. `servers` is for a machine without a drive.

mod line;
pub mod servers;
mod text;

use crate::cli::context::CliContext;
use crate::cli::systemd::{SERVICE, Unit};
use crate::cli::target::absolute;
use crate::cli::{escape, output, progress, screen, target};
use crate::config::StoreSettings;
use crate::config::paths::{self, SERVICE_DATA};
use crate::control::client;
use crate::control::fetches::CauseAnswer;
use crate::control::protocol::ControlRequest;
use crate::control::status::{PathStatus, StatusAnswer};
use crate::drive::mount_table::{self, MountEntry};
use clap::Args;
use larder_core::{Error, Result};
use serde_json::{Value, json};
use servers::ServerState;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use text::Detail;

/// Maximum number of fetches in the list, unless --verbose is given.
const FETCHES_MAX: usize = 20;

/// Show the state of the drive or of a file, and current fetches
#[derive(Args, Debug)]
pub struct StatusArgs {
    /// File or folder, in a mount or in the drive, or a folder with all projects of a server
    path: Option<PathBuf>,
    /// Refresh every second while the server runs; shows what fits the terminal
    #[arg(long)]
    watch: bool,
    /// Print one short line of transfer activity, for status bars and prompts; without PATH, of
    /// all mounts of servers' projects
    #[arg(long, conflicts_with = "watch")]
    line: bool,
    /// List which processes and commands caused fetches to this device, newest first
    #[arg(long, conflicts_with = "watch")]
    why_fetched: bool,
}

impl StatusArgs {
    /// Prints the state, once or every second. The exit code is 1 if it contains a dead mount, except with
    /// `--line`: status bars hide a command that fails.
    ///
    /// # Errors
    /// `Unavailable` with `--watch` or `--line` if no process has the drive open; errors of the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.line {
            return print_line(context, self.path.as_deref());
        }
        if self.why_fetched {
            let (store, path) = context.resolve_on_device(self.path.as_deref())?;
            let request = ControlRequest::WhyFetched { path };
            return context.answer(&store, request, |causes: Vec<CauseAnswer>| text::causes(&causes));
        }
        let (stores, request) = self.drives(context)?;
        if stores.is_empty() {
            return print_servers(context);
        }
        if self.watch {
            // The others do not change.
            let served = |store: &&StoreSettings| client::is_served(store).unwrap_or(true);
            let running: Vec<StoreSettings> = stores.iter().filter(served).cloned().collect();
            let watched = if running.is_empty() { stores } else { running };
            return watch(context, &watched, &request).map(|()| ExitCode::SUCCESS);
        }
        let mut is_well = true;
        let mut gap = "";
        target::for_each_drive(stores, |store| {
            let shown = Shown::request(context, &store, &request)?;
            is_well &= !shown.has_dead;
            output::print(std::mem::replace(&mut gap, if context.common.json { "" } else { "\n" }));
            output::print(&shown.text);
            Ok(())
        })?;
        Ok(if is_well { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// Returns the drives to show, and the request for each: those of the projects in a folder, the one that
    /// holds the path, or without a path that of this machine and all that are mounted.
    fn drives(&self, context: &CliContext) -> Result<(Vec<StoreSettings>, ControlRequest)> {
        let whole = ControlRequest::Status { path: None };
        let Some(path) = &self.path else { return Ok((context.all_drives()?, whole)) };
        let projects = context.projects_in(path)?;
        if !projects.is_empty() {
            return Ok((projects, whole));
        }
        let top = absolute(path)?;
        let is_mount = mount_table::all()?.iter().any(|mount| mount.dir == top);
        let (store, path) = context.resolve(path)?;
        // The state of a mount says more than that of the folder at its top.
        Ok((vec![store], ControlRequest::Status { path: (!is_mount).then_some(path) }))
    }
}

/// The state of a drive or of a path in it, as it is printed.
struct Shown {
    text: String,
    /// The drive has a mount whose process died.
    has_dead: bool,
}

impl Shown {
    fn request(context: &CliContext, store: &StoreSettings, request: &ControlRequest) -> Result<Self> {
        check_service(store)?;
        let dead = if client::is_served(store)? { Vec::new() } else { mount_table::abandoned(&store.data) };
        let mut answer = progress::ask(store, request.clone())?;
        let text = if context.common.json {
            if !dead.is_empty() {
                answer["dead_mounts"] = dead.iter().map(|mount| mount.dir.display().to_string()).collect();
            }
            format!("{answer}\n")
        } else {
            let fetches_max = if context.common.verbose { usize::MAX } else { FETCHES_MAX };
            let state = shown(context, request, &answer)?(fetches_max);
            [state, listed(&dead), refusals(&store.data)?, tried(store, &answer)].concat()
        };
        Ok(Self { text, has_dead: !dead.is_empty() })
    }
}

/// Names the drives that people have tried, if that of the system service is empty.
fn tried(store: &StoreSettings, answer: &Value) -> String {
    // The top folder is one.
    if store.data != Path::new(SERVICE_DATA) || answer["nodes"].as_u64().is_none_or(|nodes| nodes > 1) {
        return String::new();
    }
    let line = |data: PathBuf| {
        let data = data.display();
        format!("{data} holds another drive: `sudo larder up --service --data {data}` takes it over\n")
    };
    paths::tried_drives().into_iter().map(|data| escape::lines(&line(data)).into_owned()).collect()
}

/// Prints the state of the servers of a machine that has no drive, and where nothing is mounted.
fn print_servers(context: &CliContext) -> Result<ExitCode> {
    let servers = servers::all(context);
    // Only root can look into it.
    if servers.is_empty() && Path::new(SERVICE_DATA).exists() && !rustix::process::geteuid().is_root() {
        let what = "you have no drive of your own, and are not logged in at a server";
        let advice = "`sudo larder status` shows the service, and `larder mount ADDRESS` its files";
        return Err(Error::not_found(what).advise(advice));
    }
    if servers.is_empty() {
        let what = "this machine has no drive, and is not logged in at a server";
        let advice = "`larder mount ADDRESS` shows the files of a server, and `larder up` makes a drive here";
        return Err(Error::not_found(what).advise(advice));
    }
    let texts: Vec<String> = servers.iter().map(ServerState::text).collect();
    context.print(texts.join("\n").trim_end(), &json!({ "running": false, "servers": servers }));
    Ok(ExitCode::SUCCESS)
}

/// Reports why the system service does not run, if its drive is in `store`.
///
/// # Errors
/// `Unavailable` in that case.
fn check_service(store: &StoreSettings) -> Result<()> {
    if store.data != Path::new(SERVICE_DATA) || client::is_served(store)? {
        return Ok(());
    }
    let Some(why) = Unit::System(SERVICE).failure() else { return Ok(()) };
    let advice = "`sudo journalctl -u larder` shows more, and `sudo systemctl restart larder` tries again";
    Err(Error::unavailable(format!("the service does not run: {why}")).advise(advice))
}

/// Returns a line for each dead mount.
fn listed(dead: &[MountEntry]) -> String {
    dead.iter().map(|mount| format!("{}\n", escape::line(&mount.death()))).collect()
}

/// Returns a line for each mount of the drive in `data` in which the current user cannot write.
fn refusals(data: &Path) -> Result<String> {
    let served = mount_table::list()?.into_iter().filter(|mount| mount.source == data);
    Ok(served.filter_map(|mount| Some(format!("{}\n", escape::line(&mount.refusal()?)))).collect())
}

/// Decodes the answer to `request`. The result formats it with a number of fetches.
fn shown(
    context: &CliContext,
    request: &ControlRequest,
    answer: &Value,
) -> Result<Box<dyn Fn(usize) -> String>> {
    let verbose = context.common.verbose;
    let detail = move |fetches_max| Detail { verbose, fetches_max };
    if let ControlRequest::Status { path: Some(_) } = request {
        let status: PathStatus = client::decoded(answer)?;
        return Ok(Box::new(move |max| escape::lines(&text::path(&status, detail(max))).into_owned()));
    }
    let status: StatusAnswer = client::decoded(answer)?;
    Ok(Box::new(move |max| escape::lines(&text::drive(&status, detail(max))).into_owned()))
}

/// Prints the answers to `request` each second until the output is closed. Those of several drives are one
/// list in JSON.
fn watch(context: &CliContext, stores: &[StoreSettings], request: &ControlRequest) -> Result<()> {
    let ask = || match stores {
        [only] => ask_server(only, request),
        several => several.iter().map(|store| ask_server(store, request)).collect::<Result<Value>>(),
    };
    screen::follow(context.common.json, ask, |answer, rows| {
        let answers = answer.as_array().map_or(std::slice::from_ref(answer), Vec::as_slice);
        let texts: Vec<_> =
            answers.iter().map(|answer| shown(context, request, answer)).collect::<Result<_>>()?;
        let text = |fetches_max| {
            let drives: Vec<String> = texts.iter().map(|text| text(fetches_max)).collect();
            drives.join("\n")
        };
        // The lists of fetches get the rows that the rest leaves free.
        let free = |rows: usize| rows.saturating_sub(text(0).lines().count()) / texts.len().max(1);
        Ok(text(rows.map_or(FETCHES_MAX, free)))
    })
}

/// Prints one line about the current transfers of the drive that holds `path`, or of all mounts of servers'
/// projects.
fn print_line(context: &CliContext, path: Option<&Path>) -> Result<ExitCode> {
    let stores = match path {
        Some(path) => vec![context.resolve(path)?.0],
        None => {
            let sources = context.sources(true)?.into_iter();
            sources.map(|data| context.store_in(Some(data))).collect::<Result<_>>()?
        }
    };
    let mut dead = 0;
    let mut statuses = Vec::new();
    for store in &stores {
        match client::status(store)? {
            Some(status) => statuses.push(status),
            None => match mount_table::abandoned(&store.data).len() {
                0 => return Err(no_server(store)),
                mounts => dead += mounts,
            },
        }
    }
    let text = line::summarise(&statuses, dead);
    context.print(&text, &json!({ "text": text }));
    Ok(ExitCode::SUCCESS)
}

/// Asks the process that has the drive open. It never opens the drive itself, because that would keep a
/// server from starting.
pub fn ask_server(store: &StoreSettings, request: &ControlRequest) -> Result<Value> {
    client::ask_running(store, request)?.ok_or_else(|| no_server(store))
}

/// Returns the error for a drive that no process has open.
pub fn no_server(store: &StoreSettings) -> Error {
    if let Some(mount) = mount_table::abandoned(&store.data).first() {
        return Error::unavailable(mount.death());
    }
    let what = format!("no server or mount is running for {}", store.data.display());
    Error::unavailable(what).advise("start it, or name a path in a running mount")
}
