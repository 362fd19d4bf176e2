//! Creates the clients with which this machine reaches a server.

use crate::certificates::parse_trust_anchors;
use larder_client::{ApiClient, Credentials, Proxies};
use larder_core::Result;
use larder_system::paths::variable;

/// Creates a client of the server at `url`, which uses the proxy in the environment. It trusts the
/// PEM certificates or the fingerprint in `ca`, or else the system's certificates.
///
/// # Errors
/// `Invalid` for bad certificates, and errors from starting a thread.
pub fn new_client(url: &str, credentials: &Credentials<'_>, ca: Option<&str>) -> Result<ApiClient> {
    let proxies = Proxies::from_variables(&|name| variable(name)?.into_string().ok());
    let client = ApiClient::new(url, credentials, parse_trust_anchors(ca)?)?;
    Ok(client.with_proxies(proxies))
}
