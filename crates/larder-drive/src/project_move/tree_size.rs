//! Counts what a file or folder takes of a quota.

use crate::Drive;
use larder_core::{Node, Result, stop};
use larder_store::catalog::entries;
use std::collections::HashMap;

/// The size of a node with everything below it.
pub(super) struct TreeSize {
    /// The bytes that count against a quota.
    pub(super) bytes: u64,
    /// True if a file has another name outside the tree, so that deleting the tree frees less.
    pub(super) has_outside_links: bool,
}

impl TreeSize {
    /// Walks the tree at `top`, and calls `check` for each node.
    pub(super) fn new(
        drive: &Drive,
        top: &Node,
        check: impl Fn(&Node) -> Result<()>,
    ) -> Result<Self> {
        let mut unseen_names = HashMap::new();
        let mut bytes = 0_u64;
        let mut add = |node: &Node| {
            let is_new = !unseen_names.contains_key(&node.id);
            if let Some(root) = node.manifest_root() {
                if is_new {
                    bytes = bytes.saturating_add(root.allocated_bytes);
                }
                if node.nlink > 1 {
                    let unseen = unseen_names.entry(node.id).or_insert(node.nlink);
                    *unseen = unseen.saturating_sub(1);
                }
            }
            check(node)
        };

        add(top)?;
        let mut folders = Vec::from_iter(top.is_folder().then_some(top.id));
        while let Some(folder) = folders.pop() {
            stop::check()?;
            for entry in entries(drive.catalog(), folder) {
                let node = entry?.node;
                add(&node)?;
                if node.is_folder() {
                    folders.push(node.id);
                }
            }
        }

        Ok(Self {
            bytes,
            has_outside_links: unseen_names.values().any(|unseen| *unseen > 0),
        })
    }
}

/// Returns [`TreeSize::bytes`] for the tree at `top`.
pub(super) fn live_bytes(drive: &Drive, top: &Node) -> Result<u64> {
    Ok(TreeSize::new(drive, top, |_| Ok(()))?.bytes)
}
