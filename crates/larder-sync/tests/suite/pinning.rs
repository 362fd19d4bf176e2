//! Tests which pinned files a device fetches while its server responds to only some requests.

use larder_core::{Manifest, NodeId, NodeKind, Timestamp};
use larder_device_proto::RulesRecord;
use larder_drive::{
    Clock, Drive, DriveDeps, DriveSettings, Fetcher, FilteredCatalog, Placements, fetch,
};
use larder_policy::NetworkMode;
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, KvCatalog, Op};
use larder_sync::{Mirror, Pinner};
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

const ROOT: NodeId = NodeId::ROOT;
/// The size of the pinned file.
const FILE_BYTES: usize = 1000;
/// Much longer than the test should take.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn unlistable_folder_does_not_delay_other_pins() {
    let server = Server::new();
    let listed_folder = server.create(ROOT, "known", NodeKind::Folder);
    // The scan starts with the last folder, which is this one. The mirror never lists it.
    server.create(ROOT, "unknown", NodeKind::Folder);
    let file = server.create(listed_folder, "file", NodeKind::File);
    let mut manifest = Manifest::default();
    manifest.push(
        server.chunks.add(vec![7; FILE_BYTES].into()),
        FILE_BYTES as u64,
    );
    let root = manifest
        .to_root(|_, _| Ok(()))
        .expect("the manifest is valid");
    let write = Op::SetContent {
        node: file,
        root,
        mtime: Timestamp(1),
        interim: None,
        base: None,
    };
    server.run(write).expect("the change is committed");

    let clock = Clock::manual(Timestamp(1));
    let store = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
    let mirror =
        Mirror::open(Arc::new(store), server.clone(), || Timestamp(1), 1).expect("mirror opens");
    for folder in [ROOT, listed_folder] {
        mirror.list(folder, None, 9).expect("the folder is listed");
    }
    server.is_unreachable.store(true, Ordering::Relaxed);

    let text = "pin /known\npin /unknown".to_owned();
    let placements = Arc::new(Placements::fixed(RulesRecord {
        text,
        ..RulesRecord::default()
    }));
    let catalog = Arc::new(FilteredCatalog::new(Arc::new(mirror), placements.clone()));
    let chunks = Arc::<MemoryChunks>::default();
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
    let pinner = Pinner::start(drive.clone())
        .expect("a thread starts")
        .expect("the drive has rules");
    let node = drive.catalog().node(file).expect("node exists");
    let deadline = Instant::now() + TIMEOUT;
    while drive
        .contents()
        .residency(&node)
        .expect("the index is readable")
        .bytes
        < FILE_BYTES as u64
    {
        assert!(Instant::now() < deadline, "the pinned file was not fetched");
        thread::yield_now();
    }
    pinner.stop();
}
