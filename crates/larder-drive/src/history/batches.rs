//! The operations of a restore, committed in batches. `restore` and `tree` choose the operations. Before one
//! that depends on the effect of others, `store` has to commit these.

use crate::drive::steps::DraftFolder;
use crate::{Actor, Commits};
use larder_core::{Error, Location, Node, NodeId, OpId, Result, Timestamp, stop};
use larder_store::catalog::RawTable;
use larder_store::{Catalog, Durability, Op};

/// Maximum number of operations in a commit that shows its effect: they take about 30 MB.
const OPS_PER_COMMIT: usize = 100_000;

/// Returns the operation that gives a file the content of `state`; `None` if it has that content.
pub(super) fn content_of(now: &Node, state: &Node) -> Option<Op> {
    let head = state.head().filter(|head| now.head().is_some_and(|now| now != *head))?;
    Some(Op::SetContent { node: now.id, head: head.clone(), mtime: state.mtime, interim: None, base: None })
}

/// Commits the operations of a restore. A deleted folder appears with the last commit. Restores in an
/// existing folder take as few commits as possible.
pub(super) struct RestoreBatches<'a> {
    commits: &'a Commits,
    actor: &'a Actor,
    ops: Vec<Op>,
    folder: Option<RestoredFolder<'a>>,
}

/// A deleted folder that comes back.
struct RestoredFolder<'a> {
    steps: DraftFolder<'a>,
    to: Location,
    /// Nodes that were deleted from it since this time come back with it.
    since: Timestamp,
}

/// Returns since when the contents of a deleted folder were to be restored, if that did not finish.
pub(super) fn unfinished_restore(catalog: &dyn Catalog, folder: NodeId) -> Result<Option<Timestamp>> {
    let Some(bytes) = catalog.record(RawTable::Restores, &folder.0.to_be_bytes())? else { return Ok(None) };
    let bytes = bytes.try_into().map_err(|_| Error::corrupt("invalid record of a restore"))?;
    Ok(Some(Timestamp(i64::from_be_bytes(bytes))))
}

impl RestoredFolder<'_> {
    /// Returns the operation that records the restore as unfinished, or as finished.
    fn record(&self, is_finished: bool) -> Op {
        let key = self.steps.top().0.to_be_bytes().to_vec();
        Op::SetRecord {
            table: RawTable::Restores,
            key,
            value: (!is_finished).then(|| self.since.0.to_be_bytes().to_vec()),
        }
    }

    /// Commits the operations so far, where no door shows their effect. If the rest fails, the next restore
    /// needs the record to find it.
    fn store(&mut self) -> Result<()> {
        if !self.steps.is_hidden() {
            self.steps.push(self.record(false));
        }
        self.steps.store()
    }
}

impl<'a> RestoreBatches<'a> {
    pub(super) fn new(commits: &'a Commits, actor: &'a Actor) -> Self {
        Self { commits, actor, ops: Vec::new(), folder: None }
    }

    pub(super) fn actor(&self) -> &'a Actor {
        self.actor
    }

    /// Restores a deleted folder. The following operations restore the nodes that were deleted from it since
    /// `since`.
    pub(super) fn restore_folder(&mut self, folder: NodeId, to: Location, since: Timestamp) -> Result<()> {
        let undelete = Op::Undelete { node: folder, to: to.clone() };
        // A device queues its changes for the server, which does not have drafts.
        if !self.commits.are_queued() {
            let steps = DraftFolder::new(self.commits, self.actor, folder);
            self.folder = Some(RestoredFolder { steps, to, since });
        }
        self.push(undelete)
    }

    pub(super) fn push(&mut self, op: Op) -> Result<()> {
        stop::step()?;
        if let Some(folder) = &mut self.folder {
            folder.steps.push(op);
            return if folder.steps.is_full() { folder.store() } else { Ok(()) };
        }
        self.ops.push(op);
        if self.ops.len() >= OPS_PER_COMMIT { self.flush(Durability::Process) } else { Ok(()) }
    }

    /// Commits the operations so far, because the next ones depend on their effect.
    pub(super) fn store(&mut self) -> Result<()> {
        match &mut self.folder {
            Some(folder) => folder.store(),
            None => self.flush(Durability::Process),
        }
    }

    /// Commits the rest, with the idempotency key of the restore. Everything is visible and durable then.
    pub(super) fn finish(mut self, op_id: Option<OpId>) -> Result<()> {
        let done = op_id.map(Op::MarkDone);
        let Some(mut folder) = self.folder.take() else {
            self.ops.extend(done);
            return self.flush(Durability::Power);
        };
        let record = folder.steps.is_hidden().then(|| folder.record(true));
        let before = record.into_iter().chain(done).collect();
        folder.steps.publish(folder.to, before, Vec::new())
    }

    fn flush(&mut self, durability: Durability) -> Result<()> {
        let ops = std::mem::take(&mut self.ops);
        if ops.is_empty() {
            return Ok(());
        }
        self.commits.commit(self.actor, Vec::new(), ops, durability).map(drop)
    }
}
