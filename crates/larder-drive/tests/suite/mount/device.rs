//! A test device with one mount: a drive on top of a mirror of an in-process server.

use super::name;
use super::world::{RDWR, ROOT, noise};
use larder_core::{DrivePath, Error, ErrorKind, NodeId, Result, Timestamp};
use larder_device_proto::{Origin, RulesRecord};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, Handle, Mount, Placements, RenameFlags,
};
use larder_policy::push::PushEvent;
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, ChunkStore, KvCatalog, Lease, PutOutcome};
use larder_sync::conflict::{Keep, resolve_conflict};
use larder_sync::{
    ConflictPolicy, ConflictSettings, Mirror, StepOutcome, SyncDeps, Uploader, catch_up,
};
use larder_testkit::Server;
use larder_testkit::faulty::{Faults, Faulty};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of steps that an upload may take.
const MAX_STEPS: usize = 1000;

/// A device that a test controls step by step.
pub struct Device {
    pub server: Arc<Server>,
    pub mount: Mount,
    pub chunks: Arc<HookedChunks>,
    pub mirror: Arc<Mirror>,
    /// Faults to inject into the device's catalog.
    pub faults: Faults,
    /// A user of the mount.
    pub actor: Actor,
    deps: SyncDeps,
    pub clock: Clock,
    kv: Arc<MemoryKv>,
    uploader: Mutex<(Uploader, Instant)>,
}

/// A chunk store that runs `hook` once, before it stores the next chunk.
#[derive(Default)]
pub struct HookedChunks {
    memory: MemoryChunks,
    pub hook: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

fn random(bytes: &mut [u8]) {
    bytes.fill(7);
}

impl Device {
    /// Creates a device connected to an empty server.
    pub fn new() -> Arc<Self> {
        Self::start(Server::new(), Arc::default(), Arc::default(), 1)
    }

    /// Starts the device again, as after a crash.
    pub fn restart(self: Arc<Self>) -> Arc<Self> {
        Self::start(self.server.clone(), self.kv.clone(), self.chunks.clone(), 2)
    }

    fn start(
        server: Arc<Server>,
        kv: Arc<MemoryKv>,
        chunks: Arc<HookedChunks>,
        session_id: u64,
    ) -> Arc<Self> {
        let clock = Clock::manual(Timestamp(1));
        let origin: Arc<dyn Origin> = server.clone();
        let catalog = KvCatalog::open(kv.clone(), clock.now(), (0, 0)).expect("catalog opens");
        let faults = Faults::default();
        let catalog = Faulty::new(catalog, faults.clone());
        let mirror = Mirror::open(
            Arc::new(catalog),
            origin.clone(),
            || Timestamp(1),
            session_id,
        )
        .expect("mirror opens");
        let mirror = Arc::new(mirror);
        let deps = DriveDeps {
            chunks: chunks.clone(),
            catalog: mirror.clone(),
            clock: clock.clone(),
            random,
        };
        let drive = Drive::open(deps, DriveSettings::default()).expect("drive opens");
        let label = Arc::new(|_| "conflict".into());
        let conflicts = ConflictSettings {
            label,
            policy: ConflictPolicy::KeepBoth,
        };
        let started = Instant::now();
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
        let mount = drive.mount();
        let actor = Actor::new(Frontend::Mount, 0, 0, "");
        let uploader = Mutex::new((uploader, started));
        mount.list(ROOT, None, 9).expect("root folder is readable");
        Arc::new(Self {
            server,
            mount,
            chunks,
            mirror,
            faults,
            actor,
            deps,
            clock,
            kv,
            uploader,
        })
    }

    /// Creates and publishes a file with this content, and keeps it open.
    pub fn create(&self, text: &str, content: &[u8]) -> (NodeId, Handle) {
        let created = self
            .mount
            .create(&self.actor, (ROOT, name(text)), 0o644, RDWR);
        let (node, handle) = created.expect("the file is created");
        self.write(handle, content);
        self.mount.fsync(handle).expect("the file is published");
        (node.id, handle)
    }

    /// Returns true if other frontends cannot modify the file.
    pub fn is_busy(&self, id: NodeId) -> bool {
        self.deps.drive.files_in_use().is_busy(id)
    }

    /// Creates a mount that hides the paths that `rules` exclude.
    pub fn mount_with(&self, rules: &str) -> Mount {
        let record = RulesRecord {
            text: rules.to_owned(),
            ..RulesRecord::default()
        };
        self.deps
            .drive
            .filtered_by(Arc::new(Placements::fixed(record)))
            .mount()
    }

    /// Writes at the start of a file.
    pub fn write(&self, handle: Handle, content: &[u8]) {
        assert_eq!(
            self.mount
                .write(handle, 0, content)
                .expect("the file is written"),
            content.len()
        );
    }

    /// Writes more than is buffered in memory, so that the commit has to split the data into
    /// chunks.
    pub fn write_large(&self, handle: Handle) {
        self.write(handle, &noise(1, 100_000));
    }

    pub fn unlink(&self, text: &str) -> Result<()> {
        self.mount.unlink(&self.actor, ROOT, &name(text)).map(drop)
    }

    /// Closes the handles, then syncs with the server in both directions.
    pub fn settle(&self, handles: &[Handle]) {
        for handle in handles {
            self.mount.flush(*handle).expect("the file is flushed");
            self.mount.release(*handle).expect("the handle is released");
        }
        self.push();
        self.pull();
        self.push();
    }

    /// Resolves the conflict of a file, and syncs.
    pub fn resolve(&self, text: &str, keep: Keep) {
        let path = DrivePath::parse(text).expect("the path is valid");
        resolve_conflict(&self.deps.drive, &self.actor, &path, keep)
            .expect("the conflict is resolved");
        self.settle(&[]);
    }

    /// Uploads all local changes.
    pub fn push(&self) {
        let (uploader, now) = &mut *self.uploader.lock();
        for _ in 0..MAX_STEPS {
            // Long enough for every deferred change to become due.
            *now += Duration::from_secs(60);
            if matches!(uploader.step(*now), StepOutcome::Idle) {
                return;
            }
        }
        panic!(
            "the outbox never drains: {:?}",
            self.mirror.store.queued(0, 9)
        );
    }

    /// Advances the time by `elapsed` and uploads the changes that are due.
    pub fn push_due(&self, elapsed: Duration) {
        let (uploader, now) = &mut *self.uploader.lock();
        *now += elapsed;
        let is_done = |outcome| matches!(outcome, StepOutcome::Idle | StepOutcome::Deferred(_));
        assert!(
            (0..MAX_STEPS).any(|_| is_done(uploader.step(*now))),
            "the upload never finishes"
        );
    }

    /// Sends one request, which contains changes that are due for upload.
    pub fn push_one_request(&self) {
        let (uploader, now) = &mut *self.uploader.lock();
        let outcome = uploader.step(*now);
        assert!(matches!(outcome, StepOutcome::Sent), "{outcome:?}");
    }

    /// Advances the time by `elapsed` and uploads pending changes immediately, as happens on
    /// unmount.
    pub fn push_immediately(&self, elapsed: Duration) {
        {
            let (uploader, now) = &mut *self.uploader.lock();
            *now += elapsed;
            uploader.report(PushEvent::FlushRequested);
            let outcome = uploader.step(*now);
            assert!(matches!(outcome, StepOutcome::Sent), "{outcome:?}");
        }
        self.push_due(Duration::ZERO);
    }

    /// Advances the time by `elapsed` and starts an upload, which must fail.
    pub fn fail_to_push(&self, elapsed: Duration) {
        let (uploader, now) = &mut *self.uploader.lock();
        *now += elapsed;
        let outcome = uploader.step(*now);
        assert!(matches!(outcome, StepOutcome::Failed(..)), "{outcome:?}");
    }

    /// Returns the number of content bytes uploaded, which is zero unless `server.stores_chunks` is
    /// set.
    pub fn sent_bytes(&self) -> u64 {
        self.uploader.lock().0.sent_bytes()
    }

    pub fn rename(&self, from: &str, to: &str) {
        let from = (ROOT, name(from));
        let to = (ROOT, name(to));
        self.mount
            .rename(&self.actor, from, to, RenameFlags::Replace)
            .expect("the file is renamed");
    }

    /// Applies all changes from the server.
    pub fn pull(&self) {
        catch_up(&self.deps).expect("changes were applied");
    }

    /// Purges all history up to now, as happens when the disk is full. A file that is opened after
    /// a version was replaced does not protect that version.
    pub fn purge(&self) {
        self.deps
            .drive
            .retention()
            .purge_history_older_than(0)
            .expect("the history is purged");
    }

    /// Advances the clock by a second.
    pub fn tick(&self) {
        self.clock.advance(1_000_000_000);
    }

    /// Returns the names in the root folder, after checking that the device and the server agree on
    /// them.
    #[track_caller]
    pub fn names(&self) -> Vec<String> {
        self.names_with_conflicts(0)
    }

    /// Like `names`, but expects `count` conflicts.
    #[track_caller]
    pub fn names_with_conflicts(&self, count: usize) -> Vec<String> {
        let list_names = |catalog: &dyn Catalog| -> Vec<String> {
            let listed = catalog.list(ROOT, None, 100).expect("the folder is listed");
            listed
                .into_iter()
                .map(|entry| entry.name.to_string())
                .collect()
        };
        let local = list_names(&*self.mirror);
        assert_eq!(
            local,
            list_names(&self.server.catalog),
            "on the device and on the server"
        );
        let conflicts = self.mirror.conflicts().expect("conflicts are readable");
        assert_eq!(conflicts.len(), count, "{conflicts:?}");
        local
    }

    /// Returns the content of the server's version of a file.
    pub fn uploaded(&self, text: &str) -> Vec<u8> {
        let node = self
            .server
            .catalog
            .lookup(ROOT, &name(text))
            .expect("name exists");
        let extents = &node.manifest_root().expect("node is a file").extents;
        extents
            .iter()
            .flat_map(|extent| self.chunks.get(&extent.id).expect("chunk is stored"))
            .collect()
    }
}

impl ChunkStore for HookedChunks {
    fn get(&self, id: &larder_core::ChunkId) -> Result<bytes::Bytes> {
        self.memory.get(id)
    }

    fn try_get(&self, id: &larder_core::ChunkId) -> Option<bytes::Bytes> {
        self.memory.try_get(id)
    }

    fn read_ahead(&self, ids: &[larder_core::ChunkId]) {
        self.memory.read_ahead(ids);
    }

    fn put(&self, lease: &Lease, id: &larder_core::ChunkId, body: &[u8]) -> Result<PutOutcome> {
        let hook = self.hook.lock().take();
        if let Some(callback) = hook {
            callback();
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
