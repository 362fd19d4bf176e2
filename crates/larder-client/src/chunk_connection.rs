//! Fetches chunks over dedicated connections.
//!
//! The calling thread drives its own connection, and each chunk is read from the socket straight
//! into its final buffer. With the [`ApiClient`] pool, another thread would have to wake up for
//! every 32 KiB, wake the caller, and have the data copied.
//!
//! See `docs/decisions/0131-dedicated-chunk-connections.md`.

use crate::connection::ApiClient;
use crate::frames::unpack_frame;
use crate::rate_limits::{Flow, ResponsePacer};
use crate::response::{Body, read_head};
use crate::response_timeout::ResponseTimeout;
use crate::server::{PROBLEM_JSON, has_media_type};
use bytes::Bytes;
use http::response::Parts;
use http::{HeaderValue, StatusCode, Uri, Version, header};
use larder_core::{ChunkId, DeterministicCipher, Error, NodeId, Result};
use larder_device_proto::{Cancel, ChunkCallback, FileChunk, FrameHeader, MAX_CHUNK_BYTES};
use larder_http::client::{CONNECT_TIMEOUT, Stream};
use larder_policy::{Direction, StreamClass};
use parking_lot::Mutex;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::runtime::Runtime;

/// The maximum number of idle connections, which matches the number that a device uses
/// concurrently.
const MAX_IDLE_CONNECTIONS: usize = 8;
/// The maximum number of connections that are opened ahead of time.
const MAX_PREPARED_CONNECTIONS: usize = 2;
/// How long to wait for a response to start on a reused connection. The request is then resent on a
/// new connection, because the network may have changed. While the server is silent, callers
/// abandon and repeat their requests. This timeout must be shorter than their retry interval, or no
/// attempt would ever open a new connection.
const REUSED_CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the end of a response after its last chunk. The connection can be reused
/// only if the end of the response has been read.
const BODY_END_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of the buffer for headers and length prefixes, in bytes. Larger reads bypass it.
const BUFFER_BYTES: usize = 4 << 10;
/// The maximum length of a text response.
const MAX_TEXT_BYTES: usize = 64 << 10;
/// The media type of IDs and chunks.
pub(crate) const BINARY: &str = "application/octet-stream";

type Socket = BufReader<Box<dyn Stream>>;

/// Chunks to fetch.
#[derive(Clone, Copy)]
pub(crate) struct ChunkFetch<'a> {
    pub(crate) file: NodeId,
    pub(crate) ids: &'a [ChunkId],
    /// Cancels the call, and indicates whether an application is waiting for it.
    pub(crate) cancel: &'a Cancel,
    pub(crate) kind: FetchKind<'a>,
    /// For a request to a peer, the timeout and the signal that fires when the peer's access is
    /// revoked. `None` for a request to the server.
    pub(crate) peer_timeout: Option<(Duration, &'a Cancel)>,
}

/// What a [`ChunkFetch`] requests.
#[derive(Clone, Copy)]
pub(crate) enum FetchKind<'a> {
    /// The chunks `ids` of `file`.
    OneFile,
    /// These chunks, each of which names its own file.
    SeveralFiles(&'a [FileChunk]),
    /// A round of a focused sync, with the request body and the number of frames in the response.
    Slices { body: &'a [u8], frames: usize },
}

impl<'a> ChunkFetch<'a> {
    /// Describes a request to the server for chunks of one file.
    pub(crate) fn new(file: NodeId, ids: &'a [ChunkId], cancel: &'a Cancel) -> Self {
        Self {
            file,
            ids,
            cancel,
            kind: FetchKind::OneFile,
            peer_timeout: None,
        }
    }

    /// Returns the request for the chunks after the first `count`, or `None` for a focused sync.
    fn skip(mut self, count: usize) -> Option<Self> {
        match self.kind {
            FetchKind::OneFile => self.ids = &self.ids[count..],
            FetchKind::SeveralFiles(chunks) => {
                self.kind = FetchKind::SeveralFiles(&chunks[count..])
            }
            FetchKind::Slices { .. } => return None,
        }
        Some(self)
    }

    /// Returns the request body, and the number of frames in the response.
    fn encode(&self) -> (Vec<u8>, usize) {
        match self.kind {
            FetchKind::OneFile => {
                let body = self.ids.iter().flat_map(|id| id.0).collect();
                (body, self.ids.len())
            }
            FetchKind::SeveralFiles(chunks) => {
                let body = chunks.iter().flat_map(FileChunk::encode).collect();
                (body, chunks.len())
            }
            FetchKind::Slices { body, frames } => (body.to_vec(), frames),
        }
    }

    /// Completes when the request should be aborted.
    async fn cancelled(&self) {
        let Some((timeout, revoked)) = self.peer_timeout else {
            return self.cancel.cancelled().await;
        };
        // A request to a peer also ends when the timeout expires or the peer's access is revoked.
        tokio::select! {
            () = self.cancel.cancelled() => {}
            _ = tokio::time::timeout(timeout, revoked.cancelled()) => {}
        }
    }
}

/// A pool of idle connections.
#[derive(Default)]
pub(crate) struct ChunkConnections {
    idle: Mutex<Vec<ChunkConnection>>,
    /// Held while a connection is opened in advance.
    preparing: Mutex<()>,
}

/// A connection to reuse, if any, and the pool of other idle connections.
struct IdleSockets<'a> {
    socket: Option<Socket>,
    idle: &'a ChunkConnections,
}

/// A connection, if it is open, and the runtime that drives it while a call uses it.
struct ChunkConnection {
    /// `None` only in `drop`.
    runtime: Option<Runtime>,
    /// The server's address when `socket` was opened.
    address: String,
    socket: Option<Socket>,
}

impl ChunkConnection {
    fn new() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|e| Error::io("start a connection", e))?;
        Ok(Self {
            runtime: Some(runtime),
            address: String::new(),
            socket: None,
        })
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
    /// Same as [`Origin::chunks`](larder_device_proto::Origin::chunks).
    pub(crate) fn fetch(
        &self,
        connection: &ApiClient,
        path: &str,
        wanted: &ChunkFetch<'_>,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let mut remaining = *wanted;
        let mut received = 0;
        loop {
            let result = self.fetch_once(connection, path, &remaining, &mut |_, body| {
                received += 1;
                on_chunk(received - 1, body)
            });
            match result {
                Err(error) if error.is_held() && connection.gate.waits => {
                    remaining = wanted.skip(received).ok_or(error)?;
                }
                result => return result,
            }

            connection.block_on(async {
                tokio::select! {
                    () = connection.until_open(Direction::Down) => Ok(()),
                    () = wanted.cancelled() => Err(Error::unavailable("the request was canceled")),
                }
            })?;
        }
    }

    /// Sends one request, which ends early if the gate closes.
    fn fetch_once(
        &self,
        connection: &ApiClient,
        path: &str,
        wanted: &ChunkFetch<'_>,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let gate = &connection.gate;
        gate.check(Direction::Down, Some(wanted.cancel))?;

        // Probes use the client's pool, so they must run on the client's runtime.
        connection.block_on(async {
            tokio::select! {
                biased;
                found = connection.find_server(None) => found,
                () = wanted.cancelled() => Err(Error::unavailable("the request was canceled")),
            }
        })?;

        let idle = self.idle.lock().pop();
        let mut chunk_connection = match idle {
            Some(idle) => idle,
            None => ChunkConnection::new()?,
        };
        let address = connection.address();
        if chunk_connection.address != address {
            chunk_connection.socket = None;
            chunk_connection.address = address;
        }
        let reusable = IdleSockets {
            socket: chunk_connection.socket.take(),
            idle: self,
        };

        let work = async {
            let fetch = connection.fetch(reusable, path, wanted, on_chunk);
            let response = tokio::select! {
                response = gate.guard(Direction::Down, Some(wanted.cancel), fetch) => response?,
                () = wanted.cancelled() => {
                    return Err(Error::unavailable("the request was canceled"));
                }
            };
            Ok(response.finish().await)
        };
        let runtime = chunk_connection
            .runtime
            .as_ref()
            .expect("a connection has a runtime until it is dropped");
        let result = match runtime.block_on(connection.unless_shut_down(work)) {
            Ok(socket) => {
                chunk_connection.socket = socket;
                Ok(())
            }
            Err(error) => Err(error),
        };

        self.release(chunk_connection);
        result
    }

    /// Opens a connection ahead of time. If this fails, the next call opens its own.
    pub(crate) fn prepare(&self, connection: &ApiClient) {
        // Every project of a device asks for this.
        let Some(_guard) = self.preparing.try_lock() else {
            return;
        };
        if self.idle.lock().len() >= MAX_PREPARED_CONNECTIONS {
            return;
        }

        let open = async {
            let uri = connection.uri("")?;
            connection.open(&uri).await
        };
        if let Ok(mut chunk_connection) = ChunkConnection::new()
            && let Some(runtime) = &chunk_connection.runtime
            && let Ok(socket) = runtime.block_on(connection.unless_shut_down(open))
        {
            chunk_connection.socket = Some(socket);
            chunk_connection.address = connection.address();
            self.release(chunk_connection);
        }
    }

    /// Closes all idle connections.
    pub(crate) fn drop_idle(&self) {
        // The binding makes the connections close only after the lock is released.
        let _closed = std::mem::take(&mut *self.idle.lock());
    }

    /// Keeps a connection for the next call, if it is open.
    fn release(&self, chunk_connection: ChunkConnection) {
        let mut idle = self.idle.lock();
        if chunk_connection.socket.is_some() && idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push(chunk_connection);
        }
    }
}

impl ApiClient {
    /// Fetches chunks over a reused or new connection. Returns the response once all chunks have
    /// been read.
    async fn fetch(
        &self,
        reusable: IdleSockets<'_>,
        path: &str,
        wanted: &ChunkFetch<'_>,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<OpenResponse<'_>> {
        let authorization = self.server.authorization();
        let uri = self.uri(path)?;
        let (body, frames) = wanted.encode();
        let request = self.encode_chunk_request(&uri, &authorization, &body)?;
        self.pacer(Flow::Up, wanted).charge(request.len()).await;
        let (socket, head) = self.send_chunk_request(reusable, &uri, &request).await?;

        let body = Body::new(&head, socket).map_err(|e| self.server.unreachable(e))?;
        let pacer = self.pacer(Flow::Down(Some(wanted.file)), wanted);
        let timeout = ResponseTimeout::for_chunks(self.chunk_timeouts);
        let is_persistent = is_persistent(&head);
        let mut response = OpenResponse {
            connection: self,
            body,
            pacer,
            timeout,
            is_persistent,
        };

        if !head.status.is_success() || !has_media_type(&head.headers, BINARY) {
            let problem = if has_media_type(&head.headers, PROBLEM_JSON) {
                response.text().await.ok()
            } else {
                None
            };
            return Err(self
                .server
                .rejection(&head, problem.as_deref(), &authorization));
        }
        self.record_received();

        let max_length = match wanted.kind {
            // Slices arrive encrypted.
            FetchKind::Slices { .. } => MAX_CHUNK_BYTES + DeterministicCipher::OVERHEAD_BYTES,
            FetchKind::OneFile | FetchKind::SeveralFiles(_) => MAX_CHUNK_BYTES,
        };
        for at in 0..frames {
            if let FetchKind::SeveralFiles(chunks) = wanted.kind {
                // Each chunk counts against the limits of its own file.
                response.pacer = self.pacer(Flow::Down(Some(chunks[at].node)), wanted);
            }

            let header = response.read_exact(FrameHeader::BYTES).await?;
            let header =
                FrameHeader::decode(header[..].try_into().expect("a whole header was read"));
            let length = header.payload_bytes();
            if length > max_length {
                return Err(self.server.invalid_response("a chunk that is too long"));
            }

            let payload = Bytes::from(response.read_exact(length).await?);
            on_chunk(at, unpack_frame(header, payload)?)?;
        }
        Ok(response)
    }

    fn uri(&self, path: &str) -> Result<Uri> {
        Uri::try_from(self.server.url(path)).map_err(|e| self.server.invalid_url(e.into()))
    }

    fn pacer(&self, flow: Flow, wanted: &ChunkFetch<'_>) -> ResponsePacer {
        let class = match flow {
            // The request for chunks must not queue behind uploads.
            Flow::Up | Flow::BackgroundUp => StreamClass::Small,
            Flow::Down(_) if wanted.cancel.is_requested() => StreamClass::Requested,
            Flow::Down(_) => self.class(),
        };
        ResponsePacer {
            class,
            limiter: self.rate_limiter.stream(flow),
            urgency: Some(wanted.cancel.clone()),
        }
    }

    /// Encodes the HTTP/1.1 request for chunks. Source: RFC 9112 § 3.
    fn encode_chunk_request(&self, uri: &Uri, authorization: &str, body: &[u8]) -> Result<Vec<u8>> {
        let host = uri.authority().map_or("", |authority| authority.as_str());
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        // Validate the token, because a line break in it would inject headers.
        HeaderValue::try_from(authorization).map_err(|e| self.server.invalid_url(e.into()))?;
        let length = body.len();
        let mut chunk_request = format!(
            "POST {target} HTTP/1.1\r\nHost: {host}\r\nAuthorization: {authorization}\r\n\
             Content-Type: {BINARY}\r\nContent-Length: {length}\r\n\r\n"
        )
        .into_bytes();
        chunk_request.extend_from_slice(body);
        Ok(chunk_request)
    }

    /// Sends a request and returns the connection with the head of the response.
    async fn send_chunk_request(
        &self,
        reusable: IdleSockets<'_>,
        uri: &Uri,
        request: &[u8],
    ) -> Result<(Socket, Parts)> {
        if let Some(mut socket) = reusable.socket {
            let result =
                tokio::time::timeout(REUSED_CONNECTION_TIMEOUT, exchange(&mut socket, request))
                    .await;
            match result {
                Ok(Ok(head)) if head.status != StatusCode::REQUEST_TIMEOUT => {
                    return Ok((socket, head));
                }
                // The server has closed this connection.
                Ok(_) => {}
                // No response: the network has dropped this connection, and probably all other idle
                // ones, so close those in both pools. During an outage, a read gives up within this
                // timeout, so each stale connection would fail one read after the server is back.
                Err(_) => {
                    reusable.idle.drop_idle();
                    self.drop_idle();
                }
            }
        }

        let mut socket = self.open(uri).await?;
        let timeout = self.chunk_timeouts.response_timeout;
        let head = tokio::time::timeout(timeout, exchange(&mut socket, request))
            .await
            .map_err(|_| self.server.timed_out())?
            .map_err(|e| self.server.unreachable(e))?;
        Ok((socket, head))
    }

    /// Opens a connection.
    async fn open(&self, uri: &Uri) -> Result<Socket> {
        let open = self.http.connect(uri.clone());
        let wait = CONNECT_TIMEOUT.min(self.chunk_timeouts.response_timeout);
        let stream = tokio::time::timeout(wait, open)
            .await
            .map_err(|_| self.server.timed_out())?;
        let stream = stream.map_err(|e| self.server.unreachable(e))?;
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
struct OpenResponse<'a> {
    connection: &'a ApiClient,
    body: Body<Socket>,
    pacer: ResponsePacer,
    timeout: ResponseTimeout,
    /// The connection stays open after the response.
    is_persistent: bool,
}

impl OpenResponse<'_> {
    /// Returns the next `len` bytes.
    async fn read_exact(&mut self, len: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            if self.read(&mut bytes, len).await? == 0 {
                return Err(self
                    .connection
                    .server
                    .unreachable("the response ended early"));
            }
        }
        Ok(bytes)
    }

    /// Waits for the end of the response. Returns the connection if it can be used again.
    async fn finish(mut self) -> Option<Socket> {
        let has_ended = tokio::time::timeout(BODY_END_TIMEOUT, self.body.is_finished()).await;
        let socket = self.body.into_socket();
        let is_clean = matches!(has_ended, Ok(Ok(true))) && socket.buffer().is_empty();
        (is_clean && self.is_persistent).then_some(socket)
    }

    /// Reads the body of a short text response.
    async fn text(&mut self) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(MAX_TEXT_BYTES);
        while bytes.len() < MAX_TEXT_BYTES {
            if self.read(&mut bytes, MAX_TEXT_BYTES).await? == 0 {
                break;
            }
        }
        Ok(bytes)
    }

    /// Reads more bytes into `buffer`, up to a total of `len`, as soon as the rate limit allows.
    /// Returns the number of bytes read, or 0 at the end of the body.
    async fn read(&mut self, buffer: &mut Vec<u8>, len: usize) -> Result<usize> {
        let server = &self.connection.server;
        let allowed = self.pacer.acquire(len - buffer.len()).await;
        let read = self.timeout.wait(self.body.read(buffer, allowed)).await;
        let read = read
            .ok_or_else(|| server.timed_out())?
            .map_err(|e| server.unreachable(e))?;
        self.connection.record_received();
        self.pacer.limiter.record_transferred(read);
        self.timeout.credit(read);
        if let Some(call) = &self.pacer.urgency {
            call.record_progress();
        }
        Ok(read)
    }
}
