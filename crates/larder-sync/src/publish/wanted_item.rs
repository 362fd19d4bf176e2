//! Operations that put an item of the local folder into the project.

use super::records::PublishedItem;
use crate::folder::tree::PublishedEntry;
use larder_core::{ChunkId, KeepHeld, NodeContent, NodeId, NodeKind, Result};
use larder_drive::{Actor, Drive};
use larder_policy::folder_sync::Stamp;
use larder_store::Op;
use larder_store::catalog::{HOLDERS_MAX, HeldContent, Holder, NewNode};

/// The desired state of a published item.
pub(super) struct WantedItem<'a> {
    pub(super) folder: NodeId,
    pub(super) entry: &'a PublishedEntry,
    pub(super) known: Option<&'a PublishedItem>,
    pub(super) content: NodeContent,
    /// The BLAKE3 hash of the content of a file.
    pub(super) hash: Option<ChunkId>,
    pub(super) stamp: Stamp,
}

impl WantedItem<'_> {
    /// Returns the operation that creates the item as node `id` of `actor`.
    pub(super) fn creation(&self, actor: &Actor, id: NodeId) -> Op {
        let kind = match self.content {
            NodeContent::File(_) => NodeKind::File,
            NodeContent::Target(_) => NodeKind::Symlink,
            _ => NodeKind::Folder,
        };
        let mtime = (kind != NodeKind::Folder).then_some(self.stamp.mtime);
        let Actor { uid, gid, .. } = *actor;
        // The present mode, if the item has waited for this since it was listed.
        let mode = self.stamp.mode;
        let content = self.content.clone();
        let node = NewNode { id, kind, mode, uid, gid, content, mtime, draft: false };
        Op::Create { parent: self.folder, name: self.entry.name.clone(), node: Box::new(node) }
    }

    /// Returns the operation that records that this device has the content of the item, which is `node`.
    /// `None` for an item without chunks.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the index.
    pub(super) fn holding(&self, drive: &Drive, node: NodeId, keep: KeepHeld) -> Result<Option<Op>> {
        let NodeContent::File(head) = &self.content else { return Ok(None) };
        if head.size_bytes == 0 {
            return Ok(None);
        }
        let known = HeldContent::read(drive.catalog(), head)?;
        // Several files may have the same content.
        let mut holders = known.map(|known| known.holders).unwrap_or_default();
        holders.retain(|holder| holder.node != node);
        holders.truncate(HOLDERS_MAX - 1);
        holders.insert(0, Holder { device: String::new(), node });
        let hash = self.hash.filter(|_| head.content_hash().is_none());
        let held = HeldContent::new(drive.now(), keep, holders);
        Ok(Some(HeldContent { is_committed: true, hash, ..held }.store(head)))
    }
}
