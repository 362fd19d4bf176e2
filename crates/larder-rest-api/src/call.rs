//! A call as its handler gets it: the caller, the parts of the URL, and the body.

use crate::Rest;
use http::{HeaderMap, StatusCode, Uri, request};
use larder_api::{Failure, Query, SessionCookie};
use larder_core::ErrorKind;
use larder_team::{Caller, RepeatableRequest, RequestClient, RequestName, Team};
use serde::de::DeserializeOwned;
use std::borrow::Cow;
use std::sync::Arc;

/// The header with the idempotency key of a request, a text that the client chose. Source:
/// draft-ietf-httpapi-idempotency-key-header.
pub(crate) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
/// The longest value of that header, in bytes.
pub(crate) const KEY_MAX_BYTES: usize = 255;

/// The header with the present token of a device that logs in again. Earlier servers ignore it. Source:
/// crates/larder-protocol/PROTOCOL.md.
pub const REPLACES: &str = "larder-replaces";

/// The header of a log-in whose session is to end after 10 minutes. Earlier servers ignore it.
const BRIEF: &str = "larder-brief";

/// The secrets of earlier log-ins that a client has sent beside its credentials. They give no access: they
/// only name the session to keep, or the device token to replace.
#[derive(Default)]
pub(crate) struct EarlierSecrets {
    /// The secret of the session in the cookie.
    pub(crate) session: Option<String>,
    /// The token of a device that logs in again.
    pub(crate) device: Option<String>,
    /// True if a session that begins now is to end after 10 minutes.
    pub(crate) is_brief: bool,
}

impl EarlierSecrets {
    /// Reads the cookie and the headers of a request.
    pub(crate) fn from_request(head: &request::Parts) -> Self {
        let session = head.extensions.get::<SessionCookie>().and_then(|cookie| cookie.0.clone());
        let device = head.headers.get(REPLACES).and_then(|token| token.to_str().ok()).map(str::to_owned);
        Self { session, device, is_brief: head.headers.contains_key(BRIEF) }
    }
}

/// The token of a participant. The server above this API reads and writes the cookies. In the extensions of a
/// request, this is the token that came with it. In those of a response, it is the one for the cookie.
#[derive(Clone)]
pub struct RoomToken {
    /// The token.
    pub secret: String,
    /// True if it is in a cookie, so that the client is a browser.
    pub is_cookie: bool,
}

/// A call that its caller may make.
pub(crate) struct ApiCall {
    /// The people of the server.
    pub(crate) team: Arc<Team>,
    /// The HTTP server, for events and bandwidth limits. `None` for a command on the server's machine.
    pub(crate) api: Option<Rest>,
    /// The authenticated caller; `None` for a client without credentials, which only some endpoints serve.
    pub(crate) caller: Option<Caller>,
    /// The client of a request without credentials, for the audit log.
    pub(crate) client: Option<Arc<RequestClient>>,
    /// The secrets of earlier log-ins.
    pub(crate) earlier: EarlierSecrets,
    /// The token of a participant of a room.
    pub(crate) room_token: Option<RoomToken>,
    /// The requested URL.
    pub(crate) uri: Uri,
    /// The variable parts of the path, with their names.
    pub(crate) params: Vec<(&'static str, String)>,
    /// The body; empty if the endpoint takes none.
    pub(crate) body: Vec<u8>,
    /// The identity of the request, if it has an Idempotency-Key.
    pub(crate) request: Option<RepeatableRequest>,
}

impl ApiCall {
    /// Returns the caller.
    ///
    /// # Errors
    /// 401 for one without credentials.
    pub(crate) fn by(&self) -> Result<&Caller, Failure> {
        self.caller
            .as_ref()
            .ok_or_else(|| Failure::new(StatusCode::UNAUTHORIZED, ErrorKind::Denied, "log in first"))
    }

    /// Returns the client, with or without credentials; `None` for a command on the server's machine.
    pub(crate) fn sender(&self) -> Option<Arc<RequestClient>> {
        self.caller.as_ref().map_or(&self.client, |caller| &caller.client).clone()
    }

    /// Returns a variable part of the path, or an empty text if the endpoint has none with this name.
    pub(crate) fn param(&self, name: &str) -> &str {
        let found = self.params.iter().find(|(own, _)| *own == name);
        found.map_or("", |(_, value)| value.as_str())
    }

    /// Returns a part of the path or, if the path has none with this name, of the query.
    ///
    /// # Errors
    /// 400 if neither has it.
    pub(crate) fn named(&self, name: &str) -> Result<String, Failure> {
        match self.param(name) {
            "" => self.query()?.text(name)?.ok_or_else(|| Failure::invalid(name, "missing")),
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

    /// Returns the body as a value. No body and `null` count as `{}`, because many clients send them if there
    /// is nothing to say.
    ///
    /// # Errors
    /// 400 if it is not a JSON object, lacks a field, or has one that the endpoint refuses.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        json(&self.body)
    }

    /// Returns the identity of the request, if it has an Idempotency-Key. A repetition must have the same
    /// `content`.
    ///
    /// # Errors
    /// 400 for a wrong Idempotency-Key header.
    pub(crate) fn repeatable(
        &self,
        method: &str,
        headers: &HeaderMap,
        content: &[u8],
    ) -> Result<Option<RepeatableRequest>, Failure> {
        let Some(key) = idempotency_key(headers)? else { return Ok(None) };
        let user = self.caller.as_ref().map_or("", |caller| &caller.user);
        let name = RequestName { user, method, path: self.uri.path(), key };
        Ok(Some(RepeatableRequest::new(name, content)))
    }
}

/// Returns a body as a value: see [`ApiCall::json`].
pub(crate) fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let text = match body.trim_ascii() {
        b"" | b"null" => b"{}",
        text => text,
    };
    // A structure could also be read from an array of its fields.
    if text.first() != Some(&b'{') {
        return Err(Failure::invalid("body", "expected an object"));
    }
    serde_json::from_slice(&whole_numbers(text)).map_err(|error| Failure::invalid("body", error))
}

/// Returns JSON text in which whole numbers have no fraction. Languages without integers write `5.0` for 5.
fn whole_numbers(text: &[u8]) -> Cow<'_, [u8]> {
    let mut changed = Vec::new();
    let mut copied = 0;
    let mut is_in_string = false;
    let mut at = 0;
    while let Some(byte) = text.get(at) {
        match byte {
            b'\\' if is_in_string => at += 1,
            b'"' => is_in_string = !is_in_string,
            b'.' if !is_in_string => {
                let zeros = text[at + 1..].iter().take_while(|digit| **digit == b'0').count();
                let end = at + 1 + zeros;
                let is_over = text.get(end).is_none_or(|next| b",]} \t\r\n".contains(next));
                if zeros > 0 && is_over {
                    changed.extend_from_slice(&text[copied..at]);
                    copied = end;
                }
                at += zeros;
            }
            _ => {}
        }
        at += 1;
    }
    if copied == 0 {
        return Cow::Borrowed(text);
    }
    changed.extend_from_slice(&text[copied..]);
    Cow::Owned(changed)
}

/// Returns the value of the Idempotency-Key header.
///
/// # Errors
/// 400 for several values, and for an empty, long or unreadable one.
fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Failure> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let text = value.to_str().ok().filter(|text| (1..=KEY_MAX_BYTES).contains(&text.len()));
    match text {
        Some(text) if values.next().is_none() => Ok(Some(text)),
        _ => {
            let why = format!("expected one value of 1 to {KEY_MAX_BYTES} letters, such as a UUID");
            Err(Failure::invalid(IDEMPOTENCY_KEY, why))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn whole_numbers_lose_their_fraction() {
        let text = |text: &str| String::from_utf8(whole_numbers(text.as_bytes()).into_owned()).ok();
        for (given, expected) in [
            (r#"{"a":1048576.0,"b":[-1.00, 2.0 ]}"#, r#"{"a":1048576,"b":[-1, 2 ]}"#),
            (r#"{"a":"5.0","b\"":"\\","c":5.0}"#, r#"{"a":"5.0","b\"":"\\","c":5}"#),
            (r#"{"a":0.5,"b":1.05,"c":1.0e3,"d":1.}"#, r#"{"a":0.5,"b":1.05,"c":1.0e3,"d":1.}"#),
        ] {
            assert_eq!(text(given).as_deref(), Some(expected));
        }
    }

    #[test]
    fn no_body_panics_or_becomes_invalid() {
        fuzz(&[r#"{"a":1048576.0,"b\"":["5.0",-1.00,0.5,1.0e3]}"#], |body| {
            let is_valid = |body: &[u8]| serde_json::from_slice::<serde_json::Value>(body).is_ok();
            assert!(!is_valid(body) || is_valid(&whole_numbers(body)));
        });
    }
}
