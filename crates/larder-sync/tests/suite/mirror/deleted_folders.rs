//! Tests that a deletion removes only what the deleter could see, and that a late change brings
//! back only the changed files and the path to them.

use super::device::{Device, manifest_root};
use super::{ROOT, follow, name, tree};
use larder_core::{NodeId, NodeKind};
use larder_device_proto::NewPlace;
use larder_drive::conflict::ConflictKind;
use larder_store::catalog::{CatalogHistory, CatalogOverview, Replace, Unlink, moves};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A server and a device that both have `Old/junk`, `Old/photo`, `Old/Taxes/1` and `Old/Taxes/2`.
struct World {
    server: Arc<Server>,
    device: Device,
    old: NodeId,
    taxes: NodeId,
}

/// The ways in which the server can lose `Old`.
const DELETIONS: [fn(&World); 4] = [
    |world| world.server.remove(ROOT, "Old"),
    |world| {
        for op in world.rm_r() {
            world.server.run(op).expect("the name is removed");
        }
    },
    |world| {
        world.server.remove(ROOT, "Old");
        world.server.purge(100);
    },
    |world| world.delete_permanently(ROOT, "Old"),
];

impl World {
    fn new() -> Self {
        let server = Server::new();
        let old = server.create(ROOT, "Old", NodeKind::Folder);
        let taxes = server.create(old, "Taxes", NodeKind::Folder);
        for (folder, text) in [(old, "junk"), (old, "photo"), (taxes, "1"), (taxes, "2")] {
            server.create(folder, text, NodeKind::File);
        }
        let device = Device::new(&server);
        assert_eq!(tree(&device.mirror).len(), 6);
        Self {
            server,
            device,
            old,
            taxes,
        }
    }

    /// Returns the operations of `rm -r Old`.
    fn rm_r(&self) -> [Op; 6] {
        [
            (self.taxes, "1", Unlink::File),
            (self.taxes, "2", Unlink::File),
            (self.old, "Taxes", Unlink::EmptyFolder),
            (self.old, "junk", Unlink::File),
            (self.old, "photo", Unlink::File),
            (ROOT, "Old", Unlink::EmptyFolder),
        ]
        .map(|(parent, text, mode)| Op::Unlink {
            parent,
            name: name(text),
            mode,
        })
    }

    /// Deletes an item permanently on the server, which keeps its node until the next purge.
    fn delete_permanently(&self, folder: NodeId, text: &str) {
        let node = self.server.catalog.lookup(folder, &name(text));
        let node = node.expect("the item exists").id;
        self.server.remove(folder, text);
        let expired = self.server.run(Op::Expire { node });
        expired.expect("the item leaves the history");
    }

    fn edit(&self, folder: NodeId, text: &str) {
        let file = self.device.lookup(folder, text);
        self.device.write(file, 1).expect("the file is written");
    }

    fn move_out(&self, folder: NodeId, text: &str) {
        self.device
            .rename((folder, text), (ROOT, text))
            .expect("the node is moved");
    }

    /// Sends all changes, and checks the resulting paths and the project that the conflicts name.
    #[track_caller]
    fn expect(&self, paths: &[&str], project: Option<&str>) {
        self.device.settle();
        let on_server = tree(&self.server.catalog);
        assert_eq!(Vec::from_iter(on_server.keys().map(String::as_str)), paths);
        assert_eq!(tree(&self.device.mirror), on_server);

        let conflicts = self
            .device
            .mirror
            .conflicts()
            .expect("records are readable");
        assert!(!conflicts.is_empty());
        for conflict in conflicts {
            let project = project.map(|name| NewPlace::Named(name.to_owned()));
            assert_eq!(conflict.kind, ConflictKind::Deleted { project });
        }
    }
}

/// Runs `change` on the device against each kind of deletion, whether or not the device hears of
/// the deletion before it sends the change.
#[track_caller]
fn check(change: impl Fn(&World), paths: &[&str]) {
    for delete in DELETIONS {
        for follows in [false, true] {
            let world = World::new();
            change(&world);
            delete(&world);
            if follows {
                world.device.follow();
            }
            world.expect(paths, None);
        }
    }
}

#[test]
fn moved_out_files_and_folders_survive() {
    check(|world| world.move_out(world.old, "photo"), &["/photo"]);
    check(|world| world.move_out(world.taxes, "1"), &["/1"]);
    check(
        |world| world.move_out(world.old, "Taxes"),
        &["/Taxes", "/Taxes/1", "/Taxes/2"],
    );
}

#[test]
fn folder_that_is_edited_and_then_moved_out_stays_complete() {
    let change = |world: &World| {
        world.edit(world.taxes, "1");
        world.move_out(world.old, "Taxes");
    };
    check(change, &["/Taxes", "/Taxes/1", "/Taxes/2"]);
}

#[test]
fn late_edit_brings_back_only_its_file() {
    check(
        |world| world.edit(world.taxes, "1"),
        &["/Old", "/Old/Taxes", "/Old/Taxes/1"],
    );
}

#[test]
fn late_edit_of_a_permanently_deleted_file_brings_back_none_of_its_past() -> larder_core::Result<()>
{
    for deletes_folder in [false, true] {
        let world = World::new();
        let catalog = &world.server.catalog;
        let photo = world.device.lookup(world.old, "photo");
        world.edit(world.old, "photo");

        let other = Device::new(&world.server);
        tree(&other.mirror);
        for secret in [7, 8] {
            other.write(photo, secret)?;
            other.settle();
        }
        world.server.remove(world.old, "junk");
        world.server.remove(world.old, "Taxes");
        if deletes_folder {
            world.delete_permanently(ROOT, "Old");
        } else {
            world.delete_permanently(world.old, "photo");
        }

        world.expect(&["/Old", "/Old/photo"], None);
        let deleted_count = catalog.all_deleted(None, 9)?.len();
        assert_eq!(deleted_count, if deletes_folder { 0 } else { 2 });
        assert_eq!(catalog.versions(photo)?.len(), 0);

        // The purge removes the rest of the old nodes, and none of the new ones.
        world.server.purge(100);
        assert_eq!(catalog.recount()?, None);
        assert_eq!(catalog.counts()?.nodes, 3);
        assert_eq!(
            catalog.node(photo)?.manifest_root(),
            Some(&manifest_root(1))
        );
        other.settle();
        assert_eq!(tree(&other.mirror), tree(catalog));
    }
    Ok(())
}

#[test]
fn late_edit_does_not_overwrite_a_file_that_was_restored_and_edited_meanwhile()
-> larder_core::Result<()> {
    let world = World::new();
    let photo = world.device.lookup(world.old, "photo");
    world.edit(world.old, "photo");
    world.server.remove(world.old, "photo");
    // After this rejection, the entry restores the file.
    world.device.push(1);

    let to = (world.old, name("photo"));
    world.server.run(Op::Undelete { node: photo, to })?;
    let other = Device::new(&world.server);
    other.write(other.lookup(other.lookup(ROOT, "Old"), "photo"), 2)?;
    other.settle();

    world.device.settle();
    let sizes = [1, 2].map(|content| manifest_root(content).size_bytes);
    assert!(world.device.contents().is_superset(&sizes.into()));
    Ok(())
}

#[test]
fn late_save_under_a_temporary_name_brings_back_only_its_file() {
    for exchanges in [false, true] {
        let save = |World { device, old, .. }: &World| {
            device
                .create_node(*old, "tmp", Some(1))
                .expect("the file is created");
            if exchanges {
                let (a, b) = ((*old, name("tmp")), (*old, name("photo")));
                device
                    .run(Op::Exchange { a, b })
                    .expect("the names are swapped");
                device.remove(*old, "tmp").expect("the name is removed");
            } else {
                device
                    .rename((*old, "tmp"), (*old, "photo"))
                    .expect("the file is renamed");
            }
        };
        check(save, &["/Old", "/Old/photo"]);
    }
}

#[test]
fn move_into_a_deleted_folder_brings_back_only_the_path() {
    let change = |World {
                      server,
                      device,
                      taxes,
                      ..
                  }: &World| {
        server.create(ROOT, "3", NodeKind::File);
        follow(&device.mirror);
        device
            .rename((ROOT, "3"), (*taxes, "3"))
            .expect("the file is moved");
    };
    check(change, &["/Old", "/Old/Taxes", "/Old/Taxes/3"]);
}

#[test]
fn late_rm_r_spares_a_folder_that_was_moved_out() {
    let world = World::new();
    world
        .device
        .create_node(world.taxes, "deleted earlier", Some(1))
        .expect("the file is created");
    world.device.settle();
    world
        .device
        .remove(world.taxes, "deleted earlier")
        .expect("the name is removed");
    world
        .device
        .clock
        .fetch_add(larder_core::DAY_NS / 2, Ordering::Relaxed);
    for op in world.rm_r() {
        world.device.run(op).expect("the name is removed");
    }

    let moved = Op::Rename {
        from: (world.old, name("Taxes")),
        to: (ROOT, name("Taxes")),
        replace: Replace::Nothing,
    };
    world.server.run(moved).expect("the folder is moved");
    world.expect(&["/Taxes", "/Taxes/1", "/Taxes/2"], None);
}

#[test]
fn half_sent_rm_r_brings_back_nothing_that_the_mover_could_not_see() -> larder_core::Result<()> {
    let world = World::new();
    for op in world.rm_r() {
        world.device.run(op)?;
    }
    world.device.push(1);
    assert!(!tree(&world.server.catalog).contains_key("/Old/Taxes/1"));

    world.server.run(Op::Rename {
        from: (world.old, name("Taxes")),
        to: (ROOT, name("Taxes")),
        replace: Replace::Nothing,
    })?;
    world.expect(&["/Taxes", "/Taxes/2"], None);
    Ok(())
}

#[test]
fn rm_r_spares_a_folder_that_was_moved_after_a_lost_response() -> larder_core::Result<()> {
    let world = World::new();
    for op in world.rm_r() {
        world.device.run(op)?;
    }
    world.server.loses_response.store(true, Ordering::Relaxed);
    let first = world.device.mirror.claim_from(0, 1)?;
    assert!(world.device.mirror.push(&first).is_err());
    world.server.loses_response.store(false, Ordering::Relaxed);

    world.server.run(Op::Rename {
        from: (world.old, name("Taxes")),
        to: (ROOT, name("Taxes")),
        replace: Replace::Nothing,
    })?;
    world.expect(&["/Taxes", "/Taxes/2"], None);
    Ok(())
}

#[test]
fn move_during_a_half_sent_rm_r_keeps_all_that_the_mover_saw() -> larder_core::Result<()> {
    for follows in [false, true] {
        let world = World::new();
        let deleter = Device::new(&world.server);
        tree(&deleter.mirror);
        world.move_out(world.old, "Taxes");
        for op in world.rm_r() {
            deleter.run(op)?;
        }

        deleter.push(1);
        assert!(!tree(&world.server.catalog).contains_key("/Old/Taxes/1"));
        if follows {
            world.device.follow();
        }
        world.device.settle();
        deleter.settle();
        world.expect(&["/Taxes", "/Taxes/1", "/Taxes/2"], None);
    }
    Ok(())
}

#[test]
fn a_folder_is_complete_if_it_returns_before_the_feed_reports_its_deletion()
-> larder_core::Result<()> {
    let world = World::new();
    world.server.remove(ROOT, "Old");
    world.device.remove(world.taxes, "1")?;
    world.device.push(1);

    let to = (ROOT, name("Old"));
    world.server.run(Op::Undelete {
        node: world.old,
        to,
    })?;
    world.device.settle();
    assert_eq!(tree(&world.device.mirror), tree(&world.server.catalog));
    Ok(())
}

#[test]
fn rm_r_that_is_undone_gives_a_later_move_nothing_to_restore() -> larder_core::Result<()> {
    let world = World::new();
    let deleter = Device::new(&world.server);
    tree(&deleter.mirror);
    world.device.rename((ROOT, "Old"), (ROOT, "New"))?;
    for op in world.rm_r() {
        deleter.run(op)?;
    }
    deleter.settle();

    let to = (ROOT, name("Old"));
    world.server.run(Op::Undelete {
        node: world.old,
        to,
    })?;
    world.device.settle();
    assert_eq!(
        Vec::from_iter(tree(&world.server.catalog).into_keys()),
        ["/New"]
    );
    assert!(world.device.mirror.conflicts()?.is_empty());
    Ok(())
}

#[test]
fn other_files_keep_the_time_of_their_deletion() {
    let world = World::new();
    world.edit(world.old, "photo");
    world.server.remove(ROOT, "Old");
    let catalog: &dyn Catalog = &world.server.catalog;
    let times = |folder| -> Vec<_> {
        let deletions = catalog
            .deleted(folder, None)
            .expect("the history is readable");
        deletions.iter().map(|deletion| deletion.at).collect()
    };
    let deleted_at = times(ROOT)[0];

    world.expect(&["/Old", "/Old/photo"], None);
    assert_eq!(times(world.old), [deleted_at; 2]);
}

#[test]
fn late_changes_after_a_split_name_the_project_and_copy_nothing_else() {
    let world = World::new();
    let [photo, junk] = ["photo", "junk"].map(|text| world.device.lookup(world.old, text));
    world.edit(world.old, "photo");
    world.move_out(world.old, "Taxes");
    world.server.split(ROOT, "Old");
    world.expect(&["/Old", "/Old/photo", "/Taxes"], Some("project 7"));

    world.server.remove(world.old, "photo");
    let is_split = |node| {
        moves::forwarding(&world.server.catalog, node)
            .expect("records are readable")
            .is_some()
    };
    assert_eq!([photo, junk].map(is_split), [false, true]);
}

#[test]
fn restore_on_a_device_does_not_fork_a_split_folder() {
    let world = World::new();
    world.server.split(ROOT, "Old");
    follow(&world.device.mirror);
    let restore = Op::Undelete {
        node: world.old,
        to: (ROOT, name("Old")),
    };
    world.device.run(restore).expect("the folder is restored");
    world.expect(&["/Old"], Some("project 7"));
}

#[test]
fn late_rm_r_does_not_send_a_file_that_never_left_the_device() -> larder_core::Result<()> {
    let world = World::new();
    world.device.create_node(world.taxes, "private", Some(1))?;
    world.device.remove(world.taxes, "private")?;
    for op in world.rm_r() {
        world.device.run(op)?;
    }

    world.server.run(Op::Rename {
        from: (world.old, name("Taxes")),
        to: (ROOT, name("Taxes")),
        replace: Replace::Nothing,
    })?;
    world.expect(&["/Taxes", "/Taxes/1", "/Taxes/2"], None);
    Ok(())
}

#[test]
fn folder_that_is_edited_and_then_moved_into_a_new_folder_stays_complete() -> larder_core::Result<()>
{
    let world = World::new();
    world.edit(world.taxes, "1");
    let new = world.device.create_node(ROOT, "New", None)?;
    world.device.rename((world.old, "Taxes"), (new, "Taxes"))?;

    world.server.remove(ROOT, "Old");
    world.expect(
        &["/New", "/New/Taxes", "/New/Taxes/1", "/New/Taxes/2"],
        None,
    );
    Ok(())
}

#[test]
fn deleted_file_that_is_moved_into_a_purged_folder_survives() -> larder_core::Result<()> {
    let world = World::new();
    world
        .device
        .rename((world.old, "photo"), (world.taxes, "photo"))?;
    world.server.remove(world.old, "Taxes");
    world.server.purge(100);
    world.server.remove(world.old, "photo");

    world.expect(
        &["/Old", "/Old/Taxes", "/Old/Taxes/photo", "/Old/junk"],
        None,
    );
    Ok(())
}

#[test]
fn moved_folder_keeps_exactly_the_files_that_it_had_during_the_move() -> larder_core::Result<()> {
    let world = World::new();
    world.server.remove(world.taxes, "1");
    world.device.follow();
    world.move_out(world.old, "Taxes");

    world.server.remove(world.taxes, "2");
    world.server.remove(ROOT, "Old");
    world.device.follow();
    world
        .device
        .clock
        .fetch_add(larder_core::HOUR_NS, Ordering::Relaxed);
    world.device.create_node(world.taxes, "3", Some(1))?;
    world.expect(&["/Taxes", "/Taxes/2", "/Taxes/3"], None);
    Ok(())
}

#[test]
fn moved_folder_stays_complete_if_another_device_brought_it_back_empty() -> larder_core::Result<()>
{
    for follows in [false, true] {
        let world = World::new();
        let other = Device::new(&world.server);
        tree(&other.mirror);
        world.device.rename((ROOT, "Old"), (ROOT, "New"))?;
        other.write(other.lookup(world.taxes, "1"), 1)?;

        world.server.remove(ROOT, "Old");
        other.settle();
        if follows {
            world.device.follow();
        }
        let paths = [
            "/New",
            "/New/Taxes",
            "/New/Taxes/1",
            "/New/Taxes/2",
            "/New/junk",
            "/New/photo",
        ];
        world.expect(&paths, None);

        // A later move does not take back an ordinary deletion.
        world.device.rename((ROOT, "New"), (ROOT, "Old"))?;
        world.server.remove(world.old, "Taxes");
        world.expect(&["/Old", "/Old/junk", "/Old/photo"], None);
    }
    Ok(())
}

#[test]
fn moved_folder_stays_complete_if_a_new_file_kept_it_from_deletion() -> larder_core::Result<()> {
    for follows in [false, true] {
        let world = World::new();
        let deleter = Device::new(&world.server);
        tree(&deleter.mirror);
        world.move_out(world.old, "Taxes");
        for op in world.rm_r() {
            deleter.run(op)?;
        }

        world.server.create(world.taxes, "3", NodeKind::File);
        deleter.settle();
        assert_eq!(tree(&deleter.mirror), tree(&world.server.catalog));
        if follows {
            world.device.follow();
        }
        world.expect(
            &["/Old", "/Taxes", "/Taxes/1", "/Taxes/2", "/Taxes/3"],
            None,
        );
    }
    Ok(())
}
