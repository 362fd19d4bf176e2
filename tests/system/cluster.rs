//! The main chaos test of a two-server cluster. WebDAV clients, two devices, `larder sync` and
//! nextcloudcmd keep working while the primary, the database and the bucket are killed, paused and
//! partitioned in turn. No acknowledged write may be lost, no response may be stale, and no writer
//! may conflict with itself.
//!
//! The same seed gives the same faults, but not the same timing. On a busy machine the primary may
//! lose its lease at any time, so durations are printed but not asserted.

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
use crate::support::server::TestEnv;
use crate::support::{is_scaled_up, missing_requirement, scaled, skip};
use archive::Archive;
use faults::{BackendFault, FAULTS, Fault, PrimaryFault};
use folders::Folder;
use larder_testkit::{Random, postgres};
use registers::Registers;
use run::{Run, client};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use world::Cluster;

/// The faults that every run starts with, one for each part of the cluster. A scaled-up run
/// continues with random ones.
const FIRST_FAULTS: [Fault; 3] = [
    Fault::Backend(BackendFault::DatabaseReplaced),
    Fault::Backend(BackendFault::BucketKilled),
    Fault::Primary(PrimaryFault::LostBeforeBackup),
];
/// Time limit for one fault and the recovery from it, in seconds.
const FAULT_TIMEOUT_SECS: u64 = 120;
/// Combined time limit for startup and the final checks, in seconds.
const SETUP_AND_CHECK_TIMEOUT_SECS: u64 = 900;
/// Durations of backend outages: shorter than the primary's lease, longer than the lease, and
/// longer than the primary waits for the database. Only a scaled-up run uses the last two values.
const OUTAGES_MS: [u64; 5] = [2000, 5000, 9000, 14_000, 35_000];
/// Minimum pause between two faults. The actual pause is up to twice as long.
const MIN_FAULT_GAP_MS: u64 = 3000;
/// Metrics that must be nonzero at some point, to prove that the test exercised the backup.
const BACKUP_METRICS: [&str; 2] = [
    "larder_backup_offloaded_bytes_total",
    "larder_backup_fetched_chunks_total",
];

/// The test's clients, and the record of what they have done.
struct Workload<'a> {
    run: &'a Run,
    /// The address of the load balancer.
    address: SocketAddr,
    registers: Registers<'a>,
    archive: Archive<'a>,
}

impl Workload<'_> {
    /// Runs all clients while faults are injected.
    fn run_with_faults(
        &self,
        world: &mut Cluster,
        folders: &mut [Folder],
        random: &mut Random,
        faults: u64,
    ) {
        let Workload {
            run,
            address,
            registers,
            archive,
        } = self;
        let [one, two] = world
            .machines
            .each_ref()
            .map(|machine| (machine.name, machine.address));
        std::thread::scope(|scope| {
            for (name, address) in [
                one,
                two,
                ("the balancer", *address),
                ("the balancer", *address),
            ] {
                let random = Random::new(random.next());
                scope
                    .spawn(move || run.stop_after(|| registers.client(name, address).work(random)));
            }
            for folder in folders {
                let random = Random::new(random.next());
                scope.spawn(move || run.stop_after(|| folder.work(run, archive, random)));
            }
            let archive_random = Random::new(random.next());
            scope.spawn(move || run.stop_after(|| archive.work(archive_random)));
            run.stop_after(|| self.inject_faults(world, random, faults));
        });
    }

    /// Injects faults one at a time. No fault is repeated until all have been used.
    fn inject_faults(&self, world: &mut Cluster, random: &mut Random, faults: u64) {
        let mut remaining = FIRST_FAULTS.to_vec();
        let mut peaks = [0; BACKUP_METRICS.len()];
        for _ in 0..faults {
            if !self
                .run
                .sleep_while_running(MIN_FAULT_GAP_MS + random.below(MIN_FAULT_GAP_MS))
            {
                break;
            }
            if remaining.is_empty() {
                remaining = FAULTS.to_vec();
            }
            let fault = remaining.swap_remove(random.below(remaining.len() as u64) as usize);
            let unfinished = self.archive.begin();
            let metrics =
                run::send_with_retry(&mut client(self.address), "GET /metrics", &[], b"").text();
            for (name, count) in BACKUP_METRICS.iter().zip(&mut peaks) {
                let value = metrics
                    .lines()
                    .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
                *count = value.unwrap_or(0_u64).max(*count);
            }
            let primary = world.machines[world.wait_for_primary()].name;
            println!(
                "{:4} s: {fault:?}; {primary} is the primary",
                self.run.elapsed().as_secs()
            );
            match fault {
                Fault::Primary(fault) => {
                    let elapsed = fault.inject(world, self.run, &self.registers);
                    println!("        the other server acknowledges a write after {elapsed:.1?}");
                }
                Fault::Backend(fault) => {
                    let duration_ms = *random.choose(if is_scaled_up() {
                        &OUTAGES_MS
                    } else {
                        &OUTAGES_MS[..3]
                    });
                    fault.inject(world, self.run, duration_ms);
                    let elapsed = self.time_to_write();
                    println!(
                        "        for {} s; a write is acknowledged {elapsed:.1?} later",
                        duration_ms / 1000
                    );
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
        println!("peak values on one primary: {BACKUP_METRICS:?} = {peaks:?}");
        assert!(
            !peaks.contains(&0) || !self.run.sleep_while_running(0),
            "the backup was not exercised"
        );
    }

    /// Returns the time until a write is acknowledged.
    fn time_to_write(&self) -> Duration {
        let started = Instant::now();
        self.registers
            .client("the balancer", self.address)
            .write_with_retry();
        started.elapsed()
    }

    /// Checks that the server at `address` has every acknowledged write.
    fn check(&self, name: &'static str, address: SocketAddr, folders: &[Folder]) {
        let mut client = client(address);
        self.registers.client(name, address).read_all();
        let calls = self
            .registers
            .check()
            .unwrap_or_else(|report| panic!("{report}"));
        let files = self.archive.check(&mut client);
        folders.iter().for_each(|folder| folder.check(&mut client));
        let changes: u64 = folders.iter().map(|folder| folder.change_count).sum();
        println!(
            "{name}: {calls}; {files} files that were written once; {changes} changes in folders"
        );
    }
}

/// Runs `work`, then saves the logs of the environments that `envs` returns. If `work` panicked,
/// also prints the end of each log.
fn with_saved_logs<T>(
    state: &mut T,
    envs: fn(&T) -> Vec<(&str, &TestEnv)>,
    work: impl FnOnce(&mut T),
) {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(state)));
    for (name, env) in envs(state) {
        let log = env.log();
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("cluster-{name}.log"));
        std::fs::write(&file, &log).expect("the log is saved");
        if result.is_err() {
            let lines: Vec<&str> = log.lines().collect();
            println!(
                "== {}\n{}",
                file.display(),
                lines[lines.len().saturating_sub(30)..].join("\n")
            );
        }
    }
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

fn work_and_check(world: &mut Cluster, address: SocketAddr, random: &mut Random) {
    let faults = scaled(FIRST_FAULTS.len() as u64);
    world.wait_for_primary();
    let run = Run::new();
    let workload = Workload {
        run: &run,
        address,
        registers: Registers::new(&run),
        archive: Archive::new(&run, address),
    };
    let mut folders = Folder::start_all(
        address,
        faults * FAULT_TIMEOUT_SECS + SETUP_AND_CHECK_TIMEOUT_SECS,
    );
    with_saved_logs(
        &mut folders,
        |folders| {
            folders
                .iter()
                .map(|folder| (folder.name, &folder.env))
                .collect()
        },
        |folders| {
            workload.run_with_faults(world, folders, random, faults);
            folders.iter().for_each(Folder::drain);
            workload.archive.check_events();
            workload.check("the drive", address, folders);
            folders
                .iter()
                .for_each(|folder| folder.wait_for_all_folders(folders));
            folders.iter_mut().for_each(Folder::stop);
        },
    );

    // The primary stops last and backs up the remaining changes. After that, only the bucket and
    // the key are left.
    let primary = world.wait_for_primary();
    for index in [1 - primary, primary] {
        world.machines[index]
            .server
            .take()
            .expect("the server is running")
            .stop();
        world.machines[index].env.assert_no_panic();
    }
    world
        .databases
        .iter_mut()
        .for_each(postgres::Postgres::kill);
    let empty = world.empty_machine();
    let restored = empty.start();
    workload.check("a restored server", restored.address(), &folders);
    restored.stop();
    empty.assert_no_panic();
}

#[test]
fn drive_survives_primary_database_and_bucket_faults() {
    let no_database = postgres::bin_dir()
        .is_none()
        .then(|| "PostgreSQL is not installed".to_owned());
    if let Some(reason) =
        missing_requirement(true, &["ip", "nsenter", "nft", "nextcloudcmd"]).or(no_database)
    {
        return skip(&reason);
    }
    let mut random = Random::seeded();
    let Some(mut world) = Cluster::new(&mut random) else {
        return skip("this user may not create network namespaces");
    };
    let servers = world.machines.each_ref().map(|machine| machine.address);
    let balancer = Proxy::start(servers[0]);
    let balancing = Run::new();
    std::thread::scope(|scope| {
        scope.spawn(|| world::balance(&balancing, &balancer, servers));
        balancing.stop_after(|| {
            with_saved_logs(
                &mut world,
                |world| {
                    world
                        .machines
                        .iter()
                        .map(|machine| (machine.name, &machine.env))
                        .collect()
                },
                |world| work_and_check(world, balancer.address(), &mut random),
            );
        });
    });
}
