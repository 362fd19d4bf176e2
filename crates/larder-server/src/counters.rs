//! Counts requests, connections and bytes of the HTTP server. `metrics` shows the numbers. `daemon::upkeep`
//! puts off hashing while clients transfer a lot.

use larder_core::DurationHistogram;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Methods with counters of their own. All others count as `other`.
const METHODS: [&str; 13] = [
    "GET", "HEAD", "OPTIONS", "POST", "PROPFIND", "PUT", "DELETE", "MKCOL", "COPY", "MOVE", "LOCK", "UNLOCK",
    "other",
];
/// The classes of statuses.
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// All counters of the HTTP server.
#[derive(Default)]
pub struct HttpCounts {
    /// Bytes received from clients, including HTTP headers and TLS.
    pub received_bytes: AtomicU64,
    /// Bytes sent to clients, counted in the same way.
    pub sent_bytes: AtomicU64,
    /// Connections that are open.
    pub connections: AtomicU64,
    /// Connections that were closed because there were too many.
    pub refused: AtomicU64,
    /// Requests without valid credentials.
    pub unauthorized: AtomicU64,
    /// Requests for files that waited because their sender had sent too many.
    pub delayed: AtomicU64,
    methods: [MethodCounts; METHODS.len()],
}

/// Counters of the requests with one method.
#[derive(Default)]
pub struct MethodCounts {
    /// Times until the head of the answer.
    pub durations: DurationHistogram,
    classes: [AtomicU64; CLASSES.len()],
}

impl HttpCounts {
    /// Counts a request that was answered with `status`. `took` is the time until the head of the answer.
    pub(crate) fn answered(&self, method: &str, status: u16, took: Duration) {
        let method = METHODS.iter().position(|known| *known == method).unwrap_or(METHODS.len() - 1);
        let class = usize::from(status / 100).clamp(1, CLASSES.len()) - 1;
        self.methods[method].classes[class].fetch_add(1, Ordering::Relaxed);
        self.methods[method].durations.record(took);
    }

    /// Returns how many bytes clients have sent and received together.
    pub fn moved_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed) + self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Returns each method with its counters.
    pub fn methods(&self) -> impl Iterator<Item = (&'static str, &MethodCounts)> {
        METHODS.into_iter().zip(&self.methods)
    }
}

impl MethodCounts {
    /// Returns the number of answers for each class of statuses, such as `2xx`.
    pub fn classes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CLASSES.into_iter().zip(self.classes.iter().map(|count| count.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_method_and_class() {
        let counts = HttpCounts::default();
        counts.answered("PUT", 201, Duration::from_millis(3));
        counts.answered("BREW", 501, Duration::from_secs(100));
        let answered =
            counts.methods().flat_map(|(method, of)| of.classes().map(move |class| (method, class)));
        let answered: Vec<_> = answered.filter(|(_, (_, count))| *count > 0).collect();
        assert_eq!(answered, [("PUT", ("2xx", 1)), ("other", ("5xx", 1))]);
    }
}
