//! The main job of an owner: others mount the project, see a shared folder with real data, and open single
//! files of it, while the owner's machine pauses, dies and comes back.

use super::{pause_around, stored_bytes};
use crate::people::team::add_user;
use crate::support::process::ok;
use crate::support::proxy::Proxy;
use crate::support::remote::{MIB, errno};
use crate::support::server::{LineProcess, Place, Server};
use crate::support::world::push;
use crate::support::{is_scaled_up, lacking, scaled, skip, soon, within};
use larder_testkit::Random;
use larder_testkit::load::assert_within;
use rustix::fs::getxattr;
use rustix::io::Errno;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Time limit of a step and of all mounts, in seconds.
const LIMIT_S: u64 = 500;
/// A file of the toolchain that is read as a whole has at most this size.
const OPENED_MAX_BYTES: u64 = 100 * MIB;
/// Files that are at the server, and are read while the owner is away.
const OTHERS: usize = 20;
/// Size of the film that a member changes.
const FILM_BYTES: usize = 32 << 20;
/// What the member writes into it.
const EDIT: &[u8] = b"changed by a member";
/// Time for all of them on an idle machine. If each had to wait for the owner, it would take more than twice
/// as long.
const OTHERS_WITHIN: Duration = Duration::from_secs(40);

/// Returns the names in a folder.
fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("the folder is listed");
    entries.map(|entry| entry.expect("it is readable").file_name().to_string_lossy().into_owned()).collect()
}

/// A server, an owner behind a proxy, and a member with another account who has mounted the project.
struct World {
    home: Place,
    server: Server,
    proxy: Proxy,
    owner: Place,
    member: Place,
    mounted: Server,
}

impl World {
    /// Returns `None` if this machine cannot mount, or lacks one of `programs`.
    fn new(programs: &[&str]) -> Option<World> {
        Self::with_deadline("120", programs)
    }

    /// Does the same, with this `--reader-deadline` for the member, in seconds.
    fn with_deadline(deadline_s: &str, programs: &[&str]) -> Option<World> {
        if let Some(why) = lacking(true, programs) {
            skip(&why);
            return None;
        }
        let home = Place::new();
        let server = home.start();
        let proxy = Proxy::start(server.address());
        let owner = Place::new();
        owner.log_in(proxy.address());
        // These tests count and stall the owner's traffic, so the member must not fetch from it directly.
        let member =
            Place::new().mounted(LIMIT_S).with(&["--reader-deadline", deadline_s, "--peers", "false"]);
        member.log_in_as(server.address(), ["ben", &add_user(&home, "ben")]);
        let mounted = member.mount_home(server.address()).unwrap_or_else(|why| panic!("{why}"));
        Some(World { home, server, proxy, owner, member, mounted })
    }

    /// Publishes `folder`, and waits until the member sees all of it.
    fn publish(&self, folder: &Path) -> LineProcess {
        let mut command = self.owner.command(&["publish"]);
        let publisher = LineProcess::start(command.arg(folder).arg("home/shared"));
        let all = files(folder);
        let is_seen = || files(&self.file("")) == all;
        assert!(within(Duration::from_secs(LIMIT_S), is_seen), "{}", self.member.log());
        publisher
    }

    /// Returns a path in the shared folder, as the member sees it.
    fn file(&self, path: &str) -> PathBuf {
        self.member.mount().join("shared").join(path)
    }

    /// Returns the server's description of the film.
    fn described(&self) -> Value {
        let path = "/api/projects/home/files/shared/film?meta";
        let described = self.server.client().ok("GET", path, &[], b"").body;
        serde_json::from_slice(&described).expect("the content is valid JSON")
    }

    /// Returns true if the owner's machine sends the film now.
    fn is_online(&self) -> bool {
        self.described()["held_by"][0]["online"] == true
    }

    /// Lets the owner send `bytes` more. The rest is held back.
    fn allow(&self, bytes: usize) {
        self.proxy.pause_sending_at(Some(self.proxy.sent() + bytes as u64));
    }

    /// Waits until the owner has sent what it may.
    #[track_caller]
    fn await_hold(&self) {
        assert!(soon(|| self.proxy.is_paused()), "the film is not read\n{}", self.member.log());
    }

    fn end(self) {
        self.mounted.stop();
        self.server.stop();
        self.member.assert_no_panic();
        self.home.assert_no_panic();
    }
}

/// Returns the files below `folder` with their sizes.
fn files(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        // While files are still being published, a folder may not be there yet.
        for entry in fs::read_dir(next).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            let path = entry.path();
            if metadata.is_dir() {
                folders.push(path);
            } else if let Ok(name) = path.strip_prefix(folder) {
                found.insert(name.to_owned(), metadata.len());
            }
        }
    }
    found
}

#[test]
fn members_open_single_files_of_a_shared_toolchain() {
    let Some(world) = World::new(&["rustc"]) else { return };
    let sysroot = PathBuf::from(ok("rustc", &["--print", "sysroot"], 60).stdout.trim());
    let folder = if is_scaled_up() { sysroot } else { sysroot.join("lib") };
    let before_bytes = stored_bytes(&world.home.data());
    let _publisher = world.publish(&folder);
    let files = files(&folder);
    let grown_bytes = stored_bytes(&world.home.data()).saturating_sub(before_bytes);
    let shared_bytes: u64 = files.values().sum();
    println!("{} files of {shared_bytes} bytes took {grown_bytes} bytes at the server", files.len());
    assert!(grown_bytes < shared_bytes / 50, "{grown_bytes} bytes for {shared_bytes}");

    // Two members read the same file at the same time.
    let opened = files.iter().filter(|(_, bytes)| **bytes <= OPENED_MAX_BYTES);
    let (name, bytes) = opened.max_by_key(|(_, bytes)| **bytes).expect("there is a file");
    let name = name.to_str().expect("the path is UTF-8");
    let expected = fs::read(folder.join(name)).expect("the file is readable");
    let mut client = world.server.client();
    let sent_before = world.proxy.sent();
    std::thread::scope(|scope| {
        let url = format!("/dav/home/shared/{name}");
        let other = scope.spawn(move || client.ok("GET", &url, &[], b""));
        assert!(fs::read(world.file(name)).expect("the owner sends it") == expected);
        assert!(other.join().expect("the reader did not panic").body == expected);
    });
    let sent_bytes = world.proxy.sent() - sent_before;
    assert!(sent_bytes < bytes * 3 / 2, "{sent_bytes} bytes left the owner's machine for {bytes} of {name}");
    world.end();
}

#[test]
fn a_mounted_film_outlasts_pauses_and_deaths_of_its_owner() {
    let Some(world) = World::new(&[]) else { return };
    let folder = world.owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let film = Random::seeded().bytes((scaled(32).min(1024) * MIB) as usize);
    fs::write(folder.join("film"), &film).expect("the file is written");
    fs::write(folder.join("later"), "kept here").expect("the file is written");
    let publisher = world.publish(&folder);
    world.allow(film.len() / 2);
    std::thread::scope(|scope| {
        let read = world.file("film");
        let reading = scope.spawn(move || fs::read(read));
        world.await_hold();
        drop(publisher);
        world.allow(film.len() / 8);
        let _publisher = world.publish(&folder);
        world.await_hold();
        // The wait may have ended because of what the dead publisher had sent. The new one may not take
        // commands yet.
        assert!(soon(|| world.owner.run(&["pause", "--up"], 60).code() == 0), "the publisher does not pause");
        world.proxy.pause_sending_at(None);
        assert!(soon(|| !world.is_online()), "the server does not learn of the pause");
        world.owner.run(&["resume", "--up"], 60).ok();
        assert!(reading.join().expect("no panic").expect("the film arrives") == film);
    });

    // The owner is away again. That concerns only the files of this machine.
    let mut client = world.server.client();
    for n in 0..OTHERS {
        client.ok("PUT", &format!("/dav/home/{n}"), &[], n.to_string().as_bytes());
    }
    assert!(soon(|| !world.is_online()), "the server does not learn that the owner is gone");
    let plain = world.member.path("plain");
    fs::create_dir(&plain).expect("the folder is created");
    let synced = world.member.run(&["sync", &plain.display().to_string(), "home"], LIMIT_S);
    assert!(synced.code() == 75 && synced.stdout.contains("Left to a later run: shared/later"), "{synced}");
    assert!(plain.join("0").exists(), "{synced}");
    std::thread::scope(|scope| {
        let later = world.file("later");
        let waiting = scope.spawn(move || fs::read(later));
        let began = Instant::now();
        for n in 0..OTHERS {
            let file = world.member.mount().join(n.to_string());
            assert!(soon(|| file.exists()), "{n} does not appear");
            assert_eq!(fs::read(file).expect("it is at the server"), n.to_string().as_bytes());
        }
        assert_within(began.elapsed(), OTHERS_WITHIN, "reading the other files");
        let _publisher = world.publish(&folder);
        assert_eq!(waiting.join().expect("no panic").expect("the owner is back"), b"kept here");
    });
    world.end();
}

#[test]
fn a_read_ends_at_its_deadline_if_the_owner_stays_away() {
    let Some(world) = World::with_deadline("2", &[]) else { return };
    let folder = world.owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    fs::write(folder.join("film"), "kept here").expect("the file is written");
    fs::write(folder.join("sound"), "here, too").expect("the file is written");
    let publisher = world.publish(&folder);
    let film = world.file("film");
    // The mount says whose machine has to be on.
    let status = || world.member.json(&["status", &film.display().to_string()], 60);
    let device = world.described()["held_by"][0]["name"].clone();
    assert!(soon(|| status()["held_by"][0] == device), "{device}: {}", status());
    let mut name = [0; 300];
    let length = getxattr(&film, "user.larder.held_by", &mut name).expect("the attribute exists");
    assert_eq!(device, String::from_utf8_lossy(&name[..length]).into_owned());

    let time_out = |file: &Path| {
        assert!(soon(|| !world.is_online()), "the server does not learn that the owner sends nothing");
        let began = Instant::now();
        assert_eq!(errno(fs::read(file)), Some(Errno::TIMEDOUT.raw_os_error()));
        assert_within(began.elapsed(), Duration::from_secs(15), "a read");
        began.elapsed()
    };
    drop(publisher);
    assert!(time_out(&film) >= Duration::from_secs(1), "the owner may come back until the deadline");

    // The same at a time at which the owner sends nothing. The first file arrives once the owner is back.
    let sound = world.file("sound");
    let _publisher = world.publish(&folder);
    assert!(soon(|| world.is_online()), "the owner does not come back");
    let limit = |limit: &str| soon(|| world.owner.run(&["limit", "--up", limit], 60).code() == 0);
    assert!(limit(&pause_around(0)), "the publisher takes no limit");
    time_out(&sound);
    assert!(limit("off"), "the publisher takes no limit");
    assert!(soon(|| fs::read(&sound).is_ok_and(|text| text == b"here, too")), "the pause does not end");
    world.end();
}

#[test]
fn a_member_changes_a_film_whose_owner_is_away() {
    let Some(world) = World::new(&[]) else { return };
    let folder = world.owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let film = Random::seeded().bytes(FILM_BYTES);
    fs::write(folder.join("film"), &film).expect("the file is written");
    let publisher = world.publish(&folder);
    let opened = File::options().read(true).write(true).open(world.file("film")).expect("the film opens");
    // The chunks around the edit, and no others.
    opened.read_exact_at(&mut vec![0; FILM_BYTES / 4], 0).expect("the owner sends them");
    drop(publisher);
    assert!(soon(|| !world.is_online()), "the server does not learn that the owner is gone");
    opened.write_all_at(EDIT, MIB).expect("the film is writable");
    drop(opened);
    push(&world.member);
    let refused =
        world.server.client().send("GET", "/dav/home/shared/film", &[], b"").expect("the server answers");
    assert_eq!(refused.status, 503, "no zeros stand for what only the owner has");
    let recovered = names(&world.member.mount()).into_iter().find(|name| name.starts_with("Recovered"));
    assert_eq!(recovered, None);

    // The server completes the file once the owner is back, who keeps the old one.
    let publisher = world.publish(&folder);
    let is_complete = || world.described()["residency"] == "available";
    assert!(within(Duration::from_secs(LIMIT_S), is_complete), "{}", world.described());
    drop(publisher);
    assert!(fs::read(folder.join("film")).expect("the file is read") == film);
    let mut changed = film;
    changed[MIB as usize..][..EDIT.len()].copy_from_slice(EDIT);
    assert!(world.server.client().ok("GET", "/dav/home/shared/film", &[], b"").body == changed);
    world.end();
}
