//! Finds the projects that a request names, before any of them is opened. `larder-http/src/dav_projects.rs`
//! then looks for them among those that the user can see.

use super::below;
use http::{HeaderValue, Request, Uri};
use larder_core::percent;
use std::borrow::Cow;

/// The projects that a request names.
#[derive(Debug, PartialEq, Eq)]
pub struct NamedProjects<'a> {
    /// The place that the URL of the request names.
    pub place: NamedPlace<'a>,
    /// The name of the project to which a COPY or MOVE goes.
    pub target: Option<String>,
    /// True if the request may change something.
    pub is_change: bool,
    /// True if it may change something at its own URL: a COPY does not.
    pub changes_source: bool,
}

/// The place that a URL names.
#[derive(Debug, PartialEq, Eq)]
pub enum NamedPlace<'a> {
    /// Something in the project with this name.
    Project(Cow<'a, str>),
    /// The list of projects, or the folder above it, of which the request reads the entries.
    List,
    /// No project is needed to answer the request.
    Nothing,
}

impl<'a> NamedProjects<'a> {
    /// Reads the URL of a request below `prefix`, and its Destination.
    pub(crate) fn from_request<B>(request: &'a Request<B>, prefix: &str) -> Self {
        let method = request.method().as_str();
        let is_change = !matches!(method, "GET" | "HEAD" | "OPTIONS" | "PROPFIND" | "REPORT" | "SEARCH");
        let place = match place(request.uri(), prefix) {
            NamedPlace::List if is_change || method == "OPTIONS" => NamedPlace::Nothing,
            place => place,
        };
        let has_target = matches!(method, "COPY" | "MOVE");
        let to = if has_target { request.headers().get("destination") } else { None };
        let target = to.and_then(|to| {
            let to = encode_url(to).unwrap_or_else(|| to.clone());
            let uri: Uri = to.to_str().ok()?.trim().parse().ok()?;
            match self::place(&uri, prefix) {
                NamedPlace::Project(name) => Some(name.into_owned()),
                NamedPlace::List | NamedPlace::Nothing => None,
            }
        });
        Self { place, target, is_change, changes_source: is_change && method != "COPY" }
    }
}

fn place<'a>(uri: &'a Uri, prefix: &str) -> NamedPlace<'a> {
    let Some(rest) = below(uri, prefix) else {
        return if uri.path() == "/" { NamedPlace::List } else { NamedPlace::Nothing };
    };
    // By bytes, because a search for a letter takes longer than to pass a short name.
    let mut segments = rest.as_bytes().split(|byte| *byte == b'/');
    let Some(encoded) = segments.find(|segment| !segment.is_empty()) else { return NamedPlace::List };
    let name = match percent::decoded(encoded) {
        Ok(Cow::Borrowed(name)) => std::str::from_utf8(name).ok().map(Cow::Borrowed),
        Ok(Cow::Owned(name)) => String::from_utf8(name).ok().map(Cow::Owned),
        Err(_) => None,
    };
    name.map_or(NamedPlace::Nothing, NamedPlace::Project)
}

/// Percent-encodes characters that a URL in a header may not contain, such as spaces and umlauts: some
/// clients write a name as it is. Returns `None` if there is nothing to encode.
pub(crate) fn encode_url(url: &HeaderValue) -> Option<HeaderValue> {
    let is_foreign = |byte: &u8| !byte.is_ascii() || b" \"<>`".contains(byte);
    if !url.as_bytes().iter().any(is_foreign) {
        return None;
    }
    let mut out = Vec::new();
    for byte in url.as_bytes() {
        if is_foreign(byte) {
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
    fn only_characters_that_no_url_contains_are_encoded() {
        let encode = |text: &str| {
            let value = HeaderValue::from_bytes(text.as_bytes()).expect(text);
            encode_url(&value).map(|value| value.to_str().expect("the URL is ASCII").to_owned())
        };
        assert_eq!(encode("http://host/dav/home/a%20b+c;d?e#f"), None);
        assert_eq!(encode("/dav/home/ü %41").as_deref(), Some("/dav/home/%C3%BC%20%41"));
    }

    #[test]
    fn requests_name_their_projects_in_any_encoding() {
        let named = |method: &str, path: &str, to: &str| {
            let request = Request::builder().method(method).uri(path).header("Destination", to);
            let request = request.body(()).expect("the request is valid");
            let NamedProjects { place, target, is_change, .. } =
                NamedProjects::from_request(&request, "/dav");
            let place = match place {
                NamedPlace::Project(name) => name.into_owned(),
                place => format!("{place:?}"),
            };
            (place, target, is_change)
        };
        for (path, place) in [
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
            assert_eq!(named("PROPFIND", path, "/dav/x/"), (place.to_owned(), None, false), "{path}");
        }
        assert_eq!(named("PUT", "/dav/", "/dav/x/"), ("Nothing".to_owned(), None, true));
        for (to, target) in [
            ("http://host/dav/work/x", Some("work")),
            ("/dav/a%20%C3%BC/x", Some("a ü")),
            ("http://host/dav/a b/x", Some("a b")),
            ("http://host/", None),
            ("not a url", None),
        ] {
            let expected = ("home".to_owned(), target.map(str::to_owned), true);
            assert_eq!(named("COPY", "/dav/home/x", to), expected, "{to}");
        }
    }
}
