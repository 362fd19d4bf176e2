//! The members and the owners of a project. `table` lists who may call these handlers. `larder-team` refuses
//! a change that would leave a project without an owner.

use crate::call::ApiCall;
use crate::change::refused;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_messages::{Member, MemberChange, NewMember, NewOwner, time};

/// Lists the members by name.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let project = call.param("project");
    Section::from_call(call, "")?
        .fill(|after, limit| call.team.members().list(by, project, after, limit), |member| Ok(shown(&member)))
}

/// Adds a member.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let new: NewMember = call.json()?;
    let by = call.by()?;
    let project = call.param("project");
    create(
        call,
        || call.team.members().add(by, project, new.clone()),
        |member| Reply::json(StatusCode::CREATED, &shown(member)),
    )
}

/// Gives a member another role. The user is in the path or in the body.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let change = match call.param("user") {
        "" => call.json()?,
        user => NewMember { user: user.to_owned(), role: call.json::<MemberChange>()?.role },
    };
    let by = call.by()?;
    let project = call.param("project");
    let member = call.team.members().change(by, project, &change).map_err(refused)?;
    Ok(Reply::ok(&shown(&member)))
}

/// Removes a member. The user is in the path or in the query.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    let user = call.named("user")?;
    call.team.members().remove(call.by()?, call.param("project"), &user).map_err(refused)?;
    Ok(Reply::empty())
}

/// Makes a user an owner. If this user or an admin sends the request, the user also becomes the payer.
pub(crate) fn transfer(call: &ApiCall) -> Outcome {
    let NewOwner { user } = call.json()?;
    call.team.members().transfer_project(call.by()?, call.param("project"), &user).map_err(refused)?;
    super::one(call)
}

fn shown(member: &larder_team::Member) -> Member {
    Member { user: member.user.clone(), role: member.role, joined: time::rfc3339(member.joined) }
}
