//! Expiry times for records, and waiting for durability.
//!
//! *Known time* is a clock that ignores implausible jumps of the wall clock, so that a wrong clock
//! cannot cause records to be removed early. See [`larder_policy::known_time`].

use super::Records;
use larder_core::{Result, Timestamp};
use larder_policy::point_in_time::duration_ns;
use larder_rest_proto::time;

impl Records {
    /// Waits until all earlier commits are durable. Call this before a response that relies on
    /// another request's commit, because that commit may still be waiting for the disk after its
    /// client has disconnected.
    pub(crate) fn wait_durable(&self) -> Result<()> {
        self.home.chunks().sync()
    }

    /// Returns the time against which tokens, sessions, invitations and links expire: the later of
    /// the wall clock and the known time.
    ///
    /// For example, after a server has been off for weeks, the known time lags behind the wall
    /// clock. A token that expired during those weeks is rejected, although its record stays.
    pub(crate) fn latest_now(&self) -> Timestamp {
        self.clock.now().max(self.home.retention().known_now())
    }

    /// Parses the `expires` field of a request: an RFC 3339 time, or a duration such as `7d`. A
    /// duration counts from the server's time, because the client's clock may be wrong.
    ///
    /// # Errors
    /// `Invalid` for any other text.
    pub fn parse_expiry(&self, text: Option<&str>) -> Result<Option<Timestamp>> {
        let Some(lifetime_ns) = text.and_then(duration_ns) else {
            return time::parse_optional("expires", text);
        };
        Ok(Some(Timestamp(
            self.latest_now().0.saturating_add(lifetime_ns),
        )))
    }

    /// Returns the time that is `lifetime_ns` nanoseconds after the current known time.
    pub(crate) fn expiry_after(&self, lifetime_ns: i64) -> Timestamp {
        Timestamp(
            self.home
                .retention()
                .known_now()
                .0
                .saturating_add(lifetime_ns),
        )
    }
}
