//! Tests devices that are restored from a backup whose outbox holds changes that the server has
//! since received. The backup has no record that they were sent.

use super::device::{Device, manifest_root};
use super::{ROOT, name, tree};
use larder_core::{ErrorCode, NodeKind, OpId};
use larder_store::Catalog;
use larder_store::catalog::CatalogFeed;
use larder_testkit::Server;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns a device restored from a backup that was taken just after it created `file` with
/// content 1. After the backup, the device wrote `later_content`, if given, and sent everything.
fn restored_device(server: &Arc<Server>, later_content: Option<u8>) -> Device {
    let device = Device::new(server);
    let file = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    let backup = device.backup();
    if let Some(content) = later_content {
        device.write(file, content).expect("the file is written");
    }
    device.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("the file arrives")
            .manifest_root(),
        Some(&manifest_root(later_content.unwrap_or(1)))
    );
    Device::with_index(backup, server)
}

#[test]
fn changes_after_a_restore_are_not_mistaken_for_duplicates() {
    let server = Server::new();
    let device = restored_device(&server, None);
    let file = device.lookup(ROOT, "file");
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
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn files_deleted_after_a_restore_stay_deleted() {
    let server = Server::new();
    let device = restored_device(&server, None);
    device.remove(ROOT, "file").expect("the name is removed");
    device.settle();
    assert!(
        server.catalog.lookup(ROOT, &name("file")).is_err(),
        "the server has deleted it, too"
    );
    assert_eq!(tree(&device.mirror).len(), 0);
}

#[test]
fn restored_device_does_not_overwrite_its_later_uploads() {
    let server = Server::new();
    let device = restored_device(&server, Some(3));
    device
        .write(device.lookup(ROOT, "file"), 2)
        .expect("the file is written");
    device.settle();
    assert_eq!(
        device.contents(),
        BTreeSet::from([3, 4]),
        "each size is the content number plus one"
    );
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(
        device
            .mirror
            .conflicts()
            .expect("records are readable")
            .len(),
        1
    );
}

#[test]
fn draft_cleanup_after_a_restore_does_not_reuse_op_ids() {
    let server = Server::new();
    let device = Device::new(&server);
    device
        .create_draft(ROOT, "draft")
        .expect("the draft is created");
    let backup = device.backup();
    device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    let ids = |device: &Device| -> Vec<OpId> {
        let queued = device.mirror.claim_from(0, 9).expect("outbox is readable");
        queued.into_iter().map(|entry| entry.op_id).collect()
    };
    let used = ids(&device);
    // On startup, the device removes the draft and queues the new mtime of its folder.
    let added = ids(&Device::with_index(backup, &server));
    assert_eq!(added.len(), 1);
    assert!(
        !used.contains(&added[0]),
        "the server would ignore {added:?} after {used:?}"
    );
}

#[test]
fn entries_coalesce_again_after_a_rejection() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    let device = Device::with_index(device.backup(), &server);
    device.write(file, 2).expect("the file is written");
    let device = Device::with_index(device.backup(), &server);
    device.write(file, 3).expect("the file is written");
    let len = || device.mirror.queue_state().expect("outbox is readable").len;
    assert_eq!(len(), 3, "the server may have the first two contents");
    let first = device.mirror.claim_from(0, 1).expect("outbox is readable");
    device
        .mirror
        .reopen(&first[..1])
        .expect("the entry is reopened");
    assert_eq!(len(), 1, "the server has none of them");
    device.write(file, 4).expect("the file is written");
    assert_eq!(len(), 1);
    device.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(4))
    );
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn device_notices_that_the_state_from_a_rejection_was_lost() -> larder_core::Result<()> {
    let server = Server::new();
    let device = Device::new(&server);
    device.create_node(ROOT, "file", Some(1))?;
    server.create(ROOT, "file", NodeKind::File);

    *server.lost_cursor.lock() = Some(server.catalog.latest_cursor()?);
    let pushed = device.mirror.push(&device.mirror.claim_from(0, 1)?)?;
    assert_eq!(pushed.applied, 0);

    server.create(ROOT, "after the restore", NodeKind::File);
    let error = device.mirror.follow(99).expect_err("the state is lost");
    assert_eq!(error.code(), ErrorCode::ServerRestored);
    Ok(())
}
