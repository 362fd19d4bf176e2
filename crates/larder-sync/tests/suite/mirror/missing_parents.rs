//! Tests local changes below folders that are gone from the server because they were deleted or
//! purged, or that the device never knew.

use super::device::{Device, manifest_root};
use super::{ROOT, commit, follow, name, tree};
use larder_core::{
    GENERATION_XATTR, Node, NodeContent, NodeId, NodeKind, NodeWithXattrs, Timestamp,
};
use larder_drive::conflict::ConflictKind;
use larder_store::catalog::{Attrs, NewNode, Replace, Unlink, XattrMode};
use larder_store::{Catalog, Op};
use larder_sync::{ResolveOptions, RetryStage};
use larder_testkit::Server;
use std::sync::Arc;

/// The maximum number of requests for pushing an entry below many deleted folders.
const MAX_REQUESTS: usize = 40;

fn paths(catalog: &dyn Catalog) -> Vec<String> {
    tree(catalog).into_keys().collect()
}

/// Checks that there are conflicts, and that all of them are with a deletion.
#[track_caller]
fn assert_conflicts_with_deletion(device: &Device) {
    let conflicts = device.mirror.conflicts().expect("records are readable");
    let mut kinds = Vec::from_iter(conflicts.into_iter().map(|conflict| conflict.kind));
    kinds.dedup();
    assert_eq!(kinds, [ConflictKind::Deleted { project: None }]);
}

/// Creates nested folders on the server and looks them up on the device. Returns their ids,
/// outermost first.
fn folders(server: &Arc<Server>, device: &Device, names: &[&str]) -> Vec<NodeId> {
    let mut ids = vec![ROOT];
    for text in names {
        let parent = ids[ids.len() - 1];
        let id = server.create(parent, text, NodeKind::Folder);
        assert_eq!(device.lookup(parent, text), id);
        ids.push(id);
    }
    ids.split_off(1)
}

#[test]
fn files_below_purged_folders_keep_their_path() {
    for levels in 1..=5 {
        // The number of purged nodes, from none to all.
        for purged in 0..=levels {
            let server = Server::new();
            let device = Device::new(&server);
            let names = &["D", "s", "t", "u", "v"][..levels];
            let folders = folders(&server, &device, names);
            device
                .create_node(folders[levels - 1], "f", Some(1))
                .expect("file was created");
            server.remove(ROOT, "D");
            server.purge(purged);
            follow(&device.mirror);
            let before = server.request_count();
            device.settle();
            assert!(
                server.request_count() - before < MAX_REQUESTS,
                "{} requests",
                server.request_count() - before
            );
            let path = format!("/{}/f", names.join("/"));
            assert!(paths(&server.catalog).contains(&path), "{levels} {purged}");
            assert_eq!(
                tree(&device.mirror),
                tree(&server.catalog),
                "{levels} {purged}"
            );
            assert_conflicts_with_deletion(&device);
        }
    }
}

#[test]
fn folders_are_restored_even_if_some_were_purged() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top, subfolder] = folders(&server, &device, &["D", "s"])[..] else {
        panic!("expected two folders")
    };
    for number in 0..3 {
        device
            .create_node(subfolder, &format!("f{number}"), Some(number))
            .expect("file was created");
    }
    server.remove(top, "s");
    server.remove(ROOT, "D");
    server.purge(1);
    assert!(server.catalog.node(top).is_ok() && server.catalog.node(subfolder).is_err());
    device.settle();
    assert_eq!(
        paths(&server.catalog),
        ["/D", "/D/s", "/D/s/f0", "/D/s/f1", "/D/s/f2"]
    );
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_conflicts_with_deletion(&device);
}

#[test]
fn many_changes_below_a_deleted_folder_restore_it_once() {
    let server = Server::new();
    let device = Device::new(&server);
    let folders = folders(&server, &device, &["D", "s"]);
    let old = server.create(folders[1], "old", NodeKind::File);
    assert_eq!(device.lookup(folders[1], "old"), old);
    device.write(old, 1).expect("the file is written");
    for number in 0..50 {
        device
            .create_node(folders[1], &format!("f{number}"), Some(2))
            .expect("file was created");
    }
    device
        .rename((folders[1], "f0"), (folders[0], "renamed"))
        .expect("the file is renamed");
    device
        .remove(folders[1], "f1")
        .expect("the name is removed");
    server.remove(ROOT, "D");
    server.purge(100);
    device.settle();
    assert_eq!(paths(&server.catalog).len(), 2 + 50);
    assert_eq!(
        server
            .catalog
            .node(old)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(1))
    );
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_conflicts_with_deletion(&device);
}

#[test]
fn below_a_purged_folder_moves_are_kept_and_attributes_are_dropped() {
    let server = Server::new();
    let device = Device::new(&server);
    let folders = folders(&server, &device, &["D", "s"]);
    for text in ["moves", "goes", "changes"] {
        let id = server.create(folders[1], text, NodeKind::File);
        assert_eq!(device.lookup(folders[1], text), id);
    }
    let modified_file = device.lookup(folders[1], "changes");
    device
        .rename((folders[1], "moves"), (folders[0], "moved"))
        .expect("the file is renamed");
    device
        .remove(folders[1], "goes")
        .expect("the name is removed");
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    device
        .run(Op::SetAttrs {
            node: modified_file,
            attrs,
        })
        .expect("the change is committed");
    server.remove(ROOT, "D");
    server.purge(100);
    device.settle();
    assert_eq!(paths(&server.catalog), ["/D", "/D/moved"]);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    assert_conflicts_with_deletion(&device);
}

/// Returns a device and one of its folders, which the server has moved into a folder that the
/// device does not know.
fn folder_moved_out_of_sight(server: &Arc<Server>) -> (Device, NodeId) {
    let outer = server.create(ROOT, "outer", NodeKind::Folder);
    let unknown = server.create(outer, "unknown", NodeKind::Folder);
    let device = Device::new(server);
    let [a, lost] = folders(server, &device, &["a", "s"])[..] else {
        panic!("expected two folders")
    };
    let to = (unknown, name("moved"));
    server
        .run(Op::Rename {
            from: (a, name("s")),
            to,
            replace: Replace::Nothing,
        })
        .expect("the change is committed");
    follow(&device.mirror);
    (device, lost)
}

#[test]
fn files_without_a_known_parent_go_to_the_recovery_folder() {
    let server = Server::new();
    let (device, lost) = folder_moved_out_of_sight(&server);
    let subfolder = device
        .create_node(lost, "below", None)
        .expect("folder was created");
    let first = device
        .create_node(subfolder, "first.txt", Some(1))
        .expect("file was created");
    device
        .create_node(subfolder, "second.txt", Some(2))
        .expect("file was created");
    device.mirror.claim_from(0, 9).expect("outbox is readable");
    device.write(first, 3).expect("the file is written");
    server.remove(ROOT, "outer");
    server.purge(100);
    device.settle();
    let server_paths = paths(&server.catalog);
    let files = |paths: &[String]| -> Vec<String> {
        paths
            .iter()
            .filter(|path| path.ends_with(".txt"))
            .cloned()
            .collect()
    };
    let expected = [
        "/Recovered/moved/below/first.txt",
        "/Recovered/moved/below/second.txt",
    ];
    assert_eq!(files(&server_paths), expected, "{server_paths:?}");
    assert_eq!(device.contents(), [3, 4].into());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    let conflicts = device.mirror.conflicts().expect("records are readable");
    let old: Vec<_> = conflicts
        .iter()
        .map(|conflict| conflict.old_path())
        .collect();
    assert_eq!(
        old,
        [Some("/moved/below")],
        "the folder's children need no record of their own"
    );
}

#[test]
fn files_in_a_folder_cycle_are_recovered_with_a_short_path() {
    let server = Server::new();
    let device = Device::new(&server);
    let [outer, inner] = folders(&server, &device, &["outer", "inner"])[..] else {
        panic!("expected two folders")
    };
    // The server moved both folders, but the device knows of only one move.
    let node = device.mirror.local().node(outer).expect("node exists");
    let node = Node {
        parent: inner,
        version: node.version + 1,
        ..node
    };
    let node = Box::new(NodeWithXattrs::new(node, Vec::new()));
    super::apply_remote(
        &device.mirror,
        larder_device_proto::RemoteChange::Node(node),
    );
    device
        .create_node(inner, "file", Some(1))
        .expect("file was created");
    server.remove(ROOT, "outer");
    server.purge(100);
    device.settle();
    let expected = [
        "/Recovered",
        "/Recovered/outer",
        "/Recovered/outer/inner",
        "/Recovered/outer/inner/file",
    ];
    assert_eq!(paths(&server.catalog), expected);
}

#[test]
fn recovered_files_are_recorded_with_both_paths() {
    let server = Server::new();
    let (device, lost) = folder_moved_out_of_sight(&server);
    device
        .create_node(lost, "file", Some(1))
        .expect("file was created");
    // Another device with the same label has already created the recovery folder.
    let existing = server.create(ROOT, "Recovered", NodeKind::Folder);
    server.create(existing, "other", NodeKind::File);
    server.remove(ROOT, "outer");
    device.settle();
    assert!(
        paths(&server.catalog).contains(&"/Recovered/moved/file".to_owned()),
        "{:?}",
        paths(&server.catalog)
    );
    let conflicts = device.mirror.conflicts().expect("records are readable");
    let [conflict] = &conflicts[..] else {
        panic!("expected one conflict")
    };
    assert_eq!(
        (conflict.theirs(), conflict.old_path()),
        (None, Some("/moved/file"))
    );
    assert_eq!(
        device
            .mirror
            .node(conflict.ours)
            .expect("node exists")
            .manifest_root(),
        Some(&manifest_root(1))
    );
    assert_eq!(device.mirror.recovered_count(), 1);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn conflict_records_without_paths_are_readable() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    device.settle();
    let record = format!(r#"{{"theirs":1,"ours":{file},"over":"Name","at":7}}"#);
    let table = larder_store::catalog::RawTable::Conflicts;
    let key = file.0.to_be_bytes().to_vec();
    commit(
        &device.mirror,
        vec![Op::SetRecord {
            table,
            key,
            value: Some(record.into_bytes()),
        }],
    )
    .expect("the change is committed");
    let conflicts = device.mirror.conflicts().expect("records are readable");
    let [conflict] = &conflicts[..] else {
        panic!("expected one conflict")
    };
    assert_eq!((conflict.ours, conflict.old_path()), (file, None));
}

#[test]
fn files_whose_id_is_taken_go_to_the_recovery_folder() {
    let server = Server::new();
    let device = Device::new(&server);
    let id = device
        .create_node(ROOT, "file", Some(1))
        .expect("file was created");
    let content = NodeContent::File(manifest_root(7));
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
    server
        .run(Op::Create {
            parent: ROOT,
            name: name("other"),
            node,
        })
        .expect("node was created");
    device.settle();
    assert_eq!(
        paths(&server.catalog),
        ["/Recovered", "/Recovered/file", "/other"]
    );
    assert_eq!(device.contents(), [2, 8].into());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn files_in_the_recovery_folder_are_recovered_too() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top] = folders(&server, &device, &["Recovered"])[..] else {
        panic!("expected a folder")
    };
    let id = device
        .create_node(top, "file", Some(1))
        .expect("file was created");
    device.write(id, 2).expect("the file is written");
    let content = NodeContent::File(manifest_root(7));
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
    server
        .run(Op::Create {
            parent: ROOT,
            name: name("other"),
            node,
        })
        .expect("node was created");
    device.settle();
    assert_eq!(device.contents(), [3, 8].into());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

/// Creates a different node on the server with the id of one of a device's nodes.
fn occupy_id(server: &Server, id: NodeId, kind: NodeKind) {
    let content = if kind == NodeKind::File {
        NodeContent::File(manifest_root(7))
    } else {
        NodeContent::None
    };
    let node = Box::new(NewNode {
        id,
        kind,
        mode: 0o644,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: false,
    });
    server
        .run(Op::Create {
            parent: ROOT,
            name: name("other"),
            node,
        })
        .expect("node was created");
}

#[test]
fn folders_in_the_recovery_folder_are_recovered_too() {
    for (kind, is_top) in [
        (NodeKind::File, false),
        (NodeKind::Folder, false),
        (NodeKind::Folder, true),
    ] {
        let server = Server::new();
        let device = Device::new(&server);
        let top = device
            .create_node(ROOT, "Recovered", None)
            .expect("folder was created");
        if !is_top {
            device.settle();
        }
        let folder = device
            .create_node(top, "folder", None)
            .expect("folder was created");
        let subfolder = device
            .create_node(folder, "below", None)
            .expect("folder was created");
        let first = device
            .create_node(folder, "first", Some(1))
            .expect("file was created");
        device
            .create_node(subfolder, "second", Some(2))
            .expect("file was created");
        device.mirror.claim_from(0, 9).expect("outbox is readable");
        device.write(first, 3).expect("the file is written");
        occupy_id(&server, if is_top { top } else { folder }, kind);
        device.settle();
        let server_paths = paths(&server.catalog);
        let count_ending_with = |count_ending_with: &str| {
            server_paths
                .iter()
                .filter(|path| path.ends_with(count_ending_with))
                .count()
        };
        assert_eq!(
            (
                count_ending_with("/first"),
                count_ending_with("/below/second")
            ),
            (1, 1),
            "{server_paths:?}"
        );
        assert_eq!(server_paths.len(), 6, "{server_paths:?}");
        let contents = if kind == NodeKind::File {
            vec![3, 4, 8]
        } else {
            vec![3, 4]
        };
        assert_eq!(device.contents(), contents.into_iter().collect());
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
    }
}

#[test]
fn renamed_folders_whose_id_is_taken_keep_their_files() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top] = folders(&server, &device, &["Recovered"])[..] else {
        panic!("expected a folder")
    };
    let folder = device
        .create_node(top, "folder", None)
        .expect("folder was created");
    device
        .create_node(folder, "first", Some(1))
        .expect("file was created");
    device.mirror.claim_from(0, 9).expect("outbox is readable");
    device
        .rename((top, "folder"), (ROOT, "renamed"))
        .expect("the file is renamed");
    device
        .create_node(folder, "second", Some(2))
        .expect("file was created");
    occupy_id(&server, folder, NodeKind::Folder);
    device.settle();
    assert_eq!(device.contents(), [2, 3].into());
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn undeleted_folders_show_their_current_entries() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top, subfolder] = folders(&server, &device, &["D", "s"])[..] else {
        panic!("expected two folders")
    };
    server.create(subfolder, "stays", NodeKind::File);
    server.create(subfolder, "goes", NodeKind::File);
    assert_eq!(tree(&device.mirror).len(), 4);
    let new = server.create(subfolder, "new", NodeKind::File);
    server.remove(ROOT, "D");
    // The device learns of the new file only after the file was deleted along with its folders.
    follow(&device.mirror);
    server
        .run(Op::Undelete {
            node: top,
            to: (ROOT, name("back")),
        })
        .expect("the folder is restored");
    server
        .run(Op::Unlink {
            parent: subfolder,
            name: name("goes"),
            mode: Unlink::File,
        })
        .expect("the change is committed");
    follow(&device.mirror);
    assert_eq!(
        paths(&device.mirror),
        ["/back", "/back/s", "/back/s/new", "/back/s/stays"]
    );
    assert_eq!(device.lookup(subfolder, "new"), new);
}

/// Recreates a node on the server under its former id, as another device does when it has written
/// to the node.
fn recreate(server: &Server, at: (NodeId, &str), id: NodeId, content: Option<u8>) {
    let (kind, content) = match content {
        Some(content) => (NodeKind::File, NodeContent::File(manifest_root(content))),
        None => (NodeKind::Folder, NodeContent::None),
    };
    let node = Box::new(NewNode {
        id,
        kind,
        mode: 0o755,
        uid: 1,
        gid: 2,
        content,
        mtime: None,
        draft: false,
    });
    server
        .run(Op::Create {
            parent: at.0,
            name: name(at.1),
            node,
        })
        .expect("node was created");
    server
        .run(Op::SetXattr {
            node: id,
            name: GENERATION_XATTR.to_vec(),
            value: Some(1_u64.to_be_bytes().to_vec()),
            mode: XattrMode::Any,
        })
        .expect("the generation is set");
}

#[test]
fn folders_recreated_elsewhere_have_no_old_entries() {
    for sees_deletion in [true, false] {
        let server = Server::new();
        let device = Device::new(&server);
        let [_, subfolder] = folders(&server, &device, &["D", "s"])[..] else {
            panic!("expected two folders")
        };
        server.create(subfolder, "old", NodeKind::File);
        assert_eq!(tree(&device.mirror).len(), 3);
        follow(&device.mirror);
        server.remove(ROOT, "D");
        if sees_deletion {
            follow(&device.mirror);
        }
        server.purge(100);
        recreate(&server, (ROOT, "again"), subfolder, None);
        follow(&device.mirror);
        assert_eq!(paths(&device.mirror), ["/again"], "{sees_deletion}");
    }
}

#[test]
fn nodes_recreated_in_place_show_their_new_state() {
    let server = Server::new();
    let device = Device::new(&server);
    let [top, subfolder] = folders(&server, &device, &["D", "s"])[..] else {
        panic!("expected two folders")
    };
    let file = server.create(subfolder, "file", NodeKind::File);
    for mode in [0o600, 0o640, 0o644] {
        for node in [subfolder, file] {
            let attrs = Attrs {
                mode: Some(mode),
                ..Attrs::default()
            };
            server
                .run(Op::SetAttrs { node, attrs })
                .expect("the change is committed");
        }
    }
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
    follow(&device.mirror);
    server.remove(ROOT, "D");
    follow(&device.mirror);
    server.purge(100);
    recreate(&server, (ROOT, "D"), top, None);
    recreate(&server, (top, "s"), subfolder, None);
    recreate(&server, (subfolder, "file"), file, Some(1));
    follow(&device.mirror);
    assert_eq!(tree(&device.mirror), tree(&server.catalog));
}

#[test]
fn recovery_folder_gets_a_new_id_if_a_restored_server_rejects_its_own() -> larder_core::Result<()> {
    for rejections in [1, 2] {
        let server = Server::new();
        let device = Device::new(&server);
        let top = folders(&server, &device, &["Recovered"])[0];
        device.create_node(top, "file", Some(1))?;
        server.remove(ROOT, "Recovered");
        server.purge(9);

        // The entry first tries to undelete the folder, and then to recreate it under its old id.
        for _ in 0..rejections {
            device.push(1);
        }
        let entry = device.mirror.claim_from(0, 1)?.remove(0);
        let options = ResolveOptions {
            label: "conflict",
            recovery_folder: "Recovered",
            policy: device.policy,
            stage: RetryStage::Recover,
            at: Timestamp(1),
        };
        let rewrite = device.mirror.resolve(&entry, None, &[], &options)?;
        device
            .mirror
            .rewrite(rewrite.expect("the entry is rewritten"), Vec::new())?;

        device.settle();
        assert!(!server.created.lock().contains(&top));
        assert_eq!(device.contents(), [2].into());
        assert_eq!(tree(&device.mirror), tree(&server.catalog));
    }
    Ok(())
}
