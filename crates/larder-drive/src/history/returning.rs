//! Decides which [document](documents) a file has when a restore or an undo brings it back, and so
//! which share links and stars.

use super::saves::MAX_SAVES;
use crate::{History, is_in_tree};
use larder_core::{Location, Node, NodeId, Result, existing, stop};
use larder_store::Op;
use larder_store::catalog::{FormerName, is_backup_name};
use larder_store::kv_catalog::documents::{self, HeldDocument};

impl History<'_> {
    /// Returns the operation that offers the document of `state` to `file`, which is the node of
    /// that state or a copy. It must be committed no later than `file` gets the name `at`, and
    /// `file` must have the content of `state` before or after that commit.
    pub(super) fn offer_document(
        &self,
        state: &Node,
        file: NodeId,
        at: &Location,
    ) -> Result<Option<Op>> {
        let catalog = self.catalog();
        if !state.is_file()
            || !documents::is_any_tracked(catalog)?
            || documents::tracked_id(catalog, file)?.is_some()
        {
            return Ok(None);
        }

        if let Some(id) = self.document_of(state, at)? {
            return Ok(Some(documents::offer_op(id, file, state, at)));
        }

        // A copy that replaces an unrelated document must not count as a save of that document.
        if file != state.id
            && let Some(occupant) = existing(catalog.lookup(at.0, &at.1))?
            && documents::tracked_id(catalog, occupant.id)?.is_some()
        {
            return Ok(Some(documents::offer_op(file, file, state, at)));
        }
        Ok(None)
    }

    /// Returns the document that `file` will hold once it has the name `at` with the content of
    /// `state`, and the operations to commit with it if that is a new document.
    pub(super) fn track_returning(
        &self,
        state: &Node,
        file: NodeId,
        (parent, name): &Location,
    ) -> Result<(NodeId, Vec<Op>)> {
        let catalog = self.catalog();
        if let Some(id) = documents::tracked_id(catalog, file)? {
            return Ok((id, Vec::new()));
        }

        // The file takes the offered document, unless another file stays in the tree with it.
        if let Some(id) = self.document_of(state, &(*parent, name.clone()))? {
            let holder = documents::current_node(catalog, id)?;
            let is_replaced = |(folder, held): &Location| {
                folder == parent && (held == name || is_backup_name(held, name))
            };
            if !is_in_tree(catalog, holder)? || catalog.names(holder)?.iter().any(is_replaced) {
                return Ok((id, Vec::new()));
            }
        }

        let id = catalog.new_id()?;
        let returned = Node {
            id: file,
            parent: *parent,
            name: Some(name.clone()),
            ..state.clone()
        };
        Ok((id, documents::redirect_ops(id, &returned)))
    }

    /// Returns true if the file `present`, which has the name `at`, has the links and stars that
    /// belong to `state`, or if neither has any.
    pub(super) fn is_same_document(
        &self,
        present: &Node,
        state: &Node,
        at: &Location,
    ) -> Result<bool> {
        if present.id == state.id || !documents::is_any_tracked(self.catalog())? {
            return Ok(true);
        }
        Ok(documents::tracked_id(self.catalog(), present.id)? == self.document_of(state, at)?)
    }

    /// Returns the document of which `state` was a version under the name `at`.
    fn document_of(&self, state: &Node, at: &Location) -> Result<Option<NodeId>> {
        let node = self.catalog().node(state.id)?;
        let Some(held) = HeldDocument::of(self.catalog(), &node)? else {
            return self.later_document(node, at);
        };

        // Compare only the names, because the folder may have been created again.
        let had_name = held.locations.iter().any(|(_, name)| *name == at.1);
        let is_version = held.has_content_of(&node) || held.has_content_of(state);
        Ok((had_name && is_version).then_some(held.id))
    }

    /// Follows the saves that replaced `node` at `at`, up to the file that was shared or starred.
    fn later_document(&self, mut node: Node, at: &Location) -> Result<Option<NodeId>> {
        let (parent, name) = at;
        let periods = self.nodes_named(*parent, name, node.ctime)?;
        let last_period = periods.iter().rfind(|period| period.node == node.id);
        let mut lost_at = last_period.and_then(|period| period.until);

        for _ in 0..MAX_SAVES {
            stop::check()?;
            let (Some(moved_at), Some(last_name)) = (lost_at, &node.name) else {
                break;
            };
            let was_deleted_here = node.nlink == 0 && (node.parent, last_name) == (*parent, name);
            if !was_deleted_here && !is_backup_name(last_name, name) {
                break;
            }

            let lost = FormerName {
                parent: *parent,
                name: name.clone(),
                node: node.id,
                moved_at,
            };
            let Some(successor) = self.successor(&lost)? else {
                break;
            };

            // A file that is older, or has had the name before, was not written by a save.
            let next = self.catalog().node(successor.node)?;
            let has_returned = periods
                .iter()
                .any(|period| period.node == next.id && period.end() < moved_at);
            if has_returned || next.btime < node.btime {
                break;
            }

            // A document that began elsewhere has only overwritten the earlier files.
            if let Some(held) = HeldDocument::of(self.catalog(), &next)? {
                let began_here = held.id == next.id && held.locations.iter().all(|had| had == at);
                return Ok(began_here.then_some(held.id));
            }
            node = next;
            lost_at = successor.until;
        }
        Ok(None)
    }
}
