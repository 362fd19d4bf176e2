//! Keeps a thread running for each watched folder, and starts the runs of commands and schedules.
//!
//! A single run takes its folder over from the watching thread, which starts again afterward. That
//! is how the user confirms held deletions, for example.

use super::list::{self, Entry, EntryState, Failure, Folder, FolderMode};
use super::published;
use super::runner::{EventSink, FolderEnv, Outcome, RunEvent, Runner, Trigger, stopped_error};
use super::status;
use super::synced::{self, RunKind, RunOptions};
use larder_core::{Error, ErrorKind, Result};
use larder_policy::{Direction, Retry};
use larder_rest_proto::{DeviceFolder, DeviceTransfer, FolderState};
use larder_store::workers;
use larder_sync::ControlListener;
use larder_system::random;
use parking_lot::{Condvar, Mutex};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// The maximum number of stored folders. By default, Linux gives a user 128 inotify instances.
const MAX_FOLDERS: usize = 100;
/// The maximum number of concurrent `larder sync` commands.
const MAX_COMMANDS: usize = 32;
/// The maximum delay before a watched folder that has failed to start is tried again.
const MAX_RESTART_DELAY: Duration = Duration::from_secs(120);
/// How often a flush looks at the folders, because no event announces a hang.
const FLUSH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for stopped threads, which may hang.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The folders of a device. They run only in a long-running process.
pub struct Folders {
    data: PathBuf,
    /// Why the list cannot be read. That must not keep the device from mounting.
    list_failure: Option<Failure>,
    env: OnceLock<Arc<FolderEnv>>,
    /// Is locked before the state of a runner.
    pub(super) state: Mutex<State>,
    pub(super) changed: Condvar,
    list_changes: Notify,
    /// Wakes the device's event stream.
    pub(super) activity: watch::Sender<()>,
}

#[derive(Default)]
pub(super) struct State {
    pub entries: Vec<Entry>,
    /// The threads that have not ended yet, oldest first.
    pub runners: Vec<Arc<Runner>>,
    pub unapproved: Vec<DeviceFolder>,
    /// When to ask the server about schedules, or `None` while that is happening.
    pub poll_at: Option<Instant>,
    /// True while the server has to be told if the device stops.
    pub has_leases: bool,
    pub is_stopped: bool,
    control_listener: Option<Arc<ControlListener>>,
}

impl Folders {
    /// Reads the list in the data directory `data`, without running anything.
    pub(crate) fn open(data: &Path, activity: watch::Sender<()>) -> Arc<Self> {
        let entries = list::read(data);
        Arc::new(Self {
            data: data.to_owned(),
            list_failure: entries.as_ref().err().map(Failure::from),
            env: OnceLock::new(),
            state: Mutex::new(State {
                entries: entries.unwrap_or_default(),
                ..State::default()
            }),
            changed: Condvar::new(),
            list_changes: Notify::new(),
            activity,
        })
    }

    /// Starts the watched folders, and makes them follow pauses and the network mode.
    pub(super) fn start(self: &Arc<Self>, env: Arc<FolderEnv>) {
        let folders = Arc::downgrade(self);
        let wake_all = move || {
            let Some(folders) = folders.upgrade() else {
                return false;
            };
            for runner in &folders.state.lock().runners {
                // Waiting through a pause is not a hang.
                runner.record_progress();
                runner.wake();
            }
            true
        };
        env.limiter.on_gate_change(wake_all.clone());
        let listener: Arc<ControlListener> = Arc::new(move || {
            wake_all();
        });
        env.transfers.subscribe(&listener);
        self.env.get_or_init(|| env);

        let mut state = self.state.lock();
        state.control_listener = Some(listener);
        self.reconcile(&mut state);
    }

    /// Stores a folder, or changes its options.
    ///
    /// # Errors
    /// `Exists` if the folder belongs to another remote folder, `TooLarge` if there are too many
    /// folders, and errors from storing the list.
    pub fn add(self: &Arc<Self>, folder: Folder) -> Result<()> {
        let mut state = self.state.lock();
        let mut entries = state.entries.clone();
        let earlier = entries.iter().find(|entry| entry.folder.overlaps(&folder));
        if let Some(earlier) = earlier
            && !earlier.folder.is_same_pair(&folder)
        {
            let (local, remote) = (folder.local.display(), earlier.folder.remote_path());
            return Err(
                Error::exists(format!("{local} is already set up for {remote}")).with_hint(
                    "first remove it with `larder folders remove`, which keeps its files",
                ),
            );
        }
        let has_run = earlier.is_some_and(|entry| entry.has_run);

        // A folder can have several timed schedules, but is watched only once.
        entries.retain(|entry| {
            let other = &entry.folder;
            let is_same_schedule =
                folder.schedule.is_some() && other.schedule_id() == folder.schedule_id();
            let is_same_watch =
                other.overlaps(&folder) && other.is_watched() && folder.is_watched();
            let is_orphan = entry.state == EntryState::Orphaned && other.overlaps(&folder);
            !is_same_schedule && !is_same_watch && !is_orphan
        });
        if entries.len() >= MAX_FOLDERS {
            let message = format!("a device can have at most {MAX_FOLDERS} folders");
            return Err(Error::new(ErrorKind::TooLarge, message));
        }

        let schedule_id = folder.schedule_id().map(str::to_owned);
        entries.push(Entry {
            folder,
            state: EntryState::Enabled,
            has_run,
            failure: None,
        });
        self.store(&mut state, entries)?;
        state
            .unapproved
            .retain(|other| other.schedule_id != schedule_id);
        self.poll_within(&mut state, Duration::ZERO);
        Ok(())
    }

    /// Removes a stored folder. Its files and its journal stay.
    pub fn remove(self: &Arc<Self>, folder: &Folder) -> Result<()> {
        let mut state = self.state.lock();
        let mut entries = state.entries.clone();
        entries.retain(|entry| entry.folder != *folder);
        self.store(&mut state, entries)?;

        // The user may delete the files next, which must not reach the server.
        let is_running = |state: &mut State| {
            let mut stopped = state.runners.iter().filter(|runner| runner.is_stopped());
            stopped.any(|runner| runner.folder == *folder)
        };
        self.changed
            .wait_while_for(&mut state, is_running, STOP_TIMEOUT);
        Ok(())
    }

    /// Drops the `--max-delete` option of a published folder, which restarts the folder's thread.
    fn clear_max_delete(self: &Arc<Self>, folder: &Folder) -> Result<()> {
        let mut state = self.state.lock();
        let mut entries = state.entries.clone();
        for entry in entries.iter_mut().filter(|entry| entry.folder == *folder) {
            if let FolderMode::Publish(options) = &mut entry.folder.mode {
                options.max_delete = None;
            }
        }
        self.store(&mut state, entries)
    }

    /// Replaces the list, and starts and stops threads to match it.
    pub(super) fn store(self: &Arc<Self>, state: &mut State, entries: Vec<Entry>) -> Result<()> {
        if entries == state.entries {
            return Ok(());
        }
        if let Some(Failure { reason, hint }) = self.list_failure.clone() {
            return Err(Error::corrupt(reason).with_hint(hint.unwrap_or_default()));
        }

        list::save(&self.data, &entries)?;
        state.entries = entries;
        self.reconcile(state);
        self.list_changes.notify_one();
        Ok(())
    }

    /// Returns true if no folder is stored.
    pub fn is_empty(&self) -> bool {
        self.state.lock().entries.is_empty()
    }

    /// Waits for the stored list to change. Only one task may wait.
    pub async fn list_changed(&self) {
        self.list_changes.notified().await;
    }

    /// Asks the server for the device's schedules after at most `delay`.
    pub fn refresh_schedules(&self, delay: Duration) {
        self.poll_within(&mut self.state.lock(), delay);
    }

    pub(super) fn poll_within(&self, state: &mut State, delay: Duration) {
        let at = Instant::now() + delay;
        state.poll_at = Some(state.poll_at.map_or(at, |planned| planned.min(at)));
        self.changed.notify_all();
    }

    /// Starts a run for a command, which need not be about a stored folder.
    ///
    /// # Errors
    /// `Unavailable` if too many commands are running, or if the device is not running folders.
    pub fn attach(
        self: &Arc<Self>,
        folder: Folder,
        options: RunOptions,
        sink: impl Fn(RunEvent) + Send + Sync + 'static,
    ) -> Result<Arc<Runner>> {
        let mut state = self.state.lock();
        let commands = state
            .runners
            .iter()
            .filter(|runner| runner.trigger == Trigger::Command);
        if commands.count() >= MAX_COMMANDS {
            return Err(Error::unavailable(format!(
                "{MAX_COMMANDS} syncs are already running"
            )));
        }
        self.spawn(
            &mut state,
            folder,
            Trigger::Command,
            options,
            Box::new(sink),
        )
    }

    /// Stops the threads of folders that are no longer wanted, and starts the missing ones.
    fn reconcile(self: &Arc<Self>, state: &mut State) {
        let enabled = state
            .entries
            .iter()
            .filter(|entry| entry.state == EntryState::Enabled);
        let wanted: Vec<Folder> = enabled.map(|entry| entry.folder.clone()).collect();
        for runner in &state.runners {
            if runner.trigger != Trigger::Command && !wanted.contains(&runner.folder) {
                runner.stop();
            }
        }

        let may_start = self.env.get().is_some() && !state.is_stopped;
        for folder in wanted {
            let is_taken = state
                .runners
                .iter()
                .any(|runner| runner.folder.overlaps(&folder));
            if !may_start || is_taken || !folder.is_watched() {
                continue;
            }
            let options = RunOptions {
                kind: RunKind::Watch,
                ..RunOptions::default()
            };
            if let Err(error) = self.spawn(state, folder, Trigger::Change, options, Box::new(drop))
            {
                tracing::error!(%error, "cannot start a folder");
            }
        }

        self.changed.notify_all();
        self.activity.send_replace(());
    }

    /// Starts a thread, which takes the folder over from the thread that watches it.
    pub(super) fn spawn(
        self: &Arc<Self>,
        state: &mut State,
        folder: Folder,
        trigger: Trigger,
        options: RunOptions,
        sink: Box<EventSink>,
    ) -> Result<Arc<Runner>> {
        let (Some(env), false) = (self.env.get().cloned(), state.is_stopped) else {
            return Err(stopped_error());
        };

        let mut predecessors = Vec::new();
        for other in state
            .runners
            .iter()
            .filter(|other| other.folder.overlaps(&folder))
        {
            if other.trigger == Trigger::Change {
                other.stop();
            }
            // A command does not queue behind another run. It fails on the journal's lock.
            if other.is_stopped() || trigger == Trigger::Schedule {
                predecessors.push(other.clone());
            }
        }

        let folders = self.clone();
        let runner = Arc::new(Runner::new(folder, trigger, move |runner| {
            folders.record(runner)
        }));
        let (folders, handle) = (self.clone(), runner.clone());
        let work = move || {
            let is_blocked = |_: &mut State| {
                predecessors
                    .iter()
                    .any(|other| !other.state.lock().is_finished)
                    && !runner.is_stopped()
            };
            workers::idle(|| {
                folders
                    .changed
                    .wait_while(&mut folders.state.lock(), is_blocked)
            });

            let result = supervise(&runner, || match &runner.folder.mode {
                FolderMode::Publish(publish) => published::run(&env, &runner, publish, &|folder| {
                    folders.clear_max_delete(folder)
                }),
                FolderMode::Sync(sync) => synced::run(&env, &runner, sync, &options, &*sink),
            });

            let mut state = folders.state.lock();
            runner.state.lock().is_finished = true;
            state.runners.retain(|other| !Arc::ptr_eq(other, &runner));
            folders.record_move(&mut state, &runner);
            if trigger == Trigger::Schedule {
                folders.poll_within(&mut state, Duration::ZERO);
            }
            folders.reconcile(&mut state);
            drop(state);
            sink(RunEvent::Finished(result));
        };

        workers::spawn("larder-folder", work).map_err(|e| Error::io("starting a thread", e))?;
        state.runners.push(handle.clone());
        Ok(handle)
    }

    /// Gives the stored folders of a finished thread the path that they now have on the server.
    fn record_move(&self, state: &mut State, runner: &Runner) {
        let Some(remote) = runner.state.lock().moved_to.take() else {
            return;
        };
        let mut has_changed = false;
        for entry in &mut state.entries {
            if entry.folder.is_same_pair(&runner.folder) {
                entry.folder.remote.clone_from(&remote);
                has_changed = true;
            }
        }

        if has_changed {
            self.save_results(state);
        }
    }

    /// Stores the list after a run has changed it. If that fails, the next run finds the same.
    fn save_results(&self, state: &State) {
        if !state.is_stopped
            && let Err(error) = list::save(&self.data, &state.entries)
        {
            tracing::warn!(%error, "cannot store the result of a sync");
        }
    }

    /// Stores what has to be known about a folder's last run after a restart.
    fn record(&self, runner: &Runner) {
        let mut state = self.state.lock();
        let run = runner.state.lock();
        let mut has_changed = false;
        for entry in &mut state.entries {
            if !entry.folder.is_same_pair(&runner.folder) {
                continue;
            }
            let before = (entry.has_run, entry.failure.clone());
            entry.has_run |= run.has_run;
            match &run.outcome {
                Some(Outcome::UpToDate) => entry.failure = None,
                _ if runner.trigger != Trigger::Schedule || entry.folder != runner.folder => {}
                Some(Outcome::Failed(failure)) => entry.failure = Some(failure.clone()),
                Some(Outcome::Waiting(reason)) => {
                    entry.failure = Some(Failure {
                        reason: reason.clone(),
                        hint: None,
                    });
                }
                _ => {}
            }
            has_changed |= before != (entry.has_run, entry.failure.clone());
        }
        drop(run);

        if has_changed {
            self.save_results(&state);
        }
        self.changed.notify_all();
        self.activity.send_replace(());
    }

    /// Describes the stored folders, those of running commands, and the unapproved ones. Touches
    /// none of them.
    pub fn list(&self) -> Vec<DeviceFolder> {
        let Some(env) = self.env.get() else {
            return status::without_process(&self.data);
        };
        let state = self.state.lock();
        let (entries, runners) = (state.entries.clone(), state.runners.clone());
        let mut folders = state.unapproved.clone();
        drop(state);

        if let Some(failure) = &self.list_failure {
            folders.push(status::unreadable_list(&self.data, failure));
        }
        for runner in runners.iter().filter(|runner| !runner.is_stopped()) {
            let is_stored = entries
                .iter()
                .any(|entry| entry.folder.is_same_pair(&runner.folder));
            if !is_stored {
                folders.push(describe(env, &runner.folder, false, runner));
            }
        }
        for entry in &entries {
            let runner = runners
                .iter()
                .rfind(|runner| runner.folder.is_same_pair(&entry.folder));
            folders.push(match runner {
                Some(runner) => describe(env, &entry.folder, entry.has_run, runner),
                None => status::between_runs(entry),
            });
        }

        folders.sort_by(|a, b| a.local_path.cmp(&b.local_path));
        folders
    }

    /// Returns the stored folders, and those of running commands.
    pub(crate) fn all(&self) -> Vec<Folder> {
        let state = self.state.lock();
        let stored = state.entries.iter().map(|entry| &entry.folder);
        let mut folders: Vec<Folder> = Vec::new();
        for folder in stored.chain(state.runners.iter().map(|runner| &runner.folder)) {
            if !folders.iter().any(|other| other.overlaps(folder)) {
                folders.push(folder.clone());
            }
        }
        folders
    }

    /// See [`FolderEnv::check_location`].
    pub(crate) fn check_location(&self, local: &Path) -> Result<()> {
        self.env
            .get()
            .ok_or_else(stopped_error)?
            .check_location(local)
    }

    /// Announces that a conflict has been resolved. Keeping both versions changes no file, so no
    /// watcher would notice.
    pub fn notify_resolved(&self) {
        self.flush(Duration::ZERO);
        self.activity.send_replace(());
    }

    /// Compares the watched folders now, and waits up to `timeout` until every folder is settled
    /// or needs the user. Returns the folders that are not known to be up to date.
    pub fn flush(&self, timeout: Duration) -> Vec<DeviceFolder> {
        let started = Instant::now();
        for runner in &self.state.lock().runners {
            runner.state.lock().is_run_requested = true;
            runner.wake();
        }

        loop {
            // A failed folder is listed as such during the run that may clear its failure.
            let is_retrying = self.state.lock().runners.iter().any(|runner| {
                let run = runner.state.lock();
                run.is_busy() && !run.seems_hung(Instant::now())
            });
            let mut folders = self.list();
            folders.retain(|folder| folder.state != FolderState::UpToDate);
            let may_settle = folders.iter().any(|folder| match folder.state {
                FolderState::Syncing | FolderState::Waiting => true,
                FolderState::Failed | FolderState::NeverRan => is_retrying,
                _ => false,
            });

            let remaining = timeout.saturating_sub(started.elapsed());
            let mut state = self.state.lock();
            if !may_settle || remaining.is_zero() || state.is_stopped {
                return folders;
            }
            self.changed
                .wait_for(&mut state, remaining.min(FLUSH_CHECK_INTERVAL));
        }
    }

    /// Stops all threads, and gives them a moment to end.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        if state.is_stopped {
            return;
        }
        state.is_stopped = true;
        for runner in &state.runners {
            runner.stop();
        }
        self.changed.notify_all();

        let is_busy = |state: &mut State| state.has_leases || !state.runners.is_empty();
        self.changed
            .wait_while_for(&mut state, is_busy, STOP_TIMEOUT);
        if let Some(env) = self.env.get() {
            env.client.shut_down();
        }
    }
}

/// Describes a folder that `runner` works on. A limit or a pause may explain a lack of progress.
fn describe(env: &FolderEnv, folder: &Folder, has_run: bool, runner: &Runner) -> DeviceFolder {
    // A watched folder ends its run when it is held, whereas a single run waits.
    let hold = match runner.trigger {
        Trigger::Change => None,
        trigger => env
            .limiter
            .gate()
            .hold(Direction::Up, trigger == Trigger::Command),
    };
    let is_moving = |file: &DeviceTransfer| {
        file.speed_bytes_per_s > 0 && Path::new(&file.path).starts_with(&folder.local)
    };
    let now = Instant::now();
    let seems_hung = runner.state.lock().seems_hung(now);
    if seems_hung && (hold.is_some() || env.transfers.list().iter().any(is_moving)) {
        runner.record_progress();
    }

    let run = runner.state.lock();
    let mut described = status::running(folder, has_run || run.has_run, &run, now);
    if let (FolderState::Syncing, Some(hold)) = (described.state, hold) {
        described.state = FolderState::Paused;
        described.reason = Some(hold.error().to_string());
    }
    described
}

/// Runs `work`, and records its error or panic. A stored folder that is watched is then retried.
pub(super) fn supervise(runner: &Runner, work: impl Fn() -> Result<()>) -> Result<()> {
    let mut retry = Retry::new(MAX_RESTART_DELAY);
    while !runner.is_stopped() {
        runner.begin_run();
        let result = catch_unwind(AssertUnwindSafe(&work)).unwrap_or_else(|_| {
            Err(Error::internal("the folder's thread has crashed")
                .with_hint("report this bug, and include the device's log"))
        });
        let Err(error) = result else { return Ok(()) };
        if runner.is_stopped() {
            break;
        }

        runner.end_run(Outcome::from(&error));
        if runner.trigger != Trigger::Change {
            return Err(error);
        }
        runner.wait(retry.next_delay(random::jitter()));
    }
    Err(stopped_error())
}
