//! Projects, members and invitations.

use crate::words;
use larder_core::Role;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A project.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Project {
    /// The project ID, which never changes. URLs accept either the ID or the name.
    pub id: String,
    /// The project name as the caller sees it.
    pub name: String,
    /// The caller's role in the project. Null if the caller is an admin who can see the project but
    /// is not a member.
    #[serde(default, deserialize_with = "words::known_role")]
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// The user whose quota the project's files also count against. Null for `home`, and for
    /// projects that were split from it.
    pub payer: Option<String>,
    /// The maximum total size of the project's files in bytes, or null if unlimited.
    pub quota: Option<u64>,
    /// The total size of the project's files in bytes.
    pub used: u64,
    /// How many days of history are kept. Null means the server's default.
    pub history_days: Option<u32>,
    /// When older history will be purged because `history_days` was lowered. Raising the value
    /// before then keeps that history. Null if no purge is pending.
    #[schema(format = DateTime)]
    pub history_purged_at: Option<String>,
    /// True if devices of different members may download from each other on a local network.
    #[serde(default)]
    pub member_peers: bool,
    /// The number of members.
    pub members: u64,
    /// True for the project that was created with a user's account, as long as it has no other
    /// members.
    #[serde(default)]
    pub private: bool,
    /// True if the project shows a folder on the server in place. Its files are read-only for every
    /// role, and have no backup or earlier versions.
    #[serde(default)]
    pub in_place: bool,
    /// When a deleted project will be purged. Null if the project has not been deleted.
    #[schema(format = DateTime)]
    pub purged_at: Option<String>,
    /// The version to pass as `if_version`. Omitted from the response to a create request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// A request to create a project.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewProject {
    /// The project name, at most 100 bytes.
    pub name: String,
    /// The maximum total size of the project's files in bytes. Only admins can set it.
    pub quota: Option<u64>,
    /// How many days of history to keep.
    pub history_days: Option<u32>,
}

/// A request to turn a folder into a project.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectSplit {
    /// The path of the folder.
    pub path: String,
    /// The name of the new project, at most 100 bytes. Defaults to the name of the folder.
    pub name: Option<String>,
}

/// What a move to another project does with the history of the files. With `moved`, their versions
/// follow them, and the source has nothing left to restore. With `kept`, the versions stay in the
/// source, whose members can restore the files. With `partial`, only the files that the mover alone
/// has written take their versions along.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum MovedHistory {
    /// The history of all files moves.
    Moved,
    /// The history of some files moves.
    Partial,
    /// No history moves.
    #[default]
    Kept,
}

/// How a move to another project changes who can read the files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MoveEffects {
    /// The members of the destination who are not members of the source.
    pub new_readers: Vec<String>,
    /// The members of the source who are not members of the destination. They can still restore
    /// whatever stays in the source's history.
    pub former_readers: Vec<String>,
    /// The number of share links to the files that stop working.
    pub ended_links: u64,
    /// The number of share links in the destination whose visitors will see the files.
    pub exposing_links: u64,
    /// The number of open invitations to the destination, whose holders can join and see the files.
    #[serde(default)]
    #[schema(required)]
    pub invites: u64,
    /// What happens to the history of the files.
    #[serde(default)]
    #[schema(required)]
    pub history: MovedHistory,
}

/// The folder that a project was made from, and that it can become again.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ProjectOrigin {
    /// The name of the folder's project.
    pub project: String,
    /// The path of the folder. It is at the top of the project if its former parent is gone.
    pub path: String,
    /// How moving the files back changes who can read them.
    pub effects: MoveEffects,
}

/// A request to update a project. Omitted fields are left unchanged.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectChange {
    /// The new name. Other current members keep their own names for the project.
    pub name: Option<String>,
    /// The maximum total size of the project's files in bytes. Null removes the limit. Only admins
    /// can change it.
    #[serde(
        default,
        deserialize_with = "words::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>)]
    pub quota: Option<Option<u64>>,
    /// How many days of history to keep. Null means the server's default. A lower value takes
    /// effect after 7 days.
    #[serde(
        default,
        deserialize_with = "words::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u32>)]
    pub history_days: Option<Option<u32>>,
    /// Whether devices of different members may download from each other on a local network. Any
    /// member can then find out which files the others have opened, and the names and addresses of
    /// their devices.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member_peers: Option<bool>,
    /// If set, the update is rejected unless the project is at this version.
    pub if_version: Option<u64>,
}

/// A deleted project.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeletedProject {
    /// When the project will be purged. It can be restored until then.
    #[schema(format = DateTime)]
    pub purged_at: String,
}

/// A member of a project.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// The user name.
    pub user: String,
    /// The name that other people see. It is the user name unless another one was chosen.
    #[serde(default)]
    #[schema(required)]
    pub display_name: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::role)]
    pub role: Role,
    /// When the user joined.
    #[schema(format = DateTime)]
    pub joined: String,
    /// True if an admin has disabled the account, so that the user cannot read anything for now.
    #[serde(default)]
    #[schema(required)]
    pub disabled: bool,
}

/// A request to add a member, or to change the role of an existing member.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// The user name.
    pub user: String,
    #[schema(schema_with = words::role)]
    pub role: Role,
}

/// A request to change a member's role.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberChange {
    #[schema(schema_with = words::role)]
    pub role: Role,
}

/// A request to give a project a new owner.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOwner {
    /// The user name of the new owner.
    pub user: String,
}

/// An invitation to a project.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Invite {
    /// The invitation ID: 16 hexadecimal digits.
    pub id: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::role)]
    pub role: Role,
    /// The user who created the invitation, or `(operator)` if it was created by a command on the
    /// server's machine.
    pub by: String,
    /// When the invitation was created.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// When the invitation expires.
    #[schema(format = DateTime)]
    pub expires: String,
    /// How many more users can join with this invitation.
    pub uses: u32,
}

/// A request to create an invitation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewInvite {
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// When the invitation expires, at most a year from now: an RFC 3339 time, or a duration such
    /// as the default, `7d`.
    pub expires: Option<String>,
    /// How many users can join with the invitation, up to 1,000. Defaults to 1.
    pub uses: Option<u32>,
}

/// A newly created invitation.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct CreatedInvite {
    /// The invitation as it appears in lists.
    #[serde(flatten)]
    pub invite: Invite,
    /// The secret token. It is only returned in this response.
    pub token: String,
    /// The page where the invitation can be accepted. This is a URL, or a path if the server does
    /// not know its public URL. It contains the secret token.
    pub link: String,
}

/// An invitation, as shown to the invitee.
#[derive(Serialize, ToSchema)]
pub struct Invitation {
    /// The project name.
    pub project: String,
    #[schema(schema_with = words::role)]
    pub role: Role,
    /// The display name of the user who created the invitation, or `(operator)`.
    pub by: String,
    /// When the invitation expires.
    #[schema(format = DateTime)]
    pub expires: String,
}

/// The credentials for a new account. A user who is already logged in omits all fields.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAccount {
    /// The user name: letters A-Z, digits and `. _ - @`, at most 64 bytes.
    pub name: Option<String>,
    /// The name that other people see, at most 64 characters.
    pub display_name: Option<String>,
    /// The password, 8 to 1,024 bytes.
    pub password: Option<String>,
}

/// The membership that results from accepting an invitation.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Membership {
    /// The user name.
    pub user: String,
    /// The project ID.
    pub project: String,
    /// The project name as the user sees it.
    pub name: String,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::role)]
    pub role: Role,
}

/// The name and URL ID of the first project.
pub const HOME: &str = "home";
