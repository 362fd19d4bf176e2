//! Response timeouts. The time allowed grows with each byte received. Time spent waiting for a rate
//! limit must not count, so callers do that outside `ResponseTimeout::wait`.

use std::time::Duration;
use tokio::time::Instant;

/// The timeout for the start of a response, and for each subsequent read.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The minimum average rate of a response after the initial timeout. Without it, a server that
/// trickles bytes could block a caller forever.
const MIN_BYTES_PER_S: u64 = 256;

/// The timeouts for fetching chunks from a server or peer.
#[derive(Clone, Copy)]
pub(crate) struct ResponseLimits {
    /// The timeout for connecting, and for the start of a response.
    pub(crate) response_timeout: Duration,
    /// The lowest average rate of a response after the first [`RESPONSE_TIMEOUT`].
    pub(crate) min_bytes_per_s: u64,
}

impl ResponseLimits {
    /// The limits for a server, for which there is no fallback.
    pub(crate) const SERVER: Self = Self {
        response_timeout: RESPONSE_TIMEOUT,
        min_bytes_per_s: MIN_BYTES_PER_S,
    };
    /// The limits for a peer on the same network, which accepts a connection within milliseconds.
    /// The timeout is short because the reader waits for all of it if a firewall drops the request.
    /// At the minimum rate, a 1 MiB chunk takes 64 s, and the server could send it faster.
    pub(crate) const PEER: Self = Self {
        response_timeout: Duration::from_secs(2),
        min_bytes_per_s: 16 << 10,
    };
}

/// The remaining time budget of a response.
pub(crate) struct ResponseTimeout {
    /// `None` for a long-lived stream.
    remaining: Option<Duration>,
    min_bytes_per_s: u64,
}

impl ResponseTimeout {
    /// Allows `initial`, plus additional time for each byte received.
    pub(crate) fn for_response(initial: Duration) -> Self {
        Self {
            remaining: Some(initial),
            min_bytes_per_s: MIN_BYTES_PER_S,
        }
    }

    /// Returns the timeout for a response that carries chunks.
    pub(crate) fn for_chunks(limits: ResponseLimits) -> Self {
        Self {
            remaining: Some(RESPONSE_TIMEOUT),
            min_bytes_per_s: limits.min_bytes_per_s,
        }
    }

    /// Returns a timeout that applies to each read of a stream, but not to the stream as a whole.
    pub(crate) fn for_stream() -> Self {
        Self {
            remaining: None,
            min_bytes_per_s: MIN_BYTES_PER_S,
        }
    }

    /// Waits for the next read. Returns `None` on timeout.
    pub(crate) async fn wait<T>(&mut self, read: impl Future<Output = T>) -> Option<T> {
        let start = Instant::now();
        let limit = self
            .remaining
            .unwrap_or(RESPONSE_TIMEOUT)
            .min(RESPONSE_TIMEOUT);
        let read = tokio::time::timeout(limit, read).await.ok()?;
        self.spend(start.elapsed());
        Some(read)
    }

    fn spend(&mut self, time: Duration) {
        self.remaining = self
            .remaining
            .map(|remaining| remaining.saturating_sub(time));
    }

    /// Extends the budget after receiving `bytes` bytes.
    pub(crate) fn credit(&mut self, bytes: usize) {
        let credit = Duration::from_millis(bytes as u64 * 1000 / self.min_bytes_per_s);
        self.remaining = self.remaining.map(|remaining| remaining + credit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds until a sender of `bytes_per_s` bytes per second times out, or `None` if
    /// it lasts ten minutes.
    fn timeout_s(mut timeout: ResponseTimeout, bytes_per_s: usize) -> Option<u32> {
        (1..600).find(|_| {
            timeout.spend(Duration::from_secs(1));
            let is_over = timeout.remaining == Some(Duration::ZERO);
            timeout.credit(bytes_per_s);
            is_over
        })
    }

    #[test]
    fn trickling_peer_times_out_sooner_than_a_server() {
        let server =
            |bytes_per_s| timeout_s(ResponseTimeout::for_response(RESPONSE_TIMEOUT), bytes_per_s);
        let peer = |bytes_per_s| {
            timeout_s(
                ResponseTimeout::for_chunks(ResponseLimits::PEER),
                bytes_per_s,
            )
        };
        assert_eq!([server(1), peer(1)], [Some(21), Some(20)]);
        assert_eq!([server(300), peer(300)], [None, Some(21)]);
        assert_eq!([server(64 << 10), peer(64 << 10)], [None; 2]);
    }
}
