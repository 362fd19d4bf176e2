//! Endpoint table entries for rooms.

use crate::access::AccessRule::{AnyCredentials, Participant, Public, RoomCreator};
use crate::endpoint::Endpoint;
use crate::files::events::needs_socket;
use crate::parameters::ParameterFormat::{OneOf, Text};
use crate::rooms::{self, content};
use larder_rest_proto::{
    JoinedRoom, NewRoom, OpenedRoom, RoomAccept, RoomEntry, RoomFiles, RoomJoin, RoomOffer,
    RoomReject, RoomReport, RoomTransfer, RoomTransfers,
};

/// Memory needed for the JSON text of the largest allowed file list.
const FILE_LIST_MEMORY_BYTES: usize = 24 << 20;

macro_rules! transfer_path {
    ($end:literal) => {
        concat!("/api/rooms/{room_id}/file-transfer/{transfer_id}", $end)
    };
}

pub(super) const ROOM_ENDPOINTS: &[Endpoint] = &[
    Endpoint::new("POST", "/api/rooms", AnyCredentials, rooms::open)
        .summary(
            "Opens a room, in which people send files to each other. Its creator joins it like \
             anyone else.",
        )
        .takes::<NewRoom>()
        .returns::<OpenedRoom>(201),
    Endpoint::new("POST", "/api/rooms/{room_id}/join", Public, rooms::join)
        .summary("Joins a room, as the current user or as a guest.")
        .takes::<RoomJoin>()
        .returns::<JoinedRoom>(200),
    Endpoint::new("GET", "/api/rooms/{room_id}", Participant, rooms::get)
        .summary("Returns a room's participants, and the transfers that involve the caller.")
        .returns::<RoomEntry>(200)
        .large_response(),
    Endpoint::new("DELETE", "/api/rooms/{room_id}", RoomCreator, rooms::close)
        .summary("Closes a room and stops all of its transfers."),
    Endpoint::new("GET", "/api/rooms/{room_id}/ws", Participant, needs_socket)
        .summary("Opens a participant's WebSocket, which carries messages and optionally chunks.")
        .opens_socket(),
    Endpoint::new(
        "GET",
        "/api/rooms/{room_id}/file-transfers",
        Participant,
        rooms::transfers,
    )
    .summary(
        "Lists the offers made to everyone, and the transfers that the caller sends or \
             receives.",
    )
    .returns::<RoomTransfers>(200)
    .large_response(),
    Endpoint::streamed(
        "POST",
        "/api/rooms/{room_id}/file-transfer/offer",
        Participant,
        rooms::offer,
    )
    .summary("Offers a file or folder to one participant, or to everyone.")
    .takes::<RoomOffer>()
    .reserves_bytes(FILE_LIST_MEMORY_BYTES)
    .returns::<RoomTransfer>(201),
    Endpoint::new(
        "POST",
        transfer_path!("/accept"),
        Participant,
        rooms::accept,
    )
    .summary(
        "Accepts an offer. For an offer made to everyone, the response is the caller's own \
             transfer.",
    )
    .takes::<RoomAccept>()
    .returns::<RoomTransfer>(200),
    Endpoint::new(
        "POST",
        transfer_path!("/reject"),
        Participant,
        rooms::reject,
    )
    .summary("Rejects an offer.")
    .query(&[("reason", Text, "The reason, if the body has none.")])
    .takes::<RoomReject>()
    .returns::<RoomTransfer>(200),
    Endpoint::new("POST", transfer_path!("/pause"), Participant, rooms::pause)
        .summary("Pauses a transfer. Both the sender and the receiver can do this.")
        .returns::<RoomTransfer>(200),
    Endpoint::new(
        "POST",
        transfer_path!("/resume"),
        Participant,
        rooms::resume,
    )
    .summary("Resumes a paused transfer.")
    .returns::<RoomTransfer>(200),
    Endpoint::new(
        "GET",
        transfer_path!("/progress"),
        Participant,
        rooms::progress,
    )
    .summary("Returns a transfer, with its progress and speed.")
    .returns::<RoomTransfer>(200),
    Endpoint::new(
        "POST",
        transfer_path!("/progress"),
        Participant,
        rooms::report,
    )
    .summary(
        "Reports the receiver's progress, that it has verified the content, or why either \
             side is giving up.",
    )
    .takes::<RoomReport>()
    .returns::<RoomTransfer>(200),
    Endpoint::new("DELETE", transfer_path!(""), Participant, rooms::cancel)
        .summary("Cancels a transfer, or an offer with all its transfers."),
    Endpoint::new("GET", transfer_path!("/files"), Participant, rooms::files)
        .summary("Lists the files of an offer.")
        .reserves_bytes(FILE_LIST_MEMORY_BYTES)
        .returns::<RoomFiles>(200),
    Endpoint::streamed("GET", transfer_path!("/content"), Participant, content::get)
        .summary(
            "Streams the content to the receiver as the sender uploads it. Supports Range and \
             If-Range.",
        )
        .query(&[(
            "as",
            OneOf(&["zip"]),
            "Returns the files of an unencrypted multi-file transfer as one archive.",
        )])
        .returns_content(),
    Endpoint::streamed(
        "PUT",
        transfer_path!("/chunks/{first}"),
        Participant,
        content::put,
    )
    .summary(
        "Sends the chunks of a FILE_SHARE_REQUEST, optionally with their SHA-256 in \
             Content-Digest.",
    )
    .streams(content::MEDIA)
    // The transfer has already reserved the memory for the body.
    .reserves_bytes(0),
];
