//! Estimates how much device-hosted content is available locally, for file listings. A listing may
//! contain many large files, so only a sample of each file's chunks is checked.

use crate::{LocalState, fetch};
use larder_core::{ChunkId, ManifestCursor, ManifestRoot, Result, manifest};
use larder_store::ChunkStore;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Number of extents sampled per file, which cover about 1 GiB of content.
const SAMPLE_EXTENTS: usize = 4096;
/// The number of extents that one response may sample, which is enough for 16 large files. After
/// that, each file gets only [`SMALL_SAMPLE_EXTENTS`]. The limit is needed because a folder may
/// contain many terabyte-sized files, and anonymous users may be able to list it.
const EXTENTS_PER_RESPONSE: usize = 16 * SAMPLE_EXTENTS;
/// Number of extents sampled per file once the budget is spent. Covers most photos entirely, and
/// about 16 MiB of a video.
const SMALL_SAMPLE_EXTENTS: usize = manifest::MAX_ROOT_EXTENTS;

/// Estimates the local availability of device-hosted files for one response. The sample per file
/// shrinks once the response has covered many files.
#[derive(Debug)]
pub struct AvailabilityEstimator {
    /// Remaining extent budget before the smaller sample is used.
    remaining_budget: AtomicUsize,
}

impl Default for AvailabilityEstimator {
    fn default() -> Self {
        Self {
            remaining_budget: AtomicUsize::new(EXTENTS_PER_RESPONSE),
        }
    }
}

impl AvailabilityEstimator {
    /// Estimates how much of the content is available locally. Checks only the first GiB and the
    /// last chunk, or less once the budget is spent.
    ///
    /// # Errors
    /// `Corrupt` for an invalid manifest; index errors.
    pub fn estimate(&self, chunks: &dyn ChunkStore, root: &ManifestRoot) -> Result<LocalState> {
        let remaining_budget = self.remaining_budget.load(Ordering::Relaxed);
        let sample_size = if remaining_budget > 0 {
            SAMPLE_EXTENTS
        } else {
            SMALL_SAMPLE_EXTENTS
        };

        let mut cursor = ManifestCursor::new(root)?;
        let mut ids: Vec<ChunkId> = Vec::new();
        let mut offset = 0;
        for _ in 0..sample_size {
            let Some(entry) = cursor.locate(offset, |page| fetch::local_page(chunks, page))? else {
                break;
            };
            // A missing manifest page stands in for the chunks that it lists.
            let located = entry.located();
            ids.push(located.extent.id);
            offset = located.start + located.extent.len_bytes;
        }

        if offset < root.size_bytes {
            // Readers usually go front to back, so the last chunk is a good test for completeness.
            let last =
                cursor.locate(root.size_bytes - 1, |page| fetch::local_page(chunks, page))?;
            if let Some(entry) = last {
                ids.push(entry.located().extent.id);
            }
        }
        self.remaining_budget.store(
            remaining_budget.saturating_sub(ids.len()),
            Ordering::Relaxed,
        );

        ids.retain(|id| !id.is_hole());
        Ok(match chunks.missing(&ids)?.len() {
            0 => LocalState::Available,
            missing if missing == ids.len() => LocalState::OnlineOnly,
            _ => LocalState::Partial,
        })
    }
}
