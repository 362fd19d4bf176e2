//! The project invitation record. On each use, `invites` checks that its creator may still invite.

use super::{
    Account, ProjectRecord, REMOVAL_BATCH_SIZE, RecordChanges, Records, Stored, Token,
    UnknownFields, Versioned, project_range,
};
use larder_core::{ProjectNumber, Result, Role, Timestamp};
use larder_store::catalog::{RecordRange, RecordTable};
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

impl Records {
    /// Returns all invitations to a project, including spent ones.
    pub(crate) fn invites_to(&self, project: ProjectNumber) -> Result<Vec<InviteRecord>> {
        let invites: Vec<Versioned<InviteRecord>> =
            self.all(Some(InviteRecord::BY_PROJECT), &project_range(project))?;
        Ok(invites.into_iter().map(|stored| stored.record).collect())
    }

    /// Withdraws the invitations with which a member could get back what they are losing.
    /// `new_role` is `None` if they lose all access. The same commit must write the project record,
    /// so that it conflicts with a concurrent use.
    ///
    /// The server cannot know who holds an invitation, and its holder can sign up under any name.
    /// For example, Anna sent Ben an editor's link by mistake, and then the viewer's link with which
    /// he joined. After his removal, he could still open the first one.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn withdraw_invites_above(
        &self,
        changes: &mut RecordChanges,
        project: ProjectNumber,
        new_role: Option<Role>,
    ) -> Result<()> {
        for invite in self.invites_to(project)? {
            // A used-up invitation stays, so that a retried acceptance gets its original response.
            if invite.uses_left > 0 && new_role.is_none_or(|role| !role.includes(invite.role)) {
                changes.remove_unchecked(InviteRecord::TABLE, invite.key);
            }
        }
        Ok(())
    }

    /// Removes all invitations made by a user.
    ///
    /// # Errors
    /// `Conflict` if one of them or the account changed concurrently; catalog errors.
    pub(crate) fn remove_invites_of(&self, creator: &Versioned<Account>) -> Result<()> {
        let range = RecordRange::Exact(creator.record.name.clone().into_bytes());
        self.remove_invites(InviteRecord::BY_CREATOR, &range, Some(creator))
    }

    /// Removes the invitations in a range of an index, in batches.
    pub(crate) fn remove_invites(
        &self,
        index: u8,
        range: &RecordRange,
        creator: Option<&Versioned<Account>>,
    ) -> Result<()> {
        loop {
            let found =
                self.first_page::<InviteRecord>(Some(index), range.clone(), REMOVAL_BATCH_SIZE)?;
            if found.is_empty() {
                return Ok(());
            }

            let mut changes = RecordChanges::default();
            if let Some(creator) = creator {
                // Fail if the account has changed: once it is gone, a new user may have taken its
                // name, and that user's invitations must not be removed.
                changes.require_unchanged(creator);
            }
            for invite in &found {
                changes.remove(invite);
            }
            self.commit(changes)?;
        }
    }
}
