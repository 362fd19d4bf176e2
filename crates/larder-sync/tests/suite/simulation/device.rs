//! A simulated device, made up of a drive on top of a mirror and its stores. Each store can fail,
//! and the device can crash.

use super::content::{content_number, is_damaged};
use super::disk::Disk;
use super::link::{Link, manifest_roots};
use super::user::User;
use super::{RANDOM, time};
use larder_core::{ChunkId, Error, ErrorKind, Node, NodeId, Result};
use larder_device_proto::{Cancel, Origin};
use larder_drive::{Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend};
use larder_store::memory::MemoryChunks;
use larder_store::{ChunkStore, KvCatalog};
use larder_sync::{
    ConflictPolicy, ConflictSettings, Mirror, StepOutcome, SyncDeps, Uploader, catch_up,
};
use larder_testkit::Random;
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The state of a device that survives a crash.
#[derive(Default)]
struct Stores {
    disk: Disk,
    chunks: Arc<MemoryChunks>,
}

/// A simulated device.
pub struct Device {
    /// The device's connection to the server.
    pub link: Arc<Link>,
    /// The device's mirror of the server.
    pub mirror: Arc<Mirror>,
    /// The device's user.
    pub user: User,
    /// The device's clock.
    pub clock: Clock,
    deps: SyncDeps,
    uploader: Uploader,
    disk: Disk,
    chunks: Arc<MemoryChunks>,
    faults: Faults,
    policy: ConflictPolicy,
    started: Instant,
    /// The time at which the device may upload again.
    wakes_at: Duration,
}

/// Calls `act` after the outbox has been read `reads + 1` times.
fn after_reads(faults: Faults, reads: u64, act: Box<dyn FnOnce() + Send>) {
    let next = faults.clone();
    faults.after_next_outbox_read(Box::new(move || match reads.checked_sub(1) {
        Some(reads) => after_reads(next, reads, act),
        None => act(),
    }));
}

fn random(bytes: &mut [u8]) {
    RANDOM.with_borrow_mut(|random| bytes.fill_with(|| random.next() as u8));
}

impl Device {
    /// Creates a device that is logged in.
    pub fn new(link: Arc<Link>, policy: ConflictPolicy, session: u64) -> Self {
        Self::with_stores(Stores::default(), link, policy, session)
    }

    fn with_stores(stores: Stores, link: Arc<Link>, policy: ConflictPolicy, session: u64) -> Self {
        let Stores { disk, chunks } = stores;
        let faults = Faults::default();
        let clock = Clock::manual(time());
        let started = Instant::now();
        let store =
            KvCatalog::open(disk.clone(), time(), (session as u32, 7)).expect("catalog opens");
        let faulty_catalog = Arc::new(Faulty::new(store, faults.clone()));
        let origin: Arc<dyn Origin> = link.clone();
        let mirror =
            Mirror::open(faulty_catalog, origin.clone(), time, session).expect("mirror opens");
        let mirror = Arc::new(mirror);
        let faulty = Arc::new(Faulty::new(
            SharedLog {
                chunks: chunks.clone(),
                disk: disk.clone(),
            },
            faults.clone(),
        ));
        let deps = DriveDeps {
            chunks: faulty,
            catalog: mirror.clone(),
            clock: clock.clone(),
            random,
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
        let label = Arc::new(|_| "conflict".into());
        let conflicts = ConflictSettings { label, policy };
        let actor = Actor::new(Frontend::Api, 0, 0, "larder");
        let recovery_folder = Arc::new(|_| "Recovered".to_owned());
        let deps = SyncDeps::new(
            drive.clone(),
            mirror.clone(),
            origin,
            actor,
            recovery_folder,
        );
        let uploader = Uploader::new(deps.clone(), conflicts, started);
        let wakes_at = Duration::ZERO;
        let user = User::new(link.clone(), mirror.clone(), drive.clone(), faults.clone());
        Self {
            link,
            mirror,
            user,
            clock,
            deps,
            uploader,
            disk,
            chunks,
            faults,
            policy,
            started,
            wakes_at,
        }
    }

    /// Kills the device, or cuts its power if `power_cut` is true, and restarts it.
    pub fn crash(self, power_cut: bool, session: u64) -> Self {
        let disk = if power_cut {
            self.disk.after_power_cut()
        } else {
            self.disk.after_crash()
        };
        self.restart_with(disk, session)
    }

    /// Returns a copy of the device's index.
    pub fn backup(&self) -> Disk {
        self.disk.after_crash()
    }

    /// Kills the device and restarts it with the index from `backup`.
    pub fn restore(self, backup: &Disk, session: u64) -> Self {
        self.restart_with(backup.after_crash(), session)
    }

    fn restart_with(self, disk: Disk, session: u64) -> Self {
        let Self {
            link,
            chunks,
            policy,
            ..
        } = self;
        Self::with_stores(Stores { disk, chunks }, link, policy, session)
    }

    /// Makes some of the next calls to the device's stores fail.
    pub fn break_stores(&self, rng: &mut Random) {
        let calls = [
            StoreCall::Get,
            StoreCall::Put,
            StoreCall::Sync,
            StoreCall::Commit,
            StoreCall::CommitResponse,
            StoreCall::Read,
        ];
        let call = calls[rng.below(calls.len() as u64) as usize];
        let kind = if rng.one_in(2) {
            ErrorKind::NoSpace
        } else {
            ErrorKind::Unavailable
        };
        if matches!(call, StoreCall::CommitResponse | StoreCall::Sync) {
            self.user.may_lose_responses.store(true, Ordering::Relaxed);
        }
        self.faults.fail(call, rng.below(4), 1 + rng.below(3), kind);
    }

    /// Drops an eighth of the device's chunks, to simulate a damaged disk.
    pub fn lose_chunks(&self, rng: &mut Random) {
        let part = rng.below(8) as u8;
        self.chunks.sweep(|id| id.0[0] % 8 != part);
    }

    /// Purges the device's history, as happens when its disk or cache is full.
    pub fn purge(&self) -> Result<()> {
        self.deps
            .drive
            .retention()
            .purge_history_older_than(0)
            .map(drop)
    }

    /// Clears the faults of the device's stores.
    pub fn clear_faults(&self) {
        self.faults.clear();
    }

    /// Calls `act` in the middle of the next upload step, as if from another thread, after the step
    /// has read the outbox `reads + 1` times.
    pub fn during_upload(&self, reads: u64, act: impl FnOnce() + Send + 'static) {
        after_reads(self.faults.clone(), reads, Box::new(act));
    }

    /// Discards an action from [`Device::during_upload`] that has not run.
    pub fn clear_upload_hook(&self) {
        self.faults.after_next_outbox_read(Box::new(|| ()));
    }

    /// Reads a random file, fetching any missing chunks. Returns the number of its content.
    pub fn read(&self, rng: &mut Random) -> Result<Option<u64>> {
        let files: Vec<Node> = self
            .user
            .visible_nodes()?
            .into_iter()
            .map(|seen| seen.0)
            .filter(|node| node.is_file() && !node.draft)
            .collect();
        let Some(node) = files.get(rng.below(files.len() as u64) as usize) else {
            return Ok(None);
        };
        let manifest_root = node.manifest_root().expect("node is a file");
        if is_damaged(manifest_root) {
            return Ok(None);
        }
        let ids: Vec<ChunkId> = manifest_root
            .extents
            .iter()
            .map(|extent| extent.id)
            .collect();
        let missing = self.deps.drive.chunks().missing(&ids)?;
        let lease = self.deps.drive.chunks().lease();
        self.link
            .chunks(node.id, &missing, &Cancel::default(), &mut |index, body| {
                let body = body.ok_or_else(|| Error::unavailable("the server lacks a chunk"))?;
                if ChunkId::from_body(&body) != missing[index] {
                    return Err(Error::unavailable("wrong bytes"));
                }
                self.deps
                    .drive
                    .chunks()
                    .put(&lease, &missing[index], &body)
                    .map(drop)
            })?;
        let bytes = self.deps.drive.reader(node)?.read(0, usize::MAX)?;
        let mut content = bytes.to_vec();
        while (content.len() as u64) < manifest_root.size_bytes {
            content.extend_from_slice(
                &self
                    .deps
                    .drive
                    .reader(node)?
                    .read(content.len() as u64, usize::MAX)?,
            );
        }
        Ok(Some(
            content_number(&content).expect("content was written by a user"),
        ))
    }

    /// Runs the next upload step if it is due. Returns true if there was something to send.
    pub fn upload(&mut self, now: Duration) -> bool {
        if now < self.wakes_at {
            return false;
        }
        match self.uploader.step(self.started + now) {
            StepOutcome::Sent | StepOutcome::Skipped => true,
            StepOutcome::Idle => false,
            StepOutcome::Deferred(wait) | StepOutcome::Failed(_, wait) => {
                self.wakes_at = now + wait;
                true
            }
            StepOutcome::Paused => unreachable!("the simulation never pauses"),
        }
    }

    /// Returns the number of content bytes that the server has accepted since the device started.
    pub fn sent_bytes(&self) -> u64 {
        self.uploader.sent_bytes()
    }

    /// Applies new changes from the server.
    pub fn follow(&self) -> Result<()> {
        catch_up(&self.deps)
    }

    /// Returns the numbers of the current and former contents of `nodes` for which the device has
    /// every chunk.
    pub fn stored_contents(&self, nodes: &[NodeId]) -> Vec<u64> {
        let number_if_complete = |manifest_root: &larder_core::ManifestRoot| {
            let bodies = manifest_root
                .extents
                .iter()
                .map(|extent| self.chunks.get(&extent.id));
            bodies
                .collect::<Result<Vec<_>>>()
                .ok()
                .and_then(|bodies| content_number(&bodies.concat()))
        };
        manifest_roots(self.mirror.local(), nodes)
            .iter()
            .filter_map(number_if_complete)
            .collect()
    }
}

/// The device's chunks and index, which share one log.
struct SharedLog {
    chunks: Arc<MemoryChunks>,
    disk: Disk,
}

impl ChunkStore for SharedLog {
    fn get(&self, id: &ChunkId) -> Result<bytes::Bytes> {
        self.chunks.get(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<bytes::Bytes> {
        self.chunks.try_get(id)
    }

    fn read_ahead(&self, ids: &[ChunkId]) {
        self.chunks.read_ahead(ids);
    }

    fn put(
        &self,
        lease: &larder_store::Lease,
        id: &ChunkId,
        body: &[u8],
    ) -> Result<larder_store::PutOutcome> {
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
