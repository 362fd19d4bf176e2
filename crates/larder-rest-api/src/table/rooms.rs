//! The endpoints of rooms, which `table` lists.

use crate::access::Access::{Open, Participant, RoomCreator, Sender};
use crate::endpoint::Endpoint;
use crate::files::events::needs_socket;
use crate::parameters::ParameterFormat::Word;
use crate::rooms::{self, content};
use larder_api::BODY_BYTES;
use larder_messages::{
    JoinedRoom, NewRoom, OpenedRoom, RoomAccept, RoomEntry, RoomFiles, RoomJoin, RoomOffer, RoomReject,
    RoomReport, RoomTransfer, RoomTransfers,
};

/// Memory for the longest list of files as text.
const LIST_BYTES: usize = 24 << 20;

macro_rules! of_transfer {
    ($end:literal) => {
        concat!("/api/rooms/{room_id}/file-transfer/{transfer_id}", $end)
    };
}

pub(super) const OF_ROOMS: &[Endpoint] = &[
    Endpoint::new("POST", "/api/rooms", Sender, rooms::open)
        .about("Opens a room, in which people send files to one another. Its creator joins it like others.")
        .takes::<NewRoom>()
        .returns::<OpenedRoom>(201),
    Endpoint::new("POST", "/api/rooms/{room_id}/join", Open, rooms::join)
        .about("Joins a room, as the user who is logged in, or as a guest.")
        .takes::<RoomJoin>()
        .returns::<JoinedRoom>(200),
    Endpoint::new("GET", "/api/rooms/{room_id}", Participant, rooms::one)
        .about("Returns who is in a room, and the transfers that concern the caller.")
        .returns::<RoomEntry>(200)
        .at_length(),
    Endpoint::new("DELETE", "/api/rooms/{room_id}", RoomCreator, rooms::end)
        .about("Ends a room with all its transfers."),
    Endpoint::new("GET", "/api/rooms/{room_id}/ws", Participant, needs_socket)
        .about("Opens the WebSocket of a participant, over which a sender is asked for chunks.")
        .opens_socket(),
    Endpoint::new("GET", "/api/rooms/{room_id}/file-transfers", Participant, rooms::transfers)
        .about("Lists the offers for all, and what the caller sends or receives.")
        .returns::<RoomTransfers>(200)
        .at_length(),
    Endpoint::streamed("POST", "/api/rooms/{room_id}/file-transfer/offer", Participant, rooms::offer)
        .about("Offers a file or a folder to one participant, or to all.")
        .takes::<RoomOffer>()
        .takes_up_to(BODY_BYTES, LIST_BYTES)
        .returns::<RoomTransfer>(201),
    Endpoint::new("POST", of_transfer!("/accept"), Participant, rooms::accept)
        .about("Accepts an offer. For an offer for all, the answer is a transfer with another id.")
        .takes::<RoomAccept>()
        .returns::<RoomTransfer>(200),
    Endpoint::new("POST", of_transfer!("/reject"), Participant, rooms::reject)
        .about("Rejects an offer.")
        .takes::<RoomReject>()
        .returns::<RoomTransfer>(200),
    Endpoint::new("POST", of_transfer!("/pause"), Participant, rooms::pause)
        .about("Pauses a transfer, for its sender or its receiver.")
        .returns::<RoomTransfer>(200),
    Endpoint::new("POST", of_transfer!("/resume"), Participant, rooms::resume)
        .about("Lets a paused transfer go on.")
        .returns::<RoomTransfer>(200),
    Endpoint::new("GET", of_transfer!("/progress"), Participant, rooms::progress)
        .about("Returns a transfer, with its progress and speed.")
        .returns::<RoomTransfer>(200),
    Endpoint::new("POST", of_transfer!("/progress"), Participant, rooms::report)
        .about("Reports what the receiver has, that it has verified everything, or why one end gives up.")
        .takes::<RoomReport>()
        .returns::<RoomTransfer>(200),
    Endpoint::new("DELETE", of_transfer!(""), Participant, rooms::cancel)
        .about("Cancels a transfer, or an offer with all its transfers."),
    Endpoint::new("GET", of_transfer!("/files"), Participant, rooms::files)
        .about("Lists the files of an offer.")
        .takes_up_to(BODY_BYTES, LIST_BYTES)
        .returns::<RoomFiles>(200),
    Endpoint::streamed("GET", of_transfer!("/content"), Participant, content::get)
        .about("Returns the content to the receiver while the sender sends it. It takes Range and If-Range.")
        .query(&[("as", Word(&["zip"]), "Returns several files that are not sealed as one archive.")])
        .returns_content(),
    Endpoint::streamed("PUT", of_transfer!("/chunks/{first}"), Participant, content::put)
        .about("Sends the chunks of a FILE_SHARE_REQUEST, optionally with their SHA-256 in Content-Digest.")
        .reads(content::MEDIA)
        // The transfer has the memory for it.
        .takes_up_to(0, 0),
];
