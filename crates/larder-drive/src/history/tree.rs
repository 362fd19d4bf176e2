//! Restores the contents of a folder. A folder that was deleted atomically still has its entries. If `rm -r`
//! emptied it first, `deletion_run` works out which deletions belong together.

use super::batches::{RestoreBatches, set_content_op, unfinished_restore};
use crate::{Actor, History};
use larder_core::{Error, Location, MINUTE_NS, Name, Node, NodeId, OpId, Result, Timestamp, existing};
use larder_store::Op;
use larder_store::catalog::{Deleted, PAGE_SIZE, paginate};

/// Deletions at most this many nanoseconds apart count as one operation. `rm -r` deletes children first, and
/// a busy disk may slow it down. Restoring too much does less harm than restoring too little.
const SAME_DELETION_NS: i64 = MINUTE_NS;

/// Selects which children of a folder to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestoreScope {
    /// Nodes that were deleted between these two times, inclusive.
    Between(Timestamp, Timestamp),
    /// Nodes that existed at this time, with the content that they had then.
    At(Timestamp),
    /// Nodes that were deleted at or after this time. Used to complete an earlier restore that did not
    /// finish.
    Resume(Timestamp),
}

impl RestoreScope {
    /// Returns the earliest deletion time that this scope can match.
    fn start(self) -> Timestamp {
        let (RestoreScope::Between(start, _) | RestoreScope::At(start) | RestoreScope::Resume(start)) = self;
        start
    }
}

impl History<'_> {
    /// Returns the time range of the run of deletions that ended with the deletion of the folder `root`. The
    /// run starts after the last pause longer than `SAME_DELETION_NS` in which nothing below the folder was
    /// deleted.
    pub(super) fn deletion_run(&self, root: &Node) -> Result<RestoreScope> {
        if let Some(start) = unfinished_restore(self.catalog(), root.id)? {
            return Ok(RestoreScope::Resume(start));
        }
        let end = self.last_deletion(root)?.map_or(root.ctime, |deletion| deletion.at);
        let mut times = Vec::new();
        let mut folders = vec![root.id];
        while let Some(folder) = folders.pop() {
            // A folder that still has entries was deleted in one step, together with its contents.
            if !self.catalog().list(folder, None, 1)?.is_empty() {
                continue;
            }
            self.for_each_deleted(folder, |deletion, node| {
                if deletion.at <= end {
                    times.push(deletion.at);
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
    fn for_each_deleted(
        &self,
        folder: NodeId,
        mut visit: impl FnMut(Deleted, Node) -> Result<()>,
    ) -> Result<()> {
        for deletion in paginate(|last| self.catalog().deleted_page(folder, last, PAGE_SIZE)) {
            let deletion = deletion?;
            if let Some(node) = self.deleted_node(&deletion)? {
                visit(deletion, node)?;
            }
        }
        Ok(())
    }
}

/// A restore in progress.
pub(super) struct TreeRestore<'a> {
    history: History<'a>,
    batches: RestoreBatches<'a>,
    /// Deleted hard links, each with the state to restore.
    links: Vec<(Deleted, Node)>,
    restored: u64,
    skipped: u64,
}

impl<'a> TreeRestore<'a> {
    pub(super) fn new(history: History<'a>, actor: &'a Actor) -> Self {
        Self {
            history,
            batches: RestoreBatches::new(history.commits, actor),
            links: Vec::new(),
            restored: 0,
            skipped: 0,
        }
    }

    pub(super) fn actor(&self) -> &'a Actor {
        self.batches.actor()
    }

    pub(super) fn push(&mut self, op: Op) -> Result<()> {
        self.batches.push(op)
    }

    /// Commits the remaining operations, with the idempotency key of the restore. Returns how many
    /// descendants were restored, and how many stay deleted.
    pub(super) fn finish(self, op_id: Option<OpId>) -> Result<(u64, u64)> {
        self.batches.finish(op_id)?;
        Ok((self.restored, self.skipped))
    }

    /// Restores a deleted folder to the location `to`, with the descendants that `scope` selects.
    pub(super) fn restore_folder(&mut self, folder: NodeId, to: Location, scope: RestoreScope) -> Result<()> {
        self.batches.restore_folder(folder, to, scope.start())?;
        self.restore_descendants(folder, scope)
    }

    /// Restores a deleted name to its folder, with the nodes that were deleted with it.
    ///
    /// # Errors
    /// `NotFound` if it was restored meanwhile or has left the history; `Exists` if the name is taken.
    pub(super) fn restore_deletion(&mut self, deletion: &Deleted) -> Result<()> {
        let not_found = || Error::not_found(format!("{} is no longer deleted", deletion.name));
        let node = self.history.still_deleted(deletion)?.ok_or_else(not_found)?;
        let scope = if node.is_folder() { Some(self.history.deletion_run(&node)?) } else { None };
        if !self.restore_name(deletion.clone(), node, &mut Vec::new())? {
            return Err(Error::exists(format!("{} already exists", deletion.name)));
        }
        scope.map_or(Ok(()), |scope| self.restore_descendants(deletion.node, scope))
    }

    /// Gives a file the content of `state`.
    pub(super) fn restore_content(&mut self, file: NodeId, state: &Node) -> Result<()> {
        let current = self.history.catalog().node(file)?;
        set_content_op(&current, state).map_or(Ok(()), |op| self.batches.push(op))
    }

    /// Restores the descendants of the given folder that `scope` selects.
    pub(super) fn restore_descendants(&mut self, root: NodeId, scope: RestoreScope) -> Result<()> {
        let mut folders = vec![root];
        while let Some(folder) = folders.pop() {
            match scope {
                RestoreScope::At(time) => {
                    self.revert_current_files(folder, time, &mut folders)?;
                    self.restore_deleted_since(folder, time, &mut folders)?;
                }
                RestoreScope::Between(start, end) => {
                    // Entries that are still present came back with the folder, which was deleted atomically.
                    // In that case, earlier deletions were separate operations.
                    let present = self.count_entries(folder)?;
                    self.restored += present;
                    self.restore_deleted_between(
                        folder,
                        (present == 0).then_some((start, end)),
                        &mut folders,
                    )?;
                }
                RestoreScope::Resume(start) => {
                    for entry in self.history.tree.entries(folder) {
                        let node = entry?.node;
                        self.restored += 1;
                        folders.extend(node.is_folder().then_some(node.id));
                    }
                    let time = (start, Timestamp(i64::MAX));
                    self.restore_deleted_between(folder, Some(time), &mut folders)?;
                }
            }
        }
        self.restore_links()
    }

    fn count_entries(&self, folder: NodeId) -> Result<u64> {
        self.history.tree.entries(folder).try_fold(0, |count, entry| entry.map(|_| count + 1))
    }

    /// Reverts the folder's current files to the content that their names had at `time`, even if that content
    /// belonged to a different file.
    fn revert_current_files(
        &mut self,
        folder: NodeId,
        time: Timestamp,
        folders: &mut Vec<NodeId>,
    ) -> Result<()> {
        for entry in self.history.tree.entries(folder) {
            let entry = entry?;
            let Some(earlier) = self.history.state_at(folder, &entry.name, time)? else { continue };
            if entry.node.is_folder() {
                folders.extend((earlier.node.id == entry.node.id).then_some(entry.node.id));
            } else if let Some(op) = set_content_op(&entry.node, &earlier.node) {
                self.restored += 1;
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
        let mut to_restore = Vec::new();
        let mut skipped = 0;
        let mut earlier: Option<(Name, Option<Node>)> = None;
        history.for_each_deleted(folder, |deletion, _| {
            skipped += 1;
            if earlier.as_ref().is_none_or(|(name, _)| *name != deletion.name) {
                let state = history.state_at(folder, &deletion.name, time)?;
                earlier = Some((deletion.name.clone(), state.map(|state| state.node)));
            }
            if let Some((_, state)) = &mut earlier
                && let Some(state) = state.take_if(|state| state.id == deletion.node && deletion.at > time)
            {
                to_restore.push((deletion, state));
            }
            Ok(())
        })?;
        for (deletion, state) in to_restore {
            skipped -= u64::from(self.restore_name(deletion, state, folders)?);
        }
        self.skipped += skipped;
        Ok(())
    }

    /// Restores the nodes that were deleted from the folder during the time range `time_range`, using the
    /// last deletion of each name. If the range is `None`, restores nothing and only counts the deletions as
    /// skipped.
    fn restore_deleted_between(
        &mut self,
        folder: NodeId,
        time_range: Option<(Timestamp, Timestamp)>,
        folders: &mut Vec<NodeId>,
    ) -> Result<()> {
        let mut to_restore: Vec<(Deleted, Node)> = Vec::new();
        let mut skipped = 0;
        self.history.for_each_deleted(folder, |deletion, node| {
            skipped += 1;
            if time_range.is_some_and(|(start, end)| (start..=end).contains(&deletion.at)) {
                // Deletions are sorted by name and then by time, so a later deletion of the same name
                // replaces the previous one.
                to_restore.pop_if(|(previous, _)| previous.name == deletion.name);
                to_restore.push((deletion, node));
            }
            Ok(())
        })?;
        for (deletion, node) in to_restore {
            skipped -= u64::from(self.restore_name(deletion, node, folders)?);
        }
        self.skipped += skipped;
        Ok(())
    }

    /// Restores a deleted name with the content of `state`. Returns false if the name is taken.
    fn restore_name(&mut self, deletion: Deleted, state: Node, folders: &mut Vec<NodeId>) -> Result<bool> {
        if existing(self.history.catalog().lookup(deletion.parent, &deletion.name))?.is_some() {
            return Ok(false);
        }
        self.restored += 1;
        if deletion.had_other_links {
            self.links.push((deletion, state));
            return Ok(true);
        }
        folders.extend(state.is_folder().then_some(deletion.node));
        self.undelete(deletion, &state)?;
        Ok(true)
    }

    fn undelete(&mut self, deletion: Deleted, state: &Node) -> Result<()> {
        self.batches.push(Op::Undelete { node: deletion.node, to: (deletion.parent, deletion.name) })?;
        self.restore_content(deletion.node, state)
    }

    /// Restores deleted hard links. Runs last, once it is known which of their files exist.
    fn restore_links(&mut self) -> Result<()> {
        let mut links = std::mem::take(&mut self.links);
        if links.is_empty() {
            return Ok(());
        }
        self.batches.commit_pending()?;
        links.sort_by_key(|(deletion, _)| deletion.node);
        let mut undeleted = None;
        for (deletion, state) in links {
            let current = self.history.catalog().node(deletion.node)?;
            if undeleted == Some(current.id)
                || (current.nlink > 0 && set_content_op(&current, &state).is_none())
            {
                self.batches.push(Op::Link {
                    node: current.id,
                    parent: deletion.parent,
                    name: deletion.name,
                })?;
            } else if current.nlink == 0 {
                undeleted = Some(current.id);
                self.undelete(deletion, &state)?;
            } else {
                // The file's other links have newer content, which must be kept, so restore a copy.
                let copy = self.history.restore_copy(
                    self.actor(),
                    current.id,
                    (deletion.parent, deletion.name),
                    None,
                )?;
                self.restore_content(copy.id, &state)?;
            }
        }
        Ok(())
    }
}
