//! A single room: its participants, transfers and limits.
//!
//! After each change, `update` applies timeouts, requests parts and sends any pending messages.
//! Messages about a transfer only go to the participants involved in it.

use crate::outbox::{Outbox, serialize};
use crate::transfer::{Presence, SENDER_LEFT, Transfer};
use crate::{Now, RoomUser, SharedState, lists, not_joined, offer, rate_limited};
use larder_core::{AccountCheck, Error, ErrorCode, Result, Timestamp};
use larder_policy::Tick;
use larder_policy::bucket::Bucket;
use larder_rest_proto::{OpenedRoom, RoomEntry, RoomMessage, RoomParticipant, time};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// A room closes after this time, as soon as no content is being read.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// A room closes early if it stays empty for this long.
const EMPTY_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum number of participants. A participant who has left is evicted to make room for a new
/// one.
const MAX_PARTICIPANTS: usize = 20;
/// The maximum number of sockets per participant, beyond which the oldest is dropped.
const MAX_SOCKETS: usize = 4;
/// The maximum number of offers and transfers in a room, beyond which the oldest finished one is
/// evicted.
const MAX_TRANSFERS: usize = 100;
/// The maximum length of a participant's name, in characters.
const MAX_NAME_CHARS: usize = 64;

/// The state of a room.
pub(crate) struct Room {
    pub(crate) shared: Arc<SharedState>,
    pub(crate) id: String,
    pub(crate) creator: RoomUser,
    pub(crate) people: Vec<Person>,
    /// Oldest first.
    pub(crate) transfers: Vec<Transfer>,
    pub(crate) bandwidth: Option<Bucket>,
    /// The number of part upload requests so far.
    pub(crate) upload_count: u64,
    /// The number of sockets so far.
    pub(crate) socket_count: u64,
    /// Wakes the sockets that are waiting to push or deliver a chunk.
    pub(crate) chunk_wake: Arc<Notify>,
    opened: Now,
    last_used_at: Tick,
    is_closed: bool,
}

/// The room's record of a participant.
pub(crate) struct Person {
    pub(crate) id: String,
    /// The hash of the participant's token.
    pub(crate) token_hash: blake3::Hash,
    pub(crate) user: Option<RoomUser>,
    pub(crate) sockets: Vec<Outbox>,
    name: String,
}

impl Person {
    pub(crate) fn user_name(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.name.as_str())
    }

    pub(crate) fn is_online(&self) -> bool {
        !self.sockets.is_empty()
    }

    /// Queues a message on each socket, and drops the sockets that are too far behind.
    pub(crate) fn send(&mut self, text: &str) {
        self.sockets.retain(|socket| {
            // Keep a closed socket in the list, so that `drop_closed_sockets` removes it and
            // announces the disconnect.
            if socket.is_closed() {
                return true;
            }
            socket.send(text)
        });
    }
}

impl Room {
    pub(crate) fn new(shared: Arc<SharedState>, id: &str, creator: RoomUser) -> Self {
        let opened = (shared.deps.clock)();
        Self {
            bandwidth: shared
                .deps
                .limits
                .bandwidth
                .map(|rate| Bucket::new(rate, opened.tick)),
            shared,
            id: id.to_owned(),
            creator,
            people: Vec::new(),
            transfers: Vec::new(),
            upload_count: 0,
            socket_count: 0,
            chunk_wake: Arc::default(),
            opened,
            last_used_at: opened.tick,
            is_closed: false,
        }
    }

    pub(crate) fn now(&self) -> Now {
        (self.shared.deps.clock)()
    }

    /// Restarts the room's 24-hour lifetime.
    pub(crate) fn renew(&mut self) -> Result<OpenedRoom> {
        if self.is_closed {
            return Err(Error::unavailable("the room has just closed").with_hint("open it again"));
        }
        self.opened = self.now();
        self.last_used_at = self.opened.tick;
        Ok(OpenedRoom {
            room_id: self.id.clone(),
            expires_at: self.expires_at(),
        })
    }

    fn expires_at(&self) -> String {
        time::rfc3339(Timestamp::new(
            self.opened.time.secs() + LIFETIME.as_secs() as i64,
            0,
        ))
    }

    pub(crate) fn person(&self, id: &str) -> Option<&Person> {
        self.people.iter().find(|person| person.id == id)
    }

    fn is_online(&self, id: &str) -> bool {
        self.person(id).is_some_and(Person::is_online)
    }

    /// Adds a participant, unless one with this token hash already exists. Returns the
    /// participant's ID.
    pub(crate) fn join(
        &mut self,
        token_hash: blake3::Hash,
        name: &str,
        user: Option<RoomUser>,
    ) -> Result<String> {
        if self.is_closed {
            return Err(not_joined());
        }

        let existing = self
            .people
            .iter()
            .position(|person| person.token_hash == token_hash);
        let index = match existing {
            Some(index) => index,
            None => self.add_person(token_hash, user.as_ref())?,
        };

        let person = &mut self.people[index];
        if user.is_some() {
            person.user = user;
        }
        let name = offer::sanitize(name, MAX_NAME_CHARS);
        if !name.is_empty() {
            person.name = name;
        }
        let id = person.id.clone();

        self.last_used_at = self.now().tick;
        self.broadcast_state();
        Ok(id)
    }

    /// Adds a participant with the shortest unused ID, and returns the participant's index.
    fn add_person(&mut self, token_hash: blake3::Hash, user: Option<&RoomUser>) -> Result<usize> {
        self.evict_participant_if_full()?;

        let user_name = user.map(|user| user.name.as_str());
        let mut ids = Vec::new();
        if let Some(name) = user_name {
            ids.push(name.to_owned());
        }
        let stem = user_name.unwrap_or("guest");
        // If the first 8 digits of the hash are taken, use the whole hash.
        for digits in [8, 64] {
            ids.push(format!("{stem}-{}", &token_hash.to_hex()[..digits]));
        }
        let Some(id) = ids.into_iter().find(|id| self.person(id).is_none()) else {
            return Err(not_joined());
        };

        self.people.push(Person {
            id,
            token_hash,
            user: None,
            sockets: Vec::new(),
            name: user_name.unwrap_or("Guest").to_owned(),
        });
        Ok(self.people.len() - 1)
    }

    /// If the room is full, evicts a participant who has left, preferring one without unfinished
    /// transfers.
    fn evict_participant_if_full(&mut self) -> Result<()> {
        if self.people.len() < MAX_PARTICIPANTS {
            return Ok(());
        }
        let has_transfer = |person: &Person, predicate: fn(&Transfer) -> bool| {
            self.transfers
                .iter()
                .any(|transfer| is_party_to(transfer, &person.id) && predicate(transfer))
        };
        let absent = self
            .people
            .iter()
            .filter(|person| !person.is_online() && !has_transfer(person, is_in_use));
        let has_unfinished =
            |person: &&Person| has_transfer(person, |transfer| !transfer.has_ended());
        // `false` sorts first, so this prefers a participant without unfinished transfers.
        let Some(evicted) = absent.min_by_key(has_unfinished) else {
            return Err(rate_limited(format!(
                "the room already has {MAX_PARTICIPANTS} participants"
            )));
        };

        let id = evicted.id.clone();
        self.remove(&id);
        Ok(())
    }

    /// Removes a participant, along with all transfers that they send or receive.
    fn remove(&mut self, id: &str) {
        self.people.retain(|person| person.id != id);
        for transfer in self
            .transfers
            .iter_mut()
            .filter(|transfer| is_party_to(transfer, id))
        {
            if transfer.entry.sender_id == id {
                transfer.cancel(ErrorCode::SenderLeft, SENDER_LEFT);
            } else {
                transfer.cancel(ErrorCode::ReceiverLeft, "the receiver has left");
            }
        }
        self.update_all();
        // Forget the participant's transfers, because the next participant with this ID may be a
        // different client.
        self.transfers.retain(|transfer| !is_party_to(transfer, id));
    }

    /// Adds a socket, and sends it the room state and the requests for all missing parts.
    pub(crate) fn connect(&mut self, id: &str, outbox: Outbox) {
        let Some(person) = self.people.iter_mut().find(|person| person.id == id) else {
            return;
        };
        if person.sockets.len() >= MAX_SOCKETS {
            person.sockets.remove(0);
        }
        person.sockets.push(outbox);
        self.broadcast_state();
        let sent = self
            .transfers
            .iter_mut()
            .filter(|transfer| transfer.entry.sender_id == id);
        for transfer in sent {
            transfer.relay.reset_requests();
        }
        self.update_all();
    }

    pub(crate) fn drop_closed_sockets(&mut self) {
        for person in &mut self.people {
            person.sockets.retain(|socket| !socket.is_closed());
        }
        self.last_used_at = self.now().tick;
        self.update_all();
        self.broadcast_state();
    }

    /// Returns the room as a participant sees it.
    pub(crate) fn view_for(&self, id: &str) -> RoomEntry {
        let now = self.now().tick;
        let participants = self.people.iter().map(|person| RoomParticipant {
            participant_id: person.id.clone(),
            name: person.name.clone(),
            user: person.user_name().map(str::to_owned),
            online: person.is_online(),
        });
        let transfers = self
            .transfers
            .iter()
            .filter(|transfer| is_shown(&self.transfers, transfer, id));
        RoomEntry {
            room_id: self.id.clone(),
            expires_at: self.expires_at(),
            participant_id: id.to_owned(),
            participants: participants.collect(),
            transfers: transfers.map(|transfer| transfer.snapshot(now)).collect(),
        }
    }

    fn broadcast_state(&mut self) {
        for index in 0..self.people.len() {
            if self.people[index].is_online() {
                let state = RoomMessage::RoomState(self.view_for(&self.people[index].id));
                self.people[index].send(&serialize(&state));
            }
        }
    }

    /// Returns the index of a transfer that the participant is involved in. If several have this
    /// ID, prefers a transfer to its offer, then unfinished to finished, accepted to unaccepted,
    /// and older to newer.
    ///
    /// # Errors
    /// `NotFound`, including for other participants' transfers.
    pub(crate) fn find(&self, participant: &str, transfer_id: &str) -> Result<usize> {
        self.person(participant).ok_or_else(not_joined)?;
        let found = self
            .find_all(participant, transfer_id)
            .into_iter()
            .min_by_key(|index| {
                let transfer = &self.transfers[*index];
                (
                    transfer.is_offer_to_everyone(),
                    transfer.has_ended(),
                    !transfer.entry.accepted,
                )
            });
        found.ok_or_else(|| Error::not_found("the transfer does not exist"))
    }

    /// Returns the indexes of all offers and transfers that the participant knows by this ID. A
    /// receiver can always use the ID of the offer.
    pub(crate) fn find_all(&self, participant: &str, transfer_id: &str) -> Vec<usize> {
        let mut found = Vec::new();
        for (index, transfer) in self.transfers.iter().enumerate() {
            let entry = &transfer.entry;
            let alias = if entry.sender_id == participant {
                transfer.public_id()
            } else {
                entry.offer_id.as_str()
            };
            let has_id = entry.transfer_id.eq_ignore_ascii_case(transfer_id)
                || alias.eq_ignore_ascii_case(transfer_id);
            if has_id && transfer.involves(participant) {
                found.push(index);
            }
        }
        found
    }

    pub(crate) fn index_of(&self, transfer_id: &str) -> Option<usize> {
        self.transfers
            .iter()
            .position(|transfer| transfer.entry.transfer_id == transfer_id)
    }

    /// Checks that the limits allow this sender another running transfer.
    ///
    /// # Errors
    /// `RateLimited`.
    pub(crate) fn admit(&self, sender_id: &str) -> Result<()> {
        let limits = &self.shared.deps.limits;
        let running = || {
            self.transfers
                .iter()
                .filter(|transfer| transfer.is_running())
        };
        // A user's transfers count across all rooms, and a guest's only in this room.
        let sender_count = match self.person(sender_id).and_then(Person::user_name) {
            Some(user) => self
                .shared
                .senders
                .lock()
                .values()
                .flatten()
                .filter(|sender| *sender == user)
                .count(),
            None => running()
                .filter(|transfer| transfer.entry.sender_id == sender_id)
                .count(),
        };

        let message = if running().count() >= limits.room_transfers {
            format!(
                "the room already has {} concurrent transfers",
                limits.room_transfers
            )
        } else if sender_count >= limits.user_transfers {
            format!(
                "{sender_id} is already sending {} concurrent transfers",
                limits.user_transfers
            )
        } else {
            return Ok(());
        };
        Err(rate_limited(message).with_hint("try again when one has finished"))
    }

    /// Checks that a transfer is already running, or that the limits allow it to run.
    ///
    /// # Errors
    /// `RateLimited`.
    pub(crate) fn admit_existing(&self, index: usize) -> Result<()> {
        let transfer = &self.transfers[index];
        if transfer.is_running() {
            Ok(())
        } else {
            self.admit(&transfer.entry.sender_id)
        }
    }

    /// Adds a transfer, and returns its index. The indexes of other transfers may change.
    ///
    /// # Errors
    /// `RateLimited` if there are too many unfinished transfers, or no memory for the file list.
    pub(crate) fn add(&mut self, new_transfer: Transfer) -> Result<usize> {
        let is_evictable = |transfer: &Transfer| transfer.has_ended() && !transfer.is_running();
        let unevictable = self
            .transfers
            .iter()
            .filter(|transfer| !is_evictable(transfer));
        if !fits(unevictable, &new_transfer) {
            let error =
                rate_limited("the room has too many offers, or too many files in them".to_owned());
            return Err(error.with_hint("cancel an offer, or open another room"));
        }

        // Evict finished transfers until the new one fits the room's limits.
        while !fits(self.transfers.iter(), &new_transfer)
            && let Some(oldest) = self.transfers.iter().position(is_evictable)
        {
            self.transfers.remove(oldest);
        }

        // Keep evicting until its file list also fits the memory that all rooms share.
        while !self
            .shared
            .lists
            .lock()
            .try_add(&self.creator.name, &new_transfer)
        {
            let spare = self
                .transfers
                .iter()
                .position(|old| is_evictable(old) && old.list_bytes > 0);
            let Some(spare) = spare else {
                let error =
                    rate_limited("the offers in other rooms contain too many files".to_owned());
                return Err(error.with_hint("close a room, or send an archive"));
            };
            self.transfers.remove(spare);
        }

        self.transfers.push(new_transfer);
        Ok(self.transfers.len() - 1)
    }

    /// Applies timeouts to a transfer, requests parts, and sends any pending message.
    pub(crate) fn update(&mut self, index: usize, now: Now) {
        let entry = &self.transfers[index].entry;
        let is_online = entry
            .receiver_id
            .as_ref()
            .is_some_and(|id| self.is_online(id));
        // A receiver who reconnects has to wait until the limits allow the transfer to run.
        let receiver =
            is_online && !self.transfers[index].has_ended() && self.admit_existing(index).is_ok();
        let present = Presence {
            sender: self.is_online(&entry.sender_id),
            receiver,
        };

        let transfer = &mut self.transfers[index];
        let was_running = transfer.is_running();
        let slots_to_request = transfer.update(present, now);
        let has_changed = transfer.has_changed() || transfer.is_running() != was_running;
        let message = transfer.claim_message(now.tick);

        let transfer = &self.transfers[index];
        if let Some(text) = message {
            for person in &mut self.people {
                if is_shown(&self.transfers, transfer, &person.id) {
                    person.send(&text);
                }
            }
        }
        for slot in slots_to_request {
            let text = serialize(&transfer.request_message(slot));
            for person in &mut self.people {
                if person.id == transfer.entry.sender_id {
                    person.send(&text);
                }
            }
        }

        let is_delivering = transfer.has_chunks_to_deliver() || transfer.awaits_receipt();
        if has_changed || transfer.relay.is_pushed() || is_delivering {
            self.chunk_wake.notify_waiters();
        }
        if has_changed {
            self.publish_senders();
        }
    }

    pub(crate) fn update_all(&mut self) {
        let now = self.now();
        for index in 0..self.transfers.len() {
            self.update(index, now);
        }
        self.publish_senders();
    }

    /// Publishes this room's sending users, so that per-user limits apply across rooms.
    fn publish_senders(&self) {
        let running = self
            .transfers
            .iter()
            .filter(|transfer| transfer.is_running());
        let users =
            running.filter_map(|transfer| self.person(&transfer.entry.sender_id)?.user_name());
        let users: Vec<String> = users.map(str::to_owned).collect();
        // A closed room must not write its entry, because a new room may have taken its ID.
        if !self.is_closed {
            self.shared.senders.lock().insert(self.id.clone(), users);
        }
    }

    /// Returns the creator's account check, and the ID and check of each participant who has an
    /// account.
    pub(crate) fn access_checks(&self) -> (AccountCheck, Vec<(String, AccountCheck)>) {
        let users = self
            .people
            .iter()
            .filter_map(|p| Some((p.id.clone(), p.user.as_ref()?.check.clone())));
        (self.creator.check.clone(), users.collect())
    }

    /// Removes the participants in `revoked`, whose access has been revoked, and applies timeouts.
    /// Returns false if the room has expired.
    pub(crate) fn sweep(&mut self, revoked: &[String]) -> bool {
        let now = self.now().tick;
        for id in revoked {
            self.remove(id);
            self.broadcast_state();
        }

        // An offer made to everyone does not expire while it is in use.
        let offers_in_use: Vec<String> = self
            .transfers
            .iter()
            .filter(|transfer| transfer.entry.accepted && !transfer.has_ended())
            .map(|transfer| transfer.entry.offer_id.clone())
            .collect();
        for offer_id in offers_in_use {
            if let Some(index) = self.index_of(&offer_id)
                && !self.transfers[index].entry.accepted
            {
                self.transfers[index].touch(now);
            }
        }
        self.update_all();

        let has_readers = self
            .transfers
            .iter()
            .any(|transfer| transfer.relay.has_readers());
        if has_readers || self.people.iter().any(Person::is_online) {
            self.last_used_at = now;
        }
        let has_expired = now.since(self.opened.tick) >= LIFETIME
            || now.since(self.last_used_at) >= EMPTY_TIMEOUT;
        has_readers || !has_expired
    }

    /// Returns how long the room has had no sockets and no readers.
    pub(crate) fn empty_time(&self) -> Duration {
        self.now().tick.since(self.last_used_at)
    }

    /// Cancels all transfers, and closes all sockets.
    pub(crate) fn close(&mut self) {
        for transfer in &mut self.transfers {
            transfer.cancel(ErrorCode::RoomClosed, "the room was closed");
        }
        self.update_all();
        self.transfers.clear();
        self.people.clear();
        if !self.is_closed {
            self.is_closed = true;
            self.shared.senders.lock().remove(&self.id);
        }
    }
}

/// Returns true if the participant `id` is told about `transfer`.
///
/// An offer to everyone can have the same public ID as the transfers created from it. A participant
/// who is involved in such a transfer sees the transfer instead of the offer. Once the offer has
/// ended, its sender sees the offer as well.
fn is_shown(all: &[Transfer], transfer: &Transfer, id: &str) -> bool {
    if !transfer.is_offer_to_everyone() {
        return transfer.involves(id);
    }
    if transfer.entry.sender_id == id && transfer.has_ended() {
        return true;
    }

    let is_replaced = all.iter().any(|other| {
        !other.is_offer_to_everyone()
            && other.involves(id)
            && other.public_id() == transfer.public_id()
    });
    !is_replaced
}

/// Returns true for a running transfer, or an offer to everyone that can still be accepted.
fn is_in_use(transfer: &Transfer) -> bool {
    transfer.is_running() || (transfer.is_offer_to_everyone() && !transfer.has_ended())
}

/// Returns true if a participant is the sender or the receiver.
fn is_party_to(transfer: &Transfer, id: &str) -> bool {
    transfer.entry.sender_id == id || transfer.entry.receiver_id.as_deref() == Some(id)
}

/// Returns true if a room can hold the new transfer in addition to `others`. All transfers of one
/// offer share its file list, which counts only once.
fn fits<'a>(others: impl Iterator<Item = &'a Transfer>, new_transfer: &'a Transfer) -> bool {
    let mut lists: Vec<_> = others
        .chain([new_transfer])
        .map(|t| (Arc::as_ptr(&t.files), t.list_bytes))
        .collect();
    let count = lists.len();
    lists.sort_unstable();
    lists.dedup();
    count <= MAX_TRANSFERS
        && lists.iter().map(|(_, bytes)| bytes).sum::<usize>() <= lists::MAX_BYTES_PER_ROOM
}
