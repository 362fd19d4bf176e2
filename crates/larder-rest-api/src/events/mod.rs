//! Project events, for applications that follow changes. `feed` reads the events, `project_events`
//! builds them from catalog changes, `page_cache` caches pages that members share, and
//! `all_projects` follows several projects at once.

mod all_projects;
mod feed;
mod page_cache;
mod project_events;

pub(crate) use all_projects::follow_all;
pub(crate) use feed::{EventFeed, EventReader, ProjectEvents};
pub(crate) use page_cache::PageCache;

use http::{Response, request};
use larder_api_common::notifications::{Listener, TransferFeed, Upgrade, upgrade_required};
use larder_api_common::{Body, Failure};
use larder_services::Caller;

/// Opens a WebSocket that sends a project's events to `caller`.
///
/// # Errors
/// 426 if the request is not a WebSocket handshake, and 429 if the stream limit is reached.
pub(crate) fn follow(
    feed: EventFeed,
    caller: Caller,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::from_request(head)?.ok_or_else(upgrade_required)?;
    let project = feed.project().clone();
    let slot = project.api.acquire_slot(&caller)?;
    let transfers = TransferFeed::for_project(&project, &caller);
    let listener = Listener::new(project, caller, slot.into());
    Ok(listener.serve(upgrade, feed, transfers))
}
