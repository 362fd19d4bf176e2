//! Fetches the files that rules keep on this device, after everything that a user requested.
//!
//! The rules determine these files, so only their pauses are recorded.

use super::Fetch;
use super::orders::{FILES_MAX, FetchOrder};
use super::records::FetchRecord;
use super::residency;
use larder_core::{ChunkId, NodeId, Result, existing};

/// The class below all priorities of users.
pub(super) const PRIORITY: u8 = 0;
/// Number of waiting pinned files at which no more are added; the caller continues once some have arrived.
/// Other files do not count: a user may have paused thousands of them.
const WAITING_MAX: usize = 1000;

/// Result of [`Fetch::pin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pinned {
    /// All of the file is on this device, or it is no longer a file.
    Here,
    /// The file is being fetched.
    Coming,
    /// Too many files are being fetched; try again later.
    Full,
}

impl Fetch {
    /// Fetches the missing chunks of a file.
    pub fn pin(&self, id: NodeId) -> Result<Pinned> {
        let shared = &*self.shared;
        let found = existing(shared.survey_file(id, None))?;
        let Some(found) = found.filter(|found| !found.missing.is_empty()) else { return Ok(Pinned::Here) };
        let mut scheduler = shared.scheduler.lock();
        let now = shared.now();
        let requested = &mut scheduler.requested;
        if requested.get(id).is_some() {
            return Ok(Pinned::Coming);
        }
        let are_many_waiting = requested.waiting_with(PRIORITY).nth(WAITING_MAX - 1).is_some();
        if are_many_waiting || requested.unfinished() >= FILES_MAX {
            return Ok(Pinned::Full);
        }
        let transfer = FetchRecord { order: requested.next_order, ..FetchRecord::new(PRIORITY, None, None) };
        requested.add(id, transfer, Some((found.total, found.here)), now);
        shared.pump(&mut scheduler, None);
        shared.feed_cv.notify_one();
        Ok(Pinned::Coming)
    }

    /// Cancels the unfinished files for which `keeps` returns false. Its second argument is true for a file
    /// that is only pinned, not requested.
    pub fn let_go(&self, keeps: impl Fn(NodeId, bool) -> bool) -> Result<()> {
        let shared = &*self.shared;
        let _one = shared.records.lock();
        let mut unfinished: Vec<(NodeId, bool)> = {
            let scheduler = shared.scheduler.lock();
            let files = scheduler.requested.files.iter().filter(|(_, file)| !file.phase.has_ended());
            files.map(|(id, file)| (*id, file.transfer.priority == PRIORITY)).collect()
        };
        unfinished.retain(|(id, is_pinned)| !keeps(*id, *is_pinned));
        self.order_files(FetchOrder::Cancel, unfinished.into_iter().map(|(id, _)| id)).map(drop)
    }

    /// Returns the chunks of a file that are on this device, with their lengths in bytes.
    ///
    /// # Errors
    /// `NotFound`; errors from the store.
    pub fn resident_chunks(&self, id: NodeId) -> Result<Vec<(ChunkId, u64)>> {
        let node = self.shared.catalog.node(id)?;
        node.head().map_or(Ok(Vec::new()), |head| residency::resident_chunks(&*self.shared.chunks, head))
    }
}
