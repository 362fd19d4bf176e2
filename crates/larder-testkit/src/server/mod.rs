//! An in-process fake server. Device tests use it as their `Origin`, without going through HTTP.

mod entries;

use crate::ServedChunks;
use larder_core::{
    ChunkId, Error, ErrorCode, ErrorKind, Location, Name, NodeContent, NodeId, NodeKind,
    NodeWithXattrs, ProjectNumber, Result, Timestamp,
};
use larder_device_proto::{
    Departure, FeedPage, FileChunk, FolderPage, HostedFile, MAX_FETCH_CHUNKS, NewPlace, Origin,
    PushOutcome, PushRejection, QuotaSpace, RemoteChange, RemoteProject, RulesRecord, SliceProver,
    StatePage, TreePage,
};
use larder_store::catalog::{CatalogFeed, Cursor, NewNode, OutboxEntry, Unlink, moves};
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, CatalogChange, Commit, Durability, KvCatalog, Op};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

const ROOT: NodeId = NodeId::ROOT;

/// A change that happens between a request and its response.
pub type ServerHook = Box<dyn FnOnce(&Server) + Send>;

/// A request that a test can make fail.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// A request for the project, or for the entries of a folder.
    Names,
    /// An upload of new chunks.
    Chunks,
    /// A push of this outbox entry.
    Entry(&'a OutboxEntry),
}

/// A callback that runs for each request, and makes it fail by returning an error.
pub type Fault = Box<dyn FnMut(Request<'_>) -> Result<()> + Send>;

/// A callback that inspects the server's catalog.
pub type CommitObserver = Box<dyn FnMut(&KvCatalog) + Send>;

/// An in-process fake server with one project. Its public fields control its behavior.
pub struct Server {
    /// The project's catalog.
    pub catalog: KvCatalog,
    time: AtomicU64,
    request_count: AtomicUsize,
    /// The maximum number of entries in a page of the tree. The default is so low that small trees
    /// take several pages.
    pub tree_page_entries: AtomicUsize,
    /// Runs once, between reading a page and returning it.
    pub after_listing: Mutex<Option<ServerHook>>,
    /// Runs once, between applying changes and reading their result.
    pub after_push: Mutex<Option<ServerHook>>,
    /// A folder that cannot be listed.
    pub damaged_folder: Mutex<Option<NodeId>>,
    /// Nodes that another client has locked.
    pub locked: Mutex<Vec<NodeId>>,
    /// Nodes that have a share link.
    pub linked: Mutex<Vec<NodeId>>,
    /// Decides which requests fail. If `None`, no request fails.
    pub fault: Mutex<Option<Fault>>,
    /// If set, name lookups and listings fail, and requests for ID ranges are told to retry in an
    /// hour.
    pub is_unreachable: AtomicBool,
    /// If set, requests for rules fail, and with them the scans of published folders.
    pub are_rules_unreachable: AtomicBool,
    /// The feed rejects this cursor as too old.
    pub expired_cursor: Mutex<Option<Cursor>>,
    /// The feed rejects this cursor as a server that was restored from an older backup does.
    pub lost_cursor: Mutex<Option<Cursor>>,
    ranges: AtomicU32,
    /// Every node that a device ever created.
    pub created: Mutex<Vec<NodeId>>,
    /// The content of files.
    pub chunks: ServedChunks,
    /// Chunks that are reported as missing until a device uploads them, even though files refer to
    /// them.
    pub missing_chunks: Mutex<Vec<ChunkId>>,
    /// The files that devices have reported hosting.
    pub hosted_files: Mutex<Vec<HostedFile>>,
    /// Chunks that are served only when requested as part of the given file.
    pub chunk_files: Mutex<HashMap<ChunkId, NodeId>>,
    /// If set, the server stores the chunks that devices upload, and reports all others as missing.
    pub stores_chunks: AtomicBool,
    /// The quota usage that the feed reports. The server neither updates nor enforces it.
    pub space: Mutex<Option<QuotaSpace>>,
    /// If set, devices may not create anything.
    pub is_read_only: AtomicBool,
    /// If set, the next push is applied but its response is lost.
    pub loses_response: AtomicBool,
    /// Called with the catalog after each commit by a device.
    pub on_commit: Mutex<Option<CommitObserver>>,
}

impl Server {
    /// Returns a server with an empty project.
    pub fn new() -> Arc<Self> {
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0)).expect("the catalog opens");
        Arc::new(Self {
            catalog,
            time: AtomicU64::new(1),
            request_count: AtomicUsize::new(0),
            tree_page_entries: AtomicUsize::new(8),
            damaged_folder: Mutex::default(),
            after_listing: Mutex::default(),
            after_push: Mutex::default(),
            locked: Mutex::default(),
            linked: Mutex::default(),
            fault: Mutex::default(),
            is_unreachable: AtomicBool::new(false),
            are_rules_unreachable: AtomicBool::new(false),
            expired_cursor: Mutex::default(),
            lost_cursor: Mutex::default(),
            ranges: AtomicU32::new(0),
            created: Mutex::default(),
            chunks: ServedChunks::default(),
            missing_chunks: Mutex::default(),
            hosted_files: Mutex::default(),
            chunk_files: Mutex::default(),
            stores_chunks: AtomicBool::new(false),
            space: Mutex::default(),
            is_read_only: AtomicBool::new(false),
            loses_response: AtomicBool::new(false),
            on_commit: Mutex::default(),
        })
    }

    /// Sets the clock, which starts at the Unix epoch and advances by one nanosecond with each
    /// change.
    pub fn set_clock(&self, now: Timestamp) {
        self.time.store(now.0 as u64, Ordering::Relaxed);
    }

    /// Commits an operation on the server.
    pub fn run(&self, op: Op) -> Result<()> {
        let at = Timestamp(self.time.fetch_add(1, Ordering::Relaxed) as i64 + 1);
        let durability = Durability::Process;
        self.catalog
            .commit(Commit {
                at,
                op_id: None,
                preconditions: vec![],
                ops: vec![op],
                durability,
            })
            .map(drop)
    }

    /// Creates a file or folder on the server.
    pub fn create(&self, parent: NodeId, text: &str, kind: NodeKind) -> NodeId {
        let content = if kind == NodeKind::File {
            NodeContent::File(Default::default())
        } else {
            NodeContent::None
        };
        let id = self.catalog.new_id().expect("an id is reserved");
        let node = Box::new(NewNode {
            id,
            kind,
            mode: 0o644,
            uid: 1,
            gid: 2,
            content,
            mtime: None,
            draft: false,
        });
        let name = Name::new(text).expect("the name is valid");
        self.run(Op::Create { parent, name, node })
            .expect("the name is free");
        id
    }

    /// Deletes a file, or a folder with its contents, on the server.
    pub fn remove(&self, parent: NodeId, text: &str) {
        let name = Name::new(text).expect("the name is valid");
        self.run(Op::Unlink {
            parent,
            name,
            mode: Unlink::Tree,
        })
        .expect("the change is committed");
    }

    /// Removes a folder as if it had become the project called `project 7`.
    pub fn split(&self, parent: NodeId, text: &str) {
        let name = Name::new(text).expect("the name is valid");
        let folder = self
            .catalog
            .lookup(parent, &name)
            .expect("the folder exists");
        self.remove(parent, text);
        let forwarding = moves::Forwarding {
            project: ProjectNumber(7),
            top: folder.id,
            copy: NodeId::ROOT,
        };
        self.run(forwarding.record_op(folder.id))
            .expect("the change is committed");
    }

    /// Purges up to `limit` old versions and deleted nodes: the versions first, then the deepest
    /// nodes.
    pub fn purge(&self, limit: usize) {
        let before = Timestamp(i64::MAX);
        let purge = Op::PurgeHistory {
            before,
            interim_before: before,
            limit,
        };
        self.run(purge).expect("the change is committed");
    }

    fn node_with_xattrs(&self, id: NodeId) -> Result<NodeWithXattrs> {
        let node = self.catalog.node(id)?;
        let names = self.catalog.xattrs(id)?;
        let xattrs = names
            .into_iter()
            .map(|name| Ok((name.clone(), self.catalog.xattr(id, &name)?)));
        Ok(NodeWithXattrs::new(node, xattrs.collect::<Result<_>>()?))
    }

    fn page(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage> {
        if *self.damaged_folder.lock() == Some(folder) {
            return Err(Error::corrupt("the folder is damaged"));
        }
        let mut listed = self.catalog.list(folder, after, limit + 1)?;
        let more = listed.len() > limit;
        listed.truncate(limit);
        let next = listed
            .last()
            .filter(|_| more)
            .map(|entry| entry.name.clone());
        let entries = listed
            .into_iter()
            .map(|entry| Ok((entry.name, self.node_with_xattrs(entry.node.id)?)));
        Ok(FolderPage {
            entries: entries.collect::<Result<_>>()?,
            next,
        })
    }

    /// Looks up a name on the server.
    pub fn lookup(&self, parent: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        match self.catalog.lookup(parent, name) {
            Ok(node) => self.node_with_xattrs(node.id).map(Some),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the number of requests so far.
    pub fn request_count(&self) -> usize {
        self.request_count.load(Ordering::Relaxed)
    }

    /// Returns true if neither the node nor a folder above it is deleted.
    pub fn is_alive(&self, id: NodeId) -> bool {
        let names = || self.catalog.names(id).unwrap_or_default();
        id == ROOT || names().iter().any(|(folder, _)| self.is_alive(*folder))
    }

    /// Returns the current state of the given names and nodes. A node that is already reported with
    /// a name is not repeated.
    fn current_state(
        &self,
        names: BTreeSet<Location>,
        mut nodes: BTreeSet<NodeId>,
    ) -> Result<Vec<RemoteChange>> {
        let mut current_state = Vec::new();
        for (parent, name) in names {
            let node = self.lookup(parent, &name)?.map(Box::new);
            nodes.retain(|id| node.as_ref().is_none_or(|lookup| lookup.node.id != *id));
            current_state.push(RemoteChange::Name { parent, name, node });
        }
        current_state.extend(nodes.into_iter().map(|id| match self.node_with_xattrs(id) {
            Ok(node) if self.is_alive(id) => RemoteChange::Node(Box::new(node)),
            _ => RemoteChange::Gone(id),
        }));
        Ok(current_state)
    }

    fn check(&self, request: Request<'_>) -> Result<()> {
        self.fault
            .lock()
            .as_mut()
            .map_or(Ok(()), |fault| fault(request))
    }

    fn count_request(&self) {
        self.request_count.fetch_add(1, Ordering::Relaxed);
    }

    fn check_reachable(&self) -> Result<()> {
        self.count_request();
        if self.is_unreachable.load(Ordering::Relaxed) {
            Err(Error::unavailable("the server"))
        } else {
            Ok(())
        }
    }
}

impl Origin for Server {
    fn project(&self) -> Result<RemoteProject> {
        self.count_request();
        self.check(Request::Names)?;
        Ok(RemoteProject {
            root: self.node_with_xattrs(ROOT)?,
            cursor: self.catalog.latest_cursor()?,
        })
    }

    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage> {
        self.check_reachable()?;
        self.check(Request::Names)?;
        let page = self.page(folder, after, limit)?;
        let hook = self.after_listing.lock().take();
        hook.into_iter().for_each(|change| change(self));
        Ok(page)
    }

    fn states(&self, names: &[Location], nodes: &[NodeId]) -> Result<StatePage> {
        self.check_reachable()?;
        self.check(Request::Names)?;

        let mut changes = self.current_state(names.iter().cloned().collect(), BTreeSet::new())?;
        changes.extend(nodes.iter().map(|&id| match self.node_with_xattrs(id) {
            Ok(found) if found.node.nlink > 0 => RemoteChange::Node(Box::new(found)),
            _ => RemoteChange::Gone(id),
        }));
        let mut purged = nodes.to_vec();
        purged.retain(|id| self.catalog.node(*id).is_err());
        Ok(StatePage {
            purged,
            done: names.len() + nodes.len(),
            changes,
            cursor: self.catalog.latest_cursor()?,
        })
    }

    fn departures(&self, nodes: &[NodeId]) -> Result<HashMap<NodeId, Departure>> {
        let mut departures = HashMap::new();
        for &node in nodes {
            if let Some(forwarding) = moves::forwarding(&self.catalog, node)? {
                let place = NewPlace::Named(format!("project {}", forwarding.project.0));
                let with_folder = true;
                departures.insert(node, Departure { place, with_folder });
            }
        }
        Ok(departures)
    }

    fn linked(&self, nodes: &[NodeId]) -> Result<HashSet<NodeId>> {
        let linked = self.linked.lock();
        let found = nodes.iter().filter(|node| linked.contains(node));
        Ok(found.copied().collect())
    }

    fn tree(&self, folders: &[NodeId]) -> Result<TreePage> {
        self.check_reachable()?;
        self.check(Request::Names)?;
        let mut tree = TreePage::default();
        let mut queue = VecDeque::from(folders.to_vec());
        let mut limit = self.tree_page_entries.load(Ordering::Relaxed);
        while limit > 0
            && let Some(folder) = queue.pop_front()
        {
            tree.done = folders.len().min(tree.done + 1);
            if *self.damaged_folder.lock() == Some(folder) {
                tree.damaged.push(folder);
            }
            let Ok(page) = self.page(folder, None, limit) else {
                continue;
            };
            limit -= page.entries.len();
            let nodes = page.entries.iter().map(|(_, entry)| &entry.node);
            queue.extend(nodes.filter(|node| node.is_folder()).map(|node| node.id));
            tree.folders.push((folder, page));
        }
        let hook = self.after_listing.lock().take();
        hook.into_iter().for_each(|change| change(self));
        Ok(tree)
    }

    fn lookup(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        self.check_reachable()?;
        self.lookup(folder, name)
    }

    fn chunks(
        &self,
        file_id: NodeId,
        ids: &[ChunkId],
        cancel: &larder_device_proto::Cancel,
        on_chunk: &mut dyn FnMut(usize, Option<bytes::Bytes>) -> Result<()>,
    ) -> Result<()> {
        if ids.len() > MAX_FETCH_CHUNKS {
            return Err(Error::invalid("too many chunks in one request"));
        }
        let chunk_files = self.chunk_files.lock().clone();
        self.chunks.send(ids, cancel, &mut |index, body| {
            let belongs_to_file = chunk_files
                .get(&ids[index])
                .is_none_or(|file| *file == file_id);
            on_chunk(index, body.filter(|_| belongs_to_file))
        })
    }

    fn file_chunks(
        &self,
        wanted: &[FileChunk],
        cancel: &larder_device_proto::Cancel,
        on_chunk: &mut dyn FnMut(usize, Option<bytes::Bytes>) -> Result<()>,
    ) -> Result<()> {
        let ids: Vec<ChunkId> = wanted.iter().map(|chunk| chunk.id).collect();
        if ids.len() > MAX_FETCH_CHUNKS {
            return Err(Error::invalid("too many chunks in one request"));
        }
        // These chunks stand for device-hosted content, which needs a request for its own file.
        let chunk_files = self.chunk_files.lock().clone();
        self.chunks.send(&ids, cancel, &mut |index, body| {
            if chunk_files.contains_key(&ids[index]) {
                return on_chunk(index, None);
            }
            match (body, wanted[index].slice) {
                (Some(body), Some(slice)) => on_chunk(index, SliceProver::new(body).prove(slice)),
                (body, _) => on_chunk(index, body),
            }
        })
    }

    fn received_counter(&self) -> u64 {
        (self.request_count() + self.chunks.sent()) as u64
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage> {
        self.count_request();
        if self.expired_cursor.lock().as_ref() == Some(after) {
            return Err(Error::conflict("the cursor is older than the feed"));
        }
        if self.lost_cursor.lock().as_ref() == Some(after) {
            return Err(Error::conflict("the cursor is newer than the backup")
                .with_code(ErrorCode::ServerRestored));
        }
        let (changes, cursor) = self.catalog.changes(after, limit)?;
        let more = changes.len() == limit;
        let has_purged = changes.contains(&CatalogChange::Purged);
        let mut names = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for change in changes {
            match change {
                CatalogChange::Linked { parent, name, node }
                | CatalogChange::Unlinked { parent, name, node } => {
                    // A change of a name also changes its folder and its node.
                    nodes.extend([parent, node]);
                    names.insert((parent, name));
                }
                CatalogChange::Content(id) | CatalogChange::Attrs(id) => drop(nodes.insert(id)),
                CatalogChange::Record { .. } | CatalogChange::Lock(_) | CatalogChange::Purged => {}
            }
        }
        Ok(FeedPage {
            changes: self.current_state(names, nodes)?,
            cursor,
            more,
            has_purged,
            space: *self.space.lock(),
            free_mib: None,
            locks: Vec::new(),
        })
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        let missing_chunks = self.missing_chunks.lock();
        let stores_chunks = self.stores_chunks.load(Ordering::Relaxed);
        let is_missing =
            |id: &&ChunkId| missing_chunks.contains(id) || (stores_chunks && !self.chunks.has(id));
        Ok(ids.iter().filter(is_missing).copied().collect())
    }

    fn check_quota(&self, _growth_bytes: u64) -> Result<()> {
        if self.is_read_only.load(Ordering::Relaxed) {
            return Err(Error::denied("a viewer may only read"));
        }
        Ok(())
    }

    fn upload(&self, bodies: &[bytes::Bytes]) -> Result<()> {
        self.check_quota(0)?;
        self.check(Request::Chunks)?;
        self.missing_chunks
            .lock()
            .retain(|id| bodies.iter().all(|body| ChunkId::from_body(body) != *id));
        if self.stores_chunks.load(Ordering::Relaxed) {
            for body in bodies {
                self.chunks.add(body.clone());
            }
        }
        Ok(())
    }

    fn register_hosted(&self, files: &[HostedFile], _: larder_core::KeepHosted) -> Result<()> {
        self.hosted_files.lock().extend_from_slice(files);
        Ok(())
    }

    fn push(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        self.count_request();
        let (applied, rejected) = self.apply_entries(entries);
        let hook = self.after_push.lock().take();
        hook.into_iter().for_each(|change| change(self));
        if self.loses_response.swap(false, Ordering::Relaxed) {
            return Err(Error::unavailable("the response was lost"));
        }
        let changes = self.touched_state(&entries[..entries.len().min(applied + 1)])?;

        let mut step = None;
        let mut later_conflicts = Vec::new();
        if rejected.as_ref().is_some_and(|error| !error.is_transient()) {
            step = self.failed_step(&entries[applied])?;
            later_conflicts = self.find_conflicts(entries, applied + 1)?;
        }

        // These cursors do not identify a run of the server, so a device takes each new one for a
        // restart.
        let cursor = if self.lost_cursor.lock().is_some() {
            Some(self.catalog.latest_cursor()?)
        } else {
            None
        };
        Ok(PushOutcome {
            applied,
            rejected: rejected.map(|error| PushRejection::Failed(error, step)),
            later_conflicts,
            changes,
            cursor,
        })
    }

    fn push_hosted(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        let missing = self.missing_chunks.lock().clone();
        if missing.is_empty() {
            return self.push(entries);
        }
        Ok(PushOutcome {
            rejected: Some(PushRejection::MissingChunks(missing)),
            ..PushOutcome::default()
        })
    }

    fn reserve_id_range(&self) -> Result<u32> {
        if self.is_read_only.load(Ordering::Relaxed) {
            self.count_request();
            return Err(Error::denied("a viewer may only read"));
        }
        if self.is_unreachable.load(Ordering::Relaxed) {
            return Err(
                Error::unavailable("the server").with_retry_after(Some(Duration::from_secs(3600)))
            );
        }
        Ok(self.ranges.fetch_add(1, Ordering::Relaxed) + 1)
    }

    fn shut_down(&self) {
        self.chunks.shut_down();
    }

    fn rules(&self, _: Option<&str>) -> Result<RulesRecord> {
        if self.are_rules_unreachable.load(Ordering::Relaxed) {
            return Err(Error::unavailable("the server"));
        }
        Ok(RulesRecord::default())
    }

    fn set_rules(&self, _: Option<&str>, _: u64, _: &str) -> Result<RulesRecord> {
        unreachable!("no test writes rules")
    }
}
