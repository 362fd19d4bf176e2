//! Users, and the events of the audit log.

use crate::RunResult;
use crate::words;
use larder_core::Role;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The role of a user on the whole server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerRole {
    /// Manages users, projects and settings.
    Admin,
    /// Uses the projects that have this user as a member.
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
    /// The account is being removed. Its name becomes free when all of its data is removed.
    Leaving,
}

/// A user of the server.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct User {
    /// The name, which never changes.
    pub name: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::server_role)]
    pub server_role: ServerRole,
    #[serde(default, deserialize_with = "words::known_role")]
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// The e-mail address.
    pub email: Option<String>,
    /// The most bytes in the projects that the user pays for; null without a limit.
    pub quota: Option<u64>,
    /// The bytes in these projects.
    pub used: u64,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::state)]
    pub state: AccountState,
    /// The number of devices and app passwords.
    pub tokens: u64,
    /// True if the user needs a code of an authenticator app to log in.
    pub totp: bool,
    /// The number of passkeys.
    pub passkeys: usize,
    /// The version, for `if_version`. Lists and answers to a creation lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// A user to add.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// Letters, digits and `. _ - @`, at most 64 bytes.
    pub name: String,
    /// 8 to 1,024 bytes. Without it, the server generates one and returns it.
    pub password: Option<String>,
    #[schema(schema_with = words::server_role_or_null)]
    pub server_role: Option<ServerRole>,
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// The e-mail address.
    pub email: Option<String>,
    /// The most bytes in the projects that the user pays for.
    pub quota: Option<u64>,
}

/// A user who was added.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct AddedUser {
    /// The user.
    #[serde(flatten)]
    pub user: User,
    /// The password, if the server generated it. No other answer contains it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
}

/// Changes of a user. Absent fields stay as they are.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserChange {
    #[schema(schema_with = words::server_role_or_null)]
    pub server_role: Option<ServerRole>,
    /// The e-mail address; null removes it.
    #[serde(default, deserialize_with = "words::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub email: Option<Option<String>>,
    /// The most bytes in the projects that the user pays for; null removes the limit.
    #[serde(default, deserialize_with = "words::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub quota: Option<Option<u64>>,
    /// True if the user cannot log in.
    pub disabled: Option<bool>,
    /// A new password.
    pub password: Option<String>,
    /// True to remove all devices, app passwords and passkeys, and the links to accounts at a provider.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub end_tokens: bool,
    /// True to let the user log in without an authenticator app that was lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub end_totp: bool,
    /// True to remove the passkeys of the user, whose password then needs none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub end_passkeys: bool,
    /// Refuse the change if the user has another version.
    pub if_version: Option<u64>,
}

/// The result of a change of the password.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ChangedPassword {
    /// How many devices and app passwords can still log in.
    pub devices: usize,
}

/// An event of the audit log.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// When it happened.
    #[schema(format = DateTime)]
    pub time: String,
    /// The id of the request, which its answer has in the header `X-Request-Id`.
    pub request_id: Option<String>,
    /// The user who did it, `(operator)` for a command on the server's machine, `(server)` for the server
    /// itself, or `(stranger)` for a client that is not logged in.
    pub actor: String,
    /// The id of the device, the app password or the session with which the user was logged in; null for the
    /// password.
    pub token_id: Option<String>,
    /// The address of the client; null for a command on the server's machine.
    #[schema(value_type = Option<String>)]
    pub address: Option<IpAddr>,
    /// The name of the client, as it introduced itself.
    pub client: Option<String>,
    /// The name of the event, such as `token-made`.
    pub event: String,
    #[serde(default)]
    #[schema(schema_with = outcome, required)]
    pub outcome: String,
    /// Why a log-in has failed, such as `wrong-password`. A scheduled run that has failed has it in `result`.
    pub reason: Option<String>,
    /// The id of the project that it is about.
    pub project: Option<String>,
    /// The user, or the id of the device, app password or project, that it is about.
    pub object: String,
    /// The names of the settings that were changed, such as `quota`; empty for other events.
    pub settings: Vec<String>,
    /// When the change becomes permanent. Until then, it can be undone. Null for changes that delete no
    /// files.
    #[schema(format = DateTime)]
    pub purged_at: Option<String>,
    /// The result of a scheduled run; null for other events.
    pub result: Option<RunResult>,
    /// How many earlier events of this kind by the same user this one stands for, too. After 200 events in an
    /// hour, those of users who are not admins have no entries of their own.
    #[serde(default)]
    pub others: u64,
}

/// The words for what became of an event.
pub const OUTCOMES: [&str; 2] = ["success", "failure"];

fn outcome() -> ObjectBuilder {
    words::one_of(&OUTCOMES)
}
