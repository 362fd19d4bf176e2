//! Conditional updates, with optimistic locking.

use http::StatusCode;
use larder_api::Failure;
use larder_core::{Error, ErrorKind, Result};
use larder_team::{Versioned, retry};

/// Reads a record and changes it. `if_version` is the version that the client has read; without one, the
/// update is unconditional.
///
/// # Errors
/// 412 if the record has another version; errors of `read` and `change`.
pub(crate) fn change<T>(
    if_version: Option<u64>,
    read: impl Fn() -> Result<Versioned<T>>,
    change: impl Fn(&Versioned<T>) -> Result<Versioned<T>>,
) -> Result<Versioned<T>, Failure> {
    let attempt = || {
        let seen = read()?;
        if if_version.is_some_and(|version| version != seen.version.0) {
            return Ok(None);
        }
        change(&seen).map(Some)
    };
    let outdated = || Error::conflict("it was changed since you read it").advise("read it again");
    retry(attempt).map_err(refused)?.ok_or_else(|| outdated().into())
}

/// Maps the error of a change that its caller has permission for. `Denied` then refuses the change itself,
/// such as the removal of the last admin: 409.
pub(crate) fn refused(error: Error) -> Failure {
    let is_denied = error.kind() == ErrorKind::Denied;
    let failure = Failure::from(error);
    if is_denied { failure.status(StatusCode::CONFLICT) } else { failure }
}
