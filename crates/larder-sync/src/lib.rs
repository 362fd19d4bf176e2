//! The device side of a drive whose files are at a server: keeps both in agreement.
//!
//! - [`Mirror`] is the catalog of the drive: a local copy of the server's, with an
//!   [`outbox`] of local changes.
//! - [`FeedFollower`] applies the server's changes, and [`Pusher`] sends those of the device.
//! - [`conflict`] resolves conflicts when the server refuses changes.
//! - [`Pinner`] fetches pinned files, and [`Evictor`] drops chunks when the cache is full.
//! - [`Publication`] shows a local folder in a project, while its content stays on the device.
//! - [`GivenChunks`] are those that the device gives to its peers.
//! - [`PathResidency`] says how much of a path is on the device.
//! - [`Download`] completes ordinary files, and [`folder`] synchronises ordinary folders, without a mirror.
//!   [`FolderWatcher`] reports changes in them.
//! - [`PartFile`] holds a file or folder that is being received, until it is complete.
//!
//! The drive itself ([`larder_drive`]) decides how files behave and fetches chunks for readers. This crate
//! talks to a server through [`larder_protocol::Origin`] only.

#![warn(unreachable_pub)]

mod chunks;
pub mod conflict;
mod crawler;
mod cutter;
mod download;
pub mod evictor;
pub mod folder;
mod follower;
mod given;
pub mod mirror;
pub mod outbox;
mod parallel;
mod part_file;
mod pinner;
mod publish;
mod push;
mod residency;
mod shared_ids;
mod sync_parts;
mod watcher;

pub use conflict::{ConflictPolicy, ResolveOptions, RetryStage};
pub use download::Download;
pub use evictor::Evictor;
pub use follower::{FeedFollower, catch_up};
pub use given::GivenChunks;
pub use mirror::{Mirror, PushOutcome};
pub use parallel::on_threads;
pub use part_file::{PartFile, supports_syncfs};
pub use pinner::Pinner;
pub use publish::{Publication, PublishSettings, PublishStatus};
pub use push::{ConflictSettings, Label, PushStatus, Pusher, StepOutcome, UnsentFiles, Uploader};
pub use residency::PathResidency;
pub use shared_ids::SharedIds;
pub use sync_parts::SyncParts;
pub use watcher::{ChangedFolders, FolderChanges, FolderWatcher};
