//! Files keep their extended attributes, even if there are more than one step carries, and the server refuses
//! a change of the file.

use super::device::Device;
use super::{ROOT, compare, name, tree};
use larder_core::{NodeId, Timestamp, XATTR_MAX_BYTES};
use larder_store::catalog::{CREATE_XATTRS_BYTES, Unlink, XattrMode};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;

/// The number of attributes of a file, each of the greatest size: a few more than one step carries.
const MANY: usize = CREATE_XATTRS_BYTES / XATTR_MAX_BYTES + 4;

/// Creates a file with [`MANY`] attributes and sends it to the server.
fn file(device: &Device) -> NodeId {
    let file = device.make(ROOT, "file", Some(0)).expect("file was created");
    for number in 0..MANY {
        let name = format!("user.{number:02}").into_bytes();
        let value = vec![number as u8; XATTR_MAX_BYTES];
        let set = Op::SetXattr { node: file, name, value: Some(value), mode: XattrMode::Any };
        device.run(set).expect("the change is committed");
    }
    device.settle();
    file
}

#[track_caller]
fn assert_agreed(device: &Device, server: &Arc<Server>, files: &[&str]) {
    let there = tree(&server.catalog);
    assert_eq!(there.keys().map(String::as_str).collect::<Vec<_>>(), files);
    for (path, file) in &there {
        let values: Vec<_> = file.xattrs.iter().map(|(_, value)| (value[0] as usize, value.len())).collect();
        assert!(values.into_iter().eq((0..MANY).map(|number| (number, XATTR_MAX_BYTES))), "{path}");
    }
    assert!(tree(&device.mirror) == there, "device and server differ");
}

#[test]
fn conflict_copies_have_all_attributes_of_the_file() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    let file = file(&one);
    assert_eq!(two.look(ROOT, "file"), file);
    one.write(file, 1).expect("the file is written");
    two.write(file, 2).expect("the file is written");
    for device in [&one, &two, &one] {
        device.settle();
    }
    for device in [&one, &two] {
        assert_agreed(device, &server, &["/file", "/file (conflict)"]);
    }
}

#[test]
fn equal_files_are_merged_if_their_attributes_are_equal() {
    let server = Server::new();
    let one = Device::new(&server);
    let two = Device::new(&server);
    for (device, number) in [(&one, 1), (&two, 2)] {
        for (text, value) in [("equal", 0), ("other", number)] {
            let node = device.make(ROOT, text, Some(0)).expect("file was created");
            let name = b"user.note".to_vec();
            let set = Op::SetXattr { node, name, value: Some(vec![value]), mode: XattrMode::Any };
            device.run(set).expect("the change is committed");
        }
    }
    for device in [&one, &two, &one] {
        device.settle();
    }
    let there = tree(&server.catalog);
    let files = |start: &str| there.keys().filter(|path| path.starts_with(start)).count();
    assert_eq!((files("/equal"), files("/other")), (1, 2));
    assert!(tree(&two.mirror) == there, "device and server differ");
}

#[test]
fn purged_files_are_recreated_with_all_attributes() {
    let server = Server::new();
    let device = Device::new(&server);
    let file = file(&device);
    server
        .run(Op::Unlink { parent: ROOT, name: name("file"), what: Unlink::File })
        .expect("the change is committed");
    let forget = Op::PurgeHistory { before: Timestamp(99), interim_before: Timestamp(99), limit: 99 };
    server.run(forget).expect("the change is committed");
    assert!(server.catalog.node(file).is_err(), "the file was purged");
    device.write(file, 1).expect("the file is written");
    device.settle();
    compare(&device.mirror);
    assert_agreed(&device, &server, &["/file"]);
}
