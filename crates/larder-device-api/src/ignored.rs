//! Purges the published items that a device deletes because it has begun to ignore them.

use larder_core::{ErrorKind, NodeId, OutboxEntry, OutboxStep, Result};
use larder_drive::{Actor, Drive, IGNORED_XATTR, sign_ignored_mark};

/// Signs the marks in `entries` with the ID of their `device`, so that no member can have the
/// deletion of someone else's file taken for a purge.
pub(crate) fn sign_marks(entries: &mut [OutboxEntry], device: &str) {
    for step in entries.iter_mut().flat_map(|entry| &mut entry.steps) {
        if let OutboxStep::Xattr {
            name,
            value: Some(value),
            ..
        } = step
            && name == IGNORED_XATTR
        {
            *value = sign_ignored_mark(device, value);
        }
    }
}

/// Returns the nodes that `entries` delete, if the project has published files.
pub(crate) fn deleted_nodes(drive: &Drive, entries: &[OutboxEntry]) -> Vec<NodeId> {
    if !drive.hosted().is_enabled() {
        return Vec::new();
    }
    let steps = entries.iter().flat_map(|entry| &entry.steps);
    steps
        .filter_map(|step| match step {
            OutboxStep::Unlink { node, .. } => Some(*node),
            _ => None,
        })
        .collect()
}

/// Purges those of `nodes` that are deleted, and that `device` has marked. After an error, the
/// device repeats its request, which continues the purge.
pub(crate) fn purge(drive: &Drive, actor: &Actor, device: &str, nodes: &[NodeId]) -> Result<()> {
    for node in nodes {
        match drive.history().purge_ignored(actor, device, *node) {
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            purged => purged?,
        }
    }
    Ok(())
}
