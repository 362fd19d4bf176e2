//! OpenID logins: describes the provider, and manages the caller's linked identities. Browsers log
//! in and link identities through pages that `larder-server` serves.

use super::sessions::CurrentPassword;
use crate::call::ApiCall;
use crate::page::{PageRequest, key_by_time};
use crate::reply::{HandlerResult, Reply};
use larder_rest_proto::time;
use larder_services::LinkedIdentity;
use serde::Serialize;
use utoipa::ToSchema;

/// The path at which a browser starts an OpenID login.
pub const PROVIDER_LOGIN_PATH: &str = "/oidc/start";

/// The OpenID provider that users can log in with. Both fields are null if none is configured.
#[derive(Serialize, ToSchema)]
pub(crate) struct LoginProvider {
    /// The display name.
    label: Option<String>,
    /// The URL to open to start a login. Append `?to=` and a path to have the browser return there
    /// afterward.
    url: Option<String>,
}

/// An identity at the OpenID provider that the user can log in with.
#[derive(Serialize, ToSchema)]
pub(crate) struct LinkedLogin {
    /// The identity's ID: 16 hex digits.
    id: String,
    /// The URL of the provider.
    issuer: String,
    /// The display name of the user at the provider.
    label: String,
    /// When the identity was linked.
    #[schema(format = DateTime)]
    created_at: String,
}

/// Returns the provider.
pub(crate) fn provider(call: &ApiCall) -> HandlerResult {
    let label = call.services.oidc_provider_name().map(str::to_owned);
    let is_configured = label.is_some();
    let url = if is_configured {
        Some(call.services.url_for(PROVIDER_LOGIN_PATH))
    } else {
        None
    };
    Ok(Reply::ok(&LoginProvider { label, url }))
}

/// Lists the calling user's linked identities, oldest first.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let identities = call
        .services
        .records()
        .user(&call.require_caller()?.user)?
        .record
        .identities;
    let to_entry = |linked: LinkedIdentity| {
        let LinkedIdentity {
            id,
            issuer,
            label,
            linked_at,
            ..
        } = linked;
        Ok(LinkedLogin {
            id,
            issuer,
            label,
            created_at: time::rfc3339(linked_at),
        })
    };
    let key = |linked: &LinkedIdentity| key_by_time(linked.linked_at, &linked.id);
    PageRequest::unfiltered(call)?.fill_from(identities, key, to_entry)
}

/// Unlinks an identity from the calling user.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    CurrentPassword::check_format(call)?;
    call.services
        .logins()
        .unlink_identity(call.require_caller()?, call.param("id"))?;
    Ok(Reply::empty())
}
