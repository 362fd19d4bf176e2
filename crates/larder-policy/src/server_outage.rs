//! A circuit breaker that limits how long reads wait for an unresponsive server.
//!
//! A read that times out is rarely alone: the kernel retries a failed read-ahead page by page, and
//! applications read one file after another. If each read waited for its full timeout, an
//! application would block for minutes. Later reads therefore fail immediately until data arrives
//! again. Every few seconds, one read waits for a fresh request, because the pending requests may
//! have been lost along with the network.

use crate::Tick;
use std::time::Duration;

/// Timeout for the response to a fresh request. Connection setup and TLS take three round trips,
/// each up to 0.6 s over a satellite link.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between fresh requests.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a read may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadWait {
    /// Wait until the read's own deadline.
    Full,
    /// Wait until this tick for the response to a request that was already sent.
    Until(Tick),
    /// Resend all requests, and then wait until this tick.
    ResendAndWait(Tick),
    /// Fail immediately.
    FailFast,
}

/// Tracks whether the server is unresponsive.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerOutage {
    /// The last value of the counter that increases whenever data arrives.
    received: u64,
    /// When data last arrived.
    silent_since: Tick,
    /// When data last arrived, or when the server became unreachable, whichever is later.
    unreachable_since: Tick,
    outage: Option<Outage>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    wait_until: Tick,
    next_probe_at: Tick,
}

impl ServerOutage {
    /// Clears the outage if `received` has changed since the last call. `received` is a counter
    /// that increases whenever data arrives. Call this before any other method.
    pub fn update(&mut self, now: Tick, received: u64) -> &mut Self {
        if self.received != received {
            *self = Self {
                received,
                silent_since: now,
                unreachable_since: now,
                outage: None,
            };
        }
        self
    }

    /// Records that a read timed out. An outage starts if nothing has been received for the given
    /// duration.
    pub fn record_timeout(&mut self, now: Tick, max_silence: Duration) {
        if now.since(self.silent_since) >= max_silence {
            self.start(now, now);
        }
    }

    /// Records that the server is unreachable. `is_first` marks the first failure in a series. The
    /// server may just be restarting, so an outage starts only once the failures have lasted for
    /// the given duration.
    pub fn record_unreachable(&mut self, now: Tick, is_first: bool, max_silence: Duration) {
        if is_first {
            self.unreachable_since = now;
        }
        if now.since(self.unreachable_since) >= max_silence {
            self.start(now, now);
        }
    }

    /// Records that the server has stopped responding on a connection that stayed open, which
    /// starts an outage. Returns how long waiting reads still get to show that data is arriving.
    pub fn record_unresponsive(&mut self, now: Tick) -> Tick {
        let wait_until = now.after(PROBE_TIMEOUT);
        self.start(now, wait_until);
        wait_until
    }

    fn start(&mut self, now: Tick, wait_until: Tick) {
        self.outage.get_or_insert(Outage {
            wait_until,
            next_probe_at: now.after(PROBE_INTERVAL),
        });
    }

    /// Returns true during an outage.
    pub fn is_active(&self) -> bool {
        self.outage.is_some()
    }

    /// Returns how long a read that begins `now` may wait. `has_request_in_flight` is true if a
    /// request is in flight.
    pub fn read_wait(&mut self, now: Tick, has_request_in_flight: bool) -> ReadWait {
        let Some(outage) = &mut self.outage else {
            return ReadWait::Full;
        };
        if !has_request_in_flight || now >= outage.next_probe_at {
            outage.wait_until = now.after(PROBE_TIMEOUT);
            outage.next_probe_at = now.after(PROBE_INTERVAL);
            return ReadWait::ResendAndWait(outage.wait_until);
        }
        if now < outage.wait_until {
            ReadWait::Until(outage.wait_until)
        } else {
            ReadWait::FailFast
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Tick {
        Tick(0).after(Duration::from_secs(seconds))
    }

    #[test]
    fn reads_fail_fast_until_data_arrives() {
        let mut outage = ServerOutage::default();
        let max_silence = Duration::from_secs(15);
        assert_eq!(
            outage.update(at(20), 3).read_wait(at(20), true),
            ReadWait::Full
        );
        outage.record_timeout(at(30), max_silence);
        assert!(!outage.is_active(), "something was received 10 s ago");
        outage.record_timeout(at(35), max_silence);
        assert_eq!(
            outage.update(at(36), 3).read_wait(at(36), true),
            ReadWait::FailFast
        );
        assert_eq!(
            outage.update(at(37), 4).read_wait(at(37), true),
            ReadWait::Full
        );
    }

    #[test]
    fn first_read_while_offline_waits_only_briefly() {
        let mut outage = ServerOutage::default();
        let max_silence = Duration::from_secs(30);
        outage
            .update(at(5), 1)
            .record_unreachable(at(3600), true, max_silence);
        assert_eq!(
            outage.read_wait(at(3601), false),
            ReadWait::Full,
            "the server may just be restarting"
        );
        outage.record_unreachable(at(3630), false, max_silence);
        assert_eq!(
            outage.read_wait(at(3640), false),
            ReadWait::ResendAndWait(at(3642))
        );
        assert_eq!(
            outage.update(at(3650), 2).read_wait(at(3650), false),
            ReadWait::Full
        );
    }

    #[test]
    fn a_lost_connection_does_not_make_the_silence_shorter() {
        let mut outage = ServerOutage::default();
        outage.update(at(0), 1);
        outage.record_unreachable(at(20), true, Duration::from_secs(30));
        outage.record_timeout(at(30), Duration::from_secs(15));
        assert_eq!(outage.read_wait(at(30), true), ReadWait::FailFast);
    }

    #[test]
    fn an_unresponsive_server_starts_an_outage_at_once() {
        let mut outage = ServerOutage::default();
        assert_eq!(outage.update(at(20), 1).record_unresponsive(at(20)), at(22));
        assert_eq!(outage.read_wait(at(21), true), ReadWait::Until(at(22)));
        assert_eq!(outage.read_wait(at(22), true), ReadWait::FailFast);
        assert!(!outage.update(at(23), 2).is_active());
    }

    #[test]
    fn requests_are_resent_every_few_seconds() {
        let mut outage = ServerOutage::default();
        outage.record_timeout(at(10), Duration::from_secs(10));
        assert_eq!(outage.read_wait(at(14), true), ReadWait::FailFast);
        assert_eq!(
            outage.read_wait(at(15), true),
            ReadWait::ResendAndWait(at(17))
        );
        assert_eq!(
            outage.read_wait(at(15), true),
            ReadWait::Until(at(17)),
            "one request is enough"
        );
        assert_eq!(outage.read_wait(at(17), true), ReadWait::FailFast);
        // A refused connection fails the request immediately, so the next read can try again.
        assert_eq!(
            outage.read_wait(at(18), false),
            ReadWait::ResendAndWait(at(20))
        );
    }
}
