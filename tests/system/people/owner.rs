//! An owner shares a folder without uploading it: members read the files from the owner's device.

mod changes;
mod direct;
mod mounted;

use crate::support::clock::Machine;
use crate::support::process::signal;
use crate::support::rates::{MIB, Transfer};
use crate::support::server::{LineProcess, Place, Server};
use crate::support::watchdog::Watchdog;
use crate::support::world::{publish, publish_with};
use crate::support::{lacking, skip, soon, within};
use larder_core::ChunkId;
use larder_drive::Clock;
use larder_testkit::Random;
use serde_json::Value;
use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The address of the largest file.
const FILM: &str = "/dav/home/shared/2026/film";
/// Time limit of a mount, in seconds.
const MOUNTED_S: u64 = 300;
const DAY_S: i64 = 86_400;

/// An owner with a folder, and the server at which others see it.
struct Sharing {
    server: Server,
    home: Place,
    owner: Place,
    folder: PathBuf,
    film: Vec<u8>,
}

impl Sharing {
    /// Creates a folder with a film of `film_bytes`, which is not published yet.
    fn of(film_bytes: usize) -> Sharing {
        let home = Place::new();
        let server = home.start();
        let owner = Place::new();
        owner.log_in(server.address());
        let folder = owner.path("footage");
        fs::create_dir_all(folder.join("2026")).expect("the folder is created");
        let film = Random::seeded().bytes(film_bytes);
        fs::write(folder.join("2026/film"), &film).expect("the file is written");
        Sharing { server, home, owner, folder, film }
    }

    /// Publishes the folder, and waits until the process is ready.
    fn publish(&self) -> LineProcess {
        publish(&self.owner, &self.folder)
    }

    /// Returns true if others see a file at `path`.
    fn has(&self, path: &str) -> bool {
        self.server.client().send("HEAD", path, &[], b"").is_ok_and(|answer| answer.is_success())
    }

    /// Returns the content at `path`, or else the reason why there is none.
    fn read(&self, path: &str) -> Vec<u8> {
        self.server.client().send("GET", path, &[], b"").map(|answer| answer.body).unwrap_or_default()
    }

    /// Returns the description of the film.
    fn described(&self) -> Value {
        let path = "/api/projects/home/files/shared/2026/film?meta";
        serde_json::from_slice(&self.read(path)).expect("the content is valid JSON")
    }
}

/// Returns the bytes of all files below `folder`.
fn stored_bytes(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |path: PathBuf| match fs::symlink_metadata(&path) {
        Ok(found) if found.is_dir() => stored_bytes(&path),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    entries.map(|entry| size(entry.path())).sum()
}

/// Returns a limit of 0 for the day that is `days_ahead` from now, and for those before and after it. It is
/// the same in each time zone.
fn pause_around(days_ahead: i64) -> String {
    // The first day of 1970 was a Thursday.
    let today = Clock::system().now().secs() / DAY_S + 3;
    let name = |day: i64| ["mon", "tue", "wed", "thu", "fri", "sat", "sun"][day.rem_euclid(7) as usize];
    let days = [-1, 0, 1].map(|beside| name(today + days_ahead + beside));
    format!("0 {} 00:00-24:00", days.join(","))
}

#[test]
fn members_read_a_published_folder_from_its_owner() {
    let sharing = Sharing::of(64 << 20);
    let Sharing { server, home, owner, folder, film } = &sharing;
    fs::write(folder.join("notes"), "to do").expect("the file is written");
    let before_bytes = stored_bytes(&home.data());
    let publisher = sharing.publish();

    // All files are listed, and only what is opened leaves the device.
    assert!(soon(|| sharing.has(FILM) && sharing.has("/dav/home/shared/notes")));
    assert!(soon(|| sharing.read("/dav/home/shared/notes") == b"to do"));
    let grown_bytes = stored_bytes(&home.data()).saturating_sub(before_bytes);
    assert!(grown_bytes < film.len() as u64 / 50, "{grown_bytes} bytes were stored");
    assert_eq!(sharing.described()["residency"], "online-only");
    let page = String::from_utf8(sharing.read("/dav/home/shared/2026/")).expect("the text is UTF-8");
    let device = sharing.described()["held_by"][0]["name"].as_str().expect("there is a name").to_owned();
    assert!(page.contains(&format!("Online-only, held by {device}<")), "{page}");
    assert_eq!(sharing.described()["hash"], ChunkId::from_body(film).to_string());
    assert!(sharing.read(FILM) == *film);

    // An edit is visible to others, and so is a new file.
    fs::write(folder.join("notes"), "done").expect("the file is written");
    fs::write(folder.join("later"), "kept here").expect("the file is written");
    assert!(soon(|| sharing.read("/dav/home/shared/notes") == b"done"));
    assert!(soon(|| sharing.has("/dav/home/shared/later")));

    // Without the owner, the file is listed, and a reader learns where it is.
    drop(publisher);
    let gone = || server.client().send("GET", "/api/projects/home/files/shared/later", &[], b"").ok();
    assert!(soon(|| gone().is_some_and(|answer| answer.status == 503)));
    let refused = gone().expect("the server answers");
    let why = refused.text();
    assert!(refused.header("retry-after").is_some() && why.contains("last seen"), "{why}");

    // The owner comes back, and reads no file again.
    let _publisher = sharing.publish();
    assert!(soon(|| sharing.read("/dav/home/shared/later") == b"kept here"));
    assert!(soon(|| owner.json(&["status"], 60)["published"]["complete"] == true));
    assert_eq!(owner.json(&["status"], 60)["published"]["read_bytes"], 0);
}

#[test]
fn a_read_outlasts_the_death_and_a_pause_of_its_owner() {
    let sharing = Sharing::of(8 << 20);
    let publisher = sharing.publish();
    assert!(soon(|| sharing.has(FILM)));
    // So that most of the film is still to come after its first bytes.
    sharing.owner.run(&["limit", "--up", "2MiB/s"], 60).ok();
    let (mut stream, _) = sharing.server.client().open(&format!("GET {FILM}"), "");
    let mut body = vec![0; sharing.film.len()];
    let (first, others) = body.split_at_mut(1 << 20);
    stream.read_exact(first).expect("the first bytes are read");
    drop(publisher);
    // A reader gets chunks before the server has stored them.
    assert!(soon(|| sharing.described()["residency"] == "partial"), "{}", sharing.described());
    let _publisher = sharing.publish();
    for order in ["pause", "resume"] {
        sharing.owner.run(&[order, "--up"], 60).ok();
    }
    stream.read_exact(others).expect("the other bytes are read");
    assert!(body == sharing.film);
}

#[test]
fn published_files_can_be_read_after_a_new_log_in() {
    let sharing = Sharing::of(1000);
    let Sharing { server, owner, film, .. } = &sharing;
    let publisher = sharing.publish();
    assert!(soon(|| sharing.has(FILM)));
    drop(publisher);
    // For the server, the machine is another device from now on.
    owner.run(&["admin", "logout", &format!("http://{}", server.address())], 60).ok();
    owner.log_in(server.address());
    let _publisher = sharing.publish();
    assert!(soon(|| sharing.read(FILM) == *film));
}

#[test]
fn renamed_files_and_folders_are_not_read_again() {
    let sharing = Sharing::of(1 << 20);
    let Sharing { owner, folder, film, .. } = &sharing;
    if fs::metadata(folder).and_then(|found| found.created()).is_err() {
        return skip("the file system keeps no times of birth");
    }
    fs::write(folder.join("notes"), "to do").expect("the file is written");
    let _publisher = sharing.publish();
    let published = || owner.json(&["status"], 60)["published"].clone();
    assert!(soon(|| published()["complete"] == true && sharing.has(FILM)));
    let read_bytes = || published()["read_bytes"].as_u64().expect("there is a number");
    let before = read_bytes();
    fs::set_permissions(folder.join("2026"), fs::Permissions::from_mode(0o700)).expect("the mode is changed");
    for [from, to] in [["2026", "old"], ["notes", "old/notes"], ["old/film", "film"]] {
        fs::rename(folder.join(from), folder.join(to)).expect("it is renamed");
        let [from, to] = [from, to].map(|name| format!("/dav/home/shared/{name}"));
        assert!(soon(|| sharing.has(&to) && !sharing.has(&from)), "{from} is not renamed to {to}");
    }
    assert!(read_bytes() - before < film.len() as u64, "the film is not read again");
    assert!(soon(|| sharing.read("/dav/home/shared/film") == *film));
    assert!(soon(|| sharing.read("/dav/home/shared/old/notes") == b"to do"));
}

#[test]
fn folders_are_published_with_their_permissions() {
    let sharing = Sharing::of(1000);
    let Sharing { owner, folder, .. } = &sharing;
    let _publisher = sharing.publish();
    assert!(soon(|| sharing.has(FILM)));
    let copy = owner.path("copy");
    fs::create_dir(&copy).expect("the folder is created");
    // Others see what a copy of the project has.
    let arrives = |name: &str, mode: u32| {
        owner.run(&["sync", &copy.display().to_string(), "home/shared"], 60).ok();
        fs::metadata(copy.join(name)).is_ok_and(|found| found.permissions().mode() & 0o777 == mode)
    };
    let [old, new] = ["2026", "old"].map(|name| folder.join(name));
    fs::set_permissions(&old, fs::Permissions::from_mode(0o750)).expect("the mode is changed");
    assert!(soon(|| arrives("2026", 0o750)));
    fs::set_permissions(&old, fs::Permissions::from_mode(0o700)).expect("the mode is changed");
    fs::rename(old, new).expect("it is renamed");
    assert!(soon(|| arrives("old", 0o700)));
}

#[test]
fn readers_learn_that_the_owner_has_paused() {
    let sharing = Sharing::of(1000);
    let _publisher = sharing.publish();
    assert!(soon(|| sharing.has(FILM)));
    let is_online = || sharing.described()["held_by"][0]["online"] == true;
    assert!(soon(is_online), "{}", sharing.described());
    sharing.owner.run(&["pause", "--up"], 60).ok();
    assert!(soon(|| !is_online()), "the server does not learn of the pause");
    let path = "/api/projects/home/files/shared/2026/film";
    let refused = sharing.server.client().send("GET", path, &[], b"").expect("the server answers");
    assert_eq!(refused.status, 503);
    assert!(refused.text().contains("paused"), "{}", refused.text());
    sharing.owner.run(&["resume", "--up"], 60).ok();
    assert!(soon(|| sharing.read(FILM) == sharing.film));
}

#[test]
fn an_owner_sends_nothing_while_the_limit_is_0() {
    if let Some(why) = lacking(false, &["cc"]) {
        return skip(&why);
    }
    let mut sharing = Sharing::of(8 << 20);
    let (machine, owner) = Machine::of(std::mem::replace(&mut sharing.owner, Place::new()));
    sharing.owner = owner;
    fs::write(sharing.folder.join("notes"), "to do").expect("the file is written");
    let _publisher = sharing.publish();
    assert!(soon(|| sharing.has(FILM) && sharing.has("/dav/home/shared/notes")));
    // So that most of the film is still to come when the pause begins.
    sharing.owner.run(&["limit", "--up", &pause_around(3), "--total", "2MiB/s"], 60).ok();
    let (mut stream, _) = sharing.server.client().open(&format!("GET {FILM}"), "");
    let mut body = vec![0; sharing.film.len()];
    let (first, others) = body.split_at_mut(1 << 20);
    stream.read_exact(first).expect("the first bytes are read");

    machine.set(3 * DAY_S);
    let is_online = || sharing.described()["held_by"][0]["online"] == true;
    assert!(soon(|| !is_online()), "the pause does not begin");
    let path = "/api/projects/home/files/shared/notes";
    let refused = sharing.server.client().send("GET", path, &[], b"").expect("the server answers");
    let wait_s = refused.header("retry-after").and_then(|wait| wait.parse::<i64>().ok());
    assert!(refused.status == 503 && wait_s > Some(3600), "{wait_s:?}");
    assert!(refused.text().contains("paused what it sends until"), "{}", refused.text());
    machine.set(0);
    stream.read_exact(others).expect("the other bytes are read");
    assert!(body == sharing.film);

    // Changes wait, too.
    machine.set(3 * DAY_S);
    assert!(soon(|| !is_online()), "the pause does not begin again");
    fs::write(sharing.folder.join("later"), "kept here").expect("the file is written");
    let not_sent = || sharing.owner.json(&["status"], 60)["not_sent"].clone();
    assert!(soon(|| not_sent()["trouble"].to_string().contains("larder limit")), "{}", not_sent());
    assert!(!sharing.has("/dav/home/shared/later"));
    machine.set(0);
    assert!(soon(|| sharing.read("/dav/home/shared/later") == b"kept here"), "{}", not_sent());
}

#[test]
fn an_owner_sends_no_faster_than_its_limit() {
    let sharing = Sharing::of(8 << 20);
    let _publisher = sharing.publish();
    assert!(soon(|| sharing.has(FILM)));
    sharing.owner.run(&["limit", "--up", "4MiB/s"], 60).ok();
    let read = Transfer::measure(|| {
        let film = sharing.read(FILM);
        assert!(film == sharing.film);
        film.len()
    });
    // Each chunk counts after it was sent, so that up to 1 MiB comes early.
    assert!(read.rate() < 6.0 * MIB, "{} bytes a second", read.rate());
}

#[test]
fn the_server_keeps_what_the_owner_lets_it_keep() {
    for (keep, residency) in [("never", "online-only"), ("always", "available")] {
        let sharing = Sharing::of(16 << 20);
        let _publisher = publish_with(&sharing.owner, &sharing.folder, &["--keep-at-server", keep]);
        assert!(soon(|| sharing.has(FILM)));
        let before_bytes = stored_bytes(&sharing.home.data());
        assert!(soon(|| sharing.read(FILM) == sharing.film));
        assert!(soon(|| sharing.described()["residency"] == residency), "{keep}: {}", sharing.described());
        let grown_bytes = stored_bytes(&sharing.home.data()).saturating_sub(before_bytes);
        // The log had some space for its next records.
        let eighths = grown_bytes * 8 / sharing.film.len() as u64;
        let is_kept = if keep == "always" { eighths >= 7 } else { eighths == 0 };
        assert!(is_kept, "{keep}: {grown_bytes} bytes were stored");
    }
}

#[test]
fn a_pinned_folder_is_published_without_its_content() {
    let sharing = Sharing::of(8 << 20);
    let _publisher = sharing.publish();
    assert!(soon(|| sharing.has(FILM)));
    sharing.owner.run(&["admin", "rules", "add", "pin", "shared"], 60).ok();
    // With the rule, a mount of the same device would fetch the film at once.
    let leaves = || sharing.described()["residency"] != "online-only";
    assert!(!within(Duration::from_secs(3), leaves), "{}", sharing.described());
}

#[test]
fn mounts_are_neither_published_nor_synchronised() {
    if let Some(why) = lacking(true, &[]) {
        return skip(&why);
    }
    let sharing = Sharing::of(1000);
    let point = sharing.folder.join("drive");
    fs::create_dir(&point).expect("the mount point is created");
    let watchdog = Watchdog::start(&point, MOUNTED_S);
    let device = Place::new();
    device.log_in(sharing.server.address());
    let project = format!("http://{}/home", sharing.server.address());
    let mounted = LineProcess::start(device.command(&["mount", &project]).arg(&point));
    while !mounted.line(60).starts_with("Ready") {}
    sharing.server.client().ok("PUT", "/dav/home/letter", &[], b"at the server");
    assert!(soon(|| point.join("letter").exists()));

    let [inner, folder] = [&point, &sharing.folder].map(|path| path.display().to_string());
    for command in ["publish", "sync"] {
        let refused = sharing.owner.run(&[command, &inner, "home/again"], 60);
        assert!(refused.code() > 0 && refused.stderr.contains("mount"), "{refused}");
    }
    let _publisher = sharing.publish();
    assert!(soon(|| sharing.owner.json(&["status"], 60)["published"]["complete"] == true));
    sharing.owner.run(&["admin", "push", "--wait"], 60).ok();
    let synced = sharing.owner.run(&["sync", &folder, "home/plain"], 60);
    assert!(synced.code() == 1 && synced.stdout.contains("Left out: drive"), "{synced}");
    for copy in ["shared", "plain"] {
        assert!(sharing.has(&format!("/dav/home/{copy}/2026/film")), "{copy}");
        assert!(!sharing.has(&format!("/dav/home/{copy}/drive")), "{copy} contains a mount");
    }
    signal(mounted.id(), libc::SIGTERM);
    assert!(mounted.ended().success());
    // Before the folder around the mount point is removed.
    drop(watchdog);
}

#[test]
fn what_others_change_is_not_lost_when_the_owner_goes_on() {
    let sharing = Sharing::of(1000);
    let notes = sharing.folder.join("notes");
    fs::write(&notes, "to do").expect("the file is written");
    let _publisher = sharing.publish();
    let path = "/dav/home/shared/notes";
    assert!(soon(|| sharing.read(path) == b"to do"));
    sharing.server.client().ok("PUT", path, &[], b"by others");
    // Once a later file is there, the folder was compared after the change.
    let publish_later = |name: &str| {
        fs::write(sharing.folder.join(name), name).expect("the file is written");
        assert!(soon(|| sharing.has(&format!("/dav/home/shared/{name}"))), "{name} does not appear");
        sharing.owner.run(&["admin", "push", "--wait"], 60).ok();
    };
    let read_bytes = || {
        sharing.owner.json(&["status"], 60)["published"]["read_bytes"].as_u64().expect("there is a number")
    };
    let mine = "our notes";
    fs::write(&notes, mine).expect("the file is written");
    ["a", "b"].into_iter().for_each(publish_later);
    assert_eq!(sharing.read(path), b"by others");
    let before = read_bytes();
    ["c", "d"].into_iter().for_each(publish_later);
    assert!(read_bytes() - before < mine.len() as u64, "a file that is left out is read once");
    fs::remove_file(&notes).expect("the file is removed");
    ["e", "f"].into_iter().for_each(publish_later);
    assert_eq!(sharing.read(path), b"by others");
}
