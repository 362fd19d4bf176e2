//! Tests timestamps when a device and its server have different clocks. Pushing a change never
//! alters a time that stat(2) reports, and all devices see the same times.

use super::convergence::{Step, apply_step, step};
use super::device::{Device, manifest_root};
use super::{ROOT, follow, name, tree};
use larder_core::{ErrorKind, HOUR_NS, NodeContent, NodeId, NodeKind, Timestamp};
use larder_device_proto::PushRejection;
use larder_store::catalog::{
    Attrs, CatalogFeed, CatalogHistory, MAX_CLOCK_SKEW_NS, NewNode, Unlink, entries_to_ops,
};
use larder_store::{Catalog, Commit, Durability, Op};
use larder_sync::{ResolveOptions, RetryStage};
use larder_testkit::Server;
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Returns the mtime and ctime of every node in a catalog, by path.
fn times(catalog: &dyn Catalog) -> BTreeMap<String, (Timestamp, Timestamp)> {
    let root = catalog.node(ROOT).expect("the root exists");
    let mut times: BTreeMap<_, _> = tree(catalog)
        .into_iter()
        .map(|(path, entry)| (path, (entry.node.mtime, entry.node.ctime)))
        .collect();
    times.insert("/".into(), (root.mtime, root.ctime));
    times
}

/// Returns a server with a folder, and a device whose clock is offset from the server's by
/// `offset`.
fn with_clock_skew(offset: i64) -> (Arc<Server>, Device, NodeId) {
    let server = Server::new();
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    let device = Device::new(&server);
    device.clock.store(offset, Ordering::Relaxed);
    assert_eq!(device.lookup(ROOT, "folder"), folder);
    (server, device, folder)
}

#[test]
fn sending_a_change_keeps_all_times() {
    // The device's clock is an hour behind the server's, an hour ahead of it, or just within the
    // skew that a server accepts.
    for offset in [
        -3_600_000_000_000,
        3_600_000_000_000,
        MAX_CLOCK_SKEW_NS - 1000,
    ] {
        let (server, device, folder) = with_clock_skew(offset);
        let file = device
            .create_node(folder, "file", Some(1))
            .expect("file was created");
        let set = Attrs {
            mtime: Some(Timestamp(981_000_000)),
            ..Attrs::default()
        };
        device
            .run(Op::SetAttrs {
                node: folder,
                attrs: set,
            })
            .expect("the change is committed");
        device.push_all();
        device.write(file, 2).expect("the file is written");
        device
            .create_node(folder, "folder", None)
            .expect("folder was created");
        device
            .rename((folder, "file"), (ROOT, "file"))
            .expect("the file is renamed");
        device
            .run(Op::Link {
                node: file,
                parent: folder,
                name: name("other"),
            })
            .expect("the change is committed");
        device.remove(ROOT, "file").expect("the name is removed");
        let before = times(&device.mirror);
        device.settle();
        assert_eq!(times(&device.mirror), before, "{offset}");
        assert_eq!(times(&server.catalog), before, "{offset}");
        let other = Device::new(&server);
        tree(&other.mirror);
        assert_eq!(times(&other.mirror), before, "{offset}, another device");
    }
}

#[test]
fn the_time_of_an_unlink_does_not_replace_a_later_ctime() {
    // With one of these offsets, the unlink has the same time as the server's commit.
    for offset in 0..4 {
        let (server, device, folder) = with_clock_skew(offset);
        let file = device
            .create_node(ROOT, "first", Some(1))
            .expect("file was created");
        device
            .run(Op::Link {
                node: file,
                parent: ROOT,
                name: name("second"),
            })
            .expect("the link is created");
        device.remove(ROOT, "first").expect("the name is removed");
        device
            .create_node(folder, "other", Some(2))
            .expect("file was created");
        device
            .rename((ROOT, "second"), (folder, "third"))
            .expect("the file is renamed");
        let before = times(&device.mirror);
        device.settle();
        assert_eq!(times(&server.catalog), before, "{offset}");
    }
}

#[test]
fn own_changes_are_not_reported_back() {
    let (_, device, folder) = with_clock_skew(1_000_000);
    let file = device
        .create_node(folder, "file", Some(1))
        .expect("file was created");
    device.write(file, 2).expect("the file is written");
    let before = device
        .mirror
        .latest_cursor()
        .expect("the feed has a position");
    let entries = device.mirror.claim_from(0, 9).expect("outbox is readable");
    device.mirror.push(&entries).expect("push succeeded");
    follow(&device.mirror);
    assert_eq!(
        device
            .mirror
            .changes(&before, 9)
            .expect("the feed is readable")
            .0,
        []
    );
}

/// Creates a draft, as a mount does when it starts writing a file.
fn create_draft(device: &Device, parent: NodeId, text: &str) -> NodeId {
    let id = device.mirror.new_id().expect("an id is reserved");
    let content = NodeContent::File(manifest_root(1));
    let node = NewNode {
        id,
        kind: NodeKind::File,
        mode: 0o644,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: true,
    };
    device
        .run(Op::Create {
            parent,
            name: name(text),
            node: Box::new(node),
        })
        .expect("node was created");
    id
}

#[test]
fn folders_keep_their_times_while_drafts_are_written() {
    for offset in [-3_600_000_000_000, 3_600_000_000_000] {
        let (server, device, folder) = with_clock_skew(offset);
        let one = create_draft(&device, folder, "one");
        let two = create_draft(&device, folder, "two");
        device.write(two, 2).expect("the file is published");
        let entries = device.mirror.claim_from(0, 9).expect("outbox is readable");
        // The next file is started while the first one is being sent.
        create_draft(&device, folder, "three");
        device.mirror.push(&entries).expect("push succeeded");
        let before = device.mirror.node(folder).expect("node exists");
        follow(&device.mirror);
        let after = device.mirror.node(folder).expect("node exists");
        assert_eq!(
            (after.mtime, after.ctime),
            (before.mtime, before.ctime),
            "{offset}"
        );
        device.write(one, 3).expect("the file is published");
        let before = times(&device.mirror);
        device.settle();
        assert_eq!(times(&device.mirror), before, "{offset}");
        let remote = server.catalog.node(folder).expect("node exists");
        assert_eq!((remote.mtime, remote.ctime), before["/folder"], "{offset}");
    }
}

#[test]
fn publishing_a_draft_bumps_a_folder_time_set_by_another_client() {
    let (server, device, folder) = with_clock_skew(HOUR_NS);
    let draft = create_draft(&device, folder, "draft");
    server.create(folder, "other", NodeKind::File);
    follow(&device.mirror);
    let seen = server.catalog.node(folder).expect("node exists");
    device.write(draft, 2).expect("the file is published");
    let before = times(&device.mirror);
    device.settle();
    let after = server.catalog.node(folder).expect("node exists");
    assert!(
        after.mtime != seen.mtime && after.ctime != seen.ctime,
        "applications on the server see a change"
    );
    assert_eq!(times(&device.mirror), before);
    assert_eq!(times(&server.catalog), before);
}

#[test]
fn discarded_drafts_leave_the_same_folder_times_everywhere() {
    let (server, device, folder) = with_clock_skew(3_600_000_000_000);
    create_draft(&device, folder, "removed");
    device
        .remove(folder, "removed")
        .expect("the name is removed");
    let before = times(&device.mirror);
    device.settle();
    assert_eq!(times(&device.mirror), before);
    assert_eq!(times(&server.catalog), before);
    // A crash discards drafts.
    create_draft(&device, folder, "lost");
    let device = Device::with_index(device.backup(), &server);
    assert_eq!(
        device
            .mirror
            .lookup(folder, &name("lost"))
            .expect_err("the draft is lost")
            .kind(),
        ErrorKind::NotFound
    );
    device.settle();
    assert_eq!(times(&device.mirror), times(&server.catalog));
}

#[test]
fn folders_changed_by_two_devices_get_a_new_time() {
    // If the folder kept the last device's timestamp, that device would not notice the other
    // device's change.
    let (server, one, folder) = with_clock_skew(5_000_000);
    let two = Device::new(&server);
    two.clock.store(-5_000_000, Ordering::Relaxed);
    for device in [&one, &two] {
        assert_eq!(device.lookup(ROOT, "folder"), folder);
    }
    one.create_node(folder, "one", None)
        .expect("folder was created");
    two.create_node(folder, "two", None)
        .expect("folder was created");
    let seen = [&one, &two].map(|device| device.mirror.node(folder).expect("node exists"));
    one.settle();
    two.settle();
    one.settle();
    for (device, seen) in [&one, &two].into_iter().zip(seen) {
        let after = device.mirror.node(folder).expect("node exists");
        assert!(
            after.mtime != seen.mtime && after.ctime != seen.ctime,
            "{after:?}"
        );
    }
    assert_eq!(times(&one.mirror), times(&two.mirror));
}

#[test]
fn servers_reject_times_days_ahead_but_devices_keep_them() {
    let (server, device, folder) = with_clock_skew(MAX_CLOCK_SKEW_NS + 1_000_000);
    let file = device
        .create_node(folder, "file", Some(1))
        .expect("file was created");
    let before = times(&device.mirror);
    device.settle();
    let remote = server.catalog.node(folder).expect("node exists");
    assert!(remote.ctime.0 < 1000 && remote.mtime.0 < 1000, "{remote:?}");
    assert_eq!(times(&device.mirror), before);
    // Later changes by other clients get the server's time.
    server
        .run(Op::SetAttrs {
            node: file,
            attrs: Attrs {
                mode: Some(0o600),
                ..Attrs::default()
            },
        })
        .expect("the change is committed");
    follow(&device.mirror);
    let ctime_in = |catalog: &dyn Catalog| catalog.node(file).expect("node exists").ctime;
    assert_eq!(ctime_in(&device.mirror), ctime_in(&server.catalog));
}

#[test]
fn history_uses_the_server_clock() {
    let (server, device, folder) = with_clock_skew(3_600_000_000_000);
    let file = device
        .create_node(folder, "file", Some(1))
        .expect("file was created");
    device.push_all();
    device.write(file, 2).expect("the file is written");
    device.push_all();
    device.remove(folder, "file").expect("the name is removed");
    device.settle();
    assert!(
        server.catalog.versions(file).expect("there are versions")[0]
            .ended_at
            .0
            < 1000
    );
    assert!(
        server
            .catalog
            .deleted(folder, None)
            .expect("the history is readable")[0]
            .at
            .0
            < 1000
    );
}

#[test]
fn recreated_folders_get_the_server_times() {
    let (server, device, folder) = with_clock_skew(3_600_000_000_000);
    let first = server.catalog.node(folder).expect("node exists").ctime;
    device
        .create_node(folder, "file", Some(1))
        .expect("file was created");
    device
        .run(Op::Unlink {
            parent: ROOT,
            name: name("folder"),
            mode: Unlink::Tree,
        })
        .expect("the change is committed");
    device.settle();
    let before = Timestamp(i64::MAX);
    server
        .run(Op::PurgeHistory {
            before,
            interim_before: before,
            limit: 100,
        })
        .expect("the change is committed");
    // The folder is recreated by a device that has received no changes since.
    let node = Box::new(NewNode {
        id: folder,
        kind: NodeKind::Folder,
        mode: 0o755,
        uid: 1,
        gid: 2,
        content: NodeContent::None,
        mtime: None,
        draft: false,
    });
    let ops = vec![Op::Create {
        parent: ROOT,
        name: name("folder"),
        node,
    }];
    server
        .catalog
        .commit(Commit {
            at: first,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        })
        .expect("node was created");
    follow(&device.mirror);
    assert_eq!(times(&device.mirror)["/folder"], (first, first));
}

/// Pushes the first entry, which the server rejects, and moves the node that the entry restores
/// into the recovery folder, as a device does after too many rejections.
fn recover(device: &Device) {
    let entries = device.mirror.claim_from(0, 1).expect("outbox is readable");
    let (rejection, changes) = device
        .mirror
        .push(&entries)
        .expect("push succeeded")
        .rejected
        .expect("the server rejects an entry");
    let PushRejection::Failed(_, step) = rejection else {
        panic!("this server has every chunk")
    };
    let options = ResolveOptions {
        label: "conflict",
        recovery_folder: "Recovered",
        policy: device.policy,
        stage: RetryStage::Recover,
        at: Timestamp(1),
    };
    let rewrite = device
        .mirror
        .resolve(&entries[0], step, &changes, &options)
        .expect("the rejection is resolved")
        .expect("the change is recovered");
    device
        .mirror
        .rewrite(rewrite, changes)
        .expect("the entry is rewritten");
}

#[test]
fn recovering_a_folder_preserves_its_file_times() {
    let (server, device, folder) = with_clock_skew(HOUR_NS);
    let file = server.create(folder, "file", NodeKind::File);
    assert_eq!(device.lookup(folder, "file"), file);
    // The server deletes the folder and gives its name to a new one, while the device restores the
    // old folder.
    server
        .run(Op::Unlink {
            parent: ROOT,
            name: name("folder"),
            mode: Unlink::Tree,
        })
        .expect("the change is committed");
    follow(&device.mirror);
    device
        .run(Op::Undelete {
            node: folder,
            to: (ROOT, name("folder")),
        })
        .expect("the folder is restored");
    server.create(ROOT, "folder", NodeKind::Folder);
    recover(&device);
    let ctime_in = |catalog: &dyn Catalog| catalog.node(file).expect("node exists").ctime;
    assert_eq!(
        ctime_in(&device.mirror),
        ctime_in(&server.catalog),
        "the file is in the local recovery folder"
    );
    // The folder is restored on the server before the device has sent its changes.
    server
        .run(Op::Undelete {
            node: folder,
            to: (ROOT, name("back")),
        })
        .expect("the folder is restored");
    follow(&device.mirror);
    device.settle();
    assert_eq!(device.lookup(folder, "file"), file);
    assert_eq!(times(&device.mirror), times(&server.catalog));
}

#[test]
fn times_of_unchanged_nodes_are_ignored() {
    let (server, _, folder) = with_clock_skew(0);
    let other = server.create(ROOT, "other", NodeKind::Folder);
    let before = server.catalog.node(other).expect("node exists");
    let times = |node| larder_store::catalog::NodeTimes {
        node,
        base_ctime: Some(before.ctime),
        mtime: Some(Timestamp(77)),
        ctime: Timestamp(77),
    };
    let attrs = Attrs {
        mode: Some(0o700),
        ..Attrs::default()
    };
    let steps = vec![larder_store::catalog::OutboxStep::Attrs {
        node: folder,
        attrs,
    }];
    let op_id = larder_core::OpId(1);
    let entry = larder_store::catalog::OutboxEntry {
        op_id,
        steps,
        times: vec![times(other), times(folder)],
        name_changes: Vec::new(),
    };
    let ops = entries_to_ops(&[entry]);
    let commit = Commit {
        at: Timestamp(50),
        op_id: None,
        preconditions: vec![],
        ops,
        durability: Durability::Process,
    };
    server
        .catalog
        .commit(commit)
        .expect("the entry is committed");
    assert_eq!(server.catalog.node(other).expect("node exists"), before);
    let changed = server.catalog.node(folder).expect("node exists");
    assert_eq!(changed.ctime, Timestamp(50), "the device saw another ctime");
    server
        .run(Op::Unlink {
            parent: ROOT,
            name: name("other"),
            mode: Unlink::Tree,
        })
        .expect("the change is committed");
}

proptest! {
    #![proptest_config(property_config(64))]

    #[test]
    fn syncing_a_single_device_preserves_all_times(
        offset in prop_oneof![Just(-HOUR_NS), Just(1), Just(HOUR_NS), Just(48 * HOUR_NS)],
        steps in proptest::collection::vec(step(1), 1..40),
    ) {
        let (server, device, _) = with_clock_skew(offset);
        tree(&device.mirror);
        for (content, (_, step)) in steps.iter().enumerate() {
            let is_sync_step = matches!(step, Step::Push { .. } | Step::Follow { .. });
            let before = times(&device.mirror);
            // Impossible actions fail and change nothing.
            let _ = apply_step(&device, step, content as u8);
            if is_sync_step {
                prop_assert_eq!(times(&device.mirror), before, "{:?}", step);
            }
        }
        let before = times(&device.mirror);
        device.settle();
        prop_assert_eq!(&times(&device.mirror), &before);
        // A server rejects times that are far ahead of its own.
        if offset <= 24 * HOUR_NS {
            prop_assert_eq!(&times(&server.catalog), &before);
        }
    }
}

#[test]
fn setting_unchanged_attributes_changes_only_the_local_ctime() {
    let (server, one, _) = with_clock_skew(HOUR_NS);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    one.settle();
    two.settle();
    assert_eq!(two.lookup(ROOT, "file"), file);
    let before = one.mirror.node(file).expect("node exists");
    // SQLite does this whenever it opens a file.
    for _ in 0..5 {
        let attrs = Attrs {
            mode: Some(before.mode),
            ..Attrs::default()
        };
        one.run(Op::SetAttrs { node: file, attrs })
            .expect("the change is committed");
    }
    assert!(one.mirror.node(file).expect("node exists").ctime > before.ctime);
    assert_eq!(one.mirror.queue_state().expect("outbox is readable").len, 0);
    // Later versions from the server still count as newer.
    two.write(file, 2).expect("the file is written");
    two.settle();
    one.settle();
    assert_eq!(
        one.mirror.node(file).expect("node exists").manifest_root(),
        Some(&manifest_root(2))
    );
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(2))
    );
}

#[test]
fn reviving_a_file_restored_elsewhere_changes_no_times() {
    let (server, device, folder) = with_clock_skew(HOUR_NS);
    let file = server.create(folder, "file", NodeKind::File);
    assert_eq!(device.lookup(folder, "file"), file);
    server.remove(folder, "file");
    follow(&device.mirror);
    // An application still has the file open and writes to it, so this device revives the file. The
    // server has already restored it at another path, and changes nothing.
    device
        .run(Op::Revive {
            node: file,
            to: (folder, name("file")),
        })
        .expect("the file is restored");
    server
        .run(Op::Undelete {
            node: file,
            to: (ROOT, name("file")),
        })
        .expect("the file is restored");
    device.settle();
    assert_eq!(times(&device.mirror), times(&server.catalog));
}
