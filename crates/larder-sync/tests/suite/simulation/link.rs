//! The connection of a device to the server, and the server's chunks. Requests and answers get lost, some
//! requests arrive twice, and bytes change.

use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Head, Name, NodeId, NodeWithXattrs, Result};
use larder_protocol::{
    Cancel, ChunkCallback, FeedPage, FolderPage, Origin, Pushed, Refused, RemoteProject, RulesRecord,
    WaitOutcome,
};
use larder_store::Catalog;
use larder_store::catalog::{Cursor, OutboxEntry, OutboxStep};
use larder_testkit::{Random, Server};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// One in this many requests is lost. The same holds for lost answers, and for requests that arrive twice.
const FAULT_IN: u64 = 12;
/// In one of this many pushes, the server refuses an entry for now, as if another user had locked its file.
const LOCKED_IN: u64 = 6;
/// One in this many requests with chunks finds the server's disk full.
const FULL_IN: u64 = 12;

/// The server's chunks.
#[derive(Default)]
pub struct Bodies(Mutex<BTreeMap<ChunkId, Bytes>>);

impl Bodies {
    /// Returns a chunk.
    pub fn get(&self, id: &ChunkId) -> Option<Bytes> {
        self.0.lock().get(id).cloned()
    }

    /// Restarts the server: chunks that no content refers to were only kept for the devices that sent them,
    /// and are dropped.
    pub fn sweep(&self, server: &Server) {
        let used: BTreeSet<ChunkId> = heads(&server.catalog, &server.made.lock())
            .iter()
            .flat_map(|head| head.extents.iter().map(|extent| extent.id))
            .collect();
        self.0.lock().retain(|id, _| used.contains(id));
    }
}

/// Returns the contents of these nodes in a catalog, present and former.
pub fn heads(catalog: &dyn Catalog, nodes: &[NodeId]) -> Vec<Head> {
    let mut found = Vec::new();
    for id in nodes {
        let now = catalog.node(*id).ok();
        let before = catalog.versions(*id).unwrap_or_default().into_iter().map(|old| old.node);
        found.extend(now.into_iter().chain(before).filter_map(|node| node.head().cloned()));
    }
    found
}

/// The connection of a device to the server.
pub struct Way {
    server: Arc<Server>,
    bodies: Arc<Bodies>,
    dice: Mutex<Random>,
    /// No faults occur.
    pub is_calm: AtomicBool,
    /// The device is offline.
    pub is_cut: AtomicBool,
    meanwhile: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Way {
    /// Creates a connection without faults.
    pub fn new(server: Arc<Server>, bodies: Arc<Bodies>, seed: u64) -> Arc<Self> {
        let is_calm = AtomicBool::new(true);
        let is_cut = AtomicBool::new(false);
        let meanwhile = Mutex::default();
        Arc::new(Self { server, bodies, dice: Mutex::new(Random::new(seed)), is_calm, is_cut, meanwhile })
    }

    /// Calls `act` before the device gets the answer to its next request. It must not make a request itself.
    pub fn during_request(&self, act: impl FnOnce() + Send + 'static) {
        *self.meanwhile.lock() = Some(Box::new(act));
    }

    fn fault(&self) -> u64 {
        if self.is_cut.load(Ordering::Relaxed) {
            return 0;
        }
        if self.is_calm.load(Ordering::Relaxed) { FAULT_IN } else { self.dice.lock().below(FAULT_IN) }
    }

    fn call<T>(&self, call: impl Fn() -> Result<T>) -> Result<T> {
        let answer = match self.fault() {
            0 => Err(Error::unavailable("the request is lost")),
            1 => call().and(Err(Error::unavailable("the answer is lost"))),
            2 => call().and_then(|_| call()),
            _ => call(),
        };
        let meanwhile = self.meanwhile.lock().take();
        if let Some(act) = meanwhile {
            act();
        }
        answer
    }

    /// Returns the chunks of an entry that the server lacks. Returns none for an entry that was carried out,
    /// because it is not checked again.
    fn lacks(&self, entry: &OutboxEntry) -> Vec<ChunkId> {
        if self.is_done(entry) {
            return Vec::new();
        }
        let extents = entry.steps.iter().filter_map(OutboxStep::head).flat_map(|head| &head.extents);
        let ids = extents.map(|extent| extent.id).filter(|id| !id.is_hole());
        ids.filter(|id| self.bodies.get(id).is_none()).collect()
    }

    fn is_done(&self, entry: &OutboxEntry) -> bool {
        self.server.catalog.is_done(entry.op_id).expect("index is readable")
    }

    /// Returns true once in `times` on average, unless faults are off.
    fn happens(&self, times: u64) -> bool {
        !self.is_calm.load(Ordering::Relaxed) && self.dice.lock().once_in(times)
    }

    fn carry_out(&self, entries: &[OutboxEntry]) -> Result<Pushed> {
        let locked = self.dice.lock().below(entries.len() as u64) as usize;
        if self.happens(LOCKED_IN) && !self.is_done(&entries[locked]) {
            let mut pushed = self.carry_out_whole(&entries[..locked])?;
            pushed.refused.get_or_insert_with(|| Refused::Failed(Error::unavailable("locked")));
            return Ok(pushed);
        }
        self.carry_out_whole(entries)
    }

    fn carry_out_whole(&self, entries: &[OutboxEntry]) -> Result<Pushed> {
        let whole = entries.iter().take_while(|entry| self.lacks(entry).is_empty()).count();
        let mut pushed = self.server.push(&entries[..whole])?;
        if pushed.refused.is_none() && whole < entries.len() {
            pushed.refused = Some(Refused::Lacks(self.lacks(&entries[whole])));
        }
        Ok(pushed)
    }
}

impl Origin for Way {
    fn project(&self) -> Result<RemoteProject> {
        self.call(|| self.server.project())
    }

    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage> {
        self.call(|| self.server.entries(folder, after, limit))
    }

    fn find(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        self.call(|| self.server.find(folder, name))
    }

    fn chunks(&self, _: NodeId, ids: &[ChunkId], _: &Cancel, arrived: ChunkCallback<'_>) -> Result<()> {
        let fault = self.fault();
        for (place, id) in ids.iter().enumerate() {
            let body = self.bodies.get(id);
            let body = match fault {
                0 => return Err(Error::unavailable("the answer ends early")),
                1 => body.map(|body| {
                    let mut bytes = body.to_vec();
                    bytes[0] ^= 1;
                    bytes.into()
                }),
                _ => body,
            };
            arrived(place, body)?;
        }
        Ok(())
    }

    fn received(&self) -> u64 {
        self.server.received()
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage> {
        self.call(|| self.server.changes(after, limit))
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.call(|| Ok(ids.iter().filter(|id| self.bodies.get(id).is_none()).copied().collect()))
    }

    fn send(&self, bodies: &[Bytes]) -> Result<()> {
        self.call(|| {
            if self.happens(FULL_IN) {
                return Err(Error::new(ErrorKind::NoSpace, "the server's disk is full"));
            }
            self.bodies.0.lock().extend(bodies.iter().map(|body| (ChunkId::from_body(body), body.clone())));
            Ok(())
        })
    }

    fn push(&self, entries: &[OutboxEntry]) -> Result<Pushed> {
        self.call(|| self.carry_out(entries))
    }

    fn range(&self) -> Result<u32> {
        self.call(|| self.server.range())
    }

    fn end(&self) {}

    fn wait(&self, after: &Cursor, rules: u64, limit: Duration) -> Result<WaitOutcome> {
        self.server.wait(after, rules, limit)
    }

    fn rules(&self, device: Option<&str>) -> Result<RulesRecord> {
        self.server.rules(device)
    }

    fn set_rules(&self, device: Option<&str>, was: u64, text: &str) -> Result<RulesRecord> {
        self.server.set_rules(device, was, text)
    }
}
