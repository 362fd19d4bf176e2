//! The path below which a reverse proxy publishes this server, such as `/drive` in
//! `https://host/drive/dav/home/`. Only the code that checks requests or writes URLs knows it.

use http::Extensions;
use larder_core::{Error, Result};
use std::str::FromStr;

/// The first names in the paths of this server. The base path must begin with none of these names: otherwise,
/// it would be unclear whether the proxy has removed it.
const OWN: [&str; 13] = [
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

/// A path without a slash at its end, or nothing. It has only characters that need no escape anywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BasePath(String);

impl BasePath {
    /// Returns the base path of the request with these extensions. Its URL does not contain it any more.
    pub(crate) fn from_request(request: &Extensions) -> &str {
        request.get::<Self>().map_or("", Self::as_str)
    }

    /// Returns the path as text.
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns `path` without this path at its beginning, or `None` if it is elsewhere.
    pub(crate) fn inner(&self, path: &str) -> Option<String> {
        let rest = path.strip_prefix(self.as_str())?;
        if rest.starts_with('/') {
            return Some(rest.to_owned());
        }
        // A query may follow, or the end of a URL in an If header.
        let is_whole = rest.is_empty() || rest.starts_with(['?', '>']);
        (is_whole && !self.0.is_empty()).then(|| format!("/{rest}"))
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
            let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
            !matches!(name, "" | "." | "..") && name.bytes().all(is_letter)
        };
        let names = path.strip_prefix('/').filter(|names| names.split('/').all(is_plain));
        let names = names.ok_or_else(|| Error::invalid(format!("invalid path {text:?}: expected /drive")))?;
        match names.split('/').next().filter(|first| OWN.contains(first)) {
            Some(own) => Err(Error::invalid(format!("{text:?}: Larder itself uses paths below /{own}"))),
            None => Ok(Self(path.to_owned())),
        }
    }
}

/// Returns true if `path` is `top`, or lies in it.
pub(crate) fn is_below(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_paths_are_plain_and_no_path_of_the_server() {
        for (text, path) in [("", ""), ("/", ""), ("/drive/", "/drive"), ("/a.b/c~d", "/a.b/c~d")] {
            assert_eq!(text.parse::<BasePath>().expect(text).as_str(), path);
        }
        for wrong in ["drive", "//drive", "/a/../b", "/a//b", "/a%20b", "/a<b", "/dav", "/s/x"] {
            assert!(wrong.parse::<BasePath>().is_err(), "{wrong}");
        }
    }
}
