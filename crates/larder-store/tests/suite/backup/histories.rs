//! A store with offloaded payloads behaves like a store without a backup, even when the object
//! store fails.

use super::fixture::*;
use crate::conformance;
use crate::log::fixture as log;
use bytes::Bytes;
use larder_core::{ChunkId, ErrorKind, Result, Timestamp};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{LogKv, LogSettings, LogStore};
use larder_store::{ChunkStore, KvCatalog, Lease, PutOutcome, forward_kv};
use larder_testkit::objects::Faults;
use larder_testkit::{Random, rounds};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

const FAULTS: Faults = Faults {
    busy: 9,
    lost_response: 9,
    short_body: 12,
    wrong_body: 12,
};
/// The step of [`maintain`] that scrubs.
const SCRUB: u64 = 5;

/// A store that uploads and offloads everything after each change. On drop, checks that a restore
/// produces the same index.
struct OffloadingStore {
    store: Arc<LogStore>,
    kv: LogKv,
    machine: Machine,
}

impl OffloadingStore {
    fn new(key: Option<[u8; 32]>) -> Self {
        let mut machine = Machine::new();
        machine.deps.key = key;
        machine.log = LogSettings {
            segment_bytes: 16 << 10,
            memtable_bytes: 16 << 10,
            ..TINY
        };
        let store = machine.open();
        Self {
            kv: store.kv(),
            store,
            machine,
        }
    }

    fn offload_after<T>(&self, outcome: T) -> T {
        offload(&self.store);
        outcome
    }
}

impl Drop for OffloadingStore {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            flush(&self.store);
            assert_eq!(
                self.machine.other_machine().restore().digest().ok(),
                self.store.digest().ok()
            );
        }
    }
}

impl Kv for OffloadingStore {
    forward_kv!(this => this.kv; get, scan, keys, wait_durable, changes, changes_for, latest_cursor);

    fn apply(&self, batch: WriteBatch) -> Result<u64> {
        self.offload_after(self.kv.apply(batch))
    }
}

impl ChunkStore for OffloadingStore {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        self.offload_after(self.store.get(id))
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.store.try_get(id)
    }

    fn read_ahead(&self, ids: &[ChunkId]) {
        self.store.read_ahead(ids);
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        self.offload_after(self.store.put(lease, id, body))
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.store.missing(ids)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        self.store.lengths(ids)
    }

    fn sync(&self) -> Result<()> {
        self.store.sync()
    }

    fn lease(&self) -> Lease {
        self.store.lease()
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn offloaded_chunks_conform() {
    for key in [None, Some([1; 32])] {
        conformance::chunk_store(|| OffloadingStore::new(key));
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_catalog_with_a_backup_conforms() {
    let open = || {
        KvCatalog::open(OffloadingStore::new(None), Timestamp(0), (0, 0))
            .expect("the catalog opens")
    };
    conformance::catalog(open);
}

/// Runs the maintenance operation selected by `step`, which may need the backup.
fn maintain(machine: &Machine, store: &Arc<LogStore>, step: u64) -> Result<()> {
    match step {
        0 => store.checkpoint(),
        1 => store.rebuild(),
        2 | 3 => try_collect(store).map(drop),
        4 => machine.expire(store).map(drop),
        SCRUB => store.scrub(&mut |_| ()).map(|scrubbed| {
            assert_eq!(
                (
                    scrubbed.damaged.len(),
                    scrubbed.damaged_records,
                    scrubbed.lost
                ),
                (0, 0, 0)
            );
        }),
        6 => try_files(store).map(drop),
        7 => backup(store).verify(&mut |_| ()).map(drop),
        _ => {
            machine.advance(2 * HOUR);
            backup(store).tick()
        }
    }
}

/// Stops the store in the manner selected by `method` and reopens the drive. The object store must
/// be working.
fn restart(machine: &mut Machine, store: Arc<LogStore>, method: u64) -> Arc<LogStore> {
    let mut next = machine.other_machine();
    match method {
        0 => {
            flush(&store);
            *machine = next;
            return machine.restore();
        }
        1 | 2 => {
            store.sync().expect("the log is durable");
            log::copy_dir(&machine.folder, &next.folder);
            next.deps.boot_id.clone_from(&machine.deps.boot_id);
            if method == 2 {
                next.reboot();
            }
            drop(store);
            *machine = next;
        }
        _ => drop(store),
    }
    if method == 3 {
        std::fs::remove_dir_all(machine.folder.join("index")).expect("the index is deleted");
    }
    machine.open()
}

fn run_random_history(random: &mut Random, faults: Option<Faults>) {
    let mut machine = Machine::without_retention();
    machine.deps.key = random.one_in(3).then_some([1; 32]);
    let mut store = machine.open();
    let mut drive = Files::new();
    for _ in 0..40 {
        let step = random.below(10);
        let mut step_faults = faults.unwrap_or_default();
        if step == SCRUB {
            // Do not corrupt responses during a scrub. A chunk that is bad on disk and also in two
            // reads from the backup would rightly be quarantined, which would fail the test.
            step_faults = Faults {
                short_body: 0,
                wrong_body: 0,
                ..step_faults
            };
        }
        machine.objects.set_faults(random.next(), step_faults);
        machine
            .objects
            .set_unreachable(faults.is_some() && random.one_in(5));
        write_random_files(&store, &mut drive, random.below(3), random);
        let mut outcomes = vec![maintain(&machine, &store, step)];
        if !random.one_in(3) {
            outcomes.extend([
                backup(&store).flush(),
                backup(&store).offload_all().map(drop),
            ]);
        }
        println!("step {step}: {outcomes:?}");
        for error in outcomes.into_iter().filter_map(Result::err) {
            // Two bad responses in a row look like a corrupt object or a wrong key.
            let kinds = [
                ErrorKind::Unavailable,
                ErrorKind::Corrupt,
                ErrorKind::Denied,
            ];
            assert!(
                faults.is_some() && kinds.contains(&error.kind()),
                "{error:?}"
            );
        }
        machine.objects.set_faults(0, Faults::default());
        machine.objects.set_unreachable(false);
        assert!(!store.has_quarantined().expect("the index lookup succeeds"));
        if random.one_in(5) {
            let method = random.below(5);
            println!("restart {method}");
            store = restart(&mut machine, store, method);
        }
        if random.one_in(4) {
            assert_eq!(files(&store), drive);
        }
    }
    offload(&store);
    assert_intact(&store, &drive);
    assert_eq!(
        backup(&store)
            .verify(&mut |_| ())
            .expect("the backup is verified")
            .damaged,
        [""; 0]
    );
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn a_store_with_a_backup_behaves_like_a_map() {
    let mut random = Random::seeded();
    (0..rounds(1)).for_each(|_| run_random_history(&mut random, None));
}

#[test]
fn failing_bucket_never_loses_or_corrupts_data() {
    let mut random = Random::seeded();
    (0..rounds(1)).for_each(|_| run_random_history(&mut random, Some(FAULTS)));
}

/// After a power loss, the log continues in a new segment, which is backed up even while it has no
/// records.
#[test]
#[ignore = "slow; tests/run runs it"]
fn backup_continues_after_two_restarts_without_a_write() {
    let mut failures = Vec::new();
    for methods in (0..5).flat_map(|first| (0..5).map(move |second| [first, second])) {
        let mut machine = Machine::new();
        let mut store = machine.open();
        let mut drive = fill(&store, 3..4);
        for method in methods {
            offload(&store);
            store = restart(&mut machine, store, method);
        }
        drive.extend(fill(&store, 4..5));
        match backup(&store).flush() {
            Ok(()) => assert_eq!(machine.backed_up_files(), drive, "restarts {methods:?}"),
            Err(error) => failures.push(format!("restarts {methods:?}: {error}")),
        }
        assert_intact(&store, &drive);
    }
    assert_eq!(failures, [""; 0]);
}

#[test]
fn fetch_calls_back_once_and_caches_its_chunks() {
    let machine = Machine::new();
    let store = machine.open();
    let drive = fill(&store, 0..14);
    offload(&store);
    let ids: Vec<ChunkId> = drive.values().map(|seed| id(*seed)).collect();
    let fetch = |ids: &[ChunkId]| {
        let (sender, receiver) = mpsc::channel();
        store.fetch(ids, Box::new(move |outcome| drop(sender.send(outcome))));
        receiver
            .iter()
            .map(|outcome| outcome.map_err(|error| error.kind()))
            .collect::<Vec<_>>()
    };
    machine.objects.set_unreachable(true);
    assert_eq!(fetch(&ids[..5]), [Err(ErrorKind::Unavailable)]);
    machine.objects.set_unreachable(false);
    assert_eq!(fetch(&ids[5..]), [Ok(())]);
    let gets = machine.objects.counts().gets;
    (5..14)
        .for_each(|seed| assert!(store.get(&id(seed)).expect("the chunk is local") == body(seed)));
    assert_eq!(machine.objects.counts().gets, gets);
    store.read_ahead(&ids);
    assert_eq!(files(&store), drive);
}

/// Stops the other threads when dropped, including during a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn writes_reads_gc_and_offloading_run_concurrently() {
    let mut random = Random::seeded();
    let mut machine = Machine::without_retention();
    machine.log.memtable_bytes = 2 << 10;
    let store = machine.open();
    let permanent = fill(&store, 100..106);
    flush(&store);
    let is_done = AtomicBool::new(false);
    let mut history = vec![permanent.clone()];
    let tasks: [&(dyn Fn() + Sync); 4] = [
        &|| _ = collect(&store),
        &|| _ = offload(&store),
        &|| _ = machine.expire(&store).expect("expired objects are deleted"),
        &|| {
            store.read_ahead(&[id(103), id(104), id(105)]);
            (100..106).for_each(|seed| {
                assert!(store.get(&id(seed)).expect("the chunk is readable") == body(seed))
            });
        },
    ];
    std::thread::scope(|scope| {
        let _stop_on_drop = StopOnDrop(&is_done);
        for task in tasks {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    task();
                }
            });
        }
        let mut drive = permanent;
        for i in 0..rounds(60) {
            write_random_files(&store, &mut drive, 1, &mut random);
            history.push(drive.clone());
            if i % 6 == 5 {
                assert!(history.contains(&machine.backed_up_files()));
            }
        }
    });
    offload(&store);
    assert_intact(&store, &history[history.len() - 1]);
    assert_eq!(history.last(), Some(&machine.backed_up_files()));
}
