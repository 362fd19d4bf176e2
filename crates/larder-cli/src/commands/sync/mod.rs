//! `larder sync`: makes an ordinary folder and a folder of a project equal. `larder_sync::folder` does the
//! work.
//!
//! - `pairs` knows which folders were synchronised, and deals with their conflicts.
//! - `watch` goes on with every change.

pub mod pairs;
mod watch;

use crate::cli::context::CliContext;
use crate::cli::escape;
use crate::cli::failure::exit_code;
use crate::cli::interruption;
use crate::cli::output::{Table, count, size};
use crate::cli::progress;
use crate::cli::target;
use crate::config::options::Conflicts;
use crate::config::paths;
use crate::random;
use clap::Args;
use larder_core::{DrivePath, Error, ErrorKind, Result};
use larder_drive::{Clock, Worker};
use larder_http::bandwidth::limit_table::{LimitTable, LimitTexts, RateLimits};
use larder_http::bandwidth::limiter::{Limiter, LimiterStop};
use larder_http::bandwidth::meter::BandwidthMeter;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{MaxDelete, Options, SyncAction, SyncPlan};
use larder_protocol::Origin;
use larder_remote::PeerSocket;
use larder_remote::{RateLimiter, Unlimited};
use larder_sync::ChangedFolders;
use larder_sync::folder::{FolderParts, FolderSettings, FolderSync, Summary};
use larder_team::HOME;
use pairs::{SyncPair, dated};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Synchronise an ordinary folder with a folder of a project
///
/// Both get the changes of the other one since the last run. `.larderignore` in the folder lists what is left
/// out, in the format of .gitignore.
#[derive(Args, Debug)]
pub struct SyncArgs {
    /// Folder on this machine
    #[arg(value_name = "LOCALDIR")]
    dir: PathBuf,
    /// Name or id of the project, and a folder in it, such as home/docs; the first run creates it
    #[arg(value_name = "PROJECT/PATH")]
    remote: String,
    /// Server at which this machine is logged in [default: the only one]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// Go on, and synchronise each change as it happens
    #[arg(long, conflicts_with = "dry_run")]
    watch: bool,
    /// What a file contains that both sides changed: keep-both (the server's content, and a second file with
    /// this device's), keep-newest, keep-local or keep-server; the other content stays in the history of the
    /// server, or in .larder-trash [default: keep-both]
    #[arg(long, value_enum, value_name = "POLICY", hide_possible_values = true)]
    resolve: Option<Conflicts>,
    /// Keep on one side what was deleted on the other
    #[arg(long)]
    keep_deleted: bool,
    /// Show what would be done, and do nothing
    #[arg(long, conflicts_with = "start_over")]
    dry_run: bool,
    /// Delete nothing on a side if it would be more than this percentage of the files [default: 50 if these
    /// are more than 20 files, and at most 1000 files]
    #[arg(long, value_name = "PCT", value_parser = clap::value_parser!(u8).range(0..=100))]
    max_delete: Option<u8>,
    /// File with further patterns of what is left out
    #[arg(long, value_name = "FILE")]
    exclude_from: Option<PathBuf>,
    /// Synchronise extended attributes, too
    #[arg(long)]
    xattrs: bool,
    /// Forget the last run: copy what either side lacks, and delete nothing
    #[arg(long)]
    start_over: bool,
    /// Maximum rate at which this device receives, such as 2MiB/s
    #[arg(long, value_name = "RATE")]
    limit_down: Option<String>,
    /// Maximum rate at which this device sends
    #[arg(long, value_name = "RATE")]
    limit_up: Option<String>,
}

/// Waiting files that are shown by name. A program that installs another one may write thousands.
const WAITING_SHOWN: usize = 20;

/// The limit of the connection, and the thread that enforces it.
type Pace = (Arc<dyn RateLimiter>, Option<Worker<LimiterStop>>);

impl SyncArgs {
    /// Synchronises both folders, and prints what was done. With `--watch`, it goes on until it is ended.
    ///
    /// # Errors
    /// `Invalid` for wrong arguments; `Denied` if this machine is not logged in; errors from
    /// [`FolderSync::run`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let local =
            std::fs::canonicalize(&self.dir).map_err(|e| Error::io(self.dir.display().to_string(), e))?;
        target::check_outside(&local)?;
        let remote = self.remote.as_str();
        let (project, folder) = remote.split_once('/').unwrap_or((remote, ""));
        if project.is_empty() || remote.contains("://") {
            let what = format!("invalid folder {remote:?}: expected a project and a path: home/docs");
            return Err(Error::invalid(what).advise("for another server, add --server URL"));
        }
        let folder = DrivePath::parse(folder)?;
        let server = target::server(self.server.as_deref())?;
        // Has to last until the end.
        let (pace, _running) = self.pace()?;
        let origin = Arc::new(server.origin(project, pace)?);
        // Has to last until the end, too.
        let _peers =
            context.has_peers().then(|| PeerSocket::start(&origin, None, random::jitter)).transpose()?;
        let id = if project == HOME { HOME.to_owned() } else { origin.project_id()? };
        let pair = SyncPair::new(context, &server.url, &format!("{id}{folder}"), &local)?;
        let parts = FolderParts {
            origin: origin.clone(),
            ids: pair.shared_ids(&server.url, &id),
            project: id,
            remote: folder,
            local,
            data: pair.data.clone(),
            clock: Clock::system(),
            dated,
            random: random::fill,
        };
        let mut settings = self.settings(server.device)?;
        // Last, because the last pattern wins.
        settings.excluded.push_str(&patterns_of(&paths::private_folders(&pair.local, None)));
        let sync = FolderSync::open(parts, settings)?;
        if self.dry_run {
            let plan = sync.preview()?;
            context.show(&steps(&plan), |_: Value| listed(&plan))?;
            return Ok(ExitCode::SUCCESS);
        }
        pair.save()?;
        if self.watch {
            return watch::run(context, &sync, &origin, &pair.local).map(|()| ExitCode::SUCCESS);
        }
        let ended = origin.clone();
        let was_interrupted = interruption::end_calls(Box::new(move || ended.end()))?;
        let outcome = progress::show_during(|report| sync.run(ChangedFolders::All, report));
        let summary = outcome.map_err(|error| {
            let done = sync.take_interrupted();
            if !done.is_quiet() {
                show(context, &done);
            }
            let is_wanted = was_interrupted.load(Ordering::Relaxed);
            if is_wanted { Error::unavailable("interrupted: the next run goes on") } else { error }
        })?;
        show(context, &summary);
        if summary.needs_user() {
            return Ok(ExitCode::FAILURE);
        }
        let is_later = !summary.waiting.is_empty();
        Ok(if is_later { ExitCode::from(exit_code(ErrorKind::Unavailable)) } else { ExitCode::SUCCESS })
    }

    fn settings(&self, device: String) -> Result<FolderSettings> {
        let excluded = self.exclude_from.as_ref().map(|file| {
            std::fs::read_to_string(file)
                .map_err(|e| Error::invalid(format!("--exclude-from: {}", file.display())).with_source(e))
        });
        let policy = self.resolve.unwrap_or_default().into();
        Ok(FolderSettings {
            options: Options { policy, sync_deletions: !self.keep_deleted, device, ..Options::default() },
            max_delete: MaxDelete { percent: self.max_delete },
            excluded: excluded.transpose()?.unwrap_or_default(),
            with_xattrs: self.xattrs,
            starts_over: self.start_over,
            quiet: if self.watch { watch::QUIET } else { Duration::ZERO },
        })
    }

    /// Returns the limit of the connection, and the thread that enforces it.
    ///
    /// # Errors
    /// `Invalid` for a malformed limit, and for one of 0; errors from starting a thread.
    fn pace(&self) -> Result<Pace> {
        if self.limit_down.is_none() && self.limit_up.is_none() {
            return Ok((Arc::new(Unlimited), None));
        }
        let texts =
            LimitTexts { down: self.limit_down.clone(), up: self.limit_up.clone(), ..LimitTexts::default() };
        let whole = RateLimits::parse(&texts)?;
        if whole.have_pauses() {
            // Nothing here waits for the end of a pause, so the files would be sent without a limit.
            let what = "`larder sync` cannot have a limit of 0, only mounts and published folders";
            return Err(Error::invalid(what).advise("synchronise at set times with `larder admin schedule`"));
        }
        let limiter = Limiter::new(LimitTable { whole, ..LimitTable::default() });
        let running = limiter.spawn()?;
        let meter = BandwidthMeter::new(limiter.top().clone(), limiter.accounts().clone());
        Ok((Arc::new(meter), Some(running)))
    }
}

/// Returns patterns that leave out `folders`, whose paths are relative to the synchronised one.
fn patterns_of(folders: &[PathBuf]) -> String {
    // Other bytes may have a meaning in patterns. A `?` stands for any one.
    let plain = |byte: &u8| if byte.is_ascii_alphanumeric() || b"/.-_".contains(byte) { *byte } else { b'?' };
    let pattern = |folder: &PathBuf| {
        let path: Vec<u8> = folder.as_os_str().as_bytes().iter().map(plain).collect();
        format!("\n/{}", String::from_utf8_lossy(&path))
    };
    folders.iter().map(pattern).collect()
}

/// Prints what a run did.
fn show(context: &CliContext, summary: &Summary) {
    let value = serde_json::to_value(summary).expect("plain values become JSON");
    context.print(described(summary).trim_end(), &value);
}

fn described(summary: &Summary) -> String {
    let Summary { sent, received, renamed, deleted, kept, waiting, .. } = summary;
    let mut lines = Vec::new();
    if summary.is_quiet() && waiting.is_empty() && summary.warnings.is_empty() {
        lines.push("Nothing to do".to_owned());
    } else if !summary.is_quiet() {
        let [up, down] = [summary.sent_bytes, summary.received_bytes].map(size);
        lines.push(format!(
            "Sent {sent} ({up}), received {received} ({down}), renamed {renamed}, deleted {deleted}"
        ));
    }
    lines.extend(summary.conflicts.iter().map(|path| format!("Conflict, both contents were kept: {path}")));
    lines.extend(summary.second_names.iter().map(|(path, name)| {
        format!("Has another name here, because the disk confuses names: {path} is {name}")
    }));
    lines.extend(summary.failed.iter().map(|(path, why)| format!("Not synchronised: {path}: {why}")));
    let later = waiting.iter().map(|(path, why)| format!("Left to a later run: {path}: {why}"));
    lines.extend(later.take(WAITING_SHOWN));
    if waiting.len() > WAITING_SHOWN {
        let others = count((waiting.len() - WAITING_SHOWN) as u64, "other file");
        lines.push(format!("Left to a later run: {others}, which --json lists"));
    }
    lines.extend(summary.warnings.iter().map(|warning| format!("Warning: {warning}")));
    lines.extend(summary.mounted.iter().map(|path| {
        format!("Left out: {path}: something is mounted there; if that is meant, name it in .larderignore")
    }));
    if summary.excluded > 0 {
        lines.push(format!("Left out by patterns: {} here", count(summary.excluded, "item")));
    }
    if *kept > 0 {
        lines.push(format!("{} kept on the other side", count(*kept, "deleted file")));
    }
    // The name of a file may have line ends.
    let lines: Vec<_> = lines.iter().map(|line| escape::line(line)).collect();
    lines.join("\n")
}

/// Returns what `--dry-run --json` prints.
fn steps(plan: &SyncPlan) -> Value {
    let text = |path: &[u8]| String::from_utf8_lossy(path).into_owned();
    let step = |action: &SyncAction| {
        let (what, path, to) = match action {
            SyncAction::Adopt(_) | SyncAction::Forget(_) => return None,
            SyncAction::MakeFolder(Side::Remote, path) | SyncAction::Copy(Side::Remote, path) => {
                ("send", path, None)
            }
            SyncAction::MakeFolder(Side::Local, path) | SyncAction::Copy(Side::Local, path) => {
                ("receive", path, None)
            }
            SyncAction::Delete(Side::Remote, path) => ("delete at the server", path, None),
            SyncAction::Delete(Side::Local, path) => ("delete here", path, None),
            SyncAction::SetAside { path, to } => ("keep both", path, Some(to)),
            SyncAction::Rename { on: Side::Remote, from, to, .. } => ("rename at the server", from, Some(to)),
            SyncAction::Rename { on: Side::Local, from, to, .. } => ("rename here", from, Some(to)),
        };
        Some(json!({ "step": what, "path": text(path), "to": to.map(|to| text(to)) }))
    };
    plan.actions.iter().filter_map(step).collect()
}

fn listed(plan: &SyncPlan) -> String {
    let steps = steps(plan);
    let steps = steps.as_array().map(Vec::as_slice).unwrap_or_default();
    if steps.is_empty() {
        return "Nothing to do\n".to_owned();
    }
    let mut table = Table::new(["Step", "Path", "New path"]);
    for step in steps {
        table.add(["step", "path", "to"].map(|field| step[field].as_str().unwrap_or_default().to_owned()));
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        sync: SyncArgs,
    }

    #[test]
    fn a_limit_of_0_is_refused() {
        for (limit, is_refused) in [("0 mon-fri 08:00-18:00", true), ("1M mon-fri 08:00-18:00", false)] {
            let line = ["sync", "docs", "home/docs", "--limit-up", limit];
            let paced = Line::try_parse_from(line).expect("the arguments are valid").sync.pace();
            assert_eq!(paced.is_err(), is_refused, "{limit}");
        }
    }

    #[test]
    fn folders_become_patterns_for_their_exact_place() {
        let folders = [".config/larder/servers", "J\u{f6}rg [old]/data"].map(PathBuf::from);
        assert_eq!(patterns_of(&folders), "\n/.config/larder/servers\n/J??rg??old?/data");
        assert_eq!(patterns_of(&[]), "", "the patterns of other folders stay as they are");
    }

    #[test]
    fn a_summary_names_what_needs_attention() {
        let mut summary = Summary::default();
        assert_eq!(described(&summary), "Nothing to do");
        summary.sent = 2;
        summary.kept = 1;
        summary.failed.insert("a".into(), "no space".into());
        let text = described(&summary);
        assert!(text.starts_with("Sent 2 (0 B), received 0"), "{text}");
        assert!(text.contains("\nNot synchronised: a: no space\n1 deleted file kept"), "{text}");
        summary.conflicts.insert("b\nSent 9".into());
        assert!(described(&summary).contains(": b\\x0aSent 9\n"));
        let waiting = |count: usize| (0..count).map(|file| (file.to_string(), "locked".to_owned())).collect();
        let summary = Summary { waiting: waiting(1), ..Summary::default() };
        assert_eq!(described(&summary), "Left to a later run: 0: locked");
        let summary = Summary { waiting: waiting(30), ..Summary::default() };
        assert!(described(&summary).ends_with("\nLeft to a later run: 10 other files, which --json lists"));
    }

    #[test]
    fn a_preview_lists_each_step() {
        let path = b"a".to_vec();
        let to = b"b".to_vec();
        let rename = SyncAction::Rename { on: Side::Local, was: path.clone(), from: path.clone(), to };
        let actions = vec![rename, SyncAction::Adopt(path.clone()), SyncAction::Copy(Side::Remote, path)];
        let plan = SyncPlan { actions, ..SyncPlan::default() };
        assert_eq!(listed(&plan), "Step         Path  New path\nrename here  a     b\nsend         a\n");
        assert_eq!(listed(&SyncPlan::default()), "Nothing to do\n");
    }
}
