//! Operations that put an item of the local folder into the project.

use super::records::PublishedItem;
use crate::folder::tree::PublishedEntry;
use larder_core::{ChunkId, KeepHosted, ManifestRoot, NodeContent, NodeId, NodeKind, Result};
use larder_drive::{Actor, Drive};
use larder_policy::folder_sync::ChangeToken;
use larder_store::Op;
use larder_store::catalog::{HostDevice, HostedContent, MAX_HOSTS, NewNode};

/// The desired state of a published item.
pub(super) struct WantedItem<'a> {
    pub(super) folder: NodeId,
    pub(super) entry: &'a PublishedEntry,
    pub(super) previous: Option<&'a PublishedItem>,
    pub(super) content: NodeContent,
    /// The BLAKE3 hash of the content of a file.
    pub(super) hash: Option<ChunkId>,
    pub(super) change_token: ChangeToken,
}

impl WantedItem<'_> {
    /// Returns the operation that creates the item as node `id`, owned by `actor`.
    pub(super) fn create_op(&self, actor: &Actor, id: NodeId) -> Op {
        let kind = match self.content {
            NodeContent::File(_) => NodeKind::File,
            NodeContent::Target(_) => NodeKind::Symlink,
            _ => NodeKind::Folder,
        };
        let mtime = (kind != NodeKind::Folder).then_some(self.change_token.mtime);

        let node = NewNode {
            id,
            kind,
            // Use the current mode, which may have changed since the item was listed.
            mode: self.change_token.mode,
            uid: actor.uid,
            gid: actor.gid,
            content: self.content.clone(),
            mtime,
            draft: false,
        };
        Op::Create {
            parent: self.folder,
            name: self.entry.name.clone(),
            node: Box::new(node),
        }
    }

    /// Like [`WantedItem::host_op`], for content that the server reads in place. Its record lists
    /// no hosts.
    pub(super) fn in_place_op(&self, drive: &Drive) -> Option<Op> {
        let NodeContent::File(manifest_root) = &self.content else {
            return None;
        };
        if manifest_root.size_bytes == 0 {
            return None;
        }
        let hosted = HostedContent::new(drive.now(), KeepHosted::Never, Vec::new());
        Some(self.record_op(hosted, manifest_root))
    }

    /// Returns the operation that records this device as a host of the item's content, where `node`
    /// is the item's node. Returns `None` for an item without chunks.
    ///
    /// # Errors
    /// `Corrupt` if a record is corrupt, or any error from the index.
    pub(super) fn host_op(
        &self,
        drive: &Drive,
        node: NodeId,
        keep: KeepHosted,
    ) -> Result<Option<Op>> {
        let NodeContent::File(manifest_root) = &self.content else {
            return Ok(None);
        };
        if manifest_root.size_bytes == 0 {
            return Ok(None);
        }

        let existing = HostedContent::read(drive.catalog(), manifest_root)?;
        // Several files may have the same content.
        let mut hosts = existing.map(|existing| existing.hosts).unwrap_or_default();
        hosts.retain(|host| host.node != node);
        hosts.truncate(MAX_HOSTS - 1);
        let this_device = HostDevice {
            // In a device's own records, an empty id stands for that device.
            device: String::new(),
            node,
        };
        hosts.insert(0, this_device);

        let hosted = HostedContent::new(drive.now(), keep, hosts);
        Ok(Some(self.record_op(hosted, manifest_root)))
    }

    /// Returns the operation that stores `hosted` as committed. The record includes the file's
    /// hash, unless the manifest root already provides it.
    fn record_op(&self, hosted: HostedContent, manifest_root: &ManifestRoot) -> Op {
        let hash = match manifest_root.content_hash() {
            Some(_) => None,
            None => self.hash,
        };
        let committed = HostedContent {
            is_committed: true,
            hash,
            ..hosted
        };
        committed.to_op(manifest_root)
    }
}
