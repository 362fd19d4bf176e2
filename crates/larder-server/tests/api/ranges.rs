//! Tests that each range of node IDs is granted only once.

use crate::support::{World, name};
use larder_core::{ErrorKind, ManifestRoot, Node, NodeContent, NodeId, NodeKind, OpId};
use larder_device_proto::WireOutboxEntry;
use larder_store::Op;
use larder_store::catalog::{NewNode, NodeWithXattrs, OutboxEntry, OutboxStep, RawTable};
use larder_testkit::faulty::StoreCall;
use serde_json::json;
use std::collections::BTreeSet;

const JSON: &str = "application/json";
/// The number of concurrent callers.
const CALLERS: usize = 8;
/// The number of ranges that each caller requests.
const RANGES_PER_CALLER: usize = 8;

fn set_last_range(world: &World, last: &[u8]) {
    let key = b"ranges".to_vec();
    let value = Some(last.to_vec());
    world.commit(vec![Op::SetRecord {
        table: RawTable::Settings,
        key,
        value,
    }]);
}

fn request_range(world: &World, device: &str) -> u64 {
    world.post(device, "/ranges", JSON, b"{}").json()["range"]
        .as_u64()
        .expect("the value is a number")
}

/// Creates a node with an id from `range`.
fn use_range(world: &World, range: u64) {
    let content = NodeContent::File(ManifestRoot::default());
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
    world.commit(vec![Op::Create {
        parent: NodeId::ROOT,
        name: name(format!("of {range}")),
        node,
    }]);
}

#[test]
fn concurrent_devices_receive_different_ranges() {
    let world = World::new();
    let request_all = || -> Vec<u64> {
        let device = world.device("ed");
        let mut granted = Vec::new();
        for _ in 0..RANGES_PER_CALLER {
            granted.push(request_range(&world, &device));
            use_range(&world, *granted.last().expect("there is a range"));
        }
        granted
    };
    let granted: Vec<u64> = std::thread::scope(|scope| {
        let callers: Vec<_> = (0..CALLERS).map(|_| scope.spawn(request_all)).collect();
        callers
            .into_iter()
            .flat_map(|caller| caller.join().expect("the thread does not panic"))
            .collect()
    });
    let all: BTreeSet<u64> = granted.iter().copied().collect();
    assert_eq!(
        (all.len(), all.last()),
        (granted.len(), Some(&((CALLERS * RANGES_PER_CALLER) as u64)))
    );
    assert_eq!(all.first(), Some(&1));
}

#[test]
fn an_unused_range_is_granted_again_only_to_its_device() {
    let world = World::new();
    let one = world.device("ed");
    let two = world.device("ed");
    assert_eq!(
        [request_range(&world, &one), request_range(&world, &one)],
        [1, 1]
    );
    assert_eq!(
        [request_range(&world, &two), request_range(&world, &one)],
        [2, 1]
    );
    use_range(&world, 1);
    assert_eq!(
        [
            request_range(&world, &one),
            request_range(&world, &one),
            request_range(&world, &two)
        ],
        [3, 3, 2]
    );
    // After a while, even an unused range is not granted again, because it may contain nodes that
    // the server has forgotten by being restored from a backup.
    let secs_to_advance = 1_767_225_600 - world.drive.now().secs() + 64 * 10;
    world.clock.advance(secs_to_advance * 1_000_000_000);
    assert_eq!(
        [request_range(&world, &one), request_range(&world, &two)],
        [10, 11]
    );
}

#[test]
fn ranges_per_user_and_hour_are_bounded() {
    let world = World::new();
    let device = world.device("ed");
    for range in 1..=64 {
        assert_eq!(request_range(&world, &device), range);
        use_range(&world, range);
    }
    let rejected = world.post(&device, "/ranges", JSON, b"{}");
    assert!(rejected.header("retry-after").is_some());
    rejected.assert_problem(503, "unavailable");
    world
        .post(&world.device("ed"), "/ranges", JSON, b"{}")
        .assert_problem(503, "unavailable");
    assert_eq!(
        request_range(&world, &world.device("ann")),
        65,
        "other users still receive ranges"
    );
    world.clock.advance(3600 * 1_000_000_000);
    assert_eq!(request_range(&world, &device), 66);
}

#[test]
fn requests_that_fail_on_a_full_disk_do_not_count() {
    let world = World::new();
    let device = world.device("ed");
    world
        .faults
        .fail(StoreCall::Commit, 0, u64::MAX, ErrorKind::NoSpace);
    for _ in 0..65 {
        world
            .post(&device, "/ranges", JSON, b"{}")
            .assert_problem(507, "no-space");
    }
    world.faults.clear();
    assert_eq!(request_range(&world, &device), 1);
}

#[test]
fn a_clock_jump_wastes_no_ranges() {
    let world = World::new();
    let day = 24 * 3600 * 1_000_000_000;
    world
        .clock
        .advance((1_767_225_600 - world.drive.now().secs()) * 1_000_000_000);
    assert_eq!(request_range(&world, &world.device("ed")), 1);
    // The clock is 32 years ahead for one request.
    world.clock.jump(32 * 365 * day);
    assert_eq!(request_range(&world, &world.device("ed")), 2);
    world.clock.jump(-32 * 365 * day);
    assert_eq!(request_range(&world, &world.device("ed")), 3);
}

/// Pushes a new folder with an id from `range` as a device. Returns true if the server accepts it.
fn is_accepted(world: &World, device: &str, range: u64) -> bool {
    let folder = world.folder(NodeId::ROOT, &format!("beside {range}"));
    let node = Node {
        id: NodeId(range << 40),
        name: None,
        ..folder
    };
    let node = Box::new(NodeWithXattrs::new(node, Vec::new()));
    let steps = vec![OutboxStep::Create {
        at: (NodeId::ROOT, name(format!("from {range}"))),
        node,
    }];
    let entry = OutboxEntry {
        op_id: OpId(u128::from(range)),
        steps,
        times: Vec::new(),
        name_changes: Vec::new(),
    };
    let body = json!({ "entries": [WireOutboxEntry::new(&entry)] }).to_string();
    world.post(device, "/commits", JSON, body.as_bytes()).json()["done"] == 1
}

#[test]
fn restored_server_never_grants_a_range_twice() {
    let world = World::new();
    let device = world.device("ed");
    assert_eq!(request_range(&world, &device), 1);
    // Simulate a restore from a backup that is 40 days old. The server's uptime does not confirm
    // that this time has passed, so the known time does not follow the clock.
    let days = 40 * 24 * 3600;
    world.clock.jump(days * 1_000_000_000);
    assert!(
        world.drive.retention().known_now() < world.drive.now(),
        "the clock is not accepted"
    );
    let current = days as u64 / 64;
    assert!(
        is_accepted(&world, &device, current - 10),
        "another device got this range after the backup"
    );
    assert_eq!(
        [
            request_range(&world, &device),
            request_range(&world, &world.device("ed"))
        ],
        [current, current + 1]
    );
    assert!(
        is_accepted(&world, &device, current + 10),
        "another device may have received it ahead of time"
    );
    set_last_range(&world, (current + 9).to_string().as_bytes());
    assert_eq!(request_range(&world, &world.device("ed")), current + 11);
    assert!(
        !is_accepted(&world, &device, current + 5000),
        "it was not granted yet"
    );
}

#[test]
fn ranges_skipped_by_a_wrong_clock_are_granted_later() {
    let world = World::new();
    world
        .clock
        .advance((1_767_225_600 - world.drive.now().secs()) * 1_000_000_000);
    let early = world.device("ed");
    let late = world.device("ed");
    let first = request_range(&world, &early);
    use_range(&world, first);
    // Simulates the state after the clock was 30 years ahead.
    set_last_range(&world, b"14784000");
    use_range(&world, 14_783_990);
    let mut granted: Vec<u64> = Vec::new();
    for device in [&late, &early, &late, &early] {
        granted.push(request_range(&world, device));
        use_range(&world, *granted.last().expect("there is a range"));
    }
    let next = first + (1 << 16);
    assert_eq!(
        granted,
        [next, next + 1, next + 2, next + 3],
        "skipped ranges are granted with a gap of 2^16"
    );
    // A device may have used an older range offline, so the next one follows the clock.
    world.clock.advance(100 * 24 * 3600 * 1_000_000_000);
    assert_eq!(
        request_range(&world, &late),
        100 * 24 * 3600 / 64,
        "the range follows the clock"
    );
    // The stored span of skipped ranges is used up. The next span must not repeat a granted range.
    let key = b"ranges-skipped".to_vec();
    world.commit(vec![Op::SetRecord {
        table: RawTable::Settings,
        key,
        value: Some(b"14718464 14718464".to_vec()),
    }]);
    let again = request_range(&world, &world.device("ed"));
    assert!(
        again > 100 * 24 * 3600 / 64 && !granted.contains(&again),
        "{again}"
    );
}

#[test]
fn no_range_is_granted_after_the_last() {
    let world = World::new();
    let device = world.device("ed");
    set_last_range(&world, b"16777214");
    // Put a node into every span of ranges, so that no span can be reused as if it had been
    // skipped.
    (1..32).for_each(|i| use_range(&world, i << 19));
    assert_eq!(
        world.post(&device, "/ranges", JSON, b"{}").json(),
        json!({ "range": 16_777_215 })
    );
    world
        .post(&world.device("ed"), "/ranges", JSON, b"{}")
        .assert_problem(507, "no-space");
    set_last_range(&world, b"many");
    world
        .post(&world.device("ed"), "/ranges", JSON, b"{}")
        .assert_problem(500, "corrupt");
}

#[test]
fn invalid_range_requests_are_rejected() {
    let world = World::new();
    let device = world.device("ed");
    for body in ["", "[", r#"{"count":2}"#] {
        let message = world
            .post(&device, "/ranges", JSON, body.as_bytes())
            .assert_problem(400, "invalid")["detail"]
            .clone();
        assert!(
            message
                .as_str()
                .expect("the value is a string")
                .starts_with("body: "),
            "{message}"
        );
    }
    world
        .post(&device, "/ranges", "text/plain", b"{}")
        .assert_problem(415, "invalid");
    world
        .post(&device, "/ranges", JSON, &[b' '; 8193])
        .assert_problem(413, "invalid");
}
