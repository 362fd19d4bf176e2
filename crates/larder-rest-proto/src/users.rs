//! Users and audit log events.

use crate::RunResult;
use crate::words;
use larder_core::Role;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::time::Duration;
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// A user's server-wide role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerRole {
    /// Manages users, projects and settings.
    Admin,
    /// Can use the projects that they are a member of.
    #[default]
    User,
}

/// Whether a user can log in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccountState {
    /// The user can log in.
    #[default]
    Active,
    /// An admin has disabled the account.
    Disabled,
    /// The account is being deleted. Its name becomes available again once all of its data has been
    /// removed.
    #[serde(rename = "leaving")]
    BeingRemoved,
}

/// A user of the server.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct User {
    /// The user name, which never changes.
    pub name: String,
    /// The name that other people see. It is the user name unless another one was chosen.
    #[serde(default)]
    #[schema(required)]
    pub display_name: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::server_role)]
    pub server_role: ServerRole,
    #[serde(default, deserialize_with = "words::known_role")]
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// The email address.
    pub email: Option<String>,
    /// The maximum total size in bytes of the projects that count against this user's quota, or
    /// null if unlimited.
    pub quota: Option<u64>,
    /// The total size of those projects in bytes.
    pub used: u64,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::state)]
    pub state: AccountState,
    /// The number of devices and app passwords.
    pub tokens: u64,
    /// True if the user needs a code from an authenticator app to log in.
    pub totp: bool,
    /// The number of passkeys.
    pub passkeys: usize,
    /// The number of linked OpenID identities.
    #[serde(default)]
    pub identities: usize,
    /// The version to pass as `if_version`. Omitted from lists and from the response to a create
    /// request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// What a successor has taken over from a user who leaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Handover {
    /// The number of projects.
    pub projects: u64,
    /// The number of share links.
    pub links: u64,
}

/// A user who is being removed.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LeavingUser {
    /// The user's name.
    pub name: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::state)]
    pub state: AccountState,
    /// What the successor has taken over. Null without a successor.
    pub handover: Option<Handover>,
    /// The number of the user's share links that have ended.
    pub ended_links: usize,
    /// The names of the projects in which the user's devices have published files. The server can
    /// no longer fetch the content of those files.
    pub published_in: Vec<String>,
}

/// A request to create a user.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// The user name: letters A-Z, digits and `. _ - @`, at most 64 bytes.
    pub name: String,
    /// The name that other people see, at most 64 characters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
    /// The password, 8 to 1,024 bytes. If omitted, the server generates a password and returns it.
    pub password: Option<String>,
    #[schema(schema_with = words::server_role_or_null)]
    pub server_role: Option<ServerRole>,
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// The email address.
    pub email: Option<String>,
    /// The maximum total size in bytes of the projects that count against this user's quota.
    pub quota: Option<u64>,
}

/// A newly created user.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct AddedUser {
    /// The user.
    #[serde(flatten)]
    pub user: User,
    /// The password, if the server generated it. It is only returned in this response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
}

/// A request to update a user. Omitted fields are left unchanged.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    /// The name that other people see, at most 64 characters. An empty name removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub display_name: Option<String>,
    #[schema(schema_with = words::server_role_or_null)]
    pub server_role: Option<ServerRole>,
    /// The email address. Null removes it.
    #[serde(
        default,
        deserialize_with = "words::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<String>)]
    pub email: Option<Option<String>>,
    /// The maximum total size in bytes of the projects that count against this user's quota. Null
    /// removes the limit.
    #[serde(
        default,
        deserialize_with = "words::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>)]
    pub quota: Option<Option<u64>>,
    /// If true, the user cannot log in.
    pub disabled: Option<bool>,
    /// The new password.
    pub password: Option<String>,
    /// If true, revokes all of the user's devices, app passwords and passkeys, and unlinks their
    /// identity provider accounts. Defaults to true if `password` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revoke_tokens: Option<bool>,
    /// If true, removes the user's authenticator app, so that they can log in after losing it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove_totp: bool,
    /// If true, removes the user's passkeys, so that password logins no longer require one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove_passkeys: bool,
    /// If set, the update is rejected unless the user is at this version.
    pub if_version: Option<u64>,
}

/// The result of a password change.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ChangedPassword {
    /// The number of devices and app passwords that remain valid.
    pub devices: usize,
    /// Everything that can still log in to the account without the new password.
    #[serde(default)]
    pub credentials: Vec<Credential>,
    /// The number of share links that the user has created, which keep working.
    #[serde(default)]
    pub share_links: usize,
}

/// A way to log in to an account without its password.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Credential {
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::credential_kind)]
    pub kind: CredentialKind,
    /// The ID of the token, passkey or linked identity.
    pub id: String,
    /// The name that its creator chose.
    pub name: String,
    /// When it was added.
    #[schema(format = DateTime)]
    pub created_at: String,
}

/// The kind of a [`Credential`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CredentialKind {
    /// The token of a device.
    Device,
    /// An app password.
    #[default]
    App,
    /// A passkey.
    Passkey,
    /// A linked identity at an OpenID provider.
    Identity,
}

/// An audit log event.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// When the event occurred.
    #[schema(format = DateTime)]
    pub time: String,
    /// The request ID, as returned in the `X-Request-Id` response header.
    pub request_id: Option<String>,
    /// The user who performed the action. Special values are `(operator)` for a command on the
    /// server's machine, `(server)` for the server itself, and `(stranger)` for an unauthenticated
    /// client.
    pub actor: String,
    /// The ID of the device, app password or session that the user authenticated with. Null if they
    /// used their password.
    pub token_id: Option<String>,
    /// The client's IP address. Null for a command on the server's machine.
    #[schema(value_type = Option<String>)]
    pub address: Option<IpAddr>,
    /// The client's self-reported name.
    pub client: Option<String>,
    /// The event name, such as `token-made`.
    pub event: String,
    #[serde(default)]
    #[schema(schema_with = outcome, required)]
    pub outcome: String,
    /// Why a login failed, such as `wrong-password`. For a failed scheduled run, see `result`
    /// instead.
    pub reason: Option<String>,
    /// The ID of the affected project.
    pub project: Option<String>,
    /// The affected user, or the ID of the affected device, app password or project.
    pub object: String,
    /// The names of the changed settings, such as `quota`. Empty for other kinds of event.
    pub settings: Vec<String>,
    /// When the change becomes permanent. It can be undone until then. Null for changes that do not
    /// delete files.
    #[schema(format = DateTime)]
    pub purged_at: Option<String>,
    /// The result of a scheduled run. Null for other kinds of event.
    pub result: Option<RunResult>,
    /// The number of earlier events of the same kind and by the same user that this entry also
    /// represents. Once a non-admin user has caused 200 events in an hour, further events no longer
    /// get individual entries.
    #[serde(default)]
    pub others: u64,
}

/// The possible values of an event's `outcome`.
pub const OUTCOMES: [&str; 2] = ["success", "failure"];

fn outcome() -> ObjectBuilder {
    words::one_of(&OUTCOMES)
}

/// How long a login counts as proof that the user is present.
pub const RECENT_LOGIN_WINDOW: Duration = Duration::from_secs(10 * 60);

/// A request to change a user's password.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewPassword {
    /// The new password.
    pub password: String,
    /// If true, also removes the user's devices, app passwords, passkeys and linked identities, all
    /// of which give access to the account without the password.
    #[serde(default)]
    pub revoke_devices: bool,
}
