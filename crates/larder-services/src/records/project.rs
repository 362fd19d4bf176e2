//! Project and member records, which `projects` and `members` maintain. Each project's files live
//! in a separate catalog.

use super::{Stored, UnknownFields, sortable_time};
use larder_core::{NodeId, ProjectNumber, Role, Timestamp};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// The name under which users see their private project, until they rename it.
pub(crate) const PRIVATE_LABEL: &str = "private";

/// Returns the initial name of a user's private project, by which admins tell such projects apart.
pub(crate) fn private_project_name(user: &str) -> String {
    format!("{user} ({PRIVATE_LABEL})")
}

/// A project. This record also guards the membership: every member change checks and rewrites it,
/// so that the project always keeps an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectRecord {
    /// The project number, which is the record's key.
    pub number: ProjectNumber,
    /// The project ID used in URLs.
    pub id: String,
    /// The project name.
    pub name: String,
    /// The owner whose quota the project's files count against. `None` for `home` and projects
    /// split from it. Also `None` if the payer was removed and no other owner has taken over yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payer: Option<String>,
    /// The project's quota in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// How many days of history are kept. `None` means the server's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_days: Option<u32>,
    /// The longer retention that still applies after `history_days` was lowered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_history: Option<FormerRetention>,
    /// True if devices of different members may be peers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub member_peers: bool,
    /// The number of members who are owners.
    pub owners: u64,
    /// The number of members.
    pub members: u64,
    /// When it will be purged; `None` if it was not deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge_at: Option<Timestamp>,
    /// True once its purge has begun, so that it cannot be restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_purged: bool,
    /// The user for whom this was created as a private project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) created_for: Option<String>,
    /// The folder that is being turned into this project. The project is hidden until that is
    /// finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) split_from: Option<SplitSource>,
    /// The path of the folder on the server that this project shows in place. Such a project is
    /// read-only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shown_folder: Option<String>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// A folder that is being turned into a project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SplitSource {
    pub(crate) project: ProjectNumber,
    pub(crate) folder: NodeId,
    /// The user who started the split, and so chose the project's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
}

/// The former retention of a project's history, which applies until a shorter one takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerRetention {
    /// How long replaced and deleted versions are kept, in nanoseconds.
    #[serde(rename = "length_ns")]
    pub retention_ns: i64,
    /// When the shorter retention takes effect.
    #[serde(rename = "until")]
    pub applies_until: Timestamp,
}

/// A user in a project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The project.
    pub project: ProjectNumber,
    /// The user's name.
    pub user: String,
    /// The role in the project.
    pub role: Role,
    /// The name under which the user sees the project.
    pub label: String,
    /// When the user last changed the label, if ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) renamed_at: Option<Timestamp>,
    /// When the user joined.
    #[serde(rename = "joined")]
    pub joined_at: Timestamp,
    /// True if the member's role has changed since they joined.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "is_changed")]
    pub has_changed_role: bool,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl ProjectRecord {
    /// The index of projects by ID.
    pub(crate) const BY_ID: u8 = 0;
    /// The index of projects by payer.
    pub(crate) const BY_PAYER: u8 = 1;
    /// The index of deleted projects by the time of their purge.
    pub(crate) const BY_PURGE: u8 = 2;

    /// Returns a project without members.
    pub(crate) fn new(number: ProjectNumber, id: String, name: String) -> Self {
        Self {
            number,
            id,
            name,
            payer: None,
            quota_bytes: None,
            history_days: None,
            former_history: None,
            member_peers: false,
            owners: 0,
            members: 0,
            purge_at: None,
            is_purged: false,
            created_for: None,
            split_from: None,
            shown_folder: None,
            unknown_fields: UnknownFields::new(),
        }
    }

    /// Returns true for a user's private project, unless it has been shared or given to someone
    /// else.
    pub fn is_private(&self) -> bool {
        self.created_for.is_some() && self.created_for == self.payer && self.members == 1
    }

    /// Returns true if the project was deleted, whether or not it can still be restored.
    pub(crate) fn is_deleted(&self) -> bool {
        self.purge_at.is_some()
    }

    /// Returns true if no caller may see the project, because it is being purged or is not complete
    /// yet.
    pub fn is_hidden(&self) -> bool {
        self.is_purged || self.split_from.is_some()
    }

    /// Returns the project that an unfinished split takes this project's files from.
    pub fn split_source(&self) -> Option<ProjectNumber> {
        self.split_from.as_ref().map(|source| source.project)
    }

    /// Returns the key of the record of a project.
    pub(crate) fn key_for(number: ProjectNumber) -> Vec<u8> {
        number.0.to_be_bytes().to_vec()
    }

    /// Updates the member and owner counts after a user's role changes. A role of `None` means that
    /// the user is not a member.
    pub(crate) fn update_counts(&mut self, before: Option<Role>, after: Option<Role>) {
        if let Some(role) = after {
            self.members += 1;
            if role == Role::Owner {
                self.owners += 1;
            }
        }
        if let Some(role) = before {
            self.members = self.members.saturating_sub(1);
            if role == Role::Owner {
                self.owners = self.owners.saturating_sub(1);
            }
        }
    }
}

impl MemberRecord {
    /// The index of members by user.
    pub(crate) const BY_USER: u8 = 0;

    /// Returns the key of the record of a member.
    pub(crate) fn key_for(project: ProjectNumber, user: &str) -> Vec<u8> {
        [&ProjectRecord::key_for(project)[..], user.as_bytes()].concat()
    }
}

impl Stored for ProjectRecord {
    const TABLE: RecordTable = RecordTable::Projects;

    fn key(&self) -> Vec<u8> {
        Self::key_for(self.number)
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let mut indexes = vec![(Self::BY_ID, self.id.clone().into_bytes())];
        if let Some(payer) = &self.payer {
            indexes.push((Self::BY_PAYER, payer.clone().into_bytes()));
        }
        if let Some(purge_at) = self.purge_at {
            indexes.push((Self::BY_PURGE, sortable_time(purge_at).to_vec()));
        }
        indexes
    }
}

impl Stored for MemberRecord {
    const TABLE: RecordTable = RecordTable::Members;

    fn key(&self) -> Vec<u8> {
        Self::key_for(self.project, &self.user)
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        vec![(Self::BY_USER, self.user.clone().into_bytes())]
    }

    fn notified_project(&self) -> Option<ProjectNumber> {
        Some(self.project)
    }
}
