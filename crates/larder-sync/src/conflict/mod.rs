//! Conflict resolution: rewrites a change that the server rejected because another client got there
//! first. No written data is lost.
//!
//! - `resolve` rewrites a rejected entry, and `rename` handles its renames. [`ConflictPolicy`]
//!   chooses between two versions of a file, and `records` records conflicts for the user.
//! - `relocate` finds a new location for a node whose intended location is unavailable, `local`
//!   picks a name for it, and `equivalent` finds an equivalent node on the server. `server_state`
//!   holds the state that the server returned with the rejection.
//! - `moved_folder` keeps the contents of a folder that one side moved and the other side deleted.
//! - `restored_elsewhere` makes a copy of a node that both sides have restored to different places.
//! - `accepted` finds the conflicts that cause no rejection.
//! - `recover` moves nodes that have no valid location into a recovery folder, and
//!   `restored_server` finds the files that belong there because the server has lost them.
//! - `settle` applies the user's decision to a conflict in which both sides were kept.
//!
//! See `docs/design/sync.md`.

mod accepted;
mod equivalent;
mod local;
mod moved_folder;
mod records;
mod recover;
mod relocate;
mod rename;
mod resolve;
mod restored_elsewhere;
mod restored_server;
mod server_state;
mod settle;

pub use larder_policy::conflict::ConflictPolicy;
pub use resolve::{ResolveOptions, RetryStage};
pub(crate) use restored_server::recover_lost_files;
pub use settle::{ConflictPaths, Keep, conflicts_below, resolve_conflict};
pub(crate) use settle::{not_two_files_error, only_conflict};
