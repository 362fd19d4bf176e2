//! `larder up --service`: gives a drive that someone has tried to the system service. The drive moves to the
//! directory of the service. Nothing is deleted: a new drive that the service has made stays beside it.

use crate::actor::home_of;
use crate::cli::context::CliContext;
use crate::cli::systemd::{SERVICE, Unit};
use crate::config::SYSTEM_FILE;
use crate::config::paths::{SERVICE_DATA, holds_drive};
use crate::control::client;
use crate::control::status::StatusAnswer;
use larder_core::{Error, Result};
use larder_http::tls::self_signed;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The user of the service. Source: systemd/sysusers.conf.
const USER: &str = "larder";

/// Moves the drive of the user who runs sudo to the service, and starts that, now and at each start of the
/// machine. `listen` goes to its configuration.
///
/// # Errors
/// `Denied` without root; `NotFound` if there is no drive or no service; `Exists` if the service has a drive
/// with files; `Invalid` if other machines would lose the drive; errors from stopping, moving and starting.
pub fn take_over(context: &CliContext, listen: Option<SocketAddr>) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::denied("only root can do this: run `sudo larder up --service`"));
    }
    let service = Unit::System(SERVICE);
    if !service.exists() {
        let what = format!("systemd does not know {SERVICE}");
        return Err(Error::not_found(what).advise("install the package, or copy the unit as the guide shows"));
    }
    let tried = match &context.common.data {
        Some(data) => data.clone(),
        None => tried_drive()?,
    };
    if !holds_drive(&tried) {
        return Err(Error::not_found(format!("{} holds no drive", tried.display())));
    }
    // The folder itself moves, not a link to it.
    let tried = tried.canonicalize().map_err(|e| Error::io(tried.display().to_string(), e))?;
    let place = Path::new(SERVICE_DATA);
    check_unused(place)?;
    configure(listen, &tried)?;
    service.control(&["stop"])?;
    stop(context, &tried)?;
    put_aside(place)?;
    carry(&tried, place)?;
    if !std::fs::symlink_metadata(place).is_ok_and(|moved| moved.is_dir()) {
        // Its owner has replaced it meanwhile. systemd would give all that a link leads to to the service.
        put_aside(place)?;
        return Err(Error::conflict(format!("{} was replaced by a link", tried.display())));
    }
    run("chown", &["-R", &format!("{USER}:"), SERVICE_DATA])?;
    service.control(&["enable", "--now"])?;
    let address = address(context).unwrap_or_else(|| "127.0.0.1:4918".to_owned());
    let line = format!(
        "The service has the drive now, in {SERVICE_DATA}, with all files, users and passwords.\n\
         Next     `larder mount {address}` shows the files in ~/Shared\n         \
         `sudo larder status` shows the service, and {SYSTEM_FILE} has its settings"
    );
    context.print(&line, &json!({ "data": SERVICE_DATA, "was": tried.display().to_string() }));
    Ok(())
}

/// Writes `listen` to the configuration of the service. Without it, checks that no other machine is shut out:
/// a drive has a certificate once it has let them in. It does not know on which address that was.
fn configure(listen: Option<SocketAddr>, tried: &Path) -> Result<()> {
    let (text, is_new) = match std::fs::read_to_string(SYSTEM_FILE) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => (String::new(), true),
        read => (read.map_err(|e| Error::io(SYSTEM_FILE, e))?, false),
    };
    let is_listen = |line: &&str| line.split_once('=').is_some_and(|(key, _)| key.trim() == "listen");
    let Some(listen) = listen else {
        if text.lines().any(|line| is_listen(&line)) || !tried.join(self_signed::CERT).exists() {
            return Ok(());
        }
        let advice = "add `--listen 0.0.0.0` to let them in, or `--listen 127.0.0.1` to keep them out";
        return Err(Error::invalid("other machines may use this drive").advise(advice));
    };
    if is_new {
        // The user of the service has to read it, whatever the umask is.
        run("install", &["-D", "-m", "644", "/dev/null", SYSTEM_FILE])?;
    }
    let others: String = text.split_inclusive('\n').filter(|line| !is_listen(line)).collect();
    let text = format!("listen = \"{listen}\"\n{others}");
    std::fs::write(SYSTEM_FILE, text).map_err(|e| Error::io(SYSTEM_FILE, e))
}

/// Returns the address of the running service. Links that are made there begin with it.
fn address(context: &CliContext) -> Option<String> {
    let store = context.store_in(Some(SERVICE_DATA.into())).ok()?;
    let url = client::status(&store).ok()??.url?;
    url.strip_suffix("/dav/home/").map(str::to_owned)
}

/// Returns the data directory of the user who runs sudo.
#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
fn tried_drive() -> Result<PathBuf> {
    let user = std::env::var("SUDO_USER").unwrap_or_else(|_| "root".to_owned());
    let home =
        home_of(&user).ok_or_else(|| Error::not_found(format!("the user {user} has no home directory")))?;
    Ok(home.join(".local/share/larder"))
}

/// Checks that the drive of the service has no files.
fn check_unused(place: &Path) -> Result<()> {
    if !holds_drive(place) {
        return Ok(());
    }
    let program = std::env::current_exe().map_err(|e| Error::io("the program", e))?;
    let program = program.display().to_string();
    // Root does not open a drive of another user.
    let status = run("runuser", &["-u", USER, "--", &program, "status", "--json", "--data", SERVICE_DATA])?;
    let status = serde_json::from_slice(&status).map_err(|e| Error::internal("status").with_source(e))?;
    let StatusAnswer { nodes, .. } = client::decoded(&status)?;
    // The top folder is one.
    if nodes <= 1 {
        return Ok(());
    }
    let what = format!("the service has a drive with files already, in {SERVICE_DATA}");
    Err(Error::exists(what).advise("copy the files over: `larder mount 127.0.0.1:4918` shows that drive"))
}

/// Ends the process that has the drive open, and waits until all its data is durable.
fn stop(context: &CliContext, data: &Path) -> Result<()> {
    let store = context.store_in(Some(data.to_path_buf()))?;
    let Some(status) = client::status(&store)? else { return client::await_end(&store, None) };
    let process = status.pid;
    if let Some(pid) = process.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
        // The owner of the folder can answer with the id of any process.
        let owner = |path: &Path| std::fs::metadata(path).map(|metadata| metadata.uid()).ok();
        let of_process = owner(Path::new(&format!("/proc/{}", pid.as_raw_nonzero())));
        if of_process.is_none() || of_process != owner(data) {
            let what = format!("{} names a process of another user as its server", data.display());
            return Err(Error::denied(what));
        }
        kill_process(pid, Signal::TERM).map_err(|e| Error::io("end the server", e.into()))?;
    }
    client::await_end(&store, process)
}

/// Renames the unused drive of the service.
fn put_aside(place: &Path) -> Result<()> {
    let free =
        (1..).map(|number| format!("{SERVICE_DATA}.unused-{number}")).find(|name| !Path::new(name).exists());
    let free = free.expect("there are more numbers than folders");
    match std::fs::rename(place, free) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::io(SERVICE_DATA, e)),
        _ => Ok(()),
    }
}

/// Moves a drive. On another file system, the copy is complete and durable before the original goes.
fn carry(from: &Path, to: &Path) -> Result<()> {
    match std::fs::rename(from, to) {
        Err(e) if e.kind() == std::io::ErrorKind::CrossesDevices => {}
        moved => return moved.map_err(|e| Error::io(format!("move {}", from.display()), e)),
    }
    let new = format!("{}.new", to.display());
    run("cp", &["-a", "--sparse=always", "-T", &from.display().to_string(), &new])?;
    run("sync", &["-f", &new])?;
    std::fs::rename(&new, to).map_err(|e| Error::io(new, e))?;
    std::fs::remove_dir_all(from).map_err(|e| Error::io(format!("remove {}", from.display()), e))
}

/// Runs a program, and returns its output.
fn run(program: &str, arguments: &[&str]) -> Result<Vec<u8>> {
    let done = Command::new(program).args(arguments).output().map_err(|e| Error::io(program, e))?;
    if done.status.success() {
        return Ok(done.stdout);
    }
    let why = String::from_utf8_lossy(&done.stderr).trim().to_owned();
    Err(Error::unavailable(format!("{program} failed")).with_source(why))
}
