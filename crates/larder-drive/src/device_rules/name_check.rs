//! Rejects commits that would replace hidden nodes or mix them with visible nodes.

use super::match_cache::MatchCache;
use larder_core::{Error, ErrorKind, Name, Node, NodeId, NodeKind, Result, stop};
use larder_store::Op;
use larder_store::catalog::{Catalog, DirEntry, entries};

/// Checks the names that the operations of a commit use.
pub(super) struct NameCheck<'a> {
    pub(super) catalog: &'a dyn Catalog,
    pub(super) match_cache: MatchCache,
    pub(super) phase: Phase,
}

/// The phase of a commit in which its names are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// During [`Catalog::prepare`], when lookups may query the server.
    Prepare,
    /// While the commit is being applied. Other commits are blocked then, so lookups stay local.
    Apply,
}

impl NameCheck<'_> {
    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        match self.phase {
            Phase::Prepare => self.catalog.lookup(parent, name),
            Phase::Apply => self.catalog.lookup_local(parent, name),
        }
    }

    /// Rejects `name` if the rules would hide a new node of this `kind` there, or if they hide the
    /// node that already has the name.
    fn check_name(&mut self, parent: NodeId, name: &Name, kind: NodeKind) -> Result<()> {
        let folder_rules = self.match_cache.rules_in(self.catalog, parent)?;
        if !folder_rules.may_hide() {
            return Ok(());
        }

        let existing_kind = match self.lookup(parent, name) {
            Ok(node) => Some(node.kind),
            // Leave it to the operation itself, which reports a more specific error if it needs the
            // name or the parent to exist.
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                None
            }
            Err(error) => return Err(error),
        };

        for kind in [Some(kind), existing_kind].into_iter().flatten() {
            let decision = folder_rules.placement(name, kind);
            if !decision.is_shown() {
                let rules = self.match_cache.device_rules().rules.rules();
                let rule = decision
                    .rule
                    .map_or_else(String::new, |rule| rules[rule].to_string());
                let path = self.match_cache.path(self.catalog, parent, name);
                return Err(Error::denied(format!(
                    "{path} is hidden on this device by the rule {rule:?}"
                )));
            }
        }
        Ok(())
    }

    /// Rejects the deletion of a folder with hidden contents.
    pub(super) fn check_tree(&mut self, parent: NodeId, name: &Name) -> Result<()> {
        let mut folders = match self.lookup(parent, name) {
            Ok(node) if node.is_folder() => vec![node.id],
            _ => return Ok(()),
        };

        while let Some(folder) = folders.pop() {
            let folder_rules = self.match_cache.rules_in(self.catalog, folder)?;
            if !folder_rules.may_hide() {
                continue;
            }

            for entry in entries(self.catalog, folder) {
                stop::check()?;
                let DirEntry { name, node } = entry?;
                let decision = folder_rules.placement(&name, node.kind);
                // A passage is an excluded folder that is shown only to reach something inside it.
                if !decision.is_shown() || decision.is_passage {
                    let hidden_path = self.match_cache.path(self.catalog, folder, &name);
                    let message = format!(
                        "the folder contains {hidden_path}, which is hidden on this device"
                    );
                    return Err(Error::new(ErrorKind::NotEmpty, message));
                }
                if node.is_folder() {
                    folders.push(node.id);
                }
            }
        }
        Ok(())
    }

    fn kind_of(&self, parent: NodeId, name: &Name) -> NodeKind {
        // The operation itself fails if the name is missing.
        self.lookup(parent, name)
            .map_or(NodeKind::File, |node| node.kind)
    }

    fn check(&mut self, op: &Op) -> Result<()> {
        match op {
            Op::Create { parent, name, node } => self.check_name(*parent, name, node.kind),
            Op::Link { node, parent, name }
            | Op::Undelete {
                node,
                to: (parent, name),
            } => {
                let kind = self
                    .catalog
                    .node(*node)
                    .map_or(NodeKind::File, |node| node.kind);
                self.check_name(*parent, name, kind)
            }
            Op::Rename { from, to, .. } => {
                let kind = self.kind_of(from.0, &from.1);
                self.check_name(from.0, &from.1, kind)?;
                self.check_name(to.0, &to.1, kind)
            }
            Op::Exchange { a, b } => {
                self.check_name(a.0, &a.1, self.kind_of(b.0, &b.1))?;
                self.check_name(b.0, &b.1, self.kind_of(a.0, &a.1))
            }
            Op::Unlink { parent, name, .. } => {
                self.check_name(*parent, name, self.kind_of(*parent, name))
            }
            // Other operations are not checked. That includes `Op::Revive`, because writes to a
            // file that the server deleted must be saved even if the rules hide every name that the
            // file could get.
            _ => Ok(()),
        }
    }

    /// Checks the operations in order.
    pub(super) fn check_all(&mut self, ops: &[Op]) -> Result<()> {
        for op in ops {
            // If the same commit creates the parent folder, the check in `Phase::Prepare` is
            // enough, because no hidden node can have appeared in that folder since.
            let is_in_new_folder =
                matches!(op, Op::Create { parent, .. } if self.match_cache.is_pending(*parent));
            if self.phase == Phase::Prepare || !is_in_new_folder {
                self.check(op)?;
            }

            // A new folder is not in the catalog yet, but later operations may need its path.
            if let Op::Create { parent, name, node } = op
                && node.kind == NodeKind::Folder
            {
                self.match_cache.add_pending(node.id, *parent, name.clone());
            }
        }
        Ok(())
    }
}
