//! Finds how much of held contents is here, for lists of files. A list may have many long files, so each is
//! judged by a part of its chunks.

use crate::{LocalState, fetch};
use larder_core::{ChunkId, Head, ManifestCursor, Result, manifest};
use larder_store::ChunkStore;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of extents by which a content is judged: about a GiB.
const JUDGED_EXTENTS: usize = 4096;
/// The number of extents that an answer reads before it judges further contents by [`FEW_EXTENTS`]: those of
/// 16 long files. A folder may have many files of terabytes, and strangers may list it.
const ANSWER_EXTENTS: usize = 16 * JUDGED_EXTENTS;
/// The number of extents by which a content is judged late in a long answer: all extents of most photos, and
/// about 16 MiB of a film.
const FEW_EXTENTS: usize = manifest::HEAD_MAX;

/// Finds how much of held contents is here, for one answer. The more files the answer describes, the less it
/// reads for each.
#[derive(Debug)]
pub struct HeldStates {
    /// The extents that are left before contents are judged by few.
    left: AtomicUsize,
}

impl Default for HeldStates {
    fn default() -> Self {
        Self { left: AtomicUsize::new(ANSWER_EXTENTS) }
    }
}

impl HeldStates {
    /// Returns how much of a held content is here. Looks only at its first GiB and its last chunk, or at even
    /// less in a long answer.
    ///
    /// # Errors
    /// `Corrupt` for an invalid manifest; errors of the index.
    pub fn get(&self, chunks: &dyn ChunkStore, head: &Head) -> Result<LocalState> {
        let left = self.left.load(Ordering::Relaxed);
        let most = if left > 0 { JUDGED_EXTENTS } else { FEW_EXTENTS };
        let mut cursor = ManifestCursor::new(head)?;
        let mut ids: Vec<ChunkId> = Vec::new();
        let mut at = 0;
        for _ in 0..most {
            let Some(entry) = cursor.locate(at, |page| fetch::page_here(chunks, page))? else {
                break;
            };
            // A page that is not here stands for its chunks.
            let found = entry.located();
            ids.push(found.extent.id);
            at = found.start + found.extent.len_bytes;
        }
        if at < head.size_bytes {
            // Readers begin at the start, so without its end, a content is not complete.
            let last = cursor.locate(head.size_bytes - 1, |page| fetch::page_here(chunks, page))?;
            ids.extend(last.map(|entry| entry.located().extent.id));
        }
        self.left.store(left.saturating_sub(ids.len()), Ordering::Relaxed);
        ids.retain(|id| !id.is_hole());
        Ok(match chunks.missing(&ids)?.len() {
            0 => LocalState::Available,
            missing if missing == ids.len() => LocalState::OnlineOnly,
            _ => LocalState::Partial,
        })
    }
}
