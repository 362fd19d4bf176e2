//! Lists users, for admins and for project owners who want to add a member.

use super::Accounts;
use crate::callers::Caller;
use crate::records::{Account, AccountState, BY_KEY, RecordPage};
use larder_core::{Error, Result, Role};
use larder_store::catalog::{RecordCursor, RecordRange};

impl Accounts {
    /// Returns a page of all users, sorted by name.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn list(&self, after: Option<&RecordCursor>, limit: usize) -> Result<RecordPage<Account>> {
        let mut page: RecordPage<Account> =
            self.records.list(BY_KEY, RecordRange::All, after, limit)?;
        page.items
            .retain(|account| account.state != AccountState::BeingRemoved);
        Ok(page)
    }

    /// Returns the name of the account that belongs to whoever runs the server: the first user, or
    /// `None` if there is no such user any more.
    ///
    /// No other admin ever takes that place, because the server's mount would then show their
    /// private files at the paths of the first user's.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn owner(&self) -> Result<Option<String>> {
        // In many drives, this saves reading all accounts. Accounts from before 0.1.0 have no serial.
        let admin = larder_core::existing(self.records.user(crate::ADMIN))?;
        if admin.is_some_and(|admin| matches!(admin.record.serial, None | Some(0))) {
            return Ok(Some(crate::ADMIN.to_owned()));
        }

        let mut after = None;
        loop {
            let page = self.list(after.as_ref(), larder_store::catalog::PAGE_SIZE)?;
            let first_user = page.items.into_iter().find(|user| user.serial == Some(0));
            if first_user.is_some() || page.next.is_none() {
                return Ok(first_user.map(|user| user.name));
            }
            after = page.next;
        }
    }

    /// Returns the user as whom commands on the server's machine act by default: the
    /// [owner](Accounts::owner). Without an owner, it is a name that no account has.
    ///
    /// # Errors
    /// Same as [`Accounts::owner`].
    pub fn default_user(&self) -> Result<String> {
        if let Some(owner) = self.owner()? {
            return Ok(owner);
        }
        let is_taken = larder_core::existing(self.records.user(crate::ADMIN))?.is_some();
        Ok(if is_taken { "" } else { crate::ADMIN }.to_owned())
    }

    /// Returns a page of the active users whose user name or display name has a word that begins
    /// with `prefix`, ignoring case. Only admins and project owners, who can invite others, may
    /// search.
    ///
    /// # Errors
    /// `Denied` for a non-admin who owns no project with storage, and for a token that only gives
    /// access to files; catalog errors.
    pub fn search(
        &self,
        caller: &Caller,
        prefix: &str,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Account>> {
        caller.require_self_management()?;
        let is_owner = self.access.visible_projects(caller)?.iter().any(|project| {
            project.role == Role::Owner
                && self.access.check_can_invite(caller, project.number).is_ok()
        });
        if !is_owner && !caller.is_admin() {
            return Err(Error::denied("only project owners may search for users"));
        }

        // The leading spaces make the prefix match only at the start of a word.
        let word_start = format!(" {}", prefix.to_lowercase());
        let mut page = self.list(after, limit)?;
        page.items.retain(|account| {
            let names = format!(" {} {}", account.name, account.shown_name()).to_lowercase();
            account.state == AccountState::Active && names.contains(&word_start)
        });
        Ok(page)
    }
}
