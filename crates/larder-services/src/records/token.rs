//! The records of tokens: of devices, and of app passwords.

use super::{Stored, UnknownFields, random_digits};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::{ProjectNumber, Timestamp};
use larder_messages::{Scopes, TokenKind, TokenUse, time};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Bytes of an id, before they become digits.
const ID_BYTES: usize = 8;
/// Bytes of the secret of a token.
const SECRET_BYTES: usize = 32;
/// Characters of a secret: these bytes in base64url.
const SECRET_LETTERS: usize = 43;

/// A token, without the secret. A device is a token, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The BLAKE3 hash of the secret, which is the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The id in commands and URLs: 16 hexadecimal digits.
    pub id: String,
    /// The name that the user chose.
    pub name: String,
    /// The user for whom it acts.
    pub user: String,
    /// The kind of client that uses it.
    pub kind: TokenKind,
    /// Its scope.
    pub scopes: Scopes,
    /// The only project that it opens; `None` opens all of its user's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<ProjectNumber>,
    /// The time of its creation.
    pub made: Timestamp,
    /// When it ends; `None` if it lasts until it is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl Token {
    /// The index of tokens by user.
    pub(crate) const BY_USER: u8 = 0;
    /// The index of tokens by id.
    pub(crate) const BY_ID: u8 = 1;

    /// Makes an id: 16 hexadecimal digits.
    pub(crate) fn new_id(random: fn(&mut [u8])) -> String {
        random_digits(random, ID_BYTES)
    }

    /// Returns true for text that may be the id of a token.
    pub(crate) fn is_id(text: &str) -> bool {
        text.len() == 2 * ID_BYTES && text.bytes().all(|digit| digit.is_ascii_hexdigit())
    }

    /// Makes a secret. Returns it with the key of its token.
    pub(crate) fn secret(random: fn(&mut [u8])) -> (String, Vec<u8>) {
        let mut secret = [0; SECRET_BYTES];
        random(&mut secret);
        (URL_SAFE_NO_PAD.encode(secret), key(&secret))
    }

    /// Returns the key of the token with this secret, or `None` if no token can have it.
    pub(crate) fn key_of(secret: &str) -> Option<Vec<u8>> {
        bytes_of(secret).map(|secret| key(&secret))
    }
}

/// Returns true if `text` has the form of the secret of a token.
pub fn is_token(text: &str) -> bool {
    bytes_of(text).is_some()
}

fn bytes_of(secret: &str) -> Option<Vec<u8>> {
    if secret.len() != SECRET_LETTERS {
        return None;
    }
    URL_SAFE_NO_PAD.decode(secret).ok().filter(|bytes| bytes.len() == SECRET_BYTES)
}

/// Lookups by this key need not take constant time, because an attacker cannot choose the hash of a guess.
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
        vec![(Self::BY_USER, user.clone().into_bytes()), (Self::BY_ID, id.clone().into_bytes())]
    }

    fn expires(&self) -> Option<Timestamp> {
        self.expires
    }
}

/// The last use of a token. It is a separate record, so that a use does not invalidate the access cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastUse {
    /// The key of the token.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// When it was used, to a minute.
    pub at: Timestamp,
    /// The address of the client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The name of the client, as it introduced itself.
    pub client: String,
}

impl Stored for LastUse {
    const TABLE: RecordTable = RecordTable::Uses;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }
}

impl From<LastUse> for TokenUse {
    fn from(last: LastUse) -> Self {
        let LastUse { at, address, client, .. } = last;
        Self { time: time::rfc3339(at), address, client }
    }
}
