//! Conditional updates, with optimistic locking.

use http::StatusCode;
use larder_api_common::Failure;
use larder_core::{Error, ErrorKind, Result};
use larder_services::{Versioned, retry};

/// Reads a record and updates it. `if_version` is the version that the client last read. With
/// `None`, the update is unconditional.
///
/// # Errors
/// 412 if the record's version differs, and errors from `read` and `change`.
pub(crate) fn update_record<T>(
    if_version: Option<u64>,
    read: impl Fn() -> Result<Versioned<T>>,
    change: impl Fn(&Versioned<T>) -> Result<Versioned<T>>,
) -> Result<Versioned<T>, Failure> {
    let attempt = || {
        let current = read()?;
        if if_version.is_some_and(|version| version != current.version.0) {
            // Do not return `Conflict` yet, because `retry` would try again.
            return Ok(None);
        }
        change(&current).map(Some)
    };
    let outdated =
        || Error::conflict("it was changed since you read it").with_hint("read it again");
    retry(attempt)
        .map_err(denied_as_conflict)?
        .ok_or_else(|| outdated().into())
}

/// Converts an error from a change that the caller is authorized to make. `Denied` then means that
/// the change itself is not allowed, such as removing the last admin, so it maps to 409.
pub(crate) fn denied_as_conflict(error: Error) -> Failure {
    let is_denied = error.kind() == ErrorKind::Denied;
    let failure = Failure::from(error);
    if is_denied {
        failure.status(StatusCode::CONFLICT)
    } else {
        failure
    }
}
