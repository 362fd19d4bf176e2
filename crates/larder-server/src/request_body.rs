//! Reads request bodies, and drains whatever a service leaves unread.
//!
//! An anonymous client can make the server wait for a body, but cannot crowd out other clients that
//! way. The connection counts as idle, and the wait is limited to a few seconds.
//!
//! Many clients send the whole body before they read the response, even when an upload is rejected.
//! Closing the connection with unread data would reset it, and the response would be lost. See
//! RFC 9112 § 9.3 and § 9.6.

use super::connection_account::{AnonymousWait, ConnectionAccount};
use http::{HeaderMap, Request, header};
use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use larder_api_common::BodyError;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Sleep;

/// The maximum number of bytes to drain in order to keep a connection reusable.
const MAX_DRAIN_BYTES: u64 = 256 << 10;
/// The timeout for draining a body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for an anonymous client's body, which is a form of a few KiB at most.
const ANONYMOUS_BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// A request body. If it is dropped before the end, the remainder is handed to [`UnreadBody`].
pub(crate) struct RequestBody {
    /// `None` once the body has ended or failed.
    body: Option<Incoming>,
    /// False while the client is waiting for 100 Continue, which is sent when the body is first
    /// polled.
    is_client_sending: bool,
    /// `None` for a request without a body.
    unread: Option<UnreadBody>,
    account: Arc<ConnectionAccount>,
    wait: BodyWait,
}

/// Whether the server has had to wait for the body, and for whom.
enum BodyWait {
    /// The server has not had to wait so far.
    NotYet,
    /// Waiting for an authenticated user or a share link visitor.
    Authenticated,
    /// Waiting for an anonymous client, until this deadline.
    Anonymous(Pin<Box<Sleep>>),
}

/// Receives the rest of a request's body that a service does not read.
#[derive(Clone, Default)]
pub(crate) struct UnreadBody(Arc<Mutex<Option<Remainder>>>);

/// The unread rest of a request's body.
pub(crate) struct Remainder {
    body: Incoming,
    /// True if the client will send the remainder without waiting for 100 Continue.
    is_client_sending: bool,
}

/// Wraps a request's body so that any unread remainder can be drained once the response is ready.
/// The second value is `None` if the request has no body.
pub(crate) fn wrap(
    request: Request<Incoming>,
    account: &Arc<ConnectionAccount>,
) -> (Request<RequestBody>, Option<UnreadBody>) {
    let has_body = !request.body().is_end_stream();
    let unread = has_body.then(UnreadBody::default);
    let is_client_sending = !has_body || !expects_continue(request.headers());
    let wrap_body = |body| RequestBody {
        body: Some(body),
        is_client_sending,
        unread: unread.clone(),
        account: account.clone(),
        wait: BodyWait::NotYet,
    };
    (request.map(wrap_body), unread)
}

/// Returns true if the client waits for 100 Continue before it sends the body. Source: RFC 9110
/// § 10.1.1.
fn expects_continue(headers: &HeaderMap) -> bool {
    headers
        .get(header::EXPECT)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

impl UnreadBody {
    /// Takes the unread remainder of the body. Returns `None` if the body was read to its end.
    pub(crate) fn take_remainder(&self) -> Option<Remainder> {
        self.0.lock().take()
    }
}

impl Remainder {
    /// Drains the remainder. Returns false if the connection must be closed after the response,
    /// because the remainder is too long, too slow, or will never be sent.
    pub(crate) async fn drain(self) -> bool {
        let Self {
            mut body,
            is_client_sending,
        } = self;
        if !is_client_sending || body.size_hint().lower() > MAX_DRAIN_BYTES {
            return false;
        }
        let read = async {
            let mut remaining = MAX_DRAIN_BYTES;
            while let Some(frame) = body.frame().await {
                let length = frame.ok()?.data_ref().map_or(0, |bytes| bytes.len() as u64);
                remaining = remaining.checked_sub(length)?;
            }
            Some(())
        };
        tokio::time::timeout(DRAIN_TIMEOUT, read)
            .await
            .is_ok_and(|read| read.is_some())
    }
}

impl RequestBody {
    /// Called while the body has no data ready. Resolves to an error if an anonymous client takes
    /// too long or has too many requests waiting, and otherwise stays pending.
    fn poll_wait(&mut self, context: &mut Context<'_>) -> Poll<BodyError> {
        if let BodyWait::NotYet = self.wait {
            self.wait = match self.account.begin_anonymous_wait() {
                AnonymousWait::NotAnonymous => BodyWait::Authenticated,
                AnonymousWait::Started => {
                    BodyWait::Anonymous(Box::pin(tokio::time::sleep(ANONYMOUS_BODY_TIMEOUT)))
                }
                AnonymousWait::TooManyRequests => {
                    return Poll::Ready("too many requests from this address".into());
                }
            };
        }
        let BodyWait::Anonymous(deadline) = &mut self.wait else {
            return Poll::Pending;
        };
        deadline
            .as_mut()
            .poll(context)
            .map(|()| "the request took too long".into())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.is_client_sending = true;
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let Poll::Ready(frame) = Pin::new(body).poll_frame(context) else {
            return self.poll_wait(context).map(|error| Some(Err(error)));
        };
        let has_ended = matches!(frame, None | Some(Err(_)));
        if has_ended {
            self.body = None;
            if let BodyWait::Anonymous(_) = self.wait {
                self.account.end_anonymous_wait();
            }
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let (Some(body), Some(unread)) = (self.body.take(), &self.unread)
            && !body.is_end_stream()
        {
            *unread.0.lock() = Some(Remainder {
                body,
                is_client_sending: self.is_client_sending,
            });
        }
    }
}
