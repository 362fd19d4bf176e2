//! A device's simulated connection to the server, and the server's chunks. Requests and responses
//! are lost, some requests arrive twice, and bytes are corrupted.

use bytes::Bytes;
use larder_core::{
    ChunkId, Error, ErrorKind, Location, ManifestRoot, Name, NodeId, NodeWithXattrs, Result,
};
use larder_device_proto::{
    Cancel, ChunkCallback, FeedPage, FolderPage, Origin, PushOutcome, PushRejection, RemoteProject,
    RulesRecord, StatePage, TreePage,
};
use larder_store::Catalog;
use larder_store::catalog::{Cursor, OutboxEntry, OutboxStep};
use larder_testkit::{Random, Server};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// One in this many requests is lost. Lost responses and duplicated requests occur at the same
/// rate.
const FAULT_ODDS: u64 = 12;
/// In one in this many pushes, the server temporarily rejects an entry, as if another user had
/// locked its file.
const LOCKED_ODDS: u64 = 6;
/// One in this many chunk uploads finds the server's disk full.
const DISK_FULL_ODDS: u64 = 12;

/// The server's chunks.
#[derive(Default)]
pub struct ServerChunks(Mutex<BTreeMap<ChunkId, Bytes>>);

impl ServerChunks {
    /// Returns a chunk.
    pub fn get(&self, id: &ChunkId) -> Option<Bytes> {
        self.0.lock().get(id).cloned()
    }

    /// Simulates a server restart by dropping unreferenced chunks, which were kept only for the
    /// devices that uploaded them.
    pub fn sweep(&self, server: &Server) {
        let used: BTreeSet<ChunkId> = manifest_roots(&server.catalog, &server.created.lock())
            .iter()
            .flat_map(|manifest_root| manifest_root.extents.iter().map(|extent| extent.id))
            .collect();
        self.0.lock().retain(|id, _| used.contains(id));
    }
}

/// Returns the current and former manifest roots of `nodes` in a catalog.
pub fn manifest_roots(catalog: &dyn Catalog, nodes: &[NodeId]) -> Vec<ManifestRoot> {
    let mut roots = Vec::new();
    for id in nodes {
        let current = catalog.node(*id).ok();
        let former = catalog
            .versions(*id)
            .unwrap_or_default()
            .into_iter()
            .map(|old| old.node);
        roots.extend(
            current
                .into_iter()
                .chain(former)
                .filter_map(|node| node.manifest_root().cloned()),
        );
    }
    roots
}

/// A device's connection to the server.
pub struct Link {
    server: Arc<Server>,
    server_chunks: Arc<ServerChunks>,
    rng: Mutex<Random>,
    /// True if random faults are disabled.
    pub is_reliable: AtomicBool,
    /// True if the device is offline.
    pub is_offline: AtomicBool,
    /// True once the device's user has deleted a folder in one step, with any files open in it.
    pub has_deleted_tree: AtomicBool,
    hook: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Link {
    /// Creates a connection without faults.
    pub fn new(server: Arc<Server>, server_chunks: Arc<ServerChunks>, seed: u64) -> Arc<Self> {
        let is_reliable = AtomicBool::new(true);
        let is_offline = AtomicBool::new(false);
        let hook = Mutex::default();
        Arc::new(Self {
            server,
            server_chunks,
            rng: Mutex::new(Random::new(seed)),
            is_reliable,
            is_offline,
            has_deleted_tree: AtomicBool::new(false),
            hook,
        })
    }

    /// Calls `act` before the device receives the response to its next request. `act` must not send
    /// a request itself.
    pub fn during_request(&self, act: impl FnOnce() + Send + 'static) {
        *self.hook.lock() = Some(Box::new(act));
    }

    fn fault(&self) -> u64 {
        if self.is_offline.load(Ordering::Relaxed) {
            return 0;
        }
        if self.is_reliable.load(Ordering::Relaxed) {
            FAULT_ODDS
        } else {
            self.rng.lock().below(FAULT_ODDS)
        }
    }

    fn call<T>(&self, call: impl Fn() -> Result<T>) -> Result<T> {
        let response = match self.fault() {
            0 => Err(Error::unavailable("the request is lost")),
            1 => call().and(Err(Error::unavailable("the answer is lost"))),
            2 => call().and_then(|_| call()),
            _ => call(),
        };
        let hook = self.hook.lock().take();
        if let Some(act) = hook {
            act();
        }
        response
    }

    /// Returns the chunks of an entry that the server is missing. Returns none for an entry that
    /// was already applied, because such an entry is not checked again.
    fn missing_chunks(&self, entry: &OutboxEntry) -> Vec<ChunkId> {
        if self.is_applied(entry) {
            return Vec::new();
        }
        let extents = entry
            .steps
            .iter()
            .filter_map(OutboxStep::manifest_root)
            .flat_map(|manifest_root| &manifest_root.extents);
        let ids = extents.map(|extent| extent.id).filter(|id| !id.is_hole());
        ids.filter(|id| self.server_chunks.get(id).is_none())
            .collect()
    }

    fn is_applied(&self, entry: &OutboxEntry) -> bool {
        self.server
            .catalog
            .is_applied(entry.op_id)
            .expect("index is readable")
    }

    /// Returns true once in `odds` on average, unless faults are off.
    fn one_in(&self, odds: u64) -> bool {
        !self.is_reliable.load(Ordering::Relaxed) && self.rng.lock().one_in(odds)
    }

    fn apply(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        let locked = self.rng.lock().below(entries.len() as u64) as usize;
        if self.one_in(LOCKED_ODDS) && !self.is_applied(&entries[locked]) {
            let mut pushed = self.apply_until_missing_chunks(&entries[..locked])?;
            pushed
                .rejected
                .get_or_insert_with(|| PushRejection::Failed(Error::unavailable("locked"), None));
            return Ok(pushed);
        }
        self.apply_until_missing_chunks(entries)
    }

    fn apply_until_missing_chunks(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        let complete = entries
            .iter()
            .take_while(|entry| self.missing_chunks(entry).is_empty())
            .count();
        let mut pushed = self.server.push(&entries[..complete])?;
        if pushed.rejected.is_none() && complete < entries.len() {
            pushed.rejected = Some(PushRejection::MissingChunks(
                self.missing_chunks(&entries[complete]),
            ));
        }
        Ok(pushed)
    }
}

impl Origin for Link {
    fn project(&self) -> Result<RemoteProject> {
        self.call(|| self.server.project())
    }

    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage> {
        self.call(|| self.server.entries(folder, after, limit))
    }

    fn linked(&self, nodes: &[NodeId]) -> Result<HashSet<NodeId>> {
        self.call(|| self.server.linked(nodes))
    }

    fn tree(&self, folders: &[NodeId]) -> Result<TreePage> {
        self.call(|| self.server.tree(folders))
    }

    fn states(&self, names: &[Location], nodes: &[NodeId]) -> Result<StatePage> {
        self.call(|| self.server.states(names, nodes))
    }

    fn lookup(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        self.call(|| self.server.lookup(folder, name))
    }

    fn chunks(
        &self,
        _: NodeId,
        ids: &[ChunkId],
        _: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let fault = self.fault();
        for (index, id) in ids.iter().enumerate() {
            let body = self.server_chunks.get(id);
            let body = match fault {
                0 => return Err(Error::unavailable("the answer ends early")),
                1 => body.map(|body| {
                    let mut bytes = body.to_vec();
                    bytes[0] ^= 1;
                    bytes.into()
                }),
                _ => body,
            };
            on_chunk(index, body)?;
        }
        Ok(())
    }

    fn received_counter(&self) -> u64 {
        self.server.received_counter()
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage> {
        self.call(|| self.server.changes(after, limit))
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.call(|| {
            Ok(ids
                .iter()
                .filter(|id| self.server_chunks.get(id).is_none())
                .copied()
                .collect())
        })
    }

    fn upload(&self, server_chunks: &[Bytes]) -> Result<()> {
        self.call(|| {
            if self.one_in(DISK_FULL_ODDS) {
                return Err(Error::new(ErrorKind::NoSpace, "the server's disk is full"));
            }
            self.server_chunks.0.lock().extend(
                server_chunks
                    .iter()
                    .map(|body| (ChunkId::from_body(body), body.clone())),
            );
            Ok(())
        })
    }

    fn push(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        self.call(|| self.apply(entries))
    }

    fn reserve_id_range(&self) -> Result<u32> {
        self.call(|| self.server.reserve_id_range())
    }

    fn shut_down(&self) {}

    fn rules(&self, device: Option<&str>) -> Result<RulesRecord> {
        self.server.rules(device)
    }

    fn set_rules(
        &self,
        device: Option<&str>,
        expected_version: u64,
        text: &str,
    ) -> Result<RulesRecord> {
        self.server.set_rules(device, expected_version, text)
    }
}
