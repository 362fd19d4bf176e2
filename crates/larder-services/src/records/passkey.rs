//! The record of a passkey: the public key with which a user logs in. The private key stays on the user's
//! devices.

use super::{Account, RecordChanges, Stored, UnknownFields};
use larder_core::Timestamp;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// A passkey of a user. It counts while the account lists its id.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Passkey {
    /// The id in URLs, which is the key of the record: 32 hexadecimal digits of the hash of `credential`.
    pub id: String,
    /// The user whom it logs in.
    pub user: String,
    /// The name that the user gave it.
    pub name: String,
    /// The origin of the page on which it was made, such as `https://drive.example`. It works there only.
    pub origin: String,
    /// The id that its authenticator gave it, in base64url.
    pub credential: String,
    /// The public key as a COSE key, in base64url.
    pub(crate) public_key: String,
    /// The COSE number of its algorithm.
    pub(crate) algorithm: i32,
    /// The signature counter of the authenticator at the last use. Many have none, and send 0.
    pub(crate) counter: u32,
    /// When it was added.
    pub made: Timestamp,
    /// When the server issued the last challenge that it has answered; `None` if it was never used.
    pub used: Option<Timestamp>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl Account {
    /// Removes all passkeys of this account with `changes`, which must write or remove the account, too.
    pub(crate) fn forget_passkeys(&mut self, changes: &mut RecordChanges) {
        self.needs_passkey = false;
        self.passkeys.drain(..).for_each(|id| changes.forget(Passkey::TABLE, id.into_bytes()));
    }
}

impl Stored for Passkey {
    const TABLE: RecordTable = RecordTable::Passkeys;

    fn key(&self) -> Vec<u8> {
        self.id.clone().into_bytes()
    }
}
