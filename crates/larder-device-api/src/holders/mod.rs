//! Held contents, whose chunks stay on a device. The device first reports them, then commits files that refer
//! to them, and sends the chunks on demand over a separate connection.

mod socket;

pub(crate) use socket::open;

use crate::Service;
use crate::chunks::WantedChunks;
use http::{Response, StatusCode, request};
use larder_api::{Body, Failure, Incoming, Query, answer};
use larder_core::Error;
use larder_protocol::{PUSHED_MAX_BYTES, WireHeld, WireWays};
use larder_team::{Caller, ChunksOfFile};
use std::sync::Arc;

/// Records that the caller's device has the chunks of some contents.
pub(crate) async fn hold(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = answer::whole(&head.headers, body, answer::JSON, PUSHED_MAX_BYTES).await?;
    let team = service.team().clone();
    let project = service.number;
    let hold = move || {
        let held: WireHeld =
            serde_json::from_slice(&body).map_err(|error| Failure::invalid("body", error))?;
        let files = held.read().map_err(|error| Failure::invalid("files", error.what()))?;
        team.drives().hold(&caller, project, &files, held.keep)?;
        Ok::<_, Failure>(answer::empty(StatusCode::NO_CONTENT))
    };
    service.lane.change(hold).await
}

/// Answers a request for chunks with the devices from which the client can fetch them directly. Returns
/// `None` if the server has to send them: there are no such devices, or the client does not ask for them.
///
/// `direct` in the query has the fingerprints of devices that the client could not reach.
pub(crate) async fn ways(
    service: &Arc<Service>,
    caller: Caller,
    wanted: &WantedChunks,
    query: &Query<'_>,
) -> Result<Option<Response<Body>>, Failure> {
    let unreachable = query.text("direct")?.filter(|_| service.drive.held().any());
    let Some(unreachable) = unreachable else { return Ok(None) };
    let own = service.clone();
    let node = wanted.node;
    let ids = wanted.ids.clone();
    let find = move || {
        let wanted = ChunksOfFile { drive: &own.drive, file: node, ids: &ids };
        let mut ways = own.team().holders().direct_ways(&caller, own.number, wanted)?;
        ways.retain(|way| !unreachable.contains(&way.fingerprint));
        if !ways.is_empty() {
            let _hold = own.drive.commits().hold();
            let held = own.holdings.held(&own.drive, node, &ids)?;
            // A device sends all chunks that the server has signed, so all of them must belong to the file.
            ways.retain(|_| ids.iter().all(|id| held.contains(id)));
        }
        Ok::<_, Error>(ways)
    };
    let ways = service.lane.call(find).await?;
    Ok((!ways.is_empty()).then(|| answer::json(StatusCode::OK, &WireWays { ways })))
}
