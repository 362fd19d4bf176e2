//! The rate limits of a device, which cover all its projects. The limits form a tree. An explicitly
//! requested fetch also counts against the limit of its file, each file against the limit of its
//! direction (up or down), and both directions against the total limit.

use larder_bandwidth::accounts::{LimitPair, LimitTarget};
use larder_bandwidth::limiter::Limiter;
use larder_bandwidth::shaper::{LimitNode, StreamShare};
use larder_client::{Flow, RateLimiter, StreamLimiter};
use larder_core::ProjectNumber;
use larder_device_proto::WireLimits;
use larder_policy::StreamClass;
use larder_policy::auto_rate::LineSample;
use std::sync::Arc;
use std::task::{Context, Poll};

/// A steered upload is sent in this many pieces per second, because each piece adds to the queue.
const BURSTS_PER_S: u64 = 100;
/// Two full packets, which the receiver acknowledges without delay. Source: RFC 5681 § 4.2.
const MIN_BURST_BYTES: u64 = 3000;

/// Assigns each call to the server to its node in the tree of rate limits.
pub struct BandwidthMeter {
    /// The device's limiter.
    pub limiter: Arc<Limiter>,
    /// The project that makes the calls.
    pub project: ProjectNumber,
}

impl RateLimiter for BandwidthMeter {
    fn stream(&self, flow: Flow) -> Box<dyn StreamLimiter> {
        let Self { limiter, project } = self;
        let (file_limits, fetch_limits) = match flow {
            Flow::Up | Flow::BackgroundUp | Flow::Down(None) => {
                (limiter.root().clone(), limiter.root().clone())
            }
            // All calls for a file share its limit, so that files share bandwidth evenly.
            Flow::Down(Some(id)) => {
                let file = (project.0, id.0);
                let accounts = limiter.accounts();
                accounts.nested_limits(LimitTarget::File(file), LimitTarget::Fetch(file))
            }
        };

        let (read_limit, fetch_limit) = match flow {
            Flow::Up => (file_limits.up.clone(), fetch_limits.up.clone()),
            Flow::BackgroundUp => (file_limits.up.clone(), limiter.background_up().clone()),
            Flow::Down(_) => (file_limits.down.clone(), fetch_limits.down.clone()),
        };
        let share = StreamShare::new(fetch_limit.clone());
        Box::new(Stream {
            share,
            limiter: limiter.clone(),
            max_burst_bytes: usize::MAX,
            read_limit,
            fetch_limit,
            _accounts: [file_limits, fetch_limits],
        })
    }

    fn apply_server_limits(&self, limits: WireLimits) -> bool {
        self.limiter.set_server_limits(limits);
        true
    }
}

/// Rate-limits the bytes of one call.
struct Stream {
    share: StreamShare,
    limiter: Arc<Limiter>,
    max_burst_bytes: usize,
    /// The limit for data that an application is waiting for, which is exempt from the fetch's own
    /// limit.
    read_limit: Arc<LimitNode>,
    fetch_limit: Arc<LimitNode>,
    /// Keeps the accounts alive, so that other calls for the file share them.
    _accounts: [Arc<LimitPair>; 2],
}

impl StreamLimiter for Stream {
    fn poll_allowed(
        &mut self,
        context: &mut Context<'_>,
        urgent: bool,
        wanted: usize,
    ) -> Poll<usize> {
        let (node, class) = if urgent {
            (&self.read_limit, StreamClass::Reader)
        } else {
            (&self.fetch_limit, StreamClass::Bulk)
        };
        self.share.switch_to(node);
        self.share
            .poll_allowed(context, class, wanted.min(self.max_burst_bytes))
    }

    fn observe_line(&mut self, sample: LineSample) {
        self.max_burst_bytes = match self.limiter.steer_background_up(sample) {
            Some(rate) => (rate.bytes_per_s() / BURSTS_PER_S).max(MIN_BURST_BYTES) as usize,
            None => usize::MAX,
        };
    }

    fn record_transferred(&mut self, bytes: usize) {
        self.share.record_transferred(bytes);
    }
}
