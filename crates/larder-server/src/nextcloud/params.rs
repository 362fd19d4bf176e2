//! The parameters of an OCS call. Nextcloud clients send them in the query, as a form, or as JSON.

use crate::html::field;
use axum::body::{Body, to_bytes};
use http::Uri;
use larder_core::{Error, Result};
use serde_json::Value;

/// The maximum body size in bytes. It is enough for a percent-encoded path and password.
const MAX_BODY_BYTES: usize = 16 << 10;

/// The parameters of a call.
pub(crate) struct Params {
    /// The query, and the body if that is a form.
    form: String,
    /// The body, if that is JSON.
    json: Value,
}

impl Params {
    /// Reads the parameters of a request.
    ///
    /// # Errors
    /// `Invalid` if the body is too long, incomplete, or malformed JSON.
    pub(crate) async fn read(uri: &Uri, body: Body) -> Result<Self> {
        let invalid = || Error::invalid("cannot read the request body");
        let body = to_bytes(body, MAX_BODY_BYTES)
            .await
            .map_err(|_| invalid())?;
        let query = uri.query().unwrap_or_default();
        if body.trim_ascii_start().starts_with(b"{") {
            let json = serde_json::from_slice(&body).map_err(|_| invalid())?;
            return Ok(Self {
                form: query.to_owned(),
                json,
            });
        }
        Ok(Self {
            form: format!("{query}&{}", String::from_utf8_lossy(&body)),
            json: Value::Null,
        })
    }

    /// Returns a parameter as text, or `None` if it is absent.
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
