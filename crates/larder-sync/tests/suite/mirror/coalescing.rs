//! Tests outbox coalescing. Removing a file drops its earlier unsent changes, so that no content is
//! uploaded needlessly. A new file that is renamed is sent only under its final name.

use super::device::{Device, manifest_root};
use super::{ROOT, follow, name, tree};
use larder_core::{NodeId, NodeKind, QueuedEntry, Timestamp};
use larder_device_proto::PushRejection;
use larder_store::catalog::{Attrs, CatalogHistory, Location, OutboxStep, Removal, Replace};
use larder_store::{Catalog, Op};
use larder_sync::{ConflictPolicy, ResolveOptions, RetryStage};
use larder_testkit::Server;
use std::sync::Arc;

/// Returns a device with a file that has content 1 and is already on the server.
fn device() -> (Arc<Server>, Device, NodeId) {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    device.settle();
    (server, device, file)
}

fn queued(device: &Device) -> Vec<OutboxStep> {
    let entries: Vec<QueuedEntry> = device
        .mirror
        .store
        .queued(0, 100)
        .expect("outbox is readable");
    entries.into_iter().flat_map(|entry| entry.steps).collect()
}

/// Returns the queued steps that change names.
fn name_steps(device: &Device) -> Vec<OutboxStep> {
    queued(device)
        .into_iter()
        .filter(|step| !step.touched().names.is_empty())
        .collect()
}

fn location(text: &str) -> Location {
    (ROOT, name(text))
}

#[test]
fn content_of_removed_files_is_not_sent() {
    let (server, device, file) = device();
    let before = server.catalog.node(file).expect("node exists").version;
    device.write(file, 2).expect("the file is written");
    device.write(file, 3).expect("the file is written");
    device.remove(ROOT, "file").expect("the name is removed");
    let at = location("file");
    assert_eq!(
        queued(&device),
        [OutboxStep::Unlink {
            at,
            node: file,
            was: Some(manifest_root(1)),
            what: Removal::File
        }]
    );
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("the node is in the history")
            .version,
        before + 1,
        "only the removal was applied"
    );
}

#[test]
fn content_of_replaced_files_is_not_sent() {
    let (server, device, file) = device();
    let new = device
        .create_node(ROOT, "new", Some(5))
        .expect("file was created");
    device.write(file, 2).expect("the file is written");
    device
        .rename((ROOT, "new"), (ROOT, "file"))
        .expect("the file is renamed");
    let contents = queued(&device);
    let contents: Vec<NodeId> = contents
        .iter()
        .filter(|s| s.manifest_root().is_some())
        .map(|s| s.touched().nodes[0])
        .collect();
    assert!(!contents.contains(&file), "{contents:?}");
    device.settle();
    assert_eq!(
        server
            .catalog
            .lookup(ROOT, &name("file"))
            .expect("node exists")
            .id,
        new
    );
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("the node is in the history")
            .manifest_root(),
        Some(&manifest_root(1))
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn claimed_content_is_sent_before_the_removal() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    device
        .mirror
        .claim_from(0, 100)
        .expect("the entries are claimed");
    device.write(file, 3).expect("the file is written");
    device.remove(ROOT, "file").expect("the name is removed");
    assert_eq!(queued(&device).len(), 2);
    device.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("the node is in the history")
            .manifest_root(),
        Some(&manifest_root(2))
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn rejected_content_of_a_removed_file_is_kept() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    device
        .mirror
        .claim_from(0, 100)
        .expect("the entries are claimed");
    device.remove(ROOT, "file").expect("the name is removed");
    let root = manifest_root(5);
    let mtime = Timestamp(1);
    server
        .run(Op::SetContent {
            node: file,
            root,
            mtime,
            interim: None,
            base: None,
        })
        .expect("the change is committed");
    device.settle();
    assert_eq!(Vec::from_iter(device.contents()), [3, 6]);
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn undeleted_files_have_their_last_content() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    device.remove(ROOT, "file").expect("the name is removed");
    for is_sent in [false, true] {
        if is_sent {
            device
                .remove(ROOT, "file")
                .expect("the name is removed again");
            device.settle();
        }
        device
            .run(Op::Undelete {
                node: file,
                to: location("file"),
            })
            .expect("the change is committed");
        assert_eq!(
            device
                .mirror
                .node(file)
                .expect("node exists")
                .manifest_root(),
            Some(&manifest_root(2))
        );
    }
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
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn remote_move_wins_over_a_local_removal() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    device.remove(ROOT, "file").expect("the name is removed");
    let renamed = Op::Rename {
        from: location("file"),
        to: location("moved"),
        replace: Replace::Nothing,
    };
    server.run(renamed).expect("the change is committed");
    follow(&device.mirror);
    assert_eq!(
        device
            .mirror
            .lookup(ROOT, &name("moved"))
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(1))
    );
    device.settle();
    assert_eq!(
        device
            .mirror
            .lookup(ROOT, &name("moved"))
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(1))
    );
    let versions = device.mirror.versions(file).expect("there are versions");
    assert!(
        versions
            .iter()
            .any(|old| old.node.manifest_root() == Some(&manifest_root(2))),
        "{versions:?}"
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn temporary_files_are_not_sent() {
    let (server, device, _) = device();
    let temporary = device
        .create_node(ROOT, "passing", Some(2))
        .expect("file was created");
    device.write(temporary, 3).expect("the file is written");
    device.remove(ROOT, "passing").expect("the name is removed");
    assert!(
        queued(&device)
            .iter()
            .all(|step| !step.touched().nodes.contains(&temporary))
    );
    device.settle();
    assert!(
        server.catalog.node(temporary).is_err(),
        "the server never saw the file"
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn rejected_file_is_not_resent_after_its_removal() {
    let (server, device, _) = device();
    let temporary = device
        .create_node(ROOT, "part", Some(2))
        .expect("file was created");
    let claimed = device
        .mirror
        .claim_from(0, 9)
        .expect("the entry is claimed");
    device
        .rename((ROOT, "part"), (ROOT, "whole"))
        .expect("the file is renamed");
    device.remove(ROOT, "whole").expect("the name is removed");
    assert_eq!(
        device
            .mirror
            .claim_from(0, 9)
            .expect("all entries are claimed")
            .len(),
        3
    );
    device
        .mirror
        .reopen(&claimed[..1])
        .expect("the entry is reopened");
    assert!(
        queued(&device)
            .iter()
            .all(|step| !step.touched().nodes.contains(&temporary))
    );
    device.settle();
    assert!(
        server.catalog.node(temporary).is_err(),
        "the server never saw the file"
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn rejected_content_is_not_resent_after_the_file_is_removed() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    let claimed = device
        .mirror
        .claim_from(0, 9)
        .expect("the entry is claimed");
    device.remove(ROOT, "file").expect("the name is removed");
    assert_eq!(
        device
            .mirror
            .claim_from(0, 9)
            .expect("all entries are claimed")
            .len(),
        2
    );
    device
        .mirror
        .reopen(&claimed[..1])
        .expect("the entry is reopened");
    let removal = OutboxStep::Unlink {
        at: location("file"),
        node: file,
        was: Some(manifest_root(1)),
        what: Removal::File,
    };
    assert_eq!(queued(&device), [removal]);
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn many_temporary_files_leave_one_entry_for_their_folder() {
    let (server, device, file) = device();
    let attrs = Attrs {
        mode: Some(0o750),
        ..Attrs::default()
    };
    device
        .run(Op::SetAttrs { node: ROOT, attrs })
        .expect("the change is committed");
    for content in 2..50 {
        device
            .create_node(ROOT, "file-journal", Some(content))
            .expect("file was created");
        device.write(file, content).expect("the file is written");
        device
            .remove(ROOT, "file-journal")
            .expect("the name is removed");
    }
    let steps = queued(&device);
    let are_attrs: Vec<bool> = steps
        .iter()
        .map(|step| matches!(step, OutboxStep::Attrs { .. }))
        .collect();
    assert_eq!(
        are_attrs,
        [true, false, true],
        "mode, content and mtime, in this order: {steps:?}"
    );
    device.settle();
    assert_eq!(
        server.catalog.node(ROOT).expect("node exists").mode & 0o777,
        0o750
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn temporary_files_that_replaced_another_are_not_sent() {
    for is_replaced in [false, true] {
        let (server, device, file) = device();
        let temporary = device
            .create_node(ROOT, "part", Some(2))
            .expect("file was created");
        device
            .rename((ROOT, "part"), (ROOT, "whole"))
            .expect("the file is renamed");
        let attrs = Attrs {
            mode: Some(0o600),
            ..Attrs::default()
        };
        device
            .run(Op::SetAttrs {
                node: temporary,
                attrs,
            })
            .expect("the change is committed");
        device
            .rename((ROOT, "whole"), (ROOT, "file"))
            .expect("the rename replaces a synced file");
        if is_replaced {
            device
                .create_node(ROOT, "part", Some(4))
                .expect("file was created");
            device
                .rename((ROOT, "part"), (ROOT, "file"))
                .expect("the file is renamed");
        } else {
            device.remove(ROOT, "file").expect("the name is removed");
        }
        assert!(
            queued(&device)
                .iter()
                .all(|step| !step.touched().nodes.contains(&temporary))
        );
        device.settle();
        assert!(
            server.catalog.node(temporary).is_err(),
            "the server never saw the file"
        );
        assert_eq!(
            server
                .catalog
                .node(file)
                .expect("the node is in the history")
                .nlink,
            0
        );
        assert_eq!(
            server.catalog.lookup(ROOT, &name("file")).is_ok(),
            is_replaced
        );
        assert_eq!(tree(&server.catalog), tree(&device.mirror));
        assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
    }
}

#[test]
fn reordered_changes_of_one_device_do_not_conflict() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    device
        .run(Op::SetAttrs { node: file, attrs })
        .expect("an entry between the contents prevents coalescing");
    device.write(file, 3).expect("the file is written");
    let entries = device
        .mirror
        .claim_from(0, 9)
        .expect("the entry is claimed");
    let (rejection, changes) = device
        .mirror
        .push(&entries[2..])
        .expect("push succeeded")
        .rejected
        .expect("the server rejects an entry");
    let PushRejection::Failed(_, step) = rejection else {
        panic!("this server has every chunk")
    };
    for stage in [RetryStage::Retry, RetryStage::GiveUp, RetryStage::Recover] {
        let label = "conflict";
        let recovery_folder = "Recovered";
        let at = Timestamp(1);
        let options = ResolveOptions {
            label,
            recovery_folder,
            policy: ConflictPolicy::KeepBoth,
            stage,
            at,
        };
        assert!(
            device
                .mirror
                .resolve(&entries[2], step, &changes, &options)
                .expect("the rejection is examined")
                .is_none()
        );
    }
    assert_eq!(
        device
            .mirror
            .node(file)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(3))
    );
    device.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(3))
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn unchanged_attributes_are_not_sent() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    let before = device.mirror.node(file).expect("node exists");
    let attrs = Attrs {
        uid: Some(before.uid),
        gid: Some(before.gid),
        ..Attrs::default()
    };
    device
        .run(Op::SetAttrs { node: file, attrs })
        .expect("the change is committed");
    device.write(file, 3).expect("the entries coalesce");
    let content_step = OutboxStep::Content {
        node: file,
        was: Some(manifest_root(1)),
        head: manifest_root(3),
        mtime: Timestamp(1),
    };
    assert_eq!(queued(&device), [content_step]);
    assert!(
        device.mirror.node(file).expect("node exists").ctime > before.ctime,
        "POSIX requires a new ctime"
    );
    device
        .run(Op::SetAttrs {
            node: file,
            attrs: Attrs {
                uid: Some(77),
                ..attrs
            },
        })
        .expect("the change is committed");
    device.settle();
    assert_eq!(server.catalog.node(file).expect("node exists").uid, 77);
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn deferred_entries_coalesce_while_others_are_sent() {
    let (server, device, file) = device();
    device.write(file, 2).expect("the file is written");
    let other = device
        .create_node(ROOT, "other", Some(9))
        .expect("file was created");
    let touches_file = |entry: &QueuedEntry| entry.steps[0].touched().nodes == [file];
    let (deferred, others): (Vec<QueuedEntry>, Vec<QueuedEntry>) = device
        .mirror
        .store
        .queued(0, 100)
        .expect("outbox is readable")
        .into_iter()
        .partition(touches_file);
    assert_eq!((deferred.len(), others.is_empty()), (1, false));
    assert_eq!(
        device
            .mirror
            .claim(&others, &[deferred[0].number])
            .expect("the entries are claimed"),
        others
    );
    device.write(file, 3).expect("the entries coalesce");
    device.write(other, 8).expect("the write gets a new entry");
    let contents: Vec<OutboxStep> = queued(&device);
    let content_step = OutboxStep::Content {
        node: file,
        was: Some(manifest_root(1)),
        head: manifest_root(3),
        mtime: Timestamp(1),
    };
    assert_eq!(
        contents
            .iter()
            .filter(|step| **step == content_step)
            .count(),
        1,
        "{contents:?}"
    );
    // Nothing is coalesced into an entry that may have been sent.
    assert_eq!(
        device
            .mirror
            .claim_from(0, 100)
            .expect("the entry is claimed")
            .len(),
        3
    );
    device.write(file, 4).expect("the file is written");
    assert!(queued(&device).contains(&content_step));
    device.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(4))
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn new_files_are_created_under_their_final_name() {
    let (server, device, _) = device();
    let file = device
        .create_node(ROOT, "part", Some(2))
        .expect("file was created");
    // The folder is created after the file, and is also renamed.
    let folder = device
        .create_node(ROOT, "new folder", None)
        .expect("folder was created");
    device
        .rename((ROOT, "new folder"), (ROOT, "folder"))
        .expect("the folder is renamed");
    device
        .rename((ROOT, "part"), (folder, "half"))
        .expect("the file is moved");
    device.write(file, 3).expect("the file is written");
    device
        .rename((folder, "half"), (folder, "whole"))
        .expect("the file is renamed");
    let steps = name_steps(&device);
    let [
        OutboxStep::Create { at: one, .. },
        OutboxStep::Create { at: two, .. },
    ] = &steps[..]
    else {
        panic!("expected two creations: {steps:?}")
    };
    assert_eq!([one, two], [&location("folder"), &(folder, name("whole"))]);
    device.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("the file arrives")
            .manifest_root(),
        Some(&manifest_root(3))
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn renaming_a_folder_does_not_rewrite_the_creation_of_its_only_new_file() {
    let (server, device, _) = device();
    let folder = device
        .create_node(ROOT, "folder", None)
        .expect("folder was created");
    device.settle();
    device
        .create_node(folder, "new", Some(2))
        .expect("file was created");
    device
        .rename((ROOT, "folder"), (ROOT, "moved"))
        .expect("the folder is renamed");
    device.settle();
    assert_eq!(
        tree(&server.catalog).into_keys().collect::<Vec<_>>(),
        ["/file", "/moved", "/moved/new"]
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn new_content_is_sent_before_the_old_file_moves_away() {
    let (server, device, file) = device();
    device
        .create_node(ROOT, "part", Some(2))
        .expect("file was created");
    device
        .rename((ROOT, "file"), (ROOT, "file~"))
        .expect("the old file is renamed");
    device
        .rename((ROOT, "part"), (ROOT, "file"))
        .expect("the new file is renamed");
    let steps = name_steps(&device);
    let [
        OutboxStep::Create { .. },
        OutboxStep::Rename { node, .. },
        OutboxStep::Rename { .. },
    ] = &steps[..]
    else {
        panic!("expected a creation and two renames: {steps:?}")
    };
    assert_eq!(*node, file);
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn files_that_are_being_sent_are_renamed_afterwards() {
    let (server, device, _) = device();
    device
        .create_node(ROOT, "part", Some(2))
        .expect("file was created");
    device
        .mirror
        .claim_from(0, 9)
        .expect("the entry is claimed");
    device
        .rename((ROOT, "part"), (ROOT, "whole"))
        .expect("the file is renamed");
    let steps = name_steps(&device);
    assert!(
        matches!(
            steps[..],
            [OutboxStep::Create { .. }, OutboxStep::Rename { .. }]
        ),
        "{steps:?}"
    );
    device.settle();
    assert_eq!(
        tree(&server.catalog).into_keys().collect::<Vec<_>>(),
        ["/file", "/whole"]
    );
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
}

#[test]
fn a_file_that_is_replaced_twice_never_disappears() {
    let (server, device, file) = device();
    for content in [2, 3] {
        device
            .create_node(ROOT, "part", Some(content))
            .expect("file was created");
        device
            .rename((ROOT, "part"), (ROOT, "file"))
            .expect("the rename replaces a synced file");
    }
    let steps = name_steps(&device);
    let [
        OutboxStep::Create { .. },
        OutboxStep::Rename { to, over, .. },
    ] = &steps[..]
    else {
        panic!("expected a creation and a replacement: {steps:?}")
    };
    assert_eq!(
        (to, over),
        (&location("file"), &Some((file, Some(manifest_root(1)))))
    );
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn renaming_a_new_file_reveals_the_remote_file_it_hid() {
    let (server, device, _) = device();
    assert_eq!(tree(&device.mirror).len(), 1, "all names are known");
    device
        .create_node(ROOT, "part", Some(2))
        .expect("file was created");
    let theirs = server.create(ROOT, "part", NodeKind::File);
    follow(&device.mirror);
    device
        .rename((ROOT, "part"), (ROOT, "whole"))
        .expect("the file is renamed");
    assert!(device.refresh_some());
    assert_eq!(device.lookup(ROOT, "part"), theirs);
    device.settle();
    assert_eq!(tree(&server.catalog), tree(&device.mirror));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}
