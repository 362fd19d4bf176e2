//! Tests malicious host devices over real connections. A reader never receives unverified data, and
//! never waits for the host of a different file.

use super::{HostDevice, announce, create};
use crate::support::{TIMEOUT, World, frames, handshake};
use larder_api_common::ApiSettings;
use larder_core::{ChunkId, ErrorKind, Extent, KeepHosted, ManifestRoot};
use larder_device_proto::{ChunkCall, ChunkReply};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpListener;

/// The first byte of a binary WebSocket frame. `MASKED_AND_LONG` is the second byte of a masked
/// frame with a 64-bit length. Source: RFC 6455 § 5.2.
const BINARY: u8 = 0x82;
const MASKED_AND_LONG: u8 = 0xff;

/// Returns a server that sends no heartbeats and never times out a silent device.
fn world_without_timeouts() -> World {
    World::with(|settings| ApiSettings {
        heartbeat_interval: Duration::from_secs(3600),
        ..settings
    })
}

/// A device connection that sends whatever bytes the test provides.
struct RawDevice(TcpStream);

impl RawDevice {
    fn connect(world: &World, host: &HostDevice) -> Self {
        let listener = world
            .runtime
            .block_on(TcpListener::bind("127.0.0.1:0"))
            .expect("a port is free");
        let address = listener.local_addr().expect("the address is known");
        let mut device = Self(TcpStream::connect(address).expect("the client connects"));
        device
            .0
            .set_read_timeout(Some(TIMEOUT))
            .expect("timeout was set");
        let (served, _) = world
            .runtime
            .block_on(listener.accept())
            .expect("the client connects");
        world.serve(served, &host.caller);
        device.send(handshake("/api/v1/projects/home/holder").as_bytes());
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.extend(device.read_bytes(1));
        }
        assert!(
            head.starts_with(b"HTTP/1.1 101 "),
            "{}",
            String::from_utf8_lossy(&head)
        );
        device
    }

    fn read_bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).expect("the server sends");
        bytes
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the connection is open");
    }

    /// Waits for a single-chunk request and returns the request's number.
    fn next_request(&mut self) -> u32 {
        loop {
            let head = self.read_bytes(2);
            // Both this request and a heartbeat are short enough for a one-byte length.
            let body = self.read_bytes(head[1].into());
            if head[0] == BINARY {
                return ChunkCall::decode(&body).expect("the call is valid").number;
            }
        }
    }

    /// Waits for the server to close the connection. Returns false if it stays open.
    fn wait_for_close(mut self) -> bool {
        match self.0.read_to_end(&mut Vec::new()) {
            Ok(_) => true,
            Err(e) => e.kind() == io::ErrorKind::ConnectionReset,
        }
    }
}

/// Returns the frame header for a message of `length` bytes. The mask is zero, so the payload is
/// unchanged.
fn frame_header(length: u64) -> Vec<u8> {
    [
        &[BINARY, MASKED_AND_LONG][..],
        &length.to_be_bytes(),
        &[0; 4],
    ]
    .concat()
}

/// Returns a message that responds to request `number` with a chunk.
fn reply(number: u32, body: &[u8]) -> Vec<u8> {
    let reply = ChunkReply {
        number,
        index: 0,
        is_compressed: false,
        body: body.to_vec().into(),
    }
    .encode();
    [frame_header(reply.len() as u64), reply].concat()
}

#[test]
fn slow_chunk_delays_only_its_own_reader() {
    let world = world_without_timeouts();
    let slow = HostDevice::with_file(&world, "slow", KeepHosted::Never);
    let other = HostDevice::with_file(&world, "other", KeepHosted::Never);
    other.serve(&world, |body, _| body.to_vec());
    let mut device = RawDevice::connect(&world, &slow);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| slow.read(&world));
        let mut wrong = slow.body.clone();
        wrong[0] ^= 1;
        let message = reply(device.next_request(), &wrong);
        let (all_but_last, last) = message.split_at(message.len() - 1);
        device.send(all_but_last);
        assert_eq!(frames(&other.read(&world).body), [Some(other.body.clone())]);
        assert!(!reader.is_finished(), "the chunk is not complete");
        device.send(last);
        // The chunk was corrupt, so the server requests it again.
        let again = device.next_request();
        device.send(&reply(again, &slow.body));
        let response = reader.join().expect("no panic");
        assert_eq!(frames(&response.body), [Some(slow.body.clone())]);
    });
}

#[test]
fn a_device_that_sends_too_much_is_cut_off() {
    let world = world_without_timeouts();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let requests = host.serve(&world, |body, _| body.to_vec());
    let [first, second] = [(); 2].map(|()| RawDevice::connect(&world, &host));
    let unsolicited = reply(u32::MAX, &host.body);
    let endless = frame_header(u64::MAX >> 1);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| host.read(&world));
        // The most recent connection is used first.
        for (mut device, sent) in [(second, unsolicited), (first, endless)] {
            device.next_request();
            device.send(&sent);
            assert!(device.wait_for_close());
        }
        let response = reader.join().expect("no panic");
        assert_eq!(frames(&response.body), [Some(host.body.clone())]);
    });
    assert_eq!(requests.load(Ordering::Relaxed), 1);
}

#[test]
fn content_that_contradicts_its_manifest_is_corrupt() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    host.serve(&world, |body, _| body.to_vec());
    let length = host.body.len() as u64;
    // The chunk is shorter or longer than declared, or is not the manifest page that it is declared
    // to be.
    for (len_bytes, depth) in [(length + 1, 0), (length - 1, 0), (length, 1)] {
        let extents = vec![Extent {
            id: ChunkId::from_body(&host.body),
            len_bytes,
        }];
        let root = ManifestRoot {
            size_bytes: len_bytes,
            allocated_bytes: len_bytes,
            depth,
            extents,
        };
        let id = world.drive.catalog().new_id().expect("an id is reserved");
        assert_eq!(
            announce(&world, &host.device, id, &root, KeepHosted::Never).status,
            204
        );
        let file = create(&world, &format!("{len_bytes} {depth}"), id, root);
        let read = world
            .drive
            .reader(&file)
            .and_then(|reader| reader.read(0, usize::MAX));
        assert_eq!(
            read.expect_err("no bytes").kind(),
            ErrorKind::Corrupt,
            "{len_bytes} {depth}"
        );
    }
}
