//! Test helpers: a server's rooms with a manual clock, and participants with sockets.

use futures_util::FutureExt;
use larder_core::{AccountCheck, ErrorKind, Result, Timestamp};
use larder_policy::Tick;
use larder_rest_proto::{
    NewRoom, RoomAccept, RoomJoin, RoomMessage, RoomOffer, RoomStatus, RoomTransfer,
};
use larder_rooms::{
    Connection, ContentReader, Now, Participant, RoomDeps, RoomLimits, RoomUser, Rooms,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub const ROOM: &str = "4827";
pub const PROOF: &str = "the proof of the room";
/// The size of a part in bytes, with the default chunk size.
pub const PART_BYTES: usize = 15 << 16;
/// 2025-11-10T02:10:00Z.
const START_S: i64 = 1_762_740_600;

pub struct Server {
    pub rooms: Rooms,
    clock_ms: Arc<AtomicU64>,
}

pub struct Person {
    pub id: String,
    pub token: String,
    pub participant: Participant,
    pub socket: Option<Connection>,
}

fn sequential_bytes(bytes: &mut [u8]) {
    static NUMBER: AtomicU64 = AtomicU64::new(1);
    bytes[..8].copy_from_slice(&NUMBER.fetch_add(1, Ordering::Relaxed).to_be_bytes());
}

pub fn user(name: &str) -> RoomUser {
    RoomUser {
        name: name.to_owned(),
        check: AccountCheck::new(|| true),
    }
}

pub fn file_offer(size_bytes: usize) -> RoomOffer {
    RoomOffer {
        filename: "film.mkv".to_owned(),
        file_size: size_bytes as u64,
        ..RoomOffer::default()
    }
}

#[track_caller]
pub fn error_kind<T>(result: Result<T>) -> ErrorKind {
    result.err().expect("it is rejected").kind()
}

/// Returns the bytes that a reader can take without waiting, or the error that terminated it.
pub fn read_available(content: &mut ContentReader) -> Result<Vec<u8>> {
    let mut received = Vec::new();
    while let Some(bytes) = content.next().now_or_never().transpose()?.flatten() {
        received.extend_from_slice(&bytes);
    }
    Ok(received)
}

impl Server {
    /// Creates a server on which `anna` has opened [`ROOM`].
    pub fn new(limits: RoomLimits) -> Self {
        let clock_ms = Arc::<AtomicU64>::default();
        let shared_clock_ms = clock_ms.clone();
        let clock = Box::new(move || {
            let ms = shared_clock_ms.load(Ordering::Relaxed);
            Now {
                tick: Tick(ms * 1_000_000),
                time: Timestamp::new(START_S + ms as i64 / 1000, 0),
            }
        });
        let rooms = Rooms::new(RoomDeps {
            limits,
            clock,
            random: sequential_bytes,
            can_connect_directly: |a, b| a == b,
        });
        let server = Self { rooms, clock_ms };
        server.open(ROOM, user("anna")).expect("the room opens");
        server
    }

    /// Creates a server like `new`, and joins `anna` and a guest to the room.
    pub fn with_two_participants(limits: RoomLimits) -> (Self, Person, Person) {
        let server = Self::new(limits);
        let [anna, ben] = [Some(user("anna")), None].map(|user| server.join(ROOM, user, None));
        (server, anna, ben)
    }

    pub fn open(&self, room: &str, creator: RoomUser) -> Result<()> {
        self.rooms
            .open(
                &NewRoom {
                    room_id: room.to_owned(),
                    proof: PROOF.to_owned(),
                },
                creator,
            )
            .map(drop)
    }

    pub fn try_join(
        &self,
        room: &str,
        user: Option<RoomUser>,
        token: Option<&str>,
    ) -> Result<Person> {
        let join = RoomJoin {
            proof: PROOF.to_owned(),
            name: String::new(),
        };
        let joined = self.rooms.join(room, &join, token, user)?;
        let participant = self
            .rooms
            .find_by_token(room, &joined.token)
            .expect("the token is known");
        Ok(Person {
            id: joined.participant_id,
            token: joined.token,
            socket: Some(participant.connect(None)),
            participant,
        })
    }

    pub fn join(&self, room: &str, user: Option<RoomUser>, token: Option<&str>) -> Person {
        self.try_join(room, user, token)
            .expect("the room is not full")
    }

    pub fn advance_ms(&self, ms: u64) {
        self.clock_ms.fetch_add(ms, Ordering::Relaxed);
        self.rooms.sweep();
    }

    pub fn advance_secs(&self, seconds: u64) {
        self.advance_ms(seconds * 1000);
    }
}

impl Person {
    /// Makes an offer. Like Larder's clients, chooses an ID that gives each receiver a separate ID.
    pub fn offer(&self, mut offer: RoomOffer) -> String {
        let mut id = [0; 16];
        sequential_bytes(&mut id);
        offer
            .transfer_id
            .get_or_insert_with(|| larder_core::hex::encode(&id));
        self.participant
            .offer(offer)
            .expect("the offer is valid")
            .transfer_id
    }

    pub fn accept(&self, offer_id: &str) -> String {
        self.participant
            .accept(offer_id, &RoomAccept::default())
            .expect("it can be accepted")
            .transfer_id
    }

    pub fn read_from(&self, id: &str, start: usize) -> ContentReader {
        self.participant
            .read(id, start as u64..u64::MAX)
            .expect("it can be read")
    }

    pub fn transfer(&self, id: &str) -> RoomTransfer {
        self.participant.transfer(id).expect("the transfer exists")
    }

    pub fn status(&self, id: &str) -> RoomStatus {
        self.transfer(id).status
    }

    pub fn connect(&mut self) {
        self.socket = Some(self.participant.connect(None));
    }

    /// Drains and returns the pending messages.
    pub fn messages(&mut self) -> Vec<RoomMessage> {
        let socket = self.socket.as_mut().expect("it is online");
        let texts = std::iter::from_fn(|| socket.next().now_or_never().flatten());
        texts
            .map(|text| serde_json::from_str(&text).expect("the message is valid"))
            .collect()
    }

    /// Drains the pending messages and returns the first chunk number of each request among them.
    pub fn requests(&mut self) -> Vec<u64> {
        let requests = self
            .messages()
            .into_iter()
            .filter_map(|message| match message {
                RoomMessage::FileShareRequest { first_chunk, .. } => Some(first_chunk),
                _ => None,
            });
        requests.collect()
    }

    pub fn put_part(
        &self,
        id: &str,
        first_chunk: u64,
        file: &[u8],
        checksum_matches: bool,
    ) -> Result<()> {
        let start = (first_chunk as usize) << 16;
        let mut upload = self.participant.begin_part(id, first_chunk)?;
        upload.append(&file[start..file.len().min(start + PART_BYTES)])?;
        upload.finish(checksum_matches)
    }

    /// Sends the requested parts. Returns the number of parts that were accepted.
    pub fn send_requested(&mut self, id: &str, file: &[u8]) -> usize {
        let requests = self.requests();
        requests
            .into_iter()
            .filter(|first| self.put_part(id, *first, file, true).is_ok())
            .count()
    }

    /// Sends every part that the reader `content` requests, and returns the bytes that the reader
    /// receives.
    pub fn serve(&mut self, id: &str, file: &[u8], content: &mut ContentReader) -> Vec<u8> {
        let mut received = read_available(content).expect("it continues");
        while self.send_requested(id, file) > 0 {
            received.extend(read_available(content).expect("it continues"));
        }
        received
    }
}

/// Returns pseudorandom bytes, so that data at a wrong offset is detected.
pub fn test_bytes(size_bytes: usize) -> Vec<u8> {
    let mut bytes = vec![0; size_bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}
