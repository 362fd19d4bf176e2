//! Authorization: decides what a caller may do in a project, and who may grant or revoke access.
//! Every frontend delegates these decisions to this module.
//!
//! See `docs/design/users.md` and `docs/decisions/0175-admins-see-projects-not-files.md`.

mod phone_folders;
mod recent_views;
mod visible_projects;

pub use phone_folders::is_phone_folder;
pub(crate) use recent_views::RecentViews;
pub use visible_projects::VisibleProject;
pub(crate) use visible_projects::{PROJECT_ID_CHARS, is_bidi_control, plain_name};

use crate::cache::Cache;
use crate::callers::{Caller, Callers};
use crate::drives::Drives;
use crate::records::{Records, Scopes, ServerRole, unknown_project};
use larder_core::{Error, ErrorCode, ErrorKind, Name, ProjectNumber, Result, Role};
use larder_drive::{Audience, Drive};
use larder_policy::point_in_time;
pub use larder_rest_proto::HOME;
use larder_rest_proto::ProjectChange;
use std::sync::Arc;
use visible_projects::OwnProjects;

/// Once a user is in this many projects, non-admins can only add them to more by invitation.
const MAX_PROJECTS_WITHOUT_INVITE: usize = 100;

/// An operation in a project that needs permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProjectAction {
    /// See that the project exists, and view its name, size and members.
    Describe,
    /// Read files.
    Read,
    /// Star and unstar files. Stars are private, so viewers may do this too.
    Star,
    /// Change files.
    Write,
    /// Share files with non-members.
    Share,
    /// Change the name under which the caller sees the project. Every member may do this.
    Rename,
    /// Change the project's settings and members.
    Manage,
    /// Change the project's quota, or delete the project permanently.
    Administer,
}

impl ProjectAction {
    /// Returns the action that a caller must be permitted in order to apply `change`.
    pub fn for_change(change: &ProjectChange) -> Self {
        match change {
            ProjectChange { quota: Some(_), .. } => Self::Administer,
            ProjectChange {
                name: Some(_),
                quota: None,
                history_days: None,
                member_peers: None,
                if_version: _,
            } => Self::Rename,
            _ => Self::Manage,
        }
    }
}

/// Checks that `caller`, who has `role` in `project`, may do `action` there. `role` is `None` for a
/// caller who is not a member.
///
/// # Errors
/// `NotFound` if the caller may not even learn that the project exists; `Denied` if the role or the
/// credentials do not allow the action.
pub fn authorize(
    caller: &Caller,
    project: ProjectNumber,
    role: Option<Role>,
    action: ProjectAction,
) -> Result<()> {
    let is_admin = caller.server_role == ServerRole::Admin;
    let is_in_scope = caller.only_project.is_none_or(|only| only == project);
    // Admins see all projects, but see a project's files only if they add themselves as members.
    let is_about_files = matches!(
        action,
        ProjectAction::Read | ProjectAction::Star | ProjectAction::Write | ProjectAction::Share
    );
    let is_visible = role.is_some() || (is_admin && !is_about_files);
    if !is_in_scope || !is_visible {
        return Err(unknown_project());
    }

    let scope = match action {
        ProjectAction::Describe | ProjectAction::Read => Scopes::Read,
        ProjectAction::Star | ProjectAction::Write => Scopes::Write,
        ProjectAction::Share if caller.may_share() => Scopes::Write,
        ProjectAction::Share
        | ProjectAction::Rename
        | ProjectAction::Manage
        | ProjectAction::Administer => Scopes::Admin,
    };
    if caller.scopes < scope {
        return Err(Error::denied("this token does not have the required scope")
            .with_hint("use a token with a broader scope"));
    }

    match action {
        ProjectAction::Write | ProjectAction::Share if role == Some(Role::Viewer) => {
            Err(Error::denied("this user has read-only access").with_code(ErrorCode::RoleRequired))
        }
        ProjectAction::Manage if !is_admin && role != Some(Role::Owner) => {
            Err(Error::denied("only owners may do that").with_code(ErrorCode::RoleRequired))
        }
        ProjectAction::Rename | ProjectAction::Manage if caller.is_from_login_link() => {
            let message = "a browser that was added with a code cannot manage projects";
            Err(Error::denied(message)
                .with_code(ErrorCode::RecentLoginRequired)
                .with_hint("log in with your password"))
        }
        ProjectAction::Administer if !is_admin => {
            Err(Error::denied("only admins may do that").with_code(ErrorCode::Denied))
        }
        ProjectAction::Describe
        | ProjectAction::Read
        | ProjectAction::Star
        | ProjectAction::Write
        | ProjectAction::Share
        | ProjectAction::Rename
        | ProjectAction::Manage
        | ProjectAction::Administer => Ok(()),
    }
}

/// A project that a caller referred to by ID or name.
pub(crate) struct ResolvedProject {
    pub(crate) number: ProjectNumber,
    pub(crate) id: String,
    /// The name as the caller sees it. An admin who is not a member sees the project's own name.
    pub(crate) name: Name,
    /// `None` for an admin who is not a member.
    pub(crate) role: Option<Role>,
    /// True if the project's files count against the quota of the calling user.
    pub(crate) is_payer: bool,
    /// True if the project was deleted and can still be restored.
    pub(crate) is_deleted: bool,
    /// True if the project is a read-only view of an ordinary folder on the server.
    pub(crate) is_in_place: bool,
}

/// A project that has been opened for a caller.
#[derive(Clone)]
pub struct ProjectHandle {
    /// The project number.
    pub number: ProjectNumber,
    /// The project ID used in URLs.
    pub id: String,
    /// The project name as the caller sees it.
    pub name: Name,
    /// The effective role: the user's role, or [`Role::Viewer`] for a read-only token, a view of
    /// the past, or a folder that is shown in place.
    pub role: Role,
    /// Which usage figures the caller sees. Credentials that are restricted to one project must not
    /// reveal the usage of the payer's other projects.
    pub usage_audience: Audience,
    /// The unfiltered drive. All protocols except the device protocol filter it by the rules of the
    /// caller's device.
    pub drive: Arc<Drive>,
}

/// Determines which projects a caller can see and what the caller may do in them.
pub struct Access {
    records: Records,
    callers: Arc<Callers>,
    drives: Arc<Drives>,
    /// Each user's projects, by user name.
    own_projects: Cache<String, OwnProjects>,
    pub(crate) recent_views: RecentViews,
}

impl Access {
    pub(crate) fn new(
        records: &Records,
        callers: &Arc<Callers>,
        drives: &Arc<Drives>,
        recent_views: RecentViews,
    ) -> Arc<Self> {
        Arc::new(Self {
            records: records.clone(),
            callers: callers.clone(),
            drives: drives.clone(),
            own_projects: Cache::default(),
            recent_views,
        })
    }

    /// Checks that owning `project` entitles the caller to find and invite people. Anyone who signs
    /// up owns a private project, so a project without storage does not count.
    ///
    /// # Errors
    /// `QuotaExceeded` if the payer has a quota of 0 and the caller is not an admin; catalog
    /// errors.
    pub(crate) fn check_can_invite(&self, caller: &Caller, project: ProjectNumber) -> Result<()> {
        if caller.is_admin() {
            Ok(())
        } else {
            self.drives.require_storage(project)
        }
    }

    /// Checks that the caller may add `user` as a member without an invitation. The caller must be
    /// an admin or already share a project with the user, because strangers could otherwise flood
    /// the user's project list and devices. Non-admins also need an invitation once the user is in
    /// 100 projects.
    ///
    /// # Errors
    /// `Denied` if an invitation is required; `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn check_can_add_without_invite(&self, caller: &Caller, user: &str) -> Result<()> {
        if caller.is_admin() || caller.user == user {
            return Ok(());
        }
        let caller_projects = self.own_projects(&caller.user)?.active;
        let user_projects = self.own_projects(user)?;
        let is_shared = caller_projects.iter().any(|own| {
            user_projects
                .active
                .iter()
                .any(|visible| visible.number == own.number)
        });
        if is_shared && user_projects.all().count() < MAX_PROJECTS_WITHOUT_INVITE {
            return Ok(());
        }
        let error = Error::denied(format!("{user} can only be added by invitation"));
        Err(error.with_hint("create an invitation with `larder project invite add`"))
    }

    /// Checks that the caller may perform `action` in a project, and opens it. `project` is the ID
    /// or the name as the caller sees it. Opening can be slow; see [`Access::try_open_project`].
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown or deleted project; `Unsupported` for a
    /// view of the past; store errors.
    pub fn open_project(
        &self,
        caller: &Caller,
        project: &str,
        action: ProjectAction,
    ) -> Result<ProjectHandle> {
        let (resolved, time) =
            self.resolve_and_authorize(caller, project, action, Self::resolve)?;
        if time.is_some() {
            let error = Error::unsupported("this is not available in a view of the past");
            return Err(error.with_hint("use the project's name without a time"));
        }
        let drive = self.drives.open(resolved.number)?;
        Ok(project_handle(caller, resolved, drive))
    }

    /// Like [`Access::open_project`], but `project` may also be `PROJECT@TIME`, which opens a
    /// read-only view of the project at that time. Use this only to read files, because the
    /// handle's ID and number still refer to the present project.
    ///
    /// # Errors
    /// The same as [`Access::open_project`]; `Invalid` for a time such as `2h`, which would differ
    /// from one request to the next; errors from [`Drive::at`].
    pub fn open_project_or_past(
        &self,
        caller: &Caller,
        project: &str,
        action: ProjectAction,
    ) -> Result<ProjectHandle> {
        let (resolved, time) =
            self.resolve_and_authorize(caller, project, action, Self::resolve)?;
        let drive = self.drives.open(resolved.number)?;
        let Some(time) = time else {
            return Ok(project_handle(caller, resolved, drive));
        };
        let view = self.recent_views.open(&caller.user, &drive, time)?;
        Ok(ProjectHandle {
            role: Role::Viewer,
            ..project_handle(caller, resolved, view)
        })
    }

    /// Finds a project with `resolve`, and checks the permission for `action`. For `PROJECT@TIME`,
    /// also returns the time. A project whose own name has that form takes precedence.
    fn resolve_and_authorize<'a>(
        &self,
        caller: &Caller,
        name: &'a str,
        action: ProjectAction,
        resolve: fn(&Self, &Caller, &str) -> Result<ResolvedProject>,
    ) -> Result<(ResolvedProject, Option<&'a str>)> {
        let (resolved, time) = match resolve(self, caller, name) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let (project, time) = point_in_time::split_project(name).ok_or(error)?;
                (resolve(self, caller, project)?, Some(time))
            }
            resolved => (resolved?, None),
        };

        let needed = if time.is_some() {
            ProjectAction::Read
        } else {
            action
        };
        authorize(caller, resolved.number, resolved.role, needed)?;
        let only_reads = matches!(action, ProjectAction::Describe | ProjectAction::Read);
        if time.is_some() && !only_reads {
            // The error kind must be `Denied`, which tells a device to mount read-only.
            return Err(Error::denied("the past is read-only").with_code(ErrorCode::ReadOnly));
        }

        if resolved.is_in_place && action == ProjectAction::Write {
            return Err(in_place_error());
        }
        Ok((resolved, time))
    }

    /// Like [`Access::open_project`], but returns `None` instead of opening a drive that is not
    /// open yet, and for a view of the past. This is cheap enough to call on every request, since
    /// it only reads records on an access cache miss.
    ///
    /// # Errors
    /// `NotFound` and `Denied`, as for [`Access::open_project`]; catalog errors.
    pub fn try_open_project(
        &self,
        caller: &Caller,
        project: &str,
        action: ProjectAction,
    ) -> Result<Option<ProjectHandle>> {
        let (resolved, time) =
            self.resolve_and_authorize(caller, project, action, Self::resolve)?;
        let drive = if time.is_some() {
            None
        } else {
            self.drives.get_if_open(resolved.number)
        };
        Ok(drive.map(|drive| project_handle(caller, resolved, drive)))
    }

    /// Checks the permission for `action` in an active or deleted project or its past, without
    /// opening it.
    ///
    /// # Errors
    /// Errors from [`authorize`]; `NotFound` for an unknown project; catalog errors.
    pub fn check(&self, caller: &Caller, project: &str, action: ProjectAction) -> Result<()> {
        self.resolve_and_authorize(caller, project, action, Self::resolve_including_deleted)
            .map(drop)
    }

    /// Repeats the permission check during a long request, so that, for example, a removed member's
    /// upload is not published. Returns true if the caller's credentials are still valid and still
    /// permit `action`. If a record cannot be read, access is assumed to be unchanged.
    pub fn still_permits(
        &self,
        caller: &Caller,
        project: ProjectNumber,
        action: ProjectAction,
    ) -> bool {
        self.callers.is_still_valid(caller) && self.permits(caller, project, action).unwrap_or(true)
    }

    /// Returns true if the user's role permits `action` in the project. Meant for work that
    /// outlives the user's request, so the request's credentials are not considered.
    pub(crate) fn permits_user(
        &self,
        user: &str,
        project: ProjectNumber,
        action: ProjectAction,
    ) -> Result<bool> {
        self.permits(&Caller::operator(user), project, action)
    }

    /// Returns the token of the device with this ID, if the device may read the project.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn device_with_read_access(
        &self,
        id: &str,
        project: ProjectNumber,
    ) -> Result<Option<crate::records::Token>> {
        let Some(caller) = self.callers.device_caller(id)? else {
            return Ok(None);
        };
        if !self.permits(&caller, project, ProjectAction::Read)? {
            return Ok(None);
        }
        Ok(caller.token().cloned())
    }

    /// Returns true if the caller may do `action` in an active project.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn permits(
        &self,
        caller: &Caller,
        project: ProjectNumber,
        action: ProjectAction,
    ) -> Result<bool> {
        // A deleted project gives its members no role.
        let active = self.own_projects(&caller.user)?.active;
        let own = active.iter().find(|own| own.number == project);
        if action == ProjectAction::Write && own.is_some_and(|own| own.is_in_place) {
            return Ok(false);
        }
        Ok(authorize(caller, project, own.map(|own| own.role), action).is_ok())
    }
}

/// Returns the error for an attempt to change a folder that is shown in place.
fn in_place_error() -> Error {
    Error::denied("this project shows a folder on the server, and is read-only")
        .with_code(ErrorCode::ReadOnly)
}

fn project_handle(caller: &Caller, resolved: ResolvedProject, drive: Arc<Drive>) -> ProjectHandle {
    let ResolvedProject {
        number,
        id,
        name,
        role,
        is_payer,
        is_in_place,
        ..
    } = resolved;
    let role = match role {
        Some(role) if caller.scopes > Scopes::Read && !is_in_place => role,
        _ => Role::Viewer,
    };

    let sees_other_projects = caller.only_project.is_none() && (caller.is_admin() || is_payer);
    let usage_audience = if sees_other_projects {
        Audience::Payer
    } else {
        Audience::Member
    };

    ProjectHandle {
        number,
        id,
        name,
        role,
        usage_audience,
        drive,
    }
}
