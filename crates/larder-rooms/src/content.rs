//! The bytes of a transfer: how the receiver reads them, and how the sender's pieces arrive. Only a whole
//! piece that has passed its checks goes to a reader.

use crate::offer::short;
use crate::participant::must_be_accepted;
use crate::relay::{Checksums, Slot, StoredContent};
use crate::room::{Room, no_transfer};
use crate::transfer::{SENDER_LEFT, SaveTask, Transfer};
use crate::{MediaTypes, Participant};
use bytes::Bytes;
use larder_core::{Error, Result};
use larder_messages::{ROOM_PIECE_DAMAGED, RoomAccept, RoomStatus, RoomTransfer};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, watch};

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
    updates: watch::Receiver<()>,
    /// True if the server saves it. It then waits for a transfer that a timeout has ended.
    saves: bool,
}

/// What a reader does next.
enum Step {
    Return(Bytes),
    Wait,
    /// Waits until the transfer may go on.
    WaitForUpdate,
    Sleep(Duration),
    /// Reads the piece with this number and this range.
    Load(Arc<dyn StoredContent>, u64, Range<u64>),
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
        self.read_in(&mut self.room.lock(), transfer_id, range)
    }

    /// Accepts an offer that the server saves and verifies, and begins to read all of it. A repetition gets
    /// no reader. The reader outlasts timeouts, and the transfer counts as running until it is dropped.
    ///
    /// # Errors
    /// Those of [`Participant::accept`]; `Conflict` if the receiver gets the content in another way.
    pub fn accept_to_save(&self, id: &str, accept: &RoomAccept) -> Result<(RoomTransfer, Option<Content>)> {
        short("signature", &accept.signature)?;
        let mut room = self.room.lock();
        let index = self.own_transfer(&mut room, id, true)?;
        let transfer = &room.transfers[index];
        transfer.must_be_alive()?;
        if transfer.save_task != SaveTask::Absent {
            return Ok((transfer.shown(room.now().tick), None));
        }
        if transfer.entry.sealed || transfer.updates.receiver_count() > 0 || transfer.has_ended() {
            let error = Error::conflict("the transfer was accepted as a download");
            return Err(error.advise("upload what has arrived, or ask for a new offer"));
        }
        room.admit_again(index)?;
        // A browser computes the hash only for a receiver who verifies, and a shell waits only for that one.
        let accept = RoomAccept { verifies: true, sealed: false, ..accept.clone() };
        let transfer = self.accept_at(&mut room, index, &accept)?;
        let mut content = self.read_in(&mut room, &transfer.transfer_id, 0..u64::MAX)?;
        content.saves = true;
        room.transfers[index].save_task = SaveTask::Running;
        room.count_senders();
        Ok((transfer, Some(content)))
    }

    /// Returns the checksums of a transfer, which its receiver computes.
    pub fn checksums(&self, transfer_id: &str) -> Result<Arc<Mutex<Checksums>>> {
        let room = self.room.lock();
        Ok(room.transfers[self.readable(&room, transfer_id)?].relay.checksums.clone())
    }

    fn read_in(&self, room: &mut Room, transfer_id: &str, range: Range<u64>) -> Result<Content> {
        let index = self.readable(room, transfer_id)?;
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
        let updates = room.transfers[index].updates.subscribe();
        Ok(Content { receiver: self.clone(), transfer_id, range, wake, updates, saves: false })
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
        let is_piece = first_chunk.is_multiple_of(pieces.chunks()) && transfer.stored.is_none();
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
                Step::WaitForUpdate => self.updated().await?,
                Step::Sleep(wait) => tokio::time::sleep(wait).await,
                Step::Load(stored, piece, range) => {
                    let read = stored.read(range.clone()).await;
                    self.loaded(piece, range.end - range.start, read)?;
                }
            }
        }
        Ok(None)
    }

    /// Returns the hash that the content must have, once all of it was read. It waits for that of a sender
    /// who signs. Returns `None` if no hash was named, and none will be.
    ///
    /// # Errors
    /// `Conflict` or `NotFound` if the transfer has gone wrong, or the sender does not name the hash in time.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn hash(&mut self) -> Result<Option<String>> {
        loop {
            {
                let room = self.receiver.room.lock();
                let transfer = &room.transfers[self.index(&room)?];
                if !transfer.awaits_hash(room.now().tick)? {
                    return Ok(transfer.entry.file_hash.clone());
                }
            }
            self.updated().await?;
        }
    }

    /// Checks that what was read is still wanted.
    ///
    /// # Errors
    /// `Conflict` or `NotFound` if the transfer has gone wrong for good, or its room has ended.
    pub fn must_be_wanted(&self) -> Result<()> {
        let room = self.receiver.room.lock();
        let transfer = &room.transfers[self.index(&room)?];
        if transfer.has_lapsed { Ok(()) } else { transfer.must_be_alive() }
    }

    /// Returns true if the room has forgotten the transfer. A new one may have its id.
    pub fn is_forgotten(&self) -> bool {
        self.updates.has_changed().is_err()
    }

    async fn updated(&mut self) -> Result<()> {
        self.updates.changed().await.map_err(|_| no_transfer())
    }

    fn index(&self, room: &Room) -> Result<usize> {
        let index = room.find(&self.receiver.id, &self.transfer_id)?;
        if self.is_forgotten() { Err(no_transfer()) } else { Ok(index) }
    }

    /// Becomes a reader again after a timeout, once the transfer goes on. It has kept its place.
    fn rejoin(&self, room: &mut Room, index: usize) -> Result<Step> {
        let transfer = &room.transfers[index];
        if !self.saves || (transfer.has_ended() && !transfer.has_lapsed) {
            return Err(transfer.ended());
        }
        if !transfer.has_lapsed {
            let now = room.now().tick;
            room.transfers[index].reading_began(now);
            room.transfers[index].relay.add_reader(self.range.clone(), self.wake.clone());
            room.update_all();
        }
        Ok(Step::WaitForUpdate)
    }

    fn step(&mut self) -> Result<Step> {
        let room = &mut *self.receiver.room.lock();
        let index = self.index(room)?;
        let now = room.now();
        let transfer = &mut room.transfers[index];
        let Some(position) = transfer.relay.position(&self.wake) else { return self.rejoin(room, index) };
        let pieces = transfer.entry.pieces();
        if transfer.status() == RoomStatus::Paused {
            return Ok(Step::Wait);
        }
        let Some(bytes) = transfer.relay.bytes_at(position, pieces) else {
            let piece = position / pieces.sent_bytes();
            let stored = transfer.stored.clone();
            return Ok(stored.map_or(Step::Wait, |own| Step::Load(own, piece, pieces.plain_range(piece))));
        };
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

    fn loaded(&self, piece: u64, length_bytes: u64, read: Result<Bytes>) -> Result<()> {
        let mut room = self.receiver.room.lock();
        let index = self.index(&room)?;
        match read {
            Ok(bytes) if bytes.len() as u64 == length_bytes => return store(&mut room, index, piece, bytes),
            Ok(_) => room.transfers[index].fail("the file has changed".to_owned()),
            Err(error) => room.transfers[index].fail(error.what().to_owned()),
        }
        room.update_all();
        Err(room.transfers[index].ended())
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        let mut room = self.receiver.room.lock();
        if let Ok(index) = self.index(&room) {
            if self.saves {
                room.transfers[index].save_task = SaveTask::Ended;
            }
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
