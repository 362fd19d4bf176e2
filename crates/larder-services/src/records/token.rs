//! Token records, for devices and app passwords.

use super::{Stored, UnknownFields, random_hex};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::{ProjectNumber, Timestamp};
use larder_rest_proto::{Scopes, TokenKind, TokenUse, time};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The length of an ID before hex encoding.
const ID_BYTES: usize = 8;
/// The length of a token's secret.
const SECRET_BYTES: usize = 32;
/// The length of a secret in base64url.
const SECRET_CHARS: usize = 43;

/// A token, without its secret. Each device and each app password is represented by a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The BLAKE3 hash of the secret, which is the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The ID in commands and URLs: a UUID for a device, and otherwise 16 hexadecimal digits.
    pub id: String,
    /// The name that the user chose.
    pub name: String,
    /// The user that the token belongs to.
    pub user: String,
    /// The kind of client that uses it.
    pub kind: TokenKind,
    /// The token's scope.
    pub scopes: Scopes,
    /// True for an app that the user has approved in a browser. Without the `admin` scope, it may
    /// still create share links, which end when the token is revoked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_share: bool,
    /// The project that the token is restricted to, or `None` for all of the user's projects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "only")]
    pub only_project: Option<ProjectNumber>,
    /// When the token was created.
    #[serde(rename = "made")]
    pub created_at: Timestamp,
    /// When the token expires, or `None` if it is valid until revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl Token {
    /// The index of tokens by user.
    pub(crate) const BY_USER: u8 = 0;
    /// The index of tokens by ID.
    pub(crate) const BY_ID: u8 = 1;

    /// Makes an ID: 16 hexadecimal digits.
    pub(crate) fn new_id(random: fn(&mut [u8])) -> String {
        random_hex(random, ID_BYTES)
    }

    /// Generates a secret. Returns the secret and the corresponding record key.
    pub(crate) fn generate_secret(random: fn(&mut [u8])) -> (String, Vec<u8>) {
        let mut secret = [0; SECRET_BYTES];
        random(&mut secret);
        (URL_SAFE_NO_PAD.encode(secret), key(&secret))
    }

    /// Returns the key of the token with this secret, or `None` if the secret is malformed.
    pub(crate) fn key_for_secret(secret: &str) -> Option<Vec<u8>> {
        decode_secret(secret).map(|secret| key(&secret))
    }
}

/// Returns true if `text` has the form of the secret of a token.
pub fn looks_like_token(text: &str) -> bool {
    decode_secret(text).is_some()
}

fn decode_secret(secret: &str) -> Option<Vec<u8>> {
    if secret.len() != SECRET_CHARS {
        return None;
    }
    URL_SAFE_NO_PAD
        .decode(secret)
        .ok()
        .filter(|bytes| bytes.len() == SECRET_BYTES)
}

/// Returns the record key for a secret. Lookups by this key need not take constant time, because an
/// attacker cannot choose the hash of a guess.
fn key(secret: &[u8]) -> Vec<u8> {
    blake3::hash(secret).as_bytes().to_vec()
}

impl Stored for Token {
    const TABLE: RecordTable = RecordTable::Tokens;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let Self { user, id, .. } = self;
        vec![
            (Self::BY_USER, user.clone().into_bytes()),
            (Self::BY_ID, id.clone().into_bytes()),
        ]
    }

    fn expires(&self) -> Option<Timestamp> {
        self.expires
    }
}

/// The last use of a token. It is a separate record, so that a use does not invalidate the access
/// cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastUse {
    /// The key of the token.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// When the token was used, accurate to a minute.
    pub at: Timestamp,
    /// The client's IP address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The client's self-reported name.
    pub client: String,
}

/// A use that is only in memory so far.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct UnstoredUse {
    pub last_use: LastUse,
    /// When the session expires unless it is used again; `None` for a token.
    pub session_expiry: Option<Timestamp>,
}

impl Stored for LastUse {
    const TABLE: RecordTable = RecordTable::LastUses;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }
}

impl From<LastUse> for TokenUse {
    fn from(last: LastUse) -> Self {
        let LastUse {
            at,
            address,
            client,
            ..
        } = last;
        Self {
            time: time::rfc3339(at),
            address,
            client,
        }
    }
}
