//! The error type shared by all crates: a kind, a message and an optional source error.
//!
//! Each frontend (FUSE, HTTP, command line) maps the kind to its own error codes. Errors must never
//! contain secrets.

use crate::{ErrorCode, ErrorParams};
use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

/// The result of an operation that can fail with [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The category of an error, which tells the caller how to react. Each frontend maps it with one
/// exhaustive `match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The file, record or resource does not exist.
    NotFound,
    /// The name is already taken. Choose another name or replace the existing item.
    Exists,
    /// The operation requires a folder.
    NotADirectory,
    /// The operation cannot be applied to a folder.
    IsADirectory,
    /// The folder must be emptied first.
    NotEmpty,
    /// The input is invalid.
    Invalid,
    /// A name or symlink target is too long.
    NameTooLong,
    /// The file would exceed the maximum size supported by the drive or its disk.
    TooLarge,
    /// The file already has the maximum number of hard links. Remove a link or copy the file.
    TooManyLinks,
    /// The caller lacks permission. Retrying will not help.
    Denied,
    /// The mount or disk is read-only and must be remounted for writing.
    ReadOnly,
    /// Another client has the file locked or open. Retry once it is released.
    Locked,
    /// The state has changed since the caller read it. Reread it and retry.
    Conflict,
    /// The disk or a fixed-size table is full.
    NoSpace,
    /// A project quota or disk quota is exhausted. Delete files or raise the quota.
    QuotaExceeded,
    /// The caller has sent too many requests. Retry after [`Error::retry_after`].
    RateLimited,
    /// Not enough memory is available. Close some files and retry.
    OutOfMemory,
    /// The resource is temporarily unreachable. Retry later.
    Unavailable,
    /// Stored data is corrupt. `larder admin scrub` finds the damage.
    Corrupt,
    /// A bug in Larder, such as a panicked task. It should be reported.
    Internal,
    /// The resource does not support this operation.
    Unsupported,
}

impl ErrorKind {
    /// All kinds.
    pub const ALL: [ErrorKind; 21] = [
        ErrorKind::NotFound,
        ErrorKind::Exists,
        ErrorKind::NotADirectory,
        ErrorKind::IsADirectory,
        ErrorKind::NotEmpty,
        ErrorKind::Invalid,
        ErrorKind::NameTooLong,
        ErrorKind::TooLarge,
        ErrorKind::TooManyLinks,
        ErrorKind::Denied,
        ErrorKind::ReadOnly,
        ErrorKind::Locked,
        ErrorKind::Conflict,
        ErrorKind::NoSpace,
        ErrorKind::QuotaExceeded,
        ErrorKind::RateLimited,
        ErrorKind::OutOfMemory,
        ErrorKind::Unavailable,
        ErrorKind::Corrupt,
        ErrorKind::Internal,
        ErrorKind::Unsupported,
    ];

    /// Returns the name of this kind, which is the same over HTTP, on the control socket and with
    /// `--json`. Source: crates/larder-device-proto/PROTOCOL.md.
    pub fn as_str(self) -> &'static str {
        match self {
            ErrorKind::NotFound => "not-found",
            ErrorKind::Exists => "exists",
            ErrorKind::NotADirectory => "not-a-directory",
            ErrorKind::IsADirectory => "is-a-directory",
            ErrorKind::NotEmpty => "not-empty",
            ErrorKind::Invalid => "invalid",
            ErrorKind::NameTooLong => "name-too-long",
            ErrorKind::TooLarge => "too-large",
            ErrorKind::TooManyLinks => "too-many-links",
            ErrorKind::Denied => "denied",
            ErrorKind::ReadOnly => "read-only",
            ErrorKind::Locked => "locked",
            ErrorKind::Conflict => "conflict",
            ErrorKind::NoSpace => "no-space",
            ErrorKind::QuotaExceeded => "quota-exceeded",
            ErrorKind::RateLimited => "rate-limited",
            ErrorKind::OutOfMemory => "out-of-memory",
            ErrorKind::Unavailable => "unavailable",
            ErrorKind::Corrupt => "corrupt",
            ErrorKind::Internal => "internal",
            ErrorKind::Unsupported => "unsupported",
        }
    }

    /// Returns the kind whose API name is `name`.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Returns the default user-facing hint for this kind.
    fn hint(self) -> Option<&'static str> {
        match self {
            ErrorKind::Corrupt => Some("run `larder admin scrub` to list every affected path"),
            ErrorKind::Internal => Some("this is a bug in Larder: please report it with the log"),
            ErrorKind::Unavailable | ErrorKind::OutOfMemory | ErrorKind::RateLimited => {
                Some("try again later")
            }
            ErrorKind::NoSpace => {
                Some("free up disk space; `larder status` shows what Larder uses")
            }
            ErrorKind::QuotaExceeded => Some("delete files, or ask for a larger quota"),
            ErrorKind::Conflict | ErrorKind::Locked => {
                Some("check what else changed or locked it, then try again")
            }
            _ => None,
        }
    }

    /// Returns true if a write was rejected because of a space, quota or file size limit.
    pub fn is_full(self) -> bool {
        matches!(
            self,
            ErrorKind::NoSpace | ErrorKind::QuotaExceeded | ErrorKind::TooLarge
        )
    }
}

impl From<ErrorKind> for ErrorCode {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::NotFound => ErrorCode::NotFound,
            ErrorKind::Exists => ErrorCode::Exists,
            ErrorKind::NotADirectory => ErrorCode::NotADirectory,
            ErrorKind::IsADirectory => ErrorCode::IsADirectory,
            ErrorKind::NotEmpty => ErrorCode::NotEmpty,
            ErrorKind::Invalid => ErrorCode::Invalid,
            ErrorKind::NameTooLong => ErrorCode::NameTooLong,
            ErrorKind::TooLarge => ErrorCode::TooLarge,
            ErrorKind::TooManyLinks => ErrorCode::TooManyLinks,
            ErrorKind::Denied => ErrorCode::Denied,
            ErrorKind::ReadOnly => ErrorCode::ReadOnly,
            ErrorKind::Locked => ErrorCode::Locked,
            ErrorKind::Conflict => ErrorCode::Conflict,
            ErrorKind::NoSpace => ErrorCode::NoSpace,
            ErrorKind::QuotaExceeded => ErrorCode::QuotaExceeded,
            ErrorKind::RateLimited => ErrorCode::RateLimited,
            ErrorKind::OutOfMemory => ErrorCode::OutOfMemory,
            ErrorKind::Unavailable => ErrorCode::Unavailable,
            ErrorKind::Corrupt => ErrorCode::Corrupt,
            ErrorKind::Internal => ErrorCode::Internal,
            ErrorKind::Unsupported => ErrorCode::Unsupported,
        }
    }
}

/// An error with a kind, a message describing what failed, and an optional source.
#[derive(Debug)]
pub struct Error {
    kind: ErrorKind,
    code: ErrorCode,
    /// Boxed because few errors have parameters, and every `Result` pays for the size of this type.
    params: Option<Box<ErrorParams>>,
    message: String,
    hint: Option<Cow<'static, str>>,
    retry_after: Option<Duration>,
    is_hosted_elsewhere: bool,
    is_held: bool,
    is_logged: bool,
    errno: Option<i32>,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl Error {
    /// Creates an error of `kind`. `message` is a short phrase, without a trailing period, that
    /// names the affected resource in terms the user knows.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            kind,
            code: kind.into(),
            params: None,
            message,
            hint: None,
            retry_after: None,
            is_hosted_elsewhere: false,
            is_held: false,
            is_logged: false,
            errno: None,
            source: None,
        }
    }

    /// Prefixes the message with `subject`, such as a file path.
    pub fn context(mut self, subject: impl fmt::Display) -> Self {
        self.message = format!("{subject}: {}", self.message);
        self
    }

    /// Replaces the default code of the kind with a more specific code.
    pub fn with_code(mut self, code: ErrorCode) -> Self {
        self.code = code;
        self
    }

    /// Sets the parameters of the code. Like the message, they are sent to clients.
    pub fn with_params(mut self, params: ErrorParams) -> Self {
        self.params = Some(Box::new(params));
        self
    }

    /// Returns the code. Branch on the code or the kind, never on the message.
    pub fn code(&self) -> ErrorCode {
        self.code
    }

    /// Returns the parameters of the code, if there are any.
    pub fn params(&self) -> Option<&ErrorParams> {
        self.params.as_deref()
    }

    /// Sets the underlying error.
    pub fn with_source(
        mut self,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Sets a hint for the user, overriding the default hint for the kind.
    pub fn with_hint(mut self, hint: impl Into<Cow<'static, str>>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Sets how long the caller should wait before it tries again.
    pub fn with_retry_after(mut self, wait: Option<Duration>) -> Self {
        self.retry_after = wait;
        self
    }

    /// Returns true if another machine did not respond in time, as opposed to refusing the
    /// connection.
    pub fn is_timeout(&self) -> bool {
        std::iter::successors(std::error::Error::source(self), |cause| cause.source())
            .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
            .any(|cause| cause.kind() == std::io::ErrorKind::TimedOut)
    }

    /// Returns how long to wait before trying again, if the server asked for a delay.
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Marks the error as concerning content hosted on another machine, so that callers do not
    /// conclude that the server itself is unavailable.
    pub fn hosted_elsewhere(mut self) -> Self {
        self.is_hosted_elsewhere = true;
        self
    }

    /// Returns true if only the requested content is unavailable, not the server.
    pub fn is_hosted_elsewhere(&self) -> bool {
        self.is_hosted_elsewhere
    }

    /// Marks the error as caused by a pause, a metered network or a time window.
    pub fn held(mut self) -> Self {
        self.is_held = true;
        self
    }

    /// Returns true if nothing is broken, but the device's settings forbid the transfer for now.
    pub fn is_held(&self) -> bool {
        self.is_held
    }

    /// Marks the error as caused by a persistent condition that has already been logged, so that
    /// callers do not log every operation that fails because of it.
    pub fn logged(mut self) -> Self {
        self.is_logged = true;
        self
    }

    /// Returns true if the cause has already been logged.
    pub fn is_logged(&self) -> bool {
        self.is_logged
    }

    /// Returns true if the error is transient, so a retry may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::RateLimited)
    }

    /// Returns true if one of Larder's own quotas is exhausted, as opposed to a disk quota of the
    /// operating system. The two are told apart by the source error, which only disk quota errors
    /// have.
    pub fn is_over_quota(&self) -> bool {
        self.kind == ErrorKind::QuotaExceeded && self.source.is_none()
    }

    /// Converts an I/O error, deriving the [`ErrorKind`] from the I/O error's kind.
    ///
    /// `# Errors` sections refer to the results as *disk errors* or *I/O errors*, or name the
    /// system call. They are `NoSpace`, `QuotaExceeded`, `TooLarge` or `ReadOnly` if the disk
    /// rejects a write, `Denied`, `OutOfMemory`, and `Unavailable` for most other failures, such as
    /// a failed read or thread spawn.
    pub fn io(message: impl Into<String>, source: std::io::Error) -> Self {
        use std::io::ErrorKind as E;
        let kind = match source.kind() {
            E::NotFound => ErrorKind::NotFound,
            E::AlreadyExists => ErrorKind::Exists,
            E::PermissionDenied => ErrorKind::Denied,
            E::ReadOnlyFilesystem => ErrorKind::ReadOnly,
            E::StorageFull => ErrorKind::NoSpace,
            E::QuotaExceeded => ErrorKind::QuotaExceeded,
            E::FileTooLarge => ErrorKind::TooLarge,
            E::OutOfMemory => ErrorKind::OutOfMemory,
            E::NotADirectory => ErrorKind::NotADirectory,
            E::IsADirectory => ErrorKind::IsADirectory,
            E::DirectoryNotEmpty => ErrorKind::NotEmpty,
            E::InvalidInput => ErrorKind::Invalid,
            E::InvalidData | E::UnexpectedEof => ErrorKind::Corrupt,
            E::Unsupported => ErrorKind::Unsupported,
            _ => ErrorKind::Unavailable,
        };
        Self {
            errno: source.raw_os_error(),
            ..Self::new(kind, message).with_source(source)
        }
    }

    /// Returns the errno, if this error was converted from a failed system call by [`Error::io`].
    pub fn errno(&self) -> Option<i32> {
        self.errno
    }

    /// Returns the kind.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the message without the underlying errors.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the hint set with [`Error::with_hint`], or else the default hint for the kind. The
    /// default is omitted if the message already suggests a command in backquotes.
    pub fn hint(&self) -> Option<&str> {
        let mentions_command = self.message.contains('`');
        match self.hint.as_deref() {
            Some(hint) => Some(hint),
            None if mentions_command => None,
            None => self.kind.hint(),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        let mut source = std::error::Error::source(self);
        while let Some(error) = source {
            // Print only the message of a nested `Error`. Its `Display` would repeat the remaining
            // sources.
            match error.downcast_ref::<Self>() {
                Some(nested) => write!(f, ": {}", nested.message)?,
                None => write!(f, ": {error}")?,
            }
            source = error.source();
        }
        Ok(())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.source.as_ref().map(|s| s.as_ref() as _)
    }
}

/// Converts an [`ErrorKind::NotFound`] error into `Ok(None)`.
///
/// # Errors
/// Any other error in `outcome`.
pub fn existing<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Ok(outcome) => Ok(Some(outcome)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

macro_rules! shorthand {
    ($($(#[$doc:meta])* $name:ident => $kind:ident;)*) => {
        impl Error {
            $(
                $(#[$doc])*
                pub fn $name(what: impl Into<String>) -> Self { Self::new(ErrorKind::$kind, what) }
            )*
        }
    };
}

shorthand! {
    /// Creates a [`ErrorKind::NotFound`] error.
    not_found => NotFound;
    /// Creates an [`ErrorKind::Exists`] error.
    exists => Exists;
    /// Creates an [`ErrorKind::Invalid`] error.
    invalid => Invalid;
    /// Creates a [`ErrorKind::Denied`] error.
    denied => Denied;
    /// Creates a [`ErrorKind::Conflict`] error.
    conflict => Conflict;
    /// Creates a [`ErrorKind::Corrupt`] error.
    corrupt => Corrupt;
    /// Creates an [`ErrorKind::Internal`] error.
    internal => Internal;
    /// Creates an [`ErrorKind::Unavailable`] error.
    unavailable => Unavailable;
    /// Creates an [`ErrorKind::Unsupported`] error.
    unsupported => Unsupported;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_a_unique_name() {
        for kind in ErrorKind::ALL {
            assert_eq!(ErrorKind::from_name(kind.as_str()), Some(kind));
        }
        assert_eq!(ErrorKind::from_name("something"), None);
    }

    #[test]
    fn default_hint_depends_on_the_kind() {
        let hint = |error: Error| error.hint().expect("the error has a hint").to_owned();
        assert!(
            hint(Error::internal("x")).contains("log")
                && !hint(Error::internal("x")).contains("scrub")
        );
        assert!(hint(Error::corrupt("x")).contains("larder admin scrub"));
        // The full disk may be a device's, where a purge frees nothing.
        assert!(!hint(Error::new(ErrorKind::NoSpace, "x")).contains("purge"));
    }

    #[test]
    fn specific_hint_overrides_the_default() {
        assert_eq!(
            Error::unavailable("x").with_hint("start it").hint(),
            Some("start it")
        );
        assert_eq!(Error::unavailable("x").hint(), Some("try again later"));
        assert_eq!(
            Error::unavailable("paused: run `larder resume`").hint(),
            None
        );
    }

    #[test]
    fn each_cause_is_printed_once() {
        let inner = Error::unavailable("host cannot be reached").with_source("no route");
        let error = Error::unavailable("nothing was changed").with_source(inner);
        assert_eq!(
            error.to_string(),
            "nothing was changed: host cannot be reached: no route"
        );
    }

    #[test]
    fn message_includes_context_and_sources() {
        let io = std::io::Error::from_raw_os_error(28);
        let error = Error::io("write segments/00000001", io);
        assert_eq!(
            (error.kind(), error.errno()),
            (ErrorKind::NoSpace, Some(28))
        );
        let error = error.context("/data");
        assert!(
            error
                .to_string()
                .starts_with("/data: write segments/00000001: No space left"),
            "{error}"
        );
    }
}
