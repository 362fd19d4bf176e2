//! Opens TCP and TLS connections.

use super::confinement::{Confinement, bare_host};
use super::quick_ack::QuickAck;
use super::tls::{self, Verifier};
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use larder_core::Result;
use rustls::pki_types::ServerName;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tower_service::Service;

/// The timeout for opening a TCP connection. The addresses of a host share it.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the other side may take to accept sent bytes. By default Linux retries for 15 minutes, during
/// which the published files of a device that changed networks could not be read. A server that is waiting
/// for memory accepts nothing for up to two minutes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(180);

/// An error from DNS, TCP, TLS or HTTP. Callers wrap it in an error that names the server.
pub type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// The result of a call that is in progress.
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
    quick_ack: bool,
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
        tcp.enforce_http(false);
        let tls = TlsConnector::from(Arc::new(tls::config_with(verifier)?));
        Ok(Self { tcp, tls, quick_ack, confinement })
    }

    pub(super) async fn connect(mut self, server: Uri) -> Result<Box<dyn Stream>, TransportError> {
        let tls_name = match (server.scheme_str(), server.authority()) {
            (Some("http"), Some(_)) => None,
            (Some("https"), Some(authority)) => Some(ServerName::try_from(bare_host(authority).to_owned())?),
            _ => return Err("the URL does not start with http:// or https://".into()),
        };
        let socket = QuickAck::new(self.connect_tcp(server).await?, self.quick_ack);
        match tls_name {
            Some(name) => Ok(Box::new(self.tls.connect(name, socket).await?)),
            None => Ok(Box::new(socket)),
        }
    }

    async fn connect_tcp(&mut self, server: Uri) -> Result<TcpStream, TransportError> {
        let Some(confinement) = &self.confinement else {
            std::future::poll_fn(|context| self.tcp.poll_ready(context)).await?;
            return Ok(self.tcp.call(server).await?.into_inner());
        };
        // Connect to the very addresses that were checked, because a second DNS lookup could return others.
        let addresses = confinement.addresses(&server).await?;
        let socket = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&addresses[..])).await??;
        socket.set_nodelay(true)?;
        Ok(socket)
    }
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
    async fn a_lost_network_ends_a_connection_that_sends() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let server = format!("http://{}", listener.local_addr().expect("the address is bound"));
        let mut connector = Connector::new(Verifier::trusting_nothing(), false, None).expect("TLS is set up");
        let socket = connector.connect_tcp(server.parse().expect("the URL is valid")).await;
        let timeout_ms = tcp_user_timeout(socket.expect("the client connects")).expect("the socket is open");
        assert_eq!(Duration::from_millis(timeout_ms.into()), WRITE_TIMEOUT);
    }
}
