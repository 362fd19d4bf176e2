//! The outbox of a device: changes that its server has not acknowledged.

use super::queue::{DeferredNumbers, QueueState, QueuedEntry, ReconcileMarker};
use super::record_keys::{pushing, removals};
use super::{Catalog, RawTable};
use larder_core::{ErrorKind, Name, NodeId, Result, Timestamp};

/// The catalog of a device: it queues local changes until the server has acknowledged them.
pub trait Outbox: Catalog {
    /// Checks that users may change something on this device. What programs have written before can be
    /// committed in any case.
    ///
    /// # Errors
    /// `ReadOnly` if the user of the device may only read at the server; `Unavailable` until the server has
    /// granted ids for new files.
    fn check_writable(&self) -> Result<()> {
        Ok(())
    }

    /// Checks with the server that it still has the changes that it has acknowledged. It lacks some if it was
    /// restored from an older backup.
    ///
    /// # Errors
    /// `Conflict` if it may lack some; errors from the server.
    fn verify_acknowledged(&self) -> Result<()> {
        Ok(())
    }

    /// Returns up to `limit` entries from `number` on.
    fn queued(&self, number: u64, limit: usize) -> Result<Vec<QueuedEntry>>;

    /// Returns the state of the outbox.
    fn queue_state(&self) -> Result<QueueState>;

    /// Returns how many steps in the outbox touch a node, or with `name`, that name in the folder `node`.
    fn queued_times(&self, node: NodeId, name: Option<&Name>) -> Result<u32>;

    /// Returns the server's ctime of a node, if local changes are known to have made it differ from the local
    /// one.
    fn server_ctime(&self, node: NodeId) -> Result<Option<Timestamp>>;

    /// Returns true if an entry touches the node.
    fn is_queued(&self, node: NodeId) -> Result<bool> {
        Ok(self.queued_times(node, None)? > 0)
    }

    /// Returns the numbers, in order, of the entries that were deferred while later ones were sent.
    ///
    /// # Errors
    /// Errors from the index; `Corrupt` for an invalid record.
    fn deferred_numbers(&self) -> Result<Vec<u64>> {
        let record = self.record(RawTable::Pushing, pushing::DEFERRED_NUMBERS)?;
        DeferredNumbers::decode(record.as_deref()).map(|deferred| deferred.0)
    }

    /// Returns the newest moment at which the mirror may have come to differ from the server.
    ///
    /// # Errors
    /// Errors from the index; `Corrupt` for an invalid record.
    fn newest_doubt(&self) -> Result<ReconcileMarker> {
        ReconcileMarker::decode(self.record(RawTable::Pushing, pushing::RECONCILE_MARKER)?.as_deref())
    }

    /// Returns true if a node lost its last name at the server and not on this device. Unsent content must be
    /// kept in that case. A node that this device removed stays removed, even if a process has it open.
    fn is_removed_at_server(&self, node: NodeId) -> Result<bool> {
        if self.record(RawTable::Removals, &node.0.to_be_bytes())?.as_deref() != Some(removals::AT_SERVER) {
            return Ok(false);
        }
        match self.node(node) {
            // A node that got a name at the server again keeps its record until this device removes it.
            Ok(node) => Ok(node.nlink == 0),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}
