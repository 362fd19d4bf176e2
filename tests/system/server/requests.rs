//! Tests what clients expect of the HTTP server around WebDAV: answers to refused uploads, and the folders
//! above a drive.

use crate::support::http::{self, Answer};
use crate::support::server::Place;
use larder_testkit::load::in_time;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Time that the server waits for more of a refused upload.
const MORE_WITHIN: Duration = Duration::from_secs(2);

/// Sends a whole request before it reads the answer, as KIO does.
///
/// # Errors
/// Errors of the connection, also if the server does not read the whole body.
fn put(stream: &mut BufReader<TcpStream>, path: &str, more: &str, body: &[u8]) -> io::Result<Answer> {
    let length = body.len();
    let head = format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n{more}\r\n");
    stream.get_mut().write_all(&[head.as_bytes(), body].concat())?;
    http::read_answer(stream, false)
}

#[test]
fn a_short_refused_upload_keeps_its_connection() {
    let place = Place::new();
    let server = place.start();
    let login = format!("Authorization: {}\r\n", server.client().authorization());
    let outdated = format!("{login}If-Match: \"no\"\r\n");
    let mut stream = http::connect(server.address()).expect("the server accepts");
    for length in [4, 10_000, 70_000, 250_000] {
        let body = vec![7; length];
        // KIO sends an upload without credentials first, even if it has them.
        for (path, more, status) in [
            ("/dav/home/f", "", 401),
            ("/dav/home/no/such/f", &login, 409),
            ("/dav/home/f", &outdated, 412),
            ("/dav/home", &login, 405),
            ("/elsewhere", &login, 405),
        ] {
            let refused = put(&mut stream, path, more, &body).expect("the server answers");
            let connection = refused.header("connection");
            assert_eq!((refused.status, connection), (status, None), "{path}, {length} bytes");
        }
        let stored = put(&mut stream, "/dav/home/f", &login, &body).expect("the server answers");
        assert!(stored.is_success(), "{length} bytes");
    }
    let chunked = "PUT /dav/home/f HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n\
                   5\r\nhello\r\n0\r\n\r\n";
    stream.get_mut().write_all(chunked.as_bytes()).expect("the data is sent");
    assert_eq!(http::read_answer(&mut stream, false).expect("the server answers").status, 401);
    assert!(put(&mut stream, "/dav/home/f", &login, b"last").expect("the server answers").is_success());
    assert_eq!(server.client().ok("GET", "/dav/home/f", &[], b"").text(), "last");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn the_answer_to_a_long_refused_upload_arrives() {
    let place = Place::new();
    let server = place.start();
    let login = format!("Authorization: {}\r\n", server.client().authorization());
    let body = vec![7; 40 << 20];
    for (path, more, status) in
        [("/dav/home/f", "", 401), ("/dav/home/no/such/f", &login, 409), ("/elsewhere", &login, 405)]
    {
        let refused = in_time(MORE_WITHIN, || {
            let mut stream = http::connect(server.address()).expect("the server accepts");
            put(&mut stream, path, more, &body).map_err(|error| format!("{path}: {error}"))
        });
        assert_eq!((refused.status, refused.header("connection")), (status, Some("close")), "{path}");
    }
    // This client sends no body before it is asked to.
    let mut stream = http::connect(server.address()).expect("the server accepts");
    let head =
        "PUT /dav/home/f HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n";
    stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
    let refused = http::read_answer(&mut stream, false).expect("the server answers");
    assert_eq!((refused.status, refused.header("connection")), (401, Some("close")));
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_refused_upload_is_not_cut_off_while_it_is_sent() {
    let place = Place::new();
    let server = place.start();
    let pieces = 64;
    let length = pieces << 20;
    let head = format!("PUT /dav/home/f HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
    let piece = vec![7; 1 << 20];
    in_time(MORE_WITHIN, || {
        let mut stream = http::connect(server.address()).expect("the server accepts");
        stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
        let refused = http::read_answer(&mut stream, false).expect("the server answers");
        assert_eq!((refused.status, refused.header("connection")), (401, Some("close")));
        // KIO gives up when the server closes its side before the whole body is sent.
        for number in 0..pieces {
            let sent = stream.get_mut().write_all(&piece);
            sent.map_err(|error| format!("after {number} MiB: {error}"))?;
            stream.get_mut().set_nonblocking(true).expect("socket mode was changed");
            let more = stream.get_mut().read(&mut [0]).map_err(|error| error.kind());
            if more != Err(ErrorKind::WouldBlock) {
                return Err(format!("after {number} MiB: {more:?}"));
            }
            stream.get_mut().set_nonblocking(false).expect("socket mode was changed");
        }
        Ok(())
    });
    server.stop();
    place.assert_no_panic();
}

#[test]
fn clients_find_the_drive_from_the_root() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    for path in ["/", "*", "/dav/"] {
        let options = client.ok("OPTIONS", path, &[], b"");
        assert!(options.header("allow").is_some_and(|allow| allow.contains("PROPFIND")), "{options:?}");
        assert!(options.header("dav").is_some_and(|classes| classes.starts_with("1, 2, 3")), "{options:?}");
    }
    for (path, inner) in [("/", "/dav/"), ("/dav/", "/dav/home/")] {
        let listed = client.ok("PROPFIND", path, &[("Depth", "1")], b"").text();
        assert!(listed.contains(&format!("<D:href>{inner}</D:href>")), "{listed}");
    }
    let mut status = |method: &str, path: &str| {
        let answer = client.send(method, path, &[], b"").expect("the server answers");
        (answer.status, answer.header("allow").is_some())
    };
    assert_eq!(status("PROPFIND", "/.DS_Store"), (404, false));
    assert_eq!(status("MKCOL", "/new"), (405, true));
    let mut stranger = http::Client::new(server.address(), "admin", "wrong");
    assert_eq!(stranger.send("PROPFIND", "/", &[], b"").expect("the server answers").status, 401);
    server.stop();
    place.assert_no_panic();
}
