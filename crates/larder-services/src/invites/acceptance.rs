//! Accepts invitations, for users with an account and for new ones, who sign up.
//!
//! One commit adds the member and decrements the remaining uses. It fails if any record on which this depends
//! has changed, so concurrent requests cannot exceed the limit.

use super::Invites;
use crate::accounts::{about_home, new_account};
use crate::callers::{Caller, OPERATOR, Proof};
use crate::passwords;
use crate::records::{
    Account, AccountState, AuditEvent, Invite, Member, Precondition, Prepared, Project, RecordChanges,
    RequestClient, ServerRole, Versioned,
};
use larder_core::{Error, Result, Role};
use std::sync::{Arc, OnceLock};

/// The result of an accepted invitation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The membership.
    pub member: Member,
    /// The id of the project.
    pub project: String,
}

/// A request for a new account.
pub struct SignUp {
    name: String,
    password: String,
    client: Option<Arc<RequestClient>>,
    /// The hash of the password. It is computed once, also if the commit is retried.
    hash: OnceLock<String>,
}

impl SignUp {
    /// Describes an account: a name of letters, digits and `. _ - @`, at most 64 bytes, and a password of 8
    /// to 1024 bytes. The audit log names `client`.
    pub fn new(name: String, password: String, client: Option<Arc<RequestClient>>) -> Self {
        Self { name, password, client, hash: OnceLock::new() }
    }

    fn hash(&self, random: fn(&mut [u8])) -> Result<String> {
        if let Some(hash) = self.hash.get() {
            return Ok(hash.clone());
        }
        let hash = passwords::hash(&self.password, random)?;
        Ok(self.hash.get_or_init(|| hash).clone())
    }
}

impl Invites {
    /// Checks that an invitation with this secret exists. It may be used up, because a repeated request must
    /// still get its first answer.
    ///
    /// # Errors
    /// `NotFound`, also for one that has ended; errors of the catalog.
    pub fn check(&self, secret: &str) -> Result<()> {
        self.invite_with(secret).map(drop)
    }

    /// Returns the invitation with this secret, and the name of its project.
    ///
    /// # Errors
    /// `NotFound` if no user can join with it, always with the same text; errors of the catalog.
    pub fn invitation(&self, secret: &str) -> Result<(Invite, String)> {
        let invite = self.invite_with(secret)?.record;
        let project = self.open_project(&invite)?;
        self.maker_of(&invite)?;
        Ok((invite, project.record.name))
    }

    /// Prepares the membership of the caller's user. A member keeps a higher role. If the user already has
    /// the role of the invitation, or a higher one, the invitation loses no use.
    ///
    /// # Errors
    /// `NotFound` if the user cannot join with the invitation; `Denied` for the operator, beyond 10,000
    /// members, and beyond 1,000 projects of the user; errors of the catalog.
    pub fn accept(&self, by: &Caller, secret: &str) -> Result<Prepared<Joined>> {
        if by.proof == Proof::Operator {
            let error = Error::denied("only users accept invitations");
            return Err(error.advise("name the server with --server, or use `larder project member add`"));
        }
        let invite = self.invite_with(secret)?;
        // Read first: a concurrent membership of the user changes this version, and causes a conflict.
        let account = self.records.user(&by.user)?;
        let Versioned { version, record: mut project } = self.open_project(&invite.record)?;
        let mut changes = RecordChanges::default();
        let role = invite.record.role;
        let own =
            self.records.member(project.number, &by.user)?.filter(|own| includes(own.record.role, role));
        let member = if let Some(own) = own {
            // Written again, because the commit that added it may not be durable yet.
            changes.put(&own.record, Precondition::Version(own.version));
            own.record
        } else {
            self.take_use(&mut changes, &invite)?;
            let member = self.members.place(&mut changes, &mut project, &account, role)?;
            changes.put(&project, Precondition::Version(version));
            changes.note(joined(by, &member));
            member
        };
        let value = Joined { member, project: project.id };
        Ok(Prepared { value, changes, records: self.records.clone() })
    }

    /// Prepares an account for a new user, and its membership, in one commit. Unless an admin has made the
    /// invitation, the account has the quota 0: the user can fill only projects for which others pay.
    ///
    /// # Errors
    /// `NotFound` if no user can join with the invitation; `Exists` if the name is taken; `Invalid` for a bad
    /// name or password; `Denied` beyond 10,000 members; errors of the catalog.
    pub fn sign_up(&self, secret: &str, new: &SignUp) -> Result<Prepared<Joined>> {
        let invite = self.invite_with(secret)?;
        let Versioned { version, record: mut project } = self.open_project(&invite.record)?;
        let mut changes = RecordChanges::default();
        let quota_bytes = self.take_use(&mut changes, &invite)?;
        self.accounts.check_chosen_name(&new.name)?;
        let hash = new.hash(self.random)?;
        let account = Account { quota_bytes, ..new_account(&new.name, ServerRole::User, hash) };
        self.accounts.admit(&mut changes, &account, None)?;
        let member = self.members.join(&mut changes, &mut project, &account.name, invite.record.role)?;
        changes.put(&project, Precondition::Version(version));
        let by = Caller { client: new.client.clone(), ..Caller::with_password(&account) };
        changes.note(about_home(&by, "user-added", &account.name));
        changes.note(joined(&by, &member));
        let value = Joined { member, project: project.id };
        Ok(Prepared { value, changes, records: self.records.clone() })
    }

    /// Returns the invitation with this secret, also a used-up one.
    fn invite_with(&self, secret: &str) -> Result<Versioned<Invite>> {
        let key = Invite::key_of(secret).ok_or_else(unknown_invite)?;
        let found: Option<Versioned<Invite>> = self.records.find(&key)?;
        found.filter(|invite| self.records.latest_now() < invite.record.expires).ok_or_else(unknown_invite)
    }

    /// Returns the project of an invitation, unless it is deleted.
    fn open_project(&self, invite: &Invite) -> Result<Versioned<Project>> {
        let found: Option<Versioned<Project>> = self.records.find(&Project::key_of(invite.project))?;
        found.filter(|project| project.record.purge_at.is_none()).ok_or_else(unknown_invite)
    }

    /// Returns the user who has made an invitation, or `None` for the operator.
    ///
    /// # Errors
    /// `NotFound` if the invitation is used up, or if this user may not invite any more; errors of the
    /// catalog.
    fn maker_of(&self, invite: &Invite) -> Result<Option<Versioned<Account>>> {
        if invite.uses_left == 0 {
            return Err(unknown_invite());
        }
        if invite.by == OPERATOR {
            return Ok(None);
        }
        let maker =
            self.records.account(&invite.by)?.filter(|maker| maker.record.state == AccountState::Active);
        let maker = maker.ok_or_else(unknown_invite)?;
        let is_owner = |own: Versioned<Member>| own.record.role == Role::Owner;
        if maker.record.is_active_admin()
            || self.records.member(invite.project, &invite.by)?.is_some_and(is_owner)
        {
            return Ok(Some(maker));
        }
        Err(unknown_invite())
    }

    /// Decrements the remaining uses of an invitation. The same commit must write the project, which guards
    /// the role of the maker. Returns the quota for an account that signs up with this use.
    ///
    /// # Errors
    /// `NotFound`, as for [`Invites::maker_of`]; errors of the catalog.
    fn take_use(&self, changes: &mut RecordChanges, seen: &Versioned<Invite>) -> Result<Option<u64>> {
        let Versioned { version, record: invite } = seen;
        let maker = self.maker_of(invite)?;
        if let Some(maker) = &maker {
            changes.expect(maker);
        }
        changes.put(
            &Invite { uses_left: invite.uses_left - 1, ..invite.clone() },
            Precondition::Version(*version),
        );
        let is_admin = maker.is_none_or(|maker| maker.record.is_active_admin());
        Ok(if invite.is_from_admin && is_admin { None } else { Some(0) })
    }
}

/// Returns true if a member with the role `own` may do everything that one with the role `other` may.
fn includes(own: Role, other: Role) -> bool {
    own == other || own == Role::Owner || other == Role::Viewer
}

/// Returns the event that a user has joined a project.
fn joined(by: &Caller, member: &Member) -> AuditEvent {
    AuditEvent { project: Some(member.project), ..by.event("member-joined", &member.user) }
}

/// Returns the error for an invitation that cannot be accepted. It does not reveal the reason.
fn unknown_invite() -> Error {
    Error::not_found("this invitation does not exist, or is no longer valid")
}
