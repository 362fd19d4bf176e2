//! Many clients wait for the events of a project at the same time. Each gets them, and takes little memory.

use crate::support::http::{Client, JSON};
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::websocket::WebSocket;
use crate::support::{scaled, within};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::time::Duration;

/// The number of watchers by default. A server accepts 10,240.
const WATCHERS: usize = 1000;
/// The watchers of one user, who can have 64.
const PER_USER: usize = 50;
/// The most memory of the server for an idle watcher, in KiB.
const WATCHER_MAX_KIB: u64 = 30;
/// Freed memory is returned within seconds. The server disconnects a client that is silent for 45 s.
const GIVEN_BACK_WITHIN: Duration = Duration::from_secs(30);
/// How many watchers connect before all of them show the server that they are still there.
const AT_ONCE: usize = 200;

/// Lets this process open as many files as it may.
fn raise_open_files() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    raised.expect("the limit can be raised to its maximum");
}

/// Adds a viewer of `home`, and returns an app password.
fn add_viewer(server: &Server, name: &str) -> String {
    let user = json!({ "name": name, "password": PASSWORD, "role": "viewer" }).to_string();
    server.client().ok("POST", "/api/users", &[JSON], user.as_bytes());
    let mut user = Client::new(server.address(), name, PASSWORD);
    let created = user.ok("POST", "/api/tokens", &[JSON], br#"{"name":"watcher","scopes":"read"}"#);
    created.json()["token"].as_str().expect("there is a token").to_owned()
}

#[test]
fn idle_watchers_take_little_memory_and_miss_no_event() {
    raise_open_files();
    let watchers = scaled(WATCHERS as u64).min(10_000) as usize;
    let place = Place::new();
    let server = place.start();
    let users = watchers.div_ceil(PER_USER);
    let tokens: Vec<String> = (0..users).map(|user| add_viewer(&server, &format!("user{user}"))).collect();
    server.stop();
    // A new server has checked no password yet, which would need memory.
    let server = place.start();
    let open = |number: usize| {
        let client = Client::bearer(server.address(), &tokens[number % users]);
        WebSocket::open(&client, "/api/projects/home/ws")
    };
    let mut sockets: Vec<WebSocket> = (0..users).map(open).collect();
    let before_kib = server.status_kib("VmRSS:");
    while sockets.len() < watchers {
        let next = sockets.len()..watchers.min(sockets.len() + AT_ONCE);
        sockets.extend(next.map(open));
        sockets.iter_mut().for_each(WebSocket::pong);
    }
    let added = (watchers - users) as u64;
    let watcher_kib = || server.status_kib("VmRSS:").saturating_sub(before_kib) / added;
    println!("{} KiB for each of {watchers} watchers", watcher_kib());
    let is_little = within(GIVEN_BACK_WITHIN, || watcher_kib() <= WATCHER_MAX_KIB);
    assert!(is_little, "{} KiB for each of {watchers} watchers", watcher_kib());

    sockets.iter_mut().for_each(WebSocket::pong);
    server.client().ok("PUT", "/dav/home/new", &[], b"new");
    for socket in &mut sockets {
        assert_eq!(socket.message()["events"][0]["path"], "new");
    }
    server.stop();
    place.assert_no_panic();
}
