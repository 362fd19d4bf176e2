//! HTTP requests to a server, each with a timeout.
//!
//! Asynchronous inside, so that requests can be cancelled; callers block.

use crate::peer::{Credentials, PROBLEM, Peer, TokenSource, is_of};
use crate::rate_limits::{Flow, PacedBody, RateLimiter, ResponsePacer, Unlimited};
use crate::response_timeout::{RESPONSE_TIMEOUT, ResponseLimits, ResponseTimeout};
use bytes::{Bytes, BytesMut};
use http::{HeaderName, Method, Request, StatusCode, header};
use larder_core::{Error, Result};
use larder_gate::client::{
    BodyError, CONNECT_TIMEOUT, ClientOptions, HttpClient, RequestBody, ResponseBody, TrustAnchor,
    TrustSource, Verifier,
};
use larder_policy::NetworkMode;
use serde::de::DeserializeOwned;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The longest JSON response.
const JSON_MAX_BYTES: usize = 64 << 20;
/// The media type of most requests and responses.
pub(crate) const JSON: &str = "application/json";
/// The content coding that a server may use for long listings. Source: RFC 8878.
const ZSTD: &str = "zstd";
/// How connections to a server or a peer are used.
const OPTIONS: ClientOptions = ClientOptions {
    idle_timeout: Duration::from_secs(60),
    idle_max: usize::MAX,
    // Up to twice this much is read ahead of the rate limit. With hyper's default of 400 KiB, a call limited
    // to 8 KiB/s read nothing for 50 s, and a server drops such a client after 30 s.
    buffer_bytes: 32 << 10,
    quick_ack: false,
};

/// A client of one server, with a pool of reusable connections.
pub struct ApiClient {
    pub(crate) http: HttpClient,
    verifier: Arc<Verifier>,
    pub(crate) peer: Peer,
    runtime: Handle,
    pub(crate) pace: Arc<dyn RateLimiter>,
    network_mode: watch::Sender<NetworkMode>,
    /// Grows with everything that is received.
    received: Arc<AtomicU64>,
    /// How long this machine may take to send chunks.
    pub(crate) patience: ResponseLimits,
    /// See [`ApiClient::with_body_timeout`].
    body_timeout: Duration,
    /// Set to true to end all calls.
    ended: watch::Sender<bool>,
    /// The thread that drives the connections, and the signal that ends it.
    thread: Option<(watch::Sender<bool>, JoinHandle<()>)>,
}

/// The purpose of a call.
#[derive(Clone, Copy, Default)]
pub(crate) struct Purpose {
    /// The call can wait: no application needs its response now.
    pub(crate) waits: bool,
    /// The response is a long-lived stream with little data.
    pub(crate) lasts: bool,
}

/// A request to the server. Without other values, it is a GET without a body.
#[derive(Default)]
pub(crate) struct ApiRequest<'a> {
    pub(crate) method: Method,
    /// Below `/api/v1/`; with a slash at the start, the whole path of the URL.
    pub(crate) path: &'a str,
    pub(crate) fields: &'a [(HeaderName, &'a str)],
    pub(crate) body: Vec<u8>,
    pub(crate) purpose: Purpose,
}

/// A response whose header has arrived.
pub(crate) struct ResponseHead {
    pub(crate) answer: http::Response<ResponseBody>,
    paid: ResponsePacer,
    /// The credentials of the request.
    authorization: String,
}

/// A response whose body is read piece by piece.
pub(crate) struct ResponseStream {
    body: ResponseBody,
    paid: ResponsePacer,
    timeout: ResponseTimeout,
    /// True if the body is compressed with Zstandard.
    is_packed: bool,
}

impl ApiClient {
    /// Creates a client of `server`. It trusts only `trusted`, or the system's certificates if that is empty.
    ///
    /// # Errors
    /// `Invalid` for invalid certificates; errors from starting a thread.
    pub fn new(server: &str, credentials: &Credentials<'_>, trusted: Vec<TrustAnchor>) -> Result<Self> {
        let verifier = Verifier::new(trusted)?;
        let http = HttpClient::new(verifier.clone(), OPTIONS)?;
        let ended = watch::Sender::new(false);
        let over = watch::Sender::new(false);
        let (runtime, thread) = spawn_runtime(over.subscribe())?;
        let thread = Some((over, thread));
        Ok(Self {
            http,
            verifier,
            peer: Peer::new(server, credentials),
            runtime,
            pace: Arc::new(Unlimited),
            network_mode: watch::Sender::default(),
            received: Arc::default(),
            patience: ResponseLimits::WITH_SERVER,
            body_timeout: RESPONSE_TIMEOUT,
            ended,
            thread,
        })
    }

    /// Returns a client of a device in the same network. It shares limits, the network mode and the end of
    /// all calls with this one.
    ///
    /// # Errors
    /// `Invalid` for an invalid certificate.
    pub(crate) fn beside(&self, server: &str, trusted: TrustAnchor, pass: &str) -> Result<Self> {
        let verifier = Verifier::new(vec![trusted])?;
        let http = HttpClient::new(verifier.clone(), OPTIONS)?;
        Ok(Self {
            http,
            verifier,
            peer: Peer::new(server, &Credentials::Token(pass)),
            runtime: self.runtime.clone(),
            pace: self.pace.clone(),
            network_mode: self.network_mode.clone(),
            received: self.received.clone(),
            patience: ResponseLimits::WITH_DEVICE,
            body_timeout: self.body_timeout,
            ended: self.ended.clone(),
            thread: None,
        })
    }

    /// Calls `token` for a new token if the server rejects the present one, and `trust` for the certificates
    /// to trust if the server shows another one.
    pub fn renewed(mut self, token: TokenSource, trust: TrustSource) -> Self {
        self.peer.renew_with(token);
        self.verifier.renew_with(trust);
        self
    }

    /// Sets how long a response body may take before it has to keep up a minimum rate. The default is 20 s.
    pub fn with_body_timeout(mut self, timeout: Duration) -> Self {
        self.body_timeout = timeout;
        self
    }

    /// Sends `code`, which the user's second factor shows, with the password.
    pub fn with_code(mut self, code: &str) -> Self {
        self.peer.add_code(code);
        self
    }

    /// Limits the transfer rate by `pace`.
    pub fn paced(mut self, pace: Arc<dyn RateLimiter>) -> Self {
        self.pace = pace;
        self
    }

    /// Sets how the network may be used from now on, and ends calls in progress if it may not be used at all.
    pub(crate) fn set_network_mode(&self, mode: NetworkMode) {
        self.network_mode.send_replace(mode);
    }

    /// Sends a request with a JSON body to `path`, and decodes the JSON response. The path is below
    /// `/api/v1/`, or begins with a slash. A response without a body is `null`.
    ///
    /// # Errors
    /// Errors as for every call of [`Origin`](larder_protocol::Origin), and those that the server returns.
    pub fn json<T: DeserializeOwned>(&self, method: Method, path: &str, body: Vec<u8>) -> Result<T> {
        self.json_for(method, path, body, Purpose::default())
    }

    /// Posts JSON; no application waits for the response.
    pub(crate) fn json_later<T: DeserializeOwned>(&self, path: &str, body: Vec<u8>) -> Result<T> {
        self.json_for(Method::POST, path, body, Purpose { waits: true, ..Purpose::default() })
    }

    fn json_for<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        purpose: Purpose,
    ) -> Result<T> {
        let fields = [(header::CONTENT_TYPE, JSON), (header::ACCEPT_ENCODING, ZSTD)];
        self.answer_to(ApiRequest { method, path, fields: &fields, body, purpose })
    }

    /// Posts bytes with these header fields to `path`, and decodes the JSON response as
    /// [`ApiClient::json`] does.
    ///
    /// # Errors
    /// Same as [`ApiClient::json`].
    pub fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        fields: &[(HeaderName, &str)],
        body: Vec<u8>,
    ) -> Result<T> {
        self.answer_to(ApiRequest { method: Method::POST, path, fields, body, purpose: Purpose::default() })
    }

    /// Sends a request, and decodes its JSON response.
    fn answer_to<T: DeserializeOwned>(&self, request: ApiRequest<'_>) -> Result<T> {
        let purpose = request.purpose;
        let bytes = self.block_on(async {
            let head = self.ask(request).await?;
            if head.answer.status() == StatusCode::NO_CONTENT {
                self.note_received();
                return Ok(Bytes::from_static(b"null"));
            }
            let answer = self.expect_type(head, JSON, purpose).await?;
            self.collect(answer).await
        })?;
        serde_json::from_slice(&bytes).map_err(|e| self.peer.invalid_response("invalid JSON").with_source(e))
    }

    /// Ends every call in progress and fails all later ones.
    pub fn end(&self) {
        self.ended.send_replace(true);
    }

    /// Waits for `work`, until all calls are ended or the network may not be used.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.runtime.block_on(self.unless_ended(work))
    }

    /// Returns the runtime that drives the connections.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns false once all calls are ended, and while the network may not be used.
    pub(crate) fn may_call(&self) -> bool {
        !*self.ended.borrow() && *self.network_mode.borrow() != NetworkMode::Offline
    }

    /// Carries out `work`, until all calls are ended or the network may not be used.
    pub(crate) async fn unless_ended<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut ended = self.ended.subscribe();
        let mut mode = self.network_mode.subscribe();
        tokio::select! {
            biased;
            _ = ended.wait_for(|ended| *ended) => Err(Error::unavailable("this mount is shutting down")),
            _ = mode.wait_for(|mode| *mode == NetworkMode::Offline) => Err(offline()),
            done = work => done,
        }
    }

    /// Returns a number that grows whenever the server sends something.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Records that the server sent something. The error page of a proxy in front of it does not count.
    pub(crate) fn note_received(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    /// Drops the connections of the pool that no call uses. Call it when the server did not respond on
    /// another one: the network has probably lost them all, and each would delay a call, even if the server
    /// is back.
    pub(crate) fn drop_idle(&self) {
        self.http.drop_idle();
    }

    /// Sends a request of media type `kind`, its only header field, and expects the same type in response, or
    /// returns an error.
    pub(crate) async fn send(&self, request: ApiRequest<'_>, kind: &str) -> Result<ResponseStream> {
        let purpose = request.purpose;
        let fields = [(header::CONTENT_TYPE, kind)];
        let head = self.ask(ApiRequest { fields: &fields, ..request }).await?;
        self.expect_type(head, kind, purpose).await
    }

    /// Sends a request; returns the response with any status.
    pub(crate) async fn ask(&self, request: ApiRequest<'_>) -> Result<ResponseHead> {
        let ApiRequest { method, path, fields, body, purpose } = request;
        if let Some(refusal) = self.network_mode.borrow().refusal(purpose.waits) {
            return Err(refusal);
        }
        let (body, sending) = PacedBody::new(body, !purpose.waits, self.pace.stream(Flow::Up));
        let authorization = self.peer.authorization();
        let request = Request::builder().method(method).uri(self.peer.url(path));
        let request = self.peer.identify(request, &authorization);
        let request = fields.iter().fold(request, |request, (name, value)| request.header(name, *value));
        let request = request.body(RequestBody::new(body)).map_err(|e| self.peer.invalid_address(e))?;
        let mut answer = self.http.send(request);
        let mut seen = 0;
        let answer = loop {
            match tokio::time::timeout(CONNECT_TIMEOUT + RESPONSE_TIMEOUT, &mut answer).await {
                Ok(answer) => break answer.map_err(|e| self.peer.unreachable(e))?,
                Err(_) if sending.goes_on(&mut seen) => {}
                Err(_) => {
                    self.drop_idle();
                    return Err(self.peer.timed_out());
                }
            }
        };
        let paid = ResponsePacer { meter: self.pace.stream(Flow::Down(None)), urgency: None };
        Ok(ResponseHead { answer, paid, authorization })
    }

    /// Checks that a response succeeded and has media type `kind`.
    pub(crate) async fn expect_type(
        &self,
        head: ResponseHead,
        kind: &str,
        purpose: Purpose,
    ) -> Result<ResponseStream> {
        let ResponseHead { answer, paid, authorization } = head;
        let (head, body) = answer.into_parts();
        let is_packed = head.headers.get(header::CONTENT_ENCODING).is_some_and(|coding| coding == ZSTD);
        if head.status.is_success() && is_of(&head.headers, kind) {
            self.note_received();
            let timeout = if purpose.lasts {
                ResponseTimeout::of_stream()
            } else {
                ResponseTimeout::of_response(self.body_timeout)
            };
            return Ok(ResponseStream { body, paid, timeout, is_packed });
        }
        let answer = ResponseStream {
            body,
            paid,
            timeout: ResponseTimeout::of_response(self.body_timeout),
            is_packed,
        };
        let problem = if is_of(&head.headers, PROBLEM) { self.collect(answer).await.ok() } else { None };
        Err(self.peer.refusal(&head, problem.as_deref(), &authorization))
    }

    /// Returns the whole body of a short response.
    pub(crate) async fn collect(&self, mut answer: ResponseStream) -> Result<Bytes> {
        answer.body.set_limit(JSON_MAX_BYTES as u64);
        let mut all = BytesMut::new();
        while let Some(piece) = self.piece(&mut answer).await? {
            all.extend_from_slice(&piece);
        }
        if !answer.is_packed {
            return Ok(all.freeze());
        }
        let text =
            unpack(&all).map_err(|e| self.peer.invalid_response("invalid compressed data").with_source(e))?;
        if text.len() > JSON_MAX_BYTES { Err(self.too_long()) } else { Ok(text.into()) }
    }

    fn too_long(&self) -> Error {
        self.peer.invalid_response("a response that is too long")
    }

    /// Returns the next bytes, which must arrive within [`RESPONSE_TIMEOUT`], once the rate limit admits
    /// them.
    pub(crate) async fn piece(&self, answer: &mut ResponseStream) -> Result<Option<Bytes>> {
        let data = match answer.timeout.wait(answer.body.next()).await {
            Some(Ok(Some(data))) => data,
            Some(Ok(None)) => return Ok(None),
            Some(Err(BodyError::TooLong)) => return Err(self.too_long()),
            Some(Err(BodyError::Interrupted(error))) => return Err(self.peer.unreachable(error)),
            None => return Err(self.peer.timed_out()),
        };
        self.note_received();
        answer.timeout.earned(data.len());
        answer.paid.pay(data.len()).await;
        Ok(Some(data))
    }
}

/// Decompresses a response, up to the first byte behind [`JSON_MAX_BYTES`].
fn unpack(packed: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut decoder = zstd::Decoder::new(packed)?;
    decoder.window_log_max(JSON_MAX_BYTES.ilog2())?;
    let mut text = Vec::new();
    decoder.take(JSON_MAX_BYTES as u64 + 1).read_to_end(&mut text)?;
    Ok(text)
}

fn offline() -> Error {
    NetworkMode::Offline.refusal(false).expect("the offline mode refuses every request")
}

/// Starts a thread that drives connections until `over` is true, for callers in any runtime or none.
fn spawn_runtime(mut over: watch::Receiver<bool>) -> Result<(Handle, JoinHandle<()>)> {
    let failed = |e| Error::io("start a thread", e);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let handle = runtime.handle().clone();
    let wait = move || {
        // An error means that the sender is gone.
        let _ = runtime.block_on(over.wait_for(|over| *over));
    };
    let thread = std::thread::Builder::new().name("larder-http".into()).spawn(wait).map_err(failed)?;
    Ok((handle, thread))
}

impl Drop for ApiClient {
    fn drop(&mut self) {
        if let Some((over, thread)) = self.thread.take() {
            over.send_replace(true);
            let _ = thread.join();
        }
    }
}
