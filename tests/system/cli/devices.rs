//! Tests `device`, and the device protocol over a real socket.

use crate::support::http::{Client, JSON};
use crate::support::process;
use crate::support::server::{LineProcess, PASSWORD, Server, TestEnv, binary};
use crate::support::world::{publish, run_folders};
use larder_device_proto::{FrameHeader, MAX_CHUNK_BYTES};
use larder_store::compression::decompress;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;

const HOME: &str = "/api/v1/projects/home";
/// First byte of a ping frame. The server pings when a WebSocket opens, and then every 15 s.
const PING: u8 = 0x89;

/// Registers a device of `user`. Returns its id and a client with its token.
fn device(server: &Server, user: &str, password: &str) -> (String, Client) {
    let mut client = Client::new(server.address(), user, password);
    let created = client
        .ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#)
        .json();
    let text = |field: &str| {
        created[field]
            .as_str()
            .expect("the field is a string")
            .to_owned()
    };
    (text("id"), Client::bearer(server.address(), &text("token")))
}

fn json(client: &mut Client, path: &str) -> Value {
    client.ok("GET", path, &[], b"").json()
}

/// Returns only the changes after `cursor`. The feed's position can advance without any change,
/// because the server records token use asynchronously.
fn changes(client: &mut Client, cursor: &str) -> Value {
    json(client, &format!("{HOME}/changes?after={cursor}"))["changes"].take()
}

fn status(client: &mut Client, path: &str) -> u16 {
    client
        .send("GET", path, &[], b"")
        .expect("the server responds")
        .status
}

#[test]
fn a_device_has_access_until_it_is_removed() {
    let env = TestEnv::new();
    let server = env.start();
    let body: Vec<u8> = (0..1_000_000u32).flat_map(u32::to_le_bytes).collect();
    server.client().ok("PUT", "/dav/home/a%20file", &[], &body);
    let (id, mut client) = device(&server, "admin", PASSWORD);

    let found = json(&mut client, &format!("{HOME}/nodes/1/lookup?path=a%20file"));
    let node = &found["entries"][0]["node"];
    let listed = json(&mut client, &format!("{HOME}/nodes/1/entries"));
    assert_eq!(&listed["entries"][0]["node"], node);
    let root: larder_device_proto::WireManifestRoot =
        serde_json::from_value(node["file"].clone()).expect("the manifest root is valid");
    let ids: Vec<_> = root
        .decode()
        .expect("the manifest root is valid")
        .extents
        .iter()
        .map(|extent| extent.id)
        .collect();
    let node = node["id"].as_str().expect("there is an id");
    let wanted = ids.iter().flat_map(|id| id.0).collect::<Vec<u8>>();
    let octets = [("Content-Type", "application/octet-stream")];
    let batch = client
        .ok(
            "POST",
            &format!("{HOME}/nodes/{node}/chunks"),
            &octets,
            &wanted,
        )
        .body;
    let mut rest = &batch[..];
    let mut reassembled = Vec::new();
    for id in &ids {
        let (header, after) = rest.split_first_chunk().expect("the frame has a header");
        let header = FrameHeader::decode(*header);
        let (payload, after) = after.split_at(header.payload_bytes());
        let chunk = match header {
            FrameHeader::Compressed(_) => {
                decompress(payload, MAX_CHUNK_BYTES).expect("the payload is valid")
            }
            _ => payload.to_vec(),
        };
        assert_eq!(blake3::hash(&chunk).as_bytes(), &id.0);
        reassembled.extend_from_slice(&chunk);
        rest = after;
    }
    assert!(reassembled == body && rest.is_empty());
    let first_chunk = client.ok(
        "GET",
        &format!("{HOME}/nodes/{node}/chunks/{}", ids[0]),
        &[],
        b"",
    );
    assert_eq!(blake3::hash(&first_chunk.body).as_bytes(), &ids[0].0);
    assert_eq!(
        status(&mut server.client(), HOME),
        401,
        "a password was accepted as a token"
    );
    assert_eq!(
        status(&mut client, "/dav/home/a%20file"),
        200,
        "the device's rules do not apply"
    );
    assert_eq!(status(&mut client, "/api/v1/nothing"), 404);

    let listed_access = env.json(&["access", "list"], 60);
    assert_eq!(
        (
            &listed_access[0]["id"],
            &listed_access[0]["name"],
            &listed_access[0]["user"]
        ),
        (&id.as_str().into(), &"laptop".into(), &"admin".into())
    );
    let table = env.run(&["access", "list"], 60).ok();
    assert!(
        table.stdout.contains("laptop") && table.stdout.contains(&id),
        "{table}"
    );
    let metrics = client.ok("GET", "/metrics", &[], b"").text();
    assert!(
        metrics.contains(r#"larder_requests_total{method="POST",status="2xx"} 2"#),
        "{metrics}"
    );
    env.run(&["access", "remove", &id], 60).ok();
    assert_eq!(status(&mut client, HOME), 401);
    assert_eq!(status(&mut client, "/dav/home/a%20file"), 401);
    assert_eq!(env.run(&["access", "remove", &id], 60).code(), 1);
    assert!(server.stop().success());
    env.assert_no_panic();
}

#[test]
fn devices_survive_a_restart_and_are_removed_with_their_user() {
    let env = TestEnv::new();
    let server = env.start();
    let added = |env: &TestEnv| {
        let added = env.json(&["user", "add", "ann", "--role", "viewer"], 60);
        added["password"]
            .as_str()
            .expect("there is a password")
            .to_owned()
    };
    let (_, client) = device(&server, "ann", &added(&env));
    assert!(server.stop().success());
    let server = env.start();
    let mut client = client.with_address(server.address());
    assert_eq!(json(&mut client, HOME)["role"], "viewer");
    env.run(&["user", "remove", "ann"], 60).ok();
    assert_eq!(status(&mut client, HOME), 401);
    added(&env);
    assert_eq!(
        status(&mut client, HOME),
        401,
        "a new user with the same name got the old devices"
    );
    assert!(server.stop().success());
}

#[test]
fn removing_a_device_removes_its_limits() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "ann", "--role", "viewer"], 60);
    let password = added["password"]
        .as_str()
        .expect("there is a password")
        .to_owned();
    let mut devices: Vec<(String, Client)> =
        (0..3).map(|_| device(&server, "ann", &password)).collect();
    for (id, _) in &devices {
        env.run(&["limit", "--device", id, "--down", "1MiB/s"], 60)
            .ok();
    }
    let count_limited = || {
        env.json(&["limit"], 60)["devices"]
            .as_object()
            .map_or(0, serde_json::Map::len)
    };
    assert_eq!(count_limited(), 3);
    let (id, client) = &mut devices[0];
    assert_eq!(
        client
            .send("DELETE", &format!("/api/devices/{id}"), &[], b"")
            .expect("the server responds")
            .status,
        204
    );
    assert_eq!(count_limited(), 2, "removed by the device");
    env.run(&["access", "remove", &devices[1].0], 60).ok();
    assert_eq!(count_limited(), 1, "removed by the operator");
    env.run(&["user", "remove", "ann"], 60).ok();
    assert_eq!(count_limited(), 0, "removed with its user");
    assert!(server.stop().success());
}

/// Stops the server, which must end its streams instead of waiting out its grace period.
#[track_caller]
fn stop_without_aborting_requests(env: &TestEnv, server: Server) {
    server.stop();
    assert!(!env.log().contains("requests aborted"), "{}", env.log());
}

#[test]
fn change_feed_streams_until_shutdown() {
    let env = TestEnv::new();
    let server = env.start();
    let (_, mut client) = device(&server, "admin", PASSWORD);
    let cursor = json(&mut client, HOME)["cursor"]
        .as_str()
        .expect("there is a cursor")
        .to_owned();
    let (mut stream, _) = client.open("GET /api/v1/news", "");
    let mut next_event = || loop {
        let mut line = String::new();
        let length = stream.read_line(&mut line).expect("the line is read");
        assert!(length > 0, "the stream ended");
        if let Some(data) = line.strip_prefix("data: ") {
            break serde_json::from_str::<Value>(data).expect("the data is JSON");
        }
    };
    assert_eq!(next_event()["check"], true);
    server.client().ok("PUT", "/dav/home/x", &[], b"x");
    assert_eq!(next_event(), json!({ "changed": ["home"] }));
    assert_eq!(changes(&mut client, &cursor)[0]["name"]["name"], "x");
    stop_without_aborting_requests(&env, server);
    let mut rest = Vec::new();
    stream
        .read_to_end(&mut rest)
        .expect("the stream ended cleanly");
    assert!(
        rest.ends_with(b"0\r\n\r\n"),
        "{}",
        String::from_utf8_lossy(&rest)
    );
}

/// Opens a WebSocket for the change feed. Returns the connection, positioned after the response
/// headers, along with the status line and headers.
fn open_websocket(client: &Client, fields: &str) -> (BufReader<TcpStream>, String) {
    let upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket";
    client.open("GET /api/v1/news", &format!("{upgrade}\r\n{fields}"))
}

/// Reads the next frame from the server: its first byte and its payload. Source: RFC 6455 § 5.2.
fn read_frame(stream: &mut BufReader<TcpStream>) -> (u8, Vec<u8>) {
    let mut header = [0; 2];
    stream.read_exact(&mut header).expect("the frame is read");
    assert!(
        header[1] < 126,
        "expected a short, unmasked frame: {header:?}"
    );
    let mut body = vec![0; header[1].into()];
    stream.read_exact(&mut body).expect("the body is read");
    (header[0], body)
}

/// Reads the next frame other than a ping.
fn read_message(stream: &mut BufReader<TcpStream>) -> (u8, Vec<u8>) {
    let mut frames = std::iter::repeat_with(|| read_frame(stream));
    frames
        .find(|(kind, _)| *kind != PING)
        .expect("the iterator is infinite")
}

#[test]
fn the_change_feed_works_over_a_websocket() {
    const KEY: &str =
        "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let env = TestEnv::new();
    let server = env.start();
    let (_, mut client) = device(&server, "admin", PASSWORD);
    let cursor = json(&mut client, HOME)["cursor"]
        .as_str()
        .expect("there is a cursor")
        .to_owned();
    let open = |fields| open_websocket(&client, fields);
    for (fields, status) in [
        ("", "426 "),
        (
            "Sec-WebSocket-Version: 8\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n",
            "426 ",
        ),
        ("Sec-WebSocket-Version: 13\r\n", "400 "),
        (
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: c2hvcnQ=\r\n",
            "400 ",
        ),
    ] {
        let (_, response) = open(fields);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{fields}: {response}"
        );
    }
    let (mut stream, response) = open(KEY);
    assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
    assert!(
        response
            .to_lowercase()
            .contains("sec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo="),
        "{response}"
    );
    assert_eq!(read_frame(&mut stream), (PING, Vec::new()));
    let mut next_event = || {
        let (kind, event) = read_message(&mut stream);
        assert_eq!(kind, 0x81, "expected a text message");
        serde_json::from_slice::<Value>(&event).expect("the content is valid JSON")
    };
    assert_eq!(next_event()["device"]["check"], true);
    server.client().ok("PUT", "/dav/home/x", &[], b"x");
    assert_eq!(next_event(), json!({ "device": { "changed": ["home"] } }));
    assert_eq!(changes(&mut client, &cursor)[0]["name"]["name"], "x");
    // A text frame of one byte, masked with zeros. Clients may not send any data here.
    stream
        .get_mut()
        .write_all(&[0x81, 0x81, 0, 0, 0, 0, b'x'])
        .expect("the data is sent");
    assert_eq!(
        read_message(&mut stream),
        (0x88, 1003u16.to_be_bytes().to_vec())
    );

    let (mut stream, _) = open_websocket(&client, KEY);
    assert_eq!(read_frame(&mut stream), (PING, Vec::new()));
    assert_eq!(read_message(&mut stream).0, 0x81, "the first event");
    stop_without_aborting_requests(&env, server);
    assert_eq!(
        read_message(&mut stream),
        (0x88, 1001u16.to_be_bytes().to_vec())
    );
}

#[test]
fn access_list_names_a_device_that_needs_an_upgrade() {
    let env = TestEnv::new();
    let server = env.start();
    let (_, mut client) = device(&server, "admin", PASSWORD);
    let list = || env.run(&["access", "list"], 60).ok().stdout;
    assert!(!list().contains("upgrade"), "{}", list());

    let response = client.send("GET", &format!("{HOME}/news"), &[], b"");
    assert_eq!(response.expect("the server responds").status, 503);
    assert!(list().contains("of admin needs an upgrade"), "{}", list());
    assert_eq!(env.json(&["access", "list"], 60)[0]["needs_upgrade"], true);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn plain_http_to_another_machine_needs_a_flag() {
    let env = TestEnv::new();
    let rejected = env.run(
        &[
            "login",
            "http://192.0.2.1:1",
            "--user",
            "admin",
            "--password-stdin",
        ],
        60,
    );
    assert_eq!(rejected.code(), 2, "{rejected}");
    assert!(rejected.stderr.contains("--insecure-http"), "{rejected}");
}

#[test]
fn login_normalizes_the_server_url() {
    let env = TestEnv::new();
    let server = env.start();
    let address = server.address();
    let log_in = |url: &str| {
        let login = ["login", url, "--password-stdin"];
        process::start(&mut env.command(&login))
            .feed(PASSWORD.as_bytes())
            .finish(60)
    };
    let rejected = log_in(&format!("https://{address}"));
    assert!(
        rejected.code() == 2 && rejected.stderr.contains("use http://"),
        "{rejected}"
    );
    for other in [format!("http://{address}/home"), address.to_string()] {
        let output = log_in(&other).ok();
        assert!(
            output
                .stdout
                .contains(&format!("Logged in to http://{address} as admin")),
            "{output}"
        );
    }
    assert!(server.stop().success());
}

#[test]
fn folder_commands_use_the_only_login_even_with_a_local_drive() {
    let env = TestEnv::new();
    let server = env.start();
    let folder = env.path("notes").display().to_string();
    std::fs::create_dir(&folder).expect("the folder is created");
    let create = ["admin", "schedule", "add", &folder, "home/notes"];
    let assert_rejected = |words: &[&str]| {
        for command in [
            &create[..],
            &["sync", &folder, "home/notes"],
            &["publish", &folder, "home/notes"],
        ] {
            let rejected = env.run(command, 60);
            assert_ne!(rejected.code(), 0, "{rejected}");
            assert!(
                words.iter().all(|word| rejected.stderr.contains(word)),
                "{rejected}"
            );
        }
    };
    assert_rejected(&["larder login"]);
    env.log_in(server.address());
    env.run(&create, 60).ok();
    let listed = |options: &[&str]| {
        let list = env.json(&[&["admin", "schedule", "list"], options].concat(), 60);
        list.as_array().expect("there is a list").len()
    };
    assert_eq!(
        (listed(&[]), listed(&["--of-server"])),
        (1, 0),
        "the drive has its own tasks"
    );

    let other = TestEnv::new();
    let second = other.start();
    env.log_in(second.address());
    let choices = [server.address(), second.address()].map(|address| format!("http://{address}"));
    assert_rejected(&["--server", &choices[0], &choices[1]]);
    assert!(second.stop().success() && server.stop().success());
}

#[test]
fn logout_revokes_access_unless_a_folder_is_in_use() {
    let env = TestEnv::new();
    let server = env.start();
    let device = TestEnv::new();
    device.log_in(server.address());
    let url = format!("http://{}", server.address());
    let folder = device.path("notes");
    std::fs::create_dir(&folder).expect("the folder is created");
    let name = folder.display().to_string();
    let assert_rejected = || {
        let rejected = device.run(&["logout", &url], 60);
        assert!(
            rejected.code() == 1 && rejected.stderr.contains("/notes"),
            "{rejected}"
        );
    };
    let published = publish(&device, &folder);
    assert_rejected();
    drop(published);
    device.run(&["folders", "remove", &name], 60).ok();
    let watching =
        LineProcess::start(&mut device.command(&["sync", &name, "home/notes", "--watch"]));
    // Wait for the summary of the first sync run.
    watching.line(60);
    assert_rejected();
    drop(watching);
    assert!(crate::support::eventually(|| device
        .background
        .ids()
        .is_empty()));

    let listed = || env.json(&["access", "list"], 60).as_array().map(Vec::len);
    assert_eq!(listed(), Some(1));
    let logout = device.json(&["logout", &url], 60);
    assert!(logout["error"].is_null(), "{logout}");
    assert_eq!(listed(), Some(0));
    let again = device.run(&["logout", &url], 60);
    assert!(
        again.code() == 1 && again.stderr.contains("not logged in"),
        "{again}"
    );

    device.log_in(server.address());
    assert!(server.stop().success());
    let logout = device.json(&["logout", &url], 60);
    assert!(logout["error"].is_string(), "{logout}");
    assert_eq!(
        device.run(&["logout", &url], 60).code(),
        1,
        "the token is gone"
    );
}

#[test]
fn first_mount_fails_clearly_without_the_server() {
    let env = TestEnv::new();
    let server = env.start();
    let device = TestEnv::new();
    device.log_in(server.address());
    let project = format!("http://{}/home", server.address());
    assert!(server.stop().success());
    let point = device.path("point").display().to_string();
    let rejected = device.run(&["mount", &project, &point], 60);
    assert_eq!(rejected.code(), 75, "{rejected}");
    assert!(
        rejected
            .stderr
            .contains("must be reachable the first time you mount a project"),
        "{rejected}"
    );
}

#[test]
fn mirror_cannot_be_served() {
    let env = TestEnv::new();
    std::fs::create_dir_all(env.data_dir()).expect("the folder is created");
    let origin = r#"{"server":"http://127.0.0.1:1","account":"0123456789abcdef"}"#;
    std::fs::write(
        std::path::Path::new(&env.data_dir()).join("origin.json"),
        origin,
    )
    .expect("the file is written");
    for command in ["up --no-mount", "up"] {
        let mut arguments: Vec<&str> = command.split(' ').collect();
        arguments.extend(["--listen", "127.0.0.1:0"]);
        let rejected = env.run(&arguments, 60);
        assert_eq!(rejected.code(), 2, "{command}: {rejected}");
        assert!(
            rejected.stderr.contains("larder mount"),
            "{command}: {rejected}"
        );
    }
}

#[test]
fn commands_accept_the_path_of_a_published_folder() {
    let env = TestEnv::new();
    let server = env.start();
    let folder = env.path("films");
    std::fs::create_dir(&folder).expect("the folder is created");
    let host = TestEnv::new();
    host.log_in(server.address());

    // `TestEnv::command` would select the drive with `--data`.
    let command = |name: &str| {
        let mut command = Command::new(binary());
        command.env_clear().env("HOME", host.path("home"));
        command.arg(name).arg(&folder);
        command
    };
    process::run(command("publish").arg("home/shared"), 60).ok();
    let published = run_folders(
        Command::new(binary())
            .env_clear()
            .env("HOME", host.path("home")),
    );

    for name in ["status", "limit", "pause", "resume", "push"] {
        process::run(&mut command(name), 60).ok();
    }
    drop(published);
    assert!(server.stop().success());
}

#[test]
fn publish_fails_early_if_not_possible() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "vic", "--role", "viewer"], 60);
    let folder = env.path("films");
    std::fs::create_dir(&folder).expect("the folder is created");
    let publish_args = ["publish", &folder.display().to_string(), "home/shared"];
    let viewer = TestEnv::new();
    viewer.log_in_as(
        server.address(),
        [
            "vic",
            added["password"].as_str().expect("there is a password"),
        ],
    );
    let rejected = viewer.run(&publish_args, 60);
    assert!(
        rejected.code() != 0 && rejected.stderr.contains("has read-only access"),
        "{rejected}"
    );

    let host = TestEnv::new();
    host.log_in(server.address());
    let published = publish(&host, &folder);
    host.run(&publish_args, 60).ok();
    assert_eq!(
        host.json(&["folders"], 60).as_array().map(Vec::len),
        Some(1)
    );
    drop(published);
    assert!(server.stop().success());
}
