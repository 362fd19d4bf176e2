//! Tests that a device sends changes to the same name in order, even if some operations fail.

use super::salvage::Device;
use larder_core::{ChunkId, ErrorKind, Extent, ManifestRoot, Name, NodeId, NodeKind};
use larder_store::catalog::Replace;
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use larder_testkit::faulty::StoreCall;
use std::sync::Arc;

const ROOT: NodeId = NodeId::ROOT;

#[test]
fn files_do_not_overtake_renames_when_the_disk_is_full() {
    let server = Server::new();
    let moved = server.create(ROOT, "a", NodeKind::File);
    let device = Device::new(&server, &Arc::default());
    let name = |text| Name::new(text).expect("the name is valid");
    for (from, to) in [("a", "b"), ("b", "c")] {
        let [from, to] = [from, to].map(|text| (ROOT, name(text)));
        device.commit(Op::Rename {
            from,
            to,
            replace: Replace::Nothing,
        });
    }
    // On the server, the name "b" is free until the first rename arrives, so a file sent too early
    // would take it.
    let extents = vec![Extent {
        id: ChunkId([1; 32]),
        len_bytes: 9,
    }];
    let new = device.create(
        "b",
        ManifestRoot {
            size_bytes: 9,
            allocated_bytes: 9,
            depth: 0,
            extents,
        },
    );
    // The device records that it is sending the changes, and then fails to send them.
    device
        .faults
        .fail(StoreCall::CommitResponse, 0, 1, ErrorKind::NoSpace);
    let mirror = device.deps.mirror.clone();
    device.push();
    assert_eq!(mirror.conflicts().expect("conflicts are readable"), []);
    let listed = server
        .catalog
        .list(ROOT, None, 9)
        .expect("the folder is listed");
    let listed: Vec<_> = listed
        .into_iter()
        .map(|entry| (entry.name, entry.node.id))
        .collect();
    assert_eq!(listed, [(name("b"), new), (name("c"), moved)]);
}
