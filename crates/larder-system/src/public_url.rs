//! The URL under which users reach this server. Generated links start with it.

use crate::base_path::BasePath;
use http::Uri;
use http::uri::Authority;
use larder_core::{Error, Result};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The default port. The number comes from RFC 4918, which specifies WebDAV.
pub const DEFAULT_PORT: u16 = 4918;

/// A URL with a scheme, a host and a base path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicUrl {
    /// The full URL, without a trailing slash.
    url: String,
    host: Authority,
    base_path: BasePath,
}

impl PublicUrl {
    /// Returns the host, including the port if the URL has one.
    pub fn host(&self) -> &Authority {
        &self.host
    }

    /// Returns the path prefix under which clients reach the server.
    pub fn base_path(&self) -> &BasePath {
        &self.base_path
    }

    /// Returns true if clients use TLS.
    pub fn is_https(&self) -> bool {
        self.url.starts_with("https:")
    }
}

impl FromStr for PublicUrl {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let invalid = || {
            Error::invalid(format!(
                "invalid URL {text:?}: expected https://drive.example"
            ))
        };
        let uri: Uri = text.parse().map_err(|_| invalid())?;
        let (Some(scheme @ ("http" | "https")), Some(host)) = (uri.scheme_str(), uri.authority())
        else {
            return Err(invalid());
        };
        if text.contains(['@', '?', '#']) {
            return Err(invalid());
        }

        let base_path: BasePath = uri.path().parse()?;
        let url = format!("{scheme}://{host}{}", base_path.as_str());
        Ok(Self {
            url,
            host: host.clone(),
            base_path,
        })
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

/// Returns true if `origin`, such as `https://drive.example`, refers to `host`. The scheme is
/// ignored, because a proxy may terminate TLS.
pub fn origin_matches_host(origin: &str, host: &Authority) -> bool {
    let authority = origin
        .strip_prefix("https://")
        .or_else(|| origin.strip_prefix("http://"));
    let Some(origin) = authority.and_then(|text| text.parse::<Authority>().ok()) else {
        return false;
    };
    let custom_port = |authority: &Authority| {
        authority
            .port_u16()
            .filter(|port| !matches!(port, 80 | 443))
    };
    origin.host().eq_ignore_ascii_case(host.host()) && custom_port(&origin) == custom_port(host)
}

/// Returns true if a host is this machine: `localhost`, or a loopback address.
pub fn is_this_machine(host: &str) -> bool {
    let address: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
    host == "localhost" || address.is_some_and(|address| address.is_loopback())
}

/// Returns true if a URL only works on this machine.
pub fn is_loopback_url(url: &str) -> bool {
    url.parse::<Uri>()
        .is_ok_and(|uri| uri.host().is_some_and(is_this_machine))
}

/// Returns a warning if the URL's host is an unqualified name, which other networks may be unable
/// to resolve.
pub fn unqualified_name_warning(url: &str) -> Option<&'static str> {
    let uri: http::Uri = url.parse().ok()?;
    let warning =
        "phones and other networks may not know this host name: give the server a --public-url";
    let is_bare = !uri.host()?.contains(['.', ':']);
    is_bare.then_some(warning)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn public_url_has_a_host_and_an_optional_path() {
        for (text, url, base) in [
            ("https://drive.example", "https://drive.example", ""),
            (
                "http://drive.example:8080/",
                "http://drive.example:8080",
                "",
            ),
            (
                "https://example.org/drive/",
                "https://example.org/drive",
                "/drive",
            ),
        ] {
            let parsed: PublicUrl = text.parse().expect(text);
            assert_eq!(
                (parsed.to_string().as_str(), parsed.base_path().as_str()),
                (url, base)
            );
            assert_eq!(parsed.is_https(), text.starts_with("https"));
        }
        for invalid in [
            "drive.example",
            "ftp://drive.example",
            "https://",
            "https://ann@drive.example",
            "https://drive.example/?x",
            "https://drive.example/#x",
            "https://drive.example/dav",
        ] {
            assert!(invalid.parse::<PublicUrl>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn parsing_never_panics_and_round_trips() {
        fuzz_text(
            &["https://example.org:8443/drive/", "http://[::1]"],
            |text| {
                let Ok(url) = text.parse::<PublicUrl>() else {
                    return;
                };
                assert_eq!(
                    url.to_string()
                        .parse::<PublicUrl>()
                        .expect("its own output is valid"),
                    url
                );
            },
        );
    }
}
