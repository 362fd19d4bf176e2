//! Tests `device`, and the device protocol over a real socket.

use crate::support::http::{Client, JSON};
use crate::support::process;
use crate::support::server::{LineProcess, PASSWORD, Place, Server};
use crate::support::websocket::WebSocket;
use crate::support::world::publish;
use larder_testkit::load::assert_within;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// A server gives running requests ten seconds to finish. Open streams of the change feed must not use up
/// that time.
const END_WITHIN: Duration = Duration::from_secs(8);
const HOME: &str = "/api/v1/projects/home";
/// The first byte of a ping, which a server sends at the start of a WebSocket, and then every 15 s.
const PING: u8 = 0x89;

/// Registers a device of `user`. Returns its id and a client with its token.
fn device(server: &Server, user: &str, password: &str) -> (String, Client) {
    let mut client = Client::new(server.address(), user, password);
    let made = client.ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#).json();
    let text = |field: &str| made[field].as_str().expect("there is a text").to_owned();
    (text("id"), Client::bearer(server.address(), &text("token")))
}

fn json(client: &mut Client, path: &str) -> Value {
    client.ok("GET", path, &[], b"").json()
}

/// Returns the changes after a cursor. The end of the feed also moves without a change, because the server
/// notes later when a token was used.
fn changes(client: &mut Client, cursor: &str) -> Value {
    json(client, &format!("{HOME}/changes?after={cursor}"))["changes"].take()
}

fn status(client: &mut Client, path: &str) -> u16 {
    client.send("GET", path, &[], b"").expect("the server answers").status
}

#[test]
fn a_device_has_access_until_it_is_removed() {
    let place = Place::new();
    let server = place.start();
    let body: Vec<u8> = (0..1_000_000u32).flat_map(u32::to_le_bytes).collect();
    server.client().ok("PUT", "/dav/home/a%20file", &[], &body);
    let (id, mut client) = device(&server, "admin", PASSWORD);

    let found = json(&mut client, &format!("{HOME}/nodes/1/lookup?path=a%20file"));
    let node = &found["entries"][0]["node"];
    let listed = json(&mut client, &format!("{HOME}/nodes/1/entries"));
    assert_eq!(&listed["entries"][0]["node"], node);
    let head: larder_protocol::WireHead =
        serde_json::from_value(node["file"].clone()).expect("the head is valid");
    let ids: Vec<_> =
        head.read().expect("the head is valid").extents.iter().map(|extent| extent.id).collect();
    let node = node["id"].as_str().expect("there is an id");
    let wanted = ids.iter().flat_map(|id| id.0).collect::<Vec<u8>>();
    let octets = [("Content-Type", "application/octet-stream")];
    let many = client.ok("POST", &format!("{HOME}/nodes/{node}/chunks"), &octets, &wanted).body;
    let mut rest = &many[..];
    let mut whole = Vec::new();
    for id in &ids {
        let (length, after) = rest.split_first_chunk().expect("the frame has a length");
        let (chunk, after) = after.split_at(u32::from_le_bytes(*length) as usize);
        assert_eq!(blake3::hash(chunk).as_bytes(), &id.0);
        whole.extend_from_slice(chunk);
        rest = after;
    }
    assert!(whole == body && rest.is_empty());
    let one = client.ok("GET", &format!("{HOME}/nodes/{node}/chunks/{}", ids[0]), &[], b"");
    assert_eq!(blake3::hash(&one.body).as_bytes(), &ids[0].0);
    assert_eq!(status(&mut server.client(), HOME), 401, "a password was accepted as a token");
    assert_eq!(status(&mut client, "/dav/home/a%20file"), 200, "the device's rules do not apply");
    assert_eq!(status(&mut client, "/api/v1/nothing"), 404);

    let shown = place.json(&["access", "list"], 60);
    assert_eq!(
        (&shown[0]["id"], &shown[0]["name"], &shown[0]["user"]),
        (&id.as_str().into(), &"laptop".into(), &"admin".into())
    );
    let table = place.run(&["access", "list"], 60).ok();
    assert!(table.stdout.contains("laptop") && table.stdout.contains(&id), "{table}");
    let metrics = client.ok("GET", "/metrics", &[], b"").text();
    assert!(metrics.contains(r#"larder_requests_total{method="POST",status="2xx"} 2"#), "{metrics}");
    place.run(&["access", "remove", &id], 60).ok();
    assert_eq!(status(&mut client, HOME), 401);
    assert_eq!(status(&mut client, "/dav/home/a%20file"), 401);
    assert_eq!(place.run(&["access", "remove", &id], 60).code(), 1);
    assert!(server.stop().success());
    place.assert_no_panic();
}

#[test]
fn devices_survive_a_restart_and_go_with_their_user() {
    let place = Place::new();
    let server = place.start();
    let added = |place: &Place| {
        let added = place.json(&["user", "add", "ann", "--role", "viewer"], 60);
        added["password"].as_str().expect("there is a password").to_owned()
    };
    let (_, client) = device(&server, "ann", &added(&place));
    assert!(server.stop().success());
    let server = place.start();
    let mut client = client.moved(server.address());
    assert_eq!(json(&mut client, HOME)["role"], "viewer");
    place.run(&["user", "remove", "ann"], 60).ok();
    assert_eq!(status(&mut client, HOME), 401);
    added(&place);
    assert_eq!(status(&mut client, HOME), 401, "a new user with the same name got the old devices");
    assert!(server.stop().success());
}

#[test]
fn removing_a_device_removes_its_limits() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "ann", "--role", "viewer"], 60);
    let password = added["password"].as_str().expect("there is a password").to_owned();
    let mut devices: Vec<(String, Client)> = (0..3).map(|_| device(&server, "ann", &password)).collect();
    for (id, _) in &devices {
        place.run(&["limit", "--device", id, "--down", "1MiB/s"], 60).ok();
    }
    let limited = || place.json(&["limit"], 60)["devices"].as_object().map_or(0, serde_json::Map::len);
    assert_eq!(limited(), 3);
    let (id, client) = &mut devices[0];
    assert_eq!(
        client.send("DELETE", &format!("/api/devices/{id}"), &[], b"").expect("the server answers").status,
        204
    );
    assert_eq!(limited(), 2, "removed by the device");
    place.run(&["access", "remove", &devices[1].0], 60).ok();
    assert_eq!(limited(), 1, "removed by the operator");
    place.run(&["user", "remove", "ann"], 60).ok();
    assert_eq!(limited(), 0, "removed with its user");
    assert!(server.stop().success());
}

#[test]
fn the_change_feed_streams_until_the_server_ends() {
    let place = Place::new();
    let server = place.start();
    let (_, mut client) = device(&server, "admin", PASSWORD);
    let cursor = json(&mut client, HOME)["cursor"].as_str().expect("there is a cursor").to_owned();
    let (mut stream, _) = client.open(&format!("GET {HOME}/news?after={cursor}"), "");
    server.client().ok("PUT", "/dav/home/x", &[], b"x");
    let mut line = String::new();
    while !line.starts_with("data: ") {
        line.clear();
        assert!(stream.read_line(&mut line).expect("the line is read") > 0, "the stream ended");
    }
    let after = line.trim_end().trim_start_matches("data: ");
    assert_eq!(changes(&mut client, &cursor)[0]["name"]["name"], "x");
    assert_eq!(changes(&mut client, after), json!([]));
    let stopped_at = Instant::now();
    assert!(server.stop().success());
    assert_within(stopped_at.elapsed(), END_WITHIN, "the end of a server with a stream of news");
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).expect("the stream ended cleanly");
    assert!(rest.ends_with(b"0\r\n\r\n"), "{}", String::from_utf8_lossy(&rest));
}

/// Opens a WebSocket for the change feed. Returns the connection after the head of the response, and the
/// status line.
fn socket(client: &Client, cursor: &str, fields: &str) -> (BufReader<TcpStream>, String) {
    let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket";
    client.open(&format!("GET {HOME}/news?after={cursor}"), &format!("{upgrade}\r\n{fields}"))
}

/// Reads the next frame from the server: its first byte and its payload. Source: RFC 6455 § 5.2.
fn frame(stream: &mut BufReader<TcpStream>) -> (u8, Vec<u8>) {
    let mut head = [0; 2];
    stream.read_exact(&mut head).expect("the frame is read");
    assert!(head[1] < 126, "short, and a server does not mask: {head:?}");
    let mut body = vec![0; head[1].into()];
    stream.read_exact(&mut body).expect("the body is read");
    (head[0], body)
}

/// Reads the next frame other than a ping.
fn message(stream: &mut BufReader<TcpStream>) -> (u8, Vec<u8>) {
    let mut frames = std::iter::repeat_with(|| frame(stream));
    frames.find(|(kind, _)| *kind != PING).expect("they never end")
}

#[test]
fn the_change_feed_works_over_a_websocket() {
    const KEY: &str = "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let place = Place::new();
    let server = place.start();
    let (_, mut client) = device(&server, "admin", PASSWORD);
    let cursor = json(&mut client, HOME)["cursor"].as_str().expect("there is a cursor").to_owned();
    let open = |fields| socket(&client, &cursor, fields);
    for (fields, status) in [
        ("", "426 "),
        ("Sec-WebSocket-Version: 8\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n", "426 "),
        ("Sec-WebSocket-Version: 13\r\n", "400 "),
        ("Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: c2hvcnQ=\r\n", "400 "),
    ] {
        let (_, answer) = open(fields);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{fields}: {answer}");
    }
    let (mut stream, answer) = open(KEY);
    assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
    assert!(answer.to_lowercase().contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo="), "{answer}");
    assert_eq!(frame(&mut stream), (PING, Vec::new()));
    server.client().ok("PUT", "/dav/home/x", &[], b"x");
    let (kind, event) = message(&mut stream);
    let event: Value = serde_json::from_slice(&event).expect("the content is valid JSON");
    let after = event["news"].as_str().expect("there is a cursor");
    assert_eq!((kind, &event), (0x81, &json!({ "news": after })));
    assert_eq!(changes(&mut client, &cursor)[0]["name"]["name"], "x");
    assert_eq!(changes(&mut client, after), json!([]));
    // A text frame of one byte, masked with zeros. Clients may not send any data here.
    stream.get_mut().write_all(&[0x81, 0x81, 0, 0, 0, 0, b'x']).expect("the data is sent");
    assert_eq!(message(&mut stream), (0x88, 1003u16.to_be_bytes().to_vec()));

    let (mut stream, _) = socket(&client, after, KEY);
    assert_eq!(frame(&mut stream), (PING, Vec::new()));
    let stopped_at = Instant::now();
    assert!(server.stop().success());
    assert_within(stopped_at.elapsed(), END_WITHIN, "the end of a server with a WebSocket");
    assert_eq!(message(&mut stream), (0x88, 1001u16.to_be_bytes().to_vec()));
}

#[test]
fn a_device_receives_events_of_its_own_transfers_only() {
    let place = Place::new();
    let server = place.start();
    server.client().ok("PUT", "/dav/home/film", &[], b"film");
    let [(_, mut other), (own_id, mut own)] = [(); 2].map(|()| device(&server, "admin", PASSWORD));
    let cursor = json(&mut own, HOME)["cursor"].clone();
    let cursor = cursor.as_str().expect("there is a text");
    let mut socket = WebSocket::open(&own, &format!("{HOME}/news?after={cursor}&transfers"));
    for client in [&mut other, &mut own] {
        client.ok("POST", "/api/projects/home/files/download", &[JSON], br#"{"file_path":"film"}"#);
    }
    let transfer = loop {
        let mut message = socket.message();
        if message["transfer"].is_object() {
            break message["transfer"].take();
        }
    };
    assert_eq!((&transfer["type"], &transfer["device_id"]), (&json!("download_requested"), &json!(own_id)));
    server.stop();
    place.assert_no_panic();
}

#[test]
fn plain_http_to_another_machine_needs_a_flag() {
    let place = Place::new();
    let refused = place.run(&["login", "http://192.0.2.1:1", "--user", "admin", "--password-stdin"], 60);
    assert_eq!(refused.code(), 2, "{refused}");
    assert!(refused.stderr.contains("--insecure-http"), "{refused}");
}

#[test]
fn a_login_finds_the_server_that_an_address_means() {
    let place = Place::new();
    let server = place.start();
    let address = server.address();
    let log_in = |url: &str| {
        let login = ["login", url, "--password-stdin"];
        process::start(&mut place.command(&login)).feed(PASSWORD.as_bytes()).finish(60)
    };
    let refused = log_in(&format!("https://{address}"));
    assert!(refused.code() == 2 && refused.stderr.contains("use http://"), "{refused}");
    for other in [format!("http://{address}/home"), address.to_string()] {
        let done = log_in(&other).ok();
        assert!(done.stdout.contains(&format!("Logged in at http://{address} as admin")), "{done}");
    }
    assert!(server.stop().success());
}

#[test]
fn folders_go_to_the_only_log_in_also_beside_an_own_drive() {
    let place = Place::new();
    let server = place.start();
    let folder = place.path("notes").display().to_string();
    std::fs::create_dir(&folder).expect("the folder is created");
    let create = ["admin", "schedule", "create", &folder, "home/notes"];
    let assert_refused = |words: &[&str]| {
        for command in [&create[..], &["sync", &folder, "home/notes"], &["publish", &folder, "home/notes"]] {
            let refused = place.run(command, 60);
            assert_ne!(refused.code(), 0, "{refused}");
            assert!(words.iter().all(|word| refused.stderr.contains(word)), "{refused}");
        }
    };
    assert_refused(&["larder login"]);
    place.log_in(server.address());
    place.run(&create, 60).ok();
    let listed = |options: &[&str]| {
        let list = place.json(&[&["admin", "schedule", "list"], options].concat(), 60);
        list.as_array().expect("there is a list").len()
    };
    assert_eq!((listed(&[]), listed(&["--of-server"])), (1, 0), "the drive has tasks of its own");

    let other = Place::new();
    let second = other.start();
    place.log_in(second.address());
    let choices = [server.address(), second.address()].map(|address| format!("http://{address}"));
    assert_refused(&["--server", &choices[0], &choices[1]]);
    assert!(second.stop().success() && server.stop().success());
}

#[test]
fn a_log_out_ends_access_once_no_folder_needs_it() {
    let place = Place::new();
    let server = place.start();
    let device = Place::new();
    device.log_in(server.address());
    let url = format!("http://{}", server.address());
    let folder = device.path("notes");
    std::fs::create_dir(&folder).expect("a folder");
    let name = folder.display().to_string();
    let assert_refused = || {
        let refused = device.run(&["admin", "logout", &url], 60);
        assert!(refused.code() == 1 && refused.stderr.contains("/notes"), "{refused}");
    };
    let published = publish(&device, &folder);
    assert_refused();
    drop(published);
    let watching = LineProcess::start(&mut device.command(&["sync", &name, "home/notes", "--watch"]));
    // It says what the first run did.
    watching.line(60);
    assert_refused();
    drop(watching);

    let listed = || place.json(&["access", "list"], 60).as_array().map(Vec::len);
    assert_eq!(listed(), Some(1));
    let ended = device.json(&["admin", "logout", &url], 60);
    assert!(ended["trouble"].is_null(), "{ended}");
    assert_eq!(listed(), Some(0));
    let again = device.run(&["admin", "logout", &url], 60);
    assert!(again.code() == 1 && again.stderr.contains("not logged in"), "{again}");

    device.log_in(server.address());
    assert!(server.stop().success());
    let ended = device.json(&["admin", "logout", &url], 60);
    assert!(ended["trouble"].is_string(), "{ended}");
    assert_eq!(device.run(&["admin", "logout", &url], 60).code(), 1, "the token is gone");
}

#[test]
fn the_first_mount_says_that_it_needs_the_server() {
    let place = Place::new();
    let server = place.start();
    let device = Place::new();
    device.log_in(server.address());
    let project = format!("http://{}/home", server.address());
    assert!(server.stop().success());
    let point = device.path("point").display().to_string();
    let refused = device.run(&["mount", &project, &point], 60);
    assert_eq!(refused.code(), 75, "{refused}");
    assert!(refused.stderr.contains("the first mount of a project needs its server"), "{refused}");
}

#[test]
fn the_mirror_of_a_server_cannot_be_served() {
    let place = Place::new();
    std::fs::create_dir_all(place.data()).expect("the folder is created");
    let origin = r#"{"server":"http://127.0.0.1:1","project":"home"}"#;
    std::fs::write(std::path::Path::new(&place.data()).join("origin.json"), origin)
        .expect("the file is written");
    for command in ["up --no-mount", "up"] {
        let mut arguments: Vec<&str> = command.split(' ').collect();
        arguments.extend(["--listen", "127.0.0.1:0"]);
        let refused = place.run(&arguments, 60);
        assert_eq!(refused.code(), 2, "{command}: {refused}");
        assert!(refused.stderr.contains("larder mount"), "{command}: {refused}");
    }
}

#[test]
fn a_folder_that_cannot_be_published_is_refused_at_once() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "vic", "--role", "viewer"], 60);
    let folder = place.path("films");
    std::fs::create_dir(&folder).expect("the folder is created");
    let again = ["publish", &folder.display().to_string(), "home/shared"];
    let viewer = Place::new();
    viewer.log_in_as(server.address(), ["vic", added["password"].as_str().expect("there is a password")]);
    let refused = viewer.run(&again, 60);
    assert!(refused.code() != 0 && refused.stderr.contains("may only read"), "{refused}");

    let owner = Place::new();
    owner.log_in(server.address());
    let published = publish(&owner, &folder);
    let refused = owner.run(&again, 60);
    assert!(refused.code() != 0 && refused.stderr.contains("is published already"), "{refused}");
    drop(published);
    assert!(server.stop().success());
}
