//! Devices and app passwords.

use crate::words;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use utoipa::ToSchema;

/// The kind of client that uses a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenKind {
    /// A device, which mirrors a project.
    Device,
    /// A program that supports only a name and a password: the token is an app password.
    #[default]
    App,
}

/// The scope of a token. Each one includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scopes {
    /// Read.
    #[default]
    Read,
    /// Read and write files.
    Write,
    /// Everything that its user may do with a password, except making tokens and changing the password.
    Admin,
}

/// A device or an app password.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TokenEntry {
    /// 16 hexadecimal digits.
    pub id: String,
    /// The name that the user chose.
    pub name: String,
    /// The user for whom it acts.
    pub user: String,
    /// The kind of client that uses it.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::kind)]
    pub kind: TokenKind,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::scopes)]
    pub scopes: Scopes,
    /// The id of the only project that it opens; null for all of the user's.
    pub project: Option<String>,
    /// When it was created.
    #[schema(format = DateTime)]
    pub made: String,
    /// When it ends; null if it lasts until it is removed.
    #[schema(format = DateTime)]
    pub expires: Option<String>,
    /// The last use; null if there was none.
    pub last_used: Option<TokenUse>,
}

/// The last use of a device, an app password or a session.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TokenUse {
    /// When it was, to a minute.
    #[schema(format = DateTime)]
    pub time: String,
    /// The address of the client.
    #[schema(value_type = Option<String>)]
    pub address: Option<IpAddr>,
    /// The name of the client, as it introduced itself.
    pub client: String,
}

/// An app password to create.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAppPassword {
    /// 1 to 64 bytes without slashes.
    pub name: String,
    /// What it allows.
    #[schema(schema_with = words::scopes)]
    pub scopes: Scopes,
    /// The id or the name of the only project that it opens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// When it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub expires: Option<String>,
}

/// A new app password.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct CreatedAppPassword {
    /// The entry, as in lists.
    #[serde(flatten)]
    pub entry: TokenEntry,
    /// The password. No other answer contains it.
    pub token: String,
}

/// A new name.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenChange {
    /// 1 to 64 bytes without slashes.
    pub name: String,
}

/// A device to register.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDevice {
    /// 1 to 64 bytes without slashes.
    pub name: String,
}

/// A new device.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RegisteredDevice {
    /// 16 hexadecimal digits.
    pub id: String,
    /// The name.
    pub name: String,
    /// The user for whom it acts.
    pub user: String,
    /// The token with which it logs in. No other answer contains it.
    pub token: String,
}
