//! Asks for passwords, which the terminal does not show, and for confirmation. Without a terminal, passwords
//! come from standard input, and nothing is confirmed. The echo must come back on every way out, also after
//! Ctrl-C.

use super::escape;
use crate::config::key_file::key_in;
use larder_core::{Error, Result};
use larder_team::PASSWORD_MAX_BYTES;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};
use std::io::{IsTerminal, Read};
use std::os::fd::{AsFd, BorrowedFd};

/// The byte that Ctrl-C sends.
const CTRL_C: u8 = 3;
/// Longest line that a terminal returns. Source: termios(3), canonical mode.
const LINE_MAX_BYTES: usize = 4096;

/// Reads the password of `user` from standard input, or asks for it on the terminal without echo.
///
/// # Errors
/// `Invalid` if standard input is empty, cannot be read or is not UTF-8.
pub fn password(user: &str, from_stdin: bool) -> Result<String> {
    if from_stdin || !std::io::stdin().is_terminal() {
        return password_from_stdin();
    }
    ask_password(&format!("Password of {}: ", escape::line(user)))
}

/// Reads a password from standard input.
///
/// # Errors
/// `Invalid` if standard input is empty, cannot be read or is not UTF-8.
pub fn password_from_stdin() -> Result<String> {
    let password = read_piped(1)?;
    // The server would count it as a wrong one.
    if password.is_empty() {
        return Err(Error::invalid("expected a password on standard input"));
    }
    Ok(password)
}

/// Reads the current and a new password: two lines of standard input, or answers on the terminal without
/// echo.
///
/// # Errors
/// `Invalid` if standard input cannot be read or is not UTF-8, if a line is missing, or if the new password
/// was repeated differently.
pub fn password_change() -> Result<(String, String)> {
    if !std::io::stdin().is_terminal() {
        let text = read_piped(2)?;
        let lines = text.split_once('\n').map(|(current, new)| (current.trim_end_matches('\r'), new));
        let missing = || Error::invalid("expected the current and the new password on two lines");
        return lines.map(|(current, new)| (current.to_owned(), new.to_owned())).ok_or_else(missing);
    }
    let current = ask_password("Current password: ")?;
    let new = ask_password("New password: ")?;
    if ask_password("New password again: ")? != new {
        return Err(Error::invalid("the new password was repeated differently"));
    }
    Ok((current, new))
}

/// Asks for the key of a copy on the terminal, without echo.
///
/// # Errors
/// `Invalid` without a terminal, and for other text than a key.
pub fn copy_key() -> Result<[u8; 32]> {
    if !std::io::stdin().is_terminal() {
        let advice = "name its file with --copy-key, or put its digits into LARDER_COPY_KEY";
        return Err(Error::invalid("--from needs the key of the copy").advise(advice));
    }
    let key = key_in(&ask_password("Key of the copy: ")?);
    key.ok_or_else(|| Error::invalid("the key of a copy has 64 hexadecimal digits"))
}

/// Reads standard input, which contains `passwords` lines, without the last line feed.
fn read_piped(passwords: u64) -> Result<String> {
    let mut text = String::new();
    let most = passwords * (PASSWORD_MAX_BYTES as u64 + 2);
    std::io::stdin().take(most).read_to_string(&mut text).map_err(unreadable)?;
    Ok(without_end(&text))
}

/// Asks for a password on the terminal.
fn ask_password(question: &str) -> Result<String> {
    eprint!("{question}");
    let line = hidden_line(std::io::stdin().as_fd());
    eprintln!();
    let Some(line) = line.map_err(unreadable)? else { return Err(interrupted()) };
    let text = String::from_utf8(line).map_err(|e| unreadable(std::io::Error::other(e)))?;
    Ok(without_end(&text))
}

fn without_end(line: &str) -> String {
    line.trim_end_matches(['\n', '\r']).to_owned()
}

fn unreadable(error: std::io::Error) -> Error {
    Error::invalid("password from standard input").with_source(error)
}

/// Returns true if there is a terminal, on which [`confirm`] can ask.
pub fn can_ask() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// Asks a yes-or-no question on the terminal. Returns false if there is no terminal.
///
/// # Errors
/// `Invalid` if standard input cannot be read.
pub fn confirm(question: &str) -> Result<bool> {
    if !can_ask() {
        return Ok(false);
    }
    Ok(matches!(answer(question)?.as_str(), "y" | "Y" | "yes"))
}

/// Asks a question on the terminal. Call it only if [`can_ask`].
///
/// # Errors
/// `Invalid` if standard input cannot be read.
pub fn answer(question: &str) -> Result<String> {
    eprint!("{question}");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).map_err(|e| Error::invalid("standard input").with_source(e))?;
    Ok(answer.trim().to_owned())
}

/// Sends this process the signal of Ctrl-C.
fn interrupted() -> Error {
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::INT);
    Error::invalid("interrupted")
}

/// Reads a line without echo; `None` after Ctrl-C.
fn hidden_line(terminal: BorrowedFd<'_>) -> std::io::Result<Option<Vec<u8>>> {
    let _hidden = EchoGuard::start(terminal);
    let mut line = vec![0; LINE_MAX_BYTES];
    let length = rustix::io::retry_on_intr(|| rustix::io::read(terminal, &mut line[..]))?;
    line.truncate(length);
    Ok(if line.last() == Some(&CTRL_C) { None } else { Some(line) })
}

/// Turns off the echo of a terminal until dropped. Source: termios(3), ECHO.
struct EchoGuard<'a>(Option<(BorrowedFd<'a>, Termios)>);

impl<'a> EchoGuard<'a> {
    fn start(terminal: BorrowedFd<'a>) -> Self {
        let Ok(before) = tcgetattr(terminal) else { return EchoGuard(None) };
        let mut quiet = before.clone();
        // Ctrl-C ends the line and not the process, which would leave the echo off.
        quiet.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
        quiet.special_codes[SpecialCodeIndex::VEOL] = CTRL_C;
        let _ = tcsetattr(terminal, OptionalActions::Now, &quiet);
        EchoGuard(Some((terminal, before)))
    }
}

impl Drop for EchoGuard<'_> {
    fn drop(&mut self) {
        if let Some((terminal, before)) = &self.0 {
            let _ = tcsetattr(terminal, OptionalActions::Now, before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    use std::time::{Duration, Instant};

    /// Returns the line that was read after `keys` were typed. Checks that the echo is on again afterwards.
    fn line_of(keys: &[u8]) -> Option<Vec<u8>> {
        let keyboard = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal is opened");
        grantpt(&keyboard).and_then(|()| unlockpt(&keyboard)).expect("the terminal is unlocked");
        let name = ptsname(&keyboard, Vec::new())
            .expect("the terminal has a name")
            .into_string()
            .expect("the name is UTF-8");
        let flags = rustix::fs::OFlags::RDWR | rustix::fs::OFlags::NOCTTY;
        let terminal =
            rustix::fs::open(name, flags, rustix::fs::Mode::empty()).expect("the terminal is opened");
        let modes = || tcgetattr(&terminal).expect("the modes are read").local_modes;
        let before = modes();
        let late = Instant::now() + Duration::from_secs(30);
        assert!(before.contains(LocalModes::ECHO | LocalModes::ISIG));
        let line = std::thread::scope(|scope| {
            let asked = scope.spawn(|| hidden_line(terminal.as_fd()).expect("the line is read"));
            while modes().contains(LocalModes::ECHO) {
                assert!(Instant::now() < late, "the terminal still echoes input");
                std::thread::yield_now();
            }
            rustix::io::write(&keyboard, keys).expect("the keys are written");
            asked.join().expect("the reader ends without a panic")
        });
        assert_eq!(modes(), before);
        line
    }

    #[test]
    fn a_terminal_echoes_again_after_a_password() {
        assert_eq!(line_of(b"secret\n").as_deref(), Some(&b"secret\n"[..]));
        assert_eq!(line_of(b"sec\x03"), None);
        assert_eq!(line_of(b"\x03"), None);
    }
}
