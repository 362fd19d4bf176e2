//! A simulated device: a drive on a mirror on its stores. Each of them may fail, and the device may crash.

use super::content::{is_damaged, number_of};
use super::disk::Disk;
use super::user::User;
use super::way::{Way, heads};
use super::{RANDOM, time};
use larder_core::{ChunkId, Error, ErrorKind, Node, NodeId, Result};
use larder_drive::{Actor, Clock, Door, Drive, DriveParts, DriveSettings};
use larder_protocol::{Cancel, Origin};
use larder_store::faulty::{Faults, Faulty, StoreCall};
use larder_store::memory::MemoryChunks;
use larder_store::{ChunkStore, KvCatalog};
use larder_sync::{ConflictPolicy, ConflictSettings, Mirror, StepOutcome, SyncParts, Uploader, catch_up};
use larder_testkit::Random;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// What a device still has after a crash.
#[derive(Default)]
struct Stores {
    disk: Disk,
    chunks: Arc<MemoryChunks>,
}

/// A simulated device.
pub struct Device {
    /// Its connection to the server.
    pub way: Arc<Way>,
    /// Its mirror of the server.
    pub mirror: Arc<Mirror>,
    /// Its user.
    pub user: User,
    /// Its clock.
    pub clock: Clock,
    drive: Arc<Drive>,
    steps: Uploader,
    disk: Disk,
    chunks: Arc<MemoryChunks>,
    faults: Faults,
    policy: ConflictPolicy,
    begun: Instant,
    /// When it may upload again.
    wakes_at: Duration,
}

/// Calls `act` when the outbox has been read once, and then `reads` times more.
fn after_reads(faults: Faults, reads: u64, act: Box<dyn FnOnce() + Send>) {
    let next = faults.clone();
    faults.after_next_queued(Box::new(move || match reads.checked_sub(1) {
        Some(reads) => after_reads(next, reads, act),
        None => act(),
    }));
}

fn random(bytes: &mut [u8]) {
    RANDOM.with_borrow_mut(|random| bytes.fill_with(|| random.next() as u8));
}

impl Device {
    /// Creates a device that is logged in.
    pub fn new(way: Arc<Way>, policy: ConflictPolicy, run: u64) -> Self {
        Self::over(Stores::default(), way, policy, run)
    }

    fn over(stores: Stores, way: Arc<Way>, policy: ConflictPolicy, run: u64) -> Self {
        let Stores { disk, chunks } = stores;
        let faults = Faults::default();
        let clock = Clock::manual(time());
        let begun = Instant::now();
        let store = KvCatalog::open(disk.clone(), time(), (run as u32, 7)).expect("catalog opens");
        let kept = Arc::new(Faulty::new(store, faults.clone()));
        let origin: Arc<dyn Origin> = way.clone();
        let mirror = Mirror::open(kept, origin.clone(), time, run).expect("mirror opens");
        let mirror = Arc::new(mirror);
        let faulty =
            Arc::new(Faulty::new(Log { chunks: chunks.clone(), disk: disk.clone() }, faults.clone()));
        let parts = DriveParts { chunks: faulty, catalog: mirror.clone(), clock: clock.clone(), random };
        let drive = Drive::open(parts, DriveSettings::default()).expect("drive opens");
        let label = Box::new(|_| "conflict".into());
        let recovered = Box::new(|_| "Recovered".into());
        let conflicts = ConflictSettings { label, recovered, policy };
        let actor = Actor::new(Door::Api, 0, 0, "larder");
        let parts = SyncParts::new(drive.clone(), mirror.clone(), origin, actor);
        let steps = Uploader::new(parts, conflicts, begun);
        let wakes_at = Duration::ZERO;
        let user = User::new(way.clone(), mirror.clone(), drive.clone(), faults.clone());
        Self { way, mirror, user, clock, drive, steps, disk, chunks, faults, policy, begun, wakes_at }
    }

    /// Kills the device, or cuts its power, and starts it again.
    pub fn dies(self, power: bool, run: u64) -> Self {
        let disk = if power { self.disk.after_power_cut() } else { self.disk.after_death() };
        self.starts_over(disk, run)
    }

    /// Returns a copy of its index.
    pub fn backup(&self) -> Disk {
        self.disk.after_death()
    }

    /// Kills the device, and starts it again with the index from its backup.
    pub fn restored(self, backup: &Disk, run: u64) -> Self {
        self.starts_over(backup.after_death(), run)
    }

    fn starts_over(self, disk: Disk, run: u64) -> Self {
        let Self { way, chunks, policy, .. } = self;
        Self::over(Stores { disk, chunks }, way, policy, run)
    }

    /// Makes some of the next calls to its stores fail.
    pub fn break_stores(&self, dice: &mut Random) {
        let calls = [
            StoreCall::Get,
            StoreCall::Put,
            StoreCall::Sync,
            StoreCall::Commit,
            StoreCall::CommitAnswer,
            StoreCall::Read,
        ];
        let call = calls[dice.below(calls.len() as u64) as usize];
        let kind = if dice.once_in(2) { ErrorKind::NoSpace } else { ErrorKind::Unavailable };
        if matches!(call, StoreCall::CommitAnswer | StoreCall::Sync) {
            self.user.loses_answers.store(true, Ordering::Relaxed);
        }
        self.faults.fail(call, dice.below(4), 1 + dice.below(3), kind);
    }

    /// Drops an eighth of its chunks, as a damaged disk does.
    pub fn lose_chunks(&self, dice: &mut Random) {
        let part = dice.below(8) as u8;
        self.chunks.sweep(|id| id.0[0] % 8 != part);
    }

    /// Purges its history, as it does when its disk or cache has no room.
    pub fn purge(&self) -> Result<()> {
        self.drive.retention().purge_history_older(0).map(drop)
    }

    /// Ends the faults of its stores.
    pub fn heal(&self) {
        self.faults.heal();
    }

    /// Calls `act` in the middle of the next upload step, as if from another thread: when the step has read
    /// the outbox once, and then `reads` times more.
    pub fn meanwhile(&self, reads: u64, act: impl FnOnce() + Send + 'static) {
        after_reads(self.faults.clone(), reads, Box::new(act));
    }

    /// Drops an action from [`Device::meanwhile`] that was not carried out.
    pub fn meanwhile_nothing(&self) {
        self.faults.after_next_queued(Box::new(|| ()));
    }

    /// Reads a random file, fetching what is missing. Returns the number of its content.
    pub fn read(&self, dice: &mut Random) -> Result<Option<u64>> {
        let files: Vec<Node> = self
            .user
            .seen()?
            .into_iter()
            .map(|seen| seen.0)
            .filter(|node| node.is_file() && !node.draft)
            .collect();
        let Some(node) = files.get(dice.below(files.len() as u64) as usize) else { return Ok(None) };
        let head = node.head().expect("node is a file");
        if is_damaged(head) {
            return Ok(None);
        }
        let ids: Vec<ChunkId> = head.extents.iter().map(|extent| extent.id).collect();
        let missing = self.drive.chunks().missing(&ids)?;
        let lease = self.drive.chunks().lease();
        self.way.chunks(node.id, &missing, &Cancel::default(), &mut |place, body| {
            let body = body.ok_or_else(|| Error::unavailable("the server lacks a chunk"))?;
            if ChunkId::from_body(&body) != missing[place] {
                return Err(Error::unavailable("wrong bytes"));
            }
            self.drive.chunks().put(&lease, &missing[place], &body).map(drop)
        })?;
        let bytes = self.drive.reader(node)?.read(0, usize::MAX)?;
        let mut whole = bytes.to_vec();
        while (whole.len() as u64) < head.size_bytes {
            whole.extend_from_slice(&self.drive.reader(node)?.read(whole.len() as u64, usize::MAX)?);
        }
        Ok(Some(number_of(&whole).expect("content was written by a user")))
    }

    /// Carries out the next upload step if it is due. Returns true if there was something to send.
    pub fn upload(&mut self, now: Duration) -> bool {
        if now < self.wakes_at {
            return false;
        }
        match self.steps.step(self.begun + now) {
            StepOutcome::Sent | StepOutcome::Skipped => true,
            StepOutcome::Idle => false,
            StepOutcome::Deferred(wait) | StepOutcome::Failed(_, wait) => {
                self.wakes_at = now + wait;
                true
            }
            StepOutcome::Paused => unreachable!("the simulation never pauses"),
        }
    }

    /// Returns the number of bytes of content that the server has accepted since the start.
    pub fn sent_bytes(&self) -> u64 {
        self.steps.sent_bytes()
    }

    /// Applies new changes of the server.
    pub fn follow(&self) -> Result<()> {
        catch_up(&self.drive, &self.mirror, |_| ())
    }

    /// Returns the numbers of the contents, present and former, that the device has completely of these
    /// nodes.
    pub fn kept(&self, nodes: &[NodeId]) -> Vec<u64> {
        let whole = |head: &larder_core::Head| {
            let bodies = head.extents.iter().map(|extent| self.chunks.get(&extent.id));
            bodies.collect::<Result<Vec<_>>>().ok().and_then(|bodies| number_of(&bodies.concat()))
        };
        heads(self.mirror.local(), nodes).iter().filter_map(whole).collect()
    }
}

/// The device's chunks and index, which one log stores.
struct Log {
    chunks: Arc<MemoryChunks>,
    disk: Disk,
}

impl ChunkStore for Log {
    fn get(&self, id: &ChunkId) -> Result<bytes::Bytes> {
        self.chunks.get(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<bytes::Bytes> {
        self.chunks.try_get(id)
    }

    fn prefetch(&self, ids: &[ChunkId]) {
        self.chunks.prefetch(ids);
    }

    fn put(&self, lease: &larder_store::Lease, id: &ChunkId, body: &[u8]) -> Result<larder_store::Put> {
        self.chunks.put(lease, id, body)
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.chunks.missing(ids)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        self.chunks.lengths(ids)
    }

    fn sync(&self) -> Result<()> {
        self.disk.sync();
        Ok(())
    }

    fn lease(&self) -> larder_store::Lease {
        self.chunks.lease()
    }
}
