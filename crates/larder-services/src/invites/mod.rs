//! Creates, lists and revokes project invitations, which also work for people without an account.
//! `acceptance` handles joining.
//!
//! An invitation is only valid while its creator may still invite, so that a former owner cannot
//! use one to rejoin. Every commit that adds an invitation also writes the project record, so that
//! concurrent commits conflict and cannot exceed the limit on invitations per project.

mod acceptance;

pub use acceptance::{AcceptedInvite, SignUp};

use crate::access::{Access, ProjectAction, authorize};
use crate::accounts::Accounts;
use crate::callers::{Caller, Callers, Credentials};
use crate::members::Members;
use crate::records::{
    AuditEvent, InviteRecord, Precondition, Prepared, ProjectRecord, RecordChanges, RecordPage,
    Records, Token, UnknownFields, Versioned, project_range, unknown_project,
};
use crate::{SharedDeps, retry};
use larder_core::{DAY_NS, Error, ProjectNumber, Result, Role, Timestamp};
use larder_drive::{Clock, Drive};
use larder_rest_proto::NewInvite;
use larder_store::catalog::{RecordCursor, RecordRange};
use std::sync::Arc;

/// The maximum number of invitations per project.
const MAX_INVITES_PER_PROJECT: usize = 100;
/// The maximum number of users who can join with one invitation.
const MAX_USES: u32 = 1000;
/// How long an invitation lasts by default: 7 days.
const DEFAULT_LIFETIME_NS: i64 = 7 * DAY_NS;
/// The maximum lifetime of an invitation: one year, allowing for a leap day.
const MAX_LIFETIME_NS: i64 = 366 * DAY_NS;

/// Manages the invitations of all projects.
pub struct Invites {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    callers: Arc<Callers>,
    access: Arc<Access>,
    members: Arc<Members>,
    accounts: Arc<Accounts>,
}

impl Invites {
    pub(crate) fn new(
        deps: &SharedDeps,
        members: &Arc<Members>,
        accounts: &Arc<Accounts>,
    ) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            callers: deps.callers.clone(),
            access: deps.access.clone(),
            members: members.clone(),
            accounts: accounts.clone(),
        })
    }

    /// Checks that the caller may invite people to a project, and therefore also to a project that
    /// is split from it. Returns the project's number.
    ///
    /// # Errors
    /// As for [`Self::create`].
    pub fn check_can_create(&self, caller: &Caller, project: &str) -> Result<ProjectNumber> {
        let found = self.access.resolve(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Manage)?;
        self.access.check_can_invite(caller, found.number)?;
        // Otherwise someone with stolen credentials could invite themselves and keep the new
        // account.
        self.callers.require_recent_login(caller)?;
        Ok(found.number)
    }

    /// Prepares an invitation to a project. Returns the invitation and its secret, which is not
    /// stored.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project; `Denied` if the user has not
    /// authenticated recently, or the project has 100 invitations; `Invalid` if the expiry or
    /// number of uses is out of range; `QuotaExceeded` if the project has no storage; catalog
    /// errors.
    pub fn create(
        &self,
        caller: &Caller,
        project: &str,
        request: &NewInvite,
    ) -> Result<Prepared<(InviteRecord, String)>> {
        let number = self.check_can_create(caller, project)?;

        let expires =
            self.validate_expiry(self.records.parse_expiry(request.expires.as_deref())?)?;
        let uses = request.uses.unwrap_or(1);
        if !(1..=MAX_USES).contains(&uses) {
            return Err(Error::invalid(format!(
                "uses: expected a number from 1 to {MAX_USES}"
            )));
        }

        let mut changes = RecordChanges::default();
        if caller.credentials != Credentials::Operator {
            // A user who is being removed must not leave an invitation behind.
            changes.require_unchanged(&self.records.user(&caller.user)?);
        }

        // Read the project before counting its invitations, and write it back unchanged. Of two
        // concurrent requests, one then fails with a conflict instead of exceeding the limit.
        let Versioned {
            version,
            record: project,
        } = self.records.project(number)?;
        if project.is_deleted() {
            return Err(unknown_project());
        }
        self.make_room(&mut changes, &project)?;
        changes.put(&project, Precondition::Version(version));

        let id = Token::new_id(self.random);
        let event = AuditEvent {
            project: Some(project.number),
            ..caller.audit_event("invite-made", &id)
        };
        let (secret, key) = Token::generate_secret(self.random);
        let invite = InviteRecord {
            key,
            id,
            project: project.number,
            role: request.role.unwrap_or(Role::Editor),
            creator: event.actor.clone(),
            is_from_admin: caller.is_admin(),
            created_at: self.clock.now(),
            expires,
            uses_left: uses,
            unknown_fields: UnknownFields::new(),
        };

        changes.put(&invite, Precondition::Absent);
        changes.audit(event);
        Ok(Prepared {
            value: (invite, secret),
            changes,
            records: self.records.clone(),
        })
    }

    /// Returns the validated expiry time of a new invitation.
    fn validate_expiry(&self, requested: Option<Timestamp>) -> Result<Timestamp> {
        let now = self.records.latest_now();
        let after = |length_ns: i64| Timestamp(now.0.saturating_add(length_ns));
        let expiry = requested.unwrap_or_else(|| after(DEFAULT_LIFETIME_NS));
        if expiry <= now || expiry > after(MAX_LIFETIME_NS) {
            return Err(Error::invalid(
                "expires: expected a time within the next year",
            ));
        }
        Ok(expiry)
    }

    /// Makes room for another invitation: at the limit, `changes` removes one that is used up or
    /// has expired.
    fn make_room(&self, changes: &mut RecordChanges, project: &ProjectRecord) -> Result<()> {
        let range = project_range(project.number);
        let invites: Vec<Versioned<InviteRecord>> =
            self.records.all(Some(InviteRecord::BY_PROJECT), &range)?;
        if invites.len() < MAX_INVITES_PER_PROJECT {
            return Ok(());
        }
        let now = self.home.retention().accepted_now();
        let spent = invites.iter().find(|invite| invite.record.is_spent(now));
        let limit_error = || {
            Error::denied(format!(
                "{} has {MAX_INVITES_PER_PROJECT} invitations: remove one first",
                project.name
            ))
        };
        changes.remove(spent.ok_or_else(limit_error)?);
        Ok(())
    }

    /// Returns a page of a project's usable invitations, in no particular order. Everyone who may
    /// list the members may list these too.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project; catalog errors.
    pub fn list(
        &self,
        caller: &Caller,
        project: &str,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<InviteRecord>> {
        let found = self.access.resolve(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Describe)?;
        let range = project_range(found.number);
        let mut page: RecordPage<InviteRecord> =
            self.records
                .list(Some(InviteRecord::BY_PROJECT), range, after, limit)?;
        let now = self.records.latest_now();
        page.items.retain(|invite| !invite.is_spent(now));
        Ok(page)
    }

    /// Removes an invitation. No further user can join with it.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project or invitation; catalog errors.
    pub fn remove(&self, caller: &Caller, project: &str, id: &str) -> Result<()> {
        let found = self.access.resolve(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Manage)?;
        retry(|| {
            let index_key = InviteRecord::index_key(found.number, id);
            let invite: Option<Versioned<InviteRecord>> = self
                .records
                .find_in(Some(InviteRecord::BY_PROJECT), &index_key)?;
            let unknown = || Error::not_found(format!("there is no invitation {id}"));
            let mut changes = RecordChanges::default();
            changes.remove(&invite.ok_or_else(unknown)?);
            changes.audit(AuditEvent {
                project: Some(found.number),
                ..caller.audit_event("invite-removed", id)
            });
            self.records.commit(changes)
        })
    }

    /// Removes the invitations to all projects.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn remove_all(&self) -> Result<()> {
        retry(|| {
            self.records
                .remove_invites(InviteRecord::BY_PROJECT, &RecordRange::All, None)
        })
    }

    /// Removes all invitations to a project that is being purged.
    ///
    /// # Errors
    /// `Conflict` if one of them changed concurrently; catalog errors.
    pub(crate) fn remove_for_project(&self, project: ProjectNumber) -> Result<()> {
        self.records
            .remove_invites(InviteRecord::BY_PROJECT, &project_range(project), None)
    }
}
