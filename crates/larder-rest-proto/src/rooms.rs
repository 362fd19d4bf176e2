//! Rooms, in which people send files to one another: requests, answers, and the messages of the socket.
//!
//! The server passes signatures on, and cannot check them. See `docs/design/room-keys.md`.

use crate::words;
use serde::{Deserialize, Serialize};
use std::ops::{Not, Range};
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The header with the token of a participant. The cookie counts only for GET and HEAD.
pub const ROOM_TOKEN_HEADER: &str = "larder-room";
/// The size of a chunk if the offer names none, in bytes.
pub const ROOM_CHUNK_BYTES: u32 = 64 << 10;
/// The longest body with a piece, in bytes. Source: the default of `client_max_body_size` in nginx.
pub const ROOM_PIECE_MAX_BYTES: u64 = 1 << 20;
/// The bytes that sealing adds to a piece: a nonce of 24, and a tag of 16.
pub const ROOM_SEAL_BYTES: u64 = larder_core::PieceCipher::ADDED_BYTES as u64;
/// The most entries in the list of an offer.
pub const ROOM_FILES_MAX: usize = 100_000;
/// The most folders that the paths of an offer name, as [`room_folder_count`] counts them.
pub const ROOM_FOLDERS_MAX: usize = 2 * ROOM_FILES_MAX;
/// The error of a transfer in which nothing has moved for too long. The same offer lets it go on.
pub const ROOM_NO_ACTIVITY: &str = "no activity";
/// A part of the error for a piece that has arrived damaged. It is requested again, or its transfer fails.
pub const ROOM_PIECE_DAMAGED: &str = "the piece is damaged";

/// A room to open.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NewRoom {
    /// 1 to 64 letters, digits, `-` and `_`, which the client chooses, such as `4827`.
    pub room_id: String,
    /// What participants show to join: 16 to 128 letters. Larder's clients derive 64 hexadecimal digits from
    /// the code.
    pub proof: String,
}

/// A room that is open.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct OpenedRoom {
    pub room_id: String,
    #[schema(format = DateTime)]
    pub expires_at: String,
}

/// A request to join a room. With an earlier token in the header or the cookie, the client is the same
/// participant again, also after a restart of the server.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RoomJoin {
    pub proof: String,
    /// The name that the others see. The default is that of the user, or `Guest`.
    #[serde(default)]
    pub name: String,
}

/// The place of a participant in a room.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct JoinedRoom {
    pub participant_id: String,
    /// The value of the header `Larder-Room`: 64 hexadecimal digits.
    pub token: String,
}

/// A participant of a room.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomParticipant {
    pub participant_id: String,
    /// The name that the participant chose.
    pub name: String,
    /// The account; null for a guest.
    pub user: Option<String>,
    /// True while the participant has a socket.
    pub online: bool,
}

/// A room, as one participant sees it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomEntry {
    pub room_id: String,
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// The participant who asks.
    pub participant_id: String,
    pub participants: Vec<RoomParticipant>,
    /// The offers for all, and what this participant sends or receives, oldest first.
    pub transfers: Vec<RoomTransfer>,
}

/// The offers for all, and what a participant sends or receives.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomTransfers {
    pub transfers: Vec<RoomTransfer>,
}

/// A file in an offer of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoomFile {
    /// Names with `/` between them. It ends with `/` for an empty folder.
    pub path: String,
    pub size: u64,
    /// Milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modified_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub executable: bool,
}

/// Returns the number of folders that a receiver makes for a list. One path can name thousands.
pub fn room_folder_count(files: &[RoomFile]) -> usize {
    let mut paths: Vec<&[u8]> = files.iter().map(|file| file.path.as_bytes()).collect();
    paths.sort_unstable();
    let mut count = 0;
    let mut before: &[u8] = &[];
    for path in paths {
        let shared_bytes = path.iter().zip(before).take_while(|(own, other)| own == other).count();
        count += path[shared_bytes..].iter().filter(|byte| **byte == b'/').count();
        before = path;
    }
    count
}

/// The files of a transfer, in the order of their content. The list is empty for a single file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomFiles {
    pub files: Vec<RoomFile>,
}

/// An offer. A repetition with the same `transfer_id` only adds the hash, and then needs no other fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RoomOffer {
    /// 32 hexadecimal digits in lower case. The server chooses them if the sender does not.
    pub transfer_id: Option<String>,
    /// The name of the file, or of the whole. It has no `/`.
    pub filename: String,
    /// In bytes. With `files`, it is the sum of their sizes.
    #[serde(alias = "size")]
    pub file_size: u64,
    pub mime_type: Option<String>,
    /// The participant who may accept it; null for all.
    pub receiver_id: Option<String>,
    /// The unit of progress: 16 to 512 KiB, in bytes. The default is 64 KiB.
    pub chunk_size: Option<u32>,
    /// True if the sender can seal pieces.
    pub sealed: bool,
    /// Up to 100,000 files. The content of the transfer is theirs, one after the other.
    pub files: Vec<RoomFile>,
    /// The signature of this description.
    pub signature: Option<String>,
    /// The hash of the content.
    pub file_hash: Option<String>,
    pub hash_signature: Option<String>,
}

/// How a receiver accepts an offer. A repetition returns the same transfer.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RoomAccept {
    /// True if the receiver can open sealed pieces.
    pub sealed: bool,
    /// The signature of this answer.
    pub signature: Option<String>,
    /// True if the receiver will report `verified`, so that the sender can wait for that.
    pub verifies: bool,
}

/// Why a receiver rejects an offer.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RoomReject {
    pub reason: Option<String>,
}

/// What a receiver reports. An empty report shows that it is still at work.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RoomReport {
    /// How much it has, if the bytes do not pass the server.
    pub bytes_transferred: Option<u64>,
    /// True if it has stored and verified everything.
    pub verified: bool,
    /// The signature of `verified`.
    pub signature: Option<String>,
    /// Why it gives up, such as a full disk. The transfer fails, also after `completed`. The sender may
    /// report this, too, also about an offer: all its transfers then fail.
    pub error: Option<String>,
}

/// The state of a transfer in a room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoomStatus {
    /// It is not accepted yet, no bytes have moved yet, or the sender is away.
    #[default]
    Pending,
    Active,
    Paused,
    Completed,
    Failed,
    Cancelled,
    Rejected,
}

/// A transfer in a room, or an offer for all. Each participant who accepts such an offer gets a transfer with
/// an id of its own.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RoomTransfer {
    /// 32 hexadecimal digits.
    pub transfer_id: String,
    /// The id that the sender chose.
    pub offer_id: String,
    pub room_id: String,
    pub sender_id: String,
    /// Null in an offer for all.
    pub receiver_id: Option<String>,
    pub filename: String,
    pub file_size: u64,
    pub mime_type: Option<String>,
    /// The length of the list of files; 0 for a single file.
    pub file_count: u64,
    pub chunk_size: u32,
    pub total_chunks: u64,
    pub chunks_sent: u64,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = status)]
    pub status: RoomStatus,
    /// From 0 to 100, with two decimals.
    pub progress_percent: f64,
    pub bytes_transferred: u64,
    pub speed_bytes_per_s: u64,
    pub eta_seconds: Option<u64>,
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    #[schema(format = DateTime)]
    pub completed_at: Option<String>,
    /// Why it failed, or was cancelled or rejected.
    pub error: Option<String>,
    /// True if only a timeout has ended it. It goes on when its sender repeats the offer.
    pub lapsed: bool,
    /// The participant who is away, and for whom the transfer waits.
    pub waiting_for: Option<String>,
    /// True once the receiver has accepted it.
    pub accepted: bool,
    /// What the offer says in `sealed`.
    pub offer_sealed: bool,
    /// What the receiver has said in `sealed`.
    pub accept_sealed: bool,
    /// True if the pieces are sealed: both ends have said so.
    pub sealed: bool,
    /// The signature of the offer.
    pub signature: Option<String>,
    pub accept_signature: Option<String>,
    pub file_hash: Option<String>,
    pub hash_signature: Option<String>,
    /// True if the receiver will report `verified`.
    pub verifies: bool,
    /// True once the receiver has reported that it has stored and verified everything.
    pub verified: bool,
    pub verified_signature: Option<String>,
    /// Where the receiver gets the content, once it has accepted. It begins with `/api`: a client puts the
    /// address of the server before it, with its base path.
    pub content_url: Option<String>,
    /// True if both ends are browsers in one network, and the server is not in it.
    pub direct: bool,
}

fn status() -> ObjectBuilder {
    words::one_of(&["pending", "active", "paused", "completed", "failed", "cancelled", "rejected"])
}

/// A message from the server. Each one with a transfer replaces what the client knows of that transfer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "SCREAMING_SNAKE_CASE")]
pub enum RoomMessage {
    /// The first message of a socket. It comes again when a participant comes or goes.
    RoomState(RoomEntry),
    /// A new offer.
    FileShareOffer {
        transfer: RoomTransfer,
    },
    FileShareAccept {
        transfer: RoomTransfer,
    },
    FileShareReject {
        transfer: RoomTransfer,
        reason: Option<String>,
    },
    /// Progress, four times a second at most. Also each other change, at once: a pause, a failure, the hash.
    FileShareProgress {
        transfer: RoomTransfer,
    },
    /// The receiver's connection has taken all bytes. It comes again with `verified`.
    FileShareComplete {
        transfer: RoomTransfer,
    },
    /// Asks the sender for one piece, which it sends with `PUT …/chunks/{first_chunk}`. Several are requested
    /// at a time, and those that are missing again on a new socket. 409 means that it is not needed any more.
    FileShareRequest {
        transfer_id: String,
        first_chunk: u64,
        chunks: u64,
    },
    /// What another participant has sent, with all its fields.
    Signal {
        from: String,
        #[serde(flatten)]
        fields: serde_json::Map<String, serde_json::Value>,
    },
    /// The server has refused a message. `status` is that of the same call over HTTP.
    Error {
        status: u16,
        message: String,
        transfer_id: Option<String>,
    },
    /// A message of a later release.
    #[serde(other)]
    Unknown,
}

/// The common fields of a message from a participant. Its other fields depend on its type.
///
/// | `type` | other fields |
/// |---|---|
/// | `FILE_SHARE_OFFER` | [`RoomOffer`] |
/// | `FILE_SHARE_ACCEPT` | [`RoomAccept`] |
/// | `FILE_SHARE_REJECT` | [`RoomReject`] |
/// | `FILE_SHARE_PROGRESS` | [`RoomReport`] |
/// | `FILE_SHARE_COMPLETE` | none. From the receiver, it means `verified` |
/// | `SIGNAL` | any, such as `sdp`, `candidate` and `signature`; 16 KiB at most |
#[derive(Deserialize)]
pub struct ParticipantMessage {
    #[serde(rename = "type")]
    pub kind: String,
    pub transfer_id: Option<String>,
    /// The participant who gets a `SIGNAL`.
    pub to: Option<String>,
}

/// How content is cut into pieces, the units that a sender sends and seals. All but the last one are equally
/// long. Sealed content consists of the sealed pieces.
#[derive(Clone, Copy, Debug)]
pub struct RoomPieces {
    /// The length of the plain content, in bytes.
    pub file_size: u64,
    /// In bytes.
    pub chunk_size: u32,
    pub sealed: bool,
}

impl RoomPieces {
    /// Returns the number of chunks in a whole piece.
    pub fn chunks(self) -> u64 {
        ((ROOM_PIECE_MAX_BYTES - ROOM_SEAL_BYTES) / u64::from(self.chunk_size.max(1))).max(1)
    }

    /// Returns the plain length of a whole piece, in bytes.
    pub fn plain_bytes(self) -> u64 {
        self.chunks() * u64::from(self.chunk_size.max(1))
    }

    /// Returns the length of a whole piece as it is sent, in bytes.
    pub fn sent_bytes(self) -> u64 {
        self.plain_bytes() + self.seal_bytes()
    }

    /// Returns the number of pieces. Empty content has none.
    pub fn count(self) -> u64 {
        self.file_size.div_ceil(self.plain_bytes())
    }

    /// Returns the plain bytes of the piece with this number. Its first chunk is `piece * chunks()`.
    pub fn plain_range(self, piece: u64) -> Range<u64> {
        let start = piece.saturating_mul(self.plain_bytes()).min(self.file_size);
        start..start.saturating_add(self.plain_bytes()).min(self.file_size)
    }

    /// Returns the length of the content as it is sent, in bytes.
    pub fn content_bytes(self) -> u64 {
        self.file_size.saturating_add(self.count().saturating_mul(self.seal_bytes()))
    }

    /// Returns what sealing adds to each piece, in bytes.
    pub fn seal_bytes(self) -> u64 {
        if self.sealed { ROOM_SEAL_BYTES } else { 0 }
    }
}

impl RoomTransfer {
    /// Returns how the content is cut into pieces.
    pub fn pieces(&self) -> RoomPieces {
        RoomPieces { file_size: self.file_size, chunk_size: self.chunk_size, sealed: self.sealed }
    }
}
