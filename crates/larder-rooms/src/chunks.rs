//! Moves content over participants' sockets, one chunk at a time.
//!
//! Pushed chunks fill the same relay as uploaded parts, and a [`ChunkFeed`] is an ordinary reader.
//! All limits therefore apply, and either side of a transfer can use HTTP instead.

use crate::content::{ContentReader, Step, retry_corrupt, store_part};
use crate::participant::{Connection, Participant, require_accepted, unfit_for_socket_error};
use crate::relay::Push;
use crate::room::Room;
use bytes::Bytes;
use larder_core::{Error, ErrorCode, ErrorKind, Result};
use larder_rest_proto::{RoomDelivery, RoomTransfer};
use std::collections::VecDeque;
use std::time::Duration;

/// A chunk from a sender's socket.
pub struct PushedChunk {
    /// The ID by which the sender knows the transfer.
    pub transfer_id: String,
    /// The position of the chunk, counted from 0.
    pub index: u64,
    /// The content.
    pub bytes: Bytes,
    /// False if the content does not match the checksum that the sender gave.
    pub checksum_matches: bool,
}

/// A chunk for a receiver's socket.
pub struct DeliveredChunk {
    /// The metadata of the transfer.
    pub transfer: RoomTransfer,
    /// The position of the chunk, counted from 0.
    pub index: u64,
    /// The content.
    pub bytes: Vec<u8>,
    /// True if the receiver asked for binary frames.
    pub is_binary: bool,
    /// The position of the chunk among all chunks on its socket, counted from 1. Pass it to
    /// [`ChunkFeed::confirm`] once the chunk has arrived.
    pub sequence: u64,
}

/// The chunks for one socket. Only a participant's newest socket gets any, because older ones may
/// be dead.
pub struct ChunkFeed {
    receiver: Participant,
    socket_number: u64,
    /// The number of chunks so far.
    sent_count: u64,
    /// One reader per transfer. They take turns.
    readers: VecDeque<ChunkReader>,
}

struct ChunkReader {
    content: ContentReader,
    /// The chunk being read. Under a bandwidth limit, it takes several reads.
    index: u64,
    length_bytes: u64,
    buffer: Vec<u8>,
}

impl Participant {
    /// Relays a chunk to all receivers of the transfer, as its sender. Waits until they have space
    /// for it.
    ///
    /// Waiting also holds up the other transfers on the sender's socket. Once one of them is
    /// starved, the wait ends, and receivers without space have the chunk requested again later.
    ///
    /// # Errors
    /// `Invalid` for a corrupted chunk, which is requested again, or one that does not fit the
    /// offer; `Unsupported` for a disallowed file type, which fails the transfer.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn push_chunk(&self, chunk: &PushedChunk) -> Result<()> {
        let wake = self.room.lock().chunk_wake.clone();
        loop {
            let changed = wake.notified();
            if self.try_push(chunk)? {
                return Ok(());
            }
            changed.await;
        }
    }

    /// Returns false if the chunk has to wait.
    fn try_push(&self, chunk: &PushedChunk) -> Result<bool> {
        let room = &mut *self.room.lock();
        let now = room.now();
        let transfer = &room.transfers[self.find_as_sender(room, &chunk.transfer_id)?];
        transfer.require_not_stopped()?;
        require_accepted(transfer)?;
        if !transfer.fits_socket() {
            return Err(unfit_for_socket_error());
        }
        if chunk.index >= transfer.entry.total_chunks {
            return Err(Error::invalid("chunk_index: past the end of the file"));
        }

        let offset = chunk.index * u64::from(transfer.entry.chunk_size);
        let length_bytes = chunk_bytes(&transfer.entry, chunk.index);
        let damage = if chunk.bytes.len() as u64 != length_bytes {
            Some(format!("expected {length_bytes} bytes"))
        } else if !chunk.checksum_matches {
            Some("wrong checksum".to_owned())
        } else {
            None
        };

        let targets = self.push_targets(room, &chunk.transfer_id);
        let is_too_early = targets
            .iter()
            .any(|index| room.transfers[*index].relay.is_too_early(chunk.index));
        if is_too_early {
            let has_starved_transfer = room
                .transfers
                .iter()
                .filter(|transfer| transfer.entry.sender_id == self.id)
                .any(|transfer| transfer.is_starved(now.tick));
            if !has_starved_transfer {
                return Ok(false);
            }
        }

        let mut result = Ok(());
        for index in targets {
            let transfer = &mut room.transfers[index];
            transfer.touch(now.tick);
            transfer.relay.record_pushed(chunk.index);
            if let Some(reason) = &damage {
                retry_corrupt(transfer, chunk.index, reason);
                room.update(index, now);
                let message = format!("chunk {} is corrupted: {reason}", chunk.index);
                result = Err(Error::invalid(message).with_code(ErrorCode::PartDamaged));
            } else {
                result = store_part(room, index, chunk.index, offset, chunk.bytes.clone());
            }
        }
        result.map(|()| true)
    }

    /// Returns the transfers that take the chunks with this ID, after switching them from parts to
    /// chunks.
    fn push_targets(&self, room: &mut Room, transfer_id: &str) -> Vec<usize> {
        let now = room.now();
        let mut targets = room.find_all(&self.id, transfer_id);
        targets.retain(|index| {
            let transfer = &room.transfers[*index];
            transfer.entry.accepted && (!transfer.has_ended() || transfer.relay.has_readers())
        });
        for index in &targets {
            let transfer = &mut room.transfers[*index];
            if !transfer.relay.is_pushed() {
                transfer.relay.push = Some(Push::default());
                transfer.relay.slots.clear();
                transfer.delivery.get_or_insert(RoomDelivery::Json);
                room.update(*index, now);
            }
        }
        targets
    }

    /// Delivers an accepted transfer over this receiver's socket, if that is possible and nothing
    /// else has been chosen.
    pub fn prefer_socket(&self, transfer_id: &str) -> Result<()> {
        let mut room = self.room.lock();
        let index = self.find_as_receiver(&room, transfer_id)?;
        let transfer = &mut room.transfers[index];
        require_accepted(transfer)?;
        if transfer.fits_socket() {
            transfer.delivery.get_or_insert(RoomDelivery::Json);
            room.update_all();
        }
        Ok(())
    }

    /// Returns the chunks to send over the socket of `connection`.
    pub fn chunk_feed(&self, connection: &Connection) -> ChunkFeed {
        ChunkFeed {
            receiver: self.clone(),
            socket_number: connection.number,
            sent_count: 0,
            readers: VecDeque::new(),
        }
    }
}

impl ChunkFeed {
    /// Waits for the next chunk. The chunks of each transfer are in order.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> DeliveredChunk {
        let wake = self.receiver.room.lock().chunk_wake.clone();
        loop {
            let changed = wake.notified();
            self.update_readers();

            let mut bandwidth_wait: Option<Duration> = None;
            for _ in 0..self.readers.len() {
                let Some(mut reader) = self.readers.pop_front() else {
                    break;
                };
                let missing_bytes = reader.length_bytes - reader.buffer.len() as u64;
                match reader.content.step(missing_bytes) {
                    Ok(Step::Return(bytes)) => reader.buffer.extend_from_slice(&bytes),
                    Ok(Step::Sleep(wait)) => bandwidth_wait = Some(wait),
                    Ok(Step::Wait) => {}
                    // The transfer has ended, so drop its reader. The room notifies the receiver.
                    Err(_) => continue,
                }

                let chunk = reader.take_chunk(
                    &mut self.receiver.room.lock(),
                    self.socket_number,
                    self.sent_count + 1,
                );
                self.readers.push_back(reader);
                if let Some(chunk) = chunk {
                    self.sent_count = chunk.sequence;
                    return chunk;
                }
            }

            match bandwidth_wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => changed.await,
            }
        }
    }

    /// Records that the receiver has all of this socket's chunks up to `sequence`.
    pub fn confirm(&self, sequence: u64) {
        let mut room = self.receiver.room.lock();
        let now = room.now();
        for index in 0..room.transfers.len() {
            let transfer = &mut room.transfers[index];
            if transfer.is_stopped() {
                continue;
            }
            if let Some(chunks) = transfer.receipts.confirm(self.socket_number, sequence) {
                transfer.record_progress(chunks * u64::from(transfer.entry.chunk_size), now);
                room.update(index, now);
            }
        }
    }

    /// Keeps one reader at the next chunk of each transfer that this socket delivers.
    fn update_readers(&mut self) {
        // Declared before the guard, because dropping a reader locks the room.
        let mut stale = Vec::new();
        let mut room = self.receiver.room.lock();

        // Find the transfers that need a reader. Only the participant's newest socket delivers any.
        let newest = room
            .person(&self.receiver.id)
            .and_then(|person| person.sockets.last());
        let is_newest = newest.is_some_and(|socket| socket.number == self.socket_number);
        let mut without_reader = Vec::new();
        for (index, transfer) in room.transfers.iter_mut().enumerate() {
            let is_own = transfer.entry.receiver_id.as_ref() == Some(&self.receiver.id);
            if !is_newest || !is_own {
                continue;
            }
            transfer.receipts.use_socket(self.socket_number);
            if transfer.has_chunks_to_deliver() {
                without_reader.push(index);
            }
        }

        // Keep the readers that are at the right chunk.
        for reader in std::mem::take(&mut self.readers) {
            match room.index_of(&reader.content.transfer_id) {
                Some(index)
                    if without_reader.contains(&index)
                        && room.transfers[index].receipts.next_chunk() == reader.index =>
                {
                    without_reader.retain(|other| *other != index);
                    self.readers.push_back(reader);
                }
                _ => stale.push(reader),
            }
        }

        // Start readers for the remaining transfers.
        for index in without_reader {
            let transfer = &mut room.transfers[index];
            transfer.relay.remove_readers();
            transfer.relay.is_in_order = true;
            let next_chunk = transfer.receipts.next_chunk();
            let length_bytes = chunk_bytes(&transfer.entry, next_chunk);
            let start = next_chunk * u64::from(transfer.entry.chunk_size);
            match self.receiver.add_reader(&mut room, index, start..u64::MAX) {
                Ok(content) => self.readers.push_back(ChunkReader {
                    content,
                    index: next_chunk,
                    length_bytes,
                    buffer: Vec::new(),
                }),
                // The next change or sweep tries again.
                Err(error) if error.kind() == ErrorKind::RateLimited => {}
                // The sender has left, so stop delivering over the socket.
                Err(_) => room.transfers[index].delivery = None,
            }
        }

        drop(room);
        drop(stale);
    }
}

impl ChunkReader {
    /// Returns the current chunk if it is complete, and moves on to the next one.
    fn take_chunk(
        &mut self,
        room: &mut Room,
        socket_number: u64,
        sequence: u64,
    ) -> Option<DeliveredChunk> {
        let position = room.index_of(&self.content.transfer_id)?;
        let transfer = &mut room.transfers[position];
        let index = self.index;
        let is_complete = self.buffer.len() as u64 == self.length_bytes;
        // The receiver may have asked for another chunk, or reconnected, in the meantime.
        if !is_complete || !transfer.receipts.is_next(socket_number, index) {
            return None;
        }

        self.index += 1;
        transfer.receipts.record_sent(sequence);
        self.length_bytes = chunk_bytes(&transfer.entry, self.index);
        Some(DeliveredChunk {
            transfer: transfer.entry.clone(),
            index,
            bytes: std::mem::take(&mut self.buffer),
            is_binary: transfer.delivery == Some(RoomDelivery::Binary),
            sequence,
        })
    }
}

/// Returns the length of a chunk, which is 0 past the end of the content.
fn chunk_bytes(transfer: &RoomTransfer, index: u64) -> u64 {
    let full_bytes = u64::from(transfer.chunk_size);
    transfer
        .file_size
        .saturating_sub(index * full_bytes)
        .min(full_bytes)
}
