//! Fetches chunks over connections of their own.
//!
//! The calling thread drives its connection itself, and each chunk is read from the socket into its own
//! memory. Through the pool of [`ApiClient`], another thread would have to wake for every piece of 32 KiB,
//! wake the caller, and have it copied.
//!
//! See `docs/decisions/0131-chunks-have-connections-of-their-own.md`.

use crate::connection::ApiClient;
use crate::peer::{PROBLEM, is_of};
use crate::rate_limits::{Flow, ResponsePacer};
use crate::response::{Body, read_head};
use crate::response_timeout::ResponseTimeout;
use bytes::Bytes;
use http::response::Parts;
use http::{HeaderValue, StatusCode, Uri, Version, header};
use larder_core::{ChunkId, Error, NodeId, Result, Sealer};
use larder_gate::client::{CONNECT_TIMEOUT, Stream};
use larder_protocol::{ABSENT_CHUNK, CHUNK_MAX_BYTES, Cancel, ChunkCallback};
use parking_lot::Mutex;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::runtime::Runtime;

/// The most connections that are kept for the next call: as many as a device uses at the same time.
const IDLE_MAX: usize = 8;
/// Time limit for the start of a response over a kept connection. After that the request is sent again over a
/// new one, because the network may have changed meanwhile. This has to be shorter than the time between two
/// attempts of the planner while the server is silent, or none of them would open a new connection.
const KEPT_WAIT: Duration = Duration::from_secs(2);
/// Time limit for the end of a response after the last chunk. Without the end, the connection cannot be used
/// again.
const END_WAIT: Duration = Duration::from_secs(1);
/// The buffer for heads and lengths, in bytes. Longer reads bypass it.
const BUFFER_BYTES: usize = 4 << 10;
/// The longest response in text.
const TEXT_MAX_BYTES: usize = 64 << 10;
/// The media type of ids and chunks.
const BINARY: &str = "application/octet-stream";

type Socket = BufReader<Box<dyn Stream>>;

/// Chunks of one file to fetch.
#[derive(Clone, Copy)]
pub(crate) struct ChunkFetch<'a> {
    pub(crate) of: NodeId,
    pub(crate) ids: &'a [ChunkId],
    /// Ends the call, and shows whether an application waits for it.
    pub(crate) cancel: &'a Cancel,
    /// In a focused sync, the body that is sent instead of `ids`, and the number of frames in the response.
    pub(crate) slices: Option<(&'a [u8], usize)>,
    /// The time that a peer has, and the signal that it has lost access; `None` for the server.
    pub(crate) peer_limit: Option<(Duration, &'a Cancel)>,
}

impl ChunkFetch<'_> {
    /// Returns once the request is to end.
    async fn cancelled(&self) {
        let Some((limit, gone)) = self.peer_limit else { return self.cancel.cancelled().await };
        tokio::select! {
            () = self.cancel.cancelled() => {}
            _ = tokio::time::timeout(limit, gone.cancelled()) => {}
        }
    }
}

/// Open connections that no call uses now.
#[derive(Default)]
pub(crate) struct ChunkConnections(Mutex<Vec<ChunkConnection>>);

/// The connection of an earlier call, if there is one, and the others that no call uses.
struct IdleSockets<'a> {
    socket: Option<Socket>,
    idle: &'a ChunkConnections,
}

/// A connection, if it is open, and the runtime that drives it while a call uses it.
struct ChunkConnection {
    /// `None` only in `drop`.
    runtime: Option<Runtime>,
    socket: Option<Socket>,
}

impl ChunkConnection {
    fn new() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| Error::io("start a connection", e))?;
        Ok(Self { runtime: Some(runtime), socket: None })
    }
}

impl Drop for ChunkConnection {
    fn drop(&mut self) {
        // Dropping a runtime waits for its threads, which panics in asynchronous code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl ChunkConnections {
    /// Requests chunks with a POST to `path`, and waits for them.
    ///
    /// # Errors
    /// Same as [`Origin::chunks`](larder_protocol::Origin::chunks).
    pub(crate) fn fetch(
        &self,
        connection: &ApiClient,
        path: &str,
        wanted: &ChunkFetch<'_>,
        arrived: ChunkCallback<'_>,
    ) -> Result<()> {
        let idle = self.0.lock().pop();
        let mut chunk_connection = idle.map_or_else(ChunkConnection::new, Ok)?;
        let kept = IdleSockets { socket: chunk_connection.socket.take(), idle: self };
        let work = async {
            let answer = tokio::select! {
                answer = connection.fetch(kept, path, wanted, arrived) => answer?,
                () = wanted.cancelled() => {
                    return Err(Error::unavailable("the request was cancelled"));
                }
            };
            Ok(answer.end().await)
        };
        let runtime =
            chunk_connection.runtime.as_ref().expect("a connection has a runtime until it is dropped");
        let done = runtime.block_on(connection.unless_ended(work));
        let done = done.map(|socket| chunk_connection.socket = socket);
        self.put_back(chunk_connection);
        done
    }

    /// Opens a connection for a later call. If that fails, the call opens one.
    pub(crate) fn prepare(&self, connection: &ApiClient) {
        let open = async {
            let uri = connection.uri("")?;
            connection.open(&uri).await
        };
        if let Ok(mut chunk_connection) = ChunkConnection::new()
            && let Some(runtime) = &chunk_connection.runtime
            && let Ok(socket) = runtime.block_on(connection.unless_ended(open))
        {
            chunk_connection.socket = Some(socket);
            self.put_back(chunk_connection);
        }
    }

    /// Drops the connections that no call uses.
    pub(crate) fn drop_idle(&self) {
        let _lost = std::mem::take(&mut *self.0.lock());
    }

    /// Keeps a connection for the next call, if it is open.
    fn put_back(&self, chunk_connection: ChunkConnection) {
        let mut idle = self.0.lock();
        if chunk_connection.socket.is_some() && idle.len() < IDLE_MAX {
            idle.push(chunk_connection);
        }
    }
}

impl ApiClient {
    /// Fetches chunks over a kept connection or a new one. Returns the response once all are read.
    async fn fetch(
        &self,
        kept: IdleSockets<'_>,
        path: &str,
        wanted: &ChunkFetch<'_>,
        arrived: ChunkCallback<'_>,
    ) -> Result<Answer<'_>> {
        let authorization = self.peer.authorization();
        let uri = self.uri(path)?;
        let ids: Vec<u8> = wanted.ids.iter().flat_map(|id| id.0).collect();
        let (body, frames) = wanted.slices.unwrap_or((&ids, wanted.ids.len()));
        let request = self.request(&uri, &authorization, body)?;
        self.paid(Flow::Up, wanted).pay(request.len()).await;
        let (socket, head) = self.answer(kept, &uri, &request).await?;
        let body = Body::new(&head, socket).map_err(|e| self.peer.unreachable(e))?;
        let paid = self.paid(Flow::Down(Some(wanted.of)), wanted);
        let timeout = ResponseTimeout::of_chunks(self.patience);
        let is_persistent = is_persistent(&head);
        let mut answer = Answer { connection: self, body, paid, timeout, is_persistent };
        if !head.status.is_success() || !is_of(&head.headers, BINARY) {
            let problem = if is_of(&head.headers, PROBLEM) { answer.text().await.ok() } else { None };
            return Err(self.peer.refusal(&head, problem.as_deref(), &authorization));
        }
        self.note_received();
        for at in 0..frames {
            let length = answer.take(4).await?;
            let length = u32::from_le_bytes(length[..].try_into().expect("four bytes were taken"));
            if length != ABSENT_CHUNK
                && length as usize > CHUNK_MAX_BYTES + wanted.slices.map_or(0, |_| Sealer::ADDED_BYTES)
            {
                return Err(self.peer.invalid_response("a chunk that is too long"));
            }
            let chunk = if length == ABSENT_CHUNK { None } else { Some(answer.take(length as usize).await?) };
            arrived(at, chunk.map(Bytes::from))?;
        }
        Ok(answer)
    }

    fn uri(&self, path: &str) -> Result<Uri> {
        Uri::try_from(self.peer.url(path)).map_err(|e| self.peer.invalid_address(e.into()))
    }

    fn paid(&self, flow: Flow, wanted: &ChunkFetch<'_>) -> ResponsePacer {
        ResponsePacer { meter: self.pace.stream(flow), urgency: Some(wanted.cancel.clone()) }
    }

    /// Returns a request for chunks. Source: RFC 9112 § 3.
    fn request(&self, uri: &Uri, authorization: &str, body: &[u8]) -> Result<Vec<u8>> {
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        // A token with a line break would add headers.
        HeaderValue::try_from(authorization).map_err(|e| self.peer.invalid_address(e.into()))?;
        let length = body.len();
        let mut request = format!(
            "POST {target} HTTP/1.1\r\nHost: {host}\r\nAuthorization: {authorization}\r\n\
             Content-Type: {BINARY}\r\nContent-Length: {length}\r\n\r\n"
        )
        .into_bytes();
        request.extend_from_slice(body);
        Ok(request)
    }

    /// Sends a request and returns the connection with the head of the response.
    async fn answer(&self, kept: IdleSockets<'_>, uri: &Uri, request: &[u8]) -> Result<(Socket, Parts)> {
        if let Some(mut socket) = kept.socket {
            let answered = tokio::time::timeout(KEPT_WAIT, exchange(&mut socket, request)).await;
            match answered {
                Ok(Ok(head)) if head.status != StatusCode::REQUEST_TIMEOUT => return Ok((socket, head)),
                // The server has closed this connection.
                Ok(_) => {}
                // The network has lost it, and probably all others. During a silence, a read waits no longer
                // than this, so it would fail for each of them, even if the server is back.
                Err(_) => {
                    kept.idle.drop_idle();
                    self.drop_idle();
                }
            }
        }
        let mut socket = self.open(uri).await?;
        let head = tokio::time::timeout(self.patience.answer_wait, exchange(&mut socket, request)).await;
        let head = head.map_err(|_| self.peer.timed_out())?.map_err(|e| self.peer.unreachable(e))?;
        Ok((socket, head))
    }

    /// Opens a connection.
    async fn open(&self, uri: &Uri) -> Result<Socket> {
        let open = self.http.connect(uri.clone());
        let wait = CONNECT_TIMEOUT.min(self.patience.answer_wait);
        let stream = tokio::time::timeout(wait, open).await.map_err(|_| self.peer.timed_out())?;
        let stream = stream.map_err(|e| self.peer.unreachable(e))?;
        Ok(BufReader::with_capacity(BUFFER_BYTES, stream))
    }
}

async fn exchange(socket: &mut Socket, request: &[u8]) -> io::Result<Parts> {
    socket.write_all(request).await?;
    socket.flush().await?;
    read_head(socket).await
}

/// Returns true if the connection stays open after the response. Source: RFC 9112 § 9.3.
fn is_persistent(head: &Parts) -> bool {
    let closes = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"close");
    head.version == Version::HTTP_11 && !head.headers.get(header::CONNECTION).is_some_and(closes)
}

/// A response that is being read.
struct Answer<'a> {
    connection: &'a ApiClient,
    body: Body<Socket>,
    paid: ResponsePacer,
    timeout: ResponseTimeout,
    /// The connection stays open after the response.
    is_persistent: bool,
}

impl Answer<'_> {
    /// Returns the next `len` bytes.
    async fn take(&mut self, len: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            if self.read(&mut bytes, len).await? == 0 {
                return Err(self.connection.peer.unreachable("the response ended early"));
            }
        }
        Ok(bytes)
    }

    /// Waits for the end of the response. Returns the connection if it can be used again.
    async fn end(mut self) -> Option<Socket> {
        let is_over = tokio::time::timeout(END_WAIT, self.body.is_over()).await;
        let socket = self.body.into_socket();
        let is_clean = matches!(is_over, Ok(Ok(true))) && socket.buffer().is_empty();
        (is_clean && self.is_persistent).then_some(socket)
    }

    /// Returns the body of a short response in text.
    async fn text(&mut self) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(TEXT_MAX_BYTES);
        while bytes.len() < TEXT_MAX_BYTES && self.read(&mut bytes, TEXT_MAX_BYTES).await? > 0 {}
        Ok(bytes)
    }

    /// Appends the next bytes until there are `len`, as soon as the rate limit admits some. Returns their
    /// number; 0 at the end of the body.
    async fn read(&mut self, into: &mut Vec<u8>, len: usize) -> Result<usize> {
        let peer = &self.connection.peer;
        let allowed = self.paid.allowed(len - into.len()).await;
        let read = self.timeout.wait(self.body.read(into, allowed)).await;
        let read = read.ok_or_else(|| peer.timed_out())?.map_err(|e| peer.unreachable(e))?;
        self.connection.note_received();
        self.paid.meter.moved(read);
        self.timeout.earned(read);
        Ok(read)
    }
}
