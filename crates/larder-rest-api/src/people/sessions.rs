//! Sessions of browsers: log-in, log-out, and the list of the caller's own ones.

use crate::call::ApiCall;
use crate::page::{Section, key_by_time};
use crate::reply::{Outcome, Reply};
use larder_messages::{TokenUse, time};
use larder_team::{BrowserSession, ListedSession};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The credentials for a log-in. The server above this API checks it, and passes the request on for the user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogIn {
    /// The name of the user.
    pub user: String,
    /// The password.
    pub password: String,
    /// A code of the authenticator app, a recovery code or the signature of a passkey, if the user needs one.
    pub code: Option<String>,
}

/// The password that a session sends again. The server above this API checks it, like that of a log-in.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CurrentPassword {
    /// The present password, in a session.
    #[serde(rename = "current_password")]
    _password: Option<String>,
    /// The code or the signature of a passkey beside it, if the user needs one.
    #[serde(rename = "current_code")]
    _code: Option<String>,
}

/// A user who has logged in. The cookie of the answer has the secret of the session.
#[derive(Serialize, ToSchema)]
pub(crate) struct LoggedIn {
    /// The name of the user.
    user: String,
    /// The id of the session.
    session: String,
    /// The CSRF token, which pages send in the header `X-CSRF-Token` with each change.
    csrf_token: String,
}

/// A browser in which the user is logged in.
#[derive(Serialize, ToSchema)]
pub(crate) struct SessionEntry {
    /// 16 hexadecimal digits.
    id: String,
    /// When the user logged in.
    #[schema(format = DateTime)]
    made: String,
    /// When it ends unless it is used.
    #[schema(format = DateTime)]
    expires: String,
    /// True for the session that sent this request.
    current: bool,
    /// The last use; null if there was none.
    last_used: Option<TokenUse>,
}

/// Begins a session.
pub(crate) fn log_in(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let begun = if call.earlier.is_brief {
        call.team.logins().begin_brief_session(by)
    } else {
        call.team.logins().begin_session(by)
    };
    let (session, secret) = begun?;
    Ok(logged_in(session, secret))
}

/// Returns the answer to a log-in, whose cookie has the secret of the session.
pub(super) fn logged_in(session: BrowserSession, secret: String) -> Reply {
    let csrf_token = session.csrf_token();
    let BrowserSession { user, id, .. } = session;
    Reply::ok(&LoggedIn { user, session: id, csrf_token }).with_cookie(Some(secret))
}

/// Ends the session that sent the request, if it came from one.
pub(crate) fn log_out(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    if let Some(session) = by.session() {
        call.team.logins().end_session(by, &session.id)?;
    }
    Ok(Reply::empty().with_cookie(None))
}

/// Lists the sessions of the caller's user, the oldest first.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let own = by.session().map(|session| session.id.as_str());
    let shown = |listed: ListedSession| {
        let ListedSession { session, last_use } = listed;
        Ok(SessionEntry {
            made: time::rfc3339(session.made),
            expires: time::rfc3339(session.until),
            current: own == Some(session.id.as_str()),
            last_used: last_use.map(TokenUse::from),
            id: session.id,
        })
    };
    let key = |listed: &ListedSession| key_by_time(listed.session.made, &listed.session.id);
    Section::from_call(call, "")?.fill_from(call.team.logins().sessions(by)?, key, shown)
}

/// Ends a session of the caller's user.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    call.team.logins().end_session(call.by()?, call.param("id"))?;
    Ok(Reply::empty())
}

/// Ends all sessions of the caller's user.
pub(crate) fn remove_all(call: &ApiCall) -> Outcome {
    call.team.logins().end_sessions(call.by()?)?;
    Ok(Reply::empty().with_cookie(None))
}
