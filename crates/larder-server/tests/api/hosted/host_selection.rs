//! Files that several devices have: which one is asked, also after it has sent wrong content.

use super::{HOME, Owner, create, head_of, registered, report};
use crate::support::{World, frames, random};
use larder_core::{ChunkId, Head, KeepHeld, NodeId};
use larder_protocol::{ChunkReply, HeldFile};
use larder_team::{Caller, NewTransfer, ProjectAction, retry};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

/// The file `film` of four chunks, which two devices have published.
struct Film {
    chunks: Vec<Vec<u8>>,
    head: Head,
    node: NodeId,
    /// The credentials of the devices, and who they are.
    devices: [(String, Caller); 2],
}

impl Film {
    fn new(world: &World) -> Self {
        let chunks: Vec<Vec<u8>> = (0..4).map(|_| random(70_000)).collect();
        let length = chunks.concat().len() as u64;
        let extents = chunks.iter().flat_map(|chunk| head_of(chunk).extents).collect();
        let head = Head { size_bytes: length, allocated_bytes: length, depth: 0, extents };
        let node = world.drive.catalog().new_id().expect("an id is reserved");
        let film = Self { chunks, head, node, devices: [(); 2].map(|()| registered(world)) };
        film.devices.iter().for_each(|(device, _)| film.publish(world, device));
        create(world, "film", node, film.head.clone());
        film
    }

    fn publish(&self, world: &World, device: &str) {
        let hash = Some(ChunkId::from_body(&self.chunks.concat()));
        let file = HeldFile { node: self.node, head: self.head.clone(), hash };
        assert_eq!(report(world, device, file, KeepHeld::Never).status, 204);
    }
}

/// Connects a device that has these chunks. Returns the number of those that it has sent.
fn connect(world: &World, device: &Caller, chunks: &[Vec<u8>]) -> Arc<AtomicUsize> {
    let (connection, mut calls) = world.team.holders().connect(device, HOME).expect("the device connects");
    let sent = Arc::new(AtomicUsize::new(0));
    let count = sent.clone();
    let chunks = chunks.to_vec();
    world.runtime.spawn(async move {
        while let Some(call) = calls.recv().await {
            for (index, id) in (0..).zip(call.ids) {
                let chunk =
                    chunks.iter().find(|chunk| ChunkId::from_body(chunk) == id).expect("the chunk is known");
                let reply = ChunkReply { number: call.number, index, body: chunk.clone().into() };
                count.fetch_add(1, Ordering::Relaxed);
                let slot = connection.slot().await;
                connection.receive(reply, slot).expect("the chunk was requested");
            }
        }
    });
    sent
}

#[test]
fn a_device_that_sent_wrong_content_is_not_asked_again() {
    let world = World::new();
    let film = Film::new(&world);
    let Film { chunks, node, devices, .. } = &film;
    let length = film.head.size_bytes;
    let sent = devices.each_ref().map(|(_, caller)| connect(&world, caller, chunks));
    let ids = devices.each_ref().map(|(_, caller)| json!(caller.token().expect("the caller is a device").id));

    let reader = world.device("vic");
    let headers = [("Authorization", reader.as_str()), ("Content-Type", "application/json")];
    let send = |method: &str, path: &str, body: Value| {
        world.send(method, path, &headers, body.to_string().as_bytes()).json()
    };
    let request = || send("POST", "/api/projects/home/files/download", json!({ "file_path": "film" }));
    // Reads a chunk, and returns how many each device has sent.
    let read = |chunk: &Vec<u8>| {
        let answer = world.chunks(&reader, *node, &[ChunkId::from_body(chunk)]);
        assert_eq!(frames(&answer.body), [Some(chunk.clone())]);
        sent.each_ref().map(|sent| sent.load(Ordering::Relaxed))
    };
    let requested = request();
    let id = requested["download_id"].as_str().expect("there is an id");
    // Reports that the whole file has arrived, with another hash.
    let arrive_wrong = || {
        let hash = "0".repeat(64);
        let change = json!({ "action": "progress", "bytes_transferred": length, "file_hash": hash });
        send("PATCH", &format!("/api/projects/home/transfers/{id}"), change)
    };

    // The last device that reported the file is asked first.
    assert_eq!(requested["transfer_info"]["source_device_id"], ids[1]);
    assert_eq!(read(&chunks[0]), [0, 1]);
    let rejected = arrive_wrong();
    assert_eq!((&rejected["status"], &rejected["source_device"]), (&json!("pending"), &ids[0]));
    assert_eq!(read(&chunks[1]), [1, 1]);
    // That also holds after both have reported the file again.
    for (device, _) in devices {
        film.publish(&world, device);
        let again = request();
        let source = &again["transfer_info"]["source_device_id"];
        assert_eq!((&again["download_id"], source), (&json!(id), &ids[0]));
    }
    assert_eq!(read(&chunks[2]), [2, 1]);

    let failed = arrive_wrong();
    assert_eq!(
        (&failed["status"], &failed["error_message"]),
        (&json!("failed"), &json!("what arrived has another hash"))
    );
    assert_eq!(read(&chunks[3]), [2, 2], "later readers get the file from the first device again");
}

#[test]
fn a_chunk_is_not_gone_while_a_silent_device_may_have_it() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    let (_connection, calls) =
        world.team.holders().connect(&owner.caller, HOME).expect("the device connects");
    // Requests on this connection fail.
    drop(calls);
    let (sender, asked) = channel();
    owner.other(&world).serve(&world, move |_, _| {
        // Fails only at the end of the test.
        let _ = sender.send(());
        Vec::new()
    });
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| owner.read(&world));
        asked.recv().expect("the other device is asked first");
        owner.serve(&world, |body, _| body.to_vec());
        let answer = reader.join().expect("no panic");
        assert_eq!(frames(&answer.body), [Some(owner.body.clone())]);
    });
}

#[test]
fn open_transfers_are_not_read_for_each_chunk() {
    const OPEN: u64 = 900;
    let world = World::new();
    let film = Film::new(&world);
    film.devices.iter().for_each(|(_, device)| _ = connect(&world, device, &film.chunks));
    let vic = Caller::operator("vic");
    let entered = world.team.access().enter(&vic, "home", ProjectAction::Read).expect("a member may read");
    let node = world.drive.node(film.node).expect("the film is there");
    let request = || {
        let new = NewTransfer {
            node: node.clone(),
            path: "film".to_owned(),
            hash: None,
            device: None,
            priority: None,
            ends: None,
        };
        let new = world.team.transfers().new_transfer(&vic, &entered, &new).expect("the film is there");
        retry(|| world.team.transfers().request(&new)?.commit()).expect("the transfer is stored");
    };
    (0..OPEN).for_each(|_| request());

    let reader = world.device("vic");
    // Reads a chunk, and returns how much the server has read for it.
    let read = |chunk: &Vec<u8>| {
        let before = world.faults.items_read();
        let answer = world.chunks(&reader, film.node, &[ChunkId::from_body(chunk)]);
        assert_eq!(frames(&answer.body), [Some(chunk.clone())]);
        world.faults.items_read() - before
    };
    assert!(read(&film.chunks[0]) > OPEN, "the first request reads all of them");
    request();
    for chunk in &film.chunks[1..] {
        let items = read(chunk);
        assert!(items < OPEN / 4, "{items} items for a chunk");
    }
}
