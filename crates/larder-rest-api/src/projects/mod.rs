//! Lists, creates, updates, deletes and restores projects. `larder-services` does the work and
//! enforces permissions. `members`, `invites` and `shares` manage who has access to a project,
//! and `readers` shows the result.

pub(super) mod invites;
pub(super) mod members;
pub(super) mod readers;
pub(super) mod shares;

use crate::call::ApiCall;
use crate::conditional_update::update_record;
use crate::create::{create, run_idempotent};
use crate::page::PageRequest;
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_core::{Error, Role};
use larder_rest_proto::{DeletedProject, NewProject, Project, ProjectChange, ProjectSplit, time};
use larder_services::{ProjectAction, ProjectInfo, Versioned};

/// Lists the projects that the caller can see.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let services = &call.services;
    let caller = call.require_caller()?;
    let is_deleted = call.query()?.flag("deleted")?;
    let filter = if is_deleted { "deleted" } else { "" };
    PageRequest::from_call(call, filter)?.fill(
        |after, limit| services.projects().list(caller, is_deleted, after, limit),
        |info| Ok(describe(info)),
    )
}

/// Returns a project.
pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    Ok(Reply::ok(&describe(
        call.services
            .projects()
            .info(call.require_caller()?, call.param("project"))?,
    )))
}

/// Creates a project, owned by the caller.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let request: NewProject = call.json()?;
    let caller = call.require_caller()?;
    if request.quota.is_some() && !caller.is_admin() {
        return Err(Error::denied("only admins may set a quota").into());
    }
    create(
        call,
        || call.services.projects().add(caller, request.clone()),
        |project| {
            let added = base_project(project.clone(), request.name.clone(), Some(Role::Owner));
            Reply::json(StatusCode::CREATED, &added)
        },
    )
}

/// Turns a folder into a project.
pub(crate) fn split(call: &ApiCall) -> HandlerResult {
    let request: ProjectSplit = call.json()?;
    let caller = call.require_caller()?;
    let project = call.param("project");

    // A split affects all members and their devices, so reject it if the step that it prepares
    // would fail.
    let query = call.query()?;
    if query.flag("for_invite")? {
        call.services.invites().check_can_create(caller, project)?;
    }
    if let Some(user) = query.non_empty("for_user")? {
        call.services
            .members()
            .check_can_add(caller, project, &user)?;
    }

    run_idempotent(call, |_| {
        let id = call.services.split_project(caller, project, &request)?;
        Ok(Reply::json(
            StatusCode::CREATED,
            &describe(call.services.projects().info(caller, &id)?),
        ))
    })
}

/// Describes the folder that a project was made from.
pub(crate) fn origin(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let origin = call
        .services
        .project_origin(caller, call.param("project"))?;
    Ok(Reply::ok(&origin))
}

/// Turns a project back into the folder that it was made from.
pub(crate) fn move_back(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let origin = call
        .services
        .move_project_back(caller, call.param("project"))?;
    Ok(Reply::ok(&origin))
}

/// Updates a project.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    let request: ProjectChange = call.json()?;
    let services = &call.services;
    let caller = call.require_caller()?;
    let id = call.param("project");
    services
        .access()
        .check(caller, id, ProjectAction::for_change(&request))?;

    // Resolve the ID first, because the URL may use the name that is about to change.
    let id = services.projects().info(caller, id)?.project.record.id;
    let read = || {
        services
            .projects()
            .info(caller, &id)
            .map(|info| info.project)
    };
    update_record(request.if_version, read, |current| {
        services.projects().change(caller, current, request.clone())
    })?;
    Ok(Reply::ok(&describe(services.projects().info(caller, &id)?)))
}

/// Deletes a project. It can still be restored for a limited time.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    let purged_at = call
        .services
        .projects()
        .delete(call.require_caller()?, call.param("project"))?;
    let deleted = DeletedProject {
        purged_at: time::rfc3339(purged_at),
    };
    Ok(Reply::json(StatusCode::ACCEPTED, &deleted))
}

/// Restores a deleted project.
pub(crate) fn restore(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let projects = call.services.projects();
    let id = projects.restore(caller, call.param("project"))?;
    Ok(Reply::ok(&describe(projects.info(caller, &id)?)))
}

fn describe(info: ProjectInfo) -> Project {
    let ProjectInfo {
        project: Versioned { version, record },
        name,
        role,
        used_bytes,
    } = info;
    let version = Some(version.0);
    Project {
        version,
        used: used_bytes,
        ..base_project(record, name, role)
    }
}

/// Describes a project, with its usage left at zero. `name` is the name under which the caller sees
/// it.
fn base_project(
    project: larder_services::ProjectRecord,
    name: String,
    role: Option<Role>,
) -> Project {
    let private = project.is_private();
    Project {
        id: project.id,
        name,
        role,
        payer: project.payer,
        quota: project.quota_bytes,
        used: 0,
        history_days: project.history_days,
        history_purged_at: project
            .former_history
            .map(|former| time::rfc3339(former.applies_until)),
        member_peers: project.member_peers,
        members: project.members,
        private,
        in_place: project.shown_folder.is_some(),
        purged_at: project.purge_at.map(time::rfc3339),
        version: None,
    }
}
