//! Tests files that are unlinked while a device has them open. A file that was removed on the
//! device stays removed, whatever is written and uploaded afterwards. No other device writes in
//! these tests, so there must be no conflicts.

use super::device::{Device, is_missing};
use super::name;
use super::world::{RDONLY, RDWR, ROOT};
use larder_core::{NodeKind, Result};
use larder_drive::{MakeKind, RenameFlags, Xattr};
use larder_store::catalog::{Attrs, OutboxStep, Unlink};
use larder_store::{Catalog, Op};

/// Whether earlier changes are uploaded before or after the removal.
#[derive(Clone, Copy, PartialEq)]
enum Uploaded {
    Before,
    After,
}

#[test]
fn a_file_removed_while_open_stays_removed() {
    for uploaded in [Uploaded::Before, Uploaded::After] {
        let device = Device::new();
        let (id, handle) = device.create("x", b"before");
        if uploaded == Uploaded::Before {
            device.settle(&[]);
        }
        device.unlink("x").expect("the name is removed");
        device.write(handle, b"late");
        device
            .mount
            .fsync(handle)
            .expect("there is nothing to publish");
        device.write_large(handle);
        assert_eq!(device.mount.node(id).expect("the file is open").nlink, 0);
        device.settle(&[handle]);
        assert_eq!(device.names(), [] as [&str; 0]);
    }
}

#[test]
fn a_file_replaced_while_open_stays_replaced() {
    for uploaded in [Uploaded::Before, Uploaded::After] {
        let device = Device::new();
        let (_, old) = device.create("file", b"old");
        if uploaded == Uploaded::Before {
            device.settle(&[]);
        }
        let (_, new) = device.create("temporary", b"new");
        let from = (ROOT, name("temporary"));
        let to = (ROOT, name("file"));
        device
            .mount
            .rename(&device.actor, from, to, RenameFlags::Replace)
            .expect("the file is renamed");
        device.write(old, b"late");
        device.settle(&[old, new]);
        assert_eq!(device.names(), ["file"]);
        assert_eq!(device.uploaded("file"), b"new");
    }
}

#[test]
fn replacing_an_unpublished_file_uploads_one_creation() {
    let device = Device::new();
    let created = device
        .mount
        .create(&device.actor, (ROOT, name("file")), 0o644, RDWR);
    let (_, old) = created.expect("the file is created");
    let (id, new) = device.create("temporary", b"new");
    device.rename("temporary", "file");
    let queued = device
        .mirror
        .store
        .queued(0, 100)
        .expect("outbox is readable");
    let mut steps: Vec<OutboxStep> = queued.into_iter().flat_map(|entry| entry.steps).collect();
    steps.retain(|step| !step.touched().names.is_empty());
    let [OutboxStep::Create { at, node }] = &steps[..] else {
        panic!("expected one creation: {steps:?}")
    };
    assert_eq!((at, node.node.id), (&(ROOT, name("file")), id));
    device.write(old, b"late");
    device.settle(&[old, new]);
    assert_eq!(
        (device.names(), device.uploaded("file")),
        (vec!["file".to_owned()], b"new".to_vec())
    );
}

#[test]
fn a_reused_name_belongs_only_to_the_newest_file() {
    let device = Device::new();
    let mut open = Vec::new();
    for round in 0..5_u8 {
        let (_, handle) = device.create("s.db-shm", &[round; 100]);
        device.settle(&[]);
        device.unlink("s.db-shm").expect("the name is removed");
        // Like SQLite, whose memory-mapped pages are written back after the last close.
        device.write(handle, b"late pages");
        open.push(handle);
    }
    let (_, last) = device.create("s.db-shm", b"last content");
    open.push(last);
    device.settle(&open);
    assert_eq!(device.names(), ["s.db-shm"]);
    assert_eq!(device.uploaded("s.db-shm"), b"last content");
}

#[test]
fn after_unlinking_one_name_writes_go_to_the_other() {
    let device = Device::new();
    let (id, handle) = device.create("one", b"before");
    device
        .mount
        .link(&device.actor, id, ROOT, name("two"))
        .expect("the link is created");
    device.settle(&[]);
    device.unlink("two").expect("the name is removed");
    device.write(handle, b"after.");
    device.settle(&[handle]);
    assert_eq!(
        (device.names(), device.uploaded("one")),
        (vec!["one".to_owned()], b"after.".to_vec())
    );
    let handle = device
        .mount
        .open(&device.actor, id, RDWR)
        .expect("the file is opened");
    device.unlink("one").expect("the name is removed");
    device.write(handle, b"late");
    device.settle(&[handle]);
    assert_eq!(device.names(), [] as [&str; 0]);
}

#[test]
fn a_removal_during_a_commit_wins() {
    for uploaded in [Uploaded::Before, Uploaded::After] {
        let device = Device::new();
        let (_, handle) = device.create("x", b"before");
        if uploaded == Uploaded::Before {
            device.settle(&[]);
        }
        device.write_large(handle);
        let removing = device.clone();
        let remove = move || removing.unlink("x").expect("removed during the commit");
        *device.chunks.hook.lock() = Some(Box::new(remove));
        device.settle(&[handle]);
        assert!(
            device.chunks.hook.lock().is_none(),
            "the content was stored"
        );
        assert_eq!(device.names(), [] as [&str; 0]);
    }
}

#[test]
fn attributes_of_a_removed_file_are_not_uploaded() {
    let device = Device::new();
    let (id, handle) = device.create("x", b"before");
    device.settle(&[]);
    device.unlink("x").expect("the name is removed");
    let queue_len = device.mirror.queue_state().expect("outbox is readable").len;
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    assert_eq!(
        device
            .mount
            .set_attrs(&device.actor, id, attrs)
            .expect("the attributes are set")
            .mode,
        0o600
    );
    device
        .mount
        .set_xattr(&device.actor, id, Xattr::new(b"user.a", b"1"))
        .expect("the attribute is set");
    assert_eq!(
        device.mirror.queue_state().expect("outbox is readable").len,
        queue_len
    );
    device.settle(&[handle]);
    assert_eq!(device.names(), [] as [&str; 0]);
}

#[test]
fn saving_a_file_removed_by_the_server_restores_it() {
    let device = Device::new();
    let (_, handle) = device.create("x", b"before");
    device.settle(&[]);
    device.write(handle, b"mine");
    let unlink = Op::Unlink {
        parent: ROOT,
        name: name("x"),
        mode: Unlink::File,
    };
    device
        .server
        .run(unlink)
        .expect("the server removes the name");
    device.pull();
    assert!(is_missing(&device.mount.lookup(ROOT, &name("x"))));
    device.settle(&[handle]);
    assert_eq!(
        (device.names_with_conflicts(1), device.uploaded("x")),
        (vec!["x".to_owned()], b"minere".to_vec())
    );
}

#[test]
fn saving_a_file_after_rm_r_on_the_server_restores_its_path() {
    let device = Device::new();
    let folder = device.server.create(ROOT, "folder", NodeKind::Folder);
    device.pull();
    device
        .mount
        .lookup(ROOT, &name("folder"))
        .expect("the folder exists");
    let created = device
        .mount
        .create(&device.actor, (folder, name("x")), 0o644, RDWR);
    let (_, handle) = created.expect("the file is created");
    device.mount.fsync(handle).expect("the file is published");
    device.settle(&[]);

    device.server.remove(folder, "x");
    device.server.remove(ROOT, "folder");
    device.pull();
    device.write(handle, b"mine");
    device.settle(&[handle]);

    assert_eq!(device.names_with_conflicts(1), ["folder"]);
    let saved = device.server.catalog.lookup(folder, &name("x"));
    assert_eq!(saved.expect("the file is back").size_bytes(), 4);
}

#[test]
fn revived_file_gets_a_name_that_the_rules_do_not_hide() {
    let device = Device::new();
    let (_, hidden) = device.create("x", b"hidden");
    let mount = device.mount_with("exclude x");
    let folder = mount
        .make(
            &device.actor,
            (ROOT, name("folder")),
            MakeKind::Folder,
            0o755,
        )
        .expect("node was created")
        .id;
    let (_, handle) = mount
        .create(&device.actor, (folder, name("x")), 0o644, RDWR)
        .expect("the file is created");
    mount.fsync(handle).expect("the file is published");
    device.settle(&[hidden]);
    mount
        .write(handle, 0, b"mine")
        .expect("the file is written");
    for (parent, text, mode) in [
        (folder, "x", Unlink::File),
        (ROOT, "folder", Unlink::EmptyFolder),
    ] {
        device
            .server
            .run(Op::Unlink {
                parent,
                name: name(text),
                mode,
            })
            .expect("removed on the server");
    }
    // The folder cannot come back, so the file is revived in the root.
    device.server.create(ROOT, "folder", NodeKind::File);
    device.pull();
    mount.release(handle).expect("the file is published");
    device.settle(&[]);
    assert_eq!(
        device.names_with_conflicts(1),
        ["folder", "x", "x (kept 1)"]
    );
    assert_eq!(
        (device.uploaded("x"), device.uploaded("x (kept 1)")),
        (b"hidden".to_vec(), b"mine".to_vec())
    );
}

#[test]
fn a_file_removed_by_the_server_during_a_commit_is_restored() {
    let device = Device::new();
    let (_, handle) = device.create("x", b"before");
    device.settle(&[]);
    device.write(handle, b"mine");
    let removing = device.clone();
    *device.chunks.hook.lock() = Some(Box::new(move || {
        let unlink = Op::Unlink {
            parent: ROOT,
            name: name("x"),
            mode: Unlink::File,
        };
        removing
            .server
            .run(unlink)
            .expect("the server removes the name");
        removing.pull();
    }));
    device.settle(&[handle]);
    assert_eq!(
        (device.names_with_conflicts(1), device.uploaded("x")),
        (vec!["x".to_owned()], b"minere".to_vec())
    );
}

#[test]
fn fsync_stores_a_file_that_the_server_restores_at_that_moment() -> Result<()> {
    let device = Device::new();
    let (node, handle) = device.create("x", b"before");
    device.settle(&[]);
    device.server.remove(ROOT, "x");
    device.pull();
    device.write(handle, b"mine");

    let restoring = device.clone();
    device.faults.before_next_removal_read(Box::new(move || {
        let to = (ROOT, name("x"));
        let restored = restoring.server.run(Op::Undelete { node, to });
        restored.expect("the server restores the file");
        restoring.pull();
    }));
    device.mount.fsync(handle)?;

    device.push();
    assert_eq!(device.uploaded("x"), b"minere");
    Ok(())
}

#[test]
fn revived_file_removed_locally_stays_removed() {
    let device = Device::new();
    let (id, handle) = device.create("x", b"before");
    device.settle(&[]);
    for text_to_write in ["mine", "once more"] {
        let unlink = Op::Unlink {
            parent: ROOT,
            name: name("x"),
            mode: Unlink::File,
        };
        device
            .server
            .run(unlink)
            .expect("the server removes the name");
        device.pull();
        device.write(handle, text_to_write.as_bytes());
        device.mount.fsync(handle).expect("file is restored");
        device.settle(&[]);
        assert_eq!(device.names_with_conflicts(1), ["x"]);
    }
    device.unlink("x").expect("the name is removed");
    device.write(handle, b"late");
    device.settle(&[handle]);
    assert_eq!(device.names(), [] as [&str; 0]);
    assert_eq!(
        device
            .mirror
            .node(id)
            .expect("node is in the history")
            .nlink,
        0
    );
}

#[test]
fn a_file_restored_by_another_frontend_gets_later_writes() {
    let device = Device::new();
    let (id, handle) = device.create("x", b"before");
    device.settle(&[]);
    device.unlink("x").expect("the name is removed");
    device.settle(&[]);
    device.write(handle, b"after.");
    device
        .server
        .run(Op::Undelete {
            node: id,
            to: (ROOT, name("back")),
        })
        .expect("restored on the server");
    device.pull();
    device.settle(&[handle]);
    assert_eq!(
        (device.names(), device.uploaded("back")),
        (vec!["back".to_owned()], b"after.".to_vec())
    );
}

#[test]
fn an_open_file_stays_in_its_place_if_someone_restores_it_elsewhere() -> Result<()> {
    let device = Device::new();
    let (node, handle) = device.create("x", b"before");
    device.settle(&[]);
    device.server.remove(ROOT, "x");
    device.pull();
    device.write(handle, b"mine");
    device.mount.fsync(handle)?;
    let to = (ROOT, name("public"));
    device.server.run(Op::Undelete { node, to })?;

    device.write(handle, b"secret");
    device.settle(&[]);
    device.settle(&[handle]);
    assert_eq!(device.uploaded("public"), b"before");
    assert_eq!(device.uploaded("x"), b"secret");
    assert_eq!(device.names_with_conflicts(1), ["public", "x"]);
    Ok(())
}

#[test]
fn a_reader_of_a_removed_file_sees_later_writes() {
    let device = Device::new();
    let (id, handle) = device.create("x", b"before");
    let reader = device
        .mount
        .open(&device.actor, id, RDONLY)
        .expect("the file is opened");
    device.settle(&[]);
    device.unlink("x").expect("the name is removed");
    device.write(handle, b"after.");
    device.settle(&[handle]);
    assert_eq!(
        device
            .mount
            .read(reader, 0, 100)
            .expect("the file is read")
            .concat(),
        b"after."
    );
    device
        .mount
        .release(reader)
        .expect("the handle is released");
}

#[test]
fn writes_in_a_removed_folder_survive_its_purge() {
    for (is_new, recovered_name) in [(true, "top"), (false, "file (kept 1)")] {
        let device = Device::new();
        let top = device.server.create(ROOT, "top", NodeKind::Folder);
        let folder = device.server.create(top, "folder", NodeKind::Folder);
        let file = device.server.create(folder, "file", NodeKind::File);
        device.pull();
        for (parent, text) in [(ROOT, "top"), (top, "folder"), (folder, "file")] {
            device
                .mount
                .lookup(parent, &name(text))
                .expect("the name is there");
        }
        device.server.remove(ROOT, "top");
        device.pull();
        device.tick();
        // The removed folder is still the working directory of a process.
        let opened = if is_new {
            device
                .mount
                .create(&device.actor, (folder, name("new")), 0o644, RDWR)
                .map(|created| created.1)
        } else {
            device.mount.open(&device.actor, file, RDWR)
        };
        let handle = opened.expect("the file is opened");
        device.tick();
        device.purge();
        device.write(handle, b"late");
        device.settle(&[handle]);
        let mut node = device
            .server
            .catalog
            .lookup(ROOT, &name(recovered_name))
            .expect("the content is kept");
        for text in ["folder", "new"].into_iter().filter(|_| is_new) {
            node = device
                .server
                .catalog
                .lookup(node.id, &name(text))
                .expect("the content is kept");
        }
        assert_eq!(node.manifest_root().expect("node is a file").size_bytes, 4);
    }
}
