//! Local changes below folders that are gone at the server: deleted, purged, or never known here.

use super::device::{Device, head};
use super::{ROOT, commit, follow, name, tree};
use larder_core::{Node, NodeContent, NodeId, NodeKind, NodeWithXattrs};
use larder_store::catalog::{Attrs, NewNode, Replace, Unlink};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;

/// The most requests that an entry below many deleted folders may cost.
const REQUESTS: usize = 40;

fn paths(catalog: &dyn Catalog) -> Vec<String> {
    tree(catalog).into_keys().collect()
}

/// Creates nested folders at the server and makes them known to the device. Returns them, the topmost first.
fn folders(server: &Arc<Server>, device: &Device, names: &[&str]) -> Vec<NodeId> {
    let mut made = vec![ROOT];
    for text in names {
        let parent = made[made.len() - 1];
        let id = server.make(parent, text, NodeKind::Folder);
        assert_eq!(device.look(parent, text), id);
        made.push(id);
    }
    made.split_off(1)
}

#[test]
fn files_below_purged_folders_return_to_their_path() {
    for levels in 1..=5 {
        // The number of purged nodes, from none to all.
        for forgotten in 0..=levels {
            let server = Server::new();
            let device = Device::new(&server);
            let names = &["D", "s", "t", "u", "v"][..levels];
            let folders = folders(&server, &device, names);
            device.make(folders[levels - 1], "f", Some(1)).expect("file was created");
            server.remove(ROOT, "D");
            server.purge(forgotten);
            follow(&device.mirror);
            let before = server.asked();
            device.settle();
            assert!(server.asked() - before < REQUESTS, "{} requests", server.asked() - before);
            let path = format!("/{}/f", names.join("/"));
            assert!(paths(&server.catalog).contains(&path), "{levels} {forgotten}");
            assert_eq!(tree(&device.mirror), tree(&server.catalog), "{levels} {forgotten}");
            assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
        }
    }
}

#[test]
fn folders_return_although_some_of_them_were_purged() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top, below] = folders(&server, &device, &["D", "s"])[..] else { panic!("expected two folders") };
    for number in 0..3 {
        device.make(below, &format!("f{number}"), Some(number)).expect("file was created");
    }
    server.remove(top, "s");
    server.remove(ROOT, "D");
    server.purge(1);
    assert!(server.catalog.node(top).is_ok() && server.catalog.node(below).is_err());
    device.settle();
    assert_eq!(paths(&server.catalog), ["/D", "/D/s", "/D/s/f0", "/D/s/f1", "/D/s/f2"]);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn many_changes_below_a_deleted_folder_restore_it_once() {
    let server = Server::new();
    let device = Device::new(&server);
    let folders = folders(&server, &device, &["D", "s"]);
    let old = server.make(folders[1], "old", NodeKind::File);
    assert_eq!(device.look(folders[1], "old"), old);
    device.write(old, 1).expect("the file is written");
    for number in 0..50 {
        device.make(folders[1], &format!("f{number}"), Some(2)).expect("file was created");
    }
    device.rename((folders[1], "f0"), (folders[0], "renamed")).expect("the file is renamed");
    device.remove(folders[1], "f1").expect("the name is removed");
    server.remove(ROOT, "D");
    server.purge(100);
    device.settle();
    assert_eq!(paths(&server.catalog).len(), 2 + 50);
    assert_eq!(server.catalog.node(old).expect("node exists").head(), Some(&head(1)));
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

#[test]
fn changes_without_content_below_a_purged_folder_are_dropped() {
    let server = Server::new();
    let device = Device::new(&server);
    let folders = folders(&server, &device, &["D", "s"]);
    for text in ["moves", "goes", "changes"] {
        let id = server.make(folders[1], text, NodeKind::File);
        assert_eq!(device.look(folders[1], text), id);
    }
    let changes = device.look(folders[1], "changes");
    device.rename((folders[1], "moves"), (folders[0], "moved")).expect("the file is renamed");
    device.remove(folders[1], "goes").expect("the name is removed");
    let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
    device.run(Op::SetAttrs { node: changes, attrs }).expect("the change is committed");
    server.remove(ROOT, "D");
    server.purge(100);
    device.settle();
    assert_eq!(paths(&server.catalog), Vec::<String>::new());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_eq!(device.mirror.conflicts().expect("records are readable"), []);
}

/// Returns a device, and a folder of it that the server moved below one that is unknown to the device.
fn lost_folder(server: &Arc<Server>) -> (Device, NodeId) {
    let outer = server.make(ROOT, "outer", NodeKind::Folder);
    let unknown = server.make(outer, "unknown", NodeKind::Folder);
    let device = Device::new(server);
    let [a, lost] = folders(server, &device, &["a", "s"])[..] else { panic!("expected two folders") };
    let to = (unknown, name("moved"));
    server
        .run(Op::Rename { from: (a, name("s")), to, replace: Replace::Nothing })
        .expect("the change is committed");
    follow(&device.mirror);
    (device, lost)
}

#[test]
fn files_without_a_known_parent_go_to_the_recovery_folder() {
    let server = Server::new();
    let (device, lost) = lost_folder(&server);
    let below = device.make(lost, "below", None).expect("folder was created");
    let first = device.make(below, "first.txt", Some(1)).expect("file was created");
    device.make(below, "second.txt", Some(2)).expect("file was created");
    device.mirror.take(0, 9).expect("outbox is readable");
    device.write(first, 3).expect("the file is written");
    server.remove(ROOT, "outer");
    server.purge(100);
    device.settle();
    let there = paths(&server.catalog);
    let files = |paths: &[String]| -> Vec<String> {
        paths.iter().filter(|path| path.ends_with(".txt")).cloned().collect()
    };
    let expected = ["/Recovered/moved/below/first.txt", "/Recovered/moved/below/second.txt"];
    assert_eq!(files(&there), expected, "{there:?}");
    assert_eq!(device.contents(), [3, 4].into());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    let noted = device.mirror.conflicts().expect("records are readable");
    let old: Vec<_> = noted.into_iter().map(|conflict| conflict.old).collect();
    assert_eq!(old, [Some("/moved/below".to_owned())], "its entries need no record");
}

#[test]
fn files_in_a_cycle_of_folders_are_recovered_with_a_short_path() {
    let server = Server::new();
    let device = Device::new(&server);
    let [outer, inner] = folders(&server, &device, &["outer", "inner"])[..] else { panic!("two folders") };
    // The server has moved both, and the device knows only one of the moves.
    let node = device.mirror.local().node(outer).expect("node exists");
    let node = Node { parent: inner, version: node.version + 1, ..node };
    let node = Box::new(NodeWithXattrs::new(node, Vec::new()));
    super::adopt(&device.mirror, larder_protocol::RemoteChange::Node(node));
    device.make(inner, "file", Some(1)).expect("file was created");
    server.remove(ROOT, "outer");
    server.purge(100);
    device.settle();
    let expected =
        ["/Recovered", "/Recovered/outer", "/Recovered/outer/inner", "/Recovered/outer/inner/file"];
    assert_eq!(paths(&server.catalog), expected);
}

#[test]
fn recovered_files_are_recorded_with_both_paths() {
    let server = Server::new();
    let (device, lost) = lost_folder(&server);
    device.make(lost, "file", Some(1)).expect("file was created");
    // The recovery folder exists already, from another device with the same label.
    let taken = server.make(ROOT, "Recovered", NodeKind::Folder);
    server.make(taken, "other", NodeKind::File);
    server.remove(ROOT, "outer");
    device.settle();
    assert!(
        paths(&server.catalog).contains(&"/Recovered/moved/file".to_owned()),
        "{:?}",
        paths(&server.catalog)
    );
    let noted = device.mirror.conflicts().expect("records are readable");
    let [conflict] = &noted[..] else { panic!("expected one conflict") };
    assert_eq!((conflict.theirs, conflict.old.as_deref()), (ROOT, Some("/moved/file")));
    assert_eq!(device.mirror.node(conflict.ours).expect("node exists").head(), Some(&head(1)));
    assert_eq!(device.mirror.recovered(), 1);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn conflict_records_without_paths_are_readable() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device.make(ROOT, "file", Some(1)).expect("file was created");
    device.settle();
    let note = format!(r#"{{"theirs":1,"ours":{file},"over":"Name","at":7}}"#);
    let table = larder_store::catalog::RawTable::Conflicts;
    let key = file.0.to_be_bytes().to_vec();
    commit(&device.mirror, vec![Op::SetRecord { table, key, value: Some(note.into_bytes()) }])
        .expect("the change is committed");
    let noted = device.mirror.conflicts().expect("records are readable");
    let [conflict] = &noted[..] else { panic!("expected one conflict") };
    assert_eq!((conflict.ours, &conflict.old), (file, &None));
}

#[test]
fn files_whose_id_is_taken_go_to_the_recovery_folder() {
    let server = Server::new();
    let device = Device::new(&server);
    let id = device.make(ROOT, "file", Some(1)).expect("file was created");
    let content = NodeContent::File(head(7));
    let node = Box::new(NewNode {
        id,
        kind: NodeKind::File,
        mode: 0o644,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: false,
    });
    server.run(Op::Create { parent: ROOT, name: name("other"), node }).expect("node was created");
    device.settle();
    assert_eq!(paths(&server.catalog), ["/Recovered", "/Recovered/file", "/other"]);
    assert_eq!(device.contents(), [2, 8].into());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn files_in_the_recovery_folder_are_recovered_too() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top] = folders(&server, &device, &["Recovered"])[..] else { panic!("expected a folder") };
    let id = device.make(top, "file", Some(1)).expect("file was created");
    device.write(id, 2).expect("the file is written");
    let content = NodeContent::File(head(7));
    let node = Box::new(NewNode {
        id,
        kind: NodeKind::File,
        mode: 0o644,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: false,
    });
    server.run(Op::Create { parent: ROOT, name: name("other"), node }).expect("node was created");
    device.settle();
    assert_eq!(device.contents(), [3, 8].into());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

/// Creates another node at the server with the id of a node of a device.
fn take_number(server: &Server, id: NodeId, kind: NodeKind) {
    let content = if kind == NodeKind::File { NodeContent::File(head(7)) } else { NodeContent::None };
    let node =
        Box::new(NewNode { id, kind, mode: 0o644, uid: 1, gid: 2, content, mtime: None, draft: false });
    server.run(Op::Create { parent: ROOT, name: name("other"), node }).expect("node was created");
}

#[test]
fn folders_in_the_recovery_folder_are_recovered_too() {
    for (kind, is_top) in [(NodeKind::File, false), (NodeKind::Folder, false), (NodeKind::Folder, true)] {
        let server = Server::new();
        let device = Device::new(&server);
        let top = device.make(ROOT, "Recovered", None).expect("folder was created");
        if !is_top {
            device.settle();
        }
        let folder = device.make(top, "folder", None).expect("folder was created");
        let below = device.make(folder, "below", None).expect("folder was created");
        let first = device.make(folder, "first", Some(1)).expect("file was created");
        device.make(below, "second", Some(2)).expect("file was created");
        device.mirror.take(0, 9).expect("outbox is readable");
        device.write(first, 3).expect("the file is written");
        take_number(&server, if is_top { top } else { folder }, kind);
        device.settle();
        let there = paths(&server.catalog);
        let end = |end: &str| there.iter().filter(|path| path.ends_with(end)).count();
        assert_eq!((end("/first"), end("/below/second")), (1, 1), "{there:?}");
        assert_eq!(there.len(), 6, "{there:?}");
        let contents = if kind == NodeKind::File { vec![3, 4, 8] } else { vec![3, 4] };
        assert_eq!(device.contents(), contents.into_iter().collect());
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
    }
}

#[test]
fn renamed_folders_whose_id_is_taken_keep_their_files() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top] = folders(&server, &device, &["Recovered"])[..] else { panic!("expected a folder") };
    let folder = device.make(top, "folder", None).expect("folder was created");
    device.make(folder, "first", Some(1)).expect("file was created");
    device.mirror.take(0, 9).expect("outbox is readable");
    device.rename((top, "folder"), (ROOT, "renamed")).expect("the file is renamed");
    device.make(folder, "second", Some(2)).expect("file was created");
    take_number(&server, folder, NodeKind::Folder);
    device.settle();
    assert_eq!(device.contents(), [2, 3].into());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn undeleted_folders_show_their_current_entries() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top, below] = folders(&server, &device, &["D", "s"])[..] else { panic!("expected two folders") };
    server.make(below, "stays", NodeKind::File);
    server.make(below, "goes", NodeKind::File);
    assert_eq!(tree(&device.mirror).len(), 4);
    let new = server.make(below, "new", NodeKind::File);
    server.remove(ROOT, "D");
    // The device learns of the new file only after that was deleted with its folders.
    follow(&device.mirror);
    server.run(Op::Undelete { node: top, to: (ROOT, name("back")) }).expect("the folder is restored");
    server
        .run(Op::Unlink { parent: below, name: name("goes"), what: Unlink::File })
        .expect("the change is committed");
    follow(&device.mirror);
    assert_eq!(paths(&device.mirror), ["/back", "/back/s", "/back/s/new", "/back/s/stays"]);
    assert_eq!(device.look(below, "new"), new);
}

/// Creates a node at the server with an id that it had before, as another device that wrote into it does.
fn make_again(server: &Server, at: (NodeId, &str), id: NodeId, content: Option<u8>) {
    let (kind, content) = match content {
        Some(content) => (NodeKind::File, NodeContent::File(head(content))),
        None => (NodeKind::Folder, NodeContent::None),
    };
    let node =
        Box::new(NewNode { id, kind, mode: 0o755, uid: 1, gid: 2, content, mtime: None, draft: false });
    server.run(Op::Create { parent: at.0, name: name(at.1), node }).expect("node was created");
}

#[test]
fn folders_recreated_elsewhere_have_no_old_entries() {
    for learns_of_the_end in [true, false] {
        let server = Server::new();
        let device = Device::new(&server);
        let [_, below] = folders(&server, &device, &["D", "s"])[..] else { panic!("expected two folders") };
        server.make(below, "old", NodeKind::File);
        assert_eq!(tree(&device.mirror).len(), 3);
        follow(&device.mirror);
        server.remove(ROOT, "D");
        if learns_of_the_end {
            follow(&device.mirror);
        }
        server.purge(100);
        make_again(&server, (ROOT, "again"), below, None);
        follow(&device.mirror);
        assert_eq!(paths(&device.mirror), ["/again"], "{learns_of_the_end}");
    }
}

#[test]
fn nodes_recreated_in_place_show_their_new_state() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top, below] = folders(&server, &device, &["D", "s"])[..] else { panic!("expected two folders") };
    let file = server.make(below, "file", NodeKind::File);
    for mode in [0o600, 0o640, 0o644] {
        for node in [below, file] {
            let attrs = Attrs { mode: Some(mode), ..Attrs::default() };
            server.run(Op::SetAttrs { node, attrs }).expect("the change is committed");
        }
    }
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    follow(&device.mirror);
    server.remove(ROOT, "D");
    follow(&device.mirror);
    server.purge(100);
    make_again(&server, (ROOT, "D"), top, None);
    make_again(&server, (top, "s"), below, None);
    make_again(&server, (below, "file"), file, Some(1));
    follow(&device.mirror);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}
