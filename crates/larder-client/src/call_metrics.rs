//! Metrics for a device's calls to its server: the count, duration and failures of each kind of
//! call. The calls and their results pass through unchanged.

use bytes::Bytes;
use larder_core::{
    ChunkId, Cursor, DrivePath, DurationHistogram, KeepHosted, Location, Name, NodeId,
    NodeWithXattrs, OutboxEntry, Result,
};
use larder_device_proto::{
    Cancel, ChunkCallback, Departure, FeedPage, FileChunk, FolderPage, HostedFile, HostedOnlyFile,
    Origin, PushOutcome, ReadHostedChunk, RemoteProject, RulesRecord, SendingPause, StatePage,
    TreePage, WantedSlices, WireCopies, WireMove, WireMoved, WireReportedCopies,
};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A kind of call. Waiting for changes is excluded, because it blocks until something happens.
#[derive(Clone, Copy)]
enum Call {
    Project,
    Entries,
    Lookup,
    Chunks,
    Changes,
    Missing,
    Upload,
    RegisterHosted,
    Push,
    ReserveIdRange,
    Rules,
    SetRules,
    SetLocks,
}

/// The names of the calls in metrics, in the order of [`Call`].
const CALL_NAMES: [&str; 13] = [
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
    "set_locks",
];

/// Counters of one kind of call.
#[derive(Default)]
pub struct CallCounts {
    /// The time until the whole response arrived or the call failed.
    pub durations: DurationHistogram,
    /// The number of calls that got no response or were rejected. Calls canceled by this device do
    /// not count.
    pub failed: AtomicU64,
}

/// The counters of each kind of call, which several origins may share.
#[derive(Default)]
pub struct CallMetrics([CallCounts; CALL_NAMES.len()]);

impl CallMetrics {
    /// Returns the name and the counters of each kind of call.
    pub fn calls(&self) -> impl Iterator<Item = (&'static str, &CallCounts)> {
        CALL_NAMES.into_iter().zip(&self.0)
    }
}

/// An `Origin` wrapper that records metrics for each call.
pub struct CountedOrigin {
    origin: Arc<dyn Origin>,
    calls: Arc<CallMetrics>,
}

impl CountedOrigin {
    /// Wraps `origin`.
    pub fn new(origin: Arc<dyn Origin>, calls: Arc<CallMetrics>) -> Self {
        Self { origin, calls }
    }

    /// Counts a call that began at `start`.
    fn record(&self, call: Call, start: Instant, failed: bool) {
        let counts = &self.calls.0[call as usize];
        counts.durations.record(start.elapsed());
        if failed {
            counts.failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn count<T>(&self, call: Call, work: impl FnOnce(&dyn Origin) -> Result<T>) -> Result<T> {
        let start = Instant::now();
        let result = work(&*self.origin);
        self.record(call, start, result.is_err());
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

    fn tree(&self, folders: &[NodeId]) -> Result<TreePage> {
        self.count(Call::Entries, |origin| origin.tree(folders))
    }

    fn states(&self, names: &[Location], nodes: &[NodeId]) -> Result<StatePage> {
        self.count(Call::Lookup, |origin| origin.states(names, nodes))
    }

    fn hosted_only(&self, files: &[NodeId]) -> Result<Vec<HostedOnlyFile>> {
        self.count(Call::Lookup, |origin| origin.hosted_only(files))
    }

    fn departures(&self, nodes: &[NodeId]) -> Result<HashMap<NodeId, Departure>> {
        self.count(Call::Lookup, |origin| origin.departures(nodes))
    }

    fn linked(&self, nodes: &[NodeId]) -> Result<HashSet<NodeId>> {
        self.count(Call::Lookup, |origin| origin.linked(nodes))
    }

    fn move_out(&self, request: &WireMove) -> Result<WireMoved> {
        self.count(Call::Push, |origin| origin.move_out(request))
    }

    fn report_copies(&self, copies: &WireCopies) -> Result<WireReportedCopies> {
        self.count(Call::Push, |origin| origin.report_copies(copies))
    }

    fn lookup(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        self.count(Call::Lookup, |origin| origin.lookup(folder, name))
    }

    fn chunks(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let start = Instant::now();
        let result = self.origin.chunks(file, ids, cancel, on_chunk);
        let failed = result.is_err() && !cancel.is_cancelled();
        self.record(Call::Chunks, start, failed);
        result
    }

    fn file_chunks(
        &self,
        wanted: &[FileChunk],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let start = Instant::now();
        let result = self.origin.file_chunks(wanted, cancel, on_chunk);
        let failed = result.is_err() && !cancel.is_cancelled();
        self.record(Call::Chunks, start, failed);
        result
    }

    fn has_peers(&self) -> bool {
        self.origin.has_peers()
    }

    fn slices(&self, wanted: &WantedSlices<'_>, on_chunk: ChunkCallback<'_>) -> Result<()> {
        self.origin.slices(wanted, on_chunk)
    }

    fn host_names(&self, path: &DrivePath) -> Vec<String> {
        self.origin.host_names(path)
    }

    fn warm_up(&self) {
        self.origin.warm_up();
    }

    fn min_round_trip(&self) -> Duration {
        self.origin.min_round_trip()
    }

    fn received_counter(&self) -> u64 {
        self.origin.received_counter()
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage> {
        self.count(Call::Changes, |origin| origin.changes(after, limit))
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.count(Call::Missing, |origin| origin.missing(ids))
    }

    fn check_quota(&self, growth_bytes: u64) -> Result<()> {
        self.count(Call::Upload, |origin| origin.check_quota(growth_bytes))
    }

    fn upload(&self, bodies: &[Bytes]) -> Result<()> {
        self.count(Call::Upload, |origin| origin.upload(bodies))
    }

    fn upload_cancelable(&self, bodies: &[Bytes], cancel: &Cancel) -> Result<()> {
        self.count(Call::Upload, |origin| {
            origin.upload_cancelable(bodies, cancel)
        })
    }

    fn register_hosted(&self, files: &[HostedFile], keep: KeepHosted) -> Result<()> {
        self.count(Call::RegisterHosted, |origin| {
            origin.register_hosted(files, keep)
        })
    }

    fn serve_hosted(
        &self,
        read_chunk: ReadHostedChunk<'_>,
        pause: &dyn Fn() -> Option<SendingPause>,
    ) -> Result<()> {
        self.origin.serve_hosted(read_chunk, pause)
    }

    fn push(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        self.count(Call::Push, |origin| origin.push(entries))
    }

    fn push_hosted(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        self.count(Call::Push, |origin| origin.push_hosted(entries))
    }

    fn reserve_id_range(&self) -> Result<u32> {
        self.count(Call::ReserveIdRange, |origin| origin.reserve_id_range())
    }

    fn set_locks(&self, files: &[Location]) -> Result<()> {
        self.count(Call::SetLocks, |origin| origin.set_locks(files))
    }

    fn shut_down(&self) {
        self.origin.shut_down();
    }

    fn rules(&self, device: Option<&str>) -> Result<RulesRecord> {
        self.count(Call::Rules, |origin| origin.rules(device))
    }

    fn set_rules(
        &self,
        device: Option<&str>,
        expected_version: u64,
        text: &str,
    ) -> Result<RulesRecord> {
        self.count(Call::SetRules, |origin| {
            origin.set_rules(device, expected_version, text)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::Server;

    #[test]
    fn calls_and_their_failures_are_counted_by_kind() {
        let server = Server::new();
        let counted = CountedOrigin::new(server.clone(), Arc::default());
        let name = Name::new("letter").expect("the name is valid");
        counted
            .lookup(NodeId::ROOT, &name)
            .expect("the server responds");
        server.is_unreachable.store(true, Ordering::Relaxed);
        counted
            .lookup(NodeId::ROOT, &name)
            .expect_err("the server is unreachable");
        counted.project().expect("the server responds to this call");
        let count = |call_counts: &CallCounts| {
            (
                call_counts.durations.counts().total(),
                call_counts.failed.load(Ordering::Relaxed),
            )
        };
        let counts: Vec<_> = counted
            .calls
            .calls()
            .map(|(call, call_counts)| (call, count(call_counts)))
            .collect();
        let nonzero: Vec<_> = counts
            .into_iter()
            .filter(|(_, (calls, _))| *calls > 0)
            .collect();
        assert_eq!(nonzero, [("project", (1, 0)), ("find", (2, 1))]);
    }
}
