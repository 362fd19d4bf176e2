//! Protects against server-side request forgery. The operator configures the URL of an OpenID provider or an
//! ACME CA, but that service names further URLs, and it may have been compromised.

use http::Uri;
use http::uri::Authority;
use larder_core::{Error, Result};
use std::net::{IpAddr, SocketAddr};

/// Restricts a client to the internet and to the kind of network that its service is in.
#[derive(Clone)]
pub(super) struct Confinement {
    service: Authority,
    /// True if the service itself uses plain HTTP, because it runs on this machine.
    allows_plain: bool,
}

/// From where an address can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// From this machine only.
    Machine,
    /// From the same link.
    Link,
    /// From a private network.
    Site,
    /// From the internet.
    World,
}

impl Confinement {
    pub(super) fn new(url: &str) -> Result<Self> {
        let uri: Uri = url.parse().map_err(|_| no_host(url))?;
        let service = uri.authority().ok_or_else(|| no_host(url))?.clone();
        Ok(Self { service, allows_plain: uri.scheme_str() == Some("http") })
    }

    /// Resolves the host of `url`, and returns the addresses that the client may connect to.
    ///
    /// # Errors
    /// `Denied` if there are none; `Unavailable` if a name cannot be resolved.
    pub(super) async fn addresses(&self, url: &Uri) -> Result<Vec<SocketAddr>> {
        let authority = url.authority().ok_or_else(|| no_host(&url.to_string()))?;
        let is_plain = url.scheme_str() != Some("https");
        if is_plain && !self.allows_plain {
            return Err(Error::denied(format!("{} names a URL without TLS: {url}", self.service)));
        }
        let usual_port = if is_plain { 80 } else { 443 };
        let mut found = resolve(authority, usual_port).await?;
        if !bare_host(authority).eq_ignore_ascii_case(bare_host(&self.service)) {
            let own = resolve(&self.service, usual_port).await?;
            let near: Vec<Reach> = own.iter().map(|address| reach(address.ip())).collect();
            found.retain(|address| {
                let reach = reach(address.ip());
                reach == Reach::World || near.contains(&reach)
            });
        }
        if found.is_empty() {
            return Err(Error::denied(format!("{} leads into another network: {authority}", self.service)));
        }
        Ok(found)
    }
}

fn no_host(url: &str) -> Error {
    Error::invalid(format!("{url:?} is not the URL of a server"))
}

/// Returns the host without the brackets of an IPv6 address.
pub(super) fn bare_host(authority: &Authority) -> &str {
    authority.host().trim_matches(['[', ']'])
}

async fn resolve(authority: &Authority, usual_port: u16) -> Result<Vec<SocketAddr>> {
    let port = authority.port_u16().unwrap_or(usual_port);
    let found = tokio::net::lookup_host((bare_host(authority), port)).await;
    let unknown = |error: std::io::Error| {
        Error::unavailable(format!("the address of {authority} is unknown")).with_source(error)
    };
    Ok(found.map_err(unknown)?.collect())
}

/// Sources: RFC 6890, and RFC 6598 for the networks of providers of internet access.
fn reach(address: IpAddr) -> Reach {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            let [first, second, third, _] = v4.octets();
            let is_shared = first == 100 && second & 0b1100_0000 == 64;
            // Some clouds give their machines secrets at an address in 192.0.0.0/24.
            let is_special = [first, second, third] == [192, 0, 0];
            if first == 0 || v4.is_loopback() {
                Reach::Machine
            } else if v4.is_link_local() {
                Reach::Link
            } else if v4.is_private() || is_shared || is_special {
                Reach::Site
            } else {
                Reach::World
            }
        }
        IpAddr::V6(v6) if v6.is_loopback() || v6.is_unspecified() => Reach::Machine,
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Reach::Link,
        IpAddr::V6(v6) if v6.is_unique_local() => Reach::Site,
        IpAddr::V6(_) => Reach::World,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn addresses_are_known_by_their_networks() {
        for (address, expected) in [
            ("127.0.0.1", Reach::Machine),
            ("0.0.0.0", Reach::Machine),
            ("::1", Reach::Machine),
            ("::ffff:127.0.0.1", Reach::Machine),
            ("169.254.169.254", Reach::Link),
            ("fe80::1", Reach::Link),
            ("10.0.0.1", Reach::Site),
            ("100.64.0.1", Reach::Site),
            ("192.0.0.192", Reach::Site),
            ("fd00::1", Reach::Site),
            ("100.128.0.1", Reach::World),
            ("198.51.100.7", Reach::World),
            ("2001:db8::1", Reach::World),
        ] {
            assert_eq!(reach(address.parse().expect(address)), expected, "{address}");
        }
    }

    #[test]
    fn a_server_leads_only_into_its_own_network() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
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
            let found = runtime.block_on(confinement.addresses(&url));
            let refusal = found.err().map(|error| error.kind());
            assert_eq!(refusal, (!is_allowed).then_some(ErrorKind::Denied), "{server} {host}");
        }
    }
}
