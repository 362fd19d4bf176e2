//! The path prefix under which a reverse proxy exposes this server, such as `/drive` in
//! `https://host/drive/dav/home/`. Only the code that checks requests or generates URLs needs to
//! know about it.

use http::Extensions;
use larder_core::{Error, Result};
use std::str::FromStr;

/// The first segments of this server's own paths. A base path must not start with any of them,
/// because it would be ambiguous whether the proxy has stripped it.
const RESERVED_SEGMENTS: [&str; 13] = [
    "api",
    "dav",
    "favicon.ico",
    "healthz",
    "index.php",
    "invite",
    "metrics",
    "ocs",
    "oidc",
    "remote.php",
    "rooms",
    "s",
    "status.php",
];

/// A path without a trailing slash, which may be empty. It contains only characters that never need
/// escaping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BasePath(String);

impl BasePath {
    /// Returns the base path stored in a request's extensions. It has already been stripped from
    /// the request URL.
    pub fn from_request(extensions: &Extensions) -> &str {
        extensions.get::<Self>().map_or("", Self::as_str)
    }

    /// Returns the path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns true if the server is exposed at the root of its host.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Strips the base path from `path`. Returns `None` if `path` is not under it.
    pub fn strip_from(&self, path: &str) -> Option<String> {
        let rest = path.strip_prefix(self.as_str())?;
        if rest.starts_with('/') {
            return Some(rest.to_owned());
        }
        // The path may also be exactly the base path, followed by nothing, by a query, or by the
        // `>` that ends a URL in an If header.
        let is_exact_match = rest.is_empty() || rest.starts_with(['?', '>']);
        if is_exact_match && !self.is_empty() {
            Some(format!("/{rest}"))
        } else {
            None
        }
    }
}

impl FromStr for BasePath {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let path = text.trim_end_matches('/');
        if path.is_empty() {
            return Ok(Self::default());
        }
        let is_plain = |name: &str| {
            let is_char = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
            !matches!(name, "" | "." | "..") && name.bytes().all(is_char)
        };
        let names = path
            .strip_prefix('/')
            .filter(|names| names.split('/').all(is_plain));
        let names = names
            .ok_or_else(|| Error::invalid(format!("invalid path {text:?}: expected /drive")))?;
        let first = names.split('/').next().unwrap_or_default();
        if RESERVED_SEGMENTS.contains(&first) {
            return Err(Error::invalid(format!(
                "{text:?}: Larder itself uses paths under /{first}"
            )));
        }
        Ok(Self(path.to_owned()))
    }
}

/// Returns true if `path` is `prefix` or a path under it.
pub fn is_under(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unusual_and_reserved_base_paths() {
        for (text, path) in [
            ("", ""),
            ("/", ""),
            ("/drive/", "/drive"),
            ("/a.b/c~d", "/a.b/c~d"),
        ] {
            assert_eq!(text.parse::<BasePath>().expect(text).as_str(), path);
        }
        for wrong in [
            "drive", "//drive", "/a/../b", "/a//b", "/a%20b", "/a<b", "/dav", "/s/x",
        ] {
            assert!(wrong.parse::<BasePath>().is_err(), "{wrong}");
        }
    }
}
