//! Rate limiting for calls to a server. The owner of the connection supplies the limiter, which the
//! application implements in `larder-device/src/meter.rs`. This module waits as the limiter
//! requires, and reports the bytes transferred.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use larder_core::{LineSample, NodeId};
use larder_device_proto::{Cancel, WireLimits};
use larder_http::client::TcpMonitor;
use larder_policy::StreamClass;
use serde::{Deserialize, Serialize};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

/// The maximum number of request body bytes handed to the connection at once. The connection takes
/// more only when the socket has room, so progress is visible even on a slow connection.
const MAX_FRAME_BYTES: usize = 64 << 10;

/// The direction and purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Flow {
    /// To the server.
    Up,
    /// To the server, and yielding to other traffic on the line.
    BackgroundUp,
    /// From the server. Carries the file's node id if the stream transfers a file's content.
    Down(Option<NodeId>),
}

/// Limits the transfer rate.
pub trait RateLimiter: Send + Sync {
    /// Returns the limiter for a new stream.
    fn stream(&self, flow: Flow) -> Box<dyn StreamLimiter>;

    /// Returns true if uploads are known to be limited, so that more connections would not help.
    fn limits_uploads(&self) -> bool {
        false
    }

    /// Also applies the limits that are set on the server for this device, replacing the previous
    /// ones. Returns false if this limiter cannot enforce them, in which case the client does not
    /// use peers.
    fn apply_server_limits(&self, limits: WireLimits) -> bool {
        // The upload limit does not matter, because a client without a limiter serves no chunks.
        limits.down.is_none()
    }
}

/// Limits the transfer rate of one stream.
pub trait StreamLimiter: Send {
    /// Returns how many of the `wanted` bytes may be transferred now, at least one. If `wanted` is
    /// 0, becomes ready once the limit covers all bytes transferred so far.
    fn poll_allowed(
        &mut self,
        context: &mut Context<'_>,
        class: StreamClass,
        wanted: usize,
    ) -> Poll<usize>;

    /// Records that bytes have been transferred.
    fn record_transferred(&mut self, bytes: usize);

    /// Reports the state of the line during a [`Flow::BackgroundUp`].
    fn observe_line(&mut self, _sample: LineSample) {}
}

/// A rate limiter that imposes no limit.
pub struct Unlimited;

impl RateLimiter for Unlimited {
    fn stream(&self, _: Flow) -> Box<dyn StreamLimiter> {
        Box::new(Unlimited)
    }
}

impl StreamLimiter for Unlimited {
    fn poll_allowed(&mut self, _: &mut Context<'_>, _: StreamClass, wanted: usize) -> Poll<usize> {
        Poll::Ready(wanted)
    }

    fn record_transferred(&mut self, _: usize) {}
}

/// The rate limit of a response.
pub(crate) struct ResponsePacer {
    pub(crate) limiter: Box<dyn StreamLimiter>,
    pub(crate) class: StreamClass,
    /// Promotes the stream to [`StreamClass::Reader`] once an application is waiting for it.
    pub(crate) urgency: Option<Cancel>,
}

impl ResponsePacer {
    /// Charges `bytes` that have arrived and waits until the limit covers them.
    pub(crate) async fn charge(&mut self, bytes: usize) {
        self.limiter.record_transferred(bytes);
        // Asking for no bytes only waits for those already transferred.
        self.acquire(0).await;
    }

    /// Waits until bytes may be read. Returns how many of the `wanted` bytes may be read, which is
    /// at least one. The caller must then charge them with [`StreamLimiter::record_transferred`].
    pub(crate) async fn acquire(&mut self, wanted: usize) -> usize {
        loop {
            let not_yet_urgent = self.urgency.as_ref().filter(|urgency| !urgency.is_urgent());
            let is_promoted = self.urgency.is_some() && not_yet_urgent.is_none();
            let class = if is_promoted {
                StreamClass::Reader
            } else {
                self.class
            };
            let allowed =
                std::future::poll_fn(|context| self.limiter.poll_allowed(context, class, wanted));
            let Some(urgency) = not_yet_urgent else {
                return allowed.await;
            };
            tokio::select! {
                allowed = allowed => return allowed,
                // From now on the stream has priority.
                () = urgency.urgent() => {}
            }
        }
    }
}

/// Tracks the progress of a request body, so that waiting for the rate limit is not mistaken for a
/// dead server.
#[derive(Default)]
pub(crate) struct SendProgress {
    sent_bytes: AtomicU64,
    is_throttled: AtomicBool,
    is_aborted: AtomicBool,
}

/// Ends a request's body if the caller stops waiting for the response.
///
/// hyper notices a dropped request only once the socket is full. On a fast line, it would send the
/// whole body of a paused or canceled upload.
pub(crate) struct AbortOnDrop<'a>(pub(crate) &'a SendProgress);

impl AbortOnDrop<'_> {
    /// Lets the body continue, because ending it early would also cut off the response.
    pub(crate) fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for AbortOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_aborted.store(true, Ordering::SeqCst);
    }
}

impl SendProgress {
    /// Returns true if more bytes have been sent since the previous call, or if the rate limit is
    /// delaying them. The argument holds the byte count of the previous call, and is updated.
    pub(crate) fn is_progressing(&self, last_sent_bytes: &mut u64) -> bool {
        let sent_bytes = self.sent_bytes.load(Ordering::Relaxed);
        let has_sent_more = sent_bytes != *last_sent_bytes;
        *last_sent_bytes = sent_bytes;
        has_sent_more || self.is_throttled.load(Ordering::Relaxed)
    }
}

/// A request body that is sent as its rate limit allows.
pub(crate) struct PacedBody {
    remaining: Bytes,
    class: StreamClass,
    limiter: Box<dyn StreamLimiter>,
    progress: Arc<SendProgress>,
    /// Set if the body yields to other traffic.
    pub(crate) monitor: Option<Arc<TcpMonitor>>,
}

impl PacedBody {
    pub(crate) fn new(
        body: Vec<u8>,
        class: StreamClass,
        limiter: Box<dyn StreamLimiter>,
    ) -> (Self, Arc<SendProgress>) {
        let progress = Arc::new(SendProgress::default());
        let body = Self {
            remaining: Bytes::from(body),
            class,
            limiter,
            progress: progress.clone(),
            monitor: None,
        };
        (body, progress)
    }
}

impl Body for PacedBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let this = self.get_mut();
        // A body that is shorter than its `Content-Length` closes the connection.
        if this.remaining.is_empty() || this.progress.is_aborted.load(Ordering::SeqCst) {
            return Poll::Ready(None);
        }

        // The flag stays set if `ready!` returns early.
        this.progress.is_throttled.store(true, Ordering::Relaxed);
        let wanted = this.remaining.len().min(MAX_FRAME_BYTES);
        let allowed = ready!(this.limiter.poll_allowed(context, this.class, wanted));
        this.progress.is_throttled.store(false, Ordering::Relaxed);

        let data = this.remaining.split_to(allowed.clamp(1, wanted));
        this.limiter.record_transferred(data.len());
        if let Some(monitor) = &this.monitor
            && let Some(sample) = monitor.take_sample()
        {
            this.limiter.observe_line(sample);
        }
        this.progress
            .sent_bytes
            .fetch_add(data.len() as u64, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    #[test]
    fn body_reports_progress_while_being_sent() {
        let (mut body, progress) = PacedBody::new(
            vec![0; MAX_FRAME_BYTES + 1],
            StreamClass::Reader,
            Box::new(Unlimited),
        );
        let mut context = Context::from_waker(Waker::noop());
        let mut last_sent_bytes = 0;
        for length in [MAX_FRAME_BYTES, 1] {
            assert!(!progress.is_progressing(&mut last_sent_bytes));
            let frame = Pin::new(&mut body).poll_frame(&mut context);
            let Poll::Ready(Some(Ok(frame))) = frame else {
                panic!("the body has more bytes")
            };
            assert_eq!(frame.into_data().map(|data| data.len()).ok(), Some(length));
            assert!(progress.is_progressing(&mut last_sent_bytes));
        }
        assert!(body.is_end_stream());
    }

    #[test]
    fn body_ends_as_soon_as_its_request_is_dropped() {
        let content = vec![0; 2 * MAX_FRAME_BYTES];
        let (mut body, progress) = PacedBody::new(content, StreamClass::Bulk, Box::new(Unlimited));
        let mut poll = || Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));

        AbortOnDrop(&progress).disarm();
        assert!(matches!(poll(), Poll::Ready(Some(_))));

        drop(AbortOnDrop(&progress));
        assert!(matches!(poll(), Poll::Ready(None)));
    }
}
