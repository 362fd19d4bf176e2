//! A client that opens the WebSocket of a project, and reads its events too slowly.

use super::caller;
use crate::support::{PATIENCE, World, handshake, random};
use larder_api::ApiSettings;
use larder_core::{ChunkId, NodeId};
use larder_store::ChunkStore;
use larder_store::log::{self, LogStore};
use larder_team::Caller;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

const ROOT: NodeId = NodeId::ROOT;
/// What the connection holds, in bytes: less than one event.
const PIPE_BYTES: usize = 64;
/// The length of the log's segments, which the feed loses as a whole.
const SEGMENT_BYTES: u32 = 1 << 20;
const CHUNK_BYTES: usize = 100 << 10;
/// Events that the client misses, each in a segment of its own.
const MISSED: usize = 3;
/// The first bytes of a text and of a ping. Source: RFC 6455 § 5.2.
const TEXT: u8 = 0x81;
const PING: u8 = 0x89;
/// What a client answers to a ping: an empty pong, with zeros as its mask.
const PONG: [u8; 6] = [0x8a, 0x80, 0, 0, 0, 0];
/// The length that stands for one of 16 bits after it.
const LONG: u8 = 126;

/// A client that decides when it reads.
pub(super) struct Reader<'a> {
    world: &'a World,
    pipe: DuplexStream,
}

impl<'a> Reader<'a> {
    /// Opens the WebSocket of `home`.
    pub(super) fn open(world: &'a World, by: &Caller) -> Self {
        Self::open_at(world, by, "/api/projects/home/ws")
    }

    /// Opens the WebSocket at `path`.
    pub(super) fn open_at(world: &'a World, by: &Caller, path: &str) -> Self {
        let (pipe, served) = duplex(PIPE_BYTES);
        world.serve(served, by);
        let mut reader = Self { world, pipe };
        reader.write(handshake(path).as_bytes());
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.extend(reader.bytes(1));
        }
        assert!(head.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&head));
        reader
    }

    fn write(&mut self, bytes: &[u8]) {
        let Self { world, pipe } = self;
        let written = async { timeout(PATIENCE, pipe.write_all(bytes)).await };
        world.runtime.block_on(written).expect("the server reads").expect("the connection is open");
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        let Self { world, pipe } = self;
        let mut bytes = vec![0; length];
        let read = async { timeout(PATIENCE, pipe.read_exact(&mut bytes)).await };
        world.runtime.block_on(read).expect("the server sends").expect("the connection is open");
        bytes
    }

    /// Answers pings until the next message begins, and returns the length of its rest.
    fn begin(&mut self) -> usize {
        let mut head = self.bytes(2);
        while head == [PING, 0] {
            self.write(&PONG);
            head = self.bytes(2);
        }
        assert_eq!(head[0], TEXT, "{head:?}");
        if head[1] < LONG {
            return head[1].into();
        }
        let length = self.bytes(2);
        u16::from_be_bytes([length[0], length[1]]).into()
    }

    /// Reads the rest of a message.
    fn finish(&mut self, length: usize) -> Value {
        serde_json::from_slice(&self.bytes(length)).expect("the content is valid JSON")
    }

    pub(super) fn message(&mut self) -> Value {
        let length = self.begin();
        self.finish(length)
    }
}

/// Fills a segment of the log with content that no file has.
fn fill_segment(store: &LogStore) {
    for _ in 0..=SEGMENT_BYTES as usize / CHUNK_BYTES {
        let chunk = random(CHUNK_BYTES);
        store.put(&store.lease(), &ChunkId::from_body(&chunk), &chunk).expect("the chunk is stored");
    }
}

#[test]
fn a_client_that_reads_too_slowly_has_to_list_again() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let short = log::LogSettings { segment_bytes: SEGMENT_BYTES, ..Default::default() };
    // The client never counts as gone.
    let heartbeat = Duration::from_secs(3600);
    let (world, store) =
        World::on_disk(folder.path(), short, |settings| ApiSettings { heartbeat, ..settings });
    let mut reader = Reader::open(&world, &caller(&world, "ann"));

    world.folder(ROOT, "first");
    // The rest of this message does not fit into the connection, so the server cannot go on.
    let rest = reader.begin();
    assert!(rest > PIPE_BYTES, "{rest}");
    for number in 0..MISSED {
        world.folder(ROOT, &format!("missed {number}"));
        fill_segment(&store);
    }
    // The log no longer has the events after the first one.
    store.collect(|_| Ok(0), &mut |_| ()).expect("the log is compacted");

    // The server has kept nothing for the client but the message that it was sending.
    assert_eq!(reader.finish(rest)["events"][0]["path"], "first");
    let missed = reader.message();
    assert_eq!((&missed["events"], &missed["resync"]), (&json!([]), &json!(true)));
    world.folder(ROOT, "later");
    let later = reader.message();
    assert_eq!((&later["events"][0]["path"], &later["resync"]), (&json!("later"), &json!(false)));
}

#[test]
fn a_client_stays_connected_while_events_take_long() {
    // A busy machine may stop the client, but hardly for the three heartbeats that it may be silent.
    let heartbeat = Duration::from_secs(1);
    let world = World::with(|settings| ApiSettings { heartbeat, ..settings });
    let mut reader = Reader::open(&world, &caller(&world, "ann"));
    world.folder(ROOT, "first");
    let rest = reader.begin();
    // The server sends this message for longer than a client may be silent.
    world.runtime.block_on(async { tokio::time::sleep(4 * heartbeat).await });
    assert_eq!(reader.finish(rest)["events"][0]["path"], "first");
    world.folder(ROOT, "later");
    assert_eq!(reader.message()["events"][0]["path"], "later");
}
