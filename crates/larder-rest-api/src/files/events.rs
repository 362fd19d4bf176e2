//! The endpoints that return a project's events, or stream them over a WebSocket. They only open
//! the project. The crate's top-level `events` module reads and builds the events.

use crate::Rest;
use crate::call::ApiCall;
use crate::events::{self, EventFeed, EventReader};
use crate::reply::{HandlerResult, Reply};
use http::{Response, request};
use larder_api_common::notifications;
use larder_api_common::{Body, Failure};
use larder_core::Error;
use larder_http::UserQueue;
use larder_services::ProjectAction;

/// Default number of feed entries per page.
const DEFAULT_LIMIT: usize = 100;
/// Maximum number of feed entries per page.
pub(crate) const MAX_LIMIT: usize = 1000;

/// Returns the events after a cursor.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let query = call.query()?;
    let limit = query.limit(DEFAULT_LIMIT, MAX_LIMIT)?;
    let reader = reader(call)?;
    let after = reader.position(query.non_empty("since")?.as_deref())?;
    Ok(Reply::ok(&reader.events(&after, limit)?))
}

/// Rejects a request that should have been a WebSocket handshake.
pub(crate) fn needs_socket(_: &ApiCall) -> HandlerResult {
    Err(notifications::upgrade_required())
}

/// Opens a WebSocket that sends a project's events after a cursor. If the path names no project,
/// the WebSocket sends future events from all projects.
pub(crate) async fn follow(
    call: ApiCall,
    queue: &UserQueue,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let caller = call.require_caller()?.clone();
    if call.param("project").is_empty() {
        return events::follow_all(api(&call)?, caller, queue, head).await;
    }
    let open = move || -> Result<EventFeed, Failure> {
        EventFeed::new(reader(&call)?, call.query()?.non_empty("since")?.as_deref())
    };
    let feed = queue.call(open).await?;
    events::follow(feed, caller, head)
}

/// Returns an event reader for the project named in the path.
fn reader(call: &ApiCall) -> Result<EventReader, Failure> {
    let caller = call.require_caller()?;
    let handle =
        call.services
            .access()
            .open_project(caller, call.param("project"), ProjectAction::Read)?;
    Ok(EventReader::new(api(call)?, caller, &handle)?)
}

fn api(call: &ApiCall) -> Result<&Rest, Failure> {
    let api = call.api.as_ref();
    Ok(api.ok_or_else(|| Error::unsupported("events are only available over HTTP"))?)
}
