//! Links that log another browser in, such as that of a phone.

use super::sessions::logged_in;
use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use larder_messages::time;
use larder_team::LogInLink;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A link that logs a browser in.
#[derive(Serialize, ToSchema)]
pub(crate) struct LogInLinkEntry {
    /// 16 hexadecimal digits.
    id: String,
    /// When it ends.
    #[schema(format = DateTime)]
    expires: String,
    /// True once a browser has logged in with it.
    used: bool,
    /// The address of that browser.
    address: Option<String>,
}

/// A link that was made.
#[derive(Serialize, ToSchema)]
pub(crate) struct CreatedLogInLink {
    /// The link.
    #[serde(flatten)]
    link: LogInLinkEntry,
    /// Its secret. No other answer contains it. The web app logs in at `/#user=USER&secret=SECRET`.
    secret: String,
}

/// A log-in with a link.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LinkLogIn {
    /// The user who has made the link.
    user: String,
    /// Its secret.
    secret: String,
}

impl From<LogInLink> for LogInLinkEntry {
    fn from(link: LogInLink) -> Self {
        let LogInLink { id, until, is_used, client } = link;
        let address = client.map(|client| client.address.to_string());
        Self { id, expires: time::rfc3339(until), used: is_used, address }
    }
}

/// Makes a link for the caller's user.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let (link, secret) = call.team.logins().make_log_in_link(call.by()?)?;
    Ok(Reply::ok(&CreatedLogInLink { link: link.into(), secret }))
}

/// Returns a link of the caller's user.
pub(crate) fn one(call: &ApiCall) -> Outcome {
    Ok(Reply::ok(&LogInLinkEntry::from(call.team.logins().log_in_link(call.by()?, call.param("id"))?)))
}

/// Begins a session with a link.
pub(crate) fn log_in(call: &ApiCall) -> Outcome {
    let LinkLogIn { user, secret } = call.json()?;
    let (session, cookie) = call.team.logins().begin_session_by_link(&user, &secret, call.sender())?;
    Ok(logged_in(session, cookie))
}
