//! Adapts a plan to the files that applications are using.
//!
//! A file that is open for writing is neither replaced nor deleted, because the application would
//! go on writing to the old file in the trash. A [database] and its
//! journals wait together, are copied together, and become a conflict copy together. This module
//! decides which of these applies, and `databases` executes the decision.

use super::entry::is_known_id;
use super::filter::Filter;
use super::root::LocalRoot;
use super::summary::RunTracker;
use larder_core::{Error, ErrorKind, Result};
use larder_drive::database::{self, DATA_FILE_COUNT, FILE_COUNT, HEADER};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{
    CommonState, ItemContent, ItemId, Options, Row, Rows, SideState, SyncAction, SyncPlan,
    TreePath, conflict_copy_path, plan,
};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::os::unix::fs::FileExt;

/// A database or one of its journals, which need not exist on either side.
pub(super) struct DatabaseFile {
    pub(super) path: TreePath,
    pub(super) row: Row,
    pub(super) is_excluded: bool,
}

/// A database with a file that differs between the two sides.
pub(super) struct Database {
    /// The files, in the order of [`database::files`].
    pub(super) files: [DatabaseFile; FILE_COUNT],
    pub(super) treatment: Treatment,
}

/// What a round does with a database.
#[derive(PartialEq, Eq)]
pub(super) enum Treatment {
    /// Syncs each file on its own, because no journal can end up next to another version.
    Separate,
    /// Makes all of these changes on one side, or none of them.
    Transfer {
        copies: Vec<TreePath>,
        removals: Vec<TreePath>,
    },
    /// Brings back a database that one side has deleted and the other side has changed.
    Revive,
    /// Turns the local files into a conflict copy.
    SetAside,
}

/// The databases of a round, by path.
#[derive(Default)]
pub(super) struct Databases(BTreeMap<TreePath, Database>);

/// Plans a round.
pub(super) struct Planner<'a> {
    pub(super) root: &'a LocalRoot,
    pub(super) filter: &'a Filter,
    pub(super) synced: &'a BTreeMap<TreePath, CommonState>,
    pub(super) options: &'a Options,
    pub(super) tracker: &'a RunTracker<'a>,
}

impl Planner<'_> {
    /// Like [`plan()`], but skips the rows of files in use, and keeps each database consistent.
    pub(super) fn plan(&self, rows: &mut Rows) -> Result<(SyncPlan, Databases)> {
        let mut waiting_ids = HashSet::new();
        for (path, row) in rows.iter_mut() {
            if self.may_replace_local_file(row) && has_writer(self.root, path) {
                self.tracker.add_busy(path);
                waiting_ids.insert(row.change_token.id);
                row.skip();
            }
        }

        let mut databases = Databases::default();
        for database in self.find_databases(rows) {
            let is_ready = self.skip_waiting_files(&database, rows)?;
            if is_ready {
                databases.0.insert(database.files[0].path.clone(), database);
            } else {
                waiting_ids.extend(database.files.map(|file| file.row.change_token.id));
            }
        }

        keep_old_paths(rows, &waiting_ids);

        let mut plan = plan(rows, self.options);
        databases.adapt(&mut plan, &self.options.label);
        Ok((plan, databases))
    }

    fn may_replace_local_file(&self, row: &Row) -> bool {
        let local = row.content(Side::Local);
        if !local.is_some_and(is_file) {
            return false;
        }
        match &row.remote {
            SideState::Present(item) => {
                let base = row.base.as_ref().map(|base| &base.remote.content);
                Some(&item.content) != local && Some(&item.content) != base
            }
            SideState::Gone => self.options.sync_deletions,
            SideState::Same | SideState::Unknown => false,
        }
    }

    fn find_databases(&self, rows: &Rows) -> Vec<Database> {
        let mut paths = BTreeSet::new();
        for (path, row) in rows {
            if let Some(database) = database::of_journal(path) {
                paths.insert(database);
                continue;
            }

            let [_, journals @ ..] = database::files(path);
            let has_journal = journals.iter().any(|path| self.synced.contains_key(path));
            // A database without journals may get one on either side during this round.
            let is_on_both_sides = Side::BOTH.map(|side| row.content(side).is_some_and(is_file));
            if has_journal
                || (is_on_both_sides == [true; 2] && read_header(self.root, path) == Some(*HEADER))
            {
                paths.insert(&path[..]);
            }
        }

        let mut databases = Vec::new();
        for path in paths {
            let files = database::files(path).map(|path| DatabaseFile {
                row: rows.get(&path).cloned().unwrap_or_else(|| Row {
                    base: self.synced.get(&path).cloned(),
                    ..Row::default()
                }),
                is_excluded: self.filter.excludes(&path, false),
                path,
            });
            let exists = Side::BOTH.iter().any(|side| files[0].row.exists_on(*side));
            let has_only_files = files
                .iter()
                .flat_map(|file| Side::BOTH.map(|side| file.row.content(side)))
                .all(|content| content.is_none_or(is_file));
            let [_, _, journal, _] = &files;
            let has_document = read_header(self.root, &journal.path)
                .is_some_and(|start| database::is_document(&start));
            if exists && has_only_files && !has_document {
                let treatment = Treatment::Separate;
                databases.push(Database { files, treatment });
            }
        }
        databases
    }

    /// Skips the files of a database that have to wait. Returns false if all of them do.
    fn skip_waiting_files(&self, database: &Database, rows: &mut Rows) -> Result<bool> {
        let data_files = database.data_files();
        let path = &data_files[0].path;
        let is_open = database.is_open(self.root);
        let has_remote_change = data_files
            .iter()
            .any(|file| file.row.remote != SideState::Same);
        let live_journals: Vec<_> = data_files[1..]
            .iter()
            .filter(|file| is_live_journal(self.root, &file.path))
            .collect();

        let mut must_wait = data_files.iter().any(|file| {
            file.row.local == SideState::Unknown || self.tracker.should_skip(&file.path)
        });
        if is_open && (has_remote_change || !live_journals.is_empty()) {
            must_wait = true;
            if data_files.iter().any(|file| rows.contains_key(&file.path)) {
                self.tracker.add_busy(path);
            }
        } else if !must_wait && live_journals.iter().any(|file| file.is_excluded) {
            must_wait = true;
            let reason = "its journal is excluded from syncing: open and close the database";
            self.tracker
                .record_failure(path, Error::new(ErrorKind::Locked, reason))?;
        }

        for (index, file) in database.files.iter().enumerate() {
            // Other devices have no use for the index and the new, empty log of an open database.
            let is_scratch = index >= DATA_FILE_COUNT || (index > 0 && file.row.base.is_none());
            if (must_wait || (is_open && is_scratch))
                && let Some(row) = rows.get_mut(&file.path)
            {
                row.skip();
            }
        }
        Ok(!must_wait)
    }
}

impl Databases {
    /// Returns the database that the file at `path` belongs to.
    pub(super) fn get(&self, path: &[u8]) -> Option<&Database> {
        self.0.get(database_path(path))
    }

    /// Returns the database at exactly `path`, if it gets this treatment.
    pub(super) fn with_treatment(&self, path: &[u8], treatment: Treatment) -> Option<&Database> {
        self.0
            .get(path)
            .filter(|found| found.treatment == treatment)
    }

    /// Returns the databases that `paths` belong to, each one once.
    pub(super) fn among<'p>(&self, paths: impl Iterator<Item = &'p TreePath>) -> Vec<&Database> {
        let paths: BTreeSet<&[u8]> = paths.map(|path| database_path(path)).collect();
        paths
            .into_iter()
            .filter_map(|path| self.0.get(path))
            .collect()
    }

    /// Splits `paths` into the sets that have to be transferred together.
    pub(super) fn units(&self, paths: Vec<TreePath>) -> Vec<Vec<TreePath>> {
        let mut units = Vec::new();
        let mut by_database: BTreeMap<&TreePath, Vec<TreePath>> = BTreeMap::new();
        for path in paths {
            match self.get(&path) {
                Some(found) => by_database
                    .entry(&found.files[0].path)
                    .or_default()
                    .push(path),
                None => units.push(vec![path]),
            }
        }
        units.extend(by_database.into_values());
        units
    }

    /// Replaces the actions that were planned for each file with actions for its whole database.
    fn adapt(&mut self, plan: &mut SyncPlan, label: &str) {
        let mut planned: HashMap<TreePath, Vec<SyncAction>> = HashMap::new();
        let mut others = Vec::new();
        for action in std::mem::take(&mut plan.actions) {
            match changed_path(&action).and_then(|path| self.get(path)) {
                Some(found) => planned
                    .entry(found.files[0].path.clone())
                    .or_default()
                    .push(action),
                None => others.push(action),
            }
        }

        for (path, database) in &mut self.0 {
            // Without actions, the database may be in a folder that becomes a conflict copy.
            let Some(mut actions) = planned.remove(path) else {
                continue;
            };
            let is_conflict = plan.conflicts.contains(path);
            database.treatment = database.choose_treatment(&mut actions, is_conflict, label);
            plan.actions.extend(actions);
            if database.treatment != Treatment::Separate {
                for journal in &database.files[1..] {
                    plan.conflicts.remove(&journal.path);
                }
            }
        }
        // The deletion of a folder has to follow the deletions of its files.
        plan.actions.extend(others);
    }

    /// Removes the transfers that a pause or a background transfer has left incomplete. Also
    /// removes the deletions of journals, which happen as part of their transfers.
    pub(super) fn drop_partial_transfers(&self, plan: &mut SyncPlan) {
        let paths = plan.actions.iter().filter_map(changed_path);
        let remaining: HashSet<TreePath> = paths
            .filter(|path| self.get(path).is_some())
            .cloned()
            .collect();

        plan.actions.retain(|action| {
            let database = changed_path(action).and_then(|path| self.get(path));
            let Some(Treatment::Transfer { copies, .. }) = database.map(|found| &found.treatment)
            else {
                return true;
            };
            matches!(action, SyncAction::Copy(..))
                && copies.iter().all(|path| remaining.contains(path))
        });
    }
}

impl Database {
    /// Returns the database and the journals that can hold data.
    pub(super) fn data_files(&self) -> &[DatabaseFile] {
        &self.files[..DATA_FILE_COUNT]
    }

    /// Returns true if an application has one of the local files open for writing.
    pub(super) fn is_open(&self, root: &LocalRoot) -> bool {
        self.files.iter().any(|file| has_writer(root, &file.path))
    }

    /// Decides what happens to the database, and rewrites its planned `actions` accordingly.
    fn choose_treatment(
        &self,
        actions: &mut Vec<SyncAction>,
        is_conflict: bool,
        label: &str,
    ) -> Treatment {
        let [database, journals @ ..] = &self.files;
        let is_changed = Side::BOTH
            .map(|side| is_conflict || self.data_files().iter().any(|file| file.is_changed(side)));
        let has_journal_data = self.data_files()[1..]
            .iter()
            .any(|file| Side::BOTH.iter().any(|side| file.data(*side).is_some()));
        let to = match is_changed {
            [true, true] if has_journal_data => return self.keep_both(actions, label),
            [true, false] => Side::Remote,
            _ if actions.contains(&SyncAction::Copy(Side::Remote, database.path.clone()))
                && is_conflict =>
            {
                Side::Remote
            }
            _ => Side::Local,
        };

        // The journals that lose here hold no data, so they need no conflict copies.
        for action in actions.iter_mut() {
            if let SyncAction::SetAside { path, .. } | SyncAction::Copy(_, path) = action
                && let Some(journal) = journals.iter().find(|file| file.path == *path)
                && matches!(journal.row.state(to.other()), SideState::Present(_))
            {
                *action = SyncAction::Copy(to, journal.path.clone());
            }
        }

        let copies: Vec<TreePath> = self
            .files
            .iter()
            .map(|file| file.path.clone())
            .filter(|path| actions.contains(&SyncAction::Copy(to, path.clone())))
            .collect();
        if copies.is_empty() || !database.row.exists_on(to.other()) {
            return Treatment::Separate;
        }

        // An outdated journal would damage the database, so it goes even if deletions are kept.
        let removals: Vec<TreePath> = journals
            .iter()
            .filter(|file| {
                *file.row.state(to.other()) == SideState::Gone && file.row.content(to).is_some()
            })
            .map(|file| file.path.clone())
            .collect();
        actions.clear();
        actions.extend(copies.iter().map(|path| SyncAction::Copy(to, path.clone())));
        actions.extend(
            removals
                .iter()
                .map(|path| SyncAction::Delete(to, path.clone())),
        );
        Treatment::Transfer { copies, removals }
    }

    /// Handles a database that both sides have changed, possibly in different files. For example,
    /// this device has added rows to the log, and another device has changed the database itself.
    fn keep_both(&self, actions: &mut Vec<SyncAction>, label: &str) -> Treatment {
        let DatabaseFile { path, row, .. } = &self.files[0];
        if let Some(side) = Side::BOTH
            .into_iter()
            .find(|side| *row.state(*side) == SideState::Gone)
        {
            // Without a common state, the next round copies the deleted files as new ones.
            let deleted = self
                .files
                .iter()
                .filter(|file| *file.row.state(side) == SideState::Gone);
            *actions = deleted
                .map(|file| SyncAction::Forget(file.path.clone()))
                .collect();
            return Treatment::Revive;
        }

        if row.exists_on(Side::Remote)
            && row.content(Side::Local).is_some()
            && let Some(to) = conflict_copy_path(path, label)
        {
            let path = path.clone();
            *actions = vec![SyncAction::SetAside { path, to }];
            return Treatment::SetAside;
        }
        // One side has a file that is only named like a journal.
        Treatment::Separate
    }
}

impl DatabaseFile {
    /// Returns the content on a side. An empty file counts as a missing one, as it does for SQLite.
    fn data(&self, side: Side) -> Option<&ItemContent> {
        self.row
            .content(side)
            .filter(|content| content.size_bytes() > 0)
    }

    /// Returns true if `side` has a change that the other side lacks.
    fn is_changed(&self, side: Side) -> bool {
        let base = self.row.base.as_ref().map(|base| &base.remote.content);
        let data = self.data(side);
        data != base.filter(|content| content.size_bytes() > 0) && data != self.data(side.other())
    }
}

/// Skips the deletions of the paths from which waiting files were moved, and of their journals.
fn keep_old_paths(rows: &mut Rows, waiting_ids: &HashSet<ItemId>) {
    let mut paths = Vec::new();
    for (path, row) in rows.iter() {
        if let Some(base) = &row.base
            && row.local == SideState::Gone
            && is_known_id(base.local.id)
            && waiting_ids.contains(&base.local.id)
        {
            paths.extend(database::files(path));
        }
    }

    for path in paths {
        if let Some(row) = rows.get_mut(&path)
            && row.local == SideState::Gone
        {
            row.skip();
        }
    }
}

/// Returns the unread files whose database has changed on the server. Only their content shows
/// whether that is a conflict.
pub(super) fn contested_files(rows: &Rows) -> Vec<TreePath> {
    let is_changed_on_server = |path: &TreePath| {
        rows.get(path)
            .is_some_and(|row| row.remote != SideState::Same)
    };
    rows.iter()
        .filter(|(_, row)| matches!(row.content(Side::Local), Some(ItemContent::Unread(_))))
        .filter(|(path, _)| {
            database::files(database_path(path))
                .iter()
                .any(is_changed_on_server)
        })
        .map(|(path, _)| path.clone())
        .collect()
}

/// Returns true if `action` renames a file of a database, and may leave a journal behind that the
/// renaming side has not seen. The database is then copied instead.
pub(super) fn separates_journal(root: &LocalRoot, rows: &Rows, action: &SyncAction) -> bool {
    let SyncAction::Rename {
        on,
        base_path,
        from,
        to,
    } = action
    else {
        return false;
    };
    let base = rows.get(base_path).and_then(|row| row.base.as_ref());
    if from == to || !base.is_some_and(|base| is_file(&base.remote.content)) {
        return false;
    }

    let [database, journals @ ..] = database::files(database_path(from));
    match on {
        Side::Local => journals.iter().any(|path| exists(root, path)) && exists(root, &database),
        Side::Remote => journals
            .iter()
            .filter_map(|path| rows.get(path))
            .any(|row| matches!(row.remote, SideState::Present(_))),
    }
}

/// Returns true if SQLite would apply the local journal at `path`. SQLite ends a journal by
/// deleting it, by truncating it, or by overwriting its header with zeros.
pub(super) fn is_live_journal(root: &LocalRoot, path: &[u8]) -> bool {
    read_header(root, path).is_some_and(|header| header != [0; HEADER.len()])
}

/// Returns true if there is a local item at `path`.
pub(super) fn exists(root: &LocalRoot, path: &[u8]) -> bool {
    root.entry(path).is_ok_and(|entry| entry.stat().is_ok())
}

/// Returns true if an application has the local file at `path` open for writing.
pub(super) fn has_writer(root: &LocalRoot, path: &[u8]) -> bool {
    root.entry(path).is_ok_and(|entry| entry.has_writer())
}

/// Returns the first bytes of the local file at `path`, padded with zeros.
pub(super) fn read_header(root: &LocalRoot, path: &[u8]) -> Option<[u8; HEADER.len()]> {
    let file = root.entry(path).and_then(|entry| entry.open()).ok()?;
    let mut header = [0; HEADER.len()];
    file.read_at(&mut header, 0).ok()?;
    Some(header)
}

fn database_path(path: &[u8]) -> &[u8] {
    database::of_journal(path).unwrap_or(path)
}

fn is_file(content: &ItemContent) -> bool {
    matches!(content, ItemContent::File(_) | ItemContent::Unread(_))
}

fn changed_path(action: &SyncAction) -> Option<&TreePath> {
    match action {
        SyncAction::Copy(_, path)
        | SyncAction::Delete(_, path)
        | SyncAction::SetAside { path, .. } => Some(path),
        _ => None,
    }
}
