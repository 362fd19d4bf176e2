//! Resolves a rename that was rejected because another client took the new name, changed the file
//! being replaced, or deleted the node. A move wins over a deletion.
//!
//! Many applications create a file under a temporary name and then rename it. The outbox normally
//! collapses this into a single create, but not if the server may already have the temporary name,
//! or if the file replaces another file. Identical files therefore have to be detected here too.

use super::resolve::Replacement;
use super::server_state::ServerState;
use super::{equivalent, local, moved_folder};
use larder_core::{ManifestRoot, Node, NodeId, Result};
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_drive::was_carried;
use larder_store::catalog::{
    Location, OutboxStep, PAGE_SIZE, Removal, entries, is_backup_name, paginate,
};
use larder_store::kv_catalog::saves;

impl Replacement<'_> {
    /// Returns the step that restores a node that this device moved to `to` and the server deleted.
    /// A folder gets its contents back too, unless they live on in another project.
    pub(super) fn keep_moved(&mut self, moved: &Node, to: Location) -> Result<OutboxStep> {
        let node = moved.id;
        self.kept.push(node);
        if moved.is_folder() {
            if self.origin.new_place(node)?.is_some() {
                return Ok(OutboxStep::UndeleteEmpty { node, to });
            }
            let steps = moved_folder::restore_steps(self.store, self.origin, node)?;
            self.appended.extend(steps);
        }
        Ok(OutboxStep::Undelete { node, to })
    }

    /// Restores a node that this device moved to `to`, unless this device has deleted it.
    /// If the location is unavailable, the server rejects the entry again.
    fn restore_at(&mut self, node: NodeId, to: &Location) -> Result<()> {
        let catalog = self.store.catalog();
        let Some(moved) = local::local_node(catalog, node)? else {
            return Ok(());
        };

        if moved.nlink > 0 {
            let step = self.keep_moved(&moved, to.clone())?;
            self.steps.push(step);
        } else if saves::successor(catalog, node, to)?.is_some() {
            // The queued save needs the file, so that its pins and versions can pass on.
            self.keep_saved_file(to)?;
            let to = to.clone();
            self.steps.push(OutboxStep::Undelete { node, to });
        }
        Ok(())
    }

    /// Resolves the removal of a file that another client has changed, which normally just stays.
    ///
    /// If an editor had moved the file aside during a save, the other client's work would stay
    /// under a backup name until the next save overwrites it. Such a file gets its name back
    /// instead, and the editor's file becomes a conflict copy.
    pub(super) fn resolve_changed_backup(
        &mut self,
        node: NodeId,
        backup: Location,
        expected_content: ManifestRoot,
    ) -> Result<()> {
        let Some(original) = self.name_before_save(node, &backup)? else {
            return Ok(());
        };

        let move_back = OutboxStep::Rename {
            node,
            from: backup.clone(),
            to: original.clone(),
            over: None,
        };
        let Some(saved) = self.origin.lookup(original.0, &original.1)? else {
            // The editor's file is still queued, and its creation will conflict in the usual way.
            self.steps.push(move_back);
            return Ok(());
        };

        if self.is_name_used_later(&backup)? {
            // A later save would take the original name again, so retry after the last save.
            self.appended.push(OutboxStep::Unlink {
                at: backup,
                node,
                was: Some(expected_content),
                what: Removal::File,
            });
            return Ok(());
        }

        let saved = saved.node.id;
        let copy =
            local::conflict_copy_location(self.store.catalog(), &original, self.options.label)?;
        self.steps.push(OutboxStep::Rename {
            node: saved,
            from: original.clone(),
            to: copy.clone(),
            over: None,
        });
        self.conflict = Some(Conflict {
            ours: saved,
            kind: ConflictKind::BothKept { theirs: node },
            at: self.options.at,
        });
        self.moved = Some((saved, original, copy));
        // This needs an entry of its own, because an entry's preconditions are checked up front.
        self.appended.push(move_back);
        Ok(())
    }

    /// Reports the file that this device has saved at `at`, a name that another client has removed.
    ///
    /// For example, the phone renames `a` to `b` while an editor on the laptop replaces `a`. Both
    /// files stay, and nobody would notice that `b` lacks the edit.
    fn keep_saved_file(&mut self, at: &Location) -> Result<()> {
        if let Some(saved) = local::local_entry(self.store.catalog(), at)?
            && saved.is_file()
        {
            self.kept.push(saved.id);
        }
        Ok(())
    }

    /// Returns true if an entry after the rejected one changes the name `at`.
    fn is_name_used_later(&self, at: &Location) -> Result<bool> {
        let mut number = self.entry_number;
        loop {
            let page = self.store.queued(number + 1, PAGE_SIZE)?;
            let Some(last) = page.last() else {
                return Ok(false);
            };

            let mut steps = page.iter().flat_map(|entry| &entry.steps);
            if steps.any(|step| step.touched().names.contains(at)) {
                return Ok(true);
            }
            number = last.number;
        }
    }

    /// Returns the name that `node` left for the name `backup`, if another file has replaced it.
    fn name_before_save(
        &self,
        node: NodeId,
        (folder, backup): &Location,
    ) -> Result<Option<Location>> {
        let catalog = self.store.catalog();
        if local::local_node(catalog, *folder)?.is_none_or(|folder| folder.nlink == 0) {
            return Ok(None);
        }

        for entry in entries(catalog, *folder) {
            let entry = entry?;
            if !entry.node.is_file() || !is_backup_name(backup, &entry.name) {
                continue;
            }

            let at = (*folder, entry.name);
            for former in paginate(|last| catalog.former_names(&at, last, PAGE_SIZE)) {
                if former?.node == node {
                    return Ok(Some(at.clone()));
                }
            }
        }
        Ok(None)
    }

    /// Resolves an [`OutboxStep::Exchange`]. Drops it unless the server has deleted a side.
    pub(super) fn resolve_exchange(
        &mut self,
        a: &(Location, NodeId),
        b: &(Location, NodeId),
        remote: &mut ServerState,
    ) -> Result<()> {
        // A surviving node goes first, because that frees its name.
        let (first, second) = if remote.exists(a.1) { (a, b) } else { (b, a) };
        if remote.exists(second.1) {
            return Ok(());
        }

        let (from, node) = first.clone();
        if !remote.exists(node) {
            self.restore_at(node, &second.0)?;
        } else if let Some(to) = self.find_location(node, second.0.clone(), remote)? {
            self.steps.push(OutboxStep::Rename {
                node,
                from,
                to,
                over: None,
            });
        }
        self.restore_at(second.1, &first.0)
    }

    /// Resolves an [`OutboxStep::Rename`]. Drops it if the server has moved the node elsewhere.
    pub(super) fn resolve_rename(
        &mut self,
        step: &OutboxStep,
        remote: &mut ServerState,
    ) -> Result<()> {
        let OutboxStep::Rename {
            node,
            from,
            to,
            over,
        } = step
        else {
            return Ok(());
        };
        let node = *node;
        let occupant = remote.lookup(to);
        let rename_to = |to| OutboxStep::Rename {
            node,
            from: from.clone(),
            to,
            over: None,
        };
        let is_expected_file = |(id, expected_content): &(NodeId, Option<ManifestRoot>)| {
            occupant == Some(*id)
                && remote.node(*id).is_some_and(|node| !node.is_folder())
                && expected_content
                    .as_ref()
                    .is_none_or(|expected_content| remote.has_content(*id, expected_content))
        };

        if remote.lookup(from).is_none() && is_backup_name(&to.1, &from.1) {
            self.keep_saved_file(from)?;
        }
        if !remote.exists(node) {
            if was_carried(self.store.catalog(), node, to)? {
                return Ok(());
            }
            if let Some(over) = over
                && is_expected_file(over)
            {
                let (node, was) = over.clone();
                self.steps.push(OutboxStep::Unlink {
                    at: to.clone(),
                    node,
                    was,
                    what: Removal::File,
                });
            }
            return self.restore_at(node, to);
        }
        if remote.lookup(from) != Some(node) || occupant == Some(node) {
            return Ok(());
        }
        if !remote.exists(from.0) {
            // The old name is in a deleted folder, but the file has another hard link.
            self.steps.push(OutboxStep::Link {
                node,
                at: to.clone(),
            });
            return Ok(());
        }

        let parent_exists = remote.exists(to.0);
        match over {
            // The cause of the rejection was an earlier step, which restores the new folder.
            None if occupant.is_none() && parent_exists && !self.steps.is_empty() => {
                self.steps.push(step.clone())
            }
            None if occupant.is_none() && parent_exists => {
                // The server rejected the rename although the name is free. The move must be
                // impossible, such as moving a folder into itself, so drop the step.
            }
            Some(over) if is_expected_file(over) => {
                // The file to replace is as expected, so this move must be impossible too. Drop it.
            }
            // The file to replace is gone, so a plain rename is enough.
            Some(_) if occupant.is_none() && parent_exists => {
                self.keep_saved_file(to)?;
                self.steps.push(rename_to(to.clone()));
            }
            // Keep the server's identical file, just as when a create of that name is rejected.
            // A shared file stays, because its link would pass to the next file with its old name.
            _ if equivalent::is_rename_onto_identical(self.store, step, remote)?
                && self.origin.linked(&[node])?.is_empty() =>
            {
                let expected_content = remote.node(node).and_then(Node::manifest_root).cloned();
                let at = from.clone();
                self.steps.push(OutboxStep::Unlink {
                    at,
                    node,
                    was: expected_content,
                    what: Removal::File,
                });
            }
            _ => {
                if let Some(to) = self.find_location(node, to.clone(), remote)? {
                    self.steps.push(rename_to(to));
                }
            }
        }
        Ok(())
    }
}
