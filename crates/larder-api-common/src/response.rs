//! Builds responses, and reads request bodies with a required media type and a size limit.
//!
//! The media type is checked to prevent cross-site request forgery: pages on other sites can make a
//! browser send bodies of certain other types. Error responses are built by the `failure` module.

use crate::failure::Failure;
use crate::{Body, Incoming};
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Empty, Full};
use larder_core::{Error, ErrorKind};
use larder_http::Reservation;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The media type for JSON.
pub const JSON: &str = "application/json";
/// The media type for raw bytes.
pub const BYTES: &str = "application/octet-stream";

/// JSON up to this size is not compressed, because it fits in one packet anyway.
const MAX_UNCOMPRESSED_BYTES: usize = 1400;
/// The fastest regular Zstandard level.
const ZSTD_LEVEL: i32 = 1;

/// Returns true if the client accepts Zstandard, as devices do. Source: RFC 9110 § 12.5.3.
pub fn accepts_zstd(headers: &HeaderMap) -> bool {
    let values = headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .filter_map(|header_value| header_value.to_str().ok());
    values
        .flat_map(|header_value| header_value.split(','))
        .any(|coding| coding.trim().eq_ignore_ascii_case("zstd"))
}

/// Returns a JSON response for a potentially large `payload`, compressed if the client accepts
/// Zstandard. This can take a few milliseconds, so call it on a blocking thread.
///
/// # Errors
/// `Unavailable` if compression fails.
pub fn large_json(payload: &impl Serialize, accepts_zstd: bool) -> Result<Response<Body>, Error> {
    let text = serde_json::to_vec(payload).expect("plain values always serialize");
    if !accepts_zstd || text.len() <= MAX_UNCOMPRESSED_BYTES {
        return Ok(json_text(StatusCode::OK, text));
    }
    let compressed = zstd::bulk::compress(&text, ZSTD_LEVEL);
    let compressed = compressed.map_err(|error| Error::io("compressing a response", error))?;
    let mut response = json_text(StatusCode::OK, compressed);
    response
        .headers_mut()
        .insert(header::CONTENT_ENCODING, HeaderValue::from_static("zstd"));
    Ok(response)
}

/// Returns a response with `payload` as JSON.
pub fn json(status: StatusCode, payload: &impl Serialize) -> Response<Body> {
    json_text(
        status,
        serde_json::to_vec(payload).expect("plain values always serialize"),
    )
}

fn json_text(status: StatusCode, text: Vec<u8>) -> Response<Body> {
    let mut response = bytes(JSON, text.into());
    *response.status_mut() = status;
    // Responses are specific to one user and quickly become stale.
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Returns a response with `bytes` of type `media_type`.
pub fn bytes(media_type: &'static str, bytes: Bytes) -> Response<Body> {
    let mut response = Response::new(Full::new(bytes).map_err(|never| never).boxed_unsync());
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Returns a response without a body.
pub fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Empty::new().map_err(|never| never).boxed_unsync());
    *response.status_mut() = status;
    response
}

/// Keeps the memory reservation `reservation`, if there is one, until the body of `response` has
/// been sent. The reservation is shrunk to the size of the body.
pub fn with_reservation(
    response: Response<Body>,
    reservation: Option<Reservation>,
) -> Response<Body> {
    let Some(mut reservation) = reservation else {
        return response;
    };
    let length = http_body::Body::size_hint(response.body())
        .upper()
        .and_then(|bytes| usize::try_from(bytes).ok());
    reservation.shrink(length.unwrap_or(usize::MAX));
    let reservation = Arc::new(reservation);
    response.map(|body| ReservedBody { body, reservation }.boxed_unsync())
}

/// A body that is charged to a memory reservation.
struct ReservedBody {
    body: Body,
    reservation: Arc<Reservation>,
}

impl http_body::Body for ReservedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            Some(Ok(frame)) => frame,
            end_or_error => return Poll::Ready(end_or_error),
        };
        let frame = frame.map_data(|bytes| self.reservation.attach(bytes));
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns an upper bound on the size of a request body in bytes, or `usize::MAX` if there is none.
pub fn max_length(body: &Incoming) -> usize {
    let length = http_body::Body::size_hint(body).upper();
    length
        .and_then(|bytes| usize::try_from(bytes).ok())
        .unwrap_or(usize::MAX)
}

/// Incrementally reads a request body of a given media type, up to a size limit.
pub struct BodyReader {
    body: Incoming,
    remaining: usize,
    limit: usize,
}

impl BodyReader {
    /// Prepares to read up to `limit` bytes of type `media_type`.
    ///
    /// The `Content-Type` header is required, because browsers skip the CORS preflight for
    /// cross-site requests that have no such header, or one with a safelisted type. Source: WHATWG
    /// Fetch § 2.2.2, CORS-safelisted request-header.
    ///
    /// # Errors
    /// 415 if the media type is missing or different.
    pub fn new(
        headers: &HeaderMap,
        body: Incoming,
        media_type: &'static str,
        limit: usize,
    ) -> Result<Self, Failure> {
        let sent_type = headers
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok()?.split(';').next());
        if !sent_type.is_some_and(|sent| sent.trim().eq_ignore_ascii_case(media_type)) {
            let message = format!("Content-Type: expected {media_type}");
            return Err(Failure::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                ErrorKind::Invalid,
                message,
            ));
        }

        Ok(Self {
            body,
            remaining: limit,
            limit,
        })
    }

    /// Returns the next part of the body, or `None` at the end.
    ///
    /// # Errors
    /// 413 if the body exceeds the limit, and 400 if the connection breaks.
    pub async fn next_part(&mut self) -> Result<Option<Bytes>, Failure> {
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|error| Failure::invalid("body", error))?;
            let Ok(data) = frame.into_data() else {
                continue;
            };
            self.remaining = self.remaining.checked_sub(data.len()).ok_or_else(|| {
                let message = format!("body: more than {} bytes", self.limit);
                Failure::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorKind::Invalid, message)
            })?;
            return Ok(Some(data));
        }
        Ok(None)
    }
}

/// Reads an entire body of type `media_type`.
///
/// # Errors
/// 415 if the media type is missing or different, 413 if the body exceeds `limit`, and 400 if the
/// connection breaks.
pub async fn read_body(
    headers: &HeaderMap,
    body: Incoming,
    media_type: &'static str,
    limit: usize,
) -> Result<Vec<u8>, Failure> {
    // Preallocating is safe: memory that a client announces but never fills is never touched.
    let announced = usize::try_from(http_body::Body::size_hint(&body).lower()).unwrap_or(limit);
    let mut body = BodyReader::new(headers, body, media_type, limit)?;
    let mut bytes = Vec::with_capacity(announced.min(limit));
    while let Some(part) = body.next_part().await? {
        bytes.extend_from_slice(&part);
    }
    Ok(bytes)
}

/// Reads an entire body and deserializes it from JSON.
///
/// # Errors
/// The same as [`read_body`], and 400 if the body is not a valid `T`.
pub async fn read_json<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Incoming,
    limit: usize,
) -> Result<T, Failure> {
    let body = read_body(headers, body, JSON, limit).await?;
    serde_json::from_slice(&body).map_err(|error| Failure::invalid("body", error))
}
