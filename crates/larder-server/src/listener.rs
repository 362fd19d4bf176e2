//! Accepts connections up to a limit, and lets them finish at shutdown. `connection_pool` chooses which one
//! closes for a new one. Event streams must end first at shutdown: their connections last as long as their
//! clients.
//!
//! See `docs/design/http.md`.

use super::connection::Connection;
use super::connection_pool::ConnectionPool;
use super::counts::HttpCounts;
use super::router::Web;
use super::stream::OpenSocket;
use super::tls::Tls;
use crate::bandwidth::accounts::AccountTree;
use crate::system::accept::{self, next_connection};
use rustix::process::{Resource, getrlimit};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// Maximum number of connections, without WebSockets.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum number of WebSockets besides them. A user can have 64.
const SOCKETS_MAX: usize = 10_240;
/// File descriptors that connections leave to the store, to commands and to mounts.
const RESERVED_FILES: u64 = 512;
/// Number of connections that are always allowed, even if few descriptors are left.
const CONNECTIONS_MIN: usize = 64;
/// Maximum time at shutdown for running requests to finish.
const DRAIN: Duration = Duration::from_secs(10);
/// The same if another server takes over, because all clients wait until then.
const HAND_OVER_DRAIN: Duration = Duration::from_millis(500);

/// A listening socket, and what serves its connections.
pub struct HttpListener {
    /// The socket.
    pub listener: TcpListener,
    /// Certificate and key, for TLS.
    pub tls: Option<Arc<Tls>>,
    /// Answers the requests.
    pub web: Web,
    /// How long a client may take for a request header, or stall in the middle of a message. An idle
    /// connection is also closed after this time.
    pub client_timeout: Duration,
    /// Accounts that transferred bytes are charged to.
    pub accounts: Arc<AccountTree>,
    /// Counts connections and bytes.
    pub counts: Arc<HttpCounts>,
}

impl HttpListener {
    /// Starts a task that serves until `stop` is set, and then lets running requests finish.
    // A future is compiled with the crate that spawns it, and the program is compiled for size.
    #[inline(never)]
    pub fn spawn(self, stop: watch::Receiver<bool>) -> JoinHandle<()> {
        tokio::spawn(self.run(stop))
    }

    async fn run(self, mut stop: watch::Receiver<bool>) {
        let Self { listener, tls, web, client_timeout, accounts, counts } = self;
        let web = Arc::new(web);
        let [connections_max, sockets_max] = limits();
        let pool = ConnectionPool::new(connections_max, sockets_max);
        let mut connections = JoinSet::new();
        let stopping = stop.clone();
        let api = web.api.clone();
        let mut serve = |socket, peer: SocketAddr| {
            while connections.try_join_next().is_some() {}
            let Some(slot) = pool.enter(web.guard.counted_address(peer.ip())) else {
                counts.refused.fetch_add(1, Ordering::Relaxed);
                return;
            };
            let slot = Arc::new(slot);
            let open_socket = Arc::new(OpenSocket::new(slot.clone(), counts.clone()));
            let connection = Connection {
                peer,
                web: web.clone(),
                client_timeout,
                accounts: accounts.clone(),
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
        // Event streams last for as long as their devices stay connected, so the connections would never end.
        api.streams().end();
        let waiting: Vec<std::net::TcpStream> = accept::close(listener);
        for socket in waiting.into_iter().filter_map(|socket| TcpStream::from_std(socket).ok()) {
            // A client that has left already has no address.
            if let Ok(peer) = socket.peer_addr() {
                serve(socket, peer);
            }
        }
        let drained = async { while connections.join_next().await.is_some() {} };
        let limit = if web.gate.is_some() { HAND_OVER_DRAIN } else { DRAIN };
        if tokio::time::timeout(limit, drained).await.is_err() {
            tracing::warn!("requests aborted at shutdown");
        }
    }
}

/// Returns how many connections, and how many WebSockets besides them, leave enough descriptors for
/// everything else.
fn limits() -> [usize; 2] {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let left = usize::try_from(files.saturating_sub(RESERVED_FILES)).unwrap_or(usize::MAX);
    let connections_max = CONNECTIONS_MAX.min(left.max(CONNECTIONS_MIN));
    [connections_max, SOCKETS_MAX.min(left.saturating_sub(connections_max))]
}
