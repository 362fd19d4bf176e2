//! Maintains the connection over which the server sends this device its list of peers, and requests
//! cached chunks from it.
//!
//! On a device, each project's connection is a channel. An idle project has no timer, even while
//! the server is unreachable.

use crate::channels::{Channels, Connection};
use crate::host::HostSession;
use crate::origin::HttpOrigin;
use crate::peer_thread::PeerThread;
use crate::socket::Socket;
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use larder_device_proto::{Cancel, WirePeers};
use larder_policy::Retry;
use larder_sync::ServedChunks;
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The endpoint, relative to the project.
const PATH: &str = "/peers";
/// The maximum reconnect delay. It is short because, while disconnected, this device does not learn
/// which peers lose access.
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(5);
/// The reconnect delay after the server has rejected the connection.
const REJECTED_DELAY: Duration = Duration::from_secs(60);
/// The shortest interval at which the cache is checked for changes.
const CACHE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest interval at which withheld chunks are checked, for example during a paused upload.
const MAX_CACHE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// After listing the cached chunks for the server, wait this many times as long as the listing took
/// before listing again. This limits listing to 2% of the time.
const RELIST_IDLE_FACTOR: u32 = 50;
/// The bandwidth budget for sending Bloom filters to the server, in bytes per second. It allows the
/// largest filter once a minute.
const FILTER_BYTES_PER_S: u64 = 4 << 10;

/// Keeps the peer list of an [`HttpOrigin`] up to date until it is dropped.
pub struct PeerSocket {
    stop: Cancel,
    /// Disconnects when the task has ended.
    ended: Mutex<mpsc::Receiver<()>>,
    _thread: Arc<PeerThread>,
}

struct SocketTask {
    origin: Arc<HttpOrigin>,
    served_chunks: Option<Arc<ServedChunks>>,
    jitter: fn() -> u32,
    /// Notified when the served chunks may have changed.
    cache_changed: Arc<Notify>,
}

impl PeerSocket {
    /// Lets `origin` also fetch chunks from peers. The server can request the chunks in
    /// `served_chunks`.
    pub fn start(
        origin: &Arc<HttpOrigin>,
        served_chunks: Option<Arc<ServedChunks>>,
        jitter: fn() -> u32,
    ) -> Result<Self> {
        let thread = origin.peer_group.thread(origin.connection().runtime())?;
        origin.peers().expect_list();
        let task = SocketTask {
            origin: origin.clone(),
            served_chunks,
            jitter,
            cache_changed: Arc::default(),
        };
        if let Some(served_chunks) = &task.served_chunks {
            let changed = task.cache_changed.clone();
            served_chunks.set_listener(Box::new(move || changed.notify_one()));
        }

        let stop = Cancel::new();
        let stopped = stop.clone();
        let (running, ended) = mpsc::channel();
        thread.spawn(Box::new(move || {
            Box::pin(async move {
                task.run(stopped).await;
                drop(running);
            })
        }));
        Ok(Self {
            stop,
            ended: Mutex::new(ended),
            _thread: thread,
        })
    }

    /// Closes the connection.
    pub fn stop(&self) {
        self.stop.cancel();
        let _ = self.ended.lock().recv();
    }
}

impl Drop for PeerSocket {
    fn drop(&mut self) {
        self.stop();
    }
}

impl SocketTask {
    async fn run(self, stop: Cancel) {
        tokio::select! {
            () = stop.cancelled() => {}
            never = self.stay_connected() => never,
        }
    }

    async fn stay_connected(&self) -> ! {
        // A channel keeps failing only if the server rejects it, for example because of a limit.
        let mut retry = Retry::new(match self.origin.channels() {
            Some(_) => REJECTED_DELAY,
            None => MAX_RECONNECT_DELAY,
        });
        let connection = self.origin.connection();

        loop {
            let start = Instant::now();
            let error = connection.unless_shut_down(self.serve()).await.err();
            // A connection that has lasted for a while resets the backoff.
            if start.elapsed() > MAX_RECONNECT_DELAY {
                retry.succeeded();
            }
            self.disconnect(error.as_ref().map(Error::kind));

            let delay = self.reconnect_delay(&mut retry, error.as_ref());
            tokio::time::sleep(delay).await;
        }
    }

    fn disconnect(&self, failure: Option<ErrorKind>) {
        let peers = self.origin.peers();
        if failure.is_some_and(is_rejection) {
            peers.update(self.origin.connection(), WirePeers::default());
        }
        peers.disconnect();
    }

    fn reconnect_delay(&self, retry: &mut Retry, error: Option<&Error>) -> Duration {
        let delay = retry.next_delay((self.jitter)());
        let Some(error) = error else { return delay };
        tracing::debug!(%error, "lost the peer discovery connection");

        if is_rejection(error.kind()) && retry.failures() > 1 {
            return REJECTED_DELAY;
        }
        delay.max(error.retry_after().unwrap_or_default().min(REJECTED_DELAY))
    }

    /// Opens the project's channel, as soon as the shared connection is open.
    async fn open_channel(&self, channels: &Channels) -> Result<Socket> {
        let connection = tokio::select! {
            biased;
            connection = self.connect(channels) => connection,
            never = self.apply_shared_failures() => never,
        };

        let _turn = self.origin.peer_group.opening.acquire().await;
        let path = self.origin.path(PATH);
        Channels::request(connection, self.origin.connection(), &path).await?
    }

    /// Waits for the shared connection. One project retries, while the others wait for the lock.
    async fn connect(&self, channels: &Channels) -> Connection {
        let group = &self.origin.peer_group;
        let _guard = group.connecting.lock().await;
        let mut retry = Retry::new(MAX_RECONNECT_DELAY);
        loop {
            let result = channels.require_connection(self.origin.connection()).await;
            let failure = result.as_ref().err().map(Error::kind);
            if *group.failure.borrow() != failure {
                group.failure.send_replace(failure);
            }

            match result {
                Ok(connection) => return connection,
                Err(error) => {
                    tokio::time::sleep(self.reconnect_delay(&mut retry, Some(&error))).await
                }
            }
        }
    }

    async fn apply_shared_failures(&self) -> ! {
        let mut failures = self.origin.peer_group.failure.subscribe();
        loop {
            let failure = *failures.borrow_and_update();
            if failure.is_some() {
                self.disconnect(failure);
            }
            // This cannot fail, because the origin owns the sender.
            let _ = failures.changed().await;
        }
    }

    /// Serves one connection.
    async fn serve(&self) -> Result<()> {
        let channel = match self.origin.channels() {
            // Boxed, so that it does not enlarge the future of an idle project.
            Some(channels) => Some(Box::pin(self.open_channel(channels)).await?),
            None => None,
        };

        let peers = self.origin.peers();
        let served_chunks = self.served_chunks.as_deref();
        let unsent_filter = Cell::new(None::<Bytes>);
        let session = HostSession {
            origin: &self.origin,
            path: PATH,
            channel,
            read_chunk: &mut |_, id: &ChunkId, buffer| {
                if let Some(served_chunks) = served_chunks {
                    served_chunks.find_cached(id, buffer);
                }
                Ok(())
            },
            pause: &|| served_chunks.and_then(ServedChunks::pause),
            add_updates: &mut |state| {
                state.neighborhood = peers.take_unreported();
                if !state.paused
                    && let Some(filter) = unsent_filter.take()
                {
                    state.set_bloom_filter(&filter);
                }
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
            never = self.relist_loop(&unsent_filter) => never,
        }
    }

    /// Relists the cached chunks after changes. Listing can take seconds, so it runs on a blocking
    /// thread while peer lists keep arriving.
    async fn relist_loop(&self, unsent_filter: &Cell<Option<Bytes>>) -> ! {
        let Some(served_chunks) = &self.served_chunks else {
            std::future::pending::<!>().await;
        };

        let mut last_filter = None;
        let mut interval = CACHE_CHECK_INTERVAL;
        loop {
            if !served_chunks.is_settled() && served_chunks.is_refresh_due(RELIST_IDLE_FACTOR) {
                let _turn = self.origin.peer_group.listing.lock().await;
                let served_chunks = served_chunks.clone();
                // If this panics, the previous list stays in use.
                let _ = tokio::task::spawn_blocking(move || served_chunks.refresh()).await;
                interval = Duration::ZERO;
            }

            let filter = served_chunks.bloom_filter();
            let mut pause = CACHE_CHECK_INTERVAL;
            if filter != last_filter {
                let size_bytes = filter.as_ref().map_or(0, Bytes::len) as u64;
                pause = pause.max(Duration::from_secs(size_bytes / FILTER_BYTES_PER_S));
                unsent_filter.set(filter.clone());
                last_filter = filter;
                self.origin.peers().wake.notify_one();
            }
            tokio::time::sleep(pause).await;

            // Nothing announces that a withheld chunk may now be served.
            tokio::select! {
                () = self.cache_changed.notified() => {}
                () = tokio::time::sleep(interval), if !served_chunks.is_settled() => {}
            }
            interval = (interval + CACHE_CHECK_INTERVAL).min(MAX_CACHE_CHECK_INTERVAL);
        }
    }
}

/// Returns true if this device has lost access, or if a proxy does not support WebSockets.
fn is_rejection(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::Denied | ErrorKind::NotFound | ErrorKind::Unsupported
    )
}
