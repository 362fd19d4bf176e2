//! `larder up --service`: hands a user's drive over to the system service.
//!
//! The drive moves to the service's data directory. Nothing is deleted: if the service has already created an
//! empty drive, that drive is renamed.

use crate::commands::stop::terminate;
use crate::context::CliContext;
use crate::systemd::{SERVICE, Unit};
use larder_core::{Error, Result};
use larder_daemon::actor::home_directory;
use larder_daemon::config::SYSTEM_CONFIG_FILE;
use larder_daemon::config::backup_record::{BackupRecord, as_directory};
use larder_daemon::config::paths::{SERVICE_DATA, contains_drive};
use larder_daemon::control::client;
use larder_daemon::control::status::StatusResponse;
use larder_daemon::notify::NotifyTarget;
use larder_server::tls::self_signed;
use serde_json::json;
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The user that the service runs as. See systemd/sysusers.conf.
const SERVICE_USER: &str = "larder";
/// The service's environment variables, which only root can read. See systemd/larder.service.
const ENVIRONMENT_FILE: &str = "/etc/larder/environment";

/// Moves the drive of the user who invoked sudo to the service, then starts the service and enables it at
/// boot. `listen` and `notify` are saved in the service's configuration.
///
/// # Errors
/// `Denied` if not run as root; `NotFound` if there is no drive or no service; `Exists` if the service's
/// drive already has files; `Invalid` if other machines would lose access; errors from stopping, moving and
/// starting.
pub fn hand_over(context: &CliContext, listen: Option<SocketAddr>, notify: Option<&str>) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::denied("this requires root: run `sudo larder up --service`"));
    }
    let service = Unit::System(SERVICE);
    if !service.exists() {
        let message = format!("the systemd unit {SERVICE} is not installed");
        return Err(Error::not_found(message)
            .with_hint("install the package, or copy the unit as described in the guide"));
    }
    let user_data = match &context.options.data {
        Some(data) => data.clone(),
        None => sudo_user_drive()?,
    };
    if !contains_drive(&user_data) {
        return Err(Error::not_found(format!("no drive found in {}", user_data.display())));
    }
    // Move the directory itself, not a symlink to it.
    let user_data = user_data.canonicalize().map_err(|e| Error::io(user_data.display().to_string(), e))?;
    let service_data = Path::new(SERVICE_DATA);
    check_unused(service_data)?;
    check_backup_access(&user_data)?;
    configure(listen, &user_data)?;
    notify.map_or(Ok(()), save_notify)?;
    service.control(&["stop"])?;
    stop(context, &user_data)?;
    rename_unused(service_data)?;
    move_drive(&user_data, service_data)?;
    if !std::fs::symlink_metadata(service_data).is_ok_and(|moved| moved.is_dir()) {
        // The drive's owner has replaced the directory with a symlink in the meantime. systemd would give the
        // service ownership of everything under the link's target.
        rename_unused(service_data)?;
        return Err(Error::conflict(format!("{} was replaced by a symlink", user_data.display())));
    }
    run("chown", &["-R", &format!("{SERVICE_USER}:"), SERVICE_DATA])?;
    service.control(&["enable", "--now"])?;
    let url = service_url(context).unwrap_or_else(|| "127.0.0.1:4918".to_owned());
    let line = format!(
        "The service now runs the drive from {SERVICE_DATA}, with all its files, users and \
         passwords.\nNext     run `larder mount {url}` to see your files in ~/Shared\n         check the \
         service with `sudo larder status`; its settings are in {SYSTEM_CONFIG_FILE}"
    );
    context.print(&line, &json!({ "data": SERVICE_DATA, "was": user_data.display().to_string() }));
    Ok(())
}

/// Saves `listen` in the service's configuration.
///
/// Without `listen`, checks that no other machine would lose access. A certificate shows that the drive has
/// served other machines before, but the drive does not record on which address.
fn configure(listen: Option<SocketAddr>, user_data: &Path) -> Result<()> {
    let (text, is_new) = match std::fs::read_to_string(SYSTEM_CONFIG_FILE) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => (String::new(), true),
        read => (read.map_err(|e| Error::io(SYSTEM_CONFIG_FILE, e))?, false),
    };
    let is_listen = |line: &&str| line.split_once('=').is_some_and(|(key, _)| key.trim() == "listen");
    let Some(listen) = listen else {
        if text.lines().any(|line| is_listen(&line)) || !user_data.join(self_signed::CERT_FILE).exists() {
            return Ok(());
        }
        let hint = "add `--listen 0.0.0.0` to allow them, or `--listen 127.0.0.1` to keep them out";
        return Err(Error::invalid("other machines may be using this drive").with_hint(hint));
    };
    if is_new {
        // The service's user must be able to read the file, regardless of the umask.
        run("install", &["-D", "-m", "644", "/dev/null", SYSTEM_CONFIG_FILE])?;
    }
    let other_lines: String = text.split_inclusive('\n').filter(|line| !is_listen(line)).collect();
    let text = format!("listen = \"{listen}\"\n{other_lines}");
    std::fs::write(SYSTEM_CONFIG_FILE, text).map_err(|e| Error::io(SYSTEM_CONFIG_FILE, e))
}

/// Saves `notify` in the service's environment. It may contain a password, and every user can read the
/// configuration file.
fn save_notify(notify: &str) -> Result<()> {
    NotifyTarget::parse(notify).map_err(|error| Error::invalid(format!("--notify: {error}")))?;
    if !Path::new(ENVIRONMENT_FILE).exists() {
        run("install", &["-D", "-m", "600", "/dev/null", ENVIRONMENT_FILE])?;
    }
    let io_error = |e| Error::io(ENVIRONMENT_FILE, e);
    std::fs::set_permissions(ENVIRONMENT_FILE, Permissions::from_mode(0o600)).map_err(io_error)?;
    let text = std::fs::read_to_string(ENVIRONMENT_FILE).map_err(io_error)?;
    let is_notify = |line: &&str| line.split_once('=').is_some_and(|(key, _)| key.trim() == "LARDER_NOTIFY");
    let other_lines: String = text.split_inclusive('\n').filter(|line| !is_notify(line)).collect();
    // Source: EnvironmentFile= in systemd.exec(5).
    let mut value = notify.trim().to_owned();
    for special in ['\\', '"', '`', '$'] {
        value = value.replace(special, &format!("\\{special}"));
    }
    std::fs::write(ENVIRONMENT_FILE, format!("LARDER_NOTIFY=\"{value}\"\n{other_lines}")).map_err(io_error)
}

/// Returns the running service's URL for this machine, which stays the same when the network changes.
fn service_url(context: &CliContext) -> Option<String> {
    let store = context.store_in(Some(SERVICE_DATA.into())).ok()?;
    client::status(&store).ok()??.local_url
}

/// Returns the data directory of the user who runs sudo.
#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
fn sudo_user_drive() -> Result<PathBuf> {
    let user = std::env::var("SUDO_USER").unwrap_or_else(|_| "root".to_owned());
    let home = home_directory(&user)
        .ok_or_else(|| Error::not_found(format!("user {user} has no home directory")))?;
    Ok(home.join(".local/share/larder"))
}

/// Checks that the service can continue a backup in a directory. The owner is not changed automatically,
/// because the path comes from a file that an ordinary user controls.
fn check_backup_access(user_data: &Path) -> Result<()> {
    let Some(record) = BackupRecord::read(user_data)? else { return Ok(()) };
    if as_directory(&record.url).is_none() {
        return Ok(());
    }
    let url = &record.url;
    let find = [
        "find",
        "-H",
        url,
        "(",
        "!",
        "-readable",
        "-o",
        "-type",
        "d",
        "!",
        "-writable",
        ")",
        "-print",
        "-quit",
    ];
    // `find` fails if its working directory is inaccessible.
    let as_service = ["-C", "/", "runuser", "-u", SERVICE_USER, "--"];
    if run("env", &[&as_service[..], &find].concat()).is_ok_and(|inaccessible| inaccessible.is_empty()) {
        return Ok(());
    }
    Err(Error::denied(format!("the service could not write to the backup in {url}")).with_hint(format!(
        "mount its disk where the user {SERVICE_USER} can reach it, and run `sudo chown -R {SERVICE_USER}: \
         {url}`; for exFAT or SMB, mount it with uid={SERVICE_USER} instead"
    )))
}

/// Checks that the drive of the service has no files.
fn check_unused(service_data: &Path) -> Result<()> {
    if !contains_drive(service_data) {
        return Ok(());
    }
    let binary = std::env::current_exe().map_err(|e| Error::io("locating the larder binary", e))?;
    let binary = binary.display().to_string();
    // Run as the service's user, because root refuses to open another user's drive.
    let status =
        run("runuser", &["-u", SERVICE_USER, "--", &binary, "status", "--json", "--data", SERVICE_DATA])?;
    let status = serde_json::from_slice(&status).map_err(|e| Error::internal("status").with_source(e))?;
    let StatusResponse { nodes, .. } = client::decode(&status)?;
    // The root folder counts as one node.
    if nodes <= 1 {
        return Ok(());
    }
    let message = format!("the service already has a drive with files, in {SERVICE_DATA}");
    Err(Error::exists(message)
        .with_hint("mount that drive with `larder mount 127.0.0.1:4918`, and copy the files over"))
}

/// Stops the process that has the drive open, and waits until all its data is durable.
fn stop(context: &CliContext, data: &Path) -> Result<()> {
    let store = context.store_in(Some(data.to_path_buf()))?;
    let Some(status) = client::status(&store)? else { return client::wait_for_exit(&store, None) };
    terminate(&store, status.pid)
}

/// Moves the service's unused drive out of the way by renaming it.
fn rename_unused(service_data: &Path) -> Result<()> {
    let unused_name =
        (1..).map(|number| format!("{SERVICE_DATA}.unused-{number}")).find(|name| !Path::new(name).exists());
    let unused_name = unused_name.expect("some number is unused");
    match std::fs::rename(service_data, unused_name) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::io(SERVICE_DATA, e)),
        _ => Ok(()),
    }
}

/// Moves a drive. Across file systems, the original is only removed once the copy is complete and durable.
fn move_drive(from: &Path, to: &Path) -> Result<()> {
    match std::fs::rename(from, to) {
        Err(e) if e.kind() == std::io::ErrorKind::CrossesDevices => {}
        moved => return moved.map_err(|e| Error::io(format!("move {}", from.display()), e)),
    }
    let temp_path = format!("{}.new", to.display());
    run("cp", &["-a", "--sparse=always", "-T", &from.display().to_string(), &temp_path])?;
    run("sync", &["-f", &temp_path])?;
    std::fs::rename(&temp_path, to).map_err(|e| Error::io(temp_path, e))?;
    std::fs::remove_dir_all(from).map_err(|e| Error::io(format!("remove {}", from.display()), e))
}

/// Runs a program, and returns its output.
fn run(program: &str, arguments: &[&str]) -> Result<Vec<u8>> {
    let output = Command::new(program).args(arguments).output().map_err(|e| Error::io(program, e))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(Error::unavailable(format!("{program} failed")).with_source(stderr))
}
