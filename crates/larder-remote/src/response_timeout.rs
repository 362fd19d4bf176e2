//! Limits the time that a server has for a response. The time grows with each byte that arrives. Waiting for
//! a rate limit does not count, so callers do that outside `ResponseTimeout::wait`.

use std::time::Duration;
use tokio::time::Instant;

/// Timeout for the start of a response, and for each further piece of it.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The lowest average rate of a response after that time. Without it, a server that sends a byte now and then
/// would block a caller forever.
const SLOWEST_BYTES_S: u64 = 256;

/// How long a caller waits for chunks of a machine.
#[derive(Clone, Copy)]
pub(crate) struct ResponseLimits {
    /// Time limit for accepting a connection, and for the start of a response.
    pub(crate) answer_wait: Duration,
    /// The lowest average rate of a response after the first [`RESPONSE_TIMEOUT`].
    pub(crate) slowest_bytes_s: u64,
}

impl ResponseLimits {
    /// With a server, which has no substitute.
    pub(crate) const WITH_SERVER: Self =
        Self { answer_wait: RESPONSE_TIMEOUT, slowest_bytes_s: SLOWEST_BYTES_S };
    /// With a device in the same network, which accepts a connection within milliseconds. If a firewall
    /// ignores the request, the reader waits for the whole time. At the lowest rate, a chunk of 1 MiB takes
    /// 64 s: the server can send it sooner.
    pub(crate) const WITH_DEVICE: Self =
        Self { answer_wait: Duration::from_secs(2), slowest_bytes_s: 16 << 10 };
}

/// The time that a server has for the rest of a response.
pub(crate) struct ResponseTimeout {
    /// `None` for a long-lived stream.
    left: Option<Duration>,
    slowest_bytes_s: u64,
}

impl ResponseTimeout {
    /// Limits a response to `initial`, plus the time that its bytes earn.
    pub(crate) fn of_response(initial: Duration) -> Self {
        Self { left: Some(initial), slowest_bytes_s: SLOWEST_BYTES_S }
    }

    /// Limits a response with chunks.
    pub(crate) fn of_chunks(patience: ResponseLimits) -> Self {
        Self { left: Some(RESPONSE_TIMEOUT), slowest_bytes_s: patience.slowest_bytes_s }
    }

    /// Limits each piece of a stream, but not the whole.
    pub(crate) fn of_stream() -> Self {
        Self { left: None, slowest_bytes_s: SLOWEST_BYTES_S }
    }

    /// Waits for the next piece. Returns `None` if it takes too long.
    pub(crate) async fn wait<T>(&mut self, piece: impl Future<Output = T>) -> Option<T> {
        let asked = Instant::now();
        let limit = self.left.unwrap_or(RESPONSE_TIMEOUT).min(RESPONSE_TIMEOUT);
        let piece = tokio::time::timeout(limit, piece).await.ok()?;
        self.spent(asked.elapsed());
        Some(piece)
    }

    fn spent(&mut self, time: Duration) {
        self.left = self.left.map(|left| left.saturating_sub(time));
    }

    /// Adds the time that the server has earned with a piece of this length.
    pub(crate) fn earned(&mut self, bytes: usize) {
        let earned = Duration::from_millis(bytes as u64 * 1000 / self.slowest_bytes_s);
        self.left = self.left.map(|left| left + earned);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many seconds a sender may take that sends `bytes_s` bytes a second; `None` for ten minutes
    /// and more.
    fn patience_s(mut timeout: ResponseTimeout, bytes_s: usize) -> Option<u32> {
        (1..600).find(|_| {
            timeout.spent(Duration::from_secs(1));
            let is_over = timeout.left == Some(Duration::ZERO);
            timeout.earned(bytes_s);
            is_over
        })
    }

    #[test]
    fn a_device_that_drips_is_given_up_sooner_than_a_server() {
        let server = |bytes_s| patience_s(ResponseTimeout::of_response(RESPONSE_TIMEOUT), bytes_s);
        let device = |bytes_s| patience_s(ResponseTimeout::of_chunks(ResponseLimits::WITH_DEVICE), bytes_s);
        assert_eq!([server(1), device(1)], [Some(21), Some(20)]);
        assert_eq!([server(300), device(300)], [None, Some(21)]);
        assert_eq!([server(64 << 10), device(64 << 10)], [None; 2]);
    }
}
