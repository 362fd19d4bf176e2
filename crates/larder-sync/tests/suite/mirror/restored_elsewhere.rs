//! Tests that a device keeps what it has restored, and its later changes, in the place that its
//! user chose, although someone else has restored the same node elsewhere.

use super::device::{Device, manifest_root};
use super::{ROOT, name, tree};
use larder_core::{NodeId, NodeKind, Result};
use larder_store::catalog::{Attrs, CatalogHistory, Replace, Unlink};
use larder_store::{Catalog, Op};
use larder_testkit::Server;
use std::sync::Arc;

/// A server and a device that both have `private`, `public`, and `trip` with `day/photo` and `plan`.
struct World {
    server: Arc<Server>,
    device: Device,
    private: NodeId,
    public: NodeId,
    trip: NodeId,
    day: NodeId,
    photo: NodeId,
    plan: NodeId,
}

impl World {
    fn new() -> Self {
        let server = Server::new();
        let [private, public, trip] =
            ["private", "public", "trip"].map(|text| server.create(ROOT, text, NodeKind::Folder));
        let day = server.create(trip, "day", NodeKind::Folder);
        let photo = server.create(day, "photo", NodeKind::File);
        let plan = server.create(trip, "plan", NodeKind::File);
        let device = Device::new(&server);
        assert_eq!(tree(&device.mirror).len(), 6);
        Self {
            server,
            device,
            private,
            public,
            trip,
            day,
            photo,
            plan,
        }
    }

    /// Deletes `plan` on the device, and sends that deletion.
    fn trash_plan(&self) -> Result<()> {
        self.device.remove(self.trip, "plan")?;
        self.device.settle();
        Ok(())
    }

    /// Sends all changes. Checks the number of conflicts, and the server's files with their sizes.
    #[track_caller]
    fn expect(&self, conflict_count: usize, files: &[(&str, u64)]) -> Result<()> {
        self.device.settle();
        let on_server = tree(&self.server.catalog);
        let mut found = Vec::new();
        for (path, entry) in &on_server {
            if entry.node.is_file() {
                found.push((path.as_str(), entry.node.size_bytes()));
            }
        }
        assert_eq!(found, files);
        assert_eq!(tree(&self.device.mirror), on_server);
        assert_eq!(self.device.mirror.conflicts()?.len(), conflict_count);
        Ok(())
    }
}

fn undelete(node: NodeId, parent: NodeId, text: &str) -> Op {
    let to = (parent, name(text));
    Op::Undelete { node, to }
}

fn size(content: u8) -> u64 {
    manifest_root(content).size_bytes
}

#[test]
fn later_changes_of_a_restored_file_go_to_its_copy() -> Result<()> {
    for follows in [false, true] {
        let world = World::new();
        let World { device, plan, .. } = &world;
        world.trash_plan()?;
        device.run(undelete(*plan, world.trip, "mine"))?;
        device.rename((world.trip, "mine"), (world.private, "plan"))?;
        device.write(*plan, 5)?;
        let attrs = Attrs {
            mode: Some(0o600),
            ..Attrs::default()
        };
        device.run(Op::SetAttrs { node: *plan, attrs })?;

        world.server.run(undelete(*plan, world.public, "plan"))?;
        let original = world.server.catalog.node(*plan)?;
        if follows {
            device.follow();
        }

        let files = [
            ("/private/plan", size(5)),
            ("/public/plan", 0),
            ("/trip/day/photo", 0),
        ];
        world.expect(1, &files)?;
        assert_eq!(world.server.catalog.node(*plan)?, original);
        assert_eq!(
            device.mirror.lookup(world.private, &name("plan"))?.mode,
            0o600
        );
    }
    Ok(())
}

#[test]
fn a_copy_gets_an_edit_only_after_the_move_that_came_first() -> Result<()> {
    let world = World::new();
    let World { device, plan, .. } = &world;
    world.trash_plan()?;
    device.run(undelete(*plan, world.public, "mine"))?;
    device.rename((world.public, "mine"), (world.private, "mine"))?;
    device.write(*plan, 5)?;
    world.server.run(undelete(*plan, world.trip, "plan"))?;

    // The first push is rejected, and the second one creates the copy.
    device.push(1);
    device.push(1);
    let copy = world.server.catalog.lookup(world.public, &name("mine"))?;
    assert_eq!(copy.size_bytes(), 0);
    Ok(())
}

#[test]
fn deleting_a_restored_file_again_spares_the_other_one() -> Result<()> {
    let world = World::new();
    let World { device, plan, .. } = &world;
    world.trash_plan()?;
    device.run(undelete(*plan, world.private, "plan"))?;
    device.write(*plan, 5)?;
    device.remove(world.private, "plan")?;
    world.server.run(undelete(*plan, world.public, "plan"))?;

    world.expect(0, &[("/public/plan", 0), ("/trip/day/photo", 0)])
}

#[test]
fn two_restores_to_the_same_place_are_no_conflict() -> Result<()> {
    let world = World::new();
    let World { device, plan, .. } = &world;
    world.trash_plan()?;
    device.run(undelete(*plan, world.trip, "plan"))?;
    device.write(*plan, 5)?;
    world.server.run(undelete(*plan, world.trip, "plan"))?;

    world.expect(0, &[("/trip/day/photo", 0), ("/trip/plan", size(5))])
}

#[test]
fn a_restore_into_a_deleted_folder_becomes_a_copy_there() -> Result<()> {
    let world = World::new();
    let World { device, plan, .. } = &world;
    world.trash_plan()?;
    device.run(undelete(*plan, world.private, "plan"))?;
    device.write(*plan, 5)?;
    world.server.remove(ROOT, "private");

    // The device has never seen the folders to which the file returns.
    let new = world.server.create(world.public, "new", NodeKind::Folder);
    let deep = world.server.create(new, "deep", NodeKind::Folder);
    world.server.run(undelete(*plan, deep, "plan"))?;
    device.push_all();
    assert_eq!(device.mirror.store.catalog().names(*plan)?.len(), 1);

    let files = [
        ("/private/plan", size(5)),
        ("/public/new/deep/plan", 0),
        ("/trip/day/photo", 0),
    ];
    world.expect(2, &files)
}

#[test]
fn a_folder_from_the_trash_becomes_a_complete_copy() -> Result<()> {
    for follows in [false, true] {
        let world = World::new();
        let World { device, server, .. } = &world;
        let items = [
            (world.trip, ROOT, "trip"),
            (world.plan, world.trip, "plan"),
            (world.day, world.trip, "day"),
            (world.photo, world.day, "photo"),
        ];
        for (_, parent, text) in items.into_iter().rev() {
            let (name, mode) = (name(text), Unlink::Tree);
            device.run(Op::Unlink { parent, name, mode })?;
        }
        device.settle();

        device.run(undelete(world.trip, world.private, "trip"))?;
        server.run(undelete(world.trip, world.public, "trip"))?;
        for (node, parent, text) in &items[1..] {
            device.run(undelete(*node, *parent, text))?;
            server.run(undelete(*node, *parent, text))?;
        }
        device.write(world.photo, 5)?;
        device.create_node(world.day, "diary", Some(6))?;
        server.create(world.trip, "theirs", NodeKind::File);
        if follows {
            device.follow();
        }

        let files = [
            ("/private/trip/day/diary", size(6)),
            ("/private/trip/day/photo", size(5)),
            ("/private/trip/plan", 0),
            ("/public/trip/day/photo", 0),
            ("/public/trip/plan", 0),
            ("/public/trip/theirs", 0),
        ];
        world.expect(4, &files)?;
    }
    Ok(())
}

#[test]
fn changes_in_a_folder_that_was_restored_in_one_step_go_to_its_copy() -> Result<()> {
    let world = World::new();
    let World { device, server, .. } = &world;
    server.remove(ROOT, "trip");
    device.follow();
    device.run(undelete(world.trip, world.private, "trip"))?;
    device.write(world.photo, 5)?;
    device.create_node(world.day, "diary", Some(6))?;
    server.run(undelete(world.trip, world.public, "trip"))?;

    let files = [
        ("/private/trip/day/diary", size(6)),
        ("/private/trip/day/photo", size(5)),
        ("/public/trip/day/photo", 0),
        ("/public/trip/plan", 0),
    ];
    world.expect(3, &files)?;
    assert_eq!(server.catalog.versions(world.photo)?.len(), 0);
    Ok(())
}

#[test]
fn a_moved_folder_gets_no_copy_of_a_file_that_has_left_it() -> Result<()> {
    let world = World::new();
    let World { device, server, .. } = &world;
    device.rename((ROOT, "trip"), (world.private, "trip"))?;
    server.run(Op::Rename {
        from: (world.trip, name("plan")),
        to: (world.public, name("plan")),
        replace: Replace::Nothing,
    })?;
    server.remove(ROOT, "trip");

    world.expect(1, &[("/private/trip/day/photo", 0), ("/public/plan", 0)])
}
