//! Accepts invitations, both for existing users and for new users who sign up.
//!
//! A single commit adds the member and decrements the remaining uses. It fails if any record it
//! depends on has changed, so concurrent requests cannot use an invitation more often than allowed.

use super::Invites;
use crate::accounts::{home_event, new_account, parse_display_name};
use crate::callers::{Caller, Credentials, OPERATOR};
use crate::passwords;
use crate::records::{
    Account, AccountState, AuditEvent, InviteRecord, MemberRecord, Precondition, Prepared,
    ProjectRecord, RecordChanges, RequestClient, ServerRole, Versioned,
};
use larder_core::{Error, Result, Role};
use std::sync::{Arc, OnceLock};

/// The result of an accepted invitation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedInvite {
    /// The membership.
    pub member: MemberRecord,
    /// The ID of the project.
    pub project_id: String,
}

/// A request for a new account.
pub struct SignUp {
    name: String,
    display_name: Option<String>,
    password: String,
    client: Option<Arc<RequestClient>>,
    /// The password hash, computed only once even if the commit is retried.
    hash: OnceLock<String>,
}

impl SignUp {
    /// Creates a sign-up request. The name may contain letters A-Z, digits and `. _ - @`, up to 64
    /// bytes, and the password must be 8 to 1024 bytes. `client` is recorded in the audit log.
    pub fn new(name: String, password: String, client: Option<Arc<RequestClient>>) -> Self {
        Self {
            name,
            display_name: None,
            password,
            client,
            hash: OnceLock::new(),
        }
    }

    /// Sets the name that other people see, which may have up to 64 characters.
    pub fn with_display_name(self, display_name: Option<String>) -> Self {
        Self {
            display_name,
            ..self
        }
    }

    fn hash(&self, random: fn(&mut [u8])) -> Result<String> {
        if let Some(hash) = self.hash.get() {
            return Ok(hash.clone());
        }
        let display_name = self.display_name.as_deref().unwrap_or_default();
        let hash = passwords::hash(&self.password, &[&self.name, display_name], random)?;
        Ok(self.hash.get_or_init(|| hash).clone())
    }
}

impl Invites {
    /// Checks that an invitation with this secret exists. A used-up invitation passes, because a
    /// retried request must still get its original response.
    ///
    /// # Errors
    /// `NotFound` for an unknown or expired invitation; catalog errors.
    pub fn check(&self, secret: &str) -> Result<()> {
        self.invite_by_secret(secret).map(drop)
    }

    /// Returns the invitation with this secret, and the name of its project.
    ///
    /// # Errors
    /// `NotFound` if the invitation cannot be used, with the same message whatever the reason;
    /// catalog errors.
    pub fn invitation(&self, secret: &str) -> Result<(InviteRecord, String)> {
        let invite = self.invite_by_secret(secret)?.record;
        let project = self.active_project(&invite)?;
        self.check_usable(&invite)?;
        Ok((invite, project.record.name))
    }

    /// Prepares a commit that adds the caller's user to the project. If the user already has the
    /// invitation's role or a higher one, they keep that role and no use is consumed.
    ///
    /// # Errors
    /// `NotFound` if the user cannot join with the invitation; `Denied` for the operator, or if the
    /// project has 10,000 members or the user has 1,000 projects; catalog errors.
    pub fn accept(&self, caller: &Caller, secret: &str) -> Result<Prepared<AcceptedInvite>> {
        if caller.credentials == Credentials::Operator {
            let error = Error::denied("only users can accept invitations");
            return Err(error.with_hint(
                "specify the server with --server, or use `larder project member add`",
            ));
        }

        let invite = self.invite_by_secret(secret)?;
        // Read the account first. If the user joins a project concurrently, the account's version
        // changes, and this commit fails with a conflict.
        let account = self.records.user(&caller.user)?;
        let Versioned {
            version,
            record: mut project,
        } = self.active_project(&invite.record)?;

        let mut changes = RecordChanges::default();
        let role = invite.record.role;
        let existing = self
            .records
            .member(project.number, &caller.user)?
            .filter(|existing| existing.record.role.includes(role));
        let member = if let Some(existing) = existing {
            // Rewrite the record, because the commit that added it may not be durable yet.
            changes.put(&existing.record, Precondition::Version(existing.version));
            existing.record
        } else {
            self.consume_use(&mut changes, &invite)?;
            let member = self.members.upsert(
                &mut changes,
                &mut project,
                &account,
                role,
                invited_by(&invite.record),
            )?;
            changes.put(&project, Precondition::Version(version));
            changes.audit(joined_event(caller, &member));
            member
        };

        let value = AcceptedInvite {
            member,
            project_id: project.id,
        };
        Ok(Prepared {
            value,
            changes,
            records: self.records.clone(),
        })
    }

    /// Prepares a new account and its membership in a single commit. Unless an admin created the
    /// invitation, the account gets a quota of 0, so the user can only store files in projects that
    /// others pay for.
    ///
    /// # Errors
    /// `NotFound` if the invitation cannot be used; `Exists` if the name is taken; `Invalid` for a
    /// bad name or password; `Denied` if the project has 10,000 members; catalog errors.
    pub fn sign_up(&self, secret: &str, request: &SignUp) -> Result<Prepared<AcceptedInvite>> {
        let invite = self.invite_by_secret(secret)?;
        let Versioned {
            version,
            record: mut project,
        } = self.active_project(&invite.record)?;
        let mut changes = RecordChanges::default();
        let quota_bytes = self.consume_use(&mut changes, &invite)?;

        self.accounts.check_signup_name(&request.name)?;
        let display_name = parse_display_name(request.display_name.as_deref().unwrap_or_default())?;
        let hash = request.hash(self.random)?;
        let mut account = Account {
            display_name,
            quota_bytes,
            ..new_account(&request.name, ServerRole::User, hash)
        };
        let home_role = None;
        self.accounts
            .insert_account(&mut changes, &mut account, home_role)?;

        let label =
            self.access
                .label_for_joining(&account.name, &project, invited_by(&invite.record))?;
        let member = self.members.join(
            &mut changes,
            &mut project,
            &account.name,
            invite.record.role,
            label,
        )?;
        changes.put(&project, Precondition::Version(version));

        let caller = Caller {
            client: request.client.clone(),
            ..Caller::with_password(&account)
        };
        changes.audit(home_event(&caller, "user-added", &account.name));
        changes.audit(joined_event(&caller, &member));

        let value = AcceptedInvite {
            member,
            project_id: project.id,
        };
        Ok(Prepared {
            value,
            changes,
            records: self.records.clone(),
        })
    }

    /// Returns the invitation with this secret, even if it is used up.
    fn invite_by_secret(&self, secret: &str) -> Result<Versioned<InviteRecord>> {
        let key = InviteRecord::key_for_secret(secret).ok_or_else(unknown_invite)?;
        let found: Option<Versioned<InviteRecord>> = self.records.find(&key)?;
        found
            .filter(|invite| self.records.latest_now() < invite.record.expires)
            .ok_or_else(unknown_invite)
    }

    /// Returns the project of an invitation, unless it is deleted.
    fn active_project(&self, invite: &InviteRecord) -> Result<Versioned<ProjectRecord>> {
        let found: Option<Versioned<ProjectRecord>> =
            self.records.find(&ProjectRecord::key_for(invite.project))?;
        found
            .filter(|project| !project.record.is_deleted())
            .ok_or_else(unknown_invite)
    }

    /// Checks that the invitation has uses left and that its creator may still invite. Returns the
    /// creator's account, or `None` if the operator created the invitation.
    ///
    /// # Errors
    /// `NotFound` if the invitation is used up, or its creator may no longer invite; catalog
    /// errors.
    fn check_usable(&self, invite: &InviteRecord) -> Result<Option<Versioned<Account>>> {
        if invite.uses_left == 0 {
            return Err(unknown_invite());
        }
        if invite.creator == OPERATOR {
            return Ok(None);
        }
        let creator = self
            .records
            .account(&invite.creator)?
            .filter(|creator| creator.record.state == AccountState::Active);
        let creator = creator.ok_or_else(unknown_invite)?;
        let is_owner = |own: Versioned<MemberRecord>| own.record.role == Role::Owner;
        if creator.record.is_active_admin()
            || self
                .records
                .member(invite.project, &invite.creator)?
                .is_some_and(is_owner)
        {
            return Ok(Some(creator));
        }
        Err(unknown_invite())
    }

    /// Decrements an invitation's remaining uses. The same commit must write the project record, so
    /// that it conflicts with a concurrent change to the creator's role. Returns the quota for an
    /// account that signs up with this use, where `None` means unlimited.
    ///
    /// # Errors
    /// `NotFound`, as for [`Invites::check_usable`]; catalog errors.
    fn consume_use(
        &self,
        changes: &mut RecordChanges,
        current: &Versioned<InviteRecord>,
    ) -> Result<Option<u64>> {
        let Versioned {
            version,
            record: invite,
        } = current;
        let creator = self.check_usable(invite)?;
        if let Some(creator) = &creator {
            changes.require_unchanged(creator);
        }

        changes.put(
            &InviteRecord {
                uses_left: invite.uses_left - 1,
                ..invite.clone()
            },
            Precondition::Version(*version),
        );

        let is_still_admin = creator.is_none_or(|creator| creator.record.is_active_admin());
        let has_unlimited_quota = invite.is_from_admin && is_still_admin;
        Ok(if has_unlimited_quota { None } else { Some(0) })
    }
}

/// Returns the user who created an invitation, or `None` for the operator.
fn invited_by(invite: &InviteRecord) -> Option<&str> {
    (invite.creator != OPERATOR).then_some(invite.creator.as_str())
}

/// Returns the audit event for a user joining a project.
fn joined_event(caller: &Caller, member: &MemberRecord) -> AuditEvent {
    AuditEvent {
        project: Some(member.project),
        ..caller.audit_event("member-joined", &member.user)
    }
}

/// Returns the error for an invitation that cannot be accepted. It does not reveal the reason.
fn unknown_invite() -> Error {
    Error::not_found("this invitation does not exist, or is no longer valid")
}
