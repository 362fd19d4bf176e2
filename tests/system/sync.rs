//! Tests `larder sync` with a real server. `larder-sync/tests/suite/folder` tests the same with a server in
//! the test process.

#![cfg(target_os = "linux")]

mod bisync;
mod caseless_disk;
mod deaths;
mod durable;
mod fat_names;
mod names;
mod overlay;
mod times;
mod tree;
mod unison;
mod watch;
mod writes;

use crate::support::disk::{SmallDisk, text};
use crate::support::mount::can_mount;
use crate::support::process::{self, Finished};
use crate::support::proxy::Proxy;
use crate::support::server::{Place, Server};
use crate::support::{is_root, lacking, skip};
use caseless_disk::CaselessDisk;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

/// The folder at the server, and its address for other clients.
const REMOTE: &str = "home/docs";
const DAV: &str = "/dav/home/docs";
/// Maximum seconds of a run.
const LIMIT_S: u64 = 120;

/// A device with a folder that it synchronises.
struct Device {
    place: Place,
}

impl Device {
    /// Returns a device of the server at `address`.
    fn new(address: SocketAddr) -> Self {
        let place = Place::new();
        place.log_in(address);
        fs::create_dir(place.path("folder")).expect("the folder is created");
        Self { place }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.place.path("folder").join(path)
    }

    fn command(&self, options: &[&str]) -> Command {
        let folder = self.path("");
        self.place.command(&[&["sync", text(&folder), REMOTE], options].concat())
    }

    fn run(&self, options: &[&str]) -> Finished {
        process::run(&mut self.command(options), LIMIT_S)
    }

    /// Synchronises everything, and returns what was done.
    #[track_caller]
    fn sync(&self, options: &[&str]) -> Value {
        let done = self.run(&[options, &["--json"]].concat()).ok();
        serde_json::from_str(&done.stdout).unwrap_or_else(|e| panic!("invalid JSON ({e}): {done}"))
    }

    fn write(&self, path: &str, content: &str) {
        fs::write(self.path(path), content).expect("the file is written");
    }

    #[track_caller]
    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
    }
}

/// Panics unless both devices have the same files.
#[track_caller]
fn assert_same(one: &Device, other: &Device) {
    let own = ["-x", ".larder-sync*", "-x", ".larder-trash"];
    let [one, other] = [one, other].map(|device| device.path(""));
    let arguments = [&["-r", "--no-dereference"], &own[..], &[text(&one), text(&other)]].concat();
    process::ok("diff", &arguments, LIMIT_S);
}

#[test]
fn a_folder_and_its_server_get_each_others_changes() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    device.write("a", "from here");
    let planned = device.sync(&["--dry-run"]);
    assert_eq!(planned, json!([{ "step": "send", "path": "a", "to": null }]));
    assert_eq!(device.sync(&[])["sent"], 1);
    assert_eq!(client.ok("GET", &format!("{DAV}/a"), &[], b"").text(), "from here");

    client.ok("PUT", &format!("{DAV}/b"), &[], b"from there");
    fs::rename(device.path("a"), device.path("moved")).expect("the file is renamed");
    let done = device.sync(&[]);
    assert_eq!([&done["received"], &done["renamed"], &done["sent_bytes"]], [1, 1, 0]);
    assert_eq!(device.read("b"), "from there");
    assert_eq!(client.ok("GET", &format!("{DAV}/moved"), &[], b"").text(), "from here");
    assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");

    fs::remove_file(device.path("b")).expect("the file is removed");
    assert_eq!(device.sync(&["--keep-deleted"])["kept"], 1);
    client.ok("GET", &format!("{DAV}/b"), &[], b"");
    assert_eq!(device.sync(&[])["deleted"], 1);
    assert_eq!(client.send("GET", &format!("{DAV}/b"), &[], b"").expect("the server answers").status, 404);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn log_ins_and_caches_stay_on_their_machine() {
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    let home = device.place.path("home");
    let private = [".config/larder/servers", ".local/share/larder-devices"];
    fs::create_dir_all(home.join(private[1]).join("host/home")).expect("the folder is created");
    fs::write(home.join("letter"), "from here").expect("the file is written");
    device.place.run(&["sync", text(&home), "home/all"], LIMIT_S).ok();
    let mut client = server.client();
    assert_eq!(client.ok("GET", "/dav/home/all/letter", &[], b"").text(), "from here");
    for folder in private {
        let found = client.send("GET", &format!("/dav/home/all/{folder}/"), &[], b"");
        assert_eq!(found.expect("the server answers").status, 404, "{folder}");
    }
    server.stop();
    place.assert_no_panic();
}

#[test]
fn conflicts_of_a_folder_are_listed_and_settled() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    device.write("a.txt", "old");
    device.sync(&[]);
    device.write("a.txt", "device");
    client.ok("PUT", &format!("{DAV}/a.txt"), &[], b"server");
    assert_eq!(device.sync(&[])["conflicts"], json!(["a.txt"]));
    assert_eq!(device.read("a.txt"), "server");

    let folder = device.path("");
    let listed = device.place.json(&["conflicts", text(&folder)], LIMIT_S);
    assert_eq!(listed.as_array().map(Vec::len), Some(1), "{listed}");
    let file = device.path("a.txt");
    device.place.json(&["conflicts", text(&file), "--keep", "local"], LIMIT_S);
    assert_eq!(device.read("a.txt"), "device");
    assert_eq!(device.place.json(&["conflicts", text(&folder)], LIMIT_S), json!([]));
    device.sync(&[]);
    assert_eq!(client.ok("GET", &format!("{DAV}/a.txt"), &[], b"").text(), "device");
}

#[test]
fn a_restored_server_is_refused_until_the_user_agrees() {
    let place = Place::new();
    let server = place.start();
    let proxy = Proxy::start(server.address());
    let device = Device::new(proxy.address());
    device.write("a", "a");
    device.sync(&[]);
    server.stop();
    let [data, backup] = [place.data(), place.path("backup")];
    process::ok("cp", &["-a", text(&data), text(&backup)], LIMIT_S);

    let server = place.start();
    proxy.redirect(Some(server.address()));
    device.write("b", "b");
    device.sync(&[]);
    server.stop();
    fs::remove_dir_all(&data).expect("the folder is removed");
    fs::rename(&backup, &data).expect("the backup is restored");
    let server = place.start();
    proxy.redirect(Some(server.address()));

    let refused = device.run(&[]);
    assert!(refused.code() == 1 && refused.stderr.contains("--start-over"), "{refused}");
    assert_eq!(device.sync(&["--start-over"])["deleted"], 0);
    assert_eq!(device.read("b"), "b");
    assert_eq!(server.client().ok("GET", &format!("{DAV}/b"), &[], b"").text(), "b");
}

#[test]
fn starting_over_needs_no_ids_that_the_server_has_forgotten() {
    let place = Place::new();
    let server = place.start();
    let proxy = Proxy::start(server.address());
    let device = Device::new(proxy.address());
    server.stop();
    let [data, backup] = [place.data(), place.path("backup")];
    process::ok("cp", &["-a", text(&data), text(&backup)], LIMIT_S);

    let server = place.start();
    proxy.redirect(Some(server.address()));
    // A server expects one new range of ids per minute, and accepts those up to now after a restore.
    for name in ["a", "b", "c", "d"] {
        let other = Device::new(proxy.address());
        other.write(name, name);
        other.sync(&[]);
    }
    device.write("own", "own");
    device.sync(&[]);
    server.stop();
    fs::remove_dir_all(&data).expect("the folder is removed");
    fs::rename(&backup, &data).expect("the backup is restored");
    let server = place.start();
    proxy.redirect(Some(server.address()));
    device.sync(&["--start-over"]);
    assert_eq!(server.client().ok("GET", &format!("{DAV}/own"), &[], b"").text(), "own");
}

#[test]
fn wrong_bytes_never_become_a_file() {
    let place = Place::new();
    let server = place.start();
    let proxy = Proxy::start(server.address());
    let device = Device::new(proxy.address());
    device.sync(&[]);
    let content = "0123456789".repeat(20_000);
    server.client().ok("PUT", &format!("{DAV}/a"), &[], content.as_bytes());
    proxy.corrupt_content(true);
    let done = device.run(&[]);
    assert!(done.code() != 0 && !device.path("a").exists(), "{done}");
    proxy.corrupt_content(false);
    device.sync(&[]);
    assert_eq!(device.read("a"), content);
}

/// Returns `command` as another program runs it, with these options.
fn limited_by(program: &str, options: &[&str], command: &Command) -> Command {
    let mut limited = Command::new(program);
    limited.args(options).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => limited.env(name, value),
            None => limited.env_remove(name),
        };
    }
    limited
}

#[test]
fn many_files_arrive_with_few_open_ones() {
    let place = Place::new();
    let server = place.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    (0..300).for_each(|number| one.write(&number.to_string(), "a"));
    one.sync(&[]);
    process::run(&mut limited_by("prlimit", &["--nofile=200"], &other.command(&[])), LIMIT_S).ok();
    assert_same(&one, &other);
}

/// Runs `larder sync` as a user who may not read everything, which root may.
fn run_as_user(device: &Device, options: &[&str]) -> Finished {
    let mut command = device.command(options);
    if is_root() {
        command = limited_by("setpriv", &["--bounding-set=-dac_override,-dac_read_search"], &command);
    }
    process::run(&mut command, LIMIT_S)
}

/// Runs `larder sync` on a folder that cannot be read for the reason `why`.
#[track_caller]
fn assert_kept_if_unreadable(device: &Device, server: &Server, why: &str) {
    fs::create_dir(device.path("secret")).expect("the folder is created");
    device.write("secret/a", "a");
    device.write("b", "b");
    device.sync(&[]);
    // This leaves only a new time there.
    for method in ["PUT", "DELETE"] {
        server.client().ok(method, &format!("{DAV}/secret/passing"), &[], b"");
    }
    fs::set_permissions(device.path("secret"), fs::Permissions::from_mode(0o000))
        .expect("the mode is changed");
    let done = run_as_user(device, &["--max-delete", "100"]);
    let reported = format!("Not synchronised: secret: {why}");
    assert!(done.code() == 1 && done.stdout.contains(&reported), "{done}");
    server.client().ok("GET", &format!("{DAV}/secret/a"), &[], b"");
    // The folder can be removed with the test's other files.
    fs::set_permissions(device.path("secret"), fs::Permissions::from_mode(0o700))
        .expect("the mode is changed");
}

#[test]
fn an_unreadable_folder_is_not_taken_for_a_deleted_one() {
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    assert_kept_if_unreadable(&device, &server, "Permission denied");
}

#[test]
fn a_file_arrives_in_a_folder_that_cannot_be_read() {
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    let inbox = device.path("inbox");
    fs::create_dir(&inbox).expect("the folder is created");
    device.sync(&[]);
    server.client().ok("PUT", &format!("{DAV}/inbox/a"), &[], b"a");
    fs::set_permissions(&inbox, fs::Permissions::from_mode(0o300)).expect("the mode is changed");
    let done = run_as_user(&device, &[]);
    assert!(done.stdout.contains("received 1 "), "{done}");
    fs::set_permissions(&inbox, fs::Permissions::from_mode(0o700)).expect("the mode is changed");
    assert_eq!(device.read("inbox/a"), "a");
}

#[test]
fn a_damaged_folder_is_not_taken_for_a_deleted_one() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    let _disk = CaselessDisk::mount(&device.place.path("disk"), &device.path(""));
    assert_kept_if_unreadable(&device, &server, "Input/output error");
}

#[test]
fn a_full_disk_loses_nothing_and_a_later_run_goes_on() {
    if let Some(why) = lacking(false, &["mount", "umount"]) {
        return skip(&why);
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let place = Place::new();
    let server = place.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    let disk = SmallDisk::mount(other.path(""));
    one.write("large", "old");
    one.sync(&[]);
    other.sync(&[]);
    assert!(disk.fill(), "the disk has almost no room left");
    one.write("large", &"new".repeat(100_000));
    (0..100).for_each(|number| one.write(&number.to_string(), &"content".repeat(1000)));
    one.sync(&[]);
    let done = other.run(&[]);
    assert!(done.code() == 1 && done.stdout.contains("Not synchronised: large"), "{done}");
    assert_eq!(other.read("large"), "old");
    disk.grow();
    other.sync(&[]);
    assert_same(&one, &other);
}

#[test]
fn a_long_run_shows_its_progress_on_a_terminal() {
    if let Some(why) = lacking(false, &["script"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    fs::write(device.path("film"), larder_testkit::Random::seeded().bytes(3 << 20)).expect("it is written");
    let slow = device.command(&["--limit-up", "1MiB/s"]);
    let done = process::run(&mut process::on_terminal(&slow), LIMIT_S).ok();
    assert!(done.stdout.contains("Synchronising"), "{done}");
}
