//! The values of a call. Clients of Nextcloud send them in the query, as a form, or as JSON.

use crate::html::field;
use axum::body::{Body, to_bytes};
use http::Uri;
use larder_core::{Error, Result};
use serde_json::Value;

/// The longest body, in bytes: a path and a password, percent-encoded.
const BODY_MAX_BYTES: usize = 16 << 10;

/// The values of a call.
pub(crate) struct Fields {
    /// The query, and the body if that is a form.
    form: String,
    /// The body, if that is JSON.
    json: Value,
}

impl Fields {
    /// Reads the values of a request.
    ///
    /// # Errors
    /// `Invalid` for a body that is too long or incomplete, and for damaged JSON.
    pub(crate) async fn read(uri: &Uri, body: Body) -> Result<Self> {
        let wrong = || Error::invalid("the body of the request cannot be read");
        let body = to_bytes(body, BODY_MAX_BYTES).await.map_err(|_| wrong())?;
        let query = uri.query().unwrap_or_default();
        if body.trim_ascii_start().starts_with(b"{") {
            let json = serde_json::from_slice(&body).map_err(|_| wrong())?;
            return Ok(Self { form: query.to_owned(), json });
        }
        Ok(Self { form: format!("{query}&{}", String::from_utf8_lossy(&body)), json: Value::Null })
    }

    /// Returns a value as text, or `None` if the call has none with this name.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        match &self.json[name] {
            Value::Null => field(&self.form, name),
            Value::String(text) => Some(text.clone()),
            other => Some(other.to_string()),
        }
    }

    /// Returns true if the call sets this flag.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.text(name).is_some_and(|text| text == "true")
    }
}
