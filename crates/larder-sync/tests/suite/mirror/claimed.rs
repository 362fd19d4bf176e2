//! Tests that a device never modifies an outbox entry that the server may have applied (a *claimed*
//! entry), even if the device has no record of sending it. The server would treat the modified
//! entry as a duplicate, and the change would be lost.

use super::device::{Device, manifest_root};
use super::{ROOT, tree};
use larder_core::{Error, QueuedEntry, Result};
use larder_store::Catalog;
use larder_store::kv::Kv;
use larder_store::memory::MemoryKv;
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An index on which every `fsync` fails while the flag is set.
struct FailingSyncKv(MemoryKv, Arc<AtomicBool>);

impl Kv for FailingSyncKv {
    fn wait_durable(&self, _: u64) -> Result<()> {
        if self.1.load(Ordering::Relaxed) {
            Err(Error::unavailable("the sync failed"))
        } else {
            Ok(())
        }
    }

    larder_store::forward_kv!(this => this.0; get, scan, apply, changes, latest_cursor);
}

#[test]
fn changes_arrive_after_a_failed_fsync_and_a_restart() {
    let server = Server::new();
    let is_failing = Arc::new(AtomicBool::new(false));
    let device = Device::with_index(
        FailingSyncKv(MemoryKv::default(), is_failing.clone()),
        &server,
    );
    let file = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    let on_disk = device.backup();
    is_failing.store(true, Ordering::Relaxed);
    assert!(
        device.mirror.claim_from(0, 9).is_err(),
        "the claim is not durable"
    );
    let entries = device
        .mirror
        .claim_from(0, 9)
        .expect("the outbox is readable");
    assert!(
        device.mirror.push(&entries).is_err(),
        "the claim is still not durable"
    );
    let device = Device::with_index(on_disk, &server);
    device.write(file, 2).expect("the file is written");
    device.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(2))
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn rejected_content_keeps_the_order_of_the_last_writes() {
    for is_all_claimed in [false, true] {
        let server = Server::new();
        let device = Device::new(&server);
        let index = device
            .create_node(ROOT, "index", Some(1))
            .expect("file was created");
        device.settle();
        device.write(index, 2).expect("the file is written");
        let claimed = device
            .mirror
            .claim_from(0, 9)
            .expect("the entry is claimed");
        let part = device
            .create_node(ROOT, "part", Some(9))
            .expect("file was created");
        device.write(index, 3).expect("the index is updated");
        if is_all_claimed {
            device
                .mirror
                .claim_from(0, 9)
                .expect("all entries are claimed");
        }
        device
            .mirror
            .reopen(&claimed)
            .expect("the entry is reopened");
        let files = || -> Vec<_> {
            let queued: Vec<QueuedEntry> = device
                .mirror
                .store
                .queued(0, 9)
                .expect("outbox is readable");
            let steps = queued.into_iter().flat_map(|entry| entry.steps);
            steps
                .filter_map(|step| Some((step.subject()?, step.manifest_root()?.clone())))
                .collect()
        };
        assert_eq!(
            files(),
            [(part, manifest_root(9)), (index, manifest_root(3))]
        );
        device.write(index, 4).expect("the entry is open");
        assert_eq!(
            files(),
            [(part, manifest_root(9)), (index, manifest_root(4))]
        );
        device.settle();
        assert_eq!(
            server
                .catalog
                .node(index)
                .expect("node exists")
                .manifest_root(),
            Some(&manifest_root(4))
        );
        assert_eq!(tree(&server.catalog), tree(&device.mirror));
    }
}
