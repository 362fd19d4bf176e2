//! A handler's result, before it becomes an HTTP response or a command's output.
//!
//! `create` stores replies for retried requests, but does not store cookies or HTML pages. Handlers
//! that return those must not use `create`.

use crate::call::RoomToken;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{HeaderMap, Response, StatusCode};
use larder_api_common::{Body, Failure, SessionCookie, response};
use larder_core::{Error, Result};
use larder_http::{Coding, MAX_UNCOMPRESSED_BYTES};
use serde::Serialize;
use serde_json::Value;

/// The result of a handler.
pub(crate) type HandlerResult = Result<Reply, Failure>;

/// A successful reply.
#[derive(Clone)]
pub(crate) struct Reply {
    status: StatusCode,
    content: Content,
    /// The session cookie, if the reply changes it.
    cookie: Option<SessionCookie>,
    /// The token to set in a room's cookie.
    room_cookie: Option<RoomToken>,
    /// The content encoding, if the content is compressed.
    coding: Option<Coding>,
}

#[derive(Clone)]
enum Content {
    Empty,
    Json(Bytes),
    Html(Bytes),
}

impl Reply {
    fn new(status: StatusCode, content: Content) -> Self {
        Self {
            status,
            content,
            cookie: None,
            room_cookie: None,
            coding: None,
        }
    }

    /// Returns a reply with `value` as JSON.
    pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Self {
        let text = serde_json::to_vec(value).expect("plain values serialize to JSON");
        Self::new(status, Content::Json(text.into()))
    }

    /// Sets the session cookie to `secret`.
    pub(crate) fn with_cookie(self, secret: String) -> Self {
        Self {
            cookie: Some(SessionCookie(Some(secret))),
            ..self
        }
    }

    /// Deletes the session cookie and the browser's cache.
    pub(crate) fn with_cleared_cookie(self) -> Self {
        Self {
            cookie: Some(SessionCookie(None)),
            ..self
        }
    }

    /// Sets the cookie for the room named in the path.
    pub(crate) fn with_room_cookie(self, secret: String) -> Self {
        Self {
            room_cookie: Some(RoomToken {
                secret,
                is_cookie: true,
            }),
            ..self
        }
    }

    /// Compresses a large JSON body with `coding`, which is `None` if the client accepts no
    /// compression.
    ///
    /// # Errors
    /// `Unavailable` if there is not enough memory.
    pub(crate) fn compressed(self, coding: Option<Coding>) -> Result<Self> {
        let (Content::Json(text), Some(coding)) = (&self.content, coding) else {
            return Ok(self);
        };
        if text.len() <= MAX_UNCOMPRESSED_BYTES {
            return Ok(self);
        }
        let content = Content::Json(coding.compress(text)?.into());
        Ok(Self {
            content,
            coding: Some(coding),
            ..self
        })
    }

    /// Returns a 200 reply with `value` as JSON.
    pub(crate) fn ok(value: &impl Serialize) -> Self {
        Self::json(StatusCode::OK, value)
    }

    /// Returns a reply without a body.
    pub(crate) fn empty() -> Self {
        Self::new(StatusCode::NO_CONTENT, Content::Empty)
    }

    /// Returns a reply with JSON that is already serialized.
    pub(crate) fn document(text: Bytes) -> Self {
        Self::new(StatusCode::OK, Content::Json(text))
    }

    /// Returns a reply with an HTML page.
    pub(crate) fn page(text: Bytes) -> Self {
        Self::new(StatusCode::OK, Content::Html(text))
    }

    /// Encodes the status and JSON body, so that they can be stored for a retried request.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let text: &[u8] = match &self.content {
            Content::Json(text) => text,
            Content::Empty | Content::Html(_) => b"",
        };
        [&self.status.as_u16().to_be_bytes()[..], text].concat()
    }

    /// Decodes a stored reply.
    ///
    /// # Errors
    /// `Corrupt` for damaged bytes.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self> {
        let damaged = || Error::corrupt("the stored response to an earlier request is damaged");
        let (status, text) = bytes.split_first_chunk::<2>().ok_or_else(damaged)?;
        let status = StatusCode::from_u16(u16::from_be_bytes(*status)).map_err(|_| damaged())?;
        let content = if text.is_empty() {
            Content::Empty
        } else {
            Content::Json(text.to_vec().into())
        };
        Ok(Self::new(status, content))
    }

    /// Returns the status.
    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the body as a JSON value, or `null` if there is none.
    ///
    /// # Errors
    /// `Unsupported` for an HTML page.
    pub(crate) fn value(self) -> Result<Value> {
        match self.content {
            Content::Empty => Ok(Value::Null),
            Content::Json(text) => {
                Ok(serde_json::from_slice(&text).expect("the text was serialized from a value"))
            }
            Content::Html(_) => Err(Error::unsupported("this URL returns an HTML page")),
        }
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let mut response = self.content.into_response();
        *response.status_mut() = self.status;
        if let Some(coding) = self.coding {
            let headers = response.headers_mut();
            headers.insert(
                header::CONTENT_ENCODING,
                HeaderValue::from_static(coding.name()),
            );
            headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        }

        if let Some(token) = self.room_cookie {
            response.extensions_mut().insert(token);
        }
        if let Some(cookie) = self.cookie {
            let is_logout = cookie.0.is_none();
            if is_logout {
                clear_browser_cache(response.headers_mut());
            }
            response.extensions_mut().insert(cookie);
        }
        response
    }
}

/// Tells a browser whose session has ended to drop its thumbnails, which it never revalidates.
pub(crate) fn clear_browser_cache(headers: &mut HeaderMap) {
    headers.insert("clear-site-data", HeaderValue::from_static("\"cache\""));
}

impl Content {
    fn into_response(self) -> Response<Body> {
        let is_page = matches!(self, Content::Html(_));
        let mut response = match self {
            Content::Empty => return response::empty(StatusCode::NO_CONTENT),
            Content::Json(text) => response::bytes(response::JSON, text),
            Content::Html(text) => response::bytes("text/html", text),
        };
        // Responses are specific to one user and quickly become stale.
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if is_page {
            // Extending with a `HeaderMap` replaces the headers set above, rather than appending to
            // them.
            response.headers_mut().extend(http::HeaderMap::from_iter(
                larder_http::pages::PageKind::Reference.headers(),
            ));
        }
        response
    }
}
