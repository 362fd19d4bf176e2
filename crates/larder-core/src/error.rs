//! The error type of all crates: a kind, a message and an optional source error.
//!
//! Each boundary (FUSE, HTTP, command line) maps the kind to its own error code. An error must never contain
//! secrets.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

/// The result of an operation that can fail with [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The kinds of failure. The kind says what the caller can do about it. Each boundary maps them with one
/// exhaustive `match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The file, record or resource does not exist: create it, or name another one.
    NotFound,
    /// The name is already taken: choose another name, or replace the item that has it.
    Exists,
    /// The operation needs a folder: name one.
    NotADirectory,
    /// The operation does not accept a folder: name something else.
    IsADirectory,
    /// The folder is not empty: empty it first.
    NotEmpty,
    /// The input violates a rule of the interface: correct it.
    Invalid,
    /// A name or the target of a symlink is too long: shorten it.
    NameTooLong,
    /// The file would be larger than the drive or its disk allows: write less into one file.
    TooLarge,
    /// The file already has as many names as a file can have: remove one, or copy the file.
    TooManyLinks,
    /// The caller lacks the permission: ask for it. Trying again does not help.
    Denied,
    /// The mount or the disk accepts no changes: mount it again for writing.
    ReadOnly,
    /// Another client has locked the file, or has it open: try again when it is done.
    Locked,
    /// The state changed since the caller read it: read it again, then repeat the operation.
    Conflict,
    /// The disk or a table of fixed size is full: free space.
    NoSpace,
    /// The quota of a project, or of the disk, is used up: delete files, or raise the quota.
    QuotaExceeded,
    /// The caller sent too many requests: wait for [`Error::retry_after`], then try again.
    RateLimited,
    /// There is too little memory now: close files, then try again.
    OutOfMemory,
    /// The resource cannot be reached now: try again later.
    Unavailable,
    /// The stored bytes differ from the written ones: look for damage with `larder admin scrub`.
    Corrupt,
    /// Larder itself is at fault, for example because a task panicked: report it.
    Internal,
    /// The resource does not support this operation: do without it.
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

    /// Returns the name of this kind, which is the same over HTTP, on the control socket and with `--json`.
    /// Source: crates/larder-protocol/PROTOCOL.md.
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

    /// Returns advice for the user that fits every error of this kind.
    fn hint(self) -> Option<&'static str> {
        match self {
            ErrorKind::Corrupt => Some("run `larder admin scrub` to list every affected path"),
            ErrorKind::Internal => Some("this is a bug in Larder: please report it with the log"),
            ErrorKind::Unavailable | ErrorKind::OutOfMemory | ErrorKind::RateLimited => {
                Some("try again later")
            }
            ErrorKind::NoSpace => {
                Some("free space on the disk; `larder deleted --purge` deletes for good what was deleted")
            }
            ErrorKind::QuotaExceeded => Some("delete files, or ask for a larger quota"),
            ErrorKind::Conflict | ErrorKind::Locked => {
                Some("check what else changed or locked it, then try again")
            }
            _ => None,
        }
    }

    /// Returns true if a disk accepts no more bytes, for any reason.
    pub fn is_full(self) -> bool {
        matches!(self, ErrorKind::NoSpace | ErrorKind::QuotaExceeded | ErrorKind::TooLarge)
    }
}

/// A failure: its kind, a message that names what failed, and the underlying error.
#[derive(Debug)]
pub struct Error {
    kind: ErrorKind,
    what: String,
    hint: Option<Cow<'static, str>>,
    retry_after: Option<Duration>,
    is_elsewhere: bool,
    is_logged: bool,
    errno: Option<i32>,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl Error {
    /// Creates an error of `kind`. `what` names the affected resource as the user knows it, in a short phrase
    /// without a full stop.
    pub fn new(kind: ErrorKind, what: impl Into<String>) -> Self {
        let what = what.into();
        Self {
            kind,
            what,
            hint: None,
            retry_after: None,
            is_elsewhere: false,
            is_logged: false,
            errno: None,
            source: None,
        }
    }

    /// Puts `subject` before the message: what the error is about, such as the path of a file.
    pub fn about(mut self, subject: impl fmt::Display) -> Self {
        self.what = format!("{subject}: {}", self.what);
        self
    }

    /// Sets the underlying error.
    pub fn with_source(mut self, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Sets advice for the user, in place of the general advice for the kind.
    pub fn advise(mut self, hint: impl Into<Cow<'static, str>>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Sets how long the caller should wait before it tries again.
    pub fn with_retry_after(mut self, wait: Option<Duration>) -> Self {
        self.retry_after = wait;
        self
    }

    /// Returns how long to wait before trying again, if the server asked for a delay.
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Marks an error about content that is on another machine than its server, so that callers do not take
    /// the server itself for unavailable.
    pub fn elsewhere(mut self) -> Self {
        self.is_elsewhere = true;
        self
    }

    /// Returns true if only this content is unavailable, and its server is not.
    pub fn is_elsewhere(&self) -> bool {
        self.is_elsewhere
    }

    /// Marks an error about a lasting state that the log names already, so that callers do not log each
    /// operation that fails because of it.
    pub fn logged(mut self) -> Self {
        self.is_logged = true;
        self
    }

    /// Returns true if the log names the cause already.
    pub fn is_logged(&self) -> bool {
        self.is_logged
    }

    /// Returns true if the failure may end by itself, so that a later attempt is worthwhile.
    pub fn is_passing(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::RateLimited)
    }

    /// Returns true if a quota of Larder is used up. For a quota of the disk, the error has a source.
    pub fn is_over_quota(&self) -> bool {
        self.kind == ErrorKind::QuotaExceeded && self.source.is_none()
    }

    /// Converts an operating-system error; its `ErrorKind` determines the [`ErrorKind`].
    ///
    /// `# Errors` sections call the results *errors of the disk*, or name the system call: `NoSpace`,
    /// `QuotaExceeded`, `TooLarge` or `ReadOnly` if the disk accepts no more, `Denied`, `OutOfMemory`, and
    /// `Unavailable` for most others, such as a failed read, or a thread that cannot be started.
    pub fn io(what: impl Into<String>, source: std::io::Error) -> Self {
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
        Self { errno: source.raw_os_error(), ..Self::new(kind, what).with_source(source) }
    }

    /// Returns the errno of the failed system call that [`Error::io`] has converted.
    pub fn errno(&self) -> Option<i32> {
        self.errno
    }

    /// Returns the kind.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the message without the underlying errors.
    pub fn what(&self) -> &str {
        &self.what
    }

    /// Returns advice for the user: the text from [`Error::advise`], or else the advice for the kind. The
    /// advice for the kind is left out if the message names a command in backquotes, because the command is
    /// the advice.
    pub fn hint(&self) -> Option<&str> {
        let names_command = self.what.contains('`');
        self.hint.as_deref().or_else(|| self.kind.hint().filter(|_| !names_command))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        let mut source = std::error::Error::source(self);
        while let Some(error) = source {
            // An error of this type would print its own sources, too, which follow anyway.
            match error.downcast_ref::<Self>() {
                Some(own) => write!(f, ": {}", own.what)?,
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

/// Returns `None` in place of a [`ErrorKind::NotFound`] error.
///
/// # Errors
/// All other errors of `found`.
pub fn existing<T>(found: Result<T>) -> Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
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
    /// Creates a [`ErrorKind::Exists`] error.
    exists => Exists;
    /// Creates a [`ErrorKind::Invalid`] error.
    invalid => Invalid;
    /// Creates a [`ErrorKind::Denied`] error.
    denied => Denied;
    /// Creates a [`ErrorKind::Conflict`] error.
    conflict => Conflict;
    /// Creates a [`ErrorKind::Corrupt`] error.
    corrupt => Corrupt;
    /// Creates a [`ErrorKind::Internal`] error.
    internal => Internal;
    /// Creates a [`ErrorKind::Unavailable`] error.
    unavailable => Unavailable;
    /// Creates a [`ErrorKind::Unsupported`] error.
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
    fn a_bug_asks_for_the_log_and_damage_for_a_scrub() {
        let hint = |error: Error| error.hint().expect("the error has a hint").to_owned();
        assert!(hint(Error::internal("x")).contains("log") && !hint(Error::internal("x")).contains("scrub"));
        assert!(hint(Error::corrupt("x")).contains("larder admin scrub"));
    }

    #[test]
    fn special_advice_replaces_the_general_one() {
        assert_eq!(Error::unavailable("x").advise("start it").hint(), Some("start it"));
        assert_eq!(Error::unavailable("x").hint(), Some("try again later"));
        assert_eq!(Error::unavailable("paused: run `larder resume`").hint(), None);
    }

    #[test]
    fn each_cause_is_printed_once() {
        let inner = Error::unavailable("host cannot be reached").with_source("no route");
        let error = Error::unavailable("nothing was changed").with_source(inner);
        assert_eq!(error.to_string(), "nothing was changed: host cannot be reached: no route");
    }

    #[test]
    fn message_names_the_thing_and_every_cause() {
        let io = std::io::Error::from_raw_os_error(28);
        let error = Error::io("write segments/00000001", io);
        assert_eq!((error.kind(), error.errno()), (ErrorKind::NoSpace, Some(28)));
        let error = error.about("/data");
        assert!(error.to_string().starts_with("/data: write segments/00000001: No space left"), "{error}");
    }
}
