//! A client that loses access also loses what it uses at that moment: transfers, streams, and files that are
//! not on the device.

use crate::support::http::{Client, JSON};
use crate::support::remote::{MIB, World, errno, names};
use crate::support::server::Place;
use crate::support::websocket::HANDSHAKE;
use crate::support::within;
use larder_testkit::load::assert_fastest_within;
use rustix::io::Errno;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufReader, Read};
use std::net::{SocketAddr, TcpStream};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The time after which access is lost, as promised.
const PROMISED: Duration = Duration::from_secs(1);
/// The limit even on a busy machine. After 30 s, the server gives up a client that sends nothing.
pub(super) const LOST_WITHIN: Duration = Duration::from_secs(25);
/// Fields of an upload whose body is never sent as a whole.
pub(super) const UPLOAD: &str = "Content-Length: 1000000\r\nExpect: 100-continue\r\n";

/// A request that the server answers, or whose body it expects.
pub(super) struct Running {
    line: String,
    /// Returns when the connection ended.
    end: JoinHandle<Instant>,
}

impl Running {
    /// Sends the head of a request, and waits until the server has accepted it.
    #[track_caller]
    pub(super) fn start(client: &Client, line: &str, fields: &str) -> Running {
        let (stream, answer) = client.open(line, fields);
        assert!(answer.starts_with("HTTP/1.1 1") || answer.starts_with("HTTP/1.1 2"), "{line}: {answer}");
        Running { line: line.to_owned(), end: thread::spawn(move || end_of(stream)) }
    }

    /// Returns how long after `lost` the connection has ended. Panics if that took far too long.
    #[track_caller]
    pub(super) fn ends_after(self, lost: Instant) -> Duration {
        let took = self.end.join().expect("no panic").saturating_duration_since(lost);
        println!("{} ended after {took:?}", self.line);
        assert!(took < LOST_WITHIN, "{} ended after {took:?}", self.line);
        took
    }
}

/// Reads until the server closes the connection.
fn end_of(mut stream: BufReader<TcpStream>) -> Instant {
    // It may close it within an answer.
    let _ = stream.read_to_end(&mut Vec::new());
    Instant::now()
}

/// Returns a client with the token of a device.
pub(super) fn same_device(device: &Place, address: SocketAddr) -> Client {
    let mut logins = fs::read_dir(device.path("home/.config/larder/servers")).expect("the folder is listed");
    let login = logins.next().expect("the device is logged in").expect("the entry is readable").path();
    let login: Value = serde_json::from_slice(&fs::read(login).expect("the login is read"))
        .expect("the content is valid JSON");
    Client::bearer(address, login["token"].as_str().expect("there is a token"))
}

/// Removes a device that uses its access in each way, and returns how long the last of them goes on. Does
/// nothing if this machine cannot mount.
fn remove_busy_device() -> Duration {
    let Some(world) = World::new() else { return Duration::ZERO };
    world.put("big", &world.random_bytes(64 * MIB));
    world.put("unread", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big", "unread"]);
    let address = world.server().address();
    let mut client = same_device(&world.device, address);
    let project = client.ok("GET", "/api/v1/projects/home", &[], b"").json();
    let cursor = project["cursor"].as_str().expect("there is a cursor");
    let news = format!("GET /api/v1/projects/home/news?after={cursor}");
    client.ok("MKCOL", "/remote.php/dav/uploads/admin/film", &[], b"");
    // Otherwise the download would end before the removal.
    world.home.run(&["limit", "--user", "admin", "--down", "1MiB/s"], 60).ok();
    let running = [
        ("GET /dav/home/big", ""),
        ("PUT /dav/home/new", UPLOAD),
        ("PUT /remote.php/dav/uploads/admin/film/1", UPLOAD),
        (&news[..], ""),
        (&news[..], HANDSHAKE),
        ("HEAD /dav/home/unread", ""),
    ]
    .map(|(line, fields)| Running::start(&client, line, fields));
    let id = world.home.json(&["access", "list"], 60)[0]["id"].as_str().expect("there is an id").to_owned();
    assert!(running.iter().all(|request| !request.end.is_finished()), "a connection ended too early");

    world.server().client().ok("DELETE", &format!("/api/tokens/{id}"), &[], b"");
    let removed = Instant::now();
    let is_denied = || errno(world.read("unread")) == Some(Errno::ACCESS.raw_os_error());
    assert!(within(LOST_WITHIN, is_denied), "{}", world.device.log());
    let mount_lost = removed.elapsed();
    println!("the mount lost access after {mount_lost:?}");
    let lost = running.map(|request| request.ends_after(removed));
    world.end(device);
    lost.into_iter().fold(mount_lost, Duration::max)
}

#[test]
fn a_removed_device_loses_all_access_within_a_second() {
    assert_fastest_within(PROMISED, "the end of all access", remove_busy_device);
}

#[test]
fn each_way_to_lose_access_ends_running_requests() {
    let place = Place::new();
    let server = place.start();
    let mut admin = server.client();
    let mut change = |line: &str, body: &Value| {
        let (method, path) = line.split_once(' ').expect("the line has a method and a path");
        let answer = admin.ok(method, path, &[JSON], body.to_string().as_bytes()).text();
        serde_json::from_str::<Value>(&answer).unwrap_or_default()
    };
    change("POST /api/projects", &json!({ "name": "photos" }));
    let causes = [
        ("PATCH /api/users/NAME", json!({ "disabled": true })),
        ("PATCH /api/users/NAME", json!({ "password": "another one" })),
        ("DELETE /api/users/NAME", Value::Null),
        ("DELETE /api/projects/photos/members/NAME", Value::Null),
        ("PATCH /api/projects/photos/members/NAME", json!({ "role": "viewer" })),
    ];
    let mut users = 0;
    for (line, body) in causes {
        let lose = || {
            users += 1;
            let name = format!("user{users}");
            let added = change("POST /api/users", &json!({ "name": name }));
            change("POST /api/projects/photos/members", &json!({ "user": name, "role": "editor" }));
            let password = added["password"].as_str().expect("there is a password");
            let client = Client::new(server.address(), &name, password);
            let upload = Running::start(&client, "PUT /dav/photos/new", UPLOAD);
            change(&line.replace("NAME", &name), &body);
            upload.ends_after(Instant::now())
        };
        assert_fastest_within(PROMISED, &format!("{line} {body}"), lose);
    }
    server.stop();
    place.assert_no_panic();
}
