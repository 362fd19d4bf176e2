//! A device's local catalog of a server's project, which is kept in agreement with the server. The server's
//! state never replaces what was changed here and is not acknowledged yet.
//!
//! - `catalog` is the [`Mirror`], with the one function that stores the server's state, an `Update` of
//!   `adoption`. `single_flight` lets one caller at a time ask the server about a folder.
//! - `exchange` applies the change feed and sends outbox entries, which `claim` keeps from changing
//!   meanwhile. `ids` has the ids of new nodes, and `own_times` the times that a device sends.
//! - `reconcile` compares everything that the mirror knows with the server; `round` is the progress of that.
//!   `acknowledged` notices that a restored server needs it.
//!
//! [`crate::outbox`] has what happens within a commit. [`crate::Pusher`] decides when changes are sent, and
//! [`crate::conflict`] what follows a refusal.
//!
//! See `docs/design/devices.md` and `docs/design/sync.md`.

mod acknowledged;
mod adoption;
mod catalog;
mod claim;
mod exchange;
pub(crate) mod ids;
mod own_times;
mod reconcile;
mod round;
mod single_flight;

pub use catalog::Mirror;
pub use exchange::PushOutcome;
