//! `larder send` and `larder receive`. `faults` interrupts them, and `strangers` attacks them.

mod faults;
mod strangers;

use crate::support::process::{self, Finished, Running, on_terminal, signal};
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, Place, Server};
use crate::support::world::{self, MIB, described};
use crate::support::{lacking, skip, soon};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Time limit of a command, in seconds.
const LIMIT_S: u64 = 120;
/// The size of a file with many pieces.
const LENGTH: usize = 12 * MIB + 5;

/// A server, a device that sends, and a machine without any set-up. Each has a proxy of its own.
struct World {
    home: Place,
    server: Server,
    anna: Place,
    up: Proxy,
    ben: Place,
    down: Proxy,
}

/// A running `larder send --json`.
struct Sender {
    process: LineProcess,
    offered: Value,
}

impl Sender {
    fn start(command: &mut Command) -> Sender {
        let process = LineProcess::start(command.arg("--json"));
        let offered = serde_json::from_str(&process.line(LIMIT_S)).expect("the line is JSON");
        Sender { process, offered }
    }

    fn field(&self, name: &str) -> &str {
        self.offered[name].as_str().expect("the first line has the field")
    }

    /// Returns the next event of this kind.
    #[track_caller]
    fn next(&self, kind: &str) -> Value {
        loop {
            let event: Value = serde_json::from_str(&self.process.line(LIMIT_S)).expect("the line is JSON");
            if event["event"] == kind {
                return event;
            }
        }
    }

    #[track_caller]
    fn succeeds(self) {
        assert_eq!(self.next("delivered")["verified"], true);
        assert_eq!(self.process.ended().code(), Some(0));
    }
}

/// Returns a command of a machine without a drive.
fn without_drive(place: &Place, arguments: &[&str]) -> Command {
    let mut command = Command::new(crate::support::server::binary());
    command.args(arguments).env_clear().env("HOME", place.path("home")).current_dir(place.path(""));
    command
}

/// Returns the last event of a command that has succeeded.
#[track_caller]
fn last_event(done: Finished) -> Value {
    serde_json::from_str(done.ok().stdout.lines().last().expect("there is a line")).expect("the line is JSON")
}

impl World {
    fn new() -> World {
        let home = Place::new();
        let server = home.start();
        let [up, down] = [(); 2].map(|()| Proxy::start(server.address()));
        let anna = Place::new();
        anna.log_in(up.address());
        World { home, server, anna, up, ben: Place::new(), down }
    }

    /// Gives the sender a file with random bytes.
    fn file(&self, name: &str, length: usize) -> PathBuf {
        let path = self.anna.path(name);
        fs::create_dir_all(path.parent().expect("it is in a folder")).expect("the folder is created");
        let mut random = Random::seeded();
        random.bytes(name.len());
        fs::write(&path, random.bytes(length)).expect("the file is written");
        path
    }

    fn send(&self, arguments: &[&str]) -> Sender {
        Sender::start(without_drive(&self.anna, &["send"]).args(arguments))
    }

    /// Returns the link, through the proxy of the receiver.
    fn link(&self, sender: &Sender) -> String {
        sender.field("link").replace(&self.up.address().to_string(), &self.down.address().to_string())
    }

    fn receiver(&self, sender: &Sender) -> Command {
        without_drive(&self.ben, &["receive", &self.link(sender), "in", "--json"])
    }

    fn receive(&self, sender: &Sender) -> Finished {
        process::run(&mut self.receiver(sender), LIMIT_S)
    }

    /// Starts a receiver, and holds its connections once it has stored much of the first half.
    fn receive_half(&self, sender: &Sender) -> Running {
        self.down.pause_at(Some(self.down.moved() + LENGTH as u64 / 2));
        let running = process::start(&mut self.receiver(sender));
        if !soon(|| self.down.is_paused() && size_of_all(&self.ben.path("in")) > LENGTH as u64 / 3) {
            panic!("nothing arrives: {}", running.finish(1));
        }
        assert!(self.names().iter().all(|name| name.ends_with(".larder-part")), "a half file has no name");
        running
    }

    fn names(&self) -> Vec<String> {
        let dir = self.ben.path("in");
        if dir.exists() { crate::support::remote::names(&dir) } else { Vec::new() }
    }

    /// Checks that the receiver has `name` as the sender has it, and nothing else.
    #[track_caller]
    fn assert_arrived(&self, name: &str) {
        assert_eq!(self.names(), [name]);
        let paths = [self.anna.path(name), self.ben.path("in").join(name)];
        if paths[0].is_dir() {
            let [sent, got] = paths.map(|top| {
                described(&top, |found| {
                    if found.is_dir() {
                        String::new()
                    } else {
                        format!("{} {}", found.mtime(), found.mode() & 0o100)
                    }
                })
            });
            assert_eq!(sent, got);
        } else {
            let [sent, got] = paths.map(|path| fs::read(path).expect("the file is read"));
            assert!(sent == got, "other content");
        }
    }
}

/// Returns the size of all files below `path`.
fn size_of_all(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_of_all(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |found| found.len()),
    }
}

#[test]
fn a_file_reaches_a_machine_without_an_account() {
    let world = World::new();
    world.file("film.mkv", LENGTH);
    let before = size_of_all(&world.home.data());
    let sender = world.send(&["film.mkv"]);
    let received = last_event(world.receive(&sender));
    assert_eq!((&received["path"], &received["received_bytes"]), (&json!("in/film.mkv"), &json!(LENGTH)));
    assert_eq!(sender.next("accepted")["encrypted"], true);
    let link = world.link(&sender);
    sender.succeeds();
    world.assert_arrived("film.mkv");
    assert!(size_of_all(&world.home.data()) < before + (64 << 10), "the server stores nothing");
    let late = process::run(&mut without_drive(&world.ben, &["receive", &link]), LIMIT_S);
    assert!(late.code() == 1 && late.stderr.contains("no open room"), "{late}");
}

#[test]
fn a_folder_arrives_whole_and_replaces_nothing() {
    let world = World::new();
    for number in 0..200 {
        world.file(&format!("trip/day {}/{number} ü.jpg", number % 7), number * 97);
    }
    let script = world.file("trip/show.sh", 2 * MIB);
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("the file is ours");
    fs::File::open(&script)
        .and_then(|file| file.set_modified(std::time::UNIX_EPOCH))
        .expect("the file is ours");
    fs::create_dir_all(world.anna.path("trip/empty/inner")).expect("the folder is created");
    let sender = world.send(&["trip", "--keep"]);
    world.receive(&sender).ok();
    world.assert_arrived("trip");
    assert_eq!(sender.next("delivered")["verified"], true);

    fs::write(world.ben.path("in/trip/show.sh"), "his own").expect("the file is written");
    assert_eq!(last_event(world.receive(&sender))["path"], "in/trip (2)");
    assert_eq!(fs::read(world.ben.path("in/trip/show.sh")).expect("the file is read"), b"his own");
    signal(sender.process.id(), libc::SIGINT);
    assert_eq!(sender.process.ended().code(), Some(0));
}

#[test]
fn several_paths_arrive_in_one_folder_without_links() {
    let world = World::new();
    world.file("empty", 0);
    world.file("notes/a", 0);
    std::os::unix::fs::symlink("/etc/passwd", world.anna.path("notes/link")).expect("the link is made");
    let sender = world.send(&["empty", "notes"]);
    world.receive(&sender).ok();
    let arrived = described(&world.ben.path("in/empty and 1 more"), |_| String::new());
    assert_eq!(Vec::from_iter(arrived.keys()), ["empty", "notes", "notes/a"].map(Path::new));
    assert_eq!(sender.process.ended().code(), Some(1), "something was left out");
    for (arguments, code, why) in
        [(&["./missing"][..], 1, "No such file"), (&["empty", "./empty"], 2, "two of the paths")]
    {
        let refused = process::run(without_drive(&world.anna, &["send"]).args(arguments), LIMIT_S);
        assert!(refused.code() == code && refused.stderr.contains(why), "{refused}");
    }
}

#[test]
fn the_link_vouches_for_a_self_signed_server() {
    let home = Place::new().with(&["--tls-self-signed"]);
    let _server = home.start();
    fs::write(home.path("letter"), "dear Ben").expect("the file is written");
    let sender = Sender::start(home.command(&["send", "--keep"]).arg(home.path("letter")));
    let ben = Place::new();
    let receive = |link: &str| process::run(&mut without_drive(&ben, &["receive", link]), LIMIT_S);
    let (start, rest) = sender.field("link").split_once('=').expect("the link has a certificate");
    let other = receive(&format!("{start}={}{}", "0".repeat(64), &rest[64..]));
    assert!(other.code() == 1 && other.stderr.contains("not trusted"), "{other}");
    let unknown = receive(sender.field("code"));
    assert!(unknown.code() > 0 && unknown.stderr.contains("use the link"), "{unknown}");
    receive(sender.field("link")).ok();

    // Where the server is known, the code is enough, also as people type it.
    let typed = sender.field("code").to_uppercase();
    process::run(home.command(&["receive"]).args(typed.split('-')).arg(home.path("in")), LIMIT_S).ok();
    for path in [ben.path("letter"), home.path("in/letter")] {
        assert_eq!(fs::read(path).expect("the file is read"), b"dear Ben");
    }
    signal(sender.process.id(), libc::SIGINT);
    sender.process.ended();
    assert_eq!(home.json(&["access", "list"], LIMIT_S), json!([]), "the command leaves no app password");
}

#[test]
fn a_terminal_shows_the_public_link_and_its_qr_code() {
    if let Some(why) = lacking(false, &["script"]) {
        return skip(&why);
    }
    let home = Place::new().with(&["--public-url", "https://drive.example"]);
    let _server = home.start();
    fs::write(home.path("letter"), "x").expect("the file is written");
    let terminal = LineProcess::start(&mut on_terminal(home.command(&["send"]).arg(home.path("letter"))));
    while !terminal.line(LIMIT_S).contains("Link  https://drive.example/rooms/") {}
    // The top of a corner mark.
    while !terminal.line(LIMIT_S).contains("█▀▀▀▀▀█") {}
}

#[test]
fn the_limits_of_a_device_apply_to_what_it_sends() {
    let world = World::new();
    world.file("film.mkv", 3 * MIB);
    let devices = world.home.json(&["access", "list"], LIMIT_S);
    let device = devices[0]["id"].as_str().expect("there is an id");
    world.home.run(&["limit", "--device", device, "--up", "1MiB/s"], LIMIT_S).ok();
    let sender = world.send(&["film.mkv"]);
    let began = Instant::now();
    world.receive(&sender).ok();
    assert!(began.elapsed() > Duration::from_millis(1500), "{:?}", began.elapsed());
    sender.succeeds();
}

#[test]
fn a_folder_in_a_mount_is_sent_like_any_other() {
    let Some(world) = world::World::new() else { return };
    let [anna, other] = [world.device(), world.device()];
    fs::create_dir(other.path("trip")).expect("the folder is created");
    other.write("trip/remote", b"not downloaded yet");
    other.push();
    assert!(soon(|| anna.path("trip/remote").exists()));
    anna.place.run(&["pause", "--up"], LIMIT_S).ok();
    anna.write("trip/local", b"not uploaded yet");

    let sender = Sender::start(&mut without_drive(&anna.place, &["send", "mount/trip"]));
    // Uploading a file after it was offered must not count as a change to the file.
    anna.place.run(&["resume"], LIMIT_S).ok();
    anna.push();
    let ben = Place::new();
    process::run(&mut without_drive(&ben, &["receive", sender.field("link")]), LIMIT_S).ok();
    let read = |name| fs::read_to_string(ben.path("trip").join(name)).expect("the file is read");
    assert_eq!(["local", "remote"].map(read), ["not uploaded yet", "not downloaded yet"]);
    assert_eq!(sender.next("accepted")["encrypted"], true);
    sender.succeeds();
    world.end(vec![anna, other]);
}
