//! Tells a device which of its projects are unchanged, so that they need no request of their own.

use crate::changes::{free_mib, space};
use crate::device_id;
use http::{Response, request};
use larder_api_common::notifications::check_feed;
use larder_api_common::{Api, Body, Failure, Incoming, response, rules};
use larder_core::Result;
use larder_device_proto::{
    MAX_CHECKED_PROJECTS, WireCheckRequest, WireCheckResponse, WirePosition, WireUnchanged,
    parse_cursor,
};
use larder_services::{Caller, ProjectAction};
use std::time::{Duration, Instant};

/// The path of the endpoint.
pub(crate) const PATH: &str = "/api/v1/check";
/// The maximum size of a request body.
const MAX_BODY_BYTES: usize = MAX_CHECKED_PROJECTS * 512;
/// The memory for a request, its parsed form and its response.
const MEMORY_BYTES: usize = 8 * MAX_BODY_BYTES;
/// After this long, the remaining projects are left for another request. Projects can be slow after
/// a restart, when each has to be opened and may have to scan the log.
const TIME_BUDGET: Duration = Duration::from_secs(1);

/// Checks the projects in the request.
pub(crate) async fn check(
    api: &Api,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let reservation = api.reserve(&caller, MEMORY_BYTES).await?;
    let request: WireCheckRequest =
        response::read_json(&head.headers, body, MAX_BODY_BYTES).await?;
    if request.projects.len() > MAX_CHECKED_PROJECTS {
        let message = format!("expected at most {MAX_CHECKED_PROJECTS}");
        return Err(Failure::invalid("projects", message));
    }

    let queue = api.queue(&caller);
    let api = api.clone();
    let accepts_zstd = response::accepts_zstd(&head.headers);
    let check_all = move || {
        let started = Instant::now();
        let mut unchanged = Vec::new();
        for position in &request.projects {
            // The device receives any error when it reads that project's feed.
            unchanged.push(check_project(&api, &caller, position).unwrap_or(None));
            if started.elapsed() > TIME_BUDGET {
                break;
            }
        }
        response::large_json(&WireCheckResponse { unchanged }, accepts_zstd)
    };
    let checked = queue.call_checked(check_all).await?;
    Ok(response::with_reservation(checked, Some(reservation)))
}

fn check_project(
    api: &Api,
    caller: &Caller,
    position: &WirePosition,
) -> Result<Option<WireUnchanged>> {
    let access = api.services().access();
    let handle = access.open_project_or_past(caller, &position.id, ProjectAction::Read)?;
    let project = api.read_access(caller, &handle)?;
    let drive = &project.drive;
    let device = device_id(caller);

    let after = project.decode_cursor(&parse_cursor(&position.after)?)?;
    let feed = check_feed(drive, &after)?;
    let locks = drive.locks().blocking_device(&caller.user, device);
    let has_new_rules = rules::read(drive, device)?.tag() != position.rules;
    if feed.has_changes || has_new_rules || !locks.is_empty() {
        return Ok(None);
    }

    Ok(Some(WireUnchanged {
        cursor: project.encode_cursor(&feed.end)?,
        space: space(drive, handle.usage_audience)?,
        free_mib: free_mib(drive),
    }))
}
