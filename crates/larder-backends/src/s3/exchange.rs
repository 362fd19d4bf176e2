//! One request to a store, and its answer. It fails when it makes no progress, however slow the line is.

use super::refusal::Refusal;
use bytes::{Bytes, BytesMut};
use http::header::CONTENT_RANGE;
use http::{Request, StatusCode};
use http_body::{Body, Frame, SizeHint};
use larder_core::{Error, Result};
use larder_gate::client::{
    BodyError, ClientOptions, DistrustedCertificate, HttpClient, RequestBody, ResponseBody, TransportError,
    Verifier,
};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// How connections to a store are used.
const OPTIONS: ClientOptions = ClientOptions {
    // AWS closes an idle connection after about 20 s.
    idle_timeout: Duration::from_secs(15),
    idle_max: 32,
    // The progress of buffered bytes cannot be observed, so the buffer is small.
    buffer_bytes: 128 << 10,
    quick_ack: true,
};
/// The step in which the progress of an upload is seen.
const FRAME_BYTES: usize = 16 << 10;
/// The longest body that is read: four times the largest segment.
const BODY_MAX_BYTES: u64 = 1 << 30;
/// How much of a refusal is read.
const REFUSAL_MAX_BYTES: u64 = 64 << 10;

/// What a store has answered.
pub(super) enum Answer {
    /// The body, or the part of it that was asked for.
    Done(Bytes),
    Refused(Refusal),
}

/// The time by which an exchange must make progress. Clones share it.
#[derive(Clone)]
pub(super) struct Deadline {
    at: Arc<Mutex<Instant>>,
    stall: Duration,
}

impl Deadline {
    pub(super) fn new(stall: Duration) -> Self {
        Self { at: Arc::new(Mutex::new(Instant::now() + stall)), stall }
    }

    pub(super) fn has_passed(&self) -> bool {
        Instant::now() > *self.at.lock()
    }

    fn renew(&self, extra: Duration) {
        *self.at.lock() = Instant::now() + self.stall + extra;
    }
}

/// The body of a request, which renews a deadline while it is sent.
pub(super) struct Upload {
    rest: Bytes,
    deadline: Deadline,
    started: Instant,
}

impl Upload {
    pub(super) fn new(body: Bytes, deadline: &Deadline) -> Self {
        Self { rest: body, deadline: deadline.clone(), started: Instant::now() }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.rest.is_empty() {
            return Poll::Ready(None);
        }
        let length = self.rest.len().min(FRAME_BYTES);
        let frame = self.rest.split_to(length);
        // At the end, buffers on the way still hold megabytes. They may take as long as the others did.
        self.deadline.renew(if self.rest.is_empty() { self.started.elapsed() } else { Duration::ZERO });
        Poll::Ready(Some(Ok(Frame::data(frame))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

/// Returns a client for a store. With `uses_tls`, it trusts the system's certificates.
pub(super) fn new_client(uses_tls: bool) -> Result<HttpClient> {
    let verifier = if uses_tls { Verifier::new(Vec::new())? } else { Verifier::trusting_nothing() };
    if uses_tls && verifier.trusts_nothing() {
        return Err(Error::unavailable("this machine trusts no certificate")
            .advise("install the package ca-certificates, or name a file in SSL_CERT_FILE"));
    }
    HttpClient::new(verifier, OPTIONS)
}

/// Sends a request, which asks for `range` if there is one, and reads the answer.
pub(super) async fn exchange(
    client: HttpClient,
    request: Request<Upload>,
    range: Option<Range<u64>>,
) -> Result<Answer> {
    let deadline = request.body().deadline.clone();
    let (head, body) = client.send(request.map(RequestBody::new)).await.map_err(unreachable)?.into_parts();
    deadline.renew(Duration::ZERO);
    let wanted = match (head.status, range) {
        (StatusCode::OK | StatusCode::NO_CONTENT, None) => 0..u64::MAX,
        // This store ignores ranges.
        (StatusCode::OK, Some(range)) => range,
        (StatusCode::PARTIAL_CONTENT, Some(range)) => {
            let start = format!("bytes {}-", range.start);
            if !head
                .headers
                .get(CONTENT_RANGE)
                .is_some_and(|sent| sent.as_bytes().starts_with(start.as_bytes()))
            {
                return Err(Error::unavailable("the store sends another part of the object"));
            }
            0..range.end - range.start
        }
        (StatusCode::RANGE_NOT_SATISFIABLE, Some(_)) => return Ok(Answer::Done(Bytes::new())),
        _ => {
            let body = read(body, 0..REFUSAL_MAX_BYTES, &deadline).await?;
            return Ok(Answer::Refused(Refusal::new(head.status, &head.headers, &body)));
        }
    };
    Ok(Answer::Done(read(body, wanted, &deadline).await?))
}

/// Returns what a body has of the bytes in `wanted`.
async fn read(mut body: ResponseBody, wanted: Range<u64>, deadline: &Deadline) -> Result<Bytes> {
    let too_long = || Error::unavailable("the store sends more than an object can have");
    let announced = body.announced_bytes().min(wanted.end);
    if announced > BODY_MAX_BYTES {
        return Err(too_long());
    }
    let mut bytes = BytesMut::with_capacity(announced.saturating_sub(wanted.start) as usize);
    body.set_limit(BODY_MAX_BYTES);
    let mut position = 0;
    // A connection is used again only if its body was read to the end.
    while position <= wanted.end {
        let data = match body.next().await {
            Ok(Some(data)) => data,
            Ok(None) => break,
            Err(BodyError::TooLong) => return Err(too_long()),
            Err(BodyError::Interrupted(error)) => {
                return Err(Error::unavailable("the answer broke off").with_source(error));
            }
        };
        deadline.renew(Duration::ZERO);
        let offset = |place: u64| place.saturating_sub(position).min(data.len() as u64) as usize;
        bytes.extend_from_slice(&data[offset(wanted.start)..offset(wanted.end)]);
        position += data.len() as u64;
    }
    Ok(bytes.freeze())
}

/// Names the innermost cause only: the others say nothing to a user. None contains the URL.
fn unreachable(error: TransportError) -> Error {
    let error: &(dyn std::error::Error + 'static) = &*error;
    if let Some(why) = DistrustedCertificate::behind(error) {
        return Error::unavailable(format!("the certificate of the store is not trusted: {why}"))
            .advise("if you trust the authority of its certificate, name its file in SSL_CERT_FILE");
    }
    let causes = std::iter::successors(Some(error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    Error::unavailable(format!("the store cannot be reached: {cause}"))
        .advise("check the network, and the endpoint in the URL of the bucket")
}
