//! The members of projects: adds and removes them, and changes their roles.
//!
//! Optimistic locking: each commit about a member also writes the project, whose record counts the owners. A
//! commit that adds a member also writes the account, which guards the names of the user's projects.

use crate::access::{Access, ProjectAction, permit};
use crate::callers::Caller;
use crate::drives::Drives;
use crate::records::{
    Account, AuditEvent, Member, Precondition, Prepared, Project, RecordChanges, RecordPage, Records,
    UnknownFields, Versioned, of_project,
};
use crate::shares::ShareLinks;
use crate::tokens::Tokens;
use crate::uploads::Uploads;
use crate::{ServiceParts, retry};
use larder_core::{Error, ErrorKind, ProjectNumber, Result, Role};
use larder_drive::Clock;
use larder_messages::NewMember;
use larder_store::CatalogChange;
use larder_store::catalog::{RecordCursor, RecordTable};
use std::sync::Arc;

/// The most members of a project.
const MEMBERS_MAX: u64 = 10_000;

/// A member who joined, left or got another role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedMember {
    /// The user's name.
    pub user: String,
    /// The present record; `None` if the user is not a member.
    pub now: Option<Member>,
}

/// The members of all projects.
pub struct Members {
    records: Records,
    clock: Clock,
    drives: Arc<Drives>,
    access: Arc<Access>,
    tokens: Arc<Tokens>,
    shares: Arc<ShareLinks>,
    uploads: Arc<Uploads>,
}

impl Members {
    pub(crate) fn new(
        parts: &ServiceParts,
        tokens: &Arc<Tokens>,
        shares: &Arc<ShareLinks>,
        uploads: &Arc<Uploads>,
    ) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            clock: parts.clock.clone(),
            drives: parts.drives.clone(),
            access: parts.access.clone(),
            tokens: tokens.clone(),
            shares: shares.clone(),
            uploads: uploads.clone(),
        })
    }

    /// Returns a page of the members of a project, by name.
    ///
    /// # Errors
    /// `NotFound` for a project that the caller may not see; `Corrupt` for a damaged record; errors of the
    /// catalog.
    pub fn list(
        &self,
        by: &Caller,
        project: &str,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Member>> {
        let found = self.access.locate(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Describe)?;
        self.records.list(None, of_project(found.number), after, limit)
    }

    /// Prepares a new member, or a new role of a member.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project or user; `Denied` for a new member who has to
    /// agree first, for another role of the last owner, beyond 10,000 members, and beyond 1,000 projects of
    /// the user; errors of the catalog.
    pub fn set(&self, by: &Caller, project: &str, new: NewMember) -> Result<Prepared<Member>> {
        self.prepare_member(by, project, new, Precondition::Any)
    }

    /// Gives a member another role. If the member becomes a viewer, removes the member's locks and
    /// favourites, because a viewer cannot remove them.
    ///
    /// # Errors
    /// `NotFound` for a user who is not a member; errors of [`Members::set`], and of the store.
    pub fn change(&self, by: &Caller, project: &str, new: &NewMember) -> Result<Member> {
        let member = retry(|| {
            let changed = self.set(by, project, new.clone())?;
            let seen = self.records.member(changed.value.project, &new.user)?;
            seen.ok_or_else(|| Error::not_found(format!("{} is not a member", new.user)))?;
            changed.commit()
        })?;
        if member.role == Role::Viewer {
            self.end_writer(member.project, &member.user)?;
        }
        Ok(member)
    }

    /// Prepares a new member.
    ///
    /// # Errors
    /// `Exists` if the user is a member; errors of [`Members::set`].
    pub fn add(&self, by: &Caller, project: &str, new: NewMember) -> Result<Prepared<Member>> {
        self.prepare_member(by, project, new, Precondition::Absent)
    }

    fn prepare_member(
        &self,
        by: &Caller,
        project: &str,
        new: NewMember,
        over: Precondition,
    ) -> Result<Prepared<Member>> {
        let found = self.access.locate(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Manage)?;
        let NewMember { user, role } = new;
        // Read first: a concurrent membership of the user changes this version, and causes a conflict.
        let account = self.records.user(&user)?;
        let is_member = self.records.member(found.number, &user)?.is_some();
        if over == Precondition::Absent && is_member {
            return Err(Error::exists(format!("{user} is a member already")));
        }
        if !is_member {
            self.access.check_unasked(by, &user)?;
        }
        let Versioned { version, record: mut project } = self.records.project(found.number)?;
        let mut changes = RecordChanges::default();
        let value = self.place(&mut changes, &mut project, &account, role)?;
        changes.put(&project, Precondition::Version(version));
        changes.note(about(&project, by, "member-set", &user));
        Ok(Prepared { value, changes, records: self.records.clone() })
    }

    /// Removes a member, with the member's locks, share links and uploads, and tokens that open only this
    /// project. Members may remove themselves, but not with a token: they could not come back. The project
    /// may also be a deleted one. Does nothing for a user who is not a member.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project; `Denied` for a token of the member, and for
    /// the last owner; errors of the catalog.
    pub fn remove(&self, by: &Caller, project: &str, user: &str) -> Result<()> {
        let found = self.access.locate_any(by, project)?;
        let is_self = user == by.user;
        permit(
            by,
            found.number,
            found.role,
            if is_self { ProjectAction::Describe } else { ProjectAction::Manage },
        )?;
        if is_self {
            by.must_have_password()?;
        }
        retry(|| {
            let Some(seen) = self.records.member(found.number, user)? else {
                return self.records.wait_durable();
            };
            if self.records.leaving(user)?.is_some() {
                // The removal of the user also ends this membership.
                return Ok(());
            }
            let Versioned { version, record: mut project } = self.records.project(found.number)?;
            let mut changes = RecordChanges::default();
            change_role(&mut changes, &mut project, &seen, None)?;
            // Removed before the commit: after a crash in between, a later user with this name would inherit
            // them.
            self.shares.end_shares_of(found.number, user)?;
            changes.put(&project, Precondition::Version(version));
            changes.note(about(&project, by, "member-removed", user));
            self.records.commit(changes)
        })?;
        self.end_writer(found.number, user)?;
        // Again, for links that were made in between.
        self.shares.end_shares_of(found.number, user)?;
        self.uploads.end_uploads_of(user, Some(found.number))?;
        self.tokens.end_tokens_for(found.number, user)
    }

    /// Makes `to` an owner. If the caller is `to` or an admin, `to` also becomes the payer. An admin who was
    /// an owner of the project then becomes an editor.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project or user; `Denied` for a user who has to agree
    /// to be a member first, and for `home`, which has no payer; `QuotaExceeded` if the project does not fit
    /// into the quota of `to`; errors of the catalog.
    pub fn transfer_project(&self, by: &Caller, project: &str, to: &str) -> Result<()> {
        let found = self.access.locate(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Manage)?;
        if found.number == ProjectNumber::HOME {
            return Err(Error::denied("`home` belongs to the server: add an owner instead"));
        }
        if self.records.member(found.number, to)?.is_none() {
            self.access.check_unasked(by, to)?;
        }
        let is_agreed = by.user == to || by.is_admin();
        retry(|| {
            let account = self.records.user(to)?;
            let Versioned { version, record: mut project } = self.records.project(found.number)?;
            if is_agreed && project.payer.as_deref() != Some(to) {
                self.check_payer(&account.record, found.number)?;
            }
            let mut changes = RecordChanges::default();
            self.place(&mut changes, &mut project, &account, Role::Owner)?;
            if is_agreed {
                project.payer = Some(to.to_owned());
                let own = self.records.member(found.number, &by.user)?;
                let own = own.filter(|own| own.record.role == Role::Owner && own.record.user != to);
                if let Some(own) = own {
                    change_role(&mut changes, &mut project, &own, Some(Role::Editor))?;
                }
            }
            changes.put(&project, Precondition::Version(version));
            let event = if is_agreed { "project-transferred" } else { "member-set" };
            changes.note(about(&project, by, event, to));
            self.records.commit(changes)
        })
    }

    fn check_payer(&self, account: &Account, project: ProjectNumber) -> Result<()> {
        let Account { name, quota_bytes, .. } = account;
        if quota_bytes.map_or(Ok(true), |quota_bytes| self.drives.can_pay(name, quota_bytes, project))? {
            return Ok(());
        }
        // Numbers would say how much the user has in other projects.
        let what = format!("the project does not fit into the quota of {name}");
        Err(Error::new(ErrorKind::QuotaExceeded, what))
    }

    /// Gives a user a role in a project, whether or not the user is a member. The caller stores `project`.
    ///
    /// # Errors
    /// `Denied` for another role of the last owner, and beyond the limits; errors of the catalog.
    pub(crate) fn place(
        &self,
        changes: &mut RecordChanges,
        project: &mut Project,
        account: &Versioned<Account>,
        role: Role,
    ) -> Result<Member> {
        let user = &account.record.name;
        // Written again, so that a concurrent membership or removal of this user causes a conflict.
        changes.put(&account.record, Precondition::Version(account.version));
        if let Some(seen) = self.records.member(project.number, user)? {
            change_role(changes, project, &seen, Some(role))?;
            return Ok(Member { role, ..seen.record });
        }
        self.join(changes, project, user, role)
    }

    /// Adds a user who is not a member yet. The caller stores `project`, and the account.
    ///
    /// # Errors
    /// `Denied` beyond the limits; errors of the catalog.
    pub(crate) fn join(
        &self,
        changes: &mut RecordChanges,
        project: &mut Project,
        user: &str,
        role: Role,
    ) -> Result<Member> {
        if project.members >= MEMBERS_MAX {
            let what = format!("{} has {MEMBERS_MAX} members: remove one first", project.name);
            return Err(Error::denied(what));
        }
        let member = self.new_member(project, user, role, self.access.free_label(user, project)?);
        add(changes, project, &member);
        Ok(member)
    }

    /// Adds a new user to `home`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn join_home(&self, changes: &mut RecordChanges, user: &str, role: Role) -> Result<()> {
        let Versioned { version, record: mut home } = self.records.project(ProjectNumber::HOME)?;
        let member = self.new_member(&home, user, role, self.access.free_label(user, &home)?);
        add(changes, &mut home, &member);
        changes.put(&home, Precondition::Version(version));
        Ok(())
    }

    /// Returns the record of a user who joins a project now, and sees it as `label`.
    pub(crate) fn new_member(&self, project: &Project, user: &str, role: Role, label: String) -> Member {
        Member {
            project: project.number,
            user: user.to_owned(),
            role,
            label,
            joined: self.clock.now(),
            is_changed: false,
            other: UnknownFields::new(),
        }
    }

    /// Returns the member that an entry of a project's change feed is about, or `None` if it is about
    /// something else.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn changed(&self, change: &CatalogChange) -> Result<Option<ChangedMember>> {
        let CatalogChange::Record { table: RecordTable::Members, key } = change else { return Ok(None) };
        let Some((number, user)) = key.split_first_chunk() else { return Ok(None) };
        let number = ProjectNumber(u32::from_be_bytes(*number));
        let user = String::from_utf8_lossy(user).into_owned();
        let now = self.records.member(number, &user)?.map(|kept| kept.record);
        Ok(Some(ChangedMember { user, now }))
    }

    /// Ends the locks and favourites of a user who may not change a project any more.
    ///
    /// # Errors
    /// `NotFound` for an unknown project; errors of the store.
    pub(crate) fn end_writer(&self, project: ProjectNumber, user: &str) -> Result<()> {
        let drive = self.drives.open(project)?;
        drive.locks().end_locks_of(user)?;
        drive.favourites().forget(user)
    }
}

/// Changes the role of a member, or removes the member for `None`. The caller stores `project`.
///
/// # Errors
/// `Denied` for the last owner, and for the payer.
pub(crate) fn change_role(
    changes: &mut RecordChanges,
    project: &mut Project,
    seen: &Versioned<Member>,
    role: Option<Role>,
) -> Result<()> {
    let Member { user, role: before, .. } = &seen.record;
    project.count(Some(*before), role);
    if *before == Role::Owner && role != Some(Role::Owner) {
        // An admin who restores a deleted project can add an owner.
        if project.owners == 0 && project.purge_at.is_none() {
            return Err(last_owner(user, &project.name));
        }
        if project.payer.as_ref() == Some(user) {
            let what = format!("{user} pays for {}: another owner has to take it over first", project.name);
            return Err(Error::denied(what));
        }
    }
    match role {
        Some(role) => {
            let changed = Member { role, is_changed: true, ..seen.record.clone() };
            changes.put(&changed, Precondition::Version(seen.version));
        }
        None => changes.remove(seen),
    }
    Ok(())
}

/// Returns the error for the last owner of `projects`.
pub(crate) fn last_owner(user: &str, projects: &str) -> Error {
    Error::denied(format!("{user} is the last owner of {projects}: add another one first"))
}

/// Returns an audit event about a member.
fn about(project: &Project, by: &Caller, event: &'static str, user: &str) -> AuditEvent {
    AuditEvent { project: Some(project.number), ..by.event(event, user) }
}

fn add(changes: &mut RecordChanges, project: &mut Project, member: &Member) {
    project.count(None, Some(member.role));
    changes.put(member, Precondition::Absent);
}
