//! The URLs at which this machine and other machines reach a server.
//!
//! See `docs/decisions/0715-links-use-the-ip-address.md`.

use larder_server::tls::CertificateSource;
use larder_system::actor::host_name;
use larder_system::tls::self_signed::{EXTERNAL_ADDRESSES, source_address};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The address that a server listens on.
#[derive(Clone, Copy, Debug)]
pub struct ServerAddress {
    listen: SocketAddr,
    scheme: &'static str,
    /// True if the certificate comes from a CA or the operator, and so is unlikely to cover an IP
    /// address.
    needs_host_name: bool,
}

impl ServerAddress {
    /// Describes a server that is bound to `listen`, and that uses TLS if it has a `certificate`.
    pub(crate) fn new(listen: SocketAddr, certificate: Option<&CertificateSource>) -> Self {
        let scheme = if certificate.is_some() {
            "https"
        } else {
            "http"
        };
        let needs_host_name = matches!(
            certificate,
            Some(CertificateSource::Files(_) | CertificateSource::Acme(_))
        );
        Self {
            listen,
            scheme,
            needs_host_name,
        }
    }

    /// Returns the URL for commands on this machine, which works without a network or DNS.
    pub(crate) fn local_url(self) -> String {
        self.url_at(match self.listen.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        })
    }

    /// Returns the URL for other machines, or `None` if they cannot connect. The address is looked
    /// up on each call, because it can change while the server runs.
    pub(crate) fn network_url(self) -> Option<String> {
        if self.needs_host_name && self.listen.ip().is_unspecified() {
            return Some(format!(
                "{}://{}:{}",
                self.scheme,
                host_name(),
                self.listen.port()
            ));
        }
        network_ip(self.listen).map(|ip| self.url_at(ip))
    }

    /// Returns the WebDAV URL of the `home` project, as it is shown to users.
    pub(crate) fn dav_url(self) -> String {
        self.network_url().unwrap_or_else(|| self.local_url()) + "/dav/home/"
    }

    fn url_at(self, ip: IpAddr) -> String {
        format!(
            "{}://{}",
            self.scheme,
            SocketAddr::new(ip, self.listen.port())
        )
    }
}

/// Returns the IP address at which other machines reach a socket that is bound to `listen`. For a
/// wildcard address, this is the source address of the default route or, on a network without a
/// router, of any route.
pub(crate) fn network_ip(listen: SocketAddr) -> Option<IpAddr> {
    if !listen.ip().is_unspecified() {
        return Some(listen.ip()).filter(|ip| !ip.is_loopback());
    }
    let routes = std::fs::read_to_string("/proc/self/net/route").unwrap_or_default();
    EXTERNAL_ADDRESSES
        .into_iter()
        .chain(routes.lines().filter_map(first_host))
        .filter(|destination| destination.is_ipv4() || listen.is_ipv6())
        .filter_map(|destination| source_address((destination, listen.port()).into()))
        .find(|ip| !ip.is_loopback())
}

/// Returns the first host in the destination network of a line of `/proc/net/route`.
fn first_host(route: &str) -> Option<IpAddr> {
    // The second column is the destination, in hexadecimal and in network byte order.
    let network = u32::from_str_radix(route.split_whitespace().nth(1)?, 16).ok()?;
    Some(Ipv4Addr::from_bits(u32::from_be(network) | 1).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(listen: &str) -> ServerAddress {
        ServerAddress::new(
            listen.parse().expect(listen),
            Some(&CertificateSource::SelfSigned),
        )
    }

    #[test]
    fn local_url_needs_no_network() {
        assert_eq!(address("0.0.0.0:80").local_url(), "https://127.0.0.1:80");
        assert_eq!(address("[::]:80").local_url(), "https://[::1]:80");
        assert_eq!(address("10.1.2.3:80").local_url(), "https://10.1.2.3:80");
    }

    #[test]
    fn network_url_is_for_other_machines() {
        assert_eq!(address("127.0.0.1:80").network_url(), None);
        assert_eq!(
            address("[fd00::1]:80").network_url().as_deref(),
            Some("https://[fd00::1]:80")
        );
        let named = ServerAddress {
            needs_host_name: true,
            ..address("0.0.0.0:80")
        };
        assert_eq!(
            named.network_url(),
            Some(format!("https://{}:80", host_name()))
        );
    }
}
