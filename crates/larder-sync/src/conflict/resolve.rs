//! Rewrites an entry that the server rejected because another client got there first.
//!
//! No written data is lost:
//!
//! - If both sides changed a file, the losing content is kept as a conflict copy or in the history,
//!   depending on the [`ConflictPolicy`].
//! - If both sides used the same name, the local node is renamed.
//! - A node deleted on the server is restored, along with the path to it, if it got new content or
//!   a new name locally. A folder that one side moved and the other deleted keeps its contents.
//! - A node that was restored locally, but is elsewhere on the server, becomes a copy.
//! - Otherwise, if the local change was only a deletion, a move or an attribute change, the
//!   server's state wins.
//! - Everything else goes to a top-level recovery folder ([`Mirror::recover`]), so that no entry is
//!   rejected forever.

use super::server_state::ServerState;
use super::{equivalent, local};
use crate::mirror::Mirror;
use crate::outbox::{self, MirrorStore, Redirect, Rewrite};
use larder_core::{
    FailedStep, MAX_STEPS, ManifestRoot, Node, NodeContent, NodeId, NodeWithXattrs, QueuedEntry,
    Result, StepFailure, Timestamp,
};
use larder_device_proto::{LaterConflict, MAX_PUSH_ENTRIES, Origin, RemoteChange};
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_policy::conflict::{ConflictPolicy, Side};
use larder_policy::push::DeferredEntries;
use larder_store::catalog::{Location, OutboxStep, Removal};
use std::collections::HashSet;

/// Options for resolving a rejected entry.
#[derive(Clone, Copy, Debug)]
pub struct ResolveOptions<'a> {
    /// The label in the names of conflict copies.
    pub label: &'a str,
    /// The name of the top-level recovery folder, such as "Recovered from laptop, 2026-11-21".
    pub recovery_folder: &'a str,
    /// The policy that chooses a file's content if both sides changed it.
    pub policy: ConflictPolicy,
    /// What to do with an entry for which no rewrite is found.
    pub stage: RetryStage,
    /// The timestamp for conflict records.
    pub at: Timestamp,
}

/// How far the retries of a rejected entry have escalated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryStage {
    /// Keep retrying: the server may accept it later.
    Retry,
    /// Stop retrying: drop the steps that write no content, and put the others into the recovery
    /// folder.
    GiveUp,
    /// The entry keeps being rejected even after rewrites. Move it to the recovery folder, whether
    /// or not another rewrite is possible.
    Recover,
}

/// The rewrite being built for a rejected entry.
pub(super) struct Replacement<'a> {
    pub(super) store: &'a MirrorStore,
    pub(super) origin: &'a dyn Origin,
    /// The number of the entry.
    pub(super) entry_number: u64,
    pub(super) options: &'a ResolveOptions<'a>,
    pub(super) steps: Vec<OutboxStep>,
    /// A node that needs a different name, with its intended location and its new location.
    pub(super) moved: Option<(NodeId, Location, Location)>,
    redirected: Option<Redirect>,
    /// A locally created folder, and the server's folder that receives its contents.
    merged: Option<(NodeId, Box<NodeWithXattrs>)>,
    /// The conflict to record, if both sides are kept.
    pub(super) conflict: Option<Conflict>,
    /// The nodes that are kept although one side has deleted them.
    pub(super) kept: Vec<NodeId>,
    /// Steps for the end of the outbox, such as those that restore the contents of moved folders.
    pub(super) appended: Vec<OutboxStep>,
    /// Set if no valid location was found on the server.
    needs_recovery: bool,
}

/// Content that was written on this device.
struct LocalContent {
    node: NodeId,
    expected_content: Option<ManifestRoot>,
    root: ManifestRoot,
    mtime: Timestamp,
}

impl From<LocalContent> for OutboxStep {
    fn from(
        LocalContent {
            node,
            expected_content,
            root,
            mtime,
        }: LocalContent,
    ) -> OutboxStep {
        OutboxStep::Content {
            node,
            was: expected_content,
            head: root,
            mtime,
        }
    }
}

impl Mirror {
    /// Returns the rewrite of a rejected entry, to be passed to [`Mirror::rewrite`]. Returns `None`
    /// if the entry may succeed later as it is.
    pub fn resolve(
        &self,
        entry: &QueuedEntry,
        failed: Option<FailedStep>,
        changes: &[RemoteChange],
        options: &ResolveOptions<'_>,
    ) -> Result<Option<Rewrite>> {
        if self.is_blocked(entry)? {
            return Ok(None);
        }

        let remote = ServerState::from_changes(changes);
        if let Some(rewrite) = self.copy_restored_elsewhere(entry, &remote, options.at)? {
            return Ok(Some(rewrite));
        }

        let mut steps = entry.steps.clone();
        if let Some(failed) = failed {
            self.create_or_undelete(entry.number, &mut steps, failed)?;
        }
        let replacement = self.resolve_steps(entry.number, steps, remote, options)?;
        if options.stage == RetryStage::Recover
            && let Some(recovered) =
                self.recover(entry, &ServerState::from_changes(changes), options)?
        {
            return Ok(Some(recovered));
        }

        let Replacement {
            mut steps,
            moved,
            redirected,
            merged,
            conflict,
            mut kept,
            appended,
            needs_recovery,
            ..
        } = replacement;
        let is_unchanged = |steps: &Vec<OutboxStep>| {
            *steps == entry.steps && moved.is_none() && redirected.is_none()
        };
        let is_giving_up = options.stage != RetryStage::Retry;
        if is_giving_up && is_unchanged(&steps) {
            // No rewrite was found, so try the entry without the steps that write no content. If it
            // has no such steps, it is still unchanged, and the next check recovers it.
            steps.retain(|step| {
                matches!(
                    step,
                    OutboxStep::Create { .. }
                        | OutboxStep::Content { .. }
                        | OutboxStep::Undelete { .. }
                        | OutboxStep::UndeleteEmpty { .. }
                )
            });
        }
        if needs_recovery || (is_giving_up && is_unchanged(&steps)) {
            return self.recover(entry, &ServerState::from_changes(changes), options);
        }
        if is_unchanged(&steps) {
            return Ok(None);
        }

        let redirected = redirected.into_iter().collect();
        let merged = merged.into_iter().collect();
        let mut records = Vec::new();
        kept.sort_unstable();
        kept.dedup();
        for ours in kept {
            let project = self.origin.new_place(ours)?;
            records.extend(self.record_conflict_ops(&Conflict {
                ours,
                kind: ConflictKind::Deleted { project },
                at: options.at,
            })?);
        }
        if let Some(conflict) = conflict {
            records.extend(self.record_conflict_ops(&conflict)?);
        }
        Ok(Some(Rewrite {
            number: entry.number,
            steps,
            moved,
            redirected,
            merged,
            takeover: None,
            lost_files: Vec::new(),
            appended,
            records,
        }))
    }

    /// Rewrites an entry that refers to a chunk that neither side has, by dropping the steps that
    /// restore the server's winning content. Returns `None` if the entry has no such steps.
    ///
    /// When the server's content wins a conflict, `resolve_content` writes two steps: the first
    /// replaces the server's content with the local content, and the second puts the server's
    /// content back without a precondition. This function drops the second step.
    pub fn without_server_content(&self, entry: &QueuedEntry) -> Option<Rewrite> {
        let was_on_server = |id: NodeId, content: &ManifestRoot| {
            entry.steps.iter().any(|step| match step {
                OutboxStep::Content {
                    node,
                    was: Some(was),
                    ..
                } => *node == id && was == content,
                _ => false,
            })
        };
        let restores_server_content = |step: &OutboxStep| match step {
            OutboxStep::Content {
                node,
                was: None,
                head: root,
                ..
            } => was_on_server(*node, root),
            _ => false,
        };

        let steps: Vec<OutboxStep> = entry
            .steps
            .iter()
            .filter(|step| !restores_server_content(step))
            .cloned()
            .collect();
        if steps.len() == entry.steps.len() {
            return None;
        }
        Some(Rewrite::new(entry, steps))
    }

    /// Returns true if the entry depends on an earlier change of this device that the server has
    /// not received. Then there is no conflict, and the entry must wait unchanged.
    pub(crate) fn is_blocked(&self, entry: &QueuedEntry) -> Result<bool> {
        let mut waiting = DeferredEntries::default();
        let mut number = 0;
        // Usually the entry is the first in the outbox, so pages start small and then double.
        let mut limit = 1;
        loop {
            let page = self.store.queued(number, limit)?;
            limit = (2 * limit).min(MAX_PUSH_ENTRIES);
            for earlier in page.iter().filter(|other| other.number < entry.number) {
                waiting.add(earlier);
            }
            match page.last() {
                Some(last) if last.number < entry.number => number = last.number + 1,
                _ if self.only_renames_file(entry)? => {
                    return Ok(waiting.blocks_without_folder_moves(entry));
                }
                _ => return Ok(waiting.blocks(entry)),
            }
        }
    }

    fn only_renames_file(&self, entry: &QueuedEntry) -> Result<bool> {
        let [OutboxStep::Rename { node, .. }] = entry.steps[..] else {
            return Ok(false);
        };
        Ok(local::local_node(self.local(), node)?.is_some_and(|node| node.is_file()))
    }

    /// Like [`Mirror::resolve`], for an entry that was `sent` behind the rejected one. Returns
    /// `None` unless the conflict is certain to remain after the earlier entries have been applied.
    pub fn resolve_later(
        &self,
        sent: &QueuedEntry,
        conflict: &LaterConflict,
        options: &ResolveOptions<'_>,
    ) -> Result<Option<Rewrite>> {
        // The rewrite of an earlier entry may have changed this one.
        let current = self.claimed(sent.number)?;
        if current.is_none_or(|current| current.steps != sent.steps) {
            return Ok(None);
        }

        // The files of a database are resolved together, after a rejection of their own.
        if self.database_of(sent)?.is_some() {
            return Ok(None);
        }

        // An earlier entry may bring back a deleted node, by restoring a folder above it.
        let remote = ServerState::from_changes(&conflict.changes);
        for step in &sent.steps {
            let mut needed = step.touched().nodes;
            if let OutboxStep::Create { node: created, .. } = step {
                needed.retain(|id| *id != created.node.id);
            }
            if !needed.iter().all(|id| remote.exists(*id)) {
                return Ok(None);
            }
        }
        self.resolve(sent, Some(conflict.step), &conflict.changes, options)
    }

    /// Turns the undelete of a purged node into a create, and the create of a deleted node into an
    /// undelete.
    ///
    /// For example, the laptop edits `a/x` offline while the phone deletes `a` for good. The laptop
    /// first tries to undelete the file, and then creates it again from its own copy.
    fn create_or_undelete(
        &self,
        entry_number: u64,
        steps: &mut Vec<OutboxStep>,
        FailedStep { index, reason }: FailedStep,
    ) -> Result<()> {
        let Some(step) = steps.get(index).cloned() else {
            return Ok(());
        };
        let comes_back_empty = matches!(step, OutboxStep::UndeleteEmpty { .. });
        match (reason, step) {
            // The server has never had this folder, and `resolve_undelete` creates it early.
            (StepFailure::Purged, OutboxStep::UndeleteEmpty { node, .. })
                if equivalent::is_created_later(&self.store, node, entry_number)? => {}
            (
                StepFailure::Purged,
                OutboxStep::Undelete { node, to } | OutboxStep::UndeleteEmpty { node, to },
            ) => {
                match local::local_node(self.local(), node)? {
                    // The user has deleted the file, which may never have left this device.
                    Some(file)
                        if file.is_file()
                            && file.nlink == 0
                            && index + 1 == steps.len()
                            && !self.store.is_removed_on_server(node)? =>
                    {
                        steps.remove(index);
                    }
                    // The steps that only made room for the file go too.
                    Some(file) if file.is_file() && self.stays_purged(&file)? => {
                        steps.remove(index);
                        steps.retain(|step| match step {
                            OutboxStep::Unlink { at, .. } => *at != to,
                            OutboxStep::Create { node, .. } => !node.node.is_folder(),
                            OutboxStep::UndeleteEmpty { .. } => false,
                            _ => true,
                        });
                    }
                    Some(node) => {
                        // The server marks only the folders that it undeletes.
                        if comes_back_empty && steps.len() < MAX_STEPS {
                            let mark = outbox::mark_revived_step(node.id, (self.now)());
                            steps.insert(index + 1, mark);
                        }
                        let node = Box::new(local::next_generation(self.local(), node)?);
                        steps[index] = OutboxStep::Create { at: to, node };
                    }
                    None => {
                        steps.remove(index);
                    }
                }
            }
            (
                StepFailure::Deleted,
                OutboxStep::Create {
                    at: to,
                    node: created,
                },
            ) => {
                let node = created.node.id;
                let is_written_later = steps[index + 1..]
                    .iter()
                    .any(|step| step.subject() == Some(node) && step.manifest_root().is_some());
                // The history may have other content, so a file that nothing else writes goes to
                // the recovery folder instead.
                if created.node.is_folder() {
                    steps[index] = OutboxStep::UndeleteEmpty { node, to };
                } else if is_written_later {
                    steps[index] = OutboxStep::Undelete { node, to };
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns true if a purged file must not be created again for a mere rename, link or restore:
    /// it was taken to another project, or this device lacks its content.
    fn stays_purged(&self, file: &Node) -> Result<bool> {
        if self.is_cached(file)? && self.origin.new_place(file.id)?.is_none() {
            return Ok(false);
        }

        let writes_file =
            |step: &OutboxStep| step.subject() == Some(file.id) && step.manifest_root().is_some();
        for entry in self.store.entries() {
            if entry?.steps.iter().any(writes_file) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn resolve_steps<'a>(
        &'a self,
        entry_number: u64,
        steps: Vec<OutboxStep>,
        mut remote: ServerState,
        options: &'a ResolveOptions<'a>,
    ) -> Result<Replacement<'a>> {
        let mut replacement = Replacement {
            store: &self.store,
            origin: &*self.origin,
            entry_number,
            options,
            steps: Vec::new(),
            moved: None,
            redirected: None,
            merged: None,
            conflict: None,
            kept: Vec::new(),
            appended: Vec::new(),
            needs_recovery: false,
        };

        let mut written = HashSet::new();
        for mut step in steps {
            // A second content step for the same file was added by an earlier resolution, to
            // restore the server's content. Skip it, because that content may be stale by now.
            if let OutboxStep::Content { node, .. } = &step {
                let is_first = written.insert(*node);
                if !is_first {
                    continue;
                }
            }
            // Once a step has needed a new name or a conflict copy, keep the remaining steps as
            // they are. If they conflict too, the server rejects the entry again.
            if replacement.moved.is_some() || replacement.redirected.is_some() {
                replacement.steps.push(step);
                continue;
            }

            if let Some((from, to)) = &replacement.merged {
                for (parent, _) in step.locations_mut() {
                    if *parent == *from {
                        *parent = to.node.id;
                    }
                }
            }
            self.resolve_step(step, &mut remote, &mut replacement)?;

            // Later steps are resolved against the state that this step leaves on the server.
            match replacement.steps.last() {
                Some(OutboxStep::Create { at, node }) => {
                    remote.names.insert(at.clone(), Some(node.node.id));
                    remote.nodes.insert(node.node.id, Some(node.node.clone()));
                }
                Some(
                    OutboxStep::Undelete { node, to } | OutboxStep::UndeleteEmpty { node, to },
                ) => {
                    remote.names.insert(to.clone(), Some(*node));
                    if let Some(local_node) = local::local_node(self.local(), *node)? {
                        remote.nodes.insert(*node, Some(local_node));
                    }
                }
                _ => {}
            }
        }
        Ok(replacement)
    }

    fn resolve_step(
        &self,
        step: OutboxStep,
        remote: &mut ServerState,
        replacement: &mut Replacement<'_>,
    ) -> Result<()> {
        match step {
            OutboxStep::Create { at, node } if !remote.exists(node.node.id) => {
                // A purged folder comes back as itself, because the folder that has taken its name
                // is unrelated. A link to the server's folder must not show the new folder's files.
                if node.generation() == 0
                    && let Some(folder) =
                        equivalent::mergeable_folder(&self.store, &at, &node, remote)?
                    && self.origin.linked(&[folder.node.id])?.is_empty()
                {
                    replacement.merged = Some((node.node.id, Box::new(folder)));
                    return Ok(());
                }
                if equivalent::is_same_file(&self.store, &at, &node, remote)? {
                    return Ok(());
                }
                match replacement.find_location(node.node.id, at, remote)? {
                    Some(at) => replacement.steps.push(OutboxStep::Create { at, node }),
                    None => replacement.needs_recovery = true,
                }
            }
            // The server has another node with this id.
            OutboxStep::Create { node, .. } if !remote.is_same_node(&node.node) => {
                replacement.needs_recovery = true
            }
            OutboxStep::Content {
                node,
                was: expected_content,
                head: root,
                mtime,
            } => {
                let written = LocalContent {
                    node,
                    expected_content,
                    root,
                    mtime,
                };
                self.resolve_content(written, remote, replacement)?;
            }
            OutboxStep::Attrs { node, .. } | OutboxStep::Xattr { node, .. }
                if remote.exists(node) =>
            {
                replacement.steps.push(step);
            }
            OutboxStep::Link { .. }
                if equivalent::is_rename_onto_identical(&self.store, &step, remote)? => {}
            OutboxStep::Link { node, at }
                if remote.exists(node) && remote.lookup(&at) != Some(node) =>
            {
                if let Some(at) = replacement.find_location(node, at, remote)? {
                    replacement.steps.push(OutboxStep::Link { node, at });
                }
            }
            // Another client deleted the file without knowing about this link, so restore the file
            // under this name.
            OutboxStep::Link { node, at } if !remote.exists(node) => {
                replacement.kept.push(node);
                self.resolve_step(OutboxStep::Undelete { node, to: at }, remote, replacement)?;
            }
            OutboxStep::Rename { .. } => replacement.resolve_rename(&step, remote)?,
            OutboxStep::Exchange { a, b } => replacement.resolve_exchange(&a, &b, remote)?,
            OutboxStep::Unlink {
                at,
                node,
                was: Some(was),
                ..
            } if remote.exists(at.0)
                && remote.lookup(&at) == Some(node)
                && !remote.has_content(node, &was) =>
            {
                replacement.resolve_changed_backup(node, at, was)?;
            }
            // Another client moved the folder away.
            OutboxStep::Unlink {
                at,
                node,
                what: Removal::Folder,
                ..
            } if remote.exists(node) && remote.lookup(&at) != Some(node) => {
                replacement.kept.push(node);
            }
            // Another client's change keeps the folder alive.
            OutboxStep::Unlink {
                node,
                what: Removal::Folder,
                ..
            } if remote.exists(node) => {
                let step = outbox::mark_revived_step(node, replacement.options.at);
                replacement.steps.push(step);
            }
            OutboxStep::Undelete { node, to } if !remote.exists(node) => {
                let is_folder =
                    local::local_node(self.local(), node)?.is_some_and(|node| node.is_folder());
                let has_moved = is_folder && self.origin.new_place(node)?.is_some();
                if has_moved {
                    replacement.kept.push(node);
                }
                self.resolve_undelete(node, to, has_moved, remote, replacement)?;
            }
            OutboxStep::UndeleteEmpty { node, to } if !remote.exists(node) => {
                let is_empty = true;
                self.resolve_undelete(node, to, is_empty, remote, replacement)?;
            }
            // The step is already applied, or the server has since changed and its state wins.
            _ => {}
        }
        Ok(())
    }

    /// Restores a deleted node. If `is_empty` is true, the contents of the folder stay deleted.
    fn resolve_undelete(
        &self,
        node: NodeId,
        to: Location,
        is_empty: bool,
        remote: &mut ServerState,
        replacement: &mut Replacement<'_>,
    ) -> Result<()> {
        let Some(to) = replacement.find_location(node, to, remote)? else {
            replacement.needs_recovery = true;
            return Ok(());
        };

        if equivalent::is_created_later(&self.store, node, replacement.entry_number)? {
            // The node's creation is still queued, so the server has nothing to undelete.
            if let Some(local_node) = local::local_node(self.local(), node)? {
                let node = Box::new(local::with_xattrs(self.local(), local_node)?);
                replacement.steps.push(OutboxStep::Create { at: to, node });
            }
        } else if is_empty {
            replacement
                .steps
                .push(OutboxStep::UndeleteEmpty { node, to });
        } else {
            replacement.steps.push(OutboxStep::Undelete { node, to });
        }
        Ok(())
    }

    /// Resolves a content change. Depending on the server's state, this restores the file, does
    /// nothing because the content is identical, picks a winner and keeps the loser as a version,
    /// or creates a conflict copy.
    fn resolve_content(
        &self,
        written: LocalContent,
        remote: &ServerState,
        replacement: &mut Replacement<'_>,
    ) -> Result<()> {
        let node = written.node;
        let Some(server_node) = remote.node(node) else {
            // The file was deleted on the server, so restore it before writing to it.
            let Some(local_node) = local::local_node(self.local(), node)? else {
                replacement.needs_recovery = true;
                return Ok(());
            };
            let to = local::location_of(self.local(), &local_node)?;
            let undelete = OutboxStep::Undelete { node, to };
            if !replacement.steps.contains(&undelete) {
                replacement.steps.push(undelete);
            }
            replacement.kept.push(node);
            replacement.steps.push(written.into());
            return Ok(());
        };

        let expected = written.expected_content.as_ref();
        let is_returning = replacement
            .steps
            .iter()
            .any(|step| step.added_node() == Some(node));
        if is_returning || expected.is_none_or(|was| remote.has_content(node, was)) {
            replacement.steps.push(written.into());
            return Ok(());
        }
        if remote.has_content(node, &written.root) {
            return Ok(());
        }

        let policy = replacement.options.policy;
        let Some(winner) = policy.choose(written.mtime, server_node.mtime) else {
            return self.create_conflict_copy(written, server_node, replacement);
        };

        // The local content is written in either case, so that the loser becomes a version in the
        // history.
        let server_root = server_node.manifest_root().cloned();
        let ours = LocalContent {
            expected_content: server_root.clone(),
            ..written
        };
        replacement.steps.push(ours.into());
        if winner == Side::Remote
            && let Some(root) = server_root
        {
            let theirs = LocalContent {
                node,
                expected_content: None,
                root,
                mtime: server_node.mtime,
            };
            replacement.steps.push(theirs.into());
        }
        Ok(())
    }

    /// Creates a conflict copy next to the server's file. The copy goes into the folder that
    /// contains the file on the server, because the server may not have the file's local parent
    /// folder yet.
    fn create_conflict_copy(
        &self,
        written: LocalContent,
        server_node: &Node,
        replacement: &mut Replacement<'_>,
    ) -> Result<()> {
        let LocalContent {
            node, root, mtime, ..
        } = written;
        let id = self.allocate_id()?;
        let local_node =
            local::local_node(self.local(), node)?.unwrap_or_else(|| server_node.clone());

        let at = local::conflict_copy_location(
            self.local(),
            &local::location_of(self.local(), server_node)?,
            replacement.options.label,
        )?;

        let mut copy = local::with_xattrs(self.local(), local_node)?;
        copy.node = Node {
            id,
            nlink: 1,
            parent: at.0,
            name: Some(at.1.clone()),
            content: NodeContent::File(root),
            mtime,
            ..copy.node
        };

        let content = server_node
            .manifest_root()
            .map(|root| (root.clone(), server_node.mtime));
        replacement.redirected = Some(Redirect {
            from: node,
            to: id,
            server_content: content,
        });
        replacement.conflict = Some(Conflict {
            ours: id,
            kind: ConflictKind::BothKept { theirs: node },
            at: replacement.options.at,
        });
        replacement.steps.push(OutboxStep::Create {
            at,
            node: Box::new(copy),
        });
        Ok(())
    }
}
