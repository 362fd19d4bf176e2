//! Tests how a device sends its changes, with a client in this process and the server in another.

use crate::support::http::{Client, JSON};
use crate::support::server::{PASSWORD, Server, TestEnv};
use axum::body::Bytes;
use larder_client::{ApiClient, Credentials, HttpOrigin};
use larder_core::{
    ChunkId, ErrorKind, Location, Manifest, ManifestRoot, Name, Node, NodeContent, NodeId,
    NodeKind, NodeWithXattrs, OpId, OutboxEntry, OutboxStep, RANGE_BITS, Timestamp,
};
use larder_device_proto::{
    MAX_MISSING_QUERY_IDS, MAX_PUSH_ENTRIES, Origin, PushRejection, RemoteChange,
};
use larder_testkit::Random;

/// Registers a device of `user`, and returns its client.
fn device(server: &Server, user: &str, password: &str) -> HttpOrigin {
    let mut client = Client::new(server.address(), user, password);
    let registered = client
        .ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#)
        .json();
    origin(
        server,
        registered["token"].as_str().expect("there is a token"),
    )
}

fn origin(server: &Server, token: &str) -> HttpOrigin {
    let server = format!("http://{}", server.address());
    let connection = ApiClient::new(&server, &Credentials::Token(token), Vec::new());
    HttpOrigin::new(connection.expect("the client connects"), "home")
}

fn location(text: &str) -> Location {
    (NodeId::ROOT, Name::new(text).expect("the name is valid"))
}

fn create(id: u64, text: &str, root: ManifestRoot) -> OutboxStep {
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
        content: NodeContent::File(root),
    };
    OutboxStep::Create {
        at: location(text),
        node: Box::new(NodeWithXattrs::new(node, Vec::new())),
    }
}

/// Returns the manifest root of a file that consists of the chunks `bodies`, and all chunks that
/// the server needs for it, including manifest pages.
fn content(bodies: &[Bytes]) -> (ManifestRoot, Vec<Bytes>) {
    let mut manifest = Manifest::default();
    bodies
        .iter()
        .for_each(|body| manifest.push(ChunkId::from_body(body), body.len() as u64));
    let mut all_chunks = bodies.to_vec();
    let put = |_, page: &[u8]| {
        all_chunks.push(Bytes::copy_from_slice(page));
        Ok(())
    };
    let root = manifest.to_root(put).expect("the manifest root is built");
    (root, all_chunks)
}

fn entry(op: u128, steps: Vec<OutboxStep>) -> OutboxEntry {
    OutboxEntry {
        op_id: OpId(op),
        steps,
        times: Vec::new(),
        name_changes: Vec::new(),
    }
}

#[test]
fn device_commits_survive_a_killed_server() {
    let env = TestEnv::new();
    let server = env.start();
    let ann = device(&server, "admin", PASSWORD);
    let range = ann.reserve_id_range().expect("the server grants a range");
    let first_id = u64::from(range) << RANGE_BITS;
    let mut random = Random::seeded();
    // More chunks than fit in a manifest root, so that the manifest also needs a page.
    let bodies: Vec<Bytes> = (0..100).map(|_| random.bytes(70_000).into()).collect();
    let (root, all_chunks) = content(&bodies);
    let ids: Vec<ChunkId> = all_chunks
        .iter()
        .map(|body| ChunkId::from_body(body))
        .collect();
    let entries = [entry(1, vec![create(first_id, "f", root)])];

    let pushed = ann.push(&entries).expect("the server responds");
    let Some(PushRejection::MissingChunks(missing)) = pushed.rejected else {
        panic!("{pushed:?}")
    };
    assert_eq!(
        (pushed.applied, missing.len()),
        (0, 1),
        "the server reports chunks of a page that it does not have"
    );
    assert_eq!(ann.missing(&ids).expect("the server responds"), ids);
    for batch in all_chunks.chunks(50) {
        ann.upload(batch).expect("the chunks are stored");
    }
    assert_eq!(ann.missing(&ids).expect("the index lookup succeeds"), []);
    let pushed = ann.push(&entries).expect("the server responds");
    assert!(
        pushed.applied == 1 && pushed.rejected.is_none(),
        "{pushed:?}"
    );
    let is_named = |change: &RemoteChange| {
        matches!(change, RemoteChange::Name { name, node: Some(node), .. }
            if *name == location("f").1 && node.node.id == NodeId(first_id))
    };
    assert!(pushed.changes.iter().any(is_named), "{pushed:?}");

    server.kill();
    let server = env.start();
    let ann = device(&server, "admin", PASSWORD);
    let again = ann.push(&entries).expect("the server responds");
    assert!(
        again.applied == 1 && again.rejected.is_none(),
        "the repeated commit was not recognized: {again:?}"
    );
    assert_eq!(
        ann.reserve_id_range().expect("the server grants a range"),
        range + 1
    );
    let body = server.client().ok("GET", "/dav/home/f", &[], b"").body;
    assert!(body == bodies.concat(), "{} bytes", body.len());
    assert!(server.stop().success());
    env.assert_no_panic();
}

#[test]
fn rejection_names_the_entry_and_the_reason() {
    let env = TestEnv::new();
    let server = env.start();
    let ann = device(&server, "admin", PASSWORD);
    let first_id =
        u64::from(ann.reserve_id_range().expect("the server grants a range")) << RANGE_BITS;
    let folder = |op: u64, text: &str| {
        entry(
            op.into(),
            vec![create(first_id + op, text, ManifestRoot::default())],
        )
    };
    server.client().ok("MKCOL", "/dav/home/taken", &[], b"");
    let pushed = ann
        .push(&[folder(1, "one"), folder(2, "taken"), folder(3, "three")])
        .expect("the server responds");
    let Some(PushRejection::Failed(error, _)) = &pushed.rejected else {
        panic!("{pushed:?}")
    };
    assert_eq!((pushed.applied, error.kind()), (1, ErrorKind::Exists));
    let full_batch: Vec<OutboxEntry> = (0..MAX_PUSH_ENTRIES as u64)
        .map(|op| folder(op + 10, &format!("{op}")))
        .collect();
    assert_eq!(
        ann.push(&full_batch).expect("the server responds").applied,
        MAX_PUSH_ENTRIES
    );
    let ids: Vec<ChunkId> = (0..MAX_MISSING_QUERY_IDS as u64)
        .map(|i| ChunkId::from_body(&i.to_le_bytes()))
        .collect();
    assert_eq!(ann.missing(&ids).expect("the index lookup succeeds"), ids);

    let added = env.json(&["user", "add", "vic", "--role", "viewer"], 60);
    let vic = device(
        &server,
        "vic",
        added["password"].as_str().expect("there is a password"),
    );
    let kinds = [
        vic.reserve_id_range().map(drop),
        vic.check_quota(0),
        vic.upload(&[Bytes::from_static(b"x")]),
        vic.push(&full_batch[..1]).map(drop),
    ];
    assert_eq!(
        kinds.map(|rejected| rejected.expect_err("a viewer").kind()),
        [ErrorKind::Denied; 4]
    );
    assert!(server.stop().success());
    env.assert_no_panic();
}
