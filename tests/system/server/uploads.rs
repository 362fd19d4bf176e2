//! Tests uploads that are interrupted by killing the server or the client, or by dropping the
//! connection.

mod clients;
mod folders;
mod moving;

use crate::support::http::JSON;
use crate::support::process::{self, RunningProcess};
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::upload::{CHUNK_BYTES, Upload};
use crate::support::{scaled, within};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Timeout for a client in seconds, generous enough for all of them.
const TIMEOUT_S: u64 = 300;

/// Returns the content of a file that is uploaded in many chunks.
fn content() -> Vec<u8> {
    let chunks = scaled(64).min(1024) as usize;
    Random::seeded().bytes(chunks * CHUNK_BYTES)
}

/// Checks that a file has this content, and that it was published once.
#[track_caller]
fn assert_stored_once(env: &TestEnv, server: &Server, name: &str, content: &[u8]) {
    let stored = server
        .client()
        .ok("GET", &format!("/dav/home/{name}"), &[], b"")
        .body;
    assert!(stored == content, "{name} has the wrong content");
    let versions = env.json(&["versions", &format!("/{name}")], TIMEOUT_S);
    assert_eq!(versions.as_array().map(Vec::len), Some(1), "{versions}");
}

#[test]
fn upload_survives_three_kills_and_a_lost_response() {
    let env = TestEnv::new();
    let server = env.start();
    let content = content();
    let upload = Upload::start(&server, ["admin", PASSWORD], ["home", "big"], &content);
    let server = upload.finish_despite_crashes(&env, server);
    assert_stored_once(&env, &server, "big", &content);
    server.stop();
    env.assert_no_panic();
}

/// A server, a proxy in front of it, and a file to upload.
struct World {
    env: TestEnv,
    server: Server,
    proxy: Proxy,
    file: PathBuf,
    content: Vec<u8>,
}

impl World {
    fn new() -> World {
        World::with_chunk_size(CHUNK_BYTES)
    }

    /// Starts a server that tells clients to use chunks of this size.
    fn with_chunk_size(chunk_bytes: usize) -> World {
        let env = TestEnv::new().with_args(&["--upload-chunk-size", &chunk_bytes.to_string()]);
        let server = env.start();
        let proxy = Proxy::start(server.address());
        let file = env.path("big");
        let content = content();
        std::fs::write(&file, &content).expect("the file is written");
        World {
            env,
            server,
            proxy,
            file,
            content,
        }
    }

    /// Returns the URL of the proxy.
    fn url(&self) -> String {
        format!("http://{}", self.proxy.address())
    }

    /// Starts a client and waits until the proxy pauses its upload after `percent` percent of the
    /// file.
    #[track_caller]
    fn start_and_stall(&self, client: &mut Command, percent: usize) -> RunningProcess {
        let part = self.content.len() / 100 * percent;
        self.proxy
            .pause_sending_at(Some(self.proxy.bytes_to_server() + part as u64));
        let running = process::start(client);
        if !within(Duration::from_secs(TIMEOUT_S), || self.proxy.is_paused()) {
            panic!("the client does not send its file: {}", running.finish(1));
        }
        running
    }

    /// Kills a client in the middle of its upload, and checks that the next run sends only the
    /// rest.
    #[track_caller]
    fn check_resumption(&self, name: &str, client: impl Fn() -> Command) {
        let before = self.proxy.bytes_to_server();
        self.start_and_stall(&mut client(), 50).kill();
        self.proxy.pause_sending_at(None);
        process::run(&mut client(), TIMEOUT_S).ok();
        self.check_sent(before);
        assert_stored_once(&self.env, &self.server, name, &self.content);
    }

    /// Checks that the file was sent only once since the byte count `before`, apart from
    /// interrupted chunks.
    #[track_caller]
    fn check_sent(&self, before: u64) {
        let sent = self.proxy.bytes_to_server() - before;
        let length = self.content.len() as u64;
        assert!(
            (length..length / 4 * 5).contains(&sent),
            "{sent} bytes for a file of {length}"
        );
    }

    fn finish(self) {
        self.server.stop();
        self.env.assert_no_panic();
    }
}

#[test]
fn larder_copy_resumes_after_both_ends_are_killed() {
    let mut world = World::new();
    world.env.log_in(world.proxy.address());
    let url = world.url();
    let file = world.file.display().to_string();
    let command = || {
        world
            .env
            .command(&["copy", &file, "home", "--server", &url, "--json"])
    };
    let before = world.proxy.bytes_to_server();
    world.start_and_stall(&mut command(), 30).kill();
    world.proxy.pause_sending_at(None);
    let running = world.start_and_stall(&mut command(), 30);
    world.proxy.redirect(None);
    world.server.kill();
    world.server = world.env.start();
    world.proxy.redirect(Some(world.server.address()));
    world.proxy.pause_sending_at(None);
    let output = running.finish(TIMEOUT_S).ok();
    let uploaded: Value = serde_json::from_str(&output.stdout).expect("the text is valid JSON");
    assert_eq!(
        (&uploaded["project"], &uploaded["path"]),
        (&json!("home"), &json!("big"))
    );
    world.check_sent(before);
    assert_stored_once(&world.env, &world.server, "big", &world.content);
    world.finish();
}

#[test]
fn unfinished_uploads_are_listed_and_can_be_canceled() {
    let env = TestEnv::new();
    let server = env.start();
    let new = json!({ "file_name": "film", "total_size": 1000 }).to_string();
    let started = server
        .client()
        .ok("POST", "/api/sync/upload/start", &[JSON], new.as_bytes())
        .json();
    let id = started["upload_id"].as_str().expect("there is an id");
    let listed = || env.json(&["copy", "--list"], TIMEOUT_S);
    let uploads = listed();
    let shown = ["upload_id", "path", "received_size"].map(|field| uploads[0][field].clone());
    assert_eq!(shown, [json!(id), json!("film"), json!(0)]);
    env.run(&["copy", "--cancel", id], TIMEOUT_S).ok();
    assert_eq!(listed(), json!([]));
    assert_eq!(env.run(&["copy", "--cancel", id], TIMEOUT_S).code(), 1);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn larder_copy_uses_the_local_server() {
    let env = TestEnv::new();
    let letters = ["empty", "letter"].map(|name| env.path(name).display().to_string());
    std::fs::write(&letters[0], "").expect("the file is written");
    std::fs::write(&letters[1], "dear").expect("the file is written");
    let upload = |to: &str| env.run(&["copy", &letters[0], &letters[1], to], TIMEOUT_S);
    let server = env.start();
    server.client().ok("MKCOL", "/dav/home/post", &[], b"");
    let output = upload("home/post").ok();
    assert!(output.stdout.ends_with("to home/post/letter\n"), "{output}");
    assert_stored_once(&env, &server, "post/empty", b"");
    assert_stored_once(&env, &server, "post/letter", b"dear");
    assert_eq!(
        env.json(&["access", "list"], TIMEOUT_S),
        json!([]),
        "the temporary app password is revoked"
    );
    upload("home/new/folder").ok();
    assert_stored_once(&env, &server, "new/folder/letter", b"dear");
    let rejected = upload("nothing");
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("does not exist"),
        "{rejected}"
    );
    server.stop();
    let stopped = upload("home");
    assert!(
        stopped.code() == 75 && stopped.stderr.contains("larder up --no-mount"),
        "{stopped}"
    );
    env.assert_no_panic();
}

#[test]
fn folders_are_copied_to_a_project_and_back() {
    let env = TestEnv::new();
    let server = env.start();
    let path = |name: &str| env.path(name).display().to_string();
    std::fs::create_dir_all(env.path("trip/day-1")).expect("the folders are created");
    std::fs::write(env.path("trip/plan.txt"), "walk").expect("the file is written");
    std::fs::write(env.path("trip/day-1/map.png"), "hills").expect("the file is written");
    std::os::unix::fs::symlink("/etc/passwd", env.path("trip/link")).expect("the link is created");

    let sent = env.run(&["copy", &path("trip"), "home/2026"], TIMEOUT_S);
    assert!(
        sent.code() == 1 && sent.stderr.contains("trip/link: not a regular file"),
        "{sent}"
    );
    assert_stored_once(&env, &server, "2026/trip/plan.txt", b"walk");
    assert_stored_once(&env, &server, "2026/trip/day-1/map.png", b"hills");

    env.run(&["copy", "home/2026/trip", &path("back")], TIMEOUT_S)
        .ok();
    let read = |name: &str| std::fs::read_to_string(env.path(name)).expect(name);
    assert_eq!(
        [read("back/plan.txt"), read("back/day-1/map.png")],
        ["walk", "hills"]
    );
    env.run(
        &["copy", "home/2026/trip/plan.txt", &path("back/day-1")],
        TIMEOUT_S,
    )
    .ok();
    assert_eq!(read("back/day-1/plan.txt"), "walk");
    server.stop();
    env.assert_no_panic();
}
