//! Nodes that return after the server has purged them or what was in them, as a device sees them that missed
//! their deletion.

use super::device::{Device, head};
use super::{ROOT, follow, name, tree};
use larder_core::{ErrorKind, NodeKind};
use larder_store::catalog::Attrs;
use larder_store::{Catalog, Op};
use larder_testkit::Server;

#[test]
fn folders_return_without_the_names_that_were_purged() {
    for (purged, moved, made) in [(1, false, 1), (2, false, 1), (2, true, 1), (9, false, 1), (9, true, 5)] {
        let server = Server::new();
        let [one, two] = [(); 2].map(|()| Device::new(&server));
        let top = server.make(ROOT, "top", NodeKind::Folder);
        let folder = server.make(top, "folder", NodeKind::Folder);
        for text in ["a", "b"] {
            server.make(folder, text, NodeKind::File);
        }
        for device in [&one, &two] {
            follow(&device.mirror);
            assert_eq!(tree(&device.mirror).len(), 4);
        }
        if moved {
            one.rename((ROOT, "top"), (ROOT, "moved")).expect("the folder is renamed");
        }
        one.make(folder, "new", Some(1)).expect("file was created");
        server.remove(ROOT, "top");
        server.purge(purged);
        one.settle();
        for number in 1..made {
            one.make(folder, &format!("new {number}"), Some(1)).expect("file was created");
        }
        one.settle();
        follow(&two.mirror);
        let there = tree(&server.catalog);
        assert_eq!(there.len(), 2 + made + 2_usize.saturating_sub(purged), "{:?}", there.keys());
        assert_eq!(tree(&two.mirror), there, "{purged} {moved}");
        assert_eq!(tree(&one.mirror), there, "{purged} {moved}");
    }
}

#[test]
fn purged_names_are_not_found_in_folders_that_return() {
    for purged in [1, 9] {
        let server = Server::new();
        let [one, two] = [(); 2].map(|()| Device::new(&server));
        let folder = server.make(ROOT, "folder", NodeKind::Folder);
        let file = server.make(folder, "file", NodeKind::File);
        for device in [&one, &two] {
            // Neither lists the folder.
            assert_eq!(device.look(ROOT, "folder"), folder);
            assert_eq!(device.look(folder, "file"), file);
            follow(&device.mirror);
        }
        one.make(folder, "new", Some(1)).expect("file was created");
        server.remove(ROOT, "folder");
        server.purge(purged);
        one.settle();
        follow(&two.mirror);
        two.settle();
        for device in [&one, &two] {
            let missing = device.mirror.lookup(folder, &name("file")).expect_err("it was purged");
            assert_eq!(missing.kind(), ErrorKind::NotFound);
        }
    }
}

#[test]
fn files_return_with_their_new_content_after_a_purge() {
    let server = Server::new();
    let [one, two] = [(); 2].map(|()| Device::new(&server));
    let file = server.make(ROOT, "file", NodeKind::File);
    // The file returns with a lower version than the devices know.
    for mode in 0o600..0o610 {
        let attrs = Attrs { mode: Some(mode), ..Attrs::default() };
        server.run(Op::SetAttrs { node: file, attrs }).expect("the change is committed");
    }
    for device in [&one, &two] {
        follow(&device.mirror);
        assert_eq!(device.look(ROOT, "file"), file);
    }
    one.write(file, 1).expect("the file is written");
    server.remove(ROOT, "file");
    server.purge(9);
    one.settle();
    follow(&two.mirror);
    assert_eq!(two.mirror.lookup(ROOT, &name("file")).expect("node exists").head(), Some(&head(1)));
    assert_eq!(tree(&two.mirror), tree(&server.catalog));
}
