//! Simple pages of text and forms, and parsing of submitted forms. Their styling and headers come
//! from `larder_http::pages`.

use axum::body::{Body, to_bytes};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use larder_device_proto::unescape_bytes;
use larder_http::pages::{PageKind, page_start};

/// The maximum size of a submitted form in bytes. It is enough for a percent-encoded name, password
/// and code.
const MAX_FORM_BYTES: usize = 8 << 10;

/// Returns a page. Untrusted text in `content` must be escaped with
/// [`larder_http::pages::escape_html`].
pub(crate) fn page(status: StatusCode, content: &str) -> Response {
    let start = page_start("Larder", "narrow");
    (
        status,
        PageKind::Form.headers(),
        format!("{start}{content}</main></body></html>\n"),
    )
        .into_response()
}

/// A submitted form. See WHATWG URL § 5, application/x-www-form-urlencoded.
pub(crate) struct SubmittedForm(pub(crate) String);

impl SubmittedForm {
    /// Reads a form from a request body. Returns `None` if the body is too long or incomplete.
    pub(crate) async fn read(body: Body) -> Option<Self> {
        let form = to_bytes(body, MAX_FORM_BYTES).await.ok()?;
        Some(Self(String::from_utf8_lossy(&form).into_owned()))
    }

    /// Returns the value of a field, or `None` if the form has none with this name.
    pub(crate) fn field(&self, name: &str) -> Option<String> {
        field(&self.0, name)
    }
}

/// Returns the value of a field in a form, or in the query of a URL, which has the same encoding.
pub(crate) fn field(form: &str, name: &str) -> Option<String> {
    let value = form
        .split('&')
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    let with_spaces = value.replace('+', " ");
    let decoded = unescape_bytes(&with_spaces).ok()?;
    String::from_utf8(decoded).ok()
}

/// Checks that decoding never expands a field.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let form = &*String::from_utf8_lossy(input);
    assert!(field(form, "name").is_none_or(|value| value.len() < form.len()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn form_fields_are_decoded() {
        let form =
            SubmittedForm("names=x&name=J%C3%B6rg+B&password=a%26b%3Dc%2B&code=%FF".to_owned());
        assert_eq!(form.field("name").as_deref(), Some("Jörg B"));
        assert_eq!(form.field("password").as_deref(), Some("a&b=c+"));
        assert_eq!((form.field("user"), form.field("code")), (None, None));
    }

    #[test]
    fn parsing_never_panics_or_expands_a_field() {
        fuzz(&seeds("http_headers/form"), fuzz_check);
    }
}
