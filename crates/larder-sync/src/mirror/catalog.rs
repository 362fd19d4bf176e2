//! A device's local catalog of a server's project.
//!
//! Folders are loaded page by page when they are first listed; from then on the change feed keeps
//! them current. Known names and nodes are served without the network.

use super::ids::IdAllocator;
use super::reconcile_progress::PendingFolders;
use super::single_flight::{FlightGuard, SingleFlight};
use super::update::{ServerUpdate, cursor_record};
use crate::outbox::{self, KnownEntries, MirrorStore, QueueState, QueuedRemovals, databases};
use larder_core::{
    Error, ErrorKind, Name, Node, NodeId, ProjectNumber, Result, Timestamp, existing,
};
use larder_device_proto::{FolderPage, Origin, RemoteChange, RemoteLock};
use larder_drive::Drive;
use larder_store::catalog::record_keys::mirror::CURSOR;
use larder_store::catalog::{
    Arrival, Catalog, CatalogChange, CatalogFeed, CatalogHistory, CatalogOverview, CatalogRecords,
    Commit, Committed, Counts, Cursor, Deleted, DirEntry, FormerName, Location, OldVersion, Outbox,
    RawRecord, RawTable, RecordCursor, RecordScan, RecordTable, VersionedRecord,
};
use larder_store::kv_catalog::{Transactional, Txn};
use larder_store::locks::LockTable;
use larder_store::{Durability, Op};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// Entries per request.
pub(super) const PAGE_SIZE: usize = 1024;
/// How long the first listing of a folder waits for subtrees that are being loaded, which probably
/// include it. Without this, `find` would race the crawler with one request per folder.
const MAX_SUBTREES_WAIT: Duration = Duration::from_millis(500);

type ChangeListener = Box<dyn Fn(&[CatalogChange]) + Send + Sync>;

/// The result of comparing the mirror with one page of a folder listing.
pub(super) struct PageDiff {
    /// The listed names, and deletions for the stored names that the server does not have.
    pub changes: Vec<RemoteChange>,
    /// How much of the folder is known once the changes are stored.
    pub coverage: KnownEntries,
    /// True if the changes remove or overwrite anything, in which case [`Mirror::check_recovered`]
    /// must succeed before they are stored.
    pub replaces_files: bool,
}

impl PageDiff {
    /// Returns the last name of the page, unless this is the folder's last page.
    pub(super) fn continues_after(&self) -> Option<&Name> {
        match &self.coverage {
            KnownEntries::UpTo(last) => Some(last),
            _ => None,
        }
    }
}

/// A catalog that combines a local catalog with the server that it mirrors.
pub struct Mirror {
    /// The local catalog and the outbox.
    pub store: MirrorStore,
    /// The drive that uses this catalog. Set when [`crate::SyncDeps`] connects the two.
    pub(crate) drive: OnceLock<Weak<Drive>>,
    pub(crate) origin: Arc<dyn Origin>,
    pub(crate) now: fn() -> Timestamp,
    pub(super) single_flight: SingleFlight,
    /// Serializes pushing changes and reading the feed.
    pub(super) server_request_lock: Mutex<()>,
    /// Keeps the device's id from changing during a push.
    pub(super) device_lock: Mutex<()>,
    /// True if the changes of the published folder have all been queued.
    pub(super) is_scanned: AtomicBool,
    /// See [`Mirror::await_scan`].
    pub(super) awaits_scan: AtomicBool,
    /// True if that wait has ended, and [`Mirror::cancel_withdrawn`] has not run since.
    pub(super) may_have_withdrawn: AtomicBool,
    /// See [`Mirror::release_withdrawals`].
    pub(super) released_withdrawals: Mutex<Option<HashSet<NodeId>>>,
    /// Is called whenever the whole mirror has been reconciled.
    pub(super) reconcile_listener: Mutex<Option<Box<dyn Fn() + Send>>>,
    /// Held while subtrees are being loaded.
    pub(super) subtrees_lock: Mutex<()>,
    /// Set while the last claim of outbox entries is not yet durable. Entries are claimed, and thus
    /// frozen, just before they are sent.
    pub(super) is_claim_volatile: AtomicBool,
    /// The folders that reconciliation still has to cover.
    pub(super) reconcile_queue: Mutex<PendingFolders>,
    /// The folders that the outbox removes.
    pub(crate) queued_removals: Mutex<QueuedRemovals>,
    /// The number of conflict records, once counted, plus the conflicts that were over the limit.
    pub(crate) conflict_count: Mutex<Option<usize>>,
    /// The number of files and folders moved to the recovery folder since the mirror was opened.
    pub(crate) recovered_total: AtomicU64,
    /// See [`Outbox::is_recovering`].
    pub(crate) is_recovering: AtomicBool,
    /// See [`Mirror::is_project_gone`].
    pub(super) is_project_gone: AtomicBool,
    /// Set once the crawler has listed all folders.
    pub(crate) is_crawled: AtomicBool,
    /// Serializes storing the server's state.
    pub(super) store_lock: Mutex<()>,
    pub(super) ids: IdAllocator,
    pub(super) moves: MoveState,
    /// A random id for this session of the mirror.
    pub(super) session_id: u64,
    pub(super) on_queued: OnceLock<Box<dyn Fn() + Send + Sync>>,
    on_changed: OnceLock<ChangeListener>,
    /// The locks of other clients, as of the last time that the feed was read to its end.
    pub(crate) remote_locks: Mutex<Vec<RemoteLock>>,
}

/// The open mirrors of a device. Clones share the list.
#[derive(Clone, Default)]
pub struct Siblings(pub(super) Arc<Mutex<HashMap<ProjectNumber, Weak<Mirror>>>>);

/// What a mirror knows about moves into other projects, which `moves` carries out.
#[derive(Default)]
pub(super) struct MoveState {
    pub(super) siblings: OnceLock<Siblings>,
    pub(super) copied: Mutex<CopiedSources>,
    /// True if deletions were held when the outbox was last examined.
    pub(super) is_waiting: AtomicBool,
    /// Set if the last look at the outbox has found held deletions, and nothing to send.
    pub(super) standstill: Mutex<Option<Standstill>>,
    /// The last node that has moved here without all of its history, when it did, and the users who
    /// can still read that history.
    pub(super) left_history: Mutex<Option<(NodeId, Timestamp, Vec<String>)>>,
}

/// An outbox in which every entry waits, some of them for uploads in other projects.
#[derive(Clone)]
pub(crate) struct Standstill {
    pub(crate) queue: QueueState,
    pub(crate) held: HeldDeletions,
    /// True if some entries wait for the user to resume them.
    pub(crate) has_paused_upload: bool,
}

/// The deleted nodes whose copies are not on the server yet, each with the project of its copy.
pub type HeldDeletions = HashMap<NodeId, ProjectNumber>;

/// The files and folders that a program is about to copy to another project and then delete.
#[derive(Default)]
pub(super) struct CopiedSources {
    pub(super) destinations: HashMap<NodeId, CopyTarget>,
    /// The keys of `destinations`, oldest first.
    pub(super) order: VecDeque<NodeId>,
}

/// Where a program is about to copy a file or folder.
#[derive(Clone)]
pub struct CopyTarget {
    /// The number of the destination project.
    pub project: ProjectNumber,
    /// The ID of that project.
    pub project_id: String,
    /// The name that the copy will have there.
    pub location: Location,
}

impl Mirror {
    /// Opens the mirror of `origin`'s project, stored in `catalog`. `session_id` must be a random
    /// number.
    ///
    /// # Errors
    /// `Unsupported` if a newer version of Larder wrote the outbox; any error from the index. The
    /// first time a mirror is opened, it also fetches the root folder from the server, which may
    /// fail.
    pub fn open(
        catalog: Arc<dyn Transactional>,
        origin: Arc<dyn Origin>,
        now: fn() -> Timestamp,
        session_id: u64,
    ) -> Result<Self> {
        let mut mirror = Self {
            store: MirrorStore::new(catalog),
            drive: OnceLock::new(),
            origin,
            now,
            single_flight: SingleFlight::default(),
            server_request_lock: Mutex::new(()),
            device_lock: Mutex::new(()),
            is_scanned: AtomicBool::new(false),
            awaits_scan: AtomicBool::new(false),
            may_have_withdrawn: AtomicBool::new(false),
            released_withdrawals: Mutex::default(),
            reconcile_listener: Mutex::default(),
            subtrees_lock: Mutex::new(()),
            is_claim_volatile: AtomicBool::new(false),
            queued_removals: Mutex::default(),
            reconcile_queue: Mutex::default(),
            conflict_count: Mutex::default(),
            recovered_total: AtomicU64::new(0),
            is_recovering: AtomicBool::new(false),
            is_project_gone: AtomicBool::new(false),
            is_crawled: AtomicBool::new(false),
            store_lock: Mutex::new(()),
            ids: IdAllocator::pending(),
            moves: MoveState::default(),
            session_id,
            on_queued: OnceLock::new(),
            on_changed: OnceLock::new(),
            remote_locks: Mutex::default(),
        };

        mirror.store.check_format()?;

        let is_new = mirror.local().record(RawTable::Mirror, CURSOR)?.is_none();
        if is_new {
            let project = mirror.origin.project()?;
            if project.root.node.id != NodeId::ROOT {
                return Err(Error::corrupt(
                    "the root folder of the server's project has the wrong id",
                ));
            }
            let update = ServerUpdate {
                changes: vec![RemoteChange::Node(Box::new(project.root))],
                records: vec![cursor_record(project.cursor)],
            };
            mirror.store_server_state(update, |_| Ok(()))?;
        }

        // This also claims all existing outbox entries, and a claim must be durable before sending.
        mirror.store.edit(now(), Durability::Power, |txn| {
            outbox::start_session(txn, session_id)
        })?;
        mirror.await_scan()?;
        mirror.ids = mirror.reserve_ids(is_new)?;
        Ok(mirror)
    }

    /// Shortens how long a lookup or listing waits for another caller's request about the same
    /// folder.
    pub fn with_deadline(self, deadline: Duration) -> Self {
        Self {
            single_flight: SingleFlight::with_deadline(deadline),
            ..self
        }
    }

    /// Registers `listener`, which is called with the changes that come from the feed, a push, a
    /// conflict or reconciliation. It is not called for the results of lookups and listings.
    pub(crate) fn set_change_listener(&self, listener: ChangeListener) {
        self.on_changed.get_or_init(|| listener);
    }

    /// Returns the local catalog, which never contacts the server.
    pub fn local(&self) -> &dyn Catalog {
        self.store.catalog()
    }

    /// Loads the first page of a folder if it is unknown, by listing a single entry.
    pub(super) fn load_folder(&self, parent: NodeId, name: &Name) -> Result<()> {
        match self.local().lookup(parent, name) {
            Ok(node) if node.is_folder() => self.list(node.id, None, 1).map(drop),
            _ => Ok(()),
        }
    }

    /// Returns the position up to which the change feed was applied.
    pub fn cursor(&self) -> Result<Cursor> {
        Ok(Cursor(
            self.local()
                .record(RawTable::Mirror, CURSOR)?
                .unwrap_or_default(),
        ))
    }

    /// Stores server state in the mirror, waits until all mounts show it, and returns the changes
    /// visible to readers. `prepare` runs in the same commit, before the state is applied. Callers
    /// must hold `store_lock`.
    pub(super) fn store_server_state(
        &self,
        update: ServerUpdate,
        prepare: impl FnOnce(&mut Txn<'_>) -> Result<()>,
    ) -> Result<Vec<CatalogChange>> {
        self.store_update(update, None, prepare)
    }

    /// Stores the response to a lookup or listing. This must not wait for mounts, because a mount
    /// may itself be blocked on the request. Callers must hold `store_lock`.
    pub(super) fn store_query_response(
        &self,
        update: ServerUpdate,
        flight: &FlightGuard<'_>,
    ) -> Result<()> {
        self.store_update(update, Some(flight), |_| Ok(()))?;
        Ok(())
    }

    /// The only way for server state to enter the mirror. `request` is the lookup or listing that
    /// fetched the state, if any.
    fn store_update(
        &self,
        update: ServerUpdate,
        request: Option<&FlightGuard<'_>>,
        prepare: impl FnOnce(&mut Txn<'_>) -> Result<()>,
    ) -> Result<Vec<CatalogChange>> {
        let ServerUpdate {
            changes: mut remote_changes,
            records,
        } = update;
        match request {
            Some(flight) => flight.drop_superseded(&mut remote_changes),
            None => self.single_flight.record_feed_changes(&remote_changes),
        }

        // Subscribers that have seen a folder before, such as the pinner, need its new names too.
        let is_first_listing = match request {
            Some(flight) => self.store.known_entries(flight.folder)? != KnownEntries::Outdated,
            None => false,
        };
        // A first listing replaces nothing, and an application needs to find the existing journals.
        let may_replace_files = !is_first_listing && !remote_changes.is_empty();
        let open_databases = if may_replace_files {
            self.open_databases(&remote_changes)?
        } else {
            Vec::new()
        };

        let drive = self.drive.get().and_then(Weak::upgrade);
        let placements = drive.as_ref().and_then(|drive| drive.placements());
        let commit = |at| {
            let Committed { changes, .. } = self.store.edit(at, Durability::Process, |txn| {
                prepare(txn)?;

                if may_replace_files {
                    for at in &open_databases {
                        databases::track(txn, at)?;
                    }
                    databases::track_changed_journals(txn, &remote_changes, &self.writers())?;
                }
                databases::withhold(txn, &mut remote_changes)?;

                outbox::apply_response(txn, remote_changes)?;
                records.into_iter().try_for_each(|record| txn.apply(record))
            })?;
            Ok(if is_first_listing {
                // A listing may be the first news that a pinned folder has moved.
                self.single_flight.filter_observed(changes, |change| {
                    placements.is_some_and(|placements| placements.is_affected_by(change))
                })
            } else {
                changes
            })
        };
        let changes = match &drive {
            Some(drive) if request.is_some() => drive.commits().store_server_state(commit),
            Some(drive) => drive.commits().store_and_show_server_state(commit),
            None => commit((self.now)()),
        }?;

        if request.is_none()
            && let Some(notify) = self.on_changed.get()
        {
            notify(&changes);
        }
        // An update that did not fit has requested a refresh, which is the pusher's job.
        if let Some(notify) = self.on_queued.get()
            && self.store.needs_refresh().unwrap_or(false)
        {
            notify();
        }
        Ok(changes)
    }

    /// Queries the server about `folder`, one caller at a time (single-flight). Other callers wait
    /// and then find the result already stored. Returns `None` if the result is still unknown.
    ///
    /// Names that the feed reported in the meantime are ignored in the response, because the feed
    /// is at least as recent. If the feed reported a newer state of a node, the request is repeated
    /// while the feed is blocked.
    fn query<R>(
        &self,
        folder: NodeId,
        find_locally: impl Fn() -> Result<Option<R>>,
        query: impl Fn() -> Result<(Vec<RemoteChange>, KnownEntries)>,
    ) -> Result<Option<R>> {
        let flight = self.single_flight.acquire(folder)?;
        if let Some(known) = find_locally()? {
            return Ok(Some(known));
        }

        let (mut remote_changes, mut known) = query()?;
        // Declared here so that, once taken, the lock is held until the response is stored.
        let _request_guard;
        let mut store_guard = self.store_lock.lock();
        if flight.is_superseded(&remote_changes) {
            drop(store_guard);
            _request_guard = self.server_request_lock.lock();
            (remote_changes, known) = query()?;
            store_guard = self.store_lock.lock();
        }

        let update = ServerUpdate {
            changes: remote_changes,
            records: vec![known.record(folder)],
        };
        self.store_query_response(update, &flight)?;
        let found = find_locally();
        drop(store_guard);
        found
    }

    /// Returns true if `error` means that the server is unreachable, and the folder was fully known
    /// when the server was last reachable.
    fn is_known_offline(&self, folder: NodeId, error: &Error) -> Result<bool> {
        Ok(error.kind() == ErrorKind::Unavailable
            && self.store.known_entries(folder)? == KnownEntries::Outdated)
    }

    /// Returns the known state of a name: a node, `Some(None)` if the name is free, or `None` if it
    /// is unknown.
    fn known_name(&self, parent: NodeId, name: &Name) -> Result<Option<Option<Node>>> {
        // Read the coverage marker, which says how much of the folder is known, before the name. In
        // the opposite order, a listing stored between the two reads would make a name look free.
        let is_covered = self.store.known_entries(parent)?.covers(name);
        let found = existing(self.local().lookup(parent, name))?;
        Ok(match found {
            Some(node) => Some(Some(node)),
            None if is_covered => Some(None),
            None => None,
        })
    }

    /// Fetches the next page of names after the `coverage` part of a folder. Returns those names,
    /// deletions for stored names that the server does not have, and the new coverage.
    fn fetch_next_page(
        &self,
        folder: NodeId,
        coverage: &KnownEntries,
    ) -> Result<(Vec<RemoteChange>, KnownEntries)> {
        let after = match coverage {
            KnownEntries::UpTo(last) => Some(last),
            KnownEntries::Nothing | KnownEntries::All | KnownEntries::Outdated => None,
        };
        let diff = self.compare_page(
            folder,
            after,
            self.origin.entries(folder, after, PAGE_SIZE)?,
        )?;
        if diff.replaces_files {
            self.check_recovered()?;
        }
        Ok((diff.changes, diff.coverage))
    }

    /// Compares the mirror with `page`, which lists the server's names in `folder` that follow
    /// `after`.
    pub(super) fn compare_page(
        &self,
        folder: NodeId,
        after: Option<&Name>,
        page: FolderPage,
    ) -> Result<PageDiff> {
        let coverage = page.next.map_or(KnownEntries::All, KnownEntries::UpTo);

        // Every stored name in the page's range counts as gone until it is found in the page.
        let mut gone: BTreeMap<Name, NodeId> = BTreeMap::new();
        let mut last_listed = after.cloned();
        loop {
            let local_page = self.local().list(folder, last_listed.as_ref(), PAGE_SIZE)?;
            last_listed = local_page.last().map(|entry| entry.name.clone());
            let covered = local_page
                .into_iter()
                .filter(|entry| coverage.covers(&entry.name));
            gone.extend(covered.map(|entry| (entry.name, entry.node.id)));
            let has_more = last_listed
                .as_ref()
                .is_some_and(|last| coverage.covers(last));
            if !has_more {
                break;
            }
        }

        let mut remote_changes = Vec::with_capacity(page.entries.len());
        let mut replaces_files = false;
        for (name, node) in page.entries {
            let stored = existing(self.local().node(node.node.id))?;
            replaces_files |= stored.is_some_and(|stored| stored.content != node.node.content);
            let stored_id = gone.remove(&name);
            replaces_files |= stored_id.is_some_and(|id| id != node.node.id);
            remote_changes.push(RemoteChange::Name {
                parent: folder,
                name,
                node: Some(Box::new(node)),
            });
        }

        replaces_files |= !gone.is_empty();
        remote_changes.extend(gone.into_keys().map(|name| RemoteChange::Name {
            parent: folder,
            name,
            node: None,
        }));
        Ok(PageDiff {
            changes: remote_changes,
            coverage,
            replaces_files,
        })
    }
}

impl Catalog for Mirror {
    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        let not_found_error = || Error::not_found(format!("{name} not found"));
        if let Some(known) = self.known_name(parent, name)? {
            return known.ok_or_else(not_found_error);
        }

        // Register the miss before the response arrives, so that callers are notified if the name
        // appears later.
        self.single_flight.record_miss(parent, name);
        let found = self.query(
            parent,
            || self.known_name(parent, name),
            || {
                let node = self.origin.lookup(parent, name)?.map(Box::new);
                if node.is_some() {
                    self.single_flight.clear_miss(parent, name);
                }
                let change = RemoteChange::Name {
                    parent,
                    name: name.clone(),
                    node,
                };
                // Store the coverage although it is unchanged. The folder may have no coverage
                // marker yet, and reconciliation only visits folders that have one.
                Ok((vec![change], self.store.known_entries(parent)?))
            },
        );
        match found {
            Err(error) if self.is_known_offline(parent, &error)? => Err(not_found_error()),
            found => found?.flatten().ok_or_else(not_found_error),
        }
    }

    fn lookup_local(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.local().lookup(parent, name)
    }

    fn list_local(
        &self,
        parent: NodeId,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<Vec<DirEntry>> {
        self.local().list(parent, after, limit)
    }

    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        loop {
            let coverage = self.store.known_entries(parent)?;
            let listed = self.local().list(parent, after, limit)?;
            // Names after the known part of the folder may be missing.
            let is_complete = listed.len() == limit
                && listed.last().is_none_or(|last| coverage.covers(&last.name));
            if coverage == KnownEntries::All || is_complete {
                return Ok(listed);
            }

            if coverage == KnownEntries::Nothing {
                // Wait for a running request for subtrees, because it may list this folder.
                let _guard = self.subtrees_lock.try_lock_for(MAX_SUBTREES_WAIT);
            }
            // Fetch the next page, unless another caller has extended the coverage in the meantime.
            let fetched = self.query(
                parent,
                || {
                    let has_advanced = self.store.known_entries(parent)? != coverage;
                    Ok(has_advanced.then_some(()))
                },
                || self.fetch_next_page(parent, &coverage),
            );
            if let Err(error) = &fetched
                && self.is_known_offline(parent, error)?
            {
                return Ok(listed);
            }
            fetched?.ok_or_else(|| Error::corrupt("the listing of a folder was not stored"))?;
        }
    }

    fn new_id(&self) -> Result<NodeId> {
        self.allocate_id()
    }

    fn prepare(&self, ops: &[Op]) -> Result<()> {
        // Check for write access here rather than in `commit`. If it failed only there, data
        // already written to open files could never be committed, and would be lost on unmount.
        if !ops.iter().all(is_local_only) {
            self.check_writable()?;
        }
        self.load_required(ops)?;
        self.local().prepare(ops)
    }

    fn commit(&self, mut commit: Commit) -> Result<Committed> {
        if commit.ops.is_empty() {
            return Ok(Committed::default());
        }
        if commit.ops.iter().all(is_local_only) {
            return self.store.commit(commit);
        }
        self.check_ids(&commit.ops)?;
        commit.ops.extend(self.move_records(&commit.ops)?);
        let committed = self.store.commit(commit)?;
        if let Some(notify) = self.on_queued.get() {
            notify();
        }
        Ok(committed)
    }

    fn outbox(&self) -> Option<&dyn Outbox> {
        Some(self)
    }

    larder_store::forward_catalog!(this => this.local(); node, names, xattr, xattrs, locks);
}

impl CatalogRecords for Mirror {
    larder_store::forward_catalog!(this => this.local(); record, records_page, versioned_record, versioned_records_page);
}

impl CatalogHistory for Mirror {
    larder_store::forward_catalog!(this => this.local();
        versions_page, deleted_page, deletions_at, next_removed_name, former_names,
        former_names_in, arrivals
    );
}

impl CatalogFeed for Mirror {
    larder_store::forward_catalog!(this => this.local(); changes, latest_cursor);
}

impl CatalogOverview for Mirror {
    larder_store::forward_catalog!(this => this.local();
        first_node_from, newest_ctime, counts, used_bytes
    );
}

/// Returns true if `op` is local to this device and is never sent to the server.
fn is_local_only(op: &Op) -> bool {
    match op {
        Op::SetRecord { table, .. } => *table != RawTable::Conflicts,
        Op::Lock(_) | Op::Put(_) | Op::Remove { .. } | Op::PurgeHistory { .. } => true,
        _ => false,
    }
}
