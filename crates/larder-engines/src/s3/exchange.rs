//! One request to a store, and its answer. It fails when it makes no progress, however slow the line is.

use super::refusal::Refusal;
use super::socket::Connector;
use bytes::{Bytes, BytesMut};
use http::header::CONTENT_RANGE;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use larder_core::{Error, Result};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Time limit for connecting. The addresses of a host share it.
const CONNECT: Duration = Duration::from_secs(10);
/// How long an unused connection is kept. AWS closes it after about 20 s.
const IDLE: Duration = Duration::from_secs(15);
/// The most unused connections.
const IDLE_MAX: usize = 32;
/// The step in which the progress of an upload is seen.
const FRAME_BYTES: usize = 16 << 10;
/// What hyper buffers of a body. The progress of these bytes is not seen.
const BUFFER_BYTES: usize = 128 << 10;
/// The longest body that is read: four times the largest segment.
const BODY_MAX_BYTES: u64 = 1 << 30;
/// How much of a refusal is read.
const REFUSAL_MAX_BYTES: u64 = 64 << 10;

/// Reuses connections.
pub(super) type Pool = Client<HttpsConnector<Connector>, Upload>;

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

/// Returns a pool without connections. With `uses_tls`, it trusts the certificates that the system does.
pub(super) fn new_pool(uses_tls: bool) -> Result<Pool> {
    let mut roots = rustls::RootCertStore::empty();
    if uses_tls {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            return Err(Error::unavailable("this machine trusts no certificate")
                .advise("install the package ca-certificates, or name a file in SSL_CERT_FILE"));
        }
    }
    let tls = crate::tls_builder()?.with_root_certificates(roots).with_no_client_auth();
    let mut tcp = HttpConnector::new();
    tcp.set_connect_timeout(Some(CONNECT));
    tcp.set_nodelay(true);
    tcp.enforce_http(false);
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
    Ok(Client::builder(TokioExecutor::new())
        .pool_idle_timeout(IDLE)
        .pool_max_idle_per_host(IDLE_MAX)
        .pool_timer(TokioTimer::new())
        .http1_max_buf_size(BUFFER_BYTES)
        .build(connector.wrap_connector(Connector(tcp))))
}

/// Sends a request, which asks for `range` if there is one, and reads the answer.
pub(super) async fn exchange(
    pool: Pool,
    request: Request<Upload>,
    range: Option<Range<u64>>,
) -> Result<Answer> {
    let deadline = request.body().deadline.clone();
    let (head, body) = pool.request(request).await.map_err(unreachable)?.into_parts();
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
async fn read(mut body: Incoming, wanted: Range<u64>, deadline: &Deadline) -> Result<Bytes> {
    let too_long = || Error::unavailable("the store sends more than an object can have");
    let announced = body.size_hint().lower().min(wanted.end);
    if announced > BODY_MAX_BYTES {
        return Err(too_long());
    }
    let mut bytes = BytesMut::with_capacity(announced.saturating_sub(wanted.start) as usize);
    let mut position = 0;
    // A connection is used again only if its body was read to the end.
    while position <= wanted.end
        && let Some(frame) = body.frame().await
    {
        let frame = frame.map_err(|error| Error::unavailable("the answer broke off").with_source(error))?;
        let Ok(data) = frame.into_data() else { continue };
        deadline.renew(Duration::ZERO);
        let offset = |place: u64| place.saturating_sub(position).min(data.len() as u64) as usize;
        bytes.extend_from_slice(&data[offset(wanted.start)..offset(wanted.end)]);
        position += data.len() as u64;
        if position > BODY_MAX_BYTES {
            return Err(too_long());
        }
    }
    Ok(bytes.freeze())
}

/// Names the innermost cause only: the others say nothing to a user. None contains the URL.
fn unreachable(error: hyper_util::client::legacy::Error) -> Error {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let error = Error::unavailable(format!("the store cannot be reached: {cause}"));
    if cause.contains("certificate") {
        return error.advise("if you trust the authority of its certificate, name its file in SSL_CERT_FILE");
    }
    error.advise("check the network, and the endpoint in the URL of the bucket")
}
