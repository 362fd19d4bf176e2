//! Tracks which of the chunks that were written to a receiver's socket have arrived.
//!
//! Chunks in flight are lost with their connection. A chunk therefore counts only once the receiver
//! has confirmed it, and a new socket starts at the first chunk that has not been confirmed.

use std::collections::VecDeque;

/// The maximum number of unconfirmed chunks that are tracked, beyond which the oldest is dropped.
/// That only delays progress, because the receipt for a chunk also confirms all earlier chunks.
const MAX_IN_FLIGHT: usize = 1024;

/// How far a transfer's delivery over the receiver's socket has come.
#[derive(Default)]
pub(crate) struct Receipts {
    /// The socket that delivers the chunks.
    socket_number: u64,
    /// The next chunk to write to the socket.
    next_chunk: u64,
    /// The number of leading chunks that the receiver has.
    confirmed_chunks: u64,
    /// Oldest first.
    in_flight: VecDeque<SentChunk>,
}

struct SentChunk {
    index: u64,
    /// The chunk's position among the chunks of all transfers on the socket.
    sequence: u64,
}

impl Receipts {
    /// Returns the next chunk to write to the socket.
    pub(crate) fn next_chunk(&self) -> u64 {
        self.next_chunk
    }

    /// Returns true if it is this socket's turn to write the chunk `index`.
    pub(crate) fn is_next(&self, socket_number: u64, index: u64) -> bool {
        self.socket_number == socket_number && self.next_chunk == index
    }

    /// Returns true if a chunk has been written to the socket, but not confirmed.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Continues at the chunk `index`, for a receiver who has all earlier chunks.
    pub(crate) fn continue_at(&mut self, index: u64) {
        self.next_chunk = index;
        self.confirmed_chunks = index;
        self.in_flight.clear();
    }

    /// Goes back to the first chunk that has not been confirmed.
    pub(crate) fn rewind(&mut self) {
        self.continue_at(self.confirmed_chunks);
    }

    /// Records which socket delivers the chunks. A change of socket loses the chunks in flight.
    pub(crate) fn use_socket(&mut self, socket_number: u64) {
        if self.socket_number != socket_number {
            self.socket_number = socket_number;
            self.rewind();
        }
    }

    /// Records that the next chunk is being written to the socket.
    pub(crate) fn record_sent(&mut self, sequence: u64) {
        if self.in_flight.len() == MAX_IN_FLIGHT {
            self.in_flight.pop_front();
        }
        self.in_flight.push_back(SentChunk {
            index: self.next_chunk,
            sequence,
        });
        self.next_chunk += 1;
    }

    /// Records that a socket's chunks up to `sequence` have arrived. If that is news for this
    /// transfer, returns the number of chunks that the receiver now has.
    pub(crate) fn confirm(&mut self, socket_number: u64, sequence: u64) -> Option<u64> {
        if self.socket_number != socket_number {
            return None;
        }

        let arrived = self
            .in_flight
            .partition_point(|chunk| chunk.sequence <= sequence);
        let newest = self.in_flight.drain(..arrived).next_back()?;
        self.confirmed_chunks = newest.index + 1;
        Some(self.confirmed_chunks)
    }
}
