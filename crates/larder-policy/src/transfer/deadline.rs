//! Decides how long a transfer keeps retrying after losing the server. Used by `larder copy`. Reads
//! in a mount use `server_outage` instead.

use crate::retry::MAX_SYNC_DELAY;
use crate::{Retry, Tick};
use std::time::Duration;

/// How long a started transfer may go without progress.
const MAX_STALL: Duration = Duration::from_secs(600);

/// The retry deadline of one transfer.
///
/// A transfer that has not started yet fails immediately, because the user is still watching and
/// the URL may be wrong. Once started, a transfer keeps retrying for ten minutes.
#[derive(Clone, Debug)]
pub struct RetryDeadline {
    retry: Retry,
    /// When the server became unreachable, if there has been no progress since.
    lost_at: Option<Tick>,
    has_started: bool,
    retry_forever: bool,
}

impl RetryDeadline {
    /// Creates the state for a transfer that has not started. If `retry_forever` is set, the
    /// transfer retries forever.
    pub fn new(retry_forever: bool) -> Self {
        Self {
            retry: Retry::new(MAX_SYNC_DELAY),
            lost_at: None,
            has_started: false,
            retry_forever,
        }
    }

    /// Records that the server responded or that data was transferred.
    pub fn record_progress(&mut self) {
        self.retry.succeeded();
        self.lost_at = None;
        self.has_started = true;
    }

    /// Records a failure. Returns when to retry, or `None` if the transfer should fail. See
    /// [`Retry::failed`] for `retry_after` and `jitter`.
    pub fn record_failure(
        &mut self,
        now: Tick,
        retry_after: Option<Duration>,
        jitter: u32,
    ) -> Option<Tick> {
        let lost_at = *self.lost_at.get_or_insert(now);
        let may_wait = self.retry_forever || (self.has_started && now.since(lost_at) <= MAX_STALL);
        if !may_wait {
            return None;
        }
        Some(self.retry.failed(now, retry_after, jitter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Tick = Tick(0);

    #[test]
    fn only_started_transfers_retry() {
        let mut deadline = RetryDeadline::new(false);
        assert_eq!(deadline.record_failure(START, None, 0), None);
        deadline.record_progress();
        assert_eq!(deadline.record_failure(START, None, 0), Some(START));
        assert_eq!(
            RetryDeadline::new(true).record_failure(START, None, 0),
            Some(START)
        );
    }

    #[test]
    fn deadline_starts_when_the_server_is_lost() {
        let mut deadline = RetryDeadline::new(false);
        deadline.record_progress();
        let mut now = START.after(2 * MAX_STALL);
        for has_given_up in [false, false, true] {
            assert_eq!(
                deadline.record_failure(now, None, 0).is_none(),
                has_given_up
            );
            now = now.after(MAX_STALL * 2 / 3);
        }
        deadline.record_progress();
        assert!(deadline.record_failure(now, None, 0).is_some());
    }
}
