//! The sync engine that runs on a device and keeps it consistent with a project on a server.
//!
//! A mounted project is built around a [`Mirror`], which is the place to start reading:
//!
//! - [`Mirror`] is the drive's catalog: a local replica of the server's catalog, plus an [`outbox`]
//!   of local changes.
//! - [`FeedFollower`] applies the server's changes, and [`Pusher`] uploads the device's changes.
//! - [`conflict`] rewrites changes that the server rejects.
//! - [`Pinner`] fetches pinned files, and [`Evictor`] drops chunks when the cache is full.
//! - [`Publication`] exposes a local folder in a project while its content stays on the device.
//! - [`ServedChunks`] serves chunks to peers.
//! - [`PathResidency`] reports how much of a path is stored on the device.
//!
//! The rest of the crate works on ordinary files, without a mirror:
//!
//! - [`folder`] implements two-way folder sync, and [`FolderWatcher`] watches folders for changes.
//! - [`Receiver`] downloads content for folder sync and `larder copy`, and [`PartFile`] stages a
//!   file or folder until it is complete.
//!
//! File semantics and fetching chunks for readers are handled by [`larder_drive`]. This crate talks
//! to the server only through [`larder_device_proto::Origin`].
//!
//! # Example
//! ```
//! use larder_core::Result;
//! use larder_sync::Mirror;
//!
//! /// Applies all pending server changes to a mirror, and returns how many there were.
//! fn refresh(mirror: &Mirror) -> Result<usize> {
//!     let mut count = 0;
//!     loop {
//!         let (changes, more) = mirror.follow(1000)?;
//!         count += changes.len();
//!         if !more {
//!             return Ok(count);
//!         }
//!     }
//! }
//! ```

#![warn(unreachable_pub)]

mod chunks;
pub mod conflict;
mod crawler;
mod document_locks;
mod download;
mod emblems;
pub mod evictor;
pub mod folder;
mod follower;
mod last_copies;
mod local_transfers;
pub mod mirror;
pub mod outbox;
mod parallel;
mod parallel_chunker;
mod part_file;
mod pinner;
mod publish;
mod push;
mod receiver;
mod residency;
mod self_contained;
mod served_chunks;
mod served_files;
mod shared_ids;
mod sync_deps;
mod watcher;

pub use conflict::{ConflictPolicy, ResolveOptions, RetryStage};
pub use download::Download;
pub use emblems::{Emblem, Emblems};
pub use evictor::{CachedProject, Evictor};
pub use follower::{Backoff, FeedFailure, FeedFollower, FeedNotifier, catch_up};
pub use last_copies::find_last_copy;
pub use local_transfers::{
    ControlListener, LocalTransfer, LocalTransfers, TransferControl, is_interrupted,
};
pub use mirror::{CopyTarget, Mirror, MirrorPush, Siblings};
pub use parallel::{group_by_size, parallel_for_each};
pub use part_file::{PartFile, supports_syncfs};
pub use pinner::Pinner;
pub use publish::{Publication, PublishScanner, PublishSettings, PublishStatus, PublishedFiles};
pub use push::{
    ConflictSettings, FileUpload, HeldChanges, PushStatus, Pusher, StepOutcome, UnsentFiles,
    UploadState, Uploader, Uploads,
};
pub use receiver::{ReceiveControl, Receiver};
pub use residency::PathResidency;
pub use served_chunks::{ServedChunks, ServedProject};
pub use shared_ids::SharedIds;
pub use sync_deps::{LabelFn, SyncDeps};
pub use watcher::{ChangedFolders, FolderChanges, FolderWatcher};
