//! Tests which privileges execve(2) gives to programs that came into a drive through its doors, on mounts
//! with and without `suid`.

#![cfg(target_os = "linux")]

use crate::support::mount::{LIMIT_S, TestMount};
use crate::support::{is_root, lacking, skip};
use larder_core::{Name, NodeContent, NodeId, NodeKind};
use larder_drive::privileges::CAPABILITY;
use larder_drive::{Actor, CopyDepth, Door};
use larder_store::catalog::{Attrs, NewNode, Unlink, XattrMode};
use larder_store::{Durability, Op};
use std::path::Path;
use std::process::Command;

/// User id without privileges, other than those that a program gives.
const NOBODY: &str = "65534";
/// CAP_SETUID, permitted and effective, as version 2 of `struct vfs_cap_data`. Source:
/// include/uapi/linux/capability.h.
const MAY_SET_UID: [u8; 20] = [1, 0, 0, 2, 128, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Mounts a drive. With `suid`, set-id bits have an effect.
fn mount(suid: bool) -> Option<TestMount> {
    if let Some(why) = lacking(true, &["setpriv", "id"]) {
        skip(&why);
        return None;
    }
    if !is_root() {
        skip("only root can act as several users");
        return None;
    }
    TestMount::with(LIMIT_S, |options| options.suid = suid)
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns the content of a program that is installed on this machine.
fn program(program: &str) -> Vec<u8> {
    let at = ["/usr/bin", "/bin"].map(|folder| Path::new(folder).join(program));
    at.iter().find_map(|path| std::fs::read(path).ok()).expect("one of the programs exists")
}

/// Runs a copy of setpriv in the mount as `nobody`, and lets it become root. Returns the resulting user id,
/// or an empty text if that is refused.
fn becomes(mount: &TestMount, file: &str) -> String {
    let path = mount.path(file);
    run(mount, &[path.to_str().expect("the value is text"), "--reuid=0", "--keep-groups", "id", "-u"])
}

fn run(mount: &TestMount, command: &[&str]) -> String {
    let done = Command::new("setpriv")
        .args([&format!("--reuid={NOBODY}"), &format!("--regid={NOBODY}"), "--clear-groups"])
        .args(command)
        .current_dir(mount.path(""))
        .output()
        .expect("setpriv runs");
    String::from_utf8_lossy(&done.stdout).trim().to_owned()
}

fn actors() -> [(&'static str, Actor, bool); 4] {
    let owner = Actor { keeps_privileges: true, ..Actor::new(Door::Api, 0, 0, "owner") };
    [
        ("kernel", Actor::new(Door::Mount, 0, 0, ""), true),
        ("owner's device", owner, true),
        ("editor's device", Actor::new(Door::Api, 0, 0, "editor"), false),
        ("WebDAV", Actor::new(Door::Dav, 0, 0, "editor"), false),
    ]
}

/// Creates a program that belongs to root, with set-id bits and capabilities, through a door.
fn make(mount: &TestMount, actor: &Actor, file: &str, bytes: &[u8], mode: u16) -> NodeId {
    let drive = mount.drive();
    let mut upload = drive.upload();
    upload.write(bytes).expect("bytes were accepted");
    let sealed = upload.seal().expect("the store is sealed");
    let id = drive.catalog().new_id().expect("an id is reserved");
    let content = NodeContent::File(sealed.head().clone());
    let node = NewNode { id, kind: NodeKind::File, mode, uid: 0, gid: 0, content, mtime: None, draft: false };
    let create = Op::Create { parent: NodeId::ROOT, name: name(file), node: Box::new(node) };
    drive.commit(actor, Vec::new(), vec![create], Durability::Process).expect("file was committed");
    id
}

fn make_capable(mount: &TestMount, actor: &Actor, id: NodeId) {
    let name = CAPABILITY.to_vec();
    let value = Some(MAY_SET_UID.to_vec());
    let op = Op::SetXattr { node: id, name, value, mode: XattrMode::Any };
    mount.drive().commit(actor, Vec::new(), vec![op], Durability::Process).expect("the change is committed");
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

    /// Returns a program that shows whether it has the privilege.
    fn program(self) -> &'static str {
        if self == Privilege::Capability { "setpriv" } else { "id" }
    }

    /// Gives the privilege to an existing program.
    fn give(self, mount: &TestMount, actor: &Actor, node: NodeId) {
        match self {
            Privilege::Capability => make_capable(mount, actor, node),
            _ => set(mount, actor, node, Attrs { mode: Some(self.mode()), ..Attrs::default() }),
        }
    }

    /// Returns true if the program gets the privilege when `nobody` runs it.
    fn works(self, mount: &TestMount, file: &str) -> bool {
        let path = mount.path(file);
        let path = path.to_str().expect("the value is text");
        let seen = match self {
            Privilege::SetUid => run(mount, &[path, "-u"]),
            Privilege::SetGid => run(mount, &[path, "-g"]),
            Privilege::Capability => return becomes(mount, file) == "0",
        };
        assert!(seen == "0" || seen == NOBODY, "{file} does not run: {seen:?}");
        seen == "0"
    }
}

fn set(mount: &TestMount, actor: &Actor, node: NodeId, attrs: Attrs) {
    let op = vec![Op::SetAttrs { node, attrs }];
    mount.drive().commit(actor, Vec::new(), op, Durability::Process).expect("the change is committed");
}

/// An operation on a program that belongs to root, through a door.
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
    fn carry_out(self, mount: &TestMount, actor: &Actor, privilege: Privilege, file: &str) {
        let drive = mount.drive();
        let root = Actor::new(Door::Mount, 0, 0, "");
        let bytes = program(privilege.program());
        if self == Operation::Create {
            let node = make(mount, actor, file, &bytes, privilege.mode());
            if privilege == Privilege::Capability {
                make_capable(mount, actor, node);
            }
            return;
        }
        let is_there = matches!(self, Operation::Content | Operation::Chown | Operation::Chmod);
        let first = if is_there { file.to_owned() } else { format!("{file}, before") };
        let node = make(mount, &root, &first, &bytes, 0o755);
        let [from, to] = [&first[..], file].map(|text| (NodeId::ROOT, name(text)));
        if self == Operation::Chown {
            set(mount, &root, node, Attrs { uid: Some(1), gid: Some(1), ..Attrs::default() });
        }
        if self != Operation::Chmod {
            privilege.give(mount, &root, node);
        }
        match self {
            Operation::Create => unreachable!("done above"),
            Operation::Content => {
                let mut upload = drive.upload();
                upload.write(&[&bytes[..], b"another"].concat()).expect("bytes were accepted");
                let head = upload.seal().expect("the store is sealed").head().clone();
                let content = Op::SetContent { node, head, mtime: drive.now(), interim: None, base: None };
                drive
                    .commit(actor, Vec::new(), vec![content], Durability::Process)
                    .expect("the change is committed");
            }
            Operation::Copy => {
                drive.copy(actor, node, CopyDepth::Infinity, to).expect("the file is copied");
            }
            Operation::Move => {
                drive.rename(actor, from, to).expect("the file is moved");
            }
            Operation::Undelete => {
                drive.remove(&root, from.0, &from.1, Unlink::File).expect("the name is removed");
                let back = vec![Op::Undelete { node, to }];
                drive.commit(actor, Vec::new(), back, Durability::Process).expect("the file was moved back");
            }
            Operation::Chown if actor.door == Door::Mount => {
                std::os::unix::fs::chown(mount.path(file), Some(0), Some(0)).expect("owner was changed");
            }
            Operation::Chown => {
                set(mount, actor, node, Attrs { uid: Some(0), gid: Some(0), ..Attrs::default() });
            }
            Operation::Chmod => privilege.give(mount, actor, node),
        }
    }

    /// Returns true if the program must have its privileges afterwards.
    fn keeps(self, actor: &Actor, keeps: bool) -> bool {
        match self {
            Operation::Move => true,
            // chown(2) removes them for every caller.
            Operation::Chown => keeps && actor.door != Door::Mount,
            _ => keeps,
        }
    }
}

#[test]
fn privileges_depend_on_door_operation_and_mount() {
    for suid in [false, true] {
        let Some(mount) = mount(suid) else { return };
        let mut wrong = Vec::new();
        for (who, actor, keeps) in actors() {
            for operation in Operation::ALL {
                for privilege in Privilege::ALL {
                    let file = format!("{who}, {operation:?}, {privilege:?}");
                    operation.carry_out(&mount, &actor, privilege, &file);
                    let wanted = suid && operation.keeps(&actor, keeps);
                    if privilege.works(&mount, &file) != wanted {
                        wrong.push(format!("{file}: wanted {wanted}"));
                    }
                }
            }
        }
        assert!(wrong.is_empty(), "suid {suid}: {wrong:#?}");
    }
}

#[test]
fn a_copy_of_a_set_uid_program_loses_its_privilege() {
    let Some(mount) = mount(true) else { return };
    let id = program("id");
    let root = Actor::new(Door::Mount, 0, 0, "");
    for (who, actor, _) in actors().into_iter().filter(|(_, _, keeps)| !keeps) {
        let own = make(&mount, &root, &format!("own for {who}"), &id, 0o4755);
        let attrs = Attrs { mode: Some(0o4755), uid: Some(65_534), gid: Some(65_534), ..Attrs::default() };
        set(&mount, &root, own, attrs);
        let file = format!("{who} copied");
        let to = (NodeId::ROOT, name(&file));
        mount.drive().copy(&actor, own, CopyDepth::Infinity, to).expect("the file is copied");
        assert!(!Privilege::SetUid.works(&mount, &file), "{who}");
    }
}

#[test]
fn writes_and_new_owners_in_the_mount_clear_capabilities() {
    let setpriv = program("setpriv");
    let Some(mount) = mount(true) else { return };
    let root = Actor::new(Door::Mount, 0, 0, "");
    for (number, change) in ["echo >> FILE", "truncate -s 1 FILE", ": > FILE"].into_iter().enumerate() {
        // The kernel does not know about the capabilities, because they were set through another door.
        let file = format!("file {number}");
        let node = make(&mount, &root, &file, &setpriv, 0o777);
        make_capable(&mount, &root, node);
        run(&mount, &["sh", "-ec", &change.replace("FILE", &format!("'{file}'"))]);
        assert!(mount.drive().catalog().xattr(node, CAPABILITY).is_err(), "{change}");
    }
    let node = make(&mount, &root, "given", &setpriv, 0o755);
    make_capable(&mount, &root, node);
    std::os::unix::fs::chown(mount.path("given"), Some(1), Some(1)).expect("owner was changed");
    assert!(mount.drive().catalog().xattr(node, CAPABILITY).is_err(), "a new owner");
    let node = make(&mount, &root, "kept", &setpriv, 0o755);
    make_capable(&mount, &root, node);
    assert_eq!(becomes(&mount, "kept"), "0", "a read cleared the capabilities");
}
