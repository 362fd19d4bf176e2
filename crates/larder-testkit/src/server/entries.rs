//! Applies a device's outbox entries as a real server does: all in one commit, unless one of them
//! is rejected.

use super::{ROOT, Request, Server};
use larder_core::{Error, FailedStep, NodeId, Result, StepFailure, Timestamp};
use larder_device_proto::{LaterConflict, RemoteChange};
use larder_store::catalog::{OutboxEntry, OutboxStep, entries_to_ops};
use larder_store::{Catalog, Commit, Durability, Op};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl Server {
    /// Applies entries until one is rejected. Returns the number applied, and the error if there
    /// was one.
    pub(super) fn apply_entries(&self, entries: &[OutboxEntry]) -> (usize, Option<Error>) {
        // A server does not recheck an entry that it has already applied, so a retry cannot be
        // rejected.
        let is_applied =
            |entry: &OutboxEntry| self.catalog.is_applied(entry.op_id).unwrap_or(false);
        let fault = |entry| {
            if is_applied(entry) {
                None
            } else {
                self.check(Request::Entry(entry)).err()
            }
        };
        let failed = entries
            .iter()
            .enumerate()
            .find_map(|(index, entry)| Some((index, fault(entry)?)));
        let (count, error) =
            failed.map_or((entries.len(), None), |(index, error)| (index, Some(error)));
        if count > 0 && self.apply(&entries[..count]).is_ok() {
            return (count, error);
        }
        // Apply the entries one by one, so that those before the rejected one take effect.
        for (applied, entry) in entries[..count].iter().enumerate() {
            if let Err(error) = self.apply(std::slice::from_ref(entry)) {
                return (applied, Some(error));
            }
        }
        (count, error)
    }

    /// Returns the current state of everything that `entries` touch.
    pub(super) fn touched_state(&self, entries: &[OutboxEntry]) -> Result<Vec<RemoteChange>> {
        let mut names = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for step in entries.iter().flat_map(|entry| &entry.steps) {
            let touched = step.touched();
            names.extend(touched.names);
            nodes.extend(touched.nodes);
        }

        // Unlike the change feed, the response also reports nodes whose ancestor folder was
        // deleted.
        let mut changes = self.current_state(names, nodes.clone())?;
        nodes.retain(|id| !self.is_alive(*id));
        changes.extend(nodes.into_iter().map(RemoteChange::Gone));
        Ok(changes)
    }

    pub(super) fn failed_step(&self, entry: &OutboxEntry) -> Result<Option<FailedStep>> {
        let at = Timestamp(self.time.load(Ordering::Relaxed) as i64 + 1);
        self.catalog.find_failed_step(&entry.steps, at)
    }

    /// Returns the conflicts among the entries from index `first` on.
    pub(super) fn find_conflicts(
        &self,
        entries: &[OutboxEntry],
        first: usize,
    ) -> Result<Vec<LaterConflict>> {
        let mut conflicts = Vec::new();
        for (index, entry) in entries.iter().enumerate().skip(first) {
            if let Some(step) = self.failed_step(entry)?
                && step.reason == StepFailure::Changed
                && !self.catalog.is_applied(entry.op_id)?
            {
                let changes = self.touched_state(std::slice::from_ref(entry))?;
                conflicts.push(LaterConflict {
                    entry: index,
                    step,
                    changes,
                });
            }
        }
        Ok(conflicts)
    }

    /// Applies entries in one commit.
    fn apply(&self, entries: &[OutboxEntry]) -> Result<()> {
        let mut applied = 0;
        for entry in entries {
            applied += usize::from(self.catalog.is_applied(entry.op_id)?);
        }
        if applied == entries.len() {
            return Ok(());
        }
        if applied > 0 {
            return Err(Error::conflict("some of the entries were already applied"));
        }
        let locked = self.locked.lock().clone();
        let steps = || entries.iter().flat_map(|entry| &entry.steps);
        if steps().any(|step| {
            step.touched()
                .nodes
                .iter()
                .any(|node| locked.contains(node))
        }) {
            return Err(Error::unavailable("locked"));
        }
        let at = Timestamp(self.time.fetch_add(1, Ordering::Relaxed) as i64 + 1);
        let op_id = Some(entries[0].op_id);
        let mut ops = entries_to_ops(entries);
        ops.extend(
            entries[1..]
                .iter()
                .map(|entry| Op::MarkApplied(entry.op_id)),
        );
        let durability = Durability::Process;
        self.catalog.commit(Commit {
            at,
            op_id,
            preconditions: Vec::new(),
            ops,
            durability,
        })?;
        self.created
            .lock()
            .extend(steps().filter_map(|step| match step {
                OutboxStep::Create { node, .. } => Some(node.node.id),
                _ => None,
            }));
        let removed: Vec<NodeId> = steps().filter_map(removed_by).collect();
        let is_reachable = |step: &OutboxStep| match step {
            OutboxStep::Create { node, .. } => self.is_reachable(node.node.id, &removed),
            OutboxStep::Content { node, .. } => self.is_reachable(*node, &removed),
            _ => true,
        };
        // Content written into a deleted folder would be invisible, and a purge would delete it.
        assert!(
            steps().all(is_reachable),
            "content for a deleted folder: {entries:?}"
        );
        if let Some(observer) = &mut *self.on_commit.lock() {
            observer(&self.catalog);
        }
        Ok(())
    }

    /// Returns true if a node is in the tree, or was deleted only because it or an ancestor is in
    /// `removed`.
    fn is_reachable(&self, id: NodeId, removed: &[NodeId]) -> bool {
        let parent = || self.catalog.node(id).map_or(ROOT, |node| node.parent);
        self.is_alive(id)
            || removed.contains(&id)
            || (id != ROOT && self.is_reachable(parent(), removed))
    }
}

/// Returns the node that loses a name in this step, if any.
fn removed_by(step: &OutboxStep) -> Option<NodeId> {
    match step {
        OutboxStep::Unlink { node, .. }
        | OutboxStep::Rename {
            over: Some((node, _)),
            ..
        } => Some(*node),
        _ => None,
    }
}
