//! The outbound HTTP client. Devices use it to talk to their server, and servers use it to talk to
//! S3 stores, OpenID providers and ACME CAs.
//!
//! Nothing in this module is generic: request bodies, connections and futures are boxed, so that
//! hyper's client and the TLS stream are compiled only once.
//!
//! The client limits the time for connecting and for unacknowledged writes. Callers of
//! [`HttpClient::send`] set their own deadline for the response, because only they know whether a
//! rate limit is delaying it.

mod body;
mod confinement;
mod connector;
mod proxy;
mod socket;
mod tls;
mod watchdog;

pub use body::{BodyError, RequestBody, ResponseBody};
pub use connector::{CONNECT_TIMEOUT, Pending, Stream, TransportError};
pub use proxy::{Proxies, is_loopback};
pub use socket::TcpMonitor;
pub use tls::{
    HostTrust, TrustAnchor, TrustSource, UntrustedCertificate, Verifier, is_not_http, is_not_tls,
    system_certificates, tls_builder, tls_config,
};

use bytes::Bytes;
use confinement::Confinement;
use connector::Connector;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::Full;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use larder_core::{Error, Result};
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;

/// The maximum response size for [`HttpClient::fetch`]. For comparison, a certificate chain or the
/// key set of a large OpenID provider is about 10 KiB.
const MAX_FETCH_BYTES: u64 = 256 << 10;
/// The default user agent of [`HttpClient::fetch`]. Some firewalls reject requests that have none.
const USER_AGENT: HeaderValue = HeaderValue::from_static("larder");

/// Connection settings for an [`HttpClient`].
#[derive(Clone, Copy, Debug)]
pub struct ClientOptions {
    /// How long an idle connection stays in the pool.
    pub idle_timeout: Duration,
    /// The maximum number of idle connections per host.
    pub max_idle: usize,
    /// The size of a connection's read and write buffers. At least 8 KiB.
    pub buffer_bytes: usize,
    /// Acknowledge received data immediately, for servers that leave Nagle's algorithm on.
    pub quick_ack: bool,
}

/// An HTTP/1.1 client with a connection pool, which clones share. It never follows redirects.
///
/// Each connection is driven by the tokio runtime in which it was opened.
#[derive(Clone)]
pub struct HttpClient {
    pool: Arc<RwLock<Client<Connector, RequestBody>>>,
    connector: Connector,
    options: ClientOptions,
}

impl HttpClient {
    /// Creates a client that accepts the server certificates that `verifier` accepts.
    ///
    /// # Errors
    /// `Internal` if TLS cannot be set up.
    pub fn new(verifier: Arc<Verifier>, options: ClientOptions) -> Result<Self> {
        Ok(Self::with_connector(
            Connector::new(verifier, options.quick_ack, None)?,
            options,
        ))
    }

    /// Creates a client for a third-party service at `url` that supplies further URLs to request.
    /// Those URLs may point only to public addresses, or to the same class of network (loopback,
    /// link-local or private) as the service itself. They must use TLS if `url` does.
    ///
    /// The client trusts only `trusted`. If that list is empty, it trusts the system's certificates
    /// instead, and this call blocks while it loads them.
    ///
    /// # Errors
    /// `Invalid` if the URL has no host or a certificate is invalid.
    pub fn confined(url: &str, trusted: Vec<TrustAnchor>) -> Result<Self> {
        let verifier = Verifier::new(trusted)?;
        let confinement = Confinement::new(url)?;
        let options = ClientOptions {
            // Some servers close idle connections after 5 s, and a POST that races with that is
            // lost.
            idle_timeout: Duration::from_secs(4),
            max_idle: 8,
            buffer_bytes: 128 << 10,
            quick_ack: false,
        };
        let connector = Connector::new(verifier, options.quick_ack, Some(confinement))?;
        Ok(Self::with_connector(connector, options))
    }

    /// Makes TLS handshakes request `name` instead of the host of the URL.
    pub fn with_server_name(mut self, name: String) -> Self {
        self.connector.server_name = Some(name);
        Self::with_connector(self.connector, self.options)
    }

    /// Connects through `proxies`.
    pub fn with_proxies(mut self, proxies: Proxies) -> Self {
        self.connector.proxies = proxies;
        Self::with_connector(self.connector, self.options)
    }

    /// Closes connections within seconds once their data is no longer acknowledged. This suits a
    /// machine that moves between networks.
    pub fn with_watchdog(mut self) -> Self {
        self.connector.watchdog = Some(Arc::default());
        Self::with_connector(self.connector, self.options)
    }

    fn with_connector(connector: Connector, options: ClientOptions) -> Self {
        Self {
            pool: Arc::new(RwLock::new(new_pool(&connector, options))),
            connector,
            options,
        }
    }

    /// Sends a request and returns the response as soon as its headers have arrived, regardless of
    /// the status code.
    pub fn send(&self, request: Request<RequestBody>) -> Pending<Response<ResponseBody>> {
        let response = self.pool.read().request(request);
        Box::pin(async move { Ok(response.await.map_err(RequestError)?.map(ResponseBody::new)) })
    }

    /// Sends a request and returns the complete response, regardless of the status code.
    ///
    /// # Errors
    /// `Unavailable` if the request fails, the body exceeds 256 KiB, or the response is not
    /// complete within `timeout`.
    pub fn fetch(
        &self,
        mut request: Request<Bytes>,
        timeout: Duration,
    ) -> Pending<Response<Bytes>, Error> {
        request
            .headers_mut()
            .entry(header::USER_AGENT)
            .or_insert(USER_AGENT);
        let host = request.uri().host().unwrap_or("the server").to_owned();

        let response = self.send(request.map(|body| RequestBody::new(Full::new(body))));
        let exchange = async move {
            let (head, body) = response.await?.into_parts();
            let body = body.read_to_end(MAX_FETCH_BYTES).await?;
            Ok::<_, TransportError>(Response::from_parts(head, body))
        };

        Box::pin(async move {
            match tokio::time::timeout(timeout, exchange).await {
                Ok(Ok(response)) => Ok(response),
                Ok(Err(error)) => {
                    Err(Error::unavailable(format!("request to {host} failed")).with_source(error))
                }
                Err(_) => Err(Error::unavailable(format!("request to {host} timed out"))),
            }
        })
    }

    /// Opens a connection outside the pool, for a caller that speaks HTTP itself.
    pub fn connect(&self, server: Uri) -> Pending<Box<dyn Stream>> {
        Box::pin(self.connector.clone().connect(server))
    }

    /// Returns the statistics of this client's connections.
    pub fn monitor(&self) -> &Arc<TcpMonitor> {
        &self.connector.monitor
    }

    /// Reports that a connection is dead. Closes the idle connections and, with a watchdog, fails
    /// the requests on the older connections if they are silent too.
    pub fn close_stale(&self) {
        self.close_idle();
        if let Some(watchdog) = &self.connector.watchdog {
            watchdog.close_stale();
        }
    }

    /// Closes the idle connections. Requests in progress are not affected.
    pub fn close_idle(&self) {
        let new = new_pool(&self.connector, self.options);
        // Bind the old pool, so that its connections are closed after the lock is released.
        let _old = std::mem::replace(&mut *self.pool.write(), new);
    }
}

/// Takes over the connection of a `101 Switching Protocols` response.
pub fn upgrade(response: Response<ResponseBody>) -> Pending<Box<dyn Stream>> {
    let upgraded = hyper::upgrade::on(response);
    Box::pin(async move { Ok(Box::new(TokioIo::new(upgraded.await?)) as Box<dyn Stream>) })
}

/// Returns true if [`HttpClient::send`] failed because the connection ended before the response.
/// The server may have received the request.
pub fn is_connection_lost(error: &TransportError) -> bool {
    let request = error.downcast_ref::<RequestError>();
    request.is_some_and(|request| !request.0.is_connect()) && !is_not_http(&**error)
}

fn new_pool(connector: &Connector, options: ClientOptions) -> Client<Connector, RequestBody> {
    Client::builder(TokioExecutor::new())
        .pool_idle_timeout(options.idle_timeout)
        .pool_max_idle_per_host(options.max_idle)
        .pool_timer(TokioTimer::new())
        .http1_max_buf_size(options.buffer_bytes)
        .build(connector.clone())
}

#[cfg(test)]
mod tests;

/// A failed request. Hides hyper's wrappers, such as "client error (Connect): dns error", from
/// messages.
#[derive(Debug)]
struct RequestError(hyper_util::client::legacy::Error);

impl std::fmt::Display for RequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_connect() {
            "cannot connect"
        } else {
            "no response"
        })
    }
}

impl std::error::Error for RequestError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        let first = self.0.source();
        // Our own errors say more than their cause, for example which proxy has failed.
        if !self.0.is_connect() || first.is_some_and(|first| first.is::<Error>()) {
            return first;
        }
        let mut causes = std::iter::successors(first, |&error| error.source());
        causes.find(|error| error.is::<std::io::Error>()).or(first)
    }
}
