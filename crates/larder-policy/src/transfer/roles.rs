//! Permissions for transfers.

use super::TransferInput;

/// The roles of a caller in a transfer. A caller can have several at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parties {
    /// The user who requested it.
    pub is_requester: bool,
    /// An owner of the project.
    pub is_owner: bool,
    /// The device that sends the file.
    pub is_source: bool,
}

impl Parties {
    /// Returns true if the caller may know that there is such a transfer.
    pub fn may_see(self) -> bool {
        self.is_requester || self.is_owner || self.is_source
    }

    /// Returns true if a request of the caller may cause `input`. Progress is reported by the receiver, which
    /// has verified the content, by the source, or by an owner, whose program may send the file.
    pub fn may(self, input: &TransferInput) -> bool {
        match input {
            TransferInput::Pause
            | TransferInput::Resume
            | TransferInput::Cancel
            | TransferInput::GivenUp(_) => self.is_requester || self.is_owner,
            TransferInput::Arrived(_) | TransferInput::Rejected(_) => self.may_see(),
            // Only the server itself knows.
            TransferInput::Online(_) | TransferInput::Offline(_) | TransferInput::Expired => false,
        }
    }
}
