//! Tests a device's notification stream, over a WebSocket and as server-sent events.

use crate::origin::read_head;
use larder_client::{ApiClient, Credentials, DeviceNews, SharedConnections};
use larder_core::ErrorKind;
use std::io::{Read, Write};
use std::net::TcpListener;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// A close frame with code 1001, meaning that the server is shutting down. Source: RFC 6455 § 5.5.1
/// and § 7.4.1.
const GOING_AWAY: &[u8] = b"\x88\x02\x03\xe9";
/// A text frame that carries a change notification.
const CHANGES: &[u8] = b"\x81\x1c{\"device\":{\"changed\":[\"a\"]}}";
/// The same notification as a server-sent event.
const EVENT: &str = "event: device\ndata: {\"changed\":[\"a\"]}\n\n";
const EVENT_STREAM: &str = "text/event-stream";

/// Waits `N` times for news from a server that `serve` plays. Returns the changed projects.
fn receive<const N: usize>(
    serve: impl FnOnce(&TcpListener) + Send,
) -> [Result<String, ErrorKind>; N] {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the address is bound");
    let server = format!("http://{address}");

    std::thread::scope(|scope| {
        scope.spawn(move || serve(&listener));
        let client =
            ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
        let mut stream = DeviceNews::new(&SharedConnections::default());
        std::array::from_fn(|_| match stream.wait(&client) {
            Ok(news) => Ok(news.changed.into_iter().collect()),
            Err(error) => Err(error.kind()),
        })
    })
}

/// Accepts a request, checks whether it asks for a WebSocket, and sends `response`.
fn respond(listener: &TcpListener, wants_upgrade: bool, response: &str) {
    let (mut peer, _) = listener.accept().expect("client connects");
    let request = read_head(&mut peer).to_lowercase();
    assert_eq!(
        request.contains("upgrade: websocket"),
        wants_upgrade,
        "{request}"
    );
    peer.write_all(format!("HTTP/1.1 {response}").as_bytes())
        .expect("the response is sent");
}

/// Rejects a WebSocket. A device first asks for the shared one, and then for one of its own.
fn reject_upgrade(listener: &TcpListener) {
    let response = "400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    respond(listener, true, response);
}

/// Plays a proxy without WebSockets, which sends each of `fragments` as a separate HTTP chunk.
fn send_events(listener: &TcpListener, media_type: &str, fragments: &[&str]) {
    reject_upgrade(listener);
    reject_upgrade(listener);

    let mut response = format!(
        "200 OK\r\nConnection: close\r\nContent-Type: {media_type}\r\n\
         Transfer-Encoding: chunked\r\n\r\n"
    );
    for fragment in fragments.iter().chain(&[""]) {
        response += &format!("{:x}\r\n{fragment}\r\n", fragment.len());
    }
    respond(listener, false, &response);
}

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
    let received = receive(|listener| {
        for frame in [GOING_AWAY, CHANGES] {
            reject_upgrade(listener);
            send(listener, frame);
        }
    });
    assert_eq!(received, [Err(ErrorKind::Unavailable), Ok("a".to_owned())]);
}

#[test]
fn one_stream_delivers_events_that_are_split_across_reads() {
    let fragments = [
        &EVENT.repeat(2),
        ": beat\n\nevent: unknown\ndata: x\n\nevent: dev",
        "ice\r\nd",
        "ata:{\"changed\":[\"b\"]}\r",
        "\n",
        "\r\n",
    ];
    let received = receive(|listener| send_events(listener, EVENT_STREAM, &fragments));
    assert_eq!(received, ["a", "a", "b"].map(|id| Ok(id.to_owned())));
}

#[test]
fn invalid_event_streams_are_rejected() {
    let endless = "data: x".repeat(2000);
    for (media_type, text, kind) in [
        ("text/html", EVENT, ErrorKind::Unavailable),
        (EVENT_STREAM, ": data", ErrorKind::Unavailable),
        (
            EVENT_STREAM,
            &EVENT[..EVENT.len() - 1],
            ErrorKind::Unavailable,
        ),
        (EVENT_STREAM, &endless, ErrorKind::Corrupt),
    ] {
        let received = receive(|listener| send_events(listener, media_type, &[text]));
        assert_eq!(received, [Err(kind)], "{text}");
    }
}

#[test]
fn tries_websockets_again_after_an_event_stream() {
    let wrong_key = "101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                     Sec-WebSocket-Accept: x\r\n\r\n";
    let [first, rest @ ..] = receive::<3>(|listener| {
        send_events(listener, EVENT_STREAM, &[EVENT]);
        respond(listener, true, wrong_key);
    });
    assert_eq!(first, Ok("a".to_owned()));
    assert_eq!(rest, [ErrorKind::Unavailable, ErrorKind::Corrupt].map(Err));
}
