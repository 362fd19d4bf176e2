//! The result of a handler, before it becomes an HTTP response or the output of a command. `create` stores it
//! for repeated requests, but without a cookie or a page: handlers that return these must not use `create`.

use crate::call::RoomToken;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use larder_api::{Body, Failure, SessionCookie, answer};
use larder_core::{Error, Result};
use larder_gate::{Coding, PLAIN_MAX_BYTES};
use serde::Serialize;
use serde_json::Value;

/// The result of a handler.
pub(crate) type Outcome = Result<Reply, Failure>;

/// A successful reply.
#[derive(Clone)]
pub(crate) struct Reply {
    status: StatusCode,
    content: Content,
    /// The cookie of a session, if it changes.
    cookie: Option<SessionCookie>,
    /// The token for the cookie of a room.
    room_cookie: Option<RoomToken>,
    /// The coding of the content, if it is compressed.
    coding: Option<Coding>,
}

#[derive(Clone)]
enum Content {
    Nothing,
    Json(Bytes),
    Page(Bytes),
}

impl Reply {
    fn new(status: StatusCode, content: Content) -> Self {
        Self { status, content, cookie: None, room_cookie: None, coding: None }
    }

    /// Returns a reply with `value` as JSON.
    pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Self {
        let text = serde_json::to_vec(value).expect("plain values become JSON");
        Self::new(status, Content::Json(text.into()))
    }

    /// Sets the cookie of a session to this secret, or deletes it for `None`.
    pub(crate) fn with_cookie(self, secret: Option<String>) -> Self {
        Self { cookie: Some(SessionCookie(secret)), ..self }
    }

    /// Sets the cookie of the room that the path names.
    pub(crate) fn with_room_cookie(self, secret: String) -> Self {
        Self { room_cookie: Some(RoomToken { secret, is_cookie: true }), ..self }
    }

    /// Compresses long JSON for a client that accepts `coding`.
    ///
    /// # Errors
    /// `Unavailable` if there is too little memory.
    pub(crate) fn compressed(self, coding: Option<Coding>) -> Result<Self> {
        let (Content::Json(text), Some(coding)) = (&self.content, coding) else { return Ok(self) };
        if text.len() <= PLAIN_MAX_BYTES {
            return Ok(self);
        }
        let content = Content::Json(coding.compressed(text)?.into());
        Ok(Self { content, coding: Some(coding), ..self })
    }

    /// Returns a reply with 200 and `value` as JSON.
    pub(crate) fn ok(value: &impl Serialize) -> Self {
        Self::json(StatusCode::OK, value)
    }

    /// Returns a reply without a body.
    pub(crate) fn empty() -> Self {
        Self::new(StatusCode::NO_CONTENT, Content::Nothing)
    }

    /// Returns a reply with JSON text.
    pub(crate) fn document(text: Bytes) -> Self {
        Self::new(StatusCode::OK, Content::Json(text))
    }

    /// Returns a reply with a page for browsers.
    pub(crate) fn page(text: Bytes) -> Self {
        Self::new(StatusCode::OK, Content::Page(text))
    }

    /// Encodes the status and the JSON, to store them for a repeated request.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let text: &[u8] = match &self.content {
            Content::Json(text) => text,
            Content::Nothing | Content::Page(_) => b"",
        };
        [&self.status.as_u16().to_be_bytes()[..], text].concat()
    }

    /// Decodes a stored reply.
    ///
    /// # Errors
    /// `Corrupt` for damaged bytes.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self> {
        let wrong = || Error::corrupt("damaged answer to an earlier request");
        let (status, text) = bytes.split_first_chunk::<2>().ok_or_else(wrong)?;
        let status = StatusCode::from_u16(u16::from_be_bytes(*status)).map_err(|_| wrong())?;
        let content = if text.is_empty() { Content::Nothing } else { Content::Json(text.to_vec().into()) };
        Ok(Self::new(status, content))
    }

    /// Returns the status.
    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the JSON as a value, or `null` if there is none.
    ///
    /// # Errors
    /// `Unsupported` for a page.
    pub(crate) fn value(self) -> Result<Value> {
        match self.content {
            Content::Nothing => Ok(Value::Null),
            Content::Json(text) => Ok(serde_json::from_slice(&text).expect("it was made of a value")),
            Content::Page(_) => Err(Error::unsupported("this address shows a page for browsers")),
        }
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let mut response = self.content.into_response();
        *response.status_mut() = self.status;
        if let Some(coding) = self.coding {
            let headers = response.headers_mut();
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(coding.name()));
            headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        }
        if let Some(token) = self.room_cookie {
            response.extensions_mut().insert(token);
        }
        if let Some(cookie) = self.cookie {
            response.extensions_mut().insert(cookie);
        }
        response
    }
}

impl Content {
    fn into_response(self) -> Response<Body> {
        let (mut response, is_page) = match self {
            Content::Nothing => return answer::empty(StatusCode::NO_CONTENT),
            Content::Json(text) => (answer::bytes(answer::JSON, text), false),
            Content::Page(text) => (answer::bytes("text/html", text), true),
        };
        // It is specific to one user and soon outdated.
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if is_page {
            // As a map, they replace the headers above.
            response
                .headers_mut()
                .extend(http::HeaderMap::from_iter(larder_pages::PageKind::Reference.headers()));
        }
        response
    }
}
