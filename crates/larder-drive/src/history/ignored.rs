//! Purges a published file once its device ignores it.
//!
//! To the project, such a file is deleted. But its owner has decided that nobody else may read it,
//! and the history would go on serving its thumbnails and whatever the server has cached.

use crate::{Actor, History};
use larder_core::{NodeId, Result, existing};
use larder_store::{Durability, Expect, Op};

/// The extended attribute that a device sets on a published item just before it deletes the item
/// because of an ignore file. The server replaces the value with the ID of that device.
pub const IGNORED_XATTR: &[u8] = b"user.larder_ignored";

impl History<'_> {
    /// Purges the deleted node `id`, if the device with the ID `device` has marked it with
    /// [`IGNORED_XATTR`]. A file stays unless that device has published all of its versions, and a
    /// folder stays unless its history is empty.
    ///
    /// # Errors
    /// `Conflict` if the node is restored meanwhile; catalog errors.
    pub fn purge_ignored(&self, actor: &Actor, device: &str, id: NodeId) -> Result<()> {
        let catalog = self.catalog();
        let marked_by = existing(catalog.xattr(id, IGNORED_XATTR))?;
        if marked_by.as_deref() != Some(device.as_bytes()) {
            return Ok(());
        }
        let Some(node) = self.retained_node(id)?.filter(|node| node.nlink == 0) else {
            return Ok(());
        };

        let nodes = if node.is_folder() {
            let is_empty = catalog.list(id, None, 1)?.is_empty()
                && catalog.deleted_page(id, None, 1)?.is_empty();
            if !is_empty {
                return Ok(());
            }
            vec![node]
        } else {
            let Some(history) = self.file_history(&node)? else {
                return Ok(());
            };
            for state in &history.contents {
                let hosts = self.drive.hosted().record(state)?.map(|own| own.hosts);
                if !hosts.iter().flatten().any(|host| host.device == device) {
                    return Ok(());
                }
            }
            history.nodes
        };

        let (expect, ops) = nodes
            .iter()
            .map(|node| {
                let unchanged = Expect::Version(node.id, node.version);
                (unchanged, Op::Withdraw { node: node.id })
            })
            .unzip();
        self.commits
            .commit(actor, expect, ops, Durability::Process)?;
        Ok(())
    }
}
