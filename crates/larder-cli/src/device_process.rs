//! Finds the process that runs a device's mounts and folders, and starts it if necessary.

use crate::context::CliContext;
use crate::target::{self, absolute};
use larder_core::{Error, ErrorKind, Result, existing};
use larder_daemon::background;
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::drive::open_drive::OpenDrive;
use larder_device::credentials::RegisteredServer;
use larder_device::project_url::{device_directory, is_device_of, prepare_all};
use larder_system::data_directory::{check_owner, contains_drive, is_device};
use larder_system::paths;
use serde_json::Value;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// How long a command keeps trying to reach a process while others start and exit.
const REACH_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the settings of the device of `login`, which need not exist yet. `--data` is ignored if
/// it names another drive, such as that of a server on this machine.
pub fn locate(context: &CliContext, login: &RegisteredServer) -> Result<StoreSettings> {
    if context.options.data.is_some() {
        let data = context.store()?.data;
        let is_unused = !contains_drive(&data) && !is_device(&data);
        if is_unused || (is_device_of(&data, login) && check_owner(&data).is_ok()) {
            return context.store_in(Some(data));
        }
    }
    context.store_in(Some(
        device_directory(login).ok_or_else(paths::no_home_error)?,
    ))
}

/// Like [`locate`], but creates the data directory.
pub fn store(context: &CliContext, login: &RegisteredServer) -> Result<StoreSettings> {
    let store = locate(context, login)?;
    prepare_all(&login.url, Some(store.data.clone()))?;
    Ok(store)
}

/// Returns the devices that a command without a path applies to, each as its data directory and its
/// name in messages. If none is running, these are the devices of all logins. They are created if
/// necessary, so that a limit or a pause also applies to their first transfer.
///
/// # Errors
/// `NotFound` if this machine is not logged in; errors from creating a data directory.
pub fn selected(context: &CliContext) -> Result<Vec<(PathBuf, PathBuf)>> {
    if context.options.data.is_some() {
        let data = context.store()?.data;
        return Ok(vec![(data.clone(), data)]);
    }
    if let Some(running) = existing(target::devices())? {
        return Ok(running);
    }

    let mut devices = Vec::new();
    for url in RegisteredServer::registered_urls() {
        let login = RegisteredServer::load(&url)?;
        let data = locate(context, &login)?.data;
        if !contains_drive(&data) {
            OpenDrive::open(&store(context, &login)?)?;
        }
        devices.push((data, login.address().into()));
    }

    if devices.is_empty() {
        return Err(
            Error::not_found("this machine is not logged in to a server")
                .with_hint("log in with `larder login ADDRESS`"),
        );
    }
    Ok(devices)
}

/// Returns the variables that give another process the global options of this command.
pub fn environment(
    context: &CliContext,
    store: &StoreSettings,
) -> Result<Vec<(&'static str, OsString)>> {
    let options = &context.options;
    let mut variables = vec![("LARDER_DATA", store.data.clone().into())];
    for (name, path) in [
        ("LARDER_CONFIG", &options.config),
        ("LARDER_ENCRYPTION_KEY", &store.encryption_key),
    ] {
        if let Some(path) = path {
            variables.push((name, absolute(path)?.into()));
        }
    }

    let number = |value: Option<u32>| value.map(|value| value.to_string());
    for (name, text) in [
        ("LARDER_LOG", options.log.clone()),
        ("LARDER_HISTORY_DAYS", number(options.history_days)),
        ("LARDER_CACHE_MIB", number(options.cache_mib)),
        ("LARDER_READER_DEADLINE", number(options.reader_deadline)),
        ("LARDER_CACHE_SIZE", options.cache_size.clone()),
        ("LARDER_PEERS", options.peers.map(|peers| peers.to_string())),
        (
            "LARDER_DIRECT_PORT",
            number(options.direct_port.map(u32::from)),
        ),
    ] {
        variables.extend(text.map(|text| (name, text.into())));
    }
    Ok(variables)
}

/// Starts the process unless one is running, with `flags` for `larder folders start`. A new process
/// stays at least until the result is dropped.
pub fn start(context: &CliContext, store: &StoreSettings, flags: &[&str]) -> Result<Option<Child>> {
    if client::is_running(store)? {
        return Ok(None);
    }

    let binary = std::env::current_exe().map_err(|e| Error::io("finding this program", e))?;
    let mut command = Command::new(binary);
    command
        .args(["folders", "start", "--foreground"])
        .args(flags)
        .args(context.options.json.then_some("--json"))
        .envs(environment(context, store)?)
        .env_remove("NOTIFY_SOCKET")
        // The process must not keep the disk of the current directory busy.
        .current_dir("/");
    background::start_for_command(&mut command).map(Some)
}

/// Calls `attempt` with the result of [`start`], and again if it returns `None` because it has met
/// a process that was exiting.
pub fn reach<T>(
    context: &CliContext,
    store: &StoreSettings,
    mut attempt: impl FnMut(Option<Child>) -> Result<Option<T>>,
) -> Result<T> {
    let started = Instant::now();
    while started.elapsed() < REACH_TIMEOUT {
        if let Some(response) = attempt(start(context, store, &[])?)? {
            return Ok(response);
        }
    }
    let message = format!("another process has {} open", store.data.display());
    Err(Error::unavailable(message).with_hint("try again in a moment"))
}

/// Returns true if a process that has not accepted a request gave `error` because it is exiting.
pub fn is_exiting(error: &Error) -> bool {
    error.kind() == ErrorKind::Conflict || client::is_disconnect(error)
}

/// Makes a process that only runs stored folders exit, so that the caller can take its place.
pub fn vacate(store: &StoreSettings) -> Result<()> {
    match client::request_with_retry(store, &ControlRequest::Vacate)? {
        Some(response) => wait_if_exiting(store, &response),
        None => Ok(()),
    }
}

/// Waits for a process whose response is its PID if it exits.
pub fn wait_if_exiting(store: &StoreSettings, response: &Value) -> Result<()> {
    let pid: Option<u32> = client::decode(response)?;
    if pid.is_some() {
        client::wait_for_exit(store, pid)?;
    }
    Ok(())
}
