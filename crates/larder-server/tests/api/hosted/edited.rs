//! Members change and copy contents that devices hold, without reading all of them.

use super::{Owner, head_of};
use crate::support::{PATIENCE, World, actor, name, random};
use larder_core::{
    ChunkId, ErrorKind, Extent, Head, KeepHeld, Node, NodeContent, NodeId, NodeWithXattrs, OpId, RANGE_BITS,
};
use larder_drive::CopyDepth;
use larder_protocol::WireOutboxEntry;
use larder_store::Op;
use larder_store::catalog::{OutboxEntry, OutboxStep, Replace, Unlink};
use larder_store::faulty::StoreCall;
use larder_testkit::million;
use serde_json::json;
use std::time::Instant;

/// Returns the content of an owner's file, followed by `new`.
fn longer(owner: &Owner, new: &[u8]) -> Head {
    let extents = [head_of(&owner.body), head_of(new)].map(|head| head.extents).concat();
    let size_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
    Head { size_bytes, allocated_bytes: size_bytes, depth: 0, extents }
}

/// Returns the first id that a member may give to a new node.
fn first_id(world: &World, member: &str) -> u64 {
    let range = world.post(member, "/ranges", "application/json", b"{}").json()["range"].as_u64();
    range.expect("the server grants a range") << RANGE_BITS
}

/// Returns the step that creates a copy of an owner's file with this content.
fn copy(owner: &Owner, id: u64, head: Head) -> OutboxStep {
    let name = name(id.to_string());
    let content = NodeContent::File(head);
    let node = Node { id: NodeId(id), name: Some(name.clone()), content, ..owner.file.clone() };
    OutboxStep::Create { at: (NodeId::ROOT, name), node: Box::new(NodeWithXattrs::new(node, Vec::new())) }
}

/// Stores a chunk that a member has sent.
fn store(world: &World, body: &[u8]) {
    let chunks = world.drive.chunks();
    chunks.put(&chunks.lease(), &ChunkId::from_body(body), body).expect("the chunk is stored");
}

/// Pushes steps as the entry `op` of a member. Returns true if the server accepts it.
fn is_taken(world: &World, member: &str, op: u128, steps: Vec<OutboxStep>, sources: &[NodeId]) -> bool {
    let entry = WireOutboxEntry::new(&OutboxEntry { op_id: OpId(op), steps, times: Vec::new() });
    let sources: Vec<String> = sources.iter().map(NodeId::to_string).collect();
    let body = json!({ "held": true, "sources": sources, "entries": [&entry] }).to_string();
    world.post(member, "/commits", "application/json", body.as_bytes()).json()["done"] == 1
}

/// Returns the step that changes an owner's file.
fn edit(owner: &Owner, head: &Head) -> Vec<OutboxStep> {
    let was = owner.file.head().cloned();
    vec![OutboxStep::Content { node: owner.file.id, was, head: head.clone(), mtime: owner.file.mtime }]
}

/// Waits until the server has all of a content.
fn wait_for(world: &World, head: &Head) {
    let began = Instant::now();
    while world.drive.held().lacks(head).expect("the index answers") {
        assert!(began.elapsed() < PATIENCE, "the server does not fetch the rest");
        std::thread::yield_now();
    }
}

#[test]
fn an_edit_needs_no_owner_who_then_completes_the_file() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Never);
    let member = world.device("ed");
    let new = random(1000);
    let head = longer(&owner, &new);
    assert!(!is_taken(&world, &member, 1, edit(&owner, &head), &[]), "the new chunk was not sent");
    store(&world, &new);
    assert!(is_taken(&world, &member, 2, edit(&owner, &head), &[]));
    owner.read(&world).is_problem(503, "unavailable");

    owner.serve(&world, |body, _| body.to_vec());
    wait_for(&world, &head);
}

#[test]
fn an_edit_that_was_refused_at_first_is_completed_too() {
    let world = World::new();
    let drive = &world.drive;
    let owner = Owner::new(&world, KeepHeld::Never);
    let member = world.device("ed");
    let new = random(1000);
    store(&world, &new);
    let head = longer(&owner, &new);
    let lock = drive.locks().acquire_for_user(&actor(), owner.file.id, 60).expect("the lock is acquired");
    assert!(!is_taken(&world, &member, 1, edit(&owner, &head), &[]), "the file is locked");
    drive.locks().release(&actor(), &lock.token).expect("the lock is held");
    assert!(is_taken(&world, &member, 1, edit(&owner, &head), &[]));
    owner.serve(&world, |body, _| body.to_vec());
    wait_for(&world, &head);
}

#[test]
fn a_large_copy_of_an_edit_is_completed_without_its_source() {
    let world = World::new();
    let drive = &world.drive;
    let owner = Owner::new(&world, KeepHeld::Never);
    let member = world.device("ed");
    let new = random(1000);
    store(&world, &new);
    let head = longer(&owner, &new);
    assert!(is_taken(&world, &member, 1, edit(&owner, &head), &[]));
    let folder = world.folder(NodeId::ROOT, "folder").id;
    let [from, to] = [NodeId::ROOT, folder].map(|parent| (parent, name("film")));
    let rename = Op::Rename { from, to, replace: Replace::Nothing };
    // More than one commit of a copy creates.
    let many = million::batches(drive.catalog(), folder).next().expect("there is a batch");
    world.commit([rename].into_iter().chain(many.into_iter().take(2000)).collect());

    let to = (NodeId::ROOT, name("copy"));
    let copied = drive.copy(&actor(), folder, CopyDepth::Infinity, to);
    copied.expect("the folder is copied");
    drive.remove(&actor(), NodeId::ROOT, &name("folder"), Unlink::Tree).expect("the source is deleted");
    world.clock.advance(1_000_000_000);
    drive.retention().purge_history_older(0).expect("the history is purged");
    assert!(drive.catalog().node(owner.file.id).is_err(), "the source is still there");
    owner.serve(&world, |body, _| body.to_vec());
    wait_for(&world, &head);
}

#[test]
fn a_changed_copy_needs_only_the_name_of_its_source() {
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Cache);
    let member = world.device("ed");
    let new = random(1000);
    store(&world, &new);
    let id = first_id(&world, &member);
    let steps = || vec![copy(&owner, id, longer(&owner, &new))];
    assert!(!is_taken(&world, &member, 1, steps(), &[]));
    assert!(is_taken(&world, &member, 2, steps(), &[owner.file.id]));
}

#[test]
fn the_history_of_a_source_is_searched_once_for_all_copies() {
    const COPIES: u64 = 200;
    const VERSIONS: u64 = 250;
    let world = World::new();
    let owner = Owner::new(&world, KeepHeld::Cache);
    let member = world.device("ed");
    // What the owner holds is the oldest version.
    (0..VERSIONS).for_each(|number| drop(world.put(NodeId::ROOT, "film", &number.to_le_bytes())));
    let first = first_id(&world, &member);
    let copies = (1..=COPIES).map(|number| {
        let mut head = head_of(&owner.body);
        // Each copy has a hole of another length at its end.
        head.extents.push(Extent { id: ChunkId::HOLE, len_bytes: number });
        head.size_bytes += number;
        copy(&owner, first + number, head)
    });
    let copies = copies.collect();
    world.faults.fail(StoreCall::Read, COPIES * VERSIONS, u64::MAX, ErrorKind::Unavailable);
    assert!(is_taken(&world, &member, 1, copies, &[owner.file.id]), "too many look-ups");
}
