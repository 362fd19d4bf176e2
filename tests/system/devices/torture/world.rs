//! A server, two devices with a proxy each, and the faults that are injected into all of them.

use crate::support::clock::Machine;
use crate::support::disk::SmallDisk;
use crate::support::http::Client;
use crate::support::is_root;
use crate::support::process::signal;
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Place, Server};
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Small caches, so that fetched data is evicted again, and a short deadline for readers.
const DEVICE: [&str; 6] = ["--reader-deadline", "5", "--cache-size", "64MiB", "--cache-mib", "8"];
/// Possible offsets of the server's clock from the true time, in seconds.
const OFFSETS_S: [i64; 3] = [-3600, 0, 3600];
/// Maximum pause between two faults, and maximum length of a fault, in milliseconds.
const PAUSE_MS: u64 = 1500;
/// Time limit of commands after the last fault, in seconds.
const CALM_S: u64 = 180;

/// A device.
pub struct Device {
    pub place: Place,
    pub proxy: Proxy,
    running: Option<Server>,
    /// The disk of its data directory, if that can become full.
    disk: Option<SmallDisk>,
}

/// All machines.
pub struct World {
    pub home: Place,
    pub devices: [Device; 2],
    server: Option<Server>,
    /// The proxy of the WebDAV client.
    dav: Proxy,
    random: Random,
    /// Number of injected faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// True if files are also restored at the server. A device can be in conflict with such a change.
    pub restores: bool,
    /// Offset of the server's clock from the clocks of the devices, in seconds.
    pub offset_s: i64,
}

fn pause(time: Duration) {
    let (_sender, never) = mpsc::channel::<()>();
    let _ = never.recv_timeout(time);
}

impl World {
    /// Starts all machines. Mounts may last for `limit_s` seconds.
    pub fn new(seed: u64, limit_s: u64) -> World {
        let mut random = Random::new(seed);
        let offset_s = OFFSETS_S[random.below(3) as usize];
        let (machine, home) = Machine::of(Place::new().mounted(limit_s));
        machine.set(offset_s);
        let server = home.start();
        let devices = [true, false].map(|is_small| {
            let proxy = Proxy::start(server.address());
            let place = Place::new().mounted(limit_s).with(&DEVICE);
            let disk = (is_small && is_root()).then(|| SmallDisk::mount(place.data()));
            if let Some(disk) = &disk {
                disk.grow();
            }
            place.log_in(proxy.address());
            Device { place, proxy, running: None, disk }
        });
        let dav = Proxy::start(server.address());
        let faults = BTreeMap::new();
        let mut world =
            World { home, devices, server: Some(server), dav, random, faults, restores: true, offset_s };
        world.devices.iter_mut().for_each(Device::mount);
        world
    }

    /// Returns a WebDAV client that keeps working after the server was killed and restarted.
    pub fn client(&self) -> Client {
        Client::new(self.dav.address(), "admin", PASSWORD)
    }

    fn server(&self) -> &Server {
        self.server.as_ref().expect("the server runs")
    }

    fn lead(&self, is_there: bool) {
        let target = is_there.then(|| self.server().address());
        self.devices
            .iter()
            .map(|device| &device.proxy)
            .chain([&self.dav])
            .for_each(|proxy| proxy.redirect(target));
    }

    /// Injects one fault after another for this long.
    pub fn inject_faults(&mut self, time: Duration) {
        let started = Instant::now();
        while started.elapsed() < time {
            pause(Duration::from_millis(50 + self.random.below(PAUSE_MS)));
            let fault = self.fault();
            *self.faults.entry(fault).or_default() += 1;
        }
    }

    fn fault(&mut self) -> &'static str {
        let which = self.random.below(2) as usize;
        let time = Duration::from_millis(50 + self.random.below(PAUSE_MS));
        match self.random.below(14) {
            0 => {
                self.lead(false);
                self.server.take().expect("the server runs").kill();
                pause(time / 4);
                self.server = Some(self.home.start());
                self.lead(true);
                "server killed"
            }
            1 | 2 => {
                self.devices[which].running.take().expect("the device runs").kill();
                pause(time / 4);
                self.devices[which].mount();
                "device killed"
            }
            3 => {
                stopped(self.server().id(), time);
                "server stopped"
            }
            4 => {
                stopped(self.devices[which].id(), time);
                "device stopped"
            }
            5 | 6 => {
                let target = Some(self.server().address());
                let proxy = &self.devices[which].proxy;
                proxy.redirect(None);
                pause(time * 2);
                proxy.redirect(target);
                "link cut"
            }
            7 => {
                let proxy = &self.devices[which].proxy;
                proxy.pause_at(Some(proxy.moved()));
                pause(time * 2);
                proxy.pause_at(None);
                "link black-holed"
            }
            8 => {
                let device = &self.devices[which];
                let is_slow = device.larder(&["limit", "--down", "512KiB/s", "--up", "512KiB/s"]);
                pause(time * 2);
                let is_fast = device.larder(&["limit", "--down", "off", "--up", "off"]);
                if is_slow && is_fast { "link slow" } else { "limit that failed" }
            }
            9 => {
                let collected = self.home.run(&["admin", "gc"], CALM_S);
                if collected.code() == 0 { "collection" } else { "collection that failed" }
            }
            10 | 11 => {
                let Some(disk) = &self.devices[0].disk else { return "no disk to fill" };
                let is_full = disk.fill();
                pause(time * 2);
                disk.grow();
                if is_full { "disk full" } else { "disk nearly full" }
            }
            _ if !self.restores => "nothing",
            _ => {
                let top = self.random.below(5);
                let name = super::author::NAMES[self.random.below(8) as usize];
                let restored = self.home.run(&["restore", &format!("/D{top}/{name}")], CALM_S);
                if restored.code() == 0 { "restore" } else { "restore of nothing" }
            }
        }
    }

    /// Stops all machines cleanly. Afterwards the data directory of the server is not in use.
    pub fn end(&mut self) {
        for device in &mut self.devices {
            device.running.take().expect("the device runs").stop();
            device.place.assert_no_panic();
        }
        self.server.take().expect("the server runs").stop();
        self.home.assert_no_panic();
    }
}

/// Stops a process for a while with SIGSTOP.
fn stopped(id: i32, time: Duration) {
    signal(id, libc::SIGSTOP);
    pause(time * 2);
    signal(id, libc::SIGCONT);
}

impl Device {
    #[track_caller]
    fn mount(&mut self) {
        let attached = self.place.mount_home(self.proxy.address());
        self.running = Some(attached.unwrap_or_else(|why| panic!("{why}\n{}", self.place.log())));
    }

    fn id(&self) -> i32 {
        self.running.as_ref().expect("the device runs").id()
    }

    /// Returns the mount point.
    pub fn top(&self) -> PathBuf {
        self.place.mount()
    }

    /// Runs a command for its mount. Returns true if it succeeded.
    fn larder(&self, arguments: &[&str]) -> bool {
        let mount = self.top().display().to_string();
        let (first, rest) = arguments.split_first().expect("there is a command");
        self.place.run(&[&[*first, mount.as_str()], rest].concat(), CALM_S).code() == 0
    }

    /// Returns the number of changes that are not sent.
    pub fn waiting(&self) -> u64 {
        let mount = self.top().display().to_string();
        self.place.json(&["admin", "push", &mount], 60)["changes"].as_u64().expect("there is a number")
    }

    /// Sends all changes.
    ///
    /// # Errors
    /// A description of what is not sent.
    pub fn push(&self) -> Result<(), String> {
        let mount = self.top().display().to_string();
        let limit = (CALM_S - 60).to_string();
        let pushed = self.place.run(&["admin", "push", &mount, "--wait", "--timeout", &limit], CALM_S);
        let left = self.place.json(&["admin", "push", &mount], 60);
        match (pushed.code(), left["changes"].as_u64()) {
            (0, Some(0)) => Ok(()),
            _ => Err(format!("not sent: {left}")),
        }
    }
}
