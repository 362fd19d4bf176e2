//! Shows what a run would do.

use super::filter::Filter;
use super::run::FolderSync;
use super::summary::Tally;
use larder_core::Result;
use larder_drive::maintenance::TaskProgress;
use larder_policy::folder_sync::path::is_below;
use larder_policy::folder_sync::{Options, SyncAction, SyncPlan, TreePath, plan, renames};

impl FolderSync {
    /// Returns what [`FolderSync::run`] would do first, and changes neither folder.
    ///
    /// # Errors
    /// As for [`FolderSync::run`].
    pub fn preview(&self) -> Result<SyncPlan> {
        let root = self.root(String::new())?;
        let filter = Filter::read(&self.parts.local, &self.settings.excluded)?;
        let silent = |_: &TaskProgress| {};
        let tally = Tally::new(&silent);
        let folder = self.parts.remote_folder(|_, _| Ok(None))?;
        let mut is_first = self.cursor().is_none();
        is_first |= match &folder {
            Some(folder) => {
                let pair = self.parts.pair(folder, filter.hash, self.settings.with_xattrs);
                self.parts.check(&self.journal.lock(), &root, &pair)?
            }
            None if is_first => self.parts.check_local(&self.journal.lock(), &root)?,
            None => return Err(self.parts.lost_remote()),
        };
        let mut rest = self.compare(&root, &filter, folder.as_ref(), &tally)?.rows;
        rest.retain(|path, _| !filter.leaves_out(path, false));
        let renamed = renames(&rest);
        for action in &renamed {
            if let SyncAction::Rename { was, from, to, .. } = action {
                let is_other = |path: &TreePath| {
                    [was, from, to].iter().all(|renamed| path != *renamed && !is_below(path, renamed))
                };
                rest.retain(|path, _| is_other(path));
            }
        }
        let options = Options { is_first, ..self.settings.options.clone() };
        let mut plan = plan(&rest, &options);
        plan.actions.splice(0..0, renamed);
        Ok(plan)
    }
}
