//! Access rules for endpoints, and their wording in the API documentation. `endpoint` enforces
//! them.

use crate::call::ApiCall;
use larder_api_common::AcceptedCredentials;
use larder_core::{Error, Result};
use larder_rooms::{Participant, not_joined};
use larder_services::{ProjectAction, Scopes};
use serde_json::{Value, json};

/// An endpoint's access rule, checked before its handler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessRule {
    /// Anyone, even without credentials.
    Public,
    /// Any user. A token that only gives access to files may only make calls that change nothing.
    User,
    /// Any user. A token that only gives access to files may make no changes except to itself,
    /// which the handler checks.
    Token,
    /// Any recently authenticated user, or a token acting on itself. The handler checks this.
    TokenRevocation,
    /// Any user whose credentials allow writes, even if they are limited to one project. The
    /// handler checks the user's permissions in the project.
    Writer,
    /// Any user or anonymous client, if the path names an invitation that is still valid.
    Invitee,
    /// Guests of the share link named in the path. Users get no special treatment.
    Guest,
    /// Any user with any credentials, because the endpoint does not touch a project.
    AnyCredentials,
    /// Participants of the room named in the path: users, and guests with their token.
    Participant,
    /// The user who created the room named in the path.
    RoomCreator,
    /// Any user who logged in with their password, directly or through a session.
    PasswordLogin,
    /// Any recently authenticated user. See
    /// [`Callers::require_recent_login`](larder_services::Callers::require_recent_login).
    RecentLogin,
    /// Any user who sends their password with this request.
    PasswordInRequest,
    /// Admins. A token needs the `admin` scope.
    Admin,
    /// Recently authenticated admins.
    RecentAdmin,
    /// Users with this permission in the project named in the path.
    Project(ProjectAction),
    /// Like `Project`, but the user must have authenticated recently.
    RecentLoginIn(ProjectAction),
    /// Admins, and users with this permission in the project named in the query.
    AdminOr(ProjectAction),
    /// Members acting on themselves with their password, and users with this permission in the
    /// project named in the path.
    SelfOr(ProjectAction),
}

impl AccessRule {
    /// Describes who may call the endpoint, for the API documentation.
    pub(crate) fn description(self) -> &'static str {
        match self {
            AccessRule::Public => "Anyone, even without logging in.",
            AccessRule::User => {
                "Any user. To make changes, an app password needs the `admin` scope."
            }
            AccessRule::Token => {
                "Any user. An app password without the `admin` scope can only change itself."
            }
            AccessRule::TokenRevocation => {
                "Any user, with the password or a session created in the last 10 minutes. A token \
                 can revoke itself."
            }
            AccessRule::Writer => "Owners and editors of the destination project.",
            AccessRule::Invitee => "Anyone who has the invitation, even without logging in.",
            AccessRule::Guest => {
                "Anyone who has the share link. Send its password, if it has one, under any user \
                 name."
            }
            AccessRule::AnyCredentials => "Any user.",
            AccessRule::Participant => {
                "Participants of the room. A user who has joined needs no token."
            }
            AccessRule::RoomCreator => "The user who created the room.",
            AccessRule::PasswordLogin => {
                "Any user, with the password or a session. Tokens are rejected."
            }
            AccessRule::RecentLogin => {
                "Any user, with the password or a session created in the last 10 minutes. Tokens \
                 are rejected."
            }
            AccessRule::PasswordInRequest => {
                "Any user, with the password in the request. A session sends it in the body, as \
                 `current_password`. Tokens are rejected."
            }
            AccessRule::Admin => "Admins.",
            AccessRule::RecentAdmin => {
                "Admins, with the password or a session created in the last 10 minutes. Tokens are \
                 rejected."
            }
            AccessRule::RecentLoginIn(_) => {
                "Owners of the project, and admins, with the password or a session created in the \
                 last 10 minutes. Tokens are rejected."
            }
            AccessRule::AdminOr(_) => "Admins, and project owners for their own projects.",
            AccessRule::SelfOr(_) => {
                "Owners of the project, admins, and members acting on themselves."
            }
            AccessRule::Project(ProjectAction::Describe) => "Members of the project, and admins.",
            AccessRule::Project(ProjectAction::Read) => "Members of the project.",
            AccessRule::Project(ProjectAction::Star) => {
                "Members of the project. An app password needs the `write` scope."
            }
            AccessRule::Project(ProjectAction::Write | ProjectAction::Share) => {
                "Owners and editors of the project."
            }
            AccessRule::Project(ProjectAction::Rename) => {
                "Owners of the project, and admins. Other members may change only `name`."
            }
            AccessRule::Project(ProjectAction::Manage) => "Owners of the project, and admins.",
            AccessRule::Project(ProjectAction::Administer) => "Admins.",
        }
    }

    /// Returns the endpoint's OpenAPI security requirements.
    pub(crate) fn security(self) -> Value {
        match self {
            AccessRule::Public => json!([]),
            AccessRule::Guest => json!([{}, { "password": [] }]),
            AccessRule::Invitee => {
                json!([{}, { "password": [] }, { "token": [] }, { "session": [] }])
            }
            AccessRule::Participant | AccessRule::RoomCreator => {
                json!([{ "room": [] }, { "password": [] }, { "token": [] }, { "session": [] }])
            }
            _ if self.credentials() == AcceptedCredentials::Password => {
                json!([{ "password": [] }, { "session": [] }])
            }
            _ => json!([{ "password": [] }, { "token": [] }, { "session": [] }]),
        }
    }

    /// Returns true if the user must have authenticated recently. See
    /// [`Callers::require_recent_login`](larder_services::Callers::require_recent_login).
    pub(crate) fn needs_recent_login(self) -> bool {
        matches!(
            self,
            AccessRule::RecentLogin | AccessRule::RecentAdmin | AccessRule::RecentLoginIn(_)
        )
    }

    /// Returns the kind of credentials to ask an unauthenticated caller for.
    pub(crate) fn credentials(self) -> AcceptedCredentials {
        if self.needs_recent_login()
            || matches!(
                self,
                AccessRule::PasswordLogin | AccessRule::PasswordInRequest
            )
        {
            AcceptedCredentials::Password
        } else {
            AcceptedCredentials::Either
        }
    }

    /// Returns true if a device token may not be sufficient.
    pub(crate) fn needs_password(self) -> bool {
        !matches!(
            self,
            AccessRule::Public
                | AccessRule::User
                | AccessRule::Token
                | AccessRule::Invitee
                | AccessRule::Writer
                | AccessRule::AnyCredentials
                | AccessRule::Participant
                | AccessRule::RoomCreator
                | AccessRule::Project(
                    ProjectAction::Describe
                        | ProjectAction::Read
                        | ProjectAction::Star
                        | ProjectAction::Write
                )
        )
    }
}

/// Returns the room participant making the call: the one identified by the room token or, without a
/// token, the user's first participant.
///
/// # Errors
/// `NotFound` for any other caller, whether or not the room exists.
pub(crate) fn participant(call: &ApiCall) -> Result<Participant> {
    let rooms = call.api.as_ref().ok_or_else(not_joined)?.rooms();
    let room_id = call.param("room_id");
    let found = match &call.room_token {
        Some(token) => rooms.find_by_token(room_id, &token.secret),
        None => acting_user(call).and_then(|user| rooms.find_by_user(room_id, user)),
    };
    found.ok_or_else(not_joined)
}

/// Returns the calling user, if their credentials are broad enough to act for all of that user's
/// participants in rooms.
fn acting_user(call: &ApiCall) -> Option<&str> {
    let caller = call.caller.as_ref()?;
    let is_restricted = caller.only_project.is_some() || caller.scopes == Scopes::Read;
    if is_restricted {
        None
    } else {
        Some(caller.user.as_str())
    }
}

/// Checks that the caller created the room.
///
/// # Errors
/// `Denied` for other participants, and `NotFound` for everyone else.
pub(crate) fn require_room_creator(call: &ApiCall) -> Result<()> {
    let creator = call
        .api
        .as_ref()
        .and_then(|rest| rest.rooms().creator(call.param("room_id")));
    let creator = creator.ok_or_else(not_joined)?;
    if acting_user(call) == Some(&creator) || participant(call)?.user() == Some(&creator) {
        return Ok(());
    }
    Err(Error::denied(
        "only the user who created the room may close it",
    ))
}
