//! The records of a project and of its members. `projects` and `members` change them. The files of a project
//! are in a catalog of its own.

use super::{Stored, UnknownFields, ordered};
use larder_core::{ProjectNumber, Role, Timestamp};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// A project. This record also guards its members: each change of them expects and writes it, so that an
/// owner always remains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Project {
    /// Its number, which is the key of the record.
    pub number: ProjectNumber,
    /// Its id in URLs.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The owner against whose quota its files count. `home` has none, nor has a project whose payer was
    /// removed, until another owner takes it over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payer: Option<String>,
    /// Its quota in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// How many days its history is kept; `None` for as long as that of `home`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_days: Option<u32>,
    /// The longer retention that still applies after `history_days` was lowered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_history: Option<FormerHistory>,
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
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

/// The former retention of a project's history, which applies until a shorter one takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerHistory {
    /// How long replaced and deleted versions are kept, in nanoseconds.
    pub length_ns: i64,
    /// When the new length applies.
    pub until: Timestamp,
}

/// A user in a project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The project.
    pub project: ProjectNumber,
    /// The user's name.
    pub user: String,
    /// The role in the project.
    pub role: Role,
    /// The name under which the user sees the project.
    pub label: String,
    /// When the user joined.
    pub joined: Timestamp,
    /// True once the user got another role than the first one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_changed: bool,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl Project {
    /// The index of projects by id.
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
            owners: 0,
            members: 0,
            purge_at: None,
            is_purged: false,
            other: UnknownFields::new(),
        }
    }

    /// Returns the key of the record of a project.
    pub(crate) fn key_of(number: ProjectNumber) -> Vec<u8> {
        number.0.to_be_bytes().to_vec()
    }

    /// Updates the numbers of members and owners after a change of a role. `None` stands for no membership.
    pub(crate) fn count(&mut self, before: Option<Role>, after: Option<Role>) {
        let is_owner = |role: Option<Role>| u64::from(role == Some(Role::Owner));
        self.owners = (self.owners + is_owner(after)).saturating_sub(is_owner(before));
        let is_member = |role: Option<Role>| u64::from(role.is_some());
        self.members = (self.members + is_member(after)).saturating_sub(is_member(before));
    }
}

impl Member {
    /// The index of members by user.
    pub(crate) const BY_USER: u8 = 0;

    /// Returns the key of the record of a member.
    pub(crate) fn key_of(project: ProjectNumber, user: &str) -> Vec<u8> {
        [&Project::key_of(project)[..], user.as_bytes()].concat()
    }
}

impl Stored for Project {
    const TABLE: RecordTable = RecordTable::Projects;

    fn key(&self) -> Vec<u8> {
        Self::key_of(self.number)
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let id = (Self::BY_ID, self.id.clone().into_bytes());
        let payer = self.payer.iter().map(|payer| (Self::BY_PAYER, payer.clone().into_bytes()));
        let purge = self.purge_at.map(|at| (Self::BY_PURGE, ordered(at).to_vec()));
        [id].into_iter().chain(payer).chain(purge).collect()
    }
}

impl Stored for Member {
    const TABLE: RecordTable = RecordTable::Members;

    fn key(&self) -> Vec<u8> {
        Self::key_of(self.project, &self.user)
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        vec![(Self::BY_USER, self.user.clone().into_bytes())]
    }

    fn news(&self) -> Option<ProjectNumber> {
        Some(self.project)
    }
}
