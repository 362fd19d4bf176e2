//! Invitations to a project, also for people without an account: makes, lists and removes them. `accepted`
//! lets users join.
//!
//! An invitation is valid only while its maker may still invite, so that a former owner cannot rejoin with
//! one. The record of the project guards the number of invitations: each commit that adds one also writes it.

mod accepted;

pub use accepted::{Joined, SignUp};

use crate::access::{Access, ProjectAction, permit};
use crate::accounts::Accounts;
use crate::callers::{Caller, Callers, Proof};
use crate::members::Members;
use crate::records::{
    Account, AuditEvent, Invite, Precondition, Prepared, Project, REMOVED_AT_ONCE, RecordChanges, RecordPage,
    Records, Token, UnknownFields, Versioned, of_project, unknown_project,
};
use crate::{ServiceParts, retry};
use larder_core::{DAY_NS, Error, ProjectNumber, Result, Role, Timestamp};
use larder_drive::{Clock, Drive};
use larder_messages::{NewInvite, time};
use larder_store::catalog::{RecordCursor, RecordRange};
use std::sync::Arc;

/// The most invitations of a project.
const INVITES_MAX: usize = 100;
/// The most users who can join with one invitation.
const USES_MAX: u32 = 1000;
/// How long an invitation lasts by default: 7 days.
const USUAL_NS: i64 = 7 * DAY_NS;
/// The longest time that an invitation can last: a year, which may have a leap day.
const LONGEST_NS: i64 = 366 * DAY_NS;

/// The invitations to all projects.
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
    pub(crate) fn new(parts: &ServiceParts, members: &Arc<Members>, accounts: &Arc<Accounts>) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            callers: parts.callers.clone(),
            access: parts.access.clone(),
            members: members.clone(),
            accounts: accounts.clone(),
        })
    }

    /// Prepares an invitation to a project. Returns it with its secret, which is not stored.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project; `Denied` for a user who is not there, and if
    /// the project has 100 invitations; `Invalid` for an end or a number of uses out of bounds; errors of the
    /// catalog.
    pub fn make(&self, by: &Caller, project: &str, new: &NewInvite) -> Result<Prepared<(Invite, String)>> {
        let found = self.access.locate(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Manage)?;
        // A thief could sign up with it, and keep that account.
        self.callers.check_presence(by)?;
        let expires = self.end_of(time::parse_given("expires", new.expires.as_deref())?)?;
        let uses = new.uses.unwrap_or(1);
        if !(1..=USES_MAX).contains(&uses) {
            return Err(Error::invalid(format!("uses: expected a number from 1 to {USES_MAX}")));
        }
        let mut changes = RecordChanges::default();
        if by.proof != Proof::Operator {
            // A user who is being removed must not leave an invitation behind.
            changes.expect(&self.records.user(&by.user)?);
        }
        // Read before the invitations, so that a concurrent new one causes a conflict.
        let Versioned { version, record: project } = self.records.project(found.number)?;
        if project.purge_at.is_some() {
            return Err(unknown_project());
        }
        self.make_room(&mut changes, &project)?;
        changes.put(&project, Precondition::Version(version));
        let id = Token::new_id(self.random);
        let event = AuditEvent { project: Some(project.number), ..by.event("invite-made", &id) };
        let (secret, key) = Token::secret(self.random);
        let invite = Invite {
            key,
            id,
            project: project.number,
            role: new.role.unwrap_or(Role::Editor),
            by: event.actor.clone(),
            is_from_admin: by.is_admin(),
            made: self.clock.now(),
            expires,
            uses_left: uses,
            other: UnknownFields::new(),
        };
        changes.put(&invite, Precondition::Absent);
        changes.note(event);
        Ok(Prepared { value: (invite, secret), changes, records: self.records.clone() })
    }

    /// Returns when a new invitation ends.
    fn end_of(&self, asked: Option<Timestamp>) -> Result<Timestamp> {
        let now = self.records.latest_now();
        let after = |length_ns: i64| Timestamp(now.0.saturating_add(length_ns));
        let end = asked.unwrap_or_else(|| after(USUAL_NS));
        if end <= now || end > after(LONGEST_NS) {
            return Err(Error::invalid("expires: expected a time within the next year"));
        }
        Ok(end)
    }

    /// Makes room for another invitation: at the limit, `changes` removes one that is used up or has expired.
    fn make_room(&self, changes: &mut RecordChanges, project: &Project) -> Result<()> {
        let range = of_project(project.number);
        let all: Vec<Versioned<Invite>> = self.records.all(Some(Invite::BY_PROJECT), &range)?;
        if all.len() < INVITES_MAX {
            return Ok(());
        }
        let now = self.home.retention().accepted_now();
        let spent = all.iter().find(|invite| invite.record.is_spent(now));
        let full =
            || Error::denied(format!("{} has {INVITES_MAX} invitations: remove one first", project.name));
        changes.remove(spent.ok_or_else(full)?);
        Ok(())
    }

    /// Returns a page of the invitations to a project with which users can still join, in no useful order.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project; errors of the catalog.
    pub fn list(
        &self,
        by: &Caller,
        project: &str,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Invite>> {
        let found = self.access.locate(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Manage)?;
        let range = of_project(found.number);
        let mut page: RecordPage<Invite> =
            self.records.list(Some(Invite::BY_PROJECT), range, after, limit)?;
        let now = self.records.latest_now();
        page.items.retain(|invite| !invite.is_spent(now));
        Ok(page)
    }

    /// Removes an invitation. No further user can join with it.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project or invitation; errors of the catalog.
    pub fn remove(&self, by: &Caller, project: &str, id: &str) -> Result<()> {
        let found = self.access.locate(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Manage)?;
        retry(|| {
            let place = Invite::place_of(found.number, id);
            let seen: Option<Versioned<Invite>> = self.records.find_in(Some(Invite::BY_PROJECT), &place)?;
            let unknown = || Error::not_found(format!("there is no invitation {id}"));
            let mut changes = RecordChanges::default();
            changes.remove(&seen.ok_or_else(unknown)?);
            changes.note(AuditEvent { project: Some(found.number), ..by.event("invite-removed", id) });
            self.records.commit(changes)
        })
    }

    /// Removes all invitations to a project that is being purged.
    ///
    /// # Errors
    /// `Conflict` if one of them changed meanwhile; errors of the catalog.
    pub(crate) fn end_invites_to(&self, project: ProjectNumber) -> Result<()> {
        self.end_invites(Invite::BY_PROJECT, &of_project(project), None)
    }

    /// Removes all invitations made by a user who is being removed.
    ///
    /// # Errors
    /// `Conflict` if one of them or the account changed meanwhile; errors of the catalog.
    pub(crate) fn end_invites_by(&self, maker: &Versioned<Account>) -> Result<()> {
        let range = RecordRange::Is(maker.record.name.clone().into_bytes());
        self.end_invites(Invite::BY_MAKER, &range, Some(maker))
    }

    fn end_invites(&self, index: u8, range: &RecordRange, maker: Option<&Versioned<Account>>) -> Result<()> {
        loop {
            let (found, _) =
                self.records.page::<Invite>(Some(index), range.clone(), None, REMOVED_AT_ONCE)?;
            if found.is_empty() {
                return Ok(());
            }
            let mut changes = RecordChanges::default();
            if let Some(maker) = maker {
                // Once the account is gone, another user may have its name.
                changes.expect(maker);
            }
            found.iter().for_each(|invite| changes.remove(invite));
            self.records.commit(changes)?;
        }
    }
}
