//! The pieces of one transfer on their way from the sender to the receiver. It holds only those that a reader
//! takes next, so a slow receiver fills no memory and stalls no request of the sender.

use bytes::Bytes;
use larder_messages::RoomPieces;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Notify;

/// The most pieces of a transfer in memory, with the one that each reader's connection is still sending.
/// Seven on their way fill 350 MB/s at a round trip of 20 ms.
const PIECES_MAX: u64 = 8;
/// The most readers of a transfer. Chromium on Android reads three ranges at a time, and a connection that
/// has broken stays for a while. The oldest one gives way.
const READERS_MAX: usize = 4;
/// The most separate ranges that are remembered as taken.
const RANGES_MAX: usize = 64;

/// The checksums of the content that has passed, for the requests of a receiver who reads it as an archive.
#[derive(Default)]
pub struct Checksums {
    /// How much of the content they cover, from its beginning.
    pub bytes: u64,
    /// The CRC-32 of each file so far. Those of the last one may cover only a part of it.
    pub of_files: Vec<u32>,
}

/// The readers of a transfer, and the pieces for them. Positions are those in the content as it is sent.
#[derive(Default)]
pub(crate) struct Relay {
    readers: Vec<Reader>,
    pub(crate) slots: BTreeMap<u64, Slot>,
    /// What the receiver has taken, in order.
    taken: Vec<Range<u64>>,
    /// True if the receiver has all that lies before its position, even what has not passed the relay.
    pub(crate) is_in_order: bool,
    pub(crate) checksums: Arc<Mutex<Checksums>>,
}

struct Reader {
    /// What it has still to take.
    range: Range<u64>,
    /// Also identifies the reader.
    wake: Arc<Notify>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

/// The place of a piece that a reader needs.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) is_requested: bool,
    /// The number of the request that sends it. A later one replaces it.
    pub(crate) upload: u64,
    /// What that request has sent so far.
    pub(crate) arriving: Vec<u8>,
    pub(crate) whole: Option<Bytes>,
    /// How often it has arrived damaged.
    pub(crate) faults: u8,
}

impl Relay {
    /// Adds a reader of a range that is not empty.
    pub(crate) fn add_reader(&mut self, range: Range<u64>, wake: Arc<Notify>) {
        if self.readers.is_empty() && (self.taken.is_empty() || self.is_in_order) {
            // The first reader may have bytes from before a restart of the server. A later one may be the
            // last of several ranges.
            self.note_taken(0..range.start);
        } else if self.readers.len() >= READERS_MAX {
            self.readers.remove(0);
        }
        self.readers.push(Reader { range, wake });
    }

    pub(crate) fn remove_reader(&mut self, wake: &Arc<Notify>) {
        self.readers.retain(|reader| !Arc::ptr_eq(&reader.wake, wake));
    }

    pub(crate) fn has_readers(&self) -> bool {
        !self.readers.is_empty()
    }

    /// Returns the position of a reader, or `None` if it was removed.
    pub(crate) fn position(&self, wake: &Arc<Notify>) -> Option<u64> {
        self.readers.iter().find(|reader| Arc::ptr_eq(&reader.wake, wake)).map(|reader| reader.range.start)
    }

    /// Returns the rest of the piece at a position, if it has arrived.
    pub(crate) fn bytes_at(&self, position: u64, pieces: RoomPieces) -> Option<Bytes> {
        let whole = self.slots.get(&(position / pieces.sent_bytes()))?.whole.as_ref()?;
        Some(whole.slice((position % pieces.sent_bytes()) as usize..))
    }

    /// Returns true if it is the receiver's turn: each reader has bytes to take.
    pub(crate) fn waits_for_readers(&self, pieces: RoomPieces) -> bool {
        self.has_readers()
            && self.readers.iter().all(|reader| self.bytes_at(reader.range.start, pieces).is_some())
    }

    /// Moves a reader past what it has taken. At the end of its range, it is removed.
    pub(crate) fn advance(&mut self, wake: &Arc<Notify>, taken: Range<u64>) {
        if let Some(reader) = self.readers.iter_mut().find(|reader| Arc::ptr_eq(&reader.wake, wake)) {
            reader.range.start = taken.end;
        }
        self.readers.retain(|reader| !reader.range.is_empty());
        self.note_taken(taken);
    }

    /// Returns how much of the content the receiver has taken, each byte counted once.
    pub(crate) fn taken_bytes(&self) -> u64 {
        self.taken.iter().map(|range| range.end - range.start).sum()
    }

    fn note_taken(&mut self, mut new: Range<u64>) {
        self.taken.retain(|old| {
            let touches = old.start <= new.end && new.start <= old.end;
            if touches {
                new = old.start.min(new.start)..old.end.max(new.end);
            }
            !touches
        });
        self.taken.insert(self.taken.partition_point(|old| old.start < new.start), new);
        self.taken.truncate(RANGES_MAX);
    }

    /// Makes a slot for each piece that a reader needs next, drops all others, and wakes the readers.
    pub(crate) fn plan(&mut self, pieces: RoomPieces) {
        let ahead = PIECES_MAX / self.readers.len().max(1) as u64 - 1;
        let needed = |reader: &Reader| {
            let first = reader.range.start / pieces.sent_bytes();
            first..reader.range.end.div_ceil(pieces.sent_bytes()).min(first + ahead)
        };
        self.slots.retain(|piece, _| self.readers.iter().any(|reader| needed(reader).contains(piece)));
        for reader in &self.readers {
            for piece in needed(reader) {
                self.slots.entry(piece).or_default();
            }
            reader.wake.notify_one();
        }
    }

    /// Returns the pieces to request now.
    pub(crate) fn claim_requests(&mut self) -> Vec<u64> {
        let mut due = Vec::new();
        for (piece, slot) in &mut self.slots {
            if slot.whole.is_none() && !std::mem::replace(&mut slot.is_requested, true) {
                due.push(*piece);
            }
        }
        due
    }

    /// Lets the missing pieces be requested again.
    pub(crate) fn forget_requests(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.is_requested = false);
    }

    /// Ends all readers, and frees all pieces.
    pub(crate) fn clear(&mut self) {
        self.readers.clear();
        self.slots.clear();
    }
}
