//! Tests that after a rejection, the mirror is reconciled with the server page by page while local
//! changes continue.

use super::device::Device;
use super::{ROOT, name};
use larder_core::{ErrorKind, NodeId, NodeKind};
use larder_store::Op;
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The number of folders in the device's mirror.
const FOLDERS: usize = 40;

/// Returns a device that needs reconciling, because its last folder has a name that the server does
/// not have. The server lists one folder per request.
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

fn needs_reconcile(device: &Device) -> bool {
    device
        .mirror
        .queue_state()
        .expect("outbox is readable")
        .needs_reconcile
}

#[test]
fn a_reconciliation_that_the_feed_requests_wakes_the_pusher() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device
        .create_node(ROOT, "file", Some(0))
        .expect("file was created");
    device.settle();
    device.write(file, 1).expect("the file is written");
    let (sender, wakeups) = std::sync::mpsc::channel();
    device
        .mirror
        .set_queue_listener(Box::new(move || _ = sender.send(())));

    server.remove(ROOT, "file");
    device.follow();
    assert!(needs_reconcile(&device));
    assert_eq!(wakeups.try_recv(), Ok(()));
}

#[test]
fn reconciling_completes_under_constant_writes() {
    let (_server, device, last_folder) = device_needing_reconcile();
    let mut rounds = 0;
    while rounds == 0 || needs_reconcile(&device) {
        device
            .create_node(ROOT, &format!("new {rounds}"), Some(3))
            .expect("file was created");
        device
            .create_node(ROOT, &format!("more {rounds}"), Some(3))
            .expect("file was created");
        assert!(device.push(1));
        rounds += 1;
        assert!(rounds < 4 * FOLDERS, "reconciling never finishes");
        assert!(
            device.mirror.queue_state().expect("outbox is readable").len > 0,
            "the queue is never empty"
        );
    }
    assert!(
        rounds > FOLDERS / 2,
        "reconciling took several rounds: {rounds}"
    );
    assert!(
        device
            .mirror
            .local()
            .lookup(last_folder, &name("gone"))
            .is_err()
    );
}

#[test]
fn interrupted_reconciling_resumes_where_it_stopped() {
    let (server, device, last_folder) = device_needing_reconcile();
    device.push_all();
    while !device.reconcile_some() && server.request_count() == 0 {}
    let initial_requests = server.request_count();
    for _ in 0..FOLDERS / 2 {
        assert!(!device.reconcile_some(), "more folders are left");
    }
    let first_half_requests = server.request_count() - initial_requests;
    let device = Device::with_index(device.backup(), &server);
    let before = server.request_count();
    while !device.reconcile_some() {}
    let remaining_requests = server.request_count() - before;
    assert!(
        first_half_requests >= FOLDERS / 2 && remaining_requests <= FOLDERS / 2 + 4,
        "{first_half_requests} and {remaining_requests} requests"
    );
    assert!(!needs_reconcile(&device));
    assert!(
        device
            .mirror
            .local()
            .lookup(last_folder, &name("gone"))
            .is_err()
    );
}

#[test]
fn reconciling_lists_many_folders_per_request() {
    let (server, device, last_folder) = device_needing_reconcile();
    server.tree_page_entries.store(4096, Ordering::Relaxed);
    let before = server.request_count();
    device.settle();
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
