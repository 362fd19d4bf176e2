//! Tests `larder send` and `larder receive`. `faults` interrupts them, and `strangers` attacks
//! them.

mod faults;
mod strangers;

use crate::support::process::{self, ProcessOutput, RunningProcess, on_terminal, signal};
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, Server, TestEnv};
use crate::support::world::{self, MIB, snapshot_tree};
use crate::support::{eventually, missing_requirement, skip};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Time limit of a command, in seconds.
const TIMEOUT_S: u64 = 120;
/// The size of a file with many parts.
const FILE_BYTES: usize = 12 * MIB + 5;

/// A server, a sending device, and a receiving machine without any setup. Sender and receiver each
/// have their own proxy.
struct World {
    home: TestEnv,
    server: Server,
    anna: TestEnv,
    sender_proxy: Proxy,
    ben: TestEnv,
    receiver_proxy: Proxy,
}

/// A running `larder send --json`.
struct Sender {
    process: LineProcess,
    offered: Value,
}

impl Sender {
    fn start(command: &mut Command) -> Sender {
        let process = LineProcess::start(command.arg("--json"));
        let offered = serde_json::from_str(&process.line(TIMEOUT_S)).expect("the line is JSON");
        Sender { process, offered }
    }

    fn field(&self, name: &str) -> &str {
        self.offered[name]
            .as_str()
            .expect("the first line has the field")
    }

    /// Returns the next event of this kind.
    #[track_caller]
    fn next_event(&self, kind: &str) -> Value {
        loop {
            let event: Value =
                serde_json::from_str(&self.process.line(TIMEOUT_S)).expect("the line is JSON");
            if event["event"] == kind {
                return event;
            }
        }
    }

    #[track_caller]
    fn assert_succeeds(self) {
        assert_eq!(self.next_event("delivered")["verified"], true);
        assert_eq!(self.process.exit_status().code(), Some(0));
    }
}

/// Returns the command `larder …` as it runs on a machine that has no drive.
fn without_drive(env: &TestEnv, arguments: &[&str]) -> Command {
    let mut command = Command::new(crate::support::server::binary());
    command
        .args(arguments)
        .env_clear()
        .env("HOME", env.path("home"))
        .current_dir(env.path(""));
    command
}

/// Returns the last event of a command that has succeeded.
#[track_caller]
fn last_event(output: ProcessOutput) -> Value {
    serde_json::from_str(output.ok().stdout.lines().last().expect("there is a line"))
        .expect("the line is JSON")
}

impl World {
    fn new() -> World {
        let home = TestEnv::new();
        let server = home.start();
        let [sender_proxy, receiver_proxy] = [(); 2].map(|()| Proxy::start(server.address()));
        let anna = TestEnv::new();
        anna.log_in(sender_proxy.address());
        World {
            home,
            server,
            anna,
            sender_proxy,
            ben: TestEnv::new(),
            receiver_proxy,
        }
    }

    /// Gives the sender a file with random bytes.
    fn create_file(&self, name: &str, length: usize) -> PathBuf {
        let path = self.anna.path(name);
        fs::create_dir_all(path.parent().expect("it is in a folder"))
            .expect("the folder is created");
        let mut random = Random::seeded();
        random.bytes(name.len());
        fs::write(&path, random.bytes(length)).expect("the file is written");
        path
    }

    fn send(&self, arguments: &[&str]) -> Sender {
        Sender::start(without_drive(&self.anna, &["send"]).args(arguments))
    }

    /// Returns the room's link, rewritten to go through the receiver's proxy.
    fn link(&self, sender: &Sender) -> String {
        sender.field("link").replace(
            &self.sender_proxy.address().to_string(),
            &self.receiver_proxy.address().to_string(),
        )
    }

    fn receiver(&self, sender: &Sender) -> Command {
        without_drive(&self.ben, &["receive", &self.link(sender), "in", "--json"])
    }

    fn receive(&self, sender: &Sender) -> ProcessOutput {
        process::run(&mut self.receiver(sender), TIMEOUT_S)
    }

    /// Starts a receiver, and stalls its connections once it has stored most of the first half.
    fn receive_half(&self, sender: &Sender) -> RunningProcess {
        self.receiver_proxy.pause_at(Some(
            self.receiver_proxy.bytes_to_devices() + FILE_BYTES as u64 / 2,
        ));
        let running = process::start(&mut self.receiver(sender));
        if !eventually(|| {
            self.receiver_proxy.is_paused()
                && total_size(&self.ben.path("in")) > FILE_BYTES as u64 / 3
        }) {
            panic!("nothing arrives: {}", running.finish(1));
        }
        assert!(
            self.names()
                .iter()
                .all(|name| name.ends_with(".larder-part")),
            "a partial file must not have its final name"
        );
        running
    }

    fn names(&self) -> Vec<String> {
        let dir = self.ben.path("in");
        if dir.exists() {
            crate::support::remote::names(&dir)
        } else {
            Vec::new()
        }
    }

    /// Checks that the receiver has an identical copy of `name`, and nothing else.
    #[track_caller]
    fn assert_arrived(&self, name: &str) {
        assert_eq!(self.names(), [name]);
        let paths = [self.anna.path(name), self.ben.path("in").join(name)];
        if paths[0].is_dir() {
            let [sent, got] = paths.map(|root| {
                snapshot_tree(&root, |metadata| {
                    if metadata.is_dir() {
                        String::new()
                    } else {
                        format!("{} {}", metadata.mtime(), metadata.mode() & 0o100)
                    }
                })
            });
            assert_eq!(sent, got);
        } else {
            let [sent, got] = paths.map(|path| fs::read(path).expect("the file is read"));
            assert!(sent == got, "the content differs");
        }
    }
}

/// Returns the size of all files below `path`.
fn total_size(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| total_size(&entry.path()))
            .sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len()),
    }
}

#[test]
fn file_reaches_a_machine_without_an_account() {
    let world = World::new();
    world.create_file("film.mkv", FILE_BYTES);
    let before = total_size(&world.home.data_dir());
    let sender = world.send(&["film.mkv"]);
    let received = last_event(world.receive(&sender));
    assert_eq!(
        (&received["path"], &received["received_bytes"]),
        (&json!("in/film.mkv"), &json!(FILE_BYTES))
    );
    assert_eq!(sender.next_event("accepted")["encrypted"], true);
    let link = world.link(&sender);
    sender.assert_succeeds();
    world.assert_arrived("film.mkv");
    assert!(
        total_size(&world.home.data_dir()) < before + (64 << 10),
        "the server stores nothing"
    );
    let late = process::run(
        &mut without_drive(&world.ben, &["receive", &link]),
        TIMEOUT_S,
    );
    assert!(
        late.code() == 1 && late.stderr.contains("no open room"),
        "{late}"
    );
}

#[test]
fn single_file_keeps_its_time_and_executable_bit() {
    let world = World::new();
    let script = world.create_file("show.sh", 100);
    fs::set_permissions(&script, fs::Permissions::from_mode(0o6755)).expect("the file is ours");
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_700_000_000);
    fs::File::open(&script)
        .and_then(|file| file.set_modified(time))
        .expect("the file is ours");
    let sender = world.send(&["show.sh", "--keep"]);

    world
        .receiver_proxy
        .edit(Some([":1700000000000", ":1800000000000"]));
    let rejected = world.receive(&sender);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("not signed"),
        "{rejected}"
    );
    world.receiver_proxy.edit(None);

    process::run(
        world.receiver(&sender).arg("--allow-executables"),
        TIMEOUT_S,
    )
    .ok();
    assert_eq!(sender.next_event("delivered")["verified"], true);
    world.receive(&sender).ok();
    for (path, mode) in [("in/show.sh", 0o100), ("in/show (2).sh", 0)] {
        let file = fs::metadata(world.ben.path(path)).expect("the file has arrived");
        assert_eq!(
            (file.mtime(), file.mode() & 0o7100),
            (1_700_000_000, mode),
            "{path}"
        );
    }
}

#[test]
fn folder_arrives_complete_and_overwrites_nothing() {
    let world = World::new();
    for number in 0..200 {
        world.create_file(
            &format!("trip/day {}/{number} ü.jpg", number % 7),
            number * 97,
        );
    }
    let script = world.create_file("trip/show.sh", 2 * MIB);
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("the file is ours");
    fs::File::open(&script)
        .and_then(|file| file.set_modified(std::time::UNIX_EPOCH))
        .expect("the file is ours");
    fs::create_dir_all(world.anna.path("trip/empty/inner")).expect("the folder is created");
    let sender = world.send(&["trip", "--keep"]);
    process::run(
        world.receiver(&sender).arg("--allow-executables"),
        TIMEOUT_S,
    )
    .ok();
    world.assert_arrived("trip");
    assert_eq!(sender.next_event("delivered")["verified"], true);

    fs::write(world.ben.path("in/trip/show.sh"), "his own").expect("the file is written");
    assert_eq!(last_event(world.receive(&sender))["path"], "in/trip (2)");
    let script = fs::metadata(world.ben.path("in/trip (2)/show.sh")).expect("the file has arrived");
    assert_eq!(
        script.mode() & 0o111,
        0,
        "the receiver did not allow executables"
    );
    assert_eq!(
        fs::read(world.ben.path("in/trip/show.sh")).expect("the file is read"),
        b"his own"
    );
    signal(sender.process.id(), libc::SIGINT);
    assert_eq!(sender.process.exit_status().code(), Some(0));
}

#[test]
fn several_paths_arrive_in_one_folder_without_symlinks() {
    let world = World::new();
    world.create_file("empty", 0);
    world.create_file("notes/a", 0);
    std::os::unix::fs::symlink("/etc/passwd", world.anna.path("notes/link"))
        .expect("the link is created");
    let sender = world.send(&["empty", "notes"]);
    world.receive(&sender).ok();
    let arrived = snapshot_tree(&world.ben.path("in/empty and 1 more"), |_| String::new());
    assert_eq!(
        Vec::from_iter(arrived.keys()),
        ["empty", "notes", "notes/a"].map(Path::new)
    );
    assert_eq!(
        sender.process.exit_status().code(),
        Some(1),
        "a skipped entry must fail the command"
    );
    for (arguments, code, why) in [
        (&["./missing"][..], 1, "No such file"),
        (&["empty", "./empty"], 2, "two of the paths"),
    ] {
        let rejected = process::run(
            without_drive(&world.anna, &["send"]).args(arguments),
            TIMEOUT_S,
        );
        assert!(
            rejected.code() == code && rejected.stderr.contains(why),
            "{rejected}"
        );
    }
}

#[test]
fn link_pins_a_self_signed_certificate() {
    let home = TestEnv::new().with_args(&["--tls-self-signed"]);
    let _server = home.start();
    fs::write(home.path("letter"), "dear Ben").expect("the file is written");
    let sender = Sender::start(home.command(&["send", "--keep"]).arg(home.path("letter")));
    let ben = TestEnv::new();
    let receive =
        |link: &str| process::run(&mut without_drive(&ben, &["receive", link]), TIMEOUT_S);
    let (start, rest) = sender
        .field("link")
        .split_once('=')
        .expect("the link has a certificate");
    let other = receive(&format!("{start}={}{}", "0".repeat(64), &rest[64..]));
    assert!(
        other.code() == 1 && other.stderr.contains("not trusted"),
        "{other}"
    );
    let unknown = receive(sender.field("code"));
    assert!(
        unknown.code() > 0 && unknown.stderr.contains("use the link"),
        "{unknown}"
    );
    receive(sender.field("link")).ok();

    // If the server is already known, the code is enough, even in uppercase and with spaces.
    let typed = sender.field("code").to_uppercase();
    process::run(
        home.command(&["receive"])
            .args(typed.split('-'))
            .arg(home.path("in")),
        TIMEOUT_S,
    )
    .ok();
    for path in [ben.path("letter"), home.path("in/letter")] {
        assert_eq!(fs::read(path).expect("the file is read"), b"dear Ben");
    }
    signal(sender.process.id(), libc::SIGINT);
    sender.process.exit_status();
    assert_eq!(
        home.json(&["access", "list"], TIMEOUT_S),
        json!([]),
        "the command leaves no app password"
    );
}

#[test]
fn terminal_shows_the_public_link_and_its_qr_code() {
    if let Some(why) = missing_requirement(false, &["script"]) {
        return skip(&why);
    }
    let home = TestEnv::new().with_args(&["--public-url", "https://drive.example"]);
    let _server = home.start();
    fs::write(home.path("letter"), "x").expect("the file is written");
    let terminal = LineProcess::start(&mut on_terminal(
        home.command(&["send"]).arg(home.path("letter")),
    ));
    while !terminal
        .line(TIMEOUT_S)
        .contains("Link  https://drive.example/rooms/")
    {}
    // The top edge of a QR finder pattern.
    while !terminal.line(TIMEOUT_S).contains("█▀▀▀▀▀█") {}
}

#[test]
fn device_limits_apply_to_sent_files() {
    let world = World::new();
    world.create_file("film.mkv", 3 * MIB);
    let devices = world.home.json(&["access", "list"], TIMEOUT_S);
    let device = devices[0]["id"].as_str().expect("there is an id");
    world
        .home
        .run(&["limit", "--device", device, "--up", "1MiB/s"], TIMEOUT_S)
        .ok();
    let sender = world.send(&["film.mkv"]);
    let started = Instant::now();
    world.receive(&sender).ok();
    assert!(
        started.elapsed() > Duration::from_millis(1500),
        "{:?}",
        started.elapsed()
    );
    sender.assert_succeeds();
}

#[test]
fn folder_in_a_mount_is_sent_like_any_other() {
    let Some(world) = world::World::new() else {
        return;
    };
    let [anna, other] = [world.device(), world.device()];
    fs::create_dir(other.path("trip")).expect("the folder is created");
    other.write("trip/remote", b"not downloaded yet");
    other.push();
    assert!(eventually(|| anna.path("trip/remote").exists()));
    anna.env.run(&["pause"], TIMEOUT_S).ok();
    anna.write("trip/local", b"not uploaded yet");

    let sender = Sender::start(&mut without_drive(&anna.env, &["send", "mount/trip"]));
    // Uploading a file after it was offered must not count as a change to the file.
    anna.env.run(&["resume"], TIMEOUT_S).ok();
    anna.push();
    let ben = TestEnv::new();
    process::run(
        &mut without_drive(&ben, &["receive", sender.field("link")]),
        TIMEOUT_S,
    )
    .ok();
    let read = |name| fs::read_to_string(ben.path("trip").join(name)).expect("the file is read");
    assert_eq!(
        ["local", "remote"].map(read),
        ["not uploaded yet", "not downloaded yet"]
    );
    assert_eq!(sender.next_event("accepted")["encrypted"], true);
    sender.assert_succeeds();
    world.shut_down(vec![anna, other]);
}
