//! The data path of a transfer: how the receiver reads content, and how the sender's parts arrive.
//! A part is only passed to a reader once it is complete and has passed its checks.

use crate::participant::require_accepted;
use crate::relay::{Checksums, Slot};
use crate::room::Room;
use crate::transfer::{SENDER_LEFT, Transfer};
use crate::{MediaTypes, Participant, rate_limited};
use bytes::Bytes;
use larder_core::{Error, ErrorCode, Result};
use larder_rest_proto::{RoomDelivery, RoomStatus};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Notify;

/// The maximum number of bytes returned per read. It is small enough that even a slow connection
/// accepts it before the transfer times out.
const MAX_READ_BYTES: u64 = 128 << 10;
/// How many times a corrupted part is requested again.
const MAX_RETRIES: u8 = 3;
/// The number of leading bytes needed to detect a file's type.
const SNIFF_BYTES: u64 = 16;

/// A reader for a range of a transfer's content, in its wire format. The receiver counts as present
/// until the reader is dropped.
pub struct ContentReader {
    receiver: Participant,
    pub(crate) transfer_id: String,
    /// The range that remains to be read.
    range: Range<u64>,
    wake: Arc<Notify>,
}

/// What a reader does next.
pub(crate) enum Step {
    Return(Bytes),
    Wait,
    Sleep(Duration),
}

/// A part that the sender is uploading. If it is dropped before it is complete, the part is
/// requested again.
pub struct PartUpload {
    sender: Participant,
    transfer_id: String,
    part: u64,
    upload_number: u64,
    length_bytes: usize,
}

impl Participant {
    /// Starts reading a range of the content as the receiver. The range is clamped to the end of
    /// the content. This stops any delivery over the receiver's socket.
    ///
    /// # Errors
    /// `RateLimited` if the transfer was not running and too many others are, or if there is no
    /// memory for it.
    pub fn read(&self, transfer_id: &str, range: Range<u64>) -> Result<ContentReader> {
        let mut room = self.room.lock();
        let index = self.readable_index(&room, transfer_id)?;
        let transfer = &mut room.transfers[index];
        if transfer.uses_socket() {
            transfer.relay.remove_readers();
        }
        transfer.delivery = Some(RoomDelivery::Http);
        self.add_reader(&mut room, index, range)
    }

    /// Creates a reader, which must not be dropped while the room is locked.
    pub(crate) fn add_reader(
        &self,
        room: &mut Room,
        index: usize,
        range: Range<u64>,
    ) -> Result<ContentReader> {
        room.admit_existing(index)?;
        let now = room.now();
        let Transfer { entry, relay, .. } = &room.transfers[index];
        let range = range.start..range.end.min(entry.part_layout().content_bytes());
        if !range.is_empty() {
            let readers = relay.reader_count() + 1;
            let window = &mut room.transfers[index].relay.window;
            let mut buffers = room.shared.buffers.lock();
            if !buffers.reserve(&room.creator.name, window, readers) {
                return Err(rate_limited("too many downloads are running".to_owned())
                    .with_hint("try again when one has finished"));
            }
        }

        let transfer = &mut room.transfers[index];
        let wake = Arc::<Notify>::default();
        transfer.on_read_started(now.tick);
        if !range.is_empty() {
            transfer.relay.add_reader(range.clone(), wake.clone());
        } else if transfer.entry.file_size == 0 {
            // An empty file is complete as soon as it is requested.
            transfer.record_progress(0, now);
        }

        let transfer_id = transfer.entry.transfer_id.clone();
        room.update_all();
        // The update removes the new reader if the sender has been absent for too long.
        if !range.is_empty() && room.transfers[index].relay.position(&wake).is_none() {
            return Err(Error::conflict(SENDER_LEFT).with_code(ErrorCode::SenderLeft));
        }
        Ok(ContentReader {
            receiver: self.clone(),
            transfer_id,
            range,
            wake,
        })
    }

    /// Returns a transfer's checksums, which are computed as the receiver reads.
    pub fn checksums(&self, transfer_id: &str) -> Result<Arc<Mutex<Checksums>>> {
        let room = self.room.lock();
        Ok(room.transfers[self.readable_index(&room, transfer_id)?]
            .relay
            .checksums
            .clone())
    }

    /// Checks that [`Participant::read`] is allowed, without changing anything.
    pub fn check_readable(&self, transfer_id: &str) -> Result<()> {
        self.readable_index(&self.room.lock(), transfer_id)
            .map(drop)
    }

    fn readable_index(&self, room: &Room, transfer_id: &str) -> Result<usize> {
        let index = self.find_as_receiver(room, transfer_id)?;
        room.transfers[index].require_not_stopped()?;
        require_accepted(&room.transfers[index]).map(|()| index)
    }

    /// Starts uploading the requested part that begins at `first_chunk`, as the sender.
    ///
    /// # Errors
    /// `Conflict` if the part is not needed.
    pub fn begin_part(&self, transfer_id: &str, first_chunk: u64) -> Result<PartUpload> {
        let mut room = self.room.lock();
        let index = self.find_as_sender(&room, transfer_id)?;
        room.upload_count += 1;
        let upload_number = room.upload_count;

        let layout = room.transfers[index].entry.part_layout();
        let part = first_chunk / layout.chunks_per_part();
        let is_aligned = first_chunk.is_multiple_of(layout.chunks_per_part());
        // An offer to everyone has one transfer per receiver. The sender may know them all by one
        // ID, and each requests the part separately. Pick the slot with the lowest upload number,
        // which is 0 if no upload to that slot has started.
        let candidates = room
            .find_all(&self.id, transfer_id)
            .into_iter()
            .filter_map(|index| {
                let relay = &room.transfers[index].relay;
                let slot = relay.slots.get(&part)?;
                let is_needed = is_aligned && !relay.is_pushed() && slot.complete.is_none();
                is_needed.then_some((slot.upload_number, index))
            });
        let Some((_, index)) = candidates.min() else {
            // If the transfer was stopped, report that as the more specific error.
            room.transfers[index].require_not_stopped()?;
            return Err(part_not_needed_error());
        };

        let transfer = &mut room.transfers[index];
        let slot = transfer
            .relay
            .slots
            .get_mut(&part)
            .ok_or_else(part_not_needed_error)?;
        let plaintext_range = layout.plaintext_range(part);
        let length_bytes =
            (plaintext_range.end - plaintext_range.start + layout.overhead_bytes()) as usize;
        slot.upload_number = upload_number;
        slot.buffer = Vec::with_capacity(length_bytes);

        let transfer_id = transfer.entry.transfer_id.clone();
        Ok(PartUpload {
            sender: self.clone(),
            transfer_id,
            part,
            upload_number,
            length_bytes,
        })
    }
}

impl ContentReader {
    /// Returns the next bytes, or `None` at the end of the range. Waits while the transfer is
    /// paused or its sender is disconnected.
    ///
    /// # Errors
    /// `Conflict` or `NotFound` if the transfer has been terminated, or newer readers have replaced
    /// this one.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        while !self.range.is_empty() {
            match self.step(MAX_READ_BYTES)? {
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

    /// Reads up to `max_bytes` without waiting.
    pub(crate) fn step(&mut self, max_bytes: u64) -> Result<Step> {
        let room = &mut *self.receiver.room.lock();
        let index = self.index(room)?;
        let now = room.now();
        let transfer = &mut room.transfers[index];
        let Some(position) = transfer.relay.position(&self.wake) else {
            return Err(transfer.ended_error());
        };
        let layout = transfer.entry.part_layout();
        if transfer.status() == RoomStatus::Paused {
            return Ok(Step::Wait);
        }
        let Some(bytes) = transfer.relay.bytes_at(position, layout) else {
            return Ok(Step::Wait);
        };

        let mut length = max_bytes
            .min(bytes.len() as u64)
            .min(self.range.end - position);
        if let Some(bucket) = &mut room.bandwidth {
            length = length.min(bucket.grant_bytes());
            if let Err(at) = bucket.reserve(length, now.tick) {
                return Ok(Step::Sleep(at.since(now.tick)));
            }
            bucket.spend(length);
        }

        room.shared
            .relayed_bytes
            .fetch_add(length, Ordering::Relaxed);
        self.range.start = position + length;
        transfer.relay.advance(&self.wake, self.range.start);

        if transfer.uses_socket() {
            // The bytes count as progress once the receiver has confirmed their chunk.
            transfer.on_receiver_activity(now.tick);
        } else {
            transfer.relay.record_delivered(position..self.range.start);
            // The delivered bytes include the overhead of encryption, so scale them to the file's
            // size.
            let scaled =
                u128::from(transfer.relay.delivered_bytes()) * u128::from(layout.file_size);
            transfer.record_progress((scaled / u128::from(layout.content_bytes())) as u64, now);
        }
        room.update(index, now);
        Ok(Step::Return(bytes.slice(..length as usize)))
    }
}

impl Drop for ContentReader {
    fn drop(&mut self) {
        let mut room = self.receiver.room.lock();
        if let Ok(index) = self.index(&room) {
            room.transfers[index].relay.remove_reader(&self.wake);
            room.update_all();
        }
    }
}

impl PartUpload {
    /// Appends bytes to the part.
    ///
    /// # Errors
    /// `Conflict` if the part is no longer needed; `Invalid` if it is too long.
    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let mut room = self.sender.room.lock();
        let now = room.now().tick;
        let (index, slot) = self.slot(&mut room)?;
        if slot.buffer.len() + bytes.len() > self.length_bytes {
            return Err(
                self.reject_corrupt(&mut room, &format!("expected {} bytes", self.length_bytes))
            );
        }
        slot.buffer.extend_from_slice(bytes);
        room.transfers[index].touch(now);
        Ok(())
    }

    /// Completes the part, and passes it to the readers. `checksum_matches` is false if the part
    /// does not match the checksum that the sender gave.
    ///
    /// # Errors
    /// `Invalid` for a corrupted part, which is requested again; `Unsupported` for a disallowed
    /// file type, which fails the transfer; `Conflict` if the part is no longer needed.
    pub fn finish(self, checksum_matches: bool) -> Result<()> {
        let mut room = self.sender.room.lock();
        let (index, slot) = self.slot(&mut room)?;
        let bytes = std::mem::take(&mut slot.buffer);
        if bytes.len() != self.length_bytes {
            return Err(
                self.reject_corrupt(&mut room, &format!("expected {} bytes", self.length_bytes))
            );
        }
        if !checksum_matches {
            return Err(self.reject_corrupt(&mut room, "wrong checksum"));
        }
        let start = room.transfers[index]
            .entry
            .part_layout()
            .plaintext_range(self.part)
            .start;
        store_part(&mut room, index, self.part, start, bytes.into())
    }

    /// Returns the index of the transfer and the part's slot, if this upload still owns the slot.
    fn slot<'a>(&self, room: &'a mut Room) -> Result<(usize, &'a mut Slot)> {
        let index = room
            .index_of(&self.transfer_id)
            .ok_or_else(part_not_needed_error)?;
        let slot = room.transfers[index].relay.slots.get_mut(&self.part);
        let slot =
            slot.filter(|slot| slot.upload_number == self.upload_number && slot.complete.is_none());
        Ok((index, slot.ok_or_else(part_not_needed_error)?))
    }

    /// Requests the part again, or fails the transfer after too many attempts. Returns the error
    /// for the sender.
    fn reject_corrupt(&self, room: &mut Room, reason: &str) -> Error {
        if let Ok((index, _)) = self.slot(room) {
            retry_corrupt(&mut room.transfers[index], self.part, reason);
            room.update_all();
        }
        Error::invalid(format!("body: the part is corrupted: {reason}"))
            .with_code(ErrorCode::PartDamaged)
    }
}

impl Drop for PartUpload {
    fn drop(&mut self) {
        let mut room = self.sender.room.lock();
        if let Ok((_, slot)) = self.slot(&mut room) {
            *slot = Slot {
                corrupt_count: slot.corrupt_count,
                ..Slot::default()
            };
            room.update_all();
        }
    }
}

/// Requests the content of a slot again, or fails the transfer after too many attempts.
pub(crate) fn retry_corrupt(transfer: &mut Transfer, part: u64, reason: &str) {
    let Some(slot) = transfer.relay.slots.get_mut(&part) else {
        return;
    };
    *slot = Slot {
        corrupt_count: slot.corrupt_count + 1,
        ..Slot::default()
    };
    if slot.corrupt_count > MAX_RETRIES {
        transfer.fail(
            ErrorCode::PartDamaged,
            format!("a part repeatedly arrived corrupted: {reason}"),
        );
    }
}

/// Hands a complete part to the readers, unless a file of a disallowed type starts in it. `offset`
/// is the position of the part in the plaintext.
pub(crate) fn store_part(
    room: &mut Room,
    index: usize,
    part: u64,
    offset: u64,
    bytes: Bytes,
) -> Result<()> {
    let now = room.now();
    let transfer = &mut room.transfers[index];
    let checked = check_types(&room.shared.deps.limits.types, transfer, offset, &bytes);
    if let Err(error) = &checked {
        transfer.fail(error.code(), error.message().to_owned());
    } else if let Some(slot) = transfer.relay.slots.get_mut(&part) {
        slot.complete = Some(bytes);
    }
    room.update(index, now);
    checked
}

/// Checks the type of each file whose first [`SNIFF_BYTES`] lie within `bytes`, which start at
/// `offset` in the content.
fn check_types(types: &MediaTypes, transfer: &Transfer, offset: u64, bytes: &[u8]) -> Result<()> {
    let entry = &transfer.entry;
    if types.allows_all() || entry.sealed {
        return Ok(());
    }

    let range = offset..offset + bytes.len() as u64;
    let check_file = |name: &str, start: u64, size: u64| {
        let end = start + size.min(SNIFF_BYTES);
        if size == 0 || start < range.start || end > range.end {
            return Ok(());
        }
        let head = &bytes[(start - offset) as usize..(end - offset) as usize];
        types.check_magic(name, head)
    };

    if transfer.files.is_empty() {
        return check_file(&entry.filename, 0, entry.file_size);
    }
    let mut start = 0;
    for file in transfer.files.iter() {
        check_file(&file.path, start, file.size)?;
        start += file.size;
    }
    Ok(())
}

fn part_not_needed_error() -> Error {
    Error::conflict("this part is not needed")
        .with_hint("only send parts that a FILE_SHARE_REQUEST asks for")
}
