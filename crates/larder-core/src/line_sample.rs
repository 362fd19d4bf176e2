//! A measurement of the network between this machine and a peer.

use std::net::IpAddr;
use std::time::Duration;

/// What TCP knows about a connection that is sending data. See `TCP_INFO` in tcp(7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LineSample {
    /// The address of the receiver.
    pub peer: IpAddr,
    /// The smoothed round-trip time.
    pub round_trip: Duration,
    /// The shortest recent round-trip time.
    pub min_round_trip: Duration,
    /// The bytes that were acknowledged since the previous sample.
    pub acknowledged_bytes: u64,
}
