//! File transfers from a source to a receiver.
//!
//! [`FileTransfer`] is a pure state machine: the caller passes inputs to [`FileTransfer::handle`]
//! and gets back events for the transfer's log. [`TransferRoles`] checks permissions,
//! [`TransferMeter`] limits the rate of progress reports, and [`RetryDeadline`] decides how long a
//! receiver or sender waits for an unreachable server.
//!
//! | state | exited when |
//! |---|---|
//! | pending | the first bytes arrive and there is a source, or the whole file arrives |
//! | in progress | the whole file arrives, or the source is lost or sends corrupt content |
//! | paused | the transfer is resumed, or the whole file arrives |
//! | completed, failed, canceled | never |
//!
//! The first three states are also exited if the transfer expires or is canceled, or if the
//! receiver gives up.
//!
//! A device's fetches use the same [`TransferState`], together with a [`TransferScope`] and a
//! [`TransferProgress`]. The order of their chunks is decided by [`plan`](crate::plan).
//!
//! Progress is what the receiver has verified. Counting sent bytes would miss the chunks that it
//! already had, and include those that were lost or corrupt.

mod deadline;
mod file_transfer;
mod meter;
mod roles;
mod types;

pub use deadline::RetryDeadline;
pub use file_transfer::{FileTransfer, TransferEvent, TransferInput, TransferSource};
pub use meter::{TransferMeter, percent_of, precise_percent_of};
pub use roles::TransferRoles;
pub use types::{Amount, TransferProgress, TransferScope, TransferState};
