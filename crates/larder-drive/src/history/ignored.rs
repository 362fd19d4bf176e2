//! Purges a published file once its device ignores it.
//!
//! To the project, such a file is deleted. But its owner has decided that nobody else may read it,
//! and the history would go on serving its thumbnails and whatever the server has cached. A purge
//! never destroys the last copy of a version, so it needs the device's word on what its disk has.

use crate::{Actor, History};
use larder_core::{NodeId, Result, existing};
use larder_store::{Durability, Expect, Op};

/// The extended attribute that a device sets on a published item just before it deletes the item
/// because of an ignore file. The value is the digest of the content that the device has just seen on
/// its disk, and the server stores it as [`sign_ignored_mark`] returns it.
pub const IGNORED_XATTR: &[u8] = b"user.larder_ignored";

/// Prefixes a value of [`IGNORED_XATTR`] with the ID of the `device` that has sent it.
pub fn sign_ignored_mark(device: &str, digest: &[u8]) -> Vec<u8> {
    [device.as_bytes(), b"/", digest].concat()
}

impl History<'_> {
    /// Purges the deleted node `id`, if the device with the ID `device` has marked it with
    /// [`IGNORED_XATTR`]. A file stays if it has a version that this device has not published, or
    /// that is complete on the server but no longer on the device. A folder stays unless its history
    /// is empty.
    ///
    /// # Errors
    /// `Conflict` if the node is restored meanwhile; catalog errors.
    pub fn purge_ignored(&self, actor: &Actor, device: &str, id: NodeId) -> Result<()> {
        let catalog = self.catalog();
        let mark = existing(catalog.xattr(id, IGNORED_XATTR))?.unwrap_or_default();
        let Some(digest_on_disk) = mark.strip_prefix(&sign_ignored_mark(device, b"")[..]) else {
            return Ok(());
        };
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
                if let Some(root) = state.manifest_root()
                    && root.digest()[..] != *digest_on_disk
                    && !self.drive.hosted().is_incomplete(root)?
                {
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
