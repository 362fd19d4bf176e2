//! Polls for the next request after a reply, because waking an idle core can cost more than
//! handling a request.
//!
//! On one virtual machine, polling reduced a minimal server's time per request from over 59 µs to
//! under 20 µs. With busy cores, however, polling without yielding was up to twice as slow.

use larder_drive::Clock;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec};
use std::os::fd::OwnedFd;
use std::time::Duration;

/// How long a thread polls before it goes to sleep.
const POLL_WINDOW: Duration = Duration::from_micros(100);
/// Only poll if the previous reply was less than this long ago. With longer gaps between requests,
/// the cost of a wakeup is negligible.
const MAX_REPLY_GAP: Duration = Duration::from_millis(1);
/// A poll that takes this long has lost its core to another thread for a time slice.
const BUSY_THRESHOLD: Duration = Duration::from_millis(1);
/// Polling then pauses for this many times as long as the poll took, so such polls take about 2% of
/// the time.
const PAUSE_FACTOR: u32 = 50;
/// The longest pause. A poll can take hours if the machine is suspended.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Keeps one thread awake between the requests of a burst, as long as a core is free.
pub(crate) struct Poller {
    connection: OwnedFd,
    clock: Clock,
    /// Locked by the thread that is polling.
    state: Mutex<PollState>,
}

/// Decides when to poll. All times are uptimes.
#[derive(Default)]
struct PollState {
    /// A reply before this time belongs to the same burst as the previous reply.
    burst_until: Duration,
    paused_until: Duration,
}

impl Poller {
    /// Returns `None` if the process is limited to one core, or has run out of file descriptors.
    pub(crate) fn new(connection: &OwnedFd) -> Option<Self> {
        if std::thread::available_parallelism().ok()?.get() == 1 {
            return None;
        }
        // Use the system clock. Tests may freeze the drive's clock, and polling would never stop.
        Some(Self {
            connection: connection.try_clone().ok()?,
            clock: Clock::system(),
            state: Mutex::default(),
        })
    }

    /// Returns when a request is ready, or when the thread should wait in read(2) instead.
    pub(crate) fn poll(&self) {
        let Some(mut state) = self.state.try_lock() else {
            return;
        };
        state.poll(&self.clock, || {
            let mut connection = [PollFd::new(&self.connection, PollFlags::IN)];
            let zero_timeout = Timespec::default();
            // Errors are left for read(2) to report.
            let is_ready = rustix::event::poll(&mut connection, Some(&zero_timeout)) != Ok(0);
            if !is_ready {
                // The application may be waiting for this very core.
                std::thread::yield_now();
            }
            is_ready
        });
    }
}

impl PollState {
    fn poll(&mut self, clock: &Clock, mut is_ready: impl FnMut() -> bool) {
        let started = clock.monotonic();
        let is_burst = started < self.burst_until;
        self.burst_until = started + MAX_REPLY_GAP;
        if !is_burst || started < self.paused_until {
            return;
        }
        let mut elapsed = Duration::ZERO;
        while elapsed < POLL_WINDOW && !is_ready() {
            elapsed = clock.monotonic().saturating_sub(started);
        }
        if elapsed >= BUSY_THRESHOLD {
            self.paused_until = started + elapsed + MAX_PAUSE.min(elapsed * PAUSE_FACTOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Timestamp;

    /// Simulates a series of replies, and returns how often the connection was checked after each.
    /// A reply is given as the microseconds before it, the microseconds per check, and the check
    /// that finds a request.
    fn checks<const N: usize>(replies: [(i64, i64, Option<u32>); N]) -> [u32; N] {
        let clock = Clock::manual(Timestamp(0));
        let mut state = PollState::default();
        replies.map(|(gap_us, check_us, ready_at)| {
            clock.advance(gap_us * 1000);
            let mut checks = 0;
            state.poll(&clock, || {
                clock.advance(check_us * 1000);
                checks += 1;
                ready_at == Some(checks)
            });
            checks
        })
    }

    #[test]
    fn polling_stops_at_a_request_or_after_the_window() {
        assert_eq!(
            checks([(0, 10, None), (20, 10, Some(3)), (20, 10, None)]),
            [0, 3, 10]
        );
    }

    #[test]
    fn occasional_requests_cause_no_polling() {
        assert_eq!(checks([(1000, 10, None); 3]), [0; 3]);
    }

    #[test]
    fn polling_pauses_after_losing_the_core() {
        for (lost_us, pause_us) in [(3000, 150_000), (3_600_000_000, 1_000_000)] {
            let after = |gap_us| (gap_us, 10, None);
            let replies = [
                after(0),
                (20, lost_us, None),
                after(pause_us - 2),
                after(1),
                after(1),
            ];
            assert_eq!(checks(replies), [0, 1, 0, 0, 10]);
        }
    }
}
