//! Protects against cross-site requests (CSRF) and DNS rebinding.
//!
//! A browser adds saved credentials to requests that pages of other sites make it send. Such a request names
//! the site that caused it, in Origin (RFC 6454) or Sec-Fetch-Site (W3C Fetch Metadata). Other clients send
//! neither. An attacker can also point a name of their own at this machine, so that their page counts as
//! ours; the check of Host prevents that.

use super::proxy::base_path::BasePath;
use super::proxy::public_url::{PublicUrl, is_of_host};
use super::proxy::{Client, Proxies, forwarded, inner_urls};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::header::{self, HeaderValue};
use http::uri::Authority;
use http::{HeaderMap, Method, Request, StatusCode};
use larder_core::ErrorKind;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, Ordering};

/// Methods that change nothing.
const READING: [&str; 7] = ["GET", "HEAD", "OPTIONS", "PROPFIND", "REPORT", "SEARCH", "TRACE"];
/// Header in which a browser names the kind of site that caused a request. Source: W3C Fetch Metadata Request
/// Headers § 2.3.
const FETCH_SITE: &str = "sec-fetch-site";
/// Header with which a page shows that it belongs to this server.
pub(crate) const CSRF_TOKEN: &str = "x-csrf-token";
/// Header in which a browser says how the request came about: `navigate` if the user opens the address.
/// Source: the same, § 2.2.
const FETCH_MODE: &str = "sec-fetch-mode";

/// The host names that a request may contain.
#[derive(Clone, Debug, Default)]
pub struct Hosts {
    /// True if only this machine can connect. Any other host name is then an attack.
    pub is_local_only: bool,
    /// Host name of this machine.
    pub own_name: String,
    /// The URL under which people reach this server, if the operator has named it.
    pub public_url: Option<PublicUrl>,
}

/// Checks that apply to every request before anything else.
#[derive(Debug, Default)]
pub struct RequestGuard {
    /// Trusted reverse proxies.
    pub proxies: Proxies,
    /// Host names that are served.
    pub hosts: Hosts,
    /// True if this server has a certificate.
    pub has_tls: bool,
    /// True once the log says that a proxy is not trusted.
    pub has_warned: AtomicBool,
}

impl RequestGuard {
    /// Returns the address that a connection counts towards, or `None` for a trusted proxy, which brings many
    /// clients.
    pub(crate) fn counted_address(&self, peer: IpAddr) -> Option<IpAddr> {
        (!self.proxies.contain(peer)).then_some(peer)
    }

    /// Returns the client of a request that came from `peer`, and removes the base path from its URLs.
    pub(crate) fn receive<B>(&self, request: &mut Request<B>, peer: IpAddr) -> Client {
        let mut client = self.proxies.client(peer, request.headers());
        // A request of a local client has no such header.
        let may_be_forwarded = !client.is_proxied() && !client.is_local;
        if may_be_forwarded && forwarded::names_client(request.headers()) {
            self.warn_of_proxy(peer);
        }
        let public_url = self.hosts.public_url.as_ref();
        // A request for another host came through a proxy, even if the proxy added no header; or from a page
        // whose site points its name at this machine.
        let names_machine = || {
            (public_url.is_none() && names_an_address(request))
                || host(request, 0).is_none_or(|host| self.hosts.is_of_machine(host.host()))
        };
        client.is_local = client.is_local && names_machine();
        if let Some(base) = self.base(request, client) {
            inner_urls::convert(request, base, public_url);
        }
        client
    }

    /// Returns the base path of a request. The URL may have none because the proxy has removed it, or because
    /// the client reaches this server without the proxy, perhaps from the same machine.
    fn base<B>(&self, request: &Request<B>, client: Client) -> Option<BasePath> {
        let Some(public_url) = &self.hosts.public_url else {
            let headers = client.is_proxied().then_some(request.headers())?;
            return forwarded::prefix(headers)?.parse().ok();
        };
        let base = public_url.base().clone();
        let is_forwarded = client.is_proxied() && forwarded::names_client(request.headers());
        (is_forwarded || base.inner(request.uri().path()).is_some()).then_some(base)
    }

    /// Logs once that headers of a proxy have no effect. Any client can send them, and must not fill the log.
    fn warn_of_proxy(&self, peer: IpAddr) {
        if !self.has_warned.load(Ordering::Relaxed) && !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(%peer, "header of an unknown proxy ignored: name the proxy with --trusted-proxy");
        }
    }

    /// Returns true if no one on the way could read the request of a client.
    pub(crate) fn is_secure(&self, client: Client, headers: &HeaderMap) -> bool {
        let is_public = || self.hosts.public_url.as_ref().is_some_and(PublicUrl::is_https);
        let is_https = || forwarded::is_https(headers, client.proxies).unwrap_or_else(is_public);
        self.has_tls || (client.is_proxied() && is_https())
    }

    /// Returns the URL of this server without a slash at its end: the public one, or else the one that the
    /// client of a request uses.
    pub(crate) fn url<B>(&self, request: &Request<B>, client: Client) -> String {
        if let Some(url) = &self.hosts.public_url {
            return url.to_string();
        }
        let Some(host) = host(request, client.proxies) else { return String::new() };
        let headers = request.headers();
        // Browsers say that they use HTTPS, and some proxies do not.
        let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
        let origin = origin.filter(|origin| is_of_host(origin, &host)).map(str::to_owned);
        let scheme = if self.is_secure(client, headers) { "https" } else { "http" };
        let origin = origin.unwrap_or_else(|| format!("{scheme}://{host}"));
        format!("{origin}{}", BasePath::from_request(request.extensions()))
    }
}

/// Status and text of a refusal.
pub(crate) type Objection = (StatusCode, &'static str);

/// Returns true if requests with this method change nothing.
pub(crate) fn is_reading(method: &Method) -> bool {
    READING.contains(&method.as_str())
}

/// Returns true if a page sent the request, for example by a script, and not its user. Over HTTP, browsers do
/// not say that, but only scripts send a CSRF token.
pub(crate) fn is_of_page(headers: &HeaderMap) -> bool {
    let mode = headers.get(FETCH_MODE);
    mode.is_some_and(|mode| mode != "navigate") || headers.contains_key(CSRF_TOKEN)
}

/// Refuses a request that a page of another site caused. `proxies` is the number of trusted proxies that it
/// came through.
///
/// # Errors
/// The answer to send.
pub(crate) fn check<B>(request: &Request<B>, proxies: usize, hosts: &Hosts) -> Result<(), Objection> {
    let headers = request.headers();
    let is_proxied = proxies > 0;
    let changes = !is_reading(request.method()) || headers.contains_key(header::UPGRADE);
    if !changes && !is_proxied && names_an_address(request) {
        return Ok(());
    }
    let host = host(request, proxies);
    if hosts.is_local_only && !is_proxied && host.as_ref().is_some_and(|host| !hosts.serve(host.host())) {
        return Err((
            StatusCode::MISDIRECTED_REQUEST,
            "this server listens on this machine only, but the request names another host; behind a proxy \
             that forwards its own name, start the server with --trusted-proxy and the proxy's address",
        ));
    }
    let public_host = hosts.public_url.as_ref().map(PublicUrl::host);
    if changes && is_foreign(headers, [host.as_ref(), public_host]) {
        return Err((StatusCode::FORBIDDEN, "pages of other sites cannot make changes on this server"));
    }
    Ok(())
}

/// Returns the answer to a request that [`check`] has refused. In the API, it is a problem like all errors
/// there.
pub(crate) fn refusal(objection: Objection, is_of_api: bool) -> Response {
    let (status, why) = objection;
    if !is_of_api {
        return (status, format!("{why}\n")).into_response();
    }
    // A device keeps its changes and tries again: only the way to the server is wrong.
    let is_misdirected = status == StatusCode::MISDIRECTED_REQUEST;
    let kind = if is_misdirected { ErrorKind::Unavailable } else { ErrorKind::Denied };
    larder_api::problem(status, kind, why).map(Body::new)
}

impl Hosts {
    /// Returns true if a request for `host` can be meant for this server.
    fn serve(&self, host: &str) -> bool {
        self.is_own(host) || self.is_public(host)
    }

    /// Returns true if programs on this machine use `host`, and no client of a proxy does.
    fn is_of_machine(&self, host: &str) -> bool {
        self.is_own(host) && !self.is_public(host)
    }

    /// Returns true for the names of this machine, and for IP addresses: they cannot be pointed elsewhere, as
    /// other names can.
    fn is_own(&self, host: &str) -> bool {
        let name = host.trim_end_matches('.').to_ascii_lowercase();
        let literal = name.trim_start_matches('[').trim_end_matches(']');
        literal.parse::<IpAddr>().is_ok()
            || name == "localhost"
            || name.ends_with(".localhost")
            || name == self.own_name.to_ascii_lowercase()
    }

    fn is_public(&self, host: &str) -> bool {
        let name = host.trim_end_matches('.');
        self.public_url.as_ref().is_some_and(|url| url.host().host().eq_ignore_ascii_case(name))
    }
}

/// Returns true if the client requested an IPv4 address and a port, as most programs on this machine do. That
/// is cheaper to find out than the host.
fn names_an_address<B>(request: &Request<B>) -> bool {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    request.uri().authority().is_none() && host.is_some_and(|host| host.parse::<SocketAddrV4>().is_ok())
}

/// Returns the host that the client requested. Trusted proxies may forward it in a header.
pub(crate) fn host<B>(request: &Request<B>, proxies: usize) -> Option<Authority> {
    let headers = request.headers();
    let forwarded = if proxies > 0 { forwarded::host(headers, proxies) } else { None };
    let forwarded = forwarded.and_then(|host| host.parse().ok());
    forwarded
        .or_else(|| request.uri().authority().cloned())
        .or_else(|| headers.get(header::HOST).and_then(|host| host.to_str().ok()?.trim().parse().ok()))
}

/// Returns true if a page of another site than one of `hosts` caused a request.
fn is_foreign(headers: &HeaderMap, hosts: [Option<&Authority>; 2]) -> bool {
    let site = headers.get(FETCH_SITE).map(HeaderValue::as_bytes);
    if matches!(site, Some(b"cross-site" | b"same-site")) {
        return true;
    }
    let is_own = |origin: &str| hosts.into_iter().flatten().any(|host| is_of_host(origin, host));
    let origins = headers.get_all(header::ORIGIN);
    origins.into_iter().any(|origin| !origin.to_str().is_ok_and(is_own))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(method: &str, all: &[(&str, &str)]) -> Request<()> {
        let mut request = Request::builder().method(method).uri("/dav/home/x");
        for (name, value) in all {
            request = request.header(*name, *value);
        }
        request.body(()).expect("the request is valid")
    }

    fn status(method: &str, all: &[(&str, &str)], is_proxied: bool) -> Option<u16> {
        let hosts = Hosts { own_name: "box".into(), ..Hosts::default() };
        check(&asked(method, all), usize::from(is_proxied), &hosts).err().map(|(status, _)| status.as_u16())
    }

    #[test]
    fn changes_from_pages_of_other_sites_are_refused() {
        let host = ("host", "drive.example:8443");
        for method in ["PUT", "POST", "DELETE", "MOVE", "LOCK", "PROPPATCH", "PATCH", "BREW"] {
            for other in [
                ("origin", "http://evil.example"),
                ("origin", "https://drive.example"),
                ("origin", "https://drive.example:8444"),
                ("origin", "null"),
                ("origin", "https://drive.example:8443.evil.example"),
                ("sec-fetch-site", "cross-site"),
                ("sec-fetch-site", "same-site"),
            ] {
                assert_eq!(status(method, &[host, other], false), Some(403), "{method} {other:?}");
            }
            for own in [
                ("origin", "https://drive.example:8443"),
                ("origin", "http://DRIVE.example:8443"),
                ("sec-fetch-site", "same-origin"),
                ("sec-fetch-site", "none"),
                ("user-agent", "no browser"),
            ] {
                assert_eq!(status(method, &[host, own], false), None, "{method} {own:?}");
            }
        }
        assert_eq!(
            status("GET", &[host, ("sec-fetch-site", "cross-site")], false),
            None,
            "links from other sites work"
        );
        let socket = [host, ("upgrade", "websocket"), ("origin", "http://evil.example")];
        assert_eq!(status("GET", &socket, false), Some(403));
    }

    #[test]
    fn a_trusted_proxy_names_the_requested_host() {
        let behind = [
            ("host", "127.0.0.1:4918"),
            ("x-forwarded-host", "drive.example"),
            ("origin", "https://drive.example"),
        ];
        assert_eq!(status("PUT", &behind, true), None);
        assert_eq!(status("PUT", &behind, false), Some(403), "any client can send this header");
    }

    #[test]
    fn only_clients_behind_the_proxy_see_the_base_path() {
        let received = |public_url: Option<&str>, peer: &str, url: &str, forwarded: [&str; 2]| {
            let public_url = public_url.map(|url| url.parse().expect("the URL is valid"));
            let hosts = Hosts { public_url, ..Hosts::default() };
            let proxies = Proxies::new(vec!["10.0.0.1".parse().expect("the address is valid")]);
            let guard = RequestGuard { proxies, hosts, ..RequestGuard::default() };
            let [name, value] = forwarded;
            let mut request =
                Request::builder().uri(url).header(name, value).body(()).expect("the request is valid");
            guard.receive(&mut request, peer.parse().expect("the address is valid"));
            [request.uri().path(), BasePath::from_request(request.extensions())].map(str::to_owned)
        };
        let public_url = Some("https://drive.example/drive");
        let client = ["x-forwarded-for", "198.51.100.7"];
        for (peer, url, forwarded, base) in [
            ("10.0.0.1", "/drive/dav/", client, "/drive"),
            ("10.0.0.1", "/dav/", client, "/drive"),
            ("10.0.0.1", "/dav/", ["user-agent", "a program beside the proxy"], ""),
            ("10.0.0.9", "/drive/dav/", client, "/drive"),
            ("10.0.0.9", "/dav/", client, ""),
        ] {
            assert_eq!(received(public_url, peer, url, forwarded), ["/dav/", base], "{peer} {url}");
        }
        for (peer, prefix, base) in
            [("10.0.0.1", "/drive", "/drive"), ("10.0.0.1", "//evil.example", ""), ("10.0.0.9", "/drive", "")]
        {
            let prefix = ["x-forwarded-prefix", prefix];
            assert_eq!(received(None, peer, "/dav/", prefix), ["/dav/", base], "{peer} {prefix:?}");
        }
    }

    #[test]
    fn a_program_on_this_machine_names_it() {
        let is_local = |public_url: Option<&str>, host: &str| {
            let public_url = public_url.map(|url| url.parse().expect("the URL is valid"));
            let hosts = Hosts { own_name: "Box".into(), public_url, ..Hosts::default() };
            let guard = RequestGuard { hosts, ..RequestGuard::default() };
            let mut request = asked("GET", &[("host", host)]);
            guard.receive(&mut request, "127.0.0.1".parse().expect("the address is valid")).is_local
        };
        for own in ["127.0.0.1:4918", "[::1]:4918", "localhost:4918", "box"] {
            assert!(is_local(None, own) && is_local(Some("https://drive.example"), own), "{own}");
        }
        // The site of a page, a proxy that adds no header, and one whose public URL has an address.
        assert!(!is_local(None, "rebound.evil.example:4918"));
        assert!(!is_local(Some("https://drive.example"), "Drive.example"));
        assert!(!is_local(Some("https://192.0.2.1"), "192.0.2.1:443"));
    }

    #[test]
    fn a_local_server_accepts_only_its_own_names() {
        let public_url = "https://Drive.example/drive".parse().ok();
        let hosts = Hosts { is_local_only: true, own_name: "Box".into(), public_url };
        let asked_for = |host: &str, is_proxied| {
            check(&asked("GET", &[("host", host)]), usize::from(is_proxied), &hosts)
                .err()
                .map(|(status, _)| status.as_u16())
        };
        for own in ["127.0.0.1:4918", "[::1]:4918", "localhost:4918", "drive.localhost", "box", "localhost."]
        {
            assert_eq!(asked_for(own, false), None, "{own}");
        }
        assert_eq!(asked_for("rebound.evil.example:4918", false), Some(421));
        assert_eq!(asked_for("other.example", true), None, "names from a trusted proxy are accepted");
        assert_eq!(asked_for("drive.example", false), None, "the public name is accepted");
        assert_eq!(
            status("GET", &[("host", "drive.example")], false),
            None,
            "a server on the network accepts every name"
        );
    }
}
