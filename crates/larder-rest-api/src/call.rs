//! The request as a handler sees it: the caller, the URL's parameters, and the body.

use crate::Rest;
use http::{HeaderMap, StatusCode, Uri, request};
use larder_api_common::{Failure, Query, SessionCookie};
use larder_core::{ErrorCode, ErrorKind};
use larder_rest_proto::REPLACES_HEADER;
use larder_services::{
    Caller, IdempotentRequest, RequestClient, RequestIdentity, Services, ShareLink,
};
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::sync::Arc;

/// The header that carries a request's client-chosen idempotency key. Source:
/// draft-ietf-httpapi-idempotency-key-header.
pub(crate) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
/// Maximum length of an idempotency key, in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 255;

/// The header with which a login requests a session that expires after 10 minutes.
const BRIEF_SESSION_HEADER: &str = "larder-brief";
/// The header with the ID of the device whose commands will use that session.
const SESSION_DEVICE_HEADER: &str = "larder-session-device";

/// Secrets from earlier logins that a client sent alongside its credentials. They grant no access,
/// and only identify the session to keep or replace, or the device token to replace.
#[derive(Default)]
pub(crate) struct EarlierSecrets {
    /// The session secret from the cookie.
    pub(crate) session: Option<String>,
    /// The current token of a device that is logging in again.
    pub(crate) device: Option<String>,
    /// True if a session started by this request should expire after 10 minutes.
    pub(crate) wants_brief_session: bool,
    /// The ID of the device that asks for such a session.
    pub(crate) session_device: Option<String>,
}

impl EarlierSecrets {
    /// Extracts the secrets from a request's cookie and headers.
    pub(crate) fn from_request(head: &request::Parts) -> Self {
        let session = head
            .extensions
            .get::<SessionCookie>()
            .and_then(|cookie| cookie.0.clone());
        Self {
            session,
            device: header_text(&head.headers, REPLACES_HEADER),
            wants_brief_session: head.headers.contains_key(BRIEF_SESSION_HEADER),
            session_device: header_text(&head.headers, SESSION_DEVICE_HEADER),
        }
    }
}

fn header_text(headers: &http::HeaderMap, name: impl http::header::AsHeaderName) -> Option<String> {
    let value = headers.get(name)?.to_str().ok()?;
    Some(value.to_owned())
}

/// A room participant's token, passed as an HTTP extension. The server layer above the API reads
/// and writes the cookie itself.
///
/// On a request, this is the token that the client sent. On a response, it is the token to store in
/// the cookie.
#[derive(Clone)]
pub struct RoomToken {
    /// The token.
    pub secret: String,
    /// True if the token is carried in a cookie, which means that the client is a browser.
    pub is_cookie: bool,
}

/// An API request, as passed to its handler once it has been authorized.
pub(crate) struct ApiCall {
    /// The server's user and project services.
    pub(crate) services: Arc<Services>,
    /// The HTTP server's API state, which provides events and bandwidth limits. `None` for a
    /// command on the server's machine.
    pub(crate) api: Option<Rest>,
    /// The authenticated caller. `None` for an anonymous client, which only some endpoints accept.
    pub(crate) caller: Option<Caller>,
    /// The client behind an anonymous request, for the audit log.
    pub(crate) client: Option<Arc<RequestClient>>,
    /// Secrets from earlier logins.
    pub(crate) earlier_secrets: EarlierSecrets,
    /// The room participant's token, if one was sent.
    pub(crate) room_token: Option<RoomToken>,
    /// The requested URL.
    pub(crate) uri: Uri,
    /// The path parameters, as names and values.
    pub(crate) params: Vec<(&'static str, String)>,
    /// The request body. Empty if the endpoint does not take one.
    pub(crate) body: Vec<u8>,
    /// The keys under which the response is stored for retries, if the request has an
    /// `Idempotency-Key`.
    pub(crate) idempotent: Option<IdempotentRequest>,
}

impl ApiCall {
    /// Returns the authenticated caller.
    ///
    /// # Errors
    /// 401 for an anonymous client.
    pub(crate) fn require_caller(&self) -> Result<&Caller, Failure> {
        self.caller.as_ref().ok_or_else(|| {
            Failure::new(StatusCode::UNAUTHORIZED, ErrorKind::Denied, "log in first")
                .code(ErrorCode::InvalidCredentials)
        })
    }

    /// Returns the share link through which a guest makes the call.
    ///
    /// # Errors
    /// 401 or 403 for other callers.
    pub(crate) fn require_link(&self) -> Result<&ShareLink, Failure> {
        let denied = || {
            Failure::new(
                StatusCode::FORBIDDEN,
                ErrorKind::Denied,
                "this requires a share link",
            )
        };
        self.require_caller()?.link().ok_or_else(denied)
    }

    /// Returns the client, whether authenticated or not. `None` for a command on the server's
    /// machine.
    pub(crate) fn request_client(&self) -> Option<Arc<RequestClient>> {
        match &self.caller {
            Some(caller) => caller.client.clone(),
            None => self.client.clone(),
        }
    }

    /// Returns a path parameter, or an empty string if the endpoint has none with this name.
    pub(crate) fn param(&self, name: &str) -> &str {
        let found = self
            .params
            .iter()
            .find(|(param_name, _)| *param_name == name);
        found.map_or("", |(_, value)| value.as_str())
    }

    /// Returns a path parameter, falling back to the query parameter with the same name.
    ///
    /// # Errors
    /// 400 if there is neither.
    pub(crate) fn param_or_query(&self, name: &str) -> Result<String, Failure> {
        match self.param(name) {
            "" => self
                .query()?
                .text(name)?
                .ok_or_else(|| Failure::invalid(name, "missing")),
            part => Ok(part.to_owned()),
        }
    }

    /// Returns the query of the URL.
    ///
    /// # Errors
    /// 400 if it is too long.
    pub(crate) fn query(&self) -> Result<Query<'_>, Failure> {
        Query::from_uri(&self.uri)
    }

    /// Deserializes the body from JSON. An empty body and `null` are treated as `{}`, because many
    /// clients send them when there are no fields to set.
    ///
    /// # Errors
    /// 400 if the body is not a JSON object, lacks a required field, or has a field that the
    /// endpoint rejects.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        json(&self.body)
    }

    /// Returns the keys under which the response is stored for retries, if the request has an
    /// `Idempotency-Key`. A retry must have the same `content`.
    ///
    /// # Errors
    /// 400 for an invalid `Idempotency-Key` header.
    pub(crate) fn idempotent_request(
        &self,
        method: &str,
        headers: &HeaderMap,
        content: &[u8],
    ) -> Result<Option<IdempotentRequest>, Failure> {
        let Some(key) = idempotency_key(headers)? else {
            return Ok(None);
        };
        let user = self.caller.as_ref().map_or("", |caller| &caller.user);
        let identity = RequestIdentity {
            user,
            method,
            path: self.uri.path(),
            key,
        };
        Ok(Some(IdempotentRequest::new(identity, content)))
    }
}

/// Deserializes a JSON body. See [`ApiCall::json`].
pub(crate) fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let text = match body.trim_ascii() {
        b"" | b"null" => b"{}",
        text => text,
    };
    // serde would otherwise accept an array of a struct's fields.
    if text.first() != Some(&b'{') {
        return Err(Failure::invalid("body", "expected an object"));
    }
    serde_json::from_slice(&strip_zero_fractions(text))
        .map_err(|error| Failure::invalid("body", error))
}

/// Strips all-zero fractions from the numbers in JSON text, because languages without an integer
/// type write 5 as `5.0`.
fn strip_zero_fractions(text: &[u8]) -> Cow<'_, [u8]> {
    let mut output = Vec::new();
    let mut copied_up_to = 0;
    let mut is_in_string = false;
    let mut position = 0;
    while let Some(byte) = text.get(position) {
        match byte {
            // Skip the escaped character, which may be a quote.
            b'\\' if is_in_string => position += 1,
            b'"' => is_in_string = !is_in_string,
            b'.' if !is_in_string => {
                let zeros = text[position + 1..]
                    .iter()
                    .take_while(|digit| **digit == b'0')
                    .count();
                let end = position + 1 + zeros;
                let ends_number = text
                    .get(end)
                    .is_none_or(|next| b",]} \t\r\n".contains(next));
                if zeros > 0 && ends_number {
                    output.extend_from_slice(&text[copied_up_to..position]);
                    copied_up_to = end;
                }
                position += zeros;
            }
            _ => {}
        }
        position += 1;
    }

    if copied_up_to == 0 {
        return Cow::Borrowed(text);
    }
    output.extend_from_slice(&text[copied_up_to..]);
    Cow::Owned(output)
}

/// Returns the value of the `Idempotency-Key` header.
///
/// # Errors
/// 400 if the header is repeated, or its value is empty, too long or not readable text.
fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Failure> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let text = value
        .to_str()
        .ok()
        .filter(|text| (1..=MAX_KEY_BYTES).contains(&text.len()));
    match text {
        Some(text) if values.next().is_none() => Ok(Some(text)),
        _ => {
            let reason =
                format!("expected one value of 1 to {MAX_KEY_BYTES} characters, such as a UUID");
            Err(Failure::invalid(IDEMPOTENCY_KEY, reason))
        }
    }
}

/// Checks that valid JSON stays valid without its zero fractions.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(body: &[u8]) {
    let is_valid = |body: &[u8]| serde_json::from_slice::<serde_json::Value>(body).is_ok();
    assert!(!is_valid(body) || is_valid(&strip_zero_fractions(body)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn strips_zero_fractions() {
        let text =
            |text: &str| String::from_utf8(strip_zero_fractions(text.as_bytes()).into_owned()).ok();
        for (input, expected) in [
            (
                r#"{"a":1048576.0,"b":[-1.00, 2.0 ]}"#,
                r#"{"a":1048576,"b":[-1, 2 ]}"#,
            ),
            (
                r#"{"a":"5.0","b\"":"\\","c":5.0}"#,
                r#"{"a":"5.0","b\"":"\\","c":5}"#,
            ),
            (
                r#"{"a":0.5,"b":1.05,"c":1.0e3,"d":1.}"#,
                r#"{"a":0.5,"b":1.05,"c":1.0e3,"d":1.}"#,
            ),
        ] {
            assert_eq!(text(input).as_deref(), Some(expected));
        }
    }

    #[test]
    fn fuzzed_bodies_never_panic_or_become_invalid() {
        fuzz(&seeds("uploads/json"), fuzz_check);
    }
}
