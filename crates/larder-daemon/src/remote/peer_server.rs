//! Gives chunks to the peers of this device, without the server in between. Source:
//! crates/larder-protocol/PROTOCOL.md § Peers.
//!
//! It answers only requests with the pass of a device that the server has introduced. A stranger must learn
//! nothing, and must not take the place of a peer.

use http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use larder_core::{ChunkId, Error, NodeId, Result, hex};
use larder_http::system::accept::next_connection;
use larder_http::tls::self_signed::{self, OUTSIDE, own_address};
use larder_http::tls::{FINGERPRINT, Tls};
use larder_policy::peers::Summary;
use larder_protocol::{
    ABSENT_CHUNK, CHUNK_ID_BYTES, FETCHED_MAX, SliceRequest, WireListener, is_local, is_one_network,
};
use larder_remote::{Flow, HttpOrigin, RateLimiter};
use larder_sync::GivenChunks;
use rustix::net::sockopt::set_tcp_user_timeout;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

/// The most connections of peers, and the most that have not shown a pass yet.
const CONNECTIONS_MAX: usize = 96;
/// The number of ports that are tried from the chosen one on. Each project of a mount has a process.
const PORTS: u16 = 64;
/// Maximum time for a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Maximum time for a request, and so also for an idle connection.
const REQUEST: Duration = Duration::from_secs(30);
/// The longest request with its head, in bytes.
const REQUEST_MAX_BYTES: usize = 16 << 10;
/// Maximum time in which a reader may accept no bytes, in milliseconds.
const STALL_MS: u32 = 60_000;
/// Interval at which this machine checks whether it has other addresses.
const ADDRESS_CHECK: Duration = Duration::from_secs(60);
/// The longest wait for a new list of chunks. After it, a reader gets the summary of the last one.
const LIST_WAIT: Duration = Duration::from_millis(200);
/// The list of chunks is made again for a reader after this many times its duration.
const LIST_REST: u32 = 10;
/// The port in addresses to which nothing is sent: discard, RFC 863.
const NO_PORT: u16 = 9;
/// The media type of chunks.
const BYTES: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The chunks for peers, and the server that introduces them.
pub struct DirectParts {
    pub given: Arc<GivenChunks>,
    /// Limits the rate.
    pub pace: Arc<dyn RateLimiter>,
    /// Knows the peers.
    pub origin: Arc<HttpOrigin>,
    /// The URL of the server.
    pub server: String,
}

/// A listening socket for peers.
pub struct DirectServer([JoinHandle<()>; 2]);

impl DirectServer {
    /// Listens at the first free port from `port` on, or at any for 0. Keeps a certificate in the directory
    /// `data`. Must run on a tokio runtime.
    pub fn start(data: &Path, port: u16, parts: DirectParts) -> Result<Self> {
        let failed = |e| Error::io(format!("--direct-port {port}"), e);
        let listener = bind(port, parts.origin.peers().last_port()).map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let listener = TcpListener::from_std(listener).map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        let tls = Tls::load(self_signed::files(data, Vec::new())?)?;
        let fingerprint = tls.fingerprint().replace(FINGERPRINT, "");
        let parts = Arc::new(parts);
        let announcing = tokio::spawn(parts.clone().announce(port, fingerprint));
        Ok(Self([announcing, tokio::spawn(parts.accept(listener, tls))]))
    }

    /// Closes the socket and all connections.
    pub fn end(&self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

/// Listens for both versions of IP. Prefers the `last` port, which peers know without the server.
fn bind(first: u16, last: u16) -> std::io::Result<std::net::TcpListener> {
    let allowed = first..=if first == 0 { 0 } else { first.saturating_add(PORTS - 1) };
    let last = (first == 0 || allowed.contains(&last)).then_some(last);
    let mut bound = Err(ErrorKind::AddrInUse.into());
    for port in last.into_iter().chain(allowed) {
        bound = std::net::TcpListener::bind((Ipv6Addr::UNSPECIFIED, port));
        if bound.as_ref().is_err_and(|e| e.kind() != ErrorKind::AddrInUse) {
            bound = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
        }
        if bound.is_ok() {
            break;
        }
    }
    bound
}

/// Returns an address of each version of IP under which others in a network with this machine reach it: if
/// possible, that from which it reaches the server, and one of this machine alone only if it has no other.
async fn addresses_beside(server: &str) -> Vec<IpAddr> {
    let uri = server.parse::<Uri>().unwrap_or_default();
    let found = tokio::net::lookup_host((uri.host().unwrap_or_default().trim_matches(['[', ']']), NO_PORT));
    let outside = OUTSIDE.map(|address| SocketAddr::new(address, NO_PORT));
    let own = found.await.into_iter().flatten().chain(outside).filter_map(own_address);
    let mut own: Vec<IpAddr> = own.filter(|own| is_local(*own) || own.is_ipv6()).collect();
    own.sort_by_key(IpAddr::is_loopback);
    let Some(first) = own.first().copied() else { return own };
    let other = own.into_iter().find(|own| own.is_ipv4() != first.is_ipv4() && !own.is_loopback());
    [first].into_iter().chain(other).collect()
}

/// A connection, which ends when this is dropped.
struct OpenConnection {
    from: IpAddr,
    /// It has shown the pass of a peer.
    is_admitted: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Makes room for another connection. Peers and others have separate places. Where all are taken, the machine
/// with the most loses its oldest one.
fn make_room(open: &mut Vec<OpenConnection>) {
    open.retain(|connection| !connection.task.is_finished());
    for kind in [false, true] {
        loop {
            let all =
                open.iter().enumerate().filter(|(_, one)| one.is_admitted.load(Ordering::Relaxed) == kind);
            let all: Vec<(usize, IpAddr)> = all.map(|(at, one)| (at, one.from)).collect();
            if all.len() < CONNECTIONS_MAX {
                break;
            }
            let busiest =
                all.iter().rev().max_by_key(|(_, from)| all.iter().filter(|one| one.1 == *from).count());
            open.remove(busiest.map_or(0, |(at, _)| *at));
        }
    }
}

impl DirectParts {
    /// Sends the server the addresses of this machine, and their changes.
    async fn announce(self: Arc<Self>, port: u16, fingerprint: String) {
        loop {
            let addresses = addresses_beside(&self.server).await;
            let addresses = addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect();
            let publishes = self.given.publishes();
            self.origin.peers().announce(WireListener {
                addresses,
                fingerprint: fingerprint.clone(),
                publishes,
            });
            tokio::time::sleep(ADDRESS_CHECK).await;
        }
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, tls: Tls) {
        let mut open = Vec::new();
        loop {
            let (socket, from) = next_connection(|| listener.accept()).await;
            let from = from.ip();
            if is_local(from) || socket.local_addr().is_ok_and(|own| is_one_network(own.ip(), from)) {
                make_room(&mut open);
                let is_admitted = Arc::<AtomicBool>::default();
                let task = tokio::spawn(self.clone().serve(socket, tls.acceptor(), is_admitted.clone()));
                open.push(OpenConnection { from, is_admitted, task });
            }
        }
    }

    /// Answers the requests of a connection.
    async fn serve(self: Arc<Self>, socket: TcpStream, acceptor: TlsAcceptor, is_admitted: Arc<AtomicBool>) {
        // Without these, the connection is slower, and a reader that accepts nothing keeps its place.
        let _ = socket.set_nodelay(true);
        let _ = set_tcp_user_timeout(&socket, STALL_MS);
        let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE, acceptor.accept(socket)).await else { return };
        let service = service_fn(move |request: Request<Incoming>| {
            let answer = self.clone().admit(request, is_admitted.clone());
            async move { Ok::<_, Infallible>(answer.await) }
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST)
            .max_buf_size(REQUEST_MAX_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = connection.await {
            tracing::debug!(%error, "connection failed");
        }
    }

    /// Answers a request if it has the pass of a peer.
    async fn admit(
        self: Arc<Self>,
        request: Request<Incoming>,
        admitted: Arc<AtomicBool>,
    ) -> Response<Frames> {
        let pass = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let pass = pass.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default().to_owned();
        let is_admitted = self.origin.peers().admitted_soon(&pass).await.is_some();
        admitted.store(is_admitted, Ordering::Relaxed);
        // One piece is read while the one before is sent.
        let (frames, body) = mpsc::channel(1);
        let mut response = Response::new(Frames(body));
        *response.status_mut() = if !is_admitted {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            StatusCode::FORBIDDEN
        } else if self.given.pause().is_some() {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            response.headers_mut().insert(CONTENT_TYPE, BYTES);
            Reply { parts: self, pass, frames }.begin(request).await
        };
        response
    }
}

/// The response to a peer.
struct Reply {
    parts: Arc<DirectParts>,
    /// The pass of the peer.
    pass: String,
    frames: mpsc::Sender<Bytes>,
}

impl Reply {
    /// Returns the status, and starts to send the body.
    async fn begin(self, request: Request<Incoming>) -> StatusCode {
        let (head, body) = request.into_parts();
        match (head.method, head.uri.path().rsplit_once('/')) {
            (Method::GET, Some(("/summary", salt))) => self.summary(salt).await,
            (Method::POST, Some(("/chunks", file))) => {
                let body = Limited::new(body, FETCHED_MAX * CHUNK_ID_BYTES).collect();
                let (Ok(file), Ok(Ok(body))) = (file.parse(), tokio::time::timeout(REQUEST, body).await)
                else {
                    return StatusCode::BAD_REQUEST;
                };
                let ids = body.to_bytes().as_chunks().0.iter().map(|id| ChunkId(*id)).collect();
                tokio::spawn(self.chunks(NodeId(file), ids));
                StatusCode::OK
            }
            (Method::POST, Some(("", "slices"))) => {
                let body = Limited::new(body, SliceRequest::HEAD_BYTES + Summary::MAX_BYTES).collect();
                let Ok(Ok(body)) = tokio::time::timeout(REQUEST, body).await else {
                    return StatusCode::BAD_REQUEST;
                };
                let body = body.to_bytes();
                let Some(request) = SliceRequest::decode(&body) else { return StatusCode::BAD_REQUEST };
                tokio::spawn(self.slices(request.of, request.count, body.clone()));
                StatusCode::OK
            }
            _ => StatusCode::NOT_FOUND,
        }
    }

    /// Sends the summary, unless the peer has it: then it begins with `salt`.
    async fn summary(self, salt: &str) -> StatusCode {
        let given = self.parts.given.clone();
        if given.is_due(LIST_REST) {
            let given = given.clone();
            let _ =
                tokio::time::timeout(LIST_WAIT, tokio::task::spawn_blocking(move || given.refresh())).await;
        }
        let Some(summary) = given.summary() else { return StatusCode::SERVICE_UNAVAILABLE };
        if hex::bytes(salt).is_some_and(|salt| !salt.is_empty() && summary.starts_with(&salt)) {
            return StatusCode::NO_CONTENT;
        }
        // No limit applies: it may be so low that the reader would never get the summary.
        let _ = self.frames.try_send(summary);
        StatusCode::OK
    }

    /// Sends chunks as the server does, each after its length.
    async fn chunks(self, file: NodeId, ids: Vec<ChunkId>) -> Option<()> {
        for id in ids {
            let given = self.parts.given.clone();
            let frame = tokio::task::spawn_blocking(move || frame(&given, file, &id)).await.ok()?;
            self.send(frame.into()).await?;
        }
        Some(())
    }

    /// Answers a round of a focused sync: `count` frames with the slices that the filters in `request` lack,
    /// and one with the root hash. What this device does not have is absent.
    async fn slices(self, of: NodeId, count: usize, request: Bytes) -> Option<()> {
        let given = self.parts.given.clone();
        let found = tokio::task::spawn_blocking(move || given.slices(&SliceRequest::decode(&request)?));
        let Some((file, ids)) = found.await.ok()? else {
            return self.send(framed(None).repeat(count + 1).into()).await;
        };
        let file = Arc::new(file);
        let mut end = framed(None).repeat(count - ids.len());
        end.extend(framed(Some(&file.end())));
        for id in ids {
            let given = self.parts.given.clone();
            let file = file.clone();
            let frame = tokio::task::spawn_blocking(move || {
                let mut slice = Vec::new();
                given.find(of, &id, &mut slice);
                framed((!slice.is_empty()).then(|| file.seal(&slice)).as_deref())
            });
            self.send(frame.await.ok()?.into()).await?;
        }
        self.send(end.into()).await
    }

    /// Sends bytes as the limits allow. Returns `None` once the peer has left or lost access.
    async fn send(&self, mut bytes: Bytes) -> Option<()> {
        let mut meter = self.parts.pace.stream(Flow::Up);
        while !bytes.is_empty() {
            let allowed = std::future::poll_fn(|context| meter.poll_allowed(context, false, bytes.len()));
            let allowed = tokio::select! {
                allowed = allowed => allowed,
                () = self.frames.closed() => return None,
            };
            let piece = bytes.split_to(allowed.clamp(1, bytes.len()));
            meter.moved(piece.len());
            let place = self.frames.reserve().await.ok()?;
            self.parts.origin.peers().admitted(&self.pass)?.note_sent(piece.len());
            place.send(piece);
        }
        Some(())
    }
}

/// Returns the length of a chunk, and the chunk.
fn frame(given: &GivenChunks, file: NodeId, id: &ChunkId) -> Vec<u8> {
    let _span = tracing::debug_span!("request", node = %file, chunk = %id).entered();
    let mut frame = ABSENT_CHUNK.to_le_bytes().to_vec();
    given.find(file, id, &mut frame);
    if let Some((length, body)) = frame.split_first_chunk_mut::<4>()
        && !body.is_empty()
    {
        *length = (body.len() as u32).to_le_bytes();
    }
    frame
}

/// Returns a body after its length.
fn framed(body: Option<&[u8]>) -> Vec<u8> {
    let length = body.map_or(ABSENT_CHUNK, |body| body.len() as u32);
    [&length.to_le_bytes(), body.unwrap_or_default()].concat()
}

/// The body of a response.
struct Frames(mpsc::Receiver<Bytes>);

impl Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|frame| frame.map(|bytes| Ok(Frame::data(bytes))))
    }
}
