//! Devices that hold contents and do harm, over real connections. No reader gets what was not verified, or
//! waits for the device of another file.

use super::{Owner, create, hold};
use crate::support::{PATIENCE, World, frames, handshake};
use larder_api::ApiSettings;
use larder_core::{ChunkId, ErrorKind, Extent, Head, KeepHeld};
use larder_protocol::{ChunkCall, ChunkReply};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpListener;

/// The first byte of a binary message, and the second one of a message with a mask and a length of 64 bits.
/// Source: RFC 6455 § 5.2.
const BINARY: u8 = 0x82;
const MASKED_AND_LONG: u8 = 0xff;

/// A server that sends no heartbeats, and never takes a silent device for gone.
fn patient_world() -> World {
    World::with(|settings| ApiSettings { heartbeat: Duration::from_secs(3600), ..settings })
}

/// The connection of a device that sends what a test gives it.
struct Device(TcpStream);

impl Device {
    fn connect(world: &World, owner: &Owner) -> Self {
        let listener = world.runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port is free");
        let address = listener.local_addr().expect("the address is known");
        let mut device = Self(TcpStream::connect(address).expect("the client connects"));
        device.0.set_read_timeout(Some(PATIENCE)).expect("timeout was set");
        let (served, _) = world.runtime.block_on(listener.accept()).expect("the client connects");
        world.serve(served, &owner.caller);
        device.send(handshake("/api/v1/projects/home/holder").as_bytes());
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.extend(device.bytes(1));
        }
        assert!(head.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&head));
        device
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes).expect("the server sends");
        bytes
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the connection is open");
    }

    /// Waits for a request for one chunk, and returns its number.
    fn called(&mut self) -> u32 {
        loop {
            let head = self.bytes(2);
            // Such a request is short, and so is a heartbeat.
            let body = self.bytes(head[1].into());
            if head[0] == BINARY {
                return ChunkCall::decode(&body).expect("the call is valid").number;
            }
        }
    }

    /// Returns true once the server has closed the connection, and false if it does not.
    fn ends(mut self) -> bool {
        match self.0.read_to_end(&mut Vec::new()) {
            Ok(_) => true,
            Err(e) => e.kind() == io::ErrorKind::ConnectionReset,
        }
    }
}

/// Returns the beginning of a message of `length` bytes. Its mask changes none of them.
fn beginning(length: u64) -> Vec<u8> {
    [&[BINARY, MASKED_AND_LONG][..], &length.to_be_bytes(), &[0; 4]].concat()
}

/// Returns the message that answers call `number` with a chunk.
fn reply(number: u32, body: &[u8]) -> Vec<u8> {
    let reply = ChunkReply { number, index: 0, body: body.to_vec().into() }.encode();
    [beginning(reply.len() as u64), reply].concat()
}

#[test]
fn a_chunk_that_drips_in_delays_only_its_own_reader() {
    let world = patient_world();
    let slow = Owner::of(&world, "slow", KeepHeld::Never);
    let other = Owner::of(&world, "other", KeepHeld::Never);
    other.serve(&world, |body, _| body.to_vec());
    let mut device = Device::connect(&world, &slow);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| slow.read(&world));
        let mut wrong = slow.body.clone();
        wrong[0] ^= 1;
        let message = reply(device.called(), &wrong);
        let (most, last) = message.split_at(message.len() - 1);
        device.send(most);
        assert_eq!(frames(&other.read(&world).body), [Some(other.body.clone())]);
        assert!(!reader.is_finished(), "the chunk is not complete");
        device.send(last);
        // It was wrong, so the server requests it again.
        let again = device.called();
        device.send(&reply(again, &slow.body));
        let answer = reader.join().expect("no panic");
        assert_eq!(frames(&answer.body), [Some(slow.body.clone())]);
    });
}

#[test]
fn a_device_that_sends_too_much_is_cut_off() {
    let world = patient_world();
    let owner = Owner::new(&world, KeepHeld::Never);
    let asked = owner.serve(&world, |body, _| body.to_vec());
    let [first, second] = [(); 2].map(|()| Device::connect(&world, &owner));
    let unasked = reply(u32::MAX, &owner.body);
    let endless = beginning(u64::MAX >> 1);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| owner.read(&world));
        // The last connection is used first.
        for (mut device, sent) in [(second, unasked), (first, endless)] {
            device.called();
            device.send(&sent);
            assert!(device.ends());
        }
        let answer = reader.join().expect("no panic");
        assert_eq!(frames(&answer.body), [Some(owner.body.clone())]);
    });
    assert_eq!(asked.load(Ordering::Relaxed), 1);
}

#[test]
fn a_content_with_a_wrong_description_is_not_read() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    owner.serve(&world, |body, _| body.to_vec());
    let length = owner.body.len() as u64;
    // The chunk is shorter, or longer, or not the list of chunks that it should be.
    for (len_bytes, depth) in [(length + 1, 0), (length - 1, 0), (length, 1)] {
        let extents = vec![Extent { id: ChunkId::from_body(&owner.body), len_bytes }];
        let head = Head { size_bytes: len_bytes, allocated_bytes: len_bytes, depth, extents };
        let id = world.drive.catalog().new_id().expect("an id is reserved");
        assert_eq!(hold(&world, &owner.device, id, &head, KeepHeld::Never).status, 204);
        let file = create(&world, &format!("{len_bytes} {depth}"), id, head);
        let read = world.drive.reader(&file).and_then(|reader| reader.read(0, usize::MAX));
        assert_eq!(read.expect_err("no bytes").kind(), ErrorKind::Corrupt, "{len_bytes} {depth}");
    }
}
