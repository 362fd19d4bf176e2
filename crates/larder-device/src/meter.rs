//! The rate limits of a device, which cover all its projects. The limits form a tree. An explicitly
//! requested fetch also counts against the limit of its file, each file against the limit of its
//! direction (up or down), and both directions against the total limit.

use larder_bandwidth::accounts::{LimitPair, LimitTarget};
use larder_bandwidth::limiter::Limiter;
use larder_bandwidth::shaper::{LimitNode, StreamShare};
use larder_client::{Flow, RateLimiter, StreamLimiter};
use larder_core::{LineSample, ProjectNumber};
use larder_device_proto::WireLimits;
use larder_policy::{Direction, StreamClass, Tick};
use larder_system::clock::tick;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Assigns each call to the server to its node in the tree of rate limits.
pub struct BandwidthMeter {
    /// The device's limiter.
    pub limiter: Arc<Limiter>,
    /// The project that makes the calls, or [`ProjectNumber::HOME`] for calls outside the mounts.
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
            Flow::BackgroundUp => (file_limits.up.clone(), limiter.auto_limit().node().clone()),
            Flow::Down(_) => (file_limits.down.clone(), fetch_limits.down.clone()),
        };
        let share = StreamShare::new(fetch_limit.clone());
        Box::new(Stream {
            share,
            direction: match flow {
                Flow::Up | Flow::BackgroundUp => Direction::Up,
                Flow::Down(_) => Direction::Down,
            },
            limiter: limiter.clone(),
            max_burst_bytes: usize::MAX,
            download_project: matches!(flow, Flow::Down(Some(_))).then_some(*project),
            reading_since: None,
            turn: None,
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
    direction: Direction,
    limiter: Arc<Limiter>,
    max_burst_bytes: usize,
    /// The project, if the stream downloads a file's content.
    download_project: Option<ProjectNumber>,
    /// Since when the stream has served an application without waiting for a limit.
    reading_since: Option<Tick>,
    /// The stream's place among the downloads that yield to reads.
    turn: Option<u64>,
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
        class: StreamClass,
        wanted: usize,
    ) -> Poll<usize> {
        let mut wanted = wanted.min(self.max_burst_bytes);
        if class == StreamClass::Reader {
            self.share.switch_to(&self.read_limit);
            // If the read waits for a limit, the line has room, and nobody needs to yield.
            let since = self.reading_since.take();
            let allowed = ready!(self.share.poll_allowed(context, class, wanted));
            self.reading_since = Some(since.unwrap_or_else(tick));
            return Poll::Ready(allowed);
        }

        if let Some(project) = self.download_project {
            let priority = self.limiter.read_priority();
            let turn_bytes = ready!(priority.poll_turn(context, project, &mut self.turn, tick()));
            wanted = wanted.min(turn_bytes);
        }
        self.share.switch_to(&self.fetch_limit);
        self.share.poll_allowed(context, class, wanted)
    }

    fn observe_line(&mut self, sample: LineSample) {
        self.max_burst_bytes = self.limiter.auto_limit().steer(sample);
    }

    fn record_transferred(&mut self, bytes: usize) {
        self.share.record_transferred(bytes);
        self.limiter
            .record_transferred(self.direction, bytes as u64);
        self.turn = None;
        if let (Some(project), Some(since)) = (self.download_project, self.reading_since) {
            let priority = self.limiter.read_priority();
            priority.record_read(project, bytes, since, tick());
        }
    }
}
