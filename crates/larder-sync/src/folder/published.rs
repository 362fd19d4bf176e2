//! Uploads local files that the server lists, but that are only published.
//!
//! For example, a user publishes a disk of photos, and later syncs it to have a second copy. Both
//! sides then seem to have every file, although the server has none of their content.

use super::transfers::FileCopies;
use larder_core::{NodeId, Result};
use larder_device_proto::Origin;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{ItemContent, Row, Rows, SyncAction, TreePath};
use std::collections::HashSet;

/// Turns the `actions` that would accept a published file as synced into uploads, and returns those
/// uploads. Makes no request unless both sides have gained the same content.
pub(super) fn plan_uploads(
    origin: &dyn Origin,
    actions: &mut [SyncAction],
    rows: &Rows,
) -> Result<FileCopies> {
    let mut matches: Vec<(usize, TreePath, NodeId)> = Vec::new();
    for (index, action) in actions.iter().enumerate() {
        if let SyncAction::Adopt(path) | SyncAction::Copy(Side::Local, path) = action
            && let Some(node) = new_match(&rows[path])
        {
            matches.push((index, path.clone(), node));
        }
    }

    let nodes: Vec<NodeId> = matches.iter().map(|(_, _, node)| *node).collect();
    let hosted = origin.hosted_only(&nodes)?;
    let published: HashSet<NodeId> = hosted.iter().map(|file| file.node).collect();

    let mut uploads = FileCopies::new();
    for (index, path, node) in matches {
        if published.contains(&node) {
            let size_bytes = rows[&path].change_token.size_bytes;
            uploads.insert(path.clone(), (Side::Remote, size_bytes));
            actions[index] = SyncAction::Copy(Side::Remote, path);
        }
    }
    Ok(uploads)
}

/// Returns the server's file if both sides have the same content, which sync has not copied.
pub(super) fn new_match(row: &Row) -> Option<NodeId> {
    let remote = row.remote_item()?;
    let synced = row.base.as_ref().map(|base| &base.remote.content);
    let is_new_match = matches!(remote.content, ItemContent::File(_))
        && row.content(Side::Local) == Some(&remote.content)
        && synced != Some(&remote.content);
    is_new_match.then_some(NodeId(remote.id.number))
}
