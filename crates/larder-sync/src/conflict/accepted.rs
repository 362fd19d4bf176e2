//! Finds the conflicts in entries that the server has accepted.
//!
//! Steps identify nodes by id, so they succeed even if the node has changed its meaning:
//!
//! - An editor such as Emacs saves by renaming `file` to `file~`, and keeps that backup. A
//!   concurrent edit ends up in the backup, where the next save would overwrite it.
//! - A folder that this device has moved may have been deleted, and have come back empty as the
//!   path to another device's change. It may also have outlived an `rm -r` that has emptied it.

use super::server_state::ServerState;
use super::{local, moved_folder, recover};
use crate::mirror::{Mirror, none_if_gone};
use crate::outbox::{FollowUp, is_backup_of};
use larder_core::{Location, Node, NodeWithXattrs, OutboxStep, QueuedEntry, Result, Timestamp};
use larder_device_proto::RemoteChange;
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_drive::was_carried;
use larder_store::catalog::record_keys::REVIVED_XATTR;
use std::collections::HashSet;
use std::sync::Weak;

/// The label for a backup that contains the edit of another client. Only the server knows whose.
const EDIT_LABEL: &str = "conflicting edit";

impl Mirror {
    /// Returns the changes that resolve the conflicts in the `accepted` entries. The mirror must
    /// not have stored the response yet, so that its nodes are still as the user saw them.
    pub(crate) fn follow_up(
        &self,
        accepted: &[QueuedEntry],
        changes: &[RemoteChange],
        at: Timestamp,
    ) -> Result<FollowUp> {
        let remote = ServerState::from_changes(changes);
        let mut follow_up = FollowUp::default();
        let mut resolved = HashSet::new();

        for step in accepted.iter().flat_map(|entry| &entry.steps) {
            let (OutboxStep::Content { node: id, .. } | OutboxStep::Rename { node: id, .. }) =
                *step
            else {
                continue;
            };
            let (Some(seen), Some(current)) =
                (local::local_node(self.local(), id)?, remote.node(id))
            else {
                continue;
            };
            if resolved.contains(&id) {
                continue;
            }
            if let OutboxStep::Rename { to, .. } = step
                && was_carried(self.local(), id, to)?
            {
                continue;
            }

            let kind = if self.came_back_empty(&seen, &remote)? {
                let steps = moved_folder::restore_steps(&self.store, &*self.origin, id)?;
                follow_up.steps.extend(steps);
                Some(ConflictKind::Deleted { project: None })
            } else if let Some(original) =
                self.name_of_hidden_edit(step, accepted, &seen, current)?
            {
                let backup = NodeWithXattrs::new(current.clone(), remote.xattrs_of(id).to_vec());
                let own_label = match (step, self.drive.get().and_then(Weak::upgrade)) {
                    (OutboxStep::Content { .. }, Some(drive)) => drive.conflict_label(),
                    _ => None,
                };
                let label = own_label.as_deref().unwrap_or(EDIT_LABEL);
                self.keep_hidden_edit(backup, original, label, &mut follow_up)?
            } else {
                None
            };

            if let Some(kind) = kind {
                resolved.insert(id);
                let records = self.record_conflict_ops(&Conflict { ours: id, kind, at })?;
                follow_up.records.extend(records);
            }
        }
        Ok(follow_up)
    }

    /// Returns true if a folder has come back without its contents since this device has `seen` it.
    fn came_back_empty(&self, seen: &Node, remote: &ServerState) -> Result<bool> {
        let xattrs = remote.xattrs_of(seen.id);
        let Some(revival) = xattrs.iter().find(|(name, _)| name == REVIVED_XATTR) else {
            return Ok(false);
        };
        let known = local::with_xattrs(self.local(), seen.clone())?.xattrs;
        Ok(seen.nlink > 0 && !known.contains(revival))
    }

    /// Returns the original name of a file that one side has edited and the other has moved aside.
    fn name_of_hidden_edit(
        &self,
        step: &OutboxStep,
        accepted: &[QueuedEntry],
        seen: &Node,
        current: &Node,
    ) -> Result<Option<Location>> {
        if let OutboxStep::Rename { from, .. } = step {
            if !is_backup_of(current, from) || seen.content == current.content {
                return Ok(None);
            }
            // Later steps explain the difference, or else find the edit by being rejected.
            let steps = accepted.iter().flat_map(|entry| &entry.steps);
            let sent = steps.filter(|step| step.touched().nodes.contains(&seen.id));
            let has_later_steps = self.store.pending_step_count(seen.id)? as usize > sent.count();
            return Ok((!has_later_steps).then(|| from.clone()));
        }

        let Some(name) = &seen.name else {
            return Ok(None);
        };
        let at = (seen.parent, name.clone());
        let is_hidden = is_backup_of(current, &at)
            && self.store.pending_name_step_count(seen.parent, name)? == 0;
        Ok(is_hidden.then_some(at))
    }

    /// Turns `backup` into a conflict copy of the file that has its `original` name. Returns `None`
    /// if there is no such file, because a person may have chosen a name such as `notes.old`. Only
    /// editors choose `notes~`, so the rest of that save is still to come.
    fn keep_hidden_edit(
        &self,
        backup: NodeWithXattrs,
        original: Location,
        label: &str,
        follow_up: &mut FollowUp,
    ) -> Result<Option<ConflictKind>> {
        let node = backup.node.id;
        let (parent, name) = original.clone();
        let from = local::location_of(self.local(), &backup.node)?;
        let kind = if let Some(saved) = local::local_entry(self.local(), &original)?
            && saved.id != node
        {
            ConflictKind::BothKept { theirs: saved.id }
        } else if let Some(saved) = none_if_gone(self.origin.lookup(parent, &name))?.flatten() {
            let theirs = saved.node.id;
            let node = Some(Box::new(saved));
            follow_up
                .changes
                .push(RemoteChange::Name { parent, name, node });
            ConflictKind::BothKept { theirs }
        } else if from.1.as_bytes().ends_with(b"~") {
            let old_path = recover::path(&local::last_known_path(self.local(), parent)?, &name);
            ConflictKind::Recovered { old_path }
        } else {
            return Ok(None);
        };

        follow_up.changes.push(RemoteChange::Name {
            parent,
            name: from.1.clone(),
            node: Some(Box::new(backup)),
        });
        let to = local::conflict_copy_location(self.local(), &original, label)?;
        follow_up.steps.push(OutboxStep::Rename {
            node,
            from,
            to,
            over: None,
        });
        Ok(Some(kind))
    }
}
