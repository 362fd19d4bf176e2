//! Claimed → rewritten. Resolves conflicts: replaces a change that the server refuses because another client
//! was first. Nothing that was written is lost.
//!
//! - `resolve` replaces a refused entry, and `renamed` its renames; [`ConflictPolicy`] chooses between two
//!   contents, and `records` keeps conflicts.
//! - `place` finds a place for a node that cannot have its own, `local` a name, and `same` its
//!   counterpart at the server. `server_state` is the state that the server returned with the refusal.
//! - `recover` puts nodes without a place into a recovery folder.
//! - `settle` resolves a conflict of which both sides were kept, as the user decides.
//!
//! See `docs/design/sync.md`.

mod local;
mod place;
mod records;
mod recover;
mod renamed;
mod resolve;
mod same;
mod server_state;
mod settle;

pub use larder_policy::conflict::ConflictPolicy;
pub use resolve::{ResolveOptions, RetryStage};
pub use settle::{ConflictPaths, Keep, conflicts_below, resolve_conflict};
