//! Record lookups shared by several services. They do not check permissions.

use super::{
    Account, BY_KEY, LastUse, MemberRecord, ProjectRecord, Records, Token, Transfer, Versioned,
};
use larder_core::{Error, ErrorCode, ProjectNumber, Result};
use larder_policy::transfer::TransferState;
use larder_rest_proto::AccountState;
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RecordRange, RecordScan, RecordTable};

/// Maximum length of a user name, in bytes.
pub(crate) const MAX_USER_NAME_BYTES: usize = 64;
/// Maximum number of accounts that are searched for a name in another case. Any further users have
/// to type their name exactly.
const MAX_SEARCHED_ACCOUNTS: usize = 10_000;
const ALL_ACCOUNTS: RecordScan = RecordScan {
    table: RecordTable::Accounts,
    index: None,
    range: RecordRange::All,
};
/// Groups of ASCII characters that look the same in common fonts.
const LOOK_ALIKES: [&str; 2] = ["Il1", "O0"];

impl Records {
    /// Returns the account of a user.
    ///
    /// # Errors
    /// `NotFound` for an unknown user, and for one who is being removed; catalog errors.
    pub fn user(&self, name: &str) -> Result<Versioned<Account>> {
        let account = self
            .account(name)?
            .filter(|stored| stored.record.state != AccountState::BeingRemoved);
        account.ok_or_else(|| unknown_user(name))
    }

    /// Returns the account with this name, even if it is disabled or being removed.
    pub(crate) fn account(&self, name: &str) -> Result<Option<Versioned<Account>>> {
        if name.is_empty() || name.len() > MAX_USER_NAME_BYTES {
            return Ok(None);
        }
        self.find(name.as_bytes())
    }

    /// Like `account`, for a name that a person has typed in any case. Beyond the first
    /// [`MAX_SEARCHED_ACCOUNTS`] accounts, only an exact match is found.
    pub(crate) fn account_ignoring_case(&self, typed: &str) -> Result<Option<Versioned<Account>>> {
        // Search even if there is an exact match, so that timing does not reveal which names exist.
        let lowercase = typed.to_lowercase();
        let mut similar = None;
        for record in self
            .scan_raw(ALL_ACCOUNTS, MAX_RECORDS_PER_PAGE)
            .take(MAX_SEARCHED_ACCOUNTS)
        {
            let key = record?.key;
            let name = String::from_utf8_lossy(&key);
            if name.to_lowercase() == lowercase {
                similar = Some(name.into_owned());
            }
        }
        match (self.account(typed)?, similar) {
            (Some(exact), _) => Ok(Some(exact)),
            (None, Some(similar)) => self.account(&similar),
            (None, None) => Ok(None),
        }
    }

    /// Returns an account whose name differs from `name` only in case and in characters that look
    /// alike, or not at all. Searches all accounts.
    pub(crate) fn account_resembling(&self, name: &str) -> Result<Option<Versioned<Account>>> {
        if let Some(exact) = self.account(name)? {
            return Ok(Some(exact));
        }

        for record in self.scan_raw(ALL_ACCOUNTS, MAX_RECORDS_PER_PAGE) {
            let key = record?.key;
            let other = String::from_utf8_lossy(&key);
            if names_resemble(name, &other) {
                return self.account(&other);
            }
        }
        Ok(None)
    }

    /// Returns the stored spelling of a user name that was typed in any case, or `typed` for an
    /// unknown user.
    pub(crate) fn user_name(&self, typed: &str) -> Result<String> {
        Ok(self
            .account_ignoring_case(typed)?
            .map_or_else(|| typed.to_owned(), |stored| stored.record.name))
    }

    /// Returns the account of a user who is being removed. Returns `None` once the removal has
    /// finished, even if a new user has taken the name.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn account_being_removed(&self, name: &str) -> Result<Option<Versioned<Account>>> {
        Ok(self
            .account(name)?
            .filter(|stored| stored.record.state == AccountState::BeingRemoved))
    }

    /// Returns the record of a project, even if the project has been deleted or purged.
    ///
    /// # Errors
    /// `NotFound`; `Corrupt` for a damaged record; catalog errors.
    pub fn project(&self, number: ProjectNumber) -> Result<Versioned<ProjectRecord>> {
        self.find(&ProjectRecord::key_for(number))?
            .ok_or_else(unknown_project)
    }

    /// Returns the record of a member.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn member(
        &self,
        project: ProjectNumber,
        user: &str,
    ) -> Result<Option<Versioned<MemberRecord>>> {
        self.find(&MemberRecord::key_for(project, user))
    }

    /// Returns the memberships of `user`, bypassing the cache. A commit that depends on them must
    /// check the version of the user's account, which changes with every new membership.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn memberships(&self, user: &str) -> Result<Vec<Versioned<MemberRecord>>> {
        self.all(
            Some(MemberRecord::BY_USER),
            &RecordRange::Exact(user.as_bytes().to_vec()),
        )
    }

    /// Returns true if there is a token with this ID.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn has_token(&self, id: &[u8]) -> Result<bool> {
        Ok(self.find_in::<Token>(Some(Token::BY_ID), id)?.is_some())
    }

    /// Returns the last use of a token, or `None` if it was never used.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn last_use(&self, token: &Token) -> Result<Option<LastUse>> {
        self.last_use_by_key(&token.key)
    }

    /// Like [`Records::last_use`], for the key of a token or session.
    pub(crate) fn last_use_by_key(&self, key: &[u8]) -> Result<Option<LastUse>> {
        if let Some(unstored) = self.unstored_uses.lock().get(key) {
            return Ok(Some(unstored.last_use.clone()));
        }
        Ok(self.find(key)?.map(|stored| stored.record))
    }

    /// Returns a transfer, even if it has expired and is waiting for the next sweep to remove or
    /// fail it.
    pub(crate) fn stored_transfer(&self, key: &[u8]) -> Result<Option<Versioned<Transfer>>> {
        self.find_in(BY_KEY, key)
    }

    /// Returns a project's open, unpaused transfers: up to [`MAX_RECORDS_PER_PAGE`] that are in
    /// progress, and up to the same number that are pending.
    pub(crate) fn open_transfers(&self, project: ProjectNumber) -> Result<Vec<Transfer>> {
        let mut open = Vec::new();
        for state in [TransferState::InProgress, TransferState::Pending] {
            let range = RecordRange::StartsWith(Transfer::project_prefix(project, Some(state)));
            let index = Some(Transfer::BY_STATE);
            // Include expired transfers, because a progress report that arrives before the next
            // sweep still renews them.
            let found = self.first_page::<Transfer>(index, range, MAX_RECORDS_PER_PAGE)?;
            open.extend(found.into_iter().map(|stored| stored.record));
        }
        Ok(open)
    }
}

/// Returns the error about a user who does not exist.
pub(crate) fn unknown_user(name: &str) -> Error {
    Error::not_found(format!("there is no user {name}")).with_code(ErrorCode::UserNotFound)
}

/// Returns the error for an unknown project. A project that the caller may not see gets the same
/// error, so that callers cannot probe for its existence.
pub(crate) fn unknown_project() -> Error {
    Error::not_found("the project does not exist")
        .with_hint("run `larder project list` to see your projects")
}

/// Returns the range of keys that start with a project's number, such as the keys of its members.
pub(crate) fn project_range(project: ProjectNumber) -> RecordRange {
    RecordRange::StartsWith(ProjectRecord::key_for(project))
}

/// Returns true if two names differ only in case and in [`LOOK_ALIKES`].
fn names_resemble(first: &str, second: &str) -> bool {
    if first.chars().count() != second.chars().count() {
        return false;
    }

    first.chars().zip(second.chars()).all(|(a, b)| {
        let look_alike = LOOK_ALIKES
            .iter()
            .any(|group| group.contains(a) && group.contains(b));
        look_alike || a.to_lowercase().eq(b.to_lowercase())
    })
}
