//! Fills a folder in several commits, so that others never wait long for one. No door shows the folder before
//! the last commit.

use crate::{Actor, Commits};
use larder_core::{Location, NodeId, Result};
use larder_store::{Durability, Expect, Op};

/// The most operations in one commit. Other commits wait for each one.
const STEP_OPS: usize = 1000;

/// A folder that is created or restored with its contents, in one commit if they are few. Dropping this
/// without [`DraftFolder::publish`] undoes the commits that were made.
pub(crate) struct DraftFolder<'a> {
    commits: &'a Commits,
    actor: &'a Actor,
    /// The folder. The first operation creates or restores it.
    top: NodeId,
    /// The operations that are not committed yet.
    ops: Vec<Op>,
    /// A part was committed, and `top` is a draft.
    is_hidden: bool,
}

impl<'a> DraftFolder<'a> {
    /// Starts with the folder `top`.
    pub(crate) fn new(commits: &'a Commits, actor: &'a Actor, top: NodeId) -> Self {
        Self { commits, actor, top, ops: Vec::new(), is_hidden: false }
    }

    /// Returns the folder.
    pub(crate) fn top(&self) -> NodeId {
        self.top
    }

    /// Returns true if a part was committed and is hidden.
    pub(crate) fn is_hidden(&self) -> bool {
        self.is_hidden
    }

    /// Adds an operation.
    pub(crate) fn push(&mut self, op: Op) {
        self.ops.push(op);
    }

    /// Returns true if the operations should be committed before others are added. A device commits all at
    /// once: it queues its changes for the server, which does not have drafts.
    pub(crate) fn is_full(&self) -> bool {
        self.ops.len() >= STEP_OPS && !self.commits.are_queued()
    }

    /// Commits the operations so far, where no door shows their effect. If this fails, all that was committed
    /// is undone.
    ///
    /// # Errors
    /// The errors of the operations; `Locked`.
    pub(crate) fn store(&mut self) -> Result<()> {
        match self.ops.first_mut() {
            None => return Ok(()),
            Some(_) if self.is_hidden => {}
            Some(Op::Create { node, .. }) => node.draft = true,
            Some(_) => self.ops.push(Op::Conceal { node: self.top }),
        }
        let stored = self.commits.commit_copies(self.actor, std::mem::take(&mut self.ops));
        if stored.is_err() {
            self.discard();
        }
        stored?;
        self.is_hidden = true;
        Ok(())
    }

    fn discard(&mut self) {
        if std::mem::take(&mut self.is_hidden) {
            self.commits.discard_hidden(self.top);
        }
    }

    /// Commits the rest, after `before` and if `expect` holds. The folder appears as `to` with its contents.
    /// If this fails and the folder is still hidden, it can be repeated.
    ///
    /// # Errors
    /// `Exists` if the name is taken; `Conflict` if an expectation does not hold; the errors of
    /// [`DraftFolder::store`].
    pub(crate) fn publish(&mut self, to: Location, mut before: Vec<Op>, expect: Vec<Expect>) -> Result<()> {
        if self.is_hidden {
            self.store()?;
            before.push(Op::Link { node: self.top, parent: to.0, name: to.1 });
        } else {
            before.append(&mut self.ops);
        }
        self.commits.commit(self.actor, expect, before, Durability::Power)?;
        self.is_hidden = false;
        Ok(())
    }
}

impl Drop for DraftFolder<'_> {
    fn drop(&mut self) {
        self.discard();
    }
}
