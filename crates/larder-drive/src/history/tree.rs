//! Restores the contents of a folder. A folder that was deleted in one step still has its contents. If
//! `rm -r` emptied it first, `deletion_run` finds out which deletions belong together.

use super::batches::{RestoreBatches, content_of, unfinished_restore};
use crate::{Actor, History};
use larder_core::{Error, Location, MINUTE_NS, Name, Node, NodeId, OpId, Result, Timestamp, existing};
use larder_store::Op;
use larder_store::catalog::{Deleted, PAGE, paged};

/// Deletions at most this far apart, in nanoseconds, count as one. `rm -r` deletes the members first, and a
/// busy disk may delay it. Restoring too much does less harm than restoring too little.
const SAME_DELETION_NS: i64 = MINUTE_NS;

/// The members of a folder to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestoreScope {
    /// Nodes that were deleted from the first time to the second, inclusive.
    Between(Timestamp, Timestamp),
    /// Nodes that existed at this time, with the content that they had then.
    At(Timestamp),
    /// Nodes that were deleted from this time on, because an earlier restore did not finish.
    Rest(Timestamp),
}

impl RestoreScope {
    /// Returns since when something that it selects may have been deleted.
    fn start(self) -> Timestamp {
        let (RestoreScope::Between(start, _) | RestoreScope::At(start) | RestoreScope::Rest(start)) = self;
        start
    }
}

impl History<'_> {
    /// Returns the time of the deletion that ended with the folder `top`. It begins after the last pause in
    /// which nothing below the folder was deleted.
    pub(super) fn deletion_run(&self, top: &Node) -> Result<RestoreScope> {
        if let Some(start) = unfinished_restore(self.catalog(), top.id)? {
            return Ok(RestoreScope::Rest(start));
        }
        let end = self.last_deletion(top)?.map_or(top.ctime, |gone| gone.at);
        let mut times = Vec::new();
        let mut folders = vec![top.id];
        while let Some(folder) = folders.pop() {
            // This folder was deleted in one step, together with its contents.
            if !self.catalog().list(folder, None, 1)?.is_empty() {
                continue;
            }
            self.each_deleted(folder, |gone, node| {
                if gone.at <= end {
                    times.push(gone.at);
                    folders.extend(node.is_folder().then_some(node.id));
                }
                Ok(())
            })?;
        }
        times.sort_unstable();
        let mut start = end;
        for at in times.into_iter().rev() {
            if start.0.saturating_sub(at.0) > SAME_DELETION_NS {
                break;
            }
            start = at;
        }
        Ok(RestoreScope::Between(start, end))
    }

    /// Calls `visit` for everything that was deleted from a folder and not restored.
    fn each_deleted(&self, folder: NodeId, mut visit: impl FnMut(Deleted, Node) -> Result<()>) -> Result<()> {
        for gone in paged(|last| self.catalog().deleted_page(folder, last, PAGE)) {
            let gone = gone?;
            if let Some(node) = self.deleted_node(&gone)? {
                visit(gone, node)?;
            }
        }
        Ok(())
    }
}

/// A restore in progress.
pub(super) struct TreeRestore<'a> {
    history: History<'a>,
    batches: RestoreBatches<'a>,
    /// Deleted names of files that had others, with the state that each gets.
    links: Vec<(Deleted, Node)>,
    members: u64,
    left: u64,
}

impl<'a> TreeRestore<'a> {
    pub(super) fn new(history: History<'a>, actor: &'a Actor) -> Self {
        Self {
            history,
            batches: RestoreBatches::new(history.commits, actor),
            links: Vec::new(),
            members: 0,
            left: 0,
        }
    }

    pub(super) fn actor(&self) -> &'a Actor {
        self.batches.actor()
    }

    pub(super) fn push(&mut self, op: Op) -> Result<()> {
        self.batches.push(op)
    }

    /// Commits the remaining operations, with the idempotency key of the restore. Returns how many members
    /// were restored, and how many stay deleted.
    pub(super) fn finish(self, op_id: Option<OpId>) -> Result<(u64, u64)> {
        self.batches.finish(op_id)?;
        Ok((self.members, self.left))
    }

    /// Restores a deleted folder as `to`, with the members that `scope` selects.
    pub(super) fn folder(&mut self, folder: NodeId, to: Location, scope: RestoreScope) -> Result<()> {
        self.batches.restore_folder(folder, to, scope.start())?;
        self.members(folder, scope)
    }

    /// Restores a deleted name to its folder, with the nodes that were deleted with it.
    ///
    /// # Errors
    /// `NotFound` if it was restored meanwhile or has left the history; `Exists` if the name is taken.
    pub(super) fn top(&mut self, gone: &Deleted) -> Result<()> {
        let missing = || Error::not_found(format!("{} is no longer deleted", gone.name));
        let node = self.history.still_deleted(gone)?.ok_or_else(missing)?;
        let scope = if node.is_folder() { Some(self.history.deletion_run(&node)?) } else { None };
        if !self.restore_name(gone.clone(), node, &mut Vec::new())? {
            return Err(Error::exists(format!("{} exists again", gone.name)));
        }
        scope.map_or(Ok(()), |scope| self.members(gone.node, scope))
    }

    /// Gives a file the content of `state`.
    pub(super) fn content(&mut self, file: NodeId, state: &Node) -> Result<()> {
        let now = self.history.catalog().node(file)?;
        content_of(&now, state).map_or(Ok(()), |op| self.batches.push(op))
    }

    /// Restores the members of `top`, and of the folders in it, that `scope` selects.
    pub(super) fn members(&mut self, top: NodeId, scope: RestoreScope) -> Result<()> {
        let mut folders = vec![top];
        while let Some(folder) = folders.pop() {
            match scope {
                RestoreScope::At(time) => {
                    self.restore_present(folder, time, &mut folders)?;
                    self.restore_deleted_since(folder, time, &mut folders)?;
                }
                RestoreScope::Between(start, end) => {
                    // These came back with the folder, because it was deleted in one step. Earlier deletions
                    // were made on their own.
                    let whole = self.count(folder)?;
                    self.members += whole;
                    self.restore_deleted_between(folder, (whole == 0).then_some((start, end)), &mut folders)?;
                }
                RestoreScope::Rest(start) => {
                    for entry in self.history.tree.entries(folder) {
                        let node = entry?.node;
                        self.members += 1;
                        folders.extend(node.is_folder().then_some(node.id));
                    }
                    let time = (start, Timestamp(i64::MAX));
                    self.restore_deleted_between(folder, Some(time), &mut folders)?;
                }
            }
        }
        self.link()
    }

    fn count(&self, folder: NodeId) -> Result<u64> {
        self.history.tree.entries(folder).try_fold(0, |count, entry| entry.map(|_| count + 1))
    }

    /// Handles the present contents of the folder: files get the content that their name had then, even if it
    /// belonged to another file.
    fn restore_present(&mut self, folder: NodeId, time: Timestamp, folders: &mut Vec<NodeId>) -> Result<()> {
        for entry in self.history.tree.entries(folder) {
            let entry = entry?;
            let Some(then) = self.history.state_at(folder, &entry.name, time)? else { continue };
            if entry.node.is_folder() {
                folders.extend((then.node.id == entry.node.id).then_some(entry.node.id));
            } else if let Some(op) = content_of(&entry.node, &then.node) {
                self.members += 1;
                self.batches.push(op)?;
            }
        }
        Ok(())
    }

    /// Restores nodes that had their names at `time` and were deleted from the folder since.
    fn restore_deleted_since(
        &mut self,
        folder: NodeId,
        time: Timestamp,
        folders: &mut Vec<NodeId>,
    ) -> Result<()> {
        let history = self.history;
        let mut back = Vec::new();
        let mut left = 0;
        let mut then: Option<(Name, Option<Node>)> = None;
        history.each_deleted(folder, |gone, _| {
            left += 1;
            if then.as_ref().is_none_or(|(name, _)| *name != gone.name) {
                let state = history.state_at(folder, &gone.name, time)?;
                then = Some((gone.name.clone(), state.map(|state| state.node)));
            }
            if let Some((_, state)) = &mut then
                && let Some(state) = state.take_if(|state| state.id == gone.node && gone.at > time)
            {
                back.push((gone, state));
            }
            Ok(())
        })?;
        for (gone, state) in back {
            left -= u64::from(self.restore_name(gone, state, folders)?);
        }
        self.left += left;
        Ok(())
    }

    /// Restores the nodes that were deleted from the folder during `time`: the last one of each name.
    fn restore_deleted_between(
        &mut self,
        folder: NodeId,
        time: Option<(Timestamp, Timestamp)>,
        folders: &mut Vec<NodeId>,
    ) -> Result<()> {
        let mut back: Vec<(Deleted, Node)> = Vec::new();
        let mut left = 0;
        self.history.each_deleted(folder, |gone, node| {
            left += 1;
            if time.is_some_and(|(start, end)| (start..=end).contains(&gone.at)) {
                // Sorted by name, the oldest first.
                back.pop_if(|(before, _)| before.name == gone.name);
                back.push((gone, node));
            }
            Ok(())
        })?;
        for (gone, node) in back {
            left -= u64::from(self.restore_name(gone, node, folders)?);
        }
        self.left += left;
        Ok(())
    }

    /// Restores a deleted name with the content of `state`. Returns false if the name is taken.
    fn restore_name(&mut self, gone: Deleted, state: Node, folders: &mut Vec<NodeId>) -> Result<bool> {
        if existing(self.history.catalog().lookup(gone.parent, &gone.name))?.is_some() {
            return Ok(false);
        }
        self.members += 1;
        if gone.had_others {
            self.links.push((gone, state));
            return Ok(true);
        }
        folders.extend(state.is_folder().then_some(gone.node));
        self.undelete(gone, &state)?;
        Ok(true)
    }

    fn undelete(&mut self, gone: Deleted, state: &Node) -> Result<()> {
        self.batches.push(Op::Undelete { node: gone.node, to: (gone.parent, gone.name) })?;
        self.content(gone.node, state)
    }

    /// Restores deleted names of files that had others, once it is known which of the files exist.
    fn link(&mut self) -> Result<()> {
        let mut links = std::mem::take(&mut self.links);
        if links.is_empty() {
            return Ok(());
        }
        self.batches.store()?;
        links.sort_by_key(|(gone, _)| gone.node);
        let mut undeleted = None;
        for (gone, state) in links {
            let now = self.history.catalog().node(gone.node)?;
            if undeleted == Some(now.id) || (now.nlink > 0 && content_of(&now, &state).is_none()) {
                self.batches.push(Op::Link { node: now.id, parent: gone.parent, name: gone.name })?;
            } else if now.nlink == 0 {
                undeleted = Some(now.id);
                self.undelete(gone, &state)?;
            } else {
                // Its other names lead to a newer content, which stays.
                let copy = self.history.restore_copy(self.actor(), now.id, (gone.parent, gone.name), None)?;
                self.content(copy.id, &state)?;
            }
        }
        Ok(())
    }
}
