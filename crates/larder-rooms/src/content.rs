//! The bytes of a transfer: how the receiver reads them, and how the sender's pieces arrive. Only a whole
//! piece that has passed its checks goes to a reader.

use crate::participant::must_be_accepted;
use crate::relay::{Checksums, Slot};
use crate::room::Room;
use crate::transfer::{SENDER_LEFT, Transfer};
use crate::{MediaTypes, Participant};
use bytes::Bytes;
use larder_core::{Error, Result};
use larder_messages::{ROOM_PIECE_DAMAGED, RoomStatus};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Notify;

/// The most bytes that a reader gets at a time. Even a slow line takes that many within the timeout.
const STEP_MAX_BYTES: u64 = 128 << 10;
/// How often a damaged piece is requested again.
const REPEATS_MAX: u8 = 3;
/// The bytes that are needed to judge the type of a file.
const START_BYTES: u64 = 16;

/// A range of the content of a transfer, as it is sent. The receiver counts as present until it is dropped.
pub struct Content {
    receiver: Participant,
    transfer_id: String,
    /// What is left to read.
    range: Range<u64>,
    wake: Arc<Notify>,
}

/// What a reader does next.
enum Step {
    Return(Bytes),
    Wait,
    Sleep(Duration),
}

/// A piece that the sender is sending. If it is dropped before its end, the piece is requested again.
pub struct ArrivingPiece {
    sender: Participant,
    transfer_id: String,
    piece: u64,
    upload: u64,
    length_bytes: usize,
}

impl Participant {
    /// Begins to read a range of the content, as the receiver. The range ends with the content at the latest.
    ///
    /// # Errors
    /// `RateLimited` if the transfer did not count as running, and too many others do.
    pub fn read(&self, transfer_id: &str, range: Range<u64>) -> Result<Content> {
        let mut room = self.room.lock();
        let index = self.readable(&room, transfer_id)?;
        room.admit_again(index)?;
        let now = room.now();
        let transfer = &mut room.transfers[index];
        let range = range.start..range.end.min(transfer.entry.pieces().content_bytes());
        let wake = Arc::<Notify>::default();
        transfer.reading_began(now.tick);
        if !range.is_empty() {
            transfer.relay.add_reader(range.clone(), wake.clone());
        } else if transfer.entry.file_size == 0 {
            transfer.arrived(0, now);
        }
        let transfer_id = transfer.entry.transfer_id.clone();
        room.update_all();
        if !range.is_empty() && room.transfers[index].relay.position(&wake).is_none() {
            return Err(Error::conflict(SENDER_LEFT));
        }
        Ok(Content { receiver: self.clone(), transfer_id, range, wake })
    }

    /// Returns the checksums of a transfer, which its receiver computes.
    pub fn checksums(&self, transfer_id: &str) -> Result<Arc<Mutex<Checksums>>> {
        let room = self.room.lock();
        Ok(room.transfers[self.readable(&room, transfer_id)?].relay.checksums.clone())
    }

    /// Checks that [`Participant::read`] is allowed, and changes nothing.
    pub fn may_read(&self, transfer_id: &str) -> Result<()> {
        self.readable(&self.room.lock(), transfer_id).map(drop)
    }

    fn readable(&self, room: &Room, transfer_id: &str) -> Result<usize> {
        let index = self.as_receiver(room, transfer_id)?;
        room.transfers[index].must_be_alive()?;
        must_be_accepted(&room.transfers[index]).map(|()| index)
    }

    /// Begins to send the piece that was requested with this first chunk, as the sender.
    ///
    /// # Errors
    /// `Conflict` if the piece is not needed.
    pub fn send_piece(&self, transfer_id: &str, first_chunk: u64) -> Result<ArrivingPiece> {
        let mut room = self.room.lock();
        let index = self.as_sender(&room, transfer_id)?;
        room.uploads += 1;
        let upload = room.uploads;
        let transfer = &mut room.transfers[index];
        transfer.must_be_alive()?;
        let pieces = transfer.entry.pieces();
        let piece = first_chunk / pieces.chunks();
        let is_piece = first_chunk.is_multiple_of(pieces.chunks());
        let slot = transfer.relay.slots.get_mut(&piece).filter(|slot| is_piece && slot.whole.is_none());
        let slot = slot.ok_or_else(not_needed)?;
        let plain = pieces.plain_range(piece);
        let length_bytes = (plain.end - plain.start + pieces.seal_bytes()) as usize;
        slot.upload = upload;
        slot.arriving = Vec::with_capacity(length_bytes);
        let transfer_id = transfer.entry.transfer_id.clone();
        Ok(ArrivingPiece { sender: self.clone(), transfer_id, piece, upload, length_bytes })
    }
}

impl Content {
    /// Returns the next bytes, or `None` at the end of the range. It waits while the transfer is paused or
    /// its sender is away.
    ///
    /// # Errors
    /// `Conflict` or `NotFound` if the transfer has ended, or if newer readers have replaced this one.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        while !self.range.is_empty() {
            match self.step()? {
                Step::Return(bytes) => return Ok(Some(bytes)),
                Step::Wait => self.wake.notified().await,
                Step::Sleep(wait) => tokio::time::sleep(wait).await,
            }
        }
        Ok(None)
    }

    fn index(&self, room: &Room) -> Result<usize> {
        room.find(&self.receiver.id, &self.transfer_id)
    }

    fn step(&mut self) -> Result<Step> {
        let room = &mut *self.receiver.room.lock();
        let index = self.index(room)?;
        let now = room.now();
        let transfer = &mut room.transfers[index];
        let Some(position) = transfer.relay.position(&self.wake) else { return Err(transfer.ended()) };
        let pieces = transfer.entry.pieces();
        if transfer.status() == RoomStatus::Paused {
            return Ok(Step::Wait);
        }
        let Some(bytes) = transfer.relay.bytes_at(position, pieces) else { return Ok(Step::Wait) };
        let mut length = STEP_MAX_BYTES.min(bytes.len() as u64).min(self.range.end - position);
        if let Some(bucket) = &mut room.bandwidth {
            length = length.min(bucket.piece_bytes());
            if let Err(at) = bucket.reserve(length, now.tick) {
                return Ok(Step::Sleep(at.since(now.tick)));
            }
            bucket.spend(length);
        }
        room.host.relayed_bytes.fetch_add(length, Ordering::Relaxed);
        self.range.start = position + length;
        transfer.relay.advance(&self.wake, position..self.range.start);
        let share = u128::from(transfer.relay.taken_bytes()) * u128::from(pieces.file_size);
        transfer.arrived((share / u128::from(pieces.content_bytes())) as u64, now);
        room.update(index, now);
        Ok(Step::Return(bytes.slice(..length as usize)))
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        let mut room = self.receiver.room.lock();
        if let Ok(index) = self.index(&room) {
            room.transfers[index].relay.remove_reader(&self.wake);
            room.update_all();
        }
    }
}

impl ArrivingPiece {
    /// Adds bytes.
    ///
    /// # Errors
    /// `Conflict` if the piece is not needed any more; `Invalid` if it is too long.
    pub fn add(&mut self, bytes: &[u8]) -> Result<()> {
        let mut room = self.sender.room.lock();
        let now = room.now().tick;
        let (index, slot) = self.slot(&mut room)?;
        if slot.arriving.len() + bytes.len() > self.length_bytes {
            return Err(self.damaged(&mut room, &format!("expected {} bytes", self.length_bytes)));
        }
        slot.arriving.extend_from_slice(bytes);
        room.transfers[index].touch(now);
        Ok(())
    }

    /// Ends the piece, and passes it on if it `matches` its checksum.
    ///
    /// # Errors
    /// `Invalid` for a damaged piece, which is requested again; `Unsupported` for a file of a type that is
    /// refused, whose transfer fails; `Conflict` if the piece is not needed any more.
    pub fn end(self, matches: bool) -> Result<()> {
        let mut room = self.sender.room.lock();
        let (index, slot) = self.slot(&mut room)?;
        let bytes = std::mem::take(&mut slot.arriving);
        if bytes.len() != self.length_bytes {
            return Err(self.damaged(&mut room, &format!("expected {} bytes", self.length_bytes)));
        }
        if !matches {
            return Err(self.damaged(&mut room, "wrong checksum"));
        }
        store(&mut room, index, self.piece, bytes.into())
    }

    fn slot<'a>(&self, room: &'a mut Room) -> Result<(usize, &'a mut Slot)> {
        let index = room.index_of(&self.transfer_id).ok_or_else(not_needed)?;
        let slot = room.transfers[index].relay.slots.get_mut(&self.piece);
        let slot = slot.filter(|slot| slot.upload == self.upload && slot.whole.is_none());
        Ok((index, slot.ok_or_else(not_needed)?))
    }

    /// Requests the piece again, or lets the transfer fail. Returns the error for the sender.
    fn damaged(&self, room: &mut Room, why: &str) -> Error {
        if let Ok((index, slot)) = self.slot(room) {
            *slot = Slot { faults: slot.faults + 1, ..Slot::default() };
            if slot.faults > REPEATS_MAX {
                room.transfers[index].fail(format!("a piece has arrived damaged again and again: {why}"));
            }
            room.update_all();
        }
        Error::invalid(format!("body: {ROOM_PIECE_DAMAGED}: {why}"))
    }
}

impl Drop for ArrivingPiece {
    fn drop(&mut self) {
        let mut room = self.sender.room.lock();
        if let Ok((_, slot)) = self.slot(&mut room) {
            *slot = Slot { faults: slot.faults, ..Slot::default() };
            room.update_all();
        }
    }
}

/// Gives a whole piece to the readers, unless a file of a refused type begins in it.
fn store(room: &mut Room, index: usize, piece: u64, bytes: Bytes) -> Result<()> {
    let now = room.now();
    let transfer = &mut room.transfers[index];
    let checked = check_types(&room.host.parts.limits.types, transfer, piece, &bytes);
    if let Err(error) = &checked {
        transfer.fail(error.what().to_owned());
    } else if let Some(slot) = transfer.relay.slots.get_mut(&piece) {
        slot.whole = Some(bytes);
    }
    room.update(index, now);
    checked
}

fn check_types(types: &MediaTypes, transfer: &Transfer, piece: u64, bytes: &[u8]) -> Result<()> {
    let entry = &transfer.entry;
    if types.allow_all() || entry.sealed {
        return Ok(());
    }
    let range = entry.pieces().plain_range(piece);
    let single = transfer.files.is_empty().then_some((&entry.filename, entry.file_size));
    let mut start = 0;
    for (name, size) in transfer.files.iter().map(|file| (&file.path, file.size)).chain(single) {
        let end = start + size.min(START_BYTES);
        if size > 0 && range.start <= start && end <= range.end {
            types.check_start(name, &bytes[(start - range.start) as usize..(end - range.start) as usize])?;
        }
        start += size;
    }
    Ok(())
}

fn not_needed() -> Error {
    Error::conflict("this piece is not needed").advise("send what FILE_SHARE_REQUEST asks for")
}
