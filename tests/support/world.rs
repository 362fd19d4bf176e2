//! A server, and devices that mount its project.

use super::proxy::Proxy;
use super::server::{LineProcess, Server, TestEnv};
use super::{missing_requirement, process, retry_on_errno, scaled, skip};
use larder_testkit::Random;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// One mebibyte.
pub const MIB: usize = 1 << 20;
/// Time limit for one round of a test, in seconds: slightly less than nextest's timeout.
const ROUND_TIMEOUT_SECS: u64 = 550;
/// Time limit for sending all changes, in seconds.
const PUSH_TIMEOUT_SECS: &str = "240";
/// Time limit for the `larder push --wait` process, in seconds.
const PUSH_PROCESS_TIMEOUT_SECS: u64 = 270;
/// Error codes for an item that was removed or replaced after its folder was listed, which happens
/// while a device applies remote changes.
const CONCURRENT_REMOVAL_ERRNOS: [i32; 4] =
    [libc::ENOENT, libc::ENOTDIR, libc::EISDIR, libc::ESTALE];

/// Returns the time limit of a device's mount, in seconds.
fn mount_timeout_secs() -> u64 {
    ROUND_TIMEOUT_SECS * scaled(1)
}

/// A server, and the proxy in front of it.
pub struct World {
    pub server_env: TestEnv,
    pub server: Option<Server>,
    pub proxy: Proxy,
    random: RefCell<Random>,
}

/// A device that mounts the server's project.
pub struct Device {
    pub env: TestEnv,
    pub process: Option<Server>,
}

impl World {
    pub fn new() -> Option<World> {
        Self::start_or_skip(TestEnv::new)
    }

    fn start_or_skip(env: impl FnOnce() -> TestEnv) -> Option<World> {
        if let Some(reason) = missing_requirement(true, &[]) {
            skip(&reason);
            return None;
        }
        Some(Self::start_in(env()))
    }

    /// Starts a server in `server_env`. The machine must support FUSE mounts.
    pub fn start_in(server_env: TestEnv) -> World {
        let server = server_env.start();
        let proxy = Proxy::start(server.address());
        World {
            server_env,
            server: Some(server),
            proxy,
            random: RefCell::new(Random::seeded()),
        }
    }

    pub fn device(&self) -> Device {
        self.device_with_args(&[])
    }

    /// Like [`World::device`], with extra arguments for `larder mount`.
    pub fn device_with_args(&self, arguments: &[&str]) -> Device {
        let env = TestEnv::new()
            .with_mount(mount_timeout_secs())
            .with_args(arguments);
        env.log_in(self.proxy.address());
        let mut device = Device { env, process: None };
        device.mount(self);
        // List the folder once, so that the device has its entries cached whatever happens next.
        fs::read_dir(device.env.project_root())
            .expect("the folder is listed")
            .for_each(drop);
        device
    }

    /// Creates the user `add_user_args` with `role`, and starts a device logged in as that user.
    pub fn device_with_role(&self, role: &str) -> Device {
        let add_user_args = ["user", "add", "guest", "--role", role, "--password-stdin"];
        process::start(&mut self.server_env.command(&add_user_args))
            .feed(b"of the guest")
            .finish(60)
            .ok();
        let env = TestEnv::new().with_mount(mount_timeout_secs());
        env.log_in_as(self.proxy.address(), ["guest", "of the guest"]);
        let mut device = Device { env, process: None };
        device.mount(self);
        device
    }

    /// Returns unique random bytes.
    pub fn random_bytes(&self, len: usize) -> Vec<u8> {
        self.random.borrow_mut().bytes(len)
    }

    pub fn server(&self) -> &Server {
        self.server.as_ref().expect("the server is running")
    }

    /// Cuts the connection to the server.
    pub fn disconnect(&self) {
        self.proxy.redirect(None);
    }

    pub fn reconnect(&self) {
        self.proxy.redirect(Some(self.server().address()));
    }

    pub fn crash_and_restart_server(&mut self) {
        self.disconnect();
        self.server.take().expect("the server is running").kill();
        self.server = Some(self.server_env.start());
        self.reconnect();
    }

    pub fn get(&self, path: &str) -> Vec<u8> {
        self.server()
            .client()
            .ok("GET", &format!("/dav/home/{path}"), &[], b"")
            .body
    }

    pub fn shut_down(mut self, devices: Vec<Device>) {
        devices.into_iter().for_each(Device::stop);
        self.server.take().expect("the server is running").stop();
        self.server_env.assert_no_panic();
    }
}

impl Device {
    #[track_caller]
    pub fn mount(&mut self, world: &World) {
        let mounted = self.env.mount_home(world.proxy.address());
        self.process =
            Some(mounted.unwrap_or_else(|reason| panic!("{reason}\n{}", self.env.log())));
    }

    /// Stops the device cleanly.
    pub fn stop(mut self) {
        self.process.take().expect("the device is running").stop();
        self.env.assert_no_panic();
    }

    /// Kills the device with SIGKILL.
    pub fn kill(&mut self) {
        self.process.take().expect("the device is running").kill();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.env.project_root().join(name)
    }

    pub fn write(&self, name: &str, content: &[u8]) {
        fs::write(self.path(name), content)
            .unwrap_or_else(|e| panic!("{name}: {e}\n{}", self.env.log()));
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap_or_else(|e| panic!("{name}: {e}\n{}", self.env.log()))
    }

    /// Waits until all changes are sent.
    #[track_caller]
    pub fn push(&self) {
        push(&self.env);
    }

    /// Returns the output of `larder push`.
    pub fn push_status(&self) -> Value {
        let mount = self.env.project_root().display().to_string();
        self.env.json(&["push", &mount], 30)
    }

    pub fn pending_changes(&self) -> u64 {
        self.push_status()["changes"]
            .as_u64()
            .expect("the value is a number")
    }

    /// Returns the names in the mount, sorted.
    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.env.project_root()).expect("the folder is listed");
        let name = |entry: std::io::Result<fs::DirEntry>| {
            entry.expect("the entry is readable").file_name()
        };
        let mut names: Vec<String> = entries
            .map(|e| name(e).into_string().expect("it is UTF-8"))
            .collect();
        names.sort();
        names
    }

    /// Returns the names and contents of the files in the root of the mount, sorted. Starts over if
    /// a file is removed concurrently.
    pub fn contents(&self) -> Vec<(String, Vec<u8>)> {
        let content = |name: String| fs::read(self.path(&name)).map(|body| (name, body));
        let read = || self.names().into_iter().map(content).collect();
        retry_on_errno(&CONCURRENT_REMOVAL_ERRNOS, read)
            .unwrap_or_else(|e| panic!("{e}\n{}", self.env.log()))
    }
}

/// Waits until a device has sent all changes.
#[track_caller]
pub fn push(device: &TestEnv) {
    let mount = device.project_root().display().to_string();
    let pushed = device.run(
        &["push", &mount, "--wait", "--timeout", PUSH_TIMEOUT_SECS],
        PUSH_PROCESS_TIMEOUT_SECS,
    );
    assert_eq!(pushed.code(), 0, "{pushed}\n{}", device.log());
}

/// Publishes `folder` in `home/shared`, and returns the device's process.
pub fn publish(host: &TestEnv, folder: &Path) -> LineProcess {
    publish_with(host, folder, &[])
}

/// Like [`publish`], with extra arguments.
pub fn publish_with(host: &TestEnv, folder: &Path, arguments: &[&str]) -> LineProcess {
    let mut command = host.command(&["publish"]);
    super::process::run(command.args(arguments).arg(folder).arg("home/shared"), 60).ok();
    run_folders(&mut host.command(&[]))
}

/// Makes `larder`, a command with only global options, the process that runs a device's folders, so
/// that the test can kill it.
pub fn run_folders(larder: &mut std::process::Command) -> LineProcess {
    larder.args(["folders", "start", "--foreground", "--stay"]);
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut process = LineProcess::start(larder);
    loop {
        let line = process.line(60);
        if line.starts_with("Ready") {
            return process;
        }

        // The running process makes way only once it has noticed the end of the last command.
        if line.starts_with("Another process") {
            assert!(Instant::now() < deadline, "{line}");
            process = LineProcess::start(larder);
        }
    }
}

/// Describes every path below `root` by its `attributes` and its content hash or link target.
/// Starts over if an item is removed concurrently.
#[track_caller]
pub fn snapshot_tree(
    root: &Path,
    attributes: fn(&Metadata) -> String,
) -> BTreeMap<PathBuf, String> {
    retry_on_errno(&CONCURRENT_REMOVAL_ERRNOS, || {
        try_snapshot_tree(root, attributes)
    })
    .expect("all items are readable")
}

fn try_snapshot_tree(
    root: &Path,
    attributes: fn(&Metadata) -> String,
) -> io::Result<BTreeMap<PathBuf, String>> {
    let mut snapshot = BTreeMap::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            let metadata = path.symlink_metadata()?;
            let content = if metadata.is_dir() {
                folders.push(path.clone());
                String::new()
            } else if metadata.is_symlink() {
                fs::read_link(&path)?.display().to_string()
            } else {
                blake3::hash(&fs::read(&path)?).to_string()
            };
            let line = format!("{} {content}", attributes(&metadata));
            snapshot.insert(
                path.strip_prefix(root)
                    .expect("the path is below the folder")
                    .to_path_buf(),
                line,
            );
        }
    }
    Ok(snapshot)
}
