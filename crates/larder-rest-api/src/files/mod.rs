//! A project's files over REST: metadata, batched changes, paginated folder listings, deleted
//! files, earlier versions, and events. Requests for file content are routed to WebDAV by the
//! server.
//! - `archives` keeps track of the files selected for a zip archive.
//! - `update` applies batches of changes. `delta` is one change as clients send it, and `change`
//!   applies it. `atomic` applies several in one commit, each as a `planned_change`.
//! - `move_preview` tells whom a move to another project would affect.
//! - `folder` lists a folder in any order.
//! - `trash`, `bulk_restore`, `versions` and `past` expose the history.
//! - `locks` takes locks for in-browser editors, and breaks any application's locks.
//! - `drive_call` is the argument of handlers that also work without a server.
//! - `events` lists and streams a project's events.
//! - `search` finds files by name in one project, and `cross_project` does so across all projects.
//! - `photos` lists the photos and videos of all projects by date.

pub(crate) mod archives;
mod atomic;
pub(super) mod bulk_restore;
mod change;
pub(super) mod cross_project;
mod delta;
pub(crate) mod drive_call;
pub(super) mod events;
pub(super) mod folder;
pub(super) mod locks;
pub(super) mod move_preview;
pub(crate) mod past;
pub(super) mod photos;
mod planned_change;
pub(super) mod search;
pub(super) mod trash;
pub(super) mod undo;
pub(super) mod update;
pub(super) mod versions;

pub(super) use events::follow;

use crate::call::ApiCall;
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Count, Flag, OneOf, Text, Time};
use crate::reply::{HandlerResult, Reply};
use crate::values::entry::FileDescriber;
use larder_api_common::{Failure, rules};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{DrivePath, Name, Role};
use larder_device_proto::unescape_bytes;
use larder_drive::{Actor, Frontend};
use larder_services::{Caller, ProjectAction, ProjectHandle, Services};

/// The parameters of a request for a file.
pub(super) const PARAMETERS: [Parameter; 6] = [
    (
        "meta",
        Flag,
        "Return the file's metadata instead of its content.",
    ),
    ("zip", Flag, "Return a folder as a zip archive."),
    ("at", Time, "Return the file as it was at this time."),
    (
        "version",
        Count(u32::MAX as usize),
        "Return the version with this number from the version list.",
    ),
    (
        "thumb",
        OneOf(&["64", "256", "1024", "1440", "2048"]),
        "Return a thumbnail whose sides are at most this many pixels.",
    ),
    (
        "v",
        Text,
        "Identifies the content, so that browsers can cache its thumbnail.",
    ),
];

/// Returns the metadata of a file or folder.
pub(crate) fn metadata(call: &ApiCall) -> HandlerResult {
    // The server sends requests for content to WebDAV, so a request only gets here if it has `meta`
    // or accepts JSON. The flags therefore do not affect the response, and are only parsed to
    // reject invalid values.
    let query = call.query()?;
    query.flag("meta")?;
    query.flag("zip")?;
    let restore_point = past::parse_restore_point(&query)?;

    let handle = open_project(call, ProjectAction::Read)?;
    let path = parse_url_path(call.param("path"))?;
    let describer = FileDescriber::new(&call.services, &handle, call.require_caller()?);
    let entry = match restore_point {
        None => describer.with_total_size(&path, &handle.drive.resolve(&path)?)?,
        Some(point) => {
            let state = handle.drive.history().state_to_restore(&path, point)?;
            describer.entry(&path, &state.node)?
        }
    };
    Ok(Reply::ok(&entry))
}

/// Opens the project named in the path, or a view of its past. For a device with selective sync,
/// the drive is filtered by the device's rules, as it is over WebDAV.
pub(super) fn open_project(
    call: &ApiCall,
    action: ProjectAction,
) -> Result<ProjectHandle, Failure> {
    Ok(open_named_project(
        &call.services,
        call.require_caller()?,
        call.param("project"),
        action,
    )?)
}

/// Like `open_project`, but for the project with this name or ID.
pub(super) fn open_named_project(
    services: &Services,
    caller: &Caller,
    project: &str,
    action: ProjectAction,
) -> larder_core::Result<ProjectHandle> {
    let handle = services
        .access()
        .open_project_or_past(caller, project, action)?;
    let drive = rules::filtered_drive(&handle.drive, caller)?;
    Ok(ProjectHandle { drive, ..handle })
}

/// Returns the caller as a drive actor. The actor has no lock tokens, so other applications' locks
/// block its changes.
pub(crate) fn actor(handle: &ProjectHandle, caller: &Caller) -> Actor {
    let is_owner = handle.role == Role::Owner;
    let device = caller.device();
    Actor {
        is_owner,
        device,
        ..Actor::new(Frontend::Api, 0, 0, caller.user.as_str())
    }
}

/// Parses the file path at the end of a URL. Some clients percent-encode the slashes, which is
/// unambiguous because a name cannot contain one.
///
/// # Errors
/// 400 if a name is invalid or the path is too deep.
fn parse_url_path(text: &str) -> Result<DrivePath, Failure> {
    let bytes = unescape_bytes(text)
        .map_err(|_| invalid_path("expected two hexadecimal digits after `%`"))?;
    let parts = bytes
        .split(|byte| *byte == b'/')
        .filter(|part| !part.is_empty());
    let names = parts
        .map(|part| Name::new(part).map_err(invalid_path))
        .collect::<Result<Vec<_>, _>>()?;
    if names.len() > MAX_PATH_DEPTH {
        return Err(invalid_path(format_args!(
            "expected at most {MAX_PATH_DEPTH} names"
        )));
    }
    Ok(names.into())
}

/// Parses a path in a query or a body.
///
/// # Errors
/// 400 as for [`parse_url_path`].
pub(super) fn parse_path(field: &str, text: &str) -> Result<DrivePath, Failure> {
    DrivePath::from_text(text).map_err(|error| Failure::invalid(field, error))
}

fn invalid_path(reason: impl std::fmt::Display) -> Failure {
    Failure::invalid("path", reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_urls_are_decoded() {
        let path = parse_url_path("Photos/100%25%20%C3%A4/a+b").expect("the path is valid");
        assert_eq!(path.to_string(), "/Photos/100% ä/a+b");
        assert!(parse_url_path("").expect("the path is valid").is_root());
        assert_eq!(
            parse_url_path("a/")
                .expect("the path is valid")
                .names()
                .len(),
            1
        );
        assert_eq!(
            parse_url_path("a%2Fb%2f")
                .expect("the path is valid")
                .to_string(),
            "/a/b"
        );
        for bad in [
            "a/%2e%2e/b",
            "..",
            "a%2F..%2Fb",
            "%00",
            "%",
            "%zz",
            &"a/".repeat(MAX_PATH_DEPTH + 1),
        ] {
            assert!(parse_url_path(bad).is_err(), "{bad}");
        }
    }
}
