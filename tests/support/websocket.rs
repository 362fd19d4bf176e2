//! A WebSocket that receives events. Source: RFC 6455.

use super::http::Client;
use serde_json::Value;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

/// The headers of a request that opens a WebSocket.
pub const HANDSHAKE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
/// First byte of an unfragmented text frame.
const TEXT: u8 = 0x81;
/// First byte of a close frame.
const CLOSE: u8 = 0x88;
/// First byte of a ping frame, which the server sends to check that the client is alive.
const PING: u8 = 0x89;
/// An empty pong frame. Client frames must be masked; this mask is all zeros.
const PONG: [u8; 6] = [0x8a, 0x80, 0, 0, 0, 0];

/// An open WebSocket.
pub struct WebSocket(BufReader<TcpStream>);

impl WebSocket {
    /// Opens the WebSocket at `path` with the credentials of `client`.
    #[track_caller]
    pub fn open(client: &Client, path: &str) -> WebSocket {
        Self::open_with(client, path, HANDSHAKE)
    }

    /// Opens the WebSocket with custom header fields, which must include [`HANDSHAKE`].
    #[track_caller]
    pub fn open_with(client: &Client, path: &str, header_lines: &str) -> WebSocket {
        let (stream, response) = client.open(&format!("GET {path}"), header_lines);
        assert!(response.starts_with("HTTP/1.1 101 "), "{path}: {response}");
        WebSocket(stream)
    }

    /// Sends a message, which must be shorter than 64 KiB.
    pub fn send(&mut self, message: &Value) {
        self.send_text(&message.to_string());
    }

    /// Like [`WebSocket::send`], for plain text.
    pub fn send_text(&mut self, text: &str) {
        let length = u16::try_from(text.len())
            .expect("the message is under 64 KiB")
            .to_be_bytes();
        let length = if text.len() < 126 {
            vec![0x80 | length[1]]
        } else {
            [&[0xfe], &length[..]].concat()
        };
        let frame = [&[TEXT], &length[..], &[0; 4], text.as_bytes()].concat();
        self.0
            .get_mut()
            .write_all(&frame)
            .expect("the connection is open");
    }

    /// Sends a pong, to show the server that the client is alive.
    pub fn pong(&mut self) {
        self.0
            .get_mut()
            .write_all(&PONG)
            .expect("the connection is open");
    }

    /// Waits for the next text message and parses it as JSON. Responds to pings in the meantime.
    #[track_caller]
    pub fn message(&mut self) -> Value {
        serde_json::from_str(&self.text().expect("the socket is open"))
            .expect("the content is valid JSON")
    }

    /// Like [`WebSocket::message`], for plain text. Returns `None` if the server closes the socket.
    #[track_caller]
    pub fn text(&mut self) -> Option<String> {
        loop {
            let mut header = [0; 2];
            self.0.read_exact(&mut header).expect("the frame is read");
            let mut length = usize::from(header[1]);
            assert!(
                length < 127,
                "expected an unmasked frame under 64 KiB: {header:?}"
            );
            if length == 126 {
                let mut bytes = [0; 2];
                self.0.read_exact(&mut bytes).expect("the length is read");
                length = u16::from_be_bytes(bytes).into();
            }
            let mut body = vec![0; length];
            self.0
                .read_exact(&mut body)
                .expect("the whole frame is read");
            if header[0] == TEXT {
                return Some(String::from_utf8(body).expect("the text is valid UTF-8"));
            }
            if header[0] == CLOSE {
                return None;
            }
            assert_eq!(header[0], PING, "only pings come between messages");
            // Ignore write errors: if the server has closed the connection, its earlier messages
            // can still be read.
            let mut pong = [&PONG[..], &body].concat();
            pong[1] |= header[1];
            let _ = self.0.get_mut().write_all(&pong);
        }
    }
}
