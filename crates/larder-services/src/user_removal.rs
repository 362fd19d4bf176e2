//! Removes users.
//!
//! A single commit revokes all of the user's access. It fails if the server would lose its last
//! admin, or a project its last owner. The user's data is then removed in steps, and the account
//! goes last, so that the name only becomes available when there is nothing left for a new user to
//! inherit. A successor gets the user's projects and share links before any of that.

use crate::access::ProjectAction;
use crate::accounts::home_event;
use crate::callers::Caller;
use crate::logins::{last_code_guard, remove_preferences};
use crate::members::{change_role, last_owner_error, remove_member};
use crate::projects::RESTORE_WINDOW_NS;
use crate::records::{
    Account, AccountState, GuardRecord, MemberRecord, Precondition, ProjectRecord, RecordChanges,
    Stored, Versioned, unknown_user,
};
use crate::{Services, retry};
use larder_core::{Error, ProjectNumber, Result, Role};
use larder_rest_proto::Handover;
use larder_store::catalog::HostedContent;
use std::cmp::Reverse;

/// The number of projects whose ownership one commit revokes. Each uses two of the
/// [`larder_store::catalog::MAX_RECORD_EXPECTS`] preconditions.
const OWNERSHIP_BATCH_SIZE: usize = 25;
/// The maximum number of projects listed in an error message.
const MAX_PROJECTS_IN_ERROR: usize = 10;

impl Services {
    /// Prepares the removal of the user `name`. The `successor` becomes an owner of the projects
    /// that depend on the user, pays for those that the user has paid for, and gets the user's share
    /// links. The private project and its links are not handed over.
    ///
    /// # Errors
    /// `Denied` if `caller` is not a recently authenticated admin, the user is the last active
    /// admin, or the successor is disabled or may not share in another project where the user has
    /// links; `NotFound` for an unknown user; `Invalid` if both users are the same; `QuotaExceeded`.
    /// The user loses nothing, so the call can be repeated after an error.
    pub fn hand_over(&self, caller: &Caller, name: &str, successor: &str) -> Result<Handover> {
        caller.require_admin()?;
        self.callers.require_recent_login(caller)?;
        let account = self.records.user(name)?.record;
        if account.is_active_admin() {
            let mut discarded = RecordChanges::default();
            self.accounts.decrement_admins(&mut discarded, name)?;
        }

        let successor = &self.records.user_name(successor)?;
        if successor == name {
            return Err(Error::invalid("to: expected another user"));
        }
        if self.records.user(successor)?.record.state != AccountState::Active {
            return Err(Error::denied(format!("user {successor} is disabled")));
        }

        let (dependent, with_links) = self.plan_handover(name, successor)?;
        let mut handover = Handover::default();
        for project in dependent {
            self.members.succeed(caller, project, name, successor)?;
            handover.projects += 1;
        }
        for project in with_links {
            handover.links += self.shares.hand_over(caller, project, name, successor)?;
        }
        Ok(handover)
    }

    /// Returns the projects of which `user` is the last owner or the payer, and the projects in which
    /// the user has links.
    fn plan_handover(
        &self,
        user: &str,
        successor: &str,
    ) -> Result<(Vec<ProjectNumber>, Vec<ProjectNumber>)> {
        let mut dependent = Vec::new();
        let mut with_links = Vec::new();
        for Versioned { record: member, .. } in self.records.memberships(user)? {
            let project = self.records.project(member.project)?.record;
            // A viewer's links do not work, and must not start working.
            if project.is_private() || project.is_deleted() || member.role == Role::Viewer {
                continue;
            }

            let is_last_owner = member.role == Role::Owner && project.owners == 1;
            let depends_on_user = is_last_owner || project.payer.as_deref() == Some(user);
            if depends_on_user {
                self.check_not_personal(&project, user, successor)?;
                dependent.push(project.number);
            }
            if self.shares.transferable(project.number, user)?.is_empty() {
                continue;
            }

            // Who joins any other project is up to its owners.
            let may_share =
                self.access
                    .permits_user(successor, project.number, ProjectAction::Share)?;
            if !depends_on_user && !may_share {
                let message = format!(
                    "{user} has share links in {}, where {successor} may not share",
                    project.name
                );
                let hint = format!(
                    "make {successor} an editor of the project {}, or remove those links",
                    project.id
                );
                return Err(Error::denied(message).with_hint(hint));
            }
            with_links.push(project.number);
        }
        Ok((dependent, with_links))
    }

    /// Checks that `successor` would not gain the private project of `user`, which no longer counts
    /// as private once somebody else has been added to it.
    fn check_not_personal(
        &self,
        project: &ProjectRecord,
        user: &str,
        successor: &str,
    ) -> Result<()> {
        if project.created_for.as_deref() != Some(user)
            || self.access.role_in(project.number, successor)?.is_some()
        {
            return Ok(());
        }
        let message = format!("{user} has shared their private project, but not with {successor}");
        Err(Error::denied(message).with_hint(format!(
            "hand it to one of its members first, with `larder project transfer {} USER`",
            project.id
        )))
    }

    /// Returns the names of the shared projects in which the devices of `user` have published
    /// files.
    ///
    /// # Errors
    /// Catalog errors, except those of a single project, which must not prevent a removal.
    pub fn projects_published_in(&self, user: &str) -> Result<Vec<String>> {
        let tokens = self.tokens.all(user)?;
        let devices: Vec<&str> = tokens.iter().map(|token| &*token.record.id).collect();

        let mut names = Vec::new();
        for member in self.records.memberships(user)? {
            let project = self.records.project(member.record.project)?.record;
            if project.is_private() || project.is_deleted() {
                continue;
            }

            let has_files = self
                .drives
                .open(project.number)
                .and_then(|drive| HostedContent::any_hosted_by(drive.catalog(), &devices));
            match has_files {
                Ok(true) => names.push(project.name),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, project.id, "cannot find published files"),
            }
        }
        Ok(names)
    }

    /// Removes a user, along with their tokens, memberships, locks, favorites, uploads and
    /// schedules. The user loses all access immediately. Their private project is deleted, and an
    /// admin can restore it for 30 days.
    ///
    /// # Errors
    /// `Denied` if `caller` is not a recently authenticated admin, or the user is the last active
    /// admin or the last owner of a project; `NotFound` for an unknown user; catalog errors. An
    /// interrupted removal is completed by [`Services::sweep`], the next start or another call.
    pub fn remove_user(&self, caller: &Caller, name: &str) -> Result<()> {
        caller.require_admin()?;
        self.callers.require_recent_login(caller)?;

        retry(|| {
            let Versioned {
                version,
                record: account,
            } = self
                .records
                .account(name)?
                .ok_or_else(|| unknown_user(name))?;
            if account.state == AccountState::BeingRemoved {
                return Ok(());
            }

            let mut changes = RecordChanges::default();
            if account.is_active_admin() {
                self.accounts.decrement_admins(&mut changes, name)?;
            }
            self.revoke_ownerships(&mut changes, &account)?;

            let being_removed = Account {
                state: AccountState::BeingRemoved,
                ..account
            };
            changes.put(&being_removed, Precondition::Version(version));
            changes.audit(home_event(caller, "user-removed", name));
            self.records.commit(changes)
        })?;

        self.purge_account(name)
    }

    /// Adds the revocation of the user's ownerships to `changes`. If there are too many for one
    /// commit, the excess is revoked first in separate commits. `changes` must also check the
    /// account's version, which changes if the user concurrently becomes an owner.
    ///
    /// # Errors
    /// `Denied` if a project has no other owner; catalog errors.
    fn revoke_ownerships(&self, changes: &mut RecordChanges, account: &Account) -> Result<()> {
        let user = &account.name;
        let mut owned = self.records.memberships(user)?;
        owned.retain(|member| member.record.role == Role::Owner);

        let mut solely_owned = Vec::new();
        for member in &owned {
            let project = self.records.project(member.record.project)?.record;
            if project.owners <= 1 && !project.is_deleted() && !project.is_private() {
                solely_owned.push(project.name);
            }
        }
        if !solely_owned.is_empty() {
            solely_owned.truncate(MAX_PROJECTS_IN_ERROR);
            let hint = format!("`larder user remove {user} --to NAME` hands them to another user");
            return Err(last_owner_error(user, &solely_owned.join(", ")).with_hint(hint));
        }

        // Only the first projects go into `changes`. Sort the private project among them, because
        // revoking its ownership deletes it, which must happen only if the user is removed.
        owned.sort_by_key(|member| {
            let is_private = Some(member.record.project) == account.private_project;
            Reverse(is_private)
        });
        let excess = owned.split_off(owned.len().min(OWNERSHIP_BATCH_SIZE));
        for member in excess {
            // Use a separate commit for each project, because a commit writes to the change feed of
            // only one project.
            let mut separate_changes = RecordChanges::default();
            self.demote(&mut separate_changes, &member)?;
            self.records.commit(separate_changes)?;
        }
        for member in &owned {
            self.revoke_ownership(changes, member)?;
        }
        Ok(())
    }

    /// Removes a departing user from a project's owner count. The member record keeps its role
    /// until the membership is removed, and only that removal is reported to the other members.
    fn revoke_ownership(
        &self,
        changes: &mut RecordChanges,
        member: &Versioned<MemberRecord>,
    ) -> Result<()> {
        let Versioned {
            version,
            record: mut project,
        } = self.records.project(member.record.project)?;
        let user = &member.record.user;
        if project.is_private() && !project.is_deleted() {
            project.purge_at = Some(self.records.expiry_after(RESTORE_WINDOW_NS));
        }
        project.update_counts(Some(Role::Owner), Some(Role::Viewer));
        if project.owners == 0 && !project.is_deleted() {
            return Err(last_owner_error(user, &project.name));
        }
        if project.payer.as_ref() == Some(user) {
            project.payer = None;
        }
        changes.require_unchanged(member);
        changes.put(&project, Precondition::Version(version));
        Ok(())
    }

    /// Makes an owner a viewer. Unlike `revoke_ownership`, this also updates the member record, so
    /// that the project stays consistent if the removal of the user then fails.
    fn demote(&self, changes: &mut RecordChanges, member: &Versioned<MemberRecord>) -> Result<()> {
        let Versioned {
            version,
            record: mut project,
        } = self.records.project(member.record.project)?;
        // If the user was the payer, the project's files count against nobody's quota until another
        // owner takes over as payer or an admin appoints one.
        if project.payer.as_ref() == Some(&member.record.user) {
            project.payer = None;
        }
        change_role(changes, &mut project, member, Some(Role::Viewer))?;
        changes.put(&project, Precondition::Version(version));
        Ok(())
    }

    /// Removes the remaining data of a user who is being removed, and then the account.
    fn purge_account(&self, name: &str) -> Result<()> {
        while self.remove_one_membership(name)? {}

        retry(|| {
            let Some(account) = self.records.account_being_removed(name)? else {
                return Ok(());
            };
            self.uploads.remove_for_user(name, None)?;
            self.schedules.remove_for_user(name)?;
            self.transfers.remove_for_user(name)?;
            self.records.remove_invites_of(&account)?;

            let mut changes = RecordChanges::default();
            changes.require_unchanged(&account);
            changes.remove_unchecked(GuardRecord::TABLE, last_code_guard(name).into_bytes());
            self.logins.remove_sessions(&mut changes, name)?;
            self.records.commit(changes)
        })?;

        retry(|| {
            let Some(mut account) = self.records.account_being_removed(name)? else {
                return Ok(());
            };
            let mut changes = RecordChanges::default();
            self.tokens.remove_all(&mut changes, name)?;
            account.record.remove_passkeys(&mut changes);
            remove_preferences(&mut changes, name);
            changes.remove(&account);
            self.records.commit(changes)
        })
    }

    /// Removes one membership of a departing user, along with the user's data in that project.
    /// Returns false if there are no memberships left.
    fn remove_one_membership(&self, name: &str) -> Result<bool> {
        retry(|| {
            let Some(account) = self.records.account_being_removed(name)? else {
                return Ok(false);
            };
            let member: Option<Versioned<MemberRecord>> = self
                .records
                .find_in(Some(MemberRecord::BY_USER), name.as_bytes())?;
            let Some(mut membership) = member else {
                return Ok(false);
            };
            let Versioned {
                version,
                record: mut project,
            } = self.records.project(membership.record.project)?;

            if !project.is_purged {
                self.members
                    .release_locks_and_favorites(project.number, name)?;
            }
            // Remove the share links before the membership, because nothing would find them
            // afterwards.
            self.shares.remove_created_by(project.number, name)?;

            if membership.record.role == Role::Owner {
                // `revoke_ownership` has already decremented the owner count. Treat the member as a
                // viewer, so that `remove_member` does not decrement it again.
                membership.record.role = Role::Viewer;
            }
            let mut changes = RecordChanges::default();
            changes.require_unchanged(&account);
            remove_member(&mut changes, &mut project, &membership)?;
            self.records
                .withdraw_invites_above(&mut changes, project.number, None)?;
            changes.put(&project, Precondition::Version(version));
            self.records.commit(changes)?;
            Ok(true)
        })
    }

    /// Completes interrupted user removals.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; store errors. A failure for one user does not stop the removal
    /// of the others.
    pub(crate) fn finish_user_removals(&self) -> Result<()> {
        let mut outcome = Ok(());
        self.records.for_each(|stored: Versioned<Account>| {
            let account = stored.record;
            if account.state == AccountState::BeingRemoved
                && let Err(error) = self.purge_account(&account.name)
            {
                outcome = Err(error);
            }
            Ok(())
        })?;
        outcome
    }
}
