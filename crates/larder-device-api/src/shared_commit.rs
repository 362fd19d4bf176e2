//! Decides which of a request's entries are applied in a single commit.
//!
//! A device sends files that an application wrote together in one request. Committing them together
//! lets other devices see them atomically, for example a database with its journal, or an index
//! with the files that it refers to. It also saves space, because every commit rewrites the
//! folder's record.
//!
//! That also holds for several versions of one file, of which other devices only see the last.

use larder_core::NodeId;
use larder_store::catalog::{Op, OutboxEntry, OutboxStep, entries_to_ops, is_backup_name};
use std::collections::HashSet;

/// Maximum total size of the files in one shared commit, in bytes. Checking that the server has all
/// their chunks takes about a second, and a retried request checks them again.
const MAX_SHARED_COMMIT_BYTES: u64 = 64 << 30;

/// Returns how many leading `entries` can share a commit: at least one, and at most `max_count`.
pub(crate) fn shared_count(entries: &[OutboxEntry], max_count: usize) -> usize {
    let mut bytes = 0_u64;
    for (index, entry) in entries.iter().take(max_count).enumerate() {
        for root in entry.steps.iter().filter_map(OutboxStep::manifest_root) {
            bytes = bytes.saturating_add(root.size_bytes);
        }
        if bytes > MAX_SHARED_COMMIT_BYTES {
            return index.max(1);
        }
    }
    entries.len().min(max_count).max(1)
}

/// Returns the operations of a shared commit, which give each version of a file its own time.
pub(crate) fn shared_ops(entries: &[OutboxEntry]) -> Vec<Op> {
    let mut ops = Vec::new();
    let mut start = 0;
    let mut written_files = HashSet::new();
    for (index, entry) in entries.iter().enumerate() {
        let mut superseded = entry.steps.iter().filter_map(superseded_file);
        if superseded.any(|file| written_files.contains(&file)) {
            ops.extend(entries_to_ops(&entries[start..index]));
            ops.push(Op::AdvanceTime);
            start = index;
            written_files.clear();
        }

        for step in &entry.steps {
            if step.manifest_root().is_some_and(|root| root.size_bytes > 0) {
                written_files.extend(step.subject());
            }
        }
    }
    ops.extend(entries_to_ops(&entries[start..]));
    ops
}

/// Returns the file whose current version a step ends.
fn superseded_file(step: &OutboxStep) -> Option<NodeId> {
    match step {
        OutboxStep::Content { node, .. } => Some(*node),
        OutboxStep::Rename { node, from, to, .. } if is_backup_name(&to.1, &from.1) => Some(*node),
        _ => step.removed_file(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ManifestRoot, OpId, Timestamp};

    #[test]
    fn only_very_large_files_get_their_own_commits() {
        let entry = |(file, size_bytes)| {
            let manifest_root = ManifestRoot {
                size_bytes,
                ..ManifestRoot::default()
            };
            let step = OutboxStep::Content {
                node: NodeId(file),
                was: None,
                head: manifest_root,
                mtime: Timestamp(1),
            };
            OutboxEntry {
                op_id: OpId(1),
                steps: vec![step],
                times: Vec::new(),
                name_changes: Vec::new(),
            }
        };
        let versions = [(1, 1), (2, 1), (1, 1), (2, 1)].map(entry);
        assert_eq!(shared_count(&versions, 9), 4);

        let entries = [
            (1, 1),
            (2, MAX_SHARED_COMMIT_BYTES - 1),
            (3, 1),
            (4, MAX_SHARED_COMMIT_BYTES + 1),
        ]
        .map(entry);
        assert_eq!(
            [0, 2, 3].map(|from| shared_count(&entries[from..], 9)),
            [2, 1, 1]
        );
        assert_eq!(shared_count(&entries, 1), 1);
    }
}
