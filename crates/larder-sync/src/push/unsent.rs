//! Summarizes the unsent changes for the user when a project is unmounted.

use super::Pusher;
use larder_core::{NodeId, Result};
use larder_device_proto::MAX_PUSH_ENTRIES;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of entries read to compute the totals.
const MAX_ENTRIES_READ: usize = 100_000;

/// Changes that the server does not have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct UnsentFiles {
    /// The number of unsent changes.
    pub changes: u64,
    /// The number of files with new content among them.
    pub files: u64,
    /// The total size of these files, in bytes. The server may have parts of them.
    pub bytes: u64,
}

impl Pusher {
    /// Flushes the outbox for up to `timeout`, giving up early if uploads stall. Returns what
    /// remains unsent.
    pub fn finish(&self, timeout: Duration) -> Result<UnsentFiles> {
        self.flush(timeout)?;

        let outbox = &self.shared.mirror.store;
        let mut sizes: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut number = 0;
        for _ in 0..MAX_ENTRIES_READ / MAX_PUSH_ENTRIES {
            let page = outbox.queued(number, MAX_PUSH_ENTRIES)?;
            let Some(last) = page.last() else { break };
            number = last.number + 1;
            for step in page.iter().flat_map(|entry| &entry.steps) {
                if let Some(id) = step.subject()
                    && let Some(manifest_root) = step.manifest_root()
                {
                    sizes.insert(id, manifest_root.size_bytes);
                }
            }
        }

        let changes = outbox.queue_state()?.len;
        Ok(UnsentFiles {
            changes,
            files: sizes.len() as u64,
            bytes: sizes.values().sum(),
        })
    }
}
