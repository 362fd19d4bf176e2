//! Converts drive errors to errno values.
//!
//! Never return ENOSYS for an operation that is supported on other files, because the kernel then
//! stops sending that operation for the whole connection.

use fuser::Errno;
use larder_core::{Error, ErrorKind};
use std::fmt;

/// The result of a request.
pub(crate) type FuseResult<T> = Result<T, Failure>;

/// Why a request failed: the errno for the kernel, and the error for the log.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) errno: Errno,
    cause: Option<Error>,
}

impl Failure {
    /// Returns true for errors that need an operator's attention and have not been logged yet.
    pub(crate) fn is_fault(&self) -> bool {
        let is_logged = self.cause.as_ref().is_some_and(Error::is_logged);
        !is_logged && (self.errno == Errno::EIO || self.errno == Errno::ETIMEDOUT)
    }
}

impl From<Errno> for Failure {
    fn from(errno: Errno) -> Self {
        Self { errno, cause: None }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self {
            errno: from_error(&error),
            cause: Some(error),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Some(error) => write!(f, "{error}"),
            None => write!(
                f,
                "{}",
                std::io::Error::from_raw_os_error(self.errno.into())
            ),
        }
    }
}

/// Converts an extended attribute error, mapping a missing attribute to ENODATA.
pub(crate) fn from_xattr_error(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::NotFound => Errno::ENODATA.into(),
        _ => error.into(),
    }
}

/// Converts an lseek(2) error. `Invalid` can only mean that there is no data at or after the offset
/// (ENXIO), because the kernel has checked the other arguments.
pub(crate) fn from_seek_error(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::Invalid => Errno::ENXIO.into(),
        _ => error.into(),
    }
}

/// Converts an error of read(2). If the content cannot be found anywhere, returns EIO instead of
/// ENOENT, because the file itself exists.
pub(crate) fn from_read_error(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::NotFound => Failure {
            errno: Errno::EIO,
            cause: Some(error),
        },
        _ => error.into(),
    }
}

fn from_error(error: &Error) -> Errno {
    match error.kind() {
        ErrorKind::NotFound => Errno::ENOENT,
        ErrorKind::Exists => Errno::EEXIST,
        ErrorKind::NotADirectory => Errno::ENOTDIR,
        ErrorKind::IsADirectory => Errno::EISDIR,
        ErrorKind::NotEmpty => Errno::ENOTEMPTY,
        ErrorKind::NameTooLong => Errno::ENAMETOOLONG,
        ErrorKind::Invalid => Errno::EINVAL,
        ErrorKind::TooLarge => Errno::EFBIG,
        ErrorKind::TooManyLinks => Errno::EMLINK,
        ErrorKind::Denied => Errno::EACCES,
        ErrorKind::ReadOnly => Errno::EROFS,
        ErrorKind::Locked => Errno::EBUSY,
        ErrorKind::Conflict => Errno::ESTALE,
        ErrorKind::NoSpace => Errno::ENOSPC,
        ErrorKind::QuotaExceeded => Errno::EDQUOT,
        ErrorKind::OutOfMemory => Errno::ENOMEM,
        ErrorKind::Unavailable | ErrorKind::RateLimited => Errno::ETIMEDOUT,
        ErrorKind::Corrupt | ErrorKind::Internal => Errno::EIO,
        ErrorKind::Unsupported => Errno::EOPNOTSUPP,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_kinds_map_to_the_expected_errnos() {
        let errno_for = |kind| i32::from(from_error(&Error::new(kind, "x")));
        let expected = [
            (ErrorKind::NotFound, libc::ENOENT),
            (ErrorKind::Exists, libc::EEXIST),
            (ErrorKind::NotADirectory, libc::ENOTDIR),
            (ErrorKind::IsADirectory, libc::EISDIR),
            (ErrorKind::NotEmpty, libc::ENOTEMPTY),
            (ErrorKind::Invalid, libc::EINVAL),
            (ErrorKind::NameTooLong, libc::ENAMETOOLONG),
            (ErrorKind::TooLarge, libc::EFBIG),
            (ErrorKind::TooManyLinks, libc::EMLINK),
            (ErrorKind::Denied, libc::EACCES),
            (ErrorKind::ReadOnly, libc::EROFS),
            (ErrorKind::Locked, libc::EBUSY),
            (ErrorKind::Conflict, libc::ESTALE),
            (ErrorKind::NoSpace, libc::ENOSPC),
            (ErrorKind::QuotaExceeded, libc::EDQUOT),
            (ErrorKind::RateLimited, libc::ETIMEDOUT),
            (ErrorKind::OutOfMemory, libc::ENOMEM),
            (ErrorKind::Unavailable, libc::ETIMEDOUT),
            (ErrorKind::Corrupt, libc::EIO),
            (ErrorKind::Internal, libc::EIO),
            (ErrorKind::Unsupported, libc::EOPNOTSUPP),
        ];
        expected
            .iter()
            .for_each(|(kind, errno)| assert_eq!(errno_for(*kind), *errno, "{kind:?}"));
    }

    #[test]
    fn a_read_never_reports_that_the_name_is_missing() {
        let failure = from_read_error(Error::not_found("chunk"));
        assert!(i32::from(failure.errno) == libc::EIO && failure.is_fault());
        assert_eq!(
            i32::from(from_read_error(Error::denied("an indexer")).errno),
            libc::EACCES
        );
    }

    #[test]
    fn already_logged_error_is_not_a_fault() {
        let is_fault = |error: Error| Failure::from(error).is_fault();
        assert!(is_fault(Error::unavailable("the server is silent")));
        assert!(!is_fault(
            Error::unavailable("the server has granted no ids yet").logged()
        ));
    }

    #[test]
    fn a_long_name_is_enametoolong() {
        let long = larder_core::Name::new([b'x'; 256]).expect_err("a name has at most 255 bytes");
        assert_eq!(i32::from(from_error(&long)), libc::ENAMETOOLONG);
    }

    #[test]
    fn disk_errnos_are_passed_through() {
        for errno in [
            libc::ENOMEM,
            libc::EDQUOT,
            libc::EFBIG,
            libc::EROFS,
            libc::ENOSPC,
        ] {
            let source = std::io::Error::from_raw_os_error(errno);
            assert_eq!(i32::from(from_error(&Error::io("x", source))), errno);
        }
    }

    #[test]
    fn a_missing_attribute_is_enodata() {
        assert_eq!(
            i32::from(from_xattr_error(Error::not_found("user.x")).errno),
            libc::ENODATA
        );
    }
}
