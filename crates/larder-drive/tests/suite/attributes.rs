//! Tests the limits on the extended attributes of a node.

use larder_core::{ErrorKind, Name, NodeId};
use larder_drive::{Actor, Clock, CopyDepth, Drive, DriveDeps, DriveSettings, Frontend};
use larder_store::catalog::{MAX_XATTR_BYTES, XattrMode};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{Commit, Durability, KvCatalog, Op};
use std::sync::Arc;

/// The maximum number of attributes on a node.
const MAX_COUNT: u32 = 4096;
/// The number of maximum-size attributes that fit on a node.
const MAX_LARGE_COUNT: u32 = 15;

/// Returns an empty in-memory drive.
pub fn drive() -> Arc<Drive> {
    let clock = Clock::system();
    let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
    let chunks = Arc::new(MemoryChunks::default());
    let random = |bytes: &mut [u8]| bytes.fill(7);
    Drive::open(
        DriveDeps {
            chunks,
            catalog: Arc::new(catalog),
            clock,
            random,
        },
        DriveSettings::default(),
    )
    .expect("drive opens")
}

fn actor(frontend: Frontend) -> Actor {
    Actor::new(frontend, 0, 0, "ann")
}

fn folder(drive: &Drive) -> NodeId {
    let name = Name::new("folder").expect("the name is valid");
    drive
        .make_folder(&actor(Frontend::Mount), NodeId::ROOT, name, 0o755)
        .expect("folder was created")
        .id
}

/// Returns the operation that sets attribute `number` to a value of `length` bytes, or removes it.
fn set_xattr_op(node: NodeId, number: u32, length: Option<usize>) -> Op {
    let name = format!("user.{number:04}").into_bytes();
    Op::SetXattr {
        node,
        name,
        value: length.map(|length| vec![7; length]),
        mode: XattrMode::Any,
    }
}

fn commit(drive: &Drive, frontend: Frontend, ops: Vec<Op>) -> Result<(), ErrorKind> {
    let committed = drive.commit(&actor(frontend), Vec::new(), ops, Durability::Process);
    committed.map(drop).map_err(|error| error.kind())
}

#[test]
fn limits_the_total_size_of_attributes() {
    for (frontend, rejected) in [
        (Frontend::Mount, ErrorKind::NoSpace),
        (Frontend::Dav, ErrorKind::NoSpace),
        (Frontend::Api, ErrorKind::Invalid),
    ] {
        let drive = drive();
        let node = folder(&drive);
        let try_set =
            |number, length| commit(&drive, frontend, vec![set_xattr_op(node, number, length)]);
        for number in 0..MAX_LARGE_COUNT {
            assert_eq!(
                try_set(number, Some(MAX_XATTR_BYTES)),
                Ok(()),
                "{frontend:?}, attribute {number}"
            );
        }
        assert_eq!(
            try_set(MAX_LARGE_COUNT, Some(MAX_XATTR_BYTES)),
            Err(rejected),
            "{frontend:?}"
        );
        assert_eq!(
            drive
                .catalog()
                .xattrs(node)
                .expect("the names are readable")
                .len(),
            MAX_LARGE_COUNT as usize
        );
        assert_eq!(
            try_set(0, Some(MAX_XATTR_BYTES)),
            Ok(()),
            "{frontend:?}: a value of the same length"
        );
        let swap = vec![
            set_xattr_op(node, 0, None),
            set_xattr_op(node, MAX_LARGE_COUNT, Some(MAX_XATTR_BYTES)),
        ];
        assert_eq!(
            commit(&drive, frontend, swap),
            Ok(()),
            "{frontend:?}: swapping one attribute for another"
        );
    }
}

#[test]
fn limits_the_number_of_attributes() {
    let drive = drive();
    let node = folder(&drive);
    let ops = (0..MAX_COUNT)
        .map(|number| set_xattr_op(node, number, Some(1)))
        .collect();
    assert_eq!(commit(&drive, Frontend::Mount, ops), Ok(()));
    assert_eq!(
        commit(
            &drive,
            Frontend::Mount,
            vec![set_xattr_op(node, MAX_COUNT, Some(1))]
        ),
        Err(ErrorKind::NoSpace)
    );
    assert_eq!(
        commit(
            &drive,
            Frontend::Mount,
            vec![set_xattr_op(node, 0, Some(2))]
        ),
        Ok(()),
        "a new value"
    );
}

#[test]
fn oversized_nodes_can_still_be_copied_and_shrunk() {
    let drive = drive();
    let node = folder(&drive);
    // Commit directly to the catalog, which bypasses the limit.
    let ops = (0..2 * MAX_LARGE_COUNT)
        .map(|number| set_xattr_op(node, number, Some(MAX_XATTR_BYTES)))
        .collect();
    let at = drive.now();
    let oversized = Commit {
        at,
        op_id: None,
        preconditions: Vec::new(),
        ops,
        durability: Durability::Process,
    };
    drive
        .catalog()
        .commit(oversized)
        .expect("the change is committed");
    let to = (NodeId::ROOT, Name::new("copy").expect("the name is valid"));
    let copy = drive.copy(&actor(Frontend::Dav), node, CopyDepth::Zero, to);
    let copy = copy.expect("the folder is copied").id;
    assert_eq!(
        drive
            .catalog()
            .xattrs(copy)
            .expect("the names are readable")
            .len(),
        2 * MAX_LARGE_COUNT as usize
    );
    assert_eq!(
        commit(&drive, Frontend::Dav, vec![set_xattr_op(node, 0, Some(9))]),
        Ok(()),
        "a shorter value"
    );
    assert_eq!(
        commit(&drive, Frontend::Dav, vec![set_xattr_op(node, 1, None)]),
        Ok(()),
        "a removal"
    );
    assert_eq!(
        commit(&drive, Frontend::Dav, vec![set_xattr_op(node, 1, Some(9))]),
        Err(ErrorKind::NoSpace)
    );
}

#[test]
fn folder_copy_keeps_the_attributes_of_children() {
    let drive = drive();
    let root = folder(&drive);
    let names = ["a", "b", "c", "d"].map(|text| Name::new(text).expect("the name is valid"));
    for (number, name) in (0..).zip(&names) {
        let member = drive.make_folder(&actor(Frontend::Dav), root, name.clone(), 0o755);
        let member = member.expect("folder was created").id;
        let ops = (0..number % 2)
            .map(|number| set_xattr_op(member, number, Some(1)))
            .collect();
        assert_eq!(commit(&drive, Frontend::Dav, ops), Ok(()));
    }
    let to = (NodeId::ROOT, Name::new("copy").expect("the name is valid"));
    let copy = drive.copy(&actor(Frontend::Dav), root, CopyDepth::Infinity, to);
    let copy = copy.expect("the folder is copied").id;
    let count = |name| {
        let member = drive.lookup(copy, name).expect("the member is copied");
        drive
            .catalog()
            .xattrs(member.id)
            .expect("the names are readable")
            .len()
    };
    assert_eq!(names.each_ref().map(count), [0, 1, 0, 1]);
}
