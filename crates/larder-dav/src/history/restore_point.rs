//! The content that a file had, for the REST API.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::get;
use crate::path::{FoundNode, ParsedUrl, Resolved};
use http::Response;
use larder_core::{DrivePath, Error};
use larder_drive::RestorePoint;
use std::sync::Arc;

/// An extension of a GET request: asks for the content that the path had in this state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierState(pub RestorePoint);

/// Returns the path and the state that a request asks for, if it is about an earlier one.
fn asked(call: &DavCall) -> Option<(DrivePath, RestorePoint)> {
    let EarlierState(state) = call.head.extensions.get()?;
    match &call.place {
        ParsedUrl::In { path, .. } => Some((path.clone(), *state)),
        ParsedUrl::Site | ParsedUrl::Top => None,
    }
}

/// Returns true if a request asks for an earlier content.
pub(crate) fn is_asked(call: &DavCall) -> bool {
    asked(call).is_some()
}

/// Returns that content, or ranges of it.
pub(crate) async fn content(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let same = call.clone();
    let find = move || {
        let (path, state) = asked(&same).ok_or_else(|| Error::not_found("no file was named"))?;
        let node = same.service.drive.history().state_to_restore(&path, state)?.node;
        if !node.is_file() {
            return Err(Failure::from(Error::not_found(format!("{path} was not a file then"))));
        }
        same.conditions.check(&same, &Resolved::Known(FoundNode { node: node.clone(), entry: None }))?;
        Ok(node)
    };
    let node = call.lane.call(find).await?;
    get::file(call, &node, call.place.name(&call.service.settings.projects)).await
}
