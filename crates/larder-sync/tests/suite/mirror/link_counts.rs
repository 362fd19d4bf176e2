//! Tests link counts. A file's new content reaches the server as long as the file has a name on the
//! device, and a folder survives the removal of its subfolders.

use super::device::{Device, manifest_root};
use super::{ROOT, follow, name, tree};
use larder_core::{NodeId, NodeKind};
use larder_store::catalog::{Attrs, Unlink};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;

#[test]
fn files_linked_on_another_device_survive_an_unlink() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "a", Some(1))
        .expect("file was created");
    one.push_all();
    one.create_node(ROOT, "b", Some(2))
        .expect("file was created");
    assert_eq!(two.lookup(ROOT, "a"), file);
    two.run(Op::Link {
        node: file,
        parent: ROOT,
        name: name("b"),
    })
    .expect("the change is committed");
    two.push_all();
    one.run(Op::Exchange {
        a: (ROOT, name("a")),
        b: (ROOT, name("b")),
    })
    .expect("the names are exchanged");
    // On the server, "b" is also a link to the file. On this device, "b" belonged to another file,
    // which gets renamed.
    one.push(1);
    assert_eq!(one.mirror.node(file).expect("node exists").nlink, 2);
    one.write(file, 3).expect("the file is written");
    one.remove(ROOT, "b").expect("the name is removed");
    one.settle();
    two.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(3))
    );
    assert_eq!(tree(&one.mirror), tree(&server.catalog));
}

#[test]
fn content_is_sent_if_another_device_removed_the_other_name() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one
        .create_node(ROOT, "a", Some(1))
        .expect("file was created");
    one.run(Op::Link {
        node: file,
        parent: ROOT,
        name: name("b"),
    })
    .expect("the change is committed");
    one.push_all();
    assert_eq!(two.lookup(ROOT, "b"), file);
    two.remove(ROOT, "b").expect("the name is removed");
    two.push_all();
    // The response says that the file has one link left, but not which one.
    one.write(file, 2).expect("the file is written");
    one.push_all();
    one.write(file, 3).expect("the file is written");
    one.remove(ROOT, "a").expect("the name is removed");
    assert_eq!(one.lookup(ROOT, "b"), file);
    one.settle();
    two.settle();
    assert_eq!(
        server
            .catalog
            .node(file)
            .expect("the node is in the history")
            .manifest_root(),
        Some(&manifest_root(3))
    );
    assert_eq!(tree(&one.mirror), tree(&server.catalog));
}

/// Returns a device of `server`, a folder on that device, and a file in the folder that is linked
/// as "a" and "b".
fn linked_file(server: &Arc<Server>) -> (Device, NodeId, NodeId) {
    let device = Device::new(server);
    let folder = server.create(ROOT, "folder", NodeKind::Folder);
    let file = server.create(folder, "a", NodeKind::File);
    assert_eq!(tree(&device.mirror).len(), 2);
    let link = Op::Link {
        node: file,
        parent: folder,
        name: name("b"),
    };
    server.run(link).expect("the change is committed");
    follow(&device.mirror);
    assert_eq!(device.lookup(folder, "b"), file);
    (device, folder, file)
}

#[test]
fn new_content_restores_a_deleted_hard_linked_file() {
    // Each case gives the names, one per letter, that the server removes before it removes the
    // folder, and the name under which the file is restored.
    for (removed, restored) in [("", "b"), ("b", "a"), ("a", "b"), ("ba", "a")] {
        let server = Server::new();
        let (device, folder, file) = linked_file(&server);
        let mut names = removed.chars().map(String::from);
        names
            .by_ref()
            .take(1)
            .for_each(|text| server.remove(folder, &text));
        follow(&device.mirror);
        device.write(file, 1).expect("the file is written");
        names.for_each(|text| server.remove(folder, &text));
        server.remove(ROOT, "folder");
        follow(&device.mirror);
        device.settle();
        assert_eq!(device.lookup(folder, restored), file, "{removed:?}");
        assert_eq!(
            server
                .catalog
                .node(file)
                .expect("node exists")
                .manifest_root(),
            Some(&manifest_root(1))
        );
        assert_eq!(tree(&device.mirror), tree(&server.catalog), "{removed:?}");
    }
}

#[test]
fn removed_file_leaves_no_names_behind() {
    let server = Server::new();
    let (device, folder, file) = linked_file(&server);
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    device
        .run(Op::SetAttrs { node: file, attrs })
        .expect("the change is committed");
    ["b", "a"]
        .into_iter()
        .for_each(|text| server.remove(folder, text));
    follow(&device.mirror);
    device.settle();
    device
        .create_node(folder, "a", Some(1))
        .expect("the name is free");
    device.remove(folder, "a").expect("the name is removed");
    let unlink = Op::Unlink {
        parent: ROOT,
        name: name("folder"),
        mode: Unlink::EmptyFolder,
    };
    device.run(unlink).expect("the folder is empty");
}

#[test]
fn the_history_shows_the_last_of_several_names() {
    let server = Server::new();
    let (device, folder, file) = linked_file(&server);
    for text in ["b", "a"] {
        server.remove(folder, text);
        follow(&device.mirror);
    }
    let deleted = device
        .mirror
        .local()
        .deleted(folder, None)
        .expect("the history is readable");
    assert_eq!(
        deleted
            .iter()
            .map(|entry| (entry.node, &entry.name))
            .collect::<Vec<_>>(),
        [(file, &name("a"))]
    );
}

#[test]
fn folder_survives_the_removal_of_its_unsent_subfolders() {
    let server = Server::new();
    let device = Device::new(&server);
    let names = ["a", "b", "c"];
    for text in names {
        device
            .create_node(ROOT, text, None)
            .expect("the folder is created");
    }
    // The change feed sends the root folder, which has no subfolders on the server.
    server.create(ROOT, "other", NodeKind::File);
    follow(&device.mirror);
    for text in names {
        let unlink = Op::Unlink {
            parent: ROOT,
            name: name(text),
            mode: Unlink::Tree,
        };
        device.run(unlink).expect("the folder is removed");
    }
    assert_eq!(
        device
            .mirror
            .local()
            .node(ROOT)
            .expect("the node exists")
            .nlink,
        2
    );
    device
        .create_node(ROOT, "file", Some(1))
        .expect("the file is created");
    device.settle();
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn remotely_removed_file_keeps_its_new_local_link() {
    for is_purged in [false, true] {
        let server = Server::new();
        let device = Device::new(&server);
        let file = device
            .create_node(ROOT, "a", Some(1))
            .expect("file was created");
        device.settle();
        device
            .run(Op::Link {
                node: file,
                parent: ROOT,
                name: name("b"),
            })
            .expect("the change is committed");
        server.remove(ROOT, "a");
        if is_purged {
            server.purge(9);
        }
        device.settle();
        let server_tree = tree(&server.catalog);
        assert_eq!(
            server_tree.keys().collect::<Vec<_>>(),
            ["/b"],
            "{is_purged}"
        );
        assert_eq!(tree(&device.mirror), server_tree, "{is_purged}");
    }
}

#[test]
fn file_can_take_its_former_name_back_from_an_unsent_file() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device
        .create_node(ROOT, "a", Some(1))
        .expect("file was created");
    device
        .run(Op::Link {
            node: file,
            parent: ROOT,
            name: name("b"),
        })
        .expect("the change is committed");
    device.settle();
    device
        .create_node(ROOT, "new", Some(2))
        .expect("file was created");
    device
        .rename((ROOT, "new"), (ROOT, "b"))
        .expect("the file is renamed");
    device
        .rename((ROOT, "a"), (ROOT, "b"))
        .expect("the file is renamed");
    device.settle();
    let server_tree = tree(&server.catalog);
    assert_eq!(server_tree.keys().collect::<Vec<_>>(), ["/b"]);
    assert_eq!(
        server
            .catalog
            .lookup(ROOT, &name("b"))
            .expect("the name is there")
            .id,
        file
    );
    assert_eq!(tree(&device.mirror), server_tree);
}

#[test]
fn file_that_both_sides_moved_does_not_appear_twice() -> larder_core::Result<()> {
    let server = Server::new();
    server.create(ROOT, "file", NodeKind::File);
    let [one, two] = [Device::new(&server), Device::new(&server)];
    for (device, to) in [(&one, "one"), (&two, "two")] {
        tree(&device.mirror);
        device.rename((ROOT, "file"), (ROOT, to))?;
    }
    one.settle();

    follow(&two.mirror);
    assert_eq!(Vec::from_iter(tree(&two.mirror).into_keys()), ["/two"]);
    two.settle();
    assert_eq!(Vec::from_iter(tree(&two.mirror).into_keys()), ["/one"]);
    Ok(())
}

#[test]
fn removing_a_hard_link_spares_an_unseen_edit() -> larder_core::Result<()> {
    for is_replaced in [false, true] {
        let server = Server::new();
        let (device, folder, file) = linked_file(&server);
        let other = Device::new(&server);
        tree(&other.mirror);
        if is_replaced {
            device.create_node(folder, "new", Some(2))?;
            device.rename((folder, "new"), (folder, "a"))?;
        } else {
            device.remove(folder, "a")?;
        }

        other.remove(folder, "b")?;
        other.write(file, 1)?;
        other.settle();
        device.settle();
        assert_eq!(device.lookup(folder, "a"), file);
        assert_eq!(device.contents().len(), 1 + usize::from(is_replaced));
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
    }
    Ok(())
}
