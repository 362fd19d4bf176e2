//! Moves files and folders between projects. Every frontend calls [`Moves`], and so does a split.
//!
//! [`ProjectMove`] moves the files. This module checks the rights, and stores a `PendingMove` for
//! as long as it takes to show the copy, delete the source, and let share links, stars and rules
//! follow (`carry`), and then the history (`history`). After a crash, that record completes the
//! move. `effects` tells a user what a move would change, and `recognition` finds the moves that
//! arrive as an upload and a deletion.
//!
//! See `docs/decisions/0880-moves-between-projects.md`.

mod carry;
mod effects;
mod history;
mod recognition;

pub use recognition::MoveRecognizer;

use crate::SharedDeps;
use crate::access::{Access, ProjectAction, ProjectHandle};
use crate::callers::Caller;
use crate::drives::Drives;
use crate::readers::Readers;
use crate::records::{Records, unknown_project};
use crate::shares::ShareLinks;
use larder_core::{
    DrivePath, Error, ErrorKind, Location, NodeId, ProjectNumber, Result, Stop, Timestamp, existing,
};
use larder_device_proto::{Departure, NewPlace};
use larder_drive::{
    Actor, Destination, Drive, Frontend, KeyedLock, KeyedLocks, MoveEnd, MoveRequest, MoveRoute,
    MoveTarget, ProjectMove, Reversal, is_in_tree,
};
use larder_rest_proto::MovedHistory;
use larder_store::catalog::moves::{self, Forwarding, Provenance};
use larder_store::catalog::{NewNode, RawTable, Unlink, records};
use larder_store::kv_catalog::{decode, encode};
use larder_store::{Commit, Durability, Expect, Op};
use serde::{Deserialize, Deserializer, Serialize};
use std::sync::Arc;

/// The maximum number of attempts at moving files that keep changing.
const MAX_ATTEMPTS: u32 = 5;

/// Moves files and folders between the projects of a server.
pub struct Moves {
    records: Records,
    home: Arc<Drive>,
    drives: Arc<Drives>,
    access: Arc<Access>,
    shares: Arc<ShareLinks>,
    readers: Arc<Readers>,
    /// Held for both projects while a [`PendingMove`] is at work. A move commits in one project
    /// while it blocks the other, so two moves in opposite directions would deadlock.
    switch_locks: KeyedLocks,
}

/// The user who moves files.
#[derive(Clone, Copy)]
pub struct Mover<'a> {
    /// Who must be allowed to write in both projects.
    pub caller: &'a Caller,
    /// The author of the commits, with the lock tokens for both projects.
    pub actor: &'a Actor,
    /// True if the content of published files may be fetched from their devices. A mount copies
    /// such files itself, because that can take hours.
    pub may_fetch: bool,
    /// Runs between the commits of a large move, and aborts the move by failing.
    pub check: &'a dyn Fn() -> Result<()>,
}

/// The outcome of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletedMove {
    /// The file or folder in the destination.
    pub node: NodeId,
    /// True if the move has taken back an earlier one.
    pub is_undo: bool,
    /// True if an undo has left behind what was changed, added or deleted after the earlier move.
    pub has_left_changes: bool,
    /// What has happened to the history of the files.
    pub history: MovedHistory,
}

/// What to move, and where.
pub(crate) struct MovePlan<'a> {
    pub(crate) from: ProjectNumber,
    pub(crate) node: NodeId,
    /// `None` if the node is the root.
    pub(crate) location: Option<Location>,
    pub(crate) expect: Vec<Expect>,
    pub(crate) to: ProjectNumber,
    pub(crate) target: MoveTarget<'a>,
    /// Runs in each attempt once the source's state is fixed, and aborts the move by failing.
    pub(crate) verify: &'a dyn Fn() -> Result<()>,
    /// Runs when the files have arrived, just before the source is deleted.
    pub(crate) reveal: &'a dyn Fn() -> Result<()>,
}

/// A move whose files may have arrived in the destination, stored in [`RawTable::PendingMoves`].
#[derive(Serialize, Deserialize)]
struct PendingMove {
    user: String,
    device: Option<String>,
    from: ProjectNumber,
    source: NodeId,
    /// `None` if the source is the root.
    location: Option<Location>,
    to: ProjectNumber,
    arrived: NodeId,
    is_undo: bool,
    /// See [`larder_drive::Moved::left_changes_since`].
    left_changes_since: Option<Timestamp>,
    #[serde(deserialize_with = "keep_if_absent")]
    history: HistoryPlan,
}

/// Which files of a move take their history along.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum HistoryPlan {
    Keep,
    /// The files that the mover alone has written.
    TakeOwn,
    /// The one file that is moved, which the mover alone has written.
    TakeAll,
    /// All files, because they go back to where they and their versions have come from.
    Return,
}

/// Reads the last field of a record, which ends before that field if 0.1.0 has written it.
fn keep_if_absent<'de, D: Deserializer<'de>>(field: D) -> Result<HistoryPlan, D::Error> {
    Ok(HistoryPlan::deserialize(field).unwrap_or(HistoryPlan::Keep))
}

impl PendingMove {
    /// Returns the source and the destination, given their drives.
    fn ends<'a>(&self, from: &'a Drive, to: &'a Drive) -> (MoveEnd<'a>, MoveEnd<'a>) {
        let end = |project, drive| MoveEnd { project, drive };
        (end(self.from, from), end(self.to, to))
    }

    fn key(&self) -> Vec<u8> {
        [&self.to.0.to_be_bytes()[..], &self.arrived.0.to_be_bytes()].concat()
    }

    /// Returns true for a split, and for moving a project back.
    fn is_whole_project(&self) -> bool {
        self.arrived == NodeId::ROOT || self.source == NodeId::ROOT
    }
}

impl Moves {
    pub(crate) fn new(
        deps: &SharedDeps,
        shares: &Arc<ShareLinks>,
        readers: &Arc<Readers>,
    ) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            drives: deps.drives.clone(),
            access: deps.access.clone(),
            shares: shares.clone(),
            readers: readers.clone(),
            switch_locks: KeyedLocks::default(),
        })
    }

    /// Durably moves a file or folder to another project, without copying content. The drives of
    /// the handles may be filtered by the rules of the caller's device.
    ///
    /// Stars and rules follow for the members of both projects, and so do the mover's share links.
    /// If the files gain no readers, those that the mover alone has written take their versions
    /// along, and leave the source's history. Moving unchanged files back within a day counts as
    /// [`Moves::undo`].
    ///
    /// # Errors
    /// `NotFound` unless the caller may write in both projects; `Unsupported` if the rules hide a
    /// part of the source; `Denied` if they hide the target; `Locked` if the source keeps changing;
    /// errors from [`ProjectMove::begin`] and [`ProjectMove::prepare`].
    pub fn move_entry(
        &self,
        mover: Mover<'_>,
        (from, to): (&ProjectHandle, &ProjectHandle),
        request: &MoveRequest,
    ) -> Result<CompletedMove> {
        let verify = || {
            check_source_visible(&from.drive, &request.from)?;
            check_target_visible(&to.drive, &request.to, &from.drive, request.node)
        };
        let plan = MovePlan {
            from: from.number,
            node: request.node,
            location: Some(request.from.clone()),
            expect: request.expect.clone(),
            to: to.number,
            target: MoveTarget::Entry(&request.to),
            verify: &verify,
            reveal: &|| Ok(()),
        };
        self.run(mover, &plan)
    }

    /// Takes back the caller's move that has brought the node at `location` into `project`.
    ///
    /// The original and anything that it replaced are restored, with their share links. The nodes
    /// that the move has created are purged, unless they have been changed since.
    ///
    /// # Errors
    /// `Invalid` if the caller has made no such move within a day, if the original is no longer
    /// deleted, or if the files have taken their history along and have been changed since;
    /// `Exists` if its name is taken; otherwise the same as [`Moves::move_entry`].
    pub fn undo(
        &self,
        mover: Mover<'_>,
        project: &ProjectHandle,
        location: &Location,
    ) -> Result<CompletedMove> {
        let node = project.drive.lookup(location.0, &location.1)?.id;
        let provenance = Provenance::read(project.drive.catalog(), node)?
            .ok_or_else(|| Error::invalid("this was not moved here from another project"))?;
        let plan = MovePlan {
            from: project.number,
            node,
            location: Some(location.clone()),
            expect: Vec::new(),
            to: provenance.project,
            target: MoveTarget::Back,
            verify: &|| check_source_visible(&project.drive, location),
            reveal: &|| Ok(()),
        };
        self.run(mover, &plan)
    }

    /// Carries out `plan`, and starts over if the files change meanwhile.
    pub(crate) fn run(&self, mover: Mover<'_>, plan: &MovePlan<'_>) -> Result<CompletedMove> {
        if plan.from == plan.to {
            return Err(Error::invalid("the files are already in this project"));
        }
        // A hidden project has no members yet.
        let is_split = matches!(plan.target, MoveTarget::Root);
        let check = || {
            let may_write = |project| {
                self.access
                    .still_permits(mover.caller, project, ProjectAction::Write)
            };
            if !may_write(plan.from) || !(is_split || may_write(plan.to)) {
                return Err(unknown_project());
            }
            (mover.check)()
        };
        check()?;

        let drives = (self.drives.open(plan.from)?, self.drives.open(plan.to)?);
        let author = drives.0.commits().author(mover.actor);
        let actor = Actor {
            frontend: Frontend::Api,
            user: author.user.unwrap_or_default(),
            // If the files leave their members or their owner, a large move is as alarming as a
            // large deletion.
            suppresses_loss_alerts: is_split
                || (self.have_same_payer(plan.from, plan.to)?
                    && self.members_only_in(plan.from, plan.to)?.is_empty()),
            ..mover.actor.clone()
        };
        let route = MoveRoute {
            may_fetch: mover.may_fetch,
            names_mover: !is_split,
            ..self.route((plan.from, &drives.0), (plan.to, &drives.1), &actor)?
        };

        for _ in 0..MAX_ATTEMPTS {
            let (location, expect) = (plan.location.clone(), plan.expect.clone());
            let project_move = ProjectMove::begin(route, plan.node, location, expect)?;
            (plan.verify)()?;
            let prepared = project_move.prepare(plan.target, &check)?;
            let outcome = prepared.outcome;
            let pending = PendingMove {
                user: actor.user.clone(),
                device: actor.device.clone(),
                from: plan.from,
                source: plan.node,
                location: plan.location.clone(),
                to: plan.to,
                arrived: outcome.node,
                is_undo: outcome.reversal == Some(Reversal::Undo),
                left_changes_since: outcome.left_changes_since,
                history: self.plan_history(plan, (&drives.0, &drives.1), &actor.user, outcome)?,
            };

            let locks = self.lock_projects(&pending)?;
            check()?;
            let switched = self.switch(&pending, || prepared.commit(plan.reveal));
            drop(locks);
            let history = match switched {
                // The copy of a split stays in the root, where another copy would collide with it.
                Err(error) if error.kind() == ErrorKind::Conflict && !is_split => continue,
                switched => switched?,
            };
            drives.0.commits().wait_durable()?;
            drives.1.commits().wait_durable()?;
            return Ok(CompletedMove {
                node: outcome.node,
                is_undo: outcome.reversal.is_some(),
                has_left_changes: outcome.left_changes_since.is_some(),
                history,
            });
        }
        Err(Error::new(
            ErrorKind::Locked,
            "the files keep changing while being moved",
        )
        .with_hint("try again when nobody is working on them"))
    }

    fn route<'a>(
        &self,
        (from, from_drive): (ProjectNumber, &'a Drive),
        (to, to_drive): (ProjectNumber, &'a Drive),
        actor: &'a Actor,
    ) -> Result<MoveRoute<'a>> {
        Ok(MoveRoute {
            from: MoveEnd {
                project: from,
                drive: from_drive,
            },
            to: MoveEnd {
                project: to,
                drive: to_drive,
            },
            actor,
            shares_quota: self.have_same_payer(from, to)?,
            may_fetch: false,
            names_mover: true,
        })
    }

    fn have_same_payer(&self, from: ProjectNumber, to: ProjectNumber) -> Result<bool> {
        Ok(self.records.project(from)?.record.payer == self.records.project(to)?.record.payer)
    }

    fn lock_projects(&self, pending: &PendingMove) -> Result<[KeyedLock<'_>; 2]> {
        let lock = |project: ProjectNumber| self.switch_locks.lock(&project.to_string());
        let PendingMove { from, to, .. } = *pending;
        Ok([lock(from.min(to))?, lock(from.max(to))?])
    }

    /// Runs `commit`, which makes the two commits of a move, under the protection of `pending`. The
    /// caller must have locked both projects.
    fn switch(
        &self,
        pending: &PendingMove,
        commit: impl FnOnce() -> Result<()>,
    ) -> Result<MovedHistory> {
        // A new cancellation scope lets the move run to its end even if the request is canceled.
        Stop::new().scope(|| {
            self.set_pending(pending.key(), Some(encode(pending)))?;
            let committed = commit();
            let settled = match committed {
                Ok(()) => self.complete(pending),
                Err(_) => self.settle(pending).map(|()| MovedHistory::Kept),
            };
            let history = settled.unwrap_or_else(|error| {
                tracing::warn!(%error, "the next sweep will finish a move between projects");
                MovedHistory::Kept
            });
            committed.map(|()| history)
        })
    }

    /// Completes the moves that were interrupted. One failure does not stop the others.
    pub(crate) fn settle_all(&self) -> Result<()> {
        let catalog = self.home.catalog();
        let settle = |key: &[u8], value: Vec<u8>| {
            let pending = decode(&value)?;
            let _locks = self.lock_projects(&pending)?;
            // The move may have been running until now.
            if catalog.record(RawTable::PendingMoves, key)? != Some(value) {
                return Ok(());
            }
            self.settle(&pending)
        };

        let mut outcome = Ok(());
        for record in records(catalog, RawTable::PendingMoves) {
            let (key, value) = record?;
            if recognition::is_journal_key(&key) {
                break;
            }
            outcome = outcome.and(settle(&key, value));
        }
        outcome
    }

    /// Completes a move if its files have arrived, and otherwise forgets it.
    fn settle(&self, pending: &PendingMove) -> Result<()> {
        if self.finish_commits(pending)? {
            self.complete(pending).map(drop)
        } else {
            self.set_pending(pending.key(), None)
        }
    }

    /// Deletes the source if only the first commit of a move was made. Returns true if the files
    /// have moved.
    fn finish_commits(&self, pending: &PendingMove) -> Result<bool> {
        let is_usable = |number| {
            let project = existing(self.records.project(number))?.map(|stored| stored.record);
            Ok::<_, Error>(
                project.is_some_and(|project| !project.is_hidden() && !project.is_deleted()),
            )
        };
        if !is_usable(pending.from)? || !is_usable(pending.to)? {
            return Ok(false);
        }
        let (from, to) = (
            self.drives.open(pending.from)?,
            self.drives.open(pending.to)?,
        );
        if existing(to.node(pending.arrived))?.is_none()
            || !is_in_tree(to.catalog(), pending.arrived)?
        {
            return Ok(false);
        }

        let is_committed = match &pending.location {
            Some(_) => !is_in_tree(from.catalog(), pending.source)?,
            None => from.catalog().list(NodeId::ROOT, None, 1)?.is_empty(),
        };
        if is_committed {
            return Ok(true);
        }

        let actor = Actor {
            device: pending.device.clone(),
            suppresses_loss_alerts: true,
            ..Actor::new(Frontend::Api, 0, 0, &pending.user)
        };
        let route = self.route((pending.from, &from), (pending.to, &to), &actor)?;
        let finished =
            ProjectMove::begin(route, pending.source, pending.location.clone(), Vec::new())
                .and_then(|project_move| project_move.finish(pending.arrived, pending.is_undo));
        match finished {
            Ok(true) => Ok(true),
            Err(error) if error.is_transient() => Err(error),
            kept => {
                let (from, to) = (pending.from, pending.to);
                tracing::warn!(?kept, %from, %to, "an interrupted move has left files in both projects");
                Ok(false)
            }
        }
    }

    fn complete(&self, pending: &PendingMove) -> Result<MovedHistory> {
        if pending.history == HistoryPlan::Return {
            self.restore_links_and_stars(pending)?;
        }
        self.carry(pending)?;
        // This step comes last, because the others find the copies through their originals.
        let history = self.move_history(pending)?;
        self.records.signal_readers(&Ok([pending.to].into()));
        self.set_pending(pending.key(), None)?;
        Ok(history)
    }

    /// All projects share one log, so this record is durable before any commit that follows it.
    fn set_pending(&self, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<()> {
        let table = RawTable::PendingMoves;
        let ops = vec![Op::SetRecord { table, key, value }];
        let commit = Commit::new(self.home.now(), ops, Durability::Process);
        self.home.catalog().commit(commit)?;
        Ok(())
    }

    /// Returns where a node of `drive` has moved to, as far as the caller may know.
    pub fn departure(
        &self,
        caller: &Caller,
        drive: &Drive,
        node: NodeId,
    ) -> Result<Option<Departure>> {
        let catalog = drive.catalog();
        let Some(forwarding) = moves::forwarding(catalog, node)? else {
            return Ok(None);
        };
        let rest = forwarding.path_of(catalog, node)?.unwrap_or_default();
        let place = match self.address(caller, &forwarding, &rest)? {
            Some(address) => NewPlace::Named(address.to_text()),
            None => NewPlace::Hidden,
        };

        let with_folder = forwarding.top != node || self.has_moved_folder(drive, &forwarding)?;
        Ok(Some(Departure { place, with_folder }))
    }

    /// Returns true if the node that has left `drive` for this address is a folder. The history may
    /// have lost the node, in which case its copy tells.
    fn has_moved_folder(&self, drive: &Drive, forwarding: &Forwarding) -> Result<bool> {
        if let Some(original) = existing(drive.catalog().node(forwarding.top))? {
            return Ok(original.is_folder());
        }
        let Some(destination) = existing(self.drives.open(forwarding.project))? else {
            return Ok(false);
        };
        let copy = existing(destination.catalog().node(forwarding.copy))?;
        Ok(copy.is_some_and(|copy| copy.is_folder()))
    }

    /// Returns the new address of a missing `path` whose folder has moved to a project that the
    /// caller can see. The first component of the address is the project's name.
    pub fn forwarding_address(
        &self,
        caller: &Caller,
        drive: &Drive,
        path: &DrivePath,
    ) -> Result<Option<DrivePath>> {
        let mut parent = NodeId::ROOT;
        for (index, name) in path.names().iter().enumerate() {
            if let Some(node) = existing(drive.lookup(parent, name))? {
                parent = node.id;
                continue;
            }

            let location = (parent, name.clone());
            let Some(forwarding) = moves::forwarding_at(drive.catalog(), &location)? else {
                break;
            };
            let rest = path.names()[index + 1..].to_vec().into();
            return self.address(caller, &forwarding, &rest);
        }
        Ok(None)
    }

    /// Returns the address of `rest` below a moved node, unless the caller cannot see its project.
    /// If the node has left that project's tree, the address is just the project.
    fn address(
        &self,
        caller: &Caller,
        forwarding: &Forwarding,
        rest: &DrivePath,
    ) -> Result<Option<DrivePath>> {
        let Some(project) = self.access.visible_name(caller, forwarding.project)? else {
            return Ok(None);
        };
        let mut names = vec![project];
        let drive = self.drives.open(forwarding.project)?;
        if let Some(path) = existing(drive.path_of(forwarding.copy))? {
            names.extend_from_slice(path.names());
            names.extend_from_slice(rest.names());
        }
        Ok(Some(names.into()))
    }
}

/// Checks that the rules of a filtered `drive` hide nothing at or below `location`, because a move
/// takes only what the mover can see.
fn check_source_visible(drive: &Drive, (parent, name): &Location) -> Result<()> {
    let unlink = Op::Unlink {
        parent: *parent,
        name: name.clone(),
        mode: Unlink::Tree,
    };
    match drive.catalog().prepare(&[unlink]) {
        Err(error) if error.kind() == ErrorKind::NotEmpty => {
            Err(Error::unsupported(error.message()))
        }
        checked => checked,
    }
}

/// Checks that the rules of a filtered `drive` hide neither `target` nor anything that it replaces.
fn check_target_visible(
    drive: &Drive,
    target: &Destination,
    source_drive: &Drive,
    source: NodeId,
) -> Result<()> {
    let source = source_drive.node(source)?;
    let node = Box::new(NewNode {
        id: NodeId::NOWHERE,
        kind: source.kind,
        mode: source.mode,
        uid: source.uid,
        gid: source.gid,
        content: source.content,
        mtime: None,
        draft: false,
    });
    let (parent, name) = target.to.clone();
    let unlink = Op::Unlink {
        parent,
        name: name.clone(),
        mode: Unlink::Tree,
    };
    let create = Op::Create { parent, name, node };
    drive.catalog().prepare(&[unlink, create])
}
