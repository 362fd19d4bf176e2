//! Reports a command's failure on standard error, and maps the error kind to an exit code.
//!
//! The report is a message with an optional hint, or one line of JSON in the device API's error
//! format.

use super::escape;
use larder_core::{Error, ErrorKind};
use serde_json::{Value, json};
use std::io::Write;
use std::process::ExitCode;

/// Exit code for "try again later". Source: sysexits.h, EX_TEMPFAIL.
const EX_TEMPFAIL: u8 = 75;

/// The meaning of the exit codes, for the man pages.
pub const EXIT_CODES: [(u8, &str); 4] = [
    (0, "Success."),
    (
        1,
        "The command failed, `doctor` found a problem, or `status` found a dead mount.",
    ),
    (2, "Invalid arguments or configuration."),
    (EX_TEMPFAIL, "Temporary failure: try again later."),
];

pub fn exit_code(kind: ErrorKind) -> u8 {
    match kind {
        ErrorKind::Invalid | ErrorKind::NameTooLong => 2,
        ErrorKind::Unavailable | ErrorKind::OutOfMemory | ErrorKind::RateLimited => EX_TEMPFAIL,
        ErrorKind::NotFound
        | ErrorKind::Exists
        | ErrorKind::NotADirectory
        | ErrorKind::IsADirectory
        | ErrorKind::NotEmpty
        | ErrorKind::TooLarge
        | ErrorKind::TooManyLinks
        | ErrorKind::Denied
        | ErrorKind::ReadOnly
        | ErrorKind::Locked
        | ErrorKind::Conflict
        | ErrorKind::NoSpace
        | ErrorKind::QuotaExceeded
        | ErrorKind::Corrupt
        | ErrorKind::Internal
        | ErrorKind::Unsupported => 1,
    }
}

/// Prints the error and its hint, if any, and returns the exit code.
pub fn report(error: &Error, as_json: bool) -> ExitCode {
    let text = if as_json {
        format!("{}\n", error_json(error))
    } else {
        text(error)
    };
    // If standard error is closed, the exit code still signals the failure.
    let _ = std::io::stderr().write_all(text.as_bytes());
    ExitCode::from(exit_code(error.kind()))
}

fn text(error: &Error) -> String {
    let message = error.to_string();
    let hint = match error.hint() {
        Some(hint) if !message.contains(hint) => format!("hint: {}\n", escape::lines(hint)),
        _ => String::new(),
    };
    format!("larder: {}\n{hint}", escape::lines(&message))
}

/// Returns the fields `kind`, `code`, `message` and, if present, `hint`. See
/// crates/larder-device-proto/PROTOCOL.md.
fn error_json(error: &Error) -> Value {
    let mut error_json = json!({
        "kind": error.kind().as_str(),
        "code": error.code(),
        "message": error.to_string(),
    });
    if let Some(hint) = error.hint() {
        error_json["hint"] = hint.into();
    }
    error_json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_printed_with_its_hint() {
        let error = Error::conflict("port \x1b4918 is in use").with_hint("choose another one");
        assert_eq!(
            text(&error),
            "larder: port \\x1b4918 is in use\nhint: choose another one\n"
        );
        let fields = json!({
            "kind": "conflict",
            "code": "conflict",
            "message": "port \x1b4918 is in use",
            "hint": "choose another one",
        });
        assert_eq!(error_json(&error), fields);
        let plain = Error::not_found("/x does not exist");
        assert_eq!(text(&plain), "larder: /x does not exist\n");
        assert_eq!(
            error_json(&plain),
            json!({ "kind": "not-found", "code": "not-found", "message": "/x does not exist" })
        );
    }
}
