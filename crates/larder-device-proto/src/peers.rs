//! How a server introduces the devices of a project that are in one network, so that they can fetch chunks
//! from one another. Source: crates/larder-protocol/PROTOCOL.md § Peers.

use larder_core::{ChunkId, NodeId};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// The most peers in a list.
pub const PEERS_MAX: usize = 60;
/// The longest [`WirePeers`] in JSON, in bytes.
pub const PEERS_MAX_BYTES: usize = 256 << 10;
/// The most addresses of a listener: one for each version of IP.
const ADDRESSES_MAX: usize = 2;
/// The number of digits of a fingerprint.
const FINGERPRINT_DIGITS: usize = 64;

/// The place at which a device gives chunks to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireListener {
    /// Its addresses with the port, the best one first.
    pub addresses: Vec<SocketAddr>,
    /// The SHA-256 hash of its certificate, in hexadecimal digits.
    pub fingerprint: String,
    /// It has a published folder, so its summary also has marks of files: see [`file_mark`].
    #[serde(default)]
    pub publishes: bool,
}

/// A device that may read the project, as the server describes it to another one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WirePeer {
    /// The id of the device.
    pub device: String,
    /// Its name.
    #[serde(default)]
    pub name: String,
    /// Where it gives chunks; `None` if it only takes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<WireListener>,
    /// The secret that this peer expects in requests, in hexadecimal digits.
    #[serde(default)]
    pub pass: String,
    /// The secret that this peer sends with its own requests.
    #[serde(default)]
    pub shows: String,
}

/// All peers of a device. The list replaces the last one.
#[derive(Serialize, Deserialize)]
pub struct WirePeers {
    /// Up to [`PEERS_MAX`] peers. A device that listens in several processes is there for each.
    pub peers: Vec<WirePeer>,
}

/// What a device sends the server so that it is introduced.
#[derive(Serialize, Deserialize)]
pub struct WireNeighbourhood {
    /// Where it gives chunks; `None` if it only takes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<WireListener>,
    /// The last list that it has received. The server keeps none, and confirms who still has access.
    #[serde(default)]
    pub known: Vec<WirePeer>,
}

impl WireListener {
    /// Returns the listener with the addresses for which `is_allowed` returns true. Returns `None` if none is
    /// left, or if the fingerprint is invalid.
    pub fn checked(mut self, is_allowed: &dyn Fn(IpAddr) -> bool) -> Option<Self> {
        self.addresses.retain(|address| is_allowed(address.ip()));
        self.addresses = self.addresses.iter().copied().take(ADDRESSES_MAX).collect();
        let digits = self.fingerprint.as_bytes();
        let is_fingerprint = digits.len() == FINGERPRINT_DIGITS && digits.iter().all(u8::is_ascii_hexdigit);
        (is_fingerprint && !self.addresses.is_empty()).then_some(self)
    }
}

/// Returns what stands for all chunks of a published file in a summary. A folder can have far more chunks
/// than a summary has room for.
pub fn file_mark(file: NodeId) -> ChunkId {
    ChunkId(blake3::derive_key("larder 2026 mark of a published file", &file.0.to_le_bytes()))
}

/// Returns true for addresses in local networks, and for those of this machine. Sources: RFC 1918, RFC 4193,
/// and RFC 6598 for those that VPNs use.
pub fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            let is_shared = first == 100 && second & 0b1100_0000 == 64;
            address.is_private() || address.is_loopback() || is_shared
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    }
}

/// Returns true if two clients seem to be in one network: both are in a local one, or they share a public
/// address. In IPv6, the first half of an address names the network. Source: RFC 4291 § 2.5.4.
pub fn is_one_network(one: IpAddr, other: IpAddr) -> bool {
    match (one.to_canonical(), other.to_canonical()) {
        (one, other) if is_local(one) && is_local(other) => true,
        (IpAddr::V6(one), IpAddr::V6(other)) => one.segments()[..4] == other.segments()[..4],
        (one, other) => one == other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_keeps_few_addresses_of_local_networks() {
        let checked = |addresses: &[&str], digits: usize| {
            let addresses = addresses.iter().map(|text| text.parse().expect("it is valid")).collect();
            let listener = WireListener { addresses, fingerprint: "a".repeat(digits), publishes: false };
            listener.checked(&is_local).map_or(0, |listener| listener.addresses.len())
        };
        for local in ["10.0.0.1:1", "100.127.0.1:1", "127.0.0.1:1", "[fd00::1]:1", "[::ffff:10.0.0.1]:1"] {
            assert_eq!(checked(&[local], 64), 1, "{local}");
        }
        for far in ["100.128.0.1:1", "198.51.100.7:1", "169.254.169.254:80", "[2001:db8::1]:1"] {
            assert_eq!(checked(&[far], 64), 0, "{far}");
        }
        assert_eq!(checked(&["10.0.0.1:1"; 9], 64), ADDRESSES_MAX);
        assert_eq!(checked(&["10.0.0.1:1"], 63), 0);
    }

    #[test]
    fn clients_in_one_network_are_known_by_their_addresses() {
        for (one, other, expected) in [
            ("192.168.1.5", "127.0.0.1", true),
            ("100.64.0.1", "100.64.9.9", true),
            ("198.51.100.7", "::ffff:198.51.100.7", true),
            ("198.51.100.7", "198.51.100.8", false),
            ("198.51.100.7", "192.168.1.5", false),
            ("2001:db8:1:2::3", "2001:db8:1:2:4::5", true),
            ("2001:db8:1:2::3", "2001:db8:1:3::3", false),
            ("2001:db8::1", "10.0.0.1", false),
            ("fd00:1::1", "fd00:2::1", true),
            ("fd00:1::1", "10.0.0.1", true),
        ] {
            let [one, other]: [IpAddr; 2] =
                [one, other].map(|address| address.parse().expect("the address is valid"));
            assert_eq!(is_one_network(one, other), expected, "{one} and {other}");
        }
    }
}
