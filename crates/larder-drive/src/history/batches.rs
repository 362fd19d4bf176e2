//! Commits the operations of a restore in batches. The other modules generate the operations. They
//! must call `commit_pending` before adding an operation that depends on the effect of earlier
//! ones.

use crate::drive::draft_folder::DraftFolder;
use crate::{Actor, Commits};
use larder_core::{Error, Location, Node, NodeId, OpId, Result, Timestamp, stop};
use larder_store::catalog::RawTable;
use larder_store::{Catalog, Durability, Op};

/// Maximum number of operations (about 30 MB of memory) per commit when restoring into a visible
/// folder.
const OPS_PER_COMMIT: usize = 100_000;

/// Returns the operation that gives the file `current` the content of `state`, or `None` if it
/// already has that content.
pub(super) fn set_content_op(current: &Node, state: &Node) -> Option<Op> {
    let root = state.manifest_root()?;
    if current.manifest_root()? == root {
        return None;
    }
    Some(Op::SetContent {
        node: current.id,
        root: root.clone(),
        mtime: state.mtime,
        interim: None,
        base: None,
    })
}

/// Commits the operations of a restore. A deleted folder stays hidden until the final commit.
/// Restores into an existing folder use as few commits as possible.
pub(super) struct RestoreBatches<'a> {
    commits: &'a Commits,
    actor: &'a Actor,
    ops: Vec<Op>,
    folder: Option<RestoredFolder<'a>>,
    /// True once a visible change has been committed.
    pub(super) has_committed: bool,
}

/// A deleted folder that is being restored.
struct RestoredFolder<'a> {
    draft: DraftFolder<'a>,
    to: Location,
    /// Children deleted since this time are restored with the folder.
    since: Timestamp,
}

/// If a restore of `folder` was interrupted, returns its [`RestoredFolder::since`] time.
pub(super) fn unfinished_restore(
    catalog: &dyn Catalog,
    folder: NodeId,
) -> Result<Option<Timestamp>> {
    let Some(bytes) = catalog.record(RawTable::Restores, &folder.0.to_be_bytes())? else {
        return Ok(None);
    };
    let bytes = bytes
        .try_into()
        .map_err(|_| Error::corrupt("invalid restore record"))?;
    Ok(Some(Timestamp(i64::from_be_bytes(bytes))))
}

impl RestoredFolder<'_> {
    /// Returns the operation that records the restore as unfinished.
    fn unfinished_op(&self) -> Op {
        Op::SetRecord {
            table: RawTable::Restores,
            key: self.draft.root().0.to_be_bytes().to_vec(),
            value: Some(self.since.0.to_be_bytes().to_vec()),
        }
    }

    /// Returns the operation that deletes the record of the unfinished restore.
    fn finished_op(&self) -> Op {
        Op::SetRecord {
            table: RawTable::Restores,
            key: self.draft.root().0.to_be_bytes().to_vec(),
            value: None,
        }
    }

    /// Commits the pending operations while keeping the folder hidden. The first commit also
    /// records the restore as unfinished, so that a later restore can complete it after a failure.
    fn commit_pending(&mut self) -> Result<()> {
        let is_first_commit = !self.draft.is_hidden();
        if is_first_commit {
            self.draft.push(self.unfinished_op());
        }
        self.draft.commit_batch()
    }
}

impl<'a> RestoreBatches<'a> {
    pub(super) fn new(commits: &'a Commits, actor: &'a Actor) -> Self {
        Self {
            commits,
            actor,
            ops: Vec::new(),
            folder: None,
            has_committed: false,
        }
    }

    pub(super) fn actor(&self) -> &'a Actor {
        self.actor
    }

    /// Keeps `folder` hidden until the final commit. The next operation must undelete or create the
    /// folder at `to`, and the following ones must restore the nodes that were deleted from it
    /// since the time `since`.
    pub(super) fn hide_folder(&mut self, folder: NodeId, to: Location, since: Timestamp) {
        // A device uses no draft, because it queues its changes for the server, which does not see
        // its drafts.
        if !self.commits.is_device() {
            let draft = DraftFolder::new(self.commits, self.actor, folder);
            self.folder = Some(RestoredFolder { draft, to, since });
        }
    }

    pub(super) fn push(&mut self, op: Op) -> Result<()> {
        self.push_together([op])
    }

    /// Adds operations that must be part of the same commit.
    pub(super) fn push_together(&mut self, ops: impl IntoIterator<Item = Op>) -> Result<()> {
        stop::step()?;
        if let Some(folder) = &mut self.folder {
            for op in ops {
                folder.draft.push(op);
            }
            if folder.draft.is_full() {
                folder.commit_pending()?;
            }
            return Ok(());
        }

        self.ops.extend(ops);
        if self.ops.len() >= OPS_PER_COMMIT {
            self.flush(Durability::Process)
        } else {
            Ok(())
        }
    }

    /// Commits the operations so far, because the next ones depend on their effect.
    pub(super) fn commit_pending(&mut self) -> Result<()> {
        match &mut self.folder {
            Some(folder) => folder.commit_pending(),
            None => self.flush(Durability::Process),
        }
    }

    /// Commits the remaining operations with the restore's idempotency key, making everything
    /// visible and durable.
    pub(super) fn finish(&mut self, op_id: Option<OpId>) -> Result<()> {
        let mark_applied = op_id.map(Op::MarkApplied);
        let Some(mut folder) = self.folder.take() else {
            self.ops.extend(mark_applied);
            return self.flush(Durability::Power);
        };

        let mut leading_ops = Vec::new();
        if folder.draft.is_hidden() {
            // An earlier commit has recorded the restore as unfinished.
            leading_ops.push(folder.finished_op());
        }
        leading_ops.extend(mark_applied);
        folder.draft.publish(folder.to, leading_ops, Vec::new())
    }

    fn flush(&mut self, durability: Durability) -> Result<()> {
        let ops = std::mem::take(&mut self.ops);
        if ops.is_empty() {
            // Earlier batches may not be durable yet.
            return if durability == Durability::Power {
                self.commits.wait_durable()
            } else {
                Ok(())
            };
        }
        self.commits
            .commit(self.actor, Vec::new(), ops, durability)?;
        self.has_committed = true;
        Ok(())
    }
}
