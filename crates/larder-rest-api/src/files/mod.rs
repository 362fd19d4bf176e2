//! The files of a project over REST: metadata, changes in batches, folders in pages, deleted files, earlier
//! versions, and events. The content of files is served by WebDAV, to which the server passes the requests.
//!
//! - `archives` remembers which files belong to an archive.
//! - `update` carries out batches of changes: `delta` is one as clients send it, and `change` makes it.
//!   `together` makes several in one commit, each from a `planned_change`.
//! - `folder` lists a folder in any order.
//! - `trash`, `selected`, `versions` and `past` are about the history.
//! - `locks` takes those of editors in a page, and ends those of all programs.
//! - `drive_call` is what handlers get that also work without a server.
//! - `events` returns what happened, and follows it.
//! - `search` finds files of a project by a part of their name, and `found` those of all projects.

pub(crate) mod archives;
mod change;
mod delta;
pub(crate) mod drive_call;
pub(super) mod events;
pub(super) mod folder;
pub(super) mod found;
pub(super) mod locks;
pub(crate) mod past;
mod planned_change;
pub(super) mod search;
pub(super) mod selected;
mod together;
pub(super) mod trash;
pub(super) mod update;
pub(super) mod versions;

pub(super) use events::follow;

use crate::call::ApiCall;
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Count, Flag, Text, Time, Word};
use crate::reply::{Outcome, Reply};
use crate::values::entry::FileDescriber;
use larder_api::{Failure, rules};
use larder_core::name::DEPTH_MAX;
use larder_core::{DrivePath, Name, Role};
use larder_drive::{Actor, Door};
use larder_protocol::bytes_of;
use larder_team::{Caller, ProjectAction, ProjectHandle, Team};

/// The parameters of a request for a file.
pub(super) const PARAMETERS: [Parameter; 6] = [
    ("meta", Flag, "Describe the file in place of returning its content."),
    ("zip", Flag, "Return a folder as a zip archive."),
    ("at", Time, "As it was at this time."),
    ("version", Count(u32::MAX as usize), "The version with this number, as the list of versions says."),
    ("thumb", Word(&["64", "256", "1024"]), "A small picture, with sides of up to this many pixels."),
    ("v", Text, "Names the content, so that a browser keeps its thumbnail."),
];

/// Returns a file or folder.
pub(crate) fn one(call: &ApiCall) -> Outcome {
    // Requests without it are for the content, unless they accept JSON. Only a wrong value is refused here.
    let query = call.query()?;
    query.flag("meta")?;
    query.flag("zip")?;
    let state = past::chosen(&query)?;
    let entered = enter(call, ProjectAction::Read)?;
    let path = path_in_url(call.param("path"))?;
    let describer = FileDescriber::new(&call.team, &entered, call.by()?);
    Ok(Reply::ok(&match state {
        None => describer.with_total_size(&path, &entered.drive.resolve(&path)?)?,
        Some(state) => {
            describer.entry(&path, &entered.drive.history().state_to_restore(&path, state)?.node)?
        }
    }))
}

/// Enters the project that the path names. For a device with selective sync, its rules filter the drive, as
/// over WebDAV.
pub(super) fn enter(call: &ApiCall, action: ProjectAction) -> Result<ProjectHandle, Failure> {
    Ok(enter_project(&call.team, call.by()?, call.param("project"), action)?)
}

/// Does the same for the project with this name or id.
pub(super) fn enter_project(
    team: &Team,
    by: &Caller,
    project: &str,
    action: ProjectAction,
) -> larder_core::Result<ProjectHandle> {
    let entered = team.access().enter(by, project, action)?;
    let drive = rules::filtered(&entered.drive, by)?;
    Ok(ProjectHandle { drive, ..entered })
}

/// Returns the caller as an actor of the drive. It has no lock tokens, so locks of other programs bind it.
pub(crate) fn actor(entered: &ProjectHandle, caller: &Caller) -> Actor {
    let is_owner = entered.role == Role::Owner;
    let device = caller.device();
    Actor { is_owner, device, ..Actor::new(Door::Api, 0, 0, caller.user.as_str()) }
}

/// Parses the path of a file at the end of a URL. Some clients encode its slashes. That is unambiguous,
/// because no name has one.
///
/// # Errors
/// 400 for an invalid name, and for more names than a path may have.
fn path_in_url(text: &str) -> Result<DrivePath, Failure> {
    let bytes = bytes_of(text).map_err(|_| invalid_path("expected two hexadecimal digits after `%`"))?;
    let parts = bytes.split(|byte| *byte == b'/').filter(|part| !part.is_empty());
    let names = parts.map(|part| Name::new(part).map_err(invalid_path)).collect::<Result<Vec<_>, _>>()?;
    if names.len() > DEPTH_MAX {
        return Err(invalid_path(format_args!("expected at most {DEPTH_MAX} names")));
    }
    Ok(names.into())
}

/// Parses a path in a query or a body.
///
/// # Errors
/// 400 as for [`path_in_url`].
pub(super) fn path_in_text(field: &str, text: &str) -> Result<DrivePath, Failure> {
    DrivePath::from_text(text).map_err(|error| Failure::invalid(field, error))
}

fn invalid_path(why: impl std::fmt::Display) -> Failure {
    Failure::invalid("path", why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_urls_are_decoded() {
        let path = path_in_url("Photos/100%25%20%C3%A4/a+b").expect("the path is valid");
        assert_eq!(path.to_string(), "/Photos/100% ä/a+b");
        assert!(path_in_url("").expect("the path is valid").is_root());
        assert_eq!(path_in_url("a/").expect("the path is valid").names().len(), 1);
        assert_eq!(path_in_url("a%2Fb%2f").expect("the path is valid").to_string(), "/a/b");
        for bad in ["a/%2e%2e/b", "..", "a%2F..%2Fb", "%00", "%", "%zz", &"a/".repeat(DEPTH_MAX + 1)] {
            assert!(path_in_url(bad).is_err(), "{bad}");
        }
    }
}
