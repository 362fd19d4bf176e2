//! Rooms of a running server, over real connections.

mod downloads;
mod person;
mod plan;

use crate::support::http::{Client, JSON};
use crate::support::rates::{self, Transfer};
use crate::support::server::{Place, Server};
use crate::support::websocket::{HANDSHAKE, WebSocket};
use person::{PROOF, Person, ROOM, open_room, text};
use serde_json::json;
use std::io::BufReader;
use std::net::TcpStream;

/// Returns the admin, who has opened the room, and a guest.
fn two(server: &Server) -> (Person, Person) {
    open_room(&mut server.client());
    (Person::join(server.client(), ""), Person::join(Client::anonymous(server.address()), ""))
}

/// Returns bytes in which each position can be recognised.
fn file_of(size_bytes: usize) -> Vec<u8> {
    let mut bytes = vec![0; size_bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

/// Returns the connection of a download after the head of its answer.
#[track_caller]
fn begin_download(receiver: &Person, id: &str) -> BufReader<TcpStream> {
    let line = format!("GET {ROOM}/file-transfer/{id}/content");
    let (stream, head) = receiver.client.open(&line, &format!("Larder-Room: {}\r\n", receiver.token));
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    stream
}

#[test]
fn a_file_passes_with_ranges_and_touches_no_disk() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let file = file_of(20_000_001);
    let id = anna.offer_to(&mut ben, file.len());
    let written_bytes = || {
        let io = std::fs::read_to_string(format!("/proc/{}/io", server.id())).expect("it is readable");
        io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<u64>().ok()).expect("a number")
    };
    let before_bytes = written_bytes();
    let head = ben.send(&format!("HEAD {id}/content"), &[], b"");
    let whole = anna.relay(&mut ben, &id, &file, &[]);
    assert!(whole.body == file);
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
        assert_eq!([whole.header(name), head.header(name)], [Some(value); 2], "{name}");
    }
    assert!(whole.header("content-security-policy").is_some_and(|policy| policy.contains("sandbox")));

    let rest = anna.relay(&mut ben, &id, &file, &[("Range", "bytes=17000003-"), ("If-Range", &tag)]);
    assert_eq!((rest.status, rest.header("content-range")), (206, Some("bytes 17000003-20000000/20000001")));
    assert!(rest.body == file[17_000_003..]);
    let other = ben.send(&format!("HEAD {id}/content"), &[("Range", "bytes=5-"), ("If-Range", "\"x\"")], b"");
    let behind = ben.send(&format!("GET {id}/content"), &[("Range", "bytes=20000001-")], b"");
    assert_eq!([other.status, behind.status], [200, 416]);
}

#[test]
fn metrics_count_rooms_and_what_passes_through_them() {
    let place = Place::new();
    let server = place.start();
    let counted = || {
        let text = server.client().ok("GET", "/metrics", &[], b"").text();
        ["rooms", "room_participants", "room_transfers", "room_relayed_bytes_total"].map(|name| {
            let value = text.lines().find_map(|line| line.strip_prefix(&format!("larder_{name} ")));
            value.and_then(|value| value.parse::<u64>().ok()).expect("the metric has a number")
        })
    };
    let (mut anna, mut ben) = two(&server);
    let id = anna.offer_to(&mut ben, 5);
    assert_eq!(counted(), [1, 2, 1, 0]);
    anna.relay(&mut ben, &id, b"hello", &[]);
    assert_eq!(counted(), [1, 2, 0, 5]);
    server.client().ok("DELETE", ROOM, &[], b"");
    assert_eq!(counted(), [0, 0, 0, 5]);
}

#[test]
fn a_download_goes_on_after_a_restart_of_the_server() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let file = file_of(3_000_000);
    let offer = json!({ "transfer_id": "ab".repeat(16), "filename": "a", "file_size": file.len() });
    let accept = format!("{}/accept", text(&anna.post("offer", offer.clone()), "transfer_id"));
    let id = text(&ben.post(&accept, json!({})), "transfer_id");
    let _waiting = begin_download(&ben, &id);
    assert!(server.stop().success(), "it does not wait for downloads and sockets");

    let server = place.start();
    open_room(&mut server.client());
    let mut anna = Person::join(server.client(), &anna.token);
    let mut ben = Person::join(Client::anonymous(server.address()), &ben.token);
    anna.post("offer", offer);
    ben.post(&accept, json!({}));
    assert!(anna.relay(&mut ben, &id, &file, &[("Range", "bytes=1000000-")]).body == file[1_000_000..]);
    assert_eq!(anna.next("FILE_SHARE_COMPLETE")["transfer"]["transfer_id"], id);
}

#[test]
fn the_cookie_of_a_room_only_reads_also_below_a_path() {
    let place = Place::new().with(&["--public-url", "http://drive.example/drive"]);
    let server = place.start();
    open_room(&mut server.client());
    let mut browser = Client::anonymous(server.address());
    let join = json!({ "proof": PROOF, "name": "Ben" }).to_string();
    let joined = browser.ok("POST", &format!("/drive{ROOM}/join"), &[JSON], join.as_bytes());
    let token = text(&joined.json(), "token");
    let cookie = format!("larder-room-room_123={token}");
    let expected = format!("{cookie}; Max-Age=86400; Path=/; HttpOnly; SameSite=Lax");
    assert_eq!(joined.header("set-cookie"), Some(expected.as_str()));
    let with_cookie = [JSON, ("Cookie", &cookie)];
    let again = browser.ok("POST", &format!("/drive{ROOM}/join"), &with_cookie, join.as_bytes());
    assert_eq!(again.json(), joined.json());

    let offers = [with_cookie, [JSON, ("Larder-Room", &token)]].map(|headers| {
        let answer = browser.send(
            "POST",
            "/drive/rooms/room_123/file-transfer/offer",
            &headers,
            br#"{"filename":"a"}"#,
        );
        answer.expect("the server answers").status
    });
    assert_eq!(offers, [404, 201]);
    let fields = format!("{HANDSHAKE}Cookie: {cookie}\r\nOrigin: http://");
    let path = format!("/drive{ROOM}/ws");
    let (_, foreign) = browser.open(&format!("GET {path}"), &format!("{fields}other.example\r\n"));
    assert!(foreign.starts_with("HTTP/1.1 403 "), "{foreign}");
    let state = WebSocket::open_with(&browser, &path, &format!("{fields}drive.example\r\n")).message();
    assert_eq!([&state["participants"][0]["name"], &state["transfers"][0]["filename"]], ["Ben", "a"]);
}

#[test]
fn wrong_codes_run_out_and_participants_are_not_strangers() {
    let place = Place::new().with(&["--trusted-proxy", "127.0.0.1"]);
    let server = place.start();
    let (_anna, mut ben) = two(&server);
    let mut stranger = Client::anonymous(server.address());
    let mut statuses = |address: &str, room: &str, proof: &str| {
        let body = json!({ "proof": proof }).to_string();
        let headers = [JSON, ("X-Forwarded-For", address), ("Larder-Room", &ben.token)];
        let path = format!("/api/rooms/{room}/join");
        let all = (0..30).map(|_| stranger.send("POST", &path, &headers, body.as_bytes()));
        let mut all: Vec<u16> = all.map(|answer| answer.expect("the server answers").status).collect();
        all.dedup();
        all.truncate(2);
        all
    };
    assert_eq!(statuses("198.18.0.1", "closed", PROOF), [404], "a receiver may wait for its room");
    assert_eq!(statuses("198.18.0.1", "room_123", PROOF), [200]);
    assert_eq!(statuses("198.18.0.1", "room_123", "a guess"), [404, 429]);
    assert_eq!(statuses("198.18.0.1", "room%5f123", "a guess"), [400]);
    assert_eq!(statuses("198.18.0.2", "room_123", PROOF), [200]);

    // A stranger gets 600 at once, and 60 a second.
    let headers = [("X-Forwarded-For", "198.18.0.3"), ("Larder-Room", &ben.token)];
    (0..1200).for_each(|_| drop(ben.client.ok("GET", ROOM, &headers, b"")));
}

#[test]
fn the_limit_of_a_user_applies_in_rooms() {
    let place = Place::new();
    let server = place.start();
    let (anna, mut ben) = two(&server);
    place.run(&["limit", "--user", "admin", "--down", "2MiB/s"], 60).ok();
    // Also without the credentials of the user.
    let mut anna = Person { client: Client::anonymous(server.address()), ..anna };
    let file = file_of(3 << 20);
    rates::assert_keeps(f64::from(2 << 20), || {
        let id = ben.offer_to(&mut anna, file.len());
        vec![Transfer::measure(|| ben.relay(&mut anna, &id, &file, &[]).body.len())]
    });
}

#[test]
fn a_user_who_is_disabled_loses_the_room() {
    let place = Place::new();
    let server = place.start();
    let password = text(&place.json(&["user", "add", "dora"], 60), "password");
    open_room(&mut Client::new(server.address(), "dora", &password));
    let mut guest = Person::join(Client::anonymous(server.address()), "");
    guest.post("offer", json!({ "filename": "a" }));
    server.client().ok("PATCH", "/api/users/dora", &[JSON], br#"{"disabled":true}"#);
    assert_eq!(guest.next("FILE_SHARE_PROGRESS")["transfer"]["error"], "the room has ended");
}

#[test]
fn logging_out_ends_the_rooms_of_that_session() {
    let place = Place::new();
    let server = place.start();
    let password = text(&place.json(&["user", "add", "dora"], 60), "password");
    let mut browser = Client::anonymous(server.address());
    let credentials = json!({ "user": "dora", "password": password }).to_string();
    let login = browser.ok("POST", "/api/auth/login", &[JSON], credentials.as_bytes());
    let cookie = login.header("set-cookie").and_then(|cookie| cookie.split(';').next());
    let token = text(&login.json(), "csrf_token");
    let session = [JSON, ("Cookie", cookie.expect("there is a cookie")), ("X-CSRF-Token", &token)];
    let room = json!({ "room_id": "room_123", "proof": PROOF }).to_string();
    browser.ok("POST", "/api/rooms", &session, room.as_bytes());
    let mut guest = Person::join(Client::anonymous(server.address()), "");
    guest.post("offer", json!({ "filename": "a" }));
    browser.ok("POST", "/api/auth/logout", &session, b"");
    assert_eq!(guest.next("FILE_SHARE_PROGRESS")["transfer"]["error"], "the room has ended");
}
