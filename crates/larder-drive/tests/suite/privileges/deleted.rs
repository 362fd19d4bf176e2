//! Tests that restored nodes have no privileges, unless the actor may grant them.

use super::{Who, check, commit, content, drive, name, path, program, table};
use larder_core::{Name, NodeContent, NodeId};
use larder_drive::RestorePoint;
use larder_store::Op;
use larder_store::catalog::{Replace, Unlink};

#[test]
fn restored_files_have_no_privileges() {
    table(
        "restore of a deleted file",
        |_| false,
        |drive, who, id| {
            drive
                .remove(&Who::Mount.actor(), NodeId::ROOT, &name("program"), Unlink::File)
                .expect("the name is removed");
            drive
                .history()
                .restore(&who.actor(), &path("program"), RestorePoint::Latest, None)
                .expect("the path is restored");
            id
        },
    );
    table(
        "restore of an older content",
        |_| false,
        |drive, who, id| {
            let NodeContent::File(head) = content(drive, b"a later one") else { unreachable!("a file") };
            let mtime = drive.now();
            let op = Op::SetContent { node: id, head, mtime, interim: None, base: None };
            commit(drive, Who::Mount, vec![op]).expect("the change is committed");
            drive
                .history()
                .restore(&who.actor(), &path("program"), RestorePoint::Version(1), None)
                .expect("the path is restored");
            id
        },
    );
}

#[test]
fn files_in_a_restored_folder_have_no_privileges() {
    type Back = fn(&[NodeId; 4]) -> Op;
    // Which node of top/middle/deep/program is restored, and how.
    let ways: [(usize, Back); 6] = [
        (0, |ids| Op::Undelete { node: ids[0], to: back() }),
        (0, |ids| Op::Revive { node: ids[0], to: back() }),
        (2, |ids| Op::Revive { node: ids[2], to: back() }),
        (3, |ids| Op::Revive { node: ids[3], to: back() }),
        (2, |ids| rename((ids[1], "deep"))),
        (3, |ids| rename((ids[2], "program"))),
    ];
    for (who, (comes, op)) in Who::ALL.into_iter().flat_map(|who| ways.map(|way| (who, way))) {
        let drive = drive();
        let root = Who::Mount.actor();
        let folder = |parent, text, mode| {
            drive.make_folder(&root, parent, name(text), mode).expect("folder was created").id
        };
        let top = folder(NodeId::ROOT, "top", 0o2755);
        let middle = folder(top, "middle", 0o755);
        let deep = folder(middle, "deep", 0o755);
        let id = program(&drive, deep, "program", 0o4755);
        drive.remove(&root, NodeId::ROOT, &name("top"), Unlink::Tree).expect("the name is removed");
        let op = op(&[top, middle, deep, id]);
        let what = format!("{who:?}: {op:?}");
        commit(&drive, who, vec![op]).expect(&what);
        check(&drive, id, 0o4755, who.keeps(), &what);
        assert_eq!(drive.node(top).expect("node exists").mode, 0o2755, "a folder's set-gid bit remains");
        let there = ["back/middle/deep/program", "", "back/program", "back"][comes];
        assert_eq!(drive.resolve(&path(there)).expect("path exists").id, id, "{what}");
    }
}

fn back() -> (NodeId, Name) {
    (NodeId::ROOT, name("back"))
}

fn rename(from: (NodeId, &str)) -> Op {
    Op::Rename { from: (from.0, name(from.1)), to: back(), replace: Replace::Posix }
}

#[test]
fn linking_a_deleted_program_grants_no_privileges() {
    for who in Who::ALL {
        let drive = drive();
        let root = Who::Mount.actor();
        let top = drive.make_folder(&root, NodeId::ROOT, name("top"), 0o755).expect("folder was created").id;
        let id = program(&drive, top, "program", 0o4755);
        let link = |parent, text| vec![Op::Link { node: id, parent, name: name(text) }];
        commit(&drive, Who::Mount, link(top, "too")).expect("the change is committed");
        drive.remove(&root, NodeId::ROOT, &name("top"), Unlink::Tree).expect("the name is removed");
        commit(&drive, who, link(NodeId::ROOT, "back")).expect("the change is committed");
        check(&drive, id, 0o4755, who.keeps(), &format!("{who:?}"));
    }
}
