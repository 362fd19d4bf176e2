//! A server, a device that mounts its drive, and a proxy between them.

use super::proxy::Proxy;
use super::server::{Place, Server};
use super::{lacking, repeated, skip};
use larder_testkit::Random;
use std::cell::RefCell;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

/// One mebibyte.
pub const MIB: u64 = 1 << 20;
/// Time limit for the longest tests, in seconds.
const STORY_LIMIT_S: u64 = 900;
/// Traffic counts as finished after this many pauses without a byte. In a single longer one, the whole
/// machine may have paused.
const PAUSES: usize = 5;
/// Length of such a pause.
const PAUSE: Duration = Duration::from_millis(100);
/// Arguments for devices on which reads fail after waiting. Elsewhere, a busy machine may need the usual
/// time.
pub const IMPATIENT: [&str; 2] = ["--reader-deadline", "5"];

/// A server, a device, and the proxy between them.
pub struct World {
    /// The device.
    pub device: Place,
    /// The place of the server.
    pub home: Place,
    server: Option<Server>,
    /// The proxy.
    pub proxy: Proxy,
    random: RefCell<Random>,
}

impl World {
    /// Starts a server, and logs a device in. Returns `None` if this machine cannot mount.
    pub fn new() -> Option<World> {
        Self::with(&[])
    }

    /// Does the same as [`World::new`], for tests in which reads cannot succeed: they fail after 5 s.
    pub fn impatient() -> Option<World> {
        Self::with(&IMPATIENT)
    }

    /// Does the same as [`World::new`], with further arguments for `larder mount`.
    pub fn with(arguments: &[&str]) -> Option<World> {
        Self::of(Place::new, arguments)
    }

    /// Does the same as [`World::new`], with further arguments for the server.
    pub fn with_server(arguments: &[&str]) -> Option<World> {
        Self::of(|| Place::new().with(arguments), &[])
    }

    /// Does the same, but the server mounts its drive, too, and runs in its own network namespace if that is
    /// allowed.
    pub fn in_own_network() -> Option<World> {
        Self::of(|| Place::new().mounted(STORY_LIMIT_S).in_own_network(), &[])
    }

    fn of(home: impl FnOnce() -> Place, arguments: &[&str]) -> Option<World> {
        if let Some(why) = lacking(true, &[]) {
            skip(&why);
            return None;
        }
        let home = home();
        let server = home.start();
        let proxy = Proxy::start(server.address());
        let device = Place::new().mounted(STORY_LIMIT_S).with(arguments);
        device.log_in(proxy.address());
        let random = RefCell::new(Random::seeded());
        Some(World { device, home, server: Some(server), proxy, random })
    }

    /// Mounts the server's drive on the device.
    #[track_caller]
    pub fn mount(&self) -> Server {
        self.device
            .mount_home(self.proxy.address())
            .unwrap_or_else(|why| panic!("{why}\n{}", self.device.log()))
    }

    /// Returns bytes that occur nowhere else.
    pub fn random_bytes(&self, len: u64) -> Vec<u8> {
        self.random.borrow_mut().bytes(len as usize)
    }

    /// Uploads a file to the server.
    pub fn put(&self, path: &str, body: &[u8]) {
        self.server().client().ok("PUT", &format!("/dav/home/{path}"), &[], body);
    }

    /// Sends a request without a body to the server.
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)]) {
        self.server().client().ok(method, &format!("/dav/home/{path}"), headers, b"");
    }

    /// Returns the server.
    pub fn server(&self) -> &Server {
        self.server.as_ref().expect("the server runs")
    }

    /// Kills the server with SIGKILL, and starts it again.
    pub fn server_dies(&mut self) {
        self.proxy.redirect(None);
        self.server.take().expect("the server runs").kill();
        let server = self.home.start();
        self.proxy.redirect(Some(server.address()));
        self.server = Some(server);
    }

    /// Waits until traffic to the device has stopped, and returns the number of bytes so far.
    pub fn settled(&self) -> u64 {
        let (_sender, never) = mpsc::channel::<()>();
        let mut before = self.proxy.moved();
        let mut pauses = 0;
        while pauses < PAUSES {
            let _ = never.recv_timeout(PAUSE);
            let now = self.proxy.moved();
            pauses = if now == before { pauses + 1 } else { 0 };
            before = now;
        }
        before
    }

    /// Returns a path in the mount.
    pub fn file(&self, name: &str) -> PathBuf {
        self.device.mount().join(name)
    }

    /// Reads a file through the mount.
    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.file(name))
    }

    /// Does the same on an impatient device whose server answers. If the machine pauses, a read may reach its
    /// deadline all the same, and is repeated.
    #[track_caller]
    pub fn read_at_last(&self, name: &str) -> Vec<u8> {
        let read = repeated(&[libc::ETIMEDOUT], || self.read(name));
        read.unwrap_or_else(|e| panic!("{name}: {e}\n{}", self.device.log()))
    }

    /// Stops both, and checks their logs.
    pub fn end(mut self, device: Server) {
        device.stop();
        self.server.take().expect("the server runs").stop();
        self.device.assert_no_panic();
        self.home.assert_no_panic();
    }
}

/// Returns the names in a folder, sorted.
pub fn names(folder: &Path) -> Vec<String> {
    let listed = fs::read_dir(folder).expect("the folder is listed");
    let mut names: Vec<String> = listed
        .map(|entry| entry.expect("the entry is readable").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort_unstable();
    names
}

/// Returns the errno of a failure.
pub fn errno<T>(outcome: io::Result<T>) -> Option<i32> {
    outcome.err().and_then(|error| error.raw_os_error())
}
