//! Open and claimed entries, for people: sums up what the server does not have when they unmount a project.

use super::Pusher;
use larder_core::{Head, NodeId, Result};
use larder_protocol::PUSHED_MAX;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of entries that are read for the sums.
const READ_MAX: usize = 100_000;

/// Changes that the server does not have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct UnsentFiles {
    /// Their number.
    pub changes: u64,
    /// The number of files with new content among them.
    pub files: u64,
    /// The total size of these files, in bytes. The server may have parts of them.
    pub bytes: u64,
}

impl Pusher {
    /// Sends what waits, at most for `limit`, and as long as nothing prevents it. Returns what is left.
    pub fn finish(&self, limit: Duration) -> Result<UnsentFiles> {
        self.rush(limit)?;
        let outbox = &self.shared.mirror.store;
        let mut sizes: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut number = 0;
        for _ in 0..READ_MAX / PUSHED_MAX {
            let page = outbox.queued(number, PUSHED_MAX)?;
            let Some(last) = page.last() else { break };
            number = last.number + 1;
            let heads = page.iter().flat_map(|entry| &entry.steps);
            let sized = |head: &Head| head.size_bytes;
            sizes.extend(heads.filter_map(|step| step.subject().zip(step.head().map(sized))));
        }
        let changes = outbox.queue_state()?.len;
        Ok(UnsentFiles { changes, files: sizes.len() as u64, bytes: sizes.values().sum() })
    }
}
