//! Tests that writes on the full disk of a device get space although other maintenance runs.

use larder_core::{ChunkId, Timestamp};
use larder_drive::maintenance::Maintenance;
use larder_drive::{Clock, Drive, DriveParts, DriveSettings};
use larder_store::log::{self, IoOperation, IoTrace, LogStore};
use larder_store::{Capacity, CapacityStore, ChunkStore, KvCatalog, Projects};
use larder_sync::evictor::Evictor;
use std::sync::{Arc, mpsc};
use std::time::Duration;

const ENOSPC: i32 = 28;
/// More than an eviction takes that frees nothing.
const MOMENT: Duration = Duration::from_millis(200);

#[test]
fn a_write_on_a_full_disk_waits_for_another_job() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let trace = Arc::new(IoTrace::default());
    let random: fn(&mut [u8]) = |bytes| bytes.fill(7);
    let parts = log::LogParts { boot_id: String::new(), random, key: None, trace: Some(trace.clone()) };
    let store = LogStore::open(folder.path(), log::LogSettings::default(), &parts).expect("the store opens");
    let clock = Clock::manual(Timestamp(1));
    let catalog = KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens");
    let catalog = Arc::new(catalog);
    let projects = Projects::open(catalog.clone(), store.clone(), store.leases().clone());
    let projects = Arc::new(projects.expect("the projects open"));
    let parts = DriveParts { chunks: store.clone(), catalog: catalog.clone(), clock, random };
    let drive = Drive::open(parts, DriveSettings::default()).expect("the drive opens");
    let jobs = Maintenance { drive, store: store.clone(), catalog, projects, lock: Arc::default() };
    let room = Arc::new(Capacity::new(1 << 30));
    let _evictor = Evictor::start(room.clone(), &jobs, 0).expect("the evictor starts");
    let own = CapacityStore::own(store, room);

    let other_job = jobs.lock.acquire();
    trace.fail(IoOperation::Write, 0, u64::MAX, ENOSPC);
    std::thread::scope(|scope| {
        let (done, is_done) = mpsc::channel();
        let own = &own;
        scope.spawn(move || done.send(own.put(&own.lease(), &ChunkId::from_body(b"bytes"), b"bytes")));
        assert!(is_done.recv_timeout(MOMENT).is_err(), "the writer did not wait");
        trace.heal();
        drop(other_job);
        is_done.recv().expect("the writer ends").expect("there is space again");
    });
}
