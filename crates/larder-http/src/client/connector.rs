//! Opens TCP and TLS connections.

use super::confinement::{Confinement, bare_host};
use super::proxy::{self, Proxies};
use super::socket::{Socket, TcpMonitor};
use super::tls::{self, Verifier};
use super::watchdog::Watchdog;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use larder_core::{Error, Result};
use rustls::pki_types::ServerName;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower_service::Service;

/// The timeout for opening a TCP connection. It is divided among the addresses of the host.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a TLS handshake. The request's deadline is not enough, because the pool keeps
/// connecting in the background if the request ends up using another connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long sent data may remain unacknowledged. By default Linux retransmits for 15 minutes,
/// during which the published files of a device that changed networks would be unreadable. The
/// timeout must exceed two minutes, because a server that is waiting for memory stops reading for
/// up to that long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(180);

/// An error from DNS, TCP, TLS or HTTP. Callers wrap it in an error that names the server.
pub type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// A boxed future that resolves to the result of a call.
pub type Pending<T, E = TransportError> = Pin<Box<dyn Future<Output = Result<T, E>> + Send>>;

/// An open connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Clone)]
pub(super) struct Connector {
    tcp: HttpConnector,
    tls: TlsConnector,
    /// The name to request in TLS handshakes, if it is not the host of the URL.
    pub(super) server_name: Option<String>,
    handshake_timeout: Duration,
    quick_ack: bool,
    pub(super) monitor: Arc<TcpMonitor>,
    pub(super) watchdog: Option<Arc<Watchdog>>,
    pub(super) proxies: Proxies,
    confinement: Option<Confinement>,
}

impl Connector {
    pub(super) fn new(
        verifier: Arc<Verifier>,
        quick_ack: bool,
        confinement: Option<Confinement>,
    ) -> Result<Self> {
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_nodelay(true);
        tcp.set_tcp_user_timeout(Some(WRITE_TIMEOUT));
        // Accept `https` URLs too, because `connect` adds TLS on top.
        tcp.enforce_http(false);
        let tls = TlsConnector::from(Arc::new(tls::config_with(verifier)?));
        Ok(Self {
            tcp,
            tls,
            server_name: None,
            handshake_timeout: HANDSHAKE_TIMEOUT,
            quick_ack,
            monitor: Arc::default(),
            watchdog: None,
            proxies: Proxies::default(),
            confinement,
        })
    }

    pub(super) async fn connect(mut self, server: Uri) -> Result<Box<dyn Stream>, TransportError> {
        let tls_name = match (server.scheme_str(), server.authority()) {
            (Some("http"), Some(_)) => None,
            (Some("https"), Some(authority)) => {
                let name = self.server_name.as_deref().unwrap_or(bare_host(authority));
                Some(ServerName::try_from(name.to_owned())?)
            }
            _ => return Err("the URL does not start with http:// or https://".into()),
        };
        let socket = Socket::new(
            self.connect_tcp(server).await?,
            self.quick_ack,
            self.monitor.clone(),
            self.watchdog.clone(),
        );
        let Some(name) = tls_name else {
            return Ok(Box::new(socket));
        };
        match tokio::time::timeout(self.handshake_timeout, self.tls.connect(name, socket)).await {
            Ok(stream) => Ok(Box::new(stream?)),
            Err(_) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out").into())
            }
        }
    }

    async fn connect_tcp(&mut self, server: Uri) -> Result<TcpStream, TransportError> {
        if let Some(proxy) = self.proxies.choose(&server) {
            let tunnel = proxy::tunnel(&proxy, self.tcp.clone(), server);
            let cause = match tokio::time::timeout(CONNECT_TIMEOUT, tunnel).await {
                Ok(Ok(socket)) => return Ok(socket),
                Ok(Err(cause)) => cause,
                Err(elapsed) => io::Error::from(elapsed).into(),
            };
            // The URL has no password in it.
            let error = Error::unavailable(format!("proxy {}", proxy.uri()));
            return Err(error.with_source(cause).into());
        }

        let Some(confinement) = &self.confinement else {
            std::future::poll_fn(|context| self.tcp.poll_ready(context)).await?;
            return Ok(self.tcp.call(server).await?.into_inner());
        };
        // Connect to exactly the addresses that were checked, because a second DNS lookup could
        // return different ones.
        let addresses = confinement.allowed_addresses(&server).await?;
        let socket = connect_to_any(&addresses, CONNECT_TIMEOUT).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }
}

/// Tries the addresses in turn. Each gets an equal share of `timeout`, so that a route that drops
/// packets, such as a broken IPv6 route, leaves time for the others.
async fn connect_to_any(addresses: &[SocketAddr], timeout: Duration) -> io::Result<TcpStream> {
    let mut last_error = io::ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        let share = timeout / addresses.len() as u32;
        match tokio::time::timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(socket)) => return Ok(socket),
            Ok(Err(error)) => last_error = error,
            Err(elapsed) => last_error = elapsed.into(),
        }
    }
    Err(last_error)
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = TransportError;
    type Future = Pending<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect(server).await.map(TokioIo::new) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::sockopt::tcp_user_timeout;
    use std::net::TcpListener;

    #[tokio::test]
    async fn sets_the_tcp_user_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let server = format!(
            "http://{}",
            listener.local_addr().expect("the address is bound")
        );
        let mut connector =
            Connector::new(Verifier::trusting_nothing(), false, None).expect("TLS is set up");
        let socket = connector
            .connect_tcp(server.parse().expect("the URL is valid"))
            .await;
        let timeout_ms =
            tcp_user_timeout(socket.expect("the client connects")).expect("the socket is open");
        assert_eq!(Duration::from_millis(timeout_ms.into()), WRITE_TIMEOUT);
    }

    #[tokio::test]
    async fn a_handshake_with_a_silent_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let server = format!(
            "https://{}",
            listener.local_addr().expect("the address is bound")
        );
        let mut connector =
            Connector::new(Verifier::trusting_nothing(), false, None).expect("TLS is set up");
        connector.handshake_timeout = Duration::from_millis(10);
        let error = connector
            .connect(server.parse().expect("the URL is valid"))
            .await
            .err();
        assert_eq!(
            error.expect("the handshake fails").to_string(),
            "the TLS handshake timed out"
        );
    }

    #[tokio::test]
    async fn an_address_that_drops_packets_leaves_time_for_the_next() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free"));
        let addresses = listeners
            .each_ref()
            .map(|listener| listener.local_addr().expect("the address is bound"));
        // Linux drops connection requests while the backlog is full.
        rustix::net::listen(&listeners[0], 0).expect("the backlog shrinks");
        let _queued = TcpStream::connect(addresses[0])
            .await
            .expect("one connection fits");
        let socket = connect_to_any(&addresses, Duration::from_secs(2))
            .await
            .expect("the client connects");
        assert_eq!(
            socket.peer_addr().expect("the socket is open"),
            addresses[1]
        );
    }
}
