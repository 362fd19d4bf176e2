//! Browser sessions: logging in, logging out, and listing the caller's own sessions.

use super::tokens::link_fate;
use crate::call::ApiCall;
use crate::page::{PageRequest, key_by_time};
use crate::reply::{HandlerResult, Reply};
use larder_api_common::Failure;
use larder_rest_proto::{TokenUse, time};
use larder_services::{BrowserSession, SessionInfo};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The credentials for a login. The server verifies them before passing the request to the API as
/// that user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Login {
    /// The name of the user.
    pub user: String,
    /// The password.
    pub password: String,
    /// An authenticator app code, a recovery code or a passkey signature, if the user's login
    /// requires one.
    pub code: Option<String>,
}

/// The password, sent again from within a session. The server verifies it in the same way as for a
/// login.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CurrentPassword {
    /// The current password. Required when using a session.
    #[serde(rename = "current_password")]
    _password: Option<String>,
    /// A two-factor code or passkey signature, if the user's login requires one.
    #[serde(rename = "current_code")]
    _code: Option<String>,
}

impl CurrentPassword {
    /// Rejects a body that has other fields. The server has already verified the password itself.
    pub(super) fn check_format(call: &ApiCall) -> Result<(), Failure> {
        call.json::<Self>()?;
        Ok(())
    }
}

/// The result of a successful login. The response sets a cookie with the session's secret.
#[derive(Serialize, ToSchema)]
pub(crate) struct LoggedIn {
    /// The name of the user.
    user: String,
    /// The ID of the session.
    session: String,
    /// The CSRF token, which must be sent in the `X-CSRF-Token` header of every request that
    /// changes something.
    csrf_token: String,
}

/// A browser session in which the user is logged in.
#[derive(Serialize, ToSchema)]
pub(crate) struct SessionEntry {
    /// The session's ID: 16 hex digits.
    id: String,
    /// When the user logged in.
    #[schema(format = DateTime)]
    created_at: String,
    /// When the session expires unless it is used again.
    #[schema(format = DateTime)]
    expires: String,
    /// True for the session that sent this request.
    current: bool,
    /// The session's last use. Null if it has never been used.
    last_used: Option<TokenUse>,
    /// The number of share links that were made in the session, and end if the caller revokes it.
    links: u64,
}

/// Starts a session.
pub(crate) fn log_in(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let created = if call.earlier_secrets.wants_brief_session {
        let device = call.earlier_secrets.session_device.as_deref();
        call.services.logins().begin_brief_session(caller, device)
    } else {
        call.services.logins().begin_session(caller)
    };
    let (session, secret) = created?;
    login_reply(call, session, secret)
}

/// Builds the response to a login, which sets a cookie with the session's secret, and ends the
/// session whose cookie that replaces.
pub(super) fn login_reply(
    call: &ApiCall,
    mut session: BrowserSession,
    secret: String,
) -> HandlerResult {
    if let Some(earlier) = &call.earlier_secrets.session {
        call.services
            .logins()
            .replace_session(earlier, &mut session)?;
    }

    let csrf_token = session.csrf_token();
    let BrowserSession { user, id, .. } = session;
    let reply = Reply::ok(&LoggedIn {
        user,
        session: id,
        csrf_token,
    });
    Ok(reply.with_cookie(secret))
}

/// Revokes the session that sent the request, if any, and clears its cookie.
pub(crate) fn log_out(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    if let Some(session) = caller.session() {
        call.services.logins().revoke_session(caller, &session.id)?;
    }
    Ok(Reply::empty().with_cleared_cookie())
}

/// Lists the calling user's sessions, oldest first.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let current_id = caller.session().map(|session| session.id.as_str());
    let link_counts = call
        .services
        .shares()
        .count_by_login(caller, &caller.user)?;
    let to_entry = |info: SessionInfo| {
        let SessionInfo { session, last_use } = info;
        Ok(SessionEntry {
            created_at: time::rfc3339(session.created_at),
            expires: time::rfc3339(session.expires_at),
            current: current_id == Some(session.id.as_str()),
            last_used: last_use.map(TokenUse::from),
            links: link_counts.get(&session.id).copied().unwrap_or_default(),
            id: session.id,
        })
    };
    let key = |info: &SessionInfo| key_by_time(info.session.created_at, &info.session.id);
    PageRequest::unfiltered(call)?.fill_from(
        call.services.logins().sessions(caller)?,
        key,
        to_entry,
    )
}

/// Revokes one of the calling user's sessions.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let id = call.param("id");
    settle_links(call, |session| session.id == id)?;
    call.services.logins().revoke_session(caller, id)?;
    Ok(Reply::empty())
}

/// Revokes all of the calling user's sessions.
pub(crate) fn remove_all(call: &ApiCall) -> HandlerResult {
    settle_links(call, |_| true)?;
    call.services
        .logins()
        .revoke_all_sessions(call.require_caller()?)?;
    Ok(Reply::empty().with_cleared_cookie())
}

/// Ends or keeps the share links of the sessions that are about to be revoked.
fn settle_links(
    call: &ApiCall,
    is_revoked: impl Fn(&BrowserSession) -> bool,
) -> Result<(), Failure> {
    let caller = call.require_caller()?;
    let sessions = call.services.logins().sessions(caller)?;
    let ids: Vec<&str> = sessions
        .iter()
        .filter(|info| is_revoked(&info.session))
        .map(|info| info.session.id.as_str())
        .collect();
    let shares = call.services.shares();
    Ok(shares.settle_for_sessions(caller, &ids, link_fate(call)?)?)
}
