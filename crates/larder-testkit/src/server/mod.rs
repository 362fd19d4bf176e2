//! A server in the test process. Tests of devices use it as their `Origin`, without HTTP.

mod entries;

use crate::ServedChunks;
use larder_core::{
    ChunkId, Error, ErrorKind, Location, Name, NodeContent, NodeId, NodeKind, NodeWithXattrs, Result,
    Timestamp,
};
use larder_protocol::{
    FETCHED_MAX, FeedPage, FileChunk, FolderPage, HeldFile, Origin, Pushed, Refused, RemoteChange,
    RemoteProject, RulesRecord, WaitOutcome,
};
use larder_store::catalog::{CatalogFeed, Cursor, NewNode, OutboxEntry, OutboxStep, Unlink};
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, CatalogChange, Commit, Durability, KvCatalog, Op};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

const ROOT: NodeId = NodeId::ROOT;

/// A change that happens between a request and its response.
pub type Meanwhile = Box<dyn FnOnce(&Server) + Send>;

/// A request that a test may let fail.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// For the project, or for the entries of a folder.
    Names,
    /// With new chunks.
    Chunks,
    /// With this entry.
    Entry(&'a OutboxEntry),
}

/// Returns the error for each request that fails.
pub type Fault = Box<dyn FnMut(Request<'_>) -> Result<()> + Send>;

/// Looks at the project of a server.
pub type Look = Box<dyn FnMut(&KvCatalog) + Send>;

/// A server in the test process.
pub struct Server {
    /// The project.
    pub catalog: KvCatalog,
    time: AtomicU64,
    asked: AtomicUsize,
    /// Runs once, between reading a page and returning it.
    pub meanwhile: Mutex<Option<Meanwhile>>,
    /// Runs once, between applying changes and reading their result.
    pub after_push: Mutex<Option<Meanwhile>>,
    /// Nodes that another client has locked.
    pub locked: Mutex<Vec<NodeId>>,
    /// Decides which requests fail; `None` if the server works.
    pub fault: Mutex<Option<Fault>>,
    /// No request for names arrives, and devices are asked to request ids in an hour.
    pub is_cut_off: AtomicBool,
    /// The feed rejects this cursor as too old.
    pub forgotten: Mutex<Option<Cursor>>,
    ranges: AtomicU32,
    /// Every node that a device ever created.
    pub made: Mutex<Vec<NodeId>>,
    /// The content of files.
    pub chunks: ServedChunks,
    /// Chunks that it reports as missing until a device sends them, although files have them.
    pub disowned: Mutex<Vec<ChunkId>>,
    /// The file whose chunks another device holds: contents that are made from it may lack them.
    pub held: Mutex<Option<NodeId>>,
    /// The contents that devices have reported to hold.
    pub reported: Mutex<Vec<HeldFile>>,
    /// Chunks that it sends only as parts of these files.
    pub parts: Mutex<HashMap<ChunkId, NodeId>>,
    /// It keeps the chunks that devices send, and reports all others as missing.
    pub is_storing: AtomicBool,
    /// Devices may create nothing.
    pub is_read_only: AtomicBool,
    /// The next changes are applied, but their answer does not arrive.
    pub loses_answer: AtomicBool,
    /// Looks at the project after each commit of a device.
    pub on_commit: Mutex<Option<Look>>,
}

impl Server {
    /// Returns a server with an empty project.
    pub fn new() -> Arc<Self> {
        let catalog = KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0)).expect("the catalog opens");
        Arc::new(Self {
            catalog,
            time: AtomicU64::new(1),
            asked: AtomicUsize::new(0),
            meanwhile: Mutex::default(),
            after_push: Mutex::default(),
            locked: Mutex::default(),
            fault: Mutex::default(),
            is_cut_off: AtomicBool::new(false),
            forgotten: Mutex::default(),
            ranges: AtomicU32::new(0),
            made: Mutex::default(),
            chunks: ServedChunks::default(),
            disowned: Mutex::default(),
            held: Mutex::default(),
            reported: Mutex::default(),
            parts: Mutex::default(),
            is_storing: AtomicBool::new(false),
            is_read_only: AtomicBool::new(false),
            loses_answer: AtomicBool::new(false),
            on_commit: Mutex::default(),
        })
    }

    /// Sets the clock, which advances by a nanosecond with each change. At first, it is 1970.
    pub fn set_clock(&self, now: Timestamp) {
        self.time.store(now.0 as u64, Ordering::Relaxed);
    }

    /// Commits an operation at the server.
    pub fn run(&self, op: Op) -> Result<()> {
        let at = Timestamp(self.time.fetch_add(1, Ordering::Relaxed) as i64 + 1);
        let durability = Durability::Process;
        self.catalog.commit(Commit { at, op_id: None, expect: vec![], ops: vec![op], durability }).map(drop)
    }

    /// Creates a file or folder at the server.
    pub fn make(&self, parent: NodeId, text: &str, kind: NodeKind) -> NodeId {
        let content =
            if kind == NodeKind::File { NodeContent::File(Default::default()) } else { NodeContent::None };
        let id = self.catalog.new_id().expect("an id is reserved");
        let node =
            Box::new(NewNode { id, kind, mode: 0o644, uid: 1, gid: 2, content, mtime: None, draft: false });
        let name = Name::new(text).expect("the name is valid");
        self.run(Op::Create { parent, name, node }).expect("the name is free");
        id
    }

    /// Deletes a file, or a folder with its contents, at the server.
    pub fn remove(&self, parent: NodeId, text: &str) {
        let name = Name::new(text).expect("the name is valid");
        self.run(Op::Unlink { parent, name, what: Unlink::Tree }).expect("the change is committed");
    }

    /// Purges up to `limit` old versions and deleted nodes: the versions first, then the deepest nodes.
    pub fn purge(&self, limit: usize) {
        let before = Timestamp(i64::MAX);
        let purge = Op::PurgeHistory { before, interim_before: before, limit };
        self.run(purge).expect("the change is committed");
    }

    fn described(&self, id: NodeId) -> Result<NodeWithXattrs> {
        let node = self.catalog.node(id)?;
        let names = self.catalog.xattrs(id)?;
        let xattrs = names.into_iter().map(|name| Ok((name.clone(), self.catalog.xattr(id, &name)?)));
        Ok(NodeWithXattrs::new(node, xattrs.collect::<Result<_>>()?))
    }

    /// Returns the node that a name leads to at the server.
    pub fn named(&self, parent: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        match self.catalog.lookup(parent, name) {
            Ok(node) => self.described(node.id).map(Some),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the number of requests so far.
    pub fn asked(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }

    /// Returns true if neither the node nor a folder above it is deleted.
    pub fn is_alive(&self, id: NodeId) -> bool {
        let names = || self.catalog.names(id).unwrap_or_default();
        id == ROOT || names().iter().any(|(folder, _)| self.is_alive(*folder))
    }

    /// Returns the present state of names and nodes. A node that comes with a name is not repeated.
    fn news(&self, names: BTreeSet<Location>, mut nodes: BTreeSet<NodeId>) -> Result<Vec<RemoteChange>> {
        let mut news = Vec::new();
        for (parent, name) in names {
            let node = self.named(parent, &name)?.map(Box::new);
            nodes.retain(|id| node.as_ref().is_none_or(|named| named.node.id != *id));
            news.push(RemoteChange::Name { parent, name, node });
        }
        news.extend(nodes.into_iter().map(|id| match self.described(id) {
            Ok(node) if self.is_alive(id) => RemoteChange::Node(Box::new(node)),
            _ => RemoteChange::Gone(id),
        }));
        Ok(news)
    }

    fn check(&self, request: Request<'_>) -> Result<()> {
        self.fault.lock().as_mut().map_or(Ok(()), |fault| fault(request))
    }

    fn ask(&self) {
        self.asked.fetch_add(1, Ordering::Relaxed);
    }

    fn reach(&self) -> Result<()> {
        self.ask();
        if self.is_cut_off.load(Ordering::Relaxed) { Err(Error::unavailable("the server")) } else { Ok(()) }
    }
}

impl Origin for Server {
    fn project(&self) -> Result<RemoteProject> {
        self.ask();
        self.check(Request::Names)?;
        Ok(RemoteProject { root: self.described(ROOT)?, cursor: self.catalog.now()? })
    }

    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage> {
        self.reach()?;
        self.check(Request::Names)?;
        let mut listed = self.catalog.list(folder, after, limit + 1)?;
        let more = listed.len() > limit;
        listed.truncate(limit);
        let next = listed.last().filter(|_| more).map(|entry| entry.name.clone());
        let entries = listed.into_iter().map(|entry| Ok((entry.name, self.described(entry.node.id)?)));
        let page = FolderPage { entries: entries.collect::<Result<_>>()?, next };
        let meanwhile = self.meanwhile.lock().take();
        meanwhile.into_iter().for_each(|change| change(self));
        Ok(page)
    }

    fn find(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        self.reach()?;
        self.named(folder, name)
    }

    fn chunks(
        &self,
        of: NodeId,
        ids: &[ChunkId],
        cancel: &larder_protocol::Cancel,
        arrived: &mut dyn FnMut(usize, Option<bytes::Bytes>) -> Result<()>,
    ) -> Result<()> {
        if ids.len() > FETCHED_MAX {
            return Err(Error::invalid("too many chunks in one request"));
        }
        let parts = self.parts.lock().clone();
        self.chunks.send(ids, cancel, &mut |at, body| {
            let is_part = parts.get(&ids[at]).is_none_or(|file| *file == of);
            arrived(at, body.filter(|_| is_part))
        })
    }

    fn file_chunks(
        &self,
        wanted: &[FileChunk],
        arrived: &mut dyn FnMut(usize, Option<bytes::Bytes>) -> Result<()>,
    ) -> Result<()> {
        let ids: Vec<ChunkId> = wanted.iter().map(|chunk| chunk.id).collect();
        self.chunks(ROOT, &ids, &larder_protocol::Cancel::new(), arrived)
    }

    fn received(&self) -> u64 {
        (self.asked() + self.chunks.sent()) as u64
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage> {
        self.ask();
        if self.forgotten.lock().as_ref() == Some(after) {
            return Err(Error::conflict("the cursor is older than the feed"));
        }
        let (changes, cursor) = self.catalog.changes(after, limit)?;
        let more = changes.len() == limit;
        let mut names = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for change in changes {
            match change {
                CatalogChange::Named { parent, name, node }
                | CatalogChange::Unnamed { parent, name, node } => {
                    // A change of a name also changes its folder and its node.
                    nodes.extend([parent, node]);
                    names.insert((parent, name));
                }
                CatalogChange::Content(id) | CatalogChange::Attrs(id) => drop(nodes.insert(id)),
                CatalogChange::Record { .. } | CatalogChange::Lock(_) => {}
            }
        }
        Ok(FeedPage { news: self.news(names, nodes)?, cursor, more, space: None })
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        if self.is_read_only.load(Ordering::Relaxed) {
            return Err(Error::denied("a viewer may only read"));
        }
        let disowned = self.disowned.lock();
        let is_storing = self.is_storing.load(Ordering::Relaxed);
        let is_missing = |id: &&ChunkId| disowned.contains(id) || (is_storing && !self.chunks.has(id));
        Ok(ids.iter().filter(is_missing).copied().collect())
    }

    fn send(&self, bodies: &[bytes::Bytes]) -> Result<()> {
        self.check(Request::Chunks)?;
        self.disowned.lock().retain(|id| bodies.iter().all(|body| ChunkId::from_body(body) != *id));
        if self.is_storing.load(Ordering::Relaxed) {
            for body in bodies {
                self.chunks.add(body.clone());
            }
        }
        Ok(())
    }

    fn hold(&self, files: &[HeldFile], _: larder_core::KeepHeld) -> Result<()> {
        self.reported.lock().extend_from_slice(files);
        Ok(())
    }

    fn push(&self, entries: &[OutboxEntry]) -> Result<Pushed> {
        self.ask();
        let (done, refused) = self.apply_entries(entries);
        let mut names = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for step in entries.iter().take(done + 1).flat_map(|entry| &entry.steps) {
            let touched = step.touches();
            names.extend(touched.names);
            nodes.extend(touched.nodes);
        }
        let meanwhile = self.after_push.lock().take();
        meanwhile.into_iter().for_each(|change| change(self));
        if self.loses_answer.swap(false, Ordering::Relaxed) {
            return Err(Error::unavailable("the answer was lost"));
        }
        let mut news = self.news(names, nodes.clone())?;
        // Unlike the feed, the answer says so if a folder above a node is deleted.
        news.extend(nodes.into_iter().filter(|id| !self.is_alive(*id)).map(RemoteChange::Gone));
        Ok(Pushed { done, refused: refused.map(Refused::Failed), news, cursor: None })
    }

    fn push_held(&self, entries: &[OutboxEntry], sources: &[NodeId]) -> Result<Pushed> {
        let lacks = self.disowned.lock().clone();
        let held = *self.held.lock();
        let is_made = |step: &OutboxStep| match step {
            OutboxStep::Content { node, .. } if held == Some(*node) => true,
            _ => held.is_some_and(|file| sources.contains(&file)),
        };
        if lacks.is_empty() || entries.iter().flat_map(|entry| &entry.steps).all(is_made) {
            return self.push(entries);
        }
        Ok(Pushed { refused: Some(Refused::Lacks(lacks)), ..Pushed::default() })
    }

    fn range(&self) -> Result<u32> {
        if self.is_read_only.load(Ordering::Relaxed) {
            self.ask();
            return Err(Error::denied("a viewer may only read"));
        }
        if self.is_cut_off.load(Ordering::Relaxed) {
            return Err(Error::unavailable("the server").with_retry_after(Some(Duration::from_secs(3600))));
        }
        Ok(self.ranges.fetch_add(1, Ordering::Relaxed) + 1)
    }

    fn end(&self) {
        self.chunks.end();
    }

    fn wait(&self, after: &Cursor, _: u64, _: Duration) -> Result<WaitOutcome> {
        Ok(WaitOutcome { changes: self.catalog.now()? != *after, rules: false })
    }

    fn rules(&self, _: Option<&str>) -> Result<RulesRecord> {
        Ok(RulesRecord::default())
    }

    fn set_rules(&self, _: Option<&str>, _: u64, _: &str) -> Result<RulesRecord> {
        unreachable!("no test writes rules")
    }
}
