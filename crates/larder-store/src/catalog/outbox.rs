//! A drive's view of the changes that its server has not acknowledged yet. `larder-sync` stores and
//! sends them.

use larder_core::{NodeId, Result};

/// The outbox of a device, as its drive sees it.
pub trait Outbox {
    /// Checks that new changes are allowed on this device. Data that applications have already
    /// written can always be committed.
    ///
    /// # Errors
    /// `ReadOnly` if the device's user has read-only access on the server; `Unavailable` until the
    /// server has granted ids for new files.
    fn check_writable(&self) -> Result<()>;

    /// Verifies that the server still has all the changes it has acknowledged. Some will be missing
    /// if the server was restored from an older backup.
    ///
    /// # Errors
    /// `Conflict` if changes may be missing, or if this device still has to do a full
    /// reconciliation.
    fn verify_acknowledged(&self) -> Result<()>;

    /// Returns true if this device has noticed that the server was restored from a backup, and has
    /// not yet queued the files that the server has lost. The cache may hold their only copy.
    fn is_recovering(&self) -> bool;

    /// Returns by how many bytes the entries will grow the project. Negative if they free space.
    fn growth_bytes(&self) -> Result<i64>;

    /// Asks the server for the project's quota usage, and passes it to the drive.
    ///
    /// # Errors
    /// `Unavailable` if the server cannot be reached.
    fn refresh_space(&self) -> Result<()>;

    /// Returns true if an outbox entry affects the node.
    fn is_queued(&self, node: NodeId) -> Result<bool>;

    /// Returns true if a node's last name was removed on the server rather than on this device. In
    /// that case, unsent content must be preserved. A node that this device removed stays removed,
    /// even if a process has it open.
    fn was_removed_on_server(&self, node: NodeId) -> Result<bool>;

    /// Returns true if the server is known to have purged a deleted node.
    fn was_purged_on_server(&self, node: NodeId) -> Result<bool>;

    /// Returns true if the server may lack some of a file's content, because a device hosts it.
    fn is_hosted(&self, file: NodeId) -> Result<bool>;
}
