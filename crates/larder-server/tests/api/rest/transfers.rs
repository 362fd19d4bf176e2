//! Tests transfers, in which a client reads a requested file from the returned URL and reports its
//! progress.

use super::{KEY, caller, ok, send};
use crate::support::{World, encode_ids, frames, random};
use larder_core::{ChunkId, NodeId};
use larder_services::Caller;
use serde_json::{Value, json};

const REQUEST: &str = "POST /api/projects/home/files/download";
/// The fields of a transfer that other applications read.
const FIELDS: [&str; 21] = [
    "bytes_transferred",
    "completed_at",
    "error_code",
    "error_message",
    "eta_seconds",
    "filename",
    "is_complete",
    "percent_complete",
    "percentage_complete",
    "requested_at",
    "size_bytes",
    "size_human",
    "slices_received",
    "source_device",
    "speed_bytes_per_sec",
    "speed_human",
    "speed_mbps",
    "started_at",
    "status",
    "total_bytes",
    "total_slices",
];

/// Requests a file in `home`, and returns the API path of its transfer.
fn request(world: &World, requester: &Caller, file: &str) -> String {
    let requested = ok(world, requester, REQUEST, json!({ "file_path": file }));
    format!(
        "/api/projects/home/transfers/{}",
        requested["download_id"].as_str().expect("there is an id")
    )
}

/// Reports progress of a transfer.
fn report(
    world: &World,
    requester: &Caller,
    transfer: &str,
    bytes: u64,
    hash: Option<&str>,
) -> Value {
    let change = json!({ "action": "progress", "bytes_transferred": bytes, "file_hash": hash });
    ok(world, requester, &format!("PATCH {transfer}"), change)
}

#[test]
fn transfer_is_tracked_from_request_to_completion() {
    let world = World::new();
    let vic = caller(&world, "vic");
    let folder = world.folder(NodeId::ROOT, "my files");
    world.put(folder.id, "a#b.txt", b"hello");
    let hash = ChunkId::from_body(b"hello").to_string();
    let new = json!({ "file_path": "my files/a#b.txt", "file_hash": hash, "request_mode": "full" });
    let requested = ok(&world, &vic, REQUEST, new);
    let file =
        json!({ "path": "my files/a#b.txt", "size": 5, "hash": hash, "mime_type": "text/plain" });
    assert_eq!(
        (&requested["success"], &requested["file"]),
        (&json!(true), &file)
    );
    let info = &requested["transfer_info"];
    assert_eq!(
        (&info["protocol"], &info["source_device_id"]),
        (&json!("http"), &Value::Null)
    );
    // WebDAV serves the content at this URL, and the REST API serves its metadata.
    let line = format!("GET {}?meta", info["url"].as_str().expect("there is a URL"));
    assert_eq!(ok(&world, &vic, &line, Value::Null)["path"], file["path"]);

    let id = requested["download_id"].as_str().expect("there is an id");
    let transfer = format!("/api/projects/home/transfers/{id}");
    let seen = ok(&world, &vic, &format!("GET {transfer}"), Value::Null);
    assert_eq!(
        (&seen["status"], &seen["started_at"]),
        (&json!("pending"), &Value::Null)
    );
    assert!(
        FIELDS.iter().all(|field| seen.get(field).is_some()),
        "{seen}"
    );
    // A hash that is reported for a partial download is not compared with the file's hash.
    let partial_hash = ChunkId::from_body(b"he").to_string();
    let seen = report(&world, &vic, &transfer, 2, Some(&partial_hash));
    assert_eq!(
        (&seen["status"], &seen["percent_complete"]),
        (&json!("in_progress"), &json!(40))
    );
    assert_eq!(
        (&seen["filename"], &seen["is_complete"]),
        (&json!("a#b.txt"), &json!(false))
    );
    let seen = report(&world, &vic, &transfer, 5, Some(&hash));
    assert_eq!(
        (&seen["status"], &seen["bytes_transferred"]),
        (&json!("completed"), &json!(5))
    );
    assert!(seen["completed_at"].is_string(), "{seen}");

    let logged = ok(&world, &vic, &format!("GET {transfer}/events"), Value::Null);
    let events = logged["items"].as_array().expect("there is a list").iter();
    let events: Vec<&str> = events
        .map(|event| event["event"].as_str().expect("the value is a string"))
        .collect();
    assert_eq!(events, ["started", "progress", "completed"]);
}

#[test]
fn retried_request_starts_only_one_transfer() {
    let world = World::new();
    let ann = caller(&world, "ann");
    world.put(NodeId::ROOT, "a", b"hello");
    // Without a device, only the idempotency key lets the server recognize the retry.
    let new = json!({ "file_path": "a" });
    let repeat = || send(&world, Ok(&ann), REQUEST, &[KEY], &new);
    let first = repeat();
    assert_eq!((first.status, repeat().text()), (200, first.text()));
    let deleted = json!({ "deltas": [{ "op": "delete", "path": "a" }] });
    ok(
        &world,
        &ann,
        "POST /api/projects/home/files/update",
        deleted,
    );
    assert_eq!(
        repeat().text(),
        first.text(),
        "even after the file was deleted"
    );
    send(
        &world,
        Ok(&ann),
        REQUEST,
        &[KEY],
        &json!({ "file_path": "b" }),
    )
    .assert_problem(422, "invalid");
    let listed = ok(
        &world,
        &ann,
        "GET /api/projects/home/transfers",
        Value::Null,
    );
    assert_eq!(
        listed["items"].as_array().map(Vec::len),
        Some(1),
        "{listed}"
    );
}

#[test]
fn hash_mismatch_fails_the_transfer_with_a_reason() {
    let world = World::new();
    let ann = caller(&world, "ann");
    world.put(NodeId::ROOT, "a", b"hello");
    let wrong = ChunkId::from_body(b"other").to_string();
    let new = json!({ "file_path": "a", "file_hash": wrong });
    send(&world, Ok(&ann), REQUEST, &[], &new).assert_problem(412, "conflict");

    let transfer = request(&world, &ann, "a");
    let failed = report(&world, &ann, &transfer, 5, Some(&wrong));
    assert_eq!(
        [&failed["status"], &failed["error_code"]],
        ["failed", "source-failed"]
    );
    assert!(
        failed["error_message"]
            .as_str()
            .expect("there is a reason")
            .contains("hash"),
        "{failed}"
    );
    let pause = json!({ "action": "pause" });
    send(&world, Ok(&ann), &format!("PATCH {transfer}"), &[], &pause)
        .assert_problem(409, "conflict");
}

#[test]
fn large_file_hash_is_checked_when_the_transfer_finishes() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let video = random(5 << 20);
    let [right, wrong] = [&video[..], b"other"].map(|bytes| ChunkId::from_body(bytes).to_string());
    world.put(NodeId::ROOT, "film", &video);
    // The server has not hashed the file yet, so it cannot tell that the hash is wrong.
    let new = json!({ "file_path": "film", "file_hash": wrong });
    let requested = ok(&world, &ann, REQUEST, new);
    assert_eq!(requested["file"]["hash"], wrong);
    let id = requested["download_id"].as_str().expect("there is an id");
    let as_requested = format!("/api/projects/home/transfers/{id}");
    let transfers = [
        as_requested,
        request(&world, &ann, "film"),
        request(&world, &ann, "film"),
    ];
    for (transfer, hash, status, reason) in [
        (
            &transfers[0],
            None,
            "failed",
            Some("the file's hash differs from the requested hash"),
        ),
        (
            &transfers[1],
            Some(&wrong),
            "failed",
            Some("the received content has a different hash"),
        ),
        (&transfers[2], Some(&right), "completed", None),
    ] {
        assert_eq!(
            report(&world, &ann, transfer, 1 << 20, None)["status"],
            "in_progress"
        );
        let finished = report(&world, &ann, transfer, 5 << 20, hash.map(String::as_str));
        assert_eq!(finished["status"], status);
        assert_eq!(finished["error_message"].as_str(), reason, "{finished}");
    }
    let requested = ok(&world, &ann, REQUEST, json!({ "file_path": "film" }));
    assert_eq!(requested["file"]["hash"], right);
    let new = json!({ "file_path": "film", "file_hash": wrong });
    send(&world, Ok(&ann), REQUEST, &[], &new).assert_problem(412, "conflict");
}

#[test]
fn device_receives_only_the_chunks_it_requests() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let node = world.put(NodeId::ROOT, "a", b"hello");
    let secret = world.device("vic");
    let headers = [
        ("Authorization", secret.as_str()),
        ("Content-Type", "application/json"),
    ];
    let new = json!({ "file_path": "a", "request_mode": "delta" }).to_string();
    let path = REQUEST.trim_start_matches("POST ");
    let requested = world.send("POST", path, &headers, new.as_bytes()).json();
    let url = requested["transfer_info"]["url"]
        .as_str()
        .expect("there is a URL");
    let headers = [headers[0], ("Content-Type", "application/octet-stream")];
    let chunks = world.send("POST", url, &headers, &encode_ids(&world.chunk_ids(&node)));
    assert_eq!(frames(&chunks.body), [Some(b"hello".to_vec())]);

    let device = world
        .services
        .callers()
        .token_caller(secret.trim_start_matches("Bearer "))
        .expect("the index lookup succeeds");
    let id = device
        .as_ref()
        .and_then(Caller::token)
        .expect("the caller is a device")
        .id
        .clone();
    let listed = ok(
        &world,
        &ann,
        "GET /api/projects/home/transfers?status=pending",
        Value::Null,
    );
    assert_eq!(
        (
            &listed["items"][0]["device_id"],
            &listed["items"][0]["user"]
        ),
        (&json!(id), &json!("vic"))
    );
    let ed = caller(&world, "ed");
    let foreign = json!({ "file_path": "a", "device_id": id });
    send(&world, Ok(&ed), REQUEST, &[], &foreign).assert_problem(404, "not-found");
}

#[test]
fn transfers_are_listed_by_state_newest_first() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    for file in ["a", "b", "c"] {
        world.put(NodeId::ROOT, file, b"hello");
        let transfer = request(&world, &ed, file);
        world.clock.advance(1_000_000_000);
        if file == "b" {
            let cancelled = ok(
                &world,
                &ann,
                &format!("PATCH {transfer}"),
                json!({ "action": "cancel" }),
            );
            assert_eq!(cancelled["status"], "cancelled");
        }
    }
    let paths = |query: &str| {
        let listed = ok(
            &world,
            &ed,
            &format!("GET /api/projects/home/transfers{query}"),
            Value::Null,
        );
        let items = listed["items"].as_array().expect("there is a list").iter();
        let paths: Vec<String> = items
            .map(|one| one["path"].as_str().expect("there is a path").to_owned())
            .collect();
        (paths.concat(), listed["next_cursor"].clone())
    };
    assert_eq!(paths("?status=pending").0, "ca");
    assert_eq!(paths("?status=cancelled").0, "b");
    let (first, next) = paths("?limit=2");
    let next = next.as_str().expect("there is a cursor");
    assert_eq!(
        (first.as_str(), paths(&format!("?cursor={next}")).0.as_str()),
        ("cb", "a")
    );
    let wrong = "GET /api/projects/home/transfers?status=lost";
    send(&world, Ok(&ed), wrong, &[], &Value::Null).assert_problem(400, "invalid");
    world.folder(NodeId::ROOT, "folder");
    let folder = json!({ "file_path": "folder" });
    send(&world, Ok(&ed), REQUEST, &[], &folder).assert_problem(400, "invalid");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn transfers_with_long_paths_are_listed_in_short_pages() {
    let world = World::new();
    let ed = caller(&world, "ed");
    let names = vec!["x".repeat(250); 30];
    let deepest = names
        .iter()
        .fold(NodeId::ROOT, |folder, name| world.folder(folder, name).id);
    for number in 0..130 {
        let file = number.to_string();
        world.put(deepest, &file, b"hello");
        request(&world, &ed, &format!("{}/{file}", names.join("/")));
    }
    let page = |cursor: &str| {
        let line = format!("GET /api/projects/home/transfers?limit=1000{cursor}");
        let listed = ok(&world, &ed, &line, Value::Null);
        (
            listed["items"].as_array().map(Vec::len),
            listed["next_cursor"].clone(),
        )
    };
    let (first, next) = page("");
    let (second, _) = page(&format!(
        "&cursor={}",
        next.as_str().expect("there is a cursor")
    ));
    // Each transfer has a path that is 7.5 KB long.
    assert_eq!((first, second), (Some(128), Some(2)));
}

#[test]
fn file_is_requested_by_its_id() {
    let world = World::new();
    let ann = caller(&world, "ann");
    world.put(NodeId::ROOT, "a", b"hello");
    let id = ok(
        &world,
        &ann,
        "GET /api/projects/home/files/a?meta",
        Value::Null,
    )["id"]
        .clone();
    assert_eq!(
        ok(&world, &ann, REQUEST, json!({ "file_id": id }))["file"]["path"],
        "a"
    );
    for wrong in [
        json!({}),
        json!({ "file_id": "a" }),
        json!({ "file_id": id, "file_path": "a" }),
    ] {
        send(&world, Ok(&ann), REQUEST, &[], &wrong).assert_problem(400, "invalid");
    }
    send(
        &world,
        Ok(&ann),
        REQUEST,
        &[],
        &json!({ "file_id": "987654" }),
    )
    .assert_problem(404, "not-found");
}

#[test]
fn response_spells_the_path_and_the_hash_like_the_request() {
    let world = World::new();
    world.put(NodeId::ROOT, "a", b"hello");
    let sha256 = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
    let requested = ok(
        &world,
        &caller(&world, "ann"),
        REQUEST,
        json!({ "file_path": "/a", "file_hash": sha256 }),
    );
    assert_eq!(
        [&requested["file"]["path"], &requested["file"]["hash"]],
        ["/a", sha256]
    );
}
