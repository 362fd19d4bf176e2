//! Roles: the permissions of a user in a project.

use serde::{Deserialize, Serialize};

/// The permissions of a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read, write, and manage the project, its members and its invitations.
    Owner,
    /// Read and write.
    Editor,
    /// Read only.
    #[default]
    Viewer,
}

impl Role {
    /// Returns true if this role grants everything that `other` does.
    pub fn includes(self, other: Role) -> bool {
        self == other || self == Role::Owner || other == Role::Viewer
    }

    /// Returns the role's name in the protocol.
    pub fn name(self) -> &'static str {
        match self {
            Role::Owner => "owner",
            Role::Editor => "editor",
            Role::Viewer => "viewer",
        }
    }
}
