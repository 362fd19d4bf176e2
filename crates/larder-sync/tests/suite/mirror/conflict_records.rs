//! Tests the records that tell the user about conflicts: when they are listed, and when they are
//! pruned.

use super::device::{Device, manifest_root};
use super::{ROOT, commit, tree};
use larder_core::{NodeId, NodeKind, Timestamp};
use larder_device_proto::NewPlace;
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_store::catalog::{Attrs, RawTable};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[test]
fn conflicts_are_listed_while_both_sides_exist() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "file", Some(0))
        .expect("file was created");
    one.settle();
    assert_eq!(two.lookup(ROOT, "file"), file);
    one.write(file, 1).expect("the file is written");
    one.settle();
    two.write(file, 2).expect("the file is written");
    let first = two.mirror.claim_from(0, 9).expect("outbox is readable");
    two.write_at(file, 3, 7).expect("the data is written");
    assert_eq!(first.len(), 1, "the second content has its own entry");
    assert!(two.push(1), "the first entry is rejected");
    let conflicts = two.mirror.conflicts().expect("records are readable");
    let [conflict] = &conflicts[..] else {
        panic!("expected one conflict")
    };
    assert_eq!(conflict.kind, ConflictKind::BothKept { theirs: file });
    // The conflict copy immediately has the latest local content.
    let copy = two.mirror.node(conflict.ours).expect("the node exists");
    assert_eq!((copy.size_bytes(), copy.mtime), (4, Timestamp(7)));
    two.settle();
    assert_eq!(
        two.mirror.conflicts().expect("records are readable"),
        std::slice::from_ref(conflict)
    );
    assert_eq!(two.contents(), BTreeSet::from([2, 4]));
    two.remove(ROOT, "file (conflict)")
        .expect("the name is removed");
    assert_eq!(two.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn resolved_conflict_records_are_pruned_to_make_room() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    // More records than the limit, all for nodes that no longer exist.
    let stale_record = |number: u64| {
        let key = (1000 + number).to_be_bytes().to_vec();
        let record = format!(
            r#"{{"theirs":{0},"ours":{0},"over":"Name","at":1}}"#,
            1000 + number
        );
        Op::SetRecord {
            table: RawTable::Conflicts,
            key,
            value: Some(record.into_bytes()),
        }
    };
    commit(&two.mirror, (0..10_000).map(stale_record).collect()).expect("the change is committed");
    for (device, content) in [(&one, 1), (&two, 2)] {
        for text in ["a", "b"] {
            device
                .create_node(ROOT, text, Some(content))
                .expect("file was created");
        }
        device.settle();
    }
    assert_eq!(
        two.mirror.conflicts().expect("records are readable").len(),
        2
    );
    assert_eq!(
        two.mirror
            .local()
            .records_page(RawTable::Conflicts, None, usize::MAX)
            .expect("the records are readable")
            .len(),
        2
    );
}

#[test]
fn conflicted_file_shows_the_remote_content() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "a", Some(1))
        .expect("file was created");
    one.settle();
    two.settle();
    two.write(file, 2).expect("the file is written");
    two.push_all();
    one.write(file, 3).expect("the file is written");
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    one.run(Op::SetAttrs { node: file, attrs })
        .expect("the change is committed");
    one.push(1);
    let content = |name: &str| {
        one.mirror
            .node(one.lookup(ROOT, name))
            .expect("node exists")
            .manifest_root()
            .cloned()
    };
    assert_eq!(content("a"), Some(manifest_root(2)));
    assert_eq!(content("a (conflict)"), Some(manifest_root(3)));
    // Later writes are based on the server's content, so they do not conflict.
    one.write(file, 4).expect("the file is written");
    one.settle();
    assert_eq!(content("a"), Some(manifest_root(4)));
    assert_eq!(tree(&one.mirror).len(), 2);
}

/// Brings a device up to date, including folders that it has not listed, and returns its conflicts.
fn listed(device: &Device) -> Vec<Conflict> {
    device.settle();
    tree(&device.mirror);
    device.mirror.conflicts().expect("records are readable")
}

/// Saves a file as git and most editors do, by renaming a new file over it.
fn replace(device: &Device, folder: NodeId, name: &str, content: u8) -> NodeId {
    let new = device.create_node(folder, "new", Some(content));
    device
        .rename((folder, "new"), (folder, name))
        .expect("the file is renamed");
    new.expect("the file is created")
}

#[test]
fn every_device_lists_a_conflict_until_one_resolves_it() {
    let server = Server::new();
    let [one, two] = [Device::new(&server), Device::new(&server)];
    replace(&one, ROOT, "file", 1);
    replace(&two, ROOT, "file", 2);
    one.settle();
    let recovered = Conflict {
        ours: replace(&two, ROOT, "other", 3),
        kind: ConflictKind::Recovered {
            old_path: "/old".to_owned(),
        },
        at: Timestamp(1),
    };
    two.run(recovered.record_op())
        .expect("the conflict is recorded");
    assert_eq!(listed(&two).len(), 2);
    assert_eq!(listed(&one), listed(&two));

    // The conflict outlives its original node, even for a device that never knew that node.
    let saved = replace(&one, ROOT, "file", 4);
    let conflicts = listed(&one);
    assert_eq!(conflicts[0].theirs(), Some(saved));
    let three = Device::new(&server);
    assert_eq!(listed(&three), conflicts);

    for conflict in conflicts {
        for device in [&one, &three] {
            device
                .run(conflict.delete_op())
                .expect("the conflict is resolved");
        }
    }
    for device in [&one, &two, &three] {
        assert_eq!(listed(device), []);
    }
}

/// Returns two devices that list a conflict between `file` and `file (conflict)`.
fn devices_in_conflict(server: &Arc<Server>) -> [Device; 2] {
    let devices = [Device::new(server), Device::new(server)];
    for (device, content) in devices.iter().zip(1..) {
        replace(device, ROOT, "file", content);
    }
    for device in devices.iter().chain(&devices) {
        listed(device);
    }
    devices
}

fn copies(conflicts: Vec<Conflict>) -> Vec<NodeId> {
    conflicts.iter().map(|conflict| conflict.ours).collect()
}

#[test]
fn a_conflict_stays_listed_when_an_editor_replaces_its_copy() -> larder_core::Result<()> {
    const COPY: &str = "file (conflict)";
    const BACKUP: &str = "file (conflict)~";
    let save = |device: &Device, editor: &str, content: u8| {
        if editor == "gedit" {
            return Ok(replace(device, ROOT, COPY, content));
        }
        device.rename((ROOT, COPY), (ROOT, BACKUP))?;
        let saved = device.create_node(ROOT, COPY, Some(content));
        device.remove(ROOT, BACKUP)?;
        saved
    };

    for editor in ["gedit", "vim"] {
        let server = Server::new();
        let [one, two] = devices_in_conflict(&server);

        save(&one, editor, 3)?;
        let saved = save(&one, editor, 4)?;
        assert_eq!(copies(one.mirror.conflicts()?), [saved], "{editor}, unsent");
        let three = Device::new(&server);
        for device in [&one, &two, &three] {
            assert_eq!(copies(listed(device)), [saved], "{editor}");
        }

        three.run(listed(&three)[0].delete_op())?;
        for device in [&three, &one, &two] {
            assert_eq!(listed(device), [], "{editor}");
        }
    }
    Ok(())
}

#[test]
fn a_conflict_stays_listed_when_its_copy_is_replaced_on_the_server() {
    let server = Server::new();
    let devices = devices_in_conflict(&server);

    server.remove(ROOT, "file (conflict)");
    let saved = server.create(ROOT, "file (conflict)", NodeKind::File);
    for device in &devices {
        assert_eq!(copies(listed(device)), [saved]);
    }
}

#[test]
fn both_edits_of_a_conflict_copy_are_listed() {
    let server = Server::new();
    let [one, two] = devices_in_conflict(&server);
    let edited = one.lookup(ROOT, "file (conflict)");
    one.write(edited, 3).expect("the file is written");
    one.settle();

    let saved = replace(&two, ROOT, "file (conflict)", 4);
    for device in [&two, &one] {
        let listed: BTreeSet<_> = copies(listed(device)).into_iter().collect();
        assert_eq!(listed, BTreeSet::from([edited, saved]));
    }
}

#[test]
fn deleting_a_new_conflict_copy_ends_its_conflict() -> larder_core::Result<()> {
    let server = Server::new();
    let [one, two] = devices_in_conflict(&server);

    two.remove(ROOT, "file (conflict)")?;
    for device in [&two, &one] {
        assert_eq!(listed(device), []);
    }
    Ok(())
}

#[test]
fn conflict_copies_in_a_git_directory_go_to_its_top() {
    let server = Server::new();
    let [one, two] = [Device::new(&server), Device::new(&server)];
    let create = |parent, name, content| {
        one.create_node(parent, name, content)
            .expect("the node is created")
    };
    let git = create(ROOT, "repository", None);
    let [refs, logs, _] = ["refs", "logs", "objects"].map(|name| create(git, name, None));
    create(git, "HEAD", Some(0));
    create(refs, "main", Some(0));
    let log = create(logs, "HEAD", Some(0));
    one.settle();
    listed(&two);

    for (device, content) in [(&one, 1), (&two, 2)] {
        replace(device, refs, "main", content);
        device.write(log, content).expect("the file is written");
    }
    // The second update of the branch cannot be merged into the first one.
    two.mirror.claim_from(0, 9).expect("outbox is readable");
    replace(&two, refs, "main", 3);
    one.settle();

    for device in [&two, &one] {
        let copies: BTreeSet<NodeId> = listed(device).iter().map(|found| found.ours).collect();
        let names = ["refs-main (conflict)", "logs-HEAD (conflict)"];
        assert_eq!(copies, names.map(|name| device.lookup(git, name)).into());
        assert_eq!(tree(&device.mirror).len(), 9);
    }
}

#[test]
fn other_devices_do_not_learn_the_name_of_a_project() {
    let server = Server::new();
    let [one, two] = [Device::new(&server), Device::new(&server)];
    let ours = replace(&one, ROOT, "file", 1);
    let moved_to = |project| Conflict {
        ours,
        kind: ConflictKind::Deleted {
            project: Some(project),
        },
        at: Timestamp(1),
    };

    let named = moved_to(NewPlace::Named("Surprise".to_owned()));
    one.run(named.record_op())
        .expect("the conflict is recorded");
    assert_eq!(listed(&one), [named]);
    assert_eq!(listed(&two), [moved_to(NewPlace::Hidden)]);
}

#[test]
fn new_device_finds_conflicts_before_its_first_crawl() -> larder_core::Result<()> {
    let server = Server::new();
    let [one, two, new] = [(); 3].map(|()| Device::new(&server));
    for (device, content) in [(&one, 1), (&two, 2)] {
        let folder = device.create_node(ROOT, "folder", None)?;
        device.create_node(folder, "file", Some(content))?;
        device.settle();
    }

    server.is_unreachable.store(true, Ordering::Relaxed);
    assert!(new.mirror.load_tree(ROOT).is_err());
    server.is_unreachable.store(false, Ordering::Relaxed);
    new.mirror.load_tree(ROOT)?;
    assert_eq!(new.mirror.conflicts()?.len(), 1);
    Ok(())
}

#[test]
fn first_version_keeps_the_name_if_an_editor_keeps_its_backup() -> larder_core::Result<()> {
    for (first, follows) in [(0, false), (0, true), (1, false), (1, true)] {
        let server = Server::new();
        let devices = [Device::new(&server), Device::new(&server)];
        let [editor, other] = &devices;
        let file = editor.create_node(ROOT, "f", Some(0))?;
        listed(editor);
        listed(other);

        other.write(file, 1)?;
        editor.rename((ROOT, "f"), (ROOT, "f~"))?;
        let saved = editor.create_node(ROOT, "f", Some(2))?;
        devices[first].settle();
        if follows {
            devices[1 - first].follow();
        }

        for device in [&devices[1 - first], &devices[first]] {
            let conflicts = listed(device);
            let sides = conflicts.iter().map(|found| (found.ours, found.theirs()));
            let (winner, loser) = if first == 0 {
                (saved, file)
            } else {
                (file, saved)
            };
            assert_eq!(
                Vec::from_iter(sides),
                [(loser, Some(winner))],
                "{first} {follows}"
            );
            assert_eq!(device.lookup(ROOT, "f"), winner);
            assert_eq!(device.contents(), BTreeSet::from([2, 3]));
            assert_eq!(tree(&device.mirror), tree(&server.catalog));
        }
    }
    Ok(())
}

#[test]
fn conflict_is_shared_even_if_the_feed_has_already_replaced_its_file() -> larder_core::Result<()> {
    let server = Server::new();
    let [editor, other] = [Device::new(&server), Device::new(&server)];
    let file = editor.create_node(ROOT, "f", Some(0))?;
    listed(&editor);
    listed(&other);

    other.write(file, 1)?;
    editor.create_node(ROOT, "new", Some(2))?;
    editor.rename((ROOT, "new"), (ROOT, "f"))?;
    editor.settle();
    other.follow();

    let conflicts = listed(&other);
    assert_eq!(conflicts.len(), 1);
    assert_eq!(listed(&editor), conflicts);
    Ok(())
}
