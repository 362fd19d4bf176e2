//! An S3 store for tests that run real processes. It uses Garage if that is on the `PATH`, and an
//! in-memory store otherwise.
//!
//! None of its processes outlive the test, even if the test is killed.

mod endpoint;
mod process;

pub use process::S3Server;

use crate::free_port;
use crate::objects::MemoryObjects;
use endpoint::Endpoint;
use parking_lot::Mutex;
use process::ServerProcess;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// An S3 store with one bucket and one access key, served over plain HTTP. Its objects are deleted
/// when it is dropped.
///
/// # Panics
/// Every method panics if the operation fails.
pub struct Bucket {
    address: SocketAddr,
    server: Mutex<Box<dyn BucketServer>>,
    objects: Option<MemoryObjects>,
}

/// The server behind a bucket. Each method does nothing if the server is already in the requested
/// state.
trait BucketServer: Send {
    fn start(&mut self);
    fn kill(&mut self);
    fn set_paused(&mut self, is_paused: bool);
}

impl Bucket {
    /// The name of the bucket.
    pub const NAME: &str = "larder";
    /// The region of the store.
    pub const REGION: &str = "garage";
    /// The access key ID.
    pub const KEY_ID: &str = "GK0123456789abcdef01234567";
    /// The secret access key.
    pub const SECRET: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";
    /// The environment variables that pass the access key to a process.
    pub const ENV: [(&str, &str); 2] = [
        ("AWS_ACCESS_KEY_ID", Self::KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", Self::SECRET),
    ];

    /// Starts a store on the loopback address.
    pub fn start() -> Self {
        Self::start_on(Ipv4Addr::LOCALHOST.into())
    }

    /// Starts a store on an address of this machine, such as a bridge's address.
    pub fn start_on(ip: IpAddr) -> Self {
        if !S3Server::Garage.is_installed() {
            println!("garage is not on the PATH: the bucket is in memory");
            return Self::in_memory(ip, MemoryObjects::new());
        }
        Self::spawn(S3Server::Garage, ip)
    }

    /// Starts `server` on the loopback address. If it is not installed, reports the test as skipped
    /// and returns `None`.
    pub fn start_real(server: S3Server) -> Option<Self> {
        if !server.is_installed() {
            crate::skip(&format!("{} is not installed", server.binary()));
            return None;
        }
        Some(Self::spawn(server, Ipv4Addr::LOCALHOST.into()))
    }

    fn spawn(server: S3Server, ip: IpAddr) -> Self {
        let address = SocketAddr::new(ip, free_port());
        Self {
            address,
            server: Mutex::new(Box::new(ServerProcess::new(server, address))),
            objects: None,
        }
    }

    /// Starts a store that serves `objects`, including their fault injection and counters. Object
    /// names include the prefix. This store checks the access key ID, but not signatures.
    pub fn in_memory(ip: IpAddr, objects: MemoryObjects) -> Self {
        let address = SocketAddr::new(ip, free_port());
        let server = Box::new(Endpoint::new(address, objects.clone()));
        Self {
            address,
            server: Mutex::new(server),
            objects: Some(objects),
        }
    }

    /// Returns where the store listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the URL of a prefix, in the form that `--backup` takes.
    pub fn url(&self, prefix: &str) -> String {
        Self::url_at(self.address, prefix)
    }

    /// Like `url`, but for reaching the store through another address, such as a relay's address.
    pub fn url_at(address: SocketAddr, prefix: &str) -> String {
        format!(
            "s3://{}/{prefix}?endpoint=http://{address}&region={}",
            Self::NAME,
            Self::REGION
        )
    }

    /// Returns the objects of an in-memory store, or `None` if the store is a real server.
    pub fn objects(&self) -> Option<&MemoryObjects> {
        self.objects.as_ref()
    }

    /// Kills the store, as `kill -9` does. Its objects are kept.
    pub fn kill(&self) {
        self.server.lock().kill();
    }

    /// Kills the store if it is running, restarts it at the same address, and waits until it
    /// responds.
    pub fn restart(&self) {
        let mut server = self.server.lock();
        server.kill();
        server.start();
    }

    /// Pauses the store, as SIGSTOP does. Connections stay open but get no responses.
    pub fn pause(&self) {
        self.server.lock().set_paused(true);
    }

    /// Resumes a paused store, which then handles the requests that arrived in the meantime.
    pub fn resume(&self) {
        self.server.lock().set_paused(false);
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.kill();
    }
}
