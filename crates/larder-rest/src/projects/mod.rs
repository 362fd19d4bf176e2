//! Projects: lists, adds, changes, deletes and restores them. `larder-team` does the work, and decides who
//! may do what. `members`, `invites` and `shares` have those who may use a project.

pub(super) mod invites;
pub(super) mod members;
pub(super) mod shares;

use crate::call::ApiCall;
use crate::change::{change, given};
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use crate::{time, words};
use http::StatusCode;
use larder_api::Failure;
use larder_core::{Error, Name, Role};
use larder_team::{ListedProject, ProjectAction, Versioned};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A project.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Project {
    /// The id, which never changes. URLs take it, or the name.
    pub id: String,
    /// The name under which the caller sees it.
    pub name: String,
    /// What the caller may do in it; null for a project of others, which admins see, too.
    #[serde(default, deserialize_with = "words::known_role")]
    #[schema(schema_with = words::role_or_null)]
    pub role: Option<Role>,
    /// The user against whose quota its files count, too; null for `home`.
    payer: Option<String>,
    /// The most bytes of its files; null without a limit.
    quota: Option<u64>,
    /// The bytes of its files.
    used: u64,
    /// How many days its history is kept; null for as long as that of `home`.
    history_days: Option<u32>,
    /// When older history is purged because `history_days` was lowered. Until then, a higher number keeps it.
    /// Null if no purge is pending.
    #[schema(format = DateTime)]
    history_purged_at: Option<String>,
    /// The number of members.
    members: u64,
    /// When a deleted project is purged; null for one in use.
    #[schema(format = DateTime)]
    purged_at: Option<String>,
    /// The version, for `if_version`. Answers to a creation lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
}

/// A project to add.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewProject {
    /// At most 100 bytes.
    name: String,
    /// The most bytes of its files. Only admins may set it.
    quota: Option<u64>,
    /// How many days its history is kept.
    history_days: Option<u32>,
}

/// Changes of a project. Absent fields stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProjectChange {
    /// A new name.
    name: Option<String>,
    /// The most bytes of its files; null removes the limit. Only admins may change it.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<u64>)]
    quota: Option<Option<u64>>,
    /// How many days its history is kept; null for as long as that of `home`. A lower number applies after 7
    /// days.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<u32>)]
    history_days: Option<Option<u32>>,
    /// Refuse the change if the project has another version.
    if_version: Option<u64>,
}

/// A deleted project.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeletedProject {
    /// Until then it can be restored.
    #[schema(format = DateTime)]
    purged_at: String,
}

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
    let NewProject { name, quota, history_days } = call.json()?;
    let by = call.by()?;
    if quota.is_some() && !by.is_admin() {
        return Err(Error::denied("only admins may set a quota").into());
    }
    let new = larder_team::NewProject { name: named(&name)?, quota_bytes: quota, history_days };
    create(
        call,
        || call.team.projects().add(by, new.clone()),
        |project| {
            let added = of_record(project.clone(), name.clone(), Some(Role::Owner));
            Reply::json(StatusCode::CREATED, &added)
        },
    )
}

/// Changes a project.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let ProjectChange { name, quota, history_days, if_version } = call.json()?;
    let team = &call.team;
    let by = call.by()?;
    let id = call.param("project");
    if quota.is_some() {
        team.access().check(by, id, ProjectAction::Administer)?;
    }
    let name = name.map(|name| named(&name)).transpose()?;
    let new = larder_team::ProjectChange { name, quota_bytes: quota, history_days };
    // A new name can be the one in the URL.
    let id = team.projects().listed(by, id)?.project.record.id;
    let read = || team.projects().listed(by, &id).map(|listed| listed.project);
    change(if_version, read, |seen| team.projects().change(by, seen, new.clone()))?;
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

/// Returns the name of a project.
fn named(name: &str) -> Result<Name, Failure> {
    Name::new(name).map_err(|error| Failure::invalid("name", error))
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
