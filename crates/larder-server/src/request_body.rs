//! Reads the bodies of requests, also the rest that a service did not read.
//!
//! Someone without a login can make the server wait for a body, but takes no place from others with it: the
//! connection counts as idle, and only for a few seconds.
//!
//! Many clients send the whole body before they read the answer, also of an upload that is refused. If the
//! connection closed with unread bytes, it would be reset, and the answer would be lost. Sources: RFC 9112 §
//! 9.3 and § 9.6.

use super::connection_account::ConnectionAccount;
use http::{HeaderMap, Request, header};
use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use larder_api::BodyError;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Sleep;

/// The most bytes that are read so that the connection can carry further requests.
const READ_MAX_BYTES: u64 = 256 << 10;
/// Maximum time for that.
const READ_MAX: Duration = Duration::from_secs(2);
/// Maximum time for the body of a client without a login, which sends a form of some KiB at most.
const STRANGER_MAX: Duration = Duration::from_secs(5);

/// The body of a request. If it is dropped before its end, [`UnreadBody`] gets the rest.
pub(crate) struct RequestBody {
    /// `None` after the end, and after an error.
    body: Option<Incoming>,
    /// True once a part was requested. A client that waits for 100 Continue sends it only then.
    is_requested: bool,
    /// `None` for a request without a body.
    unread: Option<UnreadBody>,
    account: Arc<ConnectionAccount>,
    wait: BodyWait,
}

/// The wait for the rest of a body.
enum BodyWait {
    /// All that was read had arrived already.
    NotYet,
    /// For a client who has logged in, or who has a share link.
    OfUser,
    /// For any other client, until this time is over.
    OfStranger(Pin<Box<Sleep>>),
}

/// Receives the rest of a request's body that a service does not read.
#[derive(Clone, Default)]
pub(crate) struct UnreadBody(Arc<Mutex<Option<Rest>>>);

/// The unread rest of a request's body.
pub(crate) struct Rest {
    body: Incoming,
    /// True if the client sends it without being asked.
    is_requested: bool,
}

/// Separates the body of a request, so that its rest can be read once the request is answered. Returns `None`
/// for a request without a body.
pub(crate) fn separate(
    request: Request<Incoming>,
    account: &Arc<ConnectionAccount>,
) -> (Request<RequestBody>, Option<UnreadBody>) {
    let unread = (!request.body().is_end_stream()).then(UnreadBody::default);
    let is_requested = unread.is_none() || !waits(request.headers());
    let separated = |body| RequestBody {
        body: Some(body),
        is_requested,
        unread: unread.clone(),
        account: account.clone(),
        wait: BodyWait::NotYet,
    };
    (request.map(separated), unread)
}

/// Returns true if the client waits for 100 Continue before it sends the body. Source: RFC 9110 § 10.1.1.
fn waits(headers: &HeaderMap) -> bool {
    headers.get(header::EXPECT).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

impl UnreadBody {
    /// Returns the rest, or `None` if the body was read to its end.
    pub(crate) fn remaining(&self) -> Option<Rest> {
        self.0.lock().take()
    }
}

impl Rest {
    /// Reads the rest and drops it. Returns false if the connection must close after the answer, because the
    /// rest is too long, takes too long, or will not be sent.
    pub(crate) async fn read(self) -> bool {
        let Self { mut body, is_requested } = self;
        if !is_requested || body.size_hint().lower() > READ_MAX_BYTES {
            return false;
        }
        let read = async {
            let mut left = READ_MAX_BYTES;
            while let Some(frame) = body.frame().await {
                let length = frame.ok()?.data_ref().map_or(0, |bytes| bytes.len() as u64);
                left = left.checked_sub(length)?;
            }
            Some(())
        };
        tokio::time::timeout(READ_MAX, read).await.is_ok_and(|read| read.is_some())
    }
}

impl RequestBody {
    /// Waits for the client. Fails if it has no login, and takes too long or makes too many requests wait.
    fn poll_wait(&mut self, context: &mut Context<'_>) -> Poll<BodyError> {
        if let BodyWait::NotYet = self.wait {
            self.wait = match self.account.wait_for_stranger() {
                None => BodyWait::OfUser,
                Some(true) => BodyWait::OfStranger(Box::pin(tokio::time::sleep(STRANGER_MAX))),
                Some(false) => return Poll::Ready("too many requests from this address".into()),
            };
        }
        let BodyWait::OfStranger(end) = &mut self.wait else { return Poll::Pending };
        end.as_mut().poll(context).map(|()| "the request took too long".into())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.is_requested = true;
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let Poll::Ready(frame) = Pin::new(body).poll_frame(context) else {
            return self.poll_wait(context).map(|error| Some(Err(error)));
        };
        if !matches!(frame, Some(Ok(_))) {
            self.body = None;
            if let BodyWait::OfStranger(_) = self.wait {
                self.account.end_wait();
            }
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let (Some(body), Some(unread)) = (self.body.take(), &self.unread)
            && !body.is_end_stream()
        {
            *unread.0.lock() = Some(Rest { body, is_requested: self.is_requested });
        }
    }
}
