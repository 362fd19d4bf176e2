//! Reads the files of a form while it arrives. The content of each of them is a body of its own, and so is
//! stored like one.

use crate::request_body::RequestBody;
use hyper::body::{Body, Bytes, Frame};
use larder_core::{Error, Result};
use larder_rest::{FormEvent, Multipart};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// A form that is arriving.
pub(crate) struct Form(Arc<Mutex<ArrivingForm>>);

/// The content of the present file. It has to be read, or dropped, before the next one.
pub(crate) struct FileContent(Arc<Mutex<ArrivingForm>>);

/// A form whose parts are read while they arrive.
struct ArrivingForm {
    body: RequestBody,
    form: Multipart,
    /// True if the next part has begun.
    is_at_part: bool,
}

impl Form {
    /// Prepares to read a body with this Content-Type.
    ///
    /// # Errors
    /// `Invalid` if that is not a form.
    pub(crate) fn new(content_type: &str, body: RequestBody) -> Result<Self> {
        let form = Multipart::new(content_type)?;
        Ok(Self(Arc::new(Mutex::new(ArrivingForm { body, form, is_at_part: false }))))
    }

    /// Returns the name of the next file, or `None` at the end. It is empty if no file was chosen.
    ///
    /// # Errors
    /// `Invalid` for a damaged form, and if the connection breaks.
    pub(crate) async fn next_file(&self) -> Result<Option<String>> {
        poll_fn(|context| self.0.lock().poll_file(context)).await
    }

    /// Returns the content of the file whose name was returned last.
    pub(crate) fn content(&self) -> FileContent {
        FileContent(self.0.clone())
    }
}

impl ArrivingForm {
    /// Skips the rest of the present part, and parts without a file.
    fn poll_file(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<String>>> {
        loop {
            if std::mem::take(&mut self.is_at_part)
                && let Some(name) = self.form.file_name()
            {
                return Poll::Ready(Ok(Some(name.to_owned())));
            }
            match ready!(self.poll_event(context))? {
                Some(FormEvent::Part(_)) => self.is_at_part = true,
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
                        self.form.add(bytes);
                    }
                }
                Some(Err(error)) => {
                    return Poll::Ready(Err(Error::invalid("the form did not arrive").with_source(error)));
                }
                None if self.form.is_complete() => return Poll::Ready(Ok(None)),
                None => return Poll::Ready(Err(Error::invalid("the form ends within a part"))),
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
        let mut arriving = self.0.lock();
        if arriving.is_at_part {
            return Poll::Ready(None);
        }
        Poll::Ready(match ready!(arriving.poll_event(context)) {
            Ok(Some(FormEvent::Bytes(bytes))) => Some(Ok(Frame::data(bytes))),
            Ok(Some(FormEvent::Part(_))) => {
                arriving.is_at_part = true;
                None
            }
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        })
    }
}
