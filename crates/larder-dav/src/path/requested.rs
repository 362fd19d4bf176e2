//! Determines which projects a request refers to, before any project is opened.
//! `larder-server/src/dav_projects.rs` then looks them up among the projects that the user can see.

use super::strip_prefix;
use http::{HeaderValue, Request, Uri};
use larder_core::percent;
use std::borrow::Cow;

/// The projects that a request refers to.
#[derive(Debug, PartialEq, Eq)]
pub struct RequestedProjects<'a> {
    /// The target of the request URL.
    pub scope: RequestScope<'a>,
    /// The name of the destination project of a COPY or MOVE.
    pub target: Option<String>,
    /// True if the request may change something.
    pub is_change: bool,
    /// True if the request may change the resource at its own URL, which COPY does not.
    pub changes_source: bool,
}

/// The target of a URL.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestScope<'a> {
    /// Something in the project with this name.
    Project(Cow<'a, str>),
    /// The project list or its parent folder, for a request that reads their entries.
    List,
    /// The request can be handled without any project.
    Nothing,
}

impl<'a> RequestedProjects<'a> {
    /// Determines the projects from the request's URL, which is expected below `prefix`, and from
    /// its Destination header.
    pub(crate) fn from_request<B>(request: &'a Request<B>, prefix: &str) -> Self {
        let method = request.method().as_str();
        let is_change = !matches!(
            method,
            "GET" | "HEAD" | "OPTIONS" | "PROPFIND" | "REPORT" | "SEARCH"
        );
        let scope = match scope(request.uri(), prefix) {
            RequestScope::List if is_change || method == "OPTIONS" => RequestScope::Nothing,
            scope => scope,
        };

        let destination = match method {
            "COPY" | "MOVE" => request.headers().get("destination"),
            _ => None,
        };
        let target = destination.and_then(|destination| {
            let destination = encode_url(destination).unwrap_or_else(|| destination.clone());
            let uri: Uri = destination.to_str().ok()?.trim().parse().ok()?;
            match self::scope(&uri, prefix) {
                RequestScope::Project(name) => Some(name.into_owned()),
                RequestScope::List | RequestScope::Nothing => None,
            }
        });

        Self {
            scope,
            target,
            is_change,
            changes_source: is_change && method != "COPY",
        }
    }
}

fn scope<'a>(uri: &'a Uri, prefix: &str) -> RequestScope<'a> {
    let Some(rest) = strip_prefix(uri, prefix) else {
        return if uri.path() == "/" {
            RequestScope::List
        } else {
            RequestScope::Nothing
        };
    };
    // Splitting bytes is faster than a `char` search for names this short.
    let mut segments = rest.as_bytes().split(|byte| *byte == b'/');
    let Some(encoded) = segments.find(|segment| !segment.is_empty()) else {
        return RequestScope::List;
    };
    let name = match percent::decoded(encoded) {
        Ok(Cow::Borrowed(name)) => std::str::from_utf8(name).ok().map(Cow::Borrowed),
        Ok(Cow::Owned(name)) => String::from_utf8(name).ok().map(Cow::Owned),
        Err(_) => None,
    };
    name.map_or(RequestScope::Nothing, RequestScope::Project)
}

/// Percent-encodes characters that are not allowed in a URL in a header, such as spaces and
/// non-ASCII characters, because some clients send names unencoded. Returns `None` if there is
/// nothing to encode.
pub(crate) fn encode_url(url: &HeaderValue) -> Option<HeaderValue> {
    let needs_encoding = |byte: &u8| !byte.is_ascii() || b" \"<>`".contains(byte);
    if !url.as_bytes().iter().any(needs_encoding) {
        return None;
    }
    let mut out = Vec::new();
    for byte in url.as_bytes() {
        if needs_encoding(byte) {
            percent::encode(&[*byte], &mut out);
        } else {
            out.push(*byte);
        }
    }
    HeaderValue::from_bytes(&out).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_only_characters_that_are_invalid_in_urls() {
        let encode = |text: &str| {
            let value = HeaderValue::from_bytes(text.as_bytes()).expect(text);
            encode_url(&value).map(|value| value.to_str().expect("the URL is ASCII").to_owned())
        };
        assert_eq!(encode("http://host/dav/home/a%20b+c;d?e#f"), None);
        assert_eq!(
            encode("/dav/home/ü %41").as_deref(),
            Some("/dav/home/%C3%BC%20%41")
        );
    }

    #[test]
    fn finds_project_names_in_any_encoding() {
        let named = |method: &str, path: &str, destination: &str| {
            let request = Request::builder()
                .method(method)
                .uri(path)
                .header("Destination", destination);
            let request = request.body(()).expect("the request is valid");
            let RequestedProjects {
                scope,
                target,
                is_change,
                ..
            } = RequestedProjects::from_request(&request, "/dav");
            let scope = match scope {
                RequestScope::Project(name) => name.into_owned(),
                scope => format!("{scope:?}"),
            };
            (scope, target, is_change)
        };
        for (path, scope) in [
            ("/dav/home", "home"),
            ("/dav//home/x", "home"),
            ("/dav/%68ome/%zz", "home"),
            ("/dav/a%20%C3%BC/", "a ü"),
            ("/dav/", "List"),
            ("/dav", "List"),
            ("/", "List"),
            ("/other", "Nothing"),
            ("/davx/home", "Nothing"),
            ("/dav/%zz/x", "Nothing"),
            ("/dav/%FF/x", "Nothing"),
        ] {
            assert_eq!(
                named("PROPFIND", path, "/dav/x/"),
                (scope.to_owned(), None, false),
                "{path}"
            );
        }
        assert_eq!(
            named("PUT", "/dav/", "/dav/x/"),
            ("Nothing".to_owned(), None, true)
        );
        for (destination, target) in [
            ("http://host/dav/work/x", Some("work")),
            ("/dav/a%20%C3%BC/x", Some("a ü")),
            ("http://host/dav/a b/x", Some("a b")),
            ("http://host/", None),
            ("not a url", None),
        ] {
            let expected = ("home".to_owned(), target.map(str::to_owned), true);
            assert_eq!(
                named("COPY", "/dav/home/x", destination),
                expected,
                "{destination}"
            );
        }
    }
}
