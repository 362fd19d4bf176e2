//! Strips the base path from the URLs in a request, because the server's routes do not include it.
//! WebDAV also has URLs in the Destination and If headers. See RFC 4918 § 10.3 and § 10.4.

use http::uri::PathAndQuery;
use http::{HeaderValue, Request, Uri};
use larder_system::base_path::BasePath;
use larder_system::public_url::{PublicUrl, origin_matches_host};

/// Strips `base` from a request's URLs, unless the proxy already has, and stores it for
/// [`BasePath::from_request`]. The public host is also removed from URLs in headers, because they
/// are compared against Host, which the proxy may have rewritten.
pub(crate) fn strip_base_path<B>(
    request: &mut Request<B>,
    base: BasePath,
    public_url: Option<&PublicUrl>,
) {
    if let Some(uri) = strip_from_uri(request.uri(), &base) {
        *request.uri_mut() = uri;
    }

    for (name, value) in request.headers_mut() {
        if name != "destination" && name != "if" {
            continue;
        }
        let Ok(text) = std::str::from_utf8(value.as_bytes()) else {
            continue;
        };

        // In an If header, each `<` is followed by a URL or a lock token.
        let urls: Vec<String> = text
            .split('<')
            .map(|url| strip_from_header_url(url, &base, public_url))
            .collect();
        if let Ok(converted) = HeaderValue::from_bytes(urls.join("<").as_bytes()) {
            *value = converted;
        }
    }

    if !base.is_empty() {
        request.extensions_mut().insert(base);
    }
}

/// Reduces the slashes at the start of the path to one. Clients send `//dav/` if they append a path
/// to a URL that ends with a slash.
pub(crate) fn merge_leading_slashes(uri: &mut Uri) {
    let Some(target) = uri
        .path_and_query()
        .filter(|target| target.path().starts_with("//"))
    else {
        return;
    };
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = format!("/{}", target.as_str().trim_start_matches('/'))
        .parse()
        .ok();
    if let Ok(merged) = Uri::from_parts(parts) {
        *uri = merged;
    }
}

/// Returns the URL with `base` stripped, or `None` if it is unchanged.
fn strip_from_uri(uri: &Uri, base: &BasePath) -> Option<Uri> {
    if base.is_empty() {
        return None;
    }
    let target = base.strip_from(uri.path_and_query()?.as_str())?;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(target).ok()?);
    Uri::from_parts(parts).ok()
}

/// Strips the base path and the public origin from the URL or path at the start of `text`. The rest
/// of `text` is unchanged.
fn strip_from_header_url(text: &str, base: &BasePath, public_url: Option<&PublicUrl>) -> String {
    let (origin, path) = split_origin(text);
    let path = base.strip_from(path).unwrap_or_else(|| path.to_owned());
    let is_public = public_url.is_some_and(|url| origin_matches_host(origin, url.host()));
    if is_public {
        path
    } else {
        format!("{origin}{path}")
    }
}

/// Splits a URL into its origin and its path. A bare path has an empty origin. Newer Nextcloud
/// desktop clients percent-encode the colons in the origin, which is accepted too.
pub(crate) fn split_origin(url: &str) -> (&str, &str) {
    let after = |separator: &str| {
        let (scheme, rest) = url.split_once(separator)?;
        matches!(scheme, "http" | "https").then_some(rest)
    };
    if let Some(rest) = after("://").or_else(|| after("%3A//"))
        && let Some(authority_len) = rest.find('/')
    {
        let authority_start = url.len() - rest.len();
        url.split_at(authority_start + authority_len)
    } else {
        ("", url)
    }
}

/// Checks that rewriting headers never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(value: &[u8]) {
    let public_url: PublicUrl = "https://drive.example/drive"
        .parse()
        .expect("the URL is valid");
    let request = Request::builder()
        .uri("/drive/dav/")
        .header("If", value)
        .header("Destination", value);
    let Ok(mut request) = request.body(()) else {
        return;
    };
    strip_base_path(
        &mut request,
        public_url.base_path().clone(),
        Some(&public_url),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    /// Returns the URL and the Destination header of a request to `url` after the base path has
    /// been stripped.
    fn converted(public_url: &str, url: &str, destination: &str) -> [String; 2] {
        let public_url: PublicUrl = public_url.parse().expect("the URL is valid");
        let request = Request::builder()
            .method("MOVE")
            .uri(url)
            .header("Destination", destination);
        let mut request = request.body(()).expect("the request is valid");
        strip_base_path(
            &mut request,
            public_url.base_path().clone(),
            Some(&public_url),
        );
        assert_eq!(
            BasePath::from_request(request.extensions()),
            public_url.base_path().as_str()
        );
        let destination = request.headers()["destination"]
            .to_str()
            .expect("the header is text")
            .to_owned();
        [request.uri().to_string(), destination]
    }

    #[test]
    fn base_path_is_stripped_once() {
        let public = "https://drive.example/drive";
        for (url, inner) in [
            ("/drive/dav/home/a%20b?x=1", "/dav/home/a%20b?x=1"),
            ("/drive", "/"),
            ("/drive?x", "/?x"),
            ("/dav/home/", "/dav/home/"),
            ("/drives/x", "/drives/x"),
            ("/drive/drive/x", "/drive/x"),
            ("http://inner:80/drive/dav/", "http://inner:80/dav/"),
            ("*", "*"),
        ] {
            assert_eq!(converted(public, url, "/dav/home/c")[0], inner);
        }
    }

    #[test]
    fn destination_header_is_rewritten() {
        for (public, destination, inner) in [
            (
                "https://drive.example/drive",
                "https://drive.example/drive/dav/home/c",
                "/dav/home/c",
            ),
            (
                "https://drive.example/drive",
                "http://DRIVE.example:80/drive/dav/home/c",
                "/dav/home/c",
            ),
            (
                "https://drive.example/drive",
                "https://drive.example/dav/home/c",
                "/dav/home/c",
            ),
            (
                "https://drive.example/drive",
                "/drive/dav/home/c",
                "/dav/home/c",
            ),
            (
                "https://drive.example/drive",
                "http://10.0.0.1/drive/dav/home/c",
                "http://10.0.0.1/dav/home/c",
            ),
            (
                "https://drive.example/drive",
                "https%3A//10.0.0.1/drive/dav/c",
                "https%3A//10.0.0.1/dav/c",
            ),
            (
                "https://drive.example",
                "https://drive.example/dav/home/c",
                "/dav/home/c",
            ),
            (
                "https://drive.example",
                "https://evil.example/dav/home/c",
                "https://evil.example/dav/home/c",
            ),
        ] {
            assert_eq!(
                converted(public, "/dav/home/a", destination)[1],
                inner,
                "{public}"
            );
        }
    }

    #[test]
    fn if_header_keeps_its_tokens() {
        let public_url: PublicUrl = "https://drive.example/drive"
            .parse()
            .expect("the URL is valid");
        let condition =
            "<https://drive.example/drive/dav/a> (<urn:uuid:1> [\"x\"]) </drive> (Not <urn:x>)";
        let request = Request::builder()
            .uri("/drive/dav/")
            .header("If", condition);
        let mut request = request.body(()).expect("the request is valid");
        strip_base_path(
            &mut request,
            public_url.base_path().clone(),
            Some(&public_url),
        );
        assert_eq!(
            request.headers()["if"],
            "</dav/a> (<urn:uuid:1> [\"x\"]) </> (Not <urn:x>)"
        );
    }

    #[test]
    fn rewriting_headers_never_panics() {
        fuzz(&seeds("http_headers/rewrite"), fuzz_check);
    }
}
