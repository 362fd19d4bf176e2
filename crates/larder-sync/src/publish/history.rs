//! Finds the ignored files that the server has kept in the project's history.
//!
//! The server purges a file that its host has begun to ignore, unless that would destroy the last
//! copy of a version. Members can then still read the file, which its owner has to hear about.

use super::{PublishScanner, records};
use larder_core::{NodeId, Result};
use larder_device_proto::{MAX_QUERY_NODES, RemoteChange};
use larder_policy::folder_sync::TreePath;

impl PublishScanner {
    /// Returns the local path of an ignored file that is still in the history. Call this once the
    /// outbox is empty. Makes no request unless a file has been ignored, and has not been purged.
    ///
    /// # Errors
    /// Errors from the server and the store.
    pub fn find_unpurged(&self) -> Result<Option<TreePath>> {
        let shared = &self.shared;
        loop {
            let mut files = records::ignored_files(shared.deps.drive.catalog(), MAX_QUERY_NODES)?;
            if files.is_empty() {
                return Ok(None);
            }
            let nodes: Vec<NodeId> = files.iter().map(|(node, _)| *node).collect();
            let page = self.deps.origin.states(&[], &nodes)?;
            files.truncate(page.done);

            let mut unpurged = None;
            let mut ops = Vec::new();
            for (node, path) in files {
                // Someone may have restored the file, or the user may have published it again.
                let is_gone = |change: &_| matches!(change, RemoteChange::Gone(id) if *id == node);
                if !page.purged.contains(&node)
                    && page.changes.iter().any(is_gone)
                    && shared.item_at(shared.root_node()?, &path)?.is_none()
                {
                    unpurged.get_or_insert(path);
                } else {
                    ops.push(records::set_ignored_file(node, None));
                }
            }
            if !ops.is_empty() {
                shared.commit(ops)?;
            }
            if unpurged.is_some() {
                return Ok(unpurged);
            }
        }
    }
}
