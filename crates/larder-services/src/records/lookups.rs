//! Finds single records that several services need. It checks no permission.

use super::{Account, LastUse, Member, Project, Records, Token, Transfer, Versioned};
use larder_core::{Error, ProjectNumber, Result};
use larder_messages::AccountState;
use larder_policy::transfer::TransferState;
use larder_store::catalog::{RECORDS_PAGE_MAX, RecordRange};

/// Maximum length of a name, in bytes.
pub(crate) const USER_NAME_MAX_BYTES: usize = 64;

impl Records {
    /// Returns the account of a user.
    ///
    /// # Errors
    /// `NotFound` for an unknown user, and for one who is being removed; errors of the catalog.
    pub fn user(&self, name: &str) -> Result<Versioned<Account>> {
        let there = self.account(name)?.filter(|kept| kept.record.state != AccountState::Leaving);
        there.ok_or_else(|| unknown_user(name))
    }

    /// Returns the account with this name in any state.
    pub(crate) fn account(&self, name: &str) -> Result<Option<Versioned<Account>>> {
        if name.is_empty() || name.len() > USER_NAME_MAX_BYTES {
            return Ok(None);
        }
        self.find(name.as_bytes())
    }

    /// Returns the account of a user who is being removed. Returns `None` once the removal has ended, even if
    /// a later user has the name.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn leaving(&self, name: &str) -> Result<Option<Versioned<Account>>> {
        Ok(self.account(name)?.filter(|kept| kept.record.state == AccountState::Leaving))
    }

    /// Returns the record of a project in any state.
    ///
    /// # Errors
    /// `NotFound`; `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn project(&self, number: ProjectNumber) -> Result<Versioned<Project>> {
        self.find(&Project::key_of(number))?.ok_or_else(unknown_project)
    }

    /// Returns the record of a member.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn member(&self, project: ProjectNumber, user: &str) -> Result<Option<Versioned<Member>>> {
        self.find(&Member::key_of(project, user))
    }

    /// Returns the memberships of `user` from the catalog, and not from the cache. A commit that depends on
    /// them must expect the version of the user's account, which each new membership changes.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn memberships(&self, user: &str) -> Result<Vec<Versioned<Member>>> {
        self.all(Some(Member::BY_USER), &RecordRange::Is(user.as_bytes().to_vec()))
    }

    /// Returns true if there is a token with this id.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn has_token(&self, id: &[u8]) -> Result<bool> {
        Ok(self.find_in::<Token>(Some(Token::BY_ID), id)?.is_some())
    }

    /// Returns the last use of a token, or `None` if it was never used.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn last_use(&self, token: &Token) -> Result<Option<LastUse>> {
        Ok(self.find(&token.key)?.map(|kept| kept.record))
    }

    /// Returns a transfer, also after its expiry, when the next sweep will remove it or let it fail.
    pub(crate) fn stored_transfer(&self, key: &[u8]) -> Result<Option<Versioned<Transfer>>> {
        self.find_in(None, key)
    }

    /// Returns the open transfers of a project that are not paused: up to [`RECORDS_PAGE_MAX`] that move, and
    /// as many that wait.
    pub(crate) fn open_transfers(&self, project: ProjectNumber) -> Result<Vec<Transfer>> {
        let mut open = Vec::new();
        for state in [TransferState::InProgress, TransferState::Pending] {
            let range = RecordRange::StartsWith(Transfer::of_project(project, Some(state)));
            let index = Some(Transfer::BY_STATE);
            // Includes expired transfers: a report of progress before the next sweep renews them.
            let (found, _) = self.page::<Transfer>(index, range, None, RECORDS_PAGE_MAX)?;
            open.extend(found.into_iter().map(|kept| kept.record));
        }
        Ok(open)
    }
}

/// Returns the error about a user who does not exist.
pub(crate) fn unknown_user(name: &str) -> Error {
    Error::not_found(format!("there is no user {name}"))
}

/// Returns the error for an unknown project. Hidden projects get the same one, so that callers cannot probe
/// for them.
pub(crate) fn unknown_project() -> Error {
    Error::not_found("the project does not exist").advise("`larder project list` lists yours")
}

/// Returns the range of the members of a project.
pub(crate) fn of_project(project: ProjectNumber) -> RecordRange {
    RecordRange::StartsWith(Project::key_of(project))
}
