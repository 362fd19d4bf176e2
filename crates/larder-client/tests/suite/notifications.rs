//! Tests notifications over a WebSocket, including after a server restart.

use crate::origin::read_head;
use larder_client::{ApiClient, Credentials, HttpOrigin};
use larder_core::{Cursor, ErrorKind};
use larder_device_proto::Origin;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::Duration;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// A close frame with code 1001, meaning that the server is shutting down. Source: RFC 6455 § 5.5.1
/// and § 7.4.1.
const GOING_AWAY: &[u8] = b"\x88\x02\x03\xe9";
/// A text frame that carries a change notification.
const CHANGES: &[u8] = b"\x81\x02{}";

/// Accepts a connection, completes the WebSocket handshake, and sends `frame`.
fn send(listener: &TcpListener, frame: &[u8]) {
    let (mut peer, _) = listener.accept().expect("client connects");
    let request = read_head(&mut peer);
    let mut fields = request.lines().filter_map(|line| line.split_once(": "));
    let key = fields.find(|(name, _)| name.eq_ignore_ascii_case("Sec-WebSocket-Key"));
    let (_, key) = key.expect("the client asks for a WebSocket");
    let accept = derive_accept_key(key.as_bytes());
    let response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\n\r\n"
    );
    peer.write_all(&[response.as_bytes(), frame].concat())
        .expect("the frame is sent");
    // Wait until the client has read the frame and closed the connection.
    let _ = peer.read_to_end(&mut Vec::new());
}

#[test]
fn keeps_using_websockets_after_a_server_restart() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            [GOING_AWAY, CHANGES]
                .iter()
                .for_each(|frame| send(&listener, frame))
        });
        let origin = HttpOrigin::new(connection, "home");
        let wait = || origin.wait(&Cursor(Vec::new()), 0, Duration::from_secs(60));
        assert_eq!(
            wait().expect_err("the server stops").kind(),
            ErrorKind::Unavailable
        );
        assert!(wait().expect("a notification arrives").has_changes);
    });
}
