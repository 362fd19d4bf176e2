//! Projects: lists, adds, changes, deletes and restores them. `larder-team` does the work, and decides who
//! may do what. `members`, `invites` and `shares` have those who may use a project.

pub(super) mod invites;
pub(super) mod members;
pub(super) mod shares;

use crate::call::ApiCall;
use crate::change::change;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_core::{Error, Role};
use larder_messages::{DeletedProject, NewProject, Project, ProjectChange, time};
use larder_team::{ListedProject, ProjectAction, Versioned};

/// Lists the projects that the caller can see.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let team = &call.team;
    let by = call.by()?;
    let is_deleted = call.query()?.flag("deleted")?;
    let filter = if is_deleted { "deleted" } else { "" };
    Section::from_call(call, filter)?
        .fill(|after, limit| team.projects().list(by, is_deleted, after, limit), |listed| Ok(shown(listed)))
}

/// Returns a project.
pub(crate) fn one(call: &ApiCall) -> Outcome {
    Ok(Reply::ok(&shown(call.team.projects().listed(call.by()?, call.param("project"))?)))
}

/// Adds a project. The caller becomes its owner.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let new: NewProject = call.json()?;
    let by = call.by()?;
    if new.quota.is_some() && !by.is_admin() {
        return Err(Error::denied("only admins may set a quota").into());
    }
    create(
        call,
        || call.team.projects().add(by, new.clone()),
        |project| {
            let added = of_record(project.clone(), new.name.clone(), Some(Role::Owner));
            Reply::json(StatusCode::CREATED, &added)
        },
    )
}

/// Changes a project.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let new: ProjectChange = call.json()?;
    let team = &call.team;
    let by = call.by()?;
    let id = call.param("project");
    if new.quota.is_some() {
        team.access().check(by, id, ProjectAction::Administer)?;
    }
    // A new name can be the one in the URL.
    let id = team.projects().listed(by, id)?.project.record.id;
    let read = || team.projects().listed(by, &id).map(|listed| listed.project);
    change(new.if_version, read, |seen| team.projects().change(by, seen, new.clone()))?;
    Ok(Reply::ok(&shown(team.projects().listed(by, &id)?)))
}

/// Deletes a project, which can be restored for some time.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    let purged_at = call.team.projects().delete(call.by()?, call.param("project"))?;
    let deleted = DeletedProject { purged_at: time::rfc3339(purged_at) };
    Ok(Reply::json(StatusCode::ACCEPTED, &deleted))
}

/// Restores a deleted project.
pub(crate) fn restore(call: &ApiCall) -> Outcome {
    call.team.projects().restore(call.by()?, call.param("project"))?;
    one(call)
}

fn shown(listed: ListedProject) -> Project {
    let ListedProject { project: Versioned { version, record }, name, role, used_bytes } = listed;
    let version = Some(version.0);
    Project { version, used: used_bytes, ..of_record(record, name, role) }
}

/// Describes a project without files. `name` is the one that the caller sees.
fn of_record(project: larder_team::Project, name: String, role: Option<Role>) -> Project {
    let larder_team::Project { id, payer, quota_bytes, history_days, .. } = project;
    Project {
        id,
        name,
        role,
        payer,
        quota: quota_bytes,
        used: 0,
        history_days,
        history_purged_at: project.former_history.map(|former| time::rfc3339(former.until)),
        members: project.members,
        purged_at: project.purge_at.map(time::rfc3339),
        version: None,
    }
}
