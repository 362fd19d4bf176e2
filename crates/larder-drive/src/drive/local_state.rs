//! The state of a file on this machine, for tools. Finding it needs neither the network nor the file's
//! content.

use crate::{Drive, LocalState};
use larder_core::{Node, NodeId, Result};

impl Drive {
    /// Returns true if the outbox of this device has changes of the node.
    pub fn is_unsent(&self, id: NodeId) -> Result<bool> {
        self.catalog().outbox().map_or(Ok(false), |outbox| outbox.is_queued(id))
    }

    /// Checks that users may change files here: on a device, the server may let its user only read.
    ///
    /// # Errors
    /// Errors from [`Outbox::check_writable`](larder_store::catalog::Outbox::check_writable).
    pub(crate) fn check_writable(&self) -> Result<()> {
        self.catalog().outbox().map_or(Ok(()), |outbox| outbox.check_writable())
    }

    /// Returns true if a node lost its last name at the server and not on this device.
    pub(crate) fn is_removed_at_server(&self, id: NodeId) -> Result<bool> {
        self.catalog().outbox().map_or(Ok(false), |outbox| outbox.is_removed_at_server(id))
    }

    /// Returns the state of `node` and the percentage of its bytes that are here. 100 means all of them.
    pub fn local_state(&self, node: &Node) -> Result<(LocalState, u64)> {
        if self.unsaved().has(node.id) {
            return Ok((LocalState::NotStored, 100));
        }
        if node.draft {
            return Ok((LocalState::BeingWritten, 100));
        }
        if self.contents().fetch().is_none() {
            return Ok((LocalState::Available, 100));
        }
        let here_bytes = self.contents().residency(node)?.bytes;
        let size_bytes = node.size_bytes();
        let percent = match size_bytes {
            0 => 100,
            _ if !node.is_file() => 100,
            size_bytes => u128::from(here_bytes) * 100 / u128::from(size_bytes),
        };
        let kept = match percent {
            100 if self.is_unsent(node.id)? => LocalState::Pending,
            100 => LocalState::Available,
            _ if here_bytes > 0 => LocalState::Partial,
            _ => LocalState::OnlineOnly,
        };
        Ok((kept, percent as u64))
    }

    /// Returns the names of the devices that have published a file. Those that were removed are left out.
    ///
    /// On a device, this asks the server, which may take some seconds, but only about a file that is not
    /// completely on the device. For other files, and without an answer, the result is empty.
    pub fn held_by(&self, file: &Node) -> Result<Vec<String>> {
        let Some(fetch) = self.fetching() else { return self.held().device_names(file) };
        let is_lacking = matches!(self.local_state(file)?.0, LocalState::Partial | LocalState::OnlineOnly);
        let path = if is_lacking { self.path_of(file.id).ok() } else { None };
        Ok(path.map(|path| fetch.source().held_by(&path)).unwrap_or_default())
    }
}
