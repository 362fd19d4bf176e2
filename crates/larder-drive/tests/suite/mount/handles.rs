//! Tests which handle publishes changes, and when other frontends may modify a file.

use super::world::{Backend, RDONLY, RDWR, ROOT, World, name};
use larder_core::ErrorKind;
use larder_drive::{LockRequest, OpenFlags, RenameFlags};
use larder_store::catalog::Unlink;
use larder_testkit::{reduced, rounds};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

fn world() -> World {
    World::new(Backend::Memory)
}

/// Creates a file whose last close failed, so that its changes are still unsaved.
fn create_unsaved(world: &World, text: &str) -> larder_core::NodeId {
    let (id, handle) = world.create(text);
    world
        .mount
        .write(handle, 0, b"bytes")
        .expect("the file is written");
    world.chunks.full.store(true, Ordering::Release);
    assert!(world.mount.flush(handle).is_err() && world.mount.release(handle).is_err());
    world.chunks.full.store(false, Ordering::Release);
    id
}

#[test]
fn a_file_created_for_reading_is_published_at_once() {
    let world = world();
    let (node, handle) = world
        .mount
        .create(&world.actor, (ROOT, name("lock")), 0o644, RDONLY)
        .expect("the file is created");
    assert!(!node.draft);
    assert_eq!(
        world.committed("lock").expect("the change is published"),
        b""
    );
    world.mount.release(handle).expect("the handle is released");
    world
        .put("lock", b"content")
        .expect("no writer has the file open");
    world.mount.sync_all().expect("there is nothing to publish");
    assert_eq!(
        world.committed("lock").expect("file is committed"),
        b"content"
    );
}

#[test]
fn a_read_only_handle_that_truncates_publishes_too() {
    let world = world();
    let id = world.put("file", b"old").expect("the content is stored");
    let handle = world.open(
        id,
        OpenFlags {
            truncate: true,
            ..RDONLY
        },
    );
    assert_eq!(
        world
            .put("file", b"new")
            .expect_err("a writer has the file open")
            .kind(),
        ErrorKind::Locked
    );
    assert_eq!(
        world
            .mount
            .write(handle, 0, b"x")
            .expect_err("the handle is read-only")
            .kind(),
        ErrorKind::Invalid
    );
    world.mount.release(handle).expect("the handle is released");
    assert_eq!(world.committed("file").expect("file is committed"), b"");
    world.put("file", b"new").expect("the content is stored");
}

#[test]
fn a_late_release_does_not_publish_changes_of_other_handles() {
    let world = world();
    let id = world.put("file", b"old").expect("the content is stored");
    let first = world.open(id, RDWR);
    world
        .mount
        .write(first, 0, b"new")
        .expect("the file is written");
    world.mount.flush(first).expect("the file is published");
    // The kernel releases a handle some time after close(2) has returned.
    let second = world.open(
        id,
        OpenFlags {
            truncate: true,
            ..RDWR
        },
    );
    world.mount.release(first).expect("the handle is released");
    assert_eq!(world.committed("file").expect("file is committed"), b"new");
    world
        .mount
        .write(second, 0, b"newest")
        .expect("the file is written");
    world.mount.release(second).expect("the file is published");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"newest"
    );
}

#[test]
fn truncating_a_locked_file_is_published() {
    let world = world();
    let id = world.put("file", b"12345").expect("the content is stored");
    let reader = world.open(id, RDONLY);
    world.drive.files_in_use().add_probe(move |node| node == id);
    world
        .mount
        .set_size(&world.actor, id, 2, None)
        .expect("the size is set");
    assert_eq!(world.committed("file").expect("file is committed"), b"12");
    world.mount.release(reader).expect("the handle is released");
}

#[test]
fn unsaved_changes_block_other_frontends() {
    let world = world();
    world.put("file", b"one").expect("the content is stored");
    create_unsaved(&world, "other");
    let id = world
        .mount
        .lookup(ROOT, &name("file"))
        .expect("name exists")
        .id;
    let handle = world.open(id, RDWR);
    world
        .mount
        .write(handle, 0, b"two")
        .expect("the file is written");
    world.chunks.full.store(true, Ordering::Release);
    world.mount.release(handle).expect_err("the disk is full");
    let removed = world
        .drive
        .remove(&world.dav, ROOT, &name("file"), Unlink::File);
    assert_eq!(
        removed.expect_err("changes are unsaved").kind(),
        ErrorKind::Locked
    );
    world.chunks.full.store(false, Ordering::Release);
    assert_eq!(
        world
            .put("file", b"three")
            .expect_err("a writer has the file open")
            .kind(),
        ErrorKind::Locked
    );
    let reader = world.open(id, RDONLY);
    world.mount.release(reader).expect("the handle is released");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"two",
        "the next close saved it"
    );
    world.put("file", b"three").expect("the content is stored");
    world.mount.sync_all().expect("the file is saved");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"three"
    );
    assert_eq!(
        world.committed("other").expect("file is committed"),
        b"bytes"
    );
}

#[test]
fn a_close_with_free_space_saves_other_unsaved_files() {
    let world = world();
    let id = create_unsaved(&world, "file");
    let (_, handle) = world.create("another");
    world.mount.release(handle).expect("the file is published");
    assert_eq!(
        world.committed("file").expect("file is committed"),
        b"bytes"
    );
    assert!(!world.drive.files_in_use().is_busy(id));
    world.put("file", b"other").expect("the content is stored");
}

#[test]
fn a_writer_and_a_lock_exclude_each_other() {
    let world = world();
    let root = world.put("file", b"bytes").expect("the content is stored");
    let holders = AtomicUsize::new(0);
    let is_alone = || {
        let before = holders.fetch_add(1, Ordering::AcqRel);
        std::thread::yield_now();
        holders.fetch_sub(1, Ordering::AcqRel);
        before == 0
    };
    let lock = LockRequest {
        root,
        deep: false,
        shared: true,
        owner_xml: String::new(),
        timeout_s: 10,
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..reduced(3000) {
                if let Ok(handle) = world.mount.open(&world.actor, root, RDWR) {
                    assert!(is_alone());
                    world.mount.release(handle).expect("the handle is released");
                }
            }
        });
        for _ in 0..reduced(3000) {
            if let Ok(lock) = world.drive.locks().acquire(&world.dav, lock.clone()) {
                assert!(is_alone());
                world
                    .drive
                    .locks()
                    .release(&world.dav, &lock.token)
                    .expect("the handle is released");
            }
        }
    });
}

#[test]
fn removing_an_unsaved_file_forgets_it() {
    let world = world();
    let removed = create_unsaved(&world, "removed");
    world
        .mount
        .unlink(&world.actor, ROOT, &name("removed"))
        .expect("the name is removed");
    world.put("new", b"new").expect("the content is stored");
    let replaced = create_unsaved(&world, "replaced");
    let from = (ROOT, name("new"));
    let to = (ROOT, name("replaced"));
    world
        .mount
        .rename(&world.actor, from, to, RenameFlags::Replace)
        .expect("the file is renamed");
    for id in [removed, replaced] {
        assert_eq!(
            world.mount.node(id).expect_err("file was forgotten").kind(),
            ErrorKind::NotFound
        );
        assert!(!world.drive.files_in_use().is_busy(id));
    }
}

#[test]
fn a_file_removed_by_another_frontend_cannot_be_reopened() {
    let world = world();
    let id = world.put("file", b"bytes").expect("the content is stored");
    let handle = world.open(id, RDONLY);
    world
        .drive
        .remove(&world.dav, ROOT, &name("file"), Unlink::File)
        .expect("the name is removed");
    let assert_writers_are_rejected = || {
        let opened = world.mount.open(&world.actor, id, RDWR);
        assert_eq!(
            opened.expect_err("inode is outdated").kind(),
            ErrorKind::Conflict
        );
        assert!(!world.drive.files_in_use().is_busy(id));
    };
    assert_writers_are_rejected();
    let second = world.open(id, RDONLY);
    assert_eq!(
        world.read_all(second),
        b"bytes",
        "its content remains while it is open"
    );
    [handle, second]
        .into_iter()
        .for_each(|handle| world.mount.release(handle).expect("the handle is released"));
    assert_writers_are_rejected();
}

#[test]
fn locally_unlinked_file_can_be_reopened_while_open() {
    let world = world();
    for (is_published, is_replaced) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let (id, handle) = world.create("file");
        if is_published {
            world.mount.flush(handle).expect("the file is published");
        }
        if is_replaced {
            world.put("new", b"new").expect("the content is stored");
            let from = (ROOT, name("new"));
            let to = (ROOT, name("file"));
            world
                .mount
                .rename(&world.actor, from, to, RenameFlags::Replace)
                .expect("the file is renamed");
        } else {
            world
                .mount
                .unlink(&world.actor, ROOT, &name("file"))
                .expect("the name is removed");
        }
        // Applications do this through `/proc/self/fd`.
        let second = world.open(id, RDWR);
        world
            .mount
            .write(second, 0, b"bytes")
            .expect("the file is written");
        assert_eq!(world.read_all(handle), b"bytes");
        [handle, second]
            .into_iter()
            .for_each(|handle| world.mount.release(handle).expect("the handle is released"));
        let _ = world.mount.unlink(&world.actor, ROOT, &name("file"));
    }
}

#[test]
fn a_new_file_renamed_during_its_close_keeps_its_bytes() {
    let world = world();
    for round in 0..rounds(500) {
        let (_, handle) = world.create("new");
        world
            .mount
            .write(handle, 0, b"bytes")
            .expect("the file is written");
        let closing = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                closing.store(true, Ordering::Release);
                world.mount.release(handle).expect("the file is published");
            });
            while !closing.load(Ordering::Acquire) {
                thread::yield_now();
            }
            let from = (ROOT, name("new"));
            let to = (ROOT, name("file"));
            world
                .mount
                .rename(&world.actor, from, to, RenameFlags::Replace)
                .expect("the file is renamed");
        });
        assert_eq!(
            world.committed("file").expect("the change is published"),
            b"bytes",
            "round {round}"
        );
    }
}

#[test]
fn new_file_unlinked_during_create_stays_usable() {
    let world = world();
    for _ in 0..rounds(500) {
        thread::scope(|scope| {
            let creator = scope.spawn(|| world.create("new"));
            while world
                .mount
                .unlink(&world.actor, ROOT, &name("new"))
                .is_err()
            {
                thread::yield_now();
            }
            let (id, handle) = creator.join().expect("file was created");
            world
                .mount
                .write(handle, 0, b"bytes")
                .expect("the file is written");
            assert_eq!(world.read_all(handle), b"bytes");
            assert_eq!(world.mount.node(id).expect("the file is open").nlink, 0);
            world.mount.release(handle).expect("the handle is released");
        });
    }
}
