//! A server, a device that mounts its drive, and a proxy between them.

use super::proxy::Proxy;
use super::server::{Server, TestEnv};
use super::{missing_requirement, retry_on_errno, skip};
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
const TEST_TIMEOUT_SECS: u64 = 900;
/// Traffic counts as finished after this many consecutive idle intervals. A single longer interval
/// could be fooled by a stall of the whole machine.
const IDLE_INTERVALS: usize = 5;
/// Length of one idle interval.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// Arguments that shorten the read deadline, for tests that expect reads to time out. Other tests
/// keep the default, which a busy machine may need.
pub const SHORT_READ_DEADLINE: [&str; 2] = ["--reader-deadline", "5"];

/// A server, a device, and the proxy between them.
pub struct RemoteWorld {
    /// The device.
    pub device: TestEnv,
    /// The server's test environment.
    pub server_env: TestEnv,
    server: Option<Server>,
    /// The proxy.
    pub proxy: Proxy,
    random: RefCell<Random>,
}

impl RemoteWorld {
    /// Starts a server, and logs a device in. Returns `None` if this machine cannot mount.
    pub fn new() -> Option<RemoteWorld> {
        Self::with_mount_args(&[])
    }

    /// Like [`RemoteWorld::new`], but reads time out after 5 s. For tests in which reads cannot
    /// succeed.
    pub fn with_short_read_deadline() -> Option<RemoteWorld> {
        Self::with_mount_args(&SHORT_READ_DEADLINE)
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

    /// Waits until traffic to the device has stopped, and returns the number of bytes so far.
    pub fn wait_until_idle(&self) -> u64 {
        let (_sender, never) = mpsc::channel::<()>();
        let mut before = self.proxy.bytes_to_devices();
        let mut idle_intervals = 0;
        while idle_intervals < IDLE_INTERVALS {
            let _ = never.recv_timeout(IDLE_INTERVAL);
            let current = self.proxy.bytes_to_devices();
            idle_intervals = if current == before {
                idle_intervals + 1
            } else {
                0
            };
            before = current;
        }
        before
    }

    /// Returns a path in the mount.
    pub fn file(&self, name: &str) -> PathBuf {
        self.device.mount_point().join(name)
    }

    /// Reads a file through the mount.
    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.file(name))
    }

    /// Reads a file on a device that has a short read deadline and a reachable server. Retries on
    /// timeout, because a stall of the machine can still make a read miss its deadline.
    #[track_caller]
    pub fn read_with_retry(&self, name: &str) -> Vec<u8> {
        let read = retry_on_errno(&[libc::ETIMEDOUT], || self.read(name));
        read.unwrap_or_else(|e| panic!("{name}: {e}\n{}", self.device.log()))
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
