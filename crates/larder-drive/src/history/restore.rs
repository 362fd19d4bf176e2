//! Restores an earlier state of a path. `state_to_restore` finds the state, and then
//! `restore_to_occupied` handles an occupied path and `restore_to_vacant` a vacant path. Both
//! delegate folder contents to `tree` or `rollback`.

use super::VersionEntry;
use super::batches::set_content_op;
use super::problems::Problems;
use super::rollback::{FolderPair, Origin};
use super::states::RestorePoint;
use super::tree::{Outcome, TreeRestore};
use crate::database;
use crate::{Actor, History, is_in_tree};
use larder_core::{
    DrivePath, Error, ErrorKind, Location, Node, NodeId, Result, Timestamp, existing,
};
use larder_store::Op;
use larder_store::catalog::{Arrival, ArrivalKind, Deleted, PAGE_SIZE, Unlink, paginate};

/// A time after all changes. The state at this time is the newest state.
const END_OF_HISTORY: Timestamp = Timestamp(i64::MAX - 1);

/// Result of [`History::restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The restored node.
    pub node: Node,
    /// The path of the restored node.
    pub path: DrivePath,
    /// Number of files and folders that came back, including the node itself.
    pub recreated: u64,
    /// Number of existing files that got their earlier content, including the node itself.
    pub reverted: u64,
    /// Number of descendants that stay deleted because they were deleted at other times.
    pub skipped: u64,
    /// The descendants that could not be restored.
    pub problems: Problems,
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
    /// Restores an earlier state of `path`, in place or at `to`. Anything that is replaced stays in
    /// the history.
    ///
    /// A deleted folder is restored with the nodes that were deleted with it, either atomically or
    /// one by one just before, as `rm -r` does. It reappears atomically, regardless of its size.
    ///
    /// With [`RestorePoint::At`], a folder is rolled back to that time, even if it still exists or
    /// is the root. Every path that it had then gets its content back, or is listed in
    /// [`Restored::problems`]. Newer paths are kept, and a node that has moved elsewhere stays
    /// there and is copied. Rolling back more than 100,000 changes in an existing folder takes
    /// several commits. If `to` is given, the state at that time is copied there instead, without
    /// duplicating any content.
    ///
    /// A file's state is written into the file that currently has the path, unless that is a
    /// different file with other hard links or share links. Set-id bits and capabilities are
    /// cleared (see [`crate::privileges`]).
    ///
    /// The idempotency key ([`Actor::op_id`]) is recorded by the final commit. After that, a
    /// repeated call restores nothing, and returns the node currently at the path with counts of
    /// zero. If only an earlier commit succeeded, such as the commit of a copy, a repeated call may
    /// find the path taken.
    ///
    /// # Errors
    /// `NotFound` if the state or the destination folder does not exist; `Exists` if the path is
    /// taken, or if a folder has been moved elsewhere and no time is given; `Invalid` if the
    /// content was only on a device, or has moved to another project and `to` is `None`, or if a
    /// journal is older than its database; `Locked`.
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
        let mut tree = TreeRestore::new(*self, actor);
        tree.is_in_place = to.is_none();

        if let RestorePoint::At(time) = point
            && path.is_root()
            && to.is_none()
        {
            let root = FolderPair {
                path: path.clone(),
                past: NodeId::ROOT,
                target: NodeId::ROOT,
                origin: Origin::Existing,
            };
            tree.roll_back(root, time)?;
            let outcome = tree.finish(op_id)?;
            return self.result(NodeId::ROOT, path.clone(), outcome);
        }

        let state = self.state_to_restore(path, point)?;
        // Restoring a folder to another path may copy it, and each user may run only one large copy
        // at a time.
        let is_folder_copy = to.is_some() && state.node.is_folder();
        let _copy_lock = if is_folder_copy {
            Some(self.commits.lock_copies(actor)?)
        } else {
            None
        };

        let request = RestoreRequest {
            state: &state,
            point,
            path,
            to,
        };
        let target = self.target(path, to)?;
        if !self.commits.is_device()
            && let Some(former) = self.former_parent(&request)?
        {
            tree.former_folders.insert(target.0, former);
        }

        let id = match self.tree.lookup(target.0, &target.1) {
            Ok(occupant) => self.restore_to_occupied(&mut tree, &request, target, &occupant)?,
            Err(_) => {
                self.restore_journals(&mut tree, &request, &target)?;
                self.restore_to_vacant(&mut tree, &request, target)?
            }
        };
        let outcome = tree.finish(op_id)?;
        self.result(id, to.unwrap_or(path).clone(), outcome)
    }

    /// Returns the folder that had the parent path of the requested state, unless that is the root.
    fn former_parent(&self, request: &RestoreRequest<'_>) -> Result<Option<NodeId>> {
        let time = match (request.point, request.state.until) {
            (RestorePoint::At(time), _) => time,
            (_, Some(until)) => Timestamp(until.0 - 1),
            (_, None) => END_OF_HISTORY,
        };
        let Some((parent, _)) = request.path.split() else {
            return Ok(None);
        };
        let folder = existing(self.resolve_at(&parent, time))?.flatten();
        Ok(folder.map(|folder| folder.node.id))
    }

    fn result(&self, id: NodeId, path: DrivePath, outcome: Outcome) -> Result<Restored> {
        let Outcome {
            recreated,
            reverted,
            skipped,
            problems,
        } = outcome;
        Ok(Restored {
            node: self.tree.node(id)?,
            path,
            recreated,
            reverted,
            skipped,
            problems,
        })
    }

    /// Checks that the content of `state` can still be read.
    pub(super) fn check_content_is_available(&self, state: &Node) -> Result<()> {
        // A device's history can list evicted content that the server never got, such as a file
        // that was deleted before its upload.
        if self.commits.is_uncached(state)? {
            return Err(Error::invalid("this version is not stored on this device")
                .with_hint("while the server is reachable, `larder versions` lists its versions"));
        }
        if self.commits.needs_host(state)?
            && self.catalog().node(state.id)?.content != state.content
        {
            let message =
                "this version was only on the device that published it, and the server has no copy";
            return Err(Error::invalid(message));
        }
        Ok(())
    }

    /// Checks that `file`, which was deleted or replaced at `ended_at`, would not damage a database
    /// if it got the name `at`.
    ///
    /// # Errors
    /// `Invalid` if the file is a journal, and its database has been written since.
    pub(crate) fn check_journal_is_current(
        &self,
        file: &Node,
        at: &Location,
        ended_at: Timestamp,
    ) -> Result<()> {
        let Some((folder, name)) = database::location_of_journal(at) else {
            return Ok(());
        };
        let Some(database) = existing(self.catalog().lookup(folder, &name))? else {
            return Ok(());
        };
        if !file.is_file() || file.size_bytes() == 0 || database.mtime <= ended_at {
            return Ok(());
        }

        let is_journal = match database::first_chunk(file, |id| self.commits.stored_chunk(id)) {
            Some(start) => database::is_live_journal(&start),
            // A device may never have downloaded the file.
            None => database::has_usual_extension(&name),
        };
        if !is_journal {
            return Ok(());
        }
        let message = format!("this journal would damage {name}, which has changed since");
        Err(Error::invalid(message).with_hint(format!(
            "restore the earlier version of {name} first, or choose another path"
        )))
    }

    /// Returns the state of `path` that [`History::restore`] would restore.
    ///
    /// # Errors
    /// `NotFound` if there is no such state; catalog errors.
    pub fn state_to_restore(&self, path: &DrivePath, point: RestorePoint) -> Result<VersionEntry> {
        if let RestorePoint::At(time) = point
            && let Some(state) = self.resolve_at(path, time)?
        {
            return Ok(state);
        }
        let states = self.states_near(path, point)?;
        let state = match point {
            RestorePoint::Latest => states
                .into_versions()
                .into_iter()
                .rfind(|entry| entry.until.is_some()),
            RestorePoint::Version(number) => states
                .into_versions()
                .into_iter()
                .find(|entry| entry.number == number),
            // `resolve_at` found nothing above, so the path did not exist at that time.
            RestorePoint::At(_) => None,
        };
        state.ok_or_else(|| self.no_such_version(path, point))
    }

    /// Restores an entry returned by [`History::deleted_in`], together with the nodes that were
    /// deleted with it, to its original folder or to `to`. Never replaces anything. Idempotency
    /// keys work as for [`History::restore`].
    ///
    /// # Errors
    /// `NotFound` if the entry has been restored or purged, or its folder is gone; `Exists` if the
    /// path is taken; `Locked`.
    pub fn undelete(
        &self,
        actor: &Actor,
        deletion: &Deleted,
        to: Option<&DrivePath>,
    ) -> Result<Restored> {
        let path = match to {
            Some(to) => Ok(to.clone()),
            None => self
                .tree
                .path_of(deletion.parent)
                .map(|folder| folder.join(deletion.name.clone())),
        };
        if self.is_already_done(actor)? {
            return self.previous_result(path?);
        }

        self.commits.retry_rollbacks();
        let _pin = self.commits.pin_snapshot();
        let op_id = actor.op_id;
        let actor = &restore_actor(actor);

        let node = self
            .still_deleted(deletion)?
            .ok_or_else(|| Error::not_found(format!("{} is no longer deleted", deletion.name)))?;
        let path = path.map_err(|error| deleted_parent_error(deletion, error))?;
        let target = self.target(&path, to)?;
        if self.tree.lookup(target.0, &target.1).is_ok() {
            return Err(
                Error::exists(format!("{path} already exists")).with_hint("choose another path")
            );
        }

        let state = VersionEntry {
            number: 0,
            node,
            since: deletion.at,
            written_at: None,
            until: Some(deletion.at),
            deleted: true,
            is_thinned: false,
            thinned_before: 0,
        };
        let request = RestoreRequest {
            state: &state,
            point: RestorePoint::Latest,
            path: &path,
            to,
        };
        let mut tree = TreeRestore::new(*self, actor);
        tree.is_in_place = to.is_none();
        let id = self.restore_to_vacant(&mut tree, &request, target)?;
        let outcome = tree.finish(op_id)?;
        self.result(id, path, outcome)
    }

    /// Returns true if a restore with the idempotency key of `actor` has already completed.
    fn is_already_done(&self, actor: &Actor) -> Result<bool> {
        match actor.op_id {
            Some(op_id) => self.catalog().is_applied(op_id),
            None => Ok(false),
        }
    }

    fn previous_result(&self, path: DrivePath) -> Result<Restored> {
        self.result(self.tree.resolve(&path)?.id, path, Outcome::default())
    }

    /// Returns the error for a missing version. It includes a hint if the file was moved to this
    /// path, and says so if the file or folder was never deleted.
    fn no_such_version(&self, path: &DrivePath, point: RestorePoint) -> Error {
        let current_node = match point {
            RestorePoint::Latest => self.tree.resolve(path).ok(),
            _ => None,
        };
        if current_node.as_ref().is_some_and(Node::is_folder) {
            return Error::not_found(format!("the folder {path} was not deleted")).with_hint(
                "specify a deleted file inside it, or a time when its contents were different",
            );
        }

        let hint = match self.was_moved_to(path) {
            Ok(true) => {
                "; for its content before it was moved here, see the versions of its old path"
            }
            _ => "",
        };
        let reason = if current_node.is_some() {
            "was not deleted, and has no earlier version"
        } else {
            "has no such version"
        };
        Error::not_found(format!("{path} {reason}{hint}"))
    }

    /// Returns true if the node at `path` got there by a move.
    fn was_moved_to(&self, path: &DrivePath) -> Result<bool> {
        let node = self.tree.resolve(path)?;
        let Some(name) = node.name else {
            return Ok(false);
        };
        let location = (node.parent, name);
        let mut arrivals = paginate(|last| self.catalog().arrivals(&location, last, PAGE_SIZE));
        let is_move =
            |arrival: Arrival| arrival.node == node.id && arrival.kind != ArrivalKind::Created;
        Ok(arrivals.any(|arrival| arrival.is_ok_and(is_move)))
    }

    /// Returns the folder and the name that the restored node gets.
    pub(super) fn target(&self, path: &DrivePath, to: Option<&DrivePath>) -> Result<Location> {
        let location = to.unwrap_or(path);
        let (parent, name) = location
            .split()
            .ok_or_else(|| Error::invalid("the root has no versions"))?;
        let folder = self
            .tree
            .resolve(&parent)
            .map_err(|error| match (error.kind(), to) {
                (ErrorKind::NotFound, None) => Error::not_found(format!(
                    "{parent} does not exist: restore that folder first, or choose another path \
                 with --to"
                )),
                _ => error,
            })?;
        Ok((folder.id, name.clone()))
    }

    /// Restores a state to the name `target`, which `occupant` has now.
    fn restore_to_occupied(
        &self,
        tree: &mut TreeRestore<'_>,
        request: &RestoreRequest<'_>,
        target: Location,
        occupant: &Node,
    ) -> Result<NodeId> {
        let RestoreRequest {
            state,
            point,
            path,
            to,
        } = *request;

        let is_same_node = state.node.id == occupant.id;
        let may_overwrite = to.is_none() && state.node.kind == occupant.kind;
        if may_overwrite
            && occupant.is_folder()
            && let RestorePoint::At(time) = point
        {
            let pair = FolderPair {
                path: path.clone(),
                past: state.node.id,
                target: occupant.id,
                origin: Origin::Existing,
            };
            tree.roll_back(pair, time)?;
            return Ok(occupant.id);
        }

        if !may_overwrite || (occupant.is_folder() && !is_same_node) {
            let location = to.unwrap_or(path);
            return Err(Error::exists(format!(
                "{location} already exists: choose another path with --to"
            )));
        }
        if state.node.content == occupant.content {
            // A database changes without being written, for as long as its log grows.
            if matches!(point, RestorePoint::At(_)) {
                self.restore_journals(tree, request, &target)?;
            }
            return Ok(occupant.id);
        }

        self.check_content_is_available(&state.node)?;
        if let Some(until) = state.until {
            self.check_journal_is_current(&state.node, &target, until)?;
        }
        self.restore_journals(tree, request, &target)?;

        tree.outcome.reverted += 1;
        if let Some(op) = set_content_op(occupant, &state.node)
            && (is_same_node || occupant.nlink == 1)
            && self.is_same_document(occupant, &state.node, &target)?
        {
            tree.batches.push(op)?;
            return Ok(occupant.id);
        }

        // The occupant is a symlink, or its share links or other hard links never had this content.
        let id = self.catalog().new_id()?;
        tree.batches.push(Op::Unlink {
            parent: target.0,
            name: target.1.clone(),
            mode: Unlink::File,
        })?;
        tree.copy(&state.node, id, target)?;
        Ok(id)
    }

    /// Gives a database that is restored to `target` the journals of its state, and removes any
    /// others. For example, the newest rows of `notes.db` may only be in `notes.db-wal`.
    fn restore_journals(
        &self,
        tree: &mut TreeRestore<'_>,
        request: &RestoreRequest<'_>,
        target: &Location,
    ) -> Result<()> {
        let Some((folder, name)) = request.path.split() else {
            return Ok(());
        };
        if !request.state.node.is_file() {
            return Ok(());
        }
        let (Some([_, log, journal, _]), Some([_, past_log, past_journal, _])) = (
            database::locations(target),
            database::locations(&(target.0, name.clone())),
        ) else {
            return Ok(());
        };

        for (at, (_, past_name)) in [(log, past_log), (journal, past_journal)] {
            let past_path = folder.join(past_name);
            let past = match self.past_journal(request, &past_path) {
                Ok(past) => past,
                // The journal has been thinned out or purged.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    tree.outcome.problems.add(past_path, error)?;
                    None
                }
                Err(error) => return Err(error),
            };
            let Some(past) = past else {
                tree.remove_journal(at)?;
                continue;
            };

            match existing(self.catalog().lookup(at.0, &at.1))? {
                Some(current) if current.content == past.content => continue,
                Some(_) => tree.remove_unless_locked(at.clone())?,
                None => {}
            }
            self.check_content_is_available(&past)?;
            tree.outcome.recreated += 1;
            tree.copy(&past, self.catalog().new_id()?, at)?;
        }
        Ok(())
    }

    /// Returns the live journal at `path` that the database in `request` had at the requested time,
    /// or when it was deleted. An earlier version has none, because a checkpoint ended it.
    fn past_journal(&self, request: &RestoreRequest<'_>, path: &DrivePath) -> Result<Option<Node>> {
        let state = request.state;
        let time = match (request.point, state.until) {
            (RestorePoint::At(time), _) => time,
            (_, Some(until)) if state.deleted => Timestamp(until.0 - 1),
            _ => return Ok(None),
        };
        let read = |id: &_| self.commits.stored_chunk(id);

        if let Some(VersionEntry { node, .. }) = self.resolve_at(path, time)? {
            let is_live = match database::first_chunk(&node, read) {
                Some(start) => database::is_live_journal(&start),
                // A device may never have downloaded the file.
                None => {
                    let name = request.path.names().last();
                    node.size_bytes() > 0 && name.is_some_and(database::has_usual_extension)
                }
            };
            return Ok(is_live.then_some(node));
        }
        if matches!(request.point, RestorePoint::At(_)) {
            return Ok(None);
        }

        // `rm -r` may have deleted the journal first. SQLite itself removes a journal only after it
        // has written the database.
        let last = existing(self.state_to_restore(path, RestorePoint::Latest))?;
        let Some(last) = last.filter(|last| last.until <= state.until) else {
            return Ok(None);
        };
        let is_live = database::first_chunk(&last.node, read).is_some_and(|start| {
            database::is_live_journal(&start)
                && !database::was_written_after(state.node.mtime, &start, last.node.mtime)
        });
        Ok(is_live.then_some(last.node))
    }

    /// Restores a state to the unused name `target`.
    fn restore_to_vacant(
        &self,
        tree: &mut TreeRestore<'_>,
        request: &RestoreRequest<'_>,
        target: Location,
    ) -> Result<NodeId> {
        let RestoreRequest {
            state, point, to, ..
        } = *request;
        if to.is_none() {
            self.check_not_moved(tree.batches.actor(), state.node.id)?;
        }

        let current = self.catalog().node(state.node.id)?;
        let is_copy = to.is_some() && matches!(point, RestorePoint::At(_));
        tree.outcome.recreated += 1;
        if current.is_folder() {
            return self.restore_folder(tree, request, &current, target);
        }

        self.check_content_is_available(&state.node)?;
        if let Some(until) = state.until {
            self.check_journal_is_current(&state.node, &target, until)?;
        }
        if !is_copy && current.nlink == 0 {
            tree.undelete(&state.node, target)?;
            return Ok(current.id);
        }
        if !is_copy
            && current.content == state.node.content
            && tree.was_hard_link(&target, current.id)?
        {
            tree.batches.push(Op::Link {
                node: current.id,
                parent: target.0,
                name: target.1,
            })?;
            return Ok(current.id);
        }

        // Either a copy was requested, or the file is now at another path or inside a deleted
        // folder, where it has to stay.
        let id = self.catalog().new_id()?;
        tree.copy(&state.node, id, target)?;
        Ok(id)
    }

    /// Restores `folder` and its contents to the unused name `target`.
    fn restore_folder(
        &self,
        tree: &mut TreeRestore<'_>,
        request: &RestoreRequest<'_>,
        folder: &Node,
        target: Location,
    ) -> Result<NodeId> {
        let RestoreRequest {
            state,
            point,
            path,
            to,
        } = *request;

        // Unless a time is given, a deleted folder comes back with whatever was deleted with it.
        let is_deleted = folder.nlink == 0;
        if is_deleted && !matches!(point, RestorePoint::At(_)) {
            // A device can remember a folder that its server has purged, or has lost when it was
            // restored from a backup. Listing the folder reveals this.
            if existing(self.catalog().list(folder.id, None, 1))?.is_none() {
                let error = Error::not_found(format!("the server no longer has the folder {path}"));
                return Err(error.with_hint(
                    "create the folder again; `larder conflicts` lists any recovered files",
                ));
            }
            tree.restore_folder(folder.id, target, self.deletion_run(folder)?)?;
            return Ok(folder.id);
        }

        // A folder that was moved before it was deleted with its new parent has to stay there.
        let is_deleted_with_parent =
            state.until.is_none() && !is_in_tree(self.catalog(), folder.id)?;
        let (time, origin) = match point {
            RestorePoint::At(time) if to.is_some() => (time, Origin::Copy),
            RestorePoint::At(time) if is_deleted || is_deleted_with_parent => {
                (time, Origin::Undeleted)
            }
            RestorePoint::At(time) => (time, Origin::Recreated),
            _ => match self.moved_to(state, path) {
                Some(new_path) => {
                    let message =
                        format!("{path} was moved to {new_path}: move it back from there");
                    return Err(Error::exists(message));
                }
                // The folder itself returns to its path, so that its share links work again.
                None if to.is_none() && state.deleted => (END_OF_HISTORY, Origin::Undeleted),
                // The folder is inside a deleted folder. Leave it there, and copy its newest state.
                None => (END_OF_HISTORY, Origin::Copy),
            },
        };

        let is_same_node = matches!(origin, Origin::Existing | Origin::Undeleted);
        let id = if is_same_node {
            folder.id
        } else {
            self.catalog().new_id()?
        };
        tree.batches.hide_folder(id, target.clone(), time);
        if is_same_node {
            tree.undelete(folder, target)?;
        } else {
            tree.copy(folder, id, target)?;
        }

        let pair = FolderPair {
            path: to.unwrap_or(path).clone(),
            past: folder.id,
            target: id,
            origin,
        };
        tree.roll_back(pair, time)?;
        Ok(id)
    }
}

/// Returns the actor to use for a restore's commits.
pub(super) fn restore_actor(actor: &Actor) -> Actor {
    // Drop privileges, because the restored content may have been written by someone other than the
    // user who granted them. Drop the idempotency key, because only the final commit may record it:
    // once the key is recorded, later commits with the same key would be ignored.
    Actor {
        keeps_privileges: false,
        op_id: None,
        suppresses_loss_alerts: true,
        ..actor.clone()
    }
}

/// Returns the error to report if the parent folder of a deleted entry has no path, for example
/// because it was deleted as well.
fn deleted_parent_error(deletion: &Deleted, error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => {
            Error::not_found(format!("the folder of {} was also deleted", deletion.name))
                .with_hint("restore the folder first, or choose another path")
        }
        _ => error,
    }
}
