//! Contents that stay on a device: the server requests their chunks when a client reads them.

mod edited;
mod hostile;
mod peers;
mod rejected;
mod transfers;

use crate::support::{Answer, World, frames, name, random};
use larder_core::{
    ChunkId, ErrorKind, Extent, Head, KeepHeld, Node, NodeContent, NodeId, NodeKind, OpId, ProjectNumber,
    Timestamp,
};
use larder_policy::{TransferSource, TransferState};
use larder_protocol::{ChunkReply, HeldFile, SendingPause, WireHeld, WireHolderState, WireOutboxEntry};
use larder_store::Op;
use larder_store::catalog::{NewNode, NewRecord, OutboxEntry, OutboxStep, RecordTable};
use larder_store::faulty::StoreCall;
use larder_team::{Caller, RequestClient};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const HOME: ProjectNumber = ProjectNumber::HOME;

/// A device that holds a file of one chunk.
struct Owner {
    device: String,
    caller: Caller,
    body: Vec<u8>,
    file: Node,
}

fn head_of(body: &[u8]) -> Head {
    let len_bytes = body.len() as u64;
    let extents = vec![Extent { id: ChunkId::from_body(body), len_bytes }];
    Head { size_bytes: len_bytes, allocated_bytes: len_bytes, depth: 0, extents }
}

fn hold(world: &World, device: &str, node: NodeId, head: &Head, keep: KeepHeld) -> Answer {
    report(world, device, HeldFile { node, head: head.clone(), hash: None }, keep)
}

/// Reports that a device has the content of a file.
fn report(world: &World, device: &str, file: HeldFile, keep: KeepHeld) -> Answer {
    let body = serde_json::to_vec(&WireHeld::new(&[file], keep)).expect("plain values become JSON");
    world.post(device, "/held", "application/json", &body)
}

/// Creates a file of this content, without its chunks.
fn create(world: &World, text: &str, id: NodeId, head: Head) -> Node {
    let content = NodeContent::File(head);
    let kind = NodeKind::File;
    let node = NewNode { id, kind, mode: 0o644, uid: 0, gid: 0, content, mtime: None, draft: false };
    world.commit(vec![Op::Create { parent: NodeId::ROOT, name: name(text), node: Box::new(node) }]);
    world.drive.node(id).expect("the node exists")
}

/// Returns the credentials of a new device, and who it is.
fn registered(world: &World) -> (String, Caller) {
    let device = world.device("ann");
    let secret = device.strip_prefix("Bearer ").expect("the header has a token");
    let caller =
        world.team.callers().token_caller(secret).expect("the index answers").expect("the token is known");
    (device, caller)
}

impl Owner {
    fn new(world: &World, keep: KeepHeld) -> Self {
        Self::of(world, "film", keep)
    }

    /// Returns a device that holds the new file `name`.
    fn of(world: &World, name: &str, keep: KeepHeld) -> Self {
        let (device, caller) = registered(world);
        let body = random(100_000);
        let id = world.drive.catalog().new_id().expect("an id is reserved");
        assert_eq!(hold(world, &device, id, &head_of(&body), keep).status, 204);
        let file = create(world, name, id, head_of(&body));
        Self { device, caller, body, file }
    }

    /// Returns another device that holds the same file.
    fn other(&self, world: &World) -> Self {
        let (device, caller) = registered(world);
        let status = hold(world, &device, self.file.id, &head_of(&self.body), KeepHeld::Never).status;
        assert_eq!(status, 204);
        Self { device, caller, body: self.body.clone(), file: self.file.clone() }
    }

    /// Connects the device, which answers with what `answer` makes of the chunk and of the number of earlier
    /// requests. Returns the number of requests.
    fn serve(
        &self,
        world: &World,
        answer: impl Fn(&[u8], usize) -> Vec<u8> + Send + 'static,
    ) -> Arc<AtomicUsize> {
        let (connection, mut calls) =
            world.team.holders().connect(&self.caller, HOME).expect("the device connects");
        let asked = Arc::new(AtomicUsize::new(0));
        let count = asked.clone();
        let body = self.body.clone();
        world.runtime.spawn(async move {
            while let Some(call) = calls.recv().await {
                for index in 0..call.ids.len() as u32 {
                    let body = answer(&body, count.fetch_add(1, Ordering::Relaxed)).into();
                    let reply = ChunkReply { number: call.number, index, body };
                    let slot = connection.slot().await;
                    connection.receive(reply, slot).expect("the chunk was requested");
                }
            }
        });
        asked
    }

    fn read(&self, world: &World) -> Answer {
        let reader = world.device("vic");
        world.chunks(&reader, self.file.id, &[ChunkId::from_body(&self.body)])
    }
}

#[test]
fn readers_of_a_held_file_cost_its_owner_one_copy() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Cache);
    let asked = owner.serve(&world, |body, _| body.to_vec());
    for _ in 0..2 {
        let answer = owner.read(&world);
        assert_eq!((answer.status, frames(&answer.body)), (200, vec![Some(owner.body.clone())]));
    }
    assert_eq!(asked.load(Ordering::Relaxed), 1);
}

#[test]
fn readers_get_what_a_device_sends_from_memory() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Cache);
    owner.serve(&world, |body, _| body.to_vec());
    world.faults.fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Internal);
    assert_eq!(frames(&owner.read(&world).body), [Some(owner.body.clone())]);
}

#[test]
fn no_reader_gets_wrong_bytes_of_a_holder() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    let wrong = |body: &[u8], asked: usize| if asked < 2 { vec![7; body.len()] } else { body.to_vec() };
    let asked = owner.serve(&world, wrong);
    let answer = owner.read(&world);
    assert_eq!(frames(&answer.body), [Some(owner.body.clone())]);
    assert_eq!(asked.load(Ordering::Relaxed), 3);
}

#[test]
fn another_holder_sends_what_the_first_has_lost() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    let asked = owner.serve(&world, |body, _| body.to_vec());
    // The last device that reported the content is asked first.
    let asked_first = owner.other(&world).serve(&world, |_, _| Vec::new());
    assert_eq!(frames(&owner.read(&world).body), [Some(owner.body.clone())]);
    assert_eq!((asked_first.load(Ordering::Relaxed), asked.load(Ordering::Relaxed)), (1, 1));
}

#[test]
fn a_damaged_transfer_takes_no_file_from_readers() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    for device in [&owner, &owner.other(&world)] {
        device.serve(&world, |body, _| body.to_vec());
    }
    let of_state = [&HOME.0.to_be_bytes()[..], &[TransferState::InProgress as u8]].concat();
    world.commit(vec![Op::Put(Box::new(NewRecord {
        table: RecordTable::Transfers,
        key: vec![0; 32],
        value: b"damaged".to_vec(),
        // The index by state.
        indexes: vec![(1, of_state)],
        expires: None,
        head: None,
        news: None,
    }))]);
    assert!(world.team.transfers().note_holder(HOME, "").is_err(), "the open transfers cannot be read");
    assert_eq!(frames(&owner.read(&world).body), [Some(owner.body.clone())]);
}

#[test]
fn readers_learn_which_device_is_away() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Cache);
    let problem = owner.read(&world).is_problem(503, "unavailable");
    assert!(problem["what"].as_str().expect("there is a text").contains("test has it"), "{problem}");
    assert_eq!(problem["elsewhere"], true, "other files need not wait");
    let path = "/api/projects/home/files/film?meta";
    let described = world.send("GET", path, &[("Authorization", &owner.device)], b"").json();
    assert_eq!(described["residency"], "online-only");
    let holder = &described["held_by"][0];
    assert_eq!((holder["name"].as_str(), holder["online"].as_bool()), (Some("test"), Some(false)));
}

#[test]
fn a_published_file_has_the_hash_that_its_device_reports() {
    let world = World::new();
    let device = registered(&world).0;
    let parts = [70_000, 100_000].map(random);
    let extents = parts.iter().flat_map(|body| head_of(body).extents).collect();
    let length = parts.concat().len() as u64;
    let head = Head { size_bytes: length, allocated_bytes: length, depth: 0, extents };
    let hash = ChunkId::from_body(&parts.concat());
    let node = world.drive.catalog().new_id().expect("an id is reserved");
    let film = HeldFile { node, head: head.clone(), hash: Some(hash) };
    assert_eq!(report(&world, &device, film, KeepHeld::Never).status, 204);
    create(&world, "film", node, head);
    let headers = [("Authorization", device.as_str()), ("Content-Type", "application/json")];
    let described = world.send("GET", "/api/projects/home/files/film?meta", &headers, b"").json();
    assert_eq!(described["hash"], hash.to_string());

    // Requests the file, and reports that all of it has arrived.
    let ended = |file_hash: Option<String>| {
        let request = br#"{"file_path":"film"}"#;
        let requested = world.send("POST", "/api/projects/home/files/download", &headers, request).json();
        let id = requested["download_id"].as_str().expect("there is an id");
        let path = format!("/api/projects/home/transfers/{id}");
        let change = json!({ "action": "progress", "bytes_transferred": length, "file_hash": file_hash });
        world.send("PATCH", &path, &headers, change.to_string().as_bytes()).json()
    };
    let failed = ended(Some("0".repeat(64)));
    assert_eq!(failed["error_message"], "what arrived has another hash", "{failed}");
    // To read a film at the end of each transfer would take longer than programs wait.
    world.faults.fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Internal);
    for file_hash in [None, Some(hash.to_string())] {
        assert_eq!(ended(file_hash)["status"], "completed");
    }
}

#[test]
fn readers_learn_when_a_device_sends_again() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    let (connection, _calls) =
        world.team.holders().connect(&owner.caller, HOME).expect("the device connects");
    // Returns the time to wait, in seconds, if the pause ends `left_s` seconds from now.
    let wait_s = |left_s: Option<i64>| {
        let until = left_s.map(|left_s| Timestamp::new(world.clock.now().secs() + left_s, 0));
        connection.set_state(WireHolderState::new(Some(SendingPause { until })));
        let refused = owner.read(&world);
        let wait_s: i64 =
            refused.header("retry-after").expect("there is a time").parse().expect("the text is a number");
        let what = refused.is_problem(503, "unavailable")["what"].to_string();
        assert_eq!((what.contains("paused"), what.contains("until")), (true, until.is_some()), "{what}");
        wait_s
    };
    assert_eq!([Some(7200), None, Some(-7200)].map(wait_s), [7200, 5, 5]);
    assert_eq!(wait_s(Some(1 << 50)), 7 * 24 * 3600, "times of a limit repeat each week");
    // Another device may come back at any moment.
    let other = owner.other(&world);
    assert_eq!(wait_s(Some(7200)), 5);
    drop(connection);
    other.serve(&world, |body, _| body.to_vec());
    assert_eq!(frames(&owner.read(&world).body), [Some(owner.body.clone())]);
}

#[test]
fn a_requested_file_waits_for_the_device_that_has_it() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    let reader = world.device("vic");
    let headers = [("Authorization", reader.as_str()), ("Content-Type", "application/json")];
    let send = |method: &str, path: &str, body: Value| {
        world.send(method, path, &headers, body.to_string().as_bytes()).json()
    };
    let request = || send("POST", "/api/projects/home/files/download", json!({ "file_path": "film" }));
    let requested = request();
    let info = &requested["transfer_info"];
    assert_eq!((&info["protocol"], &info["source_device_id"]), (&json!("relay"), &Value::Null));
    let id = requested["download_id"].as_str().expect("there is an id");
    let report = || {
        let change = json!({ "action": "progress", "bytes_transferred": 1000 });
        let seen = send("PATCH", &format!("/api/projects/home/transfers/{id}"), change);
        [seen["status"].clone(), seen["source_device"].clone()]
    };
    assert_eq!(report(), [json!("pending"), Value::Null]);
    let mut news = world.team.transfers().follow(HOME, None);
    let device = owner.caller.token().expect("the caller is a device").id.as_str();
    let mut followed = || {
        world.team.transfers().note_holder(HOME, device).expect("the catalog answers");
        let reported = news.try_recv().expect("followers learn of it");
        let file = &reported.status.transfer.file;
        (file.state(), file.source().cloned())
    };
    let connection = world.team.holders().connect(&owner.caller, HOME).expect("the device connects");
    let source = TransferSource::Device(device.to_owned());
    assert_eq!(followed(), (TransferState::Pending, Some(source)));
    drop(connection);
    assert_eq!(followed(), (TransferState::Pending, None));
    // A crash of the server leaves no record of a lost device.
    let connection = world.team.holders().connect(&owner.caller, HOME).expect("the device connects");
    assert_eq!(report(), [json!("in_progress"), json!(device)]);
    drop(connection);
    let pending = "/api/projects/home/transfers?status=pending";
    assert_eq!(world.send("GET", pending, &headers[..1], b"").json()["items"][0]["id"], json!(id));

    owner.serve(&world, |body, _| body.to_vec());
    assert_eq!(report(), [json!("in_progress"), json!(device)]);
    let again = request();
    let info = &again["transfer_info"];
    assert_eq!((&again["download_id"], &info["source_device_id"]), (&json!(id), &json!(device)));
    assert_eq!(info["url"], "/api/projects/home/files/film");
    assert_eq!(frames(&owner.read(&world).body), [Some(owner.body.clone())]);
}

/// Returns the caller at an address.
fn at(caller: &Caller, address: &str) -> Caller {
    let client = RequestClient::new(address.parse().expect("the address is valid"), b"", "");
    Caller { client: Some(Arc::new(client)), ..caller.clone() }
}

#[test]
fn only_devices_of_editors_hold_contents() {
    let world = World::new();
    let head = head_of(&random(1000));
    assert_eq!(hold(&world, &world.device("vic"), NodeId(7), &head, KeepHeld::Cache).status, 403);
    assert!(
        world.team.holders().connect(&Caller::operator("ann"), HOME).is_err(),
        "a password is not enough"
    );
}

#[test]
fn a_device_that_relies_on_the_server_sends_all_chunks() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Cache);
    let head = head_of(&owner.body);
    let steps = vec![OutboxStep::Content { node: owner.file.id, was: None, head, mtime: owner.file.mtime }];
    let entry = WireOutboxEntry::new(&OutboxEntry { op_id: OpId(1), steps, times: Vec::new() });
    let done = |held: bool| {
        let body = json!({ "held": held, "entries": [&entry] }).to_string();
        world.post(&owner.device, "/commits", "application/json", body.as_bytes()).json()["done"].clone()
    };
    assert_eq!((done(false), done(true)), (json!(0), json!(1)));
}

#[test]
fn what_users_send_stays_at_the_server() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Cache);
    let keep = |file: &Node| {
        let held = world.drive.held().content(file).expect("the catalog answers").expect("the record exists");
        assert!(held.is_committed);
        held.keep
    };
    assert_eq!(keep(&owner.file), KeepHeld::Cache);
    let lease = world.drive.chunks().lease();
    let id = ChunkId::from_body(&owner.body);
    world.drive.chunks().put(&lease, &id, &owner.body).expect("the chunk is stored");
    let copy = world.drive.catalog().new_id().expect("an id is reserved");
    assert_eq!(keep(&create(&world, "copy", copy, head_of(&owner.body))), KeepHeld::Always);
}
