//! The times by which records end, and the wait until they are durable.

use super::Records;
use larder_core::{Result, Timestamp};

impl Records {
    /// Waits until all earlier commits are durable. An answer that relies on the commit of another request
    /// needs that: the other one may still wait for the disk, after its client has lost the connection.
    pub(crate) fn wait_durable(&self) -> Result<()> {
        self.home.chunks().sync()
    }

    /// Returns the time by which tokens, sessions, invitations and links end. After a server was off for
    /// weeks, its clock is too far ahead to be accepted. What has ended by this clock is refused, but not
    /// removed.
    pub(crate) fn latest_now(&self) -> Timestamp {
        self.clock.now().max(self.home.retention().known_now())
    }

    /// Returns the time that is `length_ns` nanoseconds from now.
    pub(crate) fn end_after(&self, length_ns: i64) -> Timestamp {
        Timestamp(self.home.retention().known_now().0.saturating_add(length_ns))
    }
}
