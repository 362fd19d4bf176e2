//! Tests how a device sends its changes, with a client in this process and the server in another.

use crate::support::http::{Client, JSON};
use crate::support::server::{PASSWORD, Place, Server};
use axum::body::Bytes;
use larder_core::{
    ChunkId, ErrorKind, Head, Location, Manifest, Name, Node, NodeContent, NodeId, NodeKind, NodeWithXattrs,
    OpId, OutboxEntry, OutboxStep, RANGE_BITS, Timestamp,
};
use larder_protocol::{ASKED_MAX, Origin, PUSHED_MAX, Refused, RemoteChange};
use larder_remote::{ApiClient, Credentials, HttpOrigin};
use larder_testkit::Random;

/// Registers a device of `user`, and returns its client.
fn device(server: &Server, user: &str, password: &str) -> HttpOrigin {
    let mut client = Client::new(server.address(), user, password);
    let made = client.ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#).json();
    origin(server, made["token"].as_str().expect("there is a token"))
}

fn origin(server: &Server, token: &str) -> HttpOrigin {
    let server = format!("http://{}", server.address());
    let connection = ApiClient::new(&server, &Credentials::Token(token), Vec::new());
    HttpOrigin::new(connection.expect("the client connects"), "home")
}

fn spot(text: &str) -> Location {
    (NodeId::ROOT, Name::new(text).expect("the name is valid"))
}

fn create(id: u64, text: &str, head: Head) -> OutboxStep {
    let time = Timestamp(1_000_000_007);
    let node = Node {
        id: NodeId(id),
        kind: NodeKind::File,
        mode: 0o640,
        uid: 1000,
        gid: 100,
        nlink: 1,
        version: 1,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        parent: NodeId::ROOT,
        name: None,
        draft: false,
        content: NodeContent::File(head),
    };
    OutboxStep::Create { at: spot(text), node: Box::new(NodeWithXattrs::new(node, Vec::new())) }
}

/// Returns a file with the content `bodies`, and all chunks that the server needs for it.
fn content(bodies: &[Bytes]) -> (Head, Vec<Bytes>) {
    let mut manifest = Manifest::default();
    bodies.iter().for_each(|body| manifest.push(ChunkId::from_body(body), body.len() as u64));
    let mut all = bodies.to_vec();
    let put = |_, page: &[u8]| {
        all.push(Bytes::copy_from_slice(page));
        Ok(())
    };
    let head = manifest.to_head(put).expect("the head is built");
    (head, all)
}

fn entry(op: u128, steps: Vec<OutboxStep>) -> OutboxEntry {
    OutboxEntry { op_id: OpId(op), steps, times: Vec::new() }
}

#[test]
fn a_devices_commits_survive_a_killed_server() {
    let place = Place::new();
    let server = place.start();
    let ann = device(&server, "admin", PASSWORD);
    let range = ann.range().expect("the server grants a range");
    let first = u64::from(range) << RANGE_BITS;
    let mut random = Random::seeded();
    // More chunks than a head can list, so that the manifest also needs a page.
    let bodies: Vec<Bytes> = (0..100).map(|_| random.bytes(70_000).into()).collect();
    let (head, all) = content(&bodies);
    let ids: Vec<ChunkId> = all.iter().map(|body| ChunkId::from_body(body)).collect();
    let entries = [entry(1, vec![create(first, "f", head)])];

    let pushed = ann.push(&entries).expect("the server answers");
    let Some(Refused::Lacks(lacks)) = pushed.refused else { panic!("{pushed:?}") };
    assert_eq!(
        (pushed.done, lacks.len()),
        (0, 1),
        "the server reports chunks of a page that it does not have"
    );
    assert_eq!(ann.missing(&ids).expect("the index answers"), ids);
    for some in all.chunks(50) {
        ann.send(some).expect("the chunks are stored");
    }
    assert_eq!(ann.missing(&ids).expect("the index answers"), []);
    let pushed = ann.push(&entries).expect("the server answers");
    assert!(pushed.done == 1 && pushed.refused.is_none(), "{pushed:?}");
    let is_named = |news: &RemoteChange| {
        matches!(news, RemoteChange::Name { name, node: Some(node), .. }
            if *name == spot("f").1 && node.node.id == NodeId(first))
    };
    assert!(pushed.news.iter().any(is_named), "{pushed:?}");

    server.kill();
    let server = place.start();
    let ann = device(&server, "admin", PASSWORD);
    let again = ann.push(&entries).expect("the server answers");
    assert!(again.done == 1 && again.refused.is_none(), "the repeated commit was not recognized: {again:?}");
    assert_eq!(ann.range().expect("the server grants a range"), range + 1);
    let got = server.client().ok("GET", "/dav/home/f", &[], b"").body;
    assert!(got == bodies.concat(), "{} bytes", got.len());
    assert!(server.stop().success());
    place.assert_no_panic();
}

#[test]
fn a_refusal_names_the_entry_and_the_reason() {
    let place = Place::new();
    let server = place.start();
    let ann = device(&server, "admin", PASSWORD);
    let first = u64::from(ann.range().expect("the server grants a range")) << RANGE_BITS;
    let folder = |op: u64, text: &str| entry(op.into(), vec![create(first + op, text, Head::default())]);
    server.client().ok("MKCOL", "/dav/home/taken", &[], b"");
    let pushed =
        ann.push(&[folder(1, "one"), folder(2, "taken"), folder(3, "three")]).expect("the server answers");
    let Some(Refused::Failed(why)) = &pushed.refused else { panic!("{pushed:?}") };
    assert_eq!((pushed.done, why.kind()), (1, ErrorKind::Exists));
    let most: Vec<OutboxEntry> = (0..PUSHED_MAX as u64).map(|op| folder(op + 10, &format!("{op}"))).collect();
    assert_eq!(ann.push(&most).expect("the server answers").done, PUSHED_MAX);
    let ids: Vec<ChunkId> = (0..ASKED_MAX as u64).map(|i| ChunkId::from_body(&i.to_le_bytes())).collect();
    assert_eq!(ann.missing(&ids).expect("the index answers"), ids);

    let added = place.json(&["user", "add", "vic", "--role", "viewer"], 60);
    let vic = device(&server, "vic", added["password"].as_str().expect("there is a password"));
    let kinds = [
        vic.range().map(drop),
        vic.missing(&ids[..1]).map(drop),
        vic.send(&[Bytes::from_static(b"x")]),
        vic.push(&most[..1]).map(drop),
    ];
    assert_eq!(kinds.map(|refused| refused.expect_err("a viewer").kind()), [ErrorKind::Denied; 4]);
    assert!(server.stop().success());
    place.assert_no_panic();
}

#[test]
fn changes_that_are_not_sent_cannot_be_cancelled() {
    let refused = Place::new().run(&["admin", "cancel", "--up"], 60);
    assert_eq!(refused.code(), 2, "{refused}");
    assert!(refused.stderr.contains("larder pause --up"), "{refused}");
}
