//! Tests that restored nodes have no privileges, unless the actor may grant them.

use super::{
    Caller, check, check_all_callers, commit, content, create_executable, drive, name, path,
};
use larder_core::{Name, NodeContent, NodeId};
use larder_drive::RestorePoint;
use larder_store::Op;
use larder_store::catalog::{Replace, Unlink};

#[test]
fn restored_files_have_no_privileges() {
    check_all_callers(
        "restore of a deleted file",
        |_| false,
        |drive, caller, id| {
            drive
                .remove(
                    &Caller::Mount.actor(),
                    NodeId::ROOT,
                    &name("program"),
                    Unlink::File,
                )
                .expect("the name is removed");
            drive
                .history()
                .restore(
                    &caller.actor(),
                    &path("program"),
                    RestorePoint::Latest,
                    None,
                )
                .expect("the path is restored");
            id
        },
    );
    check_all_callers(
        "restore of an older content",
        |_| false,
        |drive, caller, id| {
            let NodeContent::File(root) = content(drive, b"a later one") else {
                unreachable!("a file")
            };
            let mtime = drive.now();
            let op = Op::SetContent {
                node: id,
                root,
                mtime,
                interim: None,
                base: None,
            };
            commit(drive, Caller::Mount, vec![op]).expect("the change is committed");
            drive
                .history()
                .restore(
                    &caller.actor(),
                    &path("program"),
                    RestorePoint::Version(1),
                    None,
                )
                .expect("the path is restored");
            id
        },
    );
}

#[test]
fn files_in_a_restored_folder_have_no_privileges() {
    type RestoreOp = fn(&[NodeId; 4]) -> Op;
    // Each case gives the index of the node in `top/middle/deep/program` that is restored, and the
    // operation that restores it.
    let cases: [(usize, RestoreOp); 6] = [
        (0, |ids| Op::Undelete {
            node: ids[0],
            to: destination(),
        }),
        (0, |ids| Op::Revive {
            node: ids[0],
            to: destination(),
        }),
        (2, |ids| Op::Revive {
            node: ids[2],
            to: destination(),
        }),
        (3, |ids| Op::Revive {
            node: ids[3],
            to: destination(),
        }),
        (2, |ids| rename((ids[1], "deep"))),
        (3, |ids| rename((ids[2], "program"))),
    ];
    for (caller, (restored_index, op)) in Caller::ALL
        .into_iter()
        .flat_map(|caller| cases.map(|case| (caller, case)))
    {
        let drive = drive();
        let root = Caller::Mount.actor();
        let folder = |parent, text, mode| {
            drive
                .make_folder(&root, parent, name(text), mode)
                .expect("folder was created")
                .id
        };
        let top = folder(NodeId::ROOT, "top", 0o2755);
        let middle = folder(top, "middle", 0o755);
        let deep = folder(middle, "deep", 0o755);
        let id = create_executable(&drive, deep, "program", 0o4755);
        drive
            .remove(&root, NodeId::ROOT, &name("top"), Unlink::Tree)
            .expect("the name is removed");
        let op = op(&[top, middle, deep, id]);
        let label = format!("{caller:?}: {op:?}");
        commit(&drive, caller, vec![op]).expect(&label);
        check(&drive, id, 0o4755, caller.keeps_privileges(), &label);
        assert_eq!(
            drive.node(top).expect("node exists").mode,
            0o2755,
            "a folder's set-gid bit remains"
        );
        let restored_path =
            ["back/middle/deep/program", "", "back/program", "back"][restored_index];
        assert_eq!(
            drive.resolve(&path(restored_path)).expect("path exists").id,
            id,
            "{label}"
        );
    }
}

fn destination() -> (NodeId, Name) {
    (NodeId::ROOT, name("back"))
}

fn rename(from: (NodeId, &str)) -> Op {
    Op::Rename {
        from: (from.0, name(from.1)),
        to: destination(),
        replace: Replace::Posix,
    }
}

#[test]
fn linking_a_deleted_executable_grants_no_privileges() {
    for caller in Caller::ALL {
        let drive = drive();
        let root = Caller::Mount.actor();
        let top = drive
            .make_folder(&root, NodeId::ROOT, name("top"), 0o755)
            .expect("folder was created")
            .id;
        let id = create_executable(&drive, top, "program", 0o4755);
        let link = |parent, text| {
            vec![Op::Link {
                node: id,
                parent,
                name: name(text),
            }]
        };
        commit(&drive, Caller::Mount, link(top, "too")).expect("the change is committed");
        drive
            .remove(&root, NodeId::ROOT, &name("top"), Unlink::Tree)
            .expect("the name is removed");
        commit(&drive, caller, link(NodeId::ROOT, "back")).expect("the change is committed");
        check(
            &drive,
            id,
            0o4755,
            caller.keeps_privileges(),
            &format!("{caller:?}"),
        );
    }
}
