//! Response bodies: empty, a single buffer, or a stream that is produced while it is being sent.
//!
//! Bytes that are available without blocking are produced when the socket polls for them.
//! Everything else is produced in batches. Each batch is a job on a blocking thread that runs while
//! the previous batch is being sent, so a request holds at most two batches and a slow client never
//! ties up a thread. If the bytes must first be fetched from a host device, the body waits without
//! holding a thread.

use crate::request_line::RequestLine;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use http_body::{Frame, SizeHint};
use larder_core::{Error, Result};
use larder_http::{Job, Reservation, UserQueue};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// The maximum length of a short body. `is_long` is true only for bodies that may be longer.
pub(crate) const MAX_SHORT_BODY_BYTES: u64 = 256 << 10;
/// How many bytes are sent between checks that the user still has access.
const ACCESS_CHECK_INTERVAL_BYTES: usize = 4 << 20;

/// The result of an attempt to produce bytes without waiting.
pub(crate) enum NextBytes {
    /// The next bytes, never empty.
    Bytes(Bytes),
    /// Not available without waiting: a job must produce the next batch.
    NeedsJob,
    /// The end of the body.
    End,
}

/// Resolves once the next batch can be produced without waiting for a host device.
pub(crate) type PendingFetch = oneshot::Receiver<Result<()>>;

/// Produces the bytes of a response.
pub(crate) trait BatchSource: Send + 'static {
    /// Returns the next bytes if that takes a fraction of a millisecond and never blocks.
    fn try_next(&mut self) -> NextBytes {
        NextBytes::NeedsJob
    }

    /// Starts fetching the parts of the next batch that only a host device has. Returns `None` if
    /// nothing is missing. Runs on a blocking thread.
    fn fetch(&mut self) -> Option<PendingFetch> {
        None
    }

    /// Appends the next batch to `into`, in order. Runs on a blocking thread. Returns true if there
    /// may be more.
    ///
    /// # Errors
    /// Any error closes the connection, so that the client does not mistake a truncated body for a
    /// complete one.
    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool>;
}

/// A streamed body whose first bytes have been produced before the response is sent.
pub(crate) struct StartedBody<B> {
    pub batches: B,
    pub ready: VecDeque<Bytes>,
    /// True if the source may produce more bytes.
    pub has_more: bool,
    /// True if batches have to be produced by jobs on a blocking thread. In that case, the next
    /// batch is read ahead.
    pub needs_worker: bool,
}

impl<B: BatchSource> StartedBody<B> {
    /// Produces bytes until `has_enough` returns true or the body ends.
    ///
    /// # Errors
    /// Errors of [`BatchSource::next`]. No response was sent yet, so it can still report them.
    pub(crate) async fn new(
        queue: &UserQueue,
        batches: B,
        has_enough: impl Fn(&B) -> bool,
    ) -> Result<Self> {
        let mut started = Self {
            batches,
            ready: VecDeque::new(),
            has_more: true,
            needs_worker: false,
        };

        while started.has_more && !has_enough(&started.batches) {
            match started.batches.try_next() {
                NextBytes::Bytes(bytes) => started.ready.push_back(bytes),
                NextBytes::End => started.has_more = false,
                NextBytes::NeedsJob => {
                    started.needs_worker = true;
                    let job = move || {
                        let pending_fetch = started.batches.fetch();
                        if pending_fetch.is_none() {
                            started.has_more = started.batches.next(&mut started.ready)?;
                        }
                        Ok::<_, Error>((started, pending_fetch))
                    };
                    let pending_fetch;
                    (started, pending_fetch) = queue.call(job).await?;
                    if let Some(pending_fetch) = pending_fetch {
                        pending_fetch
                            .await
                            .unwrap_or_else(|_| Err(shutting_down()))?;
                    }
                }
            }
        }
        Ok(started)
    }
}

/// The body of a response.
pub struct Body(BodyContent);

enum BodyContent {
    Empty,
    Whole(Bytes),
    Streamed(Box<Streamed>),
}

struct Streamed {
    /// The request, for the log.
    request_line: RequestLine,
    queue: UserQueue,
    ready: VecDeque<Bytes>,
    /// Bytes still to send, if the length was announced.
    remaining: Option<u64>,
    state: StreamState,
    /// See [`StartedBody::needs_worker`].
    needs_worker: bool,
    /// Bytes sent since the last access check.
    unchecked_bytes: usize,
    /// The memory reservation of a long body.
    reservation: Option<Arc<Reservation>>,
}

struct JobResult {
    batches: Box<dyn BatchSource>,
    batch: VecDeque<Bytes>,
    has_more: bool,
    /// Set if data must first be fetched from a host device, in which case the batch is empty.
    pending_fetch: Option<PendingFetch>,
}

/// The work that a stream has finished waiting for.
enum Finished {
    Job(JobResult),
    Fetch,
}

enum StreamState {
    Idle(Box<dyn BatchSource>),
    Producing(Job<JobResult, Error>),
    Fetching(PendingFetch, Box<dyn BatchSource>),
    Done,
}

impl Body {
    pub(crate) fn empty() -> Self {
        Body(BodyContent::Empty)
    }

    pub(crate) fn whole(bytes: Bytes) -> Self {
        Body(if bytes.is_empty() {
            BodyContent::Empty
        } else {
            BodyContent::Whole(bytes)
        })
    }

    pub(crate) fn empty_response(status: StatusCode) -> Response<Self> {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = status;
        response
    }

    /// Wraps this XML body in a response.
    pub(crate) fn xml_response(self, status: StatusCode) -> Response<Self> {
        let mut response = Response::new(self);
        *response.status_mut() = status;
        let media = HeaderValue::from_static("application/xml; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, media);
        response
    }

    /// Returns a body that is streamed from `batches`. `len` is its length, if known.
    pub(crate) fn stream(
        request_line: RequestLine,
        queue: UserQueue,
        batches: impl BatchSource,
        len: Option<u64>,
    ) -> Self {
        let started = StartedBody {
            batches,
            ready: VecDeque::new(),
            has_more: true,
            needs_worker: false,
        };
        Body::resume(request_line, queue, started, len)
    }

    /// Returns a body whose first bytes were produced before the response began.
    pub(crate) fn resume<B: BatchSource>(
        request_line: RequestLine,
        queue: UserQueue,
        started: StartedBody<B>,
        len: Option<u64>,
    ) -> Self {
        let StartedBody {
            batches,
            ready,
            has_more,
            needs_worker,
        } = started;
        let state = if has_more {
            StreamState::Idle(Box::new(batches) as Box<dyn BatchSource>)
        } else {
            StreamState::Done
        };

        // If the body is already complete, its length is known.
        let remaining = match len {
            None if !has_more => Some(ready.iter().map(|bytes| bytes.len() as u64).sum()),
            len => len,
        };

        Body(BodyContent::Streamed(Box::new(Streamed {
            request_line,
            queue,
            ready,
            remaining,
            state,
            needs_worker,
            unchecked_bytes: 0,
            reservation: None,
        })))
    }

    /// Returns true if the body is produced while it is sent and takes more than one batch.
    pub(crate) fn is_long(&self) -> bool {
        let BodyContent::Streamed(stream) = &self.0 else {
            return false;
        };
        !matches!(stream.state, StreamState::Done)
            && stream
                .remaining
                .is_none_or(|remaining| remaining > MAX_SHORT_BODY_BYTES)
    }

    /// Returns true if the bytes that are sent are charged to a reservation.
    pub(crate) fn has_reservation(&self) -> bool {
        matches!(&self.0, BodyContent::Streamed(stream) if stream.reservation.is_some())
    }

    /// Charges the bytes that are sent to `reservation`.
    pub(crate) fn set_reservation(&mut self, reservation: Reservation) {
        if let BodyContent::Streamed(stream) = &mut self.0 {
            stream.reservation = Some(Arc::new(reservation));
        }
    }
}

impl Streamed {
    /// Produces the next bytes, or starts the job that does.
    fn advance(&mut self) {
        let StreamState::Idle(batches) = &mut self.state else {
            return;
        };
        let next = batches.try_next();
        self.needs_worker = matches!(next, NextBytes::NeedsJob);
        match next {
            NextBytes::Bytes(bytes) => self.ready.push_back(bytes),
            NextBytes::End => self.state = StreamState::Done,
            NextBytes::NeedsJob => {
                // The job needs to own the source, so move the source out of the state.
                let idle = std::mem::replace(&mut self.state, StreamState::Done);
                if let StreamState::Idle(batches) = idle {
                    self.start_job(batches);
                }
            }
        }
    }

    /// Starts the job that produces the next batch.
    fn start_job(&mut self, mut batches: Box<dyn BatchSource>) {
        self.state = StreamState::Producing(self.queue.spawn(move || {
            let pending_fetch = batches.fetch();
            let mut batch = VecDeque::new();
            let mut has_more = true;
            if pending_fetch.is_none() {
                has_more = batches.next(&mut batch)?;
            }
            Ok(JobResult {
                batches,
                batch,
                has_more,
                pending_fetch,
            })
        }));
    }

    fn poll_bytes(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes>>> {
        loop {
            // If batches come from jobs, start the next job while this batch is still being sent.
            if self.needs_worker || self.ready.is_empty() {
                self.advance();
            }
            if let Some(bytes) = self.ready.pop_front() {
                self.unchecked_bytes += bytes.len();
                if self.unchecked_bytes >= ACCESS_CHECK_INTERVAL_BYTES {
                    self.unchecked_bytes = 0;
                    if let Err(error) = self.queue.check_account() {
                        self.state = StreamState::Done;
                        self.ready.clear();
                        return Poll::Ready(Some(Err(error)));
                    }
                }

                if let Some(remaining) = &mut self.remaining {
                    *remaining = remaining.saturating_sub(bytes.len() as u64);
                }
                let bytes = match &self.reservation {
                    Some(reservation) => reservation.attach(bytes),
                    None => bytes,
                };
                return Poll::Ready(Some(Ok(bytes)));
            }

            let outcome = match &mut self.state {
                StreamState::Producing(job) => ready!(Pin::new(job).poll(cx)).map(Finished::Job),
                StreamState::Fetching(pending_fetch, _) => ready!(Pin::new(pending_fetch).poll(cx))
                    .unwrap_or_else(|_| Err(shutting_down()))
                    .map(|()| Finished::Fetch),
                StreamState::Idle(_) | StreamState::Done => return Poll::Ready(None),
            };

            // The state stays `Done` after an error or after the last batch.
            let before = std::mem::replace(&mut self.state, StreamState::Done);
            match outcome {
                Ok(Finished::Job(job)) => {
                    if let Some(pending_fetch) = job.pending_fetch {
                        self.state = StreamState::Fetching(pending_fetch, job.batches);
                    } else {
                        self.ready = job.batch;
                        if job.has_more {
                            self.state = StreamState::Idle(job.batches);
                        }
                    }
                }
                Ok(Finished::Fetch) => {
                    if let StreamState::Fetching(_, batches) = before {
                        self.state = StreamState::Idle(batches);
                    }
                }
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }
    }
}

fn shutting_down() -> Error {
    Error::unavailable("the server is shutting down")
}

/// Logs why the response to the request `request_line` was truncated.
fn log_truncated(request_line: &RequestLine, error: &Error) {
    let path = request_line.path();
    if error.is_hosted_elsewhere() {
        // This is expected when a host device is turned off or paused mid-transfer, and clients
        // retry immediately.
        tracing::debug!(method = %request_line.method, path, %error, "response cut short");
    } else {
        tracing::warn!(method = %request_line.method, path, %error, "response cut short");
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        match &mut this.0 {
            BodyContent::Empty => Poll::Ready(None),
            BodyContent::Whole(bytes) => {
                let bytes = std::mem::take(bytes);
                this.0 = BodyContent::Empty;
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            BodyContent::Streamed(stream) => {
                let polled = stream.poll_bytes(cx);
                if let Poll::Ready(Some(Err(error))) = &polled {
                    log_truncated(&stream.request_line, error);
                }
                polled.map_ok(Frame::data)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            BodyContent::Empty => true,
            BodyContent::Whole(_) => false,
            BodyContent::Streamed(stream) => {
                stream.ready.is_empty() && matches!(stream.state, StreamState::Done)
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            BodyContent::Empty => SizeHint::with_exact(0),
            BodyContent::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            BodyContent::Streamed(stream) => stream
                .remaining
                .map_or_else(SizeHint::default, SizeHint::with_exact),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{Method, Uri};
    use larder_testkit::log::capture_logs;
    use tracing::Level;

    #[test]
    fn host_that_stops_sending_causes_no_warning() {
        let request_line = RequestLine::new(Method::GET, Uri::from_static("/dav/home/f"));
        let warning =
            |error: Error| capture_logs(Level::WARN, || log_truncated(&request_line, &error));
        let log = warning(Error::corrupt("damaged record"));
        assert!(
            log.contains(r#"response cut short method=GET path="/dav/home/f""#),
            "{log}"
        );
        assert_eq!(
            warning(Error::unavailable("its owner has paused").hosted_elsewhere()),
            ""
        );
    }
}
