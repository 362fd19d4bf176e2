//! Log-ins with an OpenID provider: the provider, and the identities that the caller has linked. Browsers log
//! in and link with pages of the server above this API.

use super::sessions::CurrentPassword;
use crate::call::ApiCall;
use crate::page::{Section, key_by_time};
use crate::reply::{Outcome, Reply};
use larder_messages::time;
use larder_team::LinkedIdentity;
use serde::Serialize;
use utoipa::ToSchema;

/// The path at which a browser begins a log-in with the provider.
pub const PROVIDER_LOG_IN: &str = "/oidc/start";

/// The OpenID provider with which people can log in. Both fields are null if there is none.
#[derive(Serialize, ToSchema)]
pub(crate) struct LogInProvider {
    /// The display name.
    label: Option<String>,
    /// The address that a page opens for a log-in. With `?to=` and a path, the browser comes back there.
    url: Option<String>,
}

/// An identity at the provider with which the user can log in.
#[derive(Serialize, ToSchema)]
pub(crate) struct LinkedLogIn {
    /// 16 hexadecimal digits.
    id: String,
    /// The URL of the provider.
    issuer: String,
    /// The display name of the user at the provider.
    label: String,
    /// When it was linked.
    #[schema(format = DateTime)]
    made: String,
}

/// Returns the provider.
pub(crate) fn provider(call: &ApiCall) -> Outcome {
    let label = call.team.provider().map(str::to_owned);
    let url = label.is_some().then(|| call.team.link(PROVIDER_LOG_IN));
    Ok(Reply::ok(&LogInProvider { label, url }))
}

/// Lists the linked identities of the caller's user, the oldest first.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let own = call.team.records().user(&call.by()?.user)?.record.identities;
    let shown = |linked: LinkedIdentity| {
        let LinkedIdentity { id, issuer, label, made, .. } = linked;
        Ok(LinkedLogIn { id, issuer, label, made: time::rfc3339(made) })
    };
    let key = |linked: &LinkedIdentity| key_by_time(linked.made, &linked.id);
    Section::from_call(call, "")?.fill_from(own, key, shown)
}

/// Unlinks an identity from the caller's user.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    call.json::<CurrentPassword>()?;
    call.team.logins().unlink_identity(call.by()?, call.param("id"))?;
    Ok(Reply::empty())
}
