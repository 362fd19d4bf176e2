//! Rooms, in which people send files to one another. A receiver reads content, and the room asks the sender
//! for the next pieces. All of it is in memory: this crate uses no disk and knows nothing of HTTP.
//!
//! - [`Rooms`] opens rooms, and finds their participants. A [`Participant`] can do all the rest.
//! - `room` has the people and transfers of one room, and `outbox` the messages that wait for a socket.
//! - `offer` and `media` check what is offered, and `lists` bounds the memory for its lists of files.
//! - `transfer` has the states and their timeouts.
//! - `relay` has the pieces on their way. `content` takes them in, and gives them out.
//!
//! Each room has one lock, which is never held while anything waits. See `docs/design/rooms.md` and
//! `docs/decisions/0530-receivers-pull-through-memory.md`.

#![warn(unreachable_pub)]

mod content;
mod lists;
mod media;
mod offer;
mod outbox;
mod participant;
mod relay;
mod room;
mod transfer;

pub use content::{ArrivingPiece, Content};
pub use media::MediaTypes;
pub use participant::{Connection, Participant};
pub use relay::Checksums;
pub use transfer::SILENCE_MAX;

use larder_core::{Error, ErrorKind, Result, Timestamp, hex};
use larder_gate::AccountCheck;
use larder_messages::{JoinedRoom, NewRoom, OpenedRoom, RoomJoin};
use larder_policy::{Rate, Tick};
use lists::ListMemory;
use parking_lot::Mutex;
use room::Room;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often [`Rooms::sweep`] should run.
pub const SWEEP_PAUSE: Duration = Duration::from_millis(500);
/// The most rooms that one user has open.
const ROOMS_PER_USER: usize = 10;
/// A room that has been empty for this time gives way to another one of its creator. A reload is shorter.
const GIVES_WAY_AFTER: Duration = Duration::from_secs(5);

/// The limits that an operator can set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoomLimits {
    /// The most transfers at a time that one user sends in all rooms, or one guest.
    pub user_transfers: usize,
    /// The most transfers at a time in one room.
    pub room_transfers: usize,
    /// The bandwidth of all transfers of one room.
    pub bandwidth: Option<Rate>,
    /// The size of the largest file.
    pub file_max_bytes: Option<u64>,
    /// The files that may be sent.
    pub types: MediaTypes,
}

impl Default for RoomLimits {
    fn default() -> Self {
        let types = MediaTypes::default();
        Self { user_transfers: 5, room_transfers: 10, bandwidth: None, file_max_bytes: None, types }
    }
}

/// The present time, on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// For timeouts.
    pub tick: Tick,
    /// For people.
    pub time: Timestamp,
}

/// What rooms need from the program.
pub struct RoomParts {
    /// The limits.
    pub limits: RoomLimits,
    /// Returns the present time.
    pub clock: Box<dyn Fn() -> Now + Send + Sync>,
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
    /// Returns true if two clients have a shorter way to each other than that through the server.
    pub are_near: fn(IpAddr, IpAddr) -> bool,
}

/// A user who opens or joins a room.
#[derive(Clone)]
pub struct RoomUser {
    /// The name of the account.
    pub name: String,
    /// Once this fails, the room ends, or the participant is removed.
    pub check: AccountCheck,
}

/// The numbers of all rooms together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoomCounts {
    /// The rooms that are open.
    pub rooms: u64,
    /// The participants who have a socket.
    pub participants: u64,
    /// The transfers that count towards the limits.
    pub transfers: u64,
    /// The content that receivers have taken since the start.
    pub relayed_bytes: u64,
}

/// All rooms of a server.
pub struct Rooms {
    host: Arc<RoomHost>,
    /// No room is locked while this is.
    rooms: Mutex<HashMap<String, OpenRoom>>,
}

struct OpenRoom {
    creator: String,
    /// Comparing hashes takes constant time.
    proof: blake3::Hash,
    room: Arc<Mutex<Room>>,
}

/// What all rooms use.
struct RoomHost {
    parts: RoomParts,
    /// For each room, the users who send there, once for each transfer. No other lock is taken under it.
    senders: Mutex<HashMap<String, Vec<String>>>,
    /// No other lock is taken under it.
    lists: Mutex<ListMemory>,
    relayed_bytes: AtomicU64,
}

impl RoomHost {
    fn random_digits(&self, bytes: usize) -> String {
        let mut random = vec![0; bytes];
        (self.parts.random)(&mut random);
        hex::digits(&random)
    }
}

impl Rooms {
    /// Creates a server's rooms, of which none is open.
    pub fn new(parts: RoomParts) -> Self {
        let host =
            RoomHost { parts, senders: Mutex::default(), lists: Mutex::default(), relayed_bytes: 0.into() };
        Self { host: Arc::new(host), rooms: Mutex::default() }
    }

    /// Opens a room, or gives the same one of the same user another day.
    ///
    /// # Errors
    /// `Exists` if another room has the id; `RateLimited` if the user has too many.
    pub fn open(&self, new: &NewRoom, creator: RoomUser) -> Result<OpenedRoom> {
        let is_plain = new.room_id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !(1..=64).contains(&new.room_id.len()) || !is_plain {
            return Err(Error::invalid("room_id: expected 1 to 64 letters, digits, - and _"));
        }
        if !(16..=128).contains(&new.proof.len()) {
            return Err(Error::invalid("proof: expected 16 to 128 letters"));
        }
        let proof = blake3::hash(new.proof.as_bytes());
        if self.room(&new.room_id).is_none() {
            self.end_one_of(&creator.name);
        }
        let mut rooms = self.rooms.lock();
        let room = match rooms.get(&new.room_id) {
            // Other users get no answer about the proof, because their attempts are not counted here.
            Some(open) if open.creator == creator.name && open.proof == proof => open.room.clone(),
            Some(_) => return Err(Error::exists("another room has this number").advise("choose another")),
            None if rooms.values().filter(|open| open.creator == creator.name).count() >= ROOMS_PER_USER => {
                let what = format!("user {} already has {ROOMS_PER_USER} rooms open", creator.name);
                return Err(too_many(what).advise("end one, or close its page"));
            }
            None => {
                let name = creator.name.clone();
                let room = Arc::new(Mutex::new(Room::new(self.host.clone(), &new.room_id, creator)));
                rooms.insert(new.room_id.clone(), OpenRoom { creator: name, proof, room: room.clone() });
                room
            }
        };
        drop(rooms);
        room.lock().renew()
    }

    /// Ends the room of a user that has been empty longest, if the user may not have more.
    fn end_one_of(&self, user: &str) {
        let rooms = self.rooms.lock();
        let own = rooms.iter().filter(|(_, open)| open.creator == user);
        let own: Vec<_> = own.map(|(id, open)| (id.clone(), open.room.clone())).collect();
        drop(rooms);
        let emptiest = own.iter().map(|(id, room)| (room.lock().empty_time(), id)).max();
        if let Some((_, id)) =
            emptiest.filter(|(time, _)| own.len() >= ROOMS_PER_USER && *time >= GIVES_WAY_AFTER)
        {
            self.end(id);
        }
    }

    /// Returns the user who has opened a room, or `None` if it is not open.
    pub fn creator(&self, room_id: &str) -> Option<String> {
        self.rooms.lock().get(room_id).map(|open| open.creator.clone())
    }

    /// Lets a client with the right proof in. With the `token` of an earlier time, it is the same
    /// participant, even if the server has forgotten the token.
    ///
    /// # Errors
    /// `NotFound` for a wrong proof, as for a room that is not open; `RateLimited` if the room is full.
    pub fn join(
        &self,
        room_id: &str,
        join: &RoomJoin,
        token: Option<&str>,
        user: Option<RoomUser>,
    ) -> Result<JoinedRoom> {
        let proof = blake3::hash(join.proof.as_bytes());
        let room = self.rooms.lock().get(room_id).filter(|open| open.proof == proof).map(|o| o.room.clone());
        let room = room.ok_or_else(|| {
            Error::not_found("no open room has this code").advise("check the code, or ask for a new one")
        })?;
        let token = token.filter(|token| offer::is_hex(token, 64));
        let token = token.map_or_else(|| self.host.random_digits(32), str::to_owned);
        let participant_id = room.lock().join(key_of(room_id, &token), &join.name, user)?;
        Ok(JoinedRoom { participant_id, token })
    }

    /// Returns the participant who has this token.
    pub fn with_token(&self, room_id: &str, token: &str) -> Option<Participant> {
        let key = key_of(room_id, token);
        Participant::find(&self.room(room_id)?, &|person| person.key == key)
    }

    /// Returns the first participant who has joined as this user.
    pub fn of_user(&self, room_id: &str, user: &str) -> Option<Participant> {
        Participant::find(&self.room(room_id)?, &|person| person.user_name() == Some(user))
    }

    /// Ends a room with all its transfers.
    pub fn end(&self, room_id: &str) {
        let open = self.rooms.lock().remove(room_id);
        if let Some(open) = open {
            open.room.lock().end();
        }
    }

    /// Applies the timeouts, and removes users who have lost access. Returns true if a room is still open.
    pub fn sweep(&self) -> bool {
        for room in self.all() {
            // A check may read the catalog, so the room is not locked meanwhile.
            let (creator, mut users) = room.lock().checks();
            users.retain(|(_, check)| check.check().is_err());
            if creator.check().is_err() || !room.lock().sweep(&users) {
                self.rooms.lock().retain(|_, open| !Arc::ptr_eq(&open.room, &room));
                room.lock().end();
            }
        }
        !self.rooms.lock().is_empty()
    }

    /// Returns the numbers of all rooms.
    pub fn counts(&self) -> RoomCounts {
        let relayed_bytes = self.host.relayed_bytes.load(Ordering::Relaxed);
        let mut counts = RoomCounts { relayed_bytes, ..RoomCounts::default() };
        for room in self.all() {
            let room = room.lock();
            counts.rooms += 1;
            counts.participants +=
                room.people.iter().filter(|person| !person.sockets.is_empty()).count() as u64;
            counts.transfers += room.transfers.iter().filter(|transfer| transfer.is_running()).count() as u64;
        }
        counts
    }

    fn all(&self) -> Vec<Arc<Mutex<Room>>> {
        self.rooms.lock().values().map(|open| open.room.clone()).collect()
    }

    fn room(&self, room_id: &str) -> Option<Arc<Mutex<Room>>> {
        self.rooms.lock().get(room_id).map(|open| open.room.clone())
    }
}

/// Returns the error for a client that is not in a room. It does not show whether the room is open.
pub fn not_joined() -> Error {
    Error::not_found("the room is not open, or you have not joined it").advise("join it with its code")
}

/// Returns what a room stores in place of a token.
fn key_of(room_id: &str, token: &str) -> blake3::Hash {
    blake3::hash(format!("{room_id}/{token}").as_bytes())
}

fn too_many(what: String) -> Error {
    Error::new(ErrorKind::RateLimited, what)
}
