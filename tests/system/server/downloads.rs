//! Tests downloads that are interrupted, canceled or corrupted in transit.

use crate::support::http::{Client, JSON};
use crate::support::process::{self, RunningProcess};
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, PASSWORD, Server, TestEnv};
use crate::support::websocket::WebSocket;
use crate::support::world::{publish, run_folders};
use crate::support::{eventually, within};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Timeout for a command in seconds, generous enough for all of them.
const TIMEOUT_SECS: u64 = 300;
/// File size, large enough to need many chunk requests.
const FILE_BYTES: usize = 48 << 20;
/// A rate slow enough that the download outlasts the first progress reports and leaves twenty
/// seconds to send a command.
const SLOW_RATE: &str = "2MiB/s";
/// A download that reports no progress for this long has stopped, because an active download
/// reports progress every second.
const STALL_THRESHOLD: Duration = Duration::from_secs(3);

/// A server with one file, and a proxy in front of it. This machine is logged in to the server
/// through the proxy.
struct World {
    env: TestEnv,
    server: Server,
    proxy: Proxy,
    content: Vec<u8>,
}

impl World {
    fn new(length: usize) -> World {
        let env = TestEnv::new();
        let server = env.start();
        let content = Random::seeded().bytes(length);
        server.client().ok("PUT", "/dav/home/big", &[], &content);
        let proxy = Proxy::start(server.address());
        env.log_in(proxy.address());
        World {
            env,
            server,
            proxy,
            content,
        }
    }

    fn target(&self) -> PathBuf {
        self.env.path("copy")
    }

    /// Returns the command that downloads the file through the proxy.
    fn download(&self) -> Command {
        let url = format!("http://{}", self.proxy.address());
        let target = self.target().display().to_string();
        self.env
            .command(&["copy", "home/big", &target, "--server", &url, "--json"])
    }

    /// Runs the download to completion and verifies the file. Returns the number of bytes received.
    #[track_caller]
    fn complete(&self) -> u64 {
        let output = process::run(&mut self.download(), TIMEOUT_SECS).ok();
        let downloaded: Value =
            serde_json::from_str(&output.stdout).expect("the text is valid JSON");
        assert_eq!(
            downloaded["size_bytes"],
            json!(self.content.len()),
            "{downloaded}"
        );
        assert!(
            std::fs::read(self.target()).expect("the file is read") == self.content,
            "wrong content"
        );
        assert!(!self.env.path(".copy.larder-part").exists());
        downloaded["received_bytes"]
            .as_u64()
            .expect("the value is a number")
    }

    /// Returns these fields of the transfers, newest first.
    fn transfers(&self, fields: [&str; 2]) -> Vec<[Value; 2]> {
        let listed = self.env.json(&["admin", "transfers"], TIMEOUT_SECS);
        let listed = listed.as_array().expect("there is a list").iter();
        listed
            .map(|transfer| fields.map(|field| transfer[field].clone()))
            .collect()
    }

    /// Sets this device's download rate limit.
    fn limit(&self, rate: &str) {
        let devices = self.env.json(&["access", "list"], TIMEOUT_SECS);
        let device = devices[0]["id"].as_str().expect("there is an id");
        self.env
            .run(&["limit", "--device", device, "--down", rate], TIMEOUT_SECS)
            .ok();
    }

    /// Starts a rate-limited download. Once data is flowing, returns the process and its transfer
    /// id.
    fn start_slowly(&self) -> (RunningProcess, String) {
        self.limit(SLOW_RATE);
        let running = process::start(&mut self.download());
        let first = || self.transfers(["status", "id"]).into_iter().next();
        let is_in_progress = || first().is_some_and(|[status, _]| status == "in_progress");
        if !within(Duration::from_secs(TIMEOUT_SECS), is_in_progress) {
            panic!("nothing arrives: {}", running.finish(1));
        }
        let [_, id] = first().expect("the transfer is listed");
        (running, id.as_str().expect("there is an id").to_owned())
    }

    fn shut_down(self) {
        self.server.stop();
        self.env.assert_no_panic();
    }
}

/// Kills a command and waits for it to exit.
fn kill(running: RunningProcess) {
    running.kill();
    running.finish(TIMEOUT_SECS);
}

#[test]
fn copy_resumes_after_a_kill() {
    let world = World::new(FILE_BYTES);
    let half = FILE_BYTES as u64 / 2;
    world
        .proxy
        .pause_at(Some(world.proxy.bytes_to_devices() + half));
    let running = process::start(&mut world.download());
    if !within(Duration::from_secs(TIMEOUT_SECS), || {
        world.proxy.is_paused()
    }) {
        panic!("the file does not arrive: {}", running.finish(1));
    }
    // The command may not have written most of the received data yet.
    let part = world.env.path(".copy.larder-part");
    let has_stored = || std::fs::metadata(&part).is_ok_and(|part| part.blocks() * 512 > half / 2);
    assert!(eventually(has_stored), "the command stores nothing");
    kill(running);
    assert!(
        !world.target().exists(),
        "a partial file appeared under the target name"
    );
    world.proxy.pause_at(None);

    let mut socket = WebSocket::open(&world.server.client(), "/api/projects/home/ws");
    let received_bytes = world.complete();
    // Data that was in flight is sent again.
    assert!(
        (half / 2..half / 4 * 7).contains(&received_bytes),
        "{received_bytes} bytes of {FILE_BYTES}"
    );
    let mut wait_for = |kind: &str| {
        while socket.message()["events"][0]["type"] != kind {}
    };
    wait_for("download_requested");
    wait_for("file_transfer_complete");
    assert_eq!(
        world.transfers(["status", "percent_complete"]),
        [[json!("completed"), json!(100)]]
    );
    assert_eq!(world.complete(), 0, "the file is already downloaded");
    world.shut_down();
}

#[test]
fn corrupted_download_fails_with_a_reason() {
    let world = World::new(100_000);
    world.proxy.corrupt_content(true);
    let failed = process::run(&mut world.download(), TIMEOUT_SECS);
    assert!(
        failed.code() > 0 && failed.stderr.contains("arrived corrupted"),
        "{failed}"
    );
    assert!(!world.target().exists());
    world.proxy.corrupt_content(false);
    world.complete();
    let transfers = world.transfers(["status", "error_message"]);
    assert_eq!(
        (&transfers[0][0], &transfers[1][0]),
        (&json!("completed"), &json!("failed"))
    );
    assert!(
        transfers[1][1]
            .as_str()
            .is_some_and(|reason| reason.contains("arrived corrupted")),
        "{transfers:?}"
    );
    world.shut_down();
}

#[test]
fn a_download_can_be_cancelled_from_elsewhere() {
    let world = World::new(FILE_BYTES);
    let (running, id) = world.start_slowly();
    world
        .env
        .run(&["admin", "transfers", "--cancel", &id], TIMEOUT_SECS)
        .ok();
    let output = running.finish(TIMEOUT_SECS);
    assert!(
        output.code() > 0 && output.stderr.contains("canceled"),
        "{output}"
    );
    assert!(!world.target().exists());
    world.shut_down();
}

#[test]
fn download_cancelled_at_the_last_moment_leaves_no_file() {
    let world = World::new(100_000);
    world
        .proxy
        .pause_at(Some(world.proxy.bytes_to_devices() + 60_000));
    let running = process::start(&mut world.download());
    if !within(Duration::from_secs(TIMEOUT_SECS), || {
        world.proxy.is_paused()
    }) {
        panic!("the file does not arrive: {}", running.finish(1));
    }
    let [id, _] = world.transfers(["id", "status"]).remove(0);
    world
        .env
        .run(
            &[
                "admin",
                "transfers",
                "--cancel",
                id.as_str().expect("there is an id"),
            ],
            TIMEOUT_SECS,
        )
        .ok();
    // The last bytes arrive together with the cancellation.
    world.proxy.pause_at(None);
    let output = running.finish(TIMEOUT_SECS);
    assert!(
        output.code() > 0 && output.stderr.contains("canceled"),
        "{output}"
    );
    assert!(!world.target().exists());
    world.shut_down();
}

#[test]
fn a_download_can_be_paused_from_elsewhere() {
    let world = World::new(FILE_BYTES);
    let (running, id) = world.start_slowly();
    world
        .env
        .run(&["admin", "transfers", "--pause", &id], TIMEOUT_SECS)
        .ok();
    let current_state = || world.transfers(["status", "bytes_transferred"]).remove(0);
    let is_stalled = || {
        let before = current_state();
        !within(STALL_THRESHOLD, || current_state() != before)
    };
    assert!(
        eventually(is_stalled),
        "the download continues while paused"
    );
    assert_eq!(current_state()[0], "paused");
    world.limit("off");
    world
        .env
        .run(&["admin", "transfers", "--resume", &id], TIMEOUT_SECS)
        .ok();
    running.finish(TIMEOUT_SECS).ok();
    assert!(
        std::fs::read(world.target()).expect("the file is read") == world.content,
        "wrong content"
    );
    world.shut_down();
}

#[test]
fn transfers_watch_shows_state_changes() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/film", &[], b"film");
    let watching = LineProcess::start(&mut env.command(&["admin", "transfers", "--watch"]));
    assert_eq!(watching.line(TIMEOUT_SECS), "No transfers");
    client.ok(
        "POST",
        "/api/projects/home/files/download",
        &[JSON],
        br#"{"file_path":"film"}"#,
    );
    // The list is reprinted every second, so the next few lines may still show the previous state.
    let wait_for = |state: &str| {
        let mut lines = (0..TIMEOUT_SECS).map(|_| watching.line(TIMEOUT_SECS));
        lines
            .find(|line| line.contains(state) && line.ends_with("home/film"))
            .expect("the state is listed")
    };
    let listed = wait_for("pending");
    let id = listed.split(' ').next().expect("the id comes first");
    for (flag, state) in [
        ("--pause", "paused"),
        ("--resume", "pending"),
        ("--cancel", "cancelled"),
    ] {
        env.run(&["admin", "transfers", flag, id], TIMEOUT_SECS)
            .ok();
        wait_for(state);
    }
    drop(watching);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn transfer_events_report_speed_and_failure_reason() {
    let world = World::new(FILE_BYTES);
    world.limit(SLOW_RATE);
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
    let progress = loop {
        let event = next("file_transfer_progress");
        if event["speed"].as_u64() > Some(0) {
            break event;
        }
    };
    let [percent, speed, eta_secs] = ["percent", "speed", "eta_seconds"]
        .map(|name| progress[name].as_u64().expect("the value is a number"));
    // Expected time for the rest of the file. The reported percentage is rounded down.
    let remaining_secs = |percent: u64| (100 - percent) * FILE_BYTES as u64 / 100 / speed;
    assert!(
        percent < 100
            && (remaining_secs(percent + 1)..=remaining_secs(percent)).contains(&eta_secs),
        "{progress}"
    );

    let transfer = format!(
        "/api/projects/home/transfers/{}",
        progress["transfer_id"].as_str().expect("there is an id")
    );
    let change = json!({ "action": "fail", "error_message": "the disk is full" }).to_string();
    client.ok("PATCH", &transfer, &[JSON], change.as_bytes());
    let failed = next("file_transfer_failed");
    assert_eq!(
        (&failed["status"], &failed["error_message"]),
        (&json!("failed"), &json!("the disk is full"))
    );
    assert_eq!(
        (&failed["speed"], &failed["eta_seconds"]),
        (&json!(0), &Value::Null),
        "a failed transfer has no speed"
    );
    assert!(
        failed["percent"]
            .as_u64()
            .is_some_and(|last| (percent..100).contains(&last)),
        "{failed}"
    );
    kill(running);
    world.shut_down();
}

#[test]
fn transfer_resumes_when_the_host_reconnects() {
    let env = TestEnv::new();
    let server = env.start();
    let host = TestEnv::new();
    host.log_in(server.address());
    let folder = host.path("footage");
    std::fs::create_dir(&folder).expect("the folder is created");
    std::fs::write(folder.join("film"), "long").expect("the file is written");
    let publisher = publish(&host, &folder);
    let head = || {
        server
            .client()
            .send("HEAD", "/dav/home/shared/film", &[], b"")
    };
    assert!(eventually(
        || head().is_ok_and(|response| response.is_success())
    ));
    let mut client = server.client();
    let mut socket = WebSocket::open(&client, "/api/projects/home/ws");
    client.ok(
        "POST",
        "/api/projects/home/files/download",
        &[JSON],
        br#"{"file_path":"shared/film"}"#,
    );
    let mut wait_for = |has_source: bool| {
        let is_expected = |event: &Value| {
            event["transfer_id"].is_string() && event["source_device_id"].is_string() == has_source
        };
        while !is_expected(&socket.message()["events"][0]) {}
    };
    wait_for(true);
    drop(publisher);
    wait_for(false);
    let _publisher = run_folders(&mut host.command(&[]));
    wait_for(true);
    let read = client.ok("GET", "/api/projects/home/files/shared/film", &[], b"");
    assert_eq!(read.body, b"long");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn demoted_owner_sees_only_their_own_transfers() {
    let env = TestEnv::new();
    let server = env.start();
    let mut admin = server.client();
    admin.ok("PUT", "/dav/home/film", &[], b"film");
    let eva = json!({ "name": "eva", "password": PASSWORD, "role": "owner" }).to_string();
    admin.ok("POST", "/api/users", &[JSON], eva.as_bytes());
    let mut eva = Client::new(server.address(), "eva", PASSWORD);
    let mut socket = WebSocket::open(&eva, "/api/projects/home/ws");
    admin.ok(
        "PATCH",
        "/api/projects/home/members/eva",
        &[JSON],
        br#"{"role":"editor"}"#,
    );
    for client in [&mut admin, &mut eva] {
        client.ok(
            "POST",
            "/api/projects/home/files/download",
            &[JSON],
            br#"{"file_path":"film"}"#,
        );
    }
    let requested = loop {
        let event = socket.message()["events"][0].clone();
        if event["type"] == "download_requested" {
            break event;
        }
    };
    assert_eq!(requested["user"], "eva");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn copy_works_against_a_local_server() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/post", &[], b"");
    client.ok("PUT", "/dav/home/post/letter", &[], b"dear");
    let to = env.path("home").display().to_string();
    env.run(&["copy", "home/post/letter", &to], TIMEOUT_SECS)
        .ok();
    assert_eq!(
        std::fs::read(env.path("home/letter")).expect("the file is read"),
        b"dear"
    );
    assert_eq!(
        env.json(&["access", "list"], TIMEOUT_SECS),
        json!([]),
        "the temporary app password is removed"
    );
    let rejected = env.run(&["copy", "home/post/bill", &to], TIMEOUT_SECS);
    assert!(
        rejected.code() > 0 && rejected.stderr.contains("does not exist"),
        "{rejected}"
    );
    let rejected = env.run(&["copy", "home/post/letter", "/dev/null"], TIMEOUT_SECS);
    assert!(
        rejected.code() > 0 && rejected.stderr.contains("not a regular file"),
        "{rejected}"
    );
    let transfers = env.json(&["admin", "transfers"], TIMEOUT_SECS);
    assert_eq!(
        transfers.as_array().map(Vec::len),
        Some(1),
        "a rejected copy leaves no transfer: {transfers}"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn several_files_are_not_downloaded_to_one_path() {
    let world = World::new(10);
    world
        .server
        .client()
        .ok("PUT", "/dav/home/other", &[], b"other");
    let target = world.target().display().to_string();
    let arguments = ["copy", "home/big", "home/other", &target];

    let rejected = world.env.run(&arguments, TIMEOUT_SECS);
    assert_eq!(rejected.code(), 2, "{rejected}");
    assert!(rejected.stderr.contains("is not a folder"), "{rejected}");
    assert!(!world.target().exists());

    std::fs::create_dir(world.target()).expect("the folder is created");
    world.env.run(&arguments, TIMEOUT_SECS).ok();
    assert!(world.target().join("big").exists() && world.target().join("other").exists());
}
