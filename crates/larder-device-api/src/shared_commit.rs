//! Decides which of a request's entries are applied in a single commit.
//!
//! A device sends files that an application wrote together in one request. Committing them together
//! lets other devices see them atomically, for example a database with its journal, or an index
//! with the files that it refers to. It also saves space, because every commit rewrites the
//! folder's record.

use larder_store::catalog::{OutboxEntry, OutboxStep};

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

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ManifestRoot, NodeId, OpId, Timestamp};

    #[test]
    fn very_large_files_get_their_own_commits() {
        let entry = |size_bytes| {
            let manifest_root = ManifestRoot {
                size_bytes,
                ..ManifestRoot::default()
            };
            let step = OutboxStep::Content {
                node: NodeId(7),
                was: None,
                head: manifest_root,
                mtime: Timestamp(1),
            };
            OutboxEntry {
                op_id: OpId(1),
                steps: vec![step],
                times: Vec::new(),
            }
        };
        let entries = [
            1,
            MAX_SHARED_COMMIT_BYTES - 1,
            1,
            MAX_SHARED_COMMIT_BYTES + 1,
        ]
        .map(entry);
        assert_eq!(
            [0, 2, 3].map(|from| shared_count(&entries[from..], 9)),
            [2, 1, 1]
        );
        assert_eq!(shared_count(&entries, 1), 1);
    }
}
