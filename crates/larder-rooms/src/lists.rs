//! Limits the total memory used by file lists across all rooms. A list counts until its last
//! reference is dropped, which may be held by a download that outlives its transfer.

use crate::transfer::Transfer;
use larder_core::{MemoryBudget, Reservation};
use larder_rest_proto::RoomFile;
use std::sync::{Arc, Weak};

/// The memory limit for the lists in one room, enough for 100,000 paths of 190 bytes.
pub(crate) const MAX_BYTES_PER_ROOM: usize = 24 << 20;
/// The memory limit for all rooms created by one user.
const MAX_BYTES_PER_CREATOR: usize = 2 * MAX_BYTES_PER_ROOM;
/// The memory limit for the whole server. One user gets at most a quarter of it, which is the same
/// share as for threads and request bodies.
const MAX_TOTAL_BYTES: usize = 4 * MAX_BYTES_PER_CREATOR;

/// The lists of all rooms.
pub(crate) struct ListMemory {
    budget: MemoryBudget,
    lists: Vec<(Weak<Vec<RoomFile>>, Reservation)>,
}

impl Default for ListMemory {
    fn default() -> Self {
        Self {
            budget: MemoryBudget::new(MAX_TOTAL_BYTES),
            lists: Vec::new(),
        }
    }
}

impl ListMemory {
    /// Accounts for the file list of a transfer in a room created by `creator`. Returns false if it
    /// does not fit.
    pub(crate) fn try_add(&mut self, creator: &str, transfer: &Transfer) -> bool {
        self.lists.retain(|(list, _)| list.strong_count() > 0);

        // All transfers of one offer share its list, so count the list only once.
        let files = Arc::downgrade(&transfer.files);
        if transfer.list_bytes == 0 || self.lists.iter().any(|(list, _)| list.ptr_eq(&files)) {
            return true;
        }

        let share = self.budget.share(creator, MAX_BYTES_PER_CREATOR);
        let Some(reservation) = share.try_reserve(transfer.list_bytes) else {
            return false;
        };
        self.lists.push((files, reservation));
        true
    }
}
