//! Tests a client that opens a project's WebSocket and reads events too slowly.

use super::caller;
use crate::support::{TIMEOUT, World, handshake, random};
use larder_api_common::ApiSettings;
use larder_core::{ChunkId, NodeId};
use larder_services::Caller;
use larder_store::ChunkStore;
use larder_store::log::{self, LogStore};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

const ROOT: NodeId = NodeId::ROOT;
/// The connection's buffer size in bytes, which is smaller than one event.
const PIPE_BYTES: usize = 64;
/// The size of a log segment. The change feed loses events one whole segment at a time.
const SEGMENT_BYTES: u32 = 1 << 20;
const CHUNK_BYTES: usize = 100 << 10;
/// The number of events that the client misses, each in its own segment.
const MISSED: usize = 3;
/// The first bytes of a text frame and of a ping frame. Source: RFC 6455 § 5.2.
const TEXT: u8 = 0x81;
const PING: u8 = 0x89;
/// The first byte of a close frame.
const CLOSE: u8 = 0x88;
/// A client's response to a ping: an empty pong with a zero mask.
const PONG: [u8; 6] = [0x8a, 0x80, 0, 0, 0, 0];
/// The length byte that indicates that a 16-bit length follows.
const EXTENDED_LENGTH: u8 = 126;

/// A WebSocket client that reads only when the test tells it to.
pub(super) struct SocketReader<'a> {
    world: &'a World,
    pipe: DuplexStream,
}

impl<'a> SocketReader<'a> {
    /// Opens the WebSocket of `home`.
    pub(super) fn open(world: &'a World, requester: &Caller) -> Self {
        Self::open_at(world, requester, "/api/projects/home/ws")
    }

    /// Opens the WebSocket at `path`.
    pub(super) fn open_at(world: &'a World, requester: &Caller, path: &str) -> Self {
        let (pipe, served) = duplex(PIPE_BYTES);
        world.serve(served, requester);
        let mut reader = Self { world, pipe };
        reader.write(handshake(path).as_bytes());
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.extend(reader.read_bytes(1));
        }
        assert!(
            head.starts_with(b"HTTP/1.1 101 "),
            "{}",
            String::from_utf8_lossy(&head)
        );
        reader
    }

    fn write(&mut self, bytes: &[u8]) {
        let Self { world, pipe } = self;
        let written = async { timeout(TIMEOUT, pipe.write_all(bytes)).await };
        world
            .runtime
            .block_on(written)
            .expect("the server reads")
            .expect("the connection is open");
    }

    fn read_bytes(&mut self, length: usize) -> Vec<u8> {
        let Self { world, pipe } = self;
        let mut bytes = vec![0; length];
        let read = async { timeout(TIMEOUT, pipe.read_exact(&mut bytes)).await };
        world
            .runtime
            .block_on(read)
            .expect("the server sends")
            .expect("the connection is open");
        bytes
    }

    /// Waits until the server closes the socket, and returns the code. Skips the events that were
    /// already on their way. Pings get no response, because the connection may be gone.
    pub(super) fn close_code(&mut self) -> u16 {
        let mut head = self.read_bytes(2);
        while head[0] != CLOSE {
            let length = self.payload_length(head[1]);
            if length > 0 {
                self.read_bytes(length);
            }
            head = self.read_bytes(2);
        }
        assert_eq!(head, [CLOSE, 2]);
        let code = self.read_bytes(2);
        u16::from_be_bytes([code[0], code[1]])
    }

    /// Responds to pings until the next message starts, and returns the length of the message's
    /// payload.
    fn begin_message(&mut self) -> usize {
        let mut head = self.read_bytes(2);
        while head == [PING, 0] {
            self.write(&PONG);
            head = self.read_bytes(2);
        }
        assert_eq!(head[0], TEXT, "{head:?}");
        self.payload_length(head[1])
    }

    /// Returns the length of the payload of a frame with this second byte.
    fn payload_length(&mut self, length_byte: u8) -> usize {
        if length_byte < EXTENDED_LENGTH {
            return length_byte.into();
        }
        let length = self.read_bytes(2);
        u16::from_be_bytes([length[0], length[1]]).into()
    }

    /// Reads a message's payload.
    fn finish_message(&mut self, length: usize) -> Value {
        serde_json::from_slice(&self.read_bytes(length)).expect("the content is valid JSON")
    }

    pub(super) fn message(&mut self) -> Value {
        let length = self.begin_message();
        self.finish_message(length)
    }
}

/// Fills a log segment with chunks that no file references.
fn fill_segment(store: &LogStore) {
    for _ in 0..=SEGMENT_BYTES as usize / CHUNK_BYTES {
        let chunk = random(CHUNK_BYTES);
        store
            .put(&store.lease(), &ChunkId::from_body(&chunk), &chunk)
            .expect("the chunk is stored");
    }
}

#[test]
fn slow_client_is_told_to_resync() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let log_settings = log::LogSettings {
        segment_bytes: SEGMENT_BYTES,
        ..Default::default()
    };
    // A long interval, so that the client never times out.
    let heartbeat_interval = Duration::from_secs(3600);
    let (world, store) = World::on_disk(folder.path(), log_settings, |settings| ApiSettings {
        heartbeat_interval,
        ..settings
    });
    let mut reader = SocketReader::open(&world, &caller(&world, "ann"));

    world.folder(ROOT, "first");
    // The rest of this message does not fit in the connection's buffer, so the server is blocked.
    let rest = reader.begin_message();
    assert!(rest > PIPE_BYTES, "{rest}");
    for number in 0..MISSED {
        world.folder(ROOT, &format!("missed {number}"));
        fill_segment(&store);
    }
    // Compaction drops the events after the first one from the log.
    store
        .collect(|_| Ok(0), &mut |_| ())
        .expect("the log is compacted");

    // The server has buffered nothing for the client except the message that it was sending.
    assert_eq!(reader.finish_message(rest)["events"][0]["path"], "first");
    let missed = reader.message();
    assert_eq!(
        (&missed["events"], &missed["resync"]),
        (&json!([]), &json!(true))
    );
    world.folder(ROOT, "later");
    let later = reader.message();
    assert_eq!(
        (&later["events"][0]["path"], &later["resync"]),
        (&json!("later"), &json!(false))
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn client_stays_connected_during_a_slow_send() {
    // The server disconnects a client that is silent for three heartbeats. One second is long
    // enough that a busy machine is unlikely to stall the client for that long.
    let heartbeat_interval = Duration::from_secs(1);
    let world = World::with(|settings| ApiSettings {
        heartbeat_interval,
        ..settings
    });
    let mut reader = SocketReader::open(&world, &caller(&world, "ann"));
    world.folder(ROOT, "first");
    let rest = reader.begin_message();
    // Sending this message takes longer than a client may stay silent.
    world
        .runtime
        .block_on(async { tokio::time::sleep(4 * heartbeat_interval).await });
    assert_eq!(reader.finish_message(rest)["events"][0]["path"], "first");
    world.folder(ROOT, "later");
    assert_eq!(reader.message()["events"][0]["path"], "later");
}
