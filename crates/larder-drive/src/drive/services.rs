//! Opens a drive, constructs its services and provides accessors for them. The fields of `Drive`
//! are private to this file.
//!
//! One project can have several `Drive` values, called views. For example, [`Drive::filtered_by`]
//! returns a view that hides what a device's rules exclude. State therefore has three scopes:
//!
//! - `ServerState` is shared by all projects of a server.
//! - `ProjectState` is shared by the views of one project.
//! - `Drive` itself holds the services that depend on which names are visible.
//!
//! A view of the past ([`Drive::at`]) is the exception. It shows a different tree, so it has its
//! own `ProjectState`, but it reads the same chunks as the present.

use super::commits::CommitDeps;
use super::file_counter::FileCounter;
use super::hashes::BackgroundHasher;
use super::hidden_files::{HiddenFiles, HidingCatalog};
use super::holds::HistoryHolds;
use super::media::Media;
use super::media::timeline::Timeline;
use super::opened::{OpenedFiles, OpenedState};
use super::shared_time::SharedTime;
use super::sorted::FolderIndexCache;
use crate::actor::Authors;
use crate::cache::Caches;
use crate::components::jitter;
use crate::conflict::LabelFn;
use crate::indexing::IndexMemory;
use crate::names::SearchMemory;
use crate::removed_names::{RemovedNames, RemovedNamesMemory};
use crate::runs::{RunWriter, Runs};
use crate::{
    Actor, Clock, Commits, Contents, DriveDeps, DriveSettings, Favorites, Fetcher, FilesInUse,
    FilteredCatalog, Hashes, HostedContents, KeyedLocks, Listing, Locks, Placements, Quota,
    Retention, RulesUpdate, Search, SharedQuota, Subscribers, Tree, UnsavedFiles,
};
use larder_core::{DrivePath, Name, Node, NodeId, Result, Timestamp};
use larder_store::{Catalog, ChunkStore, Committed, Durability, Expect, Op};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

/// Settings of a project's drive.
#[derive(Clone)]
pub struct ProjectSettings {
    /// Retention of replaced and deleted versions, in nanoseconds.
    pub history_ns: i64,
    /// The quota that the project shares with other projects.
    pub shared_quota: Option<Arc<dyn SharedQuota>>,
}

/// Approves a download of about this many bytes from the backup, or fails the read. May block.
pub type FetchMeter = Box<dyn Fn(u64) -> Result<()> + Send + Sync>;

/// The state that the drives of all projects of a server share.
#[derive(Clone)]
struct ServerState {
    caches: Arc<Caches>,
    runs: Arc<Runs>,
    copy_locks: Arc<KeyedLocks>,
    known_time: Arc<SharedTime>,
    file_counter: Arc<FileCounter>,
    folder_indexes: Arc<FolderIndexCache>,
    background_hasher: Arc<BackgroundHasher>,
    search_memory: Arc<SearchMemory>,
    timeline_memory: Arc<IndexMemory<Timeline>>,
    removed_names_memory: Arc<RemovedNamesMemory>,
}

impl ServerState {
    fn new(deps: &DriveDeps, settings: &DriveSettings) -> Result<Self> {
        let caches = Arc::new(Caches::new(settings.chunk_cache_bytes));
        Ok(Self {
            runs: Arc::new(Runs::new(caches.clone())),
            caches,
            copy_locks: Arc::default(),
            known_time: Arc::new(SharedTime::load(deps, settings.history_ns)?),
            file_counter: Arc::default(),
            folder_indexes: Arc::default(),
            background_hasher: Arc::default(),
            search_memory: Arc::default(),
            timeline_memory: Arc::default(),
            removed_names_memory: Arc::default(),
        })
    }
}

/// The state that all views of a project share.
struct ProjectState {
    deps: DriveDeps,
    settings: DriveSettings,
    server: ServerState,
    files_in_use: Arc<FilesInUse>,
    conflict_label: OnceLock<LabelFn>,
    unsaved: UnsavedFiles,
    opened: Arc<OpenedState>,
    quota: Arc<Quota>,
    contents: Contents,
    hashes: Hashes,
    media: Arc<Media>,
    timeline: Arc<Timeline>,
    retention: Retention,
    /// For a view of the past: the drive of the present, and the time that the view shows.
    past: Option<(Arc<Drive>, Timestamp)>,
    past_views: Mutex<PastViews>,
}

/// The open views of a project's past.
#[derive(Default)]
pub(crate) struct PastViews {
    pub(crate) views: BTreeMap<Timestamp, Weak<Drive>>,
    /// Shared by all views, and freed with the last one.
    pub(crate) removed_names: Weak<RemovedNames>,
    /// Keeps `removed_names` once something other than a view has needed it.
    kept_names: Option<Arc<RemovedNames>>,
}

/// Whether a drive runs on a server or on a device.
enum DriveRole {
    /// The drive stores its own content, and may share a quota with other projects on its server.
    Server {
        shared_quota: Option<Arc<dyn SharedQuota>>,
    },
    /// The drive fetches content from a server, and shows only what the device's rules allow.
    Device(Fetcher, Arc<Placements>),
}

/// A project's file tree and its services. Every frontend accesses files through a `Drive`.
///
/// # Examples
/// ```rust
/// use larder_core::{DrivePath, Name, NodeId};
/// use larder_drive::{Actor, Clock, Frontend, Drive, DriveDeps, DriveSettings, WriteTarget};
/// use larder_store::KvCatalog;
/// use larder_store::memory::{MemoryChunks, MemoryKv};
/// use std::sync::Arc;
///
/// let clock = Clock::system();
/// let catalog = Arc::new(KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0))?);
/// let random = |bytes: &mut [u8]| bytes.fill(7); // a real program needs random bytes
/// let parts = DriveDeps { chunks: Arc::new(MemoryChunks::default()), catalog, clock, random };
/// let drive = Drive::open(parts, DriveSettings::default())?;
///
/// let mut upload = drive.upload();
/// upload.write(b"milk, bread")?;
/// let name = Name::new("shopping.txt")?;
/// let target = WriteTarget { parent: NodeId::ROOT, name, expect: Vec::new(), mtime: None, mode: 0o644 };
/// upload.finish(&Actor::new(Frontend::Dav, 1000, 1000, "anna"), target)?;
///
/// let node = drive.resolve(&DrivePath::parse("/shopping.txt")?)?;
/// assert_eq!(drive.reader(&node)?.read(0, usize::MAX)?, "milk, bread");
/// # Ok::<(), larder_core::Error>(())
/// ```
pub struct Drive {
    project: Arc<ProjectState>,
    tree: Tree,
    commits: Commits,
    listing: Listing,
    search: Search,
    fetch_meter: Option<FetchMeter>,
}

impl Drive {
    /// Opens a drive over `deps`.
    pub fn open(deps: DriveDeps, settings: DriveSettings) -> Result<Arc<Self>> {
        Self::new(
            ServerState::new(&deps, &settings)?,
            deps,
            settings,
            DriveRole::Server { shared_quota: None },
        )
    }

    /// Opens a drive whose catalog may refer to chunks that its chunk store lacks; `fetcher`
    /// fetches those. The catalog in `deps` must be a [`FilteredCatalog`] that uses `placements`.
    pub fn open_remote(
        deps: DriveDeps,
        settings: DriveSettings,
        fetcher: Fetcher,
        placements: Arc<Placements>,
    ) -> Result<Arc<Self>> {
        Self::new(
            ServerState::new(&deps, &settings)?,
            deps,
            settings,
            DriveRole::Device(fetcher, placements),
        )
    }

    /// Opens another project's drive on the same server. Call this on the drive of the server's
    /// first project.
    ///
    /// The drives share the chunk cache, known time, large-copy locks, background hashing, and the
    /// memory budgets for sorted listings, search and views of the past. Locks, files in use and
    /// subscribers are per drive, so each project must be opened only once. A second drive would
    /// not know which files are in use.
    pub fn open_sibling(&self, deps: DriveDeps, settings: ProjectSettings) -> Result<Arc<Self>> {
        let ProjectSettings {
            history_ns,
            shared_quota,
        } = settings;
        let settings = DriveSettings {
            history_ns,
            ..self.project.settings.clone()
        };
        Self::new(
            self.project.server.clone(),
            deps,
            settings,
            DriveRole::Server { shared_quota },
        )
    }

    /// Returns the function that fills a slice with unpredictable bytes.
    pub fn random_source(&self) -> fn(&mut [u8]) {
        self.project.deps.random
    }

    /// Like [`Drive::open_remote`], for one of the projects of a device. The new drive has this
    /// drive's settings, and shares its caches.
    pub fn open_remote_sibling(
        &self,
        deps: DriveDeps,
        fetcher: Fetcher,
        placements: Arc<Placements>,
    ) -> Result<Arc<Self>> {
        Self::new(
            self.project.server.clone(),
            deps,
            self.project.settings.clone(),
            DriveRole::Device(fetcher, placements),
        )
    }

    fn new(
        server: ServerState,
        deps: DriveDeps,
        settings: DriveSettings,
        role: DriveRole,
    ) -> Result<Arc<Self>> {
        let (shared_quota, server_fetcher, placements) = match role {
            DriveRole::Server { shared_quota } => (shared_quota, None, None),
            DriveRole::Device(fetcher, placements) => (None, Some(fetcher), Some(placements)),
        };
        let ServerState {
            caches,
            copy_locks,
            known_time,
            file_counter,
            folder_indexes,
            background_hasher,
            search_memory,
            ..
        } = server.clone();
        let DriveDeps {
            catalog,
            chunks,
            clock,
            ..
        } = deps.clone();

        // Restore the WebDAV locks of the previous process. They expire by the accepted time, which
        // is the clock's time except for implausible jumps.
        let (accepted_time, _clock_ahead) = known_time.compare(settings.history_ns);
        Locks::load_into_catalog(&deps, accepted_time)?;

        // Only a device has an outbox.
        let is_server = catalog.outbox().is_none();
        if is_server {
            background_hasher.register(&deps);
        }

        let tree = Tree::new(catalog.clone(), placements.clone());
        let files_in_use = Arc::<FilesInUse>::default();
        let quota = Arc::new(Quota::new(
            &deps,
            shared_quota,
            is_server.then_some(file_counter),
        ));
        let hosted = Arc::new(HostedContents::new(deps.clone()));
        let commit_deps = CommitDeps {
            locks: Locks::new(deps.clone(), files_in_use.clone()),
            quota: quota.clone(),
            hosted: hosted.clone(),
            authors: Authors::new(settings.local_name, settings.owner.clone(), is_server),
            known_time: known_time.clone(),
            copy_locks,
            placements,
        };
        let commits = Commits::new(&deps, commit_deps);
        // A crash may have come between a change and the review that follows it.
        if !is_server && let Err(error) = commits.removed_folders().review_all() {
            tracing::warn!(%error, "a removed folder may stay hidden until the next start");
        }
        if is_server && let Err(error) = commits.stored_rules().load() {
            tracing::warn!(%error, "rules may not follow their folders until the next start");
        }

        let media = Arc::new(Media {
            catalog: catalog.clone(),
            chunks: chunks.clone(),
            clock: clock.clone(),
            hosted: Some(hosted.clone()),
        });
        let timeline = Timeline::new(
            catalog.clone(),
            media.clone(),
            server.timeline_memory.clone(),
        );
        let listing = Listing::new(
            tree.clone(),
            is_server.then(|| catalog.clone()),
            folder_indexes,
            &media,
        );
        let search = Search::new(tree.clone(), search_memory);

        let opened = Arc::<OpenedState>::default();
        if let Some(fetcher) = &server_fetcher {
            let (opened, catalog, clock) = (opened.clone(), catalog.clone(), clock.clone());
            fetcher.set_document_listener(Box::new(move |file| {
                opened.add_document(&*catalog, &clock, file)
            }));
        }

        let hashes = Hashes::new(deps.clone(), hosted.clone(), background_hasher);
        let contents = Contents {
            chunks,
            caches,
            tree: tree.clone(),
            server_fetcher,
            hosted,
        };
        let history_ns = settings.history_ns.into();
        let retention = Retention {
            catalog,
            clock,
            commits: commits.clone(),
            known_time,
            history_ns,
            holds: HistoryHolds::default(),
        };

        let unsaved = UnsavedFiles::default();
        let project = ProjectState {
            deps,
            settings,
            server,
            files_in_use,
            conflict_label: OnceLock::new(),
            unsaved,
            opened,
            quota,
            contents,
            hashes,
            media,
            timeline,
            retention,
            past: None,
            past_views: Mutex::default(),
        };
        Ok(Arc::new(Self {
            project: Arc::new(project),
            tree,
            commits,
            listing,
            search,
            fetch_meter: None,
        }))
    }

    /// Returns a view of this drive that shows only the names allowed by a device's rules. The view
    /// shares locks, commits and content with this drive. Only valid for a drive that stores all
    /// its content locally.
    pub fn filtered_by(&self, placements: Arc<Placements>) -> Arc<Self> {
        self.view(
            FilteredCatalog::new(self.shared_catalog(), placements.clone()),
            placements,
        )
    }

    /// Like [`Drive::filtered_by`], for a single request. Each folder is matched against the rules
    /// once and assumed not to move.
    pub fn filtered_for_request(&self, placements: Arc<Placements>) -> Arc<Self> {
        self.view(
            FilteredCatalog::for_request(self.shared_catalog(), placements.clone()),
            placements,
        )
    }

    /// Returns a view of this drive without the files that `hidden` hides. The view shares locks,
    /// commits and content with this drive.
    pub fn hiding(&self, hidden: Arc<dyn HiddenFiles>) -> Arc<Self> {
        let catalog = HidingCatalog {
            inner: self.shared_catalog(),
            hidden: hidden.clone(),
        };
        let tree = Tree::new(Arc::new(catalog), self.placements().cloned());
        Arc::new(Self {
            project: self.project.clone(),
            commits: self.commits.for_view(tree.catalog().clone()),
            listing: self.listing.for_view(tree.clone()).hiding(hidden),
            search: self.search.for_view(tree.clone()),
            tree,
            fetch_meter: None,
        })
    }

    /// Returns the same view, with [readers](Drive::reader) that ask `meter` before they fetch an
    /// offloaded chunk. Views that are derived from the result are not metered.
    pub fn metered(&self, meter: FetchMeter) -> Arc<Self> {
        Arc::new(Self {
            project: self.project.clone(),
            tree: self.tree.clone(),
            commits: self.commits.clone(),
            listing: self.listing.for_view(self.tree.clone()),
            search: self.search.for_view(self.tree.clone()),
            fetch_meter: Some(meter),
        })
    }

    pub(crate) fn fetch_meter(&self) -> Option<&FetchMeter> {
        self.fetch_meter.as_ref()
    }

    /// Returns true if selective sync rules apply. Creating a name may then require a request to
    /// the server, which may have a hidden node with that name.
    pub fn has_rules(&self) -> bool {
        self.placements()
            .is_some_and(|placements| !placements.current().rules.is_empty())
    }

    /// Starts an update of this device's rules, waiting for any update in progress to finish.
    ///
    /// Request the rules from the server only after this call, so that an older response never
    /// overwrites a newer one. Rule versions cannot be used for ordering, because the server may
    /// have been restored from a backup.
    pub fn begin_rules_update(&self) -> RulesUpdate<'_> {
        let update = self.placements().map(|placements| placements.update());
        RulesUpdate {
            catalog: self.catalog(),
            clock: self.clock(),
            subscribers: self.subscribers(),
            removed_folders: self.commits.removed_folders(),
            update,
        }
    }

    /// Returns a view of this drive that uses `catalog`, which is filtered by `placements`.
    fn view(&self, catalog: FilteredCatalog, placements: Arc<Placements>) -> Arc<Self> {
        let tree = Tree::new(Arc::new(catalog), Some(placements));
        Arc::new(Self {
            project: self.project.clone(),
            commits: self.commits.for_view(tree.catalog().clone()),
            listing: self.listing.for_view(tree.clone()),
            search: self.search.for_view(tree.clone()),
            tree,
            fetch_meter: None,
        })
    }

    /// Returns a drive that serves `catalog`, which shows this project as of `time`. See
    /// [`Drive::at`].
    pub(crate) fn past_view(
        self: &Arc<Self>,
        catalog: Arc<dyn Catalog>,
        time: Timestamp,
    ) -> Arc<Self> {
        let ProjectState {
            settings,
            server,
            quota,
            contents,
            ..
        } = &*self.project;
        let deps = DriveDeps {
            catalog: catalog.clone(),
            ..self.project.deps.clone()
        };

        let tree = Tree::new(catalog.clone(), None);
        let files_in_use = Arc::<FilesInUse>::default();
        let commits = self.commits.for_past(
            catalog.clone(),
            Locks::new(deps.clone(), files_in_use.clone()),
        );

        let media = self.project.media.clone();
        let listing = Listing::new(
            tree.clone(),
            Some(catalog.clone()),
            server.folder_indexes.clone(),
            &media,
        );
        let search = Search::new(tree.clone(), server.search_memory.clone());

        let hosted = contents.hosted.clone();
        let project = ProjectState {
            // A hash belongs to its content, so the view computes and stores hashes in the present.
            hashes: Hashes::new(
                self.project.deps.clone(),
                hosted.clone(),
                server.background_hasher.clone(),
            ),
            timeline: Timeline::new(
                catalog.clone(),
                media.clone(),
                server.timeline_memory.clone(),
            ),
            media,
            contents: Contents {
                chunks: deps.chunks.clone(),
                caches: server.caches.clone(),
                tree: tree.clone(),
                server_fetcher: None,
                hosted,
            },
            retention: Retention {
                catalog,
                clock: deps.clock.clone(),
                commits: commits.clone(),
                known_time: server.known_time.clone(),
                history_ns: self.retention().history_ns().into(),
                holds: HistoryHolds::default(),
            },
            deps,
            settings: settings.clone(),
            server: server.clone(),
            files_in_use,
            conflict_label: OnceLock::new(),
            unsaved: UnsavedFiles::default(),
            opened: Arc::default(),
            quota: quota.clone(),
            past: Some((self.clone(), time)),
            past_views: Mutex::default(),
        };

        Arc::new(Self {
            project: Arc::new(project),
            tree,
            commits,
            listing,
            search,
            fetch_meter: None,
        })
    }

    /// Returns the open views of this project's past.
    pub(crate) fn past_views(&self) -> &Mutex<PastViews> {
        &self.project.past_views
    }

    /// Returns the index of the names that nodes have lost. It stays in memory from now on, unless
    /// another project needs the room.
    pub(crate) fn removed_names(&self) -> Arc<RemovedNames> {
        let mut open = self.project.past_views.lock();
        let names = open.removed_names.upgrade().unwrap_or_else(|| {
            let unfiltered = self.project.retention.catalog.clone();
            RemovedNames::new(
                unfiltered,
                self.clock().clone(),
                self.removed_names_memory(),
            )
        });
        open.removed_names = Arc::downgrade(&names);
        open.kept_names = Some(names.clone());
        names
    }

    /// Returns a writer through which an upload takes turns with the other uploads of all projects.
    pub fn run_writer(&self) -> RunWriter {
        self.project.server.runs.writer()
    }

    /// Returns the memory budget that the views of the past of all projects share.
    pub(crate) fn removed_names_memory(&self) -> Arc<RemovedNamesMemory> {
        self.project.server.removed_names_memory.clone()
    }

    /// Returns the time that this drive shows, if it is a view of the past.
    pub fn past_time(&self) -> Option<Timestamp> {
        self.project.past.as_ref().map(|(_, time)| *time)
    }

    /// Returns the drive whose past this view shows, or this drive if it is not a view of the past.
    pub fn present(self: &Arc<Self>) -> &Arc<Self> {
        match &self.project.past {
            Some((present, _)) => present,
            None => self,
        }
    }

    /// Returns true if `other` is a drive of the same project, perhaps filtered by rules.
    pub(super) fn is_same_project(&self, other: &Drive) -> bool {
        Arc::ptr_eq(&self.project, &other.project)
    }

    /// Returns the committed files and folders.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Returns the service that commits changes.
    pub fn commits(&self) -> &Commits {
        &self.commits
    }

    /// Returns the WebDAV locks, which apply to every frontend.
    pub fn locks(&self) -> &Locks {
        self.commits.locks()
    }

    /// Returns the subscribers to commit notifications.
    pub fn subscribers(&self) -> &Subscribers {
        self.commits.subscribers()
    }

    /// Returns the service for sorted, paginated folder listings.
    pub fn listing(&self) -> &Listing {
        &self.listing
    }

    /// Returns the service for name search and recent files.
    pub fn search(&self) -> &Search {
        &self.search
    }

    /// Returns the users' favorites.
    pub fn favorites(&self) -> Favorites<'_> {
        Favorites {
            catalog: self.catalog(),
            clock: self.clock(),
        }
    }

    /// Returns the history retention service, which also tracks known time.
    pub fn retention(&self) -> &Retention {
        &self.project.retention
    }

    /// Returns the quota and usage service.
    pub fn quota(&self) -> &Arc<Quota> {
        &self.project.quota
    }

    /// Returns the service that reads verified chunks.
    pub fn contents(&self) -> &Contents {
        &self.project.contents
    }

    /// Returns the project's device-hosted content.
    pub fn hosted(&self) -> &HostedContents {
        &self.project.contents.hosted
    }

    /// Returns the hashes of whole files.
    pub fn hashes(&self) -> &Hashes {
        &self.project.hashes
    }

    /// Returns the metadata of photos and videos.
    pub fn media(&self) -> &Media {
        &self.project.media
    }

    /// Returns the project's photos and videos by date, regardless of any device's rules.
    pub fn timeline(&self) -> &Arc<Timeline> {
        &self.project.timeline
    }

    /// Returns the fetcher that downloads chunks from the server, or `None` if this drive is not a
    /// mirror.
    pub fn fetcher(&self) -> Option<&Fetcher> {
        self.project.contents.server_fetcher.as_ref()
    }

    /// Returns the files that mounts have open for writing or locked.
    pub fn files_in_use(&self) -> &FilesInUse {
        &self.project.files_in_use
    }

    /// Sets how a device names its conflict copies. Only the first call has an effect.
    pub fn set_conflict_label(&self, label: LabelFn) {
        self.project.conflict_label.get_or_init(|| label);
    }

    /// Returns the label for a conflict copy that is made now. A server has none.
    pub fn conflict_label(&self) -> Option<String> {
        self.project
            .conflict_label
            .get()
            .map(|label| label(self.now()))
    }

    /// Returns the files that were recently opened on this device.
    pub fn opened_files(&self) -> OpenedFiles<'_> {
        OpenedFiles {
            tree: self.tree(),
            catalog: self.catalog(),
            contents: self.contents(),
            clock: self.clock(),
            state: &self.project.opened,
        }
    }

    /// Returns the files whose written bytes could not be stored.
    pub fn unsaved(&self) -> &UnsavedFiles {
        &self.project.unsaved
    }

    /// Returns the rules that decide which nodes are shown and pinned; `None` for a drive that
    /// shows everything.
    pub fn placements(&self) -> Option<&Arc<Placements>> {
        self.tree.placements()
    }

    /// Returns the catalog. Commits must go through [`Drive::commit`] instead.
    pub fn catalog(&self) -> &dyn Catalog {
        &**self.tree.catalog()
    }

    /// Returns a shared handle to the catalog. Use it only for versioned records, which frontends
    /// do not expose and locks do not cover.
    pub fn shared_catalog(&self) -> Arc<dyn Catalog> {
        self.tree.catalog().clone()
    }

    /// Returns the chunk store. Reads should go through [`Drive::contents`] instead.
    pub fn chunks(&self) -> &dyn ChunkStore {
        &*self.project.deps.chunks
    }

    /// Returns the clock.
    pub fn clock(&self) -> &Clock {
        &self.project.deps.clock
    }

    /// Returns the current time.
    pub fn now(&self) -> Timestamp {
        self.clock().now()
    }

    /// Returns a random value to use as jitter for [`larder_policy::Retry`].
    pub fn jitter(&self) -> u32 {
        jitter(self.project.deps.random)
    }

    /// Returns the options with which the drive was opened.
    pub(crate) fn settings(&self) -> &DriveSettings {
        &self.project.settings
    }

    /// Returns true if content and names may have to be requested from a server, which takes time.
    pub fn is_remote(&self) -> bool {
        self.fetcher().is_some()
    }

    /// Stops fetching, so that readers waiting for a remote machine fail. Call this before
    /// unmounting.
    pub fn stop_fetching(&self) {
        if let Some(fetcher) = self.contents().fetcher() {
            fetcher.shut_down();
        }
    }
}

/// Shortcuts for the calls that nearly every request makes.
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
