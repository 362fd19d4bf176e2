//! Invitations to a project: their administration by owners, and how people join with one.

use crate::call::ApiCall;
use crate::change::refused;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_api::Failure;
use larder_messages::{CreatedInvite, Invitation, Invite, Membership, NewAccount, time};
use larder_team::{Joined, SignUp};

/// Lists the invitations that can still be accepted.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let project = call.param("project");
    Section::from_call(call, "")?
        .fill(|after, limit| call.team.invites().list(by, project, after, limit), |invite| Ok(shown(&invite)))
}

/// Makes an invitation.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let new = call.json()?;
    let by = call.by()?;
    let project = call.param("project");
    create(
        call,
        || call.team.invites().make(by, project, &new),
        |(invite, secret)| {
            let link = call.team.link(&format!("/invite/{secret}"));
            let created = CreatedInvite { invite: shown(invite), token: secret.clone(), link };
            Reply::json(StatusCode::CREATED, &created)
        },
    )
}

/// Removes an invitation.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    call.team.invites().remove(call.by()?, call.param("project"), call.param("id")).map_err(refused)?;
    Ok(Reply::empty())
}

/// Describes an invitation, also for people without an account.
pub(crate) fn one(call: &ApiCall) -> Outcome {
    let (invite, project) = call.team.invites().invitation(call.param("token"))?;
    let larder_team::Invite { role, by, expires, .. } = invite;
    Ok(Reply::ok(&Invitation { project, role, by, expires: time::rfc3339(expires) }))
}

/// Lets the caller join the project, or a new user, who gets an account.
pub(crate) fn accept(call: &ApiCall) -> Outcome {
    let team = &call.team;
    let token = call.param("token");
    let NewAccount { name, password } = call.json()?;
    if name.is_none() && password.is_none() {
        let by = call.by().map_err(|failure| failure.hint("or send a name and a password to sign up"))?;
        return create(call, || team.invites().accept(by, token), membership);
    }
    if call.caller.is_some() {
        return Err(Failure::invalid("name", "expected none from a user who is logged in"));
    }
    let name = name.ok_or_else(|| Failure::invalid("name", "missing"))?;
    let password = password.ok_or_else(|| Failure::invalid("password", "missing"))?;
    let new = SignUp::new(name, password, call.client.clone());
    create(call, || team.invites().sign_up(token, &new), membership)
}

fn membership(joined: &Joined) -> Reply {
    let Joined { member, project } = joined;
    let membership = Membership {
        user: member.user.clone(),
        project: project.clone(),
        name: member.label.clone(),
        role: member.role,
    };
    Reply::json(StatusCode::CREATED, &membership)
}

fn shown(invite: &larder_team::Invite) -> Invite {
    let larder_team::Invite { id, role, by, made, expires, uses_left, .. } = invite;
    Invite {
        id: id.clone(),
        role: *role,
        by: by.clone(),
        made: time::rfc3339(*made),
        expires: time::rfc3339(*expires),
        uses: *uses_left,
    }
}
