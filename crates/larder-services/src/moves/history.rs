//! Decides whether moved files take their history along, and lets them.
//!
//! Earlier versions must gain no readers, so they follow only if everyone who can read the
//! destination could read the source. A move must not destroy other people's work either, so only
//! the files that the mover alone has written leave the source's history.

use super::carry::add_star;
use super::{HistoryPlan, MovePlan, Moves, PendingMove};
use crate::records::{Original, SharedCopy};
use larder_core::{NodeId, ProjectNumber, Result, existing};
use larder_drive::{
    Actor, Drive, Frontend, HistoryCounts, HistoryMove, MoveEnd, MoveTarget, Moved, MovedFiles,
    Reversal, adopt_returned, is_history_left,
};
use larder_rest_proto::MovedHistory;
use larder_store::catalog::moves::LeftHistory;
use larder_store::kv_catalog::documents;
use larder_store::{Commit, Durability, Op};
use std::collections::HashMap;

impl Moves {
    /// Decides what happens to the history in a move that is about to be committed.
    pub(super) fn plan_history(
        &self,
        plan: &MovePlan<'_>,
        (from, to): (&Drive, &Drive),
        user: &str,
        outcome: Moved,
    ) -> Result<HistoryPlan> {
        let adds_readers = match (outcome.reversal, plan.target) {
            (Some(Reversal::Return), _) => return Ok(HistoryPlan::Return),
            (Some(Reversal::Undo), _) | (None, MoveTarget::Back) => return Ok(HistoryPlan::Keep),
            // A split copies the members.
            (None, MoveTarget::Root) => false,
            (None, MoveTarget::Entry(target)) => {
                self.adds_readers((plan.from, plan.node), (plan.to, target.to.0))?
            }
        };

        Ok(if adds_readers {
            HistoryPlan::Keep
        } else if from.node(plan.node)?.is_folder() {
            HistoryPlan::TakeOwn
        } else if HistoryCounts::predict((from, to), &[plan.node], user)?.taken > 0 {
            // The deletion overwrites the ctime, which tells who has written an old file.
            HistoryPlan::TakeAll
        } else {
            HistoryPlan::Keep
        })
    }

    /// Returns true if someone can read `folder` who cannot read `node`.
    pub(super) fn adds_readers(
        &self,
        (from, node): (ProjectNumber, NodeId),
        (to, folder): (ProjectNumber, NodeId),
    ) -> Result<bool> {
        let before = self.readers.of(from, &[node])?;
        Ok(self.readers.of(to, &[folder])?.exceeds(&before))
    }

    /// Carries out the [`HistoryPlan`] of a move whose links and stars have followed.
    pub(super) fn move_history(&self, pending: &PendingMove) -> Result<MovedHistory> {
        // An undo purges whatever has not been changed.
        if pending.is_undo {
            return Ok(match pending.left_changes_since {
                Some(_) => MovedHistory::Partial,
                None => MovedHistory::Moved,
            });
        }

        let drives = (
            self.drives.open(pending.from)?,
            self.drives.open(pending.to)?,
        );
        let (from, to) = pending.ends(&drives.0, &drives.1);
        let (source, copy) = ((from, pending.source), (to, pending.arrived));
        self.inherit_left_histories(source, copy)?;

        let files = match pending.history {
            HistoryPlan::Keep => {
                self.record_left_history(source, copy)?;
                return Ok(MovedHistory::Kept);
            }
            HistoryPlan::TakeOwn => MovedFiles::Own,
            HistoryPlan::TakeAll => MovedFiles::All,
            HistoryPlan::Return => MovedFiles::Returned,
        };
        let actor = Actor {
            device: pending.device.clone(),
            ..Actor::new(Frontend::Api, 0, 0, &pending.user)
        };
        let history_move = HistoryMove {
            from,
            to,
            actor: &actor,
            files,
        };
        let counts = history_move.run(pending.source, pending.arrived)?;
        self.record_left_history(source, copy)?;
        Ok(describe(counts))
    }

    /// Records that the versions of `source` have stayed in its project, if any have.
    pub(super) fn record_left_history(
        &self,
        (from, source): (MoveEnd<'_>, NodeId),
        (to, node): (MoveEnd<'_>, NodeId),
    ) -> Result<()> {
        if !is_history_left(from.drive, source)? {
            return Ok(());
        }
        let left = LeftHistory {
            node,
            project: from.project,
            source,
        };
        store_records(to.drive, vec![left.record_op()])
    }

    /// Passes on to `node` what earlier moves of `source` have left in third projects. Call this
    /// before the history moves, which removes the source.
    pub(super) fn inherit_left_histories(
        &self,
        (from, source): (MoveEnd<'_>, NodeId),
        (to, node): (MoveEnd<'_>, NodeId),
    ) -> Result<()> {
        let mut ops = Vec::new();
        for left in self.readers.left_histories(from.project, source)? {
            if left.project != to.project {
                ops.push(LeftHistory { node, ..left }.record_op());
            }
        }
        store_records(to.drive, ops)
    }

    /// Lets the history follow a node that `actor` has moved by copying and deleting it.
    pub(super) fn move_history_to_copy(
        &self,
        actor: &Actor,
        (from, source): (MoveEnd<'_>, NodeId),
        (to, copy): (MoveEnd<'_>, NodeId),
    ) -> Result<()> {
        // The source has been deleted, and may have gone with a folder that was reported too.
        let Some(parent) = existing(from.drive.catalog().node(source))?
            .map(|node| node.parent)
            .filter(|parent| *parent != NodeId::NOWHERE)
        else {
            return Ok(());
        };
        let folder = to.drive.catalog().node(copy)?.parent;
        self.inherit_left_histories((from, source), (to, copy))?;
        if !self.adds_readers((from.project, parent), (to.project, folder))? {
            let history_move = HistoryMove {
                from,
                to,
                actor,
                files: MovedFiles::OwnCopied,
            };
            history_move.run(source, copy)?;
        }
        self.record_left_history((from, source), (to, copy))
    }

    /// Gives the files of a return the links and stars that stayed behind with their originals.
    pub(super) fn restore_links_and_stars(&self, pending: &PendingMove) -> Result<()> {
        let (from, to) = (
            self.drives.open(pending.from)?,
            self.drives.open(pending.to)?,
        );
        let returned = adopt_returned(pending.ends(&from, &to), pending.arrived)?;
        let catalog = to.catalog();

        // Links and shared photos refer to documents.
        let mut shared = HashMap::new();
        for link in self.shares.active_in(pending.to)? {
            if !link.is_parcel() {
                shared.insert(link.node, link.current_node(catalog)?);
            }
        }
        let range = SharedCopy::project_range(pending.to);
        let index = Some(SharedCopy::BY_ORIGINAL);
        for copy in self.records.all::<SharedCopy>(index, &range)? {
            if let Some(Original { document, .. }) = copy.record.original {
                shared.insert(document, documents::current_node(catalog, document)?);
            }
        }

        for (document, original) in shared {
            if let Some(id) = returned.get(&original)
                && let Some(node) = existing(catalog.node(*id))?
            {
                let ops = documents::redirect_ops(document, &node);
                catalog.commit(Commit::new(to.now(), ops, Durability::Process))?;
            }
        }

        for user in self.members_of(pending.to)? {
            for starred in to.favorites().list(&user)? {
                if let Some(node) = returned.get(&starred) {
                    add_star(&to, &user, *node)?;
                }
            }
        }
        Ok(())
    }
}

fn store_records(drive: &Drive, ops: Vec<Op>) -> Result<()> {
    if !ops.is_empty() {
        let commit = Commit::new(drive.now(), ops, Durability::Process);
        drive.catalog().commit(commit)?;
    }
    Ok(())
}

/// Sums up what has happened to the history of a move's files.
pub(super) fn describe(counts: HistoryCounts) -> MovedHistory {
    match (counts.taken, counts.left) {
        (0, _) => MovedHistory::Kept,
        (_, 0) => MovedHistory::Moved,
        _ => MovedHistory::Partial,
    }
}
