//! Tests that outbox entries from devices are applied in order, atomically and exactly once, and
//! never overwrite a concurrent change.

pub mod batching;
pub mod privileges;

use crate::support::{World, actor, name};
use larder_core::{
    ChunkId, Manifest, ManifestRoot, Node, NodeContent, NodeId, NodeKind, OpId, Timestamp,
};
use larder_device_proto::WireOutboxEntry;
use larder_drive::LockRequest;
use larder_store::Op;
use larder_store::catalog::{
    Attrs, Location, NodeWithXattrs, OutboxEntry, OutboxStep, Removal, Unlink,
};
use serde_json::{Value, json};

const JSON: &str = "application/json";
/// The first node ID of the first range that the server grants to a device.
const FIRST_ID: u64 = 1 << 40;

/// Returns a project with one granted id range, and an editor's device.
fn world() -> (World, String) {
    let world = World::new();
    let device = world.device("ed");
    assert_eq!(
        world.post(&device, "/ranges", JSON, b"{}").json(),
        json!({ "range": 1 })
    );
    (world, device)
}

fn location(parent: NodeId, text: &str) -> Location {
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
    OutboxStep::Create {
        at,
        node: Box::new(NodeWithXattrs::new(node(id, kind, content), xattrs)),
    }
}

fn file(id: u64, at: Location, root: ManifestRoot) -> OutboxStep {
    create(id, at, NodeKind::File, NodeContent::File(root))
}

fn folder(id: u64, at: Location) -> OutboxStep {
    create(id, at, NodeKind::Folder, NodeContent::None)
}

/// Returns the manifest root of a single-chunk file, without storing the chunk on the server.
fn manifest_root(body: &[u8]) -> ManifestRoot {
    let mut manifest = Manifest::default();
    manifest.push(ChunkId::from_body(body), body.len() as u64);
    manifest
        .to_root(|_, _| unreachable!("no pages"))
        .expect("the manifest root is built")
}

fn entry(op: u128, steps: Vec<OutboxStep>) -> OutboxEntry {
    OutboxEntry {
        op_id: OpId(op),
        steps,
        times: Vec::new(),
        name_changes: Vec::new(),
    }
}

fn body(entries: &[OutboxEntry]) -> Vec<u8> {
    let entries: Vec<WireOutboxEntry> = entries.iter().map(WireOutboxEntry::new).collect();
    json!({ "entries": entries }).to_string().into_bytes()
}

/// Sends entries and returns the response.
#[track_caller]
fn push(world: &World, device: &str, entries: &[OutboxEntry]) -> Value {
    let response = world.post(device, "/commits", JSON, &body(entries));
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

/// Sends entries and checks that all were applied.
#[track_caller]
fn push_ok(world: &World, device: &str, entries: &[OutboxEntry]) {
    let response_json = push(world, device, entries);
    assert_eq!(
        (&response_json["done"], &response_json["rejected"]),
        (&json!(entries.len()), &Value::Null),
        "{response_json}"
    );
}

/// Sends one entry, checks that it was rejected and changed nothing, and returns the error kind.
#[track_caller]
fn push_rejected(world: &World, device: &str, steps: Vec<OutboxStep>) -> String {
    let before = world.feed_end();
    let response_json = push(world, device, &[entry(0xbad, steps)]);
    assert_eq!(
        (&response_json["done"], world.feed_end()),
        (&json!(0), before),
        "{response_json}"
    );
    assert!(
        response_json["rejected"]["message"].is_string(),
        "{response_json}"
    );
    response_json["rejected"]["kind"]
        .as_str()
        .expect("there is a kind")
        .to_owned()
}

/// Stores a chunk and returns the manifest root of a file that consists of that chunk.
fn store_chunk(world: &World, body: &[u8]) -> ManifestRoot {
    let lease = world.drive.chunks().lease();
    world
        .drive
        .chunks()
        .put(&lease, &ChunkId::from_body(body), body)
        .expect("the content is stored");
    manifest_root(body)
}

#[test]
fn entries_are_applied_in_order() {
    let (world, ed) = world();
    let root = store_chunk(&world, b"hello");
    let dir = NodeId(FIRST_ID);
    let hello = NodeId(FIRST_ID + 1);
    let create_entry = entry(
        1,
        vec![
            folder(dir.0, location(NodeId::ROOT, "dir")),
            file(hello.0, location(dir, "a"), root),
        ],
    );
    let moved = OutboxStep::Rename {
        node: hello,
        from: location(dir, "a"),
        to: location(dir, "b"),
        over: None,
    };
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    let attrs = OutboxStep::Attrs { node: hello, attrs };
    let rest = vec![
        moved,
        attrs,
        OutboxStep::Link {
            node: hello,
            at: location(dir, "c"),
        },
    ];
    let response_json = push(&world, &ed, &[create_entry, entry(2, rest)]);
    assert_eq!(
        (&response_json["done"], &response_json["rejected"]),
        (&json!(2), &Value::Null)
    );
    let node = world.drive.lookup(dir, &name("b")).expect("renamed to b");
    assert_eq!(
        (node.id, node.mode, node.uid, node.gid, node.nlink),
        (hello, 0o600, 12, 34, 2)
    );
    assert_eq!(
        (node.atime, node.mtime, node.btime),
        (Timestamp(7), Timestamp(7), Timestamp(7))
    );
    assert_eq!(
        world
            .drive
            .catalog()
            .xattr(hello, b"user.a")
            .expect("the attribute was set"),
        [1, 255]
    );
    let changes = response_json["changes"]
        .as_array()
        .expect("there is a list");
    let node_named = |parent: NodeId, text: &str| {
        let is_match = |change: &&Value| {
            change["name"]["parent"] == parent.to_string().as_str()
                && change["name"]["name"] == text
        };
        let found: Vec<&Value> = changes.iter().filter(is_match).collect();
        assert_eq!(found.len(), 1, "{text} once: {response_json}");
        found[0]["name"]["node"].clone()
    };
    assert_eq!(node_named(NodeId::ROOT, "dir")["id"], dir.to_string());
    assert_eq!(
        (node_named(dir, "a"), node_named(dir, "c")),
        (Value::Null, node_named(dir, "b"))
    );
    assert_eq!(
        node_named(dir, "b"),
        world.get(&ed, &format!("/nodes/{hello}")).json()
    );
    assert_eq!(
        changes.len(),
        5,
        "includes the root, and nothing twice: {response_json}"
    );
}

#[test]
fn first_rejection_stops_the_batch_and_returns_current_state() {
    let (world, ed) = world();
    world.folder(NodeId::ROOT, "taken");
    let steps = |id: u64, text: &str| vec![folder(FIRST_ID + id, location(NodeId::ROOT, text))];
    let entries = [
        entry(1, steps(1, "one")),
        entry(2, steps(2, "taken")),
        entry(3, steps(3, "three")),
    ];
    let response_json = push(&world, &ed, &entries);
    assert_eq!(
        (&response_json["done"], &response_json["rejected"]["kind"]),
        (&json!(1), &json!("exists")),
        "{response_json}"
    );
    assert!(world.drive.lookup(NodeId::ROOT, &name("three")).is_err());
    let is_taken = |change: &&Value| change["name"]["name"] == "taken";
    let theirs = response_json["changes"]
        .as_array()
        .and_then(|all| all.iter().find(is_taken))
        .expect("it is listed");
    assert_eq!(theirs["name"]["node"]["id"], "2");
    assert!(
        !response_json.to_string().contains("three"),
        "entries after the rejected one are not examined: {response_json}"
    );
}

#[test]
fn does_not_overwrite_content_from_another_device() {
    let (world, ed) = world();
    let ann = world.device("ann");
    let old = world.put(NodeId::ROOT, "f", b"old");
    let was = old.manifest_root().cloned();
    let mtime = Timestamp(9);
    let content = |root| {
        vec![OutboxStep::Content {
            node: old.id,
            was: was.clone(),
            head: root,
            mtime,
        }]
    };
    push_ok(
        &world,
        &ann,
        &[entry(1, content(store_chunk(&world, b"ann's")))],
    );
    assert_eq!(
        push_rejected(&world, &ed, content(store_chunk(&world, b"ed's"))),
        "conflict"
    );
    let current = world.drive.node(old.id).expect("the file exists");
    assert_eq!(
        (current.manifest_root(), current.mtime),
        (Some(&manifest_root(b"ann's")), mtime)
    );
    let at = location(NodeId::ROOT, "f");
    let unlink = OutboxStep::Unlink {
        at: at.clone(),
        node: old.id,
        was: was.clone(),
        what: Removal::File,
    };
    assert_eq!(push_rejected(&world, &ed, vec![unlink]), "conflict");
    let other = world.put(NodeId::ROOT, "g", b"g").id;
    let over = Some((old.id, was));
    let rename = OutboxStep::Rename {
        node: other,
        from: location(NodeId::ROOT, "g"),
        to: at,
        over,
    };
    assert_eq!(push_rejected(&world, &ed, vec![rename]), "conflict");
}

#[test]
fn repeating_a_request_is_idempotent() {
    let (world, ed) = world();
    let root = store_chunk(&world, b"mine");
    let id = NodeId(FIRST_ID);
    let entries = [
        entry(
            1,
            vec![file(id.0, location(NodeId::ROOT, "f"), root.clone())],
        ),
        entry(
            2,
            vec![OutboxStep::Attrs {
                node: NodeId(99),
                attrs: Attrs::default(),
            }],
        ),
    ];
    let first = push(&world, &ed, &entries);
    assert_eq!(
        (&first["done"], &first["rejected"]["kind"]),
        (&json!(1), &json!("conflict"))
    );
    let before = world.feed_end();
    assert_eq!(
        (push(&world, &ed, &entries), world.feed_end()),
        (first, before)
    );
    // This also holds when the entry could no longer be applied: the file is locked, replaced or
    // deleted.
    let request = LockRequest {
        root: NodeId::ROOT,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    world
        .drive
        .locks()
        .acquire(&actor(), request)
        .expect("the lock is acquired");
    let locked = world.feed_end();
    assert_eq!(
        (&push(&world, &ed, &entries[..1])["done"], world.feed_end()),
        (&json!(1), locked)
    );
}

#[test]
fn missing_chunks_are_listed_and_can_be_uploaded() {
    let (world, ed) = world();
    let root = manifest_root(b"never seen");
    let entries = [entry(
        1,
        vec![file(FIRST_ID, location(NodeId::ROOT, "f"), root)],
    )];
    let response_json = push(&world, &ed, &entries);
    let id = ChunkId::from_body(b"never seen").to_string();
    assert_eq!(
        (&response_json["done"], &response_json["rejected"]["kind"]),
        (&json!(0), &json!("conflict"))
    );
    assert_eq!(response_json["rejected"]["missing_chunks"], json!([id]));
    assert!(world.drive.lookup(NodeId::ROOT, &name("f")).is_err());
    store_chunk(&world, b"never seen");
    push_ok(&world, &ed, &entries);
}

/// Builds a manifest of `count` 10-byte chunks. Returns its root, its pages (deepest first) and its
/// chunks.
fn long_manifest(count: u32) -> (ManifestRoot, Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let bodies: Vec<Vec<u8>> = (0..count)
        .map(|i| format!("{i:010}").into_bytes())
        .collect();
    let mut manifest = Manifest::default();
    bodies
        .iter()
        .for_each(|body| manifest.push(ChunkId::from_body(body), 10));
    let mut pages = Vec::new();
    let root = manifest.to_root(|_, page| {
        pages.push(page.to_vec());
        Ok(())
    });
    (root.expect("the root is built"), pages, bodies)
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn every_level_of_pages_must_be_uploaded() {
    let (world, ed) = world();
    let (root, pages, bodies) = long_manifest(70_000); // two levels of pages
    assert_eq!((root.depth, pages.len()), (2, 70));
    let lease = world.drive.chunks().lease();
    let put = |body: &[u8]| {
        world
            .drive
            .chunks()
            .put(&lease, &ChunkId::from_body(body), body)
            .map(drop)
            .expect("the content is stored")
    };
    let entries = [entry(
        1,
        vec![file(FIRST_ID, location(NodeId::ROOT, "f"), root)],
    )];
    let count_missing = || {
        let response_json = push(&world, &ed, &entries);
        response_json["rejected"]["missing_chunks"]
            .as_array()
            .map(|count_missing| count_missing.len())
    };
    assert_eq!(count_missing(), Some(1), "only the top page is known");
    put(&pages[69]);
    assert_eq!(count_missing(), Some(69), "the pages below it");
    pages.iter().for_each(|page| put(page));
    assert_eq!(count_missing(), Some(4096), "at most this many are listed");
    bodies[1..].iter().for_each(|body| put(body));
    assert_eq!(count_missing(), Some(1));
    put(&bodies[0]);
    push_ok(&world, &ed, &entries);
}

#[test]
fn contents_with_contradictory_sizes_are_rejected() {
    let (world, ed) = world();
    let (good, pages, bodies) = long_manifest(100);
    let lease = world.drive.chunks().lease();
    for body in pages.iter().chain(&bodies) {
        world
            .drive
            .chunks()
            .put(&lease, &ChunkId::from_body(body), body)
            .expect("the content is stored");
    }
    let mut short = good.clone();
    short.allocated_bytes -= 1;
    let mut too_long = good.clone();
    (
        too_long.size_bytes,
        too_long.allocated_bytes,
        too_long.extents[0].len_bytes,
    ) = (1001, 1001, 1001);
    let mut no_page = good.clone();
    no_page.extents[0].id = ChunkId::from_body(&bodies[0]);
    let mut hole = good.clone();
    (hole.extents[0].id, hole.allocated_bytes) = (ChunkId::HOLE, 0);
    for root in [short, too_long, no_page, hole] {
        let steps = vec![file(FIRST_ID, location(NodeId::ROOT, "f"), root.clone())];
        assert_eq!(push_rejected(&world, &ed, steps), "invalid", "{root:?}");
    }
    push_ok(
        &world,
        &ed,
        &[entry(
            1,
            vec![file(FIRST_ID, location(NodeId::ROOT, "f"), good)],
        )],
    );
}

#[test]
fn new_nodes_need_an_id_from_a_granted_range() {
    let (world, ed) = world();
    let existing_id = world.folder(NodeId::ROOT, "known").id.0;
    for id in [
        existing_id + 1,
        existing_id,
        FIRST_ID - 1,
        FIRST_ID * 5000,
        u64::MAX,
    ] {
        let steps = vec![folder(id, location(NodeId::ROOT, "new"))];
        assert_eq!(push_rejected(&world, &ed, steps), "invalid", "{id}");
    }
    for (op, id) in [(1, FIRST_ID), (2, FIRST_ID * 2 - 1)] {
        push_ok(
            &world,
            &ed,
            &[entry(
                op,
                vec![folder(id, location(NodeId::ROOT, &format!("new{op}")))],
            )],
        );
    }
    let again = vec![folder(FIRST_ID, location(NodeId::ROOT, "again"))];
    assert_eq!(
        push_rejected(&world, &ed, again.clone()),
        "invalid",
        "the id is in use"
    );
    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name: name("new1"),
        mode: Unlink::Tree,
    }]);
    assert_eq!(
        push_rejected(&world, &ed, again),
        "invalid",
        "the id is in the history"
    );
    // A device may reuse the IDs of nodes that have been purged from the history.
    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name: name("known"),
        mode: Unlink::Tree,
    }]);
    world.clock.advance(40 * 24 * 3_600_000_000_000);
    world
        .drive
        .retention()
        .purge_history()
        .expect("the history is purged");
    for (op, id) in [(3, FIRST_ID), (4, existing_id)] {
        push_ok(
            &world,
            &ed,
            &[entry(
                op,
                vec![folder(id, location(NodeId::ROOT, &format!("new{op}")))],
            )],
        );
    }
}

#[test]
fn drafts_and_deleted_nodes_cannot_be_changed() {
    let (world, ed) = world();
    let top = world.folder(NodeId::ROOT, "top").id;
    let sub = world.folder(top, "sub").id;
    let inside = world.put(sub, "f", b"f").id;
    let draft = world.draft(NodeId::ROOT, "draft");
    world.commit(vec![Op::Link {
        node: inside,
        parent: top,
        name: name("second"),
    }]);
    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name: name("top"),
        mode: Unlink::Tree,
    }]);
    let attrs = |node| OutboxStep::Attrs {
        node,
        attrs: Attrs::default(),
    };
    for node in [draft, top, sub, inside, NodeId(99), NodeId(FIRST_ID)] {
        assert_eq!(
            push_rejected(&world, &ed, vec![attrs(node)]),
            "conflict",
            "{node}"
        );
        let content = OutboxStep::Content {
            node,
            was: None,
            head: ManifestRoot::default(),
            mtime: Timestamp(1),
        };
        assert_eq!(
            push_rejected(&world, &ed, vec![content]),
            "conflict",
            "{node}"
        );
    }
    assert_eq!(
        push_rejected(&world, &ed, vec![folder(FIRST_ID, location(sub, "new"))]),
        "conflict"
    );
    let response_json = push(&world, &ed, &[entry(1, vec![attrs(inside), attrs(sub)])]);
    let gone = json!([{ "gone": sub.to_string() }, { "gone": inside.to_string() }]);
    assert_eq!(
        response_json["changes"], gone,
        "nodes in a deleted folder are reported as gone"
    );
    let response_json = push(
        &world,
        &ed,
        &[entry(
            1,
            vec![folder(FIRST_ID, location(NodeId::ROOT, "draft"))],
        )],
    );
    assert_eq!(response_json["rejected"]["kind"], "exists");
    let named = response_json["changes"]
        .as_array()
        .expect("changes exist")
        .iter()
        .find(|one| !one["name"].is_null());
    assert_eq!(
        named.expect("there is a change")["name"]["node"],
        Value::Null,
        "drafts are hidden"
    );
    let back = OutboxStep::Undelete {
        node: top,
        to: location(NodeId::ROOT, "back"),
    };
    push_ok(
        &world,
        &ed,
        &[
            entry(2, vec![back, attrs(top)]),
            entry(3, vec![attrs(inside)]),
        ],
    );
}

#[test]
fn a_locked_file_is_rejected_as_unavailable() {
    let (world, ed) = world();
    let node = world.put(NodeId::ROOT, "f", b"f").id;
    let request = LockRequest {
        root: node,
        deep: false,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    world
        .drive
        .locks()
        .acquire(&actor(), request)
        .expect("the lock is acquired");
    let steps = vec![OutboxStep::Content {
        node,
        was: None,
        head: ManifestRoot::default(),
        mtime: Timestamp(1),
    }];
    assert_eq!(push_rejected(&world, &ed, steps.clone()), "unavailable");
    world.clock.advance(61_000_000_000);
    push_ok(&world, &ed, &[entry(0xbad, steps)]);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn batch_stops_early_if_the_response_would_be_too_large() {
    let (world, ed) = world();
    let set = |node: NodeId, at: u8| {
        let value = Some(vec![at; 60_000]);
        Op::SetXattr {
            node,
            name: vec![b'u', at],
            value,
            mode: larder_store::catalog::XattrMode::Any,
        }
    };
    let nodes: Vec<NodeId> = (0..8)
        .map(|i| world.folder(NodeId::ROOT, &format!("{i}")).id)
        .collect();
    nodes
        .iter()
        .for_each(|node| world.commit((1..17).map(|at| set(*node, at)).collect()));
    let attrs = Attrs {
        mode: Some(0o700),
        ..Attrs::default()
    };
    let attrs = |node: &NodeId| vec![OutboxStep::Attrs { node: *node, attrs }];
    let mut entries: Vec<_> = (1..)
        .zip(nodes.iter().map(attrs))
        .map(|(op, s)| entry(op, s))
        .collect();
    while !entries.is_empty() {
        let response_json = push(&world, &ed, &entries);
        let applied = response_json["done"]
            .as_u64()
            .expect("the value is a number") as usize;
        assert!(
            (1..6).contains(&applied) && response_json.to_string().len() < 8 << 20,
            "{applied}"
        );
        entries.drain(..applied);
        assert_eq!(response_json["rejected"].is_null(), entries.is_empty());
        assert!(entries.is_empty() || response_json["rejected"]["kind"] == "unavailable");
    }
    assert!(
        nodes
            .iter()
            .all(|node| world.drive.node(*node).expect("the folder exists").mode == 0o700)
    );
}

#[test]
fn invalid_entry_errors_name_the_field() {
    let (world, ed) = world();
    let good = entry(1, vec![folder(FIRST_ID, location(NodeId::ROOT, "new"))]);
    let two_entries =
        String::from_utf8(body(&[good.clone(), good.clone()])).expect("the text is UTF-8");
    let replace_last = |from: &str, to: &str| {
        let at = two_entries.rfind(from).expect("the text contains it");
        format!(
            "{}{to}{}",
            &two_entries[..at],
            &two_entries[at + from.len()..]
        )
    };
    for (text, field) in [
        (format!(r#"{{"deep":{}"#, "[".repeat(1 << 20)), "body: "),
        ("{}".to_owned(), "body: missing field `entries`"),
        (
            replace_last(r#""op""#, r#""ops""#),
            "body: missing field `op`",
        ),
        (
            replace_last("00000000000000000000000000000001", "1"),
            "entries[1]: ",
        ),
        (
            replace_last("create", "crate"),
            "body: unknown variant `crate`",
        ),
        (
            replace_last(r#""name":"new""#, r#""name":"..""#),
            "entries[1].steps[0]: an invalid name",
        ),
    ] {
        let response = world.post(&ed, "/commits", JSON, text.as_bytes());
        let description = response.assert_problem(400, "invalid")["detail"]
            .as_str()
            .expect("the value is a string")
            .to_owned();
        assert!(description.starts_with(field), "{field} in {description}");
    }
    assert!(
        world.drive.lookup(NodeId::ROOT, &name("new")).is_err(),
        "nothing was applied"
    );
    let attrs = |op| {
        entry(
            op,
            vec![OutboxStep::Attrs {
                node: NodeId::ROOT,
                attrs: Attrs::default(),
            }],
        )
    };
    let many: Vec<OutboxEntry> = (0..4097).map(attrs).collect();
    world
        .post(&ed, "/commits", JSON, &body(&many))
        .assert_problem(400, "invalid");
    push_ok(&world, &ed, &many[..256]);
    world
        .post(&ed, "/commits", "text/plain", &body(&[good]))
        .assert_problem(415, "invalid");
    world
        .post(&ed, "/commits", JSON, &vec![b' '; (4 << 20) + 1])
        .assert_problem(413, "invalid");
}

#[test]
fn a_rejection_names_its_step_and_reason() {
    let (world, ed) = world();
    let at = |text| location(NodeId::ROOT, text);
    let deletion = OutboxStep::Unlink {
        at: at("old"),
        node: NodeId(FIRST_ID),
        was: None,
        what: Removal::Folder,
    };
    push_ok(&world, &ed, &[entry(1, vec![folder(FIRST_ID, at("old"))])]);
    push_ok(&world, &ed, &[entry(2, vec![deletion])]);

    let undelete = OutboxStep::Undelete {
        node: NodeId(999),
        to: at("b"),
    };
    let undelete_of_live_file = OutboxStep::Undelete {
        node: world.put(NodeId::ROOT, "f", b"f").id,
        to: at("b"),
    };
    for (step, reason) in [
        (undelete_of_live_file, "changed"),
        (folder(FIRST_ID + 2, at("a")), "changed"),
        (
            folder(FIRST_ID + 2, location(NodeId(FIRST_ID), "b")),
            "missing",
        ),
        (undelete, "purged"),
        (folder(FIRST_ID, at("b")), "deleted"),
        (folder(FIRST_ID + 1, at("b")), "other"),
    ] {
        let steps = vec![folder(FIRST_ID + 1, at("a")), step];
        let response = push(&world, &ed, &[entry(3, steps)]);
        assert_eq!(
            response["rejected"]["step"],
            json!({ "index": 1, "reason": reason })
        );
    }
}

#[test]
fn later_conflicts_are_reported_and_nothing_overtakes_a_rejection() {
    let (world, ed) = world();
    let mkdir = |number: u64, text| {
        entry(
            number.into(),
            vec![folder(FIRST_ID + number, location(NodeId::ROOT, text))],
        )
    };
    push_ok(
        &world,
        &ed,
        &[mkdir(1, "a"), mkdir(2, "b"), mkdir(3, "replayed")],
    );

    let entries = [
        mkdir(4, "a"),
        mkdir(5, "free"),
        mkdir(3, "replayed"),
        mkdir(6, "b"),
    ];
    let response = push(&world, &ed, &entries);
    let later = response["later_conflicts"]
        .as_array()
        .expect("there is a list");
    assert_eq!((&response["done"], later.len()), (&json!(0), 1));
    assert_eq!(later[0]["entry"], 3);
    assert_eq!(later[0]["changes"][0]["name"]["name"], "b");
    push_ok(&world, &ed, &[mkdir(7, "free")]);
}
