//! The record of a session: a browser in which a user is logged in.

use super::{Account, Stored, UnknownFields};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::Timestamp;
use larder_messages::AccountState;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// A browser in which a user is logged in, without the secret of its cookie.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrowserSession {
    /// The BLAKE3 hash of the secret, which is the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The id in URLs: 16 hexadecimal digits.
    pub id: String,
    /// The user who is logged in.
    pub user: String,
    /// The [mark](BrowserSession::password_of) of the user's password. Another password ends the session.
    pub(crate) password: String,
    /// The id of the linked identity with which the user logged in; `None` for the password. The session ends
    /// with the link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<String>,
    /// The same for a passkey.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) passkey: Option<String>,
    /// True if it began with a log-in link, which does not show that the user is there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_from_link: bool,
    /// When the user logged in.
    pub made: Timestamp,
    /// When it ends unless it is used.
    pub until: Timestamp,
    /// True if it ends then even if it is used.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_brief: bool,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl BrowserSession {
    /// The index of sessions by user.
    pub(crate) const BY_USER: u8 = 0;

    /// Returns the CSRF token, which pages of this server send with each change. Other sites cannot know it.
    pub fn csrf_token(&self) -> String {
        URL_SAFE_NO_PAD.encode(blake3::derive_key("larder 2026 CSRF tokens of sessions", &self.key))
    }

    /// Returns a mark that changes with the password of an account, and reveals nothing about it.
    pub(crate) fn password_of(account: &Account) -> String {
        blake3::hash(account.hash.as_bytes()).to_string()
    }

    /// Returns true while the user of `account`, as it is now, may use the session: the user can log in, and
    /// still has the password, and the linked identity or the passkey with which it began.
    pub(crate) fn belongs_to(&self, account: &Account) -> bool {
        let is_linked = |id: &String| account.identities.iter().any(|linked| linked.id == *id);
        self.user == account.name
            && account.state == AccountState::Active
            && self.password == Self::password_of(account)
            && self.identity.as_ref().is_none_or(is_linked)
            && self.passkey.as_ref().is_none_or(|id| account.passkeys.contains(id))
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
        Some(self.until)
    }
}
