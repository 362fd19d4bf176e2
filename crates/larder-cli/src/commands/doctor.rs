//! Finds problems that keep Larder from working on this machine, and says how to solve them.

use crate::cli::commands::status::servers::{self, ServerState};
use crate::cli::context::CliContext;
use crate::cli::drive_copy::{size_and_cost, summary};
use crate::cli::escape;
use crate::cli::output::{self, count, size};
use crate::cli::systemd::{SERVICE, Unit};
use crate::config::StoreSettings;
use crate::config::data_directory::holds_drive;
use crate::config::paths::SERVICE_DATA;
use crate::control::client;
use crate::control::server::{connect, socket_path};
use crate::control::status::StatusAnswer;
use crate::copy::status::{CopyAnswer, is_disk_full};
use crate::drive::mount_table;
use crate::drive::open_drive::OpenDrive;
use crate::drive::seat;
use crate::health::{FREE_MIN_BYTES, OPEN_FILES_MIN, open_files_max};
use clap::Args;
use larder_core::{ErrorKind, Result};
use larder_store::log::copy::has_copy;
use serde::Serialize;
use serde_json::json;
use std::path::Path;
use std::process::ExitCode;

/// Find problems that keep Larder from working on this machine
#[derive(Args, Debug)]
pub struct DoctorArgs {}

/// The result of one check.
#[derive(Serialize)]
struct Finding {
    /// The name of the check.
    about: &'static str,
    /// True if it passed.
    well: bool,
    /// The result, or advice for the user.
    what: String,
}

impl DoctorArgs {
    /// Runs all checks and prints the results. Exits with status 1 if any check failed.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        Ok(print(context, &check(context)?))
    }
}

/// Runs all checks. With `--data`, it checks only the mounts of that drive, else all mounts of this machine.
fn check(context: &CliContext) -> Result<Vec<Finding>> {
    let settings = &context.store()?;
    let data = &settings.data;
    let is_one = context.common.data.is_some();
    let servers = if is_one { Vec::new() } else { servers::all(context) };
    let mut findings = vec![directory(data, !servers.is_empty()), space(data)];
    findings.extend([server(data), fuse(), open_files()]);
    findings.extend(servers.iter().flat_map(check_server));
    findings.extend(unusable(settings));
    // A process that does not answer has its own finding above.
    let role = seat::state(data);
    findings.extend(role.map(|what| Finding { about: "turn", well: !what.contains(seat::BLOCKED), what }));
    if let Ok(Some(status)) = client::status(settings) {
        findings.extend(not_stored(status.not_stored));
        findings.extend(incomplete_log(status.missing_segments));
        findings.extend(status.copy.as_ref().map(copy));
    }
    let mut all = mount_table::on_top()?;
    all.retain(|mount| !is_one || (mount.is_trusted() && mount.source == *data));
    findings.extend(all.iter().map(|mount| check_mount(settings, mount)));
    findings.extend(all.iter().filter_map(|mount| check_connection(settings, mount)));
    Ok(findings)
}

fn print(context: &CliContext, findings: &[Finding]) -> ExitCode {
    if context.common.json {
        output::print(&format!("{}\n", json!(findings)));
    } else {
        for Finding { about, well, what } in findings {
            // Every user of the machine can choose a mount point, so its name is not trusted.
            let what = escape::line(what);
            output::print(&format!("{} {about:10}  {what}\n", if *well { "ok   " } else { "WRONG" }));
        }
    }
    let well = findings.iter().all(|finding| finding.well);
    if well { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

/// Checks a server at which this machine is logged in, and its mounts at log-ins.
fn check_server(server: &ServerState) -> Vec<Finding> {
    let about = "log-in";
    let trouble = server.trouble.as_ref().map(|what| Finding { about, well: false, what: what.clone() });
    let reached = || Finding { about, well: true, what: format!("{} answers", server.url) };
    let failed = server.failed.iter().map(|what| Finding { about: "mount", well: false, what: what.clone() });
    let unsent = server.unsent.iter().map(|(name, changes)| {
        let changes = count(*changes, "change");
        let what = format!("{changes} in {name} not sent: run `larder mount {}`", server.url);
        Finding { about: "not sent", well: false, what }
    });
    [trouble.unwrap_or_else(reached)].into_iter().chain(failed).chain(unsent).collect()
}

fn directory(data: &Path, has_server: bool) -> Finding {
    let about = "data";
    let shown = data.display();
    let nearest = data.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"));
    let writable = nearest.is_dir() && rustix::fs::access(nearest, rustix::fs::Access::WRITE_OK).is_ok();
    let what = match (writable, holds_drive(data)) {
        (true, true) => format!("{shown} holds a drive"),
        (true, false) if has_server => "no drive of its own; it uses that of a server".to_owned(),
        (true, false) => format!("{shown} holds no drive yet; `larder up` makes one"),
        (false, _) => {
            format!(
                "{} is not a writable directory: choose another --data, or change its owner",
                nearest.display()
            )
        }
    };
    Finding { about, well: writable, what }
}

fn space(data: &Path) -> Finding {
    let about = "space";
    let nearest = data.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"));
    match rustix::fs::statvfs(nearest) {
        Ok(disk) => {
            let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
            if has_copy(data) && !is_disk_full(data) {
                let what = format!("{} free; files move to the copy when room is needed", size(free_bytes));
                return Finding { about, well: true, what };
            }
            let well = free_bytes >= FREE_MIN_BYTES;
            let advice = if well {
                ""
            } else {
                ": free some; `larder deleted --purge` deletes for good what was deleted"
            };
            Finding { about, well, what: format!("{} free{advice}", size(free_bytes)) }
        }
        Err(e) => Finding { about, well: false, what: format!("{}: {e}", nearest.display()) },
    }
}

fn server(data: &Path) -> Finding {
    let about = "server";
    match connect(data) {
        Ok(_) => Finding { about, well: true, what: "runs".into() },
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            let is_service = data == Path::new(SERVICE_DATA);
            let failure = if is_service { Unit::System(SERVICE).failure() } else { None };
            let well = failure.is_none();
            Finding { about, well, what: failure.unwrap_or_else(|| "does not run".into()) }
        }
        Err(e) if e.kind() == std::io::ErrorKind::ConnectionRefused => {
            Finding { about, well: true, what: "does not run; it crashed or was killed".into() }
        }
        Err(e) => Finding { about, well: false, what: format!("{}: {e}", socket_path(data).display()) },
    }
}

/// Reports a drive that no server can open, because segments are missing or another version has written it,
/// and one that works without some segments. This command may lack the key or the rights that the server has,
/// so it reports nothing in such cases.
fn unusable(settings: &StoreSettings) -> Option<Finding> {
    if !holds_drive(&settings.data) || client::is_served(settings).unwrap_or(true) {
        return None;
    }
    let error = match OpenDrive::existing(settings) {
        Ok(opened) => {
            let incomplete = incomplete_log(opened.store.missing_segments());
            return incomplete.or_else(|| CopyAnswer::read(&opened).as_ref().map(copy));
        }
        Err(error) => error,
    };
    let advice = error.hint().map(|hint| format!(": {hint}")).unwrap_or_default();
    matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Unsupported).then(|| Finding {
        about: "drive",
        well: false,
        what: format!("{error}{advice}"),
    })
}

fn copy(copy: &CopyAnswer) -> Finding {
    Finding {
        about: "copy",
        well: copy.is_well(),
        what: format!("{}; {}", summary(copy), size_and_cost(copy)),
    }
}

/// Reports missing segments without which a drive works. `missing` says which ones.
fn incomplete_log(missing: Option<String>) -> Option<Finding> {
    let what = format!("{}: run `larder admin scrub`, which names the damaged files", missing?);
    Some(Finding { about: "log", well: false, what })
}

/// Lists files that programs wrote in mounts and that the running process could not store.
fn not_stored(files: Option<Vec<String>>) -> Option<Finding> {
    let what = format!("{}: free some space, and they are stored automatically", files?.join("; "));
    Some(Finding { about: "not stored", well: false, what })
}

fn fuse() -> Finding {
    match larder_fuse::is_available() {
        Ok(()) => Finding { about: "mount", well: true, what: "FUSE is available".into() },
        Err(error) => Finding { about: "mount", well: false, what: error.to_string() },
    }
}

/// Checks whether a mount is served, and what it hides.
fn check_mount(settings: &StoreSettings, mount: &mount_table::MountEntry) -> Finding {
    let about = "mounted";
    let dir = mount.dir.display();
    if larder_fuse::is_abandoned(&mount.dir).unwrap_or(false) {
        return Finding { about, well: false, what: mount.death() };
    }
    if let Some(what) = mount.refusal() {
        return Finding { about, well: false, what };
    }
    match larder_fuse::hidden_below(&mount.dir).or_else(|| hidden_as_reported(settings, mount)) {
        Some(0) => Finding { about, well: true, what: format!("{dir}; it hides no files") },
        Some(hidden) => {
            let entries = match hidden {
                1 => "1 entry".to_owned(),
                larder_fuse::HIDDEN_MAX => format!("{hidden} entries or more"),
                _ => format!("{hidden} entries"),
            };
            let what = format!(
                "{dir} hides {entries} of the folder below it: run `larder umount {dir}`, then move them"
            );
            Finding { about, well: false, what }
        }
        None => {
            let what = format!("{dir}; only root can see whether it hides files: `sudo larder doctor`");
            Finding { about, well: true, what }
        }
    }
}

/// Asks the process that serves a mount how many entries it hides. Returns `None` if the mount is not
/// trusted, or if the process does not list it.
fn hidden_as_reported(settings: &StoreSettings, mount: &mount_table::MountEntry) -> Option<usize> {
    let status = status_of(settings, mount)?;
    status.mounts.contains(&mount.dir).then_some(())?;
    Some(status.hidden.unwrap_or_default().get(mount.dir.to_str()?).copied().unwrap_or(0))
}

/// Reports the mount of a server's project that cannot reach its server.
fn check_connection(settings: &StoreSettings, mount: &mount_table::MountEntry) -> Option<Finding> {
    let status = status_of(settings, mount)?;
    let dir = mount.dir.display();
    let trouble = status.limits.server_trouble?;
    let what = format!("{dir}: {trouble}: check that the server runs, and the network of this machine");
    Some(Finding { about: "connection", well: false, what })
}

/// Returns the state of the drive of a mount, if the mount is trusted and its process answers.
fn status_of(settings: &StoreSettings, mount: &mount_table::MountEntry) -> Option<StatusAnswer> {
    mount.is_trusted().then_some(())?;
    client::status(&StoreSettings { data: mount.source.clone(), ..settings.clone() }).ok()?
}

fn open_files() -> Finding {
    let limit = open_files_max();
    let well = limit >= OPEN_FILES_MIN;
    let advice = if well { "" } else { ": raise it with `ulimit -n 65536` or LimitNOFILE=" };
    Finding { about: "open files", well, what: format!("at most {limit}{advice}") }
}
