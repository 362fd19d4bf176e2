//! Tests slow clients that tie up a connection by sending or reading almost no data.

use super::raw::{Disconnect, drain, send_raw, valid_headers_for};
use super::target::{CANARY_PATH, Target};
use crate::support::eventually;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Maximum time until a stalled client is disconnected, in seconds.
const STALL_TIMEOUT_SECS: u64 = 240;
/// Seconds after which a client that reads one byte per second must have been disconnected. This is
/// twice the server's timeout.
const DRIP_SECS: u64 = 8;
/// The number of downloads that one user may pause.
const MAX_PAUSES_PER_USER: usize = 8;
/// Larger than all buffers between the server and the client combined.
const LARGE_FILE_BYTES: usize = 48 << 20;
/// Path of a file of `LARGE_FILE_BYTES` bytes.
const LARGE_FILE: &str = "/dav/home/long";

#[test]
fn slow_clients_are_disconnected() {
    let target = Target::with_args(&["--client-timeout", "4"]);
    let valid_headers = &valid_headers_for(target.address());
    let stalled_requests: Vec<String> = vec![
        String::new(),
        "GET /dav/home/kept HT".into(),
        format!("GET {CANARY_PATH} HTTP/1.1\r\n{valid_headers}"),
        format!("PUT {CANARY_PATH} HTTP/1.1\r\n{valid_headers}Content-Length: 100\r\n\r\n"),
        format!("PUT {CANARY_PATH} HTTP/1.1\r\n{valid_headers}Content-Length: 100\r\n\r\nhalf"),
        format!(
            "PROPPATCH {CANARY_PATH} HTTP/1.1\r\n{valid_headers}Transfer-Encoding: chunked\r\n\r\n64\r\nhalf"
        ),
        format!(
            "PROPFIND /dav/home/ HTTP/1.1\r\n{valid_headers}Content-Length: 100\r\n\r\n<propfind"
        ),
        format!("PUT {CANARY_PATH} HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nhalf"),
    ];
    let address = target.address();
    let mut client = target.server.client();
    client.ok("PUT", LARGE_FILE, &[], &vec![7; LARGE_FILE_BYTES]);
    std::thread::scope(|scope| {
        for request_start in &stalled_requests {
            scope.spawn(move || {
                let reply = send_raw(
                    address,
                    request_start.as_bytes(),
                    Disconnect::Never,
                    STALL_TIMEOUT_SECS,
                );
                assert!(
                    reply.closed,
                    "{request_start:?} was not disconnected: {reply:?}"
                );
                assert!(
                    !(200..300).contains(&reply.status()),
                    "{request_start:?}: {reply:?}"
                );
            });
        }
        let filler = "a".repeat(1000);
        let head = format!("GET {CANARY_PATH} HTTP/1.1\r\n{valid_headers}X: {filler}\r\n\r\n");
        scope.spawn(move || assert_slow_sender_is_dropped(address, "", &head));
        let request_start =
            format!("PUT {CANARY_PATH} HTTP/1.1\r\n{valid_headers}Content-Length: 1000\r\n\r\n");
        scope.spawn(move || assert_slow_sender_is_dropped(address, &request_start, &filler));
        let readers: Vec<_> = (0..=MAX_PAUSES_PER_USER)
            .map(|_| scope.spawn(move || is_slow_reader_dropped(address, valid_headers)))
            .collect();
        // Other clients are served in the meantime.
        assert_eq!(
            client.ok("GET", CANARY_PATH, &[], b"").text(),
            "kept as it was"
        );
        let dropped: usize = readers
            .into_iter()
            .map(|reader| usize::from(reader.join().expect("no panic")))
            .sum();
        assert_eq!(dropped, 1);
    });
    // Use a new client, because the server has closed the other client's idle connection by now.
    target.server.client().ok("DELETE", LARGE_FILE, &[], b"");
    target.assert_unharmed();
}

#[test]
fn paused_downloads_that_fit_in_the_send_buffer_keep_their_sockets() {
    let target = Target::with_args(&["--client-timeout", "2"]);
    let song = vec![7; 400 << 10];
    target
        .server
        .client()
        .ok("PUT", "/dav/home/song", &[], &song);
    let headers = valid_headers_for(target.address());
    let start = |index: usize| {
        let mut stream = TcpStream::connect(target.address()).expect("the server accepts");
        let connection = ["close", "keep-alive"][index % 2];
        let head =
            format!("GET /dav/home/song HTTP/1.1\r\n{headers}Connection: {connection}\r\n\r\n");
        stream.write_all(head.as_bytes()).expect("the data is sent");
        stream
    };
    let mut streams: Vec<_> = (0..=MAX_PAUSES_PER_USER).map(start).collect();
    let sockets = || half_closed_sockets(target.address());
    assert!(
        eventually(|| sockets() == [MAX_PAUSES_PER_USER, 1]),
        "{:?}",
        sockets()
    );
    let mut response = Vec::new();
    streams[1]
        .read_to_end(&mut response)
        .expect("the download resumes");
    assert!(response.ends_with(&song));
    target.env.json(&["user", "password", "admin"], 60);
    assert!(
        eventually(|| sockets()[0] == 0),
        "losing access ends a pause"
    );
}

/// Counts the server's sockets in the state `FIN_WAIT1`: those that are still open, and the
/// orphaned ones.
fn half_closed_sockets(server: SocketAddr) -> [usize; 2] {
    let port = format!(":{:04X}", server.port());
    let mut counts = [0, 0];
    for line in std::fs::read_to_string("/proc/net/tcp")
        .expect("the table is read")
        .lines()
    {
        let fields: Vec<_> = line.split_whitespace().collect();
        let (address, state, inode) = (fields[1], fields[3], fields[9]);
        if address.ends_with(&port) && state == "04" {
            counts[usize::from(inode == "0")] += 1;
        }
    }
    counts
}

/// Sends one byte per second. Such a client is never silent, but must still be disconnected.
fn assert_slow_sender_is_dropped(address: SocketAddr, request_start: &str, rest: &str) {
    let started = Instant::now();
    let mut stream = TcpStream::connect(address).expect("the server accepts");
    stream
        .write_all(request_start.as_bytes())
        .expect("the data is sent");
    let second = Duration::from_secs(1);
    stream
        .set_read_timeout(Some(second))
        .expect("timeout was set");
    for byte in rest.as_bytes() {
        assert!(
            started.elapsed() < Duration::from_secs(STALL_TIMEOUT_SECS),
            "a slow sender was not disconnected"
        );
        // While the server is still waiting, this read times out after a second, which paces the
        // loop.
        let open =
            matches!(stream.peek(&mut [0]), Err(e) if e.kind() == std::io::ErrorKind::WouldBlock);
        if !open || stream.write_all(&[*byte]).is_err() {
            break;
        }
    }
    // The server waits for the client to stop sending before it closes the connection.
    stream
        .set_read_timeout(Some(Duration::from_secs(STALL_TIMEOUT_SECS)))
        .expect("timeout was set");
    let reply = drain(stream, started, Disconnect::Never);
    assert!(
        reply.closed && !(200..300).contains(&reply.status()),
        "{reply:?}"
    );
}

/// Reads one byte per second. That frees no buffer space, so the server sees a paused download.
fn is_slow_reader_dropped(address: SocketAddr, valid_headers: &str) -> bool {
    let mut stream = TcpStream::connect(address).expect("the server accepts");
    stream
        .set_read_timeout(Some(Duration::from_secs(STALL_TIMEOUT_SECS)))
        .expect("timeout was set");
    let head = format!("GET {LARGE_FILE} HTTP/1.1\r\n{valid_headers}Connection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("the data is sent");
    let (_never, seconds) = mpsc::channel::<()>();
    for _ in 0..DRIP_SECS {
        stream
            .read_exact(&mut [0])
            .expect("a byte of the response is buffered");
        let _ = seconds.recv_timeout(Duration::from_secs(1));
    }
    let mut rest = Vec::new();
    // A reset arrives after the data that the kernel had already buffered.
    let _ = stream.read_to_end(&mut rest);
    rest.len() < LARGE_FILE_BYTES
}
