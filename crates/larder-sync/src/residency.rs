//! The residency of a path: how many bytes of the files at and below it are on this device, and
//! why.

use larder_core::{DrivePath, Error, Node, NodeId, Result, existing};
use larder_drive::{DeviceRules, Drive, Subtree};
use larder_policy::selective_sync::Decision;
use larder_store::Catalog;

/// How much of the data at and below a path is stored locally, and the rule that applies.
#[derive(Clone, Copy, Debug)]
pub struct PathResidency {
    /// The selective sync decision for the path.
    pub decision: Decision,
    /// The number of files at and below the path.
    pub files: u64,
    /// The total size of those files.
    pub total_bytes: u64,
    /// How many of those bytes are stored on this device.
    pub local_bytes: u64,
}

impl PathResidency {
    /// Computes the residency of `path` under `device_rules`, even if the rules hide the path.
    /// `catalog` is the local replica of the server's catalog.
    ///
    /// # Errors
    /// `NotFound` if the path does not exist, or any error from the store.
    pub fn read(
        drive: &Drive,
        catalog: &dyn Catalog,
        device_rules: &DeviceRules,
        path: &DrivePath,
    ) -> Result<Self> {
        let node = find_even_if_hidden(drive, catalog, path)?;
        let decision = device_rules.decide(path, node.kind);
        let mut residency = Self {
            decision,
            files: 0,
            total_bytes: 0,
            local_bytes: 0,
        };

        let subtree = Subtree {
            catalog,
            root: node,
            path: path.clone(),
        };
        subtree.for_each_file(
            |_| true,
            |_, node| {
                if node.is_file() {
                    residency.files += 1;
                    let local_bytes = drive.contents().residency(&node)?.bytes;
                    // Saturate, because three huge sparse files can add up to more than 2^64 bytes.
                    residency.total_bytes = residency.total_bytes.saturating_add(node.size_bytes());
                    residency.local_bytes = residency.local_bytes.saturating_add(local_bytes);
                }
                Ok(())
            },
        )?;
        Ok(residency)
    }
}

/// Returns the node at `path`, even if the rules hide it.
pub(crate) fn find_even_if_hidden(
    drive: &Drive,
    catalog: &dyn Catalog,
    path: &DrivePath,
) -> Result<Node> {
    if let Some(node) = existing(drive.resolve(path))? {
        return Ok(node);
    }

    let mut node = catalog.node(NodeId::ROOT)?;
    for name in path.names() {
        node = catalog
            .lookup(node.id, name)
            .map_err(|_| Error::not_found(format!("{path} does not exist")))?;
    }
    Ok(node)
}
