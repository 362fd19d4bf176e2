//! Tests chunked uploads, in which each chunk is verified by its length and hash, and the file is
//! published exactly once.

use super::{KEY, caller, ok, send, send_bytes};
use crate::support::{TestResponse, World, name, random};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::{NodeId, ProjectNumber, hex};
use larder_services::{Caller, NewToken, TokenKind};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const CHUNK_BYTES: usize = 100_000;
const BYTES: (&str, &str) = ("Content-Type", "application/octet-stream");
const FORM: (&str, &str) = ("Content-Type", "multipart/form-data; boundary=x1");

/// Starts an upload of `file` as `a.bin`, with the additional fields in `extra_fields`. Returns the
/// response.
#[track_caller]
fn start(world: &World, requester: &Caller, file: &[u8], extra_fields: &Value) -> Value {
    ok(
        world,
        requester,
        "POST /api/sync/upload/start",
        start_request(file, extra_fields),
    )
}

fn start_request(file: &[u8], extra_fields: &Value) -> Value {
    let mut new =
        json!({ "file_name": "a.bin", "total_size": file.len(), "chunk_size": CHUNK_BYTES });
    for (field, value) in extra_fields.as_object().expect("there is an object") {
        new[field] = value.clone();
    }
    new
}

/// Returns the API path of an upload.
fn upload_url(started: &Value) -> String {
    format!(
        "/api/sync/upload/{}",
        started["upload_id"].as_str().expect("there is an id")
    )
}

/// Sends `body` as the chunk with the given number.
fn send_chunk(
    world: &World,
    requester: &Caller,
    address: &str,
    number: usize,
    headers: &[(&str, &str)],
    body: Vec<u8>,
) -> TestResponse {
    send_bytes(
        world,
        Ok(requester),
        &format!("POST {address}/chunk/{number}"),
        headers,
        body,
    )
}

/// Sends every chunk except the first, and asserts that each request succeeds.
fn send_all_but_first(world: &World, requester: &Caller, address: &str, file: &[u8]) {
    for (number, chunk) in file.chunks(CHUNK_BYTES).enumerate().skip(1) {
        assert_eq!(
            send_chunk(world, requester, address, number, &[BYTES], chunk.to_vec()).status,
            200
        );
    }
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes))
}

/// Returns a multipart form as curl sends it, with `hash` after the chunk.
fn form(chunk: &[u8], hash: &str) -> Vec<u8> {
    let head = "--x1\r\nContent-Disposition: form-data; name=\"chunk_file\"; filename=\"blob\"\r\n\
                Content-Type: application/octet-stream\r\n\r\n";
    let tail = format!(
        "\r\n--x1\r\nContent-Disposition: form-data; name=\"chunk_hash\"\r\n\r\n{hash}\r\n--x1--\r\n"
    );
    [head.as_bytes(), chunk, tail.as_bytes()].concat()
}

/// Returns the content of a file in the root folder of `home`.
pub(super) fn read(world: &World, file: &str) -> Vec<u8> {
    let node = world
        .drive
        .lookup(NodeId::ROOT, &name(file))
        .expect("the file exists");
    let reader = world.drive.reader(&node).expect("the file is readable");
    let mut bytes = Vec::new();
    loop {
        let part = reader
            .read(bytes.len() as u64, usize::MAX)
            .expect("the file is readable");
        if part.is_empty() {
            return bytes;
        }
        bytes.extend_from_slice(&part);
    }
}

#[test]
fn chunks_in_any_order_become_one_file() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(5 * CHUNK_BYTES / 2);
    let started = start(&world, &ann, &file, &json!({}));
    assert_eq!(
        (&started["chunk_size"], &started["total_chunks"]),
        (&json!(CHUNK_BYTES), &json!(3))
    );
    let upload = upload_url(&started);
    let chunks: Vec<&[u8]> = file.chunks(CHUNK_BYTES).collect();

    let digest = format!(
        "sha-512=:AA==:, sha-256=:{}:",
        STANDARD.encode(Sha256::digest(chunks[2]))
    );
    let headers = [BYTES, ("Content-Digest", digest.as_str())];
    let last = send_chunk(&world, &ann, &upload, 2, &headers, chunks[2].to_vec()).json();
    assert_eq!(
        (&last["chunk_number"], &last["completed_chunks"]),
        (&json!(2), &json!(1))
    );
    assert_eq!(
        (&last["progress_percent"], &last["completed"]),
        (&json!(20.0), &json!(false))
    );
    for _ in 0..2 {
        let first = form(chunks[0], &sha256(chunks[0]));
        let first = send_chunk(&world, &ann, &upload, 0, &[FORM], first).json();
        assert_eq!(
            (&first["completed_chunks"], &first["file"]),
            (&json!(2), &Value::Null)
        );
    }
    assert!(
        world.drive.lookup(NodeId::ROOT, &name("a.bin")).is_err(),
        "no part of a file is visible"
    );

    let blake3 = blake3::hash(chunks[1]).to_hex();
    let send_last = || send_chunk(&world, &ann, &upload, 1, &[FORM], form(chunks[1], &blake3));
    let done = send_last();
    assert!(read(&world, "a.bin") == file);
    let node = world
        .drive
        .lookup(NodeId::ROOT, &name("a.bin"))
        .expect("the file exists");
    let published = json!({ "path": "a.bin", "version": node.version, "hash": null });
    assert_eq!(
        (&done.json()["completed"], &done.json()["file"]),
        (&json!(true), &published)
    );
    assert_eq!(
        send_last().body,
        done.body,
        "a retried last chunk gets the same response"
    );
    while !world.drive.hashes().compute_some() {}
    assert_eq!(
        send_last().body,
        done.body,
        "even after the server has hashed the file"
    );
    world.put(NodeId::ROOT, "a.bin", b"newer");
    assert_eq!(
        send_last().body,
        done.body,
        "even after the file has changed"
    );
    assert_eq!(
        ok(&world, &ann, &format!("GET {upload}/progress"), Value::Null)["file"],
        published
    );
}

#[test]
fn rejects_chunks_with_the_wrong_length_or_hash() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(2 * CHUNK_BYTES);
    let upload = upload_url(&start(&world, &ann, &file, &json!({})));
    let chunk = &file[..CHUNK_BYTES];
    let right = sha256(chunk);
    let endless = [form(chunk, "").as_slice(), &b"-".repeat(100_000)].concat();
    let many = b"--x1\r\nContent-Disposition: form-data; name=x\r\n\r\n\r\n".repeat(17);
    let long = [&b"--x1\r\nX: "[..], "x".repeat(10_000).as_bytes()].concat();
    let wrong_digest = ("Content-Digest", "sha-256=:AAAA:");
    for (number, headers, body, status) in [
        (0, &[FORM][..], form(chunk, &sha256(b"other")), 400),
        (0, &[FORM], form(chunk, "abc"), 400),
        (0, &[FORM], form(chunk, ""), 400),
        (0, &[FORM], form(&chunk[1..], &right), 400),
        (0, &[FORM], form(&file[1..][..CHUNK_BYTES + 1], &right), 400),
        (0, &[FORM], form(&file, &right), 413),
        (0, &[FORM], form(chunk, &right)[..CHUNK_BYTES].to_vec(), 400),
        (0, &[FORM], endless, 413),
        (0, &[FORM], many, 400),
        (0, &[FORM], long, 400),
        (0, &[BYTES, wrong_digest], chunk.to_vec(), 400),
        (
            0,
            &[BYTES, ("Content-Digest", "sha-512=:AAAA:")],
            chunk.to_vec(),
            400,
        ),
        (0, &[BYTES], chunk[1..].to_vec(), 400),
        (0, &[BYTES], file.clone(), 413),
        (
            0,
            &[("Content-Type", "multipart/form-data")],
            form(chunk, &right),
            400,
        ),
        (0, &[("Content-Type", "text/plain")], chunk.to_vec(), 415),
        (2, &[BYTES], chunk.to_vec(), 404),
        (usize::MAX, &[BYTES], chunk.to_vec(), 404),
    ] {
        let length = body.len();
        let response = send_chunk(&world, &ann, &upload, number, headers, body);
        assert_eq!(
            response.status,
            status,
            "{number} {headers:?} {length} {}",
            response.text()
        );
    }
    let misnamed =
        b"--x1\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\nx\r\n--x1--\r\n".to_vec();
    let rejected = send_chunk(&world, &ann, &upload, 0, &[FORM], misnamed);
    assert_eq!(rejected.json()["detail"], "chunk_file: missing");
    for number in ["x", "-1", "+1", "1.0", "99999999999999999999"] {
        let line = format!("POST {upload}/chunk/{number}");
        send_bytes(&world, Ok(&ann), &line, &[BYTES], chunk.to_vec())
            .assert_problem(400, "invalid");
    }
    let progress = ok(&world, &ann, &format!("GET {upload}/progress"), Value::Null);
    assert_eq!(progress["completed_chunks"], 0);
    send_all_but_first(&world, &ann, &upload, &file);
    let done = send_chunk(
        &world,
        &ann,
        &upload,
        0,
        &[FORM],
        form(chunk, &right.to_uppercase()),
    );
    assert_eq!(done.json()["completed"], true, "{}", done.text());
}

#[test]
fn a_conflict_keeps_the_upload() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(2 * CHUNK_BYTES);
    let upload = upload_url(&start(&world, &ann, &file, &json!({ "if_version": 0 })));
    send_all_but_first(&world, &ann, &upload, &file);
    world.put(NodeId::ROOT, "a.bin", b"someone was faster");
    let last = || {
        send_chunk(
            &world,
            &ann,
            &upload,
            0,
            &[BYTES],
            file[..CHUNK_BYTES].to_vec(),
        )
    };
    last().assert_problem(412, "conflict");
    last().assert_problem(412, "conflict");
    let progress = ok(&world, &ann, &format!("GET {upload}/progress"), Value::Null);
    assert_eq!(
        (&progress["completed_chunks"], &progress["completed"]),
        (&json!(2), &json!(false))
    );
    let resume = format!("POST {upload}/resume");
    send(
        &world,
        Ok(&ann),
        &resume,
        &[],
        &json!({ "resume_token": "other" }),
    )
    .assert_problem(403, "denied");
    assert!(read(&world, "a.bin") == b"someone was faster");
    let done = ok(&world, &ann, &resume, json!({ "if_version": null }));
    assert_eq!(
        (&done["completed"], &done["missing_ranges"]),
        (&json!(true), &json!([]))
    );
    assert!(read(&world, "a.bin") == file);

    // If an empty file cannot be published, the client never learns the upload's id, so no upload
    // may remain.
    let empty = start_request(b"", &json!({ "if_version": 0 }));
    send(&world, Ok(&ann), "POST /api/sync/upload/start", &[], &empty)
        .assert_problem(412, "conflict");
    assert_eq!(
        world
            .services
            .records()
            .guard("uploads/ann")
            .expect("the record is readable")
            .record
            .count,
        0
    );
}

#[test]
fn batch_publishes_an_earlier_upload() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(CHUNK_BYTES + 5);
    let plan = world.put(NodeId::ROOT, "plan", b"old");
    let started = start(&world, &ann, &file, &json!({ "publish": false }));
    let upload = upload_url(&started);
    let update = |headers: &[(&str, &str)], version: u64| {
        let id = &started["upload_id"];
        let delta =
            json!({ "op": "update", "path": "plan", "upload_id": id, "if_version": version });
        let line = "POST /api/projects/home/files/update";
        let response = send(
            &world,
            Ok(&ann),
            line,
            headers,
            &json!({ "deltas": [delta] }),
        )
        .json();
        response["results"][0].clone()
    };
    assert_eq!(
        update(&[], plan.version)["status"],
        400,
        "it is not complete"
    );
    send_all_but_first(&world, &ann, &upload, &file);
    let last = send_chunk(
        &world,
        &ann,
        &upload,
        0,
        &[BYTES],
        file[..CHUNK_BYTES].to_vec(),
    )
    .json();
    assert_eq!(
        (&last["progress_percent"], &last["completed"]),
        (&json!(100.0), &json!(false))
    );
    assert!(
        world.drive.lookup(NodeId::ROOT, &name("a.bin")).is_err(),
        "it waits for the batch"
    );

    assert_eq!(update(&[], plan.version + 1)["status"], 412);
    let done = update(&[KEY], plan.version);
    let node = world.drive.node(plan.id).expect("the file is the same one");
    assert_eq!(
        (&done["status"], &done["version"]),
        (&json!(200), &json!(node.version))
    );
    assert!(read(&world, "plan") == file);
    assert_eq!(
        update(&[KEY], plan.version),
        done,
        "a retried request gets the same response"
    );
    assert_eq!(
        update(&[], node.version)["status"],
        400,
        "the upload is already finalized"
    );
    let progress = ok(&world, &ann, &format!("GET {upload}/progress"), Value::Null);
    assert_eq!(
        (&progress["completed"], &progress["file"]),
        (&json!(true), &Value::Null)
    );
}

#[test]
fn interrupted_upload_can_be_resumed() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(3 * CHUNK_BYTES);
    let hash = json!({ "file_hash": sha256(&file) });
    let started = start(&world, &ann, &file, &hash);
    assert_eq!(
        start(&world, &ann, &file, &hash)["upload_id"],
        started["upload_id"]
    );
    assert_ne!(
        start(&world, &ann, &file, &json!({}))["upload_id"],
        started["upload_id"]
    );
    let line = "POST /api/sync/upload/start";
    let [one, two] = [(); 2].map(|()| {
        send(
            &world,
            Ok(&ann),
            line,
            &[KEY],
            &start_request(&file, &json!({})),
        )
    });
    assert_eq!(
        (one.status, &one.body),
        (201, &two.body),
        "a lost response is replayed"
    );

    let upload = upload_url(&started);
    send_chunk(
        &world,
        &ann,
        &upload,
        1,
        &[BYTES],
        file[CHUNK_BYTES..2 * CHUNK_BYTES].to_vec(),
    );
    // A client may send the token, or no body at all.
    let with_token = json!({ "resume_token": started["resume_token"] });
    let resume = format!("POST {upload}/resume");
    for resumed in [
        ok(&world, &ann, &resume, with_token),
        send_bytes(&world, Ok(&ann), &resume, &[], Vec::new()).json(),
    ] {
        let missing = json!([{ "first": 0, "last": 0 }, { "first": 2, "last": 2 }]);
        assert_eq!(
            (&resumed["resume_from_chunk"], &resumed["missing_ranges"]),
            (&json!(0), &missing)
        );
    }
    send_chunk(
        &world,
        &ann,
        &upload,
        0,
        &[BYTES],
        file[..CHUNK_BYTES].to_vec(),
    );
    // The last chunk is corrupted in transit and has no hash of its own. The file's hash reveals
    // the corruption.
    let damaged = send_chunk(&world, &ann, &upload, 2, &[BYTES], random(CHUNK_BYTES));
    damaged.assert_problem(400, "invalid");
    let done = send_chunk(
        &world,
        &ann,
        &upload,
        2,
        &[BYTES],
        file[2 * CHUNK_BYTES..].to_vec(),
    );
    assert_eq!(done.json()["file"]["hash"], hash["file_hash"]);
    let described = ok(
        &world,
        &ann,
        "GET /api/projects/home/files/a.bin",
        Value::Null,
    );
    assert_eq!(
        described["hash"],
        blake3::hash(&file).to_string(),
        "the BLAKE3 hash was computed along with the SHA-256"
    );
    ok(&world, &ann, &format!("DELETE {upload}"), Value::Null);
    assert!(read(&world, "a.bin") == file, "the file stays");
}

#[test]
fn uploads_require_write_access_and_are_private() {
    let world = World::new();
    let [ann, ed, vic] = ["ann", "ed", "vic"].map(|user| caller(&world, user));
    let line = "POST /api/sync/upload/start";
    let file = random(10);
    let rejected = |requester: &Caller, extra_fields: &Value| {
        send(
            &world,
            Ok(requester),
            line,
            &[],
            &start_request(&file, extra_fields),
        )
    };
    rejected(&vic, &json!({})).assert_problem(403, "denied");
    for (extra_fields, status) in [
        (json!({ "project": "other" }), 404),
        (json!({ "file_name": ".." }), 400),
        (json!({ "file_name": "" }), 400),
        (json!({ "chunk_size": 0 }), 400),
        (json!({ "total_size": u64::MAX }), 413),
        (json!({ "total_size": -1 }), 400),
        (json!({ "modified_at": "now" }), 400),
        (json!({ "unknown": 1 }), 400),
    ] {
        assert_eq!(
            rejected(&ann, &extra_fields).status,
            status,
            "{extra_fields}"
        );
    }
    let upload = upload_url(&start(&world, &ed, &file, &json!({})));
    for line in [
        format!("GET {upload}/progress"),
        format!("POST {upload}/resume"),
        format!("POST {upload}/chunk/0"),
        format!("DELETE {upload}"),
    ] {
        send(&world, Ok(&ann), &line, &[], &json!({})).assert_problem(404, "not-found");
    }
    ok(&world, &ed, &format!("DELETE {upload}"), Value::Null);
    send(
        &world,
        Ok(&ed),
        &format!("GET {upload}/progress"),
        &[],
        &Value::Null,
    )
    .assert_problem(404, "not-found");

    // A token restricted to one project uploads to that project, and an empty file needs no chunks.
    let only_project = Some(ProjectNumber::HOME);
    let new = NewToken {
        kind: TokenKind::App,
        only_project,
        ..NewToken::device("camera")
    };
    let created = world
        .services
        .tokens()
        .create(&ann, new)
        .and_then(|created| created.commit());
    let (_, secret) = created.expect("the token is created");
    let camera = world
        .services
        .callers()
        .token_caller(&secret)
        .expect("the index lookup succeeds")
        .expect("the token is known");
    world.folder(NodeId::ROOT, "x");
    start(
        &world,
        &camera,
        b"",
        &json!({ "file_path": "/x/", "modified_at": "2026-01-01T00:00:00Z" }),
    );
    let folder = world
        .drive
        .lookup(NodeId::ROOT, &name("x"))
        .expect("the folder exists");
    assert_eq!(
        world
            .drive
            .lookup(folder.id, &name("a.bin"))
            .expect("the file exists")
            .size_bytes(),
        0
    );
}

#[test]
fn unfinished_uploads_are_listed_for_their_user() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let file = random(CHUNK_BYTES + 1);
    let started = start(&world, &ed, &file, &json!({ "device_id": "camera" }));
    let send = |number: usize, chunk: &[u8]| {
        let response = send_chunk(
            &world,
            &ed,
            &upload_url(&started),
            number,
            &[BYTES],
            chunk.to_vec(),
        );
        assert_eq!(response.status, 200, "{}", response.text());
    };
    send(1, &file[CHUNK_BYTES..]);
    let list = |requester: &Caller| {
        ok(&world, requester, "GET /api/uploads", Value::Null)["items"].clone()
    };
    let listed = list(&ed);
    let expected = json!([{
        "id": started["upload_id"],
        "upload_id": started["upload_id"],
        "project": "home",
        "path": "a.bin",
        "total_size": CHUNK_BYTES + 1,
        "received_size": 1,
        "device_id": "camera",
        "expires_at": listed[0]["expires_at"],
    }]);
    assert_eq!((&listed, list(&ann)), (&expected, json!([])));
    send(0, &file[..CHUNK_BYTES]);
    assert_eq!(list(&ed), json!([]));
}
