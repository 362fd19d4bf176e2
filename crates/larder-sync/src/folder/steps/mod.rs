//! Executes a sync plan.
//!
//! The order is: renames that free up a path, then new folders and other renames, then file copies,
//! and finally deletions. As an exception, files that are hard-linked on the server are deleted
//! before the copies. `intents` determines which steps an interrupted run completed.

mod intents;

pub(super) use intents::ServerChange;

use super::displaced::local_arrivals;
use super::entry::{LocalEntry, is_known_id};
use super::in_use::Treatment;
use super::journal::{JournalRecord, PendingStep, StepKind};
use super::root::LocalRoot;
use super::round::Round;
use super::summary::is_server_failure;
use super::writer::{node_name, not_a_save, parked_node};
use crate::outbox::mark_revived_step;
use larder_core::{
    Error, ErrorKind, Location, NameChange, NodeId, OutboxStep, Removal, Result, Timestamp,
};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, parent};
use larder_policy::folder_sync::{
    Attributes, ChangeToken, CommonState, Item, ItemContent, ItemId, LocalMark, Row, SideState,
    SyncAction, SyncPlan, TreePath,
};
use larder_store::catalog::record_keys::REMOVED_XATTR;
use std::collections::{HashMap, HashSet};

/// The server's folders that are created in this round.
type CreatedFolders = HashMap<TreePath, NodeId>;

impl Round<'_> {
    /// Executes a plan.
    pub(super) fn execute(&self, plan: SyncPlan) -> Result<()> {
        let mut records = Vec::new();
        let mut creates_and_renames = Vec::new();
        // These two are indexed by the `Side` that changes: local first, then remote.
        let mut copies = [Vec::new(), Vec::new()];
        let mut deletions = [Vec::new(), Vec::new()];
        self.record_survivors(&plan.actions)?;
        for action in plan.actions {
            match action {
                SyncAction::Adopt(path) => {
                    if let Some(record) = self.adoption_record(path) {
                        records.push(record);
                    }
                }
                SyncAction::Forget(path) => records.push(JournalRecord::Forgotten(path)),
                SyncAction::SetAside { path, to } => {
                    let Some(database) = self.databases.with_treatment(&path, Treatment::SetAside)
                    else {
                        self.set_aside(&path, &to)?;
                        continue;
                    };
                    if let Err(error) = self.set_database_aside(database, &to) {
                        self.tracker.record_failure(&path, error)?;
                    }
                }
                SyncAction::MakeFolder(..) | SyncAction::Rename { .. } => {
                    creates_and_renames.push(action)
                }
                SyncAction::Copy(side, path) => copies[side as usize].push(path),
                SyncAction::Delete(side, path) => deletions[side as usize].push(path),
            }
        }

        self.record(records)?;
        self.mark_revived(&creates_and_renames, &deletions[Side::Remote as usize])?;
        self.create_and_rename(creates_and_renames)?;

        for side in Side::BOTH {
            // The policy has decided these conflicts, so they are reported, but not listed.
            for path in &copies[side as usize] {
                if plan.conflicts.contains(path) {
                    self.report_conflict(path);
                }
            }

            let size = |path: &TreePath| {
                self.rows[path]
                    .content(side.other())
                    .map_or(0, ItemContent::size_bytes)
            };
            let sizes = copies[side as usize].iter().map(size);
            self.tracker
                .add_planned_bytes(sizes.fold(0, u64::saturating_add));
        }

        let [local_deletions, remote_deletions] = deletions;
        // Delete hard links first. Otherwise a change made through another link would look like a
        // change to the deleted item.
        let is_linked = |path: &TreePath| {
            self.rows[path]
                .remote_item()
                .is_some_and(|item| item.has_hard_links)
        };
        let (hard_link_deletions, other_remote_deletions): (Vec<_>, Vec<_>) =
            remote_deletions.into_iter().partition(is_linked);
        self.delete_remote(hard_link_deletions)?;

        let [to_receive, to_send] = copies;
        // A copy means that the last synced item was replaced on the source side, which is recorded
        // in the same way as a deletion on that side.
        self.record_gone(Side::Remote, &to_receive)?;
        self.record_gone(Side::Local, &to_send)?;
        let sent = self.send(to_send);
        // A time window may hold only the uploads.
        if sent.as_ref().err().is_none_or(Error::is_held) {
            self.receive(to_receive)?;
        }
        sent?;

        if self.tracker.take_interruption() {
            // The next round decides which deletions may overtake the paused file.
            return Ok(());
        }
        self.delete_remote(other_remote_deletions)?;
        self.delete_local(local_deletions)
    }

    fn adoption_record(&self, path: TreePath) -> Option<JournalRecord> {
        let synced = self.rows[&path].adopted()?;
        Some(JournalRecord::Synced(path, synced))
    }

    /// Marks the locally deleted folders that lose contents on the server, but that come back
    /// because another client has changed something inside.
    fn mark_revived(&self, actions: &[SyncAction], remote_deletions: &[TreePath]) -> Result<()> {
        let emptied: HashSet<&[u8]> = remote_deletions
            .iter()
            .flat_map(|path| ancestors(path))
            .collect();
        let mut entries = Vec::new();
        for action in actions {
            if let SyncAction::MakeFolder(Side::Local, path) = action
                && emptied.contains(&path[..])
                && let Some(folder) = self.rows[path].remote_item()
            {
                let step = mark_revived_step(NodeId(folder.id.number), (self.now)());
                entries.push(self.writer.entry(vec![step]));
            }
        }

        match self.writer.commit(&entries) {
            Err(error) if is_server_failure(&error) => Err(error),
            // The deletions report other errors, such as a missing permission.
            _ => Ok(()),
        }
    }

    /// Creates folders and renames items, preserving the order of `actions` on each side.
    fn create_and_rename(&self, actions: Vec<SyncAction>) -> Result<()> {
        let mut created = CreatedFolders::new();
        let mut changes = Vec::new();
        for action in &actions {
            let (path, planned) = match action {
                SyncAction::MakeFolder(Side::Remote, path) => {
                    (path, self.remote_mkdir(path, &mut created))
                }
                SyncAction::Rename {
                    on: Side::Remote,
                    base_path,
                    to,
                    ..
                } => (to, self.remote_rename(base_path, to, &mut created)),
                _ => continue,
            };
            match planned {
                Ok(Some(change)) => changes.push(change),
                Ok(None) => {}
                Err(error) => self.tracker.record_failure(path, error)?,
            }
        }

        self.commit_remote(changes)?;
        self.create_and_rename_local(actions)
    }

    fn create_and_rename_local(&self, actions: Vec<SyncAction>) -> Result<()> {
        let mut changed_paths: HashSet<TreePath> = HashSet::new();
        let intents: Vec<JournalRecord> = actions
            .iter()
            .filter_map(|action| self.rename_intent(action))
            .collect();
        // The final commit ends every intent, whether or not its rename succeeds.
        let ended = intents.iter().filter_map(|record| match record {
            JournalRecord::Begun(path, _) => Some(JournalRecord::Ended(path.clone())),
            _ => None,
        });
        let mut records: Vec<JournalRecord> = ended.collect();
        self.record(intents)?;

        for action in actions {
            let has_folder =
                |path: &[u8]| changed_paths.contains(parent(path)) || self.has_local_parent(path);
            match action {
                SyncAction::MakeFolder(Side::Local, path) if has_folder(&path) => {
                    match self.make_local_folder(&path) {
                        Ok(created) => {
                            self.tracker.update(|summary| summary.received += 1);
                            records.extend(created);
                            changed_paths.insert(path);
                        }
                        Err(error) => self.tracker.record_failure(&path, error)?,
                    }
                }
                SyncAction::Rename {
                    on: Side::Local,
                    base_path,
                    from,
                    to,
                } if has_folder(&to) => {
                    // If the rename fails, the item is copied instead.
                    if let Ok(renamed) = self.rename_local(&base_path, &from, &to) {
                        self.tracker.update(|summary| summary.renamed += 1);
                        records.extend(renamed);
                        changed_paths.extend([from, to]);
                    }
                }
                _ => {}
            }
        }

        self.root
            .sync_names(changed_paths.iter())
            .map_err(|e| LocalRoot::io_error(b"the folder", e))?;
        self.record(records)
    }

    /// Returns the intent record for a local rename. Returns `None` if the new name already exists.
    /// On a case-insensitive file system that may be the item itself, which is then renamed through
    /// an intermediate name.
    fn rename_intent(&self, action: &SyncAction) -> Option<JournalRecord> {
        let SyncAction::Rename {
            on: Side::Local,
            base_path,
            from,
            to,
        } = action
        else {
            return None;
        };
        let id = self.rows[base_path].base.as_ref()?.local.id;
        let folder = self.root.folder_id(parent(from)).ok()?;
        if from == to || self.root.entry(to).and_then(|entry| entry.stat()).is_ok() {
            return None;
        }

        let step = PendingStep {
            kind: StepKind::Place {
                id,
                from: from.clone(),
                folder,
                replaces: None,
                boot_id: self.boot_id.to_owned(),
            },
            on_completion: vec![JournalRecord::Moved {
                from: base_path.clone(),
                to: to.clone(),
            }],
        };
        Some(JournalRecord::Begun(to.clone(), step))
    }

    /// Returns the server location of `path`, or `None` if its parent folder does not exist there
    /// yet.
    fn location(&self, path: &[u8], created: &CreatedFolders) -> Result<Option<Location>> {
        match self.remote_folder(parent(path), created) {
            Some(folder) => Ok(Some((folder, node_name(path)?))),
            None => Ok(None),
        }
    }

    /// Returns the change that creates a folder on the server.
    fn remote_mkdir(
        &self,
        path: &TreePath,
        created: &mut CreatedFolders,
    ) -> Result<Option<ServerChange>> {
        let Some(at) = self.location(path, created)? else {
            return Ok(None);
        };

        let row = &self.rows[path];
        let found = self
            .root
            .entry(path)
            .and_then(|entry| entry.stat())
            .map_err(|e| LocalRoot::io_error(path, e))?;
        let attributes = Attributes {
            mtime: found.mtime,
            ..row.wanted_attributes(Side::Remote)
        };
        let mut remote = Item {
            id: ItemId::default(),
            content: ItemContent::Folder,
            attributes,
            has_hard_links: false,
        };

        let (node, step) = self.writer.create(at, &remote)?;
        self.record_new_folder_time(node, found.mtime);
        created.insert(path.clone(), node);

        remote.id = ItemId {
            number: node.0,
            generation: self.writer.now.0,
        };
        // A folder's mtime is not part of its common state. The `Times` record below stores it.
        remote.attributes.mtime = Timestamp::default();
        let synced = CommonState {
            local_mark: row.local_mark(),
            ..CommonState::new(row.local_change_token().unwrap_or_default(), remote)
        };
        let mut on_success = vec![JournalRecord::Synced(path.clone(), synced)];
        if let Some(times) = self.journal.lock().times(node) {
            on_success.push(JournalRecord::Times(node, times));
        }
        Ok(Some(ServerChange {
            path: path.clone(),
            entry: self.writer.entry(vec![step]),
            on_success,
        }))
    }

    /// Returns the change that renames an item on the server.
    fn remote_rename(
        &self,
        base_path: &TreePath,
        to: &TreePath,
        created: &mut CreatedFolders,
    ) -> Result<Option<ServerChange>> {
        let from = self.location(base_path, created)?;
        let at = self.location(to, created)?;
        let item = self.rows[base_path].remote_item();
        let (Some(from), Some(at), Some(item)) = (from, at, item) else {
            return Ok(None);
        };

        let node = NodeId(item.id.number);
        if item.content.is_folder() {
            created.insert(to.clone(), node);
        }

        let over = self.rows.get(to).and_then(Row::replaced_file);
        let entry = self.writer.entry(vec![OutboxStep::Rename {
            node,
            from,
            to: at,
            over: over.map(|(id, content)| (NodeId(id.number), Some(content.clone()))),
        }]);
        let on_success = vec![JournalRecord::Moved {
            from: base_path.clone(),
            to: to.clone(),
        }];
        Ok(Some(ServerChange {
            path: to.clone(),
            entry,
            on_success,
        }))
    }

    /// Deletes files and empty folders on the server.
    fn delete_remote(&self, paths: Vec<TreePath>) -> Result<()> {
        if paths.is_empty() {
            return Ok(());
        }
        self.record_gone(Side::Local, &paths)?;
        self.remember_linked(&paths)?;

        let arrivals = local_arrivals(self.rows);
        let mut changes = Vec::new();
        for path in paths {
            let Some(item) = self.rows[&path].remote_item() else {
                continue;
            };
            let Some(at) = self.location(&path, &CreatedFolders::new())? else {
                continue;
            };

            let (expected_content, removal) = match &item.content {
                ItemContent::File(manifest_root) => (Some(manifest_root.clone()), Removal::File),
                ItemContent::Folder => (None, Removal::Folder),
                ItemContent::Symlink(_) | ItemContent::Unread(_) => (None, Removal::File),
            };
            let node = NodeId(item.id.number);
            let mut entry = self.writer.entry(vec![OutboxStep::Unlink {
                at,
                node,
                was: expected_content,
                what: removal,
            }]);

            // A move that could not be sent as a rename ends in a deletion, but begins no save.
            if let Some(base) = &self.rows[&path].base
                && arrivals.is_renamed(base.local.id, &path)
            {
                entry.name_changes.push(not_a_save(node));
            } else if let Some(timing) = self.absences.lock().timing(node) {
                entry.name_changes.push(NameChange { node, timing });
            }
            changes.push(ServerChange {
                entry,
                on_success: vec![JournalRecord::Forgotten(path.clone())],
                path,
            });
        }
        self.commit_remote(changes)
    }

    /// Records that the items of the common state are gone on `side`, before propagating that to
    /// the other side. If this run is interrupted and the user restores one of the items, the next
    /// run keeps it.
    fn record_gone(&self, side: Side, paths: &[TreePath]) -> Result<()> {
        let mut records = Vec::new();
        let journal = self.journal.lock();
        for path in paths {
            let Some(base) = journal.synced(path) else {
                continue;
            };
            let row = &self.rows[path];
            // The item is still there, and only its attributes differ.
            if let SideState::Present(item) = row.state(side)
                && item.id == base.id(side)
                && item.content == base.remote.content
            {
                continue;
            }

            let mut gone = base.clone().mark_gone(side);
            if side == Side::Local
                && let SideState::Present(occupant) = &row.local
                && !occupant.content.is_folder()
                && gone.local_mark != Some(LocalMark::KeptOnServer)
            {
                // Remember the ctime of any item that has replaced the old one. As long as that
                // ctime is unchanged, the user has not restored the old item.
                gone.local_mark = Some(LocalMark::Gone {
                    occupant_ctime: Some(row.change_token.ctime),
                });
            }
            // Avoid duplicate records. A folder with excluded contents is never deleted, so it
            // comes up in every round.
            if gone != *base {
                records.push(JournalRecord::Synced(path.clone(), gone));
            }
        }
        drop(journal);
        self.record(records)
    }

    /// Commits changes on the server and adds them to the summary.
    fn commit_remote(&self, changes: Vec<ServerChange>) -> Result<()> {
        let outcomes = match self.commit(&changes) {
            Ok(outcomes) => outcomes,
            Err(error) if error.is_held() => return Err(error),
            // The error applies to the whole batch, for example a missing permission.
            Err(error) => {
                for change in &changes {
                    self.handle_rejection(change, Error::new(error.kind(), error.to_string()))?;
                }
                return Ok(());
            }
        };

        let mut kept_folders = Vec::new();
        for (change, outcome) in changes.iter().zip(outcomes) {
            if let (Ok(()), [OutboxStep::Unlink { node, .. }]) = (&outcome, &change.entry.steps[..])
            {
                self.absences.lock().forget(*node);
            }

            match outcome {
                Ok(())
                    if change
                        .entry
                        .steps
                        .iter()
                        .any(|step| parked_node(step).is_some()) => {}
                // The first record shows what kind of change this was.
                Ok(()) => self.tracker.update(|summary| match change.on_success[0] {
                    JournalRecord::Moved { .. } => summary.renamed += 1,
                    JournalRecord::Forgotten(_) => summary.deleted += 1,
                    _ => summary.sent += 1,
                }),
                // A deleted folder is kept if it still contains excluded items.
                Err(error) if error.kind() == ErrorKind::NotEmpty => {
                    let row = &self.rows[&change.path];
                    if row.base.is_some()
                        && matches!(change.on_success[0], JournalRecord::Forgotten(_))
                    {
                        kept_folders.push(&change.path);
                    }
                    // A file that has taken the folder's name cannot be sent.
                    if row.local != SideState::Gone {
                        self.handle_rejection(change, error)?;
                    }
                }
                Err(error) => self.handle_rejection(change, error)?,
            }
        }
        self.end_links(kept_folders)
    }

    /// Ends the share links of locally deleted folders that stay on the server. Such a folder comes
    /// up in every round, but only once loses its links, because people may share it again.
    fn end_links(&self, kept_folders: Vec<&TreePath>) -> Result<()> {
        let mut changes = Vec::new();
        for path in kept_folders {
            let Some(mut base) = self.journal.lock().synced(path).cloned() else {
                continue;
            };
            if base.local_mark == Some(LocalMark::KeptOnServer) {
                continue;
            }

            base.local_mark = Some(LocalMark::KeptOnServer);
            let step = OutboxStep::Xattr {
                node: NodeId(base.remote.id.number),
                name: REMOVED_XATTR.to_vec(),
                value: Some((self.now)().0.to_be_bytes().to_vec()),
            };
            changes.push(ServerChange {
                path: path.clone(),
                entry: self.writer.entry(vec![step]),
                on_success: vec![JournalRecord::Synced(path.clone(), base)],
            });
        }
        if changes.is_empty() {
            return Ok(());
        }

        for (change, outcome) in changes.iter().zip(self.commit(&changes)?) {
            if let Err(error) = outcome {
                self.tracker.record_failure(&change.path, error)?;
            }
        }
        Ok(())
    }

    /// Handles a change that the server rejected. A failed rename falls back to a copy.
    fn handle_rejection(&self, change: &ServerChange, error: Error) -> Result<()> {
        let is_rename = matches!(change.on_success[..], [JournalRecord::Moved { .. }]);
        if is_rename && !is_server_failure(&error) {
            return Ok(());
        }
        self.tracker.record_failure(&change.path, error)
    }

    fn make_local_folder(&self, path: &TreePath) -> Result<Vec<JournalRecord>> {
        let io_error = |e| LocalRoot::io_error(path, e);
        let row = &self.rows[path];
        let remote = row
            .remote_item()
            .ok_or_else(|| Error::conflict("it changed during the sync"))?;
        let wanted = row.wanted_attributes(Side::Local);

        // If the run stops here, the new folder must not look like the user's replacement.
        let base = self.journal.lock().synced(path).cloned();
        if let Some(mut base) = base
            && is_known_id(base.local.id)
        {
            base.local.id = ItemId::default();
            self.record(vec![JournalRecord::Synced(path.clone(), base)])?;
        }

        // Create the folder with its final permissions, so that it is never too permissive, even if
        // the run stops here.
        let create = || self.create_new(path, |entry| entry.make_folder(wanted.mode));
        let entry = self.root.preserving_times([path], create)?;
        entry.set_attributes(&wanted).map_err(io_error)?;
        let times = self.apply_local_time(&entry, NodeId(remote.id.number));
        let local = entry.stat().map_err(io_error)?.change_token;

        let created = JournalRecord::Synced(path.clone(), CommonState::new(local, remote.clone()));
        Ok(times.into_iter().chain([created]).collect())
    }

    /// Renames a local item to match a rename on the server. If `from` equals `to`, the item
    /// already has the right path, and only the journal needs updating.
    fn rename_local(
        &self,
        base_path: &TreePath,
        from: &TreePath,
        to: &TreePath,
    ) -> Result<Vec<JournalRecord>> {
        let mut records = vec![JournalRecord::Moved {
            from: base_path.clone(),
            to: to.clone(),
        }];
        if from == to {
            return Ok(records);
        }
        let Some(base) = &self.rows[base_path].base else {
            return Ok(records);
        };

        let io_error = |e| LocalRoot::io_error(to, e);
        let entry = self.root.entry(from).map_err(io_error)?;
        let found = entry.stat().map_err(io_error)?;
        let before = found.change_token;
        if before.id != base.local.id {
            return Err(Error::conflict("it changed during the sync"));
        }

        let rename = |new_entry: &LocalEntry| {
            // On a case-insensitive file system, both names may refer to the same item.
            let is_same = !found.is_linked && new_entry.stat().is_ok_and(|other| other == found);
            if is_same {
                entry.respell(new_entry)
            } else {
                entry.rename(new_entry)
            }
        };
        let new_entry = self
            .root
            .preserving_times([from, to], || self.create_new(to, rename))?;

        let after = new_entry.stat().map_err(io_error)?.change_token;
        // Record the new ctime only if the item is otherwise untouched, so that the next round
        // still detects a real change. An item that is marked as gone needs the new ctime too, or
        // it would look as if the user had restored it.
        let ctime = after.ctime;
        let mut synced = base.clone();
        let recorded_ctime = match &mut synced.local_mark {
            None => Some(&mut synced.local.ctime),
            Some(LocalMark::Gone { occupant_ctime }) => occupant_ctime.as_mut(),
            Some(LocalMark::CompareAgain | LocalMark::KeptOnServer) => None,
        };
        let expected = ChangeToken { ctime, ..before };
        if let Some(recorded_ctime) = recorded_ctime
            && *recorded_ctime == before.ctime
            && after == expected
        {
            *recorded_ctime = ctime;
            records.push(JournalRecord::Synced(to.clone(), synced));
        }
        Ok(records)
    }

    /// Moves local files into the trash, and removes empty folders.
    fn delete_local(&self, paths: Vec<TreePath>) -> Result<()> {
        self.record_gone(Side::Remote, &paths)?;
        let mut deleted = Vec::new();
        for path in paths {
            let row = &self.rows[&path];
            let outcome = self
                .root
                .preserving_times([&path], || self.delete_local_item(&path));
            match outcome {
                Ok(()) => deleted.push(path),
                // Keep the folder, because it still contains excluded items.
                Err(error)
                    if error.kind() == ErrorKind::NotEmpty && row.remote == SideState::Gone => {}
                Err(error) => self.tracker.record_failure(&path, error)?,
            }
        }

        self.root
            .sync_names(deleted.iter())
            .map_err(|e| LocalRoot::io_error(b"the folder", e))?;
        self.tracker
            .update(|summary| summary.deleted += deleted.len() as u64);
        self.record(deleted.into_iter().map(JournalRecord::Forgotten).collect())
    }

    fn delete_local_item(&self, path: &TreePath) -> Result<()> {
        let row = &self.rows[path];
        let io_error = |e| LocalRoot::io_error(path, e);
        let entry = self.root.entry(path).map_err(io_error)?;
        if row.content(Side::Local).is_some_and(ItemContent::is_folder) {
            return entry.remove_folder().map_err(io_error);
        }

        let change_token = row.local_change_token().unwrap_or_default();
        self.root.check_unchanged(&entry, row)?;
        let old = self.root.trash_entry(path).map_err(io_error)?;
        entry
            .rename_if_unchanged(&old, &change_token)
            .map_err(io_error)?;
        self.root.record_rename(&change_token, &old);
        Ok(())
    }
}
