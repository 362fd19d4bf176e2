//! Chooses the entries of a request that share a commit.
//!
//! A device sends what a program has written together as one request. So other devices see all of it at one
//! moment: a database with its journal, or an index with the files that it names. It also saves space, since
//! each commit writes the record of the folder again.

use larder_core::Head;
use larder_store::catalog::{OutboxEntry, OutboxStep};

/// The largest total size of the files in a shared commit, in bytes. Checking whether the server has all
/// their chunks takes about a second, and a repeated request checks them again.
const SHARED_MAX_BYTES: u64 = 64 << 30;

/// Returns how many of the first `entries` may share a commit, at most `count_max`. A single entry always
/// may.
pub(crate) fn shared_count(entries: &[OutboxEntry], count_max: usize) -> usize {
    let mut bytes = 0_u64;
    let fits = |entry: &&OutboxEntry| {
        let sizes = entry.steps.iter().filter_map(OutboxStep::head).map(|head: &Head| head.size_bytes);
        bytes = sizes.fold(bytes, u64::saturating_add);
        bytes <= SHARED_MAX_BYTES
    };
    entries.iter().take(count_max).take_while(fits).count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{NodeId, OpId, Timestamp};

    #[test]
    fn very_large_files_have_commits_of_their_own() {
        let entry = |size_bytes| {
            let head = Head { size_bytes, ..Head::default() };
            let step = OutboxStep::Content { node: NodeId(7), was: None, head, mtime: Timestamp(1) };
            OutboxEntry { op_id: OpId(1), steps: vec![step], times: Vec::new() }
        };
        let entries = [1, SHARED_MAX_BYTES - 1, 1, SHARED_MAX_BYTES + 1].map(entry);
        assert_eq!([0, 2, 3].map(|from| shared_count(&entries[from..], 9)), [2, 1, 1]);
        assert_eq!(shared_count(&entries, 1), 1);
    }
}
