//! The filters for one round of a focused sync, in which a requester says which slices of a file it has.
//!
//! A filter claims a few of the missing slices, too, and the neighbour will not send those. Only another salt
//! brings them, so a salt must never be used for two rounds.

use super::{PartEnd, SourcePart, Summary};
use larder_core::ChunkId;
use std::collections::HashSet;

/// The most salts that are tried for a round. With 41 of 4,096 slices missing, one salt hides some of them in
/// 56 % of the rounds, and each of four does in 10 %.
const SALTS_MAX: usize = 4;

/// What a requester sends in one round.
pub struct FocusRound {
    /// The slices that it has, in the windows of the whole file.
    pub summary: Summary,
    /// The number of missing slices that the summary shows as missing.
    pub count: usize,
}

impl FocusRound {
    /// The most rounds for one file, with all neighbours together.
    pub const ROUNDS_MAX: usize = 8;

    /// Summarises `all` slices of a file but the `missing` ones. `salt` returns random bytes.
    pub fn new(all: &[ChunkId], missing: &[ChunkId], salt: &mut dyn FnMut() -> [u8; 16]) -> Self {
        let lacks: HashSet<&ChunkId> = missing.iter().collect();
        let mut salted = || {
            let mut summary = Summary::new(all.len(), salt());
            all.iter().filter(|id| !lacks.contains(id)).for_each(|id| summary.insert(id));
            Self { count: missing.iter().filter(|id| !summary.may_have(id)).count(), summary }
        };
        let mut best = salted();
        for _ in 1..SALTS_MAX {
            if best.count < missing.len() {
                best = std::cmp::max_by_key(best, salted(), |round| round.count);
            }
        }
        best
    }

    /// Returns how `part` has ended after a whole answer: its neighbour is asked again if the filters have
    /// hidden a chunk of it. `ids` are the chunks of the call.
    pub fn answered(&self, part: &SourcePart, ids: &[ChunkId]) -> PartEnd {
        let is_hidden = part.chunks.iter().any(|at| self.summary.may_have(&ids[*at]));
        if is_hidden { PartEnd::Abandoned } else { PartEnd::Answered }
    }
}
