//! Tests which set-id bits, capabilities and device numbers survive each operation through each
//! frontend.

mod deleted;

use crate::attributes::drive;
use larder_core::{DrivePath, ErrorKind, Name, Node, NodeContent, NodeId, NodeKind};
use larder_drive::acl::ACCESS;
use larder_drive::privileges::CAPABILITY;
use larder_drive::{Actor, CopyDepth, Drive, Frontend, WriteTarget};
use larder_store::catalog::{Attrs, NewNode, XattrMode};
use larder_store::{Durability, Op};
use larder_testkit::reduced;
use std::sync::Arc;

/// The tested modes: set-uid, set-gid, both, and the bit for mandatory locking, which grants
/// nothing.
const MODES: [u16; 4] = [0o4755, 0o2755, 0o6711, 0o2644];

/// The actors, named after the frontend they use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    Mount,
    ApiOwner,
    ApiEditor,
    Dav,
    Command,
}

impl Caller {
    const ALL: [Caller; 5] = [
        Caller::Mount,
        Caller::ApiOwner,
        Caller::ApiEditor,
        Caller::Dav,
        Caller::Command,
    ];

    fn actor(self) -> Actor {
        let frontend = match self {
            Caller::Mount => Frontend::Mount,
            Caller::Dav => Frontend::Dav,
            _ => Frontend::Api,
        };
        let actor = Actor::new(frontend, 7, 7, "ann");
        Actor {
            keeps_privileges: actor.keeps_privileges || self == Caller::ApiOwner,
            ..actor
        }
    }

    fn keeps_privileges(self) -> bool {
        matches!(self, Caller::Mount | Caller::ApiOwner)
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn path(text: &str) -> DrivePath {
    DrivePath::parse(text).expect("the path is valid")
}

fn content(drive: &Arc<Drive>, bytes: &[u8]) -> NodeContent {
    let mut upload = drive.upload();
    upload.write(bytes).expect("the file is written");
    NodeContent::File(
        upload
            .finalize()
            .expect("the upload is finalized")
            .root()
            .clone(),
    )
}

fn create(
    drive: &Arc<Drive>,
    parent: NodeId,
    text: &str,
    kind: NodeKind,
    mode: u16,
    content: NodeContent,
) -> Op {
    let id = drive.catalog().new_id().expect("an id is reserved");
    let node = NewNode {
        id,
        kind,
        mode,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    };
    Op::Create {
        parent,
        name: name(text),
        node: Box::new(node),
    }
}

fn set_xattr_op(node: NodeId, attribute: &[u8]) -> Op {
    Op::SetXattr {
        node,
        name: attribute.to_vec(),
        value: Some(vec![1]),
        mode: XattrMode::Any,
    }
}

fn commit(drive: &Drive, caller: Caller, ops: Vec<Op>) -> larder_core::Result<()> {
    drive
        .commit(&caller.actor(), Vec::new(), ops, Durability::Process)
        .map(drop)
}

/// Creates an executable with the given mode and with capabilities, as root would in the server's
/// mount.
fn create_executable(drive: &Arc<Drive>, parent: NodeId, text: &str, mode: u16) -> NodeId {
    let create_op = create(
        drive,
        parent,
        text,
        NodeKind::File,
        mode,
        content(drive, b"root's program"),
    );
    commit(drive, Caller::Mount, vec![create_op]).expect("node was created");
    let id = drive.lookup(parent, &name(text)).expect("name exists").id;
    commit(drive, Caller::Mount, vec![set_xattr_op(id, CAPABILITY)]).expect("attribute was set");
    id
}

/// Returns the set-id bits that have an effect.
fn bits(mode: u16) -> u16 {
    if mode & 0o010 == 0 {
        mode & 0o4000
    } else {
        mode & 0o6000
    }
}

fn is_capable(drive: &Drive, id: NodeId) -> bool {
    drive.catalog().xattr(id, CAPABILITY).is_ok()
}

/// Panics unless the file's mode and capabilities are as expected.
#[track_caller]
fn check(drive: &Drive, id: NodeId, mode: u16, is_kept: bool, label: &str) {
    let node = drive.node(id).expect("node exists");
    let expected = if is_kept { mode } else { mode & !bits(mode) };
    assert_eq!(
        format!("{:o}", node.mode),
        format!("{expected:o}"),
        "{label}: mode"
    );
    assert_eq!(is_capable(drive, id), is_kept, "{label}: capabilities");
}

/// Applies `change` to an executable for every actor and mode, and checks the node that `change`
/// returns.
fn check_all_callers(
    label: &str,
    keeps_privileges: fn(Caller) -> bool,
    change: impl Fn(&Arc<Drive>, Caller, NodeId) -> NodeId,
) {
    for caller in Caller::ALL {
        for mode in MODES {
            let drive = drive();
            let id = create_executable(&drive, NodeId::ROOT, "program", mode);
            let id = change(&drive, caller, id);
            check(
                &drive,
                id,
                mode,
                keeps_privileges(caller),
                &format!("{label} by {caller:?}, {mode:o}"),
            );
        }
    }
}

#[test]
fn only_permitted_actors_create_files_with_privileges() {
    check_all_callers("create", Caller::keeps_privileges, |drive, caller, old| {
        let mode = drive.node(old).expect("node exists").mode;
        let create_op = create(
            drive,
            NodeId::ROOT,
            "new",
            NodeKind::File,
            mode,
            content(drive, b"x"),
        );
        let Op::Create { node, .. } = &create_op else {
            unreachable!("create returns Op::Create")
        };
        let id = node.id;
        commit(drive, caller, vec![create_op, set_xattr_op(id, CAPABILITY)])
            .expect("node was created");
        id
    });
}

#[test]
fn new_content_removes_privileges() {
    check_all_callers("content", Caller::keeps_privileges, |drive, caller, id| {
        let NodeContent::File(root) = content(drive, b"another user's program") else {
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
        commit(drive, caller, vec![op]).expect("the change is committed");
        id
    });
}

#[test]
fn new_content_removes_privileges_set_in_the_same_commit() {
    check_all_callers(
        "content and mode",
        Caller::keeps_privileges,
        |drive, caller, id| {
            let NodeContent::File(root) = content(drive, b"another user's program") else {
                unreachable!("a file")
            };
            let mtime = drive.now();
            let mode = Some(drive.node(id).expect("node exists").mode);
            let ops = vec![
                Op::SetContent {
                    node: id,
                    root,
                    mtime,
                    interim: None,
                    base: None,
                },
                Op::SetAttrs {
                    node: id,
                    attrs: Attrs {
                        mode,
                        ..Attrs::default()
                    },
                },
                set_xattr_op(id, CAPABILITY),
            ];
            commit(drive, caller, ops).expect("the change is committed");
            id
        },
    );
}

#[test]
fn upload_over_an_executable_removes_privileges() {
    check_all_callers("upload", Caller::keeps_privileges, |drive, caller, _| {
        let mut upload = drive.upload();
        upload
            .write(b"another user's program")
            .expect("the file is written");
        let name = name("program");
        let target = WriteTarget {
            parent: NodeId::ROOT,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload
            .finish(&caller.actor(), target)
            .expect("the upload is published")
            .id
    });
}

#[test]
fn changing_the_owner_removes_privileges() {
    for attrs in [
        Attrs {
            uid: Some(7),
            ..Attrs::default()
        },
        Attrs {
            gid: Some(7),
            ..Attrs::default()
        },
    ] {
        check_all_callers("chown", Caller::keeps_privileges, |drive, caller, id| {
            let mode = Some(drive.node(id).expect("node exists").mode);
            for attrs in [attrs, Attrs { mode, ..attrs }] {
                commit(drive, caller, vec![Op::SetAttrs { node: id, attrs }])
                    .expect("the change is committed");
            }
            id
        });
    }
    check_all_callers(
        "chown to the owner that it has",
        |_| true,
        |drive, caller, id| {
            let attrs = Attrs {
                uid: Some(0),
                gid: Some(0),
                ..Attrs::default()
            };
            commit(drive, caller, vec![Op::SetAttrs { node: id, attrs }])
                .expect("the change is committed");
            id
        },
    );
}

#[test]
fn chmod_may_keep_set_id_bits_but_never_adds_them() {
    for caller in Caller::ALL {
        for mode in [0o4755, 0o2755, 0o6711] {
            let drive = drive();
            let id = create_executable(&drive, NodeId::ROOT, "program", mode);
            let set = |id, mode| {
                let attrs = Attrs {
                    mode: Some(mode),
                    ..Attrs::default()
                };
                commit(&drive, caller, vec![Op::SetAttrs { node: id, attrs }])
                    .expect("the change is committed");
                format!("{:o}", drive.node(id).expect("node exists").mode)
            };
            let narrower_mode = mode & !0o001;
            let wider_mode = mode | 0o001;
            assert_eq!(
                set(id, narrower_mode),
                format!("{narrower_mode:o}"),
                "{caller:?}: fewer users may run it"
            );
            assert!(is_capable(&drive, id), "{caller:?}: fewer users may run it");
            let expected = if caller.keeps_privileges() {
                wider_mode
            } else {
                wider_mode & 0o777
            };
            assert_eq!(
                set(id, wider_mode),
                format!("{expected:o}"),
                "{caller:?}: more users may run it"
            );
            assert_eq!(
                is_capable(&drive, id),
                caller.keeps_privileges(),
                "{caller:?}: more users may run it"
            );
            let plain = create(
                &drive,
                NodeId::ROOT,
                "plain",
                NodeKind::File,
                0o755,
                content(&drive, b"x"),
            );
            commit(&drive, Caller::Mount, vec![plain]).expect("node was created");
            let plain = drive
                .lookup(NodeId::ROOT, &name("plain"))
                .expect("name exists")
                .id;
            let expected = if caller.keeps_privileges() {
                mode
            } else {
                mode & 0o777
            };
            assert_eq!(
                set(plain, mode),
                format!("{expected:o}"),
                "{caller:?}: a plain file"
            );
        }
    }
}

#[test]
fn an_access_control_list_removes_privileges() {
    let entry = |tag: u8, rights: u8, id: u8| [tag, 0, rights, 0, id, id, id, id];
    let no_id = 0xff;
    // This ACL lets one more user run the file.
    let entries = [
        entry(1, 7, no_id),
        entry(2, 5, 5),
        entry(4, 5, no_id),
        entry(16, 5, no_id),
    ];
    let acl = [&[2, 0, 0, 0][..], &entries.concat(), &entry(32, 5, no_id)].concat();
    check_all_callers(
        "access control list",
        Caller::keeps_privileges,
        |drive, caller, id| {
            let set = |value| Op::SetXattr {
                node: id,
                name: ACCESS.to_vec(),
                value,
                mode: XattrMode::Any,
            };
            commit(drive, caller, vec![set(Some(acl.clone()))]).expect("the change is committed");
            id
        },
    );
    check_all_callers(
        "no access control list",
        Caller::keeps_privileges,
        |drive, caller, id| {
            let set = |value| Op::SetXattr {
                node: id,
                name: ACCESS.to_vec(),
                value,
                mode: XattrMode::Any,
            };
            commit(drive, Caller::Mount, vec![set(Some(acl.clone()))])
                .expect("the change is committed");
            commit(drive, caller, vec![set(None)]).expect("the change is committed");
            id
        },
    );
}

#[test]
fn a_copy_has_no_privileges() {
    check_all_callers("copy", Caller::keeps_privileges, |drive, caller, id| {
        let to = (NodeId::ROOT, name("copy"));
        let copied = drive.copy(&caller.actor(), id, CopyDepth::Infinity, to);
        copied.expect("the node is copied").id
    });
}

#[test]
fn moves_and_links_keep_privileges() {
    check_all_callers(
        "move",
        |_| true,
        |drive, caller, id| {
            let from = (NodeId::ROOT, name("program"));
            let to = (NodeId::ROOT, name("moved"));
            drive
                .rename(&caller.actor(), from, to)
                .expect("the file is moved");
            commit(
                drive,
                caller,
                vec![Op::Link {
                    node: id,
                    parent: NodeId::ROOT,
                    name: name("too"),
                }],
            )
            .expect("the change is committed");
            id
        },
    );
}

#[test]
fn privileged_attributes_are_ignored_without_permission() {
    for caller in Caller::ALL {
        let drive = drive();
        let id = create_executable(&drive, NodeId::ROOT, "program", 0o755);
        commit(
            &drive,
            Caller::Mount,
            vec![set_xattr_op(id, b"trusted.kept")],
        )
        .expect("attribute was set");
        commit(
            &drive,
            caller,
            vec![
                set_xattr_op(id, b"trusted.new"),
                set_xattr_op(id, b"security.new"),
                set_xattr_op(id, b"user.new"),
            ],
        )
        .expect("the change is committed");
        let has_xattr = |name: &[u8]| drive.catalog().xattr(id, name).is_ok();
        assert!(has_xattr(b"user.new"), "{caller:?}");
        assert_eq!(
            (has_xattr(b"trusted.new"), has_xattr(b"security.new")),
            (caller.keeps_privileges(), caller.keeps_privileges()),
            "{caller:?}"
        );
        let remove = |name: &[u8]| {
            let op = Op::SetXattr {
                node: id,
                name: name.to_vec(),
                value: None,
                mode: XattrMode::Any,
            };
            commit(&drive, caller, vec![op]).expect("the change is committed");
        };
        remove(b"trusted.kept");
        assert_eq!(
            has_xattr(b"trusted.kept"),
            !caller.keeps_privileges(),
            "{caller:?}"
        );
        remove(CAPABILITY);
        assert!(
            !has_xattr(CAPABILITY),
            "{caller:?}: any actor may remove them"
        );
    }
}

#[test]
fn device_nodes_lose_their_number_without_permission() {
    let number = 0x0801;
    let device = |node: &Node| match node.content {
        NodeContent::Device(number) => number,
        _ => unreachable!("a device node"),
    };
    for (caller, kind) in Caller::ALL.into_iter().flat_map(|caller| {
        [
            (caller, NodeKind::BlockDevice),
            (caller, NodeKind::CharDevice),
        ]
    }) {
        let drive = drive();
        let expected = if caller.keeps_privileges() { number } else { 0 };
        let create_op = create(
            &drive,
            NodeId::ROOT,
            "disk",
            kind,
            0o666,
            NodeContent::Device(number),
        );
        commit(&drive, caller, vec![create_op]).expect("node was created");
        let node = drive
            .lookup(NodeId::ROOT, &name("disk"))
            .expect("name exists");
        assert_eq!(device(&node), expected, "{caller:?}");
        let create_op = create(
            &drive,
            NodeId::ROOT,
            "root's",
            kind,
            0o600,
            NodeContent::Device(number),
        );
        commit(&drive, Caller::Mount, vec![create_op]).expect("node was created");
        let node = drive
            .lookup(NodeId::ROOT, &name("root's"))
            .expect("name exists");
        let to = (NodeId::ROOT, name("copy"));
        let copy = drive.copy(&caller.actor(), node.id, CopyDepth::Zero, to);
        assert_eq!(
            device(&copy.expect("the node is copied")),
            expected,
            "{caller:?}: a copy"
        );
    }
}

#[test]
fn devices_cannot_set_reserved_attributes() {
    let drive = drive();
    let id = create_executable(&drive, NodeId::ROOT, "file", 0o644);
    for caller in [Caller::ApiOwner, Caller::ApiEditor] {
        let rejected = [
            "user.larder.state",
            "user.",
            "system.posix_acl_access",
            "plain",
            "dav.x",
            "dav.{u}",
            "dav.{u}a b",
        ];
        for attribute in rejected {
            let error = commit(&drive, caller, vec![set_xattr_op(id, attribute.as_bytes())])
                .expect_err(attribute);
            assert_eq!(error.kind(), ErrorKind::Invalid, "{attribute}");
        }
        let property = |value: &[u8]| Op::SetXattr {
            node: id,
            name: b"dav.{urn:x}color".to_vec(),
            value: Some(value.to_vec()),
            mode: XattrMode::Any,
        };
        commit(
            &drive,
            caller,
            vec![property(b"<color xmlns='urn:x'>red</color>")],
        )
        .expect("dead property is accepted");
        assert_eq!(
            commit(&drive, caller, vec![property(b"red")])
                .expect_err("value is not an element")
                .kind(),
            ErrorKind::Invalid
        );
    }
}

#[test]
fn concurrent_changes_do_not_restore_privileges() {
    let drive = drive();
    let id = create_executable(&drive, NodeId::ROOT, "program", 0o4755);
    let NodeContent::File(theirs) = content(&drive, b"an editor's program") else {
        unreachable!("a file")
    };
    let NodeContent::File(ours) = content(&drive, b"root's program") else {
        unreachable!("a file")
    };
    for _ in 0..reduced(500) {
        let mtime = drive.now();
        let put = |root: &larder_core::ManifestRoot| Op::SetContent {
            node: id,
            root: root.clone(),
            mtime,
            interim: None,
            base: None,
        };
        let mode = |mode| Op::SetAttrs {
            node: id,
            attrs: Attrs {
                mode: Some(mode),
                ..Attrs::default()
            },
        };
        commit(&drive, Caller::Mount, vec![put(&ours), mode(0o4755)])
            .expect("the change is committed");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                commit(&drive, Caller::Dav, vec![put(&theirs)]).expect("the content is stored")
            });
            // This chmod would preserve the set-id bits that it reads, but must not once another
            // user has replaced the content.
            scope.spawn(|| {
                commit(&drive, Caller::ApiEditor, vec![mode(0o4711)])
                    .expect("the change is committed")
            });
        });
        let node = drive.node(id).expect("node exists");
        assert_eq!(
            (node.manifest_root(), node.mode & 0o6000),
            (Some(&theirs), 0)
        );
    }
}
