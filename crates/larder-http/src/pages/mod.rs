//! What browsers get: the look of pages without scripts, the headers of each kind of page, and every content
//! policy of the server. No other crate may write a policy or a security header.
//!
//! Stored content never runs in the origin of this server. An owner may open a file that an editor wrote, and
//! a script in it would run with the owner's rights. Therefore no file belongs to the server's origin
//! (`sandbox`), no media type is guessed (`nosniff`), and a file that may contain a script is downloaded
//! instead of shown. WebDAV clients ignore all of this.
//!
//! Sources: W3C Content Security Policy Level 3 § 6, W3C Trusted Types.

pub mod ranges;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use larder_core::name_text;

/// The style, which is that of the web app. The policies of the pages name its hash.
const STYLE: &str = include_str!("page.css");
/// The logo above each page, and the icons of a folder and of a file, to which lists refer.
const BRAND: &str = include_str!("page.html");

/// Returns a policy that allows the style, and `rest`.
macro_rules! styled {
    ($rest:literal) => {
        concat!(
            "default-src 'none'; base-uri 'none'; frame-ancestors 'none'; ",
            "style-src 'sha256-6sMalLKrHnsIvAZnUi9lQm+zVaTq/E/65o9UFlIqYGA='; ",
            $rest
        )
    };
}

/// The policy of answers that are neither pages nor files: they may load and run nothing.
const NOTHING: &str = "default-src 'none'; frame-ancestors 'none'";
/// The policy of files: an opaque origin without scripts, forms and frames. An image, a video or a text that
/// is opened directly becomes a document that may show this one resource.
const FILE: &str = "sandbox; default-src 'none'; img-src 'self'; media-src 'self'; \
    style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// The policy of the description of the API, whose style is in it.
const REFERENCE: &str = "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; \
    form-action 'none'; frame-ancestors 'none'";
/// The policy of the web app. It allows what comes from this server only, and no inline code. Solid writes
/// its templates as HTML, which the policy `default` of `larder-web/ui/src/trusted-types.ts` allows.
const APP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; \
    media-src 'self' blob:; font-src 'self'; connect-src 'self'; worker-src 'self'; manifest-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types default";
/// The policy of the worker that reads PDF files. It decodes scans with WebAssembly, and can reach nothing.
const PDF_WORKER: &str = "default-src 'none'; script-src 'wasm-unsafe-eval'";
/// The policy of the service worker, which requests the files of the app.
const SERVICE_WORKER: &str = "default-src 'none'; connect-src 'self'";

/// The referrer policy of everything that has no form.
const NO_REFERRER: &str = "no-referrer";
/// The same for pages with forms, which browsers would otherwise send as if they came from another site.
/// Source: WHATWG Fetch, append a request `Origin` header.
const SAME_ORIGIN: &str = "same-origin";
/// Browsers revalidate before they show a cached copy: the password may have changed since.
const NO_CACHE: &str = "no-cache";
/// A cache must not show the page of one client to another.
const NO_STORE: &str = "no-store";

/// A kind of page. Those with forms can send them to this server only. They are not sandboxed: browsers would
/// send forms, and follow links, without the cookies of this server.
#[derive(Clone, Copy, Debug)]
pub enum PageKind {
    /// A folder, for members. It has an origin of its own. Some of its links lead to downloads.
    Folder,
    /// The folder of a share link, which may show thumbnails.
    SharedFolder,
    /// The file of a share link.
    SharedFile,
    /// Text and forms: log-ins, invitations, passwords of links.
    Form,
    /// The description of the API.
    Reference,
    /// The web app.
    App,
}

impl PageKind {
    /// Returns the headers of such a page.
    pub fn headers(self) -> [(HeaderName, HeaderValue); 4] {
        let (policy, referrer, cache) = match self {
            Self::Folder => (styled!("form-action 'none'; sandbox allow-downloads"), NO_REFERRER, NO_CACHE),
            Self::SharedFolder => (styled!("form-action 'self'; img-src 'self'"), SAME_ORIGIN, NO_CACHE),
            Self::SharedFile => (styled!("form-action 'self'"), SAME_ORIGIN, NO_CACHE),
            Self::Form => (styled!("form-action 'self'"), SAME_ORIGIN, NO_STORE),
            Self::Reference => (REFERENCE, NO_REFERRER, NO_STORE),
            Self::App => (APP, SAME_ORIGIN, NO_CACHE),
        };
        [
            (header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8")),
            (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy)),
            (header::REFERRER_POLICY, HeaderValue::from_static(referrer)),
            (header::CACHE_CONTROL, HeaderValue::from_static(cache)),
        ]
    }
}

/// Returns the header for the file of the web app with this path, if it is a worker: the policy of the page
/// does not apply to it.
pub fn worker_headers(path: &str) -> Option<[(HeaderName, &'static str); 1]> {
    let policy = match path {
        "service-worker.js" => SERVICE_WORKER,
        _ => path.starts_with("assets/pdf.worker").then_some(PDF_WORKER)?,
    };
    Some([(header::CONTENT_SECURITY_POLICY, policy)])
}

/// Adds the security headers to an answer that is not a user's file. Headers that are already set stay.
pub fn harden(headers: &mut HeaderMap) {
    add_missing(headers, const { HeaderValue::from_static(NOTHING) });
}

/// Does the same for an answer that may be a user's file.
pub fn guard(headers: &mut HeaderMap) {
    add_missing(headers, const { HeaderValue::from_static(FILE) });
    headers.entry(header::CACHE_CONTROL).or_insert(const { HeaderValue::from_static(NO_CACHE) });
}

/// Does the same for an answer to a visitor of a share link.
pub fn guard_shared(headers: &mut HeaderMap) {
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static(SAME_ORIGIN));
    guard(headers);
}

fn add_missing(headers: &mut HeaderMap, policy: HeaderValue) {
    // Constants, so that no answer has to check their letters.
    const ALWAYS: [(HeaderName, HeaderValue); 3] = [
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::REFERRER_POLICY, HeaderValue::from_static(NO_REFERRER)),
        (HeaderName::from_static("cross-origin-resource-policy"), HeaderValue::from_static("same-origin")),
    ];
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(policy);
    for (name, value) in ALWAYS {
        headers.entry(name).or_insert(value);
    }
}

/// Makes a browser download a file instead of showing it, unless its media type cannot contain a
/// script.
pub fn dispose(headers: &mut HeaderMap, media: &str) {
    if !is_passive(media) {
        headers.insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    }
}

/// Returns the Content-Disposition of a download with this name. Programs that do not know the second form of
/// the name take the first one. Source: RFC 6266 § 4.3 and appendix D.
pub fn attachment(name: &str) -> HeaderValue {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "-_. ".contains(*letter);
    let simple: String = name.chars().map(|letter| if is_plain(&letter) { letter } else { '_' }).collect();
    let exact = larder_core::percent::encoded(name);
    let text = format!("attachment; filename=\"{simple}\"; filename*=UTF-8''{exact}");
    HeaderValue::try_from(text).expect("both forms have plain letters only")
}

/// Returns true if a browser shows this media type without running anything. SVG and all other XML
/// types can contain scripts.
fn is_passive(media: &str) -> bool {
    let is_media = ["image/", "audio/", "video/"].iter().any(|prefix| media.starts_with(prefix));
    (is_media && !media.ends_with("+xml"))
        || ["text/plain", "text/csv", "text/markdown", "application/pdf", "application/json"].contains(&media)
}

/// Returns a page up to its content, which ends with `</main></body></html>`. `class` is `narrow` for a page
/// of text and forms, and empty for one with a list.
pub fn page_start(title: &str, class: &str) -> String {
    let title = escaped(&name_text::visible(title));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <title>{title}</title><style>{STYLE}</style></head>\n{BRAND}<main class=\"{class}\">\n"
    )
}

/// Escapes text for a page, also for an attribute in double quotes.
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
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
        for kind in [PageKind::Folder, PageKind::SharedFolder, PageKind::SharedFile, PageKind::Form] {
            let headers = HeaderMap::from_iter(kind.headers());
            let policy = headers[header::CONTENT_SECURITY_POLICY].to_str().expect("the header is text");
            assert!(policy.contains(&format!("style-src 'sha256-{hash}';")), "{hash} is not in {policy}");
        }
    }

    #[test]
    fn escaped_text_is_neither_markup_nor_the_end_of_a_value() {
        assert_eq!(escaped(r#"<b title="&lt;">"#), "&lt;b title=&quot;&amp;lt;&quot;&gt;");
    }
}
