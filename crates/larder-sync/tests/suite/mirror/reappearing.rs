//! Tests nodes that reappear after the server has purged them or their children, as seen by a
//! device that missed the deletion.

use super::device::{Device, manifest_root};
use super::{ROOT, follow, name, tree};
use larder_core::{ErrorKind, NodeKind};
use larder_store::catalog::Attrs;
use larder_store::{Catalog, Op};
use larder_testkit::Server;

#[test]
fn folders_reappear_without_their_purged_entries() {
    for (purged, moved, created) in [
        (1, false, 1),
        (2, false, 1),
        (2, true, 1),
        (9, false, 1),
        (9, true, 5),
    ] {
        let server = Server::new();
        let [one, two] = [(); 2].map(|()| Device::new(&server));
        let top = server.create(ROOT, "top", NodeKind::Folder);
        let folder = server.create(top, "folder", NodeKind::Folder);
        for text in ["a", "b"] {
            server.create(folder, text, NodeKind::File);
        }
        for device in [&one, &two] {
            follow(&device.mirror);
            assert_eq!(tree(&device.mirror).len(), 4);
        }
        if moved {
            one.rename((ROOT, "top"), (ROOT, "moved"))
                .expect("the folder is renamed");
        }
        one.create_node(folder, "new", Some(1))
            .expect("file was created");
        server.remove(ROOT, "top");
        server.purge(purged);
        one.settle();
        for number in 1..created {
            one.create_node(folder, &format!("new {number}"), Some(1))
                .expect("file was created");
        }
        one.settle();
        follow(&two.mirror);
        let server_tree = tree(&server.catalog);
        assert_eq!(
            server_tree.len(),
            2 + created + if moved { 2 } else { 0 },
            "{:?}",
            server_tree.keys()
        );
        assert_eq!(tree(&two.mirror), server_tree, "{purged} {moved}");
        assert_eq!(tree(&one.mirror), server_tree, "{purged} {moved}");
    }
}

#[test]
fn purged_names_are_not_found_after_their_folder_reappears() {
    for purged in [1, 9] {
        let server = Server::new();
        let [one, two] = [(); 2].map(|()| Device::new(&server));
        let folder = server.create(ROOT, "folder", NodeKind::Folder);
        let file = server.create(folder, "file", NodeKind::File);
        for device in [&one, &two] {
            // Neither device lists the folder.
            assert_eq!(device.lookup(ROOT, "folder"), folder);
            assert_eq!(device.lookup(folder, "file"), file);
            follow(&device.mirror);
        }
        one.create_node(folder, "new", Some(1))
            .expect("file was created");
        server.remove(ROOT, "folder");
        server.purge(purged);
        one.settle();
        follow(&two.mirror);
        two.settle();
        for device in [&one, &two] {
            let missing = device
                .mirror
                .lookup(folder, &name("file"))
                .expect_err("it was purged");
            assert_eq!(missing.kind(), ErrorKind::NotFound);
        }
    }
}

#[test]
fn files_reappear_with_their_new_content_after_a_purge() {
    let server = Server::new();
    let [one, two] = [(); 2].map(|()| Device::new(&server));
    let file = server.create(ROOT, "file", NodeKind::File);
    // Raise the version, so that the file later reappears with a lower version than the devices
    // know.
    for mode in 0o600..0o610 {
        let attrs = Attrs {
            mode: Some(mode),
            ..Attrs::default()
        };
        server
            .run(Op::SetAttrs { node: file, attrs })
            .expect("the change is committed");
    }
    for device in [&one, &two] {
        follow(&device.mirror);
        assert_eq!(device.lookup(ROOT, "file"), file);
    }
    one.write(file, 1).expect("the file is written");
    server.remove(ROOT, "file");
    server.purge(9);
    one.settle();
    follow(&two.mirror);
    assert_eq!(
        two.mirror
            .lookup(ROOT, &name("file"))
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(1))
    );
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
}
