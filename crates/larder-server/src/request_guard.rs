//! Protects against cross-site request forgery (CSRF) and DNS rebinding.
//!
//! A browser attaches saved credentials even to requests that are triggered by another site's page.
//! Such a request identifies the originating site in Origin (RFC 6454) or Sec-Fetch-Site (W3C Fetch
//! Metadata), while non-browser clients send neither header. An attacker can also point their own
//! domain at this machine so that their page appears to be same-origin, which the Host check
//! prevents.

use super::proxy::{self, Client, TrustedProxies, forwarded, rewrite};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::header::{self, HeaderValue};
use http::uri::Authority;
use http::{HeaderMap, Method, Request, StatusCode};
use larder_bandwidth::connection::is_lan_address;
use larder_core::ErrorKind;
use larder_system::base_path::BasePath;
use larder_system::public_url::{PublicUrl, origin_matches_host};
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The read-only methods.
const READ_ONLY_METHODS: [&str; 7] = [
    "GET", "HEAD", "OPTIONS", "PROPFIND", "REPORT", "SEARCH", "TRACE",
];
/// The header in which a browser reports how the originating site relates to this one. See W3C
/// Fetch Metadata Request Headers § 2.3.
const FETCH_SITE: &str = "sec-fetch-site";
/// The header with which a page proves that it was served by this server.
pub(crate) const CSRF_TOKEN: &str = "x-csrf-token";
/// The header in which a browser reports the request mode, which is `navigate` if the user opened
/// the URL. See W3C Fetch Metadata Request Headers § 2.2.
const FETCH_MODE: &str = "sec-fetch-mode";

/// The host names that a request may contain.
#[derive(Clone, Debug, Default)]
pub struct AllowedHosts {
    /// True if only this machine can connect. Any other host name is then an attack.
    pub is_local_only: bool,
    /// Host name of this machine.
    pub own_name: String,
    /// The server's public URL, if the operator has configured one.
    pub public_url: Option<PublicUrl>,
}

/// Checks that apply to every request before anything else.
#[derive(Debug, Default)]
pub struct RequestGuard {
    /// Trusted reverse proxies.
    pub proxies: TrustedProxies,
    /// Host names that are served.
    pub hosts: AllowedHosts,
    /// True if the public URL leads through a tunnel.
    pub has_tunnel: bool,
    /// True if this server has a certificate.
    pub has_tls: bool,
    /// True if responses tell browsers to insist on a trusted certificate (HSTS). That is only safe
    /// if the server renews its certificate itself.
    pub sends_hsts: bool,
    /// True once the warning about an untrusted proxy has been logged.
    pub has_warned: AtomicBool,
    /// True while a restored server waits for its operator to check who has access.
    pub is_closed: Arc<AtomicBool>,
}

impl RequestGuard {
    /// Rejects a request for `path` while the server is closed. The exception is the public page by
    /// which clients recognize the server, so that they go on to get this explanation.
    pub(crate) fn check_open(&self, path: &str) -> Result<(), GuardError> {
        if self.is_closed.load(Ordering::Relaxed) && path != "/status.php" {
            let reason = "the server was restored from a backup, and its admin has yet to open it \
                          with `larder admin dismiss restored`";
            return Err((StatusCode::SERVICE_UNAVAILABLE, reason));
        }
        Ok(())
    }

    /// Returns the address that a connection is counted under, or `None` for a trusted proxy, which
    /// carries many clients.
    pub(crate) fn counted_address(&self, peer: IpAddr) -> Option<IpAddr> {
        if self.proxies.contains(peer) {
            None
        } else {
            Some(peer)
        }
    }

    /// Returns the client of a request that came from `peer`, and removes the base path from its
    /// URLs.
    pub(crate) fn prepare_request<B>(&self, request: &mut Request<B>, peer: IpAddr) -> Client {
        let mut client = self.proxies.client(peer, request.headers());
        // Forwarding headers from a peer that is not a trusted proxy suggest a missing setting. A
        // local client is already known to have no such headers.
        let may_be_forwarded = !client.is_proxied() && !client.is_local;
        if may_be_forwarded && forwarded::has_client_address(request.headers()) {
            self.warn_about_untrusted_proxy(peer);
        }

        let public_url = self.hosts.public_url.as_ref();
        // A request for a different host is not local. It came either through a proxy that added no
        // headers, or from a page that uses DNS rebinding.
        let targets_this_machine = || {
            // The first test is only a shortcut that avoids parsing the host.
            (public_url.is_none() && host_is_ipv4(request))
                || direct_host(request).is_none_or(|host| self.hosts.is_local_name(host.host()))
        };
        client.is_local = client.is_local && targets_this_machine();

        if let Some(base) = self.base(request, client) {
            rewrite::strip_base_path(request, base, public_url);
        }
        rewrite::merge_leading_slashes(request.uri_mut());
        client
    }

    /// Returns true if a request from `peer`, which is on the local network, has reached that peer
    /// from the internet. When in doubt, it has.
    pub(crate) fn is_tunneled<B>(
        &self,
        request: &Request<B>,
        peer: IpAddr,
        client: Client,
    ) -> bool {
        let may_be_tunnel = client.is_proxied() || peer.to_canonical().is_loopback();
        let is_for_public_host = self.hosts.public_url.is_some()
            && host(request, client.proxy_count)
                .is_some_and(|host| self.hosts.is_public(host.host()));
        // A tunnel that only forwards TCP passes on whatever headers its client has chosen.
        if self.has_tunnel && (may_be_tunnel || is_for_public_host) {
            return true;
        }

        let headers = request.headers();
        if client.is_proxied() && forwarded::has_client_address(headers) {
            return !is_lan_address(client.address);
        }
        proxy::is_forwarded(headers) || (may_be_tunnel && is_for_public_host)
    }

    /// Returns the base path that applies to a request. Without a public URL, this is the prefix
    /// that a trusted proxy reports.
    ///
    /// The public URL's base path applies if the request URL starts with it, or if a trusted proxy
    /// forwarded the request and may have stripped it. Coming from the proxy's address is not
    /// enough, because a client on the proxy's machine can bypass the proxy.
    fn base<B>(&self, request: &Request<B>, client: Client) -> Option<BasePath> {
        let Some(public_url) = &self.hosts.public_url else {
            if !client.is_proxied() {
                return None;
            }
            return forwarded::prefix(request.headers())?.parse().ok();
        };

        let base = public_url.base_path().clone();
        let is_forwarded = client.is_proxied() && forwarded::has_client_address(request.headers());
        let applies = is_forwarded || base.strip_from(request.uri().path()).is_some();
        applies.then_some(base)
    }

    /// Warns that forwarding headers are being ignored. This is logged only once, because any
    /// client can send such headers and must not be able to flood the log.
    fn warn_about_untrusted_proxy(&self, peer: IpAddr) {
        // Load first, so that later requests do not write to the shared flag.
        if self.has_warned.load(Ordering::Relaxed) {
            return;
        }
        let is_first = !self.has_warned.swap(true, Ordering::Relaxed);
        if is_first {
            tracing::warn!(
                %peer,
                "ignoring headers from an untrusted proxy: add the proxy with --trusted-proxy"
            );
        }
    }

    /// Returns true if the client used HTTPS, either to this server or to a trusted proxy.
    pub(crate) fn is_secure(&self, client: Client, headers: &HeaderMap) -> bool {
        if self.has_tls {
            return true;
        }
        if !client.is_proxied() {
            return false;
        }

        // If the proxy does not report the scheme, assume the scheme of the public URL.
        let public_url = self.hosts.public_url.as_ref();
        forwarded::is_https(headers, client.proxy_count)
            .unwrap_or_else(|| public_url.is_some_and(PublicUrl::is_https))
    }

    /// Returns the URL for links that others will open, without a trailing slash. This is the public
    /// URL if one is configured, and otherwise the URL that the client used.
    pub(crate) fn public_url<B>(&self, request: &Request<B>, client: Client) -> String {
        match &self.hosts.public_url {
            Some(public_url) => public_url.to_string(),
            None => self.requested_url(request, client),
        }
    }

    /// Returns the URL at which this client should continue, without a trailing slash. A client that
    /// has come to the server's own listener stays there, because it may be unable to reach the
    /// public URL.
    pub(crate) fn server_url<B>(&self, request: &Request<B>, client: Client) -> String {
        // A proxy may have replaced the host, and one on this machine need not add any headers.
        let may_be_proxied = client.is_proxied()
            || client.address.is_loopback()
            || proxy::is_forwarded(request.headers());
        let is_own_host =
            direct_host(request).is_some_and(|host| !self.hosts.is_public(host.host()));

        if is_own_host && !may_be_proxied {
            self.requested_url(request, client)
        } else {
            self.public_url(request, client)
        }
    }

    fn requested_url<B>(&self, request: &Request<B>, client: Client) -> String {
        let Some(host) = host(request, client.proxy_count) else {
            return String::new();
        };

        let headers = request.headers();
        // Prefer Origin, which reveals HTTPS even if the proxy does not report it.
        let origin = headers
            .get(header::ORIGIN)
            .and_then(|origin| origin.to_str().ok());
        let origin = match origin {
            Some(origin) if origin_matches_host(origin, &host) => origin.to_owned(),
            _ if self.is_secure(client, headers) => format!("https://{host}"),
            _ => format!("http://{host}"),
        };
        format!("{origin}{}", BasePath::from_request(request.extensions()))
    }
}

/// The status and message of a rejection.
pub(crate) type GuardError = (StatusCode, &'static str);

/// Returns true if the method is read-only.
pub(crate) fn is_read_only(method: &Method) -> bool {
    READ_ONLY_METHODS.contains(&method.as_str())
}

/// Returns true if the request was sent by a page, for example from a script, rather than by user
/// navigation. Browsers omit the request mode over plain HTTP, so the presence of a CSRF token also
/// counts as a sign of a script.
pub(crate) fn is_from_page(headers: &HeaderMap) -> bool {
    let mode = headers.get(FETCH_MODE);
    mode.is_some_and(|mode| mode != "navigate") || headers.contains_key(CSRF_TOKEN)
}

/// Rejects a request that was triggered by another site's page. `proxy_count` is the number of
/// trusted proxies that the request came through.
///
/// # Errors
/// The status and message to respond with.
pub(crate) fn check<B>(
    request: &Request<B>,
    proxy_count: usize,
    hosts: &AllowedHosts,
) -> Result<(), GuardError> {
    let headers = request.headers();
    let is_proxied = proxy_count > 0;
    let is_mutating = !is_read_only(request.method()) || headers.contains_key(header::UPGRADE);
    // A shortcut for the most common request, which would pass both checks below.
    if !is_mutating && !is_proxied && host_is_ipv4(request) {
        return Ok(());
    }

    let host = host(request, proxy_count);
    if hosts.is_local_only
        && !is_proxied
        && host.as_ref().is_some_and(|host| !hosts.allows(host.host()))
    {
        return Err((
            StatusCode::MISDIRECTED_REQUEST,
            "this server only listens on this machine, but the request is for another host; if it \
             runs behind a proxy that forwards its own name, start the server with --trusted-proxy \
             and the proxy's address",
        ));
    }

    let public_host = hosts.public_url.as_ref().map(PublicUrl::host);
    if is_mutating && is_cross_site(headers, [host.as_ref(), public_host]) {
        return Err((
            StatusCode::FORBIDDEN,
            "pages on other sites cannot make changes on this server",
        ));
    }
    Ok(())
}

/// Returns the response for a request that [`check`] rejected. API requests get a problem document,
/// as for all API errors.
pub(crate) fn rejection_response(error: GuardError, is_api: bool) -> Response {
    let (status, reason) = error;
    if !is_api {
        return (status, format!("{reason}\n")).into_response();
    }
    // Report these as transient errors, so that a device keeps its changes and retries. The request
    // itself is fine; only its route to the server or its timing is wrong.
    let kind = match status {
        StatusCode::MISDIRECTED_REQUEST | StatusCode::SERVICE_UNAVAILABLE => ErrorKind::Unavailable,
        _ => ErrorKind::Denied,
    };
    larder_api_common::problem(status, kind, reason).map(Body::new)
}

impl AllowedHosts {
    /// Returns true if a request for `host` can be meant for this server.
    fn allows(&self, host: &str) -> bool {
        self.is_own(host) || self.is_public(host)
    }

    /// Returns true if `host` is a name by which local applications reach this server, and not the
    /// public name that clients of a proxy use.
    fn is_local_name(&self, host: &str) -> bool {
        self.is_own(host) && !self.is_public(host)
    }

    /// Returns true for this machine's own names and for IP addresses, neither of which can be used
    /// for DNS rebinding.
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
        self.public_url
            .as_ref()
            .is_some_and(|url| url.host().host().eq_ignore_ascii_case(name))
    }
}

/// Returns true if the Host header is an IPv4 address and port, as it is for most local
/// applications. This is cheaper than parsing the host in full.
fn host_is_ipv4<B>(request: &Request<B>) -> bool {
    let host = request
        .headers()
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    request.uri().authority().is_none()
        && host.is_some_and(|host| host.parse::<SocketAddrV4>().is_ok())
}

/// Returns the host that the client requested. Trusted proxies may forward it in a header.
fn host<B>(request: &Request<B>, proxy_count: usize) -> Option<Authority> {
    if proxy_count > 0
        && let Some(text) = forwarded::host(request.headers(), proxy_count)
        && let Ok(host) = text.parse()
    {
        return Some(host);
    }
    direct_host(request)
}

/// Returns the host in the request's URL or Host header, ignoring forwarding headers.
pub(crate) fn direct_host<B>(request: &Request<B>) -> Option<Authority> {
    if let Some(authority) = request.uri().authority() {
        return Some(authority.clone());
    }
    let text = request.headers().get(header::HOST)?.to_str().ok()?;
    text.trim().parse().ok()
}

/// Returns true if the request was triggered by a page from a site that is not in `hosts`.
fn is_cross_site(headers: &HeaderMap, hosts: [Option<&Authority>; 2]) -> bool {
    let site = headers.get(FETCH_SITE).map(HeaderValue::as_bytes);
    if matches!(site, Some(b"cross-site" | b"same-site")) {
        return true;
    }
    let is_own = |origin: &str| {
        hosts
            .into_iter()
            .flatten()
            .any(|host| origin_matches_host(origin, host))
    };
    let origins = headers.get_all(header::ORIGIN);
    origins
        .into_iter()
        .any(|origin| !origin.to_str().is_ok_and(is_own))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str, headers: &[(&str, &str)]) -> Request<()> {
        let mut request = Request::builder().method(method).uri("/dav/home/x");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).expect("the request is valid")
    }

    fn status(method: &str, headers: &[(&str, &str)], is_proxied: bool) -> Option<u16> {
        let hosts = AllowedHosts {
            own_name: "box".into(),
            ..AllowedHosts::default()
        };
        check(&request(method, headers), usize::from(is_proxied), &hosts)
            .err()
            .map(|(status, _)| status.as_u16())
    }

    #[test]
    fn changes_from_pages_of_other_sites_are_rejected() {
        let host = ("host", "drive.example:8443");
        for method in [
            "PUT",
            "POST",
            "DELETE",
            "MOVE",
            "LOCK",
            "PROPPATCH",
            "PATCH",
            "BREW",
        ] {
            for other in [
                ("origin", "http://evil.example"),
                ("origin", "https://drive.example"),
                ("origin", "https://drive.example:8444"),
                ("origin", "null"),
                ("origin", "https://drive.example:8443.evil.example"),
                ("sec-fetch-site", "cross-site"),
                ("sec-fetch-site", "same-site"),
            ] {
                assert_eq!(
                    status(method, &[host, other], false),
                    Some(403),
                    "{method} {other:?}"
                );
            }
            for own in [
                ("origin", "https://drive.example:8443"),
                ("origin", "http://DRIVE.example:8443"),
                ("sec-fetch-site", "same-origin"),
                ("sec-fetch-site", "none"),
                ("user-agent", "no browser"),
            ] {
                assert_eq!(
                    status(method, &[host, own], false),
                    None,
                    "{method} {own:?}"
                );
            }
        }
        assert_eq!(
            status("GET", &[host, ("sec-fetch-site", "cross-site")], false),
            None,
            "links from other sites work"
        );
        let socket = [
            host,
            ("upgrade", "websocket"),
            ("origin", "http://evil.example"),
        ];
        assert_eq!(status("GET", &socket, false), Some(403));
    }

    #[test]
    fn trusted_proxy_may_forward_the_host() {
        let behind = [
            ("host", "127.0.0.1:4918"),
            ("x-forwarded-host", "drive.example"),
            ("origin", "https://drive.example"),
        ];
        assert_eq!(status("PUT", &behind, true), None);
        assert_eq!(
            status("PUT", &behind, false),
            Some(403),
            "any client can send this header"
        );
    }

    #[test]
    fn only_clients_behind_the_proxy_see_the_base_path() {
        let received = |public_url: Option<&str>, peer: &str, url: &str, forwarded: [&str; 2]| {
            let public_url = public_url.map(|url| url.parse().expect("the URL is valid"));
            let hosts = AllowedHosts {
                public_url,
                ..AllowedHosts::default()
            };
            let proxies =
                TrustedProxies::new(vec!["10.0.0.1".parse().expect("the address is valid")]);
            let guard = RequestGuard {
                proxies,
                hosts,
                ..RequestGuard::default()
            };
            let [name, value] = forwarded;
            let mut request = Request::builder()
                .uri(url)
                .header(name, value)
                .body(())
                .expect("the request is valid");
            guard.prepare_request(&mut request, peer.parse().expect("the address is valid"));
            [
                request.uri().path(),
                BasePath::from_request(request.extensions()),
            ]
            .map(str::to_owned)
        };
        let public_url = Some("https://drive.example/drive");
        let client = ["x-forwarded-for", "198.51.100.7"];
        for (peer, url, forwarded, base) in [
            ("10.0.0.1", "/drive/dav/", client, "/drive"),
            ("10.0.0.1", "/dav/", client, "/drive"),
            (
                "10.0.0.1",
                "/dav/",
                ["user-agent", "a program beside the proxy"],
                "",
            ),
            ("10.0.0.9", "/drive/dav/", client, "/drive"),
            ("10.0.0.9", "/dav/", client, ""),
        ] {
            assert_eq!(
                received(public_url, peer, url, forwarded),
                ["/dav/", base],
                "{peer} {url}"
            );
        }
        for (peer, prefix, base) in [
            ("10.0.0.1", "/drive", "/drive"),
            ("10.0.0.1", "//evil.example", ""),
            ("10.0.0.9", "/drive", ""),
        ] {
            let prefix = ["x-forwarded-prefix", prefix];
            assert_eq!(
                received(None, peer, "/dav/", prefix),
                ["/dav/", base],
                "{peer} {prefix:?}"
            );
        }
    }

    #[test]
    fn request_is_local_only_with_a_local_host_name() {
        let is_local = |public_url: Option<&str>, host: &str| {
            let public_url = public_url.map(|url| url.parse().expect("the URL is valid"));
            let hosts = AllowedHosts {
                own_name: "Box".into(),
                public_url,
                ..AllowedHosts::default()
            };
            let guard = RequestGuard {
                hosts,
                ..RequestGuard::default()
            };
            let mut request = request("GET", &[("host", host)]);
            guard
                .prepare_request(
                    &mut request,
                    "127.0.0.1".parse().expect("the address is valid"),
                )
                .is_local
        };
        for own in ["127.0.0.1:4918", "[::1]:4918", "localhost:4918", "box"] {
            assert!(
                is_local(None, own) && is_local(Some("https://drive.example"), own),
                "{own}"
            );
        }
        // DNS rebinding, a proxy that adds no headers, and a proxy whose public URL is an IP
        // address.
        assert!(!is_local(None, "rebound.evil.example:4918"));
        assert!(!is_local(Some("https://drive.example"), "Drive.example"));
        assert!(!is_local(Some("https://192.0.2.1"), "192.0.2.1:443"));
    }

    #[test]
    fn a_local_server_accepts_only_its_own_names() {
        let public_url = "https://Drive.example/drive".parse().ok();
        let hosts = AllowedHosts {
            is_local_only: true,
            own_name: "Box".into(),
            public_url,
        };
        let status_for = |host: &str, is_proxied| {
            check(
                &request("GET", &[("host", host)]),
                usize::from(is_proxied),
                &hosts,
            )
            .err()
            .map(|(status, _)| status.as_u16())
        };
        for own in [
            "127.0.0.1:4918",
            "[::1]:4918",
            "localhost:4918",
            "drive.localhost",
            "box",
            "localhost.",
        ] {
            assert_eq!(status_for(own, false), None, "{own}");
        }
        assert_eq!(status_for("rebound.evil.example:4918", false), Some(421));
        assert_eq!(
            status_for("other.example", true),
            None,
            "names from a trusted proxy are accepted"
        );
        assert_eq!(
            status_for("drive.example", false),
            None,
            "the public name is accepted"
        );
        assert_eq!(
            status("GET", &[("host", "drive.example")], false),
            None,
            "a server on the network accepts every name"
        );
    }

    #[test]
    fn traffic_through_a_tunnel_never_counts_as_local() {
        let (public, lan) = ("drive.example.org", "192.168.1.2:4918");
        for (peer, host, forwarded_for, has_tunnel, is_tunneled) in [
            ("192.168.1.9", lan, None, true, false),
            ("127.0.0.1", "localhost", None, false, false),
            ("127.0.0.1", "localhost", None, true, true),
            // The home network resolves the public name to the server, or to its trusted proxy.
            ("192.168.1.9", public, None, false, false),
            ("10.0.0.1", public, Some("192.168.1.9"), false, false),
            ("10.0.0.1", public, Some("192.168.1.9"), true, true),
            ("10.0.0.1", public, Some("100.64.0.9"), false, true),
            (
                "10.0.0.1",
                lan,
                Some("192.168.1.9, 203.0.113.9"),
                false,
                true,
            ),
            // These proxies are not trusted, or do not name the client.
            ("127.0.0.1", lan, Some("192.168.1.9"), false, true),
            ("127.0.0.1", public, None, false, true),
            ("10.0.0.1", public, None, false, true),
            ("192.168.1.9", public, None, true, true),
        ] {
            let guard = RequestGuard {
                proxies: TrustedProxies::new(vec!["10.0.0.1".parse().expect("an address")]),
                hosts: AllowedHosts {
                    public_url: format!("https://{public}").parse().ok(),
                    ..AllowedHosts::default()
                },
                has_tunnel,
                ..RequestGuard::default()
            };
            let mut request = Request::builder().header(header::HOST, host);
            if let Some(addresses) = forwarded_for {
                request = request.header("x-forwarded-for", addresses);
            }
            let mut request = request.body(()).expect("the request is valid");
            let address = peer.parse().expect(peer);

            let client = guard.prepare_request(&mut request, address);

            assert_eq!(
                guard.is_tunneled(&request, address, client),
                is_tunneled,
                "{peer} {host} {forwarded_for:?} {has_tunnel}"
            );
        }
    }

    #[test]
    fn a_client_continues_at_the_address_that_it_used_but_links_are_public() {
        let public = "https://drive.example.org";
        let guard = RequestGuard {
            hosts: AllowedHosts {
                public_url: public.parse().ok(),
                ..AllowedHosts::default()
            },
            has_tls: true,
            ..RequestGuard::default()
        };
        for (peer, host, expected) in [
            (
                "192.168.1.9",
                "192.168.1.2:4918",
                "https://192.168.1.2:4918",
            ),
            ("203.0.113.9", "drive.example.org", public),
            ("127.0.0.1", "127.0.0.1:4918", public),
        ] {
            let request = Request::builder().header(header::HOST, host).body(());
            let mut request = request.expect("the request is valid");
            let client = guard.prepare_request(&mut request, peer.parse().expect(peer));

            assert_eq!(guard.server_url(&request, client), expected);
            assert_eq!(guard.public_url(&request, client), public);
        }
    }
}
