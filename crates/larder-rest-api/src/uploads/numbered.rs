//! Receives the numbered upload parts that Nextcloud clients send. `larder-server` handles their
//! requests and joins the parts at the end. A part only counts once it has been received in full.

use super::hashing::HashedPart;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use larder_api_common::{Api, Incoming};
use larder_core::{Error, Result};
use larder_http::{BODY_WRITER_BYTES, BodyWriter};
use larder_services::{Caller, UploadStatus};

/// Stores one part of an upload started by [`larder_services::Uploads::start_numbered`]. Must be
/// polled on a tokio runtime.
///
/// # Errors
/// `Invalid` if the body is cut off, and errors from
/// [`larder_services::Uploads::begin_numbered_part`] and [`larder_services::PartWriter`].
///
/// # Cancel safety
/// If the future is dropped before the end of the body, nothing is stored.
pub fn receive_part(
    api: &Api,
    caller: Caller,
    part: IncomingPart,
) -> BoxFuture<'_, Result<UploadStatus>> {
    let IncomingPart {
        upload_id,
        number,
        mut body,
    } = part;

    // Boxed, so that the compiler generates the code of the future in this crate.
    Box::pin(async move {
        let queue = api.queue(&caller);
        let _reservation = queue.reserve(BODY_WRITER_BYTES).await?;
        let services = api.services().clone();
        let size_bytes = http_body::Body::size_hint(&body).lower();
        let part = queue
            .call_checked(move || {
                services
                    .uploads()
                    .begin_numbered_part(&caller, &upload_id, number, size_bytes)
            })
            .await?;

        // There is no expected hash for a numbered part, so no hash function is needed.
        let mut writer = BodyWriter::new(&queue, HashedPart::new(part, &[]));
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Error::invalid(format!("request body: {error}")))?;
            if let Ok(bytes) = frame.into_data() {
                writer.push(bytes).await?;
            }
        }
        let received = writer.finish().await?;

        let store = move || {
            let part = received.into_sink()?.verify(None);
            part.ok_or_else(|| Error::internal("a part without an expected hash cannot mismatch"))?
                .store()
        };
        queue.call_checked(store).await
    })
}

/// An incoming part of an upload.
pub struct IncomingPart {
    /// The ID of the upload.
    pub upload_id: String,
    /// The part's number.
    pub number: u64,
    /// The part's content.
    pub body: Incoming,
}
