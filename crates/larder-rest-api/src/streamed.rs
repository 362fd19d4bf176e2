//! Calls whose handler streams the request body and builds the entire response itself.

use crate::append_locks::AppendLocks;
use crate::call::ApiCall;
use http::{HeaderMap, Method, Response, request};
use larder_api_common::{Body, Failure, Incoming};
use larder_http::{Reservation, UserQueue};
use std::pin::Pin;
use std::sync::Arc;

/// The future returned by a streaming handler.
pub(crate) type PendingResponse =
    Pin<Box<dyn Future<Output = Result<Response<Body>, Failure>> + Send>>;

/// An authorized call whose body has not been read yet.
pub(crate) struct StreamedCall {
    /// The call, without its body.
    pub(crate) call: Arc<ApiCall>,
    pub(crate) method: Method,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Incoming,
    /// The calling user's queue for blocking work.
    pub(crate) queue: UserQueue,
    /// The requests that are currently appending to uploads.
    pub(crate) append_locks: Arc<AppendLocks>,
    /// Memory reserved for data that has been received but not yet stored.
    pub(crate) _reservation: Option<Reservation>,
}

/// Returns the content that identifies a call for idempotency before its body has arrived: the
/// query and the `Upload-*` headers.
pub(crate) fn idempotency_content(head: &request::Parts) -> Vec<u8> {
    let upload_headers = head
        .headers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with("upload-"));
    let mut lines: Vec<Vec<u8>> = upload_headers
        .map(|(name, value)| [name.as_str().as_bytes(), b":", value.as_bytes()].concat())
        .collect();
    // A retry may send the headers in a different order.
    lines.sort_unstable();
    lines.push(head.uri.query().unwrap_or_default().as_bytes().to_vec());
    lines.join(&b'\n')
}
