//! Answers a rename from one project to another.
//!
//! The files get new nodes in the destination, and thus new inode numbers. But after the reply, the
//! kernel attaches the old inode to the new name. That name is invalidated as soon as the rename
//! has released its folders. A request that is faster gets ESTALE, which makes the kernel look up
//! its path again.
//!
//! Until the reply, the kernel blocks both folders and all other renames between folders of the
//! mount, so a [`crate::ProjectMover`] must not take long.

use crate::MountMove;
use crate::errno::FuseResult;
use crate::names::{NameArgs, to_name};
use crate::requests::Op;
use crate::view::{Place, View};
use fuser::Errno;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{NodeId, existing};
use larder_drive::{Destination, MoveRequest, is_within};
use larder_store::catalog::Replace;
use larder_store::{CatalogChange, Expect};
use std::ffi::OsStr;

impl View {
    /// Moves an entry of this project into the project `target`.
    pub(crate) fn move_to_project(
        &self,
        args: &NameArgs,
        target: &View,
        (new_parent, new_name): (u64, &OsStr),
        flags: u32,
    ) -> FuseResult<()> {
        let (Place::Project(from_project), Place::Project(to_project)) =
            (&self.place, &target.place)
        else {
            return Err(Errno::EXDEV.into());
        };
        if flags & !libc::RENAME_NOREPLACE != 0 {
            return Err(Errno::EXDEV.into());
        }

        let from = (self.folder(args.ino), to_name(&args.name)?);
        let (parent, name) = target.new_location(new_parent, new_name)?;
        let node = self.mount.lookup(from.0, &from.1)?;
        let replaced = existing(target.mount.lookup(parent, &name))?.map(|node| node.id);
        if replaced.is_some() && flags != 0 {
            return Err(Errno::EEXIST.into());
        }

        // After EXDEV, `mv` would delete a file that a program goes on writing to.
        if self.has_writer_in(node.id) || replaced.is_some_and(|id| target.has_writer_in(id)) {
            return Err(Errno::EBUSY.into());
        }

        let moved = MountMove {
            actor: args.actor.clone(),
            from: from_project.number,
            to: to_project.number,
            request: MoveRequest {
                node: node.id,
                from,
                expect: Vec::new(),
                to: Destination {
                    to: (parent, name.clone()),
                    replace: Replace::Posix,
                    expect: vec![Expect::Name(parent, name.clone(), replaced)],
                },
            },
            replaced,
            has_other_names: !node.is_folder() && node.nlink > 1,
        };

        let _blocked = [self, target].map(|view| view.invalidator.block());
        let arrived = from_project.mover.move_entry(&moved)?.ok_or(Errno::EXDEV)?;

        self.moved_nodes
            .add(node.id, self.drive.clock().monotonic());
        target.look_up_again(&[CatalogChange::Linked {
            parent,
            name,
            node: arrived,
        }]);
        Ok(())
    }

    /// Returns true if a file at or below `top` is open for writing.
    fn has_writer_in(&self, top: NodeId) -> bool {
        let is_inside = |file| is_within(self.drive.catalog(), file, top).unwrap_or(true);
        self.drive.files_in_use().has_lasting_writer(is_inside)
    }

    /// Returns true if a request may have reached `ino` through a name that now belongs to its copy
    /// in another project. Open handles keep working.
    pub(crate) fn has_moved_away(&self, op: Op, ino: u64) -> bool {
        if self.moved_nodes.is_empty() || op.may_use_handle() {
            return false;
        }

        let Ok(mut current) = self.node_id(ino) else {
            return false;
        };
        for _ in 0..MAX_PATH_DEPTH {
            match self.drive.catalog().node(current) {
                Ok(node) if node.nlink > 0 && current != NodeId::ROOT => current = node.parent,
                _ => break,
            }
        }
        self.moved_nodes
            .contains(current, self.drive.clock().monotonic())
    }
}
