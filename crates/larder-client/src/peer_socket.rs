//! Maintains the connection over which the server sends this device its list of peers, and requests
//! cached chunks from it.

use crate::host::HostSession;
use crate::origin::HttpOrigin;
use bytes::Bytes;
use larder_core::{ChunkId, ErrorKind, Result};
use larder_device_proto::{Cancel, WireHostState, WirePeers};
use larder_drive::{Stoppable, Worker};
use larder_policy::Retry;
use larder_store::workers;
use larder_sync::ServedChunks;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum reconnect delay. It is short because, while disconnected, this device does not learn
/// which peers lose access.
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(5);
/// The reconnect delay after the server has rejected the connection.
const REJECTED_DELAY: Duration = Duration::from_secs(60);
/// The interval at which the cache is checked for changes.
const CACHE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After listing the cached chunks for the server, wait this many times as long as the listing took
/// before listing again. This limits listing to 2% of the time.
const RELIST_IDLE_FACTOR: u32 = 50;
/// The bandwidth budget for sending Bloom filters to the server, in bytes per second. It allows the
/// largest filter once a minute.
const FILTER_BYTES_PER_S: u64 = 4 << 10;

/// Keeps the peer list of an [`HttpOrigin`] up to date until it is dropped.
pub struct PeerSocket(Worker<SocketTask>);

struct SocketTask {
    origin: Arc<HttpOrigin>,
    served_chunks: Option<Arc<ServedChunks>>,
    jitter: fn() -> u32,
    stop: Cancel,
}

impl PeerSocket {
    /// Lets `origin` also fetch chunks from peers. The server can request the chunks in
    /// `served_chunks`.
    pub fn start(
        origin: &Arc<HttpOrigin>,
        served_chunks: Option<Arc<ServedChunks>>,
        jitter: fn() -> u32,
    ) -> Result<Self> {
        origin.peers().expect_list();
        let task = Arc::new(SocketTask {
            origin: origin.clone(),
            served_chunks,
            jitter,
            stop: Cancel::new(),
        });
        Worker::spawn("larder-peers", &task, |task| workers::idle(|| task.run())).map(Self)
    }

    /// Closes the connection.
    pub fn stop(&self) {
        self.0.shut_down();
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
        let mut retry = Retry::new(MAX_RECONNECT_DELAY);
        let connection = self.origin.connection();
        let peers = self.origin.peers();

        loop {
            let start = Instant::now();
            let result = connection.unless_shut_down(self.serve()).await;
            // A connection that has lasted for a while resets the backoff.
            if start.elapsed() > MAX_RECONNECT_DELAY {
                retry.succeeded();
            }

            let mut reconnect_delay = retry.next_delay((self.jitter)());
            if let Err(error) = result {
                tracing::debug!(%error, "lost the peer discovery connection");
                let requested_delay = error.retry_after().unwrap_or_default().min(REJECTED_DELAY);
                reconnect_delay = reconnect_delay.max(requested_delay);
                if matches!(
                    error.kind(),
                    ErrorKind::Denied | ErrorKind::NotFound | ErrorKind::Unsupported
                ) {
                    // This device has lost access, the server does not support peers, or a proxy
                    // does not support WebSockets. Clear the peer list.
                    peers.update(connection, WirePeers::default());
                    let is_repeated_failure = retry.failures() > 1;
                    if is_repeated_failure {
                        reconnect_delay = REJECTED_DELAY;
                    }
                }
            }

            peers.disconnect();
            tokio::time::sleep(reconnect_delay).await;
        }
    }

    /// Serves one connection.
    async fn serve(&self) -> Result<()> {
        let peers = self.origin.peers();
        let served_chunks = self.served_chunks.as_deref();
        let mut last_sent_filter = None;
        let session = HostSession {
            origin: &self.origin,
            path: "/peers",
            channels: self.origin.channels(),
            read_chunk: &mut |file, id: &ChunkId, buffer| {
                if let Some(served_chunks) = served_chunks {
                    served_chunks.find(file, id, buffer);
                }
            },
            pause: &|| served_chunks.and_then(ServedChunks::pause),
            add_updates: &mut |state| {
                state.neighborhood = peers.take_unreported();
                self.add_bloom_filter(state, &mut last_sent_filter);
            },
            // Text that is not a peer list is a heartbeat or comes from a newer release.
            on_message: &|text| match serde_json::from_str::<WirePeers>(text) {
                Ok(list) => peers.update(self.origin.connection(), list),
                Err(_) => peers.confirm_unchanged(),
            },
            wake: &peers.wake,
        };

        tokio::select! {
            result = session.run() => result,
            never = self.relist_loop() => match never {},
        }
    }

    /// Adds the Bloom filter of the cached chunks to `state` if it has changed and is due.
    /// `last_sent_filter` holds the last filter sent, and the earliest time for the next.
    fn add_bloom_filter(
        &self,
        state: &mut WireHostState,
        last_sent_filter: &mut Option<(Bytes, Instant)>,
    ) {
        let Some(filter) = self
            .served_chunks
            .as_ref()
            .and_then(|served_chunks| served_chunks.bloom_filter())
        else {
            return;
        };
        if state.paused {
            return;
        }

        let now = Instant::now();
        let is_due = match last_sent_filter.as_ref() {
            Some((last_filter, next_send_at)) => now >= *next_send_at && *last_filter != filter,
            None => true,
        };
        if is_due {
            state.set_bloom_filter(&filter);
            let delay = Duration::from_secs(filter.len() as u64 / FILTER_BYTES_PER_S);
            *last_sent_filter = Some((filter, now + delay));
        }
    }

    /// Relists the cached chunks after changes. Listing can take seconds, so it runs on a blocking
    /// thread while peer lists keep arriving.
    async fn relist_loop(&self) -> Infallible {
        let Some(served_chunks) = &self.served_chunks else {
            return std::future::pending().await;
        };
        loop {
            if served_chunks.is_refresh_due(RELIST_IDLE_FACTOR) {
                let served_chunks = served_chunks.clone();
                // If this panics, the previous list stays in use.
                let _ = tokio::task::spawn_blocking(move || served_chunks.refresh()).await;
                self.origin.peers().wake.notify_one();
            }
            tokio::time::sleep(CACHE_CHECK_INTERVAL).await;
        }
    }
}
