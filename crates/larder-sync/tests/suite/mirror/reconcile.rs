//! Tests that a conflict makes the mirror fetch only what the conflict has touched, and that a
//! reconciliation compares everything page by page.

use super::device::Device;
use super::{ROOT, name, tree};
use larder_core::{ErrorKind, NodeId, NodeKind, Result, Timestamp};
use larder_store::Op;
use larder_store::catalog::RawTable;
use larder_sync::{ResolveOptions, RetryStage};
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The number of folders in the device's mirror.
const FOLDERS: usize = 40;

/// Returns a device that needs reconciling, because its last folder has a name that the server does
/// not have. Its outbox has a conflict. The server lists one folder per request.
fn device_needing_reconcile() -> (Arc<Server>, Device, NodeId) {
    let server = Server::new();
    server.tree_page_entries.store(1, Ordering::Relaxed);
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "file", Some(0))
        .expect("file was created");
    one.settle();
    let mut last_folder = ROOT;
    for number in 0..FOLDERS {
        let text = format!("folder {number:02}");
        last_folder = server.create(ROOT, &text, NodeKind::Folder);
        server.create(last_folder, "kept", NodeKind::File);
        assert_eq!(two.lookup(ROOT, &text), last_folder);
        two.lookup(last_folder, "kept");
    }
    let gone = server.create(last_folder, "gone", NodeKind::File);
    let removed = server
        .lookup(last_folder, &name("gone"))
        .expect("server responds")
        .expect("node exists");
    server
        .run(Op::Unlink {
            parent: last_folder,
            name: name("gone"),
            mode: larder_store::catalog::Unlink::File,
        })
        .expect("the change is committed");
    two.settle();
    let stale = larder_device_proto::RemoteChange::Name {
        parent: last_folder,
        name: name("gone"),
        node: Some(Box::new(removed)),
    };
    super::apply_remote(&two.mirror, stale);
    assert_eq!(two.lookup(last_folder, "gone"), gone);
    two.lookup(ROOT, "file");
    one.write(file, 1).expect("the file is written");
    one.settle();
    two.write(file, 2).expect("the file is written");
    (server, two, last_folder)
}

fn needs_refresh(device: &Device) -> bool {
    device
        .mirror
        .store
        .needs_refresh()
        .expect("outbox is readable")
}

#[test]
fn a_conflict_lists_no_folder() {
    let (server, device, last_folder) = device_needing_reconcile();
    *server.after_listing.lock() = Some(Box::new(|_| panic!("a folder was listed")));
    device.settle();

    assert_eq!(
        device.mirror.conflicts().expect("records are read").len(),
        1
    );
    assert!(
        device
            .mirror
            .local()
            .lookup(last_folder, &name("gone"))
            .is_ok()
    );
}

#[test]
fn a_name_that_a_canceled_file_has_hidden_appears_after_a_restart() -> Result<()> {
    let server = Server::new();
    let device = Device::new(&server);
    tree(&device.mirror);
    device.create_node(ROOT, "file", Some(0))?;
    let theirs = server.create(ROOT, "file", NodeKind::File);
    device.follow();
    assert!(!needs_refresh(&device), "the name is still dirty");

    device.remove(ROOT, "file")?;
    let device = Device::with_index(device.backup(), &server);
    assert!(device.refresh_some());
    assert_eq!(
        device.mirror.local().lookup(ROOT, &name("file"))?.id,
        theirs
    );
    Ok(())
}

#[test]
fn a_folder_that_moves_between_a_rejection_and_its_merge_stays_visible() -> Result<()> {
    let server = Server::new();
    let [one, two] = [Device::new(&server), Device::new(&server)];
    tree(&two.mirror);
    one.create_node(ROOT, "old", None)?;
    one.settle();
    two.create_node(ROOT, "old", None)?;
    let entries = two.mirror.claim_from(0, 1)?;
    let (_, changes) = two
        .mirror
        .push(&entries)?
        .rejected
        .expect("the name is taken");

    one.rename((ROOT, "old"), (ROOT, "new"))?;
    one.settle();
    two.follow();
    let options = ResolveOptions {
        label: "conflict",
        recovery_folder: "Recovered",
        policy: two.policy,
        stage: RetryStage::Retry,
        at: Timestamp(1),
    };
    let merge = two.mirror.resolve(&entries[0], None, &changes, &options)?;
    two.mirror
        .rewrite(merge.expect("the folders are merged"), changes)?;

    two.settle();
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
    Ok(())
}

#[test]
fn a_lookup_finds_no_purged_file_in_a_recreated_folder() -> Result<()> {
    let server = Server::new();
    let device = Device::new(&server);
    let folder = device.create_node(ROOT, "folder", None)?;
    let edited = device.create_node(folder, "edited", Some(0))?;
    device.create_node(folder, "purged", Some(1))?;
    device.settle();

    device.write(edited, 2)?;
    server.remove(ROOT, "folder");
    server.purge(100);
    device.follow();
    device.settle();
    assert_eq!(device.lookup(folder, "edited"), edited);
    assert!(
        device
            .mirror
            .local()
            .lookup(folder, &name("purged"))
            .is_err()
    );
    Ok(())
}

/// Returns a device of an older build, whose whole tree is outdated, and its last folder.
fn device_with_outdated_tree() -> Result<(Arc<Server>, Device, NodeId)> {
    let (server, device, last_folder) = device_needing_reconcile();
    device.run(Op::SetRecord {
        table: RawTable::PushState,
        key: b"doubt".to_vec(),
        value: Some(b"{}".to_vec()),
    })?;
    let device = Device::with_index(device.backup(), &server);
    Ok((server, device, last_folder))
}

#[test]
fn an_update_wakes_the_pusher_while_items_are_outdated() -> Result<()> {
    let (server, device, _) = device_with_outdated_tree()?;
    let (sender, wakeups) = std::sync::mpsc::channel();
    device
        .mirror
        .set_queue_listener(Box::new(move || _ = sender.send(())));

    server.remove(ROOT, "file");
    device.follow();
    assert_eq!(wakeups.try_recv(), Ok(()));
    Ok(())
}

#[test]
fn refreshing_a_tree_completes_under_constant_writes() -> Result<()> {
    let (_server, device, last_folder) = device_with_outdated_tree()?;
    let mut rounds = 0;
    while needs_refresh(&device) {
        device.create_node(ROOT, &format!("new {rounds}"), Some(3))?;
        device.create_node(ROOT, &format!("more {rounds}"), Some(3))?;
        assert!(device.push(1));
        rounds += 1;
        assert!(rounds < 4 * FOLDERS, "refreshing never finishes");
        assert!(
            device.mirror.queue_state()?.len > 0,
            "the queue is never empty"
        );
    }
    assert!(rounds > FOLDERS / 2, "only {rounds} rounds");
    assert!(
        device
            .mirror
            .local()
            .lookup(last_folder, &name("gone"))
            .is_err()
    );
    Ok(())
}

#[test]
fn an_interrupted_refresh_resumes_where_it_stopped() -> Result<()> {
    let (server, device, last_folder) = device_with_outdated_tree()?;
    for _ in 0..FOLDERS / 2 {
        assert!(!device.refresh_some(), "more folders are left");
    }

    let device = Device::with_index(device.backup(), &server);
    let before = server.request_count();
    while !device.refresh_some() {}
    let requests = server.request_count() - before;
    assert!(requests <= FOLDERS / 2 + 4, "{requests} requests");
    assert!(
        device
            .mirror
            .local()
            .lookup(last_folder, &name("gone"))
            .is_err()
    );
    Ok(())
}

#[test]
fn reconciling_lists_many_folders_per_request() {
    let (server, device, last_folder) = device_needing_reconcile();
    server.tree_page_entries.store(4096, Ordering::Relaxed);
    let before = server.request_count();
    device
        .mirror
        .reconcile(|_| ())
        .expect("the mirror is reconciled");
    let requests = server.request_count() - before;
    assert!(requests < FOLDERS / 2, "{requests} requests");
    assert!(
        device
            .mirror
            .local()
            .lookup(last_folder, &name("gone"))
            .is_err()
    );
}

#[test]
fn a_damaged_folder_is_not_mistaken_for_a_missing_one() {
    let (server, device, last_folder) = device_needing_reconcile();
    server.tree_page_entries.store(4096, Ordering::Relaxed);
    *server.damaged_folder.lock() = Some(last_folder);
    let error = device
        .mirror
        .reconcile(|_| ())
        .expect_err("the folder cannot be listed");
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    *server.damaged_folder.lock() = None;
    device
        .mirror
        .reconcile(|_| ())
        .expect("the comparison resumes");
    assert!(
        device
            .mirror
            .local()
            .lookup(last_folder, &name("gone"))
            .is_err()
    );
}
