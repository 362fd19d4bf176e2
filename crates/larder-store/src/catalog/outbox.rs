//! What a drive has to know about the changes that its server has not acknowledged. `larder-sync` stores and
//! sends them.

use larder_core::{NodeId, Result};

/// The outbox of a device, as its drive sees it.
pub trait Outbox {
    /// Checks that users may change something on this device. What programs have written before can be
    /// committed in any case.
    ///
    /// # Errors
    /// `ReadOnly` if the user of the device may only read at the server; `Unavailable` until the server has
    /// granted ids for new files.
    fn check_writable(&self) -> Result<()>;

    /// Checks with the server that it still has the changes that it has acknowledged. It lacks some if it was
    /// restored from an older backup.
    ///
    /// # Errors
    /// `Conflict` if it may lack some, or if this device has yet to compare everything.
    fn verify_acknowledged(&self) -> Result<()>;

    /// Returns true if an entry touches the node.
    fn is_queued(&self, node: NodeId) -> Result<bool>;

    /// Returns true if a node lost its last name at the server and not on this device. Unsent content must be
    /// kept in that case. A node that this device removed stays removed, even if a process has it open.
    fn is_removed_at_server(&self, node: NodeId) -> Result<bool>;
}
