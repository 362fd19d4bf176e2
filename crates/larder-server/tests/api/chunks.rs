//! Chunks arrive in the requested order, only through a file that holds them, and never with a wrong byte.

use crate::support::{World, actor, chunks_headers, chunks_path, frames, joined, name, random};
use larder_core::{ChunkId, DrivePath, ErrorKind, Manifest, NodeId, Timestamp};
use larder_protocol::FileChunk;
use larder_store::Op;
use larder_store::catalog::Unlink;
use larder_store::faulty::StoreCall;

#[test]
fn chunks_are_sent_in_the_requested_order() {
    let world = World::new();
    let vic = world.device("vic");
    let body = random(5 << 20);
    let file = world.put(NodeId::ROOT, "big", &body);
    let mut ids = world.ids(&file);
    assert!(ids.len() > 8, "{} chunks", ids.len());
    ids.reverse();
    ids.push(ids[0]);
    let answer = world.chunks(&vic, file.id, &ids);
    assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/octet-stream")));
    assert_eq!(answer.header("content-length"), Some(answer.body.len().to_string().as_str()));
    let bodies: Vec<Vec<u8>> =
        frames(&answer.body).into_iter().map(|body| body.expect("the chunk is available")).collect();
    assert_eq!(bodies.iter().map(|body| ChunkId::from_body(body)).collect::<Vec<_>>(), ids);
    let whole: Vec<u8> = bodies.iter().rev().skip(1).flatten().copied().collect();
    assert!(whole == body);
}

#[test]
fn a_chunk_of_another_file_is_not_available() {
    let world = World::new();
    let ann = world.device("ann");
    let mine = world.put(NodeId::ROOT, "mine", b"mine");
    let other = world.put(NodeId::ROOT, "other", b"other");
    let folder = world.folder(NodeId::ROOT, "folder");
    let a = world.ids(&mine)[0];
    let b = world.ids(&other)[0];
    let never = ChunkId::from_body(b"never");
    let answer = world.chunks(&ann, mine.id, &[b, a, never, ChunkId::HOLE]);
    assert_eq!(frames(&answer.body), [None, Some(b"mine".to_vec()), None, None]);
    assert_eq!(answer.header("content-length"), Some("20"));
    assert_eq!(frames(&world.chunks(&ann, folder.id, &[a]).body), [None]);
    for (node, id, status) in
        [(mine.id, a, 200), (mine.id, b, 404), (folder.id, a, 404), (NodeId(99), a, 404)]
    {
        let answer = world.get(&ann, &format!("/nodes/{node}/chunks/{id}"));
        assert_eq!(answer.status, status, "{}", answer.text());
    }
    world.chunks(&ann, NodeId(99), &[a]).is_problem(404, "not-found");
    let draft = world.draft(NodeId::ROOT, "draft");
    world.chunks(&ann, draft, &[a]).is_problem(404, "not-found");
}

#[test]
fn a_file_whose_record_is_unreadable_still_exists() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", b"body");
    let ids = world.ids(&file);
    // From then on, the access of the device is in a cache.
    assert_eq!(world.chunks(&ann, file.id, &ids).status, 200);
    // A device that gets "not found" gives up what it cannot read from its own disk.
    world.faults.fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Unavailable);
    world.chunks(&ann, file.id, &ids).is_problem(503, "unavailable");
}

#[test]
fn chunks_of_many_files_arrive_in_one_response() {
    let world = World::new();
    let vic = world.device("vic");
    let files = ["a", "b"].map(|name| world.put(NodeId::ROOT, name, name.as_bytes()));
    let [a, b] = files.each_ref().map(|file| FileChunk { node: file.id, id: world.ids(file)[0] });
    // The file does not have it, or does not exist.
    let wrong = [FileChunk { node: a.node, id: b.id }, FileChunk { node: NodeId(99), id: a.id }];
    let read = |wanted: &[FileChunk]| {
        let body: Vec<u8> = wanted.iter().flat_map(FileChunk::encode).collect();
        world.post(&vic, "/chunks/read", "application/octet-stream", &body)
    };
    let answer = read(&[b, wrong[0], a, wrong[1]]);
    assert_eq!(frames(&answer.body), [Some(b"b".to_vec()), None, Some(b"a".to_vec()), None]);
    assert_eq!(answer.header("content-length"), Some("18"));
    for count in [0, 257] {
        let status = if count == 0 { 400 } else { 413 };
        read(&vec![a; count]).is_problem(status, "invalid");
    }
}

#[test]
fn pages_of_a_long_manifest_can_be_read_as_chunks() {
    let world = World::new();
    let ann = world.device("ann");
    // As many chunks as 200 small files have, so that the manifest needs a page.
    let mut manifest = Manifest::default();
    let lease = world.drive.chunks().lease();
    for _ in 0..200 {
        let body = random(100);
        let id = ChunkId::from_body(&body);
        world.drive.chunks().put(&lease, &id, &body).expect("the content is stored");
        manifest.push(id, 100);
    }
    let put = |id, body: &[u8]| world.drive.chunks().put(&lease, &id, body).map(drop);
    let head = manifest.to_head(put).expect("pages are stored");
    assert_eq!(head.depth, 1);
    let file = world.put(NodeId::ROOT, "long", b"short");
    let short = world.ids(&file)[0];
    let page = head.extents[0].id;
    world.commit(vec![Op::SetContent {
        node: file.id,
        head,
        mtime: Timestamp(5),
        interim: None,
        base: None,
    }]);
    // The second request uses the list that the first one cached.
    for _ in 0..2 {
        let wanted: Vec<ChunkId> = manifest.extents()[100..].iter().map(|extent| extent.id).collect();
        let wanted = [&[page][..], &wanted, &[short, ChunkId::from_body(b"never")]].concat();
        let got = frames(&world.chunks(&ann, file.id, &wanted).body);
        assert_eq!(got.len(), wanted.len());
        for (id, body) in wanted.iter().zip(&got).take(102) {
            assert_eq!(body.as_ref().map(|body| ChunkId::from_body(body)), Some(*id));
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
    // A page lists 1,024 of them.
    for number in 0..1100_u32 {
        let body = number.to_le_bytes();
        let id = ChunkId::from_body(&body);
        put(id, &body).expect("the content is stored");
        manifest.push(id, 4);
    }
    let head = manifest.to_head(put).expect("pages are stored");
    assert_eq!(head.extents.len(), 2);
    let file = world.put(NodeId::ROOT, "long", b"").id;
    let mtime = Timestamp(5);
    world.commit(vec![Op::SetContent { node: file, head, mtime, interim: None, base: None }]);
    let read = |at: usize| world.chunks(&ann, file, &[manifest.extents()[at].id]);
    let read_damaged = |at: usize| {
        // The first page is intact, and the second one is damaged.
        world.faults.fail(StoreCall::Get, 1, 1, ErrorKind::Corrupt);
        read(at)
    };
    assert_eq!(frames(&read_damaged(0).body), [Some(0_u32.to_le_bytes().to_vec())]);
    read_damaged(1099).is_problem(500, "corrupt");
    assert_eq!(frames(&read(1099).body), [Some(1099_u32.to_le_bytes().to_vec())]);
}

#[test]
fn chunks_in_the_history_can_be_read() {
    let world = World::new();
    let ann = world.device("ann");
    let old = world.put(NodeId::ROOT, "f", b"old");
    world.clock.advance(3_600_000_000_000);
    let new = world.put(NodeId::ROOT, "f", b"new");
    assert_eq!(old.id, new.id);
    let ids = [world.ids(&old)[0], world.ids(&new)[0]];
    let both = [Some(b"old".to_vec()), Some(b"new".to_vec())];
    assert_eq!(frames(&world.chunks(&ann, new.id, &ids).body), both);
    let name = name("f");
    world.commit(vec![Op::Unlink { parent: NodeId::ROOT, name, what: Unlink::File }]);
    assert_eq!(
        frames(&world.chunks(&ann, new.id, &ids).body),
        both,
        "the history keeps chunks of deleted files"
    );
    world.get(&ann, &format!("/nodes/{}", new.id)).is_problem(404, "not-found");
    world.clock.advance(40 * 24 * 3_600_000_000_000);
    world.drive.retention().purge_history().expect("the history is purged");
    world.chunks(&ann, new.id, &ids).is_problem(404, "not-found");
}

#[test]
fn chunks_of_what_was_deleted_for_good_are_not_available() {
    let world = World::new();
    let ann = world.device("ann");
    let top = world.folder(NodeId::ROOT, "top");
    let inner = world.folder(top.id, "inner");
    let file = world.put(inner.id, "f", b"secret");
    let ids = world.ids(&file);
    world.commit(vec![Op::Unlink { parent: NodeId::ROOT, name: name("top"), what: Unlink::Tree }]);
    assert_eq!(frames(&world.chunks(&ann, file.id, &ids).body), [Some(b"secret".to_vec())]);
    let root = DrivePath::parse("").expect("the path is valid");
    let deleted = world.drive.history().deleted_in(&root, None, 1).expect("the folder is readable").entries;
    world.drive.history().purge_deleted(&actor(), &deleted[0].gone).expect("the folder is deleted for good");
    world.chunks(&ann, file.id, &ids).is_problem(404, "not-found");
    for path in [format!("/nodes/{}", file.id), format!("/nodes/{}/entries", inner.id)] {
        world.get(&ann, &path).is_problem(404, "not-found");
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
    // 256 versions are searched.
    let wanted = [last, last - 256, last - 257];
    let answer = world.chunks(&ann, file.id, &wanted.map(|number| ChunkId::from_body(&body(number))));
    assert_eq!(frames(&answer.body), [Some(body(last)), Some(body(last - 256)), None]);
}

#[test]
fn a_single_chunk_is_sent_plain_and_cacheable() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", b"body");
    let id = world.ids(&file)[0];
    let path = format!("/nodes/{}/chunks/{id}", file.id);
    let answer = world.get(&ann, &path);
    assert_eq!((answer.status, &answer.body[..]), (200, &b"body"[..]));
    assert_eq!(answer.header("etag"), Some(format!("\"{id}\"").as_str()));
    assert_eq!(answer.header("cache-control"), Some("private, immutable, max-age=31536000"));
    let path = format!("/api/v1/projects/home{path}");
    let tag = format!("\"{id}\"");
    // A client that has the chunk does not cause a read.
    world.faults.fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Corrupt);
    let again = world.send("GET", &path, &[("Authorization", &ann), ("If-None-Match", &tag)], b"");
    assert_eq!((again.status, again.body.len()), (304, 0));
}

#[test]
fn invalid_lists_of_ids_are_refused() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", b"body");
    let path = chunks_path(file.id);
    for (len, status) in [(0, 400), (1, 400), (31, 400), (33, 400), (256 * 32 - 1, 400), (257 * 32, 413)] {
        let answer = world.send("POST", &path, &chunks_headers(&ann), &vec![7; len]);
        answer.is_problem(status, "invalid");
        assert!(answer.text().contains("body: "), "{}", answer.text());
    }
    let most = world.send("POST", &path, &chunks_headers(&ann), &vec![7; 256 * 32]);
    assert_eq!(frames(&most.body), vec![None; 256]);
    let headers = [("Authorization", ann.as_str()), ("Content-Type", "application/json")];
    world.send("POST", &path, &headers, &[7; 32]).is_problem(415, "invalid");
    for hash in ["", "0", &"g".repeat(64), &"0".repeat(63), &"0".repeat(65), &"é".repeat(32)] {
        let path = format!("/nodes/{}/chunks/{}", file.id, hash.replace('é', "%C3%A9"));
        world.get(&ann, &path).is_problem(400, "invalid");
    }
}

#[test]
fn an_unreadable_chunk_aborts_the_response() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", &random(3 << 20));
    let ids = world.ids(&file);
    assert!(ids.len() > 3);
    world.faults.fail(StoreCall::Get, 1, u64::MAX, ErrorKind::Corrupt);
    let answer = world.open("POST", &chunks_path(file.id), &chunks_headers(&ann), &joined(&ids));
    assert_eq!(answer.status(), 200);
    let whole = world.runtime.block_on(http_body_util::BodyExt::collect(answer.into_body()));
    assert!(whole.is_err(), "an incomplete response looked complete");
    let alone = world.get(&ann, &format!("/nodes/{}/chunks/{}", file.id, ids[0])).is_problem(500, "corrupt");
    assert!(alone["hint"].as_str().expect("there is a hint").contains("larder admin scrub"));
}

#[test]
fn a_slow_device_causes_little_readahead() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", &random(32 << 20));
    let ids = world.ids(&file);
    let before = world.faults.clone();
    // All reads but the first 16 fail, so a response that reads too far ahead breaks at once.
    before.fail(StoreCall::Get, 16, u64::MAX, ErrorKind::Corrupt);
    let answer = world.open("POST", &chunks_path(file.id), &chunks_headers(&ann), &joined(&ids));
    let mut body = answer.into_body();
    let first = world.next(&mut body).expect("the server sends a length");
    assert_eq!(first.len(), 4);
    assert_eq!(ChunkId::from_body(&world.next(&mut body).expect("the server sends a chunk")), ids[0]);
}
