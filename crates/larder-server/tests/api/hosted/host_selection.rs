//! Tests which host device the server uses when several have a file, including after one has sent
//! wrong content.

use super::{HOME, HostDevice, create, manifest_root, register_device, report};
use crate::support::{World, frames, random};
use larder_core::{ChunkId, KeepHosted, ManifestRoot, NodeId};
use larder_device_proto::{ChunkReply, HostedFile};
use larder_services::{Caller, NewTransfer, ProjectAction, retry};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

/// The four-chunk file `film`, which two devices have published.
struct Video {
    chunks: Vec<Vec<u8>>,
    root: ManifestRoot,
    node: NodeId,
    /// The credentials and caller of each device.
    devices: [(String, Caller); 2],
}

impl Video {
    fn new(world: &World) -> Self {
        let chunks: Vec<Vec<u8>> = (0..4).map(|_| random(70_000)).collect();
        let length = chunks.concat().len() as u64;
        let extents = chunks
            .iter()
            .flat_map(|chunk| manifest_root(chunk).extents)
            .collect();
        let root = ManifestRoot {
            size_bytes: length,
            allocated_bytes: length,
            depth: 0,
            extents,
        };
        let node = world.drive.catalog().new_id().expect("an id is reserved");
        let film = Self {
            chunks,
            root,
            node,
            devices: [(); 2].map(|()| register_device(world)),
        };
        film.devices
            .iter()
            .for_each(|(device, _)| film.publish(world, device));
        create(world, "film", node, film.root.clone());
        film
    }

    fn publish(&self, world: &World, device: &str) {
        let hash = Some(ChunkId::from_body(&self.chunks.concat()));
        let file = HostedFile {
            node: self.node,
            root: self.root.clone(),
            hash,
        };
        assert_eq!(report(world, device, file, KeepHosted::Never).status, 204);
    }
}

/// Connects a device that has `chunks`. Returns a counter of the chunks that it sends.
fn connect(world: &World, device: &Caller, chunks: &[Vec<u8>]) -> Arc<AtomicUsize> {
    let (connection, mut calls) = world
        .services
        .hosts()
        .connect(device, HOME)
        .expect("the device connects");
    let sent = Arc::new(AtomicUsize::new(0));
    let count = sent.clone();
    let chunks = chunks.to_vec();
    world.runtime.spawn(async move {
        while let Some(call) = calls.recv().await {
            for (index, id) in (0..).zip(call.ids) {
                let chunk = chunks
                    .iter()
                    .find(|chunk| ChunkId::from_body(chunk) == id)
                    .expect("the chunk is known");
                let reply = ChunkReply {
                    number: call.number,
                    index,
                    is_compressed: false,
                    body: chunk.clone().into(),
                };
                count.fetch_add(1, Ordering::Relaxed);
                let slot = connection.acquire_slot().await;
                connection
                    .receive(reply, slot)
                    .expect("the chunk was requested");
            }
        }
    });
    sent
}

#[test]
fn a_device_that_sent_wrong_content_is_not_asked_again() {
    let world = World::new();
    let film = Video::new(&world);
    let Video {
        chunks,
        node,
        devices,
        ..
    } = &film;
    let length = film.root.size_bytes;
    let sent = devices
        .each_ref()
        .map(|(_, caller)| connect(&world, caller, chunks));
    let ids = devices
        .each_ref()
        .map(|(_, caller)| json!(caller.token().expect("the caller is a device").id));

    let reader = world.device("vic");
    let headers = [
        ("Authorization", reader.as_str()),
        ("Content-Type", "application/json"),
    ];
    let send = |method: &str, path: &str, body: Value| {
        world
            .send(method, path, &headers, body.to_string().as_bytes())
            .json()
    };
    let request = || {
        send(
            "POST",
            "/api/projects/home/files/download",
            json!({ "file_path": "film" }),
        )
    };
    // Reads a chunk, and returns the number of chunks that each device has sent so far.
    let read = |chunk: &Vec<u8>| {
        let response = world.chunks(&reader, *node, &[ChunkId::from_body(chunk)]);
        assert_eq!(frames(&response.body), [Some(chunk.clone())]);
        sent.each_ref().map(|sent| sent.load(Ordering::Relaxed))
    };
    let requested = request();
    let id = requested["download_id"].as_str().expect("there is an id");
    // Reports that the whole file was received, but with the wrong hash.
    let report_wrong_hash = || {
        let hash = "0".repeat(64);
        let change =
            json!({ "action": "progress", "bytes_transferred": length, "file_hash": hash });
        send(
            "PATCH",
            &format!("/api/projects/home/transfers/{id}"),
            change,
        )
    };

    // The device that reported the file last is tried first.
    assert_eq!(requested["transfer_info"]["source_device_id"], ids[1]);
    assert_eq!(read(&chunks[0]), [0, 1]);
    let rejected = report_wrong_hash();
    assert_eq!(
        (&rejected["status"], &rejected["source_device"]),
        (&json!("pending"), &ids[0])
    );
    assert_eq!(read(&chunks[1]), [1, 1]);
    // The source stays the same after both devices report the file again.
    for (device, _) in devices {
        film.publish(&world, device);
        let again = request();
        let source = &again["transfer_info"]["source_device_id"];
        assert_eq!((&again["download_id"], source), (&json!(id), &ids[0]));
    }
    assert_eq!(read(&chunks[2]), [2, 1]);

    let failed = report_wrong_hash();
    assert_eq!(
        (&failed["status"], &failed["error_message"]),
        (
            &json!("failed"),
            &json!("the received content has a different hash")
        )
    );
    assert_eq!(
        read(&chunks[3]),
        [2, 2],
        "later readers get the file from the first device again"
    );
}

#[test]
fn chunk_is_not_reported_lost_while_an_unresponsive_host_may_have_it() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let (_connection, calls) = world
        .services
        .hosts()
        .connect(&host.caller, HOME)
        .expect("the device connects");
    // Requests on this connection fail.
    drop(calls);
    let (sender, asked) = channel();
    host.second_host(&world).serve(&world, move |_, _| {
        // Sending fails only at the end of the test, when the receiver has been dropped.
        let _ = sender.send(());
        Vec::new()
    });
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| host.read(&world));
        asked.recv().expect("the other device is asked first");
        host.serve(&world, |body, _| body.to_vec());
        let response = reader.join().expect("no panic");
        assert_eq!(frames(&response.body), [Some(host.body.clone())]);
    });
}

#[test]
fn open_transfers_are_not_read_for_each_chunk() {
    const OPEN_TRANSFERS: u64 = 900;
    let world = World::new();
    let film = Video::new(&world);
    film.devices
        .iter()
        .for_each(|(_, device)| _ = connect(&world, device, &film.chunks));
    let vic = Caller::operator("vic");
    let project = world
        .services
        .access()
        .open_project(&vic, "home", ProjectAction::Read)
        .expect("a member may read");
    let node = world.drive.node(film.node).expect("the film is there");
    let request = || {
        let new = NewTransfer {
            node: node.clone(),
            path: "film".to_owned(),
            hash: None,
            device: None,
            priority: None,
            deadline: None,
        };
        let new = world
            .services
            .transfers()
            .new_transfer(&vic, &project, &new)
            .expect("the film is there");
        retry(|| world.services.transfers().request(&new)?.commit())
            .expect("the transfer is stored");
    };
    (0..OPEN_TRANSFERS).for_each(|_| request());

    let reader = world.device("vic");
    // Reads a chunk, and returns the number of items that the server read from its store to serve
    // it.
    let read = |chunk: &Vec<u8>| {
        let before = world.faults.items_read();
        let response = world.chunks(&reader, film.node, &[ChunkId::from_body(chunk)]);
        assert_eq!(frames(&response.body), [Some(chunk.clone())]);
        world.faults.items_read() - before
    };
    assert!(
        read(&film.chunks[0]) > OPEN_TRANSFERS,
        "the first request reads all of them"
    );
    request();
    for chunk in &film.chunks[1..] {
        let items = read(chunk);
        assert!(items < OPEN_TRANSFERS / 4, "{items} items for a chunk");
    }
}
