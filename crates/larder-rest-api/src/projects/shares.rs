//! Share links, which give people without an account access to a file or folder in a project.
//! Members manage the links here, and `larder-server` serves the files to people who open them.

use crate::call::ApiCall;
use crate::conditional_update::denied_as_conflict;
use crate::create::create;
use crate::files::parse_path;
use crate::page::PageRequest;
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_core::Result;
use larder_rest_proto::CreatedShare;
use larder_services::Prepared;

/// Lists the share links of a project, or only those that reach the path in the query.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let project = call.param("project");
    let path_text = call.query()?.text("path")?;
    let path = match &path_text {
        Some(text) => Some(parse_path("path", text)?),
        None => None,
    };

    // Read only once, because the service deliberately returns fewer links if their paths are long.
    let (shares, readers) = (call.services.shares(), call.services.readers());
    PageRequest::from_call(call, &format!("{path_text:?}"))?
        .single_read()
        .fill(
            |after, limit| match &path {
                Some(path) => readers.list_links(caller, project, path, after, limit),
                None => shares.list(caller, project, after, limit),
            },
            Ok,
        )
}

/// Lists the share links that the caller has created, across all projects.
pub(crate) fn list_own(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    PageRequest::unfiltered(call)?.single_read().fill(
        |after, limit| call.services.shares().list_own(caller, after, limit),
        Ok,
    )
}

/// Creates a share link.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let new_share = call.json()?;
    let caller = call.require_caller()?;
    let services = &call.services;
    let prepare = || -> Result<Prepared<CreatedShare>> {
        let Prepared {
            value: (link, token),
            changes,
            records,
        } = services
            .shares()
            .create(caller, call.param("project"), &new_share)?;
        let share = services.shares().describe(caller, link)?;
        Ok(Prepared {
            value: CreatedShare { share, token },
            changes,
            records,
        })
    };
    create(call, prepare, |created| {
        Reply::json(StatusCode::CREATED, created)
    })
}

/// Updates a share link.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    let change = call.json()?;
    let caller = call.require_caller()?;
    let [project, id] = ["project", "id"].map(|name| call.param(name));
    call.services
        .shares()
        .change(caller, project, id, &change)
        .map_err(denied_as_conflict)?;
    Ok(Reply::ok(
        &call.services.shares().find(caller, project, id)?,
    ))
}

/// Revokes a share link.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    let project = call.param("project");
    call.services
        .shares()
        .remove(call.require_caller()?, project, call.param("id"))
        .map_err(denied_as_conflict)?;
    Ok(Reply::empty())
}
