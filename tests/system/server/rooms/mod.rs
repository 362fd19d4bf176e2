//! Tests rooms on a running server, over real connections.

mod downloads;
mod participant;
mod spec;

use crate::support::http::{Client, JSON};
use crate::support::rates::{self, Transfer};
use crate::support::server::{Server, TestEnv};
use crate::support::websocket::{HANDSHAKE, WebSocket};
use participant::{PROOF, Participant, ROOM, open_room, text};
use serde_json::json;
use std::io::BufReader;
use std::net::TcpStream;

/// Opens a room as the admin, and returns the admin and a guest as participants.
fn room_with_two(server: &Server) -> (Participant, Participant) {
    open_room(&mut server.client());
    (
        Participant::join(server.client(), ""),
        Participant::join(Client::anonymous(server.address()), ""),
    )
}

/// Returns deterministic pseudo-random bytes, so that data at a wrong offset is detected.
fn test_bytes(size_bytes: usize) -> Vec<u8> {
    let mut bytes = vec![0; size_bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

/// Starts a download and returns the connection, positioned after the response headers.
#[track_caller]
fn start_download(receiver: &Participant, id: &str) -> BufReader<TcpStream> {
    let line = format!("GET {ROOM}/file-transfer/{id}/content");
    let (stream, head) = receiver
        .client
        .open(&line, &format!("Larder-Room: {}\r\n", receiver.token));
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    stream
}

#[test]
fn relay_supports_ranges_and_never_touches_the_disk() {
    let env = TestEnv::new();
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let file = test_bytes(20_000_001);
    let id = anna.offer_to(&mut ben, file.len());
    let written_bytes = || {
        let io =
            std::fs::read_to_string(format!("/proc/{}/io", server.id())).expect("it is readable");
        io.lines()
            .find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<u64>().ok())
            .expect("a number")
    };
    let before_bytes = written_bytes();
    let head = ben.send(&format!("HEAD {id}/content"), &[], b"");
    let full_download = anna.relay(&mut ben, &id, &file, &[]);
    assert!(full_download.body == file);
    assert!(written_bytes() - before_bytes < 100_000);
    let tag = format!("\"{id}\"");
    for (name, value) in [
        ("content-length", "20000001"),
        ("content-type", "application/octet-stream"),
        (
            "content-disposition",
            "attachment; filename=\"K_se _1_.html\"; filename*=UTF-8''K%C3%A4se%20%221%22.html",
        ),
        ("etag", &tag),
        ("accept-ranges", "bytes"),
        ("x-content-type-options", "nosniff"),
        ("x-accel-buffering", "no"),
    ] {
        assert_eq!(
            [full_download.header(name), head.header(name)],
            [Some(value); 2],
            "{name}"
        );
    }
    assert!(
        full_download
            .header("content-security-policy")
            .is_some_and(|policy| policy.contains("sandbox"))
    );

    let rest = anna.relay(
        &mut ben,
        &id,
        &file,
        &[("Range", "bytes=17000003-"), ("If-Range", &tag)],
    );
    assert_eq!(
        (rest.status, rest.header("content-range")),
        (206, Some("bytes 17000003-20000000/20000001"))
    );
    assert!(rest.body == file[17_000_003..]);
    let other = ben.send(
        &format!("HEAD {id}/content"),
        &[("Range", "bytes=5-"), ("If-Range", "\"x\"")],
        b"",
    );
    let past_end = ben.send(
        &format!("GET {id}/content"),
        &[("Range", "bytes=20000001-")],
        b"",
    );
    assert_eq!([other.status, past_end.status], [200, 416]);
}

#[test]
fn metrics_count_rooms_and_relayed_bytes() {
    let env = TestEnv::new();
    let server = env.start();
    let metrics = || {
        let text = server.client().ok("GET", "/metrics", &[], b"").text();
        [
            "rooms",
            "room_participants",
            "room_transfers",
            "room_relayed_bytes_total",
        ]
        .map(|name| {
            let value = text
                .lines()
                .find_map(|line| line.strip_prefix(&format!("larder_{name} ")));
            value
                .and_then(|value| value.parse::<u64>().ok())
                .expect("the metric has a number")
        })
    };
    let (mut anna, mut ben) = room_with_two(&server);
    let id = anna.offer_to(&mut ben, 5);
    assert_eq!(metrics(), [1, 2, 1, 0]);
    anna.relay(&mut ben, &id, b"hello", &[]);
    assert_eq!(metrics(), [1, 2, 0, 5]);
    server.client().ok("DELETE", ROOM, &[], b"");
    assert_eq!(metrics(), [0, 0, 0, 5]);
}

#[test]
fn download_resumes_after_a_server_restart() {
    let env = TestEnv::new();
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let file = test_bytes(3_000_000);
    let offer = json!({ "transfer_id": "ab".repeat(16), "filename": "a", "file_size": file.len() });
    let accept = format!(
        "{}/accept",
        text(&anna.post("offer", offer.clone()), "transfer_id")
    );
    let id = text(&ben.post(&accept, json!({})), "transfer_id");
    let _waiting = start_download(&ben, &id);
    assert!(
        server.stop().success(),
        "the server should stop without waiting for downloads or sockets"
    );

    let server = env.start();
    open_room(&mut server.client());
    let mut anna = Participant::join(server.client(), &anna.token);
    let mut ben = Participant::join(Client::anonymous(server.address()), &ben.token);
    anna.post("offer", offer);
    ben.post(&accept, json!({}));
    assert!(
        anna.relay(&mut ben, &id, &file, &[("Range", "bytes=1000000-")])
            .body
            == file[1_000_000..]
    );
    assert_eq!(
        anna.next_message("FILE_SHARE_COMPLETE")["transfer"]["transfer_id"],
        id
    );
}

#[test]
fn room_cookie_is_read_only_and_works_under_a_path_prefix() {
    let env = TestEnv::new().with_args(&["--public-url", "http://drive.example/drive"]);
    let server = env.start();
    open_room(&mut server.client());
    let mut browser = Client::anonymous(server.address());
    let join = json!({ "proof": PROOF, "name": "Ben" }).to_string();
    let joined = browser.ok(
        "POST",
        &format!("/drive{ROOM}/join"),
        &[JSON],
        join.as_bytes(),
    );
    let token = text(&joined.json(), "token");
    let cookie = format!("larder-room-room_123={token}");
    let expected = format!("{cookie}; Max-Age=86400; Path=/; HttpOnly; SameSite=Lax");
    assert_eq!(joined.header("set-cookie"), Some(expected.as_str()));
    let with_cookie = [JSON, ("Cookie", &cookie)];
    let again = browser.ok(
        "POST",
        &format!("/drive{ROOM}/join"),
        &with_cookie,
        join.as_bytes(),
    );
    assert_eq!(again.json(), joined.json());

    let offers = [with_cookie, [JSON, ("Larder-Room", &token)]].map(|headers| {
        let response = browser.send(
            "POST",
            "/drive/rooms/room_123/file-transfer/offer",
            &headers,
            br#"{"filename":"a"}"#,
        );
        response.expect("the server responds").status
    });
    assert_eq!(offers, [404, 201]);
    let fields = format!("{HANDSHAKE}Cookie: {cookie}\r\nOrigin: http://");
    let path = format!("/drive{ROOM}/ws");
    let (_, foreign) = browser.open(
        &format!("GET {path}"),
        &format!("{fields}other.example\r\n"),
    );
    assert!(foreign.starts_with("HTTP/1.1 403 "), "{foreign}");
    let state =
        WebSocket::open_with(&browser, &path, &format!("{fields}drive.example\r\n")).message();
    assert_eq!(
        [
            &state["participants"][0]["name"],
            &state["transfers"][0]["filename"]
        ],
        ["Ben", "a"]
    );
}

#[test]
fn wrong_codes_are_rate_limited_but_participants_are_not() {
    let env = TestEnv::new().with_args(&["--trusted-proxy", "127.0.0.1"]);
    let server = env.start();
    let (_anna, mut ben) = room_with_two(&server);
    let mut stranger = Client::anonymous(server.address());
    let mut statuses = |address: &str, room: &str, proof: &str| {
        let body = json!({ "proof": proof }).to_string();
        let headers = [
            JSON,
            ("X-Forwarded-For", address),
            ("Larder-Room", &ben.token),
        ];
        let path = format!("/api/rooms/{room}/join");
        let all = (0..150).map(|_| stranger.send("POST", &path, &headers, body.as_bytes()));
        let mut all: Vec<u16> = all
            .map(|response| response.expect("the server responds").status)
            .collect();
        all.dedup();
        all.truncate(2);
        all
    };
    assert_eq!(
        statuses("198.18.0.4", "closed", PROOF),
        [404, 429],
        "a closed room looks like an open one"
    );
    assert_eq!(statuses("198.18.0.1", "room_123", PROOF), [200]);
    assert_eq!(statuses("198.18.0.1", "room_123", "a guess"), [404, 429]);
    assert_eq!(statuses("198.18.0.1", "room%5f123", "a guess"), [400]);
    assert_eq!(statuses("198.18.0.2", "room_123", PROOF), [200]);

    // Anonymous clients are limited to a burst of 600 requests and 60 per second. A participant is
    // exempt.
    let headers = [
        ("X-Forwarded-For", "198.18.0.3"),
        ("Larder-Room", &ben.token),
    ];
    (0..1200).for_each(|_| drop(ben.client.ok("GET", ROOM, &headers, b"")));
}

#[test]
fn user_bandwidth_limit_applies_in_rooms() {
    let env = TestEnv::new();
    let server = env.start();
    let (anna, mut ben) = room_with_two(&server);
    env.run(&["limit", "--user", "admin", "--down", "2MiB/s"], 60)
        .ok();
    // The limit applies even when requests do not carry the user's credentials.
    let mut anna = Participant {
        client: Client::anonymous(server.address()),
        ..anna
    };
    let file = test_bytes(3 << 20);
    rates::assert_rate_limited(f64::from(2 << 20), || {
        let id = ben.offer_to(&mut anna, file.len());
        vec![Transfer::measure(|| {
            ben.relay(&mut anna, &id, &file, &[]).body.len()
        })]
    });
}

#[test]
fn disabling_a_user_closes_their_room() {
    let env = TestEnv::new();
    let server = env.start();
    let password = text(&env.json(&["user", "add", "dora"], 60), "password");
    open_room(&mut Client::new(server.address(), "dora", &password));
    let mut guest = Participant::join(Client::anonymous(server.address()), "");
    guest.post("offer", json!({ "filename": "a" }));
    server
        .client()
        .ok("PATCH", "/api/users/dora", &[JSON], br#"{"disabled":true}"#);
    assert_eq!(
        guest.next_message("FILE_SHARE_PROGRESS")["transfer"]["error"],
        "the room was closed"
    );
}

#[test]
fn logging_out_closes_the_sessions_rooms() {
    let env = TestEnv::new();
    let server = env.start();
    let password = text(&env.json(&["user", "add", "dora"], 60), "password");
    let mut browser = Client::anonymous(server.address());
    let credentials = json!({ "user": "dora", "password": password }).to_string();
    let login = browser.ok("POST", "/api/auth/login", &[JSON], credentials.as_bytes());
    let cookie = login
        .header("set-cookie")
        .and_then(|cookie| cookie.split(';').next());
    let token = text(&login.json(), "csrf_token");
    let session = [
        JSON,
        ("Cookie", cookie.expect("there is a cookie")),
        ("X-CSRF-Token", &token),
    ];
    let room = json!({ "room_id": "room_123", "proof": PROOF }).to_string();
    browser.ok("POST", "/api/rooms", &session, room.as_bytes());
    let mut guest = Participant::join(Client::anonymous(server.address()), "");
    guest.post("offer", json!({ "filename": "a" }));
    browser.ok("POST", "/api/auth/logout", &session, b"");
    assert_eq!(
        guest.next_message("FILE_SHARE_PROGRESS")["transfer"]["error"],
        "the room was closed"
    );
}
