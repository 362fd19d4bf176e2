//! What a participant can do in a room, and who may do what. A transfer between two others looks like none.

use crate::offer::{self, plain_id, short};
use crate::outbox::{Inbox, Outbox, text_of};
use crate::room::{Person, Room};
use crate::transfer::{News, Transfer};
use crate::{RoomUser, not_joined, too_many};
use larder_core::{Error, Result};
use larder_gate::AccountCheck;
use larder_messages::{
    RoomAccept, RoomEntry, RoomFile, RoomMessage, RoomOffer, RoomReport, RoomStatus, RoomTransfer,
};
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::net::IpAddr;
use std::sync::Arc;

/// A participant of a room. Its methods fail with `NotFound` once it is not in the room any more, and for a
/// transfer that does not concern it; with `Denied` for what only the other end may do; and with `Conflict`
/// if the state of the transfer does not allow the call.
#[derive(Clone)]
pub struct Participant {
    pub(crate) room: Arc<Mutex<Room>>,
    pub(crate) id: String,
    account: RoomUser,
    /// The user who has opened the room, if this is a guest.
    guest_of: Option<String>,
}

/// The messages for one socket. Its participant is online until it is dropped.
pub struct Connection {
    inbox: Inbox,
    room: Arc<Mutex<Room>>,
}

impl Connection {
    /// Returns the next message, or `None` if the socket has to close.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<String> {
        self.inbox.next().await
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.inbox.close();
        self.room.lock().drop_closed_sockets();
    }
}

impl Participant {
    pub(crate) fn find(room: &Arc<Mutex<Room>>, is_meant: &dyn Fn(&Person) -> bool) -> Option<Self> {
        let locked = room.lock();
        let person = locked.people.iter().find(|person| is_meant(person))?;
        let of_guests = RoomUser { name: format!("room {}", locked.id), ..locked.creator.clone() };
        let account = person.user.clone().unwrap_or(of_guests);
        let guest_of = person.user.is_none().then(|| locked.creator.name.clone());
        Some(Self { room: room.clone(), id: person.id.clone(), account, guest_of })
    }

    /// Returns the user who has joined; `None` for a guest.
    pub fn user(&self) -> Option<&str> {
        self.guest_of.is_none().then_some(&self.account.name)
    }

    /// Returns the account whose limits apply, and the check of its access. The guests of a room share one,
    /// which depends on the creator.
    pub fn account(&self) -> (&str, &AccountCheck) {
        (&self.account.name, &self.account.check)
    }

    /// Returns the name of the lane in which its requests get threads and memory. The guests in all rooms of
    /// a user share one: with a lane for each room, those of four rooms could fill the gate.
    pub fn lane_name(&self) -> String {
        self.guest_of.as_ref().map_or_else(|| self.account.name.clone(), |user| format!("guests of {user}"))
    }

    /// Returns the room as this participant sees it.
    pub fn room(&self) -> RoomEntry {
        self.room.lock().shown_to(&self.id)
    }

    /// Begins to collect the messages for a socket. `browser` is the address of the client if it is one.
    pub fn connect(&self, browser: Option<IpAddr>) -> Connection {
        let (outbox, inbox) = Outbox::new(browser);
        self.room.lock().connect(&self.id, outbox);
        Connection { inbox, room: self.room.clone() }
    }

    /// Passes a message on to another participant.
    ///
    /// # Errors
    /// `NotFound` if that one is not online; `RateLimited` if it does not keep up.
    pub fn signal(&self, to: &str, mut fields: Map<String, Value>) -> Result<()> {
        fields.retain(|name, _| name != "type" && name != "from");
        let text = text_of(&RoomMessage::Signal { from: self.id.clone(), fields });
        let mut room = self.room.lock();
        room.person(&self.id).ok_or_else(not_joined)?;
        let other = room.people.iter_mut().find(|person| person.id == to && !person.sockets.is_empty());
        let other = other.ok_or_else(|| Error::not_found("to: this participant is not online"))?;
        if other.sockets.iter().any(Outbox::is_crowded) {
            return Err(too_many("to: too many messages wait for this participant".to_owned()));
        }
        other.send(&text);
        Ok(())
    }

    /// Makes an offer, or repeats one.
    ///
    /// # Errors
    /// `Invalid`; `TooLarge`, `Unsupported` and `RateLimited` for what the limits refuse.
    pub fn offer(&self, offer: RoomOffer) -> Result<RoomTransfer> {
        let host = self.room.lock().host.clone();
        let id = offer.transfer_id.as_deref().map_or_else(|| host.random_digits(16), plain_id);
        if !offer::is_hex(&id, 32) {
            return Err(Error::invalid("transfer_id: expected 32 hexadecimal digits"));
        }
        let hash = short("file_hash", &offer.file_hash)?;
        let hash_signature = short("hash_signature", &offer.hash_signature)?;
        let is_whole = offer.transfer_id.is_none() || !offer.filename.is_empty();
        // A long list takes some milliseconds, in which the room goes on.
        let entry = is_whole.then(|| offer::described(&offer, &host.parts.limits)).transpose()?;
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
                self.add_offer(&mut room, Transfer::new(entry, Arc::new(offer.files), now))?
            }
            (Some(entry), Some(index)) => self.repeat_offer(&mut room, index, &entry).map(|()| index)?,
            (None, _) => self.as_sender(&room, &id)?,
        };
        for transfer in room.transfers.iter_mut().filter(|transfer| transfer.entry.offer_id == id) {
            let entry = &mut transfer.entry;
            if hash.is_some() && (&entry.file_hash, &entry.hash_signature) != (&hash, &hash_signature) {
                entry.file_hash.clone_from(&hash);
                entry.hash_signature.clone_from(&hash_signature);
                transfer.news.get_or_insert(News::Change);
            }
        }
        Ok(announced(&mut room, index))
    }

    fn add_offer(&self, room: &mut Room, new: Transfer) -> Result<usize> {
        room.person(&self.id).ok_or_else(not_joined)?;
        // Transfers can outlive their offer, and what concerns its id would concern them.
        let mut of_others = room.transfers.iter().filter(|old| old.entry.sender_id != self.id);
        if of_others.any(|old| old.entry.offer_id == new.entry.offer_id) {
            return Err(Error::exists("transfer_id: another offer has this id"));
        }
        if let Some(receiver) = &new.entry.receiver_id {
            if *receiver == self.id || room.person(receiver).is_none() {
                return Err(Error::invalid("receiver_id: expected another participant of the room"));
            }
            room.admit(&self.id)?;
        }
        room.add(new)
    }

    /// Lets all of an offer go on that a timeout has ended, for example while the sender's machine slept.
    fn repeat_offer(&self, room: &mut Room, index: usize, new: &RoomTransfer) -> Result<()> {
        let now = room.now().tick;
        let old = &room.transfers[index].entry;
        let is_same = (&old.sender_id, &old.offer_id) == (&self.id, &old.transfer_id)
            && (&old.filename, old.file_size, old.chunk_size)
                == (&new.filename, new.file_size, new.chunk_size)
            && (&old.receiver_id, old.file_count) == (&new.receiver_id, new.file_count);
        if !is_same {
            return Err(Error::exists("transfer_id: another offer has this id"));
        }
        let id = old.offer_id.clone();
        if room.transfers[index].has_lapsed && old.receiver_id.is_some() && !old.accepted {
            room.admit(&self.id)?;
        }
        for transfer in room.transfers.iter_mut().filter(|transfer| transfer.entry.offer_id == id) {
            if transfer.has_lapsed {
                transfer.revive(now);
            } else if !transfer.entry.accepted {
                transfer.touch(now);
            }
        }
        Ok(())
    }

    /// Accepts an offer. For an offer for all, it returns a transfer of this participant's own.
    ///
    /// # Errors
    /// `RateLimited` if too many transfers run.
    pub fn accept(&self, transfer_id: &str, accept: &RoomAccept) -> Result<RoomTransfer> {
        short("signature", &accept.signature)?;
        let mut room = self.room.lock();
        let index = self.own_transfer(&mut room, transfer_id, true)?;
        let now = room.now().tick;
        let address = |id: &str| room.person(id)?.sockets.last()?.browser;
        let ends = address(&room.transfers[index].entry.sender_id).zip(address(&self.id));
        let parts = &room.host.parts;
        // The server cannot look at the first bytes on another way.
        let may_pass_by = parts.limits.types.allow_all();
        let is_direct = may_pass_by && ends.is_some_and(|(one, other)| (parts.are_near)(one, other));
        let transfer = &mut room.transfers[index];
        transfer.must_be_alive()?;
        transfer.relay.is_in_order |= accept.verifies;
        let entry = &mut transfer.entry;
        entry.verifies |= accept.verifies;
        if !entry.accepted {
            entry.accepted = true;
            entry.accept_sealed = accept.sealed;
            entry.sealed = accept.sealed && entry.offer_sealed;
            entry.accept_signature.clone_from(&accept.signature);
            entry.direct = is_direct && !entry.sealed;
            let RoomTransfer { room_id, transfer_id, .. } = &*entry;
            entry.content_url = Some(format!("/api/rooms/{room_id}/file-transfer/{transfer_id}/content"));
            transfer.news = Some(News::Accept);
        }
        transfer.touch(now);
        Ok(announced(&mut room, index))
    }

    /// Rejects an offer. An offer for all stays for the others.
    pub fn reject(&self, transfer_id: &str, reason: Option<&str>) -> Result<RoomTransfer> {
        let mut room = self.room.lock();
        let index = self.own_transfer(&mut room, transfer_id, false)?;
        let transfer = &mut room.transfers[index];
        if !transfer.has_ended() {
            transfer.reject(reason.map(offer::reason));
        } else if transfer.status() != RoomStatus::Rejected {
            return Err(transfer.ended());
        }
        Ok(announced(&mut room, index))
    }

    /// Returns the transfer in which this participant receives an offer. For an offer for all, it is made if
    /// there is none, and for one who `accepts` also in place of one that has gone wrong.
    fn own_transfer(&self, room: &mut Room, transfer_id: &str, accepts: bool) -> Result<usize> {
        let index = room.find(&self.id, transfer_id)?;
        let named = &room.transfers[index];
        if named.entry.sender_id == self.id {
            return Err(only("receiver"));
        }
        let offer = room.index_of(&named.entry.offer_id).map(|index| &room.transfers[index]);
        let Some(offer) = offer.filter(|offer| offer.entry.receiver_id.is_none()) else { return Ok(index) };
        // The same after a restart of the server, so that the address of a download stays valid.
        let key = room.person(&self.id).ok_or_else(not_joined)?.key;
        let id =
            blake3::keyed_hash(key.as_bytes(), offer.entry.offer_id.as_bytes()).to_hex()[..32].to_owned();
        let earlier = room.index_of(&id);
        if let Some(earlier) = earlier {
            let own = &room.transfers[earlier];
            if !own.concerns(&self.id) || own.entry.offer_id != offer.entry.offer_id {
                return Err(Error::exists("another offer has the id of this transfer"));
            }
            if !accepts || own.must_be_alive().is_ok() {
                return Ok(earlier);
            }
        }
        offer.must_be_alive()?;
        if accepts {
            room.admit(&offer.entry.sender_id)?;
        }
        let entry =
            RoomTransfer { transfer_id: id, receiver_id: Some(self.id.clone()), ..offer.entry.clone() };
        let new = Transfer::new(entry, offer.files.clone(), room.now().tick);
        if let Some(earlier) = earlier {
            room.transfers.remove(earlier);
        }
        room.add(new)
    }

    /// Pauses a transfer, or lets it go on.
    ///
    /// # Errors
    /// `RateLimited` if it did not count as running, and too many others do.
    pub fn set_paused(&self, transfer_id: &str, is_paused: bool) -> Result<RoomTransfer> {
        let mut room = self.room.lock();
        let index = room.find(&self.id, transfer_id)?;
        let now = room.now().tick;
        let transfer = &room.transfers[index];
        must_be_accepted(transfer)?;
        if !transfer.has_ended() {
            room.admit_again(index)?;
        }
        room.transfers[index].set_paused(is_paused, now)?;
        Ok(announced(&mut room, index))
    }

    /// Cancels a transfer. The sender can also cancel an offer for all, and with it all its transfers.
    pub fn cancel(&self, transfer_id: &str) -> Result<()> {
        let mut room = self.room.lock();
        let index = room.find(&self.id, transfer_id)?;
        if room.transfers[index].entry.receiver_id.is_none() {
            self.as_sender(&room, transfer_id)?;
        }
        let who = if room.transfers[index].entry.sender_id == self.id { "sender" } else { "receiver" };
        for transfer in named(&mut room, index) {
            if transfer.has_lapsed {
                transfer.reopen();
            }
            transfer.cancel(Some(format!("the {who} has cancelled it")));
        }
        room.update_all();
        Ok(())
    }

    /// Takes a report of the receiver, or an error of the sender.
    ///
    /// # Errors
    /// `RateLimited` if the transfer did not count as running and would go on, and too many others run.
    pub fn report(&self, transfer_id: &str, report: &RoomReport) -> Result<RoomTransfer> {
        let signature = short("signature", &report.signature)?;
        let mut room = self.room.lock();
        let now = room.now();
        let index = match &report.error {
            Some(_) => {
                self.as_sender(&room, transfer_id).or_else(|_| self.as_receiver(&room, transfer_id))?
            }
            None => self.as_receiver(&room, transfer_id)?,
        };
        let transfer = &room.transfers[index];
        if let Some(why) = &report.error {
            let is_sender = transfer.entry.sender_id == self.id;
            // What a browser has got stays completed.
            let unfinished =
                named(&mut room, index).filter(|t| !is_sender || !t.has_ended() || t.entry.verifies);
            unfinished.for_each(|transfer| transfer.fail(offer::reason(why)));
            return Ok(announced(&mut room, index));
        }
        must_be_accepted(transfer)?;
        transfer.must_be_alive()?;
        let is_last = report.verified || report.bytes_transferred >= Some(transfer.entry.file_size);
        if !is_last && !transfer.has_ended() {
            room.admit_again(index)?;
        }
        let transfer = &mut room.transfers[index];
        transfer.receiver_acted(now.tick);
        if report.verified {
            transfer.arrived(transfer.entry.file_size, now);
            transfer.entry.verified = true;
            transfer.entry.verified_signature = signature;
            transfer.news = Some(News::Change);
        } else if let Some(bytes) = report.bytes_transferred {
            transfer.relay.is_in_order = true;
            transfer.arrived(bytes, now);
        }
        Ok(announced(&mut room, index))
    }

    /// Returns a transfer, or an offer for all.
    pub fn transfer(&self, transfer_id: &str) -> Result<RoomTransfer> {
        let room = self.room.lock();
        Ok(room.transfers[room.find(&self.id, transfer_id)?].shown(room.now().tick))
    }

    /// Returns its list of files, which is empty for a single file.
    pub fn files(&self, transfer_id: &str) -> Result<Arc<Vec<RoomFile>>> {
        let room = self.room.lock();
        Ok(room.transfers[room.find(&self.id, transfer_id)?].files.clone())
    }

    pub(crate) fn as_sender(&self, room: &Room, transfer_id: &str) -> Result<usize> {
        let index = room.find(&self.id, transfer_id)?;
        if room.transfers[index].entry.sender_id == self.id { Ok(index) } else { Err(only("sender")) }
    }

    pub(crate) fn as_receiver(&self, room: &Room, transfer_id: &str) -> Result<usize> {
        let index = room.find(&self.id, transfer_id)?;
        let receiver = room.transfers[index].entry.receiver_id.as_ref();
        if receiver == Some(&self.id) { Ok(index) } else { Err(only("receiver")) }
    }
}

/// Returns the transfer at `index`, and if it is an offer for all, its transfers.
fn named(room: &mut Room, index: usize) -> impl Iterator<Item = &mut Transfer> {
    let id = room.transfers[index].entry.transfer_id.clone();
    room.transfers.iter_mut().filter(move |t| t.entry.transfer_id == id || t.entry.offer_id == id)
}

/// Sends the messages about a change, and returns the transfer.
fn announced(room: &mut Room, index: usize) -> RoomTransfer {
    room.update_all();
    room.transfers[index].shown(room.now().tick)
}

pub(crate) fn must_be_accepted(transfer: &Transfer) -> Result<()> {
    if transfer.entry.accepted { Ok(()) } else { Err(Error::conflict("the transfer is not accepted")) }
}

fn only(who: &str) -> Error {
    Error::denied(format!("only the {who} of the transfer may do that"))
}
