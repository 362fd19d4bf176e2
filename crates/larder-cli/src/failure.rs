//! Reports how a command failed: a message and advice on standard error, or one line of JSON with the fields
//! of the device API, and an exit code for the kind of error.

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
    (1, "The command failed, `doctor` found a problem, or `status` a dead mount."),
    (2, "Wrong arguments or configuration."),
    (EX_TEMPFAIL, "The command failed for now: try again later."),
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

/// Prints the error, with advice if there is any, and returns the exit code.
pub fn report(error: &Error, as_json: bool) -> ExitCode {
    let text = if as_json { format!("{}\n", value(error)) } else { text(error) };
    // Without standard error, the exit code still shows that the command failed.
    let _ = std::io::stderr().write_all(text.as_bytes());
    ExitCode::from(exit_code(error.kind()))
}

fn text(error: &Error) -> String {
    let what = error.to_string();
    let hint = error.hint().filter(|hint| !what.contains(hint));
    let hint = hint.map_or_else(String::new, |hint| format!("hint: {}\n", escape::lines(hint)));
    format!("larder: {}\n{hint}", escape::lines(&what))
}

/// Returns the fields `kind`, `what` and, if there is advice, `hint`. Source:
/// crates/larder-protocol/PROTOCOL.md.
fn value(error: &Error) -> Value {
    let mut value = json!({ "kind": error.kind().as_str(), "what": error.to_string() });
    if let Some(hint) = error.hint() {
        value["hint"] = hint.into();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_printed_with_its_advice() {
        let error = Error::conflict("port \x1b4918 is in use").advise("choose another one");
        assert_eq!(text(&error), "larder: port \\x1b4918 is in use\nhint: choose another one\n");
        let fields =
            json!({ "kind": "conflict", "what": "port \x1b4918 is in use", "hint": "choose another one" });
        assert_eq!(value(&error), fields);
        let plain = Error::not_found("/x does not exist");
        assert_eq!(text(&plain), "larder: /x does not exist\n");
        assert_eq!(value(&plain), json!({ "kind": "not-found", "what": "/x does not exist" }));
    }
}
