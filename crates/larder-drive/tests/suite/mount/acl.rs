//! Tests the access control lists of new files, and how they sync to a server.

use super::device::Device;
use super::name;
use super::world::{Backend, RDWR, ROOT, World};
use larder_core::{DrivePath, ErrorKind, NodeId};
use larder_drive::acl::{ACCESS, Acl, DEFAULT};
use larder_drive::{Actor, CopyDepth, Frontend, MakeKind, NewMode, RestorePoint, Xattr};
use larder_store::catalog::XattrMode;
use larder_store::{Catalog, Durability, Op};

/// Returns an ACL with the given permissions for the owner, user 5, and the mask.
fn acl([owner, user, mask]: [u8; 3]) -> Vec<u8> {
    let entry = |tag, permissions, id: [u8; 4]| [&[tag, 0, permissions, 0][..], &id].concat();
    let no_id = [0xff; 4];
    let entries = [
        entry(1, owner, no_id),
        entry(2, user, [5, 0, 0, 0]),
        entry(4, 5, no_id),
        entry(16, mask, no_id),
    ];
    [&[2, 0, 0, 0][..], &entries.concat(), &entry(32, 0, no_id)].concat()
}

/// Returns the mode and ACL of a node, as reported to the kernel.
fn permissions(catalog: &dyn Catalog, id: NodeId) -> (u16, Option<Vec<u8>>) {
    let mode = catalog.node(id).expect("node exists").mode;
    let stored = catalog
        .xattr(id, ACCESS)
        .ok()
        .map(|value| Acl::decode(&value).expect("the ACL is valid"));
    (mode, stored.map(|acl| acl.with_mode(mode).encode()))
}

#[test]
fn new_nodes_get_the_default_acl_or_the_umask() {
    let world = World::new(Backend::Memory);
    let make = |parent, text, kind, mode| {
        let mode = NewMode { mode, umask: 0o027 };
        world
            .mount
            .make(&world.actor, (parent, name(text)), kind, mode)
            .expect("node was created")
            .id
    };
    let catalog = world.drive.catalog();
    let folder = make(ROOT, "folder", MakeKind::Folder, 0o777);
    assert_eq!(permissions(catalog, folder), (0o750, None));
    world
        .mount
        .set_xattr(&world.actor, folder, Xattr::new(DEFAULT, &acl([7; 3])))
        .expect("the attribute is set");
    let mode = NewMode {
        mode: 0o666,
        umask: 0o027,
    };
    let (node, _) = world
        .mount
        .create(&world.actor, (folder, name("file")), mode, RDWR)
        .expect("the file is created");
    assert_eq!(permissions(catalog, node.id), (0o660, Some(acl([6, 7, 6]))));
    let subfolder = make(folder, "below", MakeKind::Folder, 0o770);
    assert_eq!(permissions(catalog, subfolder), (0o770, Some(acl([7; 3]))));
    assert_eq!(
        catalog
            .xattr(subfolder, DEFAULT)
            .expect("the attribute is inherited"),
        acl([7; 3])
    );
    let link = make(folder, "link", MakeKind::Symlink(b"file".to_vec()), 0o777);
    assert_eq!(permissions(catalog, link), (0o777, None));
    // Use another frontend, whose clients do not set modes.
    let other = world
        .drive
        .make_folder(&world.dav, folder, name("other"), 0o755)
        .expect("the folder is created")
        .id;
    assert_eq!(permissions(catalog, other), (0o770, Some(acl([7; 3]))));
}

#[test]
fn a_copy_gets_the_default_acl_of_its_folder() {
    let world = World::new(Backend::Memory);
    let catalog = world.drive.catalog();
    let make = |text| {
        world
            .drive
            .make_folder(&world.dav, ROOT, name(text), 0o755)
            .expect("it is created")
            .id
    };
    let set = |id, attribute: &[u8], value: &[u8]| {
        let set = world
            .mount
            .set_xattr(&world.actor, id, Xattr::new(attribute, value));
        set.expect("the attribute is set");
    };
    let source = make("source");
    let mode = NewMode {
        mode: 0o664,
        umask: 0,
    };
    let file = world
        .mount
        .make(&world.actor, (source, name("file")), MakeKind::File, mode)
        .expect("the file is created")
        .id;
    set(file, b"user.note", b"kept");
    set(file, ACCESS, &acl([6, 4, 6]));
    set(source, DEFAULT, &acl([7, 4, 7]));
    let team = make("team");
    set(team, DEFAULT, &acl([7; 3]));
    let copy = |parent: NodeId| {
        let to = (parent, name("copy"));
        let copied = world
            .drive
            .copy(&world.dav, source, CopyDepth::Infinity, to);
        let folder = copied.expect("the folder is copied").id;
        let file = catalog
            .lookup(folder, &name("file"))
            .expect("name exists")
            .id;
        assert_eq!(
            catalog
                .xattr(file, b"user.note")
                .expect("the attribute is copied"),
            b"kept"
        );
        let inherited = catalog.xattr(folder, DEFAULT).ok();
        (
            permissions(catalog, folder),
            permissions(catalog, file),
            inherited,
        )
    };
    let expected = (
        (0o750, Some(acl([7, 7, 5]))),
        (0o660, Some(acl([6, 7, 6]))),
        Some(acl([7; 3])),
    );
    assert_eq!(copy(team), expected);
    // The source's ACL gives the group r-x, which the mask reduces to r.
    assert_eq!(copy(ROOT), ((0o755, None), (0o644, None), None));
}

#[test]
fn a_restored_copy_keeps_its_acl() {
    let world = World::new(Backend::Memory);
    let file = world.put("file", b"one").expect("the content is stored");
    let file_acl = acl([6, 4, 6]);
    world
        .mount
        .set_xattr(&world.actor, file, Xattr::new(ACCESS, &file_acl))
        .expect("the attribute is set");
    world.clock.advance(1);
    world.put("file", b"two").expect("the content is stored");
    let path = |text| DrivePath::parse(text).expect("the path is valid");
    let restored = world
        .drive
        .history()
        .restore(
            &world.dav,
            &path("/file"),
            RestorePoint::Latest,
            Some(&path("/copy")),
        )
        .expect("the file is restored");
    assert_ne!(restored.node.id, file);
    assert_eq!(
        world
            .drive
            .catalog()
            .xattr(restored.node.id, ACCESS)
            .expect("the ACL is kept"),
        file_acl
    );
}

#[test]
fn device_uploads_acls() {
    let device = Device::new();
    let (id, handle) = device.create("file", b"content");
    device
        .mount
        .set_xattr(&device.actor, id, Xattr::new(ACCESS, &acl([7, 6, 7])))
        .expect("the attribute is set");
    device.settle(&[handle]);
    assert_eq!(
        device
            .server
            .catalog
            .xattr(id, ACCESS)
            .expect("the attribute is sent"),
        acl([7, 6, 7])
    );
}

#[test]
fn server_rejects_invalid_acls() {
    let world = World::new(Backend::Memory);
    let id = world
        .put("file", b"content")
        .expect("the content is stored");
    let device = Actor::new(Frontend::Api, 0, 0, "ann");
    let set = |value: Vec<u8>| {
        let op = Op::SetXattr {
            node: id,
            name: ACCESS.to_vec(),
            value: Some(value),
            mode: XattrMode::Any,
        };
        world
            .drive
            .commit(&device, Vec::new(), vec![op], Durability::Process)
            .map(drop)
    };
    assert_eq!(
        set(b"nonsense".to_vec())
            .expect_err("the kernel could not read it")
            .kind(),
        ErrorKind::Invalid
    );
    set(acl([7, 6, 7])).expect("the ACL is valid");
}
