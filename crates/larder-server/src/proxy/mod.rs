//! Determines the real client of a request that may have passed through trusted reverse proxies.
//!
//! Clients can forge forwarding headers, so the headers are honored only if the request comes from
//! a trusted proxy. In a list of addresses, the client is the last one that is not a trusted proxy.
//! Everything before it may have been forged by the client.
//!
//! - `forwarded` parses the proxies' headers.
//! - `rewrite` strips the base path from the URLs in requests.
//! - `request_client` identifies requests and their clients for the audit log.

pub(crate) mod forwarded;
pub(crate) mod request_client;
pub(crate) mod rewrite;

use http::header::{self, HeaderMap, HeaderName};
use larder_core::{Error, Result};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Headers that proxies add. A request with any of them did not come directly from an application
/// on this machine.
const ADDED_BY_PROXIES: [HeaderName; 4] = [
    HeaderName::from_static("x-forwarded-for"),
    header::FORWARDED,
    HeaderName::from_static("x-real-ip"),
    header::VIA,
];

/// Returns true if a proxy has added to these headers, whether or not that proxy is trusted.
pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    ADDED_BY_PROXIES
        .iter()
        .any(|name| headers.contains_key(name))
}

/// An IP network in CIDR notation, such as 10.0.0.0/8.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    prefix_len: u32,
}

impl Network {
    fn contains(&self, address: IpAddr) -> bool {
        // For a prefix length of 0, both shifts return `None`, so every address matches.
        match (self.address, address.to_canonical()) {
            (IpAddr::V4(network), IpAddr::V4(other)) => {
                network.to_bits().checked_shr(32 - self.prefix_len)
                    == other.to_bits().checked_shr(32 - self.prefix_len)
            }
            (IpAddr::V6(network), IpAddr::V6(other)) => {
                network.to_bits().checked_shr(128 - self.prefix_len)
                    == other.to_bits().checked_shr(128 - self.prefix_len)
            }
            _ => false,
        }
    }
}

impl FromStr for Network {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let invalid = || {
            Error::invalid(format!(
                "invalid address or network {text:?}: expected 127.0.0.1 or 10.0.0.0/8"
            ))
        };

        let (address, prefix_len) = match text.split_once('/') {
            Some((address, prefix_len)) => (address, Some(prefix_len)),
            None => (text, None),
        };
        let address = address
            .trim()
            .parse::<IpAddr>()
            .map_err(|_| invalid())?
            .to_canonical();

        let max_bits = if address.is_ipv4() { 32 } else { 128 };
        let prefix_len = match prefix_len {
            Some(digits) => digits.trim().parse().map_err(|_| invalid())?,
            None => max_bits,
        };
        if prefix_len > max_bits {
            return Err(invalid());
        }

        Ok(Self {
            address,
            prefix_len,
        })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_len)
    }
}

/// The trusted proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies(Vec<Network>);

/// The client that sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    /// The client's address, as reported by trusted proxies, or otherwise the address of the
    /// connection.
    pub address: IpAddr,
    /// Number of trusted proxies that the request came through.
    pub proxy_count: usize,
    /// True if the request came from this machine, and not through a proxy.
    pub is_local: bool,
}

impl TrustedProxies {
    /// Trusts all addresses in `networks`.
    pub fn new(networks: Vec<Network>) -> Self {
        Self(networks)
    }

    /// Returns true if `peer` is a trusted proxy.
    pub(crate) fn contains(&self, peer: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(peer))
    }

    /// Returns the client of a request with these headers on a connection from `peer`.
    pub(crate) fn client(&self, peer: IpAddr, headers: &HeaderMap) -> Client {
        let peer = peer.to_canonical();
        if !self.contains(peer) {
            let is_local = peer.is_loopback() && !is_forwarded(headers);
            return Client {
                address: peer,
                proxy_count: 0,
                is_local,
            };
        }

        // Follow the forwarded addresses backward until one is not a trusted proxy. If all of them
        // are trusted, the farthest proxy sent the request itself.
        let mut client = Client {
            address: peer,
            proxy_count: 1,
            is_local: false,
        };
        for (index, address) in forwarded::addresses(headers).enumerate() {
            client = Client {
                address,
                proxy_count: index + 1,
                is_local: false,
            };
            if !self.contains(address) {
                break;
            }
        }
        client
    }
}

impl Client {
    /// Returns true if the request came through a trusted proxy.
    pub(crate) fn is_proxied(&self) -> bool {
        self.proxy_count > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(networks: &[&str]) -> TrustedProxies {
        TrustedProxies::new(
            networks
                .iter()
                .map(|text| text.parse().expect(text))
                .collect(),
        )
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().expect(text)
    }

    fn headers(all: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in all {
            headers.append(
                http::HeaderName::from_static(name),
                value.parse().expect("the header value is valid"),
            );
        }
        headers
    }

    #[test]
    fn network_contains_its_addresses() {
        for (network, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("127.0.0.1", "127.0.0.1", "127.0.0.2"),
            ("0.0.0.0/0", "203.0.113.9", "::1"),
            ("fd00::/8", "fdff::1", "fe00::1"),
            ("::/0", "2001:db8::1", "127.0.0.1"),
            ("192.168.4.7/24", "192.168.4.200", "192.168.5.7"),
        ] {
            let network: Network = network.parse().expect(network);
            assert!(
                network.contains(ip(inside)) && !network.contains(ip(outside)),
                "{network}"
            );
        }
        assert!(
            proxies(&["10.0.0.0/8"]).contains(ip("::ffff:10.1.2.3")),
            "IPv4 addresses in IPv6 form are recognized"
        );
        for wrong in [
            "",
            "proxy.example",
            "10.0.0.0/33",
            "fd00::/129",
            "10.0.0.0/x",
        ] {
            assert!(wrong.parse::<Network>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_trusted_proxies_can_forward_addresses() {
        let own = proxies(&["127.0.0.1", "10.0.0.0/8"]);
        let from = |peer, all: &[(&'static str, &str)]| own.client(ip(peer), &headers(all));
        let untrusted = from("203.0.113.9", &[("x-forwarded-for", "127.0.0.1")]);
        assert_eq!(untrusted.address, ip("203.0.113.9"));
        assert!(!untrusted.is_proxied() && !untrusted.is_local);
        for (forwarded_for, client) in [
            ("198.51.100.7", "198.51.100.7"),
            ("127.0.0.1, 198.51.100.7", "198.51.100.7"),
            ("192.0.2.1, 198.51.100.7, 10.0.0.3", "198.51.100.7"),
            ("198.51.100.7:4711", "198.51.100.7"),
            ("nonsense", "127.0.0.1"),
            ("198.51.100.7, nonsense", "127.0.0.1"),
        ] {
            assert_eq!(
                from("127.0.0.1", &[("x-forwarded-for", forwarded_for)]).address,
                ip(client),
                "{forwarded_for}"
            );
        }
        let two = [
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-for", "198.51.100.7"),
        ];
        assert_eq!(
            from("10.0.0.1", &two).address,
            ip("198.51.100.7"),
            "repeated headers form one list"
        );
        let standard = [(
            "forwarded",
            "for=192.0.2.60;proto=http, For=\"[2001:db8::17]:4711\"",
        )];
        assert_eq!(from("10.0.0.1", &standard).address, ip("2001:db8::17"));
    }

    #[test]
    fn a_request_is_local_only_without_signs_of_a_proxy() {
        let none = TrustedProxies::default();
        assert!(none.client(ip("127.0.0.1"), &headers(&[])).is_local);
        assert!(none.client(ip("::1"), &headers(&[])).is_local);
        assert!(
            !none
                .client(
                    ip("127.0.0.1"),
                    &headers(&[("x-forwarded-for", "127.0.0.1")])
                )
                .is_local
        );
        assert!(!none.client(ip("10.0.0.1"), &headers(&[])).is_local);
        assert!(
            !proxies(&["127.0.0.1"])
                .client(ip("127.0.0.1"), &headers(&[]))
                .is_local
        );
    }
}
