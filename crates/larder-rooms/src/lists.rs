//! Limits the total memory used by file lists across all rooms. A list counts until its last
//! reference is dropped, which may be held by a download that outlives its transfer.

use crate::transfer::Transfer;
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
#[derive(Default)]
pub(crate) struct ListMemory(Vec<CountedList>);

struct CountedList {
    files: Weak<Vec<RoomFile>>,
    bytes: usize,
    /// The user who created the list's room.
    creator: String,
}

impl ListMemory {
    /// Accounts for the file list of a transfer in a room created by `creator`. Returns false if it
    /// does not fit.
    pub(crate) fn try_add(&mut self, creator: &str, transfer: &Transfer) -> bool {
        self.0.retain(|list| list.files.strong_count() > 0);
        let files = Arc::downgrade(&transfer.files);
        // All transfers of one offer share its list, so count the list only once.
        if transfer.list_bytes == 0 || self.0.iter().any(|list| list.files.ptr_eq(&files)) {
            return true;
        }
        let total_bytes: usize = self.0.iter().map(|list| list.bytes).sum();
        let creator_lists = self.0.iter().filter(|list| list.creator == creator);
        let creator_bytes: usize = creator_lists.map(|list| list.bytes).sum();
        let bytes = transfer.list_bytes;
        let fits = total_bytes + bytes <= MAX_TOTAL_BYTES
            && creator_bytes + bytes <= MAX_BYTES_PER_CREATOR;
        self.0.extend(fits.then(|| CountedList {
            files,
            bytes,
            creator: creator.to_owned(),
        }));
        fits
    }
}
