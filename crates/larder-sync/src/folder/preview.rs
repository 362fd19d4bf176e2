//! A dry run of folder sync, which plays the rounds of a run in memory.

use super::collisions::{KnownFolders, linked_folders, separate_folders};
use super::conflicts::relocate_git_copies;
use super::displaced::{Displaced, has_replacement, plan_renames};
use super::filter::{Filter, check_remote_ignore_file};
use super::in_use::{Planner, contested_files};
use super::published;
use super::root::LocalRoot;
use super::run::{FolderSync, MAX_ROUNDS};
use super::summary::RunTracker;
use super::transfers::{FileCopies, file_copies};
use larder_core::Result;
use larder_drive::maintenance::TaskProgress;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, rebase};
use larder_policy::folder_sync::{
    ItemContent, Options, Rows, Simulation, SyncAction, SyncPlan, TreePath, files_to_read,
};
use std::collections::{HashMap, HashSet};

/// The result of a dry run.
#[derive(Debug)]
pub struct Preview {
    /// The steps of all rounds.
    pub plan: SyncPlan,
    /// The reasons for holding back other steps.
    pub warnings: Vec<String>,
    /// The number of changed local files that have no steps yet, because they are being written.
    pub busy_files: usize,
}

impl FolderSync {
    /// Returns the steps that [`FolderSync::run`] takes if none of them fails, without modifying
    /// either folder.
    ///
    /// # Errors
    /// Same as [`FolderSync::run`].
    pub fn preview(&self) -> Result<Preview> {
        let unused_trash_name = String::new();
        let (preview, _) = self.dry_run(&self.open_root(unused_trash_name)?)?;
        Ok(preview)
    }

    /// Lists the transfers that a run would make, for a folder that may not run at the moment. If
    /// the folders cannot be compared, the previous list stays.
    pub fn list_transfers(&self) {
        let unused_trash_name = String::new();
        let Ok(root) = self.open_root(unused_trash_name) else {
            return;
        };
        match self.dry_run(&root) {
            Ok((_, copies)) => self.transfers.update(&root, &copies),
            Err(error) => tracing::debug!(%error, "cannot list the transfers"),
        }
    }

    fn dry_run(&self, root: &LocalRoot) -> Result<(Preview, FileCopies)> {
        let start_over = false;
        let (paths, mut folder) = self.deps.locate(&self.journal.lock(), start_over)?;
        let filter = Filter::load(&self.deps, &self.settings, root, &paths, &self.ignore_files)?;
        let silent = |_: &TaskProgress| {};
        let tracker = RunTracker::new(&silent);

        // A dry run does not create a missing folder.
        if folder.is_none() {
            folder = self
                .deps
                .remote_folder(&self.deps.remote, |_, _| Ok(None))?;
        }
        let is_first_run = self.cursor().is_none();
        let is_new_pair = match &folder {
            Some(folder) => {
                let pair = self
                    .deps
                    .pair(folder, filter.hash, self.settings.with_xattrs);
                self.deps.check_pair(&self.journal.lock(), root, &pair)?
            }
            None => self.deps.check_local(&self.journal.lock(), root)?,
        };
        let folder = folder.map(|folder| folder.node);

        let mut comparison = self.compare(root, &filter, folder.as_ref(), &tracker)?;
        if let Some(folder) = &folder {
            if is_new_pair {
                check_remote_ignore_file(&self.deps, folder)?;
            }
            self.compare_moved(root, &filter, folder, &mut comparison, &tracker)?;
        }
        let mut rows = comparison.rows;
        let copied = self.copied_items(root);
        for (path, base) in &copied {
            if let Some(row) = rows.get_mut(path) {
                row.base = Some(base.clone());
            }
        }
        self.read_files(root, files_to_read(&rows), &mut rows, &tracker)?;
        self.read_files(root, possibly_synced_files(&rows), &mut rows, &tracker)?;
        self.read_files(root, contested_files(&rows), &mut rows, &tracker)?;

        let mut synced = self.journal.lock().common_states().clone();
        synced.extend(copied);
        let mut simulation = Simulation::new(synced, rows);
        simulation.exclude(|path, is_folder| filter.excludes_with_ancestors(path, is_folder));

        let options = Options {
            is_first_sync: is_first_run || is_new_pair,
            ..self.options()
        };
        let (mut preview, copies) =
            self.simulate_rounds(simulation, root, &filter, &options, &tracker)?;
        preview.busy_files = tracker.into_summary().waiting.len();
        Ok((preview, copies))
    }

    fn simulate_rounds(
        &self,
        mut simulation: Simulation,
        root: &LocalRoot,
        filter: &Filter,
        options: &Options,
        tracker: &RunTracker<'_>,
    ) -> Result<(Preview, FileCopies)> {
        let mut steps = SyncPlan::default();
        let mut copies = FileCopies::new();
        let mut warnings = Vec::new();
        // The paths that parked items had before, by their temporary paths.
        let mut parked = HashMap::new();

        for _ in 0..MAX_ROUNDS {
            let mut rows = simulation.rows();
            let synced = simulation.common_states();
            let displaced = Displaced::find(&rows, synced, root, &self.absences.lock());
            let parking = displaced.parking_actions(&rows, synced)?;
            for action in &parking {
                simulation.apply(action);
                if let SyncAction::Rename { from, to, .. } = action {
                    parked.insert(to.clone(), from.clone());
                }
            }
            if !parking.is_empty() {
                continue;
            }

            let synced = simulation.common_states();
            let linked = linked_folders(&*self.deps.origin, &rows, &KnownFolders::new())?;
            let mut actions =
                separate_folders(&rows, synced, &linked, filter, root, &options.label)?;
            if actions.is_empty() {
                actions = plan_renames(&rows, synced, filter, root);
            }
            if actions.is_empty() {
                let planner = Planner {
                    root,
                    filter,
                    synced,
                    options,
                    tracker,
                };
                let (mut plan, _) = planner.plan(&mut rows)?;
                relocate_git_copies(root, &mut plan);
                super::moved_out::hold_back(&*self.deps.origin, &rows, &mut plan)?;
                warnings = self.settings.max_delete.hold_back(
                    &rows,
                    &mut plan,
                    &simulation.counts(),
                    &|side, path| has_replacement(&rows, synced, side, path),
                )?;
                warnings.extend(filter.hold_back(root, &rows, &mut plan));
                actions = plan.actions;
            }
            actions.retain(|action| match action {
                SyncAction::Delete(Side::Local, path) => !filter.excludes_any_in(root, path),
                _ => true,
            });
            if actions.is_empty() {
                break;
            }

            let origin = &*self.deps.origin;
            copies.extend(published::plan_uploads(origin, &mut actions, &rows)?);
            copies.extend(file_copies(&actions, &rows));
            for mut action in actions {
                if !simulation.is_ready(&action) {
                    continue;
                }
                simulation.apply(&action);
                if let SyncAction::Rename { from: path, .. } | SyncAction::Delete(_, path) =
                    &mut action
                {
                    *path = path_before_parking(path, &parked);
                }
                steps.actions.push(action);
            }
        }

        warnings.extend(filter.warning());
        warnings.extend(self.ignore_files.warnings(root));
        let preview = Preview {
            plan: steps,
            warnings,
            busy_files: 0,
        };
        Ok((preview, copies))
    }
}

/// Returns the unread files that may only have been touched or renamed. A run finds that out while
/// it sends them.
fn possibly_synced_files(rows: &Rows) -> Vec<TreePath> {
    let bases = rows.values().filter_map(|row| row.base.as_ref());
    let sizes: HashSet<u64> = bases.map(|base| base.remote.content.size_bytes()).collect();

    let mut paths = Vec::new();
    for (path, row) in rows {
        if let Some(ItemContent::Unread(size_bytes)) = row.content(Side::Local)
            && sizes.contains(size_bytes)
        {
            paths.push(path.clone());
        }
    }
    paths
}

fn path_before_parking(path: &[u8], parked: &HashMap<TreePath, TreePath>) -> TreePath {
    for temporary in ancestors(path).chain([path]) {
        if let Some(before) = parked.get(temporary) {
            return rebase(path, temporary, before);
        }
    }
    path.to_vec()
}
