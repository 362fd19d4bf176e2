//! The paths that a restore or an undo had to skip.

use larder_core::{DrivePath, Error, ErrorCode, ErrorKind, Result};

/// Maximum number of paths in a report. Further paths are only counted.
pub(super) const MAX_LISTED: usize = 1_000;

/// A path that was skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The path.
    pub path: DrivePath,
    /// The reason, for programs.
    pub code: ErrorCode,
    /// The reason, for people.
    pub message: String,
}

/// The paths that an operation on many files skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems {
    /// The first 1,000 problems.
    pub listed: Vec<Problem>,
    /// The number of all problems.
    pub count: u64,
}

impl Problems {
    /// Adds `error` as the problem of `path`.
    ///
    /// # Errors
    /// Returns `error` if it would affect all other paths too, as a full disk does.
    pub(super) fn add(&mut self, path: DrivePath, error: Error) -> Result<()> {
        if !affects_one_path(&error) {
            return Err(error);
        }
        self.push(Problem {
            path,
            code: error.code(),
            message: error.message().to_owned(),
        });
        Ok(())
    }

    /// Adds all of `other`.
    pub(super) fn append(&mut self, other: Problems) {
        // `push` counts the listed problems.
        let unlisted_count = other.count - other.listed.len() as u64;
        self.count += unlisted_count;
        for problem in other.listed {
            self.push(problem);
        }
    }

    fn push(&mut self, problem: Problem) {
        self.count += 1;
        if self.listed.len() < MAX_LISTED {
            self.listed.push(problem);
        }
    }
}

/// Returns true if other paths can still be restored after this error.
pub(super) fn affects_one_path(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound
            | ErrorKind::Exists
            | ErrorKind::Locked
            | ErrorKind::Conflict
            | ErrorKind::Denied
            | ErrorKind::Invalid
            | ErrorKind::NameTooLong
    )
}

/// Returns the error for a version that cannot be restored because it was permanently deleted.
pub(super) fn tombstone_error(is_thinned: bool) -> Error {
    if is_thinned {
        Error::not_found("the version of that time was thinned out to save disk space")
            .with_hint("choose a full hour or a date, or a version from `larder versions`")
    } else {
        Error::not_found("the earlier version was deleted permanently")
    }
}
