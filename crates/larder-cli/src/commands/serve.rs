//! Builds the plan for `larder up`, which `larder-daemon` then runs. `larder mount` and
//! `larder publish` also use `base_plan`.

use crate::command_prefix::command_prefix;
use crate::context::CliContext;
use crate::sync_state::own_files;
use crate::{escape, prompt};
use larder_core::{Error, Result};
use larder_daemon::backup::start;
use larder_daemon::config::StoreSettings;
use larder_daemon::config::options::ServerOptions;
use larder_daemon::control::client;
use larder_daemon::control::status::StatusResponse;
use larder_daemon::drive::instance_lock;
use larder_daemon::http_server::{self, FirstUser};
use larder_daemon::run::{DaemonPlan, MountPlan, run};
use larder_device::origin_file::OriginFile;
use larder_services::{ADMIN, check_user_name};
use larder_system::paths;
use std::process::ExitCode;

/// The environment variable that names the first user.
pub const ADMIN_NAME_VARIABLE: &str = "LARDER_ADMIN_NAME";

/// Serves the drive, and mounts it if `mount` is given.
///
/// # Errors
/// `Invalid` if the data directory mirrors a remote project; errors from opening the drive, its
/// backup and the listening socket.
pub fn serve(
    context: &CliContext,
    options: &ServerOptions,
    mount: Option<MountPlan>,
    mut first_user: FirstUser,
) -> Result<ExitCode> {
    let store = context.store()?;
    let http = context.config.server_for(&store.data, options)?;
    let mut backup = context.config.backup(&options.backup)?;
    backup.mount_point = mount.as_ref().map(|mount| mount.dir.clone());

    if OriginFile::read(&store.data)?.is_some() {
        return Err(Error::invalid(format!(
            "{} mirrors a server's project: mount it with `larder mount`, or choose a drive to \
             serve with --data DIR",
            store.data.display()
        )));
    }
    if let Ok(Some(running)) = client::status(&store) {
        return Err(already_running_error(&running, &command_prefix(&store)));
    }

    if let Some(database) = context.config.database(options, &backup)? {
        // A cluster cannot mount its drive. Skip the default mount, and reject any other.
        let default_mount_point = paths::home().map(|home| home.join("Larder"));
        if mount.is_some_and(|mount| Some(mount.dir) != default_mount_point) {
            return Err(instance_lock::mounts_unsupported_error());
        }
        let plan = DaemonPlan {
            first_user,
            http: Some(http),
            ..base_plan(context, store)
        };
        larder_daemon::cluster::run(plan, backup, database)?;
        return Ok(ExitCode::SUCCESS);
    }

    instance_lock::check_standalone(&store.data)?;
    if backup.url.is_some() {
        // Check the port first: a server that cannot listen must not take over the backup from
        // another server.
        let _reserved = http_server::reserve(http.listen)?;
    }

    let at = options.backup.at.as_deref();
    if context.config.should_restore(&options.backup) {
        // Restore before moving to the background, while the terminal can still prompt for the key.
        let confirm = |question: &str| prompt::confirm(&escape::line(question));
        if let Some(restored) = start::restore(&store, &backup, at, prompt::backup_key, confirm)? {
            crate::backup::report_restore(&store, &restored, backup.should_salvage)?;
            if at.is_none() {
                eprintln!(
                    "Mounts return to the restored state when they reconnect. They first upload \
                     any newer files that they have to a folder named \"Recovered from DEVICE, \
                     DATE\""
                );
            }
        }
    } else if backup.should_salvage {
        return Err(Error::invalid("--salvage requires --restore-from"));
    } else if at.is_some() {
        return Err(Error::invalid("--at requires --restore-from"));
    }

    // A preset password means that a script sets up the drive.
    let has_presets = first_user.name.is_some() || first_user.password.is_some();
    let can_ask = prompt::is_interactive() && !context.options.json;
    if can_ask && !has_presets && !paths::is_set_up(&store.data) {
        first_user.name = Some(ask_for_login_name()?);
    }
    let mut answers = Vec::new();
    if let Some(name) = &first_user.name {
        answers.push((ADMIN_NAME_VARIABLE, name.clone()));
    }

    larder_daemon::start_with(options.daemon, &answers, || {
        let store = StoreSettings {
            backup: start::prepare(&store, &backup)?,
            ..store
        };
        run(DaemonPlan {
            first_user,
            http: Some(http),
            mount,
            ..base_plan(context, store)
        })
    })
}

/// Returns the error for a drive that is already served or mounted.
fn already_running_error(status: &StatusResponse, command: &str) -> Error {
    let mounts = status.mounts.iter().map(|dir| dir.display().to_string());
    let locations: Vec<String> = mounts.chain(status.url.clone()).collect();
    let pid = status.pid.unwrap_or_default();
    let message = format!(
        "Larder is already running (process {pid}): {}",
        locations.join(", ")
    );
    Error::conflict(message).with_hint(format!("stop it with `{command} stop`"))
}

/// Builds the plan for a long-running process. The caller adds what to serve, mount or publish.
pub fn base_plan(context: &CliContext, store: StoreSettings) -> DaemonPlan {
    let command_prefix = command_prefix(&store);
    DaemonPlan {
        store,
        http: None,
        mount: None,
        own_files: own_files(context),
        may_vacate: false,
        first_user: FirstUser::default(),
        command_prefix,
        json: context.options.json,
    }
}

/// Asks for the first user's name until the answer is valid. An empty answer means [`ADMIN`].
fn ask_for_login_name() -> Result<String> {
    loop {
        let name = prompt::answer(&format!("Choose your login name [{ADMIN}]: "))?;
        if name.is_empty() {
            return Ok(ADMIN.to_owned());
        }
        match check_user_name(&name) {
            Ok(()) => return Ok(name),
            Err(error) => eprintln!("{error}"),
        }
    }
}
