//! Tests many clients that watch a project's events concurrently. Each must receive the events, and
//! cost the server little memory.

use crate::support::http::{Client, JSON};
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::websocket::WebSocket;
use crate::support::{scaled, within};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::time::Duration;

/// The number of watchers by default. A server accepts 10,240.
const WATCHERS: usize = 1000;
/// Number of watchers per user. The server allows 64.
const PER_USER: usize = 50;
/// Maximum server memory per idle watcher, in KiB.
const MAX_KIB_PER_WATCHER: u64 = 30;
/// How long to wait for freed memory to be returned, which normally takes seconds. It must stay
/// below the 45 s after which the server disconnects a silent client.
const MEMORY_RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many watchers connect between two rounds of keepalive pongs.
const BATCH_SIZE: usize = 200;

/// Raises this process's open file limit to the hard limit.
fn raise_open_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raised = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    raised.expect("the limit can be raised to its maximum");
}

/// Adds a viewer of `home`, and returns an app password.
fn add_viewer(server: &Server, name: &str) -> String {
    let user = json!({ "name": name, "password": PASSWORD, "role": "viewer" }).to_string();
    server
        .client()
        .ok("POST", "/api/users", &[JSON], user.as_bytes());
    let mut user = Client::new(server.address(), name, PASSWORD);
    let created = user.ok(
        "POST",
        "/api/tokens",
        &[JSON],
        br#"{"name":"watcher","scopes":"read"}"#,
    );
    created.json()["token"]
        .as_str()
        .expect("there is a token")
        .to_owned()
}

#[test]
fn idle_watchers_use_little_memory_and_miss_no_events() {
    raise_open_file_limit();
    let watchers = scaled(WATCHERS as u64).min(10_000) as usize;
    let env = TestEnv::new();
    let server = env.start();
    let users = watchers.div_ceil(PER_USER);
    let tokens: Vec<String> = (0..users)
        .map(|user| add_viewer(&server, &format!("user{user}")))
        .collect();
    server.stop();
    // Measure a fresh server, which has not used any memory for password checks.
    let server = env.start();
    let open = |number: usize| {
        let client = Client::bearer(server.address(), &tokens[number % users]);
        WebSocket::open(&client, "/api/projects/home/ws")
    };
    let mut sockets: Vec<WebSocket> = (0..users).map(open).collect();
    let before_kib = server.status_kib("VmRSS:");
    while sockets.len() < watchers {
        let next = sockets.len()..watchers.min(sockets.len() + BATCH_SIZE);
        sockets.extend(next.map(open));
        sockets.iter_mut().for_each(WebSocket::pong);
    }
    let added = (watchers - users) as u64;
    let watcher_kib = || server.status_kib("VmRSS:").saturating_sub(before_kib) / added;
    println!("{} KiB for each of {watchers} watchers", watcher_kib());
    let is_within_budget = within(MEMORY_RELEASE_TIMEOUT, || {
        watcher_kib() <= MAX_KIB_PER_WATCHER
    });
    assert!(
        is_within_budget,
        "{} KiB for each of {watchers} watchers",
        watcher_kib()
    );

    sockets.iter_mut().for_each(WebSocket::pong);
    server.client().ok("PUT", "/dav/home/new", &[], b"new");
    for socket in &mut sockets {
        assert_eq!(socket.message()["events"][0]["path"], "new");
    }
    server.stop();
    env.assert_no_panic();
}
