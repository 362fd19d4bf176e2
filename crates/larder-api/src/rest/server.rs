//! Says what this server is to pages whose user has not logged in yet.

use super::call::ApiCall;
use super::people::identities::PROVIDER_LOG_IN;
use super::reply::{Outcome, Reply};
use larder_team::Team;
use serde::Serialize;
use utoipa::ToSchema;

/// What strangers may know of this server.
#[derive(Serialize, ToSchema)]
pub(crate) struct ServerDescription {
    /// The name of the program: `Larder`.
    name: String,
    version: String,
    /// The OpenID provider with which people can log in; null if there is none.
    provider: Option<Provider>,
    /// True while the first admin still has the password that the server has generated.
    first_run: bool,
    /// The URL under which people reach this server; null if the operator has named none.
    public_url: Option<String>,
    /// The user who is logged in; null for a stranger.
    user: Option<String>,
}

/// An OpenID provider.
#[derive(Serialize, ToSchema)]
pub(crate) struct Provider {
    /// The display name.
    name: String,
    /// The address that a page opens for a log-in. With `?to=` and a path, the browser comes back there.
    url: String,
}

/// Describes the server.
pub(crate) fn describe(call: &ApiCall) -> Outcome {
    let team: &Team = &call.team;
    let provider =
        team.provider().map(|name| Provider { name: name.to_owned(), url: team.link(PROVIDER_LOG_IN) });
    Ok(Reply::ok(&ServerDescription {
        name: "Larder".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        provider,
        public_url: Some(team.link("")).filter(|url| !url.is_empty()),
        first_run: team.has_first_password()?,
        user: call.by().ok().map(|caller| caller.user.clone()),
    }))
}
