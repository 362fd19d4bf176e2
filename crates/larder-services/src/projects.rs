//! Projects: adds, changes, lists, deletes and restores them. `members` changes who is in them, and `access`
//! decides what members may do.

use crate::access::{Access, ID_LETTERS, ProjectAction, permit};
use crate::callers::Caller;
use crate::drives::Drives;
use crate::members::Members;
use crate::passwords::random_letters;
use crate::records::{
    AuditEvent, FormerHistory, Member, Precondition, Prepared, Project, RecordChanges, RecordPage, Records,
    Versioned, names_of_changed, unknown_project,
};
use crate::{ServiceParts, retry};
use larder_core::{DAY_NS, Error, ErrorKind, Name, ProjectNumber, Result, Role, Timestamp};
use larder_drive::Drive;
use larder_messages::{NewProject, ProjectChange};
use larder_protocol::QuotaSpace;
use larder_store::catalog::{RecordCursor, RecordRange};
use std::sync::Arc;

/// The longest name of a project, in bytes. A number may follow it where a member sees it.
const NAME_MAX_BYTES: usize = 100;
/// The most projects of a server besides `home`, including deleted ones.
const PROJECTS_MAX: u64 = 10_000;
/// How long a deleted project can be restored: 30 days.
const RESTORABLE_NS: i64 = 30 * DAY_NS;
/// The grace period before a shorter retention of the history applies: 7 days.
const HISTORY_GRACE_NS: i64 = 7 * DAY_NS;
/// The guard that counts the projects besides `home`.
pub(crate) const PROJECTS: &str = "projects";
/// The guard whose count is the last number of a project. Numbers are never reused.
const LAST_NUMBER: &str = "last-project";

/// A project in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedProject {
    /// The project.
    pub project: Versioned<Project>,
    /// The name under which the caller sees it; for an admin who is not a member, its own name.
    pub name: String,
    /// The role of the caller's user; `None` for an admin who is not a member.
    pub role: Option<Role>,
    /// The bytes of its files. Without a quota, deleted files count until they leave the history.
    pub used_bytes: u64,
}

/// The projects of a server.
pub struct Projects {
    records: Records,
    home: Arc<Drive>,
    random: fn(&mut [u8]),
    drives: Arc<Drives>,
    access: Arc<Access>,
    members: Arc<Members>,
}

impl Projects {
    pub(crate) fn new(parts: &ServiceParts, members: &Arc<Members>) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            random: parts.random,
            drives: parts.drives.clone(),
            access: parts.access.clone(),
            members: members.clone(),
        })
    }

    /// Prepares a project with the caller's user as its owner, who also pays for it. Its root folder is
    /// created when it is first opened.
    ///
    /// # Errors
    /// `Denied` for a token that is for files or for one project only, for a quota that no admin sets, and
    /// beyond 10,000 projects or 1,000 of the user; `QuotaExceeded` for a user with the quota 0, unless
    /// an admin adds the project; `Exists` if the user sees another project under this name; `Invalid` for a
    /// bad name; `NotFound` if the user does not exist; errors of the catalog.
    pub fn add(&self, by: &Caller, new: NewProject) -> Result<Prepared<Project>> {
        let NewProject { name, quota: quota_bytes, history_days } = new;
        by.must_manage_own()?;
        if quota_bytes.is_some() {
            by.must_be_admin()?;
        }
        let name = checked_name(&name)?;
        // Read first: a concurrent membership of the user changes this version, and causes a conflict.
        let account = self.records.user(&by.user)?;
        // Strangers who sign up have no quota. Folders and attributes take space, too, which no quota counts.
        if account.record.quota_bytes == Some(0) && !by.is_admin() {
            let error = Error::new(ErrorKind::QuotaExceeded, format!("{} has no room for projects", by.user));
            return Err(error.advise("ask an admin for a quota"));
        }
        let count = self.records.guard(PROJECTS)?;
        if count.record.count >= PROJECTS_MAX {
            return Err(Error::denied(format!("this server has {PROJECTS_MAX} projects: remove one first")));
        }
        let last = self.records.guard(LAST_NUMBER)?;
        let number = u32::try_from(last.record.count + 1).map(ProjectNumber);
        let number = number.map_err(|_| Error::denied("this server has used up the numbers of projects"))?;
        let id = format!("p{}", random_letters(self.random, ID_LETTERS));
        let payer = Some(by.user.clone());
        let mut project = Project { payer, quota_bytes, history_days, ..Project::new(number, id, name) };
        let label = self.access.own_label(&by.user, &project)?;
        let member = self.members.new_member(&project, &by.user, Role::Owner, label);
        project.count(None, Some(member.role));
        let mut changes = RecordChanges::default();
        changes.put(&account.record, Precondition::Version(account.version));
        changes.count(&count, count.record.count + 1);
        changes.count(&last, u64::from(number.0));
        changes.put(&project, Precondition::Absent);
        changes.put(&member, Precondition::Absent);
        changes.note(AuditEvent { project: Some(number), ..by.event("project-added", &project.id) });
        Ok(Prepared { value: project, changes, records: self.records.clone() })
    }

    /// Changes a project, with optimistic locking: `seen` is the version that the caller has read. Returns
    /// the new version.
    ///
    /// # Errors
    /// Errors of [`permit`]; `Denied` for the name and the history of `home`; `Conflict` if the project was
    /// changed since; `Exists` if the caller sees another project under the new name; `Invalid` for a bad
    /// name; errors of the catalog.
    pub fn change(
        &self,
        by: &Caller,
        seen: &Versioned<Project>,
        change: ProjectChange,
    ) -> Result<Versioned<Project>> {
        let ProjectChange { name, quota: quota_bytes, history_days, .. } = change;
        let number = seen.record.number;
        let action = if quota_bytes.is_some() { ProjectAction::Administer } else { ProjectAction::Manage };
        permit(by, number, self.access.role_in(number, &by.user)?, action)?;
        if seen.record.purge_at.is_some() {
            return Err(unknown_project());
        }
        if number == ProjectNumber::HOME && (name.is_some() || history_days.is_some()) {
            let error = Error::denied("`home` has the history of the server, and keeps its name");
            return Err(error.advise("set `history-days` in the configuration file"));
        }
        let settings = names_of_changed(&[
            (name.is_some(), "name"),
            (quota_bytes.is_some(), "quota"),
            (history_days.is_some(), "history_days"),
        ]);
        let mut after = seen.record.clone();
        after.quota_bytes = quota_bytes.unwrap_or(after.quota_bytes);
        let mut purge_at = None;
        if let Some(days) = history_days.filter(|days| *days != after.history_days) {
            purge_at = self.set_history(&mut after, days);
        }
        let mut changes = RecordChanges::default();
        if let Some(name) = name {
            after.name = checked_name(&name)?;
            self.rename_for(&mut changes, &by.user, &after)?;
        }
        changes.put(&after, Precondition::Version(seen.version));
        let event = by.event("project-changed", &after.id);
        changes.note(AuditEvent { project: Some(number), settings, purge_at, ..event });
        self.records.commit(changes)?;
        self.drives.renew_settings(number)?;
        self.records.project(number)
    }

    /// Sets the retention of a project's history, in days. A shorter retention applies only after a grace
    /// period, in which the change can be undone. Returns the end of this period.
    fn set_history(&self, project: &mut Project, days: Option<u32>) -> Option<Timestamp> {
        let length_ns = self.drives.history_ns(project);
        project.history_days = days;
        project.former_history = None;
        if self.drives.history_ns(project) < length_ns {
            let until = self.records.end_after(HISTORY_GRACE_NS);
            project.former_history = Some(FormerHistory { length_ns, until });
        }
        project.former_history.map(|former| former.until)
    }

    /// Lets `user` see a project under its new name, if the user is a member.
    fn rename_for(&self, changes: &mut RecordChanges, user: &str, project: &Project) -> Result<()> {
        let Some(Versioned { version, record: member }) = self.records.member(project.number, user)? else {
            return Ok(());
        };
        if member.label == project.name {
            return Ok(());
        }
        let account = self.records.user(user)?;
        let label = self.access.own_label(user, project)?;
        changes.put(&account.record, Precondition::Version(account.version));
        changes.put(&Member { label, ..member }, Precondition::Version(version));
        Ok(())
    }

    /// Deletes a project. It can be restored for 30 days. Returns when it will be purged, also if it was
    /// deleted before.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project; `Denied` for `home`; errors of the catalog.
    pub fn delete(&self, by: &Caller, project: &str) -> Result<Timestamp> {
        let (number, purge_at) = retry(|| {
            let Versioned { version, record: before } = self.find_managed(by, project)?;
            let number = before.number;
            if let Some(purge_at) = before.purge_at {
                return self.records.wait_durable().map(|()| (number, purge_at));
            }
            if before.number == ProjectNumber::HOME {
                return Err(Error::denied("`home` cannot be deleted"));
            }
            let purge_at = self.records.end_after(RESTORABLE_NS);
            let mut changes = RecordChanges::default();
            let event = by.event("project-deleted", &before.id);
            changes.note(AuditEvent { project: Some(before.number), purge_at: Some(purge_at), ..event });
            changes.put(&Project { purge_at: Some(purge_at), ..before }, Precondition::Version(version));
            self.records.commit(changes).map(|()| (number, purge_at))
        })?;
        self.drives.end_fetching(number);
        Ok(purge_at)
    }

    /// Restores a deleted project. Does nothing if it is not deleted.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project, and once its purge has begun; `Denied` if
    /// devices hold contents of it, and of too many others by now; errors of the catalog.
    pub fn restore(&self, by: &Caller, project: &str) -> Result<()> {
        let number = retry(|| {
            let Versioned { version, record: before } = self.find_managed(by, project)?;
            let number = before.number;
            if before.purge_at.is_none() {
                return self.records.wait_durable().map(|()| number);
            }
            self.drives.check_place_again(number)?;
            let mut changes = RecordChanges::default();
            let event = by.event("project-restored", &before.id);
            changes.note(AuditEvent { project: Some(before.number), ..event });
            changes.put(&Project { purge_at: None, ..before }, Precondition::Version(version));
            self.records.commit(changes).map(|()| number)
        })?;
        self.drives.resume_fetching(number)
    }

    /// Returns a project in use, or one that can be restored, if the caller may manage it.
    fn find_managed(&self, by: &Caller, project: &str) -> Result<Versioned<Project>> {
        let found = self.access.locate_any(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Manage)?;
        let project = self.records.project(found.number)?;
        if project.record.is_purged { Err(unknown_project()) } else { Ok(project) }
    }

    /// Returns a page of the projects that the caller's user is a member of, or of all projects for an admin:
    /// either those in use, or those that can be restored.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn list(
        &self,
        by: &Caller,
        is_deleted: bool,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<ListedProject>> {
        let (found, next) = if by.is_admin() {
            self.records.page::<Project>(None, RecordRange::All, after, limit)?
        } else {
            let range = RecordRange::Is(by.user.clone().into_bytes());
            let (own, next) = self.records.page::<Member>(Some(Member::BY_USER), range, after, limit)?;
            let project = |member: &Versioned<Member>| {
                self.records.find::<Project>(&Project::key_of(member.record.project)).transpose()
            };
            (own.iter().filter_map(project).collect::<Result<Vec<_>>>()?, next)
        };
        let mut items = Vec::new();
        for project in found {
            let Project { number, purge_at, is_purged, .. } = project.record;
            let role = self.access.role_in(number, &by.user)?;
            let is_shown = permit(by, number, role, ProjectAction::Describe).is_ok();
            if is_shown && !is_purged && purge_at.is_some() == is_deleted {
                items.push(self.describe(by, project)?);
            }
        }
        Ok(RecordPage { items, next })
    }

    /// Returns a project in use, or one that can be restored.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project; errors of the catalog.
    pub fn listed(&self, by: &Caller, project: &str) -> Result<ListedProject> {
        let found = self.access.locate_any(by, project)?;
        permit(by, found.number, found.role, ProjectAction::Describe)?;
        self.describe(by, self.records.project(found.number)?)
    }

    fn describe(&self, by: &Caller, mut project: Versioned<Project>) -> Result<ListedProject> {
        let now = self.home.retention().accepted_now();
        let former = project.record.former_history;
        project.record.former_history = former.filter(|former| now < former.until);
        let number = project.record.number;
        let own = self.access.own_project(number, &by.user)?;
        let name = own.as_ref().map_or_else(|| project.record.name.clone(), |own| own.name.to_string());
        Ok(ListedProject {
            name,
            role: own.map(|own| own.role),
            used_bytes: self.drives.shown_size(number),
            project,
        })
    }

    /// Returns the id of a project, or `None` if it is purged.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn id_of(&self, number: ProjectNumber) -> Result<Option<String>> {
        let found: Option<Versioned<Project>> = self.records.find(&Project::key_of(number))?;
        Ok(found.map(|kept| kept.record).filter(|project| !project.is_purged).map(|project| project.id))
    }

    /// Returns the space that the caller's user can fill. With a quota, that is in the projects that count
    /// against it. Without one, and for guests, whose quota is 0, it is in all projects of the user.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog and the disk.
    pub fn space_of(&self, by: &Caller) -> Result<QuotaSpace> {
        let mut used_bytes: u64 = 0;
        let mut left_bytes: u64 = 0;
        if let Some(quota_bytes) = self.records.user(&by.user)?.record.quota_bytes.filter(|bytes| *bytes > 0)
        {
            used_bytes = self.drives.used_by(&by.user)?;
            left_bytes = quota_bytes.saturating_sub(used_bytes);
        } else {
            let projects = self.access.visible_projects(by)?;
            // One that cannot be read must not keep the user from the others.
            for usage in projects
                .iter()
                .filter_map(|project| self.drives.open(project.number).ok()?.quota().usage().ok())
            {
                used_bytes = used_bytes.saturating_add(usage.used_bytes);
                left_bytes = left_bytes.saturating_add(usage.available_bytes);
            }
        }
        Ok(QuotaSpace { used_bytes, available_bytes: left_bytes.min(self.home.quota().free_bytes()?) })
    }
}

/// Returns the name of a project as text.
fn checked_name(name: &str) -> Result<String> {
    let name = Name::new(name).map_err(|error| Error::invalid(format!("name: {error}")))?;
    let text = std::str::from_utf8(name.as_bytes()).ok().filter(|text| {
        text.len() <= NAME_MAX_BYTES && text.trim() == *text && !text.contains(char::is_control)
    });
    let rule = "name: expected at most 100 bytes of text, without control characters, or spaces at its ends";
    text.map(str::to_owned).ok_or_else(|| Error::invalid(rule))
}
