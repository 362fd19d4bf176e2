//! Tests how a device handles content that it does not have locally and that its server reports as
//! missing. Another device may be hosting that content.

use larder_core::{
    ChunkId, DrivePath, Error, ErrorKind, Manifest, ManifestRoot, Name, NodeContent, NodeId,
    NodeKind, Timestamp,
};
use larder_device_proto::{MAX_FETCH_CHUNKS, RulesRecord};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Fetcher, FilteredCatalog, Frontend, Placements,
    fetch,
};
use larder_policy::NetworkMode;
use larder_store::catalog::{NewNode, Replace};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, ChunkStore, Durability, KvCatalog, Op};
use larder_sync::{ConflictPolicy, ConflictSettings, Mirror, StepOutcome, SyncDeps, Uploader};
use larder_testkit::faulty::{Faults, Faulty};
use larder_testkit::{Request, Server};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const ROOT: NodeId = NodeId::ROOT;
/// The size of a chunk.
const CHUNK_BYTES: usize = 1000;
/// Much longer than the test should take.
const TIMEOUT: Duration = Duration::from_secs(60);

/// More chunks than one request returns.
const CHUNK_COUNT: usize = MAX_FETCH_CHUNKS + 1;

/// Creates a file with [`CHUNK_COUNT`] chunks on the server. Returns the file, the manifest root of
/// a longer version that contains the same chunks, and the ids of those shared chunks. `device`
/// gets only the manifest pages, as if it had written the longer version.
fn create_remote_file(
    server: &Server,
    device: &MemoryChunks,
) -> (NodeId, ManifestRoot, Vec<ChunkId>) {
    let file = server.create(ROOT, "file", NodeKind::File);
    let mut manifest = Manifest::default();
    let add = |manifest: &mut Manifest, number: usize| {
        let id = server
            .chunks
            .add(number.to_be_bytes().repeat(CHUNK_BYTES / 8).into());
        manifest.push(id, CHUNK_BYTES as u64);
        id
    };
    let shared = (0..CHUNK_COUNT)
        .map(|number| add(&mut manifest, number))
        .collect();
    let store_page = |id: ChunkId, page: &[u8]| {
        server.chunks.add(page.to_vec().into());
        device.put(&device.lease(), &id, page).map(drop)
    };
    let to_root =
        |manifest: &Manifest| manifest.to_root(store_page).expect("the manifest is valid");
    let write = Op::SetContent {
        node: file,
        root: to_root(&manifest),
        mtime: Timestamp(1),
        interim: None,
        base: None,
    };
    server.run(write).expect("the change is committed");
    add(&mut manifest, CHUNK_COUNT);
    (file, to_root(&manifest), shared)
}

/// A device that knows the names on its server, and has only the chunks in its own store.
pub struct Device {
    drive: Arc<Drive>,
    /// The device's mirror and the other dependencies of sync.
    pub deps: SyncDeps,
    /// Fault injection for the device's index.
    pub faults: Faults,
    /// The device's clock.
    pub clock: Clock,
    /// The data directory, which is created when a test needs it.
    pub data_dir: std::sync::LazyLock<tempfile::TempDir>,
}

impl Device {
    /// Returns a new device of `server` that uses the store `chunks`.
    pub fn new(server: &Arc<Server>, chunks: &Arc<MemoryChunks>) -> Self {
        let clock = Clock::manual(Timestamp(1));
        let store =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let faults = Faults::default();
        let store = Arc::new(Faulty::new(store, faults.clone()));
        let mirror = Mirror::open(store, server.clone(), || Timestamp(1), 1).expect("mirror opens");
        let mirror = Arc::new(mirror);
        mirror.list(ROOT, None, 9).expect("the folder is listed");
        let placements = Arc::new(Placements::fixed(RulesRecord::default()));
        let catalog = Arc::new(FilteredCatalog::new(mirror.clone(), placements.clone()));
        let deps = || DriveDeps {
            chunks: chunks.clone(),
            catalog: catalog.clone(),
            clock: clock.clone(),
            random: |bytes| bytes.fill(7),
        };
        let settings = fetch::FetchSettings { deadline: TIMEOUT };
        let fetch = Fetcher::start(server.clone(), &deps(), settings, NetworkMode::Online)
            .expect("threads start");
        let drive = Drive::open_remote(deps(), DriveSettings::default(), fetch, placements)
            .expect("drive opens");
        let actor = Actor::new(Frontend::Api, 0, 0, "larder");
        let recovery_folder = Arc::new(|_| "Recovered".to_owned());
        let deps = SyncDeps::new(
            drive.clone(),
            mirror,
            server.clone(),
            actor,
            recovery_folder,
        );
        Self {
            drive,
            deps,
            faults,
            clock,
            data_dir: std::sync::LazyLock::new(|| {
                tempfile::tempdir().expect("the folder is created")
            }),
        }
    }

    /// Commits an operation as the device's user.
    pub fn commit(&self, op: Op) {
        let committed =
            self.drive
                .commit(&self.deps.actor, Vec::new(), vec![op], Durability::Process);
        committed.expect("the change is committed");
    }

    /// Sets the content of a file.
    pub fn write(&self, node: NodeId, manifest_root: &ManifestRoot) {
        let root = manifest_root.clone();
        self.commit(Op::SetContent {
            node,
            root,
            mtime: Timestamp(2),
            interim: None,
            base: None,
        });
    }

    /// Creates a file with the content `manifest_root`.
    pub fn create(&self, name: &str, manifest_root: ManifestRoot) -> NodeId {
        let id = self.drive.catalog().new_id().expect("an id is reserved");
        let content = NodeContent::File(manifest_root);
        let kind = NodeKind::File;
        let node = NewNode {
            id,
            kind,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft: false,
        };
        let name = Name::new(name).expect("the name is valid");
        self.commit(Op::Create {
            parent: ROOT,
            name,
            node: Box::new(node),
        });
        id
    }

    /// Returns an uploader for the device's changes that starts at `now`.
    pub fn uploader(&self, now: Instant) -> Uploader {
        let label = Arc::new(|_| "conflict".into());
        let conflicts = ConflictSettings {
            label,
            policy: ConflictPolicy::KeepBoth,
        };
        Uploader::new(self.deps.clone(), conflicts, now)
    }

    /// Sends all changes. Returns the total simulated time spent waiting for retries.
    pub fn push(self) -> Duration {
        let started = Instant::now();
        let mut uploader = self.uploader(started);
        let mut waited = Duration::ZERO;
        loop {
            match uploader.step(started + waited) {
                StepOutcome::Idle => return waited,
                StepOutcome::Deferred(wait) | StepOutcome::Failed(_, wait) => {
                    waited += wait;
                }
                StepOutcome::Sent | StepOutcome::Skipped => {}
                StepOutcome::Paused => unreachable!("the test never pauses"),
            }
            assert!(started.elapsed() < TIMEOUT, "the change was not sent");
            thread::yield_now();
        }
    }
}

/// Returns the manifest root of a file on the server.
fn remote_content(server: &Server, file: NodeId) -> Option<ManifestRoot> {
    server
        .catalog
        .node(file)
        .expect("node exists")
        .manifest_root()
        .cloned()
}

/// Makes `file` device-hosted, so that the server lacks the `shared` chunks, and can serve them
/// only as part of that file.
fn make_hosted(server: &Server, file: NodeId, shared: &[ChunkId]) {
    server.missing_chunks.lock().extend(shared);
    server
        .chunk_files
        .lock()
        .extend(shared.iter().map(|id| (*id, file)));
}

#[test]
fn chunks_in_a_remote_file_are_not_treated_as_lost() {
    let server = Server::new();
    let chunks = Arc::<MemoryChunks>::default();
    let (file, longer, shared) = create_remote_file(&server, &chunks);
    server.missing_chunks.lock().extend(shared);
    let device = Device::new(&server, &chunks);
    device.write(file, &longer);
    device.push();
    assert_eq!(
        remote_content(&server, file),
        Some(longer),
        "no chunk was replaced by a hole"
    );
    assert_eq!(
        *server.missing_chunks.lock(),
        [],
        "the device has sent the chunks again"
    );
}

#[test]
fn failed_batch_request_does_not_count_as_chunk_loss() {
    for kind in [ErrorKind::Corrupt, ErrorKind::NotFound] {
        let server = Server::new();
        let chunks = Arc::<MemoryChunks>::default();
        let (file, longer, shared) = create_remote_file(&server, &chunks);
        server.missing_chunks.lock().extend(shared);
        let device = Device::new(&server, &chunks);
        device.write(file, &longer);
        let calls = Arc::<AtomicUsize>::default();
        let is_rejected = |calls: usize| (1..=3).contains(&calls);
        let counter = calls.clone();
        *server.chunks.fault.lock() = Some(Box::new(move || {
            let call = counter.fetch_add(1, Ordering::Relaxed) + 1;
            if is_rejected(call) {
                Err(Error::new(kind, "a fault that passes"))
            } else {
                Ok(())
            }
        }));
        // During these calls, the user has no access to the project.
        *server.fault.lock() = Some(Box::new(move |request: Request<'_>| match request {
            Request::Names
                if kind == ErrorKind::NotFound && is_rejected(calls.load(Ordering::Relaxed)) =>
            {
                Err(Error::not_found("there is no such project"))
            }
            _ => Ok(()),
        }));
        device.push();
        assert_eq!(
            remote_content(&server, file),
            Some(longer),
            "{kind:?}: no chunk was replaced by a hole"
        );
    }
}

#[test]
fn edit_of_a_hosted_file_waits_for_its_host_and_holds_up_nothing_else() {
    const STALL_SECS: u32 = 20;
    let server = Server::new();
    let chunks = Arc::<MemoryChunks>::default();
    let (file, longer, shared) = create_remote_file(&server, &chunks);
    let original = remote_content(&server, file);
    make_hosted(&server, file, &shared);
    let device = Device::new(&server, &chunks);
    let clock = device.clock.clone();
    *server.chunks.fault.lock() = Some(Box::new(move || {
        clock.advance(i64::from(STALL_SECS) * larder_core::SECOND_NS);
        Err(Error::unavailable("the host does not respond"))
    }));
    device.write(file, &longer);
    let other = device.create("other", ManifestRoot::default());

    let started = Instant::now();
    let mut uploader = device.uploader(started);
    for step in 0..400 {
        uploader.step(started + Duration::from_secs(u64::from(step / 2 * STALL_SECS)));
    }
    drop(uploader);
    assert_eq!(remote_content(&server, file), original);
    assert_eq!(
        remote_content(&server, other),
        Some(ManifestRoot::default())
    );

    *server.chunks.fault.lock() = None;
    device.push();
    assert_eq!(remote_content(&server, file), Some(longer));
}

#[test]
fn edited_copy_of_a_hosted_file_gets_no_holes() {
    let server = Server::new();
    let chunks = Arc::<MemoryChunks>::default();
    let (file, longer, shared) = create_remote_file(&server, &chunks);
    make_hosted(&server, file, &shared);
    let device = Device::new(&server, &chunks);
    let id = device.create("copy", longer.clone());
    device.push();
    assert_eq!(remote_content(&server, id), Some(longer));
}

#[test]
fn copy_of_a_purged_file_is_recovered_and_does_not_block_the_outbox() {
    let server = Server::new();
    let purged = ChunkId([7; 32]);
    server.missing_chunks.lock().push(purged);
    let device = Device::new(&server, &Arc::default());
    let mut manifest = Manifest::default();
    manifest.push(purged, CHUNK_BYTES as u64);
    let root = manifest
        .to_root(|_, _| Ok(()))
        .expect("the manifest needs no pages");
    for name in ["copy", "second copy"] {
        device.create(name, root.clone());
    }
    device.push();
    let entries = server
        .catalog
        .list(ROOT, None, 10)
        .expect("the root is listed");
    let is_folder: Vec<bool> = entries.iter().map(|entry| entry.node.is_folder()).collect();
    assert_eq!(
        is_folder,
        [true],
        "only the recovery folder exists, and no copy looks intact"
    );
    let recovered = server
        .catalog
        .list(entries[0].node.id, None, 10)
        .expect("the folder is listed");
    let names: Vec<String> = recovered
        .iter()
        .map(|entry| entry.name.to_string())
        .collect();
    assert_eq!(names, ["copy (incomplete)", "second copy (incomplete)"]);
}

#[test]
fn rename_of_a_purged_file_that_is_not_cached_is_dropped() {
    let server = Server::new();
    let chunks = Arc::<MemoryChunks>::default();
    let (_, _, shared) = create_remote_file(&server, &chunks);
    let device = Device::new(&server, &chunks);
    let [from, to] = ["file", "renamed"].map(|name| (ROOT, Name::new(name).expect("valid name")));
    let replace = Replace::Nothing;
    device.commit(Op::Rename { from, to, replace });

    server.remove(ROOT, "file");
    server.purge(10);
    server.missing_chunks.lock().extend(shared);
    let mirror = device.deps.mirror.clone();
    device.push();
    for catalog in [&server.catalog, mirror.local()] {
        assert_eq!(catalog.list(ROOT, None, 1).expect("the root is listed"), []);
    }
}

#[test]
fn partial_edit_of_a_file_that_was_taken_back_stays_on_the_device() -> larder_core::Result<()> {
    let server = Server::new();
    let chunks = Arc::<MemoryChunks>::default();
    let (file, longer, shared) = create_remote_file(&server, &chunks);
    let device = Device::new(&server, &chunks);
    device.write(file, &longer);

    server.split(ROOT, "file");
    server.purge(10);
    let file_in_other_project = NodeId(u64::MAX);
    make_hosted(&server, file_in_other_project, &shared);
    device.create("other", ManifestRoot::default());
    let (drive, uploads) = (
        device.drive.clone(),
        device.uploader(Instant::now()).uploads,
    );
    device.push();

    let sent = server.catalog.list(ROOT, None, 10)?;
    assert!(matches!(&sent[..], [only] if only.name.as_bytes() == b"other"));
    let kept = drive.resolve(&DrivePath::parse("/Recovered/file (incomplete)")?)?;
    let written_bytes = kept.manifest_root().map(|root| root.allocated_bytes);
    assert_eq!(written_bytes, Some(CHUNK_BYTES as u64));
    assert_eq!(uploads.paused_nodes()?, [kept.id]);
    Ok(())
}

#[test]
fn recovered_copy_can_combine_chunks_from_several_files() {
    let server = Server::new();
    let ids = ["a", "b"].map(|name| {
        let file = server.create(ROOT, name, NodeKind::File);
        let id = server.chunks.add(name.repeat(CHUNK_BYTES).into());
        let mut manifest = Manifest::default();
        manifest.push(id, CHUNK_BYTES as u64);
        let root = manifest
            .to_root(|_, _| Ok(()))
            .expect("the manifest needs no pages");
        let write = Op::SetContent {
            node: file,
            root,
            mtime: Timestamp(1),
            interim: None,
            base: None,
        };
        server.run(write).expect("the change is committed");
        server.chunk_files.lock().insert(id, file);
        id
    });
    let all = [ids[0], ids[1], ChunkId([7; 32])];
    server.missing_chunks.lock().extend(all);
    let device = Device::new(&server, &Arc::default());
    let mut manifest = Manifest::default();
    all.into_iter()
        .for_each(|id| manifest.push(id, CHUNK_BYTES as u64));
    device.create(
        "copy",
        manifest
            .to_root(|_, _| Ok(()))
            .expect("the manifest needs no pages"),
    );
    device.push();
    let created = server.created.lock().clone();
    let is_recovered = |manifest_root: ManifestRoot| {
        manifest_root
            .extents
            .iter()
            .map(|extent| extent.id)
            .eq([ids[0], ids[1], ChunkId::HOLE])
    };
    let mut contents = created
        .into_iter()
        .filter_map(|node| remote_content(&server, node));
    assert!(contents.any(is_recovered), "only the lost chunk is missing");
}
