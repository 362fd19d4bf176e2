//! Serves the requests on one connection and closes it gracefully. `listener` accepts the
//! connection, and `router` handles the requests. Each reason for closing has its own grace period,
//! during which a response can still be sent.
//!
//! A client that half-closes the connection is treated as gone: hyper drops its request, which
//! cancels the work. Such a client could still be reading, but only tools such as `nc` do that.

use super::connection_access::ConnectionAccess;
use super::connection_account::ConnectionAccount;
use super::connection_pool::ConnectionSlot;
use super::lease_gate::{ConnectionGate, GatedStream};
use super::request_body::{self, UnreadBody};
use super::router::HttpService;
use super::stream::{LimitedStream, OpenSocket, stall_limit};
use super::tls::redirect;
use crate::system::send_queue;
use axum::body::{Body, Bytes, HttpBody};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::{self, HeaderValue};
use http::{Method, Request, StatusCode};
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use larder_bandwidth::connection::NetworkPath;
use larder_bandwidth::limiter::Limiter;
use larder_http::tcp::LineSampler;
use larder_system::tls::challenges::ACME_ALPN_PROTOCOL;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// Maximum time for a TLS handshake, or for redirecting a plain HTTP request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a request head, matching the limit in `framing`.
const MAX_HEADER_BYTES: usize = super::framing::MAX_HEAD_BYTES;
/// The grace period for finishing a response on a connection that is being closed to make room for
/// a new one.
const REPLACED_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The grace period for finishing a response after the client has lost access. It ensures that all
/// transfers of a removed device stop within a second. It also applies to downloads at shutdown.
const RESPONSE_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// How long after it was opened a connection may still send its first request during shutdown.
/// Browsers keep spare connections, on which no request may ever arrive.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the server closes a connection that the client has kept open.
enum CloseReason {
    /// A new connection needs its slot.
    Replaced,
    /// The client has lost access.
    AccessLost,
    /// The server is shutting down.
    Shutdown,
}

pub(crate) struct Connection {
    /// Address of the client, or of a proxy.
    pub peer: SocketAddr,
    /// Handles the requests.
    pub http_service: Arc<HttpService>,
    /// How long the client may be idle or stalled.
    pub client_timeout: Duration,
    pub limiter: Arc<Limiter>,
    /// The connection's slot in the pool.
    pub slot: Arc<ConnectionSlot>,
    pub open_socket: Arc<OpenSocket>,
    /// Set at shutdown.
    pub stop: watch::Receiver<bool>,
}

impl Connection {
    /// Serves requests until the client disconnects or the connection has to close.
    pub(crate) async fn accept(self, socket: TcpStream, tls: Option<TlsAcceptor>) {
        if let Err(error) = socket.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        let own_address = socket.local_addr().ok().map(|address| address.ip());
        let path = NetworkPath::between(own_address, self.peer.ip());
        let mut sampler = None;
        if path == NetworkPath::Direct {
            sampler = Some(LineSampler::new(socket.as_fd(), self.peer.ip()));
        }

        let Some(acceptor) = tls else {
            return self.serve(socket, path, sampler).await;
        };

        let mut stop = self.stop.clone();
        let deadline = Instant::now() + FIRST_REQUEST_TIMEOUT;
        // At shutdown, a new connection still has until the deadline to finish its handshake.
        let stopped = async {
            let _ = stop.wait_for(|stop| *stop).await;
            tokio::time::sleep_until(deadline).await;
        };
        let outcome = tokio::select! {
            outcome = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(socket, acceptor)) => outcome,
            () = self.slot.close_requested() => return,
            () = stopped => return,
        };

        match outcome {
            Ok(Ok(Some(stream))) => self.serve(stream, path, sampler).await,
            // The client was redirected to HTTPS, or was validating an ACME challenge.
            Ok(Ok(None)) => {}
            Ok(Err(error)) => tracing::debug!(peer = %self.peer, %error, "TLS handshake failed"),
            Err(_) => tracing::debug!(peer = %self.peer, "TLS handshake timed out"),
        }
    }

    async fn serve<S: AsyncRead + AsyncWrite + AsRawFd + Unpin + Send + 'static>(
        self,
        socket: S,
        path: NetworkPath,
        sampler: Option<LineSampler>,
    ) {
        let descriptor = socket.as_raw_fd();
        let access = ConnectionAccess::new(self.http_service.auth.services());
        let account = Arc::new(ConnectionAccount::new(
            self.limiter.clone(),
            path,
            self.slot.clone(),
            access,
        ));
        let access_lost = account.access.lost();
        let is_awaiting_response = &AtomicBool::new(false);
        let gate = &self.http_service.gate.as_ref().map(ConnectionGate::new);
        let stream = LimitedStream::new(
            socket,
            sampler,
            account.clone(),
            self.open_socket.clone(),
            self.client_timeout,
        );

        let address = self.peer.ip();
        let request_received = Notify::new();
        let first_request_deadline = Instant::now() + FIRST_REQUEST_TIMEOUT;
        let is_download = AtomicBool::new(false);
        let service = service_fn(|request: Request<Incoming>| {
            request_received.notify_one();
            is_download.store(request.method() == Method::GET, Ordering::Relaxed);
            let http_service = self.http_service.clone();
            let account = account.clone();
            let open_socket = self.open_socket.clone();
            let busy = BusyGuard::new(&self.slot);
            async move {
                let (request, unread) = request_body::wrap(request, &account);
                is_awaiting_response.store(true, Ordering::Relaxed);
                // Pinned in place, because the future is about 4 KB and `await` would copy it.
                let mut response = pin!(http_service.handle(request, address, &account)).await;
                is_awaiting_response.store(false, Ordering::Relaxed);

                if let Some(gate) = gate {
                    gate.record_response(&response);
                }
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    open_socket.mark_upgraded();
                    busy.slot.mark_upgraded();
                } else if !drain_body(unread, &busy.slot, &account.access).await {
                    response
                        .headers_mut()
                        .insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, !>(response.map(|body| ResponseBody { body, _busy: busy }))
            }
        });

        let stream = TokioIo::new(GatedStream::new(stream, gate.clone()));
        let mut connection = pin!(
            http_builder(self.client_timeout)
                .serve_connection(stream, service)
                .with_upgrades()
        );

        // The `select!` below is polled for every request. Wrapping `close_reason` in
        // `FuturesUnordered` means that it is polled only when it was woken itself. This matters
        // because polling it takes several locks, some of which are shared by all connections.
        let mut pending_reason =
            FuturesUnordered::from_iter([close_reason(&self.slot, access_lost, self.stop)]);
        let closing = async {
            let reason = pending_reason.next().await;
            if matches!(reason, Some(CloseReason::Shutdown)) {
                // A new connection may be about to send its first request, and hyper would close it
                // without reading. If it has already sent a request, this returns immediately.
                let _ =
                    tokio::time::timeout_at(first_request_deadline, request_received.notified())
                        .await;
            }
            reason
        };

        // Serve requests until the connection ends or must be closed. The result is `None` if the
        // last response did not finish within its grace period.
        let result = tokio::select! {
            biased;
            result = connection.as_mut() => Some(result),
            Some(reason) = closing => {
                connection.as_mut().graceful_shutdown();
                match reason {
                    CloseReason::Replaced => {
                        finish_replaced(connection, &self.slot, &self.open_socket).await
                    }
                    CloseReason::Shutdown if !is_download.load(Ordering::Relaxed) => {
                        Some(connection.await)
                    }
                    CloseReason::Shutdown | CloseReason::AccessLost => {
                        finish_response(connection, is_awaiting_response, &self.open_socket).await
                    }
                }
            }
        };
        if let Some(Err(error)) = result {
            tracing::debug!(peer = %self.peer, %error, "connection failed");
            // A timeout means only that no further request arrived, so the last response may still
            // need the wait below. After any other error, including a stalled transfer, give up.
            if !error.is_timeout() {
                return;
            }
        }

        // The end of a paused download may still be in the send queue, which the kernel discards a
        // few minutes after the socket is closed. Keep the socket open until the queue is empty.
        // `pending_reason` is empty once it has yielded its reason.
        let was_told_to_close = pending_reason.is_empty();
        if account.may_pause() && !was_told_to_close && !self.open_socket.is_upgraded() {
            // SAFETY: without an upgrade, hyper's connection owns the socket until this function
            // returns.
            let socket = unsafe { BorrowedFd::borrow_raw(descriptor) };
            tokio::select! {
                () = send_queue::drain(socket) => {}
                () = stall_limit(&account, self.client_timeout) => {}
                _ = pending_reason.next() => {}
            }
        }
    }
}

/// Performs the TLS handshake. Returns `None` if nothing is left to serve, because the client used
/// plain HTTP and was redirected, or because it was an ACME CA validating a challenge certificate.
async fn handshake(
    socket: TcpStream,
    acceptor: TlsAcceptor,
) -> std::io::Result<Option<TlsStream<TcpStream>>> {
    if redirect::is_plain_http(&socket).await {
        let service = service_fn(|request: Request<Incoming>| {
            std::future::ready(Ok::<_, !>(redirect::to_https(&request)))
        });
        let connection = http_builder(HANDSHAKE_TIMEOUT)
            .keep_alive(false)
            .serve_connection(TokioIo::new(socket), service);
        connection.await.map_err(std::io::Error::other)?;
        return Ok(None);
    }
    let stream = acceptor.accept(socket).await?;
    let (_, session) = stream.get_ref();
    let is_challenge = session.alpn_protocol() == Some(ACME_ALPN_PROTOCOL);
    Ok(if is_challenge { None } else { Some(stream) })
}

/// Waits for a reason to close a connection, and returns the first one.
async fn close_reason(
    slot: &ConnectionSlot,
    access_lost: impl Future<Output = ()>,
    mut stop: watch::Receiver<bool>,
) -> CloseReason {
    let stopped = async move {
        let _ = stop.wait_for(|stop| *stop).await;
    };
    tokio::select! {
        () = slot.close_requested() => CloseReason::Replaced,
        () = access_lost => CloseReason::AccessLost,
        () = stopped => CloseReason::Shutdown,
    }
}

/// Waits for a connection to finish after it was told to close to make room for a new one. Returns
/// `None` on timeout.
async fn finish_replaced<C: Future>(
    mut connection: Pin<&mut C>,
    slot: &ConnectionSlot,
    socket: &OpenSocket,
) -> Option<C::Output> {
    loop {
        // A single poll closes an idle connection. A partial request head is not worth waiting for,
        // because the rest may never arrive.
        let is_busy = slot.is_busy() || socket.is_writing();
        let wait = if is_busy {
            REPLACED_GRACE_PERIOD
        } else {
            Duration::ZERO
        };
        match tokio::time::timeout(wait, connection.as_mut()).await {
            Ok(result) => return Some(result),
            // A request has just arrived, so keep waiting for its response.
            Err(_) if slot.is_busy() => {}
            Err(_) => return None,
        }
    }
}

/// Waits for the current response, and gives it a short time to be sent. Returns `None` on timeout.
async fn finish_response<C: Future>(
    mut connection: Pin<&mut C>,
    is_awaiting_response: &AtomicBool,
    socket: &OpenSocket,
) -> Option<C::Output> {
    loop {
        // A fully received request still gets its response, because it may be the request that
        // revoked the access.
        let is_responding = is_awaiting_response.load(Ordering::Relaxed) && !socket.is_receiving();
        match tokio::time::timeout(RESPONSE_GRACE_PERIOD, connection.as_mut()).await {
            Ok(result) => return Some(result),
            Err(_) if is_responding => {}
            Err(_) => return None,
        }
    }
}

/// Returns the hyper configuration.
fn http_builder(header_timeout: Duration) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        // hyper accepts up to 100 header fields. It is slower if the maximum is set, even to the
        // same number. Source: the documentation of `Builder::max_headers`.
        .max_header_size(MAX_HEADER_BYTES);
    builder
}

/// Drains the part of a request body that the service did not read. Returns false if the connection
/// must be closed after the response.
async fn drain_body(
    unread: Option<UnreadBody>,
    slot: &ConnectionSlot,
    access: &ConnectionAccess,
) -> bool {
    let rest = unread.and_then(|unread| unread.take_remainder());
    let is_anonymous = access.anonymous_address().is_some();
    if rest.is_some() || is_anonymous {
        // Mark the connection as idle, so that it can be closed to make room. Clients that send
        // slowly must not keep others from connecting.
        slot.idle();
    }
    let Some(rest) = rest else { return true };
    let is_drained = rest.drain().await;
    if !is_anonymous {
        // Only an authenticated client's connection becomes busy again. An anonymous client could
        // otherwise keep others from connecting by reading the response slowly.
        slot.busy();
    }
    is_drained
}

/// Marks the connection as busy while a request is being handled.
struct BusyGuard {
    slot: Arc<ConnectionSlot>,
}

impl BusyGuard {
    fn new(slot: &Arc<ConnectionSlot>) -> Self {
        slot.busy();
        Self { slot: slot.clone() }
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.slot.idle();
    }
}

/// A response body that keeps the connection marked as busy until it has been sent.
struct ResponseBody {
    body: Body,
    _busy: BusyGuard,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
