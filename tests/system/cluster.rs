//! The main job of a drive with two servers. WebDAV clients, two devices, `larder sync` and nextcloudcmd
//! work, while the owner, the database and the bucket are killed, paused and cut off in turn. No acknowledged
//! write may be lost, no answer may be outdated, and no writer may get a conflict with itself.
//!
//! The same seed leads to the same faults, but not to the same timing. On a busy machine, an owner may lose
//! its lease at any time, so durations are printed but not asserted.

#![cfg(target_os = "linux")]

mod archive;
mod example;
mod faults;
mod folders;
mod history;
mod registers;
mod run;
mod world;

use crate::support::proxy::Proxy;
use crate::support::server::Place;
use crate::support::{lacking, scaled, skip};
use archive::Archive;
use faults::{EngineFault, FAULTS, Fault, OwnerFault};
use folders::Folder;
use larder_testkit::{Random, postgres};
use registers::Registers;
use run::{Run, client};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use world::World;

/// The faults that every run starts with, one for each part of the cluster. A scaled-up run continues with
/// random ones.
const FIRST_FAULTS: [Fault; 3] = [
    Fault::Engine(EngineFault::DatabaseReplaced),
    Fault::Engine(EngineFault::BucketKilled),
    Fault::Owner(OwnerFault::LostBeforeSending),
];
/// Time limit for one fault and the recovery from it, in seconds.
const FAULT_S: u64 = 120;
/// Time limit of the start and the checks together, in seconds.
const CALM_S: u64 = 900;
/// How long an engine fails: less than a lease, more than that, and more than an owner waits for a database.
const OUTAGES_MS: [u64; 5] = [2000, 5000, 9000, 14_000, 35_000];
/// How long clients work in peace between two faults, at least. It is up to twice as long.
const PEACE_MS: u64 = 3000;
/// Metrics that must have counted something at some time, or else the job has not used the copy.
const EXERCISED: [&str; 2] = ["larder_copy_evicted_bytes_total", "larder_copy_fetched_chunks_total"];

/// What the clients have done.
struct Job<'a> {
    run: &'a Run,
    /// The address of the balancer.
    address: SocketAddr,
    registers: Registers<'a>,
    archive: Archive<'a>,
}

impl Job<'_> {
    /// Runs all clients while faults are injected.
    fn storm(&self, world: &mut World, folders: &mut [Folder], random: &mut Random, faults: u64) {
        let Job { run, address, registers, archive } = self;
        let [one, two] = world.machines.each_ref().map(|machine| (machine.name, machine.address));
        std::thread::scope(|scope| {
            for (name, address) in [one, two, ("the balancer", *address), ("the balancer", *address)] {
                let random = Random::new(random.next());
                scope.spawn(move || run.until_end_of(|| registers.client(name, address).work(random)));
            }
            for folder in folders {
                let random = Random::new(random.next());
                scope.spawn(move || run.until_end_of(|| folder.work(run, archive, random)));
            }
            let own = Random::new(random.next());
            scope.spawn(move || run.until_end_of(|| archive.work(own)));
            run.until_end_of(|| self.inject_faults(world, random, faults));
        });
    }

    /// Injects one fault after the other. None is repeated before all have happened.
    fn inject_faults(&self, world: &mut World, random: &mut Random, faults: u64) {
        let mut left = FIRST_FAULTS.to_vec();
        let mut counted = [0; EXERCISED.len()];
        for _ in 0..faults {
            if !self.run.goes_on_after(PEACE_MS + random.below(PEACE_MS)) {
                break;
            }
            if left.is_empty() {
                left = FAULTS.to_vec();
            }
            let fault = left.swap_remove(random.below(left.len() as u64) as usize);
            let unfinished = self.archive.begin();
            let metrics = run::insist(&mut client(self.address), "GET /metrics", &[], b"").text();
            for (name, count) in EXERCISED.iter().zip(&mut counted) {
                let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
                *count = value.unwrap_or(0_u64).max(*count);
            }
            let owner = world.machines[world.owner()].name;
            println!("{:4} s: {fault:?}; {owner} is the owner", self.run.elapsed().as_secs());
            match fault {
                Fault::Owner(fault) => {
                    let took = fault.inject(world, self.run, &self.registers);
                    println!("        the other server acknowledges a write after {took:.1?}");
                }
                Fault::Engine(fault) => {
                    let length_ms = *random.one_of(&OUTAGES_MS);
                    fault.inject(world, self.run, length_ms);
                    let took = self.time_to_write();
                    println!("        for {} s; a write is acknowledged {took:.1?} later", length_ms / 1000);
                }
                Fault::Restarts => {
                    faults::restart_servers(world, self.run, random);
                    println!(
                        "        a write is acknowledged {:.1?} after the last one",
                        self.time_to_write()
                    );
                }
            }
            self.archive.finish(unfinished);
        }
        println!("most at one owner: {EXERCISED:?} = {counted:?}");
        assert!(!counted.contains(&0) || !self.run.goes_on_after(0), "the copy was not used");
    }

    /// Returns the time until a write is acknowledged.
    fn time_to_write(&self) -> Duration {
        let started = Instant::now();
        self.registers.client("the balancer", self.address).write_at_last();
        started.elapsed()
    }

    /// Checks that the server at `address` has all that was acknowledged.
    fn check(&self, name: &'static str, address: SocketAddr, folders: &[Folder]) {
        let mut client = client(address);
        self.registers.client(name, address).read_all();
        let calls = self.registers.check().unwrap_or_else(|report| panic!("{report}"));
        let files = self.archive.check(&mut client);
        folders.iter().for_each(|folder| folder.check(&mut client));
        let changes: u64 = folders.iter().map(|folder| folder.changes).sum();
        println!("{name}: {calls}; {files} files that were written once; {changes} changes in folders");
    }
}

/// Does `work`. If that panics, it keeps the logs of the `places` that it names afterwards, and shows their
/// ends.
fn explained<T>(state: &mut T, places: fn(&T) -> Vec<(&str, &Place)>, work: impl FnOnce(&mut T)) {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(state)));
    for (name, place) in places(state) {
        let log = place.log();
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("cluster-{name}.log"));
        std::fs::write(&file, &log).expect("the log is kept");
        if outcome.is_err() {
            let lines: Vec<&str> = log.lines().collect();
            println!("== {}\n{}", file.display(), lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

fn work_and_check(world: &mut World, address: SocketAddr, random: &mut Random) {
    let faults = scaled(FIRST_FAULTS.len() as u64);
    world.owner();
    let run = Run::new();
    let job =
        Job { run: &run, address, registers: Registers::new(&run), archive: Archive::new(&run, address) };
    let mut folders = Folder::all(address, faults * FAULT_S + CALM_S);
    explained(
        &mut folders,
        |folders| folders.iter().map(|folder| (folder.name, &folder.place)).collect(),
        |folders| {
            job.storm(world, folders, random, faults);
            folders.iter().for_each(Folder::drain);
            job.archive.check_events();
            job.check("the drive", address, folders);
            folders.iter().for_each(|folder| folder.await_others(folders));
            folders.iter_mut().for_each(Folder::stop);
        },
    );

    // The owner stops last, and sends the rest. Then the bucket and the key are all that is left.
    let owner = world.owner();
    for index in [1 - owner, owner] {
        world.machines[index].server.take().expect("the server runs").stop();
        world.machines[index].place.assert_no_panic();
    }
    world.databases.iter_mut().for_each(postgres::Postgres::kill);
    let empty = world.empty_machine();
    let restored = empty.start();
    job.check("a restored server", restored.address(), &folders);
    restored.stop();
    empty.assert_no_panic();
}

#[test]
fn a_drive_outlives_faults_of_owner_database_and_bucket() {
    let no_database = postgres::programs().is_none().then(|| "PostgreSQL is not installed".to_owned());
    if let Some(why) = lacking(true, &["ip", "nsenter", "nft", "nextcloudcmd"]).or(no_database) {
        return skip(&why);
    }
    let mut random = Random::seeded();
    let Some(mut world) = World::new(&mut random) else {
        return skip("this user may not create network namespaces");
    };
    let servers = world.machines.each_ref().map(|machine| machine.address);
    let balancer = Proxy::start(servers[0]);
    let balancing = Run::new();
    std::thread::scope(|scope| {
        scope.spawn(|| world::balance(&balancing, &balancer, servers));
        balancing.until_end_of(|| {
            explained(
                &mut world,
                |world| world.machines.iter().map(|machine| (machine.name, &machine.place)).collect(),
                |world| work_and_check(world, balancer.address(), &mut random),
            );
        });
    });
}
