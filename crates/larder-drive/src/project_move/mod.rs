//! Moves a file or folder between two projects of a server, and takes such a move back.
//!
//! No commit spans two projects, so a move has three steps:
//!
//! 1. [`ProjectMove::begin`] checks the source, and remembers its state.
//! 2. [`ProjectMove::prepare`] checks the destination, and builds a hidden copy there that refers
//!    to the same chunks.
//! 3. [`PreparedMove::commit`] blocks the source project's commits, and checks that the source is
//!    unchanged. One commit then shows the copy, and the next one deletes the source.
//!
//! A crash between those two commits leaves the files in both projects, until
//! [`ProjectMove::finish`] deletes the source. An undo has the same steps, but restores the
//! original in place of a copy, and purges its source. `comparison` finds out what it may purge.
//!
//! Afterward, `history_move` can take files out of the source's history. `returning` is the undo of
//! such a move, and `left_history` finds the versions that have stayed.
//!
//! Rights, share links, stars and rules are the business of `larder-services`. See
//! `docs/decisions/0880-moves-between-projects.md`.

mod comparison;
mod history_move;
mod left_history;
mod returning;
mod tree_size;

pub use history_move::{
    ConfirmedMove, HistoryCounts, HistoryMove, MoveEvidence, MovedFiles, RecognizedFile,
    are_counterparts,
};
pub use left_history::{is_history_left, left_histories};
pub use returning::adopt_returned;

use crate::drive::copy::{MoveCopy, removal_op};
use crate::drive::cross_project::SharedChunks;
use crate::{Actor, Commits, Destination, Drive, SnapshotPin, is_in_tree, is_purged, is_within};
use comparison::Comparison;
use larder_core::{
    DAY_NS, DrivePath, Error, ErrorKind, ErrorParams, Location, Node, NodeId, ProjectNumber,
    Result, Timestamp, existing,
};
use larder_store::catalog::moves::{self, Forwarding, MoveDetails, MoveRole, Provenance};
use larder_store::catalog::{Replace, Unlink, entries};
use larder_store::{Expect, Op};
use returning::{MovedTree, Refill};
use tree_size::{TreeSize, live_bytes};

/// How long a move can be undone, in nanoseconds. Every project keeps its history for this long.
/// After that, the destination's members may rely on the files, so their history keeps them too.
const UNDO_WINDOW_NS: i64 = DAY_NS;
/// The maximum number of operations in a commit that refills a folder. Bounds how long the
/// destination's other commits are blocked.
const MAX_REFILL_OPS: usize = 10_000;

/// A frontend's request to move a file or folder to another project.
#[derive(Clone)]
pub struct MoveRequest {
    /// The file or folder.
    pub node: NodeId,
    /// Its location in the source.
    pub from: Location,
    /// Further preconditions in the source.
    pub expect: Vec<Expect>,
    /// The new location, and the preconditions in the destination.
    pub to: Destination,
}

/// One of the two projects of a move.
#[derive(Clone, Copy)]
pub struct MoveEnd<'a> {
    /// The project's number.
    pub project: ProjectNumber,
    /// The project's unfiltered drive.
    pub drive: &'a Drive,
}

/// Who moves files, and between which projects.
#[derive(Clone, Copy)]
pub struct MoveRoute<'a> {
    /// The source.
    pub from: MoveEnd<'a>,
    /// The destination.
    pub to: MoveEnd<'a>,
    /// The mover, whose frontend must not be a mount. An idempotency key is recorded in the source.
    pub actor: &'a Actor,
    /// True if both projects count against the same user's quota, which the move then leaves alone.
    pub shares_quota: bool,
    /// True if content that only a device has may be fetched. Otherwise such files cannot be moved.
    pub may_fetch: bool,
    /// False if the destination's history names no author for the files, as after a split.
    pub names_mover: bool,
}

/// Where the files of a move go.
#[derive(Clone, Copy)]
pub enum MoveTarget<'a> {
    /// To a name in a folder. Moving unchanged files back counts as an undo.
    Entry(&'a Destination),
    /// Onto the root of a new project, which must stay hidden until [`PreparedMove::commit`].
    Root,
    /// Back to where they came from. Whatever has been changed or added since stays behind. If the
    /// files have taken their history along, they must be unchanged.
    Back,
}

/// How a move takes back an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reversal {
    /// The originals are restored.
    Undo,
    /// The files whose originals are gone are moved back, and the other originals are restored.
    Return,
}

/// The outcome of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    /// The file or folder in the destination.
    pub node: NodeId,
    /// Set if the move takes back an earlier one.
    pub reversal: Option<Reversal>,
    /// Set if an undo has found the files changed, added to or deleted, to the time of the move
    /// that it has undone. Those changes stay behind.
    pub left_changes_since: Option<Timestamp>,
}

/// A file or folder that is about to leave its project.
pub struct ProjectMove<'a> {
    route: MoveRoute<'a>,
    source: Node,
    /// `None` if the source is the root, which is emptied instead of deleted.
    location: Option<Location>,
    expect: Vec<Expect>,
    change_tokens: Vec<u64>,
    /// The actor in the destination.
    receiver: Actor,
    /// What the source takes of a quota.
    bytes: u64,
    /// The destination's commit path, for as many bytes as the source frees.
    to_commits: Commits,
    /// Keeps the source's chunks, and its nodes after their deletion.
    _pin: SnapshotPin,
}

/// A move that only lacks its two commits. Dropping it removes the hidden copy.
pub struct PreparedMove<'a> {
    project_move: &'a ProjectMove<'a>,
    /// What the move will have done.
    pub outcome: Moved,
    to_commits: &'a Commits,
    /// `None` if the original is restored.
    copy: Option<MoveCopy<'a>>,
    /// Keeps the chunks of the files with which `arrival` refills the original.
    _refilled_chunks: Option<SharedChunks<'a>>,
    /// The commit in the destination, apart from the copy.
    arrival: Vec<Op>,
    arrival_expect: Vec<Expect>,
    /// The commit in the source.
    departure: Vec<Op>,
}

/// An earlier move that the actor may take back.
struct EarlierMove {
    /// `None` if the original has been purged.
    original: Option<Node>,
    details: MoveDetails,
}

impl<'a> ProjectMove<'a> {
    /// Starts to move the node `source`, which must be at `location` unless it is the root. The
    /// move requires `expect` to hold in the source.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` if a precondition fails; `Locked` if something in the source is
    /// locked or open for writing, with its path as the `name` parameter; `Unsupported` for files
    /// that a device has published, unless [`MoveRoute::may_fetch`].
    pub fn begin(
        route: MoveRoute<'a>,
        source: NodeId,
        location: Option<Location>,
        mut expect: Vec<Expect>,
    ) -> Result<Self> {
        let from = route.from.drive;
        let pin = from.commits().pin_snapshot();
        // A folder's version does not reflect changes in its subfolders, but its change token does.
        let change_tokens = from.change_tokens(&[source])?;
        let source = from.node(source)?;
        if !is_in_tree(from.catalog(), source.id)? {
            return Err(Error::not_found("the file or folder has been deleted"));
        }
        if let Some((parent, name)) = location.clone() {
            expect.push(Expect::Name(parent, name, Some(source.id)));
        }

        let size = TreeSize::new(from, &source, |node| check_stored(route, node))?;
        let mut to_commits = route.to.drive.commits().clone();
        if route.shares_quota && !size.has_outside_links {
            to_commits = to_commits.ignoring_shared_quota();
        }
        let mut receiver = Actor {
            op_id: None,
            suppresses_loss_alerts: false,
            ..route.actor.clone()
        };
        if !route.names_mover {
            (receiver.user, receiver.device) = (String::new(), None);
        }
        let mut project_move = Self {
            route,
            source,
            location,
            expect,
            change_tokens,
            receiver,
            bytes: size.bytes,
            to_commits,
            _pin: pin,
        };

        let removal = project_move.deletion_ops(NodeId::NOWHERE)?;
        from.commits()
            .check(route.actor, project_move.expect.clone(), &removal)
            .map_err(|error| project_move.name_busy_file(error))?;

        // Unlike a failed precondition of the caller, a change from now on is worth another
        // attempt.
        let Node { id, version, .. } = project_move.source;
        let is_unchanged = [Expect::Version(id, version), Expect::Alive(id)];
        project_move.expect.extend(is_unchanged);
        Ok(project_move)
    }

    /// Checks that the files fit into `target`, and copies their metadata there. `check` runs
    /// before each commit of a large copy, and aborts the move by failing.
    ///
    /// # Errors
    /// `Exists`, `NotEmpty`, `IsADirectory` and `NotADirectory` as for a rename; `Conflict` if a
    /// precondition fails; `Locked`; `QuotaExceeded`; `Invalid` for [`MoveTarget::Back`] if the
    /// actor has no move to take back.
    pub fn prepare<'b>(
        &'b self,
        target: MoveTarget<'_>,
        check: &'b dyn Fn() -> Result<()>,
    ) -> Result<PreparedMove<'b>> {
        let earlier = self.earlier_move()?;
        let destination = match target {
            MoveTarget::Entry(destination) => destination.clone(),
            MoveTarget::Root => return self.prepare_copy(None, check),
            MoveTarget::Back => {
                let from = earlier
                    .as_ref()
                    .and_then(|move_| move_.details.from.clone());
                from.ok_or_else(cannot_undo)?.into()
            }
        };

        let Some(EarlierMove { original, details }) = earlier else {
            return self.prepare_copy(Some(&destination), check);
        };
        let MoveRoute { from, to, .. } = self.route;
        let is_undo_requested = matches!(target, MoveTarget::Back);
        let tree = MovedTree::new(from.drive.catalog(), self.source.id, to)?;
        match &original {
            Some(original) if !tree.lacks_originals => {
                let comparison = self.compare_with(original)?;
                if comparison.is_identical || is_undo_requested {
                    return self.prepare_undo((original, &details), comparison, &destination);
                }
            }
            _ if !tree.has_changes => {
                return self.prepare_return((original.as_ref(), &details), &destination, check);
            }
            _ if is_undo_requested => return Err(cannot_undo()),
            _ => {}
        }
        self.prepare_copy(Some(&destination), check)
    }

    fn prepare_return<'b>(
        &'b self,
        (original, details): (Option<&Node>, &MoveDetails),
        destination: &Destination,
        check: &'b dyn Fn() -> Result<()>,
    ) -> Result<PreparedMove<'b>> {
        let put_back = self.put_back_op(details, &destination.to)?;
        let refill = match original {
            Some(original) => self.refill_of(original)?,
            None => None,
        };
        let mut prepared = match refill {
            Some(refill) => self.prepare_refill(refill, destination)?,
            None => self.prepare_copy(Some(destination), check)?,
        };

        prepared.outcome.reversal = Some(Reversal::Return);
        let former_location = details.from.as_ref();
        prepared
            .arrival
            .extend(former_location.map(moves::clear_location_op));
        prepared.departure.extend(put_back);
        Ok(prepared)
    }

    fn prepare_refill(
        &self,
        refill: Refill,
        destination: &Destination,
    ) -> Result<PreparedMove<'_>> {
        let MoveRoute { from, to, .. } = self.route;
        let (mut arrival, arrival_expect, replaced) = self.make_way(destination)?;
        self.check_room(&self.to_commits, self.bytes, replaced.as_ref())?;

        let copier = to.drive.copier_from(from.drive, &self.receiver);
        let (creation, chunks) =
            copier.refill_for_move(from.project, refill.folder, refill.missing)?;
        arrival.extend(self.restore_ops(refill.folder, &destination.to)?);
        arrival.extend(refill.removal);
        arrival.extend(creation);
        arrival.extend(refill.times);

        Ok(PreparedMove {
            project_move: self,
            outcome: Moved {
                node: refill.folder,
                reversal: None,
                left_changes_since: None,
            },
            departure: self.deletion_ops(refill.folder)?,
            to_commits: &self.to_commits,
            copy: None,
            _refilled_chunks: chunks,
            arrival,
            arrival_expect,
        })
    }

    fn prepare_copy<'b>(
        &'b self,
        destination: Option<&Destination>,
        check: &'b dyn Fn() -> Result<()>,
    ) -> Result<PreparedMove<'b>> {
        let MoveRoute { from, to, .. } = self.route;
        let (mut arrival, arrival_expect, replaced) = match destination {
            Some(destination) => self.make_way(destination)?,
            None => (Vec::new(), Vec::new(), None),
        };
        self.check_room(&self.to_commits, self.bytes, replaced.as_ref())?;

        let details = MoveDetails {
            user: self.route.actor.user.clone(),
            at: to.drive.now(),
            from: self.location.clone(),
            replaced: replaced.map(|node| node.id),
        };
        let copier = to.drive.copier_from(from.drive, &self.receiver);
        let copy = copier.with_permission_check(check).copy_for_move(
            &self.to_commits,
            (from.project, &self.source),
            destination.map(|destination| destination.to.clone()),
            details,
        )?;

        // The file must not count as a new version of one that has just lost the name.
        arrival.push(Op::not_a_save(copy.id()));
        Ok(PreparedMove {
            project_move: self,
            outcome: Moved {
                node: copy.id(),
                reversal: None,
                left_changes_since: None,
            },
            departure: self.deletion_ops(copy.id())?,
            to_commits: &self.to_commits,
            copy: Some(copy),
            _refilled_chunks: None,
            arrival,
            arrival_expect,
        })
    }

    fn prepare_undo(
        &self,
        (original, details): (&Node, &MoveDetails),
        comparison: Comparison,
        destination: &Destination,
    ) -> Result<PreparedMove<'_>> {
        let to = self.route.to;
        let (mut arrival, arrival_expect, replaced) = self.make_way(destination)?;
        // Changed files stay behind, and go on counting against a shared quota.
        let to_commits = if comparison.is_identical {
            &self.to_commits
        } else {
            to.drive.commits()
        };
        self.check_room(
            to_commits,
            live_bytes(to.drive, original)?,
            replaced.as_ref(),
        )?;

        arrival.extend(self.restore_ops(original.id, &destination.to)?);
        arrival.extend(details.from.as_ref().map(moves::clear_location_op));

        let outcome = Moved {
            node: original.id,
            reversal: Some(Reversal::Undo),
            left_changes_since: (!comparison.is_identical).then_some(details.at),
        };
        Ok(PreparedMove {
            project_move: self,
            outcome,
            to_commits,
            copy: None,
            _refilled_chunks: None,
            arrival,
            arrival_expect,
            departure: self.purge_ops(comparison, details, &destination.to)?,
        })
    }

    /// Completes a move that was interrupted after the node `arrived` had appeared in the
    /// destination. Returns false, and keeps the source, if the two differ by now.
    ///
    /// # Errors
    /// Same as [`PreparedMove::commit`].
    pub fn finish(&self, arrived: NodeId, is_undo: bool) -> Result<bool> {
        let MoveRoute { from, to, .. } = self.route;
        let arrived = to.drive.node(arrived)?;
        let ops = if is_undo {
            let (Some((_, details)), Some(name)) = (self.details()?, arrived.name.clone()) else {
                return Ok(false);
            };
            let comparison = self.compare_with(&arrived)?;
            self.purge_ops(comparison, &details, &(arrived.parent, name))?
        } else {
            let is_refilled = self.details()?.is_some_and(|(id, _)| id == arrived.id);
            let is_complete = if is_refilled {
                let refill = self.refill_of(&arrived)?;
                refill.is_some_and(|refill| refill.gap_count() == 0)
            } else {
                let location = arrived.name.clone().map(|name| (arrived.parent, name));
                let copies = (to.drive.catalog(), &arrived, location);
                Comparison::new(copies, from.drive, &self.source)?.is_identical
            };
            if !is_complete {
                return Ok(false);
            }
            self.deletion_ops(arrived.id)?
        };

        self.depart(ops, || Ok(()))?;
        Ok(true)
    }

    /// Returns the record of the move that has brought the source from the destination's project.
    fn details(&self) -> Result<Option<(NodeId, MoveDetails)>> {
        let MoveRoute { from, to, .. } = self.route;
        let provenance = Provenance::read(from.drive.catalog(), self.source.id)?;
        Ok(match provenance {
            Some(Provenance {
                project,
                node,
                role: MoveRole::Top(details),
            }) if project == to.project => Some((node, details)),
            _ => None,
        })
    }

    /// Returns the actor's recent move that this move reverses, unless someone has restored its
    /// original.
    fn earlier_move(&self) -> Result<Option<EarlierMove>> {
        let MoveRoute { to, actor, .. } = self.route;
        let Some((node, details)) = self.details()? else {
            return Ok(None);
        };
        let age_ns = to.drive.now().0.saturating_sub(details.at.0);
        if details.user != actor.user || !(0..UNDO_WINDOW_NS).contains(&age_ns) {
            return Ok(None);
        }

        let catalog = to.drive.catalog();
        let original = history_move::retained(catalog, node)?;
        // Somebody may have restored the original, and moved or deleted it again.
        let has_moved_here = moves::forwarding(catalog, node)?.is_some_and(|forwarding| {
            (forwarding.project, forwarding.copy) == (self.route.from.project, self.source.id)
        });
        if !has_moved_here || original.as_ref().is_some_and(|node| node.nlink > 0) {
            return Ok(None);
        }
        Ok(Some(EarlierMove { original, details }))
    }

    fn compare_with(&self, original: &Node) -> Result<Comparison> {
        let MoveRoute { from, to, .. } = self.route;
        let copies = (from.drive.catalog(), &self.source, self.location.clone());
        Comparison::new(copies, to.drive, original)
    }

    fn refill_of(&self, original: &Node) -> Result<Option<Refill>> {
        Refill::new((self.route.from, &self.source), (self.route.to, original))
    }

    /// Checks that the source can take the name `destination`. Returns the operations that free the
    /// name, their preconditions, and the node that they delete.
    fn make_way(&self, destination: &Destination) -> Result<(Vec<Op>, Vec<Expect>, Option<Node>)> {
        let catalog = self.route.to.drive.catalog();
        let (parent, name) = &destination.to;
        if !is_in_tree(catalog, *parent)? {
            return Err(Error::not_found("the destination folder has been deleted"));
        }

        let replaced = existing(catalog.lookup(*parent, name))?;
        let mut ops = Vec::new();
        if let Some(replaced) = &replaced {
            let removal = removal_op(replaced, &destination.to, destination.replace)?;
            if destination.replace == Replace::Posix {
                self.check_posix_replacement(replaced)?;
            }
            // A file from another project is no new version, and must not inherit share links.
            ops.extend([Op::not_a_save(replaced.id), removal]);
        }

        let mut expect = destination.expect.clone();
        let replaced_id = replaced.as_ref().map(|node| node.id);
        expect.push(Expect::Name(*parent, name.clone(), replaced_id));
        let locks = self.route.to.drive.locks();
        locks.check(&self.receiver, *parent, false)?;
        self.to_commits
            .check(&self.receiver, expect.clone(), &ops)?;
        Ok((ops, expect, replaced))
    }

    /// Applies the rules of rename(2) for replacing a node.
    fn check_posix_replacement(&self, replaced: &Node) -> Result<()> {
        let catalog = self.route.to.drive.catalog();
        let (kind, reason) = match (self.source.is_folder(), replaced.is_folder()) {
            (true, false) => (ErrorKind::NotADirectory, "is not a folder"),
            (false, true) => (ErrorKind::IsADirectory, "is a folder"),
            (true, true) if !catalog.list(replaced.id, None, 1)?.is_empty() => {
                (ErrorKind::NotEmpty, "is not empty")
            }
            _ => return Ok(()),
        };
        Err(Error::new(kind, format!("the destination {reason}")))
    }

    /// Checks that the destination's quota has room for `bytes` in place of `replaced`.
    fn check_room(&self, commits: &Commits, bytes: u64, replaced: Option<&Node>) -> Result<()> {
        let freed_bytes = match replaced {
            Some(node) => live_bytes(self.route.to.drive, node)?,
            None => 0,
        };
        commits.check_room(bytes.saturating_sub(freed_bytes))
    }

    /// Returns the operations that bring the source's `original` back at `location`.
    fn restore_ops(&self, original: NodeId, location: &Location) -> Result<[Op; 3]> {
        let MoveRoute { from, to, .. } = self.route;
        // An earlier arrival stays on record, because it may be undone next.
        let provenance = match Provenance::read(to.drive.catalog(), original)? {
            None => Provenance {
                project: from.project,
                node: self.source.id,
                role: MoveRole::Returned,
            },
            Some(earlier) if earlier.role == MoveRole::Inside => Provenance {
                role: MoveRole::ReturnedInside,
                ..earlier
            },
            Some(earlier) => earlier,
        };
        let undelete = Op::Undelete {
            node: original,
            to: location.clone(),
        };
        Ok([
            Op::not_a_save(original),
            undelete,
            provenance.record_op(original),
        ])
    }

    /// Returns the operations that delete the source, and leave the address of `copy` behind.
    fn deletion_ops(&self, copy: NodeId) -> Result<Vec<Op>> {
        let forwarding = Forwarding {
            project: self.route.to.project,
            top: self.source.id,
            copy,
        };
        let mut ops = Vec::new();
        let mut names = Vec::new();
        if let Some(location) = &self.location {
            names.push((location.clone(), self.source.clone()));
            if self.source.is_folder() {
                ops.push(forwarding.location_op(location));
            }
        } else {
            for entry in entries(self.route.from.drive.catalog(), NodeId::ROOT) {
                let entry = entry?;
                names.push(((NodeId::ROOT, entry.name), entry.node));
            }
        }

        for ((parent, name), node) in names {
            let mode = Unlink::Tree;
            // The next file with this name must not inherit the share links that end here.
            ops.extend([Op::not_a_save(node.id), Op::Unlink { parent, name, mode }]);
            // A file with another hard link has not left the project.
            if node.is_folder() || node.nlink == 1 {
                ops.push(forwarding.record_op(node.id));
            }
        }
        Ok(ops)
    }

    /// Returns the source's operations of an undo whose original returns to `returns_to`.
    fn purge_ops(
        &self,
        comparison: Comparison,
        details: &MoveDetails,
        returns_to: &Location,
    ) -> Result<Vec<Op>> {
        let mut ops = comparison.removal;
        if !comparison.has_changes {
            ops.extend(self.put_back_op(details, returns_to)?);
        }
        Ok(ops)
    }

    /// Returns the operation that restores what an earlier move has replaced, if its files now go
    /// back to `returns_to`.
    fn put_back_op(&self, details: &MoveDetails, returns_to: &Location) -> Result<Option<Op>> {
        let drive = self.route.from.drive;
        let (Some(replaced), Some(location)) = (details.replaced, &self.location) else {
            return Ok(None);
        };
        // After `mv a/x b/x; mv b/x a/y`, nobody expects the old `b/x` to be back.
        if details.from.as_ref() != Some(returns_to) {
            return Ok(None);
        }

        if let Some(node) = existing(drive.catalog().node(replaced))?
            && node.nlink == 0
            && (node.parent, node.name.as_ref()) == (location.0, Some(&location.1))
            && !is_purged(drive.catalog(), &node)?
        {
            // In a shared quota, the original takes the room that the copy frees.
            let freed_bytes = if self.route.shares_quota {
                0
            } else {
                self.bytes
            };
            let added_bytes = live_bytes(drive, &node)?.saturating_sub(freed_bytes);
            drive.quota().check_room(added_bytes)?;

            let to = location.clone();
            return Ok(Some(Op::Undelete { node: replaced, to }));
        }
        Ok(None)
    }

    /// Runs `arrive` and then commits `ops` in the source, provided that the source is unchanged.
    fn depart(&self, ops: Vec<Op>, arrive: impl FnOnce() -> Result<()>) -> Result<()> {
        let MoveRoute { from, actor, .. } = self.route;
        // Computing a token first reads all new entries of the change feed. Do that here, so that
        // little is left when the commit repeats this check while blocking other commits.
        let folders = vec![self.source.id];
        if from.drive.change_tokens(&folders)? != self.change_tokens {
            return Err(Error::conflict("the files changed while being moved"));
        }

        let commits = from.drive.commits();
        commits
            .if_unchanged(folders, self.change_tokens.clone())
            .commit_after(actor, self.expect.clone(), ops, arrive)
            .map_err(|error| self.name_busy_file(error))
    }

    /// Adds the path of the responsible file to a `Locked` error, unless that file is free by now.
    fn name_busy_file(&self, error: Error) -> Error {
        if error.kind() == ErrorKind::Locked
            && let Ok(Some(path)) = self.find_busy_file()
        {
            return error.with_params(ErrorParams::name(path.to_text()));
        }
        error
    }

    /// Returns a path that keeps the source from moving, because it is locked or open for writing.
    fn find_busy_file(&self) -> Result<Option<DrivePath>> {
        let MoveRoute { from, actor, .. } = self.route;
        let (drive, source) = (from.drive, self.source.id);
        if let Some(locked) = drive.locks().blocking_root(actor, source, true)? {
            return drive.path_of(locked).map(Some);
        }

        for file in drive.files_in_use().writers() {
            if is_within(drive.catalog(), file, source)? {
                return existing(drive.path_of(file));
            }
        }
        Ok(None)
    }
}

impl PreparedMove<'_> {
    /// Shows the files in the destination, calls `reveal`, and deletes them in the source. The
    /// source project accepts no other commit meanwhile, so no other move may do this in either
    /// project at once.
    ///
    /// The commits survive a process crash. Call [`Commits::wait_durable`] for both projects.
    ///
    /// # Errors
    /// `Conflict` if the source or the target has changed since the move began; `Locked`; errors
    /// from `reveal`; store errors, after which the files may be in both projects.
    pub fn commit(self, reveal: impl FnOnce() -> Result<()>) -> Result<()> {
        let Self {
            project_move,
            to_commits,
            copy,
            _refilled_chunks: _chunks,
            arrival,
            mut arrival_expect,
            departure,
            ..
        } = self;
        let receiver = &project_move.receiver;

        project_move.depart(departure, || {
            match copy {
                Some(copy) => copy.publish(arrival, arrival_expect)?,
                None => {
                    for ops in arrival.chunks(MAX_REFILL_OPS) {
                        let expect = std::mem::take(&mut arrival_expect);
                        to_commits.commit_batch(receiver, expect, ops.to_vec())?;
                    }
                }
            }
            reveal()
        })
    }
}

fn cannot_undo() -> Error {
    Error::invalid("this move can no longer be undone").with_hint("move the files back instead")
}

/// Rejects a file whose content may be only on a device, which serves only its own project.
fn check_stored(route: MoveRoute<'_>, node: &Node) -> Result<()> {
    if route.may_fetch || route.from.drive.hosted().record(node)?.is_none() {
        return Ok(());
    }
    Err(Error::unsupported(
        "the folder contains files that a device has published",
    ))
}
