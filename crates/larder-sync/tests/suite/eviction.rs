//! Tests when a device's evictor runs.

use crate::restored_server::interrupted_recovery;
use bytes::Bytes;
use larder_core::{ChunkId, Timestamp};
use larder_drive::maintenance::Maintenance;
use larder_drive::{Clock, Drive, DriveDeps, DriveSettings};
use larder_store::log::{self, IoOperation, IoTrace, LogStore};
use larder_store::{Capacity, CapacityStore, ChunkStore, KvCatalog, Projects};
use larder_sync::catch_up;
use larder_sync::evictor::{CachedProject, Evictor};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

const ENOSPC: i32 = 28;
/// The size limit of a cache, in bytes.
const LIMIT: u64 = 4 << 20;
/// Longer than the time taken by an eviction that frees nothing.
const SHORT_WAIT: Duration = Duration::from_millis(200);

pub(crate) fn open_mirror(
    folder: &Path,
    settings: log::LogSettings,
    trace: Option<Arc<IoTrace>>,
) -> Maintenance {
    let random: fn(&mut [u8]) = |bytes| bytes.fill(7);
    let deps = log::LogDeps {
        boot_id: String::new(),
        random,
        key: None,
        trace,
    };
    let store = LogStore::open(folder, settings, &deps).expect("the store opens");
    let clock = Clock::manual(Timestamp(1));
    let catalog = KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens");
    let catalog = Arc::new(catalog);
    let projects = Projects::open(catalog.clone(), store.clone(), store.leases().clone());
    let projects = Arc::new(projects.expect("the projects open"));
    let deps = DriveDeps {
        chunks: store.clone(),
        catalog: catalog.clone(),
        clock,
        random,
    };
    let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
    Maintenance {
        drive,
        store,
        catalog,
        projects,
        lock: Arc::default(),
    }
}

/// Returns a chunk of 64 KiB that does not compress.
fn chunk(number: u32) -> (ChunkId, Bytes) {
    let mut body = vec![0; 64 << 10];
    blake3::Hasher::new()
        .update(&number.to_le_bytes())
        .finalize_xof()
        .fill(&mut body);
    (ChunkId::from_body(&body), body.into())
}

fn start_evictor(capacity: &Arc<Capacity>, jobs: &Maintenance) -> Evictor {
    let project = CachedProject {
        catalog: jobs.catalog.clone(),
        drive: Some(jobs.drive.clone()),
        is_last_copy: false,
    };
    let projects = Box::new(move || Ok(vec![project.clone()]));
    Evictor::start(capacity.clone(), jobs, projects).expect("the evictor starts")
}

fn wait_until_within_limit(store: &LogStore) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while store.log_bytes().expect("the length is known") > LIMIT {
        assert!(Instant::now() < deadline, "the log stays above its limit");
        #[expect(
            clippy::disallowed_methods,
            reason = "polls for the evictor, which sends no event"
        )]
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn the_log_shrinks_after_the_last_fetch_has_exceeded_the_limit() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = log::LogSettings {
        segment_bytes: 1 << 20,
        is_cache: true,
        ..Default::default()
    };
    let jobs = open_mirror(folder.path(), settings, None);
    let capacity = Arc::new(Capacity::new(LIMIT));
    let _evictor = start_evictor(&capacity, &jobs);
    let fetches = CapacityStore::for_fetches(jobs.store.clone(), capacity);

    // Each batch finds the log within its limit, so it requests no eviction.
    for batch in [0..80, 80..160] {
        let chunks: Vec<_> = batch.map(chunk).collect();
        // Leased chunks cannot be evicted, so keep the evictor out until the lease has ended.
        let no_eviction = jobs.lock.acquire();
        fetches
            .put_all(&fetches.lease(), &chunks)
            .expect("the chunks are stored");
        drop(no_eviction);
        wait_until_within_limit(&jobs.store);
    }
}

#[test]
fn nothing_is_evicted_while_files_are_recovered_after_a_restore() {
    let deps = interrupted_recovery();
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let settings = log::LogSettings {
        segment_bytes: 1 << 20,
        is_cache: true,
        ..Default::default()
    };
    let jobs = Maintenance {
        drive: deps.drive.clone(),
        ..open_mirror(folder.path(), settings, None)
    };
    let capacity = Arc::new(Capacity::new(LIMIT));
    let _evictor = start_evictor(&capacity, &jobs);
    let fetches = CapacityStore::for_fetches(jobs.store.clone(), capacity);
    // The second batch finds the log far above its limit, so it waits for the evictor's decision.
    for batch in [0..80, 80..81] {
        let chunks: Vec<_> = batch.map(chunk).collect();
        fetches
            .put_all(&fetches.lease(), &chunks)
            .expect("the chunks are stored");
    }
    assert!(jobs.store.log_bytes().expect("the length is known") > 81 * (64 << 10));

    catch_up(&deps).expect("the device catches up");
    wait_until_within_limit(&jobs.store);
}

#[test]
fn a_write_on_a_full_disk_waits_for_as_long_as_evictions_make_progress() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let trace = Arc::new(IoTrace::default());
    let jobs = open_mirror(
        folder.path(),
        log::LogSettings::default(),
        Some(trace.clone()),
    );
    let capacity = Arc::new(Capacity::new(1 << 30));
    let writes = CapacityStore::for_local_writes(jobs.store.clone(), capacity.clone());
    trace.fail(IoOperation::Write, 0, u64::MAX, ENOSPC);

    // Plays the evictor. The log keeps its size, and only the first two evictions delete chunks.
    let evictor = std::thread::spawn({
        let capacity = capacity.clone();
        move || {
            let mut evictions = 0;
            while capacity.next_request(Duration::from_hours(1)).is_some() {
                evictions += 1;
                if evictions <= 2 {
                    capacity.report_progress();
                }
                capacity.finish_eviction(Some(0));
            }
            evictions
        }
    });

    let (id, body) = chunk(0);
    let written = writes.put(&writes.lease(), &id, &body);
    capacity.shut_down();
    assert!(written.is_err_and(|error| error.kind().is_full()));
    assert_eq!(evictor.join().expect("the evictor ends"), 3);
}

#[test]
fn a_write_on_a_full_disk_waits_for_another_job() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let trace = Arc::new(IoTrace::default());
    let jobs = open_mirror(
        folder.path(),
        log::LogSettings::default(),
        Some(trace.clone()),
    );
    let capacity = Arc::new(Capacity::new(1 << 30));
    let _evictor = start_evictor(&capacity, &jobs);
    let local_writes = CapacityStore::for_local_writes(jobs.store.clone(), capacity);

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
        assert!(
            result_receiver.recv_timeout(SHORT_WAIT).is_err(),
            "the writer did not wait"
        );
        trace.clear_faults();
        drop(other_job);
        result_receiver
            .recv()
            .expect("the writer finishes")
            .expect("there is space again");
    });
}
