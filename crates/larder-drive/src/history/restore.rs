//! Restores an earlier state of a path. `state_to_restore` finds the state. If its path is taken,
//! `restore_over` continues, and otherwise `restore_to`. Both leave the contents of folders to `tree`.

use super::VersionEntry;
use super::batches::content_of;
use super::states::RestorePoint;
use super::tree::{RestoreScope, TreeRestore};
use crate::drive::copy::PastEntries;
use crate::{Actor, Copier, CopyDepth, History};
use larder_core::{DrivePath, Error, ErrorKind, Location, Node, NodeId, Result, Timestamp};
use larder_store::Op;
use larder_store::catalog::{Deleted, PAGE, paged};

/// Result of [`History::restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The restored node.
    pub node: Node,
    /// Its path.
    pub path: DrivePath,
    /// Number of files and folders in it that were restored with it, or got back an earlier content.
    pub members: u64,
    /// Number of other deleted files and folders in it, or in folders in it, that stay deleted.
    pub left: u64,
}

/// A state to restore.
struct RestoreRequest<'a> {
    /// The state.
    chosen: &'a VersionEntry,
    /// The user's choice of the state.
    which: RestorePoint,
    /// The path that had it.
    path: &'a DrivePath,
    /// The path that gets it, if that is another one.
    to: Option<&'a DrivePath>,
}

impl History<'_> {
    /// Restores an earlier state of `path`, at the same path or at `to`. A replaced node stays in the
    /// history.
    ///
    /// A folder is restored with the nodes that were deleted with it: those that it contained when it was
    /// deleted in one step, and those that were deleted from it one by one just before, as `rm -r` does. With
    /// [`RestorePoint::At`] it gets back its contents as of that time, even if the folder still exists: nodes
    /// that were deleted since are restored, and files get their earlier content. Newer files stay, and files
    /// that were moved elsewhere stay there. A deleted folder appears as a whole, regardless of its size. In
    /// a folder that still exists, more than 100,000 changes take several commits.
    ///
    /// A folder that still exists is copied to `to`, as it was at the time: that moves no content.
    ///
    /// A file's state is written into the file that has the path now, if there is one. A folder is never
    /// merged with the node that has its path. Set-id bits and capabilities are cleared, see
    /// [`crate::privileges`].
    ///
    /// With an idempotency key ([`Actor::op_id`]), the last commit records it. Once that is made, a repeated
    /// call restores nothing: it returns the node that the path has by then, and counts no members. If only
    /// the commit before it was made, which can be that of a copy, a repeated call may find the path taken.
    ///
    /// # Errors
    /// `NotFound` if there is no such state, or no folder to put it in; `Exists` if the path is taken, or the
    /// folder is elsewhere now; `Locked`.
    pub fn restore(
        &self,
        actor: &Actor,
        path: &DrivePath,
        which: RestorePoint,
        to: Option<&DrivePath>,
    ) -> Result<Restored> {
        if self.is_repeated(actor)? {
            return self.restored_before(to.unwrap_or(path).clone());
        }
        self.commits.discard_failed();
        let _hold = self.commits.hold();
        let op_id = actor.op_id;
        let actor = &restorer(actor);
        let chosen = self.state_to_restore(path, which)?;
        let request = RestoreRequest { chosen: &chosen, which, path, to };
        let target = self.target(path, to)?;
        let occupant = self.tree.lookup(target.0, &target.1).ok();
        let mut tree = TreeRestore::new(*self, actor);
        let id = match occupant {
            Some(occupant) => self.restore_over(&mut tree, &request, &occupant)?,
            None => self.restore_to(&mut tree, &request, target)?,
        };
        let (members, left) = tree.finish(op_id)?;
        Ok(Restored { node: self.tree.node(id)?, path: to.unwrap_or(path).clone(), members, left })
    }

    /// Returns the state of `path` that [`History::restore`] brings back.
    ///
    /// # Errors
    /// `NotFound` if there is no such state; errors from the catalog.
    pub fn state_to_restore(&self, path: &DrivePath, which: RestorePoint) -> Result<VersionEntry> {
        let states = self.states_near(path, which)?;
        let chosen = match which {
            RestorePoint::Latest => states.shown().into_iter().rfind(|entry| entry.until.is_some()),
            RestorePoint::Version(number) => states.shown().into_iter().find(|entry| entry.number == number),
            RestorePoint::At(time) => states.current_at(time),
        };
        chosen.ok_or_else(|| self.no_such_version(path, which))
    }

    /// Restores a name that [`History::deleted_in`] returned, to its folder or as `to`, with the nodes that
    /// were deleted with it. Nothing is replaced. An idempotency key has the same effect as for
    /// [`History::restore`].
    ///
    /// # Errors
    /// `NotFound` if it was restored meanwhile, has left the history, or has no folder any more; `Exists` if
    /// the path is taken; `Locked`.
    pub fn undelete(&self, actor: &Actor, gone: &Deleted, to: Option<&DrivePath>) -> Result<Restored> {
        let path = match to {
            Some(to) => Ok(to.clone()),
            None => self.tree.path_of(gone.parent).map(|folder| folder.join(gone.name.clone())),
        };
        if self.is_repeated(actor)? {
            return self.restored_before(path?);
        }
        self.commits.discard_failed();
        let _hold = self.commits.hold();
        let op_id = actor.op_id;
        let actor = &restorer(actor);
        let node = self.still_deleted(gone)?;
        let node = node.ok_or_else(|| Error::not_found(format!("{} is no longer deleted", gone.name)))?;
        let path = path.map_err(|error| without_folder(gone, error))?;
        let target = self.target(&path, to)?;
        if self.tree.lookup(target.0, &target.1).is_ok() {
            return Err(Error::exists(format!("{path} already exists")).advise("choose another path"));
        }
        let ended = VersionEntry { number: 0, node, since: gone.at, until: Some(gone.at), deleted: true };
        let request = RestoreRequest { chosen: &ended, which: RestorePoint::Latest, path: &path, to };
        let mut tree = TreeRestore::new(*self, actor);
        let id = self.restore_to(&mut tree, &request, target)?;
        let (members, left) = tree.finish(op_id)?;
        Ok(Restored { node: self.tree.node(id)?, path, members, left })
    }

    /// Returns true if a restore with the idempotency key of `actor` was made.
    fn is_repeated(&self, actor: &Actor) -> Result<bool> {
        actor.op_id.map_or(Ok(false), |op_id| self.catalog().is_done(op_id))
    }

    fn restored_before(&self, path: DrivePath) -> Result<Restored> {
        Ok(Restored { node: self.tree.resolve(&path)?, path, members: 0, left: 0 })
    }

    /// Returns the error for a missing version, with a hint if the file was moved here, or if the file or
    /// folder was not deleted.
    fn no_such_version(&self, path: &DrivePath, which: RestorePoint) -> Error {
        let present = self.tree.resolve(path).ok().filter(|_| which == RestorePoint::Latest);
        if present.as_ref().is_some_and(Node::is_folder) {
            return Error::not_found(format!("the folder {path} was not deleted"))
                .advise("name a deleted file in it, or a time at which it had other contents");
        }
        let was_moved = || -> Result<bool> {
            let node = self.tree.resolve(path)?;
            let Some(name) = node.name else { return Ok(false) };
            let place = (node.parent, name);
            let mut arrivals = paged(|last| self.catalog().arrivals(&place, last, PAGE));
            Ok(arrivals.any(|arrival| arrival.is_ok_and(|arrival| arrival.node == node.id)))
        };
        let hint = match was_moved() {
            Ok(true) => "; for its content before it was moved here, see the versions of its old path",
            _ => "",
        };
        let why = if present.is_some() {
            "was not deleted, and has no earlier version"
        } else {
            "has no such version"
        };
        Error::not_found(format!("{path} {why}{hint}"))
    }

    /// Returns the folder and the name that the restored node gets.
    fn target(&self, path: &DrivePath, to: Option<&DrivePath>) -> Result<Location> {
        let place = to.unwrap_or(path);
        let (parent, name) = place.split().ok_or_else(|| Error::invalid("the root has no versions"))?;
        let folder = self.tree.resolve(&parent).map_err(|error| match (error.kind(), to) {
            (ErrorKind::NotFound, None) => Error::not_found(format!(
                "{parent} does not exist: restore that folder first, or choose another path with --to"
            )),
            _ => error,
        })?;
        Ok((folder.id, name.clone()))
    }

    /// Restores a state to a path that is taken.
    fn restore_over(
        &self,
        tree: &mut TreeRestore<'_>,
        request: &RestoreRequest<'_>,
        occupant: &Node,
    ) -> Result<NodeId> {
        let RestoreRequest { chosen, which, path, to } = *request;
        if chosen.node.id == occupant.id && to.is_none() {
            match which {
                RestorePoint::At(time) if occupant.is_folder() => {
                    tree.members(occupant.id, RestoreScope::At(time))?
                }
                _ if chosen.until.is_some() => tree.content(occupant.id, &chosen.node)?,
                _ => {}
            }
            return Ok(occupant.id);
        }
        if to.is_none() && occupant.is_file() && chosen.node.is_file() {
            tree.content(occupant.id, &chosen.node)?;
            return Ok(occupant.id);
        }
        let place = to.unwrap_or(path);
        Err(Error::exists(format!("{place} already exists: choose another path with --to")))
    }

    /// Restores a state to a path that is free.
    fn restore_to(
        &self,
        tree: &mut TreeRestore<'_>,
        request: &RestoreRequest<'_>,
        target: Location,
    ) -> Result<NodeId> {
        let RestoreRequest { chosen, which, path, to } = *request;
        let id = chosen.node.id;
        let now = self.catalog().node(id)?;
        if now.nlink == 0 {
            if now.is_folder() {
                let scope = match which {
                    RestorePoint::At(time) => RestoreScope::At(time),
                    _ => self.deletion_run(&now)?,
                };
                tree.folder(id, target, scope)?;
            } else {
                tree.push(Op::Undelete { node: id, to: target })?;
                tree.content(id, &chosen.node)?;
            }
            return Ok(id);
        }
        let time = match which {
            RestorePoint::At(time) if now.is_folder() => Some(time),
            _ => None,
        };
        if now.is_folder()
            && (time.is_none() || to.is_none())
            && let Some(at) = self.moved_to(chosen, path)
        {
            return Err(Error::exists(format!("{path} was moved to {at}: move it back from there")));
        }
        let is_link = |gone: &Deleted| gone.had_others && gone.node == id;
        let link = paged(|last| self.catalog().deleted_as(&target, last, PAGE))
            .find(|gone| gone.as_ref().map_or(true, is_link))
            .transpose()?;
        if link.is_some() && content_of(&now, &chosen.node).is_none() {
            // The file still exists under another name, with the same content.
            let (parent, name) = target;
            tree.push(Op::Link { node: id, parent, name })?;
            return Ok(id);
        }
        // The node is elsewhere, or in a folder that was deleted with it. It stays there, and a copy is made.
        let copy = self.restore_copy(tree.actor(), id, target, time)?;
        if copy.is_file() {
            tree.content(copy.id, &chosen.node)?;
        }
        Ok(copy.id)
    }

    /// Restores a node that still exists elsewhere: copies it, as it was at `time` if there is one.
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
        Copier::new(self.tree, self.commits, actor).restoring(past).copy(source, CopyDepth::Infinity, to)
    }
}

/// Returns the actor of the commits of a restore.
pub(super) fn restorer(actor: &Actor) -> Actor {
    // The author of the restored content may not be the user who gave the present file its privileges. Only
    // the last commit records the idempotency key: with it, further ones would have no effect.
    Actor { keeps_privileges: false, op_id: None, ..actor.clone() }
}

/// Returns the error for a deleted name whose folder has no path.
fn without_folder(gone: &Deleted, error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::not_found(format!("the folder of {} is deleted, too", gone.name))
            .advise("restore the folder first, or choose another path"),
        _ => error,
    }
}
