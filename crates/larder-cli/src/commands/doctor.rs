//! `larder doctor`: checks this machine for common problems and suggests fixes.
//!
//! The problems of a server's drive come from that server's list, and are only shown here.

use crate::backup::{size_and_cost, summary};
use crate::command_prefix::command_prefix;
use crate::commands::status::servers::{self, ServerState};
use crate::context::CliContext;
use crate::escape;
use crate::output::{self, count, size};
use crate::systemd::{SERVICE, Unit};
use clap::Args;
use larder_client::{Credentials, UntrustedCertificate};
use larder_core::{ErrorCode, ErrorKind, Result, hex};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::handlers::RequestHandler;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::server::{connect, socket_path};
use larder_daemon::control::status::StatusResponse;
use larder_daemon::drive::instance_lock;
use larder_daemon::drive::mount_table;
use larder_daemon::drive::open_drive::OpenDrive;
use larder_daemon::health::{MIN_FREE_BYTES, MIN_OPEN_FILES, open_file_limit};
use larder_device::client::new_client;
use larder_rest_api::{ProblemCode, ServerProblem};
use larder_system::data_directory::{contains_drive, is_device};
use larder_system::paths::{SERVICE_DATA, check_service_disk};
use larder_system::time::to_local;
use serde::Serialize;
use serde_json::{Value, json};
use std::path::Path;
use std::process::ExitCode;

/// Check this machine for common problems
#[derive(Args, Debug)]
pub struct DoctorArgs {}

/// The result of one check.
#[derive(Serialize)]
struct Finding {
    /// The name of the check, or of a problem of the server or the device.
    check: &'static str,
    /// True if the check passed.
    ok: bool,
    /// The result, or advice for the user.
    message: String,
}

impl Finding {
    fn fine(check: &'static str, message: String) -> Self {
        Self {
            check,
            ok: true,
            message,
        }
    }

    fn problem(check: &'static str, message: String) -> Self {
        Self {
            check,
            ok: false,
            message,
        }
    }
}

impl DoctorArgs {
    /// Runs all checks and prints the results. Exits with status 1 if any check failed.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        Ok(print_findings(context, &check(context)?))
    }
}

/// Runs all checks. With `--data`, only that drive's mounts are checked instead of all mounts on
/// this machine.
fn check(context: &CliContext) -> Result<Vec<Finding>> {
    let settings = &context.store()?;
    let data = &settings.data;
    let is_single_drive = context.options.data.is_some();
    let servers = if is_single_drive {
        Vec::new()
    } else {
        servers::all(context)
    };

    let mut findings = vec![
        check_data_directory(data, !servers.is_empty()),
        check_local_server(data),
        check_fuse(),
    ];
    findings.extend(servers.iter().flat_map(check_server));
    if let Some(message) = instance_lock::state(data) {
        findings.push(Finding {
            check: "cluster",
            ok: !message.contains(instance_lock::BLOCKED_PREFIX),
            message,
        });
    }

    let status = drive_status(settings).unwrap_or_else(|finding| {
        findings.push(finding);
        None
    });
    let status = status.unwrap_or_default();
    findings.extend(check_thumbnails(settings, status.url.is_some()));
    findings.extend(check_public_url(&status));
    if let Some(problems) = &status.problems {
        findings.extend(describe_healthy_parts(&status, problems));
        findings.extend(list_problems(problems, &command_prefix(settings)));
    } else {
        // This machine is a device, or has no drive that could be asked.
        findings.extend([check_free_space(data), check_open_file_limit()]);
        findings.extend(check_unstored_files(status.not_stored));
        findings.extend(check_missing_segments(status.missing_segments));
    }

    let mut mounts = mount_table::topmost()?;
    if is_single_drive {
        mounts.retain(|mount| mount.is_trusted() && mount.data() == *data);
    }
    let is_root = rustix::process::geteuid().is_root();
    mounts.retain(|mount| should_check(mount, is_root));
    findings.extend(mounts.iter().map(|mount| check_mount(settings, mount)));

    if is_single_drive && mounts.is_empty() {
        for problem in &status.device_problems {
            let message = format!("{}. {}", problem.summary, problem.next_step);
            findings.push(Finding::problem(problem.code.label(), message));
        }
    }

    // The mounts of a device share its problems.
    mounts.sort_by_key(|mount| (mount.data(), !mount.shows_all_projects()));
    mounts.dedup_by_key(|mount| mount.data());
    findings.extend(
        mounts
            .iter()
            .flat_map(|mount| check_remote_mount(settings, mount)),
    );
    Ok(findings)
}

/// Returns false for the mount of another ordinary user, which only that user or root can repair.
fn should_check(mount: &mount_table::MountEntry, is_root: bool) -> bool {
    is_root || mount.is_trusted()
}

fn print_findings(context: &CliContext, findings: &[Finding]) -> ExitCode {
    if context.options.json {
        output::print(&format!("{}\n", json!(findings)));
    } else {
        for Finding { check, ok, message } in findings {
            // Any local user can choose a mount point, so its name is untrusted.
            let message = escape::line(message);
            output::print(&format!(
                "{} {check:10}  {message}\n",
                if *ok { "ok   " } else { "FAIL " }
            ));
        }
    }
    let ok = findings.iter().all(|finding| finding.ok);
    if ok {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(1)
    }
}

/// Checks a server that this machine is logged in to, including its autostart mounts.
fn check_server(server: &ServerState) -> Vec<Finding> {
    let mut findings = vec![match &server.error {
        Some(message) => Finding::problem("login", message.clone()),
        None => Finding::fine("login", format!("{} is reachable", server.url)),
    }];

    for problem in &server.problems {
        let message = format!("{}. {}", problem.summary, problem.next_step);
        findings.push(Finding::problem(problem.code.label(), message));
    }
    if server.unsent > 0 {
        let changes = count(server.unsent, "change");
        let message = format!("{changes} not sent: run `larder mount {}`", server.url);
        findings.push(Finding::problem("not sent", message));
    }
    findings
}

fn check_data_directory(data: &Path, has_server: bool) -> Finding {
    let check = "data";
    let shown = data.display();
    let nearest = data
        .ancestors()
        .find(|ancestor| ancestor.exists())
        .unwrap_or(Path::new("/"));
    let writable =
        nearest.is_dir() && rustix::fs::access(nearest, rustix::fs::Access::WRITE_OK).is_ok();

    let message = match (writable, contains_drive(data)) {
        (true, true) => format!("{shown} contains a drive"),
        (true, false) if has_server => "no local drive; this machine uses a server".to_owned(),
        (true, false) => format!("no drive in {shown} yet; create one with `larder up`"),
        (false, _) => {
            format!(
                "{} is not a writable directory: choose another --data, or change its owner",
                nearest.display()
            )
        }
    };
    Finding {
        check,
        ok: writable,
        message,
    }
}

fn check_free_space(data: &Path) -> Finding {
    let check = "space";
    let nearest = data
        .ancestors()
        .find(|ancestor| ancestor.exists())
        .unwrap_or(Path::new("/"));
    let disk = match rustix::fs::statvfs(nearest) {
        Ok(disk) => disk,
        Err(e) => return Finding::problem(check, format!("{}: {e}", nearest.display())),
    };
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);

    let ok = free_bytes >= MIN_FREE_BYTES;
    let hint = if ok {
        ""
    } else {
        ": free up some space on that disk"
    };
    Finding {
        check,
        ok,
        message: format!("{} free{hint}", size(free_bytes)),
    }
}

fn check_local_server(data: &Path) -> Finding {
    let check = "server";
    if let Err(error) = check_service_disk(data) {
        return Finding::problem(check, error.to_string());
    }

    match connect(data) {
        Ok(_) => Finding::fine(check, "running".into()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            let is_service = data == Path::new(SERVICE_DATA);
            let failure = if is_service {
                Unit::System(SERVICE).failure()
            } else {
                None
            };
            match failure {
                Some(failure) => Finding::problem(check, failure),
                None => Finding::fine(check, "not running".into()),
            }
        }
        Err(e) if e.kind() == std::io::ErrorKind::ConnectionRefused => {
            Finding::fine(check, "not running; it crashed or was killed".into())
        }
        Err(e) => Finding::problem(check, format!("{}: {e}", socket_path(data).display())),
    }
}

/// Returns the status of the drive, and opens the drive if no process has it open.
///
/// # Errors
/// A finding if the drive cannot be opened because it is damaged, or because an incompatible
/// version wrote it. Any other error is a finding too if it hides a server's problems, for example
/// because this command lacks the drive's key.
fn drive_status(settings: &StoreSettings) -> Result<Option<StatusResponse>, Finding> {
    let data = &settings.data;
    let status = if !contains_drive(data) || client::is_running(settings).unwrap_or(true) {
        client::status(settings)
    } else {
        let with_space = false;
        OpenDrive::open_existing(settings)
            .and_then(|opened| RequestHandler::standalone(opened).status(None, with_space))
            .map(Some)
    };

    let error = match status {
        Ok(status) => return Ok(status),
        Err(error) => error,
    };

    let advice = output::prefixed(": ", error.hint());
    if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Unsupported) {
        return Err(Finding::problem("drive", format!("{error}{advice}")));
    }
    // A mirror has no list of problems, and neither has a cluster's standby.
    if !contains_drive(data) || is_device(data) || instance_lock::state(data).is_some() {
        return Ok(None);
    }
    let message = format!("not checked: {error}{advice}");
    Err(Finding::problem("health", message))
}

/// Returns a finding for each of a server's problems, or one that says that there are none.
fn list_problems(problems: &[ServerProblem], command_prefix: &str) -> Vec<Finding> {
    if problems.is_empty() {
        return vec![Finding::fine("health", "no problems".into())];
    }

    let mut findings = Vec::new();
    for mut problem in problems.iter().cloned() {
        problem.set_command_prefix(command_prefix);
        let since = to_local(&problem.since);
        let message = format!(
            "{} (since {since}). {}",
            problem.sentence(),
            problem.next_step
        );
        findings.push(Finding::problem(problem.code.name(), message));
    }
    findings
}

/// Describes a server's space, backup and notifications, unless one of `problems` is about them.
fn describe_healthy_parts(status: &StatusResponse, problems: &[ServerProblem]) -> Vec<Finding> {
    let is_listed =
        |codes: &[ProblemCode]| problems.iter().any(|problem| codes.contains(&problem.code));
    let backup_codes = [
        ProblemCode::Replaced,
        ProblemCode::RestorePointView,
        ProblemCode::BackupDamaged,
        ProblemCode::BackupLowSpace,
        ProblemCode::BackupLate,
    ];

    let mut findings = Vec::new();
    if !is_listed(&[ProblemCode::LowSpace]) {
        let message = format!("{} free", size(status.available_bytes));
        findings.push(Finding::fine("space", message));
    }
    if let Some(backup) = &status.backup
        && !is_listed(&backup_codes)
    {
        let message = format!("{}; {}", summary(backup), size_and_cost(backup));
        findings.push(Finding::fine("backup", message));
    }
    if let Some(notify) = &status.notify
        && !is_listed(&[ProblemCode::NotifyFailing])
    {
        let message = format!("messages go to {}", notify.target);
        findings.push(Finding::fine("notify", message));
    }
    findings
}

/// Requests a running server's public URL, and checks that devices can trust its certificate.
fn check_public_url(status: &StatusResponse) -> Option<Finding> {
    let check = "public url";
    let url = status.public_url.as_ref()?;
    let request = |fingerprint: Option<&str>| {
        let client = new_client(url, &Credentials::Guest, fingerprint)?;
        client.json::<Value>(http::Method::GET, "/status.php", Vec::new())
    };

    let mut response = request(None);
    let presented = response
        .as_ref()
        .err()
        .and_then(UntrustedCertificate::from_error);
    if let Some(presented) = presented {
        let digits = hex::encode(&presented.fingerprint);
        let own = status.fingerprint.as_deref();
        if status.has_tunnel || !own.is_some_and(|own| own.ends_with(&digits)) {
            let message = format!(
                "{url} has a certificate that this machine does not trust: check the certificate \
                 of the tunnel or proxy"
            );
            return Some(Finding::problem(check, message));
        }
        response = request(own);
    }

    Some(match response {
        Ok(server) if server["productname"] == "Larder" => {
            Finding::fine(check, format!("{url} is reachable from this machine"))
        }
        Ok(_) => Finding::problem(check, format!("{url} leads to another application")),
        Err(error) => {
            let message = format!(
                "{error}: check the name, and the tunnel, proxy or port forwarding. Some routers \
                 only let clients from outside use that URL"
            );
            Finding::problem(check, message)
        }
    })
}

/// Generates a thumbnail, unless this machine has no drive of its own. A running server does this
/// itself, because systemd or a container may restrict it more than this command.
fn check_thumbnails(settings: &StoreSettings, is_served: bool) -> Option<Finding> {
    let result = if is_served {
        match client::send_to_running(settings, &ControlRequest::TestThumbnails) {
            Ok(Some(_)) => Ok(()),
            // The server has stopped in the meantime.
            Ok(None) => return None,
            Err(error) => Err(error),
        }
    } else if contains_drive(&settings.data) && !is_device(&settings.data) {
        larder_thumbnails::self_test()
    } else {
        return None;
    };
    let message = match &result {
        Ok(()) => describe_decoders(&larder_thumbnails::missing_decoders()),
        // The running server is too old to have this test.
        Err(error) if error.code() == ErrorCode::UnknownCommand => return None,
        Err(error) => {
            format!("{error}: allow the server to use seccomp, as the packaged systemd unit does")
        }
    };
    Some(Finding {
        check: "thumbnails",
        ok: result.is_ok(),
        message,
    })
}

/// Names the missing decoders. They are optional, so the check does not fail without them.
fn describe_decoders(missing: &[&str]) -> String {
    match missing {
        [] => "the sandboxed decoder works".to_owned(),
        ["landlock"] => {
            "none for videos, HEIC photos and PDFs: enable Landlock in the kernel".to_owned()
        }
        _ => {
            format!(
                "decoders are missing, so some files have none: run `apt install {}`",
                missing.join(" ")
            )
        }
    }
}

/// Reports that a mirror has missing segments, which `missing` describes.
fn check_missing_segments(missing: Option<String>) -> Option<Finding> {
    let message = format!(
        "{}: run `larder admin scrub` to list the damaged files",
        missing?
    );
    Some(Finding::problem("log", message))
}

/// Reports files that were written in a mount but that the running process could not store.
fn check_unstored_files(files: Option<Vec<String>>) -> Option<Finding> {
    let message = format!(
        "{}: free up some space, and they will be stored automatically",
        files?.join("; ")
    );
    Some(Finding::problem("not stored", message))
}

fn check_fuse() -> Finding {
    match larder_fuse::is_available() {
        Ok(()) => Finding::fine("mount", "FUSE is available".into()),
        Err(error) => Finding::problem("mount", error.to_string()),
    }
}

/// Checks that a mount is being served, and whether it hides files under its mount point.
fn check_mount(settings: &StoreSettings, mount: &mount_table::MountEntry) -> Finding {
    let check = "mounted";
    let dir = mount.dir.display();
    if larder_fuse::is_abandoned(&mount.dir).unwrap_or(false) {
        return Finding::problem(check, mount.dead_message());
    }
    if let Some(message) = mount.write_permission_hint() {
        return unwritable_mount(mount, message);
    }

    let hidden = larder_fuse::count_hidden_entries(&mount.dir)
        .or_else(|| reported_hidden_entries(settings, mount));
    match hidden {
        Some(0) => Finding::fine(check, format!("{dir}; it hides no files")),
        Some(hidden) => {
            let entries = match hidden {
                1 => "1 entry".to_owned(),
                larder_fuse::MAX_HIDDEN_ENTRIES => format!("{hidden} entries or more"),
                _ => format!("{hidden} entries"),
            };
            let message = format!(
                "{dir} hides {entries} in the underlying folder: run `larder umount {dir}`, then \
                 move them"
            );
            Finding::problem(check, message)
        }
        None => {
            let message =
                format!("{dir}; run `sudo larder doctor` to check whether it hides files");
            Finding::fine(check, message)
        }
    }
}

/// Reports a mount in which this user cannot write. For someone else's mount, that may well be
/// intended, so `message` is only advice.
fn unwritable_mount(mount: &mount_table::MountEntry, message: String) -> Finding {
    Finding {
        check: "mounted",
        ok: !mount.is_own(),
        message,
    }
}

/// Asks a mount's process how many entries the mount hides. Returns `None` if the mount is
/// untrusted or the process does not list it.
fn reported_hidden_entries(
    settings: &StoreSettings,
    mount: &mount_table::MountEntry,
) -> Option<usize> {
    let status = mount_status(settings, mount)?;
    if !status.mounts.contains(&mount.dir) {
        return None;
    }
    let hidden_by_dir = status.hidden.unwrap_or_default();
    Some(hidden_by_dir.get(mount.dir.to_str()?).copied().unwrap_or(0))
}

/// Lists the problems of a remote mount, and reports if it cannot reach its server right now.
fn check_remote_mount(settings: &StoreSettings, mount: &mount_table::MountEntry) -> Vec<Finding> {
    let status = mount_status(settings, mount).unwrap_or_default();
    let dir = mount.dir.display();

    let mut findings = Vec::new();
    for problem in &status.device_problems {
        let message = format!("{dir}: {}. {}", problem.summary, problem.next_step);
        findings.push(Finding::problem(problem.code.label(), message));
    }
    if let Some(error) = status.limits.server_error {
        let message = format!(
            "{dir}: {error}: check that the server is running and that this machine is online"
        );
        findings.push(Finding::problem("connection", message));
    }
    findings
}

/// Returns the status of a mount's drive, if the mount is trusted and its process responds.
fn mount_status(
    settings: &StoreSettings,
    mount: &mount_table::MountEntry,
) -> Option<StatusResponse> {
    if !mount.is_trusted() {
        return None;
    }
    client::status(&StoreSettings {
        data: mount.data(),
        project: None,
        ..settings.clone()
    })
    .ok()?
}

fn check_open_file_limit() -> Finding {
    let limit = open_file_limit();
    let ok = limit >= MIN_OPEN_FILES;
    let hint = if ok {
        ""
    } else {
        ": raise it with `ulimit -n 65536` or LimitNOFILE="
    };
    Finding {
        check: "open files",
        ok,
        message: format!("at most {limit}{hint}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_of_other_users_are_checked_only_by_root_and_need_not_be_writable() {
        let mount_by = |user: u32| mount_table::MountEntry {
            source: "/data".into(),
            dir: "/mount".into(),
            options: vec![format!("user_id={user}")],
        };
        let own_uid = rustix::process::getuid().as_raw();
        assert!(should_check(&mount_by(own_uid), false) && should_check(&mount_by(0), false));
        assert!(!should_check(&mount_by(own_uid + 1), false));
        assert!(should_check(&mount_by(own_uid + 1), true));

        assert!(unwritable_mount(&mount_by(own_uid + 1), String::new()).ok);
        assert!(!unwritable_mount(&mount_by(own_uid), String::new()).ok);
    }
}
