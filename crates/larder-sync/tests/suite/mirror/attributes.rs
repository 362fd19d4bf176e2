//! Tests that a file keeps its extended attributes when the server rejects a change to the file,
//! even if the attributes do not fit in one step.

use super::device::Device;
use super::{ROOT, name, reconcile, tree};
use larder_core::{GENERATION_XATTR, MAX_XATTR_BYTES, NodeId, Timestamp};
use larder_drive::conflict::CONFLICT_XATTR;
use larder_store::catalog::{MAX_CREATE_XATTRS_BYTES, Unlink, XattrMode};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;

/// The number of maximum-size attributes on a file: a few more than fit in one step.
const XATTR_COUNT: usize = MAX_CREATE_XATTRS_BYTES / MAX_XATTR_BYTES + 4;

/// Creates a file with [`XATTR_COUNT`] attributes and sends it to the server.
fn file(device: &Device) -> NodeId {
    let file = device
        .create_node(ROOT, "file", Some(0))
        .expect("file was created");
    for number in 0..XATTR_COUNT {
        let name = format!("user.{number:02}").into_bytes();
        let value = vec![number as u8; MAX_XATTR_BYTES];
        let set = Op::SetXattr {
            node: file,
            name,
            value: Some(value),
            mode: XattrMode::Any,
        };
        device.run(set).expect("the change is committed");
    }
    device.settle();
    file
}

#[track_caller]
fn assert_converged(device: &Device, server: &Arc<Server>, files: &[&str]) {
    let server_tree = tree(&server.catalog);
    assert_eq!(
        server_tree.keys().map(String::as_str).collect::<Vec<_>>(),
        files
    );
    for (path, file) in &server_tree {
        let values: Vec<_> = file
            .xattrs
            .iter()
            .filter(|(name, _)| name != CONFLICT_XATTR && name != GENERATION_XATTR)
            .map(|(_, value)| (value[0] as usize, value.len()))
            .collect();
        assert!(
            values
                .into_iter()
                .eq((0..XATTR_COUNT).map(|number| (number, MAX_XATTR_BYTES))),
            "{path}"
        );
    }
    assert!(
        tree(&device.mirror) == server_tree,
        "device and server differ"
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn conflict_copies_keep_all_xattrs() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = file(&one);
    assert_eq!(two.lookup(ROOT, "file"), file);
    one.write(file, 1).expect("the file is written");
    two.write(file, 2).expect("the file is written");
    for device in [&one, &two, &one] {
        device.settle();
    }
    for device in [&one, &two] {
        assert_converged(device, &server, &["/file", "/file (conflict)"]);
    }
}

#[test]
fn identical_files_merge_only_if_their_xattrs_match() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    for (device, number) in [(&one, 1), (&two, 2)] {
        for (text, value) in [("equal", 0), ("other", number)] {
            let node = device
                .create_node(ROOT, text, Some(0))
                .expect("file was created");
            let name = b"user.note".to_vec();
            let set = Op::SetXattr {
                node,
                name,
                value: Some(vec![value]),
                mode: XattrMode::Any,
            };
            device.run(set).expect("the change is committed");
        }
    }
    for device in [&one, &two, &one] {
        device.settle();
    }
    let server_tree = tree(&server.catalog);
    let count_files = |prefix: &str| {
        server_tree
            .keys()
            .filter(|path| path.starts_with(prefix))
            .count()
    };
    assert_eq!((count_files("/equal"), count_files("/other")), (1, 2));
    assert!(tree(&two.mirror) == server_tree, "device and server differ");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn purged_files_are_recreated_with_all_attributes() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = file(&device);
    server
        .run(Op::Unlink {
            parent: ROOT,
            name: name("file"),
            mode: Unlink::File,
        })
        .expect("the change is committed");
    let purge = Op::PurgeHistory {
        before: Timestamp(99),
        interim_before: Timestamp(99),
        limit: 99,
    };
    server.run(purge).expect("the change is committed");
    assert!(server.catalog.node(file).is_err(), "the file was purged");
    device.write(file, 1).expect("the file is written");
    device.settle();
    reconcile(&device.mirror);
    assert_converged(&device, &server, &["/file"]);
}
