//! Link counts: new content of a file reaches the server as long as the file has a name here, and a folder
//! stays when it loses subfolders.

use super::device::{Device, head};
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
    let file = one.make(ROOT, "a", Some(1)).expect("file was created");
    one.push_all();
    one.make(ROOT, "b", Some(2)).expect("file was created");
    assert_eq!(two.look(ROOT, "a"), file);
    two.run(Op::Link { node: file, parent: ROOT, name: name("b") }).expect("the change is committed");
    two.push_all();
    one.run(Op::Exchange { a: (ROOT, name("a")), b: (ROOT, name("b")) }).expect("the names are exchanged");
    // At the server, "b" is a name of the file, too. On this device it belonged to another file, which gets a
    // new name.
    one.push(1);
    assert_eq!(one.mirror.node(file).expect("node exists").nlink, 2);
    one.write(file, 3).expect("the file is written");
    one.remove(ROOT, "b").expect("the name is removed");
    one.settle();
    two.settle();
    assert_eq!(server.catalog.node(file).expect("node exists").head(), Some(&head(3)));
    assert_eq!(tree(&one.mirror), tree(&server.catalog));
}

#[test]
fn content_is_sent_if_another_device_removed_the_other_name() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = one.make(ROOT, "a", Some(1)).expect("file was created");
    one.run(Op::Link { node: file, parent: ROOT, name: name("b") }).expect("the change is committed");
    one.push_all();
    assert_eq!(two.look(ROOT, "b"), file);
    two.remove(ROOT, "b").expect("the name is removed");
    two.push_all();
    // The response says that the file has one name left, but not which.
    one.write(file, 2).expect("the file is written");
    one.push_all();
    one.write(file, 3).expect("the file is written");
    one.remove(ROOT, "a").expect("the name is removed");
    assert_eq!(one.look(ROOT, "b"), file);
    one.settle();
    two.settle();
    assert_eq!(server.catalog.node(file).expect("the node is in the history").head(), Some(&head(3)));
    assert_eq!(tree(&one.mirror), tree(&server.catalog));
}

/// Returns a device of `server`, a folder that it shows, and a file with the names "a" and "b" in it.
fn linked_file(server: &Arc<Server>) -> (Device, NodeId, NodeId) {
    let device = Device::new(server);
    let folder = server.make(ROOT, "folder", NodeKind::Folder);
    let file = server.make(folder, "a", NodeKind::File);
    assert_eq!(tree(&device.mirror).len(), 2);
    let link = Op::Link { node: file, parent: folder, name: name("b") };
    server.run(link).expect("the change is committed");
    follow(&device.mirror);
    assert_eq!(device.look(folder, "b"), file);
    (device, folder, file)
}

#[test]
fn content_brings_a_file_back_that_had_two_names() {
    // The names that the server removes before the folder, and the one that comes back.
    for (removed, back) in [("", "b"), ("b", "a"), ("a", "b"), ("ba", "a")] {
        let server = Server::new();
        let (device, folder, file) = linked_file(&server);
        let mut names = removed.chars().map(String::from);
        names.by_ref().take(1).for_each(|text| server.remove(folder, &text));
        follow(&device.mirror);
        device.write(file, 1).expect("the file is written");
        names.for_each(|text| server.remove(folder, &text));
        server.remove(ROOT, "folder");
        follow(&device.mirror);
        device.settle();
        assert_eq!(device.look(folder, back), file, "{removed:?}");
        assert_eq!(server.catalog.node(file).expect("node exists").head(), Some(&head(1)));
        assert_eq!(tree(&device.mirror), tree(&server.catalog), "{removed:?}");
    }
}

#[test]
fn a_removed_file_leaves_none_of_its_names() {
    let server = Server::new();
    let (device, folder, file) = linked_file(&server);
    let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
    device.run(Op::SetAttrs { node: file, attrs }).expect("the change is committed");
    ["b", "a"].into_iter().for_each(|text| server.remove(folder, text));
    follow(&device.mirror);
    device.settle();
    device.make(folder, "a", Some(1)).expect("the name is free");
    device.remove(folder, "a").expect("the name is removed");
    let gone = Op::Unlink { parent: ROOT, name: name("folder"), what: Unlink::EmptyFolder };
    device.run(gone).expect("the folder is empty");
}

#[test]
fn the_history_shows_the_last_of_several_names() {
    let server = Server::new();
    let (device, folder, file) = linked_file(&server);
    for text in ["b", "a"] {
        server.remove(folder, text);
        follow(&device.mirror);
    }
    let deleted = device.mirror.local().deleted(folder, None).expect("the history is readable");
    assert_eq!(deleted.iter().map(|gone| (gone.node, &gone.name)).collect::<Vec<_>>(), [(file, &name("a"))]);
}

#[test]
fn a_folder_stays_when_its_new_subfolders_go() {
    let server = Server::new();
    let device = Device::new(&server);
    let names = ["a", "b", "c"];
    for text in names {
        device.make(ROOT, text, None).expect("the folder is created");
    }
    // The server sends the top folder, which has no subfolders there.
    server.make(ROOT, "other", NodeKind::File);
    follow(&device.mirror);
    for text in names {
        let gone = Op::Unlink { parent: ROOT, name: name(text), what: Unlink::Tree };
        device.run(gone).expect("the folder is removed");
    }
    assert_eq!(device.mirror.local().node(ROOT).expect("the node exists").nlink, 2);
    device.make(ROOT, "file", Some(1)).expect("the file is created");
    device.settle();
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn a_file_removed_by_others_keeps_the_name_it_got_here() {
    for is_purged in [false, true] {
        let server = Server::new();
        let device = Device::new(&server);
        let file = device.make(ROOT, "a", Some(1)).expect("file was created");
        device.settle();
        device.run(Op::Link { node: file, parent: ROOT, name: name("b") }).expect("the change is committed");
        server.remove(ROOT, "a");
        if is_purged {
            server.purge(9);
        }
        device.settle();
        let there = tree(&server.catalog);
        assert_eq!(there.keys().collect::<Vec<_>>(), ["/b"], "{is_purged}");
        assert_eq!(tree(&device.mirror), there, "{is_purged}");
    }
}

#[test]
fn a_file_gets_its_former_name_back_from_an_unsent_one() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device.make(ROOT, "a", Some(1)).expect("file was created");
    device.run(Op::Link { node: file, parent: ROOT, name: name("b") }).expect("the change is committed");
    device.settle();
    device.make(ROOT, "new", Some(2)).expect("file was created");
    device.rename((ROOT, "new"), (ROOT, "b")).expect("the file is renamed");
    device.rename((ROOT, "a"), (ROOT, "b")).expect("the file is renamed");
    device.settle();
    let there = tree(&server.catalog);
    assert_eq!(there.keys().collect::<Vec<_>>(), ["/b"]);
    assert_eq!(server.catalog.lookup(ROOT, &name("b")).expect("the name is there").id, file);
    assert_eq!(tree(&device.mirror), there);
}
