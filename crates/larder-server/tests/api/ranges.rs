//! Each range of ids is granted only once.

use crate::support::{World, name};
use larder_core::{ErrorKind, Head, Node, NodeContent, NodeId, NodeKind, OpId};
use larder_protocol::WireOutboxEntry;
use larder_store::Op;
use larder_store::catalog::{NewNode, NodeWithXattrs, OutboxEntry, OutboxStep, RawTable};
use larder_store::faulty::StoreCall;
use serde_json::json;
use std::collections::BTreeSet;

const JSON: &str = "application/json";
/// The number of concurrent callers.
const CALLERS: usize = 8;
/// Ranges that each caller requests.
const EACH: usize = 8;

fn last_is(world: &World, last: &[u8]) {
    let key = b"ranges".to_vec();
    let value = Some(last.to_vec());
    world.commit(vec![Op::SetRecord { table: RawTable::Settings, key, value }]);
}

fn range_of(world: &World, device: &str) -> u64 {
    world.post(device, "/ranges", JSON, b"{}").json()["range"].as_u64().expect("there is a number")
}

/// Creates a node with an id of the range.
fn use_of(world: &World, range: u64) {
    let content = NodeContent::File(Head::default());
    let id = NodeId(range << 40);
    let node = Box::new(NewNode {
        id,
        kind: NodeKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    });
    world.commit(vec![Op::Create { parent: NodeId::ROOT, name: name(format!("of {range}")), node }]);
}

#[test]
fn concurrent_devices_receive_different_ranges() {
    let world = World::new();
    let ask = || -> Vec<u64> {
        let device = world.device("ed");
        let mut given = Vec::new();
        for _ in 0..EACH {
            given.push(range_of(&world, &device));
            use_of(&world, *given.last().expect("there is a range"));
        }
        given
    };
    let given: Vec<u64> = std::thread::scope(|scope| {
        let callers: Vec<_> = (0..CALLERS).map(|_| scope.spawn(ask)).collect();
        callers.into_iter().flat_map(|caller| caller.join().expect("there is an answer")).collect()
    });
    let all: BTreeSet<u64> = given.iter().copied().collect();
    assert_eq!((all.len(), all.last()), (given.len(), Some(&((CALLERS * EACH) as u64))));
    assert_eq!(all.first(), Some(&1));
}

#[test]
fn an_unused_range_is_granted_again_only_to_its_device() {
    let world = World::new();
    let one = world.device("ed");
    let two = world.device("ed");
    assert_eq!([range_of(&world, &one), range_of(&world, &one)], [1, 1]);
    assert_eq!([range_of(&world, &two), range_of(&world, &one)], [2, 1]);
    use_of(&world, 1);
    assert_eq!([range_of(&world, &one), range_of(&world, &one), range_of(&world, &two)], [3, 3, 2]);
    // After a while the range may contain nodes that a restored server has forgotten, so it is not granted
    // again.
    let behind_start = 1_767_225_600 - world.drive.now().secs() + 64 * 10;
    world.clock.advance(behind_start * 1_000_000_000);
    assert_eq!([range_of(&world, &one), range_of(&world, &two)], [10, 11]);
}

#[test]
fn ranges_per_user_and_hour_are_bounded() {
    let world = World::new();
    let device = world.device("ed");
    for range in 1..=64 {
        assert_eq!(range_of(&world, &device), range);
        use_of(&world, range);
    }
    let refused = world.post(&device, "/ranges", JSON, b"{}");
    assert!(refused.header("retry-after").is_some());
    refused.is_problem(503, "unavailable");
    world.post(&world.device("ed"), "/ranges", JSON, b"{}").is_problem(503, "unavailable");
    assert_eq!(range_of(&world, &world.device("ann")), 65, "other users still receive ranges");
    world.clock.advance(3600 * 1_000_000_000);
    assert_eq!(range_of(&world, &device), 66);
}

#[test]
fn requests_during_a_full_disk_do_not_count() {
    let world = World::new();
    let device = world.device("ed");
    world.faults.fail(StoreCall::Commit, 0, u64::MAX, ErrorKind::NoSpace);
    for _ in 0..65 {
        world.post(&device, "/ranges", JSON, b"{}").is_problem(507, "no-space");
    }
    world.faults.heal();
    assert_eq!(range_of(&world, &device), 1);
}

#[test]
fn a_clock_jump_wastes_no_ranges() {
    let world = World::new();
    let day = 24 * 3600 * 1_000_000_000;
    world.clock.advance((1_767_225_600 - world.drive.now().secs()) * 1_000_000_000);
    assert_eq!(range_of(&world, &world.device("ed")), 1);
    // The clock is 32 years ahead for one request.
    world.clock.jump(32 * 365 * day);
    assert_eq!(range_of(&world, &world.device("ed")), 2);
    world.clock.jump(-32 * 365 * day);
    assert_eq!(range_of(&world, &world.device("ed")), 3);
}

/// Sends a new folder with an id of the range, as a device. Returns true if the server accepts it.
fn is_taken(world: &World, device: &str, range: u64) -> bool {
    let folder = world.folder(NodeId::ROOT, &format!("beside {range}"));
    let node = Node { id: NodeId(range << 40), name: None, ..folder };
    let node = Box::new(NodeWithXattrs::new(node, Vec::new()));
    let steps = vec![OutboxStep::Create { at: (NodeId::ROOT, name(format!("from {range}"))), node }];
    let entry = OutboxEntry { op_id: OpId(u128::from(range)), steps, times: Vec::new() };
    let body = json!({ "entries": [WireOutboxEntry::new(&entry)] }).to_string();
    world.post(device, "/commits", JSON, body.as_bytes()).json()["done"] == 1
}

#[test]
fn a_server_restored_from_an_old_backup_repeats_no_range() {
    let world = World::new();
    let device = world.device("ed");
    assert_eq!(range_of(&world, &device), 1);
    // The backup is 40 days old, and no uptime shows that: known time does not follow the clock.
    let days = 40 * 24 * 3600;
    world.clock.jump(days * 1_000_000_000);
    assert!(world.drive.retention().known_now() < world.drive.now(), "the clock is not accepted");
    let present = days as u64 / 64;
    assert!(is_taken(&world, &device, present - 10), "another device got this range after the backup");
    assert_eq!([range_of(&world, &device), range_of(&world, &world.device("ed"))], [present, present + 1]);
    assert!(is_taken(&world, &device, present + 10), "another device may have got it ahead of time");
    last_is(&world, (present + 9).to_string().as_bytes());
    assert_eq!(range_of(&world, &world.device("ed")), present + 11);
    assert!(!is_taken(&world, &device, present + 5000), "it was not granted yet");
}

#[test]
fn ranges_that_a_wrong_clock_skipped_are_granted_later() {
    let world = World::new();
    world.clock.advance((1_767_225_600 - world.drive.now().secs()) * 1_000_000_000);
    let early = world.device("ed");
    let late = world.device("ed");
    let first = range_of(&world, &early);
    use_of(&world, first);
    // The state after the clock was thirty years ahead.
    last_is(&world, b"14784000");
    use_of(&world, 14_783_990);
    let mut given: Vec<u64> = Vec::new();
    for device in [&late, &early, &late, &early] {
        given.push(range_of(&world, device));
        use_of(&world, *given.last().expect("there is a range"));
    }
    let next = first + (1 << 16);
    assert_eq!(given, [next, next + 1, next + 2, next + 3], "skipped ranges are granted with a gap of 2^16");
    // A device may have used an older range offline, so the next one follows the clock.
    world.clock.advance(100 * 24 * 3600 * 1_000_000_000);
    assert_eq!(range_of(&world, &late), 100 * 24 * 3600 / 64, "the range follows the clock");
    // The stored stretch is used up. The next one must not repeat a granted range.
    let key = b"ranges-skipped".to_vec();
    world.commit(vec![Op::SetRecord {
        table: RawTable::Settings,
        key,
        value: Some(b"14718464 14718464".to_vec()),
    }]);
    let again = range_of(&world, &world.device("ed"));
    assert!(again > 100 * 24 * 3600 / 64 && !given.contains(&again), "{again}");
}

#[test]
fn no_range_is_granted_after_the_last() {
    let world = World::new();
    let device = world.device("ed");
    last_is(&world, b"16777214");
    // Nothing was skipped: every stretch contains nodes.
    (1..32).for_each(|i| use_of(&world, i << 19));
    assert_eq!(world.post(&device, "/ranges", JSON, b"{}").json(), json!({ "range": 16_777_215 }));
    world.post(&world.device("ed"), "/ranges", JSON, b"{}").is_problem(507, "no-space");
    last_is(&world, b"many");
    world.post(&world.device("ed"), "/ranges", JSON, b"{}").is_problem(500, "corrupt");
}

#[test]
fn invalid_range_requests_are_refused() {
    let world = World::new();
    let device = world.device("ed");
    for body in ["", "[", r#"{"count":2}"#] {
        let what =
            world.post(&device, "/ranges", JSON, body.as_bytes()).is_problem(400, "invalid")["what"].clone();
        assert!(what.as_str().expect("there is a text").starts_with("body: "), "{what}");
    }
    world.post(&device, "/ranges", "text/plain", b"{}").is_problem(415, "invalid");
    world.post(&device, "/ranges", JSON, &[b' '; 8193]).is_problem(413, "invalid");
}
