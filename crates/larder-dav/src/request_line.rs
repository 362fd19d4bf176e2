//! The method and the URL of a request, for the log.

use http::{Method, Uri, request};

/// The method and the URL of a request. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RequestLine {
    pub method: Method,
    uri: Uri,
}

impl RequestLine {
    pub(crate) fn new(method: Method, uri: Uri) -> Self {
        Self { method, uri }
    }

    pub(crate) fn from_request(head: &request::Parts) -> Self {
        Self::new(head.method.clone(), head.uri.clone())
    }

    /// Returns the path, without the query.
    pub(crate) fn path(&self) -> &str {
        self.uri.path()
    }
}
