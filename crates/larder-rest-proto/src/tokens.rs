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
    /// An application that only supports a user name and password. The token serves as an app
    /// password.
    #[default]
    App,
}

/// The scope of a token. Each scope includes the preceding ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scopes {
    /// Read-only access.
    #[default]
    Read,
    /// Read and write files.
    Write,
    /// Everything the user can do with their password, except creating tokens and changing the
    /// password.
    Admin,
}

/// A device or an app password.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TokenEntry {
    /// The token ID: a UUID for a device, and otherwise 16 hexadecimal digits.
    pub id: String,
    /// The name that the user chose.
    pub name: String,
    /// The user that the token belongs to.
    pub user: String,
    /// The kind of client that uses the token.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::kind)]
    pub kind: TokenKind,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::scopes)]
    pub scopes: Scopes,
    /// The ID of the project that the token is restricted to, or null for all of the user's
    /// projects.
    pub project: Option<String>,
    /// When the token was created.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// When the token expires. If null, the token is valid until it is revoked.
    #[schema(format = DateTime)]
    pub expires: Option<String>,
    /// The most recent use, or null if the token has never been used.
    pub last_used: Option<TokenUse>,
    /// The number of share links that were made with the token, and end if the caller revokes it.
    #[serde(default)]
    pub links: u64,
    /// True if the device runs a release of Larder that is too old for this server, and cannot
    /// send its changes. Omitted otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_upgrade: bool,
}

/// The most recent use of a device, app password or session.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TokenUse {
    /// The time of use, accurate to a minute.
    #[schema(format = DateTime)]
    pub time: String,
    /// The client's IP address.
    #[schema(value_type = Option<String>)]
    pub address: Option<IpAddr>,
    /// The client's self-reported name.
    pub client: String,
}

/// A request to create an app password.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAppPassword {
    /// A name for the app password: 1 to 64 bytes, without slashes.
    pub name: String,
    /// The access that the app password grants.
    #[schema(schema_with = words::scopes)]
    pub scopes: Scopes,
    /// The ID or name of a project to restrict the app password to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// When the app password expires: an RFC 3339 time, or a duration such as `90d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<String>,
}

/// A newly created app password.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct CreatedAppPassword {
    /// The app password as it appears in lists.
    #[serde(flatten)]
    pub entry: TokenEntry,
    /// The password. It is only returned in this response.
    pub token: String,
}

/// A request to rename a device or app password.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenChange {
    /// The new name: 1 to 64 bytes, without slashes.
    pub name: String,
}

/// A request to register a device.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDevice {
    /// The device name: 1 to 64 bytes, without slashes.
    pub name: String,
}

/// A newly registered device.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RegisteredDevice {
    /// The device ID, which is a UUID.
    pub id: String,
    /// The device name.
    pub name: String,
    /// The user that the device belongs to.
    pub user: String,
    /// The token that the device authenticates with. It is only returned in this response.
    pub token: String,
}

/// The header in which a device that logs in again sends its current token. Source:
/// `crates/larder-device-proto/PROTOCOL.md`.
pub const REPLACES_HEADER: &str = "larder-replaces";
