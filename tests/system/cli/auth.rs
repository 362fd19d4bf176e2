//! Tests authentication, and the limit on password attempts.

use crate::support::http::{self, Client};
use crate::support::server::{PASSWORD, TestEnv};
use std::io::Write;

#[test]
fn first_start_shows_a_password_once() {
    let env = TestEnv::new();
    let mut command = env.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"]);
    command.env_remove("LARDER_ADMIN_PASSWORD");
    let first = crate::support::process::run(&mut command, 60).ok();
    let password = first
        .stdout
        .split("password ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .expect("a password is printed");
    let address = first
        .stdout
        .split("http://")
        .nth(1)
        .and_then(|rest| rest.split('/').next())
        .expect("an address is printed");
    let mut client = Client::new(
        address.parse().expect("the address is valid"),
        "admin",
        password,
    );
    client.ok("PUT", "/dav/home/x", &[], b"x");
    super::background::stop_daemon(&env);
    let mut command = env.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"]);
    let second = crate::support::process::run(command.env_remove("LARDER_ADMIN_PASSWORD"), 60).ok();
    assert!(second.stdout.contains("WebDAV"), "{second}");
    assert!(
        !second.stdout.contains("password") && !second.stdout.contains(password),
        "{second}"
    );
    super::background::stop_daemon(&env);
}

#[test]
fn many_simultaneous_first_requests_are_accepted() {
    let env = TestEnv::new();
    let server = env.start();
    let address = server.address();
    let request = || {
        Client::new(address, "admin", PASSWORD).send(
            "PROPFIND",
            "/dav/home/",
            &[("depth", "0")],
            b"",
        )
    };
    let statuses: Vec<u16> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..16).map(|_| scope.spawn(request)).collect();
        threads
            .into_iter()
            .map(|t| {
                t.join()
                    .expect("the thread did not panic")
                    .expect("the server responds")
                    .status
            })
            .collect()
    });
    assert_eq!(statuses, [207; 16]);
    assert!(server.stop().success());
}

#[test]
fn wrong_passwords_are_rate_limited_but_the_right_one_still_works() {
    let env = TestEnv::new();
    let server = env.start();
    let mut admin = server.client();
    admin.ok("PUT", "/dav/home/x", &[], b"x");

    let unauthorized = Client::new(server.address(), "admin", "wrong")
        .send("GET", "/dav/home/x", &[], b"")
        .expect("the server responds");
    assert_eq!(
        (unauthorized.status, &*unauthorized.text()),
        (401, "the password is missing or wrong\n")
    );
    assert!(
        unauthorized
            .header("www-authenticate")
            .is_some_and(|value| value.starts_with("Basic realm="))
    );

    // On a slow machine, the rate limiter refills some attempts before all are used up.
    let rejected = (0..20)
        .map(|number| {
            let mut guesser = Client::new(server.address(), "admin", &format!("guess {number}"));
            guesser
                .send("PROPFIND", "/dav/home/", &[("depth", "0")], b"")
                .expect("the server responds")
        })
        .find(|response| response.status == 429)
        .expect("a request is rate limited");
    let wait_secs: u64 = rejected
        .header("retry-after")
        .and_then(|value| value.parse().ok())
        .expect("there is a Retry-After");
    assert!((1..=60).contains(&wait_secs), "{wait_secs}");
    assert!(
        rejected
            .text()
            .contains(&format!("try again in {wait_secs} seconds")),
        "{}",
        rejected.text()
    );

    assert_eq!(admin.ok("GET", "/dav/home/x", &[], b"").text(), "x");
    assert!(server.stop().success());
}

#[test]
fn only_files_require_a_password() {
    let env = TestEnv::new();
    let server = env.start();
    for (path, expected) in [
        ("/", "/dav/"),
        ("/healthz", "ok"),
        ("/metrics", "larder_requests_total"),
    ] {
        let mut stream = http::connect(server.address()).expect("the client connects");
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream
            .get_mut()
            .write_all(request.as_bytes())
            .expect("the data is sent");
        let response = http::read_response(&mut stream, false).expect("the server responds");
        assert_eq!(response.status, 200, "{path}");
        assert!(
            response.text().contains(expected),
            "{path}: {}",
            response.text()
        );
    }
    for header in [
        "",
        "Authorization: Basic\r\n",
        "Authorization: Basic %%%\r\n",
        "Authorization: Bearer x\r\n",
    ] {
        let mut stream = http::connect(server.address()).expect("the client connects");
        let request = format!(
            "GET /dav/home/ HTTP/1.1\r\nHost: localhost\r\n{header}Connection: close\r\n\r\n"
        );
        stream
            .get_mut()
            .write_all(request.as_bytes())
            .expect("the data is sent");
        assert_eq!(
            http::read_response(&mut stream, false)
                .expect("the server responds")
                .status,
            401,
            "{header}"
        );
    }
    assert!(server.stop().success());
}
