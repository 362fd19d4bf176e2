//! Decides which reversals can be applied without touching anyone else's work.
//!
//! A [`Reversal`] takes back the *selected* changes of one node, which are the changes that match
//! the undo's filter. All remaining changes count as made by *others*.
//!
//! The plan starts with all reversals, and drops each one that conflicts with the tree that the
//! rest would produce. A dropped node stays where it is, which can cause further conflicts, so the
//! checks repeat until they find none.

use super::reversals::{Changes, Reversal};
use super::{UndoAction, UndoReport, UndoneChange};
use crate::history::batches::set_content_op;
use crate::history::filter::ChangeFilter;
use crate::history::problems::{MAX_LISTED, Problems, tombstone_error};
use crate::history::saves::Saves;
use crate::{Actor, History, database, git, is_in_tree};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    DrivePath, Error, ErrorCode, Location, Name, Node, NodeId, Result, Timestamp, existing, stop,
};
use larder_store::Op;
use larder_store::catalog::Unlink;
use larder_store::kv_catalog::saves;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};

/// As a time in [`Plan::protected`], keeps all folders above the node, however new they are.
const ALWAYS_PROTECTED: Timestamp = Timestamp(i64::MAX);

/// The layout of a repository that stores each object only once, so that later commits or snapshots
/// refer to the files of earlier ones.
struct RepositoryLayout {
    /// The names by which the top folder is recognized.
    names: [&'static str; 3],
    /// The subfolders with the objects.
    object_folders: &'static [&'static str],
}

/// The layouts of git and restic. Sources: gitrepository-layout(5), and "Repository Layout" in
/// restic's references.
const REPOSITORY_LAYOUTS: [RepositoryLayout; 2] = [
    RepositoryLayout {
        names: git::GIT_DIR_NAMES,
        object_folders: &["objects", "lfs"],
    },
    RepositoryLayout {
        names: ["config", "data", "snapshots"],
        object_folders: &["data", "index"],
    },
];

/// Where a folder is after the undo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// In the tree. The root has depth 0.
    InTree { depth: usize },
    /// Deleted, because the undo takes back the creation of the folder or of a folder above it.
    Removed,
    /// Deleted by another change, or in a cycle of folders.
    Unreachable,
}

/// A folder as it is now.
#[derive(Clone)]
struct Folder {
    /// The folder's name, or its last name if it is deleted.
    location: Location,
    is_deleted: bool,
}

/// The reversals of an undo.
pub(super) struct Plan<'a> {
    pub(super) history: History<'a>,
    since: Timestamp,
    pub(super) reversals: BTreeMap<NodeId, Reversal>,
    /// The node that gets each name back.
    claims: HashMap<Location, NodeId>,
    /// Nodes that must survive the undo, each with the time at which others last changed it. A
    /// folder that appeared before that time is not removed if it contains the node. For example,
    /// if Anna creates a folder and Ben then adds a file, undoing Anna's changes keeps the folder.
    protected: HashMap<NodeId, Timestamp>,
    /// The deleted files for which the plan keeps a copy.
    copied_originals: HashSet<NodeId>,
    problems: Problems,
    /// A cache of the folders that have been read. `None` for a folder that has left the history.
    folders: RefCell<HashMap<NodeId, Option<Folder>>>,
}

impl<'a> Plan<'a> {
    /// Plans to take back the changes that match `filter`, with the rights and locks of `actor`.
    pub(super) fn new(history: History<'a>, actor: &Actor, filter: &ChangeFilter) -> Result<Self> {
        // Before the start of the history, the records of other people's changes may have been
        // purged.
        let start = history.undo_start()?;
        let since = filter.since.map_or(start, |since| since.max(start));
        let Changes {
            reversals,
            overtaken,
            arrived,
            changed_by_others,
            removed_by_others,
        } = history.read_changes(filter, since)?;
        let mut plan = Self {
            history,
            since,
            reversals,
            claims: HashMap::new(),
            protected: changed_by_others,
            copied_originals: HashSet::new(),
            problems: Problems::default(),
            folders: RefCell::default(),
        };

        plan.report_overtaken(&overtaken, filter)?;
        plan.drop_names_in_deleted_folders()?;
        plan.restrict_to_path(filter)?;
        plan.report_arrived(&arrived, filter)?;
        plan.drop_moved(actor)?;
        plan.keep_databases_with_newer_journals()?;
        plan.keep_objects_of_used_repositories()?;

        stop::start_phase("checking", plan.reversals.len());
        let mut thinned = Vec::new();
        for id in plan.ids() {
            stop::step()?;
            let Some(reversal) = plan.reversals.get_mut(&id) else {
                continue;
            };
            if let Err(error) = check_operations(history, actor, reversal) {
                // Drop the change of content too, because `give_up` drops only changes of names.
                let content = reversal.content.take();
                if content.is_some_and(|old| old.is_thinned) {
                    thinned.push((id, names_of(reversal).collect()));
                }
                plan.give_up(id, error)?;
            } else if let Err(error) = plan.check_names(&plan.reversals[&id], &removed_by_others) {
                plan.give_up(id, error)?;
            }
        }

        plan.keep_thinned_documents(thinned)?;
        plan.assign_names()?;
        loop {
            // Start over after every change, until the plan is stable.
            if plan.break_cycles()? {
                continue;
            }
            if plan.keep_last_copies()? {
                continue;
            }
            if plan.keep_needed_folders()? {
                continue;
            }
            if !plan.drop_unreachable()? {
                break;
            }
        }
        Ok(plan)
    }

    fn ids(&self) -> Vec<NodeId> {
        self.reversals.keys().copied().collect()
    }

    /// Reports the nodes that have selected changes, but that others have changed since. Nodes that
    /// are deleted now are not reported.
    fn report_overtaken(&mut self, overtaken: &[NodeId], filter: &ChangeFilter) -> Result<()> {
        for id in overtaken {
            if let Some(path) = existing(self.history.tree.path_of(*id))?
                && filter.matches_path(&path)
            {
                self.problems.add(path, changed_by_others())?;
            }
        }
        Ok(())
    }

    /// Reports the nodes that a selected change has moved here from another project.
    fn report_arrived(&mut self, arrived: &[NodeId], filter: &ChangeFilter) -> Result<()> {
        for id in arrived {
            if let Some(path) = existing(self.history.tree.path_of(*id))?
                && filter.matches_path(&path)
            {
                let message = "it was moved here from another project: move it back instead";
                let error = Error::invalid(message).with_code(ErrorCode::MovedFromProject);
                self.problems.add(path, error)?;
            }
        }
        Ok(())
    }

    /// Does not give back names whose folder was already deleted when the node left it. Such a node
    /// was restored from that folder, so the way back is to delete the node.
    fn drop_names_in_deleted_folders(&mut self) -> Result<()> {
        for id in self.ids() {
            stop::check()?;
            let mut kept = Vec::new();
            for (location, lost_at) in &self.reversals[&id].add {
                // The folder's time in `protected` is its last change, which is its deletion. If it
                // has no such time, it was deleted before the period of the undo.
                let was_already_deleted = match self.ancestor_deleted_by_others(location.0)? {
                    Some(folder) => self
                        .protected
                        .get(&folder)
                        .is_none_or(|deleted_at| deleted_at < lost_at),
                    None => false,
                };
                if !was_already_deleted {
                    kept.push((location.clone(), *lost_at));
                }
            }
            self.reversals
                .entry(id)
                .and_modify(|reversal| reversal.add = kept);
        }
        Ok(())
    }

    /// Keeps only the reversals of nodes that are under the path of `filter` before or after the
    /// undo.
    fn restrict_to_path(&mut self, filter: &ChangeFilter) -> Result<()> {
        if filter.path.is_root() {
            return Ok(());
        }
        let mut outside = Vec::new();
        for (id, reversal) in &self.reversals {
            let mut is_inside = false;
            let present_names = self.present_names(&reversal.node)?;
            let earlier_names = reversal.add.iter().map(|(name, _)| name);
            for name in present_names.iter().chain(earlier_names) {
                is_inside |= filter.matches_path(&self.path_now(name)?)
                    || filter.matches_path(&self.path_after(name)?);
            }
            if !is_inside {
                outside.push(*id);
            }
        }
        for id in outside {
            self.leave_alone(id);
        }
        Ok(())
    }

    /// Gives up on the nodes that have moved to another project, so that they stay deleted here.
    fn drop_moved(&mut self, actor: &Actor) -> Result<()> {
        for id in self.ids() {
            stop::check()?;
            if self.reversals[&id].node.nlink == 0
                && let Err(error) = self.history.check_not_moved(actor, id)
            {
                self.give_up(id, error)?;
            }
        }
        Ok(())
    }

    /// Leaves a database as it is if others have written to its journal since. For example, Ben
    /// changes `notes.db`, and Anna then commits a row to `notes.db-wal`. Her log would corrupt the
    /// version from before Ben's change.
    fn keep_databases_with_newer_journals(&mut self) -> Result<()> {
        let mut kept_names = HashSet::new();
        for id in self.ids() {
            stop::check()?;
            let node = &self.reversals[&id].node;
            let Some(name) = node
                .name
                .clone()
                .filter(|_| node.is_file() && node.nlink > 0)
            else {
                continue;
            };
            let Some(files) = database::locations(&(node.parent, name)) else {
                continue;
            };

            let journals = &files[1..database::DATA_FILE_COUNT];
            if self.has_newer_journal(node, journals)? {
                self.problems
                    .add(self.path_now(&files[0])?, changed_by_others())?;
                kept_names.extend(files);
            }
        }

        self.leave_names_alone(&kept_names);
        Ok(())
    }

    /// Returns true if one of `journals` is live, and others have changed it after `database`.
    fn has_newer_journal(&self, database: &Node, journals: &[Location]) -> Result<bool> {
        let read = |id: &_| self.history.commits.stored_chunk(id);
        for (folder, name) in journals {
            if let Some(journal) = existing(self.history.catalog().lookup(*folder, name))?
                && !self.reversals.contains_key(&journal.id)
                && self
                    .protected
                    .get(&journal.id)
                    .is_some_and(|at| *at > database.ctime)
                && database::first_chunk(&journal, read)
                    .is_some_and(|start| database::is_live_journal(&start))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Keeps the new objects of a repository that others have changed since. For example, Ben makes
    /// a commit, and Anna makes the next one. Her commit needs his objects, and git ignores objects
    /// that nothing needs.
    fn keep_objects_of_used_repositories(&mut self) -> Result<()> {
        let mut known = HashMap::new();
        let mut new_objects = Vec::new();
        for (id, reversal) in &self.reversals {
            stop::check()?;
            if let [name] = &reversal.remove[..]
                && reversal.node.is_file()
                && reversal.ends_deleted()
                && is_object_name(&name.1)
                && let Some(top) = self.object_folder(name.0, &mut known)?
            {
                new_objects.push((*id, name.clone(), top));
            }
        }
        if new_objects.is_empty() {
            return Ok(());
        }

        // After an attack, an object or its folder may have to make way for the one it replaced.
        let earlier_names = self.reversals.values().flat_map(|reversal| &reversal.add);
        let wanted: HashSet<Location> = earlier_names.map(|(name, _)| name.clone()).collect();
        let last_changes = self.last_changes_by_others()?;
        let mut reported = HashSet::new();
        for (id, name, top) in new_objects {
            let since = self.reversals[&id].since;
            let is_used = last_changes.get(&top.0).is_some_and(|at| *at > since);
            let mut names = self.ancestors_now(name.0)?.into_iter().chain([name]);
            if !is_used || names.any(|name| wanted.contains(&name)) {
                continue;
            }

            self.leave_alone(id);
            if reported.insert(top.clone()) {
                let error = Error::conflict("later changes to its repository may need its files");
                self.problems.add(self.path_now(&top)?, error)?;
            }
        }
        Ok(())
    }

    /// Returns the name of the repository's folder for objects that is at or above `folder`. `known`
    /// caches the results by folder.
    fn object_folder(
        &self,
        folder: NodeId,
        known: &mut HashMap<NodeId, Option<Location>>,
    ) -> Result<Option<Location>> {
        if let Some(found) = known.get(&folder) {
            return Ok(found.clone());
        }

        let contains = |folder, name| {
            Name::new(name).is_ok_and(|name| self.history.catalog().lookup(folder, &name).is_ok())
        };
        let mut locations = self.ancestors_now(folder)?.into_iter();
        let found = locations.find(|(parent, name)| {
            REPOSITORY_LAYOUTS.iter().any(|layout| {
                let mut folders = layout.object_folders.iter();
                folders.any(|folder| name.as_bytes() == folder.as_bytes())
                    && layout.names.iter().all(|name| contains(*parent, *name))
            })
        });
        known.insert(folder, found.clone());
        Ok(found)
    }

    /// Returns for each folder when others last changed something below it.
    fn last_changes_by_others(&self) -> Result<HashMap<NodeId, Timestamp>> {
        let mut last_changes: HashMap<NodeId, Timestamp> = HashMap::new();
        for (id, at) in &self.protected {
            stop::check()?;
            let Some(node) = self.history.find_node(*id)? else {
                continue;
            };
            let above = self.ancestors_now(node.parent)?.into_iter();
            for folder in above.map(|(parent, _)| parent).chain([node.parent]) {
                let last = last_changes.entry(folder).or_insert(*at);
                *last = (*at).max(*last);
            }
        }
        Ok(last_changes)
    }

    /// Drops the reversals of the nodes that have or had one of `names`.
    fn leave_names_alone(&mut self, names: &HashSet<Location>) {
        for id in self.ids() {
            if names_of(&self.reversals[&id]).any(|name| names.contains(&name)) {
                self.leave_alone(id);
            }
        }
    }

    /// Checks that others have not used the node's earlier names since, or deleted its present
    /// folder.
    fn check_names(
        &self,
        reversal: &Reversal,
        removed_by_others: &HashMap<Location, Timestamp>,
    ) -> Result<()> {
        for (location, lost_at) in &reversal.add {
            if removed_by_others
                .get(location)
                .is_some_and(|removed_at| removed_at > lost_at)
            {
                return Err(changed_by_others());
            }
        }
        for (parent, _) in &reversal.remove {
            if !reversal.add.is_empty() && self.ancestor_deleted_by_others(*parent)?.is_some() {
                return Err(folder_deleted());
            }
        }
        Ok(())
    }

    /// Returns the nearest deleted folder at or above `folder`, if a change that is not selected
    /// deleted it.
    fn ancestor_deleted_by_others(&self, folder: NodeId) -> Result<Option<NodeId>> {
        let mut current = folder;
        for _ in 0..MAX_PATH_DEPTH {
            let Some(folder) = self.folder(current)? else {
                break;
            };
            if folder.is_deleted {
                let is_selected = self.reversals.contains_key(&current);
                return Ok(if is_selected { None } else { Some(current) });
            }
            current = folder.location.0;
        }
        Ok(None)
    }

    /// Leaves a document as it is if its earlier version was thinned. `thinned` has those files with
    /// their names. Otherwise, undoing a save would delete the newest file without a replacement, or
    /// a database would be paired with a journal of another time.
    fn keep_thinned_documents(&mut self, thinned: Vec<(NodeId, Vec<Location>)>) -> Result<()> {
        let mut saves = Saves::new(self.history);
        let mut kept_names = HashSet::new();
        for (id, names) in thinned {
            if let Some(newest) = saves.newest_version(id)? {
                self.leave_alone(newest);
            }
            for name in names {
                let database = database::location_of_journal(&name).unwrap_or(name.clone());
                kept_names.extend(database::locations(&database).into_iter().flatten());
                kept_names.insert(name);
            }
        }

        self.leave_names_alone(&kept_names);
        Ok(())
    }

    /// Gives each name to the node that had it last.
    fn assign_names(&mut self) -> Result<()> {
        let mut wanted = Vec::new();
        for (id, reversal) in &self.reversals {
            for (location, lost_at) in &reversal.add {
                wanted.push((*lost_at, *id, location.clone()));
            }
        }
        wanted.sort_unstable();
        for (_, id, location) in wanted.into_iter().rev() {
            stop::check()?;
            self.claim(id, location)?;
        }
        Ok(())
    }

    /// Reserves a name for node `id`, or gives up on the node if the name will not be free.
    fn claim(&mut self, id: NodeId, location: Location) -> Result<()> {
        let reversal = self.reversals.get(&id);
        let is_given_up = reversal.is_none_or(|reversal| reversal.add.is_empty());
        if is_given_up {
            return Ok(());
        }
        let is_vacated = match self.history.occupant(&location)? {
            Some(occupant) => self
                .reversals
                .get(&occupant)
                .is_some_and(|other| other.remove.contains(&location)),
            None => true,
        };
        if !is_vacated || self.claims.contains_key(&location) {
            return self.give_up(id, name_taken());
        }
        self.claims.insert(location, id);
        Ok(())
    }

    /// Gives up on folders that would end up inside themselves. Returns true if there were any.
    fn break_cycles(&mut self) -> Result<bool> {
        let mut has_changed = false;
        for id in self.ids() {
            let Some(reversal) = self.reversals.get(&id) else {
                continue;
            };
            if reversal.node.is_folder()
                && let Some(((parent, _), _)) = reversal.add.first()
                && self
                    .ancestors_after(*parent)?
                    .iter()
                    .any(|(ancestor, _)| *ancestor == id)
            {
                self.give_up(
                    id,
                    Error::conflict("its earlier folder has been moved into it"),
                )?;
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    /// Keeps the new files that have the content of a file which stays deleted. Returns true if
    /// there were any.
    ///
    /// For example, Ben copies `a` to `b`, and Anna deletes `a` as a duplicate. Some clients also
    /// move a file that way. Taking back only the copy would remove the file altogether.
    fn keep_last_copies(&mut self) -> Result<bool> {
        let mut removed = HashMap::new();
        for (id, reversal) in &self.reversals {
            if reversal.node.nlink > 0
                && reversal.ends_deleted()
                && let Some(content) = reversal.node.manifest_root()
                && content.size_bytes > 0
            {
                removed.insert(content, (*id, reversal.since));
            }
        }
        if removed.is_empty() {
            return Ok(false);
        }

        let mut copies = Vec::new();
        for (id, changed_at) in &self.protected {
            stop::check()?;
            if let Some(original) = self.history.find_node(*id)?
                && original.nlink == 0
                && !self.reversals.contains_key(id)
                && let Some(content) = original.manifest_root()
                && !self.copied_originals.contains(id)
                && let Some((copy, copied_at)) = removed.get(content)
                && copied_at <= changed_at
                && saves::of(self.history.catalog(), *id)?.is_empty()
            {
                copies.push((*copy, *id));
            }
        }

        copies.sort_unstable();
        for (copy, original) in &copies {
            self.copied_originals.insert(*original);
            let error = Error::conflict("it is a copy of a file that stays deleted");
            self.give_up(*copy, error)?;
        }
        Ok(!copies.is_empty())
    }

    /// Keeps the folders whose creation the undo would take back, if they contain protected nodes.
    /// Returns true if there were any.
    fn keep_needed_folders(&mut self) -> Result<bool> {
        let removes_folders = self
            .reversals
            .values()
            .any(|reversal| reversal.node.is_folder() && reversal.ends_deleted());
        if !removes_folders {
            return Ok(false);
        }

        let mut protected_folders: BTreeMap<NodeId, Timestamp> = BTreeMap::new();
        for (id, at) in &self.protected {
            stop::check()?;
            for (folder, _) in self.names_after(*id)? {
                let newest = protected_folders.entry(folder).or_insert(*at);
                *newest = (*at).max(*newest);
            }
        }

        let mut needed = BTreeMap::new();
        for (folder, at) in protected_folders {
            needed.extend(self.removed_ancestors(folder, at)?);
        }

        for (id, location) in &needed {
            let Some(reversal) = self.reversals.get_mut(id) else {
                continue;
            };
            if reversal.node.nlink > 0 {
                let error = Error::conflict("the folder contains changes that are not undone");
                self.give_up(*id, error)?;
            } else {
                // The selected changes both created and deleted the folder, so restore it.
                reversal.add.push((location.clone(), reversal.since));
                self.protected.insert(*id, ALWAYS_PROTECTED);
                self.claim(*id, location.clone())?;
            }
        }
        Ok(!needed.is_empty())
    }

    /// Returns the folders at or above `folder` that the undo would leave deleted, and that
    /// appeared before `time`. Returns none if keeping them would not bring `folder` into the tree.
    fn removed_ancestors(
        &self,
        folder: NodeId,
        mut time: Timestamp,
    ) -> Result<Vec<(NodeId, Location)>> {
        let ancestors = self.ancestors_after(folder)?;
        if let Some((_, top)) = ancestors.last()
            && top.location.0 != NodeId::ROOT
        {
            return Ok(Vec::new());
        }

        let mut removed = Vec::new();
        for (id, ancestor) in ancestors {
            if !ancestor.is_deleted {
                continue;
            }
            let reversal = match self.reversals.get(&id) {
                Some(reversal) if reversal.since <= time => reversal,
                _ => return Ok(Vec::new()),
            };
            // A later move of this folder may have taken the protected work into newer folders.
            time = time.max(reversal.until);
            removed.push((id, ancestor.location));
        }
        Ok(removed)
    }

    /// Gives up on nodes that belong in a folder that stays deleted. Returns true if there were
    /// any.
    fn drop_unreachable(&mut self) -> Result<bool> {
        let mut has_changed = false;
        for id in self.ids() {
            stop::check()?;
            let Some(reversal) = self.reversals.get(&id) else {
                continue;
            };
            let mut is_unreachable = false;
            for ((folder, _), left_at) in &reversal.add {
                is_unreachable |= match self.position(*folder)? {
                    Position::InTree { .. } => false,
                    Position::Removed => self.was_deleted_by_others_after(*folder, *left_at)?,
                    Position::Unreachable => true,
                };
            }
            if reversal.content.is_some() && self.best_position(id)? == Position::Unreachable {
                // After the undo, the file has names only in deleted folders. If it is in the tree
                // now, the undo itself removes its last reachable name, which is not a conflict.
                is_unreachable |= !is_in_tree(self.history.catalog(), id)?;
            }
            if is_unreachable {
                self.give_up(id, folder_deleted())?;
                has_changed = true;
            }
        }
        Ok(has_changed)
    }

    /// Returns true if the undo takes back a restore of `folder` or of a folder above it, which
    /// others deleted after `time`. That deletion did not include a node that had left by then.
    fn was_deleted_by_others_after(&self, folder: NodeId, time: Timestamp) -> Result<bool> {
        Ok(self.ancestors_after(folder)?.iter().any(|(id, ancestor)| {
            ancestor.is_deleted && self.protected.get(id).is_some_and(|at| *at > time)
        }))
    }

    /// Lets a node keep its present names because of `error`, and does the same for the nodes that
    /// wanted those names. A change of content stays in the plan.
    fn give_up(&mut self, id: NodeId, error: Error) -> Result<()> {
        let mut pending = vec![(id, error)];
        while let Some((id, error)) = pending.pop() {
            let Some(reversal) = self.leave_alone(id) else {
                continue;
            };

            // Report a deleted node under the name that it should have gotten back.
            let node = &reversal.node;
            let name = match reversal.add.first() {
                Some((name, _)) if node.nlink == 0 => Some(name.clone()),
                _ => self.present_names(node)?.pop(),
            };
            let path = match name {
                Some(name) => self.path_now(&name)?,
                None => DrivePath::default(),
            };
            self.problems.add(path, error)?;

            for location in &reversal.remove {
                if let Some(claimant) = self.claims.get(location) {
                    pending.push((*claimant, name_taken()));
                }
            }

            let had_name_changes = !reversal.add.is_empty() || !reversal.remove.is_empty();
            if had_name_changes
                && reversal.content.is_some()
                && is_in_tree(self.history.catalog(), id)?
            {
                let content_only = Reversal {
                    add: Vec::new(),
                    remove: Vec::new(),
                    ..reversal
                };
                self.reversals.insert(id, content_only);
            }
        }
        Ok(())
    }

    /// Drops the reversal of a node, and returns it.
    fn leave_alone(&mut self, id: NodeId) -> Option<Reversal> {
        let reversal = self.reversals.remove(&id)?;
        for (location, _) in &reversal.add {
            if self.claims.get(location) == Some(&id) {
                self.claims.remove(location);
            }
        }
        self.protected.insert(id, ALWAYS_PROTECTED);
        Some(reversal)
    }

    /// Describes the remaining reversals.
    pub(super) fn report(&self) -> Result<UndoReport> {
        let mut report = UndoReport {
            since: self.since,
            problems: self.problems.clone(),
            ..UndoReport::default()
        };
        for reversal in self.reversals.values() {
            stop::check()?;
            let Some((action, name)) = self.action(reversal)? else {
                continue;
            };
            match action {
                UndoAction::Restore => report.restored += 1,
                UndoAction::Revert => report.reverted += 1,
                UndoAction::Move => report.moved += 1,
                UndoAction::Remove => report.removed += 1,
            }

            if report.changes.len() == MAX_LISTED {
                continue;
            }
            let (path, from) = match (action, reversal.remove.first()) {
                (UndoAction::Remove, _) => (self.path_now(&name)?, None),
                (UndoAction::Revert | UndoAction::Move, Some(old)) => {
                    (self.path_after(&name)?, Some(self.path_now(old)?))
                }
                _ => (self.path_after(&name)?, None),
            };
            report.changes.push(UndoneChange { action, path, from });
        }

        report.changes.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(report)
    }

    /// Returns what a reversal visibly does, and to which name.
    fn action(&self, reversal: &Reversal) -> Result<Option<(UndoAction, Location)>> {
        for (name, _) in &reversal.add {
            if self.is_in_tree_after(name.0)? {
                let action = match (reversal.remove.is_empty(), &reversal.content) {
                    (true, _) => UndoAction::Restore,
                    (false, Some(_)) => UndoAction::Revert,
                    (false, None) => UndoAction::Move,
                };
                return Ok(Some((action, name.clone())));
            }
        }
        if reversal.content.is_some() {
            for name in self.names_after(reversal.node.id)? {
                if self.is_in_tree_after(name.0)? {
                    return Ok(Some((UndoAction::Revert, name)));
                }
            }
        }
        for name in &reversal.remove {
            if self.is_in_tree_after(name.0)? {
                return Ok(Some((UndoAction::Remove, name.clone())));
            }
        }
        Ok(None)
    }

    /// Returns the names that a node has now. For a deleted node, returns its last name.
    fn present_names(&self, node: &Node) -> Result<Vec<Location>> {
        match &node.name {
            Some(name) if node.is_folder() || node.nlink <= 1 => {
                Ok(vec![(node.parent, name.clone())])
            }
            _ => self.history.catalog().names(node.id),
        }
    }

    /// Returns the names that a node has after the undo, including names in deleted folders.
    fn names_after(&self, id: NodeId) -> Result<Vec<Location>> {
        let reversal = self.reversals.get(&id);
        let node = match reversal {
            Some(reversal) => Some(reversal.node.clone()),
            None => self.history.find_node(id)?,
        };
        let mut names = match node {
            Some(node) if node.nlink > 0 => self.present_names(&node)?,
            _ => Vec::new(),
        };
        if let Some(reversal) = reversal {
            names.retain(|name| !reversal.remove.contains(name));
            names.extend(reversal.add.iter().map(|(name, _)| name.clone()));
        }
        Ok(names)
    }

    /// Returns the position of a folder that contains node `id` after the undo, preferring one in
    /// the tree.
    pub(super) fn best_position(&self, id: NodeId) -> Result<Position> {
        let names = self.names_after(id)?;
        let mut best = if names.is_empty() {
            Position::Removed
        } else {
            Position::Unreachable
        };
        for (folder, _) in names {
            match self.position(folder)? {
                Position::Unreachable => {}
                Position::Removed => best = Position::Removed,
                in_tree => return Ok(in_tree),
            }
        }
        Ok(best)
    }

    /// Returns true if `folder` itself is deleted before the undo.
    pub(super) fn is_deleted_now(&self, folder: NodeId) -> Result<bool> {
        Ok(self.folder(folder)?.is_some_and(|folder| folder.is_deleted))
    }

    /// Returns true if `folder` is in the tree after the undo.
    pub(super) fn is_in_tree_after(&self, folder: NodeId) -> Result<bool> {
        Ok(matches!(self.position(folder)?, Position::InTree { .. }))
    }

    /// Returns where `folder` is after the undo.
    pub(super) fn position(&self, folder: NodeId) -> Result<Position> {
        let ancestors = self.ancestors_after(folder)?;
        if let Some((id, _)) = ancestors.iter().find(|(_, ancestor)| ancestor.is_deleted) {
            return Ok(if self.reversals.contains_key(id) {
                Position::Removed
            } else {
                Position::Unreachable
            });
        }
        let top = ancestors.last().map_or(folder, |(_, top)| top.location.0);
        Ok(if top == NodeId::ROOT {
            Position::InTree {
                depth: ancestors.len(),
            }
        } else {
            Position::Unreachable
        })
    }

    /// Returns `folder` and the folders above it as they are after the undo, without the root. The
    /// list continues through deleted folders, and ends early at a cycle or at a folder that has
    /// left the history.
    fn ancestors_after(&self, folder: NodeId) -> Result<Vec<(NodeId, Folder)>> {
        let mut ancestors = Vec::new();
        let mut seen = HashSet::new();
        let mut current = folder;
        while seen.insert(current)
            && let Some(mut folder) = self.folder(current)?
        {
            if let Some(reversal) = self.reversals.get(&current) {
                folder.is_deleted = reversal.ends_deleted();
                if let Some((location, _)) = reversal.add.first() {
                    folder.location = location.clone();
                }
            }
            let parent = folder.location.0;
            ancestors.push((current, folder));
            current = parent;
        }
        Ok(ancestors)
    }

    fn path_after(&self, (folder, name): &Location) -> Result<DrivePath> {
        let mut names = vec![name.clone()];
        names.extend(
            self.ancestors_after(*folder)?
                .into_iter()
                .map(|(_, ancestor)| ancestor.location.1),
        );
        names.reverse();
        Ok(names.into())
    }

    /// Returns the path of a name. A deleted folder counts with its last path.
    fn path_now(&self, (folder, name): &Location) -> Result<DrivePath> {
        let mut names = vec![name.clone()];
        let ancestors = self.ancestors_now(*folder)?;
        names.extend(ancestors.into_iter().map(|(_, name)| name));
        names.reverse();
        Ok(names.into())
    }

    /// Returns the present or last names of `folder` and the folders above it, without the root.
    fn ancestors_now(&self, folder: NodeId) -> Result<Vec<Location>> {
        let mut ancestors = Vec::new();
        let mut current = folder;
        while ancestors.len() < MAX_PATH_DEPTH
            && let Some(folder) = self.folder(current)?
        {
            current = folder.location.0;
            ancestors.push(folder.location);
        }
        Ok(ancestors)
    }

    /// Returns a folder as it is now, or `None` for the root and for a folder that has left the
    /// history.
    fn folder(&self, id: NodeId) -> Result<Option<Folder>> {
        if let Some(folder) = self.folders.borrow().get(&id) {
            return Ok(folder.clone());
        }
        let folder = match self.history.find_node(id)? {
            Some(Node {
                parent,
                name: Some(name),
                nlink,
                draft,
                ..
            }) => Some(Folder {
                location: (parent, name),
                is_deleted: nlink == 0 || draft,
            }),
            _ => None,
        };
        self.folders.borrow_mut().insert(id, folder.clone());
        Ok(folder)
    }
}

/// Returns the newest name of a reversal's node, and the names that it gets back.
fn names_of(reversal: &Reversal) -> impl Iterator<Item = Location> {
    let Node { parent, name, .. } = &reversal.node;
    let newest = name.clone().map(|name| (*parent, name));
    let earlier = reversal.add.iter().map(|(name, _)| name.clone());
    newest.into_iter().chain(earlier)
}

/// Returns true if `name` is a hash, or the name of one of git's packs. The shortest hash is a SHA-1
/// whose first two digits name the folder.
fn is_object_name(name: &Name) -> bool {
    let name = name.to_string_lossy();
    let pack = name
        .strip_prefix("pack-")
        .and_then(|rest| rest.split_once('.'));
    let hash = match pack {
        Some((hash, "pack" | "idx" | "rev")) => hash,
        _ => &name,
    };
    hash.len() >= 38 && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Checks that the earlier content exists, and that no lock prevents the reversal.
fn check_operations(history: History<'_>, actor: &Actor, reversal: &Reversal) -> Result<()> {
    let mut ops = Vec::new();
    for (location, _) in &reversal.add {
        ops.push(Op::Undelete {
            node: reversal.node.id,
            to: location.clone(),
        });
    }
    for (parent, name) in &reversal.remove {
        ops.push(Op::Unlink {
            parent: *parent,
            name: name.clone(),
            mode: Unlink::Tree,
        });
    }
    if let Some(old) = &reversal.content {
        if old.is_expired() {
            return Err(tombstone_error(old.is_thinned));
        }
        history.check_content_is_available(&old.node)?;
        ops.extend(set_content_op(&reversal.node, &old.node));
    }
    history.commits.check_locks(actor, &ops)
}

fn changed_by_others() -> Error {
    Error::conflict("it has been changed again since")
}

fn name_taken() -> Error {
    Error::exists("another file or folder has taken its earlier path")
}

fn folder_deleted() -> Error {
    Error::not_found("its folder has been deleted since")
}
