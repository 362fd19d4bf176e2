//! Plans a two-way sync between an ordinary local folder and a folder on the server.
//!
//! Planning is a three-way comparison of the local state, the server's state and the last common
//! state. Each path that differs is a [`Row`]. First, [`files_to_read`] lists the files whose
//! content must be read. Then [`detect_renames()`] detects moved items, and [`plan()`] handles
//! everything else. The caller executes each [`SyncAction`], records its result as the new common
//! state, and rescans both sides until no actions remain. A run can therefore be interrupted at any
//! point.
//!
//! [`MaxDelete`] guards against mass deletion. [`LocalAliases`] resolves name collisions on
//! case-insensitive or normalizing file systems. [`FolderTimes`] are handled separately, because
//! every change inside a folder also changes its mtime.
//!
//! No decision depends on the wall clock. File mtimes are treated as data, and only
//! [`ConflictPolicy::KeepNewest`](crate::conflict::ConflictPolicy::KeepNewest) orders them. Folder
//! mtimes only determine which mtime both sides end up with.

mod aliases;
mod attributes;
mod folder_times;
mod max_delete;
pub mod path;
mod plan;
mod renames;
mod row;
mod simulation;

pub use aliases::{LocalAliases, RealNames, alias_candidates};
pub use folder_times::FolderTimes;
pub use max_delete::{ItemCounts, MaxDelete};
pub use path::TreePath;
pub use plan::{Options, SyncAction, SyncPlan, conflict_copy_path, plan};
pub use renames::{detect_renames, files_to_read};
pub use row::{
    Attributes, ChangeToken, CommonState, Item, ItemContent, ItemId, LocalMark, Row, Rows,
    SideState,
};
pub use simulation::Simulation;
