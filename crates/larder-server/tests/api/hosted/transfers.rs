//! Tests transfers of device-hosted files: where the content comes from, and how the transfers
//! finish.

use super::{HOME, HostDevice};
use crate::support::World;
use larder_core::{ChunkId, KeepHosted};
use larder_device_proto::WireHostState;
use serde_json::{Value, json};

/// A device that has requested the file `film`.
struct Receiver<'a> {
    world: &'a World,
    device: String,
    /// The API path of the transfer.
    transfer_path: String,
    /// The device that sends the file.
    source: Value,
}

impl<'a> Receiver<'a> {
    fn new(world: &'a World) -> Self {
        let device = world.device("vic");
        let mut receiver = Self {
            world,
            device,
            transfer_path: String::new(),
            source: Value::Null,
        };
        receiver.request();
        receiver
    }

    /// Requests the file. May be called again to repeat the request.
    fn request(&mut self) {
        let path = "/api/projects/home/files/download";
        let requested = self.send("POST", path, json!({ "file_path": "film" }).to_string());
        let id = requested["download_id"].as_str().expect("there is an id");
        self.transfer_path = format!("/api/projects/home/transfers/{id}");
        self.source = requested["transfer_info"]["source_device_id"].clone();
    }

    fn send(&self, method: &str, path: &str, body: String) -> Value {
        let headers = [
            ("Authorization", self.device.as_str()),
            ("Content-Type", "application/json"),
        ];
        self.world
            .send(method, path, &headers, body.as_bytes())
            .json()
    }

    fn change(&self, change: Value) -> Value {
        self.send("PATCH", &self.transfer_path, change.to_string())
    }
}

#[test]
fn full_disk_on_the_receiver_does_not_blame_the_host() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let connect = |host: &HostDevice| {
        world
            .services
            .hosts()
            .connect(&host.caller, HOME)
            .expect("the device connects")
    };
    let _connections = [&host, &host.second_host(&world)].map(connect);
    let mut receiver = Receiver::new(&world);
    let source = receiver.source.clone();
    assert!(source.is_string(), "{source}");
    let failed = receiver.change(json!({ "action": "fail", "error_message": "the disk is full" }));
    assert_eq!(
        (&failed["status"], &failed["error_message"]),
        (&json!("failed"), &json!("the disk is full"))
    );
    receiver.request();
    assert_eq!(
        (&failed["source_device"], &receiver.source),
        (&source, &source)
    );
}

#[test]
fn transfer_resumes_once_the_server_has_the_file() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let receiver = Receiver::new(&world);
    assert_eq!(receiver.source, Value::Null, "the host device is offline");
    let report = |bytes: usize| {
        receiver.change(json!({ "action": "progress", "bytes_transferred": bytes }))["status"]
            .clone()
    };
    assert_eq!(report(1000), "pending", "the receiver had this part before");
    let chunks = world.drive.chunks();
    chunks
        .put(&chunks.lease(), &ChunkId::from_body(&host.body), &host.body)
        .expect("the chunk is stored");
    assert_eq!(report(2000), "in_progress");
    assert_eq!(report(host.body.len()), "completed");
    let logged = receiver.send(
        "GET",
        &format!("{}/events", receiver.transfer_path),
        String::new(),
    );
    let events = logged["items"].as_array().expect("there is a list").iter();
    let events: Vec<&str> = events
        .map(|event| event["event"].as_str().expect("the value is a string"))
        .collect();
    assert_eq!(events, ["started", "progress", "completed"]);
}

#[test]
fn peer_cache_stands_in_for_an_offline_host() {
    let world = World::new();
    let _host = HostDevice::new(&world, KeepHosted::Never);
    let refresh_caches = || {
        world
            .services
            .transfers()
            .on_caches_changed(HOME, &world.drive)
            .expect("they are updated")
    };
    let report = |receiver: &Receiver<'_>, bytes: usize| {
        receiver.change(json!({ "action": "progress", "bytes_transferred": bytes }))["status"]
            .clone()
    };
    let [refreshed, reported] = [(); 2].map(|()| Receiver::new(&world));
    assert_eq!(report(&refreshed, 0), "pending");

    let peer = super::register_device(&world).1;
    let (cache, _calls) = world
        .services
        .hosts()
        .connect_cache(&peer, HOME)
        .expect("the device connects");
    let mut state = WireHostState::default();
    state.set_bloom_filter(&[255; 16 + 64]);
    assert!(
        cache.set_state(state),
        "the first Bloom filter counts as a change"
    );
    let later = Receiver::new(&world);
    assert_eq!(
        [report(&later, 0), report(&reported, 1000)],
        ["in_progress"; 2]
    );
    refresh_caches();
    assert_eq!(report(&refreshed, 0), "in_progress");

    drop(cache);
    refresh_caches();
    assert_eq!(
        [&refreshed, &reported, &later].map(|receiver| report(receiver, 2000)),
        ["pending"; 3]
    );
}
