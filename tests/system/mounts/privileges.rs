//! Tests which privileges execve(2) grants to programs that entered a drive through each frontend,
//! on mounts with and without `suid`.

#![cfg(target_os = "linux")]

use crate::support::mount::{TIME_LIMIT_S, TestMount};
use crate::support::{is_root, missing_requirement, skip};
use larder_core::{Name, NodeContent, NodeId, NodeKind};
use larder_drive::privileges::CAPABILITY;
use larder_drive::{Actor, CopyDepth, Frontend};
use larder_store::catalog::{Attrs, NewNode, Unlink, XattrMode};
use larder_store::{Durability, Op};
use std::path::Path;
use std::process::Command;

/// An unprivileged user id. It has only the privileges that a program grants.
const NOBODY: &str = "65534";
/// CAP_SETUID, permitted and effective, as version 2 of `struct vfs_cap_data`. Source:
/// include/uapi/linux/capability.h.
const CAP_SETUID_XATTR: [u8; 20] = [1, 0, 0, 2, 128, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Mounts a drive. With `suid`, set-id bits have an effect.
fn mount(suid: bool) -> Option<TestMount> {
    if let Some(reason) = missing_requirement(true, &["setpriv", "id"]) {
        skip(&reason);
        return None;
    }
    if !is_root() {
        skip("only root can act as several users");
        return None;
    }
    TestMount::with_options(TIME_LIMIT_S, |options| options.suid = suid)
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns the content of a program that is installed on this machine.
fn program(program: &str) -> Vec<u8> {
    let candidates = ["/usr/bin", "/bin"].map(|folder| Path::new(folder).join(program));
    candidates
        .iter()
        .find_map(|path| std::fs::read(path).ok())
        .expect("one of the programs exists")
}

/// Runs `file`, a copy of setpriv in the mount, as `nobody`, and tries to become root with it.
/// Returns the resulting user id, or an empty string if that is denied.
fn try_become_root(mount: &TestMount, file: &str) -> String {
    let path = mount.path(file);
    run(
        mount,
        &[
            path.to_str().expect("the value is UTF-8"),
            "--reuid=0",
            "--keep-groups",
            "id",
            "-u",
        ],
    )
}

fn run(mount: &TestMount, command: &[&str]) -> String {
    let output = Command::new("setpriv")
        .args([
            &format!("--reuid={NOBODY}"),
            &format!("--regid={NOBODY}"),
            "--clear-groups",
        ])
        .args(command)
        .current_dir(mount.path(""))
        .output()
        .expect("setpriv runs");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn actors() -> [(&'static str, Actor, bool); 4] {
    let owner = Actor {
        keeps_privileges: true,
        ..Actor::new(Frontend::Api, 0, 0, "owner")
    };
    [
        ("kernel", Actor::new(Frontend::Mount, 0, 0, ""), true),
        ("owner's device", owner, true),
        (
            "editor's device",
            Actor::new(Frontend::Api, 0, 0, "editor"),
            false,
        ),
        ("WebDAV", Actor::new(Frontend::Dav, 0, 0, "editor"), false),
    ]
}

/// Creates a root-owned program with the given mode, as `actor`.
fn create_executable(
    mount: &TestMount,
    actor: &Actor,
    file: &str,
    bytes: &[u8],
    mode: u16,
) -> NodeId {
    let drive = mount.drive();
    let mut upload = drive.upload();
    upload.write(bytes).expect("bytes were accepted");
    let finalized = upload.finalize().expect("the upload is finalized");
    let id = drive.catalog().new_id().expect("an id is reserved");
    let content = NodeContent::File(finalized.root().clone());
    let node = NewNode {
        id,
        kind: NodeKind::File,
        mode,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    };
    let create = Op::Create {
        parent: NodeId::ROOT,
        name: name(file),
        node: Box::new(node),
    };
    drive
        .commit(actor, Vec::new(), vec![create], Durability::Process)
        .expect("file was committed");
    id
}

fn grant_capability(mount: &TestMount, actor: &Actor, id: NodeId) {
    let name = CAPABILITY.to_vec();
    let value = Some(CAP_SETUID_XATTR.to_vec());
    let op = Op::SetXattr {
        node: id,
        name,
        value,
        mode: XattrMode::Any,
    };
    mount
        .drive()
        .commit(actor, Vec::new(), vec![op], Durability::Process)
        .expect("the change is committed");
}

/// A file attribute that gives a program privileges which its user does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Privilege {
    SetUid,
    SetGid,
    Capability,
}

impl Privilege {
    const ALL: [Privilege; 3] = [Privilege::SetUid, Privilege::SetGid, Privilege::Capability];

    fn mode(self) -> u16 {
        match self {
            Privilege::SetUid => 0o4755,
            Privilege::SetGid => 0o2755,
            Privilege::Capability => 0o755,
        }
    }

    /// Returns the name of an installed program whose output shows whether it runs with this
    /// privilege.
    fn program(self) -> &'static str {
        if self == Privilege::Capability {
            "setpriv"
        } else {
            "id"
        }
    }

    /// Gives the privilege to an existing program.
    fn grant(self, mount: &TestMount, actor: &Actor, node: NodeId) {
        match self {
            Privilege::Capability => grant_capability(mount, actor, node),
            _ => set_attrs(
                mount,
                actor,
                node,
                Attrs {
                    mode: Some(self.mode()),
                    ..Attrs::default()
                },
            ),
        }
    }

    /// Returns true if the program gets the privilege when `nobody` runs it.
    fn is_effective(self, mount: &TestMount, file: &str) -> bool {
        let path = mount.path(file);
        let path = path.to_str().expect("the value is UTF-8");
        let id = match self {
            Privilege::SetUid => run(mount, &[path, "-u"]),
            Privilege::SetGid => run(mount, &[path, "-g"]),
            Privilege::Capability => return try_become_root(mount, file) == "0",
        };
        assert!(id == "0" || id == NOBODY, "{file} does not run: {id:?}");
        id == "0"
    }
}

fn set_attrs(mount: &TestMount, actor: &Actor, node: NodeId, attrs: Attrs) {
    let op = vec![Op::SetAttrs { node, attrs }];
    mount
        .drive()
        .commit(actor, Vec::new(), op, Durability::Process)
        .expect("the change is committed");
}

/// An operation on a root-owned program, made through a frontend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Create,
    Content,
    Copy,
    Move,
    Undelete,
    Chown,
    Chmod,
}

impl Operation {
    const ALL: [Operation; 7] = [
        Operation::Create,
        Operation::Content,
        Operation::Copy,
        Operation::Move,
        Operation::Undelete,
        Operation::Chown,
        Operation::Chmod,
    ];

    /// Runs the operation, so that `file` exists afterwards.
    fn apply(self, mount: &TestMount, actor: &Actor, privilege: Privilege, file: &str) {
        let drive = mount.drive();
        let root = Actor::new(Frontend::Mount, 0, 0, "");
        let bytes = program(privilege.program());
        if self == Operation::Create {
            let node = create_executable(mount, actor, file, &bytes, privilege.mode());
            if privilege == Privilege::Capability {
                grant_capability(mount, actor, node);
            }
            return;
        }
        let is_in_place = matches!(
            self,
            Operation::Content | Operation::Chown | Operation::Chmod
        );
        let initial_name = if is_in_place {
            file.to_owned()
        } else {
            format!("{file}, before")
        };
        let node = create_executable(mount, &root, &initial_name, &bytes, 0o755);
        let [from, to] = [&initial_name[..], file].map(|text| (NodeId::ROOT, name(text)));
        if self == Operation::Chown {
            set_attrs(
                mount,
                &root,
                node,
                Attrs {
                    uid: Some(1),
                    gid: Some(1),
                    ..Attrs::default()
                },
            );
        }
        if self != Operation::Chmod {
            privilege.grant(mount, &root, node);
        }
        match self {
            Operation::Create => unreachable!("done above"),
            Operation::Content => {
                let mut upload = drive.upload();
                upload
                    .write(&[&bytes[..], b"another"].concat())
                    .expect("bytes were accepted");
                let manifest_root = upload
                    .finalize()
                    .expect("the upload is finalized")
                    .root()
                    .clone();
                let content = Op::SetContent {
                    node,
                    root: manifest_root,
                    mtime: drive.now(),
                    interim: None,
                    base: None,
                };
                drive
                    .commit(actor, Vec::new(), vec![content], Durability::Process)
                    .expect("the change is committed");
            }
            Operation::Copy => {
                drive
                    .copy(actor, node, CopyDepth::Infinity, to)
                    .expect("the file is copied");
            }
            Operation::Move => {
                drive.rename(actor, from, to).expect("the file is moved");
            }
            Operation::Undelete => {
                drive
                    .remove(&root, from.0, &from.1, Unlink::File)
                    .expect("the name is removed");
                let ops = vec![Op::Undelete { node, to }];
                drive
                    .commit(actor, Vec::new(), ops, Durability::Process)
                    .expect("the file is restored");
            }
            Operation::Chown if actor.frontend == Frontend::Mount => {
                std::os::unix::fs::chown(mount.path(file), Some(0), Some(0))
                    .expect("owner was changed");
            }
            Operation::Chown => {
                set_attrs(
                    mount,
                    actor,
                    node,
                    Attrs {
                        uid: Some(0),
                        gid: Some(0),
                        ..Attrs::default()
                    },
                );
            }
            Operation::Chmod => privilege.grant(mount, actor, node),
        }
    }

    /// Returns true if the program must still have its privileges after this operation by `actor`.
    fn keeps_privileges(self, actor: &Actor, actor_keeps: bool) -> bool {
        match self {
            Operation::Move => true,
            // In a mount, chown(2) removes the privileges, whoever the caller is.
            Operation::Chown => actor_keeps && actor.frontend != Frontend::Mount,
            _ => actor_keeps,
        }
    }
}

#[test]
fn privileges_depend_on_frontend_operation_and_mount() {
    for suid in [false, true] {
        let Some(mount) = mount(suid) else { return };
        let mut mismatches = Vec::new();
        for (who, actor, keeps) in actors() {
            for operation in Operation::ALL {
                for privilege in Privilege::ALL {
                    let file = format!("{who}, {operation:?}, {privilege:?}");
                    operation.apply(&mount, &actor, privilege, &file);
                    let expected = suid && operation.keeps_privileges(&actor, keeps);
                    if privilege.is_effective(&mount, &file) != expected {
                        mismatches.push(format!("{file}: wanted {expected}"));
                    }
                }
            }
        }
        assert!(mismatches.is_empty(), "suid {suid}: {mismatches:#?}");
    }
}

#[test]
fn a_copy_of_a_set_uid_program_loses_its_privilege() {
    let Some(mount) = mount(true) else { return };
    let id = program("id");
    let root = Actor::new(Frontend::Mount, 0, 0, "");
    for (who, actor, _) in actors().into_iter().filter(|(_, _, keeps)| !keeps) {
        let owned_by_nobody =
            create_executable(&mount, &root, &format!("own for {who}"), &id, 0o4755);
        let attrs = Attrs {
            mode: Some(0o4755),
            uid: Some(65_534),
            gid: Some(65_534),
            ..Attrs::default()
        };
        set_attrs(&mount, &root, owned_by_nobody, attrs);
        let file = format!("{who} copied");
        let to = (NodeId::ROOT, name(&file));
        mount
            .drive()
            .copy(&actor, owned_by_nobody, CopyDepth::Infinity, to)
            .expect("the file is copied");
        assert!(!Privilege::SetUid.is_effective(&mount, &file), "{who}");
    }
}

#[test]
fn writes_and_chown_in_the_mount_clear_capabilities() {
    let setpriv = program("setpriv");
    let Some(mount) = mount(true) else { return };
    let root = Actor::new(Frontend::Mount, 0, 0, "");
    for (number, change) in ["echo >> FILE", "truncate -s 1 FILE", ": > FILE"]
        .into_iter()
        .enumerate()
    {
        // The kernel does not know about the capabilities, because they were set directly on the
        // drive.
        let file = format!("file {number}");
        let node = create_executable(&mount, &root, &file, &setpriv, 0o777);
        grant_capability(&mount, &root, node);
        run(
            &mount,
            &["sh", "-ec", &change.replace("FILE", &format!("'{file}'"))],
        );
        assert!(
            mount.drive().catalog().xattr(node, CAPABILITY).is_err(),
            "{change}"
        );
    }
    let node = create_executable(&mount, &root, "given", &setpriv, 0o755);
    grant_capability(&mount, &root, node);
    std::os::unix::fs::chown(mount.path("given"), Some(1), Some(1)).expect("owner was changed");
    assert!(
        mount.drive().catalog().xattr(node, CAPABILITY).is_err(),
        "chown kept the capabilities"
    );
    let node = create_executable(&mount, &root, "kept", &setpriv, 0o755);
    grant_capability(&mount, &root, node);
    assert_eq!(
        try_become_root(&mount, "kept"),
        "0",
        "a read cleared the capabilities"
    );
}
