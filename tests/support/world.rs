//! A server, and devices that mount its project.

use super::proxy::Proxy;
use super::server::{LineProcess, Place, Server};
use super::{lacking, process, repeated, scaled, skip};
use larder_testkit::Random;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

/// One mebibyte.
pub const MIB: usize = 1 << 20;
/// Time limit of one round of a test, in seconds: a little less than that of nextest.
const LIMIT_S: u64 = 550;
/// Time limit for sending all changes, in seconds.
const SENT_S: &str = "240";
/// The same for the command that waits for it.
const PUSHED_S: u64 = 270;
/// Error codes for an item that was removed or replaced after its folder was listed. A device does that while
/// it receives changes.
const REMOVED: [i32; 4] = [libc::ENOENT, libc::ENOTDIR, libc::EISDIR, libc::ESTALE];

/// Returns the time limit of a device's mount, in seconds.
fn limit_s() -> u64 {
    LIMIT_S * scaled(1)
}

/// A server, and the proxy in front of it.
pub struct World {
    pub home: Place,
    pub server: Option<Server>,
    pub proxy: Proxy,
    random: RefCell<Random>,
}

/// A device that mounts the server's project.
pub struct Device {
    pub place: Place,
    pub running: Option<Server>,
}

impl World {
    pub fn new() -> Option<World> {
        Self::over(Place::new)
    }

    /// Does the same as [`World::new`], with a configuration file for the server.
    pub fn configured(toml: &str) -> Option<World> {
        Self::over(|| Place::new().configured(toml))
    }

    fn over(place: impl FnOnce() -> Place) -> Option<World> {
        if let Some(why) = lacking(true, &[]) {
            skip(&why);
            return None;
        }
        Some(Self::at(place()))
    }

    /// Starts a server in this place. The machine must be able to mount.
    pub fn at(home: Place) -> World {
        let server = home.start();
        let proxy = Proxy::start(server.address());
        World { home, server: Some(server), proxy, random: RefCell::new(Random::seeded()) }
    }

    pub fn device(&self) -> Device {
        self.device_with(&[])
    }

    /// Does the same as [`World::device`], with further arguments for `larder mount`.
    pub fn device_with(&self, arguments: &[&str]) -> Device {
        let place = Place::new().mounted(limit_s()).with(arguments);
        place.log_in(self.proxy.address());
        let mut device = Device { place, running: None };
        device.mount(self);
        // List the folder once, so that the device knows its names, whatever happens next.
        fs::read_dir(device.place.mount()).expect("the folder is listed").for_each(drop);
        device
    }

    /// Starts a device of the user `guest`, who gets this role.
    pub fn device_of(&self, role: &str) -> Device {
        let guest = ["user", "add", "guest", "--role", role, "--password-stdin"];
        process::start(&mut self.home.command(&guest)).feed(b"of the guest").finish(60).ok();
        let place = Place::new().mounted(limit_s());
        place.log_in_as(self.proxy.address(), ["guest", "of the guest"]);
        let mut device = Device { place, running: None };
        device.mount(self);
        device
    }

    /// Returns bytes that occur nowhere else.
    pub fn random_bytes(&self, len: usize) -> Vec<u8> {
        self.random.borrow_mut().bytes(len)
    }

    pub fn server(&self) -> &Server {
        self.server.as_ref().expect("the server runs")
    }

    /// Cuts the connection to the server.
    pub fn cut(&self) {
        self.proxy.redirect(None);
    }

    pub fn mend(&self) {
        self.proxy.redirect(Some(self.server().address()));
    }

    pub fn server_dies(&mut self) {
        self.cut();
        self.server.take().expect("the server runs").kill();
        self.server = Some(self.home.start());
        self.mend();
    }

    pub fn get(&self, path: &str) -> Vec<u8> {
        self.server().client().ok("GET", &format!("/dav/home/{path}"), &[], b"").body
    }

    pub fn end(mut self, devices: Vec<Device>) {
        devices.into_iter().for_each(Device::stop);
        self.server.take().expect("the server runs").stop();
        self.home.assert_no_panic();
    }
}

impl Device {
    #[track_caller]
    pub fn mount(&mut self, world: &World) {
        let attached = self.place.mount_home(world.proxy.address());
        self.running = Some(attached.unwrap_or_else(|why| panic!("{why}\n{}", self.place.log())));
    }

    /// Stops the device cleanly.
    pub fn stop(mut self) {
        self.running.take().expect("the device runs").stop();
        self.place.assert_no_panic();
    }

    /// Kills the device with SIGKILL.
    pub fn dies(&mut self) {
        self.running.take().expect("the device runs").kill();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.place.mount().join(name)
    }

    pub fn write(&self, name: &str, content: &[u8]) {
        fs::write(self.path(name), content).unwrap_or_else(|e| panic!("{name}: {e}\n{}", self.place.log()));
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap_or_else(|e| panic!("{name}: {e}\n{}", self.place.log()))
    }

    /// Waits until all changes are sent.
    #[track_caller]
    pub fn push(&self) {
        push(&self.place);
    }

    /// Returns the output of `larder admin push`.
    pub fn not_sent(&self) -> Value {
        let mount = self.place.mount().display().to_string();
        self.place.json(&["admin", "push", &mount], 30)
    }

    pub fn waiting(&self) -> u64 {
        self.not_sent()["changes"].as_u64().expect("there is a number")
    }

    /// Returns the names in the mount, sorted.
    pub fn names(&self) -> Vec<String> {
        let listed = fs::read_dir(self.place.mount()).expect("the folder is listed");
        let name = |entry: std::io::Result<fs::DirEntry>| entry.expect("the entry is readable").file_name();
        let mut names: Vec<String> = listed.map(|e| name(e).into_string().expect("it is UTF-8")).collect();
        names.sort();
        names
    }

    /// Returns the names and contents of the files at the top of the mount, sorted. Begins again if one is
    /// removed meanwhile.
    pub fn contents(&self) -> Vec<(String, Vec<u8>)> {
        let content = |name: String| fs::read(self.path(&name)).map(|body| (name, body));
        let read = || self.names().into_iter().map(content).collect();
        repeated(&REMOVED, read).unwrap_or_else(|e| panic!("{e}\n{}", self.place.log()))
    }
}

/// Waits until a device has sent all changes.
#[track_caller]
pub fn push(device: &Place) {
    let mount = device.mount().display().to_string();
    let pushed = device.run(&["admin", "push", &mount, "--wait", "--timeout", SENT_S], PUSHED_S);
    assert_eq!(pushed.code(), 0, "{pushed}\n{}", device.log());
}

/// Publishes `folder` in `home/shared`, and waits until the process is ready.
pub fn publish(owner: &Place, folder: &Path) -> LineProcess {
    publish_with(owner, folder, &[])
}

/// Does the same as [`publish`], with further arguments.
pub fn publish_with(owner: &Place, folder: &Path, arguments: &[&str]) -> LineProcess {
    let mut command = owner.command(&["publish"]);
    let process = LineProcess::start(command.args(arguments).arg(folder).arg("home/shared"));
    while !process.line(60).starts_with("Ready") {}
    process
}

/// Returns every path below `top`, with its `attributes` and its content. Begins again if an item is removed
/// meanwhile.
#[track_caller]
pub fn described(top: &Path, attributes: fn(&Metadata) -> String) -> BTreeMap<PathBuf, String> {
    repeated(&REMOVED, || described_once(top, attributes)).expect("all items are readable")
}

fn described_once(top: &Path, attributes: fn(&Metadata) -> String) -> io::Result<BTreeMap<PathBuf, String>> {
    let mut found = BTreeMap::new();
    let mut folders = vec![top.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            let data = path.symlink_metadata()?;
            let what = if data.is_dir() {
                folders.push(path.clone());
                String::new()
            } else if data.is_symlink() {
                fs::read_link(&path)?.display().to_string()
            } else {
                blake3::hash(&fs::read(&path)?).to_string()
            };
            let line = format!("{} {what}", attributes(&data));
            found.insert(path.strip_prefix(top).expect("the path is below the folder").to_path_buf(), line);
        }
    }
    Ok(found)
}
