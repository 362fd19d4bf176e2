//! The file system logic of Larder: reading and writing files, commits, history, locks and quotas.
//! Every frontend (FUSE, WebDAV and the REST API) is built on this crate.
//!
//! A project's files can be accessed in two ways:
//!
//! - [`Drive`] sees only committed versions, and backs WebDAV and the API. Start reading here.
//! - [`Mount`] adds the uncommitted changes of open files, and backs one kernel mount. See
//!   [`mount`].
//!
//! A drive is opened over a chunk store and a catalog ([`DriveDeps`]), and exposes services such as
//! [`Tree`], [`Commits`], [`History`] and [`Quota`]. Each service owns its state and receives its
//! dependencies on construction, so none refers back to the drive. Every change is made on behalf
//! of an [`Actor`]. On a device, [`Fetcher`] downloads missing chunks on demand.
//!
//! The API is blocking, so async callers should use a blocking thread pool. This crate has no
//! knowledge of HTTP or FUSE. It enforces locks, privileges and quotas, while `larder-services`
//! decides who may open a project.
//!
//! # Example
//! ```rust
//! use larder_core::{DrivePath, Name, NodeId, Result};
//! use larder_drive::{Actor, Frontend, Drive, WriteTarget};
//! use std::sync::Arc;
//!
//! fn write_and_read(drive: &Arc<Drive>) -> Result<()> {
//!     let actor = Actor::new(Frontend::Api, 1000, 1000, "anna");
//!     let name = Name::new("notes.txt")?;
//!     let target = WriteTarget { parent: NodeId::ROOT, name, expect: Vec::new(), mtime: None, mode: 0o644 };
//!
//!     let mut upload = drive.upload();
//!     upload.write(b"hello")?;
//!     upload.finish(&actor, target)?;
//!
//!     let node = drive.resolve(&DrivePath::parse("/notes.txt")?)?;
//!     assert_eq!(drive.reader(&node)?.read(0, usize::MAX)?, "hello");
//!     Ok(())
//! }
//! ```

pub mod acl;
pub mod actor;
pub mod backpressure;
mod cache;
pub mod clock;
mod components;
pub mod conflict;
pub mod database;
pub mod desktop_trash;
mod device_rules;
mod drive;
mod events;
pub mod fetch;
mod files_in_use;
mod fragment;
#[cfg(fuzzing)]
pub mod fuzzing;
pub mod git;
mod history;
mod horizon;
mod indexing;
mod keyed_locks;
mod locks;
pub mod maintenance;
mod maintenance_lock;
pub mod mount;
mod names;
pub mod privileges;
mod project_move;
mod reachability;
mod rechunk;
mod removed_names;
mod runs;
mod unsaved;
mod worker;

pub use actor::{Actor, Frontend};
pub use cache::CacheCounts;
pub use clock::Clock;
pub use components::{DriveDeps, DriveSettings};
pub use device_rules::{
    DeviceRules, FilteredCatalog, MoveMethod, MovedPath, NodePath, Placements, StoredRules,
    Subtree, removal_time, unmoved_rules, was_carried,
};
pub use drive::changes::Destination;
pub use drive::commits::{Commits, ForwardingProbe, RestoreHook, ReturningFile};
pub use drive::content::Contents;
pub use drive::copy::{Copier, CopyDepth};
pub use drive::favorites::Favorites;
pub use drive::file_changes::{FileChanges, FileObserver};
pub use drive::folder_size::FolderSize;
pub use drive::hashes::{Hashes, store_hash_op};
pub use drive::hidden_files::HiddenFiles;
pub use drive::hosted::{AvailabilityEstimator, ChunkFinder, HostedContents};
pub use drive::losses::{LossObserver, Losses};
pub use drive::media::months::{Month, MonthCounts};
pub use drive::media::timeline::{DatedFiles, Timeline};
pub use drive::media::{Media, MediaInfo, is_media_name};
pub use drive::opened::OpenedFiles;
pub use drive::purge::{Purged, Retention};
pub use drive::quota::{
    Audience, NO_QUOTA, Quota, QuotaExcess, SharedQuota, UploadReservation, Usage,
};
pub use drive::read::FileReader;
pub use drive::rules_update::RulesUpdate;
pub use drive::search::{Search, SearchHit, SearchPage};
pub use drive::services::{Drive, FetchMeter, ProjectSettings};
pub use drive::sorted::{ListStart, Listing, SortBy, SortOrder, SortedPage};
pub use drive::tree::{Tree, retry_on_conflict};
pub use drive::upload::{
    FileUpload, FinalizedUpload, Published, WriteTarget, check_overwrite, expect_unchanged,
    preconditions_if_disconnected,
};
pub use events::{CommitEvent, Subscribers, Subscription};
pub use fetch::{ChunkSource, Fetcher, FileResidency, LocalState, PinOutcome};
pub use files_in_use::{FilesInUse, WriteGuard};
pub use history::{
    BulkRestore, ChangeFilter, DeletedEntry, DeletedPage, DeletionMatch, HasLink, History,
    IGNORED_XATTR, Moment, PastPage, Problem, Problems, RestorePoint, Restored, Thinning,
    UndoAction, UndoReport, UndoneChange, VersionEntry, is_temporary_name, sign_ignored_mark,
};
pub use horizon::SnapshotPin;
pub use keyed_locks::{KeyedLock, KeyedLocks};
pub use larder_policy::selective_sync::Placement;
pub use locks::{Lock, LockRequest, Locks, MAX_LOCK_OWNER_BYTES};
pub use mount::{
    Allocate, FileOffset, Handle, Inode, InodeTarget, Inodes, MakeKind, Mount, MountGroup, NewMode,
    OpenFlags, PartialRead, RenameFlags, Renamed, Seek, StartedRead, TOP_FOLDER, Xattr,
    has_autosaves,
};
pub use names::{is_clutter, is_trash_name};
pub use project_move::{
    ConfirmedMove, HistoryCounts, HistoryMove, MoveEnd, MoveEvidence, MoveRequest, MoveRoute,
    MoveTarget, Moved, MovedFiles, PreparedMove, ProjectMove, RecognizedFile, Reversal,
    adopt_returned, are_counterparts, is_history_left, left_histories,
};
pub use reachability::{is_in_tree, is_purged, is_within};
pub use runs::RunWriter;
pub use unsaved::UnsavedFiles;
pub use worker::{Stoppable, Worker};
