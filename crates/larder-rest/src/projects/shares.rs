//! Share links, which open a file or a folder of a project to people without an account. Members manage them
//! here. The program above this API serves the files to those who open a link.

use crate::call::ApiCall;
use crate::change::refused;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_core::Result;
use larder_messages::CreatedShare;
use larder_team::Prepared;

/// Lists the share links of a project.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let project = call.param("project");
    // A read ends early if the present paths are long.
    Section::from_call(call, "")?
        .in_one_read()
        .fill(|after, limit| call.team.shares().list(by, project, after, limit), Ok)
}

/// Lists the share links that the caller has made, in all projects.
pub(crate) fn list_own(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    Section::from_call(call, "")?
        .in_one_read()
        .fill(|after, limit| call.team.shares().list_own(by, after, limit), Ok)
}

/// Makes a share link.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let new = call.json()?;
    let by = call.by()?;
    let team = &call.team;
    let make = || -> Result<Prepared<CreatedShare>> {
        let Prepared { value: (link, token), changes, records } =
            team.shares().make(by, call.param("project"), &new)?;
        let share = team.shares().listed(by, link)?;
        Ok(Prepared { value: CreatedShare { share, token }, changes, records })
    };
    create(call, make, |created| Reply::json(StatusCode::CREATED, created))
}

/// Changes a share link.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let change = call.json()?;
    let by = call.by()?;
    let [project, id] = ["project", "id"].map(|name| call.param(name));
    call.team.shares().change(by, project, id, &change).map_err(refused)?;
    Ok(Reply::ok(&call.team.shares().find(by, project, id)?))
}

/// Removes a share link.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    let project = call.param("project");
    call.team.shares().remove(call.by()?, project, call.param("id")).map_err(refused)?;
    Ok(Reply::empty())
}
