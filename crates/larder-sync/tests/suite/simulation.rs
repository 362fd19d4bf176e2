//! Simulates two devices and a server with random histories on a virtual clock, one step at a time.
//!
//! Requests and answers get lost, stores fail, devices crash, lose their power, are offline for long, or are
//! restored from their backups. At the server itself, folders are deleted, moved and restored, and history is
//! purged. In the end every outbox is empty and all trees are equal. Every accepted content still exists
//! somewhere, unless it was deleted or replaced at the server and purged from its history, or was only on a
//! device that was then restored. A device without others never has a conflict, and two devices that save the
//! same file with the same content have none about that.
//!
//! Each seed gives one trace. `LARDER_TEST_SEED` sets the first seed.

mod content;
mod device;
mod disk;
mod unsent;
mod upheaval;
mod user;
mod way;

use device::Device;
use disk::Disk;
use larder_core::{Name, NodeId, Timestamp};
use larder_store::Catalog;
use larder_store::catalog::CatalogFeed;
use larder_sync::ConflictPolicy;
use larder_testkit::{Random, Server, scaled};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use user::{Done, EQUAL};
use way::{Bodies, Way};

const ROOT: NodeId = NodeId::ROOT;
/// Default number of histories.
const HISTORIES: u64 = 30;
/// Maximum number of steps of a history.
const STEPS: u64 = 120;
/// Seconds without faults within which all changes must have reached everyone. An entry may wait for 15 s
/// several times.
const SETTLED: usize = 4000;
/// Maximum number of steps for which a device is offline.
const AWAY: u64 = 40;
/// A user who acts during an upload step does so after fewer reads of the outbox than this.
const READS: u64 = 8;

thread_local! {
    /// The virtual time of the history that this thread simulates, in nanoseconds.
    static NOW: Cell<i64> = const { Cell::new(1) };
    /// The random numbers that its devices draw, such as the jitter of retries.
    static RANDOM: RefCell<Random> = RefCell::new(Random::new(0));
}

fn time() -> Timestamp {
    Timestamp(NOW.get())
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns all paths below the root, each with a description of its node.
fn tree(catalog: &dyn Catalog) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut folders = vec![(ROOT, String::new())];
    while let Some((folder, path)) = folders.pop() {
        for entry in catalog.list(folder, None, 10_000).expect("the folder is listed") {
            let path = format!("{path}/{}", entry.name);
            let node = entry.node;
            if node.is_folder() {
                folders.push((node.id, path.clone()));
            }
            let times = (node.mtime, node.ctime);
            let draft = if node.draft { " draft" } else { "" };
            found.insert(path, format!("{:?} {:o} {times:?} {:?}{draft}", node.id, node.mode, node.head()));
        }
    }
    found
}

/// The participants of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum About {
    /// Two devices.
    Devices,
    /// Two devices, and changes at the server itself.
    Upheaval,
    /// One device, and no other changes.
    Alone,
    /// Two devices whose disks lose chunks.
    Damage,
    /// Two devices that are restored from backups.
    Restores,
}

/// A history with its participants.
struct History {
    about: About,
    dice: Random,
    server: Arc<Server>,
    bodies: Arc<Bodies>,
    devices: Vec<Device>,
    /// Number of times that a device was opened.
    runs: u64,
    now: Duration,
    /// Numbers of the contents that were accepted, each with its file and the index of its device. A content
    /// that a user replaces or deletes on the same device may disappear, because the outbox may coalesce both
    /// changes.
    accepted: BTreeMap<u64, (NodeId, usize)>,
    /// The step until which each device is offline.
    away: [u64; 2],
    /// The last backup of each device.
    backups: [Option<Disk>; 2],
    trace: Vec<String>,
}

impl History {
    fn new(seed: u64) -> Self {
        NOW.set(1);
        RANDOM.set(Random::new(!seed));
        let mut dice = Random::new(seed);
        let abouts = [
            About::Devices,
            About::Upheaval,
            About::Upheaval,
            About::Alone,
            About::Alone,
            About::Damage,
            About::Restores,
        ];
        let about = abouts[dice.below(abouts.len() as u64) as usize];
        let server = Server::new();
        let bodies = Arc::<Bodies>::default();
        let policies = [
            ConflictPolicy::KeepBoth,
            ConflictPolicy::KeepBoth,
            ConflictPolicy::KeepNewest,
            ConflictPolicy::KeepLocal,
            ConflictPolicy::KeepServer,
        ];
        let devices = [1, 2].map(|run| {
            let way = Way::new(server.clone(), bodies.clone(), dice.next());
            let device = Device::new(way, policies[dice.below(5) as usize], run);
            device.way.is_calm.store(false, Ordering::Relaxed);
            device
        });
        let accepted = BTreeMap::new();
        let devices = devices.into();
        let away = [0; 2];
        Self {
            about,
            dice,
            server,
            bodies,
            devices,
            runs: 2,
            now: Duration::ZERO,
            accepted,
            away,
            backups: [None, None],
            trace: Vec::new(),
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        NOW.set(1 + self.now.as_nanos() as i64);
        self.devices.iter().for_each(|device| device.clock.advance(time.as_nanos() as i64));
    }

    fn step(&mut self, number: u64) {
        let pause = Duration::from_millis(self.dice.below(400));
        self.pass(pause);
        let who = if self.about == About::Alone { 0 } else { self.dice.below(2) as usize };
        let is_cut = number < self.away[who];
        self.devices[who].way.is_cut.store(is_cut, Ordering::Relaxed);
        let kinds = match self.about {
            About::Upheaval => 26,
            About::Damage | About::Devices | About::Restores => 24,
            About::Alone => 22,
        };
        if self.dice.once_in(4) {
            let user = self.devices[who].user.clone();
            let mut dice = Random::new(self.dice.next());
            self.devices[who].way.during_request(move || user.touch(&mut dice));
        }
        let outcome = match self.dice.below(kinds) {
            0..7 => self.act(who, number),
            7..12 => self.upload(who, number),
            12..15 => format!("applies changes: {:?}", self.devices[who].follow()),
            15 => format!("reads: {:?}", self.devices[who].read(&mut self.dice)),
            16 => format!("purges its history: {:?}", self.devices[who].purge()),
            17 => {
                self.devices[who].break_stores(&mut self.dice);
                "stores will fail".into()
            }
            18 => {
                self.bodies.sweep(&self.server);
                "the server restarts".into()
            }
            19 => self.die(who),
            20 => {
                self.away[who] = number + self.dice.below(AWAY);
                format!("is offline until {}", self.away[who])
            }
            22 | 23 if self.about == About::Damage => self.damage(who),
            22 | 23 if self.about == About::Devices => self.save_equal(number),
            22 if self.about == About::Restores => {
                self.backups[who] = Some(self.devices[who].backup());
                "is backed up".into()
            }
            23 if self.about == About::Restores => self.restore(who),
            21 | 22 => self.purge(),
            _ => upheaval::act(&self.server, &mut self.dice),
        };
        self.devices[who].way.during_request(|| ());
        self.trace.push(format!("{number} {:?} {who} {outcome}", self.now));
    }

    fn act(&mut self, who: usize, number: u64) -> String {
        let done = self.devices[who].user.act(&mut self.dice, number);
        self.note(who, &done);
        format!("user acts: {:?}", done.accepted)
    }

    fn note(&mut self, who: usize, done: &Done) {
        let [before, after] = &done.seen;
        self.accepted
            .retain(|number, (_, owner)| *owner != who || !before.contains(number) || after.contains(number));
        self.accepted.extend(done.accepted.iter().flatten().map(|(number, id)| (*number, (*id, who))));
    }

    /// Lets both users save the same file as many programs do: under a temporary name that they then change.
    fn save_equal(&mut self, number: u64) -> String {
        let mut outcomes = Vec::new();
        for who in 0..2 {
            let temporary = name(&format!("{EQUAL}{number}.{who}"));
            let written = self.devices[who].user.write(ROOT, temporary.clone(), number);
            if self.dice.once_in(3) {
                // The server may get the temporary name.
                self.devices[who].upload(self.now);
            }
            let to = name(&format!("{EQUAL}{number}"));
            let saved = written.and_then(|id| self.devices[who].user.rename(temporary, to).map(|()| id));
            self.accepted.extend(saved.iter().map(|id| (number, (*id, who))));
            outcomes.push(saved);
        }
        format!("both users save a file: {outcomes:?}")
    }

    /// Carries out an upload step of a device. Sometimes its user acts during the step.
    fn upload(&mut self, who: usize, number: u64) -> String {
        let device = &mut self.devices[who];
        let (sender, receiver) = mpsc::channel();
        if self.dice.once_in(3) {
            let user = device.user.clone();
            let mut dice = Random::new(self.dice.next());
            let reads = self.dice.below(READS);
            device.meanwhile(reads, move || drop(sender.send(user.act(&mut dice, number))));
        }
        let is_uploading = device.upload(self.now);
        device.meanwhile_nothing();
        let done = receiver.try_recv().ok();
        done.iter().for_each(|done| self.note(who, done));
        format!("uploads: {is_uploading}, meanwhile user acts: {:?}", done.map(|done| done.accepted))
    }

    fn die(&mut self, who: usize) -> String {
        let power = self.dice.once_in(2);
        self.runs += 1;
        let dead = self.devices.remove(who).dies(power, self.runs);
        self.devices.insert(who, dead);
        format!("crashes, with a power cut: {power}")
    }

    /// A device's disk loses chunks; contents that are nowhere else are gone.
    fn damage(&mut self, who: usize) -> String {
        self.devices[who].lose_chunks(&mut self.dice);
        self.forget_lost();
        "loses chunks".into()
    }

    /// Restores a device from its backup; contents that are nowhere else are gone.
    fn restore(&mut self, who: usize) -> String {
        let Some(backup) = &self.backups[who] else { return "has no backup".into() };
        self.runs += 1;
        let restored = self.devices.remove(who).restored(backup, self.runs);
        self.devices.insert(who, restored);
        self.forget_lost();
        "is restored".into()
    }

    fn forget_lost(&mut self) {
        let somewhere = self.somewhere();
        self.accepted.retain(|number, _| somewhere.contains(number));
    }

    fn purge(&mut self) -> String {
        let gone = upheaval::purge(&self.server, &self.bodies, &mut self.dice);
        self.accepted.retain(|number, _| !gone.contains(number));
        "the server purges its history".into()
    }

    /// Ends all faults, and continues until all changes are uploaded and received.
    fn settle(&mut self) {
        for device in &self.devices {
            device.heal();
            device.way.is_cut.store(false, Ordering::Relaxed);
            device.way.is_calm.store(true, Ordering::Relaxed);
            device.user.finish();
        }
        for _ in 0..SETTLED {
            self.pass(Duration::from_secs(1));
            let now = || self.server.catalog.now().expect("the catalog answers");
            let before = now();
            let is_uploading =
                self.devices.iter_mut().map(|device| device.upload(self.now)).filter(|sent| *sent).count();
            self.devices.iter().for_each(|device| device.follow().expect("changes were applied"));
            let is_empty = |device: &Device| device.mirror.queue_len().expect("outbox is readable").len == 0;
            if is_uploading == 0 && self.devices.iter().all(is_empty) && now() == before {
                return;
            }
        }
        let left: Vec<_> =
            self.devices.iter().map(|d| d.mirror.take(0, 9).expect("outbox is readable")).collect();
        panic!("changes remain in an outbox: {left:#?} {:#?}", self.trace);
    }

    /// Returns the numbers of all contents that exist anywhere.
    fn somewhere(&self) -> BTreeSet<u64> {
        let made: Vec<NodeId> = self.accepted.values().map(|(id, _)| *id).collect();
        let kept = self.devices.iter().flat_map(|device| device.kept(&made));
        upheaval::readable(&self.server, &self.bodies).into_iter().chain(kept).collect()
    }

    /// Panics if the final state violates a promise.
    fn check(&self) {
        let expected = tree(&self.server.catalog);
        for device in &self.devices {
            assert_eq!(tree(&*device.mirror), expected, "{:#?}", self.trace);
        }
        let somewhere = self.somewhere();
        let lost: Vec<_> = self.accepted.keys().filter(|number| !somewhere.contains(number)).collect();
        assert!(lost.is_empty(), "{lost:?} lost: {:#?}", self.trace);
        let is_copy = |path: &&String| path.contains("(conflict") || path.starts_with("/Recovered");
        let copies: Vec<_> = expected.keys().filter(is_copy).collect();
        let is_equal = copies.iter().any(|path| path.contains(EQUAL));
        assert!(!is_equal, "copies of equal files: {copies:?}: {:#?}", self.trace);
        if self.about == About::Alone {
            let conflicts = self.devices[0].mirror.conflicts().expect("conflicts are readable");
            assert!(conflicts.is_empty() && copies.is_empty(), "{conflicts:?} {copies:?}: {:#?}", self.trace);
        }
    }

    fn go_through(seed: u64) -> Self {
        let mut history = Self::new(seed);
        let steps = 1 + history.dice.below(STEPS);
        (1..=steps).for_each(|number| history.step(number));
        history.settle();
        history
    }
}

#[test]
fn all_trees_converge_and_no_accepted_content_is_lost() {
    let first = larder_testkit::seed();
    let histories = scaled(HISTORIES);
    let mut accepted = 0;
    for seed in first..first + histories {
        let outcome = std::panic::catch_unwind(|| {
            let history = History::go_through(seed);
            history.check();
            history.accepted.len()
        });
        match outcome {
            Ok(count) => accepted += count,
            Err(panic) => {
                println!("LARDER_TEST_SEED={seed} starts with this history");
                std::panic::resume_unwind(panic);
            }
        }
    }
    assert!(accepted > 0, "no content was accepted");
    println!("{accepted} contents accepted");
}

#[test]
fn each_seed_gives_one_trace() {
    for seed in 0..20 {
        let [one, two] = [seed, seed].map(|seed| {
            let history = History::go_through(seed);
            (history.trace, history.accepted, tree(&history.server.catalog))
        });
        assert_eq!(one, two, "seed {seed}");
    }
}
