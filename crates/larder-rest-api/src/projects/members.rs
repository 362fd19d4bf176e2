//! A project's members and owners. `table` defines who may call these handlers, and
//! `larder-services` rejects any change that would leave a project without an owner.

use crate::call::ApiCall;
use crate::conditional_update::denied_as_conflict;
use crate::create::create;
use crate::page::PageRequest;
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_rest_proto::{Member, MemberChange, NewMember, NewOwner, time};

/// Lists the members, sorted by name.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let project = call.param("project");
    PageRequest::unfiltered(call)?.fill(
        |after, limit| call.services.members().list(caller, project, after, limit),
        |member| Ok(describe(call, &member)),
    )
}

/// Adds a member.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let new_member: NewMember = call.json()?;
    let caller = call.require_caller()?;
    let project = call.param("project");
    create(
        call,
        || {
            call.services
                .members()
                .add(caller, project, new_member.clone())
        },
        |member| Reply::json(StatusCode::CREATED, &describe(call, member)),
    )
}

/// Changes a member's role. The user is given in the path or in the body.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    let change = match call.param("user") {
        "" => call.json()?,
        user => NewMember {
            user: user.to_owned(),
            role: call.json::<MemberChange>()?.role,
        },
    };
    let caller = call.require_caller()?;
    let project = call.param("project");
    let member = call
        .services
        .members()
        .update_role(caller, project, &change)
        .map_err(denied_as_conflict)?;
    Ok(Reply::ok(&describe(call, &member)))
}

/// Removes a member. The user is given in the path or in the query.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    let user = call.param_or_query("user")?;
    call.services
        .members()
        .remove(call.require_caller()?, call.param("project"), &user)
        .map_err(denied_as_conflict)?;
    Ok(Reply::empty())
}

/// Makes a user an owner. If the request comes from that user or from an admin, the user also
/// becomes the payer.
pub(crate) fn transfer(call: &ApiCall) -> HandlerResult {
    let NewOwner { user } = call.json()?;
    call.services
        .members()
        .transfer_project(call.require_caller()?, call.param("project"), &user)
        .map_err(denied_as_conflict)?;
    super::get(call)
}

pub(super) fn describe(call: &ApiCall, member: &larder_services::MemberRecord) -> Member {
    let user = member.user.clone();
    // A damaged account must not hide the list of members.
    let accounts = call.services.accounts();
    let display_name = accounts
        .display_name(&user)
        .unwrap_or_else(|_| user.clone());
    Member {
        disabled: accounts.is_disabled(&user).unwrap_or_default(),
        user,
        display_name,
        role: member.role,
        joined: time::rfc3339(member.joined_at),
    }
}
