//! Peer discovery. The server tells a project's devices on the same network about each other, which
//! is called introducing them, so that they can exchange chunks directly. See
//! `crates/larder-device-proto/PROTOCOL.md` § Peers.

use larder_core::{ChunkId, NodeId, hex};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// Maximum number of peers in a list.
pub const MAX_PEERS: usize = 60;
/// Maximum size in bytes of a JSON-encoded [`WirePeers`].
pub const MAX_PEER_LIST_BYTES: usize = 256 << 10;
/// Maximum number of addresses per listener: one per IP version.
const MAX_ADDRESSES: usize = 2;
/// Length of a fingerprint in hex digits.
const FINGERPRINT_DIGITS: usize = 64;

/// The endpoint on which a device serves chunks to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireListener {
    /// The socket addresses, in order of preference.
    pub addresses: Vec<SocketAddr>,
    /// The SHA-256 hash of the listener's certificate, in hex.
    pub fingerprint: String,
    /// Whether the device publishes a folder. If so, its Bloom filter also contains file markers
    /// (see [`file_marker`]).
    #[serde(default)]
    pub publishes: bool,
}

/// A device with read access to the project, as the server describes it to another device.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WirePeer {
    /// The device id.
    pub device: String,
    /// The device name.
    #[serde(default)]
    pub name: String,
    /// Where the peer serves chunks, or `None` if it only downloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<WireListener>,
    /// The peer token to present in requests to this peer, in hex.
    #[serde(default)]
    pub pass: String,
    /// The peer token that this peer presents in its own requests.
    #[serde(default)]
    pub shows: String,
}

/// The complete list of a device's peers. Each list replaces the previous one.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WirePeers {
    /// Up to [`MAX_PEERS`] peers. A device that listens in several processes appears once per
    /// process.
    pub peers: Vec<WirePeer>,
    /// The limits that the device must apply itself, because the server does not see traffic
    /// between peers.
    #[serde(default)]
    pub limits: WireLimits,
}

/// The current bandwidth limits that are set on the server for a device or its user, whichever are
/// lower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireLimits {
    /// The limit for sending in bytes per second, if there is one.
    pub up: Option<u64>,
    /// The limit for receiving in bytes per second, if there is one.
    pub down: Option<u64>,
    /// Changes whenever the device's own limits, or the timetables behind these rates, change.
    #[serde(default)]
    pub revision: u32,
}

/// The announcement that a device sends to the server in order to be introduced to peers.
#[derive(Serialize, Deserialize)]
pub struct WirePeerAnnouncement {
    /// Where the device serves chunks, or `None` if it only downloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<WireListener>,
    /// The last peer list that the device received. The server does not store these lists, and only
    /// confirms which of the peers still have access.
    #[serde(default)]
    pub known: Vec<WirePeer>,
}

impl WireListener {
    /// Drops the addresses that `is_allowed` rejects. Returns `None` if no address remains or the
    /// fingerprint is invalid.
    pub fn validated(mut self, is_allowed: &dyn Fn(IpAddr) -> bool) -> Option<Self> {
        self.addresses.retain(|address| is_allowed(address.ip()));
        // Copy into a new vector, because `truncate` would keep the capacity of an overlong list.
        self.addresses = self.addresses.iter().copied().take(MAX_ADDRESSES).collect();
        let digits = self.fingerprint.as_bytes();
        let is_fingerprint =
            digits.len() == FINGERPRINT_DIGITS && digits.iter().all(u8::is_ascii_hexdigit);
        (is_fingerprint && !self.addresses.is_empty()).then_some(self)
    }
}

/// Returns the TLS server name (SNI) of the listener with this certificate fingerprint. A listener
/// responds only to this name, which strangers cannot know, because only peers get the fingerprint.
pub fn listener_name(fingerprint: &[u8]) -> String {
    format!(
        "{}.invalid",
        hex::encode(&blake3::derive_key("larder 2026 name of a listener", fingerprint)[..16])
    )
}

/// Returns the marker that represents all chunks of a published file in a Bloom filter. Markers are
/// needed because a folder can have far more chunks than fit in a filter.
pub fn file_marker(file: NodeId) -> ChunkId {
    ChunkId(blake3::derive_key(
        "larder 2026 mark of a published file",
        &file.0.to_le_bytes(),
    ))
}

/// Returns true for private and loopback addresses. See RFC 1918, RFC 4193, and RFC 6598 for the
/// range that VPNs use.
pub fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            // The shared address space, 100.64.0.0/10.
            let is_shared = first == 100 && (64..128).contains(&second);
            address.is_private() || address.is_loopback() || is_shared
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    }
}

/// Returns true if two clients appear to be on the same network: either both addresses are private,
/// or the clients share a public address. IPv6 addresses are compared by their 64-bit network
/// prefix (RFC 4291 § 2.5.4).
pub fn is_same_network(one: IpAddr, other: IpAddr) -> bool {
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
    fn listener_keeps_only_a_few_local_addresses() {
        let count_valid = |addresses: &[&str], digits: usize| {
            let addresses = addresses
                .iter()
                .map(|text| text.parse().expect("it is valid"))
                .collect();
            let listener = WireListener {
                addresses,
                fingerprint: "a".repeat(digits),
                publishes: false,
            };
            listener
                .validated(&is_local)
                .map_or(0, |listener| listener.addresses.len())
        };
        for local in [
            "10.0.0.1:1",
            "100.127.0.1:1",
            "127.0.0.1:1",
            "[fd00::1]:1",
            "[::ffff:10.0.0.1]:1",
        ] {
            assert_eq!(count_valid(&[local], 64), 1, "{local}");
        }
        for remote in [
            "100.128.0.1:1",
            "198.51.100.7:1",
            "169.254.169.254:80",
            "[2001:db8::1]:1",
        ] {
            assert_eq!(count_valid(&[remote], 64), 0, "{remote}");
        }
        assert_eq!(count_valid(&["10.0.0.1:1"; 9], 64), MAX_ADDRESSES);
        assert_eq!(count_valid(&["10.0.0.1:1"], 63), 0);
    }

    #[test]
    fn same_network_is_detected_from_addresses() {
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
            assert_eq!(is_same_network(one, other), expected, "{one} and {other}");
        }
    }
}
