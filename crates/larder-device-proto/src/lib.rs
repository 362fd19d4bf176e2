//! The wire protocol between a device and its server, as specified in this crate's `PROTOCOL.md`.
//!
//! Client and server share the message types (`node`, `entry`, `step`, `messages`) and size limits
//! (`limits`) defined here, so they cannot disagree. The crate only encodes, decodes and validates;
//! it does no I/O.
//!
//! Start with [`Origin`], the trait through which a device talks to a server. The `Wire…` types,
//! such as [`WireNode`] and [`WireOutboxEntry`], are the JSON forms of the values that these calls
//! exchange.
//!
//! Integers that may exceed 2^53 are encoded as strings, because some JSON parsers use floating
//! point (RFC 8259 § 6). File names are strings in which `%` and any byte that is not valid UTF-8
//! are escaped as `%XX`. Binary data is base64 (RFC 4648 § 4). All input is validated before it
//! becomes a node, so the other side cannot use a name to escape its folder.
//!
//! # Example
//! ```
//! use larder_device_proto::{unescape_bytes, parse_name, escape_bytes};
//!
//! // File names need not be valid UTF-8.
//! let encoded = escape_bytes(b"caf\xE9.txt");
//! assert_eq!(encoded, "caf%E9.txt");
//! assert_eq!(unescape_bytes(&encoded).unwrap(), b"caf\xE9.txt");
//!
//! // Decoding a name rejects path traversal.
//! assert!(parse_name("../secret").is_err());
//! ```

#![warn(unreachable_pub)]

mod cancel;
mod channels;
mod chunk_slice;
mod drive;
mod entry;
mod file_chunk;
mod following;
mod frame;
#[cfg(fuzzing)]
pub mod fuzzing;
mod host;
mod limits;
mod locks;
mod messages;
mod moves;
mod node;
mod origin;
mod peers;
mod rules;
mod slices;
mod step;
mod text;

pub use cancel::Cancel;
pub use channels::{ChannelEvent, ChannelMessage, MAX_CHANNEL_MESSAGE_BYTES, MAX_CHANNELS};
pub use chunk_slice::{ChunkSlice, SLICE_BYTES, SliceProver};
pub use drive::WireDrive;
pub use entry::{WireNameChange, WireOutboxEntry, WireTimes};
pub use file_chunk::FileChunk;
pub use following::{MAX_CHECKED_PROJECTS, WireCheckRequest, WireDeviceNews, WirePosition};
pub use frame::FrameHeader;
pub use host::{
    ChunkCall, ChunkReply, HostedFile, HostedOnlyFile, MAX_HOST_MESSAGE_BYTES, MAX_HOSTED_FILES,
    SendingPause, WireHostState, WireHostedFile, WireHostedFiles, WireHostedOnly,
};
pub use limits::{
    CHUNK_ID_BYTES, MAX_CHUNK_BYTES, MAX_FETCH_CHUNKS, MAX_MISSING_QUERY_IDS, MAX_PUSH_BYTES,
    MAX_PUSH_ENTRIES, MAX_QUERY_NODES, MAX_REQUEST_ENTRIES, MAX_TREE_FOLDERS, MAX_UPLOAD_BYTES,
    MAX_UPLOAD_CHUNKS, MAX_XATTRS,
};
pub use locks::{
    DEVICE_LOCK_TIMEOUT_S, MAX_DEVICE_LOCKS, MAX_FEED_LOCKS, RemoteLock, WireLock, WireLockedFiles,
};
pub use messages::{
    WireChange, WireChanges, WireCheckResponse, WireIdRange, WireLaterConflict, WireNodeIds,
    WireNotification, WirePage, WireProblem, WireProject, WirePushRequest, WirePushResponse,
    WireRejection, WireResolvedPath, WireRulesUpdate, WireSpace, WireStatePage, WireStateRequest,
    WireTreeFolder, WireTreePage, WireTreeRequest, WireUnchanged,
};
pub use moves::{
    Departure, MAX_REPORTED_COPIES, NewPlace, WireCopies, WireDepartures, WireMove, WireMoved,
    WireReportedCopies,
};
pub use node::{WireEntry, WireManifestRoot, WireNode};
pub use origin::{
    ChunkCallback, FeedPage, FolderPage, LaterConflict, Origin, PushOutcome, PushRejection,
    QuotaSpace, ReadHostedChunk, RemoteChange, RemoteProject, StatePage, TreePage,
};
pub use peers::{
    MAX_PEER_LIST_BYTES, MAX_PEERS, WireLimits, WireListener, WirePeer, WirePeerAnnouncement,
    WirePeers, file_marker, is_local, is_same_network, listener_name,
};
pub use rules::{Anchor, RuleMove, RulesRecord};
pub use slices::{SliceCipher, SliceRequest, SliceResponse, WantedSlices};
pub use step::{WireLocation, WireRemoval, WireReplacedNode, WireStep};
pub use text::{
    encode_cursor, escape_bytes, parse_cursor, parse_name, parse_number, unescape_bytes,
};

/// The request header in which a device names its release, from 0.2.0 on.
pub const VERSION_HEADER: &str = "larder-version";
