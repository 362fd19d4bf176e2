//! Fetches the files that rules keep on this device, after everything that a user requested.
//!
//! The rules determine these files, so only their pauses are recorded.

use super::orders::{FILES_MAX, FetchOrder};
use super::records::FetchRecord;
use super::residency::{self, Survey};
use super::{Fetch, FetchState};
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
        let Some(found) = shared.missing_of(id)? else { return Ok(Pinned::Here) };
        let mut scheduler = shared.scheduler.lock();
        let now = shared.now();
        let requested = &mut scheduler.requested;
        if requested.files.get(&id).is_some_and(|file| !file.phase.has_ended()) {
            return Ok(Pinned::Coming);
        }
        let are_many_waiting = requested.waiting_with(PRIORITY).nth(WAITING_MAX - 1).is_some();
        if are_many_waiting || requested.unfinished() >= FILES_MAX {
            return Ok(Pinned::Full);
        }
        let order = requested.next_order;
        let transfer = FetchRecord {
            priority: PRIORITY,
            ttl_ms: None,
            order,
            is_paused: false,
            limit_bytes_per_s: None,
        };
        requested.add(id, transfer, Some((found.total, found.here)), now);
        shared.pump(&mut scheduler, None);
        shared.feed_cv.notify_one();
        Ok(Pinned::Coming)
    }

    /// Cancels the unfinished files for which `keeps` returns false. Its second argument is true for a file
    /// that is only pinned, not requested.
    pub fn let_go(&self, keeps: impl Fn(NodeId, bool) -> bool) -> Result<()> {
        let shared = &*self.shared;
        let _one = shared.records_lock.lock();
        let mut unfinished: Vec<(NodeId, bool)> = {
            let scheduler = shared.scheduler.lock();
            let files = scheduler.requested.files.iter().filter(|(_, file)| !file.phase.has_ended());
            files.map(|(id, file)| (*id, file.transfer.priority == PRIORITY)).collect()
        };
        unfinished.retain(|(id, is_pinned)| !keeps(*id, *is_pinned));
        let mut scheduler = shared.scheduler.lock();
        let gone = unfinished.into_iter().map(|(id, _)| id);
        let ops: Vec<_> =
            gone.filter_map(|id| shared.apply_order(&mut scheduler, FetchOrder::Cancel, id)).collect();
        shared.pump(&mut scheduler, None);
        drop(scheduler);
        shared.store_records(ops)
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

impl FetchState {
    fn missing_of(&self, id: NodeId) -> Result<Option<Survey>> {
        Ok(existing(self.survey_file(id, None))?.filter(|found| !found.missing.is_empty()))
    }
}
