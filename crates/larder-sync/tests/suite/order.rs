//! Tests that a device sends changes to the same name in order, even if some operations fail.

use super::salvage::Device;
use larder_core::{ChunkId, ErrorKind, Extent, MINUTE_NS, ManifestRoot, Name, NodeId, NodeKind};
use larder_store::catalog::Replace;
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use larder_testkit::faulty::StoreCall;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const ROOT: NodeId = NodeId::ROOT;

#[test]
fn offline_versions_do_not_split_a_cut() {
    for has_failed_before in [false, true] {
        let server = Server::new();
        let files = ["db", "db-wal"].map(|name| server.create(ROOT, name, NodeKind::File));
        let device = Device::new(&server, &Arc::default());
        for size_bytes in 100_000..100_200 {
            let extent = Extent {
                id: ChunkId([1; 32]),
                len_bytes: size_bytes,
            };
            let root = ManifestRoot {
                size_bytes,
                allocated_bytes: size_bytes,
                depth: 0,
                extents: vec![extent],
            };
            for file in files {
                device.write(file, &root);
            }
            device.clock.advance(MINUTE_NS);
        }
        if has_failed_before {
            let claimed = device.deps.mirror.claim_from(0, 999);
            assert_eq!(claimed.expect("the entries are claimed").len(), 400);
        }

        let commits = Arc::new(AtomicUsize::new(0));
        let counter = commits.clone();
        *server.on_commit.lock() = Some(Box::new(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
        }));
        device.push();
        assert_eq!(commits.load(Ordering::Relaxed), 1);
    }
}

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
