//! Moves files to another project, and tells a device where files have gone.

use crate::commits::actor;
use crate::tree::read_nodes;
use crate::{Service, device_id};
use http::{Response, StatusCode, request};
use larder_api_common::{Body, Failure, Incoming, response, rules};
use larder_core::{Result, Role, stop};
use larder_device_proto::{WireDepartures, WireMove, WireMoved};
use larder_drive::{Destination, MoveRequest};
use larder_services::{Caller, Mover, ProjectAction, ProjectHandle};
use larder_store::Expect;
use larder_store::catalog::Replace;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum size of a request to move, in bytes. Two names fit even if every byte is escaped.
const MAX_BODY_BYTES: usize = 4096;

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
        let node = moved.node.to_string();
        Ok(WireMoved { node })
    };
    let moved = service.queue.call_checked(job).await?;
    Ok(response::json(StatusCode::OK, &moved))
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
