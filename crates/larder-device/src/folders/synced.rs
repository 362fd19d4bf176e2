//! Opens a synced folder with the device's connection and limits, and runs it.

use super::list::SyncOptions;
use super::pair::{SyncPair, shared_ids, trash_folder_name};
use super::runner::{EventSink, FolderEnv, Interrupt, RunEvent, Runner, Trigger, stopped_error};
use super::watch;
use crate::meter::BandwidthMeter;
use larder_client::{HttpOrigin, PeerSocket};
use larder_core::{DrivePath, Error, ProjectNumber, Result};
use larder_device_proto::Origin;
use larder_drive::Clock;
use larder_policy::Direction;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{MaxDelete, Options, SyncAction, SyncPlan};
use larder_rest_proto::Resolution;
use larder_sync::folder::{FolderDeps, FolderSettings, FolderSync, Preview, SyncSummary};
use larder_sync::{ChangedFolders, ConflictPolicy};
use larder_system::random;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// How often a single run checks whether its paused files still need syncing. Resuming them wakes
/// the run at once.
const PAUSED_RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The options of one command, which are never stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RunOptions {
    /// What the command does.
    pub kind: RunKind,
    /// Additional exclude patterns, one per line.
    pub excluded: String,
    /// Whether to discard the common state.
    pub start_over: bool,
    /// Whether to upload changes from before a new login.
    pub send_held: bool,
}

/// What a command does with a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunKind {
    /// List the steps of a run.
    Preview,
    /// Sync once.
    #[default]
    Once,
    /// Sync after every change.
    Watch,
}

/// Syncs the folder of `runner`, until that is done or the runner is stopped.
pub(super) fn run(
    env: &FolderEnv,
    runner: &Runner,
    options: &SyncOptions,
    run: &RunOptions,
    sink: &EventSink,
) -> Result<()> {
    let folder = &runner.folder;
    env.check_location(&folder.local)?;

    let login = env.login.reload()?;
    (env.migrate_journal)(
        &options.state_root,
        &login.url,
        &folder.local,
        run.start_over,
    )?;

    let device_id = login.device_id.clone();
    let meter = BandwidthMeter {
        limiter: env.limiter.clone(),
        project: ProjectNumber::HOME,
    };
    let mut client = login
        .guarded_sibling(&env.client, move |id| id == device_id)
        .with_rate_limiter(Arc::new(meter));
    if run.kind != RunKind::Watch {
        client = client.waiting_while_held();
        if runner.trigger == Trigger::Command {
            client = client.explicit();
        }
    }

    let origin = Arc::new(HttpOrigin::new(client, &folder.project));
    let to_cancel = origin.clone();
    let interrupt: Arc<Interrupt> = Arc::new(move || to_cancel.shut_down());
    runner.on_stop(&interrupt);
    let _peers = if env.machine.use_peers {
        Some(PeerSocket::start(&origin, None, random::jitter)?)
    } else {
        None
    };

    let remote = DrivePath::parse(folder.remote.as_str())?;
    let pair = SyncPair::find(
        &options.state_root,
        login.id(),
        &folder.project,
        &remote,
        &folder.local,
        run.start_over,
    )?;
    let deps = FolderDeps {
        origin: origin.clone(),
        ids: shared_ids(&options.state_root, login.id(), &folder.project),
        project: folder.project.clone(),
        remote,
        local: folder.local.clone(),
        own_files: env.own_files(folder),
        data_dir: pair.data.clone(),
        transfers: env.transfers.clone(),
        cache: env.cache_on_disk_of(&folder.local),
        clock: Clock::system(),
        trash_folder_name,
        conflict_label: login.conflict_label(),
        random: random::fill,
    };
    let sync = FolderSync::open(deps, settings(options, run))?;

    if run.kind == RunKind::Preview {
        let Preview { plan, warnings, .. } = sync.preview()?;
        for warning in warnings {
            sink(RunEvent::Warning(warning));
        }
        sink(RunEvent::Plan(plan_steps(&plan)));
        return Ok(());
    }

    if pair.has_other_device(&login.device_id) && !run.send_held {
        if run.start_over {
            // Such a run has no preview, and uploads every file that differs.
            return Err(held_error("local changes").with_hint(
                "check the local files, and add --send-held to upload all that differ from the \
                 server's",
            ));
        }
        check_nothing_to_send(&sync.preview()?)?;
    }
    pair.save_run(&login.device_id, options.keep_deleted)?;

    if run.kind == RunKind::Watch {
        return watch::run(env, runner, &sync, &login.device_id, sink);
    }
    let is_explicit = runner.trigger == Trigger::Command;
    if let Some(hold) = env.limiter.gate().hold(Direction::Up, is_explicit) {
        // The run may have to wait before it has a plan.
        sync.list_transfers();
        sink(RunEvent::Warning(format!(
            "this run may have to wait: {}",
            hold.error()
        )));
    }
    run_once(runner, &sync, sink)
}

/// Syncs the folder, and waits for its paused files.
fn run_once(runner: &Runner, sync: &FolderSync, sink: &EventSink) -> Result<()> {
    let mut total = SyncSummary::default();
    let result = loop {
        let outcome = sync.run(ChangedFolders::All, &|progress| {
            runner.record_step(progress);
            sink(RunEvent::Progress(progress.clone()));
        });
        runner.record_remote_path(&sync.remote_path(), sink);
        let was_paused = !total.paused.is_empty();
        match outcome {
            Ok(summary) => {
                runner.end_sync(&summary);
                total = summary.after(total);
            }
            Err(error) => {
                total = sync.take_interrupted().after(total);
                break Err(error);
            }
        }
        if total.paused.is_empty() {
            break Ok(());
        }

        if !was_paused {
            let warning = "waiting for paused files, which `larder transfers` lists";
            sink(RunEvent::Warning(warning.to_owned()));
        }
        if !runner.wait(PAUSED_RETRY_INTERVAL) {
            break Err(stopped_error());
        }
        runner.begin_run();
    };

    if result.is_ok() || !total.is_empty() {
        sink(RunEvent::Summary(Box::new(total)));
    }
    result
}

fn settings(options: &SyncOptions, run: &RunOptions) -> FolderSettings {
    let policy = match options.resolve {
        None | Some(Resolution::KeepBoth) => ConflictPolicy::KeepBoth,
        Some(Resolution::KeepNewest) => ConflictPolicy::KeepNewest,
        Some(Resolution::KeepLocal) => ConflictPolicy::KeepLocal,
        Some(Resolution::KeepServer) => ConflictPolicy::KeepServer,
    };
    FolderSettings {
        options: Options {
            policy,
            sync_deletions: !options.keep_deleted,
            ..Options::default()
        },
        max_delete: MaxDelete {
            percent: options.max_delete,
        },
        is_selective: options.is_selective,
        excluded: run.excluded.clone(),
        with_xattrs: options.with_xattrs,
        start_over: run.start_over,
        quiet_period: match run.kind {
            RunKind::Watch => watch::QUIET_PERIOD,
            RunKind::Preview | RunKind::Once => Duration::ZERO,
        },
    }
}

/// Fails if a run could change anything on the server. The previous device may have been revoked
/// because of an attack, which the run would resume.
fn check_nothing_to_send(preview: &Preview) -> Result<()> {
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
    match preview.plan.actions.iter().filter(changes_server).count() + preview.busy_files {
        0 => Ok(()),
        1 => Err(held_error("1 local change")),
        held => Err(held_error(&format!("{held} local changes"))),
    }
}

fn held_error(changes: &str) -> Error {
    let message = format!("{changes} held, because this machine has logged in as a new device");
    Error::conflict(message).with_hint(
        "list the changes with --dry-run, and add --send-held to upload them; to discard a change \
         for good, delete the local file and add --start-over as well, which brings back all files \
         that were deleted on only one side",
    )
}

/// Returns the output of `larder sync --dry-run --json`.
pub fn plan_steps(plan: &SyncPlan) -> Value {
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
