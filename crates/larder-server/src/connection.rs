//! Serves the requests of one connection, and closes it cleanly. `listener` accepts it, and `router` answers
//! the requests. Each reason to close has a wait of its own, in which an answer can still be sent.
//!
//! A client that closes its sending side has left: hyper drops its request, and that ends the work for it. A
//! client that goes on reading looks the same, but only tools such as `nc` do that.

use super::connection_access::ConnectionAccess;
use super::connection_account::ConnectionAccount;
use super::connection_pool::ConnectionSlot;
use super::lease_gate::{ConnectionGate, GatedStream};
use super::request_body::{self, UnreadBody};
use super::router::Web;
use super::stream::{LimitedStream, OpenSocket};
use super::tls::challenges::PROTOCOL;
use crate::bandwidth::accounts::AccountTree;
use axum::body::{Body, Bytes, HttpBody};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::header::{self, HeaderValue};
use http::{Request, StatusCode};
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;

/// Maximum time for a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Maximum size of a head; the same as in the framing guard.
const HEADER_MAX_BYTES: usize = super::framing::HEAD_MAX_BYTES;
/// Time that a connection which is closed for a new one has to send the rest of an answer.
const CLOSE_WAIT: Duration = Duration::from_secs(1);
/// Time that a connection has to send the rest of an answer once its client has lost access. All transfers of
/// a removed device end within a second.
const LOST_WAIT: Duration = Duration::from_millis(500);
/// Time at shutdown for a new connection to send its first request.
const FIRST_REQUEST: Duration = Duration::from_secs(2);

/// The reason for closing a connection that its client keeps open.
enum CloseReason {
    /// A new connection needs its place.
    Replaced,
    /// The client has lost access.
    AccessLost,
    /// The server shuts down.
    Shutdown,
}

pub(crate) struct Connection {
    /// Address of the client, or of a proxy.
    pub peer: SocketAddr,
    /// Answers the requests.
    pub web: Arc<Web>,
    /// How long the client may be idle or stalled.
    pub client_timeout: Duration,
    /// Accounts that transferred bytes are charged to.
    pub accounts: Arc<AccountTree>,
    /// Its slot among all connections.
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
        match tls {
            None => self.serve(socket).await,
            Some(acceptor) => {
                let shaken = tokio::select! {
                    shaken = tokio::time::timeout(HANDSHAKE, acceptor.accept(socket)) => shaken,
                    () = self.slot.close_requested() => return,
                };
                match shaken {
                    // An authority has seen the certificate that it wanted to see.
                    Ok(Ok(stream)) if stream.get_ref().1.alpn_protocol() == Some(PROTOCOL) => {}
                    Ok(Ok(stream)) => self.serve(stream).await,
                    Ok(Err(error)) => tracing::debug!(peer = %self.peer, %error, "TLS handshake failed"),
                    Err(_) => tracing::debug!(peer = %self.peer, "TLS handshake timed out"),
                }
            }
        }
    }

    async fn serve<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(self, socket: S) {
        let access = ConnectionAccess::new(self.web.auth.team());
        let account = Arc::new(ConnectionAccount::new(&self.accounts, self.slot.clone(), access));
        let access_lost = account.access.lost();
        let awaits_answer = &AtomicBool::new(false);
        let gate = &self.web.gate.as_ref().map(ConnectionGate::new);
        let stream =
            LimitedStream::new(socket, account.clone(), self.open_socket.clone(), self.client_timeout);
        let address = self.peer.ip();
        let asked = Notify::new();
        let service = service_fn(|request: Request<Incoming>| {
            asked.notify_one();
            let web = self.web.clone();
            let account = account.clone();
            let open_socket = self.open_socket.clone();
            let busy = Busy::new(&self.slot);
            async move {
                let (request, unread) = request_body::separate(request, &account);
                awaits_answer.store(true, Ordering::Relaxed);
                // Pinned, because the future has some 4 KB, and `await` would copy it.
                let mut response = pin!(web.answer(request, address, &account)).await;
                awaits_answer.store(false, Ordering::Relaxed);
                gate.iter().for_each(|gate| gate.answered(&response));
                if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                    open_socket.upgrade();
                    busy.0.mark_upgraded();
                } else if !read_rest(unread, &busy.0, &account.access).await {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response.map(|body| AnswerBody { body, _busy: busy }))
            }
        });
        let stream = TokioIo::new(GatedStream::new(stream, gate.clone()));
        let mut connection =
            pin!(protocol(self.client_timeout).serve_connection(stream, service).with_upgrades());
        // Each request polls the connection. `FuturesUnordered` polls this future only after it was woken,
        // because a poll takes several locks, some of which all connections share.
        let mut reasons = FuturesUnordered::from_iter([close_reason(&self.slot, access_lost, self.stop)]);
        let ended = tokio::select! {
            biased;
            ended = connection.as_mut() => ended,
            Some(reason) = reasons.next() => match reason {
                CloseReason::Replaced => {
                    connection.as_mut().graceful_shutdown();
                    let ended = end_for_another(connection.as_mut(), &self.slot, &self.open_socket).await;
                    let Some(ended) = ended else { return };
                    ended
                }
                CloseReason::AccessLost => {
                    connection.as_mut().graceful_shutdown();
                    let ended = end_without_access(connection.as_mut(), awaits_answer, &self.open_socket);
                    let Some(ended) = ended.await else { return };
                    ended
                }
                CloseReason::Shutdown => {
                    // A new connection may be about to send its first request, and hyper would close it
                    // without reading.
                    let first = tokio::time::timeout(FIRST_REQUEST, asked.notified());
                    tokio::select! {
                        ended = connection.as_mut() => ended,
                        _ = first => {
                            connection.as_mut().graceful_shutdown();
                            connection.await
                        }
                    }
                }
            },
        };
        if let Err(error) = ended {
            tracing::debug!(peer = %self.peer, %error, "connection failed");
        }
    }
}

/// Waits for a reason to close a connection, and returns the first one.
async fn close_reason(
    slot: &ConnectionSlot,
    access_lost: impl Future<Output = ()>,
    mut stop: watch::Receiver<bool>,
) -> CloseReason {
    let stopped = async move { drop(stop.wait_for(|stop| *stop).await) };
    tokio::select! {
        () = slot.close_requested() => CloseReason::Replaced,
        () = access_lost => CloseReason::AccessLost,
        () = stopped => CloseReason::Shutdown,
    }
}

/// Lets a connection end that is closed for a new one. Returns `None` if that takes too long.
async fn end_for_another<C: Future>(
    mut connection: Pin<&mut C>,
    slot: &ConnectionSlot,
    socket: &OpenSocket,
) -> Option<C::Output> {
    loop {
        // A single poll closes an idle connection. Half a head is not worth waiting for, because the rest may
        // never come.
        let is_busy = slot.is_busy() || socket.is_writing();
        let wait = if is_busy { CLOSE_WAIT } else { Duration::ZERO };
        match tokio::time::timeout(wait, connection.as_mut()).await {
            Ok(ended) => return Some(ended),
            // A request arrived at that moment, and is answered.
            Err(_) if slot.is_busy() => {}
            Err(_) => return None,
        }
    }
}

/// Lets a connection end whose client has lost access. Returns `None` if that takes too long.
async fn end_without_access<C: Future>(
    mut connection: Pin<&mut C>,
    awaits_answer: &AtomicBool,
    socket: &OpenSocket,
) -> Option<C::Output> {
    loop {
        // A whole request gets its answer: it may be the one that ended the access.
        let is_answering = awaits_answer.load(Ordering::Relaxed) && !socket.is_receiving();
        match tokio::time::timeout(LOST_WAIT, connection.as_mut()).await {
            Ok(ended) => return Some(ended),
            Err(_) if is_answering => {}
            Err(_) => return None,
        }
    }
}

/// Returns the settings of hyper.
fn protocol(header_timeout: Duration) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        // hyper accepts up to 100 header fields. It is slower if the maximum is set, even to the same number.
        // Source: the documentation of `Builder::max_headers`.
        .max_header_size(HEADER_MAX_BYTES);
    builder
}

/// Reads the rest of a body that a service did not read. Returns false if the connection must close after the
/// answer.
async fn read_rest(unread: Option<UnreadBody>, slot: &ConnectionSlot, access: &ConnectionAccess) -> bool {
    let rest = unread.and_then(|unread| unread.remaining());
    let is_stranger = access.stranger().is_some();
    if rest.is_some() || is_stranger {
        // Clients that send slowly must not keep others from connecting.
        slot.idle();
    }
    let Some(rest) = rest else { return true };
    let is_read = rest.read().await;
    if !is_stranger {
        // Nor must those without a login that read slowly.
        slot.busy();
    }
    is_read
}

/// Marks the connection as busy while a request is being answered.
struct Busy(Arc<ConnectionSlot>);

impl Busy {
    fn new(slot: &Arc<ConnectionSlot>) -> Self {
        slot.busy();
        Self(slot.clone())
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.idle();
    }
}

/// The body of an answer. The connection counts as busy until the body has been sent.
struct AnswerBody {
    body: Body,
    _busy: Busy,
}

impl HttpBody for AnswerBody {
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
