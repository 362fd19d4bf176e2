//! Files over the REST API of a running server: content as WebDAV serves it, hashes, and events over a
//! WebSocket and by the examples.

use crate::support::server::{LineProcess, Place, Server};
use crate::support::websocket::WebSocket;
use crate::support::{lacking, skip, soon};
use larder_core::ChunkId;
use larder_testkit::Random;
use serde_json::json;
use std::path::Path;
use std::process::Command;

/// Headers of the content of a file that have to be the same over both interfaces.
const SAME: [&str; 6] = [
    "etag",
    "content-type",
    "content-disposition",
    "content-security-policy",
    "x-content-type-options",
    "accept-ranges",
];

#[test]
fn content_over_rest_is_that_of_webdav() {
    const FILE: &str = "/api/projects/home/files/page%20one.html";
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/page%20one.html", &[], b"<script>1</script>");
    let whole = client.ok("GET", FILE, &[], b"");
    let same = client.ok("GET", "/dav/home/page%20one.html", &[], b"");
    assert_eq!(whole.text(), "<script>1</script>");
    for name in SAME {
        assert!(whole.header(name).is_some() && whole.header(name) == same.header(name), "{name}");
    }
    assert_eq!(whole.header("content-disposition"), Some("attachment"), "a script must not run");

    let etag = whole.header("etag").expect("there is a tag");
    let mut get = |path: &str, name, value| {
        let answer = client.send("GET", path, &[(name, value)], b"");
        answer.unwrap_or_else(|error| panic!("{path}: {error}"))
    };
    let part = get(FILE, "Range", "bytes=1-6");
    assert_eq!((part.status, part.text()), (206, "script".to_owned()));
    assert_eq!(get(FILE, "If-None-Match", etag).status, 304);
    let beyond = get(FILE, "Range", "bytes=99-");
    assert_eq!((beyond.status, beyond.header("content-range")), (416, Some("bytes */18")));
    let missing = get("/api/projects/home/files/missing", "Accept", "*/*");
    for refused in [beyond, missing] {
        assert_eq!(refused.json()["status"], refused.status);
    }

    let file = get(FILE, "Accept", "application/json").json();
    assert_eq!((&file["name"], &file["size"]), (&json!("page one.html"), &json!(18)));
    let folder = get("/api/projects/home/files/", "Accept", "*/*");
    assert_eq!((folder.status, folder.header("location")), (303, Some("?meta")));
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_server_hashes_long_files_and_keeps_their_hashes() {
    let place = Place::new();
    let mut server = place.start();
    let film = Random::seeded().bytes(5 << 20);
    let expected = json!(ChunkId::from_body(&film).to_string());
    server.client().ok("PUT", "/dav/home/film", &[], &film);
    let hash_at = |server: &Server| {
        let file = server.client().ok("GET", "/api/projects/home/files/film?meta", &[], b"");
        file.json()["hash"].clone()
    };
    assert!(soon(|| hash_at(&server) == expected), "{}", hash_at(&server));
    assert!(server.stop().success());
    server = place.start();
    assert_eq!(hash_at(&server), expected);
    assert!(server.stop().success());
    place.assert_no_panic();
}

#[test]
fn events_arrive_over_a_websocket_and_can_be_resumed() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    let mut socket = WebSocket::open(&client, "/api/projects/home/ws");
    client.ok("PUT", "/dav/home/first", &[], b"1");
    let first = socket.message();
    let event = &first["events"][0];
    assert_eq!((&event["type"], &event["path"]), (&json!("file_added"), &json!("first")));
    client.ok("PUT", "/dav/home/second", &[], b"2");
    let second = socket.message();
    assert_eq!(second["events"][0]["path"], "second");
    let cursor = first["cursor"].as_str().expect("there is a cursor");
    let resumed = client.ok("GET", &format!("/api/projects/home/events?since={cursor}"), &[], b"");
    assert_eq!(resumed.json()["events"], second["events"]);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn the_examples_miss_no_event_after_a_kill() {
    if let Some(why) = lacking(false, &["python3", "curl"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let created = place.json(&["access", "create"], 60);
    let token = created["token"].as_str().expect("there is a token");
    let url = format!("http://{}", server.address());
    let mut client = server.client();
    for (interpreter, program) in [("python3", "events.py"), ("bash", "events.sh")] {
        let cursor = place.path(&format!("cursor-{program}"));
        let start = || {
            let mut command = Command::new(interpreter);
            command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(program));
            command.arg(&url).arg("home").arg(&cursor).env("LARDER_TOKEN", token);
            LineProcess::start(&mut command)
        };
        let running = start();
        assert!(soon(|| cursor.exists()), "{program} does not start");
        client.ok("PUT", &format!("/dav/home/first-{program}"), &[], b"1");
        let line = running.line(60);
        assert!(line.contains(&format!("first-{program}")), "{line}");
        drop(running);
        client.ok("PUT", &format!("/dav/home/second-{program}"), &[], b"2");
        let running = start();
        // It may repeat what it has printed before.
        while !running.line(60).contains(&format!("second-{program}")) {}
    }
    server.stop();
    place.assert_no_panic();
}
