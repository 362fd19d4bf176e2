//! Treats the entries of a [desktop's trash](crate::desktop_trash) as deleted files: lists,
//! restores and expires them.
//!
//! An entry is still in the tree, so its [`Deleted`] holds its current location in the trash. For
//! the same reason, the changes of a device that has not heard of the deletion end up in the trash.
//! [`History::keep_later_work`] then takes the entry out again.

use super::deleted::DeletedEntry;
use super::restore::restore_actor;
use super::states::RestorePoint;
use crate::conflict::{CONFLICT_XATTR, Conflict, ConflictKind, SharedConflict};
use crate::desktop_trash::{
    ENTRY_FOLDERS, Origin, info_location, is_entry_folder, is_in_root_trash,
};
use crate::names::is_uid;
use crate::{Actor, Frontend, History};
use larder_core::{
    DAY_NS, DrivePath, Error, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing,
    stop,
};
use larder_store::catalog::{
    Cursor, Deleted, OutboxEntry, OutboxStep, PAGE_SIZE, Replace, Unlink, XattrMode, paginate,
    versions,
};
use larder_store::{CatalogChange, DirEntry, Durability, Expect, Op};
use std::collections::{BTreeMap, HashMap, HashSet};

/// Maximum number of trashes in a project, and in each of `.Trash` and `.Trashes`.
const MAX_TRASHES: usize = 1000;
/// The depth of the deepest folder that holds entries, `.Trash/UID/files`.
const MAX_TRASH_DEPTH: usize = 3;
/// How long an entry stays in the trash of a project without history, so that Undo still works.
const MIN_RETENTION_NS: i64 = DAY_NS;
/// Maximum number of names to try for an entry that comes back by itself.
const MAX_NUMBERED_NAMES: u32 = 1000;

/// Takes the folder that an entry came from and the time of its deletion, and returns a folder in
/// which no share link made since then shows the entry.
type ReturnFolderFn<'a> = &'a dyn Fn(NodeId, Timestamp) -> Result<NodeId>;

/// Finds the trash entry that a node is part of.
struct EntryFinder<'a> {
    history: History<'a>,
    /// The [`History::trash_folders`].
    folders: Vec<NodeId>,
    /// The results for the folders that were passed so far.
    known: HashMap<NodeId, Option<Node>>,
}

impl EntryFinder<'_> {
    fn entry_of(&mut self, id: NodeId) -> Result<Option<Node>> {
        let mut passed = Vec::new();
        let mut id = id;
        let entry = loop {
            if let Some(entry) = self.known.get(&id) {
                break entry.clone();
            }
            let Some(node) = existing(self.history.catalog().node(id))? else {
                break None;
            };
            if id == NodeId::ROOT || node.nlink == 0 {
                break None;
            }
            if node.is_folder() {
                passed.push(id);
            }
            if self.folders.contains(&node.parent) {
                break Some(node);
            }
            id = node.parent;
        };

        for folder in passed {
            self.known.insert(folder, entry.clone());
        }
        Ok(entry)
    }

    /// Returns the trash entry that `change` affects, if someone other than its deleter added or
    /// rewrote a file there.
    fn changed_by_others(&mut self, change: &CatalogChange) -> Result<Option<Node>> {
        let (CatalogChange::Content(id) | CatalogChange::Linked { node: id, .. }) = *change else {
            return Ok(None);
        };
        let Some(entry) = self.entry_of(id)? else {
            return Ok(None);
        };

        let history = self.history;
        let node = history.catalog().node(id)?;
        let changed_at = match change {
            CatalogChange::Content(_) => history.content_time(&node)?,
            // This is the deletion itself.
            _ if id == entry.id => return Ok(None),
            _ => node.ctime,
        };

        // Either arrival can be the deletion. An undo can move an entry to the trash again, and a
        // late change revives an entry in an emptied trash.
        let (first, last) = history.trashed_at(&entry)?;
        let author = history.author_at(changed_at)?;
        let is_by_others =
            author != history.author_at(first)? || author != history.author_at(last)?;
        Ok(is_by_others.then_some(entry))
    }
}

impl History<'_> {
    /// Returns the folders that hold the entries of the project's trashes.
    fn trash_folders(&self) -> Result<Vec<NodeId>> {
        let mut folders = Vec::new();
        for (name, is_macos) in [(".Trash", false), (".Trashes", true)] {
            let Some(shared) = self.subfolder(NodeId::ROOT, name)? else {
                continue;
            };
            for DirEntry { name, node } in self.tree.list(shared, None, MAX_TRASHES)? {
                if !node.is_folder() || !is_uid(name.as_bytes()) {
                    continue;
                }
                if is_macos {
                    folders.push(node.id);
                } else {
                    folders.extend(self.entry_folders(node.id)?);
                }
            }
        }

        // Read one name at a time, because most projects have few trashes and many other names.
        let mut after = Name::new(".Trash-")?;
        for _ in 0..MAX_TRASHES {
            let Some(DirEntry { name, node }) =
                self.tree.list(NodeId::ROOT, Some(&after), 1)?.pop()
            else {
                break;
            };
            let Some(number) = name.as_bytes().strip_prefix(b".Trash-") else {
                break;
            };
            if node.is_folder() && is_uid(number) {
                folders.extend(self.entry_folders(node.id)?);
            }
            after = name;
        }
        Ok(folders)
    }

    fn entry_folders(&self, trash: NodeId) -> Result<Vec<NodeId>> {
        let mut folders = Vec::new();
        for name in ENTRY_FOLDERS {
            folders.extend(self.subfolder(trash, name)?);
        }
        Ok(folders)
    }

    fn subfolder(&self, parent: NodeId, name: &str) -> Result<Option<NodeId>> {
        let node = existing(self.tree.lookup(parent, &Name::new(name)?))?;
        Ok(node.filter(Node::is_folder).map(|folder| folder.id))
    }

    /// Calls `visit` with each entry of the project's trashes. An entry counts as deleted at its
    /// last change, but never before the commit that put it into the trash.
    ///
    /// For example, a laptop trashes a file offline, and reconnects 40 days later. The file keeps
    /// the laptop's ctime, but the other members still get the whole retention period.
    pub(super) fn for_each_trashed(
        &self,
        mut visit: impl FnMut(DeletedEntry) -> Result<()>,
    ) -> Result<()> {
        for parent in self.trash_folders()? {
            let trash_since = self.at_path_since(parent)?;
            for entry in self.tree.entries(parent) {
                stop::check()?;
                let DirEntry { name, node } = entry?;
                let (_, arrived_at) = self.arrival_times(&(parent, name.clone()), &node)?;
                let deletion = Deleted {
                    at: node.ctime.max(arrived_at).max(trash_since),
                    ..trashed_as((parent, name), &node)
                };
                visit(DeletedEntry { deletion, node })?;
            }
        }
        Ok(())
    }

    /// Returns when a folder got its current path. A rename can turn a folder of old files into a
    /// trash.
    fn at_path_since(&self, mut folder: NodeId) -> Result<Timestamp> {
        let mut since = Timestamp(i64::MIN);
        for _ in 0..MAX_TRASH_DEPTH {
            if folder == NodeId::ROOT {
                break;
            }
            let node = self.catalog().node(folder)?;
            let (_, arrived_at) = self.trashed_at(&node)?;
            since = since.max(arrived_at);
            folder = node.parent;
        }
        Ok(since)
    }

    /// Returns the entries that came from the folder at `path`, including those of emptied trashes.
    pub(super) fn trashed_in(&self, path: &DrivePath) -> Result<Vec<DeletedEntry>> {
        let mut entries = Vec::new();
        let mut add = |entry: DeletedEntry| {
            let origin = self.original_path(&entry.deletion)?;
            if origin.split().is_some_and(|(folder, _)| folder == *path) {
                entries.push(entry);
            }
            Ok(())
        };
        self.for_each_trashed(&mut add)?;

        for folder in self.trash_folders()? {
            let mut after = None;
            loop {
                stop::check()?;
                let page = self.deleted_in_folder(folder, after.as_ref(), PAGE_SIZE)?;
                page.entries.into_iter().try_for_each(&mut add)?;
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(entries)
    }

    /// Returns the trash entry that was the last node at `path`, if the path has been vacant since.
    pub(super) fn last_trashed_from(&self, path: &DrivePath) -> Result<Option<Deleted>> {
        if self.tree.resolve(path).is_ok() {
            return Ok(None);
        }

        let state = self.state_to_restore(path, RestorePoint::Latest)?;
        let Some(node) = existing(self.catalog().node(state.node.id))? else {
            return Ok(None);
        };
        let Some(name) = node.name.clone() else {
            return Ok(None);
        };
        let entry = trashed_as((node.parent, name), &node);
        Ok(self.is_trashed(&entry)?.then_some(entry))
    }

    /// Returns true if `deletion` refers to a current entry of a trash.
    pub(super) fn is_trashed(&self, deletion: &Deleted) -> Result<bool> {
        let is_present = self
            .tree
            .lookup(deletion.parent, &deletion.name)
            .is_ok_and(|node| node.id == deletion.node);
        Ok(is_present && is_entry_folder(self.catalog(), deletion.parent)?)
    }

    /// Returns the path from which the node of `deletion` was moved to a trash, or `None` if
    /// `deletion` is not in a trash. This also works after the trash was emptied. An entry of
    /// unknown origin gets its name at the root.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn trashed_from(&self, deletion: &Deleted) -> Result<Option<DrivePath>> {
        if is_entry_folder(self.catalog(), deletion.parent)? {
            self.original_path(deletion).map(Some)
        } else {
            Ok(None)
        }
    }

    pub(super) fn original_path(&self, trashed: &Deleted) -> Result<DrivePath> {
        Ok(match Origin::read(self.catalog(), trashed.node)? {
            Some(origin) => origin.path,
            None => vec![trashed.name.clone()].into(),
        })
    }

    /// Returns the path to which an entry is restored: its original path, or its name at the root
    /// if the original folder is gone.
    pub(super) fn return_path(&self, trashed: &Deleted) -> Result<DrivePath> {
        let path = self.original_path(trashed)?;
        if let Some((folder, name)) = path.split()
            && !self
                .tree
                .resolve(&folder)
                .is_ok_and(|node| node.is_folder())
        {
            return Ok(vec![name.clone()].into());
        }
        Ok(path)
    }

    /// Moves an entry out of the trash, and returns its new path. Never replaces anything.
    pub(super) fn restore_trashed(
        &self,
        actor: &Actor,
        trashed: &Deleted,
        to: Option<&DrivePath>,
    ) -> Result<DrivePath> {
        let path = match to {
            Some(to) => to.clone(),
            None => self.return_path(trashed)?,
        };
        let to = self.target(&path, to)?;
        if self.tree.lookup(to.0, &to.1).is_ok() {
            return Err(
                Error::exists(format!("{path} already exists")).with_hint("choose another path")
            );
        }

        // This restore is a single commit, so it keeps the idempotency key.
        let actor = Actor {
            op_id: actor.op_id,
            ..restore_actor(actor)
        };
        self.remove_from_trash(&actor, trashed, vec![move_out(trashed, to)])?;
        Ok(path)
    }

    /// Deletes a trash entry. Returns the resulting deletion, unless the file has another hard link
    /// or is not in the history.
    pub(super) fn delete_trashed(
        &self,
        actor: &Actor,
        trashed: &Deleted,
    ) -> Result<Option<Deleted>> {
        self.remove_from_trash(&restore_actor(actor), trashed, vec![unlink(trashed)])?;
        existing(self.find_deletion(trashed.node))
    }

    /// Deletes the entries of desktop trashes that came from `path` or below.
    pub(super) fn empty_trashes(&self, actor: &Actor, path: &DrivePath) -> Result<()> {
        self.for_each_trashed(|DeletedEntry { deletion, .. }| {
            if !path.contains(&self.original_path(&deletion)?) {
                return Ok(());
            }
            match self.delete_trashed(actor, &deletion) {
                Err(error) if !is_entry_busy(&error) => Err(error),
                _ => Ok(()),
            }
        })
    }

    /// Deletes the entries that a restore of `path` to `time` is about to bring back, and returns
    /// their ids. The restore then undeletes these nodes, with their share links, instead of
    /// copying them. If the restore fails, they are still listed as deleted files.
    pub(super) fn delete_returning_entries(
        &self,
        actor: &Actor,
        path: &DrivePath,
        time: Timestamp,
    ) -> Result<HashSet<NodeId>> {
        // Without a history, a failed restore would lose the entries. A device restores only while
        // it is offline, when it may be unable to list the trashes.
        if self.retention.history_ns() == 0 || self.commits.is_device() {
            return Ok(HashSet::new());
        }

        let mut deleted = HashSet::new();
        self.for_each_trashed(|DeletedEntry { deletion, .. }| {
            let origin = self.original_path(&deletion)?;
            if !path.contains(&origin) || self.tree.resolve(&origin).is_ok() {
                return Ok(());
            }
            let state = existing(self.resolve_at(&origin, time))?.flatten();
            if state.is_none_or(|state| state.node.id != deletion.node) {
                return Ok(());
            }

            // The restore's final commit waits for the disk.
            let ops = vec![unlink(&deletion)];
            match self.commit_removal(actor, &deletion, ops, Durability::Process) {
                Err(error) if is_entry_busy(&error) => return Ok(()),
                result => result?,
            }
            deleted.insert(deletion.node);
            Ok(())
        })?;
        Ok(deleted)
    }

    /// Permanently deletes the trash entries that are older than the project's history, and returns
    /// their number. Entries that are locked or in use stay until the next call.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn expire_trashed(&self) -> Result<usize> {
        let age_ns = self.retention.history_ns().max(MIN_RETENTION_NS);
        let Some(before) = self.retention.expiry_cutoff(age_ns) else {
            return Ok(0);
        };

        let actor = Actor::new(Frontend::Api, 0, 0, "");
        let mut count = 0;
        self.for_each_trashed(|DeletedEntry { deletion, .. }| {
            if deletion.at >= before {
                return Ok(());
            }
            match self.purge_deleted(&actor, &deletion) {
                Ok(()) => count += 1,
                Err(error) if is_entry_busy(&error) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        })?;
        Ok(count)
    }

    /// Takes the entries out of the trash that hold work which their deleter has not seen, and
    /// records a conflict for each. Call this after committing what a device has `sent`, with the
    /// resulting `changes`. `decode` converts a device's cursor into a position in the change feed.
    /// `return_folder` keeps the entries out of the share links that are newer than their deletion.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn keep_later_work(
        &self,
        actor: &Actor,
        sent: &[OutboxEntry],
        changes: &[CatalogChange],
        decode: impl Fn(&Cursor) -> Result<Cursor>,
        return_folder: ReturnFolderFn<'_>,
    ) -> Result<()> {
        let folders = self.trash_folders()?;
        if folders.is_empty() {
            return Ok(());
        }
        let mut finder = EntryFinder {
            history: *self,
            folders,
            known: HashMap::new(),
        };

        for step in sent.iter().flat_map(|entry| &entry.steps) {
            if let OutboxStep::Xattr {
                node,
                name,
                value: Some(value),
            } = step
                && name == CONFLICT_XATTR
                && let Some(shared) = SharedConflict::from_xattr(*node, value)
            {
                self.keep_conflict(actor, &mut finder, &shared.conflict, return_folder)?;
            }
            if let OutboxStep::Rename { node, from, to, .. } = step
                && finder.folders.contains(&to.0)
                && let Some(entry) = self.entry_without_origin(*node, from, to)?
            {
                let trashed = trashed_as(to.clone(), &entry);
                self.bring_back_to(actor, &entry, &trashed, from.clone(), return_folder)?;
                finder.known.clear();
            }
        }

        // Either the work arrives after the deletion, or the deletion arrives after the work.
        let mut changed = BTreeMap::new();
        let mut new_entries: BTreeMap<Vec<u8>, Vec<NodeId>> = BTreeMap::new();
        for change in changes {
            if let Some(entry) = finder.changed_by_others(change)? {
                changed.insert(entry.id, entry);
            } else if let CatalogChange::Linked { parent, node, .. } = change
                && finder.folders.contains(parent)
                && let Some(origin) = Origin::read(self.catalog(), *node)?
                && let Some(Cursor(seen)) = origin.seen
            {
                new_entries.entry(seen).or_default().push(*node);
            }
        }

        for (seen, entries) in new_entries {
            let found =
                decode(&Cursor(seen)).and_then(|seen| self.changed_since(&mut finder, seen));
            for id in entries {
                let is_changed = match &found {
                    Ok(found) => found.contains(&id),
                    // The feed no longer reaches back that far, so anything may have changed.
                    Err(_) => true,
                };
                if is_changed && let Some(entry) = finder.entry_of(id)? {
                    changed.insert(entry.id, entry);
                }
            }
        }

        for entry in changed.into_values() {
            self.bring_back(actor, &entry, return_folder)?;
        }
        Ok(())
    }

    /// Returns `node` if a device has trashed it from `from` to `to` without an [`Origin`].
    ///
    /// A device sends the origin first, and drops it if the node is deleted. If the move then
    /// succeeds, someone has restored the node in between, which the deleter cannot have seen.
    fn entry_without_origin(
        &self,
        node: NodeId,
        from: &Location,
        to: &Location,
    ) -> Result<Option<Node>> {
        if Origin::read(self.catalog(), node)?.is_some() {
            return Ok(None);
        }

        let folder = existing(self.tree.path_of(from.0))?;
        if folder.is_none_or(|folder| is_in_root_trash(&folder.join(from.1.clone()))) {
            return Ok(None);
        }

        let entry = existing(self.tree.lookup(to.0, &to.1))?;
        Ok(entry.filter(|entry| entry.id == node))
    }

    /// Takes a new conflict over a trashed file out of the trash, because the deleter can have seen
    /// only one of its sides.
    fn keep_conflict(
        &self,
        actor: &Actor,
        finder: &mut EntryFinder<'_>,
        conflict: &Conflict,
        return_folder: ReturnFolderFn<'_>,
    ) -> Result<()> {
        let Some(entry) = finder.entry_of(conflict.theirs().unwrap_or(NodeId::ROOT))? else {
            return Ok(());
        };
        self.bring_back(actor, &entry, return_folder)?;
        finder.known.clear();

        // A conflict copy is created next to its original, so it may be an entry of its own.
        if let Some(copy) = finder.entry_of(conflict.ours)?
            && copy.id == conflict.ours
            && copy.parent == entry.parent
            && let Some(name) = &copy.name
        {
            let trashed = trashed_as((copy.parent, name.clone()), &copy);
            let to = self.free_location(self.catalog().node(entry.id)?.parent, name)?;
            let ops = vec![move_out(&trashed, to)];
            self.remove_from_trash(&restore_actor(actor), &trashed, ops)?;
        }
        Ok(())
    }

    /// Returns the trash entries that others have changed after `cursor`.
    fn changed_since(&self, finder: &mut EntryFinder<'_>, cursor: Cursor) -> Result<Vec<NodeId>> {
        let mut found = Vec::new();
        let mut cursor = cursor;
        loop {
            let (changes, next) = self.catalog().changes(&cursor, PAGE_SIZE)?;
            if changes.is_empty() {
                return Ok(found);
            }
            for change in &changes {
                if let Some(entry) = finder.changed_by_others(change)?
                    && !found.contains(&entry.id)
                {
                    found.push(entry.id);
                }
            }
            cursor = next;
        }
    }

    /// Restores an entry under a free name, and marks it as a conflict.
    fn bring_back(
        &self,
        actor: &Actor,
        entry: &Node,
        return_folder: ReturnFolderFn<'_>,
    ) -> Result<()> {
        let Some(name) = entry.name.clone() else {
            return Ok(());
        };
        let trashed = trashed_as((entry.parent, name), entry);

        // Another folder with the same path may have a link, which would publish the entry.
        let (mut folder, name) = self.target(&self.return_path(&trashed)?, None)?;
        if Origin::read(self.catalog(), entry.id)?.is_some_and(|origin| origin.folder != folder) {
            folder = NodeId::ROOT;
        }
        self.bring_back_to(actor, entry, &trashed, (folder, name), return_folder)
    }

    /// Like [`History::bring_back`], for an entry that came from `name` in `folder`.
    fn bring_back_to(
        &self,
        actor: &Actor,
        entry: &Node,
        trashed: &Deleted,
        (mut folder, name): Location,
        return_folder: ReturnFolderFn<'_>,
    ) -> Result<()> {
        // A folder also brings back the files that nobody has changed.
        if entry.is_folder() {
            let (first_trashed_at, _) = self.trashed_at(entry)?;
            folder = return_folder(folder, first_trashed_at)?;
        }
        let to = self.free_location(folder, &name)?;

        let shared = SharedConflict {
            conflict: Conflict {
                ours: entry.id,
                kind: ConflictKind::Deleted { project: None },
                at: self.commits.now(),
            },
            original: None,
            authors: Default::default(),
        };
        let mark = Op::SetXattr {
            node: entry.id,
            name: CONFLICT_XATTR.to_vec(),
            value: Some(shared.encode()),
            mode: XattrMode::Any,
        };
        let ops = vec![move_out(trashed, to), mark];
        self.remove_from_trash(&restore_actor(actor), trashed, ops)
    }

    /// Returns the name `wanted` in `folder`, with a number if that name is taken.
    fn free_location(&self, folder: NodeId, wanted: &Name) -> Result<Location> {
        let mut name = wanted.clone();
        for number in 2..MAX_NUMBERED_NAMES {
            if existing(self.tree.lookup(folder, &name))?.is_none() {
                break;
            }
            name = wanted.with_label(&number.to_string())?;
        }
        Ok((folder, name))
    }

    /// Returns the first and the last time at which `entry` arrived at its place in the trash.
    fn trashed_at(&self, entry: &Node) -> Result<(Timestamp, Timestamp)> {
        match &entry.name {
            Some(name) => self.arrival_times(&(entry.parent, name.clone()), entry),
            None => Ok((entry.btime, entry.btime)),
        }
    }

    /// Returns the times of the first and the last commit that put `node` at `location`.
    fn arrival_times(&self, location: &Location, node: &Node) -> Result<(Timestamp, Timestamp)> {
        let mut first = None;
        // A device that trashes a new file before sending it creates the file in the trash.
        let mut last = node.btime;

        for arrival in paginate(|after| self.catalog().arrivals(location, after, PAGE_SIZE)) {
            let arrival = arrival?;
            if arrival.node == node.id {
                first.get_or_insert(arrival.at);
                last = arrival.at;
            }
        }
        Ok((first.unwrap_or(last), last))
    }

    /// Returns when a file got its current content.
    fn content_time(&self, file: &Node) -> Result<Timestamp> {
        let mut time = file.btime;
        for old in versions(self.catalog(), file.id) {
            time = old?.ended_at;
        }
        Ok(time)
    }

    /// Commits `ops`, which remove an entry, and deletes the desktop's record of the entry with it.
    fn remove_from_trash(&self, actor: &Actor, trashed: &Deleted, ops: Vec<Op>) -> Result<()> {
        self.commit_removal(actor, trashed, ops, Durability::Power)
    }

    fn commit_removal(
        &self,
        actor: &Actor,
        trashed: &Deleted,
        mut ops: Vec<Op>,
        durability: Durability,
    ) -> Result<()> {
        let location = (trashed.parent, trashed.name.clone());
        if let Some((parent, name)) = info_location(self.catalog(), &location)?
            && existing(self.tree.lookup(parent, &name))?.is_some_and(|node| node.is_file())
        {
            ops.push(Op::Unlink {
                parent,
                name,
                mode: Unlink::File,
            });
        }

        let expect = vec![Expect::Name(location.0, location.1, Some(trashed.node))];
        self.commits
            .commit(actor, expect, ops, durability)
            .map(drop)
    }
}

/// Describes the entry of a trash at `location` as a deletion.
fn trashed_as(location: Location, node: &Node) -> Deleted {
    Deleted {
        parent: location.0,
        name: location.1,
        node: node.id,
        at: node.ctime,
        had_other_links: false,
    }
}

fn unlink(trashed: &Deleted) -> Op {
    Op::Unlink {
        parent: trashed.parent,
        name: trashed.name.clone(),
        mode: Unlink::Tree,
    }
}

fn move_out(trashed: &Deleted, to: Location) -> Op {
    Op::Rename {
        from: (trashed.parent, trashed.name.clone()),
        to,
        replace: Replace::Nothing,
    }
}

/// Returns true if an entry could not be removed because someone is using or changing it.
fn is_entry_busy(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Locked | ErrorKind::Conflict | ErrorKind::NotFound
    )
}
