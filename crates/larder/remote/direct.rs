//! Lets devices in the same network read published files from this machine, without the server in between.
//!
//! Readers learn from the server where this machine is. It sends nothing but chunks, and only those for which
//! the server has signed the request: see [`WireListener`].

use crate::random;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use larder_core::{ChunkId, Error, NodeId, Result, hex};
use larder_http::system::accept::next_connection;
use larder_http::tls::self_signed::{self, OUTSIDE, own_address};
use larder_http::tls::{FINGERPRINT, Tls};
use larder_protocol::{ABSENT_CHUNK, CHUNK_ID_BYTES, FETCHED_MAX, WireListener, is_local};
use larder_remote::{Flow, HttpOrigin, RateLimiter};
use larder_sync::FindChunk;
use parking_lot::Mutex;
use rustix::net::sockopt::set_tcp_user_timeout;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::MissedTickBehavior;
use tokio_rustls::TlsAcceptor;

/// The most connections: those of eight devices.
const CONNECTIONS_MAX: usize = 64;
/// Maximum time for a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Maximum time for a request, and so also for an idle connection.
const REQUEST: Duration = Duration::from_secs(30);
/// Maximum time in which a reader may accept no bytes, in milliseconds.
const STALL_MS: u32 = 60_000;
/// Interval at which the server gets a new key, and the present address. A signature is valid for twice that
/// time.
const RENEWAL: Duration = Duration::from_secs(60);
/// The port in addresses to which nothing is sent: discard, RFC 863.
const NO_PORT: u16 = 9;
/// The media type of chunks.
const BYTES: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The chunks for readers, and the server that sends readers here.
pub struct DirectParts {
    /// Finds chunks of published files.
    pub find: FindChunk,
    /// Limits the rate.
    pub pace: Arc<dyn RateLimiter>,
    /// The server, which gets the address and the keys.
    pub origin: Arc<HttpOrigin>,
    /// The URL of the server.
    pub server: String,
}

/// A listening socket for readers in the same network.
pub struct DirectServer(JoinHandle<()>);

impl DirectServer {
    /// Listens at `port`, or at any free port for 0. Keeps a certificate in the directory `data`. Must run on
    /// a tokio runtime.
    pub fn start(data: &Path, port: u16, parts: DirectParts) -> Result<Self> {
        let failed = |e| Error::io(format!("--direct-port {port}"), e);
        let listener = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let listener = TcpListener::from_std(listener).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let tls = Tls::load(self_signed::files(data, Vec::new())?)?;
        let DirectParts { find, pace, origin, server } = parts;
        let chunks = Arc::new(SignedChunks { find, pace, announced: Mutex::default() });
        let listening = DirectListener { chunks, tls, port: address.port(), origin, server };
        Ok(Self(tokio::spawn(listening.run(listener))))
    }

    /// Closes the socket and all connections.
    pub fn end(&self) {
        self.0.abort();
    }
}

/// The task that accepts connections, and reports its address to the server.
struct DirectListener {
    chunks: Arc<SignedChunks>,
    tls: Tls,
    port: u16,
    origin: Arc<HttpOrigin>,
    server: String,
}

impl DirectListener {
    async fn run(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        let mut renewals = tokio::time::interval(RENEWAL);
        // After a delay, two at once would end the present signatures.
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (socket, peer) = tokio::select! {
                connection = next_connection(|| listener.accept()) => connection,
                _ = renewals.tick() => {
                    self.announce().await;
                    continue;
                }
            };
            while connections.try_join_next().is_some() {}
            if is_near(peer.ip()) && connections.len() < CONNECTIONS_MAX {
                connections.spawn(self.chunks.clone().serve(socket, self.tls.acceptor()));
            }
        }
    }

    /// Gives the server the present address, and a new key.
    async fn announce(&self) {
        let fingerprint = self.tls.fingerprint().replace(FINGERPRINT, "");
        let listener = address_beside(&self.server).await.map(|address| WireListener {
            address: SocketAddrV4::new(address, self.port),
            fingerprint,
            key: hex::digits(&random::array::<32>()),
        });
        let mut announced = self.chunks.announced.lock();
        announced.rotate_right(1);
        announced[0].clone_from(&listener);
        drop(announced);
        self.origin.announce(listener);
    }
}

fn is_near(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if is_local(address))
}

/// Returns the address under which others in a network with this machine reach it: if possible, that from
/// which it reaches the server, and one of this machine alone only if it has no other.
async fn address_beside(server: &str) -> Option<Ipv4Addr> {
    let authority = server.parse::<Uri>().ok()?.into_parts().authority?;
    let host = authority.host().trim_matches(['[', ']']);
    let found = tokio::net::lookup_host((host, NO_PORT)).await;
    let outside = OUTSIDE.map(|address| SocketAddr::new(address, NO_PORT));
    let own = found.into_iter().flatten().chain(outside).filter_map(own_address);
    let near = own.filter_map(|own| match own {
        IpAddr::V4(own) if is_local(own) => Some(own),
        _ => None,
    });
    near.min_by_key(Ipv4Addr::is_loopback)
}

/// The chunks that readers can get.
struct SignedChunks {
    find: FindChunk,
    pace: Arc<dyn RateLimiter>,
    /// The last two listeners that the server was given, because requests may have been signed with the
    /// earlier key.
    announced: Mutex<[Option<WireListener>; 2]>,
}

impl SignedChunks {
    /// Answers the requests of a connection.
    async fn serve(self: Arc<Self>, socket: TcpStream, acceptor: TlsAcceptor) {
        // Without these, the connection is slower, and a reader that accepts nothing keeps its place.
        let _ = socket.set_nodelay(true);
        let _ = set_tcp_user_timeout(&socket, STALL_MS);
        let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE, acceptor.accept(socket)).await else { return };
        let service = service_fn(move |request: Request<Incoming>| {
            let answer = self.clone().answer(request);
            async move { Ok::<_, Infallible>(answer.await) }
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST)
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = connection.await {
            tracing::debug!(%error, "connection failed");
        }
    }

    /// Answers a request as the server does: each chunk follows its length.
    async fn answer<B>(self: Arc<Self>, request: Request<B>) -> Response<Frames>
    where
        B: Body<Data = Bytes>,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let path = request.uri().path().to_owned();
        let body = Limited::new(request.into_body(), FETCHED_MAX * CHUNK_ID_BYTES).collect();
        let body = tokio::time::timeout(REQUEST, body).await.ok().and_then(|body| body.ok());
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        let ids: Vec<ChunkId> = body.as_chunks::<CHUNK_ID_BYTES>().0.iter().map(|id| ChunkId(*id)).collect();
        let node = self.announced.lock().iter().flatten().find_map(|known| known.admitted(&path, &ids));
        // One chunk is read while the one before is sent.
        let (sender, frames) = mpsc::channel(1);
        let mut response = Response::new(Frames(frames));
        match node {
            Some(node) => {
                response.headers_mut().insert(CONTENT_TYPE, BYTES);
                tokio::spawn(self.send(node, ids, sender));
            }
            None => *response.status_mut() = StatusCode::FORBIDDEN,
        }
        response
    }

    /// Returns the length of a chunk, and the chunk.
    fn frame(&self, node: NodeId, id: &ChunkId) -> Vec<u8> {
        let _span = tracing::debug_span!("request", %node, chunk = %id).entered();
        let mut frame = ABSENT_CHUNK.to_le_bytes().to_vec();
        (self.find)(node, id, &mut frame);
        if let Some((length, body)) = frame.split_first_chunk_mut::<4>()
            && !body.is_empty()
        {
            *length = (body.len() as u32).to_le_bytes();
        }
        frame
    }

    /// Sends chunks of a published file, until the reader leaves.
    async fn send(self: Arc<Self>, node: NodeId, ids: Vec<ChunkId>, frames: mpsc::Sender<Bytes>) {
        let mut meter = self.pace.stream(Flow::Up);
        for id in ids {
            let own = self.clone();
            let Ok(frame) = tokio::task::spawn_blocking(move || own.frame(node, &id)).await else { return };
            let bytes = frame.len();
            if frames.send(frame.into()).await.is_err() {
                return;
            }
            meter.moved(bytes);
            std::future::poll_fn(|context| meter.poll_allowed(context, true, 0)).await;
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;
    use larder_remote::Unlimited;

    #[test]
    fn only_signed_requests_get_chunks() {
        let known = ChunkId::from_body(b"abc");
        let ids = [known, ChunkId::from_body(b"gone")];
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1);
        let listener = |key: &str| WireListener { address, fingerprint: String::new(), key: key.to_owned() };
        let chunks = Arc::new(SignedChunks {
            find: Box::new(move |node, id, into| {
                if node == NodeId(7) && *id == known {
                    into.extend_from_slice(b"abc");
                }
            }),
            pace: Arc::new(Unlimited),
            announced: Mutex::new([Some(listener("new")), Some(listener("last"))]),
        });
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("the runtime starts");
        let ask = |path: &str, ids: &[ChunkId]| {
            let body: Vec<u8> = ids.iter().flat_map(|id| id.0).collect();
            let request =
                Request::post(path).body(Full::new(Bytes::from(body))).expect("the request is valid");
            runtime.block_on(async {
                let response = chunks.clone().answer(request).await;
                let status = response.status().as_u16();
                (status, response.into_body().collect().await.expect("the whole body arrives").to_bytes())
            })
        };
        let frames = Bytes::from_static(b"\x03\0\0\0abc\xff\xff\xff\xff");
        for key in ["new", "last"] {
            let path = listener(key).way(NodeId(7), &ids).path;
            assert_eq!(ask(&path, &ids), (200, frames.clone()), "{key}");
            assert_eq!(ask(&path, &ids[..1]), (403, Bytes::new()), "the signature is for both chunks");
        }
        let expired = listener("earlier").way(NodeId(7), &ids).path;
        for path in [&expired[..], "/", "/7", "/7/0"] {
            assert_eq!(ask(path, &ids), (403, Bytes::new()), "{path}");
        }
    }
}
