//! Tests that chunks are returned in the requested order, only through a file that contains them,
//! and never corrupted.

use crate::support::{World, actor, chunks_headers, chunks_path, encode_ids, frames, name, random};
use larder_core::{ChunkId, DrivePath, ErrorKind, Manifest, NodeId, Timestamp};
use larder_device_proto::{FileChunk, FrameHeader};
use larder_store::Op;
use larder_store::catalog::Unlink;
use larder_testkit::faulty::StoreCall;

#[test]
fn chunks_are_sent_in_the_requested_order() {
    let world = World::new();
    let vic = world.device("vic");
    let body = random(5 << 20);
    let file = world.put(NodeId::ROOT, "big", &body);
    let mut ids = world.chunk_ids(&file);
    assert!(ids.len() > 8, "{} chunks", ids.len());
    ids.reverse();
    ids.push(ids[0]);
    let response = world.chunks(&vic, file.id, &ids);
    assert_eq!(
        (response.status, response.header("content-type")),
        (200, Some("application/octet-stream"))
    );
    assert_eq!(
        response.header("content-length"),
        Some(response.body.len().to_string().as_str())
    );
    let bodies: Vec<Vec<u8>> = frames(&response.body)
        .into_iter()
        .map(|body| body.expect("the chunk is available"))
        .collect();
    assert_eq!(
        bodies
            .iter()
            .map(|body| ChunkId::from_body(body))
            .collect::<Vec<_>>(),
        ids
    );
    let reassembled: Vec<u8> = bodies.iter().rev().skip(1).flatten().copied().collect();
    assert!(reassembled == body);
}

#[test]
fn small_chunks_are_compressed_if_they_shrink() {
    let world = World::new();
    let vic = world.device("vic");
    for (body, max_bytes) in [(b"a line of text\n".repeat(100), 50), (random(1500), 1504)] {
        let file = world.put(NodeId::ROOT, "small", &body);
        let response = world.chunks(&vic, file.id, &world.chunk_ids(&file));
        assert!(
            response.body.len() <= max_bytes,
            "{} bytes",
            response.body.len()
        );
        assert_eq!(frames(&response.body), [Some(body)]);
    }
}

#[test]
fn a_chunk_of_another_file_is_not_available() {
    let world = World::new();
    let ann = world.device("ann");
    let mine = world.put(NodeId::ROOT, "mine", b"mine");
    let other = world.put(NodeId::ROOT, "other", b"other");
    let folder = world.folder(NodeId::ROOT, "folder");
    let a = world.chunk_ids(&mine)[0];
    let b = world.chunk_ids(&other)[0];
    let never = ChunkId::from_body(b"never");
    let response = world.chunks(&ann, mine.id, &[b, a, never, ChunkId::HOLE]);
    assert_eq!(
        frames(&response.body),
        [None, Some(b"mine".to_vec()), None, None]
    );
    assert_eq!(response.header("content-length"), Some("20"));
    assert_eq!(frames(&world.chunks(&ann, folder.id, &[a]).body), [None]);
    for (node, id, status) in [
        (mine.id, a, 200),
        (mine.id, b, 404),
        (folder.id, a, 404),
        (NodeId(99), a, 404),
    ] {
        let response = world.get(&ann, &format!("/nodes/{node}/chunks/{id}"));
        assert_eq!(response.status, status, "{}", response.text());
    }
    world
        .chunks(&ann, NodeId(99), &[a])
        .assert_problem(404, "not-found");
    let draft = world.draft(NodeId::ROOT, "draft");
    world
        .chunks(&ann, draft, &[a])
        .assert_problem(404, "not-found");
}

#[test]
fn unreadable_file_is_not_reported_as_missing() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", b"body");
    let ids = world.chunk_ids(&file);
    // This request caches the device's access rights.
    assert_eq!(world.chunks(&ann, file.id, &ids).status, 200);
    // The response must not be "not found", which makes a device give up on anything that it cannot
    // read from its own disk.
    world
        .faults
        .fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Unavailable);
    world
        .chunks(&ann, file.id, &ids)
        .assert_problem(503, "unavailable");
}

#[test]
fn chunks_of_many_files_arrive_in_one_response() {
    let world = World::new();
    let vic = world.device("vic");
    let files = ["a", "b"].map(|name| world.put(NodeId::ROOT, name, name.as_bytes()));
    let [a, b] = files
        .each_ref()
        .map(|file| FileChunk::whole(file.id, world.chunk_ids(file)[0]));
    // A chunk that is not in the file, and a file that does not exist.
    let wrong = [
        FileChunk::whole(a.node, b.id),
        FileChunk::whole(NodeId(99), a.id),
    ];
    let read = |wanted: &[FileChunk]| {
        let body: Vec<u8> = wanted.iter().flat_map(FileChunk::encode).collect();
        world.post(&vic, "/chunks/read", "application/octet-stream", &body)
    };
    let response = read(&[b, wrong[0], a, wrong[1]]);
    assert_eq!(
        frames(&response.body),
        [Some(b"b".to_vec()), None, Some(b"a".to_vec()), None]
    );
    assert_eq!(response.header("content-length"), Some("18"));
    for count in [0, 257] {
        let status = if count == 0 { 400 } else { 413 };
        read(&vec![a; count]).assert_problem(status, "invalid");
    }
}

#[test]
fn a_slice_comes_with_its_proof_and_only_from_a_file_that_has_the_chunk() {
    let world = World::new();
    let content = random(50_000);
    let file = world.put(NodeId::ROOT, "file", &content).id;
    let other = world.put(NodeId::ROOT, "other", b"other").id;
    let id = ChunkId::from_body(&content);

    let wanted = [(file, 1), (other, 1), (file, 4)].map(|(node, index)| {
        FileChunk {
            node,
            id,
            slice: Some(index),
        }
        .encode()
    });
    let response = world.post(
        &world.device("vic"),
        "/chunks/read",
        "application/octet-stream",
        &wanted.concat(),
    );
    let [Some(payload), None, None] = &frames(&response.body)[..] else {
        panic!("only the first slice is available");
    };

    let slice = larder_device_proto::ChunkSlice {
        chunk: id,
        chunk_bytes: 50_000,
        index: 1,
    };
    let data = slice.verify(&payload.clone().into());
    assert!(data.as_deref() == Some(&content[slice.range()]));
}

#[test]
fn pages_of_a_long_manifest_can_be_read_as_chunks() {
    let world = World::new();
    let ann = world.device("ann");
    // 200 small chunks, enough for the manifest to need a page.
    let mut manifest = Manifest::default();
    let lease = world.drive.chunks().lease();
    for _ in 0..200 {
        let body = random(100);
        let id = ChunkId::from_body(&body);
        world
            .drive
            .chunks()
            .put(&lease, &id, &body)
            .expect("the content is stored");
        manifest.push(id, 100);
    }
    let put = |id, body: &[u8]| world.drive.chunks().put(&lease, &id, body).map(drop);
    let root = manifest.to_root(put).expect("pages are stored");
    assert_eq!(root.depth, 1);
    let file = world.put(NodeId::ROOT, "long", b"short");
    let short = world.chunk_ids(&file)[0];
    let page = root.extents[0].id;
    world.commit(vec![Op::SetContent {
        node: file.id,
        root,
        mtime: Timestamp(5),
        interim: None,
        base: None,
    }]);
    // The second request uses the list of the file's chunks that the first request cached.
    for _ in 0..2 {
        let wanted: Vec<ChunkId> = manifest.extents()[100..]
            .iter()
            .map(|extent| extent.id)
            .collect();
        let wanted = [&[page][..], &wanted, &[short, ChunkId::from_body(b"never")]].concat();
        let got = frames(&world.chunks(&ann, file.id, &wanted).body);
        assert_eq!(got.len(), wanted.len());
        for (id, body) in wanted.iter().zip(&got).take(102) {
            assert_eq!(
                body.as_ref().map(|body| ChunkId::from_body(body)),
                Some(*id)
            );
        }
        assert_eq!(got.last(), Some(&None));
    }
}

#[test]
fn a_damaged_page_hides_only_its_own_chunks() {
    let world = World::new();
    let ann = world.device("ann");
    let lease = world.drive.chunks().lease();
    let put = |id, body: &[u8]| world.drive.chunks().put(&lease, &id, body).map(drop);
    let mut manifest = Manifest::default();
    // A page lists 1,024 chunks.
    for number in 0..1100_u32 {
        let body = number.to_le_bytes();
        let id = ChunkId::from_body(&body);
        put(id, &body).expect("the content is stored");
        manifest.push(id, 4);
    }
    let root = manifest.to_root(put).expect("pages are stored");
    assert_eq!(root.extents.len(), 2);
    let file = world.put(NodeId::ROOT, "long", b"").id;
    let mtime = Timestamp(5);
    world.commit(vec![Op::SetContent {
        node: file,
        root,
        mtime,
        interim: None,
        base: None,
    }]);
    let read = |at: usize| world.chunks(&ann, file, &[manifest.extents()[at].id]);
    let read_damaged = |at: usize| {
        // The first page is intact, and the second one is damaged.
        world.faults.fail(StoreCall::Get, 1, 1, ErrorKind::Corrupt);
        read(at)
    };
    assert_eq!(
        frames(&read_damaged(0).body),
        [Some(0_u32.to_le_bytes().to_vec())]
    );
    read_damaged(1099).assert_problem(500, "corrupt");
    assert_eq!(
        frames(&read(1099).body),
        [Some(1099_u32.to_le_bytes().to_vec())]
    );
}

#[test]
fn chunks_in_the_history_can_be_read() {
    let world = World::new();
    let ann = world.device("ann");
    let old = world.put(NodeId::ROOT, "f", b"old");
    world.clock.advance(3_600_000_000_000);
    let new = world.put(NodeId::ROOT, "f", b"new");
    assert_eq!(old.id, new.id);
    let ids = [world.chunk_ids(&old)[0], world.chunk_ids(&new)[0]];
    let both = [Some(b"old".to_vec()), Some(b"new".to_vec())];
    assert_eq!(frames(&world.chunks(&ann, new.id, &ids).body), both);
    let name = name("f");
    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name,
        mode: Unlink::File,
    }]);
    assert_eq!(
        frames(&world.chunks(&ann, new.id, &ids).body),
        both,
        "the history keeps chunks of deleted files"
    );
    world
        .get(&ann, &format!("/nodes/{}", new.id))
        .assert_problem(404, "not-found");
    world.clock.advance(40 * 24 * 3_600_000_000_000);
    world
        .drive
        .retention()
        .purge_history()
        .expect("the history is purged");
    world
        .chunks(&ann, new.id, &ids)
        .assert_problem(404, "not-found");
}

#[test]
fn chunks_of_purged_files_are_not_available() {
    let world = World::new();
    let ann = world.device("ann");
    let top = world.folder(NodeId::ROOT, "top");
    let inner = world.folder(top.id, "inner");
    let file = world.put(inner.id, "f", b"secret");
    let ids = world.chunk_ids(&file);
    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name: name("top"),
        mode: Unlink::Tree,
    }]);
    assert_eq!(
        frames(&world.chunks(&ann, file.id, &ids).body),
        [Some(b"secret".to_vec())]
    );
    let root = DrivePath::parse("").expect("the path is valid");
    let deleted = world
        .drive
        .history()
        .deleted_in(&root, None, 1)
        .expect("the folder is readable")
        .entries;
    world
        .drive
        .history()
        .purge_deleted(&actor(), &deleted[0].deletion)
        .expect("the folder is permanently deleted");
    world
        .chunks(&ann, file.id, &ids)
        .assert_problem(404, "not-found");
    for path in [
        format!("/nodes/{}", file.id),
        format!("/nodes/{}/entries", inner.id),
    ] {
        world.get(&ann, &path).assert_problem(404, "not-found");
    }
}

#[test]
fn chunks_are_searched_in_the_newest_versions_only() {
    let world = World::new();
    let ann = world.device("ann");
    let body = |number: usize| format!("content {number}").into_bytes();
    let last = 299;
    (0..last).for_each(|number| drop(world.put(NodeId::ROOT, "f", &body(number))));
    let file = world.put(NodeId::ROOT, "f", &body(last));
    // Only the 256 newest earlier versions are searched.
    let wanted = [last, last - 256, last - 257];
    let response = world.chunks(
        &ann,
        file.id,
        &wanted.map(|number| ChunkId::from_body(&body(number))),
    );
    assert_eq!(
        frames(&response.body),
        [Some(body(last)), Some(body(last - 256)), None]
    );
}

#[test]
fn a_single_chunk_is_sent_plain_and_cacheable() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", b"body");
    let id = world.chunk_ids(&file)[0];
    let path = format!("/nodes/{}/chunks/{id}", file.id);
    let response = world.get(&ann, &path);
    assert_eq!((response.status, &response.body[..]), (200, &b"body"[..]));
    assert_eq!(response.header("etag"), Some(format!("\"{id}\"").as_str()));
    assert_eq!(
        response.header("cache-control"),
        Some("private, immutable, max-age=31536000, no-transform")
    );
    let path = format!("/api/v1/projects/home{path}");
    let tag = format!("\"{id}\"");
    // A request from a client that already has the chunk does not read the store.
    world
        .faults
        .fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Corrupt);
    let again = world.send(
        "GET",
        &path,
        &[("Authorization", &ann), ("If-None-Match", &tag)],
        b"",
    );
    assert_eq!((again.status, again.body.len()), (304, 0));
}

#[test]
fn invalid_lists_of_ids_are_rejected() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", b"body");
    let path = chunks_path(file.id);
    for (len, status) in [
        (0, 400),
        (1, 400),
        (31, 400),
        (33, 400),
        (256 * 32 - 1, 400),
        (257 * 32, 413),
    ] {
        let response = world.send("POST", &path, &chunks_headers(&ann), &vec![7; len]);
        response.assert_problem(status, "invalid");
        assert!(response.text().contains("body: "), "{}", response.text());
    }
    let at_limit = world.send("POST", &path, &chunks_headers(&ann), &vec![7; 256 * 32]);
    assert_eq!(frames(&at_limit.body), vec![None; 256]);
    let headers = [
        ("Authorization", ann.as_str()),
        ("Content-Type", "application/json"),
    ];
    world
        .send("POST", &path, &headers, &[7; 32])
        .assert_problem(415, "invalid");
    for hash in [
        "",
        "0",
        &"g".repeat(64),
        &"0".repeat(63),
        &"0".repeat(65),
        &"é".repeat(32),
    ] {
        let path = format!("/nodes/{}/chunks/{}", file.id, hash.replace('é', "%C3%A9"));
        world.get(&ann, &path).assert_problem(400, "invalid");
    }
}

#[test]
fn an_unreadable_chunk_aborts_the_response() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", &random(3 << 20));
    let ids = world.chunk_ids(&file);
    assert!(ids.len() > 3);
    world
        .faults
        .fail(StoreCall::Get, 1, u64::MAX, ErrorKind::Internal);
    let response = world.send_streaming(
        "POST",
        &chunks_path(file.id),
        &chunks_headers(&ann),
        &encode_ids(&ids),
    );
    assert_eq!(response.status(), 200);
    let collected = world
        .runtime
        .block_on(http_body_util::BodyExt::collect(response.into_body()));
    assert!(collected.is_err(), "an incomplete response looked complete");
}

#[test]
fn a_damaged_chunk_is_reported_in_a_frame_of_the_same_length() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", &random(3 << 20));
    let ids = world.chunk_ids(&file);
    world
        .faults
        .fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Corrupt);

    let body = world.chunks(&ann, file.id, &ids).body;

    let header = FrameHeader::decode(*body.first_chunk().expect("there is a frame"));
    assert!(matches!(header, FrameHeader::Damaged(_)), "{header:?}");
    assert_eq!(body.len(), (3 << 20) + ids.len() * FrameHeader::BYTES);
    let problem = world
        .get(&ann, &format!("/nodes/{}/chunks/{}", file.id, ids[0]))
        .assert_problem(500, "corrupt");
    assert!(
        problem["hint"]
            .as_str()
            .expect("there is a hint")
            .contains("larder admin scrub")
    );
}

#[test]
fn a_slow_device_causes_little_read_ahead() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", &random(32 << 20));
    let ids = world.chunk_ids(&file);
    let faults = world.faults.clone();
    // Every read after the first 16 fails, so a response that reads too far ahead fails
    // immediately.
    faults.fail(StoreCall::Get, 16, u64::MAX, ErrorKind::Corrupt);
    let response = world.send_streaming(
        "POST",
        &chunks_path(file.id),
        &chunks_headers(&ann),
        &encode_ids(&ids),
    );
    let mut body = response.into_body();
    let first = world
        .next_frame(&mut body)
        .expect("the server sends a length");
    assert_eq!(first.len(), 4);
    assert_eq!(
        ChunkId::from_body(
            &world
                .next_frame(&mut body)
                .expect("the server sends a chunk")
        ),
        ids[0]
    );
}
