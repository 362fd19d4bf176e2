//! Runs the clients in `examples/specs/` against a server, and a mounted device where they need
//! one.

use crate::support::http::{Client, JSON};
use crate::support::process::{run, start};
use crate::support::rates::Transfer;
use crate::support::remote::{MIB, RemoteWorld, names};
use crate::support::server::{LineProcess, PASSWORD, Server, TestEnv};
use crate::support::{eventually, free_port, skip};
use larder_core::hex;
use larder_testkit::Random;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The interpreter for which `tests/setup` installs the libraries.
const PYTHON: &str = "/usr/bin/python3";
const TIMEOUT_SECS: u64 = 120;
const PROOF: &str = "the proof of the room";

fn has_libraries() -> bool {
    let output = Command::new(PYTHON)
        .args(["-c", "import requests, websockets"])
        .output();
    let is_installed = output.is_ok_and(|output| output.status.success());
    if !is_installed {
        skip("python3-requests and python3-websockets are not installed");
    }
    is_installed
}

#[track_caller]
fn text(value: &Value) -> String {
    value.as_str().expect("the value is a string").to_owned()
}

#[track_caller]
fn get(server: &Server, path: &str) -> Value {
    server.client().ok("GET", path, &[], b"").json()
}

fn script(name: &str, server: &Server) -> Command {
    script_at(name, &format!("http://{}", server.address()))
}

fn script_at(name: &str, url: &str) -> Command {
    let mut command = Command::new(PYTHON);
    command.arg(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("examples/specs")
            .join(name),
    );
    command.arg(url);
    command
}

fn token(env: &TestEnv, scope: &str) -> String {
    text(&env.json(&["access", "add", "--scope", scope], TIMEOUT_SECS)["token"])
}

fn device_name(world: &RemoteWorld) -> String {
    text(&get(world.server(), "/api/devices")["items"][0]["name"])
}

/// Stores `Videos/video`, and returns the command that requests it for the device.
fn focused_sync(name: &str, world: &RemoteWorld, content: &[u8]) -> Command {
    world.send("MKCOL", "Videos", &[]);
    world.put("Videos/video", content);
    let id = text(&get(world.server(), "/api/projects/home/files/Videos/video?meta")["id"]);
    let mut command = script(name, world.server());
    command
        .arg("home")
        .arg(device_name(world))
        .arg(id)
        .env("LARDER_TOKEN", token(&world.server_env, "admin"));
    command
}

#[test]
fn device_fetches_a_file_that_was_requested_while_it_was_offline() {
    let Some(world) = RemoteWorld::new().filter(|_| has_libraries()) else {
        return;
    };
    let content = world.random_bytes(5 * MIB);
    let mut command = focused_sync("focused_sync.py", &world, &content);
    let client = start(&mut command);
    assert!(eventually(|| get(
        world.server(),
        "/api/projects/home/transfers"
    )["items"][0]
        .is_object()));
    let device = world.mount();
    let output = client.finish(TIMEOUT_SECS).ok();
    assert!(output.stdout.contains("video: 100%"), "{output}");
    assert!(world.proxy.bytes_to_devices() >= 5 * MIB);
    // A request for a file that the device already has completes too.
    run(&mut command, TIMEOUT_SECS).ok();
    assert!(world.read("Videos/video").expect("the file is read") == content);
    assert!(
        world.proxy.bytes_to_devices() < 6 * MIB,
        "the file was fetched once"
    );
    world.shut_down(device);
}

#[test]
fn fetch_on_a_device_is_paused_resumed_canceled_and_restarted() {
    let world = RemoteWorld::with_server_args(&["--limit-down", "256KiB/s"]);
    let Some(world) = world.filter(|_| has_libraries()) else {
        return;
    };
    let device = world.mount();
    let mut client = start(&mut focused_sync(
        "focused_sync_controls.py",
        &world,
        &world.random_bytes(32 * MIB),
    ));
    let newest = || get(world.server(), "/api/projects/home/transfers")["items"][0].clone();
    assert!(
        eventually(|| newest()["bytes_transferred"].as_u64() > Some(0)),
        "{}",
        world.device.log()
    );
    let device_status = || {
        let devices = get(world.server(), "/api/devices");
        devices["items"][0]["state"]["transfers"]["transfers"][0]["state"].clone()
    };
    for (command, on_server, on_device) in [
        ("pause", "paused", Some("paused")),
        ("resume", "in_progress", Some("active")),
        ("cancel", "cancelled", None),
        ("request", "in_progress", Some("active")),
    ] {
        client.write(format!("{command}\n").as_bytes());
        let is_applied =
            || newest()["status"] == on_server && device_status().as_str() == on_device;
        assert!(
            eventually(is_applied),
            "{command}: {} {}",
            device_status(),
            newest()
        );
    }
    client.feed(b"cancel\n").finish(TIMEOUT_SECS).ok();
    world.shut_down(device);
}

/// Sends random bytes through a new room, with these flags for the sender and the receiver.
fn send_through_room(
    env: &TestEnv,
    server: &Server,
    size_bytes: usize,
    flags: [Option<&str>; 2],
) -> Transfer {
    let room = json!({ "room_id": "room_123", "proof": PROOF }).to_string();
    server
        .client()
        .ok("POST", "/api/rooms", &[JSON], room.as_bytes());
    let content = Random::seeded().bytes(size_bytes);
    fs::write(env.path("send"), &content).expect("the file is written");
    let command = |role: &str, flag: Option<&str>| {
        let mut command = script("room_transfer.py", server);
        command
            .args(["room_123", PROOF, role])
            .arg(env.path(role))
            .args(flag);
        command
    };
    let receiver = LineProcess::start(&mut command("receive", flags[1]));
    receiver.line(TIMEOUT_SECS);
    let transfer = Transfer::measure(|| {
        let sent = run(&mut command("send", flags[0]), TIMEOUT_SECS)
            .ok()
            .stdout;
        let id = sent.trim().trim_start_matches("Sent ");
        assert!(id.split('-').map(str::len).eq([8, 4, 4, 4, 12]), "{sent}");
        assert_eq!(receiver.line(TIMEOUT_SECS).trim(), format!("Received {id}"));
        size_bytes
    });
    assert!(fs::read(env.path("receive")).expect("the file is read") == content);
    server
        .client()
        .ok("DELETE", "/api/rooms/room_123", &[], b"");
    transfer
}

#[test]
fn room_relays_json_and_binary_chunks() {
    if !has_libraries() {
        return;
    }
    let env = TestEnv::new();
    let server = env.start();
    // More than a transfer buffers.
    send_through_room(&env, &server, 8_000_001, [None, Some("--binary")]);
    send_through_room(&env, &server, 200_000, [Some("--binary"), None]);
    send_through_room(&env, &server, 0, [None, None]);
    env.assert_no_panic();
}

#[test]
fn room_client_works_with_the_default_certificate() {
    if !has_libraries() {
        return;
    }
    let env = TestEnv::new();
    let listen = format!("127.0.0.1:{}", free_port());
    let up = [
        "--json",
        "up",
        "--no-mount",
        "--tls-self-signed",
        "--listen",
        &listen,
    ];
    let server = LineProcess::start(&mut env.command(&up));
    server.line(TIMEOUT_SECS);

    let url = format!("https://{listen}");
    let certificate = env.data_dir().join("tls-cert.pem");
    let room = json!({ "room_id": "room_123", "proof": PROOF }).to_string();
    let mut open_room = Command::new("curl");
    open_room.args(["-fsS", "--json", &room, "-u", &format!("admin:{PASSWORD}")]);
    open_room
        .arg("--cacert")
        .arg(&certificate)
        .arg(format!("{url}/api/rooms"));
    run(&mut open_room, TIMEOUT_SECS).ok();

    let command = |role: &str| {
        let mut command = script_at("room_transfer.py", &url);
        command.args(["room_123", PROOF, role]).arg(env.path(role));
        command.env("REQUESTS_CA_BUNDLE", &certificate);
        command.env_remove("SSL_CERT_FILE");
        command
    };
    fs::write(env.path("send"), "hello").expect("the file is written");
    let receiver = LineProcess::start(&mut command("receive"));
    receiver.line(TIMEOUT_SECS);
    run(&mut command("send"), TIMEOUT_SECS).ok();
    assert!(receiver.line(TIMEOUT_SECS).starts_with("Received"));
}

#[test]
fn chunks_obey_the_bandwidth_limits() {
    if !has_libraries() {
        return;
    }
    for flag in ["--room-bandwidth", "--limit-up", "--limit-down"] {
        let env = TestEnv::new().with_args(&[flag, "512KiB/s"]);
        let server = env.start();
        let rate = send_through_room(&env, &server, 2 << 20, [Some("--binary"); 2]).rate();
        // The margin allows for the initial burst.
        assert!(
            rate < f64::from(700 << 10),
            "{flag}: {rate} bytes per second"
        );
    }
}

#[test]
fn download_is_verified_with_sha256() {
    if !has_libraries() {
        return;
    }
    let env = TestEnv::new();
    let server = env.start();
    let content = Random::seeded().bytes(2_000_000);
    let hash = hex::encode(&Sha256::digest(&content));
    server.client().ok("MKCOL", "/dav/home/documents", &[], b"");
    server
        .client()
        .ok("PUT", "/dav/home/documents/report.pdf", &[], &content);
    let mut command = script("project_download.py", &server);
    command
        .args(["home", "/documents/report.pdf", &hash])
        .arg(env.path("report.pdf"));
    let output = run(
        command.env("LARDER_TOKEN", token(&env, "read")),
        TIMEOUT_SECS,
    )
    .ok();
    let entry: Value = serde_json::from_str(&output.stdout).expect("the output is JSON");
    assert_eq!(
        [&entry["path"], &entry["hash"]],
        ["/documents/report.pdf", hash.as_str()]
    );
    assert!(fs::read(env.path("report.pdf")).expect("the file is read") == content);
    assert_eq!(
        get(&server, "/api/projects/home/transfers")["items"][0]["status"],
        "completed"
    );
    assert!(get(&server, "/api/projects/home/project_events")["cursor"].is_string());
}

#[test]
fn device_shows_only_the_enabled_folder() {
    let Some(world) = RemoteWorld::new().filter(|_| has_libraries()) else {
        return;
    };
    world.send("MKCOL", "Unlisted", &[]);
    let device = world.mount();
    let content = world.random_bytes(6 * MIB);
    fs::write(world.server_env.path("video"), &content).expect("the file is written");
    let mut command = script("progressive_sync.py", world.server());
    command
        .arg(device_name(&world))
        .arg(world.server_env.path("video"))
        .arg("/Videos");
    let output = run(
        command.env("LARDER_TOKEN", token(&world.server_env, "admin")),
        TIMEOUT_SECS,
    )
    .ok();
    assert!(
        output
            .stdout
            .contains("Folders configured: 1\nNext sync: 2"),
        "{output}"
    );
    assert!(eventually(
        || names(&world.device.project_root()) == ["Videos"]
    ));
    assert!(world.read("Videos/video").expect("the file is read") == content);
    world.shut_down(device);
}

#[test]
fn schedules_can_be_restricted_to_admins() {
    let env = TestEnv::new().with_config("admin-only-schedules = true");
    let server = env.start();
    let password = text(&env.json(&["user", "add", "ben"], TIMEOUT_SECS)["password"]);
    let mut ben = Client::new(server.address(), "ben", &password);
    ben.ok("POST", "/api/devices", &[JSON], br#"{"name":"phone"}"#);
    let device = text(&get(&server, "/api/devices?user=ben")["items"][0]["id"]);
    let new = json!({ "device_id": device, "schedule_type": "daily", "time_of_day": "02:00" })
        .to_string();
    let id = text(
        &server
            .client()
            .ok("POST", "/api/schedules", &[JSON], new.as_bytes())
            .json()["id"],
    );
    for client in [&mut ben, &mut server.client()] {
        assert_eq!(
            client.ok("GET", "/api/schedules", &[], b"").json()["items"][0]["id"],
            id
        );
    }
    for (method, path, body) in [
        ("POST", "/api/sync/schedule/create".to_owned(), new.as_str()),
        ("POST", format!("/api/schedules/{id}/runs"), ""),
        ("POST", format!("/api/sync/schedule/{id}/disable"), ""),
        ("DELETE", format!("/api/schedules/{id}"), ""),
    ] {
        let response = ben
            .send(method, &path, &[JSON], body.as_bytes())
            .expect("the server responds");
        assert_eq!(response.status, 403, "{path}");
        server.client().ok(method, &path, &[JSON], body.as_bytes());
    }
}
