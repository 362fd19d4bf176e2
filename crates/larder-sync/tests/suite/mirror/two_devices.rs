//! Tests in which two devices and the server change the same tree, with and without syncing in
//! between.

use super::device::{Device, manifest_root};
use super::{ROOT, follow, name, reconcile, tree};
use larder_core::{ErrorKind, ManifestRoot, NodeContent, NodeKind};
use larder_store::catalog::{Attrs, CatalogHistory, NewNode, Replace, Unlink, XattrMode};
use larder_store::{Catalog, Op};
use larder_sync::ConflictPolicy;
use larder_testkit::Server;
use std::collections::BTreeSet;

fn names(catalog: &dyn Catalog) -> Vec<String> {
    tree(catalog).into_keys().collect()
}

#[test]
fn local_changes_reach_the_server() {
    let server = Server::new();
    let device = Device::new(&server);
    let folder = device
        .create_node(ROOT, "folder", None)
        .expect("folder was created");
    let file = device
        .create_node(folder, "file", Some(1))
        .expect("file was created");
    device.write(file, 2).expect("the file is written");
    device
        .rename((folder, "file"), (ROOT, "moved"))
        .expect("the file is renamed");
    assert_eq!(names(&device.mirror), ["/folder", "/moved"]);
    device.settle();
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("the file arrives")
            .manifest_root(),
        Some(&manifest_root(2))
    );
    assert_eq!(
        device.mirror.queue_state().expect("outbox is readable").len,
        0
    );
}

#[test]
fn coalesced_changes_are_sent_once() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    for content in 2..9 {
        device.write(file, content).expect("the file is written");
    }
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    device
        .run(Op::SetAttrs { node: file, attrs })
        .expect("the change is committed");
    assert_eq!(
        device.mirror.queue_state().expect("outbox is readable").len,
        1
    );
    device
        .create_node(ROOT, "passing", Some(1))
        .expect("file was created");
    device.remove(ROOT, "passing").expect("the name is removed");
    // A file that was never sent leaves only the folder's mtime change in the outbox.
    assert_eq!(
        device.mirror.queue_state().expect("outbox is readable").len,
        2
    );
    device.settle();
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(
        server.catalog.node(file).expect("the file arrives").mode,
        0o600
    );
}

#[test]
fn both_contents_survive_when_two_devices_write_a_file() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "file.txt", Some(0))
        .expect("file was created");
    one.settle();
    assert_eq!(two.lookup(ROOT, "file.txt"), file);
    one.write(file, 1).expect("the file is written");
    two.write(file, 2).expect("the file is written");
    for device in [&one, &two, &one] {
        device.settle();
    }
    assert_eq!(
        names(&server.catalog),
        ["/file (conflict).txt", "/file.txt"]
    );
    for device in [&one, &two] {
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
        assert_eq!(device.contents(), BTreeSet::from([2, 3]));
    }
}

#[test]
fn both_files_survive_when_two_devices_create_the_same_name() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    for (device, content) in [(&one, 1), (&two, 2)] {
        let file = device
            .create_node(ROOT, "name", Some(content))
            .expect("file was created");
        // Later changes refer to the same file, whatever name it ends up with.
        device
            .rename((ROOT, "name"), (ROOT, "other"))
            .expect("the file is renamed");
        device
            .rename((ROOT, "other"), (ROOT, "name"))
            .expect("the file is renamed");
        device
            .write(file, content + 2)
            .expect("the file is written");
    }
    for device in [&one, &two, &one] {
        device.settle();
    }
    assert_eq!(names(&server.catalog), ["/name", "/name (conflict)"]);
    assert_eq!(two.contents(), BTreeSet::from([4, 5]));
    assert_eq!(tree(&one.mirror), tree(&two.mirror));
}

#[test]
fn same_named_folders_from_two_devices_merge() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    for (device, text) in [(&one, "from one"), (&two, "from two")] {
        let folder = device
            .create_node(ROOT, "photographs", None)
            .expect("folder was created");
        let subfolder = device
            .create_node(folder, "2026", None)
            .expect("folder was created");
        device
            .create_node(subfolder, text, Some(1))
            .expect("file was created");
        device
            .rename((subfolder, text), (folder, text))
            .expect("the file is renamed");
    }
    for device in [&one, &two, &one] {
        device.settle();
    }
    let expected = [
        "/photographs",
        "/photographs/2026",
        "/photographs/from one",
        "/photographs/from two",
    ];
    assert_eq!(names(&server.catalog), expected);
    assert_eq!(tree(&one.mirror), tree(&server.catalog));
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
}

#[test]
fn local_writes_survive_a_removal_on_the_server() {
    let server = Server::new();
    let device = Device::new(&server);
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    let file = server.create(folder, "file", NodeKind::File);
    assert_eq!(device.lookup(device.lookup(ROOT, "folder"), "file"), file);
    device.write(file, 1).expect("the file is written");
    device
        .create_node(folder, "new", Some(2))
        .expect("file was created");
    server
        .run(Op::Unlink {
            parent: ROOT,
            name: name("folder"),
            mode: Unlink::Tree,
        })
        .expect("the change is committed");
    follow(&device.mirror);
    device.settle();
    assert_eq!(
        names(&server.catalog),
        ["/folder", "/folder/file", "/folder/new"]
    );
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn writes_deep_in_a_removed_tree_restore_its_folders() {
    let server = Server::new();
    let device = Device::new(&server);
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    let subfolder = server.create(folder, "below", NodeKind::Folder);
    let file = server.create(subfolder, "file", NodeKind::File);
    assert_eq!(tree(&device.mirror).len(), 3);
    device.write(file, 1).expect("the file is written");
    server
        .run(Op::Unlink {
            parent: ROOT,
            name: name("folder"),
            mode: Unlink::Tree,
        })
        .expect("the change is committed");
    device.settle();
    assert_eq!(
        names(&server.catalog),
        ["/folder", "/folder/below", "/folder/below/file"]
    );
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn server_writes_survive_a_local_removal() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "file", Some(0))
        .expect("file was created");
    one.settle();
    assert_eq!(two.lookup(ROOT, "file"), file);
    two.remove(ROOT, "file").expect("the name is removed");
    one.write(file, 1).expect("the file is written");
    one.settle();
    two.settle();
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
    assert_eq!(two.contents(), BTreeSet::from([2]));
}

#[test]
fn rejected_entries_do_not_block_others() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    let set = |value: Option<&[u8]>| Op::SetXattr {
        node: file,
        name: b"user.colour".to_vec(),
        value: value.map(<[u8]>::to_vec),
        mode: XattrMode::Any,
    };
    device
        .run(set(Some(b"green")))
        .expect("the change is committed");
    device.settle();
    // Both sides remove the same attribute, so the second removal finds nothing.
    server.run(set(None)).expect("the change is committed");
    device.run(set(None)).expect("the change is committed");
    device.write(file, 2).expect("the file is written");
    device.settle();
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.contents(), BTreeSet::from([3]));
}

#[test]
fn entries_in_flight_do_not_change() {
    let server = Server::new();
    let device = Device::new(&server);
    device
        .create_node(ROOT, "passing", Some(1))
        .expect("file was created");
    let written = device
        .create_node(ROOT, "written", Some(1))
        .expect("file was created");
    let entries = device.mirror.claim_from(0, 9).expect("outbox is readable");
    device.remove(ROOT, "passing").expect("the name is removed");
    device.write(written, 2).expect("the file is written");
    assert_eq!(
        device
            .mirror
            .push(&entries)
            .expect("push succeeded")
            .applied,
        2
    );
    device.settle();
    assert_eq!(names(&server.catalog), ["/written"]);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.contents(), BTreeSet::from([3]));
}

#[test]
fn older_server_changes_do_not_undo_local_ones() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = server.create(ROOT, "file", NodeKind::File);
    assert_eq!(device.lookup(ROOT, "file"), file);
    let from = (ROOT, name("file"));
    let to = (ROOT, name("renamed there"));
    device.write(file, 7).expect("the file is written");
    server
        .run(Op::Rename {
            from,
            to,
            replace: Replace::Nothing,
        })
        .expect("the change is committed");
    follow(&device.mirror);
    assert_eq!(names(&device.mirror), ["/renamed there"]);
    assert_eq!(
        device
            .mirror
            .node(file)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(7))
    );
    reconcile(&device.mirror);
    device.settle();
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.contents(), BTreeSet::from([8]));
}

#[test]
fn drafts_are_not_sent() {
    let server = Server::new();
    let device = Device::new(&server);
    let id = device.mirror.new_id().expect("an id is reserved");
    let content = NodeContent::File(ManifestRoot::default());
    let node = Box::new(NewNode {
        id,
        kind: NodeKind::File,
        mode: 0o644,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: true,
    });
    device
        .run(Op::Create {
            parent: ROOT,
            name: name("draft"),
            node,
        })
        .expect("node was created");
    device.push_all();
    assert_eq!(names(&server.catalog), Vec::<String>::new());
    server.create(ROOT, "draft", NodeKind::Folder);
    follow(&device.mirror);
    assert_eq!(device.lookup(ROOT, "draft"), id, "the draft keeps its id");
    device.write(id, 1).expect("the file is published");
    device.settle();
    assert_eq!(names(&server.catalog), ["/draft", "/draft (conflict)"]);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn unlisted_folders_do_not_count_as_empty() {
    let server = Server::new();
    let device = Device::new(&server);
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    server.create(folder, "file", NodeKind::File);
    assert_eq!(device.lookup(ROOT, "folder"), folder);
    let removal = Op::Unlink {
        parent: ROOT,
        name: name("folder"),
        mode: Unlink::EmptyFolder,
    };
    assert_eq!(
        device
            .run(removal)
            .expect_err("the folder is not empty")
            .kind(),
        ErrorKind::NotEmpty
    );
}

/// Has two devices write the same file, the second with the given policy and mtime. Returns the
/// resulting names, the file's current size and the sizes of all its versions.
fn after_both_write(policy: ConflictPolicy, mtime: i64) -> (Vec<String>, u64, BTreeSet<u64>) {
    let server = Server::new();
    let one = Device::new(&server);
    let mut two = Device::new(&server);
    two.policy = policy;
    let file = one
        .create_node(ROOT, "file", Some(0))
        .expect("file was created");
    one.settle();
    assert_eq!(two.lookup(ROOT, "file"), file);
    one.write_at(file, 1, 5).expect("the data is written");
    two.write_at(file, 2, mtime).expect("the data is written");
    for device in [&one, &two, &one] {
        device.settle();
    }
    assert_eq!(tree(&one.mirror), tree(&server.catalog));
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
    let versions = server.catalog.versions(file).expect("there are versions");
    let current_size = server.catalog.node(file).expect("node exists").size_bytes();
    let contents = versions
        .iter()
        .map(|old| old.node.size_bytes())
        .chain([current_size])
        .collect();
    (names(&server.catalog), current_size, contents)
}

#[test]
fn conflict_policies_pick_a_winner_and_keep_the_loser_as_a_version() {
    for (policy, mtime, winner_size) in [
        (ConflictPolicy::KeepLocal, 1, 3),
        (ConflictPolicy::KeepServer, 9, 2),
        (ConflictPolicy::KeepNewest, 9, 3),
        (ConflictPolicy::KeepNewest, 1, 2),
    ] {
        let (names, current_size, contents) = after_both_write(policy, mtime);
        assert_eq!(
            (names, current_size),
            (vec!["/file".to_owned()], winner_size),
            "{policy:?}"
        );
        assert_eq!(contents, BTreeSet::from([1, 2, 3]), "{policy:?}");
    }
    let (names, current_size, _) = after_both_write(ConflictPolicy::KeepBoth, 9);
    assert_eq!(
        (names, current_size),
        (vec!["/file".to_owned(), "/file (conflict)".to_owned()], 2)
    );
}

#[test]
fn identical_files_with_the_same_name_merge() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    for device in [&one, &two] {
        let folder = device
            .create_node(ROOT, "clone", None)
            .expect("folder was created");
        device
            .create_node(folder, "same", Some(1))
            .expect("file was created");
        device
            .create_node(
                folder,
                "other",
                Some(if std::ptr::eq(device, &one) { 2 } else { 3 }),
            )
            .expect("file was created");
    }
    for device in [&one, &two, &one] {
        device.settle();
    }
    let expected = [
        "/clone",
        "/clone/other",
        "/clone/other (conflict)",
        "/clone/same",
    ];
    assert_eq!(names(&server.catalog), expected);
    assert_eq!(tree(&one.mirror), tree(&server.catalog));
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
}

#[test]
fn deferred_entries_do_not_block_others() {
    let server = Server::new();
    let device = Device::new(&server);
    let locked = device
        .create_node(ROOT, "locked", Some(1))
        .expect("file was created");
    device.settle();
    device.write(locked, 2).expect("the file is written");
    device
        .create_node(ROOT, "new", Some(3))
        .expect("file was created");
    device
        .rename((ROOT, "locked"), (ROOT, "renamed"))
        .expect("the file is renamed");
    device.push_deferring(9, Some(0));
    assert_eq!(names(&server.catalog), ["/locked", "/new"]);
    assert_eq!(
        device.mirror.queue_state().expect("outbox is readable").len,
        2
    );
    assert_eq!(names(&device.mirror), ["/new", "/renamed"]);
    device.settle();
    assert_eq!(names(&server.catalog), ["/new", "/renamed"]);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn devices_restored_from_a_backup_send_new_changes() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device
        .create_node(ROOT, "before", Some(1))
        .expect("file was created");
    device.settle();
    let backup = device.backup();
    // The backup lacks the following changes, so only the server has them after the restore.
    device
        .create_node(ROOT, "forgotten", Some(2))
        .expect("file was created");
    device.write(file, 3).expect("the file is written");
    device.settle();
    let device = Device::with_index(backup, &server);
    device
        .create_node(ROOT, "offline", Some(4))
        .expect("file was created");
    follow(&device.mirror);
    device
        .create_node(ROOT, "new", Some(5))
        .expect("file was created");
    device
        .create_node(ROOT, "new too", Some(6))
        .expect("file was created");
    device.settle();
    assert_eq!(
        names(&server.catalog),
        ["/before", "/forgotten", "/new", "/new too", "/offline"]
    );
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.contents(), BTreeSet::from([3, 4, 5, 6, 7]));
}

#[test]
fn restored_servers_override_newer_mirrored_versions() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = server.create(ROOT, "file", NodeKind::File);
    for mode in [0o600, 0o640, 0o644] {
        let attrs = Attrs {
            mode: Some(mode),
            ..Attrs::default()
        };
        server
            .run(Op::SetAttrs { node: file, attrs })
            .expect("the change is committed");
    }
    assert_eq!(device.lookup(ROOT, "file"), file);
    // Simulates a device that has received newer versions than the server now has.
    let mut newer = server
        .lookup(ROOT, &name("file"))
        .expect("server responds")
        .expect("node exists");
    (newer.node.version, newer.node.mode) = (newer.node.version + 5, 0o777);
    super::apply_remote(
        &device.mirror,
        larder_device_proto::RemoteChange::Node(Box::new(newer)),
    );
    follow(&device.mirror);
    assert_eq!(
        device.mirror.node(file).expect("the file is kept").mode,
        0o777
    );
    reconcile(&device.mirror);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn folder_moved_on_both_sides_never_has_two_parents() {
    let server = Server::new();
    let device = Device::new(&server);
    let [one, two] = ["one", "two"].map(|text| server.create(ROOT, text, NodeKind::Folder));
    assert_eq!(names(&device.mirror), ["/one", "/two"]);
    device
        .rename((ROOT, "one"), (ROOT, "here"))
        .expect("the file is renamed");
    let from = (ROOT, name("one"));
    let to = (two, name("there"));
    server
        .run(Op::Rename {
            from,
            to,
            replace: Replace::Nothing,
        })
        .expect("the change is committed");
    follow(&device.mirror);
    assert_eq!(names(&device.mirror), ["/here", "/two"]);
    device.settle();
    assert_eq!(names(&server.catalog), ["/two", "/two/there"]);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.lookup(two, "there"), one);
}

#[test]
fn a_concurrent_edit_is_not_left_in_an_editors_backup() -> larder_core::Result<()> {
    for saves in 1..=2 {
        let server = Server::new();
        let [editor, other] = [Device::new(&server), Device::new(&server)];
        let file = editor.create_node(ROOT, "f", Some(0))?;
        editor.settle();
        other.settle();
        other.write(other.lookup(ROOT, "f"), 9)?;
        other.settle();

        for content in 1..=saves {
            editor.rename((ROOT, "f"), (ROOT, "f~"))?;
            editor.create_node(ROOT, "f", Some(content))?;
            editor.remove(ROOT, "f~")?;
        }
        let saved = editor.lookup(ROOT, "f");
        editor.settle();

        assert_eq!(editor.lookup(ROOT, "f"), file);
        assert_eq!(tree(&editor.mirror), tree(&server.catalog));
        let conflicts = editor.mirror.conflicts()?;
        assert_eq!(
            Vec::from_iter(
                conflicts
                    .iter()
                    .map(|conflict| (conflict.ours, conflict.theirs()))
            ),
            [(saved, Some(file))]
        );
    }
    Ok(())
}

#[test]
fn a_rejected_save_never_moves_a_concurrent_edit_to_the_backup_name() -> larder_core::Result<()> {
    let server = Server::new();
    let [editor, other] = [Device::new(&server), Device::new(&server)];
    let file = editor.create_node(ROOT, "f", Some(0))?;
    editor.settle();
    other.settle();
    other.write(other.lookup(ROOT, "f"), 9)?;
    other.settle();

    editor.rename((ROOT, "f"), (ROOT, "f~"))?;
    editor.create_node(ROOT, "f", Some(1))?;
    editor.remove(ROOT, "f~")?;

    // Between two requests, any other editor could overwrite the backup.
    while editor.push(3) {
        assert_eq!(server.catalog.lookup(ROOT, &name("f"))?.id, file);
    }
    editor.settle();
    assert_eq!(editor.contents(), BTreeSet::from([2, 10]));
    assert_eq!(tree(&editor.mirror), tree(&server.catalog));
    Ok(())
}

#[test]
fn the_servers_file_does_not_appear_in_the_middle_of_a_save() -> larder_core::Result<()> {
    let server = Server::new();
    let device = Device::new(&server);
    device.create_node(ROOT, "f", Some(1))?;
    server.create(ROOT, "f", NodeKind::File);
    follow(&device.mirror);

    device.rename((ROOT, "f"), (ROOT, "f~"))?;
    assert!(device.mirror.lookup(ROOT, &name("f")).is_err());
    Ok(())
}
