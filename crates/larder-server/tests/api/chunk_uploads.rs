//! Tests that every completely received chunk of an upload is stored under the hash of its content,
//! and only for users who may write.

use crate::support::{TestResponse, World, encode_ids, random};
use larder_core::ChunkId;
use larder_device_proto::{
    FrameHeader, MAX_MISSING_QUERY_IDS, MAX_UPLOAD_BYTES, MAX_UPLOAD_CHUNKS,
};
use larder_testkit::faulty::StoreCall;

const BYTES: &str = "application/octet-stream";

/// Encodes chunks as frames, each prefixed with its length.
fn frame_chunks<'a>(bodies: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for body in bodies {
        bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
        bytes.extend_from_slice(body);
    }
    bytes
}

fn upload(world: &World, device: &str, body: &[u8]) -> TestResponse {
    world.post(device, "/chunks", BYTES, body)
}

fn missing(world: &World, device: &str, ids: &[ChunkId]) -> Vec<u8> {
    let response = world.post(device, "/chunks/missing", BYTES, &encode_ids(ids));
    assert_eq!(
        (response.status, response.header("content-type")),
        (200, Some(BYTES)),
        "{}",
        response.text()
    );
    response.body.to_vec()
}

#[test]
fn uploaded_chunks_are_no_longer_missing() {
    let world = World::new();
    let ed = world.device("ed");
    // More than one batch, with chunks from one byte to the maximum length.
    let bodies: Vec<Vec<u8>> = [1, 1 << 20, 70_000, 300_000, 1 << 20, 1, 1 << 20]
        .map(random)
        .to_vec();
    let ids: Vec<ChunkId> = bodies.iter().map(|body| ChunkId::from_body(body)).collect();
    let uploaded_id = &ids[2];
    let others = &ids[3..];
    assert_eq!(
        upload(&world, &ed, &frame_chunks([&bodies[2][..]])).body,
        encode_ids(&[*uploaded_id])
    );
    assert_eq!(
        missing(&world, &ed, &ids),
        encode_ids(&[&ids[..2], others].concat()),
        "in the requested order"
    );
    let response = upload(&world, &ed, &frame_chunks(bodies.iter().map(Vec::as_slice)));
    assert_eq!(
        (response.status, response.body.to_vec()),
        (200, encode_ids(&ids)),
        "in the requested order"
    );
    assert_eq!(missing(&world, &ed, &ids), b"");
    for (id, body) in ids.iter().zip(&bodies) {
        assert!(world.drive.chunks().get(id).expect("the store is readable") == body.as_slice());
    }
}

#[test]
fn accepts_requests_up_to_the_protocol_limits() {
    let world = World::new();
    let ann = world.device("ann");
    let ids: Vec<ChunkId> = (0..MAX_MISSING_QUERY_IDS as u32 + 1)
        .map(|i| ChunkId::from_body(&i.to_le_bytes()))
        .collect();
    assert_eq!(missing(&world, &ann, &ids[1..]), encode_ids(&ids[1..]));
    world
        .post(&ann, "/chunks/missing", BYTES, &encode_ids(&ids))
        .assert_problem(413, "invalid");
    let bodies: Vec<Vec<u8>> = (0..8).map(|_| random(1 << 20)).collect();
    let largest = frame_chunks(bodies.iter().map(Vec::as_slice));
    assert_eq!(largest.len(), MAX_UPLOAD_BYTES + 8 * 4);
    assert_eq!(upload(&world, &ann, &largest).status, 200);
    upload(&world, &ann, &[largest, frame_chunks([&b"x"[..]])].concat())
        .assert_problem(413, "invalid");
    let one = frame_chunks([&b"x"[..]]);
    assert_eq!(
        upload(&world, &ann, &one.repeat(MAX_UPLOAD_CHUNKS))
            .body
            .len(),
        32 * MAX_UPLOAD_CHUNKS
    );
    upload(&world, &ann, &one.repeat(MAX_UPLOAD_CHUNKS + 1)).assert_problem(413, "invalid");
}

#[test]
fn complete_chunks_of_a_broken_body_are_stored() {
    let world = World::new();
    let ann = world.device("ann");
    for (broken, status) in [
        (frame_chunks([&b"half"[..]])[..7].to_vec(), 400),
        (vec![1, 0], 400),
        (vec![0, 0, 0, 0], 400),
        (((1_u32 << 20) + 1).to_le_bytes().to_vec(), 400),
        (u32::MAX.to_le_bytes().to_vec(), 400),
    ] {
        let body = random(100);
        let response = upload(&world, &ann, &[frame_chunks([&body[..]]), broken].concat());
        response.assert_problem(status, "invalid");
        assert!(response.text().contains("body: "), "{}", response.text());
        assert_eq!(missing(&world, &ann, &[ChunkId::from_body(&body)]), b"");
    }
    assert_eq!(
        missing(&world, &ann, &[ChunkId::from_body(b"half")]),
        encode_ids(&[ChunkId::from_body(b"half")])
    );
}

#[test]
fn concurrent_uploads_are_stored_before_their_responses() {
    let world = World::new();
    let ed = world.device("ed");
    let data = random(3 * (6 << 20));
    std::thread::scope(|scope| {
        for part in data.chunks(6 << 20) {
            scope.spawn(|| {
                let ids: Vec<ChunkId> = part.chunks(64 << 10).map(ChunkId::from_body).collect();
                assert_eq!(
                    upload(&world, &ed, &frame_chunks(part.chunks(64 << 10))).body,
                    encode_ids(&ids)
                );
                assert!(missing(&world, &ed, &ids).is_empty());
            });
        }
    });
}

#[test]
fn limits_apply_to_the_uncompressed_size() {
    let world = World::new();
    let ann = world.device("ann");
    let zeros = |len| zstd::bulk::compress(&vec![0; len], 1).expect("zeros are compressed");
    let frame =
        |payload: &[u8]| [&FrameHeader::Compressed(payload.len()).encode(), payload].concat();
    let largest = zeros(1 << 20);
    let id = ChunkId::from_body(&vec![0; 1 << 20]);
    let mut compressor = zstd::bulk::Compressor::new(1).expect("the level is valid");
    compressor
        .include_contentsize(false)
        .expect("the size is optional");
    let undeclared = compressor
        .compress(&[0; 1000])
        .expect("zeros are compressed");
    let truncated = largest[..largest.len() - 1].to_vec();
    for invalid in [
        zeros((1 << 20) + 1),
        zeros(0),
        largest.repeat(2),
        undeclared,
        truncated,
        random(50),
    ] {
        upload(&world, &ann, &frame(&invalid)).assert_problem(400, "invalid");
    }
    assert_eq!(missing(&world, &ann, &[id]), id.0);
    assert_eq!(
        upload(&world, &ann, &frame(&largest).repeat(8)).body,
        encode_ids(&[id; 8])
    );
    assert_eq!(
        world
            .drive
            .chunks()
            .get(&id)
            .expect("the chunk is stored")
            .len(),
        1 << 20
    );
    upload(&world, &ann, &frame(&largest).repeat(9)).assert_problem(413, "invalid");
}

#[test]
fn a_full_disk_is_reported() {
    let world = World::new();
    let ann = world.device("ann");
    let bodies: Vec<Vec<u8>> = (0..4).map(|_| random(1 << 20)).collect();
    world
        .faults
        .fail(StoreCall::Put, 1, u64::MAX, larder_core::ErrorKind::NoSpace);
    upload(
        &world,
        &ann,
        &frame_chunks(bodies.iter().map(Vec::as_slice)),
    )
    .assert_problem(507, "no-space");
    world.faults.clear();
    let ids: Vec<ChunkId> = bodies.iter().map(|body| ChunkId::from_body(body)).collect();
    assert_eq!(missing(&world, &ann, &ids), encode_ids(&ids[1..]));
}

#[test]
fn rejects_chunks_larger_than_the_quota() {
    let world = World::new();
    let ann = world.device("ann");
    world.drive.quota().set_limit(1000);
    let body = random(1001);
    let ids = [ChunkId::from_body(&body)];
    upload(&world, &ann, &frame_chunks([&body[..]])).assert_problem(507, "quota-exceeded");
    assert_eq!(missing(&world, &ann, &ids), encode_ids(&ids));
    // A chunk that fits in the quota is accepted, because it may replace other content.
    assert_eq!(
        upload(&world, &ann, &frame_chunks([&body[..1000]])).status,
        200
    );

    let upload_with_growth =
        |growth: &str| world.post(&ann, &format!("/chunks?growth={growth}"), BYTES, b"");
    assert_eq!(upload_with_growth("1000").status, 200);
    upload_with_growth("1001").assert_problem(507, "quota-exceeded");
    upload_with_growth("-1").assert_problem(400, "invalid");
}

#[test]
fn wrong_media_types_and_methods_are_rejected() {
    let world = World::new();
    let ann = world.device("ann");
    for path in ["/chunks", "/chunks/missing"] {
        world
            .post(&ann, path, "application/json", b"{}")
            .assert_problem(415, "invalid");
        let response = world.get(&ann, path);
        response.assert_problem(405, "unsupported");
        assert_eq!(response.header("allow"), Some("POST"));
    }
    for len in [0, 1, 31, 33] {
        world
            .post(&ann, "/chunks/missing", BYTES, &vec![7; len])
            .assert_problem(400, "invalid");
    }
}

#[test]
fn viewers_and_passwords_cannot_write() {
    let world = World::new();
    let vic = world.device("vic");
    for path in ["/chunks", "/commits", "/ranges"] {
        let problem = world
            .post(&vic, path, BYTES, &[7; 32])
            .assert_problem(403, "denied");
        assert_eq!(
            problem["detail"], "this user has read-only access",
            "{path}"
        );
        // The owner, ann, is rejected too, because she authenticates with her password instead of a
        // device token.
        world
            .post("Basic YW5uOnNlY3JldA==", path, BYTES, &[7; 32])
            .assert_problem(401, "denied");
    }
}
