//! Pages of text and forms, and the forms that they send. `larder-pages` has their look and their headers.

use axum::body::{Body, to_bytes};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use larder_pages::{PageKind, page_start};
use larder_protocol::bytes_of;

/// The longest form, in bytes: a name, a password and a code, percent-encoded.
const FORM_MAX_BYTES: usize = 8 << 10;

/// Returns a page. Text in `content` that is not its own must be [`larder_pages::escaped`].
pub(crate) fn page(status: StatusCode, content: &str) -> Response {
    let start = page_start("Larder", "narrow");
    (status, PageKind::Form.headers(), format!("{start}{content}</main></body></html>\n")).into_response()
}

/// A form that a page has sent. Source: WHATWG URL § 5, application/x-www-form-urlencoded.
pub(crate) struct SentForm(String);

impl SentForm {
    /// Reads a form from the body of a request. Returns `None` for one that is too long or incomplete.
    pub(crate) async fn read(body: Body) -> Option<Self> {
        let form = to_bytes(body, FORM_MAX_BYTES).await.ok()?;
        Some(Self(String::from_utf8_lossy(&form).into_owned()))
    }

    /// Returns the value of a field, or `None` if the form has none with this name.
    pub(crate) fn field(&self, name: &str) -> Option<String> {
        field(&self.0, name)
    }
}

/// Returns the value of a field in a form, or in the query of a URL, which has the same encoding.
pub(crate) fn field(form: &str, name: &str) -> Option<String> {
    let value = form.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    String::from_utf8(bytes_of(&value.replace('+', " ")).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn fields_of_a_form_are_decoded() {
        let form = SentForm("names=x&name=J%C3%B6rg+B&password=a%26b%3Dc%2B&code=%FF".to_owned());
        assert_eq!(form.field("name").as_deref(), Some("Jörg B"));
        assert_eq!(form.field("password").as_deref(), Some("a&b=c+"));
        assert_eq!((form.field("user"), form.field("code")), (None, None));
    }

    #[test]
    fn no_form_panics_and_its_fields_are_shorter() {
        fuzz_text(&["names=x&name=J%C3%B6rg+B&password=a%26b%3Dc%2B"], |form| {
            assert!(field(form, "name").is_none_or(|value| value.len() < form.len()));
        });
    }
}
