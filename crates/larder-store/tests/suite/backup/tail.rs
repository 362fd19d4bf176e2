//! Take-overs with the tail of the log in a database: what was acknowledged or shown is at the next owner.

use super::fixture::*;
use crate::log::fixture as log;
use larder_core::{Error, ErrorKind, NodeId, Result};
use larder_store::catalog::Cursor;
use larder_store::kv::Kv;
use larder_store::log::LogStore;
use larder_store::log::copy::{Standby, StoredRow, TailRow, TailStore};
use larder_store::{CatalogChange, ChunkStore};
use larder_testkit::Random;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

#[derive(Clone, Default)]
struct Database {
    generation: u32,
    stop: u64,
    rows: Vec<TailRow>,
}

/// The number of requests to both engines after which an owner is cut off.
struct Life(AtomicI64);

impl Life {
    fn spend(&self) -> Result<()> {
        let is_alive = self.0.fetch_sub(1, Ordering::Relaxed) > 0;
        is_alive.then_some(()).ok_or_else(|| Error::unavailable("the owner is cut off"))
    }
}

/// One take-over of a [`Database`], with the fence of the real one.
struct MemoryTail {
    database: Arc<Mutex<Database>>,
    generation: u32,
    stop: u64,
    life: Arc<Life>,
}

impl MemoryTail {
    /// The owner may be cut off before a statement, or before its answer.
    fn fenced<T>(&self, statement: impl FnOnce(&mut Database) -> T) -> Result<T> {
        self.life.spend()?;
        let mut database = self.database.lock();
        if database.generation != self.generation {
            return Err(Error::unavailable("there is another owner"));
        }
        let answer = statement(&mut database);
        self.life.spend().map(|()| answer)
    }
}

impl TailStore for MemoryTail {
    fn generation(&self) -> u32 {
        self.generation
    }

    fn stop(&self) -> u64 {
        self.stop
    }

    fn each_row(&self, position: u64, visit: &mut dyn FnMut(TailRow) -> Result<()>) -> Result<()> {
        let rows = self.fenced(|database| database.rows.clone())?;
        rows.into_iter().filter(|row| row.stop > position).try_for_each(visit)
    }

    fn reset(&self, position: u64) -> Result<()> {
        self.fenced(|database| {
            database.rows.clear();
            database.stop = position;
        })
    }

    fn append(&self, row: TailRow) -> StoredRow<'_> {
        Box::new(move || {
            self.fenced(|database| {
                assert!(database.stop == row.start && row.start < row.stop, "rows follow one another");
                assert!(row.body.len() < (4 << 20) + (8 << 10));
                database.stop = row.stop;
                database.rows.push(row);
            })
        })
    }

    fn trim(&self, position: u64) -> Result<()> {
        self.fenced(|database| database.rows.retain(|row| row.stop > position))
    }
}

fn standby(machine: &Machine) -> Standby {
    Standby::new(&machine.folder, &machine.parts, &machine.copy_parts())
}

/// Makes `machine` the owner, for a number of requests.
fn take_over(machine: &Machine, database: &Arc<Mutex<Database>>, requests: i64) -> Result<Arc<LogStore>> {
    machine.objects.clear_hook();
    let last = standby(machine).last_generation()?;
    let life = Arc::new(Life(AtomicI64::new(requests)));
    let mut locked = database.lock();
    locked.generation = locked.generation.max(last) + 1;
    let Database { generation, stop, .. } = *locked;
    drop(locked);
    let tail = MemoryTail { database: database.clone(), generation, stop, life: life.clone() };
    machine.objects.set_hook(move |_, _| life.spend());
    let tail = Some(Arc::new(tail) as Arc<dyn TailStore>);
    LogStore::open_with_copy(&machine.folder, machine.log, &machine.parts, machine.copy_parts(), tail)
}

/// What the clients know.
#[derive(Default)]
struct Clients {
    /// The name and the seed of each write, in order.
    writes: Vec<(u64, u64)>,
    /// The number of them that must survive.
    promised: usize,
    cursor: Option<Cursor>,
    /// The number of them before the cursor.
    followed: usize,
    /// True once a collection may have removed a part of the feed.
    is_compacted: bool,
}

impl Clients {
    fn files(&self, writes: usize) -> Files {
        self.writes[..writes].iter().copied().collect()
    }

    /// Checks what a new owner has, and forgets the writes that it lacks.
    fn meet(&mut self, found: &Files) {
        let count = (self.promised..=self.writes.len()).find(|count| self.files(*count) == *found);
        let count =
            count.unwrap_or_else(|| panic!("{found:?} lacks some of {:?}", self.files(self.promised)));
        self.writes.truncate(count);
        self.promised = count;
    }

    fn follow(&mut self, store: &Arc<LogStore>) -> Result<()> {
        let after = self.cursor.clone().unwrap_or_default();
        let (changes, next) = match store.kv().changes(&after, usize::MAX) {
            Err(error) if error.kind() == ErrorKind::Conflict && self.is_compacted => {
                store.wait_stored()?;
                self.followed = self.writes.len();
                (Vec::new(), store.kv().now())
            }
            read => read?,
        };
        let expected =
            self.writes[self.followed..].iter().map(|(_, seed)| CatalogChange::Content(NodeId(*seed)));
        assert_eq!(changes, expected.take(changes.len()).collect::<Vec<_>>());
        self.followed += changes.len();
        assert!(self.is_compacted || self.followed >= self.promised, "the feed lacks a stored change");
        self.promised = self.promised.max(self.followed);
        self.cursor = Some(next);
        Ok(())
    }

    /// Uses the drive until the first error.
    fn work(&mut self, machine: &Machine, store: &Arc<LogStore>, random: &mut Random) -> Result<()> {
        self.meet(&listed(store)?);
        self.follow(store)?;
        for _ in 0..random.below(8) {
            let (name, seed) = any_file(random);
            let position = try_write(store, name, seed)?;
            self.writes.push((name, seed));
            if random.once_in(2) {
                if random.once_in(2) { store.kv().wait_durable(position) } else { store.wait_stored() }?;
                self.promised = self.writes.len();
            }
            match random.below(12) {
                0 => store.checkpoint()?,
                1 | 2 => copy(store).flush().and_then(|()| copy(store).evict_all().map(drop))?,
                3 if self.writes.len() > 12 => {
                    self.is_compacted = true;
                    try_collect(store)?;
                }
                4 => drop(machine.expire(store)?),
                5 | 6 => self.follow(store)?,
                7 => drop(try_files(store)?),
                _ => {}
            }
        }
        Ok(())
    }
}

/// An owner that was paused goes on, and learns only from its requests that it is replaced.
fn wake(machine: &Machine, store: &Arc<LogStore>, clients: &mut Clients, random: &mut Random) {
    let (name, seed) = any_file(random);
    if let Ok(position) = try_write(store, name, seed) {
        clients.writes.push((name, seed));
        assert!(!store.is_stored());
        assert!(store.kv().wait_durable(position).is_err(), "a fenced owner acknowledges a write");
        assert!(store.wait_stored().is_err());
    }
    println!("woken: {:?} {:?}", try_collect(store).map(drop), machine.expire(store));
}

fn hand_around(random: &mut Random) {
    let first = Machine::forgetful();
    let database = Arc::default();
    let mut clients = Clients::default();
    if random.once_in(2) {
        let store = LogStore::open(&first.folder, first.log, &first.parts).expect("the store opens");
        clients.writes.extend(fill(&store, 0..4));
        clients.promised = 4;
    }
    drop(take_over(&first, &database, i64::MAX).expect("the first owner starts"));
    let mut machines = [first.other(), first.other(), first];
    let mut paused: Option<(usize, Arc<LogStore>)> = None;
    for _ in 0..12 {
        let who = random.below(3) as usize;
        let former = paused.take().filter(|(other, _)| *other != who);
        if random.once_in(5) {
            machines[who] = machines[who].other();
        }
        let requests = if random.once_in(2) { random.below(80) as i64 } else { i64::MAX };
        let machine = machines[who].clone();
        let store = take_over(&machine, &database, requests);
        println!("machine {who} for {requests} requests: {:?}", store.as_ref().err());
        if let Some((other, store)) = former {
            wake(&machines[other], &store, &mut clients, random);
        }
        let outcome = store.and_then(|store| {
            let outcome = clients.work(&machine, &store, random);
            if random.once_in(2) {
                paused = Some((who, store));
            } else if random.once_in(2) {
                // It is killed, and does not close the store.
                machines[who] = machine.other();
                log::copy(&machine.folder, &machines[who].folder);
                machines[who].parts.boot_id = random.below(2).to_string();
                database.lock().generation += 1;
            }
            outcome
        });
        if let Err(error) = outcome {
            assert!(requests < i64::MAX && error.kind() == ErrorKind::Unavailable, "{error:?}");
        }
        let other = &machines[(who + 1 + random.below(2) as usize) % 3];
        if random.once_in(2) {
            other.objects.clear_hook();
            standby(other).follow().expect("the standby follows");
        }
    }
    let store = take_over(&machines[0].other(), &database, i64::MAX).expect("the last owner starts");
    clients.meet(&files(&store));
    clients.follow(&store).expect("the feed goes on");
    assert_whole(&store, &clients.files(clients.promised));
}

#[test]
fn every_take_over_has_what_was_acknowledged_or_shown() {
    let mut random = Random::seeded();
    (0..rounds(6)).for_each(|_| hand_around(&mut random));
}

#[test]
fn a_sync_of_many_segments_is_at_the_next_owner() {
    let mut machine = Machine::new();
    machine.log.segment_bytes = 5 << 20;
    let database = Arc::default();
    let store = take_over(&machine, &database, i64::MAX).expect("the owner starts");
    machine.objects.set_away(true);
    let drive = fill(&store, 0..110);
    store.sync().expect("the bucket is not needed for that");
    let shown = |row: &TailRow| row.body.windows(16).any(|part| part == &entry(109)[8..24]);
    assert!(!database.lock().rows.last().is_some_and(shown), "rows are sealed");
    let next = take_over(&machine.other(), &database, i64::MAX).expect("the next owner starts");
    assert_eq!(files(&next), drive);
    assert_eq!(database.lock().rows, []);
}

#[test]
fn a_database_that_was_set_back_loses_nothing_of_the_copy() {
    let machine = Machine::new();
    let database: Arc<Mutex<Database>> = Arc::default();
    let store = take_over(&machine, &database, i64::MAX).expect("the owner starts");
    let mut drive = fill(&store, 0..3);
    store.sync().expect("the files are stored");
    let backup = database.lock().clone();
    let next = machine.other();
    let store = take_over(&next, &database, i64::MAX).expect("the next owner starts");
    drive.extend(fill(&store, 3..6));
    flush(&store);
    drop(store);
    for lost in [backup, Database::default()] {
        *database.lock() = lost;
        let store = take_over(&machine.other(), &database, i64::MAX).expect("an owner starts");
        assert_whole(&store, &drive);
    }
}

#[test]
fn a_take_over_refuses_a_copy_that_lacks_trimmed_rows() {
    let machine = Machine::new();
    let database = Arc::default();
    let store = take_over(&machine, &database, i64::MAX).expect("the owner starts");
    let older = machine.objects.snapshot();
    let mut drive = fill(&store, 0..3);
    flush(&store);
    drive.extend(fill(&store, 3..4));
    store.sync().expect("the files are stored");
    for objects in [older, Default::default()] {
        assert!(take_over(&machine.other_with(objects), &database, i64::MAX).is_err());
    }
    assert_whole(&take_over(&machine.other(), &database, i64::MAX).expect("an owner starts"), &drive);
}

#[test]
fn a_snapshot_of_the_last_owner_gets_what_it_lacks() {
    for is_sent in [false, true] {
        let machine = Machine::new();
        let database = Arc::default();
        let store = take_over(&machine, &database, i64::MAX).expect("the owner starts");
        let mut drive = fill(&store, 0..1);
        store.sync().expect("the file is stored");
        let snapshot = machine.other();
        log::copy(&machine.folder, &snapshot.folder);
        drive.extend(fill(&store, 1..2));
        store.sync().expect("the file is stored");
        if is_sent {
            flush(&store);
        }
        assert_whole(&take_over(&snapshot, &database, i64::MAX).expect("the snapshot starts"), &drive);
    }
}

#[test]
fn old_rows_are_not_mixed_into_a_drive_that_was_restored() {
    let machine = Machine::new();
    let database = Arc::default();
    let store = take_over(&machine, &database, i64::MAX).expect("the owner starts");
    fill(&store, 3..9);
    store.sync().expect("the files are stored");
    // The database is away for long, and a user goes on without it.
    let restored = machine.other();
    let store = restored.restore();
    let drive = fill(&store, 16..17);
    flush(&store);
    drop(store);
    assert!(take_over(&machine.other(), &database, i64::MAX).is_err());
    assert_whole(&take_over(&restored, &database, i64::MAX).expect("it has the drive"), &drive);
}

#[test]
fn the_last_owner_keeps_its_writes_if_the_database_is_lost() {
    let mut machine = Machine::new();
    let store = take_over(&machine, &Arc::default(), i64::MAX).expect("the owner starts");
    let drive = fill(&store, 3..5);
    store.sync().expect("the files are stored");
    // It ends without closing its store, and its machine starts again.
    let superblock = std::fs::read(machine.folder.join("superblock")).expect("there is a superblock");
    drop(store);
    std::fs::write(machine.folder.join("superblock"), superblock).expect("the superblock is written");
    machine.reboot();
    assert_whole(&take_over(&machine, &Arc::default(), i64::MAX).expect("the owner starts"), &drive);
}

#[test]
fn writes_without_the_database_are_never_overwritten() {
    let machine = Machine::new();
    let database = Arc::default();
    drop(take_over(&machine, &database, i64::MAX).expect("the owner starts"));
    let drive = fill(&machine.open(), 3..5);
    let _next = take_over(&machine.other(), &database, i64::MAX).expect("the next owner starts");
    assert!(standby(&machine).follow().is_err());
    assert_eq!(files(&machine.open()), drive);
}
