//! Tests failover with the WAL tail in a database. Every write that was acknowledged or visible to
//! clients must be present on the next primary.

mod bypass;

use super::fixture::*;
use crate::log::fixture as log;
use larder_core::{Error, ErrorKind, NodeId, Result};
use larder_store::catalog::Cursor;
use larder_store::kv::Kv;
use larder_store::log::LogStore;
use larder_store::log::backup::{BypassSettings, PendingRow, Standby, TailRow, TailStore};
use larder_store::{CatalogChange, ChunkStore};
use larder_testkit::objects::Faults;
use larder_testkit::{Random, rounds};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// A window of about eight chunks. Writers do not wait, because the tests run the uploader
/// themselves.
const TINY_BYPASS: BypassSettings = BypassSettings {
    window_bytes: 512 << 10,
    timeout: Duration::ZERO,
};

#[derive(Clone, Default)]
struct Database {
    epoch: u32,
    tail_end: u64,
    rows: Vec<TailRow>,
    is_down: bool,
    /// The total size of all rows that were ever stored.
    appended_bytes: usize,
    /// Runs before each row is stored.
    before_append: Option<Arc<dyn Fn() + Send + Sync>>,
}

/// The number of requests, to the database and object store combined, after which a primary is cut
/// off.
struct RequestBudget(AtomicI64);

impl RequestBudget {
    fn spend(&self) -> Result<()> {
        let is_alive = self.0.fetch_sub(1, Ordering::Relaxed) > 0;
        is_alive
            .then_some(())
            .ok_or_else(|| Error::unavailable("the primary is cut off"))
    }
}

/// One primary's connection to a [`Database`], with the same fencing as the real implementation.
struct MemoryTail {
    database: Arc<Mutex<Database>>,
    epoch: u32,
    tail_end: u64,
    budget: Arc<RequestBudget>,
}

impl MemoryTail {
    /// Runs a fenced statement. The primary may be cut off before the statement runs, or before the
    /// response arrives.
    fn fenced<T>(&self, statement: impl FnOnce(&mut Database) -> T) -> Result<T> {
        self.budget.spend()?;
        let mut database = self.database.lock();
        if database.is_down {
            return Err(Error::unavailable("the database is down"));
        }
        if database.epoch != self.epoch {
            return Err(Error::unavailable("there is another primary"));
        }
        let response = statement(&mut database);
        self.budget.spend().map(|()| response)
    }
}

impl TailStore for MemoryTail {
    fn epoch(&self) -> u32 {
        self.epoch
    }

    fn initial_end(&self) -> u64 {
        self.tail_end
    }

    fn is_available(&self) -> bool {
        let database = self.database.lock();
        !database.is_down && database.epoch == self.epoch
    }

    fn for_each_row(
        &self,
        position: u64,
        visit: &mut dyn FnMut(TailRow) -> Result<()>,
    ) -> Result<()> {
        let rows = self.fenced(|database| database.rows.clone())?;
        rows.into_iter()
            .filter(|row| row.end > position)
            .try_for_each(visit)
    }

    fn reset(&self, position: u64) -> Result<()> {
        self.fenced(|database| {
            database.rows.clear();
            database.tail_end = position;
        })
    }

    fn append(&self, row: TailRow) -> PendingRow<'_> {
        Box::new(move || {
            let hook = self.database.lock().before_append.clone();
            hook.inspect(|hook| hook());
            self.fenced(|database| {
                assert!(
                    database.tail_end == row.start && row.start < row.end,
                    "rows are contiguous"
                );
                assert!(row.body.len() < (4 << 20) + (8 << 10));
                database.tail_end = row.end;
                database.appended_bytes += row.body.len();
                database.rows.push(row);
            })
        })
    }

    fn trim(&self, position: u64) -> Result<()> {
        self.fenced(|database| database.rows.retain(|row| row.end > position))
    }
}

fn standby(machine: &Machine) -> Standby {
    Standby::new(&machine.folder, &machine.deps, &machine.backup_deps())
}

/// Makes `machine` the primary. It is cut off after `requests` requests.
fn take_over(
    machine: &Machine,
    database: &Arc<Mutex<Database>>,
    requests: i64,
) -> Result<Arc<LogStore>> {
    machine.objects.clear_hook();
    let last = standby(machine).latest_epoch()?;
    let budget = Arc::new(RequestBudget(AtomicI64::new(requests)));
    let mut locked = database.lock();
    locked.epoch = locked.epoch.max(last) + 1;
    let Database {
        epoch, tail_end, ..
    } = *locked;
    drop(locked);
    let tail = MemoryTail {
        database: database.clone(),
        epoch,
        tail_end,
        budget: budget.clone(),
    };
    machine.objects.set_hook(move |_, _| budget.spend());
    let tail = Some(Arc::new(tail) as Arc<dyn TailStore>);
    LogStore::open_with_backup(
        &machine.folder,
        machine.log,
        &machine.deps,
        machine.backup_deps(),
        tail,
    )
}

/// The state as observed by clients.
#[derive(Default)]
struct Clients {
    /// The name and the seed of each write, in order.
    writes: Vec<(u64, u64)>,
    /// The number of writes that must survive.
    durable_writes: usize,
    cursor: Option<Cursor>,
    /// The number of writes before the cursor.
    writes_seen_in_feed: usize,
    /// True once garbage collection may have removed part of the change feed.
    is_compacted: bool,
}

impl Clients {
    fn files(&self, writes: usize) -> Files {
        self.writes[..writes].iter().copied().collect()
    }

    /// Checks the files that a new primary has, and forgets the unacknowledged writes that it lost.
    fn check_new_primary(&mut self, found: &Files) {
        let count =
            (self.durable_writes..=self.writes.len()).find(|count| self.files(*count) == *found);
        let count = count.unwrap_or_else(|| {
            panic!(
                "{found:?} is missing some of {:?}",
                self.files(self.durable_writes)
            )
        });
        self.writes.truncate(count);
        self.durable_writes = count;
    }

    fn read_feed(&mut self, store: &Arc<LogStore>) -> Result<()> {
        let after = self.cursor.clone().unwrap_or_default();
        let (changes, next) = match store.kv().changes(&after, usize::MAX) {
            Err(error) if error.kind() == ErrorKind::Conflict && self.is_compacted => {
                store.wait_replicated()?;
                self.writes_seen_in_feed = self.writes.len();
                (Vec::new(), store.kv().latest_cursor())
            }
            read => read?,
        };
        let expected = self.writes[self.writes_seen_in_feed..]
            .iter()
            .map(|(_, seed)| CatalogChange::Content(NodeId(*seed)));
        assert_eq!(changes, expected.take(changes.len()).collect::<Vec<_>>());
        self.writes_seen_in_feed += changes.len();
        assert!(
            self.is_compacted || self.writes_seen_in_feed >= self.durable_writes,
            "the feed is missing a stored change"
        );
        self.durable_writes = self.durable_writes.max(self.writes_seen_in_feed);
        self.cursor = Some(next);
        Ok(())
    }

    /// Uses the drive until the first error.
    fn run_workload(
        &mut self,
        machine: &Machine,
        store: &Arc<LogStore>,
        random: &mut Random,
    ) -> Result<()> {
        self.check_new_primary(&list_files(store)?);
        self.read_feed(store)?;
        for _ in 0..random.below(8) {
            let (name, seed) = random_file(random);
            if machine.settings.bypass == TINY_BYPASS && random.one_in(2) {
                upload_with_outages(machine, store, seed, random)?;
            }
            let position = try_write(store, name, seed)?;
            self.writes.push((name, seed));
            if random.one_in(2) {
                if random.one_in(2) {
                    store.kv().wait_durable(position)
                } else {
                    store.wait_replicated()
                }?;
                self.durable_writes = self.writes.len();
            }
            match random.below(12) {
                0 => store.checkpoint()?,
                1 | 2 => backup(store)
                    .flush()
                    .and_then(|()| backup(store).offload_all().map(drop))?,
                3 if self.writes.len() > 12 => {
                    self.is_compacted = true;
                    try_collect(store)?;
                }
                4 => drop(machine.expire(store)?),
                5 | 6 => self.read_feed(store)?,
                7 => drop(try_files(store)?),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Stores the chunk of `seed` as part of a large upload, while the uploader runs now and then and
/// the bucket comes and goes.
fn upload_with_outages(
    machine: &Machine,
    store: &LogStore,
    seed: u64,
    random: &mut Random,
) -> Result<()> {
    let lease = store.lease();
    let count = 1 + random.below(10);
    let own = random.below(count);
    for index in 0..count {
        let seed = if index == own { seed } else { random.next() };
        store.put(&lease, &id(seed), &body(seed))?;
        match random.below(8) {
            0..3 => backup(store).tick()?,
            3 => drop(backup(store).offload_all()?),
            4 => {
                let faults = Faults {
                    busy: 1 + random.below(8),
                    lost_response: 4,
                    ..Faults::default()
                };
                machine.objects.set_faults(random.next(), faults);
                println!("outage: {:?}", backup(store).tick());
                machine.objects.set_faults(0, Faults::default());
            }
            _ => {}
        }
    }
    Ok(())
}

/// Resumes a paused primary, which learns that it has been superseded only when it makes requests.
fn resume_fenced(
    machine: &Machine,
    store: &Arc<LogStore>,
    clients: &mut Clients,
    random: &mut Random,
) {
    let (name, seed) = random_file(random);
    if let Ok(position) = try_write(store, name, seed) {
        clients.writes.push((name, seed));
        if machine.settings.bypass == TINY_BYPASS {
            println!("uploaded although fenced: {:?}", backup(store).flush());
        }
        assert!(!store.is_replicated());
        assert!(
            store.kv().wait_durable(position).is_err(),
            "a fenced primary acknowledged a write"
        );
        assert!(store.wait_replicated().is_err());
    }
    println!(
        "resumed: {:?} {:?}",
        try_collect(store).map(drop),
        machine.expire(store)
    );
}

fn run_failovers(random: &mut Random, bypass: BypassSettings) {
    let mut first = Machine::without_retention();
    first.settings.bypass = bypass;
    let database = Arc::default();
    let mut clients = Clients::default();
    if random.one_in(2) {
        let store = LogStore::open(&first.folder, first.log, &first.deps).expect("the store opens");
        clients.writes.extend(fill(&store, 0..4));
        clients.durable_writes = 4;
    }
    drop(take_over(&first, &database, i64::MAX).expect("the first primary starts"));
    let mut machines = [first.other_machine(), first.other_machine(), first];
    let mut paused: Option<(usize, Arc<LogStore>)> = None;
    for _ in 0..12 {
        let machine_index = random.below(3) as usize;
        let former = paused.take().filter(|(other, _)| *other != machine_index);
        if random.one_in(5) {
            machines[machine_index] = machines[machine_index].other_machine();
        }
        let requests = if random.one_in(2) {
            random.below(80) as i64
        } else {
            i64::MAX
        };
        let machine = machines[machine_index].clone();
        let store = take_over(&machine, &database, requests);
        println!(
            "machine {machine_index} for {requests} requests: {:?}",
            store.as_ref().err()
        );
        if let Some((other, store)) = former {
            resume_fenced(&machines[other], &store, &mut clients, random);
        }
        let outcome = store.and_then(|store| {
            let outcome = clients.run_workload(&machine, &store, random);
            if random.one_in(2) {
                paused = Some((machine_index, store));
            } else if random.one_in(2) {
                // The primary is killed without closing the store.
                machines[machine_index] = machine.other_machine();
                log::copy_dir(&machine.folder, &machines[machine_index].folder);
                machines[machine_index].deps.boot_id = random.below(2).to_string();
                database.lock().epoch += 1;
            }
            outcome
        });
        if let Err(error) = outcome {
            assert!(
                requests < i64::MAX && error.kind() == ErrorKind::Unavailable,
                "{error:?}"
            );
        }
        let other = &machines[(machine_index + 1 + random.below(2) as usize) % 3];
        if random.one_in(2) {
            other.objects.clear_hook();
            standby(other).catch_up().expect("the standby catches up");
        }
    }
    let store = take_over(&machines[0].other_machine(), &database, i64::MAX)
        .expect("the last primary starts");
    clients.check_new_primary(&files(&store));
    clients.read_feed(&store).expect("the feed continues");
    assert_intact(&store, &clients.files(clients.durable_writes));
}

#[test]
fn failover_keeps_every_acknowledged_or_visible_write() {
    let mut random = Random::seeded();
    (0..rounds(6)).for_each(|_| run_failovers(&mut random, BypassSettings::default()));
}

#[test]
fn failover_keeps_writes_that_bypassed_the_database() {
    let mut random = Random::seeded();
    (0..rounds(3)).for_each(|_| run_failovers(&mut random, TINY_BYPASS));
}

#[test]
fn sync_spanning_many_segments_reaches_the_next_primary() {
    let mut machine = Machine::new();
    machine.log.segment_bytes = 5 << 20;
    let database = Arc::default();
    let store = take_over(&machine, &database, i64::MAX).expect("the primary starts");
    machine.objects.set_unreachable(true);
    let drive = fill(&store, 0..110);
    store.sync().expect("a sync does not need the bucket");
    let contains_plaintext =
        |row: &TailRow| row.body.windows(16).any(|part| part == &entry(109)[8..24]);
    assert!(
        !database.lock().rows.last().is_some_and(contains_plaintext),
        "rows are encrypted"
    );
    let next =
        take_over(&machine.other_machine(), &database, i64::MAX).expect("the next primary starts");
    assert_eq!(files(&next), drive);
    assert_eq!(database.lock().rows, []);
}

#[test]
fn rolled_back_database_loses_no_backed_up_data() {
    let machine = Machine::new();
    let database: Arc<Mutex<Database>> = Arc::default();
    let store = take_over(&machine, &database, i64::MAX).expect("the primary starts");
    let mut drive = fill(&store, 0..3);
    store.sync().expect("the files are stored");
    let backup = database.lock().clone();
    let next = machine.other_machine();
    let store = take_over(&next, &database, i64::MAX).expect("the next primary starts");
    drive.extend(fill(&store, 3..6));
    flush(&store);
    drop(store);
    for lost in [backup, Database::default()] {
        *database.lock() = lost;
        let store =
            take_over(&machine.other_machine(), &database, i64::MAX).expect("a primary starts");
        assert_intact(&store, &drive);
    }
}

#[test]
fn failover_rejects_a_backup_missing_trimmed_rows() {
    let machine = Machine::new();
    let database = Arc::default();
    let store = take_over(&machine, &database, i64::MAX).expect("the primary starts");
    let older = machine.objects.snapshot();
    let mut drive = fill(&store, 0..3);
    flush(&store);
    drive.extend(fill(&store, 3..4));
    store.sync().expect("the files are stored");
    for objects in [older, Default::default()] {
        assert!(take_over(&machine.other_machine_with(objects), &database, i64::MAX).is_err());
    }
    assert_intact(
        &take_over(&machine.other_machine(), &database, i64::MAX).expect("a primary starts"),
        &drive,
    );
}

#[test]
fn stale_snapshot_of_the_last_primary_catches_up() {
    for is_sent in [false, true] {
        let machine = Machine::new();
        let database = Arc::default();
        let store = take_over(&machine, &database, i64::MAX).expect("the primary starts");
        let mut drive = fill(&store, 0..1);
        store.sync().expect("the file is stored");
        let snapshot = machine.other_machine();
        log::copy_dir(&machine.folder, &snapshot.folder);
        drive.extend(fill(&store, 1..2));
        store.sync().expect("the file is stored");
        if is_sent {
            flush(&store);
        }
        assert_intact(
            &take_over(&snapshot, &database, i64::MAX).expect("the snapshot starts"),
            &drive,
        );
    }
}

#[test]
fn stale_rows_are_not_applied_to_a_restored_drive() {
    let machine = Machine::new();
    let database = Arc::default();
    let store = take_over(&machine, &database, i64::MAX).expect("the primary starts");
    fill(&store, 3..9);
    store.sync().expect("the files are stored");
    // The database is unreachable for a long time, so a user restores and continues without it.
    let restored = machine.other_machine();
    let store = restored.restore();
    let drive = fill(&store, 16..17);
    flush(&store);
    drop(store);
    assert!(take_over(&machine.other_machine(), &database, i64::MAX).is_err());
    assert_intact(
        &take_over(&restored, &database, i64::MAX).expect("the restored machine has the drive"),
        &drive,
    );
}

#[test]
fn last_primary_keeps_its_writes_if_the_database_is_lost() {
    let mut machine = Machine::new();
    let store = take_over(&machine, &Arc::default(), i64::MAX).expect("the primary starts");
    let drive = fill(&store, 3..5);
    store.sync().expect("the files are stored");
    // Simulate an exit without closing the store, followed by a reboot.
    let superblock =
        std::fs::read(machine.folder.join("superblock")).expect("there is a superblock");
    drop(store);
    std::fs::write(machine.folder.join("superblock"), superblock)
        .expect("the superblock is written");
    machine.reboot();
    assert_intact(
        &take_over(&machine, &Arc::default(), i64::MAX).expect("the primary starts"),
        &drive,
    );
}

#[test]
fn primary_uploads_acknowledged_writes_as_soon_as_the_database_is_down() {
    // The writes fit in a delta, or span several segments.
    for count in [1, 10] {
        let machine = Machine::new();
        let database = Arc::default();
        let store = take_over(&machine, &database, i64::MAX).expect("the primary starts");
        let drive = fill(&store, 0..count);
        store.sync().expect("the files are stored");
        database.lock().is_down = true;
        fill(&store, 16..17);
        assert!(store.sync().is_err());
        backup(&store)
            .tick()
            .expect("the upload does not need the database");
        let next = take_over(&machine.other_machine(), &Arc::default(), i64::MAX)
            .expect("a primary starts");
        assert_intact(&next, &drive);
    }
}

#[test]
fn writes_without_the_database_are_never_overwritten() {
    let machine = Machine::new();
    let database = Arc::default();
    drop(take_over(&machine, &database, i64::MAX).expect("the primary starts"));
    let drive = fill(&machine.open(), 3..5);
    let _next =
        take_over(&machine.other_machine(), &database, i64::MAX).expect("the next primary starts");
    assert!(standby(&machine).catch_up().is_err());
    assert_eq!(files(&machine.open()), drive);
}
