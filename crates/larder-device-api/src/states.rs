//! Describes individual names and nodes, which a device needs after a conflict.

use crate::Service;
use crate::changes::{Subject, name_state};
use crate::describe::{RESPONSE_BUDGET_BYTES, describe, json_bytes, readable_node};
use http::{Response, StatusCode, request};
use larder_api_common::{Body, Failure, Incoming, response};
use larder_core::{NodeId, Result, existing, stop};
use larder_device_proto::{
    MAX_QUERY_NODES, WireChange, WireStatePage, WireStateRequest, escape_bytes, parse_number,
};
use larder_drive::{Drive, is_purged};
use std::sync::Arc;

/// Maximum size of a request. In JSON, each of a name's 255 bytes can take six.
pub(crate) const MAX_BODY_BYTES: usize = MAX_QUERY_NODES * 2048;

/// Returns the current state of as many requested names and nodes as fit in a response.
pub(crate) async fn states(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = response::read_body(&head.headers, body, response::JSON, MAX_BODY_BYTES).await?;
    let shared = service.clone();

    let describe_all = move || {
        let drive = &shared.drive;
        let mut changes = Vec::new();
        let mut purged = Vec::new();
        let mut bytes = 0;
        for subject in parse_request(&body)? {
            stop::check()?;
            if let Subject::Node(id) = subject
                && is_lost(drive, id)?
            {
                purged.push(id.to_string());
            }

            let change = state(drive, subject)?;
            bytes += change.node().map_or(0, json_bytes);
            changes.push(change);
            if bytes > RESPONSE_BUDGET_BYTES {
                break;
            }
        }

        let page = WireStatePage {
            done: changes.len(),
            changes,
            purged,
            cursor: shared.encode_cursor(&drive.catalog().latest_cursor()?)?,
        };
        Ok::<_, Failure>(response::json(StatusCode::OK, &page))
    };
    service.queue.call_checked(describe_all).await
}

fn parse_request(body: &[u8]) -> Result<Vec<Subject>, Failure> {
    let WireStateRequest { names, nodes } =
        serde_json::from_slice(body).map_err(|error| Failure::invalid("body", error))?;
    if !(1..=MAX_QUERY_NODES).contains(&(names.len() + nodes.len())) {
        let expected = format!("expected 1 to {MAX_QUERY_NODES} names and nodes");
        return Err(Failure::invalid("body", expected));
    }

    let mut subjects = Vec::new();
    for name in &names {
        let (parent, name) = name
            .decode()
            .map_err(|error| Failure::invalid("names", error.message()))?;
        subjects.push(Subject::Name(parent, name));
    }
    for id in &nodes {
        let id = parse_number(id).map_err(|error| Failure::invalid("nodes", error.message()))?;
        subjects.push(Subject::Node(NodeId(id)));
    }
    Ok(subjects)
}

/// Returns true if a node is neither in the tree nor restorable from the history.
fn is_lost(drive: &Drive, id: NodeId) -> Result<bool> {
    match existing(drive.catalog().node(id))? {
        Some(node) => is_purged(drive.catalog(), &node),
        None => Ok(true),
    }
}

/// Describes a subject. Drafts and the contents of permanently deleted folders count as missing.
fn state(drive: &Drive, subject: Subject) -> Result<WireChange> {
    match subject {
        Subject::Name(parent, name) => {
            let was_removed = false;
            if let Some(folder) = existing(drive.catalog().node(parent))?
                && !is_purged(drive.catalog(), &folder)?
                && let Some(change) = name_state(drive, parent, &name, was_removed)?
            {
                return Ok(change);
            }
            Ok(WireChange::Name {
                parent: parent.to_string(),
                name: escape_bytes(name.as_bytes()),
                node: None,
            })
        }
        Subject::Node(id) => Ok(match existing(readable_node(drive, id))? {
            Some(node) => WireChange::Node(Box::new(describe(drive, &node)?)),
            None => WireChange::Gone(id.to_string()),
        }),
    }
}
