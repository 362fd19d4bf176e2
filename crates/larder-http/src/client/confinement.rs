//! Protects against server-side request forgery (SSRF). The operator configures the URL of an
//! OpenID provider or an ACME CA, but that service supplies further URLs and may have been
//! compromised.

use http::Uri;
use http::uri::Authority;
use larder_core::{Error, Result};
use std::net::{IpAddr, SocketAddr};

/// Restricts a client to public addresses and to the same class of network as the configured
/// service.
#[derive(Clone)]
pub(super) struct Confinement {
    service: Authority,
    /// True if the service itself uses plain HTTP, because it runs on this machine.
    allows_plain_http: bool,
}

/// The scope of an IP address, that is, where it is reachable from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddressScope {
    /// From this machine only.
    Loopback,
    /// From the same link.
    LinkLocal,
    /// From a private network.
    Private,
    /// From the internet.
    Public,
}

impl Confinement {
    pub(super) fn new(url: &str) -> Result<Self> {
        let uri: Uri = url.parse().map_err(|_| no_host_error(url))?;
        let service = uri.authority().ok_or_else(|| no_host_error(url))?.clone();
        Ok(Self {
            service,
            allows_plain_http: uri.scheme_str() == Some("http"),
        })
    }

    /// Resolves the host of `url` and returns the addresses that the client may connect to.
    ///
    /// # Errors
    /// `Denied` if no address is allowed; `Unavailable` if a host name cannot be resolved.
    pub(super) async fn allowed_addresses(&self, url: &Uri) -> Result<Vec<SocketAddr>> {
        let authority = url
            .authority()
            .ok_or_else(|| no_host_error(&url.to_string()))?;
        let is_plain = url.scheme_str() != Some("https");
        if is_plain && !self.allows_plain_http {
            return Err(Error::denied(format!(
                "{} refers to a URL without TLS: {url}",
                self.service
            )));
        }

        let default_port = if is_plain { 80 } else { 443 };
        let mut resolved = resolve(authority, default_port).await?;
        let is_service_host = bare_host(authority).eq_ignore_ascii_case(bare_host(&self.service));
        if !is_service_host {
            let service_addresses = resolve(&self.service, default_port).await?;
            let service_scopes: Vec<AddressScope> = service_addresses
                .iter()
                .map(|address| scope(address.ip()))
                .collect();
            resolved.retain(|address| {
                let scope = scope(address.ip());
                scope == AddressScope::Public || service_scopes.contains(&scope)
            });
        }

        if resolved.is_empty() {
            return Err(Error::denied(format!(
                "{} refers to a host in another network: {authority}",
                self.service
            )));
        }
        Ok(resolved)
    }
}

fn no_host_error(url: &str) -> Error {
    Error::invalid(format!("{url:?} is not a valid server URL"))
}

/// Returns the host without the brackets of an IPv6 address.
pub(super) fn bare_host(authority: &Authority) -> &str {
    authority.host().trim_matches(['[', ']'])
}

async fn resolve(authority: &Authority, default_port: u16) -> Result<Vec<SocketAddr>> {
    let port = authority.port_u16().unwrap_or(default_port);
    let resolved = tokio::net::lookup_host((bare_host(authority), port)).await;
    let resolve_error = |error: std::io::Error| {
        Error::unavailable(format!("cannot resolve {authority}")).with_source(error)
    };
    Ok(resolved.map_err(resolve_error)?.collect())
}

/// Classifies an address according to RFC 6890, and RFC 6598 for carrier-grade NAT.
fn scope(address: IpAddr) -> AddressScope {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            let [first, second, third, _] = v4.octets();
            let is_carrier_grade_nat = first == 100 && (64..128).contains(&second);
            // Some clouds serve instance credentials from an address in 192.0.0.0/24.
            let is_special = [first, second, third] == [192, 0, 0];
            // Connecting to 0.0.0.0 reaches this machine too.
            if first == 0 || v4.is_loopback() {
                AddressScope::Loopback
            } else if v4.is_link_local() {
                AddressScope::LinkLocal
            } else if v4.is_private() || is_carrier_grade_nat || is_special {
                AddressScope::Private
            } else {
                AddressScope::Public
            }
        }
        IpAddr::V6(v6) if v6.is_loopback() || v6.is_unspecified() => AddressScope::Loopback,
        IpAddr::V6(v6) if v6.is_unicast_link_local() => AddressScope::LinkLocal,
        IpAddr::V6(v6) if v6.is_unique_local() => AddressScope::Private,
        IpAddr::V6(_) => AddressScope::Public,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn classifies_addresses_by_scope() {
        for (address, expected) in [
            ("127.0.0.1", AddressScope::Loopback),
            ("0.0.0.0", AddressScope::Loopback),
            ("::1", AddressScope::Loopback),
            ("::ffff:127.0.0.1", AddressScope::Loopback),
            ("169.254.169.254", AddressScope::LinkLocal),
            ("fe80::1", AddressScope::LinkLocal),
            ("10.0.0.1", AddressScope::Private),
            ("100.64.0.1", AddressScope::Private),
            ("192.0.0.192", AddressScope::Private),
            ("fd00::1", AddressScope::Private),
            ("100.128.0.1", AddressScope::Public),
            ("198.51.100.7", AddressScope::Public),
            ("2001:db8::1", AddressScope::Public),
        ] {
            assert_eq!(
                scope(address.parse().expect(address)),
                expected,
                "{address}"
            );
        }
    }

    #[test]
    fn allows_only_public_hosts_and_the_service_network() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.expect("the runtime starts");
        for (server, host, is_allowed) in [
            ("https://127.0.0.1", "127.0.0.2", true),
            ("https://127.0.0.1", "169.254.169.254", false),
            ("https://10.0.0.1", "10.0.0.2:8443", true),
            ("https://10.0.0.1", "127.0.0.1", false),
            ("https://198.51.100.7", "10.0.0.1", false),
            ("https://198.51.100.7", "[::1]", false),
            ("https://198.51.100.7", "198.51.100.8", true),
        ] {
            let confinement = Confinement::new(server).expect("the URL is valid");
            let url: Uri = format!("https://{host}").parse().expect(host);
            let resolved = runtime.block_on(confinement.allowed_addresses(&url));
            let rejection = resolved.err().map(|error| error.kind());
            assert_eq!(
                rejection,
                (!is_allowed).then_some(ErrorKind::Denied),
                "{server} {host}"
            );
        }
    }
}
