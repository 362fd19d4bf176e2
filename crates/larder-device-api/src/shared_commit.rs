//! Decides which of a request's entries are applied in a single commit.
//!
//! A device sends files that an application wrote together in one request. Committing them together
//! lets other devices see them atomically, for example a database with its journal, or an index
//! with the files that it refers to. It also saves space, because every commit rewrites the
//! folder's record.

use larder_core::ManifestRoot;
use larder_store::catalog::{OutboxEntry, OutboxStep};

/// Maximum total size of the files in one shared commit, in bytes. Checking that the server has all
/// their chunks takes about a second, and a retried request checks them again.
const MAX_SHARED_COMMIT_BYTES: u64 = 64 << 30;

/// Returns how many leading `entries` can share a commit: at least one, and at most `max_count`.
pub(crate) fn shared_count(entries: &[OutboxEntry], max_count: usize) -> usize {
    let mut bytes = 0_u64;
    let fits = |entry: &&OutboxEntry| {
        let sizes = entry
            .steps
            .iter()
            .filter_map(OutboxStep::manifest_root)
            .map(|manifest_root: &ManifestRoot| manifest_root.size_bytes);
        bytes = sizes.fold(bytes, u64::saturating_add);
        bytes <= MAX_SHARED_COMMIT_BYTES
    };
    entries
        .iter()
        .take(max_count)
        .take_while(fits)
        .count()
        .max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{NodeId, OpId, Timestamp};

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
