//! Tests that a write to a device's full disk still gets space when another maintenance job is running.

use larder_core::{ChunkId, Timestamp};
use larder_drive::maintenance::Maintenance;
use larder_drive::{Clock, Drive, DriveDeps, DriveSettings};
use larder_store::log::{self, IoOperation, IoTrace, LogStore};
use larder_store::{Capacity, CapacityStore, ChunkStore, KvCatalog, Projects};
use larder_sync::evictor::Evictor;
use std::sync::{Arc, mpsc};
use std::time::Duration;

const ENOSPC: i32 = 28;
/// Longer than the time taken by an eviction that frees nothing.
const SHORT_WAIT: Duration = Duration::from_millis(200);

#[test]
fn a_write_on_a_full_disk_waits_for_another_job() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let trace = Arc::new(IoTrace::default());
    let random: fn(&mut [u8]) = |bytes| bytes.fill(7);
    let deps = log::LogDeps { boot_id: String::new(), random, key: None, trace: Some(trace.clone()) };
    let store = LogStore::open(folder.path(), log::LogSettings::default(), &deps).expect("the store opens");
    let clock = Clock::manual(Timestamp(1));
    let catalog = KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens");
    let catalog = Arc::new(catalog);
    let projects = Projects::open(catalog.clone(), store.clone(), store.leases().clone());
    let projects = Arc::new(projects.expect("the projects open"));
    let deps = DriveDeps { chunks: store.clone(), catalog: catalog.clone(), clock, random };
    let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
    let jobs = Maintenance { drive, store: store.clone(), catalog, projects, lock: Arc::default() };
    let capacity = Arc::new(Capacity::new(1 << 30));
    let _evictor = Evictor::start(capacity.clone(), &jobs, 0).expect("the evictor starts");
    let local_writes = CapacityStore::for_local_writes(store, capacity);

    let other_job = jobs.lock.acquire();
    trace.fail(IoOperation::Write, 0, u64::MAX, ENOSPC);
    std::thread::scope(|scope| {
        let (result_sender, result_receiver) = mpsc::channel();
        let local_writes = &local_writes;
        scope.spawn(move || {
            result_sender.send(local_writes.put(
                &local_writes.lease(),
                &ChunkId::from_body(b"bytes"),
                b"bytes",
            ))
        });
        assert!(result_receiver.recv_timeout(SHORT_WAIT).is_err(), "the writer did not wait");
        trace.clear_faults();
        drop(other_job);
        result_receiver.recv().expect("the writer finishes").expect("there is space again");
    });
}
