//! Larder's storage layer: a chunk store for file content and a catalog for metadata, each with an
//! in-memory and an on-disk backend.
//!
//! - [`ChunkStore`] stores immutable, content-addressed chunks. A [`Lease`] protects new chunks
//!   from garbage collection until a commit references them.
//! - [`Catalog`] stores nodes, names, history and records, and is changed only by atomic
//!   [`Commit`]s. [`KvCatalog`] implements it on top of any ordered key-value index ([`kv::Kv`]).
//! - [`ProjectStore`] provides a catalog and a view of the chunk store for each project on a
//!   server.
//! - [`log::LogStore`] is the on-disk backend for both chunks and the key-value index: an
//!   append-only log indexed by an LSM tree, with optional continuous backup to an object store.
//!   [`memory`] has the in-memory backends.
//!
//! Start with the [`Catalog`] trait for the semantics, and [`log::LogStore`] for the storage
//! engine.
//!
//! All calls block, so async callers must run them on a blocking thread. This crate does not use
//! the network, and does not decide how a drive behaves. `larder-drive` builds that on top of it.
//!
//! # Example
//! ```
//! use larder_core::{ChunkId, NodeId, Timestamp};
//! use larder_store::memory::{MemoryChunks, MemoryKv};
//! use larder_store::{Catalog, ChunkStore, KvCatalog};
//!
//! // A new catalog contains only the root folder.
//! let now = Timestamp::new(1_700_000_000, 0);
//! let catalog = KvCatalog::open(MemoryKv::default(), now, (1000, 1000))?;
//! assert!(catalog.node(NodeId::ROOT)?.is_folder());
//!
//! // Chunks are addressed by their hash. Hold the lease until a commit references them.
//! let chunks = MemoryChunks::default();
//! let lease = chunks.lease();
//! let body: &[u8] = b"hello";
//! let id = ChunkId::from_body(body);
//! chunks.put(&lease, &id, body)?;
//! assert_eq!(chunks.get(&id)?, body);
//! # Ok::<(), larder_core::Error>(())
//! ```

#![warn(unreachable_pub)]

pub mod capacity;
pub mod catalog;
pub mod chunks;
pub mod compression;
#[cfg(fuzzing)]
pub mod fuzzing;
mod hosted_cache;
pub mod kv;
pub mod kv_catalog;
mod leased_chunks;
pub mod locks;
pub mod log;
pub mod lru_clock;
pub mod memory;
pub mod project_kv;
pub mod projects;
pub mod space_shortage;
pub mod workers;

pub use capacity::{Capacity, CapacityStore};
pub use catalog::{Catalog, CatalogChange, Commit, Committed, DirEntry, Durability, Expect, Op};
pub use chunks::{ChunkStore, Lease, Leases, PutOutcome};
pub use hosted_cache::HostedCache;
pub use kv_catalog::KvCatalog;
pub use lru_clock::LruClock;
pub use project_kv::ProjectKv;
pub use projects::{ProjectStore, Projects};
