//! Moves files to another project, and tells a device where files have gone.

use crate::commits::actor;
use crate::tree::read_nodes;
use crate::{Service, device_id};
use http::{Response, StatusCode, request};
use larder_api_common::{Body, Failure, Incoming, response, rules};
use larder_core::{NodeId, Result, Role, stop};
use larder_device_proto::{
    MAX_REPORTED_COPIES, WireCopies, WireDepartures, WireMove, WireMoved, WireReportedCopies,
    parse_number,
};
use larder_drive::{Destination, MoveRequest};
use larder_services::{Caller, Mover, ProjectAction, ProjectHandle};
use larder_store::Expect;
use larder_store::catalog::Replace;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Maximum size of a request to move, in bytes. Two names fit even if every byte is escaped.
const MAX_BODY_BYTES: usize = 4096;
/// Maximum size of a report of copies, in bytes. A pair of node ids takes at most 46.
const MAX_COPIES_BYTES: usize = 64 * MAX_REPORTED_COPIES;

/// Returns where the requested nodes have moved to.
pub(crate) async fn departures(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let nodes = read_nodes(head, body).await?;

    let shared = service.clone();
    let find = move || -> Result<WireDepartures> {
        let moves = shared.api.services().moves();
        let mut moved = BTreeMap::new();
        for id in nodes {
            stop::check()?;
            if let Some(departure) = moves.departure(&caller, &shared.drive, id)? {
                moved.insert(id.to_string(), departure);
            }
        }
        Ok(WireDepartures { moved })
    };
    let found = service.queue.call(find).await?;
    Ok(response::json(StatusCode::OK, &found))
}

/// Moves a file or folder to another project.
pub(crate) async fn move_out(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let wire: WireMove = response::read_json(&head.headers, body, MAX_BODY_BYTES).await?;
    let request = decode(&wire).map_err(|error| Failure::invalid("move", error.message()))?;

    let shared = service.clone();
    let job = move || -> Result<WireMoved> {
        let services = shared.api.services();
        let open = |project: &str| -> Result<ProjectHandle> {
            let access = services.access();
            let handle = access.open_project(&caller, project, ProjectAction::Write)?;
            let drive = rules::filtered_drive(&handle.drive, &caller)?;
            Ok(ProjectHandle { drive, ..handle })
        };
        let (from, to) = (open(&shared.project_id)?, open(&wire.project)?);

        let mut actor = actor(&shared, &caller);
        actor.keeps_privileges &= to.role == Role::Owner;
        let own_locks = to
            .drive
            .locks()
            .device_tokens(&caller.user, device_id(&caller));
        actor.lock_tokens.extend(own_locks);

        let mover = Mover {
            caller: &caller,
            actor: &actor,
            may_fetch: false,
            check: &|| Ok(()),
        };
        let moved = services.moves().move_entry(mover, (&from, &to), &request)?;
        Ok(WireMoved {
            node: moved.node.to_string(),
            earlier_readers: services.readers().earlier_after_move(to.number, moved.node),
        })
    };
    let moved = service.queue.call_checked(job).await?;
    Ok(response::json(StatusCode::OK, &moved))
}

/// Lets stars and rules follow the files that a device has moved by copying them.
pub(crate) async fn follow_copies(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let wire: WireCopies = response::read_json(&head.headers, body, MAX_COPIES_BYTES).await?;
    let invalid = || {
        let expected = format_args!("expected at most {MAX_REPORTED_COPIES} pairs of node IDs");
        Failure::invalid("copies", expected)
    };
    if wire.copies.len() > MAX_REPORTED_COPIES {
        return Err(invalid());
    }
    let parse = |id| parse_number(id).map(NodeId).map_err(|_| invalid());
    let mut copies = HashMap::new();
    for (source, copy) in &wire.copies {
        copies.insert(parse(source)?, parse(copy)?);
    }

    let shared = service.clone();
    let job = move || -> Result<WireReportedCopies> {
        let services = shared.api.services();
        let access = services.access();
        let open = |project| access.open_project(&caller, project, ProjectAction::Write);
        let (from, to) = (open(&shared.project_id)?, open(&wire.project)?);
        services
            .moves()
            .follow_copies(&caller, (&from, &to), &copies)?;

        let mut reported = WireReportedCopies::default();
        for copy in copies.into_values() {
            let readers = services.readers().earlier_after_move(to.number, copy);
            if !readers.is_empty() {
                reported.earlier_readers.insert(copy.to_string(), readers);
            }
        }
        Ok(reported)
    };
    let reported = service.queue.call_checked(job).await?;
    Ok(response::json(StatusCode::OK, &reported))
}

fn decode(wire: &WireMove) -> Result<MoveRequest> {
    let (parent, name) = wire.to.decode()?;
    let (replace, replaced) = match wire.to.node {
        Some(_) => (Replace::Posix, Some(wire.to.node()?)),
        None => (Replace::Nothing, None),
    };
    Ok(MoveRequest {
        node: wire.from.node()?,
        from: wire.from.decode()?,
        expect: Vec::new(),
        to: Destination {
            to: (parent, name.clone()),
            replace,
            expect: vec![Expect::Name(parent, name, replaced)],
        },
    })
}
