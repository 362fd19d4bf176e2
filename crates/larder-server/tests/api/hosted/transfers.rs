//! Transfers of files that devices hold: where the content comes from, and how they end.

use super::{HOME, Owner};
use crate::support::World;
use larder_core::{ChunkId, KeepHeld};
use larder_protocol::WireHolderState;
use serde_json::{Value, json};

/// A device that has requested the file `film`.
struct Receiver<'a> {
    world: &'a World,
    device: String,
    /// The path of its transfer.
    transfer: String,
    /// The device that sends the file.
    source: Value,
}

impl<'a> Receiver<'a> {
    fn new(world: &'a World) -> Self {
        let device = world.device("vic");
        let mut receiver = Self { world, device, transfer: String::new(), source: Value::Null };
        receiver.request();
        receiver
    }

    /// Requests the file, also again.
    fn request(&mut self) {
        let path = "/api/projects/home/files/download";
        let requested = self.send("POST", path, json!({ "file_path": "film" }).to_string());
        let id = requested["download_id"].as_str().expect("there is an id");
        self.transfer = format!("/api/projects/home/transfers/{id}");
        self.source = requested["transfer_info"]["source_device_id"].clone();
    }

    fn send(&self, method: &str, path: &str, body: String) -> Value {
        let headers = [("Authorization", self.device.as_str()), ("Content-Type", "application/json")];
        self.world.send(method, path, &headers, body.as_bytes()).json()
    }

    fn change(&self, change: Value) -> Value {
        self.send("PATCH", &self.transfer, change.to_string())
    }
}

#[test]
fn a_full_disk_of_the_receiver_blames_no_device() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    let connect =
        |owner: &Owner| world.team.holders().connect(&owner.caller, HOME).expect("the device connects");
    let _connections = [&owner, &owner.other(&world)].map(connect);
    let mut receiver = Receiver::new(&world);
    let source = receiver.source.clone();
    assert!(source.is_string(), "{source}");
    let ended = receiver.change(json!({ "action": "fail", "error_message": "the disk is full" }));
    assert_eq!((&ended["status"], &ended["error_message"]), (&json!("failed"), &json!("the disk is full")));
    receiver.request();
    assert_eq!((&ended["source_device"], &receiver.source), (&source, &source));
}

#[test]
fn a_transfer_goes_on_once_the_server_has_the_file() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    let receiver = Receiver::new(&world);
    assert_eq!(receiver.source, Value::Null, "the device with the file is away");
    let report = |bytes: usize| {
        receiver.change(json!({ "action": "progress", "bytes_transferred": bytes }))["status"].clone()
    };
    assert_eq!(report(1000), "pending", "the receiver had this part before");
    let chunks = world.drive.chunks();
    chunks.put(&chunks.lease(), &ChunkId::from_body(&owner.body), &owner.body).expect("the chunk is stored");
    assert_eq!(report(2000), "in_progress");
    assert_eq!(report(owner.body.len()), "completed");
    let logged = receiver.send("GET", &format!("{}/events", receiver.transfer), String::new());
    let events = logged["items"].as_array().expect("there is a list").iter();
    let events: Vec<&str> = events.map(|event| event["event"].as_str().expect("there is a text")).collect();
    assert_eq!(events, ["started", "progress", "completed"]);
}

#[test]
fn a_cache_stands_in_for_a_device_that_is_away() {
    let world = World::new();
    let _owner = Owner::new(&world, KeepHeld::Never);
    let note_caches = || world.team.transfers().note_caches(HOME, &world.drive).expect("they are updated");
    let report = |receiver: &Receiver<'_>, bytes: usize| {
        receiver.change(json!({ "action": "progress", "bytes_transferred": bytes }))["status"].clone()
    };
    let [noted, reported] = [(); 2].map(|()| Receiver::new(&world));
    assert_eq!(report(&noted, 0), "pending");

    let peer = super::registered(&world).1;
    let (cache, _calls) = world.team.holders().connect_cache(&peer, HOME).expect("the device connects");
    let mut state = WireHolderState::default();
    state.set_summary(&[255; 16 + 64]);
    assert!(cache.set_state(state), "the first summary is news");
    let later = Receiver::new(&world);
    assert_eq!([report(&later, 0), report(&reported, 1000)], ["in_progress"; 2]);
    note_caches();
    assert_eq!(report(&noted, 0), "in_progress");

    drop(cache);
    note_caches();
    assert_eq!([&noted, &reported, &later].map(|receiver| report(receiver, 2000)), ["pending"; 3]);
}
