//! The access rules of endpoints, and how the description of the API shows them. `endpoint` checks them.

use crate::call::ApiCall;
use larder_api::AcceptedCredentials;
use larder_core::{Error, Result};
use larder_rooms::{Participant, not_joined};
use larder_team::{ProjectAction, Scopes};
use serde_json::{Value, json};

/// The access rule of an endpoint. It is checked before the handler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Anyone, also without credentials.
    Open,
    /// Every user. A token that is for files only may call it if it changes nothing.
    User,
    /// Every user. A token that is for files may also change itself, which the handler checks.
    Token,
    /// Every user who is there, and tokens about themselves, which the handler checks.
    TokenEnd,
    /// Every user. The credentials may open one project only, but they must allow changes. The handler checks
    /// what the user may do in the project.
    Writer,
    /// Every user, and strangers, if the path names an invitation that has not ended.
    Invited,
    /// Every user, with any credentials, because the call reaches no project.
    Sender,
    /// The participants of the room that the path names: users, and guests with their token.
    Participant,
    /// The user who has opened that room.
    RoomCreator,
    /// Every user who has logged in with the password, also in a session.
    Own,
    /// Every user who is there: see [`Callers::check_presence`](larder_team::Callers::check_presence).
    Present,
    /// Every user, with the password in the request itself.
    Password,
    /// Admins. From a token, the scope `admin` is needed.
    Admin,
    /// Admins who are there.
    PresentAdmin,
    /// Users who may do this in the project that the path names.
    Project(ProjectAction),
    /// Those among them who are there.
    PresentIn(ProjectAction),
    /// Admins, and users who may do this in the project that the query names.
    AdminOr(ProjectAction),
    /// Members about themselves, with the password, and users who may do this in the project that the path
    /// names.
    SelfOr(ProjectAction),
}

impl Access {
    /// Says who may call the endpoint.
    pub(crate) fn about(self) -> &'static str {
        match self {
            Access::Open => "Anyone, also without logging in.",
            Access::User => "Every user. To change something, an app password needs the scope `admin`.",
            Access::Token => "Every user. An app password without the scope `admin` changes only itself.",
            Access::TokenEnd => {
                "Every user, with the password or in a session of the last 10 minutes. A token may end \
                 itself."
            }
            Access::Writer => "Owners and editors of the project that gets the file.",
            Access::Invited => "Everyone who has the invitation, also without logging in.",
            Access::Sender => "Every user.",
            Access::Participant => "Participants of the room. A user who has joined needs no token.",
            Access::RoomCreator => "The user who has opened the room.",
            Access::Own => "Every user, with the password or in a session. Tokens are refused.",
            Access::Present => {
                "Every user, with the password or in a session of the last 10 minutes. Tokens are refused."
            }
            Access::Password => {
                "Every user, with the password in the request. A session sends it in the body, as \
                 `current_password`. Tokens are refused."
            }
            Access::Admin => "Admins.",
            Access::PresentAdmin => {
                "Admins, with the password or in a session of the last 10 minutes. Tokens are refused."
            }
            Access::PresentIn(_) => {
                "Owners of the project, and admins, with the password or in a session of the last \
                 10 minutes. Tokens are refused."
            }
            Access::AdminOr(_) => "Admins, and the owners of a project for what is about it.",
            Access::SelfOr(_) => "Owners of the project, admins, and members about themselves.",
            Access::Project(ProjectAction::Describe) => "Members of the project, and admins.",
            Access::Project(ProjectAction::Read) => "Members of the project.",
            Access::Project(ProjectAction::Write | ProjectAction::Share) => {
                "Owners and editors of the project."
            }
            Access::Project(ProjectAction::Manage) => "Owners of the project, and admins.",
            Access::Project(ProjectAction::Administer) => "Admins.",
        }
    }

    /// Returns the ways to log in, as OpenAPI describes them.
    pub(crate) fn security(self) -> Value {
        match self {
            Access::Open => json!([]),
            Access::Invited => json!([{}, { "password": [] }, { "token": [] }, { "session": [] }]),
            Access::Participant | Access::RoomCreator => {
                json!([{ "room": [] }, { "password": [] }, { "token": [] }, { "session": [] }])
            }
            _ if self.needs_presence() || matches!(self, Access::Own | Access::Password) => {
                json!([{ "password": [] }, { "session": [] }])
            }
            _ => json!([{ "password": [] }, { "token": [] }, { "session": [] }]),
        }
    }

    /// Returns true if the user has to be there: see
    /// [`Callers::check_presence`](larder_team::Callers::check_presence).
    pub(crate) fn needs_presence(self) -> bool {
        matches!(self, Access::Present | Access::PresentAdmin | Access::PresentIn(_))
    }

    /// Returns the credentials that a caller without any should send.
    pub(crate) fn credentials(self) -> AcceptedCredentials {
        if self.needs_presence() || matches!(self, Access::Own | Access::Password) {
            AcceptedCredentials::Password
        } else {
            AcceptedCredentials::Either
        }
    }

    /// Returns true if the token of a device may not be enough.
    pub(crate) fn needs_password(self) -> bool {
        !matches!(
            self,
            Access::Open
                | Access::User
                | Access::Token
                | Access::Invited
                | Access::Writer
                | Access::Sender
                | Access::Participant
                | Access::RoomCreator
                | Access::Project(ProjectAction::Describe | ProjectAction::Read | ProjectAction::Write)
        )
    }
}

/// Returns the participant who makes a call: the one with its token, or else the first one of its user.
///
/// # Errors
/// `NotFound` for all others, whether or not the room is open.
pub(crate) fn participant(call: &ApiCall) -> Result<Participant> {
    let rooms = call.api.as_ref().ok_or_else(not_joined)?.rooms();
    let room_id = call.param("room_id");
    let found = match &call.room_token {
        Some(token) => rooms.with_token(room_id, &token.secret),
        None => speaker(call).and_then(|user| rooms.of_user(room_id, user)),
    };
    found.ok_or_else(not_joined)
}

/// Returns the user of a call whose credentials are enough to act for all that this user has begun in rooms.
fn speaker(call: &ApiCall) -> Option<&str> {
    let caller = call.caller.as_ref().filter(|caller| caller.only.is_none() && caller.scopes != Scopes::Read);
    caller.map(|caller| caller.user.as_str())
}

/// Checks that the caller has opened the room.
///
/// # Errors
/// `Denied` for other participants; `NotFound` for all others.
pub(crate) fn must_be_creator(call: &ApiCall) -> Result<()> {
    let creator = call.api.as_ref().and_then(|rest| rest.rooms().creator(call.param("room_id")));
    let creator = creator.ok_or_else(not_joined)?;
    if speaker(call) == Some(&creator) || participant(call)?.user() == Some(&creator) {
        return Ok(());
    }
    Err(Error::denied("only the user who has opened the room may end it"))
}
