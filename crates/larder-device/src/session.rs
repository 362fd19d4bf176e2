//! Keeps the mirror of a server's project in sync, by following the server's change feed and
//! pushing local changes.

use crate::blocked_programs::BlockedPrograms;
use crate::credentials::RegisteredServer;
use crate::follower::DeviceFollower;
use crate::known_projects::KnownProject;
use crate::meter::BandwidthMeter;
use crate::peer_server::{PeerProject, PeerServer};
use larder_bandwidth::limiter::Limiter;
use larder_client::{
    ApiClient, CallMetrics, CountedOrigin, HttpOrigin, PeerSocket, PeersStatus, SharedConnections,
};
use larder_core::{
    DrivePath, Error, Name, Node, NodeId, ProjectNumber, Result, Stop, Timestamp, existing,
};
use larder_device_proto::{Origin, RulesRecord};
use larder_drive::backpressure::Backpressure;
use larder_drive::maintenance::Maintenance;
use larder_drive::{Clock, Drive, DriveDeps, Fetcher, FilteredCatalog, Placements, Worker, fetch};
use larder_policy::NetworkMode;
use larder_rest_proto::PinState;
use larder_store::log::LogStore;
use larder_store::projects::ReceivedChunks;
use larder_store::{Capacity, CapacityStore, Catalog, KvCatalog};
use larder_sync::evictor::FreeTarget;
use larder_sync::{
    ConflictPolicy, ConflictSettings, Emblems, FeedFailure, FeedFollower, HeldChanges,
    LocalTransfers, Mirror, Pinner, Publication, PublishScanner, PublishSettings, PublishStatus,
    PublishedFiles, Pusher, ServedChunks, ServedProject, Siblings, SyncDeps,
};
use larder_system::clock::format_day;
use larder_system::{actor, random};
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::watch;

/// What all projects of a device share.
pub(crate) struct DeviceDeps {
    /// The login with which the device was opened.
    pub login: RegisteredServer,
    /// The store, and the device's own drive, which holds its settings.
    pub maintenance: Maintenance,
    pub capacity: Arc<Capacity>,
    pub backpressure: Arc<Backpressure>,
    pub limiter: Arc<Limiter>,
    /// The client whose connections the projects use.
    pub client: ApiClient,
    pub connections: SharedConnections,
    pub follower: Arc<DeviceFollower>,
    pub calls: Arc<CallMetrics>,
    pub local_transfers: LocalTransfers,
    pub mirrors: Siblings,
    /// Notified when transfers or problems may have changed.
    pub activity: watch::Sender<()>,
    /// Migrates the trash of a mirror before the mirror follows its server.
    pub migrate_trash: fn(drive: &Drive, local: &dyn Catalog, device: &dyn Catalog) -> Result<()>,
}

/// Settings for opening a mirror.
#[derive(Clone, Copy)]
pub(crate) struct MirrorSettings {
    /// Settings for fetching chunks from the server.
    pub fetch: fetch::FetchSettings,
    /// How to resolve files that changed both locally and on the server.
    pub policy: ConflictPolicy,
    /// Whether to fetch files that are pinned by rules.
    pub fetch_pinned: bool,
}

/// Keeps a mirror and its server in sync.
pub struct RemoteSession {
    /// The project's number in the device's store.
    pub number: ProjectNumber,
    /// The project's ID on the server.
    pub id: String,
    /// The mirror as applications see it.
    pub drive: Arc<Drive>,
    catalog: Arc<KvCatalog>,
    received: Arc<ReceivedChunks<LogStore>>,
    /// This device's name on the server.
    pub device: String,
    /// The login with which the project was opened.
    login: RegisteredServer,
    mirror: Arc<Mirror>,
    deps: SyncDeps,
    /// Set if this is the mirror of a published folder.
    pub(crate) published_files: OnceLock<PublishedFiles>,
    /// The connection over which the server tells this device about its peers. Only set if
    /// peer-to-peer transfers are enabled.
    peers: OnceLock<(PeerSocket, Arc<ServedChunks>)>,
    http: Arc<HttpOrigin>,
    /// A wrapper around `http` that counts calls.
    origin: Arc<CountedOrigin>,
    follower: Arc<FeedFollower>,
    device_follower: Arc<DeviceFollower>,
    /// Sends local changes to the server.
    pub pusher: Pusher,
    /// Fetches files that are pinned by rules.
    pinner: Option<Pinner>,
    limiter: Arc<Limiter>,
}

impl RemoteSession {
    /// Opens the mirror of `project`, and starts syncing.
    ///
    /// # Errors
    /// `Denied` if this machine is not registered with the server; errors of the catalog. Opening a
    /// mirror for the first time can also fail with network errors.
    pub(crate) fn open(
        project: &KnownProject,
        device: &DeviceDeps,
        settings: MirrorSettings,
    ) -> Result<Self> {
        let Maintenance {
            drive: own_drive,
            store,
            projects,
            ..
        } = &device.maintenance;
        let number = project.number;
        let server = device.login.reload()?;
        let local_catalog = projects.other_catalog(number, own_drive.now())?;

        let device_follower = device.follower.clone();
        let mirrors = &device.mirrors;
        let migrate_trash = device.migrate_trash;
        let limiter = device.limiter.clone();
        let meter = BandwidthMeter {
            limiter: limiter.clone(),
            project: number,
        };
        let deadline = settings.fetch.deadline;
        // A new login may be used only after the mirror has held the previous device's changes.
        let mirror_cell: Arc<OnceLock<Weak<Mirror>>> = Arc::default();
        let login_mirror = mirror_cell.clone();
        let accept_device = move |id: &str| {
            let mirror = login_mirror.get().and_then(Weak::upgrade);
            mirror.is_some_and(|mirror| mirror.set_device(id).is_ok())
        };
        let client = server
            .guarded_sibling(&device.client, accept_device)
            .with_rate_limiter(Arc::new(meter));
        let http = HttpOrigin::new(client, &project.id)
            .sharing(&device.connections)
            .with_deadline(deadline);
        let http = Arc::new(http);
        let counted = Arc::new(CountedOrigin::new(http.clone(), device.calls.clone()));
        let origin: Arc<dyn Origin> = counted.clone();

        let mut run_id = [0; 8];
        random::fill(&mut run_id);
        let run_id = u64::from_be_bytes(run_id);
        let mirror = Mirror::open(
            local_catalog.clone(),
            origin.clone(),
            || Clock::system().now(),
            run_id,
        )?;
        let mirror = Arc::new(mirror.with_deadline(deadline));

        let received = Arc::new(ReceivedChunks::new(projects.clone(), number));
        let write_store = CapacityStore::for_local_writes(store.clone(), device.capacity.clone());
        let fetch_store = CapacityStore::for_fetches(store.clone(), device.capacity.clone());

        let placements = Arc::new(Placements::load(local_catalog.clone())?);
        let deps = DriveDeps {
            chunks: Arc::new(write_store.reporting_to(received.clone())),
            catalog: Arc::new(FilteredCatalog::new(mirror.clone(), placements.clone())),
            clock: own_drive.clock().clone(),
            random: random::fill,
        };
        let fetch_deps = DriveDeps {
            chunks: Arc::new(fetch_store.reporting_to(received.clone())),
            ..deps.clone()
        };
        let mode = limiter.network_mode();
        let fetcher = Fetcher::start(origin.clone(), &fetch_deps, settings.fetch, mode)?;
        match BlockedPrograms::load() {
            Ok(blocked) => fetcher.set_blocked_programs(&blocked.names()),
            // Unsent changes must stay reachable, so the default list has to do.
            Err(error) => tracing::warn!(%error, "cannot read the list of blocked programs"),
        }
        let gate = limiter.watch_gate();
        fetcher.set_gate(Box::new(move || *gate.borrow()));
        let activity = device.activity.clone();
        fetcher.set_read_listener(move || activity.send_replace(()));
        let drive = own_drive.open_remote_sibling(deps, fetcher, placements)?;
        drive.quota().set_backpressure(device.backpressure.clone());

        let label = server.conflict_label();
        drive.set_conflict_label(label.clone());
        let device = server.device.clone();
        let recovery_folder =
            Arc::new(move |at| format!("Recovered from {device}, {}", format_day(at)));
        let deps = SyncDeps::new(
            drive.clone(),
            mirror.clone(),
            origin,
            actor::server(),
            recovery_folder,
        );

        // An entry that is not recorded still becomes a deleted file on the server.
        if let Err(error) = migrate_trash(&drive, &*local_catalog, own_drive.catalog()) {
            tracing::warn!(%error, "cannot keep an earlier trash in the desktop's trash");
        }

        // `larder push` has to send these files even if the project is never mounted again. Queue
        // them first, so that they are held too if the device has logged in again.
        drive.recover_open_files();
        mirror.set_device(&server.device_id)?;
        mirror_cell.get_or_init(|| Arc::downgrade(&mirror));
        mirrors.add(number, &mirror);

        let follower = device_follower.add(&project.id, deps.clone())?;
        let pusher = Pusher::start(
            deps.clone(),
            ConflictSettings {
                label,
                policy: settings.policy,
            },
        )?;
        // Pins are meant for the current files.
        let pinner = if settings.fetch_pinned && !project.is_past() {
            Pinner::start(drive.clone())?
        } else {
            None
        };

        Ok(Self {
            number,
            id: project.id.clone(),
            drive,
            catalog: local_catalog,
            received,
            device: server.device.clone(),
            login: server,
            mirror,
            deps,
            published_files: OnceLock::new(),
            peers: OnceLock::new(),
            http,
            origin: counted,
            follower,
            device_follower,
            pusher,
            pinner,
            limiter,
        })
    }

    /// See [`Publication::start`]. Dropping the publication closes the session's connection.
    pub(crate) fn publish(
        &self,
        settings: PublishSettings,
        transfers: LocalTransfers,
        on_progress: impl Fn() + Send + Sync + 'static,
    ) -> Result<(Publication, PublishScanner)> {
        let (publication, scanner) =
            Publication::start(self.deps.clone(), settings, transfers, on_progress)?;
        self.published_files.get_or_init(|| publication.files());
        Ok((publication, scanner))
    }

    /// Starts exchanging this project's chunks with peers. The peer list is stored in the folder
    /// `state`. Without a `listener`, the device can still download from peers.
    /// Calling this again only replaces the `published` folders that are served.
    pub(crate) fn start_peer_exchange(
        &self,
        device: &DeviceDeps,
        state: &Path,
        listener: Option<&PeerServer>,
        published: Vec<PublishedFiles>,
    ) -> Result<()> {
        let served = if let Some((_, served)) = self.peers.get() {
            served.clone()
        } else {
            self.http.persist_peers_in(state, Clock::system());
            let project = ServedProject {
                number: self.number,
                id: self.id.clone(),
                catalog: self.catalog.clone(),
                drive: self.drive.clone(),
                received: self.received.clone(),
            };
            let transfers = device.local_transfers.clone();
            let served = ServedChunks::new(&device.maintenance, project, transfers, random::fill);
            let served = Arc::new(served);
            let socket = PeerSocket::start(&self.http, Some(served.clone()), random::jitter)?;
            self.peers.get_or_init(|| (socket, served.clone()));
            served
        };
        served.set_published(published);

        if let Some(listener) = listener {
            let project = PeerProject {
                served,
                origin: self.http.clone(),
            };
            listener.add(&self.id, project);
        }
        Ok(())
    }

    /// Opens connections for the first read in the background, unless the session stops first.
    pub(crate) fn warm_up(&self) -> Result<Worker<Stop>> {
        let origin = self.origin.clone();
        Worker::spawn("larder-connect", &Arc::default(), move |_: &Stop| {
            // The first read of a large file needs two connections, because it requests data while
            // the manifest is still being stored.
            origin.warm_up();
            origin.warm_up();
        })
    }

    /// Returns true if this is a view of the project's past.
    pub fn is_past(&self) -> bool {
        self.id.contains('@')
    }

    /// Returns the peers and where chunks came from, if peer-to-peer transfers are enabled.
    pub fn peers(&self) -> Option<PeersStatus> {
        let is_enabled = self.peers.get().is_some();
        is_enabled.then(|| self.http.peers().status())
    }

    /// Returns the state of the published folder, if there is one.
    pub fn published(&self) -> Option<PublishStatus> {
        self.published_files.get().map(PublishedFiles::status)
    }

    /// Returns true if files can be changed on this device. Asks the server if that is not known
    /// yet.
    pub fn is_writable(&self) -> bool {
        if self.mirror.lacks_ids() {
            self.mirror.check_permission();
        }
        self.mirror.is_writable()
    }

    /// Lets a former viewer make changes now, rather than after the next change on the server.
    pub(crate) fn regain_write_access(&self) {
        if !self.mirror.is_writable()
            && let Err(error) = self.mirror.renew_ids()
        {
            tracing::debug!(%error, "failed to get write access");
        }
    }

    /// See [`Pinner::is_idle`].
    pub fn are_pins_queued(&self) -> bool {
        self.pinner.as_ref().is_some_and(Pinner::is_idle)
    }

    /// Like [`Pinner::state`], but also waits for the changes that the server has announced.
    pub fn pin_state(&self) -> PinState {
        let is_catching_up = self.is_catching_up();
        match self.pinner.as_ref().map(Pinner::state) {
            Some(PinState::Complete) if is_catching_up => PinState::Checking,
            state => state.unwrap_or_default(),
        }
    }

    /// Returns true while the server may have pins or files that are about to become known.
    pub fn is_catching_up(&self) -> bool {
        self.fetches_pins() && self.follower.is_catching_up()
    }

    /// See [`Pinner::failure`].
    pub(crate) fn pin_scan_failure(&self) -> Option<fetch::FetchFailure> {
        self.pinner.as_ref()?.failure()
    }

    /// Asks the server for new versions of pinned files, and retries those that have failed.
    pub fn refresh_pins(&self) {
        let Some(pinner) = &self.pinner else { return };
        if pinner.state() == PinState::None {
            return;
        }

        if self.connection_failure().is_some() {
            self.reconnect_now();
        } else {
            self.follower.notify_changes();
        }
        pinner.retry_now();
    }

    /// Returns true if the mirror fetches files unasked, which a view of the past does not.
    pub(crate) fn fetches_pins(&self) -> bool {
        self.pinner.is_some()
    }

    /// Returns the current emblems of the project's files.
    pub fn emblems(&self) -> Result<Emblems<'_>> {
        Emblems::new(&self.drive, &self.mirror, self.are_pins_queued())
    }

    /// See [`Mirror::load_tree`].
    pub fn load_tree(&self, top: NodeId) -> Result<()> {
        self.mirror.load_tree(top)
    }

    /// See [`Mirror::is_project_gone`].
    pub fn is_project_gone(&self) -> bool {
        self.mirror.is_project_gone()
    }

    /// Checks for a new login, and returns the changes that are held because of one.
    pub fn held_changes(&self) -> Result<Option<HeldChanges>> {
        let login = self.login.reload();
        if let Err(error) = login.and_then(|login| self.mirror.set_device(&login.device_id)) {
            // The connection repeats the check before it uses a new login.
            tracing::debug!(%error, "cannot check for a new login");
        }
        self.mirror.held_changes()
    }

    /// Returns true if the desktop's trash may have the only copy of a file.
    pub fn has_unsent_trash(&self) -> bool {
        let mut items = larder_drive::desktop_trash::unsent_items(self.drive.catalog());
        items.next().is_some()
    }

    /// See [`larder_sync::find_last_copy`].
    pub fn find_last_copy(&self) -> Result<Option<Name>> {
        // The session's own connection rejects the query while uploads are paused.
        let server = HttpOrigin::new(self.login.connection()?, &self.id);
        larder_sync::find_last_copy(&self.deps, &server)
    }

    /// See [`Mirror::was_server_restored`].
    pub fn was_server_restored(&self) -> Result<bool> {
        self.mirror.was_server_restored()
    }

    /// Returns the number of times that the connection to the server has been lost since startup.
    pub fn disconnects(&self) -> u64 {
        self.follower.disconnects()
    }

    /// Returns when the mirror was last known to be fully caught up with the server, or `None` if
    /// it has not been since startup.
    pub fn synced_at(&self) -> Option<Timestamp> {
        self.follower.synced_at()
    }

    /// Returns why attempts to reach the server are failing, or `None` if the last one succeeded.
    pub fn connection_failure(&self) -> Option<FeedFailure> {
        self.follower.failure()
    }

    /// Returns an explanation if files cannot be changed yet because the server has not granted any
    /// IDs for new nodes.
    pub fn id_grant_error(&self) -> Option<String> {
        self.follower.last_id_error()
    }

    /// Returns the network mode: online, metered or paused.
    pub fn network_mode(&self) -> NetworkMode {
        self.limiter.network_mode()
    }

    /// Applies a network mode that the connection already has.
    pub(crate) fn set_network_mode(&self, mode: NetworkMode) {
        if let Some(fetcher) = self.drive.fetcher() {
            fetcher.set_network_mode(mode);
        }
        self.reconnect_now();
    }

    /// Exchanges changes with the server now, if the mirror is waiting to try again.
    pub fn reconnect_now(&self) {
        self.device_follower.skip_backoff();
        self.follower.skip_backoff();
        self.pusher.retry_now();
    }

    /// Returns the unfiltered local catalog of the project, including entries hidden by rules.
    pub fn unfiltered_catalog(&self) -> &dyn Catalog {
        self.mirror.local()
    }

    /// Like [`RemoteSession::unfiltered_catalog`], but asks the server for unlisted folders.
    pub(crate) fn complete_catalog(&self) -> &dyn Catalog {
        &*self.mirror
    }

    /// Returns the node at `path`, even if a rule hides it.
    ///
    /// # Errors
    /// `NotFound` if the path does not exist. `Unavailable` if a folder on the path has not been
    /// listed yet, and the server is unreachable.
    pub fn find_unfiltered(&self, path: &DrivePath) -> Result<Node> {
        let mut node = self.mirror.node(NodeId::ROOT)?;
        for name in path.names() {
            node = existing(self.mirror.lookup(node.id, name))?
                .ok_or_else(|| Error::not_found(format!("{path} does not exist")))?;
        }
        Ok(node)
    }

    pub(crate) fn mirror(&self) -> &Mirror {
        &self.mirror
    }

    /// See [`SyncDeps::put_back`].
    pub fn put_back(&self) -> Result<()> {
        self.deps.put_back()
    }

    /// Returns the client for the server.
    pub fn origin(&self) -> &dyn Origin {
        &*self.origin
    }

    /// Returns what the evictor needs to free this project, which users know as `name`. `client`
    /// must be a new connection, because the shared one rejects queries about chunks while uploads
    /// are paused.
    pub(crate) fn free_target(
        &self,
        name: &str,
        device: &DeviceDeps,
        client: &ApiClient,
    ) -> Result<FreeTarget> {
        let client = self.login.guarded_sibling(client, |_| true);
        let server: Arc<dyn Origin> = Arc::new(HttpOrigin::new(client, &self.id));
        let projects = &device.maintenance.projects;
        Ok(FreeTarget {
            name: name.to_owned(),
            deps: self.deps.clone(),
            catalog: projects.other_catalog(self.number, self.drive.now())?,
            server: (!self.is_past()).then_some(server),
        })
    }

    /// Returns the underlying HTTP client, whose calls are not counted in the metrics. Used for
    /// status reports.
    pub fn http(&self) -> &Arc<HttpOrigin> {
        &self.http
    }

    /// Replaces this device's rules, both locally and on the server, provided that their version is
    /// still `expected_version`.
    ///
    /// # Errors
    /// Errors from [`Origin::set_rules`], and index errors.
    pub fn set_rules(
        &self,
        drive: &Drive,
        expected_version: u64,
        text: &str,
    ) -> Result<RulesRecord> {
        let update = drive.begin_rules_update();
        let record = self.origin.set_rules(None, expected_version, text)?;
        update.apply(&record, self.mirror.local())?;
        Ok(record)
    }

    /// Stops exchanging chunks with peers, for the rest of the session.
    pub(crate) fn stop_peer_exchange(&self) {
        if let Some((socket, _)) = self.peers.get() {
            socket.stop();
        }
    }

    /// Stops syncing in both directions.
    pub fn stop(&self) {
        self.pusher.stop();
        self.stop_peer_exchange();
        // Stopping the follower cancels all calls to the server. If they were canceled any earlier,
        // the follower would mistake that for a lost connection.
        self.follower.stop();
        if let Some(pinner) = &self.pinner {
            pinner.stop();
        }
        self.pusher.shut_down();
        self.drive.stop_fetching();
    }
}

impl Drop for RemoteSession {
    fn drop(&mut self) {
        // Each worker also stops when it is dropped, but not in the right order.
        self.stop();
    }
}
