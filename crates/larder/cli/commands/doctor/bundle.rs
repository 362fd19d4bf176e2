//! `larder doctor --bundle`: one archive with what others need to find a problem.
//!
//! It may be published, so nothing private may get into it. Each value is listed by name, and all free text
//! passes [`public::text`].

use super::{Finding, public};
use crate::cli::context::CliContext;
use crate::cli::target;
use crate::config::options::ServerOptions;
use crate::config::shown;
use crate::control::client;
use crate::control::protocol::ControlRequest;
use crate::time::rfc3339;
use larder_core::{Error, Result, Timestamp};
use larder_drive::Clock;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

/// The maximum length of the end of a log file that is included.
const LOG_MAX_BYTES: u64 = 1 << 20;
/// Lists the last lines of the services, without times of the journal: the lines have their own.
const JOURNAL: [&str; 6] =
    ["--quiet", "--no-pager", "--output=cat", "--lines=5000", "--unit=larder", "--user-unit=larder*"];
/// The fields of a status that are included.
const STATUS: &str = "running mounts used_bytes available_bytes nodes not_stored wrong_chunks error \
     not_sent changes trouble sent_bytes conflicts recovered limits link server_trouble paused \
     all down up fetches fetches_more state priority pinned done_bytes total_bytes done_chunks total_chunks \
     percent speed_bytes_per_s left_s ttl_s limit_bytes_per_s why published complete read_bytes left_out \
     refuses_changes with_deleted";

/// A file of the archive: its name and its content.
type Entry = (String, String);

/// Writes the archive to `file`, or to a new file in the current folder, and prints what is in it.
///
/// # Errors
/// `Exists` if the file exists; errors from writing it.
pub fn write(context: &CliContext, findings: &[Finding], file: Option<PathBuf>) -> Result<ExitCode> {
    let now = Clock::system().now();
    let unique = || format!("larder-doctor-{}.tar", rfc3339(now).replace([':', '-'], "")).into();
    let path = target::absolute(&file.unwrap_or_else(unique))?;
    let found = findings.iter().map(|f| Finding { what: public::text(&f.what), ..*f });
    let mut entries = vec![
        ("system.json".to_owned(), pretty(&system())),
        ("findings.json".to_owned(), pretty(&json!(found.collect::<Vec<_>>()))),
    ];
    for (number, data) in (1..).zip(drives(context)?) {
        entries.extend(drive(context, data, &format!("drive-{number}/"))?);
    }
    entries.extend(journal().map(|log| ("journal.log".to_owned(), log)));
    // A new file: no other program has it open, and its mode is right from the start.
    let open = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let archive = open.map_err(|e| Error::io(path.display().to_string(), e))?;
    store(archive, &entries, now).map_err(|e| Error::io(path.display().to_string(), e))?;
    let names: Vec<&str> = entries.iter().map(|(name, _)| name.as_str()).collect();
    let shown = path.display().to_string();
    let text = format!(
        "Wrote {shown}\nIt contains {}\nNames of files, users and machines, passwords and keys are left out. \
         Look into it before you publish it.",
        names.join(", ")
    );
    context.print(&text, &json!({ "bundle": shown, "files": names }));
    Ok(ExitCode::SUCCESS)
}

/// Returns facts about the machine that do not identify it.
fn system() -> Value {
    let name = rustix::system::uname();
    let release = std::fs::read_to_string("/etc/os-release");
    let release = release.unwrap_or_default();
    let of_release = |key: &str| {
        let value = release.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        value.map(|value| value.trim_matches('"').to_owned())
    };
    json!({
        "larder": env!("CARGO_PKG_VERSION"),
        "kernel": name.release().to_string_lossy(),
        "architecture": name.machine().to_string_lossy(),
        "distribution": of_release("ID"),
        "distribution_version": of_release("VERSION_ID"),
        "processors": std::thread::available_parallelism().map_or(0, usize::from),
        "memory_bytes": rustix::system::sysinfo().totalram,
        "is_root": rustix::process::geteuid().is_root(),
    })
}

/// Returns the data directory of `--data`, or else the default one and those of all mounted projects.
fn drives(context: &CliContext) -> Result<Vec<PathBuf>> {
    let mut all = vec![context.store()?.data];
    if context.common.data.is_none() {
        let mounted = target::remotes().unwrap_or_default().into_iter().map(|(data, _)| data);
        all.extend(mounted.filter(|data| *data != all[0]).collect::<Vec<_>>());
    }
    Ok(all)
}

/// Returns what is known of the drive in `data`, in files below `folder`. If no process has it open, the
/// settings are those that a new one would use.
fn drive(context: &CliContext, data: PathBuf, folder: &str) -> Result<Vec<Entry>> {
    let store = context.store_in(Some(data))?;
    let ask = |request| match client::ask_running(&store, &request) {
        Ok(answer) => answer,
        Err(error) => Some(json!({ "error": public::text(&error.to_string()) })),
    };
    let settings = ask(ControlRequest::Settings).unwrap_or_else(|| {
        let server = context.config.server(&ServerOptions::default()).ok();
        shown::shown(&store, server.as_ref())
    });
    let status = ask(ControlRequest::Status { path: None }).unwrap_or_else(|| json!({ "running": false }));
    let status = public::fields(&status, &STATUS.split_whitespace().collect::<Vec<_>>());
    let mut entries = vec![
        (format!("{folder}settings.json"), pretty(&settings)),
        (format!("{folder}status.json"), pretty(&status)),
    ];
    let metrics = ask(ControlRequest::Metrics);
    if let Some(text) = metrics.as_ref().and_then(Value::as_str) {
        // Names and labels of metrics are fixed words, and their values are numbers.
        entries.push((format!("{folder}metrics.txt"), text.to_owned()));
    }
    if let Some(log) = end_of(&store.data.join("larder.log")) {
        entries.push((format!("{folder}larder.log"), public::text(&log)));
    }
    Ok(entries)
}

/// Returns the last lines of a log file, if it can be read.
fn end_of(log: &Path) -> Option<String> {
    let mut file = File::open(log).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_MAX_BYTES))).ok()?;
    let mut end = Vec::new();
    file.take(LOG_MAX_BYTES).read_to_end(&mut end).ok()?;
    Some(String::from_utf8_lossy(&end).into_owned())
}

/// Returns the last lines of the services in the journal, if this user can read it.
fn journal() -> Option<String> {
    let listed = Command::new("journalctl").args(JOURNAL).stdin(Stdio::null()).stderr(Stdio::null()).output();
    let lines = String::from_utf8_lossy(&listed.ok()?.stdout).into_owned();
    (!lines.trim().is_empty()).then(|| public::text(&lines))
}

fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

/// Writes the archive.
fn store(file: File, entries: &[Entry], now: Timestamp) -> std::io::Result<()> {
    let mut archive = tar::Builder::new(file);
    for (name, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(now.secs()).unwrap_or(0));
        archive.append_data(&mut header, format!("larder-doctor/{name}"), content.as_bytes())?;
    }
    archive.into_inner()?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::status::{StatusAnswer, UnsentChanges};
    use larder_sync::PublishStatus;

    #[test]
    fn the_state_of_a_device_is_included() {
        let not_sent = Some(UnsentChanges { changes: 7, ..Default::default() });
        let published = Some(PublishStatus { left_out: 2, ..Default::default() });
        let status = StatusAnswer { not_sent, published, ..Default::default() };
        let shown = public::fields(&json!(status), &STATUS.split_whitespace().collect::<Vec<_>>());
        assert_eq!((&shown["not_sent"]["changes"], &shown["published"]["left_out"]), (&json!(7), &json!(2)));
    }
}
