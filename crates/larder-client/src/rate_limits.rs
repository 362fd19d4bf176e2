//! Rate limits for calls to a server, as set by the owner of the connection. The program implements the
//! limits, in `larder-http/src/bandwidth/meter.rs`. This module waits as they demand, and reports what has
//! moved.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use larder_core::NodeId;
use larder_protocol::Cancel;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

/// The most bytes of a request body that are handed to the connection at once. It takes the next ones when
/// the socket has room, so that also a slow line shows progress.
const PIECE_BYTES: usize = 64 << 10;

/// The direction and purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// To the server.
    Up,
    /// From the server. Contains the file if the bytes are its content.
    Down(Option<NodeId>),
}

/// Limits the transfer rate.
pub trait RateLimiter: Send + Sync {
    /// Returns the limit of one stream.
    fn stream(&self, flow: Flow) -> Box<dyn StreamLimiter>;
}

/// Limits the transfer rate of one stream.
pub trait StreamLimiter: Send {
    /// Returns how many of `wanted` bytes may move now, at least one. With 0 `wanted`, it is ready once the
    /// limit covers all bytes that have moved. `urgent` is true if an application waits for the bytes.
    fn poll_allowed(&mut self, context: &mut Context<'_>, urgent: bool, wanted: usize) -> Poll<usize>;

    /// Records that bytes have moved.
    fn moved(&mut self, bytes: usize);
}

/// Sets no limit.
pub struct Unlimited;

impl RateLimiter for Unlimited {
    fn stream(&self, _: Flow) -> Box<dyn StreamLimiter> {
        Box::new(Unlimited)
    }
}

impl StreamLimiter for Unlimited {
    fn poll_allowed(&mut self, _: &mut Context<'_>, _: bool, wanted: usize) -> Poll<usize> {
        Poll::Ready(wanted)
    }

    fn moved(&mut self, _: usize) {}
}

/// The rate limit of a response.
pub(crate) struct ResponsePacer {
    pub(crate) meter: Box<dyn StreamLimiter>,
    /// Shows whether an application waits for the response. Without it, one does.
    pub(crate) urgency: Option<Cancel>,
}

impl ResponsePacer {
    /// Charges `bytes` that have arrived and waits until the limit covers them.
    pub(crate) async fn pay(&mut self, bytes: usize) {
        self.meter.moved(bytes);
        self.allowed(0).await;
    }

    /// Waits until bytes may be read. Returns how many of `wanted`, at least one; they are charged with
    /// [`StreamLimiter::moved`].
    pub(crate) async fn allowed(&mut self, wanted: usize) -> usize {
        loop {
            let waiting = self.urgency.as_ref().filter(|urgency| !urgency.is_urgent());
            let allowed =
                std::future::poll_fn(|context| self.meter.poll_allowed(context, waiting.is_none(), wanted));
            let Some(urgency) = waiting else { return allowed.await };
            tokio::select! {
                allowed = allowed => return allowed,
                // From now on the stream has priority.
                () = urgency.hurried() => {}
            }
        }
    }
}

/// The progress of a request body. One that waits for its rate limit does not mean that the server is dead.
#[derive(Default)]
pub(crate) struct SendProgress {
    sent_bytes: AtomicU64,
    waits: AtomicBool,
}

impl SendProgress {
    /// Returns true if bytes moved since `seen`, or if the rate limit delays them.
    pub(crate) fn goes_on(&self, seen: &mut u64) -> bool {
        let sent_bytes = self.sent_bytes.load(Ordering::Relaxed);
        std::mem::replace(seen, sent_bytes) != sent_bytes || self.waits.load(Ordering::Relaxed)
    }
}

/// A request body that is sent as its rate limit allows.
pub(crate) struct PacedBody {
    left: Bytes,
    is_urgent: bool,
    meter: Box<dyn StreamLimiter>,
    sending: Arc<SendProgress>,
}

impl PacedBody {
    pub(crate) fn new(
        body: Vec<u8>,
        is_urgent: bool,
        meter: Box<dyn StreamLimiter>,
    ) -> (Self, Arc<SendProgress>) {
        let sending = Arc::new(SendProgress::default());
        (Self { left: Bytes::from(body), is_urgent, meter, sending: sending.clone() }, sending)
    }
}

impl Body for PacedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if this.left.is_empty() {
            return Poll::Ready(None);
        }
        this.sending.waits.store(true, Ordering::Relaxed);
        let wanted = this.left.len().min(PIECE_BYTES);
        let allowed = ready!(this.meter.poll_allowed(context, this.is_urgent, wanted));
        this.sending.waits.store(false, Ordering::Relaxed);
        let piece = this.left.split_to(allowed.clamp(1, wanted));
        this.meter.moved(piece.len());
        this.sending.sent_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.left.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    #[test]
    fn a_body_shows_progress_while_it_is_sent() {
        let (mut body, sending) = PacedBody::new(vec![0; PIECE_BYTES + 1], true, Box::new(Unlimited));
        let mut context = Context::from_waker(Waker::noop());
        let mut seen = 0;
        for length in [PIECE_BYTES, 1] {
            assert!(!sending.goes_on(&mut seen));
            let frame = Pin::new(&mut body).poll_frame(&mut context);
            let Poll::Ready(Some(Ok(frame))) = frame else { panic!("the body has more bytes") };
            assert_eq!(frame.into_data().map(|data| data.len()).ok(), Some(length));
            assert!(sending.goes_on(&mut seen));
        }
        assert!(body.is_end_stream());
    }
}
