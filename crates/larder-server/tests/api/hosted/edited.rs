//! Tests that members can edit and copy device-hosted content without reading all of it.

use super::{HostDevice, manifest_root};
use crate::support::{TIMEOUT, World, actor, name, random};
use larder_core::{
    ChunkId, ErrorKind, Extent, KeepHosted, ManifestRoot, Node, NodeContent, NodeId,
    NodeWithXattrs, OpId, RANGE_BITS,
};
use larder_device_proto::WireOutboxEntry;
use larder_drive::CopyDepth;
use larder_store::Op;
use larder_store::catalog::{OutboxEntry, OutboxStep, Replace, Unlink};
use larder_testkit::faulty::StoreCall;
use larder_testkit::million;
use serde_json::json;
use std::time::Instant;

/// Returns the manifest root of the host device's file with `appended` appended.
fn appended_root(host: &HostDevice, appended: &[u8]) -> ManifestRoot {
    let extents = [manifest_root(&host.body), manifest_root(appended)]
        .map(|root| root.extents)
        .concat();
    let size_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
    ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 0,
        extents,
    }
}

/// Returns the first id that a member may give to a new node.
fn first_id(world: &World, member: &str) -> u64 {
    let range = world
        .post(member, "/ranges", "application/json", b"{}")
        .json()["range"]
        .as_u64();
    range.expect("the server grants a range") << RANGE_BITS
}

/// Returns a step that creates a copy of the host device's file with the content `root`.
fn copy(host: &HostDevice, id: u64, root: ManifestRoot) -> OutboxStep {
    let name = name(id.to_string());
    let content = NodeContent::File(root);
    let node = Node {
        id: NodeId(id),
        name: Some(name.clone()),
        content,
        ..host.file.clone()
    };
    OutboxStep::Create {
        at: (NodeId::ROOT, name),
        node: Box::new(NodeWithXattrs::new(node, Vec::new())),
    }
}

/// Stores a chunk as if a member had uploaded it.
fn store(world: &World, body: &[u8]) {
    let chunks = world.drive.chunks();
    chunks
        .put(&chunks.lease(), &ChunkId::from_body(body), body)
        .expect("the chunk is stored");
}

/// Pushes `steps` as a member's outbox entry `op`. Returns true if the server accepts the entry.
fn is_accepted(
    world: &World,
    member: &str,
    op: u128,
    steps: Vec<OutboxStep>,
    sources: &[NodeId],
) -> bool {
    let entry = WireOutboxEntry::new(&OutboxEntry {
        op_id: OpId(op),
        steps,
        times: Vec::new(),
        name_changes: Vec::new(),
    });
    let sources: Vec<String> = sources.iter().map(NodeId::to_string).collect();
    let body = json!({ "held": true, "sources": sources, "entries": [&entry] }).to_string();
    world
        .post(member, "/commits", "application/json", body.as_bytes())
        .json()["done"]
        == 1
}

/// Returns a step that changes the host device's file.
fn edit(host: &HostDevice, root: &ManifestRoot) -> Vec<OutboxStep> {
    let was = host.file.manifest_root().cloned();
    vec![OutboxStep::Content {
        node: host.file.id,
        was,
        head: root.clone(),
        mtime: host.file.mtime,
    }]
}

/// Waits until the server has every chunk of `root`.
fn wait_until_stored(world: &World, root: &ManifestRoot) {
    let started = Instant::now();
    while world
        .drive
        .hosted()
        .is_incomplete(root)
        .expect("the index lookup succeeds")
    {
        assert!(
            started.elapsed() < TIMEOUT,
            "the server did not fetch the remaining chunks"
        );
        std::thread::yield_now();
    }
}

#[test]
fn edit_succeeds_while_the_host_is_offline_and_is_completed_later() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Never);
    let member = world.device("ed");
    let appended = random(1000);
    let root = appended_root(&host, &appended);
    assert!(
        !is_accepted(&world, &member, 1, edit(&host, &root), &[]),
        "the new chunk was not sent"
    );
    store(&world, &appended);
    assert!(is_accepted(&world, &member, 2, edit(&host, &root), &[]));
    host.read(&world).assert_problem(503, "unavailable");

    host.serve(&world, |body, _| body.to_vec());
    wait_until_stored(&world, &root);
}

#[test]
fn retried_edit_is_also_completed() {
    let world = World::new();
    let drive = &world.drive;
    let host = HostDevice::new(&world, KeepHosted::Never);
    let member = world.device("ed");
    let appended = random(1000);
    store(&world, &appended);
    let root = appended_root(&host, &appended);
    let lock = drive
        .locks()
        .acquire_for_user(&actor(), host.file.id, 60)
        .expect("the lock is acquired");
    assert!(
        !is_accepted(&world, &member, 1, edit(&host, &root), &[]),
        "the file is locked"
    );
    drive
        .locks()
        .release(&actor(), &lock.token)
        .expect("the lock is held");
    assert!(is_accepted(&world, &member, 1, edit(&host, &root), &[]));
    host.serve(&world, |body, _| body.to_vec());
    wait_until_stored(&world, &root);
}

#[test]
fn a_large_copy_of_an_edit_is_completed_without_its_source() {
    let world = World::new();
    let drive = &world.drive;
    let host = HostDevice::new(&world, KeepHosted::Never);
    let member = world.device("ed");
    let appended = random(1000);
    store(&world, &appended);
    let root = appended_root(&host, &appended);
    assert!(is_accepted(&world, &member, 1, edit(&host, &root), &[]));
    let folder = world.folder(NodeId::ROOT, "folder").id;
    let [from, to] = [NodeId::ROOT, folder].map(|parent| (parent, name("film")));
    let rename = Op::Rename {
        from,
        to,
        replace: Replace::Nothing,
    };
    // Add more nodes than a copy can create in one commit.
    let many = million::batches(drive.catalog(), folder)
        .next()
        .expect("there is a batch");
    world.commit(
        [rename]
            .into_iter()
            .chain(many.into_iter().take(2000))
            .collect(),
    );

    let to = (NodeId::ROOT, name("copy"));
    let copied = drive.copy(&actor(), folder, CopyDepth::Infinity, to);
    copied.expect("the folder is copied");
    drive
        .remove(&actor(), NodeId::ROOT, &name("folder"), Unlink::Tree)
        .expect("the source is deleted");
    world.clock.advance(1_000_000_000);
    drive
        .retention()
        .purge_history_older_than(0)
        .expect("the history is purged");
    assert!(
        drive.catalog().node(host.file.id).is_err(),
        "the source is still there"
    );
    host.serve(&world, |body, _| body.to_vec());
    wait_until_stored(&world, &root);
}

#[test]
fn modified_copy_only_needs_to_name_its_source() {
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Cache);
    let member = world.device("ed");
    let appended = random(1000);
    store(&world, &appended);
    let id = first_id(&world, &member);
    let steps = || vec![copy(&host, id, appended_root(&host, &appended))];
    assert!(!is_accepted(&world, &member, 1, steps(), &[]));
    assert!(is_accepted(&world, &member, 2, steps(), &[host.file.id]));
}

#[test]
fn source_history_is_searched_once_for_all_copies() {
    const COPIES: u64 = 200;
    const VERSIONS: u64 = 250;
    let world = World::new();
    let host = HostDevice::new(&world, KeepHosted::Cache);
    let member = world.device("ed");
    // The device-hosted content becomes the oldest version.
    (0..VERSIONS).for_each(|number| drop(world.put(NodeId::ROOT, "film", &number.to_le_bytes())));
    let first = first_id(&world, &member);
    let copies = (1..=COPIES).map(|number| {
        let mut root = manifest_root(&host.body);
        // Each copy ends with a hole of a different length.
        root.extents.push(Extent {
            id: ChunkId::HOLE,
            len_bytes: number,
        });
        root.size_bytes += number;
        copy(&host, first + number, root)
    });
    let copies = copies.collect();
    world.faults.fail(
        StoreCall::Read,
        COPIES * VERSIONS,
        u64::MAX,
        ErrorKind::Unavailable,
    );
    assert!(
        is_accepted(&world, &member, 1, copies, &[host.file.id]),
        "too many lookups"
    );
}
