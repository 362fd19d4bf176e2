//! Streams the files out of a multipart form. Each file's content is exposed as a separate body, so
//! it can be stored like any other upload.

use crate::request_body::RequestBody;
use hyper::body::{Body, Bytes, Frame};
use larder_core::{Error, Result};
use larder_rest_api::{FormEvent, Multipart};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// A multipart form that is being received.
pub(crate) struct MultipartForm(Arc<Mutex<FormReader>>);

/// The content of the current file. It must be read or dropped before moving on to the next file.
pub(crate) struct FileContent(Arc<Mutex<FormReader>>);

/// The parser state shared by a form and its file bodies.
struct FormReader {
    body: RequestBody,
    form: Multipart,
    /// True if the parser has reached the start of the next part, and `poll_file` has not examined
    /// that part yet.
    is_at_part_start: bool,
}

impl MultipartForm {
    /// Creates a reader for a body with the given Content-Type.
    ///
    /// # Errors
    /// `Invalid` if the content type is not a multipart form.
    pub(crate) fn new(content_type: &str, body: RequestBody) -> Result<Self> {
        let form = Multipart::new(content_type)?;
        Ok(Self(Arc::new(Mutex::new(FormReader {
            body,
            form,
            is_at_part_start: false,
        }))))
    }

    /// Returns the name of the next file, or `None` at the end. The name is empty if the user did
    /// not choose a file.
    ///
    /// # Errors
    /// `Invalid` if the form is malformed or the connection fails.
    pub(crate) async fn next_file(&self) -> Result<Option<String>> {
        poll_fn(|context| self.0.lock().poll_file(context)).await
    }

    /// Returns the content of the file whose name was returned last.
    pub(crate) fn content(&self) -> FileContent {
        FileContent(self.0.clone())
    }
}

impl FormReader {
    /// Advances to the next file, skipping the rest of the current part and any parts that are not
    /// files.
    fn poll_file(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<String>>> {
        loop {
            if self.is_at_part_start {
                self.is_at_part_start = false;
                if let Some(name) = self.form.file_name() {
                    return Poll::Ready(Ok(Some(name.to_owned())));
                }
            }
            match ready!(self.poll_event(context))? {
                Some(FormEvent::Part(_)) => self.is_at_part_start = true,
                Some(FormEvent::Bytes(_)) => {}
                None => return Poll::Ready(Ok(None)),
            }
        }
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<FormEvent>>> {
        loop {
            if let Some(event) = self.form.next()? {
                return Poll::Ready(Ok(Some(event)));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => {
                    if let Some(bytes) = frame.data_ref() {
                        self.form.feed(bytes);
                    }
                }
                Some(Err(error)) => {
                    return Poll::Ready(Err(
                        Error::invalid("failed to receive the form").with_source(error)
                    ));
                }
                None if self.form.is_complete() => return Poll::Ready(Ok(None)),
                None => {
                    return Poll::Ready(Err(Error::invalid(
                        "the form ends in the middle of a part",
                    )));
                }
            }
        }
    }
}

impl Body for FileContent {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let mut reader = self.0.lock();
        if reader.is_at_part_start {
            return Poll::Ready(None);
        }
        Poll::Ready(match ready!(reader.poll_event(context)) {
            Ok(Some(FormEvent::Bytes(bytes))) => Some(Ok(Frame::data(bytes))),
            Ok(Some(FormEvent::Part(_))) => {
                reader.is_at_part_start = true;
                None
            }
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        })
    }
}
