//! Decides what a caller may do in a project, and who may give or take access. Every door asks here, and
//! nothing else decides.
//!
//! See `docs/design/people.md` and `docs/decisions/0175-admins-see-projects-not-files.md`.

mod visible_projects;

pub(crate) use visible_projects::ID_LETTERS;
pub use visible_projects::VisibleProject;

use crate::cache::Cache;
use crate::callers::{Caller, Callers};
use crate::drives::Drives;
use crate::records::{Records, Scopes, ServerRole, unknown_project};
use larder_core::{Error, Name, ProjectNumber, Result, Role};
use larder_drive::{Drive, SeenBy};
use std::sync::Arc;
use visible_projects::OwnProjects;

/// The id of the first project in URLs, and its name.
pub const HOME: &str = "home";

/// The most projects of a user to which others than admins add more without asking.
const UNASKED_MAX: usize = 100;

/// An operation in a project that needs permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProjectAction {
    /// See that it exists, its name, size and members.
    Describe,
    /// Read files.
    Read,
    /// Change files.
    Write,
    /// Give files to people who are not members.
    Share,
    /// Change its settings and members.
    Manage,
    /// Change its quota, or delete it for good.
    Administer,
}

/// Checks that `caller`, who has `role` in `project`, may do `action` there. `role` is `None` for a caller
/// who is not a member.
///
/// # Errors
/// `NotFound` if the caller may not even learn that the project exists; `Denied` if the role or the
/// credentials do not allow the action.
pub fn permit(
    caller: &Caller,
    project: ProjectNumber,
    role: Option<Role>,
    action: ProjectAction,
) -> Result<()> {
    let is_admin = caller.server_role == ServerRole::Admin;
    let is_opened = caller.only.is_none_or(|only| only == project);
    // Admins see all projects, but not their files, unless they add themselves.
    let is_about_files = matches!(action, ProjectAction::Read | ProjectAction::Write | ProjectAction::Share);
    let is_visible = role.is_some() || (is_admin && !is_about_files);
    if !is_opened || !is_visible {
        return Err(unknown_project());
    }
    let scope = match action {
        ProjectAction::Describe | ProjectAction::Read => Scopes::Read,
        ProjectAction::Write => Scopes::Write,
        ProjectAction::Share | ProjectAction::Manage | ProjectAction::Administer => Scopes::Admin,
    };
    if caller.scopes < scope {
        return Err(Error::denied("this token may not do that").advise("use a token with another scope"));
    }
    let (is_allowed, otherwise) = match action {
        ProjectAction::Describe | ProjectAction::Read => (true, ""),
        ProjectAction::Write | ProjectAction::Share => {
            (role != Some(Role::Viewer), "this user may only read")
        }
        ProjectAction::Manage => (is_admin || role == Some(Role::Owner), "only owners may do that"),
        ProjectAction::Administer => (is_admin, "only admins may do that"),
    };
    if is_allowed { Ok(()) } else { Err(Error::denied(otherwise)) }
}

/// The project that a caller has named.
pub(crate) struct ResolvedProject {
    pub(crate) number: ProjectNumber,
    pub(crate) id: String,
    /// The name under which the caller sees it; for an admin who is not a member, its own name.
    pub(crate) name: Name,
    /// `None` for an admin who is not a member.
    pub(crate) role: Option<Role>,
    /// True if its files count against the quota of the caller's user.
    pub(crate) is_payer: bool,
    /// True if it was deleted and can be restored.
    pub(crate) is_deleted: bool,
}

/// A project that a caller has entered.
#[derive(Clone)]
pub struct ProjectHandle {
    /// Its number.
    pub number: ProjectNumber,
    /// Its id in URLs.
    pub id: String,
    /// The name under which the caller sees it.
    pub name: Name,
    /// The effective role: that of the user, or [`Role::Viewer`] for a read-only token.
    pub role: Role,
    /// Which usage figures the caller sees. Credentials for one project do not reveal the payer's other
    /// projects.
    pub seen_by: SeenBy,
    /// The unfiltered drive. All protocols except the device protocol filter it by the rules of the caller's
    /// device.
    pub drive: Arc<Drive>,
}

/// The projects that callers see, and what they may do there.
pub struct Access {
    records: Records,
    callers: Arc<Callers>,
    drives: Arc<Drives>,
    /// The projects of users, by the name of the user.
    own_projects: Cache<String, OwnProjects>,
}

impl Access {
    pub(crate) fn new(records: &Records, callers: &Arc<Callers>, drives: &Arc<Drives>) -> Arc<Self> {
        Arc::new(Self {
            records: records.clone(),
            callers: callers.clone(),
            drives: drives.clone(),
            own_projects: Cache::default(),
        })
    }

    /// Checks that the caller may make `user` a member without asking: as an admin, or as someone who is in
    /// another project with the user. Strangers could fill the lists and the devices of the user with
    /// projects. They send an invitation, as do others beyond 100 projects.
    ///
    /// # Errors
    /// `Denied` if the user has to agree first; `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn check_unasked(&self, by: &Caller, user: &str) -> Result<()> {
        if by.is_admin() || by.user == user {
            return Ok(());
        }
        let own = self.own_projects(&by.user)?.active;
        let theirs = self.own_projects(user)?;
        let is_shared = own.iter().any(|own| theirs.active.iter().any(|seen| seen.number == own.number));
        if is_shared && theirs.all().count() < UNASKED_MAX {
            return Ok(());
        }
        let error = Error::denied(format!("{user} has to agree first"));
        Err(error.advise("send an invitation, which `larder invite create` makes"))
    }

    /// Opens a project for a caller who may do `action` there. `project` is its id, or the name under which
    /// the caller sees it. This may take time: see [`Access::try_enter`].
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project and for a deleted one; errors of the store.
    pub fn enter(&self, caller: &Caller, project: &str, action: ProjectAction) -> Result<ProjectHandle> {
        let found = self.locate(caller, project)?;
        permit(caller, found.number, found.role, action)?;
        let drive = self.drives.open(found.number)?;
        Ok(entered(caller, found, drive))
    }

    /// Does the same as [`Access::enter`], but never opens a drive, so it is cheap enough for each request.
    /// Returns `None` if the drive is not open yet.
    ///
    /// It reads records only on a miss in the access cache.
    ///
    /// # Errors
    /// `NotFound` and `Denied`, as for [`Access::enter`]; errors of the catalog.
    pub fn try_enter(
        &self,
        caller: &Caller,
        project: &str,
        action: ProjectAction,
    ) -> Result<Option<ProjectHandle>> {
        let found = self.locate(caller, project)?;
        permit(caller, found.number, found.role, action)?;
        Ok(self.drives.if_open(found.number).map(|drive| entered(caller, found, drive)))
    }

    /// Checks the permission for `action` in an active or deleted project, without opening it.
    ///
    /// # Errors
    /// Errors of [`permit`]; `NotFound` for an unknown project; errors of the catalog.
    pub fn check(&self, caller: &Caller, project: &str, action: ProjectAction) -> Result<()> {
        let found = self.locate_any(caller, project)?;
        permit(caller, found.number, found.role, action)
    }

    /// Repeats the permission check during a long request: returns true if the credentials of `caller` are
    /// still valid, and still permit `action` in the project. The upload of a removed member is thus not
    /// published. If a record cannot be read, access counts as unchanged.
    pub fn still_permits(&self, caller: &Caller, project: ProjectNumber, action: ProjectAction) -> bool {
        self.callers.is_current(caller) && self.permits(caller, project, action).unwrap_or(true)
    }

    /// Returns true if the role of a user permits `action` in the project. It is for work that goes on after
    /// the user's request, and whatever becomes of its credentials.
    pub(crate) fn lets_user(
        &self,
        user: &str,
        project: ProjectNumber,
        action: ProjectAction,
    ) -> Result<bool> {
        self.permits(&Caller::operator(user), project, action)
    }

    /// Returns the token of the device with this id, if that may read a project.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn reading_device(&self, id: &str, project: ProjectNumber) -> Result<Option<crate::records::Token>> {
        let Some(caller) = self.callers.device_caller(id)? else { return Ok(None) };
        Ok(self.permits(&caller, project, ProjectAction::Read)?.then(|| caller.token().cloned()).flatten())
    }

    /// Returns true if the caller may do `action` in a project that is in use.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn permits(
        &self,
        caller: &Caller,
        project: ProjectNumber,
        action: ProjectAction,
    ) -> Result<bool> {
        // A deleted project gives its members no role.
        let active = self.own_projects(&caller.user)?.active;
        let role = active.iter().find(|own| own.number == project).map(|own| own.role);
        Ok(permit(caller, project, role, action).is_ok())
    }
}

fn entered(caller: &Caller, found: ResolvedProject, drive: Arc<Drive>) -> ProjectHandle {
    let ResolvedProject { number, id, name, role, is_payer, .. } = found;
    let role = role.filter(|_| caller.scopes > Scopes::Read).unwrap_or(Role::Viewer);
    let sees_others = caller.only.is_none() && (caller.is_admin() || is_payer);
    let seen_by = if sees_others { SeenBy::Payer } else { SeenBy::Member };
    ProjectHandle { number, id, name, role, seen_by, drive }
}
