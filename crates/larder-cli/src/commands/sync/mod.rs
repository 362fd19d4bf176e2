//! `larder sync`: two-way sync between a local folder and a project folder. The device's process
//! does the work, and this command prints its results.

use super::folders;
use crate::context::CliContext;
use crate::failure::{self, exit_code};
use crate::output::{Table, count, size};
use crate::progress::Bar;
use crate::{device_process, escape, interruption, target};
use clap::Args;
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::config::options::ConflictMode;
use larder_daemon::control::client;
use larder_daemon::control::folders::SyncEvent;
use larder_daemon::control::protocol::ControlRequest;
use larder_device::folders::{
    FolderMode, RunKind, RunOptions, StoredPath, SyncOptions, describe_moved_out,
};
use larder_rest_proto::Resolution;
use larder_sync::folder::{OwnFiles, SyncSummary};
use serde_json::Value;
use std::net::Shutdown;
use std::path::PathBuf;
use std::process::{Child, ExitCode};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Sync a local folder with a project folder in both directions
///
/// Each side receives the changes that the other side made since the last run. To exclude files,
/// list them in a `.larderignore` file in any folder, which has the same format as .gitignore.
#[derive(Args, Debug)]
pub struct SyncArgs {
    /// Local folder to sync
    #[arg(value_name = "LOCALDIR")]
    dir: PathBuf,
    /// Project and folder to sync with, such as home/docs or its path in a mount. The first run
    /// creates the folder
    #[arg(value_name = "PROJECT/PATH")]
    remote: String,
    /// Server to use, which this machine must be logged in to [default: the only such server]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// Keep the folder in sync in the background, now and whenever you log in
    #[arg(long, conflicts_with_all = ["watch", "dry_run", "start_over", "send_held", "exclude_from"])]
    keep: bool,
    /// Sync changes as they happen, until this command is stopped
    #[arg(long, conflicts_with = "dry_run")]
    watch: bool,
    /// How to resolve files that changed on both sides: keep-both (save the local version as a
    /// conflict copy), keep-newest, keep-local or keep-server. The losing version stays in the
    /// server's history or in .larder-trash [default: keep-both]
    #[arg(long, value_enum, value_name = "POLICY", hide_possible_values = true)]
    #[arg(help_heading = "Conflicts and deletions")]
    resolve: Option<ConflictMode>,
    /// Do not propagate deletions to the other side
    #[arg(long, help_heading = "Conflicts and deletions")]
    keep_deleted: bool,
    /// Show what would be done without changing anything
    #[arg(long, conflicts_with = "start_over")]
    dry_run: bool,
    /// Skip deletions if they would remove more than this percentage of the files on one side
    /// [default: 50 if that is more than 20 files, and at most 1000 files]
    #[arg(long, value_name = "PCT", value_parser = clap::value_parser!(u8).range(0..=100))]
    #[arg(help_heading = "Conflicts and deletions")]
    max_delete: Option<u8>,
    /// Read additional exclude patterns from this file
    #[arg(long, value_name = "FILE")]
    exclude_from: Option<PathBuf>,
    /// Skip what this device's selective sync rules exclude, as scheduled syncs do
    #[arg(long)]
    selective: bool,
    /// Also sync extended attributes
    #[arg(long)]
    xattrs: bool,
    /// Discard the saved sync state: copy missing files in both directions, and delete nothing
    #[arg(long, help_heading = "Conflicts and deletions")]
    start_over: bool,
    /// Upload the local changes even though this machine has logged in as a new device since the
    /// last run
    #[arg(long, help_heading = "Conflicts and deletions")]
    send_held: bool,
}

/// Maximum number of deferred files listed by name. An installer may write thousands.
const MAX_DEFERRED_LISTED: usize = 20;

impl SyncArgs {
    /// Syncs the folders and prints a summary, or adds them to the device with `--keep`.
    ///
    /// # Errors
    /// `Invalid` for bad arguments; `Denied` if this machine is not logged in; errors from the run.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let login = target::server(self.server.as_deref())?;
        let mode = FolderMode::Sync(SyncOptions {
            resolve: self.resolve.map(resolution),
            keep_deleted: self.keep_deleted,
            max_delete: self.max_delete,
            is_selective: self.selective,
            with_xattrs: self.xattrs,
            ..folders::sync_options(context)?
        });
        let remote = folders::destination(context, &login, &self.remote)?;
        let mut folder = folders::resolve(context, &login, &self.dir, &remote, mode)?;
        if self.keep {
            folders::add(context, &login, &folder)?;
            folders::print_added(context, &folder);
            return Ok(ExitCode::SUCCESS);
        }

        let mut options = RunOptions {
            kind: match (self.dry_run, self.watch) {
                (true, _) => RunKind::Preview,
                (false, true) => RunKind::Watch,
                (false, false) => RunKind::Once,
            },
            excluded: String::new(),
            start_over: self.start_over,
            send_held: self.send_held,
        };
        if let Some(file) = self.exclude_from {
            options.excluded = std::fs::read_to_string(&file).map_err(|e| {
                Error::invalid(format!("--exclude-from: {}", file.display())).with_source(e)
            })?;
            // If the exclude list were synced, other members could edit it.
            let list = OwnFiles::new([file]);
            folder
                .own_files
                .extend(list.paths().iter().cloned().map(StoredPath));
        }

        let store = device_process::store(context, &login)?;
        let request = ControlRequest::Sync {
            folder: Box::new(folder),
            options,
        };
        device_process::reach(context, &store, |child| {
            attach(context, &store, &request, child)
        })
    }
}

/// Has the device's process execute `request`, and prints what it reports. Returns `None` if the
/// process is exiting. `child` is that process if this command has started it.
fn attach(
    context: &CliContext,
    store: &StoreSettings,
    request: &ControlRequest,
    mut child: Option<Child>,
) -> Result<Option<ExitCode>> {
    let Some(stream) = client::connect(store)?.map(Arc::new) else {
        return Ok(None);
    };

    let bar = Bar::default();
    // Set once the run has started.
    let mut was_interrupted = None;
    let mut exiting_pid = None;
    let mut code = ExitCode::SUCCESS;
    let mut handle = |event: &Value| -> Result<()> {
        bar.clear();
        match client::decode(event)? {
            SyncEvent::Started => {
                drop(child.take());
                let stream = stream.clone();
                let cancel = move || {
                    let _ = stream.shutdown(Shutdown::Write);
                };
                was_interrupted = Some(interruption::cancel_on_signal(Box::new(cancel))?);
            }
            SyncEvent::Warning(text) => eprintln!("Warning: {}", escape::line(&text)),
            SyncEvent::Plan(steps) => context.show(&steps, |steps: Value| format_plan(&steps))?,
            SyncEvent::Summary(summary) => {
                print_summary(context, &summary);
                if summary.needs_user() {
                    code = ExitCode::FAILURE;
                } else if !summary.waiting.is_empty() {
                    code = ExitCode::from(exit_code(ErrorKind::Unavailable));
                }
            }
            SyncEvent::Retrying(reply) => {
                if let Some(error) = reply.into_error() {
                    let _ = failure::report(&error, context.options.json);
                }
            }
            SyncEvent::Exiting(pid) => exiting_pid = Some(pid),
        }
        Ok(())
    };
    let mut handled = Ok(());
    let result = client::stream_request(&stream, request, &|step| bar.show(&step), &mut |event| {
        handled = handle(event);
        handled.is_ok()
    });
    bar.clear();
    handled?;

    // A script may unmount the disk or end its container next.
    if exiting_pid.is_some() {
        client::wait_for_exit(store, exiting_pid)?;
    }
    match (result, was_interrupted) {
        (Ok(_), _) => Ok(Some(code)),
        (Err(error), None) if device_process::is_exiting(&error) => Ok(None),
        (Err(error), Some(flag))
            if flag.load(Ordering::Relaxed) || client::is_disconnect(&error) =>
        {
            Err(Error::unavailable(
                "interrupted: run the command again to resume",
            ))
        }
        (Err(error), _) => Err(error),
    }
}

/// Converts the value of `--resolve`.
pub fn resolution(conflicts: ConflictMode) -> Resolution {
    match conflicts {
        ConflictMode::Both => Resolution::KeepBoth,
        ConflictMode::Newest => Resolution::KeepNewest,
        ConflictMode::Local => Resolution::KeepLocal,
        ConflictMode::Server => Resolution::KeepServer,
    }
}

/// Prints the summary of a run.
fn print_summary(context: &CliContext, summary: &SyncSummary) {
    let value = serde_json::to_value(summary).expect("plain values always serialize");
    context.print(format_summary(summary).trim_end(), &value);
}

fn format_summary(summary: &SyncSummary) -> String {
    let SyncSummary {
        sent,
        received,
        renamed,
        deleted,
        kept,
        waiting,
        ..
    } = summary;

    let mut lines = Vec::new();
    if !summary.is_empty() {
        let up = size(summary.sent_bytes);
        let down = size(summary.received_bytes);
        lines.push(format!(
            "Sent {sent} ({up}), received {received} ({down}), renamed {renamed}, deleted {deleted}"
        ));
    } else if waiting.is_empty()
        && summary.paused.is_empty()
        && summary.warnings.is_empty()
        && summary.moved_out.is_empty()
        && summary.transferring.is_empty()
    {
        lines.push("Nothing to do".to_owned());
    }
    if let Some(path) = summary.transferring.first() {
        lines.push(match summary.transferring.len() as u64 - 1 {
            0 => format!("Still transferring {path}"),
            others => format!(
                "Still transferring {path} and {}",
                count(others, "other file")
            ),
        });
    }

    for path in summary.paused.iter().take(MAX_DEFERRED_LISTED) {
        lines.push(format!("Paused: {path}"));
    }
    for path in &summary.conflicts {
        lines.push(format!("Conflict, changed on both sides: {path}"));
    }
    for path in &summary.revived {
        lines.push(format!(
            "Conflict, kept although one side removed it (see `larder conflicts`): {path}"
        ));
    }
    for (path, name) in &summary.aliases {
        lines.push(format!(
            "Renamed locally, because this file system cannot tell the names apart: \
             {path} is {name}"
        ));
    }
    for (path, reason) in &summary.failed {
        lines.push(format!("Not synced: {path}: {reason}"));
    }

    for (path, reason) in waiting.iter().take(MAX_DEFERRED_LISTED) {
        lines.push(format!("Deferred to a later run: {path}: {reason}"));
    }
    if waiting.len() > MAX_DEFERRED_LISTED {
        let others = count((waiting.len() - MAX_DEFERRED_LISTED) as u64, "other file");
        lines.push(format!(
            "Deferred to a later run: {others} (use --json to list them)"
        ));
    }

    for warning in &summary.warnings {
        lines.push(format!("Warning: {warning}"));
    }
    for (path, place) in &summary.moved_out {
        let (reason, hint) = describe_moved_out(path, place);
        lines.push(format!("Kept: {reason}; {hint}"));
    }
    for path in &summary.mounted {
        lines.push(format!(
            "Skipped: {path} is a mount point; if that is intended, add it to .larderignore"
        ));
    }
    if summary.excluded > 0 {
        lines.push(format!(
            "Excluded by patterns: {} on this machine",
            count(summary.excluded, "item")
        ));
    }
    if *kept > 0 {
        lines.push(format!(
            "{} kept on the other side",
            count(*kept, "deleted file")
        ));
    }

    // File names may contain newlines.
    let lines: Vec<_> = lines.iter().map(|line| escape::line(line)).collect();
    lines.join("\n")
}

fn format_plan(steps: &Value) -> String {
    let steps = steps.as_array().map(Vec::as_slice).unwrap_or_default();
    if steps.is_empty() {
        return "Nothing to do\n".to_owned();
    }
    let mut table = Table::new(["Step", "Path", "New path"]);
    for step in steps {
        table.add(
            ["step", "path", "to"].map(|field| step[field].as_str().unwrap_or_default().to_owned()),
        );
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_device::folders::plan_steps;
    use larder_policy::conflict::Side;
    use larder_policy::folder_sync::{SyncAction, SyncPlan};

    #[test]
    fn summary_lists_files_that_need_attention() {
        let mut summary = SyncSummary::default();
        assert_eq!(format_summary(&summary), "Nothing to do");
        summary.sent = 2;
        summary.kept = 1;
        summary.failed.insert("a".into(), "no space".into());
        let text = format_summary(&summary);
        assert!(text.starts_with("Sent 2 (0 B), received 0"), "{text}");
        assert!(
            text.contains("\nNot synced: a: no space\n1 deleted file kept"),
            "{text}"
        );
        summary.conflicts.insert("b\nSent 9".into());
        assert!(format_summary(&summary).contains(": b\\x0aSent 9\n"));
        let waiting = |count: usize| {
            (0..count)
                .map(|file| (file.to_string(), "locked".to_owned()))
                .collect()
        };
        let summary = SyncSummary {
            waiting: waiting(1),
            ..SyncSummary::default()
        };
        assert_eq!(
            format_summary(&summary),
            "Deferred to a later run: 0: locked"
        );
        let summary = SyncSummary {
            waiting: waiting(30),
            ..SyncSummary::default()
        };
        assert!(
            format_summary(&summary)
                .ends_with("\nDeferred to a later run: 10 other files (use --json to list them)")
        );
    }

    #[test]
    fn dry_run_lists_each_step() {
        let path = b"a".to_vec();
        let to = b"b".to_vec();
        let rename = SyncAction::Rename {
            on: Side::Local,
            base_path: path.clone(),
            from: path.clone(),
            to,
        };
        let actions = vec![
            rename,
            SyncAction::Adopt(path.clone()),
            SyncAction::Copy(Side::Remote, path),
        ];
        let plan = SyncPlan {
            actions,
            ..SyncPlan::default()
        };
        assert_eq!(
            format_plan(&plan_steps(&plan)),
            "Step         Path  New path\nrename here  a     b\nsend         a\n"
        );
        assert_eq!(
            format_plan(&plan_steps(&SyncPlan::default())),
            "Nothing to do\n"
        );
    }
}
