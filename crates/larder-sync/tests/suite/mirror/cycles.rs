//! Tests that a mirror never lists a folder inside itself, whatever the order in which it hears of
//! moves.

use super::device::Device;
use super::{ROOT, name, tree};
use larder_core::{NodeId, NodeKind};
use larder_store::catalog::Unlink;
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;

/// A device that knows two folders, and has listed neither. The server has moved `a` into `b` since.
struct Moved {
    other: Device,
    device: Device,
    a: NodeId,
    b: NodeId,
}

impl Moved {
    fn new(server: &Arc<Server>, is_b_in_a: bool) -> Self {
        let a = server.create(ROOT, "a", NodeKind::Folder);
        let parent = if is_b_in_a { a } else { ROOT };
        let b = server.create(parent, "b", NodeKind::Folder);
        let [other, device] = [Device::new(server), Device::new(server)];
        for device in [&other, &device] {
            device.lookup(ROOT, "a");
            device.lookup(parent, "b");
        }

        if is_b_in_a {
            other.rename((a, "b"), (ROOT, "b")).expect("b is moved");
        }
        other.rename((ROOT, "a"), (b, "a")).expect("a is moved");
        other.settle();
        Self {
            other,
            device,
            a,
            b,
        }
    }

    fn list_b(&self) -> Vec<NodeId> {
        let entries = self.device.mirror.list(self.b, None, 10);
        let entries = entries.expect("the folder is listed");
        entries.iter().map(|entry| entry.node.id).collect()
    }

    #[track_caller]
    fn assert_converges(&self) {
        self.device.settle();
        self.other.settle();
        for device in [&self.device, &self.other] {
            assert_eq!(
                Vec::from_iter(tree(&device.mirror).into_keys()),
                ["/b", "/b/a"]
            );
        }
    }
}

#[test]
fn folders_that_two_devices_move_into_each_other_form_no_cycle() {
    let moved = Moved::new(&Server::new(), false);
    let renamed = moved.device.rename((ROOT, "b"), (moved.a, "b"));
    renamed.expect("b is moved");

    assert_eq!(moved.list_b(), []);
    assert!(moved.device.refresh_some(), "the name waits for the move");
    moved.assert_converges();
}

#[test]
fn a_listing_that_is_ahead_of_the_feed_forms_no_cycle() {
    let moved = Moved::new(&Server::new(), true);
    assert_eq!(moved.list_b(), []);

    // The name appears even if the feed is not read.
    assert!((0..3).any(|_| moved.device.refresh_some()));
    assert_eq!(moved.list_b(), [moved.a]);
    moved.assert_converges();
}

#[test]
fn a_deleted_folder_is_not_part_of_a_cycle() {
    let server = Server::new();
    let moved = Moved::new(&server, true);
    let deleted = server.run(Op::Unlink {
        parent: ROOT,
        name: name("b"),
        mode: Unlink::Tree,
    });
    deleted.expect("b is deleted");

    moved.device.follow();
    assert!((0..5).any(|_| moved.device.refresh_some()));
}

#[test]
fn the_name_appears_once_the_move_is_rejected_although_other_changes_wait() {
    let moved = Moved::new(&Server::new(), false);
    let Moved { device, a, b, .. } = &moved;
    device.rename((ROOT, "b"), (*a, "b")).expect("b is moved");
    device
        .create_node(*b, "unsent", Some(1))
        .expect("the file is created");
    assert!(!moved.list_b().contains(a));

    device.push(1);
    assert!((0..5).any(|_| device.refresh_some()));
    assert!(
        device
            .mirror
            .store
            .pending_step_count(*b)
            .expect("the outbox is readable")
            > 0
    );
    assert_eq!(device.lookup(ROOT, "b"), *b);
    assert!(moved.list_b().contains(a));
}
