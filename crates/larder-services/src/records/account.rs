//! The record of a user. A commit that adds the user to a project writes it, too, so that two projects never
//! get the same name for this user.

use super::{Stored, UnknownFields};
use larder_core::Timestamp;
use larder_messages::{AccountState, ServerRole};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// The second factor of a user. It has no `Debug`, so that no log contains them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecondFactor {
    /// The secret that the authenticator app shares, in Base32.
    pub(crate) secret: String,
    /// The BLAKE3 hashes of the recovery codes that were not used, in hexadecimal.
    pub(crate) recovery: Vec<String>,
    /// False until the first code was sent, which shows that the app has the secret.
    pub(crate) is_on: bool,
}

/// An identity at an OpenID provider with which a user can log in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkedIdentity {
    /// The id of the link, in URLs: 16 hexadecimal digits.
    pub id: String,
    /// The URL of the provider.
    pub issuer: String,
    /// The subject identifier (`sub`) of the person: stable, and unique at the provider.
    pub subject: String,
    /// The display name of the person at the provider.
    pub label: String,
    /// When it was linked.
    pub made: Timestamp,
}

/// A user of the server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The name, which is the key of the record.
    pub name: String,
    /// The role on the whole server.
    pub server_role: ServerRole,
    /// The argon2 hash of the password, in the PHC format.
    pub hash: String,
    /// The e-mail address. Each belongs to one account at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// The server has generated the password, and the user has not changed it yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_first_password: bool,
    /// The quota in bytes for all projects that the user pays for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// Whether the user can log in.
    pub state: AccountState,
    /// The second factor of a log-in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) second_factor: Option<SecondFactor>,
    /// The ids of the passkeys with which the user can log in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub passkeys: Vec<String>,
    /// The password needs a passkey beside it, or a code if the user has an authenticator app.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_passkey: bool,
    /// The identities with which the user can log in. Each belongs to one account at most.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub identities: Vec<LinkedIdentity>,
    /// An identity was unlinked, so an equal e-mail address links none until the user has linked one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_unlinked: bool,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl Account {
    /// The index of accounts by e-mail address.
    pub(crate) const BY_EMAIL: u8 = 0;
    /// The index of accounts by linked identity.
    pub(crate) const BY_IDENTITY: u8 = 1;

    /// Returns the key of an account in the index by e-mail address.
    pub(crate) fn email_key(email: &str) -> Vec<u8> {
        email.to_ascii_lowercase().into_bytes()
    }

    /// Returns the key of an account in the index by linked identity. It is a hash, because both texts
    /// together may be longer than a key.
    pub(crate) fn identity_key(issuer: &str, subject: &str) -> Vec<u8> {
        blake3::hash(&[issuer.as_bytes(), &[0], subject.as_bytes()].concat()).as_bytes().to_vec()
    }

    /// Returns true for an admin who can log in.
    pub(crate) fn is_active_admin(&self) -> bool {
        self.server_role == ServerRole::Admin && self.state == AccountState::Active
    }

    /// Unlinks the identities for which `is_meant` returns true.
    pub(crate) fn unlink(&mut self, is_meant: impl Fn(&LinkedIdentity) -> bool) {
        self.was_unlinked |= self.identities.iter().any(&is_meant);
        self.identities.retain(|linked| !is_meant(linked));
    }

    /// Returns true if the user needs a code or a passkey beside the password.
    pub fn has_second_factor(&self) -> bool {
        self.has_totp() || self.needs_passkey
    }

    /// Returns true if the user has turned on the codes of an authenticator app.
    pub fn has_totp(&self) -> bool {
        self.second_factor.as_ref().is_some_and(|factor| factor.is_on)
    }
}

/// Leaves out the hash, so that no log contains it.
impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, server_role, state, .. } = self;
        f.debug_struct("Account")
            .field("name", name)
            .field("server_role", server_role)
            .field("state", state)
            .finish_non_exhaustive()
    }
}

impl Stored for Account {
    const TABLE: RecordTable = RecordTable::Accounts;

    fn key(&self) -> Vec<u8> {
        self.name.clone().into_bytes()
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let email = self.email.iter().map(|email| (Self::BY_EMAIL, Self::email_key(email)));
        let key_of = |linked: &LinkedIdentity| Self::identity_key(&linked.issuer, &linked.subject);
        let identities = self.identities.iter().map(|linked| (Self::BY_IDENTITY, key_of(linked)));
        email.chain(identities).collect()
    }
}
