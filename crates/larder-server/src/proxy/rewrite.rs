//! Removes the base path from the URLs in a request, because the routes of the server do not contain it.
//! WebDAV also has URLs in the headers Destination and If. Source: RFC 4918 § 10.3 and § 10.4.

use super::base_path::BasePath;
use super::public_url::{PublicUrl, is_of_host};
use http::uri::PathAndQuery;
use http::{HeaderValue, Request, Uri};

/// Removes `base` from the URLs of a request, unless the proxy has done that, and keeps it for
/// [`BasePath::from_request`]. URLs in headers also lose the public host: they are compared with Host, and
/// the proxy may have sent another name there.
pub(crate) fn convert<B>(request: &mut Request<B>, base: BasePath, public_url: Option<&PublicUrl>) {
    if let Some(uri) = inner_uri(request.uri(), &base) {
        *request.uri_mut() = uri;
    }
    for (name, value) in request.headers_mut() {
        if name != "destination" && name != "if" {
            continue;
        }
        let Ok(text) = std::str::from_utf8(value.as_bytes()) else { continue };
        // In If, a URL or a token follows each `<`.
        let urls: Vec<String> = text.split('<').map(|url| inner_url(url, &base, public_url)).collect();
        if let Ok(converted) = HeaderValue::from_bytes(urls.join("<").as_bytes()) {
            *value = converted;
        }
    }
    if base != BasePath::default() {
        request.extensions_mut().insert(base);
    }
}

/// Returns a URL without `base`, or `None` if it stays as it is.
fn inner_uri(uri: &Uri, base: &BasePath) -> Option<Uri> {
    if *base == BasePath::default() {
        return None;
    }
    let target = base.inner(uri.path_and_query()?.as_str())?;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(target).ok()?);
    Uri::from_parts(parts).ok()
}

/// Converts the URL or path at the beginning of `text`. Everything else stays as it is.
fn inner_url(text: &str, base: &BasePath, public_url: Option<&PublicUrl>) -> String {
    let (origin, path) = split_origin(text);
    let path = base.inner(path).unwrap_or_else(|| path.to_owned());
    let is_public = public_url.is_some_and(|url| is_of_host(origin, url.host()));
    if is_public { path } else { format!("{origin}{path}") }
}

/// Splits a URL before its path. The origin of a path alone is empty. Newer desktop clients of Nextcloud also
/// encode the colons before the path.
pub(crate) fn split_origin(url: &str) -> (&str, &str) {
    let behind = |mark: &str| {
        let (scheme, rest) = url.split_once(mark)?;
        matches!(scheme, "http" | "https").then_some(rest)
    };
    let authority = behind("://").or_else(|| behind("%3A//"));
    let path_at = authority.and_then(|rest| Some(url.len() - rest.len() + rest.find('/')?));
    url.split_at(path_at.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    /// Returns the URL, the Destination and the If header of a request to `url` after the conversion.
    fn converted(public_url: &str, url: &str, destination: &str) -> [String; 2] {
        let public_url: PublicUrl = public_url.parse().expect("the URL is valid");
        let request = Request::builder().method("MOVE").uri(url).header("Destination", destination);
        let mut request = request.body(()).expect("the request is valid");
        convert(&mut request, public_url.base().clone(), Some(&public_url));
        assert_eq!(BasePath::from_request(request.extensions()), public_url.base().as_str());
        let destination = request.headers()["destination"].to_str().expect("the header is text").to_owned();
        [request.uri().to_string(), destination]
    }

    #[test]
    fn urls_lose_the_base_path_once() {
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
    fn destinations_are_those_of_the_server() {
        for (public, destination, inner) in [
            ("https://drive.example/drive", "https://drive.example/drive/dav/home/c", "/dav/home/c"),
            ("https://drive.example/drive", "http://DRIVE.example:80/drive/dav/home/c", "/dav/home/c"),
            ("https://drive.example/drive", "https://drive.example/dav/home/c", "/dav/home/c"),
            ("https://drive.example/drive", "/drive/dav/home/c", "/dav/home/c"),
            ("https://drive.example/drive", "http://10.0.0.1/drive/dav/home/c", "http://10.0.0.1/dav/home/c"),
            ("https://drive.example/drive", "https%3A//10.0.0.1/drive/dav/c", "https%3A//10.0.0.1/dav/c"),
            ("https://drive.example", "https://drive.example/dav/home/c", "/dav/home/c"),
            ("https://drive.example", "https://evil.example/dav/home/c", "https://evil.example/dav/home/c"),
        ] {
            assert_eq!(converted(public, "/dav/home/a", destination)[1], inner, "{public}");
        }
    }

    #[test]
    fn conditions_keep_their_tokens() {
        let public_url: PublicUrl = "https://drive.example/drive".parse().expect("the URL is valid");
        let condition = "<https://drive.example/drive/dav/a> (<urn:uuid:1> [\"x\"]) </drive> (Not <urn:x>)";
        let request = Request::builder().uri("/drive/dav/").header("If", condition);
        let mut request = request.body(()).expect("the request is valid");
        convert(&mut request, public_url.base().clone(), Some(&public_url));
        assert_eq!(request.headers()["if"], "</dav/a> (<urn:uuid:1> [\"x\"]) </> (Not <urn:x>)");
    }

    #[test]
    fn no_url_in_a_header_panics() {
        let public_url: PublicUrl = "https://drive.example/drive".parse().expect("the URL is valid");
        let condition = "<https://drive.example/drive/dav/a> (<urn:uuid:1> [\"x\"]) </drive> (Not <urn:x>)";
        fuzz(&["https://drive.example/drive/dav/home/c", condition], |value| {
            let request =
                Request::builder().uri("/drive/dav/").header("If", value).header("Destination", value);
            let Ok(mut request) = request.body(()) else { return };
            convert(&mut request, public_url.base().clone(), Some(&public_url));
        });
    }
}
