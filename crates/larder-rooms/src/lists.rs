//! Bounds the memory that the lists of files take in all rooms together. A list counts until its last user
//! has dropped it, which may be a download that outlasts its transfer.

use crate::transfer::Transfer;
use larder_gate::SHARES;
use larder_messages::RoomFile;
use std::sync::{Arc, Weak};

/// The most memory for the lists of one room: 100,000 paths of 190 bytes.
pub(crate) const ROOM_MAX_BYTES: usize = 24 << 20;
/// The same for all rooms that one user has opened.
const CREATOR_MAX_BYTES: usize = 2 * ROOM_MAX_BYTES;
/// The same for the server.
const ALL_MAX_BYTES: usize = SHARES * CREATOR_MAX_BYTES;

/// The lists of all rooms.
#[derive(Default)]
pub(crate) struct ListMemory(Vec<CountedList>);

struct CountedList {
    files: Weak<Vec<RoomFile>>,
    bytes: usize,
    /// The user who has opened its room.
    creator: String,
}

impl ListMemory {
    /// Counts the list of a transfer in a room of `creator`. Returns false if it does not fit.
    pub(crate) fn add(&mut self, creator: &str, new: &Transfer) -> bool {
        self.0.retain(|list| list.files.strong_count() > 0);
        let files = Arc::downgrade(&new.files);
        // The transfers of an offer share its list.
        if new.list_bytes == 0 || self.0.iter().any(|list| list.files.ptr_eq(&files)) {
            return true;
        }
        let all_bytes: usize = self.0.iter().map(|list| list.bytes).sum();
        let own = self.0.iter().filter(|list| list.creator == creator);
        let own_bytes: usize = own.map(|list| list.bytes).sum();
        let bytes = new.list_bytes;
        let fits = all_bytes + bytes <= ALL_MAX_BYTES && own_bytes + bytes <= CREATOR_MAX_BYTES;
        self.0.extend(fits.then(|| CountedList { files, bytes, creator: creator.to_owned() }));
        fits
    }
}
