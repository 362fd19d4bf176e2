//! Accepts uploads into a shared folder without revealing its contents. An upload never overwrites
//! an existing file.

use super::{ShareService, SharedNode, redact_secret};
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::put::{self, FILE_MODE};
use crate::path::ParsedUrl;
use crate::request_line::RequestLine;
use crate::{BodyError, Incoming};
use bytes::Bytes;
use http::{Response, StatusCode, request};
use http_body_util::BodyExt;
use larder_core::{Error, Name, NodeId, Result};
use larder_drive::{Actor, FinalizedUpload, WriteTarget};
use larder_http::{BODY_WRITER_BYTES, Reservation};
use std::pin::Pin;
use std::sync::Arc;

/// The response to a rejected request.
type Rejection = Box<Response<Body>>;

/// A blocking callback that publishes a file uploaded through a share link. It returns the final
/// name, which differs from the target's if that name is taken.
pub type FilePublisher =
    Arc<dyn Fn(FinalizedUpload, &Actor, WriteTarget) -> Result<Name> + Send + Sync>;

/// A callback that counts received bytes before they are stored. It returns false to reject the
/// file, and must not block.
pub type UploadMeter = Box<dyn Fn(u64) -> bool + Send + Sync>;

/// A shared folder, opened for one request that uploads files to it.
pub struct DropFolder {
    call: Arc<DavCall>,
    folder: NodeId,
    publisher: FilePublisher,
    meter: UploadMeter,
    /// The size at which a file is rejected early, in bytes. The publisher enforces the link's
    /// total.
    max_file_bytes: u64,
    /// Memory for bytes that have arrived and are not stored yet.
    _reservation: Reservation,
}

impl ShareService {
    /// Prepares to upload files to a shared folder for the request `head`. Waits for enough memory
    /// to receive one file at a time.
    ///
    /// # Errors
    /// Returns the error response if the request is invalid or the server has no free memory.
    pub async fn drop_folder(
        &self,
        head: request::Parts,
        shared: SharedNode,
        publisher: FilePublisher,
        meter: UploadMeter,
    ) -> Result<DropFolder, Rejection> {
        let request_line = RequestLine::new(head.method.clone(), redact_secret(&head.uri, &shared));
        let prepare = async {
            let folder = shared.node.id;
            let max_file_bytes = shared.upload_bytes_left;
            let call = self.call(head, shared)?;
            let reservation = call.queue.reserve(BODY_WRITER_BYTES).await?;
            Ok::<_, Failure>(DropFolder {
                call,
                folder,
                publisher,
                meter,
                max_file_bytes,
                _reservation: reservation,
            })
        };
        prepare
            .await
            .map_err(|failure| rejection(failure, &request_line))
    }
}

impl DropFolder {
    /// Returns the file name in the URL, or `None` if the URL does not name a file directly inside
    /// the folder.
    pub fn name(&self) -> Option<&Name> {
        match &self.call.url {
            ParsedUrl::InProject {
                path,
                has_trailing_slash: false,
                ..
            } => match path.names() {
                [name] => Some(name),
                _ => None,
            },
            _ => None,
        }
    }

    /// Stores `body` as a new file and returns its name. The [`FilePublisher`] may change the name.
    ///
    /// # Errors
    /// Returns the error response: 400 if the body is truncated, 413 if it is too large, 507 if
    /// there is no space for it, or an error from the [`FilePublisher`].
    ///
    /// # Cancel safety
    /// Nothing is stored if the future is dropped before the end of the body.
    pub fn add<B>(
        &self,
        name: Name,
        body: B,
    ) -> impl Future<Output = Result<Name, Rejection>> + Send
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        self.store(name, body.map_err(Into::into).boxed_unsync())
    }

    /// Implements `add`. The future is boxed, so that its code is generated in this crate rather
    /// than in every caller.
    fn store(
        &self,
        name: Name,
        body: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Name, Rejection>> + Send + '_>> {
        Box::pin(async move {
            let added = self.receive(name, body).await;
            added.map_err(|failure| rejection(for_visitors(failure), &self.call.request_line()))
        })
    }

    async fn receive(&self, name: Name, body: Incoming) -> Result<Name, Failure> {
        let received = put::receive_new(&self.call, body, self.max_file_bytes, &self.meter).await?;
        let call = self.call.clone();
        let parent = self.folder;
        let publisher = self.publisher.clone();
        let publish = move || {
            let content = received.into_sink()?.finalize()?;
            let target = WriteTarget {
                parent,
                name,
                expect: Vec::new(),
                mtime: None,
                mode: FILE_MODE,
            };
            publisher(content, &call.actor(), target)
        };
        Ok(self.call.queue.call_checked::<_, Error>(publish).await?)
    }
}

/// Rewords errors about size. Visitors must not see the project's quota and usage.
fn for_visitors(failure: Failure) -> Failure {
    match failure.status() {
        StatusCode::INSUFFICIENT_STORAGE => {
            failure.with_message("there is not enough space for this file")
        }
        StatusCode::PAYLOAD_TOO_LARGE => failure.with_message(
            "this file exceeds the link's upload limit: ask the sender for a new link",
        ),
        _ => failure,
    }
}

fn rejection(failure: Failure, request_line: &RequestLine) -> Rejection {
    let mut response = failure.into_response(request_line);
    larder_http::pages::harden_file(response.headers_mut());
    Box::new(response)
}
