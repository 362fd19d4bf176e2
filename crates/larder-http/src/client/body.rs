//! The bodies of outbound requests and of their responses.

use bytes::Bytes;
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body, Incoming};
use std::fmt;

/// The body of a request. `RequestBody::new` boxes any other body.
pub type RequestBody = UnsyncBoxBody<Bytes, !>;

/// The body of a response. Its connection returns to the pool only if the body is read to its end.
pub struct ResponseBody {
    incoming: Incoming,
    /// How many more bytes the caller accepts.
    remaining_limit_bytes: u64,
}

/// Why a response body could not be read.
#[derive(Debug)]
pub enum BodyError {
    /// The body is longer than the limit.
    TooLong,
    /// The connection failed before the end of the body.
    Interrupted(hyper::Error),
}

impl ResponseBody {
    pub(super) fn new(incoming: Incoming) -> Self {
        Self {
            incoming,
            remaining_limit_bytes: u64::MAX,
        }
    }

    /// Limits the rest of the body. Callers that collect the body in memory must set a limit.
    pub fn set_limit(&mut self, max_bytes: u64) {
        self.remaining_limit_bytes = max_bytes;
    }

    /// Returns the remaining length according to `Content-Length`, or 0 without that header.
    pub fn announced_bytes(&self) -> u64 {
        self.incoming.size_hint().lower()
    }

    /// Returns the next bytes, at least one, or `None` at the end of the body.
    ///
    /// # Errors
    /// See [`BodyError`].
    pub async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        while let Some(frame) = self.incoming.frame().await {
            if let Ok(data) = frame.map_err(BodyError::Interrupted)?.into_data()
                && !data.is_empty()
            {
                let rest = self.remaining_limit_bytes.checked_sub(data.len() as u64);
                self.remaining_limit_bytes = rest.ok_or(BodyError::TooLong)?;
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Reads the whole body into memory, up to a limit of `max_bytes`.
    ///
    /// # Errors
    /// See [`BodyError`].
    pub async fn read_to_end(mut self, max_bytes: u64) -> Result<Bytes, BodyError> {
        self.set_limit(max_bytes);
        let mut bytes = Vec::new();
        while let Some(data) = self.next().await? {
            bytes.extend_from_slice(&data);
        }
        Ok(bytes.into())
    }
}

impl fmt::Display for BodyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooLong => "the response is too long",
            Self::Interrupted(_) => "the response was interrupted",
        })
    }
}

impl std::error::Error for BodyError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::TooLong => None,
            Self::Interrupted(error) => Some(error),
        }
    }
}
