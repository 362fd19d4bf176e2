//! Tests that a device sends changes to the same name in order, even if some operations fail.

use super::overtaking::SlowDevice;
use super::salvage::Device;
use larder_core::{
    ChunkId, ErrorKind, Extent, MINUTE_NS, Manifest, ManifestRoot, Name, NodeId, NodeKind,
};
use larder_store::catalog::{Replace, Unlink};
use larder_store::memory::MemoryChunks;
use larder_store::{Catalog, ChunkStore, Op};
use larder_testkit::faulty::StoreCall;
use larder_testkit::{Request, Server};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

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
fn a_branch_does_not_overtake_objects_whose_folder_was_removed_and_created_again() {
    const OBJECT_COUNT: usize = 300;
    let object = |number: usize| format!("objects/{number}");
    let mut device = SlowDevice::new(&["objects/packed", "branch", "old-pack"]);
    let old_folder = device.find_or_create("objects", NodeKind::Folder);

    // `git gc`, and then a commit that does not fit in one request.
    device.remove("old-pack");
    device.remove("objects/packed");
    let (parent, name) = device.locate("objects");
    let mode = Unlink::EmptyFolder;
    device.device.commit(Op::Unlink { parent, name, mode });
    for number in 0..OBJECT_COUNT {
        device.save(&object(number), 10);
    }
    device.save("branch", 20);

    // After each request: the number of new objects, whether the branch is new, and whether the
    // old pack is gone.
    let states = Arc::new(Mutex::new(Vec::new()));
    let recorded = states.clone();
    *device.server.on_commit.lock() = Some(Box::new(move |catalog| {
        let find = |name| catalog.lookup(ROOT, &Name::new(name).expect("the name is valid"));
        let objects = match find("objects") {
            Ok(folder) if folder.id != old_folder => catalog.list(folder.id, None, 999),
            _ => Ok(Vec::new()),
        };
        recorded.lock().push((
            objects.expect("the folder is listed").len(),
            find("branch").is_ok_and(|branch| branch.size_bytes() == 20),
            find("old-pack").is_err(),
        ));
    }));
    device.finish();

    let states = states.lock();
    assert_eq!(states.last(), Some(&(OBJECT_COUNT, true, true)));
    assert!(states.len() > 1, "the changes fit in one request");
    for &(objects, is_branch_new, is_pack_gone) in states.iter() {
        assert!(!is_branch_new || objects == OBJECT_COUNT, "{states:?}");
        assert!(!is_pack_gone || is_branch_new, "{states:?}");
    }
}

#[test]
fn a_new_file_that_is_rewritten_during_its_upload_stays_in_the_cut() {
    let server = Server::new();
    server.stores_chunks.store(true, Ordering::Relaxed);
    let chunks: Arc<MemoryChunks> = Arc::default();
    let device = Arc::new(Device::new(&server, &chunks));
    let [tables, log, longer_log] = [100_000, 100_001, 100_002].map(|len| {
        let body = vec![1; len];
        let id = ChunkId::from_body(&body);
        chunks
            .put(&chunks.lease(), &id, &body)
            .expect("the chunk is stored");
        let mut manifest = Manifest::default();
        manifest.push(id, len as u64);
        manifest
            .to_root(|_, _| Ok(()))
            .expect("the manifest is valid")
    });
    let database = device.create("db", tables);
    let wal = device.create("db-wal", log);

    let application = device.clone();
    *server.fault.lock() = Some(Box::new(move |request| {
        if let Request::Chunks = request {
            application.write(wal, &longer_log);
        }
        Ok(())
    }));
    let now = Instant::now();
    device.uploader(now).step(now);

    let sizes = [database, wal].map(|id| Some(server.catalog.node(id).ok()?.size_bytes()));
    assert_eq!(sizes, [Some(100_000), Some(100_002)]);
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
