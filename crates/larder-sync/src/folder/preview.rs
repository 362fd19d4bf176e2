//! A dry run of folder sync.

use super::conflicts::relocate_git_copies;
use super::filter::Filter;
use super::run::FolderSync;
use super::summary::RunTracker;
use larder_core::Result;
use larder_drive::maintenance::TaskProgress;
use larder_policy::folder_sync::path::is_below;
use larder_policy::folder_sync::{Options, SyncAction, SyncPlan, TreePath, detect_renames, plan};

impl FolderSync {
    /// Returns the plan for the first round of [`FolderSync::run`], without modifying either
    /// folder.
    ///
    /// # Errors
    /// Same as [`FolderSync::run`].
    pub fn preview(&self) -> Result<SyncPlan> {
        let unused_trash_name = String::new();
        let root = self.open_root(unused_trash_name)?;
        let filter = Filter::load(&self.deps, &self.settings)?;
        let silent = |_: &TaskProgress| {};
        let tracker = RunTracker::new(&silent);

        // A dry run does not create a missing folder.
        let folder = self.deps.remote_folder(|_, _| Ok(None))?;
        let is_first_run = self.cursor().is_none();
        let is_new_pair = match &folder {
            Some(folder) => {
                let pair = self
                    .deps
                    .pair(folder, filter.hash, self.settings.with_xattrs);
                self.deps.check_pair(&self.journal.lock(), &root, &pair)?
            }
            None if is_first_run => self.deps.check_local(&self.journal.lock(), &root)?,
            None => return Err(self.deps.remote_missing_error()),
        };

        let mut rows = self
            .compare(&root, &filter, folder.as_ref(), &tracker)?
            .rows;
        let is_excluded_as_file = |path: &[u8]| filter.excludes_with_ancestors(path, false);
        rows.retain(|path, _| !is_excluded_as_file(path));

        // Leave renamed items out of the plan, so that they are reported only as renames.
        let renamed = detect_renames(&rows);
        for action in &renamed {
            if let SyncAction::Rename {
                base_path,
                from,
                to,
                ..
            } = action
            {
                let is_unaffected = |path: &TreePath| {
                    [base_path, from, to]
                        .iter()
                        .all(|renamed| path != *renamed && !is_below(path, renamed))
                };
                rows.retain(|path, _| is_unaffected(path));
            }
        }

        let options = Options {
            is_first_sync: is_first_run || is_new_pair,
            ..self.settings.options.clone()
        };
        let mut plan = plan(&rows, &options);
        relocate_git_copies(&root, &rows, &mut plan);
        plan.actions.splice(0..0, renamed);
        Ok(plan)
    }
}
