//! Tests lookups and listings that race with a close, and closes and lookups that need no server.

use super::device::Device;
use super::world::{RDONLY, RDWR, ROOT, name};
use larder_core::{Result, Timestamp};
use larder_drive::{Actor, Clock, Drive, DriveDeps, DriveSettings, Handle};
use larder_store::KvCatalog;
use larder_store::kv::Kv;
use larder_store::memory::{MemoryChunks, MemoryKv};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A callback to run while a node is being read.
type Hook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

/// A key-value store that simulates a concurrent thread by running a closure once, right after a
/// node is read.
#[derive(Default)]
struct InterruptedKv {
    memory: MemoryKv,
    hook: Hook,
}

impl Kv for InterruptedKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let value = self.memory.get(key);
        // Node keys start with `n`.
        let is_node = key.starts_with(b"n");
        let hook = is_node.then(|| self.hook.lock().take()).flatten();
        if let Some(callback) = hook {
            callback();
        }
        value
    }

    larder_store::forward_kv!(this => this.memory; scan, apply, wait_durable, changes, latest_cursor);
}

#[test]
fn a_file_closed_during_a_lookup_or_listing_has_its_new_size() {
    let index = InterruptedKv::default();
    let hook = index.hook.clone();
    let clock = Clock::manual(Timestamp(1));
    let catalog = Arc::new(KvCatalog::open(index, clock.now(), (0, 0)).expect("catalog opens"));
    let chunks = Arc::new(MemoryChunks::default());
    let deps = DriveDeps {
        chunks,
        catalog,
        clock,
        random: |bytes| bytes.fill(7),
    };
    let mount = Arc::new(
        Drive::open(deps, DriveSettings::default())
            .expect("drive opens")
            .mount(),
    );
    let actor = Actor::for_mount(mount.number(), 0, 0);
    let write_and_close_on_next_read = |handle: Handle| {
        mount.append(handle, b"bytes").expect("the file is written");
        let hook_mount = mount.clone();
        *hook.lock() = Some(Box::new(move || {
            hook_mount.flush(handle).expect("the file is published");
            hook_mount.release(handle).expect("the handle is released");
        }));
    };

    let created = mount.create(&actor, (ROOT, name("file")), 0o644, RDWR);
    let (node, handle) = created.expect("the file is created");
    write_and_close_on_next_read(handle);
    assert_eq!(
        mount
            .lookup(ROOT, &name("file"))
            .expect("the file exists")
            .size_bytes(),
        5
    );
    write_and_close_on_next_read(
        mount
            .open(&actor, node.id, RDWR)
            .expect("the file is opened"),
    );
    assert_eq!(
        mount.list(ROOT, None, 9).expect("the folder is listed")[0]
            .node
            .size_bytes(),
        10
    );
    assert!(hook.lock().is_none());
}

#[test]
fn read_only_lookup_and_close_need_no_server() {
    let device = Device::new();
    let (id, writer) = device.create("file", b"bytes");
    let lookup = |text: &str| {
        device
            .mount
            .lookup_local(ROOT, &name(text))
            .map(|node| node.id)
    };
    assert_eq!(lookup("file"), None, "its size may change");
    assert!(
        !device.mount.try_close_reader(writer),
        "it may have changes to publish"
    );
    device.settle(&[writer]);

    device.server.is_unreachable.store(true, Ordering::Relaxed);
    let requests = device.server.request_count();
    assert_eq!([lookup("file"), lookup("another")], [Some(id), None]);
    let reader = device
        .mount
        .open(&device.actor, id, RDONLY)
        .expect("the file is opened");
    assert!(device.mount.try_close_reader(reader));
    assert!(
        !device.mount.try_close_reader(reader),
        "the handle is closed"
    );
    assert_eq!(device.server.request_count(), requests);
}
