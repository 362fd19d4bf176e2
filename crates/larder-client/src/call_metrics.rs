//! Counts the calls of a device to its server: how many of each kind, how long they took, and how many
//! failed. It changes neither the calls nor their results.

use bytes::Bytes;
use larder_core::{
    ChunkId, Cursor, DrivePath, DurationHistogram, KeepHeld, Name, NodeId, NodeWithXattrs, OutboxEntry,
    Result,
};
use larder_protocol::{
    Cancel, ChunkCallback, FeedPage, FileChunk, FolderPage, HeldFile, Origin, Pushed, RemoteProject,
    RulesRecord, SendingPause, WaitOutcome, WantedSlices,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A kind of call. Waiting for changes is not among them, because it lasts until something happens.
#[derive(Clone, Copy)]
enum Call {
    Project,
    Entries,
    Find,
    Chunks,
    Changes,
    Missing,
    Send,
    Hold,
    Push,
    Range,
    Rules,
    SetRules,
}

/// The names of the calls in metrics, in the order of [`Call`].
const NAMES: [&str; 12] = [
    "project",
    "entries",
    "find",
    "chunks",
    "changes",
    "missing",
    "send",
    "hold",
    "push",
    "range",
    "rules",
    "set_rules",
];

/// Counters of one kind of call.
#[derive(Default)]
pub struct CallCounts {
    /// Times until the whole response has arrived, or the call failed.
    pub durations: DurationHistogram,
    /// Calls that the server did not answer, or refused. Those that this device cancelled do not count.
    pub failed: AtomicU64,
}

/// A server whose calls are counted.
pub struct CountedOrigin {
    origin: Arc<dyn Origin>,
    calls: [CallCounts; NAMES.len()],
}

impl CountedOrigin {
    /// Counts the calls to `origin` from now on.
    pub fn new(origin: Arc<dyn Origin>) -> Self {
        Self { origin, calls: Default::default() }
    }

    /// Returns the name and the counters of each kind of call.
    pub fn calls(&self) -> impl Iterator<Item = (&'static str, &CallCounts)> {
        NAMES.into_iter().zip(&self.calls)
    }

    /// Counts a call that began at `began`.
    fn record(&self, call: Call, began: Instant, is_failed: bool) {
        let counts = &self.calls[call as usize];
        counts.durations.record(began.elapsed());
        counts.failed.fetch_add(u64::from(is_failed), Ordering::Relaxed);
    }

    fn count<T>(&self, call: Call, work: impl FnOnce(&dyn Origin) -> Result<T>) -> Result<T> {
        let began = Instant::now();
        let result = work(&*self.origin);
        self.record(call, began, result.is_err());
        result
    }
}

impl Origin for CountedOrigin {
    fn project(&self) -> Result<RemoteProject> {
        self.count(Call::Project, |origin| origin.project())
    }

    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage> {
        self.count(Call::Entries, |origin| origin.entries(folder, after, limit))
    }

    fn find(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        self.count(Call::Find, |origin| origin.find(folder, name))
    }

    fn chunks(&self, of: NodeId, ids: &[ChunkId], cancel: &Cancel, arrived: ChunkCallback<'_>) -> Result<()> {
        let began = Instant::now();
        let result = self.origin.chunks(of, ids, cancel, arrived);
        self.record(Call::Chunks, began, result.is_err() && !cancel.is_cancelled());
        result
    }

    fn file_chunks(&self, wanted: &[FileChunk], arrived: ChunkCallback<'_>) -> Result<()> {
        self.count(Call::Chunks, |origin| origin.file_chunks(wanted, arrived))
    }

    fn has_neighbours(&self) -> bool {
        self.origin.has_neighbours()
    }

    fn slices(&self, wanted: &WantedSlices<'_>, arrived: ChunkCallback<'_>) -> Result<()> {
        self.origin.slices(wanted, arrived)
    }

    fn held_by(&self, path: &DrivePath) -> Vec<String> {
        self.origin.held_by(path)
    }

    fn prepare(&self) {
        self.origin.prepare();
    }

    fn received(&self) -> u64 {
        self.origin.received()
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage> {
        self.count(Call::Changes, |origin| origin.changes(after, limit))
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.count(Call::Missing, |origin| origin.missing(ids))
    }

    fn check_room(&self, growth_bytes: u64) -> Result<()> {
        self.count(Call::Send, |origin| origin.check_room(growth_bytes))
    }

    fn send(&self, bodies: &[Bytes]) -> Result<()> {
        self.count(Call::Send, |origin| origin.send(bodies))
    }

    fn hold(&self, files: &[HeldFile], keep: KeepHeld) -> Result<()> {
        self.count(Call::Hold, |origin| origin.hold(files, keep))
    }

    fn serve(
        &self,
        find: &mut dyn FnMut(NodeId, &ChunkId, &mut Vec<u8>),
        pause: &dyn Fn() -> Option<SendingPause>,
    ) -> Result<()> {
        self.origin.serve(find, pause)
    }

    fn push(&self, entries: &[OutboxEntry]) -> Result<Pushed> {
        self.count(Call::Push, |origin| origin.push(entries))
    }

    fn push_held(&self, entries: &[OutboxEntry], sources: &[NodeId]) -> Result<Pushed> {
        self.count(Call::Push, |origin| origin.push_held(entries, sources))
    }

    fn range(&self) -> Result<u32> {
        self.count(Call::Range, |origin| origin.range())
    }

    fn end(&self) {
        self.origin.end();
    }

    fn wait(&self, after: &Cursor, rules: u64, limit: Duration) -> Result<WaitOutcome> {
        self.origin.wait(after, rules, limit)
    }

    fn rules(&self, device: Option<&str>) -> Result<RulesRecord> {
        self.count(Call::Rules, |origin| origin.rules(device))
    }

    fn set_rules(&self, device: Option<&str>, was: u64, text: &str) -> Result<RulesRecord> {
        self.count(Call::SetRules, |origin| origin.set_rules(device, was, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::Server;

    #[test]
    fn calls_and_their_failures_are_counted_by_kind() {
        let server = Server::new();
        let counted = CountedOrigin::new(server.clone());
        let name = Name::new("letter").expect("the name is valid");
        counted.find(NodeId::ROOT, &name).expect("the server answers");
        server.is_cut_off.store(true, Ordering::Relaxed);
        counted.find(NodeId::ROOT, &name).expect_err("the server is cut off");
        counted.project().expect("the server answers this call");
        let count = |of: &CallCounts| (of.durations.counts().total(), of.failed.load(Ordering::Relaxed));
        let counts: Vec<_> = counted.calls().map(|(call, of)| (call, count(of))).collect();
        let made: Vec<_> = counts.into_iter().filter(|(_, (calls, _))| *calls > 0).collect();
        assert_eq!(made, [("project", (1, 0)), ("find", (2, 1))]);
    }
}
