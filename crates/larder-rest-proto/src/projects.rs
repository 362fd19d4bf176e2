//! Projects, their members, and invitations to them.

use crate::words;
use larder_core::Role;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A project.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Project {
    /// The id, which never changes. URLs take it, or the name.
    pub id: String,
    /// The name under which the caller sees it.
    pub name: String,
    /// What the caller may do in it; null for a project of others, which admins see, too.
    #[serde(default, deserialize_with = "words::known_role")]
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// The user against whose quota its files count, too; null for `home`.
    pub payer: Option<String>,
    /// The most bytes of its files; null without a limit.
    pub quota: Option<u64>,
    /// The bytes of its files.
    pub used: u64,
    /// How many days its history is kept; null for as long as that of `home`.
    pub history_days: Option<u32>,
    /// When older history is purged because `history_days` was lowered. Until then, a higher number keeps it.
    /// Null if no purge is pending.
    #[schema(format = DateTime)]
    pub history_purged_at: Option<String>,
    /// The number of members.
    pub members: u64,
    /// When a deleted project is purged; null for one in use.
    #[schema(format = DateTime)]
    pub purged_at: Option<String>,
    /// The version, for `if_version`. Answers to a creation lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// A project to add.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewProject {
    /// At most 100 bytes.
    pub name: String,
    /// The most bytes of its files. Only admins may set it.
    pub quota: Option<u64>,
    /// How many days its history is kept.
    pub history_days: Option<u32>,
}

/// Changes of a project. Absent fields stay as they are.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectChange {
    /// A new name.
    pub name: Option<String>,
    /// The most bytes of its files; null removes the limit. Only admins may change it.
    #[serde(default, deserialize_with = "words::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub quota: Option<Option<u64>>,
    /// How many days its history is kept; null for as long as that of `home`. A lower number applies after 7
    /// days.
    #[serde(default, deserialize_with = "words::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>)]
    pub history_days: Option<Option<u32>>,
    /// Refuse the change if the project has another version.
    pub if_version: Option<u64>,
}

/// A deleted project.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeletedProject {
    /// Until then it can be restored.
    #[schema(format = DateTime)]
    pub purged_at: String,
}

/// A member of a project.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// The name of the user.
    pub user: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::role)]
    pub role: Role,
    /// When the user joined.
    #[schema(format = DateTime)]
    pub joined: String,
}

/// A member to add, or to give another role.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// The name of the user.
    pub user: String,
    #[schema(schema_with = words::role)]
    pub role: Role,
}

/// A new role.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberChange {
    #[schema(schema_with = words::role)]
    pub role: Role,
}

/// The new owner of a project.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOwner {
    /// The name of the user.
    pub user: String,
}

/// An invitation to a project.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Invite {
    /// 16 hexadecimal digits.
    pub id: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::role)]
    pub role: Role,
    /// The user who made it, or `(operator)` for a command on the server's machine.
    pub by: String,
    /// When it was made.
    #[schema(format = DateTime)]
    pub made: String,
    /// When it ends.
    #[schema(format = DateTime)]
    pub expires: String,
    /// How many users can still join with it.
    pub uses: u32,
}

/// An invitation to make.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewInvite {
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// When it ends, within a year. Without it, it lasts 7 days.
    #[schema(format = DateTime)]
    pub expires: Option<String>,
    /// How many users can join with it, up to 1,000. Without it, one.
    pub uses: Option<u32>,
}

/// A new invitation.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct CreatedInvite {
    /// The entry, as in lists.
    #[serde(flatten)]
    pub invite: Invite,
    /// The secret. No other answer contains it.
    pub token: String,
    /// The page on which people accept the invitation: a URL, or a path if the server does not know its
    /// public URL. It contains the secret.
    pub link: String,
}

/// An invitation, as the invited people see it.
#[derive(Serialize, ToSchema)]
pub struct Invitation {
    /// The name of the project.
    pub project: String,
    #[schema(schema_with = words::role)]
    pub role: Role,
    /// The user who invites, or `(operator)`.
    pub by: String,
    /// When the invitation ends.
    #[schema(format = DateTime)]
    pub expires: String,
}

/// The account of a new user. A user who is logged in sends none of this.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAccount {
    /// Letters, digits and `. _ - @`, at most 64 bytes.
    pub name: Option<String>,
    /// 8 to 1,024 bytes.
    pub password: Option<String>,
}

/// The membership of a user who has accepted an invitation.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Membership {
    /// The name of the user.
    pub user: String,
    /// The id of the project.
    pub project: String,
    /// The name under which the user sees the project.
    pub name: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::role)]
    pub role: Role,
}
