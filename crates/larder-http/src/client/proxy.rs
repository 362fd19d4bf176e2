//! Connects through the proxy that the user's environment names. Source: curl(1), "Environment".
//!
//! Plain HTTP is tunneled too, because WebSockets need that (RFC 6455 § 4.1).

use super::confinement::bare_host;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tower_service::Service;

/// The port of a proxy whose URL has none.
const DEFAULT_PORT: u16 = 1080;

/// Which servers are reached through which proxy. The default uses no proxy.
#[derive(Clone, Default)]
pub struct Proxies(Option<Arc<Matcher>>);

impl Proxies {
    /// Reads `https_proxy`, `http_proxy`, `all_proxy` and `no_proxy` with `variable`. Except for
    /// `http_proxy`, the uppercase name is the fallback.
    pub fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Self {
        let in_either_case = |name: &str| {
            let value = variable(name).or_else(|| variable(&name.to_uppercase()));
            value.unwrap_or_default()
        };
        let exceptions = in_either_case("no_proxy");
        // The matcher would apply this to names only, and not to IP addresses.
        if exceptions == "*" {
            return Self::default();
        }

        let matcher = Matcher::builder()
            .https(in_either_case("https_proxy"))
            .http(variable("http_proxy").unwrap_or_default())
            .all(in_either_case("all_proxy"))
            .no(exceptions);
        Self(Some(Arc::new(matcher.build_lossy())))
    }

    /// Returns the proxy for `server`, if it needs one.
    pub(super) fn choose(&self, server: &Uri) -> Option<Intercept> {
        if is_loopback(server) {
            return None;
        }
        self.0.as_ref()?.intercept(server)
    }
}

/// Returns true if the host of `url` always means this machine.
pub fn is_loopback(url: &Uri) -> bool {
    let host = url.authority().map_or("", bare_host);
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

/// Opens a tunnel to `server`.
pub(super) async fn tunnel(
    proxy: &Intercept,
    tcp: HttpConnector,
    server: Uri,
) -> Result<TcpStream, Box<dyn std::error::Error + Send + Sync>> {
    let host = proxy.uri().host().unwrap_or_default();
    let port = proxy.uri().port_u16().unwrap_or(DEFAULT_PORT);
    let address: Uri = format!("http://{host}:{port}").parse()?;

    match proxy.uri().scheme_str() {
        Some("http") => {
            let mut tunnel = Tunnel::new(address, tcp);
            if let Some(credentials) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            Ok(tunnel.call(server).await?.into_inner())
        }
        Some(scheme @ ("socks5" | "socks5h")) => {
            let mut tunnel = SocksV5::new(address, tcp).local_dns(scheme == "socks5");
            if let Some((user, password)) = proxy.raw_auth() {
                tunnel = tunnel.with_auth(user.to_owned(), password.to_owned());
            }
            Ok(tunnel.call(server).await?.into_inner())
        }
        _ => Err("its URL must start with http://, socks5:// or socks5h://".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_choose_the_proxy_as_in_curl() {
        for (variables, server, expected) in [
            ("https_proxy=a HTTPS_PROXY=b", "https://nas", Some("a")),
            ("HTTPS_PROXY=b all_proxy=c", "https://nas", Some("b")),
            ("https_proxy=a HTTP_PROXY=b", "http://nas", None),
            ("http_proxy=a", "http://nas", Some("a")),
            ("ALL_PROXY=socks5://c", "https://nas", Some("c")),
            ("all_proxy=c no_proxy=x,.lan", "https://nas.lan", None),
            ("all_proxy=c NO_PROXY=10.0.0.0/8", "https://10.1.1.1", None),
            ("all_proxy=c no_proxy=*", "https://10.1.1.1", None),
            ("all_proxy=c", "https://localhost:1", None),
            ("all_proxy=c", "http://[::1]:1", None),
        ] {
            let proxies = Proxies::from_variables(&|name| {
                let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
                Some(pairs.find(|pair| pair.0 == name)?.1.to_owned())
            });
            let proxy = proxies.choose(&server.parse().expect(server));
            let host = proxy.as_ref().and_then(|proxy| proxy.uri().host());
            assert_eq!(host, expected, "{variables} {server}");
        }
    }
}
