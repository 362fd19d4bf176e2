//! Rooms, in which people send files to each other through the server.
//!
//! Transfers are driven by the receiver: as it reads content, the room requests the next parts from
//! the sender. Everything is kept in memory. This crate never touches the disk and is independent
//! of HTTP.
//!
//! Start with [`Rooms`], which creates rooms and authenticates their participants. All other
//! operations are methods of [`Participant`]. A participant receives messages through a
//! [`Connection`], reads a transfer through [`ContentReader`], and uploads parts through
//! [`PartUpload`].
//!
//! The internal modules are:
//!
//! - `room`: the participants and transfers of one room.
//! - `outbox`: the messages queued for a socket.
//! - `offer` and `media`: validation of offers.
//! - `lists`: the memory limit for file lists.
//! - `transfer`: transfer states and timeouts.
//! - `relay` and `content`: the buffer of parts in flight, and its input and output.
//! - `chunks`: the same input and output for participants who move content over their sockets.
//! - `receipts`: which chunks a receiver has confirmed.
//!
//! Each room has a single lock, which is never held while waiting. See `docs/design/rooms.md` and
//! `docs/decisions/0530-rooms-relay-through-memory.md`.
//!
//! # Example
//! Create a room, join it as a guest, and offer a file to everyone:
//!
//! ```
//! use larder_core::Result;
//! use larder_rest_proto::{NewRoom, RoomJoin, RoomOffer, RoomTransfer};
//! use larder_rooms::{RoomUser, Rooms, not_joined};
//!
//! fn offer_file(rooms: &Rooms, creator: RoomUser, proof: String) -> Result<RoomTransfer> {
//!     rooms.open(&NewRoom { room_id: "4827".into(), proof: proof.clone() }, creator)?;
//!
//!     let joined = rooms.join("4827", &RoomJoin { proof, name: "Anna".into() }, None, None)?;
//!     let sender = rooms.find_by_token("4827", &joined.token).ok_or_else(not_joined)?;
//!
//!     sender.offer(RoomOffer { filename: "notes.txt".into(), file_size: 1024, ..RoomOffer::default() })
//! }
//! ```

#![warn(unreachable_pub)]

mod buffers;
mod chunks;
mod content;
mod lists;
mod media;
mod offer;
mod outbox;
mod participant;
mod receipts;
mod relay;
mod room;
mod timeouts;
mod transfer;

pub use chunks::{ChunkFeed, DeliveredChunk, PushedChunk};
pub use content::{ContentReader, PartUpload};
pub use media::MediaTypes;
pub use participant::{Connection, Participant};
pub use relay::Checksums;
pub use timeouts::RoomTimeouts;

use buffers::BufferMemory;
use larder_core::{AccountCheck, Error, ErrorCode, ErrorKind, Result, Timestamp, hex};
use larder_policy::{Rate, Tick};
use larder_rest_proto::{JoinedRoom, NewRoom, OpenedRoom, RoomJoin};
use lists::ListMemory;
use parking_lot::Mutex;
use room::Room;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often [`Rooms::sweep`] should run.
pub const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of open rooms per user.
const MAX_ROOMS_PER_USER: usize = 10;
/// A room that has been empty for this long can be evicted in favor of a new room by the same
/// creator. A page reload takes less time than this.
const EVICTABLE_AFTER: Duration = Duration::from_secs(5);
/// The number of random bytes in a participant's token.
const TOKEN_BYTES: usize = 32;

/// The limits that an operator can set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoomLimits {
    /// The maximum number of concurrent transfers sent by one user across all rooms, or by one
    /// guest.
    pub user_transfers: usize,
    /// The maximum number of concurrent transfers in one room.
    pub room_transfers: usize,
    /// The bandwidth limit shared by all transfers in a room.
    pub bandwidth: Option<Rate>,
    /// The maximum file size.
    pub max_file_bytes: Option<u64>,
    /// The file types that may be sent.
    pub types: MediaTypes,
    /// How long transfers wait for their participants.
    pub timeouts: RoomTimeouts,
}

impl Default for RoomLimits {
    fn default() -> Self {
        Self {
            user_transfers: 5,
            room_transfers: 10,
            bandwidth: None,
            max_file_bytes: None,
            types: MediaTypes::default(),
            timeouts: RoomTimeouts::default(),
        }
    }
}

/// The current time on both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The monotonic time, for timeouts.
    pub tick: Tick,
    /// The wall-clock time, for display.
    pub time: Timestamp,
}

/// The configuration and dependencies of [`Rooms`].
pub struct RoomDeps {
    /// The configured limits.
    pub limits: RoomLimits,
    /// Returns the current time.
    pub clock: Box<dyn Fn() -> Now + Send + Sync>,
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
    /// Returns true if two clients have a shorter route to each other than through the server.
    pub can_connect_directly: fn(IpAddr, IpAddr) -> bool,
}

/// A user who creates or joins a room.
#[derive(Clone)]
pub struct RoomUser {
    /// The name of the account.
    pub name: String,
    /// Checks that the user still has access. Once this fails, the user's rooms are closed and the
    /// user is removed from other rooms.
    pub check: AccountCheck,
}

/// Metrics across all rooms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoomCounts {
    /// The number of open rooms.
    pub rooms: u64,
    /// The number of connected participants.
    pub participants: u64,
    /// The number of transfers that count toward the limits.
    pub transfers: u64,
    /// The bytes of content delivered to receivers since startup.
    pub relayed_bytes: u64,
}

/// All rooms of a server.
pub struct Rooms {
    shared: Arc<SharedState>,
    /// Never lock a room while holding this lock.
    rooms: Mutex<HashMap<String, OpenRoom>>,
}

struct OpenRoom {
    creator: String,
    /// The hash of the room's proof, which is the secret that clients present in order to join.
    /// Hashes are compared because that takes constant time.
    proof_hash: blake3::Hash,
    room: Arc<Mutex<Room>>,
}

/// The state shared by all rooms.
struct SharedState {
    deps: RoomDeps,
    /// For each room, the names of the users who are sending, with one entry per running transfer.
    /// No other lock is taken while this one is held.
    senders: Mutex<HashMap<String, Vec<String>>>,
    /// The memory used by file lists. No other lock is taken while this one is held.
    lists: Mutex<ListMemory>,
    /// The memory used by parts in flight. No other lock is taken while this one is held.
    buffers: Mutex<BufferMemory>,
    relayed_bytes: AtomicU64,
}

impl SharedState {
    fn random_hex(&self, bytes: usize) -> String {
        let mut random = vec![0; bytes];
        (self.deps.random)(&mut random);
        hex::encode(&random)
    }
}

impl Rooms {
    /// Creates an empty set of rooms.
    pub fn new(deps: RoomDeps) -> Self {
        let shared = SharedState {
            deps,
            senders: Mutex::default(),
            lists: Mutex::default(),
            buffers: Mutex::default(),
            relayed_bytes: 0.into(),
        };
        Self {
            shared: Arc::new(shared),
            rooms: Mutex::default(),
        }
    }

    /// Creates a room. If the same user already has this room open with the same proof, extends its
    /// lifetime to another day from now.
    ///
    /// # Errors
    /// `Exists` if another room has the ID; `RateLimited` if the user has too many rooms.
    pub fn open(&self, request: &NewRoom, creator: RoomUser) -> Result<OpenedRoom> {
        let is_valid_id = request
            .room_id
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !(1..=64).contains(&request.room_id.len()) || !is_valid_id {
            return Err(Error::invalid(
                "room_id: expected 1 to 64 letters, digits, - and _",
            ));
        }
        if !(16..=128).contains(&request.proof.len()) {
            return Err(Error::invalid("proof: expected 16 to 128 characters"));
        }

        let proof_hash = blake3::hash(request.proof.as_bytes());
        if self.room(&request.room_id).is_none() {
            self.evict_empty_room(&creator.name);
        }

        let mut rooms = self.rooms.lock();
        let room = match rooms.get(&request.room_id) {
            // Check the creator as well as the proof. Other users must not learn whether their
            // proof matches, because failed attempts are not counted on this path.
            Some(open) if open.creator == creator.name && open.proof_hash == proof_hash => {
                open.room.clone()
            }
            Some(_) => {
                return Err(
                    Error::exists("another room has this number").with_hint("choose another")
                );
            }
            None => {
                let own_rooms = rooms.values().filter(|open| open.creator == creator.name);
                if own_rooms.count() >= MAX_ROOMS_PER_USER {
                    let message = format!(
                        "user {} already has {MAX_ROOMS_PER_USER} rooms open",
                        creator.name
                    );
                    return Err(rate_limited(message).with_hint("close one, or close its page"));
                }

                let name = creator.name.clone();
                let room = Room::new(self.shared.clone(), &request.room_id, creator);
                let room = Arc::new(Mutex::new(room));
                let open = OpenRoom {
                    creator: name,
                    proof_hash,
                    room: room.clone(),
                };
                rooms.insert(request.room_id.clone(), open);
                room
            }
        };
        drop(rooms);

        room.lock().renew()
    }

    /// If the user is at the room limit, closes their room that has been empty the longest.
    fn evict_empty_room(&self, user: &str) {
        let rooms = self.rooms.lock();
        let user_rooms = rooms.iter().filter(|(_, open)| open.creator == user);
        let user_rooms: Vec<_> = user_rooms
            .map(|(id, open)| (id.clone(), open.room.clone()))
            .collect();
        drop(rooms);
        let longest_empty = user_rooms
            .iter()
            .map(|(id, room)| (room.lock().empty_time(), id))
            .max();
        if let Some((empty_time, id)) = longest_empty
            && user_rooms.len() >= MAX_ROOMS_PER_USER
            && empty_time >= EVICTABLE_AFTER
        {
            self.close(id);
        }
    }

    /// Returns the user who created a room, or `None` if the room is not open.
    pub fn creator(&self, room_id: &str) -> Option<String> {
        self.rooms
            .lock()
            .get(room_id)
            .map(|open| open.creator.clone())
    }

    /// Admits a client that presents the correct proof. A client that passes its earlier `token`
    /// rejoins as the same participant, even if the server has forgotten that token.
    ///
    /// # Errors
    /// `NotFound` for a wrong proof or a room that is not open, which are indistinguishable;
    /// `RateLimited` if the room is full.
    pub fn join(
        &self,
        room_id: &str,
        join: &RoomJoin,
        token: Option<&str>,
        user: Option<RoomUser>,
    ) -> Result<JoinedRoom> {
        let proof = blake3::hash(join.proof.as_bytes());
        let room = match self.rooms.lock().get(room_id) {
            Some(open) if open.proof_hash == proof => open.room.clone(),
            _ => {
                return Err(Error::not_found("no open room has this code")
                    .with_code(ErrorCode::RoomNotFound)
                    .with_hint("check the code, or ask for a new one"));
            }
        };

        let token = match token {
            Some(token) if offer::is_hex(token, 2 * TOKEN_BYTES) => token.to_owned(),
            _ => self.shared.random_hex(TOKEN_BYTES),
        };
        let participant_id = room
            .lock()
            .join(token_hash(room_id, &token), &join.name, user)?;
        Ok(JoinedRoom {
            participant_id,
            token,
        })
    }

    /// Returns the participant who has this token.
    pub fn find_by_token(&self, room_id: &str, token: &str) -> Option<Participant> {
        let key = token_hash(room_id, token);
        Participant::find(&self.room(room_id)?, &|person| person.token_hash == key)
    }

    /// Returns the first participant who has joined as this user.
    pub fn find_by_user(&self, room_id: &str, user: &str) -> Option<Participant> {
        Participant::find(&self.room(room_id)?, &|person| {
            person.user_name() == Some(user)
        })
    }

    /// Closes a room and cancels all of its transfers.
    pub fn close(&self, room_id: &str) {
        let open = self.rooms.lock().remove(room_id);
        if let Some(open) = open {
            open.room.lock().close();
        }
    }

    /// Applies timeouts, and removes users who have lost access. Returns true if any room is still
    /// open.
    pub fn sweep(&self) -> bool {
        for room in self.all_rooms() {
            // A check may read the catalog, so do not hold the room's lock while checking.
            let (creator, users) = room.lock().access_checks();
            let mut revoked = Vec::new();
            for (id, account) in users {
                if account.check().is_err() {
                    revoked.push(id);
                }
            }

            let stays_open = match creator.check() {
                Ok(()) => room.lock().sweep(&revoked),
                Err(_) => false,
            };
            if !stays_open {
                self.rooms
                    .lock()
                    .retain(|_, open| !Arc::ptr_eq(&open.room, &room));
                room.lock().close();
            }
        }
        !self.rooms.lock().is_empty()
    }

    /// Returns metrics across all rooms.
    pub fn counts(&self) -> RoomCounts {
        let relayed_bytes = self.shared.relayed_bytes.load(Ordering::Relaxed);
        let mut counts = RoomCounts {
            relayed_bytes,
            ..RoomCounts::default()
        };
        for room in self.all_rooms() {
            let room = room.lock();
            counts.rooms += 1;
            counts.participants += room
                .people
                .iter()
                .filter(|person| person.is_online())
                .count() as u64;
            counts.transfers += room
                .transfers
                .iter()
                .filter(|transfer| transfer.is_running())
                .count() as u64;
        }
        counts
    }

    fn all_rooms(&self) -> Vec<Arc<Mutex<Room>>> {
        self.rooms
            .lock()
            .values()
            .map(|open| open.room.clone())
            .collect()
    }

    fn room(&self, room_id: &str) -> Option<Arc<Mutex<Room>>> {
        self.rooms.lock().get(room_id).map(|open| open.room.clone())
    }
}

/// Returns the error for a client that has not joined a room. It does not reveal whether the room
/// is open.
pub fn not_joined() -> Error {
    Error::not_found("the room is not open, or you have not joined it")
        .with_hint("join it with its code")
}

/// Returns the hash that a room stores instead of a token.
fn token_hash(room_id: &str, token: &str) -> blake3::Hash {
    blake3::hash(format!("{room_id}/{token}").as_bytes())
}

fn rate_limited(message: String) -> Error {
    Error::new(ErrorKind::RateLimited, message)
}
