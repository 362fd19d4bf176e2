//! A device with one mount: a drive over the mirror of a server in the same process.

use super::name;
use super::world::{RDWR, ROOT, noise};
use larder_core::{Error, ErrorKind, NodeId, Result, Timestamp};
use larder_drive::{
    Actor, Clock, Door, Drive, DriveParts, DriveSettings, Handle, Mount, Placements, RenameFlags,
};
use larder_policy::push::PushEvent;
use larder_protocol::{Origin, RulesRecord};
use larder_store::faulty::{Faults, Faulty};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, ChunkStore, KvCatalog, Lease, Put};
use larder_sync::{ConflictPolicy, ConflictSettings, Mirror, StepOutcome, SyncParts, Uploader, catch_up};
use larder_testkit::Server;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most steps that an upload may take.
const STEPS_MAX: usize = 1000;

/// A device that a test controls step by step.
pub struct Device {
    pub server: Arc<Server>,
    pub mount: Mount,
    pub chunks: Arc<Chunks>,
    pub mirror: Arc<Mirror>,
    /// Faults to inject into its catalog.
    pub faults: Faults,
    /// A user of the mount.
    pub actor: Actor,
    drive: Arc<Drive>,
    clock: Clock,
    steps: Mutex<(Uploader, Instant)>,
}

/// A chunk store that runs `meanwhile` once, before it stores the next chunk.
#[derive(Default)]
pub struct Chunks {
    memory: MemoryChunks,
    pub meanwhile: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

fn random(bytes: &mut [u8]) {
    bytes.fill(7);
}

impl Device {
    /// Creates a device of an empty server.
    pub fn new() -> Arc<Self> {
        let server = Server::new();
        let clock = Clock::manual(Timestamp(1));
        let origin: Arc<dyn Origin> = server.clone();
        let kept = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let faults = Faults::default();
        let kept = Faulty::new(kept, faults.clone());
        let mirror = Mirror::open(Arc::new(kept), origin.clone(), || Timestamp(1), 1).expect("mirror opens");
        let mirror = Arc::new(mirror);
        let chunks = Arc::<Chunks>::default();
        let parts =
            DriveParts { chunks: chunks.clone(), catalog: mirror.clone(), clock: clock.clone(), random };
        let drive = Drive::open(parts, DriveSettings::default()).expect("drive opens");
        let label = Box::new(|_| "conflict".into());
        let recovered = Box::new(|_| "Recovered".into());
        let conflicts = ConflictSettings { label, recovered, policy: ConflictPolicy::KeepBoth };
        let begun = Instant::now();
        let actor = Actor::new(Door::Api, 0, 0, "larder");
        let parts = SyncParts::new(drive.clone(), mirror.clone(), origin, actor);
        let steps = Uploader::new(parts, conflicts, begun);
        let mount = drive.mount();
        let actor = Actor::new(Door::Mount, 0, 0, "");
        let steps = Mutex::new((steps, begun));
        mount.list(ROOT, None, 9).expect("root folder is readable");
        Arc::new(Self { server, mount, chunks, mirror, faults, actor, drive, clock, steps })
    }

    /// Creates and publishes a file with this content, and keeps it open.
    pub fn create(&self, text: &str, content: &[u8]) -> (NodeId, Handle) {
        let made = self.mount.create(&self.actor, (ROOT, name(text)), 0o644, RDWR);
        let (node, handle) = made.expect("the file is created");
        self.write(handle, content);
        self.mount.fsync(handle).expect("the file is published");
        (node.id, handle)
    }

    /// Returns true if other doors cannot change the file.
    pub fn is_busy(&self, id: NodeId) -> bool {
        self.drive.files_in_use().is_busy(id)
    }

    /// Creates a mount that hides what `rules` exclude.
    pub fn mount_with(&self, rules: &str) -> Mount {
        let ruled = RulesRecord { text: rules.to_owned(), ..RulesRecord::default() };
        self.drive.filtered_by(Arc::new(Placements::fixed(ruled))).mount()
    }

    /// Writes at the start of a file.
    pub fn write(&self, handle: Handle, content: &[u8]) {
        assert_eq!(self.mount.write(handle, 0, content).expect("the file is written"), content.len());
    }

    /// Writes more than is kept in memory, so that the commit has to cut it into chunks.
    pub fn write_much(&self, handle: Handle) {
        self.write(handle, &noise(1, 100_000));
    }

    pub fn unlink(&self, text: &str) -> Result<()> {
        self.mount.unlink(&self.actor, ROOT, &name(text)).map(drop)
    }

    /// Closes the handles, then synchronises with the server in both directions.
    pub fn settle(&self, handles: &[Handle]) {
        for handle in handles {
            self.mount.flush(*handle).expect("the file is flushed");
            self.mount.release(*handle).expect("the handle is released");
        }
        self.push();
        self.follow();
        self.push();
    }

    /// Uploads all local changes.
    pub fn push(&self) {
        let (steps, now) = &mut *self.steps.lock();
        for _ in 0..STEPS_MAX {
            // Enough for every change that is held back.
            *now += Duration::from_secs(60);
            if matches!(steps.step(*now), StepOutcome::Idle) {
                return;
            }
        }
        panic!("the outbox does not become empty: {:?}", self.mirror.store.queued(0, 9));
    }

    /// Advances the time by `later` and uploads the changes that are due.
    pub fn push_due(&self, later: Duration) {
        let (steps, now) = &mut *self.steps.lock();
        *now += later;
        let is_over = |after| matches!(after, StepOutcome::Idle | StepOutcome::Deferred(_));
        assert!((0..STEPS_MAX).any(|_| is_over(steps.step(*now))), "uploading does not end");
    }

    /// Sends one request with changes that are due.
    pub fn push_some(&self) {
        let (steps, now) = &mut *self.steps.lock();
        let after = steps.step(*now);
        assert!(matches!(after, StepOutcome::Sent), "{after:?}");
    }

    /// Advances the time by `later` and uploads what waits, as for a user who unmounts the drive.
    pub fn push_at_once(&self, later: Duration) {
        {
            let (steps, now) = &mut *self.steps.lock();
            *now += later;
            steps.report(PushEvent::Rushed);
            let after = steps.step(*now);
            assert!(matches!(after, StepOutcome::Sent), "{after:?}");
        }
        self.push_due(Duration::ZERO);
    }

    /// Advances the time by `later` and starts an upload, which must fail.
    pub fn fail_to_push(&self, later: Duration) {
        let (steps, now) = &mut *self.steps.lock();
        *now += later;
        let after = steps.step(*now);
        assert!(matches!(after, StepOutcome::Failed(..)), "{after:?}");
    }

    /// Returns the bytes of content that were uploaded. There are none unless `server.is_storing` is set.
    pub fn sent_bytes(&self) -> u64 {
        self.steps.lock().0.sent_bytes()
    }

    pub fn rename(&self, from: &str, to: &str) {
        let from = (ROOT, name(from));
        let to = (ROOT, name(to));
        self.mount.rename(&self.actor, from, to, RenameFlags::Replace).expect("the file is renamed");
    }

    /// Applies all changes of the server.
    pub fn follow(&self) {
        catch_up(&self.drive, &self.mirror, |_| ()).expect("changes were applied");
    }

    /// Purges the history up to now, as a full disk does. Files that are opened later do not protect it.
    pub fn purge(&self) {
        self.drive.retention().purge_history_older(0).expect("the history is purged");
    }

    /// Advances the clock by a second.
    pub fn pass(&self) {
        self.clock.advance(1_000_000_000);
    }

    /// Returns the names in the root folder, after checking that device and server have the same ones.
    #[track_caller]
    pub fn names(&self) -> Vec<String> {
        let of = |catalog: &dyn Catalog| -> Vec<String> {
            let listed = catalog.list(ROOT, None, 100).expect("the folder is listed");
            listed.into_iter().map(|entry| entry.name.to_string()).collect()
        };
        let here = of(&*self.mirror);
        assert_eq!(here, of(&self.server.catalog), "on the device and on the server");
        assert_eq!(self.mirror.conflicts().expect("conflicts are readable"), [], "no other device wrote");
        here
    }

    /// Returns the content that the server has for a file.
    pub fn uploaded(&self, text: &str) -> Vec<u8> {
        let node = self.server.catalog.lookup(ROOT, &name(text)).expect("name exists");
        let extents = &node.head().expect("node is a file").extents;
        extents.iter().flat_map(|extent| self.chunks.get(&extent.id).expect("chunk is stored")).collect()
    }
}

impl ChunkStore for Chunks {
    fn get(&self, id: &larder_core::ChunkId) -> Result<bytes::Bytes> {
        self.memory.get(id)
    }

    fn try_get(&self, id: &larder_core::ChunkId) -> Option<bytes::Bytes> {
        self.memory.try_get(id)
    }

    fn prefetch(&self, ids: &[larder_core::ChunkId]) {
        self.memory.prefetch(ids);
    }

    fn put(&self, lease: &Lease, id: &larder_core::ChunkId, body: &[u8]) -> Result<Put> {
        let meanwhile = self.meanwhile.lock().take();
        if let Some(act) = meanwhile {
            act();
        }
        self.memory.put(lease, id, body)
    }

    fn missing(&self, ids: &[larder_core::ChunkId]) -> Result<Vec<larder_core::ChunkId>> {
        self.memory.missing(ids)
    }

    fn lengths(&self, ids: &[larder_core::ChunkId]) -> Result<Vec<Option<u64>>> {
        self.memory.lengths(ids)
    }

    fn sync(&self) -> Result<()> {
        self.memory.sync()
    }

    fn lease(&self) -> Lease {
        self.memory.lease()
    }
}

/// Returns true if the call failed because the name does not exist.
pub fn is_missing<T>(outcome: &Result<T>) -> bool {
    outcome.as_ref().err().map(Error::kind) == Some(ErrorKind::NotFound)
}
