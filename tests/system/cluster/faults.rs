//! What happens to the owner, the database and the bucket. Each fault is over when its function returns.

use super::registers::Registers;
use super::run::Run;
use super::world::World;
use crate::support::process::signal;
use larder_testkit::Random;
use std::time::{Duration, Instant};

/// What fails, and how.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Owner(OwnerFault),
    Engine(EngineFault),
    /// See [`restart_servers`].
    Restarts,
}

/// A fault that lasts until the other server has acknowledged a write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OwnerFault {
    Killed,
    /// It is killed, and its data directory is gone.
    Lost,
    /// The same after the bucket was away: only the database has what the owner has acknowledged since.
    LostBeforeSending,
    /// It gets SIGTERM.
    Stopped,
    Paused,
    /// Clients and the bucket still reach it.
    CutOffFromDatabase,
    CutOffFromAll,
}

/// A fault that lasts for some time.
#[derive(Clone, Copy, Debug)]
pub enum EngineFault {
    DatabaseKilled,
    DatabasePaused,
    DatabaseCutOff,
    /// The primary is lost, and its standby takes its place.
    DatabaseReplaced,
    /// Commits wait for the standby.
    DatabaseStandbyPaused,
    BucketKilled,
    BucketPaused,
    BucketCutOff,
}

/// All faults.
pub const FAULTS: [Fault; 16] = [
    Fault::Restarts,
    Fault::Owner(OwnerFault::Killed),
    Fault::Owner(OwnerFault::Lost),
    Fault::Owner(OwnerFault::LostBeforeSending),
    Fault::Owner(OwnerFault::Stopped),
    Fault::Owner(OwnerFault::Paused),
    Fault::Owner(OwnerFault::CutOffFromDatabase),
    Fault::Owner(OwnerFault::CutOffFromAll),
    Fault::Engine(EngineFault::DatabaseKilled),
    Fault::Engine(EngineFault::DatabasePaused),
    Fault::Engine(EngineFault::DatabaseCutOff),
    Fault::Engine(EngineFault::DatabaseReplaced),
    Fault::Engine(EngineFault::DatabaseStandbyPaused),
    Fault::Engine(EngineFault::BucketKilled),
    Fault::Engine(EngineFault::BucketPaused),
    Fault::Engine(EngineFault::BucketCutOff),
];

/// How long the bucket is away before an owner is lost.
const UNSENT_MS: u64 = 4000;

/// How often servers are killed in a row.
const RESTARTS: usize = 8;
/// The longest life of such a server: about as long as a take-over.
const LIFE_MS: u64 = 1200;

/// Kills both servers again and again, and starts them at once. The last owner takes over from itself without
/// a wait, so it also dies in the middle of that.
pub fn restart_servers(world: &mut World, run: &Run, random: &mut Random) {
    for _ in 0..RESTARTS {
        run.goes_on_after(random.below(LIFE_MS));
        for machine in &mut world.machines {
            machine.server = None;
            machine.server = Some(machine.place.spawn());
        }
    }
}

impl OwnerFault {
    /// Lets the owner fail. Returns the time until the other server has acknowledged a write.
    pub fn inject(self, world: &mut World, run: &Run, registers: &Registers) -> Duration {
        let owner = world.owner();
        let databases = world.databases.each_ref().map(|database| database.address().port());
        let mut successor = registers.client("the successor", world.machines[1 - owner].address);
        let machine = &mut world.machines[owner];
        // It has an open connection, and its password is checked: so its request is among the first ones that
        // a resumed owner sees.
        let mut former = registers.client("the former owner", machine.address);
        former.probe(|| ());
        if self == Self::LostBeforeSending {
            machine.cut(&[world.bucket.address().port()]);
            run.goes_on_after(UNSENT_MS);
        }
        let started = Instant::now();
        let id = machine.id();
        match self {
            Self::Killed => machine.server = None,
            Self::Lost | Self::LostBeforeSending => {
                machine.server = None;
                std::fs::remove_dir_all(machine.place.data()).expect("the data directory is removed");
            }
            Self::Stopped => drop(machine.server.take().expect("the server runs").stop()),
            Self::Paused => signal(id, libc::SIGSTOP),
            Self::CutOffFromDatabase => machine.cut(&databases),
            Self::CutOffFromAll => machine.isolate(),
        }
        successor.write_at_last();
        let took = started.elapsed();

        // All that the former owner knows of the first register is outdated now.
        match self {
            Self::Paused => {
                former.probe(|| signal(id, libc::SIGCONT));
                signal(id, libc::SIGCONT);
            }
            Self::CutOffFromDatabase => former.probe(|| ()),
            Self::CutOffFromAll => former.probe(|| machine.mend()),
            _ => machine.server = Some(machine.place.spawn()),
        }
        machine.mend();
        took
    }
}

impl EngineFault {
    /// Lets an engine fail for `length_ms`.
    pub fn inject(self, world: &mut World, run: &Run, length_ms: u64) {
        let World { machines, databases, bucket, .. } = world;
        let ports = databases.each_ref().map(|database| database.address().port());
        let [primary, standby] = databases;
        match self {
            Self::DatabaseKilled | Self::DatabaseReplaced => primary.kill(),
            Self::DatabasePaused => primary.pause(),
            Self::DatabaseCutOff => machines.iter().for_each(|machine| machine.cut(&ports)),
            Self::DatabaseStandbyPaused => standby.pause(),
            Self::BucketKilled => bucket.kill(),
            Self::BucketPaused => bucket.pause(),
            Self::BucketCutOff => machines.iter().for_each(|machine| machine.cut(&[bucket.address().port()])),
        }
        run.goes_on_after(length_ms);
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
            Self::DatabaseCutOff | Self::BucketCutOff => machines.iter().for_each(|machine| machine.mend()),
        }
    }
}
