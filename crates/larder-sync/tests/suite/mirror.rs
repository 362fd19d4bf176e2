//! A mirror shows the same tree as its server, whatever changes there, with as few requests as possible.

mod agreement;
mod attributes;
mod claimed;
mod comparing;
mod device;
mod devices;
mod equal;
mod folded;
mod gone;
mod histories;
mod linked;
mod merged;
mod noted;
mod overtaken;
mod permission;
mod restored;
mod returned;
mod times;

use device::Device;
use larder_core::{ErrorKind, Name, NodeId, NodeKind, NodeWithXattrs, Result, Timestamp};
use larder_drive::{Actor, Clock, Door, Drive, DriveParts, DriveSettings};
use larder_protocol::RemoteChange;
use larder_store::catalog::{Attrs, Replace, Unlink};
use larder_store::kv::Kv;
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Catalog, CatalogChange, Commit, Committed, Durability, KvCatalog, Op};
use larder_sync::{Mirror, SyncParts, outbox};
use larder_testkit::Server;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const ROOT: NodeId = NodeId::ROOT;

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// The number of the next session, one per opening of a mirror.
static RUN: AtomicU64 = AtomicU64::new(1);

fn mirror_of(server: &Arc<Server>) -> Mirror {
    mirror_over(MemoryKv::default(), server).0
}

/// Opens a mirror over the index of a device.
fn mirror_over(kv: impl Kv + 'static, server: &Arc<Server>) -> (Mirror, Arc<KvCatalog>) {
    let kept = Arc::new(KvCatalog::open(kv, Timestamp(1), (7, 7)).expect("the catalog opens"));
    let run = RUN.fetch_add(1, Ordering::Relaxed);
    let mirror = Mirror::open(kept.clone(), server.clone(), || Timestamp(1), run);
    (mirror.expect("the server answers"), kept)
}

/// Commits operations as the drive above a mirror does.
fn commit(mirror: &Mirror, ops: Vec<Op>) -> Result<Committed> {
    mirror.commit(Commit {
        at: Timestamp(1),
        op_id: None,
        expect: vec![],
        ops,
        durability: Durability::Process,
    })
}

/// Stores a state that the server does not have.
fn adopt(mirror: &Mirror, change: RemoteChange) {
    let stored = mirror.store.edit(Timestamp(1), Durability::Process, |txn| outbox::adopt(txn, change));
    stored.expect("the change is committed");
}

fn follow(mirror: &Mirror) -> Vec<CatalogChange> {
    let mut all = Vec::new();
    loop {
        let (changes, more) = mirror.follow(3).expect("the feed is followed");
        all.extend(changes);
        if !more {
            return all;
        }
    }
}

fn compare(mirror: &Mirror) -> Vec<CatalogChange> {
    let mut all = Vec::new();
    mirror.compare(|changes| all.extend_from_slice(changes)).expect("the trees are compared");
    all
}

/// Returns everything below the root by path, as `catalog` shows it.
fn tree(catalog: &dyn Catalog) -> BTreeMap<String, NodeWithXattrs> {
    let mut found = BTreeMap::new();
    let mut folders = vec![(ROOT, String::new())];
    while let Some((folder, path)) = folders.pop() {
        let mut after = None;
        loop {
            let page = catalog.list(folder, after.as_ref(), 7).expect("the folder is listed");
            for entry in &page {
                let path = format!("{path}/{}", entry.name);
                if entry.node.is_folder() {
                    folders.push((entry.node.id, path.clone()));
                }
                let id = entry.node.id;
                let names = catalog.xattrs(id).expect("the names are readable");
                let value =
                    |name: Vec<u8>| (name.clone(), catalog.xattr(id, &name).expect("the attribute exists"));
                let xattrs = names.into_iter().map(value).collect();
                found.insert(path, NodeWithXattrs::new(entry.node.clone(), xattrs));
            }
            match page.last() {
                Some(last) => after = Some(last.name.clone()),
                None => break,
            }
        }
    }
    found
}

#[test]
fn folders_are_listed_once_and_then_cached() {
    let server = Server::new();
    let folder = server.make(ROOT, "folder", NodeKind::Folder);
    for i in 0..2500 {
        server.make(folder, &format!("{i:04}"), NodeKind::File);
    }
    let mirror = mirror_of(&server);
    assert_eq!(server.asked(), 1);
    assert_eq!(mirror.lookup(ROOT, &name("folder")).expect("node exists").id, folder);
    assert_eq!(server.asked(), 2);
    assert_eq!(tree(&mirror), tree(&server.catalog));
    // The root is one page, the folder three.
    assert_eq!(server.asked(), 6);
    assert_eq!(tree(&mirror).len(), 2501);
    for missing in ["0", "zz", "0001x"] {
        assert_eq!(mirror.lookup(folder, &name(missing)).expect_err("not there").kind(), ErrorKind::NotFound);
    }
    assert_eq!(server.asked(), 6, "known names need no request");
}

#[test]
fn the_first_names_of_a_long_folder_need_one_page() {
    let server = Server::new();
    for i in 0..5000 {
        server.make(ROOT, &format!("{i:04}"), NodeKind::File);
    }
    let mirror = mirror_of(&server);
    assert_eq!(mirror.list(ROOT, None, 64).expect("the folder is listed").len(), 64);
    assert_eq!(server.asked(), 2);
    assert_eq!(mirror.lookup(ROOT, &name("4999")).expect("node exists").name, Some(name("4999")));
    assert_eq!(mirror.list(ROOT, Some(&name("0063")), 900).expect("the folder is listed").len(), 900);
    assert_eq!(server.asked(), 3);
}

#[test]
fn changes_of_known_nodes_are_reported_once() {
    let server = Server::new();
    let folder = server.make(ROOT, "folder", NodeKind::Folder);
    let file = server.make(folder, "old", NodeKind::File);
    server.make(folder, "gone", NodeKind::File);
    let mirror = mirror_of(&server);
    tree(&mirror);
    let from = (folder, name("old"));
    let to = (ROOT, name("new"));
    server.run(Op::Rename { from, to, replace: Replace::Nothing }).expect("the change is committed");
    server
        .run(Op::Unlink { parent: folder, name: name("gone"), what: Unlink::File })
        .expect("the change is committed");
    let changes = follow(&mirror);
    assert!(changes.contains(&CatalogChange::Unnamed { parent: folder, name: name("old"), node: file }));
    assert!(changes.contains(&CatalogChange::Named { parent: ROOT, name: name("new"), node: file }));
    assert_eq!(tree(&mirror), tree(&server.catalog));
    assert_eq!(follow(&mirror), [], "no change is reported twice");
}

#[test]
fn deleted_files_can_be_found_while_they_are_open() {
    let server = Server::new();
    let file = server.make(ROOT, "file", NodeKind::File);
    let mirror = mirror_of(&server);
    tree(&mirror);
    server
        .run(Op::Unlink { parent: ROOT, name: name("file"), what: Unlink::File })
        .expect("the change is committed");
    follow(&mirror);
    assert_eq!(mirror.node(file).expect("the node is still known").nlink, 0);
}

/// Collects the changes that the drive above the mirror reports, while the last result lives.
fn listen(
    mirror: &Arc<Mirror>,
    server: &Arc<Server>,
) -> (Arc<Mutex<Vec<CatalogChange>>>, impl Sized + use<>) {
    let chunks = Arc::new(MemoryChunks::default());
    let clock = Clock::manual(Timestamp(1));
    let parts = DriveParts { chunks, catalog: mirror.clone(), clock, random: |bytes| bytes.fill(7) };
    let drive = Drive::open(parts, DriveSettings::default()).expect("the drive opens");
    let reported = Arc::new(Mutex::new(Vec::new()));
    let sink = reported.clone();
    let subscription = drive
        .subscribers()
        .subscribe(Box::new(move |event| sink.lock().extend_from_slice(event.changes)), None);
    let parts = SyncParts::new(drive, mirror.clone(), server.clone(), Actor::new(Door::Api, 0, 0, "larder"));
    (reported, (parts, subscription))
}

/// Purges deleted nodes.
fn purge(mirror: &Mirror) {
    let before = Timestamp(9);
    let interim_before = Timestamp(9);
    let done = commit(mirror, vec![Op::PurgeHistory { before, interim_before, limit: 9 }]);
    assert_eq!(done.expect("the history is purged").changes, []);
}

#[test]
fn listings_report_differences_from_earlier_lookups() {
    let server = Server::new();
    let seen = server.make(ROOT, "seen", NodeKind::File);
    let mirror = Arc::new(mirror_of(&server));
    let (reported, _drive) = listen(&mirror, &server);
    mirror.lookup(ROOT, &name("seen")).expect("node exists");
    mirror.lookup(ROOT, &name("missed")).expect_err("the name does not exist");
    assert_eq!(*reported.lock(), []);
    let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
    server.run(Op::SetAttrs { node: seen, attrs }).expect("the change is committed");
    let missed = server.make(ROOT, "missed", NodeKind::File);
    server.make(ROOT, "simply new", NodeKind::File);
    tree(&*mirror);
    let named = CatalogChange::Named { parent: ROOT, name: name("missed"), node: missed };
    assert_eq!(*reported.lock(), [named, CatalogChange::Attrs(seen)]);
    follow(&mirror);
    assert_eq!(tree(&*mirror), tree(&server.catalog));
}

#[test]
fn new_links_in_unlisted_folders_update_the_known_node() {
    let server = Server::new();
    let seen = server.make(ROOT, "seen", NodeKind::Folder);
    let other = server.make(ROOT, "other", NodeKind::Folder);
    let file = server.make(seen, "a", NodeKind::File);
    let mirror = mirror_of(&server);
    mirror.lookup(ROOT, &name("seen")).expect("node exists");
    mirror.lookup(seen, &name("a")).expect("node exists");
    server.run(Op::Link { node: file, parent: other, name: name("b") }).expect("the change is committed");
    let node = server.named(other, &name("b")).expect("server responds").map(Box::new);
    adopt(&mirror, RemoteChange::Name { parent: other, name: name("b"), node });
    assert_eq!(mirror.node(file).expect("the file is kept").nlink, 2);
}

#[test]
fn nodes_found_only_by_lookup_are_reconciled_too() {
    let server = Server::new();
    let folder = server.make(ROOT, "folder", NodeKind::Folder);
    server.make(folder, "goes", NodeKind::File);
    let mirror = mirror_of(&server);
    mirror.lookup(ROOT, &name("folder")).expect("node exists");
    mirror.lookup(folder, &name("goes")).expect("node exists");
    server
        .run(Op::Unlink { parent: folder, name: name("goes"), what: Unlink::File })
        .expect("the change is committed");
    compare(&mirror);
    assert_eq!(
        mirror.lookup(folder, &name("goes")).expect_err("the file is gone").kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn files_that_lost_all_names_are_deleted() {
    let server = Server::new();
    let file = server.make(ROOT, "a", NodeKind::File);
    server.run(Op::Link { node: file, parent: ROOT, name: name("b") }).expect("the change is committed");
    let mirror = mirror_of(&server);
    tree(&mirror);
    for gone in ["b", "a"] {
        server
            .run(Op::Unlink { parent: ROOT, name: name(gone), what: Unlink::File })
            .expect("the change is committed");
    }
    follow(&mirror);
    assert_eq!(mirror.node(file).expect("the node is in the history").nlink, 0);
    purge(&mirror);
    assert_eq!(mirror.node(file).expect_err("the file was purged").kind(), ErrorKind::NotFound);
}

#[test]
fn files_that_lose_their_newest_name_keep_the_others() {
    let server = Server::new();
    let file = server.make(ROOT, "a", NodeKind::File);
    for name_too in ["b", "z"] {
        server
            .run(Op::Link { node: file, parent: ROOT, name: name(name_too) })
            .expect("the change is committed");
    }
    let mirror = mirror_of(&server);
    tree(&mirror);
    for gone in ["z", "b"] {
        server
            .run(Op::Unlink { parent: ROOT, name: name(gone), what: Unlink::File })
            .expect("the change is committed");
    }
    compare(&mirror);
    assert_eq!(mirror.lookup(ROOT, &name("a")).expect("node exists").nlink, 1);
    assert_eq!(tree(&mirror), tree(&server.catalog));
    server
        .run(Op::Unlink { parent: ROOT, name: name("a"), what: Unlink::File })
        .expect("the change is committed");
    follow(&mirror);
    assert_eq!(mirror.node(file).expect("the node is in the history").nlink, 0);
}

#[test]
fn purged_folders_are_listed_again_when_they_return() {
    let server = Server::new();
    let there = server.make(ROOT, "there", NodeKind::Folder);
    let here = server.make(ROOT, "here", NodeKind::Folder);
    let folder = server.make(here, "folder", NodeKind::Folder);
    server.make(folder, "file", NodeKind::File);
    let mirror = mirror_of(&server);
    mirror.lookup(ROOT, &name("here")).expect("node exists");
    mirror.lookup(here, &name("folder")).expect("node exists");
    assert_eq!(mirror.list(folder, None, 9).expect("the folder is listed").len(), 1);
    let from = (here, name("folder"));
    let to = (there, name("folder"));
    server.run(Op::Rename { from, to, replace: Replace::Nothing }).expect("the change is committed");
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
        device.draft(ROOT, draft).expect("the draft is created");
        // The server's file has to wait while the device has a draft of that name.
        server.make(ROOT, draft, NodeKind::File);
    }
    follow(&device.mirror);
    for draft in ["first", "second"] {
        device.remove(ROOT, draft).expect("the name is removed");
    }
    server.is_cut_off.store(true, Ordering::Relaxed);
    let missing = device.mirror.lookup(ROOT, &name("other")).expect_err("it does not exist");
    assert_eq!((missing.kind(), tree(&device.mirror).len()), (ErrorKind::NotFound, 0));
    server.is_cut_off.store(false, Ordering::Relaxed);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn reconciling_replaces_an_expired_change_feed() {
    let server = Server::new();
    let folder = server.make(ROOT, "folder", NodeKind::Folder);
    let old = server.make(folder, "old", NodeKind::File);
    let mirror = mirror_of(&server);
    tree(&mirror);
    *server.forgotten.lock() = Some(mirror.cursor().expect("the cursor is readable"));
    server
        .run(Op::Unlink { parent: folder, name: name("old"), what: Unlink::File })
        .expect("the change is committed");
    server.make(folder, "new", NodeKind::File);
    server
        .run(Op::SetAttrs { node: folder, attrs: Attrs { mode: Some(0o700), ..Attrs::default() } })
        .expect("the change is committed");
    let error = mirror.follow(100).expect_err("the cursor is too old");
    assert_eq!(error.kind(), ErrorKind::Conflict);
    let changes = compare(&mirror);
    assert!(changes.contains(&CatalogChange::Unnamed { parent: folder, name: name("old"), node: old }));
    assert_eq!(tree(&mirror), tree(&server.catalog));
    assert_eq!(follow(&mirror), []);
}

#[test]
fn a_mirror_refuses_changes_while_its_user_may_only_read() {
    let server = Server::new();
    let device = Device::new(&server);
    let refusal = |text: &str| device.make(ROOT, text, Some(1)).err().map(|error| error.kind());
    assert_eq!(refusal("sent"), None);
    device.settle();
    server.is_read_only.store(true, Ordering::Relaxed);
    assert_eq!(refusal("kept"), None, "the server has refused nothing yet");
    device.mirror.check_permission();
    assert_eq!(refusal("refused"), Some(ErrorKind::ReadOnly));

    // A device can start without its server, and learns it later.
    let again = Device::over(device.backup(), &server);
    assert!(again.mirror.is_writable());
    follow(&again.mirror);
    assert!(!again.mirror.is_writable());

    server.is_read_only.store(false, Ordering::Relaxed);
    follow(&device.mirror);
    assert_eq!(refusal("new"), None);
}
