//! Tests what a device does with content that it does not have itself and that its server reports as missing.
//! Another device may hold it.

use larder_core::{
    ChunkId, Error, ErrorKind, Head, Manifest, Name, NodeContent, NodeId, NodeKind, Timestamp,
};
use larder_drive::{
    Actor, Clock, Door, Drive, DriveParts, DriveSettings, Fetch, FilteredCatalog, Placements, fetch,
};
use larder_protocol::{FETCHED_MAX, RulesRecord};
use larder_store::catalog::NewNode;
use larder_store::faulty::{Faults, Faulty};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, ChunkStore, Durability, KvCatalog, Op};
use larder_sync::{ConflictPolicy, ConflictSettings, Mirror, StepOutcome, SyncParts, Uploader};
use larder_testkit::{Request, Server};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const ROOT: NodeId = NodeId::ROOT;
/// The size of a chunk.
const BYTES: usize = 1000;
/// More than the test takes.
const LONG: Duration = Duration::from_secs(60);

/// More chunks than one request returns.
const CHUNKS: usize = FETCHED_MAX + 1;

/// Puts a file with [`CHUNKS`] chunks at the server. Returns the file, a longer content with the same chunks
/// in it, and these chunks. `device` gets only the manifest pages, as if it had made the longer content.
fn file_at(server: &Server, device: &MemoryChunks) -> (NodeId, Head, Vec<ChunkId>) {
    let file = server.make(ROOT, "file", NodeKind::File);
    let mut manifest = Manifest::default();
    let add = |manifest: &mut Manifest, number: usize| {
        let id = server.chunks.add(number.to_be_bytes().repeat(BYTES / 8).into());
        manifest.push(id, BYTES as u64);
        id
    };
    let shared = (0..CHUNKS).map(|number| add(&mut manifest, number)).collect();
    let keep = |id: ChunkId, page: &[u8]| {
        server.chunks.add(page.to_vec().into());
        device.put(&device.lease(), &id, page).map(drop)
    };
    let head = |manifest: &Manifest| manifest.to_head(keep).expect("the manifest is valid");
    let write =
        Op::SetContent { node: file, head: head(&manifest), mtime: Timestamp(1), interim: None, base: None };
    server.run(write).expect("the change is committed");
    add(&mut manifest, CHUNKS);
    (file, head(&manifest), shared)
}

/// A device that knows the names at its server, and has no chunks but those in its store.
pub struct Device {
    drive: Arc<Drive>,
    /// Its mirror, and what else takes part in the synchronisation.
    pub parts: SyncParts,
    /// The faults of its index.
    pub faults: Faults,
}

impl Device {
    /// Returns a new device of `server` with the store `chunks`.
    pub fn new(server: &Arc<Server>, chunks: &Arc<MemoryChunks>) -> Self {
        let clock = Clock::manual(Timestamp(1));
        let kept = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let faults = Faults::default();
        let kept = Arc::new(Faulty::new(kept, faults.clone()));
        let mirror = Mirror::open(kept, server.clone(), || Timestamp(1), 1).expect("mirror opens");
        let mirror = Arc::new(mirror);
        mirror.list(ROOT, None, 9).expect("the folder is listed");
        let placements = Arc::new(Placements::fixed(RulesRecord::default()));
        let catalog = Arc::new(FilteredCatalog::new(mirror.clone(), placements.clone()));
        let parts = || DriveParts {
            chunks: chunks.clone(),
            catalog: catalog.clone(),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let settings = fetch::FetchSettings { deadline: LONG, pause_holds_readers: false };
        let fetch = Fetch::start(server.clone(), &parts(), settings).expect("threads start");
        let drive =
            Drive::open_remote(parts(), DriveSettings::default(), fetch, placements).expect("drive opens");
        let actor = Actor::new(Door::Api, 0, 0, "larder");
        let parts = SyncParts::new(drive.clone(), mirror, server.clone(), actor);
        Self { drive, parts, faults }
    }

    /// Commits an operation of its user.
    pub fn commit(&self, op: Op) {
        let committed = self.drive.commit(&self.parts.actor, Vec::new(), vec![op], Durability::Process);
        committed.expect("the change is committed");
    }

    /// Gives a file this content.
    pub fn write(&self, node: NodeId, head: &Head) {
        let head = head.clone();
        self.commit(Op::SetContent { node, head, mtime: Timestamp(2), interim: None, base: None });
    }

    /// Creates a file with this content.
    pub fn create(&self, name: &str, head: Head) -> NodeId {
        let id = self.drive.catalog().new_id().expect("an id is reserved");
        let content = NodeContent::File(head);
        let kind = NodeKind::File;
        let node = NewNode { id, kind, mode: 0o644, uid: 0, gid: 0, content, mtime: None, draft: false };
        let name = Name::new(name).expect("the name is valid");
        self.commit(Op::Create { parent: ROOT, name, node: Box::new(node) });
        id
    }

    /// Returns an upload of its changes that begins at `now`.
    pub fn upload(&self, now: Instant) -> Uploader {
        let label = Box::new(|_| "conflict".into());
        let recovered = Box::new(|_| "Recovered".into());
        let conflicts = ConflictSettings { label, recovered, policy: ConflictPolicy::KeepBoth };
        Uploader::new(self.parts.clone(), conflicts, now)
    }

    /// Sends all changes. Returns how long they have waited.
    pub fn push(self) -> Duration {
        let begun = Instant::now();
        let mut steps = self.upload(begun);
        let mut waited = Duration::ZERO;
        loop {
            match steps.step(begun + waited) {
                StepOutcome::Idle => return waited,
                StepOutcome::Deferred(wait) | StepOutcome::Failed(_, wait) => {
                    waited += wait;
                }
                StepOutcome::Sent | StepOutcome::Skipped => {}
                StepOutcome::Paused => unreachable!("the test never pauses"),
            }
            assert!(begun.elapsed() < LONG, "the change was not sent");
            thread::yield_now();
        }
    }
}

/// Returns the content of a file at the server.
fn content_at(server: &Server, file: NodeId) -> Option<Head> {
    server.catalog.node(file).expect("node exists").head().cloned()
}

/// Lets the server accept contents that are made from `file` without these chunks, which no device sends now.
fn hold(server: &Server, file: NodeId, shared: &[ChunkId]) {
    shared.iter().for_each(|id| _ = server.chunks.lose(id));
    server.disowned.lock().extend(shared);
    *server.held.lock() = Some(file);
}

#[test]
fn chunks_in_a_file_of_the_server_are_not_lost() {
    let server = Server::new();
    let chunks = Arc::<MemoryChunks>::default();
    let (file, longer, shared) = file_at(&server, &chunks);
    server.disowned.lock().extend(shared);
    let device = Device::new(&server, &chunks);
    device.write(file, &longer);
    device.push();
    assert_eq!(content_at(&server, file), Some(longer), "no hole took its place");
    assert_eq!(*server.disowned.lock(), [], "the device has sent the chunks again");
}

#[test]
fn an_error_for_many_chunks_proves_no_loss() {
    for kind in [ErrorKind::Corrupt, ErrorKind::NotFound] {
        let server = Server::new();
        let chunks = Arc::<MemoryChunks>::default();
        let (file, longer, shared) = file_at(&server, &chunks);
        server.disowned.lock().extend(shared);
        let device = Device::new(&server, &chunks);
        device.write(file, &longer);
        let calls = Arc::<AtomicUsize>::default();
        let is_refused = |calls: usize| (1..=3).contains(&calls);
        let counted = calls.clone();
        *server.chunks.fault.lock() = Some(Box::new(move || {
            let now = counted.fetch_add(1, Ordering::Relaxed) + 1;
            if is_refused(now) { Err(Error::new(kind, "a fault that passes")) } else { Ok(()) }
        }));
        // Meanwhile, the user has no access to the project.
        *server.fault.lock() = Some(Box::new(move |request: Request<'_>| match request {
            Request::Names if kind == ErrorKind::NotFound && is_refused(calls.load(Ordering::Relaxed)) => {
                Err(Error::not_found("there is no such project"))
            }
            _ => Ok(()),
        }));
        device.push();
        assert_eq!(content_at(&server, file), Some(longer), "{kind:?}: no hole took its place");
    }
}

#[test]
fn an_edit_does_not_need_what_only_another_device_has() {
    let server = Server::new();
    let chunks = Arc::<MemoryChunks>::default();
    let (file, longer, shared) = file_at(&server, &chunks);
    hold(&server, file, &shared);
    let device = Device::new(&server, &chunks);
    device.write(file, &longer);
    assert_eq!(device.push(), Duration::ZERO, "it waits for no other device");
    assert_eq!(content_at(&server, file), Some(longer));
}

#[test]
fn a_changed_copy_gets_no_zeros_for_what_another_device_has() {
    let server = Server::new();
    let chunks = Arc::<MemoryChunks>::default();
    let (file, longer, shared) = file_at(&server, &chunks);
    hold(&server, file, &shared);
    let device = Device::new(&server, &chunks);
    let id = device.create("copy", longer.clone());
    device.push();
    assert_eq!(content_at(&server, id), Some(longer));
}

#[test]
fn a_recovered_copy_has_parts_of_several_files() {
    let server = Server::new();
    let ids = ["a", "b"].map(|name| {
        let file = server.make(ROOT, name, NodeKind::File);
        let id = server.chunks.add(name.repeat(BYTES).into());
        let mut manifest = Manifest::default();
        manifest.push(id, BYTES as u64);
        let head = manifest.to_head(|_, _| Ok(())).expect("it needs no pages");
        let write = Op::SetContent { node: file, head, mtime: Timestamp(1), interim: None, base: None };
        server.run(write).expect("the change is committed");
        server.parts.lock().insert(id, file);
        id
    });
    let all = [ids[0], ids[1], ChunkId([7; 32])];
    server.disowned.lock().extend(all);
    let device = Device::new(&server, &Arc::default());
    let mut manifest = Manifest::default();
    all.into_iter().for_each(|id| manifest.push(id, BYTES as u64));
    device.create("copy", manifest.to_head(|_, _| Ok(())).expect("it needs no pages"));
    device.push();
    let made = server.made.lock().clone();
    let is_recovered =
        |head: Head| head.extents.iter().map(|extent| extent.id).eq([ids[0], ids[1], ChunkId::HOLE]);
    let mut contents = made.into_iter().filter_map(|node| content_at(&server, node));
    assert!(contents.any(is_recovered), "only the lost chunk is missing");
}
