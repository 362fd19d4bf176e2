//! A device: the projects of one drive that this machine mirrors, and everything that they share.
//!
//! | per device | per project |
//! |---|---|
//! | store, cache limit, bandwidth limits, network mode, connections, peer port | catalog, outbox, rules, fetch queue, peer list |
//!
//! Every known project is open for as long as the device is, whether or not it is mounted. Unsent
//! changes therefore never wait for a particular mount. A project that cannot be opened is listed
//! as a problem, and the others keep working.

use crate::disk::StoreDisk;
use crate::folders::{self, Folder, FolderEnv, Folders, MachineSettings, PublishMirrors};
use crate::follower::DeviceFollower;
use crate::known_projects::{KnownProject, KnownProjects, ProjectState};
use crate::limit_sync::LimitSyncer;
use crate::meter::BandwidthMeter;
use crate::migrate;
use crate::origin_file::OriginFile;
use crate::paused_paths::PausedPaths;
use crate::peer_server::PeerServer;
use crate::sent_marker;
use crate::session::{DeviceDeps, MirrorSettings, RemoteSession};
use larder_bandwidth::limit_table::{LimitTable, LimitUpdate, ModeChoice};
use larder_bandwidth::limiter::{Limiter, LimiterStop};
use larder_client::{CallMetrics, SharedConnections};
use larder_core::{DrivePath, Error, ErrorKind, ProjectNumber, Result, Stop};
use larder_drive::backpressure::{Backpressure, UploadOutlook};
use larder_drive::desktop_trash::Trash;
use larder_drive::fetch::FetchSettings;
use larder_drive::maintenance::Maintenance;
use larder_drive::{Worker, has_autosaves};
use larder_policy::{NetworkMode, Rate};
use larder_store::log::LogDeps;
use larder_store::{Capacity, CapacityStore, ProjectStore};
use larder_sync::Siblings;
use larder_sync::evictor::{DiskUsage, FreeReport, SkippedProject};
use larder_sync::{CachedProject, ConflictPolicy, Evictor, FeedFailure, LocalTransfers};
use larder_system::data_directory::create_private;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The folder in the data directory that holds a peer list for each project, by number.
pub const PEERS_FOLDER: &str = "peers";
/// The number of keys that are deleted at a time when a project is forgotten.
const PURGE_BATCH: usize = 4096;
/// Maximum number of projects that are being opened at the same time.
const MAX_OPENING_THREADS: usize = 8;

/// The settings with which a device is opened.
pub struct DeviceSettings {
    /// The data directory.
    pub data: PathBuf,
    /// The size limit of the cache.
    pub cache_bytes: u64,
    /// Settings for fetching chunks from the server.
    pub fetching: FetchSettings,
    /// How to resolve files that changed both locally and on the server.
    pub conflicts: ConflictPolicy,
    /// Whether to fetch files that are pinned by rules.
    pub fetch_pinned: bool,
    /// What the store was opened with, which also opens the stores of earlier releases.
    pub log_deps: LogDeps,
}

/// The projects of one drive on this machine.
pub struct Device {
    data: PathBuf,
    log_deps: LogDeps,
    pub(crate) deps: DeviceDeps,
    state: Arc<RwLock<DeviceState>>,
    /// Held while the list of projects is changed or projects are opened, which may wait for the
    /// server. `state` is never locked for long.
    settings: Mutex<MirrorSettings>,
    /// Held while the server's list is fetched and applied, so that an older list cannot replace a
    /// newer one.
    listing: Mutex<()>,
    evictor: Evictor,
    paused_paths: PausedPaths,
    folders: Arc<Folders>,
    /// Set once peer-to-peer transfers are enabled. `None` if no port could be opened.
    peer_listener: OnceLock<Option<PeerServer>>,
    changes: watch::Sender<()>,
    list_requests: Notify,
    is_stopped: AtomicBool,
    /// Set by the first project that opens. All projects share the connections.
    warm_up: OnceLock<Option<Worker<Stop>>>,
    backpressure_worker: Worker<Backpressure>,
    limit_syncer: Worker<LimitSyncer>,
    _limiter_worker: Worker<LimiterStop>,
}

#[derive(Default)]
struct DeviceState {
    known: KnownProjects,
    /// Each project that opening was tried for, or why it failed.
    sessions: BTreeMap<ProjectNumber, Result<Arc<RemoteSession>, Arc<Error>>>,
}

/// A project of a device.
pub struct DeviceProject {
    /// The project's entry in the device's list.
    pub known: KnownProject,
    /// The project's mirror, or why it cannot be opened.
    pub session: Result<Arc<RemoteSession>, Arc<Error>>,
}

/// An event of the machine that a device runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum SystemEvent {
    /// The network is metered.
    Metered,
    /// The network is not metered.
    Unmetered,
    /// The network has changed, so an unreachable server may be back.
    NetworkChanged,
    /// The network is gone, and so are its connections.
    NetworkLost,
    /// The machine is about to sleep, which a waiting read would prevent.
    Sleep,
    /// The machine has woken up.
    Wake,
}

impl DeviceState {
    /// Returns the open mirror of a published folder in `project`, or in the only project. Commands
    /// such as `larder rules` use it if the project has never been mounted.
    fn publishing(&self, project: Option<&str>) -> Option<&KnownProject> {
        let mut open = self
            .known
            .mirrors()
            .filter(|known| !known.is_past() && self.sessions.contains_key(&known.number));
        if let Some(project) = project {
            return open.find(|known| known.id == project || known.name == project);
        }

        let first = open.next()?;
        open.all(|other| other.id == first.id).then_some(first)
    }

    fn session(&self, number: ProjectNumber) -> Option<&Arc<RemoteSession>> {
        self.sessions.get(&number)?.as_ref().ok()
    }
}

impl Device {
    /// Opens all projects in the store of `maintenance`.
    ///
    /// # Errors
    /// `Denied` if the account in `origin` is not logged in; `Corrupt` if the list of projects
    /// cannot be read; errors from starting threads.
    pub fn open(
        mut origin: OriginFile,
        settings: &DeviceSettings,
        maintenance: Maintenance,
    ) -> Result<Self> {
        let data = settings.data.clone();
        let login = origin.login()?;
        if origin.server != login.url {
            origin.server.clone_from(&login.url);
            origin.save(&data)?;
        }
        let client = login.connection()?;
        sent_marker::remove(&data)?;
        // A full disk must not keep the device from sending its changes.
        if let Err(error) = migrate::chunks::adopt_once(&maintenance) {
            tracing::warn!(%error, "cannot upgrade the cache of published files yet");
        }

        let mut known = KnownProjects::read(&data)?;
        known.add_orphans(&maintenance.projects.numbers()?);
        let state = Arc::new(RwLock::new(DeviceState {
            known,
            ..DeviceState::default()
        }));

        let limiter = new_limiter(&maintenance, &state)?;
        let client = client.with_gate(limiter.watch_gate());
        let limit_syncer = LimitSyncer {
            limiter: limiter.clone(),
            drive: maintenance.drive.clone(),
            client: login.guarded_sibling(&client, |_| true),
        }
        .start()?;

        let capacity = Arc::new(Capacity::new(settings.cache_bytes));
        let evictor_state = Arc::downgrade(&state);
        let jobs = maintenance.clone();
        let cached = Box::new(move || match evictor_state.upgrade() {
            Some(state) => cached_projects(&state.read(), &jobs),
            None => Err(shutting_down_error()),
        });

        let upload_state = Arc::downgrade(&state);
        let expedite = move || match upload_state.upgrade() {
            Some(state) => expedite_uploads(&state.read()),
            None => UploadOutlook::Stopped,
        };
        let disk = StoreDisk::new(maintenance.store.clone(), capacity.clone(), expedite);
        let backpressure = Backpressure::new(Arc::new(disk));

        let activity = watch::Sender::default();
        let local_transfers = LocalTransfers::default();
        let queued = activity.clone();
        local_transfers.set_queue_listener(move || queued.send_replace(()));

        let connections = SharedConnections::default();
        let meter = BandwidthMeter {
            limiter: limiter.clone(),
            project: ProjectNumber::HOME,
        };
        let follower =
            DeviceFollower::start(&login, &client, &connections, meter, activity.clone())?;

        let device = Self {
            paused_paths: PausedPaths::open(&data, &local_transfers)?,
            folders: Folders::open(&data, activity.clone()),
            data,
            log_deps: settings.log_deps.clone(),
            state,
            settings: Mutex::new(MirrorSettings {
                fetch: settings.fetching,
                policy: settings.conflicts,
                fetch_pinned: settings.fetch_pinned,
            }),
            listing: Mutex::default(),
            evictor: Evictor::start(capacity.clone(), &maintenance, cached)?,
            peer_listener: OnceLock::new(),
            changes: watch::Sender::default(),
            list_requests: Notify::new(),
            is_stopped: AtomicBool::new(false),
            warm_up: OnceLock::new(),
            backpressure_worker: backpressure.start()?,
            limit_syncer,
            _limiter_worker: limiter.spawn()?,
            deps: DeviceDeps {
                login,
                maintenance,
                capacity,
                backpressure,
                limiter,
                client,
                connections,
                follower: Arc::new(follower),
                calls: Arc::default(),
                local_transfers,
                mirrors: Siblings::default(),
                activity,
                migrate_trash: migrate::trash::record_entries,
            },
        };
        device.forget_past(&[]);
        device.retry_opening();
        Ok(device)
    }

    /// Returns the address at which the server is reached.
    pub fn address(&self) -> String {
        self.deps.client.address()
    }

    /// Reads the server's addresses from the login, which the user may have renewed elsewhere.
    pub fn reload_addresses(&self) {
        if let Ok(login) = self.deps.login.reload() {
            login.apply_addresses(&self.deps.client);
        }
    }

    /// Switches to the best address that answers. With `should_ask`, also asks the server for its
    /// addresses.
    pub fn update_addresses(&self, should_ask: bool) {
        self.reload_addresses();
        if should_ask {
            let login = self.deps.login.reload();
            let learned = login.and_then(|login| login.learn_addresses(&self.deps.client));
            if let Err(error) = learned {
                tracing::debug!(%error, "failed to learn the server's addresses");
            }
            self.reload_addresses();
        }
        self.deps.client.reconsider_address();
    }

    /// Returns the data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Returns the limiter that all projects and peers share.
    pub fn limiter(&self) -> &Arc<Limiter> {
        &self.deps.limiter
    }

    /// Returns the service that admits the writes of all mounts to the disk.
    pub fn backpressure(&self) -> &Backpressure {
        &self.deps.backpressure
    }

    /// Returns the transfers of files outside the mounts.
    pub fn local_transfers(&self) -> &LocalTransfers {
        &self.deps.local_transfers
    }

    /// Returns the stored pauses of files outside the mounts.
    pub(crate) fn paused_paths(&self) -> &PausedPaths {
        &self.paused_paths
    }

    /// Returns the signal that transfers or problems may have changed, which wakes idle views.
    pub fn activity(&self) -> &watch::Sender<()> {
        &self.deps.activity
    }

    /// Returns the ordinary local folders.
    pub fn folders(&self) -> &Arc<Folders> {
        &self.folders
    }

    /// Starts running the folders. A command that opens the device for a moment does not call this.
    pub fn start_folders(self: &Arc<Self>, machine: MachineSettings) -> Result<()> {
        let deps = &self.deps;
        let store = deps.maintenance.store.clone();
        let env = FolderEnv {
            data: self.data.clone(),
            cache: Arc::new(CapacityStore::for_fetches(store, deps.capacity.clone())),
            mirrors: Arc::<Self>::downgrade(self),
            login: deps.login.clone(),
            client: deps.login.guarded_sibling(&deps.client, |_| true),
            follower: deps.follower.clone(),
            limiter: deps.limiter.clone(),
            transfers: deps.local_transfers.clone(),
            machine,
            migrate_journal: migrate::synced::prepare_run,
        };
        folders::start(&self.folders, env)
    }

    /// Returns the counters of all projects' calls to the server.
    pub fn call_metrics(&self) -> &CallMetrics {
        &self.deps.calls
    }

    /// Returns a receiver that is notified when the list of projects may have changed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns the list of projects.
    pub fn known(&self) -> KnownProjects {
        self.state.read().known.clone()
    }

    /// Returns the projects and the mirrors of published folders, except those
    /// that are still being opened.
    pub fn projects(&self) -> Vec<DeviceProject> {
        let state = self.state.read();
        let mut projects = Vec::new();
        for known in state.known.mirrors() {
            if let Some(session) = state.sessions.get(&known.number) {
                projects.push(DeviceProject {
                    known: known.clone(),
                    session: session.clone(),
                });
            }
        }
        projects
    }

    /// Returns the open projects.
    pub fn sessions(&self) -> Vec<Arc<RemoteSession>> {
        let projects = self.projects().into_iter();
        projects
            .filter_map(|project| project.session.ok())
            .collect()
    }

    /// Returns the project with this ID or name, or the only project for `None`.
    ///
    /// # Errors
    /// `NotFound` for an unknown project, `Invalid` if there is no single project, and the error
    /// that kept the project from being opened.
    pub fn session(&self, project: Option<&str>) -> Result<Arc<RemoteSession>> {
        let state = self.state.read();
        let known = match project {
            Some(project) => state
                .known
                .find(project)
                .or_else(|| state.publishing(Some(project)))
                .ok_or_else(|| unknown_error(project))?,
            None => state
                .known
                .only()
                .or_else(|| state.publishing(None))
                .ok_or_else(|| {
                    Error::invalid("this device has several projects")
                        .with_hint("give a path inside one of them")
                })?,
        };

        match state.sessions.get(&known.number) {
            Some(Ok(session)) => Ok(session.clone()),
            Some(Err(error)) => {
                let copy = Error::new(error.kind(), format!("{}: {error}", known.name));
                Err(match error.hint() {
                    Some(hint) => copy.with_hint(hint.to_owned()),
                    None => copy,
                })
            }
            None => Err(Error::unavailable(format!(
                "{} is still being opened",
                known.name
            ))),
        }
    }

    /// Like [`Device::session`], but starts mirroring the project with this ID if it is unknown.
    pub fn add(&self, id: &str) -> Result<Arc<RemoteSession>> {
        let settings = self.settings.lock();
        let mut known = self.known();
        if known.find(id).is_none() {
            let names = OriginFile::read(&self.data)?.unwrap_or_default().names;
            let name = names.iter().find(|(_, named)| *named == id);
            known.add(id, name.map_or(id, |(name, _)| name));
            self.store_list(known)?;
        }

        self.open_missing(&settings);
        self.session(Some(id))
    }

    /// Asks the server for the user's projects, and mirrors all of them. `deadline` shortens how
    /// long this waits for an unresponsive server.
    ///
    /// # Errors
    /// Errors from the server, and from storing the list.
    pub fn refresh_list(&self, deadline: Option<Duration>) -> Result<()> {
        let _one_at_a_time = self.listing.lock();
        let listed = self.deps.client.own_projects(deadline)?;

        let settings = self.settings.lock();
        let mut known = self.known();
        known.update(&listed, |number| {
            let session = self.state.read().session(number).cloned();
            self.has_work(number) || session.is_some_and(|session| session.has_unsent_trash())
        });
        self.store_list(known)?;
        self.open_missing(&settings);
        drop(settings);

        for DeviceProject { known, session } in self.projects() {
            let Ok(session) = session else { continue };
            // A project that has come back need not wait for its next attempt.
            if session.is_project_gone() && !known.is_gone() {
                session.reconnect_now();
            }
            if known.state == ProjectState::Writable && !known.is_past() {
                session.regain_write_access();
            }
        }
        Ok(())
    }

    /// Returns false while the server's announcements do not reach this device.
    pub fn is_notified(&self) -> bool {
        self.deps.follower.failure().is_none()
    }

    /// Asks for [`Device::refresh_list`] to be called soon.
    pub fn request_list(&self) {
        self.list_requests.notify_one();
    }

    /// Waits for a call of [`Device::request_list`], or for the server to announce a change.
    pub async fn list_requested(&self) {
        tokio::select! {
            () = self.list_requests.notified() => {}
            () = self.deps.follower.projects_changed() => {}
        }
    }

    /// Tries again to open the projects that could not be opened.
    pub fn retry_opening(&self) {
        self.open_missing(&self.settings.lock());
    }

    /// Returns true unless all changes of a project are known to have been sent.
    fn has_work(&self, number: ProjectNumber) -> bool {
        let Some(session) = self.state.read().session(number).cloned() else {
            return true;
        };
        let drive = &session.drive;
        let has_open_files =
            !drive.files_in_use().writers().is_empty() || has_autosaves(drive.catalog());
        let is_sent = session
            .pusher
            .status()
            .is_ok_and(|status| status.entries == 0);
        has_open_files || !is_sent
    }

    /// Records on disk if all changes have been sent. Call this after the last change, and before
    /// the store is closed.
    pub fn mark_if_all_sent(&self) {
        let projects = self.known().projects;
        let has_work = projects.iter().any(|known| self.has_work(known.number));
        if !has_work && migrate::kept_stores(&self.data).is_empty() {
            sent_marker::create(&self.data);
        }
    }

    /// Takes over the store that an earlier release had for a published folder, if there is one.
    /// The caller must hold the `settings` lock.
    fn continue_publication(&self, folder: &Folder) -> Result<()> {
        let DeviceDeps {
            login, maintenance, ..
        } = &self.deps;
        let Some(earlier) = migrate::EarlierPublication::find(folder, login, &self.data) else {
            return Ok(());
        };

        // Eviction spares only the chunks of the mirrors that are in the list.
        let _no_eviction = maintenance.lock.acquire();
        let mut known = self.known();
        let copied = earlier.take_over(maintenance, &self.deps.limiter, &self.log_deps, &mut known);
        // A failed copy has still used up its number.
        self.state.write().known = known;
        copied
    }

    /// Replaces the list of projects. The caller must hold the `settings` lock.
    fn store_list(&self, known: KnownProjects) -> Result<()> {
        if self.state.read().known == known {
            return Ok(());
        }
        known.save(&self.data)?;
        self.state.write().known = known;
        self.changes.send_replace(());
        Ok(())
    }

    /// Opens the projects that are not open. They are opened in parallel, because each may wait for
    /// the server and the disk.
    fn open_missing(&self, settings: &MirrorSettings) {
        let mut missing = self.known().projects;
        missing.retain(|known| self.state.read().session(known.number).is_none());
        if missing.is_empty() {
            return;
        }

        let queue = Mutex::new(missing.iter());
        let next = || queue.lock().next();
        let open = || {
            while let Some(known) = next() {
                self.open_project(known, *settings);
            }
        };
        // This thread only waits, because it may be running async code, which cannot make calls.
        std::thread::scope(|scope| {
            for _ in 0..missing.len().min(MAX_OPENING_THREADS) {
                let thread = std::thread::Builder::new().name("larder-open".into());
                if thread.spawn_scoped(scope, open).is_err() {
                    open();
                }
            }
        });
        self.changes.send_replace(());
    }

    fn open_project(&self, known: &KnownProject, settings: MirrorSettings) {
        let session = RemoteSession::open(known, &self.deps, settings).map(Arc::new);
        if let Err(error) = &session {
            tracing::warn!(%error, project = known.name, "cannot open a project");
        }
        let session = session.map_err(Arc::new);
        self.state
            .write()
            .sessions
            .insert(known.number, session.clone());

        // These checks follow the insertion, so that a concurrent change cannot miss the project.
        let Ok(session) = session else { return };
        if self.is_stopped.load(Ordering::SeqCst) {
            return session.stop();
        }
        if let Some(fetcher) = session.drive.fetcher() {
            fetcher.set_network_mode(self.network_mode());
        }
        self.warm_up.get_or_init(|| session.warm_up().ok());
        self.exchange_with_peers(&session);
    }

    /// Deletes a project's catalog and unsent changes. Its chunks leave the cache over time.
    ///
    /// # Errors
    /// `NotFound` for an unknown project, and `Conflict` if the project is available and in sync.
    pub fn forget(&self, project: &str) -> Result<KnownProject> {
        let _settings = self.settings.lock();
        let known = self.known().find(project).cloned();
        let known = known.ok_or_else(|| unknown_error(project))?;
        let session = self.state.read().session(known.number).cloned();
        if !known.is_gone() && session.is_some_and(|session| !session.is_project_gone()) {
            let message = format!("{} is still available on the server", known.name);
            return Err(Error::conflict(message).with_hint("to drop its cache, run `larder free`"));
        }

        self.delete(&known)?;
        let mut origin = OriginFile::read(&self.data)?.unwrap_or_default();
        origin.names.retain(|_, id| *id != known.id);
        origin.save(&self.data)?;
        Ok(known)
    }

    /// Deletes the views of the past, except for those with an ID in `mounted`.
    pub fn forget_past(&self, mounted: &[String]) {
        let is_unused = |known: &KnownProject| known.is_past() && !mounted.contains(&known.id);
        for known in self
            .known()
            .projects
            .iter()
            .filter(|known| is_unused(known))
        {
            let _settings = self.settings.lock();
            if let Err(error) = self.delete(known) {
                tracing::warn!(%error, "failed to delete a view of the past");
            }
        }
    }

    /// Closes a project, and deletes its catalog. The caller must hold the `settings` lock.
    fn delete(&self, project: &KnownProject) -> Result<()> {
        if let Some(Some(listener)) = self.peer_listener.get() {
            listener.remove(&project.id);
        }
        let session = self.state.write().sessions.remove(&project.number);
        if let Some(Ok(session)) = session {
            session.stop();
        }

        // The entry goes first, so that a half-deleted catalog is never opened again.
        let mut known = self.known();
        known
            .projects
            .retain(|other| other.number != project.number);
        self.store_list(known)?;

        let _ = std::fs::remove_dir_all(self.peers_folder(project.number));
        let Maintenance { projects, lock, .. } = &self.deps.maintenance;
        let _no_other_job = lock.acquire();
        while projects.purge_project(project.number, PURGE_BATCH)? > 0 {}
        Ok(())
    }

    /// Drops the cached content at or below `path`. See [`Evictor::free`].
    pub fn free(&self, session: &RemoteSession, path: &DrivePath) -> Result<FreeReport> {
        let client = self.deps.login.reload()?.connection()?;
        let target = session.free_target(&session.id, &self.deps, &client)?;
        self.evictor.free(&target, path)
    }

    /// Drops the cached content of all projects. See [`Evictor::free_projects`].
    pub fn free_all(&self) -> Result<FreeReport> {
        let projects = self.projects();
        let client = self.deps.login.reload()?.connection()?;
        let mut targets = Vec::new();
        let mut skipped = Vec::new();
        for project in &projects {
            // A published folder caches no content.
            if project.known.state == ProjectState::Publishing {
                continue;
            }
            let name = &project.known.name;
            let reason = match &project.session {
                _ if project.is_gone() => {
                    "the server no longer has it, so this may be the last copy".to_owned()
                }
                Err(error) => format!("it cannot be opened: {error}"),
                Ok(session) => {
                    targets.push(session.free_target(name, &self.deps, &client)?);
                    continue;
                }
            };
            let name = name.clone();
            skipped.push(SkippedProject { name, reason });
        }

        let mut report = self.evictor.free_projects(&targets)?;
        report.skipped_projects.extend(skipped);
        Ok(report)
    }

    /// Returns how much of the disk is pinned, cached and unsent. See [`Evictor::usage`].
    pub fn disk_usage(&self) -> Result<DiskUsage> {
        self.evictor.usage()
    }

    /// Like [`Device::disk_usage`], for callers that poll. See [`Evictor::recent_usage`].
    pub fn recent_disk_usage(&self) -> Result<DiskUsage> {
        self.evictor.recent_usage()
    }

    /// Purges the expired local history of all projects, and returns the number of versions.
    pub fn purge_history(&self) -> Result<usize> {
        let _no_other_job = self.deps.maintenance.lock.acquire();
        let mut count = 0;
        for session in self.sessions() {
            if !session.is_project_gone() {
                count += session.drive.retention().purge_history()?.count;
                Trash::of(&session.drive).prune()?;
            }
        }
        Ok(count)
    }

    /// Sets how all projects resolve conflicts.
    pub fn set_conflict_policy(&self, policy: ConflictPolicy) {
        self.settings.lock().policy = policy;
        for session in self.sessions() {
            // A published folder never replaces the work of others.
            if session.published().is_none() {
                session.pusher.set_policy(policy);
            }
        }
    }

    /// Returns how the network may be used.
    pub fn network_mode(&self) -> NetworkMode {
        self.deps.limiter.network_mode()
    }

    /// Returns why attempts to reach the server are failing, if they are. A project that is gone
    /// counts only if there is no other.
    pub fn connection_failure(&self) -> Option<FeedFailure> {
        let mut sessions = self.sessions();
        if sessions.is_empty() {
            return self.deps.follower.failure();
        }
        if sessions.iter().any(|session| !session.is_project_gone()) {
            sessions.retain(|session| !session.is_project_gone());
        }
        sessions
            .iter()
            .find_map(|session| session.connection_failure())
    }

    /// Stores and applies a network mode.
    pub fn set_network_mode(&self, mode: ModeChoice) -> Result<()> {
        let update = LimitUpdate {
            network_mode: Some(mode),
            ..LimitUpdate::default()
        };
        let own_drive = &self.deps.maintenance.drive;
        self.deps.limiter.change(own_drive, update, Vec::new())?;
        self.apply_network_mode();
        Ok(())
    }

    /// Applies the network mode that the limiter has just stored.
    pub fn apply_network_mode(&self) {
        let mode = self.network_mode();
        for session in self.sessions() {
            session.set_network_mode(mode);
        }
    }

    /// Adapts to an event of the machine.
    pub fn handle_system_event(&self, event: SystemEvent) {
        match event {
            SystemEvent::Metered | SystemEvent::Unmetered => {
                self.deps
                    .limiter
                    .set_system_metered(event == SystemEvent::Metered);
                self.apply_network_mode();
            }
            // Routes change all the time, which is no reason to interrupt working connections.
            SystemEvent::NetworkChanged if self.connection_failure().is_none() => {}
            SystemEvent::NetworkChanged | SystemEvent::NetworkLost => self.reconnect(),
            SystemEvent::Sleep | SystemEvent::Wake => {
                self.backpressure()
                    .set_sleeping(event == SystemEvent::Sleep);
                for session in self.sessions() {
                    if let Some(fetcher) = session.drive.fetcher() {
                        fetcher.set_sleeping(event == SystemEvent::Sleep);
                    }
                }

                // Waiting lookups end with their connections, and must not start again.
                if event == SystemEvent::Sleep {
                    self.deps.client.record_silence();
                }
                self.reconnect();
            }
        }
    }

    /// Abandons all connections to the server, and opens new ones without delay.
    fn reconnect(&self) {
        self.deps.connections.drop_idle();
        self.deps.client.abandon_connections();
        self.deps.follower.skip_backoff();
        for session in self.sessions() {
            session.reconnect_now();
        }
    }

    /// Starts exchanging chunks with peers, listening on the first free port starting at `port`.
    /// Must be called on a tokio runtime.
    pub fn start_peer_exchange(&self, port: u16) {
        let meter = Arc::new(BandwidthMeter {
            limiter: self.deps.limiter.clone(),
            project: ProjectNumber::HOME,
        });
        let listener = PeerServer::start(&self.data, port, meter)
            .inspect_err(|error| tracing::warn!(%error, "cannot listen for peers"));

        let _settings = self.settings.lock();
        self.peer_listener.get_or_init(|| listener.ok());
        for session in self.sessions() {
            self.exchange_with_peers(&session);
        }
    }

    /// Has one mirror exchange the chunks of the project of `session`, including those of all its
    /// published folders.
    fn exchange_with_peers(&self, session: &RemoteSession) {
        let Some(listener) = self.peer_listener.get() else {
            return;
        };
        // The server introduces peers only for the current files.
        if session.is_past() {
            return;
        }

        let state = self.state.read();
        let same_project = state.known.mirrors().filter(|known| known.id == session.id);
        let mut mirrors: Vec<_> = same_project
            .filter_map(|known| Some((known.state, state.session(known.number)?.clone())))
            .collect();
        drop(state);

        // Prefer the mirror that has the cache, and then the one that is already exchanging.
        mirrors.sort_by_key(|(state, mirror)| {
            (*state == ProjectState::Publishing, mirror.peers().is_none())
        });
        let Some(((_, session), others)) = mirrors.split_first() else {
            if let Some(listener) = listener {
                listener.remove(&session.id);
            }
            return;
        };
        for (_, other) in others {
            other.stop_peer_exchange();
        }

        let published = mirrors
            .iter()
            .filter_map(|(_, mirror)| mirror.published_files.get().cloned())
            .collect();
        let folder = self.peers_folder(session.number);
        let started = create_private(&folder).and_then(|()| {
            session.start_peer_exchange(&self.deps, &folder, listener.as_ref(), published)
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot exchange chunks with peers");
        }
    }

    fn peers_folder(&self, project: ProjectNumber) -> PathBuf {
        self.data.join(PEERS_FOLDER).join(project.to_string())
    }

    /// Stops syncing, and cancels every wait for the server.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.backpressure_worker.shut_down();
        self.folders.stop();
        // The evictor stops first, because fetches may be waiting for free space.
        self.evictor.stop();
        if let Some(Some(listener)) = self.peer_listener.get() {
            listener.stop();
        }
        self.deps.follower.stop();
        self.limit_syncer.shut_down();
        self.deps.client.shut_down();
        for session in self.sessions() {
            session.stop();
        }
    }
}

impl PublishMirrors for Device {
    fn open(&self, folder: &Folder) -> Result<Arc<RemoteSession>> {
        let guard = self.settings.lock();
        self.continue_publication(folder)?;
        let mut known = self.known();
        let mirror = known.publication(
            &folder.local,
            &folder.project,
            &folder.project_name,
            &folder.remote,
        );
        self.store_list(known)?;

        let settings = MirrorSettings {
            // A pin would make the device fetch its own files through the server.
            fetch_pinned: false,
            policy: ConflictPolicy::KeepBoth,
            ..*guard
        };
        drop(guard);
        RemoteSession::open(&mirror, &self.deps, settings).map(Arc::new)
    }

    fn announce(&self, session: &Arc<RemoteSession>) {
        let _settings = self.settings.lock();
        self.state
            .write()
            .sessions
            .insert(session.number, Ok(session.clone()));
        session.set_network_mode(self.network_mode());
        self.exchange_with_peers(session);
        self.changes.send_replace(());
    }

    fn close(&self, session: &RemoteSession) {
        session.stop();

        let _settings = self.settings.lock();
        self.state.write().sessions.remove(&session.number);
        if !self.is_stopped.load(Ordering::SeqCst) {
            self.exchange_with_peers(session);
        }
        self.changes.send_replace(());
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Creates the limiter from the limits in the device's own catalog.
fn new_limiter(
    maintenance: &Maintenance,
    state: &Arc<RwLock<DeviceState>>,
) -> Result<Arc<Limiter>> {
    let limits = LimitTable::load(&*maintenance.catalog)?;
    // The sessions own the limiter, so a strong reference would be a cycle.
    let state = Arc::downgrade(state);
    let gate_state = state.clone();
    let limiter = Limiter::with_fetch_limits(limits, move |project, file| {
        let drive = state.upgrade()?.read().session(project)?.drive.clone();
        drive.fetcher()?.rate_limit(file).map(Rate::new)
    });

    limiter.on_gate_change(move || {
        let Some(state) = gate_state.upgrade() else {
            return false;
        };
        for session in state.read().sessions.values().flatten() {
            session.pusher.retry_now();
        }
        true
    });
    Ok(limiter)
}

/// Expedites the uploads whose content is in the store, and returns the best of their outlooks.
fn expedite_uploads(state: &DeviceState) -> UploadOutlook {
    let mut best = UploadOutlook::Stopped;
    for session in state.sessions.values().flatten() {
        if session.published_files.get().is_none() {
            let outlook = session.pusher.expedite().unwrap_or(UploadOutlook::Failing);
            best = best.max(outlook);
        }
    }
    best
}

/// Returns all projects for the evictor, including those that cannot be opened.
fn cached_projects(state: &DeviceState, jobs: &Maintenance) -> Result<Vec<CachedProject>> {
    let mut cached = Vec::new();
    for known in state.known.mirrors() {
        let session = state.session(known.number);
        cached.push(CachedProject {
            catalog: jobs
                .projects
                .other_catalog(known.number, jobs.drive.now())?,
            drive: session.map(|session| session.drive.clone()),
            is_last_copy: !known.is_past()
                && (known.is_gone() || session.is_some_and(|session| session.is_project_gone())),
        });
    }
    Ok(cached)
}

impl DeviceProject {
    /// Returns true if the server no longer has the project, or no longer shows it to this user.
    pub fn is_gone(&self) -> bool {
        let is_rejected = match &self.session {
            Ok(session) => session.is_project_gone(),
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        is_rejected || self.known.is_gone()
    }

    /// Returns true if changes in the project's folder should fail, because the server would not
    /// accept them.
    pub fn is_read_only(&self) -> bool {
        self.known.state != ProjectState::Writable
    }
}

fn unknown_error(project: &str) -> Error {
    Error::not_found(format!("this device has no project {project}"))
}

fn shutting_down_error() -> Error {
    Error::unavailable("the device is shutting down")
}
