//! Backoff after a server or network failure. It delays all requests, because they would fail the
//! same way.

use super::class::Class;
use super::messages::RequestId;
use crate::Tick;
use crate::retry::{self, Retry};
use std::time::Duration;

/// The backoff state, with a shorter backoff for requests that an application is waiting for.
pub(super) struct ServerBackoff {
    bulk: Retry,
    urgent: Retry,
    bulk_until: Tick,
    urgent_until: Tick,
    /// When the server's `Retry-After` expires. Neither a success nor a higher urgency shortens it.
    retry_after_until: Tick,
    /// The first request that started after the last counted failure. Failures of earlier requests
    /// are not counted again.
    first_uncounted: RequestId,
}

/// A request that failed because of the server or the network.
pub(super) struct FailedRequest {
    pub(super) id: RequestId,
    /// The id that the next request to start will get.
    pub(super) next_id: RequestId,
    /// The delay from the server's `Retry-After` header, if any.
    pub(super) retry_after: Option<Duration>,
}

impl ServerBackoff {
    pub(super) fn new() -> Self {
        Self {
            bulk: Retry::new(retry::MAX_DELAY),
            urgent: Retry::new(retry::MAX_URGENT_DELAY),
            bulk_until: Tick(0),
            urgent_until: Tick(0),
            retry_after_until: Tick(0),
            first_uncounted: RequestId(0),
        }
    }

    /// Records a failure and returns true if it was counted. Requests that were in flight together,
    /// for example when a connection is lost, count as one failure.
    pub(super) fn record_failure(&mut self, failed: FailedRequest, now: Tick, jitter: u32) -> bool {
        let FailedRequest {
            id,
            next_id,
            retry_after,
        } = failed;
        let requested_delay = retry_after.unwrap_or_default().min(retry::MAX_RETRY_AFTER);
        self.retry_after_until = self.retry_after_until.max(now.after(requested_delay));
        if id < self.first_uncounted {
            return false;
        }
        self.first_uncounted = next_id;
        let bulk_retry_at = self.bulk.failed(now, retry_after, jitter);
        let urgent_retry_at = self.urgent.failed(now, retry_after, jitter);
        self.bulk_until = self.bulk_until.max(bulk_retry_at);
        self.urgent_until = self.urgent_until.max(urgent_retry_at);
        true
    }

    /// Resets the backoff after a successful request, or when the network is back.
    pub(super) fn reset(&mut self) {
        self.bulk.succeeded();
        self.urgent.succeeded();
        self.bulk_until = Tick(0);
        self.urgent_until = Tick(0);
    }

    /// Returns when requests of `class` may start again.
    pub(super) fn resumes_at(&self, class: Class) -> Tick {
        self.retry_after_until.max(if class == Class::READER {
            self.urgent_until
        } else {
            self.bulk_until
        })
    }
}
