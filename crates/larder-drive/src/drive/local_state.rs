//! The state of a file on this machine, for tools. Finding it needs neither the network nor the file's
//! content.

use crate::Drive;
use larder_core::{Node, NodeId, Result};

/// The state of a file on this machine: the part that is here, and whether its changes are stored and sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalState {
    /// A draft: created and never committed.
    BeingWritten,
    /// Written bytes could not be stored. They are lost when the mount ends.
    NotStored,
    /// All of it is here, and the server does not have its latest change yet.
    Pending,
    /// All of it is here.
    Available,
    /// Some of it is here.
    Partial,
    /// None of it is here.
    OnlineOnly,
}

impl LocalState {
    /// Returns the word that tools read. These words are a stable interface.
    pub fn word(self) -> &'static str {
        match self {
            LocalState::BeingWritten => "being written",
            LocalState::NotStored => "not stored",
            LocalState::Pending => "pending",
            LocalState::Available => "available",
            LocalState::Partial => "partial",
            LocalState::OnlineOnly => "online-only",
        }
    }
}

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
        if self.fetch.get().is_none() {
            return Ok((LocalState::Available, 100));
        }
        let here_bytes = self.residency(node)?.bytes;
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
}
