//! Tests changes made through other frontends while a file is open.

use super::world::{Backend, RDONLY, RDWR, World};
use larder_core::{ErrorKind, NodeId, Timestamp};
use larder_drive::{Inode, InodeTarget};
use larder_store::catalog::Attrs;
use larder_store::{Durability, Op};
use std::sync::mpsc::channel;
use std::thread;

fn world() -> World {
    World::new(Backend::Memory)
}

#[test]
fn a_new_writer_starts_from_the_latest_commit() {
    let mut world = world();
    let id = world.put("file", b"old").expect("the content is stored");
    // This subscriber is notified after the commit but before the mount, because the mount is
    // recreated below and so subscribes later.
    let (committed, is_committed) = channel();
    let (resume, resumed) = channel::<()>();
    let gate = parking_lot::Mutex::new((committed, resumed));
    let wait = move |_: &larder_drive::CommitEvent<'_>| {
        let gate = gate.lock();
        if gate.0.send(()).is_ok() {
            let _ = gate.1.recv();
        }
    };
    let subscription = world.drive.subscribers().subscribe(Box::new(wait), None);
    world.crash();
    let reader = world.open(id, RDONLY);
    assert_eq!(world.read_all(reader), b"old");
    thread::scope(|scope| {
        let put = scope.spawn(|| world.put("file", b"new"));
        is_committed.recv().expect("the file is committed");
        let writer = world.open(id, RDWR);
        world
            .mount
            .append(writer, b" and more")
            .expect("the file is written");
        drop((resume, is_committed));
        put.join()
            .expect("no panic")
            .expect("the change is acknowledged");
        world.mount.release(writer).expect("the file is published");
    });
    drop(subscription);
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"new and more"
    );
    assert_eq!(
        world.read_all(reader),
        b"old",
        "the reader keeps its version"
    );
}

#[test]
fn close_keeps_an_mtime_set_after_the_last_write() {
    let world = world();
    let set = |id, attrs| {
        let ops = vec![Op::SetAttrs { node: id, attrs }];
        world
            .drive
            .commit(&world.dav, Vec::new(), ops, Durability::Process)
            .expect("the time is set");
    };
    let attrs = |time| Attrs {
        mtime: Some(Timestamp(time)),
        ..Attrs::default()
    };
    let mtime = |id: NodeId| world.drive.node(id).expect("the file exists").mtime;
    let id = world.put("file", b"old").expect("the content is stored");
    let handle = world.open(id, RDWR);
    world
        .mount
        .write(handle, 0, b"new")
        .expect("the file is written");
    world.clock.advance(5);
    set(id, attrs(7));
    assert_eq!(
        world.mount.node(id).expect("node exists").mtime,
        Timestamp(7)
    );
    // Setting a different attribute does not affect the mtime.
    set(
        id,
        Attrs {
            mode: Some(0o600),
            ..Attrs::default()
        },
    );
    world.mount.flush(handle).expect("the file is published");
    assert_eq!(mtime(id), Timestamp(7));
    set(id, attrs(8));
    world.clock.advance(5);
    world
        .mount
        .write(handle, 0, b"end")
        .expect("the file is written");
    let written = world.drive.now();
    world.clock.advance(5);
    set(
        id,
        Attrs {
            mode: Some(0o640),
            ..Attrs::default()
        },
    );
    let ctime = || world.drive.node(id).expect("the file exists").ctime;
    let committed_ctime = ctime();
    let mount_ctime = world.mount.node(id).expect("node exists").ctime;
    world.mount.release(handle).expect("the file is published");
    assert_eq!(mtime(id), written, "the last write is later");
    assert!(
        ctime() == mount_ctime && mount_ctime > committed_ctime,
        "other frontends see that the file changed again"
    );
}

#[test]
fn replaced_content_has_its_own_inode_while_in_use() {
    let world = world();
    let id = world.put("file", b"old").expect("the content is stored");
    let mount = &world.mount;
    let old = Inode(id.0);
    let reader = world.open(id, RDONLY);
    world.put("file", b"newer").expect("the content is stored");
    assert_eq!(
        mount.node(id).expect("node exists").size_bytes(),
        5,
        "a lookup finds the new content"
    );
    let new = mount.inodes().current(id);
    assert_eq!(mount.inodes().find(old), InodeTarget::Replaced(id));
    assert_eq!(mount.inodes().find(new), InodeTarget::Current(id));
    let size = |inode| {
        mount
            .inode_node(inode)
            .map(|node| (node.size_bytes(), node.nlink))
    };
    assert_eq!(
        (
            size(old).expect("inode exists"),
            size(new).expect("inode exists")
        ),
        ((3, 0), (5, 1))
    );

    let reopened = mount
        .open_inode(&world.actor, old, RDONLY)
        .expect("old content can be read");
    let rejected = mount
        .open_inode(&world.actor, old, RDWR)
        .expect_err("old content cannot be changed");
    assert_eq!(rejected.kind(), ErrorKind::Conflict);
    assert_eq!(
        (world.read_all(reader), world.read_all(reopened)),
        (b"old".to_vec(), b"old".to_vec())
    );
    let writer = mount
        .open_inode(&world.actor, new, RDWR)
        .expect("new content can be written");
    mount.write(writer, 0, b"N").expect("the file is written");
    mount.release(writer).expect("the file is published");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"Newer"
    );
    assert_eq!(world.read_all(reader), b"old");

    [reader, reopened]
        .into_iter()
        .for_each(|handle| mount.release(handle).expect("the handle is closed"));
    let reopened = mount
        .open_inode(&world.actor, old, RDONLY)
        .expect("history has the old content");
    assert_eq!(world.read_all(reopened), b"old");
    mount.inodes().forget(old);
    assert_eq!(
        mount.inodes().find(old),
        InodeTarget::Replaced(id),
        "a handle is still open"
    );
    mount.release(reopened).expect("the handle is closed");
    assert_eq!(mount.inodes().find(old), InodeTarget::Unknown);
    assert_eq!(
        size(old).expect_err("inode was forgotten").kind(),
        ErrorKind::Conflict
    );
    assert_eq!(mount.inodes().find(new), InodeTarget::Current(id));
}

#[test]
fn a_new_writer_does_not_disturb_readers_of_old_content() {
    let world = world();
    let id = world.put("file", b"old").expect("the content is stored");
    let reader = world.open(id, RDONLY);
    world.put("file", b"new").expect("the content is stored");
    let writer = world.open(id, RDWR);
    world
        .mount
        .append(writer, b"er")
        .expect("the file is written");
    world.mount.release(writer).expect("the file is published");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"newer"
    );
    assert_eq!(world.read_all(reader), b"old");
    world.mount.release(reader).expect("the handle is closed");
}

#[test]
fn an_upload_does_not_overwrite_a_file_without_write_bits() {
    let world = World::new(Backend::Memory);
    let id = world.put("file", b"old").expect("the content is stored");
    let chmod = |mode| {
        let attrs = Attrs {
            mode: Some(mode),
            ..Attrs::default()
        };
        let changed = world.mount.set_attrs(&world.actor, id, attrs);
        changed.expect("the mode is changed");
    };

    chmod(0o555);
    let error = world.put("file", b"new").expect_err("it is read-only");
    assert_eq!(error.kind(), ErrorKind::Denied);
    assert_eq!(world.committed("file").expect("file is committed"), b"old");

    chmod(0o464);
    world.put("file", b"new").expect("one write bit is enough");
}
