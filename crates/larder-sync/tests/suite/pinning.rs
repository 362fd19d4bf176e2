//! Tests which pinned files a device fetches while its server answers only some requests.

use larder_core::{Manifest, NodeId, NodeKind, Timestamp};
use larder_drive::{Clock, Drive, DriveParts, DriveSettings, Fetch, FilteredCatalog, Placements, fetch};
use larder_protocol::RulesRecord;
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
const BYTES: usize = 1000;
/// More than the test takes.
const LONG: Duration = Duration::from_secs(60);

#[test]
fn a_folder_that_cannot_be_listed_delays_no_other_pin() {
    let server = Server::new();
    let known = server.make(ROOT, "known", NodeKind::Folder);
    // The scan begins with the last folder.
    server.make(ROOT, "unknown", NodeKind::Folder);
    let file = server.make(known, "file", NodeKind::File);
    let mut manifest = Manifest::default();
    manifest.push(server.chunks.add(vec![7; BYTES].into()), BYTES as u64);
    let head = manifest.to_head(|_, _| Ok(())).expect("the manifest is valid");
    let write = Op::SetContent { node: file, head, mtime: Timestamp(1), interim: None, base: None };
    server.run(write).expect("the change is committed");

    let clock = Clock::manual(Timestamp(1));
    let kept = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
    let mirror = Mirror::open(Arc::new(kept), server.clone(), || Timestamp(1), 1).expect("mirror opens");
    for folder in [ROOT, known] {
        mirror.list(folder, None, 9).expect("the folder is listed");
    }
    server.is_cut_off.store(true, Ordering::Relaxed);

    let text = "pin /known\npin /unknown".to_owned();
    let placements = Arc::new(Placements::fixed(RulesRecord { text, ..RulesRecord::default() }));
    let catalog = Arc::new(FilteredCatalog::new(Arc::new(mirror), placements.clone()));
    let chunks = Arc::<MemoryChunks>::default();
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
    let pinner = Pinner::start(drive.clone()).expect("a thread starts").expect("the drive has rules");
    let node = drive.catalog().node(file).expect("node exists");
    let end = Instant::now() + LONG;
    while drive.contents().residency(&node).expect("the index is readable").bytes < BYTES as u64 {
        assert!(Instant::now() < end, "the pinned file was not fetched");
        thread::yield_now();
    }
    pinner.end();
}
