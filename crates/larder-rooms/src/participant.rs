//! The operations of a room's participants, and their permission checks. To a participant, a
//! transfer between two other participants appears not to exist.

use crate::offer::{self, validate_field};
use crate::outbox::{Inbox, Outbox, serialize};
use crate::room::{Person, Room};
use crate::transfer::{Notification, Transfer};
use crate::{RoomUser, not_joined, rate_limited};
use larder_core::{AccountCheck, Error, ErrorCode, Result, uuid};
use larder_rest_proto::{
    MAX_SOCKET_CHUNK_BYTES, RoomAccept, RoomDelivery, RoomEntry, RoomFile, RoomMessage, RoomOffer,
    RoomReport, RoomStatus, RoomTransfer,
};
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// A participant in a room.
///
/// Methods fail with `NotFound` if the participant is no longer in the room or is not involved in
/// the transfer, with `Denied` for operations reserved for the other side, and with `Conflict` if
/// the transfer's state does not allow the call.
#[derive(Clone)]
pub struct Participant {
    pub(crate) room: Arc<Mutex<Room>>,
    pub(crate) id: String,
    account: RoomUser,
    /// The room's creator, if this participant is a guest.
    guest_of: Option<String>,
}

/// A receiver's answer to an offer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    Accept,
    Reject,
}

/// The stream of messages for one socket. The participant counts as online until this is dropped.
pub struct Connection {
    inbox: Inbox,
    /// Identifies the socket within its room.
    pub(crate) number: u64,
    room: Arc<Mutex<Room>>,
}

impl Connection {
    /// Returns the next message, or `None` if the socket must be closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<String> {
        self.inbox.next().await
    }

    /// Returns how long the participant may stay silent before the socket must be closed.
    pub fn silence_timeout(&self) -> Duration {
        self.room
            .lock()
            .shared
            .deps
            .limits
            .timeouts
            .socket_silence()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.inbox.close();
        self.room.lock().drop_closed_sockets();
    }
}

impl Participant {
    pub(crate) fn find(
        room: &Arc<Mutex<Room>>,
        predicate: &dyn Fn(&Person) -> bool,
    ) -> Option<Self> {
        let locked = room.lock();
        let person = locked.people.iter().find(|person| predicate(person))?;
        let guest_account = RoomUser {
            name: format!("room {}", locked.id),
            ..locked.creator.clone()
        };
        let (account, guest_of) = match &person.user {
            Some(user) => (user.clone(), None),
            None => (guest_account, Some(locked.creator.name.clone())),
        };
        Some(Self {
            room: room.clone(),
            id: person.id.clone(),
            account,
            guest_of,
        })
    }

    /// Returns the participant's user name, or `None` for a guest.
    pub fn user(&self) -> Option<&str> {
        self.guest_of.is_none().then_some(&self.account.name)
    }

    /// Returns the account whose limits apply, and its access check. All guests in a room share one
    /// account, whose access depends on the room's creator.
    pub fn account(&self) -> (&str, &AccountCheck) {
        (&self.account.name, &self.account.check)
    }

    /// Returns the name of the per-user queue through which this participant's requests get threads
    /// and memory. The guests in all of a user's rooms share one queue. With a queue per room, the
    /// guests of four rooms could exhaust the thread pool.
    pub fn queue_name(&self) -> String {
        match &self.guest_of {
            Some(creator) => format!("guests of {creator}"),
            None => self.account.name.clone(),
        }
    }

    /// Returns the room as this participant sees it.
    pub fn room(&self) -> RoomEntry {
        self.room.lock().view_for(&self.id)
    }

    /// Starts queuing messages for a new socket. `browser_address` is the client's IP address if
    /// the client is a browser.
    pub fn connect(&self, browser_address: Option<IpAddr>) -> Connection {
        let mut room = self.room.lock();
        room.socket_count += 1;
        let (outbox, inbox) = Outbox::new(room.socket_count, browser_address);
        room.connect(&self.id, outbox);
        Connection {
            inbox,
            number: room.socket_count,
            room: self.room.clone(),
        }
    }

    /// Relays a message to another participant.
    ///
    /// # Errors
    /// `NotFound` if the recipient is not online; `RateLimited` if the recipient is not keeping up.
    pub fn signal(&self, to: &str, mut fields: Map<String, Value>) -> Result<()> {
        fields.retain(|name, _| name != "type" && name != "from");
        let text = serialize(&RoomMessage::Signal {
            from: self.id.clone(),
            fields,
        });
        let mut room = self.room.lock();
        room.person(&self.id).ok_or_else(not_joined)?;
        let other = room
            .people
            .iter_mut()
            .find(|person| person.id == to && person.is_online());
        let other = other.ok_or_else(|| Error::not_found("to: this participant is not online"))?;
        if other.sockets.iter().any(Outbox::is_congested) {
            return Err(rate_limited(
                "to: too many messages are queued for this participant".to_owned(),
            ));
        }
        other.send(&text);
        Ok(())
    }

    /// Makes or repeats an offer.
    ///
    /// # Errors
    /// `Invalid`; `TooLarge`, `Unsupported` or `RateLimited` if the limits reject the offer.
    pub fn offer(&self, offer: RoomOffer) -> Result<RoomTransfer> {
        let shared = self.room.lock().shared.clone();
        let id = match &offer.transfer_id {
            Some(id) => id.to_ascii_lowercase(),
            None => uuid::encode(&uuid::random(shared.deps.random)),
        };
        if uuid::decode(&id).is_none() && !offer::is_hex(&id, 32) {
            return Err(Error::invalid(
                "transfer_id: expected a UUID, or 32 hexadecimal digits",
            ));
        }

        let hash = validate_field("file_hash", &offer.file_hash)?;
        let hash_signature = validate_field("hash_signature", &offer.hash_signature)?;
        let has_hash = hash.is_some() || hash_signature.is_some();
        // An offer that is repeated to add the hash may omit all other fields except its ID.
        let has_metadata = offer.transfer_id.is_none() || !offer.filename.is_empty();
        // Validating a long list takes a few milliseconds, so do it without holding the room's
        // lock.
        let entry = if has_metadata {
            Some(offer::validate(&offer, &shared.deps.limits)?)
        } else {
            None
        };

        let mut room = self.room.lock();
        let now = room.now().tick;
        let index = match (entry, room.index_of(&id)) {
            (Some(entry), None) => {
                let entry = RoomTransfer {
                    transfer_id: id.clone(),
                    offer_id: id.clone(),
                    room_id: room.id.clone(),
                    sender_id: self.id.clone(),
                    ..entry
                };
                let transfer = Transfer::new(
                    entry,
                    Arc::new(offer.files),
                    room.shared.deps.limits.timeouts,
                    now,
                );
                self.add_offer(&mut room, transfer)?
            }
            (Some(entry), Some(index)) => {
                self.repeat_offer(&mut room, index, &entry)?;
                index
            }
            (None, _) => self.find_as_sender(&room, &id)?,
        };

        // Add the hash, if one was sent, to the offer and all of its transfers.
        for transfer in room
            .transfers
            .iter_mut()
            .filter(|transfer| transfer.entry.offer_id == id)
        {
            let entry = &mut transfer.entry;
            if has_hash && (entry.file_hash != hash || entry.hash_signature != hash_signature) {
                entry.file_hash.clone_from(&hash);
                entry.hash_signature.clone_from(&hash_signature);
                transfer.notification.get_or_insert(Notification::Change);
            }
        }
        Ok(update_and_describe(&mut room, index))
    }

    fn add_offer(&self, room: &mut Room, transfer: Transfer) -> Result<usize> {
        room.person(&self.id).ok_or_else(not_joined)?;
        // Transfers can outlive their offer, so some may still have this ID as their offer ID.
        // Reject the ID if such a transfer has another sender, because operations on the new offer
        // would affect it. Also reject the ID if the sender addresses such a transfer by it,
        // because the transfer would get the new offer's chunks.
        let id = transfer.entry.offer_id.as_str();
        let mut survivors = room.transfers.iter().filter(|old| old.entry.offer_id == id);
        if survivors.any(|old| old.entry.sender_id != self.id || old.public_id() == id) {
            return Err(Error::exists("transfer_id: another offer has this ID"));
        }
        if let Some(receiver) = &transfer.entry.receiver_id {
            if *receiver == self.id || room.person(receiver).is_none() {
                return Err(Error::invalid(
                    "receiver_id: expected another participant of the room",
                ));
            }
            room.admit(&self.id)?;
        }
        room.add(transfer)
    }

    /// Handles an offer that is sent again. Revives the offer and any of its transfers that have
    /// timed out, for example while the sender's machine was asleep.
    fn repeat_offer(&self, room: &mut Room, index: usize, repeated: &RoomTransfer) -> Result<()> {
        let now = room.now().tick;
        let old = &room.transfers[index].entry;
        let is_own_offer = old.sender_id == self.id && old.offer_id == old.transfer_id;
        let is_same = old.filename == repeated.filename
            && old.file_size == repeated.file_size
            && old.chunk_size == repeated.chunk_size
            && old.receiver_id == repeated.receiver_id
            && old.file_count == repeated.file_count;
        if !is_own_offer || !is_same {
            return Err(Error::exists("transfer_id: another offer has this ID"));
        }

        let id = old.offer_id.clone();
        // An unaccepted offer to one receiver counts toward the limits as soon as it is revived.
        if room.transfers[index].has_timed_out() && old.receiver_id.is_some() && !old.accepted {
            room.admit(&self.id)?;
        }
        for transfer in room
            .transfers
            .iter_mut()
            .filter(|transfer| transfer.entry.offer_id == id)
        {
            if transfer.has_timed_out() {
                transfer.revive(now);
            } else if !transfer.entry.accepted {
                transfer.touch(now);
            }
        }
        Ok(())
    }

    /// Accepts an offer. For an offer made to everyone, returns a separate transfer for this
    /// participant.
    ///
    /// # Errors
    /// `RateLimited` if too many transfers are running; `Invalid` if the delivery is not possible.
    pub fn accept(&self, transfer_id: &str, accept: &RoomAccept) -> Result<RoomTransfer> {
        validate_field("signature", &accept.signature)?;
        let mut room = self.room.lock();
        check_delivery(&room.transfers[room.find(&self.id, transfer_id)?], accept)?;
        let index =
            self.find_or_create_receiving_transfer(&mut room, transfer_id, Answer::Accept)?;
        let now = room.now();

        let address = |id: &str| room.person(id)?.sockets.last()?.browser_address;
        let sender_address = address(&room.transfers[index].entry.sender_id);
        let deps = &room.shared.deps;
        // The server cannot check file types if the content bypasses it.
        let may_bypass_server = deps.limits.types.allows_all();
        let is_direct = match (sender_address, address(&self.id)) {
            (Some(sender), Some(receiver)) if may_bypass_server => {
                (deps.can_connect_directly)(sender, receiver)
            }
            _ => false,
        };

        let transfer = &mut room.transfers[index];
        transfer.require_not_stopped()?;

        // A repeated acceptance can change the delivery, or go back to an earlier chunk.
        transfer.relay.is_in_order |= accept.verifies;
        transfer.delivery = accept.delivery.or(transfer.delivery);
        if transfer.delivery.is_none() && accept.signature.is_some() {
            transfer.delivery = Some(RoomDelivery::Http);
        }
        if let Some(chunk_index) = accept.chunk_index {
            transfer.receipts.continue_at(chunk_index);
        }

        let entry = &mut transfer.entry;
        entry.verifies |= accept.verifies;
        if !entry.accepted {
            entry.accept_sealed = accept.sealed;
            entry.sealed = accept.sealed && entry.offer_sealed;
            entry.accept_signature.clone_from(&accept.signature);
            entry.direct = is_direct && !entry.sealed;
            entry.content_url = Some(format!(
                "/api/rooms/{}/file-transfer/{}/content",
                entry.room_id, entry.transfer_id
            ));
            transfer.accept();
        }

        // A receiver who asks for nothing more has no chunk left to confirm.
        if accept.chunk_index == Some(transfer.entry.total_chunks) {
            transfer.record_progress(transfer.entry.file_size, now);
        }

        transfer.touch(now.tick);
        Ok(update_and_describe(&mut room, index))
    }

    /// Rejects an offer. An offer made to everyone remains open for the others.
    pub fn reject(&self, transfer_id: &str, reason: Option<&str>) -> Result<RoomTransfer> {
        let mut room = self.room.lock();
        let index =
            self.find_or_create_receiving_transfer(&mut room, transfer_id, Answer::Reject)?;
        let transfer = &mut room.transfers[index];
        if !transfer.has_ended() {
            transfer.reject(reason.map(offer::sanitize_reason));
        } else if transfer.status() != RoomStatus::Rejected {
            return Err(transfer.ended_error());
        }
        Ok(update_and_describe(&mut room, index))
    }

    /// Returns the transfer through which this participant receives an offer. For an offer made to
    /// everyone, the transfer is created if necessary. Accepting also replaces an earlier transfer
    /// that failed.
    fn find_or_create_receiving_transfer(
        &self,
        room: &mut Room,
        transfer_id: &str,
        answer: Answer,
    ) -> Result<usize> {
        let index = room.find(&self.id, transfer_id)?;
        let requested = &room.transfers[index];
        if requested.entry.sender_id == self.id {
            return Err(reserved_for_error("receiver"));
        }
        let offer = room
            .index_of(&requested.entry.offer_id)
            .map(|index| &room.transfers[index]);
        let Some(offer) = offer.filter(|offer| offer.is_offer_to_everyone()) else {
            return Ok(index);
        };

        // Derive the ID deterministically, so that a download URL stays valid after a server
        // restart.
        let key = room.person(&self.id).ok_or_else(not_joined)?.token_hash;
        let hash = blake3::keyed_hash(key.as_bytes(), offer.entry.offer_id.as_bytes());
        let id = hash.to_hex()[..32].to_owned();
        let earlier = room.index_of(&id);
        if let Some(earlier) = earlier {
            let existing = &room.transfers[earlier];
            if !existing.involves(&self.id) || existing.entry.offer_id != offer.entry.offer_id {
                return Err(Error::exists(
                    "another offer already has this transfer's ID",
                ));
            }
            if answer == Answer::Reject || !existing.is_stopped() {
                return Ok(earlier);
            }
        }

        offer.require_not_stopped()?;
        if answer == Answer::Accept {
            room.admit(&offer.entry.sender_id)?;
        }
        let entry = RoomTransfer {
            transfer_id: id,
            receiver_id: Some(self.id.clone()),
            ..offer.entry.clone()
        };
        let transfer = Transfer::new(
            entry,
            offer.files.clone(),
            room.shared.deps.limits.timeouts,
            room.now().tick,
        );

        if let Some(earlier) = earlier {
            room.transfers.remove(earlier);
        }
        room.add(transfer)
    }

    /// Pauses or resumes a transfer.
    ///
    /// # Errors
    /// `RateLimited` if the transfer was not running and too many others are.
    pub fn set_paused(&self, transfer_id: &str, is_paused: bool) -> Result<RoomTransfer> {
        let mut room = self.room.lock();
        let index = room.find(&self.id, transfer_id)?;
        let now = room.now().tick;
        let transfer = &room.transfers[index];
        require_accepted(transfer)?;
        if !transfer.has_ended() {
            room.admit_existing(index)?;
        }
        room.transfers[index].set_paused(is_paused, now)?;
        Ok(update_and_describe(&mut room, index))
    }

    /// Cancels a transfer. The sender can also cancel an offer made to everyone, which cancels all
    /// of its transfers.
    pub fn cancel(&self, transfer_id: &str) -> Result<()> {
        let mut room = self.room.lock();
        let index = room.find(&self.id, transfer_id)?;
        if room.transfers[index].is_offer_to_everyone() {
            // Fail unless this participant made the offer.
            self.find_as_sender(&room, transfer_id)?;
        }
        let who = if room.transfers[index].entry.sender_id == self.id {
            "sender"
        } else {
            "receiver"
        };
        for transfer in transfer_and_children(&mut room, index, &self.id) {
            transfer.cancel_on_request(format!("the {who} canceled the transfer"));
        }
        room.update_all();
        Ok(())
    }

    /// Handles a report from the receiver, or an error from the sender.
    ///
    /// # Errors
    /// `RateLimited` if the report would resume a transfer that was not running, and too many
    /// others are.
    pub fn report(&self, transfer_id: &str, report: &RoomReport) -> Result<RoomTransfer> {
        let signature = validate_field("signature", &report.signature)?;
        let mut room = self.room.lock();
        let now = room.now();
        let index = match &report.error {
            Some(_) => self
                .find_as_sender(&room, transfer_id)
                .or_else(|_| self.find_as_receiver(&room, transfer_id))?,
            None => self.find_as_receiver(&room, transfer_id)?,
        };

        let transfer = &room.transfers[index];
        if let Some(message) = &report.error {
            let is_sender = transfer.entry.sender_id == self.id;
            for transfer in transfer_and_children(&mut room, index, &self.id) {
                // Ignore the sender's error if the transfer has ended and its receiver does not
                // verify the content. A download that a browser has completed stays completed.
                if is_sender && transfer.has_ended() && !transfer.entry.verifies {
                    continue;
                }
                transfer.fail(ErrorCode::TransferFailed, offer::sanitize_reason(message));
            }
            return Ok(update_and_describe(&mut room, index));
        }

        require_accepted(transfer)?;
        transfer.require_not_stopped()?;
        let has_all_bytes = report
            .bytes_transferred
            .is_some_and(|bytes| bytes >= transfer.entry.file_size);
        let is_last = report.verified || has_all_bytes;
        if !is_last && !transfer.has_ended() {
            room.admit_existing(index)?;
        }

        let transfer = &mut room.transfers[index];
        transfer.on_receiver_activity(now.tick);
        if report.verified {
            transfer.mark_verified(signature, now);
        } else if let Some(bytes) = report.bytes_transferred {
            transfer.relay.is_in_order = true;
            transfer.record_progress(bytes, now);
        }
        Ok(update_and_describe(&mut room, index))
    }

    /// Returns a transfer, or an offer made to everyone.
    pub fn transfer(&self, transfer_id: &str) -> Result<RoomTransfer> {
        let room = self.room.lock();
        Ok(room.transfers[room.find(&self.id, transfer_id)?].snapshot(room.now().tick))
    }

    /// Returns a transfer's file list, which is empty for a single file.
    pub fn files(&self, transfer_id: &str) -> Result<Arc<Vec<RoomFile>>> {
        let room = self.room.lock();
        Ok(room.transfers[room.find(&self.id, transfer_id)?]
            .files
            .clone())
    }

    pub(crate) fn find_as_sender(&self, room: &Room, transfer_id: &str) -> Result<usize> {
        let index = room.find(&self.id, transfer_id)?;
        if room.transfers[index].entry.sender_id == self.id {
            Ok(index)
        } else {
            Err(reserved_for_error("sender"))
        }
    }

    pub(crate) fn find_as_receiver(&self, room: &Room, transfer_id: &str) -> Result<usize> {
        let index = room.find(&self.id, transfer_id)?;
        let receiver = room.transfers[index].entry.receiver_id.as_ref();
        if receiver == Some(&self.id) {
            Ok(index)
        } else {
            Err(reserved_for_error("receiver"))
        }
    }
}

/// Checks that the content can be delivered as `accept` asks.
fn check_delivery(transfer: &Transfer, accept: &RoomAccept) -> Result<()> {
    let uses_socket = accept
        .delivery
        .is_some_and(|delivery| delivery != RoomDelivery::Http);
    if uses_socket && (accept.sealed || !transfer.fits_socket()) {
        return Err(unfit_for_socket_error());
    }
    if let Some(index) = accept.chunk_index
        && index > transfer.entry.total_chunks
    {
        return Err(Error::invalid("chunk_index: past the end of the file"));
    }
    Ok(())
}

pub(crate) fn unfit_for_socket_error() -> Error {
    Error::invalid(format!(
        "a WebSocket only carries unsealed chunks of up to {MAX_SOCKET_CHUNK_BYTES} bytes"
    ))
}

/// Returns the transfer at `index`. If `participant` is its sender and knows it by the ID of an
/// offer, returns that offer and all transfers that were created from it.
fn transfer_and_children<'a>(
    room: &'a mut Room,
    index: usize,
    participant: &str,
) -> impl Iterator<Item = &'a mut Transfer> {
    let transfer = &room.transfers[index];
    let is_sender = transfer.entry.sender_id == participant;
    let id = if is_sender {
        transfer.public_id().to_owned()
    } else {
        transfer.entry.transfer_id.clone()
    };
    room.transfers
        .iter_mut()
        .filter(move |t| t.entry.transfer_id == id || t.entry.offer_id == id)
}

/// Sends the messages about a change, and returns the transfer.
fn update_and_describe(room: &mut Room, index: usize) -> RoomTransfer {
    room.update_all();
    room.transfers[index].snapshot(room.now().tick)
}

pub(crate) fn require_accepted(transfer: &Transfer) -> Result<()> {
    if transfer.entry.accepted {
        Ok(())
    } else {
        Err(Error::conflict("the transfer has not been accepted"))
    }
}

fn reserved_for_error(who: &str) -> Error {
    Error::denied(format!("only the {who} of the transfer may do that"))
}
