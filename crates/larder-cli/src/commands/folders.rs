//! `larder folders`: lists, approves and removes the local folders that a device keeps up to date.

use super::autostart;
use super::push::add_device_problems;
use super::serve::base_plan;
use crate::api::api_server::ServerOption;
use crate::context::CliContext;
use crate::output::{Fields, Table};
use crate::project_path::ProjectPath;
use crate::sync_state::{own_files, state_directory};
use crate::{device_process, escape, progress, prompt, target};
use clap::{Args, Subcommand};
use larder_client::Unlimited;
use larder_core::{DrivePath, Error, ErrorKind, Result, existing};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::{ControlRequest, FoldersRequest};
use larder_daemon::run::DaemonPlan;
use larder_daemon::{background, sd_notify};
use larder_device::credentials::RegisteredServer;
use larder_device::folders::{self, Folder, FolderMode, StoredPath, SyncOptions};
use larder_device::problems;
use larder_rest_proto::{DeviceFolder, FolderState, HOME, Project, ScheduleEntry};
use larder_system::data_directory::is_device;
use larder_system::paths;
use larder_system::shell::shell_quote;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// List, approve and remove synced and published folders
///
/// Add a folder with `larder sync --keep` or `larder publish`, and pause it with `larder pause`.
#[derive(Args, Debug)]
pub struct FoldersArgs {
    /// Server to use, which this machine must be logged in to [default: the only such server]
    #[arg(long, global = true, value_name = "URL")]
    server: Option<String>,
    #[command(subcommand)]
    command: Option<FoldersCommand>,
}

#[derive(Subcommand, Debug)]
enum FoldersCommand {
    /// List the folders and their states (default)
    List,
    /// Allow this device to sync a folder that was added elsewhere, such as in the web app
    Approve {
        /// Schedule ID, as shown by `larder folders`
        id: String,
        /// Approve without a prompt, provided that this is the folder's real path
        #[arg(long, value_name = "DIR")]
        path: Option<PathBuf>,
    },
    /// Stop keeping a folder up to date, without deleting any files
    Remove {
        /// Local folder, or the ID of its schedule
        folder: PathBuf,
    },
    /// Run the folders again after `larder stop`, or after a reboot without systemd
    Start {
        /// Do not move to the background
        #[arg(long)]
        foreground: bool,
        /// Serve later mounts instead of making way for their process
        #[arg(long, hide = true)]
        stay: bool,
    },
}

impl FoldersArgs {
    /// Runs the subcommand.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let login = || target::server(self.server.as_deref());
        match self.command.unwrap_or(FoldersCommand::List) {
            FoldersCommand::List => list(context, &login()?)?,
            FoldersCommand::Approve { id, path } => {
                let login = login()?;
                let schedules = login.connection()?.schedules_of(&login.id_on_server()?)?;
                let schedule = schedules.iter().find(|schedule| schedule.schedule_id == id);
                let schedule = schedule.ok_or_else(|| unknown_error(&id))?;
                let folder = scheduled_folder(context, &login, schedule)?;
                confirm_approval(&folder, path.as_deref())?;
                add(context, &login, &folder)?;
                print_added(context, &folder);
            }
            FoldersCommand::Remove { folder } => remove(context, &login()?, &folder)?,
            FoldersCommand::Start { foreground, stay } => {
                let mut store = context.store()?;
                if !is_device(&store.data) {
                    store = device_process::store(context, &login()?)?;
                }
                if foreground {
                    return serve(context, store, stay);
                }
                if folders::stored(&store.data)?.is_empty() {
                    return Err(Error::not_found("this device has no folders")
                        .with_hint("add one with `larder sync --keep LOCALDIR PROJECT/PATH`"));
                }

                device_process::reach(context, &store, |_child| client::connect(&store))?;
                autostart::enable_folders(context, &store);
                context.print("Started the folders", &json!({ "started": true }));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Becomes the device's process, unless another one is needed for a mount or a command.
fn serve(context: &CliContext, store: StoreSettings, stay: bool) -> Result<ExitCode> {
    if !background::is_child() {
        device_process::vacate(&store)?;
    }
    let plan = DaemonPlan {
        may_vacate: !stay,
        ..base_plan(context, store.clone())
    };
    match larder_daemon::start(plan, false) {
        Err(error)
            if error.kind() == ErrorKind::Conflict
                && (background::is_child() || client::is_running(&store)?) =>
        {
            let line = "Another process runs the folders";
            context.print(line, &json!({ "started": false }));
            sd_notify::ready(line);
            Ok(ExitCode::SUCCESS)
        }
        result => result,
    }
}

/// Checks the local folder `dir`, and pairs it with `remote`, which is the result of
/// [`destination`] or the path in a schedule.
///
/// # Errors
/// `Invalid` for a folder in a mount or one of Larder's own; errors from looking up the project.
pub fn resolve(
    context: &CliContext,
    login: &RegisteredServer,
    dir: &Path,
    remote: &str,
    mode: FolderMode,
) -> Result<Folder> {
    let local = dir
        .canonicalize()
        .map_err(|e| Error::io(dir.display().to_string(), e))?;
    target::check_outside_mounts(&local)?;
    let own_files = own_files(context);
    own_files.check_outside(&local)?;
    if !local.is_dir() {
        let message = format!("{} is not a folder", local.display());
        return Err(Error::new(ErrorKind::NotADirectory, message));
    }

    let (name, path) = remote.split_once('/').unwrap_or((remote, ""));
    if name.is_empty() {
        return Err(Error::invalid(format!(
            "{remote} does not start with a project"
        )));
    }
    let path = DrivePath::parse(path)?;
    let names: Vec<_> = path
        .names()
        .iter()
        .map(|name| name.to_string_lossy())
        .collect();
    let project = match name {
        HOME => HOME.to_owned(),
        _ => login.origin(name, Arc::new(Unlimited))?.project_id()?,
    };

    Ok(Folder {
        local,
        project,
        project_name: name.to_owned(),
        remote: format!("/{}", names.join("/")),
        own_files: own_files.paths().iter().cloned().map(StoredPath).collect(),
        mode,
        schedule: None,
    })
}

/// Returns the server's side of a folder as `PROJECT/PATH`. `argument` may also be a path in a mount
/// of `login`.
///
/// # Errors
/// `Invalid` for a mount of another drive; errors from [`ProjectPath::parse`], and from looking up
/// the project.
pub fn destination(
    context: &CliContext,
    login: &RegisteredServer,
    argument: &str,
) -> Result<String> {
    let target = ProjectPath::parse(argument)?;
    let join = |name: &str| {
        format!("{name}/{}", target.path)
            .trim_end_matches('/')
            .to_owned()
    };
    if target.source.is_none() {
        return Ok(join(&target.project));
    }

    let server = ServerOption::default().find_for(context, &target)?;
    if server.login().is_none_or(|other| other.url != login.url) {
        let message = format!("{argument} is not in a mount of {}", login.address());
        return Err(Error::invalid(message).with_hint("give a project path such as home/docs"));
    }

    // A mount knows its project by ID, but the list of folders shows the name.
    let project = server.request("GET", &server.project_api_path(&target.project)?, None)?;
    let Project { name, .. } = client::decode(&project)?;
    Ok(join(&name))
}

/// Returns the options of a sync without flags.
pub fn sync_options(context: &CliContext) -> Result<SyncOptions> {
    let state_root = state_directory(context).ok_or_else(paths::no_home_error)?;
    Ok(SyncOptions {
        state_root: target::absolute(&state_root)?,
        ..SyncOptions::default()
    })
}

/// Has the device run `folder`, now and whenever the user logs in to this machine.
pub fn add(context: &CliContext, login: &RegisteredServer, folder: &Folder) -> Result<()> {
    let store = device_process::store(context, login)?;
    let request = ControlRequest::Folders {
        request: FoldersRequest::Add(Box::new(folder.clone())),
    };
    device_process::reach(context, &store, |_child| {
        match client::send_to_running(&store, &request) {
            Err(error) if device_process::is_exiting(&error) => Ok(None),
            response => response,
        }
    })?;

    autostart::enable_folders(context, &store);
    super::desktop::set_up_for_mount();
    Ok(())
}

/// Confirms that a synced folder was added.
pub fn print_added(context: &CliContext, folder: &Folder) {
    let (local, remote) = (folder.local.display().to_string(), folder.remote_path());
    context.print(
        &format!("Added    {local}, which syncs with {remote}\nNext     check on it with `larder folders`"),
        &json!({ "local_path": local, "remote_path": remote }),
    );
}

/// Has the user confirm the real path, in a terminal or as `approved`. The server has named the
/// folder, and may have changed that name since it was listed, or made it a symlink.
fn confirm_approval(folder: &Folder, approved: Option<&Path>) -> Result<()> {
    let local = folder.local.to_string_lossy();
    let pair = format!("{local} with {}", folder.remote_path());
    let is_confirmed = match approved {
        Some(path) => std::path::absolute(path).is_ok_and(|path| path == folder.local),
        None if prompt::is_interactive() => {
            prompt::confirm(&escape::line(&format!("Sync {pair}? [y/N] ")))?
        }
        None => false,
    };

    if is_confirmed {
        return Ok(());
    }
    let hint = format!("if you want that, add --path {}", shell_quote(&local));
    Err(Error::invalid(format!("syncing {pair} was not approved")).with_hint(hint))
}

/// Returns the folder of a schedule, and creates its local directory if necessary.
pub fn scheduled_folder(
    context: &CliContext,
    login: &RegisteredServer,
    schedule: &ScheduleEntry,
) -> Result<Folder> {
    let (Some(local), Some(remote)) = (&schedule.local_path, &schedule.remote_path) else {
        return Err(Error::invalid(
            "this schedule does not sync a folder on a device",
        ));
    };
    // If the path is absolute, `join` discards the home directory.
    let home = paths::home().ok_or_else(paths::no_home_error)?;
    let dir = home.join(local.strip_prefix("~/").unwrap_or(local));
    target::check_outside_mounts(&dir)?;
    std::fs::create_dir_all(&dir).map_err(|e| Error::io(dir.display().to_string(), e))?;

    let mode = FolderMode::Sync(SyncOptions {
        resolve: schedule.resolve_conflicts,
        keep_deleted: !schedule.sync_deletions,
        is_selective: true,
        ..sync_options(context)?
    });
    Ok(Folder {
        schedule: Some(schedule.into()),
        ..resolve(context, login, &dir, remote, mode)?
    })
}

/// Tells a running device that its schedules may have changed. It also finds out by itself.
pub fn refresh_schedules(store: &StoreSettings) {
    let request = FoldersRequest::Refresh;
    let _ = client::send_to_running(store, &ControlRequest::Folders { request });
}

fn list(context: &CliContext, login: &RegisteredServer) -> Result<()> {
    let store = device_process::locate(context, login)?;
    refresh_schedules(&store);
    let mut listed = context.folders_of(&store)?;
    match folders::fetch_unapproved(login, &folders::stored(&store.data)?) {
        Ok(unapproved) => {
            listed.retain(|folder| folder.state != FolderState::Unapproved);
            listed.extend(unapproved);
        }
        Err(error) => eprintln!(
            "larder: cannot check for folders that need approval: {}",
            escape::line(&error.to_string())
        ),
    }

    context.show(&json!(listed), |listed: Vec<DeviceFolder>| {
        if listed.is_empty() {
            return "No folders. Add one with `larder sync --keep LOCALDIR PROJECT/PATH`.\n"
                .to_owned();
        }
        let mut table = Table::new(["Folder", "On the server", "State"]);
        let mut found = Vec::new();
        for folder in listed {
            let problem = problems::of_folder(&folder);
            let state = match problem {
                Some(_) => folder.state.to_string(),
                None => folder.state_text(),
            };
            found.extend(problem);
            table.add([folder.local_path, folder.remote_path, state]);
        }
        let mut fields = Fields::default();
        add_device_problems(&mut fields, &found);
        format!("{table}{fields}")
    })
}

/// Removes the stored folders that match, and returns them.
pub fn remove_stored(
    store: &StoreSettings,
    matches: impl Fn(&Folder) -> bool,
) -> Result<Vec<Folder>> {
    let (removed, kept): (Vec<_>, Vec<_>) =
        folders::stored(&store.data)?.into_iter().partition(matches);
    for folder in &removed {
        let request = FoldersRequest::Remove(Box::new(folder.clone()));
        let response = progress::send_request(store, ControlRequest::Folders { request })?;
        device_process::wait_if_exiting(store, &response)?;
    }
    if kept.is_empty() {
        autostart::disable_folders(&store.data);
    }
    Ok(removed)
}

/// Removes the folder with the path or schedule ID `name`, along with its schedules.
fn remove(context: &CliContext, login: &RegisteredServer, name: &Path) -> Result<()> {
    let store = device_process::locate(context, login)?;
    let text = name.to_string_lossy();
    let path = target::absolute(name)?;

    // The folder may be gone or hang, so its path is resolved only if necessary.
    let mut removed = remove_stored(&store, |folder| {
        folder.local == path || folder.schedule_id() == Some(&text)
    })?;
    if removed.is_empty()
        && let Ok(path) = path.canonicalize()
    {
        removed = remove_stored(&store, |folder| folder.local == path)?;
    }

    let server = login.connection()?;
    let mut ids: Vec<&str> = removed.iter().filter_map(Folder::schedule_id).collect();
    if removed.is_empty() {
        let schedules = server.schedules_of(&login.id_on_server()?)?;
        if !schedules
            .iter()
            .any(|schedule| schedule.schedule_id == text)
        {
            return Err(unknown_error(&text));
        }
        ids.push(&text);
    }
    for id in ids {
        existing(server.remove_schedule(id)).map_err(|error| {
            error.context(format!(
                "this device does not sync the folder, but schedule {id} remains"
            ))
        })?;
        refresh_schedules(&store);
    }

    context.print(
        &format!("Removed {text}. No files were deleted."),
        &json!({ "removed": text }),
    );
    Ok(())
}

fn unknown_error(name: &str) -> Error {
    Error::not_found(format!("this device has no folder {name}"))
        .with_hint("list its folders with `larder folders`")
}
