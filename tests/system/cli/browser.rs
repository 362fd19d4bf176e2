//! Tests that pages of other sites can do nothing through a browser that has saved a user's password.

use crate::support::http::{self, Answer, Client, JSON};
use crate::support::server::{PASSWORD, Place};
use std::io::Write;
use std::net::SocketAddr;

const DEVICES: &str = "/api/devices";
const NEW_DEVICE: &[u8] = br#"{"name":"laptop"}"#;

fn status(client: &mut Client, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> u16 {
    let answer = client.send(method, path, headers, body);
    // The server closes a connection on which it refused a body.
    answer.or_else(|_| client.send(method, path, headers, body)).expect("the server answers").status
}

/// Sends a GET for `path` at `host` without credentials.
fn asked(address: SocketAddr, path: &str, host: &str) -> Answer {
    let mut stream = http::connect(address).expect("the client connects");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.get_mut().write_all(request.as_bytes()).expect("the data is sent");
    http::read_answer(&mut stream, false).expect("the server answers")
}

#[test]
fn pages_of_other_sites_change_nothing() {
    let place = Place::new();
    let server = place.start();
    let mut admin = server.client();
    let own = format!("http://{}", server.address());
    for foreign in [("Origin", "http://evil.example"), ("Origin", "null"), ("Sec-Fetch-Site", "cross-site")] {
        assert_eq!(status(&mut admin, "POST", DEVICES, &[JSON, foreign], NEW_DEVICE), 403, "{foreign:?}");
        assert_eq!(status(&mut admin, "PUT", "/dav/home/x", &[foreign], b"x"), 403, "{foreign:?}");
        assert_eq!(status(&mut admin, "DELETE", "/dav/home/x", &[foreign], b""), 403, "{foreign:?}");
    }
    assert_eq!(status(&mut admin, "GET", "/dav/home/x", &[], b""), 404, "a refused request created the file");
    for typeless in [&[][..], &[("Content-Type", "text/plain")]] {
        assert_eq!(status(&mut admin, "POST", DEVICES, typeless, NEW_DEVICE), 415, "{typeless:?}");
    }
    assert_eq!(place.json(&["access", "list"], 60), serde_json::json!([]));
    let site = ("Sec-Fetch-Site", "same-origin");
    assert_eq!(status(&mut admin, "POST", DEVICES, &[JSON, ("Origin", &own), site], NEW_DEVICE), 201);
    assert_eq!(status(&mut admin, "PUT", "/dav/home/x", &[("Origin", &own)], b"x"), 201);
    assert!(server.stop().success());
}

#[test]
fn refused_file_requests_are_sandboxed_too() {
    let place = Place::new();
    let server = place.start();
    let stranger = asked(server.address(), "/dav/home/x", "localhost");
    let foreign =
        server.client().send("PUT", "/dav/home/x", &[("Origin", "null")], b"x").expect("the server answers");
    let elsewhere = asked(server.address(), "/dav/home/x", "rebound.evil.example");
    for (answer, status) in [(stranger, 401), (foreign, 403), (elsewhere, 421)] {
        assert_eq!(answer.status, status);
        let policy = answer.header("content-security-policy").unwrap_or_default();
        assert!(policy.starts_with("sandbox"), "{status}: {policy}");
        assert_eq!(answer.header("cache-control"), Some("no-cache"), "{status}");
        assert_eq!(answer.header("x-content-type-options"), Some("nosniff"), "{status}");
    }
    assert!(server.stop().success());
}

#[test]
fn refused_requests_to_the_api_get_a_problem() {
    let place = Place::new();
    let server = place.start();
    let elsewhere = asked(server.address(), "/api/me", "rebound.evil.example");
    let foreign = server.client().send("POST", DEVICES, &[JSON, ("Origin", "null")], NEW_DEVICE);
    let foreign = foreign.expect("the server answers");
    for (answer, status, kind, what) in
        [(elsewhere, 421, "unavailable", "--trusted-proxy"), (foreign, 403, "denied", "other sites")]
    {
        assert_eq!(answer.status, status);
        assert_eq!(answer.header("content-type"), Some("application/problem+json"), "{status}");
        let problem = answer.json();
        assert_eq!((&problem["status"], &problem["kind"]), (&status.into(), &kind.into()));
        assert!(problem["what"].as_str().is_some_and(|text| text.contains(what)), "{problem}");
    }
    assert!(server.stop().success());
}

#[test]
fn a_local_server_accepts_only_its_own_names() {
    let place = Place::new();
    let server = place.start();
    let address = server.address();
    for host in [&address.to_string()[..], "localhost:4918", "[::1]:4918"] {
        assert_eq!(asked(address, "/", host).status, 200, "{host}");
    }
    let rebound = asked(address, "/", "rebound.evil.example:4918");
    assert_eq!(rebound.status, 421);
    assert!(rebound.text().contains("--trusted-proxy"), "{}", rebound.text());
    assert!(server.stop().success());
    let proxied = Place::new().with(&["--trusted-proxy", "127.0.0.1"]);
    let server = proxied.start();
    assert_eq!(asked(server.address(), "/", "drive.example").status, 200);
    assert!(server.stop().success());
}

#[test]
fn the_first_page_repeats_no_host_name() {
    let place = Place::new().with(&["--trusted-proxy", "127.0.0.1"]);
    let server = place.start();
    for host in ["drive.example:8443", "a&b'.example"] {
        let page = asked(server.address(), "/", host).text();
        assert!(page.contains("src=\"/assets/") && !page.contains("example"), "{page}");
    }
    let icon = asked(server.address(), "/favicon.ico", "drive.example");
    assert_eq!(icon.status, 204, "browsers ask for an icon with the first page");
    assert!(server.stop().success());
}

#[test]
fn metrics_are_for_this_machine_and_for_owners() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "vic", "--role", "viewer"], 60);
    let vic = added["password"].as_str().expect("there is a password");
    let address = server.address();
    assert_eq!(asked(address, "/metrics", "localhost").status, 200, "this machine");
    // A request from another machine, through a proxy.
    let from = ("X-Forwarded-For", "198.51.100.7");
    let seen = |user: &str, password: &str, path: &str| {
        Client::new(address, user, password).send("GET", path, &[from], b"").expect("the server answers")
    };
    let stranger = seen("nobody", "wrong", "/metrics");
    assert_eq!((stranger.status, stranger.header("www-authenticate").is_some()), (401, true));
    assert_eq!(seen("vic", vic, "/metrics").status, 403);
    assert_eq!(seen("admin", PASSWORD, "/metrics").status, 200);
    let created = place.json(&["access", "create", "prometheus"], 60);
    let token = created["token"].as_str().expect("there is a password");
    assert_eq!(seen("admin", token, "/metrics").status, 200, "in place of the password");
    let bearer = Client::bearer(address, token).send("GET", "/metrics", &[from], b"");
    assert_eq!(bearer.expect("the server answers").status, 200);
    let health = seen("nobody", "wrong", "/healthz");
    assert_eq!((health.status, health.text()), (200, "ok\n".to_owned()));
    assert!(server.stop().success());
}

#[test]
fn answers_forbid_scripts_and_frames() {
    let place = Place::new();
    let server = place.start();
    for path in ["/", "/healthz", "/metrics", "/nothing", "/api/v1/projects/home", "/dav/home/"] {
        let answer = asked(server.address(), path, "localhost");
        let has = |name: &str, value: &str| {
            let found = answer.header(name).unwrap_or_default();
            assert!(found.contains(value), "{path}: {name}: {found}");
        };
        has("x-content-type-options", "nosniff");
        has("content-security-policy", "frame-ancestors 'none'");
        // Neither policy sends other sites the address of a page.
        has("referrer-policy", if path == "/" { "same-origin" } else { "no-referrer" });
        has("cross-origin-resource-policy", "same-origin");
    }
    assert!(server.stop().success());
}
