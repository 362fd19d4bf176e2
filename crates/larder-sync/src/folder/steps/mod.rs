//! Carries out the steps of a plan: first renames that free a path, then new folders and other renames, then
//! files, and deletions last. Only files that have other names at the server are deleted before that. `begun`
//! finds out which steps an interrupted run has done.

mod begun;

pub(super) use begun::Change;

use super::entry::LocalEntry;
use super::filter::is_ignore_file;
use super::journal::{BegunStep, JournalRecord, StepKind};
use super::root::Root;
use super::round::Round;
use super::summary::concerns_server;
use super::writer::node_name;
use larder_core::{Error, ErrorKind, Location, NodeId, OutboxStep, Removal, Result, Timestamp};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::parent;
use larder_policy::folder_sync::{
    Attributes, Item, ItemContent, ItemId, SideState, Stamp, SyncAction, SyncPlan, Synced, TreePath,
};
use std::collections::{HashMap, HashSet};

/// The server's folders that are created in this round.
type Made = HashMap<TreePath, NodeId>;

impl Round<'_> {
    /// Carries out a plan.
    pub(super) fn carry_out(&self, plan: SyncPlan) -> Result<()> {
        let mut records = Vec::new();
        let mut arranged = Vec::new();
        let mut copies = [Vec::new(), Vec::new()];
        let mut deletions = [Vec::new(), Vec::new()];
        for action in plan.actions {
            match action {
                SyncAction::Adopt(path) => records.extend(self.adopted(path)),
                SyncAction::Forget(path) => records.push(JournalRecord::Forgotten(path)),
                SyncAction::SetAside { path, to } => self.set_aside(&path, &to)?,
                SyncAction::MakeFolder(..) | SyncAction::Rename { .. } => arranged.push(action),
                SyncAction::Copy(on, path) => copies[on as usize].push(path),
                SyncAction::Delete(on, path) => deletions[on as usize].push(path),
            }
        }
        self.note(records)?;
        self.arrange(arranged)?;
        for side in Side::BOTH {
            self.note_conflicts(side, &copies[side as usize], &plan.conflicts)?;
            let size =
                |path: &TreePath| self.rows[path].content(side.other()).map_or(0, ItemContent::size_bytes);
            self.tally.plan_bytes(copies[side as usize].iter().map(size).fold(0, u64::saturating_add));
        }
        let [local, remote] = deletions;
        // These come first: a change of the file under another name would count as one of the deleted item.
        let is_linked = |path: &TreePath| self.rows[path].remote_item().is_some_and(|item| item.is_linked);
        let (linked, remote): (Vec<_>, Vec<_>) = remote.into_iter().partition(is_linked);
        self.delete_remote(linked)?;
        let [received, sent] = copies;
        self.note_gone(Side::Remote, &received)?;
        self.note_gone(Side::Local, &sent)?;
        self.send(sent)?;
        self.receive(received)?;
        self.delete_remote(remote)?;
        self.delete_local(local)
    }

    fn adopted(&self, path: TreePath) -> Option<JournalRecord> {
        let row = &self.rows[&path];
        let local = row.local_stamp()?;
        let remote = row.remote_item()?.clone();
        Some(JournalRecord::Synced(path, Synced { local, remote }))
    }

    /// Creates folders and renames items, in this order on each side.
    fn arrange(&self, actions: Vec<SyncAction>) -> Result<()> {
        let mut made = Made::new();
        let mut changes = Vec::new();
        for action in &actions {
            let (path, planned) = match action {
                SyncAction::MakeFolder(Side::Remote, path) => (path, self.remote_folder_at(path, &mut made)),
                SyncAction::Rename { on: Side::Remote, was, to, .. } => {
                    (to, self.remote_rename(was, to, &mut made))
                }
                _ => continue,
            };
            match planned {
                Ok(change) => changes.extend(change),
                Err(error) => self.tally.failed(path, error)?,
            }
        }
        self.change_remote(changes)?;
        self.arrange_local(actions)
    }

    fn arrange_local(&self, actions: Vec<SyncAction>) -> Result<()> {
        let mut paths: HashSet<TreePath> = HashSet::new();
        let begun: Vec<JournalRecord> = actions.iter().filter_map(|action| self.renaming(action)).collect();
        let ended = begun.iter().filter_map(|record| match record {
            JournalRecord::Begun(path, _) => Some(JournalRecord::Ended(path.clone())),
            _ => None,
        });
        let mut records: Vec<JournalRecord> = ended.collect();
        self.note(begun)?;
        for action in actions {
            let has_folder = |path: &[u8]| paths.contains(parent(path)) || self.has_folder(path);
            match action {
                SyncAction::MakeFolder(Side::Local, path) if has_folder(&path) => {
                    match self.make_local_folder(&path) {
                        Ok(made) => {
                            self.tally.count(|summary| summary.received += 1);
                            records.extend(made);
                            paths.insert(path);
                        }
                        Err(error) => self.tally.failed(&path, error)?,
                    }
                }
                SyncAction::Rename { on: Side::Local, was, from, to } if has_folder(&to) => {
                    // An item that cannot be renamed is copied.
                    if let Ok(renamed) = self.rename_local(&was, &from, &to) {
                        self.tally.count(|summary| summary.renamed += 1);
                        records.extend(renamed);
                        paths.extend([from, to]);
                    }
                }
                _ => {}
            }
        }
        self.root.sync_names(paths.iter()).map_err(|e| Root::failed(b"the folder", e))?;
        self.note(records)
    }

    /// Returns the record that a local item is about to be renamed. `None` if the new name leads to
    /// something: on a disk that ignores case, that may be the item itself, which has a third name in
    /// between.
    fn renaming(&self, action: &SyncAction) -> Option<JournalRecord> {
        let SyncAction::Rename { on: Side::Local, was, from, to } = action else { return None };
        let is_taken = || self.root.entry(to).and_then(|new| new.find()).is_ok();
        let id = self.rows[was].base.as_ref()?.local.id;
        let folder = self.root.folder_id(parent(from)).ok()?;
        let boot = self.boot.to_owned();
        let kind = StepKind::Place { id, from: from.clone(), folder, over: None, boot };
        let then = vec![JournalRecord::Moved { from: was.clone(), to: to.clone() }];
        (from != to && !is_taken()).then(|| JournalRecord::Begun(to.clone(), BegunStep { kind, then }))
    }

    /// Returns where `path` is at the server; `None` if its folder is not there yet.
    fn location(&self, path: &[u8], made: &Made) -> Result<Option<Location>> {
        let folder = self.remote_folder(parent(path), made);
        folder.map(|folder| Ok((folder, node_name(path)?))).transpose()
    }

    /// Returns the change that creates a folder at the server.
    fn remote_folder_at(&self, path: &TreePath, made: &mut Made) -> Result<Option<Change>> {
        let Some(at) = self.location(path, made)? else { return Ok(None) };
        let row = &self.rows[path];
        let found =
            self.root.entry(path).and_then(|place| place.find()).map_err(|e| Root::failed(path, e))?;
        let attributes = Attributes { mtime: found.mtime, ..row.wanted_attributes(Side::Remote) };
        let mut remote =
            Item { id: ItemId::default(), content: ItemContent::Folder, attributes, is_linked: false };
        let (node, step) = self.writer.create(at, &remote)?;
        self.expect_time(node, found.mtime);
        made.insert(path.clone(), node);
        remote.id = ItemId { number: node.0, born: self.writer.now };
        remote.attributes.mtime = Timestamp::default();
        let synced = Synced { local: row.local_stamp().unwrap_or_default(), remote };
        let times = self.journal.lock().times(node);
        let times = times.map(|times| JournalRecord::Times(node, times));
        let then = [JournalRecord::Synced(path.clone(), synced)].into_iter().chain(times).collect();
        Ok(Some(Change { path: path.clone(), entry: self.writer.entry(vec![step]), then }))
    }

    /// Returns the change that renames an item at the server.
    fn remote_rename(&self, was: &TreePath, to: &TreePath, made: &mut Made) -> Result<Option<Change>> {
        let locations = [self.location(was, made)?, self.location(to, made)?];
        let ([Some(from), Some(at)], Some(base)) = (locations, &self.rows[was].base) else { return Ok(None) };
        let node = NodeId(base.remote.id.number);
        if base.remote.content.is_folder() {
            made.insert(to.clone(), node);
        }
        let entry = self.writer.entry(vec![OutboxStep::Rename { node, from, to: at, over: None }]);
        let then = vec![JournalRecord::Moved { from: was.clone(), to: to.clone() }];
        Ok(Some(Change { path: to.clone(), entry, then }))
    }

    /// Deletes files and empty folders at the server.
    fn delete_remote(&self, paths: Vec<TreePath>) -> Result<()> {
        self.note_gone(Side::Local, &paths)?;
        let mut changes = Vec::new();
        for path in paths {
            let Some(item) = self.rows[&path].remote_item() else { continue };
            let Some(at) = self.location(&path, &Made::new())? else { continue };
            let (was, what) = match &item.content {
                ItemContent::File(head) => (Some(head.clone()), Removal::File),
                ItemContent::Folder => (None, Removal::Folder),
                ItemContent::Symlink(_) | ItemContent::Unread(_) => (None, Removal::File),
            };
            let node = NodeId(item.id.number);
            let entry = self.writer.entry(vec![OutboxStep::Unlink { at, node, was, what }]);
            changes.push(Change { entry, then: vec![JournalRecord::Forgotten(path.clone())], path });
        }
        self.change_remote(changes)
    }

    /// Records that the items of the common state are gone on `side`, before the other side follows. If this
    /// run is interrupted, and a user brings one of them back, the next run keeps it.
    fn note_gone(&self, side: Side, paths: &[TreePath]) -> Result<()> {
        let mut records = Vec::new();
        let journal = self.journal.lock();
        for path in paths {
            let Some(base) = journal.synced(path) else { continue };
            let row = &self.rows[path];
            let is_kept = |item: &Item| item.id == base.id(side) && item.content == base.remote.content;
            // Only its attributes differ.
            if matches!(row.now(side), SideState::Is(item) if is_kept(item)) {
                continue;
            }
            let mut gone = base.clone().gone_on(side);
            if side == Side::Local {
                gone.local.ctime = row.stamp.ctime;
            }
            // A folder in which something is left out stays, and is met again in each round.
            if gone != *base {
                records.push(JournalRecord::Synced(path.clone(), gone));
            }
        }
        drop(journal);
        self.note(records)
    }

    /// Makes changes at the server, and counts them.
    fn change_remote(&self, changes: Vec<Change>) -> Result<()> {
        let outcomes = match self.commit(&changes) {
            Ok(outcomes) => outcomes,
            // It concerns all of them, such as a missing permission.
            Err(error) => {
                let again = || Error::new(error.kind(), error.to_string());
                return changes.iter().try_for_each(|change| self.refuse(change, again()));
            }
        };
        for (change, outcome) in changes.iter().zip(outcomes) {
            match outcome {
                Ok(()) => self.tally.count(|summary| match change.then[0] {
                    JournalRecord::Moved { .. } => summary.renamed += 1,
                    JournalRecord::Forgotten(_) => summary.deleted += 1,
                    _ => summary.sent += 1,
                }),
                Err(error) => self.refuse(change, error)?,
            }
        }
        Ok(())
    }

    /// Handles a change that the server has refused. An item that cannot be renamed is copied. A deleted
    /// folder stays if it contains items that are left out.
    fn refuse(&self, change: &Change, error: Error) -> Result<()> {
        let is_rename = matches!(change.then[..], [JournalRecord::Moved { .. }]);
        let stays = error.kind() == ErrorKind::NotEmpty && self.rows[&change.path].local == SideState::Gone;
        if stays || (is_rename && !concerns_server(&error)) {
            return Ok(());
        }
        self.tally.failed(&change.path, error)
    }

    fn make_local_folder(&self, path: &TreePath) -> Result<Vec<JournalRecord>> {
        let failed = |e| Root::failed(path, e);
        let row = &self.rows[path];
        let remote = row.remote_item().ok_or_else(|| Error::conflict("it was changed meanwhile"))?;
        let wanted = row.wanted_attributes(Side::Local);
        // It is never open to more users, not even if the run ends before the next step.
        let make = || self.make_new(path, |place| place.make_folder(wanted.mode));
        let place = self.root.keep_times([path], make)?;
        place.set(&wanted).map_err(failed)?;
        let times = self.give_time(&place, NodeId(remote.id.number));
        let local = place.find().map_err(failed)?.stamp;
        let made = JournalRecord::Synced(path.clone(), Synced { local, remote: remote.clone() });
        Ok(times.into_iter().chain([made]).collect())
    }

    /// Renames a local item as the server did. If `from` equals `to`, it has the right path already.
    fn rename_local(&self, was: &TreePath, from: &TreePath, to: &TreePath) -> Result<Vec<JournalRecord>> {
        let mut records = vec![JournalRecord::Moved { from: was.clone(), to: to.clone() }];
        let Some(base) = self.rows[was].base.as_ref().filter(|_| from != to) else { return Ok(records) };
        if is_ignore_file(to) {
            return Err(Error::conflict("its patterns are checked when it is copied"));
        }
        let failed = |e| Root::failed(to, e);
        let place = self.root.entry(from).map_err(failed)?;
        let found = place.find().map_err(failed)?;
        let before = found.stamp;
        if before.id != base.local.id {
            return Err(Error::conflict("it was changed meanwhile"));
        }
        let rename = |new: &LocalEntry| {
            // On a disk that ignores case, both names may lead to it.
            let is_same = !found.is_linked && new.find().is_ok_and(|other| other == found);
            if is_same { place.respell(new) } else { place.rename(new) }
        };
        let new = self.root.keep_times([from, to], || self.make_new(to, rename))?;
        let local = new.find().map_err(failed)?.stamp;
        // The rename has changed its ctime. Otherwise the next round must find the difference.
        if before == base.local && local == (Stamp { ctime: local.ctime, ..before }) {
            records.push(JournalRecord::Synced(to.clone(), Synced { local, remote: base.remote.clone() }));
        }
        Ok(records)
    }

    /// Moves local files into the trash, and removes empty folders.
    fn delete_local(&self, paths: Vec<TreePath>) -> Result<()> {
        self.note_gone(Side::Remote, &paths)?;
        let mut deleted = Vec::new();
        for path in paths {
            let failed = |e| Root::failed(&path, e);
            let row = &self.rows[&path];
            let delete = || {
                let place = self.root.entry(&path).map_err(failed)?;
                if row.content(Side::Local).is_some_and(ItemContent::is_folder) {
                    return place.remove_folder().map_err(failed);
                }
                let stamp = row.local_stamp().unwrap_or_default();
                self.root.check(&place, &stamp)?;
                let old = self.root.place_in_trash(&path).map_err(failed)?;
                place.rename_expected(&old, &stamp).map_err(failed)?;
                self.root.note_renamed(&stamp, &old);
                Ok(())
            };
            match self.root.keep_times([&path], delete) {
                Ok(()) => deleted.push(path),
                // It stays, with the items in it that are left out.
                Err(error) if error.kind() == ErrorKind::NotEmpty && row.remote == SideState::Gone => {}
                Err(error) => self.tally.failed(&path, error)?,
            }
        }
        self.root.sync_names(deleted.iter()).map_err(|e| Root::failed(b"the folder", e))?;
        self.tally.count(|summary| summary.deleted += deleted.len() as u64);
        self.note(deleted.into_iter().map(JournalRecord::Forgotten).collect())
    }
}
