//! Buffers the parts of one transfer between sender and receiver. Only the parts that a reader
//! needs next are held, so a slow receiver neither fills memory nor stalls the sender's requests.

use crate::buffers::Window;
use bytes::Bytes;
use larder_rest_proto::RoomPieces;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Notify;

/// The maximum number of readers per transfer, beyond which the oldest is evicted. Chromium on
/// Android reads three ranges at a time, and a broken connection lingers for a while.
const MAX_READERS: usize = 4;
/// The maximum number of disjoint ranges tracked as delivered.
const MAX_RANGES: usize = 64;

/// Checksums of the content relayed so far, shared between the requests of a receiver who downloads
/// it as an archive.
#[derive(Default)]
pub struct Checksums {
    /// The length of the content prefix that the checksums cover.
    pub covered_bytes: u64,
    /// The CRC-32 of each file so far. The last checksum may cover only part of its file.
    pub per_file: Vec<u32>,
}

/// The readers of a transfer, and the parts buffered for them. Positions are offsets into the
/// content in its wire format.
#[derive(Default)]
pub(crate) struct Relay {
    readers: Vec<Reader>,
    /// Set while there are readers.
    pub(crate) window: Option<Window>,
    /// Keyed by part number or, if `push` is set, by chunk number.
    pub(crate) slots: BTreeMap<u64, Slot>,
    /// The ranges delivered to the receiver, sorted.
    delivered: Vec<Range<u64>>,
    /// True if the receiver has everything before its position, including data that did not pass
    /// through the relay.
    pub(crate) is_in_order: bool,
    pub(crate) checksums: Arc<Mutex<Checksums>>,
    /// Set once the sender pushes chunks over its socket. Each slot then holds a chunk instead of a
    /// part.
    pub(crate) push: Option<Push>,
}

/// The position of a sender who pushes chunks without waiting for requests.
#[derive(Clone, Copy, Default)]
pub(crate) struct Push {
    /// The index after the highest one so far. Chunks from here on will arrive without being
    /// requested.
    next_chunk: u64,
    /// True if the highest chunk was dropped, because there was no slot for it. That chunk is
    /// requested again once a reader needs it.
    is_ahead: bool,
}

struct Reader {
    /// The range that remains to be read.
    range: Range<u64>,
    /// Wakes the reader when there may be more to read. The pointer also identifies the reader.
    wake: Arc<Notify>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

/// The buffer for a part that a reader needs.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) is_requested: bool,
    /// The sequence number of the HTTP request that is uploading the part. A later request
    /// supersedes it.
    pub(crate) upload_number: u64,
    /// The bytes that this request has sent so far.
    pub(crate) buffer: Vec<u8>,
    pub(crate) complete: Option<Bytes>,
    /// How many times the part has arrived corrupted.
    pub(crate) corrupt_count: u8,
}

impl Relay {
    /// Adds a reader for a non-empty range.
    pub(crate) fn add_reader(&mut self, range: Range<u64>, wake: Arc<Notify>) {
        if self.readers.is_empty() && (self.delivered.is_empty() || self.is_in_order) {
            // If the first reader starts in the middle, assume that the receiver got the earlier
            // bytes before a server restart. That cannot be assumed for a later reader, which may
            // be reading the last of several ranges.
            self.record_delivered(0..range.start);
        } else if self.readers.len() >= MAX_READERS {
            self.readers.remove(0);
        }
        self.readers.push(Reader { range, wake });
    }

    pub(crate) fn remove_reader(&mut self, wake: &Arc<Notify>) {
        self.readers
            .retain(|reader| !Arc::ptr_eq(&reader.wake, wake));
    }

    pub(crate) fn remove_readers(&mut self) {
        self.readers.clear();
    }

    /// Returns true if the sender pushes chunks over its socket, instead of uploading parts.
    pub(crate) fn is_pushed(&self) -> bool {
        self.push.is_some()
    }

    pub(crate) fn has_readers(&self) -> bool {
        !self.readers.is_empty()
    }

    pub(crate) fn reader_count(&self) -> u64 {
        self.readers.len() as u64
    }

    /// Returns the position of a reader, or `None` if it was removed.
    pub(crate) fn position(&self, wake: &Arc<Notify>) -> Option<u64> {
        self.readers
            .iter()
            .find(|reader| Arc::ptr_eq(&reader.wake, wake))
            .map(|reader| reader.range.start)
    }

    /// Returns the remainder of the part at `position`, if the part has arrived.
    pub(crate) fn bytes_at(&self, position: u64, layout: RoomPieces) -> Option<Bytes> {
        let slot_bytes = self.slot_bytes(layout);
        let complete = self
            .slots
            .get(&(position / slot_bytes))?
            .complete
            .as_ref()?;
        Some(complete.slice((position % slot_bytes) as usize..))
    }

    fn slot_bytes(&self, layout: RoomPieces) -> u64 {
        if self.is_pushed() {
            layout.chunk_size.into()
        } else {
            layout.wire_bytes()
        }
    }

    /// Returns true if a pushed chunk has to wait for the receiver to make space. It never waits
    /// while an earlier chunk is missing, because that chunk can only arrive behind it on the same
    /// socket.
    pub(crate) fn is_too_early(&self, chunk: u64) -> bool {
        self.push
            .is_some_and(|push| chunk >= push.next_chunk && !push.is_ahead)
            && self.slots.values().all(|slot| slot.complete.is_some())
    }

    /// Records that the sender has pushed `chunk`, so that the chunks which it skipped are
    /// requested.
    pub(crate) fn record_pushed(&mut self, chunk: u64) {
        let Some(push) = self.push.filter(|push| chunk >= push.next_chunk) else {
            return;
        };
        for (_, skipped) in self.slots.range_mut(push.next_chunk..chunk) {
            skipped.is_requested = false;
        }
        self.push = Some(Push {
            next_chunk: chunk + 1,
            is_ahead: !self.slots.contains_key(&chunk),
        });
    }

    /// Returns true if the transfer is waiting on the receiver, because every reader has bytes
    /// available.
    pub(crate) fn is_waiting_on_readers(&self, layout: RoomPieces) -> bool {
        self.has_readers()
            && self
                .readers
                .iter()
                .all(|reader| self.bytes_at(reader.range.start, layout).is_some())
    }

    /// Advances a reader past the bytes it has read, and removes it at the end of its range.
    pub(crate) fn advance(&mut self, wake: &Arc<Notify>, position: u64) {
        if let Some(reader) = self
            .readers
            .iter_mut()
            .find(|reader| Arc::ptr_eq(&reader.wake, wake))
        {
            reader.range.start = position;
        }
        self.readers.retain(|reader| !reader.range.is_empty());
    }

    /// Returns how many distinct bytes have been delivered to the receiver.
    pub(crate) fn delivered_bytes(&self) -> u64 {
        self.delivered
            .iter()
            .map(|range| range.end - range.start)
            .sum()
    }

    /// Records that the receiver has a range of the content.
    pub(crate) fn record_delivered(&mut self, mut range: Range<u64>) {
        // Replace the ranges that overlap or adjoin the new range with their union.
        let first = self.delivered.partition_point(|old| old.end < range.start);
        while first < self.delivered.len() && self.delivered[first].start <= range.end {
            let old = self.delivered.remove(first);
            range = old.start.min(range.start)..old.end.max(range.end);
        }
        self.delivered.insert(first, range);
        self.delivered.truncate(MAX_RANGES);
    }

    /// Creates a slot for each part that a reader needs next, drops all other slots, and wakes the
    /// readers.
    pub(crate) fn update_slots(&mut self, layout: RoomPieces) {
        if self.readers.is_empty() {
            self.window = None;
        }

        // The readers share the window equally. Subtract one for the part that a reader's
        // connection is still sending, which takes memory without having a slot.
        let parts_per_reader = match &self.window {
            Some(window) => window.parts() / self.reader_count() - 1,
            None => 0,
        };
        let slot_bytes = self.slot_bytes(layout);
        let slots_per_reader = parts_per_reader * layout.wire_bytes() / slot_bytes;
        let needed = |reader: &Reader| {
            let first = reader.range.start / slot_bytes;
            let end = reader.range.end.div_ceil(slot_bytes);
            first..end.min(first + slots_per_reader)
        };

        self.slots.retain(|part, _| {
            self.readers
                .iter()
                .any(|reader| needed(reader).contains(part))
        });
        for reader in &self.readers {
            for part in needed(reader) {
                // A chunk that the sender is going to push anyway needs no request.
                let is_requested = self.push.is_some_and(|push| part >= push.next_chunk);
                self.slots.entry(part).or_insert_with(|| Slot {
                    is_requested,
                    ..Slot::default()
                });
            }
            reader.wake.notify_one();
        }
    }

    /// Returns the parts to request now, and marks them as requested.
    pub(crate) fn claim_requests(&mut self) -> Vec<u64> {
        let mut due = Vec::new();
        for (part, slot) in &mut self.slots {
            if slot.complete.is_none() && !slot.is_requested {
                slot.is_requested = true;
                due.push(*part);
            }
        }
        due
    }

    /// Allows the missing parts to be requested again.
    pub(crate) fn reset_requests(&mut self) {
        for slot in self.slots.values_mut() {
            slot.is_requested = false;
        }
    }

    /// Drops all readers and frees all parts.
    pub(crate) fn clear(&mut self) {
        self.readers.clear();
        self.slots.clear();
        self.window = None;
    }
}
