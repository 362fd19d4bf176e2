//! Stable, machine-readable error codes. Clients branch on codes, so that messages can be reworded.
//!
//! An `ErrorKind` decides how an error is handled in general: its HTTP status, errno or exit
//! status. An [`ErrorCode`] identifies the cause. Every kind has a code of the same name, which an
//! error gets unless it is given a more specific code.
//!
//! The names are part of the API and appear in stored transfers. Add codes freely, but never rename
//! one.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! error_codes {
    ($($variant:ident = $name:literal, $description:literal;)*) => {
        /// The cause of an error, or of a transfer that did not complete.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum ErrorCode {
            $(#[doc = $description] $variant,)*
        }

        impl ErrorCode {
            /// All codes.
            pub const ALL: &[ErrorCode] = &[$(ErrorCode::$variant),*];

            /// Returns the name of this code in JSON.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(ErrorCode::$variant => $name,)*
                }
            }

            /// Returns the explanation of this code for the OpenAPI document.
            pub fn description(self) -> &'static str {
                match self {
                    $(ErrorCode::$variant => $description,)*
                }
            }
        }
    };
}

error_codes! {
    // The default code of each kind.
    NotFound = "not-found", "The file, record or resource does not exist.";
    Exists = "exists", "Another item already has this name or id.";
    NotADirectory = "not-a-directory", "The operation needs a folder.";
    IsADirectory = "is-a-directory", "The operation does not accept a folder.";
    NotEmpty = "not-empty", "The folder is not empty.";
    Invalid = "invalid", "The request is malformed, or one of its values is not allowed.";
    NameTooLong = "name-too-long", "A name or the target of a symlink is too long.";
    TooLarge = "too-large", "The file is too large. `max`, if present, is the limit in bytes.";
    TooManyLinks = "too-many-links", "The file has the maximum number of hard links.";
    Denied = "denied", "The caller does not have permission.";
    ReadOnly = "read-only", "The mount or the disk is read-only.";
    Locked = "locked", "Another client has locked the file.";
    Conflict = "conflict", "The state has changed since the caller read it.";
    NoSpace = "no-space", "The disk is full.";
    QuotaExceeded = "quota-exceeded",
        "A quota is used up. `max`, if present, is the quota in bytes.";
    RateLimited = "rate-limited",
        "The caller has sent too many requests, or too many wrong passwords.";
    OutOfMemory = "out-of-memory", "There is not enough memory at the moment.";
    Unavailable = "unavailable", "The resource is temporarily unavailable.";
    Corrupt = "corrupt", "Stored data is damaged.";
    Internal = "internal", "Larder has hit a bug.";
    Unsupported = "unsupported", "The operation is not supported.";

    // Accounts, projects and links.
    InvalidCredentials = "invalid-credentials",
        "The name, password, one-time code or token is missing or wrong.";
    SecondFactorRequired = "second-factor-required",
        "The password is correct, but the user must also send a one-time code.";
    EnrollmentRequired = "enrollment-required",
        "The server requires a second factor, and the user has to set one up first.";
    SecondFactorWrong = "second-factor-wrong",
        "The one-time code that confirms a new second factor is wrong.";
    RecentLoginRequired = "recent-login-required",
        "The session is too old for this change. Log in again.";
    CsrfTokenRequired = "csrf-token-required",
        "A change made with a session cookie needs the X-CSRF-Token header.";
    PasswordLength = "password-length",
        "A new password must be between `min` and `max` bytes long.";
    PasswordGuessable = "password-guessable",
        "A new password must be neither a common password nor the user's name.";
    NameTaken = "name-taken", "Another project is already called `name`.";
    MovedToProject = "moved-to-project",
        "The file or folder has moved to another project. `name`, if present, is the new address: PROJECT/PATH.";
    MovedFromProject = "moved-from-project",
        "The file or folder was moved here from another project. Moving it back takes that change back.";
    RoleRequired = "role-required", "The caller's role in the project does not allow this.";
    UserNotFound = "user-not-found", "No user has this name.";
    AlreadyMember = "already-member", "The user is already a member of the project.";
    LastOwner = "last-owner", "The change would leave a project without an owner.";
    LinkExpired = "link-expired",
        "The link has expired, has been used or revoked, or never existed.";
    LinkFull = "link-full", "The upload link has already received its limit of `max` files.";
    LinkTrafficLimit = "link-traffic-limit", "The link has used up its budget for offloaded files.";
    UploadsWouldBeReadable = "uploads-would-be-readable",
        "The link would show what guests have added to the folder `name` through an upload-only link. Ask the user, and repeat the request with `reveal_uploads`.";

    // Devices and the change feed.
    DeviceTooOld = "device-too-old",
        "The device runs a release of Larder that the server no longer supports.";
    ServerRestored = "server-restored",
        "The server was restored from a backup that is older than the cursor.";

    // Rooms and transfers.
    RoomNotFound = "room-not-found", "No open room has this code.";
    PartDamaged = "part-damaged", "A part of a room transfer arrived damaged.";
    NoActivity = "no-activity", "The room transfer stalled. Repeating the offer resumes it.";
    SenderLeft = "sender-left", "The sender has left the room.";
    ReceiverLeft = "receiver-left", "The receiver has left the room.";
    RoomClosed = "room-closed", "The room was closed, or has expired.";
    TransferRejected = "transfer-rejected", "The receiver declined the offer.";
    TransferCancelled = "transfer-cancelled", "A user stopped the transfer.";
    TransferExpired = "transfer-expired",
        "The transfer was not accepted, resumed or finished in time.";
    TransferFailed = "transfer-failed",
        "The sender or the receiver gave up, for example because a disk is full.";
    SourceFailed = "source-failed", "No source could send the correct content.";
    SourceUnreachable = "source-unreachable",
        "No device that has the file could be reached in time.";

    // Commands.
    UnknownCommand = "unknown-command",
        "Command line only: the running process is a different version.";
    Interrupted = "interrupted", "Command line only: a signal stopped the command.";
    Unsent = "unsent", "Command line only: changes to the path have not reached the server yet.";
    IgnoredWouldBeReadable = "ignored-would-be-readable",
        "Command line only: the link would show items that this machine does not sync. Ask the user, and repeat the command with `--reveal-ignored`.";
}

impl ErrorCode {
    /// Returns the code called `name`, or `None` if this release does not know it.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.as_str() == name)
    }

    /// Deserializes an optional code, for `#[serde(deserialize_with)]`. A code from a later release
    /// becomes `None`, so that the rest of the message or record can still be read.
    ///
    /// # Errors
    /// Fails if the value is neither a string nor null.
    pub fn deserialize_known<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Self>, D::Error> {
        let name = Option::<String>::deserialize(deserializer)?;
        Ok(name.as_deref().and_then(Self::from_name))
    }
}

impl Serialize for ErrorCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// The values that a client needs to write its own message for an error. Each [`ErrorCode`]
/// documents the parameters that it uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ErrorParams {
    /// The name that was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The lower limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<u64>,
    /// The upper limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
}

impl ErrorParams {
    /// Returns the parameters of an error about a name.
    pub fn name(name: impl Into<String>) -> Self {
        Self {
            name: Some(name.into()),
            ..Self::default()
        }
    }

    /// Returns the parameters of an error about an upper limit.
    pub fn max(max: u64) -> Self {
        Self {
            max: Some(max),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Error, ErrorKind};

    #[test]
    fn every_code_has_a_unique_name() {
        for &code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_name(code.as_str()), Some(code));
        }
        assert_eq!(ErrorCode::from_name("of-a-later-release"), None);
    }

    #[test]
    fn the_default_code_is_named_after_the_kind() {
        for kind in ErrorKind::ALL {
            assert_eq!(Error::new(kind, "x").code().as_str(), kind.as_str());
        }
    }

    #[test]
    fn a_specific_code_does_not_change_the_kind() {
        let error = Error::denied("x")
            .with_code(ErrorCode::LinkFull)
            .context("inbox");
        assert_eq!(
            (error.kind(), error.code()),
            (ErrorKind::Denied, ErrorCode::LinkFull)
        );
    }
}
