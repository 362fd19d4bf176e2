//! Faults of the primary, the database and the bucket. Each fault is healed before its function
//! returns.

use super::registers::Registers;
use super::run::Run;
use super::world::Cluster;
use crate::support::process::signal;
use larder_testkit::Random;
use std::time::{Duration, Instant};

/// What fails, and how.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Primary(PrimaryFault),
    Backend(BackendFault),
    /// See [`restart_servers`].
    Restarts,
}

/// A fault that lasts until the other server has acknowledged a write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum PrimaryFault {
    Killed,
    /// The primary is killed and its data directory is deleted.
    Lost,
    /// Like `Lost`, but after a bucket outage, so that the latest acknowledged writes exist only in
    /// the database.
    LostBeforeBackup,
    /// The primary receives SIGTERM.
    Stopped,
    Paused,
    /// The primary cannot reach the database, but it can still reach its clients and the bucket.
    PartitionedFromDatabase,
    Isolated,
}

/// A backend fault that lasts for a given time.
#[derive(Clone, Copy, Debug)]
pub enum BackendFault {
    DatabaseKilled,
    DatabasePaused,
    DatabasePartitioned,
    /// The database primary is lost, and its standby is promoted.
    DatabaseReplaced,
    /// The database's standby is paused, so commits block while they wait for it.
    DatabaseStandbyPaused,
    BucketKilled,
    BucketPaused,
    BucketPartitioned,
}

/// All faults.
pub const FAULTS: [Fault; 16] = [
    Fault::Restarts,
    Fault::Primary(PrimaryFault::Killed),
    Fault::Primary(PrimaryFault::Lost),
    Fault::Primary(PrimaryFault::LostBeforeBackup),
    Fault::Primary(PrimaryFault::Stopped),
    Fault::Primary(PrimaryFault::Paused),
    Fault::Primary(PrimaryFault::PartitionedFromDatabase),
    Fault::Primary(PrimaryFault::Isolated),
    Fault::Backend(BackendFault::DatabaseKilled),
    Fault::Backend(BackendFault::DatabasePaused),
    Fault::Backend(BackendFault::DatabasePartitioned),
    Fault::Backend(BackendFault::DatabaseReplaced),
    Fault::Backend(BackendFault::DatabaseStandbyPaused),
    Fault::Backend(BackendFault::BucketKilled),
    Fault::Backend(BackendFault::BucketPaused),
    Fault::Backend(BackendFault::BucketPartitioned),
];

/// How long the bucket is unreachable before the primary is lost.
const BUCKET_OUTAGE_MS: u64 = 4000;

/// How many times in a row the servers are killed.
const RESTARTS: usize = 8;
/// Maximum lifetime of a server between kills: about as long as a failover takes.
const MAX_LIFETIME_MS: u64 = 1200;

/// Repeatedly kills both servers and restarts them immediately. The server that was primary
/// reacquires its own lease without waiting for it to expire, so some kills land in the middle of a
/// failover.
pub fn restart_servers(world: &mut Cluster, run: &Run, random: &mut Random) {
    for _ in 0..RESTARTS {
        run.sleep_while_running(random.below(MAX_LIFETIME_MS));
        for machine in &mut world.machines {
            machine.server = None;
            machine.server = Some(machine.env.spawn());
        }
    }
}

impl PrimaryFault {
    /// Makes the primary fail. Returns the time until the other server acknowledges a write.
    pub fn inject(self, world: &mut Cluster, run: &Run, registers: &Registers) -> Duration {
        let primary = world.wait_for_primary();
        let databases = world
            .databases
            .each_ref()
            .map(|database| database.address().port());
        let mut successor = registers.client("the successor", world.machines[1 - primary].address);
        let machine = &mut world.machines[primary];
        // Open a connection and authenticate now, so that this client's request is among the first
        // that the primary sees when it resumes.
        let mut old_primary = registers.client("the old primary", machine.address);
        old_primary.probe(|| ());
        if self == Self::LostBeforeBackup {
            machine.block_ports(&[world.bucket.address().port()]);
            run.sleep_while_running(BUCKET_OUTAGE_MS);
        }
        let started = Instant::now();
        let id = machine.id();
        match self {
            Self::Killed => machine.server = None,
            Self::Lost | Self::LostBeforeBackup => {
                machine.server = None;
                std::fs::remove_dir_all(machine.env.data_dir())
                    .expect("the data directory is removed");
            }
            Self::Stopped => drop(machine.server.take().expect("the server is running").stop()),
            Self::Paused => signal(id, libc::SIGSTOP),
            Self::PartitionedFromDatabase => machine.block_ports(&databases),
            Self::Isolated => machine.isolate(),
        }
        successor.write_with_retry();
        let elapsed = started.elapsed();

        // The old primary's view of the first register is now stale.
        match self {
            Self::Paused => {
                old_primary.probe(|| signal(id, libc::SIGCONT));
                signal(id, libc::SIGCONT);
            }
            Self::PartitionedFromDatabase => old_primary.probe(|| ()),
            Self::Isolated => old_primary.probe(|| machine.heal()),
            _ => machine.server = Some(machine.env.spawn()),
        }
        machine.heal();
        elapsed
    }
}

impl BackendFault {
    /// Makes a backend fail for `duration_ms`.
    pub fn inject(self, world: &mut Cluster, run: &Run, duration_ms: u64) {
        let Cluster {
            machines,
            databases,
            bucket,
            ..
        } = world;
        let ports = databases
            .each_ref()
            .map(|database| database.address().port());
        let [primary, standby] = databases;
        match self {
            Self::DatabaseKilled | Self::DatabaseReplaced => primary.kill(),
            Self::DatabasePaused => primary.pause(),
            Self::DatabasePartitioned => machines
                .iter()
                .for_each(|machine| machine.block_ports(&ports)),
            Self::DatabaseStandbyPaused => standby.pause(),
            Self::BucketKilled => bucket.kill(),
            Self::BucketPaused => bucket.pause(),
            Self::BucketPartitioned => machines
                .iter()
                .for_each(|machine| machine.block_ports(&[bucket.address().port()])),
        }
        run.sleep_while_running(duration_ms);
        match self {
            Self::DatabaseKilled => primary.restart(),
            Self::DatabaseReplaced => {
                std::mem::swap(primary, standby);
                primary.promote();
                standby.follow(primary);
            }
            Self::DatabasePaused => primary.resume(),
            Self::DatabaseStandbyPaused => standby.resume(),
            Self::BucketKilled => bucket.restart(),
            Self::BucketPaused => bucket.resume(),
            Self::DatabasePartitioned | Self::BucketPartitioned => {
                machines.iter().for_each(|machine| machine.heal())
            }
        }
    }
}
