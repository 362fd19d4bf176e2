//! The behaviour of a drive: reading, writing, committing, history and locks. Every door goes through this
//! crate.
//!
//! There are two views of a drive. [`Drive`] shows committed versions only and serves WebDAV and the API. The
//! live view in [`mount`] also shows unpublished changes of open files and serves one kernel mount. All calls
//! block, so asynchronous callers run them on a blocking thread.
//!
//! A drive hands out services, such as [`Tree`], [`Commits`], [`History`] and [`Quota`]. Each owns its state,
//! and gets its parts when it is made. None of them refers back to the drive.
//!
//! This crate knows neither HTTP nor FUSE: adapters translate for it. It checks locks, privileges and quotas,
//! but not who may open a project, which `larder-team` decides.

pub mod acl;
pub mod actor;
mod cache;
pub mod clock;
mod components;
pub mod conflict;
mod device_rules;
mod drive;
mod events;
pub mod fetch;
mod files_in_use;
mod fragment;
mod history;
mod horizon;
mod keyed_locks;
mod locks;
pub mod maintenance;
mod maintenance_lock;
pub mod mount;
mod names;
pub mod privileges;
mod reach;
mod rechunk;
mod seen_node;
mod unsaved;
mod worker;

pub use actor::{Actor, Door};
pub use cache::CacheCounts;
pub use clock::Clock;
pub use components::{DriveParts, DriveSettings};
pub use device_rules::{DeviceRules, FilteredCatalog, NodePath, Placements, Subtree};
pub use drive::changes::Destination;
pub use drive::commits::Commits;
pub use drive::content::Contents;
pub use drive::copy::{Copier, CopyDepth};
pub use drive::favourites::Favourites;
pub use drive::hashes::{Hashes, store_hash};
pub use drive::held::{FindCopy, HeldContents, HeldStates};
pub use drive::purge::{Purged, Retention};
pub use drive::quota::{NO_QUOTA, Quota, QuotaExcess, SeenBy, SharedQuota, UploadSpace, Usage};
pub use drive::read::FileReader;
pub use drive::rules_update::RulesUpdate;
pub use drive::search::{FoundEntry, FoundPage, Search};
pub use drive::services::{Drive, ProjectSettings};
pub use drive::sorted::{ListStart, Listing, SortBy, SortOrder, SortedPage};
pub use drive::tree::{Tree, retry_on_conflict};
pub use drive::upload::{FileUpload, Published, SealedUpload, WriteTarget, unchanged, unless_awaited};
pub use events::{CommitEvent, Subscribers, Subscription};
pub use fetch::{ChunkSource, Fetch, FileResidency, LocalState, Pinned};
pub use files_in_use::{FilesInUse, WriteMark};
pub use history::{
    DeletedEntry, DeletedPage, DeletionFilter, FoundDeletion, History, Moment, PastPage, RestorePoint,
    Restored, RestoredMany, VersionEntry,
};
pub use horizon::SnapshotPin;
pub use keyed_locks::{KeyedLock, KeyedLocks};
pub use larder_policy::rules::Placement;
pub use locks::{Lock, LockRequest, Locks, OWNER_MAX_BYTES as LOCK_OWNER_MAX_BYTES};
pub use mount::{
    Allocate, FileOffset, Handle, Inode, InodeTarget, Inodes, MakeKind, Mount, NewMode, OpenFlags,
    PartialRead, RenameFlags, Seek, StartedRead, Xattr,
};
pub use reach::{is_in_tree, is_purged, is_within};
pub use seen_node::SeenNode;
pub use unsaved::UnsavedFiles;
pub use worker::{Stoppable, Worker};
