//! A server, a device that mounts its drive, and a proxy between them.

use super::proxy::Proxy;
use super::server::{Server, TestEnv};
use super::{eventually, missing_requirement, skip};
use larder_testkit::Random;
use larder_testkit::clock::MachineClock;
use std::cell::RefCell;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// One mebibyte.
pub const MIB: u64 = 1 << 20;
/// Time limit for the longest tests, in seconds.
const TEST_TIMEOUT_SECS: u64 = 900;
/// Arguments for a read deadline that outlasts every test. A call that returns has therefore not
/// waited for the deadline, however slow the machine is.
pub const ENDLESS_READ_DEADLINE: [&str; 2] = ["--reader-deadline", "3600"];

/// A server, a device, and the proxy between them.
pub struct RemoteWorld {
    /// The device.
    pub device: TestEnv,
    /// The server's test environment.
    pub server_env: TestEnv,
    server: Option<Server>,
    /// The proxy.
    pub proxy: Proxy,
    clock: Option<MachineClock>,
    random: RefCell<Random>,
}

impl RemoteWorld {
    /// Starts a server, and logs a device in. Returns `None` if this machine cannot mount.
    pub fn new() -> Option<RemoteWorld> {
        Self::with_mount_args(&[])
    }

    /// Like [`RemoteWorld::with_mount_args`], with a [clock](Self::clock) for the device.
    pub fn with_clock(arguments: &[&str]) -> Option<RemoteWorld> {
        let world = Self::with_mount_args(arguments)?;
        let (clock, device) = world.device.with_clock();
        Some(RemoteWorld {
            device,
            clock: Some(clock),
            ..world
        })
    }

    /// Like [`RemoteWorld::new`], with extra arguments for `larder mount`.
    pub fn with_mount_args(arguments: &[&str]) -> Option<RemoteWorld> {
        Self::start(TestEnv::new, arguments)
    }

    /// Like [`RemoteWorld::new`], with extra arguments for the server.
    pub fn with_server_args(arguments: &[&str]) -> Option<RemoteWorld> {
        Self::start(|| TestEnv::new().with_args(arguments), &[])
    }

    /// Like `RemoteWorld::new`, but the server also mounts its drive, and runs in its own network
    /// namespace if permitted.
    pub fn in_own_network() -> Option<RemoteWorld> {
        Self::start(
            || {
                TestEnv::new()
                    .with_mount(TEST_TIMEOUT_SECS)
                    .in_own_network()
            },
            &[],
        )
    }

    fn start(server_env: impl FnOnce() -> TestEnv, arguments: &[&str]) -> Option<RemoteWorld> {
        if let Some(reason) = missing_requirement(true, &[]) {
            skip(&reason);
            return None;
        }
        let server_env = server_env();
        let server = server_env.start();
        let proxy = Proxy::start(server.address());
        let device = TestEnv::new()
            .with_mount(TEST_TIMEOUT_SECS)
            .with_args(arguments);
        device.log_in(proxy.address());
        let random = RefCell::new(Random::seeded());
        Some(RemoteWorld {
            device,
            server_env,
            server: Some(server),
            proxy,
            clock: None,
            random,
        })
    }

    /// Mounts the server's drive on the device.
    #[track_caller]
    pub fn mount(&self) -> Server {
        self.device
            .mount_home(self.proxy.address())
            .unwrap_or_else(|reason| panic!("{reason}\n{}", self.device.log()))
    }

    /// Returns unique random bytes.
    pub fn random_bytes(&self, len: u64) -> Vec<u8> {
        self.random.borrow_mut().bytes(len as usize)
    }

    /// Uploads a file to the server.
    pub fn put(&self, path: &str, body: &[u8]) {
        self.server()
            .client()
            .ok("PUT", &format!("/dav/home/{path}"), &[], body);
    }

    /// Sends a request without a body to the server.
    pub fn send(&self, method: &str, path: &str, headers: &[(&str, &str)]) {
        self.server()
            .client()
            .ok(method, &format!("/dav/home/{path}"), headers, b"");
    }

    /// Returns the server.
    pub fn server(&self) -> &Server {
        self.server.as_ref().expect("the server is running")
    }

    /// Kills the server with SIGKILL, and starts it again.
    pub fn crash_and_restart_server(&mut self) {
        self.proxy.redirect(None);
        self.server.take().expect("the server is running").kill();
        let server = self.server_env.start();
        self.proxy.redirect(Some(server.address()));
        self.server = Some(server);
    }

    /// Waits until the device's background workers are idle, and returns the number of bytes that
    /// it has received so far.
    #[track_caller]
    pub fn wait_until_idle(&self) -> u64 {
        self.device.wait_until_idle();
        self.proxy.bytes_to_devices()
    }

    /// Returns the device's clock.
    pub fn clock(&self) -> &MachineClock {
        self.clock
            .as_ref()
            .expect("the world was created with a clock")
    }

    /// Lets one [`ENDLESS_READ_DEADLINE`] after another pass, until `done` is true.
    #[track_caller]
    pub fn expire_deadlines_until(&self, mut done: impl FnMut() -> bool) {
        let is_done = eventually(|| {
            self.clock().advance(Duration::from_secs(3600));
            done()
        });
        assert!(is_done, "nothing timed out\n{}", self.device.log());
    }

    /// Returns a path in the mount.
    pub fn file(&self, name: &str) -> PathBuf {
        self.device.mount_point().join(name)
    }

    /// Reads a file through the mount.
    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.file(name))
    }

    /// Asserts that reading a file times out, without waiting for the deadline in real time.
    #[track_caller]
    pub fn assert_read_times_out(&self, name: &str) {
        let read = self.clock().fast_forward(|| self.read(name));
        assert_eq!(errno(read), Some(libc::ETIMEDOUT), "{name}");
    }

    /// Stops the device and the server, and checks their logs for panics.
    pub fn shut_down(mut self, device: Server) {
        device.stop();
        self.server.take().expect("the server is running").stop();
        self.device.assert_no_panic();
        self.server_env.assert_no_panic();
    }
}

/// Returns the names in a folder, sorted.
pub fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("the folder is listed");
    let mut names: Vec<String> = entries
        .map(|entry| {
            entry
                .expect("the entry is readable")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .collect();
    names.sort_unstable();
    names
}

/// Returns the errno of a failure.
pub fn errno<T>(result: io::Result<T>) -> Option<i32> {
    result.err().and_then(|error| error.raw_os_error())
}
