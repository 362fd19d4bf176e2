//! A server, two devices with a proxy each, and the faults that are injected into all of them.

use crate::support::disk::SmallDisk;
use crate::support::http::Client;
use crate::support::is_root;
use crate::support::process::signal;
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Server, TestEnv};
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Small caches, so that fetched data is evicted again, and a short deadline for readers.
const DEVICE_ARGS: [&str; 6] = [
    "--reader-deadline",
    "5",
    "--cache-size",
    "64MiB",
    "--cache-mib",
    "8",
];
/// Possible offsets of the server's clock from the true time, in seconds.
const OFFSETS_S: [i64; 3] = [-3600, 0, 3600];
/// Maximum pause between two faults, and maximum length of a fault, in milliseconds.
const MAX_PAUSE_MS: u64 = 1500;
/// Time limit of commands after the last fault, in seconds.
const COMMAND_TIMEOUT_S: u64 = 180;

/// A device.
pub struct Device {
    pub env: TestEnv,
    pub proxy: Proxy,
    running: Option<Server>,
    /// The disk that holds the data directory, if the test can fill it.
    disk: Option<SmallDisk>,
}

/// All machines.
pub struct World {
    pub server_env: TestEnv,
    pub devices: [Device; 2],
    server: Option<Server>,
    /// The proxy of the WebDAV client.
    dav: Proxy,
    random: Random,
    /// Number of injected faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// True if the faults include restoring files on the server. Such a restore can conflict with a
    /// change on a device.
    pub allow_restores: bool,
    /// Offset of the server's clock from the clocks of the devices, in seconds.
    pub offset_s: i64,
    /// The upload limit of the devices between faults.
    upload_limit: &'static str,
}

fn pause(duration: Duration) {
    let (_sender, never) = mpsc::channel::<()>();
    let _ = never.recv_timeout(duration);
}

impl World {
    /// Starts all machines. Mounts may last for `limit_s` seconds.
    pub fn new(seed: u64, limit_s: u64) -> World {
        let mut random = Random::new(seed);
        let offset_s = OFFSETS_S[random.below(3) as usize];
        let (clock, server_env) = TestEnv::new().with_mount(limit_s).with_clock();
        clock.set(offset_s);
        let server = server_env.start();
        let devices = [true, false].map(|is_small| {
            let proxy = Proxy::start(server.address());
            let env = TestEnv::new().with_mount(limit_s).with_args(&DEVICE_ARGS);
            let disk = (is_small && is_root()).then(|| SmallDisk::mount(env.data_dir()));
            if let Some(disk) = &disk {
                disk.grow();
            }
            env.log_in(proxy.address());
            Device {
                env,
                proxy,
                running: None,
                disk,
            }
        });
        let dav = Proxy::start(server.address());
        let faults = BTreeMap::new();
        let mut world = World {
            server_env,
            devices,
            server: Some(server),
            dav,
            random,
            faults,
            allow_restores: true,
            offset_s,
            upload_limit: "auto",
        };
        world.devices.iter_mut().for_each(Device::mount);
        world
    }

    /// Returns a WebDAV client that keeps working after the server was killed and restarted.
    pub fn client(&self) -> Client {
        Client::new(self.dav.address(), "admin", PASSWORD)
    }

    /// Sets the upload limit of both devices.
    pub fn set_upload_limit(&mut self, limit: &'static str) {
        self.upload_limit = limit;
        for device in &self.devices {
            assert!(device.larder(&["limit", "--up", limit]));
        }
    }

    fn server(&self) -> &Server {
        self.server.as_ref().expect("the server is running")
    }

    fn set_server_reachable(&self, is_reachable: bool) {
        let target = is_reachable.then(|| self.server().address());
        self.devices
            .iter()
            .map(|device| &device.proxy)
            .chain([&self.dav])
            .for_each(|proxy| proxy.redirect(target));
    }

    /// Injects one fault after another for this long.
    pub fn inject_faults(&mut self, duration: Duration) {
        let started = Instant::now();
        while started.elapsed() < duration {
            pause(Duration::from_millis(50 + self.random.below(MAX_PAUSE_MS)));
            let fault = self.fault();
            *self.faults.entry(fault).or_default() += 1;
        }
    }

    fn fault(&mut self) -> &'static str {
        let device_index = self.random.below(2) as usize;
        let duration = Duration::from_millis(50 + self.random.below(MAX_PAUSE_MS));
        match self.random.below(14) {
            0 => {
                self.set_server_reachable(false);
                self.server.take().expect("the server is running").kill();
                pause(duration / 4);
                self.server = Some(self.server_env.start());
                self.set_server_reachable(true);
                "server killed"
            }
            1 | 2 => {
                self.devices[device_index]
                    .running
                    .take()
                    .expect("the device is running")
                    .kill();
                pause(duration / 4);
                self.devices[device_index].mount();
                "device killed"
            }
            3 => {
                suspend(self.server().id(), duration);
                "server stopped"
            }
            4 => {
                suspend(self.devices[device_index].id(), duration);
                "device stopped"
            }
            5 | 6 => {
                let target = Some(self.server().address());
                let proxy = &self.devices[device_index].proxy;
                proxy.redirect(None);
                pause(duration * 2);
                proxy.redirect(target);
                "link cut"
            }
            7 => {
                let proxy = &self.devices[device_index].proxy;
                proxy.pause_at(Some(proxy.bytes_to_devices()));
                pause(duration * 2);
                proxy.pause_at(None);
                "link black-holed"
            }
            8 => {
                let device = &self.devices[device_index];
                let was_limited =
                    device.larder(&["limit", "--down", "512KiB/s", "--up", "512KiB/s"]);
                pause(duration * 2);
                let was_unlimited =
                    device.larder(&["limit", "--down", "off", "--up", self.upload_limit]);
                if was_limited && was_unlimited {
                    "link slow"
                } else {
                    "limit that failed"
                }
            }
            9 => {
                let collected = self.server_env.run(&["admin", "gc"], COMMAND_TIMEOUT_S);
                if collected.code() == 0 {
                    "collection"
                } else {
                    "collection that failed"
                }
            }
            10 | 11 => {
                let Some(disk) = &self.devices[0].disk else {
                    return "no disk to fill";
                };
                let is_full = disk.fill();
                pause(duration * 2);
                disk.grow();
                if is_full {
                    "disk full"
                } else {
                    "disk nearly full"
                }
            }
            _ if !self.allow_restores => "nothing",
            _ => {
                let top = self.random.below(5);
                let name = super::author::NAMES[self.random.below(8) as usize];
                let restored = self
                    .server_env
                    .run(&["restore", &format!("/D{top}/{name}")], COMMAND_TIMEOUT_S);
                if restored.code() == 0 {
                    "restore"
                } else {
                    "restore of nothing"
                }
            }
        }
    }

    /// Stops all machines cleanly. Afterwards the data directory of the server is not in use.
    pub fn shut_down(&mut self) {
        for device in &mut self.devices {
            device.running.take().expect("the device is running").stop();
            device.env.assert_no_panic();
        }
        self.server.take().expect("the server is running").stop();
        self.server_env.assert_no_panic();
    }
}

/// Stops a process for a while with SIGSTOP.
fn suspend(id: i32, duration: Duration) {
    signal(id, libc::SIGSTOP);
    pause(duration * 2);
    signal(id, libc::SIGCONT);
}

impl Device {
    #[track_caller]
    fn mount(&mut self) {
        let attached = self
            .env
            .mount_project(&format!("http://{}/", self.proxy.address()));
        self.running =
            Some(attached.unwrap_or_else(|reason| panic!("{reason}\n{}", self.env.log())));
    }

    fn id(&self) -> i32 {
        self.running.as_ref().expect("the device is running").id()
    }

    /// Returns the folder of the project `home`.
    pub fn project_root(&self) -> PathBuf {
        self.env.project_root()
    }

    /// Runs a `larder` command with the project's folder as its first argument. Returns true if
    /// it succeeded.
    fn larder(&self, arguments: &[&str]) -> bool {
        let mount = self.project_root().display().to_string();
        let (first, rest) = arguments.split_first().expect("there is a command");
        self.env
            .run(
                &[&[*first, mount.as_str()], rest].concat(),
                COMMAND_TIMEOUT_S,
            )
            .code()
            == 0
    }

    /// Returns the number of changes that are not sent.
    pub fn unsent_changes(&self) -> u64 {
        let mount = self.project_root().display().to_string();
        self.env.json(&["push", &mount], 60)["changes"]
            .as_u64()
            .expect("the value is a number")
    }

    /// Accepts the files that a full disk has cut short, as the device's problem advises. For
    /// example, git leaves a temporary object behind when it cannot write it.
    pub fn accept_incomplete_files(&self) {
        let mount = self.project_root().display().to_string();
        let mut accepted = Vec::new();
        loop {
            let pushed = self.env.run(&["push", &mount, "--json"], 60);
            let status: serde_json::Value =
                serde_json::from_str(&pushed.stdout).unwrap_or_default();
            let mut problems = status["device_problems"].as_array().into_iter().flatten();
            let Some(problem) = problems.find(|problem| problem["code"] == "incomplete") else {
                return;
            };

            let path = format!(
                "{mount}{}",
                problem["subject"].as_str().expect("it is a path")
            );
            assert!(!accepted.contains(&path), "{path} is still incomplete");
            crate::support::process::ok("touch", &["-c", &path], 60);
            accepted.push(path);
        }
    }

    /// Sends all changes. A long round leaves thousands, so this waits as long as their number
    /// keeps falling.
    ///
    /// # Errors
    /// A description of what is not sent.
    pub fn push(&self) -> Result<(), String> {
        let mount = self.project_root().display().to_string();
        let limit = (COMMAND_TIMEOUT_S - 60).to_string();
        let wait = ["push", &mount, "--wait", "--timeout", &limit];

        let mut unsent = self.unsent_changes();
        loop {
            let pushed = self.env.run(&wait, COMMAND_TIMEOUT_S);
            let status = self.env.json(&["push", &mount], 60);
            match (pushed.code(), status["changes"].as_u64()) {
                (0, Some(0)) => return Ok(()),
                (1.., Some(left)) if left < unsent && status["error"].is_null() => unsent = left,
                _ => return Err(format!("not sent: {status}\n{pushed}")),
            }
        }
    }
}
