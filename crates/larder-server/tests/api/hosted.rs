//! Tests device-hosted content, whose chunks the server requests from the host device when a client
//! reads them.

mod edited;
mod host_selection;
mod hostile;
mod peers;
mod transfers;

use crate::support::{TestResponse, World, frames, name, random};
use larder_core::{
    ChunkId, ErrorKind, Extent, KeepHosted, ManifestRoot, Node, NodeContent, NodeId, NodeKind,
    OpId, ProjectNumber, Timestamp,
};
use larder_device_proto::{
    ChunkReply, HostedFile, SendingPause, WireHostState, WireHostedFiles, WireOutboxEntry,
};
use larder_policy::{TransferSource, TransferState};
use larder_services::{Caller, RequestClient};
use larder_store::Op;
use larder_store::catalog::{NewNode, NewRecord, OutboxEntry, OutboxStep, RecordTable};
use larder_testkit::faulty::StoreCall;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const HOME: ProjectNumber = ProjectNumber::HOME;

/// A device that hosts a single-chunk file.
struct HostDevice {
    device: String,
    caller: Caller,
    body: Vec<u8>,
    file: Node,
}

fn manifest_root(body: &[u8]) -> ManifestRoot {
    let len_bytes = body.len() as u64;
    let extents = vec![Extent {
        id: ChunkId::from_body(body),
        len_bytes,
    }];
    ManifestRoot {
        size_bytes: len_bytes,
        allocated_bytes: len_bytes,
        depth: 0,
        extents,
    }
}

fn announce(
    world: &World,
    device: &str,
    node: NodeId,
    root: &ManifestRoot,
    keep: KeepHosted,
) -> TestResponse {
    report(
        world,
        device,
        HostedFile {
            node,
            root: root.clone(),
            hash: None,
        },
        keep,
    )
}

/// Reports that a device hosts the content of a file.
fn report(world: &World, device: &str, file: HostedFile, keep: KeepHosted) -> TestResponse {
    let body = serde_json::to_vec(&WireHostedFiles::new(&[file], keep))
        .expect("plain values always serialize");
    world.post(device, "/held", "application/json", &body)
}

/// Creates a file with the given manifest root, without storing its chunks.
fn create(world: &World, text: &str, id: NodeId, root: ManifestRoot) -> Node {
    let content = NodeContent::File(root);
    let kind = NodeKind::File;
    let node = NewNode {
        id,
        kind,
        mode: 0o644,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    };
    world.commit(vec![Op::Create {
        parent: NodeId::ROOT,
        name: name(text),
        node: Box::new(node),
    }]);
    world.drive.node(id).expect("the node exists")
}

/// Registers a device and returns its credentials and its caller.
fn register_device(world: &World) -> (String, Caller) {
    let device = world.device("ann");
    let secret = device
        .strip_prefix("Bearer ")
        .expect("the header has a token");
    let caller = world
        .services
        .callers()
        .token_caller(secret)
        .expect("the index lookup succeeds")
        .expect("the token is known");
    (device, caller)
}

impl HostDevice {
    fn new(world: &World, keep: KeepHosted) -> Self {
        Self::with_file(world, "film", keep)
    }

    /// Returns a device that hosts a new file called `name`.
    fn with_file(world: &World, name: &str, keep: KeepHosted) -> Self {
        let (device, caller) = register_device(world);
        let body = random(100_000);
        let id = world.drive.catalog().new_id().expect("an id is reserved");
        assert_eq!(
            announce(world, &device, id, &manifest_root(&body), keep).status,
            204
        );
        let file = create(world, name, id, manifest_root(&body));
        Self {
            device,
            caller,
            body,
            file,
        }
    }

    /// Returns another device that hosts the same file.
    fn second_host(&self, world: &World) -> Self {
        let (device, caller) = register_device(world);
        let status = announce(
            world,
            &device,
            self.file.id,
            &manifest_root(&self.body),
            KeepHosted::Never,
        )
        .status;
        assert_eq!(status, 204);
        Self {
            device,
            caller,
            body: self.body.clone(),
            file: self.file.clone(),
        }
    }

    /// Connects the device, which responds to each chunk request with the result of `response`,
    /// given the chunk and the number of earlier requests. Returns a counter of the requests.
    fn serve(
        &self,
        world: &World,
        response: impl Fn(&[u8], usize) -> Vec<u8> + Send + 'static,
    ) -> Arc<AtomicUsize> {
        let (connection, mut calls) = world
            .services
            .hosts()
            .connect(&self.caller, HOME)
            .expect("the device connects");
        let requests = Arc::new(AtomicUsize::new(0));
        let count = requests.clone();
        let body = self.body.clone();
        world.runtime.spawn(async move {
            while let Some(call) = calls.recv().await {
                for index in 0..call.ids.len() as u32 {
                    let body = response(&body, count.fetch_add(1, Ordering::Relaxed)).into();
                    let reply = ChunkReply {
                        number: call.number,
                        index,
                        is_compressed: false,
                        body,
                    };
                    let slot = connection.acquire_slot().await;
                    connection
                        .receive(reply, slot)
                        .expect("the chunk was requested");
                }
            }
        });
        requests
    }

    fn read(&self, world: &World) -> TestResponse {
        let reader = world.device("vic");
        world.chunks(&reader, self.file.id, &[ChunkId::from_body(&self.body)])
    }
}

#[test]
fn cached_file_is_fetched_from_its_host_only_once() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Cache);
    let requests = host.serve(&world, |body, _| body.to_vec());
    for _ in 0..2 {
        let response = host.read(&world);
        assert_eq!(
            (response.status, frames(&response.body)),
            (200, vec![Some(host.body.clone())])
        );
    }
    assert_eq!(requests.load(Ordering::Relaxed), 1);
}

#[test]
fn fetched_chunks_are_served_from_memory() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Cache);
    host.serve(&world, |body, _| body.to_vec());
    world
        .faults
        .fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Internal);
    assert_eq!(frames(&host.read(&world).body), [Some(host.body.clone())]);
}

#[test]
fn corrupt_chunks_from_a_host_never_reach_readers() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let wrong = |body: &[u8], requests: usize| {
        if requests < 2 {
            vec![7; body.len()]
        } else {
            body.to_vec()
        }
    };
    let requests = host.serve(&world, wrong);
    let response = host.read(&world);
    assert_eq!(frames(&response.body), [Some(host.body.clone())]);
    assert_eq!(requests.load(Ordering::Relaxed), 3);
}

#[test]
fn falls_back_to_another_host_for_a_lost_chunk() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let requests = host.serve(&world, |body, _| body.to_vec());
    // The device that reported the content last is tried first.
    let first_requests = host.second_host(&world).serve(&world, |_, _| Vec::new());
    assert_eq!(frames(&host.read(&world).body), [Some(host.body.clone())]);
    assert_eq!(
        (
            first_requests.load(Ordering::Relaxed),
            requests.load(Ordering::Relaxed)
        ),
        (1, 1)
    );
}

#[test]
fn corrupt_transfer_record_does_not_block_reads() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    for device in [&host, &host.second_host(&world)] {
        device.serve(&world, |body, _| body.to_vec());
    }
    let state_key = [
        &HOME.0.to_be_bytes()[..],
        &[TransferState::InProgress as u8],
    ]
    .concat();
    world.commit(vec![Op::Put(Box::new(NewRecord {
        table: RecordTable::Transfers,
        key: vec![0; 32],
        value: b"damaged".to_vec(),
        // Index 1 lists transfers by state.
        indexes: vec![(1, state_key)],
        expires: None,
        manifest_root: None,
        feed_project: None,
    }))]);
    assert!(
        world
            .services
            .transfers()
            .on_host_changed(HOME, "")
            .is_err(),
        "the open transfers cannot be read"
    );
    assert_eq!(frames(&host.read(&world).body), [Some(host.body.clone())]);
}

#[test]
fn error_names_the_offline_host() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Cache);
    let problem = host.read(&world).assert_problem(503, "unavailable");
    assert!(
        problem["detail"]
            .as_str()
            .expect("the value is a string")
            .contains("test has it"),
        "{problem}"
    );
    assert_eq!(problem["elsewhere"], true, "other files need not wait");
    let path = "/api/projects/home/files/film?meta";
    let described = world
        .send("GET", path, &[("Authorization", &host.device)], b"")
        .json();
    assert_eq!(described["residency"], "online-only");
    let first_host = &described["held_by"][0];
    assert_eq!(
        (first_host["name"].as_str(), first_host["online"].as_bool()),
        (Some("test"), Some(false))
    );
}

#[test]
fn a_published_file_has_the_hash_that_its_device_reports() {
    let world = World::new();
    let device = register_device(&world).0;
    let parts = [70_000, 100_000].map(random);
    let extents = parts
        .iter()
        .flat_map(|body| manifest_root(body).extents)
        .collect();
    let length = parts.concat().len() as u64;
    let root = ManifestRoot {
        size_bytes: length,
        allocated_bytes: length,
        depth: 0,
        extents,
    };
    let hash = ChunkId::from_body(&parts.concat());
    let node = world.drive.catalog().new_id().expect("an id is reserved");
    let film = HostedFile {
        node,
        root: root.clone(),
        hash: Some(hash),
    };
    assert_eq!(report(&world, &device, film, KeepHosted::Never).status, 204);
    create(&world, "film", node, root);
    let headers = [
        ("Authorization", device.as_str()),
        ("Content-Type", "application/json"),
    ];
    let described = world
        .send("GET", "/api/projects/home/files/film?meta", &headers, b"")
        .json();
    assert_eq!(described["hash"], hash.to_string());

    // Requests the file and reports that all of it was received.
    let finish_transfer = |file_hash: Option<String>| {
        let request = br#"{"file_path":"film"}"#;
        let requested = world
            .send(
                "POST",
                "/api/projects/home/files/download",
                &headers,
                request,
            )
            .json();
        let id = requested["download_id"].as_str().expect("there is an id");
        let path = format!("/api/projects/home/transfers/{id}");
        let change =
            json!({ "action": "progress", "bytes_transferred": length, "file_hash": file_hash });
        world
            .send("PATCH", &path, &headers, change.to_string().as_bytes())
            .json()
    };
    let failed = finish_transfer(Some("0".repeat(64)));
    assert_eq!(
        failed["error_message"], "the received content has a different hash",
        "{failed}"
    );
    // The server must not read the file to verify the hash. For a large file, that would take
    // longer than clients wait.
    world
        .faults
        .fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Internal);
    for file_hash in [None, Some(hash.to_string())] {
        assert_eq!(finish_transfer(file_hash)["status"], "completed");
    }
}

#[test]
fn retry_after_reflects_the_hosts_pause() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let (connection, _calls) = world
        .services
        .hosts()
        .connect(&host.caller, HOME)
        .expect("the device connects");
    // Returns `Retry-After` in seconds for a pause that ends `remaining_s` seconds from now.
    let wait_s = |remaining_s: Option<i64>| {
        let until = remaining_s
            .map(|remaining_s| Timestamp::new(world.clock.now().secs() + remaining_s, 0));
        connection.set_state(WireHostState::new(Some(SendingPause { until })));
        let rejected = host.read(&world);
        let wait_s: i64 = rejected
            .header("retry-after")
            .expect("there is a time")
            .parse()
            .expect("the text is a number");
        let message = rejected.assert_problem(503, "unavailable")["detail"].to_string();
        assert_eq!(
            (message.contains("paused"), message.contains("until")),
            (true, until.is_some()),
            "{message}"
        );
        wait_s
    };
    assert_eq!([Some(7200), None, Some(-7200)].map(wait_s), [7200, 5, 5]);
    assert_eq!(
        wait_s(Some(1 << 50)),
        7 * 24 * 3600,
        "limit schedules repeat weekly"
    );
    // With a second host device that is offline, the wait is short, because that device may
    // reconnect at any moment.
    let other = host.second_host(&world);
    assert_eq!(wait_s(Some(7200)), 5);
    drop(connection);
    other.serve(&world, |body, _| body.to_vec());
    assert_eq!(frames(&host.read(&world).body), [Some(host.body.clone())]);
}

#[test]
fn transfer_stays_pending_until_the_host_connects() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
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
    let requested = request();
    let info = &requested["transfer_info"];
    assert_eq!(
        (&info["protocol"], &info["source_device_id"]),
        (&json!("relay"), &Value::Null)
    );
    let id = requested["download_id"].as_str().expect("there is an id");
    let report = || {
        let change = json!({ "action": "progress", "bytes_transferred": 1000 });
        let seen = send(
            "PATCH",
            &format!("/api/projects/home/transfers/{id}"),
            change,
        );
        [seen["status"].clone(), seen["source_device"].clone()]
    };
    assert_eq!(report(), [json!("pending"), Value::Null]);
    let mut notifications = world.services.transfers().subscribe(HOME, None);
    let device = host
        .caller
        .token()
        .expect("the caller is a device")
        .id
        .as_str();
    let mut notified_state = || {
        world
            .services
            .transfers()
            .on_host_changed(HOME, device)
            .expect("the catalog is readable");
        let reported = notifications.try_recv().expect("followers are notified");
        let file = &reported.status.transfer.file;
        (file.state(), file.source().cloned())
    };
    let connection = world
        .services
        .hosts()
        .connect(&host.caller, HOME)
        .expect("the device connects");
    let source = TransferSource::Device(device.to_owned());
    assert_eq!(notified_state(), (TransferState::Pending, Some(source)));
    drop(connection);
    assert_eq!(notified_state(), (TransferState::Pending, None));
    // After a server crash, nothing records that the device was disconnected.
    let connection = world
        .services
        .hosts()
        .connect(&host.caller, HOME)
        .expect("the device connects");
    assert_eq!(report(), [json!("in_progress"), json!(device)]);
    drop(connection);
    let pending = "/api/projects/home/transfers?status=pending";
    assert_eq!(
        world.send("GET", pending, &headers[..1], b"").json()["items"][0]["id"],
        json!(id)
    );

    host.serve(&world, |body, _| body.to_vec());
    assert_eq!(report(), [json!("in_progress"), json!(device)]);
    let again = request();
    let info = &again["transfer_info"];
    assert_eq!(
        (&again["download_id"], &info["source_device_id"]),
        (&json!(id), &json!(device))
    );
    assert_eq!(info["url"], "/api/projects/home/files/film");
    assert_eq!(frames(&host.read(&world).body), [Some(host.body.clone())]);
}

/// Returns `caller` with the given client IP address.
fn with_address(caller: &Caller, address: &str) -> Caller {
    let client = RequestClient::new(address.parse().expect("the address is valid"), b"", "");
    Caller {
        client: Some(Arc::new(client)),
        ..caller.clone()
    }
}

#[test]
fn only_editors_devices_can_host_content() {
    let world = World::new();
    let root = manifest_root(&random(1000));
    assert_eq!(
        announce(
            &world,
            &world.device("vic"),
            NodeId(7),
            &root,
            KeepHosted::Cache
        )
        .status,
        403
    );
    assert!(
        world
            .services
            .hosts()
            .connect(&Caller::operator("ann"), HOME)
            .is_err(),
        "a password is not enough"
    );
}

#[test]
fn commit_without_the_hosted_flag_needs_all_chunks() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Cache);
    let root = manifest_root(&host.body);
    let steps = vec![OutboxStep::Content {
        node: host.file.id,
        was: None,
        head: root,
        mtime: host.file.mtime,
    }];
    let entry = WireOutboxEntry::new(&OutboxEntry {
        op_id: OpId(1),
        steps,
        times: Vec::new(),
        name_changes: Vec::new(),
    });
    let applied_count = |hosted: bool| {
        let body = json!({ "held": hosted, "entries": [&entry] }).to_string();
        world
            .post(
                &host.device,
                "/commits",
                "application/json",
                body.as_bytes(),
            )
            .json()["done"]
            .clone()
    };
    assert_eq!(
        (applied_count(false), applied_count(true)),
        (json!(0), json!(1))
    );
}

#[test]
fn uploaded_content_stays_on_the_server() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Cache);
    let keep = |file: &Node| {
        let hosted = world
            .drive
            .hosted()
            .record(file)
            .expect("the catalog is readable")
            .expect("the record exists");
        assert!(hosted.is_committed);
        hosted.keep
    };
    assert_eq!(keep(&host.file), KeepHosted::Cache);
    let lease = world.drive.chunks().lease();
    let id = ChunkId::from_body(&host.body);
    world
        .drive
        .chunks()
        .put(&lease, &id, &host.body)
        .expect("the chunk is stored");
    let copy = world.drive.catalog().new_id().expect("an id is reserved");
    assert_eq!(
        keep(&create(&world, "copy", copy, manifest_root(&host.body))),
        KeepHosted::Always
    );
}
