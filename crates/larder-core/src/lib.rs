//! The data types that all crates of Larder share: ids, names, paths, nodes, changes, manifests, chunk
//! boundaries, roles, sizes, errors, histograms and reference counts; and how bytes become text.
//!
//! This crate is pure: it reads no clock, disk, network or random numbers, and depends on no other crate of
//! Larder. Only [`Stop::pause`] lets time pass, for the threads of other crates.

#![warn(unreachable_pub)]

pub mod byte_size;
pub mod chunker;
mod encoding;
pub mod entry;
pub mod error;
pub mod head_builder;
pub mod histogram;
pub mod id;
pub mod keep_held;
pub mod lazy_manifest;
pub mod manifest;
pub mod manifest_cursor;
pub mod name;
pub mod node;
pub mod page_walk;
pub mod ref_counts;
pub mod role;
pub mod step;
pub mod stop;
pub mod time;

pub use byte_size::ByteSize;
pub use chunker::Chunker;
pub use encoding::piece_cipher::PieceCipher;
pub use encoding::sealer::Sealer;
pub use encoding::{hex, name_text, percent};
pub use entry::{AHEAD_MAX_NS, NodeTimes, OutboxEntry, QueuedEntry, STEPS_MAX};
pub use error::{Error, ErrorKind, Result, existing};
pub use head_builder::{FILE_MAX_BYTES, HeadBuilder};
pub use histogram::{DurationCounts, DurationHistogram};
pub use id::{ChunkId, Cursor, NodeId, OpId, ProjectNumber, RANGE_BITS};
pub use keep_held::KeepHeld;
pub use lazy_manifest::{LazyManifest, ManifestEntry};
pub use manifest::{Extent, Head, LocatedExtent, Manifest};
pub use manifest_cursor::ManifestCursor;
pub use name::{DrivePath, Name};
pub use node::{Attrs, Node, NodeContent, NodeKind, NodeWithXattrs, XATTR_MAX_BYTES, XATTR_NAME_MAX_BYTES};
pub use page_walk::PageWalk;
pub use ref_counts::RefCounts;
pub use role::Role;
pub use step::{CREATE_XATTRS_BYTES, Location, OutboxStep, Removal, Touched};
pub use stop::Stop;
pub use time::{DAY_NS, HOUR_NS, MINUTE_NS, SECOND_NS, Timestamp};
