//! Tests that a mirror shows the same tree as its server after any change there, using as few
//! requests as possible.

mod attributes;
mod claimed;
mod coalescing;
mod conflict_records;
mod convergence;
mod cycles;
mod deleted_folders;
mod device;
mod documents;
mod following;
mod formats;
mod histories;
mod hold;
mod identical;
mod link_counts;
mod listing_races;
mod merged_folders;
mod missing_parents;
mod permission;
mod reappearing;
mod reconcile;
mod restored;
mod restored_elsewhere;
mod times;
mod two_devices;
mod versions;

use device::Device;
use larder_core::{ErrorKind, Name, NodeId, NodeKind, NodeWithXattrs, Result, Timestamp};
use larder_device_proto::RemoteChange;
use larder_drive::{Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend};
use larder_store::catalog::{Attrs, Replace, Unlink};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, CatalogChange, Commit, Committed, Durability, KvCatalog, Op};
use larder_sync::{Mirror, SyncDeps, outbox};
use larder_testkit::Server;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const ROOT: NodeId = NodeId::ROOT;

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// The next session number. Each time a mirror is opened, it starts a new session.
static NEXT_SESSION: AtomicU64 = AtomicU64::new(1);

thread_local! {
    /// The time at which mirrors store the state of their server.
    static NOW: Cell<Timestamp> = const { Cell::new(Timestamp(1)) };
}

fn new_mirror(server: &Arc<Server>) -> Mirror {
    open_mirror(MemoryKv::default(), server).0
}

/// Opens a mirror on top of a device's index.
fn open_mirror(kv: impl Kv + 'static, server: &Arc<Server>) -> (Mirror, Arc<KvCatalog>) {
    let store = Arc::new(KvCatalog::open(kv, Timestamp(1), (7, 7)).expect("the catalog opens"));
    let session = NEXT_SESSION.fetch_add(1, Ordering::Relaxed);
    let mirror = Mirror::open(store.clone(), server.clone(), || NOW.get(), session);
    (mirror.expect("the mirror opens"), store)
}

/// Commits operations the way the drive on top of a mirror does.
fn commit(mirror: &Mirror, ops: Vec<Op>) -> Result<Committed> {
    mirror.commit(Commit {
        at: Timestamp(1),
        op_id: None,
        preconditions: vec![],
        ops,
        durability: Durability::Process,
    })
}

/// Applies a change to the mirror as if it came from the server, although the server never sent it.
fn apply_remote(mirror: &Mirror, change: RemoteChange) {
    let stored = mirror.store.edit(Timestamp(1), Durability::Process, |txn| {
        outbox::apply_remote(txn, change)
    });
    stored.expect("the change is committed");
}

fn follow(mirror: &Mirror) -> Vec<CatalogChange> {
    let mut all_changes = Vec::new();
    loop {
        let (changes, more) = mirror.follow(3).expect("the feed is followed");
        all_changes.extend(changes);
        if !more {
            return all_changes;
        }
    }
}

fn reconcile(mirror: &Mirror) -> Vec<CatalogChange> {
    let mut all_changes = Vec::new();
    mirror
        .reconcile(|changes| all_changes.extend_from_slice(changes))
        .expect("the trees are compared");
    all_changes
}

/// Returns every node below the root of `catalog`, by path.
fn tree(catalog: &dyn Catalog) -> BTreeMap<String, NodeWithXattrs> {
    let mut nodes = BTreeMap::new();
    let mut folders = vec![(ROOT, String::new())];
    while let Some((folder, path)) = folders.pop() {
        let mut after = None;
        loop {
            let page = catalog
                .list(folder, after.as_ref(), 7)
                .expect("the folder is listed");
            for entry in &page {
                let path = format!("{path}/{}", entry.name);
                if entry.node.is_folder() {
                    folders.push((entry.node.id, path.clone()));
                }
                let id = entry.node.id;
                let names = catalog.xattrs(id).expect("the names are readable");
                let value = |name: Vec<u8>| {
                    (
                        name.clone(),
                        catalog.xattr(id, &name).expect("the attribute exists"),
                    )
                };
                let xattrs = names.into_iter().map(value).collect();
                nodes.insert(path, NodeWithXattrs::new(entry.node.clone(), xattrs));
            }
            match page.last() {
                Some(last) => after = Some(last.name.clone()),
                None => break,
            }
        }
    }
    nodes
}

#[test]
fn folders_are_listed_once_and_then_cached() {
    let server = Server::new();
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    for i in 0..2500 {
        server.create(folder, &format!("{i:04}"), NodeKind::File);
    }
    let mirror = new_mirror(&server);
    assert_eq!(server.request_count(), 1);
    assert_eq!(
        mirror
            .lookup(ROOT, &name("folder"))
            .expect("node exists")
            .id,
        folder
    );
    assert_eq!(server.request_count(), 2);
    assert_eq!(tree(&mirror), tree(&server.catalog));
    // The root takes one page and the folder takes three.
    assert_eq!(server.request_count(), 6);
    assert_eq!(tree(&mirror).len(), 2501);
    for missing in ["0", "zz", "0001x"] {
        assert_eq!(
            mirror
                .lookup(folder, &name(missing))
                .expect_err("the name does not exist")
                .kind(),
            ErrorKind::NotFound
        );
    }
    assert_eq!(
        server.request_count(),
        6,
        "a fully listed folder needs no request"
    );
}

#[test]
fn listing_the_start_of_a_large_folder_fetches_one_page() {
    let server = Server::new();
    for i in 0..5000 {
        server.create(ROOT, &format!("{i:04}"), NodeKind::File);
    }
    let mirror = new_mirror(&server);
    assert_eq!(
        mirror
            .list(ROOT, None, 64)
            .expect("the folder is listed")
            .len(),
        64
    );
    assert_eq!(server.request_count(), 2);
    assert_eq!(
        mirror
            .lookup(ROOT, &name("4999"))
            .expect("node exists")
            .name,
        Some(name("4999"))
    );
    assert_eq!(
        mirror
            .list(ROOT, Some(&name("0063")), 900)
            .expect("the folder is listed")
            .len(),
        900
    );
    assert_eq!(server.request_count(), 3);
}

#[test]
fn changes_to_known_nodes_are_reported_once() {
    let server = Server::new();
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    let file = server.create(folder, "old", NodeKind::File);
    server.create(folder, "gone", NodeKind::File);
    let mirror = new_mirror(&server);
    tree(&mirror);
    let from = (folder, name("old"));
    let to = (ROOT, name("new"));
    server
        .run(Op::Rename {
            from,
            to,
            replace: Replace::Nothing,
        })
        .expect("the change is committed");
    server
        .run(Op::Unlink {
            parent: folder,
            name: name("gone"),
            mode: Unlink::File,
        })
        .expect("the change is committed");
    let changes = follow(&mirror);
    assert!(changes.contains(&CatalogChange::Unlinked {
        parent: folder,
        name: name("old"),
        node: file
    }));
    assert!(changes.contains(&CatalogChange::Linked {
        parent: ROOT,
        name: name("new"),
        node: file
    }));
    assert_eq!(tree(&mirror), tree(&server.catalog));
    assert_eq!(follow(&mirror), [], "no change is reported twice");
}

#[test]
fn deleted_files_can_be_found_while_they_are_open() {
    let server = Server::new();
    let file = server.create(ROOT, "file", NodeKind::File);
    let mirror = new_mirror(&server);
    tree(&mirror);
    server
        .run(Op::Unlink {
            parent: ROOT,
            name: name("file"),
            mode: Unlink::File,
        })
        .expect("the change is committed");
    follow(&mirror);
    assert_eq!(mirror.node(file).expect("the node is still known").nlink, 0);
}

/// Collects the changes reported by a drive on top of the mirror, until the second return value is
/// dropped.
fn listen(
    mirror: &Arc<Mirror>,
    server: &Arc<Server>,
) -> (Arc<Mutex<Vec<CatalogChange>>>, impl Sized + use<>) {
    let chunks = Arc::new(MemoryChunks::default());
    let clock = Clock::manual(Timestamp(1));
    let deps = DriveDeps {
        chunks,
        catalog: mirror.clone(),
        clock,
        random: |bytes| bytes.fill(7),
    };
    let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
    let reported = Arc::new(Mutex::new(Vec::new()));
    let sink = reported.clone();
    let subscription = drive.subscribers().subscribe(
        Box::new(move |event| sink.lock().extend_from_slice(event.changes)),
        None,
    );
    let actor = Actor::new(Frontend::Api, 0, 0, "larder");
    let deps = SyncDeps::new(
        drive,
        mirror.clone(),
        server.clone(),
        actor,
        Arc::new(|_| "Recovered".to_owned()),
    );
    (reported, (deps, subscription))
}

/// Purges deleted nodes.
fn purge(mirror: &Mirror) {
    let before = Timestamp(9);
    let interim_before = Timestamp(9);
    let committed = commit(
        mirror,
        vec![Op::PurgeHistory {
            before,
            interim_before,
            limit: 9,
        }],
    );
    assert_eq!(committed.expect("the history is purged").changes, []);
}

#[test]
fn listings_report_differences_from_earlier_lookups() {
    let server = Server::new();
    let seen = server.create(ROOT, "seen", NodeKind::File);
    let mirror = Arc::new(new_mirror(&server));
    let (reported, _drive) = listen(&mirror, &server);
    mirror.lookup(ROOT, &name("seen")).expect("node exists");
    mirror
        .lookup(ROOT, &name("missed"))
        .expect_err("the name does not exist");
    assert_eq!(*reported.lock(), []);
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    server
        .run(Op::SetAttrs { node: seen, attrs })
        .expect("the change is committed");
    let missed = server.create(ROOT, "missed", NodeKind::File);
    server.create(ROOT, "simply new", NodeKind::File);
    tree(&*mirror);
    let named = CatalogChange::Linked {
        parent: ROOT,
        name: name("missed"),
        node: missed,
    };
    assert_eq!(*reported.lock(), [named, CatalogChange::Attrs(seen)]);
    follow(&mirror);
    assert_eq!(tree(&*mirror), tree(&server.catalog));
}

#[test]
fn new_links_in_unlisted_folders_update_the_known_node() {
    let server = Server::new();
    let seen = server.create(ROOT, "seen", NodeKind::Folder);
    let other = server.create(ROOT, "other", NodeKind::Folder);
    let file = server.create(seen, "a", NodeKind::File);
    let mirror = new_mirror(&server);
    mirror.lookup(ROOT, &name("seen")).expect("node exists");
    mirror.lookup(seen, &name("a")).expect("node exists");
    server
        .run(Op::Link {
            node: file,
            parent: other,
            name: name("b"),
        })
        .expect("the change is committed");
    let node = server
        .lookup(other, &name("b"))
        .expect("server responds")
        .map(Box::new);
    apply_remote(
        &mirror,
        RemoteChange::Name {
            parent: other,
            name: name("b"),
            node,
        },
    );
    assert_eq!(mirror.node(file).expect("the file is kept").nlink, 2);
}

#[test]
fn nodes_found_only_by_lookup_are_reconciled_too() {
    let server = Server::new();
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    server.create(folder, "goes", NodeKind::File);
    let mirror = new_mirror(&server);
    mirror.lookup(ROOT, &name("folder")).expect("node exists");
    mirror.lookup(folder, &name("goes")).expect("node exists");
    server
        .run(Op::Unlink {
            parent: folder,
            name: name("goes"),
            mode: Unlink::File,
        })
        .expect("the change is committed");
    reconcile(&mirror);
    assert_eq!(
        mirror
            .lookup(folder, &name("goes"))
            .expect_err("the file is gone")
            .kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn files_that_lost_all_names_are_deleted() {
    let server = Server::new();
    let file = server.create(ROOT, "a", NodeKind::File);
    server
        .run(Op::Link {
            node: file,
            parent: ROOT,
            name: name("b"),
        })
        .expect("the change is committed");
    let mirror = new_mirror(&server);
    tree(&mirror);
    for gone in ["b", "a"] {
        server
            .run(Op::Unlink {
                parent: ROOT,
                name: name(gone),
                mode: Unlink::File,
            })
            .expect("the change is committed");
    }
    follow(&mirror);
    assert_eq!(
        mirror.node(file).expect("the node is in the history").nlink,
        0
    );
    purge(&mirror);
    assert_eq!(
        mirror.node(file).expect_err("the file was purged").kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn files_that_lose_their_newest_name_keep_the_others() {
    let server = Server::new();
    let file = server.create(ROOT, "a", NodeKind::File);
    for alias in ["b", "z"] {
        server
            .run(Op::Link {
                node: file,
                parent: ROOT,
                name: name(alias),
            })
            .expect("the change is committed");
    }
    let mirror = new_mirror(&server);
    tree(&mirror);
    for gone in ["z", "b"] {
        server
            .run(Op::Unlink {
                parent: ROOT,
                name: name(gone),
                mode: Unlink::File,
            })
            .expect("the change is committed");
    }
    reconcile(&mirror);
    assert_eq!(
        mirror.lookup(ROOT, &name("a")).expect("node exists").nlink,
        1
    );
    assert_eq!(tree(&mirror), tree(&server.catalog));
    server
        .run(Op::Unlink {
            parent: ROOT,
            name: name("a"),
            mode: Unlink::File,
        })
        .expect("the change is committed");
    follow(&mirror);
    assert_eq!(
        mirror.node(file).expect("the node is in the history").nlink,
        0
    );
}

#[test]
fn purged_folders_are_listed_again_when_they_return() {
    let server = Server::new();
    let there = server.create(ROOT, "there", NodeKind::Folder);
    let here = server.create(ROOT, "here", NodeKind::Folder);
    let folder = server.create(here, "folder", NodeKind::Folder);
    server.create(folder, "file", NodeKind::File);
    let mirror = new_mirror(&server);
    mirror.lookup(ROOT, &name("here")).expect("node exists");
    mirror.lookup(here, &name("folder")).expect("node exists");
    assert_eq!(
        mirror
            .list(folder, None, 9)
            .expect("the folder is listed")
            .len(),
        1
    );
    let from = (here, name("folder"));
    let to = (there, name("folder"));
    server
        .run(Op::Rename {
            from,
            to,
            replace: Replace::Nothing,
        })
        .expect("the change is committed");
    follow(&mirror);
    purge(&mirror);
    assert_eq!(tree(&mirror), tree(&server.catalog));
}

#[test]
fn names_stay_known_offline_after_drafts_are_removed() {
    let server = Server::new();
    let device = Device::new(&server);
    assert!(tree(&device.mirror).is_empty());
    for draft in ["first", "second"] {
        device
            .create_draft(ROOT, draft)
            .expect("the draft is created");
        // The server's file stays hidden while the device has a draft with the same name.
        server.create(ROOT, draft, NodeKind::File);
    }
    follow(&device.mirror);
    for draft in ["first", "second"] {
        device.remove(ROOT, draft).expect("the name is removed");
    }
    server.is_unreachable.store(true, Ordering::Relaxed);
    let missing = device
        .mirror
        .lookup(ROOT, &name("other"))
        .expect_err("it does not exist");
    assert_eq!(
        (missing.kind(), tree(&device.mirror).len()),
        (ErrorKind::NotFound, 0)
    );
    server.is_unreachable.store(false, Ordering::Relaxed);
    assert!(device.refresh_some());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn reconciling_replaces_an_expired_change_feed() {
    let server = Server::new();
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    let old = server.create(folder, "old", NodeKind::File);
    let mirror = new_mirror(&server);
    tree(&mirror);
    *server.expired_cursor.lock() = Some(mirror.cursor().expect("the cursor is readable"));
    server
        .run(Op::Unlink {
            parent: folder,
            name: name("old"),
            mode: Unlink::File,
        })
        .expect("the change is committed");
    server.create(folder, "new", NodeKind::File);
    server
        .run(Op::SetAttrs {
            node: folder,
            attrs: Attrs {
                mode: Some(0o700),
                ..Attrs::default()
            },
        })
        .expect("the change is committed");
    let error = mirror.follow(100).expect_err("the cursor is too old");
    assert_eq!(error.kind(), ErrorKind::Conflict);
    let changes = reconcile(&mirror);
    assert!(changes.contains(&CatalogChange::Unlinked {
        parent: folder,
        name: name("old"),
        node: old
    }));
    assert_eq!(tree(&mirror), tree(&server.catalog));
    assert_eq!(follow(&mirror), []);
}

#[test]
fn mirror_rejects_changes_while_access_is_read_only() {
    let server = Server::new();
    let device = Device::new(&server);
    let rejection = |text: &str| {
        device
            .create_node(ROOT, text, Some(1))
            .err()
            .map(|error| error.kind())
    };
    assert_eq!(rejection("sent"), None);
    device.settle();
    server.is_read_only.store(true, Ordering::Relaxed);
    assert_eq!(
        rejection("kept"),
        None,
        "the server has not rejected anything yet"
    );
    device.mirror.check_permission();
    assert_eq!(rejection("refused"), Some(ErrorKind::ReadOnly));

    // A device can start offline, and learns later that it has read-only access.
    let restarted = Device::with_index(device.backup(), &server);
    assert!(restarted.mirror.is_writable());
    follow(&restarted.mirror);
    assert!(!restarted.mirror.is_writable());

    server.is_read_only.store(false, Ordering::Relaxed);
    follow(&device.mirror);
    assert_eq!(rejection("new"), None);
}

#[test]
fn polling_an_unchanged_feed_writes_nothing() {
    let (mirror, store) = open_mirror(MemoryKv::default(), &Server::new());
    follow(&mirror);
    let next_position = || {
        store
            .kv()
            .apply(WriteBatch::default())
            .expect("the batch is applied")
    };
    let before = next_position();
    follow(&mirror);
    assert_eq!(next_position(), before + 1);
}
