//! Login through an OpenID provider. The browser is redirected to the provider and gets a session
//! when it returns. Clients that log in through a browser use the same pages.
//!
//! - `pages` has the routes. `provider` requests the user's identity, and `id_token` validates the
//!   response.
//! - `metadata` holds the provider's endpoints, and `jws` verifies signatures with its keys.

mod id_token;
mod jws;
mod metadata;
pub mod pages;
pub mod provider;

#[cfg(fuzzing)]
pub(crate) use {
    id_token::fuzz_check as fuzz_claims, jws::fuzz_check as fuzz_jws,
    metadata::fuzz_check as fuzz_metadata,
};

use larder_http::pages::escape_html;
use larder_rest_api::PROVIDER_LOGIN_PATH;
use larder_services::Services;

/// Returns an HTML paragraph with a link that logs in through the provider and then redirects to
/// the path `return_to`. Returns an empty string if no provider is configured. The path must not
/// need escaping in a query.
pub(crate) fn login_link(services: &Services, return_to: &str) -> String {
    let Some(label) = services.oidc_provider_name().map(escape_html) else {
        return String::new();
    };
    // Link to the public host name, because the provider redirects the browser back to that host,
    // and the browser would not send it a login cookie that was set on another host.
    let url = services.url_for(PROVIDER_LOGIN_PATH);
    format!(
        "<p><a href=\"{}?to={}\">Log in with {label}</a></p>\n",
        escape_html(&url),
        escape_html(return_to)
    )
}
