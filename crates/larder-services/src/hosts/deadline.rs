//! Timeouts for calls to a host device.

use std::time::Duration;

/// The interval at which a waiting call checks for cancellation.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a device may be silent while calls are pending. A 1 MiB chunk takes 17 s at 500 kbit/s.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The silence timeout for a call that is queued behind an earlier pending call. It is shorter
/// because a project can only make a few calls at a time: queued calls to a silent device fail
/// quickly, which leaves just one call waiting for it. An average chunk takes 4 s at 500 kbit/s.
const QUEUED_SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The overall timeout of a call, enough for seven 1 MiB chunks at 500 kbit/s. The drive requests
/// the remaining chunks again if they are still needed.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Tracks how long a call has waited, and decides when it has timed out.
pub(super) struct CallDeadline {
    total: Duration,
    /// How long the device has gone without sending a chunk for any pending call.
    silence: Duration,
    /// The value of `Link::received` at the last check.
    received: u64,
}

impl CallDeadline {
    pub(super) fn new(received: u64) -> Self {
        Self {
            total: Duration::ZERO,
            silence: Duration::ZERO,
            received,
        }
    }

    /// Adds one [`POLL_INTERVAL`] to the waiting time, and returns true if the call has timed out.
    ///
    /// The device handles calls sequentially, so replies to other calls also reset the silence
    /// timeout. That timeout is shorter if `is_first` is false, which means that an earlier call is
    /// still pending. The overall timeout guards against a device that deliberately trickles data.
    pub(super) fn tick(&mut self, received: u64, is_first: bool) -> bool {
        self.total += POLL_INTERVAL;
        self.silence = if received == self.received {
            self.silence + POLL_INTERVAL
        } else {
            Duration::ZERO
        };
        self.received = received;
        let silence_timeout = if is_first {
            SILENCE_TIMEOUT
        } else {
            QUEUED_SILENCE_TIMEOUT
        };
        self.silence >= silence_timeout || self.total >= CALL_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_waits_for_slow_devices_but_not_forever() {
        // How long a call waits if the device sends a chunk at this interval.
        let time_until_timeout = |interval: Duration, is_first| {
            let mut deadline = CallDeadline::new(0);
            let mut waited = POLL_INTERVAL;
            while !deadline.tick((waited.as_millis() / interval.as_millis()) as u64, is_first) {
                waited += POLL_INTERVAL;
            }
            waited
        };
        let hour = Duration::from_secs(3600);
        assert_eq!(
            [true, false].map(|is_first| time_until_timeout(hour, is_first)),
            [SILENCE_TIMEOUT, QUEUED_SILENCE_TIMEOUT]
        );
        for (seconds, is_first) in [(17, true), (29, true), (4, false)] {
            assert_eq!(
                time_until_timeout(Duration::from_secs(seconds), is_first),
                CALL_TIMEOUT,
                "every {seconds} s"
            );
        }
    }
}
