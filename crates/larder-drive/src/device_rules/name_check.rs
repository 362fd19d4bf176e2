//! Rejects commits that would replace hidden nodes or mix them with visible nodes.

use super::match_cache::MatchCache;
use super::removed_folders::marked;
use larder_core::{
    Error, ErrorKind, Location, Name, Node, NodeId, NodeKind, Result, existing, stop,
};
use larder_store::Op;
use larder_store::catalog::{Catalog, DirEntry, PAGE_SIZE, Replace, paginate};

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

impl<'a> NameCheck<'a> {
    pub(super) fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        match self.phase {
            Phase::Prepare => self.catalog.lookup(parent, name),
            Phase::Apply => self.catalog.lookup_local(parent, name),
        }
    }

    /// Iterates over all entries of a folder, including the hidden ones.
    pub(super) fn entries(
        &self,
        folder: NodeId,
    ) -> impl Iterator<Item = Result<DirEntry>> + use<'a> {
        let Self { catalog, phase, .. } = *self;
        paginate(move |last: Option<&DirEntry>| {
            let after = last.map(|last| &last.name);
            match phase {
                Phase::Prepare => catalog.list(folder, after, PAGE_SIZE),
                Phase::Apply => catalog.list_local(folder, after, PAGE_SIZE),
            }
        })
    }

    /// Returns true if the rules may hide something at any depth below `folder`.
    pub(super) fn may_hide_in(&mut self, folder: NodeId) -> Result<bool> {
        Ok(self.match_cache.rules_in(self.catalog, folder)?.may_hide())
    }

    /// Returns true for a folder that was removed only on this device.
    pub(super) fn is_removed(&self, parent: NodeId, name: &Name, node: &Node) -> Result<bool> {
        Ok(node.is_folder() && marked(self.catalog, parent, name)? == Some(node.id))
    }

    /// Returns true if an entry of `parent` is excluded, or is a removed folder.
    pub(super) fn is_hidden(&mut self, parent: NodeId, entry: &DirEntry) -> Result<bool> {
        let rules = self.match_cache.rules_in(self.catalog, parent)?;
        let is_shown = rules.placement(&entry.name, entry.node.kind).is_shown();
        Ok(!is_shown || self.is_removed(parent, &entry.name, &entry.node)?)
    }

    /// Returns the folder at `to` if only hidden things keep a rename from replacing it.
    pub(super) fn replaceable_folder(
        &mut self,
        to: &Location,
        replace: Replace,
    ) -> Result<Option<NodeId>> {
        let (parent, name) = to;
        if !self.may_hide_in(*parent)? {
            return Ok(None);
        }
        let Some(folder) = existing(self.lookup(*parent, name))?.filter(Node::is_folder) else {
            return Ok(None);
        };
        let is_removed = self.is_removed(*parent, name, &folder)?;
        if !is_removed && !matches!(replace, Replace::Posix) {
            return Ok(None);
        }

        let mut has_entries = false;
        for entry in self.entries(folder.id) {
            if !self.is_hidden(folder.id, &entry?)? {
                return Ok(None);
            }
            has_entries = true;
        }
        Ok((is_removed || has_entries).then_some(folder.id))
    }

    /// Returns the error for a change that the hidden entry `name` of `folder` prevents.
    pub(super) fn not_empty_error(&self, folder: NodeId, name: &Name) -> Error {
        let path = self.match_cache.path(self.catalog, folder, name);
        let message = format!("the folder contains {path}, which is hidden on this device");
        Error::new(ErrorKind::NotEmpty, message)
    }

    /// Rejects `name` if the rules would hide a new node of this `kind` there, or if they hide the
    /// node that already has the name.
    fn check_name(&mut self, parent: NodeId, name: &Name, kind: NodeKind) -> Result<()> {
        let folder_rules = self.match_cache.rules_in(self.catalog, parent)?;
        if !folder_rules.may_hide() {
            return Ok(());
        }

        let existing_kind = match self.lookup(parent, name) {
            Ok(node) if kind != NodeKind::Folder && self.is_removed(parent, name, &node)? => {
                let path = self.match_cache.path(self.catalog, parent, name);
                return Err(Error::denied(format!(
                    "{path} is still a folder on the server, because it contains excluded files"
                )));
            }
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

            for entry in self.entries(folder) {
                stop::check()?;
                let DirEntry { name, node } = entry?;
                let decision = folder_rules.placement(&name, node.kind);
                // A passage is an excluded folder that is shown only to reach something inside it.
                if !decision.is_shown() || decision.is_passage {
                    return Err(self.not_empty_error(folder, &name));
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
