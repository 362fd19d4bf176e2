//! Summarizes the unsent changes for the user when a project is unmounted or its outbox is held.

use super::Pusher;
use super::paused::{PausedEntries, Wait};
use crate::Mirror;
use larder_core::{NodeId, OutboxStep, Result};
use larder_device_proto::MAX_PUSH_ENTRIES;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of entries read to compute the totals.
const MAX_ENTRIES_READ: usize = 100_000;
/// Maximum number of paths in a summary of held changes.
const MAX_HELD_PATHS: usize = 10;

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
    /// True if some of the files wait for a paused file, even after the next mount.
    pub has_paused: bool,
}

/// What the held changes of a previous device would do on the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct HeldChanges {
    /// The number of changes that replace the content of a file.
    pub overwritten: u64,
    /// The number of deletions.
    pub deleted: u64,
    /// The number of renames and moves.
    pub moved: u64,
    /// The number of new files and folders.
    pub created: u64,
    /// The first few paths that would change.
    pub paths: Vec<String>,
}

impl Mirror {
    /// Summarizes the held changes, which takes reading all of them. Returns `None` unless the
    /// outbox is held.
    pub fn held_changes(&self) -> Result<Option<HeldChanges>> {
        if !self.is_held()? {
            return Ok(None);
        }

        let mut held = HeldChanges::default();
        for entry in self.held_entries()? {
            let entry = entry?;
            for step in &entry.steps {
                match step {
                    OutboxStep::Content { .. } | OutboxStep::Rename { over: Some(_), .. } => {
                        held.overwritten += 1
                    }
                    OutboxStep::Unlink { .. } => held.deleted += 1,
                    OutboxStep::Rename { .. } | OutboxStep::Exchange { .. } => held.moved += 1,
                    OutboxStep::Create { .. }
                    | OutboxStep::Link { .. }
                    | OutboxStep::Undelete { .. }
                    | OutboxStep::UndeleteEmpty { .. } => held.created += 1,
                    OutboxStep::Attrs { .. }
                    | OutboxStep::Xattr { .. }
                    | OutboxStep::Expect { .. } => {}
                }
            }

            let is_about_root = entry
                .steps
                .iter()
                .all(|step| step.subject() == Some(NodeId::ROOT));
            if held.paths.len() < MAX_HELD_PATHS
                && !is_about_root
                && let Some(path) = self.entry_path(&entry)?
                && !held.paths.contains(&path)
            {
                held.paths.push(path);
            }
        }
        Ok(Some(held))
    }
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
            has_paused: PausedEntries::read(self.uploads().facts())?
                .waiting
                .values()
                .any(|wait| matches!(wait, Wait::Paused(_))),
        })
    }
}
