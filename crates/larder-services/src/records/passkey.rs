//! The record of a passkey: the public key with which a user logs in. The private key stays on the
//! user's devices.

use super::{Account, RecordChanges, Stored, UnknownFields};
use larder_core::Timestamp;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// A user's passkey. It is only valid while the account lists its ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Passkey {
    /// The ID in URLs, which is the key of the record: 32 hexadecimal digits of the hash of
    /// `credential`.
    pub id: String,
    /// The user that the passkey belongs to.
    pub user: String,
    /// The name that the user gave it.
    pub name: String,
    /// The origin of the page that created the passkey, such as `https://drive.example`. The
    /// passkey only works there.
    pub origin: String,
    /// The credential ID assigned by the authenticator, in base64url.
    pub credential: String,
    /// The public key as a COSE key, in base64url.
    pub(crate) public_key: String,
    /// The COSE algorithm identifier.
    pub(crate) algorithm: i32,
    /// The signature counter of the authenticator at the last use. Many authenticators have no
    /// counter, and always send 0.
    pub(crate) counter: u32,
    /// When it was added.
    #[serde(rename = "made")]
    pub created_at: Timestamp,
    /// The issue time of the last challenge that the passkey signed, or `None` if it has never been
    /// used.
    #[serde(rename = "used")]
    pub last_challenge_at: Option<Timestamp>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl Account {
    /// Adds the removal of all of this account's passkeys to `changes`, which must also write or
    /// remove the account.
    pub(crate) fn remove_passkeys(&mut self, changes: &mut RecordChanges) {
        self.needs_passkey = false;
        for id in self.passkeys.drain(..) {
            changes.remove_unchecked(Passkey::TABLE, id.into_bytes());
        }
    }
}

impl Stored for Passkey {
    const TABLE: RecordTable = RecordTable::Passkeys;

    fn key(&self) -> Vec<u8> {
        self.id.clone().into_bytes()
    }
}
