//! Accepts connections up to a limit, and drains them at shutdown. `connection_pool` chooses which
//! connection to close to make room for a new one. At shutdown, event streams are closed first,
//! because they would otherwise stay open for as long as their clients do.
//!
//! See `docs/design/http.md`.

use super::connection::Connection;
use super::connection_pool::ConnectionPool;
use super::counters::HttpCounters;
use super::router::HttpService;
use super::stream::OpenSocket;
use larder_bandwidth::limiter::Limiter;
use larder_system::accept::{self, next_connection};
use larder_system::tls::Tls;
use rustix::process::{Resource, getrlimit};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// The maximum number of connections, excluding WebSockets.
const MAX_CONNECTIONS: usize = 1024;
/// The maximum number of WebSockets, in addition to regular connections. One user can have 64.
const MAX_WEBSOCKETS: usize = 10_240;
/// File descriptors reserved for the store, commands and mounts.
const RESERVED_FILES: u64 = 512;
/// The number of connections that are always allowed, even if the file descriptor limit is low.
const MIN_CONNECTIONS: usize = 64;
/// Maximum time at shutdown for running requests to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The shorter drain timeout used when another server takes over, because all clients have to wait
/// until the drain is complete.
const FAILOVER_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// A listening socket and the services behind it.
pub struct HttpListener {
    /// The socket.
    pub listener: TcpListener,
    /// Certificate and key, for TLS.
    pub tls: Option<Arc<Tls>>,
    /// Handles the requests.
    pub http_service: HttpService,
    /// How long a client may take to send a request's headers, or may stall in the middle of a
    /// message. An idle connection is also closed after this time.
    pub client_timeout: Duration,
    /// The bandwidth limits.
    pub limiter: Arc<Limiter>,
    /// Counts connections and bytes.
    pub counters: Arc<HttpCounters>,
}

impl HttpListener {
    /// Starts a task that serves until `stop` is set, and then lets running requests finish.
    // Not inlined, because a future is compiled in the crate that spawns it, and the binary crate
    // is optimized for size.
    #[inline(never)]
    pub fn spawn(self, stop: watch::Receiver<bool>) -> JoinHandle<()> {
        tokio::spawn(self.run(stop))
    }

    async fn run(self, mut stop: watch::Receiver<bool>) {
        let Self {
            listener,
            tls,
            http_service,
            client_timeout,
            limiter,
            counters,
        } = self;
        let http_service = Arc::new(http_service);
        let [max_connections, max_websockets] = connection_limits();
        let pool = ConnectionPool::new(max_connections, max_websockets);
        let mut connections = JoinSet::new();
        let stopping = stop.clone();
        let api = http_service.api.clone();

        let mut serve = |socket, peer: SocketAddr| {
            // A `JoinSet` keeps finished tasks until they are joined.
            while connections.try_join_next().is_some() {}

            let Some(slot) = pool.admit(http_service.guard.counted_address(peer.ip())) else {
                counters
                    .rejected_connections
                    .fetch_add(1, Ordering::Relaxed);
                return;
            };

            let slot = Arc::new(slot);
            let open_socket = Arc::new(OpenSocket::new(slot.clone(), counters.clone()));
            let connection = Connection {
                peer,
                http_service: http_service.clone(),
                client_timeout,
                limiter: limiter.clone(),
                slot,
                open_socket,
                stop: stopping.clone(),
            };
            let tls = tls.as_ref().map(|tls| tls.acceptor());
            connections.spawn(connection.accept(socket, tls));
        };

        loop {
            tokio::select! {
                (socket, peer) = next_connection(|| listener.accept()) => serve(socket, peer),
                _ = stop.wait_for(|stop| *stop) => break,
            }
        }

        // Close the event streams first. They last for as long as their devices stay connected, so
        // their connections would never finish draining.
        api.streams().shut_down();
        let backlog: Vec<std::net::TcpStream> = accept::close(listener);
        for socket in backlog {
            // A client that has already disconnected has no address.
            if let Ok(socket) = TcpStream::from_std(socket)
                && let Ok(peer) = socket.peer_addr()
            {
                serve(socket, peer);
            }
        }

        let drained = async { while connections.join_next().await.is_some() {} };
        let is_in_cluster = http_service.gate.is_some();
        let drain_timeout = if is_in_cluster {
            FAILOVER_DRAIN_TIMEOUT
        } else {
            DRAIN_TIMEOUT
        };
        if tokio::time::timeout(drain_timeout, drained).await.is_err() {
            tracing::warn!("requests aborted at shutdown");
        }
    }
}

/// Returns the maximum number of regular connections and the maximum number of WebSockets. They are
/// chosen to leave enough file descriptors for the rest of the process.
fn connection_limits() -> [usize; 2] {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let available = usize::try_from(files.saturating_sub(RESERVED_FILES)).unwrap_or(usize::MAX);
    let max_connections = available.clamp(MIN_CONNECTIONS, MAX_CONNECTIONS);
    [
        max_connections,
        MAX_WEBSOCKETS.min(available.saturating_sub(max_connections)),
    ]
}
