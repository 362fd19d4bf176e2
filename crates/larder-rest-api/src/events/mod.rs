//! The events of projects, for programs that follow them. `feed` reads them, `project_events` describes them,
//! `event_pages` has what members share, and `all_projects` follows several projects.

mod all_projects;
mod event_pages;
mod feed;
mod project_events;

pub(crate) use all_projects::follow_all;
pub(crate) use event_pages::SharedPages;
pub(crate) use feed::{EventFeed, EventReader, ProjectEvents};

use http::{Response, request};
use larder_api::news::{Listener, ResumePoint, TransferFeed, Upgrade, needs_socket};
use larder_api::{Body, Failure};
use larder_team::Caller;

/// Opens a WebSocket that sends the events of a project to `caller`.
///
/// # Errors
/// 426 for a request that is not the handshake of a WebSocket; 429 beyond the limit of streams.
pub(crate) fn follow(
    feed: EventFeed,
    caller: Caller,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::asked(head)?.ok_or_else(needs_socket)?;
    let project = feed.project().clone();
    let slot = project.api.take_slot(&caller)?;
    let transfers = TransferFeed::of_project(&project, &caller);
    // The feed has a position of its own.
    let listener = Listener::new(project, caller, ResumePoint::default(), slot.into());
    Ok(listener.serve(upgrade, feed, Some(transfers)))
}
