//! A device's local replica of a project's catalog. Server state never overwrites local changes
//! that have not been acknowledged yet.
//!
//! - `catalog` defines [`Mirror`], including the single function that stores server state (a
//!   `ServerUpdate`, from `update`). `single_flight` deduplicates concurrent requests about a
//!   folder. `subtrees` loads many folders with one request.
//! - `exchange` applies the change feed and pushes outbox entries, which `claim` freezes while they
//!   are in flight. `ids` allocates node ids, and `sent_times` supplies the timestamps that a
//!   device sends. `hold` keeps the changes of a revoked device from being sent.
//! - `withdrawals` keeps the outbox of a published folder from revealing ignored items.
//! - `refresh` fetches what a conflict has touched, or what local changes have hidden.
//! - `reconcile` compares the entire mirror with the server, and `reconcile_progress` tracks its
//!   progress. `acknowledged` detects when a restored server makes that necessary.
//! - `databases` updates a database and its journals together, once they are no longer in use.
//! - `moves` moves files to another project, or holds their deletion until their copies are sent.
//! - `purged` finds out which deleted nodes the server has purged.
//!
//! [`crate::outbox`] implements what happens inside a commit. [`crate::Pusher`] decides when
//! changes are sent, and [`crate::conflict`] handles rejections.
//!
//! See `docs/design/devices.md` and `docs/design/sync.md`.

mod acknowledged;
mod catalog;
mod claim;
mod databases;
mod exchange;
mod hold;
pub(crate) mod ids;
mod moves;
mod purged;
mod reconcile;
mod reconcile_progress;
mod refresh;
mod sent_times;
mod single_flight;
mod subtrees;
mod update;
mod withdrawals;

pub(crate) use acknowledged::is_same_session;
pub(crate) use catalog::Standstill;
pub use catalog::{CopyTarget, HeldDeletions, Mirror, Siblings};
pub(crate) use exchange::HELD_REASON;
pub use exchange::MirrorPush;
pub(crate) use reconcile::none_if_gone;
