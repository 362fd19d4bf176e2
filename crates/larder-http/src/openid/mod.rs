//! Log-ins with an OpenID provider: a browser goes there, comes back, and gets a session. Clients that log in
//! through a browser use the same pages.
//!
//! - `pages` has the routes. `provider` asks who a person is, and `id_token` checks the answer.
//! - `metadata` has the endpoints of the provider, and `jws` verifies signatures with its keys.

mod id_token;
mod jws;
mod metadata;
pub mod pages;
pub mod provider;

use larder_pages::escaped;
use larder_rest::PROVIDER_LOG_IN;
use larder_team::Team;

/// Returns a paragraph with a link for a log-in with the provider, after which the browser goes to the path
/// `to`. Returns nothing if there is no provider. The path must need no escape in a query.
pub(crate) fn link(team: &Team, to: &str) -> String {
    let Some(label) = team.provider().map(escaped) else { return String::new() };
    // On another host than the public one, the browser would not find its cookie when it comes back.
    let address = team.link(PROVIDER_LOG_IN);
    format!("<p><a href=\"{}?to={}\">Log in with {label}</a></p>\n", escaped(&address), escaped(to))
}
