//! The audit log. `larder-services` records the events and controls who may read them. A new field
//! in its records must also be added to `Event`, or clients will not see it.

use crate::call::ApiCall;
use crate::page::PageRequest;
use crate::reply::HandlerResult;
use larder_core::Result;
use larder_rest_proto::{Event, OUTCOMES, RunResult, time};
use larder_services::{AuditEntry, AuditFilter, Services};

/// Lists audit events, newest first. Admins see all events, and a project's owners see those about
/// their project.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let services = &call.services;
    let caller = call.require_caller()?;

    let query = call.query()?;
    let project_id = query.non_empty("project")?;
    let project = match &project_id {
        Some(project_id) => {
            let info = services.projects().info(caller, project_id)?;
            Some(info.project.record.number)
        }
        None => None,
    };
    let actor = query.text("actor")?;
    let since = time::parse_optional("since", query.text("since")?.as_deref())?;

    // `since` only limits the list and does not affect its order, so it is not part of the cursor's
    // context.
    let cursor_context = format!(
        "{}\n{}",
        project_id.unwrap_or_default(),
        actor.as_deref().unwrap_or_default()
    );
    let filter = AuditFilter {
        project,
        actor,
        since,
    };
    PageRequest::from_call(call, &cursor_context)?.fill(
        |after, limit| services.audit().list(caller, &filter, after, limit),
        |entry| to_event(services, entry),
    )
}

fn to_event(services: &Services, entry: AuditEntry) -> Result<Event> {
    let [success, failure] = OUTCOMES;
    let outcome = if entry.is_failure() { failure } else { success }.to_owned();
    let project = match entry.project {
        Some(number) => services.projects().project_id(number)?,
        None => None,
    };
    Ok(Event {
        time: time::rfc3339(entry.at),
        request_id: entry.request_id,
        actor: entry.actor,
        token_id: entry.token_id,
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
        others: entry.earlier_events,
    })
}
