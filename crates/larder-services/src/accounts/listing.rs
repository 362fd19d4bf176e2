//! Lists users: for admins, and for owners who look for a member.

use super::Accounts;
use crate::callers::Caller;
use crate::records::{Account, AccountState, RecordPage};
use larder_core::{Error, Result, Role};
use larder_store::catalog::{RecordCursor, RecordRange};

impl Accounts {
    /// Returns a page of all users, by name.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn list(&self, after: Option<&RecordCursor>, limit: usize) -> Result<RecordPage<Account>> {
        let mut page: RecordPage<Account> = self.records.list(None, RecordRange::All, after, limit)?;
        page.items.retain(|account| account.state != AccountState::Leaving);
        Ok(page)
    }

    /// Returns a page of the names that begin with `start`, for users who may invite others.
    ///
    /// # Errors
    /// `Denied` for a user who owns no project, and for a token that is for files only; errors of the
    /// catalog.
    pub fn people(
        &self,
        by: &Caller,
        start: &str,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<String>> {
        by.must_manage_own()?;
        let is_owner = self.access.visible_projects(by)?.iter().any(|project| project.role == Role::Owner);
        if !is_owner && !by.is_admin() {
            return Err(Error::denied("only owners of a project may look for users"));
        }
        let range = RecordRange::StartsWith(start.as_bytes().to_vec());
        let page: RecordPage<Account> = self.records.list(None, range, after, limit)?;
        let active = page.items.into_iter().filter(|account| account.state == AccountState::Active);
        Ok(RecordPage { items: active.map(|account| account.name).collect(), next: page.next })
    }
}
