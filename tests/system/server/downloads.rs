//! Downloads that are interrupted, cancelled, or damaged on their way.

use crate::support::http::{Client, JSON};
use crate::support::process::{self, Running};
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, PASSWORD, Place, Server};
use crate::support::websocket::WebSocket;
use crate::support::world::publish;
use crate::support::{soon, within};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Time limit of a command, in seconds; ample for all of them.
const LIMIT_S: u64 = 300;
/// Size of the file: many requests for chunks.
const LENGTH: usize = 48 << 20;
/// A rate at which the file takes longer than the first reports, and leaves twenty seconds for an order.
const SLOW: &str = "2MiB/s";
/// A download without new reports for this time has stopped: one that moves reports each second.
const STILL: Duration = Duration::from_secs(3);

/// A server with a file, and a proxy in front of it, at which this machine is logged in.
struct World {
    place: Place,
    server: Server,
    proxy: Proxy,
    content: Vec<u8>,
}

impl World {
    fn new(length: usize) -> World {
        let place = Place::new();
        let server = place.start();
        let content = Random::seeded().bytes(length);
        server.client().ok("PUT", "/dav/home/big", &[], &content);
        let proxy = Proxy::start(server.address());
        place.log_in(proxy.address());
        World { place, server, proxy, content }
    }

    fn target(&self) -> PathBuf {
        self.place.path("copy")
    }

    /// Returns the command that downloads the file through the proxy.
    fn download(&self) -> Command {
        let url = format!("http://{}", self.proxy.address());
        let target = self.target().display().to_string();
        self.place.command(&["copy", "home/big", &target, "--server", &url, "--json"])
    }

    /// Runs the command, and checks what it wrote. Returns how many bytes it received.
    #[track_caller]
    fn complete(&self) -> u64 {
        let done = process::run(&mut self.download(), LIMIT_S).ok();
        let downloaded: Value = serde_json::from_str(&done.stdout).expect("the text is valid JSON");
        assert_eq!(downloaded["size_bytes"], json!(self.content.len()), "{downloaded}");
        assert!(std::fs::read(self.target()).expect("the file is read") == self.content, "other content");
        assert!(!self.place.path(".copy.larder-part").exists());
        downloaded["received_bytes"].as_u64().expect("there is a number")
    }

    /// Returns these fields of the transfers, newest first.
    fn transfers(&self, fields: [&str; 2]) -> Vec<[Value; 2]> {
        let listed = self.place.json(&["admin", "transfers"], LIMIT_S);
        let listed = listed.as_array().expect("there is a list").iter();
        listed.map(|transfer| fields.map(|field| transfer[field].clone())).collect()
    }

    /// Limits the rate at which this machine receives.
    fn limit(&self, rate: &str) {
        let devices = self.place.json(&["access", "list"], LIMIT_S);
        let device = devices[0]["id"].as_str().expect("there is an id");
        self.place.run(&["limit", "--device", device, "--down", rate], LIMIT_S).ok();
    }

    /// Starts the command at a low rate. Returns it with the id of its transfer, once bytes move.
    fn start_slowly(&self) -> (Running, String) {
        self.limit(SLOW);
        let running = process::start(&mut self.download());
        let first = || self.transfers(["status", "id"]).into_iter().next();
        let is_moving = || first().is_some_and(|[status, _]| status == "in_progress");
        if !within(Duration::from_secs(LIMIT_S), is_moving) {
            panic!("nothing arrives: {}", running.finish(1));
        }
        let [_, id] = first().expect("the transfer is listed");
        (running, id.as_str().expect("there is an id").to_owned())
    }

    fn end(self) {
        self.server.stop();
        self.place.assert_no_panic();
    }
}

/// Kills a command, and waits for its end.
fn kill(running: Running) {
    running.kill();
    running.finish(LIMIT_S);
}

#[test]
fn larder_copy_goes_on_after_a_kill() {
    let world = World::new(LENGTH);
    let half = LENGTH as u64 / 2;
    world.proxy.pause_at(Some(world.proxy.moved() + half));
    let running = process::start(&mut world.download());
    if !within(Duration::from_secs(LIMIT_S), || world.proxy.is_paused()) {
        panic!("the file does not arrive: {}", running.finish(1));
    }
    // The command may still have to store most of that.
    let part = world.place.path(".copy.larder-part");
    let has_stored = || std::fs::metadata(&part).is_ok_and(|part| part.blocks() * 512 > half / 2);
    assert!(soon(has_stored), "the command stores nothing");
    kill(running);
    assert!(!world.target().exists(), "a half file has no name");
    world.proxy.pause_at(None);

    let mut socket = WebSocket::open(&world.server.client(), "/api/projects/home/ws");
    let received_bytes = world.complete();
    // What was on its way is sent again.
    assert!((half / 2..half / 4 * 7).contains(&received_bytes), "{received_bytes} bytes of {LENGTH}");
    let mut wait_for = |kind: &str| {
        while socket.message()["events"][0]["type"] != kind {}
    };
    wait_for("download_requested");
    wait_for("file_transfer_complete");
    assert_eq!(world.transfers(["status", "percent_complete"]), [[json!("completed"), json!(100)]]);
    assert_eq!(world.complete(), 0, "the file is there already");
    world.end();
}

#[test]
fn a_download_that_arrives_wrong_fails_with_the_reason() {
    let world = World::new(100_000);
    world.proxy.corrupt_content(true);
    let failed = process::run(&mut world.download(), LIMIT_S);
    assert!(failed.code() > 0 && failed.stderr.contains("wrong content"), "{failed}");
    assert!(!world.target().exists());
    world.proxy.corrupt_content(false);
    world.complete();
    let transfers = world.transfers(["status", "error_message"]);
    assert_eq!((&transfers[0][0], &transfers[1][0]), (&json!("completed"), &json!("failed")));
    assert!(transfers[1][1].as_str().is_some_and(|why| why.contains("wrong content")), "{transfers:?}");
    world.end();
}

#[test]
fn a_download_can_be_cancelled_from_elsewhere() {
    let world = World::new(LENGTH);
    let (running, id) = world.start_slowly();
    world.place.run(&["admin", "transfers", "--cancel", &id], LIMIT_S).ok();
    let ended = running.finish(LIMIT_S);
    assert!(ended.code() > 0 && ended.stderr.contains("cancelled"), "{ended}");
    assert!(!world.target().exists());
    world.end();
}

#[test]
fn a_file_that_is_cancelled_at_its_end_does_not_appear() {
    let world = World::new(100_000);
    world.proxy.pause_at(Some(world.proxy.moved() + 60_000));
    let running = process::start(&mut world.download());
    if !within(Duration::from_secs(LIMIT_S), || world.proxy.is_paused()) {
        panic!("the file does not arrive: {}", running.finish(1));
    }
    let [id, _] = world.transfers(["id", "status"]).remove(0);
    world.place.run(&["admin", "transfers", "--cancel", id.as_str().expect("there is an id")], LIMIT_S).ok();
    // The last bytes arrive together with the order.
    world.proxy.pause_at(None);
    let ended = running.finish(LIMIT_S);
    assert!(ended.code() > 0 && ended.stderr.contains("cancelled"), "{ended}");
    assert!(!world.target().exists());
    world.end();
}

#[test]
fn a_download_can_be_paused_from_elsewhere() {
    let world = World::new(LENGTH);
    let (running, id) = world.start_slowly();
    world.place.run(&["admin", "transfers", "--pause", &id], LIMIT_S).ok();
    let now = || world.transfers(["status", "bytes_transferred"]).remove(0);
    let is_still = || {
        let before = now();
        !within(STILL, || now() != before)
    };
    assert!(soon(is_still), "it goes on during the pause");
    assert_eq!(now()[0], "paused");
    world.limit("off");
    world.place.run(&["admin", "transfers", "--resume", &id], LIMIT_S).ok();
    running.finish(LIMIT_S).ok();
    assert!(std::fs::read(world.target()).expect("the file is read") == world.content, "other content");
    world.end();
}

#[test]
fn a_watched_list_shows_what_becomes_of_a_transfer() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/film", &[], b"film");
    let watching = LineProcess::start(&mut place.command(&["admin", "transfers", "--watch"]));
    assert_eq!(watching.line(LIMIT_S), "No transfers");
    client.ok("POST", "/api/projects/home/files/download", &[JSON], br#"{"file_path":"film"}"#);
    // The list comes again each second, so the next ones may still have the state before.
    let wait_for = |state: &str| {
        let mut lines = (0..LIMIT_S).map(|_| watching.line(LIMIT_S));
        lines.find(|line| line.contains(state) && line.ends_with("home/film")).expect("the state is listed")
    };
    let listed = wait_for("pending");
    let id = listed.split(' ').next().expect("the id comes first");
    for (order, state) in [("--pause", "paused"), ("--resume", "pending"), ("--cancel", "cancelled")] {
        place.run(&["admin", "transfers", order, id], LIMIT_S).ok();
        wait_for(state);
    }
    drop(watching);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn events_have_the_speed_of_a_transfer_and_why_it_fails() {
    let world = World::new(LENGTH);
    world.limit(SLOW);
    let mut client = world.server.client();
    let mut socket = WebSocket::open(&client, "/api/projects/home/ws");
    let mut next = |kind: &str| {
        loop {
            let event = socket.message()["events"][0].clone();
            if event["type"] == kind {
                return event;
            }
        }
    };
    let running = process::start(&mut world.download());
    let moving = loop {
        let event = next("file_transfer_progress");
        if event["speed"].as_u64() > Some(0) {
            break event;
        }
    };
    let [percent, speed, eta_s] =
        ["percent", "speed", "eta_seconds"].map(|name| moving[name].as_u64().expect("there is a number"));
    // The time for the rest of the file. The percentage is rounded down.
    let left_s = |percent: u64| (100 - percent) * LENGTH as u64 / 100 / speed;
    assert!(percent < 100 && (left_s(percent + 1)..=left_s(percent)).contains(&eta_s), "{moving}");

    let transfer =
        format!("/api/projects/home/transfers/{}", moving["transfer_id"].as_str().expect("there is an id"));
    let change = json!({ "action": "fail", "error_message": "the disk is full" }).to_string();
    client.ok("PATCH", &transfer, &[JSON], change.as_bytes());
    let failed = next("file_transfer_failed");
    assert_eq!((&failed["status"], &failed["error_message"]), (&json!("failed"), &json!("the disk is full")));
    assert_eq!((&failed["speed"], &failed["eta_seconds"]), (&json!(0), &Value::Null), "nothing moves");
    assert!(failed["percent"].as_u64().is_some_and(|last| (percent..100).contains(&last)), "{failed}");
    kill(running);
    world.end();
}

#[test]
fn a_transfer_goes_on_when_the_device_with_the_file_is_back() {
    let place = Place::new();
    let server = place.start();
    let owner = Place::new();
    owner.log_in(server.address());
    let folder = owner.path("footage");
    std::fs::create_dir(&folder).expect("the folder is created");
    std::fs::write(folder.join("film"), "long").expect("the file is written");
    let publisher = publish(&owner, &folder);
    let head = || server.client().send("HEAD", "/dav/home/shared/film", &[], b"");
    assert!(soon(|| head().is_ok_and(|answer| answer.is_success())));
    let mut client = server.client();
    let mut socket = WebSocket::open(&client, "/api/projects/home/ws");
    client.ok("POST", "/api/projects/home/files/download", &[JSON], br#"{"file_path":"shared/film"}"#);
    let mut wait_for = |has_source: bool| {
        let is_next = |event: &Value| {
            event["transfer_id"].is_string() && event["source_device_id"].is_string() == has_source
        };
        while !is_next(&socket.message()["events"][0]) {}
    };
    wait_for(true);
    drop(publisher);
    wait_for(false);
    let _publisher = publish(&owner, &folder);
    wait_for(true);
    let read = client.ok("GET", "/api/projects/home/files/shared/film", &[], b"");
    assert_eq!(read.body, b"long");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_former_owner_sees_no_transfers_of_others() {
    let place = Place::new();
    let server = place.start();
    let mut admin = server.client();
    admin.ok("PUT", "/dav/home/film", &[], b"film");
    let eva = json!({ "name": "eva", "password": PASSWORD, "role": "owner" }).to_string();
    admin.ok("POST", "/api/users", &[JSON], eva.as_bytes());
    let mut eva = Client::new(server.address(), "eva", PASSWORD);
    let mut socket = WebSocket::open(&eva, "/api/projects/home/ws");
    admin.ok("PATCH", "/api/projects/home/members/eva", &[JSON], br#"{"role":"editor"}"#);
    for client in [&mut admin, &mut eva] {
        client.ok("POST", "/api/projects/home/files/download", &[JSON], br#"{"file_path":"film"}"#);
    }
    let requested = loop {
        let event = socket.message()["events"][0].clone();
        if event["type"] == "download_requested" {
            break event;
        }
    };
    assert_eq!(requested["user"], "eva");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn larder_copy_reaches_the_server_on_its_machine() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/post", &[], b"");
    client.ok("PUT", "/dav/home/post/letter", &[], b"dear");
    let to = place.path("home").display().to_string();
    place.run(&["copy", "home/post/letter", &to], LIMIT_S).ok();
    assert_eq!(std::fs::read(place.path("home/letter")).expect("the file is read"), b"dear");
    assert_eq!(place.json(&["access", "list"], LIMIT_S), json!([]), "its app password is gone");
    let refused = place.run(&["copy", "home/post/bill", &to], LIMIT_S);
    assert!(refused.code() > 0 && refused.stderr.contains("does not exist"), "{refused}");
    let refused = place.run(&["copy", "home/post/letter", "/dev/null"], LIMIT_S);
    assert!(refused.code() > 0 && refused.stderr.contains("not a regular file"), "{refused}");
    let transfers = place.json(&["admin", "transfers"], LIMIT_S);
    assert_eq!(transfers.as_array().map(Vec::len), Some(1), "a refused one waits for nothing: {transfers}");
    server.stop();
    place.assert_no_panic();
}
