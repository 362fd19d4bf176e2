//! Tests that the nodes created by one request are batched into shared commits, but are still
//! applied in order and exactly once.

use super::{FIRST_ID, entry, location, node, push, push_ok, world};
use crate::support::{World, name};
use larder_core::{NodeContent, NodeId, NodeKind};
use larder_drive::CommitEvent;
use larder_store::catalog::{NodeWithXattrs, OutboxEntry, OutboxStep, XattrMode, entries_to_ops};
use larder_store::{Commit, Durability, Op};
use larder_testkit::faulty::Faults;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Returns an entry that creates folder `number`.
fn creation(number: u64, parent: NodeId) -> OutboxEntry {
    let folder = node(FIRST_ID + number, NodeKind::Folder, NodeContent::None);
    let node = Box::new(NodeWithXattrs::new(folder, Vec::new()));
    entry(
        u128::from(number) + 1,
        vec![OutboxStep::Create {
            at: location(parent, &folder_name(number)),
            node,
        }],
    )
}

/// Returns entries that create a folder, and `count` folders in it.
fn creations(count: u64) -> Vec<OutboxEntry> {
    let parent = |number| {
        if number == 0 {
            NodeId::ROOT
        } else {
            NodeId(FIRST_ID)
        }
    };
    (0..=count)
        .map(|number| creation(number, parent(number)))
        .collect()
}

fn folder_name(number: u64) -> String {
    format!("folder {number}")
}

/// Returns how many of the folders exist.
fn existing_count(world: &World) -> usize {
    world
        .drive
        .tree()
        .list(NodeId(FIRST_ID), None, usize::MAX)
        .map_or(0, |entries| entries.len())
}

/// Sends `entries`, and returns the number of commits that applied them.
fn count_commits(world: &World, device: &str, entries: &[OutboxEntry]) -> usize {
    let commits = Arc::new(AtomicUsize::new(0));
    let counted = commits.clone();
    let count = move |_: &CommitEvent<'_>| {
        counted.fetch_add(1, Ordering::Relaxed);
    };
    let _subscription = world.drive.subscribers().subscribe(Box::new(count), None);
    push_ok(world, device, entries);
    commits.load(Ordering::Relaxed)
}

#[test]
fn many_new_nodes_share_few_commits() {
    let (world, ed) = world();
    let entries = creations(150);
    let commits = count_commits(&world, &ed, &entries);
    assert_eq!((existing_count(&world), commits), (150, 1));

    let end = world.feed_end();
    push_ok(&world, &ed, &entries);
    assert_eq!(world.feed_end(), end, "a repeated request changes nothing");
}

#[test]
fn the_rest_of_a_partially_applied_batch_shares_one_commit() {
    let (world, ed) = world();
    let entries = creations(40);
    push_ok(&world, &ed, &entries[..10]);
    let commits = count_commits(&world, &ed, &entries);
    assert_eq!((existing_count(&world), commits), (40, 1));
}

/// Runs `act` just before a catalog commit, after letting `commits_to_skip` commits through.
fn before_commit(faults: &Faults, commits_to_skip: usize, act: Box<dyn FnOnce() + Send>) {
    let faults_clone = faults.clone();
    faults.before_next_commit(match commits_to_skip.checked_sub(1) {
        Some(remaining) => Box::new(move || before_commit(&faults_clone, remaining, act)),
        None => act,
    });
}

#[test]
fn no_node_is_lost_to_a_concurrent_earlier_request() {
    let entries = creations(5);
    // Simulate an earlier request that is still running, and have it apply the first entry before
    // each possible commit in turn. Looking up an entry also counts as a commit.
    for commits_to_skip in 0..2 * entries.len() {
        let (world, ed) = world();
        let drive = world.drive.clone();
        let at = world.clock.now();
        let first = entries[0].clone();
        let apply_first = move || {
            let op_id = Some(first.op_id);
            let ops = entries_to_ops(&[first]);
            let commit = Commit {
                at,
                op_id,
                preconditions: vec![],
                ops,
                durability: Durability::Process,
            };
            drive
                .catalog()
                .commit(commit)
                .expect("the entry is applied");
        };
        before_commit(&world.faults, commits_to_skip, Box::new(apply_first));
        push_ok(&world, &ed, &entries);
        assert_eq!(existing_count(&world), 5, "after {commits_to_skip} commits");
    }
}

#[test]
fn new_nodes_before_a_rejected_one_are_applied() {
    let (world, ed) = world();
    let entries = creations(60);
    push_ok(&world, &ed, &entries[..1]);
    world.folder(NodeId(FIRST_ID), &folder_name(37));
    let response = push(&world, &ed, &entries[1..]);
    assert_eq!(
        (&response["done"], &response["rejected"]["kind"]),
        (&json!(36), &json!("exists")),
        "{response}"
    );
    assert_eq!(existing_count(&world), 37);
    assert!(
        world
            .drive
            .lookup(NodeId(FIRST_ID), &name(folder_name(38)))
            .is_err()
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn batch_stops_early_if_parent_folders_are_large() {
    let (world, ed) = world();
    let folders: Vec<NodeId> = (0..8)
        .map(|i| world.folder(NodeId::ROOT, &format!("{i}")).id)
        .collect();
    for folder in &folders {
        let set = |at: u8| {
            let value = Some(vec![at; 60_000]);
            Op::SetXattr {
                node: *folder,
                name: vec![b'u', at],
                value,
                mode: XattrMode::Any,
            }
        };
        world.commit((1..17).map(set).collect());
    }
    let entries: Vec<OutboxEntry> = (0..)
        .zip(folders)
        .map(|(i, folder)| creation(i, folder))
        .collect();
    let response = push(&world, &ed, &entries);
    let applied = response["done"].as_u64().expect("the value is a number");
    assert!(
        (1..6).contains(&applied) && response.to_string().len() < 8 << 20,
        "{applied}"
    );
    assert_eq!(response["rejected"]["kind"], "unavailable");
}
