//! Storage: the chunk store and the catalog, each behind a trait, with backends in memory and on disk.
//!
//! The traits are [`ChunkStore`], [`Catalog`] and [`ProjectStore`], which has both for each project. All
//! calls block: asynchronous callers run them on a blocking thread.
//!
//! This crate uses no network, and does not decide how a drive behaves: `larder-drive` does, on top of it.

#![warn(unreachable_pub)]

pub mod capacity;
pub mod catalog;
pub mod chunks;
pub mod faulty;
mod held_cache;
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

pub use capacity::{Capacity, CapacityStore};
pub use catalog::{Catalog, CatalogChange, Commit, Committed, DirEntry, Durability, Expect, Op};
pub use chunks::{ChunkStore, Lease, Leases, Put};
pub use held_cache::HeldCache;
pub use kv_catalog::KvCatalog;
pub use lru_clock::LruClock;
pub use project_kv::ProjectKv;
pub use projects::{ProjectStore, Projects};
