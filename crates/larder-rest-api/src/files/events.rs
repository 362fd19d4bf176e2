//! Returns the events of a project, or sends them over a WebSocket as they happen. `events` reads and
//! describes them. This file enters the project.

use crate::Rest;
use crate::call::ApiCall;
use crate::events::{self, EventFeed, EventReader};
use crate::reply::{Outcome, Reply};
use http::{Response, request};
use larder_api::news;
use larder_api::{Body, Failure};
use larder_core::Error;
use larder_gate::Lane;
use larder_team::ProjectAction;

/// Entries of the feed in a page if the request has no limit.
const LIMIT_DEFAULT: usize = 100;
/// The most entries of the feed in a page.
pub(crate) const LIMIT_MAX: usize = 1000;

/// Returns the events after a cursor.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let query = call.query()?;
    let limit = query.limit(LIMIT_DEFAULT, LIMIT_MAX)?;
    let reader = reader(call)?;
    let after = reader.position(query.filled("since")?.as_deref())?;
    Ok(Reply::ok(&reader.events(&after, limit)?))
}

/// Answers a request that should have been the handshake of a WebSocket.
pub(crate) fn needs_socket(_: &ApiCall) -> Outcome {
    Err(news::needs_socket())
}

/// Opens a WebSocket that sends the events of a project after a cursor. If the path names none, it sends
/// those of all projects from now on.
pub(crate) async fn follow(
    call: ApiCall,
    lane: &Lane,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let caller = call.by()?.clone();
    if call.param("project").is_empty() {
        return events::follow_all(api(&call)?, caller, lane, head).await;
    }
    let open = move || -> Result<EventFeed, Failure> {
        EventFeed::new(reader(&call)?, call.query()?.filled("since")?.as_deref())
    };
    let feed = lane.call(open).await?;
    events::follow(feed, caller, head)
}

/// Returns a reader of the events of the project that the path names.
fn reader(call: &ApiCall) -> Result<EventReader, Failure> {
    let by = call.by()?;
    let entered = call.team.access().enter(by, call.param("project"), ProjectAction::Read)?;
    Ok(EventReader::new(api(call)?, by, &entered)?)
}

fn api(call: &ApiCall) -> Result<&Rest, Failure> {
    let api = call.api.as_ref();
    Ok(api.ok_or_else(|| Error::unsupported("events are available over HTTP only"))?)
}
