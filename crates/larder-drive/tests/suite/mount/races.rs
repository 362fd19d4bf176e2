//! Tests races in which another frontend passes its checks, a mount then changes the same names,
//! and the frontend commits afterwards.

use super::world::{Backend, RDWR, ROOT, World, name};
use larder_core::{ErrorKind, NodeId, Result};
use larder_drive::{Destination, MakeKind, RenameFlags};
use larder_store::catalog::{Replace, Unlink};
use larder_testkit::rounds;
use parking_lot::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

/// A gate that pauses another frontend's change to one node, after the check for writers and before
/// the commit. Dropping the gate lets the change continue.
struct Gate {
    is_reached: Receiver<()>,
    _resume: Sender<()>,
}

/// Returns how many times a test replaces a file.
fn replacements() -> u32 {
    rounds(300) as u32
}

impl Gate {
    fn new(world: &World, id: NodeId) -> Self {
        let (reached, is_reached) = channel();
        let (resume, resumed) = channel::<()>();
        let gate = Mutex::new((reached, resumed));
        world.drive.files_in_use().add_probe(move |node| {
            let gate = gate.lock();
            if node == id && gate.0.send(()).is_ok() {
                let _ = gate.1.recv();
            }
            false
        });
        Self {
            is_reached,
            _resume: resume,
        }
    }

    fn wait(&self) {
        self.is_reached.recv().expect("the gate is reached");
    }
}

#[test]
fn a_file_removed_while_it_is_opened_is_not_written() {
    let world = World::new(Backend::Memory);
    let id = world.put("file", b"old").expect("the content is stored");
    let gate = Gate::new(&world, id);
    thread::scope(|scope| {
        let removing = scope.spawn(|| {
            world
                .drive
                .remove(&world.dav, ROOT, &name("file"), Unlink::File)
        });
        gate.wait();
        let opening = scope.spawn(|| world.mount.open(&world.actor, id, RDWR));
        while !world.drive.files_in_use().writers().contains(&id) {
            thread::yield_now();
        }
        drop(gate);
        removing
            .join()
            .expect("no panic")
            .expect("the file is removed");
        let opened = opening.join().expect("no panic");
        assert_eq!(
            opened.expect_err("writes would be lost").kind(),
            ErrorKind::Conflict
        );
    });
}

#[test]
fn rename_does_not_replace_a_concurrently_created_file() {
    let world = World::new(Backend::Memory);
    let id = world.put("from", b"other").expect("the content is stored");
    let gate = Gate::new(&world, id);
    thread::scope(|scope| {
        let from = (ROOT, name("from"));
        let to = Destination {
            replace: Replace::Tree,
            ..(ROOT, name("new")).into()
        };
        let renaming = scope.spawn(|| world.drive.rename(&world.dav, from, to));
        gate.wait();
        let (_, handle) = world.create("new");
        drop(gate);
        let renamed = renaming.join().expect("no panic");
        assert_eq!(
            renamed.expect_err("the name is taken").kind(),
            ErrorKind::Conflict
        );
        world
            .mount
            .write(handle, 0, b"new")
            .expect("the file is written");
        world.mount.release(handle).expect("the file is published");
    });
    assert_eq!(
        world.committed("new").expect("the change is published"),
        b"new"
    );
    assert_eq!(world.committed("from").expect("not renamed"), b"other");
}

#[test]
fn removal_spares_a_concurrently_created_file() {
    let world = World::new(Backend::Memory);
    let id = world.put("file", b"old").expect("the content is stored");
    let gate = Gate::new(&world, id);
    thread::scope(|scope| {
        let removing = scope.spawn(|| {
            world
                .drive
                .remove(&world.dav, ROOT, &name("file"), Unlink::File)
        });
        gate.wait();
        world
            .mount
            .unlink(&world.actor, ROOT, &name("file"))
            .expect("the name is removed");
        let (_, handle) = world.create("file");
        drop(gate);
        let removed = removing.join().expect("no panic");
        assert_eq!(
            removed
                .expect_err("the new file is open for writing")
                .kind(),
            ErrorKind::Locked
        );
        world
            .mount
            .write(handle, 0, b"new")
            .expect("the file is written");
        world.mount.release(handle).expect("the file is published");
    });
    assert_eq!(
        world.committed("file").expect("the change is published"),
        b"new"
    );
}

/// Calls `change` while another frontend removes the folder `top`, and returns its result. `change`
/// receives the folder `top/sub` and the file `open`, which a process has open for writing.
fn while_removed(change: fn(&World, NodeId, NodeId) -> Result<()>) -> Result<()> {
    let world = World::new(Backend::Memory);
    let folder = |parent, text| {
        let result = world
            .mount
            .make(&world.actor, (parent, name(text)), MakeKind::Folder, 0o755);
        result.expect("folder was created").id
    };
    let root = folder(ROOT, "top");
    let sub = folder(root, "sub");
    let (open, handle) = world.create("open");
    world
        .mount
        .write(handle, 0, b"written")
        .expect("the file is written");
    let gate = Gate::new(&world, root);
    let changed = thread::scope(|scope| {
        let removing = scope.spawn(|| {
            world
                .drive
                .remove(&world.dav, ROOT, &name("top"), Unlink::Tree)
        });
        gate.wait();
        let changing = scope.spawn(|| change(&world, sub, open));
        drop(gate);
        removing
            .join()
            .expect("no panic")
            .expect("the folder is removed");
        changing.join().expect("no panic")
    });
    world.mount.release(handle).expect("the file is published");
    assert_eq!(
        world
            .committed("open")
            .expect("the file still has its name"),
        b"written"
    );
    changed
}

#[test]
fn folder_being_removed_rejects_new_entries() {
    type Change = fn(&World, NodeId, NodeId) -> Result<()>;
    let changes: [(&str, Change); 5] = [
        ("create", |world, sub, _| {
            world
                .mount
                .create(&world.actor, (sub, name("new")), 0o644, RDWR)
                .map(drop)
        }),
        ("mkdir", |world, sub, _| {
            world
                .mount
                .make(&world.actor, (sub, name("new")), MakeKind::Folder, 0o755)
                .map(drop)
        }),
        ("symlink", |world, sub, _| {
            let kind = MakeKind::Symlink(b"target".to_vec());
            world
                .mount
                .make(&world.actor, (sub, name("new")), kind, 0o777)
                .map(drop)
        }),
        ("link", |world, sub, open| {
            world
                .mount
                .link(&world.actor, open, sub, name("new"))
                .map(drop)
        }),
        ("rename", |world, sub, _| {
            let from = (ROOT, name("open"));
            let to = (sub, name("new"));
            world
                .mount
                .rename(&world.actor, from, to, RenameFlags::Replace)
                .map(drop)
        }),
    ];
    for (operation, change) in changes {
        let rejected = while_removed(change).expect_err(operation);
        assert_eq!(rejected.kind(), ErrorKind::NotFound, "{operation}");
    }
}

/// Replaces a file repeatedly while looking it up. `is_open` selects whether the old file is still
/// open when it is replaced.
fn look_up_during_replacement(is_open: bool) {
    let world = World::new(Backend::Memory);
    let file = name("file");
    let (_, mut replaced) = world.create("file");
    thread::scope(|scope| {
        let replacing = scope.spawn(|| {
            for _ in 0..replacements() {
                let (_, handle) = world.create("new");
                if !is_open {
                    world
                        .mount
                        .release(replaced)
                        .expect("the old file is closed");
                }
                let [from, to] = [name("new"), file.clone()].map(|name| (ROOT, name));
                let renamed = world
                    .mount
                    .rename(&world.actor, from, to, RenameFlags::Replace);
                renamed.expect("the file is renamed");
                if is_open {
                    world
                        .mount
                        .release(replaced)
                        .expect("the old file is closed");
                }
                replaced = handle;
            }
        });
        while !replacing.is_finished() {
            let found = world
                .mount
                .lookup(ROOT, &file)
                .expect("the name leads to the old or the new file");
            assert!(found.nlink > 0, "{found:?}");
            let listed = world.mount.list(ROOT, None, 9).expect("the folder exists");
            let found = listed
                .iter()
                .find(|entry| entry.name == file)
                .expect("the name is listed");
            assert!(found.node.nlink > 0, "{found:?}");
        }
    });
}

#[test]
fn a_name_that_is_being_replaced_is_always_found() {
    look_up_during_replacement(true);
    look_up_during_replacement(false);
}

#[test]
fn a_listing_is_complete_while_names_are_removed() {
    const PAGE_SIZE: usize = 100;
    let world = World::new(Backend::Memory);
    let name_to_remove = |n| name(&format!("a{n:04}"));
    let names = (0..replacements())
        .map(name_to_remove)
        .chain((0..PAGE_SIZE).map(|n| name(&format!("b{n}"))));
    for name in names {
        world
            .mount
            .make(&world.actor, (ROOT, name), MakeKind::Fifo, 0o644)
            .expect("the name is free");
    }
    thread::scope(|scope| {
        let removing = scope.spawn(|| {
            for name in (0..replacements()).map(name_to_remove) {
                world
                    .mount
                    .unlink(&world.actor, ROOT, &name)
                    .expect("the name is removed");
            }
        });
        while !removing.is_finished() {
            let mut found = 0;
            let mut after = None;
            loop {
                let page = world
                    .mount
                    .list(ROOT, after.as_ref(), PAGE_SIZE)
                    .expect("the folder exists");
                found += page
                    .iter()
                    .filter(|entry| entry.name.as_bytes().starts_with(b"b"))
                    .count();
                after = page.last().map(|entry| entry.name.clone());
                if page.len() < PAGE_SIZE {
                    break;
                }
            }
            assert_eq!(found, PAGE_SIZE, "a short page is the last one");
        }
    });
}
