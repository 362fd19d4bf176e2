//! Simulates two devices and a server with random histories on a virtual clock, one step at a time.
//!
//! Requests and responses are lost, and stores fail. Devices crash, lose power, stay offline for
//! long periods, or are restored from backups. On the server itself, folders are deleted, moved and
//! restored, and history is purged. At the end of a history, these invariants must hold:
//!
//! - Every outbox is empty, and all trees are identical.
//! - Every accepted content still exists somewhere, unless it was deleted or replaced on the server
//!   and purged from its history, or existed only on a device that was then restored.
//! - A device that works alone never has a conflict, unless it writes into a deleted folder.
//! - A deletion removes only what the deleter could see, and a late change brings back no more.
//! - Two devices that save the same file with the same content have no conflict over it.
//!
//! The simulation is deterministic, so each seed produces exactly one trace. `LARDER_TEST_SEED`
//! sets the first seed.

mod content;
mod deletion_race;
mod device;
mod disk;
mod link;
mod server_actions;
mod unsent;
mod user;

use device::Device;
use disk::Disk;
use larder_core::{Name, NodeId, Timestamp};
use larder_drive::conflict::ConflictKind;
use larder_store::Catalog;
use larder_store::catalog::CatalogFeed;
use larder_sync::ConflictPolicy;
use larder_testkit::{Random, Server, reduced, rounds};
use link::{Link, ServerChunks};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use user::{ActionOutcome, IDENTICAL_PREFIX};

const ROOT: NodeId = NodeId::ROOT;
/// Default number of histories.
const HISTORIES: u64 = 30;
/// Maximum number of steps in a history.
const MAX_STEPS: u64 = 120;
/// Number of fault-free seconds within which all changes must have propagated. An entry may be
/// deferred for 15 s several times.
const SETTLE_SECS: usize = 4000;
/// Maximum number of steps for which a device is offline.
const MAX_OFFLINE_STEPS: u64 = 40;
/// In the middle of an upload step, a user acts after a random number of reads from the outbox.
/// This is the exclusive upper bound on that number.
const MAX_OUTBOX_READS: u64 = 8;

thread_local! {
    /// The virtual time of the history that this thread simulates, in nanoseconds.
    static NOW: Cell<i64> = const { Cell::new(1) };
    /// The source of the devices' random numbers, such as retry jitter.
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
    let mut paths = BTreeMap::new();
    let mut folders = vec![(ROOT, String::new())];
    while let Some((folder, path)) = folders.pop() {
        for entry in catalog
            .list(folder, None, 10_000)
            .expect("the folder is listed")
        {
            let path = format!("{path}/{}", entry.name);
            let node = entry.node;
            if node.is_folder() {
                folders.push((node.id, path.clone()));
            }
            let times = (node.mtime, node.ctime);
            let draft = if node.draft { " draft" } else { "" };
            paths.insert(
                path,
                format!(
                    "{:?} {:o} {times:?} {:?}{draft}",
                    node.id,
                    node.mode,
                    node.manifest_root()
                ),
            );
        }
    }
    paths
}

/// The scenario of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// Two devices.
    TwoDevices,
    /// Two devices, plus changes on the server itself.
    ServerChanges,
    /// One device, and no other changes.
    SingleDevice,
    /// Two devices whose disks lose chunks.
    ChunkLoss,
    /// Two devices that are restored from backups.
    Restores,
}

/// A simulated history, with the server and the devices that take part in it.
struct History {
    scenario: Scenario,
    rng: Random,
    server: Arc<Server>,
    server_chunks: Arc<ServerChunks>,
    devices: Vec<Device>,
    /// Number of times that a device has been started.
    sessions: u64,
    now: Duration,
    /// The contents that a device has accepted from its user, keyed by content number, each with
    /// its file and the index of the device. Content that a user replaces or deletes on the same
    /// device may disappear, because the outbox may coalesce both changes.
    accepted: BTreeMap<u64, (NodeId, usize)>,
    /// The step until which each device is offline.
    offline_until: [u64; 2],
    /// The last backup of each device.
    backups: [Option<Disk>; 2],
    trace: Vec<String>,
}

impl History {
    fn new(seed: u64) -> Self {
        NOW.set(1);
        RANDOM.set(Random::new(!seed));
        let mut rng = Random::new(seed);
        let scenarios = [
            Scenario::TwoDevices,
            Scenario::ServerChanges,
            Scenario::ServerChanges,
            Scenario::SingleDevice,
            Scenario::SingleDevice,
            Scenario::ChunkLoss,
            Scenario::Restores,
        ];
        let scenario = scenarios[rng.below(scenarios.len() as u64) as usize];
        let server = Server::new();
        let server_chunks = Arc::<ServerChunks>::default();
        let policies = [
            ConflictPolicy::KeepBoth,
            ConflictPolicy::KeepBoth,
            ConflictPolicy::KeepNewest,
            ConflictPolicy::KeepLocal,
            ConflictPolicy::KeepServer,
        ];
        let devices = [1, 2].map(|session| {
            let link = Link::new(server.clone(), server_chunks.clone(), rng.next());
            let device = Device::new(link, policies[rng.below(5) as usize], session);
            device.link.is_reliable.store(false, Ordering::Relaxed);
            device
        });
        let accepted = BTreeMap::new();
        let devices = devices.into();
        let offline_until = [0; 2];
        Self {
            scenario,
            rng,
            server,
            server_chunks,
            devices,
            sessions: 2,
            now: Duration::ZERO,
            accepted,
            offline_until,
            backups: [None, None],
            trace: Vec::new(),
        }
    }

    fn advance(&mut self, time: Duration) {
        self.now += time;
        NOW.set(1 + self.now.as_nanos() as i64);
        self.devices
            .iter()
            .for_each(|device| device.clock.advance(time.as_nanos() as i64));
    }

    fn step(&mut self, number: u64) {
        let pause = Duration::from_millis(self.rng.below(400));
        self.advance(pause);
        let index = if self.scenario == Scenario::SingleDevice {
            0
        } else {
            self.rng.below(2) as usize
        };
        let is_offline = number < self.offline_until[index];
        self.devices[index]
            .link
            .is_offline
            .store(is_offline, Ordering::Relaxed);
        let action_count = match self.scenario {
            Scenario::ServerChanges => 26,
            Scenario::ChunkLoss | Scenario::TwoDevices | Scenario::Restores => 24,
            Scenario::SingleDevice => 22,
        };
        if self.rng.one_in(4) {
            let user = self.devices[index].user.clone();
            let mut rng = Random::new(self.rng.next());
            self.devices[index]
                .link
                .during_request(move || user.touch(&mut rng));
        }
        let outcome = match self.rng.below(action_count) {
            0..7 => self.act(index, number),
            7..12 => self.upload(index, number),
            12..15 => format!("applies changes: {:?}", self.devices[index].follow()),
            15 => format!("reads: {:?}", self.devices[index].read(&mut self.rng)),
            16 => format!("purges its history: {:?}", self.devices[index].purge()),
            17 => {
                self.devices[index].break_stores(&mut self.rng);
                "stores will fail".into()
            }
            18 => {
                self.server_chunks.sweep(&self.server);
                "the server restarts".into()
            }
            19 => self.crash(index),
            20 => {
                self.offline_until[index] = number + self.rng.below(MAX_OFFLINE_STEPS);
                format!("is offline until {}", self.offline_until[index])
            }
            22 | 23 if self.scenario == Scenario::ChunkLoss => self.lose_chunks(index),
            22 | 23 if self.scenario == Scenario::TwoDevices => self.save_identical(number),
            22 if self.scenario == Scenario::Restores => {
                self.backups[index] = Some(self.devices[index].backup());
                "is backed up".into()
            }
            23 if self.scenario == Scenario::Restores => self.restore(index),
            21 | 22 => self.purge(),
            _ => server_actions::act(&self.server, &mut self.rng),
        };
        self.devices[index].link.during_request(|| ());
        self.trace
            .push(format!("{number} {:?} {index} {outcome}", self.now));
    }

    fn act(&mut self, index: usize, number: u64) -> String {
        let outcome = self.devices[index].user.act(&mut self.rng, number);
        self.record_outcome(index, &outcome);
        format!("user acts: {:?}", outcome.accepted)
    }

    fn record_outcome(&mut self, index: usize, outcome: &ActionOutcome) {
        let [before, after] = &outcome.seen;
        self.accepted.retain(|number, (_, owner)| {
            *owner != index || !before.contains(number) || after.contains(number)
        });
        self.accepted.extend(
            outcome
                .accepted
                .iter()
                .flatten()
                .map(|(number, id)| (*number, (*id, index))),
        );
    }

    /// Has both users save the same file the way many applications do, by writing it under a
    /// temporary name and renaming it.
    fn save_identical(&mut self, number: u64) -> String {
        let mut outcomes = Vec::new();
        for index in 0..2 {
            let temporary = name(&format!("{IDENTICAL_PREFIX}{number}.{index}"));
            let written = self.devices[index]
                .user
                .write(ROOT, temporary.clone(), number);
            if self.rng.one_in(3) {
                // The temporary name sometimes reaches the server.
                self.devices[index].upload(self.now);
            }
            let to = name(&format!("{IDENTICAL_PREFIX}{number}"));
            let saved =
                written.and_then(|id| self.devices[index].user.rename(temporary, to).map(|()| id));
            self.accepted
                .extend(saved.iter().map(|id| (number, (*id, index))));
            outcomes.push(saved);
        }
        format!("both users save a file: {outcomes:?}")
    }

    /// Runs one upload step on a device. Sometimes the device's user acts during the step.
    fn upload(&mut self, index: usize, number: u64) -> String {
        let device = &mut self.devices[index];
        let (sender, receiver) = mpsc::channel();
        if self.rng.one_in(3) {
            let user = device.user.clone();
            let mut rng = Random::new(self.rng.next());
            let reads = self.rng.below(MAX_OUTBOX_READS);
            device.during_upload(reads, move || drop(sender.send(user.act(&mut rng, number))));
        }
        let is_uploading = device.upload(self.now);
        device.clear_upload_hook();
        let outcome = receiver.try_recv().ok();
        outcome
            .iter()
            .for_each(|outcome| self.record_outcome(index, outcome));
        format!(
            "uploads: {is_uploading}, meanwhile user acts: {:?}",
            outcome.map(|outcome| outcome.accepted)
        )
    }

    fn crash(&mut self, index: usize) -> String {
        let power_cut = self.rng.one_in(2);
        self.sessions += 1;
        let restarted = self.devices.remove(index).crash(power_cut, self.sessions);
        self.devices.insert(index, restarted);
        format!("crashes, with a power cut: {power_cut}")
    }

    /// Makes a device's disk lose chunks. Content that exists nowhere else is no longer expected to
    /// survive.
    fn lose_chunks(&mut self, index: usize) -> String {
        self.devices[index].lose_chunks(&mut self.rng);
        self.forget_lost();
        "loses chunks".into()
    }

    /// Restores a device from its backup. Content that exists nowhere else is no longer expected to
    /// survive.
    fn restore(&mut self, index: usize) -> String {
        let Some(backup) = &self.backups[index] else {
            return "has no backup".into();
        };
        self.sessions += 1;
        let restored = self.devices.remove(index).restore(backup, self.sessions);
        self.devices.insert(index, restored);
        self.forget_lost();
        "is restored".into()
    }

    fn forget_lost(&mut self) {
        let existing = self.existing_contents();
        self.accepted.retain(|number, _| existing.contains(number));
    }

    fn purge(&mut self) -> String {
        let purged = server_actions::purge(&self.server, &self.server_chunks, &mut self.rng);
        self.accepted.retain(|number, _| !purged.contains(number));
        "the server purges its history".into()
    }

    /// Clears all faults, and runs until every change has been uploaded and received.
    fn settle(&mut self) {
        for device in &self.devices {
            device.clear_faults();
            device.link.is_offline.store(false, Ordering::Relaxed);
            device.link.is_reliable.store(true, Ordering::Relaxed);
            device.user.finish();
        }
        for _ in 0..SETTLE_SECS {
            self.advance(Duration::from_secs(1));
            let latest_cursor = || {
                self.server
                    .catalog
                    .latest_cursor()
                    .expect("the catalog is readable")
            };
            let before = latest_cursor();
            let is_uploading = self
                .devices
                .iter_mut()
                .map(|device| device.upload(self.now))
                .filter(|sent| *sent)
                .count();
            self.devices
                .iter()
                .for_each(|device| device.follow().expect("changes were applied"));
            let is_empty =
                |device: &Device| device.mirror.queue_state().expect("outbox is readable").len == 0;
            if is_uploading == 0 && self.devices.iter().all(is_empty) && latest_cursor() == before {
                return;
            }
        }
        let pending: Vec<_> = self
            .devices
            .iter()
            .map(|d| d.mirror.claim_from(0, 9).expect("outbox is readable"))
            .collect();
        panic!(
            "changes remain in an outbox: {pending:#?} {:#?}",
            self.trace
        );
    }

    /// Returns the numbers of all contents that exist anywhere.
    fn existing_contents(&self) -> BTreeSet<u64> {
        let nodes: Vec<NodeId> = self.accepted.values().map(|(id, _)| *id).collect();
        let kept = self
            .devices
            .iter()
            .flat_map(|device| device.stored_contents(&nodes));
        server_actions::readable_contents(&self.server, &self.server_chunks)
            .into_iter()
            .chain(kept)
            .collect()
    }

    /// Panics if the final state violates an invariant.
    fn check(&self) {
        let expected = tree(&self.server.catalog);
        for device in &self.devices {
            assert_eq!(tree(&*device.mirror), expected, "{:#?}", self.trace);
        }
        let existing = self.existing_contents();
        let lost: Vec<_> = self
            .accepted
            .keys()
            .filter(|number| !existing.contains(number))
            .collect();
        assert!(lost.is_empty(), "{lost:?} lost: {:#?}", self.trace);
        let is_copy = |path: &&String| path.contains("(conflict") || path.starts_with("/Recovered");
        let copies: Vec<_> = expected.keys().filter(is_copy).collect();
        let has_identical_copy = copies.iter().any(|path| path.contains(IDENTICAL_PREFIX));
        assert!(
            !has_identical_copy,
            "conflict copies of identical files: {copies:?}: {:#?}",
            self.trace
        );
        if self.scenario == Scenario::SingleDevice {
            let mut conflicts = self.devices[0]
                .mirror
                .conflicts()
                .expect("conflicts are readable");
            if self.devices[0]
                .link
                .has_deleted_tree
                .load(Ordering::Relaxed)
            {
                conflicts.retain(|conflict| !matches!(conflict.kind, ConflictKind::Deleted { .. }));
            }
            assert!(
                conflicts.is_empty() && copies.is_empty(),
                "{conflicts:?} {copies:?}: {:#?}",
                self.trace
            );
        }
    }

    fn run(seed: u64) -> Self {
        let mut history = Self::new(seed);
        let steps = 1 + history.rng.below(MAX_STEPS);
        (1..=steps).for_each(|number| history.step(number));
        history.settle();
        history
    }
}

#[test]
fn all_trees_converge_and_no_accepted_content_is_lost() {
    let first = larder_testkit::seed();
    let histories = rounds(HISTORIES);
    let mut accepted = 0;
    for seed in first..first + histories {
        let outcome = std::panic::catch_unwind(|| {
            let mut history = History::run(seed);
            history.check();
            history.check_deletion_race();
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
    for seed in 0..reduced(20) {
        let [one, two] = [seed, seed].map(|seed| {
            let history = History::run(seed);
            (
                history.trace,
                history.accepted,
                tree(&history.server.catalog),
            )
        });
        assert_eq!(one, two, "seed {seed}");
    }
}
