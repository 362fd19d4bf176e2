//! Permissions for transfers.

use super::TransferInput;

/// The roles of a caller in a transfer. A caller can have several at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferRoles {
    /// The caller is the user who requested the transfer.
    pub is_requester: bool,
    /// The caller is an owner of the project.
    pub is_owner: bool,
    /// The caller is the device that sends the file.
    pub is_source: bool,
}

impl TransferRoles {
    /// Returns true if the caller may know that the transfer exists.
    pub fn may_see(self) -> bool {
        self.is_requester || self.is_owner || self.is_source
    }

    /// Returns true if the caller may submit `input`.
    pub fn may_submit(self, input: &TransferInput) -> bool {
        match input {
            TransferInput::Pause
            | TransferInput::Resume
            | TransferInput::Cancel
            | TransferInput::Aborted(_) => self.is_requester || self.is_owner,
            // Every role may report on the content: the requester receives and verifies it, the
            // source sends it, and an owner's application may be sending it.
            TransferInput::Arrived(_) | TransferInput::Rejected(_) => {
                self.is_requester || self.is_owner || self.is_source
            }
            // Only the server itself can generate these.
            TransferInput::Online(_) | TransferInput::Offline(_) | TransferInput::Expired => false,
        }
    }
}
