//! A device does not change an entry that its server may have applied, even if it has no record of sending
//! it: the server would take the changed entry for the one that it has, and the change would never arrive.

use super::device::{Device, head};
use super::{ROOT, tree};
use larder_core::{Error, QueuedEntry, Result};
use larder_store::Catalog;
use larder_store::kv::Kv;
use larder_store::memory::MemoryKv;
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An index on a disk whose syncs fail while the flag is set.
struct Unsynced(MemoryKv, Arc<AtomicBool>);

impl Kv for Unsynced {
    fn wait_durable(&self, _: u64) -> Result<()> {
        if self.1.load(Ordering::Relaxed) { Err(Error::unavailable("the sync failed")) } else { Ok(()) }
    }

    larder_store::forward_kv!(this => this.0; get, scan, apply, changes, now);
}

#[test]
fn changes_after_a_failed_sync_and_a_restart_arrive() {
    let server = Server::new();
    let is_failing = Arc::new(AtomicBool::new(false));
    let device = Device::over(Unsynced(MemoryKv::default(), is_failing.clone()), &server);
    let file = device.make(ROOT, "file", Some(1)).expect("file was created");
    let on_disk = device.backup();
    is_failing.store(true, Ordering::Relaxed);
    assert!(device.mirror.take(0, 9).is_err(), "the claim is not durable");
    let entries = device.mirror.take(0, 9).expect("the outbox is readable");
    assert!(device.mirror.push(&entries).is_err(), "the claim is still not durable");
    let device = Device::over(on_disk, &server);
    device.write(file, 2).expect("the file is written");
    device.settle();
    assert_eq!(server.catalog.node(file).expect("node exists").head(), Some(&head(2)));
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn refused_content_keeps_the_order_of_the_last_writes() {
    for is_all_claimed in [false, true] {
        let server = Server::new();
        let device = Device::new(&server);
        let index = device.make(ROOT, "index", Some(1)).expect("file was created");
        device.settle();
        device.write(index, 2).expect("the file is written");
        let claimed = device.mirror.take(0, 9).expect("the entry is claimed");
        let part = device.make(ROOT, "part", Some(9)).expect("file was created");
        device.write(index, 3).expect("the index names the part");
        if is_all_claimed {
            device.mirror.take(0, 9).expect("all entries are claimed");
        }
        device.mirror.reopen(&claimed).expect("the server had no room for it");
        let files = || -> Vec<_> {
            let queued: Vec<QueuedEntry> = device.mirror.store.queued(0, 9).expect("outbox is readable");
            let steps = queued.into_iter().flat_map(|entry| entry.steps);
            steps.filter_map(|step| Some((step.subject()?, step.head()?.clone()))).collect()
        };
        assert_eq!(files(), [(part, head(9)), (index, head(3))]);
        device.write(index, 4).expect("the entry is open");
        assert_eq!(files(), [(part, head(9)), (index, head(4))]);
        device.settle();
        assert_eq!(server.catalog.node(index).expect("node exists").head(), Some(&head(4)));
        assert_eq!(tree(&server.catalog), tree(&device.mirror));
    }
}
