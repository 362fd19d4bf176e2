//! Restores an earlier state of a path. `state_to_restore` finds the state, and then `restore_to_occupied`
//! handles an occupied path and `restore_to_vacant` a vacant path. Both delegate folder contents to `tree`.

use super::VersionEntry;
use super::batches::set_content_op;
use super::states::RestorePoint;
use super::tree::{RestoreScope, TreeRestore};
use crate::drive::copy::PastEntries;
use crate::{Actor, Copier, CopyDepth, History};
use larder_core::{DrivePath, Error, ErrorKind, Location, Node, NodeId, Result, Timestamp};
use larder_store::Op;
use larder_store::catalog::{Deleted, PAGE_SIZE, paginate};

/// Result of [`History::restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The restored node.
    pub node: Node,
    /// The path of the restored node.
    pub path: DrivePath,
    /// Number of descendants that were undeleted or reverted to earlier content.
    pub descendants: u64,
    /// Number of deleted descendants that were not restored.
    pub skipped: u64,
}

/// A state to restore.
struct RestoreRequest<'a> {
    /// The state.
    state: &'a VersionEntry,
    /// How the user selected the state.
    point: RestorePoint,
    /// The original path.
    path: &'a DrivePath,
    /// The destination, if it differs from the original path.
    to: Option<&'a DrivePath>,
}

impl History<'_> {
    /// Restores an earlier state of `path`, in place or at `to`. Anything that is replaced stays in the
    /// history.
    ///
    /// A deleted folder is restored with the nodes that were deleted with it, either atomically or one by one
    /// just before, as `rm -r` does. It reappears atomically, regardless of its size.
    ///
    /// With [`RestorePoint::At`], a folder's contents are rolled back to that time, even if the folder still
    /// exists. Nodes deleted since then are restored, and files revert to their earlier content. Newer files
    /// are kept, and files that were moved elsewhere stay there. Rolling back more than 100,000 changes in an
    /// existing folder takes several commits. If `to` is given, an existing folder is instead copied there as
    /// of that time, without duplicating any content.
    ///
    /// A file's state is written into the file that currently has the path, if there is one. A folder is
    /// never merged into another node at its path. Set-id bits and capabilities are cleared (see
    /// [`crate::privileges`]).
    ///
    /// The idempotency key ([`Actor::op_id`]) is recorded by the final commit. After that, a repeated call
    /// restores nothing, and returns the node currently at the path with member counts of zero. If only an
    /// earlier commit succeeded, such as the commit of a copy, a repeated call may find the path taken.
    ///
    /// # Errors
    /// `NotFound` if the state or the destination folder does not exist; `Exists` if the path is taken or the
    /// folder has been moved elsewhere; `Locked`.
    pub fn restore(
        &self,
        actor: &Actor,
        path: &DrivePath,
        point: RestorePoint,
        to: Option<&DrivePath>,
    ) -> Result<Restored> {
        if self.is_already_done(actor)? {
            return self.previous_result(to.unwrap_or(path).clone());
        }
        self.commits.retry_rollbacks();
        let _pin = self.commits.pin_snapshot();
        let op_id = actor.op_id;
        let actor = &restore_actor(actor);
        let state = self.state_to_restore(path, point)?;
        let request = RestoreRequest { state: &state, point, path, to };
        let target = self.target(path, to)?;
        let occupant = self.tree.lookup(target.0, &target.1).ok();
        let mut tree = TreeRestore::new(*self, actor);
        let id = match occupant {
            Some(occupant) => self.restore_to_occupied(&mut tree, &request, &occupant)?,
            None => self.restore_to_vacant(&mut tree, &request, target)?,
        };
        let (descendants, skipped) = tree.finish(op_id)?;
        Ok(Restored { node: self.tree.node(id)?, path: to.unwrap_or(path).clone(), descendants, skipped })
    }

    /// Returns the state of `path` that [`History::restore`] would restore.
    ///
    /// # Errors
    /// `NotFound` if there is no such state; catalog errors.
    pub fn state_to_restore(&self, path: &DrivePath, point: RestorePoint) -> Result<VersionEntry> {
        let states = self.states_near(path, point)?;
        let state = match point {
            RestorePoint::Latest => states.into_versions().into_iter().rfind(|entry| entry.until.is_some()),
            RestorePoint::Version(number) => {
                states.into_versions().into_iter().find(|entry| entry.number == number)
            }
            RestorePoint::At(time) => states.current_at(time),
        };
        state.ok_or_else(|| self.no_such_version(path, point))
    }

    /// Restores an entry returned by [`History::deleted_in`], together with the nodes that were deleted with
    /// it, to its original folder or to `to`. Never replaces anything. Idempotency keys work as for
    /// [`History::restore`].
    ///
    /// # Errors
    /// `NotFound` if the entry has been restored or purged, or its folder is gone; `Exists` if the path is
    /// taken; `Locked`.
    pub fn undelete(&self, actor: &Actor, deletion: &Deleted, to: Option<&DrivePath>) -> Result<Restored> {
        let path = match to {
            Some(to) => Ok(to.clone()),
            None => self.tree.path_of(deletion.parent).map(|folder| folder.join(deletion.name.clone())),
        };
        if self.is_already_done(actor)? {
            return self.previous_result(path?);
        }
        self.commits.retry_rollbacks();
        let _pin = self.commits.pin_snapshot();
        let op_id = actor.op_id;
        let actor = &restore_actor(actor);
        let node = self.still_deleted(deletion)?;
        let node = node.ok_or_else(|| Error::not_found(format!("{} is no longer deleted", deletion.name)))?;
        let path = path.map_err(|error| deleted_parent_error(deletion, error))?;
        let target = self.target(&path, to)?;
        if self.tree.lookup(target.0, &target.1).is_ok() {
            return Err(Error::exists(format!("{path} already exists")).with_hint("choose another path"));
        }
        let state =
            VersionEntry { number: 0, node, since: deletion.at, until: Some(deletion.at), deleted: true };
        let request = RestoreRequest { state: &state, point: RestorePoint::Latest, path: &path, to };
        let mut tree = TreeRestore::new(*self, actor);
        let id = self.restore_to_vacant(&mut tree, &request, target)?;
        let (descendants, skipped) = tree.finish(op_id)?;
        Ok(Restored { node: self.tree.node(id)?, path, descendants, skipped })
    }

    /// Returns true if a restore with the idempotency key of `actor` has already completed.
    fn is_already_done(&self, actor: &Actor) -> Result<bool> {
        actor.op_id.map_or(Ok(false), |op_id| self.catalog().is_applied(op_id))
    }

    fn previous_result(&self, path: DrivePath) -> Result<Restored> {
        Ok(Restored { node: self.tree.resolve(&path)?, path, descendants: 0, skipped: 0 })
    }

    /// Returns the error for a missing version. It includes a hint if the file was moved to this path, and
    /// says so if the file or folder was never deleted.
    fn no_such_version(&self, path: &DrivePath, point: RestorePoint) -> Error {
        let current_node = self.tree.resolve(path).ok().filter(|_| point == RestorePoint::Latest);
        if current_node.as_ref().is_some_and(Node::is_folder) {
            return Error::not_found(format!("the folder {path} was not deleted"))
                .with_hint("specify a deleted file inside it, or a time when its contents were different");
        }
        let was_moved = || -> Result<bool> {
            let node = self.tree.resolve(path)?;
            let Some(name) = node.name else { return Ok(false) };
            let location = (node.parent, name);
            let mut arrivals = paginate(|last| self.catalog().arrivals(&location, last, PAGE_SIZE));
            Ok(arrivals.any(|arrival| arrival.is_ok_and(|arrival| arrival.node == node.id)))
        };
        let hint = match was_moved() {
            Ok(true) => "; for its content before it was moved here, see the versions of its old path",
            _ => "",
        };
        let reason = if current_node.is_some() {
            "was not deleted, and has no earlier version"
        } else {
            "has no such version"
        };
        Error::not_found(format!("{path} {reason}{hint}"))
    }

    /// Returns the folder and the name that the restored node gets.
    fn target(&self, path: &DrivePath, to: Option<&DrivePath>) -> Result<Location> {
        let location = to.unwrap_or(path);
        let (parent, name) = location.split().ok_or_else(|| Error::invalid("the root has no versions"))?;
        let folder = self.tree.resolve(&parent).map_err(|error| match (error.kind(), to) {
            (ErrorKind::NotFound, None) => Error::not_found(format!(
                "{parent} does not exist: restore that folder first, or choose another path with --to"
            )),
            _ => error,
        })?;
        Ok((folder.id, name.clone()))
    }

    /// Restores a state to a path that is taken.
    fn restore_to_occupied(
        &self,
        tree: &mut TreeRestore<'_>,
        request: &RestoreRequest<'_>,
        occupant: &Node,
    ) -> Result<NodeId> {
        let RestoreRequest { state, point, path, to } = *request;
        if state.node.id == occupant.id && to.is_none() {
            match point {
                RestorePoint::At(time) if occupant.is_folder() => {
                    tree.restore_descendants(occupant.id, RestoreScope::At(time))?
                }
                _ if state.until.is_some() => tree.restore_content(occupant.id, &state.node)?,
                _ => {}
            }
            return Ok(occupant.id);
        }
        if to.is_none() && occupant.is_file() && state.node.is_file() {
            tree.restore_content(occupant.id, &state.node)?;
            return Ok(occupant.id);
        }
        let location = to.unwrap_or(path);
        Err(Error::exists(format!("{location} already exists: choose another path with --to")))
    }

    /// Restores a state to a path that is free.
    fn restore_to_vacant(
        &self,
        tree: &mut TreeRestore<'_>,
        request: &RestoreRequest<'_>,
        target: Location,
    ) -> Result<NodeId> {
        let RestoreRequest { state, point, path, to } = *request;
        let id = state.node.id;
        let current = self.catalog().node(id)?;
        if current.nlink == 0 {
            if current.is_folder() {
                let scope = match point {
                    RestorePoint::At(time) => RestoreScope::At(time),
                    _ => self.deletion_run(&current)?,
                };
                tree.restore_folder(id, target, scope)?;
            } else {
                tree.push(Op::Undelete { node: id, to: target })?;
                tree.restore_content(id, &state.node)?;
            }
            return Ok(id);
        }
        let time = match point {
            RestorePoint::At(time) if current.is_folder() => Some(time),
            _ => None,
        };
        if current.is_folder()
            && (time.is_none() || to.is_none())
            && let Some(new_path) = self.moved_to(state, path)
        {
            return Err(Error::exists(format!("{path} was moved to {new_path}: move it back from there")));
        }
        let is_link = |deletion: &Deleted| deletion.had_other_links && deletion.node == id;
        let link = paginate(|last| self.catalog().deletions_at(&target, last, PAGE_SIZE))
            .find(|deletion| deletion.as_ref().map_or(true, is_link))
            .transpose()?;
        if link.is_some() && set_content_op(&current, &state.node).is_none() {
            // The file still exists under another name, with the same content.
            let (parent, name) = target;
            tree.push(Op::Link { node: id, parent, name })?;
            return Ok(id);
        }
        // The node lives elsewhere, or inside a deleted folder. Leave it there and restore a copy.
        let copy = self.restore_copy(tree.actor(), id, target, time)?;
        if copy.is_file() {
            tree.restore_content(copy.id, &state.node)?;
        }
        Ok(copy.id)
    }

    /// Restores a node that still exists elsewhere by copying it, as of `time` if given.
    pub(super) fn restore_copy(
        &self,
        actor: &Actor,
        source: NodeId,
        to: Location,
        time: Option<Timestamp>,
    ) -> Result<Node> {
        let past = time.map(|time| -> PastEntries<'_> {
            Box::new(move |folder| Box::new(self.entries_at(folder, time)))
        });
        Copier::new(self.tree, self.commits, actor).for_restore(past).copy(source, CopyDepth::Infinity, to)
    }
}

/// Returns the actor to use for a restore's commits.
pub(super) fn restore_actor(actor: &Actor) -> Actor {
    // Drop privileges, because the restored content may have been written by someone other than the user who
    // granted them. Drop the idempotency key, because only the final commit may record it: once the key is
    // recorded, later commits with the same key would be ignored.
    Actor { keeps_privileges: false, op_id: None, ..actor.clone() }
}

/// Returns the error to report if the parent folder of a deleted entry has no path, for example because it
/// was deleted as well.
fn deleted_parent_error(deletion: &Deleted, error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::not_found(format!("the folder of {} was also deleted", deletion.name))
            .with_hint("restore the folder first, or choose another path"),
        _ => error,
    }
}
