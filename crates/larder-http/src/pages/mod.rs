//! Security headers and page layout for responses to browsers: the styling of script-free pages,
//! the headers for each kind of page, and all of the server's content security policies. No other
//! module may set a policy or a security header.
//!
//! Stored content never runs in this server's origin. An owner may open a file written by an
//! editor, and a script in that file would run with the owner's permissions. Files therefore get an
//! opaque origin (`sandbox`), media type sniffing is disabled (`nosniff`), and files that may
//! contain scripts are downloaded instead of displayed. WebDAV clients ignore all of this.
//!
//! Sources: W3C Content Security Policy Level 3 § 6, W3C Trusted Types.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use larder_core::name_text;

/// The stylesheet, which matches the web app. The page policies allow it by its hash.
const STYLE: &str = include_str!("page.css");
/// The logo at the top of each page, and the folder and file icons that listings refer to.
const BRAND: &str = include_str!("page.html");

/// Builds a policy that allows the stylesheet, followed by the directives in `rest`.
macro_rules! styled {
    ($rest:literal) => {
        concat!(
            "default-src 'none'; base-uri 'none'; frame-ancestors 'none'; ",
            "style-src 'sha256-S6Tk4PlN9q4Zs8DxTTJat+Mou5Wi7BOa2U86YNiQsa8='; ",
            $rest
        )
    };
}

/// The policy for responses that are neither pages nor files. They may not load or run anything.
const DEFAULT_POLICY: &str = "default-src 'none'; frame-ancestors 'none'";
/// The policy for files: an opaque origin with no scripts, forms or frames. When an image, video or
/// text file is opened directly, the browser wraps it in a document, which must be allowed to
/// display that resource.
const FILE_POLICY: &str = "sandbox; default-src 'none'; img-src 'self'; media-src 'self'; \
    style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// The policy for the API reference, which has inline styles.
const REFERENCE_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; \
    form-action 'none'; frame-ancestors 'none'";
/// The policy for the web app. It allows only resources from this server, and no inline code.
/// Solid, the UI framework, creates its templates from HTML strings, which the `default` policy in
/// `web/src/trusted-types.ts` permits.
const APP_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' blob:; media-src 'self' blob:; font-src 'self'; connect-src 'self'; \
    worker-src 'self'; manifest-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types default";
/// The policy for the PDF worker. It uses WebAssembly to decode scanned images, and has no network
/// access.
const PDF_WORKER_POLICY: &str = "default-src 'none'; script-src 'wasm-unsafe-eval'";
/// The policy for the service worker, which fetches the app's files.
const SERVICE_WORKER_POLICY: &str = "default-src 'none'; connect-src 'self'";

/// The referrer policy for responses without forms.
const NO_REFERRER: &str = "no-referrer";
/// The referrer policy for pages with forms. With `no-referrer`, browsers would submit the forms as
/// if they came from another site. See WHATWG Fetch, "append a request `Origin` header".
const SAME_ORIGIN: &str = "same-origin";
/// Makes browsers revalidate before showing a cached response, because the password may have
/// changed in the meantime. Proxies may neither store nor change the response. Without that,
/// Cloudflare keeps copies of photos, and rewrites the email addresses in HTML files.
const NO_CACHE: &str = "private, no-cache, no-transform";
/// Keeps browsers from storing the response too.
const NO_STORE: &str = "no-store, no-transform";

/// The kind of an HTML page, which determines its security headers.
///
/// Pages with forms may submit them only to this server. They are not sandboxed, because browsers
/// would then submit forms and follow links without this server's cookies.
#[derive(Clone, Copy, Debug)]
pub enum PageKind {
    /// A folder listing for members. It has an opaque origin, and some of its links start
    /// downloads.
    Folder,
    /// A file or folder opened through a share link.
    Shared,
    /// A page of text and forms, such as a login, an invitation or a share link's password prompt.
    Form,
    /// The API reference.
    Reference,
    /// The web app.
    App,
}

impl PageKind {
    /// Returns the response headers for this kind of page.
    pub fn headers(self) -> [(HeaderName, HeaderValue); 4] {
        let (policy, referrer, cache) = match self {
            Self::Folder => (
                styled!("form-action 'none'; sandbox allow-downloads"),
                NO_REFERRER,
                NO_CACHE,
            ),
            Self::Shared => (styled!("form-action 'self'"), SAME_ORIGIN, NO_CACHE),
            Self::Form => (styled!("form-action 'self'"), SAME_ORIGIN, NO_STORE),
            Self::Reference => (REFERENCE_POLICY, NO_REFERRER, NO_STORE),
            Self::App => (APP_POLICY, SAME_ORIGIN, NO_CACHE),
        };
        [
            (
                header::CONTENT_TYPE,
                HeaderValue::from_static("text/html; charset=utf-8"),
            ),
            (
                header::CONTENT_SECURITY_POLICY,
                HeaderValue::from_static(policy),
            ),
            (header::REFERRER_POLICY, HeaderValue::from_static(referrer)),
            (header::CACHE_CONTROL, HeaderValue::from_static(cache)),
        ]
    }
}

/// Returns the policy header for the web app file at `path` if the file is a worker script. Workers
/// do not inherit the page's policy.
pub fn worker_headers(path: &str) -> Option<[(HeaderName, &'static str); 1]> {
    let policy = match path {
        "service-worker.js" => SERVICE_WORKER_POLICY,
        _ if path.starts_with("assets/pdf.worker") => PDF_WORKER_POLICY,
        _ => return None,
    };
    Some([(header::CONTENT_SECURITY_POLICY, policy)])
}

/// Adds security headers to a response that is not a user's file. Existing headers are left
/// unchanged.
pub fn harden(headers: &mut HeaderMap) {
    add_missing(headers, const { HeaderValue::from_static(DEFAULT_POLICY) });
}

/// Adds security headers to a response that may be a user's file. Existing headers are left
/// unchanged.
pub fn harden_file(headers: &mut HeaderMap) {
    add_missing(headers, const { HeaderValue::from_static(FILE_POLICY) });
}

/// Adds security headers to a response for a share link visitor. Unlike [`harden_file`], it sets
/// the referrer policy to `same-origin`.
pub fn harden_shared_file(headers: &mut HeaderMap) {
    headers.insert(
        header::REFERRER_POLICY,
        HeaderValue::from_static(SAME_ORIGIN),
    );
    harden_file(headers);
}

fn add_missing(headers: &mut HeaderMap, policy: HeaderValue) {
    // These are constants so that their characters are not validated again for every response.
    const ALWAYS: [(HeaderName, HeaderValue); 4] = [
        (header::CACHE_CONTROL, HeaderValue::from_static(NO_CACHE)),
        (
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        ),
        (
            header::REFERRER_POLICY,
            HeaderValue::from_static(NO_REFERRER),
        ),
        (
            HeaderName::from_static("cross-origin-resource-policy"),
            HeaderValue::from_static("same-origin"),
        ),
    ];
    headers
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(policy);
    for (name, value) in ALWAYS {
        headers.entry(name).or_insert(value);
    }
}

/// Makes the browser download a file instead of displaying it, unless the media type cannot contain
/// scripts.
pub fn force_download_if_active(headers: &mut HeaderMap, media_type: &str) {
    if !is_passive(media_type) {
        headers.insert(
            header::CONTENT_DISPOSITION,
            HeaderValue::from_static("attachment"),
        );
    }
}

/// Returns a Content-Disposition value for a download named `name`. Clients that do not support
/// `filename*` fall back to the ASCII `filename`. See RFC 6266 § 4.3 and appendix D.
pub fn attachment(name: &str) -> HeaderValue {
    let is_plain =
        |character: &char| character.is_ascii_alphanumeric() || "-_. ".contains(*character);
    let ascii_name: String = name
        .chars()
        .map(|character| if is_plain(&character) { character } else { '_' })
        .collect();
    let encoded_name = larder_core::percent::encoded(name);
    let text = format!("attachment; filename=\"{ascii_name}\"; filename*=UTF-8''{encoded_name}");
    HeaderValue::try_from(text).expect("both forms contain only ASCII characters")
}

/// Returns true if a browser shows this media type without running anything. SVG and all other XML
/// types can contain scripts.
fn is_passive(media_type: &str) -> bool {
    let is_media = ["image/", "audio/", "video/"]
        .iter()
        .any(|prefix| media_type.starts_with(prefix));
    let is_passive_document = matches!(
        media_type,
        "text/plain" | "text/csv" | "text/markdown" | "application/pdf" | "application/json"
    );
    (is_media && !media_type.ends_with("+xml")) || is_passive_document
}

/// Returns the HTML that precedes a page's content. The caller must close the page with
/// `</main></body></html>`. `class` is `narrow` for a page of text and forms, and empty for a
/// listing.
pub fn page_start(title: &str, class: &str) -> String {
    let title = escape_html(&name_text::sanitize_for_display(title));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <title>{title}</title><style>{STYLE}</style></head>\n{BRAND}<main class=\"{class}\">\n"
    )
}

/// Escapes text for use in HTML content or a double-quoted attribute.
pub fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use sha2::{Digest, Sha256};

    #[test]
    fn pages_may_use_their_own_style() {
        let hash = STANDARD.encode(Sha256::digest(STYLE));
        for kind in [PageKind::Folder, PageKind::Shared, PageKind::Form] {
            let headers = HeaderMap::from_iter(kind.headers());
            let policy = headers[header::CONTENT_SECURITY_POLICY]
                .to_str()
                .expect("the header is text");
            assert!(
                policy.contains(&format!("style-src 'sha256-{hash}';")),
                "{hash} is not in {policy}"
            );
        }
    }

    #[test]
    fn escapes_markup_and_quotes() {
        assert_eq!(
            escape_html(r#"<b title="&lt;">"#),
            "&lt;b title=&quot;&amp;lt;&quot;&gt;"
        );
    }
}
