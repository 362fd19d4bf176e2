//! Keeps the mirror of a server's project in sync, by following the server's change feed and
//! pushing local changes.

use super::blocked_programs::BlockedPrograms;
use super::credentials::RegisteredServer;
use super::peer_server::{PeerServer, PeerServerDeps};
use super::project_url::ProjectUrl;
use super::shared_settings::SharedSettings;
use crate::remote::meter::BandwidthMeter;
use crate::{actor, random};
use larder_client::{CallCounts, CountedOrigin, HttpOrigin, PeerSocket, PeersStatus};
use larder_core::{DrivePath, Error, Node, NodeId, Result, Timestamp, existing};
use larder_device_proto::{Origin, RulesRecord};
use larder_drive::maintenance::Maintenance;
use larder_drive::{
    Clock, Drive, DriveDeps, DriveSettings, Fetcher, FilteredCatalog, Placements, Worker, fetch,
};
use larder_policy::{NetworkMode, Rate};
use larder_server::bandwidth::limit_table::LimitTable;
use larder_server::bandwidth::limiter::{Limiter, LimiterStop};
use larder_server::system::clock::format_day;
use larder_store::kv_catalog::Transactional;
use larder_store::{Catalog, ChunkStore};
use larder_sync::{
    ConflictPolicy, ConflictSettings, FeedFailure, FeedFollower, HeldChanges, LabelFn, Mirror,
    Pinner, Publication, PublishSettings, PublishStatus, Pusher, ServedChunks, SyncDeps,
};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

/// The dependencies of a mirror.
pub struct MirrorDeps {
    /// The local catalog, including the outbox.
    pub local_catalog: Arc<dyn Transactional>,
    /// The drive's dependencies, before the mirror is layered on top of them.
    pub drive: DriveDeps,
    /// The store for fetched chunks.
    pub fetch_store: Arc<dyn ChunkStore>,
}

/// Settings for opening a mirror.
pub struct MirrorSettings {
    /// Settings for the local drive.
    pub drive: DriveSettings,
    /// Settings for fetching chunks from the server.
    pub fetch: fetch::FetchSettings,
    /// How to resolve files that changed both locally and on the server.
    pub policy: ConflictPolicy,
    /// Whether to fetch files that are pinned by rules.
    pub fetch_pinned: bool,
    /// The mirror's data directory, if it inherits the [`SharedSettings`] of a mount of all
    /// projects.
    pub inheriting_data: Option<PathBuf>,
}

/// Keeps a mirror and its server in sync.
pub struct RemoteSession {
    /// This device's name on the server.
    pub device: String,
    /// URL of the server.
    server: String,
    mirror: Arc<Mirror>,
    deps: SyncDeps,
    /// The publication of a local folder, if there is one.
    publication: OnceLock<Publication>,
    /// The connection over which the server tells this device about its peers, and the listener for
    /// those peers. Only set if peer-to-peer transfers are enabled.
    peers: OnceLock<(PeerSocket, Option<PeerServer>)>,
    http: Arc<HttpOrigin>,
    /// A wrapper around `http` that counts calls.
    origin: Arc<CountedOrigin>,
    follower: FeedFollower,
    /// Sends local changes to the server.
    pub pusher: Pusher,
    /// Fetches files that are pinned by rules.
    pinner: Option<Pinner>,
    /// Enforces bandwidth limits.
    pub limiter: Arc<Limiter>,
    _limiter_worker: Worker<LimiterStop>,
}

impl RemoteSession {
    /// Opens the mirror of the project at `project_url`, and starts syncing.
    ///
    /// # Errors
    /// `Denied` if this machine is not registered with the server. Opening a mirror for the first
    /// time can also fail with network errors.
    pub fn open(
        project_url: &ProjectUrl,
        deps: MirrorDeps,
        settings: MirrorSettings,
    ) -> Result<(Arc<Drive>, Self)> {
        let MirrorDeps {
            local_catalog,
            drive: deps,
            fetch_store,
        } = deps;
        let server = RegisteredServer::load(&project_url.server)?;

        let saved_limits = LimitTable::load(&*deps.catalog)?;
        // The limiter reads per-file limits from the drive, but opening the drive needs the
        // limiter. The limiter therefore gets a cell, which is filled once the drive is open.
        let drive_cell: Arc<OnceLock<Weak<Drive>>> = Arc::default();
        let limiter_drive = drive_cell.clone();
        let limiter = Limiter::with_fetch_limits(saved_limits, move |file| {
            let drive = limiter_drive.get()?.upgrade()?;
            drive.fetcher()?.rate_limit(file).map(Rate::new)
        });
        let limiter_worker = limiter.spawn()?;

        let meter = BandwidthMeter(limiter.clone());
        let deadline = settings.fetch.deadline;
        // A new login may be used only after the mirror has held the previous device's changes.
        let mirror_cell: Arc<OnceLock<Weak<Mirror>>> = Arc::default();
        let login_mirror = mirror_cell.clone();
        let accept_device = move |id: &str| {
            let mirror = login_mirror.get().and_then(Weak::upgrade);
            mirror.is_some_and(|mirror| mirror.set_device(id).is_ok())
        };
        let http = Arc::new(
            server
                .guarded_origin(project_url.stable_id(), Arc::new(meter), accept_device)?
                .with_deadline(deadline),
        );
        http.set_network_mode(limiter.network_mode());
        let counted = Arc::new(CountedOrigin::new(http.clone()));
        let origin: Arc<dyn Origin> = counted.clone();

        let mut run_id = [0; 8];
        (deps.random)(&mut run_id);
        let run_id = u64::from_be_bytes(run_id);
        let mirror = Mirror::open(
            local_catalog,
            origin.clone(),
            || Clock::system().now(),
            run_id,
        )?;
        let mirror = Arc::new(mirror.with_deadline(deadline));

        let placements = Arc::new(Placements::load(&*deps.catalog)?);
        let catalog = Arc::new(FilteredCatalog::new(mirror.clone(), placements.clone()));
        let deps = DriveDeps { catalog, ..deps };
        let fetch_deps = DriveDeps {
            chunks: fetch_store,
            catalog: deps.catalog.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
        };
        let fetcher = Fetcher::start(origin.clone(), &fetch_deps, settings.fetch)?;
        match BlockedPrograms::load() {
            Ok(blocked) => fetcher.set_blocked_programs(&blocked.names()),
            // Unsent changes must stay reachable, so the default list has to do.
            Err(error) => tracing::warn!(%error, "cannot read the list of blocked programs"),
        }
        let drive = Drive::open_remote(deps, settings.drive, fetcher, placements)?;
        // Assigned only here, so it cannot fail.
        let _ = drive_cell.set(Arc::downgrade(&drive));

        // Inherit the shared settings before any transfer starts, but after opening the mirror.
        // They may select offline mode, and a new mirror cannot be opened without the server.
        if let Some(data) = &settings.inheriting_data {
            SharedSettings::inherit(data, &drive, &limiter)?;
            http.set_network_mode(limiter.network_mode());
        }
        if let Some(fetcher) = drive.fetcher() {
            fetcher.set_network_mode(limiter.network_mode());
            let limiter = limiter.clone();
            fetcher.set_sending_schedule(Box::new(move || limiter.uploads_resume_at()));
        }

        let device = server.device.clone();
        let label: LabelFn =
            Arc::new(move |at| format!("conflict from {device}, {}", format_day(at)));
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

        // `larder push` has to send these files even if the project is never mounted again. Queue
        // them first, so that they are held too if the device has logged in again.
        drive.recover_open_files();
        mirror.set_device(&server.device_id)?;
        mirror_cell.get_or_init(|| Arc::downgrade(&mirror));

        let follower = FeedFollower::start(deps.clone())?;
        let pusher = Pusher::start(
            deps.clone(),
            ConflictSettings {
                label,
                policy: settings.policy,
            },
        )?;
        let pinner = if settings.fetch_pinned {
            Pinner::start(drive.clone())?
        } else {
            None
        };

        let session = Self {
            device: server.device,
            server: server.url,
            mirror,
            deps,
            publication: OnceLock::new(),
            peers: OnceLock::new(),
            http,
            origin: counted,
            follower,
            pusher,
            pinner,
            limiter,
            _limiter_worker: limiter_worker,
        };
        Ok((drive, session))
    }

    /// Publishes a local folder in the project for the rest of the session.
    ///
    /// # Errors
    /// `Denied` if the user has read-only access, `Conflict` if a folder is already published, and
    /// errors from spawning threads.
    pub fn publish(&self, settings: PublishSettings) -> Result<()> {
        if !self.is_writable() {
            return Err(Error::denied("this user has read-only access"));
        }
        let publication = Publication::start(self.deps.clone(), settings)?;
        let published = self.publication.set(publication);
        published.map_err(|_| {
            let message = "this data directory is already publishing another folder";
            Error::conflict(message).with_hint("choose another directory with --data")
        })
    }

    /// Starts exchanging the chunks of the mirror behind `maintenance` with peers, listening on the
    /// first free port starting at `port`. The peer list and a certificate are stored in the
    /// directory `data`. Must be called on a tokio runtime.
    pub fn start_peer_exchange(
        &self,
        maintenance: &Maintenance,
        data: &Path,
        port: u16,
    ) -> Result<()> {
        self.http.persist_peers_in(data, Clock::system());
        let served = Arc::new(ServedChunks::new(
            maintenance,
            self.publication.get(),
            random::fill,
        ));
        let socket = PeerSocket::start(&self.http, Some(served.clone()), random::jitter)?;

        let limiter = Arc::new(BandwidthMeter(self.limiter.clone()));
        let deps = PeerServerDeps {
            served,
            limiter,
            origin: self.http.clone(),
            server_url: self.server.clone(),
        };
        // Without a listener the mount still works, and can still download chunks from peers.
        let listener = PeerServer::start(data, port, deps)
            .inspect_err(|error| tracing::warn!(%error, "cannot listen for peers"));
        self.peers.get_or_init(|| (socket, listener.ok()));
        Ok(())
    }

    /// Returns the peers and where chunks came from, if peer-to-peer transfers are enabled.
    pub fn peers(&self) -> Option<PeersStatus> {
        let is_enabled = self.peers.get().is_some();
        is_enabled.then(|| self.http.peers().status())
    }

    /// Returns the state of the published folder, if there is one.
    pub fn published(&self) -> Option<PublishStatus> {
        self.publication.get().map(Publication::status)
    }

    /// Returns true if files can be changed on this device.
    pub fn is_writable(&self) -> bool {
        self.mirror.is_writable()
    }

    /// See [`Mirror::load_tree`].
    pub(crate) fn load_tree(&self, top: NodeId) -> Result<()> {
        self.mirror.load_tree(top)
    }

    /// See [`Mirror::is_project_gone`].
    pub fn is_project_gone(&self) -> bool {
        self.mirror.is_project_gone()
    }

    /// Checks for a new login, and returns the changes that are held because of one.
    pub fn held_changes(&self) -> Result<Option<HeldChanges>> {
        let login = RegisteredServer::load(&self.server);
        if let Err(error) = login.and_then(|login| self.mirror.set_device(&login.device_id)) {
            // The connection repeats the check before it uses a new login.
            tracing::debug!(%error, "cannot check for a new login");
        }
        self.mirror.held_changes()
    }

    /// Returns the URL of the server.
    pub fn server(&self) -> &str {
        &self.server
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

    /// Returns why attempts to reach the server are failing. Returns `None` if the last one
    /// succeeded, or in offline mode.
    pub fn connection_failure(&self) -> Option<FeedFailure> {
        if self.network_mode() == NetworkMode::Offline {
            None
        } else {
            self.follower.failure()
        }
    }

    /// Returns an explanation if files cannot be changed yet because the server has not granted any
    /// IDs for new nodes.
    pub fn id_grant_error(&self) -> Option<String> {
        self.follower.last_id_error()
    }

    /// Returns the name and counters for each kind of call to the server.
    pub fn calls(&self) -> impl Iterator<Item = (&'static str, &CallCounts)> {
        self.origin.calls()
    }

    /// Returns the network mode: online, metered or offline.
    pub fn network_mode(&self) -> NetworkMode {
        self.limiter.network_mode()
    }

    /// Changes the network mode.
    pub fn set_network_mode(&self, drive: &Drive, mode: NetworkMode) {
        // Switch the connection first. When going offline, it must be closed before the other
        // components learn of the change. When going online, it must be open before they retry.
        self.http.set_network_mode(mode);
        if let Some(fetcher) = drive.fetcher() {
            fetcher.set_network_mode(mode);
        }
        self.follower.retry_now();
        self.pusher.retry_now();
    }

    /// Asks the server for its changes now, if the mirror is waiting to reconnect.
    pub fn reconnect_now(&self) {
        self.follower.skip_backoff();
    }

    /// Returns the unfiltered local catalog of the project, including entries hidden by rules.
    pub fn unfiltered_catalog(&self) -> &dyn Catalog {
        self.mirror.local()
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

    /// Returns the client for the server.
    pub fn origin(&self) -> &dyn Origin {
        &*self.origin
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

    /// Stops syncing in both directions.
    pub fn stop(&self) {
        self.pusher.stop();
        if let Some((socket, listener)) = self.peers.get() {
            if let Some(listener) = listener {
                listener.stop();
            }
            socket.stop();
        }
        if let Some(publication) = self.publication.get() {
            publication.stop();
        }
        // Stopping the follower cancels all calls to the server. If they were canceled any earlier,
        // the follower would mistake that for a lost connection.
        self.follower.stop();
        if let Some(pinner) = &self.pinner {
            pinner.stop();
        }
        self.pusher.shut_down();
    }
}

impl Drop for RemoteSession {
    fn drop(&mut self) {
        // Each worker also stops when it is dropped, but not in the right order.
        self.stop();
    }
}
