//! Lets a copy take over from a node that this device has restored, both in the outbox and in the
//! local tree.
//!
//! Unlike the redirect to a conflict copy, this covers every later step. For example, a user who
//! restores a file, moves it and then edits it, moves and edits only the copy.

use super::outdated::Item;
use super::xattrs::with_xattrs;
use super::{conflicts, databases, dirty, known_entries, link_counts, server_state};
use larder_core::{
    Error, Location, ManifestRoot, Name, Node, NodeContent, NodeId, NodeWithXattrs, OutboxStep,
    Result,
};
use larder_device_proto::RemoteChange;
use larder_drive::conflict::CONFLICT_XATTR;
use larder_store::kv_catalog::Txn;
use std::collections::BTreeSet;

/// The copies that replace the nodes of an entry's `Undelete` steps.
#[derive(Debug)]
pub struct Takeover {
    /// The server's state of the first node. The others are its descendants.
    pub original: NodeWithXattrs,
    /// The id of each node and the id of its copy, parents first.
    pub copies: Vec<(NodeId, NodeId)>,
}

/// Follows one copy through the steps after its creation.
pub(super) struct Successor {
    original: NodeId,
    copy: NodeId,
    /// Where the copy is created.
    at: Location,
    /// The copy's names after the steps so far. Once it has none, later steps concern the original.
    names: BTreeSet<Location>,
    /// The names that the steps so far have put into a copied folder.
    entries: BTreeSet<Name>,
    /// The content that the first edit or deletion starts from.
    first_content: Option<ManifestRoot>,
    /// True if a step was to send a conflict record, which the original now does not get.
    has_unsent_conflict: bool,
}

impl Successor {
    /// Starts at the step that undeletes `original`, and returns the index of that step too.
    pub(super) fn find(
        steps: &[OutboxStep],
        original: NodeId,
        copy: NodeId,
    ) -> Result<(usize, Self)> {
        for (index, step) in steps.iter().enumerate() {
            if let OutboxStep::Undelete { node, to } = step
                && *node == original
            {
                let successor = Self {
                    original,
                    copy,
                    at: to.clone(),
                    names: BTreeSet::from([to.clone()]),
                    entries: BTreeSet::new(),
                    first_content: None,
                    has_unsent_conflict: false,
                };
                return Ok((index, successor));
            }
        }
        Err(Error::internal(format!("no step restores node {original}")))
    }

    /// Makes the next step refer to the copy, wherever the user has seen the copy.
    pub(super) fn redirect(&mut self, step: &mut OutboxStep) {
        if self.names.is_empty() {
            return;
        }

        match step {
            OutboxStep::Create { at, .. } => self.give(at, false),
            OutboxStep::Content {
                node, was, head, ..
            } => {
                let is_copy = self.replace_id(node);
                if is_copy {
                    self.expect_content(was.as_ref().or(Some(&*head)));
                }
            }
            OutboxStep::Attrs { node, .. } => {
                self.replace_id(node);
            }
            OutboxStep::Xattr { node, name, .. } => {
                let is_copy = self.replace_id(node);
                self.has_unsent_conflict |= is_copy && name.as_slice() == CONFLICT_XATTR;
            }
            OutboxStep::Link { node, at }
            | OutboxStep::Undelete { node, to: at }
            | OutboxStep::UndeleteEmpty { node, to: at } => {
                let is_copy = self.replace_id(node);
                self.give(at, is_copy);
            }
            OutboxStep::Unlink { at, node, was, .. } => {
                let is_copy = self.take(at, node);
                if is_copy {
                    self.expect_content(was.as_ref());
                }
            }
            OutboxStep::Rename {
                node,
                from,
                to,
                over,
            } => {
                let is_copy = self.take(from, node);
                if let Some((replaced, was)) = over
                    && self.take(to, replaced)
                {
                    self.expect_content(was.as_ref());
                }
                self.give(to, is_copy);
            }
            OutboxStep::Exchange { a, b } => {
                let is_first = self.take(&mut a.0, &mut a.1);
                let is_second = self.take(&mut b.0, &mut b.1);
                self.give(&mut a.0, is_second);
                self.give(&mut b.0, is_first);
            }
            OutboxStep::Expect { .. } => {}
        }
    }

    /// Returns true if `node` was the original, and is now the copy.
    fn replace_id(&self, node: &mut NodeId) -> bool {
        let is_original = *node == self.original;
        if is_original {
            *node = self.copy;
        }
        is_original
    }

    /// Follows a step that gives the name `at` to the copy, or to another node.
    fn give(&mut self, at: &mut Location, is_copy: bool) {
        if self.replace_id(&mut at.0) {
            self.entries.insert(at.1.clone());
        }
        if is_copy {
            self.names.insert(at.clone());
        }
    }

    /// Follows a step that takes the name `at` from `node`, and returns true if that is the copy. A
    /// name that no step has put into a copied folder exists only in the original.
    fn take(&mut self, at: &mut Location, node: &mut NodeId) -> bool {
        if at.0 == self.original && self.entries.remove(&at.1) {
            at.0 = self.copy;
        }
        let is_copy = *node == self.original && self.names.contains(&*at);
        if is_copy {
            self.names.remove(&*at);
            *node = self.copy;
        }
        is_copy
    }

    fn expect_content(&mut self, content: Option<&ManifestRoot>) {
        if self.first_content.is_none() {
            self.first_content = content.cloned();
        }
    }

    /// Gives the copy the original's place in the local tree, after all steps have been redirected.
    /// Returns the step that creates the copy.
    pub(super) fn finish(self, txn: &mut Txn<'_>) -> Result<OutboxStep> {
        let mut names = Vec::new();
        for (parent, name) in &self.names {
            if txn.entry(*parent, name)? == Some(self.original) {
                names.push((*parent, name.clone()));
            }
        }

        let copy = self.add_node(txn, &names)?;
        if copy.is_folder() && !names.is_empty() {
            self.move_contents(txn)?;
        }
        for (index, (parent, name)) in names.into_iter().enumerate() {
            server_state::drop_name(txn, parent, name.clone(), self.original)?;
            link_counts::add_name(txn, (parent, name), &copy, index == 0)?;
        }

        if self.has_unsent_conflict {
            conflicts::forget(txn, self.original)?;
        }

        // The later steps may have moved the file to keep their edits private, so the copy starts
        // without those edits.
        let content = match self.first_content {
            Some(root) => NodeContent::File(root),
            None => copy.content.clone(),
        };
        let created = Node {
            nlink: 1,
            parent: self.at.0,
            name: Some(self.at.1.clone()),
            content,
            ..copy
        };
        let (created, _) = with_xattrs(txn, created)?;
        Ok(OutboxStep::Create {
            at: self.at,
            node: Box::new(created),
        })
    }

    /// Stores the copy's node, which is about to get `names`. Without any, it counts as deleted.
    fn add_node(&self, txn: &mut Txn<'_>, names: &[Location]) -> Result<Node> {
        let original = txn.node(self.original)?;
        let (parent, name) = names.first().unwrap_or(&self.at).clone();
        let own_links = if original.is_folder() { 2 } else { 1 };
        let copy = Node {
            id: self.copy,
            nlink: own_links * names.len() as u32,
            parent,
            name: Some(name.clone()),
            ..original
        };

        // Larder's hidden attributes describe the original's past, and do not apply to the copy.
        let mut xattrs = Vec::new();
        for key in txn.xattr_names(self.original)? {
            if !key.starts_with(b"larder.")
                && let Some(value) = txn.xattr(self.original, &key)?
            {
                xattrs.push((key, value));
            }
        }
        server_state::apply_node(txn, NodeWithXattrs::new(copy.clone(), xattrs))?;

        if copy.is_folder() {
            known_entries::mark_fully_known(txn, self.copy)?;
            dirty::request_refresh(txn, &Item::Tree(self.original))?;
        }
        if names.is_empty() {
            txn.record_deletion(parent, name, self.copy);
        }
        Ok(copy)
    }

    /// Moves the local entries that belong to the copied folder out of the original.
    fn move_contents(&self, txn: &mut Txn<'_>) -> Result<()> {
        databases::merge_folder(txn, self.original, self.copy)?;
        for name in txn.names_in(self.original, usize::MAX)? {
            if self.entries.contains(&name) || txn.lookup(self.original, &name)?.draft {
                dirty::move_entry(txn, (self.original, name.clone()), (self.copy, name))?;
            }
        }
        dirty::mark_stale(txn, self.original)
    }
}

/// Shows the original where the server has it. The outbox must refer to the copies by now.
pub(super) fn show_original(txn: &mut Txn<'_>, original: NodeWithXattrs) -> Result<()> {
    let parent = original.node.parent;
    let Some(name) = original.node.name.clone() else {
        return Ok(());
    };

    // The feed may have brought newer state since the rejection.
    dirty::request_refresh(txn, &Item::Name((parent, name.clone())))?;
    let node = Some(Box::new(original));
    server_state::apply_remote(txn, RemoteChange::Name { parent, name, node })
}
