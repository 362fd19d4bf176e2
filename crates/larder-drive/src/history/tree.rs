//! Restores the contents of a folder. A folder that was deleted atomically still has its entries.
//! If `rm -r` emptied it first, `deletion_run` works out which deletions belong together.

use super::batches::{RestoreBatches, set_content_op, unfinished_restore};
use super::problems::Problems;
use crate::{Actor, History, ReturningFile, database};
use larder_core::{
    ChunkId, Error, Location, MINUTE_NS, Node, NodeId, OpId, Result, Timestamp, existing,
};
use larder_store::Op;
use larder_store::catalog::{Deleted, NewNode, PAGE_SIZE, XattrMode, moves, paginate, versions};
use std::collections::{HashMap, HashSet};

/// Deletions at most this many nanoseconds apart count as one operation. `rm -r` deletes children
/// first, and a busy disk may slow it down. Restoring too much does less harm than restoring too
/// little.
const SAME_DELETION_NS: i64 = MINUTE_NS;

/// Selects which children of a folder to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestoreScope {
    /// Nodes that were deleted between these two times, inclusive.
    Between(Timestamp, Timestamp),
    /// Nodes that were deleted at or after this time. Used to complete an earlier restore that did
    /// not finish.
    Resume(Timestamp),
}

impl RestoreScope {
    /// Returns the earliest deletion time that this scope can match.
    fn start(self) -> Timestamp {
        let (RestoreScope::Between(start, _) | RestoreScope::Resume(start)) = self;
        start
    }
}

impl History<'_> {
    /// Returns the time range of the run of deletions that ended with the deletion of the folder
    /// `root`. The run starts after the last pause longer than `SAME_DELETION_NS` in which nothing
    /// below the folder was deleted, and never before the folder was last moved or restored.
    pub(super) fn deletion_run(&self, root: &Node) -> Result<RestoreScope> {
        if let Some(start) = unfinished_restore(self.catalog(), root.id)? {
            return Ok(RestoreScope::Resume(start));
        }
        let end = self
            .last_deletion(root)?
            .map_or(root.ctime, |deletion| deletion.at);

        let earliest = self.last_arrival(root, end)?;

        let mut times = Vec::new();
        let mut folders = vec![root.id];
        while let Some(folder) = folders.pop() {
            // A folder that still has entries was deleted in one step, together with its contents.
            if !self.catalog().list(folder, None, 1)?.is_empty() {
                continue;
            }
            self.for_each_deleted(folder, |deletion, node| {
                if (earliest..=end).contains(&deletion.at) {
                    times.push(deletion.at);
                    if node.is_folder() {
                        folders.push(node.id);
                    }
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

    /// Returns when `node` last got its name, up to the time `end`. Without a record, the node has
    /// always had the name, and the result is the earliest possible time.
    fn last_arrival(&self, node: &Node, end: Timestamp) -> Result<Timestamp> {
        let mut time = Timestamp(i64::MIN);
        let Some(name) = node.name.clone() else {
            return Ok(time);
        };

        let at = (node.parent, name);
        for arrival in paginate(|last| self.catalog().arrivals(&at, last, PAGE_SIZE)) {
            let arrival = arrival?;
            if arrival.node == node.id && arrival.at <= end {
                time = arrival.at;
            }
        }
        Ok(time)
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

/// What a restore has done.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Number of files and folders that came back.
    pub(super) recreated: u64,
    /// Number of existing files that got their earlier content.
    pub(super) reverted: u64,
    /// Number of nodes that stay deleted because they were deleted at other times.
    pub(super) skipped: u64,
    pub(super) problems: Problems,
}

/// A restore in progress.
pub(super) struct TreeRestore<'a> {
    pub(super) history: History<'a>,
    pub(super) batches: RestoreBatches<'a>,
    /// Removed hard links, each with the state to restore.
    pub(super) links: Vec<(Location, Node)>,
    pub(super) outcome: Outcome,
    /// False if the files go to another path, where no document is offered to them.
    pub(super) is_in_place: bool,
    /// The folder of the past whose entries each folder receives, if that may be another node.
    pub(super) former_folders: HashMap<NodeId, NodeId>,
}

impl<'a> TreeRestore<'a> {
    pub(super) fn new(history: History<'a>, actor: &'a Actor) -> Self {
        let batches = RestoreBatches::new(history.commits, actor);
        Self {
            history,
            batches,
            links: Vec::new(),
            outcome: Outcome::default(),
            is_in_place: true,
            former_folders: HashMap::new(),
        }
    }

    /// Commits the remaining operations, with the idempotency key of the restore.
    pub(super) fn finish(mut self, op_id: Option<OpId>) -> Result<Outcome> {
        self.restore_links()?;
        self.batches.finish(op_id)?;
        Ok(self.outcome)
    }

    /// Restores a deleted folder to the location `to`, with the descendants that `scope` selects.
    pub(super) fn restore_folder(
        &mut self,
        folder: NodeId,
        to: Location,
        scope: RestoreScope,
    ) -> Result<()> {
        self.batches.hide_folder(folder, to.clone(), scope.start());
        self.batches.push(Op::Undelete { node: folder, to })?;
        self.restore_descendants(folder, scope)
    }

    /// Restores a deleted name to its folder, with the nodes that were deleted with it.
    ///
    /// # Errors
    /// `NotFound` if it was restored meanwhile or has left the history; `Exists` if the name is
    /// taken.
    pub(super) fn restore_deletion(&mut self, deletion: &Deleted) -> Result<()> {
        let not_found = || Error::not_found(format!("{} is no longer deleted", deletion.name));
        let node = self
            .history
            .still_deleted(deletion)?
            .ok_or_else(not_found)?;
        self.history
            .check_not_moved(self.batches.actor(), node.id)?;
        let scope = if node.is_folder() {
            Some(self.history.deletion_run(&node)?)
        } else {
            None
        };

        let is_restored = self.restore_name(deletion.clone(), node, &mut Vec::new())?;
        if !is_restored {
            return Err(Error::exists(format!("{} already exists", deletion.name)));
        }
        if let Some(scope) = scope {
            self.restore_descendants(deletion.node, scope)?;
        }
        Ok(())
    }

    /// Restores the descendants of the given folder that `scope` selects.
    fn restore_descendants(&mut self, root: NodeId, scope: RestoreScope) -> Result<()> {
        let mut folders = vec![root];
        while let Some(folder) = folders.pop() {
            match scope {
                RestoreScope::Between(start, end) => {
                    // Entries that are still present came back with the folder, which was deleted
                    // atomically. In that case, earlier deletions were separate operations.
                    let present = self.count_entries(folder)?;
                    self.outcome.recreated += present;
                    let time_range = (present == 0).then_some((start, end));
                    self.restore_deleted_between(folder, time_range, &mut folders)?;
                }
                RestoreScope::Resume(start) => {
                    // The interrupted restore may have brought back subfolders without all their
                    // contents, so visit the present entries too.
                    for entry in self.history.tree.entries(folder) {
                        let node = entry?.node;
                        self.outcome.recreated += 1;
                        if node.is_folder() {
                            folders.push(node.id);
                        }
                    }
                    let time = (start, Timestamp(i64::MAX));
                    self.restore_deleted_between(folder, Some(time), &mut folders)?;
                }
            }
        }

        Ok(())
    }

    fn count_entries(&self, folder: NodeId) -> Result<u64> {
        self.history
            .tree
            .entries(folder)
            .try_fold(0, |count, entry| entry.map(|_| count + 1))
    }

    /// Restores the nodes that were deleted from the folder during the time range `time_range`,
    /// using the last deletion of each name. If the range is `None`, restores nothing and only
    /// counts the deletions as skipped.
    fn restore_deleted_between(
        &mut self,
        folder: NodeId,
        time_range: Option<(Timestamp, Timestamp)>,
        folders: &mut Vec<NodeId>,
    ) -> Result<()> {
        let mut to_restore: Vec<(Deleted, Node)> = Vec::new();
        let mut skipped = 0;
        self.history.for_each_deleted(folder, |deletion, node| {
            // Every deletion counts as skipped until it is restored below.
            skipped += 1;
            if time_range.is_some_and(|(start, end)| (start..=end).contains(&deletion.at)) {
                // Deletions are sorted by name and then by time, so a later deletion of the same
                // name replaces the previous one.
                to_restore.pop_if(|(previous, _)| previous.name == deletion.name);
                to_restore.push((deletion, node));
            }
            Ok(())
        })?;

        let finished_journals = self.finished_journals(&to_restore);
        for (deletion, node) in to_restore {
            let has_moved = moves::forwarding(self.history.catalog(), node.id)?.is_some();
            if has_moved || finished_journals.contains(&node.id) || self.is_thinned(&node)? {
                continue;
            }
            if self.restore_name(deletion, node, folders)? {
                skipped -= 1;
            }
        }
        self.outcome.skipped += skipped;
        Ok(())
    }

    /// Returns true if the deleted `node` has lost its content to thinning. For example, an editor
    /// renamed it to `notes~` during a save, and deleted it shortly before its folder was deleted.
    fn is_thinned(&self, node: &Node) -> Result<bool> {
        if !node.is_file() || node.size_bytes() > 0 {
            return Ok(false);
        }
        let last = versions(self.history.catalog(), node.id)
            .last()
            .transpose()?;
        Ok(last.is_some_and(|last| last.is_thinned && last.node.version == node.version))
    }

    /// Returns the journals among `deleted` that SQLite itself had removed, after it had written
    /// their database. If such a journal came back, SQLite would undo committed transactions.
    fn finished_journals(&self, deleted: &[(Deleted, Node)]) -> HashSet<NodeId> {
        let by_name: HashMap<_, _> = deleted
            .iter()
            .map(|(deletion, node)| (deletion.name.as_bytes(), (deletion.at, node.mtime)))
            .collect();
        let read = |id: &ChunkId| self.history.commits.stored_chunk(id);

        let mut finished = HashSet::new();
        for (deletion, journal) in deleted {
            if let Some(name) = database::of_journal(deletion.name.as_bytes())
                && let Some((deleted_at, mtime)) = by_name.get(name)
                && deletion.at <= *deleted_at
                && let Some(start) = database::first_chunk(journal, read)
                && database::was_written_after(*mtime, &start, journal.mtime)
            {
                finished.insert(journal.id);
            }
        }
        finished
    }

    /// Restores a deleted name with the content of `state`. Returns false if the name is taken.
    /// A restored folder is added to `folders`, so that the caller can restore its contents.
    fn restore_name(
        &mut self,
        deletion: Deleted,
        state: Node,
        folders: &mut Vec<NodeId>,
    ) -> Result<bool> {
        let catalog = self.history.catalog();
        if existing(catalog.lookup(deletion.parent, &deletion.name))?.is_some() {
            return Ok(false);
        }

        self.outcome.recreated += 1;
        let to = (deletion.parent, deletion.name);
        if deletion.had_other_links {
            self.links.push((to, state));
            return Ok(true);
        }
        if state.is_folder() {
            folders.push(state.id);
        }
        self.undelete(&state, to)?;
        Ok(true)
    }

    /// Undeletes the node of `state`, or takes it out of a deleted folder, and gives it the content
    /// of that state.
    pub(super) fn undelete(&mut self, state: &Node, to: Location) -> Result<()> {
        let current = self.history.catalog().node(state.id)?;
        self.offer_document(state, state.id, &to)?;
        let mut ops = self.hook_ops(state, state.id, &to)?;

        let node = state.id;
        if current.nlink == 0 {
            ops.push(Op::Undelete { node, to });
        } else {
            ops.push(Op::Revive { node, to });
        }
        ops.extend(set_content_op(&current, state));
        self.batches.push_together(ops)
    }

    /// Creates node `id` as a copy of `state`, without the members of a folder. The copy keeps the
    /// ACLs, and on a server also the owner, because a different owner might gain access to private
    /// data. A device cannot choose the owner.
    pub(super) fn copy(
        &mut self,
        state: &Node,
        id: NodeId,
        (parent, name): Location,
    ) -> Result<()> {
        let catalog = self.history.catalog();
        let actor = self.batches.actor();
        let is_device = self.history.commits.is_device();
        let (uid, gid) = if is_device {
            (actor.uid, actor.gid)
        } else {
            (state.uid, state.gid)
        };

        let at = (parent, name.clone());
        self.offer_document(state, id, &at)?;
        let mut ops = self.hook_ops(state, id, &at)?;

        let node = NewNode {
            id,
            kind: state.kind,
            mode: state.mode,
            uid,
            gid,
            content: state.content.clone(),
            mtime: Some(state.mtime),
            draft: false,
        };
        ops.push(Op::Create {
            parent,
            name,
            node: Box::new(node),
        });
        self.batches.push_together(ops)?;

        for name in catalog.xattrs(state.id)? {
            // The attribute may have been removed since it was listed.
            if let Some(value) = existing(catalog.xattr(state.id, &name))? {
                self.batches.push(Op::SetXattr {
                    node: id,
                    name,
                    value: Some(value),
                    mode: XattrMode::Any,
                })?;
            }
        }
        Ok(())
    }

    /// Lets `file`, which is about to get the name `at`, have the links and stars of `state`.
    fn offer_document(&mut self, state: &Node, file: NodeId, at: &Location) -> Result<()> {
        if self.is_in_place
            && let Some(op) = self.history.offer_document(state, file, at)?
        {
            self.batches.push(op)?;
        }
        Ok(())
    }

    /// Returns the operations that the [`RestoreHook`](crate::RestoreHook) adds for `file`, which is
    /// about to get the name `at` with the content of `state`.
    fn hook_ops(&self, state: &Node, file: NodeId, at: &Location) -> Result<Vec<Op>> {
        if !self.is_in_place || !state.is_file() {
            return Ok(Vec::new());
        }

        let mut tracking_ops = Vec::new();
        let mut ops = self.history.commits.call_restore_hook(state, &mut || {
            let (document, ops) = self.history.track_returning(state, file, at)?;
            tracking_ops = ops;
            Ok(ReturningFile {
                document,
                folder: at.0,
                former_folder: self.former_folder(state, at)?,
            })
        })?;
        ops.extend(tracking_ops);
        Ok(ops)
    }

    /// Returns the folder in which `state` had the path that it is about to get back.
    fn former_folder(&self, state: &Node, (parent, name): &Location) -> Result<Option<NodeId>> {
        let folder = *self.former_folders.get(parent).unwrap_or(parent);
        let periods = self.history.nodes_named(folder, name, state.ctime)?;
        let had_name = periods.iter().any(|period| period.node == state.id);
        Ok(had_name.then_some(folder))
    }

    /// Restores removed hard links. Runs last, once it is known which of their files exist.
    fn restore_links(&mut self) -> Result<()> {
        let mut links = std::mem::take(&mut self.links);
        if links.is_empty() {
            return Ok(());
        }
        self.batches.commit_pending()?;

        // Group the links by file: the first link undeletes the file, and the others link to it.
        links.sort_by_key(|(_, state)| state.id);
        let mut undeleted = None;
        for (to, state) in links {
            let current = self.history.catalog().node(state.id)?;
            let is_unchanged = current.nlink > 0 && current.content == state.content;
            if is_unchanged || undeleted == Some(current.id) {
                self.batches.push(Op::Link {
                    node: current.id,
                    parent: to.0,
                    name: to.1,
                })?;
            } else if current.nlink == 0 {
                undeleted = Some(current.id);
                self.undelete(&state, to)?;
            } else {
                // The file's other links have newer content, which must be kept.
                self.copy(&state, self.history.catalog().new_id()?, to)?;
            }
        }
        Ok(())
    }
}
