//! Tests authentication, and the limit on password attempts.

use crate::support::http::{self, Client};
use crate::support::server::{PASSWORD, Place};
use std::io::Write;

#[test]
fn first_start_shows_a_password_once() {
    let place = Place::new();
    let mut command = place.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"]);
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
    let mut client = Client::new(address.parse().expect("the address is valid"), "admin", password);
    client.ok("PUT", "/dav/home/x", &[], b"x");
    super::background::end(&place);
    let mut command = place.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"]);
    let second = crate::support::process::run(command.env_remove("LARDER_ADMIN_PASSWORD"), 60).ok();
    assert!(second.stdout.contains("WebDAV"), "{second}");
    assert!(!second.stdout.contains("password") && !second.stdout.contains(password), "{second}");
    super::background::end(&place);
}

#[test]
fn many_simultaneous_first_requests_are_accepted() {
    let place = Place::new();
    let server = place.start();
    let address = server.address();
    let one =
        || Client::new(address, "admin", PASSWORD).send("PROPFIND", "/dav/home/", &[("depth", "0")], b"");
    let statuses: Vec<u16> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..16).map(|_| scope.spawn(one)).collect();
        threads
            .into_iter()
            .map(|t| t.join().expect("the thread did not panic").expect("the server answers").status)
            .collect()
    });
    assert_eq!(statuses, [207; 16]);
    assert!(server.stop().success());
}

#[test]
fn wrong_passwords_are_limited_and_known_ones_still_work() {
    let place = Place::new();
    let server = place.start();
    let mut admin = server.client();
    admin.ok("PUT", "/dav/home/x", &[], b"x");

    let none = Client::new(server.address(), "admin", "wrong")
        .send("GET", "/dav/home/x", &[], b"")
        .expect("the server answers");
    assert_eq!((none.status, &*none.text()), (401, "the password is missing or wrong\n"));
    assert!(none.header("www-authenticate").is_some_and(|value| value.starts_with("Basic realm=")));

    // A slow machine gets some attempts back before it has used up all.
    let refused = (0..20)
        .map(|number| {
            let mut guesser = Client::new(server.address(), "admin", &format!("guess {number}"));
            guesser.send("PROPFIND", "/dav/home/", &[("depth", "0")], b"").expect("the server answers")
        })
        .find(|answer| answer.status == 429)
        .expect("a request is refused");
    let wait_s: u64 =
        refused.header("retry-after").and_then(|value| value.parse().ok()).expect("there is a Retry-After");
    assert!((1..=60).contains(&wait_s), "{wait_s}");
    assert!(refused.text().contains(&format!("try again in {wait_s} seconds")), "{}", refused.text());

    assert_eq!(admin.ok("GET", "/dav/home/x", &[], b"").text(), "x");
    assert!(server.stop().success());
}

#[test]
fn pages_need_no_password_and_files_do() {
    let place = Place::new();
    let server = place.start();
    for (path, word) in [("/", "/dav/"), ("/healthz", "ok"), ("/metrics", "larder_requests_total")] {
        let mut stream = http::connect(server.address()).expect("the client connects");
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.get_mut().write_all(request.as_bytes()).expect("the data is sent");
        let answer = http::read_answer(&mut stream, false).expect("the server answers");
        assert_eq!(answer.status, 200, "{path}");
        assert!(answer.text().contains(word), "{path}: {}", answer.text());
    }
    for header in
        ["", "Authorization: Basic\r\n", "Authorization: Basic %%%\r\n", "Authorization: Bearer x\r\n"]
    {
        let mut stream = http::connect(server.address()).expect("the client connects");
        let request =
            format!("GET /dav/home/ HTTP/1.1\r\nHost: localhost\r\n{header}Connection: close\r\n\r\n");
        stream.get_mut().write_all(request.as_bytes()).expect("the data is sent");
        assert_eq!(http::read_answer(&mut stream, false).expect("it answers").status, 401, "{header}");
    }
    assert!(server.stop().success());
}
