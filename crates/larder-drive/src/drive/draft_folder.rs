//! Builds a large folder over several commits, so that no single commit blocks others for long. The
//! folder stays hidden from all frontends until the final commit.

use crate::{Actor, Commits};
use larder_core::{Location, NodeId, Result};
use larder_store::{Durability, Expect, Op};

/// Maximum number of operations per commit. Bounds how long other commits are blocked.
const MAX_BATCH_OPS: usize = 1000;

/// A folder that is being created or restored together with its contents. A small folder needs only
/// one commit. Dropping this value without calling [`DraftFolder::publish`] rolls back all its
/// commits.
pub(crate) struct DraftFolder<'a> {
    commits: &'a Commits,
    actor: &'a Actor,
    /// The folder. The first operation creates or restores it.
    root: NodeId,
    /// The operations that are not committed yet.
    ops: Vec<Op>,
    /// True once a batch has been committed, which leaves `root` as a draft.
    is_hidden: bool,
    /// True if the caller commits the operations itself.
    is_deferred: bool,
}

impl<'a> DraftFolder<'a> {
    /// Creates an empty batch of operations for building the folder `root`.
    pub(crate) fn new(commits: &'a Commits, actor: &'a Actor, root: NodeId) -> Self {
        Self {
            commits,
            actor,
            root,
            ops: Vec::new(),
            is_hidden: false,
            is_deferred: false,
        }
    }

    /// Keeps all operations for [`DraftFolder::take_ops`], however many they are.
    pub(crate) fn defer(&mut self) {
        self.is_deferred = true;
    }

    /// Removes and returns the operations that are not committed yet.
    pub(crate) fn take_ops(&mut self) -> Vec<Op> {
        std::mem::take(&mut self.ops)
    }

    /// Returns the id of the folder.
    pub(crate) fn root(&self) -> NodeId {
        self.root
    }

    /// Returns true if some batches have been committed and the folder is still hidden.
    pub(crate) fn is_hidden(&self) -> bool {
        self.is_hidden
    }

    /// Adds an operation.
    pub(crate) fn push(&mut self, op: Op) {
        self.ops.push(op);
    }

    /// Returns true if the pending operations should be committed before more are added. A device
    /// always uses a single commit, because it queues its changes for the server, which does not
    /// see its drafts.
    pub(crate) fn is_full(&self) -> bool {
        self.ops.len() >= MAX_BATCH_OPS && !self.is_deferred && !self.commits.is_device()
    }

    /// Commits the pending operations while keeping the folder hidden. On failure, rolls back all
    /// earlier commits.
    ///
    /// # Errors
    /// Errors from the operations; `Locked`.
    pub(crate) fn commit_batch(&mut self) -> Result<()> {
        if self.ops.is_empty() {
            return Ok(());
        }
        let mut ops = std::mem::take(&mut self.ops);

        // The first batch hides the folder.
        if !self.is_hidden {
            // A root folder cannot be a draft. The caller hides the whole project instead.
            if self.root == NodeId::ROOT {
                return self.commits.commit_batch(self.actor, Vec::new(), ops);
            }
            // The first operation either creates the folder or restores it from the history.
            match &mut ops[0] {
                Op::Create { node, .. } => node.draft = true,
                _ => ops.push(Op::Conceal { node: self.root }),
            }
        }

        if let Err(error) = self.commits.commit_batch(self.actor, Vec::new(), ops) {
            self.discard();
            return Err(error);
        }
        self.is_hidden = true;
        Ok(())
    }

    fn discard(&mut self) {
        if self.is_hidden {
            self.is_hidden = false;
            self.commits.discard_hidden(self.root);
        }
    }

    /// If the preconditions in `expect` hold, commits the operations in `leading_ops` and then the
    /// remaining operations, which makes the folder visible at `to`. After a failure, the call can
    /// be retried if the folder is still hidden.
    ///
    /// # Errors
    /// `Exists` if the name is taken; `Conflict` if a precondition fails; errors from
    /// [`DraftFolder::commit_batch`].
    pub(crate) fn publish(
        &mut self,
        to: Location,
        leading_ops: Vec<Op>,
        expect: Vec<Expect>,
    ) -> Result<()> {
        let ops = self.final_ops(to, leading_ops)?;
        self.commits
            .unobserved()
            .commit(self.actor, expect, ops, Durability::Power)?;
        self.is_hidden = false;
        Ok(())
    }

    /// Like [`DraftFolder::publish`], but waits neither for the disk nor for mounts.
    pub(crate) fn publish_without_waiting(
        &mut self,
        to: Location,
        leading_ops: Vec<Op>,
        expect: Vec<Expect>,
    ) -> Result<()> {
        let ops = self.final_ops(to, leading_ops)?;
        self.commits.commit_batch(self.actor, expect, ops)?;
        self.is_hidden = false;
        Ok(())
    }

    /// Returns `leading_ops`, followed by the operations that make the folder visible at `to`.
    fn final_ops(&mut self, to: Location, mut leading_ops: Vec<Op>) -> Result<Vec<Op>> {
        if self.is_hidden {
            self.commit_batch()?;
            leading_ops.push(Op::Link {
                node: self.root,
                parent: to.0,
                name: to.1,
            });
        } else {
            leading_ops.append(&mut self.ops);
        }
        Ok(leading_ops)
    }
}

impl Drop for DraftFolder<'_> {
    fn drop(&mut self) {
        self.discard();
    }
}
