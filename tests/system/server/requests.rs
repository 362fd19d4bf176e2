//! Tests HTTP behavior that WebDAV clients depend on: responses to rejected uploads, and the
//! folders above a drive.

use crate::support::http::{self, TestResponse};
use crate::support::server::TestEnv;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

/// Sends the whole request before reading the response, as KIO does.
///
/// # Errors
/// Returns connection errors, including when the server does not read the whole body.
fn put(
    stream: &mut BufReader<TcpStream>,
    path: &str,
    extra_headers: &str,
    body: &[u8],
) -> io::Result<TestResponse> {
    let length = body.len();
    let head = format!(
        "PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n{extra_headers}\r\n"
    );
    stream
        .get_mut()
        .write_all(&[head.as_bytes(), body].concat())?;
    http::read_response(stream, false)
}

#[test]
fn a_short_rejected_upload_keeps_its_connection() {
    let env = TestEnv::new();
    let server = env.start();
    let authorization = format!("Authorization: {}\r\n", server.client().authorization());
    let outdated = format!("{authorization}If-Match: \"no\"\r\n");
    let mut stream = http::connect(server.address()).expect("the server accepts");
    for length in [4, 10_000, 70_000, 250_000] {
        let body = vec![7; length];
        // KIO sends an upload without credentials first, even if it has them.
        for (path, extra_headers, status) in [
            ("/dav/home/f", "", 401),
            ("/dav/home/no/such/f", &authorization, 409),
            ("/dav/home/f", &outdated, 412),
            ("/dav/home", &authorization, 405),
            ("/elsewhere", &authorization, 405),
        ] {
            let rejected =
                put(&mut stream, path, extra_headers, &body).expect("the server responds");
            let connection = rejected.header("connection");
            assert_eq!(
                (rejected.status, connection),
                (status, None),
                "{path}, {length} bytes"
            );
        }
        let stored =
            put(&mut stream, "/dav/home/f", &authorization, &body).expect("the server responds");
        assert!(stored.is_success(), "{length} bytes");
    }
    let chunked = "PUT /dav/home/f HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n\
                   5\r\nhello\r\n0\r\n\r\n";
    stream
        .get_mut()
        .write_all(chunked.as_bytes())
        .expect("the data is sent");
    assert_eq!(
        http::read_response(&mut stream, false)
            .expect("the server responds")
            .status,
        401
    );
    assert!(
        put(&mut stream, "/dav/home/f", &authorization, b"last")
            .expect("the server responds")
            .is_success()
    );
    assert_eq!(
        server.client().ok("GET", "/dav/home/f", &[], b"").text(),
        "last"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn large_rejected_upload_still_gets_its_response() {
    let (clock, env) = TestEnv::new().with_clock();
    let server = env.start();
    let authorization = format!("Authorization: {}\r\n", server.client().authorization());
    let body = vec![7; 40 << 20];
    for (path, extra_headers, status) in [
        ("/dav/home/f", "", 401),
        ("/dav/home/no/such/f", &authorization, 409),
        ("/elsewhere", &authorization, 405),
    ] {
        let mut stream = http::connect(server.address()).expect("the server accepts");
        // The server reads a rejected body for only 2 s.
        let rejected = clock
            .slow_motion(|| put(&mut stream, path, extra_headers, &body))
            .expect("the server responds");
        assert_eq!(
            (rejected.status, rejected.header("connection")),
            (status, Some("close")),
            "{path}"
        );
    }
    // This client waits for `100 Continue` before sending the body.
    let mut stream = http::connect(server.address()).expect("the server accepts");
    let head = "PUT /dav/home/f HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n";
    stream
        .get_mut()
        .write_all(head.as_bytes())
        .expect("the data is sent");
    let rejected = http::read_response(&mut stream, false).expect("the server responds");
    assert_eq!(
        (rejected.status, rejected.header("connection")),
        (401, Some("close"))
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn a_rejected_upload_is_not_cut_off_while_it_is_sent() {
    let (clock, env) = TestEnv::new().with_clock();
    let server = env.start();
    let blocks = 64;
    let length = blocks << 20;
    let head =
        format!("PUT /dav/home/f HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
    let block = vec![7; 1 << 20];
    // The server reads a rejected body for only 2 s.
    clock.slow_motion(|| {
        let mut stream = http::connect(server.address()).expect("the server accepts");
        stream
            .get_mut()
            .write_all(head.as_bytes())
            .expect("the data is sent");
        let rejected = http::read_response(&mut stream, false).expect("the server responds");
        assert_eq!(
            (rejected.status, rejected.header("connection")),
            (401, Some("close"))
        );
        // KIO gives up when the server closes its side before the whole body is sent.
        for number in 0..blocks {
            stream
                .get_mut()
                .write_all(&block)
                .expect("the data is sent");
            stream
                .get_mut()
                .set_nonblocking(true)
                .expect("socket mode was changed");
            let read_result = stream
                .get_mut()
                .read(&mut [0])
                .map_err(|error| error.kind());
            assert_eq!(
                read_result,
                Err(ErrorKind::WouldBlock),
                "after {number} MiB"
            );
            stream
                .get_mut()
                .set_nonblocking(false)
                .expect("socket mode was changed");
        }
    });
    server.stop();
    env.assert_no_panic();
}

#[test]
fn clients_find_the_drive_from_the_root() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    for path in ["/", "*", "/dav/"] {
        let options = client.ok("OPTIONS", path, &[], b"");
        assert!(
            options
                .header("allow")
                .is_some_and(|allow| allow.contains("PROPFIND")),
            "{options:?}"
        );
        assert!(
            options
                .header("dav")
                .is_some_and(|classes| classes.starts_with("1, 2, 3")),
            "{options:?}"
        );
    }
    for (path, child) in [("/", "/dav/"), ("/dav/", "/dav/home/")] {
        let listed = client.ok("PROPFIND", path, &[("Depth", "1")], b"").text();
        assert!(
            listed.contains(&format!("<D:href>{child}</D:href>")),
            "{listed}"
        );
    }
    let mut status = |method: &str, path: &str| {
        let response = client
            .send(method, path, &[], b"")
            .expect("the server responds");
        (response.status, response.header("allow").is_some())
    };
    assert_eq!(status("PROPFIND", "/.DS_Store"), (404, false));
    assert_eq!(status("MKCOL", "/new"), (405, true));
    let mut stranger = http::Client::new(server.address(), "admin", "wrong");
    assert_eq!(
        stranger
            .send("PROPFIND", "/", &[], b"")
            .expect("the server responds")
            .status,
        401
    );
    server.stop();
    env.assert_no_panic();
}
