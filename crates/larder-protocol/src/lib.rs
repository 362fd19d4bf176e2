//! The protocol between a device and its server. `PROTOCOL.md` beside this crate specifies it.
//!
//! Both ends use the messages (`node`, `entry`, `step`, `messages`) and the bounds (`limits`) of this crate,
//! so that they cannot disagree. [`Origin`] is a server as a device sees it. This crate is pure: it encodes,
//! decodes and validates, and neither connects nor serves.
//!
//! Numbers that may exceed 2^53 are strings, for readers whose numbers are floating point (RFC 8259 § 6).
//! Names are text in which `%` and every byte outside UTF-8 is written `%XX`. Bytes are base64 (RFC 4648 §
//! 4). Input is validated before it becomes a node, so that no input of the other side leads out of its
//! folder.

#![warn(unreachable_pub)]

mod cancel;
mod entry;
mod file_chunk;
mod holder;
mod limits;
mod messages;
mod node;
mod origin;
mod peers;
mod rules;
mod slices;
mod step;
mod text;

pub use cancel::Cancel;
pub use entry::{WireOutboxEntry, WireTimes};
pub use file_chunk::FileChunk;
pub use holder::{
    ChunkCall, ChunkReply, HELD_MAX, HOLDER_MESSAGE_MAX_BYTES, HeldFile, SendingPause, WireHeld,
    WireHeldFile, WireHolderState,
};
pub use limits::{
    ABSENT_CHUNK, ASKED_MAX, CHUNK_ID_BYTES, CHUNK_MAX_BYTES, FETCHED_MAX, PUSHED_MAX, PUSHED_MAX_BYTES,
    SENT_MAX, SENT_MAX_BYTES, SOURCES_MAX, XATTRS_MAX,
};
pub use messages::{
    WireChange, WireChanges, WireEntries, WireFound, WireNews, WirePage, WireProblem, WireProject,
    WirePushed, WireRange, WireRefused, WireRulesUpdate, WireSpace,
};
pub use node::{WireEntry, WireHead, WireNode};
pub use origin::{
    ChunkCallback, FeedPage, FolderPage, Origin, Pushed, QuotaSpace, Refused, RemoteChange, RemoteProject,
    WaitOutcome,
};
pub use peers::{
    PEERS_MAX, PEERS_MAX_BYTES, WireListener, WireNeighbourhood, WirePeer, WirePeers, file_mark, is_local,
    is_one_network,
};
pub use rules::RulesRecord;
pub use slices::{SealedFile, SliceAnswer, SliceRequest, WantedSlices};
pub use step::{WireLocation, WireOver, WireRemoval, WireStep};
pub use text::{bytes_of, cursor_of, cursor_text, name_of, number, text_of};
