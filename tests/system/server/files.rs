//! Tests file access through the REST API of a running server: parity with WebDAV, content hashes,
//! and events over a WebSocket and through the example scripts.

use crate::support::server::{LineProcess, Server, TestEnv};
use crate::support::websocket::WebSocket;
use crate::support::{eventually, missing_requirement, skip};
use larder_core::ChunkId;
use larder_testkit::Random;
use serde_json::json;
use std::path::Path;
use std::process::Command;

/// Response headers for file content that must match between the REST API and WebDAV.
const SHARED_HEADERS: [&str; 6] = [
    "etag",
    "content-type",
    "content-disposition",
    "content-security-policy",
    "x-content-type-options",
    "accept-ranges",
];

#[test]
fn rest_content_matches_webdav() {
    const FILE: &str = "/api/projects/home/files/page%20one.html";
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok(
        "PUT",
        "/dav/home/page%20one.html",
        &[],
        b"<script>1</script>",
    );
    let full_response = client.ok("GET", FILE, &[], b"");
    let webdav = client.ok("GET", "/dav/home/page%20one.html", &[], b"");
    assert_eq!(full_response.text(), "<script>1</script>");
    for name in SHARED_HEADERS {
        assert!(
            full_response.header(name).is_some()
                && full_response.header(name) == webdav.header(name),
            "{name}"
        );
    }
    assert_eq!(
        full_response.header("content-disposition"),
        Some("attachment"),
        "a script must not run"
    );

    let etag = full_response.header("etag").expect("there is an ETag");
    let mut get = |path: &str, name, value| {
        let response = client.send("GET", path, &[(name, value)], b"");
        response.unwrap_or_else(|error| panic!("{path}: {error}"))
    };
    let part = get(FILE, "Range", "bytes=1-6");
    assert_eq!((part.status, part.text()), (206, "script".to_owned()));
    assert_eq!(get(FILE, "If-None-Match", etag).status, 304);
    let out_of_range = get(FILE, "Range", "bytes=99-");
    assert_eq!(
        (out_of_range.status, out_of_range.header("content-range")),
        (416, Some("bytes */18"))
    );
    let missing = get("/api/projects/home/files/missing", "Accept", "*/*");
    for rejected in [out_of_range, missing] {
        assert_eq!(rejected.json()["status"], rejected.status);
    }

    let file = get(FILE, "Accept", "application/json").json();
    assert_eq!(
        (&file["name"], &file["size"]),
        (&json!("page one.html"), &json!(18))
    );
    let folder = get("/api/projects/home/files/", "Accept", "*/*");
    assert_eq!(
        (folder.status, folder.header("location")),
        (303, Some("?meta"))
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn server_hashes_large_files_and_persists_the_hashes() {
    let env = TestEnv::new();
    let mut server = env.start();
    let film = Random::seeded().bytes(5 << 20);
    let expected = json!(ChunkId::from_body(&film).to_string());
    server.client().ok("PUT", "/dav/home/film", &[], &film);
    let hash_on = |server: &Server| {
        let file = server
            .client()
            .ok("GET", "/api/projects/home/files/film?meta", &[], b"");
        file.json()["hash"].clone()
    };
    assert!(
        eventually(|| hash_on(&server) == expected),
        "{}",
        hash_on(&server)
    );
    assert!(server.stop().success());
    server = env.start();
    assert_eq!(hash_on(&server), expected);
    assert!(server.stop().success());
    env.assert_no_panic();
}

#[test]
fn events_arrive_over_a_websocket_and_can_be_resumed() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let mut socket = WebSocket::open(&client, "/api/projects/home/ws");
    client.ok("PUT", "/dav/home/first", &[], b"1");
    let first = socket.message();
    let event = &first["events"][0];
    assert_eq!(
        (&event["type"], &event["path"]),
        (&json!("file_added"), &json!("first"))
    );
    client.ok("PUT", "/dav/home/second", &[], b"2");
    let second = socket.message();
    assert_eq!(second["events"][0]["path"], "second");
    let cursor = first["cursor"].as_str().expect("there is a cursor");
    let resumed = client.ok(
        "GET",
        &format!("/api/projects/home/events?since={cursor}"),
        &[],
        b"",
    );
    assert_eq!(resumed.json()["events"], second["events"]);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn the_examples_miss_no_event_after_a_kill() {
    if let Some(reason) = missing_requirement(false, &["python3", "curl"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let created = env.json(&["access", "add"], 60);
    let token = created["token"].as_str().expect("there is a token");
    let url = format!("http://{}", server.address());
    let mut client = server.client();
    for (interpreter, script) in [("python3", "events.py"), ("bash", "events.sh")] {
        let cursor = env.path(&format!("cursor-{script}"));
        let start = || {
            let mut command = Command::new(interpreter);
            command.arg(
                Path::new(env!("CARGO_MANIFEST_DIR"))
                    .join("examples")
                    .join(script),
            );
            command
                .arg(&url)
                .arg("home")
                .arg(&cursor)
                .env("LARDER_TOKEN", token);
            LineProcess::start(&mut command)
        };
        let running = start();
        assert!(eventually(|| cursor.exists()), "{script} does not start");
        client.ok("PUT", &format!("/dav/home/first-{script}"), &[], b"1");
        let line = running.line(60);
        assert!(line.contains(&format!("first-{script}")), "{line}");
        drop(running);
        client.ok("PUT", &format!("/dav/home/second-{script}"), &[], b"2");
        let running = start();
        // The script may repeat events that it printed before the kill.
        while !running.line(60).contains(&format!("second-{script}")) {}
    }
    server.stop();
    env.assert_no_panic();
}
