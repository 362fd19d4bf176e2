//! A call whose handler reads the body while it arrives, and builds the whole answer itself.

use crate::append_locks::AppendLocks;
use crate::call::ApiCall;
use http::{HeaderMap, Method, Response, request};
use larder_api::{Body, Failure, Incoming};
use larder_gate::{Lane, Reservation};
use std::pin::Pin;
use std::sync::Arc;

/// The answer to such a call, once the handler has it.
pub(crate) type PendingAnswer = Pin<Box<dyn Future<Output = Result<Response<Body>, Failure>> + Send>>;

/// A call that its caller may make, before its body has arrived.
pub(crate) struct StreamedCall {
    /// The call without its body.
    pub(crate) call: Arc<ApiCall>,
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Incoming,
    /// The queue of the caller's user for blocking work.
    pub(crate) lane: Lane,
    /// The requests that append to uploads at the moment.
    pub(crate) append_locks: Arc<AppendLocks>,
    /// Memory for what has arrived and is not stored yet.
    pub(crate) _room: Option<Reservation>,
}

/// Returns the content that identifies a call before its body has arrived: its query, and its headers about
/// the upload.
pub(crate) fn outline(head: &request::Parts) -> Vec<u8> {
    let about = head.headers.iter().filter(|(name, _)| name.as_str().starts_with("upload-"));
    let mut lines: Vec<Vec<u8>> =
        about.map(|(name, value)| [name.as_str().as_bytes(), b":", value.as_bytes()].concat()).collect();
    // A client may send them in another order.
    lines.sort_unstable();
    lines.push(head.uri.query().unwrap_or_default().as_bytes().to_vec());
    lines.join(&b'\n')
}
