//! Publishes again what a server has lost because it was restored from a backup.
//!
//! A scan takes any difference between its records and the project for the work of others, and
//! leaves it alone. After a restore, the records therefore have to follow the project first.

use super::PublishState;
use super::records::{PublishedItem, all_items, item_by_node};
use larder_core::{NodeId, Result, Timestamp};
use larder_drive::is_in_tree;

impl PublishState {
    /// Updates the records if the server has been restored. Returns true if it has, in which case
    /// the whole folder needs a scan.
    pub(super) fn handle_restore(&self) -> Result<bool> {
        let Some(mirror) = &self.deps.mirror else {
            return Ok(false);
        };
        if !mirror.has_unhandled_restore()? {
            return Ok(false);
        }

        // The published folder itself may be newer than the backup.
        *self.root_node.lock() = None;
        let catalog = self.deps.drive.catalog();
        for item in all_items(catalog) {
            self.check_stopped()?;
            if let Some((folder, item)) = item_by_node(catalog, item?.node)? {
                self.follow_project(folder, item)?;
            }
        }
        mirror.set_unhandled_restore(false)?;
        Ok(true)
    }

    /// Makes the next scan publish `item` again, if the project lacks it or has an earlier version.
    fn follow_project(&self, folder: NodeId, mut item: PublishedItem) -> Result<()> {
        let remote = self.lookup_remote(folder, &item.name)?;
        let Some(remote) = remote.filter(|remote| remote.id == item.node) else {
            // An item that someone has moved is still served at its other path.
            let is_elsewhere = is_in_tree(self.deps.drive.catalog(), item.node)?
                || self.mirror_if_hidden(folder, &item)?.is_some();
            if is_elsewhere {
                return Ok(());
            }
            return self.commit(item.delete_ops(folder).into());
        };

        // A later version is someone else's edit, which the host never overwrites.
        if let Some(root) = remote.manifest_root()
            && *root != item.manifest_root
            && remote.mtime <= item.change_token.mtime
        {
            item.manifest_root = root.clone();
            item.change_token.ctime = Timestamp::default();
            self.commit(item.store_ops(folder).into())?;
        }
        Ok(())
    }
}
