//! Entries from devices are applied in order, each completely or not at all, once, and never over a
//! concurrent change.

pub mod merged;
pub mod privileges;

use crate::support::{World, actor, name};
use larder_core::{ChunkId, Head, Manifest, Node, NodeContent, NodeId, NodeKind, OpId, Timestamp};
use larder_drive::LockRequest;
use larder_protocol::WireOutboxEntry;
use larder_store::Op;
use larder_store::catalog::{Attrs, Location, NodeWithXattrs, OutboxEntry, OutboxStep, Removal, Unlink};
use serde_json::{Value, json};

const JSON: &str = "application/json";
/// The first id of the first range.
const FIRST: u64 = 1 << 40;

/// Returns a project with one granted range, and a device of an editor.
fn world() -> (World, String) {
    let world = World::new();
    let device = world.device("ed");
    assert_eq!(world.post(&device, "/ranges", JSON, b"{}").json(), json!({ "range": 1 }));
    (world, device)
}

fn spot(parent: NodeId, text: &str) -> Location {
    (parent, name(text))
}

fn node(id: u64, kind: NodeKind, content: NodeContent) -> Node {
    let time = Timestamp(7);
    Node {
        id: NodeId(id),
        kind,
        mode: 0o640,
        uid: 12,
        gid: 34,
        nlink: 1,
        version: 1,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        parent: NodeId::ROOT,
        name: None,
        draft: false,
        content,
    }
}

fn create(id: u64, at: Location, kind: NodeKind, content: NodeContent) -> OutboxStep {
    let xattrs = vec![(b"user.a".to_vec(), vec![1, 255])];
    OutboxStep::Create { at, node: Box::new(NodeWithXattrs::new(node(id, kind, content), xattrs)) }
}

fn file(id: u64, at: Location, head: Head) -> OutboxStep {
    create(id, at, NodeKind::File, NodeContent::File(head))
}

fn folder(id: u64, at: Location) -> OutboxStep {
    create(id, at, NodeKind::Folder, NodeContent::None)
}

/// Returns a content of one chunk that the server does not have.
fn head_of(body: &[u8]) -> Head {
    let mut manifest = Manifest::default();
    manifest.push(ChunkId::from_body(body), body.len() as u64);
    manifest.to_head(|_, _| unreachable!("no pages")).expect("the head is built")
}

fn entry(op: u128, steps: Vec<OutboxStep>) -> OutboxEntry {
    OutboxEntry { op_id: OpId(op), steps, times: Vec::new() }
}

fn body(entries: &[OutboxEntry]) -> Vec<u8> {
    let entries: Vec<WireOutboxEntry> = entries.iter().map(WireOutboxEntry::new).collect();
    json!({ "entries": entries }).to_string().into_bytes()
}

/// Sends entries and returns the response.
#[track_caller]
fn push(world: &World, device: &str, entries: &[OutboxEntry]) -> Value {
    let answer = world.post(device, "/commits", JSON, &body(entries));
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

/// Sends entries and checks that all were applied.
#[track_caller]
fn done(world: &World, device: &str, entries: &[OutboxEntry]) {
    let said = push(world, device, entries);
    assert_eq!((&said["done"], &said["refused"]), (&json!(entries.len()), &Value::Null), "{said}");
}

/// Sends one entry, checks that it was refused and changed nothing, and returns the kind of the error.
#[track_caller]
fn refused(world: &World, device: &str, steps: Vec<OutboxStep>) -> String {
    let before = world.feed_end();
    let said = push(world, device, &[entry(0xbad, steps)]);
    assert_eq!((&said["done"], world.feed_end()), (&json!(0), before), "{said}");
    assert!(said["refused"]["what"].is_string(), "{said}");
    said["refused"]["kind"].as_str().expect("there is a kind").to_owned()
}

/// Stores a chunk and returns a content that consists of it.
fn stored(world: &World, body: &[u8]) -> Head {
    let lease = world.drive.chunks().lease();
    world.drive.chunks().put(&lease, &ChunkId::from_body(body), body).expect("the content is stored");
    head_of(body)
}

#[test]
fn entries_are_applied_in_order() {
    let (world, ed) = world();
    let head = stored(&world, b"hello");
    let dir = NodeId(FIRST);
    let hello = NodeId(FIRST + 1);
    let made = entry(1, vec![folder(dir.0, spot(NodeId::ROOT, "dir")), file(hello.0, spot(dir, "a"), head)]);
    let moved = OutboxStep::Rename { node: hello, from: spot(dir, "a"), to: spot(dir, "b"), over: None };
    let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
    let attrs = OutboxStep::Attrs { node: hello, attrs };
    let rest = vec![moved, attrs, OutboxStep::Link { node: hello, at: spot(dir, "c") }];
    let said = push(&world, &ed, &[made, entry(2, rest)]);
    assert_eq!((&said["done"], &said["refused"]), (&json!(2), &Value::Null));
    let node = world.drive.lookup(dir, &name("b")).expect("renamed to b");
    assert_eq!((node.id, node.mode, node.uid, node.gid, node.nlink), (hello, 0o600, 12, 34, 2));
    assert_eq!((node.atime, node.mtime, node.btime), (Timestamp(7), Timestamp(7), Timestamp(7)));
    assert_eq!(world.drive.catalog().xattr(hello, b"user.a").expect("the attribute was set"), [1, 255]);
    let changes = said["changes"].as_array().expect("there is a list");
    let named = |parent: NodeId, text: &str| {
        let is = |change: &&Value| {
            change["name"]["parent"] == parent.to_string().as_str() && change["name"]["name"] == text
        };
        let found: Vec<&Value> = changes.iter().filter(is).collect();
        assert_eq!(found.len(), 1, "{text} once: {said}");
        found[0]["name"]["node"].clone()
    };
    assert_eq!(named(NodeId::ROOT, "dir")["id"], dir.to_string());
    assert_eq!((named(dir, "a"), named(dir, "c")), (Value::Null, named(dir, "b")));
    assert_eq!(named(dir, "b"), world.get(&ed, &format!("/nodes/{hello}")).json());
    assert_eq!(changes.len(), 5, "includes the root, and nothing twice: {said}");
}

#[test]
fn the_first_refusal_ends_the_request_and_shows_the_state() {
    let (world, ed) = world();
    world.folder(NodeId::ROOT, "taken");
    let steps = |id: u64, text: &str| vec![folder(FIRST + id, spot(NodeId::ROOT, text))];
    let entries = [entry(1, steps(1, "one")), entry(2, steps(2, "taken")), entry(3, steps(3, "three"))];
    let said = push(&world, &ed, &entries);
    assert_eq!((&said["done"], &said["refused"]["kind"]), (&json!(1), &json!("exists")), "{said}");
    assert!(world.drive.lookup(NodeId::ROOT, &name("three")).is_err());
    let is_taken = |change: &&Value| change["name"]["name"] == "taken";
    let theirs = said["changes"].as_array().and_then(|all| all.iter().find(is_taken)).expect("it is listed");
    assert_eq!(theirs["name"]["node"]["id"], "2");
    assert!(!said.to_string().contains("three"), "entries after the refused one are not examined: {said}");
}

#[test]
fn content_that_another_device_replaced_is_kept() {
    let (world, ed) = world();
    let ann = world.device("ann");
    let old = world.put(NodeId::ROOT, "f", b"old");
    let was = old.head().cloned();
    let mtime = Timestamp(9);
    let content = |head| vec![OutboxStep::Content { node: old.id, was: was.clone(), head, mtime }];
    done(&world, &ann, &[entry(1, content(stored(&world, b"ann's")))]);
    assert_eq!(refused(&world, &ed, content(stored(&world, b"ed's"))), "conflict");
    let now = world.drive.node(old.id).expect("the file exists");
    assert_eq!((now.head(), now.mtime), (Some(&head_of(b"ann's")), mtime));
    let at = spot(NodeId::ROOT, "f");
    let unlink = OutboxStep::Unlink { at: at.clone(), node: old.id, was: was.clone(), what: Removal::File };
    assert_eq!(refused(&world, &ed, vec![unlink]), "conflict");
    let other = world.put(NodeId::ROOT, "g", b"g").id;
    let over = Some((old.id, was));
    let rename = OutboxStep::Rename { node: other, from: spot(NodeId::ROOT, "g"), to: at, over };
    assert_eq!(refused(&world, &ed, vec![rename]), "conflict");
}

#[test]
fn repeating_a_request_is_idempotent() {
    let (world, ed) = world();
    let head = stored(&world, b"mine");
    let id = NodeId(FIRST);
    let entries = [
        entry(1, vec![file(id.0, spot(NodeId::ROOT, "f"), head.clone())]),
        entry(2, vec![OutboxStep::Attrs { node: NodeId(99), attrs: Attrs::default() }]),
    ];
    let first = push(&world, &ed, &entries);
    assert_eq!((&first["done"], &first["refused"]["kind"]), (&json!(1), &json!("conflict")));
    let before = world.feed_end();
    assert_eq!((push(&world, &ed, &entries), world.feed_end()), (first, before));
    // This also holds when the entry could no longer be applied: the file is locked, replaced or deleted.
    let request = LockRequest {
        root: NodeId::ROOT,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    world.drive.locks().acquire(&actor(), request).expect("the lock is acquired");
    let locked = world.feed_end();
    assert_eq!((&push(&world, &ed, &entries[..1])["done"], world.feed_end()), (&json!(1), locked));
}

#[test]
fn missing_chunks_are_listed_and_can_be_uploaded() {
    let (world, ed) = world();
    let head = head_of(b"never seen");
    let entries = [entry(1, vec![file(FIRST, spot(NodeId::ROOT, "f"), head)])];
    let said = push(&world, &ed, &entries);
    let id = ChunkId::from_body(b"never seen").to_string();
    assert_eq!((&said["done"], &said["refused"]["kind"]), (&json!(0), &json!("conflict")));
    assert_eq!(said["refused"]["lacks"], json!([id]));
    assert!(world.drive.lookup(NodeId::ROOT, &name("f")).is_err());
    stored(&world, b"never seen");
    done(&world, &ed, &entries);
}

/// Returns a content of `count` chunks of 10 bytes, its pages, deepest first, and its chunks.
fn long(count: u32) -> (Head, Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let bodies: Vec<Vec<u8>> = (0..count).map(|i| format!("{i:010}").into_bytes()).collect();
    let mut manifest = Manifest::default();
    bodies.iter().for_each(|body| manifest.push(ChunkId::from_body(body), 10));
    let mut pages = Vec::new();
    let head = manifest.to_head(|_, page| {
        pages.push(page.to_vec());
        Ok(())
    });
    (head.expect("the head is built"), pages, bodies)
}

#[test]
fn every_level_of_pages_must_be_uploaded() {
    let (world, ed) = world();
    let (head, pages, bodies) = long(70_000); // two levels of pages
    assert_eq!((head.depth, pages.len()), (2, 70));
    let lease = world.drive.chunks().lease();
    let put = |body: &[u8]| {
        world
            .drive
            .chunks()
            .put(&lease, &ChunkId::from_body(body), body)
            .map(drop)
            .expect("the content is stored")
    };
    let entries = [entry(1, vec![file(FIRST, spot(NodeId::ROOT, "f"), head)])];
    let lacks = || {
        let said = push(&world, &ed, &entries);
        said["refused"]["lacks"].as_array().map(|lacks| lacks.len())
    };
    assert_eq!(lacks(), Some(1), "only the top page is known");
    put(&pages[69]);
    assert_eq!(lacks(), Some(69), "the pages below it");
    pages.iter().for_each(|page| put(page));
    assert_eq!(lacks(), Some(4096), "at most this many are listed");
    bodies[1..].iter().for_each(|body| put(body));
    assert_eq!(lacks(), Some(1));
    put(&bodies[0]);
    done(&world, &ed, &entries);
}

#[test]
fn contents_with_contradictory_sizes_are_refused() {
    let (world, ed) = world();
    let (good, pages, bodies) = long(100);
    let lease = world.drive.chunks().lease();
    for body in pages.iter().chain(&bodies) {
        world.drive.chunks().put(&lease, &ChunkId::from_body(body), body).expect("the content is stored");
    }
    let mut short = good.clone();
    short.allocated_bytes -= 1;
    let mut long = good.clone();
    (long.size_bytes, long.allocated_bytes, long.extents[0].len_bytes) = (1001, 1001, 1001);
    let mut no_page = good.clone();
    no_page.extents[0].id = ChunkId::from_body(&bodies[0]);
    let mut hole = good.clone();
    (hole.extents[0].id, hole.allocated_bytes) = (ChunkId::HOLE, 0);
    for head in [short, long, no_page, hole] {
        let steps = vec![file(FIRST, spot(NodeId::ROOT, "f"), head.clone())];
        assert_eq!(refused(&world, &ed, steps), "invalid", "{head:?}");
    }
    done(&world, &ed, &[entry(1, vec![file(FIRST, spot(NodeId::ROOT, "f"), good)])]);
}

#[test]
fn new_nodes_need_an_id_from_a_granted_range() {
    let (world, ed) = world();
    let known = world.folder(NodeId::ROOT, "known").id.0;
    for id in [known + 1, known, FIRST - 1, FIRST * 5000, u64::MAX] {
        let steps = vec![folder(id, spot(NodeId::ROOT, "new"))];
        assert_eq!(refused(&world, &ed, steps), "invalid", "{id}");
    }
    for (op, id) in [(1, FIRST), (2, FIRST * 2 - 1)] {
        done(&world, &ed, &[entry(op, vec![folder(id, spot(NodeId::ROOT, &format!("new{op}")))])]);
    }
    let again = vec![folder(FIRST, spot(NodeId::ROOT, "again"))];
    assert_eq!(refused(&world, &ed, again.clone()), "invalid", "the id is in use");
    world.commit(vec![Op::Unlink { parent: NodeId::ROOT, name: name("new1"), what: Unlink::Tree }]);
    assert_eq!(refused(&world, &ed, again), "invalid", "the id is in the history");
    // A device may recreate nodes that the server no longer remembers.
    world.commit(vec![Op::Unlink { parent: NodeId::ROOT, name: name("known"), what: Unlink::Tree }]);
    world.clock.advance(40 * 24 * 3_600_000_000_000);
    world.drive.retention().purge_history().expect("the history is purged");
    for (op, id) in [(3, FIRST), (4, known)] {
        done(&world, &ed, &[entry(op, vec![folder(id, spot(NodeId::ROOT, &format!("new{op}")))])]);
    }
}

#[test]
fn drafts_and_deleted_nodes_cannot_be_changed() {
    let (world, ed) = world();
    let top = world.folder(NodeId::ROOT, "top").id;
    let sub = world.folder(top, "sub").id;
    let inside = world.put(sub, "f", b"f").id;
    let draft = world.draft(NodeId::ROOT, "draft");
    world.commit(vec![Op::Link { node: inside, parent: top, name: name("second") }]);
    world.commit(vec![Op::Unlink { parent: NodeId::ROOT, name: name("top"), what: Unlink::Tree }]);
    let attrs = |node| OutboxStep::Attrs { node, attrs: Attrs::default() };
    for node in [draft, top, sub, inside, NodeId(99), NodeId(FIRST)] {
        assert_eq!(refused(&world, &ed, vec![attrs(node)]), "conflict", "{node}");
        let content = OutboxStep::Content { node, was: None, head: Head::default(), mtime: Timestamp(1) };
        assert_eq!(refused(&world, &ed, vec![content]), "conflict", "{node}");
    }
    assert_eq!(refused(&world, &ed, vec![folder(FIRST, spot(sub, "new"))]), "conflict");
    let said = push(&world, &ed, &[entry(1, vec![attrs(inside), attrs(sub)])]);
    let gone = json!([{ "gone": sub.to_string() }, { "gone": inside.to_string() }]);
    assert_eq!(said["changes"], gone, "nodes in a deleted folder are reported as gone");
    let said = push(&world, &ed, &[entry(1, vec![folder(FIRST, spot(NodeId::ROOT, "draft"))])]);
    assert_eq!(said["refused"]["kind"], "exists");
    let named = said["changes"].as_array().expect("changes exist").iter().find(|one| !one["name"].is_null());
    assert_eq!(named.expect("there is a change")["name"]["node"], Value::Null, "drafts are hidden");
    let back = OutboxStep::Undelete { node: top, to: spot(NodeId::ROOT, "back") };
    done(&world, &ed, &[entry(2, vec![back, attrs(top)]), entry(3, vec![attrs(inside)])]);
}

#[test]
fn a_locked_file_is_refused_as_unavailable() {
    let (world, ed) = world();
    let node = world.put(NodeId::ROOT, "f", b"f").id;
    let request =
        LockRequest { root: node, deep: false, shared: false, owner_xml: String::new(), timeout_s: 60 };
    world.drive.locks().acquire(&actor(), request).expect("the lock is acquired");
    let steps = vec![OutboxStep::Content { node, was: None, head: Head::default(), mtime: Timestamp(1) }];
    assert_eq!(refused(&world, &ed, steps.clone()), "unavailable");
    world.clock.advance(61_000_000_000);
    done(&world, &ed, &[entry(0xbad, steps)]);
}

#[test]
fn a_response_that_would_be_too_long_ends_early() {
    let (world, ed) = world();
    let set = |node: NodeId, at: u8| {
        let value = Some(vec![at; 60_000]);
        Op::SetXattr { node, name: vec![b'u', at], value, mode: larder_store::catalog::XattrMode::Any }
    };
    let nodes: Vec<NodeId> = (0..8).map(|i| world.folder(NodeId::ROOT, &format!("{i}")).id).collect();
    nodes.iter().for_each(|node| world.commit((1..17).map(|at| set(*node, at)).collect()));
    let attrs = Attrs { mode: Some(0o700), ..Attrs::default() };
    let attrs = |node: &NodeId| vec![OutboxStep::Attrs { node: *node, attrs }];
    let mut entries: Vec<_> = (1..).zip(nodes.iter().map(attrs)).map(|(op, s)| entry(op, s)).collect();
    while !entries.is_empty() {
        let said = push(&world, &ed, &entries);
        let some = said["done"].as_u64().expect("there is a number") as usize;
        assert!((1..6).contains(&some) && said.to_string().len() < 8 << 20, "{some}");
        entries.drain(..some);
        assert_eq!(said["refused"].is_null(), entries.is_empty());
        assert!(entries.is_empty() || said["refused"]["kind"] == "unavailable");
    }
    assert!(nodes.iter().all(|node| world.drive.node(*node).expect("the folder exists").mode == 0o700));
}

#[test]
fn invalid_entries_are_refused_with_the_field() {
    let (world, ed) = world();
    let good = entry(1, vec![folder(FIRST, spot(NodeId::ROOT, "new"))]);
    let two = String::from_utf8(body(&[good.clone(), good.clone()])).expect("the text is UTF-8");
    let last = |from: &str, to: &str| {
        let at = two.rfind(from).expect("the text contains it");
        format!("{}{to}{}", &two[..at], &two[at + from.len()..])
    };
    for (text, field) in [
        (format!(r#"{{"deep":{}"#, "[".repeat(1 << 20)), "body: "),
        ("{}".to_owned(), "body: missing field `entries`"),
        (last(r#""op""#, r#""ops""#), "body: missing field `op`"),
        (last("00000000000000000000000000000001", "1"), "entries[1]: "),
        (last("create", "crate"), "body: unknown variant `crate`"),
        (last(r#""name":"new""#, r#""name":"..""#), "entries[1].steps[0]: an invalid name"),
    ] {
        let answer = world.post(&ed, "/commits", JSON, text.as_bytes());
        let what = answer.is_problem(400, "invalid")["what"].as_str().expect("there is a text").to_owned();
        assert!(what.starts_with(field), "{field} in {what}");
    }
    assert!(world.drive.lookup(NodeId::ROOT, &name("new")).is_err(), "nothing was applied");
    let attrs = |op| entry(op, vec![OutboxStep::Attrs { node: NodeId::ROOT, attrs: Attrs::default() }]);
    let many: Vec<OutboxEntry> = (0..257).map(attrs).collect();
    world.post(&ed, "/commits", JSON, &body(&many)).is_problem(400, "invalid");
    done(&world, &ed, &many[..256]);
    world.post(&ed, "/commits", "text/plain", &body(&[good])).is_problem(415, "invalid");
    world.post(&ed, "/commits", JSON, &vec![b' '; (4 << 20) + 1]).is_problem(413, "invalid");
}
