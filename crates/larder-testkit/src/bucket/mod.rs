//! An S3 store for tests of processes: Garage if it is on the `PATH`, or else a store in memory.
//!
//! No process of it outlives the test, even if the test is killed.

mod endpoint;
mod garage;

use crate::objects::MemoryObjects;
use endpoint::Endpoint;
use garage::Garage;
use parking_lot::Mutex;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;

/// Linux gives none of these to outgoing connections, so a port stays free while its store is down.
const PORTS: Range<u64> = 10_000..30_000;
/// How many ports are tried.
const TRIES_MAX: u64 = 100;

/// A store with one bucket and one key, which speaks plain HTTP. Its objects go away with it.
///
/// # Panics
/// Each method panics if the store does not do what it says.
pub struct Bucket {
    address: SocketAddr,
    engine: Mutex<Box<dyn Engine>>,
    objects: Option<MemoryObjects>,
}

/// What answers the requests. Each call does nothing if its state is reached already.
trait Engine: Send {
    fn start(&mut self);
    fn kill(&mut self);
    fn set_paused(&mut self, is_paused: bool);
}

impl Bucket {
    /// The name of the bucket.
    pub const NAME: &str = "larder";
    /// The region of the store.
    pub const REGION: &str = "garage";
    /// The id of the key.
    pub const KEY_ID: &str = "GK0123456789abcdef01234567";
    /// The secret of the key.
    pub const SECRET: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";
    /// The variables that give the key to a program.
    pub const ENV: [(&str, &str); 2] =
        [("AWS_ACCESS_KEY_ID", Self::KEY_ID), ("AWS_SECRET_ACCESS_KEY", Self::SECRET)];

    /// Starts a store on the loopback address.
    pub fn start() -> Self {
        Self::start_on(Ipv4Addr::LOCALHOST.into())
    }

    /// Starts a store on an address of this machine, such as that of a bridge.
    pub fn start_on(ip: IpAddr) -> Self {
        if !Garage::is_installed() {
            println!("garage is not on the PATH: the bucket is in memory");
            return Self::in_memory(ip, MemoryObjects::new());
        }
        let address = free_address(ip);
        Self { address, engine: Mutex::new(Box::new(Garage::new(address))), objects: None }
    }

    /// Serves `objects`, with their faults and counts. Their names include the prefix. This store checks the
    /// id of the key, but no signature.
    pub fn in_memory(ip: IpAddr, objects: MemoryObjects) -> Self {
        let address = free_address(ip);
        let engine = Box::new(Endpoint::new(address, objects.clone()));
        Self { address, engine: Mutex::new(engine), objects: Some(objects) }
    }

    /// Returns where the store listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the URL of a prefix, as `--copy` takes it.
    pub fn url(&self, prefix: &str) -> String {
        Self::url_at(self.address, prefix)
    }

    /// Returns the URL of a prefix behind another address, such as that of a relay.
    pub fn url_at(address: SocketAddr, prefix: &str) -> String {
        format!("s3://{}/{prefix}?endpoint=http://{address}&region={}", Self::NAME, Self::REGION)
    }

    /// Returns the objects of a store in memory, and `None` for Garage.
    pub fn objects(&self) -> Option<&MemoryObjects> {
        self.objects.as_ref()
    }

    /// Ends the store as `kill -9` does. Its objects stay.
    pub fn kill(&self) {
        self.engine.lock().kill();
    }

    /// Kills the store if it runs, starts it at the same address, and waits until it answers.
    pub fn restart(&self) {
        let mut engine = self.engine.lock();
        engine.kill();
        engine.start();
    }

    /// Stops the store as SIGSTOP does: connections stay open, and get no answer.
    pub fn pause(&self) {
        self.engine.lock().set_paused(true);
    }

    /// Lets a paused store go on, also with the requests that have arrived meanwhile.
    pub fn resume(&self) {
        self.engine.lock().set_paused(false);
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.kill();
    }
}

fn free_address(ip: IpAddr) -> SocketAddr {
    // Not the seed of the run: all tests have the same one.
    let random = RandomState::new();
    let ports =
        (0..TRIES_MAX).map(|number| PORTS.start + random.hash_one(number) % (PORTS.end - PORTS.start));
    let mut addresses = ports.map(|port| SocketAddr::new(ip, port as u16));
    addresses.find(|address| TcpListener::bind(address).is_ok()).expect("a port of this address is free")
}
