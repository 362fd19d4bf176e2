//! Tells a user whom a move would affect.

use super::{open_named_project, open_project, parse_path};
use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use larder_api_common::Failure;
use larder_services::ProjectAction;
use serde::Deserialize;
use std::collections::HashSet;
use utoipa::ToSchema;

/// Maximum number of paths in a request, which matches a batch of changes.
const MAX_PATHS: usize = 1000;

/// A move that the caller considers.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlannedMove {
    /// The paths of up to 1,000 files and folders in the project.
    paths: Vec<String>,
    /// The ID or name of the destination project, which may be the same project.
    to_project: String,
    /// The path of the folder there that the files would be moved into.
    to_folder: String,
}

/// Describes how a move would change who can read the files.
pub(crate) fn preview(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let from = open_project(call, ProjectAction::Write)?;
    let planned: PlannedMove = call.json()?;
    if planned.paths.len() > MAX_PATHS {
        let expected = format_args!("expected at most {MAX_PATHS}");
        return Err(Failure::invalid("paths", expected));
    }

    let mut nodes = HashSet::new();
    for path in &planned.paths {
        nodes.insert(from.drive.resolve(&parse_path("paths", path)?)?.id);
    }
    let services = &call.services;
    let to = open_named_project(services, caller, &planned.to_project, ProjectAction::Write)?;
    let folder = to
        .drive
        .resolve(&parse_path("to_folder", &planned.to_folder)?)?;

    let effects = services
        .moves()
        .effects(caller, (&from, &nodes), (&to, folder.id))?;
    Ok(Reply::ok(&effects))
}
