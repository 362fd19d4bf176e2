//! Keeps the mirror of a server's project in sync: follows the server, and sends local changes.

use super::address::RemoteAddress;
use super::credentials::RegisteredServer;
use super::direct::{DirectParts, DirectServer};
use crate::{actor, random};
use larder_core::{Error, Result, Timestamp};
use larder_drive::maintenance::Maintenance;
use larder_drive::{
    Clock, Drive, DriveParts, DriveSettings, Fetch, FilteredCatalog, Placements, Worker, fetch,
};
use larder_http::bandwidth::limit_table::LimitTable;
use larder_http::bandwidth::limiter::{Limiter, LimiterStop};
use larder_http::bandwidth::meter::BandwidthMeter;
use larder_http::system::clock::day;
use larder_policy::{NetworkMode, Rate};
use larder_protocol::{Origin, RulesRecord};
use larder_remote::{CallCounts, CountedOrigin, HttpOrigin, PeerSocket, PeersStatus};
use larder_store::kv_catalog::Transactional;
use larder_store::{Catalog, ChunkStore};
use larder_sync::{
    ConflictPolicy, ConflictSettings, FeedFollower, GivenChunks, Label, Mirror, Pinner, Publication,
    PublishSettings, PublishStatus, Pusher, SyncParts,
};
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};

/// The parts from which a mirror is built.
pub struct MirrorParts {
    /// The local catalog, with the outbox.
    pub kept: Arc<dyn Transactional>,
    /// The parts of the drive, without a mirror.
    pub drive: DriveParts,
    /// Stores fetched chunks.
    pub fetched: Arc<dyn ChunkStore>,
}

pub struct MirrorSettings {
    pub drive: DriveSettings,
    pub fetch: fetch::FetchSettings,
    /// The policy that chooses a file's content if both sides changed it.
    pub policy: ConflictPolicy,
    /// True if files that rules pin are fetched.
    pub keeps_pinned: bool,
}

/// Keeps a mirror and its server in sync.
pub struct RemoteSession {
    /// Name of this device at the server.
    pub device: String,
    /// URL of the server.
    server: String,
    mirror: Arc<Mirror>,
    parts: SyncParts,
    /// The publication of a local folder, if there is one.
    publication: OnceLock<Publication>,
    /// The connection that introduces peers, and the listener for them, if this device has peers.
    peers: OnceLock<(PeerSocket, Option<DirectServer>)>,
    http: Arc<HttpOrigin>,
    /// The same server, for all calls.
    origin: Arc<CountedOrigin>,
    follower: FeedFollower,
    /// Sends local changes to the server.
    pub pusher: Pusher,
    /// Fetches what rules pin.
    pinner: Option<Pinner>,
    /// Enforces bandwidth limits.
    pub limiter: Arc<Limiter>,
    _running: Worker<LimiterStop>,
}

impl RemoteSession {
    /// Opens the mirror of the project at `address`.
    ///
    /// # Errors
    /// `Denied` if this machine is not a device of the server; the first time also errors from reaching the
    /// server.
    pub fn open(
        address: &RemoteAddress,
        parts: MirrorParts,
        settings: MirrorSettings,
    ) -> Result<(Arc<Drive>, Self)> {
        let MirrorParts { kept, drive: parts, fetched } = parts;
        let server = RegisteredServer::load(&address.server)?;
        let set = LimitTable::saved(&*parts.catalog)?;
        let mode = set.network_mode;
        let opened: Arc<OnceLock<Weak<Drive>>> = Arc::default();
        let of = opened.clone();
        let limiter = Limiter::with(set, move |file| {
            let drive = of.get()?.upgrade()?;
            drive.fetching()?.limit_of(file).map(Rate::new)
        });
        let running = limiter.spawn()?;
        let meter = BandwidthMeter::new(limiter.top().clone(), limiter.accounts().clone());
        let http = Arc::new(server.origin(address.lasting_project(), Arc::new(meter))?);
        http.set_network_mode(mode);
        let counted = Arc::new(CountedOrigin::new(http.clone()));
        let origin: Arc<dyn Origin> = counted.clone();
        let mut run = [0; 8];
        (parts.random)(&mut run);
        let run = u64::from_be_bytes(run);
        let mirror = Arc::new(Mirror::open(kept, origin.clone(), || Clock::system().now(), run)?);
        let placements = Arc::new(Placements::load(&*parts.catalog)?);
        let catalog = Arc::new(FilteredCatalog::new(mirror.clone(), placements.clone()));
        let parts = DriveParts { catalog, ..parts };
        let for_fetch = DriveParts {
            chunks: fetched,
            catalog: parts.catalog.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
        };
        let fetch = Fetch::start(origin.clone(), &for_fetch, settings.fetch)?;
        let drive = Drive::open_remote(parts, settings.drive, fetch, placements)?;
        // Assigned only here, so it cannot fail.
        let _ = opened.set(Arc::downgrade(&drive));
        if let Some(fetch) = drive.fetching() {
            fetch.set_network_mode(mode);
            let limiter = limiter.clone();
            fetch.set_sending_times(Box::new(move || limiter.sends_again_at()));
        }
        let device = server.device.clone();
        let label: Label = Box::new(move |at| format!("conflict from {device}, {}", day(at)));
        let device = server.device.clone();
        let recovered: Label = Box::new(move |at| format!("Recovered from {device}, {}", day(at)));
        let actor = actor::server();
        let parts = SyncParts::new(drive.clone(), mirror.clone(), origin, actor);
        let follower = FeedFollower::start(parts.clone())?;
        let pusher =
            Pusher::start(parts.clone(), ConflictSettings { label, recovered, policy: settings.policy })?;
        let pinner = if settings.keeps_pinned { Pinner::start(drive.clone())? } else { None };
        let session = Self {
            device: server.device,
            server: server.url,
            mirror,
            parts,
            publication: OnceLock::new(),
            peers: OnceLock::new(),
            http,
            origin: counted,
            follower,
            pusher,
            pinner,
            limiter,
            _running: running,
        };
        Ok((drive, session))
    }

    /// Publishes a local folder in the project until the session ends.
    ///
    /// # Errors
    /// `Denied` if the user may only read; `Conflict` if a folder is published already; errors from starting
    /// threads.
    pub fn publish(&self, settings: PublishSettings) -> Result<()> {
        if !self.is_writable() {
            return Err(Error::denied("this user may only read"));
        }
        let publication = Publication::start(self.parts.clone(), settings)?;
        let published = self.publication.set(publication);
        published.map_err(|_| {
            let what = "another folder is published with this data directory";
            Error::conflict(what).advise("choose another directory with --data")
        })
    }

    /// Exchanges chunks of the mirror that `jobs` maintain with its peers, and listens for them from `port`
    /// on. The directory `data` keeps their list and a certificate. Must run on a tokio runtime.
    pub fn meet_peers(&self, jobs: &Maintenance, data: &Path, port: u16) -> Result<()> {
        self.http.keep_peers_in(data, Clock::system());
        let given = Arc::new(GivenChunks::new(jobs, self.publication.get(), random::fill));
        let socket = PeerSocket::start(&self.http, Some(given.clone()), random::jitter)?;
        let pace = Arc::new(BandwidthMeter::new(self.limiter.top().clone(), self.limiter.accounts().clone()));
        let parts = DirectParts { given, pace, origin: self.http.clone(), server: self.server.clone() };
        // A mount works without it, and still takes chunks.
        let listener = DirectServer::start(data, port, parts)
            .inspect_err(|error| tracing::warn!(%error, "cannot listen for peers"));
        self.peers.get_or_init(|| (socket, listener.ok()));
        Ok(())
    }

    /// Returns from where chunks have come, if this device has peers.
    pub fn peers(&self) -> Option<PeersStatus> {
        self.peers.get().map(|_| self.http.peers().status())
    }

    /// Returns the state of the published folder, if there is one.
    pub fn published(&self) -> Option<PublishStatus> {
        self.publication.get().map(Publication::status)
    }

    /// Returns true if files can be changed on this device.
    pub fn is_writable(&self) -> bool {
        self.mirror.is_writable()
    }

    /// Returns the URL of the server.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Returns how often the connection to the server was lost since the start.
    pub fn disconnects(&self) -> u64 {
        self.follower.disconnects()
    }

    /// Returns when the mirror was last known to have all changes of the server, if that was since the start.
    pub fn synced_at(&self) -> Option<Timestamp> {
        self.follower.synced_at()
    }

    /// Returns why the server could not be reached at the last attempt, or `None` if it could, and in offline
    /// mode.
    pub fn trouble(&self) -> Option<String> {
        if self.network_mode() == NetworkMode::Offline { None } else { self.follower.trouble() }
    }

    /// Returns why files cannot be changed yet: the server has granted no ids for new ones.
    pub fn id_trouble(&self) -> Option<String> {
        self.follower.id_trouble()
    }

    /// Returns the name and the counters of each kind of call to the server.
    pub fn calls(&self) -> impl Iterator<Item = (&'static str, &CallCounts)> {
        self.origin.calls()
    }

    /// Returns the network mode: online, metered or offline.
    pub fn network_mode(&self) -> NetworkMode {
        self.limiter.network_mode()
    }

    /// Changes the network mode.
    pub fn set_network_mode(&self, drive: &Drive, mode: NetworkMode) {
        // The connection must be closed before the others learn about it, and open before they retry.
        self.http.set_network_mode(mode);
        if let Some(fetch) = drive.fetching() {
            fetch.set_network_mode(mode);
        }
        self.follower.retry_now();
        self.pusher.retry_now();
    }

    /// Returns the server's state of the project, including hidden names.
    pub fn known(&self) -> &dyn Catalog {
        self.mirror.local()
    }

    /// Returns the client of the server.
    pub fn origin(&self) -> &dyn Origin {
        &*self.origin
    }

    /// Returns the same client for reports, whose calls are not counted.
    pub fn http(&self) -> &HttpOrigin {
        &self.http
    }

    /// Replaces the rules of this device, here and at the server, if their version is still `was`.
    ///
    /// # Errors
    /// Errors from [`Origin::set_rules`] and of the index.
    pub fn set_rules(&self, drive: &Drive, was: u64, text: &str) -> Result<RulesRecord> {
        let update = drive.begin_rules_update();
        let ruled = self.origin.set_rules(None, was, text)?;
        update.adopt(&ruled, self.mirror.local())?;
        Ok(ruled)
    }

    /// Stops both directions.
    pub fn end(&self) {
        self.pusher.stop();
        if let Some((socket, listener)) = self.peers.get() {
            listener.iter().for_each(DirectServer::end);
            socket.end();
        }
        if let Some(publication) = self.publication.get() {
            publication.end();
        }
        // This ends all calls to the server. If they ended earlier, the follower would take that for a lost
        // connection.
        self.follower.end();
        self.pinner.iter().for_each(Pinner::end);
        self.pusher.end();
    }
}
