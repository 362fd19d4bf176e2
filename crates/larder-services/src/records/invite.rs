//! The project invitation record. On each use, `invites` checks that its creator may still invite.

use super::{ProjectRecord, Stored, Token, UnknownFields};
use larder_core::{ProjectNumber, Role, Timestamp};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// An invitation, without the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InviteRecord {
    /// The BLAKE3 hash of the secret, which is the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The ID in commands and URLs: 16 hexadecimal digits.
    pub id: String,
    /// The project.
    pub project: ProjectNumber,
    /// The role that invitees get.
    pub role: Role,
    /// The user who created the invitation, or [`OPERATOR`](crate::OPERATOR).
    #[serde(rename = "by")]
    pub creator: String,
    /// True if an admin created the invitation. Otherwise, accounts that sign up with it get a
    /// quota of 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_from_admin: bool,
    /// When the invitation was created.
    #[serde(rename = "made")]
    pub created_at: Timestamp,
    /// When the invitation expires.
    pub expires: Timestamp,
    /// How many users can still join with it.
    pub uses_left: u32,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

impl InviteRecord {
    /// The index of invitations by project and ID.
    pub(crate) const BY_PROJECT: u8 = 0;
    /// The index of invitations by creator.
    pub(crate) const BY_CREATOR: u8 = 1;

    /// Returns the key of the invitation with this secret, or `None` if the secret is malformed.
    /// Secrets have the same format as tokens.
    pub(crate) fn key_for_secret(secret: &str) -> Option<Vec<u8>> {
        Token::key_for_secret(secret)
    }

    /// Returns the key in [`InviteRecord::BY_PROJECT`] of the invitation with this ID.
    pub(crate) fn index_key(project: ProjectNumber, id: &str) -> Vec<u8> {
        [&ProjectRecord::key_for(project)[..], id.as_bytes()].concat()
    }

    /// Returns true if the invitation is used up or has expired.
    pub(crate) fn is_spent(&self, now: Timestamp) -> bool {
        self.uses_left == 0 || self.expires <= now
    }
}

impl Stored for InviteRecord {
    const TABLE: RecordTable = RecordTable::Invites;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let by_project = (Self::BY_PROJECT, Self::index_key(self.project, &self.id));
        vec![
            by_project,
            (Self::BY_CREATOR, self.creator.clone().into_bytes()),
        ]
    }

    fn expires(&self) -> Option<Timestamp> {
        Some(self.expires)
    }
}
