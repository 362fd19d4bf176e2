//! Builds responses, and reads request bodies with a type and a size limit. The type is checked because pages
//! of other sites can make a browser send bodies of some other types. `failure` builds the responses for
//! errors.

use crate::failure::Failure;
use crate::{Body, Incoming};
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Empty, Full};
use larder_core::{Error, ErrorKind};
use larder_gate::Reservation;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The content type of JSON.
pub const JSON: &str = "application/json";
/// The content type of plain bytes.
pub const BYTES: &str = "application/octet-stream";

/// JSON up to this length is not compressed: it fits into one packet anyway.
const PLAIN_MAX_BYTES: usize = 1400;
/// The fastest regular level of Zstandard.
const ZSTD_LEVEL: i32 = 1;

/// Returns true if the client accepts Zstandard, as devices do. Source: RFC 9110 § 12.5.3.
pub fn takes_zstd(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| coding.trim().eq_ignore_ascii_case("zstd"))
}

/// Returns a response with a long `value` as JSON, compressed if the client accepts that. Call it on a
/// blocking thread: it may take some milliseconds.
///
/// # Errors
/// `Unavailable` if the compression fails.
pub fn long_json(value: &impl Serialize, takes_zstd: bool) -> Result<Response<Body>, Error> {
    let text = serde_json::to_vec(value).expect("plain values become JSON");
    if !takes_zstd || text.len() <= PLAIN_MAX_BYTES {
        return Ok(json_text(StatusCode::OK, text));
    }
    let packed = zstd::bulk::compress(&text, ZSTD_LEVEL);
    let packed = packed.map_err(|error| Error::io("compressing a response", error))?;
    let mut response = json_text(StatusCode::OK, packed);
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("zstd"));
    Ok(response)
}

/// Returns a response with `value` as JSON.
pub fn json(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    json_text(status, serde_json::to_vec(value).expect("plain values become JSON"))
}

fn json_text(status: StatusCode, text: Vec<u8>) -> Response<Body> {
    let mut response = bytes(JSON, text.into());
    *response.status_mut() = status;
    // The response is specific to one user and soon outdated.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Returns a response with `bytes` of type `media`.
pub fn bytes(media: &'static str, bytes: Bytes) -> Response<Body> {
    let mut response = Response::new(Full::new(bytes).map_err(|never| match never {}).boxed_unsync());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    response
}

/// Returns a response without a body.
pub fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Empty::new().map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response
}

/// Charges the body of `response` to `room` until it is sent, if the request has reserved memory.
pub fn charged(response: Response<Body>, room: Option<Reservation>) -> Response<Body> {
    let Some(mut room) = room else { return response };
    let length =
        http_body::Body::size_hint(response.body()).upper().and_then(|bytes| usize::try_from(bytes).ok());
    room.shrink(length.unwrap_or(usize::MAX));
    let room = Arc::new(room);
    response.map(|body| ChargedBody { body, room }.boxed_unsync())
}

/// A body that is charged to a memory reservation.
struct ChargedBody {
    body: Body,
    room: Arc<Reservation>,
}

impl http_body::Body for ChargedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| Ok(frame?.map_data(|bytes| self.room.hold(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns the greatest length that a request body can have, in bytes.
pub fn length_max(body: &Incoming) -> usize {
    let length = http_body::Body::size_hint(body).upper();
    length.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX)
}

/// Reads a request body of one type, up to a size limit.
pub struct BodyReader {
    body: Incoming,
    left: usize,
    limit: usize,
}

impl BodyReader {
    /// Prepares to read up to `limit` bytes of type `media`. The Content-Type header is required, because a
    /// browser sends other requests across sites without a preflight. Source: WHATWG Fetch § 2.2.2,
    /// CORS-safelisted request-header.
    ///
    /// # Errors
    /// 415 for a missing or different type.
    pub fn new(
        headers: &HeaderMap,
        body: Incoming,
        media: &'static str,
        limit: usize,
    ) -> Result<Self, Failure> {
        let given = headers.get(header::CONTENT_TYPE).map(|value| value.to_str().unwrap_or_default());
        let own =
            |given: &str| given.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case(media);
        if !given.is_some_and(own) {
            let what = format!("Content-Type: expected {media}");
            return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, ErrorKind::Invalid, what));
        }
        Ok(Self { body, left: limit, limit })
    }

    /// Returns the next bytes, or `None` at the end.
    ///
    /// # Errors
    /// 413 above the limit; 400 if the connection breaks.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, Failure> {
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|error| Failure::invalid("body", error))?;
            let Ok(data) = frame.into_data() else { continue };
            self.left = self.left.checked_sub(data.len()).ok_or_else(|| {
                let what = format!("body: more than {} bytes", self.limit);
                Failure::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorKind::Invalid, what)
            })?;
            return Ok(Some(data));
        }
        Ok(None)
    }
}

/// Reads a whole body of type `media`.
///
/// # Errors
/// 415 for a missing or different type; 413 above the limit; 400 if the connection breaks.
pub async fn whole(
    headers: &HeaderMap,
    body: Incoming,
    media: &'static str,
    limit: usize,
) -> Result<Vec<u8>, Failure> {
    // Memory that a client announces and does not fill is never touched.
    let announced = usize::try_from(http_body::Body::size_hint(&body).lower()).unwrap_or(limit);
    let mut body = BodyReader::new(headers, body, media, limit)?;
    let mut whole = Vec::with_capacity(announced.min(limit));
    while let Some(piece) = body.piece().await? {
        whole.extend_from_slice(&piece);
    }
    Ok(whole)
}

/// Reads a whole body as a JSON value.
///
/// # Errors
/// Same as [`whole`]; 400 if it is not a `T`.
pub async fn value<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Incoming,
    limit: usize,
) -> Result<T, Failure> {
    let body = whole(headers, body, JSON, limit).await?;
    serde_json::from_slice(&body).map_err(|error| Failure::invalid("body", error))
}
