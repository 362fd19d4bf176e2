//! A single S3 request and its response. A request times out only when it stops making progress, so
//! slow connections still work.

use super::rejection::Rejection;
use bytes::{Bytes, BytesMut};
use http::header::CONTENT_RANGE;
use http::{Request, StatusCode};
use http_body::{Body, Frame, SizeHint};
use larder_core::{Error, Result};
use larder_http::client::{
    BodyError, ClientOptions, HttpClient, RequestBody, ResponseBody, TcpMonitor, TransportError,
    UntrustedCertificate, Verifier,
};
use larder_store::log::backup::UploadPacer;
use parking_lot::Mutex;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::time::Sleep;

/// The HTTP client options for object store connections.
const OPTIONS: ClientOptions = ClientOptions {
    // AWS closes an idle connection after about 20 s.
    idle_timeout: Duration::from_secs(15),
    max_idle: 32,
    // Keep the buffer small, because the upload progress of bytes in the buffer cannot be observed.
    buffer_bytes: 128 << 10,
    quick_ack: true,
};
/// The granularity at which upload progress is observed.
const FRAME_BYTES: usize = 16 << 10;
/// How often an upload that waits for its bandwidth limit asks again, and extends its deadline.
const LIMIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum size of a response body: four times the largest segment.
const MAX_BODY_BYTES: u64 = 1 << 30;
/// The maximum number of bytes read from an error response.
const MAX_ERROR_BODY_BYTES: u64 = 64 << 10;

/// The object store's response.
pub(super) enum S3Response {
    /// Success, with the body or the requested range of it.
    Success(Bytes),
    Rejected(Rejection),
}

/// The time by which an exchange must make progress. Clones share it.
#[derive(Clone)]
pub(super) struct Deadline {
    times: Arc<Mutex<DeadlineTimes>>,
    stall_timeout: Duration,
}

struct DeadlineTimes {
    last_progress: Instant,
    due: Instant,
}

impl Deadline {
    /// Allows `first_timeout` for the first progress, and `stall_timeout` after that.
    pub(super) fn new(first_timeout: Duration, stall_timeout: Duration) -> Self {
        let now = Instant::now();
        let times = DeadlineTimes {
            last_progress: now,
            due: now + first_timeout,
        };
        Self {
            times: Arc::new(Mutex::new(times)),
            stall_timeout,
        }
    }

    /// Returns the time since the exchange last made progress.
    pub(super) fn idle_time(&self) -> Duration {
        self.times.lock().last_progress.elapsed()
    }

    pub(super) fn has_passed(&self) -> bool {
        Instant::now() > self.times.lock().due
    }

    fn record_progress(&self) {
        self.record_progress_and_extend(Duration::ZERO);
    }

    fn record_progress_and_extend(&self, extra: Duration) {
        let now = Instant::now();
        *self.times.lock() = DeadlineTimes {
            last_progress: now,
            due: now + self.stall_timeout + extra,
        };
    }
}

/// A request body that extends a deadline as it is sent.
pub(super) struct UploadBody {
    remaining: Bytes,
    deadline: Deadline,
    started: Instant,
    pacer: Option<UploadPacer>,
    monitor: Arc<TcpMonitor>,
    next_poll: Option<Pin<Box<Sleep>>>,
}

impl UploadBody {
    pub(super) fn new(
        body: Bytes,
        deadline: &Deadline,
        pacer: Option<UploadPacer>,
        monitor: Arc<TcpMonitor>,
    ) -> Self {
        Self {
            remaining: body,
            deadline: deadline.clone(),
            started: Instant::now(),
            pacer,
            monitor,
            next_poll: None,
        }
    }

    /// Returns the length of the next frame. Waiting for the limit does not count as a stall.
    fn poll_length(&mut self, context: &mut Context<'_>) -> Poll<usize> {
        let wanted = self.remaining.len().min(FRAME_BYTES);
        let Some(pacer) = &mut self.pacer else {
            return Poll::Ready(wanted);
        };

        loop {
            if let Poll::Ready(allowed) = pacer(context, wanted, self.monitor.take_sample()) {
                return Poll::Ready(allowed);
            }
            self.deadline.record_progress();
            let timer = self
                .next_poll
                .insert(Box::pin(tokio::time::sleep(LIMIT_POLL_INTERVAL)));
            ready!(timer.as_mut().poll(context));
        }
    }
}

impl Body for UploadBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        if self.remaining.is_empty() {
            return Poll::Ready(None);
        }
        let length = ready!(self.poll_length(context));
        let frame = self.remaining.split_to(length);
        // After the last frame, network buffers may still hold megabytes. Allow them as much time
        // as the upload has taken so far.
        if self.remaining.is_empty() {
            self.deadline
                .record_progress_and_extend(self.started.elapsed());
        } else {
            self.deadline.record_progress();
        }
        Poll::Ready(Some(Ok(Frame::data(frame))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining.len() as u64)
    }
}

/// Creates an HTTP client for an object store. With `uses_tls`, it trusts the system's CAs.
pub(super) fn new_client(uses_tls: bool) -> Result<HttpClient> {
    let verifier = if uses_tls {
        Verifier::new(Vec::new())?
    } else {
        Verifier::trusting_nothing()
    };
    if uses_tls && verifier.trusts_nothing() {
        return Err(
            Error::unavailable("this machine has no trusted CA certificates")
                .with_hint("install the ca-certificates package, or set SSL_CERT_FILE"),
        );
    }
    HttpClient::new(verifier, OPTIONS)
}

/// Sends a request and reads the response. `range` is the byte range that the request asks for, if
/// any.
pub(super) async fn exchange(
    client: HttpClient,
    request: Request<UploadBody>,
    range: Option<Range<u64>>,
) -> Result<S3Response> {
    let deadline = request.body().deadline.clone();
    let (head, body) = client
        .send(request.map(RequestBody::new))
        .await
        .map_err(transport_error)?
        .into_parts();
    deadline.record_progress();

    let wanted = match (head.status, range) {
        (StatusCode::OK | StatusCode::NO_CONTENT, None) => 0..u64::MAX,
        // The store ignored the range and sent the whole object, so the range is extracted here.
        (StatusCode::OK, Some(range)) => range,
        (StatusCode::PARTIAL_CONTENT, Some(range)) => {
            let start = format!("bytes {}-", range.start);
            let sent_range = head.headers.get(CONTENT_RANGE);
            if !sent_range.is_some_and(|sent| sent.as_bytes().starts_with(start.as_bytes())) {
                return Err(Error::unavailable(
                    "the store returned the wrong range of the object",
                ));
            }
            0..range.end - range.start
        }
        (StatusCode::RANGE_NOT_SATISFIABLE, Some(_)) => {
            return Ok(S3Response::Success(Bytes::new()));
        }
        _ => {
            let body = read(body, 0..MAX_ERROR_BODY_BYTES, &deadline).await?;
            let rejection = Rejection::new(head.status, &head.headers, &body);
            return Ok(S3Response::Rejected(rejection));
        }
    };

    Ok(S3Response::Success(read(body, wanted, &deadline).await?))
}

/// Reads the bytes of `body` that fall within `wanted`.
async fn read(mut body: ResponseBody, wanted: Range<u64>, deadline: &Deadline) -> Result<Bytes> {
    let too_long = || Error::unavailable("the store's response exceeds the maximum object size");
    let announced = body.announced_bytes().min(wanted.end);
    if announced > MAX_BODY_BYTES {
        return Err(too_long());
    }

    let mut bytes = BytesMut::with_capacity(announced.saturating_sub(wanted.start) as usize);
    body.set_limit(MAX_BODY_BYTES);
    let mut position = 0;
    // Keep reading at exactly `wanted.end`, to reach the end of the body. A connection is reused
    // only if its body was read to the end.
    while position <= wanted.end {
        let data = match body.next().await {
            Ok(Some(data)) => data,
            Ok(None) => break,
            Err(BodyError::TooLong) => return Err(too_long()),
            Err(BodyError::Interrupted(error)) => {
                return Err(Error::unavailable("the response was interrupted").with_source(error));
            }
        };
        deadline.record_progress();

        let offset =
            |absolute: u64| absolute.saturating_sub(position).min(data.len() as u64) as usize;
        bytes.extend_from_slice(&data[offset(wanted.start)..offset(wanted.end)]);
        position += data.len() as u64;
    }
    Ok(bytes.freeze())
}

/// Converts a transport error. Only the root cause is reported, because the rest means nothing to a
/// user. None of the causes contains the URL.
fn transport_error(error: TransportError) -> Error {
    let error: &(dyn std::error::Error + 'static) = &*error;
    if let Some(reason) = UntrustedCertificate::from_transport_error(error) {
        return Error::unavailable(format!("the store's certificate is not trusted: {reason}"))
            .with_hint(
                "if you trust the CA that signed it, set SSL_CERT_FILE to the CA's \
                 certificate file",
            );
    }
    let causes = std::iter::successors(Some(error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    Error::unavailable(format!("the store cannot be reached: {cause}"))
        .with_hint("check the network, and the endpoint in the bucket URL")
}
