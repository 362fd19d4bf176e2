//! A store whose payloads are evicted gives the same results as one without a copy, also if the object store
//! fails.

use super::fixture::*;
use crate::conformance;
use crate::log::fixture as log;
use bytes::Bytes;
use larder_core::{ChunkId, ErrorKind, Result, Timestamp};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{LogKv, LogSettings, LogStore};
use larder_store::{ChunkStore, KvCatalog, Lease, Put, forward_kv};
use larder_testkit::Random;
use larder_testkit::objects::Faults;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

const FAULTS: Faults = Faults { busy: 9, lost_answer: 9, short_body: 12, wrong_body: 12 };
/// The step of [`maintain`] that scrubs.
const SCRUB: u64 = 5;

/// Sends and evicts everything after each change. At the end, a restore must give the same index.
struct Evicting {
    store: Arc<LogStore>,
    kv: LogKv,
    machine: Machine,
}

impl Evicting {
    fn new(key: Option<[u8; 32]>) -> Self {
        let mut machine = Machine::new();
        machine.parts.key = key;
        machine.log = LogSettings { segment_bytes: 16 << 10, memtable_bytes: 16 << 10, ..TINY };
        let store = machine.open();
        Self { kv: store.kv(), store, machine }
    }

    fn evicted<T>(&self, outcome: T) -> T {
        evict(&self.store);
        outcome
    }
}

impl Drop for Evicting {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            flush(&self.store);
            assert_eq!(self.machine.other().restore().digest().ok(), self.store.digest().ok());
        }
    }
}

impl Kv for Evicting {
    forward_kv!(this => this.kv; get, scan, keys, wait_durable, changes, changes_of, now);

    fn apply(&self, batch: WriteBatch) -> Result<u64> {
        self.evicted(self.kv.apply(batch))
    }
}

impl ChunkStore for Evicting {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        self.evicted(self.store.get(id))
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.store.try_get(id)
    }

    fn prefetch(&self, ids: &[ChunkId]) {
        self.store.prefetch(ids);
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<Put> {
        self.evicted(self.store.put(lease, id, body))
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
fn evicted_chunks_conform() {
    for key in [None, Some([1; 32])] {
        conformance::chunk_store(|| Evicting::new(key));
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_catalog_with_a_copy_conforms() {
    let open = || KvCatalog::open(Evicting::new(None), Timestamp(0), (0, 0)).expect("the catalog opens");
    conformance::catalog(open);
}

/// Does something that needs the copy.
fn maintain(machine: &Machine, store: &Arc<LogStore>, step: u64) -> Result<()> {
    match step {
        0 => store.checkpoint(),
        1 => store.rebuild(),
        2 | 3 => try_collect(store).map(drop),
        4 => machine.expire(store).map(drop),
        SCRUB => store.scrub(&mut |_| ()).map(|scrubbed| {
            assert_eq!((scrubbed.damaged.len(), scrubbed.damaged_records, scrubbed.lost), (0, 0, 0));
        }),
        6 => try_files(store).map(drop),
        7 => copy(store).verify(&mut |_| ()).map(drop),
        _ => {
            machine.pass(2 * HOUR);
            copy(store).tend()
        }
    }
}

/// Ends the store in some way, and opens the drive again. The object store works meanwhile.
fn start_again(machine: &mut Machine, store: Arc<LogStore>, way: u64) -> Arc<LogStore> {
    let mut next = machine.other();
    match way {
        0 => {
            flush(&store);
            *machine = next;
            return machine.restore();
        }
        1 | 2 => {
            store.sync().expect("the log is durable");
            log::copy(&machine.folder, &next.folder);
            next.parts.boot_id.clone_from(&machine.parts.boot_id);
            if way == 2 {
                next.reboot();
            }
            drop(store);
            *machine = next;
        }
        _ => drop(store),
    }
    if way == 3 {
        std::fs::remove_dir_all(machine.folder.join("index")).expect("the index is deleted");
    }
    machine.open()
}

fn run(random: &mut Random, faults: Option<Faults>) {
    let mut machine = Machine::forgetful();
    machine.parts.key = random.once_in(3).then_some([1; 32]);
    let mut store = machine.open();
    let mut drive = Files::new();
    for _ in 0..40 {
        let step = random.below(10);
        let mut now = faults.unwrap_or_default();
        if step == SCRUB {
            // A chunk that is wrong on the disk, and twice in the copy, is rightly quarantined.
            now = Faults { short_body: 0, wrong_body: 0, ..now };
        }
        machine.objects.set_faults(random.next(), now);
        machine.objects.set_away(faults.is_some() && random.once_in(5));
        change(&store, &mut drive, random.below(3), random);
        let mut outcomes = vec![maintain(&machine, &store, step)];
        if !random.once_in(3) {
            outcomes.extend([copy(&store).flush(), copy(&store).evict_all().map(drop)]);
        }
        println!("step {step}: {outcomes:?}");
        for error in outcomes.into_iter().filter_map(Result::err) {
            // Two wrong answers in a row look like a damaged object, or like a wrong key.
            let kinds = [ErrorKind::Unavailable, ErrorKind::Corrupt, ErrorKind::Denied];
            assert!(faults.is_some() && kinds.contains(&error.kind()), "{error:?}");
        }
        machine.objects.set_faults(0, Faults::default());
        machine.objects.set_away(false);
        assert!(!store.has_quarantined().expect("the index answers"));
        if random.once_in(5) {
            let way = random.below(5);
            println!("new start {way}");
            store = start_again(&mut machine, store, way);
        }
        if random.once_in(4) {
            assert_eq!(files(&store), drive);
        }
    }
    evict(&store);
    assert_whole(&store, &drive);
    assert_eq!(copy(&store).verify(&mut |_| ()).expect("the copy is read").damaged, [""; 0]);
    assert_eq!(machine.copied_files(), drive);
}

#[test]
fn a_store_with_a_copy_behaves_like_a_map() {
    let mut random = Random::seeded();
    (0..rounds(1)).for_each(|_| run(&mut random, None));
}

#[test]
fn a_failing_bucket_causes_no_loss_and_no_wrong_byte() {
    let mut random = Random::seeded();
    (0..rounds(1)).for_each(|_| run(&mut random, Some(FAULTS)));
}

#[test]
fn a_fetch_answers_once_and_brings_its_chunks() {
    let machine = Machine::new();
    let store = machine.open();
    let drive = fill(&store, 0..14);
    evict(&store);
    let ids: Vec<ChunkId> = drive.values().map(|seed| id(*seed)).collect();
    let fetch = |ids: &[ChunkId]| {
        let (sender, receiver) = mpsc::channel();
        store.fetch(ids, Box::new(move |outcome| drop(sender.send(outcome))));
        receiver.iter().map(|outcome| outcome.map_err(|error| error.kind())).collect::<Vec<_>>()
    };
    machine.objects.set_away(true);
    assert_eq!(fetch(&ids[..5]), [Err(ErrorKind::Unavailable)]);
    machine.objects.set_away(false);
    assert_eq!(fetch(&ids[5..]), [Ok(())]);
    let gets = machine.objects.counts().gets;
    (5..14).for_each(|seed| assert!(store.get(&id(seed)).expect("it is here") == body(seed)));
    assert_eq!(machine.objects.counts().gets, gets);
    store.prefetch(&ids);
    assert_eq!(files(&store), drive);
}

/// Stops the other threads, also after a panic.
struct Stops<'a>(&'a AtomicBool);

impl Drop for Stops<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn writes_reads_collections_and_evictions_run_at_once() {
    let mut random = Random::seeded();
    let mut machine = Machine::forgetful();
    machine.log.memtable_bytes = 2 << 10;
    let store = machine.open();
    let lasting = fill(&store, 100..106);
    flush(&store);
    let is_over = AtomicBool::new(false);
    let mut existed = vec![lasting.clone()];
    let tasks: [&(dyn Fn() + Sync); 4] = [
        &|| _ = collect(&store),
        &|| _ = evict(&store),
        &|| _ = machine.expire(&store).expect("the leavers are deleted"),
        &|| {
            store.prefetch(&[id(103), id(104), id(105)]);
            (100..106).for_each(|seed| assert!(store.get(&id(seed)).expect("it is read") == body(seed)));
        },
    ];
    std::thread::scope(|scope| {
        let _stops = Stops(&is_over);
        for task in tasks {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    task();
                }
            });
        }
        let mut drive = lasting;
        for i in 0..rounds(60) {
            change(&store, &mut drive, 1, &mut random);
            existed.push(drive.clone());
            if i % 6 == 5 {
                assert!(existed.contains(&machine.copied_files()));
            }
        }
    });
    evict(&store);
    assert_whole(&store, &existed[existed.len() - 1]);
    assert_eq!(existed.last(), Some(&machine.copied_files()));
}
