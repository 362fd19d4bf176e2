//! A device's local catalog of a server's project, which is kept in agreement with the server. The server's
//! state never replaces what was changed here and is not acknowledged yet.
//!
//! - `catalog` is the [`Mirror`]. `known_entries` says how much of a folder it has, and `single_flight` lets
//!   one caller at a time ask the server for more.
//! - `adoption` has the operations that store the server's state.
//! - `exchange` applies the change feed and sends outbox entries, which `claim` keeps from changing
//!   meanwhile. `ids` has the ids of new nodes, and `own_times` the times that a device sends.
//! - `reconcile` compares everything that the mirror knows with the server; `round` is the progress of that.
//!   `acknowledged` notices that a restored server needs it.
//!
//! [`crate::Pusher`] decides when changes are sent, and [`crate::conflict`] what follows a refusal.
//!
//! See `docs/design/devices.md` and `docs/design/sync.md`.

mod acknowledged;
mod adoption;
mod catalog;
mod claim;
mod exchange;
pub(crate) mod ids;
mod known_entries;
mod own_times;
mod reconcile;
mod round;
mod single_flight;

pub use catalog::{ChangeListener, Mirror};
pub use exchange::PushOutcome;
