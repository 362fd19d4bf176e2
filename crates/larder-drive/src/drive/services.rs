//! Opens a drive: makes its services, and hands them out. No other file sees the fields of a drive.
//!
//! State has three ranges. All projects of a server share `ServerState`. All views of a project, which the
//! rules of devices filter, share `Project`. A view has only the services of its own that show or change
//! names.

use super::commits::CommitParts;
use super::file_counter::FileCounter;
use super::hashes::ContentHashes;
use super::shared_time::SharedTime;
use super::sorted::SortedFolders;
use crate::actor::Authors;
use crate::cache::Caches;
use crate::components::jitter;
use crate::names::NameMemory;
use crate::{
    Actor, Clock, Commits, Contents, DriveParts, DriveSettings, Favourites, Fetch, FilesInUse,
    FilteredCatalog, Hashes, HeldContents, KeyedLocks, Listing, Locks, Placements, Quota, Retention,
    RulesUpdate, Search, SharedQuota, Subscribers, Tree, UnsavedFiles,
};
use larder_core::{DrivePath, Name, Node, NodeId, Result, Timestamp};
use larder_store::{Catalog, ChunkStore, Committed, Durability, Expect, Op};
use std::sync::Arc;

/// Settings of a project's drive.
#[derive(Clone)]
pub struct ProjectSettings {
    /// Retention of replaced and deleted versions, in nanoseconds.
    pub history_ns: i64,
    /// The quota that it shares with other projects.
    pub shared_quota: Option<Arc<dyn SharedQuota>>,
}

/// The state that the drives of all projects of a server share.
#[derive(Clone)]
struct ServerState {
    caches: Arc<Caches>,
    copy_locks: Arc<KeyedLocks>,
    known_time: Arc<SharedTime>,
    file_counter: Arc<FileCounter>,
    sorted: Arc<SortedFolders>,
    hashes: Arc<ContentHashes>,
    name_memory: Arc<NameMemory>,
}

impl ServerState {
    fn new(parts: &DriveParts, settings: &DriveSettings) -> Result<Self> {
        Ok(Self {
            caches: Arc::new(Caches::new(settings.chunk_cache_bytes)),
            copy_locks: Arc::default(),
            known_time: Arc::new(SharedTime::load(parts, settings.history_ns)?),
            file_counter: Arc::default(),
            sorted: Arc::default(),
            hashes: Arc::default(),
            name_memory: Arc::default(),
        })
    }
}

/// What all views of a project share.
struct Project {
    parts: DriveParts,
    settings: DriveSettings,
    server: ServerState,
    busy: Arc<FilesInUse>,
    unsaved: UnsavedFiles,
    quota: Arc<Quota>,
    contents: Contents,
    hashes: Hashes,
    retention: Retention,
}

/// How a project is tied to others.
enum Ties {
    /// It has all its content, and may share a quota with other projects of its server.
    Server(Option<Arc<dyn SharedQuota>>),
    /// It fetches from a server, and shows what the rules of its device allow.
    Device(Fetch, Arc<Placements>),
}

/// A drive. Every door works through it, and through the services that it hands out.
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
    project: Arc<Project>,
    tree: Tree,
    commits: Commits,
    listing: Listing,
    search: Search,
}

impl Drive {
    /// Opens a drive over `parts`.
    pub fn open(parts: DriveParts, settings: DriveSettings) -> Result<Arc<Self>> {
        Self::new(ServerState::new(&parts, &settings)?, parts, settings, Ties::Server(None))
    }

    /// Opens a drive whose catalog may refer to chunks that its chunk store lacks; `fetch` fetches those. The
    /// catalog in `parts` must be a [`FilteredCatalog`] that uses `placements`.
    pub fn open_remote(
        parts: DriveParts,
        settings: DriveSettings,
        fetch: Fetch,
        placements: Arc<Placements>,
    ) -> Result<Arc<Self>> {
        Self::new(ServerState::new(&parts, &settings)?, parts, settings, Ties::Device(fetch, placements))
    }

    /// Opens the drive of another project of the server whose first project this is. They share the cache of
    /// chunks, known time, the locks of large copies, the limits of sorted folders, the turns in which hashes
    /// are computed, and the memory for searches. Locks, files in use and subscribers belong to each project.
    /// So a project must have only one drive: a second one would not know its files in use.
    pub fn beside(&self, parts: DriveParts, settings: ProjectSettings) -> Result<Arc<Self>> {
        let ProjectSettings { history_ns, shared_quota } = settings;
        let settings = DriveSettings { history_ns, ..self.project.settings.clone() };
        Self::new(self.project.server.clone(), parts, settings, Ties::Server(shared_quota))
    }

    fn new(server: ServerState, parts: DriveParts, settings: DriveSettings, ties: Ties) -> Result<Arc<Self>> {
        let (shared_quota, from_server, placements) = match ties {
            Ties::Server(shared_quota) => (shared_quota, None, None),
            Ties::Device(fetch, placements) => (None, Some(fetch), Some(placements)),
        };
        let ServerState { caches, copy_locks, known_time, file_counter, sorted, hashes, name_memory } =
            server.clone();
        let DriveParts { catalog, chunks, clock, .. } = parts.clone();
        Locks::load(&parts, known_time.compare(settings.history_ns).0)?;
        let is_own = catalog.outbox().is_none();
        if is_own {
            hashes.note_opened(&parts);
        }
        let tree = Tree::new(catalog.clone(), placements);
        let busy = Arc::<FilesInUse>::default();
        let quota = Arc::new(Quota::new(&parts, shared_quota, is_own.then_some(file_counter)));
        let held = Arc::new(HeldContents::new(parts.clone()));
        let others = CommitParts {
            locks: Locks::new(parts.clone(), busy.clone()),
            quota: quota.clone(),
            held: held.clone(),
            authors: Authors::new(settings.local_name, is_own),
            known_time: known_time.clone(),
            copy_locks,
        };
        let commits = Commits::new(&parts, others);
        let listing = Listing::new(tree.clone(), is_own.then(|| catalog.clone()), sorted);
        let search = Search::new(tree.clone(), name_memory);
        let hashes = Hashes::new(parts.clone(), held.clone(), hashes);
        let contents = Contents { chunks, caches, tree: tree.clone(), from_server, held };
        let history_ns = settings.history_ns.into();
        let retention = Retention { catalog, clock, commits: commits.clone(), known_time, history_ns };
        let unsaved = UnsavedFiles::default();
        let project = Project { parts, settings, server, busy, unsaved, quota, contents, hashes, retention };
        Ok(Arc::new(Self { project: Arc::new(project), tree, commits, listing, search }))
    }

    /// Returns this drive filtered by a device's rules: same locks, commits and content, but only the names
    /// that the rules show. Only for a drive that has all its content.
    pub fn filtered_by(&self, placements: Arc<Placements>) -> Arc<Self> {
        self.view(FilteredCatalog::new(self.catalog_of_records(), placements.clone()), placements)
    }

    /// Does the same for a single request. Each folder is matched against the rules once and assumed not to
    /// move.
    pub fn filtered_for_request(&self, placements: Arc<Placements>) -> Arc<Self> {
        self.view(FilteredCatalog::for_request(self.catalog_of_records(), placements.clone()), placements)
    }

    /// Returns true if rules decide which names are shown. To create a name may then need a request to the
    /// server, which may have a hidden node of that name.
    pub fn has_rules(&self) -> bool {
        self.placements().is_some_and(|placements| !placements.current().rules.is_empty())
    }

    /// Begins an update of this device's rules. Waits for the present one, if there is one.
    ///
    /// Request the rules from the server only after this call. Then an older answer never replaces a newer
    /// one. Versions do not show which of two answers is older if the server was restored from a backup.
    pub fn begin_rules_update(&self) -> RulesUpdate<'_> {
        let update = self.placements().map(|placements| placements.update());
        RulesUpdate { catalog: self.catalog(), clock: self.clock(), subscribers: self.subscribers(), update }
    }

    /// Returns the view of this drive through a catalog that `placements` filter.
    fn view(&self, catalog: FilteredCatalog, placements: Arc<Placements>) -> Arc<Self> {
        let tree = Tree::new(Arc::new(catalog), Some(placements));
        Arc::new(Self {
            project: self.project.clone(),
            commits: self.commits.for_view(tree.catalog().clone()),
            listing: self.listing.for_view(tree.clone()),
            search: self.search.for_view(tree.clone()),
            tree,
        })
    }

    /// Returns true if `other` is a drive of the same project, perhaps filtered by rules.
    pub(super) fn is_same_project(&self, other: &Drive) -> bool {
        Arc::ptr_eq(&self.project, &other.project)
    }

    /// Returns the committed files and folders.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Returns the way to change them.
    pub fn commits(&self) -> &Commits {
        &self.commits
    }

    /// Returns the WebDAV locks. They bind every door.
    pub fn locks(&self) -> &Locks {
        self.commits.locks()
    }

    /// Returns those who learn of commits.
    pub fn subscribers(&self) -> &Subscribers {
        self.commits.subscribers()
    }

    /// Returns the sorted pages of folders.
    pub fn listing(&self) -> &Listing {
        &self.listing
    }

    /// Returns the search for names and for recent files.
    pub fn search(&self) -> &Search {
        &self.search
    }

    /// Returns the favourites of users.
    pub fn favourites(&self) -> Favourites<'_> {
        Favourites { catalog: self.catalog(), clock: self.clock() }
    }

    /// Returns the end of the history, and the known time.
    pub fn retention(&self) -> &Retention {
        &self.project.retention
    }

    /// Returns the space and its limits.
    pub fn quota(&self) -> &Arc<Quota> {
        &self.project.quota
    }

    /// Returns the verified chunks of files.
    pub fn contents(&self) -> &Contents {
        &self.project.contents
    }

    /// Returns the contents that devices hold.
    pub fn held(&self) -> &HeldContents {
        &self.project.contents.held
    }

    /// Returns the hashes of whole files.
    pub fn hashes(&self) -> &Hashes {
        &self.project.hashes
    }

    /// Returns what fetches chunks from the server; `None` for a drive that mirrors no server.
    pub fn fetching(&self) -> Option<&Fetch> {
        self.project.contents.from_server.as_ref()
    }

    /// Returns the files that mounts have open for writing or locked.
    pub fn files_in_use(&self) -> &FilesInUse {
        &self.project.busy
    }

    /// Returns the files whose written bytes could not be stored.
    pub fn unsaved(&self) -> &UnsavedFiles {
        &self.project.unsaved
    }

    /// Returns the rules that decide which nodes are shown and pinned; `None` for a drive that shows
    /// everything.
    pub fn placements(&self) -> Option<&Arc<Placements>> {
        self.tree.placements()
    }

    /// Returns the catalog. Commits must go through [`Drive::commit`] instead.
    pub fn catalog(&self) -> &dyn Catalog {
        &**self.tree.catalog()
    }

    /// Returns the catalog for versioned records only, which no door shows and no lock binds.
    pub fn catalog_of_records(&self) -> Arc<dyn Catalog> {
        self.tree.catalog().clone()
    }

    /// Returns the chunk store. Reads should go through [`Drive::contents`] instead.
    pub fn chunks(&self) -> &dyn ChunkStore {
        &*self.project.parts.chunks
    }

    /// Returns the clock.
    pub fn clock(&self) -> &Clock {
        &self.project.parts.clock
    }

    /// Returns the current time.
    pub fn now(&self) -> Timestamp {
        self.clock().now()
    }

    /// Returns the jitter of a retry, for [`larder_policy::Retry`].
    pub fn jitter(&self) -> u32 {
        jitter(self.project.parts.random)
    }

    /// Returns the options with which the drive was opened.
    pub(crate) fn settings(&self) -> &DriveSettings {
        &self.project.settings
    }

    /// Returns true if content and names may have to be requested from a server, which takes time.
    pub fn fetches(&self) -> bool {
        self.fetching().is_some()
    }

    /// Stops fetching. Call it before mounts end: readers that wait for another machine get an error.
    pub fn stop_fetching(&self) {
        if let Some(fetch) = self.contents().fetch() {
            fetch.end();
        }
    }
}

/// Short forms of the calls that nearly every request makes.
impl Drive {
    /// Calls [`Tree::node`].
    pub fn node(&self, id: NodeId) -> Result<Node> {
        self.tree.node(id)
    }

    /// Calls [`Tree::lookup`].
    pub fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.tree.lookup(parent, name)
    }

    /// Calls [`Tree::resolve`].
    pub fn resolve(&self, path: &DrivePath) -> Result<Node> {
        self.tree.resolve(path)
    }

    /// Calls [`Tree::path_of`].
    pub fn path_of(&self, id: NodeId) -> Result<DrivePath> {
        self.tree.path_of(id)
    }

    /// Calls [`Commits::commit`].
    pub fn commit(
        &self,
        actor: &Actor,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        durability: Durability,
    ) -> Result<Committed> {
        self.commits.commit(actor, expect, ops, durability)
    }
}
