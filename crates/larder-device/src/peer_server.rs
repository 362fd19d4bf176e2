//! Serves chunks directly to this device's peers, bypassing the server. Source:
//! `crates/larder-device-proto/PROTOCOL.md` § Peers.
//!
//! A request is only served if it carries the peer token of a device that the server has
//! authorized. An unauthenticated client must not learn anything, and must not be able to take a
//! peer's connection slot. A client only gets the certificate if its TLS handshake asks for the
//! listener's secret name, which is derived from the certificate's fingerprint.

use crate::state_file::read_json;
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use larder_client::{Flow, HttpOrigin, RateLimiter, save_json};
use larder_core::{ChunkId, Error, NodeId, Result, hex, percent};
use larder_device_proto::{
    CHUNK_ID_BYTES, FrameHeader, MAX_FETCH_CHUNKS, SliceRequest, WireListener, is_local,
    is_same_network, listener_name,
};
use larder_policy::peers::BloomFilter;
use larder_policy::{Direction, StreamClass};
use larder_store::compression::compress;
use larder_store::log::Disk;
use larder_sync::ServedChunks;
use larder_system::accept::next_connection;
use larder_system::tls::self_signed::{self, EXTERNAL_ADDRESSES, source_address};
use larder_system::tls::{FINGERPRINT_PREFIX, Tls};
use parking_lot::Mutex;
use rustix::net::sockopt::set_tcp_user_timeout;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor};

/// Maximum number of connections. Authenticated and unauthenticated connections each have their own
/// limit.
const MAX_CONNECTIONS: usize = 96;
/// Number of consecutive ports to try, starting at the configured one. Each drive has its own
/// process, and so needs its own port.
const PORTS_TO_TRY: u16 = 64;
/// The port number that lets the kernel choose a free port.
const ANY_PORT: u16 = 0;
/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for receiving a request, which also limits how long a connection can be idle.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of the request buffer, which must hold the headers.
const MAX_REQUEST_BYTES: usize = 16 << 10;
/// How long a peer may accept no data before it is disconnected, in milliseconds.
const STALL_TIMEOUT_MS: u32 = 60_000;
/// How often to check whether this machine's addresses have changed.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(60);
/// How long to wait for the chunk list to be rebuilt. After that, the peer gets the Bloom filter of
/// the previous list.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);
/// Peers learn which chunks this device serves from a Bloom filter of its chunk list. A request for
/// the filter rebuilds the list if the list's age is at least this many times its build time.
const REFRESH_AGE_FACTOR: u32 = 10;
/// How often to check whether a file has been paused, while one of its chunks is being sent.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Placeholder port for addresses that nothing is sent to. It is the discard port of RFC 863.
const DISCARD_PORT: u16 = 9;
/// The file that holds the port that was used last.
const PORT_FILE: &str = "peer-port.json";
/// The media type of chunks.
const OCTET_STREAM: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// A project whose chunks are served.
pub struct PeerProject {
    pub served: Arc<ServedChunks>,
    /// The client for the project, which tracks the peers that may read it.
    pub origin: Arc<HttpOrigin>,
}

/// The state of a [`PeerServer`].
struct Listener {
    /// The projects, by percent-encoded ID.
    projects: Mutex<HashMap<String, Arc<PeerProject>>>,
    /// Notified when a project is added.
    added: Notify,
    limiter: Arc<dyn RateLimiter>,
}

/// A listening socket for the peers of all projects of a device.
pub struct PeerServer {
    listener: Arc<Listener>,
    announcing: JoinHandle<()>,
    accepting: JoinHandle<()>,
}

impl PeerServer {
    /// Listens on the first free port starting at `port`, or on any port if it is 0. The TLS
    /// certificate and the port are stored in the directory `data`. Must be called on a tokio
    /// runtime.
    pub fn start(data: &Path, port: u16, limiter: Arc<dyn RateLimiter>) -> Result<Self> {
        let io_error = |e| Error::io(format!("--direct-port {port}"), e);
        let previous_port = read_json(data, PORT_FILE).ok().flatten();
        let socket = bind(port, previous_port.unwrap_or(ANY_PORT)).map_err(io_error)?;
        socket.set_nonblocking(true).map_err(io_error)?;
        let socket = TcpListener::from_std(socket).map_err(io_error)?;
        let port = socket.local_addr().map_err(io_error)?.port();
        if previous_port != Some(port) {
            save_json(&Disk::new(data.to_owned(), None), PORT_FILE, &port)?;
        }

        let tls = Tls::load(self_signed::load_or_generate_for_peers(data)?)?;
        let fingerprint = tls.fingerprint().replace(FINGERPRINT_PREFIX, "");
        let name = listener_name(&hex::decode(&fingerprint).expect("a fingerprint is hexadecimal"));

        let listener = Arc::new(Listener {
            projects: Mutex::default(),
            added: Notify::new(),
            limiter,
        });
        Ok(Self {
            announcing: tokio::spawn(listener.clone().announce(port, fingerprint)),
            accepting: tokio::spawn(listener.clone().accept(socket, tls, name)),
            listener,
        })
    }

    /// Starts serving the project with this ID.
    pub fn add(&self, id: &str, project: PeerProject) {
        let mut projects = self.listener.projects.lock();
        projects.insert(percent::encoded(id), Arc::new(project));
        self.listener.added.notify_one();
    }

    /// Stops serving the project with this ID.
    pub fn remove(&self, id: &str) {
        self.listener.projects.lock().remove(&percent::encoded(id));
    }

    /// Closes the socket and all connections.
    pub fn stop(&self) {
        self.announcing.abort();
        self.accepting.abort();
    }
}

/// Binds a dual-stack socket, falling back to IPv4. Prefers `previous_port`, the port that was used
/// previously, because peers already know that port and need not ask the server for it.
fn bind(first_port: u16, previous_port: u16) -> std::io::Result<std::net::TcpListener> {
    let mut ports = Vec::new();
    if first_port == ANY_PORT {
        ports.extend([previous_port, ANY_PORT]);
    } else {
        let allowed = first_port..=first_port.saturating_add(PORTS_TO_TRY - 1);
        if allowed.contains(&previous_port) {
            ports.push(previous_port);
        }
        ports.extend(allowed);
    }

    let mut bound = Err(ErrorKind::AddrInUse.into());
    for port in ports {
        bound = std::net::TcpListener::bind((Ipv6Addr::UNSPECIFIED, port));
        if bound
            .as_ref()
            .is_err_and(|e| e.kind() != ErrorKind::AddrInUse)
        {
            bound = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
        }
        if bound.is_ok() {
            break;
        }
    }
    bound
}

/// Returns up to one IPv4 and one IPv6 address at which other machines on the local network can
/// reach this one. Prefers the address used to reach the server, and only returns a loopback
/// address as a last resort.
async fn local_addresses(server: &str) -> Vec<IpAddr> {
    let uri = server.parse::<Uri>().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let mut destinations: Vec<SocketAddr> = Vec::new();
    if let Ok(server_addresses) = tokio::net::lookup_host((host, DISCARD_PORT)).await {
        destinations.extend(server_addresses);
    }
    destinations.extend(EXTERNAL_ADDRESSES.map(|ip| SocketAddr::new(ip, DISCARD_PORT)));

    let mut candidates: Vec<IpAddr> = destinations
        .into_iter()
        .filter_map(source_address)
        .filter(|ip| is_local(*ip) || ip.is_ipv6())
        .collect();
    candidates.sort_by_key(IpAddr::is_loopback);

    let Some(best) = candidates.first().copied() else {
        return Vec::new();
    };
    let other_family = candidates
        .into_iter()
        .find(|ip| ip.is_ipv4() != best.is_ipv4() && !ip.is_loopback());
    [best].into_iter().chain(other_family).collect()
}

/// A connection that is closed when this value is dropped.
struct OpenConnection {
    peer_ip: IpAddr,
    /// True if the connection has presented a valid peer token.
    is_authenticated: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Frees a slot for a new connection. Authenticated and unauthenticated connections have separate
/// pools. When a pool is full, the host with the most connections loses its oldest one.
fn make_room(connections: &mut Vec<OpenConnection>) {
    connections.retain(|connection| !connection.task.is_finished());
    for is_authenticated in [false, true] {
        loop {
            let pool = connections.iter().enumerate().filter(|(_, connection)| {
                connection.is_authenticated.load(Ordering::Relaxed) == is_authenticated
            });
            let pool: Vec<(usize, IpAddr)> = pool
                .map(|(index, connection)| (index, connection.peer_ip))
                .collect();
            if pool.len() < MAX_CONNECTIONS {
                break;
            }
            // `max_by_key` returns the last of equal items, so reversing selects the oldest.
            let busiest = pool.iter().rev().max_by_key(|(_, peer_ip)| {
                pool.iter()
                    .filter(|(_, other_ip)| other_ip == peer_ip)
                    .count()
            });
            connections.remove(busiest.map_or(0, |(index, _)| *index));
        }
    }
}

impl Listener {
    /// Periodically announces this machine's current addresses to the server.
    async fn announce(self: Arc<Self>, port: u16, fingerprint: String) {
        loop {
            let projects: Vec<_> = self.projects.lock().values().cloned().collect();
            let addresses = match projects.first() {
                Some(project) => local_addresses(&project.origin.client().address()).await,
                None => Vec::new(),
            };
            let addresses: Vec<SocketAddr> = addresses
                .into_iter()
                .map(|address| SocketAddr::new(address, port))
                .collect();

            for project in projects {
                project.origin.peers().announce(WireListener {
                    addresses: addresses.clone(),
                    fingerprint: fingerprint.clone(),
                    publishes: project.served.is_publishing(),
                });
            }
            let _ = tokio::time::timeout(ANNOUNCE_INTERVAL, self.added.notified()).await;
        }
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, tls: Tls, name: String) {
        let mut connections = Vec::new();
        loop {
            let (socket, peer_address) = next_connection(|| listener.accept()).await;
            let peer_ip = peer_address.ip();
            let is_nearby = is_local(peer_ip)
                || socket
                    .local_addr()
                    .is_ok_and(|local| is_same_network(local.ip(), peer_ip));
            if !is_nearby {
                continue;
            }

            make_room(&mut connections);
            let is_authenticated = Arc::<AtomicBool>::default();
            let serve = self.clone().serve(
                socket,
                tls.acceptor(),
                name.clone(),
                is_authenticated.clone(),
            );
            let task = tokio::spawn(serve);
            connections.push(OpenConnection {
                peer_ip,
                is_authenticated,
                task,
            });
        }
    }

    /// Serves the requests on one connection.
    async fn serve(
        self: Arc<Self>,
        socket: TcpStream,
        acceptor: TlsAcceptor,
        name: String,
        is_authenticated: Arc<AtomicBool>,
    ) {
        // Best effort: without these options the connection is slower, and a stalled peer keeps its
        // slot.
        let _ = socket.set_nodelay(true);
        let _ = set_tcp_user_timeout(&socket, STALL_TIMEOUT_MS);

        let handshake = async {
            let start = LazyConfigAcceptor::new(Default::default(), socket)
                .await
                .ok()?;
            if start.client_hello().server_name() != Some(&name) {
                return None;
            }
            start.into_stream(acceptor.config().clone()).await.ok()
        };
        let Ok(Some(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await else {
            return;
        };

        let service = service_fn(move |request: Request<Incoming>| {
            let response = self
                .clone()
                .handle_request(request, is_authenticated.clone());
            async move { Ok::<_, !>(response.await) }
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .max_buf_size(MAX_REQUEST_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = connection.await {
            tracing::debug!(%error, "connection failed");
        }
    }

    /// Handles a request if it carries a valid peer token, and rejects it otherwise.
    async fn handle_request(
        self: Arc<Self>,
        request: Request<Incoming>,
        authenticated: Arc<AtomicBool>,
    ) -> Response<Frames> {
        let peer_token = request
            .headers()
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok())
            .and_then(|value| value.strip_prefix("Bearer "))
            .unwrap_or_default()
            .to_owned();
        let path = request.uri().path().trim_start_matches('/');
        let (project_id, path) = path.split_at(path.find('/').unwrap_or(path.len()));
        let path = path.to_owned();

        // A token counts only for a project whose peer list has it.
        let mut project = self.projects.lock().get(project_id).cloned();
        if let Some(found) = &project {
            let peer = found.origin.peers().authenticate_or_wait(&peer_token).await;
            if peer.is_none() {
                project = None;
            }
        }
        authenticated.store(project.is_some(), Ordering::Relaxed);

        // With a capacity of one, the next frame is read while the previous one is being sent.
        let (frames, body) = mpsc::channel(1);
        let mut response = Response::new(Frames(body));
        let status = match project {
            None => {
                response
                    .headers_mut()
                    .insert(CONNECTION, HeaderValue::from_static("close"));
                StatusCode::FORBIDDEN
            }
            Some(project) if project.served.pause().is_some() => StatusCode::SERVICE_UNAVAILABLE,
            Some(project) => {
                response.headers_mut().insert(CONTENT_TYPE, OCTET_STREAM);
                let reply = Reply {
                    project,
                    limiter: self.limiter.clone(),
                    peer_token,
                    frames,
                };
                reply.start(request, &path).await
            }
        };
        *response.status_mut() = status;
        response
    }
}

/// The response to a peer.
struct Reply {
    project: Arc<PeerProject>,
    limiter: Arc<dyn RateLimiter>,
    /// The peer's token.
    peer_token: String,
    frames: mpsc::Sender<Bytes>,
}

impl Reply {
    /// Starts sending the response body, and returns the status code. `path` is relative to the
    /// project.
    async fn start(self, request: Request<Incoming>, path: &str) -> StatusCode {
        let (head, body) = request.into_parts();
        match (head.method, path.rsplit_once('/')) {
            (Method::GET, Some(("/summary", salt))) => self.send_bloom_filter(salt).await,
            (Method::POST, Some(("/chunks", file))) => {
                let body = Limited::new(body, MAX_FETCH_CHUNKS * CHUNK_ID_BYTES).collect();
                let Ok(Ok(body)) = tokio::time::timeout(REQUEST_TIMEOUT, body).await else {
                    return StatusCode::BAD_REQUEST;
                };
                let Ok(file) = file.parse() else {
                    return StatusCode::BAD_REQUEST;
                };

                let body = body.to_bytes();
                let (ids, _) = body.as_chunks();
                let ids = ids.iter().map(|id| ChunkId(*id)).collect();
                tokio::spawn(self.send_chunks(NodeId(file), ids));
                StatusCode::OK
            }
            (Method::POST, Some(("", "slices"))) => {
                let body = Limited::new(body, SliceRequest::HEADER_BYTES + BloomFilter::MAX_BYTES)
                    .collect();
                let Ok(Ok(body)) = tokio::time::timeout(REQUEST_TIMEOUT, body).await else {
                    return StatusCode::BAD_REQUEST;
                };
                let body = body.to_bytes();
                let Some(request) = SliceRequest::decode(&body) else {
                    return StatusCode::BAD_REQUEST;
                };

                tokio::spawn(self.send_slices(request.node, request.count, body.clone()));
                StatusCode::OK
            }
            _ => StatusCode::NOT_FOUND,
        }
    }

    /// Sends the Bloom filter of the served chunks. An encoded filter starts with its salt, so if
    /// it starts with the `salt` that the peer sent, the peer already has this filter and it is not
    /// sent again.
    async fn send_bloom_filter(self, salt: &str) -> StatusCode {
        let served = self.project.served.clone();
        if served.is_refresh_due(REFRESH_AGE_FACTOR) {
            let served = served.clone();
            let _ = tokio::time::timeout(
                REFRESH_TIMEOUT,
                tokio::task::spawn_blocking(move || served.refresh()),
            )
            .await;
        }
        let Some(filter) = served.bloom_filter() else {
            return StatusCode::SERVICE_UNAVAILABLE;
        };
        if hex::decode(salt).is_some_and(|salt| !salt.is_empty() && filter.starts_with(&salt)) {
            return StatusCode::NO_CONTENT;
        }
        // Bypass the rate limit, which could be so low that the peer would never receive the
        // filter.
        let _ = self.frames.try_send(filter);
        StatusCode::OK
    }

    /// Returns `None` once the peer has lost access.
    fn peer_name(&self) -> Option<String> {
        let peer = self.project.origin.peers().authenticate(&self.peer_token)?;
        Some(peer.name().to_owned())
    }

    /// Sends chunks in the same length-prefixed format as the server.
    async fn send_chunks(self, file: NodeId, ids: Vec<ChunkId>) -> Option<()> {
        for id in ids {
            let served = self.project.served.clone();
            let peer = self.peer_name()?;
            let frame = tokio::task::spawn_blocking(move || frame(&served, &peer, file, &id))
                .await
                .ok()?;
            self.send_content(file, frame).await?;
        }
        Some(())
    }

    /// Responds to an encoded [`SliceRequest`], which asks for up to `count` slices of a file that
    /// the peer lacks. The response is always `count` frames for slices and one for the root hash.
    /// Frames that this device cannot fill are marked as absent.
    async fn send_slices(self, node: NodeId, count: usize, request: Bytes) -> Option<()> {
        let served = self.project.served.clone();
        let found =
            tokio::task::spawn_blocking(move || served.slices(&SliceRequest::decode(&request)?));
        let Some((file, ids)) = found.await.ok()? else {
            return self
                .send(FrameHeader::Absent.encode().repeat(count + 1).into())
                .await;
        };

        let file = Arc::new(file);
        let mut trailer = FrameHeader::Absent.encode().repeat(count - ids.len());
        trailer.extend(length_prefixed(&file.final_frame()));
        for id in ids {
            let served = self.project.served.clone();
            let file = file.clone();
            let peer = self.peer_name()?;
            let frame = tokio::task::spawn_blocking(move || {
                let mut slice = Vec::new();
                served.find(&peer, node, &id, &mut slice);
                if slice.is_empty() {
                    FrameHeader::Absent.encode().to_vec()
                } else {
                    length_prefixed(&file.encrypt(&slice))
                }
            });
            self.send_content(node, frame.await.ok()?).await?;
        }
        self.send(trailer.into()).await
    }

    /// Like [`Reply::send`], but also gives up once `file` is paused.
    async fn send_content(&self, file: NodeId, frame: Vec<u8>) -> Option<()> {
        let mut sending = std::pin::pin!(self.send(frame.into()));
        loop {
            if let Ok(sent) = tokio::time::timeout(PAUSE_CHECK_INTERVAL, &mut sending).await {
                return sent;
            }
            let served = self.project.served.clone();
            let is_paused = tokio::task::spawn_blocking(move || served.is_paused(file));
            if is_paused.await.ok()? {
                return None;
            }
        }
    }

    /// Sends bytes at the rate that the limits allow. Returns `None` once the peer has disconnected
    /// or lost access, or this device may no longer send.
    async fn send(&self, bytes: Bytes) -> Option<()> {
        let client = self.project.origin.client();
        let sending = async { Ok(self.send_paced(bytes).await) };
        client.unless_held(Direction::Up, sending).await.ok()?
    }

    async fn send_paced(&self, mut bytes: Bytes) -> Option<()> {
        let mut meter = self.limiter.stream(Flow::Up);
        while !bytes.is_empty() {
            let allowed = std::future::poll_fn(|context| {
                meter.poll_allowed(context, StreamClass::Bulk, bytes.len())
            });
            let allowed = tokio::select! {
                allowed = allowed => allowed,
                () = self.frames.closed() => return None,
            };
            let block = bytes.split_to(allowed.clamp(1, bytes.len()));
            meter.record_transferred(block.len());
            let permit = self.frames.reserve().await.ok()?;
            // Check the token for every block, because the peer may lose access at any time.
            self.project
                .origin
                .peers()
                .authenticate(&self.peer_token)?
                .record_sent(block.len());
            permit.send(block);
        }
        Some(())
    }
}

/// Reads a chunk into a frame. The chunk is compressed if it shrinks.
fn frame(served: &ServedChunks, peer: &str, file: NodeId, id: &ChunkId) -> Vec<u8> {
    let _span = tracing::debug_span!("request", node = %file, chunk = %id).entered();
    // Start with an `Absent` header. If `find` appends the chunk, the header is replaced below.
    let mut frame = FrameHeader::Absent.encode().to_vec();
    served.find(peer, file, id, &mut frame);
    if let Some((header, body)) = frame.split_first_chunk_mut()
        && !body.is_empty()
    {
        if let Some(compressed) = compress(body) {
            return [
                &FrameHeader::Compressed(compressed.len()).encode()[..],
                &compressed,
            ]
            .concat();
        }
        *header = FrameHeader::Plain(body.len()).encode();
    }
    frame
}

/// Prefixes `body` with its length.
fn length_prefixed(body: &[u8]) -> Vec<u8> {
    [&FrameHeader::Plain(body.len()).encode()[..], body].concat()
}

/// The body of a response.
struct Frames(mpsc::Receiver<Bytes>);

impl Body for Frames {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        self.0
            .poll_recv(context)
            .map(|frame| frame.map(|bytes| Ok(Frame::data(bytes))))
    }
}
