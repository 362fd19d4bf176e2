//! The common look of pages without scripts: folders in a browser, share links, invitations and log-ins.
//! It is that of the web app.

use crate::xml_writer::escape;
use http::header::HeaderValue;
use larder_core::name_text;

/// The style. The policies of the pages name its hash.
const STYLE: &str = include_str!("page.css");
/// The logo above each page, and the icons of a folder and of a file, to which lists refer.
const BRAND: &str = include_str!("page.html");

/// Returns a content security policy that allows the style, and `rest`.
macro_rules! policy {
    ($rest:literal) => {
        HeaderValue::from_static(concat!(
            "default-src 'none'; base-uri 'none'; frame-ancestors 'none'; ",
            "style-src 'sha256-6sMalLKrHnsIvAZnUi9lQm+zVaTq/E/65o9UFlIqYGA='; ",
            $rest
        ))
    };
}

/// The policy of a page that shows names of files to members. It has an origin of its own. Some of its links
/// lead to downloads. Source: Content Security Policy Level 3 § 6.
pub(crate) const SANDBOXED: HeaderValue = policy!("form-action 'none'; sandbox allow-downloads");

/// The policy of all other pages, whose forms can be sent to this server only. They are not sandboxed:
/// browsers would send forms, and follow links, without the cookies of this server.
pub const PAGE_POLICY: HeaderValue = policy!("form-action 'self'");

/// The same for the page of a shared folder, which may show thumbnails.
pub(crate) const GALLERY_POLICY: HeaderValue = policy!("form-action 'self'; img-src 'self'");

/// Returns a page up to its content, which ends with `</main></body></html>`. `class` is `narrow` for a page
/// of text and forms, and empty for one with a list.
pub fn page_start(title: &str, class: &str) -> String {
    let title = escape(&name_text::visible(title));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <title>{title}</title><style>{STYLE}</style></head>\n{BRAND}<main class=\"{class}\">\n"
    )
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
        for policy in [SANDBOXED, PAGE_POLICY, GALLERY_POLICY] {
            let policy = policy.to_str().expect("the header is text").to_owned();
            assert!(policy.contains(&format!("style-src 'sha256-{hash}';")), "{hash} is not in {policy}");
        }
    }
}
