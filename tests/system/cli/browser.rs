//! Tests that cross-site requests are harmless, even from a browser that has saved the user's
//! password.

use crate::support::http::{self, Client, JSON, TestResponse};
use crate::support::server::{PASSWORD, TestEnv};
use std::io::Write;
use std::net::SocketAddr;

const DEVICES: &str = "/api/devices";
const NEW_DEVICE: &[u8] = br#"{"name":"laptop"}"#;

fn status(
    client: &mut Client,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> u16 {
    let response = client.send(method, path, headers, body);
    // The server closes the connection after rejecting a request body, so retry once.
    response
        .or_else(|_| client.send(method, path, headers, body))
        .expect("the server responds")
        .status
}

/// Sends a GET for `path` without credentials, with `host` as the Host header.
fn anonymous_get(address: SocketAddr, path: &str, host: &str) -> TestResponse {
    let mut stream = http::connect(address).expect("the client connects");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream
        .get_mut()
        .write_all(request.as_bytes())
        .expect("the data is sent");
    http::read_response(&mut stream, false).expect("the server responds")
}

#[test]
fn rejects_cross_site_writes() {
    let env = TestEnv::new();
    let server = env.start();
    let mut admin = server.client();
    let own_origin = format!("http://{}", server.address());
    for foreign in [
        ("Origin", "http://evil.example"),
        ("Origin", "null"),
        ("Sec-Fetch-Site", "cross-site"),
    ] {
        assert_eq!(
            status(&mut admin, "POST", DEVICES, &[JSON, foreign], NEW_DEVICE),
            403,
            "{foreign:?}"
        );
        assert_eq!(
            status(&mut admin, "PUT", "/dav/home/x", &[foreign], b"x"),
            403,
            "{foreign:?}"
        );
        assert_eq!(
            status(&mut admin, "DELETE", "/dav/home/x", &[foreign], b""),
            403,
            "{foreign:?}"
        );
    }
    assert_eq!(
        status(&mut admin, "GET", "/dav/home/x", &[], b""),
        404,
        "a rejected request created the file"
    );
    for wrong_content_type in [&[][..], &[("Content-Type", "text/plain")]] {
        assert_eq!(
            status(&mut admin, "POST", DEVICES, wrong_content_type, NEW_DEVICE),
            415,
            "{wrong_content_type:?}"
        );
    }
    assert_eq!(env.json(&["access", "list"], 60), serde_json::json!([]));
    let site = ("Sec-Fetch-Site", "same-origin");
    assert_eq!(
        status(
            &mut admin,
            "POST",
            DEVICES,
            &[JSON, ("Origin", &own_origin), site],
            NEW_DEVICE
        ),
        201
    );
    assert_eq!(
        status(
            &mut admin,
            "PUT",
            "/dav/home/x",
            &[("Origin", &own_origin)],
            b"x"
        ),
        201
    );
    assert!(server.stop().success());
}

#[test]
fn rejected_file_requests_are_sandboxed_too() {
    let env = TestEnv::new();
    let server = env.start();
    let unauthenticated = anonymous_get(server.address(), "/dav/home/x", "localhost");
    let foreign = server
        .client()
        .send("PUT", "/dav/home/x", &[("Origin", "null")], b"x")
        .expect("the server responds");
    let wrong_host = anonymous_get(server.address(), "/dav/home/x", "rebound.evil.example");
    for (response, status) in [(unauthenticated, 401), (foreign, 403), (wrong_host, 421)] {
        assert_eq!(response.status, status);
        let policy = response
            .header("content-security-policy")
            .unwrap_or_default();
        assert!(policy.starts_with("sandbox"), "{status}: {policy}");
        assert_eq!(
            response.header("cache-control"),
            Some("private, no-cache, no-transform"),
            "{status}"
        );
        assert_eq!(
            response.header("x-content-type-options"),
            Some("nosniff"),
            "{status}"
        );
    }
    assert!(server.stop().success());
}

#[test]
fn rejected_api_requests_get_problem_details() {
    let env = TestEnv::new();
    let server = env.start();
    let wrong_host = anonymous_get(server.address(), "/api/me", "rebound.evil.example");
    let foreign = server
        .client()
        .send("POST", DEVICES, &[JSON, ("Origin", "null")], NEW_DEVICE);
    let foreign = foreign.expect("the server responds");
    for (response, status, kind, expected_text) in [
        (wrong_host, 421, "unavailable", "--trusted-proxy"),
        (foreign, 403, "denied", "other sites"),
    ] {
        assert_eq!(response.status, status);
        assert_eq!(
            response.header("content-type"),
            Some("application/problem+json"),
            "{status}"
        );
        let problem = response.json();
        assert_eq!(
            (&problem["status"], &problem["kind"]),
            (&status.into(), &kind.into())
        );
        assert!(
            problem["detail"]
                .as_str()
                .is_some_and(|text| text.contains(expected_text)),
            "{problem}"
        );
    }
    assert!(server.stop().success());
}

#[test]
fn local_server_rejects_unknown_host_names() {
    let env = TestEnv::new();
    let server = env.start();
    let address = server.address();
    for host in [&address.to_string()[..], "localhost:4918", "[::1]:4918"] {
        assert_eq!(anonymous_get(address, "/", host).status, 200, "{host}");
    }
    let rebound = anonymous_get(address, "/", "rebound.evil.example:4918");
    assert_eq!(rebound.status, 421);
    assert!(
        rebound.text().contains("--trusted-proxy"),
        "{}",
        rebound.text()
    );
    assert!(server.stop().success());
    let proxied = TestEnv::new().with_args(&["--trusted-proxy", "127.0.0.1"]);
    let server = proxied.start();
    assert_eq!(
        anonymous_get(server.address(), "/", "drive.example").status,
        200
    );
    assert!(server.stop().success());
}

#[test]
fn index_page_does_not_echo_the_host_header() {
    let env = TestEnv::new().with_args(&["--trusted-proxy", "127.0.0.1"]);
    let server = env.start();
    for host in ["drive.example:8443", "a&b'.example"] {
        let page = anonymous_get(server.address(), "/", host).text();
        assert!(
            page.contains("src=\"/assets/") && !page.contains("example"),
            "{page}"
        );
    }
    let icon = anonymous_get(server.address(), "/favicon.ico", "drive.example");
    assert_eq!(
        icon.status, 204,
        "browsers request an icon along with the index page"
    );
    assert!(server.stop().success());
}

#[test]
fn metrics_require_localhost_or_an_owner() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "vic", "--role", "viewer"], 60);
    let vic = added["password"].as_str().expect("there is a password");
    let address = server.address();
    assert_eq!(
        anonymous_get(address, "/metrics", "localhost").status,
        200,
        "this machine"
    );
    // A request from another machine, through a proxy.
    let forwarded_for = ("X-Forwarded-For", "198.51.100.7");
    let get_via_proxy = |user: &str, password: &str, path: &str| {
        Client::new(address, user, password)
            .send("GET", path, &[forwarded_for], b"")
            .expect("the server responds")
    };
    let unauthenticated = get_via_proxy("nobody", "wrong", "/metrics");
    assert_eq!(
        (
            unauthenticated.status,
            unauthenticated.header("www-authenticate").is_some()
        ),
        (401, true)
    );
    assert_eq!(get_via_proxy("vic", vic, "/metrics").status, 403);
    assert_eq!(get_via_proxy("admin", PASSWORD, "/metrics").status, 200);
    let created = env.json(&["access", "add", "prometheus"], 60);
    let token = created["token"].as_str().expect("there is a password");
    assert_eq!(
        get_via_proxy("admin", token, "/metrics").status,
        200,
        "a token works instead of the password"
    );
    let bearer = Client::bearer(address, token).send("GET", "/metrics", &[forwarded_for], b"");
    assert_eq!(bearer.expect("the server responds").status, 200);
    let health = get_via_proxy("nobody", "wrong", "/healthz");
    assert_eq!((health.status, health.text()), (200, "ok\n".to_owned()));
    assert!(server.stop().success());
}

#[test]
fn responses_have_security_headers() {
    let env = TestEnv::new();
    let server = env.start();
    for path in [
        "/",
        "/healthz",
        "/metrics",
        "/nothing",
        "/api/v1/projects/home",
        "/dav/home/",
    ] {
        let response = anonymous_get(server.address(), path, "localhost");
        let assert_header = |name: &str, value: &str| {
            let actual = response.header(name).unwrap_or_default();
            assert!(actual.contains(value), "{path}: {name}: {actual}");
        };
        assert_header("x-content-type-options", "nosniff");
        assert_header("content-security-policy", "frame-ancestors 'none'");
        // Neither policy leaks the page URL to other sites.
        assert_header(
            "referrer-policy",
            if path == "/" {
                "same-origin"
            } else {
                "no-referrer"
            },
        );
        assert_header("cross-origin-resource-policy", "same-origin");
    }
    assert!(server.stop().success());
}
