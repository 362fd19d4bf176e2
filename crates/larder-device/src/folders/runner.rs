//! The handle of a thread that works on one folder.
//!
//! The folder's disk may hang at any time. Only that thread touches the folder, it holds no shared
//! lock while it does, and nobody waits for it without a deadline.

use super::list::{Failure, Folder};
use crate::credentials::RegisteredServer;
use crate::follower::DeviceFollower;
use crate::session::RemoteSession;
use larder_bandwidth::limiter::Limiter;
use larder_client::ApiClient;
use larder_core::{DrivePath, Error, Result};
use larder_device_proto::NewPlace;
use larder_drive::maintenance::TaskProgress;
use larder_rest_proto::RunOutcome;
use larder_store::ChunkStore;
use larder_store::workers::WaitQueue;
use larder_sync::folder::{OwnFiles, SyncSummary};
use larder_sync::{FolderChanges, LocalTransfers};
use larder_system::shell::shell_quote;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long a run may go without progress. Comparing a large folder reports none.
const HANG_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// What folders need to know about this machine.
pub struct MachineSettings {
    /// The files that never leave the machine.
    pub own_files: OwnFiles,
    /// Whether content may come from peers.
    pub use_peers: bool,
    /// Returns the mount points of all Larder drives.
    pub mount_points: fn() -> Result<Vec<PathBuf>>,
}

/// Keeps the mirrors of published folders in the device's store.
pub(crate) trait PublishMirrors: Send + Sync {
    /// Opens the mirror of `folder`, and creates it if necessary.
    fn open(&self, folder: &Folder) -> Result<Arc<RemoteSession>>;

    /// Includes a mirror in the device's status and commands, and offers its files to peers.
    fn announce(&self, session: &Arc<RemoteSession>);

    /// Stops a mirror. Its catalog stays.
    fn close(&self, session: &RemoteSession);
}

/// What the folders share with the rest of the device.
pub(crate) struct FolderEnv {
    pub login: RegisteredServer,
    pub client: ApiClient,
    pub follower: Arc<DeviceFollower>,
    pub limiter: Arc<Limiter>,
    pub transfers: LocalTransfers,
    /// The device's data directory, and the cache in it.
    pub data: PathBuf,
    pub cache: Arc<dyn ChunkStore>,
    pub mirrors: Weak<dyn PublishMirrors>,
    pub machine: MachineSettings,
    /// Finishes the migration of a synced folder's journal before each run.
    pub migrate_journal:
        fn(state_root: &Path, url: &str, local: &Path, start_over: bool) -> Result<()>,
}

impl FolderEnv {
    /// Returns the device's cache if evicting from it makes room in the folder `local`.
    pub fn cache_on_disk_of(&self, local: &Path) -> Option<Arc<dyn ChunkStore>> {
        let device = |path: &Path| Some(path.metadata().ok()?.dev());
        let is_same_disk = device(local)? == device(&self.data)?;
        is_same_disk.then(|| self.cache.clone())
    }

    /// Returns the files that `folder` has to leave out.
    pub fn own_files(&self, folder: &Folder) -> OwnFiles {
        let paths = folder.own_files.iter().map(|path| path.0.clone());
        self.machine.own_files.with(paths)
    }

    /// Checks that `local` still leads to the place that the user chose.
    pub fn check_location(&self, local: &Path) -> Result<()> {
        let shown = local.display();
        let mount_points = (self.machine.mount_points)()?;
        if mount_points.iter().any(|dir| local.starts_with(dir)) {
            return Err(Error::invalid(format!("{shown} is inside a Larder mount"))
                .with_hint("mount the drive somewhere else"));
        }

        // A symlink could have come from the server, through a synced folder further up.
        let ancestors: Vec<&Path> = local.ancestors().collect();
        match ancestors.into_iter().rfind(|path| path.is_symlink()) {
            Some(link) => Err(
                Error::conflict(format!("{} is now a symlink", link.display()))
                    .with_hint("put the folder back, or add it again under its real path"),
            ),
            None => Ok(()),
        }
    }
}

/// What a run tells the command that started it.
pub enum RunEvent {
    /// How far the run has come.
    Progress(TaskProgress),
    /// Something that the user should know, such as why the run is waiting.
    Warning(String),
    /// The steps of a dry run, as `larder sync --dry-run --json` prints them.
    Plan(serde_json::Value),
    /// What a run has done.
    Summary(Box<SyncSummary>),
    /// A run of a watched folder has failed, and will be retried.
    Retrying(Error),
    /// The last event.
    Finished(Result<()>),
}

/// Receives the events of a run.
pub(super) type EventSink = dyn Fn(RunEvent) + Send + Sync;
/// Interrupts a thread's waits. It must not block.
pub(crate) type Interrupt = dyn Fn() + Send + Sync;

/// Why a thread was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// A stored folder is watched.
    Change,
    /// A schedule is due.
    Schedule,
    /// A command waits for the result.
    Command,
}

/// How a run has left its folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    UpToDate,
    /// Files are still being transferred in the background.
    Transferring,
    /// The user's settings hold something back, for this reason.
    Paused(String),
    /// A later run may succeed without the user.
    Waiting(String),
    Failed(Failure),
}

impl From<&Error> for Outcome {
    fn from(error: &Error) -> Self {
        if error.is_held() {
            Self::Paused(error.to_string())
        } else if error.is_transient() {
            Self::Waiting(error.to_string())
        } else {
            Self::Failed(error.into())
        }
    }
}

/// Returns what has happened to an entry of [`SyncSummary::moved_out`], and what the user can do.
pub fn describe_moved_out(path: &str, place: &NewPlace) -> (String, String) {
    let (place, follow) = match place {
        NewPlace::Named(address) => (
            format!("{address}, in another project"),
            format!(
                "to follow it, move it out of the synced folder and run `larder sync --keep NEW_PATH {}`",
                shell_quote(address)
            ),
        ),
        NewPlace::Hidden => (
            "a project that you cannot see".to_owned(),
            "to get it back, restore it from the deleted files".to_owned(),
        ),
    };
    (
        format!("{path} has moved to {place}, so this copy is no longer synced"),
        format!("{follow}; to let it go, delete this copy"),
    )
}

impl From<&SyncSummary> for Outcome {
    fn from(summary: &SyncSummary) -> Self {
        if let Some(warning) = summary.warnings.first() {
            Self::Failed(Failure {
                reason: warning.clone(),
                hint: None,
            })
        } else if let Some((path, reason)) = summary.failed.first_key_value() {
            Self::Failed(Failure {
                reason: format!("{path} was not synced: {reason}"),
                hint: Some("if it need not be synced, add it to .larderignore".to_owned()),
            })
        } else if let Some((path, place)) = summary.moved_out.first_key_value() {
            let (reason, hint) = describe_moved_out(path, place);
            let hint = Some(hint);
            Self::Failed(Failure { reason, hint })
        } else if let Some(path) = summary.mounted.first() {
            Self::Failed(Failure {
                reason: format!("{path} is a mount point, and was skipped"),
                hint: Some("if that is intended, add it to .larderignore".to_owned()),
            })
        } else if !summary.transferring.is_empty() {
            Self::Transferring
        } else if let Some((path, reason)) = summary.waiting.first_key_value() {
            Self::Waiting(format!("{path} was not synced: {reason}"))
        } else if !summary.paused.is_empty() {
            Self::Paused("`larder transfers` lists what to resume".to_owned())
        } else {
            Self::UpToDate
        }
    }
}

/// A thread that works on one folder.
pub struct Runner {
    pub(crate) folder: Folder,
    pub(super) trigger: Trigger,
    pub(super) state: Mutex<RunnerState>,
    woken: WaitQueue,
    on_change: Box<dyn Fn(&Runner) + Send + Sync>,
}

#[derive(Default)]
pub(super) struct RunnerState {
    pub outcome: Option<Outcome>,
    /// When the current run last made progress, or `None` between runs.
    pub progress_at: Option<Instant>,
    /// Since when every run has ended with [`Outcome::Waiting`].
    pub waiting_since: Option<Instant>,
    /// True once a run has compared both sides to the end.
    pub has_run: bool,
    /// True if the user waits for a run that has not begun yet.
    pub is_run_requested: bool,
    /// The work that has not been reported to the folder's schedule.
    pub counts: BTreeMap<String, u64>,
    /// The new value for [`Folder::remote`], if the folder has moved on the server.
    pub moved_to: Option<String>,
    pub is_finished: bool,
    is_stopped: bool,
    is_woken: bool,
    changes: Weak<FolderChanges>,
    interrupt: Option<Weak<Interrupt>>,
}

impl RunnerState {
    pub fn seems_hung(&self, now: Instant) -> bool {
        self.progress_at.is_some_and(|at| at + HANG_TIMEOUT <= now)
    }

    /// Returns true if `outcome` is about to be replaced.
    pub fn is_busy(&self) -> bool {
        let has_changes = self
            .changes
            .upgrade()
            .is_some_and(|changes| changes.has_pending());
        self.progress_at.is_some() || self.is_run_requested || has_changes
    }
}

impl Runner {
    /// Creates a handle that calls `on_change` at the beginning and end of each run.
    pub(super) fn new(
        folder: Folder,
        trigger: Trigger,
        on_change: impl Fn(&Runner) + Send + Sync + 'static,
    ) -> Self {
        Self {
            folder,
            trigger,
            state: Mutex::new(RunnerState {
                progress_at: Some(Instant::now()),
                ..RunnerState::default()
            }),
            woken: WaitQueue::new(),
            on_change: Box::new(on_change),
        }
    }

    /// Asks the thread to end, without waiting for it.
    pub fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        let interrupt = state.interrupt.as_ref().and_then(Weak::upgrade);
        drop(state);

        if let Some(interrupt) = interrupt {
            interrupt();
        }
        self.wake();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state.lock().is_stopped
    }

    /// Makes [`Runner::stop`] call `interrupt`, for as long as the caller keeps it.
    pub(crate) fn on_stop(&self, interrupt: &Arc<Interrupt>) {
        self.state.lock().interrupt = Some(Arc::downgrade(interrupt));
        if self.is_stopped() {
            interrupt();
        }
    }

    /// Tells the handle which changes the thread waits for between runs.
    pub(crate) fn follow(&self, changes: &Arc<FolderChanges>) {
        self.state.lock().changes = Arc::downgrade(changes);
    }

    /// Ends the thread's current or next wait.
    pub(super) fn wake(&self) {
        let mut state = self.state.lock();
        state.is_woken = true;
        match state.changes.upgrade() {
            Some(changes) if state.is_stopped => changes.stop(),
            Some(changes) => changes.mark_changed(&self.folder.local),
            None => {}
        }
        self.woken.notify_all();
    }

    /// Waits for `timeout`, or until the thread is woken. Returns false if it has to end.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        self.woken.wait_while_for(
            &mut state,
            |state| !state.is_woken && !state.is_stopped,
            timeout,
        );
        state.is_woken = false;
        !state.is_stopped
    }

    /// Records that a run begins. Returns true if the user has asked for it.
    pub(crate) fn begin_run(&self) -> bool {
        let mut state = self.state.lock();
        state.progress_at = Some(Instant::now());
        let is_requested = std::mem::take(&mut state.is_run_requested);
        drop(state);

        (self.on_change)(self);
        is_requested
    }

    /// Records that the current run does not hang.
    pub(crate) fn record_progress(&self) {
        if let Some(at) = &mut self.state.lock().progress_at {
            *at = Instant::now();
        }
    }

    /// Like [`Runner::record_progress`]. Once content moves, the folder is no longer waiting.
    pub(super) fn record_step(&self, progress: &TaskProgress) {
        self.record_progress();
        let mut state = self.state.lock();
        if progress.done > 0 && state.waiting_since.is_some() {
            state.waiting_since = None;
            state.outcome = None;
        }
    }

    /// Records where a run has found the server's folder. Returns true if the folder has moved.
    pub(super) fn record_remote_path(&self, path: &DrivePath, sink: &EventSink) -> bool {
        let names: Option<Vec<&str>> = path
            .names()
            .iter()
            .map(|name| str::from_utf8(name.as_bytes()).ok())
            .collect();
        // The list cannot store a path that is not UTF-8, and the former path keeps working.
        let Some(names) = names else { return false };
        let remote = format!("/{}", names.join("/"));

        let mut state = self.state.lock();
        if remote == *state.moved_to.as_ref().unwrap_or(&self.folder.remote) {
            return false;
        }
        state.moved_to = Some(remote);
        drop(state);

        let (old, project) = (self.folder.remote_path(), &self.folder.project_name);
        sink(RunEvent::Warning(format!(
            "{old} has moved to {project}{path}, and is synced there"
        )));
        true
    }

    /// Records the end of a run that has compared both sides.
    pub(super) fn end_sync(&self, summary: &SyncSummary) {
        let mut counts = RunOutcome::from_response(&json!(summary)).counts;
        counts.insert("failed".to_owned(), summary.failed.len() as u64);
        counts.insert("waiting".to_owned(), summary.waiting.len() as u64);

        let mut state = self.state.lock();
        if !summary.is_empty() || !state.has_run {
            for (name, amount) in counts {
                *state.counts.entry(name).or_default() += amount;
            }
        }
        state.has_run = true;
        drop(state);
        self.end_run(summary.into());
    }

    /// Records the end of a run.
    pub(crate) fn end_run(&self, outcome: Outcome) {
        let mut state = self.state.lock();
        if let Outcome::Failed(Failure { reason, .. }) = &outcome
            && state.outcome.as_ref() != Some(&outcome)
        {
            tracing::warn!(%reason, folder = %self.folder.local.display(), "folder is not in sync");
        }
        state.progress_at = None;
        state.has_run |= outcome == Outcome::UpToDate;
        state.waiting_since = match outcome {
            Outcome::Waiting(_) => state.waiting_since.or(Some(Instant::now())),
            _ => None,
        };
        state.outcome = Some(outcome);
        drop(state);

        (self.on_change)(self);
    }
}

/// Returns the error of a run that was stopped before its end.
pub(super) fn stopped_error() -> Error {
    Error::unavailable("the device stopped the run")
}
