//! Adds and removes project members, and changes their roles.
//!
//! Changes use optimistic locking. Every commit that changes a member also writes the project
//! record, which counts the owners. A commit that adds a member also writes the user's account, so
//! that concurrent commits cannot give two of the user's projects the same name.

use crate::access::{Access, ProjectAction, authorize};
use crate::callers::{Caller, Credentials};
use crate::drives::Drives;
use crate::records::{
    Account, AuditEvent, BY_KEY, MemberRecord, Precondition, Prepared, ProjectRecord,
    RecordChanges, RecordPage, Records, UnknownFields, Versioned, project_range,
};
use crate::shares::ShareLinks;
use crate::tokens::Tokens;
use crate::uploads::Uploads;
use crate::{SharedDeps, retry};
use larder_core::{Error, ErrorCode, ErrorKind, ProjectNumber, Result, Role};
use larder_drive::Clock;
use larder_rest_proto::NewMember;
use larder_store::CatalogChange;
use larder_store::catalog::{RecordCursor, RecordTable};
use std::sync::Arc;

/// The maximum number of members per project.
const MAX_MEMBERS: u64 = 10_000;

/// A member who joined, left or changed role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedMember {
    /// The user's name.
    pub user: String,
    /// The current record, or `None` if the user is not a member.
    pub current: Option<MemberRecord>,
}

/// Manages the members of all projects.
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
        deps: &SharedDeps,
        tokens: &Arc<Tokens>,
        shares: &Arc<ShareLinks>,
        uploads: &Arc<Uploads>,
    ) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            clock: deps.clock.clone(),
            drives: deps.drives.clone(),
            access: deps.access.clone(),
            tokens: tokens.clone(),
            shares: shares.clone(),
            uploads: uploads.clone(),
        })
    }

    /// Returns a page of the members of a project, sorted by name.
    ///
    /// # Errors
    /// `NotFound` for a project that the caller may not see; `Corrupt` for a damaged record;
    /// catalog errors.
    pub fn list(
        &self,
        caller: &Caller,
        project: &str,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<MemberRecord>> {
        let found = self.access.resolve(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Describe)?;
        self.records
            .list(BY_KEY, project_range(found.number), after, limit)
    }

    /// Prepares a commit that adds a member, or changes the role of an existing member.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project or user; `Denied` if the user
    /// has to be invited, when demoting the last owner, or if the project has 10,000 members or the
    /// user has 1,000 projects; catalog errors.
    pub fn set(
        &self,
        caller: &Caller,
        project: &str,
        new_member: NewMember,
    ) -> Result<Prepared<MemberRecord>> {
        self.prepare_member(caller, project, new_member, Precondition::Any)
    }

    /// Changes a member's role. A member who becomes a viewer loses their locks, because viewers
    /// cannot release them.
    ///
    /// # Errors
    /// `NotFound` if the user is not a member; errors from [`Members::set`] and the store.
    pub fn update_role(
        &self,
        caller: &Caller,
        project: &str,
        new_member: &NewMember,
    ) -> Result<MemberRecord> {
        let member = retry(|| {
            let prepared = self.set(caller, project, new_member.clone())?;
            let existing = self
                .records
                .member(prepared.value.project, &prepared.value.user)?;
            if existing.is_none() {
                return Err(Error::not_found(format!(
                    "{} is not a member",
                    new_member.user
                )));
            }
            prepared.commit()
        })?;
        if member.role == Role::Viewer {
            self.drives
                .open(member.project)?
                .locks()
                .release_all_for_user(&member.user)?;
        }
        Ok(member)
    }

    /// Prepares a commit that adds a member.
    ///
    /// # Errors
    /// `Exists` if the user is already a member; errors from [`Members::set`].
    pub fn add(
        &self,
        caller: &Caller,
        project: &str,
        new_member: NewMember,
    ) -> Result<Prepared<MemberRecord>> {
        self.prepare_member(caller, project, new_member, Precondition::Absent)
    }

    /// Checks that the caller could add `user` to a project that is split from `project`.
    ///
    /// # Errors
    /// As for [`Self::add`].
    pub fn check_can_add(&self, caller: &Caller, project: &str, user: &str) -> Result<()> {
        let member = NewMember {
            user: user.to_owned(),
            role: Role::Viewer,
        };
        match self.add(caller, project, member) {
            // The prepared commit is dropped.
            Ok(_) => Ok(()),
            // The split carries over the existing members.
            Err(error) if error.kind() == ErrorKind::Exists => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Prepares a commit that gives a user a role. If `precondition` is `Absent`, the user must not
    /// be a member yet.
    fn prepare_member(
        &self,
        caller: &Caller,
        project: &str,
        new_member: NewMember,
        precondition: Precondition,
    ) -> Result<Prepared<MemberRecord>> {
        let found = self.access.resolve(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Manage)?;
        let NewMember { user, role } = new_member;
        let user = self.records.user_name(&user)?;

        // Read the account first. If the user joins a project concurrently, the account's version
        // changes, and this commit fails with a conflict.
        let account = self.records.user(&user)?;
        let existing = self.records.member(found.number, &user)?;
        let is_member = existing.is_some();
        if precondition == Precondition::Absent && is_member {
            return Err(Error::exists(format!("{user} is already a member"))
                .with_hint("to give them another role, run `larder project member change`")
                .with_code(ErrorCode::AlreadyMember));
        }
        if !is_member {
            self.access.check_can_add_without_invite(caller, &user)?;
        }

        let Versioned {
            version,
            record: mut project,
        } = self.records.project(found.number)?;
        let mut changes = RecordChanges::default();
        let value = self.upsert(&mut changes, &mut project, &account, role, added_by(caller))?;
        if existing.is_some_and(|existing| !role.includes(existing.record.role)) {
            self.records
                .withdraw_invites_above(&mut changes, project.number, Some(role))?;
        }
        changes.put(&project, Precondition::Version(version));
        changes.audit(member_event(&project, caller, "member-set", &user));
        Ok(Prepared {
            value,
            changes,
            records: self.records.clone(),
        })
    }

    /// Removes a member from an active or deleted project, along with their locks, share links,
    /// uploads and tokens restricted to this project. Does nothing if the user is not a member.
    /// All open invitations to the project end too, because the user may hold one.
    ///
    /// Members may remove themselves, but not with a token, because they cannot rejoin on their own
    /// afterward.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project; `Denied` if a member uses a
    /// token to remove themselves, or if the user is the last owner; catalog errors.
    pub fn remove(&self, caller: &Caller, project: &str, user: &str) -> Result<()> {
        let found = self.access.resolve_including_deleted(caller, project)?;
        let user = self.records.user_name(user)?;
        let user = user.as_str();

        let is_self = user == caller.user;
        if is_self {
            authorize(caller, found.number, found.role, ProjectAction::Describe)?;
            caller.require_password_login()?;
        } else {
            authorize(caller, found.number, found.role, ProjectAction::Manage)?;
        }

        retry(|| {
            let Some(existing) = self.records.member(found.number, user)? else {
                // The commit that removed the member may not be durable yet.
                return self.records.wait_durable();
            };
            if self.records.account_being_removed(user)?.is_some() {
                // The user is being deleted, which also removes this membership.
                return Ok(());
            }

            let Versioned {
                version,
                record: mut project,
            } = self.records.project(found.number)?;
            let mut changes = RecordChanges::default();
            remove_member(&mut changes, &mut project, &existing)?;
            self.records
                .withdraw_invites_above(&mut changes, found.number, None)?;

            // Remove the share links before committing the member's removal. In the opposite order,
            // a crash between the two steps would leave links that a later user with the same name
            // inherits.
            self.shares.remove_created_by(found.number, user)?;
            changes.put(&project, Precondition::Version(version));
            changes.audit(member_event(&project, caller, "member-removed", user));
            self.records.commit(changes)
        })?;

        self.release_locks_and_favorites(found.number, user)?;
        // Repeat, to catch links created in the meantime.
        self.shares.remove_created_by(found.number, user)?;
        self.uploads.remove_for_user(user, Some(found.number))?;
        self.tokens.remove_restricted_to(found.number, user)
    }

    /// Makes the user `new_owner` an owner. If the caller is that user or an admin, the user also
    /// becomes the payer. An admin caller who was an owner of the project then becomes an editor.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project or user; `Denied` if the user
    /// has to be invited first, or for `home`, which has no payer; `QuotaExceeded` if the project
    /// does not fit in the user's quota; catalog errors.
    pub fn transfer_project(&self, caller: &Caller, project: &str, new_owner: &str) -> Result<()> {
        let found = self.access.resolve(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Manage)?;
        if found.number == ProjectNumber::HOME {
            return Err(Error::denied(
                "`home` belongs to the server: add an owner instead",
            ));
        }

        let new_owner = self.records.user_name(new_owner)?;
        let new_owner = new_owner.as_str();
        if self.records.member(found.number, new_owner)?.is_none() {
            self.access
                .check_can_add_without_invite(caller, new_owner)?;
        }

        let changes_payer = caller.user == new_owner || caller.is_admin();
        retry(|| {
            let account = self.records.user(new_owner)?;
            let Versioned {
                version,
                record: mut project,
            } = self.records.project(found.number)?;
            if changes_payer && project.payer.as_deref() != Some(new_owner) {
                self.check_payer_quota(&account.record, found.number)?;
            }

            let mut changes = RecordChanges::default();
            self.upsert(
                &mut changes,
                &mut project,
                &account,
                Role::Owner,
                added_by(caller),
            )?;
            if changes_payer {
                project.payer = Some(new_owner.to_owned());
                if let Some(own) = self.records.member(found.number, &caller.user)?
                    && own.record.role == Role::Owner
                    && own.record.user != new_owner
                {
                    change_role(&mut changes, &mut project, &own, Some(Role::Editor))?;
                }
            }

            changes.put(&project, Precondition::Version(version));
            let event = if changes_payer {
                "project-transferred"
            } else {
                "member-set"
            };
            changes.audit(member_event(&project, caller, event, new_owner));
            self.records.commit(changes)
        })
    }

    /// Makes `successor` an owner of a project, and its payer if that is the `leaving` user.
    pub(crate) fn succeed(
        &self,
        caller: &Caller,
        number: ProjectNumber,
        leaving: &str,
        successor: &str,
    ) -> Result<()> {
        retry(|| {
            let account = self.records.user(successor)?;
            let Versioned {
                version,
                record: mut project,
            } = self.records.project(number)?;

            let mut changes = RecordChanges::default();
            self.upsert(
                &mut changes,
                &mut project,
                &account,
                Role::Owner,
                added_by(caller),
            )?;
            if project.payer.as_deref() == Some(leaving) {
                self.check_payer_quota(&account.record, number)?;
                project.payer = Some(successor.to_owned());
            }

            changes.put(&project, Precondition::Version(version));
            changes.audit(member_event(
                &project,
                caller,
                "project-transferred",
                successor,
            ));
            self.records.commit(changes)
        })
    }

    fn check_payer_quota(&self, account: &Account, project: ProjectNumber) -> Result<()> {
        let Account {
            name, quota_bytes, ..
        } = account;
        let Some(quota_bytes) = *quota_bytes else {
            return Ok(());
        };
        if self.drives.fits_quota(name, quota_bytes, project)? {
            return Ok(());
        }
        // Omit the numbers, which would reveal the user's usage in other projects.
        let message = format!("the project would exceed the quota of {name}");
        let hint = format!("an admin can raise it with `larder user change {name} --quota SIZE`");
        Err(Error::new(ErrorKind::QuotaExceeded, message).with_hint(hint))
    }

    /// Gives a user a role in a project, adding them as a member if necessary. The caller must
    /// store `project`. See [`Access::label_for_joining`] for `added_by`.
    ///
    /// # Errors
    /// `Denied` when demoting the last owner, or if a limit is reached; catalog errors.
    pub(crate) fn upsert(
        &self,
        changes: &mut RecordChanges,
        project: &mut ProjectRecord,
        account: &Versioned<Account>,
        role: Role,
        added_by: Option<&str>,
    ) -> Result<MemberRecord> {
        let user = &account.record.name;
        // Rewrite the account, so that a concurrent join or removal of this user causes a conflict.
        changes.put(&account.record, Precondition::Version(account.version));
        if let Some(existing) = self.records.member(project.number, user)? {
            change_role(changes, project, &existing, Some(role))?;
            return Ok(MemberRecord {
                role,
                ..existing.record
            });
        }
        let label = self.access.label_for_joining(user, project, added_by)?;
        self.join(changes, project, user, role, label)
    }

    /// Adds a user who is not a member yet. The caller must store `project` and the user's account
    /// in the same commit.
    ///
    /// # Errors
    /// `Denied` if the project has too many members.
    pub(crate) fn join(
        &self,
        changes: &mut RecordChanges,
        project: &mut ProjectRecord,
        user: &str,
        role: Role,
        label: String,
    ) -> Result<MemberRecord> {
        if project.members >= MAX_MEMBERS {
            let message = format!(
                "{} has {MAX_MEMBERS} members: remove one first",
                project.name
            );
            return Err(Error::denied(message));
        }
        let member = self.new_member(project, user, role, label);
        add(changes, project, &member);
        Ok(member)
    }

    /// Adds a new user to `home`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn join_home(
        &self,
        changes: &mut RecordChanges,
        user: &str,
        role: Role,
    ) -> Result<()> {
        let Versioned {
            version,
            record: mut home,
        } = self.records.project(ProjectNumber::HOME)?;
        let member = self.new_member(&home, user, role, self.access.available_label(user, &home)?);
        add(changes, &mut home, &member);
        changes.put(&home, Precondition::Version(version));
        Ok(())
    }

    /// Returns the member record for a user who joins a project now. `label` is the name under
    /// which the user sees the project.
    pub(crate) fn new_member(
        &self,
        project: &ProjectRecord,
        user: &str,
        role: Role,
        label: String,
    ) -> MemberRecord {
        MemberRecord {
            project: project.number,
            user: user.to_owned(),
            role,
            label,
            renamed_at: None,
            joined_at: self.clock.now(),
            has_changed_role: false,
            unknown_fields: UnknownFields::new(),
        }
    }

    /// Returns the member that an entry of a project's change feed is about, or `None` if it is
    /// about something else.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn changed_member(&self, change: &CatalogChange) -> Result<Option<ChangedMember>> {
        let CatalogChange::Record {
            table: RecordTable::Members,
            key,
        } = change
        else {
            return Ok(None);
        };
        // The key is the project number, followed by the user name.
        let Some((number, user)) = key.split_first_chunk() else {
            return Ok(None);
        };
        let number = ProjectNumber(u32::from_be_bytes(*number));
        let user = String::from_utf8_lossy(user).into_owned();
        let current = self
            .records
            .member(number, &user)?
            .map(|stored| stored.record);
        Ok(Some(ChangedMember { user, current }))
    }

    /// Releases a user's locks in all projects. One failure does not stop the others.
    pub(crate) fn release_locks(&self, user: &str) -> Result<()> {
        let mut outcome = Ok(());
        for member in self.records.memberships(user)? {
            let project = self.records.project(member.record.project)?.record;
            if !project.is_hidden() {
                let drive = self.drives.open(project.number);
                let released = drive.and_then(|drive| drive.locks().release_all_for_user(user));
                outcome = outcome.and(released.map(drop));
            }
        }
        outcome
    }

    /// Withdraws the invitations to all projects of a disabled user, who could sign up with them.
    pub(crate) fn withdraw_invites(&self, user: &str) -> Result<()> {
        for member in self.records.memberships(user)? {
            retry(|| {
                let project = self.records.project(member.record.project)?;
                let mut changes = RecordChanges::default();
                self.records
                    .withdraw_invites_above(&mut changes, project.record.number, None)?;
                changes.put(&project.record, Precondition::Version(project.version));
                self.records.commit(changes)
            })?;
        }
        Ok(())
    }

    /// Removes the locks and favorites of a user who has left a project.
    ///
    /// # Errors
    /// `NotFound` for an unknown project; store errors.
    pub(crate) fn release_locks_and_favorites(
        &self,
        project: ProjectNumber,
        user: &str,
    ) -> Result<()> {
        let drive = self.drives.open(project)?;
        drive.locks().release_all_for_user(user)?;
        drive.favorites().remove_all(user)
    }
}

/// Removes a member. The caller must store `project`.
///
/// # Errors
/// `Denied` if the member is the last owner or the payer.
pub(crate) fn remove_member(
    changes: &mut RecordChanges,
    project: &mut ProjectRecord,
    existing: &Versioned<MemberRecord>,
) -> Result<()> {
    change_role(changes, project, existing, None)
}

/// Changes the role of a member, or removes the member if `role` is `None`. The caller must store
/// `project`.
///
/// # Errors
/// `Denied` if this would demote or remove the last owner or the payer.
pub(crate) fn change_role(
    changes: &mut RecordChanges,
    project: &mut ProjectRecord,
    existing: &Versioned<MemberRecord>,
    role: Option<Role>,
) -> Result<()> {
    let MemberRecord {
        user,
        role: old_role,
        ..
    } = &existing.record;

    project.update_counts(Some(*old_role), role);
    if *old_role == Role::Owner && role != Some(Role::Owner) {
        // A deleted project may lose its last owner, because an admin who restores it can add a new
        // one.
        if project.owners == 0 && !project.is_deleted() {
            return Err(last_owner_error(user, &project.name));
        }
        if project.payer.as_ref() == Some(user) {
            let message = format!(
                "{user} pays for {}: transfer it to another owner first",
                project.name
            );
            return Err(Error::denied(message));
        }
    }

    match role {
        Some(role) => {
            let changed = MemberRecord {
                role,
                has_changed_role: true,
                ..existing.record.clone()
            };
            changes.put(&changed, Precondition::Version(existing.version));
        }
        None => changes.remove(existing),
    }
    Ok(())
}

/// Returns the error for an attempt to remove or demote `user`, who is the last owner of
/// `projects`.
pub(crate) fn last_owner_error(user: &str, projects: &str) -> Error {
    Error::denied(format!(
        "{user} is the last owner of {projects}: add another one first"
    ))
    .with_code(ErrorCode::LastOwner)
}

/// Returns the user whom a new member's label names, or `None` for the operator.
fn added_by(caller: &Caller) -> Option<&str> {
    (caller.credentials != Credentials::Operator).then_some(caller.user.as_str())
}

/// Returns an audit event about a member.
fn member_event(
    project: &ProjectRecord,
    caller: &Caller,
    event: &'static str,
    user: &str,
) -> AuditEvent {
    AuditEvent {
        project: Some(project.number),
        ..caller.audit_event(event, user)
    }
}

fn add(changes: &mut RecordChanges, project: &mut ProjectRecord, member: &MemberRecord) {
    project.update_counts(None, Some(member.role));
    changes.put(member, Precondition::Absent);
}
