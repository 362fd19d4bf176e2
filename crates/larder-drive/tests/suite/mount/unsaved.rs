//! Tests how files that could not be stored are reported and retried.

use super::world::{Backend, RDWR, ROOT, World, name};
use larder_core::{ErrorKind, NodeId};
use larder_drive::{LocalState, MakeKind, OpenFlags, RenameFlags};
use std::sync::atomic::Ordering;

/// More files than a mount keeps for retrying.
const MANY_FILES: usize = 300;
/// A second in nanoseconds.
const SECOND: i64 = 1_000_000_000;

fn world() -> World {
    World::new(Backend::Memory)
}

fn set_disk_full(world: &World, is_full: bool) {
    world.chunks.full.store(is_full, Ordering::Release);
}

/// Creates a file that could not be stored when it was closed.
fn create_unsaved(world: &World, text: &str) -> NodeId {
    let (id, handle) = world.create(text);
    world
        .mount
        .write(handle, 0, text.as_bytes())
        .expect("the file is written");
    set_disk_full(world, true);
    assert_eq!(
        world
            .mount
            .flush(handle)
            .expect_err("the disk is full")
            .kind(),
        ErrorKind::NoSpace
    );
    world.mount.release(handle).expect_err("the disk is full");
    id
}

#[test]
fn an_unsaved_file_is_listed_until_it_is_saved() {
    let world = world();
    let id = create_unsaved(&world, "file");
    let state = |id| {
        world
            .drive
            .local_state(&world.mount.node(id).expect("node exists"))
            .expect("state is known")
            .0
    };
    let listed: Vec<NodeId> = world
        .drive
        .unsaved()
        .list()
        .into_iter()
        .map(|(id, _)| id)
        .collect();
    assert_eq!((listed, state(id)), (vec![id], LocalState::NotStored));
    world.drive.unsaved().retry();
    assert!(world.drive.unsaved().contains(id), "still full");
    let cached_ctime = world.mount.node(id).expect("node exists").ctime;
    world.clock.advance(SECOND);
    set_disk_full(&world, false);
    world.drive.unsaved().retry();
    assert!(world.drive.unsaved().is_empty());
    assert_eq!(
        world.mount.node(id).expect("node exists").ctime,
        cached_ctime,
        "the kernel has cached it"
    );
    assert_eq!(state(id), LocalState::Available);
    assert_eq!(world.committed("file").expect("file is committed"), b"file");
}

#[test]
fn a_file_that_always_fails_does_not_block_others() {
    let world = world();
    let damaged = world
        .put("damaged", b"content")
        .expect("the content is stored");
    world.chunks.memory.sweep(|_| false);
    let handle = world.open(damaged, RDWR);
    world
        .mount
        .write(handle, 0, b"C")
        .expect("the file is written");
    world
        .mount
        .release(handle)
        .expect_err("the rest of the chunk is missing");
    let other = create_unsaved(&world, "other");
    set_disk_full(&world, false);
    for _ in 0..2 {
        world.drive.unsaved().retry();
    }
    assert!(world.drive.unsaved().contains(damaged) && !world.drive.unsaved().contains(other));
    assert_eq!(
        world.committed("other").expect("file is committed"),
        b"other"
    );
}

#[test]
fn unmount_salvages_writes_to_a_damaged_file() {
    let world = world();
    let damaged = world
        .put("damaged", b"content")
        .expect("the content is stored");
    world.chunks.memory.sweep(|_| false);
    let handle = world.open(damaged, RDWR);
    world
        .mount
        .write(handle, 0, b"C")
        .expect("the file is written");
    let error = world
        .mount
        .final_sync()
        .expect_err("the rest of the chunk is missing");
    assert!(
        error.to_string().contains("damaged (incomplete 1)"),
        "{error}"
    );
    assert_eq!(
        world
            .committed("damaged (incomplete 1)")
            .expect("the copy is committed"),
        b"C\0\0\0\0\0\0"
    );
}

#[test]
fn unsaved_file_does_not_block_purging_later_deletions() {
    let world = world();
    let other = world.put("other", b"other").expect("the content is stored");
    let id = create_unsaved(&world, "file");
    world.clock.advance(SECOND);
    world
        .mount
        .unlink(&world.actor, ROOT, &name("other"))
        .expect("the name is removed");
    world.clock.advance(SECOND);
    world.drive.unsaved().retry();
    assert!(world.drive.unsaved().contains(id), "still full");
    world
        .drive
        .retention()
        .purge_history_older_than(0)
        .expect("the history is purged");
    let purged = world
        .drive
        .catalog()
        .node(other)
        .expect_err("its space is needed");
    assert_eq!(purged.kind(), ErrorKind::NotFound);
    set_disk_full(&world, false);
    world.drive.unsaved().retry();
    assert_eq!(world.committed("file").expect("file is committed"), b"file");
}

#[test]
fn an_open_unsaved_file_is_listed_too() {
    let world = world();
    let id = world.put("file", b"before").expect("the content is stored");
    let handle = world.open(id, RDWR);
    world
        .mount
        .write(handle, 0, b"after.")
        .expect("the file is written");
    set_disk_full(&world, true);
    world.mount.fsync(handle).expect_err("the disk is full");
    assert!(world.drive.unsaved().contains(id));
    world.drive.unsaved().retry();
    assert!(
        world.drive.unsaved().contains(id),
        "open files are not retried"
    );
    set_disk_full(&world, false);
    world.mount.fsync(handle).expect("there is space again");
    assert!(world.drive.unsaved().is_empty());
    world.mount.release(handle).expect("the handle is released");
}

#[test]
fn removed_files_are_not_listed_as_unsaved() {
    let world = world();
    for text in ["closed", "replaced"] {
        create_unsaved(&world, text);
    }
    set_disk_full(&world, false);
    world.put("new", b"new").expect("the content is stored");
    set_disk_full(&world, true);
    let from = (ROOT, name("new"));
    let to = (ROOT, name("replaced"));
    world
        .mount
        .rename(&world.actor, from, to, RenameFlags::Replace)
        .expect("the file is renamed");
    world
        .mount
        .unlink(&world.actor, ROOT, &name("closed"))
        .expect("the name is removed");
    assert!(
        world.drive.unsaved().is_empty(),
        "{:?}",
        world.drive.unsaved().list()
    );
}

#[test]
fn an_unsaved_file_stays_listed_while_it_has_a_name() {
    let world = world();
    let id = world.put("file", b"before").expect("the content is stored");
    for text in ["second", "third"] {
        world
            .mount
            .link(&world.actor, id, ROOT, name(text))
            .expect("the link is created");
    }
    let handle = world.open(id, RDWR);
    world
        .mount
        .write(handle, 0, b"after.")
        .expect("the file is written");
    set_disk_full(&world, true);
    world.mount.release(handle).expect_err("the disk is full");
    world
        .mount
        .unlink(&world.actor, ROOT, &name("file"))
        .expect("the name is removed");
    assert!(world.drive.unsaved().contains(id), "it has two names");
    let other = world
        .mount
        .make(&world.actor, (ROOT, name("other")), MakeKind::Fifo, 0o644)
        .expect("the node is created");
    let from = (ROOT, name("other"));
    let to = (ROOT, name("second"));
    world
        .mount
        .rename(&world.actor, from, to, RenameFlags::Replace)
        .expect("the file is renamed");
    assert!(
        world.drive.unsaved().contains(id) && !world.drive.unsaved().contains(other.id),
        "it has one name"
    );
    world
        .mount
        .unlink(&world.actor, ROOT, &name("third"))
        .expect("the name is removed");
    assert!(world.drive.unsaved().is_empty());
}

#[test]
fn discarded_files_stay_listed_as_unsaved() {
    let world = world();
    for number in 0..MANY_FILES {
        set_disk_full(&world, false);
        let (_, handle) = world.create(&format!("file{number}"));
        world
            .mount
            .write(handle, 0, b"bytes")
            .expect("the file is written");
        set_disk_full(&world, true);
        world.mount.release(handle).expect_err("the disk is full");
    }
    assert_eq!(world.drive.unsaved().list().len(), MANY_FILES);
    let error = world.mount.sync_all().expect_err("the disk is full");
    assert!(error.to_string().contains("/file"), "{error}");
}

#[test]
fn a_shell_redirection_on_a_full_disk_does_not_empty_the_file() {
    let world = world();
    let id = world.put("file", b"v1").expect("the content is stored");
    let committed = || world.committed("file").expect("file is committed");
    let redirect = || {
        let flags = OpenFlags {
            truncate: true,
            ..RDWR
        };
        let handle = world.open(id, flags);
        world.mount.flush(handle).expect("a duplicate is closed");
        handle
    };

    set_disk_full(&world, true);
    let handle = redirect();
    world.mount.append(handle, b"v2").expect("it is buffered");
    world.mount.flush(handle).expect_err("the disk is full");
    world.mount.release(handle).expect_err("the disk is full");
    assert_eq!(committed(), b"v1");

    // A command without output empties the file.
    set_disk_full(&world, false);
    world.mount.flush(redirect()).expect("the file is closed");
    assert_eq!(committed(), b"");
}

#[test]
fn an_open_file_is_listed_while_it_has_changes_to_publish() {
    let world = world();
    let id = world.put("log", b"old").expect("the content is stored");
    let handle = world.open(id, RDWR);
    let listed = || world.drive.unpublished_files().expect("files are listed");
    let state = || {
        let node = world.mount.node(id).expect("node exists");
        world.drive.local_state(&node).expect("state is known").0
    };
    assert_eq!((listed(), state()), (vec![], LocalState::Available));

    world.mount.append(handle, b"new").expect("it is written");
    assert_eq!((listed(), state()), (vec![id], LocalState::BeingWritten));
    world.mount.fsync(handle).expect("the file is published");
    assert_eq!((listed(), state()), (vec![], LocalState::Available));

    world.mount.append(handle, b"new").expect("it is written");
    let removed = world.mount.unlink(&world.actor, ROOT, &name("log"));
    removed.expect("the name is removed");
    assert_eq!(listed(), []);
}
