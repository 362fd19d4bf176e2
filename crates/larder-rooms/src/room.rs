//! One room: who is in it, its transfers, and its limits. After each change, `update` applies the timeouts,
//! requests pieces and sends the messages that are due. No message goes to a participant whom a transfer does
//! not concern.

use crate::outbox::{Outbox, text_of};
use crate::transfer::{Presence, Transfer};
use crate::{Now, RoomHost, RoomUser, lists, not_joined, offer, too_many};
use larder_core::{Error, Result, Timestamp};
use larder_gate::AccountCheck;
use larder_messages::{OpenedRoom, RoomEntry, RoomMessage, RoomParticipant, time};
use larder_policy::Tick;
use larder_policy::bucket::Bucket;
use std::sync::Arc;
use std::time::Duration;

/// A room ends after this time, once no content is read.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// It ends earlier if it is empty for this time.
const EMPTY_MAX: Duration = Duration::from_secs(600);
/// The most participants. One who has left gives way to a new one.
const PEOPLE_MAX: usize = 20;
/// The most sockets of a participant. The oldest one gives way.
const SOCKETS_MAX: usize = 4;
/// The most offers and transfers that a room knows. The oldest one that has ended gives way.
const ENTRIES_MAX: usize = 100;
/// The most letters in the name of a participant.
const NAME_MAX_LETTERS: usize = 64;

/// The state of a room.
pub(crate) struct Room {
    pub(crate) host: Arc<RoomHost>,
    pub(crate) id: String,
    pub(crate) creator: RoomUser,
    pub(crate) people: Vec<Person>,
    /// Oldest first.
    pub(crate) transfers: Vec<Transfer>,
    pub(crate) bandwidth: Option<Bucket>,
    /// The number of requests that have sent pieces.
    pub(crate) uploads: u64,
    opened: Now,
    used_at: Tick,
    has_ended: bool,
}

/// A participant, as the room knows it.
pub(crate) struct Person {
    pub(crate) id: String,
    /// The hash of its token.
    pub(crate) key: blake3::Hash,
    pub(crate) user: Option<RoomUser>,
    pub(crate) sockets: Vec<Outbox>,
    name: String,
}

impl Person {
    pub(crate) fn user_name(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.name.as_str())
    }

    pub(crate) fn send(&mut self, text: &str) {
        // A closed one stays until its end is announced.
        self.sockets.retain(|socket| socket.is_closed() || socket.send(text));
    }
}

impl Room {
    pub(crate) fn new(host: Arc<RoomHost>, id: &str, creator: RoomUser) -> Self {
        let opened = (host.parts.clock)();
        Self {
            bandwidth: host.parts.limits.bandwidth.map(|rate| Bucket::new(rate, opened.tick)),
            host,
            id: id.to_owned(),
            creator,
            people: Vec::new(),
            transfers: Vec::new(),
            uploads: 0,
            opened,
            used_at: opened.tick,
            has_ended: false,
        }
    }

    pub(crate) fn now(&self) -> Now {
        (self.host.parts.clock)()
    }

    /// Lets its time begin again.
    pub(crate) fn renew(&mut self) -> Result<OpenedRoom> {
        if self.has_ended {
            return Err(Error::unavailable("the room has just ended").advise("open it again"));
        }
        self.opened = self.now();
        self.used_at = self.opened.tick;
        Ok(OpenedRoom { room_id: self.id.clone(), expires_at: self.expires_at() })
    }

    fn expires_at(&self) -> String {
        time::rfc3339(Timestamp::new(self.opened.time.secs() + LIFETIME.as_secs() as i64, 0))
    }

    pub(crate) fn person(&self, id: &str) -> Option<&Person> {
        self.people.iter().find(|person| person.id == id)
    }

    fn is_online(&self, id: &str) -> bool {
        self.person(id).is_some_and(|person| !person.sockets.is_empty())
    }

    /// Adds a participant, unless one has this key. Returns the id.
    pub(crate) fn join(&mut self, key: blake3::Hash, name: &str, user: Option<RoomUser>) -> Result<String> {
        if self.has_ended {
            return Err(not_joined());
        }
        let known = self.people.iter().position(|person| person.key == key);
        if known.is_none() {
            self.make_place()?;
            let own = user.as_ref().map(|user| user.name.clone());
            let stem = own.as_deref().unwrap_or("guest");
            let longer = [8, 64].map(|digits| format!("{stem}-{}", &key.to_hex()[..digits]));
            let name = own.clone().unwrap_or_else(|| "Guest".to_owned());
            let id = own.into_iter().chain(longer).find(|id| self.person(id).is_none());
            let id = id.ok_or_else(not_joined)?;
            self.people.push(Person { id, key, user: None, sockets: Vec::new(), name });
        }
        let index = known.unwrap_or(self.people.len() - 1);
        let person = &mut self.people[index];
        person.user = user.or(person.user.take());
        let name = offer::cleaned(name, NAME_MAX_LETTERS);
        if !name.is_empty() {
            person.name = name;
        }
        let id = person.id.clone();
        self.used_at = self.now().tick;
        self.announce_people();
        Ok(id)
    }

    /// Removes a participant who has left if the room is full: first one without unfinished transfers.
    fn make_place(&mut self) -> Result<()> {
        if self.people.len() < PEOPLE_MAX {
            return Ok(());
        }
        let has = |person: &Person, is_meant: fn(&Transfer) -> bool| {
            self.transfers.iter().any(|transfer| is_end_of(transfer, &person.id) && is_meant(transfer))
        };
        let gone = self.people.iter().filter(|person| person.sockets.is_empty() && !has(person, is_in_use));
        let gone = gone.min_by_key(|person| has(person, |transfer| !transfer.has_ended()));
        let id = gone.map(|person| person.id.clone());
        self.remove(&id.ok_or_else(|| too_many(format!("the room already has {PEOPLE_MAX} participants")))?);
        Ok(())
    }

    /// Removes a participant with all that it sends and receives.
    fn remove(&mut self, id: &str) {
        self.people.retain(|person| person.id != id);
        for transfer in self.transfers.iter_mut().filter(|transfer| is_end_of(transfer, id)) {
            let who = if transfer.entry.sender_id == id { "sender" } else { "receiver" };
            transfer.cancel(Some(format!("the {who} has left")));
        }
        self.update_all();
        // The next one with this id may be another client.
        self.transfers.retain(|transfer| !is_end_of(transfer, id));
    }

    /// Adds a socket, which gets the state, and the requests for all pieces that are missing.
    pub(crate) fn connect(&mut self, id: &str, outbox: Outbox) {
        let Some(person) = self.people.iter_mut().find(|person| person.id == id) else { return };
        if person.sockets.len() >= SOCKETS_MAX {
            person.sockets.remove(0);
        }
        person.sockets.push(outbox);
        self.announce_people();
        let sent = self.transfers.iter_mut().filter(|transfer| transfer.entry.sender_id == id);
        sent.for_each(|transfer| transfer.relay.forget_requests());
        self.update_all();
    }

    pub(crate) fn drop_closed_sockets(&mut self) {
        self.people.iter_mut().for_each(|person| person.sockets.retain(|socket| !socket.is_closed()));
        self.used_at = self.now().tick;
        self.update_all();
        self.announce_people();
    }

    /// Returns the room as a participant sees it.
    pub(crate) fn shown_to(&self, id: &str) -> RoomEntry {
        let now = self.now().tick;
        let participants = self.people.iter().map(|person| RoomParticipant {
            participant_id: person.id.clone(),
            name: person.name.clone(),
            user: person.user_name().map(str::to_owned),
            online: !person.sockets.is_empty(),
        });
        let transfers = self.transfers.iter().filter(|transfer| transfer.concerns(id));
        RoomEntry {
            room_id: self.id.clone(),
            expires_at: self.expires_at(),
            participant_id: id.to_owned(),
            participants: participants.collect(),
            transfers: transfers.map(|transfer| transfer.shown(now)).collect(),
        }
    }

    fn announce_people(&mut self) {
        for index in 0..self.people.len() {
            if !self.people[index].sockets.is_empty() {
                let state = RoomMessage::RoomState(self.shown_to(&self.people[index].id));
                self.people[index].send(&text_of(&state));
            }
        }
    }

    /// Returns the index of a transfer that concerns a participant.
    ///
    /// # Errors
    /// `NotFound`, also for the transfers of others.
    pub(crate) fn find(&self, participant: &str, transfer_id: &str) -> Result<usize> {
        self.person(participant).ok_or_else(not_joined)?;
        let found = self.index_of(&offer::plain_id(transfer_id));
        let found = found.filter(|index| self.transfers[*index].concerns(participant));
        found.ok_or_else(|| Error::not_found("the transfer does not exist"))
    }

    pub(crate) fn index_of(&self, transfer_id: &str) -> Option<usize> {
        self.transfers.iter().position(|transfer| transfer.entry.transfer_id == transfer_id)
    }

    /// Checks that one more transfer of this sender may run.
    ///
    /// # Errors
    /// `RateLimited`.
    pub(crate) fn admit(&self, sender_id: &str) -> Result<()> {
        let limits = &self.host.parts.limits;
        let running = || self.transfers.iter().filter(|transfer| transfer.is_running());
        let of_sender = match self.person(sender_id).and_then(Person::user_name) {
            Some(user) => self.host.senders.lock().values().flatten().filter(|own| *own == user).count(),
            None => running().filter(|transfer| transfer.entry.sender_id == sender_id).count(),
        };
        let what = if running().count() >= limits.room_transfers {
            format!("the room already has {} transfers at a time", limits.room_transfers)
        } else if of_sender >= limits.user_transfers {
            format!("{sender_id} already sends {} transfers at a time", limits.user_transfers)
        } else {
            return Ok(());
        };
        Err(too_many(what).advise("try again when one has ended"))
    }

    /// Checks that a transfer counts as running, or that the limits have a place for it.
    ///
    /// # Errors
    /// `RateLimited`.
    pub(crate) fn admit_again(&self, index: usize) -> Result<()> {
        let transfer = &self.transfers[index];
        if transfer.is_running() { Ok(()) } else { self.admit(&transfer.entry.sender_id) }
    }

    /// Adds a transfer, and returns its index. The indexes of others may change.
    ///
    /// # Errors
    /// `RateLimited` if too many have not ended, or if there is no memory for its list of files.
    pub(crate) fn add(&mut self, new: Transfer) -> Result<usize> {
        let is_spare = |transfer: &Transfer| transfer.has_ended() && !transfer.is_running();
        if !fits(self.transfers.iter().filter(|transfer| !is_spare(transfer)), &new) {
            let error = too_many("the room has too many offers, or too many files in them".to_owned());
            return Err(error.advise("cancel an offer, or open another room"));
        }
        while !fits(self.transfers.iter(), &new)
            && let Some(oldest) = self.transfers.iter().position(is_spare)
        {
            self.transfers.remove(oldest);
        }
        while !self.host.lists.lock().add(&self.creator.name, &new) {
            let spare = self.transfers.iter().position(|old| is_spare(old) && old.list_bytes > 0);
            self.transfers.remove(spare.ok_or_else(|| {
                let error = too_many("the offers of other rooms have too many files".to_owned());
                error.advise("end a room, or send an archive")
            })?);
        }
        self.transfers.push(new);
        Ok(self.transfers.len() - 1)
    }

    /// Applies the timeouts to a transfer, requests pieces, and sends the message that is due.
    pub(crate) fn update(&mut self, index: usize, now: Now) {
        let entry = &self.transfers[index].entry;
        let is_online = entry.receiver_id.as_ref().is_some_and(|id| self.is_online(id));
        // A receiver who is back waits until the limits have a place.
        let receiver = is_online && !self.transfers[index].has_ended() && self.admit_again(index).is_ok();
        let present = Presence { sender: self.is_online(&entry.sender_id), receiver };
        let transfer = &mut self.transfers[index];
        let was_running = transfer.is_running();
        let due = transfer.update(present, now);
        let has_changed = transfer.has_changed() || transfer.is_running() != was_running;
        if let Some(message) = transfer.claim_message(now.tick) {
            let text = text_of(&message);
            let concerned = self.people.iter_mut().filter(|person| transfer.concerns(&person.id));
            concerned.for_each(|person| person.send(&text));
        }
        let entry = &transfer.entry;
        for piece in due {
            let first_chunk = piece * entry.pieces().chunks();
            let chunks = entry.pieces().chunks().min(entry.total_chunks - first_chunk);
            let transfer_id = entry.transfer_id.clone();
            let text = text_of(&RoomMessage::FileShareRequest { transfer_id, first_chunk, chunks });
            let sender = self.people.iter_mut().filter(|person| person.id == entry.sender_id);
            sender.for_each(|person| person.send(&text));
        }
        if has_changed {
            self.count_senders();
        }
    }

    pub(crate) fn update_all(&mut self) {
        let now = self.now();
        (0..self.transfers.len()).for_each(|index| self.update(index, now));
        self.count_senders();
    }

    /// Shows the other rooms which users send in this one.
    fn count_senders(&self) {
        let running = self.transfers.iter().filter(|transfer| transfer.is_running());
        let users = running.filter_map(|transfer| self.person(&transfer.entry.sender_id)?.user_name());
        let users: Vec<String> = users.map(str::to_owned).collect();
        // Another room may have the id of one that has ended.
        if !self.has_ended {
            self.host.senders.lock().insert(self.id.clone(), users);
        }
    }

    /// Returns the creator's account check, and the id and check of each participant who has an account.
    pub(crate) fn checks(&self) -> (AccountCheck, Vec<(String, AccountCheck)>) {
        let users = self.people.iter().filter_map(|p| Some((p.id.clone(), p.user.as_ref()?.check.clone())));
        (self.creator.check.clone(), users.collect())
    }

    /// Removes the participants who have `lost` access, and applies the timeouts. Returns false if the time
    /// of the room is over.
    pub(crate) fn sweep(&mut self, lost: &[(String, AccountCheck)]) -> bool {
        let now = self.now().tick;
        for (id, _) in lost {
            self.remove(id);
            self.announce_people();
        }
        // An offer for all does not expire while it is in use.
        let running =
            self.transfers.iter().filter(|transfer| transfer.entry.accepted && !transfer.has_ended());
        for offer_id in running.map(|transfer| transfer.entry.offer_id.clone()).collect::<Vec<_>>() {
            let offer = self.index_of(&offer_id).filter(|index| !self.transfers[*index].entry.accepted);
            offer.into_iter().for_each(|index| self.transfers[index].touch(now));
        }
        self.update_all();
        let is_read = self.transfers.iter().any(|transfer| transfer.relay.has_readers());
        if is_read || self.people.iter().any(|person| !person.sockets.is_empty()) {
            self.used_at = now;
        }
        is_read || (now.since(self.opened.tick) < LIFETIME && now.since(self.used_at) < EMPTY_MAX)
    }

    /// Returns for how long it has had no socket and no reader.
    pub(crate) fn empty_time(&self) -> Duration {
        self.now().tick.since(self.used_at)
    }

    /// Cancels all transfers, and closes all sockets.
    pub(crate) fn end(&mut self) {
        self.transfers.iter_mut().for_each(|transfer| transfer.cancel(Some("the room has ended".to_owned())));
        self.update_all();
        self.transfers.clear();
        self.people.clear();
        if !std::mem::replace(&mut self.has_ended, true) {
            self.host.senders.lock().remove(&self.id);
        }
    }
}

/// Returns true if a transfer runs, or an offer for all can still be accepted.
fn is_in_use(transfer: &Transfer) -> bool {
    transfer.is_running() || (transfer.entry.receiver_id.is_none() && !transfer.has_ended())
}

/// Returns true if a participant is the sender or the receiver.
fn is_end_of(transfer: &Transfer, id: &str) -> bool {
    transfer.entry.sender_id == id || transfer.entry.receiver_id.as_deref() == Some(id)
}

/// Returns true if a room can hold `new` beside `others`. The transfers of an offer share its list.
fn fits<'a>(others: impl Iterator<Item = &'a Transfer>, new: &'a Transfer) -> bool {
    let mut lists: Vec<_> = others.chain([new]).map(|t| (Arc::as_ptr(&t.files), t.list_bytes)).collect();
    let count = lists.len();
    lists.sort_unstable();
    lists.dedup();
    count <= ENTRIES_MAX && lists.iter().map(|(_, bytes)| bytes).sum::<usize>() <= lists::ROOM_MAX_BYTES
}
