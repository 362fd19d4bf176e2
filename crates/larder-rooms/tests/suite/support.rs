//! A server's rooms with a manual clock, and participants with sockets.

use futures_util::FutureExt;
use larder_core::{ErrorKind, Result, Timestamp};
use larder_gate::AccountCheck;
use larder_messages::{NewRoom, RoomAccept, RoomJoin, RoomMessage, RoomOffer, RoomStatus, RoomTransfer};
use larder_policy::Tick;
use larder_rooms::{Connection, Content, Now, Participant, RoomLimits, RoomParts, RoomUser, Rooms};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub const ROOM: &str = "4827";
pub const PROOF: &str = "the proof of the room";
/// The bytes of a piece with chunks of the default size.
pub const PIECE: usize = 15 << 16;
/// 2025-11-10T02:10:00Z.
const START_S: i64 = 1_762_740_600;

pub struct Server {
    pub rooms: Rooms,
    clock_ms: Arc<AtomicU64>,
}

pub struct Person {
    pub id: String,
    pub token: String,
    pub acts: Participant,
    pub socket: Option<Connection>,
}

fn counted(bytes: &mut [u8]) {
    static NUMBER: AtomicU64 = AtomicU64::new(1);
    bytes[..8].copy_from_slice(&NUMBER.fetch_add(1, Ordering::Relaxed).to_be_bytes());
}

pub fn user(name: &str) -> RoomUser {
    RoomUser { name: name.to_owned(), check: AccountCheck::new(|| true) }
}

pub fn offer_of(size_bytes: usize) -> RoomOffer {
    RoomOffer { filename: "film.mkv".to_owned(), file_size: size_bytes as u64, ..RoomOffer::default() }
}

#[track_caller]
pub fn kind<T>(result: Result<T>) -> ErrorKind {
    result.err().expect("it is refused").kind()
}

/// Returns what a reader can take now, or the error that ends it.
pub fn take(content: &mut Content) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    while let Some(bytes) = content.next().now_or_never().transpose()?.flatten() {
        all.extend_from_slice(&bytes);
    }
    Ok(all)
}

impl Server {
    /// Creates a server on which `anna` has opened [`ROOM`].
    pub fn with(limits: RoomLimits) -> Self {
        let clock_ms = Arc::<AtomicU64>::default();
        let read = clock_ms.clone();
        let clock = Box::new(move || {
            let ms = read.load(Ordering::Relaxed);
            Now { tick: Tick(ms * 1_000_000), time: Timestamp::new(START_S + ms as i64 / 1000, 0) }
        });
        let rooms = Rooms::new(RoomParts { limits, clock, random: counted, are_near: |a, b| a == b });
        let server = Self { rooms, clock_ms };
        server.open(ROOM, user("anna")).expect("the room opens");
        server
    }

    /// Also lets `anna` and a guest join.
    pub fn with_two(limits: RoomLimits) -> (Self, Person, Person) {
        let server = Self::with(limits);
        let [anna, ben] = [Some(user("anna")), None].map(|user| server.join(ROOM, user, None));
        (server, anna, ben)
    }

    pub fn open(&self, room: &str, creator: RoomUser) -> Result<()> {
        self.rooms.open(&NewRoom { room_id: room.to_owned(), proof: PROOF.to_owned() }, creator).map(drop)
    }

    pub fn try_join(&self, room: &str, user: Option<RoomUser>, token: Option<&str>) -> Result<Person> {
        let join = RoomJoin { proof: PROOF.to_owned(), name: String::new() };
        let joined = self.rooms.join(room, &join, token, user)?;
        let acts = self.rooms.with_token(room, &joined.token).expect("the token is known");
        Ok(Person { id: joined.participant_id, token: joined.token, socket: Some(acts.connect(None)), acts })
    }

    pub fn join(&self, room: &str, user: Option<RoomUser>, token: Option<&str>) -> Person {
        self.try_join(room, user, token).expect("the room has place")
    }

    pub fn pass_ms(&self, ms: u64) {
        self.clock_ms.fetch_add(ms, Ordering::Relaxed);
        self.rooms.sweep();
    }

    pub fn pass_s(&self, seconds: u64) {
        self.pass_ms(seconds * 1000);
    }
}

impl Person {
    pub fn offer(&self, offer: RoomOffer) -> String {
        self.acts.offer(offer).expect("the offer is valid").transfer_id
    }

    pub fn accept(&self, offer_id: &str) -> String {
        self.acts.accept(offer_id, &RoomAccept::default()).expect("it can be accepted").transfer_id
    }

    pub fn read_from(&self, id: &str, start: usize) -> Content {
        self.acts.read(id, start as u64..u64::MAX).expect("it can be read")
    }

    pub fn transfer(&self, id: &str) -> RoomTransfer {
        self.acts.transfer(id).expect("the transfer exists")
    }

    pub fn status(&self, id: &str) -> RoomStatus {
        self.transfer(id).status
    }

    pub fn connect(&mut self) {
        self.socket = Some(self.acts.connect(None));
    }

    /// Returns the messages that wait.
    pub fn messages(&mut self) -> Vec<RoomMessage> {
        let socket = self.socket.as_mut().expect("it is online");
        let texts = std::iter::from_fn(|| socket.next().now_or_never().flatten());
        texts.map(|text| serde_json::from_str(&text).expect("the message is valid")).collect()
    }

    /// Returns the first chunks of the requests among them.
    pub fn requests(&mut self) -> Vec<u64> {
        let requests = self.messages().into_iter().filter_map(|message| match message {
            RoomMessage::FileShareRequest { first_chunk, .. } => Some(first_chunk),
            _ => None,
        });
        requests.collect()
    }

    pub fn put(&self, id: &str, first_chunk: u64, file: &[u8], matches: bool) -> Result<()> {
        let start = (first_chunk as usize) << 16;
        let mut piece = self.acts.send_piece(id, first_chunk)?;
        piece.add(&file[start..file.len().min(start + PIECE)])?;
        piece.end(matches)
    }

    /// Sends what is requested. Returns the number of pieces.
    pub fn answer(&mut self, id: &str, file: &[u8]) -> usize {
        let requests = self.requests();
        requests.into_iter().filter(|first| self.put(id, *first, file, true).is_ok()).count()
    }

    /// Sends all that a reader wants, and returns what it gets.
    pub fn serve(&mut self, id: &str, file: &[u8], content: &mut Content) -> Vec<u8> {
        let mut all = take(content).expect("it goes on");
        while self.answer(id, file) > 0 {
            all.extend(take(content).expect("it goes on"));
        }
        all
    }
}

/// Returns bytes in which each position can be recognised.
pub fn file_of(size_bytes: usize) -> Vec<u8> {
    let mut bytes = vec![0; size_bytes];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}
