//! Receives files into a shared folder whose content stays hidden. No file replaces another one.

use super::{ShareService, SharedNode, logged};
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
use larder_drive::{Actor, SealedUpload, WriteTarget};
use larder_gate::{INTAKE_BYTES, Reservation};
use std::pin::Pin;
use std::sync::Arc;

/// The response to a request that was refused.
type Refusal = Box<Response<Body>>;

/// Publishes a file that has come by a link, and returns its name, which is another one if that of the target
/// is taken. Blocks.
pub type FilePublisher = Arc<dyn Fn(SealedUpload, &Actor, WriteTarget) -> Result<Name> + Send + Sync>;

/// A shared folder, for one request that adds files to it.
pub struct DropFolder {
    call: Arc<DavCall>,
    folder: NodeId,
    publisher: FilePublisher,
    /// Memory for bytes that have arrived and are not stored yet.
    _room: Reservation,
}

impl ShareService {
    /// Prepares to add files to a shared folder, for a request with this head. Waits for the memory that one
    /// file at a time needs.
    ///
    /// # Errors
    /// The response to an invalid request, or from a server without free memory.
    pub async fn drop_folder(
        &self,
        head: request::Parts,
        shared: SharedNode,
        publisher: FilePublisher,
    ) -> Result<DropFolder, Refusal> {
        let line = RequestLine::new(head.method.clone(), logged(&head.uri, &shared));
        let prepare = async {
            let folder = shared.node.id;
            let call = self.call(head, shared)?;
            let room = call.lane.room(INTAKE_BYTES).await?;
            Ok::<_, Failure>(DropFolder { call, folder, publisher, _room: room })
        };
        prepare.await.map_err(|failure| refusal(failure, &line))
    }
}

impl DropFolder {
    /// Returns the name in the URL, or `None` if that does not name a file of the folder.
    pub fn name(&self) -> Option<&Name> {
        match &self.call.place {
            ParsedUrl::In { path, slash: false, .. } => match path.names() {
                [name] => Some(name),
                _ => None,
            },
            _ => None,
        }
    }

    /// Stores `body` as a new file. Returns its name, which is another one if `name` is taken, or begins with
    /// a dot.
    ///
    /// # Errors
    /// The response: 400 for a body that ends early, 413 for one that is too long, 507 without space for it;
    /// errors of the [`FilePublisher`].
    ///
    /// # Cancel safety
    /// Dropping the future before the end of the body stores nothing.
    pub fn add<B>(&self, name: Name, body: B) -> impl Future<Output = Result<Name, Refusal>> + Send
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        self.store(name, body.map_err(Into::into).boxed_unsync())
    }

    /// Boxed, so that the compiler generates the code of the future in this crate.
    fn store(
        &self,
        name: Name,
        body: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Name, Refusal>> + Send + '_>> {
        Box::pin(async move {
            let added = self.receive(plain(name), body).await;
            added.map_err(|failure| refusal(without_sizes(failure), &self.call.line()))
        })
    }

    async fn receive(&self, name: Name, body: Incoming) -> Result<Name, Failure> {
        let arrived = put::receive_new(&self.call, body).await?;
        let call = self.call.clone();
        let parent = self.folder;
        let publisher = self.publisher.clone();
        let publish = move || {
            let content = arrived.written()?.seal()?;
            let target = WriteTarget { parent, name, expect: Vec::new(), mtime: None, mode: FILE_MODE };
            publisher(content, &call.actor(), target)
        };
        Ok(self.call.lane.change::<_, Error>(publish).await?)
    }
}

/// Returns `name` without a dot at its beginning. Such files are hidden, and programs read their settings
/// from some of them, which must not come from strangers.
fn plain(name: Name) -> Name {
    match name.as_bytes() {
        [b'.', rest @ ..] => Name::new([b"_", rest].concat()).unwrap_or(name),
        _ => name,
    }
}

/// Removes how much the project may have, and has: strangers see nothing of it.
fn without_sizes(failure: Failure) -> Failure {
    if failure.status() == StatusCode::INSUFFICIENT_STORAGE {
        failure.say("there is no room for this file")
    } else {
        failure
    }
}

fn refusal(failure: Failure, line: &RequestLine) -> Refusal {
    let mut response = failure.into_response(line);
    larder_pages::guard(response.headers_mut());
    Box::new(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_cannot_send_settings_of_programs() {
        let names = [(".larderignore", "_larderignore"), ("...", "_.."), ("a.txt", "a.txt")];
        for (sent, stored) in names {
            assert_eq!(plain(Name::new(sent).expect("the name is valid")).as_bytes(), stored.as_bytes());
        }
    }
}
