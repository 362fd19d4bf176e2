//! Prompts for passwords, without echo, and for confirmation.
//!
//! Without a terminal, passwords are read from standard input and confirmations are declined. Echo
//! must be restored on every exit path, including Ctrl-C.

use super::escape;
use larder_core::{Error, Result};
use larder_daemon::config::key_file::parse_key;
use larder_services::MAX_PASSWORD_BYTES;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};
use std::io::{IsTerminal, Read};
use std::os::fd::{AsFd, BorrowedFd};

/// The byte that Ctrl-C sends.
const CTRL_C: u8 = 3;
/// Longest line that a terminal returns. Source: termios(3), canonical mode.
const MAX_LINE_BYTES: usize = 4096;

/// Reads the password of `user` from standard input, or asks for it on the terminal without echo.
///
/// # Errors
/// `Invalid` if standard input is empty, cannot be read or is not UTF-8.
pub fn password(user: &str) -> Result<String> {
    if !std::io::stdin().is_terminal() {
        return password_from_stdin().map_err(|error| {
            error
                .context(format!("this command needs the password of {user}"))
                .with_hint("run it in a terminal, or pipe the password into it")
        });
    }
    prompt_password(&format!("Password for {}: ", escape::line(user)))
}

/// Reads a password from standard input.
///
/// # Errors
/// `Invalid` if standard input is empty, cannot be read or is not UTF-8.
pub fn password_from_stdin() -> Result<String> {
    let password = read_piped_lines(1)?;
    // Reject an empty password here, because the server would count it as a failed login attempt.
    if password.is_empty() {
        return Err(Error::invalid("expected a password on standard input"));
    }
    Ok(password)
}

/// Reads the current and the new password, either as two lines of standard input or from terminal
/// prompts without echo.
///
/// # Errors
/// `Invalid` if standard input is unreadable or not UTF-8, a line is missing, or the two entries of
/// the new password differ.
pub fn password_change() -> Result<(String, String)> {
    if !std::io::stdin().is_terminal() {
        let text = read_piped_lines(2)?;
        let Some((current, new)) = text.split_once('\n') else {
            return Err(Error::invalid(
                "expected the current and the new password on two lines",
            ));
        };
        return Ok((current.trim_end_matches('\r').to_owned(), new.to_owned()));
    }
    let current = prompt_password("Current password: ")?;
    let new = prompt_password("New password: ")?;
    if prompt_password("Confirm new password: ")? != new {
        return Err(Error::invalid("the new passwords do not match"));
    }
    Ok((current, new))
}

/// Prompts for the backup key on the terminal, without echo.
///
/// # Errors
/// `Invalid` if there is no terminal or the input is not a valid key.
pub fn backup_key() -> Result<[u8; 32]> {
    if !std::io::stdin().is_terminal() {
        let hint = "pass the key file with --backup-key, or set LARDER_BACKUP_KEY to the key";
        return Err(Error::invalid("--restore-from requires the backup key").with_hint(hint));
    }
    let key = parse_key(&prompt_password("Backup key: ")?);
    key.ok_or_else(|| Error::invalid("a backup key must be 64 hexadecimal digits"))
}

/// Reads standard input, which should hold `line_count` lines, and strips the trailing newline.
fn read_piped_lines(line_count: u64) -> Result<String> {
    let mut text = String::new();
    let max_bytes = line_count * (MAX_PASSWORD_BYTES + "\r\n".len()) as u64;
    std::io::stdin()
        .take(max_bytes)
        .read_to_string(&mut text)
        .map_err(read_error)?;
    Ok(trim_newline(&text))
}

/// Asks for a password on the terminal.
fn prompt_password(question: &str) -> Result<String> {
    eprint!("{question}");
    let line = read_line_without_echo(std::io::stdin().as_fd());
    eprintln!();
    let Some(line) = line.map_err(read_error)? else {
        return Err(raise_interrupt());
    };
    let text = String::from_utf8(line).map_err(|e| read_error(std::io::Error::other(e)))?;
    Ok(trim_newline(&text))
}

fn trim_newline(line: &str) -> String {
    line.trim_end_matches(['\n', '\r']).to_owned()
}

fn read_error(error: std::io::Error) -> Error {
    Error::invalid("password from standard input").with_source(error)
}

/// Returns true if there is a terminal for [`confirm`] to prompt on.
pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// Asks a yes-or-no question on the terminal. Returns false if there is no terminal.
///
/// # Errors
/// `Invalid` if standard input cannot be read.
pub fn confirm(question: &str) -> Result<bool> {
    if !is_interactive() {
        return Ok(false);
    }
    Ok(matches!(answer(question)?.as_str(), "y" | "Y" | "yes"))
}

/// Prints `question` and reads one line of standard input, even if that is not a terminal.
///
/// # Errors
/// `Invalid` if standard input cannot be read.
pub fn answer(question: &str) -> Result<String> {
    eprint!("{question}");
    let mut answer = String::new();
    std::io::stdin()
        .read_line(&mut answer)
        .map_err(|e| Error::invalid("standard input").with_source(e))?;
    Ok(answer.trim().to_owned())
}

/// Sends SIGINT to this process, as Ctrl-C normally would. Returns the error to report in case the
/// process survives the signal.
fn raise_interrupt() -> Error {
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::INT);
    Error::invalid("interrupted")
}

/// Reads a line without echo; `None` after Ctrl-C.
fn read_line_without_echo(terminal: BorrowedFd<'_>) -> std::io::Result<Option<Vec<u8>>> {
    let _guard = EchoGuard::start(terminal);
    let mut line = vec![0; MAX_LINE_BYTES];
    let length = rustix::io::retry_on_intr(|| rustix::io::read(terminal, &mut line[..]))?;
    line.truncate(length);
    Ok(if line.last() == Some(&CTRL_C) {
        None
    } else {
        Some(line)
    })
}

/// Turns off the echo of a terminal until dropped. Source: termios(3), ECHO.
struct EchoGuard<'a>(Option<(BorrowedFd<'a>, Termios)>);

impl<'a> EchoGuard<'a> {
    fn start(terminal: BorrowedFd<'a>) -> Self {
        let Ok(original_modes) = tcgetattr(terminal) else {
            return EchoGuard(None);
        };
        let mut without_echo = original_modes.clone();
        // Make Ctrl-C terminate the line instead of killing the process, which would leave echo
        // off.
        without_echo.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
        without_echo.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
        let _ = tcsetattr(terminal, OptionalActions::Now, &without_echo);
        EchoGuard(Some((terminal, original_modes)))
    }
}

impl Drop for EchoGuard<'_> {
    fn drop(&mut self) {
        if let Some((terminal, original_modes)) = &self.0 {
            let _ = tcsetattr(terminal, OptionalActions::Now, original_modes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    use std::time::{Duration, Instant};

    /// Types `keys` and returns the line that was read. Checks that echo is restored afterward.
    fn type_keys(keys: &[u8]) -> Option<Vec<u8>> {
        let keyboard =
            openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal is opened");
        grantpt(&keyboard)
            .and_then(|()| unlockpt(&keyboard))
            .expect("the terminal is unlocked");
        let name = ptsname(&keyboard, Vec::new())
            .expect("the terminal has a name")
            .into_string()
            .expect("the name is UTF-8");
        let flags = rustix::fs::OFlags::RDWR | rustix::fs::OFlags::NOCTTY;
        let terminal = rustix::fs::open(name, flags, rustix::fs::Mode::empty())
            .expect("the terminal is opened");
        let modes = || {
            tcgetattr(&terminal)
                .expect("the modes are read")
                .local_modes
        };
        let original_modes = modes();
        let deadline = Instant::now() + Duration::from_secs(30);
        assert!(original_modes.contains(LocalModes::ECHO | LocalModes::ISIG));
        let line = std::thread::scope(|scope| {
            let reader =
                scope.spawn(|| read_line_without_echo(terminal.as_fd()).expect("the line is read"));
            while modes().contains(LocalModes::ECHO) {
                assert!(Instant::now() < deadline, "the terminal still echoes input");
                std::thread::yield_now();
            }
            rustix::io::write(&keyboard, keys).expect("the keys are written");
            reader.join().expect("the reader ends without a panic")
        });
        assert_eq!(modes(), original_modes);
        line
    }

    #[test]
    fn echo_is_restored_after_a_password() {
        assert_eq!(type_keys(b"secret\n").as_deref(), Some(&b"secret\n"[..]));
        assert_eq!(type_keys(b"sec\x03"), None);
        assert_eq!(type_keys(b"\x03"), None);
    }
}
