//! `larder sync`: two-way sync between a local folder and a project folder, implemented by
//! `larder_sync::folder`.
//!
//! - `pairs` tracks which folders have been synced, and handles their conflicts.
//! - `watch` keeps syncing as changes happen.

pub mod pairs;
mod watch;

use crate::context::CliContext;
use crate::escape;
use crate::failure::exit_code;
use crate::interruption;
use crate::output::{Table, count, size};
use crate::progress;
use crate::sync_state::{own_files, shared_ids};
use crate::target;
use clap::Args;
use larder_bandwidth::limit_table::{LimitTable, LimitTexts, RateLimits};
use larder_bandwidth::limiter::{Limiter, LimiterStop};
use larder_client::PeerSocket;
use larder_client::{HttpOrigin, RateLimiter, Unlimited};
use larder_core::{DrivePath, Error, ErrorKind, ProjectNumber, Result};
use larder_daemon::config::options::ConflictMode;
use larder_device::meter::BandwidthMeter;
use larder_device_proto::Origin;
use larder_drive::{Clock, Worker};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{MaxDelete, Options, SyncAction, SyncPlan};
use larder_services::HOME;
use larder_sync::ChangedFolders;
use larder_sync::folder::{FolderDeps, FolderSettings, FolderSync, Preview, SyncSummary};
use larder_system::random;
use pairs::{SyncPair, trash_folder_name};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Sync a local folder with a project folder in both directions
///
/// Each side receives the changes that the other side made since the last run. To exclude files,
/// list them in a `.larderignore` file in the folder, which has the same format as .gitignore.
#[derive(Args, Debug)]
pub struct SyncArgs {
    /// Local folder to sync
    #[arg(value_name = "LOCALDIR")]
    dir: PathBuf,
    /// Project and folder to sync with, such as home/docs. The first run creates the folder
    #[arg(value_name = "PROJECT/PATH")]
    remote: String,
    /// Server to use, which this machine must be logged in to [default: the only such server]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// Keep running, and sync changes as they happen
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
    /// Download rate limit, such as 2MiB/s
    #[arg(long, value_name = "RATE", help_heading = "Bandwidth")]
    limit_down: Option<String>,
    /// Upload rate limit, such as 500KiB/s, auto or off [default with --watch: auto]
    #[arg(long, value_name = "RATE", help_heading = "Bandwidth")]
    limit_up: Option<String>,
}

/// Maximum number of deferred files listed by name. An installer may write thousands.
const MAX_DEFERRED_LISTED: usize = 20;

/// The connection's rate limiter, and the thread that drives it.
type RateLimiting = (Arc<dyn RateLimiter>, Option<Worker<LimiterStop>>);

impl SyncArgs {
    /// Syncs the folders and prints a summary. With `--watch`, keeps running until stopped.
    ///
    /// # Errors
    /// `Invalid` for bad arguments; `Denied` if this machine is not logged in; errors from
    /// [`FolderSync::run`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let local = std::fs::canonicalize(&self.dir)
            .map_err(|e| Error::io(self.dir.display().to_string(), e))?;
        target::check_outside_mounts(&local)?;

        let remote = self.remote.as_str();
        let (project, folder) = remote.split_once('/').unwrap_or((remote, ""));
        if project.is_empty() || remote.contains("://") {
            let problem = format!(
                "invalid folder {remote:?}: expected a project and a path, such as home/docs"
            );
            return Err(Error::invalid(problem).with_hint("for another server, add --server URL"));
        }
        let folder = DrivePath::parse(folder)?;

        let server = target::server(self.server.as_deref())?;
        // The limiter thread must live until the sync finishes.
        let (rate_limiter, _limiter_worker) = self.rate_limiter()?;
        let device_id = server.device_id.clone();
        let is_same_device = move |id: &str| {
            if id != device_id {
                tracing::warn!("this machine has logged in as a new device; restart `larder sync`");
            }
            id == device_id
        };
        let client = server
            .guarded_sibling(&server.connection()?, is_same_device)
            .with_rate_limiter(rate_limiter);
        let origin = Arc::new(HttpOrigin::new(client, project));
        // The peer socket must also live until the sync finishes.
        let _peers = if context.has_peers() {
            Some(PeerSocket::start(&origin, None, random::jitter)?)
        } else {
            None
        };

        let id = if project == HOME {
            HOME.to_owned()
        } else {
            origin.project_id()?
        };
        let pair = SyncPair::new(context, server.id(), &format!("{id}{folder}"), &local)?;
        let deps = FolderDeps {
            transfers: larder_sync::LocalTransfers::default(),
            origin: origin.clone(),
            ids: shared_ids(context, server.id(), &id)?,
            project: id,
            remote: folder,
            local,
            // If the exclude list were synced, other members could edit it.
            own_files: own_files(context).with(self.exclude_from.clone()),
            data_dir: pair.data.clone(),
            clock: Clock::system(),
            trash_folder_name,
            random: random::fill,
        };

        let sync = FolderSync::open(deps, self.settings(server.device)?)?;

        if self.dry_run {
            let Preview { plan, warnings } = sync.preview()?;
            for warning in warnings {
                eprintln!("Warning: {}", escape::line(&warning));
            }
            context.show(&steps(&plan), |_: Value| format_plan(&plan))?;
            return Ok(ExitCode::SUCCESS);
        }
        if pair.has_other_device(&server.device_id) && !self.send_held {
            if self.start_over {
                // Such a run has no preview, and uploads every file that differs.
                return Err(held_error("local changes").with_hint(
                    "check the local files, and add --send-held to upload all that differ from \
                     the server's",
                ));
            }
            check_nothing_to_send(&sync.preview()?.plan)?;
        }
        pair.save(&server.device_id)?;
        if self.watch {
            watch::run(context, &sync, &origin, &pair.local)?;
            return Ok(ExitCode::SUCCESS);
        }

        let to_cancel = origin.clone();
        let was_interrupted =
            interruption::cancel_on_signal(Box::new(move || to_cancel.shut_down()))?;
        let outcome = progress::show_during(|report| sync.run(ChangedFolders::All, report));
        let summary = match outcome {
            Ok(summary) => summary,
            Err(error) => {
                let partial_summary = sync.take_interrupted();
                if !partial_summary.is_empty() {
                    print_summary(context, &partial_summary);
                }
                if was_interrupted.load(Ordering::Relaxed) {
                    return Err(Error::unavailable(
                        "interrupted: run the command again to resume",
                    ));
                }
                return Err(error);
            }
        };

        print_summary(context, &summary);
        if summary.needs_user() {
            return Ok(ExitCode::FAILURE);
        }
        let has_deferred = !summary.waiting.is_empty();
        Ok(if has_deferred {
            ExitCode::from(exit_code(ErrorKind::Unavailable))
        } else {
            ExitCode::SUCCESS
        })
    }

    fn settings(&self, device: String) -> Result<FolderSettings> {
        let excluded = match &self.exclude_from {
            Some(file) => std::fs::read_to_string(file).map_err(|e| {
                Error::invalid(format!("--exclude-from: {}", file.display())).with_source(e)
            })?,
            None => String::new(),
        };

        let policy = self.resolve.unwrap_or_default().into();
        Ok(FolderSettings {
            options: Options {
                policy,
                sync_deletions: !self.keep_deleted,
                device,
                ..Options::default()
            },
            max_delete: MaxDelete {
                percent: self.max_delete,
            },
            is_selective: self.selective,
            excluded,
            with_xattrs: self.xattrs,
            start_over: self.start_over,
            quiet_period: if self.watch {
                watch::QUIET_PERIOD
            } else {
                Duration::ZERO
            },
        })
    }

    /// Returns the connection's rate limiter, and the thread that drives it.
    ///
    /// # Errors
    /// `Invalid` for a malformed or zero limit; errors from starting a thread.
    fn rate_limiter(&self) -> Result<RateLimiting> {
        if self.limit_down.is_none() && self.limit_up.is_none() && !self.watch {
            return Ok((Arc::new(Unlimited), None));
        }
        let texts = LimitTexts {
            down: self.limit_down.clone(),
            up: self.limit_up.clone(),
            ..LimitTexts::default()
        };
        let global = RateLimits::parse(&texts)?;
        if global.has_pauses() {
            // A limit of 0 pauses transfers. `larder sync` cannot wait for such a pause to end, so
            // the limit would have no effect.
            let problem =
                "`larder sync` does not support a limit of 0; only mounts and published folders do";
            return Err(Error::invalid(problem)
                .with_hint("to sync at set times, use `larder admin schedule`"));
        }
        let limiter = Limiter::new(LimitTable {
            global,
            ..LimitTable::default()
        });
        let worker = limiter.spawn()?;
        let meter = BandwidthMeter {
            limiter,
            project: ProjectNumber::HOME,
        };
        Ok((Arc::new(meter), Some(worker)))
    }
}

/// Fails if `plan` changes anything on the server. The previous device may have been revoked
/// because of an attack, which the run would resume.
fn check_nothing_to_send(plan: &SyncPlan) -> Result<()> {
    let changes_server = |action: &&SyncAction| {
        matches!(
            action,
            SyncAction::MakeFolder(Side::Remote, _)
                | SyncAction::Copy(Side::Remote, _)
                | SyncAction::Delete(Side::Remote, _)
                | SyncAction::SetAside { .. }
                | SyncAction::Rename {
                    on: Side::Remote,
                    ..
                }
        )
    };
    let held = plan.actions.iter().filter(changes_server).count() as u64;
    if held == 0 {
        return Ok(());
    }

    Err(held_error(&count(held, "local change")))
}

fn held_error(changes: &str) -> Error {
    let message = format!("{changes} held, because this machine has logged in as a new device");
    Error::conflict(message).with_hint(
        "list the changes with --dry-run, and add --send-held to upload them; to discard a change \
         for good, delete the local file and add --start-over as well, which brings back all files \
         that were deleted on only one side",
    )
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
    } else if waiting.is_empty() && summary.warnings.is_empty() && summary.transferring.is_empty() {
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

    for path in &summary.conflicts {
        lines.push(format!("Conflict, kept both versions: {path}"));
    }
    for path in &summary.revived {
        lines.push(format!(
            "Conflict, changed here but gone from the server (see `larder conflicts`): {path}"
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

/// Returns the output of `--dry-run --json`.
fn steps(plan: &SyncPlan) -> Value {
    let text = |path: &[u8]| String::from_utf8_lossy(path).into_owned();
    let mut steps = Vec::new();
    for action in &plan.actions {
        let (label, path, to) = match action {
            SyncAction::Adopt(_) | SyncAction::Forget(_) => continue,
            SyncAction::MakeFolder(Side::Remote, path) | SyncAction::Copy(Side::Remote, path) => {
                ("send", path, None)
            }
            SyncAction::MakeFolder(Side::Local, path) | SyncAction::Copy(Side::Local, path) => {
                ("receive", path, None)
            }
            SyncAction::Delete(Side::Remote, path) => ("delete at the server", path, None),
            SyncAction::Delete(Side::Local, path) => ("delete here", path, None),
            SyncAction::SetAside { path, to } => ("keep both", path, Some(to)),
            SyncAction::Rename {
                on: Side::Remote,
                from,
                to,
                ..
            } => ("rename at the server", from, Some(to)),
            SyncAction::Rename {
                on: Side::Local,
                from,
                to,
                ..
            } => ("rename here", from, Some(to)),
        };
        steps.push(json!({ "step": label, "path": text(path), "to": to.map(|to| text(to)) }));
    }
    Value::Array(steps)
}

fn format_plan(plan: &SyncPlan) -> String {
    let steps = steps(plan);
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
    use clap::Parser;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        sync: SyncArgs,
    }

    #[test]
    fn rejects_a_limit_of_zero() {
        for (limit, is_rejected) in [
            ("0 mon-fri 08:00-18:00", true),
            ("1M mon-fri 08:00-18:00", false),
        ] {
            let line = ["sync", "docs", "home/docs", "--limit-up", limit];
            let result = TestCli::try_parse_from(line)
                .expect("the arguments are valid")
                .sync
                .rate_limiter();
            assert_eq!(result.is_err(), is_rejected, "{limit}");
        }
    }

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
            format_plan(&plan),
            "Step         Path  New path\nrename here  a     b\nsend         a\n"
        );
        assert_eq!(format_plan(&SyncPlan::default()), "Nothing to do\n");
    }
}
