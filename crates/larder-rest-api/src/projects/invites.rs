//! Project invitations: owners manage them, and invitees use them to join.

use crate::call::ApiCall;
use crate::conditional_update::denied_as_conflict;
use crate::create::create;
use crate::page::PageRequest;
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_api_common::Failure;
use larder_rest_proto::{CreatedInvite, Invitation, Invite, Membership, NewAccount, time};
use larder_services::{AcceptedInvite, SignUp};

/// Lists the invitations that can still be accepted.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let project = call.param("project");
    PageRequest::unfiltered(call)?.fill(
        |after, limit| call.services.invites().list(caller, project, after, limit),
        |invite| Ok(describe(&invite)),
    )
}

/// Creates an invitation.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let request = call.json()?;
    let caller = call.require_caller()?;
    let project = call.param("project");
    create(
        call,
        || call.services.invites().create(caller, project, &request),
        |(invite, secret)| {
            let link = call.services.url_for(&format!("/invite/{secret}"));
            let created = CreatedInvite {
                invite: describe(invite),
                token: secret.clone(),
                link,
            };
            Reply::json(StatusCode::CREATED, &created)
        },
    )
}

/// Revokes an invitation.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    call.services
        .invites()
        .remove(
            call.require_caller()?,
            call.param("project"),
            call.param("id"),
        )
        .map_err(denied_as_conflict)?;
    Ok(Reply::empty())
}

/// Describes an invitation. Also available to people without an account.
pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    let (invite, project) = call.services.invites().invitation(call.param("token"))?;
    let larder_services::InviteRecord {
        role,
        creator,
        expires,
        ..
    } = invite;
    let by = call.services.accounts().display_name(&creator)?;
    Ok(Reply::ok(&Invitation {
        project,
        role,
        by,
        expires: time::rfc3339(expires),
    }))
}

/// Accepts an invitation, either for the caller or for a new user who signs up with it.
pub(crate) fn accept(call: &ApiCall) -> HandlerResult {
    let services = &call.services;
    let token = call.param("token");
    let NewAccount {
        name,
        display_name,
        password,
    } = call.json()?;

    let is_sign_up = name.is_some() || password.is_some();
    if !is_sign_up {
        let caller = call
            .require_caller()
            .map_err(|failure| failure.hint("or send a name and a password to sign up"))?;
        return create(
            call,
            || services.invites().accept(caller, token),
            membership,
        );
    }

    if call.caller.is_some() {
        return Err(Failure::invalid(
            "name",
            "not allowed for a user who is logged in",
        ));
    }
    let name = name.ok_or_else(|| Failure::invalid("name", "missing"))?;
    let password = password.ok_or_else(|| Failure::invalid("password", "missing"))?;
    let request = SignUp::new(name, password, call.client.clone()).with_display_name(display_name);
    create(
        call,
        || services.invites().sign_up(token, &request),
        membership,
    )
}

fn membership(accepted: &AcceptedInvite) -> Reply {
    let AcceptedInvite { member, project_id } = accepted;
    let membership = Membership {
        user: member.user.clone(),
        project: project_id.clone(),
        name: member.label.clone(),
        role: member.role,
    };
    Reply::json(StatusCode::CREATED, &membership)
}

pub(super) fn describe(invite: &larder_services::InviteRecord) -> Invite {
    let larder_services::InviteRecord {
        id,
        role,
        creator,
        created_at,
        expires,
        uses_left,
        ..
    } = invite;
    Invite {
        id: id.clone(),
        role: *role,
        by: creator.clone(),
        created_at: time::rfc3339(*created_at),
        expires: time::rfc3339(*expires),
        uses: *uses_left,
    }
}
