//! Creates, updates, lists, deletes and restores projects. `members` manages their membership, and
//! `access` decides what members may do.

use crate::access::{Access, PROJECT_ID_CHARS, ProjectAction, VisibleProject, authorize};
use crate::callers::Caller;
use crate::drives::Drives;
use crate::members::Members;
use crate::passwords::random_chars;
use crate::records::{
    Account, AuditEvent, BY_KEY, FormerRetention, MemberRecord, PRIVATE_LABEL, Precondition,
    Prepared, ProjectRecord, RecordChanges, RecordPage, Records, Scopes, Versioned, changed_names,
    private_project_name, project_range, unknown_project,
};
use crate::{SharedDeps, retry};
use larder_core::{DAY_NS, Error, ErrorKind, Name, ProjectNumber, Result, Role, Timestamp};
use larder_device_proto::QuotaSpace;
use larder_drive::Drive;
use larder_policy::point_in_time;
use larder_rest_proto::{NewProject, ProjectChange};
use larder_store::catalog::{RecordCursor, RecordRange};
use std::sync::Arc;

/// The maximum length of a project name, in bytes. The name that a member sees may have
/// suffixes on top of this.
const MAX_NAME_BYTES: usize = 100;
/// The maximum number of projects on a server, including deleted projects. `home` and private
/// projects do not count, so that sign-ups cannot use up the limit.
const MAX_PROJECTS: u64 = 10_000;
/// How long a deleted project can be restored: 30 days.
pub(crate) const RESTORE_WINDOW_NS: i64 = 30 * DAY_NS;
/// The grace period before a shorter history retention takes effect: 7 days.
const HISTORY_GRACE_NS: i64 = 7 * DAY_NS;
/// The name of the guard record (a shared counter) that counts projects toward [`MAX_PROJECTS`].
pub(crate) const PROJECTS_GUARD: &str = "projects";
/// The name of the guard record that stores the last assigned project number. Numbers are never
/// reused.
const LAST_NUMBER_GUARD: &str = "last-project";

/// A project, with the details that are shown to a particular caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectInfo {
    /// The project.
    pub project: Versioned<ProjectRecord>,
    /// The name as the caller sees it. An admin who is not a member sees the project's own name.
    pub name: String,
    /// The role of the caller's user; `None` for an admin who is not a member.
    pub role: Option<Role>,
    /// The total size of the project's files. Without a quota, deleted files count until they are
    /// purged from the history.
    pub used_bytes: u64,
}

/// Checks that the caller, whose account this is, may have another project. Self-registered users
/// have a quota of 0. They must not create projects, because folders and attributes also take space
/// and are not counted by any quota.
fn check_has_quota(caller: &Caller, account: &Account) -> Result<()> {
    if account.quota_bytes == Some(0) && !caller.is_admin() {
        let error = Error::new(
            ErrorKind::QuotaExceeded,
            format!("{} has no quota for projects", caller.user),
        );
        return Err(error.with_hint("ask an admin for a quota"));
    }
    Ok(())
}

/// Manages the projects of a server.
pub struct Projects {
    records: Records,
    home: Arc<Drive>,
    random: fn(&mut [u8]),
    drives: Arc<Drives>,
    access: Arc<Access>,
    members: Arc<Members>,
}

impl Projects {
    pub(crate) fn new(deps: &SharedDeps, members: &Arc<Members>) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            random: deps.random,
            drives: deps.drives.clone(),
            access: deps.access.clone(),
            members: members.clone(),
        })
    }

    /// Prepares a new project with the caller's user as its owner and payer. The root folder is
    /// created when the project is first opened.
    ///
    /// # Errors
    /// - `Denied` for a file-only or single-project token, if a non-admin sets a quota, or if the
    ///   server has 10,000 projects or the user has 1,000.
    /// - `QuotaExceeded` if the user has a quota of 0 and is not an admin.
    /// - `Exists` if the user already sees another project under this name.
    /// - `Invalid` for a bad name; `NotFound` if the user does not exist; catalog errors.
    pub fn add(&self, caller: &Caller, new_project: NewProject) -> Result<Prepared<ProjectRecord>> {
        let NewProject {
            name,
            quota: quota_bytes,
            history_days,
        } = new_project;
        caller.require_self_management()?;
        if quota_bytes.is_some() {
            caller.require_admin()?;
        }
        let name = validate_name(&name)?;

        // Read the account first. If the user joins a project concurrently, the account's version
        // changes, and this commit fails with a conflict.
        let account = self.records.user(&caller.user)?;
        check_has_quota(caller, &account.record)?;

        let mut changes = RecordChanges::default();
        let payer = Some(caller.user.clone());
        let mut project = ProjectRecord {
            payer,
            quota_bytes,
            history_days,
            ..self.allocate(&mut changes, name)?
        };
        let number = project.number;
        self.access.require_exact_label(&caller.user, &project)?;
        // The project may get members later, who must not receive the uploads of a phone.
        let label = self.access.chosen_label(&caller.user, &project)?;
        let member = self
            .members
            .new_member(&project, &caller.user, Role::Owner, label);
        project.update_counts(None, Some(member.role));

        changes.put(&account.record, Precondition::Version(account.version));
        changes.put(&project, Precondition::Absent);
        changes.put(&member, Precondition::Absent);
        changes.audit(AuditEvent {
            project: Some(number),
            ..caller.audit_event("project-added", &project.id)
        });
        Ok(Prepared {
            value: project,
            changes,
            records: self.records.clone(),
        })
    }

    /// Reserves a number and an ID, and returns a project without members, which the caller must
    /// store.
    ///
    /// # Errors
    /// `Denied` if the server has too many projects; catalog errors.
    pub(crate) fn allocate(
        &self,
        changes: &mut RecordChanges,
        name: String,
    ) -> Result<ProjectRecord> {
        let count_guard = self.records.guard(PROJECTS_GUARD)?;
        if count_guard.record.count >= MAX_PROJECTS {
            return Err(Error::denied(format!(
                "this server has {MAX_PROJECTS} projects: remove one first"
            )));
        }
        changes.set_count(&count_guard, count_guard.record.count + 1);
        self.allocate_uncounted(changes, name)
    }

    /// Like [`Projects::allocate`], but the project does not count toward [`MAX_PROJECTS`].
    fn allocate_uncounted(
        &self,
        changes: &mut RecordChanges,
        name: String,
    ) -> Result<ProjectRecord> {
        let last_number = self.records.guard(LAST_NUMBER_GUARD)?;
        let number = u32::try_from(last_number.record.count + 1).map(ProjectNumber);
        let number =
            number.map_err(|_| Error::denied("this server has run out of project numbers"))?;
        let id = format!("p{}", random_chars(self.random, PROJECT_ID_CHARS));
        changes.set_count(&last_number, u64::from(number.0));
        Ok(ProjectRecord::new(number, id, name))
    }

    /// Returns the private project of `user`, or `None` if the user has deleted or shared it. This
    /// does not check whether a caller's credentials cover the project.
    ///
    /// # Errors
    /// `NotFound` for an unknown user; catalog errors.
    pub fn private_project(&self, user: &str) -> Result<Option<VisibleProject>> {
        let number = self.records.user(user)?.record.private_project;
        let active = self.access.own_projects(user)?.active;
        let Some(own) = active.iter().find(|own| Some(own.number) == number) else {
            return Ok(None);
        };
        if !self.records.project(own.number)?.record.is_private() {
            return Ok(None);
        }
        Ok(Some(own.clone()))
    }

    /// Returns the caller's private project. If the user has deleted or shared it, creates another
    /// one first, so that the uploads of a phone always have a private place.
    ///
    /// # Errors
    /// `Denied` if the user has too many projects, or if the credentials could not write to a new
    /// project; `QuotaExceeded` if the user has no storage; catalog errors.
    pub fn ensure_private_project(&self, caller: &Caller) -> Result<VisibleProject> {
        retry(|| {
            // Read the account first, so that concurrent uploads create only one project.
            let mut account = self.records.user(&caller.user)?;
            if let Some(private) = self.private_project(&caller.user)? {
                return Ok(private);
            }
            if caller.scopes < Scopes::Write || caller.only_project.is_some() {
                return Err(Error::denied("this login cannot create a private project"));
            }
            check_has_quota(caller, &account.record)?;

            let mut changes = RecordChanges::default();
            let project = self.add_private_as(&mut changes, &mut account.record, |project| {
                let named = ProjectRecord {
                    name: PRIVATE_LABEL.to_owned(),
                    ..project.clone()
                };
                self.access.available_label(&caller.user, &named)
            })?;
            changes.put(&account.record, Precondition::Version(account.version));
            changes.audit(AuditEvent {
                project: Some(project.number),
                ..caller.audit_event("project-added", &project.id)
            });
            self.records.commit(changes)?;

            self.private_project(&caller.user)?
                .ok_or_else(unknown_project)
        })
    }

    /// Adds the private project of a new account to `changes`, which must also store `account`.
    pub(crate) fn add_private(
        &self,
        changes: &mut RecordChanges,
        account: &mut Account,
    ) -> Result<()> {
        self.add_private_as(changes, account, |_| Ok(PRIVATE_LABEL.to_owned()))?;
        Ok(())
    }

    /// Like [`Projects::add_private`], but `label` chooses the user's name for the project.
    fn add_private_as(
        &self,
        changes: &mut RecordChanges,
        account: &mut Account,
        label: impl FnOnce(&ProjectRecord) -> Result<String>,
    ) -> Result<ProjectRecord> {
        let user = &account.name;
        let mut project = self.allocate_uncounted(changes, private_project_name(user))?;
        project.payer = Some(user.clone());
        project.created_for = Some(user.clone());
        let member = self
            .members
            .new_member(&project, user, Role::Owner, label(&project)?);
        project.update_counts(None, Some(member.role));

        changes.put(&member, Precondition::Absent);
        changes.put(&project, Precondition::Absent);
        account.private_project = Some(project.number);
        Ok(project)
    }

    /// Updates a project using optimistic locking, where `current` is the version that the caller
    /// has read. Returns the new version.
    ///
    /// A new name becomes the caller's label, and never changes the labels of other members. If the
    /// caller may manage the project, it also becomes the name that future members start from.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `Denied` for renaming `home`; `Conflict` if the project has
    /// changed since it was read; `Exists` if the caller sees another project under the new name;
    /// `Invalid` for a bad name; catalog errors.
    pub fn change(
        &self,
        caller: &Caller,
        current: &Versioned<ProjectRecord>,
        change: ProjectChange,
    ) -> Result<Versioned<ProjectRecord>> {
        let action = ProjectAction::for_change(&change);
        let ProjectChange {
            name,
            quota: quota_bytes,
            history_days,
            member_peers,
            ..
        } = change;

        let number = current.record.number;
        let role = self.access.role_in(number, &caller.user)?;
        authorize(caller, number, role, action)?;
        if current.record.is_deleted() {
            return Err(unknown_project());
        }
        if number == ProjectNumber::HOME && name.is_some() {
            return Err(Error::denied("`home` cannot be renamed"));
        }

        let settings = changed_names(&[
            (name.is_some(), "name"),
            (quota_bytes.is_some(), "quota"),
            (history_days.is_some(), "history_days"),
            (member_peers.is_some(), "member_peers"),
        ]);

        let mut after = current.record.clone();
        after.quota_bytes = quota_bytes.unwrap_or(after.quota_bytes);
        after.member_peers = member_peers.unwrap_or(after.member_peers);
        let mut purge_at = None;
        if let Some(days) = history_days
            && days != after.history_days
        {
            purge_at = self.set_history_retention(&mut after, days);
        }

        let mut changes = RecordChanges::default();
        if let Some(name) = name {
            after.name = validate_name(&name)?;
            self.update_label(&mut changes, &caller.user, &after)?;
        }
        if authorize(caller, number, role, ProjectAction::Manage).is_err() {
            // Only the caller's label changes.
            changes.require_unchanged(current);
            self.records.commit(changes)?;
            return Ok(current.clone());
        }

        changes.put(&after, Precondition::Version(current.version));
        let event = caller.audit_event("project-changed", &after.id);
        changes.audit(AuditEvent {
            project: Some(number),
            settings,
            purge_at,
            ..event
        });

        self.records.commit(changes)?;
        self.drives.reload_settings(number)?;
        self.records.project(number)
    }

    /// Sets the retention of a project's history, in days. A shorter retention applies only after a
    /// grace period, during which the change can be undone. Returns the end of the grace period, or
    /// `None` if the retention was not shortened.
    fn set_history_retention(
        &self,
        project: &mut ProjectRecord,
        days: Option<u32>,
    ) -> Option<Timestamp> {
        let old_retention_ns = self.drives.effective_history_ns(project);
        project.history_days = days;
        project.former_history = None;
        let new_retention_ns = self.drives.effective_history_ns(project);
        if new_retention_ns < old_retention_ns {
            let applies_until = self.records.expiry_after(HISTORY_GRACE_NS);
            project.former_history = Some(FormerRetention {
                retention_ns: old_retention_ns,
                applies_until,
            });
        }
        project.former_history.map(|former| former.applies_until)
    }

    /// Lets `user` see a project under its new name, if the user is a member.
    fn update_label(
        &self,
        changes: &mut RecordChanges,
        user: &str,
        project: &ProjectRecord,
    ) -> Result<()> {
        let Some(Versioned {
            version,
            record: member,
        }) = self.records.member(project.number, user)?
        else {
            return Ok(());
        };
        if member.label == project.name {
            return Ok(());
        }
        let account = self.records.user(user)?;
        let label = self.access.require_exact_label(user, project)?;
        // For example, the user's phone uploads to `Scans` in the private project. Renaming
        // `Scans (ben)` to `Scans` would send the next scans to Ben.
        if project.members > 1 && self.access.chosen_label(user, project)? != label {
            let message = format!("your private project has an item called {label}");
            return Err(Error::exists(message).with_hint(
                "choose another name, or a phone that uploads there would upload to this project",
            ));
        }

        // Rewrite the account, so that a concurrent commit that takes the same name conflicts.
        changes.put(&account.record, Precondition::Version(account.version));
        changes.put(
            &MemberRecord {
                label,
                renamed_at: Some(self.home.now()),
                ..member
            },
            Precondition::Version(version),
        );
        Ok(())
    }

    /// Deletes a project, which can then be restored for 30 days. Returns when the project will be
    /// purged, even if it was already deleted.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project; `Denied` for `home`; catalog
    /// errors.
    pub fn delete(&self, caller: &Caller, project: &str) -> Result<Timestamp> {
        let (number, purge_at) = retry(|| {
            let Versioned {
                version,
                record: before,
            } = self.find_managed(caller, project)?;
            let number = before.number;
            if let Some(purge_at) = before.purge_at {
                // The commit that deleted the project may not be durable yet.
                self.records.wait_durable()?;
                return Ok((number, purge_at));
            }
            if before.number == ProjectNumber::HOME {
                return Err(Error::denied("`home` cannot be deleted"));
            }
            check_not_shown(&before)?;

            let purge_at = self.records.expiry_after(RESTORE_WINDOW_NS);
            let mut changes = RecordChanges::default();
            let event = caller.audit_event("project-deleted", &before.id);
            changes.audit(AuditEvent {
                project: Some(before.number),
                purge_at: Some(purge_at),
                ..event
            });
            let deleted = ProjectRecord {
                purge_at: Some(purge_at),
                ..before
            };
            changes.put(&deleted, Precondition::Version(version));
            self.records.commit(changes)?;
            Ok((number, purge_at))
        })?;

        self.drives.release_fetcher(number);
        Ok(purge_at)
    }

    /// Restores a deleted project. Does nothing if the project is not deleted. Returns the
    /// project's ID, because the caller's label for the project may have changed.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project, or once its purge has begun;
    /// `Denied` if the project has device-hosted content and the limit on such projects has been
    /// reached in the meantime; catalog errors.
    pub fn restore(&self, caller: &Caller, project: &str) -> Result<String> {
        let id = self.find_managed(caller, project)?.record.id;
        let number = retry(|| {
            let Versioned {
                version,
                record: before,
            } = self.find_managed(caller, &id)?;
            let number = before.number;
            if !before.is_deleted() {
                // The commit that restored the project may not be durable yet.
                self.records.wait_durable()?;
                return Ok(number);
            }
            check_not_shown(&before)?;
            self.drives.check_hosting_limits_on_restore(number)?;
            if before.members > 1 {
                self.release_private_names(&before)?;
            }

            let mut changes = RecordChanges::default();
            let event = caller.audit_event("project-restored", &before.id);
            changes.audit(AuditEvent {
                project: Some(before.number),
                ..event
            });
            let restored = ProjectRecord {
                purge_at: None,
                ..before
            };
            changes.put(&restored, Precondition::Version(version));
            self.records.commit(changes)?;
            Ok(number)
        })?;

        self.drives.resume_fetching(number)?;
        Ok(id)
    }

    /// Appends "(shared)" to each label of a deleted project that is also a top-level name in that
    /// member's private project.
    ///
    /// For example, Anna calls Ben's project `Scans`. Ben deletes it, and Anna's phone starts to
    /// upload to a private folder `Scans`. A restore must not send her next scans to Ben.
    fn release_private_names(&self, project: &ProjectRecord) -> Result<()> {
        let members = self
            .records
            .all::<MemberRecord>(BY_KEY, &project_range(project.number))?;
        for stored in members {
            let mut member = stored.record;
            if !self.access.has_private_item(&member.user, &member.label)? {
                continue;
            }

            let labeled = ProjectRecord {
                name: member.label,
                ..project.clone()
            };
            let label = self.access.shared_label(&member.user, &labeled);
            // A member who has too many projects must not block the restore.
            member.label = label.unwrap_or(labeled.id);

            // A project can have more members than fit in one commit.
            let mut changes = RecordChanges::default();
            changes.put(&member, Precondition::Version(stored.version));
            self.records.commit(changes)?;
        }
        Ok(())
    }

    /// Returns an active or restorable project, if the caller may manage it.
    fn find_managed(&self, caller: &Caller, project: &str) -> Result<Versioned<ProjectRecord>> {
        let found = self.access.resolve_including_deleted(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Manage)?;
        let project = self.records.project(found.number)?;
        if project.record.is_purged {
            Err(unknown_project())
        } else {
            Ok(project)
        }
    }

    /// Returns a page of the user's projects, or of all projects if the caller is an admin. If
    /// `is_deleted` is true, lists deleted projects that can still be restored instead of active
    /// ones.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn list(
        &self,
        caller: &Caller,
        is_deleted: bool,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<ProjectInfo>> {
        let (found, next) = if caller.is_admin() {
            self.records
                .page::<ProjectRecord>(BY_KEY, RecordRange::All, after, limit)?
        } else {
            let range = RecordRange::Exact(caller.user.clone().into_bytes());
            let (memberships, next) = self.records.page::<MemberRecord>(
                Some(MemberRecord::BY_USER),
                range,
                after,
                limit,
            )?;
            let mut projects = Vec::new();
            for member in memberships {
                let key = ProjectRecord::key_for(member.record.project);
                if let Some(project) = self.records.find(&key)? {
                    projects.push(project);
                }
            }
            (projects, next)
        };

        let mut items = Vec::new();
        for project in found {
            let number = project.record.number;
            let role = self.access.role_in(number, &caller.user)?;
            let is_visible = authorize(caller, number, role, ProjectAction::Describe).is_ok();
            if is_visible
                && !project.record.is_hidden()
                && project.record.is_deleted() == is_deleted
            {
                items.push(self.describe(caller, project)?);
            }
        }
        Ok(RecordPage { items, next })
    }

    /// Returns an active or restorable project.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project; catalog errors.
    pub fn info(&self, caller: &Caller, project: &str) -> Result<ProjectInfo> {
        let found = self.access.resolve_including_deleted(caller, project)?;
        authorize(caller, found.number, found.role, ProjectAction::Describe)?;
        self.describe(caller, self.records.project(found.number)?)
    }

    fn describe(
        &self,
        caller: &Caller,
        mut project: Versioned<ProjectRecord>,
    ) -> Result<ProjectInfo> {
        let now = self.home.retention().accepted_now();
        let former = project.record.former_history;
        project.record.former_history = former.filter(|former| now < former.applies_until);
        let number = project.record.number;
        let visible = self.access.own_project(number, &caller.user)?;
        let name = match &visible {
            Some(visible) => visible.name.to_string(),
            None => project.record.name.clone(),
        };
        Ok(ProjectInfo {
            name,
            role: visible.map(|visible| visible.role),
            used_bytes: self.drives.reported_size(number),
            project,
        })
    }

    /// Returns the ID of a project, or `None` if it is purged.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn project_id(&self, number: ProjectNumber) -> Result<Option<String>> {
        let found: Option<Versioned<ProjectRecord>> =
            self.records.find(&ProjectRecord::key_for(number))?;
        Ok(found
            .map(|stored| stored.record)
            .filter(|project| !project.is_purged)
            .map(|project| project.id))
    }

    /// Returns the used and available space of the caller's user. For a user with a quota, this
    /// covers the projects that count against it. For users without a quota, and guests with a
    /// quota of 0, it covers all of the user's projects, except folders that are shown in place.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog and disk errors.
    pub fn user_space(&self, caller: &Caller) -> Result<QuotaSpace> {
        let account = self.records.user(&caller.user)?.record;

        let mut used_bytes: u64 = 0;
        let mut remaining_bytes: u64 = 0;
        if let Some(quota_bytes) = account.quota_bytes
            && quota_bytes > 0
        {
            used_bytes = self.drives.used_by(&caller.user)?;
            remaining_bytes = quota_bytes.saturating_sub(used_bytes);
        } else {
            let projects = self.access.visible_projects(caller)?;
            for project in projects.iter().filter(|project| !project.is_in_place) {
                // Skip unreadable projects, so that they do not lock the user out of the others.
                let usage = self
                    .drives
                    .open(project.number)
                    .and_then(|drive| drive.quota().usage());
                let Ok(usage) = usage else { continue };
                used_bytes = used_bytes.saturating_add(usage.used_bytes);
                if self.drives.require_storage(project.number).is_ok() {
                    remaining_bytes = remaining_bytes.saturating_add(usage.available_bytes);
                }
            }
        }

        Ok(QuotaSpace {
            used_bytes,
            available_bytes: remaining_bytes.min(self.home.quota().free_bytes()?),
        })
    }
}

/// Rejects deleting or restoring a project that shows a folder in place, because the server's next
/// start would reverse the change.
fn check_not_shown(project: &ProjectRecord) -> Result<()> {
    if project.shown_folder.is_none() {
        return Ok(());
    }
    Err(Error::denied("this project shows a folder on the server")
        .with_hint("change the server's `show` setting, and restart it"))
}

/// Validates a project name.
pub(crate) fn validate_name(name: &str) -> Result<String> {
    let name = Name::new(name).map_err(|error| Error::invalid(format!("name: {error}")))?;
    let text = std::str::from_utf8(name.as_bytes()).ok().filter(|text| {
        text.len() <= MAX_NAME_BYTES && text.trim() == *text && !text.contains(char::is_control)
    });
    if text.is_some_and(|text| point_in_time::split_project(text).is_some()) {
        return Err(Error::invalid(
            "name: must not end with @ and a time, which names the past of a project",
        ));
    }
    let rule = "name: expected at most 100 bytes of text, without control characters or leading \
        or trailing spaces";
    text.map(str::to_owned).ok_or_else(|| Error::invalid(rule))
}
