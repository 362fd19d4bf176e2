//! The audit log. `larder-team` records the events, and limits who may read them. A new field of its records
//! must be added to `Event`, or no client sees it.

use crate::call::ApiCall;
use crate::page::Section;
use crate::reply::Outcome;
use crate::sync::schedules::RunResult;
use crate::{time, words};
use larder_core::Result;
use larder_team::{AuditEntry, AuditFilter, Team};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The words for what became of an event.
const OUTCOMES: [&str; 2] = ["success", "failure"];

/// An event of the audit log.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// When it happened.
    #[schema(format = DateTime)]
    time: String,
    /// The id of the request, which its answer has in the header `X-Request-Id`.
    request_id: Option<String>,
    /// The user who did it, `(operator)` for a command on the server's machine, `(server)` for the server
    /// itself, or `(stranger)` for a client that is not logged in.
    actor: String,
    /// The id of the device, the app password or the session with which the user was logged in; null for the
    /// password.
    token_id: Option<String>,
    /// The address of the client; null for a command on the server's machine.
    #[schema(value_type = Option<String>)]
    address: Option<IpAddr>,
    /// The name of the client, as it introduced itself.
    client: Option<String>,
    /// The name of the event, such as `token-made`.
    event: String,
    #[serde(default)]
    #[schema(schema_with = outcome, required)]
    outcome: String,
    /// Why a log-in has failed, such as `wrong-password`. A scheduled run that has failed has it in `result`.
    reason: Option<String>,
    /// The id of the project that it is about.
    pub project: Option<String>,
    /// The user, or the id of the device, app password or project, that it is about.
    object: String,
    /// The names of the settings that were changed, such as `quota`; empty for other events.
    settings: Vec<String>,
    /// When the change becomes permanent. Until then, it can be undone. Null for changes that delete no
    /// files.
    #[schema(format = DateTime)]
    purged_at: Option<String>,
    /// The result of a scheduled run; null for other events.
    result: Option<RunResult>,
    /// How many earlier events of this kind by the same user this one stands for, too. After 200 events in an
    /// hour, those of users who are not admins have no entries of their own.
    #[serde(default)]
    others: u64,
}

fn outcome() -> ObjectBuilder {
    words::one_of(&OUTCOMES)
}

/// Lists the events, newest first: for admins all, for the owners of a project those about it.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let team = &call.team;
    let by = call.by()?;
    let query = call.query()?;
    let id = query.filled("project")?;
    let project = match &id {
        Some(id) => Some(team.projects().listed(by, id)?.project.record.number),
        None => None,
    };
    let actor = query.text("actor")?;
    let since = query.text("since")?.map(|since| time::parse("since", &since)).transpose()?;
    // The start of the list changes nothing about its order.
    let listed = format!("{}\n{}", id.unwrap_or_default(), actor.as_deref().unwrap_or_default());
    let filter = AuditFilter { project, actor, since };
    Section::from_call(call, &listed)?
        .fill(|after, limit| team.audit().list(by, &filter, after, limit), |entry| shown(team, entry))
}

fn shown(team: &Team, entry: AuditEntry) -> Result<Event> {
    let [success, failure] = OUTCOMES;
    let outcome = if entry.has_failed() { failure } else { success }.to_owned();
    let project = match entry.project {
        Some(number) => team.projects().id_of(number)?,
        None => None,
    };
    Ok(Event {
        time: time::rfc3339(entry.at),
        request_id: entry.request,
        actor: entry.actor,
        token_id: entry.token,
        address: entry.address,
        client: entry.client,
        event: entry.event,
        outcome,
        reason: entry.reason,
        project,
        object: entry.object,
        settings: entry.settings,
        purged_at: entry.purge_at.map(time::rfc3339),
        result: entry.outcome.map(RunResult::from),
        others: entry.others,
    })
}
