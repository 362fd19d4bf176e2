//! Removes users.
//!
//! One commit ends all access of a user. It fails if the server would lose its last admin, or a project its
//! last owner. The data of the user is then removed in steps, and the account last: its name becomes free
//! only when a later user can inherit nothing.

use crate::accounts::about_home;
use crate::callers::Caller;
use crate::logins::{forget_preferences, last_code_of};
use crate::members::{change_role, last_owner};
use crate::records::{
    Account, AccountState, GuardRecord, Member, Precondition, Project, RecordChanges, Stored, Versioned,
    unknown_user,
};
use crate::{Team, retry};
use larder_core::{Result, Role};

/// Projects in which one commit ends an ownership. Each takes two of the
/// [`larder_store::catalog::RECORD_EXPECTS_MAX`] preconditions.
const OWNED_AT_ONCE: usize = 25;
/// The most projects that an error names.
const NAMED_MAX: usize = 10;

impl Team {
    /// Removes a user, with the user's tokens, memberships, locks, favourites, uploads and schedules. The
    /// user loses all access at once.
    ///
    /// # Errors
    /// `Denied` if `by` is not an admin who is there, for the last admin who can log in, and for the last
    /// owner of a project; `NotFound` for an unknown user; errors of the catalog. If an error interrupts the
    /// removal, [`Team::sweep`], the next start or another call finishes it.
    pub fn remove_user(&self, by: &Caller, name: &str) -> Result<()> {
        by.must_be_admin()?;
        self.callers.check_presence(by)?;
        retry(|| {
            let Versioned { version, record: account } =
                self.records.account(name)?.ok_or_else(|| unknown_user(name))?;
            if account.state == AccountState::Leaving {
                return Ok(());
            }
            let mut changes = RecordChanges::default();
            if account.is_active_admin() {
                self.accounts.drop_admin(&mut changes, name)?;
            }
            self.end_ownerships(&mut changes, name)?;
            let leaving = Account { state: AccountState::Leaving, ..account };
            changes.put(&leaving, Precondition::Version(version));
            changes.note(about_home(by, "user-removed", name));
            self.records.commit(changes)
        })?;
        self.end_account(name)
    }

    /// Ends the ownerships of a user with `changes`. If there are too many for one commit, some end before,
    /// in commits of their own. `changes` must also expect the account, whose version changes if the user
    /// becomes an owner meanwhile.
    ///
    /// # Errors
    /// `Denied` if a project has no other owner; errors of the catalog.
    fn end_ownerships(&self, changes: &mut RecordChanges, user: &str) -> Result<()> {
        let mut owned = self.records.memberships(user)?;
        owned.retain(|member| member.record.role == Role::Owner);
        let mut alone = Vec::new();
        for member in &owned {
            let Project { name, owners, purge_at, .. } = self.records.project(member.record.project)?.record;
            if owners <= 1 && purge_at.is_none() {
                alone.push(name);
            }
        }
        if !alone.is_empty() {
            alone.truncate(NAMED_MAX);
            return Err(last_owner(user, &alone.join(", ")));
        }
        for member in owned.split_off(owned.len().min(OWNED_AT_ONCE)) {
            // A commit writes to the change feed of one project only.
            let mut earlier = RecordChanges::default();
            self.demote(&mut earlier, &member)?;
            self.records.commit(earlier)?;
        }
        owned.iter().try_for_each(|member| self.end_ownership(changes, member))
    }

    /// Subtracts a user who is being removed from the number of a project's owners. The record of the member
    /// keeps the role until the membership ends. Only that end is reported to the other members.
    fn end_ownership(&self, changes: &mut RecordChanges, member: &Versioned<Member>) -> Result<()> {
        let Versioned { version, record: mut project } = self.records.project(member.record.project)?;
        let user = &member.record.user;
        project.count(Some(Role::Owner), Some(Role::Viewer));
        if project.owners == 0 && project.purge_at.is_none() {
            return Err(last_owner(user, &project.name));
        }
        project.payer = project.payer.filter(|payer| payer != user);
        changes.expect(member);
        changes.put(&project, Precondition::Version(version));
        Ok(())
    }

    fn demote(&self, changes: &mut RecordChanges, member: &Versioned<Member>) -> Result<()> {
        let Versioned { version, record: mut project } = self.records.project(member.record.project)?;
        // Until another owner takes the project over, or an admin names one, its files count for no user.
        project.payer = project.payer.filter(|payer| *payer != member.record.user);
        change_role(changes, &mut project, member, Some(Role::Viewer))?;
        changes.put(&project, Precondition::Version(version));
        Ok(())
    }

    /// Removes the remaining data of a user who is being removed, and then the account.
    fn end_account(&self, name: &str) -> Result<()> {
        while self.end_membership(name)? {}
        retry(|| {
            let Some(account) = self.records.leaving(name)? else { return Ok(()) };
            self.uploads.end_uploads_of(name, None)?;
            self.schedules.end_schedules_of(name)?;
            self.transfers.end_transfers_of(name)?;
            self.invites.end_invites_by(&account)?;
            let mut changes = RecordChanges::default();
            changes.expect(&account);
            changes.forget(GuardRecord::TABLE, last_code_of(name).into_bytes());
            self.logins.forget_sessions(&mut changes, name)?;
            self.records.commit(changes)
        })?;
        retry(|| {
            let Some(mut account) = self.records.leaving(name)? else { return Ok(()) };
            let mut changes = RecordChanges::default();
            self.tokens.forget_tokens(&mut changes, name)?;
            account.record.forget_passkeys(&mut changes);
            forget_preferences(&mut changes, name);
            changes.remove(&account);
            self.records.commit(changes)
        })
    }

    /// Ends one membership of a user who is being removed, with what the user has in this project.
    /// Returns false if there is none.
    fn end_membership(&self, name: &str) -> Result<bool> {
        retry(|| {
            let Some(account) = self.records.leaving(name)? else { return Ok(false) };
            let member: Option<Versioned<Member>> =
                self.records.find_in(Some(Member::BY_USER), name.as_bytes())?;
            let Some(mut seen) = member else { return Ok(false) };
            let Versioned { version, record: mut project } = self.records.project(seen.record.project)?;
            if !project.is_purged {
                self.members.end_writer(project.number, name)?;
            }
            // Before the membership: afterwards, nothing would find them.
            self.shares.end_shares_of(project.number, name)?;
            if seen.record.role == Role::Owner {
                // The ownership ended together with the access.
                seen.record.role = Role::Viewer;
            }
            let mut changes = RecordChanges::default();
            changes.expect(&account);
            change_role(&mut changes, &mut project, &seen, None)?;
            changes.put(&project, Precondition::Version(version));
            self.records.commit(changes).map(|()| true)
        })
    }

    /// Finishes interrupted removals of users.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; errors of the store. The other users are removed nevertheless.
    pub(crate) fn end_leaving_accounts(&self) -> Result<()> {
        let mut outcome = Ok(());
        self.records.each(|Versioned { record: account, .. }: Versioned<Account>| {
            if account.state == AccountState::Leaving
                && let Err(error) = self.end_account(&account.name)
            {
                outcome = Err(error);
            }
            Ok(())
        })?;
        outcome
    }
}
