//! Faults that occur while a run performs its actions.

use super::World;
use crate::folder_sync::events::Fault;
use crate::folder_sync::file_content;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{SyncAction, TreePath};

impl World {
    /// Injects the next fault. Returns true if it prevents `action`.
    pub(super) fn inject_fault(&mut self, action: &SyncAction) -> bool {
        let Some(fault) = self.faults.pop().flatten() else {
            return false;
        };
        let path = match action {
            SyncAction::Adopt(_) | SyncAction::Forget(_) => return false,
            // An item that cannot be renamed is copied instead.
            SyncAction::Rename { .. } => return matches!(fault, Fault::Rejected),
            SyncAction::SetAside { path, .. }
            | SyncAction::MakeFolder(_, path)
            | SyncAction::Copy(_, path)
            | SyncAction::Delete(_, path) => path,
        };
        match fault {
            Fault::Rejected => {
                self.rejected.insert(path.clone());
                true
            }
            Fault::ConcurrentWrite(on) => self.write(on, path),
        }
    }

    /// Simulates a user writing the file at `path`. Returns false if there is no such file.
    fn write(&mut self, on: Side, path: &TreePath) -> bool {
        let number = self.next_number();
        let Some(actual_path) = self.actual_path(on, path) else {
            return false;
        };
        let file = self.trees[on as usize]
            .get_mut(&actual_path)
            .filter(|item| !item.content.is_folder());
        let Some(file) = file else { return false };
        let old = std::mem::replace(&mut file.content, file_content(number));
        self.live_contents.remove(&old.size_bytes());
        self.live_contents.insert(number);
        // Count this as progress, so that the run compares both folders again.
        self.steps_done += 1;
        true
    }
}
