//! New nodes of one request share commits, and are still applied in order, each once.

use super::{FIRST, done, entry, node, push, spot, world};
use crate::support::{World, name};
use larder_core::{NodeContent, NodeId, NodeKind};
use larder_drive::CommitEvent;
use larder_store::catalog::{NodeWithXattrs, OutboxEntry, OutboxStep, XattrMode, commit_of};
use larder_store::faulty::Faults;
use larder_store::{Commit, Durability, Op};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Returns an entry that creates folder `number`.
fn creation(number: u64, parent: NodeId) -> OutboxEntry {
    let folder = node(FIRST + number, NodeKind::Folder, NodeContent::None);
    let node = Box::new(NodeWithXattrs::new(folder, Vec::new()));
    entry(u128::from(number) + 1, vec![OutboxStep::Create { at: spot(parent, &text(number)), node }])
}

/// Returns entries that create a folder, and `count` folders in it.
fn creations(count: u64) -> Vec<OutboxEntry> {
    let parent = |number| if number == 0 { NodeId::ROOT } else { NodeId(FIRST) };
    (0..=count).map(|number| creation(number, parent(number))).collect()
}

fn text(number: u64) -> String {
    format!("folder {number}")
}

/// Returns how many of the folders exist.
fn existing(world: &World) -> usize {
    world.drive.tree().list(NodeId(FIRST), None, usize::MAX).map_or(0, |entries| entries.len())
}

#[test]
fn many_new_nodes_share_few_commits() {
    let (world, ed) = world();
    let commits = Arc::new(AtomicUsize::new(0));
    let counted = commits.clone();
    let count = move |_: &CommitEvent<'_>| {
        counted.fetch_add(1, Ordering::Relaxed);
    };
    let _subscription = world.drive.subscribers().subscribe(Box::new(count), None);
    let entries = creations(150);
    done(&world, &ed, &entries);
    assert_eq!((existing(&world), commits.load(Ordering::Relaxed)), (150, 1));

    let end = world.feed_end();
    done(&world, &ed, &entries);
    assert_eq!(world.feed_end(), end, "a repeated request changes nothing");
}

#[test]
fn new_nodes_are_applied_once_if_some_were_before() {
    let (world, ed) = world();
    let entries = creations(40);
    done(&world, &ed, &entries[..10]);
    done(&world, &ed, &entries);
    assert_eq!(existing(&world), 40);
}

/// Runs `act` right before a commit of the catalog, after `others` further ones.
fn before_commit(faults: &Faults, others: usize, act: Box<dyn FnOnce() + Send>) {
    let again = faults.clone();
    faults.before_next_commit(match others.checked_sub(1) {
        Some(left) => Box::new(move || before_commit(&again, left, act)),
        None => act,
    });
}

#[test]
fn no_new_node_is_lost_if_an_earlier_request_still_runs() {
    let entries = creations(5);
    // Looking an entry up is a commit, too. So the earlier request applies the first one at each moment.
    for others in 0..2 * entries.len() {
        let (world, ed) = world();
        let drive = world.drive.clone();
        let at = world.clock.now();
        let first = entries[0].clone();
        let apply_first = move || {
            let op_id = Some(first.op_id);
            let ops = commit_of(&[first]);
            let commit = Commit { at, op_id, expect: vec![], ops, durability: Durability::Process };
            drive.catalog().commit(commit).expect("the entry is applied");
        };
        before_commit(&world.faults, others, Box::new(apply_first));
        done(&world, &ed, &entries);
        assert_eq!(existing(&world), 5, "after {others} commits");
    }
}

#[test]
fn new_nodes_before_a_refused_one_are_applied() {
    let (world, ed) = world();
    let entries = creations(60);
    done(&world, &ed, &entries[..1]);
    world.folder(NodeId(FIRST), &text(37));
    let said = push(&world, &ed, &entries[1..]);
    assert_eq!((&said["done"], &said["refused"]["kind"]), (&json!(36), &json!("exists")), "{said}");
    assert_eq!(existing(&world), 37);
    assert!(world.drive.lookup(NodeId(FIRST), &name(text(38))).is_err());
}

#[test]
fn new_nodes_in_long_folders_end_the_response_early() {
    let (world, ed) = world();
    let folders: Vec<NodeId> = (0..8).map(|i| world.folder(NodeId::ROOT, &format!("{i}")).id).collect();
    for folder in &folders {
        let set = |at: u8| {
            let value = Some(vec![at; 60_000]);
            Op::SetXattr { node: *folder, name: vec![b'u', at], value, mode: XattrMode::Any }
        };
        world.commit((1..17).map(set).collect());
    }
    let entries: Vec<OutboxEntry> = (0..).zip(folders).map(|(i, folder)| creation(i, folder)).collect();
    let said = push(&world, &ed, &entries);
    let some = said["done"].as_u64().expect("there is a number");
    assert!((1..6).contains(&some) && said.to_string().len() < 8 << 20, "{some}");
    assert_eq!(said["refused"]["kind"], "unavailable");
}
