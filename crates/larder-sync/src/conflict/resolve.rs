//! Claimed → rewritten. Resolves conflicts: finds the replacement of an entry that the server refuses because
//! another client was first.
//!
//! Nothing that was written is lost. Content that both sides changed is kept beside the server's under
//! another name, or in the history, as the [`ConflictPolicy`] says. If both sides used the same name, the
//! local node gets another one. A node that was deleted at the server is restored with its folders if it got
//! new content or a further name here. A node that was only deleted, moved or given attributes here keeps the
//! server's state. All other changes go into a recovery folder at the top ([`Mirror::recover`]), so that no
//! entry is refused forever.

use super::server_state::ServerState;
use super::{local, same};
use crate::mirror::Mirror;
use crate::outbox::{MirrorStore, Redirect, Rewrite};
use larder_core::{
    Error, ErrorKind, Head, Node, NodeContent, NodeId, NodeWithXattrs, QueuedEntry, Result, Timestamp,
};
use larder_drive::conflict::{Conflict, ConflictSubject};
use larder_policy::conflict::{ConflictPolicy, Side};
use larder_policy::push::DeferredEntries;
use larder_protocol::{PUSHED_MAX, RemoteChange};
use larder_store::catalog::{Location, OutboxStep};
use std::collections::HashSet;

/// Options for resolving a refused entry.
#[derive(Clone, Copy, Debug)]
pub struct ResolveOptions<'a> {
    /// The label in the names of conflict copies.
    pub label: &'a str,
    /// The name of the recovery folder at the top, such as "Recovered from laptop, 2026-11-21".
    pub recovered: &'a str,
    /// The policy that chooses a file's content if both sides changed it.
    pub policy: ConflictPolicy,
    /// The treatment of an entry for which no replacement is known.
    pub stage: RetryStage,
    /// The time of the conflict records.
    pub at: Timestamp,
}

/// The stage in the retries of a refused entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryStage {
    /// Keep retrying: the server may accept it later.
    Some,
    /// Stop retrying: drop the steps that write no content, and put the others into the recovery folder.
    None,
    /// The entry was refused repeatedly, even after replacements: put it into the recovery folder as well.
    Over,
}

/// The replacement of a refused entry.
pub(super) struct Replacement<'a> {
    pub(super) store: &'a MirrorStore,
    /// The number of the entry.
    refused: u64,
    pub(super) how: &'a ResolveOptions<'a>,
    pub(super) steps: Vec<OutboxStep>,
    pub(super) moved: Option<(NodeId, Location, Location)>,
    redirected: Option<Redirect>,
    merged: Option<(NodeId, Box<NodeWithXattrs>)>,
    /// The server's node, the local one, and the subject of the conflict.
    pub(super) conflict: Option<(NodeId, NodeId, ConflictSubject)>,
    /// No place for it is known at the server.
    is_lost: bool,
}

/// Content that was written on this device.
struct Written {
    node: NodeId,
    was: Option<Head>,
    head: Head,
    mtime: Timestamp,
}

impl From<Written> for OutboxStep {
    fn from(Written { node, was, head, mtime }: Written) -> OutboxStep {
        OutboxStep::Content { node, was, head, mtime }
    }
}

impl Mirror {
    /// Returns the replacement of a refused entry, for [`Mirror::rewrite`]; `None` if the unchanged entry
    /// may succeed later.
    pub fn resolve(
        &self,
        entry: &QueuedEntry,
        why: &Error,
        news: &[RemoteChange],
        how: &ResolveOptions<'_>,
    ) -> Result<Option<Rewrite>> {
        if self.is_blocked(entry)? {
            return Ok(None);
        }
        let mut steps = entry.steps.clone();
        self.create_or_undelete(&mut steps, why.kind(), &ServerState::from_news(news))?;
        let replacement = self.resolve_steps(entry.number, steps, ServerState::from_news(news), how)?;
        if how.stage == RetryStage::Over
            && let Some(recovered) = self.recover(entry, &ServerState::from_news(news), how)?
        {
            return Ok(Some(recovered));
        }
        let Replacement { mut steps, moved, redirected, merged, conflict, is_lost, .. } = replacement;
        let is_same =
            |steps: &Vec<OutboxStep>| *steps == entry.steps && moved.is_none() && redirected.is_none();
        if how.stage != RetryStage::Some && is_same(&steps) {
            steps.retain(|step| {
                matches!(
                    step,
                    OutboxStep::Create { .. } | OutboxStep::Content { .. } | OutboxStep::Undelete { .. }
                )
            });
        }
        if is_lost || (how.stage != RetryStage::Some && is_same(&steps)) {
            return self.recover(entry, &ServerState::from_news(news), how);
        }
        if is_same(&steps) {
            return Ok(None);
        }
        let redirected = redirected.into_iter().collect();
        let merged = merged.into_iter().collect();
        let records = match conflict {
            Some((theirs, ours, over)) => {
                self.note(&Conflict { theirs, ours, over, at: how.at, old: None })?
            }
            None => Vec::new(),
        };
        Ok(Some(Rewrite { number: entry.number, steps, moved, redirected, merged, records }))
    }

    /// Returns the replacement of an entry if neither side has one of its chunks: it no longer restores the
    /// server's content that was to win over the local one. Returns `None` if the entry does not restore any.
    pub fn without_server_content(&self, entry: &QueuedEntry) -> Option<Rewrite> {
        let was_there = |id: NodeId, content: &Head| {
            entry.steps.iter().any(|step| match step {
                OutboxStep::Content { node, was: Some(was), .. } => *node == id && was == content,
                _ => false,
            })
        };
        let is_theirs = |step: &OutboxStep| match step {
            OutboxStep::Content { node, was: None, head, .. } => was_there(*node, head),
            _ => false,
        };
        let steps: Vec<OutboxStep> = entry.steps.iter().filter(|step| !is_theirs(step)).cloned().collect();
        let is_less = steps.len() < entry.steps.len();
        is_less.then(|| Rewrite::new(entry, steps))
    }

    /// Returns true if the entry depends on an earlier change of this device that the server has not
    /// received. Then there is no conflict, and the entry must wait unchanged.
    pub(crate) fn is_blocked(&self, entry: &QueuedEntry) -> Result<bool> {
        // Usually the entry is the first in the outbox.
        let mut waiting = DeferredEntries::default();
        let mut number = 0;
        let mut limit = 1;
        loop {
            let page = self.store.queued(number, limit)?;
            limit = (2 * limit).min(PUSHED_MAX);
            page.iter()
                .filter(|earlier| earlier.number < entry.number)
                .for_each(|earlier| waiting.add(earlier));
            match page.last() {
                Some(last) if last.number < entry.number => number = last.number + 1,
                _ => return Ok(waiting.blocks(entry)),
            }
        }
    }

    /// Rewrites the step that failed because the server has purged the node that it restores: it now creates
    /// the node. This handles one node at a time, the deepest first, because that is purged first.
    /// Conversely, a step that failed because it creates a node that the server still has now restores it.
    fn create_or_undelete(
        &self,
        steps: &mut Vec<OutboxStep>,
        why: ErrorKind,
        remote: &ServerState,
    ) -> Result<()> {
        let is_gone = |step: &OutboxStep| match step {
            OutboxStep::Undelete { node, .. } => why == ErrorKind::NotFound && !remote.is_alive(*node),
            OutboxStep::Create { node, .. } => {
                let id = node.node.id;
                let came_back = node.node.is_folder()
                    || steps.iter().any(|s| matches!(s, OutboxStep::Content { node, .. } if *node == id));
                why == ErrorKind::Invalid && came_back && !remote.is_alive(id)
            }
            _ => false,
        };
        let Some(place) = steps.iter().rposition(is_gone) else { return Ok(()) };
        match steps[place].clone() {
            OutboxStep::Undelete { node, to } => match local::kept_node(self.local(), node)? {
                Some(node) => {
                    let node = Box::new(local::with_xattrs(self.local(), node.created_again())?);
                    steps[place] = OutboxStep::Create { at: to, node };
                }
                None => drop(steps.remove(place)),
            },
            OutboxStep::Create { at, node } => {
                steps[place] = OutboxStep::Undelete { node: node.node.id, to: at }
            }
            _ => {}
        }
        Ok(())
    }

    fn resolve_steps<'a>(
        &'a self,
        refused: u64,
        steps: Vec<OutboxStep>,
        mut remote: ServerState,
        how: &'a ResolveOptions<'a>,
    ) -> Result<Replacement<'a>> {
        let mut replacement = Replacement {
            store: &self.store,
            refused,
            how,
            steps: Vec::new(),
            moved: None,
            redirected: None,
            merged: None,
            conflict: None,
            is_lost: false,
        };
        let mut written = HashSet::new();
        for mut step in steps {
            // A second content of a file is the server's, from an earlier resolution, and may be outdated.
            if matches!(&step, OutboxStep::Content { node, .. } if !written.insert(*node)) {
                continue;
            }
            // The remaining steps may have conflicts of their own, which the next response will show.
            if replacement.moved.is_some() || replacement.redirected.is_some() {
                replacement.steps.push(step);
                continue;
            }
            if let Some((from, to)) = &replacement.merged {
                let inside = step.locations_mut().into_iter().filter(|spot| spot.0 == *from);
                inside.for_each(|spot| spot.0 = to.node.id);
            }
            self.resolve_step(step, &mut remote, &mut replacement)?;
            match replacement.steps.last() {
                Some(OutboxStep::Create { at, node }) => {
                    remote.names.insert(at.clone(), Some(node.node.id));
                    remote.nodes.insert(node.node.id, Some(node.node.clone()));
                }
                Some(OutboxStep::Undelete { node, to }) => {
                    remote.names.insert(to.clone(), Some(*node));
                    remote
                        .nodes
                        .extend(local::kept_node(self.local(), *node)?.map(|kept| (*node, Some(kept))));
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
            OutboxStep::Create { at, node } if !remote.is_alive(node.node.id) => {
                if let Some(folder) = same::same_folder(&self.store, &at, &node, remote)? {
                    replacement.merged = Some((node.node.id, Box::new(folder)));
                    return Ok(());
                }
                if same::is_same_file(&self.store, &at, &node, remote)? {
                    return Ok(());
                }
                match replacement.place(node.node.id, at, remote)? {
                    Some(at) => replacement.steps.push(OutboxStep::Create { at, node }),
                    None => replacement.is_lost = true,
                }
            }
            // The server has another node with this id.
            OutboxStep::Create { node, .. } if !remote.is_same(&node.node) => replacement.is_lost = true,
            OutboxStep::Content { node, was, head, mtime } => {
                self.resolve_content(Written { node, was, head, mtime }, remote, replacement)?;
            }
            OutboxStep::Attrs { node, .. } | OutboxStep::Xattr { node, .. } if remote.is_alive(node) => {
                replacement.steps.push(step);
            }
            OutboxStep::Link { node, at } if remote.is_alive(node) && remote.named(&at) != Some(node) => {
                let at = replacement.place(node, at, remote)?;
                replacement.steps.extend(at.map(|at| OutboxStep::Link { node, at }));
            }
            // Another client removed the file without knowing this name, so the file stays under it.
            OutboxStep::Link { node, at } if !remote.is_alive(node) => {
                self.resolve_step(OutboxStep::Undelete { node, to: at }, remote, replacement)?;
            }
            OutboxStep::Rename { .. } => replacement.resolve_rename(&step, remote)?,
            OutboxStep::Undelete { node, to } if !remote.is_alive(node) => {
                let to = replacement.place(node, to, remote)?;
                match to {
                    Some(at) if same::is_created_later(&self.store, node, replacement.refused)? => {
                        let made = local::kept_node(self.local(), node)?
                            .map(|kept| local::with_xattrs(self.local(), kept))
                            .transpose()?;
                        replacement
                            .steps
                            .extend(made.map(|made| OutboxStep::Create { at, node: Box::new(made) }));
                    }
                    Some(to) => replacement.steps.push(OutboxStep::Undelete { node, to }),
                    None => replacement.is_lost = true,
                }
            }
            // Already done, or the server has something else by now, which stays.
            _ => {}
        }
        Ok(())
    }

    /// Resolves a change of content: the file is restored, or already has this content, or one side wins and
    /// the other becomes a version, or a conflict copy is created.
    fn resolve_content(
        &self,
        written: Written,
        remote: &ServerState,
        replacement: &mut Replacement<'_>,
    ) -> Result<()> {
        let node = written.node;
        let Some(there) = remote.nodes.get(&node).and_then(Option::as_ref) else {
            let Some(kept) = local::kept_node(self.local(), node)? else {
                replacement.is_lost = true;
                return Ok(());
            };
            let to = local::location_of(self.local(), &kept)?;
            if !replacement.steps.contains(&OutboxStep::Undelete { node, to: to.clone() }) {
                replacement.steps.push(OutboxStep::Undelete { node, to });
            }
            replacement.steps.push(Written { was: None, ..written }.into());
            return Ok(());
        };
        if written.was.as_ref().is_none_or(|was| remote.holds(node, was)) {
            replacement.steps.push(written.into());
            return Ok(());
        }
        if remote.holds(node, &written.head) {
            return Ok(());
        }
        match replacement.how.policy.choose(written.mtime, there.mtime) {
            None => self.keep_beside(written, there, replacement)?,
            Some(side) => {
                // The content that does not win becomes a version.
                let was = there.head().cloned();
                replacement.steps.push(Written { was: was.clone(), ..written }.into());
                if let Some(head) = was.filter(|_| side == Side::Remote) {
                    replacement.steps.push(Written { node, was: None, head, mtime: there.mtime }.into());
                }
            }
        }
        Ok(())
    }

    /// Creates a conflict copy beside the server's file, in the server's folder: the server may not have the
    /// local folder yet.
    fn keep_beside(&self, written: Written, there: &Node, replacement: &mut Replacement<'_>) -> Result<()> {
        let Written { node, head, mtime, .. } = written;
        let id = self.id_for_new()?;
        let at =
            local::beside(self.local(), &local::location_of(self.local(), there)?, replacement.how.label)?;
        let kept = local::kept_node(self.local(), node)?.unwrap_or_else(|| there.clone());
        let mut copy = local::with_xattrs(self.local(), kept)?;
        copy.node = Node {
            id,
            nlink: 1,
            parent: at.0,
            name: Some(at.1.clone()),
            content: NodeContent::File(head),
            mtime,
            ..copy.node
        };
        let content = there.head().map(|head| (head.clone(), there.mtime));
        replacement.redirected = Some(Redirect { from: node, to: id, there: content });
        replacement.conflict = Some((node, id, ConflictSubject::Content));
        replacement.steps.push(OutboxStep::Create { at, node: Box::new(copy) });
        Ok(())
    }
}
