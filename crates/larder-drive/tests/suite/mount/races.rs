//! Tests changes through other doors that pass their check before a mount changes the same names, and commit
//! after it.

use super::world::{Backend, RDWR, ROOT, World, name};
use larder_core::{ErrorKind, NodeId, Result};
use larder_drive::{Destination, MakeKind, RenameFlags};
use larder_store::catalog::{Replace, Unlink};
use larder_testkit::scaled;
use parking_lot::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

/// Stops a change of one node through another door after it found no writer, and before it commits. Dropping
/// the gate lets the change continue.
struct Gate {
    is_reached: Receiver<()>,
    _go_on: Sender<()>,
}

/// How often a test replaces a file.
fn replacements() -> u32 {
    scaled(300) as u32
}

impl Gate {
    fn new(world: &World, id: NodeId) -> Self {
        let (reached, is_reached) = channel();
        let (go_on, may_go_on) = channel::<()>();
        let gate = Mutex::new((reached, may_go_on));
        world.drive.files_in_use().add_probe(move |node| {
            let gate = gate.lock();
            if node == id && gate.0.send(()).is_ok() {
                let _ = gate.1.recv();
            }
            false
        });
        Self { is_reached, _go_on: go_on }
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
        let removing = scope.spawn(|| world.drive.remove(&world.dav, ROOT, &name("file"), Unlink::File));
        gate.wait();
        let opening = scope.spawn(|| world.mount.open(&world.actor, id, RDWR));
        while !world.drive.files_in_use().writers().contains(&id) {
            thread::yield_now();
        }
        drop(gate);
        removing.join().expect("no panic").expect("the file is removed");
        let opened = opening.join().expect("no panic");
        assert_eq!(opened.expect_err("what is written would be lost").kind(), ErrorKind::Conflict);
    });
}

#[test]
fn a_rename_does_not_replace_a_file_created_meanwhile() {
    let world = World::new(Backend::Memory);
    let id = world.put("from", b"other").expect("the content is stored");
    let gate = Gate::new(&world, id);
    thread::scope(|scope| {
        let from = (ROOT, name("from"));
        let to = Destination { replace: Replace::Tree, ..(ROOT, name("new")).into() };
        let renaming = scope.spawn(|| world.drive.rename(&world.dav, from, to));
        gate.wait();
        let (_, handle) = world.create("new");
        drop(gate);
        let renamed = renaming.join().expect("no panic");
        assert_eq!(renamed.expect_err("the name is taken").kind(), ErrorKind::Conflict);
        world.mount.write(handle, 0, b"new").expect("the file is written");
        world.mount.release(handle).expect("the file is published");
    });
    assert_eq!(world.committed("new").expect("the change is published"), b"new");
    assert_eq!(world.committed("from").expect("not renamed"), b"other");
}

#[test]
fn a_removal_spares_a_file_created_meanwhile() {
    let world = World::new(Backend::Memory);
    let id = world.put("file", b"old").expect("the content is stored");
    let gate = Gate::new(&world, id);
    thread::scope(|scope| {
        let removing = scope.spawn(|| world.drive.remove(&world.dav, ROOT, &name("file"), Unlink::File));
        gate.wait();
        world.mount.unlink(&world.actor, ROOT, &name("file")).expect("the name is removed");
        let (_, handle) = world.create("file");
        drop(gate);
        let removed = removing.join().expect("no panic");
        assert_eq!(removed.expect_err("the new file is open for writing").kind(), ErrorKind::Locked);
        world.mount.write(handle, 0, b"new").expect("the file is written");
        world.mount.release(handle).expect("the file is published");
    });
    assert_eq!(world.committed("file").expect("the change is published"), b"new");
}

/// Calls `change` while another door removes `top`, and returns its result. `change` gets the folder `sub` in
/// `top`, and the file `open`, which a process has open for writing.
fn while_removed(change: fn(&World, NodeId, NodeId) -> Result<()>) -> Result<()> {
    let world = World::new(Backend::Memory);
    let folder = |parent, text| {
        let made = world.mount.make(&world.actor, (parent, name(text)), MakeKind::Folder, 0o755);
        made.expect("folder was created").id
    };
    let top = folder(ROOT, "top");
    let sub = folder(top, "sub");
    let (open, handle) = world.create("open");
    world.mount.write(handle, 0, b"written").expect("the file is written");
    let gate = Gate::new(&world, top);
    let changed = thread::scope(|scope| {
        let removing = scope.spawn(|| world.drive.remove(&world.dav, ROOT, &name("top"), Unlink::Tree));
        gate.wait();
        let changing = scope.spawn(|| change(&world, sub, open));
        drop(gate);
        removing.join().expect("no panic").expect("the folder is removed");
        changing.join().expect("no panic")
    });
    world.mount.release(handle).expect("the file is published");
    assert_eq!(world.committed("open").expect("the file still has its name"), b"written");
    changed
}

#[test]
fn a_folder_that_is_being_removed_takes_no_names() {
    type Change = fn(&World, NodeId, NodeId) -> Result<()>;
    let changes: [(&str, Change); 5] = [
        ("create", |world, sub, _| {
            world.mount.create(&world.actor, (sub, name("new")), 0o644, RDWR).map(drop)
        }),
        ("mkdir", |world, sub, _| {
            world.mount.make(&world.actor, (sub, name("new")), MakeKind::Folder, 0o755).map(drop)
        }),
        ("symlink", |world, sub, _| {
            let kind = MakeKind::Symlink(b"target".to_vec());
            world.mount.make(&world.actor, (sub, name("new")), kind, 0o777).map(drop)
        }),
        ("link", |world, sub, open| world.mount.link(&world.actor, open, sub, name("new")).map(drop)),
        ("rename", |world, sub, _| {
            let from = (ROOT, name("open"));
            let to = (sub, name("new"));
            world.mount.rename(&world.actor, from, to, RenameFlags::Replace)
        }),
    ];
    for (what, change) in changes {
        let refused = while_removed(change).expect_err(what);
        assert_eq!(refused.kind(), ErrorKind::NotFound, "{what}");
    }
}

/// Replaces a file again and again, and looks for it meanwhile. The old file `is_open` or not.
fn look_while_replaced(is_open: bool) {
    let world = World::new(Backend::Memory);
    let file = name("file");
    let (_, mut replaced) = world.create("file");
    thread::scope(|scope| {
        let replacing = scope.spawn(|| {
            for _ in 0..replacements() {
                let (_, handle) = world.create("new");
                if !is_open {
                    world.mount.release(replaced).expect("the old file is closed");
                }
                let [from, to] = [name("new"), file.clone()].map(|name| (ROOT, name));
                let renamed = world.mount.rename(&world.actor, from, to, RenameFlags::Replace);
                renamed.expect("the file is renamed");
                if is_open {
                    world.mount.release(replaced).expect("the old file is closed");
                }
                replaced = handle;
            }
        });
        while !replacing.is_finished() {
            let found = world.mount.lookup(ROOT, &file).expect("the name leads to the old or the new file");
            assert!(found.nlink > 0, "{found:?}");
            let listed = world.mount.list(ROOT, None, 9).expect("the folder exists");
            let found = listed.iter().find(|entry| entry.name == file).expect("the name is listed");
            assert!(found.node.nlink > 0, "{found:?}");
        }
    });
}

#[test]
fn a_name_that_is_being_replaced_is_always_found() {
    look_while_replaced(true);
    look_while_replaced(false);
}

#[test]
fn a_listing_is_complete_while_names_are_removed() {
    const PAGE: usize = 100;
    let world = World::new(Backend::Memory);
    let removed = |n| name(&format!("a{n:04}"));
    let names = (0..replacements()).map(removed).chain((0..PAGE).map(|n| name(&format!("b{n}"))));
    for name in names {
        world.mount.make(&world.actor, (ROOT, name), MakeKind::Fifo, 0o644).expect("the name is free");
    }
    thread::scope(|scope| {
        let removing = scope.spawn(|| {
            for name in (0..replacements()).map(removed) {
                world.mount.unlink(&world.actor, ROOT, &name).expect("the name is removed");
            }
        });
        while !removing.is_finished() {
            let mut found = 0;
            let mut after = None;
            loop {
                let page = world.mount.list(ROOT, after.as_ref(), PAGE).expect("the folder exists");
                found += page.iter().filter(|entry| entry.name.as_bytes().starts_with(b"b")).count();
                after = page.last().map(|entry| entry.name.clone());
                if page.len() < PAGE {
                    break;
                }
            }
            assert_eq!(found, PAGE, "a short page is the last one");
        }
    });
}
