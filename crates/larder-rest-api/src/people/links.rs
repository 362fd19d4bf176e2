//! Login links, which log in another browser, for example on a phone.

use super::sessions::login_reply;
use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use larder_rest_proto::time;
use larder_services::LoginLink;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A link that logs in a browser.
#[derive(Serialize, ToSchema)]
pub(crate) struct LoginLinkEntry {
    /// The link's ID: 16 hex digits.
    id: String,
    /// When the link expires.
    #[schema(format = DateTime)]
    expires: String,
    /// True once a browser has logged in with the link.
    used: bool,
    /// The IP address of that browser.
    address: Option<String>,
}

/// A newly created login link.
#[derive(Serialize, ToSchema)]
pub(crate) struct CreatedLoginLink {
    /// The link.
    #[serde(flatten)]
    link: LoginLinkEntry,
    /// The link's secret, which is only returned in this response. The web app logs in at
    /// `/#user=USER&secret=SECRET`.
    secret: String,
}

/// A request to log in with a link.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LinkLogin {
    /// The user who created the link.
    user: String,
    /// The link's secret.
    secret: String,
}

impl From<LoginLink> for LoginLinkEntry {
    fn from(link: LoginLink) -> Self {
        let LoginLink {
            id,
            expires,
            is_used,
            client,
        } = link;
        let address = client.map(|client| client.address.to_string());
        Self {
            id,
            expires: time::rfc3339(expires),
            used: is_used,
            address,
        }
    }
}

/// Creates a login link for the calling user.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let (link, secret) = call
        .services
        .logins()
        .create_login_link(call.require_caller()?)?;
    Ok(Reply::ok(&CreatedLoginLink {
        link: link.into(),
        secret,
    }))
}

/// Returns one of the calling user's login links.
pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    Ok(Reply::ok(&LoginLinkEntry::from(
        call.services
            .logins()
            .login_link(call.require_caller()?, call.param("id"))?,
    )))
}

/// Starts a session from a login link.
pub(crate) fn log_in(call: &ApiCall) -> HandlerResult {
    let LinkLogin { user, secret } = call.json()?;
    let (session, cookie) =
        call.services
            .logins()
            .log_in_with_link(&user, &secret, call.request_client())?;
    login_reply(call, session, cookie)
}
