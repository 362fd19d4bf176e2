//! The audit log. `larder-team` records the events, and limits who may read them. A new field of its records
//! must be added to `Event`, or no client sees it.

use crate::call::ApiCall;
use crate::page::Section;
use crate::reply::Outcome;
use larder_core::Result;
use larder_messages::{Event, OUTCOMES, RunResult, time};
use larder_team::{AuditEntry, AuditFilter, Team};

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
