//! Requests, responses and WebSocket messages for rooms, where people send files to each other.
//!
//! The server relays signatures but cannot verify them. See `docs/design/room-keys.md`.

use crate::words;
use larder_core::{ErrorCode, ErrorParams};
use serde::{Deserialize, Serialize};
use std::ops::{Not, Range};
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The header that carries a participant's token. The cookie is only accepted for GET and HEAD.
pub const ROOM_TOKEN_HEADER: &str = "larder-room";
/// The default chunk size in bytes, used if the offer does not specify one.
pub const ROOM_CHUNK_BYTES: u32 = 64 << 10;
/// The maximum size of a chunk that travels over a WebSocket, in bytes. Any socket may have to
/// buffer one.
pub const MAX_SOCKET_CHUNK_BYTES: u32 = 128 << 10;
/// The maximum size of a request body that carries a part, in bytes. Matches the default
/// `client_max_body_size` of nginx.
pub const MAX_ROOM_PART_BYTES: u64 = 1 << 20;
/// The encryption overhead per part: a 24-byte nonce and a 16-byte tag.
pub const ROOM_ENCRYPTION_OVERHEAD_BYTES: u64 = larder_core::PartCipher::OVERHEAD_BYTES as u64;
/// The maximum number of entries in an offer's file list.
pub const MAX_ROOM_FILES: usize = 100_000;
/// The maximum number of folders in an offer's paths, as counted by [`room_folder_count`].
pub const MAX_ROOM_FOLDERS: usize = 2 * MAX_ROOM_FILES;

/// A request to create a room.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NewRoom {
    /// The room ID, chosen by the client, such as `4827`: 1 to 64 letters, digits, `-` and `_`.
    pub room_id: String,
    /// The secret that participants present in order to join: 16 to 128 characters. Larder's
    /// clients use 64 hexadecimal digits derived from the room code.
    pub proof: String,
}

/// An open room.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct OpenedRoom {
    pub room_id: String,
    #[schema(format = DateTime)]
    pub expires_at: String,
}

/// A request to join a room. A client that sends its previous token in the header or cookie rejoins
/// as the same participant, even after a server restart.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RoomJoin {
    pub proof: String,
    /// The display name shown to other participants. Defaults to the user name, or `Guest`.
    #[serde(default)]
    pub name: String,
}

/// The ID and token of a participant who has joined a room.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct JoinedRoom {
    pub participant_id: String,
    /// The value for the `Larder-Room` header: 64 hexadecimal digits.
    pub token: String,
}

/// A participant in a room.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomParticipant {
    pub participant_id: String,
    /// The display name that the participant chose.
    pub name: String,
    /// The participant's user account, or null for a guest.
    pub user: Option<String>,
    /// True while the participant has an open WebSocket connection.
    pub online: bool,
}

/// A room, as seen by one participant.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomEntry {
    pub room_id: String,
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// The ID of the participant who made the request.
    pub participant_id: String,
    pub participants: Vec<RoomParticipant>,
    /// The offers made to everyone, and the transfers that this participant sends or receives,
    /// oldest first.
    pub transfers: Vec<RoomTransfer>,
}

/// The offers made to everyone, and the transfers that a participant sends or receives.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomTransfers {
    pub transfers: Vec<RoomTransfer>,
}

/// A file in a multi-file offer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoomFile {
    /// The path, with `/` as the separator. A trailing `/` denotes an empty folder.
    pub path: String,
    pub size: u64,
    /// The modification time in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modified_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub executable: bool,
}

/// The attributes of a single-file offer. They have their own signature, so that receivers can
/// ignore them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomAttributes {
    /// The modification time in milliseconds since the Unix epoch.
    pub modified_ms: i64,
    pub executable: bool,
    pub signature: Option<String>,
}

/// Returns the number of folders that a receiver has to create for a file list. Note that a single
/// path can contain thousands of folders.
pub fn room_folder_count(files: &[RoomFile]) -> usize {
    let mut paths: Vec<&[u8]> = files.iter().map(|file| file.path.as_bytes()).collect();
    paths.sort_unstable();

    // Each slash ends a folder. In sorted order, that folder has already been counted if the
    // previous path is the same up to that slash.
    let mut count = 0;
    let mut previous: &[u8] = &[];
    for path in paths {
        let shared_bytes = path
            .iter()
            .zip(previous)
            .take_while(|(own, other)| own == other)
            .count();
        count += path[shared_bytes..]
            .iter()
            .filter(|byte| **byte == b'/')
            .count();
        previous = path;
    }
    count
}

/// The files of a transfer, in the order in which their content is sent. Empty for a single-file
/// transfer.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomFiles {
    pub files: Vec<RoomFile>,
}

/// An offer to send files. Repeating an offer with the same `transfer_id` only adds the hash, so
/// the other fields can then be omitted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RoomOffer {
    /// A UUID, which the server generates if this is omitted. With 32 hexadecimal digits instead,
    /// each receiver of an offer to everyone gets a transfer with its own ID.
    pub transfer_id: Option<String>,
    /// The name of the file, or of the offer as a whole if it has several files. Must not contain
    /// `/`.
    pub filename: String,
    /// The size in bytes. If `files` is given, this is the sum of their sizes.
    #[serde(alias = "size")]
    pub file_size: u64,
    pub mime_type: Option<String>,
    /// The participant who can accept the offer, or null for everyone.
    pub receiver_id: Option<String>,
    /// The unit in which progress is counted, in bytes: 16 to 512 KiB. Defaults to 64 KiB.
    pub chunk_size: Option<u32>,
    /// True if the sender can encrypt parts.
    pub sealed: bool,
    /// Up to 100,000 files. The content of the transfer is their concatenation.
    pub files: Vec<RoomFile>,
    pub attributes: Option<RoomAttributes>,
    /// The signature over the offer's metadata.
    pub signature: Option<String>,
    /// The hash of the content. Omit it to keep it from the server: receivers need only
    /// `hash_signature`.
    pub file_hash: Option<String>,
    pub hash_signature: Option<String>,
}

/// A request to accept an offer. Repeating it returns the same transfer.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RoomAccept {
    /// True if the receiver can decrypt encrypted parts.
    pub sealed: bool,
    /// The signature over this acceptance.
    pub signature: Option<String>,
    /// True if the receiver will report `verified`, so that the sender can wait for that report.
    pub verifies: bool,
    /// How the content is delivered. Defaults to `json` if the acceptance is unsigned, and either
    /// it or the sender's chunks arrive over a WebSocket. Otherwise defaults to `http`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery: Option<RoomDelivery>,
    /// The next chunk to deliver over the WebSocket. Repeat the acceptance with it to get lost
    /// chunks again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chunk_index: Option<u64>,
}

/// How content reaches a receiver: as a download from `content_url`, or over its WebSocket as
/// chunks in text frames (`json`) or in `binary` frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RoomDelivery {
    Http,
    Json,
    Binary,
}

/// A request to reject an offer, with an optional reason.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RoomReject {
    pub reason: Option<String>,
}

/// A status report from a receiver. An empty report serves as a keepalive.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RoomReport {
    /// The number of bytes received, for transfers that do not go through the server.
    pub bytes_transferred: Option<u64>,
    /// True if the receiver has stored and verified all content.
    pub verified: bool,
    /// The signature for `verified`.
    pub signature: Option<String>,
    /// The reason for giving up, such as a full disk. This fails the transfer, even if it is
    /// already `completed`. The sender can also report an error, either for a transfer or for an
    /// offer, which fails all transfers of that offer.
    pub error: Option<String>,
}

/// The status of a transfer in a room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoomStatus {
    /// The offer has not been accepted, no data has been sent yet, or the sender is disconnected.
    #[default]
    Pending,
    Active,
    Paused,
    Completed,
    Failed,
    Cancelled,
    Rejected,
}

/// A transfer in a room, or an offer made to everyone. Each participant who accepts such an offer
/// gets a separate transfer.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct RoomTransfer {
    /// The transfer ID: the UUID of the offer, or 32 hexadecimal digits.
    pub transfer_id: String,
    /// The ID of the offer, as chosen by the sender.
    pub offer_id: String,
    pub room_id: String,
    pub sender_id: String,
    /// The receiving participant. Null for an offer made to everyone.
    pub receiver_id: Option<String>,
    pub filename: String,
    pub file_size: u64,
    pub mime_type: Option<String>,
    /// The number of entries in the file list, or 0 for a single file.
    pub file_count: u64,
    pub attributes: Option<RoomAttributes>,
    pub chunk_size: u32,
    pub total_chunks: u64,
    pub chunks_sent: u64,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = status)]
    pub status: RoomStatus,
    /// Progress from 0 to 100, with two decimal places.
    pub progress_percent: f64,
    pub bytes_transferred: u64,
    pub speed_bytes_per_s: u64,
    pub eta_seconds: Option<u64>,
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    #[schema(format = DateTime)]
    pub completed_at: Option<String>,
    /// Why the transfer failed, or was canceled or rejected.
    pub error: Option<String>,
    /// The same reason in machine-readable form. See `ErrorCode`.
    #[serde(deserialize_with = "ErrorCode::deserialize_known")]
    #[schema(value_type = Option<String>)]
    pub error_code: Option<ErrorCode>,
    /// True if the transfer only stopped because it timed out. It resumes when the sender repeats
    /// the offer.
    pub timed_out: bool,
    /// The disconnected participant that the transfer is waiting for.
    pub waiting_for: Option<String>,
    /// True once the receiver has accepted the offer.
    pub accepted: bool,
    /// The value of `sealed` in the offer.
    pub offer_sealed: bool,
    /// The value of `sealed` in the receiver's acceptance.
    pub accept_sealed: bool,
    /// True if the parts are encrypted, which is the case when both sides have set `sealed`.
    pub sealed: bool,
    /// The signature of the offer.
    pub signature: Option<String>,
    pub accept_signature: Option<String>,
    pub file_hash: Option<String>,
    pub hash_signature: Option<String>,
    /// True if the receiver will report `verified`.
    pub verifies: bool,
    /// True once the receiver has reported that it has stored and verified all content.
    pub verified: bool,
    pub verified_signature: Option<String>,
    /// Where the receiver downloads the content after accepting. This is a path that starts with
    /// `/api`, so prefix it with the server URL, including any base path.
    pub content_url: Option<String>,
    /// True if both sides are browsers on the same network and the server is outside that network.
    pub direct: bool,
}

fn status() -> ObjectBuilder {
    words::one_of(&[
        "pending",
        "active",
        "paused",
        "completed",
        "failed",
        "cancelled",
        "rejected",
    ])
}

/// A message from the server. A message that carries a transfer replaces the client's previous
/// state for that transfer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "SCREAMING_SNAKE_CASE")]
pub enum RoomMessage {
    /// The first message on a new connection. It is sent again whenever a participant joins or
    /// leaves.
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
    /// A progress update, sent at most four times per second. Other changes, such as a pause, a
    /// failure or the hash, are sent immediately.
    FileShareProgress {
        transfer: RoomTransfer,
    },
    /// All bytes have been written to the receiver's connection. Sent again once the transfer is
    /// `verified`.
    FileShareComplete {
        transfer: RoomTransfer,
    },
    /// Requests one part from the sender, who uploads it with `PUT …/chunks/{first_chunk}`. Several
    /// parts are requested at a time, and missing parts are requested again after a reconnect.
    /// Status 409 means that the part is no longer needed.
    FileShareRequest {
        transfer_id: String,
        first_chunk: u64,
        chunks: u64,
    },
    /// Asks a sender who pushes chunks over its WebSocket to send one of them again.
    FileShareResend {
        transfer_id: String,
        chunk_index: u64,
    },
    /// A message relayed from another participant, with all of its fields.
    Signal {
        from: String,
        #[serde(flatten)]
        fields: serde_json::Map<String, serde_json::Value>,
    },
    /// The server rejected a message. `status` is the status code that the equivalent HTTP request
    /// would return.
    Error {
        status: u16,
        /// The name of the [`ErrorCode`].
        #[serde(default)]
        code: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        params: Option<ErrorParams>,
        message: String,
        transfer_id: Option<String>,
    },
    /// A message type from a newer release.
    #[serde(other)]
    Unknown,
}

/// The fields common to all messages from a participant. The remaining fields depend on the message
/// type.
///
/// | `type` | other fields |
/// |---|---|
/// | `FILE_SHARE_OFFER` | [`RoomOffer`] |
/// | `FILE_SHARE_ACCEPT` | [`RoomAccept`] |
/// | `FILE_SHARE_REJECT` | [`RoomReject`] |
/// | `FILE_SHARE_PROGRESS` | [`RoomReport`] |
/// | `FILE_SHARE_COMPLETE` | none. From the receiver, it means `verified` |
/// | `FILE_SHARE_CHUNK`, or none | `chunk_index`, `data` and `checksum` |
/// | `SIGNAL` | any, such as `sdp`, `candidate` and `signature`; 16 KiB at most |
#[derive(Deserialize)]
pub struct ParticipantMessage {
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub transfer_id: Option<String>,
    /// The recipient of a `SIGNAL`.
    pub to: Option<String>,
}

/// Describes how content is split into parts, the units that a sender encrypts and uploads. All
/// parts except the last have the same length. Encrypted content is the concatenation of the
/// encrypted parts.
#[derive(Clone, Copy, Debug)]
pub struct RoomPieces {
    /// The plaintext length of the content, in bytes.
    pub file_size: u64,
    /// The chunk size in bytes.
    pub chunk_size: u32,
    pub encrypted: bool,
}

impl RoomPieces {
    /// Returns the number of chunks in a full part.
    pub fn chunks_per_part(self) -> u64 {
        let max_plaintext_bytes = MAX_ROOM_PART_BYTES - ROOM_ENCRYPTION_OVERHEAD_BYTES;
        let chunk_bytes = u64::from(self.chunk_size.max(1));
        (max_plaintext_bytes / chunk_bytes).max(1)
    }

    /// Returns the plaintext length of a full part, in bytes.
    pub fn plaintext_bytes(self) -> u64 {
        self.chunks_per_part() * u64::from(self.chunk_size.max(1))
    }

    /// Returns the length of a full part on the wire, in bytes.
    pub fn wire_bytes(self) -> u64 {
        self.plaintext_bytes() + self.overhead_bytes()
    }

    /// Returns the number of parts, which is 0 for empty content.
    pub fn count(self) -> u64 {
        self.file_size.div_ceil(self.plaintext_bytes())
    }

    /// Returns the plaintext byte range of the given part. The part's first chunk is `part *
    /// chunks_per_part()`.
    pub fn plaintext_range(self, part: u64) -> Range<u64> {
        let start = part
            .saturating_mul(self.plaintext_bytes())
            .min(self.file_size);
        let end = start.saturating_add(self.plaintext_bytes());
        start..end.min(self.file_size)
    }

    /// Returns the length of the whole content on the wire, in bytes.
    pub fn content_bytes(self) -> u64 {
        self.file_size
            .saturating_add(self.count().saturating_mul(self.overhead_bytes()))
    }

    /// Returns the encryption overhead per part, in bytes.
    pub fn overhead_bytes(self) -> u64 {
        if self.encrypted {
            ROOM_ENCRYPTION_OVERHEAD_BYTES
        } else {
            0
        }
    }
}

impl RoomTransfer {
    /// Returns how the content is split into parts.
    pub fn part_layout(&self) -> RoomPieces {
        RoomPieces {
            file_size: self.file_size,
            chunk_size: self.chunk_size,
            encrypted: self.sealed,
        }
    }
}
