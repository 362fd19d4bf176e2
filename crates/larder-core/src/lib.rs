//! The data types shared by all Larder crates.
//!
//! A drive is a tree of [`Node`]s (inodes), identified by [`NodeId`] and addressed by [`Name`] and
//! [`DrivePath`]. A [`Chunker`] splits file content into chunks, each identified by its hash, a
//! [`ChunkId`]. A [`Manifest`] lists the chunks and holes of one file version, and its root, a
//! [`ManifestRoot`], is stored in the node. Devices describe their changes as [`OutboxEntry`]
//! values, and every crate reports failures as an [`Error`]. Start reading at [`node`] and
//! [`manifest`].
//!
//! The crate also has small shared utilities: roles, byte sizes, histograms, reference counts, text
//! encodings, memory budgets, authenticated encryption and cancellation.
//!
//! This crate is pure: it uses no clock, disk, network or randomness, and depends on no other
//! Larder crate. The only exception is [`Stop::pause`], which sleeps on behalf of threads in other
//! crates.
//!
//! # Example
//! ```
//! use larder_core::{Chunker, Manifest};
//!
//! let mut chunker = Chunker::new();
//! chunker.push(b"hello, world");
//!
//! let mut manifest = Manifest::default();
//! while let Some((id, body)) = chunker.finish() {
//!     manifest.push(id, body.len() as u64);
//! }
//!
//! // A small file needs no manifest pages, so the callback has nothing to store.
//! let root = manifest.to_root(|_id, _page| Ok(()))?;
//! assert_eq!(root.size_bytes, 12);
//! # Ok::<(), larder_core::Error>(())
//! ```

#![warn(unreachable_pub)]

// Every other crate depends on this one, so this is the first error that a build on such a system
// shows.
#[cfg(not(all(
    target_pointer_width = "64",
    any(target_arch = "x86_64", target_arch = "aarch64")
)))]
compile_error!(
    "Larder needs a 64-bit system: x86-64 or ARM64. On a Raspberry Pi, install the 64-bit OS."
);

mod account_check;
pub mod byte_size;
pub mod chunker;
mod encoding;
pub mod entry;
pub mod error;
mod error_code;
#[cfg(fuzzing)]
pub mod fuzzing;
pub mod histogram;
pub mod id;
pub mod keep_hosted;
pub mod lazy_manifest;
pub mod line_sample;
pub mod manifest;
pub mod manifest_builder;
pub mod manifest_cursor;
mod memory_budget;
pub mod name;
pub mod node;
pub mod page_walk;
pub mod ref_counts;
pub mod role;
pub mod step;
pub mod stop;
pub mod time;

pub use account_check::AccountCheck;
pub use byte_size::ByteSize;
pub use chunker::Chunker;
pub use encoding::cipher::DeterministicCipher;
pub use encoding::part_cipher::PartCipher;
pub use encoding::{hex, name_text, percent, uuid};
pub use entry::{
    FailedStep, MAX_CLOCK_SKEW_NS, MAX_STEPS, NameChange, NameTiming, NodeTimes, OutboxEntry,
    QueuedEntry, StepFailure,
};
pub use error::{Error, ErrorKind, Result, existing};
pub use error_code::{ErrorCode, ErrorParams};
pub use histogram::{DurationCounts, DurationHistogram};
pub use id::{ChunkId, Cursor, FIRST_TIME_BASED_ID, NodeId, OpId, ProjectNumber, RANGE_BITS};
pub use keep_hosted::KeepHosted;
pub use lazy_manifest::{LazyManifest, ManifestEntry};
pub use line_sample::LineSample;
pub use manifest::{Extent, LocatedExtent, Manifest, ManifestRoot};
pub use manifest_builder::{MAX_FILE_BYTES, ManifestBuilder};
pub use manifest_cursor::ManifestCursor;
pub use memory_budget::{MemoryBudget, Reservation};
pub use name::{DrivePath, Name};
pub use node::{
    Attrs, GENERATION_XATTR, MAX_XATTR_BYTES, MAX_XATTR_NAME_BYTES, Node, NodeContent, NodeKind,
    NodeWithXattrs, parse_generation,
};
pub use page_walk::PageWalk;
pub use ref_counts::RefCounts;
pub use role::Role;
pub use step::{Location, MAX_CREATE_XATTRS_BYTES, OutboxStep, Removal, Touched};
pub use stop::Stop;
pub use time::{DAY_NS, HOUR_NS, MINUTE_NS, SECOND_NS, Timestamp};
