//! The residency of a path: how many bytes of the files at and below it are on this device, and why.

use larder_core::{DrivePath, Error, Node, NodeId, Result, existing};
use larder_drive::{DeviceRules, Drive, Subtree};
use larder_policy::rules::Decision;
use larder_store::Catalog;

/// The residency of the files at and below a path, and the rule that decides it.
#[derive(Clone, Copy, Debug)]
pub struct PathResidency {
    /// The decision of the rules about the path.
    pub decision: Decision,
    /// Files at and below the path.
    pub files: u64,
    /// Their size.
    pub total_bytes: u64,
    /// The number of their bytes that are on this device.
    pub here_bytes: u64,
}

impl PathResidency {
    /// Returns the residency of `path` under `device_rules`, even if they hide it. `known` is the local
    /// catalog of the server's names.
    ///
    /// # Errors
    /// `NotFound` if there is no such path; errors of the store.
    pub fn read(
        drive: &Drive,
        known: &dyn Catalog,
        device_rules: &DeviceRules,
        path: &DrivePath,
    ) -> Result<Self> {
        let node = existing(drive.resolve(path))?.map_or_else(|| find_hidden(known, path), Ok)?;
        let decision = device_rules.decide(path, node.kind);
        let mut residency = Self { decision, files: 0, total_bytes: 0, here_bytes: 0 };
        Subtree { catalog: known, top: node, path: path.clone() }.each(
            |_| true,
            |_, node| {
                if node.is_file() {
                    residency.files += 1;
                    // Three files with huge holes can have more than 2^64 bytes.
                    let here_bytes = drive.contents().residency(&node)?.bytes;
                    residency.total_bytes = residency.total_bytes.saturating_add(node.size_bytes());
                    residency.here_bytes = residency.here_bytes.saturating_add(here_bytes);
                }
                Ok(())
            },
        )?;
        Ok(residency)
    }
}

/// Returns the node at `path`, even if the rules hide it.
fn find_hidden(known: &dyn Catalog, path: &DrivePath) -> Result<Node> {
    let mut node = known.node(NodeId::ROOT)?;
    for name in path.names() {
        node = known.lookup(node.id, name).map_err(|_| Error::not_found(path.to_string()))?;
    }
    Ok(node)
}
