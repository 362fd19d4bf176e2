//! Counts the HTTP server's requests, connections and bytes. `metrics` exports the numbers, and
//! `daemon::upkeep` uses them to postpone hashing while traffic is heavy.

use larder_core::DurationHistogram;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Methods with counters of their own. All others count as `other`.
const METHODS: [&str; 13] = [
    "GET", "HEAD", "OPTIONS", "POST", "PROPFIND", "PUT", "DELETE", "MKCOL", "COPY", "MOVE", "LOCK",
    "UNLOCK", "other",
];
/// The status code classes.
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// All counters of the HTTP server.
#[derive(Default)]
pub struct HttpCounters {
    /// Bytes received from clients, including HTTP headers and TLS.
    pub received_bytes: AtomicU64,
    /// Bytes sent to clients, counted in the same way.
    pub sent_bytes: AtomicU64,
    /// Connections that are open.
    pub connections: AtomicU64,
    /// Connections that were closed because there were too many.
    pub rejected_connections: AtomicU64,
    /// Requests without valid credentials.
    pub unauthorized_requests: AtomicU64,
    /// File requests that were delayed by rate limiting.
    pub delayed_requests: AtomicU64,
    methods: [MethodCounters; METHODS.len()],
}

/// Counters of the requests with one method.
#[derive(Default)]
pub struct MethodCounters {
    /// The time until the response headers were ready.
    pub durations: DurationHistogram,
    classes: [AtomicU64; CLASSES.len()],
}

impl HttpCounters {
    /// Records a response with `status`. `elapsed` is the time until its headers were ready.
    pub(crate) fn record_response(&self, method: &str, status: u16, elapsed: Duration) {
        let other = METHODS.len() - 1;
        let method = METHODS
            .iter()
            .position(|known| *known == method)
            .unwrap_or(other);
        let class = usize::from(status / 100).clamp(1, CLASSES.len()) - 1;
        self.methods[method].classes[class].fetch_add(1, Ordering::Relaxed);
        self.methods[method].durations.record(elapsed);
    }

    /// Returns how many bytes clients have sent and received together.
    pub fn transferred_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed) + self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Returns each method with its counters.
    pub fn methods(&self) -> impl Iterator<Item = (&'static str, &MethodCounters)> {
        METHODS.into_iter().zip(&self.methods)
    }
}

impl MethodCounters {
    /// Returns the number of responses in each status class, such as `2xx`.
    pub fn classes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CLASSES.into_iter().zip(
            self.classes
                .iter()
                .map(|count| count.load(Ordering::Relaxed)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_method_and_class() {
        let counts = HttpCounters::default();
        counts.record_response("PUT", 201, Duration::from_millis(3));
        counts.record_response("BREW", 501, Duration::from_secs(100));
        let responses = counts
            .methods()
            .flat_map(|(method, counters)| counters.classes().map(move |class| (method, class)));
        let responses: Vec<_> = responses.filter(|(_, (_, count))| *count > 0).collect();
        assert_eq!(responses, [("PUT", ("2xx", 1)), ("other", ("5xx", 1))]);
    }
}
