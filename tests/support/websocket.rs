//! A WebSocket that receives events. Source: RFC 6455.

use super::http::Client;
use serde_json::Value;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

/// The headers of a request that opens a WebSocket.
pub const HANDSHAKE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
/// The head of a text that fits into one frame.
const TEXT: u8 = 0x81;
/// The head of a ping, which the server sends to see whether its client is there.
const PING: u8 = 0x89;
/// An empty pong. Frames of clients have a mask, here of zeros.
const PONG: [u8; 6] = [0x8a, 0x80, 0, 0, 0, 0];

/// An open WebSocket.
pub struct WebSocket(BufReader<TcpStream>);

impl WebSocket {
    /// Opens the WebSocket at `path` with the credentials of `client`.
    #[track_caller]
    pub fn open(client: &Client, path: &str) -> WebSocket {
        Self::open_with(client, path, HANDSHAKE)
    }

    /// Does the same with these header fields, which include [`HANDSHAKE`].
    #[track_caller]
    pub fn open_with(client: &Client, path: &str, fields: &str) -> WebSocket {
        let (stream, answer) = client.open(&format!("GET {path}"), fields);
        assert!(answer.starts_with("HTTP/1.1 101 "), "{path}: {answer}");
        WebSocket(stream)
    }

    /// Sends a message below 64 KiB.
    pub fn send(&mut self, message: &Value) {
        let text = message.to_string();
        let length = u16::try_from(text.len()).expect("it is short").to_be_bytes();
        let length = if text.len() < 126 { vec![0x80 | length[1]] } else { [&[0xfe], &length[..]].concat() };
        let frame = [&[TEXT], &length[..], &[0; 4], text.as_bytes()].concat();
        self.0.get_mut().write_all(&frame).expect("the connection is open");
    }

    /// Shows the server that the client is still there.
    pub fn pong(&mut self) {
        self.0.get_mut().write_all(&PONG).expect("the connection is open");
    }

    /// Waits for the next text, and returns it as JSON. Answers pings meanwhile.
    #[track_caller]
    pub fn message(&mut self) -> Value {
        loop {
            let mut head = [0; 2];
            self.0.read_exact(&mut head).expect("the frame is read");
            let mut length = usize::from(head[1]);
            assert!(length < 127, "not masked, and below 64 KiB: {head:?}");
            if length == 126 {
                let mut bytes = [0; 2];
                self.0.read_exact(&mut bytes).expect("the length is read");
                length = u16::from_be_bytes(bytes).into();
            }
            let mut body = vec![0; length];
            self.0.read_exact(&mut body).expect("the whole frame is read");
            if head[0] == TEXT {
                return serde_json::from_slice(&body).expect("the content is valid JSON");
            }
            assert_eq!(head[0], PING, "only pings come between messages");
            // If the server has closed the connection, what it sent before can still be read.
            let _ = self.0.get_mut().write_all(&PONG);
        }
    }
}
