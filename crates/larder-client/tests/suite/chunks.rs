//! Responses to requests for chunks, whole and broken ones, over new and kept connections.

use crate::origin::{JSON, look, request};
use bytes::Bytes;
use larder_core::{ChunkId, ErrorKind, NodeId, Result};
use larder_protocol::{CHUNK_ID_BYTES, Cancel, Origin};
use larder_remote::{ApiClient, Credentials, HttpOrigin};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

pub(crate) const IDS: [ChunkId; 2] = [ChunkId([7; 32]), ChunkId([8; 32])];

/// Returns a response with this chunk of five bytes and an unavailable one.
pub(crate) fn response(body: &[u8; 5], is_chunked: bool) -> Vec<u8> {
    let frames = [&5_u32.to_le_bytes()[..], body, &[0xff; 4]].concat();
    let head = b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\n";
    if !is_chunked {
        return [&head[..], b"Content-Length: 13\r\n\r\n", &frames].concat();
    }
    let (first, rest) = frames.split_at(7);
    let chunked = b"Transfer-Encoding: chunked\r\n\r\n7\r\n";
    [&head[..], chunked, first, b"\r\n6\r\n", rest, b"\r\n0\r\n\r\n"].concat()
}

/// Reads a request for chunks, and returns its head.
pub(crate) fn asked(peer: &mut impl Read) -> String {
    let mut request = Vec::new();
    let mut more = [0; 4096];
    loop {
        let end = request.windows(4).position(|bytes| bytes == b"\r\n\r\n");
        if let Some(end) = end.filter(|end| request.len() == end + 4 + IDS.len() * CHUNK_ID_BYTES) {
            return String::from_utf8_lossy(&request[..end]).into_owned();
        }
        let read = peer.read(&mut more).expect("the request is read");
        assert!(read > 0, "the client has closed the connection");
        request.extend_from_slice(&more[..read]);
    }
}

/// Accepts a connection, answers a request with each of these responses, and closes it.
fn serve(listener: &TcpListener, responses: &[Vec<u8>]) {
    drop(answered(listener, responses));
}

/// Does the same, and returns the queries of the requests.
fn answered(listener: &TcpListener, responses: &[Vec<u8>]) -> Vec<String> {
    let (mut peer, _) = listener.accept().expect("client connects");
    let mut queries = Vec::new();
    for response in responses {
        let head = asked(&mut peer);
        let target = head
            .strip_prefix("POST /api/v1/projects/home/nodes/7/chunks")
            .expect("the request is for chunks");
        queries.push(target.split(' ').next().unwrap_or_default().to_owned());
        peer.write_all(response).expect("response is sent");
    }
    queries
}

/// Runs `test`, and again if it fails after 1 s or more. For a peer, the client waits little longer than
/// that, and a busy machine may stop the thread that sends them.
pub(crate) fn with_attempts(test: impl Fn()) {
    for _ in 1..5 {
        let begun = Instant::now();
        match catch_unwind(AssertUnwindSafe(&test)) {
            Ok(()) => return,
            Err(failure) if begun.elapsed() < Duration::from_secs(1) => resume_unwind(failure),
            Err(_) => {}
        }
    }
    test();
}

/// Calls `test` with a client of a server that `serving` represents. If `test` fails, this does not wait for
/// the server, which may wait for further requests.
pub(crate) fn with_server(
    serving: impl FnOnce(TcpListener) + Send + 'static,
    test: impl FnOnce(&HttpOrigin),
) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!("http://{}", listener.local_addr().expect("the address is bound"));
    let connection = ApiClient::new(&server, &Credentials::Token("t"), Vec::new());
    let origin = HttpOrigin::new(connection.expect("the client connects"), "home");
    let server = std::thread::spawn(move || serving(listener));
    test(&origin);
    server.join().expect("the server gets the expected requests");
}

pub(crate) fn fetch(origin: &HttpOrigin) -> Result<Vec<Option<Bytes>>> {
    let mut bodies = Vec::new();
    let mut arrived = |at: usize, body: Option<Bytes>| {
        assert_eq!(at, bodies.len());
        bodies.push(body);
        Ok(())
    };
    origin.chunks(NodeId(7), &IDS, &Cancel::new(), &mut arrived)?;
    Ok(bodies)
}

#[test]
fn chunks_come_over_a_prepared_a_kept_or_a_new_connection() {
    let serving = |listener: TcpListener| {
        serve(&listener, &[response(b"hello", true), response(b"hello", false)]);
        serve(&listener, &[response(b"hello", true)]);
    };
    let fetch_thrice = |origin: &HttpOrigin| {
        origin.prepare();
        for _ in 0..3 {
            assert_eq!(fetch(origin).expect("both are answered"), [Some(Bytes::from("hello")), None]);
        }
    };
    with_attempts(|| with_server(serving, fetch_thrice));
}

#[test]
fn a_request_is_sent_again_if_its_connection_was_lost() {
    let serving = |listener: TcpListener| {
        let _lost = listener.accept().expect("client connects");
        serve(&listener, &[response(b"hello", false)]);
    };
    with_server(serving, |origin| {
        origin.prepare();
        assert!(fetch(origin).is_ok());
    });
}

/// Checks that the client closes a connection without another request.
fn assert_dropped(mut peer: TcpStream) {
    let mut requests = Vec::new();
    peer.read_to_end(&mut requests).expect("the client closes the connection");
    assert!(requests.is_empty(), "{}", String::from_utf8_lossy(&requests));
}

#[test]
fn one_lost_connection_ends_the_idle_ones() {
    let serving = |listener: TcpListener| {
        let [idle, _lost] = [(); 2].map(|()| listener.accept().expect("client connects").0);
        let mut last = response(b"hello", false);
        // The client does not keep a connection of HTTP/1.0.
        last[7] = b'0';
        serve(&listener, &[last]);
        serve(&listener, &[response(b"hello", false)]);
        assert_dropped(idle);
    };
    with_server(serving, |origin| {
        origin.prepare();
        origin.prepare();
        for _ in 0..2 {
            assert!(fetch(origin).is_ok());
        }
    });
}

#[test]
fn names_need_no_connection_from_before_a_loss() {
    let answer = |peer: &mut TcpStream| {
        request(peer);
        let body = r#"{"entries":[],"complete":false}"#;
        let length = body.len();
        let head = format!("HTTP/1.1 200 OK\r\nContent-Type: {JSON}\r\nContent-Length: {length}\r\n\r\n");
        peer.write_all((head + body).as_bytes()).expect("response is sent");
    };
    let serving = move |listener: TcpListener| {
        let accept = || listener.accept().expect("client connects").0;
        let mut idle = accept();
        answer(&mut idle);
        let _lost = accept();
        serve(&listener, &[response(b"hello", false)]);
        assert_dropped(idle);
        answer(&mut accept());
    };
    with_server(serving, |origin| {
        assert!(!look(origin).expect("the server answers"));
        origin.prepare();
        assert!(fetch(origin).is_ok());
        assert!(!look(origin).expect("the server answers"));
    });
}

#[test]
fn bytes_behind_a_response_are_never_read_as_the_next_one() {
    let surplus = [response(b"first", false), response(b"wrong", false)].concat();
    let serving = |listener: TcpListener| {
        serve(&listener, &[surplus]);
        serve(&listener, &[response(b"later", false)]);
    };
    with_server(serving, |origin| {
        for body in ["first", "later"] {
            assert_eq!(fetch(origin).expect("both are answered")[0], Some(Bytes::from(body)));
        }
    });
}

#[test]
fn unusable_responses_are_errors() {
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nContent-Length: 13\r\n\r\n";
    let page = "HTTP/1.1 502 Bad Gateway\r\nContent-Type: text/html\r\n\r\n<h1>Later</h1>";
    let problem = r#"{"kind":"not-found","what":"there is no node 7"}"#;
    let refusal = "HTTP/1.0 404 Not Found\r\nContent-Type: application/problem+json\r\n\r\n";
    let cases = [
        (page.into(), ErrorKind::Unavailable, false),
        ([refusal, problem].concat().into_bytes(), ErrorKind::NotFound, true),
        ([head.as_bytes(), b"\x05\0\0\0hel"].concat(), ErrorKind::Unavailable, true),
        ([head.as_bytes(), b"\0\0\0\x7f"].concat(), ErrorKind::Corrupt, true),
    ];
    for (response, kind, responds) in cases {
        with_server(
            |listener| serve(&listener, &[response]),
            |origin| {
                assert_eq!(fetch(origin).expect_err("the response has no chunks").kind(), kind);
                assert_eq!(origin.received() > 0, responds, "{kind:?}");
            },
        );
    }
}
