//! Keeps the connection over which the server introduces peers, and asks for chunks of the cache.

use crate::holder::HolderSession;
use crate::origin::HttpOrigin;
use bytes::Bytes;
use larder_core::{ChunkId, ErrorKind, Result};
use larder_drive::{Stoppable, Worker};
use larder_policy::Retry;
use larder_protocol::{Cancel, WireHolderState, WirePeers};
use larder_sync::GivenChunks;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest pause between two attempts. Without the connection, this device does not learn who loses
/// access.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// The pause after the server has refused the connection, as one of an earlier release does.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// The interval at which the cache is checked for changes.
const CACHE_CHECK: Duration = Duration::from_secs(1);
/// The list of chunks is made again for the server after this many times its duration: in 2 % of the time.
const LIST_REST: u32 = 50;
/// The rate that summaries may take on the line to the server, in bytes a second: the longest one is sent
/// once a minute.
const SUMMARY_BYTES_S: u64 = 4 << 10;

/// Keeps the peers of an [`HttpOrigin`] current, until it is dropped.
pub struct PeerSocket(Worker<SocketTask>);

struct SocketTask {
    origin: Arc<HttpOrigin>,
    given: Option<Arc<GivenChunks>>,
    jitter: fn() -> u32,
    stop: Cancel,
}

impl PeerSocket {
    /// Lets `origin` fetch chunks from peers, too. The server can ask for those that are `given`.
    pub fn start(
        origin: &Arc<HttpOrigin>,
        given: Option<Arc<GivenChunks>>,
        jitter: fn() -> u32,
    ) -> Result<Self> {
        origin.peers().expect_list();
        let task = Arc::new(SocketTask { origin: origin.clone(), given, jitter, stop: Cancel::new() });
        Worker::spawn("larder-peers", &task, SocketTask::run).map(Self)
    }

    /// Closes the connection.
    pub fn end(&self) {
        self.0.end();
    }
}

impl Stoppable for SocketTask {
    fn stop(&self) {
        self.stop.cancel();
    }
}

impl SocketTask {
    fn run(&self) {
        let _span = tracing::debug_span!("serve").entered();
        self.origin.connection().runtime().block_on(async {
            tokio::select! {
                () = self.stop.cancelled() => {}
                never = self.stay_connected() => match never {},
            }
        });
    }

    async fn stay_connected(&self) -> Infallible {
        let mut retry = Retry::new(RETRY_MAX);
        let connection = self.origin.connection();
        let peers = self.origin.peers();
        loop {
            let began = Instant::now();
            let served = connection.unless_ended(self.serve()).await;
            if began.elapsed() > RETRY_MAX {
                retry.succeeded();
            }
            let mut pause = retry.next_delay((self.jitter)());
            if let Err(error) = served {
                tracing::debug!(%error, "connection for peers lost");
                pause = pause.max(error.retry_after().unwrap_or_default().min(REFUSED_PAUSE));
                if matches!(error.kind(), ErrorKind::Denied | ErrorKind::NotFound | ErrorKind::Unsupported) {
                    // This device has lost access, the server introduces none, or a proxy has no WebSockets.
                    peers.adopt(connection, Vec::new());
                    pause = if retry.failures() > 1 { REFUSED_PAUSE } else { pause };
                }
            }
            peers.disconnect();
            tokio::time::sleep(pause).await;
        }
    }

    /// Serves one connection.
    async fn serve(&self) -> Result<()> {
        let peers = self.origin.peers();
        let given = self.given.as_deref();
        let mut reported = None;
        let session = HolderSession {
            origin: &self.origin,
            path: "/peers",
            find: &mut |file, id: &ChunkId, into| given.iter().for_each(|given| given.find(file, id, into)),
            pause: &|| given.and_then(GivenChunks::pause),
            add_news: &mut |state| {
                state.neighbourhood = peers.take_unreported();
                self.add_summary(state, &mut reported);
            },
            // Another text is from a later release.
            received: &|text| match serde_json::from_str::<WirePeers>(text) {
                Ok(list) => peers.adopt(self.origin.connection(), list.peers),
                Err(_) => peers.renew(false),
            },
            wake: &peers.wake,
        };
        tokio::select! {
            served = session.run() => served,
            never = self.keep_listing() => match never {},
        }
    }

    /// Adds the summary if the server has another one: `reported`, with the earliest time of the next.
    fn add_summary(&self, state: &mut WireHolderState, reported: &mut Option<(Bytes, Instant)>) {
        let Some(summary) = self.given.as_ref().and_then(|given| given.summary()) else { return };
        let now = Instant::now();
        if !state.paused && reported.as_ref().is_none_or(|(last, next)| now >= *next && *last != summary) {
            state.set_summary(&summary);
            let rest = Duration::from_secs(summary.len() as u64 / SUMMARY_BYTES_S);
            *reported = Some((summary, now + rest));
        }
    }

    /// Lists the chunks of the cache after changes. That can take seconds, in which lists of peers have to
    /// arrive.
    async fn keep_listing(&self) -> Infallible {
        let Some(given) = &self.given else { return std::future::pending().await };
        loop {
            if given.is_due(LIST_REST) {
                let given = given.clone();
                // After a panic, the last list stays.
                let _ = tokio::task::spawn_blocking(move || given.refresh()).await;
                self.origin.peers().wake.notify_one();
            }
            tokio::time::sleep(CACHE_CHECK).await;
        }
    }
}
