//! The drive itself: its parts, commits with their lock and privilege checks, and notifications. The modules
//! add its operations.
//!
//! Only committed versions exist here: [`mount`](crate::mount) has the changes of open files. Whether a user
//! may open the drive is decided before, in `larder-team`.

mod attribute_limit;
pub(crate) mod content;
mod copied_from;
pub(crate) mod copy;
mod favourites;
mod file_counter;
pub(crate) mod filtered;
pub(crate) mod hashes;
pub(crate) mod held;
pub(crate) mod local_state;
mod parts;
pub(crate) mod project_drives;
pub(crate) mod purge;
pub(crate) mod quota;
pub(crate) mod read;
pub(crate) mod search;
mod shared_time;
pub(crate) mod sorted;
pub(crate) mod steps;
pub(crate) mod tree;
pub(crate) mod unnamed_file;
pub(crate) mod upload;

use crate::actor::Authors;
use crate::cache::Caches;
use crate::device_rules::Placements;
use crate::events::{CommitEvent, Subscribers, Subscription};
use crate::fetch::Fetch;
use crate::horizon::{Horizon, SnapshotPin};
use crate::locks::Locks;
use crate::names::SearchableNames;
use crate::privileges::{Privileges, RestoredPrivileges};
use crate::{Actor, Door, DriveParts, DriveSettings, FilesInUse, KeyedLocks, UnsavedFiles};
use file_counter::FileCounter;
use hashes::{ContentHasher, ContentHashes};
use larder_core::{OpId, Result};
use larder_protocol::QuotaSpace;
use larder_store::{Catalog, CatalogChange, Commit, Committed, Durability, Expect, Op};
use parking_lot::Mutex;
use project_drives::SharedDriveState;
pub use quota::Usage;
use quota::{NO_QUOTA, SharedQuota, UnfinishedUploads};
use search::recent::RecentFiles;
use shared_time::SharedTime;
use sorted::SortedFolders;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, OnceLock};
use steps::HiddenFolders;

/// A drive. Every door works through it.
///
/// # Examples
/// ```rust
/// use larder_core::{DrivePath, Name, NodeId};
/// use larder_drive::{Actor, Clock, Door, Drive, DriveParts, DriveSettings, WriteTarget};
/// use larder_store::KvCatalog;
/// use larder_store::memory::{MemoryChunks, MemoryKv};
/// use std::sync::Arc;
///
/// let clock = Clock::system();
/// let catalog = Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?);
/// let random = |bytes: &mut [u8]| bytes.fill(7); // a real program needs random bytes
/// let parts = DriveParts { chunks: Arc::new(MemoryChunks::default()), catalog, clock, random };
/// let drive = Drive::open(parts, DriveSettings::default())?;
///
/// let mut upload = drive.upload();
/// upload.write(b"milk, bread")?;
/// let name = Name::new("shopping.txt")?;
/// let target = WriteTarget { parent: NodeId::ROOT, name, expect: Vec::new(), mtime: None, mode: 0o644 };
/// upload.finish(&Actor::new(Door::Dav, 1000, 1000, "anna"), target)?;
///
/// let node = drive.resolve(&DrivePath::parse("/shopping.txt")?)?;
/// assert_eq!(drive.reader(&node)?.read(0, usize::MAX)?, "milk, bread");
/// # Ok::<(), larder_core::Error>(())
/// ```
pub struct Drive {
    parts: DriveParts,
    busy: Arc<FilesInUse>,
    unsaved: Arc<UnsavedFiles>,
    pub(crate) settings: DriveSettings,
    pub(crate) caches: Arc<Caches>,
    pub(crate) locks: Locks,
    pub(crate) privileges: Arc<Privileges>,
    /// The catalog without the filter of rules; `None` on a device, whose catalog is a mirror.
    own_catalog: Option<Arc<dyn Catalog>>,
    /// Lets each user make one large copy at a time, so that the copies of one user cost others no more than
    /// one.
    copy_locks: Arc<KeyedLocks>,
    hidden: Arc<HiddenFolders>,
    pub(crate) subscribers: Subscribers,
    pub(crate) horizon: Horizon,
    pub(crate) known_time: Arc<SharedTime>,
    history_ns: Arc<AtomicI64>,
    quota: Arc<AtomicU64>,
    shared_quota: Option<Arc<dyn SharedQuota>>,
    unfinished: Arc<UnfinishedUploads>,
    file_counter: Arc<FileCounter>,
    sorted: Arc<SortedFolders>,
    hashes: Arc<ContentHashes>,
    /// The hashes for which a request had too little time, the latest first.
    unfinished_hashes: Arc<Mutex<Vec<ContentHasher>>>,
    names: Arc<SearchableNames>,
    recent: Arc<RecentFiles>,
    authors: Arc<Authors>,
    /// The space of the server's project that this drive mirrors, if there is a quota.
    server_space: Arc<Mutex<Option<QuotaSpace>>>,
    /// Fetches chunks that are not on this machine; not set if all of them are.
    pub(crate) fetch: Arc<OnceLock<Fetch>>,
    /// True on a device, which fetches from its server. A server may fetch from devices.
    is_mirror: bool,
    /// The rules that decide which nodes are shown; `None` if all are.
    pub(crate) placements: Option<Arc<Placements>>,
}

impl Drive {
    /// Opens a drive over `parts`.
    pub fn open(parts: DriveParts, settings: DriveSettings) -> Result<Arc<Self>> {
        Self::open_with(parts, settings, None, None)
    }

    /// Opens a drive whose catalog may refer to chunks that its chunk store lacks; `fetch` fetches those. The
    /// catalog in `parts` must be a [`crate::FilteredCatalog`] that uses `placements`.
    ///
    /// # Errors
    /// Same as [`Drive::open`].
    pub fn open_remote(
        parts: DriveParts,
        settings: DriveSettings,
        fetch: Fetch,
        placements: Arc<Placements>,
    ) -> Result<Arc<Self>> {
        Self::open_with(parts, settings, Some(fetch), Some(placements))
    }

    fn open_with(
        parts: DriveParts,
        settings: DriveSettings,
        fetch: Option<Fetch>,
        placements: Option<Arc<Placements>>,
    ) -> Result<Arc<Self>> {
        let shared = SharedDriveState {
            caches: Arc::new(Caches::new(settings.chunk_cache_bytes)),
            copy_locks: Arc::default(),
            known_time: Arc::new(SharedTime::load(&parts, settings.history_ns)?),
            file_counter: Arc::default(),
            sorted: Arc::default(),
            hashes: Arc::default(),
            name_memory: Arc::default(),
        };
        let drive = Self::of_project(parts, settings, shared)?;
        let is_mirror = fetch.is_some();
        let fetch = Arc::new(fetch.map_or_else(OnceLock::new, OnceLock::from));
        Ok(Arc::new(Self { fetch, is_mirror, placements, ..drive }))
    }

    /// Returns the drive of a project that has all its content and shows all its nodes.
    fn of_project(parts: DriveParts, settings: DriveSettings, shared: SharedDriveState) -> Result<Self> {
        let SharedDriveState { caches, copy_locks, known_time, file_counter, sorted, hashes, name_memory } =
            shared;
        Locks::load(&parts, known_time.compare(settings.history_ns).0)?;
        let names = SearchableNames::new(parts.catalog.clone(), name_memory);
        let recent = RecentFiles::new(parts.catalog.clone());
        let is_own = parts.catalog.outbox().is_none();
        let authors = Arc::new(Authors::new(settings.local_name, is_own));
        let own_catalog = is_own.then(|| parts.catalog.clone());
        if is_own {
            hashes.note_opened(&parts);
        }
        let busy = Arc::<FilesInUse>::default();
        let locks = Locks::new(parts.clone(), busy.clone());
        Ok(Self {
            parts,
            busy,
            unsaved: Arc::default(),
            history_ns: Arc::new(AtomicI64::new(settings.history_ns)),
            settings,
            caches,
            locks,
            privileges: Arc::default(),
            own_catalog,
            copy_locks,
            hidden: Arc::default(),
            subscribers: Subscribers::default(),
            horizon: Horizon::default(),
            known_time,
            quota: Arc::new(AtomicU64::new(NO_QUOTA)),
            shared_quota: None,
            unfinished: Arc::default(),
            file_counter,
            sorted,
            hashes,
            unfinished_hashes: Arc::default(),
            names,
            recent,
            authors,
            server_space: Arc::default(),
            fetch: Arc::default(),
            is_mirror: false,
            placements: None,
        })
    }

    /// Returns the WebDAV locks. They bind every door.
    pub fn locks(&self) -> &Locks {
        &self.locks
    }

    /// Commits `ops` as `actor`, after [`crate::privileges`] has removed privileges that the actor may not
    /// set, and notifies subscribers. A commit through another door than a mount returns only when every
    /// mount shows it, except a mount whose kernel does not respond.
    ///
    /// # Errors
    /// `Locked` if a lock or an open file prevents it; `Conflict` if an expectation does not hold; `NoSpace`,
    /// or `Invalid` for a device, if a node would get too many extended attributes; the errors that each
    /// [`Op`] names.
    pub fn commit(
        &self,
        actor: &Actor,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        let committed = match actor.op_id {
            Some(op_id) => self.commit_once(actor, op_id, expect, ops)?,
            None => {
                self.with_holders(expect, ops, |expect, ops| self.commit_checked(actor, None, expect, ops))?
            }
        };
        if durability == Durability::Power {
            self.chunks().sync_to(committed.position)?;
        }
        // The kernel may be waiting for this very request of its mount, so a mount must not wait for its
        // kernel.
        if actor.door != Door::Mount && !committed.changes.is_empty() {
            self.subscribers.flush();
        }
        Ok(committed)
    }

    /// Does the same as [`Drive::commit`], at most once for each `op_id` (the idempotency key). A repeated
    /// call changes nothing and succeeds, even if a lock would refuse the change by then. The commit survives
    /// a crash of this process; [`Drive::wait_durable`] makes any number of them durable.
    ///
    /// # Errors
    /// Same as [`Drive::commit`].
    pub fn commit_once(
        &self,
        actor: &Actor,
        op_id: OpId,
        expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<Committed> {
        if self.catalog().is_done(op_id)? {
            Ok(Committed::default())
        } else {
            self.with_holders(expect, ops, |expect, ops| self.commit_checked(actor, Some(op_id), expect, ops))
        }
    }

    /// Returns once all earlier commits are durable, and visible in every mount whose kernel responds.
    ///
    /// # Errors
    /// Returns errors of [`larder_store::ChunkStore::sync`].
    pub fn wait_durable(&self) -> Result<()> {
        self.chunks().sync()?;
        self.subscribers.flush();
        Ok(())
    }

    /// Commits operations that locks, privileges and limits permit, and notifies all mounts.
    fn commit_checked(
        &self,
        actor: &Actor,
        op_id: Option<OpId>,
        mut expect: Vec<Expect>,
        ops: Vec<Op>,
    ) -> Result<Committed> {
        // Slow checks run before any lock is taken.
        expect.extend(self.expected_size(&ops)?);
        self.catalog().prepare(&ops)?;
        self.subscribers.expect_attrs(actor.mount, &ops);
        attribute_limit::check(self.catalog(), actor, &ops)?;
        let restored = RestoredPrivileges::find(self.catalog(), actor, &ops)?;
        // A request for a lock waits until the commit is made, but not until it is durable.
        let permit = self.locks.permit(actor, &ops)?;
        expect.extend(permit.expected(actor));
        let (turn, ops) = self.privileges.allow(actor, restored, ops)?;
        let _pending = (actor.door != Door::Mount).then(|| self.subscribers.pending_notification());
        let committed = self.apply(op_id, expect, self.authors.sign(actor, ops), Durability::Process)?;
        drop((turn, permit));
        // Notify at once: the commit is already visible.
        self.notify_commit(actor, &committed.changes);
        Ok(committed)
    }

    /// Commits without a lock check, for files that passed it when they were opened.
    pub(crate) fn commit_unchecked(
        &self,
        actor: &Actor,
        mut expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        expect.extend(self.expected_size(&ops)?);
        self.subscribers.expect_attrs(actor.mount, &ops);
        let commit = |expect, ops| self.apply(None, expect, self.authors.sign(actor, ops), durability);
        let committed = self.with_holders(expect, ops, commit)?;
        self.notify_commit(actor, &committed.changes);
        Ok(committed)
    }

    fn notify_commit(&self, actor: &Actor, changes: &[CatalogChange]) {
        self.subscribers.notify(CommitEvent { door: actor.door, mount: actor.mount, changes });
    }

    fn apply(
        &self,
        op_id: Option<OpId>,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        let pending = self.horizon.begin(|| self.now());
        // First, because it must be durable once the commit is.
        self.known_time.note_commit(pending.at());
        self.commit_within_quota(Commit { at: pending.at(), op_id, expect, ops, durability })
    }

    /// Calls `callback` after each commit, on the committing thread; it must neither block nor call the
    /// drive. `settle` must return, in bounded time, once earlier notifications have taken effect. Commits
    /// through other doors than a mount wait for it.
    pub fn subscribe(
        &self,
        callback: Box<dyn Fn(&CommitEvent<'_>) + Send + Sync>,
        settle: Option<Arc<dyn Fn() + Send + Sync>>,
    ) -> Subscription {
        self.subscribers.add(callback, settle, None)
    }

    /// Returns true while a commit that did not come through a mount may be visible, but its notification was
    /// not sent yet.
    pub fn has_pending_notification(&self) -> bool {
        self.subscribers.has_pending_notification()
    }

    /// Returns true if content and names may have to be requested from a server, which takes time.
    pub fn fetches(&self) -> bool {
        self.is_mirror
    }

    /// Returns what fetches chunks from the server; `None` for a drive that mirrors no server.
    pub fn fetching(&self) -> Option<&Fetch> {
        self.fetch.get().filter(|_| self.is_mirror)
    }

    /// Stops fetching. Call it before mounts end: readers that wait for another machine get an error.
    pub fn stop_fetching(&self) {
        if let Some(fetch) = self.fetch.get() {
            fetch.end();
        }
    }

    /// Notifies subscribers that records changed that a device may wait for.
    pub fn notify_records(&self) {
        self.subscribers.notify_records();
    }

    /// Notifies subscribers of changes learnt from a server, without waiting for them.
    pub fn notify(&self, changes: &[CatalogChange]) {
        self.subscribers.notify(CommitEvent { door: Door::Api, mount: 0, changes });
    }

    /// Pins all versions that are current now: none of them is purged before the result is dropped.
    pub fn hold(&self) -> SnapshotPin {
        self.horizon.hold(|| self.now())
    }
}
