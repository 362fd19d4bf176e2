//! Sends HTTP requests to a server, each with a timeout.
//!
//! The API is blocking, but the implementation is async so that requests can be canceled.

use crate::addresses::{Addresses, is_plain_remote};
use crate::gate::ClientGate;
use crate::rate_limits::{
    AbortOnDrop, Flow, PacedBody, RateLimiter, ResponsePacer, SendProgress, Unlimited,
};
use crate::response_timeout::{RESPONSE_TIMEOUT, ResponseLimits, ResponseTimeout};
use crate::server::{Credentials, PROBLEM_JSON, RemoteServer, TokenSource, has_media_type};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{HeaderName, Method, Request, StatusCode, header};
use larder_core::{Error, Result};
use larder_http::client::{
    BodyError, CONNECT_TIMEOUT, ClientOptions, HostTrust, HttpClient, Proxies, RequestBody,
    ResponseBody, TrustAnchor, TrustSource, Verifier, is_connection_lost,
};
use larder_policy::{Direction, Gate, StreamClass};
use serde::de::DeserializeOwned;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The maximum size of a JSON response.
const MAX_JSON_BYTES: usize = 64 << 20;
/// A request body of up to this size cannot fill a queue, so it never yields to other traffic.
const SMALL_BODY_BYTES: usize = 16 << 10;
/// A request body of up to this size goes ahead of large files.
const SMALL_CHANGE_BYTES: usize = 64 << 10;
/// The media type of most requests and responses.
pub(crate) const JSON: &str = "application/json";
/// The content coding that a server may use for long listings. Source: RFC 8878.
const ZSTD: &str = "zstd";
/// A page that every server serves without credentials.
const PROBE_PATH: &str = "/status.php";
/// How long an address has to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long better addresses still have once one has answered. Source: RFC 8305 § 5.
const PROBE_HEAD_START: Duration = Duration::from_millis(250);
/// The connection options for servers and peers.
const OPTIONS: ClientOptions = ClientOptions {
    // A server closes an idle connection after 30 s, and a request that races with that is lost.
    idle_timeout: Duration::from_secs(25),
    max_idle: usize::MAX,
    // Up to twice this much is read before the rate limit applies. With hyper's default of 400 KiB,
    // a call limited to 8 KiB/s read nothing from the socket for 50 s, and a server drops such a
    // client after 30 s.
    buffer_bytes: 32 << 10,
    quick_ack: false,
};

/// A client of one server, with a pool of reusable connections.
pub struct ApiClient {
    pub(crate) http: HttpClient,
    verifier: Arc<Verifier>,
    pub(crate) server: RemoteServer,
    runtime: Handle,
    pub(crate) rate_limiter: Arc<dyn RateLimiter>,
    pub(crate) gate: ClientGate,
    /// A counter that increases whenever data is received.
    received: Arc<AtomicU64>,
    /// The value of `received` when the server last stopped responding.
    silent_at: Arc<AtomicU64>,
    /// The timeouts for receiving chunks from the remote machine.
    pub(crate) chunk_timeouts: ResponseLimits,
    /// See [`ApiClient::with_body_timeout`].
    body_timeout: Duration,
    /// Set to true to abort all calls.
    shutdown: watch::Sender<bool>,
    /// The thread that drives the connections. `None` for a peer's client, which shares the thread
    /// of the server's client.
    thread: Option<Arc<RuntimeThread>>,
}

/// A thread that drives connections until it is dropped.
struct RuntimeThread {
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

/// Options that describe how a call is used.
#[derive(Clone, Copy, Default)]
pub(crate) struct CallOptions {
    /// True for a background call, which no application is waiting for. It passes the gate.
    pub(crate) is_background: bool,
    /// The response is a long-lived stream with little data.
    pub(crate) is_long_lived: bool,
    /// Shortens the time that the server has to start its response.
    pub(crate) deadline: Option<Duration>,
}

/// A request to the server. The default is a GET without a body.
#[derive(Clone, Default)]
pub(crate) struct ApiRequest<'a> {
    pub(crate) method: Method,
    /// Relative to `/api/v1/`, or the full URL path if it starts with a slash.
    pub(crate) path: &'a str,
    pub(crate) headers: &'a [(HeaderName, &'a str)],
    pub(crate) body: Vec<u8>,
    pub(crate) options: CallOptions,
}

/// A response whose header has arrived.
pub(crate) struct ResponseHead {
    pub(crate) response: http::Response<ResponseBody>,
    pacer: ResponsePacer,
    /// The `Authorization` header that the request was sent with.
    authorization: String,
}

/// A response whose body is read incrementally.
pub(crate) struct ResponseStream {
    body: ResponseBody,
    pacer: ResponsePacer,
    timeout: ResponseTimeout,
    /// True if the body is compressed with Zstandard.
    is_compressed: bool,
}

impl ApiClient {
    /// Creates a client of `server`. It trusts only `trusted`, or the system's certificates if that
    /// is empty.
    ///
    /// # Errors
    /// `Invalid` for invalid certificates; errors from starting a thread.
    pub fn new(
        server: &str,
        credentials: &Credentials<'_>,
        trusted: Vec<TrustAnchor>,
    ) -> Result<Self> {
        let verifier = Verifier::new(trusted)?;
        let http = HttpClient::new(verifier.clone(), OPTIONS)?.with_watchdog();
        let shutdown = watch::Sender::new(false);
        let stop = watch::Sender::new(false);
        let (runtime, thread) = spawn_runtime(stop.subscribe())?;
        let thread = Some(Arc::new(RuntimeThread {
            stop,
            thread: Some(thread),
        }));
        Ok(Self {
            http,
            verifier,
            server: RemoteServer::new(Arc::new(Addresses::new(server)), credentials),
            runtime,
            rate_limiter: Arc::new(Unlimited),
            gate: ClientGate::default(),
            received: Arc::default(),
            silent_at: Arc::new(AtomicU64::new(u64::MAX)),
            chunk_timeouts: ResponseLimits::SERVER,
            body_timeout: RESPONSE_TIMEOUT,
            shutdown,
            thread,
        })
    }

    /// Creates another client of the same server, which shares this client's connections and
    /// gate. It has its own credentials and rate limiter, and is shut down separately.
    pub fn sibling(&self, credentials: &Credentials<'_>) -> Self {
        Self {
            http: self.http.clone(),
            verifier: self.verifier.clone(),
            server: self.server.with_credentials(credentials),
            runtime: self.runtime.clone(),
            rate_limiter: Arc::new(Unlimited),
            gate: self.gate.clone(),
            received: self.received.clone(),
            silent_at: self.silent_at.clone(),
            chunk_timeouts: self.chunk_timeouts,
            body_timeout: self.body_timeout,
            shutdown: watch::Sender::new(false),
            thread: self.thread.clone(),
        }
    }

    /// Returns a sibling without credentials for a task on this client's own thread, which must not
    /// keep that thread alive.
    pub(crate) fn detached(&self) -> Self {
        Self {
            thread: None,
            ..self.sibling(&Credentials::Guest)
        }
    }

    /// Creates a client for a peer on the same network. It shares this client's rate limits,
    /// gate and shutdown signal.
    ///
    /// # Errors
    /// `Invalid` for an invalid certificate.
    pub(crate) fn for_peer(
        &self,
        server: &str,
        fingerprint: [u8; 32],
        peer_token: &str,
    ) -> Result<Self> {
        let verifier = Verifier::new(vec![TrustAnchor::Fingerprint(fingerprint)])?;
        let name = larder_device_proto::listener_name(&fingerprint);
        let http = HttpClient::new(verifier.clone(), OPTIONS)?.with_server_name(name);
        Ok(Self {
            http,
            verifier,
            server: RemoteServer::new(
                Arc::new(Addresses::new(server)),
                &Credentials::Token(peer_token),
            ),
            runtime: self.runtime.clone(),
            rate_limiter: self.rate_limiter.clone(),
            gate: self.gate.without_waiting(),
            received: self.received.clone(),
            silent_at: Arc::new(AtomicU64::new(u64::MAX)),
            chunk_timeouts: ResponseLimits::PEER,
            body_timeout: self.body_timeout,
            shutdown: self.shutdown.clone(),
            thread: None,
        })
    }

    /// Sets callbacks for refreshing credentials. `token` is called if the server rejects the
    /// current token, and `trust` is called for the certificates to trust if the server presents a
    /// different one.
    pub fn with_renewal(mut self, token: TokenSource, trust: TrustSource) -> Self {
        self.server.renew_with(token);
        self.verifier.set_trust_source(trust);
        self
    }

    /// Reaches the server through `proxies`. Peers are always reached directly.
    pub fn with_proxies(mut self, proxies: Proxies) -> Self {
        self.http = self.http.with_proxies(proxies);
        self
    }

    /// Sets how long a response body may take before a minimum transfer rate is enforced. The
    /// default is 20 s.
    pub fn with_body_timeout(mut self, timeout: Duration) -> Self {
        self.body_timeout = timeout;
        self
    }

    /// Sends `code` as the user's second factor, along with the password.
    pub fn with_second_factor(mut self, code: &str) -> Self {
        self.server.set_second_factor(code);
        self
    }

    /// Applies `rate_limiter` to all transfers.
    pub fn with_rate_limiter(mut self, rate_limiter: Arc<dyn RateLimiter>) -> Self {
        self.rate_limiter = rate_limiter;
        self
    }

    /// Sets the URLs of the server, for this client and its siblings. The first one that answers
    /// with the trusted certificate is used, preferring those on the local network.
    pub fn set_addresses(&self, urls: &[String]) {
        self.server.addresses.set(urls);
    }

    /// Sets what this client and its siblings trust for single hosts, in addition to the
    /// certificates that the user has chosen.
    pub fn set_host_trust(&self, hosts: Vec<HostTrust>) {
        self.verifier.set_host_trust(hosts);
    }

    /// Returns the URL that is in use.
    pub fn address(&self) -> String {
        self.server.base_url()
    }

    /// Switches to a better address if one has become reachable.
    pub fn reconsider_address(&self) {
        self.server.addresses.doubt_unless_best();
        let _ = self.block_on(async {
            self.choose_address().await;
            Ok(())
        });
    }

    /// Aborts the calls of this client and its siblings, because the network has changed. Later
    /// calls use new connections.
    pub fn abandon_connections(&self) {
        self.drop_idle();
        self.server.addresses.abandon_current();
    }

    /// Chooses the address for a request with credentials.
    ///
    /// Without TLS, nothing shows that a captive portal has taken the server's place. At the start
    /// and after every failure, such an address must therefore answer a probe first.
    pub(crate) async fn find_server(&self, deadline: Option<Duration>) -> Result<()> {
        self.choose_address().await;
        let Some(url) = self.server.addresses.doubtful_plain_url() else {
            return Ok(());
        };

        let options = CallOptions {
            deadline,
            ..CallOptions::default()
        };
        let probe = Request::get(format!("{url}{PROBE_PATH}"));
        let (body, progress) =
            PacedBody::new(Vec::new(), StreamClass::Reader, Unlimited.stream(Flow::Up));
        let response = self.exchange(probe, body, &progress, deadline).await?;
        let head = self.response_head(response, String::new());
        let response = self.expect_type(head, JSON, options).await?;
        self.collect(response).await?;

        self.server.addresses.finish_round(Some(&url));
        Ok(())
    }

    /// Probes all addresses if the current one is in doubt.
    async fn choose_address(&self) {
        let addresses = &self.server.addresses;
        let Some((urls, round)) = addresses.to_probe() else {
            return;
        };
        let _probing = addresses.probing.lock().await;
        if addresses
            .to_probe()
            .is_none_or(|(_, current)| current != round)
        {
            // Another call has just done it.
            return;
        }

        let probe = async |index: usize| (index, self.answers(&urls[index]).await);
        let mut probes: FuturesUnordered<_> = (0..urls.len()).map(probe).collect();
        let mut deadline = tokio::time::Instant::now() + PROBE_TIMEOUT;
        let mut best: Option<usize> = None;
        while let Ok(Some((index, has_answered))) =
            tokio::time::timeout_at(deadline, probes.next()).await
        {
            if has_answered && best.is_none_or(|best| index < best) {
                best = Some(index);
                deadline = deadline.min(tokio::time::Instant::now() + PROBE_HEAD_START);
            }
            if best == Some(0) {
                break;
            }
        }
        addresses.finish_round(best.map(|index| urls[index].as_str()));
    }

    /// Returns true if a server at `url` answers with the trusted certificate. Sends no secrets.
    async fn answers(&self, url: &str) -> bool {
        let (body, _) = PacedBody::new(Vec::new(), StreamClass::Reader, Unlimited.stream(Flow::Up));
        let Ok(request) = Request::get(format!("{url}{PROBE_PATH}")).body(RequestBody::new(body))
        else {
            return false;
        };
        let response = self.http.send(request).await;
        response.is_ok_and(|response| has_media_type(response.headers(), JSON))
    }

    /// Records that the server has stopped responding. Until it sends something, the calls that an
    /// application is waiting for fail at once.
    pub fn record_silence(&self) {
        self.silent_at.store(self.received(), Ordering::Relaxed);
    }

    /// Applies `gate` to the content of this client and its later siblings. A call that the gate
    /// holds fails, even in flight, with an error for which [`Error::is_held`] is true.
    pub fn with_gate(mut self, gate: watch::Receiver<Gate>) -> Self {
        self.gate.state = gate;
        self
    }

    /// Marks the client as serving a command that the user is waiting for. Its transfers go ahead
    /// of background work, and run on a metered network.
    pub fn explicit(mut self) -> Self {
        self.gate.is_explicit = true;
        self
    }

    /// Makes calls that the gate holds wait, and continue when the gate opens.
    pub fn waiting_while_held(mut self) -> Self {
        self.gate.waits = true;
        self
    }

    /// Returns the class of this client's large transfers.
    pub fn class(&self) -> StreamClass {
        if self.gate.is_explicit {
            StreamClass::Requested
        } else {
            StreamClass::Bulk
        }
    }

    /// Waits until this client's content may move in `direction`.
    pub async fn until_open(&self, direction: Direction) {
        loop {
            let changed = self.gate.changed();
            if self.gate.check(direction, None).is_ok() {
                return;
            }
            changed.await;
        }
    }

    /// Runs `work`, which moves content in `direction`.
    ///
    /// # Errors
    /// `Unavailable` as soon as the gate holds the content; errors from `work`.
    pub async fn unless_held<T>(
        &self,
        direction: Direction,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.gate.guard(direction, None, work).await
    }

    /// Runs an idempotent `upload`. A [waiting](Self::waiting_while_held) client repeats it after
    /// each hold.
    pub(crate) fn retry_held<T>(&self, mut upload: impl FnMut() -> Result<T>) -> Result<T> {
        loop {
            match upload() {
                Err(error) if error.is_held() && self.gate.waits => {}
                result => return result,
            }
            self.block_on(async {
                self.until_open(Direction::Up).await;
                Ok(())
            })?;
        }
    }

    /// Sends a request with a JSON body, and decodes the JSON response. `path` is relative to
    /// `/api/v1/` unless it starts with a slash. An empty response is decoded as `null`.
    ///
    /// # Errors
    /// The errors common to all [`Origin`](larder_device_proto::Origin) calls, and any error that
    /// the server returns.
    pub fn json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T> {
        self.json_with_options(method, path, body, CallOptions::default())
    }

    /// Posts JSON as a background call, which no application is waiting for.
    pub(crate) fn post_json_in_background<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &[u8],
    ) -> Result<T> {
        let options = CallOptions {
            is_background: true,
            ..CallOptions::default()
        };
        self.retry_held(|| self.json_with_options(Method::POST, path, body.to_vec(), options))
    }

    pub(crate) fn json_with_options<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        options: CallOptions,
    ) -> Result<T> {
        let headers = [
            (header::CONTENT_TYPE, JSON),
            (header::ACCEPT_ENCODING, ZSTD),
        ];
        self.request_json(ApiRequest {
            method,
            path,
            headers: &headers,
            body,
            options,
        })
    }

    /// Posts bytes with these header fields to `path`, and decodes the JSON response as
    /// [`ApiClient::json`] does.
    ///
    /// # Errors
    /// Same as [`ApiClient::json`].
    pub fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        headers: &[(HeaderName, &str)],
        body: Vec<u8>,
    ) -> Result<T> {
        self.request_json(ApiRequest {
            method: Method::POST,
            path,
            headers,
            body,
            options: CallOptions::default(),
        })
    }

    /// Sends a request, and decodes its JSON response.
    pub(crate) fn request_json<T: DeserializeOwned>(&self, request: ApiRequest<'_>) -> Result<T> {
        let options = request.options;
        let bytes = self.block_on(async {
            let head = self.send_raw(request).await?;
            if head.response.status() == StatusCode::NO_CONTENT {
                self.record_received();
                return Ok(Bytes::from_static(b"null"));
            }
            let response = self.expect_type(head, JSON, options).await?;
            self.collect(response).await
        })?;
        serde_json::from_slice(&bytes)
            .map_err(|e| self.server.invalid_response("invalid JSON").with_source(e))
    }

    /// Aborts all calls in progress, and fails all later ones.
    pub fn shut_down(&self) {
        self.shutdown.send_replace(true);
    }

    /// Blocks on `work`, aborting it if the client shuts down.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.runtime.block_on(self.unless_shut_down(work))
    }

    /// Returns the runtime that drives the connections.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns false after shutdown.
    pub(crate) fn may_call(&self) -> bool {
        !*self.shutdown.borrow()
    }

    /// Runs `work`, aborting it if the client shuts down or the user logs in at another address.
    pub(crate) async fn unless_shut_down<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut shutdown = self.shutdown.subscribe();
        tokio::select! {
            biased;
            _ = shutdown.wait_for(|shutdown| *shutdown) => {
                Err(Error::unavailable("this mount is shutting down"))
            }
            error = self.server.addresses.replaced() => Err(error),
            result = work => result,
        }
    }

    /// Returns a number that grows whenever the server sends something.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Records that the server sent something. Error pages from a proxy in front of the server must
    /// not be recorded.
    pub(crate) fn record_received(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    /// Closes the pool's idle connections. Call this when the server did not respond on another
    /// connection. The network has probably dropped them all, and each would delay a call even if
    /// the server is back.
    pub(crate) fn drop_idle(&self) {
        self.http.close_idle();
    }

    /// Sends a request, replacing its headers with a `Content-Type` of the given media type.
    /// Returns an error unless the response has the same type.
    pub(crate) async fn send(
        &self,
        request: ApiRequest<'_>,
        media_type: &str,
    ) -> Result<ResponseStream> {
        let options = request.options;
        let headers = [(header::CONTENT_TYPE, media_type)];
        let head = self
            .send_raw(ApiRequest {
                headers: &headers,
                ..request
            })
            .await?;
        self.expect_type(head, media_type, options).await
    }

    /// Sends a request, and returns the response regardless of its status.
    pub(crate) async fn send_raw(&self, request: ApiRequest<'_>) -> Result<ResponseHead> {
        if request.options.is_background {
            let direction = if request.method == Method::GET {
                Direction::Down
            } else {
                Direction::Up
            };
            if request.body.len() > SMALL_BODY_BYTES {
                let sending = Box::pin(self.send_admitted(request));
                return self.unless_held(direction, sending).await;
            }
            // Aborting a small request would save nothing, and leave its outcome unknown.
            self.gate.check(direction, None)?;
        }
        self.send_admitted(request).await
    }

    /// Sends a request that has passed the gate.
    ///
    /// A GET may be the first request to find that an address has stopped working, for example when a
    /// laptop leaves its network. It is then repeated once at another address, unless it has already
    /// used up its time.
    async fn send_admitted(&self, request: ApiRequest<'_>) -> Result<ResponseHead> {
        if request.method != Method::GET {
            return self.send_to_current_address(request).await;
        }

        let repetition = request.clone();
        let address = self.address();
        match self.send_to_current_address(request).await {
            Err(error) if !error.is_timeout() => {
                self.choose_address().await;
                if self.address() == address {
                    return Err(error);
                }
                Box::pin(self.send_to_current_address(repetition)).await
            }
            result => result,
        }
    }

    async fn send_to_current_address(&self, request: ApiRequest<'_>) -> Result<ResponseHead> {
        let ApiRequest {
            method,
            path,
            headers,
            body,
            options,
        } = request;

        // Only the calls that an application is waiting for have a deadline.
        if options.deadline.is_some() && self.silent_at.load(Ordering::Relaxed) == self.received() {
            return Err(self.server.timed_out());
        }
        self.find_server(options.deadline).await?;

        let class = if !options.is_background {
            StreamClass::Reader
        } else if body.len() <= SMALL_CHANGE_BYTES {
            StreamClass::Small
        } else {
            self.class()
        };
        let yields = options.is_background && body.len() > SMALL_BODY_BYTES;
        let flow = if yields { Flow::BackgroundUp } else { Flow::Up };
        let (mut body, upload_progress) =
            PacedBody::new(body, class, self.rate_limiter.stream(flow));
        if yields {
            body.monitor = Some(self.http.monitor().clone());
        }

        let authorization = self.server.authorization();
        let request = Request::builder().method(method).uri(self.server.url(path));
        let mut request = self.server.add_credentials(request, &authorization);
        for (name, value) in headers {
            request = request.header(name, *value);
        }

        let response = self.exchange(request, body, &upload_progress, options.deadline);
        Ok(self.response_head(response.await?, authorization))
    }

    /// Sends a request, and waits for its response to start.
    ///
    /// A GET that loses its connection is repeated once on a new one. Any other request may have
    /// taken effect, so its caller decides. Source: RFC 9110 § 9.2.2.
    async fn exchange(
        &self,
        request: http::request::Builder,
        body: PacedBody,
        upload_progress: &SendProgress,
        deadline: Option<Duration>,
    ) -> Result<http::Response<ResponseBody>> {
        let request = request.body(()).map_err(|e| self.server.invalid_url(e))?;
        // Without TLS, the new connection needs a probe first. See `find_server`.
        let is_repeatable = request.method() == Method::GET && !is_plain_remote(request.uri());
        let mut repetition = is_repeatable.then(|| request.clone());

        let mut response = self.http.send(request.map(|()| RequestBody::new(body)));
        let abort = AbortOnDrop(upload_progress);
        let mut last_progress = 0;
        let max_timeout = CONNECT_TIMEOUT + RESPONSE_TIMEOUT;
        let timeout = match deadline {
            Some(deadline) => deadline.min(max_timeout),
            None => max_timeout,
        };
        loop {
            match tokio::time::timeout(timeout, &mut response).await {
                Ok(Ok(response)) => {
                    abort.disarm();
                    return Ok(response);
                }
                Ok(Err(cause)) => {
                    if is_connection_lost(&cause) {
                        self.drop_idle();
                        if let Some(request) = repetition.take() {
                            response = self.http.send(request.map(|()| RequestBody::default()));
                            continue;
                        }
                    }

                    let error = self.server.unreachable(cause);
                    if error.is_timeout() {
                        self.record_silence();
                    }
                    return Err(error);
                }
                // Keep waiting for as long as the request body is still being sent.
                Err(_) if upload_progress.is_progressing(&mut last_progress) => {}
                Err(_) => {
                    self.drop_idle();
                    return Err(self.server.timed_out());
                }
            }
        }
    }

    fn response_head(
        &self,
        response: http::Response<ResponseBody>,
        authorization: String,
    ) -> ResponseHead {
        let pacer = ResponsePacer {
            limiter: self.rate_limiter.stream(Flow::Down(None)),
            class: StreamClass::Reader,
            urgency: None,
        };
        ResponseHead {
            response,
            pacer,
            authorization,
        }
    }

    /// Checks that a response succeeded and has the given media type.
    pub(crate) async fn expect_type(
        &self,
        head: ResponseHead,
        media_type: &str,
        options: CallOptions,
    ) -> Result<ResponseStream> {
        let ResponseHead {
            response,
            pacer,
            authorization,
        } = head;
        let (head, body) = response.into_parts();
        let is_compressed = head
            .headers
            .get(header::CONTENT_ENCODING)
            .is_some_and(|coding| coding == ZSTD);

        if head.status.is_success() && has_media_type(&head.headers, media_type) {
            self.record_received();
            let timeout = if options.is_long_lived {
                ResponseTimeout::for_stream()
            } else {
                ResponseTimeout::for_response(self.body_timeout)
            };
            return Ok(ResponseStream {
                body,
                pacer,
                timeout,
                is_compressed,
            });
        }

        let response = ResponseStream {
            body,
            pacer,
            timeout: ResponseTimeout::for_response(self.body_timeout),
            is_compressed,
        };
        let problem = if has_media_type(&head.headers, PROBLEM_JSON) {
            self.collect(response).await.ok()
        } else {
            None
        };
        Err(self
            .server
            .rejection(&head, problem.as_deref(), &authorization))
    }

    /// Returns the whole body of a short response.
    pub(crate) async fn collect(&self, mut response: ResponseStream) -> Result<Bytes> {
        response.body.set_limit(MAX_JSON_BYTES as u64);
        let mut body = BytesMut::new();
        while let Some(bytes) = self.next_bytes(&mut response).await? {
            body.extend_from_slice(&bytes);
        }
        if !response.is_compressed {
            return Ok(body.freeze());
        }
        let text = decompress(&body).map_err(|e| {
            self.server
                .invalid_response("invalid compressed data")
                .with_source(e)
        })?;
        if text.len() > MAX_JSON_BYTES {
            Err(self.too_long())
        } else {
            Ok(text.into())
        }
    }

    fn too_long(&self) -> Error {
        self.server.invalid_response("a response that is too long")
    }

    /// Returns the next bytes of the body, or `None` at its end. The bytes must arrive within the
    /// response's timeout, and are returned once the rate limit admits them.
    pub(crate) async fn next_bytes(&self, response: &mut ResponseStream) -> Result<Option<Bytes>> {
        let data = match response.timeout.wait(response.body.next()).await {
            Some(Ok(Some(data))) => data,
            Some(Ok(None)) => return Ok(None),
            Some(Err(BodyError::TooLong)) => return Err(self.too_long()),
            Some(Err(BodyError::Interrupted(error))) => return Err(self.server.unreachable(error)),
            None => return Err(self.server.timed_out()),
        };
        self.record_received();
        response.timeout.credit(data.len());
        response.pacer.charge(data.len()).await;
        Ok(Some(data))
    }
}

/// Decompresses a response, stopping one byte past [`MAX_JSON_BYTES`].
fn decompress(compressed: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut decoder = zstd::Decoder::new(compressed)?;
    decoder.window_log_max(MAX_JSON_BYTES.ilog2())?;
    let mut text = Vec::new();
    decoder
        .take(MAX_JSON_BYTES as u64 + 1)
        .read_to_end(&mut text)?;
    Ok(text)
}

/// Starts a thread that drives connections until `stop` becomes true, so that callers do not need a
/// runtime of their own.
fn spawn_runtime(mut stop: watch::Receiver<bool>) -> Result<(Handle, JoinHandle<()>)> {
    let spawn_error = |e| Error::io("start a thread", e);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(spawn_error)?;
    let handle = runtime.handle().clone();
    let run = move || {
        // An error means that the sender is gone.
        let _ = runtime.block_on(stop.wait_for(|stop| *stop));
    };
    let thread = std::thread::Builder::new()
        .name("larder-http".into())
        .spawn(run)
        .map_err(spawn_error)?;
    Ok((handle, thread))
}

impl Drop for RuntimeThread {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
