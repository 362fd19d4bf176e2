//! The record of a session: a browser in which a user is logged in.

use super::{Account, Stored, UnknownFields};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::Timestamp;
use larder_rest_proto::AccountState;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// A browser session. The cookie's secret is not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrowserSession {
    /// The BLAKE3 hash of the secret, which is the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The ID in URLs: 16 hexadecimal digits.
    pub id: String,
    /// The user who is logged in.
    pub user: String,
    /// The [fingerprint](BrowserSession::password_fingerprint) of the user's password. Changing the
    /// password revokes the session.
    #[serde(rename = "password")]
    pub(crate) password_fingerprint: String,
    /// The ID of the linked identity that the user logged in with, if any. Unlinking it revokes the
    /// session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "identity")]
    pub(crate) identity_id: Option<String>,
    /// The ID of the passkey that the user logged in with, if any. Removing it revokes the session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "passkey")]
    pub(crate) passkey_id: Option<String>,
    /// The ID of the device whose commands use the session, if any. The share links that they create
    /// belong to that device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "device")]
    pub(crate) device_id: Option<String>,
    /// True if the session was created from a login link, which does not count as recent
    /// authentication.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_from_link: bool,
    /// When the user logged in.
    #[serde(rename = "made")]
    pub created_at: Timestamp,
    /// When the session expires unless it is used.
    #[serde(rename = "until")]
    pub expires_at: Timestamp,
    /// True if using the session does not extend its lifetime.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_brief")]
    pub(crate) has_fixed_expiry: bool,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl BrowserSession {
    /// The index of sessions by user.
    pub(crate) const BY_USER: u8 = 0;

    /// Returns the CSRF token, which this server's pages send with every request that changes
    /// something. Other sites cannot know it.
    pub fn csrf_token(&self) -> String {
        URL_SAFE_NO_PAD.encode(blake3::derive_key(
            "larder 2026 CSRF tokens of sessions",
            &self.key,
        ))
    }

    /// Returns a fingerprint that changes with the account's password but reveals nothing about it.
    pub(crate) fn password_fingerprint(account: &Account) -> String {
        blake3::hash(account.password_hash.as_bytes()).to_string()
    }

    /// Returns true if the session is valid for the current state of `account`: the user can log
    /// in, the password is unchanged, and the linked identity or passkey that created the session
    /// still exists.
    pub(crate) fn is_valid_for(&self, account: &Account) -> bool {
        let is_linked = |id: &String| account.identities.iter().any(|linked| linked.id == *id);
        self.user == account.name
            && account.state == AccountState::Active
            && self.password_fingerprint == Self::password_fingerprint(account)
            && self.identity_id.as_ref().is_none_or(is_linked)
            && self
                .passkey_id
                .as_ref()
                .is_none_or(|id| account.passkeys.contains(id))
    }
}

impl Stored for BrowserSession {
    const TABLE: RecordTable = RecordTable::Sessions;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        vec![(Self::BY_USER, self.user.clone().into_bytes())]
    }

    fn expires(&self) -> Option<Timestamp> {
        Some(self.expires_at)
    }
}
