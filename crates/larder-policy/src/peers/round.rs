//! The Bloom filters for one round of focused sync, with which a requester lists the slices of a
//! file that it already has.
//!
//! False positives hide a few missing slices, and the peer will not send those. Only a different
//! salt reveals them, so a salt must never be reused across rounds.

use super::{BloomFilter, PartOutcome, SourcePart};
use larder_core::ChunkId;
use std::collections::HashSet;

/// Maximum number of salts to try per round. With 41 of 4,096 slices missing, a single salt hides
/// at least one of them in 56% of rounds, whereas the best of four does so in 10%.
const MAX_SALTS: usize = 4;

/// The data that a requester sends in one round.
pub struct FocusRound {
    /// A Bloom filter of the slices that the requester has, sized for the whole file.
    pub filter: BloomFilter,
    /// The number of missing slices that are not hidden by false positives.
    pub visible_missing: usize,
}

impl FocusRound {
    /// Maximum number of rounds per file, across all peers.
    pub const MAX_ROUNDS: usize = 8;

    /// Builds a filter of all the file's slices except the `missing` ones. `salt` must return
    /// random bytes.
    pub fn new(
        all_slices: &[ChunkId],
        missing: &[ChunkId],
        salt: &mut dyn FnMut() -> [u8; 16],
    ) -> Self {
        let missing_set: HashSet<&ChunkId> = missing.iter().collect();
        let mut with_new_salt = || {
            let mut filter = BloomFilter::new(all_slices.len(), salt());
            for id in all_slices {
                if !missing_set.contains(id) {
                    filter.insert(id);
                }
            }
            Self {
                visible_missing: missing.iter().filter(|id| !filter.may_contain(id)).count(),
                filter,
            }
        };

        let mut best = with_new_salt();
        for _ in 1..MAX_SALTS {
            if best.visible_missing < missing.len() {
                best = std::cmp::max_by_key(best, with_new_salt(), |round| round.visible_missing);
            }
        }
        best
    }

    /// Returns the outcome of `part` after a complete response. If a false positive hid one of its
    /// chunks, the outcome allows requesting from the same peer again. `ids` are all the chunks
    /// being fetched, which `part` refers to by index.
    pub fn outcome(&self, part: &SourcePart, ids: &[ChunkId]) -> PartOutcome {
        let is_hidden = part
            .chunks
            .iter()
            .any(|at| self.filter.may_contain(&ids[*at]));
        if is_hidden {
            PartOutcome::Abandoned
        } else {
            PartOutcome::Complete
        }
    }
}
