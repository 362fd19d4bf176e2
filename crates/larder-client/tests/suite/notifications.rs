//! Notifications over a WebSocket, also after its server has stopped.

use crate::origin::head;
use larder_core::{Cursor, ErrorKind};
use larder_protocol::Origin;
use larder_remote::{ApiClient, Credentials, HttpOrigin};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::Duration;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// A close frame with code 1001: the server stops. Source: RFC 6455 § 5.5.1 and § 7.4.1.
const STOPS: &[u8] = b"\x88\x02\x03\xe9";
/// A text frame with a notification of changes.
const CHANGES: &[u8] = b"\x81\x02{}";

/// Accepts a connection, opens the WebSocket that the client asks for, and sends `frame`.
fn send(listener: &TcpListener, frame: &[u8]) {
    let (mut peer, _) = listener.accept().expect("client connects");
    let asked = head(&mut peer);
    let mut fields = asked.lines().filter_map(|line| line.split_once(": "));
    let key = fields.find(|(name, _)| name.eq_ignore_ascii_case("Sec-WebSocket-Key"));
    let (_, key) = key.expect("the client asks for a WebSocket");
    let accept = derive_accept_key(key.as_bytes());
    let answer = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\n\r\n"
    );
    peer.write_all(&[answer.as_bytes(), frame].concat()).expect("the frame is sent");
    // Until the client has read it and closes the connection.
    let _ = peer.read_to_end(&mut Vec::new());
}

#[test]
fn a_device_keeps_to_websockets_after_a_restart() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!("http://{}", listener.local_addr().expect("the address is bound"));
    let connection = ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    std::thread::scope(|scope| {
        scope.spawn(move || [STOPS, CHANGES].iter().for_each(|frame| send(&listener, frame)));
        let origin = HttpOrigin::new(connection, "home");
        let wait = || origin.wait(&Cursor(Vec::new()), 0, Duration::from_secs(60));
        assert_eq!(wait().expect_err("the server stops").kind(), ErrorKind::Unavailable);
        assert!(wait().expect("a notification arrives").changes);
    });
}
