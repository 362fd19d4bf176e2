//! Tests valid and malformed responses to chunk requests, over new and reused connections.

use crate::origin::{JSON, lookup, request};
use bytes::Bytes;
use larder_client::{ApiClient, Credentials, HttpOrigin};
use larder_core::{ChunkId, ErrorKind, NodeId, Result};
use larder_device_proto::{CHUNK_ID_BYTES, Cancel, Origin};
use larder_testkit::clock::in_slow_motion;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

pub(crate) const IDS: [ChunkId; 2] = [ChunkId([7; 32]), ChunkId([8; 32])];

/// Builds a response with two frames: the five-byte chunk `body`, then an unavailable chunk.
pub(crate) fn response(body: &[u8; 5], is_chunked: bool) -> Vec<u8> {
    let frames = [&5_u32.to_le_bytes()[..], body, &[0xff; 4]].concat();
    let head = b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\n";
    if !is_chunked {
        return [&head[..], b"Content-Length: 13\r\n\r\n", &frames].concat();
    }
    let (first, rest) = frames.split_at(7);
    let chunked = b"Transfer-Encoding: chunked\r\n\r\n7\r\n";
    [
        &head[..],
        chunked,
        first,
        b"\r\n6\r\n",
        rest,
        b"\r\n0\r\n\r\n",
    ]
    .concat()
}

/// Reads a chunk request and returns its request line and headers.
pub(crate) fn read_chunk_request(peer: &mut impl Read) -> String {
    let mut request = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let end = request.windows(4).position(|bytes| bytes == b"\r\n\r\n");
        if let Some(end) = end.filter(|end| request.len() == end + 4 + IDS.len() * CHUNK_ID_BYTES) {
            return String::from_utf8_lossy(&request[..end]).into_owned();
        }
        let read = peer.read(&mut buffer).expect("the request is read");
        assert!(read > 0, "the client has closed the connection");
        request.extend_from_slice(&buffer[..read]);
    }
}

/// Accepts a connection, serves one request with each of `responses`, and closes the connection.
fn serve(listener: &TcpListener, responses: &[Vec<u8>]) {
    drop(serve_recording_queries(listener, responses));
}

/// Like `serve`, but returns the query string of each request.
fn serve_recording_queries(listener: &TcpListener, responses: &[Vec<u8>]) -> Vec<String> {
    let (mut peer, _) = listener.accept().expect("client connects");
    let mut queries = Vec::new();
    for response in responses {
        let head = read_chunk_request(&mut peer);
        let target = head
            .strip_prefix("POST /api/v1/projects/home/nodes/7/chunks")
            .expect("the request is for chunks");
        queries.push(target.split(' ').next().unwrap_or_default().to_owned());
        peer.write_all(response).expect("response is sent");
    }
    queries
}

/// Calls `test` with a client for the fake server that `run_server` implements. If `test` fails,
/// the server thread is not joined, because it may still be waiting for requests.
pub(crate) fn with_server(
    run_server: impl FnOnce(TcpListener) + Send + 'static,
    test: impl FnOnce(&HttpOrigin),
) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection = ApiClient::new(&server, &Credentials::Token("t"), Vec::new());
    let origin = HttpOrigin::new(connection.expect("the client connects"), "home");
    let server = std::thread::spawn(move || run_server(listener));
    test(&origin);
    server
        .join()
        .expect("the server gets the expected requests");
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
fn fetches_over_prepared_reused_and_new_connections() {
    in_slow_motion(|_| {
        let run_server = |listener: TcpListener| {
            serve(
                &listener,
                &[response(b"hello", true), response(b"hello", false)],
            );
            serve(&listener, &[response(b"hello", true)]);
        };
        let fetch_thrice = |origin: &HttpOrigin| {
            origin.warm_up();
            for _ in 0..3 {
                assert_eq!(
                    fetch(origin).expect("both chunks get a response"),
                    [Some(Bytes::from("hello")), None]
                );
            }
        };
        with_server(run_server, fetch_thrice);
    });
}

#[test]
fn a_request_is_sent_again_if_its_connection_was_lost() {
    let run_server = |listener: TcpListener| {
        let _lost = listener.accept().expect("client connects");
        serve(&listener, &[response(b"hello", false)]);
    };
    with_server(run_server, |origin| {
        origin.warm_up();
        assert!(fetch(origin).is_ok());
    });
}

/// Asserts that the client closes the connection without sending another request.
fn assert_dropped(mut peer: TcpStream) {
    let mut requests = Vec::new();
    peer.read_to_end(&mut requests)
        .expect("the client closes the connection");
    assert!(
        requests.is_empty(),
        "{}",
        String::from_utf8_lossy(&requests)
    );
}

#[test]
fn lost_connection_closes_the_idle_ones() {
    let run_server = |listener: TcpListener| {
        let [idle, _lost] = [(); 2].map(|()| listener.accept().expect("client connects").0);
        let mut last = response(b"hello", false);
        // Turn the response into HTTP/1.0, so that the client does not reuse the connection.
        last[7] = b'0';
        serve(&listener, &[last]);
        serve(&listener, &[response(b"hello", false)]);
        assert_dropped(idle);
    };
    with_server(run_server, |origin| {
        origin.warm_up();
        origin.warm_up();
        for _ in 0..2 {
            assert!(fetch(origin).is_ok());
        }
    });
}

#[test]
fn lookups_do_not_reuse_connections_from_before_a_loss() {
    let respond = |peer: &mut TcpStream| {
        request(peer);
        let body = r#"{"entries":[],"complete":false}"#;
        let length = body.len();
        let head =
            format!("HTTP/1.1 200 OK\r\nContent-Type: {JSON}\r\nContent-Length: {length}\r\n\r\n");
        peer.write_all((head + body).as_bytes())
            .expect("response is sent");
    };
    let run_server = move |listener: TcpListener| {
        let accept = || listener.accept().expect("client connects").0;
        let mut idle = accept();
        respond(&mut idle);
        let _lost = accept();
        serve(&listener, &[response(b"hello", false)]);
        assert_dropped(idle);
        respond(&mut accept());
    };
    with_server(run_server, |origin| {
        assert!(!lookup(origin).expect("the server responds"));
        origin.warm_up();
        assert!(fetch(origin).is_ok());
        assert!(!lookup(origin).expect("the server responds"));
    });
}

#[test]
fn trailing_bytes_are_never_read_as_the_next_response() {
    let surplus = [response(b"first", false), response(b"wrong", false)].concat();
    let run_server = |listener: TcpListener| {
        serve(&listener, &[surplus]);
        serve(&listener, &[response(b"later", false)]);
    };
    with_server(run_server, |origin| {
        for body in ["first", "later"] {
            assert_eq!(
                fetch(origin).expect("both chunks get a response")[0],
                Some(Bytes::from(body))
            );
        }
    });
}

#[test]
fn unusable_responses_are_errors() {
    let head =
        "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nContent-Length: 13\r\n\r\n";
    let page = "HTTP/1.1 502 Bad Gateway\r\nContent-Type: text/html\r\n\r\n<h1>Later</h1>";
    let problem = r#"{"kind":"not-found","detail":"there is no node 7"}"#;
    let rejection = "HTTP/1.0 404 Not Found\r\nContent-Type: application/problem+json\r\n\r\n";
    let cases = [
        (page.into(), ErrorKind::Unavailable, false),
        (
            [rejection, problem].concat().into_bytes(),
            ErrorKind::NotFound,
            true,
        ),
        (
            [head.as_bytes(), b"\x05\0\0\0hel"].concat(),
            ErrorKind::Unavailable,
            true,
        ),
        (
            [head.as_bytes(), b"\0\0\0\x7f"].concat(),
            ErrorKind::Corrupt,
            true,
        ),
    ];
    for (response, kind, counts_as_received) in cases {
        with_server(
            |listener| serve(&listener, &[response]),
            |origin| {
                assert_eq!(
                    fetch(origin)
                        .expect_err("the response has no chunks")
                        .kind(),
                    kind
                );
                assert_eq!(
                    origin.received_counter() > 0,
                    counts_as_received,
                    "{kind:?}"
                );
            },
        );
    }
}
