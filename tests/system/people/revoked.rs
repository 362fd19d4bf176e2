//! Tests that revoking access also cuts off what a client is using at that moment: transfers,
//! streams, and files that are not cached on the device.

use crate::support::http::{Client, JSON};
use crate::support::remote::{MIB, RemoteWorld, errno, names};
use crate::support::server::TestEnv;
use crate::support::websocket::HANDSHAKE;
use crate::support::within;
use rustix::io::Errno;
use serde_json::{Value, json};
use std::io::{BufReader, Read};
use std::net::{SocketAddr, TcpStream};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Time limit for a revocation to take effect. It is below the 30 s after which the server drops an
/// idle client anyway, which would hide a failure.
pub(super) const REVOCATION_TIMEOUT: Duration = Duration::from_secs(25);
/// Headers of an upload whose body is never completed.
pub(super) const UPLOAD_HEADERS: &str = "Content-Length: 1000000\r\nExpect: 100-continue\r\n";

/// An in-flight request: the server is either responding to it or waiting for its body.
pub(super) struct InFlightRequest {
    line: String,
    /// A thread that returns the time at which the connection closed.
    reader: JoinHandle<Instant>,
}

impl InFlightRequest {
    /// Sends the request line and headers, and waits until the server has accepted the request.
    #[track_caller]
    pub(super) fn start(client: &Client, line: &str, headers: &str) -> InFlightRequest {
        let (stream, response) = client.open(line, headers);
        assert!(
            response.starts_with("HTTP/1.1 1") || response.starts_with("HTTP/1.1 2"),
            "{line}: {response}"
        );
        InFlightRequest {
            line: line.to_owned(),
            reader: thread::spawn(move || wait_for_close(stream)),
        }
    }

    /// Asserts that the revocation at `revoked_at` closes the connection.
    #[track_caller]
    pub(super) fn assert_closed(self, revoked_at: Instant) {
        let elapsed = self
            .reader
            .join()
            .expect("no panic")
            .saturating_duration_since(revoked_at);
        assert!(
            elapsed < REVOCATION_TIMEOUT,
            "{} ended after {elapsed:?}",
            self.line
        );
    }
}

/// Reads until the server closes the connection.
fn wait_for_close(mut stream: BufReader<TcpStream>) -> Instant {
    // The server may close the connection in the middle of a response.
    let _ = stream.read_to_end(&mut Vec::new());
    Instant::now()
}

/// Returns a client with the token of a device.
pub(super) fn device_client(device: &TestEnv, address: SocketAddr) -> Client {
    Client::bearer(address, &device.token())
}

#[test]
fn removed_device_loses_all_access() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("big", &world.random_bytes(64 * MIB));
    world.put("unread", &world.random_bytes(MIB));
    let device = world.mount();
    assert_eq!(names(&world.device.project_root()), ["big", "unread"]);
    let address = world.server().address();
    let mut client = device_client(&world.device, address);
    client.ok("MKCOL", "/remote.php/dav/uploads/admin/film", &[], b"");
    // Limit the rate, or the download would finish before the revocation.
    world
        .server_env
        .run(&["limit", "--user", "admin", "--down", "1MiB/s"], 60)
        .ok();
    let running = [
        ("GET /dav/home/big", ""),
        ("PUT /dav/home/new", UPLOAD_HEADERS),
        ("PUT /remote.php/dav/uploads/admin/film/1", UPLOAD_HEADERS),
        ("GET /api/v1/news", ""),
        ("GET /api/v1/news", HANDSHAKE),
        ("HEAD /dav/home/unread", ""),
    ]
    .map(|(line, headers)| InFlightRequest::start(&client, line, headers));
    let id = world.server_env.json(&["access", "list"], 60)[0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    assert!(
        running.iter().all(|request| !request.reader.is_finished()),
        "a connection ended too early"
    );

    world
        .server()
        .client()
        .ok("DELETE", &format!("/api/tokens/{id}"), &[], b"");
    let revoked_at = Instant::now();
    let is_denied = || errno(world.read("unread")) == Some(Errno::ACCESS.raw_os_error());
    assert!(
        within(REVOCATION_TIMEOUT, is_denied),
        "{}",
        world.device.log()
    );
    for request in running {
        request.assert_closed(revoked_at);
    }
    world.shut_down(device);
}

#[test]
fn every_kind_of_revocation_aborts_in_flight_requests() {
    let env = TestEnv::new();
    let server = env.start();
    let mut admin = server.client();
    let mut change = |line: &str, body: &Value| {
        let (method, path) = line
            .split_once(' ')
            .expect("the line has a method and a path");
        let response = admin
            .ok(method, path, &[JSON], body.to_string().as_bytes())
            .text();
        serde_json::from_str::<Value>(&response).unwrap_or_default()
    };
    change("POST /api/projects", &json!({ "name": "photos" }));
    let causes = [
        ("PATCH /api/users/NAME", json!({ "disabled": true })),
        (
            "PATCH /api/users/NAME",
            json!({ "password": "another one" }),
        ),
        ("DELETE /api/users/NAME", Value::Null),
        ("DELETE /api/projects/photos/members/NAME", Value::Null),
        (
            "PATCH /api/projects/photos/members/NAME",
            json!({ "role": "viewer" }),
        ),
    ];
    for (number, (line, body)) in causes.into_iter().enumerate() {
        let name = format!("user{number}");
        let added = change("POST /api/users", &json!({ "name": name }));
        change(
            "POST /api/projects/photos/members",
            &json!({ "user": name, "role": "editor" }),
        );
        let password = added["password"].as_str().expect("there is a password");
        let client = Client::new(server.address(), &name, password);
        let upload =
            InFlightRequest::start(&client, "PUT /dav/photos%20(admin)/new", UPLOAD_HEADERS);
        change(&line.replace("NAME", &name), &body);
        upload.assert_closed(Instant::now());
    }
    server.stop();
    env.assert_no_panic();
}
