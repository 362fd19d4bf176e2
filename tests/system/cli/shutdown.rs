//! Tests a clean shutdown: requests are not cut off, no data is lost, and nothing is left to repair.

use crate::support::http;
use crate::support::process::signal;
use crate::support::server::{Place, Server};
use crate::support::{lacking, skip, soon};
use larder_testkit::load::in_time;
use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Time that a server gives a new connection for its first request after a signal.
const FIRST_REQUEST: Duration = Duration::from_secs(2);
/// Time that it gives running requests.
const RUNNING_REQUESTS: Duration = Duration::from_secs(10);

/// Waits until a server has closed its listening socket. Connects one at a time: many connections at once
/// would make the server close idle ones from the same address.
#[track_caller]
fn await_close(server: &Server) {
    let is_closed = soon(|| TcpStream::connect(server.address()).is_err());
    assert!(is_closed, "the server is still listening");
}

/// Reads an answer, which must be a success.
fn success(stream: &mut BufReader<TcpStream>) -> Result<(), String> {
    let answer = http::read_answer(stream, false).map_err(|error| format!("no answer: {error}"))?;
    if answer.is_success() { Ok(()) } else { Err(format!("{} {}", answer.status, answer.text())) }
}

/// Starts an upload, stops the server, and sends the rest once it accepts no new connections.
fn upload_across_the_end(server: &Server, number: i32, path: &str, body: &[u8]) -> Result<(), String> {
    let mut stream = http::connect(server.address()).expect("the client connects");
    let host = server.address();
    let length = body.len();
    let authorization = server.client().authorization().to_string();
    let head = format!(
        "PUT {path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: {authorization}\r\n\
         Content-Length: {length}\r\n\r\n"
    );
    let (first, rest) = body.split_at(length / 2);
    stream.get_mut().write_all(&[head.as_bytes(), first].concat()).expect("the data is sent");
    signal(server.id(), number);
    await_close(server);
    // If the server has closed the connection, there is no answer either.
    let _ = stream.get_mut().write_all(rest);
    success(&mut stream)
}

#[test]
fn open_connections_are_answered_during_shutdown() {
    let (place, server, streams) = in_time(FIRST_REQUEST, || {
        let place = Place::new();
        let server = place.start();
        // One connection that the server accepted before the signal, and perhaps one that is still in the
        // kernel's queue.
        let mut streams = [(); 2].map(|()| http::connect(server.address()).expect("the client connects"));
        signal(server.id(), libc::SIGTERM);
        await_close(&server);
        let head = format!("GET /healthz HTTP/1.1\r\nHost: {}\r\n\r\n", server.address());
        for stream in &mut streams {
            // If the server has closed the connection, there is no answer either.
            let _ = stream.get_mut().write_all(head.as_bytes());
        }
        streams.iter_mut().try_for_each(success)?;
        Ok((place, server, streams))
    });
    assert!(server.ended().success());
    drop(streams);
    assert!(!place.log().contains("requests aborted"), "the server waited for idle connections");
}

#[test]
fn running_uploads_and_unsynced_writes_survive_shutdown() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(300).with(&["--log", "larder_store=info"]);
    let body: Vec<u8> = (0..2_000_000u32).flat_map(u32::to_le_bytes).collect();
    for (round, number) in [libc::SIGTERM, libc::SIGINT].into_iter().enumerate() {
        let uploaded = format!("/dav/home/uploaded{round}");
        let written = format!("written{round}");
        let started = in_time(RUNNING_REQUESTS, || {
            let server = place.start();
            let started = place.log().len();
            let mut open = std::fs::File::create(place.mount().join(&written)).expect("created in the mount");
            open.write_all(&body[..300_000]).expect("written and not synced");
            upload_across_the_end(&server, number, &uploaded, &body)?;
            assert!(server.ended().success());
            Ok(started)
        });

        let server = place.start();
        let log = place.log();
        let replayed: Vec<&str> =
            log[started..].lines().filter(|line| line.contains("log replayed")).collect();
        assert!(replayed.len() == 1 && replayed[0].contains("batches=0"), "{replayed:?}");
        let mut client = server.client();
        assert!(client.ok("GET", &uploaded, &[], b"").body == body, "{uploaded}");
        assert!(client.ok("GET", &format!("/dav/home/{written}"), &[], b"").body == body[..300_000]);
        assert!(server.stop().success());
    }
    place.assert_no_panic();
}
