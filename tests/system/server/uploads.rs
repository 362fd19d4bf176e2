//! Uploads that are interrupted: the server, the client, or the connection between them ends.

mod programs;

use crate::support::http::JSON;
use crate::support::process::{self, Running};
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::upload::{CHUNK_BYTES, Upload};
use crate::support::{scaled, within};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Time limit of a client, in seconds; ample for all of them.
const LIMIT_S: u64 = 300;

/// Returns the content of a file that is uploaded in many chunks.
fn content() -> Vec<u8> {
    let chunks = scaled(64).min(1024) as usize;
    Random::seeded().bytes(chunks * CHUNK_BYTES)
}

/// Checks that a file has this content, and that it was published once.
#[track_caller]
fn check(place: &Place, server: &Server, name: &str, content: &[u8]) {
    let stored = server.client().ok("GET", &format!("/dav/home/{name}"), &[], b"").body;
    assert!(stored == content, "{name} has other content");
    let versions = place.json(&["versions", &format!("/{name}")], LIMIT_S);
    assert_eq!(versions.as_array().map(Vec::len), Some(1), "{versions}");
}

#[test]
fn an_upload_survives_three_kills_and_a_lost_answer() {
    let place = Place::new();
    let server = place.start();
    let content = content();
    let upload = Upload::start(&server, ["admin", PASSWORD], ["home", "big"], &content);
    let server = upload.survive(&place, server);
    check(&place, &server, "big", &content);
    server.stop();
    place.assert_no_panic();
}

/// A server, a proxy in front of it, and a file to upload.
struct World {
    place: Place,
    server: Server,
    proxy: Proxy,
    file: PathBuf,
    content: Vec<u8>,
}

impl World {
    fn new() -> World {
        World::with_chunks_of(CHUNK_BYTES)
    }

    /// Starts a server that asks clients for chunks of this size.
    fn with_chunks_of(chunk_bytes: usize) -> World {
        let place = Place::new().with(&["--upload-chunk-size", &chunk_bytes.to_string()]);
        let server = place.start();
        let proxy = Proxy::start(server.address());
        let file = place.path("big");
        let content = content();
        std::fs::write(&file, &content).expect("the file is written");
        World { place, server, proxy, file, content }
    }

    /// Returns the URL of the proxy.
    fn url(&self) -> String {
        format!("http://{}", self.proxy.address())
    }

    /// Starts a client, and waits until the proxy passes on no more of what it sends: after this percentage
    /// of the file.
    #[track_caller]
    fn start_and_hold(&self, client: &mut Command, percent: usize) -> Running {
        let part = self.content.len() / 100 * percent;
        self.proxy.pause_sending_at(Some(self.proxy.sent() + part as u64));
        let running = process::start(client);
        if !within(Duration::from_secs(LIMIT_S), || self.proxy.is_paused()) {
            panic!("the client does not send its file: {}", running.finish(1));
        }
        running
    }

    /// Kills a client in the middle of its upload, and checks that the next one sends only the rest.
    #[track_caller]
    fn check_resumption(&self, name: &str, client: impl Fn() -> Command) {
        let before = self.proxy.sent();
        self.start_and_hold(&mut client(), 50).kill();
        self.proxy.pause_sending_at(None);
        process::run(&mut client(), LIMIT_S).ok();
        self.check_sent(before);
        check(&self.place, &self.server, name, &self.content);
    }

    /// Checks that since `before`, the file was sent once, apart from chunks that were interrupted.
    #[track_caller]
    fn check_sent(&self, before: u64) {
        let sent = self.proxy.sent() - before;
        let length = self.content.len() as u64;
        assert!((length..length / 4 * 5).contains(&sent), "{sent} bytes for a file of {length}");
    }

    fn end(self) {
        self.server.stop();
        self.place.assert_no_panic();
    }
}

#[test]
fn larder_copy_goes_on_after_kills_of_both_ends() {
    let mut world = World::new();
    world.place.log_in(world.proxy.address());
    let url = world.url();
    let file = world.file.display().to_string();
    let command = || world.place.command(&["copy", &file, "home", "--server", &url, "--json"]);
    let before = world.proxy.sent();
    world.start_and_hold(&mut command(), 30).kill();
    world.proxy.pause_sending_at(None);
    let running = world.start_and_hold(&mut command(), 30);
    world.proxy.redirect(None);
    world.server.kill();
    world.server = world.place.start();
    world.proxy.redirect(Some(world.server.address()));
    world.proxy.pause_sending_at(None);
    let done = running.finish(LIMIT_S).ok();
    let uploaded: Value = serde_json::from_str(&done.stdout).expect("the text is valid JSON");
    assert_eq!((&uploaded["project"], &uploaded["path"]), (&json!("home"), &json!("big")));
    world.check_sent(before);
    check(&world.place, &world.server, "big", &world.content);
    world.end();
}

#[test]
fn unfinished_uploads_are_listed_and_can_be_cancelled() {
    let place = Place::new();
    let server = place.start();
    let new = json!({ "file_name": "film", "total_size": 1000 }).to_string();
    let started = server.client().ok("POST", "/api/sync/upload/start", &[JSON], new.as_bytes()).json();
    let id = started["upload_id"].as_str().expect("there is an id");
    let listed = || place.json(&["copy", "--list"], LIMIT_S);
    let uploads = listed();
    let shown = ["upload_id", "path", "received_size"].map(|field| uploads[0][field].clone());
    assert_eq!(shown, [json!(id), json!("film"), json!(0)]);
    place.run(&["copy", "--cancel", id], LIMIT_S).ok();
    assert_eq!(listed(), json!([]));
    assert_eq!(place.run(&["copy", "--cancel", id], LIMIT_S).code(), 1);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn larder_copy_reaches_the_server_on_its_machine() {
    let place = Place::new();
    let letters = ["empty", "letter"].map(|name| place.path(name).display().to_string());
    std::fs::write(&letters[0], "").expect("the file is written");
    std::fs::write(&letters[1], "dear").expect("the file is written");
    let upload = |to: &str| place.run(&["copy", &letters[0], &letters[1], to], LIMIT_S);
    let server = place.start();
    server.client().ok("MKCOL", "/dav/home/post", &[], b"");
    let done = upload("home/post").ok();
    assert!(done.stdout.ends_with("to home/post/letter\n"), "{done}");
    check(&place, &server, "post/empty", b"");
    check(&place, &server, "post/letter", b"dear");
    assert_eq!(place.json(&["access", "list"], LIMIT_S), json!([]), "its app password is gone");
    upload("home/new/folder").ok();
    check(&place, &server, "new/folder/letter", b"dear");
    let refused = upload("nothing");
    assert!(refused.code() == 1 && refused.stderr.contains("does not exist"), "{refused}");
    server.stop();
    let stopped = upload("home");
    assert!(stopped.code() == 75 && stopped.stderr.contains("larder up --no-mount"), "{stopped}");
    place.assert_no_panic();
}

#[test]
fn folders_are_copied_to_a_project_and_back() {
    let place = Place::new();
    let server = place.start();
    let path = |name: &str| place.path(name).display().to_string();
    std::fs::create_dir_all(place.path("trip/day-1")).expect("the folders are created");
    std::fs::write(place.path("trip/plan.txt"), "walk").expect("the file is written");
    std::fs::write(place.path("trip/day-1/map.png"), "hills").expect("the file is written");
    std::os::unix::fs::symlink("/etc/passwd", place.path("trip/link")).expect("the link is made");

    let sent = place.run(&["copy", &path("trip"), "home/2026"], LIMIT_S);
    assert!(sent.code() == 1 && sent.stderr.contains("trip/link was left out"), "{sent}");
    check(&place, &server, "2026/trip/plan.txt", b"walk");
    check(&place, &server, "2026/trip/day-1/map.png", b"hills");

    place.run(&["copy", "home/2026/trip", &path("back")], LIMIT_S).ok();
    let read = |name: &str| std::fs::read_to_string(place.path(name)).expect(name);
    assert_eq!([read("back/plan.txt"), read("back/day-1/map.png")], ["walk", "hills"]);
    place.run(&["copy", "home/2026/trip/plan.txt", &path("back/day-1")], LIMIT_S).ok();
    assert_eq!(read("back/day-1/plan.txt"), "walk");
    server.stop();
    place.assert_no_panic();
}
