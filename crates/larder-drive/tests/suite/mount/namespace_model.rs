//! Applies random namespace operations, and compares the tree against a model.

use super::world::{Backend, RDWR, ROOT, World, name};
use larder_core::{ErrorKind, Node, NodeId, NodeKind, Result};
use larder_drive::{Handle, MakeKind, RenameFlags, Xattr};
use larder_store::catalog::Attrs;
use larder_testkit::property_config;
use larder_testkit::tree_model::{self, Inode, Model, Op, RenameMode};
use proptest::prelude::*;
use std::fmt::Debug;

/// An index into the existing folders, and an index into a small set of names.
type Position = (u8, u8);

#[derive(Clone, Debug)]
enum Step {
    Create(Position),
    Make(Position, u8),
    Link(Position, Position),
    Unlink(Position),
    Rmdir(Position),
    Rename(Position, Position, u8),
    Write(u8, u8),
    Close(u8),
    Chmod(Position, u16),
    SetXattr(Position, u8),
    RemoveXattr(Position),
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let location = || (0..6u8, 0..4u8);
    prop_oneof![
        4 => location().prop_map(Step::Create),
        6 => (location(), 0..4u8).prop_map(|(p, kind)| Step::Make(p, kind)),
        3 => (location(), location()).prop_map(|(a, b)| Step::Link(a, b)),
        3 => location().prop_map(Step::Unlink),
        2 => location().prop_map(Step::Rmdir),
        8 => (location(), location(), 0..3u8).prop_map(|(a, b, flags)| Step::Rename(a, b, flags)),
        3 => (any::<u8>(), any::<u8>()).prop_map(|(handle, byte)| Step::Write(handle, byte)),
        2 => any::<u8>().prop_map(Step::Close),
        1 => (location(), 0..0o7777u16).prop_map(|(p, mode)| Step::Chmod(p, mode)),
        1 => (location(), any::<u8>()).prop_map(|(p, value)| Step::SetXattr(p, value)),
        1 => location().prop_map(Step::RemoveXattr),
        1 => Just(Step::Crash),
    ]
}

struct Machine {
    world: World,
    /// The expected tree, with the inode numbers of the mount.
    model: Model,
    /// Open files, with or without a name.
    open: Vec<(Handle, u64)>,
}

fn check_result<T: Debug>(result: Result<T>, expected_errors: &[ErrorKind]) -> Option<T> {
    match result {
        Ok(value) => {
            assert!(
                expected_errors.is_empty(),
                "succeeded instead of failing with one of {expected_errors:?}"
            );
            Some(value)
        }
        Err(error) => {
            assert!(
                expected_errors.contains(&error.kind()),
                "{error:?} instead of one of {expected_errors:?}"
            );
            None
        }
    }
}

impl Machine {
    fn new(backend: Backend) -> Self {
        Self {
            world: World::new(backend),
            model: Model::new(ROOT.0, 0o755),
            open: Vec::new(),
        }
    }

    fn resolve(&self, (folder, text): Position) -> tree_model::Location {
        let folders = self.model.folders();
        (
            folders[folder as usize % folders.len()],
            name(["a", "b", "c", "d"][text as usize]),
        )
    }

    fn inode_at(&self, position: Position) -> Option<u64> {
        self.model.lookup(&self.resolve(position))
    }

    /// Compares a result with the model, then applies the operation to the model. The callback
    /// `inode_of` extracts the inode number of a new node from the result.
    fn check_result<T: Debug>(
        &mut self,
        op: &Op,
        result: Result<T>,
        inode_of: impl FnOnce(&T) -> u64,
    ) -> Option<T> {
        let value = check_result(result, &self.model.expected_errors(op))?;
        self.model.apply(op, inode_of(&value));
        Some(value)
    }

    fn run(&mut self, step: &Step) {
        self.world.clock.advance(1_000);
        match *step {
            Step::Create(location) => {
                let location = self.resolve(location);
                let mount = &self.world.mount;
                let actor = &self.world.actor;
                let created =
                    mount.create(actor, (NodeId(location.0), location.1.clone()), 0o644, RDWR);
                let op = Op::Create(location, Inode::new(NodeKind::File, 0o644));
                if let Some((node, handle)) = self.check_result(&op, created, |(node, _)| node.id.0)
                {
                    self.open.push((handle, node.id.0));
                }
            }
            Step::Make(location, kind) => self.make(location, kind),
            Step::Link(node, location) => self.link(node, location),
            Step::Unlink(location) => self.remove(location, false),
            Step::Rmdir(location) => self.remove(location, true),
            Step::Rename(from, to, flags) => self.rename(from, to, flags),
            Step::Write(handle, byte) => {
                let Some((handle, id)) = self.pick(handle) else {
                    return;
                };
                let bytes = &mut self.model.inodes.get_mut(&id).expect("inode exists").bytes;
                let offset = bytes.len() as u64;
                self.world
                    .mount
                    .write(handle, offset, &[byte])
                    .expect("the file is written");
                bytes.push(byte);
            }
            Step::Close(index) => {
                if self.open.is_empty() {
                    return;
                }
                let (handle, _) = self.open.swap_remove(index as usize % self.open.len());
                self.world
                    .mount
                    .release(handle)
                    .expect("the handle is released");
            }
            Step::Chmod(location, mode) => {
                let Some(id) = self.inode_at(location) else {
                    return;
                };
                let attrs = Attrs {
                    mode: Some(mode),
                    ..Attrs::default()
                };
                self.world
                    .mount
                    .set_attrs(&self.world.actor, NodeId(id), attrs)
                    .expect("the attributes are set");
                self.model.inodes.get_mut(&id).expect("inode exists").mode = mode;
            }
            Step::SetXattr(location, value) => {
                let Some(id) = self.inode_at(location) else {
                    return;
                };
                let mount = &self.world.mount;
                let actor = &self.world.actor;
                mount
                    .set_xattr(actor, NodeId(id), Xattr::new(b"user.x", &[value]))
                    .expect("the attribute is set");
                self.model.inodes.get_mut(&id).expect("inode exists").xattr = Some(vec![value]);
            }
            Step::RemoveXattr(location) => {
                let Some(id) = self.inode_at(location) else {
                    return;
                };
                let taken = self
                    .model
                    .inodes
                    .get_mut(&id)
                    .expect("inode exists")
                    .xattr
                    .take();
                let expected_errors: &[ErrorKind] = if taken.is_none() {
                    &[ErrorKind::NotFound]
                } else {
                    &[]
                };
                check_result(
                    self.world
                        .mount
                        .remove_xattr(&self.world.actor, NodeId(id), b"user.x"),
                    expected_errors,
                );
            }
            Step::Crash => {
                self.world.mount.sync_all().expect("the file is saved");
                self.open.clear();
                self.world.crash();
            }
        }
    }

    fn pick(&self, index: u8) -> Option<(Handle, u64)> {
        (!self.open.is_empty()).then(|| self.open[index as usize % self.open.len()])
    }

    fn make(&mut self, location: Position, kind: u8) {
        let location = self.resolve(location);
        let (make, kind) = match kind {
            0 => (MakeKind::File, NodeKind::File),
            1 => (MakeKind::Symlink(b"target".to_vec()), NodeKind::Symlink),
            2 => (MakeKind::Fifo, NodeKind::Fifo),
            _ => (MakeKind::Folder, NodeKind::Folder),
        };
        let mount = &self.world.mount;
        let actor = &self.world.actor;
        let created = mount.make(actor, (NodeId(location.0), location.1.clone()), make, 0o750);
        self.check_result(
            &Op::Create(location, Inode::new(kind, 0o750)),
            created,
            |node| node.id.0,
        );
    }

    fn link(&mut self, node: Position, location: Position) {
        let Some(id) = self.inode_at(node) else {
            return;
        };
        let location = self.resolve(location);
        let linked = self.world.mount.link(
            &self.world.actor,
            NodeId(id),
            NodeId(location.0),
            location.1.clone(),
        );
        self.check_result(&Op::Link(id, location), linked, |node| node.id.0);
    }

    fn remove(&mut self, location: Position, is_folder: bool) {
        let location = self.resolve(location);
        let mount = &self.world.mount;
        let actor = &self.world.actor;
        let (removed, op) = if is_folder {
            (
                mount.rmdir(actor, NodeId(location.0), &location.1),
                Op::Rmdir(location),
            )
        } else {
            (
                mount.unlink(actor, NodeId(location.0), &location.1),
                Op::Unlink(location),
            )
        };
        self.check_result(&op, removed, |_| 0);
    }

    fn rename(&mut self, from: Position, to: Position, flags: u8) {
        let from = self.resolve(from);
        let to = self.resolve(to);
        let (mode, flags) = [
            (RenameMode::Replace, RenameFlags::Replace),
            (RenameMode::NoReplace, RenameFlags::NoReplace),
            (RenameMode::Exchange, RenameFlags::Exchange),
        ][flags as usize];
        let to_drive_location =
            |(folder, name): &tree_model::Location| (NodeId(*folder), name.clone());
        let renamed = self.world.mount.rename(
            &self.world.actor,
            to_drive_location(&from),
            to_drive_location(&to),
            flags,
        );
        self.check_result(&Op::Rename(from, to, mode), renamed, |_| 0);
    }

    fn check(&self) {
        for folder in self.model.folders() {
            let listed = self
                .world
                .mount
                .list(NodeId(folder), None, 100)
                .expect("folder is readable");
            let names: Vec<_> = listed
                .iter()
                .map(|entry| (entry.name.clone(), entry.node.id.0))
                .collect();
            let expected: Vec<_> = self.model.inodes[&folder]
                .entries
                .iter()
                .map(|(n, id)| (n.clone(), *id))
                .collect();
            assert_eq!(names, expected);
            for entry in listed {
                let found = self
                    .world
                    .mount
                    .lookup(NodeId(folder), &entry.name)
                    .expect("the name exists");
                assert_eq!(found, entry.node, "lookup and list agree");
                self.check_node(&found);
            }
        }
        for (handle, id) in &self.open {
            assert_eq!(self.world.read_all(*handle), self.model.inodes[id].bytes);
            assert_eq!(
                self.world
                    .mount
                    .node(NodeId(*id))
                    .expect("the file is open")
                    .nlink,
                self.model.nlink(*id)
            );
        }
    }

    fn check_node(&self, node: &Node) {
        let inode = &self.model.inodes[&node.id.0];
        assert_eq!(
            (node.kind, node.mode, node.nlink),
            (inode.kind, inode.mode, self.model.nlink(node.id.0)),
            "{node:?}"
        );
        let xattr = self.world.mount.xattr(node.id, b"user.x").ok();
        assert_eq!(xattr, inode.xattr);
        if node.is_file() {
            assert_eq!(node.size_bytes(), inode.bytes.len() as u64);
        }
    }
}

fn run_steps(backend: Backend, steps: &[Step]) {
    let mut machine = Machine::new(backend);
    for step in steps {
        machine.run(step);
        machine.check();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 4000, ..property_config(96) })]

    #[test]
    fn names_follow_posix_in_memory(steps in prop::collection::vec(step(), 1..60)) {
        run_steps(Backend::Memory, &steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 400, ..property_config(12) })]

    #[test]
    fn names_follow_posix_on_the_log_store(steps in prop::collection::vec(step(), 1..60)) {
        run_steps(Backend::Log, &steps);
    }
}
