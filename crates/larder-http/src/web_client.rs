//! Requests to other web servers: an OpenID provider, and a certificate authority. Only the operator names
//! the URL of such a server, but the server names further ones, and may have been taken over. So none of them
//! leads from this machine into a network that is not the server's, no redirect is followed, and answers are
//! short.

use axum::body::Bytes;
use http::uri::Authority;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use larder_core::{Error, Result};
use larder_remote::TrustAnchor;
use rustls::pki_types::ServerName;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The longest answer, in bytes. The keys of a large provider take some 10 KiB, as does a certificate.
const ANSWER_MAX_BYTES: usize = 256 << 10;
/// The name of this program, if the request has no other. Some firewalls refuse requests without one.
const AGENT: HeaderValue = HeaderValue::from_static("larder");

/// Sends requests to a web server, and to those that it names.
#[derive(Clone)]
pub(crate) struct WebClient {
    /// The host of the server, with its port.
    server: Authority,
    /// True if the server uses plain HTTP, because it is on this machine.
    is_plain: bool,
    tls: TlsConnector,
    /// The most time for a request, with its answer.
    limit: Duration,
}

/// From where an address can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// From this machine only.
    Machine,
    /// From the same link.
    Link,
    /// From a private network.
    Site,
    /// From the internet.
    World,
}

/// A connection, with TLS or without.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

impl WebClient {
    /// Prepares requests to the server with this URL. Trusts only `trusted`, or the certificates of the
    /// system if that is empty, and blocks while it reads these. Each request has the time `limit`.
    ///
    /// # Errors
    /// `Invalid` for a URL without a host, and for invalid certificates.
    pub(crate) fn new(url: &str, trusted: Vec<TrustAnchor>, limit: Duration) -> Result<Self> {
        let uri: Option<Uri> = url.parse().ok();
        let server = uri.and_then(|uri| uri.into_parts().authority).ok_or_else(|| no_host(url))?;
        let tls = TlsConnector::from(Arc::new(larder_remote::tls_config(trusted)?));
        Ok(Self { server, is_plain: url.starts_with("http:"), tls, limit })
    }

    /// Sends a request, and returns the answer with any status.
    ///
    /// # Errors
    /// `Denied` for an address to which the server must not lead; `Unavailable` if there is no answer of at
    /// most 256 KiB in time.
    pub(crate) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let answered = tokio::time::timeout(self.limit, self.exchange(request)).await;
        answered.unwrap_or_else(|_| Err(Error::unavailable(format!("{} does not answer", self.server))))
    }

    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let (mut head, body) = request.into_parts();
        let uri = std::mem::take(&mut head.uri);
        let authority = uri.authority().ok_or_else(|| no_host(&uri.to_string()))?;
        let is_plain = uri.scheme_str() != Some("https");
        if is_plain && !self.is_plain {
            return Err(Error::denied(format!("{} names an address without TLS: {uri}", self.server)));
        }
        let unreachable = |error: std::io::Error| {
            Error::unavailable(format!("{authority} cannot be reached")).with_source(error)
        };
        let addresses = self.addresses(authority, if is_plain { 80 } else { 443 }).await?;
        let socket = TcpStream::connect(&addresses[..]).await.map_err(unreachable)?;
        // Boxed, so that the code for a connection exists once.
        let stream: Box<dyn Stream> = if is_plain {
            Box::new(socket)
        } else {
            let name = ServerName::try_from(host(authority).to_owned());
            let name = name.map_err(|_| no_host(&uri.to_string()))?;
            Box::new(self.tls.connect(name, socket).await.map_err(unreachable)?)
        };
        let named = HeaderValue::try_from(authority.as_str()).map_err(|_| no_host(&uri.to_string()))?;
        head.headers.insert(header::HOST, named);
        head.headers.entry(header::USER_AGENT).or_insert(AGENT);
        head.uri = uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
        answer_of(stream, Request::from_parts(head, Full::new(body))).await
    }

    /// Returns the addresses of a host that may be used. For another host than the server's, these are in the
    /// internet, or as near as the server. The connection uses one of them, so that the name cannot lead
    /// elsewhere after this check.
    async fn addresses(&self, authority: &Authority, usual_port: u16) -> Result<Vec<SocketAddr>> {
        let mut found = resolve(authority, usual_port).await?;
        if !host(authority).eq_ignore_ascii_case(host(&self.server)) {
            let own = resolve(&self.server, usual_port).await?;
            let near: Vec<Reach> = own.iter().map(|address| reach(address.ip())).collect();
            found.retain(|address| {
                let reach = reach(address.ip());
                reach == Reach::World || near.contains(&reach)
            });
        }
        if found.is_empty() {
            let what = format!("{} leads into another network: {authority}", self.server);
            return Err(Error::denied(what));
        }
        Ok(found)
    }
}

/// Sends a request over a connection, and returns the whole answer.
async fn answer_of(stream: Box<dyn Stream>, request: Request<Full<Bytes>>) -> Result<Response<Bytes>> {
    let no_answer = || Error::unavailable("the server sent no valid answer");
    let failed = |error: hyper::Error| no_answer().with_source(error);
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let exchange = async {
        sender.ready().await.map_err(failed)?;
        let (head, body) = sender.send_request(request).await.map_err(failed)?.into_parts();
        let body = Limited::new(body, ANSWER_MAX_BYTES).collect().await;
        let body = body.map_err(|error| no_answer().with_source(error))?;
        Ok::<_, Error>(Response::from_parts(head, body.to_bytes()))
    };
    let moved = async {
        // When the connection has ended, the end of the answer may still be in memory.
        let _ = connection.await;
        std::future::pending::<Result<Response<Bytes>>>().await
    };
    tokio::select! {
        answer = exchange => answer,
        never = moved => never,
    }
}

fn no_host(url: &str) -> Error {
    Error::invalid(format!("{url:?} is not the URL of a server"))
}

/// Returns the host without the brackets of an IPv6 address.
fn host(authority: &Authority) -> &str {
    authority.host().trim_matches(['[', ']'])
}

async fn resolve(authority: &Authority, usual_port: u16) -> Result<Vec<SocketAddr>> {
    let port = authority.port_u16().unwrap_or(usual_port);
    let found = tokio::net::lookup_host((host(authority), port)).await;
    let unknown = |error: std::io::Error| {
        Error::unavailable(format!("the address of {authority} is unknown")).with_source(error)
    };
    Ok(found.map_err(unknown)?.collect())
}

/// Sources: RFC 6890, and RFC 6598 for the networks of providers of internet access.
fn reach(address: IpAddr) -> Reach {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            let [first, second, third, _] = v4.octets();
            let is_shared = first == 100 && second & 0b1100_0000 == 64;
            // Some clouds give their machines secrets at an address in 192.0.0.0/24.
            let is_special = [first, second, third] == [192, 0, 0];
            if first == 0 || v4.is_loopback() {
                Reach::Machine
            } else if v4.is_link_local() {
                Reach::Link
            } else if v4.is_private() || is_shared || is_special {
                Reach::Site
            } else {
                Reach::World
            }
        }
        IpAddr::V6(v6) if v6.is_loopback() || v6.is_unspecified() => Reach::Machine,
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Reach::Link,
        IpAddr::V6(v6) if v6.is_unique_local() => Reach::Site,
        IpAddr::V6(_) => Reach::World,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn addresses_are_known_by_their_networks() {
        for (address, expected) in [
            ("127.0.0.1", Reach::Machine),
            ("0.0.0.0", Reach::Machine),
            ("::1", Reach::Machine),
            ("::ffff:127.0.0.1", Reach::Machine),
            ("169.254.169.254", Reach::Link),
            ("fe80::1", Reach::Link),
            ("10.0.0.1", Reach::Site),
            ("100.64.0.1", Reach::Site),
            ("192.0.0.192", Reach::Site),
            ("fd00::1", Reach::Site),
            ("100.128.0.1", Reach::World),
            ("198.51.100.7", Reach::World),
            ("2001:db8::1", Reach::World),
        ] {
            assert_eq!(reach(address.parse().expect(address)), expected, "{address}");
        }
    }

    #[test]
    fn a_server_leads_only_into_its_own_network() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("the runtime starts");
        for (server, host, is_allowed) in [
            ("https://127.0.0.1", "127.0.0.2", true),
            ("https://127.0.0.1", "169.254.169.254", false),
            ("https://10.0.0.1", "10.0.0.2:8443", true),
            ("https://10.0.0.1", "127.0.0.1", false),
            ("https://198.51.100.7", "10.0.0.1", false),
            ("https://198.51.100.7", "[::1]", false),
            ("https://198.51.100.7", "198.51.100.8", true),
        ] {
            let client = WebClient::new(server, Vec::new(), Duration::ZERO).expect("the URL is valid");
            let authority: Authority = host.parse().expect(host);
            let found = runtime.block_on(client.addresses(&authority, 443));
            let refusal = found.err().map(|error| error.kind());
            assert_eq!(refusal, (!is_allowed).then_some(ErrorKind::Denied), "{server} {host}");
        }
    }
}
