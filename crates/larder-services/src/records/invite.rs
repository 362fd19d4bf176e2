//! The record of an invitation to a project. `invites` checks at each use that its maker may still invite.

use super::{Project, Stored, Token, UnknownFields};
use larder_core::{ProjectNumber, Role, Timestamp};
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};

/// An invitation, without the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invite {
    /// The BLAKE3 hash of the secret, which is the key of the record.
    #[serde(skip)]
    pub key: Vec<u8>,
    /// The id in commands and URLs: 16 hexadecimal digits.
    pub id: String,
    /// The project.
    pub project: ProjectNumber,
    /// The role of those who join with it.
    pub role: Role,
    /// The user who made it, or [`OPERATOR`](crate::OPERATOR).
    pub by: String,
    /// True if an admin made it. Otherwise, accounts that sign up with it get the quota 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_from_admin: bool,
    /// The time of its creation.
    pub made: Timestamp,
    /// When it ends.
    pub expires: Timestamp,
    /// How many users can still join with it.
    pub uses_left: u32,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
}

impl Invite {
    /// The index of invitations by project and id.
    pub(crate) const BY_PROJECT: u8 = 0;
    /// The index of invitations by maker.
    pub(crate) const BY_MAKER: u8 = 1;

    /// Returns the key of the invitation with this secret, or `None` if no invitation can have it. Secrets
    /// have the form of those of tokens.
    pub(crate) fn key_of(secret: &str) -> Option<Vec<u8>> {
        Token::key_of(secret)
    }

    /// Returns the key in [`Invite::BY_PROJECT`] of the invitation with this id.
    pub(crate) fn place_of(project: ProjectNumber, id: &str) -> Vec<u8> {
        [&Project::key_of(project)[..], id.as_bytes()].concat()
    }

    /// Returns true if no user can join with it any more.
    pub(crate) fn is_spent(&self, now: Timestamp) -> bool {
        self.uses_left == 0 || self.expires <= now
    }
}

impl Stored for Invite {
    const TABLE: RecordTable = RecordTable::Invites;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let place = (Self::BY_PROJECT, Self::place_of(self.project, &self.id));
        vec![place, (Self::BY_MAKER, self.by.clone().into_bytes())]
    }

    fn expires(&self) -> Option<Timestamp> {
        Some(self.expires)
    }
}
