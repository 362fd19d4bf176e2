//! Transfers: a file on its way from a source to a receiver.
//!
//! [`FileTransfer`] is a pure state machine. The caller passes what happened to [`FileTransfer::handle`], and
//! gets the events for the log of the transfer. [`Parties`] says who may do what, [`TransferMeter`] how often
//! progress is worth a report, and [`Patience`] how long a receiver or a sender waits for a lost server.
//!
//! | state | leaves it |
//! |---|---|
//! | pending | with the first bytes, if there is a source; with the whole file |
//! | in progress | at the end; when its source is lost or sent wrong content |
//! | paused | when it is resumed; with the whole file |
//! | completed, failed, cancelled | never |
//!
//! Each of the first three also ends when it expires, is cancelled, or the receiver gives up.
//!
//! The fetches of a device have the same [`TransferState`], and a [`TransferScope`] and a
//! [`TransferProgress`]. The order of their chunks is decided by [`plan`](crate::plan).
//!
//! See `docs/decisions/0310-receivers-report-what-they-have-verified.md`.

mod file_transfer;
mod meter;
mod parties;
mod patience;
mod terms;

pub use file_transfer::{FileTransfer, TransferEvent, TransferInput, TransferSource};
pub use meter::{TransferMeter, fine_percent_of, percent_of};
pub use parties::Parties;
pub use patience::Patience;
pub use terms::{Amount, TransferProgress, TransferScope, TransferState};
